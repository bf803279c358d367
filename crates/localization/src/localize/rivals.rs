//! Looks for other explanations of a photo: a pose for the remaining matches, another pose for the
//! same matches, and the twin pose of a flat scene.

use nalgebra::{Matrix3, Vector3};

use super::{Attempt, Rejection, verify};
use crate::pose::ransac::{self, Effort};
use crate::pose::refine::{self, Fit};
use crate::pose::{Pose, Problem};
use crate::random::Random;

/// A rival with this share of the best pose's support makes both doubtful.
const RIVAL_SHARE: f64 = 2.0 / 3.0;
/// Pairs within this many thresholds of the best pose are its near misses, not a rival's support.
const NEAR_MISS: f64 = 3.0;
/// Of the search for a rival. Most searches find none, and so run to their end.
pub(super) const RIVAL_CONFIDENCE: f64 = 0.99;
/// A pose with less support is compared with those that are turned this far from it.
const TURNED_SUPPORT_MAX: usize = 100;
const TURNED_ANGLE_DEG_MIN: f64 = 10.0;
/// The twin must be this much costlier: a likelihood ratio of 1,000.
const TWIN_COST_MARGIN: f64 = 13.8;
/// A twin that converges to within this angle is the pose itself.
const TWIN_ANGLE_DEG_MIN: f64 = 5.0;
const TWIN_PAIRS_MAX: usize = 128;

/// The better of `fit` and the best pose of the matches that it leaves, unless they are about
/// equally good, as when a photo shows two copies of what the map has once.
pub(super) fn best_of_other_matches(
    attempt: &Attempt<'_>,
    problem: &Problem<'_>,
    fit: Fit,
    random: &mut Random,
) -> Result<Fit, Rejection> {
    let support = verify::support(problem, &fit);
    let limit = (NEAR_MISS * problem.threshold_px).powi(2);
    let far =
        (0..problem.pairs.len()).filter(|&at| problem.squared_residual(&fit.pose, at) >= limit);
    let rest = Problem { pairs: far.map(|at| problem.pairs[at]).collect(), ..*problem };
    let effort = Effort { confidence: RIVAL_CONFIDENCE, ..attempt.effort(doubting(support)) };
    let Some(pose) = ransac::search(&rest, effort, random)?.best else { return Ok(fit) };
    let rival = refine::polish(&rest, pose);
    let rival_support = verify::support(&rest, &rival);
    // A far stronger rival against gravity takes the place of the fit, and is refused for that.
    let is_ruled_out = !problem.agrees_with_gravity(&rival.pose)
        && rival_support < verify::CONTRARY_FACTOR * support;
    if is_ruled_out || rival_support < doubting(support).max(verify::beyond_chance(&rest, &rival)) {
        return Ok(fit);
    }
    if support < doubting(rival_support) {
        return Ok(refine::polish(problem, rival.pose));
    }
    Err(ambiguous(&fit, &rival.pose, rival.inliers.len()))
}

/// A small patch whose depths are noisy fits several poses, tens of degrees apart, with mostly the same
/// inliers. The search ends at the first of them.
pub(super) fn check_turned_pose(
    attempt: &Attempt<'_>,
    problem: &Problem<'_>,
    fit: &Fit,
    random: &mut Random,
) -> Result<(), Rejection> {
    let support = verify::support(problem, fit);
    if TURNED_SUPPORT_MAX <= support {
        return Ok(());
    }
    let inliers_min = doubting(support).max(attempt.config.inliers_min);
    let admits = |pose: &Pose| {
        TURNED_ANGLE_DEG_MIN < pose.angle_to(&fit.pose).to_degrees() && (attempt.admits)(pose)
    };
    let effort =
        Effort { confidence: RIVAL_CONFIDENCE, admits: &admits, ..attempt.effort(inliers_min) };
    let searched = ransac::search(problem, effort, random)?.best;
    let searched = searched.map(|pose| refine::polish(problem, pose).pose);
    let upright = problem.gravity.map(|_| refine::upright(problem, fit).pose);
    for rival in searched.into_iter().chain(upright).filter(admits) {
        let (score, inliers) = problem.score(&rival);
        if inliers_min <= inliers && RIVAL_SHARE * problem.score(&fit.pose).0 <= score {
            return Err(ambiguous(fit, &rival, inliers));
        }
    }
    Ok(())
}

/// The support from which a rival casts doubt on a pose with `support`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "at most `support`")]
fn doubting(support: usize) -> usize {
    (support as f64 * RIVAL_SHARE).ceil() as usize
}

/// A small flat scene looks the same when its normal is reflected in the line of sight
/// (Schweighofer and Pinz, "Robust Pose Estimation from a Planar Target", TPAMI 28(12), 2006).
pub(super) fn check_planar_twin(problem: &Problem<'_>, fit: &Fit) -> Result<(), Rejection> {
    let step = fit.inliers.len().div_ceil(TWIN_PAIRS_MAX).max(1);
    let pairs: Vec<usize> = fit.inliers.iter().copied().step_by(step).collect();
    let points = || pairs.iter().map(|&at| problem.pairs[at].point);
    let middle = points().sum::<Vector3<f64>>() / pairs.len() as f64;
    let scatter: Matrix3<f64> = points().map(|at| outer(&(at - middle))).sum();
    let Some(normal) = flattest_direction(&scatter) else { return Ok(()) };
    let seen = fit.pose.camera_from_anchor * (middle - fit.pose.centre);
    let reflection = |unit: Vector3<f64>| Matrix3::identity() - outer(&unit) * 2.0;
    let camera_from_anchor =
        reflection(seen.normalize()) * fit.pose.camera_from_anchor * reflection(normal);
    let centre = middle - camera_from_anchor.transpose() * seen;
    let twin = Pose { camera_from_anchor, centre, ..fit.pose };
    let twin = refine::minimize(problem, &pairs, twin, fit.noise_px, 10);
    let cost = |pose: &Pose| refine::cost(problem, &fit.inliers, pose, fit.noise_px);
    if twin.angle_to(&fit.pose).to_degrees() > TWIN_ANGLE_DEG_MIN
        && problem.agrees_with_gravity(&twin)
        && cost(&twin) < cost(&fit.pose) + TWIN_COST_MARGIN
    {
        return Err(ambiguous(fit, &twin, problem.within(&twin, 1.0).len()));
    }
    Ok(())
}

fn outer(vector: &Vector3<f64>) -> Matrix3<f64> {
    Matrix3::from_columns(&[vector * vector.x, vector * vector.y, vector * vector.z])
}

/// The eigenvector of the least eigenvalue, by inverse iteration from each axis.
fn flattest_direction(scatter: &Matrix3<f64>) -> Option<Vector3<f64>> {
    let inverse = (scatter / scatter.trace() + Matrix3::identity() * 1e-9).try_inverse()?;
    let power = inverse * inverse * inverse * inverse;
    let columns = power.data.0.map(Vector3::from).into_iter();
    columns.max_by(|a, b| a.norm().total_cmp(&b.norm())).map(|column| column.normalize())
}

fn ambiguous(fit: &Fit, rival: &Pose, rival_inliers: usize) -> Rejection {
    Rejection::Ambiguous {
        inliers: fit.inliers.len(),
        rival_inliers,
        distance_m: (rival.centre - fit.pose.centre).norm(),
        angle_deg: rival.angle_to(&fit.pose).to_degrees(),
    }
}
