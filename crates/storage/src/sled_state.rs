//! The state store on disk: sorted runs of packed rows, in one `sled` tree per node.
//!
//! A key of sled costs far more than a row's bytes, so rows are packed into *blocks*, one key each, as
//! in a log-structured merge tree. Commits go to a *memtable* (`memtable`). A thread (`writer`)
//! flushes it as a *run* of *tables* (`table`), and merges runs. One key, the *manifest* (`version`),
//! names the runs; it is written last, so a crash leaves a flush whole or not at all. A read looks at
//! the memtables and then at the runs, newest first.
//!
//! sled's own `flush` does not survive a power loss. Nothing here is trusted as the only durable
//! copy, and no acknowledgement waits for it; a *checkpoint* is what can be relied on: flush, then
//! `fdatasync` of sled's file, then a marker that names the checkpoint. A store that does not open,
//! lacks a checkpoint that its marker names, or turned out to be damaged, is discarded at the next
//! start, which says so ([`Opened::Discarded`]); the caller rebuilds it from snapshots and the log.
//!
//! # Files
//!
//! | path | content |
//! |---|---|
//! | `lock` | empty; locked while the store is open |
//! | `packed/sled/` | sled's files. `blobs/` stays empty: sled never syncs what it puts there |
//! | `packed/values/` | long values, each in a file that is named by the SHA-256 of its content |
//! | `packed/checkpoint` | the marker |
//! | `packed/opening` | only while sled opens: starts that tried, in decimal. From the third start that was killed there on, the state is discarded |
//! | `packed/damaged` | why the next start must discard the state: what was found damaged, a failed write, or the message of a panic inside sled. Written by a panic hook, because a release build aborts |
//! | `current/` | a state of format 3, which a start converts (`format3`) |
//! | `discarded-N/` | being deleted |
//!
//! # The marker, format 5
//!
//! | bytes | field |
//! |---|---|
//! | 0–7 | `AHSTATE\0` |
//! | 8–11 | format of this file and of the rows, `u32` little-endian |
//! | 12–19 | sequence number of the newest completed checkpoint, `u64` little-endian |
//! | 20–23 | CRC32C of bytes 0–19, little-endian |
//!
//! # The tree, format 5
//!
//! Numbers are big-endian in keys and little-endian in values.
//!
//! | key | value |
//! |---|---|
//! | `00` "manifest" | newest checkpoint begun `u64`, bytes of live rows `u64`, then the runs, newest first |
//! | `01` slot `u32` | the directory entry of a slot (`slots`): run `u64`, table `u32`, blocks `u32`. Empty if the slot is free |
//! | `02` slot `u32`, block `u32`, `00` | a block, or empty |
//! | `02` slot `u32`, block `u32`, `01` to `09` | empty: spacers, which give the block a page of sled to itself |
//!
//! A run in the manifest: id `u64`, first table `u32`, last table plus one `u32`, sum of the tables'
//! checksums `u64`, length of the floor `u16`, floor. A block is a sequence of rows in key order:
//!
//! | row | meaning |
//! |---|---|
//! | key length `u16`, value length `u16`, key, value | a value of at most 16 KiB |
//! | key length `u16`, `FFFE`, key, value length `u32`, CRC32C `u32`, SHA-256 | a longer value, in a file |
//! | key length `u16`, `FFFF`, key | a tombstone |
//!
//! A reader who finds a file gone was overtaken and looks again. When files are written, synced and
//! removed: see `files`.
//!
//! Not here: when to checkpoint (`consensus`), what the rows mean (`model`).

mod bloom;
mod cursor;
mod engine;
mod files;
mod format3;
mod inventory;
mod layout;
mod marker;
mod memtable;
mod merge_policy;
mod open;
mod panic_note;
mod room;
mod slots;
mod table;
mod version;
mod writer;

#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use self::cursor::MergedRows;
use self::engine::Engine;
use self::files::ValueFiles;
use self::layout::{FileRef, Value};
use self::memtable::Memtables;
pub(crate) use self::open::lock;
use self::open::{Opening, Paths};
use self::room::Room;
use self::table::{Found, LastBlocks};
use self::version::Version;
use self::writer::Writer;
use crate::fs::{FileSystem, RealFs, RealLock};
use crate::state_store::{
    Batch, Glance, ShowRow, StateError, StateStats, StateStore, Visit, VisitGlance,
};

/// The directory with everything that is discarded together. Release 0.1.0 does not know it, and
/// rebuilds its own state after a rollback.
pub(crate) const CONTENT: &str = "packed";
/// The same of format 3.
pub(crate) const FORMAT_3_CONTENT: &str = "current";

/// Looks that a reader of a long value takes before it calls the value damaged. Each look but the
/// last was overtaken by a write of the same row, and by a checkpoint.
const LOOKS_MAX: usize = 100;

/// Between two looks at a full disk.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
/// Looks of a checkpoint that waits for room.
const ROOM_LOOKS_MAX: u32 = 20;

/// How the store works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SledConfig {
    /// Memory for cached pages, in bytes. sled may exceed it by a factor of two or three.
    pub cache_bytes_max: u64,
}

impl Default for SledConfig {
    fn default() -> Self {
        Self { cache_bytes_max: 64 << 20 }
    }
}

/// The shape of the runs. No part of the format: a store opens with any.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// Memory at which a memtable is flushed.
    memtable_bytes: usize,
    /// Rows at which a table ends. `room` must keep enough for one.
    table_bytes: usize,
    /// Rows in a block, at most 16 KiB. Larger blocks make writes cheaper, and cache misses dearer.
    /// sled's cache counts a page as the next power of two.
    block_bytes: usize,
    /// Runs of one size that are merged into one. At least 2.
    fanout: u64,
    /// Smaller runs count as this large, and less garbage causes no merge.
    run_bytes_min: u64,
}

impl Sizes {
    const DEFAULT: Self = Self {
        memtable_bytes: 8 << 20,
        table_bytes: 512 << 10,
        block_bytes: 15 << 10,
        fanout: 8,
        run_bytes_min: 32 << 10,
    };
}

/// What was found when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opened {
    /// There was no store.
    New,
    /// It holds everything up to this checkpoint, and a prefix of what came after.
    Intact {
        /// Sequence number of the newest checkpoint in it, complete or not.
        checkpoint: u64,
    },
    /// It could not be used and is empty now: rebuild it from snapshots and the log.
    Discarded {
        /// What was wrong with it.
        reason: String,
    },
}

/// Ordered rows in sled. Dropping it flushes the memtables, without making it durable.
#[derive(Debug)]
pub struct SledState {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
    /// The sequence number of the last checkpoint.
    checkpointer: Mutex<u64>,
    /// Whether something was committed since the last checkpoint began.
    dirty: AtomicBool,
    checkpoints: AtomicU64,
    /// Dropped last.
    _lock: Arc<RealLock>,
}

/// What readers, checkpoints and the writer share.
struct Shared {
    engine: Engine,
    files: ValueFiles,
    memtables: Memtables,
    version: ArcSwap<Version>,
    /// The newest checkpoint that was begun. Held while the manifest is written.
    sequence: Mutex<u64>,
    room: Mutex<Room>,
}

impl Shared {
    /// Whether sled may be given one more table, or a checkpoint.
    fn has_room(&self) -> Result<bool, StateError> {
        self.room.lock().has().map_err(StateError::Io)
    }

    /// Writes the manifest of a version whose tables are written, and shows the version to readers.
    fn publish(&self, version: Version) -> Result<(), StateError> {
        let sequence = self.sequence.lock();
        self.engine.write_manifest(&version.encode(*sequence))?;
        self.version.store(Arc::new(version));
        Ok(())
    }

    /// Makes the published runs durable as checkpoint `next`.
    fn checkpoint(&self, next: u64) -> Result<(), StateError> {
        self.engine.check()?;
        self.files.begin(next);
        let mut sequence = self.sequence.lock();
        *sequence = next;
        self.engine.write_manifest(&self.version.load().encode(next))?;
        drop(sequence);
        self.engine.sync(next)?;
        self.files.collect(next);
        Ok(())
    }

    /// The newest row of a key in the runs.
    fn find(
        &self,
        key: &[u8],
        blocks: Option<&mut LastBlocks>,
    ) -> Result<Option<Found>, StateError> {
        version::find(&self.engine, &self.version.load().runs, key, blocks)
    }

    /// A long value; `None` if its file is gone or damaged.
    fn read_file(&self, file: &FileRef) -> Result<Option<Vec<u8>>, StateError> {
        self.files.read(file).map_err(|error| {
            if open::is_of_surroundings(&error) {
                StateError::Io(error)
            } else {
                self.engine.damaged(&format!("the file of a long value cannot be read: {error}"))
            }
        })
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("dir", &self.engine.paths.dir).finish_non_exhaustive()
    }
}

impl SledState {
    /// Opens the store in `dir`, which is made if it does not exist. Blocks for as long as sled
    /// recovers, or a state of an earlier release is converted.
    ///
    /// # Errors
    /// [`StateError::InUse`], [`StateError::UnknownFormat`], or [`StateError::Io`] if the disk does
    /// not let it be opened or made. Damage is no error: see [`Opened::Discarded`].
    pub fn open(dir: &Path, config: SledConfig) -> Result<(Self, Opened), StateError> {
        Self::open_with(dir, config, Sizes::DEFAULT, &(Arc::new(RealFs) as Arc<dyn FileSystem>))
    }

    /// As `open`, with long values on a disk of their own.
    fn open_with(
        dir: &Path,
        config: SledConfig,
        sizes: Sizes,
        disk: &Arc<dyn FileSystem>,
    ) -> Result<(Self, Opened), StateError> {
        let (paths, old) = (Paths::new(dir), Paths::of_format_3(dir));
        let lock = Arc::new(lock(dir, "lock")?);
        open::prepare(dir).map_err(StateError::Io)?;
        let start = || {
            let (opening, opened) = open::open(&paths, &config, disk)?;
            let (mut store, writer) = Self::new(opening, sizes, Arc::clone(&lock))?;
            store.spawn(writer)?;
            Ok((store, opened))
        };
        if old.content.try_exists().map_err(StateError::Io)? {
            return format3::convert(&old, &paths, &**disk, || start().map(|(store, _)| store));
        }
        start()
    }

    /// A store, and its writer, which does not run yet.
    fn new(
        opening: Opening,
        sizes: Sizes,
        lock: Arc<RealLock>,
    ) -> Result<(Self, Writer), StateError> {
        let Opening { engine, files, sequence, version, orphans, slots } = opening;
        let room = Room::new(&engine.paths.engine.join("db")).map_err(StateError::Io)?;
        let shared = Arc::new(Shared {
            engine,
            files,
            memtables: Memtables::new(sizes.memtable_bytes),
            version: ArcSwap::from_pointee(version),
            sequence: Mutex::new(sequence),
            room: Mutex::new(room),
        });
        let writer = Writer::new(Arc::clone(&shared), sizes, slots, orphans);
        let store = Self {
            shared,
            writer: None,
            checkpointer: Mutex::new(sequence),
            dirty: AtomicBool::new(true),
            checkpoints: AtomicU64::new(0),
            _lock: lock,
        };
        Ok((store, writer))
    }

    fn spawn(&mut self, writer: Writer) -> Result<(), StateError> {
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("state-writer".to_owned()).spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| writer.run())).is_err() {
                // Only in a build that unwinds. Those who wait must not wait for ever.
                shared.engine.condemn("the engine panicked while it wrote");
                shared.memtables.fail("the engine panicked");
            }
        });
        self.writer = Some(thread.map_err(StateError::Io)?);
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn set_full(&self, is_full: bool) {
        self.shared.room.lock().is_full = is_full;
    }

    /// Waits until sled's files stand still, so that a copy of them is what a crash would leave.
    #[cfg(test)]
    pub(crate) fn wait_for_merges(&self) {
        while !self.shared.memtables.is_writer_idle() {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.shared.engine.tree.flush().unwrap();
    }

    /// Commits a batch. With some `patience` it does not wait for ever while nothing is written.
    ///
    /// # Errors
    /// As [`StateStore::commit`]; [`StateError::NoSpace`] if patience was over and nothing was done.
    pub(crate) fn commit_within(
        &self,
        batch: Batch,
        patience: Option<Duration>,
    ) -> Result<(), StateError> {
        batch.check_lengths()?;
        self.shared.engine.check()?;
        self.shared.memtables.commit(batch, patience)?;
        self.dirty.store(true, Ordering::Release);
        Ok(())
    }

    /// Bytes of keys and values, counted row by row.
    ///
    /// # Errors
    /// [`StateError`] if a row cannot be read.
    pub fn live_bytes(&self) -> Result<u64, StateError> {
        let mut bytes = 0;
        self.skim(&[][..]..layout::END, &mut |key, value| {
            bytes += (key.len() + value.bytes()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }

    /// Removes the store in `dir`, which must not be open: the next open finds none. For one that
    /// takes far more room than its rows need, as sled never gives any back.
    ///
    /// # Errors
    /// [`StateError::InUse`], [`StateError::Io`].
    pub fn discard(dir: &Path) -> Result<(), StateError> {
        let _lock = lock(dir, "lock")?;
        let all = [Paths::new(dir), Paths::of_format_3(dir)];
        all.iter().try_for_each(open::discard).map_err(StateError::Io)
    }

    /// Flushes the memtables and makes the runs durable, if the disk has the room.
    fn make_durable(&self, sequence: u64) -> Result<(), StateError> {
        for _ in 0..ROOM_LOOKS_MAX {
            if self.shared.has_room()? && self.shared.memtables.flush()? {
                return self.shared.checkpoint(sequence);
            }
            if !self.shared.memtables.pause(ROOM_PAUSE) {
                break;
            }
        }
        Err(StateError::NoSpace)
    }

    /// [`StateStore::peek`], which may reuse the blocks of earlier lookups.
    fn peek_row(
        &self,
        key: &[u8],
        blocks: Option<&mut LastBlocks>,
        show: &mut dyn FnMut(&[u8]),
    ) -> Result<(), StateError> {
        if let Some(value) = self.shared.memtables.get(key) {
            value.iter().for_each(|value| show(value));
            return Ok(());
        }
        match self.shared.find(key, blocks)?.as_ref().map_or(Value::Deleted, Found::value) {
            Value::Deleted => {}
            Value::Inline(value) => show(value),
            Value::Filed(_) => self.get(key)?.iter().for_each(|value| show(value)),
        }
        Ok(())
    }

    /// Shows the newest row of each key in a range, tombstones included, without reading files.
    fn walk(
        &self,
        range: Range<&[u8]>,
        mut visit: impl FnMut(&[u8], Value<'_>) -> Result<ControlFlow<()>, StateError>,
    ) -> Result<(), StateError> {
        if range.is_empty() {
            return Ok(());
        }
        // In this order: a memtable that is missing in the list is in the version.
        let memtables = self.shared.memtables.all();
        let version = self.shared.version.load_full();
        let mut rows = MergedRows::new(&self.shared.engine, &memtables, &version.runs, range)?;
        while let Some((key, value)) = rows.row()
            && visit(key, value)?.is_continue()
        {
            rows.advance()?;
        }
        Ok(())
    }
}

impl Drop for SledState {
    fn drop(&mut self) {
        self.shared.memtables.end();
        if let Some(writer) = self.writer.take() {
            // It catches its own panics.
            let _ = writer.join();
        }
    }
}

impl StateStore for SledState {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        for _ in 0..LOOKS_MAX {
            if let Some(value) = self.shared.memtables.get(key) {
                return Ok(value.map(Vec::from));
            }
            match self.shared.find(key, None)?.as_ref().map_or(Value::Deleted, Found::value) {
                Value::Deleted => return Ok(None),
                Value::Inline(value) => return Ok(Some(value.to_vec())),
                Value::Filed(file) => {
                    if let Some(value) = self.shared.read_file(&file)? {
                        return Ok(Some(value));
                    }
                }
            }
        }
        Err(self.shared.engine.damaged("the file of a long value is missing or fails its checksum"))
    }

    fn peek(&self, key: &[u8], show: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        self.peek_row(key, None, show)
    }

    fn peek_many(&self, keys: &[&[u8]], show: ShowRow<'_>) -> Result<(), StateError> {
        let mut sorted: Vec<_> = keys.iter().copied().zip(0_usize..).collect();
        sorted.sort_unstable();
        let mut blocks = LastBlocks::default();
        sorted.into_iter().try_for_each(|(key, index)| {
            self.peek_row(key, Some(&mut blocks), &mut |value| show(index, value))
        })
    }

    fn scan(&self, range: Range<&[u8]>, visit: Visit<'_>) -> Result<(), StateError> {
        self.walk(range, |key, value| match value {
            Value::Deleted => Ok(ControlFlow::Continue(())),
            Value::Inline(value) => Ok(visit(key, value)),
            Value::Filed(file) => {
                let value = match self.shared.read_file(&file)? {
                    Some(value) => Some(value),
                    None => self.get(key)?,
                };
                Ok(value.map_or(ControlFlow::Continue(()), |value| visit(key, &value)))
            }
        })
    }

    fn skim(&self, range: Range<&[u8]>, visit: VisitGlance<'_>) -> Result<(), StateError> {
        self.walk(range, |key, value| {
            Ok(match value {
                Value::Deleted => ControlFlow::Continue(()),
                Value::Inline(value) => visit(key, Glance::of(value)),
                Value::Filed(file) => visit(key, Glance::Long(file.bytes as usize)),
            })
        })
    }

    fn commit(&self, batch: Batch) -> Result<(), StateError> {
        self.commit_within(batch, None)
    }

    fn commit_may_wait(&self) -> bool {
        self.shared.memtables.is_crowded()
    }

    fn is_full(&self) -> bool {
        self.shared.memtables.is_full()
    }

    fn settle(&self) -> Result<(), StateError> {
        // The active memtable is nobody's backlog, and flushing it would make a run of each piece.
        self.shared.memtables.wait_for_frozen()?;
        let is_settled = self.shared.memtables.is_empty();
        if is_settled || !self.is_full() && self.shared.has_room()? {
            Ok(())
        } else {
            Err(StateError::NoSpace)
        }
    }

    fn checkpoint(&self) -> Result<(), StateError> {
        // An idle store reports damage that a reader has found, too.
        self.shared.engine.check()?;
        // Held to the end, so that a second caller does not return before its rows are durable.
        let mut sequence = self.checkpointer.lock();
        if self.dirty.swap(false, Ordering::AcqRel) {
            let next = *sequence + 1;
            self.make_durable(next).inspect_err(|error| {
                self.dirty.store(true, Ordering::Release);
                // A failed sync may have dropped pages: it is never retried.
                if !matches!(error, StateError::NoSpace) {
                    self.shared.memtables.fail(&error.to_string());
                }
            })?;
            *sequence = next;
        }
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn stats(&self) -> StateStats {
        let file_bytes = self.shared.files.bytes();
        StateStats {
            disk_bytes: self.shared.engine.tree_bytes() + file_bytes,
            file_bytes,
            checkpoints: self.checkpoints.load(Ordering::Relaxed),
        }
    }
}
