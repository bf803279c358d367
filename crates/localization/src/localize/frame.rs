//! Finds the mistakes that an app makes when it puts an image, its intrinsics and its pose together.
//!
//! Such a frame still fits the map, with hundreds of inliers, and the anchor would be drawn in the
//! wrong place. So its parts are compared with each other.

use nalgebra::{Rotation3, Vector3};

use super::{Miss, Rejection, verify};
use crate::camera::Camera;
use crate::pose::refine::{self, Fit};
use crate::pose::{Problem, median};
use crate::query::Query;

/// A tracker knows gravity to about a degree, so a tracked frame gets this share of the limit.
pub(super) const TRACKED_GRAVITY_SHARE: f64 = 0.5;
/// Gravity is a prior on the tilt, whose standard deviation is this share of the limit.
pub(super) const GRAVITY_SIGMA_SHARE: f64 = 0.2;
/// A pose that gravity holds upright must keep this share of the inliers of a free one.
const UPRIGHT_INLIER_SHARE_MIN: f64 = 0.8;
/// The distance of a device's principal point from the center, over the image's longer side, at most.
const PRINCIPAL_OFFSET_MAX: f64 = 0.08;
/// Gravity is tilted by up to this much by the angle between a headset and its camera.
const HEAD_TILT_DEG_MAX: f64 = 20.0;
/// A focal length is wrong if a free one moves the camera by this share of the viewing distance, and
/// either leaves at most this share of the noise or gains this factor of support.
const FOCAL_SHIFT_MIN: f64 = 0.05;
const FOCAL_NOISE_SHARE_MAX: f64 = 0.7;
const FOCAL_SUPPORT_GAIN_MIN: f64 = 1.3;
/// With less support a free focal length fits the noise.
const FOCAL_SUPPORT_MIN: usize = 30;
const FOCAL_PAIRS_MAX: usize = 256;

/// A mistake in a frame's intrinsics or pose. The texts are for the developer of an app.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameFault {
    /// The principal point is far from the center.
    #[error(
        "the principal point ({:.0}, {:.0}) is far from the center of the {} x {} image: the \
         intrinsics are those of another resolution or of the GPU texture, or cx and cy are \
         swapped. Scale the intrinsics with the image",
        pixel[0], pixel[1], size[0], size[1]
    )]
    PrincipalPoint {
        /// As given.
        pixel: [f64; 2],
        /// The image's width and height.
        size: [u32; 2],
    },
    /// The image fits the map far better with another focal length.
    #[error(
        "the image fits a focal length of {fitted_px:.0} pixels, not the stated {stated_px:.0}: the \
         intrinsics are those of another resolution, zoom or camera. Scale them with the image"
    )]
    FocalLength {
        /// As given.
        stated_px: f64,
        /// Refined with the pose.
        fitted_px: f64,
    },
    /// The pose is the placeholder of an AR session.
    #[error(
        "the pose is exactly the origin, as in an AR session that does not track yet: send frames \
         only while the session is tracking"
    )]
    NotTracking,
    /// The pose is turned about the camera's axis.
    #[error(
        "the pose is turned by {turn_deg} degrees against the image, as the screen's orientation \
         turns it: give the sensor's pose, or tell the SDK the screen's orientation"
    )]
    ScreenOrientation {
        /// 90 or 180.
        turn_deg: u32,
    },
    /// The pose is tilted a little.
    #[error(
        "the frame, or the map's frames, may have the head's pose or that of another moment: give \
         the pose of the camera itself, at the image's time"
    )]
    OtherPose,
    /// The image's mirror image fits the map far better.
    #[error(
        "the image is mirrored, or its rows are reversed: send the top row first. `readPixels` and \
         Unity's textures begin with the bottom row"
    )]
    Mirrored,
}

/// The tests of a tracked frame that need no map. A photo without a tracked pose passes: it may be
/// cropped.
///
/// # Errors
/// [`FrameFault::PrincipalPoint`], [`FrameFault::NotTracking`].
pub fn check_tracked_frame(query: &Query) -> Result<(), FrameFault> {
    let Some(pose) = query.tracking_from_camera() else { return Ok(()) };
    // The identity of ARKit, ARCore, WebXR and Unity looks along -z, in any screen orientation.
    let is_level = (pose * Vector3::z() + Vector3::z()).norm() < 1e-6;
    if is_level && pose.translation.vector == Vector3::zeros() {
        return Err(FrameFault::NotTracking);
    }
    check_principal_point(query.camera())
}

/// Whether the principal point is near the center, as in any image that is not cropped.
///
/// # Errors
/// [`FrameFault::PrincipalPoint`].
pub fn check_principal_point(camera: &Camera) -> Result<(), FrameFault> {
    let (pixel, size) = (camera.principal_point_px(), [camera.width(), camera.height()]);
    let [x, y] = [0, 1].map(|axis| pixel[axis] - f64::from(size[axis]) / 2.0);
    if PRINCIPAL_OFFSET_MAX * f64::from(size[0].max(size[1])) < x.hypot(y) {
        return Err(FrameFault::PrincipalPoint { pixel, size });
    }
    Ok(())
}

/// Refuses a pose that contradicts gravity by more than this share of the problem's limit.
pub(super) fn check_gravity(problem: &Problem<'_>, fit: &Fit, share: f64) -> Result<(), Miss> {
    let Some(gravity) = problem.gravity else { return Ok(()) };
    let limit_deg = share * gravity.cosine_min.acos().to_degrees();
    let seen = fit.pose.camera_from_anchor * gravity.in_map;
    let error_deg = |turn_deg: f64| {
        let turn = Rotation3::from_axis_angle(&Vector3::z_axis(), turn_deg.to_radians());
        seen.angle(&(turn * gravity.in_camera)).to_degrees()
    };
    let angle_deg = error_deg(0.0);
    if angle_deg <= limit_deg {
        return Ok(());
    }
    let explains = |turn_deg: &i32| error_deg((*turn_deg).into()) < limit_deg.min(angle_deg / 3.0);
    let fault = match [90, -90, 180].into_iter().find(explains) {
        Some(turn_deg) => Some(FrameFault::ScreenOrientation { turn_deg: turn_deg.unsigned_abs() }),
        None => (angle_deg < HEAD_TILT_DEG_MAX).then_some(FrameFault::OtherPose),
    };
    Err(Miss::new(Rejection::Gravity { inliers: fit.inliers.len(), angle_deg }, fault))
}

/// Refuses a pose that the prior has drawn towards gravity, if the image fits a tilted one far better.
pub(super) fn check_free_tilt(problem: &Problem<'_>, fit: &Fit, share: f64) -> Result<(), Miss> {
    if problem.gravity.is_none() {
        return Ok(());
    }
    let free = refine::free(problem, fit.pose);
    let Err(miss) = check_gravity(problem, &free, share) else { return Ok(()) };
    let upright = refine::upright(problem, fit).inliers.len() as f64;
    if upright < UPRIGHT_INLIER_SHARE_MIN * free.inliers.len() as f64 { Err(miss) } else { Ok(()) }
}

/// Refuses a pose if a calibrated camera's focal length is plainly not the image's. A flat scene that
/// is seen head-on fits any focal length, and passes.
pub(super) fn check_focal_length(problem: &Problem<'_>, fit: &Fit) -> Result<(), Miss> {
    if problem.is_camera_guessed() {
        return Ok(());
    }
    let step = problem.pairs.len().div_ceil(FOCAL_PAIRS_MAX).max(1);
    let held = Problem { pairs: problem.pairs.iter().step_by(step).copied().collect(), ..*problem };
    let free =
        Problem { pairs: held.pairs.clone(), focal_sigma: Query::FOCAL_SIGMA_UNKNOWN, ..held };
    let given = refine::polish(&held, fit.pose);
    let near = free.within(&fit.pose, 3.0);
    let start = refine::minimize(&free, &near, fit.pose, free.threshold_px / 2.0, 10);
    let fitted = refine::polish(&free, start);
    let distance = |&at: &usize| (problem.pairs[at].point - fit.pose.centre).norm();
    let distance_m = median(fit.inliers.iter().map(distance).collect());
    let shift = (fitted.pose.centre - fit.pose.centre).norm() / distance_m;
    let [before, after] = [&given, &fitted].map(|fit| verify::support(&held, fit));
    let fits_better = fitted.noise_px < FOCAL_NOISE_SHARE_MAX * given.noise_px
        && 9 * before <= 10 * after
        || FOCAL_SUPPORT_GAIN_MIN * (before as f64) < after as f64;
    if shift < FOCAL_SHIFT_MIN || after < FOCAL_SUPPORT_MIN || !fits_better {
        return Ok(());
    }
    let stated_px = problem.camera.focal_length_px();
    let rival_inliers = problem.within(&fitted.pose, 1.0).len();
    let rejection = Rejection::Ambiguous {
        inliers: fit.inliers.len(),
        rival_inliers,
        distance_m: shift * distance_m,
        angle_deg: fitted.pose.angle_to(&fit.pose).to_degrees(),
    };
    let fitted_px = fitted.pose.focal_scale * stated_px;
    Err(Miss::new(rejection, Some(FrameFault::FocalLength { stated_px, fitted_px })))
}
