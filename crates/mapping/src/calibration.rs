//! Finds an error that all frames share: a pose that is not the camera's, or a wrong focal length.
//!
//! Refining the poses hides such an error and bends the map by it, so it is looked for first. One
//! offset between the camera and its stated pose, and one factor on the focal length, are fitted to
//! the epipolar errors by Gauss-Newton under a Cauchy loss. A tracker's own noise differs from frame
//! to frame, and is not explained by them. An error that they do not explain is told by its size.

use nalgebra::{Isometry3, SMatrix, SVector, Vector3};

use crate::numbers::median;
use crate::pairs::{Agreement, EVIDENCE_MIN, NOISE_PX_MIN, Pair};
use crate::view::View;

/// A rotation vector, a translation over the median baseline, and the logarithm of the focal factor.
type Unknowns = SVector<f64, 7>;

const MATCHES_MIN: usize = 100;
const MATCHES_MAX: usize = 1_500;
const STEPS: usize = 10;
/// The standard deviations of the unknowns. They hold what the motion leaves open.
const PRIOR_SIGMAS: [f64; 7] = [0.1, 0.1, 0.1, 0.3, 0.3, 0.3, 0.1];
/// The fit must leave at most this share of the median error. With few views it also explains much of
/// a tracker's noise, so there it must leave half of that, and find twice the error in the focal length.
const NOISE_SHARE_LEFT_MAX: f64 = 0.4;
const FEW_VIEWS: usize = 4;
/// Smaller errors are not told from a tracker's drift.
const ANGLE_DEG_MIN: f64 = 5.0;
const FOCAL_ERROR_MIN: f64 = 0.05;
/// Any matches fit a focal length near zero.
const FOCAL_FACTOR_MIN: f64 = 0.25;

/// Medians that no tracker reaches: of the matches' errors, of the turn by which refining corrects a pose,
/// and of its shift over the viewing distance. ARKit, a HoloLens and motion capture stay below a third.
const MISFIT_ERROR_DEG: f64 = 0.7;
const MISFIT_TURN_DEG: f64 = 1.5;
const MISFIT_SHIFT_SHARE: f64 = 0.04;

/// How the warnings begin that blame the poses or the intrinsics.
pub const MISPLACED: &str = "the anchor may be drawn in the wrong place";

/// An error that all frames share.
pub(crate) struct SharedError {
    /// What undoes it, and what to check: the text of a `MapError::WrongConvention`.
    pub(crate) remedy: &'static str,
    pub(crate) warning: String,
}

/// The error, if the frames fit each other far better with another camera.
pub(crate) fn check(views: &[View], pairs: &[Pair]) -> Option<SharedError> {
    let sample = Sample::new(views, pairs)?;
    let fitted = (0..STEPS).try_fold(Unknowns::zeros(), |at, _| sample.step(&at))?;
    let [given_px, left_px] = [Unknowns::zeros(), fitted].map(|at| noise_px(&sample.errors(&at)));
    let (angle_deg, factor) = (fitted.fixed_rows::<3>(0).norm().to_degrees(), fitted[6].exp());
    let caution = if views.len() <= FEW_VIEWS { 2.0 } else { 1.0 };
    if NOISE_SHARE_LEFT_MAX * given_px < caution * left_px || factor < FOCAL_FACTOR_MIN {
        return None;
    }
    let (remedy, size) = if caution * FOCAL_ERROR_MIN < factor.ln().abs() {
        let remedy = "another focal length: check that the intrinsics are scaled with the image";
        (remedy, format!("by a factor of {factor:.2}"))
    } else if ANGLE_DEG_MIN < angle_deg {
        let remedy = "every camera turned alike: give the pose of the camera itself, not the head's \
                      or the screen's, and check the principal point";
        (remedy, format!("by {angle_deg:.0} degrees"))
    } else {
        return None;
    };
    let warning = format!(
        "{MISPLACED}, because the poses fit the frames far better \
         with {remedy} (off {size}). If those are right, tracking was poor: capture again"
    );
    Some(SharedError { remedy, warning })
}

/// A warning if the poses as `given` fit the frames far worse than a tracker's do, whatever the cause.
/// `views` have the refined poses.
pub(crate) fn misfit(
    views: &[View],
    given: &[Isometry3<f64>],
    agreement: &Agreement,
    viewing_distance_m: f64,
) -> Option<String> {
    let moves = || views.iter().zip(given).map(|(view, given)| given.inv_mul(&view.pose));
    let turn_deg = median(moves().map(|it| it.rotation.angle().to_degrees()).collect())?;
    let shift_m = median(moves().map(|it| it.translation.vector.norm()).collect())?;
    let focal_px = median(views.iter().map(|view| view.focal_px).collect())?;
    let error_deg = (agreement.noise_px / focal_px).to_degrees();
    let is_misfit = EVIDENCE_MIN <= agreement.matches && MISFIT_ERROR_DEG < error_deg
        || MISFIT_TURN_DEG < turn_deg
        || MISFIT_SHIFT_SHARE * viewing_distance_m < shift_m;
    let moved =
        format!(", and refining moved them by {:.0} cm and {turn_deg:.1} degrees", 100.0 * shift_m);
    is_misfit.then(|| {
        format!(
            "{MISPLACED}, because the poses miss the frames by \
             {error_deg:.1} degrees{}, far more than a tracker errs. Check that the intrinsics are the \
             color image's, the order of the quaternion, the axes, and that each pose is of its frame",
            if 0.0 < shift_m { moved.as_str() } else { "" }
        )
    })
}

fn noise_px(errors: &[f64]) -> f64 {
    median(errors.iter().map(|error| error.abs()).collect()).unwrap_or(0.0).max(NOISE_PX_MIN)
}

/// Some matches of every pair.
struct Sample<'a> {
    views: &'a [View],
    /// Two views, and a keypoint of each.
    matches: Vec<([usize; 2], [usize; 2])>,
    baseline_m: f64,
}

impl<'a> Sample<'a> {
    fn new(views: &'a [View], pairs: &[Pair]) -> Option<Self> {
        let baseline =
            |pair: &Pair| (views[pair.photos[0]].centre() - views[pair.photos[1]].centre()).norm();
        let moved = || pairs.iter().filter(|pair| 0.0 < baseline(pair));
        // The more distinct half of a pair's matches has few wrong ones.
        let surest = moved().flat_map(|pair| {
            pair.matches[..pair.matches.len() / 2].iter().map(|ends| (pair.photos, *ends))
        });
        let all: Vec<_> = surest.collect();
        let matches = all.iter().step_by(all.len().div_ceil(MATCHES_MAX).max(1)).copied().collect();
        let baseline_m = median(moved().map(baseline).collect())?;
        (MATCHES_MIN <= all.len()).then_some(Self { views, matches, baseline_m })
    }

    /// The signed distance of each match from its epipolar plane, in the detector's pixels.
    fn errors(&self, at: &Unknowns) -> Vec<f64> {
        let shift = at.fixed_rows::<3>(3) * self.baseline_m;
        let (offset, factor) = (Isometry3::new(shift, at.fixed_rows::<3>(0).into()), at[6].exp());
        let poses: Vec<_> = self.views.iter().map(|view| view.pose * offset).collect();
        let error = |&(photos, keypoints): &([usize; 2], [usize; 2])| {
            let [a, b] = [0, 1].map(|end| {
                let bearing = self.views[photos[end]].bearings[keypoints[end]];
                let bearing = Vector3::new(bearing.x, bearing.y, bearing.z * factor);
                poses[photos[end]].rotation * bearing.normalize()
            });
            let along = poses[photos[1]].translation.vector - poses[photos[0]].translation.vector;
            let spread = along.cross(&a).norm().hypot(along.cross(&b).norm());
            let focal_px = self.views[photos[0]].focal_px * factor;
            focal_px * along.dot(&a.cross(&b)) / spread.max(f64::MIN_POSITIVE)
        };
        self.matches.iter().map(error).collect()
    }

    fn step(&self, at: &Unknowns) -> Option<Unknowns> {
        const DELTA: f64 = 1e-6;
        let errors = self.errors(at);
        let moved: [_; 7] = std::array::from_fn(|i| self.errors(&(at + Unknowns::ith(i, DELTA))));
        let prior = Unknowns::from(PRIOR_SIGMAS).map(|sigma| sigma.powi(-2));
        let (mut information, mut gradient) =
            (SMatrix::<f64, 7, 7>::from_diagonal(&prior), prior.component_mul(at));
        let scale_px = 2.0 * noise_px(&errors);
        for (row, error) in errors.iter().enumerate() {
            let slope = Unknowns::from_fn(|i, _| (moved[i][row] - error) / DELTA);
            let weight = 1.0 / (scale_px.powi(2) + error.powi(2));
            information += slope * slope.transpose() * weight;
            gradient += slope * (error * weight);
        }
        Some(at - information.cholesky()?.solve(&gradient))
    }
}
