//! Reads the cameras and images of a COLMAP model.
//!
//! An image's record holds its full pose even in a model with rigs, so `rigs`, `frames` and
//! `points3D` are not needed. No count in a file is trusted with an allocation. Paths are returned
//! relative to the folder of the photos.

use std::collections::BTreeMap;
use std::path::Path;

use anchorhold_localization::{Camera, CameraError, CameraModel};
use nalgebra::{Isometry3, Quaternion, UnitQuaternion, Vector3};

use super::{FILE_BYTES_MAX, Model, PosedPhoto, check_position};
use crate::error::{Error, read_file};

/// Two coordinates and the id of a point.
const POINT_2D_BYTES: u64 = 24;
const IMAGE_FIELDS: &str = "IMAGE_ID QW QX QY QZ TX TY TZ CAMERA_ID NAME";

type Cameras = BTreeMap<u32, Camera>;

/// What an image's record says.
struct Image {
    /// `camera_from_world`: the quaternion's w, x, y, z, then the translation.
    pose: [f64; 7],
    camera_id: u32,
    name: String,
}

impl Image {
    /// `None` if its pose is lost; `lost` then gets its name.
    fn posed(
        self,
        cameras: &Cameras,
        lost: &mut Vec<String>,
    ) -> Result<Option<PosedPhoto>, String> {
        if !self.pose.iter().all(|value| value.is_finite()) {
            lost.push(self.name);
            return Ok(None);
        }
        let Self { pose: [w, x, y, z, translation @ ..], camera_id, name } = self;
        let camera = cameras.get(&camera_id).cloned();
        let camera = camera.ok_or_else(|| format!("the model has no camera {camera_id}"))?;
        let rotation = Quaternion::new(w, x, y, z);
        if !(0.9..=1.1).contains(&rotation.norm()) {
            return Err(format!("QW QX QY QZ has the length {:.3e}, not 1", rotation.norm()));
        }
        check_position(&translation)?;
        let rotation = UnitQuaternion::from_quaternion(rotation);
        let camera_from_anchor = Isometry3::from_parts(Vector3::from(translation).into(), rotation);
        let path = name.replace('\\', "/").into();
        Ok(Some(PosedPhoto {
            name,
            path,
            camera,
            anchor_from_camera: camera_from_anchor.inverse(),
        }))
    }
}

fn add_camera(cameras: &mut Cameras, id: u32, camera: Camera) -> Result<(), String> {
    cameras.insert(id, camera).map_or(Ok(()), |_| Err(format!("camera {id} is defined twice")))
}

/// COLMAP writes images in the order of a hash table.
fn sorted(mut photos: Vec<PosedPhoto>, warnings: Vec<String>) -> Model {
    photos.sort_by(|a, b| a.name.cmp(&b.name));
    Model { photos, warnings }
}

/// `lost` gets the names of the images whose pose is not finite.
pub(super) fn read(folder: &Path, is_binary: bool, lost: &mut Vec<String>) -> Result<Model, Error> {
    if is_binary { read_binary(folder, lost) } else { read_text(folder, lost) }
}

fn read_text(folder: &Path, lost: &mut Vec<String>) -> Result<Model, Error> {
    let at = |path, line, problem| Error::model(path, format!("line {line}: {problem}"));
    let (cameras_path, path) = (folder.join("cameras.txt"), folder.join("images.txt"));
    let mut cameras = Cameras::new();
    for (number, line) in lines(&super::read_text(&cameras_path)?) {
        camera_line(line, &mut cameras).map_err(|problem| at(&cameras_path, number, problem))?;
    }
    let text = super::read_text(&path)?;
    let (mut photos, mut after_image) = (Vec::new(), false);
    for (number, line) in lines(&text) {
        // The line of points is empty or left out in a model that has none.
        if after_image && line.split_whitespace().all(|word| word.parse::<f64>().is_ok()) {
            after_image = false;
            if line.split_whitespace().count() % 3 == 0 {
                continue;
            }
            let problem = "the 2-D points are not triples: is the file truncated?";
            return Err(at(&path, number, problem.to_owned()));
        }
        let photo = image_line(line).and_then(|image| image.posed(&cameras, lost));
        photos.extend(photo.map_err(|problem| at(&path, number, problem))?);
        after_image = true;
    }
    let (mut warnings, count) = (Vec::new(), photos.len() + lost.len());
    if let Some(stated) = stated_images(&text).filter(|&stated| stated != count) {
        let problem = format!("its header counts {stated} images, but it has {count}");
        // Someone who takes images out by hand leaves whole lines.
        if stated > count && !text.ends_with(['\n', '\r']) {
            return Err(Error::model(&path, format!("the file is truncated: {problem}")));
        }
        warnings.push(format!("{} was edited or truncated: {problem}", path.display()));
    }
    Ok(sorted(photos, warnings))
}

/// Trimmed and numbered from 1, without comments and empty lines.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().flat_map(|line| line.split('\r')).map(str::trim);
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

fn stated_images(text: &str) -> Option<usize> {
    let (_, rest) = text.split_once("# Number of images:")?;
    rest.trim_start().split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Takes the first word off `rest`.
fn field<T: std::str::FromStr>(rest: &mut &str, name: &str) -> Result<T, String> {
    let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    *rest = after.trim_start();
    if word.is_empty() {
        return Err(format!("{name} is missing: is the file truncated?"));
    }
    word.parse().map_err(|_| format!("\"{word:.40}\" is not a valid {name}"))
}

fn camera_line(mut line: &str, cameras: &mut Cameras) -> Result<(), String> {
    let id = field(&mut line, "CAMERA_ID")?;
    add_camera(cameras, id, line.parse().map_err(|error: CameraError| error.to_string())?)
}

fn image_line(mut line: &str) -> Result<Image, String> {
    let mut names = IMAGE_FIELDS.split(' ');
    let mut name = || names.next().unwrap_or_default();
    field::<u64>(&mut line, name())?;
    let mut pose = [0.0; 7];
    for value in &mut pose {
        *value = field(&mut line, name())?;
    }
    let camera_id = field(&mut line, name())?;
    let name = line.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(line);
    if name.is_empty() {
        return Err(format!("the NAME is missing; an image is {IMAGE_FIELDS}"));
    }
    Ok(Image { pose, camera_id, name: name.to_owned() })
}

fn read_binary(folder: &Path, lost: &mut Vec<String>) -> Result<Model, Error> {
    let (mut cameras, mut photos) = (Cameras::new(), Vec::new());
    records(&folder.join("cameras.bin"), "camera", |bytes| {
        add_camera(&mut cameras, u32::from_le_bytes(bytes.take()?), bytes.camera()?)
    })?;
    records(&folder.join("images.bin"), "image", |bytes| {
        photos.extend(bytes.image()?.posed(&cameras, lost)?);
        Ok(())
    })?;
    Ok(sorted(photos, Vec::new()))
}

/// Reads a count and then exactly that many records.
fn records(
    path: &Path,
    what: &str,
    mut record: impl FnMut(&mut Bytes<'_>) -> Result<(), String>,
) -> Result<(), Error> {
    let file = read_file(path, FILE_BYTES_MAX)?;
    let mut bytes = Bytes(&file);
    let count = bytes.integer().map_err(|problem| Error::model(path, problem))?;
    for number in 1..=count {
        record(&mut bytes)
            .map_err(|why| Error::model(path, format!("{what} {number} of {count}: {why}")))?;
    }
    if !bytes.0.is_empty() {
        let problem = format!("{} bytes follow its {count} {what}s: it is damaged", bytes.0.len());
        return Err(Error::model(path, problem));
    }
    Ok(())
}

/// What is left of a little-endian file.
struct Bytes<'a>(&'a [u8]);

impl Bytes<'_> {
    const TRUNCATED: &'static str = "the file is truncated, or a count in it is wrong";

    fn take<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let (first, rest) = self.0.split_first_chunk().ok_or(Self::TRUNCATED)?;
        self.0 = rest;
        Ok(*first)
    }

    fn integer(&mut self) -> Result<u64, String> {
        self.take().map(u64::from_le_bytes)
    }

    fn fill(&mut self, values: &mut [f64]) -> Result<(), String> {
        values.iter_mut().try_for_each(|value| self.take().map(|b| *value = f64::from_le_bytes(b)))
    }

    fn camera(&mut self) -> Result<Camera, String> {
        let id = i32::from_le_bytes(self.take()?);
        let (name, count) = match (id, CameraModel::from_id(id)) {
            (_, Some(model)) => (model.name(), model.param_count()),
            (8, None) => ("SIMPLE_RADIAL_FISHEYE", 4),
            (9, None) => ("RADIAL_FISHEYE", 5),
            (_, None) => {
                let next = "run `colmap image_undistorter` first";
                return Err(format!("camera model {id} is not supported: {next}"));
            }
        };
        let mut side = || self.integer().map(|side| u32::try_from(side).unwrap_or(u32::MAX));
        let (width, height) = (side()?, side()?);
        let mut params = vec![0.0; count];
        self.fill(&mut params)?;
        Camera::named(name, width, height, &params).map_err(|error| error.to_string())
    }

    fn image(&mut self) -> Result<Image, String> {
        let _id: [u8; 4] = self.take()?;
        let mut pose = [0.0; 7];
        self.fill(&mut pose)?;
        let camera_id = u32::from_le_bytes(self.take()?);
        let end = self.0.iter().position(|&byte| byte == 0).ok_or(Self::TRUNCATED)?;
        let name = String::from_utf8_lossy(&self.0[..end]).into_owned();
        self.0 = &self.0[end + 1..];
        let points_bytes = usize::try_from(self.integer()?.saturating_mul(POINT_2D_BYTES));
        self.0 = points_bytes.ok().and_then(|skip| self.0.get(skip..)).ok_or(Self::TRUNCATED)?;
        Ok(Image { pose, camera_id, name })
    }
}
