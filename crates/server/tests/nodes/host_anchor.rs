//! HostAnchor, and frames as JPEG.

use anchorhold_model::{AnchorId, RequestId};
use anchorhold_proto::admin_v1::account_service_client::AccountServiceClient;
use anchorhold_proto::convert::{pose_from_wire, transform_from_wire};
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, admin_v1, v1};
use jpeg_encoder::{ColorType, Encoder};

use crate::cluster::{ADMIN_KEY, Cluster, geo, request_id};
use crate::hosting::{Device, assert_refused, frames, host_request, pixel_request, session, start};

fn as_jpeg(frame: v1::Observation) -> v1::Observation {
    let (camera, mut file) = (frame.camera.as_ref().unwrap(), Vec::new());
    let [width, height] = [camera.width, camera.height].map(|side| side.try_into().unwrap());
    Encoder::new(&mut file, 70).encode(&frame.pixels, width, height, ColorType::Luma).unwrap();
    v1::Observation { jpeg: file.into(), pixels: Default::default(), ..frame }
}

fn jpeg_request(angles_deg: &[f64]) -> v1::HostAnchorRequest {
    let frames = frames(&session(30.0), angles_deg).into_iter().map(as_jpeg).collect();
    let mut pose = v1::Pose::on_earth(47.0, 8.5, 400.0);
    if let Some(v1::pose::Frame::Geo(geo)) = &mut pose.frame {
        geo.orientation = None;
    }
    let anchor = v1::Anchor { alias: "door".to_owned(), pose: Some(pose), ..Default::default() };
    v1::HostAnchorRequest { frames, request_id: request_id(1), ..host_request(anchor) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_appears_once_with_its_map_however_often_it_is_hosted() {
    let (cluster, key) = start().await;
    let device = Device(&cluster, &key);
    let mut watches = WatchServiceClient::new(cluster.authorized(0, &key));
    let mut watch = watches.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    watch.message().await.unwrap();

    assert_refused(
        device.host_anchor(jpeg_request(&[0.0, 0.0])).await,
        Reason::TooLittleMotion,
        "",
    );
    let hosted = device.host_anchor(jpeg_request(&[-10.0, 0.0, 10.0])).await.unwrap();
    let map = hosted.feature_map.clone().unwrap();
    assert!(20 < map.landmarks && (15..25).contains(&map.view_arc_deg), "{map:?}");
    let Some(v1::pose::Frame::Geo(pose)) = hosted.pose.unwrap().frame else { panic!() };
    let upright =
        transform_from_wire(v1::RigidTransform { position: None, orientation: pose.orientation });
    assert!(0.999 < (upright * nalgebra::Vector3::y()).z, "{upright}");
    // The retry has captured again.
    assert_eq!(device.host_anchor(jpeg_request(&[-20.0, -5.0, 5.0, 15.0])).await.unwrap(), hosted);
    let other =
        v1::HostAnchorRequest { request_id: request_id(2), ..jpeg_request(&[-10.0, 0.0, 10.0]) };
    assert_refused(device.host_anchor(other).await, Reason::AliasExists, "");

    let frame = as_jpeg(frames(&session(-7.0), &[15.0]).remove(0));
    let found = device.resolve(frame, "alias:door").await.unwrap().anchors.remove(0);
    let error = session(-7.0).inv_mul(&transform_from_wire(found.tracking_from_anchor.unwrap()));
    assert!(error.translation.vector.norm() < 0.02 && found.trusted, "{error}");

    let feature_map = Some(v1::FeatureMap { format: "other".to_owned(), content: vec![1].into() });
    let set = v1::SetFeatureMapRequest { id: hosted.id.clone(), feature_map, ..Default::default() };
    let replaced = cluster.anchors(0, &key).set_feature_map(set).await.unwrap().into_inner().anchor;
    assert_eq!(replaced.as_ref().unwrap().feature_map.as_ref().unwrap().landmarks, 0);
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watch.message().await.unwrap().unwrap().events);
    }
    assert_eq!(Vec::from_iter(events.into_iter().map(|it| it.anchor)), [Some(hosted), replaced]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fix_that_is_too_coarse_for_a_resolve_by_position_is_warned_of() {
    let (cluster, key) = start().await;
    for (number, accuracy_m, is_warned) in [(1, 50.0, false), (2, 600.0, true)] {
        let accuracy = Some(v1::Accuracy { horizontal_m: Some(accuracy_m), vertical_m: None });
        let request = v1::HostAnchorRequest {
            anchor: Some(v1::Anchor { accuracy, ..geo(47.0, 8.5, 0.0) }),
            request_id: request_id(number),
            ..jpeg_request(&[-10.0, 0.0, 10.0])
        };
        let hosted = cluster.localizations(0, &key).host_anchor(request).await;
        let warnings = hosted.unwrap().into_inner().summary.unwrap().warnings;
        assert_eq!(
            warnings.iter().any(|it| it.contains("a better fix")),
            is_warned,
            "{warnings:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrow_arc_is_warned_of_and_a_map_counts_against_the_quota() {
    let (cluster, key) = start().await;
    let narrow = cluster.localizations(0, &key).host_anchor(jpeg_request(&[-4.0, 0.0, 4.0])).await;
    let warnings = narrow.unwrap().into_inner().summary.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("an arc of")), "{warnings:?}");

    let key = cluster.account("two", 1).await;
    let quota = Some(admin_v1::Quota { bytes: Some(2_000), ..Default::default() });
    let set = admin_v1::SetQuotaRequest { account: 2, quota, ..Default::default() };
    AccountServiceClient::new(cluster.authorized(0, ADMIN_KEY)).set_quota(set).await.unwrap();
    let hosted = Device(&cluster, &key).host_anchor(host_request(geo(47.0, 8.5, 0.0))).await;
    assert_refused(hosted, Reason::QuotaExceeded, "bytes");
    cluster.put(&key, geo(47.0, 8.5, 0.0)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_jpeg_is_refused_by_name() {
    let (cluster, key) = start().await;
    let device = Device(&cluster, &key);
    let id = cluster.put(&key, geo(47.0, 8.5, 0.0)).await.unwrap().id;
    let request = jpeg_request(&[-10.0, 0.0, 10.0]);
    let good = request.frames[1].jpeg.to_vec();
    let header = good.windows(2).position(|it| it == [0xff, 0xc0]).unwrap();
    let with = |at: usize, bytes: &[u8]| [&good[..at], bytes, &good[at + bytes.len()..]].concat();
    for (file, words) in [
        (good[..good.len() / 2].to_vec(), "truncated"),
        ([&good[..good.len() / 2], &[0xff, 0xd9]].concat(), "truncated"),
        (with(header + 1, &[0xc2]), "progressive"),
        (with(header + 5, &[0xea, 0x60, 0xea, 0x60]), "60000 x 60000"),
        (with(header + 5, &[0, 160, 0, 120]), "120 x 160 pixels, and the camera 160 x 120"),
        (b"\x89PNG\r\n".to_vec(), "no JPEG"),
        ([good.clone(), vec![0; 1 << 20]].concat(), "at most 1048576"),
    ] {
        let mut request = request.clone();
        request.frames[1].jpeg = file.into();
        let resolved = device.resolve(request.frames[1].clone(), &id).await.map(drop);
        let hosted = device.host_anchor(request).await.map(drop);
        for (refused, field) in [(resolved, "observation.jpeg"), (hosted, "frames[1].jpeg")] {
            assert_refused(refused.clone(), Reason::FieldInvalid, words);
            assert_refused(refused, Reason::FieldInvalid, field);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosting_without_a_deadline_gets_the_longest_one() {
    let (cluster, key) = start().await;
    cluster.reload(0, |it| it.limits.deadline_ms_default = 1).unwrap();
    let device = Device(&cluster, &key);
    device.build(pixel_request()).await.unwrap();
    device.host_anchor(jpeg_request(&[-10.0, 0.0, 10.0])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_frame_and_one_with_reversed_rows_are_named() {
    let (cluster, key) = start().await;
    let device = Device(&cluster, &key);
    let (id, _) = device.host().await;
    let frame = frames(&session(-7.0), &[5.0]).remove(0);
    let reversed = Vec::from_iter(frame.pixels.chunks(160).rev().flatten().copied());
    for (pixels, words) in [(vec![0; 160 * 120], "is blank"), (reversed, "rows are reversed")] {
        let frame = v1::Observation { pixels: pixels.into(), ..frame.clone() };
        for frame in [as_jpeg(frame.clone()), frame] {
            let misses = device.resolve(frame, &id).await.unwrap().misses;
            assert!(misses[0].message.contains(words), "{misses:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_map_keeps_its_quality() {
    let (mut cluster, key) = start().await;
    let (id, _) = Device(&cluster, &key).host().await;
    let feature_map = Some(v1::FeatureMap { format: "other".to_owned(), content: vec![1].into() });
    let set = v1::SetFeatureMapRequest { id, feature_map, landmarks: 3_383, ..Default::default() };
    let stored = async |cluster: &Cluster, view_arc_deg| {
        let request = v1::SetFeatureMapRequest { view_arc_deg, ..set.clone() };
        let anchor = cluster.anchors(0, &key).set_feature_map(request).await?.into_inner().anchor;
        let map = anchor.unwrap().feature_map.unwrap();
        Ok::<_, tonic::Status>((map.landmarks, map.view_arc_deg))
    };
    assert_eq!(stored(&cluster, 180).await.unwrap(), (3_383, 180));
    assert_refused(stored(&cluster, 181).await, Reason::FieldInvalid, "view_arc_deg");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_map_that_the_device_has_built_is_hosted_once_on_a_node_that_takes_no_images() {
    let (mut cluster, key) = start().await;
    let built = Device(&cluster, &key).build(pixel_request()).await.unwrap();
    cluster.reload(0, |it| it.limits.accept_pixels = false).unwrap();
    let with_frames = jpeg_request(&[0.0, 9.0]);
    let request = v1::HostAnchorRequest {
        feature_map: built.feature_map,
        view_arc_deg: 20,
        frames: Vec::new(),
        tracking_from_anchor: None,
        ..with_frames.clone()
    };
    let device = Device(&cluster, &key);
    let spoiled = |spoil: &dyn Fn(&mut v1::HostAnchorRequest, &mut v1::FeatureMap)| {
        let (mut request, mut map) = (request.clone(), request.feature_map.clone().unwrap());
        spoil(&mut request, &mut map);
        v1::HostAnchorRequest { feature_map: Some(map), ..request }
    };
    for (bad, words) in [
        (spoiled(&|it, _| it.frames = with_frames.frames.clone()), "together with"),
        (spoiled(&|it, _| it.view_arc_deg = 181), "view_arc_deg"),
        (spoiled(&|_, map| map.format = "other".to_owned()), "feature_map.format"),
        (spoiled(&|_, map| map.content.truncate(99)), "feature_map.content"),
    ] {
        assert_refused(device.host_anchor(bad).await, Reason::FieldInvalid, words);
    }
    let large = spoiled(&|_, map| map.content = vec![0; (1 << 20) + 1].into());
    assert_refused(device.host_anchor(large).await, Reason::FeatureMapTooLarge, "");
    let hosted = device.host_anchor(request.clone()).await.unwrap();
    assert_eq!(device.host_anchor(request.clone()).await.unwrap(), hosted);
    check_late_repetition(&cluster, &key, request.clone(), &hosted).await;
    let map = hosted.feature_map.unwrap();
    assert_eq!((map.landmarks, map.view_arc_deg), (built.summary.unwrap().landmarks, 20));
    let Some(v1::pose::Frame::Geo(pose)) = hosted.pose.unwrap().frame else { panic!() };
    let upright =
        transform_from_wire(v1::RigidTransform { position: None, orientation: pose.orientation });
    assert!(0.999 < (upright * nalgebra::Vector3::y()).z, "{upright}");
    cluster.stop_all().await;
}

/// Stores what request 2 would, without a record of that request, and then sends it.
async fn check_late_repetition(
    cluster: &Cluster,
    key: &str,
    mut request: v1::HostAnchorRequest,
    like: &v1::Anchor,
) {
    let account = like.id.parse::<AnchorId>().unwrap().account();
    let pose = pose_from_wire(like.pose).unwrap();
    let id = AnchorId::derive(account, &pose, RequestId(2), 0, 0).to_string();
    let anchor = v1::Anchor { id: id.clone(), pose: like.pose, ..Default::default() };
    let anchors = vec![anchor.clone()];
    let create = v1::BatchCreateAnchorsRequest { anchors, keep_ids: true, ..Default::default() };
    cluster.anchors(0, key).batch_create_anchors(create).await.unwrap();
    let feature_map = request.feature_map.clone();
    let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    cluster.anchors(0, key).set_feature_map(set).await.unwrap();
    (request.anchor, request.request_id) = (Some(anchor), request_id(2));
    assert_eq!(Device(cluster, key).host_anchor(request).await.unwrap().id, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_hosting_with_other_fields_is_refused_once_the_upgrade_is_finalized() {
    let (mut cluster, key) = start().await;
    cluster.unfinalize().await;
    let token = cluster
        .token(&key, crate::credentials::terms("ann", v1::AccessRole::Contributor))
        .await
        .unwrap();
    let device = Device(&cluster, &token);
    let feature_map = device.build(pixel_request()).await.unwrap().feature_map;
    let host = async |device: &Device<'_>, anchor: &v1::Anchor| {
        let (anchor, feature_map) = (Some(anchor.clone()), feature_map.clone());
        let request_id = request_id(1);
        let request =
            v1::HostAnchorRequest { anchor, feature_map, request_id, ..Default::default() };
        device.host_anchor(request).await
    };
    let public = v1::Anchor { alias: "door".to_owned(), ..geo(47.0, 8.5, 0.0) };
    let private = v1::Anchor { audience: vec!["creator".to_owned()], ..public.clone() };
    let hosted = host(&device, &public).await.unwrap();
    assert_eq!(host(&device, &private).await.unwrap(), hosted);

    crate::token_defaults::finalize(&cluster).await;
    let tagged = v1::Anchor { tags: vec!["new".to_owned()], ..public.clone() };
    for other in [&private, &tagged, &geo(47.0, 8.5, 0.0)] {
        assert_refused(host(&device, other).await, Reason::RequestIdReused, &hosted.id);
    }
    let of_bob = v1::Anchor { creator: "bob".to_owned(), ..public.clone() };
    assert_refused(
        host(&Device(&cluster, &key), &of_bob).await,
        Reason::RequestIdReused,
        &hosted.id,
    );
    assert_eq!(host(&device, &public).await.unwrap(), hosted);

    let update = v1::UpdateAnchorRequest {
        anchor: Some(v1::Anchor { id: hosted.id.clone(), ..tagged }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["tags".to_owned()] }),
        ..Default::default()
    };
    let updated = cluster.anchors(0, &key).update_anchor(update).await.unwrap().into_inner().anchor;
    assert_eq!(host(&device, &public).await.ok(), updated);
    assert_refused(host(&device, &private).await, Reason::RequestIdReused, &hosted.id);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pose_without_an_orientation_keeps_the_stored_one_once_the_upgrade_is_finalized() {
    let (mut cluster, key) = start().await;
    cluster.unfinalize().await;
    let turned = Some(v1::Quaternion { x: 1.0, y: 0.0, z: 0.0, w: 0.0 });
    let identity = Some(v1::Quaternion { x: 0.0, y: 0.0, z: 0.0, w: 1.0 });
    let pose = |is_local, height_m, orientation| {
        let frame = if is_local {
            let at = v1::LocalPose { space: 7, z_m: height_m, orientation, ..Default::default() };
            v1::pose::Frame::Local(at)
        } else {
            v1::pose::Frame::Geo(v1::GeoPose { height_m, orientation, ..Default::default() })
        };
        Some(v1::Pose { frame: Some(frame) })
    };
    // Moves a new anchor that is turned, and checks its orientation.
    let check = async |is_local, paths: &[&str], given, expected| {
        let anchor = v1::Anchor { pose: pose(is_local, 0.0, turned), ..Default::default() };
        let id = cluster.put(&key, anchor).await.unwrap().id;
        let paths = paths.iter().map(ToString::to_string).collect();
        let update = v1::UpdateAnchorRequest {
            anchor: Some(v1::Anchor { id, pose: pose(is_local, 5.0, given), ..Default::default() }),
            update_mask: Some(prost_types::FieldMask { paths }),
            ..Default::default()
        };
        let moved = cluster.anchors(0, &key).update_anchor(update).await.unwrap().into_inner();
        assert_eq!(moved.anchor.unwrap().pose, pose(is_local, 5.0, expected));
    };
    check(false, &["pose"], None, identity).await;

    crate::token_defaults::finalize(&cluster).await;
    for is_local in [false, true] {
        for paths in [&[][..], &["pose"], &["*"]] {
            check(is_local, paths, None, turned).await;
            check(is_local, paths, identity, identity).await;
        }
        check(is_local, &["*", "pose.geo.orientation"], None, identity).await;
    }
    cluster.stop_all().await;
}
