//! `FailOverRegion`: decides whether a failover is allowed, says what it loses, and runs it.
//!
//! Everything that can be refused is refused before the fence, so a refusal changes nothing.
//!
//! Not here: the steps of a failover (`consensus`), the last sync time (`scheduler::last_sync`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::{Inspection, TakeoverError};
use anchorhold_model::catalog::{AccountRecord, CatalogState, Failover, NodeRecord, NodeState};
use anchorhold_model::{AccountNumber, KeyRange, NodeId, ShardDescriptor, Timestamp};
use anchorhold_placement::failover::{Action, FailoverView, ShardsPlan};
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::{Failure, FieldError, Reason, admin_v1 as wire};
use futures::future::join3;

use crate::api::admin::cluster::count;
use crate::api::middleware::Call;
use crate::core::regions::nodes_in;
use crate::scheduler::cluster_status::Poll;
use crate::scheduler::last_sync::{self, Copies, Summary};

/// Kept of the call's time, so that the caller hears what is left to do.
const REPLY_TIME: Duration = Duration::from_millis(200);

pub(super) async fn fail_over(
    call: Call,
    request: wire::FailOverRegionRequest,
) -> Result<wire::FailOverRegionResponse, Failure> {
    super::check_names(&call, &[("region", &request.region)]).await?;
    if request.apply && request.confirm_stopped != request.region {
        let problem = format!("must be {:?}, the name of the lost region", request.region);
        return Err(FieldError::invalid("confirm_stopped", problem).into());
    }
    let (core, catalog) = (&call.core, call.core.catalog());
    let pair = pair_of(&catalog, &request.region, &core.place.region)?;
    let asked: Vec<NodeId> = nodes_in(&catalog, pair).map(|node| node.node_id).collect();
    let (survey, inspection, copies) =
        join3(core.poll(), core.host.inspect_survivors(&asked), last_sync::collect(core, &asked))
            .await;
    let found = Found { catalog: &catalog, pair, survey, inspection, copies };
    let mut plan = found.plan(&request, core.host.common_wall())?;
    if !request.apply {
        return Ok(plan.response);
    }
    if 0 < plan.response.ranges_missing && !request.allow_missing {
        return Err(impossible(missing_text(plan.response.ranges_missing as usize, pair)));
    }
    let (host, timeout) = (core.host.clone(), call.deadline.remaining().saturating_sub(REPLY_TIME));
    let (failover, allow_missing) = (plan.failover.clone(), request.allow_missing);
    // It goes on if the caller goes away: the sooner it is complete, the sooner writes resume.
    let run = tokio::spawn(async move { host.fail_over(failover, allow_missing, timeout).await });
    let done = run.await.map_err(|error| Failure::new(Reason::Internal, error.to_string()))?;
    plan.complete(&done.map_err(|error| incomplete(&error, &plan.failover, pair))?);
    Ok(plan.response)
}

/// A failover as the API shows it.
pub(super) fn to_wire(failover: &Failover) -> wire::FailoverRecord {
    wire::FailoverRecord {
        epoch: failover.epoch.into(),
        region: failover.region.clone(),
        without_node_ids: failover.without.iter().map(|node| node.0).collect(),
        last_sync_time: Some(time_to_wire(failover.last_sync_time)),
    }
}

fn impossible(message: String) -> Failure {
    Failure::new(Reason::RegionChangeImpossible, message)
}

fn missing_text(ranges: usize, pair: &str) -> String {
    let ranges = anchorhold_placement::words::count(ranges as u64, "key range");
    format!(
        "{pair} has no copy of {ranges}; with --allow-missing such a range starts empty, and \
         its anchors can only be salvaged from the old disks"
    )
}

fn incomplete(error: &TakeoverError, failover: &Failover, pair: &str) -> Failure {
    let cause = match error {
        TakeoverError::Missing { ranges } => missing_text(*ranges, pair),
        TakeoverError::Node { .. } | TakeoverError::Timeout { .. } => error.to_string(),
    };
    let message = format!("failover {} is not complete: {cause}. Run it again", failover.epoch);
    Failure::new(Reason::FailoverIncomplete, message)
}

/// The region that takes over, which must be the one that is asked.
fn pair_of<'a>(catalog: &'a CatalogState, region: &str, asked: &str) -> Result<&'a str, Failure> {
    let pair = catalog.regions.get(region).and_then(|record| record.pair.as_deref());
    let pair = pair.ok_or_else(|| {
        impossible(format!("{region} has no pair, so no other region can take it over"))
    })?;
    if pair == asked {
        return Ok(pair);
    }
    let addresses: Vec<&str> =
        nodes_in(catalog, pair).map(|node| node.client_address.as_str()).collect();
    let own = if asked == region {
        format!(
            "{region} answers: this node is in it. A switchover moves its accounts without loss"
        )
    } else {
        format!("this node is in {asked}")
    };
    let addresses = addresses.join(", ");
    Err(impossible(format!("{own}. To fail {region} over, ask a node of {pair}: {addresses}")))
}

/// What the nodes answered.
struct Found<'a> {
    catalog: &'a CatalogState,
    pair: &'a str,
    survey: Poll,
    inspection: Inspection,
    copies: Copies,
}

/// A failover and what it costs.
struct Plan {
    failover: Failover,
    response: wire::FailOverRegionResponse,
}

impl Found<'_> {
    fn plan(&self, request: &wire::FailOverRegionRequest, now: Timestamp) -> Result<Plan, Failure> {
        let region = request.region.as_str();
        let begun = self.begun(region);
        if begun.is_none() {
            self.check_is_lost(region)?;
        }
        let without = self.without(request, begun)?;
        let epoch = match begun {
            Some(begun) if begun.without == without => begun.epoch,
            // Giving up a further node may lose writes again, so it takes a new incarnation.
            Some(_) | None => self.next_epoch()?,
        };
        let mut failover =
            Failover { epoch, region: region.to_owned(), without, last_sync_time: now };
        let reports = &self.inspection.reports;
        let view = FailoverView { catalog: self.catalog, failover: &failover, reports };
        let (catalog_action, mut shards) = (view.plan_catalog(), view.plan_shards());
        let gaps = shards.missing.clone();
        shards.take_copied(&self.inspection.copies);
        // Shards that were forced already have the times of the new history, and a node that is given
        // up now may have backed the recorded time alone: the earlier of the two holds.
        let recorded = begun.map(|begun| begun.last_sync_time);
        let promised = |time: Option<Timestamp>| match begun {
            Some(begun) if begun.epoch == epoch => recorded,
            Some(_) | None => time.into_iter().chain(recorded).min(),
        };
        let is_catalog_forced = matches!(catalog_action, Action::Force(_));
        let catalog_time =
            promised(is_catalog_forced.then(|| self.copies.catalog_time().unwrap_or_default()));
        let first_epoch = begun.map_or(epoch, |begun| begun.epoch);
        let (mut accounts, mut oldest) = (Vec::new(), catalog_time);
        for account in self.taken_over(region, first_epoch, &shards, &gaps) {
            let mut summary = self.summary(account, &shards);
            summary.time = promised(summary.time);
            oldest = oldest.into_iter().chain(summary.time).min();
            accounts.push(summary.to_wire(self.catalog, account));
        }
        // Keys without a copy lose all their writes, and a salvage export begins at this time.
        let emptied = shards.missing.iter().map(|gap| gap.start.account());
        let emptied = emptied.filter_map(|account| self.catalog.accounts.get(&account));
        let emptied = emptied.map(|account| self.copies.before_first_write(account));
        failover.last_sync_time = emptied.chain(oldest).min().unwrap_or(now);
        let named =
            self.catalog.nodes.values().filter(|node| is_removed_by(&failover, node, begun));
        let response = wire::FailOverRegionResponse {
            applied: false,
            failover: Some(to_wire(&failover)),
            served_by: self.pair.to_owned(),
            shards: accounts.iter().map(|row| row.shards).sum(),
            accounts,
            catalog_last_sync_time: catalog_time.map(time_to_wire),
            removed_node_ids: named.map(|node| node.node_id.0).collect(),
            shards_served: 0,
            ranges_missing: count(shards.missing.len()),
        };
        Ok(Plan { failover, response })
    }

    fn answers(&self, region: &str) -> bool {
        nodes_in(self.catalog, region).any(|node| self.survey.is_up(node.node_id))
    }

    /// The failover that this call repeats: one that has named the region's nodes already, or that
    /// has shards left to take over although empty nodes have joined there.
    fn begun(&self, region: &str) -> Option<&Failover> {
        let last = self.inspection.failovers.values().next_back()?;
        let is_named = |node_id: NodeId| {
            self.catalog.nodes.get(&node_id).is_some_and(|node| last.names(node_id, &node.region))
        };
        let names_all = nodes_in(self.catalog, region).all(|node| is_named(node.node_id));
        let paired = self.catalog.shards.values().filter(|shard| {
            self.catalog
                .classes
                .get(&shard.class)
                .is_some_and(|class| class.copy_region().is_some())
        });
        let is_unfinished = self.answers(region)
            && paired.flat_map(ShardDescriptor::voters).any(|voter| is_named(voter.node_id));
        (last.region == region && (names_all || is_unfinished)).then_some(last)
    }

    fn next_epoch(&self) -> Result<u16, Failure> {
        let known = self.inspection.failovers.keys().copied().chain([self.catalog.cluster_epoch()]);
        let next = known.max().and_then(|epoch| epoch.checked_add(1));
        next.ok_or_else(|| impossible("the cluster has used all its epochs".to_owned()))
    }

    /// Refuses to give up a region that answers and serves all that it should.
    fn check_is_lost(&self, region: &str) -> Result<(), Failure> {
        let votes_there = |shard: &ShardDescriptor| {
            shard.voters().any(|voter| self.survey.region_of(voter.node_id) == Some(region))
        };
        let shards = self.survey.shards();
        let is_led = shards.iter().all(|one| one.leader.is_some() || !votes_there(&one.descriptor));
        if self.answers(region) && is_led && self.survey.catalog_shard().leader.is_some() {
            let pair = self.pair;
            return Err(impossible(format!(
                "{region} answers and all its shards have a leader. To move them without loss, run \
                 `anchorhold region switchover {region} --to {pair}`"
            )));
        }
        Ok(())
    }

    /// The nodes of the pair that are given up. Every silent one must be among them.
    fn without(
        &self,
        request: &wire::FailOverRegionRequest,
        begun: Option<&Failover>,
    ) -> Result<BTreeSet<NodeId>, Failure> {
        let mut without = begun.map(|begun| begun.without.clone()).unwrap_or_default();
        for node_id in request.without_node_ids.iter().copied().map(NodeId) {
            let Some(node) = self.catalog.nodes.get(&node_id) else {
                return Err(Failure::new(
                    Reason::NodeNotFound,
                    format!("there is no node {node_id}"),
                ));
            };
            if self.survey.is_up(node_id) || self.inspection.reports.contains_key(&node_id) {
                let message = format!("{node_id} answers: only a silent node can be left out");
                return Err(impossible(message));
            }
            if node.region != self.pair {
                return Err(impossible(format!("{node_id} is not a node of {}", self.pair)));
            }
            without.insert(node_id);
        }
        let silent = self.inspection.silent.keys().filter(|node| !without.contains(node));
        let silent: Vec<String> = silent.map(NodeId::to_string).collect();
        if silent.is_empty() {
            return Ok(without);
        }
        Err(impossible(format!(
            "every node of {} must take part, and {} does not answer. Start it, or remove it for \
             good with --without {}",
            self.pair,
            silent.join(", "),
            silent.join(" --without "),
        )))
    }

    /// The accounts that the lost region served, wholly or in part, before the failover of `epoch`.
    /// `gaps` are the keys without an owner, whether they have a stale copy or not.
    fn taken_over(
        &self,
        region: &str,
        epoch: u16,
        plan: &ShardsPlan,
        gaps: &[KeyRange],
    ) -> Vec<&AccountRecord> {
        let is_forced = |(shard, action): &&(ShardDescriptor, Action)| {
            matches!(action, Action::Force(_)) || u32::from(epoch) <= shard.epoch.incarnation
        };
        let forced = plan.owners.iter().filter(is_forced).map(|(shard, _)| &shard.range);
        let touched: BTreeSet<AccountNumber> =
            forced.chain(gaps).map(|range| range.start.account()).collect();
        let is_taken = |account: &&AccountRecord| {
            let class = self.catalog.classes.get(&account.class);
            touched.contains(&account.account)
                || class.is_some_and(|class| class.home.as_deref() == Some(region))
        };
        self.catalog.accounts.values().filter(is_taken).collect()
    }

    /// What an account's copy is known to hold.
    fn summary(&self, account: &AccountRecord, plan: &ShardsPlan) -> Summary {
        let whole = KeyRange::of_account(account.account);
        let mut summary = self.copies.summary(self.catalog, [account]);
        let missing = plan.missing.iter().filter(|gap| gap.overlaps(&whole)).count();
        summary.shards_without_copy = summary.shards_without_copy.max(count(missing));
        // A damaged or unopened replica can take over and reports no time: it promises nothing.
        let first = plan.owners.partition_point(|(owner, _)| owner.range.start < whole.start);
        let owned = plan.owners[first..].iter().map(|(owner, _)| owner.range);
        if owned.take_while(|range| range.overlaps(&whole)).any(|range| !self.copies.covers(range))
        {
            summary.time = Some(self.copies.before_first_write(account));
        }
        summary
    }
}

/// Whether a node is listed as removed by a failover. A repeated one lists them as the first did.
fn is_removed_by(failover: &Failover, node: &NodeRecord, begun: Option<&Failover>) -> bool {
    failover.names(node.node_id, &node.region)
        && (node.state != NodeState::Removed || begun.is_some())
}

impl Plan {
    /// Counts the shards that serve now: splits that were under way may have changed their number.
    fn complete(&mut self, serving: &[ShardDescriptor]) {
        let mut by_account: BTreeMap<u32, u32> = BTreeMap::new();
        for shard in serving {
            *by_account.entry(shard.range.start.account().0).or_default() += 1;
        }
        let response = &mut self.response;
        for row in &mut response.accounts {
            row.shards = by_account.get(&row.account).copied().unwrap_or_default();
        }
        response.shards = response.accounts.iter().map(|row| row.shards).sum();
        (response.shards_served, response.applied) = (response.shards, true);
    }
}

#[cfg(test)]
mod tests;
