//! Adapts the cost of the calls that a node works on at once to how long they take.
//!
//! There is no timer: the first call that begins or ends after an interval closes it.

use std::time::Duration;

use crate::config::Limits;

const INTERVAL: Duration = Duration::from_millis(100);
/// Enough to fill Raft's batches. Calls that are slow below it are not slow because of their number.
const LIMIT_MIN: usize = 128;
/// The limit of a node that has little to do, at least.
const LIMIT_START: usize = 512;

/// The limit, and what was seen in the current interval.
pub(super) struct AdaptiveLimit {
    limit: usize,
    limit_max: usize,
    latency_target: Duration,
    /// The cost of the open calls.
    open: usize,
    /// When a call last ended, or the first of the open ones began.
    progress_at: Duration,
    interval: Interval,
}

#[derive(Default)]
struct Interval {
    begun: Duration,
    open_max: usize,
    /// The cost of the calls that ended, and of those among them that missed the latency target.
    ended: usize,
    slow: usize,
}

impl AdaptiveLimit {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            limit: LIMIT_START,
            limit_max: limits.requests_max,
            latency_target: Duration::from_millis(limits.latency_target_ms),
            open: 0,
            progress_at: Duration::ZERO,
            interval: Interval::default(),
        }
    }

    /// Follows the settings, which may change while the node runs.
    pub(super) fn configure(&mut self, limits: &Limits) {
        self.limit_max = limits.requests_max;
        self.latency_target = Duration::from_millis(limits.latency_target_ms);
    }

    pub(super) fn get(&self) -> usize {
        self.limit.min(self.limit_max)
    }

    pub(super) fn is_reached(&self) -> bool {
        self.get() <= self.open
    }

    pub(super) fn begin(&mut self, cost: usize, now: Duration) {
        if self.open == 0 {
            self.progress_at = now;
        }
        self.open += cost;
        self.interval.open_max = self.interval.open_max.max(self.open);
    }

    pub(super) fn end(&mut self, cost: usize, took: Duration, now: Duration) {
        self.open -= cost;
        self.progress_at = now;
        self.interval.ended += cost;
        if self.latency_target < took {
            self.interval.slow += cost;
        }
    }

    /// Sets the limit anew if an interval is over.
    pub(super) fn adapt(&mut self, now: Duration) {
        let Interval { begun, open_max, ended, slow } = self.interval;
        if now < begun + INTERVAL {
            return;
        }
        let (limit, without_progress) = (self.get(), now.saturating_sub(self.progress_at));
        let is_idle = self.open == 0 && self.latency_target < without_progress;
        let is_stalled = self.open != 0 && self.latency_target < without_progress;
        if is_idle || open_max < LIMIT_MIN {
            self.limit = limit.max(LIMIT_START);
        } else if is_stalled || ended < 2 * slow {
            self.limit = (limit - limit / 4).max(LIMIT_MIN);
        } else if 0 < ended && limit <= open_max {
            self.limit = limit + limit / 20;
        }
        self.interval = Interval { begun: now, open_max: self.open, ended: 0, slow: 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(250);
    const SLOW: Duration = Duration::from_millis(251);

    struct Node {
        limit: AdaptiveLimit,
        now: Duration,
    }

    impl Node {
        fn new(requests_max: usize) -> Self {
            let limit = AdaptiveLimit::new(&Limits { requests_max, ..Limits::default() });
            Self { limit, now: Duration::ZERO }
        }

        /// The limit after an interval with these calls, each a cost and a latency.
        fn after(&mut self, calls: &[(usize, Duration)]) -> usize {
            calls.iter().for_each(|(cost, _)| self.limit.begin(*cost, self.now));
            self.now += INTERVAL;
            calls.iter().for_each(|(cost, took)| self.limit.end(*cost, *took, self.now));
            self.limit.adapt(self.now);
            self.limit.get()
        }
    }

    #[test]
    fn the_limit_rises_only_while_it_is_reached_and_up_to_its_bound() {
        let mut node = Node::new(580);
        assert_eq!(node.after(&[(511, FAST)]), 512);
        assert_eq!([(); 4].map(|()| node.after(&[(600, FAST)])), [537, 563, 580, 580]);
        assert_eq!(node.after(&[(600, SLOW)]), 435);
    }

    #[test]
    fn the_limit_falls_while_the_median_by_cost_misses_the_target() {
        let mut node = Node::new(8_192);
        assert_eq!(node.after(&[(100, SLOW), (100, FAST)]), 512);
        let mostly_slow = [(200, SLOW), (1, FAST), (1, FAST)];
        assert_eq!([(); 6].map(|()| node.after(&mostly_slow)), [384, 288, 216, 162, 128, 128]);
    }

    #[test]
    fn the_limit_falls_once_no_call_has_ended_for_longer_than_the_target() {
        let mut node = Node::new(8_192);
        node.limit.begin(512, node.now);
        assert_eq!([(); 4].map(|()| node.after(&[])), [512, 512, 384, 288]);
    }

    #[test]
    fn a_few_slow_calls_or_an_overload_that_is_over_do_not_hold_the_limit_down() {
        let mut node = Node::new(8_192);
        assert_eq!(node.after(&[(127, SLOW)]), 512);
        assert_eq!(node.after(&[(512, SLOW)]), 384);
        node.limit.begin(400, node.now);
        node.limit.end(400, SLOW, node.now);
        node.limit.adapt(node.now + Duration::from_secs(1));
        assert_eq!(node.limit.get(), 512);
    }

    #[test]
    fn a_bound_below_the_least_limit_holds() {
        let mut node = Node::new(8);
        assert_eq!([node.after(&[(200, SLOW)]), node.after(&[(8, FAST)])], [8, 8]);
    }
}
