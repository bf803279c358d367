//! Every call to an open sled: blocks, the manifest, syncs, and what its errors mean.

use std::fs::{self, File};
use std::sync::OnceLock;

use sled::IVec;

use super::layout::{self, RowAt};
use super::open::Paths;
use super::version::Manifest;
use super::{marker, panic_note};
use crate::fs::is_no_space;
use crate::state_store::StateError;

/// What a test does after each write that is not a spacer's.
#[cfg(test)]
type AfterWrite = Box<dyn FnMut(&Engine) + Send>;

/// An opened tree.
pub(super) struct Engine {
    db: sled::Db,
    pub(super) tree: sled::Tree,
    pub(super) paths: Paths,
    /// sled's data file, opened once more for its `fdatasync`.
    file: File,
    /// The first damage that was found. Once it is set, nothing is written any more.
    condemned: OnceLock<String>,
    #[cfg(test)]
    pub(super) after_write: parking_lot::Mutex<Option<AfterWrite>>,
}

impl Engine {
    pub(super) fn new(db: sled::Db, tree: sled::Tree, paths: Paths) -> std::io::Result<Self> {
        let file = File::open(paths.engine.join("db"))?;
        // A killed process may have left unsynced writes. A power cut must not take back what a start has seen.
        file.sync_data()?;
        Ok(Self {
            db,
            tree,
            file,
            paths,
            condemned: OnceLock::new(),
            #[cfg(test)]
            after_write: parking_lot::Mutex::default(),
        })
    }

    /// Calls sled so that a panic in it leaves a note for the next start.
    pub(super) fn call<T>(&self, call: impl FnOnce() -> T) -> T {
        panic_note::noting(&self.paths.note, call)
    }

    /// Makes sure that the next start discards this state.
    pub(super) fn condemn(&self, reason: &str) {
        self.condemned.get_or_init(|| reason.to_owned());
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
        if let Some(damage) = self.condemned.get() {
            let reason = format!("it is damaged and will be discarded at the next start: {damage}");
            return Err(StateError::Engine { reason });
        }
        Ok(())
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<IVec>, StateError> {
        self.call(|| self.tree.get(key)).map_err(|error| self.failure(error))
    }

    /// Writes one key. Not as a batch of sled, which would block readers. Keys are never removed: see
    /// `slots`.
    pub(super) fn set(&self, key: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.call(|| self.tree.insert(key, value)).map_err(|error| {
            let failure = self.failure(error);
            self.condemn(&format!("a write failed: {failure}"));
            failure
        })?;
        #[cfg(test)]
        if let Some(after_write) = self.after_write.lock().as_mut()
            && !layout::is_spacer(key)
        {
            after_write(self);
        }
        Ok(())
    }

    pub(super) fn find_block(&self, slot: u32, number: u32) -> Result<Option<IVec>, StateError> {
        self.get(&layout::block_key(slot, number))
    }

    /// A block of a table that is in use.
    pub(super) fn read_block(&self, slot: u32, number: u32) -> Result<IVec, StateError> {
        self.find_block(slot, number)?.ok_or_else(|| self.damaged("a block of rows is missing"))
    }

    pub(super) fn decode_row(&self, block: &[u8], start: usize) -> Result<RowAt, StateError> {
        RowAt::decode(block, start).ok_or_else(|| self.damaged("a row does not fit its block"))
    }

    /// The manifest; that of an empty store if none was written.
    pub(super) fn read_manifest(&self) -> Result<Manifest, StateError> {
        let Some(stored) = self.get(layout::MANIFEST_KEY)? else { return Ok(Manifest::default()) };
        Manifest::decode(&stored).ok_or_else(|| self.damaged("the manifest cannot be read"))
    }

    pub(super) fn write_manifest(&self, manifest: &[u8]) -> Result<(), StateError> {
        self.set(layout::MANIFEST_KEY, manifest)
    }

    /// Makes what is in the tree durable, and then writes the marker of checkpoint `sequence`.
    pub(super) fn sync(&self, sequence: u64) -> Result<(), StateError> {
        self.call(|| self.db.flush()).map_err(|error| self.failure(error))?;
        self.file.sync_data().map_err(StateError::Io)?;
        let mut blobs = fs::read_dir(self.paths.engine.join("blobs")).map_err(StateError::Io)?;
        if blobs.next().is_some() {
            // Only a bug can bring one about: spacers keep pages small.
            return Err(self.damaged("sled put a page into a file that it never syncs"));
        }
        // The rows are durable. What names them may follow when there is room for it.
        marker::write(&self.paths.marker, sequence).map_err(no_space_or)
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

pub(super) fn no_space_or(error: std::io::Error) -> StateError {
    if is_no_space(&error) { StateError::NoSpace } else { StateError::Io(error) }
}
