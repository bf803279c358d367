//! The indexes of one replica, and every search of them.
//!
//! Input are a shard's [`Rows`] and the changes that it applies. A [`search`] returns its answer, or the
//! reason why it has none. All of it is derived state: the indexes name candidates, and rows decide.
//!
//! Invariants: every answer equals a plain scan; neither the answer nor the time of a search depends on an
//! anchor that is hidden from its viewer; memory grows with the rows' bytes, however many distinct names
//! and spaces they have.
//!
//! Not here: waiting for a replica or an index, permits, retries and threads (the server's `index` and
//! `shard`); the k-d trees themselves (`localization`).

pub mod search;
mod rows;
mod replica_index;
pub mod contents;

mod positions;
mod forest;
mod projections;
mod view;
mod lists;
mod readers;

mod summaries;
mod summary;
mod totals;
mod cell_postings;
mod prefilter;
mod shape_filter;
mod rank_queue;
mod groups;

mod radio;
pub mod radio_terms;
mod map_sizes;
mod sorted_set;

#[cfg(test)]
mod tests;

use anchorhold_model::{AccountNumber, AnchorId, Space};

pub use self::forest::COMPACT_AFTER_SEARCHES;
pub use self::groups::GroupCounts;
pub use self::positions::FOREST_POINTS;
pub use self::replica_index::ReplicaIndex;
pub use self::rows::{Rows, RowsError, ScanRecords};

/// Whose anchors in which space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    /// The account.
    pub account: AccountNumber,
    /// The space.
    pub space: Space,
}

impl Frame {
    /// The frame that an anchor lies in; `None` for reserved ids, which no anchor has.
    pub fn of(id: AnchorId) -> Option<Self> {
        id.space().map(|space| Self { account: id.account(), space })
    }
}
