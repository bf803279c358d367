//! Who leads, and whether this replica may still say that it does.
//!
//! openraft calls a replica the leader until it hears of a later term. Here it counts as no leader
//! while it has no quorum or Raft waits for the disk, so that the calls that wait for it end
//! and go to other nodes.
//!
//! Not here: when a leader resigns (`health::leadership`). No safety depends on any of this.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_model::NodeId;
use futures::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::task::unconstrained;

use super::status::Role;
use super::{Metrics, Replica};
use crate::error::LeaderHint;
use crate::replica::proposer::hint;

/// How often somebody who waits for this leader looks whether it still leads.
pub(super) const LEADS_CHECK: Duration = Duration::from_millis(50);

/// A leader and the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderPosition {
    /// Its replica id.
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
}

impl Replica {
    /// Who leads, as far as known here; never this replica once it has lost its quorum.
    pub fn leader(&self) -> Option<LeaderHint> {
        self.leader_and_term().0
    }

    pub(crate) fn leader_and_term(&self) -> (Option<LeaderHint>, u64) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (self.leader_of(&metrics), metrics.current_term)
    }

    pub(super) fn leader_of(&self, metrics: &Metrics) -> Option<LeaderHint> {
        let leader = metrics.current_leader?;
        if leader == self.replica_id.0 && !self.leads(metrics) {
            return None;
        }
        let node = metrics.membership_config.membership().get_node(&leader).copied();
        hint(Some(leader), node)
    }

    /// Whether this replica leads, as far as it knows, and the nodes of a quorum respond.
    pub fn is_leader(&self) -> bool {
        self.leads(&self.raft.metrics().borrow_watched())
    }

    fn leads(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Leader
            && !self.has_lost_quorum_in(metrics.current_term)
            && self.appended_term.load(Ordering::Relaxed) <= metrics.current_term
    }

    /// Whether it was elected and has heard of no other leader since, however long it has heard nobody.
    pub(super) fn calls_itself_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    pub(super) fn has_lost_quorum_in(&self, term: u64) -> bool {
        self.quorum_lost_in.load(Ordering::Relaxed) == term
    }

    /// Whether Raft waits for the disk, for room or for long: it takes nothing in.
    pub(super) fn is_stalled(&self) -> bool {
        *self.stalled.borrow()
    }

    /// Notes an append of the leader of a term. A leader whose Raft task is stuck learns from this that
    /// it was replaced.
    pub(crate) fn note_append(&self, term: u64) {
        self.note_activity();
        self.appended_term.fetch_max(term, Ordering::Relaxed);
    }

    /// Asks a quorum whether this replica still leads. A deposed leader learns the new term from the
    /// responses. Without any, it takes no calls until a later attempt succeeds.
    pub(crate) async fn confirm_leadership(&self) {
        let (_, term) = self.leader_and_term();
        let is_confirmed = self.rounds.confirm().await.is_ok();
        self.quorum_lost_in.store(if is_confirmed { 0 } else { term }, Ordering::Relaxed);
    }

    /// Waits until Raft takes a write: after a leadership transfer has ended, and after a quorum has
    /// acknowledged a new leader.
    pub(crate) async fn ready_to_write(&self) {
        self.note_activity();
        drop(self.proposer.gate().read().await);
        let is_new = self.raft.metrics().borrow_watched().last_quorum_acked.is_none();
        if is_new && self.is_leader() && 1 < self.voter_nodes().len() {
            drop(self.rounds.confirm().await);
        }
    }

    /// If it leads, tells its members the term and the commit index. Does not wait for a stuck Raft.
    pub(crate) fn send_heartbeat(&self) {
        if self.calls_itself_leader() {
            self.note_activity();
            drop(unconstrained(self.raft.trigger().heartbeat()).now_or_never());
        }
    }

    /// If it leads, ends the backoff of the appends to its members on some nodes.
    pub(crate) fn retry_appends(&self, is_chosen: impl Fn(NodeId) -> bool) {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let members = stored.membership().nodes().filter(|(_, at)| is_chosen(NodeId(at.node_id)));
        let members: Vec<u64> = members.map(|(id, _)| *id).collect();
        if self.calls_itself_leader() && !members.is_empty() {
            drop(unconstrained(self.raft.trigger().reset_backoff(members)).now_or_never());
        }
    }

    /// Where its log ends, if it leads and has not resigned.
    pub(crate) fn leader_position(&self) -> Option<LeaderPosition> {
        if !self.claims_leadership() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (term, last_index) = (metrics.current_term, metrics.last_log_index?);
        Some(LeaderPosition { leader: self.replica_id.0, term, last_index })
    }

    /// Whether it follows that leader, has its log, and knows that all of it is committed.
    pub(crate) fn has_reached(&self, position: LeaderPosition) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.local_committed.map(|id| id.index);
        metrics.current_leader == Some(position.leader)
            && metrics.current_term == position.term
            && Some(position.last_index) <= committed.min(metrics.last_log_index)
    }

    /// Ends when Raft's metrics meet a condition, or when Raft stops.
    pub(super) async fn until(&self, is_met: impl Fn(&Metrics) -> bool) {
        let mut metrics = self.raft.metrics();
        while !is_met(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// What `work` gives; `None` if time is up, or if this replica does not lead any more: whoever
    /// does can say what became of a proposal, and an answer from here may never come.
    pub(super) async fn while_leading<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut left = timeout;
        loop {
            let wait = left.min(LEADS_CHECK);
            if let Ok(done) = tokio::time::timeout(wait, &mut work).await {
                return Some(done);
            }
            left = left.saturating_sub(wait);
            if left.is_zero() || !self.is_leader() {
                return None;
            }
        }
    }

    /// The nodes of the group's voters.
    pub fn voter_nodes(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        voter_nodes(&metrics.borrow_watched())
    }

    pub(super) fn role_of(metrics: &Metrics) -> Role {
        match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        }
    }
}

fn voter_nodes(metrics: &Metrics) -> BTreeSet<NodeId> {
    let membership = metrics.membership_config.membership();
    let voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
    voters.map(|node| NodeId(node.node_id)).collect()
}
