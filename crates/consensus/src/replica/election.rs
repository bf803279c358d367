//! What a replica remembers about elections, and its view for `health::leadership`.
//!
//! A replica has no timer. It asks the node's election worker for a check when something has
//! happened to it.
//!
//! Not here: sending and answering votes (`campaign`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{NodeId, ReplicaId, ShardId};
use anchorhold_storage::{DiskState, GroupId};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Replica;
use crate::format::types::LogId;
use crate::format::wire::to_wire_log_id;
use crate::health::leadership::{
    Action, ElectionCause, Grant, Leader, Resignation, STUCK_AFTER, TURN, View, Voter, decide,
    resignation,
};
use crate::health::liveness::Verdict;

/// The wait after a failed attempt doubles from the first figure up to the second.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(3));
/// A link is congested if it moves bytes, but entries wait this long in it.
const CONGESTED_AFTER: Duration = Duration::from_secs(2);

/// What the replicas of a node ask of its workers, and the elections that they have started.
#[derive(Default)]
pub(crate) struct Elections {
    /// The groups that the election worker should check.
    pub(crate) unchecked: Mutex<BTreeSet<GroupId>>,
    pub(crate) wake: Notify,
    /// The groups whose leader's node should be asked before the next regular poll.
    pub(crate) doubted: Mutex<BTreeSet<GroupId>>,
    started: [AtomicU64; ElectionCause::ALL.len()],
}

impl Elections {
    pub(super) fn count(&self, cause: ElectionCause) {
        self.started[cause as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn started(&self, cause: ElectionCause) -> u64 {
        self.started[cause as usize].load(Ordering::Relaxed)
    }
}

/// One replica's part of a [`View`]. Points in time are monotonic.
#[derive(Default)]
pub(super) struct ElectionState {
    /// The term whose leader has denied leading.
    pub(super) denied_term: Option<u64>,
    /// The last grant, with the candidate's term.
    pub(super) grant: Option<(u64, Grant)>,
    pub(super) is_preferred: bool,
    pub(super) is_campaigning: bool,
    /// Whether the group has never had a leader.
    pub(super) is_new: bool,
    pub(super) backoff_until: Duration,
    pub(super) transfer_to: Option<u64>,
    /// The candidate, and its last log id, for which it may vote although it has lost entries.
    pub(super) trusted: Option<(u64, Option<LogId>)>,
    leaderless_since: Option<Duration>,
    /// Attempts since the group last had a leader and needed nothing.
    attempts: u32,
    /// Whether a call has found no leader.
    is_awaited: bool,
    /// The term, the commit index and the applied index at the last sweep.
    progress: (u64, Option<u64>, u64),
    waited: Duration,
    /// Whether it was a stuck leader at the last check.
    was_stuck: bool,
    /// The time since the last request or Raft message.
    idle: Duration,
}

impl ElectionState {
    /// A replica that is opened leaves its node time to connect, and its leader time to reach it.
    pub(super) fn new(now: Duration) -> Self {
        Self { backoff_until: now + TURN, ..Self::default() }
    }
}

/// The order in which waiting groups get a permit, lowest first.
pub(crate) type Priority = (bool, bool, u32);

impl Replica {
    pub(super) fn election_view(&self, state: &ElectionState) -> View {
        let now = self.freshness.now();
        let last_log = self.raft.data_metrics().borrow_watched().last_log;
        let (role, term, leader, vote, stored, committed) = {
            let metrics = self.raft.metrics();
            let it = metrics.borrow_watched();
            let (stored, committed) = (&it.membership_config, &it.committed_membership_config);
            (
                it.state,
                it.current_term,
                it.current_leader,
                it.vote,
                stored.clone(),
                committed.clone(),
            )
        };
        let id = self.replica_id.0;
        let node_of = |id: u64| Some(NodeId(stored.membership().get_node(&id)?.node_id));
        let sets = stored.membership().get_joint_config().iter();
        let sets = sets.map(|set| set.iter().map(|id| self.voter(*id, node_of(*id))).collect());
        let status = match leader.filter(|leader| *leader != id).and_then(node_of) {
            None if role == ServerState::Leader => Leader::Own,
            None => Leader::Unknown,
            Some(node) if self.peers.is_lost(node) => Leader::Lost,
            Some(_) if state.denied_term == Some(term) => Leader::Denied,
            Some(_) => Leader::Live,
        };
        let is_voter = stored.voter_ids().chain(committed.voter_ids()).any(|voter| voter == id);
        let is_decided = |granted: u64| granted < term || granted == term && leader.is_some();
        let congested = stored.voter_ids().filter(|_| !state.waited.is_zero()).filter(|id| {
            let peer = node_of(*id).and_then(|node| self.peers.get(node));
            peer.is_some_and(|peer| CONGESTED_AFTER <= peer.liveness().send_delay())
        });
        let congested = congested.collect();
        View {
            now,
            slack: self.fitness.slack(),
            shard: self.group.shard,
            id,
            term,
            last_log: last_log.as_ref().map(to_wire_log_id),
            voter_sets: sets.collect(),
            leader: status,
            voted_for: leader.or(Some(vote.leader_id.voted_for)),
            is_eligible: is_voter && self.fence().is_none() && !self.is_stopped(),
            leaderless_since: state.leaderless_since.unwrap_or(now),
            backoff_until: state.backoff_until,
            is_preferred: state.is_preferred,
            is_impaired: state.is_preferred && self.fitness.is_impaired(),
            is_campaigning: state.is_campaigning,
            grant: state.grant.filter(|(term, _)| !is_decided(*term)).map(|(_, grant)| grant),
            is_stalled: self.is_stalled(),
            waited: if state.progress.0 == term { state.waited } else { Duration::ZERO },
            congested,
            is_unconfirmed: self.has_lost_quorum_in(term) || self.rounds.has_failed(),
            transfer_to: state.transfer_to,
        }
    }

    fn voter(&self, id: u64, node: Option<NodeId>) -> Voter {
        let Some(node) = node.filter(|_| id != self.replica_id.0) else {
            let is_healthy = self.fitness.is_healthy();
            return Voter { id, is_lost: false, is_down: false, is_healthy, has_disk_space: true };
        };
        let report = self.fitness.other(node);
        Voter {
            id,
            is_lost: self.peers.is_lost(node),
            is_down: Verdict::Down <= self.peers.verdict(node),
            is_healthy: report.is_none_or(|it| it.is_fit),
            has_disk_space: report.is_none_or(|it| it.disk == DiskState::Normal),
        }
    }

    /// Decides what the replica does next, and records a resignation.
    pub(crate) fn check_leadership(&self) -> (Action, Priority) {
        let mut state = self.election.lock();
        let view = self.election_view(&state);
        let action = decide(&view, None);
        if matches!(view.leader, Leader::Own | Leader::Live) {
            if state.leaderless_since.take().is_some() || action == Action::Stay {
                (state.attempts, state.backoff_until) = (0, Duration::ZERO);
            }
            (state.is_preferred, state.is_new, state.is_awaited) = (false, false, false);
        } else {
            state.leaderless_since.get_or_insert(view.now);
        }
        if matches!(action, Action::Resign(Resignation::QuorumLost | Resignation::Stalled)) {
            self.quorum_lost_in.store(view.term, Ordering::Relaxed);
        }
        if action == Action::Resign(Resignation::QuorumLost) {
            state.waited = Duration::ZERO;
        }
        // Only the election of another leader shows that the fault may be this node's.
        if view.leader == Leader::Own {
            state.was_stuck = resignation(&view) == Some(Resignation::Stuck);
        } else if std::mem::take(&mut state.was_stuck) {
            self.fitness.note_stuck();
        }
        if action != Action::Stay {
            self.note_activity();
        }
        (action, (self.shard_id() != ShardId::CATALOG, !state.is_awaited, state.attempts))
    }

    /// Whether it leads and has not resigned. This is what its followers are told.
    pub(crate) fn claims_leadership(&self) -> bool {
        let view = self.election_view(&self.election.lock());
        view.leader == Leader::Own && resignation(&view).is_none()
    }

    /// Whether it leads, or follows a leader that is not known to be gone.
    pub(crate) fn has_live_leader(&self) -> bool {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.leader().is_some_and(|leader| {
            leader.replica_id == self.replica_id
                || !self.peers.is_lost(leader.node_id)
                    && self.election.lock().denied_term != Some(term)
        })
    }

    /// Whether it has had no leader for `time`, although it may campaign and a quorum's nodes respond.
    pub(crate) fn is_election_overdue(&self, time: Duration) -> bool {
        let state = self.election.lock();
        state.leaderless_since.is_some_and(|since| {
            let view = self.election_view(&state);
            since + time + view.slack <= view.now
                && view.is_eligible
                && view.has_quorum(|voter| !voter.is_lost)
        })
    }

    /// Whether a leader has reached a replica whose log is still empty, and that leader's node is not
    /// lost. Without a membership, only the shard's descriptor says where the leader is.
    pub(crate) fn has_leader_hint(&self) -> bool {
        let leader = self.raft.metrics().borrow_watched().current_leader;
        let state = self.state();
        let leader = leader.and_then(|id| state.descriptor.replica(ReplicaId(id)));
        leader.is_some_and(|leader| !self.peers.is_lost(leader.node_id))
    }

    /// Has the election worker check this replica.
    pub(crate) fn request_check(&self) {
        self.elections.unchecked.lock().insert(self.group);
        self.elections.wake.notify_one();
    }

    /// Has the leader's node asked soon whether it leads.
    pub(crate) fn doubt_leader(&self) {
        self.elections.doubted.lock().insert(self.group);
    }

    /// Notes whether the node of a term's leader says that it leads.
    pub(crate) fn note_leader_claim(&self, term: u64, leads: bool) {
        let denied = (!leads).then_some(term);
        if std::mem::replace(&mut self.election.lock().denied_term, denied) != denied {
            self.request_check();
        }
    }

    /// Notes that a call needs the leader. If there is none, this shard's election comes before those
    /// of idle shards.
    pub fn note_waiting_call(&self) {
        if !self.has_live_leader() && !std::mem::replace(&mut self.election.lock().is_awaited, true)
        {
            self.request_check();
        }
    }

    /// Delays the next campaign, transfer or confirmation, for longer after each attempt.
    pub(crate) fn back_off(&self) {
        let mut state = self.election.lock();
        let longest = (BACKOFF.0 * (1 << state.attempts.min(16))).min(BACKOFF.1);
        state.attempts = state.attempts.saturating_add(1);
        let seed = self.seams.seed ^ self.group.shard.rotate_left(32) ^ u64::from(state.attempts);
        let [random, ..] = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        let wait = (longest + self.fitness.slack() / 4) * (256 + u32::from(random)) / 512;
        state.backoff_until = state.backoff_until.max(self.freshness.now() + wait);
    }

    /// Ends the backoff of a replica that has tried before: another set of nodes responds now.
    pub(crate) fn reset_election_backoff(&self) {
        let mut state = self.election.lock();
        if std::mem::take(&mut state.attempts) != 0 {
            state.backoff_until = Duration::ZERO;
        }
    }

    /// Whether its shard has a leader and has had no request for `quiesce_after_ms`. Background
    /// workers look at such a replica less often.
    pub fn is_quiesced(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed) && !self.is_active.load(Ordering::Relaxed)
    }

    /// Notes a request or a Raft message.
    pub(crate) fn note_activity(&self) {
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// Takes in the time since the last sweep: the replica was idle, made progress, or waited.
    pub(crate) fn track_progress(&self, elapsed: Duration, quiesce_after: Duration) {
        let applied_end = self.applied.borrow().end;
        let (progress, has_work, is_joint) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let committed = metrics.local_committed.map(|id| id.index);
            if metrics.state != ServerState::Leader {
                self.rounds.forget_failure();
            }
            let has_work = Some(applied_end) <= metrics.last_log_index
                || self.is_stalled()
                || self.proposer.has_work()
                || self.rounds.has_failed();
            let is_joint = 1 < metrics.membership_config.membership().get_joint_config().len();
            ((metrics.current_term, committed, applied_end), has_work, is_joint)
        };
        let mut state = self.election.lock();
        let is_waiting = std::mem::replace(&mut state.progress, progress) == progress && has_work;
        state.waited = if is_waiting { state.waited + elapsed } else { Duration::ZERO };
        if (STUCK_AFTER..STUCK_AFTER + elapsed).contains(&state.waited)
            && self.calls_itself_leader()
        {
            tracing::warn!(shard = self.group.shard, "the leader makes no progress");
        }
        let is_busy = has_work || is_joint || self.is_active.load(Ordering::Relaxed);
        state.idle = if is_busy { Duration::ZERO } else { state.idle + elapsed };
        let may_quiesce = !quiesce_after.is_zero() && self.shard_id() != ShardId::CATALOG;
        self.is_idle.store(may_quiesce && quiesce_after <= state.idle, Ordering::Relaxed);
        if is_busy {
            self.is_active.store(false, Ordering::Relaxed);
        }
    }
}
