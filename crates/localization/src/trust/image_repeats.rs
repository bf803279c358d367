//! Finds the shifts by which the image repeats what a pose has recognized.
//!
//! A map that was hosted from close by holds one tile of a wallpaper, so it has no repeats of its
//! own. But its landmarks appear a second time among the keypoints that are no inliers, all moved by
//! one shift in the scene.

use nalgebra::{Matrix3, Vector3};

use crate::matching::{DescriptorIndex, Match};
use crate::random::Random;
use crate::{Camera, Localization, PreparedMap, Query};

const RATIO_MAX: f32 = 0.9;
/// The surest matches vote.
const VOTES_MAX: usize = 128;
/// Pairs of votes from which a shift is computed.
const ROUNDS: usize = 256;
const VOTES_MIN: usize = 5;
const REPEATS_MAX: usize = 4;

/// A landmark, and the ray to another keypoint that looks like it. Both start at the camera, and are
/// along the anchor's axes.
struct Vote {
    landmark: Vector3<f64>,
    ray: Vector3<f64>,
}

/// The shifts of the map with the most votes, in meters. The landmarks of `sample` vote, and agree
/// within `radius_px`.
pub(super) fn find(
    query: &Query,
    map: &PreparedMap,
    camera: &Camera,
    found: &Localization,
    sample: &[usize],
    radius_px: f64,
) -> Vec<Vector3<f64>> {
    let mut votes = votes(query, map, camera, found, sample, radius_px);
    let cosine_min = (radius_px / camera.focal_length_px()).cos();
    let agrees = |vote: &Vote, shift: &Vector3<f64>| {
        let to = vote.landmark + shift;
        cosine_min * to.norm() < to.dot(&vote.ray)
    };
    let (mut repeats, mut random) = (Vec::new(), Random::new(0));
    while repeats.len() < REPEATS_MAX && VOTES_MIN <= votes.len() {
        let mut draw = || &votes[random.below(votes.len())];
        let shifts = (0..ROUNDS).filter_map(|_| fit([draw(), draw()].into_iter()));
        let counted = shifts.map(|it| (votes.iter().filter(|vote| agrees(vote, &it)).count(), it));
        let Some((VOTES_MIN.., shift)) = counted.max_by_key(|(count, _)| *count) else { break };
        repeats.extend(fit(votes.iter().filter(|vote| agrees(vote, &shift))));
        votes.retain(|vote| !agrees(vote, &shift));
    }
    repeats
}

fn votes(
    query: &Query,
    map: &PreparedMap,
    camera: &Camera,
    found: &Localization,
    sample: &[usize],
    radius_px: f64,
) -> Vec<Vote> {
    let (pose, keypoints) = (&found.anchor_from_camera, query.features().keypoints());
    let mut is_inlier = vec![false; keypoints.len()];
    found.inliers.iter().for_each(|(keypoint, _)| is_inlier[*keypoint] = true);
    let others = Vec::from_iter((0..keypoints.len()).filter(|keypoint| !is_inlier[*keypoint]));
    let index = DescriptorIndex::of(query.descriptors().select(others.iter().copied()));
    let rows = map.index().targets().select(sample.iter().copied());
    // Here the landmarks are the probes.
    let matches = index.matches_until(&rows, RATIO_MAX, &|| false).unwrap_or_default();
    let cosine_max = (2.0 * radius_px / camera.focal_length_px()).cos();
    let vote = |m: Match| {
        let ray = pose * camera.unproject(keypoints[others[m.target]].map(f64::from))?;
        let landmark = map.position(sample[m.keypoint]) - pose.translation.vector;
        (landmark.dot(&ray) < cosine_max * landmark.norm()).then_some(Vote { landmark, ray })
    };
    matches.into_iter().filter_map(vote).take(VOTES_MAX).collect()
}

/// The shift that brings the landmarks nearest to their rays.
fn fit<'a>(votes: impl Iterator<Item = &'a Vote>) -> Option<Vector3<f64>> {
    let (mut matrix, mut vector) = (Matrix3::zeros(), Vector3::zeros());
    for Vote { landmark, ray } in votes {
        let across = Matrix3::identity() - ray * ray.transpose();
        matrix += across;
        vector -= across * landmark;
    }
    Some(matrix.try_inverse()? * vector).filter(|shift| shift.norm().is_finite())
}
