//! Reads again what lies on this node's disk, at a bounded rate, beside everything else.
//!
//! Not here: when, and what becomes of damage (`scrub`), what people are told (`api::admin::debug`).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{MapRepair, inspect};
use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_storage::log_store::GroupId;
use anchorhold_storage::map_store::MapRef;
use anchorhold_storage::snapshot::{SnapshotError, SnapshotFile, SnapshotReader};
use anchorhold_storage::{ReadError, StateError};
use metrics::counter;
use tokio::sync::oneshot;

use crate::core::Core;
use crate::telemetry::name;

/// Bytes that are read at a time, about.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// Reads a node's disk.
#[derive(Clone, Copy)]
pub(crate) struct Reread<'a> {
    core: &'a Core,
    bytes_per_second: u64,
}

/// What was read of a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogRead {
    /// Entries.
    pub(crate) entries: u64,
    /// Bytes of them.
    pub(crate) bytes: u64,
}

impl<'a> Reread<'a> {
    pub(crate) fn new(core: &'a Core, bytes_per_second: u64) -> Self {
        Self { core, bytes_per_second }
    }

    /// Runs a step where it may block. `None` if the node is stopping.
    pub(crate) async fn step<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.core.offload.spawn(Box::new(move || drop(done.send(work())))).await;
        result.await.ok()
    }

    /// Notes what was read, and waits as long as that may take.
    pub(crate) async fn pace(self, part: &'static str, bytes: usize) {
        counter!(name::SCRUB_BYTES_TOTAL, "part" => part).increment(bytes as u64);
        let micros = (bytes as u64).saturating_mul(1_000_000) / self.bytes_per_second.max(1);
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    /// Reads every live entry of a group from the disk.
    ///
    /// # Errors
    /// If one is not what was written, or cannot be read.
    pub(crate) async fn group(self, group: GroupId) -> Result<LogRead, ReadError> {
        let (mut next, mut found) = (0, LogRead::default());
        loop {
            let Some(known) = self.core.log.group(group) else { return Ok(found) };
            let purged_end = known.purged.map_or(0, |purged| purged.index + 1);
            next = next.max(purged_end);
            let end = known.last.map_or(0, |last| last.index + 1);
            if end <= next {
                return Ok(found);
            }
            let log = Arc::clone(&self.core.log);
            let read = self.step(move || log.read_stored(group, next..end, STEP_BYTES)).await;
            match read {
                Some(Ok(entries)) => {
                    let bytes: usize = entries.iter().map(|entry| entry.content.len()).sum();
                    next = entries.last().map_or(end, |last| last.position.index + 1);
                    found.entries += entries.len() as u64;
                    found.bytes += bytes as u64;
                    self.pace("log", bytes).await;
                }
                // Purged or begun anew meanwhile.
                Some(Err(ReadError::Purged { .. } | ReadError::Unknown { .. })) => next += 1,
                Some(Err(error)) => return Err(error),
                None => return Ok(found),
            }
        }
    }

    /// Reads a file of the map store. A damaged one is repaired in the background.
    ///
    /// # Errors
    /// If it is not what was written, or cannot be read.
    pub(crate) async fn map(self, (anchor, file): (AnchorId, MapRef)) -> Result<(), StateError> {
        let read = self.core.offload.blocking(|| MapRepair(&self.core.host).verify(anchor));
        self.pace("map", file.bytes as usize).await;
        read
    }

    /// Reads the files of the map store that a key range names.
    ///
    /// # Errors
    /// The first error of [`Self::map`], after all files were read.
    pub(crate) async fn maps(self, range: KeyRange) -> Result<(), StateError> {
        let mut result = Ok(());
        for file in self.core.offload.blocking(|| inspect::map_files(&*self.core.state, range))? {
            result = result.and(self.map(file).await);
        }
        result
    }

    /// Reads a snapshot file. `None` if it was replaced meanwhile.
    ///
    /// # Errors
    /// If it is not what was written, or cannot be read.
    pub(crate) async fn snapshot(
        self,
        path: PathBuf,
    ) -> Result<Option<SnapshotFile>, SnapshotError> {
        let snapshots = Arc::clone(&self.core.snapshots);
        let opened = self.step(move || snapshots.read(&path)).await;
        let mut reader = match opened {
            Some(Ok(reader)) => reader,
            Some(Err(error)) if is_gone(&error) => return Ok(None),
            Some(Err(error)) => return Err(error),
            None => return Ok(None),
        };
        loop {
            let Some((back, bytes, rest)) = self.step(move || read_rows(reader)).await else {
                return Ok(None);
            };
            self.pace("snapshot", bytes).await;
            if !rest? {
                return Ok(back.verified());
            }
            reader = back;
        }
    }
}

/// Reads some rows. Gives the reader back, the bytes read, and whether there are more.
fn read_rows(mut reader: SnapshotReader) -> (SnapshotReader, usize, Result<bool, SnapshotError>) {
    let mut bytes = 0;
    while bytes < STEP_BYTES {
        match reader.next() {
            Some(Ok((key, value))) => bytes += key.len() + value.len(),
            Some(Err(error)) => return (reader, bytes, Err(error)),
            None => return (reader, bytes, Ok(false)),
        }
    }
    (reader, bytes, Ok(true))
}

fn is_gone(error: &SnapshotError) -> bool {
    matches!(error, SnapshotError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
}
