//! Finds a thing that a repeating pattern does not repeat, such as a mat on tiles.
//!
//! A repeat also fails to recognize what it shifts out of the image or the map, behind a box, or to where
//! it is seen from another angle. So a spot counts only if a repeat shifts it to a place that the pose
//! recognizes too. Then both places are mapped and visible, and they differ.

use nalgebra::{Isometry3, Vector3};

use super::keypoint_grid::KeypointGrid;
use super::{Projection, Sight, shifted};
use crate::random::scattered;

/// Landmarks that are compared, and spots around which a patch is tried, at most.
const LANDMARKS_MAX: usize = 8_192;
const CENTERS_MAX: usize = 256;
/// A place is recognized if it has a spot within this share of the image's longer side.
const PLACE_RADIUS_SHARE: f64 = 0.035;
/// Two places are compared well if their lines of sight are within this angle.
const ANGLE_DEG_MAX: f64 = 25.0;
/// The neighboring spots that make a patch if they are compared well, and if they are compared at all.
const PATCH_SPOTS: [(Comparison, usize); 2] = [(Comparison::Good, 30), (Comparison::Poor, 120)];
/// Of a unique patch, this share is compared, and less than this share is repeated.
const COMPARED_SHARE_MIN: f64 = 0.9;
const REPEATED_SHARE_MAX: f64 = 0.05;

/// A shift of the pose that fits the image too.
pub(super) struct Repeat {
    pub(super) shift: Vector3<f64>,
    /// Whether it recognizes so much that it compares well at any angle.
    pub(super) is_strong: bool,
}

/// How well a spot can be compared with the place that is one repeat away.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    Impossible,
    Poor,
    Good,
}

/// A keypoint that the pose recognizes as a landmark.
struct Spot {
    pixel: [f64; 2],
    /// The best of all repeats.
    comparison: Comparison,
    /// Whether any repeat recognizes the landmark or the keypoint.
    is_repeated: bool,
}

/// Whether `pose` recognizes a patch of the image that none of the `repeats` does.
pub(super) fn has_patch(
    sight: &Sight<'_>,
    grid: &KeypointGrid,
    pose: &Isometry3<f64>,
    repeats: &[Repeat],
) -> bool {
    let spots = spots(sight, grid, pose, repeats);
    PATCH_SPOTS.into_iter().any(|(needed, size)| {
        let centers = spots.iter().filter(|spot| !spot.is_repeated && needed <= spot.comparison);
        let is_unique = |center: &Spot| {
            let patch = nearest(&spots, center.pixel, size);
            let compared = patch.iter().filter(|spot| needed <= spot.comparison).count() as f64;
            let repeated = patch.iter().filter(|spot| spot.is_repeated).count() as f64;
            COMPARED_SHARE_MIN * size as f64 <= compared
                && repeated < REPEATED_SHARE_MAX * size as f64
        };
        size <= spots.len() && centers.take(CENTERS_MAX).any(is_unique)
    })
}

/// One spot for each recognized keypoint, in scattered order.
fn spots(
    sight: &Sight<'_>,
    grid: &KeypointGrid,
    pose: &Isometry3<f64>,
    repeats: &[Repeat],
) -> Vec<Spot> {
    let landmarks = Vec::from_iter(scattered(sight.map.len()).take(LANDMARKS_MAX));
    let recognized = |pose: &Isometry3<f64>| {
        let in_view = sight.project(pose, landmarks.iter().copied()).into_iter();
        in_view.filter_map(|seen| Some((seen, sight.keypoint_of(&seen, grid)?)))
    };
    let mut is_landmark_repeated = vec![false; sight.map.len()];
    let mut is_keypoint_repeated = vec![false; sight.query.features().len()];
    let repeated = repeats.iter().flat_map(|repeat| recognized(&shifted(pose, repeat.shift)));
    for ((landmark, _), keypoint) in repeated {
        (is_landmark_repeated[landmark], is_keypoint_repeated[keypoint]) = (true, true);
    }
    let mut is_taken = vec![false; sight.query.features().len()];
    let mut own = Vec::from_iter(recognized(pose));
    own.retain(|(_, keypoint)| !std::mem::replace(&mut is_taken[*keypoint], true));
    let places = sight.grid_of(own.iter().map(|((_, pixel), _)| *pixel), PLACE_RADIUS_SHARE);
    let cosine_min = ANGLE_DEG_MAX.to_radians().cos();
    let compare = |landmark: usize, repeat: &Repeat| {
        let position = sight.map.position(landmark);
        let pixel = sight.pixel(&shifted(pose, repeat.shift), position);
        let ray = position - pose.translation.vector;
        if pixel.and_then(|pixel| places.near(pixel).next()).is_none() {
            Comparison::Impossible
        } else if repeat.is_strong
            || cosine_min < ray.normalize().dot(&(ray + repeat.shift).normalize())
        {
            Comparison::Good
        } else {
            Comparison::Poor
        }
    };
    let spot = |((landmark, pixel), keypoint): (Projection, usize)| Spot {
        pixel,
        comparison: repeats
            .iter()
            .fold(Comparison::Impossible, |best, repeat| best.max(compare(landmark, repeat))),
        is_repeated: is_landmark_repeated[landmark] || is_keypoint_repeated[keypoint],
    };
    own.into_iter().map(spot).collect()
}

/// The `count` spots that are nearest to a pixel. There must be as many.
fn nearest(spots: &[Spot], [x, y]: [f64; 2], count: usize) -> Vec<&Spot> {
    let squared_px = |[u, v]: [f64; 2]| (u - x).powi(2) + (v - y).powi(2);
    let mut all = Vec::from_iter(spots.iter().map(|spot| (squared_px(spot.pixel), spot)));
    all.select_nth_unstable_by(count - 1, |a, b| a.0.total_cmp(&b.0));
    all[..count].iter().map(|(_, spot)| *spot).collect()
}
