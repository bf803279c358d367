//! Fits a pose to its inliers, and says how well they determine it.
//!
//! Levenberg-Marquardt on the pixel residuals under a Cauchy loss (Triggs et al., "Bundle
//! Adjustment: A Modern Synthesis", 2000). The nine unknowns: the shift of the camera's centre
//! and the rotation vector, both in the anchor's frame, then the intrinsics: the logarithm of the
//! focal scale and the shift of the principal point. The intrinsics have Gaussian priors, and are
//! held unless the camera is a guess. Gravity is a Gaussian prior on the tilt.

use nalgebra::{Matrix3, SMatrix, SVector, Vector3};

use super::{Pair, Pose, Problem, median};

type Vector9 = SVector<f64, 9>;
pub(crate) type Matrix9 = SMatrix<f64, 9, 9>;

/// The Cauchy scale in standard deviations of the noise: 95 % efficient if it is Gaussian.
const LOSS_SCALE: f64 = 3.0;
/// The noise is taken to be at least this share of the inlier threshold.
const NOISE_MIN: f64 = 0.025;
/// The median length of a standard normal vector in the plane: `sqrt(2 ln 2)`.
const MEDIAN_LENGTH: f64 = 1.177_41;
/// The focal length stays within this factor of the given one.
const FOCAL_SCALE_MAX: f64 = 8.0;
/// The share by which a restart changes the focal length.
const RESTART_STEP: f64 = 0.04;
const UPRIGHT_SIGMA_RAD: f64 = 0.002;
const POLISH_ROUNDS_MAX: usize = 4;
const POLISH_STEPS_MAX: usize = 20;

/// A pose with the pairs that agree with it.
pub(crate) struct Fit {
    pub(crate) pose: Pose,
    pub(crate) inliers: Vec<usize>,
    /// The standard deviation of an inlier along each image axis.
    pub(crate) noise_px: f64,
}

/// [`polish`], from a longer and a shorter focal length too if it is a guess.
///
/// A facade fits any focal length from a suitable distance. The few points before it decide, and
/// at a wrong focal length just those are no inliers.
pub(crate) fn polish_with_restarts(problem: &Problem<'_>, pose: Pose) -> Fit {
    let first = polish(problem, pose);
    if !problem.is_camera_guessed() || first.inliers.is_empty() {
        return first;
    }
    let pose = first.pose;
    let forward = pose.camera_from_anchor.transpose() * Vector3::z();
    let depth = |&at: &usize| forward.dot(&(problem.pairs[at].point - pose.centre));
    let depth = median(first.inliers.iter().map(depth).collect());
    let score = |fit: &Fit| problem.score(&fit.pose).0;
    [-RESTART_STEP, RESTART_STEP].into_iter().fold(first, |best, step| {
        let centre = pose.centre - forward * (step * depth);
        let focal_scale = pose.focal_scale * (1.0 + step);
        // With the intrinsics held, the rest settles before inliers are chosen.
        let (held, start) = (problem.with_fixed_camera(), Pose { centre, focal_scale, ..pose });
        let other = polish(problem, minimize(&held, &best.inliers, start, problem.threshold_px, 3));
        // By more than one inlier, so that rounding does not choose.
        if score(&other) > score(&best) + 1.0 { other } else { best }
    })
}

/// [`polish`] without the prior of gravity: what the image alone says.
pub(crate) fn free(problem: &Problem<'_>, pose: Pose) -> Fit {
    polish(&problem.with_gravity_sigma(f64::INFINITY), pose)
}

/// The best fit of the same inliers that agrees with gravity almost exactly.
pub(crate) fn upright(problem: &Problem<'_>, fit: &Fit) -> Fit {
    let held = problem.with_gravity_sigma(UPRIGHT_SIGMA_RAD);
    polish(&held, minimize(&held, &fit.inliers, fit.pose, held.threshold_px, POLISH_STEPS_MAX))
}

/// Chooses inliers, estimates their noise and fits them, until that changes nothing.
pub(crate) fn polish(problem: &Problem<'_>, mut pose: Pose) -> Fit {
    let mut inliers = problem.within(&pose, 1.0);
    let mut noise_px = noise(problem, &inliers, &pose);
    for _ in 0..POLISH_ROUNDS_MAX {
        pose = minimize(problem, &inliers, pose, noise_px, POLISH_STEPS_MAX);
        let (before, noise_before) = (inliers, noise_px);
        inliers = problem.within(&pose, 1.0);
        noise_px = noise(problem, &inliers, &pose);
        if inliers == before && noise_px > 0.9 * noise_before {
            break;
        }
    }
    Fit { pose, inliers, noise_px }
}

/// From the median residual, corrected for what the fit has absorbed.
fn noise(problem: &Problem<'_>, inliers: &[usize], pose: &Pose) -> f64 {
    let squared = median(inliers.iter().map(|&at| problem.squared_residual(pose, at)).collect());
    let equations = 2.0 * inliers.len() as f64;
    let correction = equations / (equations - unknowns(problem)).max(1.0);
    ((squared * correction).sqrt() / MEDIAN_LENGTH).max(NOISE_MIN * problem.threshold_px)
}

fn unknowns(problem: &Problem<'_>) -> f64 {
    if problem.is_camera_guessed() { 9.0 } else { 6.0 }
}

/// Lowers [`cost`] in at most `steps_max` steps.
pub(crate) fn minimize(
    problem: &Problem<'_>,
    pairs: &[usize],
    mut pose: Pose,
    noise_px: f64,
    steps_max: usize,
) -> Pose {
    let (mut current, mut damping) = (cost(problem, pairs, &pose, noise_px), 1e-7);
    for _ in 0..steps_max {
        let (information, gradient) = normal_equations(problem, pairs, &pose, noise_px);
        let better = (0..6).find_map(|_| {
            let mut damped = information;
            (0..9).for_each(|at| damped[(at, at)] *= 1.0 + damping);
            damping *= 30.0;
            let next = moved(&pose, &-damped.cholesky()?.solve(&gradient));
            let cost = cost(problem, pairs, &next, noise_px);
            (cost <= current + 1e-9).then_some((next, cost))
        });
        let Some((next, cost)) = better else { break };
        let gain = current - cost;
        (pose, current, damping) = (next, cost, damping / 300.0);
        // The cost is in variances, so this step was a few hundredths of a standard deviation.
        if gain < 1e-3 {
            break;
        }
    }
    pose
}

/// Twice the negative logarithm of the posterior, up to a constant.
pub(crate) fn cost(problem: &Problem<'_>, pairs: &[usize], pose: &Pose, noise_px: f64) -> f64 {
    let scale = (LOSS_SCALE * noise_px).powi(2);
    let loss = |&pair: &usize| (1.0 + problem.squared_residual(pose, pair).min(1e12) / scale).ln();
    LOSS_SCALE.powi(2) * pairs.iter().map(loss).sum::<f64>() + prior_cost(problem, pose)
}

fn prior_cost(problem: &Problem<'_>, pose: &Pose) -> f64 {
    let (information, offsets) = intrinsics_prior(problem, pose);
    let tilt = problem.gravity.map_or(0.0, |it| it.cost(pose));
    information.dot(&offsets.component_mul(&offsets)) + tilt
}

/// The priors' part of the normal equations.
fn prior(problem: &Problem<'_>, pose: &Pose) -> (Matrix9, Vector9) {
    let (diagonal, offsets) = intrinsics_prior(problem, pose);
    let mut information = Matrix9::from_diagonal(&diagonal);
    let mut gradient = diagonal.component_mul(&offsets);
    if let Some(gravity) = problem.gravity {
        let down = pose.camera_from_anchor.tr_mul(&gravity.in_camera);
        let (cross, weight) = (down.cross_matrix(), gravity.sigma_rad.powi(-2));
        information.fixed_view_mut::<3, 3>(3, 3).copy_from(&(cross.tr_mul(&cross) * weight));
        gradient.fixed_rows_mut::<3>(3).copy_from(&(gravity.in_map.cross(&down) * weight));
    }
    (information, gradient)
}

/// Each unknown's inverse prior variance, and its distance from the prior's mean.
fn intrinsics_prior(problem: &Problem<'_>, pose: &Pose) -> (Vector9, Vector9) {
    let intrinsics =
        |[focal, x, y]: [f64; 3]| Vector9::from([0.0, 0.0, 0.0, 0.0, 0.0, 0.0, focal, x, y]);
    if !problem.is_camera_guessed() {
        // No residual depends on held intrinsics, so any positive information keeps them in place.
        return (intrinsics([1.0; 3]), Vector9::zeros());
    }
    let (principal_px, [x, y]) = (problem.principal_sigma_px(), pose.principal_shift_px);
    let sigmas = [problem.focal_sigma.max(1e-6), principal_px, principal_px];
    (intrinsics(sigmas.map(|sigma| sigma.powi(-2))), intrinsics([pose.focal_scale.ln(), x, y]))
}

fn moved(pose: &Pose, step: &Vector9) -> Pose {
    // Cayley's formula: a rotation that agrees with the exponential to second order.
    let half = Vector3::new(step[3], step[4], step[5]) * -0.5;
    let cross = half.cross_matrix();
    let turn = Matrix3::identity() + (cross + cross * cross) * (2.0 / (1.0 + half.norm_squared()));
    Pose {
        camera_from_anchor: pose.camera_from_anchor * turn,
        centre: pose.centre + Vector3::new(step[0], step[1], step[2]),
        focal_scale: (pose.focal_scale * step[6].exp())
            .clamp(1.0 / FOCAL_SCALE_MAX, FOCAL_SCALE_MAX),
        principal_shift_px: [0, 1].map(|axis| pose.principal_shift_px[axis] + step[7 + axis]),
    }
}

/// One pair's residual and its derivatives along both image axes, in standard deviations and
/// times the root of the loss's weight.
struct Term {
    residuals: [f64; 2],
    rows: [Vector9; 2],
    weight: f64,
}

fn term(problem: &Problem<'_>, pair: usize, pose: &Pose, noise_px: f64) -> Option<Term> {
    let (camera, Pair { pixel, point }) = (problem.camera, &problem.pairs[pair]);
    let offset = point - pose.centre;
    let (given, gradients) = camera.project_with_gradients(&(pose.camera_from_anchor * offset))?;
    let at = pose.corrected(camera, given);
    let weight = 1.0 / (1.0 + super::squared_gap(at, *pixel) / (LOSS_SCALE * noise_px).powi(2));
    let factor = weight.sqrt() / noise_px;
    let anchor_from_camera = pose.camera_from_anchor.transpose();
    let row = |axis: usize| {
        let along = anchor_from_camera * gradients[axis] * (pose.focal_scale * factor);
        let turn = along.cross(&offset);
        let outward = (given[axis] - camera.principal_point_px()[axis]) * pose.focal_scale;
        let mut row = [-along.x, -along.y, -along.z, turn.x, turn.y, turn.z, 0.0, 0.0, 0.0];
        if problem.is_camera_guessed() {
            (row[6], row[7 + axis]) = (outward * factor, factor);
        }
        Vector9::from(row)
    };
    let residuals = [(at[0] - pixel[0]) * factor, (at[1] - pixel[1]) * factor];
    Some(Term { residuals, rows: [row(0), row(1)], weight })
}

/// Of the posterior: the pairs and the prior.
fn normal_equations(
    problem: &Problem<'_>,
    pairs: &[usize],
    pose: &Pose,
    noise_px: f64,
) -> (Matrix9, Vector9) {
    let terms = pairs.iter().filter_map(|&pair| term(problem, pair, pose, noise_px));
    let (information, gradient) =
        if problem.is_camera_guessed() { accumulate::<9>(terms) } else { accumulate::<6>(terms) };
    let (prior_information, prior_gradient) = prior(problem, pose);
    (information + prior_information, gradient + prior_gradient)
}

/// The terms' normal equations in the first `FREE` unknowns, and zeros in the others.
fn accumulate<const FREE: usize>(terms: impl Iterator<Item = Term>) -> (Matrix9, Vector9) {
    let (mut information, mut gradient) = ([[0.0; 9]; 9], [0.0; 9]);
    for term in terms {
        let [u, v]: [[f64; 9]; 2] = term.rows.map(Into::into);
        for (a, column) in information[..FREE].iter_mut().enumerate() {
            gradient[a] += u[a] * term.residuals[0] + v[a] * term.residuals[1];
            (0..FREE).for_each(|b| column[b] += u[a] * u[b] + v[a] * v[b]);
        }
    }
    (information.into(), gradient.into())
}

impl Fit {
    /// The covariance of the nine unknowns. `None` if the inliers do not determine them.
    pub(crate) fn covariance(&self, problem: &Problem<'_>) -> Option<Matrix9> {
        // The median is a rough estimate of the noise; the weighted mean is an efficient one.
        let (mut squares, mut weights) = (0.0, 0.0);
        for term in self.inliers.iter().filter_map(|&at| self.term(problem, at, self.noise_px)) {
            squares += term.residuals[0].powi(2) + term.residuals[1].powi(2);
            weights += term.weight;
        }
        let variance_factor = squares / (2.0 * weights - unknowns(problem)).max(1.0);
        let floor = (NOISE_MIN * problem.threshold_px / self.noise_px).powi(2);
        let (information, _) = normal_equations(problem, &self.inliers, &self.pose, self.noise_px);
        let (prior, _) = prior(problem, &self.pose);
        Some(((information - prior) / variance_factor.max(floor) + prior).cholesky()?.inverse())
    }

    /// A cautious covariance, once the `dropped` inliers of most leverage are left out.
    pub(crate) fn covariance_without_pivots(
        &self,
        problem: &Problem<'_>,
        dropped: usize,
    ) -> Option<Matrix9> {
        // A degenerate fit has small residuals, which say nothing for it.
        let noise_px = self.noise_px.max(problem.threshold_px / 4.0);
        let (mut information, _) = normal_equations(problem, &self.inliers, &self.pose, noise_px);
        let terms = self.inliers.iter().filter_map(|&at| self.term(problem, at, noise_px));
        let mut terms: Vec<Term> = terms.collect();
        for _ in 0..dropped {
            let covariance = information.cholesky()?.inverse();
            let leverage = |term: &Term| term.rows.iter().map(|r| r.dot(&(covariance * r))).sum();
            let leverages = terms.iter().map(leverage).enumerate();
            let (pivot, _) = leverages.max_by(|a: &(usize, f64), b| a.1.total_cmp(&b.1))?;
            for row in terms.swap_remove(pivot).rows {
                information -= Matrix9::from_fn(|a, b| row[a] * row[b]);
            }
        }
        Some(information.cholesky()?.inverse())
    }

    fn term(&self, problem: &Problem<'_>, pair: usize, noise_px: f64) -> Option<Term> {
        term(problem, pair, &self.pose, noise_px)
    }
}
