//! The soft state of `scheduler::last_sync`. It is lost at a restart.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::{ReplicaId, ShardId, Timestamp};
use parking_lot::Mutex;

/// A gauge's name and labels.
pub(crate) type GaugeKey = (&'static str, Vec<(&'static str, String)>);

/// What this node remembers about its copies of paired shards.
#[derive(Default)]
pub(crate) struct SyncState {
    /// For each copy, the last time at which its voters confirmed that it lacked nothing.
    pub(crate) confirmed: Mutex<BTreeMap<(ShardId, ReplicaId), Timestamp>>,
    /// The gauges that the last scrape set.
    pub(crate) gauges: Mutex<BTreeSet<GaugeKey>>,
    /// The last sync time behind each lag that the last scrape set.
    pub(crate) scraped_times: Mutex<BTreeMap<GaugeKey, Timestamp>>,
}
