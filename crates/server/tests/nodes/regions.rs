//! Pinned, paired and spanned regions. The tens of a zone's number name its region.

use std::time::Duration;

use anchorhold_model::{KeyRange, Timestamp, Version};
use anchorhold_proto::admin_v1::{self as admin, RegionPolicy, RegionStatus};
use anchorhold_proto::convert::time_from_wire;
use anchorhold_proto::v1::MultiplexedMethod;
use anchorhold_proto::v1::routing_service_client::RoutingServiceClient;
use anchorhold_proto::{Reason, ReceivedFailure, SessionToken, reason_of, v1};
use anchorhold_server::NodeConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Request, Status};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo, request_id};
use crate::healing::{read_all, write};
use crate::multiplex::Line;

const REGIONS: [&str; 3] = ["north", "south", "east"];
const SHARDS: u32 = 2;

pub(crate) fn in_regions(config: &mut NodeConfig) {
    let zone: usize = config.zone.trim_start_matches("zone-").parse().unwrap();
    REGIONS[zone / 10].clone_into(&mut config.region);
    config.placement.interval_ms = 200;
    config.placement.suspect_ms = 2_000;
    config.placement.steady_ms = 500;
    // Longer than the interval of the poll: if that woke shards, none would ever quiesce.
    config.consensus.quiesce_after_ms = 1_500;
}

fn in_region(region: &str) -> admin::CreateAccountRequest {
    let (name, placement_class) = (format!("app-{region}"), region.to_owned());
    admin::CreateAccountRequest { name, placement_class, shards: SHARDS, ..Default::default() }
}

async fn create_account(cluster: &Cluster, region: &str) -> admin::CreateAccountResponse {
    cluster.accounts(0).create_account(in_region(region)).await.unwrap().into_inner()
}

async fn list(cluster: &Cluster, node: usize) -> admin::ListRegionsResponse {
    let request = admin::ListRegionsRequest { with_accounts: true };
    cluster.regions(node).list_regions(request).await.unwrap().into_inner()
}

/// Waits until a node reports a status of north that passes a check.
pub(crate) async fn north_when(
    cluster: &Cluster,
    node: usize,
    what: &str,
    check: impl Fn(&RegionStatus) -> bool,
) -> RegionStatus {
    eventually(what, || async {
        list(cluster, node).await.regions.into_iter().find(|one| one.name == "north").filter(&check)
    })
    .await
}

pub(crate) async fn pair(cluster: &Cluster, region: &str, pair: &str) -> Result<(), Status> {
    let request = admin::PairRegionsRequest { region: region.to_owned(), pair: pair.to_owned() };
    cluster.regions(0).pair_regions(request).await.map(drop)
}

pub(crate) async fn span(cluster: &Cluster, others: &[&str]) -> Result<(), Status> {
    let others = others.iter().map(|name| (*name).to_owned()).collect();
    let request = admin::SpanRegionsRequest { region: "north".to_owned(), others };
    cluster.regions(0).span_regions(request).await.map(drop)
}

async fn switch_over(cluster: &Cluster, node: usize, to: &str) -> Result<(), Status> {
    let request = admin::SwitchOverRegionRequest { region: "north".to_owned(), to: to.to_owned() };
    cluster.regions(node).switch_over_region(request).await.map(drop)
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>, reason: Reason, words: &str) -> ReceivedFailure {
    let failure = ReceivedFailure::of_status(&result.map(drop).unwrap_err());
    assert!(failure.reason == Some(reason) && failure.message.contains(words), "{failure:?}");
    failure
}

fn now(cluster: &Cluster, node: usize) -> Timestamp {
    cluster.nodes[node].as_ref().unwrap().core().clock.wall()
}

fn last_sync(status: &RegionStatus) -> Option<Timestamp> {
    status.last_sync_time.map(|time| time_from_wire(time).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_account_is_served_only_in_its_region_and_impossible_changes_are_refused() {
    let mut cluster = Cluster::start_in_zones(&[0, 10], in_regions).await;
    check_refusals(&cluster).await;
    let created = create_account(&cluster, "south").await;
    let (key, account) = (created.api_key, created.account.unwrap());
    assert_eq!(account.placement_class, "south");
    // Not pinned yet: north forwards.
    let ids = write(&cluster, &key, 3, 1).await;
    for _ in 0..2 {
        let request = admin::PinRegionRequest { region: "south".to_owned() };
        cluster.regions(0).pin_region(request).await.unwrap();
    }
    assert_eq!(list(&cluster, 0).await.regions[1].policy(), RegionPolicy::Pinned);
    let impossible = Reason::RegionChangeImpossible;
    assert_refused(pair(&cluster, "north", "south").await, impossible, "south is pinned");

    check_wrong_region(&cluster, &key).await;
    check_backup_stays_in_region(&cluster, account.number, &ids[0]).await;
    read_all(&cluster, 1, &key, &ids).await;
    let lay_out = admin::LayOutAccountRequest { account: account.number, ..Default::default() };
    let laid_out = cluster.accounts(0).lay_out_account(lay_out).await;
    assert_refused(laid_out, Reason::WrongRegion, "pinned to region south");
    let mut routing = RoutingServiceClient::new(cluster.authorized(0, &key));
    let routes = routing.get_routes(v1::GetRoutesRequest {}).await.unwrap().into_inner();
    assert!(routes.nodes.iter().map(|node| &node.region).eq(["south"]));
    let [north, south] = [0, 1].map(|node| cluster.nodes[node].as_ref().unwrap());
    let (shard_id, from_node_id) = (routes.routes[0].shard_id, south.id().0);
    let abroad = admin::MoveShardRequest { shard_id, from_node_id, to_node_id: north.id().0 };
    assert_refused(cluster.placement(0).move_shard(abroad).await, Reason::MoveImpossible, "north");
    assert!(north.core().host.replicas().is_empty());

    // The default class has taken its region's name, and keeps its first one.
    let zonal = create_account(&cluster, "zonal").await;
    assert_eq!(zonal.account.unwrap().placement_class, "north");
    // One zone is all that either region has.
    cluster.wait_healthy().await;
    cluster.stop_all().await;
}

async fn check_refusals(cluster: &Cluster) {
    let catalog = || cluster.nodes[0].as_ref().unwrap().core().catalog();
    let (before, impossible) = (catalog(), Reason::RegionChangeImpossible);
    assert_refused(pair(cluster, "north", "west").await, Reason::RegionNotFound, "north, south");
    assert_refused(pair(cluster, "north", "").await, Reason::FieldInvalid, "pair");
    assert_refused(pair(cluster, "north", "north").await, impossible, "two different");
    assert_refused(pair(cluster, "north", "south").await, impossible, "too few zones");
    assert_refused(span(cluster, &["south"]).await, Reason::FieldInvalid, "exactly two");
    assert_refused(span(cluster, &["south", "south"]).await, impossible, "three different");
    assert_refused(switch_over(cluster, 0, "south").await, impossible, "north has no pair");
    let unknown = cluster.accounts(0).create_account(in_region("west")).await;
    assert_refused(unknown, Reason::ClassNotFound, "north, south");
    assert_eq!((&catalog().classes, &catalog().regions), (&before.classes, &before.regions));
}

async fn check_backup_stays_in_region(cluster: &Cluster, account: u32, id: &str) {
    use admin::backup_service_client::BackupServiceClient;
    let through = |node| BackupServiceClient::new(cluster.authorized(node, ADMIN_KEY));
    let start = (u128::from(account) << 96).to_be_bytes().to_vec().into();
    let read = admin::ReadShardRequest { start, format: 3, ..Default::default() };
    through(1).read_shard(read.clone()).await.unwrap();
    assert_refused(through(0).read_shard(read).await, Reason::WrongRegion, "south");
    let get = admin::GetStoredAnchorsRequest { ids: vec![id.to_owned()] };
    let anchor =
        through(1).get_stored_anchors(get.clone()).await.unwrap().into_inner().anchors.pop();
    assert_refused(through(0).get_stored_anchors(get).await, Reason::WrongRegion, "south");
    let anchors = vec![admin::AnchorToRestore { anchor, ..Default::default() }];
    let write = admin::RestoreAnchorsRequest { anchors, ..Default::default() };
    assert_refused(through(0).restore_anchors(write).await, Reason::WrongRegion, "south");
}

/// The requests are empty, and so invalid: WRONG_REGION shows that nothing has looked at them.
async fn check_wrong_region(cluster: &Cluster, key: &str) {
    let endpoint = cluster.nodes[1].as_ref().unwrap().addresses().client.to_string();
    macro_rules! check {
        ($client:ident: $($method:ident($request:ident)),+) => {$(
            let answer = cluster.$client(0, key).$method(v1::$request::default()).await;
            let failure = assert_refused(answer, Reason::WrongRegion, "pinned to region south");
            assert_eq!(failure.metadata["region"], "south");
            assert_eq!(failure.metadata["endpoints"], endpoint);
        )+};
    }
    check!(anchors: create_anchor(CreateAnchorRequest), get_anchor(GetAnchorRequest));
    check!(anchors: update_anchor(UpdateAnchorRequest), delete_anchor(DeleteAnchorRequest));
    check!(anchors: batch_create_anchors(BatchCreateAnchorsRequest));
    check!(anchors: batch_get_anchors(BatchGetAnchorsRequest), list_anchors(ListAnchorsRequest));
    check!(anchors: set_feature_map(SetFeatureMapRequest), get_feature_map(GetFeatureMapRequest));
    check!(anchors: delete_feature_map(DeleteFeatureMapRequest));
    check!(locates: locate(LocateRequest));
    check!(localizations: localize(LocalizeRequest), build_map(BuildMapRequest));
    check!(localizations: host_anchor(HostAnchorRequest));
    let mut line = Line::open(cluster.channel(0), key).await;
    for method in (1..).map_while(|number| MultiplexedMethod::try_from(number).ok()) {
        assert_eq!(line.call(method, vec![0xff; 9]).await, Err(Reason::WrongRegion), "{method:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_with_a_token_from_before_a_failover_fails_with_session_lost() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("app", SHARDS).await;
    let catalog = cluster.nodes[0].as_ref().unwrap().core().catalog();
    let first: KeyRange = catalog.shards.values().next().unwrap().range;
    let mut token = SessionToken::default();
    token.note(&first, Version { incarnation: 0, revision: 1 });
    let read = v1::ReadOptions { session_token: token.encode().unwrap(), ..Default::default() };
    for require_complete in [false, true] {
        let near = crate::locate::near([48.1, 11.5, 0.0], 5);
        let request = v1::LocateRequest { read: Some(read.clone()), require_complete, ..near };
        assert_refused(cluster.locates(0, &key).locate(request).await, Reason::SessionLost, "");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: replicates across regions"]
async fn a_pair_keeps_a_copy_switches_over_and_back_and_serves_local_reads_without_home() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12], in_regions).await;
    let key = create_account(&cluster, "north").await.api_key;
    let mut ids = write(&cluster, &key, 10, 1).await;
    pair(&cluster, "north", "south").await.unwrap();
    pair(&cluster, "south", "north").await.unwrap();
    let paired = north_when(&cluster, 3, "every shard has a copy", |north| {
        north.policy() == RegionPolicy::Paired && north.shards_without_copy == 0
    });
    let paired = paired.await;
    assert_eq!((paired.copy_in, paired.accounts), (vec!["south".to_owned()], 1));
    cluster.wait_healthy().await;
    check_idle_shards_stay_in_sync(&cluster).await;

    for (to, first_id) in [("south", 100), ("north", 200)] {
        switch_over(&cluster, 0, to).await.unwrap();
        let moved = north_when(&cluster, 0, "the switchover ends", |north| {
            north.served_by == to && north.shards_served == SHARDS
        });
        assert_eq!(moved.await.leaders[to], SHARDS);
        ids.extend(write(&cluster, &key, 5, first_id).await);
        read_all(&cluster, 4, &key, &ids).await;
    }

    let written = now(&cluster, 3);
    let is_synced =
        |north: &RegionStatus| north.shards_without_copy == 0 && Some(written) < last_sync(north);
    north_when(&cluster, 3, "the copy has all writes", is_synced).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    let stopped = now(&cluster, 3);
    check_home_is_unavailable(&cluster, &key, &ids).await;
    assert!(cluster.problems().await.unwrap()[0].contains("region failover"));
    let listed = list(&cluster, 4).await;
    let north = &listed.regions[0];
    assert_eq!((north.nodes, north.nodes_answering, north.shards_served), (3, 0, 0));
    assert!(is_synced(north) && last_sync(north) < Some(stopped), "{north:?}");
    assert_eq!(listed.accounts[0].last_sync_time, north.last_sync_time);
    assert_eq!(listed.catalog_regions, ["north"]);
    let metrics = scrape(&cluster, 4).await;
    assert!(metrics.contains("anchorhold_region_shards_without_copy{region=\"north\"} 0\n"));
    let lag = metrics.lines().find(|line| line.starts_with("anchorhold_account_sync_lag_seconds{"));
    assert!(0.0 < lag.unwrap().rsplit(' ').next().unwrap().parse::<f64>().unwrap(), "{lag:?}");
    let refused = switch_over(&cluster, 3, "south").await;
    assert_refused(refused, Reason::RegionChangeImpossible, "region failover north");
    cluster.stop_all().await;
}

async fn check_idle_shards_stay_in_sync(cluster: &Cluster) {
    let are_quiesced = || {
        let mut replicas =
            cluster.nodes.iter().flatten().flat_map(|one| one.core().host.replicas());
        replicas.all(|replica| replica.is_quiesced())
    };
    eventually("the last sync time advances while all replicas are quiesced", || async {
        let since = are_quiesced().then(|| now(cluster, 3))?;
        north_when(cluster, 3, "it advances", |north| Some(since) < last_sync(north)).await;
        are_quiesced().then_some(())
    })
    .await;
}

async fn check_home_is_unavailable(cluster: &Cluster, key: &str, ids: &[String]) {
    fn briefly<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(Duration::from_millis(500));
        request
    }
    let is_unavailable = |status: &Status| reason_of(status) == Some(Reason::RegionUnavailable);
    let write = eventually("a write finds the region unavailable", || async {
        let create =
            v1::CreateAnchorRequest { request_id: request_id(999), ..geo(1.0, 2.0, 3.0).into() };
        cluster.anchors(3, key).create_anchor(briefly(create)).await.err().filter(is_unavailable)
    });
    let read = eventually("a linearizable read finds the region unavailable", || async {
        let get = v1::GetAnchorRequest::from(&*ids[0]);
        cluster.anchors(3, key).get_anchor(briefly(get)).await.err().filter(is_unavailable)
    });
    for status in [write.await, read.await] {
        let failure = assert_refused(Err::<(), _>(status), Reason::RegionUnavailable, "failover");
        assert_eq!([&failure.metadata["region"], &failure.metadata["pair"]], ["north", "south"]);
    }
    // The node answers after one round, however long the client would wait.
    let mut patient = Request::new(v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0)));
    patient.set_timeout(Duration::from_secs(60));
    let mut anchors = cluster.anchors(3, key);
    let answer =
        tokio::time::timeout(Duration::from_secs(50), anchors.create_anchor(patient)).await;
    assert!(is_unavailable(&answer.expect("it waits for the deadline").unwrap_err()));
    let local =
        v1::ReadOptions { consistency: v1::Consistency::Local.into(), ..Default::default() };
    for id in ids {
        let get = v1::GetAnchorRequest { id: id.clone(), read: Some(local.clone()) };
        cluster.anchors(5, key).get_anchor(get).await.unwrap();
    }
}

pub(crate) async fn scrape(cluster: &Cluster, node: usize) -> String {
    let address = cluster.nodes[node].as_ref().unwrap().addresses().http.unwrap();
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: replicates across regions"]
async fn a_spanned_account_is_served_without_its_home_region() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 10, 11, 20], in_regions).await;
    let key = create_account(&cluster, "north").await.api_key;
    let ids = write(&cluster, &key, 10, 1).await;
    span(&cluster, &["south", "east"]).await.unwrap();
    let spanned = north_when(&cluster, 0, "every shard has five voters", |north| {
        north.shards_served == SHARDS && north.shards_without_copy == 0
    });
    let spanned = spanned.await;
    assert_eq!(spanned.policy(), RegionPolicy::Spanned);
    assert_eq!(spanned.copy_in, ["east", "south"]);
    cluster.wait_healthy().await;
    // An account that is created just before the loss, and one after it.
    let named =
        |name: &str| admin::CreateAccountRequest { name: name.to_owned(), ..in_region("north") };
    let young =
        cluster.accounts(0).create_account(named("young")).await.unwrap().into_inner().api_key;
    let young_ids = write(&cluster, &young, 4, 100).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    let is_led = |north: &RegionStatus| north.leaders.values().sum::<u32>() == 2 * SHARDS;
    let led = north_when(&cluster, 2, "the other regions lead", is_led).await;
    assert_eq!((led.shards_served, led.shards_without_copy), (0, 2 * SHARDS));
    read_all(&cluster, 2, &key, &ids).await;
    read_all(&cluster, 2, &young, &young_ids).await;
    let late =
        cluster.accounts(2).create_account(named("late")).await.unwrap().into_inner().api_key;
    for longitude in [-100.0, 0.0, 100.0] {
        let create = v1::CreateAnchorRequest::from(geo(10.0, longitude, 0.0));
        cluster.anchors(2, &late).create_anchor(create).await.unwrap();
    }

    // The two nodes of south now hear only each other, as they would if south were cut off.
    cluster.stop(4).await;
    for node in [2, 3] {
        let core = cluster.nodes[node].as_ref().unwrap().core();
        let is_isolated = || async { core.unready().filter(|why| why.contains("no quorum")) };
        eventually("a node without any quorum is not ready", is_isolated).await;
    }
    cluster.stop_all().await;
}

async fn unset(cluster: &Cluster, region: &str) -> Result<(), Status> {
    let request = admin::UnsetRegionRequest { region: region.to_owned() };
    cluster.regions(0).unset_region(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: moves shards among seven nodes under load"]
async fn a_pair_and_a_span_are_unset_under_load() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12, 20], in_regions).await;
    let key = create_account(&cluster, "north").await.api_key;
    let mut ids = write(&cluster, &key, 5, 1).await;
    pair(&cluster, "north", "south").await.unwrap();
    north_when(&cluster, 0, "every shard has a copy", |north| north.shards_without_copy == 0).await;
    cluster.stop(6).await;
    assert_refused(unset(&cluster, "north").await, Reason::RegionChangeImpossible, "not answer");
    cluster.restart(6).await;
    for (region, first_id) in [("south", 100), ("north", 200)] {
        eventually("the policy is unset", || async { unset(&cluster, region).await.ok() }).await;
        ids.extend(write(&cluster, &key, 20, first_id).await);
        eventually("only north has replicas", || async {
            let held = cluster.nodes.iter().flatten().map(|it| it.core().host.replicas().len());
            held.eq([2, 2, 2, 0, 0, 0, 0]).then_some(())
        })
        .await;
        cluster.wait_healthy().await;
        let listed = list(&cluster, 0).await.regions;
        assert!(listed.iter().all(|it| it.policy() == RegionPolicy::Single), "{listed:?}");
        if region == "south" {
            span(&cluster, &["south", "east"]).await.unwrap();
            let is_spread = |north: &RegionStatus| {
                north.shards_served == SHARDS && north.shards_without_copy == 0
            };
            north_when(&cluster, 0, "every shard has five voters", is_spread).await;
        }
    }
    read_all(&cluster, 0, &key, &ids).await;
    cluster.stop_all().await;
}
