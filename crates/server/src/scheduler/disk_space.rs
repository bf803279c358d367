//! Converts between bytes of disk and bytes of shards, in which the planner counts. Pure.
//!
//! Not here: how full a region would be after a loss (`placement::space`).

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::ShardId;
use anchorhold_model::catalog::{ClassKind, ClassRecord};
use anchorhold_placement::{PlacementConfig, disk_permille_max};

use crate::report::{NodeReport, ReplicaReport};
use crate::scheduler::cluster_status::Poll;

/// Bytes that a byte of rows takes on disk, with a margin: 2.3 to 2.4 were measured, log and state engine
/// together (docs/reference/measurements.md). A byte of a map's file takes one, because the log is bounded
/// and a rebuild does not use it.
const DISK_BYTES_PER_ROW_BYTE: u64 = 4;

/// The [`DiskModel`] of each region, from the shards that it holds or would take over.
///
/// Each shard counts as its leader reports it, wherever its replicas are. By a node's own share of maps, or
/// by the replicas of the moment, each move would change a capacity.
#[derive(Clone, Debug)]
pub(crate) struct DiskModels {
    regions: BTreeMap<String, DiskModel>,
    /// For a region without data. It assumes rows, which take the most.
    empty: DiskModel,
}

impl DiskModels {
    pub(crate) fn of(survey: &Poll) -> Self {
        let (catalog, reserve_bytes) = (&survey.catalog, survey.disk_reserve_bytes);
        let shards = counted_shards(survey);
        let names = BTreeSet::from_iter(catalog.nodes.values().map(|node| &node.region));
        let regions = names.into_iter().filter_map(|region| {
            let (mut stored_bytes, mut disk_bytes) = (0_u64, 0_u64);
            for (shard_id, replica) in &shards {
                let shard = catalog.shards.get(shard_id).unwrap_or(&replica.descriptor);
                let class = catalog.classes.get(&shard.class);
                let mut nodes =
                    shard.replicas.iter().filter_map(|it| catalog.nodes.get(&it.node_id));
                if class.is_some_and(|class| may_place(class, region))
                    || nodes.any(|node| node.region == *region)
                {
                    let row_bytes =
                        replica.bytes.saturating_sub(replica.extension.map_bytes.unwrap_or(0));
                    let copies = class.map_or(3, copies_in_a_region);
                    stored_bytes += copies * replica.bytes;
                    disk_bytes +=
                        copies * (replica.bytes + row_bytes * (DISK_BYTES_PER_ROW_BYTE - 1));
                }
            }
            let model = DiskModel { stored_bytes, disk_bytes, reserve_bytes };
            (0 < stored_bytes).then(|| (region.clone(), model))
        });
        let empty =
            DiskModel { stored_bytes: 1, disk_bytes: DISK_BYTES_PER_ROW_BYTE, reserve_bytes };
        Self { regions: regions.collect(), empty }
    }

    pub(crate) fn region(&self, region: &str) -> DiskModel {
        *self.regions.get(region).unwrap_or(&self.empty)
    }

    /// The models of a mutant, in which each map takes its size once more.
    #[cfg(debug_assertions)]
    pub(super) fn with_maps_counted_twice(mut self) -> Self {
        for DiskModel { stored_bytes, disk_bytes, .. } in self.regions.values_mut() {
            let row_bytes = (*disk_bytes - *stored_bytes) / (DISK_BYTES_PER_ROW_BYTE - 1);
            *disk_bytes += *stored_bytes - row_bytes;
        }
        self
    }
}

/// One report of each shard whose maps are counted: the leader's, or else the largest. The catalog is left
/// out, because it grows with every region.
fn counted_shards(survey: &Poll) -> BTreeMap<ShardId, &ReplicaReport> {
    let mut shards = BTreeMap::<ShardId, &ReplicaReport>::new();
    for replica in survey.reports.values().flat_map(|report| report.replicas.values()) {
        if replica.shard != ShardId::CATALOG && replica.extension.map_bytes.is_some() {
            let best = shards.entry(replica.shard).or_insert(replica);
            if (best.leads, best.bytes) < (replica.leads, replica.bytes) {
                *best = replica;
            }
        }
    }
    shards
}

/// Whether the planner may put replicas of a class into a region.
fn may_place(class: &ClassRecord, region: &String) -> bool {
    let is_home = class.home.as_ref().is_none_or(|home| home == region);
    match &class.kind {
        ClassKind::Zonal => is_home,
        ClassKind::Paired { pair, .. } => is_home || pair == region,
        ClassKind::Pinned { residency } => is_home && residency.contains(region),
        ClassKind::Regional => true,
        ClassKind::Spanned { regions } => regions.contains(region),
    }
}

/// The weight of a shard in a region's share of maps. Five voters in three regions put up to two into each.
fn copies_in_a_region(class: &ClassRecord) -> u64 {
    match class.kind {
        ClassKind::Zonal | ClassKind::Paired { .. } | ClassKind::Pinned { .. } => 3,
        ClassKind::Regional | ClassKind::Spanned { .. } => 2,
    }
}

/// What a region's shards take on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskModel {
    /// The bytes of their replicas.
    stored_bytes: u64,
    /// What they take on disk.
    disk_bytes: u64,
    /// With less free space a node may count as almost full, and then refuses replicas.
    reserve_bytes: u64,
}

impl DiskModel {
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
