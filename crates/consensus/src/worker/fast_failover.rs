//! Replaces leaders whose node is lost, without waiting for their lease to run out.
//!
//! A node is *lost* to this one if its host refuses connections, or if it is suspected (`probe`). A
//! voter that has lost its leader's node asks the other voters. If a quorum agrees, the one with the
//! longest log campaigns at once, and the others grant their votes in spite of the lease, as in a
//! transfer of leadership. A campaign that nobody wins is repeated after a while; the usual election
//! comes sooner where its timeout is shorter.
//!
//! No safety depends on this: reads do not rest on leases, and a wrong verdict costs an election.
//! Not here: long idle shards of a silent node, which wake a few at a time (`quiescence`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::GroupId;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::replica::candidacy::Candidate;
use crate::replica::leader::Led;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;
use crate::worker::health_check::{ReplicaKey, key};

/// Time between two looks while a node that leads is lost, and while one that leads nothing is.
const INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long another voter may take to say whether it has lost the node too.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
/// Each voter campaigns so much after the one before it, so that votes are not split.
pub(crate) const TURN: Duration = Duration::from_millis(250);

/// How long a campaign may go without a result before it is repeated.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Asks a node whether it has lost the leader's node too. The response has an item for each group:
/// `None` if the node has not, or cannot vote in that group.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaderLostCall {
    leader: NodeId,
    /// Each as (shard, incarnation).
    groups: Vec<(u64, u32)>,
}

impl PeerCall for LeaderLostCall {
    const KIND: CallKind = CallKind::LeaderLost;
    const REQUEST_NAME: &'static str = "a lost leader's groups";
    const RESPONSE_NAME: &'static str = "a list of candidates";
    type Response = Vec<Option<Candidate>>;
}

/// The voters of a group that have lost its leader.
type Agreed = BTreeMap<NodeId, Candidate>;

/// Looks for leaders that are gone, for ever.
pub(crate) async fn replace_gone(registry: Arc<Registry>) {
    let mut campaigns = Campaigns::default();
    loop {
        let lost = registry.peers().lost();
        if lost.is_empty() {
            campaigns.0.clear();
            registry.peers().next_lost().await;
            continue;
        }
        let mut leads = false;
        for node in lost {
            leads |= replace_leaders_on(&registry, node, &mut campaigns).await;
        }
        let interval = if leads { INTERVAL } else { IDLE_INTERVAL };
        drop(tokio::time::timeout(interval, registry.peers().next_lost()).await);
    }
}

/// Of each group, what is done about its leader that is gone.
#[derive(Default)]
struct Campaigns(BTreeMap<ReplicaKey, Campaign>);

struct Campaign {
    /// The leader's.
    term: u64,
    step: Step,
}

enum Step {
    /// Found to be gone at this moment: others may come first.
    Waiting(Duration),
    /// This replica asked for votes, last at this moment.
    Asked(Duration),
}

/// Returns whether the node leads anything, as far as is known here.
async fn replace_leaders_on(registry: &Registry, gone: NodeId, campaigns: &mut Campaigns) -> bool {
    let own = registry.identity().node_id;
    let mut replicas = registry.replicas();
    replicas.push(registry.catalog_replica());
    let now = registry.parts().seams.clock.monotonic();
    campaigns.repeat(&replicas, now).await;
    let has_ended = registry.peers().refuses(gone);
    let led: Vec<(Arc<Replica>, Led)> = replicas
        .into_iter()
        .filter(|replica| has_ended || replica.is_in_use())
        .filter_map(|replica| {
            let led = replica.led()?;
            let is_concerned = led.leader.node_id == gone && led.voters.contains(&own);
            let is_open = campaigns.is_open(&replica, led.term, now);
            (is_concerned && is_open).then_some((replica, led))
        })
        .collect();
    if led.is_empty() {
        return false;
    }
    let agreed = ask_voters(registry, gone, &led).await;
    if !registry.peers().is_lost(gone) {
        return false;
    }
    let now = registry.parts().seams.clock.monotonic();
    for ((replica, led), mut agreed) in led.into_iter().zip(agreed) {
        let turn = replica.candidate().and_then(|candidate| {
            agreed.insert(own, candidate);
            turn_by_log(replica.shard_id().0, &led.voters, &agreed, own)
        });
        let Some(turn) = turn else {
            campaigns.stop_waiting(&replica);
            continue;
        };
        if campaigns.is_due(&replica, led.term, turn, now) {
            let (shard, node) = (replica.shard_id().0, gone.0);
            if has_ended {
                tracing::info!(shard, node, "the leader's process has ended; starting an election");
            } else {
                tracing::info!(shard, node, "the leader's node is silent; starting an election");
            }
            replica.replace_leader(&led).await;
        }
    }
    true
}

/// Asks the other voters of some groups, each node once. Returns for each group who agrees.
async fn ask_voters(registry: &Registry, gone: NodeId, led: &[(Arc<Replica>, Led)]) -> Vec<Agreed> {
    let own = registry.identity().node_id;
    let mut places: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (place, (_, led)) in led.iter().enumerate() {
        for node in led.voters.iter().filter(|node| **node != own && **node != gone) {
            places.entry(*node).or_default().push(place);
        }
    }
    // A node that is lost too would only hold up the others' responses.
    places.retain(|node, _| !registry.peers().is_lost(*node));
    let asked = places.into_iter().map(|(node, places)| async move {
        let groups = places.iter().map(|place| led[*place].0.group());
        let groups = groups.map(|group| (group.shard, group.incarnation)).collect();
        let call = LeaderLostCall { leader: gone, groups };
        let response = registry.peers().ask(node, &call, ASK_TIMEOUT).await.unwrap_or_default();
        (node, places, response)
    });
    let mut agreed = vec![Agreed::new(); led.len()];
    for (node, places, response) in join_all(asked).await {
        for (place, candidate) in places.into_iter().zip(response) {
            // A voter in a later term has elected another leader, or is about to.
            let candidate = candidate.filter(|it| it.term <= led[place].1.term);
            agreed[place].extend(candidate.map(|it| (node, it)));
        }
    }
    agreed
}

/// Responds to a [`LeaderLostCall`].
pub(crate) fn answer_leader_lost(
    registry: &Registry,
    LeaderLostCall { leader, groups }: LeaderLostCall,
) -> Vec<Option<Candidate>> {
    let is_lost = registry.peers().is_lost(leader);
    let candidate = |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation });
        replica.filter(|_| is_lost)?.candidate()
    };
    groups.into_iter().map(candidate).collect()
}

/// After how many others this voter campaigns: by log, then by health, then as [`turn`] says. `None`
/// if no quorum would vote for it, or if its node is unhealthy and a healthy one has as long a log.
fn turn_by_log(shard: u64, voters: &BTreeSet<NodeId>, agreed: &Agreed, own: NodeId) -> Option<u32> {
    let nodes = agreed.keys().copied().collect();
    let this = *agreed.get(&own)?;
    let votes = agreed.values().filter(|one| one.last_log <= this.last_log).count();
    let has_rival = agreed.values().any(|one| one.may_campaign && this.last_log <= one.last_log);
    if votes <= voters.len() / 2 || !this.may_campaign && has_rival {
        return None;
    }
    let rank = |node, one: Candidate| {
        (Reverse(one.last_log), !one.may_campaign, turn(shard, voters, &nodes, node))
    };
    let before = agreed.iter().filter(|(node, one)| rank(**node, **one) < rank(own, this));
    u32::try_from(before.count()).ok()
}

/// After how many others this voter campaigns; `None` if no quorum of the voters is refused. Which
/// of them is the first differs from shard to shard, so that leaderships are spread.
pub(crate) fn turn(
    shard: u64,
    voters: &BTreeSet<NodeId>,
    refused: &BTreeSet<NodeId>,
    own: NodeId,
) -> Option<u32> {
    let agreed: Vec<NodeId> = voters.intersection(refused).copied().collect();
    if agreed.len() <= voters.len() / 2 {
        return None;
    }
    let place = agreed.iter().position(|node| *node == own)?;
    let first = usize::try_from(shard % agreed.len() as u64).unwrap_or(0);
    u32::try_from((place + agreed.len() - first) % agreed.len()).ok()
}

impl Campaigns {
    /// Whether this replica has yet to ask for votes against the leader of a term, or to ask again.
    fn is_open(&self, replica: &Replica, term: u64, now: Duration) -> bool {
        self.0.get(&key(replica)).is_none_or(|known| match known.step {
            Step::Asked(at) if known.term == term => AGAIN_AFTER <= now.saturating_sub(at),
            Step::Asked(_) | Step::Waiting(_) => true,
        })
    }

    /// The replica has no turn at present. If it gets one later, its wait begins anew.
    fn stop_waiting(&mut self, replica: &Replica) {
        if self.0.get(&key(replica)).is_some_and(|known| matches!(known.step, Step::Waiting(_))) {
            self.0.remove(&key(replica));
        }
    }

    /// Whether the replica's turn has come; says so once, and once more when nothing has come of it.
    fn is_due(&mut self, replica: &Replica, term: u64, turn: u32, now: Duration) -> bool {
        let waiting = Campaign { term, step: Step::Waiting(now) };
        let known = self.0.entry(key(replica)).or_insert(waiting);
        if known.term != term {
            *known = Campaign { term, step: Step::Waiting(now) };
        }
        let is_due = match known.step {
            Step::Waiting(since) => turn * TURN <= now.saturating_sub(since),
            Step::Asked(at) => AGAIN_AFTER <= now.saturating_sub(at),
        };
        if is_due {
            known.step = Step::Asked(now);
        }
        is_due
    }

    /// Asks for votes again where this replica has asked before and nobody leads since.
    async fn repeat(&mut self, replicas: &[Arc<Replica>], now: Duration) {
        for replica in replicas {
            let known = self.0.get_mut(&key(replica)).map(|known| &mut known.step);
            let Some(Step::Asked(at)) = known else { continue };
            let is_old = AGAIN_AFTER <= now.saturating_sub(*at);
            if is_old && replica.leader().is_none() && replica.may_campaign() {
                *at = now;
                replica.stand_again().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(shard: u64, voters: &[u64], refused: &[u64]) -> Vec<Option<u32>> {
        let set = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        let (voters, refused) = (set(voters), set(refused));
        voters.iter().map(|own| turn(shard, &voters, &refused, *own)).collect()
    }

    /// The turns of voters 2, 3 and so on, from (last index, may campaign); voter 1 is lost.
    fn turns_by_log(voters: u64, logs: &[(u64, bool)]) -> Vec<Option<u32>> {
        let candidate =
            |(index, may_campaign)| Candidate { term: 1, last_log: Some((1, index)), may_campaign };
        let agreed: Agreed = (2..).map(NodeId).zip(logs.iter().copied().map(candidate)).collect();
        let voters = (1..=voters).map(NodeId).collect();
        agreed.keys().map(|own| turn_by_log(0, &voters, &agreed, *own)).collect()
    }

    #[test]
    fn the_longest_log_campaigns_first_and_one_that_cannot_win_does_not() {
        assert_eq!(turns_by_log(3, &[(7, true), (7, true)]), [Some(0), Some(1)]);
        assert_eq!(turns_by_log(3, &[(6, true), (7, true)]), [None, Some(0)]);
        assert_eq!(turns_by_log(3, &[(7, true)]), [None], "one voter starts nothing");
        let five = [5, 7, 6, 8].map(|index| (index, true));
        assert_eq!(turns_by_log(5, &five), [None, Some(1), None, Some(0)]);
    }

    #[test]
    fn an_unhealthy_voter_campaigns_only_with_the_longest_log() {
        assert_eq!(turns_by_log(3, &[(7, false), (7, true)]), [None, Some(0)]);
        assert_eq!(turns_by_log(3, &[(8, false), (7, true)]), [Some(0), None]);
    }

    #[test]
    fn a_quorum_of_the_voters_must_be_refused() {
        assert_eq!(turns(0, &[1, 2, 3], &[2]), [None; 3]);
        assert_eq!(turns(0, &[1, 2, 3], &[2, 9]), [None; 3], "9 has no vote");
        assert_eq!(turns(0, &[1, 2, 3], &[2, 3]), [None, Some(0), Some(1)]);
        assert_eq!(turns(0, &[1, 2, 3, 4], &[2, 3]), [None; 4]);
        assert_eq!(turns(0, &[1, 2], &[2]), [None; 2]);
    }

    #[test]
    fn one_campaigns_first_and_another_one_for_the_next_shard() {
        assert_eq!(turns(1, &[1, 2, 3], &[2, 3]), [None, Some(1), Some(0)]);
        let five = turns(7, &[1, 2, 3, 4, 5], &[1, 2, 4, 5]);
        assert_eq!(five, [Some(1), Some(2), None, Some(3), Some(0)]);
    }
}
