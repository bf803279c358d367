//! Jobs that keep the data of this node sound: scrub, consistency check, compaction and expiry.
//!
//! [`inspect`] reads the data directory of a node that does not run.
//!
//! Not here: changes to the members or bounds of shards (`scheduler`), starting the jobs (`node`).

pub(crate) mod kept_maps;
pub(crate) mod purge;
mod purge_quorum;
pub mod scrub;
pub(crate) mod verify;
pub mod consistency_check;
pub mod compaction;
mod compaction_turn;
pub mod expiry;
pub(crate) mod alias_repair;
pub(crate) mod alias_sweep;
pub mod inspect;
