//! Tests of one pose by itself: whether chance explains it, whether it is physically possible,
//! how well it is determined, and whether the rest of the photo agrees.
//!
//! Not here: whether another pose fits as well (`rivals`).

use std::f64::consts::PI;

use super::{Attempt, LocalizeConfig, Miss, Rejection, frame};
use crate::matching::Match;
use crate::pose::refine::{self, Fit, Matrix9};
use crate::pose::{Pose, Problem, median, squared_gap};
use crate::prepared_map::PreparedMap;

/// Poses that chance alone may give in one search, at most.
const FALSE_ALARMS_MAX: f64 = 1e-3;
/// A pose that contradicts gravity outweighs one that does not with this many times its inliers.
pub(super) const CONTRARY_FACTOR: usize = 3;
/// Inliers around which the density of keypoints is measured, at most.
const DENSITY_SAMPLE_MAX: usize = 32;
/// The density is measured within this many thresholds.
const DENSITY_RADIUS: f64 = 4.0;
/// A pose must be determined without this many inliers, which may be accidents.
const PIVOTS: usize = 2;
/// Cells along each side of the image, for coverage.
const GRID: usize = 8;
/// Descriptors are not expected to match more than 60 degrees from where they were taken.
const EXPECTED_COSINE_MIN: f64 = 0.5;

/// The fit, if enough separate inliers support it.
///
/// `contrary` is the best pose that contradicts gravity. If that has far more inliers, the stated
/// gravity is wrong, and the fit is an accident of a symmetric pattern.
pub(super) fn check_support(
    problem: &Problem<'_>,
    fit: Option<Fit>,
    contrary: Option<(usize, Pose)>,
    inliers_min: usize,
) -> Result<Fit, Miss> {
    let inliers = fit.as_ref().map_or(0, |fit| support(problem, fit));
    let needed = fit.as_ref().map_or(0, |fit| beyond_chance(problem, fit)).max(inliers_min);
    let fit = fit.filter(|_| inliers >= needed);
    let outweighing = fit.as_ref().map_or(needed, |fit| CONTRARY_FACTOR * fit.inliers.len());
    if let Some((_, pose)) = contrary.filter(|(inliers, _)| outweighing <= *inliers) {
        frame::check_gravity(problem, &refine::free(problem, pose), 1.0)?;
    }
    let too_few = Rejection::TooFewInliers { matches: problem.pairs.len(), inliers, needed };
    Ok(fit.ok_or(too_few)?)
}

/// The number of inliers at separate places. Detectors report one corner at several scales and
/// orientations, and those match or fail together.
#[expect(clippy::cast_possible_truncation, reason = "pixels are far within the range")]
pub(super) fn support(problem: &Problem<'_>, fit: &Fit) -> usize {
    let cell = |at: f64| (at / problem.threshold_px).floor() as i32;
    let mut cells: Vec<[i32; 2]> =
        fit.inliers.iter().map(|&at| problem.pairs[at].pixel.map(cell)).collect();
    cells.sort_unstable();
    cells.dedup();
    cells.len()
}

/// The fewest inliers that wrong matches would not give by chance.
///
/// The number of false alarms of `k` inliers among `n` pairs is the number of hypotheses times
/// `C(n - s, k - s) α^(k - s)`, with `s` pairs to a sample and `α` the chance that a wrong pair
/// is an inlier (Moisan and Stival, IJCV 57(3), 2004). Keypoints come in clumps, so `α` is
/// measured around the inliers.
pub(super) fn beyond_chance(problem: &Problem<'_>, fit: &Fit) -> usize {
    let (pairs, camera) = (&problem.pairs, problem.camera);
    let n = pairs.len() as f64;
    let area = f64::from(camera.width()) * f64::from(camera.height());
    let reach = (DENSITY_RADIUS * problem.threshold_px).powi(2);
    let sample = fit.inliers.iter().step_by(fit.inliers.len().div_ceil(DENSITY_SAMPLE_MAX).max(1));
    let neighbours = |&at: &usize| {
        pairs.iter().filter(|other| squared_gap(other.pixel, pairs[at].pixel) < reach).count() - 1
    };
    let near = sample.clone().map(neighbours).sum::<usize>() as f64 / sample.len().max(1) as f64;
    let alpha = (near / n / DENSITY_RADIUS.powi(2)).max(PI * problem.threshold_px.powi(2) / area);
    let sample_size = if problem.is_camera_guessed() { 5 } else { 3 };
    let choices = |k: usize| ((n - k as f64) / (k + 1) as f64).ln();
    let mut log_alarms = 4_f64.ln() + (0..sample_size).map(choices).sum::<f64>();
    for k in sample_size..pairs.len() {
        log_alarms += ((n - k as f64) / (k + 1 - sample_size) as f64 * alpha).ln();
        if log_alarms < FALSE_ALARMS_MAX.ln() {
            return k + 1;
        }
    }
    pairs.len() + 1
}

/// A mirrored photo of a flat scene is an exact view of it from behind.
pub(super) fn check_view_directions(
    map: &PreparedMap,
    matches: &[Match],
    fit: &Fit,
) -> Result<(), Rejection> {
    let cosine = |&at: &usize| map.view_cosine(matches[at].target, &fit.pose.centre);
    let known: Vec<f64> = fit.inliers.iter().filter_map(cosine).collect();
    let behind = known.iter().filter(|&&cosine| cosine < 0.0).count();
    if behind > PIVOTS && 2 * behind > known.len() {
        return Err(Rejection::SeenFromBehind { inliers: fit.inliers.len(), behind });
    }
    Ok(())
}

/// The covariance, if it is small enough even without the inliers that contribute most: points on
/// a line and one accident determine a pose that is wrong.
pub(super) fn check_precision(
    problem: &Problem<'_>,
    fit: &Fit,
    config: &LocalizeConfig,
) -> Result<Matrix9, Rejection> {
    let cautious = fit.covariance_without_pivots(problem, PIVOTS);
    let sigma = |first: usize| {
        cautious
            .map_or(f64::INFINITY, |c| (first..first + 3).map(|a| c[(a, a)]).sum::<f64>().sqrt())
    };
    let (position_sigma_m, rotation_sigma_deg) = (sigma(0), sigma(3).to_degrees());
    let distance = |&at: &usize| (problem.pairs[at].point - fit.pose.centre).norm();
    let distance_m = median(fit.inliers.iter().map(distance).collect());
    let precise = position_sigma_m <= config.position_sigma_share_max * distance_m
        && rotation_sigma_deg <= config.rotation_sigma_deg_max;
    let inliers = fit.inliers.len();
    let covariance = fit.covariance(problem).filter(|_| precise);
    covariance.ok_or(Rejection::Imprecise { inliers, position_sigma_m, rotation_sigma_deg })
}

/// A right pose finds inliers wherever the map and the photo both have features; a look-alike
/// finds them only on the part that is alike.
///
/// A cell of the image offers as many chances as it has keypoints or expected landmarks, whichever
/// are fewer. Coverage is the number of cells with an inlier over the number that as many inliers
/// would reach if they fell on these chances at random. So it does not depend on how many there are.
pub(super) fn check_coverage(
    attempt: &Attempt<'_>,
    problem: &Problem<'_>,
    fit: &Fit,
) -> Result<(), Rejection> {
    let (map, camera, pose) = (attempt.map, problem.camera, &fit.pose);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    let histogram = |pixels: &mut dyn Iterator<Item = [f64; 2]>| {
        let part =
            |at: f64, side: u32| ((at / f64::from(side) * GRID as f64) as usize).min(GRID - 1);
        let mut cells = [0.0_f64; GRID * GRID];
        pixels.for_each(|[x, y]| {
            cells[part(y, camera.height()) * GRID + part(x, camera.width())] += 1.0;
        });
        cells
    };
    let facing =
        |&at: &usize| map.view_cosine(at, &pose.centre).is_none_or(|c| c > EXPECTED_COSINE_MIN);
    let projected =
        (0..map.len()).filter(facing).filter_map(|at| pose.project(camera, &map.position(at)));
    let landmarks = histogram(&mut projected.filter(|&pixel| camera.contains(pixel)));
    let keypoints = attempt.query.features().keypoints().iter();
    let keypoints = histogram(&mut keypoints.map(|pixel| pixel.map(f64::from)));
    let inliers = histogram(&mut fit.inliers.iter().map(|&at| problem.pairs[at].pixel));
    let chances: [f64; GRID * GRID] =
        std::array::from_fn(|cell| landmarks[cell].min(keypoints[cell]).max(inliers[cell]));
    let rate = support(problem, fit) as f64 / chances.iter().sum::<f64>();
    let expected: f64 = chances.iter().map(|&chances| 1.0 - (1.0 - rate).powf(chances)).sum();
    let coverage = inliers.iter().filter(|&&count| count > 0.0).count() as f64 / expected;
    if coverage < attempt.config.coverage_min {
        return Err(Rejection::LookAlike { inliers: fit.inliers.len(), coverage });
    }
    Ok(())
}
