//! The searches of one replica. None of them waits: the caller brings an index that has seen its view.

pub mod nearest;
pub mod list;
mod region;
pub mod ordered;
pub mod count;
pub mod radio;
mod candidates;

use anchorhold_localization::PositionError;
use anchorhold_model::{Anchor, KeyRange, Space, Timestamp};
use anchorhold_proto::convert::{FilterSpec, RegionSpec};

use crate::prefilter::Prefilter;
use crate::summaries::SummaryView;
use crate::{ReplicaIndex, Rows, RowsError};

/// A search for maps that reads so many rows in vain is a scan, and leaves the permits of resolves.
const REJECTED_ROWS_MAX: usize = 256;
/// Bytes of properties and fixed fields in one answer, about; the rest is for the next call.
pub const LIST_BYTES_MAX: usize = 3 << 20;

/// What every search is given.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The replica's rows.
    pub rows: &'a dyn Rows,
    /// The keys that its shard owns.
    pub owned: KeyRange,
    /// When the answer is of no use any more.
    pub deadline: &'a dyn TimeLimit,
}

/// A deadline on the caller's clock.
pub trait TimeLimit {
    /// Whether it has passed.
    fn has_passed(&self) -> bool;

    /// An earlier one, which leaves a quarter of the remaining time to return a part of the answer.
    fn three_quarters(&self) -> Box<dyn TimeLimit>;
}

/// Why a search has no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// Rows have changed since the index was searched. A search with more to spare may succeed.
    #[error("the nearest anchors keep moving")]
    Moved,
    /// The index must be built first, as after a start.
    #[error("the index is being built")]
    NoIndex,
    /// The projections must be built first.
    #[error("the index for horizontal searches is being built")]
    NoProjections,
    /// The search of a resolve has read many rows in vain, and needs the permit of a scan.
    #[error("the search has turned out to be a scan")]
    IsScan,
    /// The deadline has passed.
    #[error("the time was up")]
    OutOfTime,
    /// The position or the distance is invalid.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// Rows could not be read.
    #[error(transparent)]
    Rows(#[from] RowsError),
}

/// Which anchors a listing, an order or a count is about.
#[derive(Clone, Copy)]
pub struct Listing<'a> {
    /// Ascending and disjoint, and all of one account.
    pub ranges: &'a [KeyRange],
    /// Only this space. The ranges must lie in it.
    pub space: Option<Space>,
    /// Only anchors inside. The ranges must lie in its space.
    pub region: Option<&'a RegionSpec>,
    /// Only anchors that pass.
    pub filter: &'a FilterSpec,
    /// Anchors in the answer, at most.
    pub limit: usize,
}

/// Judges which anchors a view shows, and notes the expiries that a tick could make due.
pub struct Sight {
    /// The time of the view.
    pub shard_time: Timestamp,
    /// Expiries up to here may have passed; `None` if the read does not care.
    pub due_until: Option<Timestamp>,
    /// The earliest of them. A later one may be due in a moment only, and a tick for that is none for
    /// those that are due.
    pub due: Option<Timestamp>,
    /// Whether the read looks again after a tick if an expiry is due, and drops what it has seen now.
    pub may_tick: bool,
}

impl Sight {
    /// Whether an anchor has not expired.
    pub fn sees(&mut self, anchor: &Anchor) -> bool {
        let visible = anchor.is_visible(self.shard_time);
        if visible
            && let (Some(expire_time), Some(due_until)) = (anchor.expire_time, self.due_until)
            && expire_time <= due_until
        {
            self.due = Some(self.due.map_or(expire_time, |due| due.min(expire_time)));
        }
        visible
    }
}

impl Listing<'_> {
    /// The summaries of the cells that may have its anchors; `None` while the index is being built.
    fn summaries(&self, index: &ReplicaIndex, prefilter: &Prefilter) -> Option<SummaryView> {
        Some(
            index.summaries(self.filter)?.narrowed(self.ranges.first()?.start.account(), prefilter),
        )
    }

    /// Whether an anchor lies in the space and the region, and passes the filter.
    pub(crate) fn accepts(&self, anchor: &Anchor) -> bool {
        self.space.is_none_or(|space| space == anchor.pose.space())
            && self.region.is_none_or(|region| region.holds(anchor))
            && self.filter.passes(anchor)
    }
}

/// About how many bytes an anchor takes in an answer.
pub fn size(anchor: &Anchor) -> usize {
    const FIXED: usize = 256;
    const LINK: usize = 112;
    let properties: usize =
        anchor.properties.iter().map(|(key, value)| key.len() + value.len() + 8).sum();
    let audience = anchor.audience.iter().map(String::as_str);
    let tags: usize = anchor.tags.iter().chain(audience).map(|tag| tag.len() + 4).sum();
    FIXED + properties + tags + anchor.links.len() * LINK
}
