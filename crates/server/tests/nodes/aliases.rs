//! Aliases, batch deletes and the deletion of an account.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::alias::CLAIM_MS;
use anchorhold_model::{
    AccountNumber, Alias, AliasStep, AnchorId, KeyRange, OperationId, RequestId, Timestamp, Write,
};
use anchorhold_proto::convert::{alias_ref, pose_from_wire};
use anchorhold_proto::v1::batch_create_anchors_result::Result as Created;
use anchorhold_proto::v1::batch_get_anchors_result::Result as Got;
use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Reason, admin_v1, reason_of, v1};
use anchorhold_server::coordinator::RoutedWrite;
use anchorhold_server::core::Core;
use futures::future::join_all;
use prost_types::FieldMask;
use tonic::{Response, Status};

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::credentials::{area, terms};

const ACCOUNT: AccountNumber = AccountNumber(1);
/// An id of another service.
const AZURE: &str = "3f2504e0-4f89-41d3-9a0c-0305e82c3301";
/// Of the four nodes, one lacks each shard and must forward.
const NODES: usize = 4;

struct Account {
    cluster: Cluster,
    key: String,
}

fn answer<T>(reply: Result<Response<T>, Status>) -> Result<T, Reason> {
    reply.map(Response::into_inner).map_err(|status| reason_of(&status).unwrap())
}

/// Places are spread over the shards.
fn aliased(alias: &str, place: u32) -> v1::Anchor {
    v1::Anchor { alias: alias.to_owned(), ..geo(10.0, f64::from(place * 47 % 360) - 180.0, 0.0) }
}

impl Account {
    async fn start(nodes: usize) -> Self {
        let cluster = Cluster::start(nodes).await;
        let key = cluster.account("one", 3).await;
        Self { cluster, key }
    }

    /// With one anchor, whose alias is [`AZURE`].
    async fn with_anchor(nodes: usize) -> (Self, v1::Anchor) {
        let account = Self::start(nodes).await;
        let anchor = account.create(aliased(AZURE, 1), 1).await.unwrap();
        (account, anchor)
    }

    fn core(&self, node: usize) -> &Arc<Core> {
        self.cluster.nodes[node].as_ref().unwrap().core()
    }

    /// Sends it again while the answer is ALIAS_BUSY, as the SDK does.
    async fn create(&self, anchor: v1::Anchor, request: u32) -> Result<v1::Anchor, Reason> {
        eventually("the alias is settled", || async {
            Some(self.try_create(anchor.clone(), request).await)
                .filter(|it| *it != Err(Reason::AliasBusy))
        })
        .await
    }

    async fn try_create(&self, anchor: v1::Anchor, request: u32) -> Result<v1::Anchor, Reason> {
        let message = v1::CreateAnchorRequest {
            anchor: Some(anchor),
            request_id: request_id(request.into()),
        };
        let mut client =
            self.cluster.anchors(request as usize % self.cluster.nodes.len(), &self.key);
        answer(client.create_anchor(message).await).map(|reply| reply.anchor.unwrap())
    }

    async fn get(&self, node: usize, alias: &str) -> Result<v1::Anchor, Reason> {
        let request = v1::GetAnchorRequest::from(alias_ref(alias).as_str());
        let reply = self.cluster.anchors(node, &self.key).get_anchor(request).await;
        answer(reply).map(|reply| reply.anchor.unwrap())
    }

    /// The slots that any node holds a claim for.
    fn claims(&self) -> BTreeSet<AnchorId> {
        let replicas = (0..NODES).flat_map(|node| self.core(node).host.replicas());
        let claims = replicas.flat_map(|one| one.claims(KeyRange::FULL, usize::MAX).unwrap());
        claims.map(|(slot, _)| slot).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_concurrent_creates_succeeds() {
    let mut account = Account::start(NODES).await;
    let results = join_all((1..=12).map(|n| account.create(aliased(AZURE, n), n))).await;
    let refused = results.iter().filter(|result| **result == Err(Reason::AliasExists));
    assert_eq!(refused.count(), 11, "{results:?}");
    let (number, winner) =
        (1..).zip(results).find_map(|(n, result)| Some((n, result.ok()?))).unwrap();
    assert_eq!(account.create(aliased(AZURE, number), number).await, Ok(winner));
    assert_eq!(account.create(aliased(" padded", 1), 13).await, Err(Reason::FieldInvalid));
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alias_stands_for_the_id() {
    let (mut account, anchor) = Account::with_anchor(NODES).await;
    let (name, nobody) = (alias_ref(AZURE), alias_ref("nobody"));
    for node in 0..NODES {
        assert_eq!(account.get(node, AZURE).await.as_ref(), Ok(&anchor));
    }
    let other = account.cluster.account("other", 1).await;
    let foreign =
        account.cluster.anchors(0, &other).get_anchor(v1::GetAnchorRequest::from(&*name)).await;
    assert_eq!(answer(foreign), Err(Reason::AnchorNotFound));

    let mut client = account.cluster.anchors(1, &account.key);
    let ids = vec![nobody.clone(), name.clone()];
    let got = answer(client.batch_get_anchors(v1::BatchGetAnchorsRequest::from(ids.clone())).await)
        .unwrap();
    assert!(
        matches!(&got.results[0].result, Some(Got::Error(it)) if it.reason == "ANCHOR_NOT_FOUND")
    );
    assert_eq!(
        (&got.results[1].id, &got.results[1].result),
        (&name, &Some(Got::Anchor(anchor.clone())))
    );

    let mut locates = account.cluster.locates(2, &account.key);
    let criterion = Some(Criterion::Ids(v1::AnchorIds { ids }));
    let found = answer(locates.locate(v1::LocateRequest { criterion, ..Default::default() }).await)
        .unwrap();
    assert_eq!(
        (found.anchors[0].anchor.as_ref(), found.ids_not_found),
        (Some(&anchor), vec![nobody.clone()])
    );
    let near = |id: &String| {
        v1::LocateRequest::from(v1::NearAnchor { id: id.clone(), ..Default::default() })
    };
    assert_eq!(answer(locates.locate(near(&name)).await).map(|reply| reply.anchors.len()), Ok(0));
    assert_eq!(answer(locates.locate(near(&nobody)).await), Err(Reason::AnchorNotFound));

    let change = v1::Anchor {
        id: name.clone(),
        tags: vec!["new".into()],
        alias: "else".into(),
        ..Default::default()
    };
    let update_mask = Some(FieldMask { paths: vec!["alias".into()] });
    let renamed = client
        .update_anchor(v1::UpdateAnchorRequest { update_mask, ..change.clone().into() })
        .await;
    assert_eq!(answer(renamed), Err(Reason::FieldInvalid));
    let changed = answer(client.update_anchor(v1::UpdateAnchorRequest::from(change)).await)
        .unwrap()
        .anchor
        .unwrap();
    assert_eq!((&changed.id, &*changed.alias, changed.tags.len()), (&anchor.id, AZURE, 1));

    let feature_map = Some(v1::FeatureMap { format: "mine/1".into(), content: "points".into() });
    let set = v1::SetFeatureMapRequest {
        id: name.clone(),
        feature_map: feature_map.clone(),
        ..Default::default()
    };
    assert_eq!(answer(client.set_feature_map(set).await).unwrap().anchor.unwrap().alias, AZURE);
    let map = client.get_feature_map(v1::GetFeatureMapRequest::from(&*name)).await;
    assert_eq!(answer(map).unwrap().feature_map, feature_map);
    let bare = client.delete_feature_map(v1::DeleteFeatureMapRequest::from(&*name)).await;
    assert_eq!(answer(bare).unwrap().anchor.unwrap().feature_map, None);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confined_token_learns_nothing_from_an_alias() {
    let (mut account, anchor) = Account::with_anchor(1).await;
    let Some(v1::pose::Frame::Geo(at)) = anchor.pose.unwrap().frame else { panic!("{anchor:?}") };
    let confined = async |latitude_deg| {
        let scope = area(latitude_deg, at.longitude_deg, 100.0);
        let terms = v1::CreateTokenRequest { scope, ..terms("phone", v1::AccessRole::Owner) };
        account.cluster.anchors(0, &account.cluster.token(&account.key, terms).await.unwrap())
    };
    let (mut here, mut elsewhere) = (confined(at.latitude_deg).await, confined(-30.0).await);
    here.get_anchor(v1::GetAnchorRequest::from(&*alias_ref(AZURE))).await.unwrap();
    let mut answers = Vec::new();
    for name in [alias_ref(AZURE), alias_ref("nobody")] {
        let got = elsewhere.get_anchor(v1::GetAnchorRequest::from(&*name)).await.unwrap_err();
        let delete = v1::DeleteAnchorRequest { request_id: request_id(19), ..name.as_str().into() };
        let deleted = elsewhere.delete_anchor(delete).await.unwrap_err();
        let batch =
            elsewhere.batch_delete_anchors(v1::BatchDeleteAnchorsRequest::from(vec![name])).await;
        let shown = |status: Status| (reason_of(&status), status.message().to_owned());
        answers.push((shown(got), shown(deleted), answer(batch).unwrap().results.remove(0).error));
    }
    assert_eq!(answers[0], answers[1]);
    let new = v1::Anchor { alias: AZURE.into(), ..geo(-30.0, at.longitude_deg, 0.0) };
    let created = elsewhere.create_anchor(v1::CreateAnchorRequest::from(new)).await;
    assert_eq!(answer(created), Err(Reason::PermissionDenied));
    assert_eq!(account.get(0, AZURE).await.unwrap().id, anchor.id);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_delete_spares_the_next_holder() {
    let (mut account, _) = Account::with_anchor(NODES).await;
    let mut client = account.cluster.anchors(3, &account.key);
    let delete =
        v1::DeleteAnchorRequest { request_id: request_id(20), ..alias_ref(AZURE).as_str().into() };
    client.delete_anchor(delete.clone()).await.unwrap();
    assert_eq!(account.get(0, AZURE).await, Err(Reason::AnchorNotFound));
    // Neither the delete nor a rejected create leaves anything to wait for.
    let expired = v1::Anchor { expire_time: Some(Default::default()), ..aliased(AZURE, 2) };
    assert_eq!(account.try_create(expired, 21).await, Err(Reason::AlreadyExpired));
    let next = account.try_create(aliased(AZURE, 3), 22).await.unwrap();
    client.delete_anchor(delete).await.unwrap();
    assert_eq!(account.get(0, AZURE).await, Ok(next));
    account.cluster.stop_all().await;
}

/// What a node leaves behind that crashes between the claim and the anchor.
#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_claim_runs_out() {
    let mut account = Account::start(NODES).await;
    let (core, slot) = (account.core(0), "orphan".parse::<Alias>().unwrap().slot(ACCOUNT));
    let operation = OperationId { request_id: RequestId(30), item: 0 };
    let pose = pose_from_wire(aliased("", 1).pose).unwrap();
    let anchor = AnchorId::derive(ACCOUNT, &pose, operation.request_id, 0, 0);
    let write_before = Timestamp(core.host.common_wall().0 + CLAIM_MS);
    let write = Write::Alias(AliasStep::Claim { slot, anchor, write_before, replaces: None });
    let claim = RoutedWrite { key: slot.key(), operation, write };
    core.write_all(vec![claim], &core.deadline(Duration::from_secs(30))).await.0.remove(0).unwrap();
    assert_eq!(account.try_create(aliased("orphan", 2), 31).await, Err(Reason::AliasBusy));
    assert_eq!(account.get(1, "orphan").await, Err(Reason::AnchorNotFound));
    account.cluster.pass(Duration::from_millis(CLAIM_MS));
    let created = account.create(aliased("orphan", 2), 31).await;
    assert_eq!(account.get(1, "orphan").await, Ok(created.unwrap()));
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_survive_a_split_and_their_claims_are_swept() {
    let (mut account, _) = Account::with_anchor(NODES).await;
    let kept = account.claims();
    let mut client = account.cluster.anchors(0, &account.key);
    // The last one repeats the first one's alias.
    let anchors: Vec<_> = (0..=200).map(|n| aliased(&format!("a{}", n % 200), n)).collect();
    let created = client.batch_create_anchors(v1::BatchCreateAnchorsRequest::from(anchors)).await;
    let results = answer(created).unwrap().results;
    assert!(
        results[..200].iter().all(|it| matches!(it.result, Some(Created::Anchor(_)))),
        "{results:?}"
    );
    assert!(
        matches!(&results[200].result, Some(Created::Error(it)) if it.reason == "ALIAS_EXISTS")
    );

    let (core, at) = (account.core(0), account.claims().iter().nth(100).unwrap().key());
    let shard = core.catalog().shard_of(at).unwrap().shard_id;
    eventually("the aliases are split", || async {
        core.split_shard(shard, Some(1), Some(at), &core.deadline(Duration::from_secs(30)))
            .await
            .ok()
    })
    .await;
    let list = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    assert_eq!(answer(client.list_anchors(list).await).unwrap().anchors.len(), 201);
    let nearest = v1::LocateRequest::from(v1::NearPoint::on_earth(0.0, 0.0, 0.0, 1_000));
    let nearest = account.cluster.locates(0, &account.key).locate(nearest).await;
    assert_eq!(answer(nearest).unwrap().anchors.len(), 201);

    let names = (0..=200).map(|n| alias_ref(&format!("a{n}"))).collect::<Vec<_>>();
    let mut delete = v1::BatchDeleteAnchorsRequest { request_id: request_id(40), ..names.into() };
    let stale = v1::BatchDeleteAnchorsItem { id: alias_ref(AZURE), etag: "1-999999".into() };
    delete.items.push(stale);
    for _ in 0..2 {
        let results = answer(client.batch_delete_anchors(delete.clone()).await).unwrap().results;
        let failed = results.iter().filter_map(|it| Some((&*it.id, &*it.error.as_ref()?.reason)));
        let expected = [("alias:a200", "ANCHOR_NOT_FOUND"), (&*alias_ref(AZURE), "ETAG_MISMATCH")];
        assert_eq!(failed.collect::<Vec<_>>(), expected);
    }
    // A sweep that is under way may have seen the anchors, so the next one must come due too.
    eventually("only claims with an anchor are left", || async {
        account.cluster.pass(Duration::from_secs(6 * 60));
        let swept = async {
            while account.claims() != kept {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(15), swept).await.ok()
    })
    .await;
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_account_leaves_nothing() {
    let (mut account, _) = Account::with_anchor(NODES).await;
    let delete = |validate_only| admin_v1::DeleteAccountRequest {
        account: ACCOUNT.0,
        validate_only,
        ..Default::default()
    };
    let mut admin = account.cluster.accounts(0);
    let held = answer(admin.delete_account(delete(true)).await).unwrap();
    assert!(held.anchors == 1 && 0 < held.replicas, "{held:?}");
    let named = account.cluster.named_key(&account.key, v1::AccessRole::Owner).await;
    let token = account.cluster.token(&named, terms("phone", v1::AccessRole::Owner)).await.unwrap();
    account.cluster.who(0, &token).await.unwrap();
    let stopped = account.cluster.nodes[3].as_ref().unwrap().id().0;
    account.cluster.stop(3).await;
    let deleted = eventually("the catalog has a leader", || async {
        admin.clone().delete_account(delete(false)).await.ok()
    });
    assert!(deleted.await.into_inner().silent_node_ids.contains(&stopped));
    assert_eq!(account.get(0, AZURE).await, Err(Reason::CredentialInvalid));
    account.cluster.restart(3).await;
    eventually("no node holds a replica", || async {
        let held = admin.clone().delete_account(delete(true)).await.ok()?.into_inner();
        (held == admin_v1::DeleteAccountResponse::default()).then_some(())
    })
    .await;

    // The same name and, when asked for, the same number: nothing of before shows.
    let again = admin_v1::CreateAccountRequest {
        name: "one".into(),
        number: ACCOUNT.0,
        ..Default::default()
    };
    account.key = answer(admin.create_account(again).await).unwrap().api_key;
    account.cluster.wait_healthy().await;
    for credential in [named, token] {
        assert_eq!(
            account.cluster.who(0, &credential).await.err(),
            Some(Reason::CredentialInvalid)
        );
    }
    assert_eq!(account.get(3, AZURE).await, Err(Reason::AnchorNotFound));
    let listed = account
        .cluster
        .anchors(3, &account.key)
        .list_anchors(v1::ListAnchorsRequest::default())
        .await;
    assert_eq!(answer(listed).unwrap().anchors, []);
    account.cluster.stop_all().await;
}
