//! `ListRegions`: from the catalog here and the nodes that answer. It needs no quorum.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_consensus::replica::AppliedMembership;
use anchorhold_model::catalog::{AccountRecord, ClassKind, ClassRecord};
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::{Failure, admin_v1 as wire};
use futures::future::{join, join_all};

use crate::api::admin::cluster::count;
use crate::api::admin::findings;
use crate::api::middleware::Call;
use crate::core::regions::nodes_in;
use crate::scheduler::cluster_status::{SPANNED_VOTERS, ShardSurvey, Survey};
use crate::scheduler::last_sync::{self, Copies, Summary};

pub(super) async fn list(
    call: Call,
    request: wire::ListRegionsRequest,
) -> Result<wire::ListRegionsResponse, Failure> {
    let (core, catalog) = (&call.core, &call.core.catalog());
    let copy_regions: BTreeSet<String> = catalog
        .classes
        .values()
        .filter_map(|class| Some(class.copy_region()?.to_owned()))
        .collect();
    let copies = join_all(copy_regions.into_iter().map(|region| async move {
        let copies = last_sync::collect_in(core, catalog, &region).await;
        (region, copies)
    }));
    let (survey, copies) = join(findings::survey_without_quorum(&call), copies).await;
    let view =
        View { shards: survey.shards(), survey: &survey, copies: copies.into_iter().collect() };
    let accounts = survey.catalog.accounts.values().filter(|_| request.with_accounts);
    Ok(wire::ListRegionsResponse {
        regions: survey.catalog.regions.keys().map(|name| view.region(name)).collect(),
        accounts: accounts.map(|account| view.account(account)).collect(),
        time: Some(time_to_wire(core.host.common_wall())),
        failovers: core.host.failovers().iter().map(super::failover::to_wire).collect(),
        catalog_regions: view.catalog_regions(core.host.catalog_replica().applied_membership()),
    })
}

/// What the nodes answered.
struct View<'a> {
    survey: &'a Survey,
    /// In key order.
    shards: Vec<ShardSurvey<'a>>,
    /// By the region that keeps them.
    copies: BTreeMap<String, Copies>,
}

impl View<'_> {
    fn region(&self, name: &str) -> wire::RegionStatus {
        let catalog = &self.survey.catalog;
        let nodes = || nodes_in(catalog, name);
        let mut status = wire::RegionStatus {
            name: name.to_owned(),
            policy: wire::RegionPolicy::Single.into(),
            served_by: name.to_owned(),
            nodes: count(nodes().count()),
            nodes_answering: count(nodes().filter(|node| self.survey.is_up(node.node_id)).count()),
            ..wire::RegionStatus::default()
        };
        let Some(class) = catalog.class_of_region(name) else { return status };
        let home = class.home.as_deref().unwrap_or(name);
        let (policy, copy_in) = policy(class);
        status.set_policy(policy);
        let is_in = |node, region: &str| self.survey.region_of(node) == Some(region);
        let delay = self.survey.links.delivery.send_delay(|from, to| {
            is_in(from, home) && copy_in.iter().any(|region| is_in(to, region))
        });
        status.send_delay_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX);
        (status.served_by, status.copy_in) = (home.to_owned(), copy_in);
        for shard in self.shards.iter().filter(|shard| shard.descriptor.class == class.class_id) {
            status.shards += 1;
            let leader = self.survey.leader(shard).and_then(|node| self.survey.region_of(node));
            if let Some(leader) = leader {
                *status.leaders.entry(leader.to_owned()).or_default() += 1;
            }
            status.shards_served += u32::from(leader == Some(home) && self.is_placed(shard, class));
        }
        let accounts = catalog.accounts.values().filter(|one| one.class == class.class_id);
        let accounts: Vec<&AccountRecord> = accounts.collect();
        let summary = self.summary(class, &accounts);
        status.accounts = count(accounts.len());
        status.shards_without_copy = summary.shards_without_copy;
        status.last_sync_time = summary.time.map(time_to_wire);
        status
    }

    fn account(&self, account: &AccountRecord) -> wire::AccountSync {
        let catalog = &self.survey.catalog;
        let class = catalog.classes.get(&account.class);
        if let Some(copies) = class.and_then(|class| self.copies_of(class)) {
            return copies.account(catalog, account);
        }
        let summary = class.map(|class| self.summary(class, &[account]));
        summary.unwrap_or_default().to_wire(catalog, account)
    }

    fn copies_of(&self, class: &ClassRecord) -> Option<&Copies> {
        self.copies.get(class.copy_region()?)
    }

    /// How well accounts of a class are protected against the loss of a region.
    fn summary(&self, class: &ClassRecord, accounts: &[&AccountRecord]) -> Summary {
        if let Some(copies) = self.copies_of(class) {
            return copies.summary(&self.survey.catalog, accounts.iter().copied());
        }
        let ClassKind::Spanned { regions } = &class.kind else { return Summary::default() };
        let at_risk = accounts.iter().flat_map(|account| self.shards_of(account)).filter(|shard| {
            regions.iter().any(|region| !self.survey.keeps_quorum_without_region(shard, region))
        });
        Summary { shards_without_copy: count(at_risk.count()), time: None }
    }

    fn shards_of(&self, account: &AccountRecord) -> &[ShardSurvey<'_>] {
        let owner = |shard: &ShardSurvey<'_>| shard.descriptor.range.start.account();
        let start = self.shards.partition_point(|shard| owner(shard) < account.account);
        let end = self.shards.partition_point(|shard| owner(shard) <= account.account);
        &self.shards[start..end]
    }

    /// Whether a shard's voters are where its class wants them.
    fn is_placed(&self, shard: &ShardSurvey<'_>, class: &ClassRecord) -> bool {
        let voters = shard.descriptor.voters();
        let places: Vec<_> = voters.map(|voter| self.survey.region_of(voter.node_id)).collect();
        let voters_in = |region: &str| places.iter().filter(|one| **one == Some(region)).count();
        if let ClassKind::Spanned { regions } = &class.kind {
            let counted = regions.iter().map(|region| voters_in(region).min(SPANNED_VOTERS / 2));
            return places.len() == SPANNED_VOTERS && counted.sum::<usize>() == SPANNED_VOTERS;
        }
        class.home.as_deref().is_some_and(|home| voters_in(home) == places.len())
    }

    /// The regions of the catalog's voters, by the membership that this node has applied.
    fn catalog_regions(&self, applied: Option<AppliedMembership>) -> Vec<String> {
        let voters = applied.into_iter().flat_map(|applied| applied.voter_sets).flatten();
        let regions: BTreeSet<&str> =
            voters.filter_map(|(_, node)| self.survey.region_of(node)).collect();
        regions.into_iter().map(str::to_owned).collect()
    }
}

/// A class's policy, and the regions beside its home that hold its accounts.
pub(crate) fn policy(class: &ClassRecord) -> (wire::RegionPolicy, Vec<String>) {
    match &class.kind {
        ClassKind::Zonal => (wire::RegionPolicy::Single, Vec::new()),
        ClassKind::Pinned { .. } => (wire::RegionPolicy::Pinned, Vec::new()),
        ClassKind::Paired { pair, .. } => (wire::RegionPolicy::Paired, vec![pair.clone()]),
        ClassKind::Regional => (wire::RegionPolicy::Spanned, Vec::new()),
        ClassKind::Spanned { regions } => {
            let others = regions.iter().filter(|region| class.home.as_ref() != Some(region));
            (wire::RegionPolicy::Spanned, others.cloned().collect())
        }
    }
}
