//! The role and status that a replica reports.

use anchorhold_model::{ReplicaId, ShardId};

use crate::error::LeaderHint;
use crate::log::fence::Fence;

/// A replica's role in its group right now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Leads.
    Leader,
    /// Follows and votes.
    Follower,
    /// Tries to lead.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Has stopped.
    Stopped,
}

/// What operators see of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// The shard.
    pub shard_id: ShardId,
    /// The replica.
    pub replica_id: ReplicaId,
    /// Its role.
    pub role: Role,
    /// Raft term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<LeaderHint>,
    /// Voters of the group, as this replica knows its membership.
    pub voters: usize,
    /// Last index in the log.
    pub last_index: Option<u64>,
    /// Applied index.
    pub applied_index: Option<u64>,
    /// Index of the last snapshot.
    pub snapshot_index: Option<u64>,
    /// On a leader: each replica's matched index, its own included.
    pub matched: Vec<(ReplicaId, Option<u64>)>,
    /// Whether a joint change of its members was begun and not finished.
    pub is_joint: bool,
    /// What the replica is kept from, and why.
    pub fence: Option<Fence>,
    /// Whether it will never take part again: only another replica in its place helps.
    pub is_lost: bool,
}
