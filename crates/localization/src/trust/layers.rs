//! Finds poses that rest on repeats which were triangulated with each other.
//!
//! Such landmarks float in layers before and behind the pattern, and no shift of the pose fits them all.
//! But a real surface hides what is behind it, so neighbors in its image differ in distance only at its edge.

use super::Sight;
use crate::Localization;
use crate::random::scattered;

const SAMPLE_MAX: usize = 64;
/// Two landmarks are on different surfaces if one is this many times as far away.
const DISTANCE_RATIO_MIN: f64 = 1.2;

/// Whether most inliers are on another surface than the inlier that is nearest in the image.
pub(super) fn are_mixed(sight: &Sight<'_>, found: &Localization) -> bool {
    let (inliers, keypoints) = (&found.inliers, sight.query.features().keypoints());
    let center = found.anchor_from_camera.translation.vector;
    let distance_m = |landmark: usize| (sight.map.position(landmark) - center).norm();
    let is_at_edge = |at: &usize| {
        let (keypoint, landmark) = inliers[*at];
        let [x, y] = keypoints[keypoint];
        let squared_px = |[u, v]: [f32; 2]| (u - x).powi(2) + (v - y).powi(2);
        let all = inliers.iter().map(|&(other, landmark)| (squared_px(keypoints[other]), landmark));
        // One pixel can have several keypoints.
        let nearest = all.filter(|it| 0.0 < it.0).min_by(|a, b| a.0.total_cmp(&b.0));
        nearest.is_some_and(|(_, neighbor)| {
            let (own_m, other_m) = (distance_m(landmark), distance_m(neighbor));
            DISTANCE_RATIO_MIN * own_m.min(other_m) < own_m.max(other_m)
        })
    };
    let count = inliers.len().min(SAMPLE_MAX);
    count < 2 * scattered(inliers.len()).take(count).filter(is_at_edge).count()
}
