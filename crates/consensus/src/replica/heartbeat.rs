//! Answers a heartbeat without waiting for the fsync of entries that came before it.
//!
//! openraft 0.10.0-alpha.37 answers an append when everything it has accepted is durable. Behind a
//! slow disk, heartbeats time out: linearizable reads wait, and the leader's lease expires. The
//! response to an empty append claims only that the replica still follows this leader, and that the
//! vote and the log up to the append's previous entry are durable. This module checks just that.
//!
//! Not here: renewing the follower's lease and taking the commit index. Raft gets the append too.

use std::time::Duration;

use super::Raft;
use crate::format::types::{AppendRequest, LogId, Vote};

/// How long Raft's own response is waited for. Far below the heartbeat interval.
pub(crate) const RESPONSE_WAIT: Duration = Duration::from_millis(20);

/// An append without entries.
#[derive(Clone, Copy)]
pub(crate) struct Heartbeat {
    leader: Vote,
    pub(crate) prev: Option<LogId>,
}

impl Heartbeat {
    /// `None` if the append has entries.
    pub(crate) fn of(append: &AppendRequest) -> Option<Self> {
        append.entries.is_empty().then_some(Self { leader: append.vote, prev: append.prev_log_id })
    }

    /// Whether it may be acknowledged now.
    pub(crate) async fn is_satisfied(self, raft: &Raft) -> bool {
        // The flush point lies in the log of the leader that it names, so it covers `prev`.
        let is_durable = raft
            .watch_log_progress()
            .get()
            .is_some_and(|flushed| flushed.vote == self.leader && self.prev <= flushed.last_log_id);
        // Raft's own state, not its metrics: a ReadIndex relies on no later vote having been granted.
        is_durable && raft.with_raft_state(|state| *state.vote_ref()).await == Ok(self.leader)
    }
}
