//! Evidence that a client carries from frame to frame, through nodes and shards.

use anchorhold_device::convert::{landmark_map_to_wire, observation_to_wire};
use anchorhold_localization::synthetic::{Recipe, Scene};
use anchorhold_localization::{Features, Gravity, LandmarkMap, Query};
use anchorhold_model::AnchorId;
use anchorhold_proto::admin_v1::SplitShardRequest;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::localization_service_client::LocalizationServiceClient;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::{Reason, v1};
use bytes::Bytes;
use nalgebra::Isometry3;

use crate::cluster::{ADMIN_KEY, eventually, geo};
use crate::credentials::{reason, terms};
use crate::localize::{Account, found, named, recipe};

fn scene() -> Scene {
    Recipe { outliers: 0, clutter: 0, ..recipe() }.scene(1).unwrap()
}

fn down() -> Option<Gravity> {
    Gravity::new([0.0, 1.0, 0.0]).ok()
}

/// The scene's first landmarks, for an anchor 5 m ahead of the camera.
fn map(landmarks: usize, gravity: Option<Gravity>) -> Option<v1::FeatureMap> {
    let Scene { map, anchor_from_camera, .. } = scene();
    let moved =
        (Isometry3::translation(0.0, 0.0, -5.0) * anchor_from_camera.inverse()).cast::<f32>();
    let positions =
        map.positions()[..landmarks].iter().map(|at| moved.transform_point(&(*at).into()).into());
    let rows = map.descriptors()[..128 * landmarks].to_vec();
    let map = LandmarkMap::new(map.kind(), positions.collect(), rows, Vec::new());
    Some(landmark_map_to_wire(&map.unwrap(), gravity))
}

/// Each frame has ten other keypoints of the scene. Three frames give a pose.
fn frame(number: u8, prior: Prior, evidence: Bytes) -> v1::LocalizeRequest {
    let (all, first) = (scene().features, 10 * usize::from(number));
    let rows = all.descriptors()[128 * first..][..1_280].to_vec();
    let features =
        Features::new(all.kind(), all.keypoints()[first..][..10].to_vec(), rows).unwrap();
    let query = Query::new(features, recipe().camera, 0.0, down()).unwrap();
    let observation =
        Some(observation_to_wire(&query.tracked(Some(Isometry3::translation(1.0, 0.0, 0.0)))));
    let (prior, time_s) = (Some(prior), Some(number.into()));
    v1::LocalizeRequest { observation, prior, time_s, evidence, ..Default::default() }
}

async fn after_two_frames(account: &Account, ids: &[&String]) -> Bytes {
    let first = account.localize(0, frame(0, named(ids), Bytes::new())).await.unwrap();
    account.localize(0, frame(1, named(ids), first.evidence)).await.unwrap().evidence
}

#[tokio::test(flavor = "multi_thread")]
async fn evidence_holds_at_any_node_and_through_a_split() {
    let mut account = Account::start(3, 1, 32).await;
    let (a, b) = (
        account.create(47.0, map(500, down())).await,
        account.create(48.0, map(400, down())).await,
    );
    let first = account.localize(0, frame(0, named(&[&a, &b]), Bytes::new())).await.unwrap();
    let at: AnchorId = (&a).max(&b).parse().unwrap();
    let routes = &account.cluster.nodes[0].as_ref().unwrap().core().routes;
    eventually("the shard is split", || async {
        let shard = routes.table().of_key(at.key()).cloned()?;
        if shard.range.start != at.key() {
            let (shard_id, at) = (shard.shard_id.0, at.to_bytes().to_vec().into());
            let mut admin = ClusterServiceClient::new(account.cluster.authorized(0, ADMIN_KEY));
            admin.split_shard(SplitShardRequest { shard_id, at, version: 0 }).await.ok()?;
        }
        Some(())
    })
    .await;
    let second = account.localize(1, frame(1, named(&[&a, &b]), first.evidence)).await.unwrap();
    assert_eq!((second.anchors.len(), second.hint()), (0, v1::ResolveHint::MoveCloser));
    // A request for one anchor passes the other's evidence on.
    let mut evidence = second.evidence;
    for id in [&a, &b] {
        let response = account.localize(2, frame(2, named(&[id]), evidence)).await.unwrap();
        assert_eq!((found(&response), response.anchors[0].trusted), (vec![id.as_str()], true));
        let at = response.anchors[0].tracking_from_anchor.unwrap().position.unwrap();
        assert!((at.x - 1.0).hypot(at.z - 5.0) < 0.02, "{at:?}");
        evidence = response.evidence;
    }
    assert!(evidence.is_empty());
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_map_with_evidence_is_tried_whatever_its_rank() {
    let mut account = Account::start(1, 1, 32).await;
    // These small maps rank higher, and gather no evidence without gravity.
    futures::future::join_all((0..80).map(|_| account.create(47.0, map(30, None)))).await;
    let id = account.create(47.0001, map(500, down())).await;
    let near = || Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0));
    let without = account.localize(0, frame(2, near(), Bytes::new())).await.unwrap();
    assert!(without.anchors.is_empty() && without.misses.iter().all(|miss| miss.anchor_id != id));
    let evidence = after_two_frames(&account, &[&id]).await;
    assert_eq!(found(&account.localize(0, frame(2, near(), evidence)).await.unwrap()), [&id]);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_evidence_of_a_hidden_anchor_is_treated_like_that_of_a_deleted_one() {
    let mut account = Account::start(1, 1, 32).await;
    let (cluster, key) = (&account.cluster, &account.key);
    let hidden = v1::Anchor { audience: vec!["group:staff".to_owned()], ..geo(47.0, 8.5, 0.0) };
    let id = cluster.put(key, hidden).await.unwrap().id;
    account.set_map(&id, map(500, down()).unwrap()).await.unwrap();
    let request = frame(2, named(&[&id]), after_two_frames(&account, &[&id]).await);
    assert_eq!(found(&account.localize(0, request.clone()).await.unwrap()), [&id]);
    let stranger = cluster.token(key, terms("eve", v1::AccessRole::Reader)).await.unwrap();
    let ask = async || {
        let mut client = LocalizationServiceClient::new(cluster.authorized(0, &stranger));
        let response = client.localize(request.clone()).await.unwrap().into_inner();
        v1::LocalizeResponse { serving: None, session_token: Bytes::new(), ..response }
    };
    let while_hidden = ask().await;
    cluster
        .anchors(0, key)
        .delete_anchor(v1::DeleteAnchorRequest::from(id.as_str()))
        .await
        .unwrap();
    assert_eq!(while_hidden, ask().await);
    assert_eq!((while_hidden.evidence, while_hidden.progress), (request.evidence, 0.0));
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn evidence_is_bounded() {
    let mut account = Account::start(1, 1, 32).await;
    let id = account.create(47.0, map(500, down())).await;
    for (time_s, bytes, is_valid) in [
        (Some(0.0), 8_192, true),
        (Some(0.0), 8_193, false),
        (None, 1, false),
        (Some(f64::NAN), 0, false),
    ] {
        let request =
            v1::LocalizeRequest { time_s, ..frame(0, named(&[&id]), vec![7; bytes].into()) };
        let error = account.localize(0, request).await.err().map(reason);
        assert_eq!(error, (!is_valid).then_some(Reason::FieldInvalid), "{time_s:?}, {bytes}");
    }
    assert!(!after_two_frames(&account, &[&id]).await.is_empty());
    account.cluster.stop_all().await;
}
