//! Reads the raw exports of capture apps, by rewriting each as a `transforms.json`.
//!
//! | app | poses and intrinsics | photos | camera axes |
//! |---|---|---|---|
//! | Polycam | `keyframes/corrected_cameras/N.json` | `keyframes/corrected_images/N.jpg` | OpenGL's |
//! | Record3D | `metadata.json`, or `metadata` of an unpacked `.r3d` | `rgb/N.jpg`, or `rgbd/N.jpg` | OpenGL's |
//! | Stray Scanner | `odometry.csv` and `camera_matrix.csv` | the frames of `rgb.mp4` | OpenCV's |

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use nalgebra::{Isometry3, Quaternion, UnitQuaternion, Vector3};
use serde_json::{Value, json};

use super::read_text;
use super::transforms::{number, read_json};
use crate::error::Error;

/// Polycam's folders of cameras, the optimized ones first.
pub(super) const POLYCAM_CAMERAS: [&str; 2] = ["corrected_cameras", "cameras"];
/// Frames that are taken from a video, at most.
const VIDEO_FRAMES_MAX: usize = 200;
/// The end of a ZIP file lists its content.
const ZIP_TAIL_BYTES: u64 = 4 << 20;

/// The files of a folder of Polycam's cameras, in the order of time.
pub(super) fn polycam_files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    // macOS leaves a hidden file beside each one that it copies.
    let shown = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut files = Vec::from_iter(shown.map(|entry| entry.path()));
    files.retain(|file| file.extension().is_some_and(|ending| ending == "json"));
    files.sort_by_key(|file| (file.as_os_str().len(), file.clone()));
    files
}

pub(super) fn polycam(cameras: &Path) -> Result<Value, Error> {
    let photos = if cameras.ends_with("cameras") { "images" } else { "corrected_images" };
    let frame = |file: &PathBuf| {
        let (it, stem) = (read_json(file)?, file.file_stem().unwrap_or_default().to_string_lossy());
        let matrix = Vec::from_iter((0..12).map(|at| &it[format!("t_{}{}", at / 4, at % 4)]));
        Ok(json!({
            "file_path": format!("{photos}/{stem}"), "transform_matrix": matrix,
            "fl_x": it["fx"], "fl_y": it["fy"], "cx": it["cx"], "cy": it["cy"],
            "w": it["width"], "h": it["height"],
        }))
    };
    let frames: Result<Vec<Value>, Error> = polycam_files(cameras).iter().map(frame).collect();
    Ok(json!({ "frames": frames? }))
}

/// `None` if the file is not Record3D's.
pub(super) fn record3d(file: &Value, folder: &Path, warnings: &mut Vec<String>) -> Option<Value> {
    // `K` is given column by column.
    let (poses, k) = (file["poses"].as_array()?, file.get("K")?);
    let photos = if folder.join("rgbd").is_dir() { "rgbd" } else { "rgb" };
    let frames = poses.iter().enumerate().map(|(at, pose)| {
        let [qx, qy, qz, qw, x, y, z] =
            std::array::from_fn(|at| number(&pose[at]).unwrap_or(f64::NAN));
        let own = &file["perFrameIntrinsicCoeffs"][at];
        json!({
            "file_path": format!("{photos}/{at}"),
            "transform_matrix": matrix([x, y, z], Quaternion::new(qw, qx, qy, qz)),
            "fl_x": own[0], "fl_y": own[1], "cx": own[2], "cy": own[3],
        })
    });
    Some(json!({
        "frames": thinned(frames.collect(), warnings),
        "fl_x": k[0], "fl_y": k[4], "cx": k[6], "cy": k[7], "w": file["w"], "h": file["h"],
    }))
}

pub(super) fn stray_scanner(
    odometry: &Path,
    images: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<Value, Error> {
    let folder = odometry.parent().unwrap_or(Path::new(""));
    if images.is_none() && !folder.join("images").is_dir() {
        let problem = "the photos of this Stray Scanner capture are a video. In its folder, run \
            `mkdir images` and `ffmpeg -i rgb.mp4 -fps_mode passthrough -start_number 0 -q:v 2 \
            images/%06d.jpg`";
        return Err(Error::model(odometry, problem));
    }
    let numbers = |line: &str| -> [f64; 9] {
        let mut cells = line.split(',').map(|cell| cell.trim().parse().unwrap_or(f64::NAN));
        std::array::from_fn(|_| cells.next().unwrap_or(f64::NAN))
    };
    let camera = read_text(&folder.join("camera_matrix.csv"))?;
    let [fx, _, cx, _, fy, cy, ..] = numbers(&Vec::from_iter(camera.lines()).join(","));
    let text = read_text(odometry)?;
    let frames = text.lines().skip(1).filter(|line| !line.trim().is_empty()).map(|line| {
        let [_, frame, x, y, z, qx, qy, qz, qw] = numbers(line);
        let opengl = Quaternion::new(qw, qx, qy, qz) * Quaternion::new(0.0, 1.0, 0.0, 0.0);
        let name = format!("images/{frame:06}");
        json!({ "file_path": name, "transform_matrix": matrix([x, y, z], opengl) })
    });
    let frames = thinned(frames.collect(), warnings);
    Ok(json!({ "frames": frames, "fl_x": fx, "fl_y": fy, "cx": cx, "cy": cy }))
}

/// The 16 numbers of a pose, row by row. One that is not finite becomes `null`.
fn matrix(position: [f64; 3], turn: Quaternion<f64>) -> Value {
    let turn = UnitQuaternion::new_normalize(turn);
    json!(
        Isometry3::from_parts(Vector3::from(position).into(), turn)
            .to_matrix()
            .transpose()
            .as_slice()
    )
}

/// Frames of a video at equal steps.
fn thinned(frames: Vec<Value>, warnings: &mut Vec<String>) -> Vec<Value> {
    let (count, step) = (frames.len(), frames.len().div_ceil(VIDEO_FRAMES_MAX).max(1));
    warnings.extend((1 < step).then(|| format!("took one in {step} of the {count} frames")));
    frames.into_iter().step_by(step).collect()
}

/// What to do with a ZIP file or a video. `None` for any other file.
pub(super) fn packed_problem(path: &Path) -> Option<String> {
    let (mut file, mut head) = (std::fs::File::open(path).ok()?, [0; 8]);
    file.read_exact(&mut head).ok()?;
    if head.ends_with(b"ftyp") {
        let problem = "a video has no poses: name the folder of a Stray Scanner capture, or export \
            Polycam's raw data or Record3D's \"EXR + JPG sequence\"";
        return Some(problem.to_owned());
    }
    if !head.starts_with(b"PK\x03\x04") {
        return None;
    }
    let (start, mut tail) =
        (file.metadata().ok()?.len().saturating_sub(ZIP_TAIL_BYTES), Vec::new());
    file.seek(SeekFrom::Start(start)).and_then(|_| file.read_to_end(&mut tail)).ok()?;
    let listing = String::from_utf8_lossy(&tail);
    let marks =
        [("keyframes/", "Polycam"), ("odometry.csv", "Stray Scanner"), ("metadata", "Record3D")];
    let app = marks.into_iter().find(|(mark, _)| listing.contains(mark));
    let of = app.map(|(_, app)| format!(" of {app}")).unwrap_or_default();
    Some(format!("it is a ZIP file{of}: unpack it, as with `unzip`, and name the folder"))
}
