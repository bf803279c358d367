//! Why a shard is where it is: what speaks for each node that holds a replica of it, and against
//! each other one.
//!
//! Where something is under way or to be started, that is told; what the nodes' state and room say comes
//! after.
//!
//! Not here: what should change, and why it does not ([`plan()`](crate::plan())).

use std::cmp::Reverse;
use std::fmt;

use anchorhold_model::catalog::NodeState;
use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};

use crate::balance::{is_worth, leader_energy_after};
use crate::shard::Shard;
use crate::survey::{Site, Survey};
use crate::view::Goal;
use crate::{ClusterView, Operator, PlacementConfig, Reason, Refusal, plan};

/// One node, as one shard sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The node.
    pub node_id: NodeId,
    /// What its replica does; `None` if it holds none.
    pub role: Option<ReplicaRole>,
    /// Why it holds one, or none.
    pub place: Place,
    /// Why it leads, or does not; `None` if it has no vote.
    pub lead: Option<Lead>,
}

/// Why a node holds a replica, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It holds the only one of its role in its zone.
    AloneInZone,
    /// It holds one beside that node of its zone, because no other zone could take it.
    SharesZone(NodeId),
    /// It holds one beside that node of its zone, although another zone could take it.
    Crowded(NodeId),
    /// It holds one that should go.
    ToGo(Reason),
    /// It gets one.
    Chosen(Reason),
    /// It could hold the one that is missing.
    Eligible,
    /// It is not up.
    Away(NodeState),
    /// It answers slowly, or its disk has no room for new data.
    Unfit,
    /// It has not reported its disk usage.
    Unheard,
    /// It lies in a region where the shard's class wants no replica, or no further one.
    OutsideRegions,
    /// It would be fuller than a node may be.
    NoRoom,
    /// A replica there would share its zone with that node's, and the others' zones have one each.
    ZoneTaken(NodeId),
    /// It could replace that node, and is not emptier by enough: the replica would only move.
    Spare(NodeId),
    /// It can take over from that node, which is to go or much fuller, in a pending move.
    Successor(NodeId),
}

/// Why a voter leads, or does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lead {
    /// It leads.
    Leads,
    /// Nobody does.
    Nobody,
    /// It does not answer.
    Silent,
    /// Its node does not lead: its node is drained, unhealthy or not up.
    Unfit,
    /// It lies outside of the region that the class calls its home.
    AwayFromHome,
    /// The leader's zone is preferred to its own.
    LessPreferred,
    /// It has so many entries less than the leader; `None` if nobody knows how many.
    Behind(Option<u64>),
    /// It leads as much already, or nearly: the leadership would only move.
    Even,
    /// The leader's node should lead less, or nothing: this one can in a pending move.
    Successor,
}

/// Why a shard is where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whereabouts {
    /// What speaks for and against each node: those that hold a replica first, then the others, each
    /// in the order of their ids.
    pub standings: Vec<Standing>,
    /// What is done next about what the shard needs, or why nothing is; `None` if it needs nothing,
    /// or something is under way.
    pub next: Option<Result<Operator, Refusal>>,
}

/// Says why a shard is where it is; `None` if the shard or its class is unknown.
pub fn whereabouts(
    view: &ClusterView,
    config: &PlacementConfig,
    now: Timestamp,
    shard_id: ShardId,
) -> Option<Whereabouts> {
    let survey = Survey::new(view, config, now);
    let entry = view.entries().get(&shard_id)?;
    let shard = Shard::new(&survey, entry)?;
    let under_way = view.in_flight().find(|one| one.shards().any(|changed| changed == shard_id));
    let next = if under_way.is_some() { None } else { plan::next(&survey, entry) };
    let next = next.map(|next| next.map_err(|(need, why)| Refusal { shard_id, need, why }));
    let change = under_way.or_else(|| next.as_ref()?.as_ref().ok());
    let look = Look {
        need: match &next {
            Some(Err(refusal)) => refusal.need,
            Some(Ok(operator)) => Some(operator.reason),
            None => None,
        },
        goal: change.map(|change| (Goal::of(&entry.status, &change.steps), change.reason)),
        shard,
    };
    Some(Whereabouts { standings: look.standings(), next })
}

/// A shard, and what is being done about it.
struct Look<'a> {
    shard: Shard<'a>,
    /// What it needs and has nothing under way for.
    need: Option<Reason>,
    /// Where it will be after what is under way, or next, and why.
    goal: Option<(Goal, Reason)>,
}

impl Look<'_> {
    fn standings(&self) -> Vec<Standing> {
        let nodes = self.shard.survey.view.node_entries().iter().map(|entry| &entry.status);
        let nodes = (0..).zip(nodes).filter(|(_, node)| node.state != NodeState::Removed);
        let mut standings: Vec<Standing> = nodes
            .map(|(slot, node)| {
                let mut replicas = self.shard.entry.status.replicas.iter();
                let role = replicas.find(|replica| replica.node_id == node.node_id);
                let role = role.map(|replica| replica.role);
                let place = match role {
                    Some(role) => self.holds(slot, role),
                    None => self.holds_none(slot, node.state),
                };
                let votes = role == Some(ReplicaRole::Voter);
                let lead = votes.then(|| self.lead(slot));
                Standing { node_id: node.node_id, role, place, lead }
            })
            .collect();
        standings.sort_by_key(|one| (one.role.is_none(), one.node_id));
        standings
    }

    /// Whether a node holds a replica after what is under way, and why if that is news.
    fn news(&self, node_id: NodeId, holds: bool) -> Option<Reason> {
        let (goal, reason) = self.goal.as_ref()?;
        let will = goal.replicas.iter().any(|(other, _)| *other == node_id);
        (will != holds).then_some(*reason)
    }

    /// Why a node holds a replica.
    fn holds(&self, slot: u32, role: ReplicaRole) -> Place {
        let survey = self.shard.survey;
        let site = &survey.sites[slot as usize];
        let need = self.need.filter(|need| loser(*need) == Some(site.node_id));
        // A switchover takes a vote away, and leaves the replica.
        let need = need.filter(|_| !self.shard.is_switching_over());
        let is_dead = site.is_dead.then_some(Reason::DeadReplica(site.node_id));
        let is_leaving = site.is_leaving.then_some(Reason::Decommission(site.node_id));
        let news = self.news(site.node_id, true);
        if let Some(reason) = news.or(need).or(is_dead).or(is_leaving) {
            return Place::ToGo(reason);
        }
        let held = self.shard.slots(role);
        let mut beside = held.iter().map(|other| &survey.sites[*other as usize]);
        let beside = beside.find(|other| other.zone == site.zone && other.node_id != site.node_id);
        let Some(beside) = beside else { return Place::AloneInZone };
        let least = match role {
            ReplicaRole::Voter => self.shard.want.voters_crowding,
            ReplicaRole::Learner => self.shard.want.learners_crowding,
        };
        let must = survey.crowding(&held) <= least;
        if must { Place::SharesZone(beside.node_id) } else { Place::Crowded(beside.node_id) }
    }

    /// Why a node holds no replica.
    fn holds_none(&self, slot: u32, state: NodeState) -> Place {
        let (shard, survey, want) = (&self.shard, self.shard.survey, self.shard.want);
        let site = &survey.sites[slot as usize];
        if let Some(reason) = self.news(site.node_id, false) {
            return Place::Chosen(reason);
        }
        let (role, wanted) =
            if want.voter_regions.as_ref().is_none_or(|all| all.contains(&site.region)) {
                (ReplicaRole::Voter, want.voters)
            } else if want.learner_regions.contains(&site.region) {
                (ReplicaRole::Learner, want.learners)
            } else {
                return Place::OutsideRegions;
            };
        if state != NodeState::Up {
            return Place::Away(state);
        }
        if !site.is_open {
            return Place::Unfit;
        }
        if site.capacity == 0 {
            return Place::Unheard;
        }
        if shard.usage_permille_max(role) < site.permille_with(shard.bytes()) {
            return Place::NoRoom;
        }
        let held = shard.slots(role);
        if held.len() < wanted {
            return Place::Eligible;
        }
        if let Some(victim) = self.replaceable(&held, slot) {
            let load = |site: &Site| (site.tally.bytes, site.capacity);
            let is_fuller =
                0 < victim.capacity && is_worth(survey, shard.bytes(), load(victim), load(site));
            let is_next = victim.is_dead || victim.is_leaving || is_fuller;
            let place = if is_next { Place::Successor } else { Place::Spare };
            return place(victim.node_id);
        }
        let in_zone = held.iter().map(|other| &survey.sites[*other as usize]);
        let neighbour = in_zone.filter(|other| other.zone == site.zone).map(|other| other.node_id);
        // Nobody is in its zone: then its region has more replicas already than another one.
        neighbour.min().map_or(Place::OutsideRegions, Place::ZoneTaken)
    }

    /// The node that one could replace without more crowding: who is to go, or the fullest.
    fn replaceable(&self, held: &[u32], slot: u32) -> Option<&Site> {
        let survey = self.shard.survey;
        let crowding = survey.crowding(held);
        let crowds_no_more = |victim: &&u32| {
            let keep: Vec<u32> = held.iter().copied().filter(|other| other != *victim).collect();
            survey.crowding(&keep) + survey.crowding_with(&keep, slot) <= crowding
        };
        let victims = held.iter().filter(crowds_no_more);
        victims.map(|victim| &survey.sites[*victim as usize]).min_by_key(|site| {
            (!site.is_dead, !site.is_leaving, Reverse(site.fullness()), site.node_id)
        })
    }

    /// Why a voter leads, or does not.
    fn lead(&self, slot: u32) -> Lead {
        let (survey, status) = (self.shard.survey, &self.shard.entry.status);
        let site = &survey.sites[slot as usize];
        let Some(leader) = status.leader else { return Lead::Nobody };
        if leader == site.node_id {
            return Lead::Leads;
        }
        let replica = status.replicas.iter().find(|replica| replica.node_id == site.node_id);
        if replica.is_some_and(|replica| !replica.is_live) {
            return Lead::Silent;
        }
        if self.goal.as_ref().is_some_and(|(goal, _)| goal.leader == Some(site.node_id)) {
            return Lead::Successor;
        }
        let lag = replica.map_or(0, |replica| replica.lag_entries);
        let (remoteness, of_leader) =
            (self.shard.want.remoteness(site), self.shard.remoteness_of(leader));
        if !site.may_lead() {
            return Lead::Unfit;
        }
        if self.shard.want.is_abroad(site) {
            return Lead::AwayFromHome;
        }
        if of_leader < remoteness && self.shard.site(leader).is_some_and(Site::may_lead) {
            return Lead::LessPreferred;
        }
        if survey.config.transfer_lag_entries_max < lag {
            return Lead::Behind((lag != u64::MAX).then_some(lag));
        }
        let load = status.load.saturating_add(survey.config.leader_balance_load);
        let is_next = survey.view.slot(leader).is_some_and(|from| {
            let leading = &survey.sites[from as usize];
            leading.sheds_leaders
                || remoteness < of_leader
                || leader_energy_after(survey, from, slot, load).is_some()
        });
        if is_next { Lead::Successor } else { Lead::Even }
    }
}

/// The node whose replica a need takes away.
fn loser(need: Reason) -> Option<NodeId> {
    match need {
        Reason::Residency(node_id)
        | Reason::DeadReplica(node_id)
        | Reason::LostReplica(node_id)
        | Reason::Decommission(node_id)
        | Reason::MisplacedVoter(node_id)
        | Reason::ExtraVoter(node_id)
        | Reason::ExtraLearner(node_id)
        | Reason::Diversity(node_id)
        | Reason::ReplicaBalance(node_id) => Some(node_id),
        Reason::UnfinishedJoint
        | Reason::LeaderOnBadNode(_)
        | Reason::SlowDisk(_)
        | Reason::MissingVoter
        | Reason::MissingLearner
        | Reason::SplitSize
        | Reason::SplitLoad
        | Reason::LeaderRegion
        | Reason::LeaderZone
        | Reason::LeaderBalance(_)
        | Reason::Merge => None,
    }
}

fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Up => "up",
        NodeState::Suspect => "not answering",
        NodeState::Down => "down",
        NodeState::Returning => "returning and not yet stable",
        NodeState::Draining => "drained",
        NodeState::Decommissioning => "leaving",
        NodeState::Removed => "removed",
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AloneInZone => write!(f, "holds the only one in its zone"),
            Self::SharesZone(other) => {
                write!(f, "shares its zone with {other}: no other zone could take a replica")
            }
            Self::Crowded(other) => {
                write!(f, "shares its zone with {other} although another zone could take a replica")
            }
            Self::ToGo(reason) => write!(f, "should lose its replica: {reason}"),
            Self::Chosen(reason) => write!(f, "is to get a replica: {reason}"),
            Self::Eligible => write!(f, "could hold the replica that is missing"),
            Self::Away(state) => write!(f, "is {}", state_name(*state)),
            Self::Unfit => {
                write!(f, "is unhealthy: see the TROUBLE column of `anchorhold node list`")
            }
            Self::Unheard => write!(f, "has not reported its disk usage"),
            Self::OutsideRegions => write!(f, "is in a region that needs no replica"),
            Self::NoRoom => write!(f, "would have too little free disk space with this replica"),
            Self::ZoneTaken(other) => write!(f, "its zone has a replica already, on {other}"),
            Self::Spare(other) => {
                write!(f, "could replace {other}, but that would not improve the balance")
            }
            Self::Successor(other) => {
                write!(f, "can take over from {other} in a pending move")
            }
        }
    }
}

impl fmt::Display for Lead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leads => write!(f, "leads"),
            Self::Silent => write!(f, "does not lead: it does not answer"),
            Self::Unfit => write!(f, "does not lead: its node is drained, unhealthy or not up"),
            Self::AwayFromHome => {
                write!(f, "does not lead: it is outside the account's home region")
            }
            Self::LessPreferred => write!(f, "does not lead: the leader's zone is preferred"),
            Self::Nobody => write!(f, "does not lead: the shard has no leader"),
            Self::Behind(Some(entries)) => {
                write!(f, "does not lead: it is {entries} entries behind")
            }
            Self::Behind(None) => write!(f, "does not lead: it has yet to catch up"),
            Self::Even => write!(f, "does not lead: leaders are balanced"),
            Self::Successor => {
                write!(f, "is a candidate for a pending leader transfer")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::testing::view_of;

    #[track_caller]
    fn check(text: &str, expected: Expect) {
        let config = PlacementConfig::default();
        let view = view_of(text, &config);
        let found = whereabouts(&view, &config, Timestamp(1_000_000), ShardId(1)).unwrap();
        let lines = found.standings.iter().map(|one| {
            let lead = one.lead.map(|lead| format!("; {lead}")).unwrap_or_default();
            format!("{}: {}{lead}\n", one.node_id, one.place)
        });
        let next = found.next.map(|next| match next {
            Ok(operator) => operator.to_string(),
            Err(refusal) => refusal.to_string(),
        });
        expected.assert_eq(&(lines.collect::<String>() + &next.unwrap_or_default()));
    }

    #[test]
    fn every_node_has_its_reason() {
        check(
            "n1 north/a\nn2 north/b draining\nn3 north/c\nn4 north/a\nn5 north/b down\n\
             n6 south/a\nn7 north/c capacity=2000\nn8 north/c slow\nc1 zonal home=north\n\
             s1 c1 n1* n2 n3 size=60 lag3=900",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: holds the only one in its zone; does not lead: its node is drained, unhealthy or not up
                n3: holds the only one in its zone; does not lead: it is 900 entries behind
                n4: could replace n1, but that would not improve the balance
                n5: is down
                n6: is in a region that needs no replica
                n7: could replace n3, but that would not improve the balance
                n8: is unhealthy: see the TROUBLE column of `anchorhold node list`
            "#]],
        );
    }

    #[test]
    fn a_zone_is_shared_where_it_must_be_and_left_where_it_need_not() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/b\nn4 north/c\nc1 zonal home=north\n\
             s1 c1 n1* n2 n3",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: should lose its replica: n2 shares its zone or region; does not lead: leaders are balanced
                n3: shares its zone with n2 although another zone could take a replica; does not lead: leaders are balanced
                n4: is to get a replica: n2 shares its zone or region
                s1@1.1.1 add n4, wait n4, voters +n4 -n2, remove n2: n2 shares its zone or region"#]],
        );
        check(
            "n1 north/a\nn2 north/b\nn3 north/b\nc1 zonal home=north\ns1 c1 n1* n2 n3",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: shares its zone with n3: no other zone could take a replica; does not lead: leaders are balanced
                n3: shares its zone with n2: no other zone could take a replica; does not lead: leaders are balanced
            "#]],
        );
    }

    #[test]
    fn a_node_that_is_to_leave_and_its_successor_are_named() {
        check(
            "n1 north/a leaving\nn2 north/b\nn3 north/c\nn4 north/a\nc1 zonal home=north\n\
             s1 c1 n1* n2 n3",
            expect![[r#"
                n1: should lose its replica: n1 is to leave; leads
                n2: holds the only one in its zone; is a candidate for a pending leader transfer
                n3: holds the only one in its zone; is a candidate for a pending leader transfer
                n4: can take over from n1 in a pending move
                s1@1.1.1 lead n2: n1 should not lead"#]],
        );
    }

    #[test]
    fn a_preferred_zone_is_the_reason_for_a_leader() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north leaders=c,a\n\
             s1 c1 n1* n2 n3 lag3=900",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: holds the only one in its zone; does not lead: the leader's zone is preferred
                n3: holds the only one in its zone; does not lead: it is 900 entries behind
                s1 not: another zone is preferred for its leader: n3 catching up"#]],
        );
    }

    #[test]
    fn learners_are_explained_in_the_pair_region() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 south/a\nn5 south/b\nn6 south/b\n\
             n7 south/c\nc1 paired home=north pair=south\ns1 c1 n1* n2 n3 l4 l5 l7",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: holds the only one in its zone; does not lead: leaders are balanced
                n3: holds the only one in its zone; does not lead: leaders are balanced
                n4: holds the only one in its zone
                n5: holds the only one in its zone
                n7: holds the only one in its zone
                n6: could replace n5, but that would not improve the balance
            "#]],
        );
    }

    #[test]
    fn what_is_under_way_or_next_is_told_first() {
        let three = "n1 north/a\nn2 north/b\nn3 north/c\nn4 north/a\nc1 zonal home=north\n";
        check(
            &format!("{three}s1 c1 n1* n2 n3 l4 lag4=18446744073709551615\nflight s1 add n4"),
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: holds the only one in its zone; does not lead: leaders are balanced
                n3: holds the only one in its zone; does not lead: leaders are balanced
                n4: holds the only one in its zone
            "#]],
        );
        check(
            &format!("{three}s1 c1 n1* n2"),
            expect![[r#"
            n1: holds the only one in its zone; leads
            n2: holds the only one in its zone; does not lead: leaders are balanced
            n3: is to get a replica: too few voters
            n4: could hold the replica that is missing
            s1@1.1.1 add n3, wait n3, voters +n3: too few voters"#]],
        );
        check(
            &format!("{three}n1 draining\ns1 c1 n1* n2 n3"),
            expect![[r#"
            n1: holds the only one in its zone; leads
            n2: holds the only one in its zone; is a candidate for a pending leader transfer
            n3: holds the only one in its zone; is a candidate for a pending leader transfer
            n4: could replace n1, but that would not improve the balance
            s1@1.1.1 lead n2: n1 should not lead"#]],
        );
        check(
            &format!("{three}n1 down\ns1 c1 n1 n2 n3"),
            expect![[r#"
            n1: should lose its replica: n1 is dead; does not lead: the shard has no leader
            n2: holds the only one in its zone; does not lead: the shard has no leader
            n3: holds the only one in its zone; does not lead: the shard has no leader
            n4: can take over from n1 in a pending move
            s1 not: n1 is dead: no leader"#]],
        );
    }

    /// Its node counts as up for some seconds more.
    #[test]
    fn a_voter_that_does_not_answer_is_none_to_take_the_lead() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north\ns1 c1 n1* n2 n3! load=900",
            expect![[r#"
                n1: holds the only one in its zone; leads
                n2: holds the only one in its zone; does not lead: leaders are balanced
                n3: should lose its replica: the replica on n3 is lost; does not lead: it does not answer
                s1@1.1.1 voters -n3, remove n3: the replica on n3 is lost"#]],
        );
    }

    #[test]
    fn nothing_is_said_of_what_is_not_there() {
        let config = PlacementConfig::default();
        for text in ["n1 north/a\ns1 c9 n1*", "n1 north/a"] {
            let view = view_of(text, &config);
            assert_eq!(whereabouts(&view, &config, Timestamp(0), ShardId(1)), None);
        }
    }
}
