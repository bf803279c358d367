//! Backups of a cluster in a directory or an object store.
//!
//! [`create()`] copies accounts, anchors and feature maps to a [`Location`] while the cluster serves,
//! [`verify()`] reads a backup back, and [`restore()`] writes it into a cluster. [`follow()`] adds an
//! increment every few seconds, [`Point`] turns those into a backup of any moment, and [`prune()`] removes
//! old ones. `docs/reference/backups.md` describes the files.
//!
//! Invariants: a manifest is written after every file that it names, and only a backup with a manifest
//! is read; every byte is checked against a SHA-256 before it is used; a restore writes nothing until all
//! files that it needs have been checked; no more than a few files, or one shard, are in memory at once.
//!
//! Not here: views of shards and the rules of a restored write (`server`, `model`), printing (`cli`).

mod alias;
mod chain;
mod clock;
mod cluster;
mod completeness;
mod create;
mod error;
mod follow;
mod inventory;
mod latest;
mod listing;
mod location;
pub mod manifest;
mod point;
mod prune;
mod range;
mod restore;
mod source;
mod verify;

pub use alias::resolve_aliases;
pub use chain::Period;
pub use clock::{FuturePoint, now_ms, time_text};
pub use completeness::check_complete;
pub use create::{CreateOptions, Created, create};
pub use error::{BackupError, Problem};
pub use follow::{FollowEvent, FollowOptions, FollowTask, follow};
pub use inventory::{AccountStatus, Restorable, status, verify_points};
pub use listing::{Backup, Listed, Status, check_root, find, list};
pub use location::{Access, Location};
pub use point::{Point, PointOptions};
pub use prune::{PruneOptions, Pruned, prune};
pub use range::ids_in_ranges;
pub use restore::{
    AccountReport, Counts, Existing, Fate, MissingMaps, Omissions, RestoreOptions, Restored,
    restore,
};
pub use source::find_cluster;
pub use verify::{Selection, verify};

/// What long work tells while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A phase begins.
    Begin {
        /// What it counts, such as `anchors copied`.
        what: &'static str,
        /// How many there are, about.
        total: u64,
    },
    /// So many more are done.
    Advance(u64),
    /// Something for people to know.
    Note(String),
}

/// Receives [`Event`]s.
pub type Observer<'a> = &'a (dyn Fn(Event) + Sync);

#[cfg(test)]
mod tests;
