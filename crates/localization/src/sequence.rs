//! Solves an anchor's pose in a tracking frame from the matches of several frames.
//!
//! On a walk, few frames have enough matches by themselves. So each [`step`] solves a frame's matches
//! together with the inliers of the last best pose, however weak that was, and returns the inliers for
//! the next one. The same solution is a second opinion on the pose of the single frame.
//!
//! Invariants: equal arguments give an equal result. Work is bounded, whatever the earlier rays are.
//!
//! Not here: matching (`matching`), and how rays travel from one frame to the next (the crate `device`).

mod problem;
mod search;
mod refine;
mod checks;
#[cfg(test)]
mod tests;

use nalgebra::{Isometry3, Vector3};

pub(crate) use self::problem::place_side_m;
use self::problem::{Pose, Problem};
use crate::{Candidate, Doubt, Localization, Match, Query, trust};

/// Rays that one step takes and returns, at most.
pub const RAYS_MAX: usize = 128;
/// Older rays are ignored, because tracking drifts.
pub const RAY_AGE_S_MAX: f64 = 30.0;
/// Places that a trusted pose needs. A place is a small cube of the map, so a patch counts once.
pub const PLACES_MIN: usize = 25;
/// Places that the frames of an unrelated room reach.
pub const CHANCE_PLACES: usize = 5;
/// Inliers in the newest frame that a trusted pose needs.
pub const NEW_INLIERS_MIN: usize = 3;

/// A pose with this many places is refined from other headings too.
const TURNED_PLACES_MIN: usize = 12;
/// The single frame's pose is kept within this angle, and this share of the anchor's distance: it has
/// no drift, and is fitted to all of its inliers.
const AGREEMENT_DEG: f64 = 1.5;
const AGREEMENT_SHARE: f64 = 0.02;

/// A match as a line of sight in the tracking frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ray {
    /// The time of its frame in seconds.
    pub time_s: f64,
    /// The camera's position in meters.
    pub origin: Vector3<f64>,
    /// Towards the landmark; of any length.
    pub direction: Vector3<f64>,
    /// The landmark's index in the map.
    pub landmark: usize,
}

/// What a frame and the earlier rays say about one map.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Step {
    /// A pose that is safe to show, also with the anchor out of view. Its inliers are the newest frame's.
    pub trusted: Option<Localization>,
    /// Why the single frame's pose must not be trusted, whatever [`Trust`](crate::Trust) says. Without
    /// such a pose, it is [`Doubt::LookAlike`] if the pose of all frames has failed only that test.
    pub doubt: Option<Doubt>,
    /// The best pose's inliers, the oldest first. Give them to the next step unless a pose was trusted:
    /// results must be independent to confirm each other.
    pub rays: Vec<Ray>,
    /// The places that agree on the best pose.
    pub places: usize,
}

/// Solves a frame at `time_s` together with `earlier` rays. `None` unless the frame is tracked and
/// calibrated, and both it and the map have gravity.
///
/// * `matches`: the frame's, surest first, as in [`Findings::matches`](crate::Findings::matches).
/// * `single`: the pose that the frame has by itself, if any.
///
/// Matches and rays with an invalid index, number or time are ignored.
pub fn step(
    query: &Query,
    candidate: Candidate<'_>,
    matches: &[Match],
    single: Option<&Localization>,
    earlier: &[Ray],
    time_s: f64,
) -> Option<Step> {
    let problem = Problem::new(query, candidate, matches, earlier, time_s)?;
    let pairs = &problem.pairs[..];
    let single = single.map(|found| (found, problem.pose_of(&found.anchor_from_camera)));
    let mut poses = Vec::from_iter(search::best_pose(pairs));
    poses.extend(single.iter().map(|(_, pose)| refine::refine(pairs, pose.transform)));
    let Some(first) = best_of(&poses) else { return Some(Step::default()) };
    if TURNED_PLACES_MIN <= first.places {
        poses.extend(refine::from_other_headings(pairs, first));
    }
    let best = best_of(&poses)?;
    let trusted = checks::trusted_covariance(&problem, best, &poses).map(|covariance| {
        let agreeing = single.iter().find(|(_, pose)| agree(pose, &best.transform));
        agreeing.map_or_else(|| problem.describe(best, &covariance), |(found, _)| (*found).clone())
    });
    // The repeats of a flat pattern are also triangulated with each other, which gives it false depth.
    let mut trusted = trusted.filter(|found| !trust::has_repeat(query, candidate.map, found));
    let refused = trusted.take_if(|found| !trust::recognizes_enough(query, candidate.map, found));
    let doubt = match single {
        Some((found, pose)) => checks::doubt(&problem, found, &pose, &poses),
        None => refused.map(|_| Doubt::LookAlike),
    };
    let mut rays = Vec::from_iter(best.inliers(pairs).map(|pair| pair.ray));
    rays.drain(..rays.len().saturating_sub(RAYS_MAX));
    Some(Step { trusted, doubt, rays, places: best.places })
}

/// The pose with the most places; of equal ones, the first.
fn best_of(poses: &[Pose]) -> Option<&Pose> {
    poses.iter().rev().max_by_key(|pose| pose.places)
}

fn agree(pose: &Pose, other: &Isometry3<f64>) -> bool {
    let between = pose.transform.inv_mul(other);
    between.rotation.angle().to_degrees() < AGREEMENT_DEG
        && between.translation.vector.norm() < AGREEMENT_SHARE * pose.distance_m()
}
