//! The sizes of one run. Each seed draws its own, so that some runs cross every threshold.
//!
//! Not here: the limits that are constants in the product (`anchorhold_storage::Limit`).

use std::time::Duration;

use anchorhold_consensus::ConsensusConfig;
use anchorhold_storage::LogConfig;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

/// Shards that the account begins with in most runs.
pub(crate) const SHARDS_FEW: u32 = 4;
const SHARDS_MANY: u32 = 100;
/// One of so many seeds has many shards. It is not drawn, so that a range of seeds has a known cost.
const MANY_SHARDS_EVERY: u64 = 25;

/// Whether a seed runs the schedule of `client::deposed_leader` in place of random faults.
pub(crate) fn is_directed(seed: u64) -> bool {
    seed % 50 == 43
}

/// Whether a seed has a paired region, and runs `run::missed_split` in place of random faults.
pub(crate) fn is_paired(seed: u64) -> bool {
    seed % 25 == 13
}

/// Whether a seed's clients end by storing `client::large_maps`.
pub(crate) fn has_large_maps(seed: u64) -> bool {
    seed % 10 == 5
}

/// What all nodes and clients of a run share.
#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    /// Shards that the account begins with.
    pub(crate) shards: u32,
    /// How long a node works on one message.
    pub(crate) service_time: Duration,
    /// Bytes of the largest feature map.
    pub(crate) map_bytes_max: usize,
    pub(crate) log: LogConfig,
    pub(crate) consensus: ConsensusConfig,
}

fn one_of<T: Copy>(random: &mut StdRng, values: &[T]) -> T {
    *values.choose(random).unwrap_or(&values[0])
}

impl Sizes {
    pub(crate) fn draw(seed: u64, random: &mut StdRng) -> Self {
        let map_bytes_max = one_of(random, &[3_200, 3_200, 20_000, 100_000]);
        let map_bytes_max = if is_paired(seed) { 40_000 } else { map_bytes_max };
        // Small, so that segments are filled, left behind and written again within seconds. In some runs
        // the largest maps need a segment of their own.
        let segment_bytes = one_of(random, &[32 << 10, 32 << 10, 128 << 10]);
        let segment_bytes = if 20_000 < map_bytes_max { 2 * segment_bytes } else { segment_bytes };
        let (log, consensus) = (LogConfig::default(), ConsensusConfig::default());
        let log = LogConfig {
            segment_bytes,
            segment_bytes_max: one_of(random, &[1, 4]) * segment_bytes,
            disk_bytes_target: one_of(random, &[8, 32]) * segment_bytes,
            batch_bytes_max: one_of(random, &[512, log.batch_bytes_max]),
            recent_bytes_max: one_of(random, &[0, 4 << 10, log.recent_bytes_max]),
            copy_bytes_max: one_of(random, &[256, log.copy_bytes_max]),
            ..log
        };
        let consensus = ConsensusConfig {
            entry_bytes_max: one_of(random, &[256, consensus.entry_bytes_max]),
            entry_commands_max: one_of(random, &[1, consensus.entry_commands_max]),
            entries_in_flight_max: random.random_range(1..=2),
            // Small, so that logs are purged and followers need snapshots within seconds.
            snapshot_entries: 24,
            snapshot_entries_kept: 6,
            snapshot_log_bytes: one_of(random, &[16 << 10, consensus.snapshot_log_bytes]),
            ..consensus
        };
        // A second of maps makes a log too long to wait for the pair.
        let (snapshot_log_bytes, shard_log_bytes_max) = (128 << 10, 512 << 10);
        let consensus = if is_paired(seed) {
            ConsensusConfig { snapshot_log_bytes, shard_log_bytes_max, ..consensus }
        } else {
            consensus
        };
        let has_many = seed % MANY_SHARDS_EVERY == MANY_SHARDS_EVERY - 1;
        let shards = if has_many { SHARDS_MANY } else { SHARDS_FEW };
        let shards = if is_directed(seed) || is_paired(seed) { 1 } else { shards };
        let service_time = Duration::from_micros(one_of(random, &[20, 100, 400]));
        Self { shards, service_time, map_bytes_max, log, consensus }
    }

    /// Draws the size of one node's disk, which holds whatever the clients write.
    pub(crate) fn disk_bytes(&self, random: &mut StdRng) -> u64 {
        u64::from(self.shards + 4) * random.random_range(6 << 20..24 << 20)
    }

    /// The bytes of the map that a write stores: the largest size, or that halved up to five times.
    pub(crate) fn map_bytes(&self, write: u64) -> usize {
        self.map_bytes_max >> (write % 8).saturating_sub(2)
    }
}
