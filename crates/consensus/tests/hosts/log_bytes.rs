//! The bounds of one shard's log in bytes: beyond the first it is snapshot and purged, at the second
//! it takes no more data until it has shrunk. That of all logs together lowers both. And the bound of the
//! entries of all logs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, ProposeError};
use anchorhold_model::{Key, Outcome, Rejection, ReplicaId, ShardId, Write};
use anchorhold_storage::{DiskState, LogConfig, LogPosition, LogStore as _};
use anchorhold_testing::wait::until;
use futures::future::join_all;

use crate::fitness::{fill_a_follower, try_write};
use crate::map_store::full_disk::CrampedState;
use crate::members::change;
use crate::support::{
    DurableDisk, HOME, PATIENCE, SMALL_LOG, TestCluster, TestNode, anchor, eventually, test_config,
};

/// The bound under test.
const BYTES_MAX: u64 = 64 << 10;
/// A property of an anchor holds at most about this many bytes.
const FILLING_BYTES: usize = 3_900;
/// So many anchors are well beyond the bound.
const ANCHORS: u64 = 2 * BYTES_MAX / FILLING_BYTES as u64;

/// What a snapshot on a disk with little room has to give back at least.
const SCARCE_BYTES: u64 = 1 << 20;

/// A shard's log is never made shorter for the number of its entries.
fn no_bounds() -> ConsensusConfig {
    ConsensusConfig {
        snapshot_entries: 1_000_000,
        snapshot_entries_kept: 1_000_000,
        snapshot_log_bytes: u64::MAX,
        shard_log_bytes_max: u64::MAX,
        checkpoint_interval_ms: 20,
        ..test_config()
    }
}

fn log_bytes(node: &TestNode, shard: ShardId) -> u64 {
    let groups = node.disk.log.groups();
    let group = groups.into_iter().find(|group| group.shard == shard.0);
    group.map_or(0, |group| node.disk.log.group_bytes(group))
}

/// Entries of all logs of a node.
fn log_entries(node: &TestNode) -> u64 {
    let end = |at: Option<LogPosition>| at.map_or(0, |at| at.index + 1);
    let groups = node.disk.log.groups();
    let logs = groups.into_iter().filter_map(|group| node.disk.log.group(group));
    logs.map(|log| end(log.last) - end(log.purged)).sum()
}

fn large(item: u64) -> Write {
    let mut anchor = anchor(item);
    anchor.properties.insert("filling".into(), "x".repeat(FILLING_BYTES));
    Write::Create(Box::new(anchor))
}

/// Tries a large write until it has an outcome; `Busy` is one.
async fn create(cluster: &TestCluster, shard: ShardId, item: u64) -> Result<(), ProposeError> {
    let tried = async {
        loop {
            match try_write(cluster, shard, u128::from(item), large(item)).await {
                Ok(Outcome::Written { .. }) => return Ok(()),
                Ok(other) => panic!("not written: {other:?}"),
                Err(error @ ProposeError::Busy { .. }) => return Err(error),
                Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown { .. }) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    tokio::time::timeout(PATIENCE, tried).await.expect("a write without an outcome")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_of_many_bytes_is_purged_on_every_node_however_few_its_entries_are() {
    let config = ConsensusConfig { snapshot_log_bytes: BYTES_MAX, ..no_bounds() };
    let cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..ANCHORS {
        create(&cluster, shard, item).await.unwrap();
    }
    for node in &cluster.nodes {
        eventually("its log is short", || (log_bytes(node, shard) < BYTES_MAX).then_some(())).await;
        let replica = node.host().replica(shard).unwrap();
        eventually("all is applied", || replica.anchor(anchor(ANCHORS - 1).id).unwrap()).await;
        for item in 0..ANCHORS {
            assert!(replica.anchor(anchor(item).id).unwrap().is_some(), "{item} went with the log");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_with_many_entries_together_shrink_however_few_each_of_them_has() {
    const ENTRIES: u64 = 100;
    let config = ConsensusConfig { node_log_entries: ENTRIES, ..no_bounds() };
    let cluster = TestCluster::start_with(1, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..2 * ENTRIES {
        cluster.write(shard, item).await;
    }
    let node = &cluster.nodes[0];
    eventually("they are short", || (log_entries(node) <= ENTRIES).then_some(())).await;
    assert_eq!(node.host().replica(shard).unwrap().state().anchors, 2 * ENTRIES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_that_have_grown_at_once_do_not_shrink_one_in_each_round() {
    /// With one snapshot between two checkpoints the last one would come after [`PATIENCE`].
    const SHARDS: u128 = 32;
    const ENTRIES: u64 = 20;
    let config = ConsensusConfig {
        snapshot_entries: ENTRIES,
        snapshot_entries_kept: 0,
        checkpoint_interval_ms: 3_000,
        ..no_bounds()
    };
    let cluster = TestCluster::start_with(1, config).await;
    let cuts = (1..SHARDS).map(|n| Key((1 << 96) + (n << 90))).collect();
    let shards = cluster.create_account("a", cuts).await;
    let (cluster, host) = (&cluster, cluster.nodes[0].host());
    let written = shards.iter().map(|shard| async move {
        for number in 0..u128::from(ENTRIES) + 5 {
            while try_write(cluster, *shard, number, Write::Tick).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    });
    join_all(written).await;
    eventually("each has a snapshot", || {
        let has_one = |shard: &ShardId| {
            let status = host.replica(*shard).unwrap().status();
            status.snapshot_index.is_some_and(|index| ENTRIES <= index)
        };
        shards.iter().all(has_one).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_with_little_room_gets_that_of_logs_back_which_are_not_large_otherwise() {
    let cluster = TestCluster::start_with(1, no_bounds()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let items = SCARCE_BYTES / FILLING_BYTES as u64 + 10;
    for item in 0..items {
        create(&cluster, shard, item).await.unwrap();
    }
    let node = &cluster.nodes[0];
    let (host, all) = (node.host(), log_bytes(node, shard));
    assert!(SCARCE_BYTES < all);
    host.set_disk_state(DiskState::AlmostFull, u64::MAX);
    stays_as_long(node, shard, "a file as large as the log that it shortens gives nothing back")
        .await;

    host.set_disk_state(DiskState::Normal, u64::MAX);
    for item in 0..items {
        let id = anchor(item).id;
        let delete = Write::Delete { id, if_version: None };
        try_write(&cluster, shard, u128::from(items + item), delete).await.unwrap();
    }
    stays_as_long(node, shard, "nothing makes it shorter while there is room").await;
    let rows = host.replica(shard).unwrap().state().bytes;
    host.set_disk_state(DiskState::AlmostFull, rows);
    stays_as_long(node, shard, "the file would fill the disk").await;
    host.set_disk_state(DiskState::AlmostFull, rows + 1);
    eventually("its log is short", || (log_bytes(node, shard) < SCARCE_BYTES).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_gets_the_room_of_entries_back_that_a_snapshot_holds() {
    let cluster = TestCluster::start_with(1, no_bounds()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..SCARCE_BYTES / FILLING_BYTES as u64 + 10 {
        create(&cluster, shard, item).await.unwrap();
    }
    let node = &cluster.nodes[0];
    let replica = node.host().replica(shard).unwrap();
    let applied = replica.status().applied_index;
    replica.renew_snapshot().await;
    let covers = |at: &u64| applied <= Some(*at);
    eventually("a snapshot holds them", || replica.status().snapshot_index.filter(covers)).await;
    stays_as_long(node, shard, "they are kept as long as there is room").await;
    assert!(SCARCE_BYTES < log_bytes(node, shard));
    // Not even a snapshot finds room now, and none is needed.
    node.host().set_disk_state(DiskState::Full, 0);
    eventually("its log is short", || (log_bytes(node, shard) < SCARCE_BYTES).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_builds_a_snapshot_only_if_it_gives_room_and_the_state_is_durable() {
    const ITEMS: u64 = SCARCE_BYTES / FILLING_BYTES as u64 + 50;
    let state = Arc::new(CrampedState::default());
    let disk = || Some(DurableDisk { other_state: Some(state.clone()), ..DurableDisk::new() });
    let cluster = TestCluster::start_on(1, no_bounds(), disk).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..ITEMS {
        create(&cluster, shard, item).await.unwrap();
    }
    let host = cluster.nodes[0].host();
    let replica = host.replica(shard).unwrap();
    let builds_none = async |why: &str| {
        host.set_disk_state(DiskState::Full, 0);
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(replica.status().snapshot_index, None, "{why}");
    };
    builds_none("a file as large as the log that it shortens gives nothing back").await;

    host.set_disk_state(DiskState::Normal, u64::MAX);
    state.lacks_room.store(true, Ordering::SeqCst);
    for item in 0..ITEMS {
        let delete = Write::Delete { id: anchor(item).id, if_version: None };
        try_write(&cluster, shard, u128::from(ITEMS + item), delete).await.unwrap();
    }
    builds_none("a start could not load a file that is ahead of the state").await;
    state.lacks_room.store(false, Ordering::SeqCst);
    eventually("it has a snapshot", || replica.status().snapshot_index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_does_not_fit_on_a_full_disk_holds_up_no_smaller_one() {
    const ITEMS: usize = 370;
    let cluster = TestCluster::start_with(1, no_bounds()).await;
    let shards = cluster.create_account("a", vec![anchor(1_000).id.key()]).await;
    // The first shard has the longer log, and keeps 800 kB of anchors.
    for (shard, kept) in shards.iter().zip([200, 0]) {
        let host = cluster.nodes[cluster.leader_of(*shard).await].host();
        let range = host.replica(*shard).unwrap().state().descriptor.range;
        let own = (0..).filter(|item| range.contains_id(anchor(*item).id));
        let items = Vec::from_iter(own.take(ITEMS + kept));
        for item in &items {
            create(&cluster, *shard, *item).await.unwrap();
        }
        for item in &items[kept..] {
            let delete = Write::Delete { id: anchor(*item).id, if_version: None };
            try_write(&cluster, *shard, (1 << 64) + u128::from(*item), delete).await.unwrap();
        }
    }
    let node = &cluster.nodes[0];
    assert!(SCARCE_BYTES < log_bytes(node, shards[1]));
    node.disk.files().set_space(Some(300 << 10));
    node.host().set_disk_state(DiskState::Full, 0);
    let is_short = || (log_bytes(node, shards[1]) < SCARCE_BYTES).then_some(());
    eventually("the second log is short", is_short).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_outlasts_a_first_snapshot_that_finds_no_space() {
    let cluster = TestCluster::start_with(1, no_bounds()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 0).await;
    let node = &cluster.nodes[0];
    let replica = node.host().replica(shard).unwrap();
    node.disk.files().set_space(Some(0));
    replica.renew_snapshot().await;
    stays_as_long(node, shard, "no file holds its entries").await;
    assert_eq!(replica.status().snapshot_index, None);

    node.disk.files().set_space(None);
    cluster.write(shard, 1).await;
    until("it has a snapshot", || async {
        // Raft ignores this while the first attempt has not ended.
        replica.renew_snapshot().await;
        replica.status().snapshot_index.ok_or("none")
    })
    .await;
}

/// A full disk makes commits wait, and snapshots are what makes room on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_whose_commit_waits_keeps_no_other_one_from_its_snapshot() {
    let config = ConsensusConfig { snapshot_entries: 20, ..no_bounds() };
    let cluster = TestCluster::start_with(1, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let waiting = cluster.create_account("b", Vec::new()).await[0];
    let node = &cluster.nodes[0];
    let (replica, hold) = (node.host().replica(shard).unwrap(), &node.disk.hold);
    hold.arm(waiting);
    let delete = Write::Delete { id: anchor(0).id, if_version: None };
    let held_up = try_write(&cluster, waiting, 1, delete);
    let others = async {
        eventually("it is held up", || hold.is_holding().then_some(())).await;
        let before = replica.status().applied_index;
        for item in 0..20 {
            cluster.write(shard, item).await;
        }
        let is_new = |at: &u64| before < Some(*at);
        eventually("there is a snapshot", || replica.status().snapshot_index.filter(is_new)).await;
        hold.release();
    };
    drop(tokio::join!(held_up, others));
}

/// Checks that a shard's log is no shorter some rounds of upkeep later.
async fn stays_as_long(node: &TestNode, shard: ShardId, why: &str) {
    let before = log_bytes(node, shard);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(before <= log_bytes(node, shard), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_at_its_bound_takes_no_data_and_shrinks_without_further_entries() {
    const FULL_BYTES: u64 = 4 << 10;
    let config = ConsensusConfig { shard_log_bytes_max: FULL_BYTES, ..no_bounds() };
    let cluster = TestCluster::start_with(1, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let node = &cluster.nodes[0];
    let delete = async |number: u128| {
        let delete = Write::Delete { id: anchor(1_000_000).id, if_version: None };
        let outcome = try_write(&cluster, shard, 10_000 + number, delete).await.unwrap();
        assert!(matches!(outcome, Outcome::Rejected(Rejection::AnchorNotFound)), "{outcome:?}");
    };
    cluster.write(shard, 0).await;
    let replica = node.host().replica(shard).unwrap();
    // No snapshot is built on such a disk.
    node.host().set_disk_state(DiskState::AlmostFull, 0);
    let mut deletes = 0;
    while !replica.is_log_full() {
        delete(deletes).await;
        deletes += 1;
        assert!(deletes < 100_000, "it is never paused");
    }
    assert!(FULL_BYTES <= log_bytes(node, shard), "paused too early");
    assert!(create(&cluster, shard, 1).await.is_err());
    delete(deletes).await;
    node.host().set_disk_state(DiskState::Normal, u64::MAX);
    eventually("it resumes", || (!replica.is_log_full()).then_some(())).await;
    // Two such entries fill it again.
    for item in 1..6 {
        until("a write", || try_write(&cluster, shard, u128::from(item), large(item))).await;
        eventually("its log is short", || (log_bytes(node, shard) < FULL_BYTES).then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_entries_behind_a_snapshot_are_bounded_by_bytes() {
    let config = ConsensusConfig { snapshot_log_bytes: 4 * BYTES_MAX, ..no_bounds() };
    let cluster = TestCluster::start_with(1, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..ANCHORS {
        create(&cluster, shard, item).await.unwrap();
    }
    let node = &cluster.nodes[0];
    node.host().replica(shard).unwrap().renew_snapshot().await;
    let is_short = || log_bytes(node, shard) < BYTES_MAX / 4 * 5;
    eventually("its log is short", || is_short().then_some(())).await;
}

/// A log at the bound of the disk takes nothing any more, not even what would shrink it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fills a log"]
async fn logs_shrink_before_all_together_reach_the_bound_of_the_disk() {
    const DISK_BYTES_MAX: u64 = 4 << 20;
    let log = LogConfig {
        segment_bytes: 256 << 10,
        segment_bytes_max: 256 << 10,
        batch_bytes_max: 64 << 10,
        disk_bytes_target: 512 << 10,
        disk_bytes_max: DISK_BYTES_MAX,
        ..SMALL_LOG
    };
    let disk = || Some(DurableDisk { log, ..DurableDisk::new() });
    let cluster = TestCluster::start_on(1, no_bounds(), disk).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..2 * DISK_BYTES_MAX / FILLING_BYTES as u64 {
        until("room for the next write", || create(&cluster, shard, item)).await;
    }
}

/// It would keep every copy until there is room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: fills a log"]
async fn a_full_node_is_not_sent_over_and_over_what_it_has_no_room_for() {
    const ITEMS: std::ops::Range<u64> = 1_000_000..1_001_024;
    /// All of them once at most, and then the 64 that one attempt carries, every second.
    const SENT_BYTES_MAX: u64 = 10 << 20;
    let log = LogConfig { segment_bytes: 256 << 10, segment_bytes_max: 256 << 10, ..SMALL_LOG };
    let disk = || Some(DurableDisk { log, ..DurableDisk::new() });
    let mut cluster = TestCluster::start_on(3, no_bounds(), disk).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let (full, _) = fill_a_follower(&cluster, shard).await;
    for item in ITEMS {
        create(&cluster, shard, item).await.unwrap();
    }
    let leader = cluster.leader_of(shard).await;
    let files = cluster.nodes[full].disk.files().clone();
    files.set_space(Some(8 << 10));
    // A quorum needs the full node now: it takes as much as there is room for.
    cluster.nodes[3 - leader - full].crash(false).await;
    let [from, to] = [leader, full].map(|number| cluster.nodes[number].address.as_str());
    let before = cluster.wires.sent(from, to);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let sent = cluster.wires.sent(from, to) - before;
    assert!(sent < SENT_BYTES_MAX, "{sent} bytes");
    files.set_space(None);
    let host = cluster.nodes[full].host();
    host.set_disk_state(DiskState::Normal, u64::MAX);
    let (replica, last) = (host.replica(shard).unwrap(), anchor(ITEMS.end - 1).id);
    eventually("it has caught up", || replica.anchor(last).unwrap()).await;
}

/// Writes until the leader's log is so long that its purge waits for no member. Returns the next item.
async fn fill_to_forced_purge(cluster: &TestCluster, shard: ShardId, mut item: u64) -> u64 {
    // One at a time, the writes of a busy machine would be as slow as the learner's link.
    const AT_ONCE: u64 = 32;
    let leader = &cluster.nodes[cluster.leader_of(shard).await];
    while log_bytes(leader, shard) < cluster.config.shard_log_bytes_max / 4 * 3 {
        let writes = (item..item + AT_ONCE).map(|item| create(cluster, shard, item));
        join_all(writes).await.into_iter().for_each(Result::unwrap);
        item += AT_ONCE;
    }
    item
}

/// Three voters, and a learner whose link needs 20 s for as much as makes a log's purge due.
async fn with_slow_learner() -> (TestCluster, ShardId) {
    let config = ConsensusConfig { shard_log_bytes_max: 2 << 20, ..no_bounds() };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let new = cluster.add_node(HOME, 0).await;
    let (node, replica_id) = (cluster.nodes[new].identity.node_id, ReplicaId(1 << 48 | 16));
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id }).await;
    cluster.wires.narrow(&cluster.nodes[new].address);
    (cluster, shard)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_learner_holds_up_no_forced_purge_and_catches_up_afterwards() {
    let (cluster, shard) = with_slow_learner().await;
    let copy = cluster.nodes[3].host().replica(shard).unwrap();
    let mut items = 0;
    for _ in 0..3 {
        items = fill_to_forced_purge(&cluster, shard, items).await;
        let leader = &cluster.nodes[cluster.leader_of(shard).await];
        let is_short = || log_bytes(leader, shard) < cluster.config.shard_log_bytes_max / 2;
        eventually("the log is purged", || is_short().then_some(())).await;
        let group = leader.disk.log.groups().into_iter().find(|group| group.shard == shard.0);
        let purged = leader.disk.log.group(group.unwrap()).unwrap().purged.unwrap().index;
        assert!(copy.status().applied_index < Some(purged), "the purge has waited for the learner");
    }
    cluster.wires.heal();
    eventually("the learner has all", || (copy.state().anchors == items).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_makes_the_purge_that_it_had_postponed() {
    let (cluster, shard) = with_slow_learner().await;
    let first = cluster.leader_of(shard).await;
    // One at a time, the writes of a busy machine would be as slow as the learner's link.
    for first_item in (0..200).step_by(40) {
        let writes = (first_item..first_item + 40).map(|item| create(&cluster, shard, item));
        join_all(writes).await.into_iter().for_each(Result::unwrap);
    }
    let host = cluster.nodes[first].host();
    let replica = host.replica(shard).unwrap();
    let written = replica.status().applied_index;
    let purge = anchorhold_consensus::LogPurge::of_all_shards(host).remove(0);
    let transfer = async {
        let has_snapshot = || (written <= replica.status().snapshot_index).then_some(());
        eventually("it has a snapshot", has_snapshot).await;
        // Some steps later the purge is scheduled, and waits for the learner.
        stays_as_long(&cluster.nodes[first], shard, "the learner has a minute").await;
        let node = cluster.nodes[(first + 1) % 3].identity.node_id;
        change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
    };
    let (purged, ()) = tokio::join!(tokio::time::timeout(PATIENCE / 2, purge.run(host)), transfer);
    purged.unwrap();
}
