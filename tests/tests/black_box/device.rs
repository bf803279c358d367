//! Hosting and resolving on the device through the Rust SDK, and `localize --session`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{
    Axes, BuiltMap, Client, Device, DeviceConfig, DeviceMode, FolderStore, MapState, Reason,
    Resolver, link, session_file, v1,
};
use anchorhold_mapping::synthetic::{Wall, camera, orbit};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use nalgebra::{Isometry3, Vector3};

use crate::commands::Shell;
use crate::hosting::{CAPTURES_VARIABLE, capture, connect_with};

/// Tracking is off by `drift_m`.
pub(crate) fn frame(angle_deg: f64, drift_m: f64) -> v1::Observation {
    let (camera, pose) = (camera(320, 240), orbit(angle_deg, 1.0));
    let (model, params) = (camera.model().to_string(), camera.params().to_vec());
    v1::Observation {
        camera: Some(v1::Camera {
            model,
            width: 320,
            height: 240,
            params,
            focal_length_sigma: 0.0,
        }),
        tracking_from_camera: Some(transform_to_wire(
            &(Isometry3::translation(drift_m, 0.0, 0.0) * pose),
        )),
        pixels: Wall::new(1).render(&camera, &pose).into(),
        ..Default::default()
    }
}

pub(crate) fn arc() -> Vec<v1::Observation> {
    [-12.0, 0.0, 12.0].map(|it| frame(it, 0.0)).to_vec()
}

fn place() -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() }
}

fn query(id: &str) -> v1::LocalizeRequest {
    let prior = v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![id.to_owned()] });
    v1::LocalizeRequest { prior: Some(prior), include_linked: true, ..Default::default() }
}

async fn open(client: &Client, mode: DeviceMode, folder: &Path) -> Device {
    let mut config = DeviceConfig::new(mode);
    config.store = Some(Arc::new(FolderStore::open(folder).unwrap()));
    Device::open(client, config).await.unwrap()
}

/// The x at which the anchor is drawn, in centimeters, and whether a node has answered the last frame of the schedule.
async fn see(resolver: &mut Resolver, seconds: u64, drift_m: f64) -> (Option<f64>, bool) {
    let found = resolver.add_at(frame(5.0, drift_m), Duration::from_secs(seconds)).await.unwrap();
    let x_cm =
        found.map(|it| (it.tracking_from_anchor.unwrap().position.unwrap().x * 100.0).round());
    (x_cm, resolver.last_response().serving.is_some())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_gives_the_nodes_map_and_poses_and_drops_what_is_deleted() {
    let (cluster, folder) = (shared().await, tempfile::tempdir().unwrap());
    let client = connect_with(&cluster, cluster.account(0).await.unwrap().key).await;
    let (device, origin) =
        (open(&client, DeviceMode::Local, folder.path()).await, v1::RigidTransform::default());
    let id = device.host(arc(), Axes::OpenCv, origin, place(), None).await.unwrap().anchor.id;
    assert!(device.has_map(&id));
    device.drop_map(None).await.unwrap();
    let built = client
        .build_map(v1::BuildMapRequest { frames: arc(), ..Default::default() })
        .await
        .unwrap();
    assert_eq!(built.feature_map, client.get_feature_map(id.as_str()).await.unwrap().feature_map);
    let links = vec![link(&id, origin, transform_to_wire(&Isometry3::translation(1.0, 0.0, 0.0)))];
    client.create_anchor(v1::Anchor { links, ..place() }).await.unwrap();

    let mut resolver = Resolver::new(&client, query(&id), Axes::OpenCv).with_device(&device);
    assert_eq!(see(&mut resolver, 0, 0.0).await, (None, false));
    device.download(query(&id)).await.unwrap();
    assert_eq!(see(&mut resolver, 0, 0.0).await, (Some(0.0), false));
    let of_node =
        client.localize(v1::LocalizeRequest { observation: Some(frame(5.0, 0.0)), ..query(&id) });
    let (of_node, own) = (of_node.await.unwrap(), resolver.last_response());
    assert_eq!(
        (&own.anchors, &own.linked, own.linked.len()),
        (&of_node.anchors, &of_node.linked, 1)
    );

    let keys =
        || Vec::from_iter(folder.path().read_dir().unwrap().map(|it| it.unwrap().file_name()));
    std::fs::write(folder.path().join("the app's"), "").unwrap();
    let before = keys();
    let extended = device
        .extend_map([20.0, 30.0, 40.0].map(|it| frame(it, 0.0)).to_vec(), Axes::OpenCv, origin, &id)
        .await
        .unwrap();
    assert_eq!(extended.anchor.feature_map.unwrap().landmarks, extended.summary.landmarks);
    device.check().await.unwrap();
    assert_eq!((keys().len(), keys().iter().filter(|it| before.contains(it)).count()), (3, 1));
    drop((resolver, device));
    let device = open(&client, DeviceMode::Local, folder.path()).await;
    let mut resolver = Resolver::new(&client, query(&id), Axes::OpenCv).with_device(&device);
    assert_eq!(see(&mut resolver, 0, 0.0).await, (Some(0.0), false));
    client.delete_anchor(id.as_str()).await.unwrap();
    device.check().await.unwrap();
    assert_eq!(
        (see(&mut resolver, 1, 0.0).await, keys().len(), device.anchors()),
        ((None, false), 1, vec![])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_finds_an_anchor_and_the_device_follows_it_if_the_token_may_have_its_map() {
    let (cluster, folder) = (shared().await, tempfile::tempdir().unwrap());
    let owner = connect_with(&cluster, cluster.account(0).await.unwrap().key).await;
    let id =
        owner.host(arc(), Axes::OpenCv, Default::default(), place(), None).await.unwrap().anchor.id;
    let (with_maps, without) =
        (v1::token_scope::Kind::KnownIdsWithMaps(true), v1::token_scope::Kind::KnownIds(true));
    let cases = [
        (DeviceMode::Follow, without),
        (DeviceMode::Keypoints, without),
        (DeviceMode::Follow, with_maps),
    ];
    for (mode, kind) in cases {
        let (subject, scope) = ("ann".to_owned(), Some(v1::TokenScope { kind: Some(kind) }));
        let token =
            owner.create_token(v1::CreateTokenRequest { subject, scope, ..Default::default() });
        let client = connect_with(&cluster, token.await.unwrap().token).await;
        let device = open(&client, mode, folder.path()).await;
        let mut resolver = Resolver::new(&client, query(&id), Axes::OpenCv).with_device(&device);
        assert_eq!(see(&mut resolver, 0, 0.0).await, (Some(0.0), true));
        let refusal = device.download(query(&id)).await.err().and_then(|it| it.reason());
        let follows = kind == with_maps;
        assert_eq!(
            (refusal, device.has_map(&id)),
            ((!follows).then_some(Reason::PermissionDenied), follows)
        );
        see(&mut resolver, 1, 0.3).await;
        assert_eq!(see(&mut resolver, 2, 0.3).await.0, Some(if follows { 30.0 } else { 0.0 }));
        assert_eq!(see(&mut resolver, 12, 0.3).await.1, !follows);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_map_is_hosted_once_and_a_block_empties_the_store_and_the_resolver() {
    let (cluster, folder) = (shared().await, tempfile::tempdir().unwrap());
    let owner = connect_with(&cluster, cluster.account(0).await.unwrap().key).await;
    let (subject, role) = ("ann".to_owned(), v1::AccessRole::Contributor.into());
    let token = v1::CreateTokenRequest {
        subject: subject.clone(),
        role,
        search: true,
        maps: true,
        ..Default::default()
    };
    let client = connect_with(&cluster, owner.create_token(token).await.unwrap().token).await;
    let device = open(&client, DeviceMode::Local, folder.path()).await;
    let mut built = device.build_map(arc(), Axes::OpenCv, Default::default()).await.unwrap();
    let id = device.host_map(&built, place(), None).await.unwrap().anchor.id;
    let kept = BuiltMap::from_bytes(&built.to_bytes()).unwrap();
    assert_eq!(device.host_map(&kept, place(), None).await.unwrap().anchor.id, id);
    built.anchor = Some(place());
    let moved = v1::Anchor { pose: Some(v1::Pose::on_earth(1.0, 2.0, 0.0)), ..place() };
    assert_eq!(device.host_map(&built, moved, None).await.unwrap().anchor.id, id);
    let private = v1::Anchor { audience: vec!["creator".to_owned()], ..place() };
    let reused = device.host_map(&built, private, None).await.unwrap_err();
    assert_eq!(reused.reason(), Some(Reason::RequestIdReused));
    let invalid = v1::Anchor { creator: "x".repeat(10_000), ..place() };
    assert!(device.host_map(&built, invalid, None).await.is_err(), "the given fields are sent");
    let mut resolver = Resolver::new(&client, query(&id), Axes::OpenCv).with_device(&device);
    assert_eq!(see(&mut resolver, 0, 0.0).await, (Some(0.0), false));

    let small = DeviceConfig::new(DeviceMode::Local).with_map_bytes_max(1);
    let small = Device::open(&client, small).await.unwrap();
    let filter = Some(v1::Filter { tags_all: vec!["other".to_owned()], ..Default::default() });
    let filtered = v1::LocalizeRequest { filter, ..query(&id) };
    small.download(filtered.clone()).await.unwrap();
    let mut filtering = Resolver::new(&client, filtered, Axes::OpenCv).with_device(&small);
    see(&mut filtering, 0, 0.0).await;
    assert!(filtering.is_resting() && small.error().is_none());
    small.download(query(&id)).await.unwrap();
    assert!(small.error().unwrap().message().contains("left anchors out"));
    assert_eq!(small.map_state(&id), MapState::Evicted);
    small.download(query("alias:mistyped")).await.unwrap();
    assert!(small.error().unwrap().message().contains("alias:mistyped"));
    assert_eq!(small.download_with_report(query(&id)).await.unwrap().left_out, [id]);

    owner.block_subject(v1::BlockSubjectRequest { subject, ..Default::default() }).await.unwrap();
    for _ in 0..1_200 {
        if device.check().await.is_err() || device.error().is_some() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(device.error().unwrap().reason(), Some(Reason::SubjectBlocked));
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    assert_eq!(see(&mut resolver, 1, 0.0).await, (None, false));
}

fn turned(frames: &mut [v1::Observation], by: Isometry3<f64>) {
    for pose in frames.iter_mut().flat_map(|it| &mut it.tracking_from_camera) {
        *pose = transform_to_wire(&(transform_from_wire(*pose) * by));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_ARKIT_FLOOR"]
async fn a_recorded_session_passes_and_each_mistake_in_it_is_named() {
    let captures = required_path(CAPTURES_VARIABLE);
    let (cluster, folder) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let frames = capture(&captures.join("host"), 2).into_iter().map(|[_, pixels]| pixels);
    let frames = Vec::from_iter(frames.map(|it| anchorhold_client::shrink_frame(it, 320)));
    let path = folder.path().join("session.json");
    let line = ["localize", "--session", path.to_str().unwrap()];
    std::fs::write(&path, session_file(frames.clone(), Axes::OpenGl)).unwrap();
    let checked = shell.json(&line);
    assert!(
        checked["trusted"] == checked["tried"] && checked["error_m"].as_f64() < Some(0.02),
        "{checked}"
    );

    type Mistake = fn(&mut Vec<v1::Observation>);
    let mistakes: [(Mistake, &str); 6] = [
        (
            |all| {
                all.iter_mut()
                    .for_each(|it| it.pixels = it.pixels.rchunks(320).flatten().copied().collect())
            },
            "rows are reversed",
        ),
        (
            |all| turned(all, Isometry3::rotation(Vector3::z() * std::f64::consts::FRAC_PI_2)),
            "the screen's orientation",
        ),
        (
            |all| turned(all, Isometry3::new(Vector3::new(0.0, 0.04, 0.08), Vector3::x() * 0.2)),
            "not the head's",
        ),
        (
            |all| {
                all.iter_mut()
                    .flat_map(|it| &mut it.camera.as_mut().unwrap().params[..2])
                    .for_each(|it| *it *= 1.3)
            },
            "focal length",
        ),
        (
            |all| {
                all.iter_mut()
                    .flat_map(|it| &mut it.camera.as_mut().unwrap().params)
                    .for_each(|it| *it *= 2.0)
            },
            "principal point",
        ),
        (
            |all| {
                (1..all.len())
                    .rev()
                    .for_each(|at| all[at].tracking_from_camera = all[at - 1].tracking_from_camera)
            },
            "older than their images",
        ),
    ];
    for (mistake, words) in mistakes {
        let mut frames = frames.clone();
        mistake(&mut frames);
        std::fs::write(&path, session_file(frames, Axes::OpenGl)).unwrap();
        shell.fails(&line, 1, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_no_whole_session_is_refused() {
    let (cluster, folder) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let path = folder.path().join("session.json");
    let line = ["localize", "--session", path.to_str().unwrap()];
    let short = session_file(arc(), Axes::OpenCv);
    for (text, words) in [
        (&*short, "4 to 64 frames"),
        (&short[..99], "no recorded session"),
        ("{\"format\": \"x\"}", "another format"),
    ] {
        std::fs::write(&path, text).unwrap();
        shell.fails(&line, 2, words);
    }
}
