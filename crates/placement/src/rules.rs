//! What is done about each need of a shard.

use anchorhold_model::{NodeId, ReplicaRole};

use crate::shard::Shard;
use crate::{Operator, Reason, Step, WhyNot, space};

impl Shard<'_> {
    /// The operator that serves a need, or why there is none.
    pub(crate) fn serve(&self, need: Reason) -> Result<Operator, WhyNot> {
        match need {
            Reason::MisplacedVoter(_) if self.is_switching_over() => self.switch_over(need),
            Reason::Residency(node_id) | Reason::MisplacedVoter(node_id) => {
                self.leave(node_id, need)
            }
            Reason::Decommission(node_id) => self.leave(node_id, need),
            Reason::DeadReplica(node_id) => self.repair(node_id, need),
            Reason::UnfinishedJoint => Ok(self.operator(vec![Step::LeaveJoint], need)),
            Reason::LeaderOnBadNode(node_id) | Reason::SlowDisk(node_id) => {
                self.hand_over(node_id, need)
            }
            Reason::LeaderRegion | Reason::LeaderZone => self.return_leader(need),
            Reason::MissingVoter => self.add_voters(need),
            Reason::MissingLearner => self.add_learners(need),
            // A lost voter counts against a quorum and never for one: without it the others need
            // no more votes than before. Its place, on the same node too, is free then.
            Reason::LostReplica(node_id)
            | Reason::ExtraVoter(node_id)
            | Reason::ExtraLearner(node_id) => self.remove(node_id, need),
            Reason::Diversity(node_id) => self.spread(node_id, need),
            Reason::SplitSize | Reason::SplitLoad => self.cut(need),
            // These compare shards with one another: `balance` and `merge` decide them.
            Reason::ReplicaBalance(_) | Reason::LeaderBalance(_) | Reason::Merge => {
                Err(WhyNot::Hysteresis)
            }
        }
    }

    /// Moves a replica away from a node that must not hold it.
    fn leave(&self, node_id: NodeId, reason: Reason) -> Result<Operator, WhyNot> {
        match self.role_on(node_id) {
            Some(ReplicaRole::Learner) if !self.is_wanted_learner(node_id) => {
                self.remove(node_id, reason)
            }
            Some(ReplicaRole::Voter) if self.want.voters < self.slots(ReplicaRole::Voter).len() => {
                self.remove(node_id, reason)
            }
            Some(role) => self.replace(node_id, role, reason),
            None => Err(WhyNot::OperatorInFlight),
        }
    }

    /// Rebuilds a lost replica elsewhere, if those that live have room for all that was lost. A shard
    /// that spans regions does not depend on the room in one of them.
    fn repair(&self, node_id: NodeId, reason: Reason) -> Result<Operator, WhyNot> {
        let operator = self.leave(node_id, reason);
        if self.want.is_spanned {
            return operator;
        }
        let needs_room = operator.as_ref().map_or(true, |one| one.newcomers().next().is_some());
        if let Some(slot) = self.survey.view.slot(node_id).filter(|_| needs_room) {
            self.survey.check_room_to_repair(slot)?;
        }
        operator
    }

    fn replace(
        &self,
        node_id: NodeId,
        role: ReplicaRole,
        reason: Reason,
    ) -> Result<Operator, WhyNot> {
        let mut keep = self.slots(role);
        keep.retain(|slot| self.survey.sites[*slot as usize].node_id != node_id);
        let ready = match role {
            ReplicaRole::Voter => self.ready_learner(&keep),
            ReplicaRole::Learner => None,
        };
        let target = match ready {
            Some(slot) => slot,
            None if matches!(reason, Reason::DeadReplica(_)) && !self.want.is_spanned => {
                self.choose_for_repair(role, &keep)?
            }
            None => self.choose(role, &keep)?,
        };
        self.swap(node_id, target, reason)
    }

    /// The best node that leaves room for the other lost replicas.
    fn choose_for_repair(&self, role: ReplicaRole, keep: &[u32]) -> Result<u32, WhyNot> {
        let (mut target, mut taken) = (self.choose(role, keep)?, self.entry.slots.clone());
        while space::strands_another(self.survey, self.entry, target) {
            taken.push(target);
            target = self.choose_untaken(role, keep, &taken).map_err(|_| WhyNot::Settling)?;
        }
        Ok(target)
    }

    fn hand_over(&self, node_id: NodeId, reason: Reason) -> Result<Operator, WhyNot> {
        let successor = self.successor(node_id)?;
        Ok(self.operator(vec![Step::TransferLeader(successor)], reason))
    }

    /// Moves a voter off a disk without room, and the leadership with it, because those of all voters
    /// have none: a node that was added for that must get something. The leader's own replica if the
    /// zones allow for it.
    pub(crate) fn leave_full_disk(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let leader = self.entry.status.leader.ok_or(WhyNot::NoLeader)?;
        let site = |slot: u32| &self.survey.sites[slot as usize];
        let before = self.slots(ReplicaRole::Voter);
        let mut victims: Vec<u32> = before.clone();
        victims.sort_by_key(|slot| site(*slot).node_id != leader);
        let is_leader_on_full = victims.first().is_some_and(|slot| site(*slot).is_full);
        for victim in victims.into_iter().filter(|slot| is_leader_on_full && site(*slot).is_full) {
            let keep: Vec<u32> = before.iter().copied().filter(|slot| *slot != victim).collect();
            let Ok(target) = self.choose(ReplicaRole::Voter, &keep) else { continue };
            let after = self.survey.crowding(&keep) + self.survey.crowding_with(&keep, target);
            if self.survey.crowding(&before) < after || !site(target).may_lead() {
                continue;
            }
            let mut operator = self.swap(site(victim).node_id, target, reason)?;
            let leads = |step: &Step| matches!(step, Step::TransferLeader(_));
            if !operator.steps.iter().any(leads) {
                operator.steps.push(Step::TransferLeader(site(target).node_id));
            }
            return Ok(operator);
        }
        Err(WhyNot::NoLeaderTarget)
    }

    /// Gives the leadership to a voter that is nearer to where the class wants it.
    fn return_leader(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let leader = self.entry.status.leader.ok_or(WhyNot::NoLeader)?;
        let successor = self.successor(leader)?;
        if self.remoteness_of(successor) < self.remoteness_of(leader) {
            return Ok(self.operator(vec![Step::TransferLeader(successor)], reason));
        }
        // The successor is the nearest of those that are not behind.
        Err(self.nearer_voter().map_or(WhyNot::NoLeaderTarget, WhyNot::CatchingUp))
    }

    /// Adds all voters that lack in one joint change. One that would only make their number even
    /// is not added: it would be one more way to fail.
    fn add_voters(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let mut keep = self.slots(ReplicaRole::Voter);
        let mut taken = self.entry.slots.clone();
        let mut add = Vec::new();
        let mut steps = Vec::new();
        let voters = keep.len();
        let mut refusal = WhyNot::NoRoom;
        while keep.len() < self.want.voters {
            let ready = self.ready_learner(&keep).filter(|slot| !keep.contains(slot));
            let chosen =
                ready.map_or_else(|| self.choose_untaken(ReplicaRole::Voter, &keep, &taken), Ok);
            let slot = match chosen {
                Ok(slot) => slot,
                Err(why) => {
                    refusal = why;
                    break;
                }
            };
            let node_id = self.survey.sites[slot as usize].node_id;
            if !taken.contains(&slot) {
                steps.push(Step::AddLearner(node_id));
                taken.push(slot);
            }
            keep.push(slot);
            add.push(node_id);
        }
        if !voters.is_multiple_of(2) && keep.len().is_multiple_of(2) {
            let dropped = add.pop();
            steps.retain(|step| dropped.is_none_or(|node_id| *step != Step::AddLearner(node_id)));
        }
        if add.is_empty() {
            return Err(refusal);
        }
        steps.extend(add.iter().map(|node_id| Step::WaitCaughtUp(*node_id)));
        steps.push(Step::ChangeVoters { add, remove: Vec::new() });
        Ok(self.operator(steps, reason))
    }

    /// Moves a replica to where it shares less, and never to where it shares as much.
    fn spread(&self, node_id: NodeId, reason: Reason) -> Result<Operator, WhyNot> {
        let role = self.role_on(node_id).ok_or(WhyNot::OperatorInFlight)?;
        let before = match role {
            ReplicaRole::Voter => self.slots(role),
            ReplicaRole::Learner => self.pair_learners(),
        };
        let mut keep = before.clone();
        keep.retain(|slot| self.survey.sites[*slot as usize].node_id != node_id);
        let target = self.choose(role, &keep)?;
        let after = self.survey.crowding(&keep) + self.survey.crowding_with(&keep, target);
        if self.survey.crowding(&before) <= after {
            return Err(WhyNot::NoRoom);
        }
        self.swap(node_id, target, reason)
    }

    /// Splits it, unless that was done or its members changed a moment ago: what is reported of it
    /// may still be what it was before.
    fn cut(&self, reason: Reason) -> Result<Operator, WhyNot> {
        let settle_ms = self.survey.config.split_settle_ms;
        if self.survey.is_settling(self.entry.status.change_time, settle_ms) {
            return Err(WhyNot::Settling);
        }
        Ok(self.operator(vec![Step::Split], reason))
    }

    pub(crate) fn role_on(&self, node_id: NodeId) -> Option<ReplicaRole> {
        let replicas = self.entry.status.replicas.iter();
        replicas.filter(|replica| replica.node_id == node_id).map(|replica| replica.role).next()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::plan::tests::check;

    #[test]
    fn a_dead_voter_that_is_one_too_many_goes_before_those_that_live() {
        check(
            "n1 north/a capacity=100\nn2 north/b capacity=100\nn3 north/c capacity=100 down\n\
             n4 north/a capacity=100\nc1 zonal home=north",
            "s1 c1 n1* n2 n3 n4 size=95",
            expect![[r#"
                s1@1.1.1 voters -n3, remove n3: n3 is dead
            "#]],
        );
    }

    #[test]
    fn a_replica_goes_where_its_leader_can_build_it() {
        let nodes = "n1 north/a avoids=n4\nn2 north/b\nn3 north/c down\nn4 north/c\n\
                     c1 zonal home=north";
        check(
            &format!("{nodes}\nn5 north/c"),
            "s1 c1 n1* n2 n3\ns2 c1 n1 n2* n3\ns3 c1 n1*",
            expect![[r#"
                s1@1.1.1 add n5, wait n5, voters +n5 -n3, remove n3: n3 is dead
                s2@1.1.1 add n4, wait n4, voters +n4 -n3, remove n3: n3 is dead
                s3@1.1.1 add n5, add n2, wait n5, wait n2, voters +n5 +n2: too few voters
            "#]],
        );
        // There is no other: it may work by now.
        check(
            nodes,
            "s1 c1 n1* n2 n3",
            expect![[r#"
                s1@1.1.1 add n4, wait n4, voters +n4 -n3, remove n3: n3 is dead
            "#]],
        );
    }

    #[test]
    fn a_leader_goes_to_the_best_zone_that_can_lead() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north leaders=c,b",
            "s1 c1 n1* n2 n3\ns2 c1 n1* n2 n3 lag3=900\ns3 c1 n1 n2* n3 lag3=900\ns4 c1 n1 n2 n3*",
            expect![[r#"
                s1@1.1.1 lead n3: another zone is preferred for its leader
                s2@1.1.1 lead n2: another zone is preferred for its leader
                s3 not: another zone is preferred for its leader: n3 catching up
            "#]],
        );
    }

    #[test]
    fn a_replica_in_a_preferred_zone_leads_only_after_the_one_that_it_replaces_is_gone() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 north/a\nc1 zonal home=north leaders=a",
            "s1 c1 n1* n2 n3 size=50\ns2 c1 n1* n2 n3 size=50",
            expect![[r#"
                s2@1.1.1 add n4, wait n4, lead n2, voters +n4 -n1, remove n1, lead n4: n1 holds more than others
                s1 not: n2 holds more than others: hysteresis
                s1 not: n1 leads more than others: preferred zone
            "#]],
        );
    }

    /// To the new replica it could go only by way of four voters, which takes one more change of members.
    #[test]
    fn a_leader_that_leaves_a_crowded_zone_hands_over_to_a_voter_that_stays() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 north/a\nc1 zonal home=north",
            "s1 c1 n1* n2 n4\ns2 c1 n1 n2* n3",
            expect![[r#"
                s1@1.1.1 add n3, wait n3, lead n4, voters +n3 -n1, remove n1: n1 shares its zone or region
                s2 not: n2 holds more than others: hysteresis
                s2 not: n2 leads more than others: hysteresis
            "#]],
        );
    }

    #[test]
    fn a_lost_region_is_not_taken_for_one_without_room() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 south/a\nn5 south/b\nn6 west/a down\n\
             c1 regional home=north",
            "s1 c1 n1* n2 n4 n5 n6",
            expect![[r#"
                s1 not: n6 is dead: region lost
            "#]],
        );
    }

    #[test]
    fn a_spanned_shard_is_rebuilt_in_its_other_regions_and_nowhere_else() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 south/a\nn5 south/b\nn6 west/a down\nn7 east/a\n\
             c1 spanned home=north within=north,south,west",
            "s1 c1 n1* n2 n4 n5 n6",
            expect![[r#"
                s1@1.1.1 add n3, wait n3, voters +n3 -n6, remove n6: n6 is dead
            "#]],
        );
    }

    #[test]
    fn of_replicas_outside_of_the_residency_the_dead_go_first() {
        check(
            "n1 north/a\nn2 north/b\nn3 west/a\nn4 south/a down\nn5 south/b down\n\
             c1 pinned home=north within=north",
            "s1 c1 n1* n2 n3 n4 n5",
            expect![[r#"
                s1@1.1.1 voters -n4, remove n4: n4 is outside the residency set
            "#]],
        );
    }
}
