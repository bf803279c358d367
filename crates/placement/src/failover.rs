//! Decides which replicas take over when a region is lost.
//!
//! Input is what the nodes of the paired region report about their replicas; output is an
//! [`Action`] for the catalog and for each shard that owns keys. The caller carries the actions
//! out, collects fresh reports and asks again, so nothing is remembered between rounds.
//!
//! Invariants: a group that can still elect a leader is never forced; the forced replica has the
//! greatest last log id among the survivors; no two owners share a key.
//!
//! Not here: fencing the lost region, and forcing a membership (`consensus`).

pub mod recovery;
pub mod stale_copy;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::catalog::{CatalogState, Failover, NodeState};
use anchorhold_model::{ClassId, KeyRange, NodeId, ReplicaId, ShardDescriptor, ShardId};
use serde::{Deserialize, Serialize};

/// The term and the index of a log entry. Raft orders logs by that of their last entry.
pub type LogId = (u64, u64);

/// A replica in the paired region, as its node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// Its node.
    pub node_id: NodeId,
    /// Its id.
    pub replica_id: ReplicaId,
    /// The shard as this replica has applied it. The catalog's incarnation is the cluster epoch.
    pub descriptor: ShardDescriptor,
    /// Its last log entry.
    pub last: LogId,
    /// Voters and learners of the last membership in its log.
    pub members: BTreeMap<ReplicaId, NodeId>,
    /// The voters of that membership: one set, or two during a joint change.
    pub voter_sets: Vec<BTreeSet<ReplicaId>>,
    /// What it can do.
    pub state: SurvivorState,
}

/// What a [`Survivor`] can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SurvivorState {
    /// It is on disk and not open at the moment. Its log and membership are not known.
    Opening,
    /// Its disk lost the end of its log, so it does not vote.
    CatchingUp,
    /// It follows, or waits for a leader.
    Following,
    /// It leads, and has applied all that earlier leaders committed.
    Leading,
}

/// What a failover is decided from.
#[derive(Clone, Copy)]
pub struct FailoverView<'a> {
    /// The catalog.
    pub catalog: &'a CatalogState,
    /// The failover.
    pub failover: &'a Failover,
    /// The usable replicas of every node of the paired region that the failover does not name.
    pub reports: &'a BTreeMap<NodeId, Vec<Survivor>>,
}

/// What a Raft group needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing: it has a leader in the paired region.
    Serving,
    /// Time: it can elect a leader, or a replica is being opened.
    Wait,
    /// A forced membership.
    Force(Force),
}

/// A membership that is appended to one replica's log without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Force {
    /// The shard.
    pub shard_id: ShardId,
    /// The node of the best replica.
    pub node_id: NodeId,
    /// That replica's last log entry. If it has another by now, nothing is forced.
    pub last: LogId,
    /// The new voters and learners.
    pub members: BTreeMap<ReplicaId, NodeId>,
    /// The new voters, the best replica among them.
    pub voters: BTreeSet<ReplicaId>,
}

/// What becomes of the keys of both regions' accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardsPlan {
    /// The shards that own keys, in key order. A child whose parent has not applied the split is
    /// not among them: it comes in a later round, or is dropped if the split did not survive.
    pub owners: Vec<(ShardDescriptor, Action)>,
    /// Keys of which no copy survives. Each range lies within one account.
    pub missing: Vec<KeyRange>,
}

impl FailoverView<'_> {
    /// What the catalog needs. It gets a single voter, and grows again by itself.
    pub fn plan_catalog(&self) -> Action {
        let survivors = self.reports.values().flatten();
        let survivors: Vec<&Survivor> =
            survivors.filter(|one| one.descriptor.shard_id == ShardId::CATALOG).collect();
        match self.decide(&survivors) {
            Some((best, Action::Force(force))) => {
                Action::Force(Force { voters: [best.replica_id].into(), ..force })
            }
            Some((_, action)) => action,
            None => Action::Wait,
        }
    }

    /// What the shards of the two paired regions need.
    pub fn plan_shards(&self) -> ShardsPlan {
        let classes = self.classes();
        self.assign_keys(self.candidates(&classes), &classes)
    }

    /// Chooses the owners among the candidates, and finds the keys that have none.
    fn assign_keys(
        &self,
        mut candidates: Vec<(ShardDescriptor, Action)>,
        classes: &BTreeSet<ClassId>,
    ) -> ShardsPlan {
        // Of two shards that begin at one key, the later one has replaced the other.
        candidates.sort_by_key(|(shard, _)| (shard.range.start, Reverse(shard.shard_id)));
        let mut plan = ShardsPlan::default();
        for (shard, action) in candidates {
            let last_owner = plan.owners.last();
            if !last_owner.is_some_and(|(owner, _)| owner.range.contains(shard.range.start)) {
                plan.owners.push((shard, action));
            }
        }
        for account in self.catalog.accounts.values().filter(|one| classes.contains(&one.class)) {
            plan.missing.extend(gaps(KeyRange::of_account(account.account), &plan.owners));
        }
        plan
    }

    /// The classes of the lost region and of its pair. A switchover may have put voters of either
    /// into the lost region.
    fn classes(&self) -> BTreeSet<ClassId> {
        let lost = Some(self.failover.region.as_str());
        let paired = self.catalog.classes.values().filter(|class| {
            class.copy_region().is_some()
                && (class.home.as_deref() == lost || class.copy_region() == lost)
        });
        paired.map(|class| class.class_id).collect()
    }

    /// Every shard with a survivor, and those that are being created outside the lost region.
    fn candidates(&self, classes: &BTreeSet<ClassId>) -> Vec<(ShardDescriptor, Action)> {
        let is_wanted = |shard: &ShardDescriptor| {
            shard.shard_id != ShardId::CATALOG
                && classes.contains(&shard.class)
                && !self.catalog.removed_shards.contains(&shard.shard_id)
                && self.catalog.accounts.contains_key(&shard.range.start.account())
        };
        let mut groups: BTreeMap<ShardId, Vec<&Survivor>> = BTreeMap::new();
        for survivor in self.reports.values().flatten().filter(|one| is_wanted(&one.descriptor)) {
            groups.entry(survivor.descriptor.shard_id).or_default().push(survivor);
        }
        let is_being_created = |shard: &&ShardDescriptor| {
            is_wanted(shard)
                && shard.epoch.is_founding()
                && !groups.contains_key(&shard.shard_id)
                && shard.voters().any(|voter| self.reports.contains_key(&voter.node_id))
        };
        let created = self.catalog.shards.values().filter(is_being_created);
        let decided = groups.values().filter_map(|survivors| self.decide(survivors));
        decided
            .map(|(best, action)| (best.descriptor.clone(), action))
            .chain(created.map(|shard| (shard.clone(), Action::Wait)))
            .collect()
    }

    /// The replica that speaks for a group, and what the group needs. `None` without replicas.
    fn decide<'s>(&self, survivors: &[&'s Survivor]) -> Option<(&'s Survivor, Action)> {
        let all = || survivors.iter().copied();
        let electable = || all().filter(|one| self.can_be_elected(one, survivors));
        let leaders = electable().filter(|one| one.state == SurvivorState::Leading);
        if let Some(leader) = leaders.max_by_key(|one| one.last) {
            return Some((leader, Action::Serving));
        }
        let best = all().max_by_key(|one| (one.last, self.rank(one)))?;
        let is_opening = |one: &Survivor| one.state == SurvivorState::Opening;
        // Such a group has taken writes since the fence; a second force could lose them.
        let is_forced =
            |one: &Survivor| u32::from(self.failover.epoch) <= one.descriptor.epoch.incarnation;
        if all().any(is_opening) || all().any(is_forced) || electable().next().is_some() {
            return Some((best, Action::Wait));
        }
        Some((best, Action::Force(self.force(best, survivors))))
    }

    /// Breaks ties between equal logs, so that the first leaders spread over the nodes.
    fn rank(&self, survivor: &Survivor) -> u64 {
        let position = self.reports.range(..survivor.node_id).count() as u64;
        (position + survivor.descriptor.shard_id.counter()) % self.reports.len().max(1) as u64
    }

    /// Whether ordinary Raft can give the group a leader under this replica's membership. Voters in
    /// a third region were not asked, and count as able to vote and to lead.
    fn can_be_elected(&self, candidate: &Survivor, survivors: &[&Survivor]) -> bool {
        let may_vote =
            |one: &Survivor| matches!(one.state, SurvivorState::Following | SurvivorState::Leading);
        let may_stand = may_vote(candidate)
            && candidate.voter_sets.iter().any(|voters| voters.contains(&candidate.replica_id));
        let grants = |id: &&ReplicaId| match candidate.members.get(*id) {
            Some(node) if self.reports.contains_key(node) => {
                let voter = survivors.iter().find(|one| one.replica_id == **id);
                may_stand && voter.is_some_and(|one| may_vote(one) && one.last <= candidate.last)
            }
            Some(node) => self.survives(*node),
            None => false,
        };
        let has_quorum =
            |voters: &BTreeSet<ReplicaId>| voters.len() < 2 * voters.iter().filter(grants).count();
        !candidate.voter_sets.is_empty() && candidate.voter_sets.iter().all(has_quorum)
    }

    /// Whether a node stays in the cluster.
    fn survives(&self, node_id: NodeId) -> bool {
        self.catalog.nodes.get(&node_id).is_some_and(|node| {
            node.state != NodeState::Removed && !self.failover.names(node_id, &node.region)
        })
    }

    /// The best replica and its surviving members. Only those vote that have reported a log: a
    /// quorum must not wait for a replica that the new leader has yet to create.
    fn force(&self, best: &Survivor, survivors: &[&Survivor]) -> Force {
        let mut members = best.members.clone();
        members.retain(|_, node| *node != best.node_id && self.survives(*node));
        members.insert(best.replica_id, best.node_id);
        let able = survivors.iter().filter(|one| one.state != SurvivorState::CatchingUp);
        let able = able.map(|one| one.replica_id).filter(|id| members.contains_key(id));
        let voters = able.chain([best.replica_id]).collect();
        let shard_id = best.descriptor.shard_id;
        Force { shard_id, node_id: best.node_id, last: best.last, members, voters }
    }
}

/// The parts of `whole` that no owner has. The owners are in key order and do not overlap.
fn gaps(whole: KeyRange, owners: &[(ShardDescriptor, Action)]) -> Vec<KeyRange> {
    let first =
        owners.partition_point(|(one, _)| one.range.end.is_some_and(|end| end <= whole.start));
    let inside = owners[first..].iter().take_while(|(one, _)| one.range.overlaps(&whole));
    let mut gaps = Vec::new();
    let mut next = Some(whole.start);
    for (owner, _) in inside {
        gaps.extend(next.map(|start| KeyRange { start, end: Some(owner.range.start) }));
        next = owner.range.end;
    }
    gaps.extend(next.map(|start| KeyRange { start, end: whole.end }));
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

#[cfg(test)]
mod tests;
