//! The JPEG files of frames, with errors on the field `jpeg`.

use anchorhold_mapping::jpeg::Jpeg;
use anchorhold_proto::limits::IMAGE_PIXELS_MAX;
use anchorhold_proto::{FieldError, v1};

/// Checks a frame's file, if it has one, without decoding it.
///
/// # Errors
/// If it is no baseline JPEG of the camera's size.
pub fn check(frame: &v1::Observation) -> Result<(), FieldError> {
    let Some(camera) = frame.camera.as_ref().filter(|_| !frame.jpeg.is_empty()) else {
        return Ok(());
    };
    let [width, height] = open(&frame.jpeg)?.size();
    if [width, height] == [camera.width, camera.height].map(|side| side as usize) {
        return Ok(());
    }
    let problem = format_args!(
        "the image has {width} x {height} pixels, and the camera {} x {}",
        camera.width, camera.height
    );
    Err(FieldError::invalid("jpeg", problem))
}

/// Replaces a checked frame's file, if it has one, by its pixels.
///
/// # Errors
/// If the file is damaged.
pub fn into_pixels(frame: &mut v1::Observation) -> Result<(), FieldError> {
    if !frame.jpeg.is_empty() {
        frame.pixels = decode(&std::mem::take(&mut frame.jpeg))?.into();
    }
    Ok(())
}

pub(crate) fn decode(file: &[u8]) -> Result<Vec<u8>, FieldError> {
    open(file)?.gray().map_err(|error| FieldError::invalid("jpeg", error))
}

fn open(file: &[u8]) -> Result<Jpeg<'_>, FieldError> {
    Jpeg::open(file, IMAGE_PIXELS_MAX).map_err(|error| FieldError::invalid("jpeg", error))
}
