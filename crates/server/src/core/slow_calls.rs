//! Logs slow calls, a few each second, with the shard that each waited for longest.

use std::cell::Cell;
use std::time::Duration;

use anchorhold_model::{AccountNumber, ShardId};
use anchorhold_proto::Reason;
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

/// Under overload every call is slow.
const LINES_PER_SECOND_MAX: u32 = 10;

/// The longest request of a call, and its shard.
type Slowest = Cell<Option<(Duration, ShardId)>>;

tokio::task_local! {
    static SLOWEST: Slowest;
}

/// Lets the requests that `work` makes of shards be noted. The result's `take_value` has the longest.
pub(crate) fn with_slowest_shard<Work: Future>(work: Work) -> TaskLocalFuture<Slowest, Work> {
    SLOWEST.scope(Cell::new(None), work)
}

/// Notes a request to a shard, if it is part of a client's call.
pub(crate) fn note_request(shard: ShardId, took: Duration) {
    let _ = SLOWEST.try_with(|slowest| slowest.set(slowest.get().max(Some((took, shard)))));
}

/// One slow call.
pub(crate) struct SlowCall<'a> {
    pub(crate) method: &'static str,
    pub(crate) account: AccountNumber,
    pub(crate) account_name: &'a str,
    /// The longest request to a shard, if there was one.
    pub(crate) slowest: Option<(Duration, ShardId)>,
    pub(crate) took: Duration,
    pub(crate) failure: Option<Reason>,
}

/// The log of one node.
#[derive(Default)]
pub(crate) struct SlowCalls(Mutex<Throttle>);

#[derive(Default)]
struct Throttle {
    second: u64,
    lines: u32,
    /// Calls that were not logged since the last line.
    skipped: u64,
}

impl SlowCalls {
    pub(crate) fn log(&self, call: &SlowCall<'_>, now: Duration) {
        let Some(skipped) = self.0.lock().pass(now) else { return };
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        tracing::warn!(
            method = call.method,
            account = call.account_name,
            account_number = call.account.0,
            shard = call.slowest.map(|(_, shard)| tracing::field::display(shard)),
            shard_ms = call.slowest.map(|(took, _)| ms(took)),
            took_ms = ms(call.took),
            result = call.failure.map_or("OK", |reason| reason.as_str()),
            skipped,
            "slow call"
        );
    }
}

impl Throttle {
    /// How many calls were skipped before this one; `None` if it is skipped too.
    fn pass(&mut self, now: Duration) -> Option<u64> {
        if self.second < now.as_secs() {
            (self.second, self.lines) = (now.as_secs(), 0);
        }
        if self.lines == LINES_PER_SECOND_MAX {
            self.skipped += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn ten_calls_a_second_are_logged_and_the_next_line_counts_the_rest() {
        let mut throttle = Throttle::default();
        assert_eq!((0..25).filter_map(|_| throttle.pass(Duration::ZERO)).count(), 10);
        assert_eq!([(); 2].map(|()| throttle.pass(Duration::from_secs(1))), [Some(15), Some(0)]);
    }

    #[tokio::test]
    async fn a_call_keeps_the_shard_of_its_longest_request() {
        let note = |(shard, took_s)| note_request(ShardId(shard), Duration::from_secs(took_s));
        note((9, 9));
        let mut work = pin!(with_slowest_shard(async { [(1, 1), (2, 3), (3, 2)].map(note) }));
        work.as_mut().await;
        assert_eq!(work.take_value().unwrap().get(), Some((Duration::from_secs(3), ShardId(2))));
    }
}
