//! A state that can be written anew while it is used.
//!
//! sled never gives room back. [`RenewableState::renew`] copies all rows into a second store beside
//! the first one, piece by piece, while commits go to both; once the copy is durable it takes the
//! first one's place.
//!
//! # Files, beside those of [`SledState`]
//!
//! | path | content |
//! |---|---|
//! | `owner` | empty; locked while the state is open |
//! | `renewed-N/` | a [`SledState`]: the copy that is being made, or the one that is in use |
//! | `renewed-N/complete` | empty; the copy holds everything and has taken over |
//!
//! States of a copy: begun → copying → complete (the marker is durable; no commit happens between
//! its last checkpoint and that) → in use → at the next start, moved to where a state is expected.
//! One that is not complete is removed at the next start.
//!
//! Invariant: whatever was committed is in the store that the next start finds, as far as a
//! checkpoint promises it.
//!
//! Not here: when a state is to be renewed (`server::maintenance::compaction`).

use std::fs;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};

use crate::durable;
use crate::fs::RealLock;
use crate::sled_state::{self, Opened, SledConfig, SledState};
use crate::state_store::{
    Batch, KEY_BYTES_MAX, ShowRow, StateError, StateStats, StateStore, Visit, VisitGlance,
};

/// Bytes of rows that are copied while commits wait.
const PIECE_BYTES: u64 = 128 << 10;
/// Between two looks at something that is waited for.
const PAUSE: Duration = Duration::from_millis(20);
/// Pauses for which a piece gives way to commits.
const CROWDED_PAUSES_MAX: u32 = 5;
/// Looks at an old store that is still read, a minute in all: a scan or a checkpoint ends long before.
const READER_LOOKS_MAX: u32 = 3_000;
/// How long a copy may take nothing, which is longer than a busy disk explains. On a full one it never
/// would, and giving it up, which makes room, takes the lock that its commits are made under.
const COPY_PATIENCE: Duration = Duration::from_secs(5);

/// Says whether a renewal may go on, after so many more bytes were copied; may wait before it does.
pub type Pace<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

/// Rows that a copy does not get, because their owner can load them again when the old store is gone.
pub struct LeftOut<'a> {
    /// Ranges of keys that do not overlap.
    pub ranges: Vec<Range<Vec<u8>>>,
    /// Called whenever all other rows are copied.
    pub release: &'a mut dyn FnMut() -> Release,
}

/// What becomes of the rows that a copy has left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Release {
    /// Nobody uses them any more, and a commit has noted that they are missing. The copy takes over.
    All,
    /// Only these ranges stay left out, and the other rows are copied after all. They are in order, and
    /// each lies within one of the ranges before.
    Narrow(Vec<Range<Vec<u8>>>),
    /// The copy is given up.
    Cancel,
}

/// What a renewal has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// Bytes of keys and values.
    pub row_bytes: u64,
    /// Bytes on disk before.
    pub disk_bytes_before: u64,
    /// Bytes on disk now.
    pub disk_bytes: u64,
}

/// Why a renewal failed.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// Rows could not be read, or the copy could not be written. Nothing has changed.
    #[error("the state could not be written anew")]
    Failed(#[from] StateError),
    /// The disk does not say whether the copy has taken over. The next start finds everything that
    /// was committed until now, and nothing that is committed later: the process must end.
    #[error("the disk does not say which state the next start will find")]
    Undecided(#[source] io::Error),
}

/// A [`SledState`] that another one can take the place of.
pub struct RenewableState {
    dir: PathBuf,
    config: SledConfig,
    /// Whom reads ask.
    current: ArcSwap<SledState>,
    /// Commits hold it together, a piece that is copied and the change-over alone. The copy, if
    /// commits go to one.
    copy: RwLock<Option<Copy>>,
    /// Checkpoints that the caller asked for.
    checkpoints: AtomicU64,
    /// Held by a renewal. Where the store in use lies.
    place: Mutex<PathBuf>,
    /// Dropped last.
    _owner: RealLock,
}

struct Copy {
    state: Arc<SledState>,
    /// Whether it has missed a commit.
    is_broken: AtomicBool,
    /// In order.
    left_out: Vec<Range<Vec<u8>>>,
}

impl Copy {
    /// The part of a batch that it takes.
    fn part_of(&self, batch: &Batch) -> Batch {
        let is_kept = |key: &Vec<u8>| {
            let at = self.left_out.partition_point(|range| range.end <= *key);
            !self.left_out.get(at).is_some_and(|range| range.contains(key))
        };
        Batch { rows: batch.rows.iter().filter(|(key, _)| is_kept(key)).cloned().collect() }
    }
}

impl RenewableState {
    /// Opens the state in `dir`, which is made if it does not exist.
    ///
    /// # Errors
    /// As [`SledState::open`].
    pub fn open(dir: &Path, config: SledConfig) -> Result<(Self, Opened), StateError> {
        let owner = sled_state::lock(dir, "owner")?;
        settle(dir).map_err(StateError::Io)?;
        let (state, opened) = SledState::open(dir, config)?;
        let renewable = Self {
            dir: dir.to_owned(),
            config,
            current: ArcSwap::from_pointee(state),
            copy: RwLock::default(),
            checkpoints: AtomicU64::new(0),
            place: Mutex::new(dir.to_owned()),
            _owner: owner,
        };
        Ok((renewable, opened))
    }

    /// Bytes of keys and values, counted by reading them all.
    ///
    /// # Errors
    /// [`StateError`] if a row cannot be read.
    pub fn live_bytes(&self) -> Result<u64, StateError> {
        self.current.load_full().live_bytes()
    }

    /// Writes the state anew. Blocks for as long as that takes; `pace` is asked after each piece.
    /// `None` if it broke off, or the copy could not take a commit: then nothing has changed.
    ///
    /// # Errors
    /// [`RenewError`].
    pub fn renew(&self, pace: Pace<'_>) -> Result<Option<Renewed>, RenewError> {
        self.renew_without(LeftOut { ranges: Vec::new(), release: &mut || Release::All }, pace)
    }

    /// As [`Self::renew`], for a disk that has no room for all rows twice.
    ///
    /// # Errors
    /// [`RenewError`].
    pub fn renew_without(
        &self,
        mut left_out: LeftOut<'_>,
        pace: Pace<'_>,
    ) -> Result<Option<Renewed>, RenewError> {
        left_out.ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let mut place = self.place.lock();
        let (path, state) = self.begin(&place, &left_out.ranges)?;
        let disk_bytes_before = self.stats().disk_bytes;
        match self.fill(&path, &state, left_out, pace) {
            Ok(Some(row_bytes)) => {
                drop(state);
                *place = path;
                self.remove_older(&place);
                let disk_bytes = self.stats().disk_bytes;
                Ok(Some(Renewed { row_bytes, disk_bytes_before, disk_bytes }))
            }
            Err(error @ RenewError::Undecided(_)) => Err(error),
            not_done @ (Ok(None) | Err(RenewError::Failed(_))) => {
                *self.copy.write() = None;
                drop(state);
                // The next start removes what this does not.
                drop(fs::remove_dir_all(&path));
                not_done.map(|_| None)
            }
        }
    }

    /// Copies everything and lets the copy take over; how many bytes of rows that were.
    fn fill(
        &self,
        path: &Path,
        state: &Arc<SledState>,
        LeftOut { mut ranges, release }: LeftOut<'_>,
        pace: Pace<'_>,
    ) -> Result<Option<u64>, RenewError> {
        let all_keys = Vec::new()..vec![u8::MAX; KEY_BYTES_MAX];
        let (mut missing, mut row_bytes) = (vec![all_keys], 0);
        loop {
            for keys in missing.iter().flat_map(|whole| gaps(whole, &ranges)) {
                let Some(bytes) = self.copy_range(state, keys, pace)? else { return Ok(None) };
                row_bytes += bytes;
            }
            // Nearly all of it, while commits go on and all rows are in use.
            state.checkpoint()?;
            match release() {
                Release::All => return Ok(self.take_over(path, state)?.then_some(row_bytes)),
                Release::Cancel => return Ok(None),
                Release::Narrow(narrower) => missing = std::mem::replace(&mut ranges, narrower),
            }
            // The copy takes the commits to those rows before the first of them is copied.
            if let Some(copy) = self.copy.write().as_mut() {
                copy.left_out.clone_from(&ranges);
            }
        }
    }

    /// Makes an empty store that takes all commits from now on.
    fn begin(
        &self,
        place: &Path,
        left_out: &[Range<Vec<u8>>],
    ) -> Result<(PathBuf, Arc<SledState>), StateError> {
        let number = number_of(place).unwrap_or(0) + 1;
        let path = self.dir.join(format!("renewed-{number}"));
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StateError::Io(error));
            }
            Ok(()) | Err(_) => {}
        }
        let state = Arc::new(SledState::open(&path, self.config)?.0);
        let copy = Copy {
            state: Arc::clone(&state),
            is_broken: AtomicBool::new(false),
            left_out: left_out.to_vec(),
        };
        *self.copy.write() = Some(copy);
        Ok((path, state))
    }

    /// Copies the rows of a range; how many bytes they have.
    fn copy_range(
        &self,
        to: &SledState,
        keys: Range<&[u8]>,
        pace: Pace<'_>,
    ) -> Result<Option<u64>, StateError> {
        let (mut start, mut row_bytes) = (keys.start.to_vec(), 0);
        loop {
            // What the copy cannot take at once would be waited for by all commits. But they may keep it
            // crowded for ever, and are written twice for as long as this lasts.
            let mut pauses = 0..CROWDED_PAUSES_MAX;
            while to.is_full() || to.commit_may_wait() && pauses.next().is_some() {
                if pace(0).is_break() {
                    return Ok(None);
                }
                std::thread::sleep(PAUSE);
            }
            let (next, bytes) = self.copy_piece(to, &start[..]..keys.end)?;
            row_bytes += bytes;
            if pace(bytes).is_break() {
                return Ok(None);
            }
            match next {
                Some(next) => start = next,
                None => return Ok(Some(row_bytes)),
            }
        }
    }

    /// Copies the next rows, while nobody commits; where the ones after them begin.
    fn copy_piece(
        &self,
        to: &SledState,
        keys: Range<&[u8]>,
    ) -> Result<(Option<Vec<u8>>, u64), StateError> {
        let _alone = self.copy.write();
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let mut is_whole = true;
        self.current.load().scan(keys, &mut |key, value| {
            if PIECE_BYTES <= bytes {
                is_whole = false;
                return ControlFlow::Break(());
            }
            bytes += (key.len() + value.len()) as u64;
            batch.rows.push((key.to_vec(), Some(value.to_vec())));
            ControlFlow::Continue(())
        })?;
        let next = batch.rows.last().filter(|_| !is_whole).map(|(last, _)| {
            let mut next = last.clone();
            next.push(0);
            next
        });
        to.commit_within(batch, Some(COPY_PATIENCE))?;
        Ok((next, bytes))
    }

    /// Puts a copy that holds all rows in the place of the store. False if it missed a commit.
    fn take_over(&self, path: &Path, state: &Arc<SledState>) -> Result<bool, RenewError> {
        let mut copy = self.copy.write();
        let is_broken = |copy: &Copy| copy.is_broken.load(Ordering::Relaxed);
        if copy.as_ref().is_none_or(is_broken) {
            return Ok(false);
        }
        state.checkpoint()?;
        let complete = || {
            durable::replace_file(&path.join("complete"), &[])?;
            durable::sync_dir(&self.dir)
        };
        complete().map_err(RenewError::Undecided)?;
        let old = self.current.swap(Arc::clone(state));
        *copy = None;
        drop(copy);
        // Its writer is waited for.
        drop(old);
        Ok(true)
    }

    /// Whether a store from before the last renewal is still on disk, because it was still being read.
    pub fn has_older_store(&self) -> bool {
        let place = self.place.lock();
        *place != self.dir && self.older(&place).next().is_some()
    }

    fn older(&self, place: &Path) -> impl Iterator<Item = PathBuf> {
        let numbers = 1..number_of(place).unwrap_or(0);
        let copies = numbers.map(|number| self.dir.join(format!("renewed-{number}")));
        let all = std::iter::once(self.dir.clone()).chain(copies);
        all.filter(|old| old.join(sled_state::CONTENT).exists())
    }

    /// Removes the stores that came before the one in use: the last one, and what earlier renewals had to
    /// leave. A start does what is left.
    fn remove_older(&self, place: &Path) {
        self.older(place).for_each(|old| self.remove(&old));
    }

    /// Waits until nobody reads an old store any more, and removes it. The disk may be short of room for as
    /// long as it is there: that is no reason to leave it.
    fn remove(&self, old: &Path) {
        // `current` has another one: what still counts are readers.
        let mut looks = 0;
        while self.is_locked(old) {
            looks += 1;
            if READER_LOOKS_MAX <= looks {
                tracing::warn!(path = %old.display(), "an old state is still read, and stays");
                return;
            }
            std::thread::sleep(PAUSE);
        }
        let removed = if old == self.dir {
            SledState::discard(old)
        } else {
            fs::remove_dir_all(old).map_err(StateError::Io)
        };
        if let Err(error) = removed {
            tracing::warn!(%error, path = %old.display(), "an old state could not be removed");
        }
    }

    fn is_locked(&self, store: &Path) -> bool {
        RealLock::take(&store.join("lock"))
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

/// The parts of `whole` outside `ranges`, which are in order and each inside or outside it as a whole.
fn gaps<'a>(whole: &'a Range<Vec<u8>>, ranges: &'a [Range<Vec<u8>>]) -> Vec<Range<&'a [u8]>> {
    let inside = || ranges.iter().filter(|range| whole.contains(&range.start));
    let starts = std::iter::once(&whole.start).chain(inside().map(|range| &range.end));
    let ends = inside().map(|range| &range.start).chain([&whole.end]);
    let gaps = starts.zip(ends).filter(|(start, end)| start < end);
    gaps.map(|(start, end)| start.as_slice()..end.as_slice()).collect()
}

/// The N of `renewed-N`.
fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("renewed-")?.parse().ok()
}

/// Moves the newest complete copy to where a state is expected, and removes the others.
fn settle(dir: &Path) -> io::Result<()> {
    let mut copies: Vec<(u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        copies.extend(number_of(&path).map(|number| (number, path)));
    }
    copies.sort_unstable_by_key(|(number, _)| *number);
    for (_, copy) in copies.iter().rev() {
        if copy.join("complete").try_exists()? {
            // Without content it was moved by a start that then ended.
            for name in [sled_state::CONTENT, sled_state::FORMAT_3_CONTENT] {
                let (content, expected) = (copy.join(name), dir.join(name));
                if content.try_exists()? {
                    if expected.try_exists()? {
                        fs::remove_dir_all(&expected)?;
                    }
                    fs::rename(&content, &expected)?;
                    durable::sync_dir(dir)?;
                }
            }
            break;
        }
    }
    // The newest last: as long as it is there, an older one does not pass for what is in use.
    for (_, copy) in copies {
        fs::remove_dir_all(&copy)?;
        durable::sync_dir(dir)?;
    }
    Ok(())
}

impl StateStore for RenewableState {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.current.load().get(key)
    }

    fn peek(&self, key: &[u8], show: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        self.current.load().peek(key, show)
    }

    fn peek_many(&self, keys: &[&[u8]], show: ShowRow<'_>) -> Result<(), StateError> {
        self.current.load().peek_many(keys, show)
    }

    fn scan(&self, range: Range<&[u8]>, visit: Visit<'_>) -> Result<(), StateError> {
        self.current.load_full().scan(range, visit)
    }

    fn skim(&self, range: Range<&[u8]>, visit: VisitGlance<'_>) -> Result<(), StateError> {
        self.current.load_full().skim(range, visit)
    }

    fn commit(&self, batch: Batch) -> Result<(), StateError> {
        let copy = self.copy.read();
        if let Some(copy) = copy.as_ref()
            && !copy.is_broken.load(Ordering::Relaxed)
            && let Err(error) = copy.state.commit_within(copy.part_of(&batch), Some(COPY_PATIENCE))
        {
            copy.is_broken.store(true, Ordering::Relaxed);
            tracing::warn!(%error, "the copy of the state misses a commit: it is given up");
        }
        // This does not wait for room, which giving up the copy may have to make: that takes the lock.
        self.current.load().commit(batch)
    }

    fn commit_may_wait(&self) -> bool {
        // A piece that is being copied is waited for.
        self.current.load().commit_may_wait()
            || self
                .copy
                .try_read()
                .is_none_or(|copy| copy.as_ref().is_some_and(|copy| copy.state.commit_may_wait()))
    }

    fn is_full(&self) -> bool {
        self.current.load().is_full()
    }

    fn settle(&self) -> Result<(), StateError> {
        self.current.load_full().settle()
    }

    fn checkpoint(&self) -> Result<(), StateError> {
        self.current.load_full().checkpoint()?;
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn stats(&self) -> StateStats {
        let checkpoints = self.checkpoints.load(Ordering::Relaxed);
        StateStats { checkpoints, ..self.current.load().stats() }
    }
}

#[cfg(test)]
mod tests;
