//! How often each shard on this node is asked, smoothed, and for which keys.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::{Key, KeyRange, ShardId};
use parking_lot::Mutex;

/// Shortest time over which requests are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// Keys that are kept of a shard's last requests: enough for a median that is off by 3 % of them.
const KEYS_MAX: usize = 256;
/// Once there are as many, the key of one request in this many is kept.
const REQUESTS_PER_KEY: u64 = 64;
/// 2^64 by the golden ratio: the high bits of its multiples are spread evenly.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Counts requests by shard.
#[derive(Default)]
pub struct LoadMeter {
    shards: Mutex<BTreeMap<ShardId, Meter>>,
}

#[derive(Default)]
struct Meter {
    count: u64,
    since: Duration,
    per_second: u64,
    /// Requests until the next one whose key is wanted.
    skip: u64,
    keys: VecDeque<Key>,
}

impl LoadMeter {
    /// Counts a request of a shard. Says whether its key should be [noted](Self::note).
    pub fn count(&self, shard: ShardId) -> bool {
        let mut shards = self.shards.lock();
        let meter = shards.entry(shard).or_default();
        meter.count += 1;
        let is_wanted = meter.skip == 0;
        if is_wanted && meter.keys.len() == KEYS_MAX {
            // By turns of its own: clients that ask in turns would be met at the same one each time.
            let turn =
                meter.count.wrapping_mul(GOLDEN_RATIO) >> (u64::BITS - REQUESTS_PER_KEY.ilog2());
            meter.skip = REQUESTS_PER_KEY / 2 + turn;
        }
        meter.skip = meter.skip.saturating_sub(1);
        is_wanted
    }

    /// Requests per second of late: each second counts half as much as the one after it.
    pub fn rate(&self, clock: &dyn Clock, shard: ShardId) -> u64 {
        let now = clock.monotonic();
        let mut shards = self.shards.lock();
        let Some(meter) = shards.get_mut(&shard) else { return 0 };
        let passed = now.saturating_sub(meter.since);
        if WINDOW <= passed {
            let millis = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX).max(1);
            let fresh = meter.count.saturating_mul(1_000) / millis;
            meter.per_second = (meter.per_second + fresh) / 2;
            (meter.count, meter.since) = (0, now);
        }
        meter.per_second
    }

    /// Takes in what a request was for.
    pub fn note(&self, shard: ShardId, key: Key) {
        if let Some(meter) = self.shards.lock().get_mut(&shard) {
            if meter.keys.len() == KEYS_MAX {
                meter.keys.pop_front();
            }
            meter.keys.push_back(key);
        }
    }

    /// What some of a shard's last requests were for, as far as it lies in a range, in order.
    pub fn keys(&self, shard: ShardId, range: &KeyRange) -> Vec<Key> {
        let shards = self.shards.lock();
        let keys = shards.get(&shard).into_iter().flat_map(|meter| &meter.keys);
        let mut keys: Vec<Key> = keys.filter(|key| range.contains(**key)).copied().collect();
        keys.sort_unstable();
        keys
    }

    /// Forgets all shards but those that are here.
    pub fn retain(&self, is_here: impl Fn(ShardId) -> bool) {
        self.shards.lock().retain(|shard, _| is_here(*shard));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use anchorhold_model::Timestamp;

    use super::*;

    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp(0)
        }

        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn the_rate_follows_the_requests_and_falls_when_they_stop() {
        let (meter, clock, shard) = (LoadMeter::default(), ManualClock::default(), ShardId(4));
        assert_eq!(meter.rate(&clock, shard), 0);
        let mut rates = Vec::new();
        for second in 1..=10 {
            clock.0.store(second * 1_000, Ordering::Relaxed);
            for _ in 0..if second <= 6 { 100 } else { 0 } {
                meter.count(shard);
            }
            rates.push(meter.rate(&clock, shard));
        }
        assert!(rates[..6].is_sorted() && 90 <= rates[5], "{rates:?}");
        assert!(rates[6..].windows(2).all(|pair| pair[1] < pair[0]), "{rates:?}");
        assert_eq!(meter.rate(&clock, shard), rates[9], "within a second nothing is counted anew");
    }

    #[test]
    fn the_keys_are_those_of_the_last_requests_in_their_shares() {
        let (meter, shard) = (LoadMeter::default(), ShardId(4));
        let ask = |requests: u128, key: &dyn Fn(u128) -> u128| {
            for request in 0..requests {
                if meter.count(shard) {
                    meter.note(shard, Key(key(request)));
                }
            }
        };
        ask(10, &|request| 10 - request);
        let range = KeyRange { start: Key(3), end: Some(Key(6)) };
        assert_eq!(meter.keys(shard, &range), [Key(3), Key(4), Key(5)]);
        // Two clients by turns, one in four requests for a high key.
        ask(100_000, &|request| if request.is_multiple_of(4) { 1_000 + request } else { 100 });
        let keys = meter.keys(shard, &KeyRange::FULL);
        assert_eq!((keys.len(), keys[0]), (KEYS_MAX, Key(100)));
        let high = keys.iter().filter(|key| Key(1_000) <= **key).count();
        assert!((KEYS_MAX / 8..=KEYS_MAX * 3 / 8).contains(&high), "{high}");
        assert!(keys.iter().all(|key| *key == Key(100) || Key(70_000) < *key), "old ones are gone");
        meter.retain(|other| other != shard);
        assert!(meter.keys(shard, &KeyRange::FULL).is_empty());
    }
}
