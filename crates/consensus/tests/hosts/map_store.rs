//! The files of the map store: when they are written, sent and removed.

pub(crate) mod full_disk;
mod power_cuts;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anchorhold_consensus::{
    ConsensusConfig, LogPurge, MapPurge, MapRepair, MapRetention, MemberChange, PointInTimeView,
};
use anchorhold_model::{
    AnchorId, Command, FeatureMap, KeyRange, OperationId, Outcome, ReplicaId, RequestId, ShardId,
    Write,
};
use anchorhold_storage::fs::FileSystem as _;
use anchorhold_storage::map_store::MapHash;
use anchorhold_storage::{DiskState, GroupId};
use anchorhold_testing::wait::until;
use tokio::time::timeout;

use crate::members::change;
use crate::split::{owner, settle, split, whole_of};
use crate::support::{HOME, PATIENCE, TestCluster, TestNode, anchor, eventually, test_config};

const MAP_DIR: &str = "/maps";
/// Enough for a file of its own.
const MAP_BYTES: usize = 20_000;
/// The maps that each test begins with.
const MAPS: u8 = 4;

/// Collects garbage often.
fn config() -> ConsensusConfig {
    ConsensusConfig { checkpoint_interval_ms: 50, ..test_config() }
}

fn id(item: u8) -> AnchorId {
    anchor(100 * u64::from(item)).id
}

fn map(item: u8) -> FeatureMap {
    FeatureMap::new("test".to_owned(), &vec![item + 1; MAP_BYTES])
}

fn path(item: u8) -> PathBuf {
    Path::new(MAP_DIR).join(MapHash(map(item).summary().sha256).to_string())
}

fn file_count(node: &TestNode) -> usize {
    let names = node.disk.files().list(Path::new(MAP_DIR)).unwrap_or_default();
    names.iter().filter(|name| name.len() == 64).count()
}

async fn wait_for_files(node: &TestNode, count: u8) {
    let has_them = || (file_count(node) == usize::from(count)).then_some(());
    eventually("the node has so many map files", has_them).await;
}

/// Proposes one entry for an item's anchor, until it has an outcome.
async fn propose(cluster: &TestCluster, item: u8, request: u128, writes: &[Write]) {
    let request_id = RequestId(request << 64 | u128::from(item));
    let outcomes = until("the write has an outcome", || async {
        let replica = eventually("the shard is led", || owner(cluster, id(item))).await;
        let epoch = replica.state().descriptor.epoch;
        let commands = (0..).zip(writes).map(|(item, write)| Command {
            operation: OperationId { request_id, item },
            epoch,
            write: write.clone(),
        });
        replica.propose(commands.collect(), PATIENCE).await
    })
    .await;
    assert!(!outcomes.iter().any(|it| matches!(it, Outcome::Rejected(_))), "{outcomes:?}");
}

async fn store(cluster: &TestCluster, item: u8) {
    let create = Write::Create(Box::new(anchor(100 * u64::from(item))));
    let set = Write::SetFeatureMap { id: id(item), map: Some(map(item)), if_version: None };
    propose(cluster, item, 1, &[create, set]).await;
}

async fn delete(cluster: &TestCluster, item: u8) {
    propose(cluster, item, 2, &[Write::Delete { id: id(item), if_version: None }]).await;
}

/// Waits until the node's own copy of each map is as it was stored.
async fn assert_readable(node: &TestNode, items: impl IntoIterator<Item = u8>) {
    for item in items {
        let found = eventually("the map is read", || {
            let mut replicas = node.host().replicas().into_iter();
            let replica = replicas.find(|it| it.state().descriptor.range.contains_id(id(item)))?;
            replica.anchor_with_map(id(item)).ok()??.1
        });
        assert!(found.await == map(item), "item {item} has another map");
    }
}

/// Takes snapshots and purges the logs, so that no entry can bring a map back.
async fn purge_logs(node: &TestNode) {
    for replica in node.host().replicas() {
        eventually("the log is applied", || {
            let status = replica.status();
            (status.applied_index == status.last_index).then_some(())
        })
        .await;
    }
    for purge in LogPurge::of_all_shards(node.host()) {
        timeout(PATIENCE, purge.run(node.host())).await.unwrap();
    }
}

/// Creates a shard whose snapshots hold [`MAPS`] maps.
async fn fill(cluster: &TestCluster) -> ShardId {
    let shard = cluster.create_account("maps", Vec::new()).await[0];
    for item in 0..MAPS {
        store(cluster, item).await;
    }
    for node in &cluster.nodes {
        assert_readable(node, 0..MAPS).await;
        purge_logs(node).await;
    }
    shard
}

fn has_small_snapshot(node: &TestNode, shard: ShardId) -> bool {
    let snapshots = &node.running.as_ref().unwrap().snapshots;
    let latest = snapshots.latest(GroupId { shard: shard.0, incarnation: 1 });
    latest.ok().flatten().is_some_and(|file| file.bytes < MAP_BYTES as u64)
}

async fn wait_for_conversion(node: &TestNode, shard: ShardId) {
    eventually("the snapshot shrinks", || has_small_snapshot(node, shard).then_some(())).await;
}

async fn add_learner(cluster: &TestCluster, shard: ShardId, number: usize) {
    let (node, replica_id) = (cluster.nodes[number].identity.node_id, ReplicaId(1 << 48 | 16));
    change(cluster, shard, &MemberChange::AddLearner { node, replica_id }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inline_maps_are_converted_and_both_forms_have_one_digest() {
    let cluster = TestCluster::start_with(3, config()).await;
    cluster.keep_maps_inline();
    let shard = fill(&cluster).await;
    for node in &cluster.nodes {
        assert_eq!(file_count(node), 0);
        assert!(!has_small_snapshot(node, shard));
    }
    let late = &cluster.nodes[2];
    cluster.nodes[..2].iter().for_each(|node| node.disk.files().set_full_dir(None));
    wait_for_conversion(&cluster.nodes[0], shard).await;
    settle(&cluster, whole_of(&cluster, shard)).await;
    assert_eq!(file_count(late), 0);

    late.disk.files().set_full_dir(None);
    for node in &cluster.nodes {
        wait_for_conversion(node, shard).await;
        assert_eq!(file_count(node), usize::from(MAPS));
        assert_readable(node, 0..MAPS).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_gets_every_map_that_any_member_has() {
    let mut cluster = TestCluster::start_with(3, config()).await;
    let shard = fill(&cluster).await;
    // Whichever node sends the snapshot, it lacks one map that the others have, and map 3.
    for (item, node) in (0..).zip(&cluster.nodes) {
        node.disk.files().flip(&path(item), 100, 1).unwrap();
        node.disk.files().remove(&path(3)).unwrap();
    }
    let new = cluster.add_node(HOME, 0).await;
    add_learner(&cluster, shard, new).await;
    assert_readable(&cluster.nodes[new], 0..3).await;
    eventually("only the last map is lost", || {
        let damaged = MapRepair(cluster.nodes[new].host()).damaged();
        matches!(&damaged[..], [map] if map.is_lost && map.anchor == id(3)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_stores_no_map_twice() {
    let mut cluster = TestCluster::start_with(1, config()).await;
    let shard = fill(&cluster).await;
    let new = cluster.add_node(HOME, 0).await;
    let fs = cluster.nodes[new].disk.files();
    let calls = |start: &str| fs.trace().iter().filter(|call| call.starts_with(start)).count();
    fs.keep_trace();
    fs.set_space(Some(3 * MAP_BYTES as u64));
    let make_room = async {
        eventually("a map does not fit", || (0 < calls("remove \"/maps/")).then_some(())).await;
        assert!(0 < file_count(&cluster.nodes[new]));
        MapPurge::begin(cluster.nodes[new].host()).await.unwrap();
        fs.set_space(None);
    };
    tokio::join!(add_learner(&cluster, shard, new), make_room);
    assert_readable(&cluster.nodes[new], 0..MAPS).await;
    assert_eq!(calls("rename \"/maps/"), usize::from(MAPS));
}

/// A second node has had a replica of the first one's shard, and counts its files as free space.
async fn with_removed_replica() -> (TestCluster, ShardId) {
    let mut cluster = TestCluster::start_with(1, config()).await;
    let shard = fill(&cluster).await;
    let new = cluster.add_node(HOME, 0).await;
    add_learner(&cluster, shard, new).await;
    let former = &cluster.nodes[new];
    assert_readable(former, 0..MAPS).await;
    change(&cluster, shard, &MemberChange::RemoveLearner { node: former.identity.node_id }).await;
    let (kept, bytes) = (MapRetention(former.host()).kept(), MAP_BYTES as u64 * u64::from(MAPS));
    eventually("the files are kept", || (kept.bytes() == bytes).then_some(())).await;
    assert_eq!(file_count(former), usize::from(MAPS));
    (cluster, shard)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_files_of_a_removed_replica_go_when_the_disk_is_almost_full() {
    let (cluster, _) = with_removed_replica().await;
    cluster.nodes[1].host().set_disk_state(DiskState::AlmostFull, MAP_BYTES as u64);
    wait_for_files(&cluster.nodes[1], 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_finds_the_last_copy_of_a_map_on_a_former_member() {
    let (cluster, _) = with_removed_replica().await;
    cluster.nodes[0].disk.files().flip(&path(1), 100, 1).unwrap();
    assert_readable(&cluster.nodes[0], 0..MAPS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_returns_fetches_only_the_kept_files_that_are_damaged() {
    let (cluster, shard) = with_removed_replica().await;
    let (former, fs) = (&cluster.nodes[1], cluster.nodes[1].disk.files());
    fs.flip(&path(1), 100, 1).unwrap();
    fs.keep_trace();
    let (node, replica_id) = (former.identity.node_id, ReplicaId(1 << 48 | 32));
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id }).await;
    assert!(fs.bytes(&path(1)).unwrap() == vec![2; MAP_BYTES]);
    assert_readable(former, 0..MAPS).await;
    assert_eq!(fs.trace().iter().filter(|call| call.starts_with("rename \"/maps/")).count(), 1);
    // They are ordinary files again.
    for item in 0..MAPS {
        delete(&cluster, item).await;
    }
    wait_for_files(former, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_and_no_member_does_not_keep_a_map_from_being_lost() {
    let (mut cluster, _) = with_removed_replica().await;
    cluster.nodes[1].crash(false).await;
    let host = cluster.nodes[0].host();
    cluster.nodes[0].disk.files().flip(&path(1), 100, 1).unwrap();
    assert!(MapRepair(host).verify(id(1)).is_err());
    eventually("the map is lost", || MapRepair(host).damaged().pop().filter(|it| it.is_lost)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_reads_a_deleted_map_and_a_purge_waits_for_it() {
    let cluster = TestCluster::start_with(1, config()).await;
    let (shard, node) = (fill(&cluster).await, &cluster.nodes[0]);
    let replica = node.host().replica(shard).unwrap();
    let view = PointInTimeView::open(Arc::clone(&replica), KeyRange::FULL).unwrap();
    delete(&cluster, 0).await;
    purge_logs(node).await;
    let mut purge = MapPurge::begin(node.host()).await.unwrap().finish(node.host());
    let collections = async {
        for _ in 0..3 {
            MapPurge::begin(node.host()).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        ended = &mut purge => panic!("the purge ended while the view was open: {ended:?}"),
        () = collections => {}
    }
    assert!(view.feature_map(id(0)).unwrap() == Some(map(0)));
    drop(view);
    timeout(PATIENCE, purge).await.unwrap().unwrap();
    assert!(node.disk.files().after_crash(0).bytes(&path(0)).is_err());
    assert_readable(node, 1..MAPS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_parts_of_a_split_count_the_bytes_of_their_maps() {
    let cluster = TestCluster::start_with(1, config()).await;
    let (shard, host) = (fill(&cluster).await, cluster.nodes[0].host());
    let (before, mut after) = (host.replica(shard).unwrap().state().bytes, 0);
    for part in [shard, split(&cluster, shard, 1).await] {
        let state = eventually("the part is open", || host.replica(part)).await.state();
        let maps = (0..MAPS).filter(|item| state.descriptor.range.contains_id(id(*item))).count();
        assert!(0 < maps);
        assert_eq!(state.bytes / MAP_BYTES as u64, maps as u64);
        after += state.bytes;
    }
    assert_eq!(after, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_map_stays_inline_on_a_full_disk_until_a_delete_makes_room() {
    let cluster = TestCluster::start_with(1, config()).await;
    let node = &cluster.nodes[0];
    cluster.create_account("maps", Vec::new()).await;
    store(&cluster, 0).await;
    node.disk.files().set_space(Some(0));
    store(&cluster, 1).await;
    assert_readable(node, 0..2).await;
    assert_eq!(file_count(node), 1);
    delete(&cluster, 0).await;
    eventually("the map gets a file", || node.disk.files().bytes(&path(1)).ok()).await;
    assert_readable(node, [1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_on_an_almost_full_disk_free_the_maps_that_a_snapshot_names() {
    let cluster = TestCluster::start_with(1, config()).await;
    fill(&cluster).await;
    cluster.nodes[0].host().set_disk_state(DiskState::AlmostFull, MAP_BYTES as u64);
    for item in 1..MAPS {
        delete(&cluster, item).await;
    }
    wait_for_files(&cluster.nodes[0], 1).await;
    assert_readable(&cluster.nodes[0], [0]).await;
}
