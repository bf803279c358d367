//! Links and nodes that half work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, ElectionCause, MemberChange, NodeLiveness, Trouble};
use anchorhold_model::{Command, FeatureMap, OperationId, ReplicaId, RequestId, Write};
use anchorhold_testing::wait::until;
use bytes::Bytes;

use crate::fast_failover::led_shard;
use crate::members::change;
use crate::support::{PATIENCE, TestCluster, anchor, eventually, test_config};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends a map at 72 kB/s"]
async fn a_map_crosses_a_narrow_link_once() {
    const MAP_BYTES: usize = 800_000;
    let config = ConsensusConfig { liveness_timeout_ms: 3_000, slow_link_ms: 0, ..test_config() };
    let cluster = TestCluster::start_with(2, config).await;
    let (shard, leader) = led_shard(&cluster).await;
    let [from, to] = [leader, 1 - leader].map(|number| &cluster.nodes[number]);
    let (replica, sent) =
        (from.host().replica(shard).unwrap(), || cluster.wires.sent(&from.address, &to.address));
    let (before, term) = (sent(), replica.status().term);
    cluster.wires.narrow(&to.address);
    let map = Some(FeatureMap::new("test".to_owned(), &vec![7; MAP_BYTES]));
    let command = Command {
        operation: OperationId { request_id: RequestId(1_000), item: 0 },
        epoch: replica.state().descriptor.epoch,
        write: Write::SetFeatureMap { id: anchor(1).id, map, if_version: None },
    };
    let shows = eventually("the link shows as the cause", || {
        let delay = NodeLiveness(from.host()).send_delay(to.identity.node_id);
        (Duration::from_secs(5) < delay).then_some(())
    });
    tokio::join!(replica.propose(vec![command], PATIENCE), shows).0.unwrap();
    cluster.write(shard, 2).await;
    assert!(sent() - before < MAP_BYTES as u64 * 13 / 10, "{} bytes", sent() - before);
    assert_eq!(replica.status().term, term);
}

async fn check_large_packets(is_inbound: bool) {
    let cluster = TestCluster::start(3).await;
    let (shard, leader) = led_shard(&cluster).await;
    let [bad, one, other] = [0, 1, 2].map(|next| &cluster.nodes[(leader + next) % 3]);
    for good in [one, other] {
        let (from, to) = if is_inbound { (good, bad) } else { (bad, good) };
        cluster.wires.drop_large(&from.address, &to.address);
    }
    let links_are = |expected: bool| {
        let states = [(one, bad), (other, bad), (bad, one), (bad, other)].map(|(from, to)| {
            let (host, node) = (from.host(), to.identity.node_id);
            (NodeLiveness(host).is_blocked(node), host.is_silent(node))
        });
        std::future::ready(if states == [(expected, expected); 4] { Ok(()) } else { Err(states) })
    };
    until("both sides are silent to each other", || links_are(true)).await;
    cluster.led_by_another(shard, leader).await;
    let id = cluster.write(shard, 2).await;
    assert!(!NodeLiveness(one.host()).is_blocked(other.identity.node_id));
    cluster.wires.heal();
    until("the links work again", || links_are(false)).await;
    eventually("it catches up", || bad.host().replica(shard)?.anchor(id).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for two connections to stall"]
async fn a_node_that_receives_no_large_packets_loses_its_leaders() {
    check_large_packets(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for two connections to stall"]
async fn a_node_that_sends_no_large_packets_loses_its_leaders() {
    check_large_packets(false).await;
}

/// These wires have no keepalive, so only the failure detector can end a connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_connections_are_replaced() {
    let cluster = TestCluster::start(3).await;
    let (shard, _) = led_shard(&cluster).await;
    let (host, node) = (cluster.nodes[0].host(), cluster.nodes[1].identity.node_id);
    host.forward(node, Bytes::new(), PATIENCE).await.unwrap();
    cluster.wires.kill_connections();
    let id = tokio::time::timeout(PATIENCE, cluster.write(shard, 2)).await.unwrap();
    for node in &cluster.nodes {
        eventually("it follows", || node.host().replica(shard)?.anchor(id).unwrap()).await;
    }
    until("a forwarded call", || host.forward(node, Bytes::new(), Duration::from_secs(1))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starves a node for many seconds"]
async fn a_starved_node_loses_its_leaders_and_says_why() {
    // No single stop is long enough for an election.
    let config = ConsensusConfig { liveness_timeout_ms: 3_000, slow_link_ms: 0, ..test_config() };
    let cluster = TestCluster::start_with(3, config).await;
    let (shard, leader) = led_shard(&cluster).await;
    let is_starved = |node: usize| {
        cluster.nodes[node].host().fitness_report().troubles.contains(&Trouble::CpuStarved)
    };
    until("another node leads", || async {
        let is_frozen = Arc::new(AtomicBool::new(true));
        cluster.nodes[leader].freeze(&is_frozen).await;
        // A thread ends the stop even if this wait is given up.
        let thaw = move || {
            std::thread::sleep(Duration::from_millis(500));
            is_frozen.store(false, Ordering::SeqCst);
        };
        tokio::task::spawn_blocking(thaw).await.unwrap();
        let state = (is_starved(leader), cluster.leader_of(shard).await != leader);
        if state == (true, true) { Ok(()) } else { Err(state) }
    })
    .await;
    assert!(!is_starved((leader + 1) % 3) && !is_starved((leader + 2) % 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_reaches_only_the_leader_refuses_a_transfer() {
    let config = ConsensusConfig { liveness_timeout_ms: 3_000, slow_link_ms: 0, ..test_config() };
    let cluster = TestCluster::start_with(4, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let (target, replica_id) = (&cluster.nodes[3], ReplicaId(1 << 48 | 16));
    let node = target.identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id }).await;
    change(&cluster, shard, &MemberChange::ChangeVoters { add: vec![node], remove: Vec::new() })
        .await;
    let leader = cluster.leader_of(shard).await;
    let others = [1, 2].map(|next| &cluster.nodes[(leader + next) % 3]);
    for other in others {
        cluster.wires.cut(&target.address, &other.address);
    }
    eventually("it knows that", || {
        others.iter().all(|other| target.host().is_silent(other.identity.node_id)).then_some(())
    })
    .await;
    let host = cluster.nodes[leader].host();
    let epoch = host.replica(shard).unwrap().state().descriptor.epoch;
    host.change_members(shard, epoch, &MemberChange::TransferLeader { node }).await.unwrap_err();
    assert_eq!(NodeLiveness(target.host()).elections(ElectionCause::Transfer), 0);
}
