//! Learners miss a split, and get the parent's snapshot long before the child's.

use anchorhold_consensus::{MapPurge, MapRetention, StaleCopies};
use anchorhold_model::FeatureMap;
use anchorhold_storage::fs::FileSystem as _;

use super::*;
use crate::split::{busy, split_at};

/// The anchor with a map, which the split gives to the child.
const MAPPED: u64 = 19 * 83;

fn map() -> FeatureMap {
    FeatureMap::new("test".to_owned(), &[7; 20_000])
}

fn stale_copies(cluster: &TestCluster, number: usize) -> usize {
    StaleCopies(cluster.nodes[number].host()).list().len()
}

async fn wait_for_stale_copies(cluster: &TestCluster, at: &[usize], count: usize) {
    let has_them = || at.iter().all(|number| stale_copies(cluster, *number) == count).then_some(());
    eventually("the nodes have so many stale copies", has_them).await;
}

async fn store_map(cluster: &TestCluster, id: AnchorId) {
    let replica = eventually("the shard is led", || owner(cluster, id)).await;
    let operation = OperationId { request_id: RequestId(1 << 64), item: 0 };
    let write = Write::SetFeatureMap { id, map: Some(map()), if_version: None };
    let command = Command { operation, epoch: replica.state().descriptor.epoch, write };
    replica.propose(vec![command], PATIENCE).await.unwrap();
}

/// What the learners have missed.
struct Missed {
    parent: ShardId,
    child: ShardId,
    /// The anchors that the best learner had.
    kept: Vec<AnchorId>,
}

/// Splits a shard while its learners are cut off, and purges the split from its log. The last learner
/// has more of the child's anchors than the others. The child gets no learners.
async fn miss_split(cluster: &mut TestCluster, learners: &[usize]) -> Missed {
    let parent = account(cluster, Vec::new(), learners).await[0];
    let mapped = write(cluster, MAPPED).await;
    store_map(cluster, mapped).await;
    let mut kept = load(cluster, 0..20, learners).await;
    let (best, others) = learners.split_last().unwrap();
    others.iter().for_each(|number| cut_from_north(cluster, *number));
    kept.extend(load(cluster, 20..30, &[*best]).await);
    cut_from_north(cluster, *best);
    let child = split_at(cluster, parent, 1, Some(mapped.key())).await;
    for number in learners {
        change(cluster, child, &MemberChange::RemoveLearner { node: node(cluster, *number) }).await;
    }
    let status = |number: usize| cluster.nodes[number].host().replica(parent).unwrap().status();
    let split_index = status(cluster.leader_of(parent).await).applied_index.unwrap();
    let group = GroupId { shard: parent.0, incarnation: 1 };
    let is_purged = |number: &usize| {
        let purged = cluster.nodes[*number].disk.log.group(group).unwrap().purged;
        purged.is_some_and(|at| split_index <= at.index)
    };
    let mut items = (3_400..).filter(|item| anchor(*item).id < mapped);
    while !NORTH.iter().all(is_purged) {
        write(cluster, items.next().unwrap()).await;
    }
    // A cut connection would deliver the split when it is restored.
    for number in learners {
        cluster.nodes[*number].crash(false).await;
        cluster.restart(*number).await;
    }
    Missed { parent, child, kept }
}

/// Lets these learners load the parent's snapshot. The other nodes of south stay cut off.
async fn shrink(cluster: &TestCluster, parent: ShardId, at: &[usize]) {
    for (north, south) in NORTH.iter().flat_map(|north| at.iter().map(move |it| (north, it))) {
        let (north, south) = (&cluster.nodes[*north].address, &cluster.nodes[*south].address);
        cluster.wires.restore(north, south);
        cluster.wires.restore(south, north);
    }
    let has_shrunk = |number: &usize| {
        cluster.nodes[*number].host().replica(parent).unwrap().state().descriptor.range != whole()
    };
    eventually("the learners have loaded the snapshot", || at.iter().all(has_shrunk).then_some(()))
        .await;
}

async fn assert_kept(cluster: &TestCluster, kept: &[AnchorId]) {
    for id in kept {
        let replica = eventually("the anchor's shard is led", || owner(cluster, *id)).await;
        assert!(replica.anchor(*id).unwrap().is_some(), "{id:?} is lost");
    }
    let mapped = anchor(MAPPED).id;
    let found = owner(cluster, mapped).unwrap().anchor_with_map(mapped).unwrap();
    assert_eq!(found.unwrap().1, Some(map()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_keeps_the_anchors_of_a_split_that_the_copy_has_missed() {
    let mut cluster = paired_with(&[], busy()).await;
    let Missed { parent, child, kept } = miss_split(&mut cluster, &SOUTH).await;
    // Node 5 has the most of the child's anchors, and hears of the split only in the failover.
    shrink(&cluster, parent, &[3, 4]).await;
    lose_north(&mut cluster).await;
    let shards = fail_over(&cluster, 3).await;
    assert_kept(&cluster, &kept).await;
    assert!(cluster.nodes[3].host().catalog().borrow().removed_shards.contains(&child));
    let restored = &shards[1];
    assert_eq!(restored.voters().map(|it| it.node_id).collect::<Vec<_>>(), [node(&cluster, 5)]);
    let state = cluster.nodes[5].host().replica(restored.shard_id).unwrap().state();
    let count = kept.iter().filter(|id| restored.range.contains_id(**id)).count();
    assert_eq!(state.anchors, count as u64);
    // It is a shard like any other: it takes writes and replicas, and its file and log rebuild it.
    load(&cluster, 30..40, &[5]).await;
    for number in [3, 4] {
        add_learner(&cluster, restored.shard_id, number).await;
    }
    wait_for_stale_copies(&cluster, &SOUTH, 0).await;
    let digests = settle(&cluster, whole()).await;
    cluster.nodes[5].crash(true).await;
    cluster.nodes[5].disk.state = Arc::new(MemoryState::new());
    cluster.restart(5).await;
    let rebuilt = settle(&cluster, whole()).await;
    assert_eq!(rebuilt[&restored.shard_id].digest, digests[&restored.shard_id].digest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn a_stale_copy_and_its_maps_outlast_a_power_cut_and_the_removal_of_its_replica() {
    let mut cluster = paired_with(&[], busy()).await;
    let Missed { parent, kept, .. } = miss_split(&mut cluster, &[3, 4]).await;
    // Node 4 has the most, and is removed before it hears of the split.
    change(&cluster, parent, &MemberChange::RemoveLearner { node: node(&cluster, 4) }).await;
    shrink(&cluster, parent, &[3]).await;
    cluster.wires.heal();
    let is_removed = || cluster.nodes[4].host().replica(parent).is_none().then_some(());
    eventually("node 4 has removed its replica", is_removed).await;
    cluster.nodes[4].crash(true).await;
    cluster.restart(4).await;
    let host = cluster.nodes[4].host();
    MapRetention(host).kept().release_all();
    MapPurge::begin(host).await.unwrap();
    lose_north(&mut cluster).await;
    fail_over(&cluster, 5).await;
    assert_kept(&cluster, &kept).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn a_damaged_stale_copy_is_no_copy() {
    let mut cluster = paired_with(&[], busy()).await;
    let Missed { parent, .. } = miss_split(&mut cluster, &[3]).await;
    shrink(&cluster, parent, &[3]).await;
    lose_north(&mut cluster).await;
    let disk = &cluster.nodes[3].disk;
    let group = disk.snapshots().groups().into_iter().find(|it| StaleCopies::has_group(*it));
    let file = disk.snapshots().latest(group.unwrap()).unwrap().unwrap();
    disk.files().open(&file.path).unwrap().write_at(&[0xa5; 8], file.bytes / 2).unwrap();
    let refused = cluster.nodes[4].host().fail_over(failover(), false, PATIENCE).await;
    assert_eq!(refused, Err(TakeoverError::Missing { ranges: 1 }));
    assert_eq!(stale_copies(&cluster, 3), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: replicates across regions"]
async fn a_stale_copy_that_a_child_replaces_in_part_stays_until_its_account_is_deleted() {
    let mut cluster = paired_with(&[], busy()).await;
    let Missed { parent, child, .. } = miss_split(&mut cluster, &[3]).await;
    shrink(&cluster, parent, &[3]).await;
    assert_eq!(stale_copies(&cluster, 3), 1);
    // The child arrives with half of the keys.
    split(&cluster, child, 2).await;
    add_learner(&cluster, child, 3).await;
    let copies = StaleCopies(cluster.nodes[3].host()).list();
    assert_eq!(copies.len(), 1);
    let command =
        CatalogCommand::DeleteAccount { request_id: RequestId(9), account: AccountNumber(1) };
    propose(&cluster, command).await;
    wait_for_stale_copies(&cluster, &[3], 0).await;
}
