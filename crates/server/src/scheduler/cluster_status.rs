//! The verdicts about the cluster: which shards are available or degraded, and what is safe to stop.
//!
//! Only a [`Survey`] gives them, because a [`Poll`] knows nothing of the links. Both are plain values, and
//! everything that is derived from them is pure. They are taken when someone wants to know, not kept.

pub(crate) mod poll;
pub(crate) mod collect;
mod findings;
#[cfg(test)]
mod random_faults;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::Trouble;
use anchorhold_model::catalog::{NodeRecord, Wish};
use anchorhold_model::{NodeId, Replica, ShardId};
use anchorhold_placement::headroom::{VOTER_LAG_BYTES_MAX, VOTER_LAG_ENTRIES_MAX};

pub use self::poll::{Poll, ShardSurvey};
use crate::core::quorum::QuorumLoss;
use crate::scheduler::links::Links;

/// Voters that a shard should have, if there are as many zones.
const VOTERS: usize = 3;
/// Voters that a shard of a spanned class should have.
pub(crate) const SPANNED_VOTERS: usize = 5;
/// How long a node may take to say how it is.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A poll with the links between the nodes, as seen from one of them.
pub struct Survey {
    pub(crate) poll: Poll,
    /// The node that took it.
    pub(crate) node: NodeId,
    pub(crate) links: Links,
    /// Each node's settings as text, by name.
    settings: BTreeMap<NodeId, BTreeMap<String, String>>,
    is_finalized: bool,
}

impl std::ops::Deref for Survey {
    type Target = Poll;

    fn deref(&self) -> &Poll {
        &self.poll
    }
}

/// Whether a shard can commit writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// It can, through the leader on this node.
    Led(NodeId),
    /// It has a quorum and no leader yet.
    Electing,
    /// No majority of its voters is available.
    QuorumLost,
}

/// What an under-replicated shard lacks.
#[derive(Clone, Copy)]
enum Shortfall {
    /// A voter is silent, stopped or lagging.
    Unready,
    /// It has too few voters.
    Voters { wanted: usize },
    /// Its voters are in too few zones.
    Zones { zones: usize, wanted: usize },
}

/// How well the cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Every shard has a leader and all its replicas.
    Healthy,
    /// Everything is served, but a further failure may not be survived.
    Degraded,
    /// Some shard has no leader.
    Unavailable,
}

impl Survey {
    /// Whether a shard misses a voter that answers and has caught up, or does not spread over as many
    /// zones as it should.
    pub(crate) fn is_degraded(&self, shard: &ShardSurvey<'_>) -> bool {
        self.shortfall(shard).is_some()
    }

    /// Whether a member does not advance. Its own report may show that it lacks nothing after all.
    fn is_stalled(&self, shard: &ShardSurvey<'_>, member: &Replica) -> bool {
        self.links.delivery.stalled.contains(&(shard.descriptor.shard_id, member.replica_id))
            && shard.lag_entries(member) != Some(0)
    }

    /// Whether a voter would count in a quorum now: it answers, and lacks next to nothing.
    fn counts(&self, shard: &ShardSurvey<'_>, voter: &Replica) -> bool {
        shard.replicas.get(&voter.node_id).is_some_and(|replica| !replica.stopped)
            && !self.is_stalled(shard, voter)
            && shard.lag_entries(voter).is_none_or(|lag| lag <= VOTER_LAG_ENTRIES_MAX)
            && shard.lag_bytes(voter) <= VOTER_LAG_BYTES_MAX
    }

    /// Why a shard is under-replicated; `None` if it is not.
    fn shortfall(&self, shard: &ShardSurvey<'_>) -> Option<Shortfall> {
        let wanted = shard.wanted;
        let voters: Vec<Replica> = shard.descriptor.voters().collect();
        let spread: BTreeSet<_> = voters
            .iter()
            .filter_map(|voter| self.catalog.nodes.get(&voter.node_id))
            .map(|node| (&node.region, &node.zone))
            .collect();
        if !voters.iter().all(|voter| self.counts(shard, voter)) {
            Some(Shortfall::Unready)
        } else if voters.len() < wanted.voters.max(1) {
            Some(Shortfall::Voters { wanted: wanted.voters.max(1) })
        } else {
            let (zones, wanted) = (spread.len(), wanted.zones);
            (zones < wanted).then_some(Shortfall::Zones { zones, wanted })
        }
    }

    /// Adds a shard to `loss` if no majority of its voters is available. A replica that its node has
    /// yet to create, as after a split, counts as available. One without a vote acknowledges a leader's
    /// entries, but cannot help to elect one. Voters count together only if one of them reaches the others.
    fn add_quorum_loss(&self, shard: &ShardSurvey<'_>, loss: &mut QuorumLoss) {
        let is_missing = |node| {
            let replica = shard.replicas.get(&node);
            !self.is_up(node)
                || replica
                    .is_some_and(|it| it.stopped || it.problem.is_some() && shard.leader.is_none())
        };
        let voters = || shard.descriptor.voters().map(|voter| voter.node_id);
        let available = || voters().filter(|node| !is_missing(*node));
        let reached = |from| available().filter(|to| !self.links.is_cut(from, *to)).count();
        let best = available().max_by_key(|node| (reached(*node), Reverse(*node)));
        let is_cut_off = |node| best.is_some_and(|best| self.links.is_cut(best, node));
        loss.add(shard.descriptor.shard_id, voters(), |node| is_missing(node) || is_cut_off(node));
    }

    /// Whether a shard can commit writes.
    pub(crate) fn availability(&self, shard: &ShardSurvey<'_>) -> Availability {
        let mut loss = QuorumLoss::default();
        self.add_quorum_loss(shard, &mut loss);
        match shard.leader {
            // Without a quorum a replica goes on calling itself the leader.
            _ if !loss.shards.is_empty() => Availability::QuorumLost,
            Some((node, _)) => Availability::Led(node),
            None => Availability::Electing,
        }
    }

    /// The node through which a shard commits writes.
    pub(crate) fn leader(&self, shard: &ShardSurvey<'_>) -> Option<NodeId> {
        match self.availability(shard) {
            Availability::Led(node) => Some(node),
            Availability::Electing | Availability::QuorumLost => None,
        }
    }

    /// Whether every shard would keep a quorum if a zone were lost now.
    pub fn survives_without(&self, region: &str, zone: &str) -> bool {
        self.catalog_survives_without(region, zone)
            && self.shards().iter().all(|shard| self.keeps_quorum_without(shard, region, zone))
    }

    /// Whether the catalog would keep a quorum if a zone were lost now.
    pub fn catalog_survives_without(&self, region: &str, zone: &str) -> bool {
        self.keeps_quorum_without(&self.catalog_shard(), region, zone)
    }

    fn keeps_quorum_without(&self, shard: &ShardSurvey<'_>, region: &str, zone: &str) -> bool {
        self.keeps_quorum(shard, |node| node.region == region && node.zone == zone)
    }

    /// Whether a shard would keep a quorum if a region were lost now.
    pub(crate) fn keeps_quorum_without_region(
        &self,
        shard: &ShardSurvey<'_>,
        region: &str,
    ) -> bool {
        self.keeps_quorum(shard, |node| node.region == region)
    }

    /// The shards, the catalog first, in which a node votes and that would take no writes if it were
    /// stopped now. Drained nodes count as stopped too: each may be at any moment.
    pub(crate) fn at_risk_without(&self, node_id: NodeId) -> Vec<ShardId> {
        let is_stopped = |node: &NodeRecord| node.node_id == node_id || node.wish == Wish::Drain;
        // No write depends on the room of a node that has none. It must be possible to stop it and
        // enlarge its disk, also when all disks are full.
        let needs_room = self.has_room(node_id);
        let shards = std::iter::once(self.catalog_shard()).chain(self.shards());
        let at_risk = shards.filter(|shard| {
            shard.descriptor.voters().any(|voter| voter.node_id == node_id)
                && !self.has_majority(shard, &is_stopped, needs_room)
        });
        at_risk.map(|shard| shard.descriptor.shard_id).collect()
    }

    /// Whether a shard would take writes without some nodes.
    pub(crate) fn keeps_quorum(
        &self,
        shard: &ShardSurvey<'_>,
        is_lost: impl Fn(&NodeRecord) -> bool,
    ) -> bool {
        self.has_majority(shard, &is_lost, true)
    }

    /// The nodes whose disks are stalled or short of room.
    pub(crate) fn sick_disks(&self) -> Vec<NodeId> {
        let is_sick =
            |node: &NodeId| !self.has_room(*node) || self.has(*node, Trouble::DiskStalled);
        self.reports.keys().copied().filter(is_sick).collect()
    }

    /// A shard takes new data only while a majority of its voters has room (`consensus::health::policy`).
    fn has_room(&self, node: NodeId) -> bool {
        !self.has(node, Trouble::DiskAlmostFull) && !self.has(node, Trouble::DiskFull)
    }

    fn has(&self, node: NodeId, trouble: Trouble) -> bool {
        self.reports.get(&node).is_some_and(|report| report.troubles.contains(&trouble))
    }

    /// Whether, without some nodes, a voter would still reach a majority that may vote for it and whose
    /// disks work.
    fn has_majority(
        &self,
        shard: &ShardSurvey<'_>,
        is_lost: &dyn Fn(&NodeRecord) -> bool,
        needs_room: bool,
    ) -> bool {
        let needs_room = needs_room && shard.descriptor.shard_id != ShardId::CATALOG;
        let stores =
            |node| !self.has(node, Trouble::DiskStalled) && (!needs_room || self.has_room(node));
        let is_lost = |voter: &Replica| self.catalog.nodes.get(&voter.node_id).is_none_or(is_lost);
        let may_vote = |voter: &Replica| {
            let report = shard.replicas.get(&voter.node_id);
            report.is_some_and(|it| it.replica == voter.replica_id && it.problem.is_none())
        };
        let voters = || shard.descriptor.voters();
        let stay = voters()
            .filter(|voter| !is_lost(voter) && self.counts(shard, voter) && may_vote(voter));
        let stay = stay.filter(|voter| !self.links.unchecked.contains(&voter.node_id));
        let stay: Vec<NodeId> =
            stay.map(|voter| voter.node_id).filter(|node| stores(*node)).collect();
        let reached = |from| stay.iter().filter(|to| !self.links.is_cut(from, **to)).count();
        stay.iter().any(|candidate| voters().count() / 2 < reached(*candidate))
    }
}
