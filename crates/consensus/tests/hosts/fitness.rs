//! Nodes that should not lead: full disks, stalled disks, clocks that are off.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, ProposeError, ReadLevel, Trouble};
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, Wish};
use anchorhold_model::{AnchorId, Command, OperationId, Outcome, RequestId, ShardId, Write};
use anchorhold_storage::DiskState;
use bytes::Bytes;

use crate::support::{PATIENCE, TestCluster, anchor, eventually, start_alone, test_config};

/// One write at whoever leads, once.
pub(crate) async fn try_write(
    cluster: &TestCluster,
    shard: ShardId,
    number: u128,
    write: Write,
) -> Result<Outcome, ProposeError> {
    let leader = cluster.leader_of(shard).await;
    let replica = cluster.nodes[leader].host().replica(shard).unwrap();
    let command = Command {
        operation: OperationId { request_id: RequestId(number), item: 0 },
        epoch: replica.state().descriptor.epoch,
        write,
    };
    let outcomes = replica.propose(vec![command], Duration::from_secs(5)).await?;
    Ok(outcomes.into_iter().next().unwrap())
}

/// Waits until a create is refused for want of space.
async fn wait_refused(cluster: &TestCluster, shard: ShardId) {
    let refused = async {
        for number in 5_000.. {
            let create = Write::Create(Box::new(anchor(number)));
            match try_write(cluster, shard, u128::from(number), create).await {
                Err(ProposeError::DiskFull { .. }) => return,
                Ok(_)
                | Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown { .. }) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    tokio::time::timeout(PATIENCE, refused).await.expect("never refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_leave_a_disk_that_is_almost_full_and_writes_go_on_elsewhere() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].host().set_disk_state(DiskState::AlmostFull, u64::MAX);
    let next = cluster.led_by_another(shard, leader).await;
    let id = cluster.write(shard, 2).await;
    // It still follows.
    let replica = cluster.nodes[leader].host().replica(shard).unwrap();
    eventually("the entry is applied", || replica.anchor(id).unwrap()).await;
    let host = cluster.nodes[next].host();
    let full = cluster.nodes[leader].identity.node_id;
    eventually("it is heard of", || (!host.has_room(full)).then_some(())).await;
    assert!(host.has_room(host.identity().node_id));
    assert_eq!(host.fitness_report().troubles, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_room_for_a_quorum_data_is_refused_and_deletes_work_until_there_is_room() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let id = cluster.write(shard, 1).await;
    for (number, state) in
        [(0, DiskState::AlmostFull), (1, DiskState::Full), (2, DiskState::AlmostFull)]
    {
        cluster.nodes[number].host().set_disk_state(state, u64::MAX);
    }
    wait_refused(&cluster, shard).await;
    let outcome = eventually_written(&cluster, shard, Write::Delete { id, if_version: None }).await;
    assert!(matches!(outcome, Outcome::Deleted { .. }), "{outcome:?}");
    for node in &cluster.nodes {
        node.host().set_disk_state(DiskState::Normal, u64::MAX);
    }
    let again = eventually_written(&cluster, shard, Write::Create(Box::new(anchor(2)))).await;
    assert!(matches!(again, Outcome::Written { .. }), "{again:?}");
}

/// For a moment nobody has noticed: what a leader stamps then must not make everything expire everywhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_of_a_shard_does_not_follow_a_leader_whose_clock_jumps() {
    const MONTH_MS: u64 = 30 * 24 * 3_600_000;
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let id = cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    let host = cluster.nodes[leader].host();
    eventually("it compares clocks", || host.fitness_report().clock_offset_ms).await;
    let before = host.replica(shard).unwrap().shard_time();
    cluster.nodes[leader].disk.wall_ahead_ms.store(MONTH_MS, Ordering::Relaxed);
    // What the leader takes for due goes by this.
    let next = host.replica(shard).unwrap().next_shard_time();
    assert!(next.0 < before.0 + MONTH_MS / 2, "{next:?}");
    cluster.write(shard, 2).await;
    for node in &cluster.nodes {
        let replica = node.host().replica(shard).unwrap();
        eventually("the entry is applied", || replica.anchor(id).unwrap()).await;
        assert!(replica.shard_time().0 < before.0 + MONTH_MS / 2, "{:?}", replica.shard_time());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_takes_effect_no_earlier_than_its_leader_foretold() {
    let cluster = TestCluster::start(1).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let replica = cluster.nodes[0].host().replica(shard).unwrap();
    let before = replica.shard_time();
    // Nobody else's clock says otherwise.
    cluster.nodes[0].disk.wall_ahead_ms.store(3_600_000, Ordering::Relaxed);
    let foretold = replica.next_shard_time();
    assert!(before.0 + 3_600_000 <= foretold.0, "{before:?}, {foretold:?}");
    cluster.write(shard, 1).await;
    assert!(foretold <= replica.shard_time());
}

/// A node that leads nothing by order has entries that the only other one alive lacks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_withdrawn_node_leads_where_nobody_else_has_all_entries() {
    let mut cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    let (withdrawn, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    let node_id = cluster.nodes[withdrawn].identity.node_id;
    // What a drained node is told, as far as leading goes, holds for one that has just come back.
    let drain = CatalogCommand::SetNodeWish { node_id, wish: Wish::Drain, maintenance_until: None };
    let outcome = cluster.nodes[leader].host().propose_catalog(drain, PATIENCE).await.unwrap();
    assert_eq!(outcome, CatalogOutcome::NodeWishSet);
    let catalog = cluster.nodes[behind].host().catalog();
    eventually("it is known", || {
        (catalog.borrow().nodes[&node_id].wish == Wish::Drain).then_some(())
    })
    .await;
    cluster.nodes[behind].crash(false).await;
    for item in 2..20 {
        cluster.write(shard, item).await;
    }
    cluster.nodes[leader].crash(false).await;
    cluster.restart(behind).await;
    // The other one lacks entries and cannot have led first. It may by the time that this returns.
    cluster.write(shard, 20).await;
}

/// Tries a write until it has an outcome.
async fn eventually_written(cluster: &TestCluster, shard: ShardId, write: Write) -> Outcome {
    let tried = async {
        loop {
            match try_write(cluster, shard, 77, write.clone()).await {
                Ok(outcome) => return outcome,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, tried).await.expect("never written")
}

/// Fills the disk of a node that follows a shard, and writes until it stores nothing of that any more.
/// Gives the node, and the last anchor.
pub(crate) async fn fill_a_follower(cluster: &TestCluster, shard: ShardId) -> (usize, AnchorId) {
    let mut last = cluster.write(shard, 1).await;
    let full = (cluster.leader_of(shard).await + 1) % 3;
    cluster.nodes[full].host().set_disk_state(DiskState::Full, 0);
    let replica = cluster.nodes[full].host().replica(shard).unwrap();
    // From some moment on, its log does not grow any more.
    let mut number = 100;
    let stands_still = async {
        loop {
            let before = replica.status().last_index;
            for _ in 0..20 {
                last = cluster.write(shard, number).await;
                number += 1;
            }
            if replica.status().last_index == before {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, stands_still).await.expect("it goes on storing");
    (full, last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_stores_nothing_that_others_can_and_catches_up_by_itself() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let (full, last) = fill_a_follower(&cluster, shard).await;
    cluster.nodes[full].host().set_disk_state(DiskState::Normal, u64::MAX);
    let replica = cluster.nodes[full].host().replica(shard).unwrap();
    eventually("it has caught up", || replica.anchor(last).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_follows_the_catalog() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let (full, _) = fill_a_follower(&cluster, shard).await;
    let node_id = cluster.nodes[full].identity.node_id;
    let leave = CatalogCommand::SetNodeWish { node_id, wish: Wish::Leave, maintenance_until: None };
    let other = cluster.nodes[(full + 1) % 3].host();
    let outcome = other.propose_catalog(leave, PATIENCE).await.unwrap();
    assert_eq!(outcome, CatalogOutcome::NodeWishSet);
    let catalog = cluster.nodes[full].host().catalog();
    eventually("it hears of it", || {
        (catalog.borrow().nodes[&node_id].wish == Wish::Leave).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_clock_is_off_gives_its_leaderships_away() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].disk.wall_ahead_ms.store(10_000, Ordering::Relaxed);
    let next = cluster.led_by_another(shard, leader).await;
    cluster.write(shard, 2).await;
    let report = cluster.nodes[leader].host().fitness_report();
    assert_eq!(report.troubles, [Trouble::ClockOff]);
    assert!(report.clock_offset_ms.is_some_and(|offset| 9_000 < offset), "{report:?}");
    assert_eq!(cluster.nodes[next].host().fitness_report().troubles, []);
    // Set right again, it may lead again.
    cluster.nodes[leader].disk.wall_ahead_ms.store(0, Ordering::Relaxed);
    let host = cluster.nodes[leader].host();
    eventually("it is fit", || host.fitness_report().troubles.is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_does_not_answer_gives_its_leaderships_away() {
    let config = ConsensusConfig { log_stall_ms: 500, ..test_config() };
    let cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].disk.stall.begin();
    // This write is what makes the stall show; the others can commit it.
    let replica = cluster.nodes[leader].host().replica(shard).unwrap();
    let command = Command {
        operation: OperationId { request_id: RequestId(9), item: 0 },
        epoch: replica.state().descriptor.epoch,
        write: Write::Create(Box::new(anchor(9))),
    };
    let waiting = replica.propose(vec![command], 100 * PATIENCE);
    let given_back = tokio::time::timeout(PATIENCE, waiting).await.expect("it waits for the disk");
    assert!(matches!(given_back, Err(ProposeError::OutcomeUnknown { .. })), "{given_back:?}");
    cluster.led_by_another(shard, leader).await;
    assert!(cluster.nodes[leader].host().fitness_report().troubles.contains(&Trouble::DiskStalled));
    cluster.nodes[leader].disk.stall.end();
    let host = cluster.nodes[leader].host();
    eventually("it is fit", || host.fitness_report().troubles.is_empty().then_some(())).await;
    let id = cluster.write(shard, 10).await;
    eventually("it follows again", || replica.anchor(id).unwrap()).await;
}

/// Timer events must not fill openraft's queue while the replica waits.
#[tokio::test(start_paused = true)]
#[ignore = "long: runs forty minutes of timers"]
async fn a_replica_goes_on_after_its_disk_has_not_answered_for_forty_minutes() {
    let (host, stall) = start_alone().await;
    // The first thing that it waits for is its own vote.
    stall.begin();
    tokio::time::sleep(Duration::from_secs(40 * 60)).await;
    let is_founded = || host.catalog().borrow().cluster.is_some();
    assert!(!is_founded());
    stall.end();
    eventually("the cluster is founded", || is_founded().then_some(())).await;
}

/// From the offer on until the heir has everything, the shard would be closed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfit_leader_hands_nothing_over_to_the_only_fit_node_before_that_has_caught_up() {
    // Nobody else is elected meanwhile, and a disk that does not answer makes no node unfit.
    let config = ConsensusConfig {
        election_timeout_ms_min: 10_000,
        election_timeout_ms_max: 15_000,
        liveness_timeout_ms: 0,
        log_stall_ms: 600_000,
        ..test_config()
    };
    let cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let id = cluster.write(shard, 0).await;
    let leader = cluster.leader_of(shard).await;
    let [host, heir, other] = [0, 1, 2].map(|next| cluster.nodes[(leader + next) % 3].host());
    let (replica, behind) = (host.replica(shard).unwrap(), heir.replica(shard).unwrap());
    eventually("it follows", || behind.anchor(id).unwrap()).await;
    let stall = &cluster.nodes[(leader + 1) % 3].disk.stall;
    stall.begin();
    for item in 1..200 {
        cluster.write(shard, item).await;
    }
    other.set_disk_state(DiskState::AlmostFull, u64::MAX);
    let unfit = other.identity().node_id;
    eventually("it is heard of", || (!host.has_room(unfit)).then_some(())).await;
    host.set_disk_state(DiskState::AlmostFull, u64::MAX);
    // What is refused and who is to lead is decided together.
    wait_refused(&cluster, shard).await;
    replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
    stall.end();
    eventually("the heir leads", || behind.is_leader().then_some(())).await;
}

/// It would be taken for dead, and lose its leaderships to the load of one client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_answers_although_what_clients_send_it_does_not_get_through() {
    const CLOGGED_AT: u64 = 1 << 20;
    let cluster = TestCluster::start(2).await;
    let [own, other] = [0, 1].map(|number| &cluster.nodes[number]);
    let (host, node) = (own.host(), other.identity.node_id);
    let sent = || cluster.wires.sent(&own.address, &other.address);
    let before = sent();
    cluster.wires.clog(CLOGGED_AT);
    let large = vec![0; 8 << 20];
    let forwarded = host.forward(node, Bytes::from(large), PATIENCE);
    let called = async {
        eventually("nothing passes", || (before + CLOGGED_AT <= sent()).then_some(())).await;
        let answer = host.call(node, Bytes::from_static(b"how are you"), PATIENCE).await;
        cluster.wires.heal();
        answer.unwrap();
    };
    let (answer, ()) = tokio::join!(forwarded, called);
    // With the id of who asked.
    assert_eq!(answer.unwrap().len(), 8 + (8 << 20));
}
