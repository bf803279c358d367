//! Derives a recovery's record, and what it loses, from what the survivors said. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_consensus::RecoverySurvey;
use anchorhold_model::catalog::{CatalogState, Failover, NodeRecord, NodeState};
use anchorhold_model::{KeyRange, NodeId, ShardDescriptor, ShardId, Timestamp};
use anchorhold_placement::failover::recovery::{RecoveryPlan, RecoveryView};
use anchorhold_placement::failover::{Action, FailoverView};
use anchorhold_placement::words;
use anchorhold_proto::convert::{range_to_wire, time_to_wire};
use anchorhold_proto::{Failure, admin_v1 as wire};

use super::impossible;
use crate::core::regions::nodes_in;
use crate::scheduler::last_sync::Copies;

/// What the survivors said.
pub(super) struct Found<'a> {
    /// The newest surviving catalog.
    pub(super) catalog: &'a CatalogState,
    pub(super) survey: RecoverySurvey,
    pub(super) copies: Copies,
}

/// A recovery and what it costs.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) record: Failover,
    /// The keys that would start empty.
    pub(super) missing: Vec<KeyRange>,
    pub(super) response: wire::RecoverClusterResponse,
}

/// A shard, or a part of one, that has lost its quorum.
struct Loss {
    shard_id: ShardId,
    range: KeyRange,
    /// Writes acknowledged before this time are kept; `None` if the keys start empty.
    kept_until: Option<Timestamp>,
    unusable_on: BTreeSet<NodeId>,
}

impl Found<'_> {
    pub(super) fn plan(mut self, lost: &BTreeSet<NodeId>, now: Timestamp) -> Result<Plan, Failure> {
        let begun = self.begun(lost).cloned();
        let mut record = begun.clone().map_or_else(|| self.new_record(lost), Ok)?;
        self.check_silent(&record, lost)?;
        // A node that no surviving catalog knows is fenced even if it answers.
        let mut reports = std::mem::take(&mut self.survey.inspection.reports);
        reports.retain(|node, _| !record.names(*node, ""));
        self.survey.details.retain(|node, _| reports.contains_key(node));
        let view = FailoverView { catalog: self.catalog, failover: &record, reports: &reports };
        let view = RecoveryView { view, details: &self.survey.details };
        let mut plan = view.plan();
        self.survey.inspection.copies.retain(|copy| reports.contains_key(&copy.node_id));
        let copied = plan.shards.take_copied(&self.survey.inspection.copies);
        let mut catalog_time = self.catalog_time(view.view);
        let mut losses = self.forced(&plan, &record);
        losses.extend(plan.shards.missing.iter().flat_map(|gap| self.missing(view, *gap)));
        let copied = copied.iter().flat_map(|(range, _)| self.missing(view, *range));
        losses.extend(copied.map(|Loss { shard_id, range, .. }| {
            let time = self.copies.range_time(range).unwrap_or_default().max(self.created(range));
            Loss { shard_id, range, kept_until: Some(time), unusable_on: [].into() }
        }));
        let is_needless = catalog_time.is_none() && losses.is_empty();
        if begun.is_none() && is_needless && self.unfinished().is_none() {
            return Err(impossible(
                "every shard and the catalog have a quorum, so nothing needs recovery. Replace a \
                 lost node with an empty one, and `anchorhold node decommission` the old one"
                    .to_owned(),
            ));
        }
        if let Some(earlier) = self.continued(&record, lost) {
            add_earlier_losses(&mut losses, &plan, earlier);
            let earlier_time = FailoverView { failover: earlier, ..view.view };
            let earlier_time = is_catalog_forced(earlier_time).then_some(earlier.last_sync_time);
            catalog_time = catalog_time.into_iter().chain(earlier_time).min();
        }
        losses.sort_by_key(|loss| loss.range.start);
        if begun.is_none() {
            // Missing keys lose all their writes, and a salvage export begins at this time.
            let times = losses.iter().map(|it| it.kept_until.unwrap_or(self.created(it.range)));
            record.last_sync_time = times.chain(catalog_time).min().unwrap_or(now);
        }
        let catalog_row = catalog_time.map(|time| wire::RecoveredShard {
            action: wire::RecoveryAction::Force.into(),
            last_sync_time: Some(time_to_wire(time)),
            ..wire::RecoveredShard::default()
        });
        let response = wire::RecoverClusterResponse {
            epoch: record.epoch.into(),
            removed_node_ids: self.removed(&record).map(|node| node.0).collect(),
            catalog_last_sync_time: catalog_time.map(time_to_wire),
            shards: catalog_row.into_iter().chain(losses.iter().map(|it| self.row(it))).collect(),
            time: Some(time_to_wire(now)),
            lost_client_addresses: self.unfenced_addresses(lost),
            ..wire::RecoverClusterResponse::default()
        };
        Ok(Plan { record, missing: plan.shards.missing, response })
    }

    fn members(&self) -> impl Iterator<Item = &NodeRecord> {
        self.catalog.nodes.values().filter(|node| node.state != NodeState::Removed)
    }

    fn is_fenced(&self, node: &NodeRecord) -> bool {
        self.survey.inspection.failovers.values().any(|it| it.names(node.node_id, &node.region))
    }

    /// The recovery that this call repeats: the last record, if it names all lost nodes.
    fn begun(&self, lost: &BTreeSet<NodeId>) -> Option<&Failover> {
        let last = self.survey.inspection.failovers.values().next_back()?;
        let is_named = |node: &NodeId| self.is_known(*node) && last.names(*node, "");
        (last.is_recovery() && lost.iter().all(is_named)).then_some(last)
    }

    /// The recovery before this one, if it gave up some of the same nodes: it was interrupted, and the
    /// command is run again with a further node.
    fn continued(&self, record: &Failover, lost: &BTreeSet<NodeId>) -> Option<&Failover> {
        let (_, last) = self.survey.inspection.failovers.range(..record.epoch).next_back()?;
        (last.is_recovery() && lost.iter().any(|node| last.names(*node, ""))).then_some(last)
    }

    fn is_known(&self, node: NodeId) -> bool {
        self.catalog.nodes.contains_key(&node) || self.survey.known.contains(&node)
    }

    /// The record that the catalog has yet to take in.
    fn unfinished(&self) -> Option<&Failover> {
        let last = self.survey.inspection.failovers.values().next_back();
        last.filter(|last| self.catalog.cluster_epoch() < last.epoch)
    }

    fn new_record(&self, lost: &BTreeSet<NodeId>) -> Result<Failover, Failure> {
        if let Some(node) = lost.iter().find(|node| !self.is_known(**node)) {
            let nodes: Vec<NodeId> = self.members().map(|node| node.node_id).collect();
            let nodes = words::list(&nodes, nodes.len() as u64);
            return Err(impossible(format!("there is no node {node}; the nodes are {nodes}")));
        }
        if let Some(Failover { region, .. }) = self.unfinished().filter(|it| !it.is_recovery()) {
            return Err(impossible(format!(
                "the failover of {region} is not finished: run `anchorhold region failover {region}`"
            )));
        }
        let is_whole =
            |region: &str| nodes_in(self.catalog, region).all(|it| lost.contains(&it.node_id));
        for (name, region) in &self.catalog.regions {
            let has_nodes = nodes_in(self.catalog, name).next().is_some();
            if has_nodes && is_whole(name) && region.pair.as_deref().is_some_and(|it| !is_whole(it))
            {
                return Err(impossible(format!(
                    "all nodes of {name} are lost, and it has a pair: run `anchorhold region \
                     failover {name}`"
                )));
            }
        }
        let epochs = self.survey.inspection.failovers.keys().copied();
        let epoch = epochs.fold(self.catalog.cluster_epoch(), u16::max).checked_add(1);
        let epoch =
            epoch.ok_or_else(|| impossible("the cluster has used all its epochs".into()))?;
        // Those of an interrupted recovery too: the catalog may never see its record.
        let fenced = self.members().filter(|node| self.is_fenced(node)).map(|node| node.node_id);
        Ok(Failover::recovery(epoch, fenced.chain(lost.iter().copied()), self.catalog))
    }

    /// Refuses if a node would be left without the fence.
    fn check_silent(&self, record: &Failover, lost: &BTreeSet<NodeId>) -> Result<(), Failure> {
        let reports = &self.survey.inspection.reports;
        let silent = self.members().map(|node| node.node_id);
        let silent: Vec<NodeId> =
            silent.filter(|node| !record.names(*node, "") && !reports.contains_key(node)).collect();
        if silent.is_empty() {
            return Ok(());
        }
        let all: Vec<String> = lost.iter().chain(&silent).map(NodeId::to_string).collect();
        Err(impossible(format!(
            "{} not answer, and every node that stays must take part. Start it, or give it up too \
             with --lost {}",
            words::subject(&silent, "does", "do"),
            all.join(",")
        )))
    }

    /// Until when the catalog keeps its changes; `None` if it loses none. Once it is forced, only the
    /// record's time is left of that, and its term shows that it was.
    fn catalog_time(&self, view: FailoverView<'_>) -> Option<Timestamp> {
        if is_catalog_forced(view) {
            return Some(view.failover.last_sync_time);
        }
        let is_forced = matches!(view.plan_catalog(), Action::Force(_));
        is_forced.then(|| self.copies.catalog_time().unwrap_or_default())
    }

    /// The shards that are forced, or were by an earlier run of this recovery.
    fn forced(&self, plan: &RecoveryPlan, record: &Failover) -> Vec<Loss> {
        let lacks_quorum = |shard: &ShardDescriptor| {
            let lost = shard.voters().filter(|voter| record.names(voter.node_id, ""));
            shard.voters().count() <= 2 * lost.count()
                || plan.cuts.iter().any(|cut| cut.shard_id == shard.shard_id)
        };
        let loss = |(shard, action): &(ShardDescriptor, Action)| {
            let ShardDescriptor { shard_id, range, epoch, .. } = *shard;
            let kept_until = if u32::from(record.epoch) <= epoch.incarnation {
                // Its own time is that of the new history. Shards made since then lost nothing.
                (shard_id.cluster_epoch() < record.epoch).then_some(record.last_sync_time)?
            } else {
                let is_forced = match action {
                    Action::Force(_) => true,
                    Action::Wait => lacks_quorum(shard),
                    Action::Serving => false,
                };
                let time = self.copies.range_time(range).unwrap_or_default();
                is_forced.then(|| time.max(self.created(range)))?
            };
            Some(Loss { shard_id, range, kept_until: Some(kept_until), unusable_on: [].into() })
        };
        plan.shards.owners.iter().filter_map(loss).collect()
    }

    /// Keys without an owner, by the shards that the catalog knows there.
    fn missing(&self, view: RecoveryView<'_>, gap: KeyRange) -> Vec<Loss> {
        let shards: Vec<&ShardDescriptor> = self.catalog.shards_overlapping(gap).collect();
        // Each part reaches to the next shard, so that the parts cover the gap whatever the index says.
        let starts = || shards.iter().skip(1).map(|shard| shard.range.start);
        let ends = starts().map(Some).chain([gap.end]);
        let parts = std::iter::once(gap.start).chain(starts()).zip(ends).zip(&shards);
        let loss = |((start, end), shard): (_, &&ShardDescriptor)| {
            let range = KeyRange { start, end };
            let unusable_on = view.replicas_in(range).map(|(node, _)| node).collect();
            Loss { shard_id: shard.shard_id, range, kept_until: None, unusable_on }
        };
        parts.map(loss).collect()
    }

    /// A time before which nothing was written to a range.
    fn created(&self, range: KeyRange) -> Timestamp {
        let account = self.catalog.accounts.get(&range.start.account());
        account.map(|account| self.copies.before_first_write(account)).unwrap_or_default()
    }

    /// The nodes that a record removes. A repeated recovery lists them as the first did.
    fn removed(&self, record: &Failover) -> impl Iterator<Item = NodeId> {
        let known = self.catalog.nodes.keys().chain(&self.survey.known).copied();
        known.filter(|node| record.names(*node, "")).collect::<BTreeSet<_>>().into_iter()
    }

    fn unfenced_addresses(&self, lost: &BTreeSet<NodeId>) -> BTreeMap<u64, String> {
        let nodes = self.members().filter(|it| lost.contains(&it.node_id) && !self.is_fenced(it));
        nodes.map(|node| (node.node_id.0, node.client_address.clone())).collect()
    }

    fn row(&self, loss: &Loss) -> wire::RecoveredShard {
        let account = loss.range.start.account();
        let action = match loss.kept_until {
            Some(_) => wire::RecoveryAction::Force,
            None => wire::RecoveryAction::Missing,
        };
        let name = self.catalog.accounts.get(&account).map(|account| account.name.clone());
        wire::RecoveredShard {
            shard_id: loss.shard_id.0,
            account: account.0,
            account_name: name.unwrap_or_default(),
            range: Some(range_to_wire(&loss.range)),
            action: action.into(),
            last_sync_time: loss.kept_until.map(time_to_wire),
            unusable_replica_node_ids: loss.unusable_on.iter().map(|node| node.0).collect(),
        }
    }
}

fn is_catalog_forced(view: FailoverView<'_>) -> bool {
    let replicas = view.reports.values().flatten();
    let mut replicas = replicas.filter(|one| one.descriptor.shard_id == ShardId::CATALOG);
    replicas.any(|one| view.failover.first_forced_term() <= one.last.0)
}

/// Gives the shards that an earlier recovery has forced its time. Their own is that of the new history.
fn add_earlier_losses(losses: &mut Vec<Loss>, plan: &RecoveryPlan, earlier: &Failover) {
    for (ShardDescriptor { shard_id, range, epoch, .. }, _) in &plan.shards.owners {
        if u32::from(earlier.epoch) <= epoch.incarnation && shard_id.cluster_epoch() < earlier.epoch
        {
            losses.retain(|loss| loss.shard_id != *shard_id || loss.kept_until.is_none());
            let (kept_until, unusable_on) = (Some(earlier.last_sync_time), BTreeSet::new());
            losses.push(Loss { shard_id: *shard_id, range: *range, kept_until, unusable_on });
        }
    }
}

#[cfg(test)]
mod tests;
