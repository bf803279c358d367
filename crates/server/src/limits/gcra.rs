//! Limits a rate for each key, by the generic cell rate algorithm.

use std::hash::Hash;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;

/// Keys that are tracked, at most. The one that has been silent longest is forgotten.
const KEYS_MAX: usize = 65_536;

/// A rate is in calls a second, and 0 means no limit. Times are of the monotonic clock.
pub(crate) struct Gcra<Key> {
    /// How far a key may run ahead of its rate.
    burst: Duration,
    /// When each key's calls so far are paid for.
    paid_at: Mutex<LruCache<Key, Duration>>,
}

impl<Key: Hash + Eq> Gcra<Key> {
    pub(crate) fn with_burst(burst: Duration) -> Self {
        Self { burst, paid_at: Mutex::new(LruCache::unbounded()) }
    }

    /// Counts `cost` calls. A call that costs more than the burst still passes when the key is idle.
    ///
    /// # Errors
    /// How long the key has to wait; nothing is counted then.
    pub(crate) fn take(
        &self,
        key: Key,
        rate: u64,
        cost: u32,
        now: Duration,
    ) -> Result<(), Duration> {
        let interval = interval(rate);
        if interval.is_zero() || cost == 0 {
            return Ok(());
        }
        let mut keys = self.paid_at.lock();
        if KEYS_MAX < keys.len() {
            keys.pop_lru();
        }
        let paid_at = keys.get_or_insert_mut(key, || now);
        let ahead = paid_at.saturating_sub(now);
        if self.burst < ahead + interval {
            return Err((ahead + interval).saturating_sub(self.burst));
        }
        *paid_at = now + ahead + interval * cost;
        Ok(())
    }

    /// Adds to the cost of a call that has passed. The key's later calls wait for it.
    pub(crate) fn charge(&self, key: &Key, rate: u64, cost: u32, now: Duration) {
        if let Some(paid_at) = self.paid_at.lock().get_mut(key) {
            *paid_at = now.max(*paid_at) + interval(rate) * cost;
        }
    }
}

/// The time that one call costs; zero for no limit.
fn interval(rate: u64) -> Duration {
    let rate = u32::try_from(rate).unwrap_or(u32::MAX);
    Duration::from_secs(1).checked_div(rate).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_gets_a_burst_and_then_its_rate_and_others_are_not_affected() {
        let limiter = Gcra::with_burst(Duration::from_secs(2));
        let passed = |key, rate, cost, now_s| {
            let now = Duration::from_secs(now_s);
            (0..1_000).filter(|_| limiter.take(key, rate, cost, now).is_ok()).count()
        };
        assert_eq!(passed("phone", 10, 1, 100), 20);
        assert_eq!(passed("phone", 10, 1, 101), 10);
        assert_eq!(passed("tablet", 10, 10, 101), 2);
        assert_eq!(passed("phone", 10, 1, 200), 20);
        limiter.charge(&"phone", 10, 1_000, Duration::from_secs(200));
        assert_eq!(passed("phone", 10, 1, 299), 0);
        assert_eq!(passed("phone", 10, 1, 301), 10);
        assert_eq!(passed("phone", 0, 1, 301), 1_000);
    }

    #[test]
    fn a_call_passes_after_the_wait_that_was_named() {
        for (rate, cost, wait_ms) in [(1, 10, 10_000), (10, 10, 100)] {
            let limiter = Gcra::with_burst(Duration::from_secs(1));
            let take = |now| limiter.take((), rate, cost, now);
            take(Duration::ZERO).unwrap();
            assert_eq!(take(Duration::ZERO), Err(Duration::from_millis(wait_ms)));
            take(Duration::from_millis(wait_ms)).unwrap();
        }
    }
}
