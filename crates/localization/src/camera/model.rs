//! COLMAP's names, ids and parameter lists of the camera models.

use std::fmt;
use std::str::FromStr;

use super::CameraError;

/// A camera model. The discriminant is COLMAP's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CameraModel {
    /// `f, cx, cy`
    SimplePinhole = 0,
    /// `fx, fy, cx, cy`
    Pinhole = 1,
    /// `f, cx, cy, k`
    SimpleRadial = 2,
    /// `f, cx, cy, k1, k2`
    Radial = 3,
    /// `fx, fy, cx, cy, k1, k2, p1, p2`
    OpenCv = 4,
    /// `fx, fy, cx, cy, k1, k2, k3, k4`
    OpenCvFisheye = 5,
    /// `fx, fy, cx, cy, k1, k2, p1, p2, k3, k4, k5, k6`
    FullOpenCv = 6,
}

impl CameraModel {
    /// Every model, by id.
    pub const ALL: [Self; 7] = [
        Self::SimplePinhole,
        Self::Pinhole,
        Self::SimpleRadial,
        Self::Radial,
        Self::OpenCv,
        Self::OpenCvFisheye,
        Self::FullOpenCv,
    ];

    /// The id in COLMAP's `cameras.bin`.
    pub fn id(self) -> i32 {
        self as i32
    }

    /// The model with an id of COLMAP's, if it is supported.
    pub fn from_id(id: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|model| model.id() == id)
    }

    /// The name in COLMAP's `cameras.txt`.
    pub fn name(self) -> &'static str {
        match self {
            Self::SimplePinhole => "SIMPLE_PINHOLE",
            Self::Pinhole => "PINHOLE",
            Self::SimpleRadial => "SIMPLE_RADIAL",
            Self::Radial => "RADIAL",
            Self::OpenCv => "OPENCV",
            Self::OpenCvFisheye => "OPENCV_FISHEYE",
            Self::FullOpenCv => "FULL_OPENCV",
        }
    }

    /// The parameters, in order.
    pub fn param_names(self) -> &'static [&'static str] {
        match self {
            Self::SimplePinhole => &["f", "cx", "cy"],
            Self::Pinhole => &["fx", "fy", "cx", "cy"],
            Self::SimpleRadial => &["f", "cx", "cy", "k"],
            Self::Radial => &["f", "cx", "cy", "k1", "k2"],
            Self::OpenCv => &["fx", "fy", "cx", "cy", "k1", "k2", "p1", "p2"],
            Self::OpenCvFisheye => &["fx", "fy", "cx", "cy", "k1", "k2", "k3", "k4"],
            Self::FullOpenCv => {
                &["fx", "fy", "cx", "cy", "k1", "k2", "p1", "p2", "k3", "k4", "k5", "k6"]
            }
        }
    }

    /// How many parameters the model takes.
    pub fn param_count(self) -> usize {
        self.param_names().len()
    }

    /// How many of the first parameters are focal lengths.
    pub(super) fn focal_count(self) -> usize {
        match self {
            Self::SimplePinhole | Self::SimpleRadial | Self::Radial => 1,
            Self::Pinhole | Self::OpenCv | Self::OpenCvFisheye | Self::FullOpenCv => 2,
        }
    }

    pub(super) fn names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }
}

impl FromStr for CameraModel {
    type Err = CameraError;

    fn from_str(name: &str) -> Result<Self, CameraError> {
        let known = Self::ALL.into_iter().find(|model| model.name().eq_ignore_ascii_case(name));
        known.ok_or_else(|| CameraError::UnknownModel(name.chars().take(40).collect()))
    }
}

impl fmt::Display for CameraModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
