//! Turns the bytes of a JPEG or PNG into 8-bit RGB.
//!
//! Invariant: no room is taken for pixels until their number is within the limits and the file is
//! long enough to hold them.

use std::io::Cursor;

use image::codecs::jpeg::JpegDecoder;
use image::codecs::png::PngDecoder;
use image::{ImageDecoder, ImageError, Limits};

use super::metadata::Metadata;
use super::{PIXELS_MAX, SIDE_PX_MAX};
use crate::error::PhotoError;

const JPEG_MAGIC: &[u8] = b"\xff\xd8\xff";
const PNG_MAGIC: &[u8] = b"\x89PNG\r\n\x1a\n";

/// A JPEG spends at least one bit on a block of 64 pixels.
const JPEG_PIXELS_PER_BYTE_MAX: u64 = 8 * 64;
/// Deflate shrinks by at most 1032 to 1, and a pixel has at least one bit.
const PNG_PIXELS_PER_BYTE_MAX: u64 = 8 * 1032;
/// What the PNG decoder may take for rows, text and colour profiles.
const PNG_SCRATCH_BYTES_MAX: u64 = 64 << 20;

/// Formats that people bring, by the bytes at an offset.
const OTHER_FORMATS: &[(usize, &[u8], &str)] = &[
    (4, b"ftypavi", "AVIF"),
    (4, b"ftyphe", "HEIC"),
    (4, b"ftypmif1", "HEIC"),
    (4, b"ftypmsf1", "HEIC"),
    (4, b"ftyp", "a video or camera raw file"),
    (8, b"WEBP", "WebP"),
    (0, b"II*\0", "TIFF or camera raw"),
    (0, b"MM\0*", "TIFF or camera raw"),
    (0, b"GIF8", "GIF"),
    (0, b"BM", "BMP"),
    (0, b"\xff\x0a", "JPEG XL"),
    (4, b"JXL ", "JPEG XL"),
    (4, b"jP  ", "JPEG 2000"),
    (0, b"v/1\x01", "OpenEXR"),
    (0, b"P5", "PGM"),
    (0, b"P6", "PPM"),
];

/// A file whose header has passed all checks.
pub(super) struct Header<'a> {
    pub(super) size_px: [u32; 2],
    pub(super) metadata: Metadata,
    decoder: Box<dyn ImageDecoder + 'a>,
}

impl<'a> Header<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, PhotoError> {
        let (mut decoder, pixels_per_byte_max): (Box<dyn ImageDecoder>, _) =
            if bytes.starts_with(JPEG_MAGIC) {
                (Box::new(open_jpeg(bytes)?), JPEG_PIXELS_PER_BYTE_MAX)
            } else if bytes.starts_with(PNG_MAGIC) {
                (Box::new(open_png(bytes)?), PNG_PIXELS_PER_BYTE_MAX)
            } else {
                return Err(other_format(bytes));
            };
        let size_px: [u32; 2] = decoder.dimensions().into();
        match check_size(size_px)? {
            0 => return Err(PhotoError::Damaged("it has no pixels".to_owned())),
            pixels if pixels > pixels_per_byte_max * bytes.len() as u64 => {
                return Err(PhotoError::Truncated);
            }
            _ => {}
        }
        let exif = decoder.exif_metadata().ok().flatten();
        let metadata = exif.map(Metadata::parse).transpose()?.unwrap_or_default();
        Ok(Self { size_px, metadata, decoder })
    }

    pub(super) fn into_rgb(self) -> Result<Vec<u8>, PhotoError> {
        let colour = self.decoder.color_type();
        let pixels = self.size_px[0] as usize * self.size_px[1] as usize;
        let mut samples = vec![0; pixels * usize::from(colour.bytes_per_pixel())];
        self.decoder.read_image_boxed(&mut samples).map_err(damaged)?;
        if colour.bytes_per_pixel() > colour.channel_count() {
            let high_byte = |&sample: &[u8; 2]| u16::from_ne_bytes(sample).to_be_bytes()[0];
            samples = samples.as_chunks().0.iter().map(high_byte).collect();
        }
        let over_white = |value: u8, alpha: u8| {
            255 - ((255 - u16::from(value)) * u16::from(alpha) + 255).to_be_bytes()[0]
        };
        let rgb: Vec<[u8; 3]> = match colour.channel_count() {
            1 => samples.iter().map(|&grey| [grey; 3]).collect(),
            2 => samples.as_chunks().0.iter().map(|&[grey, a]| [over_white(grey, a); 3]).collect(),
            3 => return Ok(samples),
            _ => {
                let blend = |&[r, g, b, a]: &[u8; 4]| [r, g, b].map(|value| over_white(value, a));
                samples.as_chunks().0.iter().map(blend).collect()
            }
        };
        Ok(rgb.into_flattened())
    }
}

/// Returns the number of pixels.
pub(crate) fn check_size([width, height]: [u32; 2]) -> Result<u64, PhotoError> {
    let pixels = u64::from(width) * u64::from(height);
    if width.max(height) > SIDE_PX_MAX || pixels > PIXELS_MAX {
        return Err(PhotoError::TooLarge { width, height });
    }
    Ok(pixels)
}

fn open_jpeg(bytes: &[u8]) -> Result<impl ImageDecoder, PhotoError> {
    let decoder = JpegDecoder::new(Cursor::new(bytes));
    if let Ok(decoder) = &decoder {
        check_size(decoder.dimensions().into())?;
    }
    // The decoder would fill in what is missing without a word.
    jpeg_end(bytes).ok_or(PhotoError::Truncated)?;
    decoder.map_err(damaged)
}

/// Finds the end-of-image marker. Segments are skipped by their length, since a thumbnail has such
/// a marker too; the video of a motion photo may follow it.
fn jpeg_end(bytes: &[u8]) -> Option<usize> {
    let mut at = 2;
    loop {
        at += bytes.get(at..)?.iter().position(|&byte| byte == 0xff)? + 1;
        match *bytes.get(at)? {
            0xd9 => return Some(at),
            // A stuffed zero, markers without a segment, padding.
            0x00 | 0x01 | 0xd0..=0xd8 | 0xff => {}
            _ => at += 1 + usize::from(u16::from_be_bytes(*bytes.get(at + 1..)?.first_chunk()?)),
        }
    }
}

fn open_png(bytes: &[u8]) -> Result<impl ImageDecoder, PhotoError> {
    let side = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let (width, height) = side(16).zip(side(20)).ok_or(PhotoError::Truncated)?;
    check_size([width, height])?;
    let mut limits = Limits::default();
    limits.max_alloc = Some(PNG_SCRATCH_BYTES_MAX);
    PngDecoder::with_limits(Cursor::new(bytes), limits).map_err(damaged)
}

fn other_format(bytes: &[u8]) -> PhotoError {
    let holds = |at: usize, magic| bytes.get(at..).is_some_and(|rest| rest.starts_with(magic));
    let known = OTHER_FORMATS.iter().find(|(at, magic, _)| holds(*at, magic));
    known.map_or(PhotoError::NotAnImage, |(_, _, name)| PhotoError::Format(name))
}

fn damaged(error: ImageError) -> PhotoError {
    if matches!(&error, ImageError::IoError(io) if io.kind() == std::io::ErrorKind::UnexpectedEof) {
        return PhotoError::Truncated;
    }
    PhotoError::Damaged(error.to_string().trim().to_owned())
}
