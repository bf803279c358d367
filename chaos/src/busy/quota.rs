//! Takes CPU time away from nodes, without root: by a quota, or by threads that compete for it.
//!
//! A quota works as the kernel's does for a container: a process that has used its CPU time for a
//! period is frozen until the next one. The fault `starve` limits wall time instead, in which a node
//! gets more or less CPU time depending on the machine's cores and other load.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anchorhold_cluster::ProcessIdentity;
use anyhow::Context as _;
use tokio::time::Instant;

use crate::driver::PauseGuard;

/// The kernel's default period.
const PERIOD: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// Periods of overdraft that a process pays back. More would turn a late poll into a long freeze.
const DEBT_PERIODS_MAX: u32 = 2;
const NEIGHBORS_PER_CORE: usize = 6;

/// Holds a process to a share of a core until this is dropped.
pub(super) struct CpuQuota {
    running: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl CpuQuota {
    pub(super) fn start(process: ProcessIdentity, cores: f64) -> anyhow::Result<Self> {
        let guard = PauseGuard::start(process.clone())?;
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("quota".to_owned()).spawn(move || {
            // It fails only when the process has ended.
            drop(enforce(&process, PERIOD.mul_f64(cores), &stopped));
            drop(guard);
        })?;
        Ok(Self { running: Some((stop, thread)) })
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

/// Fails unless the system reports what a quota needs.
pub(super) fn check_support() -> anyhow::Result<()> {
    let file = File::open("/proc/self/schedstat").ok();
    let time = file.as_ref().and_then(thread_cpu_time);
    time.map(drop).context("a CPU quota needs Linux with /proc/PID/schedstat")
}

fn enforce(
    process: &ProcessIdentity,
    allowance: Duration,
    stopped: &mpsc::Receiver<()>,
) -> std::io::Result<()> {
    let mut threads = ThreadTimes::default();
    threads.find(process.pid)?;
    threads.take_used();
    let (mut used, mut is_frozen) = (Duration::ZERO, false);
    let mut period_end = Instant::now() + PERIOD;
    loop {
        used += threads.take_used();
        while period_end <= Instant::now() {
            period_end += PERIOD;
            used = debt(used, allowance);
            threads.find(process.pid)?;
        }
        let left = allowance.saturating_sub(used);
        if is_frozen != left.is_zero() {
            is_frozen = left.is_zero();
            if is_frozen { process.pause() } else { process.resume() }?;
        }
        let pause = if is_frozen { PERIOD } else { left.max(POLL_INTERVAL_MIN) };
        let pause = pause.min(period_end.saturating_duration_since(Instant::now()));
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// The CPU time of a period that is charged to the next one.
fn debt(used: Duration, allowance: Duration) -> Duration {
    used.saturating_sub(allowance).min(allowance * DEBT_PERIODS_MAX)
}

/// The `schedstat` file of each thread of a process, and its last reading. The total of a process
/// comes only in steps of 10 ms, which can be more than a period allows.
#[derive(Default)]
struct ThreadTimes(BTreeMap<OsString, (File, Duration)>);

impl ThreadTimes {
    /// Adds the threads that have started since the last call.
    fn find(&mut self, pid: u32) -> std::io::Result<()> {
        for entry in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            let name = entry.file_name();
            if !self.0.contains_key(&name)
                && let Ok(file) = File::open(entry.path().join("schedstat"))
            {
                self.0.insert(name, (file, Duration::ZERO));
            }
        }
        Ok(())
    }

    /// The CPU time used since the last call. Forgets threads that have ended.
    fn take_used(&mut self) -> Duration {
        let mut used = Duration::ZERO;
        self.0.retain(|_, (file, last)| {
            let Some(total) = thread_cpu_time(file) else { return false };
            used += total.saturating_sub(std::mem::replace(last, total));
            true
        });
        used
    }
}

fn thread_cpu_time(schedstat: &File) -> Option<Duration> {
    let mut buffer = [0; 64];
    let length = schedstat.read_at(&mut buffer, 0).ok()?;
    let (nanoseconds, _) = str::from_utf8(&buffer[..length]).ok()?.split_once(' ')?;
    nanoseconds.parse().ok().map(Duration::from_nanos)
}

/// Threads that keep all cores busy until this is dropped.
pub(super) struct BusyNeighbors {
    _running: Arc<()>,
}

impl BusyNeighbors {
    pub(super) fn start() -> anyhow::Result<Self> {
        let running = Arc::new(());
        for _ in 0..NEIGHBORS_PER_CORE * thread::available_parallelism()?.get() {
            let running = Arc::downgrade(&running);
            let spin = move || while running.strong_count() != 0 {};
            thread::Builder::new().name("neighbor".to_owned()).spawn(spin)?;
        }
        Ok(Self { _running: running })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdraft_is_charged_up_to_a_bound_and_nothing_is_saved() {
        let debt_ms = |used| debt(Duration::from_millis(used), Duration::from_millis(10));
        assert_eq!([3, 10, 14, 500].map(|used| debt_ms(used).as_millis()), [0, 0, 4, 20]);
    }
}
