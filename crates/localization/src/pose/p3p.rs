//! The poses, up to four, from which three points appear along three rays.
//!
//! The depths `λ` satisfy three equations `|λi yi - λj yj|² = aij`. Eliminating the right sides
//! leaves two conics; one member of their pencil is a pair of lines, and each line meets either
//! conic in the solutions (Persson and Nordberg, "Lambda Twist", ECCV 2018). The pair is split
//! through its adjugate, as in Ding et al., "Revisiting the P3P Problem", CVPR 2023.

use nalgebra::{Matrix3, Vector3};

use super::Pose;

type Triple = [Vector3<f64>; 3];

/// Appends the solutions to `poses`. `rays` are unit vectors. Collinear points have none.
pub(super) fn solve(rays: &Triple, points: &Triple, focal_scale: f64, poses: &mut Vec<Pose>) {
    let Some(anchor_from_triangle) = frame(points) else { return };
    let side = |i: usize, j: usize| (points[i] - points[j]).norm_squared();
    let a23 = side(1, 2);
    let (a, b) = (side(0, 1) / a23, side(0, 2) / a23);
    let (c12, c13, c23) = (rays[0].dot(&rays[1]), rays[0].dot(&rays[2]), rays[1].dot(&rays[2]));
    let first = Matrix3::new(1.0, -c12, 0.0, -c12, 1.0 - a, a * c23, 0.0, a * c23, -a);
    let second = Matrix3::new(1.0, 0.0, -c13, 0.0, -b, b * c23, -c13, b * c23, 1.0 - b);
    let (degenerate, conic) = degenerate_member(first, second);
    for line in split(&degenerate).into_iter().flatten() {
        for depths in intersect(&line, &conic).into_iter().flatten() {
            let gap = depths.y * rays[1] - depths.z * rays[2];
            let depths = depths * (a23 / gap.norm_squared()).sqrt().copysign(depths.x);
            if !(depths.x > 0.0 && depths.y > 0.0 && depths.z > 0.0) {
                continue;
            }
            let seen = [rays[0] * depths.x, rays[1] * depths.y, rays[2] * depths.z];
            if let Some(camera_from_triangle) = frame(&seen) {
                let camera_from_anchor = camera_from_triangle * anchor_from_triangle.transpose();
                let centre = points[0] - camera_from_anchor.transpose() * seen[0];
                let principal_shift_px = [0.0; 2];
                poses.push(Pose { camera_from_anchor, centre, focal_scale, principal_shift_px });
            }
        }
    }
}

/// An orthonormal frame of a triangle, unless it is flat.
fn frame([a, b, c]: &Triple) -> Option<Matrix3<f64>> {
    let (x, other) = ((b - a).normalize(), c - a);
    let z = x.cross(&other);
    (z.norm_squared() > 1e-12 * other.norm_squared()).then(|| {
        let z = z.normalize();
        Matrix3::from_columns(&[x, z.cross(&x), z])
    })
}

/// Of a symmetric matrix.
fn adjugate(m: &Matrix3<f64>) -> Matrix3<f64> {
    let [a, b, c] = columns(m);
    Matrix3::from_columns(&[b.cross(&c), c.cross(&a), a.cross(&b)])
}

fn columns(m: &Matrix3<f64>) -> Triple {
    m.data.0.map(Vector3::from)
}

/// A singular `p + γ q`, and whichever of the two conics it resembles less.
fn degenerate_member(p: Matrix3<f64>, q: Matrix3<f64>) -> (Matrix3<f64>, Matrix3<f64>) {
    let (adjugate_p, adjugate_q) = (adjugate(&p), adjugate(&q));
    let mut cubic = [
        adjugate_p.dot(&p) / 3.0,
        adjugate_p.dot(&q),
        adjugate_q.dot(&p),
        adjugate_q.dot(&q) / 3.0,
    ];
    let (p, q) = if cubic[0].abs() > cubic[3].abs() {
        cubic.reverse();
        (q, p)
    } else {
        (p, q)
    };
    let [c0, c1, c2, c3] = cubic;
    let gamma = if c0 == 0.0 { 0.0 } else { cubic_root(c2 / c3, c1 / c3, c0 / c3) };
    (p + q * gamma, if gamma.abs() < 1.0 { q } else { p })
}

/// A real root of `x³ + b x² + c x + d`: of three, the one farthest from the others.
fn cubic_root(b: f64, c: f64, d: f64) -> f64 {
    let p = (c - b * b / 3.0) / 3.0;
    let q = (d + b * (2.0 * b * b - 9.0 * c) / 27.0) / 2.0;
    let discriminant = q * q + p * p * p;
    let depressed = if discriminant > 0.0 {
        let u = (-q - discriminant.sqrt().copysign(q)).cbrt();
        u - p / u
    } else {
        let radius = (-p).sqrt();
        let angle = (q.abs() / radius.powi(3)).min(1.0).acos();
        -(2.0 * radius * (angle / 3.0).cos()).copysign(q)
    };
    let x = depressed - b / 3.0;
    let newton = (((x + b) * x + c) * x + d) / ((3.0 * x + 2.0 * b) * x + c);
    if newton.is_finite() { x - newton } else { x }
}

/// The two lines of a singular conic, if they are real.
fn split(conic: &Matrix3<f64>) -> Option<[Vector3<f64>; 2]> {
    let outer = -adjugate(conic);
    let at = largest((0..3).map(|at| outer[(at, at)].abs()));
    (outer[(at, at)] > 0.0).then(|| {
        let crossing = columns(&outer)[at] / outer[(at, at)].sqrt();
        let product = conic + crossing.cross_matrix();
        let at = largest(product.as_slice().iter().map(|entry| entry.abs()));
        [columns(&product)[at / 3], columns(&product.transpose())[at % 3]]
    })
}

/// The two points, up to scale, in which a line meets a conic, if they are real.
fn intersect(line: &Vector3<f64>, conic: &Matrix3<f64>) -> Option<[Vector3<f64>; 2]> {
    let at = largest(line.as_slice().iter().map(|entry| entry.abs()));
    let [u, v] = [(at + 1) % 3, (at + 2) % 3].map(|free| {
        let mut point = Vector3::zeros();
        (point[free], point[at]) = (1.0, -line[free] / line[at]);
        point
    });
    let (a, b, c) = (u.dot(&(conic * u)), u.dot(&(conic * v)), v.dot(&(conic * v)));
    let discriminant = b * b - a * c;
    (discriminant >= 0.0).then(|| {
        let root = -b - discriminant.sqrt().copysign(b);
        [u * root + v * a, u * c + v * root]
    })
}

fn largest(values: impl Iterator<Item = f64>) -> usize {
    values.enumerate().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    /// The distance from the true centre, the origin, to the nearest solution.
    fn miss(points: &Triple) -> f64 {
        let (rays, mut poses) = (points.map(|point| point.normalize()), Vec::new());
        solve(&rays, points, 1.0, &mut poses);
        poses.iter().map(|pose| pose.centre.norm()).fold(f64::INFINITY, f64::min)
    }

    #[test]
    fn the_true_pose_is_among_the_solutions_for_wide_and_narrow_views() {
        let mut random = Random::new(1);
        for spread in [5.0, 0.2] {
            let mut point = |_| {
                let [x, y] = [0; 2].map(|_| random.between(-spread, spread));
                Vector3::new(x, y, random.between(2.0, 10.0))
            };
            let missed = (0..2000).filter(|_| miss(&[0; 3].map(&mut point)) > 1e-5).count();
            assert!(missed <= 2, "{missed} missed at a spread of {spread}");
        }
    }

    #[test]
    fn a_symmetric_triangle_is_solved_and_a_flat_one_is_not() {
        let at = |x: f64, y: f64| Vector3::new(x, y, 4.0);
        assert!(miss(&[at(0.0, 1.0), at(-1.0, -1.0), at(1.0, -1.0)]) < 1e-6);
        assert_eq!(miss(&[at(0.0, 0.0), at(1.0, 1.0), at(2.0, 2.0)]), f64::INFINITY);
        assert_eq!(miss(&[at(1.0, 0.0); 3]), f64::INFINITY);
    }
}
