use anchorhold_model::{NodeId, ReplicaId, ShardDescriptor, ShardId};

/// The text of the error that cancels a replica's wait when the replica or its node is stopped on
/// purpose. openraft's storage calls can be cancelled in no other way. No failure has this text.
pub const CANCELLED_BY_STOP: &str = "cancelled, because the replica was told to stop";

pub(crate) fn cancelled_by_stop() -> std::io::Error {
    std::io::Error::other(CANCELLED_BY_STOP)
}

/// Who leads a shard, as far as known here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leading replica.
    pub replica_id: ReplicaId,
    /// Its node.
    pub node_id: NodeId,
}

/// Why a proposal gave no outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead the shard; nothing was proposed.
    #[error("shard {shard:?} is not led here")]
    NotLeader {
        /// The shard.
        shard: ShardId,
        /// Who leads it, if known.
        leader: Option<LeaderHint>,
    },
    /// Routed by a stale epoch; nothing was proposed.
    #[error("shard {shard:?} has another epoch")]
    StaleEpoch {
        /// The shard.
        shard: ShardId,
        /// The shard as it is here.
        descriptor: Box<ShardDescriptor>,
    },
    /// Too much is waiting; nothing was proposed.
    #[error("shard {shard:?} has {waiting_bytes} bytes of writes waiting")]
    Busy {
        /// The shard.
        shard: ShardId,
        /// Bytes that wait.
        waiting_bytes: usize,
    },
    /// The disks of the shard's nodes have no room for more data; nothing was proposed.
    #[error("the disks of shard {shard:?} have no room for more data")]
    DiskFull {
        /// The shard.
        shard: ShardId,
    },
    /// Proposed, but the outcome did not become known in time. Safe to retry with the same id.
    #[error("the outcome of a write to shard {shard:?} is unknown")]
    OutcomeUnknown {
        /// The shard.
        shard: ShardId,
    },
    /// The replica has stopped.
    #[error("the replica of shard {shard:?} has stopped: {reason}")]
    Stopped {
        /// The shard.
        shard: ShardId,
        /// Why.
        reason: String,
    },
}

/// Why a read may not be served here now.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader answered in time.
    #[error("no leader of shard {shard:?} confirmed the read in time")]
    NoLeader {
        /// The shard.
        shard: ShardId,
    },
    /// This replica could not catch up in time.
    #[error("this replica of shard {shard:?} is behind: at {applied:?}, needs {needed}")]
    Behind {
        /// The shard.
        shard: ShardId,
        /// Applied index here.
        applied: Option<u64>,
        /// Needed index.
        needed: u64,
    },
    /// The replica has stopped.
    #[error("the replica of shard {shard:?} has stopped: {reason}")]
    Stopped {
        /// The shard.
        shard: ShardId,
        /// Why.
        reason: String,
    },
}

/// Why a call to another node gave no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// No address of the node is known.
    #[error("no address of node {node} is known")]
    UnknownNode {
        /// The node.
        node: u64,
    },
    /// The node did not answer. `sent` says whether it may have acted.
    #[error("node {node} did not answer: {reason}")]
    Unreachable {
        /// The node.
        node: u64,
        /// Whether the call may have arrived.
        sent: bool,
        /// The transport's words.
        reason: String,
    },
}

/// Why a failover is not recorded, or not yet in full effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailoverError {
    /// The record makes no sense. Nothing was changed.
    #[error("a failover needs a region and an epoch from 2 to 65535")]
    Invalid,
    /// Another region was failed over in the same epoch. Nothing was changed.
    #[error("failover {epoch} is already recorded for region {region}")]
    Conflict {
        /// The epoch of both.
        epoch: u16,
        /// The region of the known record.
        region: String,
    },
    /// An earlier failover names this node. Nothing was changed.
    #[error("this node is fenced and cannot take part in another failover")]
    Fenced,
    /// The record is in effect, but would not survive a restart.
    #[error("the failover record cannot be saved: {reason}")]
    NotSaved {
        /// What the store said.
        reason: String,
    },
    /// The record is durable and in effect, but a replica's log may still change.
    #[error("a replica is still processing messages from fenced nodes; try again")]
    Busy,
}
