//! Builds the forests of projections of a shard when it is first searched horizontally.
//!
//! ```text
//! Unused ── a search ──▶ Building ── the records are scanned ──▶ Built
//!   └─ a search, or an inherited forest, while the index is built ─▶ Wanted ─┘
//! ```
//!
//! They are built from the records, not from the positions: only latitude and longitude give the floors
//! of a building the same projection, so that they tie as in brute force.
//!
//! Not here: keeping them current once they are built (`forest`).

use std::collections::BTreeMap;

use anchorhold_geometry::Ecef;
use anchorhold_localization::{ForestConfig, PositionIndex};
use anchorhold_model::AnchorId;
use anchorhold_storage::StateError;

use super::forest::{Forest, Snapshot};
use super::{Frame, Source};

/// Whether an index has projections.
pub(super) enum Projections {
    Unused,
    /// The index is not built yet, and is to be built with them.
    Wanted,
    /// With what has changed since the build began; `None` for an anchor that has left its forest.
    Building(BTreeMap<AnchorId, Option<Ecef>>),
    Built,
}

pub(super) type Scanned = BTreeMap<Frame, PositionIndex<AnchorId>>;

/// A build that has begun, to run off the lock.
pub(super) struct ProjectionBuild {
    config: ForestConfig,
    /// The anchors that the forests held when it began: the records have expired ones too.
    indexed: BTreeMap<Frame, Snapshot>,
}

impl Projections {
    pub(super) fn is_used(&self) -> bool {
        !matches!(self, Self::Unused)
    }

    /// Notes a change of the forests for the build under way, if there is one.
    pub(super) fn note(&mut self, id: AnchorId, projection: Option<Ecef>) {
        if let Self::Building(changed) = self {
            changed.insert(id, projection);
        }
    }

    /// Begins a build, unless one has begun before.
    pub(super) fn begin(
        &mut self,
        config: ForestConfig,
        forests: &BTreeMap<Frame, Forest>,
    ) -> Option<ProjectionBuild> {
        if self.is_used() {
            return None;
        }
        *self = Self::Building(BTreeMap::new());
        let indexed = forests.iter().map(|(frame, forest)| (*frame, forest.snapshot())).collect();
        Some(ProjectionBuild { config, indexed })
    }

    /// Gives the forests what was scanned, with the changes since on top. False if the scan has failed or
    /// has missed an anchor, as after a split: the next search begins another build.
    pub(super) fn finish(
        &mut self,
        config: ForestConfig,
        scanned: Option<Scanned>,
        forests: &mut BTreeMap<Frame, Forest>,
    ) -> bool {
        let (Self::Building(changed), Some(mut scanned)) =
            (std::mem::replace(self, Self::Unused), scanned)
        else {
            return false;
        };
        for (id, projection) in changed {
            let Some(frame) = Frame::of(id) else { continue };
            let forest = scanned.entry(frame).or_insert_with(|| PositionIndex::new(config));
            if projection.is_none_or(|projection| forest.upsert(id, projection).is_err()) {
                forest.remove(id);
            }
        }
        let count = |frame| scanned.get(frame).map_or(0, PositionIndex::len);
        if forests.iter().any(|(frame, forest)| count(frame) != forest.len()) {
            return false;
        }
        for (frame, forest) in forests {
            forest.projections = scanned.remove(frame);
        }
        *self = Self::Built;
        true
    }
}

impl ProjectionBuild {
    /// Scans all records of the shard.
    pub(super) fn run(self, source: &dyn Source) -> Result<Scanned, StateError> {
        let mut points: BTreeMap<Frame, Vec<(AnchorId, Ecef)>> = BTreeMap::new();
        source.scan(
            &mut |anchor| {
                if let Some(frame) = Frame::of(anchor.id)
                    && let Some(indexed) = self.indexed.get(&frame)
                    && indexed.positions.position(anchor.id).is_some()
                {
                    points.entry(frame).or_default().push((anchor.id, anchor.pose.projection()));
                }
            },
            &mut |_, _, _| {},
        )?;
        let forest = |(frame, points)| {
            let forest = PositionIndex::from_points(self.config, points);
            Ok((frame, forest.map_err(|error| StateError::Damaged { reason: error.to_string() })?))
        };
        points.into_iter().map(forest).collect()
    }
}
