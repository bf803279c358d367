//! Removes the bytes of deleted anchors from this node's files, at an interval.
//!
//! An idle node would keep them indefinitely: in log entries, in snapshots, and in the state's files. A
//! round snapshots each shard and purges its log, rewrites the log's files, and compacts the state.
//!
//! Invariant: what this node had deleted when its last complete round began is in none of its files. That
//! time is stored in the file `purged`, and is the gauge. A round that fails or is interrupted begins anew.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anchorhold_consensus::{FORMAT_4, purge_applied};
use anchorhold_model::Timestamp;
use anchorhold_storage::replace_file;
use metrics::gauge;

use super::compaction::Renewal;
use crate::core::Core;
use crate::data_format::STAMP_FILE;
use crate::shard::millis;
use crate::telemetry::name;

/// Holds when the last complete round began, in milliseconds since 1970.
const FILE: &str = "purged";
/// Longest time between two looks at the clock, which may be set or have been suspended.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long the snapshots of all shards may take.
const LOGS_TIMEOUT: Duration = Duration::from_secs(6 * 60 * 60);
/// How long the log's rewrite may take. One that waits for a large entry needs another snapshot.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const REWRITE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a round that has failed, unless the interval is shorter.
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
            // Neither in the middle of an upgrade, nor on a fenced node, whose logs may be salvaged.
            if !self.core.host.protocol().has_format(FORMAT_4) || self.core.host.is_fenced() {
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
                    last = Some(now);
                    show(now);
                }
                Err(reason) => {
                    tracing::warn!(reason, "a purge has failed; will retry");
                    tokio::time::sleep(self.interval.min(RETRY_PAUSE)).await;
                }
            }
        }
    }

    async fn round(&self, begun: Timestamp) -> Result<(), String> {
        let core = &self.core;
        let purged = tokio::time::timeout(LOGS_TIMEOUT, purge_applied(&core.host)).await;
        purged.map_err(|_| "a shard's log could not be purged")?;
        core.log.rewrite_files();
        let rewritten = async {
            while core.log.is_rewriting() {
                tokio::time::sleep(REWRITE_POLL_INTERVAL).await;
            }
        };
        let rewritten = tokio::time::timeout(REWRITE_TIMEOUT, rewritten).await;
        rewritten.map_err(|_| "the log's files could not be rewritten")?;
        if !self.renewal.compact().await {
            return Err("the state could not be compacted; the disk may lack room".to_owned());
        }
        let (path, mut stored) = (self.data_dir.join(FILE), Ok(()));
        core.offload
            .in_place(&mut || stored = replace_file(&path, format!("{}\n", begun.0).as_bytes()));
        stored.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

fn read(data_dir: &Path) -> Option<Timestamp> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()?.trim().parse().ok().map(Timestamp)
}

/// When the data directory was created or its upgrade finalized. The first interval begins there, so that
/// restarts do not postpone it.
fn stamped(data_dir: &Path) -> Option<Timestamp> {
    let modified = std::fs::metadata(data_dir.join(STAMP_FILE)).ok()?.modified().ok()?;
    Some(Timestamp(millis(modified.duration_since(UNIX_EPOCH).ok()?)))
}

fn show(time: Timestamp) {
    gauge!(name::PURGED_BEFORE).set(Duration::from_millis(time.0).as_secs_f64());
}
