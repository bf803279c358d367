//! Converts between bytes of disk and bytes of shards, in which the planner counts. Pure.
//!
//! Not here: how full a region would be after a loss (`placement::space`).

#[cfg(test)]
pub(super) mod tests;

use anchorhold_placement::{PlacementConfig, disk_permille_max};

use crate::report::NodeReport;
use crate::scheduler::cluster_status::Poll;

/// Bytes that a byte of rows takes on disk: 3.4 were measured, log and state engine together
/// (docs/reference/measurements.md). A byte of a map's file takes one, because the log is bounded and a
/// rebuild does not use it.
const DISK_BYTES_PER_ROW_BYTE: u64 = 4;

/// What the cluster's shards take on disk. The share of maps is that of the whole cluster: by a node's own
/// share, each move would change its capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskModel {
    /// The bytes of all replicas.
    stored_bytes: u64,
    /// What they take on disk.
    disk_bytes: u64,
    /// With less free space a node may count as almost full, and then refuses replicas.
    reserve_bytes: u64,
}

impl DiskModel {
    pub(crate) fn of(survey: &Poll) -> Self {
        let (mut stored_bytes, mut disk_bytes) = (0_u64, 0_u64);
        for replica in survey.reports.values().flat_map(|report| report.replicas.values()) {
            if let Some(map_bytes) = replica.extension.map_bytes {
                let row_bytes = replica.bytes.saturating_sub(map_bytes);
                stored_bytes += replica.bytes;
                disk_bytes += replica.bytes - row_bytes + row_bytes * DISK_BYTES_PER_ROW_BYTE;
            }
        }
        if stored_bytes == 0 {
            (stored_bytes, disk_bytes) = (1, DISK_BYTES_PER_ROW_BYTE);
        }
        Self { stored_bytes, disk_bytes, reserve_bytes: survey.disk_reserve_bytes }
    }

    /// The model of a mutant, in which each map takes its size once more.
    #[cfg(debug_assertions)]
    pub(super) fn with_maps_counted_twice(self) -> Self {
        let row_bytes = (self.disk_bytes - self.stored_bytes) / (DISK_BYTES_PER_ROW_BYTE - 1);
        Self { disk_bytes: self.disk_bytes + self.stored_bytes - row_bytes, ..self }
    }

    /// The disk space that so many bytes of shards take.
    pub(crate) fn disk_bytes(self, shard_bytes: u64) -> u64 {
        scale(shard_bytes, self.disk_bytes, self.stored_bytes)
    }

    /// Bytes of shards that a node's disk can hold: what it has, and what its free space is good for. A
    /// small disk holds less, so that a repair does not make it almost full. Never 0, which means silence.
    pub(super) fn capacity_bytes(self, report: &NodeReport, config: &PlacementConfig) -> u64 {
        let held = report.replicas.values();
        let held: u64 = held.map(|it| it.bytes.saturating_add(config.replica_overhead_bytes)).sum();
        let shard_bytes = |disk_bytes| scale(disk_bytes, self.stored_bytes, self.disk_bytes);
        let whole = held.saturating_add(shard_bytes(report.disk_bytes_free));
        let usable = whole.saturating_sub(shard_bytes(self.reserve_bytes));
        whole.min(scale(usable, 1_000, disk_permille_max(config))).max(1)
    }
}

/// `bytes * times / per`.
fn scale(bytes: u64, times: u64, per: u64) -> u64 {
    let scaled = u128::from(bytes) * u128::from(times) / u128::from(per.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
