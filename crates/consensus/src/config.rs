use anchorhold_model::NodeId;
use serde::{Deserialize, Serialize};

/// Who this node is, fixed when it first joined a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's random id.
    pub cluster_id: u128,
    /// The cluster epoch in which the node joined. The catalog has the present one.
    pub cluster_epoch: u16,
    /// Given by the catalog.
    pub node_id: NodeId,
    /// The data directory's own random id.
    pub instance: u128,
}

/// Timers and bounds of the consensus layer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConsensusConfig {
    /// A leader repeats the heartbeat that confirms a read if it gets no answer for this long.
    pub heartbeat_ms: u64,
    /// The target of a leadership transfer waits this long for the leader's last log entries. The value
    /// must be at least twice `heartbeat_ms`.
    pub election_timeout_ms_min: u64,
    /// A leader resigns if the nodes of a quorum have not responded for this long. A leadership transfer
    /// is canceled if its target has not responded for this long. The value must be above
    /// `election_timeout_ms_min`.
    pub election_timeout_ms_max: u64,
    /// If a node is silent for this long, in addition to the usual round trip, the shards that it leads
    /// elect new leaders. 0 means the sum of the two election timeouts.
    pub liveness_timeout_ms: u64,
    /// One log entry holds at most this many commands.
    pub entry_commands_max: usize,
    /// Commands are batched into one log entry up to this many bytes.
    pub entry_bytes_max: usize,
    /// A shard has at most this many log entries that are proposed but not yet applied. One with voters in
    /// distant regions may have seven more.
    pub entries_in_flight_max: usize,
    /// On a busy node, a write waits at most this long to be batched with other writes. 0 turns the wait
    /// off.
    pub proposal_delay_ms_max: u64,
    /// A shard holds at most this many bytes of commands that are queued or being replicated.
    pub shard_bytes_in_flight_max: usize,
    /// The node holds at most this many bytes of commands that are queued or being replicated. The last
    /// quarter is reserved for shards that hold few.
    pub node_bytes_in_flight_max: usize,
    /// The node queues at most this many messages for one peer. While the queue is full, the peer counts
    /// as unreachable.
    pub link_messages_max: usize,
    /// A replica takes a snapshot after this many log entries.
    pub snapshot_entries: u64,
    /// A replica keeps this many log entries from before its snapshot, so that a follower that lags a
    /// little can catch up from the log.
    pub snapshot_entries_kept: u64,
    /// When a shard's log reaches this size, the replica takes a snapshot and keeps at most a quarter of
    /// this size from before it. All logs of a node together keep about 1.5 times this size. Entries that
    /// a live follower lacks stay longer.
    pub snapshot_log_bytes: u64,
    /// When a shard's log reaches this size, the shard refuses new data until the log has shrunk.
    pub shard_log_bytes_max: u64,
    /// When all logs on the node have more than this many entries together, it shortens the longer logs
    /// without waiting for `snapshot_entries`. Each entry takes about 100 bytes of memory.
    pub node_log_entries: u64,
    /// The node builds at most this many snapshots at once.
    pub snapshot_builds_max: usize,
    /// The node sends at most this many bytes of snapshots per second, to all peers together.
    pub snapshot_bytes_per_second_max: u64,
    /// The node loads snapshots in small pieces, one shard at a time. After each piece it pauses this
    /// many times as long as the piece took. 0 turns the pauses off.
    pub bulk_rests: u32,
    /// The node makes its applied state durable at this interval.
    pub checkpoint_interval_ms: u64,
    /// A shard that has had no write or read for this long counts as quiesced, and background jobs check
    /// it less often. 0 turns this off.
    pub quiesce_after_ms: u64,
    /// If a write to the log takes longer than this, the node counts as unhealthy and gives up leading
    /// shards.
    pub log_stall_ms: u64,
    /// If the node's clock differs from the median of all nodes' clocks by more than this, the node
    /// counts as unhealthy and gives up leading shards.
    pub clock_offset_ms_max: u64,
    /// If the node's mean round trip to most nodes of its region is this much longer than is usual among
    /// them, it counts as unhealthy and gives up leading shards. 0 turns this check off.
    pub slow_link_ms: u64,
    /// A node with an empty data directory exits if it has not joined a cluster after this long. 0 means
    /// no limit.
    pub join_timeout_s: u64,
}

/// The one place where consensus numbers are written down.
impl Default for ConsensusConfig {
    fn default() -> Self {
        Self {
            heartbeat_ms: 150,
            election_timeout_ms_min: 450,
            election_timeout_ms_max: 750,
            liveness_timeout_ms: 250,
            entry_commands_max: 4_096,
            entry_bytes_max: 1 << 20,
            entries_in_flight_max: 1,
            proposal_delay_ms_max: 20,
            shard_bytes_in_flight_max: 32 << 20,
            node_bytes_in_flight_max: 256 << 20,
            link_messages_max: 16_384,
            snapshot_entries: 10_000,
            snapshot_entries_kept: 2_000,
            snapshot_log_bytes: 256 << 20,
            shard_log_bytes_max: 1 << 30,
            node_log_entries: 4_000_000,
            snapshot_builds_max: 1,
            snapshot_bytes_per_second_max: 64 << 20,
            bulk_rests: 2,
            checkpoint_interval_ms: 2_000,
            quiesce_after_ms: 1_000,
            log_stall_ms: 500,
            clock_offset_ms_max: 500,
            slow_link_ms: 30,
            join_timeout_s: 60,
        }
    }
}
