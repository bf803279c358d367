//! Limits the calls of each token subject on one node, by the generic cell rate algorithm.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::AccountNumber;
use lru::LruCache;
use parking_lot::Mutex;

/// How far a subject may run ahead of its rate.
const BURST: Duration = Duration::from_secs(2);
/// Subjects that are tracked, at most. The one that has been silent longest is forgotten.
const SUBJECTS_MAX: usize = 65_536;

pub(super) struct RateLimiter {
    /// 0 for no limit.
    calls_per_second: AtomicU64,
    /// When each subject's calls so far are paid for, by the monotonic clock.
    paid_at: Mutex<LruCache<(AccountNumber, Arc<str>), Duration>>,
}

impl RateLimiter {
    /// 0 means no limit.
    pub(super) fn new(calls_per_second: u64) -> Self {
        Self {
            calls_per_second: calls_per_second.into(),
            paid_at: Mutex::new(LruCache::unbounded()),
        }
    }

    /// Changes the rate. What subjects have run ahead by the old one stays.
    pub(super) fn set_rate(&self, calls_per_second: u64) {
        self.calls_per_second.store(calls_per_second, Ordering::Relaxed);
    }

    /// The time that one call costs; zero for no limit.
    fn interval(&self) -> Duration {
        let rate = u32::try_from(self.calls_per_second.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        Duration::from_secs(1).checked_div(rate).unwrap_or_default()
    }

    /// Counts `cost` calls. A call that costs more than the burst still passes when the subject is idle.
    ///
    /// # Errors
    /// How long the subject has to wait; nothing is counted then.
    pub(super) fn take(
        &self,
        (account, subject): (AccountNumber, &Arc<str>),
        cost: u32,
        now: Duration,
    ) -> Result<(), Duration> {
        let interval = self.interval();
        if interval.is_zero() || cost == 0 {
            return Ok(());
        }
        let mut subjects = self.paid_at.lock();
        if SUBJECTS_MAX < subjects.len() {
            subjects.pop_lru();
        }
        let paid_at = subjects.get_or_insert_mut((account, Arc::clone(subject)), || now);
        let ahead = paid_at.saturating_sub(now);
        if BURST <= ahead {
            return Err(ahead.saturating_sub(BURST) + interval);
        }
        *paid_at = now + ahead + interval * cost;
        Ok(())
    }

    /// Adds to the cost of a call that has passed. The subject's later calls wait for it.
    pub(super) fn charge(
        &self,
        (account, subject): (AccountNumber, &Arc<str>),
        cost: u32,
        now: Duration,
    ) {
        if let Some(paid_at) = self.paid_at.lock().get_mut(&(account, Arc::clone(subject))) {
            *paid_at = now.max(*paid_at) + self.interval() * cost;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(limiter: &RateLimiter, account: u32, subject: &str, cost: u32, now_s: u64) -> usize {
        let (subject, now) = (Arc::from(subject), Duration::from_secs(now_s));
        let take = |_: &u32| limiter.take((AccountNumber(account), &subject), cost, now).is_ok();
        (0..1_000).filter(take).count()
    }

    #[test]
    fn a_subject_gets_a_burst_and_then_its_rate_and_others_are_not_affected() {
        let limiter = RateLimiter::new(10);
        assert_eq!(passed(&limiter, 1, "phone", 1, 100), 20);
        assert_eq!(passed(&limiter, 1, "phone", 1, 101), 10);
        assert_eq!(passed(&limiter, 1, "tablet", 10, 101), 2);
        assert_eq!(passed(&limiter, 2, "phone", 1, 101), 20);
        assert_eq!(passed(&limiter, 1, "phone", 1, 200), 20);
        limiter.charge((AccountNumber(1), &Arc::from("phone")), 1_000, Duration::from_secs(200));
        assert_eq!(passed(&limiter, 1, "phone", 1, 299), 0);
        assert_eq!(passed(&limiter, 1, "phone", 1, 301), 10);
        assert_eq!(passed(&RateLimiter::new(0), 1, "phone", 1, 0), 1_000);
    }

    #[test]
    fn a_call_passes_after_the_wait_that_was_named() {
        let (limiter, subject) = (RateLimiter::new(1), Arc::from("phone"));
        let take = |now| limiter.take((AccountNumber(1), &subject), 10, now);
        take(Duration::ZERO).unwrap();
        take(take(Duration::ZERO).unwrap_err()).unwrap();
    }
}
