//! Reads a `transforms.json` as nerfstudio, instant-ngp and the phone capture apps write it.
//!
//! A frame's `transform_matrix` is `world_from_camera` with OpenGL's camera axes: x right, y up,
//! z backward. Each intrinsic is the frame's own or else the file's.

use std::path::{Path, PathBuf};

use anchorhold_localization::{Camera, CameraModel};
use nalgebra::{Isometry3, Matrix3, Rotation3, UnitQuaternion, Vector3};
use serde_json::Value;

use super::{Model, PosedPhoto, Reading, check_position, read_text, skipped};
use crate::error::Error;
use crate::numbers::to_usize;
use crate::photo::read_size;

/// Tried after a `file_path`, which may come without its ending.
const ENDINGS: &[&str] = &["", ".png", ".jpg", ".jpeg", ".PNG", ".JPG", ".JPEG"];
/// The order of nerfstudio's `distortion_params`.
const DISTORTION_NAMES: [&str; 6] = ["k1", "k2", "k3", "k4", "p1", "p2"];

/// Reads JSON, in which Python writes `NaN` and `Infinity` without quotes.
pub(super) fn read_json(path: &Path) -> Result<Value, Error> {
    let text = read_text(path)?;
    serde_json::from_str(&text).or_else(|error| {
        let invalid = |_| Error::model(path, format!("not valid JSON, or truncated: {error}"));
        serde_json::from_str(&quote_non_finite(&text)).map_err(invalid)
    })
}

fn quote_non_finite(text: &str) -> String {
    let (mut quoted, mut is_in_string, mut is_escaped) = (String::new(), false, false);
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c);
    for piece in text.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        if !is_in_string && word.parse::<f64>().is_ok_and(|value| !value.is_finite()) {
            quoted.extend(["\"", word, "\"", separator]);
        } else {
            quoted.push_str(piece);
        }
        is_escaped &= word.is_empty();
        is_in_string ^= separator == "\"" && !is_escaped;
        is_escaped = separator == "\\" && !is_escaped;
    }
    quoted
}

/// The model of `file`, which is the content of `path` or stands for it.
pub(super) fn read(path: &Path, file: &Value, reading: &mut Reading<'_>) -> Result<Model, Error> {
    let Reading { images, skips_missing, .. } = *reading;
    let frames = file["frames"].as_array();
    let frames = frames.ok_or_else(|| Error::model(path, "it has no list of \"frames\""))?;
    let folder = path.parent().unwrap_or(Path::new(""));
    let mut photos = Vec::new();
    for (index, frame) in frames.iter().enumerate() {
        let at = |problem: String| Error::model(path, format!("frames[{index}]: {problem}"));
        let name = frame["file_path"].as_str();
        let name = name.ok_or_else(|| at("\"file_path\" is missing".to_owned()))?;
        let mut photo_path = locate(name, images, folder);
        if !photo_path.is_file() && folder.ends_with("arkit_transforms") {
            // Its paths start from the folder of the capture.
            photo_path = locate(name, images, folder.parent().unwrap_or(folder));
        }
        if skips_missing && !photo_path.is_file() {
            continue;
        }
        if is_lost(&frame["transform_matrix"]) {
            reading.lost.push(format!("frames[{index}] ({name})"));
            continue;
        }
        let intrinsics = Intrinsics { frame, file };
        let size_px = match intrinsics.size_px().map_err(at)? {
            Some(size_px) => size_px,
            None => read_size(&photo_path)?,
        };
        photos.push(PosedPhoto {
            name: name.to_owned(),
            path: photo_path,
            camera: intrinsics.camera(size_px).map_err(at)?,
            anchor_from_camera: pose(&frame["transform_matrix"]).map_err(at)?,
        });
    }
    let mut warnings = Vec::from_iter(skipped(frames.len() - reading.lost.len(), photos.len()));
    if !file["applied_transform"].is_null() {
        warnings.push(format!(
            "{} has an \"applied_transform\", so its frame is not that of the COLMAP model that it \
             was made from: name that model's folder to use its frame",
            path.display()
        ));
    }
    Ok(Model { photos, warnings })
}

/// Finds a photo below `images`, or else below the file's folder. Leading folders of `name` are
/// dropped one by one: they may be `images` itself, or those of the machine that wrote the file.
fn locate(name: &str, images: Option<&Path>, folder: &Path) -> PathBuf {
    let name = name.replace('\\', "/");
    let parts: Vec<&str> = name.split('/').filter(|part| !["", "."].contains(part)).collect();
    let tails = || (0..parts.len()).map(|skip| parts[skip..].join("/"));
    let below_images = images.into_iter().flat_map(|root| tails().map(|tail| root.join(tail)));
    let stems = below_images.chain([folder.join(&name)]).chain(tails().map(|t| folder.join(t)));
    let mut candidates = stems.flat_map(|stem| {
        ENDINGS.iter().map(move |ending| {
            let mut path = stem.clone().into_os_string();
            path.push(ending);
            PathBuf::from(path)
        })
    });
    let found = candidates.find(|path| path.is_file());
    found.unwrap_or_else(|| folder.join(&name)).components().collect()
}

pub(super) fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.trim().parse().ok())
}

fn entries(matrix: &Value) -> impl Iterator<Item = &Value> {
    let rows = matrix.as_array().into_iter().flatten();
    rows.flat_map(|row| row.as_array().map_or(std::slice::from_ref(row), |row| row))
}

/// Whether it is what exporters write for a frame without tracking: nothing, zeros, or no numbers.
fn is_lost(matrix: &Value) -> bool {
    let is_void =
        |entry: &Value| entry.is_null() || number(entry).is_some_and(|it| !it.is_finite());
    let is_list = matrix.is_array() || matrix.is_null();
    is_list
        && (entries(matrix).any(is_void)
            || entries(matrix).take(12).all(|it| number(it) == Some(0.0)))
}

fn pose(matrix: &Value) -> Result<Isometry3<f64>, String> {
    let values: Option<Vec<f64>> = entries(matrix).map(number).collect();
    let values = values.filter(|values| [12, 16].contains(&values.len()));
    let values = values.ok_or("\"transform_matrix\" must be 4 x 4 or 3 x 4 numbers")?;
    if values[12..].iter().zip([0.0, 0.0, 0.0, 1.0]).any(|(value, due)| (value - due).abs() > 1e-3)
    {
        return Err("the last row of \"transform_matrix\" is not 0 0 0 1: is it transposed?".into());
    }
    let position = Vector3::new(values[3], values[7], values[11]);
    check_position(position.as_slice())?;
    let opengl = Matrix3::from_fn(|row, column| values[4 * row + column]);
    let axes = opengl * Matrix3::from_diagonal(&Vector3::new(1.0, -1.0, -1.0));
    // A camera exported from a 3-D editor may carry a uniform scale.
    let axes = axes / axes.column(0).norm();
    let orthonormal = (axes.transpose() * axes - Matrix3::identity()).norm() < 0.02;
    if !orthonormal {
        return Err("\"transform_matrix\" does not hold a rotation".to_owned());
    }
    if axes.column(0).cross(&axes.column(1)).dot(&axes.column(2)) < 0.0 {
        return Err("\"transform_matrix\" is left-handed: negate one axis of the world".to_owned());
    }
    let rotation = UnitQuaternion::from_rotation_matrix(&Rotation3::from_matrix_unchecked(axes));
    Ok(Isometry3::from_parts(position.into(), UnitQuaternion::from_quaternion(*rotation)))
}

struct Intrinsics<'a> {
    frame: &'a Value,
    file: &'a Value,
}

impl Intrinsics<'_> {
    fn get(&self, key: &str) -> &Value {
        if self.frame[key].is_null() { &self.file[key] } else { &self.frame[key] }
    }

    fn number(&self, key: &str) -> Result<Option<f64>, String> {
        number_in(self.get(key), key)
    }

    fn size_px(&self) -> Result<Option<[u32; 2]>, String> {
        let side = |value: f64| u32::try_from(to_usize(value)).unwrap_or(u32::MAX);
        Ok(self.number("w")?.zip(self.number("h")?).map(|(w, h)| [w, h].map(side)))
    }

    /// A frame's own angle of view comes before the file's focal length.
    fn focal_px(&self, axis: char, side_px: u32) -> Result<Option<f64>, String> {
        let (length_key, angle_key) = (format!("fl_{axis}"), format!("camera_angle_{axis}"));
        for object in [self.frame, self.file] {
            if let Some(length) = number_in(&object[&length_key], &length_key)? {
                return Ok(Some(length));
            }
            if let Some(angle) = number_in(&object[&angle_key], &angle_key)? {
                if !(0.0..std::f64::consts::PI).contains(&angle) {
                    return Err(format!("\"{angle_key}\" is {angle}, not an angle in radians"));
                }
                return Ok(Some(f64::from(side_px) / 2.0 / (angle / 2.0).tan()));
            }
        }
        Ok(None)
    }

    /// Spectacular AI calls the key `model`, which other tools use for names of their own.
    fn model_name(&self) -> Option<&str> {
        let known = self.get("model").as_str().filter(|name| name.parse::<CameraModel>().is_ok());
        self.get("camera_model").as_str().or(known)
    }

    fn is_fisheye(&self) -> Result<bool, String> {
        let flag = |key| self.get(key).as_bool() == Some(true);
        let name = self.model_name().unwrap_or("OPENCV");
        if flag("latlong") || flag("equirectangular") || !self.get("ftheta_p0").is_null() {
            return Err("panoramic and f-theta cameras are not supported".to_owned());
        }
        if ["SIMPLE_RADIAL_FISHEYE", "RADIAL_FISHEYE"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
        {
            return Ok(true);
        }
        let model = name.parse::<CameraModel>().map_err(|error| error.to_string())?;
        Ok(flag("is_fisheye") || model == CameraModel::OpenCvFisheye)
    }

    fn camera(&self, [width, height]: [u32; 2]) -> Result<Camera, String> {
        let fisheye = self.is_fisheye()?;
        let (fx, fy) = (self.focal_px('x', width)?, self.focal_px('y', height)?);
        let fx = fx.or(fy).ok_or("no focal length: give \"fl_x\" or \"camera_angle_x\"")?;
        let cx = self.number("cx")?.unwrap_or(f64::from(width) / 2.0);
        let cy = self.number("cy")?.unwrap_or(f64::from(height) / 2.0);
        let mut distortion = [0.0; 6];
        for (index, name) in DISTORTION_NAMES.into_iter().enumerate() {
            let listed = number_in(&self.get("distortion_params")[index], "distortion_params")?;
            distortion[index] = listed.or(self.number(name)?).unwrap_or(0.0);
        }
        let [k1, k2, k3, k4, p1, p2] = distortion;
        let (k5, k6) = (self.number("k5")?, self.number("k6")?);
        // Only OpenCV's rational model has these.
        let is_rational = k5.or(k6).is_some()
            || self.model_name().is_some_and(|name| name.parse() == Ok(CameraModel::FullOpenCv));
        let (model, coefficients) = if fisheye {
            (CameraModel::OpenCvFisheye, vec![k1, k2, k3, k4])
        } else if is_rational {
            let [k5, k6] = [k5, k6].map(Option::unwrap_or_default);
            (CameraModel::FullOpenCv, vec![k1, k2, p1, p2, k3, k4, k5, k6])
        } else if k4 != 0.0 {
            // nerfstudio's multiplies r^8, OpenCV's divides by r^2, and the file does not say which.
            return Err("\"k4\" is supported for fisheye cameras only: undistort first".to_owned());
        } else if k3 != 0.0 {
            (CameraModel::FullOpenCv, vec![k1, k2, p1, p2, k3, 0.0, 0.0, 0.0])
        } else if distortion != [0.0; 6] {
            (CameraModel::OpenCv, vec![k1, k2, p1, p2])
        } else {
            (CameraModel::Pinhole, Vec::new())
        };
        let params = [&[fx, fy.unwrap_or(fx), cx, cy], &coefficients[..]].concat();
        Camera::new(model, width, height, &params).map_err(|error| error.to_string())
    }
}

fn number_in(value: &Value, key: &str) -> Result<Option<f64>, String> {
    if value.is_null() {
        return Ok(None);
    }
    number(value).map(Some).ok_or_else(|| format!("\"{key}\" is not a number"))
}
