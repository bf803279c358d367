//! Reads position, focal length and orientation from EXIF.
//!
//! Editors copy EXIF without correcting it and devices write zeros for "unknown", so a value that
//! cannot be right counts as absent.

use anchorhold_geometry::GeoPoint;
use exif::{Exif, In, Tag, Value};

use super::same_shape;
use crate::error::PhotoError;

/// A frame of 35 mm film is 36 x 24 mm.
const FILM_WIDTH_MM: f64 = 36.0;
const FILM_DIAGONAL_MM: f64 = 43.267;
/// How far a lens is from its nominal focal length, through focusing and manufacture.
const NOMINAL_SIGMA: f64 = 0.03;
/// Without EXIF: between a phone's main camera (0.7) and a normal lens (1.2), over the longer side.
const TYPICAL_RATIO: f64 = 0.85;
const TYPICAL_SIGMA: f64 = 0.3;
/// Focal lengths over the longer side that are believed.
const PLAUSIBLE_RATIOS: std::ops::RangeInclusive<f64> = 0.15..=100.0;
/// An editor that shrinks a photo rewrites its size in EXIF but keeps the sensor's focal-plane
/// resolution, which then overstates the focal length by the same factor. So the resolution is
/// believed only with a size that a sensor has (5 megapixels, above the usual export sizes), ...
const SENSOR_SIDE_PX_MIN: u32 = 2592;
/// ... or if it makes the photo as wide as an APS-C sensor, which a shrunken one is not.
const SENSOR_SIDE_MM_MIN: f64 = 22.0;

/// Where a photo was taken, by the device's own account.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Gps {
    /// WGS84, north positive, in `[-90, 90]`.
    pub latitude_deg: f64,
    /// WGS84, east positive, in `[-180, 180)`.
    pub longitude_deg: f64,
    /// Above sea level, which is up to 110 m from the WGS84 ellipsoid.
    pub altitude_m: Option<f64>,
    /// The horizontal error that the device stated. Positive.
    pub accuracy_m: Option<f64>,
}

/// The clockwise turn that shows the stored pixels upright.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rotation {
    /// EXIF orientation 1, or none.
    #[default]
    None,
    /// EXIF orientation 6.
    Clockwise90,
    /// EXIF orientation 3.
    Clockwise180,
    /// EXIF orientation 8.
    Clockwise270,
}

/// A focal length that should be refined with the pose.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FocalGuess {
    /// In stored pixels.
    pub length_px: f64,
    /// One standard deviation, as a share of the length.
    pub relative_sigma: f64,
    /// Where it comes from.
    pub source: FocalSource,
}

/// Where a [`FocalGuess`] comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FocalSource {
    /// EXIF's `FocalLengthIn35mmFilm`.
    Equivalent35mm,
    /// EXIF's `FocalLength` and `FocalPlaneXResolution`.
    FocalPlane,
    /// Nothing in the file: a typical camera's.
    Typical,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Metadata {
    pub(super) gps: Option<Gps>,
    pub(super) rotation: Rotation,
    focal_35mm: Option<f64>,
    focal_mm: Option<f64>,
    /// Pixels of `original_px` to a millimeter of the sensor.
    px_per_mm: Option<f64>,
    original_px: Option<[u32; 2]>,
}

impl Metadata {
    /// `tiff` is the payload of a JPEG's EXIF segment or of a PNG's `eXIf` chunk.
    pub(super) fn parse(tiff: Vec<u8>) -> Result<Self, PhotoError> {
        let parsed = exif::Reader::new().continue_on_error(true).read_raw(tiff);
        let Ok(exif) = parsed.or_else(|error| error.distill_partial_result(|_| {})) else {
            return Ok(Self::default());
        };
        let rotation = match integer(&exif, Tag::Orientation) {
            Some(mirrored @ (2 | 4 | 5 | 7)) => return Err(PhotoError::Mirrored(mirrored)),
            Some(6) => Rotation::Clockwise90,
            Some(3) => Rotation::Clockwise180,
            Some(8) => Rotation::Clockwise270,
            _ => Rotation::None,
        };
        let side = |tag| integer(&exif, tag).filter(|&side| side > 0);
        Ok(Self {
            gps: gps(&exif),
            rotation,
            focal_35mm: positive(&exif, Tag::FocalLengthIn35mmFilm),
            focal_mm: positive(&exif, Tag::FocalLength),
            px_per_mm: px_per_mm(&exif),
            original_px: side(Tag::PixelXDimension).zip(side(Tag::PixelYDimension)).map(Into::into),
        })
    }

    pub(super) fn focal_guess(&self, [width, height]: [u32; 2]) -> FocalGuess {
        // An editor may have turned the pixels, so sizes are compared longer side first.
        let sorted = |[a, b]: [u32; 2]| [a.max(b), a.min(b)];
        let size = sorted([width, height]);
        let original = self.original_px.map_or(size, sorted);
        let [long, short] = size.map(f64::from);
        let guess = |length_px, relative_sigma, source| FocalGuess {
            length_px,
            relative_sigma: if same_shape(size, original) { relative_sigma } else { TYPICAL_SIGMA },
            source,
        };
        // Makers compare either the widths or the diagonals, and do not say which.
        let equivalent = self.focal_35mm.map(|mm| {
            let by_width = mm * long / FILM_WIDTH_MM;
            let by_diagonal = mm * long.hypot(short) / FILM_DIAGONAL_MM;
            let mean = (by_width + by_diagonal) / 2.0;
            let sigma = NOMINAL_SIGMA.hypot((by_width - by_diagonal) / mean).hypot(0.5 / mm);
            guess(mean, sigma, FocalSource::Equivalent35mm)
        });
        let sensor_mm = self.px_per_mm.map(|px_per_mm| f64::from(original[0]) / px_per_mm);
        let sensor_mm =
            sensor_mm.filter(|&mm| original[0] >= SENSOR_SIDE_PX_MIN || mm >= SENSOR_SIDE_MM_MIN);
        let plane = self.focal_mm.zip(sensor_mm).map(|(focal_mm, sensor_mm)| {
            guess(focal_mm / sensor_mm * long, NOMINAL_SIGMA, FocalSource::FocalPlane)
        });
        let mut guesses = equivalent.into_iter().chain(plane);
        guesses.find(|guess| PLAUSIBLE_RATIOS.contains(&(guess.length_px / long))).unwrap_or(guess(
            TYPICAL_RATIO * long,
            TYPICAL_SIGMA,
            FocalSource::Typical,
        ))
    }
}

fn px_per_mm(exif: &Exif) -> Option<f64> {
    let unit_mm = match integer(exif, Tag::FocalPlaneResolutionUnit) {
        None | Some(2) => 25.4,
        Some(3) => 10.0,
        Some(4) => 1.0,
        Some(5) => 0.001,
        Some(_) => return None,
    };
    Some(positive(exif, Tag::FocalPlaneXResolution)? / unit_mm)
}

fn gps(exif: &Exif) -> Option<Gps> {
    let angle = |tag, hemisphere, negative| {
        let part = |index| number(exif, tag, index).unwrap_or(0.0);
        let degrees = number(exif, tag, 0)? + part(1) / 60.0 + part(2) / 3600.0;
        Some(if letter(exif, hemisphere) == Some(negative) { -degrees.abs() } else { degrees })
    };
    let latitude_deg = angle(Tag::GPSLatitude, Tag::GPSLatitudeRef, b'S')?;
    let longitude_deg = angle(Tag::GPSLongitude, Tag::GPSLongitudeRef, b'W')?;
    let void = letter(exif, Tag::GPSStatus) == Some(b'V');
    if void || (latitude_deg == 0.0 && longitude_deg == 0.0) {
        return None;
    }
    let point = GeoPoint::new(latitude_deg, longitude_deg, 0.0).ok()?;
    let below_sea_level = integer(exif, Tag::GPSAltitudeRef) == Some(1);
    let altitude_m = number(exif, Tag::GPSAltitude, 0)
        .map(|meters| if below_sea_level { -meters.abs() } else { meters })
        .filter(|&meters| GeoPoint::new(0.0, 0.0, meters).is_ok());
    Some(Gps {
        latitude_deg: point.latitude_deg(),
        longitude_deg: point.longitude_deg(),
        altitude_m,
        accuracy_m: positive(exif, Tag::GPSHPositioningError),
    })
}

fn value(exif: &Exif, tag: Tag) -> Option<&Value> {
    exif.get_field(tag, In::PRIMARY).map(|field| &field.value)
}

fn integer(exif: &Exif, tag: Tag) -> Option<u32> {
    value(exif, tag)?.get_uint(0)
}

fn letter(exif: &Exif, tag: Tag) -> Option<u8> {
    let Value::Ascii(lines) = value(exif, tag)? else { return None };
    lines.first()?.first().map(u8::to_ascii_uppercase)
}

fn number(exif: &Exif, tag: Tag, index: usize) -> Option<f64> {
    let value = value(exif, tag)?;
    let number = if let Value::Rational(parts) = value {
        parts.get(index)?.to_f64()
    } else if let Value::SRational(parts) = value {
        parts.get(index)?.to_f64()
    } else {
        f64::from(value.get_uint(index)?)
    };
    number.is_finite().then_some(number)
}

fn positive(exif: &Exif, tag: Tag) -> Option<f64> {
    number(exif, tag, 0).filter(|&number| number > 0.0)
}
