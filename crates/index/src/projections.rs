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

use crate::forest::{Forest, ForestKey, Snapshot, index_of};
use crate::{RowsError, ScanRecords};

/// Whether an index has projections.
pub(crate) enum Projections {
    Unused,
    /// The index is not built yet, and is to be built with them.
    Wanted,
    /// With what has changed since the build began; `None` for an anchor that has left its forest.
    Building(BTreeMap<(ForestKey, AnchorId), Option<Ecef>>),
    Built,
}

/// What a [`ProjectionBuild`] has found.
pub type Scanned = BTreeMap<ForestKey, PositionIndex<AnchorId>>;

/// A build that has begun, to run off the lock.
pub struct ProjectionBuild {
    config: ForestConfig,
    /// The anchors that the forests held when it began: the records have expired ones too.
    indexed: BTreeMap<ForestKey, Snapshot>,
}

impl Projections {
    pub(crate) fn is_used(&self) -> bool {
        !matches!(self, Self::Unused)
    }

    /// Notes a change of the forests for the build under way, if there is one.
    pub(crate) fn note(&mut self, key: ForestKey, id: AnchorId, projection: Option<Ecef>) {
        if let Self::Building(changed) = self {
            changed.insert((key, id), projection);
        }
    }

    /// Begins a build, unless one has begun before or there is no forest.
    pub(crate) fn begin(
        &mut self,
        config: ForestConfig,
        forests: &BTreeMap<ForestKey, Forest>,
    ) -> Option<ProjectionBuild> {
        if self.is_used() {
            return None;
        }
        if forests.is_empty() {
            *self = Self::Built;
            return None;
        }
        *self = Self::Building(BTreeMap::new());
        let indexed = forests.iter().map(|(key, forest)| (*key, forest.snapshot())).collect();
        Some(ProjectionBuild { config, indexed })
    }

    /// Gives the forests what was scanned, with the changes since on top. False if the scan has failed or
    /// has missed an anchor, as after a split: the next search begins another build.
    pub(crate) fn finish(
        &mut self,
        config: ForestConfig,
        scanned: Option<Scanned>,
        forests: &mut BTreeMap<ForestKey, Forest>,
    ) -> bool {
        let (Self::Building(changed), Some(mut scanned)) =
            (std::mem::replace(self, Self::Unused), scanned)
        else {
            return false;
        };
        for ((key, id), projection) in changed {
            let forest = scanned.entry(key).or_insert_with(|| PositionIndex::new(config));
            if projection.is_none_or(|projection| forest.upsert(id, projection).is_err()) {
                forest.remove(id);
            }
        }
        let count = |key| scanned.get(key).map_or(0, PositionIndex::len);
        if forests.iter().any(|(key, forest)| count(key) != forest.len()) {
            return false;
        }
        for (key, forest) in forests {
            forest.projections = scanned.remove(key);
        }
        *self = Self::Built;
        true
    }
}

impl ProjectionBuild {
    /// Scans all records of the shard.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn run(self, scan: &ScanRecords<'_>) -> Result<Scanned, RowsError> {
        let mut points: BTreeMap<ForestKey, Vec<(AnchorId, Ecef)>> = BTreeMap::new();
        scan(
            &mut |anchor| {
                if let Some(key) = ForestKey::of(anchor.id) {
                    let indexed = self.indexed.get(&key);
                    if indexed.is_some_and(|it| it.positions.position(anchor.id).is_some()) {
                        points.entry(key).or_default().push((anchor.id, anchor.pose.projection()));
                    }
                }
            },
            &mut |_, _, _| {},
        )?;
        let forest = |(key, points)| {
            let forest = index_of(self.config, points);
            Ok((key, forest.map_err(RowsError::new)?))
        };
        points.into_iter().map(forest).collect()
    }
}
