//! Many Raft groups on one node.
//!
//! A [`Host`] runs one openraft instance per replica over one shared log, one state store and one
//! [`peer link`](transport) per pair of nodes. It proposes commands, applies what was committed with the
//! pure `model::apply`, feeds the changes to derived indexes, and answers when a read is allowed.
//! openraft's types never leave this crate.
//!
//! Invariants: an acknowledged write is durable in the shared logs of a majority of the shard's
//! voters; an entry is applied only after this node's own log has fsynced it; the log is purged
//! only below a verified snapshot file.
//!
//! Not here: what commands mean (`model`), where replicas should live (`placement`), gRPC for
//! clients (`server`).

/// Reaches a named place at which a fault harness can stop the node. Without debug assertions
/// it is nothing at all.
macro_rules! failpoint {
    ($hooks:expr, $name:literal) => {
        #[cfg(debug_assertions)]
        $hooks.reach($name);
    };
}

pub mod config;
pub mod error;
pub mod health;
#[cfg(debug_assertions)]
pub mod hooks;
pub mod host;
pub mod inspect;
pub mod read;
pub mod replica;
pub mod seams;
pub mod service;
pub mod transport;

mod format;
mod log;
mod start;
mod state_machine;
mod worker;

#[cfg(test)]
mod release_tests;
#[cfg(test)]
mod suite_tests;

pub use config::{ConsensusConfig, Identity};
pub use error::LeaderHint;
pub use error::{CallError, FailoverError, ProposeError, ReadError};
pub use format::map_row::INLINE_BYTES_MAX;
pub use format::protocol::{FORMAT_10, PREVIOUS_FORMAT};
pub use health::clock::is_far_ahead;
pub use health::leadership::ElectionCause;
pub use health::{FitnessReport, Trouble};
pub use host::catalog_recovery::node_of_catalog_replica;
pub use host::copy_check::CopyCheck;
pub use host::duplicates::Duplicates;
pub use host::failover::{Inspection, TakeoverError};
pub use host::finalize::{FinalizeError, Finalized, Protocol};
pub use host::full_disk::FullDisk;
pub use host::identity_check::runs_at;
pub use host::join::{JoinError, Joined, join_with_failovers, probe_members};
pub use host::liveness::NodeLiveness;
pub use host::membership::{MemberChange, MemberError};
pub use host::merge::MergeError;
pub use host::recovery::{Recovery, RecoverySurvey};
pub use host::reload::Reload;
pub use host::split::{SplitDone, SplitError};
pub use host::stale_copies::StaleCopies;
pub use host::{BrokenReplica, CallHandler, Host, HostStart, NodeRegistration, founder};
pub use log::fence::Fence;
pub use read::{ReadLevel, ReadView};
pub use replica::listener::Listener;
pub use replica::shared_barrier::SharedBarrier;
pub use replica::status::{ReplicaStatus, Role};
pub use replica::view::{PointInTimeView, ViewError};
pub use replica::{MappedAnchor, Replay, Replica};
pub use seams::{Clock, Dial, Exit, FailoverStore, Offload, Seams, StoredFailovers};
pub use seams::{FormatStore, StoredFormat};
pub use state_machine::digest::{DigestError, ReplicaDigest};
pub use state_machine::kept_maps::KeptMaps;
pub use state_machine::maps::DamagedMap;
pub use state_machine::pending_splits::can_be_born_again;
pub use transport::timeout::PeerTimeout;
pub use worker::file_check::FileCheck;
pub use worker::log_compaction::LogPurge;
pub use worker::map_collector::MapPurge;
pub use worker::map_repair::MapRepair;
pub use worker::map_retention::MapRetention;
