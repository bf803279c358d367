//! Makes and removes files beside the writer, so that no append waits for that.
//!
//! The writer decides what is due, sends an errand, and takes in what came of it: once that is there,
//! or at once if it cannot go on without. Invariants: one errand is under way at a time, so files are
//! made, renamed and removed in the order in which the writer would do it by itself; an errand touches
//! no file that is part of the log, and what it makes is none before the writer has taken it in.
//!
//! Not here: what is due, and when (`upkeep`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{Builder, Scope};

use super::super::segment::{SPARE_EXTENSION, Segment};
use super::super::tidy::{self, Spare};
use super::Prepared;
use crate::fs::{File, FileSystem, is_no_space};

/// What came of an errand: the next segment, if it was to make one.
pub(super) type Outcome = io::Result<Option<Prepared>>;
/// Something to be done with files.
pub(super) type Errand = Box<dyn FnOnce() -> Outcome + Send>;

/// The thread beside the writer. It ends once this is dropped and its errand is done.
pub(in super::super) struct Aside {
    errands: Sender<Errand>,
    outcomes: Receiver<Outcome>,
    /// Whether there is an errand whose outcome was not taken in.
    pub(super) is_busy: bool,
}

impl Aside {
    /// # Errors
    /// There is no thread to be had.
    pub(super) fn start<'scope>(scope: &'scope Scope<'scope, '_>) -> io::Result<Self> {
        let (errands, given) = mpsc::channel::<Errand>();
        let (told, outcomes) = mpsc::channel::<Outcome>();
        let work = move || {
            for errand in given {
                // A writer that has gone does not want to know.
                drop(told.send(errand()));
            }
        };
        Builder::new().name("log-segments".to_owned()).spawn_scoped(scope, work)?;
        Ok(Self { errands, outcomes, is_busy: false })
    }

    /// Sends the next errand; the outcome of the one before has been taken in.
    ///
    /// # Errors
    /// The thread has ended, which only a bug can cause.
    pub(super) fn send(&mut self, errand: Errand) -> io::Result<()> {
        debug_assert!(!self.is_busy, "one errand at a time");
        self.is_busy = true;
        self.errands.send(errand).map_err(|_| ended())
    }

    /// What came of the errand. `None` if there is none, or if it is under way and nobody waits for it.
    pub(super) fn outcome(&mut self, is_awaited: bool) -> Option<Outcome> {
        if !self.is_busy {
            return None;
        }
        let outcome = if is_awaited {
            self.outcomes.recv().unwrap_or_else(|_| Err(ended()))
        } else {
            match self.outcomes.try_recv() {
                Ok(outcome) => outcome,
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => Err(ended()),
            }
        };
        self.is_busy = false;
        Some(outcome)
    }
}

fn ended() -> io::Error {
    io::Error::other("the thread beside the log's writer has ended")
}

/// What the next segment is to be, and what it can be made of.
pub(super) struct NextSegment {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: PathBuf,
    pub(super) log_id: u64,
    pub(super) number: u64,
    /// Bytes that it should have, and must have.
    pub(super) length: u64,
    pub(super) length_min: u64,
    /// Bytes that the log may still take on disk.
    pub(super) bytes_left: u64,
    /// The last one is used if it is as long as it should be; all others are removed.
    pub(super) spares: Vec<Spare>,
}

impl NextSegment {
    /// Makes it as long as it should be, or as it must be if there is no space for that.
    ///
    /// # Errors
    /// The disk's. If that is for want of space, nothing of the segment and none of its spares is left.
    pub(super) fn make(mut self) -> io::Result<Prepared> {
        match self.make_of(self.length) {
            Err(error) if is_no_space(&error) && self.length_min < self.length => {
                self.make_of(self.length_min)
            }
            made => made,
        }
    }

    fn make_of(&mut self, length: u64) -> io::Result<Prepared> {
        let (fs, dir, log_id, number) = (&*self.fs, &*self.dir, self.log_id, self.number);
        let spare = self.spares.pop_if(|spare| spare.length == length);
        tidy::remove_spares(fs, self.spares.drain(..))?;
        let made = within_bound(length, self.bytes_left).and_then(|()| match &spare {
            Some(spare) => tidy::recycle(fs, dir, log_id, number, spare),
            None => tidy::prepare(fs, dir, log_id, number, length),
        });
        match made {
            Ok(file) => Ok(Prepared { segment: Arc::new(Segment { number, file }), length }),
            Err(error) if is_no_space(&error) => {
                tidy::remove_failed(fs, dir, number)?;
                tidy::remove_spares(fs, spare)?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }
}

/// Refuses what would take the log beyond its own bound.
pub(super) fn within_bound(more: u64, bytes_left: u64) -> io::Result<()> {
    if bytes_left < more {
        let reason = "the log has reached its bound";
        return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
    }
    Ok(())
}

/// The file of a segment that is no part of the log any more.
pub(super) struct Gone {
    pub(super) path: PathBuf,
    /// Whether another segment is to be made of it.
    pub(super) is_spare: bool,
    /// `None` if somebody still reads it.
    pub(super) file: Option<Arc<dyn File>>,
}

/// Removes files, oldest first, or gives them the names of spare ones.
pub(super) fn remove(fs: &dyn FileSystem, dir: &Path, files: Vec<Gone>) -> io::Result<()> {
    for Gone { path, is_spare, file } in files {
        if is_spare {
            fs.rename(&path, &path.with_extension(SPARE_EXTENSION))?;
        } else {
            fs.remove(&path)?;
        }
        // To close a removed file is to free what it held, which takes a while.
        drop(file);
    }
    fs.sync_dir(dir)
}
