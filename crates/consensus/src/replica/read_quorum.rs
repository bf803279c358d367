//! Confirms a read in one round trip, without Raft's task.
//!
//! The replica that serves the read asks the leader, and as many of the nearest voters as a quorum
//! still needs, whether they are in its term. The leader adds its commit index. If all agree, no
//! later leader had been elected when the read arrived.
//!
//! Invariants: every term and the index are read after the read arrived. Only unfenced voters count,
//! in every set of the leader's membership. Clocks and probes only choose whom to ask. In any doubt
//! the read takes a round of heartbeats.
//!
//! Not here: that round (`read_index`), why the values are current (`log::mirror`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Replica;
use super::read_index::RoundResult;
use crate::format::types::Membership;
use crate::format::wire::{self, ConfirmTermMessage, MessageKind, WireLogId, to_wire_log_id};
use crate::health::liveness::TICK;
#[cfg(debug_assertions)]
use crate::hooks::Mutant;
use crate::log::mirror::MirroredState;
use crate::transport::Peer;
use crate::transport::stream::{Answer, Question};

/// How long a read waits beyond two usual round trips before it starts a round of heartbeats too.
/// A timer that is due before the failure detector's next tick would wake the runtime's driver.
const HEDGE_DELAY: Duration = TICK;
/// How long a voter that has not confirmed a read is asked last.
const AVOID_FOR: Duration = Duration::from_secs(5);
/// Reads at one leader with requests of their own, at most. Further reads share a round of heartbeats.
const LEADER_READS_MAX: usize = 64;

/// What the reads of one replica share.
pub(super) struct QuorumState {
    avoided: AvoidedVoters,
    leader_reads: Arc<Semaphore>,
}

impl Default for QuorumState {
    fn default() -> Self {
        let leader_reads = Arc::new(Semaphore::new(LEADER_READS_MAX));
        Self { avoided: AvoidedVoters::default(), leader_reads }
    }
}

/// The voters that have lately been late or rejected a request, and until when they are asked last.
#[derive(Default)]
struct AvoidedVoters(Mutex<Vec<(u64, Duration)>>);

impl AvoidedVoters {
    fn add(&self, voter: u64, now: Duration) {
        let mut avoided = self.0.lock();
        avoided.retain(|(id, until)| *id != voter && now < *until);
        avoided.push((voter, now + AVOID_FOR));
    }

    fn until(&self, voter: u64, now: Duration) -> Option<Duration> {
        let avoided = self.0.lock();
        avoided.iter().find(|(id, until)| *id == voter && now < *until).map(|(_, until)| *until)
    }
}

/// The requests of one read.
pub(super) struct ReadQuorum {
    /// The replicas that have not confirmed yet. The last one is awaited first.
    pending: Vec<(u64, Arc<Peer>, Answer)>,
    /// The leader's read index, once it is known.
    index: Option<u64>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl ReadQuorum {
    /// Sends the requests. `None` if the read needs a round of heartbeats.
    pub(super) fn ask(replica: &Replica) -> Option<Self> {
        let own = own_state(replica).ok()?;
        let (leader, stored) = {
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow_watched();
            (replica.leader_of(&metrics)?.replica_id.0, metrics.membership_config.clone())
        };
        let (own_id, members) = (replica.replica_id.0, stored.membership());
        let membership = stored.log_id().as_ref().map(to_wire_log_id);
        let mut quorum = Self { pending: Vec::new(), index: None, _permit: None };
        if leader == own_id {
            let permits = Arc::clone(&replica.read_quorum.leader_reads);
            quorum._permit = Some(permits.try_acquire_owned().ok()?);
            quorum.index = Some(leader_index(replica, own.term, membership)?);
        }
        let asked = choose(members.get_joint_config(), own_id, leader, &nearest(replica, members))?;
        #[cfg(debug_assertions)]
        let asked = mutate(replica, members, asked);
        let committed = own.committed.max(replica.shared.header.load().applied);
        quorum.pending.reserve_exact(asked.len());
        for to in asked {
            let peer = live_peer(replica, members, to)?;
            let message = ConfirmTermMessage { to, term: own.term, membership, committed };
            let (kind, content) = (MessageKind::ConfirmTerm, wire::encode(&message));
            let question = Question { group: replica.group, kind, content, may_wait: false };
            let answer = peer.control.ask(question).ok()?;
            quorum.pending.push((to, peer, answer));
        }
        Some(quorum)
    }

    /// Waits for the read index. `round` is started if a response is late or a rejection.
    pub(super) async fn confirm(
        mut self,
        replica: &Replica,
        timeout: Duration,
        round: impl Future<Output = RoundResult>,
    ) -> RoundResult {
        let round_trips = self.pending.iter().map(|(_, peer, _)| peer.liveness().round_trip());
        let round_trip = round_trips.max().flatten().unwrap_or_default();
        let delay = hedge_delay(round_trip, replica.fitness.slack(), timeout);
        let is_late = match tokio::time::timeout(delay, self.collect()).await {
            Ok(Some(index)) => return Ok(index),
            Ok(None) => false,
            Err(_) => true,
        };
        if let Some((voter, peer, _)) = self.pending.last() {
            replica.read_quorum.avoided.add(*voter, replica.freshness.now());
            // A learner's node does not watch the voters by itself, and may lack their round trips.
            peer.liveness().watch();
        }
        tokio::select! {
            biased;
            Some(index) = self.collect(), if is_late => Ok(index),
            result = round => result,
        }
    }

    /// The read index once all have confirmed. May be cancelled, but not called again after its end.
    async fn collect(&mut self) -> Option<u64> {
        while let Some((.., answer)) = self.pending.last_mut() {
            let (MessageKind::Answer, content) = answer.wait().await? else { return None };
            let index: Option<u64> = wire::decode("a read index", &content).ok()?;
            self.index = self.index.or(index);
            self.pending.pop();
        }
        self.index
    }
}

/// How long a read waits for its responses alone. Half of its time is kept for the round.
fn hedge_delay(round_trip: Duration, slack: Duration, timeout: Duration) -> Duration {
    (HEDGE_DELAY + 2 * round_trip + slack / 4).min(timeout / 2)
}

/// Responds to a [`ConfirmTermMessage`] without waiting for anything.
///
/// # Errors
/// Why this replica does not confirm the term.
pub(crate) fn answer(replica: &Replica, request: &[u8]) -> Result<Bytes, String> {
    let request: ConfirmTermMessage =
        wire::decode("a term to confirm", request).map_err(|error| error.to_string())?;
    if request.to != replica.replica_id.0 {
        return Err("another replica was addressed".to_owned());
    }
    let is_same_term = own_state(replica)?.term == request.term;
    #[cfg(debug_assertions)]
    let is_same_term = is_same_term || replica.seams.hooks.has(Mutant::ReadIgnoresTerm);
    if !is_same_term {
        return Err("the replica is in another term".to_owned());
    }
    replica.note_activity();
    let index = leader_index(replica, request.term, request.membership);
    if request.committed < index.map(|index| (request.term, index)) {
        // The read waits for this commit, which would otherwise be held for the next entries.
        replica.rounds.request();
    }
    Ok(wire::encode(&index))
}

/// The replica's term and commit index, if they may count for a read.
fn own_state(replica: &Replica) -> Result<MirroredState, String> {
    let state = replica.network.mirror.get();
    // Checked afterwards: a failover raises the term of a stopped replica directly in the log.
    replica.check_stopped()?;
    replica.may_vote().map(|()| state)
}

/// The read index, if the replica leads in this term and with this membership entry.
fn leader_index(replica: &Replica, term: u64, membership: Option<WireLogId>) -> Option<u64> {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let leads = replica.leader_of(&metrics)?.replica_id == replica.replica_id
        && metrics.current_term == term
        && metrics.membership_config.log_id().as_ref().map(to_wire_log_id) == membership;
    replica.network.mirror.get().read_index(term, membership).filter(|_| leads)
}

fn live_peer(replica: &Replica, members: &Membership, id: u64) -> Option<Arc<Peer>> {
    replica.peers.get(NodeId(members.get_node(&id)?.node_id)).filter(|peer| !peer.is_lost())
}

/// The other voters whose nodes are not lost, in the order in which they are asked.
fn nearest(replica: &Replica, members: &Membership) -> Vec<u64> {
    let now = replica.freshness.now();
    let rank = |id: &u64| {
        let peer = live_peer(replica, members, *id)?;
        let round_trip = peer.liveness().round_trip().unwrap_or(Duration::MAX);
        Some((replica.read_quorum.avoided.until(*id, now), round_trip, *id))
    };
    let mut ranked: Vec<_> = members.get_joint_config().iter().flatten().filter_map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., id)| id).collect()
}

/// The replicas that `own` asks: the leader, and the first candidates that complete a majority of
/// every voter set. `None` if there are too few.
fn choose(sets: &[BTreeSet<u64>], own: u64, leader: u64, candidates: &[u64]) -> Option<Vec<u64>> {
    let mut asked = if leader == own { Vec::new() } else { vec![leader] };
    for set in sets {
        let counts = |id: &u64, asked: &[u64]| *id == own || asked.contains(id);
        while set.iter().filter(|id| counts(id, &asked)).count() <= set.len() / 2 {
            let next = candidates.iter().find(|id| set.contains(*id) && !counts(id, &asked))?;
            asked.push(*next);
        }
    }
    Some(asked)
}

/// With [`Mutant::ReadCountsLearner`], a learner takes the place of one voter.
#[cfg(debug_assertions)]
fn mutate(replica: &Replica, members: &Membership, mut asked: Vec<u64>) -> Vec<u64> {
    let is_learner = || members.voter_ids().all(|id| id != replica.replica_id.0);
    if replica.seams.hooks.has(Mutant::ReadCountsLearner) && is_learner() {
        asked.pop();
    }
    asked
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replica 1 leads.
    #[track_caller]
    fn check(sets: &[&[u64]], own: u64, candidates: &[u64], expected: Option<&[u64]>) {
        let sets: Vec<BTreeSet<u64>> =
            sets.iter().map(|set| set.iter().copied().collect()).collect();
        assert_eq!(choose(&sets, own, 1, candidates).as_deref(), expected);
    }

    #[test]
    fn a_read_asks_the_leader_and_the_nearest_voters_that_a_majority_needs() {
        check(&[&[1]], 1, &[], Some(&[]));
        check(&[&[1, 2]], 1, &[2], Some(&[2]));
        check(&[&[1, 2, 3]], 1, &[3, 2], Some(&[3]));
        check(&[&[1, 2, 3]], 2, &[3, 1], Some(&[1]));
        check(&[&[1, 2, 3, 4]], 2, &[1, 4, 3], Some(&[1, 4]));
        check(&[&[1, 2, 3, 4, 5]], 1, &[5, 3, 2, 4], Some(&[5, 3]));
        check(&[&[1, 2, 3, 4, 5]], 2, &[1], None);
    }

    #[test]
    fn a_replica_without_a_vote_does_not_count() {
        check(&[&[1, 2, 3]], 9, &[8, 3, 2, 1], Some(&[1, 3]));
        check(&[&[2, 3, 4]], 2, &[1, 3, 4], Some(&[1, 3]));
    }

    #[test]
    fn a_joint_membership_needs_a_majority_of_both_sets() {
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
        check(joint, 2, &[1, 3, 4], Some(&[1]));
        check(joint, 3, &[1, 4, 2], Some(&[1, 4]));
        check(joint, 1, &[3, 2, 2, 4], Some(&[3, 2]));
        check(joint, 1, &[3], None);
    }

    #[test]
    fn a_round_begins_later_on_far_or_busy_nodes_and_in_time_for_a_short_deadline() {
        let ms = Duration::from_millis;
        assert_eq!(hedge_delay(ms(40), ms(400), ms(2_000)), ms(230));
        assert_eq!(hedge_delay(ms(1), ms(0), ms(30)), ms(15));
    }

    #[test]
    fn a_voter_is_avoided_for_a_while_and_then_forgotten() {
        let (avoided, start) = (AvoidedVoters::default(), Duration::ZERO);
        avoided.add(2, start);
        assert_eq!([2, 3].map(|id| avoided.until(id, start)), [Some(AVOID_FOR), None]);
        assert_eq!(avoided.until(2, AVOID_FOR), None);
        avoided.add(3, AVOID_FOR);
        avoided.add(3, AVOID_FOR);
        assert_eq!(avoided.0.lock().len(), 1);
    }
}
