//! The real file system, with a test's hand in its reads: slow ones for readers, watched ones for the
//! log's own threads.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::fs::{File, FileLock, FileSystem, RealFs};

/// One in so many reads of a slow thread waits so long, after the log has said where the entries lie:
/// time for them to be copied or purged, and for their segment to be removed or used again.
const SLOW_READS: (u64, Duration) = (50, Duration::from_millis(3));

thread_local! {
    /// The reads of this thread so far, if it is a slow one.
    static READS: Cell<Option<u64>> = const { Cell::new(None) };
}

pub(super) fn slow_down_this_thread() {
    READS.set(Some(0));
}

/// Is shown what a thread that is not slow has read, before that read returns.
pub(super) type Watcher = Box<dyn Fn(&[u8]) + Send>;

#[derive(Clone, Default)]
pub(super) struct WatchedFs {
    watcher: Arc<Mutex<Option<Watcher>>>,
}

impl WatchedFs {
    /// Replaces the watcher, once the one before has returned.
    pub(super) fn watch(&self, watcher: Option<Watcher>) {
        *self.watcher.lock() = watcher;
    }

    fn wrap(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(WatchedFile { file, fs: self.clone() })
    }
}

impl FileSystem for WatchedFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFs.list(dir)
    }

    fn create(&self, path: &Path, length: u64) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(RealFs.create(path, length)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(RealFs.open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFs.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFs.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFs.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<u64> {
        RealFs.space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        RealFs.lock(path)
    }

    fn unique_id(&self) -> io::Result<u64> {
        RealFs.unique_id()
    }
}

struct WatchedFile {
    file: Arc<dyn File>,
    fs: WatchedFs,
}

impl File for WatchedFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(reads) = READS.get() {
            READS.set(Some(reads + 1));
            if reads.is_multiple_of(SLOW_READS.0) {
                std::thread::sleep(SLOW_READS.1);
            }
            return self.file.read_at(buffer, offset);
        }
        self.file.read_at(buffer, offset)?;
        if let Some(watcher) = &*self.fs.watcher.lock() {
            watcher(buffer);
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
