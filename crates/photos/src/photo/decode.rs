//! Turns the bytes of a JPEG or PNG into 8-bit RGB.
//!
//! Invariant: no room is taken for pixels until their number is within the limits and the file is
//! long enough to hold them.

use std::io::Cursor;

use zune_jpeg::JpegDecoder;
use zune_jpeg::zune_core::bytestream::ZCursor;
use zune_jpeg::zune_core::colorspace::ColorSpace;
use zune_jpeg::zune_core::options::DecoderOptions;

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
const PNG_SCRATCH_BYTES_MAX: usize = 64 << 20;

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
    decoder: Decoder<'a>,
}

/// One that has read the header.
enum Decoder<'a> {
    Jpeg(Box<JpegDecoder<ZCursor<&'a [u8]>>>),
    Png(Box<png::Reader<Cursor<&'a [u8]>>>),
}

impl<'a> Header<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, PhotoError> {
        let (size_px, exif, pixels_per_byte_max, decoder) = if bytes.starts_with(JPEG_MAGIC) {
            let jpeg = Box::new(open_jpeg(bytes)?);
            (jpeg_size(&jpeg), jpeg.exif().cloned(), JPEG_PIXELS_PER_BYTE_MAX, Decoder::Jpeg(jpeg))
        } else if bytes.starts_with(PNG_MAGIC) {
            let png = Box::new(open_png(bytes)?);
            let exif = png.info().exif_metadata.as_deref().map(<[u8]>::to_vec);
            (png.info().size().into(), exif, PNG_PIXELS_PER_BYTE_MAX, Decoder::Png(png))
        } else {
            return Err(other_format(bytes));
        };
        match check_size(size_px)? {
            0 => return Err(PhotoError::Damaged("it has no pixels".to_owned())),
            pixels if pixels > pixels_per_byte_max * bytes.len() as u64 => {
                return Err(PhotoError::Truncated);
            }
            _ => {}
        }
        let metadata = exif.map(Metadata::parse).transpose()?.unwrap_or_default();
        Ok(Self { size_px, metadata, decoder })
    }

    pub(super) fn into_rgb(self) -> Result<Vec<u8>, PhotoError> {
        let pixels = self.size_px[0] as usize * self.size_px[1] as usize;
        let samples = match self.decoder {
            Decoder::Jpeg(mut jpeg) => jpeg.decode().map_err(damaged)?,
            Decoder::Png(mut png) => {
                let mut samples = vec![0; pixels * png.output_color_type().0.samples()];
                png.next_frame(&mut samples).map_err(png_error)?;
                samples
            }
        };
        let over_white = |value: u8, alpha: u8| {
            255 - ((255 - u16::from(value)) * u16::from(alpha) + 255).to_be_bytes()[0]
        };
        let rgb: Vec<[u8; 3]> = match samples.len() / pixels {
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

fn open_jpeg(bytes: &[u8]) -> Result<JpegDecoder<ZCursor<&[u8]>>, PhotoError> {
    let options = DecoderOptions::default().set_strict_mode(false);
    let options = options.set_max_width(usize::MAX).set_max_height(usize::MAX);
    let options = options.jpeg_set_out_colorspace(ColorSpace::RGB);
    let mut decoder = JpegDecoder::new_with_options(ZCursor::new(bytes), options);
    let header = decoder.decode_headers();
    check_size(jpeg_size(&decoder))?;
    // The decoder would fill in what is missing without a word.
    jpeg_end(bytes).ok_or(PhotoError::Truncated)?;
    header.map(|()| decoder).map_err(damaged)
}

/// Zero if the header could not be read.
fn jpeg_size(decoder: &JpegDecoder<ZCursor<&[u8]>>) -> [u32; 2] {
    decoder.info().map_or([0; 2], |info| [info.width, info.height].map(u32::from))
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

fn open_png(bytes: &[u8]) -> Result<png::Reader<Cursor<&[u8]>>, PhotoError> {
    let side = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let (width, height) = side(16).zip(side(20)).ok_or(PhotoError::Truncated)?;
    check_size([width, height])?;
    let limits = png::Limits { bytes: PNG_SCRATCH_BYTES_MAX };
    let mut decoder = png::Decoder::new_with_limits(Cursor::new(bytes), limits);
    decoder.set_transformations(png::Transformations::normalize_to_color8());
    decoder.read_info().map_err(png_error)
}

fn other_format(bytes: &[u8]) -> PhotoError {
    let holds = |at: usize, magic| bytes.get(at..).is_some_and(|rest| rest.starts_with(magic));
    let known = OTHER_FORMATS.iter().find(|(at, magic, _)| holds(*at, magic));
    known.map_or(PhotoError::NotAnImage, |(_, _, name)| PhotoError::Format(name))
}

fn png_error(error: png::DecodingError) -> PhotoError {
    let is_short = matches!(&error, png::DecodingError::IoError(io) if io.kind() == std::io::ErrorKind::UnexpectedEof);
    if is_short { PhotoError::Truncated } else { damaged(error) }
}

fn damaged(error: impl std::fmt::Display) -> PhotoError {
    PhotoError::Damaged(error.to_string().trim().to_owned())
}
