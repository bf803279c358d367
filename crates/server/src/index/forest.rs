//! The two k-d forests of one account's anchors in one space.
//!
//! One holds the positions, the other their projections onto the ellipsoid (onto the x-y plane in a
//! local space). The first cannot serve horizontal searches: a ball that covers all heights holds a
//! whole city. Invariant: both hold the same anchors.

use anchorhold_geometry::Ecef;
use anchorhold_localization::{
    ForestConfig, MergeJob, MergedTree, PositionError, PositionIndex, PositionSnapshot,
};
use anchorhold_model::{AnchorId, Pose};

/// Where an anchor is indexed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) position: Ecef,
    pub(super) projection: Ecef,
}

impl Point {
    pub(super) fn of(pose: &Pose) -> Self {
        Self { position: pose.position(), projection: pose.projection() }
    }
}

pub(super) struct Forest {
    positions: PositionIndex<AnchorId>,
    projections: PositionIndex<AnchorId>,
}

/// A [`Forest`] at one moment.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) positions: PositionSnapshot<AnchorId>,
    pub(super) projections: PositionSnapshot<AnchorId>,
}

impl Forest {
    pub(super) fn new(config: ForestConfig) -> Self {
        Self { positions: PositionIndex::new(config), projections: PositionIndex::new(config) }
    }

    pub(super) fn from_points(
        config: ForestConfig,
        points: Vec<(AnchorId, Point)>,
    ) -> Result<Self, PositionError> {
        let positions = points.iter().map(|(id, point)| (*id, point.position)).collect();
        let positions = PositionIndex::from_points(config, positions)?;
        let projections = points.into_iter().map(|(id, point)| (id, point.projection)).collect();
        Ok(Self { positions, projections: PositionIndex::from_points(config, projections)? })
    }

    pub(super) fn upsert(&mut self, id: AnchorId, point: Point) -> Result<(), PositionError> {
        self.positions.upsert(id, point.position)?;
        self.projections.upsert(id, point.projection)
    }

    pub(super) fn remove(&mut self, id: AnchorId) {
        self.positions.remove(id);
        self.projections.remove(id);
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot { positions: self.positions.snapshot(), projections: self.projections.snapshot() }
    }

    /// The next merge that either forest needs.
    pub(super) fn maintain(&mut self) -> Option<MergeJob<AnchorId>> {
        self.positions.maintain().or_else(|| self.projections.maintain())
    }

    pub(super) fn install(&mut self, merged: MergedTree<AnchorId>) {
        let is_positions = self.positions.awaits(&merged);
        let forest = if is_positions { &mut self.positions } else { &mut self.projections };
        forest.install(merged);
    }
}

impl Snapshot {
    pub(super) fn points(&self) -> impl Iterator<Item = (AnchorId, Point)> + '_ {
        self.positions.iter().filter_map(|(id, position)| {
            Some((id, Point { position, projection: self.projections.position(id)? }))
        })
    }
}
