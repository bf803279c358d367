//! One shard as a plan sees it: what it needs, and the pieces that operators are made of.

use anchorhold_model::apply::split::weight;
use anchorhold_model::{NodeId, ReplicaRole};

use crate::plan::rank;
use crate::survey::{Choice, Site, Survey, Want};
use crate::view::{ReplicaStatus, ShardEntry};
use crate::{Operator, Reason, Step, WhyNot, space};

/// Voters of one shard that a look counts one by one; none has more.
const VOTERS_MAX: usize = 16;

/// One shard, beside what its class wants.
pub(crate) struct Shard<'a> {
    pub(crate) survey: &'a Survey<'a>,
    pub(crate) entry: &'a ShardEntry,
    pub(crate) want: &'a Want,
}

/// What a first look at a shard tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Look {
    /// What it needs most; `None` if it is as it should be.
    pub(crate) need: Option<Reason>,
    /// The need's place in the order of urgency.
    pub(crate) urgency: u8,
    /// Why nothing can be done for it, whatever it needs.
    pub(crate) blocked: Option<WhyNot>,
    pub(crate) live_voters: usize,
    /// Why its leader should leave its node, if it should.
    pub(crate) leader_shed: Option<Reason>,
}

/// What is counted over a shard's replicas; of several nodes the lowest id is kept.
#[derive(Default)]
struct Count {
    voters: usize,
    live: usize,
    slots: [u32; VOTERS_MAX],
    outside: Option<(bool, NodeId)>,
    dead: Option<NodeId>,
    lost: Option<NodeId>,
    leaving: Option<NodeId>,
    misplaced: Option<NodeId>,
    /// A voter in the region where the class keeps its learners.
    unswitched: Option<NodeId>,
    /// What the learners in the pair need. They count in none of the other needs.
    learner_need: Option<Reason>,
    stray: Option<NodeId>,
    silent: Option<NodeId>,
    /// Why the leader should leave its node.
    leader_shed: Option<Reason>,
    leader_region: Option<u16>,
}

fn lowest(kept: &mut Option<NodeId>, node_id: NodeId) {
    *kept = Some(kept.map_or(node_id, |other| other.min(node_id)));
}

impl<'a> Shard<'a> {
    /// `None` if the shard's class is unknown.
    pub(crate) fn new(survey: &'a Survey<'a>, entry: &'a ShardEntry) -> Option<Self> {
        Some(Self { survey, entry, want: survey.wants.get(&entry.status.class)? })
    }

    fn count(&self) -> Count {
        let mut count = Count { learner_need: self.learner_need(), ..Count::default() };
        for (replica, slot) in self.entry.status.replicas.iter().zip(&self.entry.slots) {
            let site = &self.survey.sites[*slot as usize];
            let node_id = replica.node_id;
            let outside = |regions: &[u16]| !regions.contains(&site.region);
            if self.want.residency.as_deref().is_some_and(outside) {
                // The dead first: without one of those that live there may be no quorum until then.
                let key = (is_live(replica, site), node_id);
                count.outside = Some(count.outside.map_or(key, |other| other.min(key)));
            }
            if self.is_pair_learner(replica, site) {
                if site.is_silent {
                    lowest(&mut count.silent, node_id);
                }
            } else if site.is_dead {
                lowest(&mut count.dead, node_id);
            } else if replica.is_lost {
                lowest(&mut count.lost, node_id);
            } else if site.is_leaving {
                lowest(&mut count.leaving, node_id);
            } else if site.is_silent {
                lowest(&mut count.silent, node_id);
            }
            if self.entry.status.leader == Some(node_id) {
                let reason = if site.has_slow_disk {
                    Reason::SlowDisk(node_id)
                } else {
                    Reason::LeaderOnBadNode(node_id)
                };
                count.leader_shed = site.sheds_leaders.then_some(reason);
                count.leader_region = Some(site.region);
            }
            match replica.role {
                ReplicaRole::Voter => {
                    if self.want.voter_regions.as_deref().is_some_and(outside) {
                        lowest(&mut count.misplaced, node_id);
                    }
                    if !outside(&self.want.learner_regions) {
                        lowest(&mut count.unswitched, node_id);
                    }
                    if let Some(free) = count.slots.get_mut(count.voters) {
                        *free = *slot;
                    }
                    count.voters += 1;
                    count.live += usize::from(is_live(replica, site));
                }
                ReplicaRole::Learner => {
                    if outside(&self.want.learner_regions) {
                        lowest(&mut count.stray, node_id);
                    }
                }
            }
        }
        count
    }

    /// What the shard needs most. Cheap: this runs for every shard of every plan.
    pub(crate) fn look(&self) -> Look {
        let count = self.count();
        let status = &self.entry.status;
        let need = self.need(&count);
        let blocked = if count.live * 2 <= count.voters {
            Some(WhyNot::QuorumLost)
        } else if need.is_some() && status.leader.is_none() {
            Some(WhyNot::NoLeader)
        } else if self.survey.now < status.rest_until {
            Some(WhyNot::Resting)
        } else if need.is_none() {
            count.silent.map(WhyNot::BelowTimer)
        } else {
            None
        };
        // A dead learner must not take the turn of another shard's missing voter.
        let urgency = match need {
            Some(_) if need == count.learner_need => rank(Reason::MissingLearner),
            Some(need) => rank(need),
            None => u8::MAX,
        };
        Look { need, urgency, blocked, live_voters: count.live, leader_shed: count.leader_shed }
    }

    fn need(&self, count: &Count) -> Option<Reason> {
        let (status, want) = (&self.entry.status, self.want);
        if let Some((_, node_id)) = count.outside {
            return Some(Reason::Residency(node_id));
        }
        if status.is_joint {
            return Some(Reason::UnfinishedJoint);
        }
        // Before repairs: they would delete the replicas that a switchover only gives another role.
        if let Some(node_id) = count.unswitched {
            return Some(Reason::MisplacedVoter(node_id));
        }
        if let Some(node_id) = count.dead {
            return Some(Reason::DeadReplica(node_id));
        }
        if let Some(node_id) = count.lost {
            return Some(Reason::LostReplica(node_id));
        }
        if let Some(reason) = count.leader_shed {
            return Some(reason);
        }
        if let Some(node_id) = count.leaving {
            return Some(Reason::Decommission(node_id));
        }
        if let Some(node_id) = count.misplaced {
            return Some(Reason::MisplacedVoter(node_id));
        }
        if count.voters < want.voters {
            return Some(Reason::MissingVoter);
        }
        if let Some(node_id) = count.stray {
            return Some(Reason::ExtraLearner(node_id));
        }
        let voters = count.slots.get(..count.voters).unwrap_or_default();
        if want.voters < count.voters {
            return self.most_dispensable(voters).map(Reason::ExtraVoter);
        }
        if let Some(reason) = count.learner_need {
            return Some(if self.is_split_overdue() { Reason::SplitSize } else { reason });
        }
        if want.voters_crowding < self.survey.crowding(voters) {
            return self.most_dispensable(voters).map(Reason::Diversity);
        }
        if let Some(reason) = self.split_need() {
            return Some(reason);
        }
        let is_away = want.leader_region.is_some() && count.leader_region != want.leader_region;
        if is_away && status.leader.is_some() {
            return Some(Reason::LeaderRegion);
        }
        // While no better zone can lead it, it lacks nothing, and is balanced like any other.
        let is_aside = !want.leader_zones.is_empty() && self.nearer_voter().is_some();
        is_aside.then_some(Reason::LeaderZone)
    }

    /// A voter that may lead and is nearer than the leader to where the class wants that.
    pub(crate) fn nearer_voter(&self) -> Option<NodeId> {
        let now = self.remoteness_of(self.entry.status.leader?);
        let mut nearer =
            self.possible_leaders().filter(|(_, site)| self.want.remoteness(site) < now);
        nearer.next().map(|(replica, _)| replica.node_id)
    }

    /// The voters that answer and whose nodes may lead.
    fn possible_leaders(&self) -> impl Iterator<Item = (&ReplicaStatus, &Site)> {
        let sites = self.entry.slots.iter().map(|slot| &self.survey.sites[*slot as usize]);
        self.entry.status.replicas.iter().zip(sites).filter(|(replica, site)| {
            replica.role == ReplicaRole::Voter && site.may_lead() && is_live(replica, site)
        })
    }

    /// [`Want::remoteness`] of a node; of an unknown one the largest.
    pub(crate) fn remoteness_of(&self, node_id: NodeId) -> usize {
        self.site(node_id).map_or(usize::MAX, |site| self.want.remoteness(site))
    }

    /// What speaks against a node as the leader: the less, the better.
    pub(crate) fn reluctance(&self, site: &Site) -> (usize, u64, u64) {
        let zone = &self.survey.zones[usize::from(site.zone)];
        (self.want.remoteness(site), zone.strain(), site.strain())
    }

    /// What it needs most if its learners in the pair, and its replicas on these dead nodes, are left as
    /// they are.
    pub(crate) fn need_but_for(&self, left: &[NodeId]) -> Option<Reason> {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        let dead = replicas.filter(|(replica, slot)| {
            let site = &self.survey.sites[**slot as usize];
            site.is_dead && !self.is_pair_learner(replica, site)
        });
        let dead = dead.map(|(replica, _)| replica.node_id).filter(|node| !left.contains(node));
        self.need(&Count { dead: dead.min(), learner_need: None, ..self.count() })
    }

    /// Whether it has grown to twice the size for a split. That then comes before its learners.
    pub(crate) fn is_split_overdue(&self) -> bool {
        let (status, config) = (&self.entry.status, self.survey.config);
        let weight_min = weight(status.bytes, status.map_bytes.unwrap_or(status.bytes));
        (config.split_bytes < weight_min / 2 || config.split_anchors < status.anchors / 2)
            && self.split_need() == Some(Reason::SplitSize)
    }

    /// What it needs most if its leader stays where it is.
    pub(crate) fn need_but_for_the_leader(&self) -> Option<Reason> {
        self.need(&Count { leader_shed: None, ..self.count() })
    }

    /// Whether it should be two. What cannot be cut is not too large.
    pub(crate) fn split_need(&self) -> Option<Reason> {
        let (status, config) = (&self.entry.status, self.survey.config);
        if self.survey.view.is_split_postponed(status.shard_id) {
            return None;
        }
        // Until its maps are counted, all of its bytes may be maps.
        let weight_min = weight(status.bytes, status.map_bytes.unwrap_or(status.bytes));
        let is_large = config.split_bytes < weight_min || config.split_anchors < status.anchors;
        // Aliases are not counted as anchors: they show as more bytes than one anchor can have.
        let has_aliases = || {
            let aliases = anchorhold_model::KeyRange::of_aliases(status.range.start.account());
            let anchor_bytes_max = 2 * anchorhold_model::FEATURE_MAP_BYTES_MAX as u64;
            status.range.overlaps(&aliases)
                && config.split_bytes + status.anchors * anchor_bytes_max < status.bytes
        };
        if is_large && (2 <= status.anchors || has_aliases()) {
            return Some(Reason::SplitSize);
        }
        let is_busy = config.split_load < status.load
            && config.split_load_anchors_min.max(2) <= status.anchors
            && status.busy_since.0.saturating_add(config.split_load_ms) <= self.survey.now.0;
        is_busy.then_some(Reason::SplitLoad)
    }

    /// The places of the replicas with a role.
    pub(crate) fn slots(&self, role: ReplicaRole) -> Vec<u32> {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        replicas.filter(|(replica, _)| replica.role == role).map(|(_, slot)| *slot).collect()
    }

    pub(crate) fn site(&self, node_id: NodeId) -> Option<&'a Site> {
        let slot = self.survey.view.slot(node_id)?;
        self.survey.sites.get(slot as usize)
    }

    /// The replica that can best be done without: one that is away first, then the one that leaves
    /// the others least crowded, then the one on the fullest node.
    pub(crate) fn most_dispensable(&self, slots: &[u32]) -> Option<NodeId> {
        let best = slots.iter().min_by_key(|slot| {
            let others: Vec<u32> = slots.iter().copied().filter(|other| other != *slot).collect();
            let site = &self.survey.sites[**slot as usize];
            let fullness = std::cmp::Reverse(site.fullness());
            (
                !site.is_dead && !site.is_silent,
                self.survey.crowding(&others),
                fullness,
                site.node_id,
            )
        });
        best.map(|slot| self.survey.sites[*slot as usize].node_id)
    }

    /// The voter that should lead instead, `without` being out of the question.
    pub(crate) fn successor(&self, without: NodeId) -> Result<NodeId, WhyNot> {
        let mut behind = None;
        let mut best = None;
        for (replica, site) in self.possible_leaders() {
            if replica.node_id == without {
                continue;
            }
            if self.survey.config.transfer_lag_entries_max < replica.lag_entries {
                lowest(&mut behind, replica.node_id);
                continue;
            }
            let key = (self.reluctance(site), replica.node_id);
            if best.is_none_or(|other| key < other) {
                best = Some(key);
            }
        }
        let refusal = behind.map_or(WhyNot::NoLeaderTarget, WhyNot::CatchingUp);
        best.map(|(_, node_id)| node_id).ok_or(refusal)
    }

    /// A node for one more replica beside `keep`.
    pub(crate) fn choose(&self, role: ReplicaRole, keep: &[u32]) -> Result<u32, WhyNot> {
        self.choose_untaken(role, keep, &self.entry.slots)
    }

    /// The same where these nodes are taken, and no others. One that the leader avoids is the last resort.
    pub(crate) fn choose_untaken(
        &self,
        role: ReplicaRole,
        keep: &[u32],
        taken: &[u32],
    ) -> Result<u32, WhyNot> {
        let regions = match role {
            ReplicaRole::Voter => self.want.voter_regions.as_deref(),
            ReplicaRole::Learner => Some(self.want.learner_regions.as_slice()),
        };
        let choose_below = |taken: &[u32], usage_permille_max: u64| {
            self.survey.choose(&Choice {
                keep,
                taken,
                regions,
                preferred: self.want.leader_region,
                residency: self.want.residency.as_deref(),
                bytes: self.bytes(),
                usage_permille_max,
            })
        };
        let choose = |taken: &[u32]| {
            choose_below(taken, self.usage_permille_max(role)).or_else(|why| {
                if !why.is_hopeless() || !self.lacks(role) {
                    return Err(why);
                }
                let last = choose_below(taken, space::disk_permille_max(self.survey.config))?;
                self.survey.check_room_to_repair(last).map(|()| last).map_err(|_| why)
            })
        };
        let mut avoided = self.survey.view.avoided(self.entry.status.leader);
        if avoided.is_empty() {
            return choose(taken);
        }
        avoided.extend(taken);
        choose(&avoided).or_else(|why| if why.is_hopeless() { choose(taken) } else { Err(why) })
    }

    /// How full a node may be that gets a replica of it: fuller if it lacks such replicas.
    pub(crate) fn usage_permille_max(&self, role: ReplicaRole) -> u64 {
        let config = self.survey.config;
        if self.lacks(role) { config.repair_usage_permille } else { config.target_usage_permille }
    }

    /// Whether it has fewer live replicas with a role than its class wants.
    fn lacks(&self, role: ReplicaRole) -> bool {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        let live = replicas.filter(|(replica, slot)| {
            replica.role == role && is_live(replica, &self.survey.sites[**slot as usize])
        });
        match role {
            ReplicaRole::Voter => live.count() < self.want.voters,
            ReplicaRole::Learner => live.count() < self.want.learners,
        }
    }

    /// What a replica of it weighs.
    pub(crate) fn bytes(&self) -> u64 {
        self.entry.status.bytes.saturating_add(self.survey.config.replica_overhead_bytes)
    }

    /// A learner left behind by an operator that was given up, where a voter may live and does not
    /// crowd the others more than a fresh one would.
    pub(crate) fn ready_learner(&self, keep: &[u32]) -> Option<u32> {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        let usable = replicas.filter(|(replica, slot)| {
            let site = &self.survey.sites[**slot as usize];
            replica.role == ReplicaRole::Learner
                && site.is_open
                && replica.is_live
                && self.want.voter_regions.as_ref().is_none_or(|all| all.contains(&site.region))
                && !self.want.learner_regions.contains(&site.region)
        });
        let learner = usable.map(|(replica, slot)| {
            (self.survey.crowding_with(keep, *slot), replica.node_id, *slot)
        });
        let (crowding, _, slot) = learner.min()?;
        let fresh = self.choose(ReplicaRole::Voter, keep).ok();
        let fresh = fresh.map(|slot| self.survey.crowding_with(keep, slot));
        fresh.is_none_or(|fresh| crowding <= fresh).then_some(slot)
    }

    /// An operator that puts a replica on `target` in place of the one on `victim`: the new one is
    /// there and caught up before the old one goes.
    pub(crate) fn swap(
        &self,
        victim: NodeId,
        target: u32,
        reason: Reason,
    ) -> Result<Operator, WhyNot> {
        let status = &self.entry.status;
        let to = self.survey.sites[target as usize].node_id;
        let mut steps = vec![Step::AddLearner(to), Step::WaitCaughtUp(to)];
        if self.entry.slots.contains(&target) {
            steps.remove(0);
        }
        let is_voter = status
            .replicas
            .iter()
            .any(|replica| replica.node_id == victim && replica.role == ReplicaRole::Voter);
        if is_voter {
            let leads = status.leader == Some(victim);
            match leads.then(|| self.successor(victim)) {
                // Nobody else can lead before the new replica votes.
                Some(heir) if self.is_heir(target, victim, heir, reason) => {
                    steps.push(Step::ChangeVoters { add: vec![to], remove: Vec::new() });
                    steps.push(Step::TransferLeader(to));
                    steps.push(Step::ChangeVoters { add: Vec::new(), remove: vec![victim] });
                }
                successor => {
                    steps.extend(successor.transpose()?.map(Step::TransferLeader));
                    steps.push(Step::ChangeVoters { add: vec![to], remove: vec![victim] });
                }
            }
        }
        steps.push(Step::RemoveReplica(victim));
        let mut operator = self.operator(steps, reason);
        // A leadership that had to leave a preferred zone with its replica comes back with the new one. Not
        // before the old one is gone: two of four voters in one zone would not survive the loss of it.
        let site = &self.survey.sites[target as usize];
        let is_nearer = |heir: NodeId| self.want.remoteness(site) < self.remoteness_of(heir);
        let is_preferred = self.want.leader_zones.contains(&site.zone) && site.may_lead();
        if is_preferred && operator.leader_after().is_some_and(is_nearer) {
            operator.steps.push(Step::TransferLeader(to));
        }
        Ok(operator)
    }

    /// Whether the new replica on `target` is to lead in place of `victim`'s, and not the best of those
    /// that there are. It takes one change of voters more.
    fn is_heir(
        &self,
        target: u32,
        victim: NodeId,
        best: Result<NodeId, WhyNot>,
        reason: Reason,
    ) -> bool {
        let target = &self.survey.sites[target as usize];
        match best {
            // A leadership that went abroad for balance would have to come back, and there was no need.
            Ok(heir) => {
                matches!(reason, Reason::ReplicaBalance(_))
                    && target.may_lead()
                    && !self.want.is_abroad(target)
                    && self.site(heir).is_none_or(|heir| self.want.is_abroad(heir))
            }
            // It must be no worse off there.
            Err(WhyNot::NoLeaderTarget) => {
                target.may_lead() || self.site(victim).is_none_or(|site| site.sheds_leaders)
            }
            Err(_) => false,
        }
    }

    /// Whether an operator takes the leadership further from where the class wants it.
    pub(crate) fn leads_away(&self, operator: &Operator) -> bool {
        let leaders = self.entry.status.leader.zip(operator.leader_after());
        leaders.is_some_and(|(now, heir)| self.remoteness_of(now) < self.remoteness_of(heir))
    }

    /// An operator that takes the replica on `victim` away without another in its place.
    pub(crate) fn remove(&self, victim: NodeId, reason: Reason) -> Result<Operator, WhyNot> {
        let status = &self.entry.status;
        let replica = status.replicas.iter().find(|replica| replica.node_id == victim);
        let mut steps = Vec::new();
        if let Some(replica) = replica.filter(|replica| replica.role == ReplicaRole::Voter) {
            let site = self.site(victim);
            let stays_live =
                self.live_voters() - usize::from(site.is_some_and(|site| is_live(replica, site)));
            let voters = self.slots(ReplicaRole::Voter).len() - 1;
            if stays_live * 2 <= voters {
                return Err(self.silent_voter().map_or(WhyNot::QuorumLost, WhyNot::BelowTimer));
            }
            if status.leader == Some(victim) {
                steps.push(Step::TransferLeader(self.successor(victim)?));
            }
            steps.push(Step::ChangeVoters { add: Vec::new(), remove: vec![victim] });
        }
        steps.push(Step::RemoveReplica(victim));
        Ok(self.operator(steps, reason))
    }

    fn silent_voter(&self) -> Option<NodeId> {
        let silent = self.entry.slots.iter().map(|slot| &self.survey.sites[*slot as usize]);
        silent.filter(|site| site.is_silent).map(|site| site.node_id).min()
    }

    pub(crate) fn live_voters(&self) -> usize {
        let replicas = self.entry.status.replicas.iter().zip(&self.entry.slots);
        let voters = replicas.filter(|(replica, _)| replica.role == ReplicaRole::Voter);
        voters
            .filter(|(replica, slot)| is_live(replica, &self.survey.sites[**slot as usize]))
            .count()
    }

    pub(crate) fn operator(&self, steps: Vec<Step>, reason: Reason) -> Operator {
        Operator {
            shard_id: self.entry.status.shard_id,
            epoch: self.entry.status.epoch,
            steps,
            reason,
            live_voters: self.live_voters(),
        }
    }
}

pub(crate) fn is_live(replica: &ReplicaStatus, site: &Site) -> bool {
    replica.is_live && !site.is_dead && !site.is_silent
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{ShardId, Timestamp};

    use super::*;
    use crate::plan::tests::SIX;
    use crate::testing::view_of;
    use crate::{PlacementConfig, plan};

    #[test]
    fn a_shard_whose_split_is_postponed_is_still_repaired() {
        let reasons = |nodes: &str| {
            let config = PlacementConfig::default();
            let mut view = view_of(&format!("{SIX}{nodes}s1 c1 n1* n2 n3 anchors=200001"), &config);
            view.postpone_split(ShardId(1));
            let operators = plan(&view, &config, Timestamp(1_000_000_000), 1).operators;
            operators.iter().map(|operator| operator.reason).collect::<Vec<_>>()
        };
        assert_eq!(reasons(""), []);
        assert_eq!(reasons("n3 down\n"), [Reason::DeadReplica(NodeId(3))]);
    }
}
