//! A mapping photo as rays in the anchor's frame.

use anchorhold_localization::{Camera, Features};
use nalgebra::{Isometry3, Vector3};

use crate::error::Error;
use crate::extract::stored_px_per_detector_px;

/// Keypoints with which a pair of photos is probed.
const STRONGEST_KEYPOINTS: usize = 600;

pub(super) struct View {
    pub(super) camera: Camera,
    /// `anchor_from_camera`.
    pub(super) pose: Isometry3<f64>,
    /// Strongest first, and only those that the camera has a ray for.
    pub(super) features: Features,
    /// The first of `features`.
    pub(super) strongest: Features,
    /// For each keypoint, the unit vector in the camera's frame.
    pub(super) bearings: Vec<Vector3<f64>>,
    /// Turns small angles into the detector's pixels.
    pub(super) focal_px: f64,
}

/// One keypoint of one photo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Observation {
    pub(super) photo: usize,
    pub(super) keypoint: usize,
}

impl View {
    pub(super) fn new(camera: Camera, pose: Isometry3<f64>, all: &Features) -> Result<Self, Error> {
        let (mut keypoints, mut descriptors, mut bearings) = (Vec::new(), Vec::new(), Vec::new());
        for (index, &pixel) in all.keypoints().iter().enumerate() {
            if let Some(bearing) = camera.unproject(pixel.map(f64::from)) {
                keypoints.push(pixel);
                descriptors.extend_from_slice(all.descriptor(index));
                bearings.push(bearing);
            }
        }
        let first = |count: usize| {
            let rows = descriptors[..count * all.kind().size_bytes()].to_vec();
            Features::new(all.kind(), keypoints[..count].to_vec(), rows)
        };
        let features = first(keypoints.len())?;
        let strongest = first(keypoints.len().min(STRONGEST_KEYPOINTS))?;
        let side_px = camera.width().max(camera.height());
        let focal_px = camera.focal_length_px() / stored_px_per_detector_px(all.kind(), side_px);
        Ok(Self { camera, pose, features, strongest, bearings, focal_px })
    }

    pub(super) fn centre(&self) -> Vector3<f64> {
        self.pose.translation.vector
    }

    /// The unit vector through a keypoint, in the anchor's frame.
    pub(super) fn ray(&self, keypoint: usize) -> Vector3<f64> {
        self.pose.rotation * self.bearings[keypoint]
    }
}
