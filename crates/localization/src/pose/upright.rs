//! Solves a camera's pose from two pairs and gravity.
//!
//! Gravity fixes two of the three angles. The two points' difference in height and their distance then
//! give the two depths, as the roots of a quadratic (Sweeney et al., "Efficient Computation of Absolute
//! Pose for Gravity-Aware Augmented Reality", ISMAR 2015).

use nalgebra::{Matrix3, Vector3};

use super::{GravityPrior, Pose};

/// Appends the up to two poses in which the unit `rays` meet the `points` and gravity agrees exactly.
pub(super) fn solve(
    rays: [Vector3<f64>; 2],
    points: [Vector3<f64>; 2],
    gravity: &GravityPrior,
    focal_scale: f64,
    poses: &mut Vec<Pose>,
) {
    let (between, [a, b]) = (points[0] - points[1], rays.map(|ray| ray.dot(&gravity.in_camera)));
    // The depths with the right difference in height are `nearest + t * along`.
    let height = between.dot(&gravity.in_map) / (a * a + b * b);
    let (nearest, along) = ([a * height, -b * height], [b, a]);
    let [start, step] = [nearest, along].map(|depths| rays[0] * depths[0] - rays[1] * depths[1]);
    let middle = -start.dot(&step) / step.norm_squared();
    let excess = (between.norm_squared() - start.norm_squared()) / step.norm_squared();
    let root = (middle * middle + excess).sqrt();
    for t in [middle - root, middle + root] {
        let depths = [0, 1].map(|at| nearest[at] + t * along[at]);
        // Also false for the NaN of a sample without a solution.
        if depths.iter().all(|depth| 0.0 < *depth)
            && let Some(in_camera) = axes(&gravity.in_camera, &(start + step * t))
            && let Some(in_map) = axes(&gravity.in_map, &between)
        {
            let camera_from_anchor = in_camera * in_map.transpose();
            let centre = points[0] - camera_from_anchor.tr_mul(&(rays[0] * depths[0]));
            let principal_shift_px = [0.0; 2];
            poses.push(Pose { camera_from_anchor, centre, focal_scale, principal_shift_px });
        }
    }
}

/// Three orthonormal columns, the first of which is `down`. `None` if `other` is vertical.
fn axes(down: &Vector3<f64>, other: &Vector3<f64>) -> Option<Matrix3<f64>> {
    let across = down.cross(other).try_normalize(1e-9)?;
    Some(Matrix3::from_columns(&[*down, across, down.cross(&across)]))
}

#[cfg(test)]
mod tests {
    use nalgebra::Rotation3;

    use super::*;
    use crate::random::Random;

    #[test]
    fn one_solution_is_the_true_pose() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let mut vector = || Vector3::from_fn(|_, _| random.normal());
            let (turn, centre) = (Rotation3::new(vector()), vector());
            let (in_map, points) = (vector().normalize(), [vector(), vector()]);
            let gravity =
                GravityPrior { in_camera: turn * in_map, in_map, cosine_min: 1.0, sigma_rad: 1.0 };
            let (rays, mut poses) = (points.map(|at| turn * (at - centre).normalize()), Vec::new());
            solve(rays, points, &gravity, 1.0, &mut poses);
            let is_true = |pose: &Pose| {
                (pose.centre - centre).norm() + (pose.camera_from_anchor - turn.matrix()).norm()
                    < 1e-6
            };
            assert!(poses.iter().any(is_true), "seed {seed}");
        }
    }
}
