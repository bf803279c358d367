//! Restricted anchors, groups, and tokens for known ids.

mod twins;

use std::time::Duration;

use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::AccessRole::{Owner, Reader};
use anchorhold_proto::v1::WatchEventType::{Entered, Left};
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, ReceivedFailure, admin_v1, v1};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo, request_id};
use crate::credentials::{known_ids, known_ids_with_maps, only, own_terms, reason, terms};
use crate::{hosting, json, localize};

pub(crate) fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

pub(crate) async fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, |config| {
        config.limits.subject_calls_per_second = 0;
        (config.placement.interval_ms, config.placement.steady_ms) = (200, 500);
    })
    .await
}

fn member(subject: &str, groups: &[&str]) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest { groups: texts(groups), ..terms(subject, Owner) }
}

fn restricted(audience: &[&str]) -> v1::Anchor {
    v1::Anchor { audience: texts(audience), ..geo(47.0, 8.5, 0.0) }
}

impl Cluster {
    pub(crate) async fn put(&self, key: &str, anchor: v1::Anchor) -> Result<v1::Anchor, Reason> {
        let created =
            self.anchors(0, key).create_anchor(v1::CreateAnchorRequest::from(anchor)).await;
        created.map(|it| it.into_inner().anchor.unwrap()).map_err(reason)
    }

    async fn change(
        &self,
        key: &str,
        anchor: v1::Anchor,
        path: &str,
    ) -> Result<v1::Anchor, Reason> {
        let update_mask = Some(prost_types::FieldMask { paths: texts(&[path]) });
        let request = v1::UpdateAnchorRequest { update_mask, ..anchor.into() };
        let updated = self.anchors(0, key).update_anchor(request).await;
        updated.map(|it| it.into_inner().anchor.unwrap()).map_err(reason)
    }

    /// How many anchors a credential lists, and as many by a search, through each node.
    async fn counts(&self, key: &str) -> Vec<usize> {
        let mut counts = Vec::new();
        for node in 0..self.nodes.len() {
            let list = v1::ListAnchorsRequest::default();
            let listed = self.anchors(node, key).list_anchors(list).await.unwrap().into_inner();
            let near = v1::LocateRequest::from(v1::NearPoint::on_earth(47.0, 8.5, 0.0, 100));
            let found = self.locates(node, key).locate(near).await.unwrap().into_inner();
            assert_eq!(listed.anchors.len(), found.anchors.len());
            counts.push(found.anchors.len());
        }
        counts
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_creator_or_a_key_changes_an_audience_and_watches_follow_it() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let ann = cluster.token(&key, member("ann", &[])).await.unwrap();
    let bob = cluster.token(&key, member("bob", &["red"])).await.unwrap();
    assert_eq!(cluster.who(0, &bob).await.unwrap().groups, ["red"]);
    for audience in [&["red"][..], &["group:"], &["creator"; 17]] {
        assert_eq!(cluster.put(&ann, restricted(audience)).await, Err(Reason::FieldInvalid));
    }
    assert_eq!(cluster.token(&key, member("bob", &[""])).await, Err(Reason::FieldInvalid));
    let mut watches = WatchServiceClient::new(cluster.authorized(0, &bob));
    let mut watch = watches.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    let resume_token = watch.message().await.unwrap().unwrap().resume_token;

    let planted = v1::Anchor { creator: "bob".to_owned(), ..restricted(&["creator"]) };
    let note = cluster.put(&ann, planted).await.unwrap();
    assert_eq!(note.creator, "ann");
    let with = |audience| v1::Anchor { id: note.id.clone(), ..restricted(audience) };
    assert_eq!(cluster.change(&bob, with(&[]), "audience").await, Err(Reason::AnchorNotFound));
    cluster.change(&ann, with(&["group:red"]), "audience").await.unwrap();
    assert_eq!(cluster.change(&bob, with(&[]), "audience").await, Err(Reason::PermissionDenied));
    // What it has read it may write back, and `*` does not clear an audience.
    cluster.change(&bob, with(&["group:red"]), "audience").await.unwrap();
    for writer in [&bob, &key] {
        assert_eq!(cluster.change(writer, with(&[]), "*").await.unwrap().audience, ["group:red"]);
    }
    let replayed = v1::UpdateAnchorRequest { request_id: request_id(7), ..with(&[]).into() };
    cluster.anchors(0, &bob).update_anchor(replayed.clone()).await.unwrap();
    cluster.change(&key, with(&["group:blue"]), "audience").await.unwrap();
    let again = cluster.anchors(0, &bob).update_anchor(replayed).await.unwrap();
    assert_eq!(again.into_inner().anchor, None);

    let mut events: Vec<v1::WatchEvent> = Vec::new();
    while events.last().is_none_or(|event| event.r#type() != Left) {
        events.extend(watch.message().await.unwrap().unwrap().events);
    }
    assert_eq!((events[0].r#type(), events.len()), (Entered, 6));
    assert!(events.iter().all(|it| it.anchor.as_ref().unwrap().audience == ["group:red"]));
    let regrouped = cluster.token(&key, member("bob", &["blue"])).await.unwrap();
    let mut watches = WatchServiceClient::new(cluster.authorized(0, &regrouped));
    let resumed = watches.watch(v1::WatchRequest { resume_token, ..Default::default() }).await;
    assert_eq!(resumed.map(drop).map_err(reason), Err(Reason::ResumeTokenInvalid));
    drop(watch);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taken_alias_a_replayed_create_and_an_old_backup_do_not_show_a_restricted_anchor() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let ann = cluster.token(&key, own_terms("ann")).await.unwrap();
    let bob = cluster.token(&key, terms("bob", Owner)).await.unwrap();
    let door = v1::Anchor { alias: "door".to_owned(), ..restricted(&["creator"]) };
    let id = cluster.put(&ann, door.clone()).await.unwrap().id;
    for (credential, is_named) in [(&ann, true), (&key, true), (&bob, false)] {
        let request = v1::CreateAnchorRequest::from(door.clone());
        let status = cluster.anchors(0, credential).create_anchor(request).await.unwrap_err();
        let failure = ReceivedFailure::of_status(&status);
        assert_eq!(failure.reason, Some(Reason::AliasExists));
        assert_eq!(format!("{failure:?}").contains(&id), is_named, "{failure:?}");
    }

    // Once the cluster is finalized, Bob would be the creator, who always sees the anchor.
    cluster.unfinalize().await;
    let create = v1::CreateAnchorRequest { request_id: request_id(8), ..restricted(&[]).into() };
    let created = cluster.anchors(0, &bob).create_anchor(create.clone()).await.unwrap();
    let taken =
        v1::Anchor { id: created.into_inner().anchor.unwrap().id, ..restricted(&["creator"]) };
    cluster.change(&key, taken, "audience").await.unwrap();
    let again = cluster.anchors(0, &bob).create_anchor(create).await;
    assert_eq!(again.map(drop).map_err(reason), Err(Reason::AnchorDeleted));

    let account = anchorhold_model::AccountNumber(cluster.who(0, &key).await.unwrap().account);
    let start = anchorhold_model::KeyRange::of_account(account).start.to_bytes().to_vec();
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let refused = Err(Reason::FieldInvalid);
    for (format, expected) in [(0, refused), (2, refused), (3, Ok(()))] {
        let read = admin_v1::ReadShardRequest {
            start: start.clone().into(),
            format,
            ..Default::default()
        };
        assert_eq!(backups.read_shard(read).await.map(drop).map_err(reason), expected);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_known_ids_finds_nothing_and_pays_for_each_wrong_guess() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("app", 1).await;
    let phone = only(known_ids(), own_terms("ann"));
    let phone = cluster.token(&key, phone).await.unwrap();
    assert_eq!(cluster.who(0, &phone).await.unwrap().scope, known_ids());
    let door = v1::Anchor { alias: "door".to_owned(), ..restricted(&[]) };
    let id = cluster.put(&key, door.clone()).await.unwrap().id;
    let (mut anchors, mut frames) = (cluster.anchors(0, &phone), cluster.localizations(0, &phone));
    anchors.get_anchor(v1::GetAnchorRequest::from(id.as_str())).await.unwrap();
    let scene = localize::recipe().scene(1).unwrap();
    let named = |name: &str| Prior::Anchors(v1::AnchorIds { ids: texts(&[name]) });
    frames.localize(localize::request(&scene, named(&id))).await.unwrap();

    let here = Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0));
    let near = v1::LocateRequest::from(v1::NearPoint::on_earth(47.0, 8.5, 0.0, 1));
    let extend =
        v1::BuildMapRequest { extend_anchor_id: id.clone(), ..hosting::keypoint_request() };
    let mut watches = WatchServiceClient::new(cluster.authorized(0, &phone));
    let refused = [
        anchors.list_anchors(v1::ListAnchorsRequest::default()).await.err(),
        anchors.get_feature_map(v1::GetFeatureMapRequest::from(id.as_str())).await.err(),
        anchors.get_anchor(v1::GetAnchorRequest::from("alias:door")).await.err(),
        anchors.create_anchor(v1::CreateAnchorRequest::from(door)).await.err(),
        cluster.locates(0, &phone).locate(near).await.err(),
        watches.watch(v1::WatchRequest::default()).await.err(),
        frames.localize(localize::request(&scene, here)).await.err(),
        frames.localize(localize::request(&scene, named("alias:door"))).await.err(),
        frames.build_map(extend).await.err(),
    ];
    assert_eq!(refused.map(|status| status.map(reason)), [Some(Reason::PermissionDenied); 9]);

    // At one call a second, the guesses are not paid for within the test.
    cluster.reload(0, |config| config.limits.subject_calls_per_second = 1).unwrap();
    let guesser = only(known_ids(), terms("eve", Reader));
    let mut anchors = cluster.anchors(0, &cluster.token(&key, guesser).await.unwrap());
    cluster
        .anchors(0, &key)
        .delete_anchor(v1::DeleteAnchorRequest::from(id.as_str()))
        .await
        .unwrap();
    let guesses = v1::BatchGetAnchorsRequest::from(vec![id; 1_000]);
    anchors.batch_get_anchors(guesses.clone()).await.unwrap();
    let failure =
        ReceivedFailure::of_status(&anchors.batch_get_anchors(guesses).await.unwrap_err());
    assert_eq!(failure.reason, Some(Reason::RateLimited));
    assert!(Some(Duration::from_secs(500)) < failure.retry_after, "{failure:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_with_maps_gets_those_of_the_known_ids_that_it_sees_and_finds_nothing() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let with_maps = only(known_ids_with_maps(), own_terms("ann"));
    let phone = cluster.token(&key, with_maps.clone()).await.unwrap();
    assert_eq!(cluster.who(0, &phone).await.unwrap().scope, known_ids_with_maps());
    let (owner, mut anchors) = (hosting::Device(&cluster, &key), cluster.anchors(0, &phone));
    let door = v1::Anchor { alias: "door".to_owned(), ..restricted(&[]) };
    let open = owner.host_anchor(hosting::host_request(door)).await.unwrap().id;
    let hidden =
        owner.host_anchor(hosting::host_request(restricted(&["group:kin"]))).await.unwrap().id;
    let (missing, denied) = (Some(Reason::AnchorNotFound), Some(Reason::PermissionDenied));
    for (name, refusal) in [(&*open, None), (&hidden, missing), ("alias:door", denied)] {
        let got = anchors.get_feature_map(v1::GetFeatureMapRequest::from(name)).await;
        let extend = v1::BuildMapRequest {
            extend_anchor_id: name.to_owned(),
            ..hosting::keypoint_request()
        };
        let extended = hosting::Device(&cluster, &phone).build(extend).await;
        assert_eq!([got.err().map(reason), extended.err().map(reason)], [refusal; 2], "{name}");
    }
    let near = v1::LocateRequest::from(v1::NearPoint::on_earth(47.0, 8.5, 0.0, 1));
    let refused = [
        anchors.list_anchors(v1::ListAnchorsRequest::default()).await.err(),
        cluster.locates(0, &phone).locate(near).await.err(),
    ];
    assert_eq!(refused.map(|status| status.map(reason)), [denied; 2]);
    let unset = Some(v1::TokenScope { kind: Some(v1::token_scope::Kind::KnownIdsWithMaps(false)) });
    let unset = v1::CreateTokenRequest { scope: unset, ..with_maps };
    assert_eq!(cluster.token(&key, unset).await, Err(Reason::FieldInvalid));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audiences_hold_through_a_split_a_merge_and_a_restart() {
    // One of four nodes has no replica, and forwards.
    let mut cluster = start(4).await;
    let key = cluster.account("app", 1).await;
    let eve = cluster.token(&key, terms("eve", Owner)).await.unwrap();
    let public = cluster.put(&key, restricted(&[])).await.unwrap();
    let hidden = v1::Anchor { id: public.id.clone(), ..restricted(&["group:red"]) };
    let has_fields = async |cluster: &Cluster| {
        let get = serde_json::json!({"id": hidden.id}).to_string().into_bytes();
        let path = "/anchorhold.v1.AnchorService/GetAnchor";
        let got =
            json::whole(json::post(cluster.channel(0), path, &key, "application/json", get).await)
                .await;
        ["tags", "audience", "links"].map(|field| got["anchor"].get(field).is_some())
    };
    cluster.change(&eve, public, "tags").await.unwrap();
    assert_eq!([cluster.counts(&eve).await, cluster.counts(&key).await], [[1; 4]; 2]);

    let admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    assert_eq!(has_fields(&cluster).await, [true; 3]);
    let bob = cluster.token(&key, member("bob", &["red"])).await.unwrap();
    let mut ids = Vec::new();
    for _ in 0..8 {
        ids.push(cluster.put(&key, hidden.clone()).await.unwrap().id);
    }
    let check = async |cluster: &Cluster| {
        let counts =
            [cluster.counts(&eve).await, cluster.counts(&bob).await, cluster.counts(&key).await];
        assert_eq!(counts, [[1; 4], [9; 4], [9; 4]]);
    };
    check(&cluster).await;

    let routes = async |cluster: &Cluster| {
        let channel = cluster.authorized(0, &eve);
        let mut routing = v1::routing_service_client::RoutingServiceClient::new(channel);
        routing.get_routes(v1::GetRoutesRequest::default()).await.unwrap().into_inner().routes
    };
    let shard_id = routes(&cluster).await[0].shard_id;
    let split = admin_v1::SplitShardRequest { shard_id, ..Default::default() };
    eventually("it splits", || async {
        drop(admin.clone().split_shard(split.clone()).await);
        (routes(&cluster).await.len() >= 2).then_some(())
    })
    .await;
    check(&cluster).await;
    for route in routes(&cluster).await {
        let start = u128::from_be_bytes(route.range.unwrap().start[..].try_into().unwrap());
        assert!(!ids.contains(&anchorhold_proto::text::uuid_text(start)));
    }
    let merge = admin_v1::MergeShardRequest { shard_id: routes(&cluster).await[1].shard_id };
    eventually("it merges", || async {
        drop(cluster.placement(0).merge_shard(merge).await);
        (routes(&cluster).await.len() == 1).then_some(())
    })
    .await;
    check(&cluster).await;
    cluster.stop_all().await;
    for node in 0..4 {
        cluster.restart(node).await;
    }
    cluster.wait_healthy().await;
    check(&cluster).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_stay_exact_while_the_mask_of_all_parts_changes_audiences() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let bob = cluster.token(&key, member("bob", &["red", "blue"])).await.unwrap();
    let mut anchors = Vec::new();
    for at in 0..24 {
        let anchor = geo(47.0 + f64::from(at) * 1e-5, 8.5, 0.0);
        anchors.push(cluster.put(&key, anchor).await.unwrap());
    }
    // Bob always sees the odd ones, and from now on never the others.
    let change = async |at: usize, audiences: [&[&str]; 2], round: usize| {
        let audience = texts(audiences[round % 2]);
        let changed =
            v1::Anchor { audience: audience.clone(), etag: String::new(), ..anchors[at].clone() };
        let path = if audience.is_empty() { "audience" } else { "*" };
        assert_eq!(cluster.change(&key, changed, path).await.unwrap().audience, audience);
    };
    let change_all = async |round: usize| {
        for at in (0..24).step_by(2) {
            change(at, [&["creator"], &["group:green"]], round).await;
            change(at + 1, [&["group:blue", "group:red"], &[]], round).await;
        }
    };
    change_all(0).await;
    let odd = Vec::from_iter(anchors.iter().skip(1).step_by(2).map(|it| it.id.clone()));
    let searches = async {
        loop {
            let near = v1::LocateRequest::from(v1::NearPoint::on_earth(47.0, 8.5, 0.0, 5));
            let found = cluster.locates(0, &bob).locate(near).await.unwrap().into_inner().anchors;
            assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.anchor.unwrap().id)), odd[..5]);
            let listed =
                cluster.anchors(0, &bob).list_anchors(v1::ListAnchorsRequest::default()).await;
            let listed = listed.unwrap().into_inner().anchors;
            assert!(listed.len() == 12 && listed.iter().all(|it| odd.contains(&it.id)));
        }
    };
    let changes = async {
        for round in 1..12 {
            change_all(round).await;
        }
    };
    tokio::select! {
        () = searches => {}
        () = changes => {}
    }
    cluster.stop_all().await;
}
