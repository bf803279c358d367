//! A replica that is removed from a disk without a free byte frees its files, and no others.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anchorhold_consensus::{FullDisk, MapPurge, MapRepair, MemberChange, inspect};
use anchorhold_model::{KeyRange, ReplicaId, ShardId, Write};
use anchorhold_storage::fs::FileSystem as _;
use anchorhold_storage::{DiskState, GroupId, MemoryState, StateError, StateLayer, StateStore};
use anchorhold_testing::wait::until;

use super::{
    MAP_BYTES, MAPS, assert_readable, config, delete, file_count, fill, id, map, path, propose,
    store, wait_for_files,
};
use crate::members::change;
use crate::support::{DurableDisk, TestCluster, TestNode, anchor, eventually};

/// Lets every write to a file fail that needs space, also after files were removed.
fn fill_disk(node: &TestNode) {
    node.disk.files().fill_at(0);
    node.host().set_disk_state(DiskState::Full, 0);
}

/// Removes a node's replica from a shard.
async fn remove(cluster: &TestCluster, shard: ShardId, number: usize) {
    let node = cluster.nodes[number].identity.node_id;
    if cluster.leader_of(shard).await == number {
        let other = cluster.nodes[(number + 1) % 3].identity.node_id;
        change(cluster, shard, &MemberChange::TransferLeader { node: other }).await;
    }
    change(cluster, shard, &MemberChange::ChangeVoters { add: vec![], remove: vec![node] }).await;
    change(cluster, shard, &MemberChange::RemoveLearner { node }).await;
}

/// Waits until the removal of a replica would free so many maps.
async fn wait_for_freeable(node: &TestNode, shard: ShardId, maps: u64) {
    until("the freeable bytes are known", || async {
        let bytes = FullDisk(node.host()).freeable_bytes()[&shard];
        if 0 < bytes && bytes / MAP_BYTES as u64 == maps { Ok(()) } else { Err(bytes) }
    })
    .await;
}

fn named_files(node: &TestNode) -> usize {
    inspect::map_files(&*node.disk.state, KeyRange::FULL).unwrap().len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_replica_frees_its_files_without_space_and_its_rows_go_after_a_power_cut() {
    let mut cluster = TestCluster::start_with(3, config()).await;
    let shard = fill(&cluster).await;
    cluster.nodes[2].disk.state.checkpoint().unwrap();
    cluster.nodes[2].disk.state.set_full(true);
    fill_disk(&cluster.nodes[2]);
    wait_for_freeable(&cluster.nodes[2], shard, MAPS.into()).await;
    remove(&cluster, shard, 2).await;
    wait_for_files(&cluster.nodes[2], 0).await;
    let groups = cluster.nodes[2].running.as_ref().unwrap().snapshots.groups();
    assert!(!groups.contains(&GroupId { shard: shard.0, incarnation: 1 }));

    cluster.nodes[2].crash(true).await;
    cluster.restart(2).await;
    let node = &cluster.nodes[2];
    MapPurge::begin(node.host()).await.unwrap();
    assert_eq!(named_files(node), usize::from(MAPS));
    // The scrub finds no damage in those rows.
    MapRepair(node.host()).verify(id(0)).unwrap();
    assert!(node.host().replica(shard).is_none() && MapRepair(node.host()).damaged().is_empty());

    node.disk.files().set_space(None);
    node.disk.state.set_full(false);
    eventually("the rows are cleared", || (named_files(node) == 0).then_some(())).await;
    let (node_id, replica_id) = (node.identity.node_id, ReplicaId(1 << 48 | 16));
    change(&cluster, shard, &MemberChange::AddLearner { node: node_id, replica_id }).await;
    assert_readable(node, 0..MAPS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_replica_is_removed_without_space() {
    let mut cluster = TestCluster::start_with(3, config()).await;
    let shard = fill(&cluster).await;
    cluster.nodes[2].disk.state.checkpoint().unwrap();
    cluster.nodes[2].crash(false).await;
    let group = GroupId { shard: shard.0, incarnation: 1 };
    cluster.nodes[2].disk.snapshots().remove_group(group).unwrap();
    cluster.restart(2).await;
    let node = &cluster.nodes[2];
    eventually("the replica is broken", || node.host().broken_replicas().pop()).await;
    node.disk.state.set_full(true);
    fill_disk(node);
    remove(&cluster, shard, 2).await;
    wait_for_files(node, 0).await;
    assert!(node.host().broken_replicas().is_empty());
}

/// A state that takes commits, and has no room for a checkpoint when told so.
#[derive(Default)]
pub(crate) struct CrampedState {
    state: MemoryState,
    pub(crate) lacks_room: AtomicBool,
}

impl StateLayer for CrampedState {
    fn inner(&self) -> &dyn StateStore {
        &self.state
    }

    fn checkpoint_through(&self) -> Result<(), StateError> {
        match self.lacks_room.load(Ordering::SeqCst) {
            true => Err(StateError::NoSpace),
            false => self.state.checkpoint(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_another_replica_needs_now_or_after_a_power_cut_is_not_freeable_and_stays() {
    let states = [(); 3].map(|()| Arc::new(CrampedState::default()));
    let left = RefCell::new(states.iter().cloned());
    let disk = || {
        let state = left.borrow_mut().next()?;
        Some(DurableDisk { other_state: Some(state), ..DurableDisk::new() })
    };
    let cluster = TestCluster::start_on(3, config(), disk).await;
    let mut items = [0, 1, 2, 3, 4];
    items.sort_by_key(|item| id(*item));
    let [alone, shared, was_shared, twin, deleted_twin] = items;
    let shards = cluster.create_account("maps", vec![id(twin).key()]).await;
    for item in [alone, shared, was_shared] {
        store(&cluster, item).await;
    }
    for (item, like) in [(twin, shared), (deleted_twin, was_shared)] {
        let create = Write::Create(Box::new(anchor(100 * u64::from(item))));
        let set = Write::SetFeatureMap { id: id(item), map: Some(map(like)), if_version: None };
        propose(&cluster, item, 1, &[create, set]).await;
    }
    let (node, state) = (&cluster.nodes[2], &states[2]);
    let rows = || inspect::map_files(&state.state, KeyRange::FULL).unwrap().len();
    eventually("all maps are applied", || (rows() == 5).then_some(())).await;
    state.lacks_room.store(true, Ordering::SeqCst);
    state.state.checkpoint().unwrap();
    delete(&cluster, deleted_twin).await;
    eventually("the delete is applied", || (rows() == 4).then_some(())).await;

    fill_disk(node);
    wait_for_freeable(node, shards[0], 1).await;
    wait_for_freeable(node, shards[1], 0).await;
    remove(&cluster, shards[0], 2).await;
    wait_for_freeable(node, shards[1], 2).await;
    let has_file = |item| node.disk.files().open(&path(item)).is_ok();
    assert_eq!([alone, shared, was_shared].map(has_file), [false, true, true]);
    assert_eq!(file_count(node), 2);
}
