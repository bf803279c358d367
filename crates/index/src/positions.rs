//! The positions of one shard's anchors that have not expired.
//!
//! | anchor | where it is |
//! |---|---|
//! | public, on Earth or in a local space with many others | the forest of its frame |
//! | public, in a local space with few others | `sparse`, because even an empty forest takes about 1 kB |
//! | restricted | `lists` |
//! | with a feature map | `lists` too |
//!
//! Invariant: the public anchors of one frame are all in its forest, or all in `sparse`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_localization::{ForestConfig, PositionError};
use anchorhold_model::{Anchor, AnchorId, KeyRange, Space};

use crate::Frame;
use crate::forest::{Forest, ForestKey, Point, project_local};
use crate::lists::{ListedAnchor, Lists};
use crate::projections::Projections;
use crate::readers::{EVERYONE, Selection, lists_of};

/// A local space gets a forest with this many public anchors, and loses it with fewer than half as many.
pub const FOREST_POINTS: usize = 64;

pub(crate) struct Positions {
    pub(crate) config: ForestConfig,
    pub(crate) forests: BTreeMap<ForestKey, Forest>,
    /// Of the forests. Lists always have projections.
    pub(crate) projections: Projections,
    /// Has the one list [`EVERYONE`].
    pub(crate) sparse: Lists,
    pub(crate) lists: Lists,
}

/// Where an anchor is, and who finds it.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) point: Point,
    /// `None` for a public anchor without a map.
    pub(crate) listed: Option<Arc<ListedAnchor>>,
}

/// Collects the anchors of a scan, so that each forest is built as one tree.
pub(crate) struct PositionsBuild {
    positions: Positions,
    public: BTreeMap<Frame, Vec<(AnchorId, Point)>>,
}

impl Location {
    pub(crate) fn of(anchor: &Anchor, is_projected: bool) -> Self {
        let (point, lists) = (Point::of(&anchor.pose, is_projected), lists_of(anchor));
        let listed = (!lists.is_empty()).then(|| {
            let projection = point.projection.unwrap_or_else(|| anchor.pose.projection());
            let is_restricted = !anchor.audience.is_empty();
            ListedAnchor::new(anchor.id, point.position, projection, &lists, is_restricted)
        });
        Self { point, listed: listed.map(Arc::new) }
    }

    pub(crate) fn is_public(&self) -> bool {
        self.listed.as_ref().is_none_or(|listed| !listed.is_restricted)
    }
}

impl Positions {
    pub(crate) fn new(config: ForestConfig, projections: Projections) -> Self {
        let (sparse, lists) = (Lists::default(), Lists::default());
        Self { config, forests: BTreeMap::new(), projections, sparse, lists }
    }

    /// Adds, moves or removes an anchor. Adds a forest that may need a merge to `touched`.
    pub(crate) fn set(
        &mut self,
        id: AnchorId,
        location: Option<Location>,
        touched: &mut BTreeSet<ForestKey>,
    ) {
        let Some(frame) = Frame::of(id) else { return };
        let key = ForestKey::new(frame);
        touched.insert(key);
        match location.as_ref().filter(|it| it.is_public()).map(|it| it.point) {
            Some(point) if frame.space == Space::Earth || self.forests.contains_key(&key) => {
                self.put_in_forest(key, id, point);
            }
            Some(point) => {
                self.put_in_sparse(id, point.position);
                self.promote_if_large(frame);
            }
            None => self.remove_public(frame, id),
        }
        match location.and_then(|location| location.listed) {
            Some(listed) => self.lists.insert(listed),
            None => drop(self.lists.remove(id)),
        }
    }

    /// The first selected ids of a range, ascending.
    pub(crate) fn ids(
        &self,
        range: KeyRange,
        selection: &Selection,
        count_max: usize,
    ) -> Vec<AnchorId> {
        let mut ids = Vec::new();
        if selection.has_public {
            let from = ForestKey { start: range.start };
            let first = self.forests.range(..=from).next_back().map_or(from, |(key, _)| *key);
            for (key, forest) in self.forests.range(first..) {
                if range.end.is_some_and(|end| end <= key.start) || count_max <= ids.len() {
                    break;
                }
                ids.extend(forest.ids_from(range.start, count_max - ids.len()));
            }
            ids.retain(|id| range.contains_id(*id));
            ids.extend(self.sparse.ids(EVERYONE, range, count_max));
        }
        ids.extend(selection.lists.iter().flat_map(|it| self.lists.ids(*it, range, count_max)));
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(count_max);
        ids
    }

    pub(crate) fn len(&self) -> usize {
        let in_forests: usize = self.forests.values().map(Forest::len).sum();
        in_forests + self.sparse.len() + self.lists.restricted()
    }

    fn put_in_forest(&mut self, key: ForestKey, id: AnchorId, point: Point) {
        self.projections.note(key, id, point.projection);
        let is_projected = matches!(self.projections, Projections::Built);
        let forest = self.forests.entry(key);
        let forest = forest.or_insert_with(|| Forest::new(self.config, is_projected));
        let indexed = forest.upsert(id, point);
        debug_assert!(indexed.is_ok(), "positions are checked before they are stored");
    }

    fn put_in_sparse(&mut self, id: AnchorId, position: Ecef) {
        let anchor = ListedAnchor::new(id, position, project_local(position), &[EVERYONE], false);
        self.sparse.insert(Arc::new(anchor));
    }

    fn promote_if_large(&mut self, frame: Frame) {
        let range = KeyRange::of_space(frame.account, frame.space);
        let ids = self.sparse.ids(EVERYONE, range, FOREST_POINTS);
        if ids.len() < FOREST_POINTS {
            return;
        }
        for id in ids {
            let Some(anchor) = self.sparse.remove(id) else { continue };
            let point = Point { position: anchor.position, projection: Some(anchor.projection) };
            self.put_in_forest(ForestKey::new(frame), id, point);
        }
    }

    fn remove_public(&mut self, frame: Frame, id: AnchorId) {
        let key = ForestKey::new(frame);
        let Some(forest) = self.forests.get_mut(&key) else {
            self.sparse.remove(id);
            return;
        };
        forest.remove(id);
        self.projections.note(key, id, None);
        let points_min = if frame.space == Space::Earth { 1 } else { FOREST_POINTS / 2 };
        if forest.len() < points_min {
            let rest = forest.snapshot().positions;
            self.forests.remove(&key);
            for (id, position) in rest.iter() {
                self.projections.note(key, id, None);
                self.put_in_sparse(id, position);
            }
        }
    }
}

impl PositionsBuild {
    pub(crate) fn new(config: ForestConfig, is_projected: bool) -> Self {
        let projections = if is_projected { Projections::Built } else { Projections::Unused };
        Self { positions: Positions::new(config, projections), public: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, frame: Frame, anchor: &Anchor) {
        let location = Location::of(anchor, self.positions.projections.is_used());
        if location.is_public() {
            // Each anchor may have a space of its own.
            let points = self.public.entry(frame).or_insert_with(|| Vec::with_capacity(1));
            points.push((anchor.id, location.point));
        }
        if let Some(listed) = location.listed {
            self.positions.lists.insert(listed);
        }
    }

    pub(crate) fn finish(self) -> Result<Positions, PositionError> {
        let Self { mut positions, public } = self;
        for (frame, points) in public {
            if frame.space == Space::Earth || FOREST_POINTS <= points.len() {
                let forest = Forest::from_points(positions.config, points)?;
                positions.forests.insert(ForestKey::new(frame), forest);
            } else {
                points.iter().for_each(|(id, point)| positions.put_in_sparse(*id, point.position));
            }
        }
        Ok(positions)
    }
}
