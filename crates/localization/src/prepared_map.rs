//! A map in the form in which it is searched: what a server caches.

use std::sync::OnceLock;

use nalgebra::Vector3;

use crate::feature_kind::FeatureKind;
use crate::features::{DescriptorKind, LandmarkMap};
use crate::matching::{DescriptorIndex, Descriptors};
use crate::trust::repeats;
use crate::{sequence, visit};

/// A pose rests on the earliest visits that together have one in this many of its inliers.
const INLIERS_PER_EARLY_INLIER: usize = 3;
/// Inliers from which those visits are estimated, at most.
const INLIER_SAMPLE_MAX: usize = 64;
/// Two landmarks are at one spot if a camera sees them within this angle.
const BESIDE_DEG: f64 = 2.0;

/// A [`LandmarkMap`] with the index of its descriptors.
pub struct PreparedMap {
    positions: Vec<[f32; 3]>,
    view_directions: Vec<[i8; 3]>,
    has_visits: bool,
    index: DescriptorIndex,
    /// Searched when a pose is first found in the map.
    repeats: OnceLock<Vec<Vector3<f64>>>,
    place_side_m: OnceLock<f64>,
}

#[expect(clippy::len_without_is_empty, reason = "a map is never empty")]
impl PreparedMap {
    /// Up to 32,768 landmarks this is one pass over the descriptors. Larger RootSIFT maps get a
    /// forest of k-d trees.
    pub fn new(map: LandmarkMap) -> Self {
        let index = DescriptorIndex::of(Descriptors::new(map.feature_kind(), map.descriptors()));
        let (positions, mut view_directions) = map.into_geometry();
        let has_visits = visit::are_declared(&view_directions);
        if has_visits {
            view_directions[0] = [0; 3];
        }
        Self {
            positions,
            view_directions,
            has_visits,
            index,
            repeats: OnceLock::new(),
            place_side_m: OnceLock::new(),
        }
    }

    /// The kind of its descriptors.
    pub fn feature_kind(&self) -> FeatureKind {
        self.index.targets().feature_kind()
    }

    /// The same, as [`LandmarkMap::kind`] names it.
    pub fn kind(&self) -> DescriptorKind {
        self.index.targets().kind()
    }

    /// How many landmarks it has.
    pub fn len(&self) -> usize {
        self.positions.len()
    }

    /// The landmarks in meters, in the anchor's frame.
    pub fn positions(&self) -> &[[f32; 3]] {
        &self.positions
    }

    /// The index of the landmarks' descriptors.
    pub fn index(&self) -> &DescriptorIndex {
        &self.index
    }

    /// How unlike a landmark's descriptor is to one in `other`: 0 for equal ones, about 1 for the least
    /// similar views of one point, and infinite for descriptors of different kinds.
    ///
    /// # Panics
    /// If either landmark does not exist.
    pub fn unlikeness(&self, landmark: usize, other: &Self, other_landmark: usize) -> f32 {
        if self.feature_kind() != other.feature_kind() {
            return f32::INFINITY;
        }
        self.index.targets().unlikeness(landmark, other.index.targets(), other_landmark)
    }

    /// The memory that it holds.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + self.positions.capacity() * size_of::<[f32; 3]>()
            + self.view_directions.capacity() * size_of::<[i8; 3]>()
            + self.index.size_bytes()
    }

    pub(crate) fn repeats(&self) -> &[Vector3<f64>] {
        self.repeats.get_or_init(|| repeats::find(self))
    }

    pub(crate) fn place_side_m(&self) -> f64 {
        *self.place_side_m.get_or_init(|| sequence::place_side_m(self))
    }

    /// The unit vector towards the cameras that mapped a landmark, if it is known.
    pub(crate) fn view_direction(&self, landmark: usize) -> Option<Vector3<f64>> {
        Vector3::from(self.view_directions.get(landmark)?.map(f64::from)).try_normalize(0.0)
    }

    /// The visit that added a landmark, if its view direction is known.
    pub(crate) fn visit(&self, landmark: usize) -> Option<u8> {
        let visit = visit::of(*self.view_directions.get(landmark)?)?;
        Some(if self.has_visits { visit } else { 0 })
    }

    /// The last visit that a camera at `center` with these inliers rests on. Its pose may be judged as before
    /// later ones were added.
    pub(crate) fn last_visit_of(&self, inliers: &[usize], center: &Vector3<f64>) -> u8 {
        if !self.has_visits {
            return 0;
        }
        let sample = inliers.iter().step_by(inliers.len().div_ceil(INLIER_SAMPLE_MAX).max(1));
        let visit = |&it: &usize| self.visit(it).or_else(|| self.first_visit_beside(it, center));
        let mut visits = Vec::from_iter(sample.map(|it| visit(it).unwrap_or(visit::LAST)));
        visits.sort_unstable();
        let early = visits.len().div_ceil(INLIERS_PER_EARLY_INLIER);
        visits[..early].last().copied().unwrap_or(visit::LAST)
    }

    /// A landmark without a view direction stands in for an earlier one at its spot. This is that one's visit.
    fn first_visit_beside(&self, landmark: usize, center: &Vector3<f64>) -> Option<u8> {
        let axis = (self.position(landmark) - center).normalize() / BESIDE_DEG.to_radians().cos();
        let is_beside = |&other: &usize| {
            let ray = self.position(other) - center;
            ray.norm_squared() < ray.dot(&axis) * ray.dot(&axis).abs()
        };
        (0..self.len()).filter(is_beside).filter_map(|other| self.visit(other)).min()
    }

    pub(crate) fn position(&self, landmark: usize) -> Vector3<f64> {
        self.positions[landmark].map(f64::from).into()
    }

    /// The cosine of the angle between the direction from which a landmark was mapped and that
    /// from which a camera at `centre` sees it. `None` if the first is unknown.
    pub(crate) fn view_cosine(&self, landmark: usize, centre: &Vector3<f64>) -> Option<f64> {
        let mapped = self.view_directions.get(landmark).filter(|mapped| **mapped != [0; 3])?;
        let (mapped, seen) =
            (Vector3::from(mapped.map(f64::from)), centre - self.position(landmark));
        Some(mapped.dot(&seen) / (mapped.norm_squared() * seen.norm_squared()).sqrt())
    }
}
