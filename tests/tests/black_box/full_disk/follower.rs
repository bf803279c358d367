//! A follower whose disk is really full recovers by itself once enough anchors are deleted.

use std::collections::BTreeMap;

use anchorhold_proto::{admin_v1, v1};
use anchorhold_tests::cluster::{TestAccount, TestCluster};
use anchorhold_tests::rpc::{geo_anchor, request_id};
use anchorhold_tests::small_disks::SmallDisks;
use anchorhold_tests::wait::until;

use super::{fat_anchor, wait_for_disks};

/// The ballast lifts a disk from full to almost full, as by default. The log has room for more than the ballast.
const SETTINGS: &str = "[disk]\nalmost_full_bytes = 25165824\nfull_bytes = 3145728\n\
                        ballast_bytes = 4194304\n\
                        [consensus]\ncheckpoint_interval_ms = 200\nsnapshot_log_bytes = 4194304\n\
                        [placement]\nsteady_ms = 1000\nsplit_bytes = 1073741824\n";
const DISK_MEBIBYTES: u32 = 768;
/// Maps that the follower has before its disk fills. Their space must hold the log's next segment, which can
/// take 64 MiB, the 30 MiB of a normal disk, and the later maps.
const EARLY_MAPS: u32 = 150;
/// What another program then leaves of the follower's disk.
const FOLLOWER_BYTES: u64 = 32 << 20;
const FOLLOWER: usize = 2;
const MAP_BYTES: usize = 800_000;
/// Maps that come after the disk is full, and stay. They outweigh the ballast and the free space.
const LATER_MAPS: u32 = 12;
/// Batches of 100 anchors of 4 kB in each of three shards.
const PLAIN_BATCHES: u32 = 50;

/// Stores an anchor with a map of its own, and returns its id.
async fn store(cluster: &TestCluster, account: &TestAccount, number: u32) -> String {
    let (rpc, request) = (cluster.account_rpc(0, account), request_id());
    let created = until("an anchor", || rpc.create(geo_anchor(47.0, 8.0, 0.0), &request)).await;
    let id = created.anchor.expect("the anchor").id;
    let content = number.to_le_bytes().repeat(MAP_BYTES / 4).into();
    let set = v1::SetFeatureMapRequest {
        id: id.clone(),
        feature_map: Some(v1::FeatureMap { format: "mine".to_owned(), content }),
        request_id: request_id(),
        ..Default::default()
    };
    until("a map", || async { rpc.anchors().set_feature_map(rpc.request(set.clone())).await })
        .await;
    id
}

async fn follower(cluster: &TestCluster) -> admin_v1::Node {
    let admin = cluster.admin(0);
    let list = || async { admin.clusters().list_nodes(admin.request(Default::default())).await };
    let mut nodes = until("the nodes", list).await.into_inner().nodes.into_iter();
    nodes.find(|node| node.zone == "c").expect("the follower")
}

/// The ids of a node's replicas, by shard.
async fn replica_ids(cluster: &TestCluster, node_id: u64) -> BTreeMap<u64, u64> {
    let admin = cluster.admin(0);
    let list = || async { admin.clusters().list_shards(admin.request(Default::default())).await };
    let shards = until("the shards", list).await.into_inner().shards.into_iter();
    let own = shards.filter_map(|shard| {
        Some((shard.shard_id, shard.replicas.iter().find(|it| it.node_id == node_id)?.replica_id))
    });
    own.collect()
}

/// Waits until all replicas of an account have applied the same entries.
async fn wait_for_followers(cluster: &TestCluster, account: &TestAccount) {
    let admin = cluster.admin(0);
    let list = admin_v1::ListShardsRequest { account: account.number, ..Default::default() };
    until("equal replicas", || async {
        let listed = admin.clusters().list_shards(admin.request(list.clone())).await;
        let shards = listed.map_err(|status| status.to_string())?.into_inner().shards;
        let applied = Vec::from_iter(shards[0].replicas.iter().map(|it| it.applied_index));
        if applied == [applied[0]; 3] { Ok(()) } else { Err(format!("{applied:?}")) }
    })
    .await;
}

async fn pause_scheduler(cluster: &TestCluster, paused: bool) {
    let (admin, scheduler) =
        (cluster.admin(0), Some(admin_v1::Scheduler { paused, ..Default::default() }));
    let update = admin_v1::UpdateSchedulerRequest { scheduler };
    let send = || async { admin.placements().update_scheduler(admin.request(update)).await };
    until("the scheduler's settings", send).await;
}

async fn check_recovery(releases_ballast: bool) {
    let disks = SmallDisks::mount(DISK_MEBIBYTES).await.unwrap();
    let cluster = TestCluster::start_on_small_disks(&disks, SETTINGS).await.unwrap();
    let (large, twins) = (cluster.account(1).await.unwrap(), cluster.account(1).await.unwrap());
    // The second shard's replica frees nothing: the first shard has its map too.
    let twin = store(&cluster, &twins, 0).await;
    store(&cluster, &large, 0).await;
    let mut old = Vec::new();
    for number in 1..=EARLY_MAPS {
        old.push(store(&cluster, &large, number).await);
    }
    wait_for_followers(&cluster, &large).await;
    disks.fill(FOLLOWER, FOLLOWER_BYTES).unwrap();
    for number in EARLY_MAPS + 1.. {
        old.push(store(&cluster, &large, number).await);
        // The disk may still have some free space, but not enough for the log's next segment.
        if follower(&cluster).await.troubles().any(|it| it == admin_v1::NodeTrouble::DiskFull) {
            break;
        }
    }
    for number in 0..LATER_MAPS {
        store(&cluster, &large, u32::MAX - number).await;
    }
    let node_id = follower(&cluster).await.node_id;
    let (before, processes) =
        (replica_ids(&cluster, node_id).await, cluster.process_ids().unwrap());
    // Not a byte is left, so no write succeeds that needs one.
    disks.fill(FOLLOWER, 0).unwrap();
    if releases_ballast {
        let admin = cluster.admin(0);
        let request = admin.request(admin_v1::ReleaseBallastRequest { node_id });
        let released = admin.clusters().release_ballast(request).await.unwrap().into_inner();
        assert_eq!(released.bytes_released, 4 << 20);
    }

    let doomed = [(&twins, &twin)].into_iter().chain(old.iter().map(|id| (&large, id)));
    for (account, id) in doomed {
        let (rpc, request) = (cluster.account_rpc(0, account), request_id());
        until("a delete", || rpc.delete(id, "", &request)).await;
    }
    wait_for_disks(&cluster, admin_v1::DiskState::Normal).await;
    cluster.wait_healthy().await;
    let after = replica_ids(&cluster, node_id).await;
    let replaced = before.iter().filter(|(shard, id)| after[shard] != **id);
    assert_eq!(replaced.count(), 1, "{before:?} became {after:?}");
    assert_eq!(cluster.process_ids().unwrap(), processes);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and user namespaces"]
async fn a_follower_without_a_free_byte_recovers_after_deletes() {
    check_recovery(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and user namespaces"]
async fn a_full_follower_whose_ballast_is_released_recovers_after_deletes() {
    check_recovery(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and user namespaces"]
async fn a_follower_full_of_anchors_without_maps_gets_its_replicas_back_after_deletes() {
    let compaction =
        "[disk]\nrenew_bytes_min = 13421772\nrenew_interval_s = 10\nrenew_factor = 4\n";
    let disks = SmallDisks::mount(DISK_MEBIBYTES).await.unwrap();
    // As by default, a disk that has become normal has room for the compaction: 15 MiB and 1.4 times the rows.
    let settings = SETTINGS.replace("[disk]\n", compaction).replace("25165824", "31457280");
    let cluster = TestCluster::start_on_small_disks(&disks, &settings).await.unwrap();
    let mut doomed = Vec::new();
    for _ in 0..3 {
        let account = cluster.account(1).await.unwrap();
        let rpc = cluster.account_rpc(0, &account);
        for batch in 0..PLAIN_BATCHES {
            let ids = super::store(&rpc, (0..100).map(fat_anchor).collect()).await.unwrap();
            if batch % 4 != 0 {
                doomed.push((cluster.account_rpc(0, &account), ids));
            }
        }
        wait_for_followers(&cluster, &account).await;
    }
    let node_id = follower(&cluster).await.node_id;
    let (before, processes) =
        (replica_ids(&cluster, node_id).await, cluster.process_ids().unwrap());
    pause_scheduler(&cluster, true).await;
    // The other program also takes what the log gives back, so the follower misses the deletes.
    until("a full disk", || async {
        disks.fill(FOLLOWER, 0).unwrap();
        let disk = follower(&cluster).await.disk();
        if disk == admin_v1::DiskState::Full { Ok(()) } else { Err(disk) }
    })
    .await;
    for (rpc, ids) in doomed {
        disks.fill(FOLLOWER, 0).unwrap();
        let delete = |id| v1::BatchDeleteAnchorsItem { id, ..Default::default() };
        let items = ids.into_iter().map(delete).collect();
        let batch = v1::BatchDeleteAnchorsRequest { items, request_id: request_id() };
        let send =
            || async { rpc.anchors().batch_delete_anchors(rpc.request(batch.clone())).await };
        until("the deletes", send).await;
    }
    pause_scheduler(&cluster, false).await;
    until("a replica is given up", || async {
        let now = replica_ids(&cluster, node_id).await;
        if now == before { Err(format!("{now:?}")) } else { Ok(()) }
    })
    .await;
    // The disk then counts as normal, but has no room for that replica until the state is compacted.
    wait_for_disks(&cluster, admin_v1::DiskState::Normal).await;
    cluster.wait_healthy().await;
    assert_eq!(replica_ids(&cluster, node_id).await.len(), before.len());
    assert_eq!(cluster.process_ids().unwrap(), processes);
}
