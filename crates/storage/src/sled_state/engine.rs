//! The tree and the files around it: reads, batches of rows, checkpoints.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::buffer::Rows;
use super::files::{FileName, ValueFiles};
use super::key_set::KeySet;
use super::layout::{self, ChunkRef, FileRef, LongRef, RowSum, Stored};
use super::open::{self, Opening, Paths};
use super::{marker, panic_note};
use crate::fs::is_no_space;
use crate::state_store::StateError;

/// An opened tree.
#[derive(Debug)]
pub(super) struct Engine {
    db: sled::Db,
    pub(super) tree: sled::Tree,
    /// What the tree holds. A row is noted here before it leaves the buffer.
    keys: KeySet,
    paths: Paths,
    /// sled's data file, opened once more for its `fdatasync`.
    file: File,
    /// Long values.
    pub(super) files: ValueFiles,
    /// Set when the state is known to be damaged; nothing is written any more.
    condemned: AtomicBool,
}

/// What is in the tree. Belongs to the only thread that writes rows.
#[derive(Debug)]
pub(super) struct Written {
    chunk_id_next: u64,
    sum: RowSum,
}

/// A row as the tree holds it.
pub(super) enum Found {
    Whole(sled::IVec),
    Long(LongRef),
}

impl Engine {
    pub(super) fn new(opening: Opening, paths: Paths) -> Result<(Self, Written), StateError> {
        let written = Written {
            chunk_id_next: opening.chunk_id_last.map_or(0, |last| last + 1),
            sum: opening.sum,
        };
        let file = File::open(paths.engine.join("db")).map_err(StateError::Io)?;
        let condemned = AtomicBool::new(false);
        let Opening { db, tree, keys, files, .. } = opening;
        Ok((Self { db, tree, keys, paths, file, files, condemned }, written))
    }

    /// Calls sled so that a panic in it leaves a note for the next start.
    pub(super) fn call<T>(&self, call: impl FnOnce() -> T) -> T {
        panic_note::noting(&self.paths.note, call)
    }

    /// Makes sure that the next start discards this state.
    pub(super) fn condemn(&self, reason: &str) {
        self.condemned.store(true, Ordering::Release);
        if let Err(error) = panic_note::write(&self.paths.note, reason) {
            // No room for a note. A store without a marker is discarded as well.
            tracing::warn!(%error, "the note about a damaged state could not be written");
            if let Err(error) = fs::remove_file(&self.paths.marker) {
                tracing::error!(%error, "the damaged state could not be marked");
            }
        }
    }

    /// Refuses to write to a state that is known to be damaged.
    pub(super) fn check(&self) -> Result<(), StateError> {
        if self.condemned.load(Ordering::Acquire) {
            let reason = "it is damaged and will be discarded at the next start".to_owned();
            return Err(StateError::Engine { reason });
        }
        Ok(())
    }

    /// A value; a long one only if all of it is there.
    pub(super) fn read(&self, key: &[u8]) -> Result<Option<Option<Vec<u8>>>, StateError> {
        let row_key = layout::row_key(key);
        let Some(stored) = self.stored(&row_key, layout::key_hash(&row_key))? else {
            return Ok(None);
        };
        match self.decode(&stored)? {
            Stored::Whole(value) => Ok(Some(Some(value.to_vec()))),
            Stored::Long(reference) => Ok(Some(self.read_long(reference)?)),
        }
    }

    /// A row, without a look at the keys first: that misses the processor's caches, and is of no use for
    /// a row that is there.
    pub(super) fn find(&self, key: &[u8]) -> Result<Option<Found>, StateError> {
        let stored = self.call(|| self.tree.get(layout::row_key(key)));
        stored.map_err(|error| self.failure(error))?.map(|stored| self.found(stored)).transpose()
    }

    fn found(&self, stored: sled::IVec) -> Result<Found, StateError> {
        match self.decode(&stored)? {
            Stored::Whole(_) => Ok(Found::Whole(stored)),
            Stored::Long(reference) => Ok(Found::Long(reference)),
        }
    }

    /// What the tree holds of a row.
    fn stored(&self, row_key: &[u8], key_hash: u64) -> Result<Option<sled::IVec>, StateError> {
        if !self.keys.may_hold(key_hash) {
            return Ok(None);
        }
        self.call(|| self.tree.get(row_key)).map_err(|error| self.failure(error))
    }

    /// A long value; `None` if its chunks are not all there, or its file is not.
    pub(super) fn read_long(&self, reference: LongRef) -> Result<Option<Vec<u8>>, StateError> {
        match reference {
            LongRef::Chunked(reference) => {
                let value = self.call(|| read_chunks(&self.tree, reference));
                value.map_err(|error| self.failure(error))
            }
            LongRef::Filed(reference) => self.files.read(&reference).map_err(|error| {
                if open::is_of_surroundings(&error) {
                    StateError::Io(error)
                } else {
                    self.damaged(&format!("the file of a long value cannot be read: {error}"))
                }
            }),
        }
    }

    /// The rows of a range: keys of the tree, with their prefix.
    pub(super) fn range(
        &self,
        range: Range<&[u8]>,
    ) -> impl Iterator<Item = Result<(sled::IVec, Found), StateError>> {
        let mut rows = self.tree.range(layout::row_key(range.start)..layout::row_key(range.end));
        std::iter::from_fn(move || {
            let row = self.call(|| rows.next())?;
            let row = row.map_err(|error| self.failure(error));
            Some(row.and_then(|(key, stored)| Ok((key, self.found(stored)?))))
        })
    }

    /// Writes and removes rows in one batch.
    ///
    /// # Errors
    /// [`StateError::NoSpace`] if a file found no room: nothing has changed then.
    pub(super) fn apply(&self, written: &mut Written, rows: &Rows) -> Result<(), StateError> {
        self.check()?;
        let filed = self.write_files(rows)?;
        let (batch, released) = self.lay_out(written, rows, &filed)?;
        self.call(|| self.tree.apply_batch(batch)).map_err(|error| {
            let failure = self.failure(error);
            self.condemn(&format!("a batch may be torn: {failure}"));
            failure
        })?;
        self.files.release(released);
        Ok(())
    }

    /// Writes the files of the longest values, durably, before the tree names them.
    fn write_files<'a>(&self, rows: &'a Rows) -> Result<BTreeMap<&'a Bytes, FileRef>, StateError> {
        let mut filed = BTreeMap::new();
        for (key, value) in rows {
            let Some(value) = value.as_ref().filter(|value| layout::has_file(value)) else {
                continue;
            };
            match self.files.take(value, layout::length(value)?) {
                Ok(reference) => filed.insert(key, reference),
                Err(error) => {
                    self.files.release(filed.values().map(|reference| reference.name));
                    return Err(no_space_or(error));
                }
            };
        }
        self.files.sync().map_err(StateError::Io)?;
        Ok(filed)
    }

    /// Rows as the tree sees them: long values cut, the chunks of replaced ones removed; and what
    /// all rows come to then. Also the files that rows do not name any more.
    fn lay_out(
        &self,
        written: &mut Written,
        rows: &Rows,
        filed: &BTreeMap<&Bytes, FileRef>,
    ) -> Result<(sled::Batch, Vec<FileName>), StateError> {
        let (mut batch, mut released) = (sled::Batch::default(), Vec::new());
        for (key, value) in rows {
            let row_key = layout::row_key(key);
            let key_hash = layout::key_hash(&row_key);
            let before = self.stored(&row_key, key_hash)?;
            match (&before, value) {
                (None, Some(_)) => self.keys.insert(key_hash),
                (Some(_), None) => self.keys.remove(key_hash),
                (None, None) | (Some(_), Some(_)) => {}
            }
            if let Some(before) = before {
                written.sum.remove(key_hash, &before);
                match self.decode(&before)? {
                    Stored::Whole(_) => {}
                    Stored::Long(LongRef::Chunked(before)) => {
                        (0..before.count())
                            .for_each(|number| batch.remove(before.chunk_key(number)));
                    }
                    Stored::Long(LongRef::Filed(before)) => released.push(before.name),
                }
            }
            let stored = match (value, filed.get(key)) {
                (None, _) => {
                    batch.remove(row_key);
                    continue;
                }
                (Some(_), Some(reference)) => reference.encode(),
                (Some(value), None) if value.len() <= layout::PART_BYTES_MAX => {
                    layout::whole(value)
                }
                (Some(value), None) => {
                    let reference = ChunkRef::of(written.chunk_id_next, value)?;
                    written.chunk_id_next += 1;
                    for (number, part) in (0..).zip(value.chunks(layout::PART_BYTES_MAX)) {
                        batch.insert(reference.chunk_key(number), part);
                    }
                    reference.encode()
                }
            };
            written.sum.add(key_hash, &stored);
            batch.insert(row_key, stored);
        }
        batch.insert(layout::SUM_KEY, &written.sum.encode());
        Ok((batch, released))
    }

    /// Makes what is in the tree durable and publishes it as checkpoint `sequence`.
    pub(super) fn checkpoint(&self, sequence: u64) -> Result<(), StateError> {
        self.check()?;
        self.files.begin(sequence);
        let flushed = self.call(|| {
            self.tree.insert(layout::SEQUENCE_KEY, &sequence.to_le_bytes())?;
            self.db.flush()
        });
        flushed.map_err(|error| self.failure(error))?;
        self.file.sync_data().map_err(StateError::Io)?;
        let mut blobs = fs::read_dir(self.paths.engine.join("blobs")).map_err(StateError::Io)?;
        if blobs.next().is_some() {
            // Only a bug can bring one about: rows are too small.
            return Err(self.damaged("sled put a page into a file that it never syncs"));
        }
        // The rows are durable. What names them may follow when there is room for it.
        marker::write(&self.paths.marker, sequence).map_err(no_space_or)?;
        self.files.collect(sequence);
        Ok(())
    }

    /// Bytes of sled's files.
    pub(super) fn tree_bytes(&self) -> u64 {
        // Only a directory that cannot be listed has no size.
        self.db.size_on_disk().unwrap_or(0)
    }

    /// Condemns the state for a reason found by the caller.
    pub(super) fn damaged(&self, reason: &str) -> StateError {
        self.condemn(reason);
        StateError::Damaged { reason: reason.to_owned() }
    }

    fn decode<'a>(&self, stored: &'a [u8]) -> Result<Stored<'a>, StateError> {
        layout::decode(stored).map_err(|error| self.damaged(&error.to_string()))
    }

    /// Turns the engine's error into ours and condemns a damaged store.
    fn failure(&self, error: sled::Error) -> StateError {
        match error {
            sled::Error::Io(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
                StateError::Io(error)
            }
            sled::Error::Io(_) | sled::Error::Corruption { .. } => self.damaged(&error.to_string()),
            sled::Error::CollectionNotFound(_)
            | sled::Error::Unsupported(_)
            | sled::Error::ReportableBug(_) => StateError::Engine { reason: error.to_string() },
        }
    }
}

impl Found {
    /// The value of a row stored whole.
    pub(super) fn whole(stored: &sled::IVec) -> &[u8] {
        // `Engine::found` has decoded it before.
        stored.get(1..).unwrap_or_default()
    }
}

/// Reads the chunks of a long value; `None` if they are not all there.
pub(super) fn read_chunks(
    tree: &sled::Tree,
    reference: ChunkRef,
) -> Result<Option<Vec<u8>>, sled::Error> {
    let mut value = Vec::with_capacity(reference.bytes as usize);
    for (number, chunk) in (0..).zip(tree.scan_prefix(reference.prefix())) {
        let (key, part) = chunk?;
        if *key != reference.chunk_key(number) || (reference.bytes as usize) < value.len() {
            return Ok(None);
        }
        value.extend_from_slice(&part);
    }
    let complete =
        value.len() == reference.bytes as usize && crc32c::crc32c(&value) == reference.crc;
    Ok(complete.then_some(value))
}

fn no_space_or(error: std::io::Error) -> StateError {
    if is_no_space(&error) { StateError::NoSpace } else { StateError::Io(error) }
}
