//! The seam of the applied state.
//!
//! A [`StateStore`] holds ordered rows and applies atomic [`Batch`]es. It decides nothing: which rows
//! there are is `model`'s business, when to checkpoint is `consensus`'s. [`crate::SledState`] keeps
//! the rows on disk, [`crate::MemoryState`] in memory for simulations; `conformance` holds both to
//! the same contract.

#[cfg(any(test, feature = "conformance"))]
pub mod conformance;

use std::ops::{ControlFlow, Range};

use crate::Limit;
use crate::map_store::MapRef;

/// A set of row changes that take effect together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Rows to write (`Some`) or remove (`None`), in order; later ones win.
    pub rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Why the state could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The engine failed.
    #[error("the state store failed: {reason}")]
    Engine {
        /// The engine's own words.
        reason: String,
    },
    /// A row is not what was written: the state must be discarded and rebuilt.
    #[error("the state is damaged: {reason}")]
    Damaged {
        /// What does not fit.
        reason: String,
    },
    /// The node has lost so much that it cannot tell what it has voted for.
    #[error(
        "this data directory has lost {what}, so its node could forget a vote. Put back the \
         folders `log`, `state` and `snapshots`, or start the node on an empty directory with \
         `--join` and without `--bootstrap`: it then joins as a new node"
    )]
    FilesLost {
        /// What is missing.
        what: &'static str,
    },
    /// The file of a feature map is damaged or missing. All other rows are unaffected.
    #[error("the file maps/{} of a feature map is damaged or missing", .0.hash)]
    MapMissing(MapRef),
    /// A row is longer than [`KEY_BYTES_MAX`] or [`VALUE_BYTES_MAX`]; nothing was written. Only a
    /// bug can cause this.
    #[error("a key of {key_bytes} bytes with a value of {value_bytes} is too long")]
    TooLong {
        /// Length of the key.
        key_bytes: usize,
        /// Length of the value.
        value_bytes: usize,
    },
    /// Another process or another handle has the store open.
    #[error("the state in {path} is in use")]
    InUse {
        /// The store's directory.
        path: std::path::PathBuf,
    },
    /// Written by a version of this program that knows more. Nothing was touched.
    #[error("the state has format {found}, this program knows {known}")]
    UnknownFormat {
        /// The format found on disk.
        found: u32,
        /// The newest format that can be read.
        known: u32,
    },
    /// No room on the disk. Nothing is lost; the same call may succeed later.
    #[error("no space left for the state; free some and the node goes on")]
    NoSpace,
    /// The disk failed.
    #[error("the state's files could not be used")]
    Io(#[source] std::io::Error),
}

/// Sizes of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateStats {
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// Of these, bytes of long values that have files of their own: they take what is in them.
    pub file_bytes: u64,
    /// Checkpoints made since it was opened.
    pub checkpoints: u64,
}

/// What a scan calls with the key and the value of each row, until it breaks.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// What [`StateStore::peek_many`] calls with the index of a key and the value of its row.
pub type ShowRow<'a> = &'a mut dyn FnMut(usize, &[u8]);

/// What [`StateStore::skim`] shows of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Glance<'a> {
    /// All of it: at most [`SHORT_BYTES_MAX`] bytes.
    Short(&'a [u8]),
    /// The length in bytes of a longer one, which was not read.
    Long(usize),
}

/// As [`Visit`], for [`StateStore::skim`].
pub type VisitGlance<'a> = &'a mut dyn FnMut(&[u8], Glance<'_>) -> ControlFlow<()>;

/// Longest value that [`StateStore::skim`] shows, in bytes.
pub const SHORT_BYTES_MAX: usize = 2_048;

/// Rows that [`StateStore::clear`] removes at a time.
const CLEAR_BATCH_ROWS_MAX: Limit = Limit::new(128, 1);

/// Longest key in bytes.
pub const KEY_BYTES_MAX: usize = 256;

/// Longest value in bytes. Far above any row there is; it keeps lengths in 32 bits.
pub const VALUE_BYTES_MAX: usize = 64 << 20;

impl<'a> Glance<'a> {
    /// What is shown of a value.
    pub fn of(value: &'a [u8]) -> Self {
        if value.len() <= SHORT_BYTES_MAX { Self::Short(value) } else { Self::Long(value.len()) }
    }

    /// Length of the value in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Short(value) => value.len(),
            Self::Long(bytes) => *bytes,
        }
    }
}

impl Batch {
    /// Checks the lengths of keys and values. Every store refuses the same batches.
    ///
    /// # Errors
    /// [`StateError::TooLong`] for a key above [`KEY_BYTES_MAX`] or a value above
    /// [`VALUE_BYTES_MAX`].
    pub(crate) fn check_lengths(&self) -> Result<(), StateError> {
        for (key, value) in &self.rows {
            let value_bytes = value.as_ref().map_or(0, Vec::len);
            if KEY_BYTES_MAX < key.len() || VALUE_BYTES_MAX < value_bytes {
                return Err(StateError::TooLong { key_bytes: key.len(), value_bytes });
            }
        }
        Ok(())
    }
}

/// Ordered rows with atomic batches; one per node.
///
/// Contract: a batch is visible to every read that starts after `commit` returned, and durable
/// after the next `checkpoint` that starts then. After a crash the store holds a prefix of the
/// batches that includes every checkpointed one, or says that it is damaged.
///
/// No method has a default, so that no store answers by mistake for one that it stands in front of.
/// Such a one is a [`StateLayer`].
pub trait StateStore: Send + Sync + 'static {
    /// One row.
    ///
    /// # Errors
    /// [`StateError`] if it cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError>;

    /// Shows a row's value if there is one, without a copy. `show` must not use the store.
    ///
    /// # Errors
    /// [`StateError`] if it cannot be read.
    fn peek(&self, key: &[u8], show: &mut dyn FnMut(&[u8])) -> Result<(), StateError>;

    /// Does a `peek` for each key, in any order. It is cheaper for keys that are close to each other.
    ///
    /// # Errors
    /// [`StateError`] if a row cannot be read.
    fn peek_many(&self, keys: &[&[u8]], show: ShowRow<'_>) -> Result<(), StateError>;

    /// Visits the rows of a range in key order until `visit` breaks. Beside writers the view is
    /// fuzzy: hold the group's apply for a consistent one.
    ///
    /// # Errors
    /// [`StateError`] if a row cannot be read.
    fn scan(&self, range: Range<&[u8]>, visit: Visit<'_>) -> Result<(), StateError>;

    /// As `scan`, without reading long values: for who needs few of them, or only their lengths. What
    /// it does not show, `get` gives, unless the row is gone or another since.
    ///
    /// # Errors
    /// [`StateError`] if a row cannot be read.
    fn skim(&self, range: Range<&[u8]>, visit: VisitGlance<'_>) -> Result<(), StateError>;

    /// Applies a batch atomically. May wait for a slow disk, but not for room on a full one: see `is_full`.
    ///
    /// # Errors
    /// [`StateError`] if it cannot be written; the process must then end.
    fn commit(&self, batch: Batch) -> Result<(), StateError>;

    /// Whether a commit that starts now may wait for the disk: such a one belongs off the async
    /// threads. Another one may crowd the store meanwhile, so this is no promise.
    fn commit_may_wait(&self) -> bool;

    /// Whether so much waits for room on the disk that nobody should add to it. Commits are taken all the
    /// same: who has many asks before each, and waits where that takes no thread.
    fn is_full(&self) -> bool;

    /// Waits until what was committed before this call is nobody's backlog any more, for who commits
    /// more than others could wait for. Nothing is durable by that. Blocks; call it off the async threads.
    ///
    /// # Errors
    /// [`StateError::NoSpace`] if that has to wait for room on the disk; any other one if the store has
    /// failed.
    fn settle(&self) -> Result<(), StateError>;

    /// Makes everything committed before this call durable. Blocks; call it off the async threads.
    ///
    /// # Errors
    /// [`StateError::NoSpace`] after some seconds on a full disk. Any other one if the disk failed;
    /// the process must then end.
    fn checkpoint(&self) -> Result<(), StateError>;

    /// Sizes of the store.
    fn stats(&self) -> StateStats;
}

/// Removes all rows of a range in bounded batches and says how many there were. `after_batch` may keep
/// that from crowding others out, and may end it.
///
/// Not atomic: a reader may see a part of the range gone, a crash may leave a part of it. Mark the range
/// as garbage first and call it again after a crash. Rows written into the range meanwhile may or may
/// not survive.
///
/// # Errors
/// [`StateError`] as for `scan` and `commit`, and what `after_batch` gives.
pub fn clear_range(
    store: &dyn StateStore,
    range: Range<&[u8]>,
    after_batch: &mut dyn FnMut() -> Result<(), StateError>,
) -> Result<u64, StateError> {
    let mut cleared: u64 = 0;
    let mut start = range.start.to_vec();
    loop {
        let mut batch = Batch::default();
        store.skim(&start..range.end, &mut |key, _| {
            batch.rows.push((key.to_vec(), None));
            if batch.rows.len() < CLEAR_BATCH_ROWS_MAX.get() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        // The next batch starts behind this one, so that it does not wade through what the
        // engine keeps of the removed rows.
        let Some((last, _)) = batch.rows.last() else { return Ok(cleared) };
        start.clone_from(last);
        start.push(0);
        cleared += batch.rows.len() as u64;
        store.commit(batch)?;
        after_batch()?;
    }
}

/// A store in front of another one that has its own way with commits or checkpoints.
///
/// It is a [`StateStore`] by the one delegation below: a method that the seam gains does not
/// compile until it is passed on there, for all layers.
pub trait StateLayer: Send + Sync + 'static {
    /// The store behind it.
    fn inner(&self) -> &dyn StateStore;

    /// Stands in for the inner store's [`StateStore::commit`].
    ///
    /// # Errors
    /// As for the inner store.
    fn commit_through(&self, batch: Batch) -> Result<(), StateError> {
        self.inner().commit(batch)
    }

    /// Stands in for the inner store's [`StateStore::checkpoint`].
    ///
    /// # Errors
    /// As for the inner store.
    fn checkpoint_through(&self) -> Result<(), StateError> {
        self.inner().checkpoint()
    }
}

impl<L: StateLayer> StateStore for L {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.inner().get(key)
    }

    fn peek(&self, key: &[u8], show: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        self.inner().peek(key, show)
    }

    fn peek_many(&self, keys: &[&[u8]], show: ShowRow<'_>) -> Result<(), StateError> {
        self.inner().peek_many(keys, show)
    }

    fn scan(&self, range: Range<&[u8]>, visit: Visit<'_>) -> Result<(), StateError> {
        self.inner().scan(range, visit)
    }

    fn skim(&self, range: Range<&[u8]>, visit: VisitGlance<'_>) -> Result<(), StateError> {
        self.inner().skim(range, visit)
    }

    fn commit(&self, batch: Batch) -> Result<(), StateError> {
        self.commit_through(batch)
    }

    fn commit_may_wait(&self) -> bool {
        self.inner().commit_may_wait()
    }

    fn is_full(&self) -> bool {
        self.inner().is_full()
    }

    fn settle(&self) -> Result<(), StateError> {
        self.inner().settle()
    }

    fn checkpoint(&self) -> Result<(), StateError> {
        self.checkpoint_through()
    }

    fn stats(&self) -> StateStats {
        self.inner().stats()
    }
}
