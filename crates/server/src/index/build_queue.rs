//! Builds indexes a few at a time, in the order in which their shards were opened.
//!
//! Built all at once, no shard could be searched before the last one is, and the points of all of them
//! would be in memory twice.

use std::collections::VecDeque;
use std::sync::Arc;

use anchorhold_consensus::Offload;
use parking_lot::Mutex;

type Build = Box<dyn FnOnce() + Send>;

pub(super) struct BuildQueue {
    state: Mutex<State>,
    offload: Arc<dyn Offload>,
    workers_max: usize,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Build>,
    workers: usize,
}

impl BuildQueue {
    pub(super) fn new(offload: Arc<dyn Offload>, workers_max: usize) -> Self {
        Self { state: Mutex::default(), offload, workers_max }
    }

    /// Runs `build` off the async threads, after those that were pushed before.
    pub(super) fn push(self: &Arc<Self>, build: Build) {
        let mut state = self.state.lock();
        state.waiting.push_back(build);
        if self.workers_max <= state.workers {
            return;
        }
        state.workers += 1;
        drop(state);
        let queue = Arc::clone(self);
        let work = move || std::iter::from_fn(|| queue.next()).for_each(|build| build());
        // The work runs whether or not its end is awaited.
        drop(self.offload.spawn(Box::new(work)));
    }

    /// A worker's next build. If there is none, the worker has ended.
    fn next(&self) -> Option<Build> {
        let mut state = self.state.lock();
        let next = state.waiting.pop_front();
        state.workers -= usize::from(next.is_none());
        next
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_consensus::seams::BoxFuture;

    use super::*;

    #[derive(Default)]
    struct Deferred(Mutex<Vec<Build>>);

    impl Offload for Deferred {
        fn in_place(&self, work: &mut dyn FnMut()) {
            work();
        }

        fn spawn(&self, work: Build) -> BoxFuture<'static, ()> {
            self.0.lock().push(work);
            Box::pin(async {})
        }
    }

    #[test]
    fn builds_run_in_order_on_a_bounded_number_of_workers() {
        let offload = Arc::new(Deferred::default());
        let queue = Arc::new(BuildQueue::new(offload.clone(), 2));
        for _ in 0..2 {
            let built = Arc::new(Mutex::new(Vec::new()));
            for number in 0..5 {
                let built = Arc::clone(&built);
                queue.push(Box::new(move || built.lock().push(number)));
            }
            let workers = std::mem::take(&mut *offload.0.lock());
            assert_eq!(workers.len(), 2);
            workers.into_iter().for_each(|work| work());
            assert_eq!(*built.lock(), [0, 1, 2, 3, 4]);
        }
    }
}
