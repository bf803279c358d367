use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, ReadLevel};
use anchorhold_model::{ReplicaId, Write};
use anchorhold_storage::fs::FileSystem as _;
use anchorhold_storage::{DiskState, GroupId, LogEntry, LogPosition, LogStore as _, LogWrite};

use crate::fitness::try_write;
use crate::support::{PATIENCE, TestCluster, anchor, eventually, test_config};
use crate::{members, split};

fn small_snapshots() -> ConsensusConfig {
    ConsensusConfig {
        snapshot_entries: 40,
        snapshot_entries_kept: 5,
        checkpoint_interval_ms: 50,
        ..test_config()
    }
}

async fn check_all(
    cluster: &TestCluster,
    shard: anchorhold_model::ShardId,
    ids: &[anchorhold_model::AnchorId],
) {
    for node in &cluster.nodes {
        let replica = eventually("the replica is open", || node.host().replica(shard)).await;
        replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        for id in ids {
            assert!(replica.anchor(*id).unwrap().is_some(), "{id} is lost");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_nothing_is_lost() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = Vec::new();
    for round in 0..3 {
        for item in 0..20 {
            ids.push(cluster.write(shard, round * 1_000 + item).await);
        }
        let leader = cluster.leader_of(shard).await;
        cluster.nodes[leader].crash(true).await;
        for item in 20..40 {
            ids.push(cluster.write(shard, round * 1_000 + item).await);
        }
        cluster.restart(leader).await;
        check_all(&cluster, shard, &ids).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_process_has_ended_is_replaced_without_an_election_timeout() {
    // Longer than any test waits.
    let config = ConsensusConfig {
        election_timeout_ms_min: 600_000,
        election_timeout_ms_max: 900_000,
        liveness_timeout_ms: 0,
        ..test_config()
    };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].crash(false).await;
    cluster.led_by_another(shard, leader).await;
    cluster.write(shard, 2).await;
    cluster.restart(leader).await;
    check_all(&cluster, shard, &[anchor(1).id, anchor(2).id]).await;
}

/// As while it loads a snapshot, Raft answers no heartbeat while the disk owes it an entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_that_a_follower_cannot_answer_yet_do_not_pile_up_there() {
    const TASKS_MORE_MAX: usize = 30;
    // Many more of them in the time of this test, and no candidates, whose questions would wait as well.
    let config = ConsensusConfig {
        heartbeat_ms: 50,
        election_timeout_ms_min: 10_000,
        election_timeout_ms_max: 15_000,
        liveness_timeout_ms: 0,
        ..test_config()
    };
    let cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let follower = &cluster.nodes[(cluster.leader_of(shard).await + 1) % 3];
    follower.disk.stall.begin();
    let id = cluster.write(shard, 2).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = follower.tasks();
    // Each read sends a heartbeat.
    let leader = cluster.nodes[cluster.leader_of(shard).await].host().replica(shard).unwrap();
    for _ in 0..80 {
        leader.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let after = follower.tasks();
    assert!(after < before + TASKS_MORE_MAX, "{before} tasks have become {after}");
    follower.disk.stall.end();
    let replica = follower.host().replica(shard).unwrap();
    eventually("it goes on", || replica.anchor(id).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_although_its_state_waits_for_room() {
    let cluster = TestCluster::start(1).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let (host, state) = (cluster.nodes[0].host(), &cluster.nodes[0].disk.state);
    let write = |item| tokio::time::timeout(Duration::from_secs(1), cluster.write(shard, item));
    state.set_full(true);
    write(1).await.expect_err("there is no room for it");
    state.set_full(false);
    cluster.write(shard, 1).await;
    state.set_full(true);
    write(2).await.expect_err("there is no room for it");
    let replica = host.replica(shard).unwrap();
    tokio::time::timeout(PATIENCE, host.shutdown()).await.expect("it waits for room");
    assert!(replica.anchor(anchor(2).id).unwrap().is_none(), "it was given to the state");
}

/// openraft waits for the state machine once it has handed it 1,024 pieces.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_state_waits_for_room_still_votes_and_goes_on_afterwards() {
    // Long enough for it not to lead meanwhile.
    let config = ConsensusConfig {
        election_timeout_ms_min: 3_000,
        election_timeout_ms_max: 4_000,
        liveness_timeout_ms: 0,
        ..test_config()
    };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let leader = cluster.leader_of(shard).await;
    let node = &cluster.nodes[(leader + 1) % 3];
    let replica = eventually("the replica is open", || node.host().replica(shard)).await;
    let state = node.disk.state.clone();
    state.set_full(true);
    for number in 0..1_500 {
        while try_write(&cluster, shard, number, Write::Tick).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    cluster.nodes[leader].crash(false).await;
    cluster.led_by_another(shard, leader).await;
    state.set_full(false);
    let id = cluster.write(shard, 2_000).await;
    eventually("it has everything", || replica.anchor(id).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_lose_power_at_once_and_nothing_is_lost() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = Vec::new();
    for round in 0..3 {
        for item in 0..30 {
            ids.push(cluster.write(shard, round * 1_000 + item).await);
        }
        for number in 0..3 {
            cluster.nodes[number].crash(true).await;
        }
        for number in 0..3 {
            cluster.restart(number).await;
        }
        cluster.leader_of(shard).await;
        check_all(&cluster, shard, &ids).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_too_long_comes_back_by_snapshot() {
    let mut cluster = TestCluster::start_with(3, small_snapshots()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = vec![cluster.write(shard, 0).await];
    let away = (cluster.leader_of(shard).await + 1) % 3;
    cluster.nodes[away].crash(true).await;
    for item in 1..200 {
        ids.push(cluster.write(shard, item).await);
    }
    // A snapshot alone is not enough: openraft purges when no replication that is on its way needs
    // the entries. And whoever leads by then must have purged them.
    for number in (0..3).filter(|number| *number != away) {
        let log = &cluster.nodes[number].disk.log;
        eventually("the log is purged", || {
            let purged = |group| log.group(group).and_then(|log| log.purged);
            let mut groups = log.groups().into_iter().filter(|group| group.shard == shard.0);
            groups.find_map(purged).filter(|purged| 100 < purged.index)
        })
        .await;
    }
    cluster.restart(away).await;
    check_all(&cluster, shard, &ids).await;
    // The listener is told by a task of its own; twice if the leader purged its log once more while
    // the first snapshot was on its way.
    let heard = cluster.nodes[away].heard.clone();
    let by_log = heard.anchors.lock().len();
    assert!(by_log < 100, "{by_log} anchors came by the log");
    eventually("the listener is told", || {
        let replaced = heard.replaced.lock();
        assert!(replaced.iter().all(|told| *told == shard), "{replaced:?}");
        (!replaced.is_empty()).then_some(())
    })
    .await;
    // And once more after losing power right away: what was installed is durable.
    cluster.nodes[away].crash(true).await;
    cluster.restart(away).await;
    check_all(&cluster, shard, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_state_is_rebuilt_from_snapshot_and_log() {
    let mut cluster = TestCluster::start_with(3, small_snapshots()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = Vec::new();
    for item in 0..150 {
        ids.push(cluster.write(shard, item).await);
    }
    let leader = cluster.leader_of(shard).await;
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].crash(true).await;
    cluster.nodes[follower].disk.state =
        std::sync::Arc::new(anchorhold_storage::MemoryState::new());
    cluster.restart(follower).await;
    check_all(&cluster, shard, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_stop_hands_leadership_over_at_once() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 0).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].host().clone().shutdown().await;
    cluster.nodes[leader].crash(false).await;
    let next = cluster.leader_of(shard).await;
    assert_ne!(next, leader);
    // An election would have waited for the lease at least; a transfer has a term of one more.
    let term = cluster.nodes[next].host().replica(shard).unwrap().status().term;
    assert!(term <= 3, "term {term}");
    tokio::time::timeout(PATIENCE, cluster.write(shard, 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_whose_nodes_crash_before_it_is_founded_is_founded_after_their_restart() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account_unled("a", Vec::new()).await[0];
    for node in &cluster.nodes {
        eventually("the replica is there", || node.host().replica(shard)).await;
    }
    // The preferred first leader waits a little before it founds the group.
    for number in 0..3 {
        cluster.nodes[number].crash(true).await;
    }
    for number in 0..3 {
        cluster.restart(number).await;
    }
    let id = cluster.write(shard, 1).await;
    check_all(&cluster, shard, &[id]).await;
}

/// The first leader asked the others for their votes, and was gone before they had an entry of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_shard_whose_first_leader_dies_at_its_election_is_led_by_another() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account_unled("a", Vec::new()).await[0];
    for node in &cluster.nodes {
        eventually("the replica is there", || node.host().replica(shard)).await;
    }
    // Their votes are written, and nobody hears of it yet.
    for node in &cluster.nodes[1..] {
        node.disk.stall.begin();
    }
    let group = GroupId { shard: shard.0, incarnation: 1 };
    for node in &cluster.nodes[1..] {
        eventually("it has voted", || node.disk.log.group(group)).await;
    }
    cluster.nodes[0].crash(false).await;
    for node in &cluster.nodes[1..] {
        node.disk.stall.end();
    }
    cluster.led_by_another(shard, 0).await;
    cluster.write(shard, 1).await;
}

/// A new replica needs a snapshot, and the members' disks have no room for the first one: nobody ends over
/// it, and it gets one when there is room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_waits_for_a_snapshot_that_has_no_room_yet() {
    let cluster = TestCluster::start_with(4, split::still()).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let ids = split::load(&cluster, 0, 200).await;
    for node in &cluster.nodes[..3] {
        node.disk.files().set_space(Some(8 << 10));
        node.host().set_disk_state(DiskState::Full, 8 << 10);
    }
    let node = cluster.nodes[3].identity.node_id;
    let add = MemberChange::AddLearner { node, replica_id: ReplicaId(1 << 48 | 16) };
    for _ in 0..5 {
        let leader = cluster.leader_of(shard).await;
        let host = cluster.nodes[leader].host();
        let epoch = host.replica(shard).unwrap().state().descriptor.epoch;
        host.change_members(shard, epoch, &add).await.unwrap_err();
    }
    for node in &cluster.nodes[..3] {
        node.disk.files().set_space(None);
        node.host().set_disk_state(DiskState::Normal, u64::MAX);
    }
    members::change(&cluster, shard, &add).await;
    let has_all = || {
        let found = cluster.nodes[3].host().replica(shard)?;
        (found.state().anchors == ids.len() as u64).then_some(())
    };
    eventually("the new replica has everything", has_all).await;
}

/// A follower has an entry that nobody committed, and received a snapshot that reaches as far: its power
/// failed before the entry was cut off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_whose_end_a_snapshot_has_superseded_keeps_no_node_from_starting() {
    let mut cluster = TestCluster::start_with(3, split::still()).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let whole = split::whole_of(&cluster, shard);
    // One after the other: each is an entry of its own.
    let mut ids = Vec::new();
    for item in 0..10 {
        ids.push(split::write(&cluster, item).await);
    }
    let before = cluster.leader_of(shard).await;
    let away = (before + 1) % 3;
    cluster.nodes[away].crash(false).await;
    let group = GroupId { shard: shard.0, incarnation: 1 };
    let log = Arc::clone(&cluster.nodes[away].disk.log);
    let last = log.group(group).unwrap().last.unwrap();
    // Another term, and a file that has it.
    cluster.nodes[before].crash(false).await;
    cluster.restart(before).await;
    for item in 10..20 {
        ids.push(split::write(&cluster, item).await);
    }
    split::make_files(&cluster, shard).await;
    let leader = cluster.leader_of(shard).await;
    let file = cluster.nodes[leader].running.as_ref().unwrap().snapshots.latest(group);
    let file = file.unwrap().unwrap();
    let position = file.header.position.unwrap();
    assert!(last.term < position.term && last.index < position.index);
    let copy = log.read(group, last.index..last.index + 1, 1 << 20).unwrap().remove(0);
    let entries = (last.index + 1..position.index + 3).map(|index| {
        let position = LogPosition { term: last.term, index };
        LogEntry { position, content: copy.content.clone() }
    });
    let append = LogWrite::Append { group, entries: entries.collect() };
    log.submit(append, Box::new(|outcome| outcome.unwrap()));
    let files = &cluster.nodes[away].disk.files();
    let bytes = cluster.nodes[leader].disk.files().bytes(&file.path).unwrap();
    let copied = files.create(&file.path, bytes.len() as u64).unwrap();
    copied.write_at(&bytes, 0).unwrap();
    copied.sync_data().unwrap();
    files.sync_dir(file.path.parent().unwrap()).unwrap();
    cluster.restart(away).await;
    split::settle(&cluster, whole).await;
    split::assert_all_there(&cluster, &ids).await;
}

/// What went on after the stop would find the runtime gone, and take that for damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_waits_for_a_task_that_is_at_the_disk() {
    let cluster = TestCluster::start(1).await;
    let (arrived, arrival) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    *cluster.nodes[0].heard.at_opening.lock() = Some(Box::new(move || {
        arrived.send(()).unwrap();
        released.recv().unwrap_err();
    }));
    cluster.create_account_unled("a", Vec::new()).await;
    tokio::time::timeout(PATIENCE, arrival).await.unwrap().unwrap();
    let mut stop = cluster.nodes[0].host().shutdown();
    let early = tokio::time::timeout(Duration::from_secs(2), &mut stop).await;
    assert!(early.is_err(), "it has stopped, and a replica is still being opened");
    drop(release);
    tokio::time::timeout(PATIENCE, stop).await.unwrap();
}
