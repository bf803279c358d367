//! Hosting and resolving through the Rust SDK, with two real ARKit captures of one place.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anchorhold_client::{Axes, Client, ClientConfig, Resolver, v1};
use anchorhold_localization::Query;
use anchorhold_localization::synthetic::Recipe;
use anchorhold_photos::{ExtractConfig, Model, Photo, PosedPhoto, extract};
use anchorhold_proto::convert::{
    landmark_map_to_wire, observation_to_wire, transform_from_wire, transform_to_wire,
};
use anchorhold_tests::cluster::{TestCluster, shared};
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

/// A client of a new account.
pub(crate) async fn connect(cluster: &TestCluster) -> Client {
    let (endpoints, api_key) = (cluster.endpoints(), cluster.account(0).await.unwrap().key);
    let deadline = Duration::from_secs(120);
    Client::connect(ClientConfig { endpoints, api_key, deadline, ..Default::default() })
        .await
        .unwrap()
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
    let client = connect(&cluster).await;
    for (kind, name) in ["keypoints", "pixels"].into_iter().enumerate() {
        let anchor =
            v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() };
        let frames = host.iter().map(|both| both[kind].clone()).collect();
        let hosted = client
            .host(frames, Axes::OpenGl, transform_to_wire(&board.into()), anchor)
            .await
            .unwrap();
        assert_eq!(hosted.anchor.expire_time, None);
        assert_eq!(hosted.summary.warnings, [""; 0]);
        let Some(v1::pose::Frame::Local(pose)) = hosted.anchor.pose.unwrap().frame else {
            panic!()
        };
        let upright = transform_from_wire(v1::RigidTransform {
            position: None,
            orientation: pose.orientation,
        });
        assert!((upright * Vector3::y() - Vector3::z()).norm() < 1e-6, "{upright}");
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

#[tokio::test(flavor = "multi_thread")]
async fn a_resolver_has_forty_anchors_in_view_after_two_frames() {
    let cluster = shared().await;
    let client = connect(&cluster).await;
    let recipe =
        Recipe { landmarks: 60, ..Recipe::new("PINHOLE 640 480 500 500 320 240".parse().unwrap()) };
    let scene = recipe.scene(0).unwrap();
    let create = async |()| {
        let anchor =
            v1::Anchor { pose: Some(v1::Pose::on_earth(1.0, 2.0, 0.0)), ..Default::default() };
        let id = client.create_anchor(anchor).await.unwrap().anchor.unwrap().id;
        let feature_map = Some(landmark_map_to_wire(&scene.map, None));
        let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
        client.set_feature_map(set).await.unwrap();
        id
    };
    let ids = futures::future::join_all([(); 40].map(create)).await;
    let query = Query::new(scene.features.clone(), recipe.camera, 0.0, None).unwrap();
    let frame = observation_to_wire(&query.tracked(Some(scene.anchor_from_camera)));
    for prior in [
        v1::localize_request::Prior::Anchors(v1::AnchorIds { ids }),
        v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(1.0, 2.0, 5.0)),
    ] {
        let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
        let mut resolver = Resolver::new(&client, request, Axes::OpenCv);
        for resolved in [32, 40] {
            resolver.add(frame.clone()).await.unwrap();
            assert_eq!(resolver.anchors().count(), resolved);
        }
        resolver.reset();
        assert!(resolver.best().is_none());
    }
}
