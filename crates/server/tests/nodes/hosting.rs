//! BuildMap and tracked Localize through a node, with rendered frames.

use anchorhold_device::convert::observation_to_wire;
use anchorhold_localization::Query;
use anchorhold_mapping::synthetic::{Wall, camera, orbit};
use anchorhold_mapping::{GrayImage, root_sift};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::{Reason, reason_of, v1};
use nalgebra::{Isometry3, Vector3};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tonic::{Code, Status};

use crate::cluster::{Cluster, geo};
use crate::credentials::{area, terms};

const SIZE: [u32; 2] = [160, 120];

/// Frames of a wall, in a session whose origin is far from it.
pub(crate) fn frames(
    tracking_from_wall: &Isometry3<f64>,
    angles_deg: &[f64],
) -> Vec<v1::Observation> {
    let (wall, camera, [width, height]) = (Wall::new(1), camera(SIZE[0], SIZE[1]), SIZE);
    let (model, params) = (camera.model().to_string(), camera.params().to_vec());
    let wire = v1::Camera { model, width, height, params, focal_length_sigma: 0.0 };
    let frame = |pose: Isometry3<f64>| {
        let [x, y, z] = (pose.inverse() * -Vector3::y()).into();
        v1::Observation {
            camera: Some(wire.clone()),
            gravity: Some(v1::Vector3 { x, y, z }),
            tracking_from_camera: Some(transform_to_wire(&(tracking_from_wall * pose))),
            pixels: wall.render(&camera, &pose).into(),
            ..Default::default()
        }
    };
    angles_deg.iter().map(|angle| frame(orbit(*angle, 1.0))).collect()
}

pub(crate) fn session(x_m: f64) -> Isometry3<f64> {
    Isometry3::new(Vector3::new(x_m, 1.0, -20.0), Vector3::y() * x_m)
}

pub(crate) fn pixel_request() -> v1::BuildMapRequest {
    v1::BuildMapRequest {
        frames: frames(&session(30.0), &[-10.0, 0.0, 10.0]),
        tracking_from_anchor: Some(transform_to_wire(&session(30.0))),
        ..Default::default()
    }
}

pub(crate) fn keypoint_request() -> v1::BuildMapRequest {
    static REQUEST: std::sync::LazyLock<v1::BuildMapRequest> = std::sync::LazyLock::new(|| {
        let mut request = pixel_request();
        for frame in &mut request.frames {
            let image = GrayImage::new(SIZE[0] as usize, SIZE[1] as usize, &frame.pixels).unwrap();
            let query =
                Query::new(root_sift(image, 200).unwrap(), camera(SIZE[0], SIZE[1]), 0.0, None);
            let pose = frame.tracking_from_camera.map(transform_from_wire);
            *frame = observation_to_wire(&query.unwrap().tracked(pose));
        }
        request
    });
    REQUEST.clone()
}

pub(crate) fn host_request(anchor: v1::Anchor) -> v1::HostAnchorRequest {
    let v1::BuildMapRequest { frames, tracking_from_anchor, .. } = keypoint_request();
    v1::HostAnchorRequest {
        anchor: Some(anchor),
        frames,
        tracking_from_anchor,
        ..Default::default()
    }
}

pub(crate) fn resolve_request(frame: v1::Observation, id: &str) -> v1::LocalizeRequest {
    let prior = Some(Prior::Anchors(v1::AnchorIds { ids: vec![id.to_owned()] }));
    v1::LocalizeRequest { observation: Some(frame), prior, ..Default::default() }
}

/// Calls of one credential at the first node.
pub(crate) struct Device<'a>(pub(crate) &'a Cluster, pub(crate) &'a str);

impl Device<'_> {
    pub(crate) async fn build(
        &self,
        request: v1::BuildMapRequest,
    ) -> Result<v1::BuildMapResponse, Status> {
        let mut client = self.0.localizations(0, self.1);
        client.build_map(request).await.map(tonic::Response::into_inner)
    }

    pub(crate) async fn resolve(
        &self,
        frame: v1::Observation,
        id: &str,
    ) -> Result<v1::LocalizeResponse, Status> {
        let mut client = self.0.localizations(0, self.1);
        client.localize(resolve_request(frame, id)).await.map(tonic::Response::into_inner)
    }

    pub(crate) async fn host_anchor(
        &self,
        request: v1::HostAnchorRequest,
    ) -> Result<v1::Anchor, Status> {
        let hosted = self.0.localizations(0, self.1).host_anchor(request).await?;
        Ok(hosted.into_inner().anchor.unwrap())
    }

    async fn store(&self, id: &str, built: v1::BuildMapResponse) -> Result<(), Status> {
        let (id, feature_map, etag) = (id.to_owned(), built.feature_map, built.etag);
        let set = v1::SetFeatureMapRequest { id, feature_map, etag, ..Default::default() };
        self.0.anchors(0, self.1).set_feature_map(set).await.map(drop)
    }

    pub(crate) async fn host(&self) -> (String, v1::MapSummary) {
        let built = self.build(pixel_request()).await.unwrap();
        let create = v1::CreateAnchorRequest::from(geo(47.0, 8.5, 400.0));
        let created = self.0.anchors(0, self.1).create_anchor(create).await.unwrap();
        let (id, summary) = (created.into_inner().anchor.unwrap().id, built.summary.clone());
        self.store(&id, built).await.unwrap();
        (id, summary.unwrap())
    }
}

pub(crate) async fn start() -> (Cluster, String) {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    (cluster, key)
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Status>,
    reason: Reason,
    words: &str,
) {
    let status = result.unwrap_err();
    assert!(
        reason_of(&status) == Some(reason) && status.message().contains(words),
        "{words}: {status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_is_hosted_resolved_in_another_session_and_extended() {
    let (mut cluster, key) = start().await;
    let device = Device(&cluster, &key);
    let (id, summary) = device.host().await;
    assert!((15.0..25.0).contains(&summary.view_arc_deg), "{summary:?}");
    assert!(summary.gravity.unwrap().y < -0.999 && 0.9 < summary.view_direction.unwrap().z);

    let later = frames(&session(-7.0), &[15.0, 25.0, 35.0]);
    let found = device.resolve(later[0].clone(), &id).await.unwrap().anchors.remove(0);
    let error = session(-7.0).inv_mul(&transform_from_wire(found.tracking_from_anchor.unwrap()));
    assert!(error.translation.vector.norm() < 0.02 && found.trusted, "{error}");
    assert!(0.5 < found.map_share_in_view);

    let extend = v1::BuildMapRequest {
        frames: later.clone(),
        tracking_from_anchor: found.tracking_from_anchor,
        extend_anchor_id: id.clone(),
        read: None,
    };
    let grown = device.build(extend.clone()).await.unwrap();
    let v1::MapSummary { landmarks, landmarks_added, .. } = grown.summary.clone().unwrap();
    assert_eq!(landmarks - landmarks_added, summary.landmarks);
    device.store(&id, grown.clone()).await.unwrap();
    assert_refused(device.store(&id, grown).await, Reason::EtagMismatch, "");
    let tilted = Some(transform_to_wire(&(session(-7.0) * Isometry3::rotation(Vector3::x()))));
    let tilted = v1::BuildMapRequest { tracking_from_anchor: tilted, ..extend.clone() };
    assert_refused(device.build(tilted).await, Reason::PosesInconsistent, "gravity");

    let elsewhere = v1::CreateTokenRequest {
        scope: area(48.0, 8.5, 100.0),
        ..terms("phone", v1::AccessRole::Owner)
    };
    let token = cluster.token(&key, elsewhere).await.unwrap();
    assert_refused(Device(&cluster, &token).build(extend.clone()).await, Reason::OutsideScope, "");
    assert_eq!(Device(&cluster, &token).resolve(later[0].clone(), &id).await.unwrap().anchors, []);
    let other = cluster.account("two", 1).await;
    assert_refused(Device(&cluster, &other).build(extend).await, Reason::WrongAccount, "");

    cluster.reload(0, |config| config.limits.accept_pixels = false).unwrap();
    assert_refused(device.build(pixel_request()).await, Reason::PixelsDisabled, "");
    assert_refused(device.resolve(later[0].clone(), &id).await, Reason::PixelsDisabled, "");
    device.build(keypoint_request()).await.unwrap();
    cluster.stop_all().await;
}

type Spoil = fn(&mut Vec<v1::Observation>);

fn pose(frame: &mut v1::Observation) -> &mut v1::RigidTransform {
    frame.tracking_from_camera.get_or_insert_default()
}

const BAD_FRAMES: &[(Spoil, Reason, &str)] = &[
    (|all| all.truncate(1), Reason::FieldInvalid, "2 to 64 frames"),
    (|all| *all = vec![all[0].clone(); 3], Reason::TooLittleMotion, "move sideways"),
    (
        |all| all[1].tracking_from_camera = None,
        Reason::FieldInvalid,
        "frames[1].tracking_from_camera",
    ),
    (
        |all| pose(&mut all[1]).orientation.get_or_insert_default().w = 2.0,
        Reason::FieldInvalid,
        "unit quaternion",
    ),
    (
        |all| pose(&mut all[1]).position.get_or_insert_default().x = f64::NAN,
        Reason::FieldInvalid,
        "finite",
    ),
    (|all| all[2].pixels.truncate(100), Reason::FieldInvalid, "160 x 120"),
    (|all| all[2].pixels = vec![0; 1_100_000].into(), Reason::FieldInvalid, "shrink"),
    (
        |all| {
            let camera = all[0].camera.get_or_insert_default();
            (camera.width, camera.height) = (1, SIZE[0] * SIZE[1]);
        },
        Reason::FieldInvalid,
        "48 pixels a side",
    ),
    (
        |all| all.iter_mut().for_each(|it| it.pixels = vec![9; it.pixels.len()].into()),
        Reason::TooFewFeatures,
        "frames are blank",
    ),
    (
        |all| {
            all.iter_mut()
                .map(pose)
                .for_each(|it| *it = transform_to_wire(&transform_from_wire(*it).inverse()))
        },
        Reason::PosesInconsistent,
        "inverted",
    ),
    (
        |all| all.iter_mut().for_each(hold_upright),
        Reason::PosesInconsistent,
        "screen's orientation",
    ),
    (|all| all.iter_mut().for_each(keep_large_intrinsics), Reason::FieldInvalid, "principal point"),
    (|all| all.iter_mut().for_each(lose_tracking), Reason::PosesInconsistent, "does not track yet"),
];

/// The pose and gravity of a screen in portrait mode.
fn hold_upright(frame: &mut v1::Observation) {
    let turn = Isometry3::rotation(Vector3::z() * std::f64::consts::FRAC_PI_2);
    *pose(frame) = transform_to_wire(&(transform_from_wire(*pose(frame)) * turn));
    frame.gravity = frame.gravity.map(|v1::Vector3 { x, y, z }| v1::Vector3 { x: y, y: -x, z });
}

fn keep_large_intrinsics(frame: &mut v1::Observation) {
    frame.camera.get_or_insert_default().params.iter_mut().for_each(|param| *param *= 1.5);
}

fn lose_tracking(frame: &mut v1::Observation) {
    let orientation = Some(v1::Quaternion { x: 1.0, ..Default::default() });
    *pose(frame) = v1::RigidTransform { position: None, orientation };
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_with_a_mistake_gives_no_pose_and_its_miss_names_the_mistake() {
    let (mut cluster, key) = start().await;
    let device = Device(&cluster, &key);
    let ((id, _), good) = (device.host().await, frames(&session(-7.0), &[5.0]).remove(0));
    assert!(device.resolve(good.clone(), &id).await.unwrap().anchors[0].trusted);
    for (spoil, reason, words) in [
        (hold_upright as fn(&mut _), v1::MissReason::Inconsistent, "screen's orientation"),
        (keep_large_intrinsics, v1::MissReason::InvalidFrame, "another resolution"),
        (lose_tracking, v1::MissReason::InvalidFrame, "does not track yet"),
    ] {
        let mut frame = good.clone();
        spoil(&mut frame);
        let response = device.resolve(frame, &id).await.unwrap();
        let ([], [miss]) = (&response.anchors[..], &response.misses[..]) else {
            panic!("{response:?}")
        };
        assert!(
            miss.anchor_id == id && miss.reason() == reason && miss.message.contains(words),
            "{miss:?}"
        );
    }

    let warnings = async |spoil: Spoil| {
        let mut request = pixel_request();
        spoil(&mut request.frames);
        device.build(request).await.unwrap().summary.unwrap().warnings.concat()
    };
    assert_eq!(warnings(|_| ()).await, "");
    assert!(
        warnings(|all| lose_tracking(&mut all[0])).await.contains("1 of 3 frames cannot be used")
    );
    let in_centimeters: Spoil = |all| {
        for at in all.iter_mut().filter_map(|frame| pose(frame).position.as_mut()) {
            *at = v1::Vector3 { x: 100.0 * at.x, y: 100.0 * at.y, z: 100.0 * at.z };
        }
    };
    assert!(warnings(in_centimeters).await.contains("not in meters"));
    cluster.stop_all().await;
}

/// Changes one part of a frame, often to a value that is extreme but valid.
fn mutate(frame: &mut v1::Observation, random: &mut StdRng) {
    const ODD: [f64; 11] =
        [0.0, 1.0, -1.0, 1e-300, 1e-9, 30.0, 99_999.0, 1e300, f64::MAX, f64::INFINITY, f64::NAN];
    let mut odd = || *ODD.choose(random).unwrap();
    let (value, vector) = (odd(), v1::Vector3 { x: odd(), y: odd(), z: odd() });
    let camera = frame.camera.get_or_insert_default();
    match random.random_range(0..12) {
        0 => pose(frame).position = Some(vector),
        1 => pose(frame).position.get_or_insert_default().y = value,
        2 => pose(frame).orientation = Some(v1::Quaternion { x: value, ..Default::default() }),
        3 => *pose(frame) = v1::RigidTransform::default(),
        4 => frame.gravity = Some(vector),
        5 => camera.params[random.random_range(0..4)] = value,
        6 => camera.focal_length_sigma = value,
        7 => {
            camera.model = (*["OPENCV", "OPENCV_FISHEYE"].choose(random).unwrap()).to_owned();
            camera.params.resize(8, value);
        }
        8 => {
            let sides = [[1, 19_200], [48, 400], [400, 48], [0, 0], [u32::MAX; 2], [120, 160]];
            [camera.width, camera.height] = *sides.choose(random).unwrap();
        }
        9 => frame.pixels = (0..frame.pixels.len()).map(|_| random.random::<u8>()).collect(),
        10 => frame.keypoints.fill(*[0.0, 80.0, f32::NAN].choose(random).unwrap()),
        _ => frame.descriptors = vec![random.random(); frame.descriptors.len()].into(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_frames_get_a_reason_and_never_make_a_node_panic() {
    let (mut cluster, key) = start().await;
    let (device, good) = (Device(&cluster, &key), [pixel_request(), keypoint_request()]);
    for (spoil, reason, words) in BAD_FRAMES {
        let mut request = good[0].clone();
        spoil(&mut request.frames);
        assert_refused(device.build(request).await, *reason, words);
    }
    let (id, _) = device.host().await;
    let cases = if std::env::var_os("ANCHORHOLD_LONG").is_some() { 3_000 } else { 120 };
    for seed in 0..cases {
        let mut random = StdRng::seed_from_u64(seed);
        let mut request = good[usize::from(seed % 4 != 0)].clone();
        let is_everywhere = random.random_bool(0.3);
        for _ in 0..random.random_range(1..3) {
            let spoiled =
                if is_everywhere { &mut request.frames[..] } else { &mut request.frames[..1] };
            let change = StdRng::from_rng(&mut random);
            spoiled.iter_mut().for_each(|frame| mutate(frame, &mut change.clone()));
        }
        let resolved = device.resolve(request.frames[0].clone(), &id).await.err();
        // A step that panics ends in another code.
        for status in resolved.into_iter().chain(device.build(request).await.err()) {
            assert_eq!(status.code(), Code::InvalidArgument, "seed {seed}: {status}");
        }
    }
    cluster.stop_all().await;
}
