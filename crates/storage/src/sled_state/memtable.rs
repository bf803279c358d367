//! Batches that were committed and are in no run yet.
//!
//! Commits go to the *active* memtable. When it is full, or at a checkpoint, it is *frozen*, and the
//! writer flushes it as a run. A memtable holds whole batches, and memtables are flushed in order:
//! after a crash the runs hold a prefix of the batches.
//!
//! Invariant: a memtable leaves the list only after its run is published, so a reader who looks here
//! first and at the runs second misses nothing.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};

use super::layout::{self, Value};
use crate::state_store::{Batch, StateError};

/// Bytes of frozen memtables from which on commits wait, unless it is for room on the disk.
const FROZEN_BYTES_MAX: usize = 16 << 20;

/// Memory that a row takes beside its key and value, in bytes.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The newest value of each key that some batches wrote; `None` if they removed it.
#[derive(Default)]
pub(super) struct Memtable {
    rows: RwLock<BTreeMap<Bytes, Option<Bytes>>>,
}

/// The first rows of a range.
pub(super) struct Page {
    pub(super) rows: Vec<(Bytes, Option<Bytes>)>,
    /// The first key of the range that is not in `rows`.
    pub(super) next: Option<Bytes>,
}

/// What a row of a memtable holds.
pub(super) fn value(value: Option<&Bytes>) -> Value<'_> {
    value.map_or(Value::Deleted, |value| Value::Inline(value))
}

impl Memtable {
    /// The first rows of a range, up to the one with which they would take `bytes` in blocks.
    pub(super) fn page(&self, range: Range<&[u8]>, bytes: usize) -> Page {
        let (all, mut rows, mut taken) = (self.rows.read(), Vec::new(), 0);
        let bounds = (Bound::Included(range.start), Bound::Excluded(range.end));
        for (key, stored) in all.range::<[u8], _>(bounds) {
            if bytes <= taken {
                return Page { rows, next: Some(key.clone()) };
            }
            taken += layout::row_bytes(key, value(stored.as_ref()));
            rows.push((key.clone(), stored.clone()));
        }
        Page { rows, next: None }
    }
}

/// All memtables, and what commits, checkpoints and the writer wait for.
pub(super) struct Memtables {
    /// Newest first; the first one is active. Changed only under the lock of `queue`.
    list: ArcSwap<Vec<Arc<Memtable>>>,
    /// Memory at which the active memtable is frozen.
    memtable_bytes: usize,
    queue: Mutex<Queue>,
    /// There is a frozen memtable, or the store is dropped.
    work: Condvar,
    /// The writer has made a step, has found no room, or has failed.
    progress: Condvar,
}

#[derive(Default)]
struct Queue {
    /// Memory of the active memtable.
    active_bytes: usize,
    /// Memory of each frozen one, oldest first.
    frozen_bytes: VecDeque<usize>,
    /// Memtables flushed since the store was opened.
    flushed: u64,
    /// The writer's last step found no room on the disk, while a memtable waited.
    is_blocked: bool,
    /// Set with `is_blocked`. Ends when a flush leaves no more frozen than may be.
    lacks_room: bool,
    /// The writer waits for a memtable.
    #[cfg(test)]
    is_idle: bool,
    ending: bool,
    failed: Option<String>,
}

impl Queue {
    fn check(&self) -> Result<(), StateError> {
        match &self.failed {
            Some(reason) => Err(StateError::Engine { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    fn is_crowded(&self) -> bool {
        FROZEN_BYTES_MAX <= self.frozen_bytes.iter().sum()
    }
}

impl Memtables {
    pub(super) fn new(memtable_bytes: usize) -> Self {
        let (queue, work, progress) = Default::default();
        let list = ArcSwap::from_pointee(vec![Arc::default()]);
        Self { list, memtable_bytes, queue, work, progress }
    }

    /// Takes a batch; it is visible when this returns. Waits while too much is frozen. With some
    /// `patience` it is [`StateError::NoSpace`] if the writer made no step for so long; without, the
    /// batch is taken as soon as the disk turns out to be full: that may last for ever.
    pub(super) fn commit(
        &self,
        batch: Batch,
        patience: Option<Duration>,
    ) -> Result<(), StateError> {
        let mut queue = self.queue.lock();
        while queue.failed.is_none() && queue.is_crowded() {
            match patience {
                None if queue.lacks_room => break,
                None => self.progress.wait(&mut queue),
                Some(patience) => {
                    if self.progress.wait_for(&mut queue, patience).timed_out() {
                        return Err(StateError::NoSpace);
                    }
                }
            }
        }
        queue.check()?;
        let list = self.list.load();
        let mut rows = list[0].rows.write();
        for (key, value) in batch.rows {
            let key_bytes = ROW_OVERHEAD_BYTES + key.len();
            queue.active_bytes += key_bytes + value.as_ref().map_or(0, Vec::len);
            // As boxes they give back their spare capacity, which is not counted.
            let value = value.map(|value| Bytes::from(value.into_boxed_slice()));
            if let Some(replaced) = rows.insert(Bytes::from(key.into_boxed_slice()), value) {
                queue.active_bytes -= key_bytes + replaced.map_or(0, |value| value.len());
            }
        }
        drop(rows);
        if self.memtable_bytes <= queue.active_bytes {
            self.freeze_locked(&mut queue);
        }
        Ok(())
    }

    /// Hands the active memtable to the writer, unless it is empty.
    pub(super) fn freeze(&self) {
        self.freeze_locked(&mut self.queue.lock());
    }

    fn freeze_locked(&self, queue: &mut Queue) {
        if 0 < queue.active_bytes {
            queue.frozen_bytes.push_back(std::mem::take(&mut queue.active_bytes));
            self.list.store(Arc::new([&[Arc::default()], &self.list.load()[..]].concat()));
            self.work.notify_one();
        }
    }

    /// A row, if it is here: `Some(None)` if it was removed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.list.load().iter().find_map(|memtable| memtable.rows.read().get(key).cloned())
    }

    /// All memtables, newest first.
    pub(super) fn all(&self) -> Arc<Vec<Arc<Memtable>>> {
        self.list.load_full()
    }

    /// Whether every row is in a run.
    pub(super) fn is_empty(&self) -> bool {
        let queue = self.queue.lock();
        queue.active_bytes == 0 && queue.frozen_bytes.is_empty()
    }

    /// Whether a batch may have to wait.
    pub(super) fn is_crowded(&self) -> bool {
        self.queue.lock().is_crowded()
    }

    /// Whether too much waits for room on the disk.
    pub(super) fn is_full(&self) -> bool {
        let queue = self.queue.lock();
        queue.failed.is_none() && queue.lacks_room && queue.is_crowded()
    }

    /// Waits until the memtables that are frozen now are flushed. Returns `false` if the writer
    /// finds no room for them.
    pub(super) fn wait_for_frozen(&self) -> Result<bool, StateError> {
        let mut queue = self.queue.lock();
        let end = queue.flushed + queue.frozen_bytes.len() as u64;
        while queue.failed.is_none() && queue.flushed < end && !queue.is_blocked {
            self.progress.wait(&mut queue);
        }
        queue.check().map(|()| end <= queue.flushed)
    }

    /// As [`Self::wait_for_frozen`], for everything committed before this call.
    pub(super) fn flush(&self) -> Result<bool, StateError> {
        // On a full disk, each attempt would add a memtable that every read must search.
        if !self.wait_for_frozen()? {
            return Ok(false);
        }
        self.freeze();
        self.wait_for_frozen()
    }

    /// Waits a little. Returns `false` if the store is being dropped.
    pub(super) fn pause(&self, pause: Duration) -> bool {
        let mut queue = self.queue.lock();
        if !queue.ending {
            self.progress.wait_for(&mut queue, pause);
        }
        !queue.ending
    }

    /// Lets the writer end once everything is flushed.
    pub(super) fn end(&self) {
        let mut queue = self.queue.lock();
        self.freeze_locked(&mut queue);
        queue.ending = true;
        self.work.notify_one();
        self.progress.notify_all();
    }

    /// Takes nothing any more.
    pub(super) fn fail(&self, reason: &str) {
        let mut queue = self.queue.lock();
        queue.failed.get_or_insert_with(|| reason.to_owned());
        self.progress.notify_all();
    }

    #[cfg(test)]
    pub(super) fn is_writer_idle(&self) -> bool {
        let queue = self.queue.lock();
        queue.is_idle && queue.frozen_bytes.is_empty()
    }
}

/// The writer's side.
impl Memtables {
    /// Whether the writer must end.
    pub(super) fn is_over(&self) -> bool {
        let queue = self.queue.lock();
        queue.failed.is_some() || queue.ending && queue.frozen_bytes.is_empty()
    }

    /// The memtable to flush next.
    pub(super) fn oldest_frozen(&self) -> Option<Arc<Memtable>> {
        self.list.load()[1..].last().cloned()
    }

    /// The run of the oldest frozen memtable is published.
    pub(super) fn remove_oldest(&self) {
        let mut queue = self.queue.lock();
        let list = self.list.load_full();
        self.list.store(Arc::new(list[..list.len() - 1].to_vec()));
        queue.frozen_bytes.pop_front();
        queue.flushed += 1;
        queue.lacks_room &= queue.is_crowded();
        // Commits do not wait while the rows are freed.
        drop(queue);
    }

    /// The writer has made a step.
    pub(super) fn note_progress(&self) {
        self.queue.lock().is_blocked = false;
        self.progress.notify_all();
    }

    /// The writer has found no room on the disk.
    pub(super) fn note_no_room(&self) {
        let mut queue = self.queue.lock();
        if !queue.frozen_bytes.is_empty() && !queue.is_blocked {
            (queue.is_blocked, queue.lacks_room) = (true, true);
            // Once only: a commit with patience takes each time for progress.
            self.progress.notify_all();
        }
    }

    /// Waits for a frozen memtable or the end, but no longer than `timeout`.
    pub(super) fn wait_for_work(&self, timeout: Option<Duration>) {
        let mut queue = self.queue.lock();
        if queue.ending || !queue.frozen_bytes.is_empty() {
            return;
        }
        #[cfg(test)]
        {
            queue.is_idle = timeout.is_none();
        }
        match timeout {
            Some(timeout) => _ = self.work.wait_for(&mut queue, timeout),
            None => self.work.wait(&mut queue),
        }
        #[cfg(test)]
        {
            queue.is_idle = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const MEMTABLE_BYTES: usize = 1 << 20;

    fn row(key: u32, length: usize) -> Batch {
        Batch { rows: vec![(key.to_be_bytes().to_vec(), Some(vec![7; length]))] }
    }

    /// Memtables that nobody flushes, filled until they say that the next batch would wait.
    fn crowded() -> Memtables {
        let memtables = Memtables::new(MEMTABLE_BYTES);
        for key in (0..).take_while(|_| !memtables.is_crowded()) {
            memtables.commit(row(key, MEMTABLE_BYTES / 4), None).unwrap();
        }
        memtables
    }

    #[test]
    fn memtables_that_nobody_flushes_say_when_the_next_batch_would_wait() {
        let memtables = crowded();
        assert_eq!(memtables.all().len(), 1 + FROZEN_BYTES_MAX / MEMTABLE_BYTES);
        let refused = memtables.commit(Batch::default(), Some(Duration::ZERO));
        assert!(matches!(refused, Err(StateError::NoSpace)), "{refused:?}");
        memtables.remove_oldest();
        assert!(!memtables.is_crowded());
    }

    #[test]
    fn no_batch_waits_for_room_on_the_disk() {
        let memtables = Arc::new(crowded());
        assert!(!memtables.is_full(), "the disk may just be slow");
        let (done, committed) = mpsc::channel();
        let waiting = Arc::clone(&memtables);
        std::thread::spawn(move || done.send(waiting.commit(Batch::default(), None)));
        memtables.note_no_room();
        committed.recv_timeout(Duration::from_secs(60)).expect("it waits for room").unwrap();
        assert!(memtables.is_full());
        memtables.remove_oldest();
        assert!(!memtables.is_full());
    }

    #[test]
    fn neither_overwrites_nor_flushes_on_a_full_disk_add_memtables() {
        let memtables = Memtables::new(MEMTABLE_BYTES);
        (0..100).for_each(|_| memtables.commit(row(0, MEMTABLE_BYTES / 4), None).unwrap());
        assert_eq!(memtables.all().len(), 1);
        memtables.freeze();
        memtables.note_no_room();
        for key in 0..10 {
            memtables.commit(row(key, 1), None).unwrap();
            assert!(!memtables.flush().unwrap());
        }
        assert_eq!(memtables.all().len(), 2);
    }
}
