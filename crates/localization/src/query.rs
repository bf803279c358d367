//! What a device knows about one photo, checked and prepared for any number of maps.

use std::sync::OnceLock;

use nalgebra::{Isometry3, Vector3};

use crate::camera::Camera;
use crate::features::Features;
use crate::matching::{Cells, DescriptorIndex, Descriptors};

/// A keypoint may lie this share of the image's longer side outside it.
const MARGIN: f64 = 0.05;

/// Why a query is not accepted.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum QueryError {
    /// The camera describes other pixels than the keypoints do.
    #[error(
        "keypoint {index} at {pixel:?} is outside the camera's {width} x {height} image: the \
         camera must describe the image in which the keypoints were found"
    )]
    KeypointOutsideImage {
        /// Which one, from 0.
        index: usize,
        /// As given.
        pixel: [f32; 2],
        /// The camera's.
        width: u32,
        /// The camera's.
        height: u32,
    },
    /// NaN, or out of range.
    #[error("the focal length's relative standard deviation must be 0 (calibrated) to 1, not {0}")]
    FocalSigma(f64),
    /// NaN, or zero.
    #[error("gravity must be a finite vector other than zero, not {0:?}")]
    Gravity([f64; 3]),
}

/// The direction in which things fall, in a camera's or a map's frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Gravity(Vector3<f64>);

impl Gravity {
    /// `down` may have any length. For an upright camera it is `[0, 1, 0]`.
    ///
    /// # Errors
    /// If it is zero or not finite.
    pub fn new(down: [f64; 3]) -> Result<Self, QueryError> {
        let length = Vector3::from(down).norm();
        let valid = length.is_normal().then(|| Self(Vector3::from(down) / length));
        valid.ok_or(QueryError::Gravity(down))
    }

    /// A unit vector.
    pub fn down(self) -> Vector3<f64> {
        self.0
    }
}

/// One photo's features and camera.
pub struct Query {
    features: Features,
    camera: Camera,
    focal_sigma: f64,
    gravity: Option<Gravity>,
    tracking_from_camera: Option<Isometry3<f64>>,
    index: DescriptorIndex,
    /// Built when maps are first ranked.
    cells: OnceLock<Cells>,
}

impl Query {
    /// For a focal length from EXIF, whose readings differ by about this much.
    pub const FOCAL_SIGMA_EXIF: f64 = 0.05;
    /// For a photo without EXIF, given a focal length near the image's longer side.
    pub const FOCAL_SIGMA_UNKNOWN: f64 = 0.5;

    /// * `focal_sigma`: the relative standard deviation of the camera's focal length, 0 to 1.
    ///   With 0 the camera is taken as it is. Otherwise the focal length is refined with the pose,
    ///   and so is the principal point, which is taken to be within about 1 % of the longer side.
    /// * `gravity`: in the camera's frame. It is used for maps whose gravity is known too.
    ///
    /// # Errors
    /// If a keypoint is far outside the camera's image, or `focal_sigma` is out of range.
    pub fn new(
        features: Features,
        camera: Camera,
        focal_sigma: f64,
        gravity: Option<Gravity>,
    ) -> Result<Self, QueryError> {
        if !(0.0..=1.0).contains(&focal_sigma) {
            return Err(QueryError::FocalSigma(focal_sigma));
        }
        let (width, height) = (camera.width(), camera.height());
        let margin = MARGIN * f64::from(width.max(height));
        let fits = |at: f32, side: u32| (-margin..=f64::from(side) + margin).contains(&at.into());
        let keypoints = features.keypoints();
        if let Some(index) =
            keypoints.iter().position(|&[x, y]| !fits(x, width) || !fits(y, height))
        {
            let pixel = keypoints[index];
            return Err(QueryError::KeypointOutsideImage { index, pixel, width, height });
        }
        let index = DescriptorIndex::new(&features);
        let (tracking_from_camera, cells) = (None, OnceLock::new());
        Ok(Self { features, camera, focal_sigma, gravity, tracking_from_camera, index, cells })
    }

    /// The same query with the camera's pose in a device's tracking frame, if it has one. The user is
    /// taken to point such a camera at the anchor.
    #[must_use]
    pub fn tracked(self, tracking_from_camera: Option<Isometry3<f64>>) -> Self {
        Self { tracking_from_camera, ..self }
    }

    /// As given to [`Query::tracked`].
    pub fn tracking_from_camera(&self) -> Option<Isometry3<f64>> {
        self.tracking_from_camera
    }

    /// As given.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// As given.
    pub fn camera(&self) -> &Camera {
        &self.camera
    }

    /// As given.
    pub fn focal_sigma(&self) -> f64 {
        self.focal_sigma
    }

    /// As given.
    pub fn gravity(&self) -> Option<Gravity> {
        self.gravity
    }

    pub(crate) fn descriptors(&self) -> &Descriptors {
        self.index.targets()
    }

    pub(crate) fn index(&self) -> &DescriptorIndex {
        &self.index
    }

    pub(crate) fn cells(&self) -> &Cells {
        self.cells.get_or_init(|| Cells::new(self.descriptors()))
    }
}
