//! How fast a node does what nobody waits for: whoever rebuilds many shards at once must leave the
//! network, the disk and the processors to those who write.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::seams::Clock;

/// A rate that all transfers of a node share, each piece taking its turn.
pub(crate) struct Pace {
    bytes_per_second_max: u64,
    /// When everything that has had its turn is through.
    free_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second_max: u64) -> Self {
        Self { bytes_per_second_max: bytes_per_second_max.max(1), free_at: Mutex::default() }
    }

    /// Waits until so many bytes may be sent. Whoever gives up before that gives the turn back: it would
    /// keep the others waiting for nothing.
    pub(crate) async fn take(&self, bytes: u64) {
        let begin = self.turn(Instant::now(), bytes);
        let turn = Turn { pace: self, time: self.time_for(bytes) };
        tokio::time::sleep_until(begin).await;
        // It has come: from now on it is used, whatever becomes of the bytes.
        std::mem::forget(turn);
    }

    /// When so many bytes may be sent that are there now.
    fn turn(&self, now: Instant, bytes: u64) -> Instant {
        let mut free_at = self.free_at.lock();
        let begin = free_at.map_or(now, |at| at.max(now));
        *free_at = Some(begin + self.time_for(bytes));
        begin
    }

    /// How long so many bytes take.
    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second_max)
    }
}

/// A turn that is waited for. If nobody does any more, who comes next has its time; whoever waits behind
/// it goes on waiting for the same moment.
struct Turn<'p> {
    pace: &'p Pace,
    time: Duration,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut free_at = self.pace.free_at.lock();
        *free_at = free_at.and_then(|at| at.checked_sub(self.time));
    }
}

/// Longest rest after one piece, which may have waited for a disk: a shard must be whole again in time.
const REST_MAX: Duration = Duration::from_millis(50);

/// The turns of a node's bulk work: one at a time, with rests, so that all of it together takes a part
/// of one processor. On a busy machine a piece takes longer, and so does the rest after it.
pub(crate) struct Bulk {
    clock: Arc<dyn Clock>,
    /// Rests are so many times as long as the work.
    rests: u32,
    turns: Arc<Semaphore>,
    /// One permit for each async thread. See [`Self::yield_in_line`].
    line: Semaphore,
    /// Held while a snapshot is built for a new replica. A rebuild asks for several at once, and their
    /// threads would leave the async threads too little CPU time.
    pub(crate) initial_snapshot: tokio::sync::Mutex<()>,
}

impl Bulk {
    /// `rests`: how many times as long as it has worked whoever has a turn rests.
    pub(crate) fn new(clock: Arc<dyn Clock>, rests: u32) -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self {
            clock,
            rests,
            turns: Arc::new(Semaphore::new(1)),
            line: Semaphore::new(threads),
            initial_snapshot: tokio::sync::Mutex::new(()),
        }
    }

    /// Lets all other tasks run before the caller takes an async thread for some milliseconds. Callers
    /// pass one after another: if they all just yielded, a request would wait for each of them.
    pub(crate) async fn yield_in_line(&self) {
        let _permit = self.line.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Waits for a turn.
    pub(crate) async fn turn(&self) -> BulkTurn {
        // Nobody closes it.
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok();
        BulkTurn { _turn: turn, ..self.out_of_turn() }
    }

    /// Rests as in a turn, for who holds a lock and so cannot wait for one.
    pub(crate) fn out_of_turn(&self) -> BulkTurn {
        let clock = Arc::clone(&self.clock);
        BulkTurn { since: clock.monotonic(), clock, rests: self.rests, _turn: None }
    }
}

/// The turn of one who does bulk work, until this is dropped.
pub(crate) struct BulkTurn {
    clock: Arc<dyn Clock>,
    rests: u32,
    since: Duration,
    _turn: Option<OwnedSemaphorePermit>,
}

impl BulkTurn {
    /// Rests after a piece of a few milliseconds. Blocks the thread, which must be of
    /// [`Offload::spawn`](crate::seams::Offload::spawn).
    pub(crate) fn rest(&mut self) {
        let worked = self.clock.monotonic().saturating_sub(self.since);
        // None in simulated time, which stands still meanwhile.
        std::thread::sleep(rest_after(worked, self.rests));
        self.since = self.clock.monotonic();
    }
}

fn rest_after(worked: Duration, rests: u32) -> Duration {
    worked.saturating_mul(rests).min(REST_MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_rest_is_as_long_as_the_work_so_many_times_and_ends() {
        let ms = Duration::from_millis;
        assert_eq!(rest_after(ms(10), 2), ms(20));
        assert_eq!(rest_after(ms(10_000), 2), REST_MAX);
        assert_eq!(rest_after(ms(10), 0), ms(0));
    }

    #[test]
    fn pieces_take_turns_and_a_rest_is_not_saved_up() {
        let (pace, begun) = (Pace::new(1_000), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        // Of two transfers at once.
        let turns: Vec<Instant> = (0..4).map(|_| pace.turn(at(0), 500)).collect();
        assert_eq!(turns, [0, 500, 1_000, 1_500].map(at));
        assert_eq!(pace.turn(at(1_900), 500), at(2_000));
        assert_eq!(pace.turn(at(60_000), 500), at(60_000));
        assert_eq!(pace.turn(at(60_000), 500), at(60_500));
    }

    #[tokio::test]
    async fn a_turn_that_is_given_up_is_the_next_ones() {
        let (pace, begun) = (Pace::new(1_000), Instant::now());
        let hour = Duration::from_secs(3_600);
        // Somebody sends for an hour, and nobody else has a turn before that.
        assert_eq!(pace.turn(begun, 3_600_000), begun);
        for _ in 0..1_000 {
            assert!(pace.take(500).now_or_never().is_none());
        }
        assert_eq!(pace.turn(begun, 500), begun + hour);
    }
}
