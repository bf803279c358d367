//! The demo's localization: an anchor is hosted from frames of a rendered scene, and resolved from
//! another session's.
//!
//! The anchor stays as that of the [`room`], or is deleted afterwards. The photos and
//! frames stay in the data directory, for the examples of `docs/apps/photos.md`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anchorhold_client::{Axes, Resolver, v1};
use anchorhold_photos::{Photo, PosedPhoto, Scene};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use anyhow::Context as _;
use serde::Serialize;
use serde_json::{Value, json};

use super::room::{self, Room};
use super::{Demo, banner};

/// How the pose that was found compares with the one that the view was rendered from.
#[derive(Serialize)]
pub(super) struct Outcome {
    /// The folder of the rendered photos, their COLMAP model and `frames.json`.
    rendered_scene: PathBuf,
    photos: usize,
    landmarks: usize,
    inliers: usize,
    position_error_m: f64,
    rotation_error_deg: f64,
    /// Without --anchors and --once.
    #[serde(skip_serializing_if = "Option::is_none")]
    room: Option<Room>,
}

/// The frames of one device, in a tracking frame of its own.
struct Session {
    tracking_from_anchor: v1::RigidTransform,
    frames: Vec<v1::Observation>,
    /// As `frames.json` has it.
    description: Value,
}

/// Hosts an anchor in the scene, and resolves it through the cluster. With `keeps_room` it stays,
/// unless an earlier run has left its own.
///
/// # Errors
/// If the files cannot be written, the cluster fails, or the anchor is not found.
pub(super) async fn run(demo: &Demo, keeps_room: bool) -> anyhow::Result<Outcome> {
    let (client, folder) = (&demo.client, demo.cluster.data_dir().join("scene"));
    let [host, resolve] = tokio::task::block_in_place(|| prepare(&folder))?;
    let mut kept = if keeps_room { room::find(client).await? } else { None };
    let stays = keeps_room && kept.is_none();
    let anchor = room::anchor(stays);
    let hosted =
        client.host(host.frames, Axes::OpenCv, host.tracking_from_anchor, anchor, None).await?;
    let id = hosted.anchor.id;
    if stays {
        room::add_notes(client, &id).await?;
        kept = Some(id.clone());
    }
    let prior = v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![id.clone()] });
    let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
    let mut resolver = Resolver::new(client, request, Axes::OpenCv);
    let resolved = async {
        for (frame, second) in resolve.frames.into_iter().zip((0..).step_by(2)) {
            if let Some(found) = resolver.add_at(frame, Duration::from_secs(second)).await? {
                return Ok(found.clone());
            }
        }
        let miss = resolver.last_response().misses.first();
        let why = miss.map_or("its pose is not trusted", |miss| &miss.message);
        anyhow::bail!("the rendered anchor was not found: {why}")
    };
    let resolved = resolved.await;
    if !stays {
        client.delete_anchor(id.as_str()).await?;
    }
    let found = resolved?;
    let pose = found.tracking_from_anchor.context("the result has no tracked pose")?;
    let error =
        transform_from_wire(resolve.tracking_from_anchor).inv_mul(&transform_from_wire(pose));
    let console_url = banner::console_url(demo)?;
    Ok(Outcome {
        room: kept.map(|id| Room::new(id, &console_url, &folder)),
        rendered_scene: folder,
        photos: hosted.summary.frames as usize,
        landmarks: hosted.summary.landmarks as usize,
        inliers: found.inlier_keypoints.len(),
        position_error_m: error.translation.vector.norm(),
        rotation_error_deg: error.rotation.angle().to_degrees(),
    })
}

/// Renders the sessions that host and resolve, and writes them to `frames.json` and `frames/`.
fn prepare(folder: &Path) -> anyhow::Result<[Session; 2]> {
    let files = Scene::new(1).write(folder)?;
    std::fs::create_dir_all(folder.join("frames"))?;
    let host = Session::write(folder, &files.model.photos, [0.0, 3.0, -1.5], 0.0)?;
    let resolve = Session::write(folder, &files.queries, [2.0, 1.0, -1.6], 0.6)?;
    let both = json!({ "host": host.description, "resolve": resolve.description });
    std::fs::write(folder.join("frames.json"), serde_json::to_vec_pretty(&both)?)?;
    Ok([host, resolve])
}

impl Session {
    /// In this session the anchor is at a position, and turned about z by an angle in radians.
    fn write(
        folder: &Path,
        photos: &[PosedPhoto],
        [x, y, z]: [f64; 3],
        turn: f64,
    ) -> anyhow::Result<Self> {
        let (sin, cos) = (turn / 2.0).sin_cos();
        let tracking_from_anchor = v1::RigidTransform {
            position: Some(v1::Vector3 { x, y, z }),
            orientation: Some(v1::Quaternion { x: 0.0, y: 0.0, z: sin, w: cos }),
        };
        let (mut frames, mut described) = (Vec::new(), Vec::new());
        for PosedPhoto { name, path, camera, anchor_from_camera } in photos {
            let (pixels, file) =
                (Photo::open(path)?.grey(), format!("frames/{}", name.replace(".png", ".gray")));
            std::fs::write(folder.join(&file), &pixels)?;
            let pose = transform_to_wire(
                &(transform_from_wire(tracking_from_anchor) * anchor_from_camera),
            );
            let (model, params) = (camera.model().to_string(), camera.params().to_vec());
            let (width, height) = (camera.width(), camera.height());
            // The scene has z up.
            let rotation = anchor_from_camera.rotation.to_rotation_matrix();
            let gravity: [f64; 3] = std::array::from_fn(|axis| -rotation[(2, axis)]);
            described.push(json!({
                "file": file,
                "camera": { "model": model, "width": width, "height": height, "params": params },
                "tracking_from_camera": describe(pose),
                "gravity": gravity,
            }));
            frames.push(v1::Observation {
                camera: Some(v1::Camera { model, width, height, params, focal_length_sigma: 0.0 }),
                tracking_from_camera: Some(pose),
                pixels: pixels.into(),
                ..Default::default()
            });
        }
        let description =
            json!({ "tracking_from_anchor": describe(tracking_from_anchor), "frames": described });
        Ok(Self { tracking_from_anchor, frames, description })
    }
}

fn describe(transform: v1::RigidTransform) -> Value {
    let (at, q) =
        (transform.position.unwrap_or_default(), transform.orientation.unwrap_or_default());
    json!({ "position": [at.x, at.y, at.z], "orientation": [q.x, q.y, q.z, q.w] })
}

impl Outcome {
    pub(super) fn text(&self) -> String {
        format!(
            "Hosted an anchor in a rendered scene (no real photos): {} frames gave a map of {} landmarks.\n\
             Another session resolved it with {} inliers, {:.1} mm and {:.2}° from where it was put.\n\
             The frames, and the same views with a COLMAP model, are in {}\n{}",
            self.photos,
            self.landmarks,
            self.inliers,
            self.position_error_m * 1e3,
            self.rotation_error_deg,
            self.rendered_scene.display(),
            self.room
                .as_ref()
                .map_or_else(|| "That anchor is deleted again.".to_owned(), Room::text)
        )
    }
}
