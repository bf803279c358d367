//! The feature maps of a node, each in one file that is named by the SHA-256 of its content.
//!
//! Rows of the state and of snapshots hold a [`MapRef`] in place of the map, so the files outlive both.
//! A file under its final name is complete: it is written as `N.tmp`, synced and renamed. The directory
//! is created with the first map.
//!
//! Invariants: a file is durable when [`MapPins::write`] returns. Whoever copies a reference to a new
//! place pins the file until it is stored there. A file is removed only by [`fate`].
//!
//! Not here: finding the references, and fetching a damaged map (`consensus`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::durable;
use crate::fs::FileSystem;

/// The store's name in a data directory.
pub const DIRECTORY: &str = "maps";

/// How file systems report a corrupt file.
const DAMAGE: &[Errno] = &[
    Errno::IO,
    Errno::BADMSG,
    #[cfg(target_os = "linux")]
    Errno::UCLEAN,
];

/// The SHA-256 of a map's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MapHash(pub [u8; 32]);

/// 64 hexadecimal digits, which are the file's name.
impl fmt::Display for MapHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl MapHash {
    fn parse(name: &str) -> Option<Self> {
        let mut hash = [0; 32];
        for (at, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(name.get(2 * at..2 * at + 2)?, 16).ok()?;
        }
        (name.len() == 64).then_some(Self(hash))
    }
}

/// Names a map's file, with what a reader needs to verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapRef {
    /// The file's name.
    pub hash: MapHash,
    /// Its length.
    pub bytes: u32,
    /// The CRC32C of its content, which costs a reader far less than the hash.
    pub crc: u32,
}

impl MapRef {
    /// The reference to a map whose hash is known.
    pub fn new(hash: MapHash, content: &[u8]) -> Self {
        let bytes = u32::try_from(content.len()).unwrap_or(u32::MAX);
        Self { hash, bytes, crc: crc32c::crc32c(content) }
    }

    /// Whether these bytes have the map's length and checksum.
    pub fn matches(&self, content: &[u8]) -> bool {
        *self == Self::new(self.hash, content)
    }

    /// Reads the map from a store's directory. Returns `None` if its file is missing or damaged.
    ///
    /// # Errors
    /// If the cause may not be the file, such as a lack of file descriptors.
    pub fn read(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut content = vec![0; self.bytes as usize];
        let file = fs.open(&dir.join(self.hash.to_string()));
        match file.and_then(|file| file.read_at(&mut content, 0)) {
            Ok(()) => Ok(self.matches(&content).then_some(content)),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
                    || Errno::from_io_error(&error).is_some_and(|it| DAMAGE.contains(&it)) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// What a garbage collection has found out about one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileUse {
    /// A row of the state names it.
    pub in_state: bool,
    /// A snapshot names it, or cannot be read and so may name it.
    pub in_snapshot: bool,
    /// A replica on this node cannot be opened, so nobody knows which files it names.
    pub has_unopened_replica: bool,
    /// Its row has left this node without a delete, so its shard may still need it.
    pub is_kept: bool,
    /// No crash brings back a deleted row that names it.
    pub is_checkpointed: bool,
}

/// What becomes of a file in a garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// An anchor has this map.
    Live,
    /// No anchor here has it, but it is still needed.
    Retained,
    /// It stays for its shard's sake, and its space can be had at any time.
    Kept,
    /// It may go.
    Removed,
}

/// Decides whether a file may go. `was_pinned` covers all time since the collection began, because a
/// reference that was copied meanwhile may have escaped the scans of both places.
pub fn fate(found: FileUse, was_pinned: bool) -> Fate {
    if found.in_state {
        Fate::Live
    } else if found.in_snapshot || found.has_unopened_replica {
        Fate::Retained
    } else if found.is_kept {
        Fate::Kept
    } else if was_pinned || !found.is_checkpointed {
        Fate::Retained
    } else {
        Fate::Removed
    }
}

/// See the module.
pub struct MapStore {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    index: Mutex<Index>,
    /// Numbers the temporary files.
    writes: AtomicU64,
}

#[derive(Default)]
struct Index {
    /// All files, and whether the name of each is durable.
    files: BTreeMap<MapHash, bool>,
    /// The number of pins of each file that has had one since the last collection began.
    pins: BTreeMap<MapHash, u32>,
    has_unpinned: bool,
}

/// The names in a store's directory, which need not exist.
fn list(fs: &dyn FileSystem, dir: &Path) -> io::Result<Vec<String>> {
    match fs.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

impl MapStore {
    /// Lists the files, and removes unfinished ones. Reads no map.
    ///
    /// # Errors
    /// If the directory exists and cannot be used.
    pub fn open(fs: Arc<dyn FileSystem>, dir: &Path) -> io::Result<Arc<Self>> {
        let names = list(&*fs, dir)?;
        let mut index = Index::default();
        for name in &names {
            match MapHash::parse(name) {
                Some(hash) => index.files.extend([(hash, true)]),
                None if name.ends_with(".tmp") => durable::remove(&*fs, &dir.join(name))?,
                None => {}
            }
        }
        if !names.is_empty() {
            // A process may have ended between a rename and its sync.
            fs.sync_dir(dir)?;
        }
        Ok(Arc::new(Self { fs, dir: dir.to_owned(), index: index.into(), writes: 0.into() }))
    }

    /// An empty set of pins.
    pub fn pins(self: &Arc<Self>) -> MapPins {
        MapPins { store: Arc::clone(self), hashes: BTreeSet::new() }
    }

    /// Whether a map was stored durably. Its file is not read.
    pub fn contains(&self, hash: MapHash) -> bool {
        self.index.lock().files.get(&hash) == Some(&true)
    }

    /// Whether it has no file.
    pub fn is_empty(&self) -> bool {
        self.index.lock().files.is_empty()
    }

    /// All files, in order.
    pub fn files(&self) -> Vec<MapHash> {
        self.index.lock().files.keys().copied().collect()
    }

    /// The length of a file, which is not read.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn length(&self, hash: MapHash) -> io::Result<u64> {
        self.fs.open(&self.dir.join(hash.to_string()))?.length()
    }

    /// Forgets the files that somebody else has removed, and returns their number. Reads no map.
    ///
    /// # Errors
    /// If the directory exists and cannot be listed.
    pub fn forget_missing(&self) -> io::Result<usize> {
        let mut missing = self.files();
        if missing.is_empty() {
            return Ok(0);
        }
        let names = list(&*self.fs, &self.dir)?;
        // The names are sorted, and so are their hashes.
        let listed = Vec::from_iter(names.iter().filter_map(|name| MapHash::parse(name)));
        missing.retain(|hash| listed.binary_search(hash).is_err());
        // A listing may miss a file that is being replaced, and a collection removes some itself.
        missing.retain(|hash| {
            let mut index = self.index.lock();
            self.length(*hash).is_err_and(|error| error.kind() == ErrorKind::NotFound)
                && index.files.remove(hash).is_some()
        });
        Ok(missing.len())
    }

    /// Reads a map.
    ///
    /// # Errors
    /// As [`MapRef::read`].
    pub fn read(&self, map: &MapRef) -> io::Result<Option<Vec<u8>>> {
        map.read(&*self.fs, &self.dir)
    }

    /// Whether a pin was dropped since the last collection began.
    pub fn has_unpinned(&self) -> bool {
        self.index.lock().has_unpinned
    }

    /// Begins a garbage collection, and returns all files. Only one may run at a time.
    pub fn begin_collection(&self) -> Vec<MapHash> {
        let mut index = self.index.lock();
        index.pins.retain(|_, count| 0 < *count);
        index.has_unpinned = false;
        index.files.keys().copied().collect()
    }

    /// Removes a file if its [`fate`] says so. The removal is durable after [`Self::sync`].
    ///
    /// # Errors
    /// If it cannot be removed.
    pub fn collect(&self, hash: MapHash, found: FileUse) -> io::Result<Fate> {
        // Held through the removal, so that a writer of the same map pins it before or after.
        let mut index = self.index.lock();
        let fate = fate(found, index.pins.contains_key(&hash));
        if fate == Fate::Removed {
            durable::remove(&*self.fs, &self.dir.join(hash.to_string()))?;
            index.files.remove(&hash);
        }
        Ok(fate)
    }

    /// Makes the names and removals of all files durable.
    ///
    /// # Errors
    /// If the directory cannot be synced.
    pub fn sync(&self) -> io::Result<()> {
        self.fs.sync_dir(&self.dir)
    }

    fn write(&self, hash: MapHash, content: &[u8], syncs: bool) -> io::Result<()> {
        let number = self.writes.fetch_add(1, Ordering::Relaxed);
        let temporary = self.dir.join(format!("{number}.tmp"));
        let write = || {
            if self.is_empty() {
                self.fs.create_dir_all(&self.dir)?;
            }
            let create = || self.fs.create(&temporary, content.len() as u64);
            let file = match create() {
                // The directory was removed under the running node.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.fs.create_dir_all(&self.dir).and_then(|()| create())?
                }
                created => created?,
            };
            file.write_at(content, 0)?;
            if syncs {
                file.sync_data()?;
            }
            self.fs.rename(&temporary, &self.dir.join(hash.to_string()))
        };
        // If the removal fails too, the next start repeats it.
        write().inspect_err(|_| drop(durable::remove(&*self.fs, &temporary)))?;
        let synced = self.sync();
        *self.index.lock().files.entry(hash).or_default() |= synced.is_ok();
        synced
    }
}

/// Keeps files from being removed, until it is dropped. A pinned file need not exist yet.
pub struct MapPins {
    store: Arc<MapStore>,
    hashes: BTreeSet<MapHash>,
}

impl MapPins {
    /// Pins one more file.
    pub fn add(&mut self, hash: MapHash) {
        if self.hashes.insert(hash) {
            *self.store.index.lock().pins.entry(hash).or_default() += 1;
        }
    }

    /// Pins a map and stores it durably. An existing file is replaced, which repairs a damaged one.
    ///
    /// # Errors
    /// If it cannot be written. No row may name it then.
    pub fn write(&mut self, hash: MapHash, content: &[u8]) -> io::Result<()> {
        self.add(hash);
        self.store.write(hash, content, true)
    }

    /// [`Self::write`] without its sync, for a mutant.
    ///
    /// # Errors
    /// If it cannot be written.
    #[cfg(debug_assertions)]
    pub fn write_unsynced(&mut self, hash: MapHash, content: &[u8]) -> io::Result<()> {
        self.add(hash);
        self.store.write(hash, content, false)
    }
}

impl Drop for MapPins {
    fn drop(&mut self) {
        if self.hashes.is_empty() {
            return;
        }
        let mut index = self.store.index.lock();
        for hash in &self.hashes {
            index.pins.entry(*hash).and_modify(|count| *count -= 1);
        }
        index.has_unpinned = true;
    }
}
