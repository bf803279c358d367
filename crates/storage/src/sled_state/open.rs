//! Opens a store or finds out why it must be discarded.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::engine::Engine;
use super::files::{NamedFiles, Unfit, ValueFiles};
use super::inventory::{self, Inventory};
use super::layout::SlotEntry;
use super::marker::{self, Marker};
use super::slots::Slots;
use super::version::Version;
use super::{CONTENT, FORMAT_3_CONTENT, Opened, SledConfig, panic_note};
use crate::durable;
use crate::fs::{FileSystem, RealLock};
use crate::state_store::StateError;

/// Starts that may end inside the engine's open, without a panic, before the state is suspected.
const OPEN_ATTEMPTS_MAX: u32 = 3;

/// How often and in which steps to wait for sled's background threads of a store that was just
/// dropped in this process: they let go of its file a moment later.
const LOCK_ATTEMPTS_MAX: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The files of one store.
#[derive(Clone, Debug)]
pub(super) struct Paths {
    /// The directory given by the caller.
    pub(super) dir: PathBuf,
    /// Everything that is discarded together.
    pub(super) content: PathBuf,
    /// sled's own directory.
    pub(super) engine: PathBuf,
    /// The files of long values.
    pub(super) values: PathBuf,
    /// The newest completed checkpoint.
    pub(super) marker: PathBuf,
    /// Present while sled opens: the number of starts that tried.
    pub(super) opening: PathBuf,
    /// Present if the state must be discarded: why.
    pub(super) note: Arc<Path>,
}

impl Paths {
    pub(super) fn new(dir: &Path) -> Self {
        Self::below(dir, CONTENT)
    }

    pub(super) fn of_format_3(dir: &Path) -> Self {
        Self::below(dir, FORMAT_3_CONTENT)
    }

    fn below(dir: &Path, name: &str) -> Self {
        let content = dir.join(name);
        Self {
            dir: dir.to_owned(),
            engine: content.join("sled"),
            values: content.join("values"),
            marker: content.join("checkpoint"),
            opening: content.join("opening"),
            note: content.join("damaged").into(),
            content,
        }
    }
}

/// An opened tree and what was found in it.
pub(super) struct Opening {
    pub(super) engine: Engine,
    pub(super) files: ValueFiles,
    /// The newest checkpoint in the tree.
    pub(super) sequence: u64,
    pub(super) version: Version,
    /// Tables that the manifest does not name.
    pub(super) orphans: Vec<SlotEntry>,
    pub(super) slots: Slots,
}

/// Why the engine is not open.
pub(super) enum Refusal {
    /// The state is of no use.
    Discard(String),
    /// The state may be fine; this start must end.
    Stop(StateError),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        if is_of_surroundings(&error) {
            Self::Stop(StateError::Io(error))
        } else {
            Self::Discard(format!("one of its files cannot be used: {error}"))
        }
    }
}

/// Takes a directory for this process, by the file of that name in it, until the lock is dropped.
pub(crate) fn lock(dir: &Path, name: &str) -> Result<RealLock, StateError> {
    fs::create_dir_all(dir).map_err(StateError::Io)?;
    RealLock::take(&dir.join(name)).map_err(|error| {
        if error.kind() == ErrorKind::WouldBlock {
            StateError::InUse { path: dir.to_owned() }
        } else {
            StateError::Io(error)
        }
    })
}

/// Prepares the process and a locked directory for [`open`].
pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    panic_note::install_hook();
    remove_discarded(dir)
}

/// Opens what is there, or starts empty. Long values lie on `disk`.
pub(super) fn open(
    paths: &Paths,
    config: &SledConfig,
    disk: &Arc<dyn FileSystem>,
) -> Result<(Opening, Opened), StateError> {
    if !paths.content.try_exists().map_err(StateError::Io)? {
        return Ok((create(paths, config, disk)?, Opened::New));
    }
    match open_existing(paths, config, disk) {
        Ok(opening) => {
            let checkpoint = opening.sequence;
            Ok((opening, Opened::Intact { checkpoint }))
        }
        Err(Refusal::Stop(error)) => Err(error),
        Err(Refusal::Discard(reason)) => {
            warn_of_discard(paths, &reason);
            discard(paths).map_err(StateError::Io)?;
            Ok((create(paths, config, disk)?, Opened::Discarded { reason }))
        }
    }
}

pub(super) fn warn_of_discard(paths: &Paths, reason: &str) {
    let path = paths.dir.display();
    tracing::warn!(%path, reason, "the node's state is discarded and will be rebuilt");
}

fn open_existing(
    paths: &Paths,
    config: &SledConfig,
    disk: &Arc<dyn FileSystem>,
) -> Result<Opening, Refusal> {
    attempt(paths, marker::FORMAT, |published| {
        let (db, tree) = open_engine(paths, config)?;
        let engine = Engine::new(db, tree, paths.clone())?;
        let manifest = engine.read_manifest().map_err(unreadable)?;
        let sequence = manifest.sequence;
        check_sequence(sequence, published)?;
        let Inventory { version, named, orphans, slots } =
            inventory::read_all(&engine, &manifest).map_err(unreadable)?;
        let (disk, dir) = (Arc::clone(disk), paths.values.clone());
        let files = ValueFiles::open(disk, dir, &named, sequence + 1).map_err(unfit)?;
        Ok(Opening { engine, files, sequence, version, orphans, slots })
    })
}

/// Lets `read` open a store of the given format, unless its notes or its marker rule that out. `read`
/// is told the checkpoint that the marker names.
pub(super) fn attempt<T>(
    paths: &Paths,
    format: u32,
    read: impl FnOnce(u64) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    if let Some(note) = durable::read_if_present(&paths.note)? {
        return Err(Refusal::Discard(String::from_utf8_lossy(&note).into_owned()));
    }
    let published = match marker::read(&paths.marker, format)? {
        Marker::Sequence(sequence) => sequence,
        Marker::Missing => return Err(discard_because("its creation never finished")),
        Marker::Damaged => return Err(discard_because("its checkpoint marker is damaged")),
        Marker::OlderFormat(found) => {
            return Err(Refusal::Discard(format!("it is of format {found}, an older one")));
        }
        Marker::UnknownFormat(found) => {
            let known = marker::FORMAT;
            return Err(Refusal::Stop(StateError::UnknownFormat { found, known }));
        }
    };
    let attempts = read_attempts(&paths.opening)?;
    if OPEN_ATTEMPTS_MAX <= attempts {
        let reason = format!("the last {attempts} starts ended while it was being opened");
        return Err(Refusal::Discard(reason));
    }
    fs::write(&paths.opening, (attempts + 1).to_string())?;
    let unwound = catch_unwind(AssertUnwindSafe(|| read(published)));
    durable::remove_if_present(&paths.opening)?;
    unwound.unwrap_or_else(|_| Err(discard_because("the engine panicked when it was read")))
}

/// Compares the checkpoint in the tree with that of the marker.
pub(super) fn check_sequence(stored: u64, published: u64) -> Result<(), Refusal> {
    if stored < published {
        let reason = format!("it holds checkpoint {stored}, but {published} was completed");
        return Err(Refusal::Discard(reason));
    }
    Ok(())
}

fn unreadable(error: StateError) -> Refusal {
    if let StateError::Io(error) = error {
        return error.into();
    }
    Refusal::Discard(error.to_string())
}

fn unfit(unfit: Unfit) -> Refusal {
    match unfit {
        Unfit::Io(error) if is_of_surroundings(&error) => error.into(),
        Unfit::Io(error) => {
            Refusal::Discard(format!("the file of a long value cannot be read: {error}"))
        }
        Unfit::Damaged(reason) => Refusal::Discard(reason),
    }
}

pub(super) fn discard_because(reason: &str) -> Refusal {
    Refusal::Discard(reason.to_owned())
}

/// Unfinished opens so far; an unreadable count is one.
fn read_attempts(path: &Path) -> io::Result<u32> {
    let content = durable::read_if_present(path)?;
    Ok(content.map_or(0, |content| String::from_utf8_lossy(&content).trim().parse().unwrap_or(1)))
}

/// Starts an empty store; durable when it returns.
fn create(
    paths: &Paths,
    config: &SledConfig,
    disk: &Arc<dyn FileSystem>,
) -> Result<Opening, StateError> {
    fs::create_dir_all(&paths.engine).map_err(StateError::Io)?;
    let (db, tree) = open_engine(paths, config).map_err(|refused| match refused {
        Refusal::Discard(reason) => StateError::Engine { reason },
        Refusal::Stop(error) => error,
    })?;
    db.flush().map_err(|error| StateError::Engine { reason: error.to_string() })?;
    let (disk, dir) = (Arc::clone(disk), paths.values.clone());
    let files =
        ValueFiles::open(disk, dir, &NamedFiles::new(), 1).map_err(|unfit| match unfit {
            Unfit::Io(error) => StateError::Io(error),
            Unfit::Damaged(reason) => StateError::Damaged { reason },
        })?;
    let durable = || {
        File::open(paths.engine.join("db"))?.sync_all()?;
        durable::sync_dir(&paths.engine)?;
        durable::sync_dir(&paths.content)?;
        // The marker comes last: a store without one was never handed out.
        marker::create(&paths.marker)?;
        durable::sync_dir(&paths.dir)
    };
    durable().map_err(StateError::Io)?;
    let engine = Engine::new(db, tree, paths.clone()).map_err(StateError::Io)?;
    let (version, orphans, slots) = Default::default();
    Ok(Opening { engine, files, sequence: 0, version, orphans, slots })
}

/// Opens sled. In a build that unwinds a panic is caught here; in one that aborts the note is what
/// the next start finds.
pub(super) fn open_engine(
    paths: &Paths,
    config: &SledConfig,
) -> Result<(sled::Db, sled::Tree), Refusal> {
    let settings = sled::Config::default()
        .path(&paths.engine)
        .cache_capacity(config.cache_bytes_max)
        .flush_every_ms(None);
    let mut attempt = 0;
    loop {
        attempt += 1;
        let unwound = catch_unwind(AssertUnwindSafe(|| {
            panic_note::noting(&paths.note, || {
                let db = settings.open()?;
                let tree = db.open_tree("state")?;
                Ok((db, tree))
            })
        }));
        match unwound {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(error)) if is_lock_held(&error) => {
                if LOCK_ATTEMPTS_MAX <= attempt {
                    let path = paths.dir.clone();
                    return Err(Refusal::Stop(StateError::InUse { path }));
                }
                std::thread::sleep(LOCK_PAUSE);
            }
            Ok(Err(error)) => return Err(refusal(error)),
            Err(_) => {
                let note = durable::read_if_present(&paths.note)?.unwrap_or_default();
                return Err(Refusal::Discard(String::from_utf8_lossy(&note).into_owned()));
            }
        }
    }
}

/// sled has no type for it: the kind is `Other`, as that of a torn segment.
fn is_lock_held(error: &sled::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

/// Tells a damaged state from a fault of its surroundings, which discarding would not heal.
pub(super) fn refusal(error: sled::Error) -> Refusal {
    match error {
        sled::Error::Io(error) if is_of_surroundings(&error) => {
            Refusal::Stop(StateError::Io(error))
        }
        error @ (sled::Error::Io(_)
        | sled::Error::Corruption { .. }
        | sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)) => {
            Refusal::Discard(format!("the engine did not open it: {error}"))
        }
    }
}

/// Faults that say nothing about the state.
pub(super) fn is_of_surroundings(error: &io::Error) -> bool {
    let too_many_files = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE];
    let errno = error.raw_os_error();
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::StorageFull
            | ErrorKind::QuotaExceeded
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::OutOfMemory
    ) || too_many_files.iter().any(|known| errno == Some(known.raw_os_error()))
}

#[cfg(test)]
pub(super) fn is_kept(error: sled::Error) -> bool {
    matches!(refusal(error), Refusal::Stop(_))
}

/// Moves the state aside in one step, if there is one, then deletes it.
pub(super) fn discard(paths: &Paths) -> io::Result<()> {
    if !paths.content.try_exists()? {
        return Ok(());
    }
    let aside = (0u32..)
        .map(|number| paths.dir.join(format!("discarded-{number}")))
        .find(|path| !path.exists())
        .unwrap_or_else(|| paths.dir.join("discarded"));
    fs::rename(&paths.content, aside)?;
    durable::sync_dir(&paths.dir)?;
    remove_discarded(&paths.dir)
}

/// Deletes what earlier starts moved aside.
fn remove_discarded(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("discarded") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
