//! The features of a frame's image.

use anchorhold_localization::{Camera, FeatureError, Features};
use anchorhold_mapping::{GrayImage, root_sift};
use anchorhold_proto::convert::kind_to_wire;
use anchorhold_proto::v1;
use bytes::Bytes;

/// Keypoints of one frame that are extracted or triangulated, at most. It bounds the time of a step.
pub const FRAME_KEYPOINTS_MAX: usize = 4_000;

/// The features of a camera's image; `None` if there are no pixels.
///
/// # Errors
/// If the extractor gives invalid features.
pub fn extract(
    camera: &Camera,
    pixels: &[u8],
    keypoints_max: usize,
) -> Result<Option<Features>, FeatureError> {
    let image = GrayImage::new(camera.width() as usize, camera.height() as usize, pixels);
    image.map(|image| root_sift(image, keypoints_max)).transpose()
}

/// Puts features into an observation.
pub fn set_features(observation: &mut v1::Observation, features: &Features) {
    observation.descriptor_kind = kind_to_wire(features.feature_kind());
    observation.keypoints = features.keypoints().as_flattened().to_vec();
    observation.descriptors = Bytes::copy_from_slice(features.descriptors());
}
