//! Adapts the cost of the calls that a node works on at once to how long they take.
//!
//! There is no timer: the first call that begins or ends after an interval closes it.

use std::time::Duration;

use super::Cost;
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
    /// By [`Kind`].
    progress: [Progress; 2],
    interval: Interval,
}

/// Reads and writes are judged apart: many fast reads must not hide that writes queue up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The cost of the open calls of one kind.
    open: usize,
    /// When one last ended, or the first of the open ones began.
    at: Duration,
}

#[derive(Clone, Copy, Default)]
struct Interval {
    begun: Duration,
    open_max: usize,
    /// By [`Kind`].
    kinds: [Seen; 2],
}

#[derive(Clone, Copy, Default)]
struct Seen {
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
            progress: Default::default(),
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

    /// Whether it is reached even without so much of the open calls' cost.
    pub(super) fn is_reached_without(&self, units: usize) -> bool {
        self.get() + units <= self.open
    }

    pub(super) fn meets_target(&self, took: Duration) -> bool {
        took <= self.latency_target
    }

    pub(super) fn begin(&mut self, Cost { units, kind, .. }: Cost, now: Duration) {
        let progress = &mut self.progress[kind as usize];
        if progress.open == 0 {
            progress.at = now;
        }
        progress.open += units;
        self.open += units;
        self.interval.open_max = self.interval.open_max.max(self.open);
        let seen = &mut self.interval.kinds[kind as usize];
        seen.open_max = seen.open_max.max(progress.open);
    }

    /// `took` is `None` for a call that says nothing about the load, such as an invalid one.
    pub(super) fn end(
        &mut self,
        Cost { units, kind, .. }: Cost,
        took: Option<Duration>,
        now: Duration,
    ) {
        let progress = &mut self.progress[kind as usize];
        progress.open -= units;
        self.open -= units;
        let Some(took) = took else { return };
        progress.at = now;
        let seen = &mut self.interval.kinds[kind as usize];
        seen.ended += units;
        if self.latency_target < took {
            seen.slow += units;
        }
    }

    /// Sets the limit anew if an interval is over.
    pub(super) fn adapt(&mut self, now: Duration) {
        let Interval { begun, open_max, kinds } = self.interval;
        if now < begun + INTERVAL {
            return;
        }
        let is_quiet = |progress: &Progress| self.latency_target < now.saturating_sub(progress.at);
        let is_idle = self.open == 0 && self.progress.iter().all(is_quiet);
        // A kind that is a small part of the open calls is not slow because of its number.
        let is_slow = self.progress.iter().zip(kinds).any(|(progress, seen)| {
            let is_stalled = progress.open != 0 && is_quiet(progress);
            open_max <= 4 * seen.open_max && (is_stalled || seen.ended < 2 * seen.slow)
        });
        let limit = self.get();
        if is_idle || open_max < LIMIT_MIN {
            self.limit = limit.max(LIMIT_START);
        } else if is_slow {
            self.limit = (limit - limit / 4).max(LIMIT_MIN);
        } else if kinds.iter().any(|seen| 0 < seen.ended) && limit <= open_max {
            self.limit = limit + limit / 20;
        }
        let kinds = self.progress.map(|it| Seen { open_max: it.open, ended: 0, slow: 0 });
        self.interval = Interval { begun: now, open_max: self.open, kinds };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(250);
    const SLOW: Duration = Duration::from_millis(251);

    fn write(units: usize) -> Cost {
        Cost { units, kind: Kind::Write, is_long: false }
    }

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
            calls.iter().for_each(|(cost, _)| self.limit.begin(write(*cost), self.now));
            self.now += INTERVAL;
            calls
                .iter()
                .for_each(|(cost, took)| self.limit.end(write(*cost), Some(*took), self.now));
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
        node.limit.begin(write(512), node.now);
        assert_eq!([(); 4].map(|()| node.after(&[])), [512, 512, 384, 288]);
    }

    #[test]
    fn a_few_slow_calls_or_an_overload_that_is_over_do_not_hold_the_limit_down() {
        let mut node = Node::new(8_192);
        assert_eq!(node.after(&[(127, SLOW)]), 512);
        assert_eq!(node.after(&[(512, SLOW)]), 384);
        node.limit.begin(write(400), node.now);
        node.limit.end(write(400), Some(SLOW), node.now);
        node.limit.adapt(node.now + Duration::from_secs(1));
        assert_eq!(node.limit.get(), 512);
    }

    #[test]
    fn fast_reads_and_invalid_writes_do_not_hide_writes_that_are_slow_or_stalled() {
        for (cost, took) in
            [(Cost { units: 1, kind: Kind::Read, is_long: false }, Some(FAST)), (write(1), None)]
        {
            let mut node = Node::new(8_192);
            let noise = |node: &mut Node| {
                for _ in 0..2_000 {
                    node.limit.begin(cost, node.now);
                    node.limit.end(cost, took, node.now);
                }
            };
            noise(&mut node);
            assert_eq!(node.after(&[(512, SLOW)]), 384);
            node.limit.begin(write(200), node.now);
            let stalled = [(); 3].map(|()| {
                noise(&mut node);
                node.after(&[])
            });
            assert_eq!(stalled, [384, 384, 288]);
        }
    }

    #[test]
    fn a_few_slow_reads_do_not_limit_fast_writes() {
        let (mut node, read) =
            (Node::new(8_192), Cost { units: 5, kind: Kind::Read, is_long: false });
        node.limit.begin(read, node.now);
        node.limit.end(read, Some(SLOW), node.now);
        assert_eq!(node.after(&[(512, FAST)]), 537);
    }

    #[test]
    fn a_bound_below_the_least_limit_holds() {
        let mut node = Node::new(8);
        assert_eq!([node.after(&[(200, SLOW)]), node.after(&[(8, FAST)])], [8, 8]);
    }
}
