//! Keeps outdated appends and responses from passing between openraft and a follower.
//!
//! openraft 0.10.0-alpha.37 has two races here that its 0.10.2 closes; this module goes with that
//! upgrade. docs/internals/replication.md lists the other faults of that version.
//!
//! 1. A replication stream checks that its leader still leads, and then reads the commit index. If
//!    the replica is deposed in between, the append pairs the old term with a later term's commit,
//!    and a follower applies an entry that was overwritten (openraft issue 2245).
//! 2. After a conflict has shown that a follower lost entries, a response that the follower sent
//!    before the loss raises its matched index again. This one is only narrowed here: a response
//!    that has passed the check can still wait inside openraft while the follower restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt as _, future};
use parking_lot::Mutex;

use crate::format::types::{AppendRequest, AppendResult};

/// The guards of one replica, by follower.
#[derive(Default)]
pub(crate) struct AppendGuards {
    term: Arc<AtomicU64>,
    log_losses: Mutex<BTreeMap<u64, Arc<AtomicU64>>>,
}

impl AppendGuards {
    /// `term` is the highest term that Raft has handed to the log. It rises before anything of a
    /// later term is committed on this replica.
    pub(crate) fn new(term: Arc<AtomicU64>) -> Self {
        Self { term, log_losses: Mutex::default() }
    }

    /// The guard that all clients of one follower share.
    pub(crate) fn of(&self, follower: u64) -> AppendGuard {
        let log_losses = Arc::clone(self.log_losses.lock().entry(follower).or_default());
        AppendGuard { term: Arc::clone(&self.term), log_losses }
    }
}

/// Guards what is sent to one follower.
pub(crate) struct AppendGuard {
    term: Arc<AtomicU64>,
    /// Conflicts: responses that found the follower without an entry that it may have acknowledged.
    log_losses: Arc<AtomicU64>,
}

impl AppendGuard {
    /// Ends `requests` before the first one that was finished after its term was over.
    pub(crate) fn while_leading<S>(
        &self,
        requests: S,
    ) -> impl Stream<Item = AppendRequest> + Unpin + use<S>
    where
        S: Stream<Item = AppendRequest> + Unpin,
    {
        let term = Arc::clone(&self.term);
        requests.take_while(move |request| {
            future::ready(term.load(Ordering::SeqCst) <= request.vote.leader_id.term)
        })
    }

    /// Notes the response to an append or a heartbeat.
    pub(crate) fn note_response(&self, response: &AppendResult) {
        if matches!(response, Err(openraft::raft::StreamAppendError::Conflict(_))) {
            self.log_losses.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// A check to make before a response is passed on: it fails once the follower has lost entries
    /// since this call.
    pub(crate) fn watch_log(&self) -> impl Fn() -> Result<(), &'static str> + use<> {
        let losses = Arc::clone(&self.log_losses);
        let before = losses.load(Ordering::SeqCst);
        move || {
            let is_intact = losses.load(Ordering::SeqCst) == before;
            is_intact.then_some(()).ok_or("the follower lost entries after this request was sent")
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use openraft::raft::StreamAppendError;

    use super::*;
    use crate::format::types::{Vote, log_id};

    #[tokio::test]
    async fn an_append_that_read_its_commit_after_the_term_ended_is_not_sent() {
        let term = Arc::new(AtomicU64::new(5));
        let guard = AppendGuards::new(Arc::clone(&term)).of(2);
        // The second commit is of an earlier term, yet only the leader of term 6 committed it.
        let requests = stream::iter([(5, log_id(3, 8)), (6, log_id(4, 9))]).map(|(now, commit)| {
            term.store(now, Ordering::SeqCst);
            AppendRequest {
                vote: Vote::new_committed(5, 1),
                prev_log_id: Some(log_id(5, 9)),
                entries: Vec::new(),
                leader_commit: Some(commit),
            }
        });
        let sent: Vec<_> = guard.while_leading(requests).map(|r| r.leader_commit).collect().await;
        assert_eq!(sent, [Some(log_id(3, 8))]);
    }

    #[test]
    fn a_log_loss_voids_earlier_responses_of_that_follower_only() {
        let guards = AppendGuards::default();
        let (earlier, of_another) = (guards.of(2).watch_log(), guards.of(3).watch_log());
        guards.of(2).note_response(&Ok(Some(log_id(1, 7))));
        assert_eq!(earlier(), Ok(()));
        guards.of(2).note_response(&Err(StreamAppendError::Conflict(log_id(1, 7))));
        assert!(earlier().is_err());
        assert_eq!((of_another(), guards.of(2).watch_log()()), (Ok(()), Ok(())));
    }
}
