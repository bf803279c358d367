//! Compares shifted poses with a pose, by the landmarks that each recognizes.

use nalgebra::{Isometry3, Vector3};

use super::keypoint_grid::KeypointGrid;
use super::{Sight, shifted};

/// A shifted pose must exceed chance by this many standard deviations of the two counts.
pub(super) const CHANCE_SIGMAS: f64 = 2.0;
/// Chance is measured at these multiples of a shift. They miss the repeats of a pattern, but along
/// straight edges every shift recognizes as much.
pub(super) const CONTROL_SHIFTS: [f64; 2] = [0.62, 1.38];

/// How many landmarks of a sample a shifted pose puts into the image, and recognizes there.
#[derive(Default)]
pub(super) struct Count {
    pub(super) shift: Vector3<f64>,
    in_view: f64,
    recognized: f64,
}

pub(super) struct Support<'a> {
    sight: &'a Sight<'a>,
    grid: &'a KeypointGrid,
    pose: &'a Isometry3<f64>,
    sample: &'a [usize],
    own: Count,
}

impl<'a> Support<'a> {
    pub(super) fn new(
        sight: &'a Sight<'a>,
        grid: &'a KeypointGrid,
        pose: &'a Isometry3<f64>,
        sample: &'a [usize],
    ) -> Self {
        let support = Self { sight, grid, pose, sample, own: Count::default() };
        Self { own: support.count(Vector3::zeros()), ..support }
    }

    pub(super) fn count(&self, shift: Vector3<f64>) -> Count {
        let in_view = self.sight.project(&shifted(self.pose, shift), self.sample.iter().copied());
        let recognized = in_view.iter().filter_map(|seen| self.sight.keypoint_of(seen, self.grid));
        Count { shift, in_view: in_view.len() as f64, recognized: recognized.count() as f64 }
    }

    /// Whether a shifted pose recognizes this share of what the pose does, beyond chance.
    pub(super) fn fits(&self, count: &Count, share_min: f64) -> bool {
        self.reaches(count, self.own.recognized, share_min)
    }

    /// The same, but a shift that leaves less of the map in the image needs that much less. So a large
    /// tile's copy counts although the image shows only its edge.
    pub(super) fn fits_in_view(&self, count: &Count, share_min: f64) -> bool {
        let expected = self.own.recognized * (count.in_view / self.own.in_view).min(1.0);
        0.0 < count.recognized && self.reaches(count, expected, share_min)
    }

    fn reaches(&self, count: &Count, expected: f64, share_min: f64) -> bool {
        let &Count { shift, recognized, .. } = count;
        // Chance is taken to explain at most half of what is expected.
        let exceeds = |chance: f64| {
            let noise = CHANCE_SIGMAS * (recognized + chance).sqrt();
            (share_min * (expected - chance).max(expected / 2.0)).max(noise) <= recognized - chance
        };
        exceeds(0.0)
            && CONTROL_SHIFTS.iter().all(|times| exceeds(self.count(shift * *times).recognized))
    }
}
