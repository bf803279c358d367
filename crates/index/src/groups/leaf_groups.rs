//! What a public leaf remembers of the last counts by a property or by creator.
//!
//! It is a part of the leaf's totals, so any write to one of its anchors forgets it. A count that is
//! repeated reads only the rows of the leaves that have changed.

use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::query::Grouping;
use parking_lot::Mutex;

use super::{GroupCounts, GroupKey, Sums};
use crate::summary::FixedPosition;

/// What a leaf may take for each of its anchors, for all groupings together.
const BYTES_PER_ANCHOR_MAX: usize = 48;

/// The latest first.
#[derive(Default)]
pub(crate) struct GroupCache(Mutex<Vec<Arc<LeafGroups>>>);

/// The groups of one leaf.
pub(crate) struct LeafGroups {
    grouping: Grouping,
    keys: Box<[GroupKey]>,
    /// For each key.
    counts: Box<[u8]>,
}

impl GroupCache {
    pub(crate) fn get(&self, grouping: &Grouping) -> Option<Arc<LeafGroups>> {
        self.0.lock().iter().find(|groups| groups.grouping == *grouping).cloned()
    }

    /// Counts all rows of the leaf, and remembers that if it fits.
    pub(crate) fn fill(&self, grouping: &Grouping, rows: &[Arc<Anchor>]) -> Arc<LeafGroups> {
        let key = |row: &Arc<Anchor>| GroupKey::of(grouping, FixedPosition::default(), Some(row));
        let mut keys = Vec::from_iter(rows.iter().map(key));
        keys.sort_unstable();
        let count = |run: &[GroupKey]| u8::try_from(run.len()).expect("a leaf is small");
        let counts = keys.chunk_by(|a, b| a == b).map(count).collect();
        keys.dedup();
        let groups = Arc::new(LeafGroups { grouping: grouping.clone(), keys: keys.into(), counts });
        if let Some(mut room) = (BYTES_PER_ANCHOR_MAX * rows.len()).checked_sub(groups.bytes()) {
            let mut cached = self.0.lock();
            cached.retain(|older| {
                let fits = older.grouping != *grouping && older.bytes() <= room;
                room -= if fits { older.bytes() } else { 0 };
                fits
            });
            cached.insert(0, Arc::clone(&groups));
        }
        groups
    }
}

impl LeafGroups {
    /// About what it takes of the heap.
    fn bytes(&self) -> usize {
        const FIXED: usize = 128;
        let name = if let Grouping::Property(key) = &self.grouping { key.len() } else { 0 };
        let of_key = |key: &GroupKey| size_of::<GroupKey>() + key.bytes().next_multiple_of(16) + 1;
        FIXED + name + self.keys.iter().map(of_key).sum::<usize>()
    }
}

impl GroupCounts {
    /// Adds a leaf that ends with the anchor `last`. It ignores the limits of a page, which
    /// [`Self::merge`] checks.
    pub(crate) fn add_groups(&mut self, groups: &LeafGroups, last: AnchorId) {
        for (key, &count) in groups.keys.iter().zip(&groups.counts) {
            let sums = Sums { count: count.into(), ..Sums::default() };
            match self.groups.get_mut(key) {
                Some(known) => known.add(sums),
                None => drop(self.groups.insert(key.clone(), sums)),
            }
        }
        self.last = self.last.max(Some(last));
    }
}
