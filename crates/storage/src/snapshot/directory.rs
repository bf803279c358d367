//! Which snapshot files there are, by group: read from the disk once, and kept in step with it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::store::group_of;
use crate::durable;
use crate::fs::FileSystem;
use crate::log_store::GroupId;

/// A directory of snapshot files.
pub(super) struct Directory {
    pub(super) fs: Arc<dyn FileSystem>,
    path: PathBuf,
    /// A node has thousands of groups: none of them reads the names of all others' files.
    files: RwLock<BTreeMap<GroupId, BTreeSet<PathBuf>>>,
    /// Nothing is removed while somebody looks at files or gives one its name.
    removal: RwLock<()>,
    /// Held while a file gets its final name.
    naming: Mutex<()>,
}

impl Directory {
    /// Reads which files there are, unfinished ones included; those of groups are kept. Their names are
    /// made durable first: a process may have ended between giving one and syncing it, and the log is
    /// purged for what is shown here.
    pub(super) fn read(fs: Arc<dyn FileSystem>, path: &Path) -> io::Result<(Self, Vec<PathBuf>)> {
        fs.sync_dir(path)?;
        let (files, removal, naming) = (RwLock::default(), RwLock::default(), Mutex::default());
        let this = Self { fs, path: path.to_owned(), files, removal, naming };
        let all = this.paths()?;
        all.iter().for_each(|path| this.note(path));
        Ok((this, all))
    }

    pub(super) fn fs(&self) -> &dyn FileSystem {
        &*self.fs
    }

    /// Everything that lies there now, in the order of the names.
    pub(super) fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let names = self.fs.list(&self.path)?;
        Ok(names.into_iter().map(|name| self.path.join(name)).collect())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// As long as this lives, no file is removed.
    pub(super) fn stays(&self) -> RwLockReadGuard<'_, ()> {
        self.removal.read()
    }

    /// For whoever removes files.
    pub(super) fn changes(&self) -> RwLockWriteGuard<'_, ()> {
        self.removal.write()
    }

    /// Gives a complete and synced file its final name, in the place of any that had it. Nobody is shown
    /// the file before its name is durable.
    ///
    /// # Errors
    /// If the name is not known to be durable. The file is gone then, unless it has taken another one's
    /// place: that name is durable, whichever of the two it leads to.
    pub(super) fn name(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _alone = self.naming.lock();
        let is_shown = group_of(to).is_some_and(|group| self.of(group).iter().any(|at| at == to));
        let staying = self.stays();
        self.fs.rename(from, to)?;
        drop(staying);
        if let Err(error) = self.fs.sync_dir(&self.path) {
            if !is_shown {
                // Should it stay, the next start finds it complete and syncs its name.
                drop(durable::remove(&*self.fs, to));
            }
            return Err(error);
        }
        self.note(to);
        Ok(())
    }

    /// Notes that a file has its final name.
    fn note(&self, path: &Path) {
        if let Some(group) = group_of(path) {
            self.files.write().entry(group).or_default().insert(path.to_owned());
        }
    }

    /// Notes that a file is gone.
    pub(super) fn forget(&self, path: &Path) {
        let Some(group) = group_of(path) else { return };
        let mut files = self.files.write();
        if let Some(of_group) = files.get_mut(&group) {
            of_group.remove(path);
            if of_group.is_empty() {
                files.remove(&group);
            }
        }
    }

    /// A group's files, in the order of their names.
    pub(super) fn of(&self, group: GroupId) -> Vec<PathBuf> {
        self.files
            .read()
            .get(&group)
            .map(|files| files.iter().cloned().collect())
            .unwrap_or_default()
    }

    /// All groups that have a file, in order.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.files.read().keys().copied().collect()
    }
}
