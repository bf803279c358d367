//! Maps points in a camera's frame to pixels and back, by COLMAP's camera models.
//!
//! Axes: x right, y down, z forward. The centre of the first pixel is (0.5, 0.5), so the image
//! spans `0..width` and `0..height`.
//!
//! Invariant: a camera only projects directions within the radius up to which its distortion
//! grows, so that no point far outside the view folds back into the image.

mod model;
mod lens;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::str::FromStr;

use nalgebra::Vector3;

use lens::Lens;
pub use model::CameraModel;

/// Pixels along one side of an image, at most.
pub const IMAGE_SIDE_PX_MAX: u32 = 65_535;

/// Focal length over the longer side of the image: from a fisheye to a view of 0.3 degrees.
const FOCAL_RATIO_MIN: f64 = 0.05;
const FOCAL_RATIO_MAX: f64 = 200.0;

/// Fisheye models with one focal length, and how many of `f, cx, cy, k1, k2` each takes.
const RADIAL_FISHEYES: [(&str, usize); 2] = [("SIMPLE_RADIAL_FISHEYE", 4), ("RADIAL_FISHEYE", 5)];

/// Why numbers do not describe a camera.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CameraError {
    /// The model is not one of [`CameraModel::ALL`].
    #[error("unknown camera model {0:?}: use one of {names}", names = CameraModel::names())]
    UnknownModel(String),
    /// The text is not `MODEL WIDTH HEIGHT PARAMS...`.
    #[error(
        "a camera is \"MODEL WIDTH HEIGHT PARAMS...\", such as \"PINHOLE 800 600 700 700 400 300\": {0}"
    )]
    Syntax(String),
    /// A side is zero or too long.
    #[error("an image of {width} x {height} pixels: each side must be 1 to {IMAGE_SIDE_PX_MAX}")]
    ImageSize {
        /// As given.
        width: u32,
        /// As given.
        height: u32,
    },
    /// Too few or too many parameters.
    #[error("{model} takes {} parameters ({}), not {given}", model.param_count(), model.param_names().join(", "))]
    ParamCount {
        /// The model.
        model: CameraModel,
        /// How many were given.
        given: usize,
    },
    /// NaN or infinite.
    #[error("camera parameter {0} is not a finite number")]
    NotFinite(&'static str),
    /// Zero, negative, or not in pixels.
    #[error(
        "a focal length of {focal_px} does not fit this image: give it in pixels, {min_px:.0} to {max_px:.0}"
    )]
    FocalLength {
        /// As given.
        focal_px: f64,
        /// The least for this image size.
        min_px: f64,
        /// The most for this image size.
        max_px: f64,
    },
    /// More than an image's size outside the image.
    #[error("the principal point ({0}, {1}) is far outside the image")]
    PrincipalPoint(f64, f64),
    /// The coefficients are no lens's.
    #[error(
        "the distortion folds the middle of the image over itself: check the order of the parameters"
    )]
    Distortion,
}

/// The intrinsics of a camera: a line of COLMAP's `cameras.txt` without its id.
#[derive(Clone, Debug, PartialEq)]
pub struct Camera {
    model: CameraModel,
    width: u32,
    height: u32,
    params: Vec<f64>,
    focal_px: [f64; 2],
    principal_px: [f64; 2],
    lens: Lens,
}

impl Camera {
    /// `params` are in the order of [`CameraModel::param_names`]; lengths are in pixels.
    ///
    /// # Errors
    /// If the size, the number of parameters or one of their values cannot be a camera's.
    pub fn new(
        model: CameraModel,
        width: u32,
        height: u32,
        params: &[f64],
    ) -> Result<Self, CameraError> {
        if ![width, height].iter().all(|side| (1..=IMAGE_SIDE_PX_MAX).contains(side)) {
            return Err(CameraError::ImageSize { width, height });
        }
        if params.len() != model.param_count() {
            return Err(CameraError::ParamCount { model, given: params.len() });
        }
        if let Some(at) = params.iter().position(|value| !value.is_finite()) {
            return Err(CameraError::NotFinite(model.param_names()[at]));
        }
        let focals = model.focal_count();
        let focal_px = [params[0], params[focals - 1]];
        let principal_px = [params[focals], params[focals + 1]];
        let size = [f64::from(width), f64::from(height)];
        let side = size[0].max(size[1]);
        let (min_px, max_px) = (FOCAL_RATIO_MIN * side, FOCAL_RATIO_MAX * side);
        if let Some(&focal_px) = focal_px.iter().find(|f| !(min_px..=max_px).contains(*f)) {
            return Err(CameraError::FocalLength { focal_px, min_px, max_px });
        }
        if (0..2).any(|axis| !(-size[axis]..=2.0 * size[axis]).contains(&principal_px[axis])) {
            return Err(CameraError::PrincipalPoint(principal_px[0], principal_px[1]));
        }
        let lens = Lens::new(model, &params[focals + 2..]);
        let quarter = 0.25 * (size[0] / focal_px[0]).min(size[1] / focal_px[1]);
        if lens.undistort([quarter.min(0.5), 0.0]).is_none() {
            return Err(CameraError::Distortion);
        }
        Ok(Self { model, width, height, params: params.to_vec(), focal_px, principal_px, lens })
    }

    /// As [`Camera::new`], with the model by COLMAP's name. `SIMPLE_RADIAL_FISHEYE` and
    /// `RADIAL_FISHEYE` become the equal `OPENCV_FISHEYE`.
    ///
    /// # Errors
    /// If the name is unknown, and as [`Camera::new`].
    pub fn named(name: &str, width: u32, height: u32, params: &[f64]) -> Result<Self, CameraError> {
        let is_name = |(known, _): &(&str, usize)| known.eq_ignore_ascii_case(name);
        let Some((name, count)) = RADIAL_FISHEYES.into_iter().find(is_name) else {
            return Self::new(name.parse()?, width, height, params);
        };
        if params.len() != count {
            let given = params.len();
            return Err(CameraError::Syntax(format!(
                "{name} takes {count} parameters, not {given}"
            )));
        }
        let mut padded = [params[0], 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        padded[1..=count].copy_from_slice(params);
        Self::new(CameraModel::OpenCvFisheye, width, height, &padded)
    }

    /// The pixel at which a point in the camera's frame appears. It may lie outside the image.
    ///
    /// `None` behind the camera, and beyond the angle up to which the distortion is valid.
    pub fn project(&self, point: &Vector3<f64>) -> Option<[f64; 2]> {
        if point.z <= 0.0 {
            return None;
        }
        let [x, y] = self.lens.distort([point.x / point.z, point.y / point.z])?;
        let (focal, centre) = (self.focal_px, self.principal_px);
        Some([focal[0] * x + centre[0], focal[1] * y + centre[1]])
    }

    /// [`Camera::project`], with the gradient of each pixel coordinate by the point.
    pub(crate) fn project_with_gradients(
        &self,
        point: &Vector3<f64>,
    ) -> Option<([f64; 2], [Vector3<f64>; 2])> {
        let pixel = self.project(point)?;
        let [x, y] = [point.x / point.z, point.y / point.z];
        let [right, down] = self.lens.jacobian([x, y]);
        let gradient = |[by_x, by_y]: [f64; 2], focal_px: f64| {
            Vector3::new(by_x, by_y, -by_x * x - by_y * y) * (focal_px / point.z)
        };
        Some((pixel, [gradient(right, self.focal_px[0]), gradient(down, self.focal_px[1])]))
    }

    /// The unit vector, in the camera's frame, of the ray through a pixel.
    ///
    /// `None` if no direction projects there, as in the corners of a circular fisheye image.
    pub fn unproject(&self, pixel: [f64; 2]) -> Option<Vector3<f64>> {
        let (focal, centre) = (self.focal_px, self.principal_px);
        let distorted = [(pixel[0] - centre[0]) / focal[0], (pixel[1] - centre[1]) / focal[1]];
        let [x, y] = self.lens.undistort(distorted)?;
        Some(Vector3::new(x, y, 1.0).normalize())
    }

    /// The same camera for the image resampled to `width` x `height`.
    ///
    /// A model with one focal length takes the mean of the two scales, as in COLMAP.
    ///
    /// # Errors
    /// As [`Camera::new`].
    pub fn scaled(&self, width: u32, height: u32) -> Result<Self, CameraError> {
        let x = f64::from(width) / f64::from(self.width);
        let y = f64::from(height) / f64::from(self.height);
        let scales: &[f64] =
            if self.model.focal_count() == 1 { &[(x + y) / 2.0, x, y] } else { &[x, y, x, y] };
        let mut params = self.params.clone();
        params.iter_mut().zip(scales).for_each(|(param, scale)| *param *= scale);
        Self::new(self.model, width, height, &params)
    }

    /// The same camera with the intrinsics that a [`Localization`](crate::Localization) reports.
    /// Two focal lengths keep their ratio.
    ///
    /// # Errors
    /// As [`Camera::new`].
    pub fn refined(
        &self,
        focal_length_px: f64,
        principal_point_px: [f64; 2],
    ) -> Result<Self, CameraError> {
        let scale = focal_length_px / self.focal_length_px();
        let mut params = self.params.clone();
        let (focals, rest) = params.split_at_mut(self.model.focal_count());
        focals.iter_mut().for_each(|focal| *focal *= scale);
        rest[..2].copy_from_slice(&principal_point_px);
        Self::new(self.model, self.width, self.height, &params)
    }

    /// Whether a pixel lies in the image.
    pub fn contains(&self, pixel: [f64; 2]) -> bool {
        (0.0..=f64::from(self.width)).contains(&pixel[0])
            && (0.0..=f64::from(self.height)).contains(&pixel[1])
    }

    /// The model.
    pub fn model(&self) -> CameraModel {
        self.model
    }

    /// The image's width in pixels.
    pub fn width(&self) -> u32 {
        self.width
    }

    /// The image's height in pixels.
    pub fn height(&self) -> u32 {
        self.height
    }

    /// The parameters, in the order of [`CameraModel::param_names`].
    pub fn params(&self) -> &[f64] {
        &self.params
    }

    /// The mean of the horizontal and the vertical focal length.
    pub fn focal_length_px(&self) -> f64 {
        (self.focal_px[0] + self.focal_px[1]) / 2.0
    }

    /// Where the optical axis meets the image.
    pub fn principal_point_px(&self) -> [f64; 2] {
        self.principal_px
    }
}

impl FromStr for Camera {
    type Err = CameraError;

    /// Reads `MODEL WIDTH HEIGHT PARAMS...`, separated by spaces or commas.
    fn from_str(text: &str) -> Result<Self, CameraError> {
        let mut words =
            text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        let mut next = |what: &str| {
            words.next().ok_or_else(|| CameraError::Syntax(format!("the {what} is missing")))
        };
        let model = next("model")?;
        if !RADIAL_FISHEYES.iter().any(|(name, _)| name.eq_ignore_ascii_case(model)) {
            model.parse::<CameraModel>()?;
        }
        let not = |word: &str, what: &str| CameraError::Syntax(format!("{word:?} is not {what}"));
        let side = |word: &str| word.parse().map_err(|_| not(word, "a whole number of pixels"));
        let (width, height) = (side(next("width")?)?, side(next("height")?)?);
        let params = words.map(|word| word.parse().map_err(|_| not(word, "a number")));
        Self::named(model, width, height, &params.collect::<Result<Vec<f64>, _>>()?)
    }
}

impl fmt::Display for Camera {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.model, self.width, self.height)?;
        self.params.iter().try_for_each(|param| write!(f, " {param}"))
    }
}
