//! How long large requests take to leave.
//!
//! From here a slow uplink looks like a silent node. Sending the same megabyte to other nodes as well, or
//! once more from its beginning, would make it slower still. So the answer to a large request is waited for
//! as much longer as it may take to leave, beside all others that leave at the same time. That is little once
//! an answer has shown that the uplink is quick: a silent node must not hold up what comes in bulk.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_proto::limits::sending_time;

use crate::retry::Origin;

/// Smaller requests leave within half a second: a silent node is not to be waited for longer because of them.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

/// All large requests under way.
#[derive(Default)]
pub(crate) struct Uploads {
    bytes: AtomicUsize,
    /// Bytes per second, at least, as the last try showed; 0 if it showed nothing.
    speed: AtomicU64,
}

/// One request under way, until this is dropped.
pub(crate) struct Upload<'a> {
    all: &'a Uploads,
    /// 0 if it is not large.
    bytes: usize,
}

impl Uploads {
    /// Counts a request of so many bytes.
    pub(crate) fn begin(&self, bytes: usize) -> Upload<'_> {
        let bytes = if bytes < LARGE_BYTES { 0 } else { bytes };
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Upload { all: self, bytes }
    }
}

impl Upload<'_> {
    /// How long it may take to leave beside the others.
    pub(crate) fn time(&self) -> Duration {
        if self.bytes == 0 {
            return Duration::ZERO;
        }
        let bytes = self.all.bytes.load(Ordering::Relaxed);
        let speed = self.all.speed.load(Ordering::Relaxed);
        let micros = (bytes as u64 * 1_000_000).checked_div(speed);
        let slowest = sending_time(bytes);
        micros.map_or(slowest, |micros| slowest.min(Duration::from_micros(micros)))
    }

    /// Takes in how long a try took that succeeded, or where one failed.
    pub(crate) fn note(&self, took: Result<Duration, Origin>) {
        let speed = match took {
            Ok(took) => self.bytes as u128 * 1_000_000 / took.as_micros().max(1),
            Err(Origin::NoAnswer) => 0,
            // A refusal says nothing of the uplink: it may come before the request has left.
            Err(Origin::NotSent | Origin::Answered) => return,
        };
        if self.bytes != 0 {
            self.all.speed.store(u64::try_from(speed).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.all.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_wait_for_each_other_and_small_ones_for_none() {
        let secs = Duration::from_secs;
        let uploads = Uploads::default();
        let (large, small) = (uploads.begin(1 << 20), uploads.begin(1_000));
        assert_eq!((large.time(), small.time()), (secs(8), secs(0)));
        let other = uploads.begin(1 << 20);
        assert_eq!((large.time(), small.time()), (secs(16), secs(0)));
        drop(other);
        assert_eq!(large.time(), secs(8));
    }

    #[test]
    fn nobody_waits_long_for_an_uplink_that_is_quick() {
        let uploads = Uploads::default();
        let (large, small) = (uploads.begin(1 << 20), uploads.begin(1_000));
        let quick = Duration::from_millis(500);
        large.note(Ok(quick));
        // It says nothing of the uplink.
        small.note(Ok(Duration::from_secs(9)));
        assert_eq!(large.time(), quick);
        large.note(Ok(Duration::from_secs(60)));
        assert_eq!(large.time(), Duration::from_secs(8));
        large.note(Ok(quick));
        large.note(Err(Origin::Answered));
        large.note(Err(Origin::NotSent));
        assert_eq!(large.time(), quick);
        large.note(Err(Origin::NoAnswer));
        assert_eq!(large.time(), Duration::from_secs(8));
    }
}
