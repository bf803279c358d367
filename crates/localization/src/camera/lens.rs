//! Lens distortion in normalized image coordinates, `(x / z, y / z)`.
//!
//! Two formulas cover all models: Brown-Conrady with OpenCV's rational radial term, and the
//! fisheye polynomial in the angle (Kannala and Brandt, TPAMI 28(8), 2006).

use super::CameraModel;

/// The valid radius is searched in steps of this angle, up to 89 degrees.
const ANGLE_STEP_DEG: f64 = 0.5;
const ANGLE_STEPS: u32 = 178;
const NEWTON_STEPS_MAX: usize = 50;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Lens {
    formula: Formula,
    /// The distorted radius grows up to this undistorted one.
    radius_max: f64,
}

#[derive(Clone, Debug, PartialEq)]
enum Formula {
    None,
    /// `k1, k2, p1, p2, k3, k4, k5, k6`
    Brown([f64; 8]),
    /// `k1, k2, k3, k4`
    Fisheye([f64; 4]),
}

impl Lens {
    /// `coefficients` are the model's parameters after the principal point.
    pub(super) fn new(model: CameraModel, coefficients: &[f64]) -> Self {
        let at = |index: usize| coefficients.get(index).copied().unwrap_or(0.0);
        let formula = if model == CameraModel::OpenCvFisheye {
            Formula::Fisheye(std::array::from_fn(at))
        } else if coefficients.iter().any(|&k| k != 0.0) {
            Formula::Brown(std::array::from_fn(at))
        } else {
            return Self { formula: Formula::None, radius_max: f64::MAX.sqrt() };
        };
        let (mut radius_max, mut reached) = (0.0, 0.0);
        for step in 1..=ANGLE_STEPS {
            let radius = (f64::from(step) * ANGLE_STEP_DEG).to_radians().tan();
            let distorted = radius * formula.radial_factor(radius * radius);
            if !(distorted.is_finite() && distorted > reached) {
                break;
            }
            (radius_max, reached) = (radius, distorted);
        }
        Self { formula, radius_max }
    }

    pub(super) fn distort(&self, point: [f64; 2]) -> Option<[f64; 2]> {
        let valid = point[0] * point[0] + point[1] * point[1] <= self.radius_max * self.radius_max;
        valid.then(|| self.formula.apply(point))
    }

    /// The derivative of [`Lens::distort`]: one row for each distorted coordinate.
    pub(super) fn jacobian(&self, [x, y]: [f64; 2]) -> [[f64; 2]; 2] {
        if self.formula == Formula::None {
            return [[1.0, 0.0], [0.0, 1.0]];
        }
        let step = 1e-7 * (1.0 + x.abs() + y.abs());
        let [at, right, down] =
            [[x, y], [x + step, y], [x, y + step]].map(|point| self.formula.apply(point));
        [0, 1].map(|row| [(right[row] - at[row]) / step, (down[row] - at[row]) / step])
    }

    /// Inverts [`Lens::distort`] by Newton's method, from the centre and within the valid radius.
    pub(super) fn undistort(&self, target: [f64; 2]) -> Option<[f64; 2]> {
        let miss = |point: [f64; 2]| {
            let [x, y] = self.distort(point)?;
            Some([target[0] - x, target[1] - y])
        };
        let square = |[x, y]: [f64; 2]| x * x + y * y;
        let (mut point, mut error) = ([0.0; 2], target);
        for _ in 0..NEWTON_STEPS_MAX {
            if square(error) < 1e-22 {
                return Some(point);
            }
            let [[a, b], [c, d]] = self.jacobian(point);
            let step = [d * error[0] - b * error[1], a * error[1] - c * error[0]];
            (point, error) = (0..12).find_map(|halvings| {
                let scale = 0.5_f64.powi(halvings) / (a * d - b * c);
                let next = [point[0] + scale * step[0], point[1] + scale * step[1]];
                miss(next).filter(|&left| square(left) < square(error)).map(|left| (next, left))
            })?;
        }
        None
    }
}

impl Formula {
    fn apply(&self, [x, y]: [f64; 2]) -> [f64; 2] {
        let r2 = x * x + y * y;
        let factor = self.radial_factor(r2);
        match *self {
            Self::None | Self::Fisheye(_) => [x * factor, y * factor],
            Self::Brown([_, _, p1, p2, ..]) => [
                x * factor + 2.0 * p1 * x * y + p2 * (r2 + 2.0 * x * x),
                y * factor + 2.0 * p2 * x * y + p1 * (r2 + 2.0 * y * y),
            ],
        }
    }

    /// Distorted over undistorted radius, at the squared undistorted radius `r2`.
    fn radial_factor(&self, r2: f64) -> f64 {
        match *self {
            Self::None => 1.0,
            Self::Brown([k1, k2, _, _, k3, k4, k5, k6]) => {
                (1.0 + r2 * (k1 + r2 * (k2 + r2 * k3))) / (1.0 + r2 * (k4 + r2 * (k5 + r2 * k6)))
            }
            Self::Fisheye(_) if r2 < 1e-24 => 1.0,
            Self::Fisheye([k1, k2, k3, k4]) => {
                let angle = r2.sqrt().atan();
                let a2 = angle * angle;
                angle * (1.0 + a2 * (k1 + a2 * (k2 + a2 * (k3 + a2 * k4)))) / r2.sqrt()
            }
        }
    }
}
