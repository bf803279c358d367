//! What can go wrong between files and a map.

use std::io;
use std::path::{Path, PathBuf};

use anchorhold_localization::{CameraError, FeatureError};
use anchorhold_mapping::{BLANK, MapError, first_few};

use crate::photo::{PIXELS_MAX, SIDE_PX_MAX};

/// Why a photo, a model or a map could not be read, built or written.
///
/// [`Error::Photo`], [`Error::Read`] and [`Error::Write`] name the file, and their source says why.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or folder cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// Which one.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A file or folder cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// Which one.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A file is not a photo that can be used.
    #[error("cannot use the photo {}", path.display())]
    Photo {
        /// Which one.
        path: PathBuf,
        /// Why.
        source: PhotoError,
    },
    /// There is no model, or it is damaged.
    #[error("{}: {problem}", path.display())]
    Model {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong, and where in the file.
        problem: String,
    },
    /// The model names photos that are not there.
    #[error(
        "{} of the model's {photos} photos are missing: {}",
        paths.len(),
        first_few(paths.iter().map(|path| path.display().to_string()))
    )]
    MissingPhotos {
        /// Where they were expected.
        paths: Vec<PathBuf>,
        /// How many photos the model has.
        photos: usize,
    },
    /// The model has frames whose pose is missing or not finite.
    #[error(
        "{}: the pose of {} is missing or not finite, as when tracking was lost",
        path.display(),
        first_few(frames.iter().cloned())
    )]
    LostPoses {
        /// The model's file.
        path: PathBuf,
        /// The frames, as the model names them.
        frames: Vec<String>,
    },
    /// Fewer than two photos show anything.
    #[error("{blank} of {photos} photos are {BLANK}")]
    Blank {
        /// The blank ones.
        blank: usize,
        /// How many photos the model has.
        photos: usize,
    },
    /// The feature detector failed.
    #[error("feature extraction failed: {0}")]
    Extraction(String),
    /// Keypoints or landmarks are outside the limits.
    #[error(transparent)]
    Features(#[from] FeatureError),
    /// Nothing can be triangulated from fewer than two photos.
    #[error("a map needs at least 2 posed photos, and the model has {0}")]
    TooFewPhotos(usize),
    /// The photos were taken from one place.
    #[error(
        "the photos were taken from nearly one place, so they show no depth: step sideways \
         between photos instead of turning on the spot"
    )]
    NoBaseline,
    /// The model is earth-centred, or not in meters. Holds the distance.
    #[error(
        "a camera is {0:.0} m from the model's origin, which is the anchor: move the origin into \
         the scene, and check that the unit is meters"
    )]
    FarFromOrigin(f64),
    /// The photos fit the poses far better under another convention. Says which.
    #[error("the poses do not fit the photos, but they do with {0}")]
    WrongConvention(&'static str),
    /// The photos match each other, but not where the poses say.
    #[error(
        "the poses do not fit the photos: only {consistent} of {matches} feature matches agree \
         with them; check the axes, the intrinsics, and that each pose belongs to its photo"
    )]
    InconsistentPoses {
        /// Matches that agree with the poses.
        consistent: usize,
        /// Matches by appearance.
        matches: usize,
    },
    /// The photos hardly overlap, or show nothing distinct.
    #[error(
        "only {0} landmarks were found, too few to localize a photo: take sharp photos of textured \
         surfaces, each overlapping the next by more than half, and check their poses"
    )]
    TooFewLandmarks(usize),
}

/// Why bytes are not a photo that can be used.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PhotoError {
    /// An image of a format that is not read. Holds its name.
    #[error("it is {0}, and only JPEG and PNG are read: convert it, as with `magick IN OUT.jpg`")]
    Format(&'static str),
    /// No known image format.
    #[error("it is not a JPEG or PNG image")]
    NotAnImage,
    /// Refused before any pixel is decoded.
    #[error(
        "it claims {width} x {height} pixels; the limits are {SIDE_PX_MAX} a side and {} \
         megapixels", PIXELS_MAX / 1_000_000
    )]
    TooLarge {
        /// As claimed.
        width: u32,
        /// As claimed.
        height: u32,
    },
    /// The file ends before its pixels do.
    #[error("the file is truncated: copy it again")]
    Truncated,
    /// The decoder failed. Holds its message.
    #[error("the file is damaged: {0}")]
    Damaged(String),
    /// The file does not say whether its stored or its displayed pixels are the mirror image.
    #[error(
        "its EXIF orientation {0} mirrors it, and a mirror image has no pose: save it as the scene \
         really looks, with `magick IN -auto-orient OUT.jpg` if it is displayed correctly, or \
         `exiftool -Orientation#=1 IN` if it is displayed mirrored"
    )]
    Mirrored(u32),
    /// The pixels do not fit the stated size.
    #[error("{bytes} bytes are not the pixels of a {width} x {height} RGB image")]
    PixelCount {
        /// As given.
        width: u32,
        /// As given.
        height: u32,
        /// As given.
        bytes: usize,
    },
    /// It is not a uniformly resized copy of what its camera describes.
    #[error(
        "it is {} x {} pixels but its camera is {} x {}: {}",
        photo_px[0], photo_px[1], camera_px[0], camera_px[1],
        if (photo_px[0] < photo_px[1]) == (camera_px[0] < camera_px[1]) {
            "a photo may be resized, but not cropped or stretched"
        } else {
            "the camera must describe the pixels as they are stored, before any EXIF rotation"
        }
    )]
    CameraSize {
        /// Width and height.
        photo_px: [u32; 2],
        /// Width and height.
        camera_px: [u32; 2],
    },
    /// No valid camera has its size.
    #[error(transparent)]
    Camera(#[from] CameraError),
}

impl From<MapError> for Error {
    fn from(error: MapError) -> Self {
        match error {
            MapError::NoBaseline => Self::NoBaseline,
            MapError::WrongConvention(convention) => Self::WrongConvention(convention),
            MapError::InconsistentPoses { consistent, matches } => {
                Self::InconsistentPoses { consistent, matches }
            }
            MapError::TooFewLandmarks(landmarks) => Self::TooFewLandmarks(landmarks),
            MapError::Blank { blank, frames } => Self::Blank { blank, photos: frames },
            MapError::Features(error) => Self::Features(error),
        }
    }
}

impl Error {
    pub(crate) fn model(path: &Path, problem: impl Into<String>) -> Self {
        Self::Model { path: path.to_owned(), problem: problem.into() }
    }

    pub(crate) fn photo(path: &Path, source: PhotoError) -> Self {
        Self::Photo { path: path.to_owned(), source }
    }

    pub(crate) fn write(path: &Path, source: io::Error) -> Self {
        Self::Write { path: path.to_owned(), source }
    }
}

/// Reads a file or a pipe of at most `bytes_max`.
pub(crate) fn read_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Error> {
    use io::Read as _;
    let read = || {
        let too_large = || io::Error::other(format!("it is larger than {} MiB", bytes_max >> 20));
        let file = std::fs::File::open(path)?;
        if file.metadata()?.len() > bytes_max {
            return Err(too_large());
        }
        let mut bytes = Vec::new();
        let length = file.take(bytes_max + 1).read_to_end(&mut bytes)?;
        if length as u64 > bytes_max { Err(too_large()) } else { Ok(bytes) }
    };
    read().map_err(|source| Error::Read { path: path.to_owned(), source })
}
