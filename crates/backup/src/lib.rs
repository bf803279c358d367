//! Backups of a cluster in a directory or an object store.
//!
//! [`create()`] copies accounts, anchors and feature maps to a [`Location`] while the cluster serves,
//! [`verify()`] reads a backup back, and [`restore()`] writes it into a cluster. `docs/backup.md` describes
//! the files.
//!
//! Invariants: a manifest is written after every file that it names, and only a backup with a manifest
//! is read; every byte is checked against a SHA-256 before it is used; a restore writes nothing until all
//! files that it needs have been checked; no more than a few files are in memory at once.
//!
//! Not here: views of shards and the rules of a restored write (`server`, `model`), printing (`cli`).

mod cluster;
mod create;
mod error;
mod listing;
mod location;
pub mod manifest;
mod range;
mod restore;
mod verify;

pub use create::{CreateOptions, Created, create};
pub use error::{BackupError, Problem};
pub use listing::{Backup, Listed, Status, find, list};
pub use location::{Access, Location};
pub use range::ids_in_ranges;
pub use restore::{AccountReport, Counts, Existing, Fate, RestoreOptions, Restored, restore};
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
