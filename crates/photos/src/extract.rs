//! Finds and describes the keypoints of a photo.
//!
//! Detection runs on a resampled copy of bounded size, so a large photo costs no more than a small
//! one. Keypoints are returned in stored pixels, the first pixel's centre at (0.5, 0.5), strongest
//! first. Equal photos give equal features on any number of threads.

use anchorhold_localization::{DescriptorKind, FeatureError, Features, KEYPOINTS_MAX};
use kornia_image::{Image, ImageSize};
use kornia_imgproc::features::{
    FirstOctave, OrbDetector, SiftConfig, SiftWorkspace, sift_detect_and_compute,
};
use kornia_imgproc::interpolation::InterpolationMode;
use kornia_imgproc::resize::resize_fast_u8;

use crate::error::Error;
use crate::numbers::{to_f32, to_u8, to_usize};
use crate::photo::Photo;

/// The longer side of SIFT's finest octave, at most. Photos of up to half of this are doubled.
const SIFT_SIDE_PX: usize = 1600;
/// Half of OpenCV's default, which finds too little on plaster and in shade.
const SIFT_CONTRAST_THRESHOLD: f64 = 0.02;
/// The longer side of ORB's finest level, at most.
const ORB_SIDE_PX: usize = 1024;
/// Grey levels by which a corner differs from its surroundings.
const ORB_FAST_THRESHOLD: f32 = 10.0;
/// A smaller image or pyramid level has no room for a descriptor's patch.
const SIDE_PX_MIN: usize = 48;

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
        DescriptorKind::RootSift => root_sift(grey, config.keypoints_max)?,
        DescriptorKind::Orb => orb(grey, config.keypoints_max)?,
    };
    detections.sort_by(|a, b| b.strength.total_cmp(&a.strength));
    detections.truncate(config.keypoints_max);
    let stored = |[x, y]: [f64; 2]| [x * size.width as f64, y * size.height as f64].map(to_f32);
    let keypoints = detections.iter().map(|found| stored(found.position)).collect();
    let descriptors = detections.into_iter().flat_map(|found| found.descriptor).collect();
    Ok(Features::new(config.kind, keypoints, descriptors)?)
}

/// Stored pixels for each pixel of the detector. Keypoints are accurate to a fraction of that.
pub(crate) fn stored_px_per_detector_px(kind: DescriptorKind, longer_side_px: u32) -> f64 {
    let detector_side_px = match kind {
        DescriptorKind::RootSift => SIFT_SIDE_PX / 2,
        DescriptorKind::Orb => ORB_SIDE_PX,
    };
    (f64::from(longer_side_px) / detector_side_px as f64).max(1.0)
}

fn root_sift(grey: Image<u8, 1>, keypoints_max: usize) -> Result<Vec<Detection>, Error> {
    // The detector's first pixel is at 0, and its doubling shifts keypoints by a quarter pixel.
    let (grey, first_octave, offset_px) = if 2 * grey.width().max(grey.height()) <= SIFT_SIDE_PX {
        (grey, FirstOctave::Double, 0.25)
    } else {
        (resample(&grey, SIFT_SIDE_PX)?, FirstOctave::Native, 0.5)
    };
    let (width, height) = (grey.width(), grey.height());
    if width.min(height) < SIDE_PX_MIN {
        return Ok(Vec::new());
    }
    let levels: Vec<f32> = grey.as_slice().iter().map(|&level| f32::from(level)).collect();
    let config = SiftConfig {
        n_features: keypoints_max,
        contrast_threshold: SIFT_CONTRAST_THRESHOLD,
        ..SiftConfig::default()
    };
    let scratch = &mut SiftWorkspace::new();
    let found = sift_detect_and_compute(
        scratch,
        &levels,
        width,
        height,
        &config,
        first_octave,
        usize::MAX,
        false,
    )
    .map_err(failed)?;
    let rows = found.descriptors.chunks_exact(DescriptorKind::RootSift.size_bytes());
    let detections = found.keypoints.iter().zip(rows).map(|(keypoint, sift)| Detection {
        position: [(keypoint.x, width), (keypoint.y, height)]
            .map(|(at, side)| (f64::from(at) + offset_px) / side as f64),
        strength: f64::from(keypoint.response),
        descriptor: root(sift),
    });
    Ok(detections.collect())
}

/// SIFT to RootSIFT. This is the only place where the root is taken.
fn root(sift: &[f32]) -> Vec<u8> {
    let sum = f64::from(sift.iter().sum::<f32>()).max(f64::MIN_POSITIVE);
    sift.iter().map(|&bin| to_u8(512.0 * (f64::from(bin) / sum).sqrt())).collect()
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

/// Resamples to a longer side of `side_px`, with a cubic filter that is widened against aliasing.
fn resample(grey: &Image<u8, 1>, side_px: usize) -> Result<Image<u8, 1>, Error> {
    let scale = side_px as f64 / grey.width().max(grey.height()) as f64;
    let [width, height] =
        [grey.width(), grey.height()].map(|side| to_usize(side as f64 * scale).max(1));
    let mut resampled = Image::from_size_val(ImageSize { width, height }, 0).map_err(failed)?;
    resize_fast_u8(grey, &mut resampled, InterpolationMode::Bicubic).map_err(failed)?;
    Ok(resampled)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Extraction(error.to_string())
}

#[cfg(test)]
mod tests;
