//! Removes the bytes of deleted anchors from this node's files, at an interval.
//!
//! An idle node would keep them indefinitely: in log entries, in snapshots, and in the state's files. A
//! round snapshots each shard and purges its log, removes the files of deleted feature maps, rewrites the log's
//! files, and compacts the state.
//!
//! Invariant: what this node had deleted when its last complete round began is in none of its files. That
//! time is stored in the file `purged`, and is the gauge. A round that fails or is interrupted begins anew.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anchorhold_consensus::{LogPurge, MapPurge, MapRetention, StaleCopies};
use anchorhold_model::Timestamp;
use anchorhold_placement::failover::stale_copy::RangeCopy;
use anchorhold_storage::{DiskState, StateError, replace_file};
use metrics::gauge;

use super::compaction::{PurgeError, Renewal};
use crate::core::Core;
use crate::data_format::STAMP_FILE;
use crate::error::with_causes;
use crate::shard::millis;
use crate::telemetry::name;

/// Holds when the last complete round began, in milliseconds since 1970.
const FILE: &str = "purged";
/// Longest time between two looks at the clock, which may be set or have been suspended.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long one shard without a leader holds up the purge of the others.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the snapshots of all shards may take.
const LOGS_TIMEOUT: Duration = Duration::from_secs(6 * 60 * 60);
/// How long deleted feature maps may stay in use.
const MAPS_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);
/// How long the log's rewrite may take. One that waits for a large entry needs another snapshot.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const REWRITE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round that has failed, unless the interval is shorter or the missing room is there.
const RETRY_PAUSE: Duration = Duration::from_secs(60 * 60);

/// The purges of one node.
pub(crate) struct Purge {
    pub(crate) core: Arc<Core>,
    pub(crate) renewal: Renewal,
    pub(crate) data_dir: PathBuf,
    /// Zero for never.
    pub(crate) interval: Duration,
}

impl Purge {
    /// Runs a round whenever one is due.
    pub(crate) async fn run(self) {
        let mut last = read(&self.data_dir);
        show(last.unwrap_or_default());
        while !self.interval.is_zero() {
            tokio::time::sleep(self.interval.min(POLL_INTERVAL_MAX)).await;
            // The logs of a fenced node may be salvaged.
            if self.core.host.is_fenced() {
                continue;
            }
            let now = self.core.clock.wall();
            let since = last.or_else(|| stamped(&self.data_dir)).unwrap_or_default();
            // Also if the clock was set back by that much.
            if now.0.abs_diff(since.0) < millis(self.interval) {
                continue;
            }
            match self.round(now).await {
                Ok(()) => {
                    tracing::info!(
                        "purged what was deleted from the log, the snapshots and the state"
                    );
                    *self.core.purge_problem.lock() = None;
                    last = Some(now);
                    show(now);
                }
                // The next round may fit once those files are gone.
                Err(PurgeError::NoRoom(_))
                    if MapRetention(&self.core.host).kept().release_all() => {}
                Err(error) => self.report_and_pause(error).await,
            }
        }
    }

    async fn report_and_pause(&self, error: PurgeError) {
        let (reason, wanted) = match error {
            PurgeError::NoRoom(missing) => (
                format!("it needs {} MiB more of free disk space", missing.div_ceil(1 << 20)),
                self.renewal.free_bytes().saturating_add(missing),
            ),
            PurgeError::Other(reason) => (reason, u64::MAX),
        };
        tracing::warn!(reason, "a purge has failed; will retry");
        let problem =
            format!("deleted data stays on its disk, because a purge has failed: {reason}");
        *self.core.purge_problem.lock() = Some(problem);
        let has_room = async {
            while self.core.disk.free_bytes() < wanted {
                tokio::time::sleep(DISK_POLL_INTERVAL).await;
            }
        };
        drop(tokio::time::timeout(self.interval.min(RETRY_PAUSE), has_room).await);
    }

    async fn round(&self, begun: Timestamp) -> Result<(), PurgeError> {
        let replayed = self.wait_for_replay().await;
        let failed = |error: StateError| PurgeError::Other(with_causes(&error));
        let stale_copies = StaleCopies(&self.core.host).list();
        let maps = MapPurge::begin(&self.core.host).await.map_err(failed)?;
        let purged = tokio::time::timeout(LOGS_TIMEOUT, self.purge_logs()).await;
        purged.map_err(|_| PurgeError::Other("a shard's log could not be purged".to_owned()))??;
        self.rewrite_log().await?;
        self.renewal.compact().await?;
        self.wait_for_removal(&stale_copies).await?;
        // Last, so that a map which is still in use keeps no other deleted data.
        let removed = tokio::time::timeout(MAPS_TIMEOUT, maps.finish(&self.core.host)).await;
        let in_use = "a backup, a transfer or a damaged or lost replica keeps deleted feature maps";
        removed.map_err(|_| PurgeError::Other(in_use.to_owned()))?.map_err(failed)?;
        replayed?;
        let (path, mut stored) = (self.data_dir.join(FILE), Ok(()));
        self.core
            .offload
            .in_place(&mut || stored = replace_file(&path, format!("{}\n", begun.0).as_bytes()));
        stored
            .map_err(|error| PurgeError::Other(format!("cannot write {}: {error}", path.display())))
    }

    /// After a crash the state may lack deletes that the last process had applied.
    async fn wait_for_replay(&self) -> Result<(), PurgeError> {
        let replayed = async {
            while !self.core.host.replicas().iter().all(|replica| replica.has_replayed()) {
                tokio::time::sleep(DISK_POLL_INTERVAL).await;
            }
        };
        let reason = "a shard has not replayed its log since the start";
        tokio::time::timeout(REPLAY_TIMEOUT, replayed)
            .await
            .map_err(|_| PurgeError::Other(reason.to_owned()))
    }

    /// No delete reaches a stale copy.
    async fn wait_for_removal(&self, copies: &[RangeCopy]) -> Result<(), PurgeError> {
        let removed = async {
            while StaleCopies(&self.core.host).list().iter().any(|copy| copies.contains(copy)) {
                tokio::time::sleep(DISK_POLL_INTERVAL).await;
            }
        };
        let reason = "it keeps a stale copy until its region has caught up with the pair";
        tokio::time::timeout(MAPS_TIMEOUT, removed)
            .await
            .map_err(|_| PurgeError::Other(reason.to_owned()))
    }

    /// One shard at a time, and never so that the disk becomes almost full.
    async fn purge_logs(&self) -> Result<(), PurgeError> {
        let host = &self.core.host;
        for purge in LogPurge::of_all_shards(host) {
            let bytes = purge.bytes(host) / 20 * 21;
            if self.check_room(bytes).is_err() {
                // The entries of the shards before this one still take their room.
                self.rewrite_log().await?;
                self.check_room(bytes)?;
            }
            tokio::select! {
                () = purge.run(host) => {}
                Err(error) = self.until_almost_full() => return Err(error),
            }
        }
        Ok(())
    }

    /// No snapshot is built on such a disk, until a quarter more than the threshold is free.
    async fn until_almost_full(&self) -> Result<(), PurgeError> {
        loop {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
            if self.core.host.fitness_report().disk != DiskState::Normal {
                self.check_room(self.renewal.config.almost_full_bytes / 4)?;
            }
        }
    }

    fn check_room(&self, bytes: u64) -> Result<(), PurgeError> {
        let needed = bytes.saturating_add(self.renewal.config.almost_full_bytes);
        match needed.saturating_sub(self.renewal.free_bytes()) {
            0 => Ok(()),
            missing => Err(PurgeError::NoRoom(missing)),
        }
    }

    async fn rewrite_log(&self) -> Result<(), PurgeError> {
        self.core.log.rewrite_files();
        let rewritten = async {
            while self.core.log.is_rewriting() {
                tokio::time::sleep(REWRITE_POLL_INTERVAL).await;
            }
        };
        let rewritten = tokio::time::timeout(REWRITE_TIMEOUT, rewritten).await;
        rewritten
            .map_err(|_| PurgeError::Other("the log's files could not be rewritten".to_owned()))
    }
}

fn read(data_dir: &Path) -> Option<Timestamp> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()?.trim().parse().ok().map(Timestamp)
}

/// When the data directory was created, migrated or finalized. The first interval begins there, so that
/// restarts do not postpone it.
fn stamped(data_dir: &Path) -> Option<Timestamp> {
    let modified = std::fs::metadata(data_dir.join(STAMP_FILE)).ok()?.modified().ok()?;
    Some(Timestamp(millis(modified.duration_since(UNIX_EPOCH).ok()?)))
}

fn show(time: Timestamp) {
    // The record of a delete's request id names the anchor, until a sweep after its keep time.
    let before_ms = time.0.saturating_sub(anchorhold_model::apply::OPERATION_KEEP_MS + 60_000);
    gauge!(name::PURGED_BEFORE).set(Duration::from_millis(before_ms).as_secs_f64());
}
