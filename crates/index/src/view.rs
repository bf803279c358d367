//! Snapshots of a shard's positions: for one search, and for the shards that a split or a merge makes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_localization::{Neighbor, PositionError};
use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_proto::convert::HorizontalSpec;

use crate::Frame;
use crate::forest::{Forest, ForestKey, Point, Snapshot};
use crate::lists::{ListSearch, SpatialPostings};
use crate::positions::{Location, Positions};
use crate::readers::{EVERYONE, Selection};

/// What is searched before an index is built: what the shard had before its split, both
/// sides' anchors, or what the shards had that it was merged from.
#[derive(Clone, Default)]
pub struct Inheritance {
    /// Their ranges do not overlap.
    parts: Vec<Inherited>,
    /// Changes since the parts were taken, from indexes that were replaced before they were built.
    changed: Arc<BTreeMap<AnchorId, Option<Location>>>,
}

/// One snapshot, and the keys that it counts for: it may hold older positions of others.
#[derive(Clone)]
pub struct Inherited {
    range: KeyRange,
    forests: Arc<BTreeMap<ForestKey, Snapshot>>,
    sparse: SpatialPostings,
    lists: SpatialPostings,
}

/// An anchor and where it is now; `None` if it was deleted.
pub(crate) type Change<'a> = (AnchorId, Option<&'a Location>);

impl Inherited {
    /// The same for the keys of a range only.
    pub fn within(&self, range: &KeyRange) -> Self {
        Self { range: self.range.intersect(range), ..self.clone() }
    }
}

impl Inheritance {
    pub(crate) fn of(positions: &Positions) -> Self {
        let forests = positions.forests.iter().map(|(key, forest)| (*key, forest.snapshot()));
        let (range, forests) = (KeyRange::FULL, Arc::new(forests.collect()));
        let (sparse, lists) = (positions.sparse.snapshot(), positions.lists.snapshot());
        Self { parts: vec![Inherited { range, forests, sparse, lists }], changed: Arc::default() }
    }

    /// The same with later changes on top.
    pub(crate) fn with_changes<'a>(mut self, changes: impl Iterator<Item = Change<'a>>) -> Self {
        Arc::make_mut(&mut self.changed).extend(changes.map(|(id, now)| (id, now.cloned())));
        self
    }

    /// The same for the keys of a range only.
    pub fn within(mut self, range: &KeyRange) -> Self {
        Arc::make_mut(&mut self.changed).retain(|id, _| range.contains_id(*id));
        let parts = self.parts.iter().filter(|part| part.range.overlaps(range));
        Self { parts: parts.map(|part| part.within(range)).collect(), changed: self.changed }
    }

    /// Adds the inheritance of another range.
    pub fn append(&mut self, other: Self) {
        self.parts.extend(other.parts);
        Arc::make_mut(&mut self.changed).extend(Arc::unwrap_or_clone(other.changed));
    }

    /// One forest of each part. The forests of a part all have projections, or none has.
    pub(crate) fn first_forests(&self) -> impl Iterator<Item = &Snapshot> {
        self.parts.iter().filter_map(|part| part.forests.values().next())
    }

    /// The selected anchors of a frame, with later changes on top.
    pub(crate) fn view<'a>(
        &self,
        frame: Frame,
        selection: Selection,
        changes: impl Iterator<Item = Change<'a>>,
    ) -> View {
        let key = ForestKey::new(frame);
        let parts = Vec::from_iter(self.parts.iter().map(|part| ViewPart {
            range: part.range,
            forest: part.forests.get(&key).filter(|_| selection.has_public).cloned(),
            sparse: part.sparse.clone(),
            lists: part.lists.clone(),
        }));
        let changes = changes.filter(|(id, _)| Frame::of(*id) == Some(frame));
        let changed = changes.map(|(id, now)| (id, selected_point(&selection, now))).collect();
        let changed_earlier = Some(Arc::clone(&self.changed));
        View { frame, selection, parts, changed, changed_earlier }
    }
}

fn selected_point(selection: &Selection, location: Option<&Location>) -> Option<Point> {
    location.filter(|it| selection.includes(it.listed.as_deref())).map(|it| it.point)
}

/// Decides whether an anchor counts; see [`View::search`].
pub type Filter<'a> = dyn FnMut(AnchorId, &dyn Fn() -> bool) -> bool + 'a;

/// What one caller can find in one frame at one moment.
pub struct View {
    frame: Frame,
    selection: Selection,
    parts: Vec<ViewPart>,
    /// Anchors that the snapshots are wrong about, and where they are now.
    changed: BTreeMap<AnchorId, Option<Point>>,
    /// Inherited changes of all frames, which `changed` overrides. Shared, so that a view is quick to take.
    changed_earlier: Option<Arc<BTreeMap<AnchorId, Option<Location>>>>,
}

/// The snapshots that count for a range of keys.
struct ViewPart {
    range: KeyRange,
    forest: Option<Snapshot>,
    sparse: SpatialPostings,
    lists: SpatialPostings,
}

impl View {
    /// The selected anchors of a frame, in an index that is built.
    pub(crate) fn of(positions: &Positions, frame: Frame, selection: Selection) -> Self {
        let key = ForestKey::new(frame);
        let forest = positions.forests.get(&key).filter(|_| selection.has_public);
        let (range, forest) = (KeyRange::FULL, forest.map(Forest::snapshot));
        let (sparse, lists) = (positions.sparse.snapshot(), positions.lists.snapshot());
        let parts = vec![ViewPart { range, forest, sparse, lists }];
        Self { frame, selection, parts, changed: BTreeMap::new(), changed_earlier: None }
    }

    /// Whether a horizontal search of it is fast, and breaks ties as brute force does.
    pub fn has_projections(&self) -> bool {
        self.parts.iter().filter_map(|part| part.forest.as_ref()).all(Snapshot::has_projections)
    }

    /// The nearest anchors that pass, nearest first, ties by id.
    ///
    /// # Errors
    /// [`PositionError`] if a forest is searched, and the position or the distance is invalid.
    pub fn nearest(
        &self,
        position: Ecef,
        k: usize,
        distance_m_max: f64,
        filter: &mut dyn FnMut(AnchorId) -> bool,
    ) -> Result<Vec<Neighbor<AnchorId>>, PositionError> {
        self.search(position, None, k, distance_m_max, &mut |id, _| filter(id))
    }

    /// As [`Self::nearest`]; with `horizontal`, by the distance of projections from `center`, which is one.
    /// The filter gets a test of whether the anchor may be in the band of heights, which reads no row.
    ///
    /// # Errors
    /// [`PositionError`] if a forest is searched, and the position or the distance is invalid.
    pub fn search(
        &self,
        center: Ecef,
        horizontal: Option<&HorizontalSpec>,
        k: usize,
        mut distance_m_max: f64,
        filter: &mut Filter<'_>,
    ) -> Result<Vec<Neighbor<AnchorId>>, PositionError> {
        let band = horizontal.filter(|horizontal| horizontal.has_band());
        let mut found = Vec::new();
        let (frame, space) = (ForestKey::new(self.frame), self.frame.space);
        let is_horizontal = horizontal.is_some();
        let public: &[u64] = if self.selection.has_public { &[EVERYONE] } else { &[] };
        for ViewPart { range, forest, sparse, lists } in &self.parts {
            let mut passes = |id: AnchorId, position: &dyn Fn() -> Option<Ecef>| {
                let is_in = |band: &HorizontalSpec| {
                    position().is_some_and(|at| band.may_be_in_band(space, at))
                };
                let is_current = range.contains_id(id) && !self.has_changed(id);
                is_current && filter(id, &|| band.is_none_or(is_in))
            };
            if let Some(forest) = forest {
                let projections = horizontal.map(|_| forest.projections(space)).transpose()?;
                let searched = projections.as_ref().unwrap_or(&forest.positions);
                let mut passes = |id| passes(id, &|| forest.positions.position(id));
                let nearest = searched.nearest(center, k, Some(distance_m_max), &mut passes)?;
                distance_m_max = keep_nearest(&mut found, nearest, k).unwrap_or(distance_m_max);
            }
            for (postings, lists) in [(sparse, public), (lists, &self.selection.lists[..])] {
                let search = ListSearch { frame, lists, center, is_horizontal, k, distance_m_max };
                let nearest =
                    postings.nearest(&search, &mut |it| passes(it.id, &|| Some(it.position)));
                distance_m_max = keep_nearest(&mut found, nearest, k).unwrap_or(distance_m_max);
            }
        }
        let moved = self.changed_points().filter_map(|(id, point)| {
            let at = if horizontal.is_some() { point.projection? } else { point.position };
            let is_in = band.is_none_or(|band| band.may_be_in_band(space, point.position));
            is_in.then(|| Neighbor { item: id, distance_m: at.distance_m(center) })
        });
        let moved = moved.filter(|moved| moved.distance_m <= distance_m_max);
        let moved = moved.filter(|moved| filter(moved.item, &|| true)).collect();
        keep_nearest(&mut found, moved, k);
        Ok(found)
    }

    fn has_changed(&self, id: AnchorId) -> bool {
        self.changed.contains_key(&id)
            || self.changed_earlier.as_ref().is_some_and(|it| it.contains_key(&id))
    }

    /// The selected anchors that have changed since the snapshots were taken.
    fn changed_points(&self) -> impl Iterator<Item = (AnchorId, Point)> {
        let earlier = self.changed_earlier.as_deref().into_iter().flatten();
        let earlier = earlier.filter(|(id, _)| {
            Frame::of(**id) == Some(self.frame) && !self.changed.contains_key(*id)
        });
        let earlier = earlier
            .filter_map(|(id, now)| Some((*id, selected_point(&self.selection, now.as_ref())?)));
        earlier.chain(self.changed.iter().filter_map(|(id, point)| Some((*id, (*point)?))))
    }
}

/// Adds neighbors, and keeps the `k` nearest. Returns the distance of the last, if there are `k`.
fn keep_nearest(
    found: &mut Vec<Neighbor<AnchorId>>,
    more: Vec<Neighbor<AnchorId>>,
    k: usize,
) -> Option<f64> {
    found.extend(more);
    found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m).then(a.item.cmp(&b.item)));
    found.dedup_by_key(|neighbor| neighbor.item);
    found.truncate(k);
    found.last().filter(|_| found.len() == k).map(|last| last.distance_m)
}
