//! Leaders that are replaced before their lease ends, and leaders that must not be.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::{CallError, ConsensusConfig, Trouble};
use anchorhold_model::ShardId;
use bytes::Bytes;

use crate::members::no_elections;
use crate::support::{PATIENCE, TestCluster, eventually, test_config};

/// Probes as by default, and election timers longer than any test waits.
fn only_probes() -> ConsensusConfig {
    ConsensusConfig {
        election_timeout_ms_min: 600_000,
        election_timeout_ms_max: 900_000,
        ..test_config()
    }
}

/// A shard whose three replicas have one anchor, and the number of its leader.
pub(crate) async fn led_shard(cluster: &TestCluster) -> (ShardId, usize) {
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let id = cluster.write(shard, 1).await;
    for node in &cluster.nodes {
        eventually("it follows", || node.host().replica(shard)?.anchor(id).unwrap()).await;
    }
    (shard, cluster.leader_of(shard).await)
}

fn term(cluster: &TestCluster, node: usize, shard: ShardId) -> u64 {
    cluster.nodes[node].host().replica(shard).unwrap().status().term
}

fn cut(cluster: &TestCluster, one: usize, other: usize) {
    let (one, other) = (&cluster.nodes[one].address, &cluster.nodes[other].address);
    cluster.wires.cut(one, other);
    cluster.wires.cut(other, one);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_voter_with_the_first_turn_costs_one_term() {
    let mut cluster = TestCluster::start_with(3, no_elections()).await;
    let (shard, leader) = led_shard(&cluster).await;
    let mut followers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    // With equal logs the shard's id decides who campaigns first.
    followers.rotate_left(usize::from(shard.0 % 2 == 1));
    let (lagging, current) = (followers[0], followers[1]);
    cut(&cluster, leader, lagging);
    cluster.write(shard, 2).await;
    let before = term(&cluster, leader, shard);
    cluster.nodes[leader].crash(false).await;
    cluster.wires.heal();
    assert_eq!(cluster.led_by_another(shard, leader).await, current);
    assert_eq!(term(&cluster, current, shard), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_is_replaced_within_its_lease_once_a_quorum_suspects_it() {
    let cluster = TestCluster::start_with(3, only_probes()).await;
    let (shard, leader) = led_shard(&cluster).await;
    let before = term(&cluster, leader, shard);
    cut(&cluster, leader, (leader + 1) % 3);
    // Several liveness timeouts, in which one follower suspects the leader.
    for item in 2..50 {
        cluster.write(shard, item).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!([0, 1, 2].map(|node| term(&cluster, node, shard)), [before; 3]);

    cut(&cluster, leader, (leader + 2) % 3);
    let next = cluster.led_by_another(shard, leader).await;
    assert_eq!(term(&cluster, next, shard), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silent_leader_of_a_shard_that_has_just_quiesced_is_replaced_within_its_lease() {
    let cluster = TestCluster::start_with(3, only_probes()).await;
    let (shard, leader) = led_shard(&cluster).await;
    let before = term(&cluster, leader, shard);
    let followers =
        [1, 2].map(|step| cluster.nodes[(leader + step) % 3].host().replica(shard).unwrap());
    let quiesced = || followers.iter().all(|replica| replica.is_quiesced()).then_some(());
    eventually("they quiesce after the election", quiesced).await;
    let id = cluster.write(shard, 2).await;
    for replica in &followers {
        eventually("it follows", || replica.anchor(id).unwrap()).await;
    }
    eventually("they quiesce after the write", quiesced).await;
    cut(&cluster, leader, (leader + 1) % 3);
    cut(&cluster, leader, (leader + 2) % 3);
    let next = cluster.led_by_another(shard, leader).await;
    assert_eq!(term(&cluster, next, shard), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits out the failure detector"]
async fn a_pause_of_all_nodes_costs_no_term() {
    let cluster = TestCluster::start(3).await;
    let (shard, leader) = led_shard(&cluster).await;
    let before = term(&cluster, leader, shard);
    // Longer than the lease, then longer than the lease and any election timeout.
    for seconds in [1, 2] {
        let is_frozen = Arc::new(AtomicBool::new(true));
        futures::future::join_all(cluster.nodes.iter().map(|node| node.freeze(&is_frozen))).await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        is_frozen.store(false, Ordering::SeqCst);
        for item in 0..30 {
            cluster.write(shard, 100 * seconds + item).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!([0, 1, 2].map(|node| term(&cluster, node, shard)), [before; 3], "{seconds} s");
    }
}

/// The second node leads nothing, so only the call has it watched.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_call_ends_when_its_node_is_silent() {
    let cluster = TestCluster::start(2).await;
    let (host, node) = (cluster.nodes[0].host(), cluster.nodes[1].identity.node_id);
    host.forward(node, Bytes::new(), PATIENCE).await.unwrap();
    cut(&cluster, 0, 1);
    let call = host.forward_unless_silent(node, Bytes::new(), 100 * PATIENCE);
    let error = tokio::time::timeout(PATIENCE, call).await.expect("it still waits").unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");

    cluster.wires.heal();
    let answered =
        async { while host.forward_unless_silent(node, Bytes::new(), PATIENCE).await.is_err() {} };
    tokio::time::timeout(PATIENCE, answered).await.expect("the node stays suspected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits out the failure detector"]
async fn a_node_with_a_slow_link_gives_up_its_leaders_before_finalization() {
    // Heartbeats do not time out on the slow link, so only its health can cost the node its lead.
    let config = ConsensusConfig { heartbeat_ms: 1_000, ..no_elections() };
    let cluster = TestCluster::start_unfinalized(3, config).await;
    let (shard, leader) = led_shard(&cluster).await;
    let troubles = |node: usize| cluster.nodes[node].host().fitness_report().troubles;
    cluster.wires.slow_down(&cluster.nodes[leader].address, Duration::from_millis(150));
    cluster.led_by_another(shard, leader).await;
    let all = [0, 1, 2].map(|next| troubles((leader + next) % 3));
    assert_eq!(all, [vec![Trouble::LinkSlow], Vec::new(), Vec::new()]);
}
