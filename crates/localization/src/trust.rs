//! Decides whether an accepted pose is safe to show, or may be one repeat off on a repeating pattern.
//!
//! One frame of wallpaper fits every repeat, so the inliers cannot tell. The decision rests on the
//! user pointing the camera at the place that was mapped: a pose that is one repeat off sees the map
//! at the edge of the image, and the same pose shifted by a repeat faces it better.
//!
//! Not here: refusing poses (`localize`). A pose that is not trusted is still returned.

pub(crate) mod repeats;

use nalgebra::{Isometry3, Translation3, Vector3};

use crate::pose::median;
use crate::random::scattered;
use crate::{Camera, Localization, PreparedMap, Query};

/// The image must hold this share of the map, or else the map must cover this share of the keypoints,
/// as a map that is larger than one view does.
const MAP_SHARE_MIN: f64 = 0.4;
const KEYPOINT_SHARE_MIN: f64 = 0.75;
/// Coverage is counted in a grid of this many cells a side.
const GRID_CELLS: u32 = 8;
/// Landmarks with which shifted poses are compared.
const SAMPLE_MAX: usize = 1_024;
/// A landmark is recognized by a similar keypoint within this share of the image's longer side.
const RADIUS_SHARE: f64 = 0.01;
/// A shifted pose is a rival if it recognizes this share of what the pose does.
const RIVAL_SUPPORT_MIN: f64 = 0.45;
/// The pose must face the middle of the map by this much better than every rival.
const FACING_MARGIN_DEG: f64 = 10.0;
/// A pose with fewer inliers may mix the matches of several repeats. It must have no rival at all,
/// not even one with this lower support.
const WEAK_INLIERS: usize = 40;
const WEAK_RIVAL_SUPPORT_MIN: f64 = 0.3;

/// How far a pose can be relied on.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Trust {
    /// The share of the map's landmarks that the pose projects into the image, `[0, 1]`.
    pub map_share_in_view: f64,
    /// False if the pose could be one repeat off.
    pub trusted: bool,
}

impl Trust {
    /// Judges a pose that was found for `query` in `map`. The first call for a map searches its
    /// repeats, which takes tens of milliseconds.
    pub fn of(query: &Query, map: &PreparedMap, found: &Localization) -> Self {
        let refined = query.camera().refined(found.focal_length_px, found.principal_point_px);
        let camera = refined.as_ref().unwrap_or(query.camera());
        let sight = Sight { query, map, camera };
        let in_view = sight.project(&found.anchor_from_camera, 0..map.len());
        let map_share_in_view = in_view.len() as f64 / map.len() as f64;
        let is_in_view =
            MAP_SHARE_MIN <= map_share_in_view || KEYPOINT_SHARE_MIN <= sight.coverage(&in_view);
        Self { map_share_in_view, trusted: is_in_view && sight.beats_rivals(found) }
    }
}

/// A landmark and the pixel at which it appears.
type Projection = (usize, [f64; 2]);

struct Sight<'a> {
    query: &'a Query,
    map: &'a PreparedMap,
    camera: &'a Camera,
}

impl Sight<'_> {
    fn project(
        &self,
        pose: &Isometry3<f64>,
        landmarks: impl Iterator<Item = usize>,
    ) -> Vec<Projection> {
        let project = |landmark| {
            let point = pose.inverse_transform_point(&self.map.position(landmark).into());
            let pixel = self.camera.project(&point.coords)?;
            self.camera.contains(pixel).then_some((landmark, pixel))
        };
        landmarks.filter_map(project).collect()
    }

    fn keypoints(&self) -> impl Iterator<Item = [f64; 2]> {
        self.query.features().keypoints().iter().map(|pixel| pixel.map(f64::from))
    }

    /// The share of the keypoints that lie in a grid cell with a landmark.
    fn coverage(&self, in_view: &[Projection]) -> f64 {
        let index = |at: f64, side: u32| {
            let starts = (1..GRID_CELLS).map(|cell| f64::from(cell * side) / f64::from(GRID_CELLS));
            starts.filter(|start| *start <= at).count()
        };
        let bit = |[x, y]: [f64; 2]| {
            let (column, row) = (index(x, self.camera.width()), index(y, self.camera.height()));
            1_u64 << (row * GRID_CELLS as usize + column)
        };
        let cells = in_view.iter().fold(0, |cells, (_, pixel)| cells | bit(*pixel));
        let covered = self.keypoints().filter(|pixel| cells & bit(*pixel) != 0).count();
        covered as f64 / self.query.features().len() as f64
    }

    /// Whether the pose faces the map clearly better than each shifted pose that fits the image too.
    fn beats_rivals(&self, found: &Localization) -> bool {
        let repeats = self.map.repeats();
        if repeats.is_empty() {
            return true;
        }
        let sample: Vec<usize> = scattered(self.map.len()).take(SAMPLE_MAX).collect();
        let mut by_x: Vec<_> = self.keypoints().enumerate().collect();
        by_x.sort_by(|a, b| a.1[0].total_cmp(&b.1[0]));
        let support = |pose: &Isometry3<f64>| {
            let in_view = self.project(pose, sample.iter().copied());
            in_view.iter().filter(|seen| self.is_recognized(seen, &by_x)).count() as f64
        };
        let along = |axis| median(sample.iter().map(|&at| self.map.position(at)[axis]).collect());
        let middle = Vector3::from_fn(|axis, _| along(axis));
        let facing_deg = |pose: &Isometry3<f64>| {
            pose.inverse_transform_point(&middle.into()).coords.angle(&Vector3::z()).to_degrees()
        };
        let pose = &found.anchor_from_camera;
        let is_weak = found.inliers.len() < WEAK_INLIERS;
        let support_min =
            support(pose) * if is_weak { WEAK_RIVAL_SUPPORT_MIN } else { RIVAL_SUPPORT_MIN };
        let shifts = repeats.iter().flat_map(|shift| [*shift, -shift]);
        let shifted = shifts.map(|shift| Translation3::from(shift) * pose);
        shifted
            .filter(|rival| support_min <= support(rival))
            .all(|rival| !is_weak && facing_deg(pose) + FACING_MARGIN_DEG < facing_deg(&rival))
    }

    /// `by_x` holds the keypoints with their indexes, from left to right.
    fn is_recognized(&self, &(landmark, [x, y]): &Projection, by_x: &[(usize, [f64; 2])]) -> bool {
        /// Bounds the work for keypoints that are piled up in one place.
        const NEIGHBORS_MAX: usize = 512;
        let radius = RADIUS_SHARE * f64::from(self.camera.width().max(self.camera.height()));
        let from = by_x.partition_point(|(_, pixel)| pixel[0] < x - radius);
        let strip = by_x[from..].iter().take_while(|(_, pixel)| pixel[0] < x + radius);
        let (seen, mapped) = (self.query.descriptors(), self.map.index().targets());
        strip.take(NEIGHBORS_MAX).any(|(keypoint, pixel)| {
            (pixel[1] - y).abs() < radius && seen.unlikeness(*keypoint, mapped, landmark) < 1.0
        })
    }
}
