//! Estimates a camera's pose from pixels and the points that they may show.
//!
//! Not here: where the pairs come from (`matching`), whether to believe a pose (`localize`).

mod p3p;
pub(crate) mod ransac;
pub(crate) mod refine;
mod upright;

use nalgebra::{Matrix3, Vector3};

use crate::camera::Camera;

/// The standard deviation of a guessed principal point along each axis, over the image's longer
/// side. Lenses are mounted, and moved by stabilizers, to within about this much of the centre.
const PRINCIPAL_SIGMA: f64 = 0.01;
/// The inlier threshold is about this many standard deviations of a keypoint.
const THRESHOLD_SIGMAS: f64 = 4.0;

/// Where a camera is in the anchor's frame, and how its intrinsics differ from the given ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pose {
    pub(crate) camera_from_anchor: Matrix3<f64>,
    pub(crate) centre: Vector3<f64>,
    pub(crate) focal_scale: f64,
    pub(crate) principal_shift_px: [f64; 2],
}

/// A pixel and the point that it may show.
#[derive(Clone, Copy)]
pub(crate) struct Pair {
    pub(crate) pixel: [f64; 2],
    pub(crate) point: Vector3<f64>,
}

/// Gravity as two unit vectors that a pose must bring together.
#[derive(Clone, Copy)]
pub(crate) struct GravityPrior {
    pub(crate) in_camera: Vector3<f64>,
    pub(crate) in_map: Vector3<f64>,
    pub(crate) cosine_min: f64,
    /// The standard deviation with which refining draws the two together. Infinite leaves the pose free.
    pub(crate) sigma_rad: f64,
}

/// The pairs, most trusted first, and what else is known.
pub(crate) struct Problem<'a> {
    pub(crate) camera: &'a Camera,
    pub(crate) pairs: Vec<Pair>,
    /// An inlier's residual, at most.
    pub(crate) threshold_px: f64,
    /// The standard deviation of the logarithm of [`Pose::focal_scale`]. 0 fixes the scale and the
    /// principal point.
    pub(crate) focal_sigma: f64,
    pub(crate) gravity: Option<GravityPrior>,
}

impl Pose {
    pub(crate) fn project(&self, camera: &Camera, point: &Vector3<f64>) -> Option<[f64; 2]> {
        let pixel = camera.project(&(self.camera_from_anchor * (point - self.centre)))?;
        Some(self.corrected(camera, pixel))
    }

    /// Where a pixel of the given camera lies with this pose's intrinsics.
    fn corrected(&self, camera: &Camera, pixel: [f64; 2]) -> [f64; 2] {
        let [x, y] = zoom(camera, pixel, self.focal_scale);
        [x + self.principal_shift_px[0], y + self.principal_shift_px[1]]
    }

    /// The angle of the rotation between two poses, in radians.
    pub(crate) fn angle_to(&self, other: &Self) -> f64 {
        let trace = self.camera_from_anchor.dot(&other.camera_from_anchor);
        ((trace - 1.0) / 2.0).clamp(-1.0, 1.0).acos()
    }
}

impl GravityPrior {
    pub(crate) fn cosine(&self, pose: &Pose) -> f64 {
        self.in_camera.dot(&(pose.camera_from_anchor * self.in_map))
    }

    /// The squared tilt, in standard deviations.
    fn cost(&self, pose: &Pose) -> f64 {
        2.0 * (1.0 - self.cosine(pose)) / self.sigma_rad.powi(2)
    }
}

impl Problem<'_> {
    /// Whether the focal length and the principal point are refined with the pose.
    pub(crate) fn is_camera_guessed(&self) -> bool {
        self.focal_sigma > 0.0
    }

    fn principal_sigma_px(&self) -> f64 {
        PRINCIPAL_SIGMA * f64::from(self.camera.width().max(self.camera.height()))
    }

    /// In square pixels; infinite if the point is not in front of the camera.
    pub(crate) fn squared_residual(&self, pose: &Pose, pair: usize) -> f64 {
        let Pair { pixel, point } = &self.pairs[pair];
        pose.project(self.camera, point).map_or(f64::INFINITY, |at| squared_gap(at, *pixel))
    }

    /// The pairs whose residual is below `thresholds` times the threshold.
    pub(crate) fn within(&self, pose: &Pose, thresholds: f64) -> Vec<usize> {
        let limit = (thresholds * self.threshold_px).powi(2);
        (0..self.pairs.len()).filter(|&pair| self.squared_residual(pose, pair) < limit).collect()
    }

    /// An inlier adds between 1, without a residual, and 0, at the threshold. A tilt against gravity
    /// subtracts. Also the number of inliers.
    pub(crate) fn score(&self, pose: &Pose) -> (f64, usize) {
        let limit = self.threshold_px.powi(2);
        let residuals = (0..self.pairs.len()).map(|pair| self.squared_residual(pose, pair));
        let inliers = residuals.filter(|&residual| residual < limit);
        let tilt = self.gravity.map_or(0.0, |it| it.cost(pose) / THRESHOLD_SIGMAS.powi(2));
        inliers.fold((-tilt, 0), |(sum, count), residual| (sum + 1.0 - residual / limit, count + 1))
    }

    fn with_fixed_camera(&self) -> Self {
        Self { pairs: self.pairs.clone(), focal_sigma: 0.0, ..*self }
    }

    /// The same with another [`GravityPrior::sigma_rad`].
    fn with_gravity_sigma(&self, sigma_rad: f64) -> Self {
        let gravity = self.gravity.map(|it| GravityPrior { sigma_rad, ..it });
        Self { pairs: self.pairs.clone(), gravity, ..*self }
    }

    pub(crate) fn agrees_with_gravity(&self, pose: &Pose) -> bool {
        self.gravity.is_none_or(|gravity| gravity.cosine(pose) >= gravity.cosine_min)
    }
}

pub(crate) fn squared_gap(a: [f64; 2], b: [f64; 2]) -> f64 {
    (a[0] - b[0]).powi(2) + (a[1] - b[1]).powi(2)
}

/// The upper median; NaN of nothing.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    let middle = values.len() / 2;
    if values.is_empty() {
        f64::NAN
    } else {
        *values.select_nth_unstable_by(middle, f64::total_cmp).1
    }
}

/// Where a pixel moves when the focal length is multiplied by `scale`.
fn zoom(camera: &Camera, pixel: [f64; 2], scale: f64) -> [f64; 2] {
    let [x, y] = camera.principal_point_px();
    [x + scale * (pixel[0] - x), y + scale * (pixel[1] - y)]
}
