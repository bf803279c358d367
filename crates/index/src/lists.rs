//! Posting lists of anchors, which can be read in the order of ids or of distance.
//!
//! Callers choose the names behind the lists, so a list has no memory of its own. All lists share two
//! sorted sets, and a posting in either is a hash and a pointer to the one copy of the anchor's position.
//!
//! Not here: which lists an anchor is in (`readers`).

mod nearest;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_model::{AnchorId, KeyRange};

pub(crate) use self::nearest::{ListSearch, SpatialPostings};
use crate::sorted_set::SortedSet;

#[derive(Default)]
pub(crate) struct Lists {
    anchors: BTreeMap<AnchorId, Arc<ListedAnchor>>,
    by_id: IdPostings,
    by_position: SpatialPostings,
    restricted: usize,
}

/// All lists in the order of ids.
#[derive(Clone, Default)]
pub(crate) struct IdPostings(SortedSet<Posting<false>>);

/// What all postings of one anchor share.
#[derive(Debug, PartialEq)]
pub(crate) struct ListedAnchor {
    pub(crate) id: AnchorId,
    pub(crate) position: Ecef,
    pub(crate) projection: Ecef,
    pub(crate) lists: Box<[u64]>,
    pub(crate) is_restricted: bool,
    morton_code: u128,
}

/// Ordered by list, then along a Z-order curve if `IS_SPATIAL`, then by id.
#[derive(Clone)]
struct Posting<const IS_SPATIAL: bool> {
    list: u64,
    anchor: Arc<ListedAnchor>,
}

impl ListedAnchor {
    pub(crate) fn new(
        id: AnchorId,
        position: Ecef,
        projection: Ecef,
        lists: &[u64],
        is_restricted: bool,
    ) -> Self {
        let morton_code = nearest::morton_code(position);
        Self { id, position, projection, lists: lists.into(), is_restricted, morton_code }
    }
}

impl Lists {
    /// Puts an anchor into its lists, and takes it out of all others.
    pub(crate) fn insert(&mut self, anchor: Arc<ListedAnchor>) {
        if self.get(anchor.id) == Some(&*anchor) {
            return;
        }
        self.remove(anchor.id);
        for &list in &anchor.lists {
            self.by_id.0.insert(&Posting { list, anchor: Arc::clone(&anchor) });
        }
        self.by_position.insert(&anchor);
        self.restricted += usize::from(anchor.is_restricted);
        self.anchors.insert(anchor.id, anchor);
    }

    pub(crate) fn remove(&mut self, id: AnchorId) -> Option<Arc<ListedAnchor>> {
        let anchor = self.anchors.remove(&id)?;
        for &list in &anchor.lists {
            self.by_id.0.remove(&Posting { list, anchor: Arc::clone(&anchor) });
        }
        self.by_position.remove(&anchor);
        self.restricted -= usize::from(anchor.is_restricted);
        Some(anchor)
    }

    pub(crate) fn get(&self, id: AnchorId) -> Option<&ListedAnchor> {
        self.anchors.get(&id).map(Arc::as_ref)
    }

    pub(crate) fn len(&self) -> usize {
        self.anchors.len()
    }

    /// How many of the anchors have an audience.
    pub(crate) fn restricted(&self) -> usize {
        self.restricted
    }

    /// The first ids of a list within a range, ascending.
    pub(crate) fn ids(&self, list: u64, range: KeyRange, count_max: usize) -> Vec<AnchorId> {
        self.by_id.ids(list, range, count_max)
    }

    /// The lists in the order of ids as they are now. It copies one pointer.
    pub(crate) fn snapshot_by_id(&self) -> IdPostings {
        self.by_id.clone()
    }

    /// The lists as they are now, to search without a lock. It copies one pointer.
    pub(crate) fn snapshot(&self) -> SpatialPostings {
        self.by_position.clone()
    }
}

impl IdPostings {
    /// As [`Lists::ids`].
    pub(crate) fn ids(&self, list: u64, range: KeyRange, count_max: usize) -> Vec<AnchorId> {
        let mut ids = Vec::new();
        self.0.scan(&|it| (it.list, it.anchor.id.key()) < (list, range.start), &mut |it| {
            let id = it.anchor.id;
            let is_wanted = it.list == list && range.contains_id(id) && ids.len() < count_max;
            ids.extend(is_wanted.then_some(id));
            is_wanted
        });
        ids
    }
}

impl<const IS_SPATIAL: bool> Ord for Posting<IS_SPATIAL> {
    fn cmp(&self, other: &Self) -> Ordering {
        if self.list != other.list {
            return self.list.cmp(&other.list);
        }
        let (one, other) = (&*self.anchor, &*other.anchor);
        if IS_SPATIAL && one.morton_code != other.morton_code {
            return one.morton_code.cmp(&other.morton_code);
        }
        one.id.cmp(&other.id)
    }
}

impl<const IS_SPATIAL: bool> PartialOrd for Posting<IS_SPATIAL> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const IS_SPATIAL: bool> PartialEq for Posting<IS_SPATIAL> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<const IS_SPATIAL: bool> Eq for Posting<IS_SPATIAL> {}
