//! Regions that are 150 ms apart, with maps of 0.8 MB on narrow links.

use std::time::Duration;

use anchorhold_proto::convert::time_from_wire;
use anchorhold_proto::v1;
use futures::future::join_all;

use crate::cluster::{Cluster, eventually, geo};
use crate::network::Network;
use crate::regions::{in_regions, north_when, pair, span};
use crate::splitting::core;

const ROUND_TRIP: Duration = Duration::from_millis(150);
const MAP_BYTES: usize = 800_000;
/// Bytes a second.
const WIDE: f64 = 1e9;

async fn create(cluster: &Cluster, node: usize, key: &str) -> String {
    let create = v1::CreateAnchorRequest::from(geo(48.1, 11.5, 0.0));
    cluster.anchors(node, key).create_anchor(create).await.unwrap().into_inner().anchor.unwrap().id
}

/// Each write gets one try.
async fn host(cluster: &Cluster, node: usize, key: &str) {
    let id = create(cluster, node, key).await;
    let content = id.repeat(MAP_BYTES / id.len()).into_bytes().into();
    let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content });
    let set = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
    cluster.anchors(node, key).set_feature_map(set).await.unwrap();
}

/// Five nodes with an account of one shard. Also returns its key, and the node that leads it.
async fn spanned() -> (Cluster, Network, String, usize) {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 10, 11, 20], |config| {
        in_regions(config);
        // The leader stays where it is.
        (config.placement.suspect_ms, config.placement.leader_transfers_max) = (120_000, 0);
    })
    .await;
    let network = Network::insert(&mut cluster).await;
    span(&cluster, &["south", "east"]).await.unwrap();
    network.separate_regions(ROUND_TRIP, WIDE);
    let key = cluster.account("one", 1).await;
    create(&cluster, 0, &key).await;
    let leads =
        |node: &usize| core(&cluster, *node).host.replicas().iter().any(|it| it.is_leader());
    let leader = eventually("the shard has a leader", || async { (0..5).find(leads) }).await;
    (cluster, network, key, leader)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: sends maps over a narrow link"]
async fn a_map_reaches_each_member_once_through_any_node() {
    let (cluster, network, key, leader) = spanned().await;
    network.separate_regions(ROUND_TRIP, 6_250_000.0);
    for node in [leader, 1 - leader, 4] {
        network.take_received();
        join_all((0..16).map(|_| host(&cluster, node, &key))).await;
        let applied = |node| core(&cluster, node).host.replicas()[0].status().applied_index;
        let has_all = |node| applied(node) == applied(leader);
        eventually("all members have all maps", || async { (0..5).all(has_all).then_some(()) })
            .await;
        let received = network.take_received();
        let most = *received.values().max().unwrap();
        assert!((15 * MAP_BYTES..=20 * MAP_BYTES).contains(&most), "through {node}: {received:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: replicates across regions"]
async fn a_spanned_write_does_not_wait_for_the_entry_before_it() {
    let (cluster, network, key, leader) = spanned().await;
    let replica = core(&cluster, leader).host.replicas().remove(0);
    let in_flight = || {
        let status = replica.status();
        status.last_index.unwrap() - status.applied_index.unwrap()
    };
    network.separate_regions(2 * ROUND_TRIP, WIDE);
    let write_later = async |number: u32| {
        tokio::time::sleep(number * Duration::from_millis(25)).await;
        let seen = in_flight();
        create(&cluster, leader, &key).await;
        seen
    };
    eventually("several entries are in flight", || async {
        join_all((0..30).map(&write_later)).await.into_iter().find(|entries| 4 <= *entries)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "manual: prints the round trips of a spanned write"]
async fn round_trips_at_twenty_writes_a_second() {
    let (cluster, _network, key, leader) = spanned().await;
    let timed = async |number: u32| {
        tokio::time::sleep(number * Duration::from_millis(50)).await;
        let begun = tokio::time::Instant::now();
        create(&cluster, leader, &key).await;
        begun.elapsed()
    };
    let mut times = join_all((0..200).map(&timed)).await;
    times.sort();
    println!("the median write takes {:.2} round trips", times[100].div_duration_f64(ROUND_TRIP));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: sends maps over a narrow link"]
async fn a_paired_region_takes_every_write_and_blames_its_narrow_link() {
    const LOG_BYTES_MAX: usize = 64 << 20;
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12], |config| {
        in_regions(config);
        config.placement.suspect_ms = 10_000;
        config.consensus.shard_log_bytes_max = LOG_BYTES_MAX as u64;
        config.consensus.snapshot_log_bytes = LOG_BYTES_MAX as u64 / 4;
    })
    .await;
    let network = Network::insert(&mut cluster).await;
    pair(&cluster, "north", "south").await.unwrap();
    let key = cluster.account("one", 1).await;
    let members = || core(&cluster, 0).host.replicas()[0].state().descriptor.replicas.len();
    eventually("the shard has its learners", || async { (members() == 6).then_some(()) }).await;

    // Five maps a second to three learners are ten times as much.
    network.separate_regions(ROUND_TRIP, 1_200_000.0);
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    for number in 0..5 * LOG_BYTES_MAX / 2 / MAP_BYTES {
        ticks.tick().await;
        host(&cluster, number % 3, &key).await;
        for core in (0..3).map(|node| core(&cluster, node)) {
            let bytes = core.log.groups().into_iter().map(|group| core.log.group_bytes(group));
            assert!(bytes.max() <= Some(LOG_BYTES_MAX as u64), "after map {number}");
        }
    }
    let written = core(&cluster, 0).clock.wall();
    let is_synced = |time: Option<_>| time.is_some_and(|it| written < time_from_wire(it).unwrap());
    // By now the learners get snapshots, and no entry is in the link.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let north = north_when(&cluster, 0, "it answers", |_| true).await;
        assert!(2_000 <= north.send_delay_ms && !is_synced(north.last_sync_time), "{north:?}");
    }

    network.separate_regions(ROUND_TRIP, WIDE);
    north_when(&cluster, 0, "the copy has caught up, and the link is free", |north| {
        is_synced(north.last_sync_time) && north.send_delay_ms < 2_000
    })
    .await;
    cluster.wait_healthy().await;
}
