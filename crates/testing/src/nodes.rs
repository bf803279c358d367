//! Limits how many nodes the tests of one process run at once.

use std::cell::RefCell;
use std::num::NonZero;
use std::sync::{Arc, LazyLock, Weak};

use tokio::sync::{Semaphore, SemaphorePermit};

/// A test's nodes wait most of the time, so a core serves several.
const NODES_PER_CORE: usize = 5;

static NODES_MAX: LazyLock<usize> =
    LazyLock::new(|| NODES_PER_CORE * std::thread::available_parallelism().map_or(1, NonZero::get));
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*NODES_MAX));

thread_local! {
    /// The permit of the test whose body runs on this thread.
    static HELD: RefCell<Weak<SemaphorePermit<'static>>> = const { RefCell::new(Weak::new()) };
}

/// The right to run nodes, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct NodePermit {
    _shared: Arc<SemaphorePermit<'static>>,
}

/// Waits until the machine has capacity for `count` more nodes, and raises the limit of open files.
///
/// A cluster that is larger than the limit runs alone. A test that already has a permit shares it
/// with its next cluster, because two tests that each waited for a second one would deadlock.
#[expect(clippy::missing_panics_doc, reason = "the semaphore is small and never closed")]
pub async fn reserve_nodes(count: usize) -> NodePermit {
    crate::raise_file_limit();
    if let Some(held) = HELD.with_borrow(Weak::upgrade) {
        return NodePermit { _shared: held };
    }
    let count = u32::try_from(count.min(*NODES_MAX)).expect("the limit is small");
    let permit = Arc::new(FREE.acquire_many(count).await.expect("the semaphore is open"));
    HELD.set(Arc::downgrade(&permit));
    NodePermit { _shared: permit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_over_the_limit_runs_alone_and_its_test_may_start_another() {
        let small = reserve_nodes(3).await;
        assert_eq!(FREE.available_permits(), *NODES_MAX - 3);
        drop(small);
        let (large, second) = (reserve_nodes(*NODES_MAX + 1).await, reserve_nodes(3).await);
        drop(large);
        assert_eq!(FREE.available_permits(), 0);
        drop(second);
        assert_eq!(FREE.available_permits(), *NODES_MAX);
    }
}
