//! Finds the shifts by which the image repeats what a pose has recognized.
//!
//! A map that was hosted from close by holds one tile of a wallpaper, so it has no repeats of its
//! own. But its inliers appear a second time in the image, all moved by one shift in the scene.

use nalgebra::{Matrix3, Vector3};

use crate::pose::squared_gap;
use crate::random::Random;
use crate::{Camera, Localization, PreparedMap, Query};

const SAMPLE_MAX: usize = 192;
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

/// The shifts of the map with the most votes, in meters. Votes agree within `radius_px`.
pub(super) fn find(
    query: &Query,
    map: &PreparedMap,
    camera: &Camera,
    found: &Localization,
    radius_px: f64,
) -> Vec<Vector3<f64>> {
    let mut votes = votes(query, map, camera, found, radius_px);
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
    radius_px: f64,
) -> Vec<Vote> {
    let (pose, mapped) = (&found.anchor_from_camera, map.index().targets());
    let sample = || found.inliers.iter().step_by(found.inliers.len().div_ceil(SAMPLE_MAX).max(1));
    let pixel = |keypoint: usize| query.features().keypoints()[keypoint].map(f64::from);
    let rows = mapped.select(sample().map(|(_, landmark)| *landmark));
    let vote = |(&(inlier, landmark), nearest): (&(usize, usize), [usize; 2])| {
        let is_copy = |other: &usize| {
            (2.0 * radius_px).powi(2) < squared_gap(pixel(*other), pixel(inlier))
                && query.descriptors().unlikeness(*other, mapped, landmark) < 1.0
        };
        let ray = pose * camera.unproject(pixel(nearest.into_iter().find(is_copy)?))?;
        Some(Vote { landmark: map.position(landmark) - pose.translation.vector, ray })
    };
    sample().zip(query.index().neighbors(&rows)).filter_map(vote).collect()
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
