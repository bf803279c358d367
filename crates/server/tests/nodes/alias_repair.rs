//! Aliases, etags and watches after a failover, and after an account was created again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, Failover};
use anchorhold_model::{
    AccountNumber, Alias, AliasStep, AnchorId, KeyRange, OperationId, RequestId, Timestamp, Write,
};
use anchorhold_proto::convert::{AnchorDraft, alias_ref, time_from_wire};
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, admin_v1 as admin, reason_of, v1};
use anchorhold_server::coordinator::RoutedWrite;
use tonic::Status;

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::regions::{in_regions, north_when, pair};
use crate::splitting::{core, start};
use crate::taking_over::set_paused;

const ACCOUNT: AccountNumber = AccountNumber(1);
const LOST_ALIAS: &str = "anchorhold_lost_alias";

/// An account, as one node serves it.
struct Account {
    cluster: Cluster,
    key: String,
    node: usize,
}

/// Places are spread over the shards.
fn aliased(alias: &str, place: u32) -> v1::Anchor {
    let (latitude, longitude) = (f64::from(place * 31 % 160), f64::from(place * 47 % 360));
    v1::Anchor { alias: alias.to_owned(), ..geo(latitude - 80.0, longitude - 180.0, 0.0) }
}

impl Account {
    async fn on_one_node() -> Self {
        let cluster = Cluster::start(1).await;
        Self { key: cluster.account("one", 3).await, cluster, node: 0 }
    }

    async fn create(&self, alias: &str, place: u32) -> Result<v1::Anchor, Status> {
        let request_id = request_id(place.into());
        let request = v1::CreateAnchorRequest { request_id, ..aliased(alias, place).into() };
        let created = self.cluster.anchors(self.node, &self.key).create_anchor(request).await?;
        Ok(created.into_inner().anchor.unwrap())
    }

    async fn delete(&self, id: &str) {
        let request = v1::DeleteAnchorRequest::from(id);
        self.cluster.anchors(self.node, &self.key).delete_anchor(request).await.unwrap();
    }

    async fn get(&self, id: &str) -> Option<v1::Anchor> {
        let mut client = self.cluster.anchors(self.node, &self.key);
        client.get_anchor(v1::GetAnchorRequest::from(id)).await.ok()?.into_inner().anchor
    }

    async fn write(&self, key: AnchorId, write: Write) {
        let core = core(&self.cluster, self.node);
        let operation = OperationId { request_id: RequestId(core.random()), item: 0 };
        let writes = vec![RoutedWrite { key: key.key(), operation, write }];
        core.write_all(writes, &core.deadline(Duration::from_secs(30))).await.0.remove(0).unwrap();
    }

    /// As a failover that loses an alias's claim.
    async fn lose_claim(&self, alias: &str) {
        let slot = alias.parse::<Alias>().unwrap().slot(ACCOUNT);
        let replicas = core(&self.cluster, self.node).host.replicas();
        let mut claims = replicas.iter().flat_map(|it| it.claims(KeyRange::FULL, 1_000).unwrap());
        let version = claims.find(|(at, _)| *at == slot).unwrap().1.version;
        self.write(slot, Write::Alias(AliasStep::Release { slot, version })).await;
    }

    /// As a failover that keeps a create and loses its claim.
    async fn create_unclaimed(&self, alias: &str, place: u32) -> String {
        let draft = AnchorDraft::from_wire(aliased("", place)).unwrap();
        let id = AnchorId::derive(ACCOUNT, &draft.pose, RequestId(place.into()), 0, 0);
        let anchor =
            anchorhold_model::Anchor { alias: alias.parse().ok(), ..draft.into_anchor(id) };
        self.write(id, Write::Create(Box::new(anchor))).await;
        id.to_string()
    }

    /// All anchors, once each that has an alias is found by it.
    async fn repaired(&self) -> Vec<v1::Anchor> {
        eventually("every anchor is found by its alias", || async {
            let list = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
            let listed =
                self.cluster.anchors(self.node, &self.key).list_anchors(list).await.ok()?;
            let anchors = listed.into_inner().anchors;
            for anchor in anchors.iter().filter(|anchor| !anchor.alias.is_empty()) {
                self.get(&alias_ref(&anchor.alias)).await.filter(|found| found == anchor)?;
            }
            Some(anchors)
        })
        .await
    }

    async fn repair(&self) -> admin::RepairAliasesResponse {
        let request = admin::RepairAliasesRequest { account: ACCOUNT.0, ..Default::default() };
        self.cluster.accounts(self.node).repair_aliases(request).await.unwrap().into_inner()
    }

    /// The first resume token of a watch, or why it ends.
    async fn watch(&self, resume_token: &str) -> Result<String, Option<Reason>> {
        let mut client = WatchServiceClient::new(self.cluster.authorized(self.node, &self.key));
        let request = v1::WatchRequest { resume_token: resume_token.into(), ..Default::default() };
        let mut responses = client.watch(request).await.map_err(|it| reason_of(&it))?.into_inner();
        loop {
            let response = responses.message().await.map_err(|it| reason_of(&it))?.unwrap();
            if resume_token.is_empty() || !response.events.is_empty() {
                return Ok(response.resume_token);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_later_creation_keeps_an_alias_and_the_other_is_named_and_keeps_its_map() {
    let mut account = Account::on_one_node().await;
    account.create("intact", 1).await.unwrap();
    account.create("unclaimed", 2).await.unwrap();
    account.lose_claim("unclaimed").await;
    account.delete(&account.create("stale", 3).await.unwrap().id).await;
    account.create_unclaimed("stale", 4).await;
    // The claim names the earlier of two anchors, and then the later one.
    let first = account.create("claim-lost", 5).await.unwrap().id;
    let second = account.create_unclaimed("delete-lost", 6).await;
    let feature_map = Some(v1::FeatureMap { format: "mine/1".into(), content: "points".into() });
    let mut client = account.cluster.anchors(0, &account.key);
    let set = v1::SetFeatureMapRequest { id: first.clone(), feature_map, ..Default::default() };
    client.set_feature_map(set.clone()).await.unwrap();
    account.cluster.pass(Duration::from_millis(10));
    account.create_unclaimed("claim-lost", 7).await;
    account.create("delete-lost", 8).await.unwrap();

    let named = |response: &admin::RepairAliasesResponse, earlier| -> BTreeMap<String, String> {
        let lost = response.lost.iter().filter(|lost| lost.earlier == earlier);
        lost.map(|lost| (lost.anchor_id.clone(), lost.alias.clone())).collect()
    };
    let losers =
        BTreeMap::from([(first.clone(), "claim-lost".into()), (second, "delete-lost".into())]);
    let response = account.repair().await;
    assert_eq!(
        (response.aliases, response.restored, named(&response, false)),
        (7, 3, losers.clone())
    );
    let again = account.repair().await;
    assert_eq!((again.aliases, again.restored, named(&again, true)), (5, 0, losers));
    assert_eq!(account.repaired().await.len(), 7);
    assert_eq!(account.get(&first).await.unwrap().properties[LOST_ALIAS], "claim-lost");
    let map = client.get_feature_map(v1::GetFeatureMapRequest::from(&*first)).await.unwrap();
    assert_eq!(map.into_inner().feature_map, set.feature_map);
    let refused = account.create("unclaimed", 9).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::AliasExists));
    account.cluster.stop_all().await;
}

/// Writes what a recovery of one region writes when it forces one shard.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_shard_has_its_account_repaired_and_ends_its_watches() {
    let mut account = Account::on_one_node().await;
    let anchor = account.create("door", 1).await.unwrap();
    let token = account.watch("").await.unwrap();
    account.lose_claim("door").await;
    let (region, last_sync_time) = ("*".to_owned(), Timestamp(0));
    let failover = Failover { epoch: 2, region, without: BTreeSet::new(), last_sync_time };
    let core = core(&account.cluster, 0);
    core.host
        .propose_catalog(CatalogCommand::FailOver { failover }, Duration::from_secs(30))
        .await
        .unwrap();
    let slot = "door".parse::<Alias>().unwrap().slot(ACCOUNT);
    account.write(slot, Write::Incarnate { incarnation: 2 }).await;
    let shard = core.catalog().shard_of(slot.key()).unwrap().shard_id;
    let descriptor = core.host.replica(shard).unwrap().state().descriptor.clone();
    start(&core, CatalogCommand::UpdateShard { descriptor: Box::new(descriptor) }).await;
    assert_eq!(account.repaired().await, [anchor]);
    assert_eq!(account.watch(&token).await, Err(Some(Reason::ResumeTokenLost)));
    eventually("the repair is noted", || async {
        account.cluster.dir(0).join("repaired-aliases").exists().then_some(())
    })
    .await;
    drop(core);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_create_hears_of_its_deleted_anchor_although_the_alias_is_taken() {
    let mut account = Account::on_one_node().await;
    account.delete(&account.create("door", 1).await.unwrap().id).await;
    account.create("door", 2).await.unwrap();
    for (place, reason) in [(1, Reason::AnchorDeleted), (3, Reason::AliasExists)] {
        assert_eq!(reason_of(&account.create("door", place).await.unwrap_err()), Some(reason));
    }
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_and_etags_of_a_deleted_account_do_not_fit_its_successor() {
    let mut account = Account::on_one_node().await;
    let old = account.create("", 1).await.unwrap();
    let token = account.watch("").await.unwrap();
    let mut accounts = account.cluster.accounts(0);
    let delete = admin::DeleteAccountRequest { account: ACCOUNT.0, ..Default::default() };
    accounts.delete_account(delete).await.unwrap();
    let (name, number) = ("one".to_owned(), ACCOUNT.0);
    let create = admin::CreateAccountRequest { name, number, shards: 3, ..Default::default() };
    account.key = accounts.create_account(create).await.unwrap().into_inner().api_key;
    account.cluster.wait_healthy().await;
    assert_eq!(account.create("", 1).await.unwrap().id, old.id);
    account.create("", 2).await.unwrap();

    assert_eq!(account.watch(&token).await, Err(Some(Reason::ResumeTokenExpired)));
    let delete = v1::DeleteAnchorRequest { etag: old.etag, ..old.id.as_str().into() };
    let refused = account.cluster.anchors(0, &account.key).delete_anchor(delete).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::EtagMismatch));
    account.cluster.stop_all().await;
}

/// Restarts node 1 so that it cannot reach south, and lets it lead the chosen shards and no others.
async fn cut_off(
    cluster: &mut Cluster,
    leads: impl Fn(&KeyRange) -> bool,
) -> std::net::TcpListener {
    let nowhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let south =
        (3..6).map(|node| cluster.nodes[node].as_ref().unwrap().addresses().peer.to_string());
    let dial: BTreeMap<_, _> =
        south.map(|it| (it, nowhere.local_addr().unwrap().to_string())).collect();
    set_paused(cluster, true).await;
    cluster.stop(1).await;
    cluster.try_restart(1, |config| config.peer_dial.clone_from(&dial)).await.unwrap();
    for shard in core(cluster, 0).catalog().shards.values() {
        let leader = core(cluster, usize::from(leads(&shard.range)));
        let (shard_id, node_id) = (shard.shard_id.0, leader.place.node.0);
        eventually("the shard is led where it should be", || async {
            let request = admin::TransferShardRequest { shard_id, node_id };
            drop(cluster.placement(0).transfer_shard(request).await);
            leader.host.replica(shard.shard_id)?.is_leader().then_some(())
        })
        .await;
    }
    nowhere
}

/// Gives each of 60 aliases to a new anchor while some shards do not reach their copy, and fails over.
async fn fail_over_with_unequal_lag(loses_claims: bool) {
    let cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12], in_regions).await;
    let mut account = Account { key: cluster.account("one", 6).await, cluster, node: 0 };
    pair(&account.cluster, "north", "south").await.unwrap();
    let mut synced = None;
    for number in 1..=60 {
        synced = account.create(&format!("a{number}"), number).await.unwrap().create_time;
    }
    let synced = synced.and_then(|time| time_from_wire(time).ok());
    north_when(&account.cluster, 3, "the copy has all anchors", |north| {
        let time = north.last_sync_time.and_then(|time| time_from_wire(time).ok());
        north.shards_without_copy == 0 && synced < time
    })
    .await;
    let catalog = core(&account.cluster, 0).catalog();
    let starts: BTreeSet<_> = catalog.shards.values().map(|shard| shard.range.start).collect();
    let lags = |range: &KeyRange| match range.overlaps(&KeyRange::of_aliases(ACCOUNT)) {
        true => loses_claims,
        false => starts.range(..range.start).count() % 2 == 0,
    };
    let _nowhere = cut_off(&mut account.cluster, lags).await;
    for number in 1..=60 {
        account.delete(&alias_ref(&format!("a{number}"))).await;
        account.create(&format!("a{number}"), 1_001 + 2 * number).await.unwrap();
    }
    // South first: a node that stops hands its shards over, and the next leader would send the rest.
    for node in (0..6).rev() {
        account.cluster.stop(node).await;
    }
    for node in 3..6 {
        account.cluster.restart(node).await;
    }
    account.node = 3;
    eventually("the failover is complete", || async {
        let (region, confirm_stopped) = ("north".to_owned(), "north".to_owned());
        let request = admin::FailOverRegionRequest {
            region,
            confirm_stopped,
            apply: true,
            ..Default::default()
        };
        account.cluster.regions(3).fail_over_region(request).await.ok()
    })
    .await;

    let anchors = account.repaired().await;
    let losers: Vec<_> = anchors.iter().filter(|anchor| anchor.alias.is_empty()).collect();
    assert!(!losers.is_empty(), "the lag was equal");
    for loser in &losers {
        let keeper = account.get(&alias_ref(&loser.properties[LOST_ALIAS])).await.unwrap();
        let created = |anchor: &v1::Anchor| time_from_wire(anchor.create_time.unwrap()).unwrap();
        assert!(created(loser) < created(&keeper));
    }
    assert_eq!(account.repair().await.lost.len(), losers.len());
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: fails two clusters over"]
async fn after_a_failover_with_unequal_lag_every_anchor_is_found_by_its_alias() {
    fail_over_with_unequal_lag(false).await;
    fail_over_with_unequal_lag(true).await;
}
