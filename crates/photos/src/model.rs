//! Reads posed photos: a COLMAP model, text or binary, a `transforms.json`, or a capture app's export.
//!
//! The model's frame is the anchor's. Camera axes are converted to COLMAP's: x right, y down,
//! z forward. A model's own points are never read.

mod apps;
mod colmap;
mod transforms;

use std::path::{Path, PathBuf};

use anchorhold_localization::{Camera, check_principal_point};
use anchorhold_mapping::first_few;
use nalgebra::Isometry3;

use crate::error::{Error, read_file};

const FILE_BYTES_MAX: u64 = 4 << 30;
/// Where a model is looked for below the given folder, in order.
/// instant-ngp's `record3d2nerf.py` rescales its `transforms.json`, and keeps the metric one in
/// `arkit_transforms`.
const FOLDERS: &[&str] = &["arkit_transforms", "", "sparse", "colmap/sparse", "keyframes"];
/// A model's file in one of them. Binary before text, as in COLMAP.
const FILES: [&str; 4] = ["transforms.json", "images.bin", "images.txt", "transforms_train.json"];
/// The files of capture apps, which a model that was made from them comes before.
const APP_FILES: [&str; 3] = ["metadata.json", "metadata", "odometry.csv"];
/// Levels of folders that are searched for a capture. Unpacking adds one or two, and Record3D another.
const LEVELS_BELOW_MAX: usize = 3;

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
    /// holds either or an export of Polycam, Record3D or Stray Scanner. Of COLMAP's `sparse/0`,
    /// `sparse/1` and so on, it reads the one with the most photos. A folder without a model stands for
    /// the only capture in the folders below it.
    ///
    /// `images` is the folder of the photos. Without it, they are looked for where the model's
    /// tools put them. That each is there is checked by [`crate::build_map`].
    ///
    /// # Errors
    /// If there is no model, or it is truncated or damaged, lacks a pose or uses an unsupported camera.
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
        let mut reading = Reading { images, skips_missing, lost: Vec::new() };
        let mut model = reading.read(&file)?;
        if !reading.lost.is_empty() {
            if !skips_missing {
                return Err(Error::LostPoses { path: file, frames: reading.lost });
            }
            let names = first_few(reading.lost.into_iter());
            model.warnings.push(format!("skipped the frames whose pose was lost: {names}"));
        }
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
        let off_center = model.photos.iter().find_map(|photo| {
            let fault = check_principal_point(&photo.camera).err()?;
            Some(format!("{}, unless it is cropped: {fault}", photo.name))
        });
        model.warnings.extend(off_center);
        Ok(model)
    }

    /// The file or folder that [`Model::read`] reads for `path`.
    ///
    /// # Errors
    /// If there is no model.
    pub fn file(path: &Path) -> Result<PathBuf, Error> {
        if metadata(path)?.is_dir() { find(path) } else { Ok(path.to_owned()) }
    }

    /// As [`Model::read`], but leaves out photos that are not there or have no pose, with a warning.
    ///
    /// # Errors
    /// As [`Model::read`].
    pub fn read_present(path: &Path, images: Option<&Path>) -> Result<Self, Error> {
        Self::read_with(path, images, true)
    }
}

/// How a model is read, and what it lacks.
struct Reading<'a> {
    images: Option<&'a Path>,
    skips_missing: bool,
    /// The frames whose pose is missing or not finite.
    lost: Vec<String>,
}

impl Reading<'_> {
    fn read(&mut self, file: &Path) -> Result<Model, Error> {
        if let Some(problem) = apps::packed_problem(file) {
            return Err(Error::model(file, problem));
        }
        let ending = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let (folder, mut warnings) = (file.parent().unwrap_or(Path::new("")), Vec::new());
        let listing = if file.is_dir() {
            apps::polycam(file)?
        } else if file.ends_with("odometry.csv") {
            apps::stray_scanner(file, self.images, &mut warnings)?
        } else if ending == "json" || file.ends_with("metadata") {
            let listing = transforms::read_json(file)?;
            apps::record3d(&listing, folder, &mut warnings).unwrap_or(listing)
        } else if ending == "bin" || ending == "txt" {
            let mut model = colmap::read(folder, ending == "bin", &mut self.lost)?;
            model.warnings.extend(other_colmap_models(folder));
            return Ok(place_photos(model, folder, self.images));
        } else {
            return Err(no_model(file));
        };
        let mut model = transforms::read(file, &listing, self)?;
        model.warnings.extend(warnings);
        Ok(model)
    }
}

fn metadata(path: &Path) -> Result<std::fs::Metadata, Error> {
    path.metadata().map_err(|source| Error::Read { path: path.to_owned(), source })
}

/// A warning if photos were left out.
fn skipped(named: usize, kept: usize) -> Option<String> {
    (kept < named).then(|| format!("skipped {} of {named} photos that are missing", named - kept))
}

/// The model in `folder`, or else the only one on the nearest level below it that has any.
fn find(folder: &Path) -> Result<PathBuf, Error> {
    let mut level = vec![folder.to_owned()];
    for depth in 0..=LEVELS_BELOW_MAX {
        if 0 < depth {
            level =
                level.iter().flat_map(|it| visible_entries(it)).filter(|it| it.is_dir()).collect();
        }
        let found = Vec::from_iter(level.iter().filter_map(|it| Some((it, find_in(it)?))));
        match found.as_slice() {
            [] => {}
            [(_, model)] => return Ok(model.clone()),
            several => {
                let names = first_few(several.iter().map(|(it, _)| it.display().to_string()));
                let problem = format!("it holds several captures, so name one of them: {names}");
                return Err(Error::model(folder, problem));
            }
        }
    }
    // Reading a ZIP file says what to do with it.
    let is_packed = |it: &PathBuf| it.extension().is_some_and(|it| it == "zip" || it == "r3d");
    visible_entries(folder).into_iter().find(is_packed).ok_or_else(|| no_model(folder))
}

/// A folder's content by name, without the hidden files that macOS adds when it copies or packs it.
fn visible_entries(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut paths = Vec::from_iter(visible.map(|entry| entry.path()));
    paths.sort_unstable();
    paths
}

fn find_in(folder: &Path) -> Option<PathBuf> {
    let model_in =
        |folder: &Path| FILES.iter().map(|name| folder.join(name)).find(|it| it.is_file());
    let folders = || FOLDERS.iter().map(|below| folder.join(below));
    let model = folders().find_map(|folder| {
        model_in(&folder).or_else(|| model_in(&colmap_models(&folder).first()?.0))
    });
    let polycam = || {
        let below = folders().flat_map(|it| apps::POLYCAM_CAMERAS.map(|name| it.join(name)));
        let named = apps::POLYCAM_CAMERAS.iter().any(|name| folder.ends_with(name));
        let mut all = named.then(|| folder.to_owned()).into_iter().chain(below);
        all.find(|cameras| !apps::polycam_files(cameras).is_empty())
    };
    let app = || APP_FILES.iter().map(|name| folder.join(name)).find(|file| file.is_file());
    model.or_else(polycam).or_else(app)
}

/// The numbered folders in which COLMAP leaves its models, each with its photos: the largest first.
fn colmap_models(parent: &Path) -> Vec<(PathBuf, usize)> {
    let listed = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let names = std::fs::read_dir(listed).into_iter().flatten().flatten().map(|it| it.file_name());
    let folders = names.map(|name| parent.join(name));
    let holds_model = |folder: &PathBuf| FILES.iter().any(|name| folder.join(name).is_file());
    let folders = Vec::from_iter(folders.filter(|it| is_numbered(it)).filter(holds_model));
    let photos = |folder: &Path| {
        let is_binary = folder.join("images.bin").is_file();
        colmap::read(folder, is_binary, &mut Vec::new()).map_or(0, |model| model.photos.len())
    };
    let counted =
        |folder: &PathBuf| (folder.clone(), if folders.len() == 1 { 0 } else { photos(folder) });
    let mut models = Vec::from_iter(folders.iter().map(counted));
    models.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    models
}

fn is_numbered(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.to_string_lossy().parse::<u16>().is_ok())
}

/// A warning if COLMAP has put some of the photos into other models than that in `folder`.
fn other_colmap_models(folder: &Path) -> Option<String> {
    let mut others = colmap_models(folder.parent().filter(|_| is_numbered(folder))?);
    others.retain(|(other, _)| other.file_name() != folder.file_name());
    let named = others.iter().map(|(other, photos)| format!("{photos} in {}", other.display()));
    (!others.is_empty()).then(|| {
        format!(
            "COLMAP has split the photos into several models, and only {} is used: there are {}",
            folder.display(),
            first_few(named)
        )
    })
}

fn no_model(path: &Path) -> Error {
    Error::model(
        path,
        "no model found: expected cameras.txt and images.txt, cameras.bin and images.bin, \
         transforms.json, or an export of Polycam (raw data), Record3D or Stray Scanner",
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

/// Reads UTF-8, or the UTF-16 that a byte order mark announces.
fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = read_file(path, FILE_BYTES_MAX)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    // UTF-16 without its mark has zero bytes.
    if let Some(at) = text.find(|it| it == '\0' || (is_malformed && it == '\u{fffd}')) {
        let line = text[..at].split('\n').count();
        let problem = format!("line {line} is not text in UTF-8; save the file as UTF-8");
        return Err(Error::model(path, problem));
    }
    Ok(text.into_owned())
}

/// Positions are squared and summed, which must not overflow. Earth-centred ones fit.
fn check_position(position: &[f64]) -> Result<(), String> {
    let bad = position.iter().find(|value| !(-1e9..=1e9).contains(*value));
    bad.map_or(Ok(()), |value| Err(format!("{value:e} is not a position in meters")))
}

#[cfg(test)]
mod tests;
