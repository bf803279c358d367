//! Looks at a data directory without its node and without changing it.
//!
//! The log is opened on an overlay that keeps every write in memory, so that what is said here is
//! what a start would find. The state engine cannot be opened without writing: a copy is. A running
//! node is never disturbed: its directory is refused, and it is asked instead (`api::admin::debug`).
//!
//! Not here: showing it (`cli`), repairing anything (a node's start does).

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anchorhold_consensus::inspect::{self, EntrySummary, StateSummary};
use anchorhold_model::KeyRange;
use anchorhold_storage::fs::RealLock;
use anchorhold_storage::log_store::{GroupId, GroupLog, LogEntry, LogStore, ReadError};
use anchorhold_storage::overlay_fs::OverlayFs;
use anchorhold_storage::snapshot::{self, SnapshotError, SnapshotFile};
use anchorhold_storage::{
    LogConfig, LostGroup, OpenError, OpenReport, Opened, RenewableState, SegmentedLog, SledConfig,
    StateError, map_store,
};

use crate::error::with_causes;

const MAP_NEXT: &str = "Remove the file and start the node, which fetches the map from another replica. \
                        If there is none, run `anchorhold backup restore --maps-only --id ID`.";

/// Something that is not as it was written, in plain words.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Damage {
    /// What is wrong, and where.
    pub what: String,
    /// What to do about it.
    pub next: String,
}

/// Why a directory was not looked at.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// It is no node's.
    #[error("{} is no node's data directory: there is no {missing} in it", dir.display())]
    NoDataDir {
        /// The directory.
        dir: PathBuf,
        /// What is missing.
        missing: &'static str,
    },
    /// Its node runs.
    #[error("a node runs on {}: stop it, or inspect a copy of the directory", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// It cannot be read, or the copy cannot be made.
    #[error("{} cannot be used", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The failure.
        #[source]
        source: io::Error,
    },
    /// Its format stamp is newer than this build, or cannot be read.
    #[error(transparent)]
    Format(#[from] crate::error::DataDirError),
}

/// A data directory whose node does not run. The node cannot start while this exists.
#[derive(Debug)]
pub struct Inspection {
    dir: PathBuf,
    _lock: RealLock,
}

/// A log that opens.
pub struct InspectedLog {
    log: SegmentedLog,
}

/// One group in a log.
#[derive(Clone, Debug)]
pub struct GroupReport {
    /// Which.
    pub group: GroupId,
    /// What the log remembers of it.
    pub state: GroupLog,
    /// Index of its first entry; `None` if it has none.
    pub first: Option<u64>,
    /// Its entries.
    pub entries: u64,
    /// Bytes of their contents.
    pub bytes: u64,
}

/// One snapshot file.
#[derive(Clone, Debug)]
pub struct SnapshotReport {
    /// Its name.
    pub name: String,
    /// What it holds, or what is wrong with it.
    pub found: Result<SnapshotContents, Damage>,
}

/// What a snapshot file holds.
#[derive(Clone, Debug)]
pub struct SnapshotContents {
    /// The group.
    pub group: GroupId,
    /// Index up to which it has everything; `None` before the first entry.
    pub index: Option<u64>,
    /// Rows.
    pub rows: u64,
    /// Bytes of the file.
    pub bytes: u64,
    /// Anchors; `None` for the catalog.
    pub anchors: Option<u64>,
    /// SHA-256 over header and rows: equal on every replica at the same index.
    pub digest: String,
}

/// What to do about a damaged log.
const LOG_NEXT: &str = "A crash or a bad disk cannot cause this: these may be files of another node, so \
    the node will not start with them. Keep a copy. If the other nodes are well, empty the whole data directory and start the node \
    with `join`: it comes back as a new one and gets everything from them. If they are not, do not \
    delete anything.";
/// What to do about a damaged state.
const STATE_NEXT: &str = "Nothing: the state is never the only copy. The node's next start \
    discards it by itself and rebuilds it from snapshots and log.";
/// What to do about a damaged snapshot file.
const SNAPSHOT_NEXT: &str = "Start the node: as long as its state is intact (`debug state verify`) \
    it goes on, and its next snapshot replaces this one. If the state is damaged too, empty the data \
    directory and start the node with `join`.";

/// Entries that one read gives, at most.
const READ_BYTES_MAX: usize = 4 << 20;

impl Inspection {
    /// Takes a directory for looking at it.
    ///
    /// # Errors
    /// [`InspectError`].
    pub fn open(dir: &Path) -> Result<Self, InspectError> {
        let dir = dir.to_owned();
        let lock_path = dir.join("LOCK");
        match RealLock::share(&lock_path) {
            Ok(lock) => {
                crate::data_format::check(&dir)?;
                Ok(Self { dir, _lock: lock })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(InspectError::NoDataDir { dir, missing: "LOCK" })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(InspectError::InUse { dir })
            }
            Err(source) => Err(InspectError::Io { path: lock_path, source }),
        }
    }

    /// Reads and verifies the whole log, every byte that counts.
    ///
    /// # Errors
    /// [`InspectError::NoDataDir`] if there is none.
    pub fn log(&self) -> Result<Result<InspectedLog, Damage>, InspectError> {
        let dir = self.dir.join("log");
        if !dir.join("identity").exists() && !dir.is_dir() {
            return Err(InspectError::NoDataDir { dir: self.dir.clone(), missing: "log" });
        }
        let has_replicas = fs::read_dir(self.dir.join("snapshots")).is_ok_and(|mut entries| {
            entries.any(|one| one.is_ok_and(|file| is_snapshot(&file.path())))
        });
        let fs = Arc::new(OverlayFs::new());
        let opened = SegmentedLog::open_known(fs, &dir, LogConfig::default(), has_replicas);
        Ok(match opened {
            Ok(log) if log.report().damages.is_empty() => Ok(InspectedLog { log }),
            Ok(log) => Err(contained_damage(log.report())),
            Err(error) => Err(log_damage(&error)),
        })
    }

    /// Reads and verifies every snapshot file, in the order of their names.
    ///
    /// # Errors
    /// [`InspectError::Io`] if the directory cannot be listed.
    pub fn snapshots(&self) -> Result<Vec<SnapshotReport>, InspectError> {
        let dir = self.dir.join("snapshots");
        let failed = |source| InspectError::Io { path: dir.clone(), source };
        let entries = fs::read_dir(&dir).map_err(failed)?;
        let mut paths = entries
            .map(|entry| entry.map(|entry| entry.path()))
            .collect::<io::Result<Vec<_>>>()
            .map_err(failed)?;
        paths.retain(|path| is_snapshot(path));
        paths.sort_unstable();
        Ok(paths.iter().map(|path| report_snapshot(path)).collect())
    }

    /// Copies the state to `scratch`, an empty directory, for [`verify_state_copy`].
    ///
    /// # Errors
    /// [`InspectError`].
    pub fn copy_state(&self, scratch: &Path) -> Result<(), InspectError> {
        let dir = self.dir.join("state");
        if !dir.is_dir() {
            return Err(InspectError::NoDataDir { dir: self.dir.clone(), missing: "state" });
        }
        // The maps are only read, so a link is enough.
        let maps = std::path::absolute(self.dir.join(map_store::DIRECTORY));
        let link = |maps| std::os::unix::fs::symlink(maps, scratch.join(map_store::DIRECTORY));
        copy(&dir, scratch)
            .and(maps)
            .and_then(link)
            .map_err(|source| InspectError::Io { path: dir, source })
    }
}

/// Opens a copy of a state and reads all of it. Changes the copy. sled may panic over what it finds,
/// which ends a released process: run it in one of its own.
///
/// # Errors
/// [`InspectError::Io`] if the copy cannot be used at all.
pub fn verify_state_copy(copy: &Path) -> Result<Result<StateSummary, Damage>, InspectError> {
    let config = SledConfig::default();
    let damage = |what: String| Damage { what, next: STATE_NEXT.to_owned() };
    let state = match RenewableState::open(copy, config) {
        Ok((_, Opened::Discarded { reason })) => return Ok(Err(damage(reason))),
        Ok((state, Opened::New | Opened::Intact { .. })) => state,
        Err(StateError::Io(source)) => {
            return Err(InspectError::Io { path: copy.to_owned(), source });
        }
        Err(error) => return Ok(Err(damage(error.to_string()))),
    };
    let read = inspect::read_state(&state)
        .and_then(|it| Ok((it, inspect::map_files(&state, KeyRange::FULL)?)));
    let (summary, files) = match read {
        Ok(read) => read,
        Err(error) => return Ok(Err(damage(error.to_string()))),
    };
    let dir = copy.join(map_store::DIRECTORY);
    for (anchor, file) in files {
        let read = file.read(&OverlayFs::new(), &dir);
        if read.map_err(|source| InspectError::Io { path: dir.clone(), source })?.is_none() {
            let what = format!("anchor {anchor}: {}", StateError::MapMissing(file));
            return Ok(Err(Damage { what, next: MAP_NEXT.to_owned() }));
        }
    }
    Ok(Ok(summary))
}

/// What is said of a state whose check ended the process that made it.
pub fn state_check_ended(how: &str) -> Damage {
    let what = format!("the state engine does not survive opening it ({how})");
    Damage { what, next: STATE_NEXT.to_owned() }
}

impl InspectedLog {
    /// The groups, in order.
    ///
    /// # Errors
    /// [`Damage`] if an entry cannot be read back.
    pub fn groups(&self) -> Result<Vec<GroupReport>, Damage> {
        self.log.groups().into_iter().map(|group| self.group(group)).collect()
    }

    fn group(&self, group: GroupId) -> Result<GroupReport, Damage> {
        let state = self.log.group(group).unwrap_or_default();
        let (mut first, mut entries, mut bytes) = (None, 0, 0);
        self.read(group, 0..u64::MAX, &mut |entry, _| {
            first.get_or_insert(entry.position.index);
            entries += 1;
            bytes += entry.content.len() as u64;
        })?;
        Ok(GroupReport { group, state, first, entries, bytes })
    }

    /// Bytes and number of the segment files.
    pub fn size(&self) -> (u64, u64) {
        let stats = self.log.stats();
        (stats.disk_bytes, stats.segments)
    }

    /// Visits a group's entries with these indexes, as many as there are.
    ///
    /// # Errors
    /// [`Damage`] if one cannot be read back.
    pub fn read(
        &self,
        group: GroupId,
        indexes: Range<u64>,
        visit: &mut dyn FnMut(&LogEntry, Result<EntrySummary, String>),
    ) -> Result<(), Damage> {
        read_entries(&self.log, group, indexes, visit)
            .map_err(|error| Damage { what: with_causes(&error), next: LOG_NEXT.to_owned() })
    }
}

/// Visits a group's entries with these indexes, as many as there are.
///
/// # Errors
/// If one cannot be read back.
pub(crate) fn read_entries(
    log: &dyn LogStore,
    group: GroupId,
    indexes: Range<u64>,
    visit: &mut dyn FnMut(&LogEntry, Result<EntrySummary, String>),
) -> Result<(), ReadError> {
    let state = log.group(group).unwrap_or_default();
    let Some(last) = state.last else { return Ok(()) };
    let purged_end = state.purged.map_or(0, |purged| purged.index + 1);
    let mut start = indexes.start.max(purged_end);
    let end = indexes.end.min(last.index + 1);
    while start < end {
        match log.read(group, start..end, READ_BYTES_MAX) {
            Ok(read) if read.is_empty() => break,
            Ok(read) => {
                for entry in &read {
                    visit(entry, inspect::read_entry(group, entry));
                    start = entry.position.index + 1;
                }
            }
            // Purged meanwhile, by a node that runs.
            Err(ReadError::Purged { purged, .. }) if start <= purged.index => {
                start = purged.index + 1;
            }
            // A log that began at a later index, as after a snapshot.
            Err(ReadError::Unknown { .. }) => start += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(crate) fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "snap")
}

fn log_damage(error: &OpenError) -> Damage {
    let next = match error {
        OpenError::Version { .. } => "It was written by a later version: use that one.",
        OpenError::Io { .. } => "The disk or its permissions are at fault: look at the kernel log.",
        OpenError::Locked { .. } => "Another process uses it: wait until it ends.",
        OpenError::Damaged { .. } | OpenError::Identity => LOG_NEXT,
    };
    Damage { what: with_causes(error), next: next.to_owned() }
}

/// Damage that a start survives: where it is, and whom it costs what.
fn contained_damage(report: &OpenReport) -> Damage {
    let places = report.damages.iter().map(|damage| match damage.segment {
        0 => damage.reason.to_owned(),
        segment => {
            format!("segment {segment} is damaged at offset {}: {}", damage.offset, damage.reason)
        }
    });
    let costs = report.lost.iter().map(|LostGroup { group, from, lost }| {
        let vote = if lost.hard_state_known { "" } else { ", and may have lost its vote" };
        format!("the replica of shard {} has lost its entries from {from} on{vote}", group.shard)
    });
    let unknown = report.unknown_groups_may_be_lost.then(|| {
        "replicas without any record in the log may have lost all their entries and votes"
            .to_owned()
    });
    let what: Vec<String> = places.chain(costs).chain(unknown).collect();
    let next = if report.lost.is_empty() && !report.unknown_groups_may_be_lost {
        "Nothing that is still needed is lost: the node starts. Check its disk."
    } else {
        "The node starts. A replica that lost entries gets them from its peers; one that may have \
         lost its vote is replaced by the cluster, if most of the others live. Check its disk."
    };
    Damage { what: what.join("; "), next: next.to_owned() }
}

fn report_snapshot(path: &Path) -> SnapshotReport {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let found = match snapshot::verify(&OverlayFs::new(), path) {
        Ok(file) => {
            snapshot_contents(&file).map_err(|what| Damage { what, next: SNAPSHOT_NEXT.to_owned() })
        }
        Err(error) => {
            let is_later = matches!(error, SnapshotError::UnknownFormat { .. });
            let later = "It was written by a later version: use that one.";
            let next = if is_later { later } else { SNAPSHOT_NEXT };
            Err(Damage { what: with_causes(&error), next: next.to_owned() })
        }
    };
    SnapshotReport { name, found }
}

/// What a verified file holds.
///
/// # Errors
/// Why its header means nothing.
pub(crate) fn snapshot_contents(file: &SnapshotFile) -> Result<SnapshotContents, String> {
    Ok(SnapshotContents {
        group: file.header.group,
        index: file.header.position.map(|position| position.index),
        rows: file.rows,
        bytes: file.bytes,
        anchors: inspect::snapshot_anchors(&file.header)?,
        digest: file.digest.to_string(),
    })
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.metadata()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
