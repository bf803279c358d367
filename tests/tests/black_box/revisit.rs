//! Hosts anchors from a few real photos, and resolves them in other light and from other sides.

pub(crate) mod aliked;
mod extended;
mod floors;
mod lounge;
mod plays;

use std::path::{Path, PathBuf};

use anchorhold_client::{Axes, Client, Resolver, v1};
use anchorhold_photos::Photo;
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire, vector_to_wire};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use nalgebra::{Isometry3, Matrix3, Rotation3, Vector3};
use serde_json::Value;

use crate::hosting::connect;

/// Names the folder that holds `roads`, `office` and `buddha`, each with a `visits.json`.
const REVISIT_VARIABLE: &str = "ANCHORHOLD_REVISIT";
/// Each scene, the direction in which things fall there, and the anchor that the short tier tries.
const SCENES: [(&str, Option<[f64; 3]>, &str); 3] = [
    ("roads", Some([0.0, 1.0, 0.0]), "2701"),
    ("office", Some([0.0, 0.0, -1.0]), "from 8"),
    ("buddha", None, ""),
];

struct Scene {
    folder: PathBuf,
    visits: Value,
    down: Option<[f64; 3]>,
}

impl Scene {
    fn read(folder: &Path, down: Option<[f64; 3]>) -> Self {
        let visits = std::fs::read(folder.join("visits.json")).unwrap();
        Self { folder: folder.to_owned(), visits: serde_json::from_slice(&visits).unwrap(), down }
    }

    fn pose(&self, name: &Value) -> Isometry3<f64> {
        let rows = &self.visits["frames"][name.as_str().unwrap()]["world_from_camera"];
        let at = |row: usize, column: usize| rows[row][column].as_f64().unwrap();
        let rotation = Rotation3::from_matrix_unchecked(Matrix3::from_fn(at));
        Isometry3::from_parts(Vector3::from_fn(|row, _| at(row, 3)).into(), rotation.into())
    }

    fn frame(&self, name: &Value) -> v1::Observation {
        let (pose, name) = (self.pose(name), name.as_str().unwrap());
        let camera = &self.visits["frames"][name]["camera"];
        let photo = Photo::open(&self.folder.join(name)).unwrap();
        v1::Observation {
            camera: Some(v1::Camera {
                model: camera["model"].as_str().unwrap().to_owned(),
                width: photo.width(),
                height: photo.height(),
                params: serde_json::from_value(camera["params"].clone()).unwrap(),
                focal_length_sigma: 0.0,
            }),
            gravity: self.down.map(|down| vector_to_wire(&(pose.inverse() * Vector3::from(down)))),
            tracking_from_camera: Some(transform_to_wire(&pose)),
            pixels: photo.grey().into(),
            ..Default::default()
        }
    }

    /// Hosts from pixels as they are, or through the SDK, which sends JPEG.
    async fn host_as(&self, client: &Client, anchor: &Value, is_jpeg: bool) -> String {
        let frames = anchor["host"].as_array().unwrap().iter().map(|it| self.frame(it)).collect();
        let record =
            v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() };
        let at = transform_to_wire(&truth(anchor));
        if is_jpeg {
            return client.host(frames, Axes::OpenCv, at, record, None).await.unwrap().anchor.id;
        }
        let (anchor, tracking_from_anchor) = (Some(record), Some(at));
        let request =
            v1::HostAnchorRequest { anchor, frames, tracking_from_anchor, ..Default::default() };
        let hosted = client.host_anchor(request).await.unwrap();
        let v1::MapSummary { warnings, view_arc_deg, .. } = hosted.summary.unwrap();
        // A narrow capture is told so.
        assert_eq!(warnings.len(), usize::from(view_arc_deg < 15.0), "{warnings:?}");
        assert!(warnings.iter().all(|warning| warning.contains("an arc of")), "{warnings:?}");
        hosted.anchor.unwrap().id
    }

    async fn host(&self, client: &Client, anchor: &Value) -> String {
        self.host_as(client, anchor, false).await
    }

    /// Whether the response to a query of a group is right and trusted. Panics if it is wrong and trusted.
    fn is_right(
        &self,
        anchor: &Value,
        (group, name): (&str, &Value),
        response: &v1::LocalizeResponse,
    ) -> bool {
        let Some(found) = response.anchors.first().filter(|found| found.trusted) else {
            return false;
        };
        let error =
            truth(anchor).inv_mul(&transform_from_wire(found.tracking_from_anchor.unwrap()));
        let distance_m = truth(anchor).inv_mul(&self.pose(name)).translation.vector.norm();
        let share = error.translation.vector.norm() / distance_m;
        let angle_deg = error.rotation.angle().to_degrees();
        let is_elsewhere = group == "away" && self.folder.ends_with("roads");
        assert!(share <= 0.2 && angle_deg <= 20.0 && !is_elsewhere, "{name} is wrong");
        share <= 0.05 && angle_deg <= 5.0
    }

    /// The frames that show the anchor, and those of them that are right and trusted.
    async fn revisit(&self, client: &Client, anchor: &Value, is_jpeg: bool) -> [usize; 2] {
        let (id, mut counts) = (self.host_as(client, anchor, is_jpeg).await, [0, 0]);
        for (group, names) in anchor["queries"].as_object().unwrap() {
            let (names, mut right) = (names.as_array().unwrap(), 0);
            for name in names {
                let response = match is_jpeg {
                    true => resolve(client, &id, self.frame(name)).await,
                    false => localize(client, &id, self.frame(name)).await,
                };
                right += usize::from(self.is_right(anchor, (group, name), &response));
            }
            println!("{}, {group}, JPEG {is_jpeg}: {right} of {}", anchor["name"], names.len());
            if group != "away" {
                counts = [counts[0] + names.len(), counts[1] + right];
            }
        }
        counts
    }
}

fn truth(anchor: &Value) -> Isometry3<f64> {
    serde_json::from_value::<[f64; 3]>(anchor["position"].clone()).unwrap().into()
}

async fn localize(client: &Client, id: &str, frame: v1::Observation) -> v1::LocalizeResponse {
    let prior = v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![id.to_owned()] });
    let (observation, prior) = (Some(frame), Some(prior));
    client.localize(v1::LocalizeRequest { observation, prior, ..Default::default() }).await.unwrap()
}

/// As a phone does: a small JPEG, and then a large one.
async fn resolve(client: &Client, id: &str, frame: v1::Observation) -> v1::LocalizeResponse {
    let prior = v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![id.to_owned()] });
    let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
    let mut resolver = Resolver::new(client, request, Axes::OpenCv);
    resolver.add(frame).await.unwrap();
    resolver.last_response().clone()
}

/// A pinhole camera's frame at half its width and height.
fn halved(mut frame: v1::Observation) -> v1::Observation {
    let camera = frame.camera.as_mut().unwrap();
    let rows = Vec::from_iter(frame.pixels.chunks(camera.width as usize));
    let mean = |(a, b): (&[u8], &[u8])| {
        u8::try_from((a.iter().chain(b).map(|it| u16::from(*it)).sum::<u16>() + 2) / 4).unwrap()
    };
    let pairs =
        rows.chunks_exact(2).flat_map(|two| two[0].chunks_exact(2).zip(two[1].chunks_exact(2)));
    frame.pixels = pairs.map(mean).collect();
    (camera.width, camera.height) = (camera.width / 2, camera.height / 2);
    camera.params.iter_mut().for_each(|param| *param /= 2.0);
    frame
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_REVISIT"]
async fn most_revisits_are_right_and_no_wrong_pose_is_trusted() {
    let folder = required_path(REVISIT_VARIABLE);
    let is_long = std::env::var_os("ANCHORHOLD_LONG").is_some();
    let cluster = shared().await;
    let client = connect(&cluster).await;
    let (mut shown, mut right, mut right_as_jpeg) = (0, 0, 0);
    for (name, down, short) in SCENES {
        let scene = Scene::read(&folder.join(name), down);
        for anchor in scene.visits["anchors"].as_array().unwrap() {
            if is_long || anchor["name"] == short {
                let counts = scene.revisit(&client, anchor, false).await;
                (shown, right) = (shown + counts[0], right + counts[1]);
                right_as_jpeg += scene.revisit(&client, anchor, true).await[1];
            }
        }
    }
    println!(
        "{right} of {shown} frames that show the anchor are right and trusted, {right_as_jpeg} as JPEG"
    );
    assert!(0 < shown && 60 * shown <= 100 * right.min(right_as_jpeg));
    assert!(!is_long || 115 <= right_as_jpeg);
    assert!(!is_long || 100 * right <= 100 * right_as_jpeg + 3 * shown);
}
