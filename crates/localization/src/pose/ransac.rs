//! Searches for the pose that the most pairs agree with.
//!
//! Samples of three come first from the most trusted pairs (Chum and Matas, "Matching with
//! PROSAC", CVPR 2005). A hypothesis with more inliers than any before is optimized locally
//! (Lebeda, Matas and Chum, "Fixing the Locally Optimized RANSAC", BMVC 2012) and then scored by
//! its truncated squared residuals (Torr and Zisserman, "MLESAC", CVIU 78(1), 2000).
//! Counting ends early when a hypothesis is unlikely to reach the best (Capel, "An Effective
//! Bail-out Test for RANSAC Consensus Scoring", BMVC 2005).
//!
//! With gravity, the first two pairs of each sample give hypotheses too: two pairs are right far more
//! often than three. If the focal length is a rough guess, the rounds take turns among several.

use nalgebra::Vector3;

use super::{Pair, Pose, Problem, median, p3p, refine, upright, zoom};
use crate::random::{Random, scattered};

const ROUNDS_MIN: usize = 24;
/// The first sample is drawn from at least this many pairs.
const POOL_MIN: usize = 8;
/// Neighbouring focal lengths differ by this factor; local optimization bridges half of it.
const FOCAL_STEP: f64 = 1.25;
/// Focal lengths are tried up to this many standard deviations, and this many steps, away.
const FOCAL_SIGMAS: f64 = 2.5;
const FOCAL_STEPS_MAX: i32 = 6;
/// Local optimization fits the pairs within these multiples of the threshold, in turn.
const LOCAL_THRESHOLDS: [f64; 3] = [3.0, 2.0, 1.0];
const LOCAL_PAIRS_MAX: usize = 64;
/// In this many first rounds a hypothesis that contradicts gravity is counted, to explain a failure.
const CONTRARY_ROUNDS: usize = 64;
/// Pairs that are counted between two bail-out tests.
const COUNT_BATCH: usize = 128;
/// Counting ends this many standard deviations below the count that is wanted.
const BAIL_OUT_SIGMAS: f32 = 2.5;
const ROUNDS_PER_STOP_CHECK: usize = 256;

/// How long to search.
#[derive(Clone, Copy)]
pub(crate) struct Effort<'a> {
    /// A pose with fewer inliers is of no use, so no rounds are spent on finding one.
    pub(crate) inliers_min: usize,
    /// The search takes at most as many rounds as it would among this many pairs.
    pub(crate) pairs_counted_max: usize,
    pub(crate) confidence: f64,
    pub(crate) rounds_max: usize,
    /// Other poses are passed over.
    pub(crate) admits: &'a dyn Fn(&Pose) -> bool,
    pub(crate) should_stop: &'a dyn Fn() -> bool,
}

/// The search was ended by `should_stop`.
pub(crate) struct Stopped;

#[derive(Default)]
pub(crate) struct Found {
    pub(crate) best: Option<Pose>,
    /// The best hypothesis seen that contradicts gravity, with its number of inliers.
    pub(crate) contrary: Option<(usize, Pose)>,
}

pub(crate) fn search(
    problem: &Problem<'_>,
    effort: Effort<'_>,
    random: &mut Random,
) -> Result<Found, Stopped> {
    let (count, mut found) = (problem.pairs.len(), Found::default());
    if count < effort.inliers_min.max(4) {
        return Ok(found);
    }
    let points = Points::new(problem);
    let mut views: Vec<View> = focal_scales(problem).map(|s| View::new(problem, s)).collect();
    let turns = views.len();
    let at_most =
        rounds(effort.inliers_min, count.min(effort.pairs_counted_max), effort.confidence);
    let rounds_for = |inliers: usize| {
        let rounds = rounds(inliers.max(effort.inliers_min), count, effort.confidence).min(at_most);
        rounds.max(ROUNDS_MIN).saturating_mul(turns).min(effort.rounds_max)
    };
    let (mut needed, mut best_score, mut poses) = (rounds_for(0), 0.0, Vec::new());
    for round in 0.. {
        if round >= needed {
            break;
        }
        if round % ROUNDS_PER_STOP_CHECK == 0 && (effort.should_stop)() {
            return Err(Stopped);
        }
        let view = &mut views[round % turns];
        let sample = draw(pool(round, needed, count), random);
        view.solve(problem, sample, &mut poses);
        for pose in poses.drain(..).filter(|pose| (effort.admits)(pose)) {
            if !problem.agrees_with_gravity(&pose) {
                let inliers =
                    if round < CONTRARY_ROUNDS { view.count(&points, &pose, 0) } else { 0 };
                if inliers > found.contrary.map_or(0, |(most, _)| most) {
                    found.contrary = Some((inliers, pose));
                }
                continue;
            }
            // Before it is optimized, a right hypothesis has only some of its inliers.
            let inliers = view.count(&points, &pose, view.inliers_most.max(effort.inliers_min / 2));
            if inliers <= view.inliers_most {
                continue;
            }
            let optimized = optimize(problem, pose);
            if !(effort.admits)(&optimized) {
                continue;
            }
            view.inliers_most = inliers;
            for pose in [pose, optimized] {
                let (score, inliers) = problem.score(&pose);
                if score > best_score && problem.agrees_with_gravity(&pose) {
                    (best_score, found.best, needed) = (score, Some(pose), rounds_for(inliers));
                }
            }
        }
    }
    Ok(found)
}

/// The rounds after which a sample of three inliers has been drawn with `confidence`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
fn rounds(inliers: usize, pairs: usize, confidence: f64) -> usize {
    let share = |drawn: usize| inliers.saturating_sub(drawn) as f64 / (pairs - drawn) as f64;
    let clean = (share(0) * share(1) * share(2)).clamp(1e-12, 1.0);
    ((1.0 - confidence).ln() / (-clean).ln_1p()).ceil() as usize
}

/// PROSAC's growth function, paced to reach all pairs after half of the rounds.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "at most `pairs`")]
fn pool(round: usize, rounds: usize, pairs: usize) -> usize {
    let share = (2.0 * round as f64 / rounds as f64).min(1.0).cbrt();
    ((share * pairs as f64) as usize).max(POOL_MIN).min(pairs)
}

/// Three different numbers below `pool`.
fn draw(pool: usize, random: &mut Random) -> [usize; 3] {
    let (a, mut b, mut c) = (random.below(pool), random.below(pool - 1), random.below(pool - 2));
    b += usize::from(b >= a);
    c += usize::from(c >= a.min(b));
    c += usize::from(c >= a.max(b));
    [a, b, c]
}

/// The likeliest first.
fn focal_scales(problem: &Problem<'_>) -> impl Iterator<Item = f64> {
    let reach = FOCAL_SIGMAS * problem.focal_sigma / FOCAL_STEP.ln();
    let steps = (1..=FOCAL_STEPS_MAX).take_while(move |&step| f64::from(step) <= reach + 0.25);
    std::iter::once(0).chain(steps.flat_map(|step| [-step, step])).map(|step| FOCAL_STEP.powi(step))
}

fn optimize(problem: &Problem<'_>, mut pose: Pose) -> Pose {
    for thresholds in LOCAL_THRESHOLDS {
        let near = problem.within(&pose, thresholds);
        let step = near.len().div_ceil(LOCAL_PAIRS_MAX).max(1);
        let some: Vec<usize> = near.into_iter().step_by(step).collect();
        let noise_px = thresholds * problem.threshold_px / 4.0;
        pose = refine::minimize(problem, &some, pose, noise_px, 3);
    }
    pose
}

/// The points by coordinate, in single precision around their median, for vector instructions.
/// Like a view's plane they are in [`scattered`] order, so that the first are a fair sample.
struct Points {
    origin: Vector3<f64>,
    axes: [Vec<f32>; 3],
}

impl Points {
    fn new(problem: &Problem<'_>) -> Self {
        let order = || scattered(problem.pairs.len());
        let along = |axis: usize| order().map(move |at| problem.pairs[at].point[axis]);
        let origin = Vector3::from([0, 1, 2].map(|axis| median(along(axis).collect())));
        let axes = [0, 1, 2].map(|axis| along(axis).map(|at| narrow(at - origin[axis])).collect());
        Self { origin, axes }
    }
}

/// The pixels without distortion, at one focal length.
struct View {
    focal_scale: f64,
    /// NaN for a pixel that has none, which then is in no solution and is no inlier.
    rays: Vec<Vector3<f64>>,
    /// On the plane `z = 1`: x, y, and the squared threshold there.
    plane: [Vec<f32>; 3],
    inliers_most: usize,
}

impl View {
    fn new(problem: &Problem<'_>, focal_scale: f64) -> Self {
        let camera = problem.camera;
        let ray = |pair: &Pair| camera.unproject(zoom(camera, pair.pixel, 1.0 / focal_scale));
        let rays = problem.pairs.iter().map(|pair| ray(pair).unwrap_or(Vector3::repeat(f64::NAN)));
        let rays: Vec<Vector3<f64>> = rays.collect();
        let mut plane = [Vec::new(), Vec::new(), Vec::new()];
        for ray in scattered(rays.len()).map(|at| rays[at]) {
            let at = ray / ray.z;
            let pixels_per_area = camera
                .project_with_gradients(&at)
                .map_or(f64::NAN, |(_, [u, v])| (u.x * v.y - u.y * v.x).abs());
            let limit = (problem.threshold_px / focal_scale).powi(2) / pixels_per_area;
            plane.iter_mut().zip([at.x, at.y, limit]).for_each(|(all, one)| all.push(narrow(one)));
        }
        Self { focal_scale, rays, plane, inliers_most: 3 }
    }

    /// Appends the hypotheses of a sample.
    fn solve(&self, problem: &Problem<'_>, sample: [usize; 3], poses: &mut Vec<Pose>) {
        let rays = sample.map(|pair| self.rays[pair]);
        let points = sample.map(|pair| problem.pairs[pair].point);
        p3p::solve(&rays, &points, self.focal_scale, poses);
        if let Some(gravity) = &problem.gravity {
            let (rays, points) = ([rays[0], rays[1]], [points[0], points[1]]);
            upright::solve(rays, points, gravity, self.focal_scale, poses);
        }
    }

    /// The number of inliers, but for the curvature of the distortion. Too low if it is far
    /// from `wanted`.
    fn count<'a>(&'a self, points: &'a Points, pose: &Pose, wanted: usize) -> usize {
        let shift = pose.camera_from_anchor * (points.origin - pose.centre);
        let [right, down, forward] = [0, 1, 2].map(|row| {
            let turn = |column: usize| pose.camera_from_anchor[(row, column)];
            [turn(0), turn(1), turn(2), shift[row]].map(narrow)
        });
        let (total, mut inliers) = (self.rays.len(), 0_u32);
        for start in (0..total).step_by(COUNT_BATCH) {
            let count = COUNT_BATCH.min(total - start);
            let batch = |axis: &'a Vec<f32>| &axis[start..][..count];
            let (xs, ys, zs) =
                (batch(&points.axes[0]), batch(&points.axes[1]), batch(&points.axes[2]));
            let (us, vs, limits) =
                (batch(&self.plane[0]), batch(&self.plane[1]), batch(&self.plane[2]));
            for at in 0..count {
                let along =
                    |row: [f32; 4]| row[0] * xs[at] + row[1] * ys[at] + row[2] * zs[at] + row[3];
                let depth = along(forward);
                let (u, v) = (along(right) - us[at] * depth, along(down) - vs[at] * depth);
                let inlier = u * u + v * v < limits[at] * depth * depth.abs();
                inliers = inliers.wrapping_add(u32::from(inlier));
            }
            let expected = (wanted * (start + count)) as f32 / total as f32;
            if (inliers as f32) < expected - BAIL_OUT_SIGMAS * expected.sqrt() {
                break;
            }
        }
        inliers as usize
    }
}

#[expect(clippy::cast_possible_truncation, reason = "counting inliers needs no more precision")]
fn narrow(value: f64) -> f32 {
    value as f32
}
