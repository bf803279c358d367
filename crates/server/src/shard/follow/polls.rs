//! Shares one poll among the watches at the same position, and wakes only those that a change concerns.
//!
//! So the cost of idle watches grows with their shards, not with their number. The poll goes on for the watches
//! that it did not wake, and tells them its position within [`PROGRESS_TIME`], so their tokens advance.
//!
//! Invariant: no batch is passed over for a watch whose interest holds for one of its changes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::{Change, Cursor, Polled, poll};
use crate::core::Core;

/// How long a watch's position may lag behind changes that do not concern it.
const PROGRESS_TIME: Duration = Duration::from_secs(1);
/// A larger batch wakes every watch, so that many tasks share the filtering.
pub(crate) const FILTERED_CHANGES_MAX: usize = 64;

/// Whether a change may give a watch an event.
pub(crate) type Interest = Arc<dyn Fn(&Change) -> bool + Send + Sync>;

/// The polls of this node.
pub(crate) struct Polls {
    core: Arc<Core>,
    open: Mutex<BTreeMap<Cursor, Poll>>,
}

struct Poll {
    /// Each waiting watch holds a receiver, so this closes when none is left.
    alive: watch::Sender<()>,
    waiters: Vec<Waiter>,
}

struct Waiter {
    /// `None` wants every batch.
    interest: Option<Interest>,
    /// Whether the poll has moved on from the watch's own position.
    lags: bool,
    reply: oneshot::Sender<Polled>,
}

impl Polls {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core, open: Mutex::default() }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Waits for what comes after a cursor, however long that takes. Batches without a change of interest may
    /// be passed over. Dropping it loses nothing.
    pub(crate) async fn next(
        self: Arc<Self>,
        cursor: Cursor,
        interest: Option<Interest>,
    ) -> Polled {
        loop {
            let (reply, result) = oneshot::channel();
            let _alive =
                self.join(cursor, Waiter { interest: interest.clone(), lags: false, reply });
            // A poll that was just abandoned ends without a result.
            if let Ok(polled) = result.await {
                return polled;
            }
        }
    }

    fn join(self: &Arc<Self>, cursor: Cursor, waiter: Waiter) -> watch::Receiver<()> {
        let mut open = self.open.lock();
        if let Some(Poll { alive, waiters }) = open.get_mut(&cursor) {
            if waiters.len() == waiters.capacity() {
                waiters.retain(|waiter| !waiter.reply.is_closed());
            }
            waiters.push(waiter);
            return alive.subscribe();
        }
        let (alive, receiver) = watch::channel(());
        open.insert(cursor, Poll { alive: alive.clone(), waiters: vec![waiter] });
        tokio::spawn(Arc::clone(self).run(cursor, alive));
        receiver
    }

    /// Polls from one position after another, while a watch is left that no change concerns.
    async fn run(self: Arc<Self>, mut cursor: Cursor, alive: watch::Sender<()>) {
        let mut progress_at = None;
        loop {
            let now = self.core.clock.monotonic();
            let left = progress_at.map(|at: Duration| at.saturating_sub(now));
            let polled = tokio::select! {
                biased;
                () = alive.closed() => None,
                () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => {
                    Some(Polled::Reached(cursor.1))
                }
                polled = poll(&self.core, cursor) => Some(polled),
            };
            let waiters = self.open.lock().remove(&cursor).map(|poll| poll.waiters);
            let (Some(polled), Some(mut waiters)) = (polled, waiters) else { return };
            let Polled::Batch(batch) = &polled else {
                // An error is of this position, so a watch that lags moves here first.
                let result = |lags| if lags { Polled::Reached(cursor.1) } else { polled.clone() };
                return waiters.into_iter().for_each(|it| drop(it.reply.send(result(it.lags))));
            };
            let is_due = progress_at.is_some_and(|at| at <= self.core.clock.monotonic());
            let changes = batch.changes().filter(|it| !is_due && it.len() <= FILTERED_CHANGES_MAX);
            let mut unconcerned =
                changes.map_or_else(Vec::new, |it| take_unconcerned(&mut waiters, it));
            cursor.1 = batch.reached();
            // Before the others wake, so that they join this poll again.
            let goes_on = match self.open.lock().entry(cursor) {
                Entry::Vacant(entry) if !unconcerned.is_empty() => {
                    entry.insert(Poll {
                        alive: alive.clone(),
                        waiters: std::mem::take(&mut unconcerned),
                    });
                    true
                }
                Entry::Vacant(_) | Entry::Occupied(_) => false,
            };
            waiters
                .into_iter()
                .chain(unconcerned)
                .for_each(|it| drop(it.reply.send(polled.clone())));
            if !goes_on {
                return;
            }
            progress_at.get_or_insert_with(|| self.core.clock.monotonic() + PROGRESS_TIME);
        }
    }
}

fn take_unconcerned(waiters: &mut Vec<Waiter>, changes: &[Change]) -> Vec<Waiter> {
    let is_unconcerned = |waiter: &mut Waiter| {
        waiter.interest.as_ref().is_some_and(|interest| !changes.iter().any(&**interest))
    };
    waiters.extract_if(.., is_unconcerned).map(|waiter| Waiter { lags: true, ..waiter }).collect()
}
