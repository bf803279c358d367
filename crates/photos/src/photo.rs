//! A photo: its pixels as they are stored, and what its EXIF says.
//!
//! Invariant: the pixels are never rotated. Keypoints and cameras describe the stored pixels, and
//! only [`crate::draw()`] applies the orientation. Both descriptor kinds are rotation invariant.

mod decode;
mod metadata;

use std::path::Path;

use anchorhold_localization::{Camera, CameraModel};

use crate::error::{Error, PhotoError, read_file};
pub(crate) use decode::check_size;
use metadata::Metadata;
pub use metadata::{FocalGuess, FocalSource, Gps, Rotation};

/// Pixels along one side of a photo, at most.
pub const SIDE_PX_MAX: u32 = 20_000;
/// Pixels of a photo, at most. A phone's 200-megapixel mode fits.
pub const PIXELS_MAX: u64 = 210_000_000;
const FILE_BYTES_MAX: u64 = 512 << 20;

/// A decoded photo. Never empty.
#[derive(Clone, PartialEq)]
pub struct Photo {
    width: u32,
    height: u32,
    rgb: Vec<u8>,
    metadata: Metadata,
}

impl Photo {
    /// Reads a JPEG or PNG file, whatever its name ends in.
    ///
    /// # Errors
    /// If the file cannot be read, or as [`Photo::decode`].
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::decode(&read_file(path, FILE_BYTES_MAX)?).map_err(|why| Error::photo(path, why))
    }

    /// Decodes a JPEG or PNG of any colour type. What is transparent becomes white, and EXIF that
    /// is damaged counts as absent.
    ///
    /// # Errors
    /// If it has another format, is too large, truncated or damaged, or is mirrored by its EXIF.
    pub fn decode(bytes: &[u8]) -> Result<Self, PhotoError> {
        let header = decode::Header::read(bytes)?;
        let ([width, height], metadata) = (header.size_px, header.metadata.clone());
        Ok(Self { width, height, rgb: header.into_rgb()?, metadata })
    }

    /// A photo without EXIF from `[height x width x 3]` bytes.
    ///
    /// # Errors
    /// If it is empty or too large, or the sizes disagree.
    pub fn from_rgb(width: u32, height: u32, rgb: Vec<u8>) -> Result<Self, PhotoError> {
        check_size([width, height])?;
        if rgb.is_empty() || rgb.len() != width as usize * height as usize * 3 {
            return Err(PhotoError::PixelCount { width, height, bytes: rgb.len() });
        }
        Ok(Self { width, height, rgb, metadata: Metadata::default() })
    }

    /// The stored width in pixels.
    pub fn width(&self) -> u32 {
        self.width
    }

    /// The stored height in pixels.
    pub fn height(&self) -> u32 {
        self.height
    }

    /// `[height x width x 3]`, as stored.
    pub fn rgb(&self) -> &[u8] {
        &self.rgb
    }

    /// Where the photo was taken, if its EXIF says.
    pub fn gps(&self) -> Option<Gps> {
        self.metadata.gps
    }

    /// How the stored pixels are turned to show the photo upright.
    pub fn rotation(&self) -> Rotation {
        self.metadata.rotation
    }

    /// The focal length in stored pixels: from EXIF, or else a typical one.
    pub fn focal_guess(&self) -> FocalGuess {
        self.metadata.focal_guess([self.width, self.height])
    }

    /// A camera without distortion, with [`Photo::focal_guess`] and a central principal point.
    ///
    /// # Errors
    /// If no camera has that focal length.
    pub fn camera_guess(&self) -> Result<Camera, PhotoError> {
        let (width, height) = (f64::from(self.width), f64::from(self.height));
        let params = [self.focal_guess().length_px, width / 2.0, height / 2.0];
        Ok(Camera::new(CameraModel::SimplePinhole, self.width, self.height, &params)?)
    }

    /// `camera` for this photo, which may be a uniformly resized copy of what it describes.
    ///
    /// # Errors
    /// [`PhotoError::CameraSize`] if the photo has another shape.
    pub fn fit_camera(&self, camera: &Camera) -> Result<Camera, PhotoError> {
        fit_camera(camera, [self.width, self.height])
    }

    /// Writes the stored pixels as a PNG, without EXIF.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_png(&self, path: &Path) -> Result<(), Error> {
        let mut bytes = Vec::new();
        let mut encoder = png::Encoder::new(&mut bytes, self.width, self.height);
        encoder.set_color(png::ColorType::Rgb);
        encoder.set_compression(png::Compression::Fast);
        encoder
            .write_header()
            .and_then(|mut writer| {
                writer.write_image_data(&self.rgb).and_then(|()| writer.finish())
            })
            .map_err(std::io::Error::other)
            .and_then(|()| std::fs::write(path, bytes))
            .map_err(|source| Error::write(path, source))
    }

    /// `[height x width]` luma by ITU-R BT.601, as OpenCV computes it.
    pub fn grey(&self) -> Vec<u8> {
        let luma = |&[r, g, b]: &[u8; 3]| {
            (77 * u16::from(r) + 150 * u16::from(g) + 29 * u16::from(b) + 128).to_be_bytes()[0]
        };
        self.rgb.as_chunks().0.iter().map(luma).collect()
    }
}

impl std::fmt::Debug for Photo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Photo({} x {}, {:?})", self.width, self.height, self.metadata.rotation)
    }
}

/// The stored width and height, after every check that needs no pixel decoded.
pub(crate) fn read_size(path: &Path) -> Result<[u32; 2], Error> {
    let bytes = read_file(path, FILE_BYTES_MAX)?;
    Ok(decode::Header::read(&bytes).map_err(|why| Error::photo(path, why))?.size_px)
}

pub(crate) fn fit_camera(camera: &Camera, photo_px: [u32; 2]) -> Result<Camera, PhotoError> {
    let camera_px = [camera.width(), camera.height()];
    if !same_shape(photo_px, camera_px) {
        return Err(PhotoError::CameraSize { photo_px, camera_px });
    }
    Ok(camera.scaled(photo_px[0], photo_px[1])?)
}

/// Whether one scale turns one size into the other, with each side of the smaller rounded either way.
fn same_shape(a: [u32; 2], b: [u32; 2]) -> bool {
    let (small, large) = if a[0] <= b[0] { (a, b) } else { (b, a) };
    let scales = |slack: f64| [0, 1].map(|i| (f64::from(small[i]) + slack) / f64::from(large[i]));
    let (least, most) = (scales(-1.0), scales(1.0));
    least[0].max(least[1]) < most[0].min(most[1])
}

#[cfg(test)]
mod tests;
