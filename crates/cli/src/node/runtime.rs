//! The async runtime of a node.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// How long a thread for blocking work waits for its next task before it ends.
///
/// tokio wakes idle threads in turn, so a pool shrinks only if this time passes with fewer tasks than
/// threads. With the default of 10 s, a node under load keeps all the threads of its largest burst, and
/// each of them holds several MiB in the allocator's pages.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(100);

/// Builds the runtime.
///
/// # Errors
/// If the system has no file descriptors left for it.
pub(crate) fn build() -> io::Result<Runtime> {
    let runtime =
        Builder::new_multi_thread().enable_all().thread_keep_alive(THREAD_KEEP_ALIVE).build()?;
    park_one_thread(&runtime);
    Ok(runtime)
}

/// If the system refuses a thread, tokio panics unless its blocking pool has one. With one, the work waits
/// for the next thread that starts.
fn park_one_thread(runtime: &Runtime) {
    let (release, released) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || released.recv());
    // A runtime that is dropped drops this task first, and then waits for its blocking work.
    runtime.spawn(async move {
        let _release = release;
        std::future::pending::<()>().await;
    });
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn the_threads_of_a_burst_end_while_blocking_work_goes_on() {
        const BURST: usize = 32;
        thread_local!(static HELD: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) });
        let runtime = build().unwrap();

        // Each task needs a thread of its own, which holds the barrier until the thread ends.
        let barrier = Arc::new(Barrier::new(BURST + 1));
        for _ in 0..BURST {
            let barrier = Arc::clone(&barrier);
            runtime.spawn_blocking(move || {
                HELD.set(Some(Arc::clone(&barrier)));
                barrier.wait();
            });
        }
        barrier.wait();

        let threads_left = || Arc::strong_count(&barrier) - 1;
        for _ in 0..1_000 {
            if threads_left() <= BURST / 4 {
                return;
            }
            runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("{} of {BURST} threads are left", threads_left());
    }
}
