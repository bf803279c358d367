//! A map in the form in which it is searched: what a server caches.

use std::ops::Range;
use std::sync::OnceLock;

use nalgebra::Vector3;

use crate::feature_kind::FeatureKind;
use crate::features::{DescriptorKind, LandmarkMap};
use crate::matching::{DescriptorIndex, Descriptors};
use crate::trust::repeats::{self, Repeats};
use crate::{sequence, visit};

/// A [`LandmarkMap`] with the index of its descriptors.
pub struct PreparedMap {
    positions: Vec<[f32; 3]>,
    view_directions: Vec<[i8; 3]>,
    index: DescriptorIndex,
    /// The map as it was before later visits, the oldest first.
    earlier: Vec<PreparedMap>,
    is_part: bool,
    /// Searched when a pose is first found in the map.
    repeats: OnceLock<Repeats>,
    place_side_m: OnceLock<f64>,
}

#[expect(clippy::len_without_is_empty, reason = "a map is never empty")]
impl PreparedMap {
    /// Up to 32,768 landmarks this is one pass over the descriptors. Larger RootSIFT maps get a
    /// forest of k-d trees.
    pub fn new(map: LandmarkMap) -> Self {
        let index = DescriptorIndex::of(Descriptors::new(map.feature_kind(), map.descriptors()));
        let (positions, mut view_directions) = map.into_geometry();
        let mut starts = visit::starts(&view_directions);
        if visit::EARLIER_MAX < starts.len() {
            starts.drain(1..=starts.len() - visit::EARLIER_MAX);
        }
        view_directions.iter_mut().filter(|it| **it == visit::START).for_each(|it| *it = [0; 3]);
        let whole = Self::of(positions, view_directions, index);
        Self { earlier: starts.into_iter().map(|start| whole.part(0..start)).collect(), ..whole }
    }

    fn of(positions: Vec<[f32; 3]>, view_directions: Vec<[i8; 3]>, index: DescriptorIndex) -> Self {
        Self {
            positions,
            view_directions,
            index,
            earlier: Vec::new(),
            is_part: false,
            repeats: OnceLock::new(),
            place_side_m: OnceLock::new(),
        }
    }

    /// A map of these landmarks. Only for a map with visits, which has view directions.
    pub(crate) fn part(&self, landmarks: Range<usize>) -> Self {
        let index = DescriptorIndex::of(self.index.targets().select(landmarks.clone()));
        let positions = self.positions[landmarks.clone()].to_vec();
        let view_directions = self.view_directions[landmarks].to_vec();
        Self { is_part: true, ..Self::of(positions, view_directions, index) }
    }

    pub(crate) fn earlier(&self) -> &[Self] {
        &self.earlier
    }

    /// Whether it has earlier maps for [`visit::choose`] to judge.
    pub fn is_extended(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Whether it is one of the earlier maps that [`visit::choose`] has judged.
    pub fn is_part(&self) -> bool {
        self.is_part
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
            + self.earlier.iter().map(Self::size_bytes).sum::<usize>()
    }

    pub(crate) fn repeats(&self) -> &Repeats {
        self.repeats.get_or_init(|| repeats::find(self))
    }

    pub(crate) fn place_side_m(&self) -> f64 {
        *self.place_side_m.get_or_init(|| sequence::place_side_m(self))
    }

    /// The unit vector towards the cameras that mapped a landmark, if it is known.
    pub(crate) fn view_direction(&self, landmark: usize) -> Option<Vector3<f64>> {
        Vector3::from(self.view_directions.get(landmark)?.map(f64::from)).try_normalize(0.0)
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
