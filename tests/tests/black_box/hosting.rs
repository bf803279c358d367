//! Hosting and resolving through the Rust SDK, with two real ARKit captures of one place.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anchorhold_client::{Axes, Client, ClientConfig, Resolver, v1};
use anchorhold_localization::Query;
use anchorhold_photos::{ExtractConfig, Model, Photo, PosedPhoto, extract};
use anchorhold_proto::convert::{observation_to_wire, transform_from_wire, transform_to_wire};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::skip::skip;
use nalgebra::{Isometry3, Matrix4, Point3, Vector3};
use serde_json::Value;

/// Names the folder that holds `host`, `resolve` and `truth.json`.
const CAPTURES_VARIABLE: &str = "ANCHORHOLD_ARKIT_FLOOR";

/// A frame as ARKit gives it, with keypoints and with pixels.
fn frames(posed: &PosedPhoto) -> [v1::Observation; 2] {
    let photo = Photo::open(&posed.path).unwrap();
    let config = ExtractConfig { keypoints_max: 1_000, ..ExtractConfig::default() };
    let query = Query::new(extract(&photo, &config).unwrap(), posed.camera.clone(), 0.0, None);
    let arkit = posed.anchor_from_camera * Isometry3::rotation(Vector3::x() * std::f64::consts::PI);
    let keypoints = observation_to_wire(&query.unwrap().tracked(Some(arkit)));
    let pixels = v1::Observation {
        camera: keypoints.camera.clone(),
        tracking_from_camera: keypoints.tracking_from_camera,
        pixels: photo.grey().into(),
        ..Default::default()
    };
    [keypoints, pixels]
}

fn capture(folder: &Path, step: usize) -> Vec<[v1::Observation; 2]> {
    Model::read(folder, None).unwrap().photos.iter().step_by(step).map(frames).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_hosted_from_one_arkit_capture_is_resolved_from_another() {
    let Some(folder) = std::env::var_os(CAPTURES_VARIABLE).map(PathBuf::from) else {
        return skip(&format!("no ARKit captures: {CAPTURES_VARIABLE} is not set"));
    };
    let truth: Value =
        serde_json::from_slice(&std::fs::read(folder.join("truth.json")).unwrap()).unwrap();
    let board = Vector3::from_fn(|row, _| truth["board_center_in_host"][row].as_f64().unwrap());
    let host_from_resolve =
        Matrix4::from_fn(|row, at| truth["host_from_resolve"][row][at].as_f64().unwrap());
    let error_m = |found: &v1::LocalizedAnchor| {
        let at = transform_from_wire(found.tracking_from_anchor.unwrap()) * Point3::origin();
        (host_from_resolve.transform_point(&at).coords - board).norm()
    };
    let (host, resolve) = (capture(&folder.join("host"), 3), capture(&folder.join("resolve"), 1));
    let cluster = shared().await;
    let (endpoints, api_key) = (cluster.endpoints(), cluster.account(0).await.unwrap().key);
    let config = ClientConfig {
        endpoints,
        api_key,
        deadline: Duration::from_secs(120),
        ..Default::default()
    };
    let client = Client::connect(config).await.unwrap();
    for (kind, name) in ["keypoints", "pixels"].into_iter().enumerate() {
        let anchor =
            v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() };
        let frames = host.iter().map(|both| both[kind].clone()).collect();
        let hosted = client
            .host(frames, Axes::OpenGl, transform_to_wire(&board.into()), anchor)
            .await
            .unwrap();
        assert_eq!(hosted.anchor.expire_time, None);
        assert!(hosted.summary.warnings.concat().contains("[0.7071,0,0,0.7071]"), "{hosted:?}");
        let prior =
            v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![hosted.anchor.id] });
        let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
        let mut errors_m = Vec::new();
        for both in &resolve {
            // One for each frame, so that none is skipped and none profits from another.
            let mut resolver = Resolver::new(&client, request.clone(), Axes::OpenGl);
            errors_m.extend(resolver.add(both[kind].clone()).await.unwrap().map(error_m));
        }
        errors_m.sort_by(f64::total_cmp);
        println!("{name}: {} landmarks, errors in meters {errors_m:.4?}", hosted.summary.landmarks);
        assert_eq!(resolve.len(), 27);
        assert!(26 <= errors_m.iter().filter(|error| **error <= 0.025).count());
    }
}
