//! Keeps a phase's commands behind the faults that are due before them.
//!
//! Faults begin one after the other, and on a busy machine each can take a second. By the clock alone, a
//! recovery could then overtake the kill that it is meant to recover from.

use std::time::Duration;

use tokio::sync::watch;

/// The times into a phase of the faults that have not begun.
pub(super) struct PendingFaults(watch::Sender<Vec<Option<Duration>>>);

impl PendingFaults {
    pub(super) fn new(times: impl Iterator<Item = Duration>) -> Self {
        Self(watch::Sender::new(times.map(Some).collect()))
    }

    pub(super) fn mark_begun(&self, index: usize) {
        self.0.send_modify(|times| times[index] = None);
    }

    /// Releases those who wait, when no further fault will begin.
    pub(super) fn clear(&self) {
        self.0.send_modify(Vec::clear);
    }

    /// Waits until every fault that is due before `time` has begun.
    pub(super) async fn wait_for_earlier(&self, time: Duration) {
        let mut times = self.0.subscribe();
        // The sender is borrowed, so the channel stays open.
        drop(times.wait_for(|times| times.iter().flatten().all(|due| time <= *due)).await);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_command_waits_for_earlier_faults_only() {
        let pending = PendingFaults::new([3, 3, 9].map(Duration::from_secs).into_iter());
        let may_run =
            |at_s| pending.wait_for_earlier(Duration::from_secs(at_s)).now_or_never().is_some();
        pending.mark_begun(0);
        assert_eq!([3, 4, 10].map(may_run), [true, false, false]);
        pending.mark_begun(1);
        assert_eq!([3, 4, 10].map(may_run), [true, true, false]);
        pending.clear();
        assert!(may_run(10));
    }
}
