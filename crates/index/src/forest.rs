//! The k-d forests of the public anchors of one account and space.
//!
//! One holds the positions. A second one, for shards that are searched horizontally, holds their
//! projections onto the ellipsoid (onto the x-y plane in a local space). The first cannot serve those
//! searches: a ball that covers all heights holds a whole city. Invariant: both hold the same anchors.

use anchorhold_geometry::{Ecef, GeoPoint};
use anchorhold_localization::{
    ForestConfig, MergeJob, MergedTree, PositionError, PositionIndex, PositionSnapshot,
};
use anchorhold_model::{AnchorId, Key, KeyRange, Pose, Space};

use crate::Frame;

/// Fewer points get no tree, which takes more memory than they do.
const TREE_POINTS_MIN: usize = 64;

/// Searches without a write in between, after which a forest's trees are merged into one.
pub const COMPACT_AFTER_SEARCHES: u32 = 64;

/// Names a frame, and its forest. They are in the order of their anchors' ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForestKey {
    /// The first key of its frame.
    pub(crate) start: Key,
}

impl ForestKey {
    pub(crate) fn new(frame: Frame) -> Self {
        Self { start: KeyRange::of_space(frame.account, frame.space).start }
    }

    pub(crate) fn of(id: AnchorId) -> Option<Self> {
        Frame::of(id).map(Self::new)
    }
}

/// The projection of a position in a local space.
pub(crate) fn project_local(position: Ecef) -> Ecef {
    let [x_m, y_m, _] = position.xyz_m();
    Ecef::new([x_m, y_m, 0.0])
}

/// An index of these points.
pub(crate) fn index_of(
    config: ForestConfig,
    points: Vec<(AnchorId, Ecef)>,
) -> Result<PositionIndex<AnchorId>, PositionError> {
    if TREE_POINTS_MIN <= points.len() {
        return PositionIndex::from_points(config, points);
    }
    let mut index = PositionIndex::new(config);
    points.into_iter().try_for_each(|(id, at)| index.upsert(id, at)).map(|()| index)
}

/// Where an anchor is indexed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) position: Ecef,
    /// `None` if no forest of projections needs it.
    pub(crate) projection: Option<Ecef>,
}

impl Point {
    pub(crate) fn of(pose: &Pose, is_projected: bool) -> Self {
        Self { position: pose.position(), projection: is_projected.then(|| pose.projection()) }
    }
}

pub(crate) struct Forest {
    positions: PositionIndex<AnchorId>,
    pub(crate) projections: Option<PositionIndex<AnchorId>>,
    searches_since_write: u32,
}

/// A [`Forest`] at one moment.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) positions: PositionSnapshot<AnchorId>,
    pub(crate) projections: Option<PositionSnapshot<AnchorId>>,
}

impl Forest {
    pub(crate) fn new(config: ForestConfig, is_projected: bool) -> Self {
        let projections = is_projected.then(|| PositionIndex::new(config));
        Self { positions: PositionIndex::new(config), projections, searches_since_write: 0 }
    }

    /// With projections if all points have one.
    pub(crate) fn from_points(
        config: ForestConfig,
        points: Vec<(AnchorId, Point)>,
    ) -> Result<Self, PositionError> {
        let projections: Option<Vec<_>> =
            points.iter().map(|(id, point)| Some((*id, point.projection?))).collect();
        let projections = projections.map(|all| index_of(config, all));
        let positions = points.into_iter().map(|(id, point)| (id, point.position)).collect();
        let positions = index_of(config, positions)?;
        Ok(Self { positions, projections: projections.transpose()?, searches_since_write: 0 })
    }

    pub(crate) fn upsert(&mut self, id: AnchorId, point: Point) -> Result<(), PositionError> {
        self.searches_since_write = 0;
        self.positions.upsert(id, point.position)?;
        let both = self.projections.as_mut().zip(point.projection);
        both.map_or(Ok(()), |(projections, projection)| projections.upsert(id, projection))
    }

    pub(crate) fn remove(&mut self, id: AnchorId) {
        self.searches_since_write = 0;
        self.positions.remove(id);
        if let Some(projections) = &mut self.projections {
            projections.remove(id);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// The first ids from a key on, ascending.
    pub(crate) fn ids_from(&self, start: Key, count_max: usize) -> Vec<AnchorId> {
        self.positions.current().items_from(&|id| id.key() < start, count_max)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let projections = self.projections.as_ref().map(PositionIndex::snapshot);
        Snapshot { positions: self.positions.snapshot(), projections }
    }

    /// The next merge that either forest needs.
    pub(crate) fn maintain(&mut self) -> Option<MergeJob<AnchorId>> {
        self.positions.maintain().or_else(|| self.projections.as_mut()?.maintain())
    }

    /// Counts a search. Returns whether there were enough since the last write to compact the forest.
    pub(crate) fn note_search(&mut self) -> bool {
        self.searches_since_write = self.searches_since_write.saturating_add(1);
        COMPACT_AFTER_SEARCHES <= self.searches_since_write
    }

    /// A merge of all trees of either forest, if that is worth its cost.
    pub(crate) fn compact(&mut self) -> Option<MergeJob<AnchorId>> {
        self.positions.compact().or_else(|| self.projections.as_mut()?.compact())
    }

    pub(crate) fn install(&mut self, merged: MergedTree<AnchorId>) {
        let projections = self.projections.as_mut().filter(|forest| forest.awaits(&merged));
        projections.unwrap_or(&mut self.positions).install(merged);
    }
}

impl Snapshot {
    pub(crate) fn has_projections(&self) -> bool {
        self.projections.is_some()
    }

    /// Its projections. If it has none they are derived from the positions, which is slow and rounds
    /// differently for each height.
    pub(crate) fn projections(
        &self,
        space: Space,
    ) -> Result<PositionSnapshot<AnchorId>, PositionError> {
        if let Some(projections) = &self.projections {
            return Ok(projections.clone());
        }
        let project = |position: Ecef| match space {
            Space::Local(_) => project_local(position),
            Space::Earth => {
                GeoPoint::from_ecef(position).map_or(position, |at| at.on_ellipsoid().to_ecef())
            }
        };
        let points = self.positions.iter().map(|(id, position)| (id, project(position)));
        Ok(PositionIndex::from_points(ForestConfig::default(), points.collect())?.snapshot())
    }
}
