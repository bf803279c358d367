//! What a panic does to a node's process.
//!
//! It ends it, but for one case: the state engine panics over some kinds of damage while it is opened,
//! and a release cannot catch that. The store has noted by then that its state is to be discarded, so the
//! same program begins again in the same process, and needs nobody to start it.
//!
//! Not here: the note (`storage::sled_state`).

use std::os::unix::process::CommandExt as _;
use std::panic::{self, PanicHookInfo};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anchorhold_server::telemetry::log_queue;

/// Tells a process how often it has begun before.
const BEGINNINGS_VARIABLE: &str = "ANCHORHOLD_BEGUN_BEFORE";
/// A panic in one of the engine's own threads leaves no note: the store gives its state up after three
/// openings that did not end.
const BEGINNINGS_MAX: u32 = 4;

/// The time in which a node starts; it ends when this is dropped.
pub(super) struct Starting(Arc<AtomicBool>);

impl Drop for Starting {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// From now on a panic in any thread ends the process, also where panics unwind: only the task would end,
/// and nobody would notice. Those of the state engine are left to who calls it.
pub(super) fn watch() -> Starting {
    let is_starting = Arc::new(AtomicBool::new(true));
    let starting = Starting(Arc::clone(&is_starting));
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |panicked| {
        // With a log that nobody reads, the message would block and keep the process alive.
        tracing::error!("a thread has panicked");
        if log_queue::flush() {
            previous(panicked);
        }
        if !is_of_engine(panicked) {
            std::process::abort();
        }
        if is_starting.load(Ordering::Acquire) {
            begin_again();
        }
    }));
    starting
}

fn is_of_engine(panicked: &PanicHookInfo<'_>) -> bool {
    panicked.location().is_some_and(|place| place.file().contains("/sled-"))
}

/// Comes back only if that cannot be done, or has not helped.
fn begin_again() {
    let before = std::env::var(BEGINNINGS_VARIABLE).ok().and_then(|text| text.parse::<u32>().ok());
    let beginnings = before.unwrap_or(0).saturating_add(1);
    if BEGINNINGS_MAX < beginnings {
        return;
    }
    tracing::warn!(
        "the state engine cannot open its files: the node begins again and rebuilds its state"
    );
    log_queue::flush();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .env(BEGINNINGS_VARIABLE, beginnings.to_string())
            .exec(),
        Err(error) => error,
    };
    tracing::error!(%error, "the node cannot begin again by itself: start it once more");
}
