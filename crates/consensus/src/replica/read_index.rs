//! Read rounds: when may a read be served from what is applied?
//!
//! The leader confirms with a quorum that it still leads (ReadIndex) and gives the index that must
//! be applied. Reads that arrived before a round starts share it; later ones wait for the next
//! one. A follower asks the leader. No lease is trusted: an election overrides it, and
//! no clock may decide what is true.
//!
//! Not here: the cheaper confirmation that reads try first (`read_quorum`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::replica::{NodeParts, Raft};
use crate::seams::Clock;

/// Longest round: a heartbeat takes far less, and who waits may ask again.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a round confirmed nothing.
#[derive(Clone, Debug)]
pub(crate) enum RoundFailure {
    /// This replica does not lead.
    NotLeader,
    /// No quorum answered.
    NoQuorum,
    /// The replica has stopped.
    Stopped(String),
}

pub(super) type RoundResult = Result<u64, RoundFailure>;

/// Read rounds of one replica that wait for heartbeats. Nothing of its group is held back meanwhile.
#[derive(Default)]
pub(crate) struct RoundsUnderWay {
    count: AtomicU64,
    begun: Notify,
}

impl RoundsUnderWay {
    pub(crate) fn begin(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.begun.notify_waiters();
    }

    pub(crate) fn end(&self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether a round waits.
    pub(crate) fn is_any(&self) -> bool {
        self.count.load(Ordering::SeqCst) != 0
    }

    /// Ends when a round begins after this call.
    pub(crate) fn begun(&self) -> Notified<'_> {
        self.begun.notified()
    }
}

/// Runs the rounds of one replica while it leads.
pub(crate) struct ReadRounds {
    waiting: mpsc::UnboundedSender<oneshot::Sender<RoundResult>>,
    has_failed: Arc<AtomicBool>,
}

impl ReadRounds {
    pub(crate) fn start(raft: Raft, under_way: Arc<RoundsUnderWay>, parts: &NodeParts) -> Self {
        let has_failed = Arc::new(AtomicBool::new(false));
        let (failed, fitness) = (Arc::clone(&has_failed), Arc::clone(&parts.fitness));
        let heartbeat = Duration::from_millis(parts.config.heartbeat_ms);
        let (waiting, mut queue) = mpsc::unbounded_channel::<oneshot::Sender<RoundResult>>();
        tokio::spawn(async move {
            let mut round = Vec::new();
            while 0 < queue.recv_many(&mut round, usize::MAX).await {
                under_way.begin();
                let slack = fitness.slack();
                let timeout = ROUND_TIMEOUT + slack;
                let result = tokio::select! {
                    biased;
                    result = run_round(&raft, timeout) => result,
                    _ = tokio::time::timeout(timeout, repeat_heartbeat(&raft, heartbeat + slack)) => {
                        Err(RoundFailure::NoQuorum)
                    }
                };
                failed.store(matches!(result, Err(RoundFailure::NoQuorum)), Ordering::Relaxed);
                under_way.end();
                for waiting in round.drain(..) {
                    drop(waiting.send(result.clone()));
                }
            }
        });
        Self { waiting, has_failed }
    }

    /// Whether no quorum has answered the last round.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn forget_failure(&self) {
        self.has_failed.store(false, Ordering::Relaxed);
    }

    /// Has a round run without waiting for it. Its heartbeats carry the commit index.
    pub(crate) fn request(&self) {
        drop(self.waiting.send(oneshot::channel().0));
    }

    /// An index that makes a read linearizable once it is applied.
    pub(crate) async fn confirm(&self) -> RoundResult {
        let (sender, receiver) = oneshot::channel();
        let stopped = || RoundFailure::Stopped("it has ended".into());
        self.waiting.send(sender).map_err(|_| stopped())?;
        receiver.await.unwrap_or_else(|_| Err(stopped()))
    }
}

/// Sends the heartbeats of a round again, at growing intervals: a link may have been down. Never ends.
async fn repeat_heartbeat(raft: &Raft, mut interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        drop(raft.trigger().heartbeat().await);
        interval *= 2;
    }
}

async fn run_round(raft: &Raft, timeout: Duration) -> RoundResult {
    // By default openraft would keep the read for as long as its lease.
    let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
    match raft.get_read_linearizer(option).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
            Err(RoundFailure::NotLeader)
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(RoundFailure::NoQuorum)
        }
        Err(RaftError::Fatal(fatal)) => Err(RoundFailure::Stopped(fatal.to_string())),
    }
}

/// The newest confirmed index, and when it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Confirmed {
    /// Monotonic time just before the leader was asked.
    pub(crate) asked: Duration,
    /// Everything acknowledged before `asked` is at or below this index.
    pub(crate) index: u64,
}

/// Remembers the newest confirmation, for reads that may be stale.
pub(crate) struct Freshness {
    clock: Arc<dyn Clock>,
    newest: Mutex<Option<Confirmed>>,
}

impl Freshness {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, newest: Mutex::new(None) }
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(crate) fn note(&self, confirmed: Confirmed) {
        let mut newest = self.newest.lock();
        if newest.is_none_or(|newest| newest.asked < confirmed.asked) {
            *newest = Some(confirmed);
        }
    }

    /// The newest confirmation whose index lies below `applied_end`.
    pub(crate) fn newest(&self, applied_end: u64) -> Option<Confirmed> {
        (*self.newest.lock()).filter(|confirmed| confirmed.index < applied_end)
    }
}
