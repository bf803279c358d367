//! Refines noisy poses by bundle adjustment, each held near the pose that the model gave it.
//!
//! The priors fix origin, orientation and scale, so the map stays in the model's frame: what moves
//! is each camera against its neighbours. Gauss-Newton with a Cauchy loss; the landmarks are
//! eliminated, and the cameras' system is solved by conjugate gradients without being formed
//! (Agarwal et al., "Bundle Adjustment in the Large", ECCV 2010). A step is linear in the photos.

use nalgebra::{
    Isometry3, Matrix3, Matrix3x6, Matrix6, Matrix6x3, UnitQuaternion, Vector3, Vector6,
};

use crate::landmark::Landmark;
use crate::numbers::median;
use crate::view::View;

const STEPS: i32 = 6;
const SOLVER_ITERATIONS_MAX: usize = 100;
/// The loss narrows from the poses' noise to this.
const LOSS_SCALE_PX_MIN: f64 = 1.0;
/// Moving a camera by its noise costs as much as an error of this size at one keypoint.
const PRIOR_PX: f64 = 2.0;

/// The normal equations of one step. A camera's unknowns are a rotation vector and a translation,
/// both in the anchor's frame.
struct System {
    /// Each camera's own block.
    cameras: Vec<Matrix6<f64>>,
    /// The right-hand side, with the landmarks eliminated.
    descent: Vec<Vector6<f64>>,
    points: Vec<PointBlock>,
}

struct PointBlock {
    inverse: Matrix3<f64>,
    descent: Vector3<f64>,
    /// The blocks between this landmark and each photo that sees it.
    links: Vec<(usize, Matrix6x3<f64>)>,
}

/// `given` are the model's poses, and `noise_px` is the median epipolar error under them.
pub(crate) fn refine_poses(
    views: &mut [View],
    landmarks: &[&Landmark],
    given: &[Isometry3<f64>],
    noise_px: f64,
) {
    let depth = |l: &&Landmark| (l.position - views[l.observations[0].photo].centre()).norm();
    let Some(depth) = median(landmarks.iter().map(depth).collect()) else { return };
    let mut positions: Vec<_> = landmarks.iter().map(|landmark| landmark.position).collect();
    for step in 0..STEPS {
        let mut system = System::of_priors(views, given, depth, noise_px);
        let loss_scale_px = (2.0 * noise_px * 0.5_f64.powi(step)).max(LOSS_SCALE_PX_MIN);
        for (landmark, position) in landmarks.iter().zip(&positions) {
            system.add(views, landmark, position, loss_scale_px);
        }
        let moves = system.solve();
        if !moves.iter().flatten().all(|value| value.is_finite()) {
            return;
        }
        for (position, point) in positions.iter_mut().zip(&system.points) {
            *position += point.inverse * (point.descent - point.pull(&moves));
        }
        for (view, change) in views.iter_mut().zip(&moves) {
            let turn = UnitQuaternion::from_scaled_axis(change.fixed_rows::<3>(0));
            view.pose.rotation = turn * view.pose.rotation;
            view.pose.translation.vector += change.fixed_rows::<3>(3);
        }
    }
}

impl PointBlock {
    fn pull(&self, moves: &[Vector6<f64>]) -> Vector3<f64> {
        self.links.iter().map(|(photo, link)| link.tr_mul(&moves[*photo])).sum()
    }
}

impl System {
    fn of_priors(views: &[View], given: &[Isometry3<f64>], depth: f64, noise_px: f64) -> Self {
        let prior = |(view, given): (&View, &Isometry3<f64>)| {
            let per_rad = (PRIOR_PX * view.focal_px / noise_px).powi(2);
            let weights =
                Vector6::from_fn(|i, _| per_rad / if i < 3 { 1.0 } else { depth * depth });
            let turn = (given.rotation * view.pose.rotation.inverse()).scaled_axis();
            let shift = given.translation.vector - view.centre();
            let back = Vector6::new(turn.x, turn.y, turn.z, shift.x, shift.y, shift.z);
            (Matrix6::from_diagonal(&weights), weights.component_mul(&back))
        };
        let (cameras, descent) = views.iter().zip(given).map(prior).unzip();
        Self { cameras, descent, points: Vec::new() }
    }

    /// The residual is the direction to the landmark minus the keypoint's ray, in pixels.
    fn add(&mut self, views: &[View], landmark: &Landmark, at: &Vector3<f64>, loss_scale_px: f64) {
        let (mut block, mut descent, mut links) = (Matrix3::zeros(), Vector3::zeros(), Vec::new());
        for seen in &landmark.observations {
            let view = &views[seen.photo];
            let (offset, ray) = (at - view.centre(), view.ray(seen.keypoint));
            let direction = offset.normalize();
            let error_px = (direction - ray).norm() * view.focal_px;
            let scale = view.focal_px / 1.0_f64.hypot(error_px / loss_scale_px);
            let residual = (direction - ray) * scale;
            let across = Matrix3::identity() - direction * direction.transpose();
            let by_point = across * (scale / offset.norm());
            let mut by_camera = Matrix3x6::zeros();
            by_camera.fixed_columns_mut::<3>(0).copy_from(&(ray.cross_matrix() * scale));
            by_camera.fixed_columns_mut::<3>(3).copy_from(&-by_point);
            self.cameras[seen.photo] += by_camera.tr_mul(&by_camera);
            self.descent[seen.photo] -= by_camera.tr_mul(&residual);
            block += by_point.tr_mul(&by_point);
            descent -= by_point.tr_mul(&residual);
            links.push((seen.photo, by_camera.tr_mul(&by_point)));
        }
        // Damped, so that a landmark whose rays have become parallel does not fly away.
        block += Matrix3::identity() * (1e-6 * block.trace());
        let inverse = block.try_inverse().unwrap_or_default();
        for (photo, link) in &links {
            self.descent[*photo] -= link * (inverse * descent);
        }
        self.points.push(PointBlock { inverse, descent, links });
    }

    /// The Schur complement times `moves`.
    fn apply(&self, moves: &[Vector6<f64>]) -> Vec<Vector6<f64>> {
        let mut result: Vec<_> = self.cameras.iter().zip(moves).map(|(own, x)| own * x).collect();
        for point in &self.points {
            let follows = point.inverse * point.pull(moves);
            point.links.iter().for_each(|(photo, link)| result[*photo] -= link * follows);
        }
        result
    }

    /// Conjugate gradients, preconditioned by the cameras' own blocks.
    fn solve(&self) -> Vec<Vector6<f64>> {
        type Vectors<'a> = &'a [Vector6<f64>];
        let inverses: Vec<_> =
            self.cameras.iter().map(|own| own.try_inverse().unwrap_or_default()).collect();
        let precondition = |x: Vectors<'_>| -> Vec<_> {
            inverses.iter().zip(x).map(|(inverse, x)| inverse * x).collect()
        };
        let dot = |a: Vectors<'_>, b: Vectors<'_>| a.iter().zip(b).map(|(a, b)| a.dot(b)).sum();
        let plus = |a: Vectors<'_>, times: f64, b: Vectors<'_>| -> Vec<_> {
            a.iter().zip(b).map(|(a, b)| a + b * times).collect()
        };
        let (mut moves, mut left) = (vec![Vector6::zeros(); inverses.len()], self.descent.clone());
        let mut direction = precondition(&left);
        let mut size: f64 = dot(&left, &direction);
        let small_enough = 1e-8 * size;
        for _ in 0..SOLVER_ITERATIONS_MAX {
            if size <= small_enough {
                break;
            }
            let image = self.apply(&direction);
            let length = size / dot(&direction, &image);
            (moves, left) = (plus(&moves, length, &direction), plus(&left, -length, &image));
            let next = precondition(&left);
            let next_size = dot(&left, &next);
            (direction, size) = (plus(&next, next_size / size, &direction), next_size);
        }
        moves
    }
}
