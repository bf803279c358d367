//! How a node that serves a watch asks a replica for changes. Anchors travel as stored rows, which
//! carry every added field.

use std::sync::Arc;

use anchorhold_model::{Key, KeyRange, NodeId, ShardDescriptor, ShardId, Timestamp};
use anchorhold_proto::WatchPosition;
use serde::{Deserialize, Serialize};

/// Asks for the changes of some keys after a position.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ChangesCall {
    /// The shard that probably owns the keys. Any replica that has all of them answers.
    pub shard: ShardId,
    /// The keys.
    pub range: KeyRange,
    /// What the sender has.
    pub after: WatchPosition,
    /// Milliseconds to wait for a change if there is none.
    pub wait_ms: u64,
}

/// The answer to a [`ChangesCall`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangesReply {
    /// What the replica has.
    pub answer: ChangesAnswer,
    /// Who leads the shard, as far as the replica knows.
    pub leader: Option<NodeId>,
}

/// What a replica has after a position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangesAnswer {
    /// Everything up to a later position.
    Batch(ChangeBatch),
    /// Nothing yet.
    Idle,
    /// It has not reached the position.
    Behind,
    /// Its history begins after the position.
    Gone,
    /// It is of a later incarnation.
    Lost,
    /// No replica of the node has all of the keys; these have some.
    Elsewhere(Vec<ShardDescriptor>),
}

/// What happened to some keys between two positions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeBatch {
    /// In order for each anchor.
    pub changes: Vec<RowChange>,
    /// The rows of the anchors that expired, after `changes`.
    pub expired: Vec<Arc<[u8]>>,
    /// The later position.
    pub reached: WatchPosition,
}

/// One change of an anchor's row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RowChange {
    /// The anchor.
    pub key: Key,
    /// The shard's revision by the change.
    pub revision: u64,
    /// The shard's time.
    pub time: Timestamp,
    /// The row before, visible or not.
    pub before: Option<Arc<[u8]>>,
    /// The row after.
    pub after: Option<Arc<[u8]>>,
}

impl RowChange {
    /// About how many bytes it takes in memory.
    pub fn bytes(&self) -> usize {
        const FIXED: usize = 160;
        FIXED + self.before.iter().chain(&self.after).map(|row| row.len()).sum::<usize>()
    }
}
