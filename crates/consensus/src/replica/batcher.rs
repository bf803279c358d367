//! Lets the shards of a loaded node propose at the same moment.
//!
//! A round of Raft costs about the same whatever it carries, and rounds that begin together share frames
//! and fsyncs. So under load a write waits until most of the node's recent concurrency has arrived again,
//! and then the writes of all shards are released as one batch. The proposer bounds that wait.
//!
//! Invariant: with fewer than [`CONCURRENCY_MIN`] writes under way, or after a pause, no write waits.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::seams::Clock;

/// Writes under way at once from which on a node batches them.
const CONCURRENCY_MIN: usize = 8;
/// Commands that fill a batch whatever the concurrency: a round costs little beside them.
const COMMANDS_MAX: usize = 256;

/// One per node, shared by its proposers.
pub(crate) struct Batcher {
    state: Mutex<State>,
    /// The number of the batch that is being filled. Changed under the lock of `state`.
    filling: watch::Sender<u64>,
    delay_max: Duration,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct State {
    /// Writes that were admitted and are not answered.
    outstanding: usize,
    /// The most of them since the last release.
    peak: usize,
    /// Commands in the batch that is being filled, and how many release it.
    commands: usize,
    target: usize,
    last_arrival: Duration,
}

/// A write's place in a batch. The write counts as outstanding until this is dropped.
pub(crate) struct Ticket {
    batcher: Arc<Batcher>,
    batch: u64,
}

impl Batcher {
    /// No write waits for longer than `delay_max`.
    pub(crate) fn new(clock: Arc<dyn Clock>, delay_max: Duration) -> Self {
        Self { state: Mutex::default(), filling: watch::Sender::new(0), delay_max, clock }
    }

    /// Adds a write of so many commands to the batch that is being filled.
    pub(crate) fn admit(self: &Arc<Self>, commands: usize) -> Ticket {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let pause = now.saturating_sub(std::mem::replace(&mut state.last_arrival, now));
        if self.delay_max <= pause {
            (state.peak, state.target) = (0, 0);
        }
        state.outstanding += 1;
        state.peak = state.peak.max(state.outstanding);
        state.commands += commands;
        let batch = *self.filling.borrow();
        if state.target <= state.commands {
            self.release(&mut state);
        }
        Ticket { batcher: Arc::clone(self), batch }
    }

    fn release(&self, state: &mut State) {
        // Not all of them: some of the clients write to other nodes next.
        let expected = (state.peak * 9 / 10).min(COMMANDS_MAX);
        state.target = if state.peak < CONCURRENCY_MIN { 0 } else { expected };
        (state.peak, state.commands) = (state.outstanding, 0);
        self.filling.send_modify(|filling| *filling += 1);
    }
}

impl Ticket {
    /// Waits until the write's batch is released, and releases it after `timeout` at the latest.
    pub(crate) async fn released(&self, timeout: Duration) {
        let Self { batcher, batch } = self;
        if batch < &*batcher.filling.borrow() {
            return;
        }
        let mut filling = batcher.filling.subscribe();
        let released = async { drop(filling.wait_for(|filling| batch < filling).await) };
        if tokio::time::timeout(timeout.min(batcher.delay_max), released).await.is_err() {
            let mut state = batcher.state.lock();
            let is_filling = *batch == *batcher.filling.borrow();
            if is_filling {
                batcher.release(&mut state);
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.batcher.state.lock().outstanding -= 1;
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::Timestamp;
    use futures::FutureExt as _;

    use super::*;

    const DELAY: Duration = Duration::from_millis(20);

    #[derive(Default)]
    struct ManualClock(Mutex<Duration>);

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp(0)
        }

        fn monotonic(&self) -> Duration {
            *self.0.lock()
        }
    }

    fn is_released(ticket: &Ticket) -> bool {
        ticket.released(DELAY).now_or_never().is_some()
    }

    /// A batcher that has just answered 20 concurrent writes, and expects 18 next.
    fn loaded(delay_max: Duration) -> (Arc<Batcher>, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::default());
        let batcher = Arc::new(Batcher::new(clock.clone(), delay_max));
        let mut tickets: Vec<_> = (0..19).map(|_| batcher.admit(1)).collect();
        tickets.push(batcher.admit(COMMANDS_MAX));
        assert!(tickets.iter().all(is_released));
        (batcher, clock)
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_concurrent_writes_never_wait() {
        let batcher = Arc::new(Batcher::new(Arc::new(ManualClock::default()), DELAY));
        for _ in 0..10 {
            let tickets: Vec<_> = (1..CONCURRENCY_MIN).map(|_| batcher.admit(1)).collect();
            assert!(tickets.iter().all(is_released));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn under_load_writes_are_released_together() {
        let (batcher, _) = loaded(DELAY);
        let mut tickets: Vec<_> = (0..17).map(|_| batcher.admit(1)).collect();
        assert!(!tickets.iter().any(is_released));
        tickets.push(batcher.admit(1));
        assert!(tickets.iter().all(is_released));
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_timeout_releases_the_whole_batch() {
        let (batcher, _) = loaded(DELAY);
        let (first, second) = (batcher.admit(1), batcher.admit(1));
        assert!(!is_released(&second));
        first.released(Duration::MAX).await;
        assert!(is_released(&second));
    }

    #[tokio::test(start_paused = true)]
    async fn no_write_waits_after_a_pause_or_when_batching_is_off() {
        let (batcher, clock) = loaded(DELAY);
        *clock.0.lock() += DELAY;
        assert!(is_released(&batcher.admit(1)));
        assert!(is_released(&loaded(Duration::ZERO).0.admit(1)));
    }
}
