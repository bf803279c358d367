//! Fetches feature maps one at a time unless the client's link is known to be fast.
//!
//! A node sends a map at once. Several of them would fill a slow link's buffers, and the last would
//! show no sign of life until all others had arrived. The link is the client's, so all nodes count
//! together. A call waits only behind one that makes progress.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout_at};

use crate::RetryConfig;
use crate::transfer::Transfer;

/// The feature maps that a client is fetching.
pub(crate) struct Downloads {
    /// A map that takes longer than this shows a slow link.
    slow_after: Duration,
    stall_time: Duration,
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// As the last map showed; `None` before the first.
    is_slow: Option<bool>,
    /// When a part of a map last arrived over a link that is not known to be fast.
    moved_at: Option<Instant>,
}

impl Downloads {
    pub(crate) fn new(config: &RetryConfig) -> Self {
        Self {
            slow_after: config.keepalive / 2,
            stall_time: config.keepalive.saturating_mul(2),
            turn: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        }
    }

    /// Whether the last map was slow. Then a second copy of the next one would only hinder the first.
    pub(crate) fn is_slow(&self) -> bool {
        self.state.lock().is_slow == Some(true)
    }

    /// When a map that may hold up other calls last made progress.
    pub(crate) fn moved_at(&self) -> Option<Instant> {
        self.state.lock().moved_at
    }

    /// Notes a part of a map whose response began at `begun`.
    pub(crate) fn note_part(&self, begun: Instant) {
        let mut state = self.state.lock();
        if self.slow_after < begun.elapsed() {
            state.is_slow = Some(true);
        }
        if state.is_slow != Some(false) {
            state.moved_at = Some(Instant::now());
        }
    }

    /// Notes a whole map that was asked for at `begun`.
    pub(crate) fn note_complete(&self, begun: Instant) {
        self.state.lock().is_slow = Some(self.slow_after < begun.elapsed());
    }

    /// Waits until a map may be fetched. The wait behind a map that moves is added to the call's time.
    pub(crate) async fn turn(&self, transfer: &Transfer) -> Option<MutexGuard<'_, ()>> {
        let is_fast = || self.state.lock().is_slow == Some(false);
        if is_fast() {
            return None;
        }
        let begun = Instant::now();
        let mut turn = std::pin::pin!(self.turn.lock());
        let mut limit = begun + self.slow_after.min(transfer.end().duration_since(begun) / 4);
        let turn = loop {
            if let Ok(turn) = timeout_at(limit, &mut turn).await {
                break Some(turn);
            }
            match self.moved_at().map(|at| transfer.after(at, self.stall_time)) {
                Some(later) if limit < later => limit = later,
                Some(_) | None => break None,
            }
        };
        if self.moved_at().is_some_and(|at| begun <= at) {
            transfer.extend(begun.elapsed());
        }
        turn.filter(|_| !is_fast())
    }
}
