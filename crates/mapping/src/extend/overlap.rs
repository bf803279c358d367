//! Finds what a stored map already has of a later visit.
//!
//! Landmarks are compared by their bearings from the visit's cameras. Their depths are far less
//! certain, and a resolved pose aligns the two maps best as seen from there.

use std::cell::LazyCell;

use anchorhold_localization::{LandmarkMap, PreparedMap, visit};
use nalgebra::{Isometry3, Vector3};

/// A duplicate's bearing differs by less than this, which allows for an error of the resolved pose.
const DUPLICATE_DEG_MAX: f32 = 2.0;
/// Its [`PreparedMap::unlikeness`] is below this. Few points are as alike by day and by night.
const DUPLICATE_UNLIKENESS_MAX: f32 = 0.6;
/// Landmarks were mapped from the same side if their view directions differ by less than this.
const SAME_SIDE_DEG_MAX: f32 = 15.0;
/// The map covers an area of this radius if this share of the visit's landmarks in it are duplicates.
/// A second pass has about half, and the night less than a fifth.
const AREA_DEG: f32 = 20.0;
const COVERED_SHARE_MIN: f64 = 1.0 / 3.0;
/// Landmarks of the visit from which those shares are estimated, at most.
const SAMPLE_MAX: usize = 2_048;
/// A patch of this radius has changed if it has this many landmarks of the visit and no duplicate.
/// Smaller ones occur by chance in a second pass.
const PATCH_DEG: f32 = 6.0;
const PATCH_LANDMARKS_MIN: usize = 20;
/// A stored landmark within this angle marks the same spot as a new one. With 4°, so few landmarks are
/// expected that like doors of a real corridor are trusted.
const NEIGHBOR_DEG_MAX: f32 = 1.0;
/// A stored landmark without a view direction has those of the others within this angle, if any.
const AROUND_DEG: f32 = 8.0;

/// A stored map and the map of a visit, with descriptors of one kind.
pub(super) struct Overlap<'a> {
    stored: &'a LandmarkMap,
    visit: &'a LandmarkMap,
    /// For each landmark of the visit, the camera that is closest to its view direction.
    cameras: Vec<Vector3<f32>>,
    /// For each landmark of the visit, the stored one of which it is a duplicate.
    originals: Vec<Option<usize>>,
}

impl<'a> Overlap<'a> {
    pub(super) fn new(
        (stored, prepared): (&'a LandmarkMap, &PreparedMap),
        visit: &'a LandmarkMap,
        poses: &[Isometry3<f64>],
    ) -> Self {
        let cameras = (0..visit.len()).map(|landmark| camera_of(visit, landmark, poses)).collect();
        let overlap = Self { stored, visit, cameras, originals: Vec::new() };
        Self { originals: overlap.find_originals(prepared), ..overlap }
    }

    /// Whether the visit has a duplicate of each stored landmark.
    pub(super) fn seen_again(&self) -> Vec<bool> {
        let mut is_seen = vec![false; self.stored.len()];
        for &original in self.originals.iter().flatten() {
            is_seen[original] = true;
        }
        is_seen
    }

    /// The visit's landmarks that are no duplicates and lie in no area that the map covers, in order.
    ///
    /// The others in such an area are mostly keypoints that the detector finds only now and then. But
    /// a changed patch, such as a new poster, is never covered.
    pub(super) fn new_landmarks(&self) -> Vec<usize> {
        let (is_changed, count) = (self.changed(), self.visit.len());
        let is_covered = |landmark: usize| {
            let is_in_area = self.cone(landmark, AREA_DEG);
            let all = self.visit.positions().iter().zip(&self.originals);
            let (mut landmarks, mut duplicates) = (0, 0);
            for (position, original) in all.step_by(count.div_ceil(SAMPLE_MAX)) {
                if is_in_area(position) {
                    landmarks += 1;
                    duplicates += u32::from(original.is_some());
                }
            }
            COVERED_SHARE_MIN * f64::from(landmarks.max(1)) <= f64::from(duplicates)
        };
        self.unmatched().filter(|&landmark| is_changed[landmark] || !is_covered(landmark)).collect()
    }

    /// The stored landmarks that were mapped beside one of the visit, and from the same side.
    pub(super) fn neighbors(&self, landmark: usize) -> impl Iterator<Item = usize> {
        let near = self.within(self.stored, landmark, NEIGHBOR_DEG_MAX);
        near.filter(move |&other| self.is_same_side(landmark, other) == Some(true))
    }

    /// The visit's landmarks that are no duplicates.
    fn unmatched(&self) -> impl Iterator<Item = usize> {
        (0..self.visit.len()).filter(|&landmark| self.originals[landmark].is_none())
    }

    /// Whether each landmark of the visit lies in a changed patch.
    fn changed(&self) -> Vec<bool> {
        let mut is_changed = vec![false; self.visit.len()];
        for center in self.unmatched() {
            let patch = Vec::from_iter(self.within(self.visit, center, PATCH_DEG));
            if PATCH_LANDMARKS_MIN <= patch.len()
                && patch.iter().all(|&landmark| self.originals[landmark].is_none())
            {
                for landmark in patch {
                    is_changed[landmark] = true;
                }
            }
        }
        is_changed
    }

    fn find_originals(&self, stored: &PreparedMap) -> Vec<Option<usize>> {
        let visit = PreparedMap::new(self.visit.clone());
        let original = |landmark: usize| {
            let is_side_mapped = LazyCell::new(|| {
                let near = self.within(self.stored, landmark, AROUND_DEG);
                near.filter_map(|other| self.is_same_side(landmark, other)).max().unwrap_or(true)
            });
            self.within(self.stored, landmark, DUPLICATE_DEG_MAX).find(|&other| {
                visit.unlikeness(landmark, stored, other) < DUPLICATE_UNLIKENESS_MAX
                    && self.is_same_side(landmark, other).unwrap_or_else(|| *is_side_mapped)
            })
        };
        (0..visit.len()).map(original).collect()
    }

    fn is_same_side(&self, landmark: usize, stored: usize) -> Option<bool> {
        let cosine =
            view_direction(self.visit, landmark)?.dot(&view_direction(self.stored, stored)?);
        Some(SAME_SIDE_DEG_MAX.to_radians().cos() < cosine)
    }

    fn within(
        &self,
        map: &LandmarkMap,
        landmark: usize,
        angle_deg: f32,
    ) -> impl Iterator<Item = usize> {
        let is_within = self.cone(landmark, angle_deg);
        let all = map.positions().iter().enumerate();
        all.filter_map(move |(index, position)| is_within(position).then_some(index))
    }

    /// Tests whether a point is within an angle of a landmark of the visit, as its camera sees them.
    fn cone(&self, landmark: usize, angle_deg: f32) -> impl Fn(&[f32; 3]) -> bool {
        let camera = self.cameras[landmark];
        let axis = (Vector3::from(self.visit.positions()[landmark]) - camera).normalize();
        let [apex, axis] = [camera, axis / angle_deg.to_radians().cos()].map(<[f32; 3]>::from);
        move |point| {
            let (x, y, z) = (point[0] - apex[0], point[1] - apex[1], point[2] - apex[2]);
            let along = x * axis[0] + y * axis[1] + z * axis[2];
            x * x + y * y + z * z < along * along.abs()
        }
    }
}

/// The position of the camera that is closest to a landmark's view direction.
pub(super) fn camera_of(
    visit: &LandmarkMap,
    landmark: usize,
    poses: &[Isometry3<f64>],
) -> Vector3<f32> {
    let point = Vector3::from(visit.positions()[landmark]);
    let direction = view_direction(visit, landmark).unwrap_or_default();
    let centers = poses.iter().map(|pose| pose.translation.vector.cast::<f32>());
    let scored = centers.map(|at| ((at - point).normalize().dot(&direction), at));
    scored.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default().1
}

pub(super) fn view_direction(map: &LandmarkMap, landmark: usize) -> Option<Vector3<f32>> {
    let direction = map.view_directions().get(landmark).filter(|it| **it != visit::START)?;
    Vector3::from(direction.map(f32::from)).try_normalize(0.0)
}
