use anchorhold_proto::{Reason, ReceivedFailure, SessionToken, reason_of, v1};
use anchorhold_server::NodeConfig;
use anchorhold_server::protocol::{Level, Read, ShardCall, ShardReply, ShardRequest};
use anchorhold_server::telemetry::name;
use metrics_exporter_prometheus::PrometheusBuilder;

use crate::cluster::{Cluster, eventually, geo, request_id};

fn create(anchor: v1::Anchor, id: u128) -> v1::CreateAnchorRequest {
    v1::CreateAnchorRequest { anchor: Some(anchor), request_id: request_id(id) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_is_read_and_retried_on_every_node() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 4).await;
    let mut first = cluster.anchors(0, &key);
    let created = first.create_anchor(create(geo(48.1, 11.5, 520.0), 1)).await.unwrap();
    let created = created.into_inner();
    let anchor = created.anchor.unwrap();

    // A retry meets its first try, wherever it arrives.
    let mut second = cluster.anchors(1, &key);
    let again = second.create_anchor(create(geo(48.1, 11.5, 520.0), 1)).await.unwrap();
    assert_eq!(again.into_inner().anchor.unwrap(), anchor);
    let reused = second.create_anchor(create(geo(48.1, 11.5, 521.0), 1)).await.unwrap_err();
    assert_eq!(reason_of(&reused), Some(Reason::RequestIdReused));

    let get = |level: v1::Consistency, token: bytes::Bytes| v1::GetAnchorRequest {
        id: anchor.id.clone(),
        read: Some(v1::ReadOptions {
            consistency: level.into(),
            session_token: token,
            max_staleness: None,
        }),
    };
    for node in 0..3 {
        let mut client = cluster.anchors(node, &key);
        let linearizable = get(v1::Consistency::Linearizable, bytes::Bytes::new());
        let read = client.get_anchor(linearizable).await.unwrap().into_inner();
        assert_eq!(read.anchor.unwrap(), anchor);
        assert_eq!(read.serving.unwrap().shards.len(), 1);
        // The session's token is as good on any replica.
        let local = get(v1::Consistency::Local, created.session_token.clone());
        assert_eq!(client.get_anchor(local).await.unwrap().into_inner().anchor.unwrap(), anchor);
    }

    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_started_again_has_everything() {
    let (mut cluster, key, ids) = with_anchors().await;
    let before = cluster.anchors(0, &key).get_anchor(get(&ids[9])).await.unwrap().into_inner();
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    let after = cluster.anchors(0, &key).get_anchor(get(&ids[9])).await.unwrap().into_inner();
    assert_eq!(after.anchor, before.anchor);
    let all = v1::LocateRequest {
        criterion: Some(v1::locate_request::Criterion::Ids(v1::AnchorIds { ids: ids.clone() })),
        ..v1::LocateRequest::default()
    };
    let found = cluster.locates(0, &key).locate(all).await;
    assert_eq!(found.unwrap().into_inner().anchors.len(), ids.len());
    cluster.stop_all().await;
}

/// A node with an account of six shards that holds 49 anchors: their ids in order, and its key.
async fn with_anchors() -> (Cluster, String, Vec<String>) {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 6).await;
    let places = (0..50_u32)
        .map(|n| geo(f64::from(n * 37 % 170) - 85.0, f64::from(n * 71 % 360) - 180.0, 10.0));
    let mut anchors: Vec<_> = places.collect();
    anchors[7].creator = "x".repeat(1_000);
    let batch = v1::BatchCreateAnchorsRequest {
        anchors,
        request_id: request_id(2),
        ids_only: true,
        keep_ids: false,
    };
    let created = cluster.anchors(0, &key).batch_create_anchors(batch).await.unwrap();
    let mut ids = Vec::new();
    for (item, result) in created.into_inner().results.into_iter().enumerate() {
        match result.result.unwrap() {
            v1::batch_create_anchors_result::Result::Anchor(anchor) => ids.push(anchor.id),
            v1::batch_create_anchors_result::Result::Error(error) => {
                assert_eq!((item, error.reason.as_str()), (7, "FIELD_INVALID"));
            }
        }
    }
    assert_eq!(ids.len(), 49);
    ids.sort();
    (cluster, key, ids)
}

fn get(id: &str) -> v1::GetAnchorRequest {
    v1::GetAnchorRequest { id: id.to_owned(), read: None }
}

fn update(anchor: v1::Anchor, part: &str, id: u128) -> v1::UpdateAnchorRequest {
    v1::UpdateAnchorRequest {
        anchor: Some(anchor),
        update_mask: Some(prost_types::FieldMask { paths: vec![part.to_owned()] }),
        request_id: request_id(id),
        allow_missing: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_reads_wait_for_each_other_and_short_ones_do_not() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    let core = std::sync::Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    let taken = crate::cluster::hold_all_scans(&core).await;
    let list = v1::ListAnchorsRequest::default;
    // The deadline is the node's, because a client's own timer would race with the reply.
    cluster.reload(0, |it| it.limits.deadline_ms_default = 2_000).unwrap();
    let refused = client.list_anchors(list()).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::Overloaded), "{refused}");
    cluster.reload(0, |_| {}).unwrap();
    let read = client.get_anchor(get(&ids[0])).await.unwrap().into_inner().anchor.unwrap();
    assert_eq!(read.id, ids[0]);
    drop(taken);
    let listed = client.list_anchors(list()).await.unwrap().into_inner().anchors;
    assert_eq!(listed.len(), ids.len());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_gives_every_anchor_once_in_the_order_of_ids() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    let (mut listed, mut token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListAnchorsRequest {
            page_size: 7,
            page_token: token,
            ..v1::ListAnchorsRequest::default()
        };
        let page = client.list_anchors(request).await.unwrap().into_inner();
        assert!(page.anchors.len() <= 7);
        listed.extend(page.anchors.into_iter().map(|anchor| anchor.id));
        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }
    assert_eq!(listed, ids);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn anchors_are_changed_by_etag_and_removed_once() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    let mut changed = client.get_anchor(get(&ids[0])).await.unwrap().into_inner().anchor.unwrap();
    changed.tags = vec!["door".to_owned()];
    let written = client.update_anchor(update(changed.clone(), "tags", 3)).await.unwrap();
    let after = written.into_inner().anchor.unwrap();
    assert_eq!(after.tags, ["door"]);
    let stale = client.update_anchor(update(changed, "tags", 4)).await.unwrap_err();
    assert_eq!(reason_of(&stale), Some(Reason::EtagMismatch));
    assert!(seen(&stale), "{stale:?}");

    let delete =
        v1::DeleteAnchorRequest { id: ids[0].clone(), etag: after.etag, request_id: request_id(6) };
    client.delete_anchor(delete.clone()).await.unwrap();
    client.delete_anchor(delete).await.unwrap();
    let gone = client.get_anchor(get(&ids[0])).await.unwrap_err();
    assert_eq!(reason_of(&gone), Some(Reason::AnchorNotFound));
    assert!(seen(&gone), "{gone:?}");

    let other = cluster.account("two", 1).await;
    let foreign = cluster.anchors(0, &other).get_anchor(get(&ids[3])).await.unwrap_err();
    assert_eq!(reason_of(&foreign), Some(Reason::WrongAccount));
    let nobody = cluster.anchors(0, "ahk_none_0123456789abcdef").get_anchor(get(&ids[3])).await;
    assert_eq!(reason_of(&nobody.unwrap_err()), Some(Reason::CredentialInvalid));
    cluster.stop_all().await;
}

/// A client that cannot look into tokens keeps the newest: it must not forget by a read in one shard what it
/// has written in another.
#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_read_has_all_that_the_read_demanded() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    let (first, last) = (&ids[0], ids.last().unwrap());
    let (mut tokens, mut shards) = (Vec::new(), Vec::new());
    for (request, id) in (10..).zip([first, last]) {
        let tags = vec!["door".to_owned()];
        let anchor = v1::Anchor { id: id.clone(), tags, ..v1::Anchor::default() };
        let written = client.update_anchor(update(anchor, "tags", request)).await.unwrap();
        let written = written.into_inner();
        tokens.push(written.session_token);
        shards.push(written.serving.unwrap().shards[0].shard_id);
    }
    assert_ne!(shards[0], shards[1]);
    let written = SessionToken::decode(&tokens[1]).unwrap();
    let read = || {
        let session_token = [&tokens[0][..], &tokens[1][..]].concat().into();
        Some(v1::ReadOptions { session_token, ..v1::ReadOptions::default() })
    };
    let check = |token: &[u8]| {
        let token = SessionToken::decode(token).unwrap();
        let mut both = token.clone();
        both.merge(&written);
        assert_eq!(both, token, "it demands less than was written");
    };
    let request = v1::GetAnchorRequest { id: first.clone(), read: read() };
    check(&client.get_anchor(request).await.unwrap().into_inner().session_token);
    let request = v1::BatchGetAnchorsRequest { ids: vec![first.clone()], read: read() };
    check(&client.batch_get_anchors(request).await.unwrap().into_inner().session_token);
    let request =
        v1::ListAnchorsRequest { page_size: 1, read: read(), ..v1::ListAnchorsRequest::default() };
    check(&client.list_anchors(request).await.unwrap().into_inner().session_token);
    let criterion = v1::locate_request::Criterion::Ids(v1::AnchorIds { ids: vec![first.clone()] });
    let request = v1::LocateRequest {
        criterion: Some(criterion),
        read: read(),
        ..v1::LocateRequest::default()
    };
    let located = cluster.locates(0, &key).locate(request).await.unwrap().into_inner();
    check(&located.session_token);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_takes_small_requests_only_gives_whole_pages() {
    let small = |config: &mut NodeConfig| config.limits.message_bytes_max = 64 << 10;
    let mut cluster = Cluster::start_with(1, small).await;
    let key = cluster.account("one", 1).await;
    let mut client = cluster.anchors(0, &key);
    for id in 1..=20 {
        let properties = [("note".to_owned(), "x".repeat(4_000))].into();
        let anchor = v1::Anchor { properties, ..geo(48.0, 11.0, 0.0) };
        client.create_anchor(create(anchor, id)).await.unwrap();
    }
    let request = v1::ListAnchorsRequest { page_size: 1_000, ..v1::ListAnchorsRequest::default() };
    let listed = client.list_anchors(request).await.unwrap().into_inner();
    assert_eq!(listed.anchors.len(), 20);
    cluster.stop_all().await;
}

/// Whether an error tells its session something.
fn seen(error: &tonic::Status) -> bool {
    let token = ReceivedFailure::of_status(error).session_token().unwrap_or_default();
    SessionToken::decode(&token).is_ok_and(|token| !token.is_empty())
}

/// Shard time stands still while nobody writes: each read has to let it move on for itself.
#[tokio::test(flavor = "multi_thread")]
async fn what_has_expired_is_not_shown_because_something_else_expires_in_a_moment() {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let now_ms = || i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let until = now_ms() + 1_000;
    let expiring = (0..15).map(|number| {
        let at = until + number * 150;
        let nanos = i32::try_from(at % 1_000).unwrap() * 1_000_000;
        let expire_time = Some(prost_types::Timestamp { seconds: at / 1_000, nanos });
        v1::Anchor { expire_time, ..geo(48.0, 11.0, 0.0) }
    });
    let batch = v1::BatchCreateAnchorsRequest::from(expiring.collect::<Vec<_>>());
    cluster.anchors(0, &key).batch_create_anchors(batch).await.unwrap();
    loop {
        let asked = now_ms();
        let request = v1::ListAnchorsRequest::default();
        let listed = cluster.anchors(0, &key).list_anchors(request).await.unwrap().into_inner();
        for anchor in &listed.anchors {
            let at = anchor.expire_time.unwrap();
            let at = at.seconds * 1_000 + i64::from(at.nanos) / 1_000_000;
            assert!(asked < at, "expired {} ms before the question", asked - at);
        }
        if listed.anchors.is_empty() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(40)).await;
    }
}

/// Lets an anchor expire in five minutes.
fn expire_soon(id: &str) -> v1::UpdateAnchorRequest {
    let in_five_minutes = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 300;
    let seconds = i64::try_from(in_five_minutes).unwrap();
    let expire_time = Some(prost_types::Timestamp { seconds, nanos: 0 });
    let expiring = v1::Anchor { id: id.to_owned(), expire_time, ..v1::Anchor::default() };
    update(expiring, "expire_time", 5)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_that_passes_is_seen_by_the_next_read_without_any_write() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    client.update_anchor(expire_soon(&ids[1])).await.unwrap();
    client.get_anchor(get(&ids[1])).await.unwrap();
    cluster.pass(std::time::Duration::from_secs(600));
    // The very next one: a little later shard time moves on by itself.
    let error = client.get_anchor(get(&ids[1])).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(Reason::AnchorNotFound));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_clock_is_ahead_asks_for_no_tick_before_an_expiry_is_due() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 1).await;
    let mut client = cluster.anchors(0, &key);
    let created = client.create_anchor(create(geo(48.1, 11.5, 520.0), 1)).await.unwrap();
    let id = created.into_inner().anchor.unwrap().id;
    client.update_anchor(expire_soon(&id)).await.unwrap();
    let id: anchorhold_model::AnchorId = id.parse().unwrap();

    // Such a node leads nothing, whatever it did before.
    cluster.pass_on(1, std::time::Duration::from_secs(3_600));
    let core = std::sync::Arc::clone(cluster.nodes[1].as_ref().unwrap().core());
    let replica = eventually("it knows of its clock, and follows", || async {
        core.host.fitness_report().clock_offset_ms.filter(|offset_ms| 1_000_000 < *offset_ms)?;
        let mut replicas = core.host.replicas().into_iter();
        replicas.find(|one| one.state().descriptor.range.contains_id(id) && !one.is_leader())
    })
    .await;

    // The read runs on this thread, so this counts what it asks of others, and nothing else.
    let recorder = PrometheusBuilder::new().build_recorder();
    let recording = metrics::set_default_local_recorder(&recorder);
    let reply = eventually("the follower serves the read", || async {
        let descriptor = replica.state().descriptor.clone();
        let (shard, epoch, range) = (descriptor.shard_id, descriptor.epoch, descriptor.range);
        let read = Read { level: Level::Linearizable, at_least: None };
        let request = ShardRequest::Get { ids: vec![id], read };
        let call = ShardCall { shard, epoch, range, budget_ms: 5_000, request };
        core.serve(call, &core.deadline(std::time::Duration::from_secs(5))).await.ok()
    })
    .await;
    drop(recording);
    assert!(matches!(&reply, ShardReply::Got { anchors, .. } if anchors[0].is_some()), "{reply:?}");
    let counted = recorder.handle().render();
    assert!(!counted.contains(name::FORWARDED_TOTAL), "{counted}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_that_passes_is_seen_by_reads_that_ask_no_leader() {
    let (mut cluster, key, ids) = with_anchors().await;
    let mut client = cluster.anchors(0, &key);
    client.update_anchor(expire_soon(&ids[1])).await.unwrap();
    let consistency = v1::Consistency::Local.into();
    let read = Some(v1::ReadOptions { consistency, ..v1::ReadOptions::default() });
    let local = v1::GetAnchorRequest { read, ..get(&ids[1]) };
    client.get_anchor(local.clone()).await.unwrap();
    // Too short a time for anything to be swept, which would let shard time move on as well.
    cluster.pass(std::time::Duration::from_secs(600));
    eventually("the anchor expires", || {
        let (mut client, local) = (client.clone(), local.clone());
        async move {
            let error = client.get_anchor(local).await.err()?;
            assert_eq!(reason_of(&error), Some(Reason::AnchorNotFound));
            Some(())
        }
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_countless_empty_items_is_refused_before_anything_else_about_it() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let batch = |items| v1::BatchCreateAnchorsRequest {
        anchors: vec![v1::Anchor::default(); items],
        request_id: "none".to_owned(),
        ..v1::BatchCreateAnchorsRequest::default()
    };
    let mut client = cluster.anchors(0, &key);
    let refused = client.batch_create_anchors(batch(1_000)).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::FieldInvalid), "{refused}");
    let refused = client.batch_create_anchors(batch(100_000)).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::BatchTooLarge), "{refused}");
    cluster.stop_all().await;
}
