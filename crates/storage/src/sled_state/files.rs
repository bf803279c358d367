//! Long values, each in a file beside the tree.
//!
//! A file is named by the SHA-256 of what is in it and never changes, so rows with the same value
//! share it. Only the thread that writes rows makes files and gives them up; checkpoints remove those
//! that no row names any more.
//!
//! Invariants: a file is complete and durable, with its name, before the tree names it: sled decides
//! by itself when a row reaches the disk. It is removed only after a checkpoint whose rows do not name
//! it: until then a crash may bring back one that does.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::layout::FileRef;
use crate::fs::{File, FileSystem};
use crate::sha256::Sha256;

/// SHA-256 of a file's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName(pub(super) [u8; 32]);

/// What the tree says of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Named {
    /// Rows that name it.
    rows: u32,
    bytes: u32,
}

/// The files that the rows of a tree name.
pub(super) type NamedFiles = BTreeMap<FileName, Named>;

/// See the module.
pub(super) struct ValueFiles {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    held: Mutex<Held>,
    /// Bytes of all files. Whoever asks for them waits for no disk.
    bytes: AtomicU64,
}

#[derive(Default)]
struct Held {
    files: BTreeMap<FileName, HeldFile>,
    /// Written, and maybe not on the disk.
    unsynced: Vec<Arc<dyn File>>,
    /// Files that no row names, and the checkpoint after which they may go.
    unnamed: BTreeMap<FileName, u64>,
    /// The checkpoint that will make durable what is written now.
    checkpoint: u64,
}

#[derive(Clone, Copy, Debug)]
struct HeldFile {
    rows: u32,
    bytes: u32,
}

/// Why the files are not those that the tree names.
pub(super) enum Unfit {
    /// One is missing or damaged.
    Damaged(String),
    /// They could not be looked at.
    Io(io::Error),
}

impl From<io::Error> for Unfit {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl FileName {
    fn of(value: &[u8]) -> Self {
        Self(Sha256::new_with_prefix(value).finish())
    }
}

/// 64 hexadecimal digits: the file's name on the disk.
impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Counts one more row that names a file.
pub(super) fn note(named: &mut NamedFiles, reference: FileRef) {
    named.entry(reference.name).or_insert(Named { rows: 0, bytes: reference.bytes }).rows += 1;
}

/// A value in `dir`; `None` if its file is gone or is not what it should be.
pub(super) fn read(
    fs: &dyn FileSystem,
    dir: &Path,
    reference: &FileRef,
) -> io::Result<Option<Vec<u8>>> {
    let mut value = vec![0; reference.bytes as usize];
    let read = fs.open(&dir.join(reference.name.to_string())).and_then(|file| {
        file.read_at(&mut value, 0)?;
        Ok(file.length()? == u64::from(reference.bytes))
    });
    match read {
        Ok(is_whole) => Ok((is_whole && crc32c::crc32c(&value) == reference.crc).then_some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

impl ValueFiles {
    /// Finds the files of a tree whose next checkpoint will be `next`. What the tree does not name is
    /// removed. Of the others only the length is looked at: the scrub reads them.
    pub(super) fn open(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        named: &NamedFiles,
        next: u64,
    ) -> Result<Self, Unfit> {
        fs.create_dir_all(&dir)?;
        dir.parent().map_or(Ok(()), |parent| fs.sync_dir(parent))?;
        let known: BTreeMap<String, FileName> =
            named.keys().map(|name| (name.to_string(), *name)).collect();
        for found in fs.list(&dir)? {
            if !known.contains_key(&found) {
                fs.remove(&dir.join(found))?;
            }
        }
        let files = Self { fs, dir, held: Mutex::default(), bytes: AtomicU64::new(0) };
        let mut held = Held { checkpoint: next, ..Held::default() };
        for (name, Named { rows, bytes }) in named {
            if !files.has(*name, *bytes)? {
                let reason = format!("the file of a long value, {name}, is missing or cut");
                return Err(Unfit::Damaged(reason));
            }
            files.bytes.fetch_add(u64::from(*bytes), Ordering::Relaxed);
            held.files.insert(*name, HeldFile { rows: *rows, bytes: *bytes });
        }
        *files.held.lock() = held;
        Ok(files)
    }

    fn path(&self, name: FileName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Whether a file is there in its length.
    fn has(&self, name: FileName, bytes: u32) -> io::Result<bool> {
        match self.fs.open(&self.path(name)).and_then(|file| file.length()) {
            Ok(length) => Ok(length == u64::from(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// See [`read`].
    pub(super) fn read(&self, reference: &FileRef) -> io::Result<Option<Vec<u8>>> {
        read(&*self.fs, &self.dir, reference)
    }

    /// Makes sure that a value has its file, and counts one more row that names it. The row may follow
    /// after [`Self::sync`].
    ///
    /// # Errors
    /// Whatever the file system says; nothing has changed then.
    pub(super) fn take(&self, value: &[u8]) -> io::Result<FileRef> {
        let bytes = u32::try_from(value.len()).map_err(io::Error::other)?;
        let name = FileName::of(value);
        let mut held = self.held.lock();
        match held.files.get_mut(&name) {
            Some(file) => file.rows += 1,
            None => {
                let file = self.write(name, value)?;
                held.files.insert(name, HeldFile { rows: 1, bytes });
                held.unsynced.push(file);
                self.bytes.fetch_add(u64::from(bytes), Ordering::Relaxed);
            }
        }
        held.unnamed.remove(&name);
        Ok(FileRef { bytes, crc: crc32c::crc32c(value), name })
    }

    fn write(&self, name: FileName, value: &[u8]) -> io::Result<Arc<dyn File>> {
        let path = self.path(name);
        let written = self.fs.create(&path, value.len() as u64).and_then(|file| {
            file.write_at(value, 0)?;
            Ok(file)
        });
        written.inspect_err(|_| {
            // If this fails too, the next start removes it.
            drop(self.fs.remove(&path));
        })
    }

    /// Counts one row less for each of these. Called when the tree has the rows no more.
    pub(super) fn release(&self, names: impl IntoIterator<Item = FileName>) {
        let mut held = self.held.lock();
        let checkpoint = held.checkpoint;
        for name in names {
            let Some(file) = held.files.get_mut(&name) else { continue };
            file.rows = file.rows.saturating_sub(1);
            if file.rows == 0 {
                held.unnamed.insert(name, checkpoint);
            }
        }
    }

    /// Makes every file durable that was written.
    ///
    /// # Errors
    /// Whatever the file system says. What was to be synced may be lost: it is not tried again.
    pub(super) fn sync(&self) -> io::Result<()> {
        let unsynced = std::mem::take(&mut self.held.lock().unsynced);
        unsynced.iter().try_for_each(|file| file.sync_data())?;
        if unsynced.is_empty() { Ok(()) } else { self.fs.sync_dir(&self.dir) }
    }

    /// Checkpoint `sequence` begins: what rows give up from now on, the next one may still name.
    pub(super) fn begin(&self, sequence: u64) {
        self.held.lock().checkpoint = sequence + 1;
    }

    /// Removes the files that no row names since before checkpoint `sequence`, which is complete.
    pub(super) fn collect(&self, sequence: u64) {
        let due: Vec<FileName> = {
            let held = self.held.lock();
            let due = held.unnamed.iter().filter(|(_, checkpoint)| **checkpoint <= sequence);
            due.map(|(name, _)| *name).collect()
        };
        for name in due {
            let mut held = self.held.lock();
            // A row may name it again by now, or may have done so since.
            if held.unnamed.get(&name).is_none_or(|checkpoint| sequence < *checkpoint) {
                continue;
            }
            match self.fs.remove(&self.path(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(%error, "the file of a value that is gone stays for now");
                }
                Ok(()) | Err(_) => {
                    held.unnamed.remove(&name);
                    let bytes = held.files.remove(&name).map_or(0, |file| u64::from(file.bytes));
                    self.bytes.fetch_sub(bytes, Ordering::Relaxed);
                }
            }
        }
    }

    /// Bytes of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for ValueFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueFiles").field("dir", &self.dir).finish_non_exhaustive()
    }
}
