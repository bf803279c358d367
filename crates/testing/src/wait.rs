//! Waiting for what must come true, without sleeping for a guessed time.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::future::Future;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a test may make no progress. Not a claim about speed: only a broken cluster reaches it.
pub const LIVENESS_MAX: Duration = Duration::from_secs(60);
/// Ends a wait whose errors differ only in something like the time of day.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Polls until `poll` returns a value. An error that it has not returned before counts as progress,
/// so a wait for some amount of work should return the amount so far.
///
/// # Panics
/// With the last error, after [`LIVENESS_MAX`] without progress or after five minutes in all.
pub async fn until<T, E: Debug, F>(what: &str, mut poll: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
{
    let mut progress = Progress::new();
    while Instant::now() < progress.deadline {
        match timeout_at(progress.deadline, poll()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(error)) => progress.note(&error),
            Err(_) => break,
        }
        sleep(POLL_INTERVAL).await;
    }
    let waited_s = progress.start.elapsed().as_secs();
    panic!("{what} did not come true in {waited_s} s: {}", progress.last_error)
}

struct Progress {
    start: Instant,
    deadline: Instant,
    last_error: String,
    /// Hashes of the errors so far, since one may be a node's whole log.
    seen: BTreeSet<u64>,
    hasher: RandomState,
}

impl Progress {
    fn new() -> Self {
        let start = Instant::now();
        Self {
            start,
            deadline: start + LIVENESS_MAX,
            last_error: "no response".to_owned(),
            seen: BTreeSet::new(),
            hasher: RandomState::new(),
        }
    }

    fn note(&mut self, error: &dyn Debug) {
        self.last_error = format!("{error:?}");
        if self.seen.insert(self.hasher.hash_one(&self.last_error)) {
            self.deadline = (Instant::now() + LIVENESS_MAX).min(self.start + WAIT_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits on a paused clock. `state` gets the seconds so far.
    async fn wait(state: fn(u64) -> Result<u64, u64>) -> u64 {
        let start = Instant::now();
        until("the goal", || std::future::ready(state(start.elapsed().as_secs()))).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_progress_is_waited_for() {
        assert_eq!(wait(|time| if time < 200 { Err(time / 50) } else { Ok(time) }).await, 200);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "the goal did not come true in 61 s")]
    async fn errors_that_alternate_are_no_progress() {
        wait(|time| Err(time % 2)).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "in 300 s: 299")]
    async fn errors_that_always_differ_end_the_wait_too() {
        wait(Err).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "in 60 s: no response")]
    async fn a_poll_that_hangs_ends_the_wait() {
        until("the goal", std::future::pending::<Result<(), ()>>).await;
    }
}
