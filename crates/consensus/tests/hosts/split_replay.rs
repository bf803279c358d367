//! A split's child without a snapshot file outlasts a crash, although no leader has its parent replay the split.

use std::sync::Arc;

use anchorhold_consensus::{MemberChange, Replica};
use anchorhold_model::{RequestId, ShardId};
use anchorhold_storage::{LogStore as _, LogWrite, MemoryState};

use crate::members::change;
use crate::merge::{freeze, group, merge, neighbours, purge_past, take};
use crate::split::{
    assert_all_there, busy, load, make_files, settle, split, still, whole_of, write,
    write_until_purged,
};
use crate::support::{TestCluster, anchor, eventually};

async fn opened(cluster: &TestCluster, number: usize, shard: ShardId) -> Arc<Replica> {
    eventually("the replica is open", || cluster.nodes[number].host().replica(shard)).await
}

/// A power cut takes at least the split from the state, and a torn file takes all of it.
async fn lose_state(cluster: &mut TestCluster, number: usize) {
    cluster.nodes[number].crash(true).await;
    cluster.nodes[number].disk.state = Arc::new(MemoryState::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_child_of_a_removed_parent_keeps_the_writes_that_only_it_has() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let parent = cluster.create_account("removed", Vec::new()).await[0];
    let mut ids = load(&cluster, 0, 60).await;
    let child = split(&cluster, parent, 1).await;
    let lost = cluster.leader_of(parent).await;
    let (victim, behind) = ((lost + 1) % 3, (lost + 2) % 3);
    let keys = opened(&cluster, victim, child).await.state().descriptor.range;
    opened(&cluster, behind, child).await;
    let node = cluster.nodes[victim].identity.node_id;
    change(&cluster, parent, &MemberChange::ChangeVoters { add: Vec::new(), remove: vec![node] })
        .await;
    change(&cluster, parent, &MemberChange::RemoveLearner { node }).await;
    eventually("the victim's catalog shows the removal", || {
        let catalog = cluster.nodes[victim].host().catalog().borrow().clone();
        catalog.shards[&parent].replica_on(node).is_none().then_some(())
    })
    .await;

    cluster.nodes[behind].crash(false).await;
    ids.retain(|id| keys.contains_id(*id));
    let before = ids.len();
    for item in (100..160).filter(|item| keys.contains_id(anchor(*item).id)) {
        ids.push(write(&cluster, item).await);
    }
    assert!(0 < before && before < ids.len());
    cluster.nodes[lost].crash(true).await;
    lose_state(&mut cluster, victim).await;
    cluster.restart(victim).await;
    cluster.restart(behind).await;

    for number in [victim, behind] {
        let replica = opened(&cluster, number, child).await;
        let has_all = || ids.iter().all(|id| replica.anchor(*id).unwrap().is_some()).then_some(());
        eventually("the child has every acknowledged write", has_all).await;
    }
    assert!(cluster.nodes[victim].host().broken_replicas().is_empty());
    make_files(&cluster, child).await;
    let is_gone = || cluster.nodes[victim].host().replica(parent).is_none().then_some(());
    eventually("the parent goes once its child has a file", is_gone).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_that_is_sent_a_snapshot_replays_its_split_first() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let parent = cluster.create_account("behind", Vec::new()).await[0];
    let whole = whole_of(&cluster, parent);
    let mut ids = load(&cluster, 0, 60).await;
    let child = split(&cluster, parent, 1).await;
    opened(&cluster, 0, child).await;
    lose_state(&mut cluster, 0).await;
    cluster.config = busy();
    for number in 1..3 {
        cluster.nodes[number].crash(false).await;
        cluster.restart(number).await;
    }
    ids.extend(write_until_purged(&cluster, 0, [parent, child]).await);
    cluster.restart(0).await;
    settle(&cluster, whole).await;
    assert_all_there(&cluster, &ids).await;
    assert!(cluster.nodes[0].host().broken_replicas().is_empty());
}

/// The merge's source has a file, and waits for the first of the two splits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_alone_replays_a_split_and_a_merge_to_reach_the_next_split() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "alone").await;
    make_files(&cluster, source).await;
    merge(&cluster, target, source, 1).await;
    ids.extend(load(&cluster, 500, 40).await);
    let child = split(&cluster, target, 2).await;
    settle(&cluster, whole).await;
    let anchors = opened(&cluster, 0, child).await.state().anchors;
    for number in 0..3 {
        lose_state(&mut cluster, number).await;
    }
    cluster.restart(0).await;
    assert!(0 < anchors && opened(&cluster, 0, child).await.state().anchors == anchors);
    for number in 1..3 {
        cluster.restart(number).await;
    }
    assert_eq!(settle(&cluster, whole).await.len(), 2);
    assert_all_there(&cluster, &ids).await;
}

async fn a_snapshot_ends_a_merged_parent(target_has_file: bool) {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "merged").await;
    make_files(&cluster, source).await;
    if target_has_file {
        make_files(&cluster, target).await;
    }
    let child = split(&cluster, source, 2).await;
    opened(&cluster, 0, child).await;
    let absorb = freeze(&cluster, target, source, RequestId(1)).await;
    lose_state(&mut cluster, 0).await;
    take(&cluster, target, &absorb).await.unwrap();
    cluster.config = busy();
    for number in 1..3 {
        cluster.nodes[number].crash(false).await;
        cluster.restart(number).await;
    }
    let last = cluster.nodes[0].disk.log.group(group(target)).unwrap().last.unwrap();
    ids.extend(purge_past(&cluster, target, last.index).await);
    cluster.restart(0).await;
    assert_eq!(settle(&cluster, whole).await.len(), 2);
    assert_all_there(&cluster, &ids).await;
    assert!(cluster.nodes[0].host().broken_replicas().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merged_parent_replays_its_split_before_the_targets_snapshot_ends_it() {
    a_snapshot_ends_a_merged_parent(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merged_parent_that_waits_for_its_own_parent_replays_its_split_too() {
    a_snapshot_ends_a_merged_parent(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a replica that must not come"]
async fn a_parent_that_has_lost_a_merges_source_stops_replaying_and_says_that_it_is_lost() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, _, _) = neighbours(&cluster, "lost").await;
    make_files(&cluster, source).await;
    make_files(&cluster, target).await;
    merge(&cluster, target, source, 1).await;
    let child = split(&cluster, target, 2).await;
    opened(&cluster, 0, child).await;
    lose_state(&mut cluster, 0).await;
    let disk = &cluster.nodes[0].disk;
    disk.snapshots().remove_group(group(source)).unwrap();
    disk.log.submit(LogWrite::Drop { group: group(source) }, Box::new(|result| result.unwrap()));
    cluster.restart(0).await;
    let lost = || cluster.nodes[0].host().replica(target).filter(|it| it.status().is_lost);
    eventually("the replica says that it is lost", lost).await;
}
