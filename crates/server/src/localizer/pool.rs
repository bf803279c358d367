//! Shares the localizer's threads fairly.
//!
//! A call first enters its lane, of which each account has one for each kind of work, and then takes
//! a thread for one step at a time. A lane admits as many calls as there are threads, so a step waits
//! for about one step of every other busy lane, however many calls those have queued.
//!
//! A build takes many steps, so it holds its place in the lane for a time slice and then queues again.
//! Each subject has as many builds under way as there are threads, and an account a few times as many.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Offload;
use anchorhold_model::AccountNumber;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::deadline::Deadline;
use crate::limits::permits::Lanes;
use crate::protocol::ShardError;

/// How long a photo waits for a thread before another replica is asked, at most.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// A step stops this long before its deadline, at most, so that what it has found still arrives.
const STOP_MARGIN_MAX: Duration = Duration::from_millis(50);
/// How long a build keeps its place. It is about the longest step, so that builds with short steps get as
/// much time as those with long ones.
const SLICE: Duration = Duration::from_millis(500);
/// Builds of one account that are under way, for each thread. More would all miss their deadlines together.
const BUILDS_PER_THREAD: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Localize(Option<AccountNumber>),
    /// The builds that have a time slice.
    BuildSlices(AccountNumber),
    /// The builds that are under way.
    Builds(AccountNumber),
    /// Those of them that one subject has sent, or the account's keys.
    SubjectBuilds(AccountNumber, Option<Arc<str>>),
}

pub(super) struct Pool {
    size: usize,
    threads: Arc<Semaphore>,
    lanes: Lanes<Lane>,
    offload: Arc<dyn Offload>,
}

/// A call's place in its lane.
pub(super) struct Turn<'a> {
    pool: &'a Pool,
    deadline: &'a Deadline,
    /// A step that has no thread by then is refused; `None` waits until the deadline.
    start_by: Option<Instant>,
    /// The account, if the call is a build.
    builds_for: Option<AccountNumber>,
    /// A build's time slice, and how much of the deadline is left at its end.
    slice: Mutex<Option<(OwnedSemaphorePermit, Duration)>>,
    _places: Vec<OwnedSemaphorePermit>,
}

impl Pool {
    pub(super) fn new(size: usize, offload: Arc<dyn Offload>) -> Self {
        Self { size, threads: Arc::new(Semaphore::new(size)), lanes: Lanes::default(), offload }
    }

    /// Waits for a place for one short step.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if there is none while another node could still do the work.
    pub(super) async fn enter<'a>(
        &'a self,
        account: Option<AccountNumber>,
        deadline: &'a Deadline,
    ) -> Result<Turn<'a>, ShardError> {
        let by = Instant::now() + (deadline.remaining() / 2).min(WAIT_MAX);
        let _places = vec![self.place(Lane::Localize(account), self.size, by).await?];
        let (start_by, slice) = (Some(by), Mutex::default());
        Ok(Turn { pool: self, deadline, start_by, builds_for: None, slice, _places })
    }

    /// Waits for a place for a build of a token's subject, or of a key.
    ///
    /// # Errors
    /// As [`Self::enter`].
    pub(super) async fn enter_build<'a>(
        &'a self,
        (account, subject): (AccountNumber, Option<Arc<str>>),
        deadline: &'a Deadline,
    ) -> Result<Turn<'a>, ShardError> {
        let by = Instant::now() + deadline.remaining() / 4;
        let _places = vec![
            self.place(Lane::SubjectBuilds(account, subject), self.size, by).await?,
            self.place(Lane::Builds(account), self.size * BUILDS_PER_THREAD, by).await?,
        ];
        let (builds_for, slice) = (Some(account), Mutex::default());
        Ok(Turn { pool: self, deadline, start_by: None, builds_for, slice, _places })
    }

    async fn place(
        &self,
        lane: Lane,
        size: usize,
        by: Instant,
    ) -> Result<OwnedSemaphorePermit, ShardError> {
        timeout_at(by, self.lanes.enter(lane, size)).await.ok().flatten().ok_or(ShardError::Busy)
    }
}

impl Turn<'_> {
    pub(super) fn deadline(&self) -> &Deadline {
        self.deadline
    }

    /// Runs one step when a thread is free. The step is given a test of whether it should stop.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if no thread is free in time; [`ShardError::TimeUp`].
    pub(super) async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ShardError> {
        self.run_until(self.deadline, step).await
    }

    /// [`Self::run`] with an earlier deadline than the call's.
    pub(super) async fn run_until<T: Send + 'static>(
        &self,
        until: &Deadline,
        step: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ShardError> {
        let deadline = until.clone();
        let start_by = self.start_by.unwrap_or_else(|| Instant::now() + deadline.remaining());
        let thread = async {
            self.take_slice().await;
            Arc::clone(&self.pool.threads).acquire_owned().await
        };
        let thread = timeout_at(start_by, thread).await;
        if deadline.has_passed() {
            return Err(ShardError::TimeUp);
        }
        let thread = thread.ok().and_then(Result::ok).ok_or(ShardError::Busy)?;
        let (sender, result) = oneshot::channel();
        let margin = (deadline.remaining() / 10).min(STOP_MARGIN_MAX);
        // The step runs whether or not its end is awaited.
        drop(self.pool.offload.spawn(Box::new(move || {
            let result = step(&|| sender.is_closed() || deadline.remaining() <= margin);
            drop((thread, sender.send(result)));
        })));
        // An answer that comes late would make this node look unreachable.
        let result = timeout(until.remaining(), result).await;
        result.ok().and_then(Result::ok).ok_or(ShardError::TimeUp)
    }

    /// Waits for a time slice, if the call is a build and has none left.
    async fn take_slice(&self) {
        let Some(account) = self.builds_for else { return };
        let left = self.deadline.remaining();
        let mut slice = self.slice.lock().take().filter(|(_, left_at_end)| *left_at_end < left);
        if slice.is_none() {
            let place = self.pool.lanes.enter(Lane::BuildSlices(account), self.pool.size).await;
            slice = place.map(|place| (place, self.deadline.remaining().saturating_sub(SLICE)));
        }
        *self.slice.lock() = slice;
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_consensus::Clock;
    use anchorhold_consensus::seams::BoxFuture;
    use anchorhold_model::Timestamp;
    use futures::future::join_all;

    use super::*;

    /// Its clock moves when a test says so, and its steps take a turn of the runtime.
    #[derive(Default)]
    struct Machine(Mutex<Duration>);

    impl Clock for Machine {
        fn wall(&self) -> Timestamp {
            Timestamp(0)
        }

        fn monotonic(&self) -> Duration {
            *self.0.lock()
        }
    }

    impl Offload for Machine {
        fn in_place(&self, work: &mut dyn FnMut()) {
            work();
        }

        fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
            tokio::spawn(async move { work() });
            Box::pin(async {})
        }
    }

    #[tokio::test]
    async fn a_step_waits_for_one_step_of_a_busy_account_and_none_starts_after_the_deadline() {
        let (machine, hour) = (Arc::new(Machine::default()), Duration::from_secs(3_600));
        let pool = Pool::new(1, machine.clone());
        let deadline = Deadline::after(&(machine.clone() as Arc<dyn Clock>), hour);
        let order = Arc::new(Mutex::new(Vec::new()));
        let call = async |(account, steps)| {
            let turn = match steps {
                1 => pool.enter(Some(AccountNumber(account)), &deadline).await?,
                _ => pool.enter_build((AccountNumber(account), None), &deadline).await?,
            };
            for _ in 0..steps {
                let order = Arc::clone(&order);
                turn.run(move |_| order.lock().push(account)).await?;
            }
            Ok::<_, ShardError>(())
        };
        let (build, localize) = ((1, 2), (2, 1));
        assert!(
            join_all([build, build, build, localize].map(call)).await.iter().all(Result::is_ok)
        );
        assert_eq!(*order.lock(), [1, 2, 1, 1, 1, 1, 1]);
        *machine.0.lock() = hour;
        assert_eq!((call(build).await, order.lock().len()), (Err(ShardError::TimeUp), 7));
    }

    #[tokio::test]
    async fn a_small_build_waits_for_one_slice_of_another_subjects_large_ones() {
        let machine = Arc::new(Machine::default());
        let pool = Pool::new(1, machine.clone());
        let deadline =
            Deadline::after(&(machine.clone() as Arc<dyn Clock>), Duration::from_secs(60));
        let order = Arc::new(Mutex::new(String::new()));
        let build = async |(subject, steps, step_ms): (&'static str, usize, u64)| {
            let turn =
                pool.enter_build((AccountNumber(1), Some(subject.into())), &deadline).await?;
            for _ in 0..steps {
                let (order, machine) = (Arc::clone(&order), Arc::clone(&machine));
                turn.run(move |_| {
                    order.lock().push_str(subject);
                    *machine.0.lock() += Duration::from_millis(step_ms);
                })
                .await?;
            }
            Ok::<_, ShardError>(())
        };
        let (large, small) = (("E", 4, 450), ("a", 6, 10));
        assert!(join_all([large, large, small].map(build)).await.iter().all(Result::is_ok));
        assert_eq!(*order.lock(), "EEaaaaaaEEEEEE");
    }
}
