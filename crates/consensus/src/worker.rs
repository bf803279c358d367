//! The periodic background tasks of a node, one per file.
//!
//! Workers may use every other folder, and no folder uses them.
//!
//! Not here: starting them (`start`), dispatching the calls that they send to peers (`service`).

pub(crate) mod catalog_voters;
pub(crate) mod election;
pub(crate) mod file_check;
pub(crate) mod health_check;
pub(crate) mod leader_poll;
pub(crate) mod lift_fence;
pub(crate) mod log_compaction;
pub(crate) mod map_collector;
pub(crate) mod map_repair;
pub(crate) mod map_retention;
pub(crate) mod missing_voters;
pub(crate) mod probe;
pub(crate) mod replica_repair;
pub(crate) mod shard_report;
pub(crate) mod stale_copies;
