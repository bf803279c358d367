//! The operating system's file system.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::{File, FileLock, FileSystem};

/// So few free inodes count as none.
const INODES_RESERVED: u64 = 16;
/// Each further inode counts as so many bytes. A disk that runs out of inodes is then almost full first,
/// and can still write the snapshots that let the files of deleted maps go.
const BYTES_PER_INODE: u64 = 16 << 20;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

struct RealFile(fs::File);

/// A lock on a file of the operating system, held until this is dropped.
///
/// It is given back by name: a process that is being started right now holds a copy of the file for a
/// moment, and closing this one would not do.
#[derive(Debug)]
pub struct RealLock(fs::File);

impl RealLock {
    /// Keeps everybody else out. Makes the file if there is none.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if somebody holds it; whatever the disk says.
    pub fn take(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        file.try_lock()?;
        Ok(Self(file))
    }

    /// Keeps out whoever would [`take`](Self::take) it. Changes nothing on the disk.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it is taken, [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn share(path: &Path) -> io::Result<Self> {
        let file = fs::File::open(path)?;
        file.try_lock_shared()?;
        Ok(Self(file))
    }
}

impl FileLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Closing it follows, whatever comes of this.
        drop(self.0.unlock());
    }
}

impl FileSystem for RealFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let missing = dir.ancestors().take_while(|at| !at.exists()).count();
        fs::create_dir_all(dir)?;
        // The name of one that is there may be new, too: a process may have ended before it was synced.
        let mut parents = dir.ancestors().skip(1).take(missing.max(1));
        parents.try_for_each(|at| {
            self.sync_dir(if at.as_os_str().is_empty() { Path::new(".") } else { at })
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, path: &Path, length: u64) -> io::Result<Arc<dyn File>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        let file = RealFile(file);
        if 0 < length {
            // To reserve nothing is an error of its own.
            file.allocate(length)?;
        }
        Ok(Arc::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn space(&self, dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;
        let bytes = found.f_bavail.saturating_mul(found.f_frsize);
        Ok(usable_bytes(bytes, found.f_files, found.f_favail))
    }

    fn space_ignoring_inodes(&self, dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        Ok(Box::new(RealLock::take(path)?))
    }

    fn unique_id(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

impl File for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        // On macOS, `fallocate` would cut a longer file.
        if cfg!(target_vendor = "apple") && length <= self.length()? {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, length) {
            Ok(()) => Ok(()),
            // Some file systems cannot reserve space. Written zeros do the same.
            // The two codes differ on macOS.
            Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP].contains(&error) => {
                fill(&self.0, length)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        // On macOS, std uses `F_FULLFSYNC`. A plain `fsync` there leaves data in the drive's cache.
        self.0.sync_data()
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        match (fs::metadata(path), self.0.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            (Err(error), _) | (_, Err(error)) => {
                matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle)
            }
        }
    }
}

/// The free bytes, as far as there are inodes for their files. Some file systems, such as btrfs, report no
/// inodes at all.
fn usable_bytes(free_bytes: u64, inodes: u64, free_inodes: u64) -> u64 {
    if inodes == 0 {
        return free_bytes;
    }
    free_bytes.min(free_inodes.saturating_sub(INODES_RESERVED).saturating_mul(BYTES_PER_INODE))
}

fn fill(file: &fs::File, length: u64) -> io::Result<()> {
    const STEP: usize = 64 * 1024;
    let zeros = [0; STEP];
    let mut at = file.metadata()?.len();
    while at < length {
        let step = STEP.min(usize::try_from(length - at).unwrap_or(STEP));
        file.write_all_at(&zeros[..step], at)?;
        at += step as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_be_created_with_nothing_in_it() {
        let dir = tempfile::tempdir().unwrap();
        for length in [0, 1, 5_000] {
            let file = RealFs.create(&dir.path().join(length.to_string()), length).unwrap();
            assert_eq!(file.length().unwrap(), length);
        }
    }

    #[test]
    fn a_disk_with_hardly_any_free_inodes_has_no_space_unless_it_counts_none() {
        let free = 3 << 30;
        let cases = [
            (1_000_000, 900_000, free),
            (1_000_000, u64::MAX, free),
            (1_000_000, INODES_RESERVED + 1, BYTES_PER_INODE),
            (1_000_000, INODES_RESERVED, 0),
            (100, 0, 0),
            (0, 0, free),
        ];
        for (inodes, free_inodes, usable) in cases {
            assert_eq!(usable_bytes(free, inodes, free_inodes), usable, "{free_inodes}/{inodes}");
        }
    }

    #[test]
    fn allocating_never_shortens_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.create(&dir.path().join("file"), 5_000).unwrap();
        for (asked, length) in [(100, 5_000), (9_000, 9_000)] {
            file.allocate(asked).unwrap();
            assert_eq!(file.length().unwrap(), length);
        }
    }

    #[test]
    fn a_lock_is_given_back_although_a_process_that_starts_holds_a_copy_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        for lock in [RealLock::take, RealLock::share] {
            let held = lock(&path).unwrap();
            assert_eq!(RealLock::take(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
            let _copy = held.0.try_clone().unwrap();
            drop(held);
            RealLock::take(&path).unwrap();
        }
    }

    #[test]
    fn only_a_lock_that_is_there_and_not_taken_can_be_shared() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        assert_eq!(RealLock::share(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        let taken = RealLock::take(&path).unwrap();
        assert_eq!(RealLock::share(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(taken);
        let _first = RealLock::share(&path).unwrap();
        RealLock::share(&path).unwrap();
    }
}
