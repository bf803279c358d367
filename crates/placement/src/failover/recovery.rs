//! Decides what becomes of the shards when a cluster has lost a quorum.
//!
//! It is the plan of a failover over all classes, with two differences. Shards with a quorum go on
//! beside the forced ones, so a forced shard must not take their keys. And shards may be merging.
//!
//! Invariants: a group that can elect a leader is never forced, and never loses keys to a forced one.
//!
//! Not here: whether a recovery is allowed (`server`), carrying it out (`consensus`).

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::{KeyRange, NodeId, RequestId, ShardDescriptor, ShardId};
use serde::{Deserialize, Serialize};

use super::{Action, FailoverView, Force, LogId, ShardsPlan, Survivor};

/// What a node reports for a recovery, beside its [`Survivor`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDetails {
    /// The open replicas.
    pub replicas: BTreeMap<ShardId, MergeProgress>,
    /// Replicas that are closed or cannot be opened.
    pub unusable: Vec<ShardDescriptor>,
    /// Shards that the catalog places here, and whose replica here was removed.
    pub removed: BTreeSet<ShardId>,
}

/// What a replica's state and the unapplied end of its log say about merges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeProgress {
    /// The last index that it has applied.
    pub applied_index: Option<u64>,
    /// The attempt that its applied state is frozen for.
    pub frozen_for: Option<RequestId>,
    /// The attempts of its unapplied `Thaw` steps.
    pub thaws: Vec<RequestId>,
    /// Its unapplied `Absorb` steps that no `Forgo` precedes, in log order.
    pub absorbs: Vec<PendingAbsorb>,
}

/// An `Absorb` that a merge's target has in its log and has not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingAbsorb {
    /// Its index in the target's log.
    pub index: u64,
    /// The attempt.
    pub merge: RequestId,
    /// The source, as it was frozen.
    pub source: ShardDescriptor,
    /// An index of the source's log at which it is frozen.
    pub source_index: u64,
}

/// The removal of uncommitted entries from a log that is about to be forced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The shard.
    pub shard_id: ShardId,
    /// The node of the replica.
    pub node_id: NodeId,
    /// The replica's last log entry. If it has another by now, nothing is removed.
    pub last: LogId,
    /// The first index to remove.
    pub from: u64,
}

/// What a recovery does next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The owners of all accounts' keys, and the keys without one.
    pub shards: ShardsPlan,
    /// Logs to cut. Their shards wait, and are forced in a later round.
    pub cuts: Vec<Cut>,
}

/// What a recovery is decided from.
#[derive(Clone, Copy)]
pub struct RecoveryView<'a> {
    /// The catalog, the record, and the replicas of all nodes that it does not name.
    pub view: FailoverView<'a>,
    /// The details of the same nodes.
    pub details: &'a BTreeMap<NodeId, NodeDetails>,
}

/// The shards that have a survivor or are being created.
struct Candidates<'a> {
    groups: BTreeMap<ShardId, Vec<&'a Survivor>>,
    /// Each with its survivors' newest descriptor, ordered by first key.
    shards: Vec<(ShardDescriptor, Action)>,
}

impl<'a> RecoveryView<'a> {
    /// What the shards of all accounts need.
    pub fn plan(&self) -> RecoveryPlan {
        let classes = self.view.catalog.classes.keys().copied().collect();
        let mut groups: BTreeMap<ShardId, Vec<&Survivor>> = BTreeMap::new();
        for survivor in self.view.reports.values().flatten() {
            groups.entry(survivor.descriptor.shard_id).or_default().push(survivor);
        }
        let mut shards = self.view.candidates(&classes);
        shards.retain(|(shard, _)| groups.contains_key(&shard.shard_id) || self.can_be_made(shard));
        for (shard, _) in &mut shards {
            let known = groups.get(&shard.shard_id).into_iter().flatten();
            if let Some(newest) = known.map(|one| &one.descriptor).max_by_key(|one| one.epoch) {
                shard.clone_from(newest);
            }
        }
        shards.sort_by_key(|(shard, _)| shard.range.start);
        let all = Candidates { groups, shards };
        let ended = all.superseded();
        let (mut kept, mut cuts) = (Vec::new(), Vec::new());
        for (shard, action) in all.shards.iter().filter(|(it, _)| !ended.contains(&it.shard_id)) {
            match action {
                Action::Force(_) if all.is_overtaken(shard, shard.shard_id) => {}
                Action::Force(force) => kept.push(self.forced(&all, shard, force, &mut cuts)),
                Action::Serving | Action::Wait => kept.push((shard.clone(), action.clone())),
            }
        }
        RecoveryPlan { shards: self.view.assign_keys(kept, &classes), cuts }
    }

    /// The replicas, usable or not, that hold some keys of a range.
    pub fn replicas_in(
        &self,
        range: KeyRange,
    ) -> impl Iterator<Item = (NodeId, &'a ShardDescriptor)> + use<'a> {
        let usable = self.view.reports.values().flatten().map(|one| (one.node_id, &one.descriptor));
        let unusable = self
            .details
            .iter()
            .flat_map(|(node, details)| details.unusable.iter().map(move |shard| (*node, shard)));
        usable.chain(unusable).filter(move |(_, shard)| {
            shard.shard_id != ShardId::CATALOG && shard.range.overlaps(&range)
        })
    }

    /// Whether a surviving voter of a shard without replicas has yet to create its own.
    fn can_be_made(&self, shard: &ShardDescriptor) -> bool {
        shard.voters().filter_map(|voter| self.details.get(&voter.node_id)).any(|details| {
            !details.removed.contains(&shard.shard_id)
                && details.unusable.iter().all(|other| other.shard_id != shard.shard_id)
        })
    }

    /// A shard without a quorum, with the keys that its log will give it. A source that it will absorb
    /// is thus no owner, and is not forced beside it.
    fn forced(
        &self,
        all: &Candidates<'_>,
        shard: &ShardDescriptor,
        force: &Force,
        cuts: &mut Vec<Cut>,
    ) -> (ShardDescriptor, Action) {
        let Force { shard_id, node_id, last, .. } = *force;
        let mut shard = shard.clone();
        let Some(best) = self.details.get(&node_id).and_then(|it| it.replicas.get(&shard_id))
        else {
            return (shard, Action::Wait);
        };
        let applied = self.progress(shard_id).filter_map(|one| one.applied_index).max();
        for absorb in best.absorbs.iter().filter(|absorb| applied < Some(absorb.index)) {
            if self.has_thawed(absorb) || all.is_overtaken(&absorb.source, shard_id) {
                cuts.push(Cut { shard_id, node_id, last, from: absorb.index });
                return (shard, Action::Wait);
            }
            if shard.range.end == Some(absorb.source.range.start) {
                shard = shard.merge(&absorb.source);
            }
        }
        (shard, Action::Force(force.clone()))
    }

    /// Whether a survivor of the source has left the attempt. Only a committed `Forgo` allows that,
    /// so the `Absorb` was never committed.
    fn has_thawed(&self, absorb: &PendingAbsorb) -> bool {
        self.progress(absorb.source.shard_id).any(|source| {
            let was_frozen = Some(absorb.source_index) <= source.applied_index;
            source.thaws.contains(&absorb.merge)
                || (was_frozen && source.frozen_for != Some(absorb.merge))
        })
    }

    fn progress(&self, shard: ShardId) -> impl Iterator<Item = &MergeProgress> {
        self.details.values().filter_map(move |details| details.replicas.get(&shard))
    }
}

impl Candidates<'_> {
    /// The other shards whose first key a shard claims, in key order.
    fn claimed_by<'s>(
        &'s self,
        shard: &'s ShardDescriptor,
    ) -> impl Iterator<Item = &'s ShardDescriptor> {
        let first = self.shards.partition_point(|(one, _)| one.range.start < shard.range.start);
        let from = self.shards[first..].iter().map(|(one, _)| one);
        from.take_while(|one| shard.range.contains(one.range.start))
            .filter(|one| one.shard_id != shard.shard_id)
    }

    /// The shards whose keys another one has taken over.
    fn superseded(&self) -> BTreeSet<ShardId> {
        let ended = self.shards.iter().flat_map(|(shard, _)| {
            self.claimed_by(shard).filter(move |other| shard.supersedes(other))
        });
        ended.map(|shard| shard.shard_id).collect()
    }

    /// Whether a shard claims keys of a later one, and the log of `holder` is not known to give them
    /// up. A node has both only if it has that split in its log; later splits lie behind the first.
    fn is_overtaken(&self, shard: &ShardDescriptor, holder: ShardId) -> bool {
        let nodes = |shard| self.groups.get(&shard).into_iter().flatten().map(|one| one.node_id);
        let later = self.claimed_by(shard).find(|other| !shard.supersedes(other));
        later.is_some_and(|later| {
            !nodes(holder).any(|node| nodes(later.shard_id).any(|other| other == node))
        })
    }
}

#[cfg(test)]
mod tests;
