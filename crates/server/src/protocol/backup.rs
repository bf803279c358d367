//! What nodes ask each other for an incremental backup.

use anchorhold_model::{KeyRange, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

use super::{LastIndex, Served};

/// A state of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The shard.
    pub shard: ShardId,
    /// Its incarnation.
    pub incarnation: u32,
    /// Its count of changes.
    pub revision: u64,
}

/// Opens a view that shows only the changed anchors, if the node still knows which they are.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ViewChanges {
    /// Its keys, as far as the shard owns them.
    pub range: KeyRange,
    /// A linearizable read on that node; the view must not be older.
    pub seen: Served,
    /// The state at which the keys were last read.
    pub after: ShardPosition,
}

/// A replica's log and applied state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaPosition {
    /// Where its log ends.
    pub last: LastIndex,
    /// Its applied index.
    pub applied_index: u64,
    /// The voters at that index: one set, or two during a joint change.
    pub voter_sets: Vec<Vec<(ReplicaId, NodeId)>>,
    /// Its state, not older than that index.
    pub position: ShardPosition,
    /// The keys that it owns; empty if it is frozen for a merge, or retired.
    pub range: KeyRange,
}
