//! Reads posed photos: a COLMAP model, text or binary, or a `transforms.json`.
//!
//! The model's frame is the anchor's. Camera axes are converted to COLMAP's: x right, y down,
//! z forward. A model's own points are never read.

mod colmap;
mod transforms;

use std::path::{Path, PathBuf};

use anchorhold_localization::Camera;
use nalgebra::Isometry3;

use crate::error::{Error, read_file};

const FILE_BYTES_MAX: u64 = 4 << 30;
/// Where a model is looked for below the given folder, in order.
/// instant-ngp's `record3d2nerf.py` rescales its `transforms.json`, and keeps the metric one in
/// `arkit_transforms`.
const FOLDERS: &[&str] = &["arkit_transforms", "", "0", "sparse", "sparse/0", "colmap/sparse/0"];

/// A photo with its camera and pose.
#[derive(Clone, Debug, PartialEq)]
pub struct PosedPhoto {
    /// As the model names it.
    pub name: String,
    /// Where the file is, or was expected.
    pub path: PathBuf,
    /// The intrinsics. The file may be a uniformly resized copy of this size.
    pub camera: Camera,
    /// The pose, in meters.
    pub anchor_from_camera: Isometry3<f64>,
}

/// The posed photos of one capture.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Model {
    /// A COLMAP model's by name, a `transforms.json`'s in its order.
    pub photos: Vec<PosedPhoto>,
    /// What was odd about the files, as sentences for the user.
    pub warnings: Vec<String>,
}

impl Model {
    /// Reads the model at `path`: a `transforms.json`, a file of a COLMAP model, or a folder that
    /// holds either, directly or as `sparse/0`.
    ///
    /// `images` is the folder of the photos. Without it, they are looked for where the model's
    /// tools put them. That each is there is checked by [`crate::build_map`].
    ///
    /// # Errors
    /// If there is no model, or it is truncated, damaged or uses an unsupported camera.
    pub fn read(path: &Path, images: Option<&Path>) -> Result<Self, Error> {
        Self::read_with(path, images, false)
    }

    fn read_with(path: &Path, images: Option<&Path>, skips_missing: bool) -> Result<Self, Error> {
        if let Some(images) = images
            && !metadata(images)?.is_dir()
        {
            return Err(Error::model(images, "the folder of the photos is not a folder"));
        }
        let file = Self::file(path)?;
        let ending = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let folder = file.parent().unwrap_or(Path::new(""));
        let mut model = match ending.as_str() {
            "json" => transforms::read(&file, images, skips_missing)?,
            "bin" => place_photos(colmap::read_binary(folder)?, folder, images),
            "txt" => place_photos(colmap::read_text(folder)?, folder, images),
            _ => return Err(no_model(path)),
        };
        if skips_missing {
            let named = model.photos.len();
            model.photos.retain(|photo| photo.path.is_file());
            model.warnings.extend(skipped(named, model.photos.len()));
        }
        let mut paths: Vec<&Path> = model.photos.iter().map(|photo| &*photo.path).collect();
        paths.sort_unstable();
        if let Some(pair) = paths.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Error::model(&file, format!("{} has two poses", pair[0].display())));
        }
        Ok(model)
    }

    /// The file that [`Model::read`] reads for `path`.
    ///
    /// # Errors
    /// If there is no model.
    pub fn file(path: &Path) -> Result<PathBuf, Error> {
        if metadata(path)?.is_dir() { find(path) } else { Ok(path.to_owned()) }
    }

    /// As [`Model::read`], but leaves out photos that are not there, with a warning.
    ///
    /// # Errors
    /// As [`Model::read`].
    pub fn read_present(path: &Path, images: Option<&Path>) -> Result<Self, Error> {
        Self::read_with(path, images, true)
    }
}

fn metadata(path: &Path) -> Result<std::fs::Metadata, Error> {
    path.metadata().map_err(|source| Error::Read { path: path.to_owned(), source })
}

/// A warning if photos were left out.
fn skipped(named: usize, kept: usize) -> Option<String> {
    (kept < named).then(|| format!("skipped {} of {named} photos that are missing", named - kept))
}

/// Binary before text, as in COLMAP.
fn find(folder: &Path) -> Result<PathBuf, Error> {
    let names = ["transforms.json", "images.bin", "images.txt", "transforms_train.json"];
    let mut files =
        FOLDERS.iter().flat_map(|below| names.map(|name| folder.join(below).join(name)));
    files.find(|file| file.is_file()).ok_or_else(|| no_model(folder))
}

fn no_model(path: &Path) -> Error {
    Error::model(
        path,
        "no model found: expected cameras.txt and images.txt, cameras.bin and images.bin, or \
         transforms.json",
    )
}

/// Puts a COLMAP model's relative paths below `images`, or else below the first usual place that
/// holds one of its photos: projects have `images` beside `sparse`.
fn place_photos(mut model: Model, folder: &Path, images: Option<&Path>) -> Model {
    let places = ["images", "", "../images", "../../images", "../../../images"];
    let holds_one = |root: &PathBuf| model.photos.iter().any(|p| root.join(&p.path).is_file());
    let usual = || places.into_iter().map(|place| folder.join(place)).find(holds_one);
    let root = images.map(Path::to_owned).or_else(usual).unwrap_or_else(|| folder.to_owned());
    model.photos.iter_mut().for_each(|photo| photo.path = root.join(&photo.path));
    model
}

/// Reads UTF-8, or the UTF-16 that Windows tools write, without its byte order mark.
fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = read_file(path, FILE_BYTES_MAX)?;
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    Ok(match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    })
}

/// Positions are squared and summed, which must not overflow. Earth-centred ones fit.
fn check_position(position: &[f64]) -> Result<(), String> {
    let bad = position.iter().find(|value| !(-1e9..=1e9).contains(*value));
    bad.map_or(Ok(()), |value| Err(format!("{value:e} is not a position in meters")))
}

#[cfg(test)]
mod tests;
