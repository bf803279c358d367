//! A shard of a paired class: its learners in the pair, and the switchover that makes them its voters.
//!
//! A switchover has no stored stages. The class's home and pair are exchanged, and a shard with a voter
//! in the pair gets one operator that leads from its members, whatever they are, to voters at home.
//! Invariants: a switchover removes no replica; no learner outside the home is ever promoted.
//!
//! Not here: failovers, which change members without a quorum.

use std::cell::LazyCell;

use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};

use crate::shard::{Shard, is_live};
use crate::survey::{Site, Survey};
use crate::view::SMALL_SHARD_BYTES;
use crate::{ClusterView, Operator, PlacementConfig, Reason, ReplicaStatus, Step, WhyNot, plan};

/// Whether an operator is a switchover: no other ends by demoting voters and keeping their replicas.
pub(crate) fn is_switchover(operator: &Operator) -> bool {
    matches!(operator.reason, Reason::MisplacedVoter(_))
        && matches!(operator.steps.last(), Some(Step::ChangeVoters { add, .. }) if add.is_empty())
}

/// Whether an operator copies a shard to replicas that get no vote, as those in the pair.
pub(crate) fn is_copy(operator: &Operator) -> bool {
    operator.added().next().is_some()
        && !operator.steps.iter().any(|step| matches!(step, Step::ChangeVoters { .. }))
}

/// The shards whose copy to the pair must be cancelled, because it holds up a repair, a drain or an overdue
/// split at home. On a narrow link it may take hours. A learner that is a member already goes on catching up.
pub fn preempted(view: &ClusterView, config: &PlacementConfig, now: Timestamp) -> Vec<ShardId> {
    let survey = LazyCell::new(|| Survey::new(view, config, now));
    let holds_up = |shard_id: &ShardId| {
        let shard = Shard::new(&survey, view.entries().get(shard_id)?)?;
        let next = plan::next(&survey, shard.entry)?.ok()?.reason;
        let is_urgent = plan::rank(next) < plan::rank(Reason::MissingLearner)
            || next == Reason::SplitSize && shard.is_split_overdue();
        Some(is_urgent && shard.learner_need() != Some(next))
    };
    // A live learner stays until its replacement has caught up, which only that operator waits for.
    let is_missing = |reason| matches!(reason, Reason::MissingLearner | Reason::DeadReplica(_));
    let copies = view.in_flight().filter(|it| is_copy(it) && is_missing(it.reason));
    copies.map(|it| it.shard_id).filter(|shard_id| holds_up(shard_id) == Some(true)).collect()
}

impl Shard<'_> {
    /// The replicas with their nodes' places and sites.
    fn members(&self) -> impl Iterator<Item = (&ReplicaStatus, u32, &Site)> {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        replicas.map(|(replica, slot)| (replica, *slot, &self.survey.sites[*slot as usize]))
    }

    fn node_at(&self, slot: u32) -> NodeId {
        self.survey.sites[slot as usize].node_id
    }

    /// Whether a replica is a learner where the class keeps its learners.
    pub(crate) fn is_pair_learner(&self, replica: &ReplicaStatus, site: &Site) -> bool {
        replica.role == ReplicaRole::Learner && self.want.learner_regions.contains(&site.region)
    }

    /// The places of the learners in the pair.
    pub(crate) fn pair_learners(&self) -> Vec<u32> {
        let learners =
            self.members().filter(|(replica, _, site)| self.is_pair_learner(replica, site));
        learners.map(|(_, slot, _)| slot).collect()
    }

    /// Whether a learner that has to leave its node needs another in its place.
    pub(crate) fn is_wanted_learner(&self, node_id: NodeId) -> bool {
        let is_in_pair = |site: &Site| self.want.learner_regions.contains(&site.region);
        self.site(node_id).is_some_and(|site| is_in_pair(site) && !site.is_removed)
            && self.pair_learners().len() <= self.want.learners
    }

    /// What the learners in the pair need most. None is missing while no node there could take it.
    pub(crate) fn learner_need(&self) -> Option<Reason> {
        if !self.want.is_paired || self.is_switching_over() {
            return None;
        }
        let learners =
            || self.members().filter(|(replica, _, site)| self.is_pair_learner(replica, site));
        // Those that are simply removed come first: they may hold the node that a new one needs.
        let unfit = learners().filter_map(|(replica, _, site)| {
            let node_id = site.node_id;
            if site.is_dead {
                Some((!site.is_removed, Reason::DeadReplica(node_id)))
            } else if replica.is_lost {
                Some((false, Reason::LostReplica(node_id)))
            } else {
                site.is_leaving.then_some((true, Reason::Decommission(node_id)))
            }
        });
        if let Some((_, reason)) = unfit.min() {
            return Some(reason);
        }
        let slots = self.pair_learners();
        let on_open_nodes = learners().filter(|(_, _, site)| site.is_open).count();
        if slots.len() < self.want.learners && on_open_nodes < self.want.learner_nodes_open {
            return Some(Reason::MissingLearner);
        }
        if self.want.learners < slots.len() {
            return self.most_dispensable(&slots).map(Reason::ExtraLearner);
        }
        let is_crowded = self.want.learners_crowding < self.survey.crowding(&slots);
        is_crowded.then(|| self.most_dispensable(&slots)).flatten().map(Reason::Diversity)
    }

    /// Adds a learner; all that are missing if the shard is small. Each catches up before the next is
    /// added, which then gets its snapshot within the pair.
    pub(crate) fn add_learners(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let (mut keep, mut taken) = (self.pair_learners(), self.entry.slots.clone());
        let is_small = self.entry.status.bytes < SMALL_SHARD_BYTES;
        let count = if is_small { self.want.learners.saturating_sub(keep.len()) } else { 1 };
        let mut steps = Vec::new();
        for _ in 0..count {
            let slot = match self.choose_untaken(ReplicaRole::Learner, &keep, &taken) {
                Ok(slot) => slot,
                Err(why) if steps.is_empty() => return Err(why),
                Err(_) => break,
            };
            let node_id = self.node_at(slot);
            steps.extend([Step::AddLearner(node_id), Step::WaitCaughtUp(node_id)]);
            keep.push(slot);
            taken.push(slot);
        }
        Ok(self.operator(steps, reason))
    }

    /// Whether it has a voter where the class keeps its learners.
    pub(crate) fn is_switching_over(&self) -> bool {
        self.members().any(|(replica, _, site)| {
            replica.role == ReplicaRole::Voter && self.want.learner_regions.contains(&site.region)
        })
    }

    /// Promotes the replicas at home, moves the leader there, and demotes all other voters. Only a
    /// leader that stays can demote others, so there are two changes of the voters.
    pub(crate) fn switch_over(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let chosen = self.voters_at_home()?;
        let voters: Vec<NodeId> = chosen.iter().map(|slot| self.node_at(*slot)).collect();
        let votes = |node_id: &NodeId| self.role_on(*node_id) == Some(ReplicaRole::Voter);
        let add: Vec<NodeId> = voters.iter().copied().filter(|node_id| !votes(node_id)).collect();
        let new = add.iter().filter(|node_id| self.role_on(**node_id).is_none());
        let mut steps: Vec<Step> = new.map(|node_id| Step::AddLearner(*node_id)).collect();
        steps.extend(add.iter().map(|node_id| Step::WaitCaughtUp(*node_id)));
        if !add.is_empty() {
            steps.push(Step::ChangeVoters { add, remove: Vec::new() });
        }
        if self.entry.status.leader.is_none_or(|leader| !voters.contains(&leader)) {
            let sites = chosen.iter().map(|slot| &self.survey.sites[*slot as usize]);
            let able = sites.filter(|site| site.may_lead());
            let best = able.min_by_key(|site| (self.reluctance(site), site.node_id));
            steps.push(Step::TransferLeader(best.ok_or(WhyNot::NoLeaderTarget)?.node_id));
        }
        let old = self.slots(ReplicaRole::Voter).into_iter().filter(|slot| !chosen.contains(slot));
        let remove = old.map(|slot| self.node_at(slot)).collect();
        steps.push(Step::ChangeVoters { add: Vec::new(), remove });
        Ok(self.operator(steps, reason))
    }

    /// The places of the voters after a switchover: the live voters at home, then learners there, then
    /// new replicas. If the home has no more nodes to offer, a majority of the wanted voters is enough:
    /// it is as available as all of them with the others dead.
    fn voters_at_home(&self) -> Result<Vec<u32>, WhyNot> {
        let home = self.want.voter_regions.as_deref().unwrap_or_default();
        let (mut chosen, mut learners) = (Vec::new(), Vec::new());
        for (replica, slot, site) in self.members() {
            if !home.contains(&site.region) || !is_live(replica, site) {
                continue;
            }
            match replica.role {
                ReplicaRole::Voter => chosen.push(slot),
                // Not on a node that is drained, leaving or full. One that is returning will do.
                ReplicaRole::Learner if site.is_open || !site.sheds_leaders => learners.push(slot),
                ReplicaRole::Learner => {}
            }
        }
        let mut taken = self.entry.slots.clone();
        while chosen.len() < self.want.voters {
            let free = learners.iter().copied().filter(|slot| !chosen.contains(slot));
            let learner = free.min_by_key(|slot| {
                (self.survey.crowding_with(&chosen, *slot), self.node_at(*slot))
            });
            match learner
                .map_or_else(|| self.choose_untaken(ReplicaRole::Voter, &chosen, &taken), Ok)
            {
                Ok(slot) => {
                    chosen.push(slot);
                    taken.push(slot);
                }
                Err(why) => {
                    let possible = self.survey.staying_nodes(home).count().min(self.want.voters);
                    let is_enough = why.is_hopeless() && possible < chosen.len() * 2;
                    return if is_enough { Ok(chosen) } else { Err(why) };
                }
            }
        }
        Ok(chosen)
    }
}

#[cfg(test)]
mod tests;
