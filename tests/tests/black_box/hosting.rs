//! Hosting and resolving through the Rust SDK, with two real ARKit captures of one place.

use std::path::Path;
use std::time::Duration;

use anchorhold_client::{Axes, Client, ClientConfig, Resolver, v1};
use anchorhold_device::convert::{landmark_map_to_wire, observation_to_wire};
use anchorhold_localization::Query;
use anchorhold_localization::synthetic::Recipe;
use anchorhold_photos::{ExtractConfig, Model, Photo, PosedPhoto, extract};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use anchorhold_tests::cluster::{TestCluster, reserve_nodes, shared};
use anchorhold_tests::input::required_path;
use nalgebra::{Isometry3, Matrix4, Point3, Vector3};
use serde_json::Value;

/// Names the folder that holds `host`, `resolve` and `truth.json`.
pub(crate) const CAPTURES_VARIABLE: &str = "ANCHORHOLD_ARKIT_FLOOR";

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

pub(crate) fn capture(folder: &Path, step: usize) -> Vec<[v1::Observation; 2]> {
    Model::read(folder, None).unwrap().photos.iter().step_by(step).map(frames).collect()
}

/// A client of a new account.
pub(crate) async fn connect(cluster: &TestCluster) -> Client {
    connect_with(cluster, cluster.account(0).await.unwrap().key).await
}

pub(crate) async fn connect_with(cluster: &TestCluster, api_key: String) -> Client {
    let (endpoints, deadline) = (cluster.endpoints(), Duration::from_secs(120));
    Client::connect(ClientConfig { endpoints, api_key, deadline, ..Default::default() })
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_ARKIT_FLOOR"]
async fn an_anchor_hosted_from_one_arkit_capture_is_resolved_from_another() {
    // Beside clusters under load, building this map can outlast the longest deadline.
    let _permit = reserve_nodes(usize::MAX).await;
    let folder = required_path(CAPTURES_VARIABLE);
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
            .host(frames, Axes::OpenGl, transform_to_wire(&board.into()), anchor, None)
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

        let frames = resolve.iter().map(|both| &both[kind]);
        walk_with_a_jump(Resolver::new(&client, request, Axes::OpenGl), frames, &error_m).await;
    }
}

/// Plays the capture twice through one resolver, and tracking jumps by 30 cm in between.
async fn walk_with_a_jump<'a>(
    mut resolver: Resolver,
    frames: impl Iterator<Item = &'a v1::Observation> + Clone,
    error_m: &dyn Fn(&v1::LocalizedAnchor) -> f64,
) {
    let mut time = Duration::ZERO;
    for jump_m in [0.0, 0.3] {
        let (jump, mut results) = (Isometry3::translation(jump_m, 0.0, 0.0), 0);
        let moved = |by: Isometry3<f64>, it| transform_to_wire(&(by * transform_from_wire(it)));
        for frame in frames.clone() {
            let tracking_from_camera = frame.tracking_from_camera.map(|it| moved(jump, it));
            let before = resolver.last_response().anchors.clone();
            time += Duration::from_millis(500);
            let frame = v1::Observation { tracking_from_camera, ..frame.clone() };
            let mut drawn = resolver.add_at(frame, time).await.unwrap().unwrap().clone();
            results += usize::from(resolver.last_response().anchors != before);
            drawn.tracking_from_anchor =
                drawn.tracking_from_anchor.map(|it| moved(jump.inverse(), it));
            assert_eq!(error_m(&drawn) < 0.025, jump_m == 0.0 || 2 <= results, "{time:?}");
        }
        assert!(2 <= results);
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
        v1::localize_request::Prior::Anchors(v1::AnchorIds {
            ids: ids.iter().map(|id| id.to_uppercase()).collect(),
        }),
        v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(1.0, 2.0, 5.0)),
    ] {
        let is_by_ids = matches!(prior, v1::localize_request::Prior::Anchors(_));
        let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
        let mut resolver = Resolver::new(&client, request, Axes::OpenCv);
        for resolved in [32, 40] {
            resolver.add(frame.clone()).await.unwrap();
            assert_eq!(resolver.anchors().count(), resolved);
        }
        assert_eq!(resolver.is_resting(), is_by_ids);
        resolver.reset();
        assert!(resolver.best().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolver_rests_places_linked_anchors_and_drops_what_is_deleted() {
    let cluster = shared().await;
    let client = connect(&cluster).await;
    let recipe = Recipe::new("PINHOLE 640 480 500 500 320 240".parse().unwrap());
    let scene = recipe.scene(0).unwrap();
    let create = async |links| {
        let anchor = v1::Anchor {
            pose: Some(v1::Pose::on_earth(1.0, 2.0, 0.0)),
            links,
            ..Default::default()
        };
        client.create_anchor(anchor).await.unwrap().anchor.unwrap().id
    };
    let (id, feature_map) =
        (create(Vec::new()).await, Some(landmark_map_to_wire(&scene.map, None)));
    let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    client.set_feature_map(set).await.unwrap();
    let origin = Isometry3::new(Vector3::new(5.0, 1.0, 2.0), Vector3::y());
    let at = origin * Isometry3::translation(0.3, 0.0, 0.1);
    let link = anchorhold_client::link(&id, transform_to_wire(&origin), transform_to_wire(&at));
    let query = Query::new(scene.features.clone(), recipe.camera, 0.0, None).unwrap();
    let frame = |moved_m: f64| {
        let pose = Isometry3::translation(moved_m, 0.0, 0.0) * origin * scene.anchor_from_camera;
        v1::Observation {
            tracking_from_camera: Some(transform_to_wire(&pose)),
            ..observation_to_wire(&query)
        }
    };
    let prior = v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(1.0, 2.0, 5.0));
    let request =
        v1::LocalizeRequest { prior: Some(prior), include_linked: true, ..Default::default() };
    let never = Duration::from_secs(3_600);
    let mut resolver = Resolver::new(&client, request, Axes::OpenCv).with_intervals(never, never);
    for (moved_m, is_resting) in [(0.0, false), (0.05, false), (0.2, true)] {
        resolver.add(frame(moved_m)).await.unwrap().unwrap();
        assert_eq!(resolver.is_resting(), is_resting, "{moved_m}");
    }
    let note = create(vec![link]).await;
    resolver.add(frame(1.5)).await.unwrap();
    assert_eq!(resolver.linked().count(), 0, "no frame is sent at rest");
    resolver.refresh();
    resolver.add(frame(0.0)).await.unwrap();
    let placed = resolver.linked().next().unwrap();
    let error = at.inv_mul(&transform_from_wire(placed.tracking_from_anchor.unwrap()));
    assert!(
        placed.anchor.as_ref().unwrap().id == note && error.translation.vector.norm() < 0.03,
        "{error}"
    );
    client.delete_anchor(id.as_str()).await.unwrap();
    assert!(resolver.add(frame(2.5)).await.unwrap().is_none());
    assert_eq!((resolver.linked().count(), resolver.is_resting()), (0, false));
}
