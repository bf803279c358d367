//! The shared log, watched for a disk that does not answer or has no space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_storage::{Completion, LogError, LogLayer, LogStore, LogWrite};
use parking_lot::Mutex;

use crate::seams::Clock;

/// The log lacks space once it has refused changes for this long. A shorter wait is for a purge.
const NO_SPACE_MIN: Duration = Duration::from_secs(1);
/// It has space again after this long without a refusal. A replica tries several times a second.
const NO_SPACE_REST: Duration = Duration::from_secs(2);
/// After this long, the next change or health check removes a cork.
const CORK_MAX: Duration = Duration::from_millis(5);

/// Passes everything on to the log, and knows for how long the log has owed an answer.
pub(crate) struct WatchedLog {
    log: Arc<dyn LogStore>,
    debt: Arc<Debt>,
    /// The monotonic time since which the log is corked.
    corked_at: Mutex<Option<Duration>>,
    /// Whether a change has come while another was owed, since the log was last corked.
    has_overlapped: AtomicBool,
}

/// Keeps the log's writer asleep until it is dropped, or has expired.
pub(crate) struct Cork(Arc<WatchedLog>, Duration);

impl Drop for Cork {
    fn drop(&mut self) {
        self.0.uncork_if(|corked_at| corked_at == self.1);
    }
}

/// Changes that are submitted and not completed.
struct Debt {
    clock: Arc<dyn Clock>,
    changes: AtomicU64,
    /// Monotonic time, in microseconds, of the last completion, or of the first change after all
    /// were completed.
    since_micros: AtomicU64,
    /// Monotonic times of the first and the last in a series of refusals for lack of space.
    refusals: Mutex<Option<(Duration, Duration)>>,
}

impl Debt {
    fn now_micros(&self) -> u64 {
        u64::try_from(self.clock.monotonic().as_micros()).unwrap_or(u64::MAX)
    }

    /// Silence counts from now on, or from a later time that somebody else has noted meanwhile.
    fn count_from_now(&self) {
        self.since_micros.fetch_max(self.now_micros(), Ordering::AcqRel);
    }

    fn note_no_space(&self) {
        let now = self.clock.monotonic();
        let mut refusals = self.refusals.lock();
        let series = refusals.filter(|(_, last)| now.saturating_sub(*last) < NO_SPACE_REST);
        *refusals = Some((series.map_or(now, |(first, _)| first), now));
    }
}

impl WatchedLog {
    pub(crate) fn new(log: Arc<dyn LogStore>, clock: Arc<dyn Clock>) -> Self {
        let (changes, since_micros, refusals) = Default::default();
        let debt = Arc::new(Debt { clock, changes, since_micros, refusals });
        Self { log, debt, corked_at: Mutex::default(), has_overlapped: false.into() }
    }

    /// Corks the log if it is idle and more changes are likely to follow the next one. A lone writer's changes
    /// never overlap, so they never wait for a cork. And a log that owes something is never corked, so no cork
    /// hides a stall.
    pub(crate) fn cork(self: &Arc<Self>) -> Option<Cork> {
        let mut corked_at = self.corked_at.lock();
        let corks = corked_at.is_none()
            && self.debt.changes.load(Ordering::Acquire) == 0
            && self.has_overlapped.swap(false, Ordering::Relaxed);
        corks.then(|| {
            self.log.set_corked(true);
            Cork(Arc::clone(self), *corked_at.insert(self.debt.clock.monotonic()))
        })
    }

    fn uncork_if(&self, is_due: impl FnOnce(Duration) -> bool) {
        let mut corked_at = self.corked_at.lock();
        if corked_at.take_if(|at| is_due(*at)).is_some() {
            // The disk has not been asked so far, however long a busy runtime has kept the cork.
            self.debt.count_from_now();
            self.log.set_corked(false);
        }
    }

    /// The thread that holds a cork may be blocked, even by the disk.
    fn expire_cork(&self) {
        self.uncork_if(|at| CORK_MAX <= self.debt.clock.monotonic().saturating_sub(at));
    }

    /// Whether the log keeps refusing changes for lack of space. The disk may report free bytes all the
    /// same, as under a quota.
    pub(crate) fn lacks_space(&self) -> bool {
        let refusals = *self.debt.refusals.lock();
        refusals.is_some_and(|(first, last)| {
            NO_SPACE_MIN <= last.saturating_sub(first)
                && self.debt.clock.monotonic().saturating_sub(last) < NO_SPACE_REST
        })
    }

    /// How long the log has completed nothing although it owes something; zero if it does not.
    pub(crate) fn silent_for(&self) -> Duration {
        self.expire_cork();
        if self.debt.changes.load(Ordering::Acquire) == 0 {
            return Duration::ZERO;
        }
        let since = self.debt.since_micros.load(Ordering::Acquire);
        Duration::from_micros(self.debt.now_micros().saturating_sub(since))
    }
}

impl LogLayer for WatchedLog {
    fn inner(&self) -> &dyn LogStore {
        &*self.log
    }

    fn submit_through(&self, write: LogWrite, done: Completion) {
        self.expire_cork();
        // The time before the count: whoever looked in between would take the whole pause before this
        // change for silence. Should the last of the others complete in between, it notes the time.
        if self.debt.changes.load(Ordering::Acquire) == 0 {
            self.debt.count_from_now();
        } else {
            self.has_overlapped.store(true, Ordering::Relaxed);
        }
        self.debt.changes.fetch_add(1, Ordering::AcqRel);
        let debt = Arc::clone(&self.debt);
        self.log.submit(
            write,
            Box::new(move |result| {
                debt.count_from_now();
                debt.changes.fetch_sub(1, Ordering::AcqRel);
                if matches!(result, Err(LogError::NoSpace)) {
                    debt.note_no_space();
                }
                done(result);
            }),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use anchorhold_model::Timestamp;
    use anchorhold_storage::{GroupId, HardState, MemoryLog};

    use super::*;
    use crate::log::submitter::Submitter;
    use crate::suite_tests::Silent;

    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp(self.0.load(Ordering::Relaxed))
        }

        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    /// Looks how long the log has been silent when it is asked for the time the first time.
    #[derive(Default)]
    struct LookingClock {
        time: ManualClock,
        /// Taken out for the look, which asks for the time itself.
        log: Mutex<Option<Arc<WatchedLog>>>,
        seen: Mutex<Option<Duration>>,
    }

    impl Clock for LookingClock {
        fn wall(&self) -> Timestamp {
            self.time.wall()
        }

        fn monotonic(&self) -> Duration {
            let log = self.log.lock().take();
            if let Some(log) = log {
                *self.seen.lock() = Some(log.silent_for());
            }
            self.time.monotonic()
        }
    }

    /// Keeps completions until it is told to answer.
    #[derive(Default)]
    struct SlowLog {
        log: MemoryLog,
        owed: Mutex<Vec<Completion>>,
    }

    impl LogLayer for SlowLog {
        fn inner(&self) -> &dyn LogStore {
            &self.log
        }

        fn submit_through(&self, _write: LogWrite, done: Completion) {
            self.owed.lock().push(done);
        }
    }

    fn change() -> LogWrite {
        let group = GroupId { shard: 1, incarnation: 1 };
        let hard_state = HardState { term: 1, voted_for: None, committed: false };
        LogWrite::SaveHardState { group, hard_state }
    }

    #[test]
    fn silence_counts_only_while_something_is_owed() {
        let (clock, slow) = (Arc::new(ManualClock::default()), Arc::new(SlowLog::default()));
        let watched = WatchedLog::new(slow.clone(), clock.clone());
        let silent = || watched.silent_for().as_millis();
        clock.0.store(1_000, Ordering::Relaxed);
        assert_eq!(silent(), 0);
        watched.submit(change(), Box::new(drop));
        clock.0.store(1_700, Ordering::Relaxed);
        watched.submit(change(), Box::new(drop));
        assert_eq!(silent(), 700);
        // One answer is progress, and the second change waits from then on.
        slow.owed.lock().remove(0)(Ok(()));
        clock.0.store(2_000, Ordering::Relaxed);
        assert_eq!(silent(), 300);
        slow.owed.lock().remove(0)(Ok(()));
        assert_eq!(silent(), 0);
    }

    #[test]
    fn only_an_idle_log_with_overlapping_changes_is_corked_and_its_wait_is_no_silence() {
        let (clock, slow) = (Arc::new(ManualClock::default()), Arc::new(SlowLog::default()));
        let watched = Arc::new(WatchedLog::new(slow.clone(), clock.clone()));
        let complete = || slow.owed.lock().drain(..).for_each(|done| done(Ok(())));
        watched.submit(change(), Box::new(drop));
        complete();
        assert!(watched.cork().is_none(), "a lone writer");
        watched.submit(change(), Box::new(drop));
        watched.submit(change(), Box::new(drop));
        assert!(watched.cork().is_none(), "the disk may be stalled");
        complete();

        let cork = watched.cork().unwrap();
        watched.submit(change(), Box::new(drop));
        clock.0.store(5_000, Ordering::Relaxed);
        assert_eq!(watched.silent_for(), Duration::ZERO);
        assert!(watched.corked_at.lock().is_none(), "the cork has expired");
        clock.0.store(5_600, Ordering::Relaxed);
        assert_eq!(watched.silent_for().as_millis(), 600);
        drop(cork);
        assert_eq!(watched.silent_for().as_millis(), 600);
    }

    #[tokio::test]
    async fn the_writer_is_woken_after_all_ready_tasks_have_submitted() {
        let slow = Arc::new(SlowLog::default());
        let watched = Arc::new(WatchedLog::new(slow.clone(), Arc::new(ManualClock::default())));
        watched.has_overlapped.store(true, Ordering::Relaxed);
        let submitter = Arc::new(Submitter::new(watched.clone(), Arc::new(Silent)));
        let groups = (0..12).map(|_| {
            let (submitter, watched) = (submitter.clone(), watched.clone());
            tokio::spawn(async move {
                submitter.submit(change(), Box::new(drop)).await;
                watched.corked_at.lock().is_some()
            })
        });
        assert_eq!(futures::future::try_join_all(groups).await.unwrap(), [true; 12]);
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        assert!(watched.corked_at.lock().is_none());
    }

    #[test]
    fn a_log_lacks_space_while_it_keeps_refusing_changes() {
        let (clock, slow) = (Arc::new(ManualClock::default()), Arc::new(SlowLog::default()));
        let watched = WatchedLog::new(slow.clone(), clock.clone());
        // The time, whether the change is refused, and whether the log lacks space then.
        let course = [
            (0, true, false),
            (999, true, false),
            (1_000, true, true),
            // A vote still fits where entries do not.
            (2_999, false, true),
            (3_000, false, false),
            (3_000, true, false),
        ];
        for (ms, is_refused, lacks_space) in course {
            clock.0.store(ms, Ordering::Relaxed);
            watched.submit(change(), Box::new(drop));
            slow.owed.lock().remove(0)(if is_refused { Err(LogError::NoSpace) } else { Ok(()) });
            assert_eq!(watched.lacks_space(), lacks_space, "at {ms} ms");
        }
    }

    #[test]
    fn a_pause_before_a_change_is_no_silence_whenever_somebody_looks() {
        let clock = Arc::new(LookingClock::default());
        let watched = Arc::new(WatchedLog::new(Arc::new(SlowLog::default()), clock.clone()));
        clock.time.0.store(1_000, Ordering::Relaxed);
        *clock.log.lock() = Some(Arc::clone(&watched));
        watched.submit(change(), Box::new(drop));
        assert_eq!(*clock.seen.lock(), Some(Duration::ZERO));
        assert_eq!(watched.silent_for(), Duration::ZERO);
    }
}
