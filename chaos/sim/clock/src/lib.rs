//! Simulated time for what reads the machine's monotonic clock by itself.
//!
//! Our own code takes its clocks from the seams and tokio's stands still between two steps, but
//! libraries call `std::time::Instant::now`: h2 forgets a cancelled stream after a second, and what
//! comes for that stream later is answered differently. On a slow machine a seed then gave another run.
//!
//! This crate defines `clock_gettime`, which `std` calls, in the place of the C library's: a thread that
//! simulates gets the simulated time, all others the machine's. Only for Linux; elsewhere a simulation
//! reads the real clock. Nothing but the simulation may depend on it.

use std::cell::Cell;
use std::marker::PhantomData;
use std::time::Duration;

thread_local! {
    /// Time since the simulation's beginning; `None` on a thread that simulates nothing. Without a
    /// destructor, so that it can be read until the thread's very end.
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// While it lives, this thread's monotonic clock stands where [`set`](Self::set) put it.
#[derive(Debug)]
pub struct SimulatedClock {
    /// Bound to its thread.
    _thread: PhantomData<*const ()>,
}

impl SimulatedClock {
    /// Stops this thread's clock at the simulation's beginning.
    pub fn start() -> Self {
        NOW.set(Some(Duration::ZERO));
        Self { _thread: PhantomData }
    }

    /// Sets it to a time since the beginning; never back.
    pub fn set(&self, now: Duration) {
        NOW.set(Some(now));
    }
}

impl Drop for SimulatedClock {
    fn drop(&mut self) {
        NOW.set(None);
    }
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod interposed {
    use super::{Duration, NOW};

    /// What the clock says at a simulation's beginning, in seconds: some code subtracts minutes.
    const BEGINNING_S: u64 = 1_000_000;

    /// The C library's `clock_gettime(2)`, but for threads that simulate.
    ///
    /// # Safety
    /// `time` must be valid for writing, as for the C library's.
    #[expect(
        unsafe_code,
        reason = "only a symbol of this name is called instead of the C library's"
    )]
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(
        clock: libc::clockid_t,
        time: *mut libc::timespec,
    ) -> libc::c_int {
        if matches!(clock, libc::CLOCK_MONOTONIC | libc::CLOCK_REALTIME)
            && let Ok(Some(now)) = NOW.try_with(std::cell::Cell::get)
        {
            // The wall clock stands still: hyper's `date` header would change the sizes of responses.
            let now = if clock == libc::CLOCK_REALTIME { Duration::ZERO } else { now };
            let simulated = libc::timespec {
                tv_sec: (BEGINNING_S + now.as_secs()).cast_signed(),
                tv_nsec: i64::from(now.subsec_nanos()),
            };
            // SAFETY: the caller promises it.
            unsafe { time.write(simulated) };
            return 0;
        }
        // SAFETY: the system call takes what this function takes.
        let done = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        if done == 0 { 0 } else { -1 }
    }
}

#[cfg(all(test, target_os = "linux", target_pointer_width = "64"))]
#[expect(clippy::disallowed_methods, reason = "what libraries do is what is tested")]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn only_the_thread_that_simulates_has_simulated_time() {
        let before = Instant::now();
        let clock = SimulatedClock::start();
        let begun = Instant::now();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        clock.set(Duration::from_millis(7_200_001));
        assert_eq!(begun.elapsed(), Duration::from_millis(7_200_001));
        let elsewhere = std::thread::spawn(move || before.elapsed()).join().unwrap();
        assert!(elsewhere < Duration::from_secs(7_200), "{elsewhere:?}");
        drop(clock);
        assert!(before.elapsed() < Duration::from_secs(7_200), "{:?}", before.elapsed());
    }
}
