use std::collections::BTreeSet;

use super::{CatalogChange, CatalogOutcome, CatalogRejection, Draft, NodeState, SHARDS_MAX};
use crate::{
    AccountNumber, ClassId, Epoch, Key, KeyRange, NodeId, ReplicaId, ShardDescriptor, ShardId,
    id::rebase_key,
};

/// How an account's keys become shards.
#[derive(Clone, Copy)]
pub(super) struct Layout<'a> {
    /// Keys between the shards, rising.
    pub(super) cuts: &'a [Key],
    /// The voters of each shard, one more than cuts.
    pub(super) placements: &'a [Vec<NodeId>],
    /// No key of the account had a greater revision before.
    pub(super) founded_at: u64,
}

impl Draft<'_> {
    pub(super) fn lay_out(
        &mut self,
        cluster_epoch: u16,
        account: AccountNumber,
        replaces: &[(ShardId, Epoch)],
        layout: Layout<'_>,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let class = self.account(account)?.class;
        let account_range = KeyRange::of_account(account);
        let find = |one: &(ShardId, Epoch)| self.state.shards.get(&one.0);
        let bounds: Option<Vec<KeyRange>> =
            replaces.iter().map(|one| find(one).map(|shard| shard.range)).collect();
        let Some(whole) = bounds.and_then(|bounds| bounds.into_iter().reduce(KeyRange::hull))
        else {
            return Err(CatalogRejection::ShardsChanged);
        };
        let current: Vec<&ShardDescriptor> = self.state.shards_overlapping(whole).collect();
        // Who has a replica of them is of no account any more.
        let bounds = |shard: ShardId, epoch: Epoch| (shard, epoch.incarnation, epoch.version);
        let named: BTreeSet<_> = replaces.iter().map(|one| bounds(one.0, one.1)).collect();
        let present = current.iter().map(|shard| bounds(shard.shard_id, shard.epoch)).collect();
        // A shard that holds other accounts as well is not this account's to replace.
        if named != present || !account_range.contains_range(&whole) {
            return Err(CatalogRejection::ShardsChanged);
        }
        let removed = current.iter().map(|shard| CatalogChange::ShardRemoved(shard.shard_id));
        let idle = current.iter().filter(|one| self.state.operators.contains_key(&one.shard_id));
        let idle = idle.map(|shard| CatalogChange::OperatorFinished(shard.shard_id));
        self.changes.extend(removed.chain(idle));
        let shards = self.found_shards(cluster_epoch, (account, whole), class, layout)?;
        Ok(CatalogOutcome::LaidOut { shards })
    }

    /// Founds the shards between cuts of a range of an account; their ids in key order.
    pub(super) fn found_shards(
        &mut self,
        cluster_epoch: u16,
        (account, whole): (AccountNumber, KeyRange),
        class: ClassId,
        layout: Layout<'_>,
    ) -> Result<Vec<ShardId>, CatalogRejection> {
        let Layout { cuts, placements, founded_at } = layout;
        let ranges = cut_ranges(account, whole, cuts)?;
        if ranges.len() != placements.len() {
            let reason = format!("{} shards, {} placements", ranges.len(), placements.len());
            return Err(CatalogRejection::InvalidLayout { reason });
        }
        let mut shards = Vec::with_capacity(ranges.len());
        for (range, voters) in ranges.into_iter().zip(placements) {
            let descriptor = self.new_shard(cluster_epoch, range, class, voters)?;
            shards.push(descriptor.shard_id);
            self.changes.push(CatalogChange::Shard(ShardDescriptor { founded_at, ..descriptor }));
        }
        Ok(shards)
    }

    /// Creates an empty shard in place of those that begin in a range and were lost in a failover.
    /// Rejected if a shard of this cluster epoch has keys there, so a retry creates nothing.
    pub(super) fn found_missing(
        &mut self,
        cluster_epoch: u16,
        range: KeyRange,
        voters: &[NodeId],
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let account = range.start.account();
        let class = self.account(account)?.class;
        if range.is_empty() || !KeyRange::of_account(account).contains_range(&range) {
            let reason = "the range must lie within one account".to_owned();
            return Err(CatalogRejection::InvalidLayout { reason });
        }
        let is_current =
            |shard: &ShardDescriptor| u32::from(cluster_epoch) <= shard.epoch.incarnation;
        if self.state.shards_overlapping(range).any(is_current) {
            return Err(CatalogRejection::ShardsChanged);
        }
        let descriptor = self.new_shard(cluster_epoch, range, class, voters)?;
        self.changes.push(CatalogChange::Shard(descriptor.clone()));
        self.end_merged(&descriptor);
        Ok(CatalogOutcome::LaidOut { shards: vec![descriptor.shard_id] })
    }

    /// A shard with a fresh id, whose incarnation is the cluster epoch.
    fn new_shard(
        &mut self,
        cluster_epoch: u16,
        range: KeyRange,
        class: ClassId,
        voters: &[NodeId],
    ) -> Result<ShardDescriptor, CatalogRejection> {
        self.check_voters(voters)?;
        let shard_id = ShardId::new(cluster_epoch, self.counters.next_shard);
        self.counters.next_shard += 1;
        let mut descriptor = ShardDescriptor::found(shard_id, range, class, voters);
        descriptor.epoch.incarnation = cluster_epoch.into();
        for replica in &mut descriptor.replicas {
            replica.replica_id = ReplicaId::new(cluster_epoch, replica.replica_id.counter());
        }
        Ok(descriptor)
    }

    fn check_voters(&self, voters: &[NodeId]) -> Result<(), CatalogRejection> {
        let distinct: BTreeSet<NodeId> = voters.iter().copied().collect();
        if voters.is_empty() || distinct.len() < voters.len() {
            let reason = "a shard needs voters, each on its own node".to_owned();
            return Err(CatalogRejection::InvalidLayout { reason });
        }
        let is_known = |node_id: &NodeId| {
            self.state.nodes.get(node_id).is_some_and(|node| node.state != NodeState::Removed)
        };
        match voters.iter().find(|node_id| !is_known(node_id)) {
            Some(node_id) => Err(CatalogRejection::NodeNotFound { node_id: *node_id }),
            None => Ok(()),
        }
    }

    pub(super) fn reserve_shard(&mut self, cluster_epoch: u16) -> CatalogOutcome {
        let shard_id = ShardId::new(cluster_epoch, self.counters.next_shard);
        self.counters.next_shard += 1;
        CatalogOutcome::ShardReserved { shard_id }
    }

    /// Marks a shard, whose descriptor may arrive later, and removes the marks of shards that are gone.
    pub(super) fn allow_merge(&mut self, shard_id: ShardId) -> CatalogOutcome {
        let state = self.state;
        let gone = state.mergeable_shards.intersection(&state.removed_shards);
        self.changes.extend(gone.map(|gone| CatalogChange::Mergeable(*gone, false)));
        if !state.removed_shards.contains(&shard_id) {
            self.changes.push(CatalogChange::Mergeable(shard_id, true));
        }
        CatalogOutcome::ShardUpdated
    }

    pub(super) fn update_shards(
        &mut self,
        descriptors: &[ShardDescriptor],
    ) -> Result<CatalogOutcome, CatalogRejection> {
        for descriptor in descriptors {
            match self.update_shard(descriptor) {
                Ok(_)
                | Err(
                    CatalogRejection::StaleDescriptor { .. }
                    | CatalogRejection::ShardRemoved { .. },
                ) => {}
                Err(rejection) => return Err(rejection),
            }
        }
        Ok(CatalogOutcome::ShardUpdated)
    }

    pub(super) fn update_shard(
        &mut self,
        descriptor: &ShardDescriptor,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let shard_id = descriptor.shard_id;
        let is_merged_now = |change: &CatalogChange| matches!(change, CatalogChange::ShardMerged(merged, _) if *merged == shard_id);
        if self.state.removed_shards.contains(&shard_id) || self.changes.iter().any(is_merged_now) {
            return Err(CatalogRejection::ShardRemoved { shard_id });
        }
        // A catalog that was lost in a failover may have given out ids that this one never saw.
        let epoch = self.state.cluster_epoch();
        let is_of_lost_catalog = 1 < epoch && shard_id.cluster_epoch() < epoch;
        if self.counters.next_shard <= shard_id.counter() && !is_of_lost_catalog {
            return Err(CatalogRejection::ShardNotFound { shard_id });
        }
        if self.state.is_of_deleted_account(descriptor) {
            self.changes.push(CatalogChange::ShardRemoved(shard_id));
            return Ok(CatalogOutcome::ShardUpdated);
        }
        let owner = self.state.shard_of(descriptor.range.start);
        if let Some(owner) = owner.filter(|owner| owner.supersedes(descriptor)) {
            // Heard of after its end only.
            self.changes.push(CatalogChange::ShardMerged(shard_id, owner.shard_id));
            return Ok(CatalogOutcome::ShardUpdated);
        }
        match self.state.shards.get(&shard_id) {
            Some(current) if current == descriptor => {}
            Some(current) if descriptor.epoch <= current.epoch => {
                return Err(CatalogRejection::StaleDescriptor {
                    current: Box::new(current.clone()),
                });
            }
            Some(_) | None => {
                self.changes.push(CatalogChange::Shard(descriptor.clone()));
                self.end_merged(descriptor);
            }
        }
        Ok(CatalogOutcome::ShardUpdated)
    }
}

impl Draft<'_> {
    /// Takes shards that have become part of one out, and what was under way for them.
    fn end_merged(&mut self, merged: &ShardDescriptor) {
        let known = self.state.shards_overlapping(merged.range);
        let known: Vec<ShardId> =
            known.filter(|shard| merged.supersedes(shard)).map(|shard| shard.shard_id).collect();
        let new = self.changes.iter().filter_map(|change| {
            let CatalogChange::Shard(shard) = change else { return None };
            merged.supersedes(shard).then_some(shard.shard_id)
        });
        let all: BTreeSet<ShardId> = known.into_iter().chain(new).collect();
        for shard_id in all {
            self.changes.push(CatalogChange::ShardMerged(shard_id, merged.shard_id));
            if self.state.operators.contains_key(&shard_id) {
                self.changes.push(CatalogChange::OperatorFinished(shard_id));
            }
        }
    }
}

/// The ranges between cuts of a range of an account.
fn cut_ranges(
    account: AccountNumber,
    whole: KeyRange,
    cuts: &[Key],
) -> Result<Vec<KeyRange>, CatalogRejection> {
    let invalid = |reason: &str| CatalogRejection::InvalidLayout { reason: reason.to_owned() };
    if SHARDS_MAX <= cuts.len() {
        return Err(invalid("too many shards"));
    }
    let cuts = cuts.iter().map(|cut| rebase_key(*cut, account));
    let starts: Vec<Key> = std::iter::once(whole.start).chain(cuts).collect();
    if !starts.is_sorted_by(|a, b| a < b) {
        return Err(invalid("cuts must rise, and not start at the first key"));
    }
    if whole.end.is_some_and(|end| starts.last().is_some_and(|last| end <= *last)) {
        return Err(invalid("cuts must lie before the end"));
    }
    let ends = starts.iter().skip(1).copied().map(Some).chain([whole.end]);
    Ok(starts.iter().zip(ends).map(|(start, end)| KeyRange { start: *start, end }).collect())
}
