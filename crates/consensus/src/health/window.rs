//! A moving average of durations. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// How long a sample counts.
pub(crate) const SPAN: Duration = Duration::from_secs(5);
/// Samples that a full window has, at least.
const SAMPLES_MIN: usize = 8;

/// The samples of the last [`SPAN`].
#[derive(Default)]
pub(crate) struct Window {
    /// Monotonic time and value, oldest first.
    samples: VecDeque<(Duration, Duration)>,
    /// Whether samples have come for a whole span.
    is_spanned: bool,
}

impl Window {
    pub(crate) fn push(&mut self, now: Duration, value: Duration) {
        self.expire(now);
        self.samples.push_back((now, value));
    }

    /// Drops the samples that are too old.
    pub(crate) fn expire(&mut self, now: Duration) {
        while self.samples.front().is_some_and(|(at, _)| SPAN < now.saturating_sub(*at)) {
            self.samples.pop_front();
            self.is_spanned = !self.samples.is_empty();
        }
    }

    /// Whether its mean speaks for a whole span.
    pub(crate) fn is_full(&self) -> bool {
        self.is_spanned && SAMPLES_MIN <= self.samples.len()
    }

    /// The mean; zero without samples. No sample counts for more than `cap`, so that one outlier
    /// decides nothing.
    pub(crate) fn mean(&self, cap: Duration) -> Duration {
        let sum: Duration = self.samples.iter().map(|(_, value)| cap.min(*value)).sum();
        sum / u32::try_from(self.samples.len()).unwrap_or(u32::MAX).max(1)
    }
}
