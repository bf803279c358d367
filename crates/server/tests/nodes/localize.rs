//! Localize through real nodes, with synthetic scenes of exact truth.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anchorhold_device::convert::{landmark_map_to_wire, observation_to_wire};
use anchorhold_localization::Query;
use anchorhold_localization::synthetic::{Recipe, Scene};
use anchorhold_model::AnchorId;
use anchorhold_proto::convert::transform_from_wire;
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::v1::MissReason;
use anchorhold_proto::v1::localization_service_client::LocalizationServiceClient;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Reason, ReceivedFailure, reason_of, v1};
use anchorhold_server::NodeConfig;
use anchorhold_testing::wait::until;
use tonic::{Code, Status};

use crate::cluster::{Cluster, eventually, geo};
use crate::hosting::{Device, pixel_request};

pub(crate) fn recipe() -> Recipe {
    let camera = "PINHOLE 1280 960 1000 1000 640 480".parse().unwrap();
    Recipe { outliers: 150, clutter: 500, ..Recipe::new(camera) }
}

pub(crate) fn request(scene: &Scene, prior: Prior) -> v1::LocalizeRequest {
    let query = Query::new(scene.features.clone(), recipe().camera, 0.0, None).unwrap();
    let observation = Some(observation_to_wire(&query));
    v1::LocalizeRequest { observation, prior: Some(prior), ..Default::default() }
}

pub(crate) fn map_of(scene: &Scene) -> v1::FeatureMap {
    landmark_map_to_wire(&scene.map, None)
}

pub(crate) fn named(ids: &[&String]) -> Prior {
    Prior::Anchors(v1::AnchorIds { ids: ids.iter().copied().cloned().collect() })
}

pub(crate) struct Account {
    pub(crate) cluster: Cluster,
    pub(crate) key: String,
}

impl Account {
    pub(crate) async fn start(nodes: usize, shards: u32, queue_max: usize) -> Self {
        let cluster = Cluster::start_with(nodes, move |config: &mut NodeConfig| {
            config.limits.localize_threads = 1;
            // A transfer for balance would raise a term, as an election does.
            config.placement.leader_transfers_max = 0;
            config.limits.localize_queue_max = queue_max;
        })
        .await;
        let key = cluster.account("one", shards).await;
        Self { cluster, key }
    }

    pub(crate) async fn create(&self, latitude_deg: f64, map: Option<v1::FeatureMap>) -> String {
        let request = v1::CreateAnchorRequest::from(geo(latitude_deg, 8.5, 400.0));
        let created = self.cluster.anchors(0, &self.key).create_anchor(request).await.unwrap();
        let id = created.into_inner().anchor.unwrap().id;
        if let Some(map) = map {
            self.set_map(&id, map).await.unwrap();
        }
        id
    }

    pub(crate) async fn set_map(&self, id: &str, map: v1::FeatureMap) -> Result<(), Status> {
        let request = v1::SetFeatureMapRequest {
            id: id.to_owned(),
            feature_map: Some(map),
            ..Default::default()
        };
        self.cluster.anchors(0, &self.key).set_feature_map(request).await.map(drop)
    }

    pub(crate) async fn localize(
        &self,
        node: usize,
        request: v1::LocalizeRequest,
    ) -> Result<v1::LocalizeResponse, Status> {
        let mut client = LocalizationServiceClient::new(self.cluster.authorized(node, &self.key));
        client.localize(request).await.map(tonic::Response::into_inner)
    }
}

pub(crate) fn found(response: &v1::LocalizeResponse) -> Vec<&str> {
    response.anchors.iter().map(|one| one.anchor.as_ref().unwrap().id.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_photo_is_found_in_its_own_map_and_misses_say_why() {
    // With four nodes one has no replica, and forwards.
    let mut account = Account::start(4, 2, 32).await;
    let scenes: Vec<Scene> = (0..13).map(|seed| recipe().scene(seed).unwrap()).collect();
    let map = |scene: usize| landmark_map_to_wire(&scenes[scene].map, None);
    let mut ids = Vec::new();
    for scene in 0..12 {
        ids.push(account.create(47.0 + scene as f64 * 1e-5, Some(map(scene))).await);
    }
    let opaque = v1::FeatureMap { format: "mine/1".to_owned(), content: "anything".into() };
    let (opaque, bare) =
        (account.create(47.0, Some(opaque)).await, account.create(-47.0, None).await);
    let mut client = account.cluster.anchors(0, &account.key);
    let door = v1::Anchor { alias: "door".to_owned(), ..geo(-20.0, 8.5, 400.0) };
    client.create_anchor(v1::CreateAnchorRequest::from(door)).await.unwrap();
    let [door, nobody] = ["alias:door", "alias:nobody"].map(str::to_owned);
    account.set_map(&door, map(12)).await.unwrap();
    let response =
        account.localize(1, request(&scenes[12], named(&[&door, &nobody]))).await.unwrap();
    assert_eq!(response.anchors[0].anchor.as_ref().unwrap().alias, "door");
    assert_eq!(response.misses[0].anchor_id, nobody);
    let skip_ids = vec![door.clone()];
    let skipping = v1::LocalizeRequest { skip_ids, ..request(&scenes[12], named(&[&door, &bare])) };
    assert_eq!(account.localize(1, skipping).await.unwrap().candidates, 1);
    let near = |latitude_deg| Prior::Position(v1::PositionPrior::on_earth(latitude_deg, 8.5, 20.0));

    for node in 0..4 {
        let scene = &scenes[3 * node];
        let response = account.localize(node, request(scene, near(47.0005))).await.unwrap();
        assert_eq!(found(&response), [&ids[3 * node]]);
        assert_eq!((response.candidates, response.complete, response.truncated), (12, true, false));
        let best = &response.anchors[0];
        let error = scene.anchor_from_camera.inverse()
            * transform_from_wire(best.anchor_from_camera.unwrap());
        assert!(
            error.translation.vector.norm() < 0.01 && error.rotation.angle() < 0.002,
            "{error}"
        );
        assert_eq!((best.covariance.len(), &best.inlier_keypoints), (36, &best.inlier_landmarks));
        assert!(matches!(best.camera_pose.unwrap().frame, Some(v1::pose::Frame::Geo(_))));
    }

    let reasons = async |request| {
        let response = account.localize(1, request).await.unwrap();
        assert_eq!(found(&response), [""; 0]);
        Vec::from_iter(response.misses.iter().map(v1::LocalizeMiss::reason))
    };
    assert_eq!(reasons(request(&scenes[0], near(47.01))).await, [MissReason::NoCandidates]);
    let unusable = request(&scenes[0], named(&[&opaque, &bare]));
    assert_eq!(reasons(unusable).await, [MissReason::NoLandmarkMap; 2]);
    assert!(!reasons(request(&scenes[12], near(47.0))).await.is_empty());
    let filter = Some(v1::Filter { tags_all: vec!["other".to_owned()], ..Default::default() });
    let filtered = v1::LocalizeRequest { filter, ..request(&scenes[0], named(&[&ids[0]])) };
    assert_eq!(reasons(filtered).await, [MissReason::AnchorNotFound]);

    // A new map takes the place of the cached one at once; a broken one is refused.
    account.set_map(&ids[0], map(12)).await.unwrap();
    let broken = v1::FeatureMap { content: map(1).content.slice(..999), ..map(1) };
    assert_eq!(
        reason_of(&account.set_map(&ids[0], broken).await.unwrap_err()),
        Some(Reason::FieldInvalid)
    );
    for (scene, count) in [(0, 0), (12, 1)] {
        let response = account.localize(0, request(&scenes[scene], named(&[&ids[0], &bare]))).await;
        assert_eq!(response.unwrap().anchors.len(), count);
    }

    account.key = account.cluster.account("two", 1).await;
    let foreign = account.localize(0, request(&scenes[1], named(&[&ids[1]]))).await.unwrap_err();
    assert_eq!(reason_of(&foreign), Some(Reason::WrongAccount));
    assert_eq!(account.localize(0, request(&scenes[1], near(47.0))).await.unwrap().candidates, 0);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: searches many maps"]
async fn among_many_maps_the_answer_is_the_same_whatever_is_cached_and_whichever_node_is_down() {
    let cluster = Cluster::start_with(3, |config: &mut NodeConfig| {
        // All sketches, and two thirds of the maps.
        config.limits.map_cache_bytes_max = 2_600_000;
    })
    .await;
    let key = cluster.account("one", 1).await;
    let mut account = Account { cluster, key };
    let recipe = Recipe { landmarks: 100, outliers: 20, clutter: 100, ..recipe() };
    let scenes: Vec<Scene> = (0..70).map(|seed| recipe.scene(seed).unwrap()).collect();
    let create = |scene: &Scene| account.create(47.0, Some(landmark_map_to_wire(&scene.map, None)));
    let ids = futures::future::join_all(scenes.iter().map(create)).await;
    let request =
        request(&scenes[41], Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0)));
    let first = account.localize(0, request.clone()).await.unwrap();
    assert_eq!((found(&first), first.candidates), (vec![ids[41].as_str()], 70));
    let ask = async |account: &Account, node| {
        let response = account.localize(node, request.clone()).await.unwrap();
        assert_eq!((&response.anchors, &response.misses), (&first.anchors, &first.misses));
    };
    for node in 0..3 {
        ask(&account, node).await;
    }
    // Whichever replica is preferred, each node is stopped once.
    for node in 0..3 {
        account.cluster.stop(node).await;
        ask(&account, (node + 1) % 3).await;
        account.cluster.restart(node).await;
    }
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: searches many maps"]
async fn four_shards_share_the_maps_that_a_miss_tries_but_each_tries_two() {
    let mut account = Account::start(1, 1, 32).await;
    let recipe = Recipe { landmarks: 100, outliers: 20, clutter: 100, ..recipe() };
    let scenes: Vec<Scene> = (0..65).map(|seed| recipe.scene(seed).unwrap()).collect();
    let mut ids = Vec::new();
    for (at, scene) in scenes[..64].iter().enumerate() {
        ids.push(account.create(47.0 + at as f64 * 1e-5, Some(map_of(scene))).await);
    }
    let near = || Prior::Position(v1::PositionPrior::on_earth(47.0003, 8.5, 20.0));
    let tried = async |first_search_only| {
        let request = v1::LocalizeRequest { first_search_only, ..request(&scenes[64], near()) };
        account.localize(0, request).await.unwrap().misses.len()
    };
    assert_eq!([tried(false).await, tried(true).await], [16, 4]);
    let core = account.cluster.nodes[0].as_ref().unwrap().core();
    let mut keys = Vec::from_iter(ids.iter().map(|id| id.parse::<AnchorId>().unwrap().key()));
    keys.sort_unstable();
    for at in [keys[16], keys[32], keys[48]] {
        eventually("the shard is split", || async {
            let shard = core.catalog().shard_of(at)?.shard_id;
            let deadline = core.deadline(std::time::Duration::from_secs(30));
            core.split_shard(shard, None, Some(at), &deadline).await.ok()
        })
        .await;
    }
    assert_eq!([tried(false).await, tried(true).await], [20, 8]);
    for at in (0..64).step_by(5) {
        let response = account.localize(0, request(&scenes[at], near())).await.unwrap();
        assert_eq!(found(&response), [&ids[at]]);
    }
    account.cluster.stop_all().await;
}

/// The Raft term of every replica.
fn terms(cluster: &Cluster) -> Vec<u64> {
    let reports = cluster.nodes.iter().flatten().map(|node| node.core().report());
    reports.flat_map(|report| report.replicas.into_values()).map(|replica| replica.term).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: searches many maps"]
async fn a_saturating_load_is_refused_in_part_and_disturbs_neither_writes_nor_leaders() {
    let account = Arc::new(Account::start(3, 1, 2).await);
    let scene = Recipe { landmarks: 2_000, ..recipe() }.scene(1).unwrap();
    let id = account.create(47.0, Some(landmark_map_to_wire(&scene.map, None))).await;
    let request = request(&scene, named(&[&id]));
    others_are_served_while_maps_are_built(&account).await;
    let before = terms(&account.cluster);
    let is_over = Arc::new(AtomicBool::new(false));
    let [served, refused] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let clients = (0..12).map(|client| {
        let (account, request, is_over) =
            (Arc::clone(&account), request.clone(), Arc::clone(&is_over));
        let (served, refused) = (Arc::clone(&served), Arc::clone(&refused));
        tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                match account.localize(client % 3, request.clone()).await {
                    Ok(response) => {
                        assert_eq!(response.anchors.len(), 1);
                        served.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(status) => {
                        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
                        refused.fetch_add(1, Ordering::Relaxed);
                        tokio::time::sleep(
                            ReceivedFailure::of_status(&status).retry_after.unwrap(),
                        )
                        .await;
                    }
                }
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    until("writes go on while photos are served and refused", || async {
        account.create(10.0, None).await;
        let counts =
            (served.load(Ordering::Relaxed).min(60), refused.load(Ordering::Relaxed).min(10));
        if counts == (60, 10) { Ok(()) } else { Err(counts) }
    })
    .await;
    is_over.store(true, Ordering::Relaxed);
    futures::future::try_join_all(clients).await.unwrap();
    assert_eq!(terms(&account.cluster), before);
    Arc::into_inner(account).unwrap().cluster.stop_all().await;
}

/// Saturates every node with BuildMap from pixels. The other account's calls are not retried.
async fn others_are_served_while_maps_are_built(account: &Account) {
    let other_key = account.cluster.account("two", 1).await;
    let (other, request) = (Device(&account.cluster, &other_key), pixel_request());
    let (id, _) = other.host().await;
    let before = terms(&account.cluster);
    let (is_over, [built, refused]) = (AtomicBool::new(false), [0, 0].map(AtomicUsize::new));
    let build = async |node: usize| {
        while !is_over.load(Ordering::Relaxed) {
            let mut client = account.cluster.localizations(node % 3, &account.key);
            let Err(status) = client.build_map(request.clone()).await else {
                built.fetch_add(1, Ordering::Relaxed);
                continue;
            };
            assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
            refused.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(ReceivedFailure::of_status(&status).retry_after.unwrap()).await;
        }
    };
    let check = async {
        eventually("maps are built and refused", || async {
            account.create(10.0, None).await;
            assert_eq!(found(&other.resolve(request.frames[1].clone(), &id).await.unwrap()), [&id]);
            (12 <= built.load(Ordering::Relaxed) && 3 <= refused.load(Ordering::Relaxed))
                .then_some(())
        })
        .await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(futures::future::join_all((0..12).map(build)), check);
    assert_eq!(terms(&account.cluster), before, "an election while maps were built");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_by_map_finds_a_place_behind_many_notes() {
    // With four nodes one has no replica, and forwards.
    let mut account = Account::start(4, 1, 32).await;
    let (cluster, key) = (&account.cluster, &account.key);
    let ids = vec!["radio:hall".to_owned()];
    let tagged = |latitude_deg| v1::Anchor { tags: ids.clone(), ..geo(latitude_deg, 8.5, 400.0) };
    let notes =
        v1::BatchCreateAnchorsRequest { anchors: vec![tagged(47.0); 50], ..Default::default() };
    cluster.anchors(0, key).batch_create_anchors(notes).await.unwrap();
    let place = v1::CreateAnchorRequest::from(tagged(47.0001));
    let place = cluster.anchors(0, key).create_anchor(place).await.unwrap();
    let place = place.into_inner().anchor.unwrap().id;
    account.set_map(&place, map_of(&recipe().scene(0).unwrap())).await.unwrap();
    let opaque = v1::FeatureMap { format: "mine/1".to_owned(), content: "anything".into() };
    let opaque = account.create(47.0, Some(opaque)).await;

    let with_map = |format: &str| {
        Some(v1::Filter { feature_map_format: format.to_owned(), ..Default::default() })
    };
    let list = async |node, format: &str| {
        let request = v1::ListAnchorsRequest { filter: with_map(format), ..Default::default() };
        let listed = cluster.anchors(node, key).list_anchors(request).await;
        listed.map(|it| Vec::from_iter(it.into_inner().anchors.into_iter().map(|it| it.id)))
    };
    let here = v1::GeoPoint { latitude_deg: 47.0, longitude_deg: 8.5, height_m: 400.0 };
    let sphere = v1::Sphere { center: Some(v1::sphere::Center::Geo(here)), radius_m: 50.0 };
    let point = Some(v1::near_point::Point::Geo(here));
    let criteria = [
        Criterion::NearPoint(v1::NearPoint { point, k: 2, radius_m: None }),
        Criterion::Region(v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) }),
        Criterion::Radio(v1::RadioIds { ids }),
    ];
    for node in 0..4 {
        for criterion in &criteria {
            let (criterion, filter) = (Some(criterion.clone()), with_map(LANDMARK_MAP_FORMAT));
            let request = v1::LocateRequest {
                criterion,
                filter,
                limit: 2,
                require_complete: true,
                ..Default::default()
            };
            let response = cluster.locates(node, key).locate(request).await.unwrap().into_inner();
            let found = response.anchors.into_iter().map(|it| it.anchor.unwrap().id);
            assert_eq!((Vec::from_iter(found), response.truncated), (vec![place.clone()], false));
        }
        assert_eq!(list(node, "mine/1").await.unwrap(), [opaque.as_str()]);
    }
    assert_eq!(list(0, "").await.unwrap().len(), 52);
    assert_eq!(reason_of(&list(0, &"x".repeat(65)).await.unwrap_err()), Some(Reason::FieldInvalid));
    account.cluster.stop_all().await;
}
