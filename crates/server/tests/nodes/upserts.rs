//! Upserts and batch updates.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{
    AccountNumber, Alias, AliasStep, KeyRange, OperationId, RequestId, Timestamp, Write,
};
use anchorhold_proto::convert::{alias_ref, anchor_update_from_wire, time_to_wire};
use anchorhold_proto::v1::AccessRole::{Contributor, Owner};
use anchorhold_proto::v1::batch_update_anchors_result::Result as Item;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::{Reason, ReceivedFailure, SessionToken, admin_v1, v1};
use anchorhold_server::coordinator::RoutedWrite;
use anchorhold_server::core::Core;
use futures::future::join_all;
use prost_types::FieldMask;
use serde_json::json;

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::credentials::{area, known_ids, only, own_terms, reason, terms};
use crate::privacy::{self, texts};
use crate::{json, merging, splitting};

const ACCOUNT: AccountNumber = AccountNumber(1);

fn in_a_minute(cluster: &Cluster) -> prost_types::Timestamp {
    time_to_wire(Timestamp(splitting::core(cluster, 0).clock.wall().0 + 60_000))
}

/// An upsert with its number as request id and as property. An alias always has the same place.
fn upsert(alias: &str, number: u32) -> v1::UpdateAnchorRequest {
    let place = alias.bytes().map(u32::from).sum::<u32>() * 47 % 360;
    let anchor = v1::Anchor {
        alias: alias.to_owned(),
        properties: [("number".to_owned(), number.to_string())].into(),
        ..geo(10.0, f64::from(place) - 180.0, 0.0)
    };
    let request_id = request_id(number.into());
    v1::UpdateAnchorRequest { request_id, ..v1::UpdateAnchorRequest::upsert(anchor) }
}

fn with(
    mut request: v1::UpdateAnchorRequest,
    change: impl FnOnce(&mut v1::Anchor),
) -> v1::UpdateAnchorRequest {
    change(request.anchor.as_mut().unwrap());
    request
}

fn item(request: v1::UpdateAnchorRequest) -> v1::UpdateAnchorRequest {
    v1::UpdateAnchorRequest { request_id: String::new(), ..request }
}

fn number(anchor: &v1::Anchor) -> u32 {
    anchor.properties["number"].parse().unwrap()
}

impl Cluster {
    /// Whether it created the anchor, and that anchor's number. It is repeated as an SDK would.
    async fn upsert(
        &self,
        key: &str,
        request: v1::UpdateAnchorRequest,
    ) -> Result<(bool, Option<u32>), Reason> {
        let node = request.anchor.as_ref().map_or(0, number) as usize % self.nodes.len();
        let reply = eventually("the upsert is settled", || async {
            let reply =
                self.anchors(node, key).update_anchor(request.clone()).await.map_err(reason);
            Some(reply).filter(|it| !it.as_ref().is_err_and(|reason| reason.is_transient()))
        });
        let reply = reply.await?.into_inner();
        Ok((reply.created.unwrap(), reply.anchor.as_ref().map(number)))
    }

    /// `created`, `updated` or the reason for each item.
    async fn update_batch(
        &self,
        key: &str,
        requests: Vec<v1::UpdateAnchorRequest>,
        id: u128,
    ) -> Vec<String> {
        let batch = v1::BatchUpdateAnchorsRequest { request_id: request_id(id), ..requests.into() };
        let results = eventually("the batch is settled", || async {
            let reply = self.anchors(0, key).batch_update_anchors(batch.clone()).await.unwrap();
            let results = reply.into_inner().results;
            let is_busy = |it: &v1::BatchUpdateAnchorsResult| matches!(&it.result, Some(Item::Error(error)) if Reason::from_wire(&error.reason).unwrap().is_transient());
            (!results.iter().any(is_busy)).then_some(results)
        });
        let word = |result: v1::BatchUpdateAnchorsResult| match result.result.unwrap() {
            Item::Anchor(_) => if result.created { "created" } else { "updated" }.to_owned(),
            Item::Error(error) => error.reason,
        };
        results.await.into_iter().map(word).collect()
    }

    async fn all_anchors(&self, key: &str) -> Vec<v1::Anchor> {
        let list = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
        self.anchors(0, key).list_anchors(list).await.unwrap().into_inner().anchors
    }

    async fn delete_alias(&self, key: &str, alias: &str) {
        let request = v1::DeleteAnchorRequest::from(alias_ref(alias).as_str());
        self.anchors(0, key).delete_anchor(request).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sixteen_clients_leave_one_anchor_for_each_alias() {
    // Of the four nodes, one lacks each shard and must forward.
    let mut cluster = Cluster::start(4).await;
    let key = cluster.account("one", 3).await;
    let aliases = ["a", "b", "c", "d"];
    let requests = Vec::from_iter((0..64).map(|at| upsert(aliases[at as usize / 16], at + 1)));
    let send = async || {
        let replies = join_all(requests.iter().map(|it| cluster.upsert(&key, it.clone()))).await;
        Vec::from_iter(replies.into_iter().map(|reply| reply.unwrap().0))
    };
    // Each request races with its own duplicate too.
    let (created, duplicates) = tokio::join!(send(), send());
    assert_eq!(created, duplicates);
    assert!(
        created.chunks(16).all(|race| race.iter().filter(|it| **it).count() == 1),
        "{created:?}"
    );
    let anchors = cluster.all_anchors(&key).await;
    let names = BTreeSet::from_iter(anchors.iter().map(|anchor| anchor.alias.as_str()));
    assert_eq!((anchors.len(), names), (4, BTreeSet::from(aliases)));
    assert_eq!(send().await, created);
    assert_eq!(cluster.all_anchors(&key).await, anchors);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_spares_later_writes_and_the_next_holder_through_a_split_a_merge_and_a_restart() {
    let mut cluster = Cluster::start_with(1, merging::by_hand).await;
    let key = cluster.account("one", 1).await;
    for (number, created) in [(1, true), (2, false), (3, false)] {
        assert_eq!(cluster.upsert(&key, upsert("door", number)).await, Ok((created, Some(number))));
    }
    let retries = async |cluster: &Cluster, now| {
        let before = cluster.all_anchors(&key).await;
        assert_eq!(cluster.upsert(&key, upsert("door", 1)).await, Ok((true, now)));
        assert_eq!(cluster.upsert(&key, upsert("door", 2)).await, Ok((false, now)));
        assert_eq!(cluster.all_anchors(&key).await, before);
    };
    retries(&cluster, Some(3)).await;
    for number in [1, 2] {
        let other = with(upsert("door", number), |it| it.creator = "other".to_owned());
        assert_eq!(cluster.upsert(&key, other).await, Err(Reason::RequestIdReused));
    }
    cluster.delete_alias(&key, "door").await;
    retries(&cluster, None).await;
    assert_eq!(cluster.upsert(&key, upsert("door", 4)).await, Ok((true, Some(4))));

    let core = splitting::core(&cluster, 0);
    split_off_aliases(&core).await;
    let shards = merging::in_order(&core, 2).await;
    retries(&cluster, None).await;
    eventually("the shards are merged", || async {
        if core.catalog().shards.len() == 1 {
            return Some(());
        }
        splitting::start(&core, merging::merge_of(&core, shards[1], shards[0])).await;
        None
    })
    .await;
    drop(core);
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    retries(&cluster, None).await;
    cluster.stop_all().await;
}

async fn split_off_aliases(core: &Arc<Core>) {
    let at = KeyRange::of_aliases(ACCOUNT).start;
    let shard = core.catalog().shard_of(at).unwrap().shard_id;
    eventually("the aliases are split off", || async {
        let deadline = core.deadline(Duration::from_secs(30));
        core.split_shard(shard, Some(1), Some(at), &deadline).await.ok()
    })
    .await;
}

/// As after a failover that keeps the anchors' shard and loses the last writes of the aliases' shard.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_whose_pin_and_claim_are_lost_has_no_second_effect() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 2).await;
    cluster.upsert(&key, upsert("door", 1)).await.unwrap();
    let (core, slot) =
        (splitting::core(&cluster, 0), "door".parse::<Alias>().unwrap().slot(ACCOUNT));
    let claims = core.host.replicas().into_iter().filter_map(|it| it.claim(slot).unwrap());
    let version = Vec::from_iter(claims)[0].version;
    // The anchor's row still names its create when the pin is due.
    cluster.pass(Duration::from_secs(16 * 60));
    let operation = OperationId { request_id: RequestId(1), item: 0 };
    let sweep = Write::Sweep { anchors: Vec::new(), operations: vec![(slot, operation)] };
    let writes = [sweep, Write::Alias(AliasStep::Release { slot, version })];
    let writes = writes.map(|write| RoutedWrite { key: slot.key(), operation, write }).to_vec();
    core.write_all(writes, &core.deadline(Duration::from_secs(30))).await;
    let repair = admin_v1::RepairAliasesRequest { account: ACCOUNT.0, ..Default::default() };
    assert_eq!(cluster.accounts(0).repair_aliases(repair).await.unwrap().into_inner().restored, 1);
    let before = cluster.all_anchors(&key).await;
    assert_eq!(cluster.upsert(&key, upsert("door", 1)).await, Ok((true, Some(1))));
    assert_eq!(cluster.all_anchors(&key).await, before);
    assert_eq!(cluster.upsert(&key, upsert("door", 2)).await, Ok((false, Some(2))));
    drop(core);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upsert_finds_a_restored_anchor_and_replaces_an_expired_one() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 2).await;
    cluster.upsert(&key, upsert("door", 1)).await.unwrap();
    let saved = cluster.all_anchors(&key).await;
    cluster.delete_alias(&key, "door").await;
    let restore = v1::BatchCreateAnchorsRequest { keep_ids: true, ..saved.clone().into() };
    cluster.anchors(0, &key).batch_create_anchors(restore).await.unwrap();
    let expiring = with(upsert("door", 2), |it| it.expire_time = Some(in_a_minute(&cluster)));
    assert_eq!(cluster.upsert(&key, expiring).await, Ok((false, Some(2))));
    assert_eq!(cluster.upsert(&key, upsert("door", 1)).await, Ok((true, Some(2))));
    cluster.pass(Duration::from_secs(61));
    assert_eq!(cluster.upsert(&key, upsert("door", 3)).await, Ok((true, Some(3))));
    assert_ne!(cluster.all_anchors(&key).await[0].id, saved[0].id);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_item_of_a_batch_succeeds_or_fails_by_itself_and_once() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 3).await;
    let turned = v1::Quaternion { x: 0.0, y: 0.0, z: 1.0, w: 0.0 };
    let first = with(upsert("a", 1), |it| {
        let Some(v1::pose::Frame::Geo(pose)) = &mut it.pose.as_mut().unwrap().frame else {
            panic!()
        };
        pose.orientation = Some(turned);
    });
    cluster.upsert(&key, first).await.unwrap();
    let old = cluster.all_anchors(&key).await.remove(0);
    let tag = |id: &str, etag: &str| {
        let (id, etag, tags) = (id.to_owned(), etag.to_owned(), texts(&["x"]));
        v1::UpdateAnchorRequest::from(v1::Anchor { id, etag, tags, ..Default::default() })
    };
    let creator = Some(FieldMask { paths: texts(&["creator"]) });
    let (requests, expected): (Vec<_>, Vec<_>) = [
        (tag(&old.id, &old.etag), "updated"),
        (tag("alias:a", ""), "updated"),
        (tag(&old.id, "1-999999"), "ETAG_MISMATCH"),
        (tag("alias:nobody", ""), "ANCHOR_NOT_FOUND"),
        (tag("no id", ""), "FIELD_INVALID"),
        (
            v1::UpdateAnchorRequest {
                update_mask: creator,
                ..with(tag(&old.id, ""), |it| it.creator = "new".to_owned())
            },
            "FIELD_INVALID",
        ),
        (item(upsert("a", 2)), "updated"),
        (item(upsert("b", 3)), "created"),
        (item(upsert("b", 4)), "updated"),
        (upsert("c", 5), "FIELD_INVALID"),
        (with(item(upsert("c", 6)), |it| it.pose = None), "FIELD_INVALID"),
        (with(item(upsert("c", 7)), |it| it.alias.clear()), "FIELD_INVALID"),
        (with(item(upsert("a", 8)), |it| it.etag.clone_from(&old.etag)), "FIELD_INVALID"),
        (with(item(upsert("a", 9)), |it| it.id = alias_ref("a")), "FIELD_INVALID"),
        (with(item(upsert("a", 10)), |it| it.pose = geo(50.0, 0.0, 0.0).pose), "DRIFT_TOO_FAR"),
    ]
    .into_iter()
    .unzip();
    assert_eq!(cluster.update_batch(&key, requests.clone(), 20).await, expected);
    let anchors = cluster.all_anchors(&key).await;
    let new = anchors.iter().find(|anchor| anchor.id == old.id).unwrap();
    assert_eq!((anchors.len(), number(new), &new.tags, new.pose), (2, 2, &texts(&["x"]), old.pose));
    assert_eq!(cluster.update_batch(&key, requests.clone(), 20).await, expected);
    assert_eq!(cluster.all_anchors(&key).await, anchors);
    cluster.delete_alias(&key, "b").await;
    assert_eq!(cluster.update_batch(&key, requests, 20).await[7..9], ["ANCHOR_DELETED"; 2]);

    for (items, expected) in [(0, Reason::FieldInvalid), (1_001, Reason::BatchTooLarge)] {
        let batch = v1::BatchUpdateAnchorsRequest::from(vec![tag(&old.id, ""); items]);
        let refused = cluster.anchors(0, &key).batch_update_anchors(batch).await.unwrap_err();
        assert_eq!(reason(refused), expected);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_in_json_has_masks_in_either_form() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let call = async |mask: serde_json::Value, seats: &str| {
        let pose = json!({"geo": {"latitudeDeg": 1, "longitudeDeg": 2}});
        let anchor = json!({"alias": "a", "pose": pose, "tags": [seats], "properties": {"seat_count": seats}});
        let batch =
            json!({"requests": [{"anchor": anchor, "updateMask": mask, "allowMissing": true}]});
        let (path, body) = ("/anchorhold.v1.AnchorService/BatchUpdateAnchors", batch.to_string());
        json::whole(
            json::post(cluster.channel(0), path, &key, "application/json", body.into_bytes()).await,
        )
        .await
    };
    let masks =
        [json!(null), json!("properties.seatCount"), json!({"paths": ["properties.seat_count"]})];
    for (mask, seats) in masks.into_iter().zip(["1", "2", "3"]) {
        let result = &call(mask, seats).await["results"][0];
        assert_eq!(result["created"], seats == "1", "{result}");
        assert_eq!(result["anchor"]["properties"], json!({"seat_count": seats}));
        assert_eq!(result["anchor"]["tags"], json!(["1"]));
    }
    let wrong = call(json!("colour"), "4").await;
    assert!(wrong.to_string().contains("requests[0].update_mask"), "{wrong}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_upserts_only_what_it_may_create_and_change() {
    let mut cluster = privacy::start(1).await;
    let key = cluster.account("one", 2).await;
    let ann = cluster.token(&key, own_terms("ann")).await.unwrap();
    let bob = cluster.token(&key, own_terms("bob")).await.unwrap();
    let hidden = with(upsert("secret", 2), |it| it.audience = texts(&["creator"]));
    for request in [upsert("public", 1), hidden.clone()] {
        assert!(cluster.upsert(&ann, request).await.unwrap().0);
    }
    assert_eq!(cluster.upsert(&ann, upsert("secret", 3)).await, Ok((false, Some(3))));
    let before = cluster.all_anchors(&key).await;
    assert!(before.iter().all(|anchor| anchor.creator == "ann"));

    assert_eq!(cluster.upsert(&bob, upsert("public", 4)).await, Err(Reason::PermissionDenied));
    // As for a create, the alias is known to be taken, and nothing else is.
    let taken = cluster.anchors(0, &bob).update_anchor(upsert("secret", 5)).await.unwrap_err();
    let shown = format!("{:?}", ReceivedFailure::of_status(&taken));
    assert!(before.iter().all(|anchor| !shown.contains(&anchor.id)), "{shown}");
    assert_eq!(reason(taken), Reason::AliasExists);
    assert_eq!(cluster.upsert(&bob, upsert("secret", 3)).await, Ok((false, None)));

    let expiring = with(upsert("public", 6), |it| it.expire_time = Some(in_a_minute(&cluster)));
    let contributor = cluster.token(&key, terms("cy", Contributor)).await.unwrap();
    assert_eq!(cluster.upsert(&contributor, expiring).await, Err(Reason::PermissionDenied));
    let here = with(upsert("new", 7), |it| it.pose = geo(1.0, 2.0, 0.0).pose);
    for scope in [area(1.0, 2.0, 100.0), known_ids()] {
        let token = cluster.token(&key, only(scope, terms("di", Owner))).await.unwrap();
        assert_eq!(cluster.upsert(&token, here.clone()).await, Err(Reason::PermissionDenied));
    }
    assert_eq!(cluster.all_anchors(&key).await, before);

    let erase = v1::EraseSubjectRequest { subject: "ann".to_owned(), ..Default::default() };
    TokenServiceClient::new(cluster.authorized(0, &key)).erase_subject(erase).await.unwrap();
    assert!(cluster.upsert(&ann, hidden).await.is_err());
    assert_eq!(cluster.upsert(&key, upsert("secret", 3)).await, Ok((false, None)));
    assert_eq!(cluster.all_anchors(&key).await, []);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_quota_an_upsert_updates_and_does_not_create() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 2).await;
    let quota = Some(admin_v1::Quota { anchors: Some(2), ..Default::default() });
    let limit = admin_v1::SetQuotaRequest { account: ACCOUNT.0, quota, ..Default::default() };
    cluster.accounts(0).set_quota(limit).await.unwrap();
    let batch = |number| Vec::from_iter(["a", "b", "c"].map(|alias| item(upsert(alias, number))));
    for _ in 0..2 {
        assert_eq!(
            cluster.update_batch(&key, batch(1), 1).await,
            ["created", "created", "QUOTA_EXCEEDED"]
        );
    }
    assert_eq!(
        cluster.update_batch(&key, batch(2), 2).await,
        ["updated", "updated", "QUOTA_EXCEEDED"]
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_quota_an_upsert_that_lost_a_race_updates_and_its_retry_is_answered() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 2).await;
    let race = |alias| vec![item(upsert(alias, 1)), item(upsert(alias, 2))];
    assert_eq!(cluster.update_batch(&key, race("a"), 1).await, ["created", "updated"]);
    let quota = Some(admin_v1::Quota { anchors: Some(2), ..Default::default() });
    let limit = admin_v1::SetQuotaRequest { account: ACCOUNT.0, quota, ..Default::default() };
    cluster.accounts(0).set_quota(limit).await.unwrap();
    assert_eq!(cluster.update_batch(&key, race("b"), 2).await, ["created", "updated"]);
    let before = cluster.all_anchors(&key).await;
    for (alias, id) in [("a", 1), ("b", 2)] {
        assert_eq!(cluster.update_batch(&key, race(alias), id).await, ["created", "updated"]);
    }
    assert_eq!(cluster.all_anchors(&key).await, before);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_of_an_upsert_that_updates_covers_its_alias() {
    let mut cluster = Cluster::start_with(1, merging::by_hand).await;
    let key = cluster.account("one", 1).await;
    cluster.upsert(&key, upsert("door", 1)).await.unwrap();
    split_off_aliases(&splitting::core(&cluster, 0)).await;
    let reply = eventually("the upsert is settled", || async {
        cluster.anchors(0, &key).update_anchor(upsert("door", 2)).await.ok()
    });
    let session = SessionToken::decode(&reply.await.into_inner().session_token).unwrap();
    let aliases = KeyRange::of_aliases(ACCOUNT);
    assert_ne!(session.demand(&aliases, 1), SessionToken::default().demand(&aliases, 1));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upserts_and_batches_wait_for_finalize() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    cluster.unfinalize().await;
    assert_eq!(cluster.upsert(&key, upsert("door", 1)).await, Err(Reason::NotFinalized));
    let batch = v1::BatchUpdateAnchorsRequest::from(vec![item(upsert("door", 1))]);
    let refused = cluster.anchors(0, &key).batch_update_anchors(batch).await.unwrap_err();
    assert_eq!(reason(refused), Reason::NotFinalized);
    assert_eq!(cluster.all_anchors(&key).await, []);
    // What a node of the previous release makes of it.
    let unknown_field = v1::UpdateAnchorRequest { allow_missing: None, ..upsert("door", 1) };
    assert_eq!(anchor_update_from_wire(unknown_field).unwrap_err().field, "anchor.id");
    cluster.stop_all().await;
}
