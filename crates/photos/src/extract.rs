//! Finds and describes the keypoints of a photo.
//!
//! Detection runs on a resampled copy of bounded size, so a large photo costs no more than a small
//! one. Keypoints are returned in stored pixels, the first pixel's centre at (0.5, 0.5), strongest
//! first. Equal photos give equal features on any number of threads.

use anchorhold_localization::{DescriptorKind, FeatureError, Features, KEYPOINTS_MAX};
use anchorhold_mapping::{GrayImage, ORB_SIDE_PX, SIDE_PX_MIN, SIFT_SIDE_PX};
use kornia_image::{Image, ImageSize};
use kornia_imgproc::features::OrbDetector;

use crate::error::Error;
use crate::numbers::{to_f32, to_usize};
use crate::photo::Photo;
use crate::resize::resize;

/// Grey levels by which a corner differs from its surroundings.
const ORB_FAST_THRESHOLD: f32 = 10.0;

/// Which features to extract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtractConfig {
    /// The kind of descriptor. A photo is only found in maps of the same kind.
    pub kind: DescriptorKind,
    /// Keypoints of one photo, at most.
    pub keypoints_max: usize,
}

impl Default for ExtractConfig {
    fn default() -> Self {
        Self { kind: DescriptorKind::RootSift, keypoints_max: 4000 }
    }
}

struct Detection {
    /// As shares of the image's width and height.
    position: [f64; 2],
    strength: f64,
    descriptor: Vec<u8>,
}

/// The features of a photo, strongest first. A tiny or blank photo has none.
///
/// # Errors
/// If `config` asks for more than [`KEYPOINTS_MAX`], or the detector fails.
pub fn extract(photo: &Photo, config: &ExtractConfig) -> Result<Features, Error> {
    if config.keypoints_max > KEYPOINTS_MAX {
        return Err(FeatureError::TooManyKeypoints(config.keypoints_max).into());
    }
    let size = ImageSize { width: photo.width() as usize, height: photo.height() as usize };
    let grey = Image::new(size, photo.grey()).map_err(failed)?;
    let mut detections = match config.kind {
        DescriptorKind::RootSift => return root_sift(grey, config.keypoints_max),
        DescriptorKind::Orb => orb(grey, config.keypoints_max)?,
    };
    detections.sort_by(|a, b| b.strength.total_cmp(&a.strength));
    detections.truncate(config.keypoints_max);
    let stored = |[x, y]: [f64; 2]| [x * size.width as f64, y * size.height as f64].map(to_f32);
    let keypoints = detections.iter().map(|found| stored(found.position)).collect();
    let descriptors = detections.into_iter().flat_map(|found| found.descriptor).collect();
    Ok(Features::new(config.kind, keypoints, descriptors)?)
}

fn root_sift(grey: Image<u8, 1>, keypoints_max: usize) -> Result<Features, Error> {
    let stored = [grey.width(), grey.height()];
    // The detector doubles a small image itself.
    let is_small = 2 * grey.width().max(grey.height()) <= SIFT_SIDE_PX;
    let grey = if is_small { grey } else { resample(&grey, SIFT_SIDE_PX)? };
    let size = [grey.width(), grey.height()];
    let image = GrayImage::new(size[0], size[1], grey.as_slice());
    let image = image.ok_or_else(|| failed("the pixels do not fit the image's size"))?;
    let found = anchorhold_mapping::root_sift(image, keypoints_max)?;
    let to_stored = |pixel: &[f32; 2]| {
        [0, 1].map(|axis| to_f32(f64::from(pixel[axis]) * stored[axis] as f64 / size[axis] as f64))
    };
    let keypoints = found.keypoints().iter().map(to_stored).collect();
    Ok(Features::new(found.kind(), keypoints, found.descriptors().to_vec())?)
}

fn orb(grey: Image<u8, 1>, keypoints_max: usize) -> Result<Vec<Detection>, Error> {
    let too_large = grey.width().max(grey.height()) > ORB_SIDE_PX;
    let grey = if too_large { resample(&grey, ORB_SIDE_PX)? } else { grey };
    let size = [grey.width() as f64, grey.height() as f64];
    let default = OrbDetector::default();
    let scale_of = |level: u8| f64::from(default.downscale).powi(i32::from(level));
    let fits = |&level: &u8| size[0].min(size[1]) / scale_of(level) >= SIDE_PX_MIN as f64;
    let n_scales = (0..).take(default.n_scales).take_while(fits).count();
    if n_scales == 0 {
        return Ok(Vec::new());
    }
    let detector = OrbDetector {
        n_keypoints: keypoints_max,
        n_scales,
        ini_fast_threshold: ORB_FAST_THRESHOLD / 255.0,
        ..default
    };
    let found = detector.detect_and_extract_u8(&grey).map_err(failed)?;
    let detections = (0..found.len()).map(|index| {
        // The detector multiplies a level's column by the nominal scale, which misses the pixel's
        // centre and the rounding of the level's size: by up to two pixels on the coarsest level.
        let scale = scale_of(found.octaves[index]);
        let position = [0, 1].map(|axis| {
            let on_level = (f64::from(found.keypoints_xy[index][axis]) / scale).round();
            (on_level + 0.5) / (size[axis] / scale).round_ties_even()
        });
        let strength = corner_strength(&grey, position, scale);
        Detection { position, strength, descriptor: found.descriptors[index].to_vec() }
    });
    Ok(detections.collect())
}

/// The smaller eigenvalue of the structure tensor on 5 x 5 samples, `step_px` apart (Shi and
/// Tomasi, CVPR 1994). The ORB detector does not return its own score.
fn corner_strength(grey: &Image<u8, 1>, position: [f64; 2], step_px: f64) -> f64 {
    let (width, height, levels) = (grey.width(), grey.height(), grey.as_slice());
    let at = |dx: i32, dy: i32| {
        let index = |share: f64, steps: i32, side: usize| {
            to_usize(share * side as f64 - 0.5 + f64::from(steps) * step_px).min(side - 1)
        };
        f64::from(levels[index(position[1], dy, height) * width + index(position[0], dx, width)])
    };
    let (mut xx, mut xy, mut yy) = (0.0, 0.0, 0.0);
    for (x, y) in (-2..=2).flat_map(|y| (-2..=2).map(move |x| (x, y))) {
        let (across, down) = (at(x + 1, y) - at(x - 1, y), at(x, y + 1) - at(x, y - 1));
        (xx, xy, yy) = (xx + across * across, xy + across * down, yy + down * down);
    }
    (xx + yy) / 2.0 - f64::hypot((xx - yy) / 2.0, xy)
}

/// Resamples to a longer side of `side_px`.
fn resample(grey: &Image<u8, 1>, side_px: usize) -> Result<Image<u8, 1>, Error> {
    let scale = side_px as f64 / grey.width().max(grey.height()) as f64;
    let [width, height] =
        [grey.width(), grey.height()].map(|side| to_usize(side as f64 * scale).max(1));
    let resized = resize(grey.as_slice(), [grey.width(), grey.height()], [width, height]);
    Image::new(ImageSize { width, height }, resized).map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Extraction(error.to_string())
}

#[cfg(test)]
mod tests;
