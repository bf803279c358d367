//! The snapshot files of a node: one directory, all groups.
//!
//! | name | content |
//! |---|---|
//! | `<shard>-<incarnation>-<term>-<index>.snap` | a complete snapshot; 16, 8, 16 and 16 hex digits; `none` stands for term and index before the first entry |
//! | `<such a name>.tmp` | being written |
//! | `<shard>-<incarnation>-<digest>.part` | being received, or what a broken transfer left |
//! | `<shard>-<incarnation>.card` | what the node knows of its replica, see `card` |

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::card::Cards;
use super::directory::Directory;
use super::receiver::{self, Receiving};
use super::{
    SnapshotDigest, SnapshotError, SnapshotFile, SnapshotHeader, SnapshotReader, SnapshotReceiver,
    SnapshotSource, SnapshotWriter, reader,
};
use crate::durable;
use crate::fs::{File, FileSystem};
use crate::log_store::GroupId;
use crate::map_store::{self, MapStore};

/// The snapshot files of a node.
pub struct SnapshotStore {
    directory: Arc<Directory>,
    receiving: Receiving,
    /// The snapshots of each group that began to be received and may have been broken off.
    begun: Mutex<BTreeMap<GroupId, Vec<SnapshotDigest>>>,
    pub(super) cards: Cards,
}

/// A group's files as they were found at one time.
struct Listing {
    /// Those that have a header and a footer, from the oldest to the newest position.
    intact: Vec<SnapshotFile>,
    /// All of them.
    paths: Vec<PathBuf>,
}

impl SnapshotStore {
    /// Opens the directory, makes it if needed, and removes what was not finished. What it shows from
    /// then on is durable, as files are that come later.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn open(fs: Arc<dyn FileSystem>, dir: &Path) -> Result<Self, SnapshotError> {
        let open = || {
            fs.create_dir_all(dir)?;
            Directory::read(fs, dir)
        };
        let (directory, paths) =
            open().map_err(|source| SnapshotError::Io { path: dir.to_owned(), source })?;
        let store = Self {
            directory: Arc::new(directory),
            receiving: Receiving::default(),
            begun: Mutex::default(),
            cards: Cards::default(),
        };
        for path in paths {
            if path.extension().is_some_and(|extension| extension == "tmp" || extension == "part") {
                durable::remove(store.fs(), &path).map_err(|source| store.io(&path, source))?;
            }
        }
        Ok(store)
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// Opens the maps that the rows of these files name, in the directory beside this one. A node does so once.
    ///
    /// # Errors
    /// As [`MapStore::open`].
    pub fn open_map_store(&self) -> io::Result<Arc<MapStore>> {
        let dir = self.dir().with_file_name(map_store::DIRECTORY);
        MapStore::open(Arc::clone(&self.directory.fs), &dir)
    }

    /// The file system on which it is.
    pub(super) fn fs(&self) -> &dyn FileSystem {
        self.directory.fs()
    }

    /// The paths of all files in the directory, whatever they are, in the order of their names.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn paths(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        self.directory.paths().map_err(|source| self.io(self.dir(), source))
    }

    /// Reads the rows of one of its files.
    ///
    /// # Errors
    /// As [`SnapshotReader::open`].
    pub fn read(&self, path: &Path) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(self.fs(), path)
    }

    /// Reads one of its files as raw bytes.
    ///
    /// # Errors
    /// As [`SnapshotSource::open`].
    pub fn source(&self, path: &Path) -> Result<SnapshotSource, SnapshotError> {
        SnapshotSource::open(self.fs(), path)
    }

    /// Reads all of one of its files and says what it is.
    ///
    /// # Errors
    /// As [`super::verify`].
    pub fn verify(&self, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        reader::verify(self.fs(), path)
    }

    /// Begins a new snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], also if one of the same group and position is being written;
    /// [`SnapshotError::TooLong`] for the metadata.
    pub fn create(&self, header: SnapshotHeader) -> Result<SnapshotWriter, SnapshotError> {
        SnapshotWriter::create(&self.directory, header)
    }

    /// Begins to receive a snapshot of `bytes` bytes, or goes on where an earlier receiver of the
    /// same one stopped. What is left of the group's other broken transfers is removed.
    ///
    /// # Errors
    /// [`SnapshotError::Busy`] while another receiver of the same snapshot exists;
    /// [`SnapshotError::Io`].
    pub fn receive(
        &self,
        group: GroupId,
        digest: SnapshotDigest,
        bytes: u64,
    ) -> Result<SnapshotReceiver, SnapshotError> {
        let (directory, receiving) = (&self.directory, &self.receiving);
        let receiver = SnapshotReceiver::open(directory, group, digest, bytes, receiving)?;
        self.remove_broken(group)?;
        self.begun.lock().entry(group).or_default().push(digest);
        Ok(receiver)
    }

    /// Removes what is left of a group's broken transfers. One that is still received is looked at the
    /// next time.
    fn remove_broken(&self, group: GroupId) -> Result<(), SnapshotError> {
        let mut begun = self.begun.lock();
        let all = begun.remove(&group).unwrap_or_default();
        let (open, ended): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|digest| self.receiving.lock().contains(digest));
        if !open.is_empty() {
            begun.insert(group, open);
        }
        drop(begun);
        for digest in ended {
            let path = receiver::part_path(&self.directory, group, digest);
            durable::remove(self.fs(), &path).map_err(|source| self.io(&path, source))?;
        }
        Ok(())
    }

    /// How many bytes a broken transfer of a snapshot has left here: where its sender may go on. 0
    /// while it is being received.
    pub fn held_bytes(&self, group: GroupId, digest: SnapshotDigest) -> u64 {
        if self.receiving.lock().contains(&digest) {
            return 0;
        }
        let part = self.fs().open(&receiver::part_path(&self.directory, group, digest));
        part.and_then(|part| part.length()).unwrap_or(0)
    }

    /// Verifies a complete file that lies on the same file system and moves it here.
    ///
    /// # Errors
    /// As [`super::verify`]; the file stays where it was then. It is removed if it cannot be synced.
    pub fn adopt(&self, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        let found = self.verify(path)?;
        let file = self.fs().open(path).map_err(|source| self.io(path, source))?;
        take_over(&self.directory, &*file, found)
    }

    /// A group's snapshot files from the oldest to the newest position. Header and footer of each
    /// were read, the rows were not: [`super::verify`] does that. A file that does not even
    /// have those is reported and left out.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]; [`SnapshotError::UnknownFormat`].
    pub fn list(&self, group: GroupId) -> Result<Vec<SnapshotFile>, SnapshotError> {
        self.listing(group).map(|listing| listing.intact)
    }

    fn listing(&self, group: GroupId) -> Result<Listing, SnapshotError> {
        let _looking = self.directory.stays();
        let mut paths = Vec::new();
        let mut intact = Vec::new();
        for path in self.directory.of(group) {
            let path = &path;
            paths.push(path.clone());
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            match reader::describe(self.fs(), path) {
                Ok(file) if file_name(&file.header) == name => intact.push(file),
                Ok(_) => {
                    tracing::warn!(path = %path.display(), "a snapshot does not fit its name");
                }
                Err(error) if error.is_damage() => {
                    tracing::warn!(path = %path.display(), %error, "a snapshot is damaged");
                }
                Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), "somebody has removed a snapshot");
                    self.directory.forget(path);
                    paths.pop();
                }
                Err(error) => return Err(error),
            }
        }
        intact.sort_by_key(|file| file.header.position);
        Ok(Listing { intact, paths })
    }

    /// A group's newest snapshot file, as `list` gives it.
    ///
    /// # Errors
    /// As `list`.
    pub fn latest(&self, group: GroupId) -> Result<Option<SnapshotFile>, SnapshotError> {
        Ok(self.list(group)?.pop())
    }

    /// Forgets the snapshots that somebody else has removed. Creates the directory and the cards again if
    /// they are gone.
    ///
    /// # Errors
    /// As `list` and `set_card`.
    pub fn check_files(&self) -> Result<(), SnapshotError> {
        let paths = match self.directory.paths() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.fs().create_dir_all(self.dir()).map(|()| Vec::new())
            }
            listed => listed,
        };
        let paths = paths.map_err(|source| self.io(self.dir(), source))?;
        let is_listed = |path: &PathBuf| paths.binary_search(path).is_ok();
        for group in self.groups() {
            if !self.directory.of(group).iter().all(is_listed) {
                self.listing(group)?;
            }
        }
        self.restore_cards(&is_listed)
    }

    /// All groups that have a snapshot file, in order.
    pub fn groups(&self) -> Vec<GroupId> {
        self.directory.groups()
    }

    /// Removes all of a group's files but the newest intact one, damaged ones included, and says
    /// how many. The checksums of the newest are verified first; nothing is removed if none is
    /// intact. Files that come meanwhile stay.
    ///
    /// # Errors
    /// As `list` and [`super::verify`].
    pub fn retain_latest(&self, group: GroupId) -> Result<usize, SnapshotError> {
        loop {
            let Listing { mut intact, mut paths } = self.listing(group)?;
            let Some(latest) = intact.pop() else { return Ok(0) };
            match reader::verify_checksums(self.fs(), &latest.path) {
                Ok(_) => {}
                // Another call found a newer one meanwhile.
                Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                    continue;
                }
                Err(error) => return Err(error),
            }
            paths.retain(|path| *path != latest.path);
            return self.remove(&paths);
        }
    }

    /// Removes all files of a group and says how many.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn remove_group(&self, group: GroupId) -> Result<usize, SnapshotError> {
        self.remove_broken(group)?;
        self.remove(&self.directory.of(group))
    }

    fn remove(&self, paths: &[PathBuf]) -> Result<usize, SnapshotError> {
        let removing = self.directory.changes();
        for path in paths {
            durable::remove(self.fs(), path).map_err(|source| self.io(path, source))?;
            self.directory.forget(path);
        }
        drop(removing);
        if !paths.is_empty() {
            self.fs().sync_dir(self.dir()).map_err(|source| self.io(self.dir(), source))?;
        }
        Ok(paths.len())
    }

    #[expect(clippy::unused_self, reason = "reads as one word at its many uses")]
    fn io(&self, path: &Path, source: io::Error) -> SnapshotError {
        SnapshotError::Io { path: path.to_owned(), source }
    }
}

/// The final name of a snapshot.
pub(super) fn file_name(header: &SnapshotHeader) -> String {
    let prefix = group_prefix(header.group);
    match header.position {
        Some(at) => format!("{prefix}{:016x}-{:016x}.snap", at.term, at.index),
        None => format!("{prefix}none.snap"),
    }
}

pub(super) fn group_prefix(group: GroupId) -> String {
    format!("{:016x}-{:08x}-", group.shard, group.incarnation)
}

/// The group in a final name.
pub(super) fn group_of(path: &Path) -> Option<GroupId> {
    let name = path.file_name()?.to_str()?.strip_suffix(".snap")?;
    let mut parts = name.split('-');
    let shard = u64::from_str_radix(parts.next()?, 16).ok()?;
    let incarnation = u32::from_str_radix(parts.next()?, 16).ok()?;
    let group = GroupId { shard, incarnation };
    name.starts_with(&group_prefix(group)).then_some(group)
}

/// Moves a verified file to its final name, durably.
pub(super) fn take_over(
    directory: &Directory,
    file: &dyn File,
    found: SnapshotFile,
) -> Result<SnapshotFile, SnapshotError> {
    let path = directory.path().join(file_name(&found.header));
    if let Err(source) = file.sync_data() {
        // It may have dropped pages that memory still shows: nobody goes on with this file.
        drop(durable::remove(directory.fs(), &found.path));
        return Err(SnapshotError::Io { path: found.path, source });
    }
    match directory.name(&found.path, &path) {
        Ok(()) => Ok(SnapshotFile { path, ..found }),
        Err(source) => Err(SnapshotError::Io { path, source }),
    }
}
