//! A node removes no map that its shard still needs, and keeps none that is deleted.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anchorhold_consensus::{LogPurge, MapPurge, MapRetention, Trouble};
use anchorhold_proto::{admin_v1, v1};
use anchorhold_server::NodeConfig;
use anchorhold_storage::DiskState;
use anchorhold_testing::wait::LIVENESS_MAX;

use crate::cluster::{Cluster, eventually, geo};
use crate::healing::impatient;
use crate::lost_files::Loss;
use crate::purge::purged_before_ms;
use crate::splitting::core;

const MAP_BYTES: usize = 20_000;

fn content(number: u16, bytes: usize) -> Vec<u8> {
    number.to_be_bytes().repeat(bytes / 2)
}

/// Stores anchors with maps all over the world, and returns their ids.
async fn store(cluster: &Cluster, key: &str, count: u16, bytes: usize) -> Vec<String> {
    let (mut anchors, mut ids) = (cluster.anchors(0, key), Vec::new());
    for number in 0..count {
        let at =
            geo(f64::from(number * 37 % 170) - 85.0, f64::from(number * 71 % 360) - 180.0, 0.0);
        let created = anchors.create_anchor(v1::CreateAnchorRequest::from(at)).await.unwrap();
        let id = created.into_inner().anchor.unwrap().id;
        let map =
            v1::FeatureMap { format: "mine".to_owned(), content: content(number, bytes).into() };
        let set = v1::SetFeatureMapRequest {
            id: id.clone(),
            feature_map: Some(map),
            ..Default::default()
        };
        anchors.set_feature_map(set).await.unwrap();
        ids.push(id);
    }
    ids
}

async fn delete(cluster: &Cluster, key: &str, ids: &[String]) {
    let delete = v1::BatchDeleteAnchorsRequest::from(ids.to_vec());
    cluster.anchors(0, key).batch_delete_anchors(delete).await.unwrap();
}

async fn assert_readable(cluster: &Cluster, node: usize, key: &str, ids: &[String]) {
    for (number, id) in (0..).zip(ids) {
        let get = v1::GetFeatureMapRequest::from(id.as_str());
        let map = cluster.anchors(node, key).get_feature_map(get).await.unwrap().into_inner();
        assert!(map.feature_map.unwrap().content == content(number, MAP_BYTES), "map {number}");
    }
}

fn paths(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// A node's map files. One that is written again has another inode or time.
fn map_files(cluster: &Cluster, node: usize) -> BTreeMap<PathBuf, (u64, i64)> {
    let files = paths(&cluster.dir(node).join("maps")).into_iter();
    let stamp = |path: PathBuf| {
        let found = fs::metadata(&path).ok().filter(|_| path.extension().is_none())?;
        Some((path, (found.ino(), found.mtime_nsec())))
    };
    files.filter_map(stamp).collect()
}

async fn wait_for_files(cluster: &Cluster, node: usize, count: usize) {
    let has_them = || async { (map_files(cluster, node).len() == count).then_some(()) };
    eventually(&format!("node {node} has {count} map files"), has_them).await;
}

/// Waits until all nodes have so many maps, and only in their files.
async fn purge_logs(cluster: &Cluster, count: usize) {
    for node in 0..cluster.nodes.len() {
        let host = &core(cluster, node).host;
        eventually("the logs are applied", || async {
            let mut statuses = host.replicas().into_iter().map(|replica| replica.status());
            let has_all = host.replicas().is_empty() || map_files(cluster, node).len() == count;
            (has_all && statuses.all(|it| it.applied_index == it.last_index)).then_some(())
        })
        .await;
        for purge in LogPurge::of_all_shards(host) {
            purge.run(host).await;
        }
    }
}

async fn collect_garbage(cluster: &Cluster, node: usize) {
    MapPurge::begin(&core(cluster, node).host).await.unwrap();
}

async fn wait_for_problem(cluster: &Cluster, words: &str) {
    eventually(&format!("the status says: {words}"), || async {
        cluster.problems().await?.into_iter().find(|problem| problem.contains(words))
    })
    .await;
}

/// Waits until a node's replicas are loaded, unfenced voters of so many shards.
async fn wait_for_voters(cluster: &Cluster, node: usize, shards: usize) {
    eventually("the node votes again", || async {
        let report = core(cluster, node).report();
        let voters = report.replicas.values().filter(|it| it.votes && it.problem.is_none());
        let loaded = voters.filter(|it| it.applied_index.is_some() && it.shard.0 != 0);
        (loaded.count() == shards).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_that_starts_without_its_snapshots_says_so_and_removes_no_map() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("app", 1).await;
    let ids = store(&cluster, &key, 4, MAP_BYTES).await;
    purge_logs(&cluster, 4).await;
    cluster.stop(0).await;
    let (dir, old) = (cluster.dir(0).to_owned(), tempfile::tempdir().unwrap());
    for folders in [&["snapshots", "state"][..], &["snapshots"]] {
        folders.iter().for_each(|it| fs::rename(dir.join(it), old.path().join(it)).unwrap());
        cluster.restart(0).await;
        collect_garbage(&cluster, 0).await;
        wait_for_problem(&cluster, "its snapshot file is missing").await;
        collect_garbage(&cluster, 0).await;
        assert_eq!(map_files(&cluster, 0).len(), 4, "without {folders:?}");
        cluster.stop(0).await;
        for folder in folders {
            fs::remove_dir_all(dir.join(folder)).unwrap();
            fs::rename(old.path().join(folder), dir.join(folder)).unwrap();
        }
    }
    fs::remove_dir_all(dir.join("state")).unwrap();
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    assert_readable(&cluster, 0, &key, &ids).await;
    delete(&cluster, &key, &ids).await;
    wait_for_files(&cluster, 0, 0).await;
    cluster.stop_all().await;
}

/// One of three nodes starts without these folders, heals, and writes no map again.
async fn check_start_without(folders: &[&str]) {
    let mut cluster = Cluster::start_with(3, |config| {
        impatient(config);
        config.consensus.checkpoint_interval_ms = 100;
    })
    .await;
    let key = cluster.account("app", 6).await;
    let ids = store(&cluster, &key, 24, MAP_BYTES).await;
    purge_logs(&cluster, 24).await;
    cluster.stop(2).await;
    let before = map_files(&cluster, 2);
    folders.iter().for_each(|it| fs::remove_dir_all(cluster.dir(2).join(it)).unwrap());
    cluster.restart(2).await;
    wait_for_voters(&cluster, 2, 6).await;
    assert_readable(&cluster, 2, &key, &ids).await;
    assert_eq!(map_files(&cluster, 2), before);
    delete(&cluster, &key, &ids).await;
    wait_for_files(&cluster, 2, 0).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_lost_its_log_fetches_no_map_again() {
    check_start_without(&["log"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_lost_its_snapshots_and_its_state_fetches_no_map_again() {
    check_start_without(&["snapshots", "state"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_has_only_its_maps_left_keeps_them_until_it_is_rebuilt() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("app", 1).await;
    store(&cluster, &key, 4, MAP_BYTES).await;
    // After a split no node can create its replica again by itself.
    let first = core(&cluster, 0);
    let shard = *first.catalog().shards.keys().last().unwrap();
    eventually("the shard is split", || async {
        first.split_shard(shard, Some(1), None, &first.deadline(LIVENESS_MAX)).await.ok()
    })
    .await;
    wait_for_voters(&cluster, 2, 2).await;
    purge_logs(&cluster, 4).await;
    let scheduler = Some(admin_v1::Scheduler { paused: true, ..Default::default() });
    let pause = admin_v1::UpdateSchedulerRequest { scheduler };
    cluster.placement(0).update_scheduler(pause).await.unwrap();
    cluster.stop(2).await;
    Loss { records: false, ..Loss::ALL }.inflict(cluster.dir(2));
    // At the second start the directory has a catalog again.
    for _ in 0..2 {
        cluster.restart(2).await;
        eventually("the node has the catalog", || async {
            (core(&cluster, 2).catalog().shards.len() == 2).then_some(())
        })
        .await;
        MapRetention(&core(&cluster, 2).host).expire();
        collect_garbage(&cluster, 2).await;
        assert_eq!(map_files(&cluster, 2).len(), 4);
        cluster.stop(2).await;
    }
    Loss::ALL.inflict(cluster.dir(2));
    assert!(cluster.try_restart(2, |_| {}).await.unwrap_err().is_files_lost());
    assert_eq!(map_files(&cluster, 2).len(), 4);
    drop(first);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_yet_to_learn_which_replicas_its_log_has_lost_removes_no_map() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("app", 1).await;
    store(&cluster, &key, 1, MAP_BYTES).await;
    purge_logs(&cluster, 1).await;
    cluster.stop_all().await;
    // The map of a lost replica, and the note that a log leaves until a quorum has named its replicas.
    let named = map_files(&cluster, 2).into_keys().next().unwrap();
    let mut orphan = named.to_str().unwrap().to_owned();
    let other_digit = if orphan.pop() == Some('0') { '1' } else { '0' };
    orphan.push(other_digit);
    fs::copy(named, orphan).unwrap();
    fs::write(cluster.dir(2).join("log/doubt"), "").unwrap();
    cluster.restart(2).await;
    eventually("the node has the catalog", || async {
        (core(&cluster, 2).catalog().shards.len() == 1).then_some(())
    })
    .await;
    MapRetention(&core(&cluster, 2).host).expire();
    collect_garbage(&cluster, 2).await;
    assert_eq!(map_files(&cluster, 2).len(), 2);
    cluster.stop(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits until a former member asks about its maps"]
async fn a_returning_node_gives_back_the_last_copy_of_a_map_and_purges_the_deleted_ones() {
    let mut cluster = Cluster::start_with(3, impatient).await;
    let key = cluster.account("app", 1).await;
    let ids = store(&cluster, &key, 4, MAP_BYTES).await;
    purge_logs(&cluster, 4).await;
    cluster.stop(2).await;
    cluster.add(2).await;
    wait_for_voters(&cluster, 3, 1).await;
    cluster.wait_healthy().await;
    delete(&cluster, &key, &ids[3..]).await;
    for node in [0, 1, 3] {
        let mut files = map_files(&cluster, node).into_keys();
        let first = files.find(|it| fs::read(it).is_ok_and(|it| it == content(0, MAP_BYTES)));
        fs::write(first.unwrap(), "damaged").unwrap();
    }

    cluster.try_restart(2, |config| config.disk.purge_interval_s = 2).await.unwrap();
    let former = core(&cluster, 2);
    let is_kept = || async { (0 < MapRetention(&former.host).kept().bytes()).then_some(()) };
    eventually("the replica is removed, and its files are kept", is_kept).await;
    let now_ms = former.clock.wall().0;
    let has_purged = || async { (now_ms < purged_before_ms(cluster.dir(2))).then_some(()) };
    eventually("a purge has ended", has_purged).await;
    assert_eq!(map_files(&cluster, 2).len(), 3);
    assert_readable(&cluster, 0, &key, &ids[..3]).await;

    let account = former.catalog().accounts.keys().next().unwrap().0;
    let request = admin_v1::DeleteAccountRequest { account, ..Default::default() };
    cluster.accounts(0).delete_account(request).await.unwrap();
    wait_for_files(&cluster, 2, 0).await;
    drop(former);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for the check of the data directory"]
async fn files_that_are_removed_under_a_node_are_a_problem_until_they_are_back() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("app", 2).await;
    let ids = store(&cluster, &key, 4, MAP_BYTES).await;
    purge_logs(&cluster, 4).await;
    // The maps can come back only once this node answers.
    let frozen = cluster.freeze(2).await;
    for node in 0..2 {
        let dir = cluster.dir(node);
        let small = ["identity", "instance", "format", "peers", "LOCK"].map(|it| dir.join(it));
        let files = [paths(&dir.join("maps")), paths(&dir.join("snapshots")), small.to_vec()];
        files.concat().iter().for_each(|path| fs::remove_file(path).unwrap());
    }
    let has_damage = |node: usize, words: &'static str| {
        let damage = core(&cluster, node).report().damage;
        async move { damage.into_iter().find(|it| it.contains(words)) }
    };
    eventually("the snapshots are missed", || has_damage(0, "has removed the snapshot")).await;
    eventually("the maps are missed", || has_damage(1, "has yet to fetch 4")).await;
    wait_for_problem(&cluster, "has damaged data").await;
    drop(frozen);
    cluster.wait_healthy().await;

    cluster.stop_all().await;
    for node in 0..2 {
        assert_eq!(map_files(&cluster, node).len(), 4);
        // Now the snapshots are needed.
        fs::remove_dir_all(cluster.dir(node).join("state")).unwrap();
        cluster.try_restart(node, |config| config.bootstrap = None).await.unwrap();
    }
    let get = || v1::GetAnchorRequest { id: ids[0].clone(), read: None };
    eventually("two nodes serve", || async {
        cluster.anchors(0, &key).get_anchor(get()).await.ok()
    })
    .await;
    assert_readable(&cluster, 0, &key, &ids).await;
    cluster.stop_all().await;
}

/// The last node's disk holds about 100 maps of 0.8 MB beside its log.
fn small_third_disk(config: &mut NodeConfig) {
    impatient(config);
    config.consensus.snapshot_log_bytes = 4 << 20;
    let disk = &mut config.disk;
    (disk.almost_full_bytes, disk.full_bytes, disk.ballast_bytes) = (16 << 20, 8 << 20, 0);
    disk.bytes_max = (config.zone == "zone-2").then_some(140 << 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills a disk"]
async fn a_full_follower_recovers_once_enough_anchors_are_deleted() {
    let mut cluster = Cluster::start_with(3, small_third_disk).await;
    let key = cluster.account("app", 3).await;
    let ids = store(&cluster, &key, 240, 800_000).await;
    let health = || core(&cluster, 2).host.fitness_report();
    // Its log may give a segment back, but the disk counts as full until it is normal.
    let is_full = || health().troubles.contains(&Trouble::DiskFull);
    eventually("the disk is full", || async { is_full().then_some(()) }).await;
    delete(&cluster, &key, &ids[..100]).await;
    delete(&cluster, &key, &ids[100..200]).await;
    cluster.wait_healthy().await;
    wait_for_files(&cluster, 2, 40).await;
    // The node looks at its disk only now and then.
    let has_room = || health().disk == DiskState::Normal;
    eventually("the disk has room", || async { has_room().then_some(()) }).await;
    cluster.stop_all().await;
}
