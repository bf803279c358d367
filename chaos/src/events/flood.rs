//! What a flood did, and what the cluster did meanwhile.

use serde::{Deserialize, Serialize};

/// One flood, recorded at its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloodEvent {
    /// Writers, each with one call at a time.
    pub writers: u32,
    /// Anchors in each call.
    pub batch: u32,
    /// When it began, in nanoseconds since the run's start.
    pub begin_ns: u64,
    /// When its writers began no more calls.
    pub end_ns: u64,
    /// Anchors that were acknowledged until then.
    pub acknowledged: u64,
    /// Calls that ended with OVERLOADED, and had no try of unknown outcome.
    pub refused: u64,
    /// Calls that ended with another error.
    pub failed: u64,
    /// Anchors of refused calls that were looked for afterwards.
    pub searched: u64,
    /// The ids of those that were there.
    pub found: Vec<String>,
    /// How often a shard's term was compared with an earlier one.
    pub terms_compared: u64,
    /// The terms that had risen.
    pub elections: Vec<Election>,
}

/// A shard that has a leader in a later term than before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The shard; the catalog is 0.
    pub shard_id: u64,
    /// The node that led before.
    pub old_leader: u64,
    /// The new term.
    pub term: u64,
    /// When it was seen, in nanoseconds since the run's start.
    pub seen_ns: u64,
}
