//! How many elections a fault costs, and what they are counted as.

use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, ElectionCause, NodeLiveness};
use anchorhold_model::{Key, ShardId};

use crate::cuts::propose_at;
use crate::support::{TestCluster, anchor, eventually};

/// A busy test machine makes no node unhealthy or suspected.
fn patient() -> ConsensusConfig {
    ConsensusConfig { liveness_timeout_ms: 2_000, log_stall_ms: 60_000, ..Default::default() }
}

fn elections(cluster: &TestCluster, cause: ElectionCause) -> u64 {
    let running = cluster.nodes.iter().filter(|node| node.running.is_some());
    running.map(|node| NodeLiveness(node.host()).elections(cause)).sum()
}

/// The leader and the term of each shard, once all its running replicas are quiesced.
async fn settled(cluster: &TestCluster, shards: &[ShardId]) -> Vec<(usize, u64)> {
    let mut all = Vec::new();
    for shard in shards {
        for node in cluster.nodes.iter().filter(|node| node.running.is_some()) {
            let quiesced = || node.host().replica(*shard).filter(|it| it.is_quiesced());
            eventually("the replica is quiesced", quiesced).await;
        }
        let leader = cluster.leader_of(*shard).await;
        all.push((leader, cluster.nodes[leader].host().replica(*shard).unwrap().status().term));
    }
    all
}

/// The lost node leads more shards than a node campaigns for at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: elects the leaders of many shards"]
async fn a_lost_node_costs_about_one_election_for_each_of_its_leaders_and_no_other() {
    let mut cluster = TestCluster::start_with(3, patient()).await;
    let cuts = (1..120).map(|n| Key((1 << 96) + (n << 88))).collect();
    let shards = cluster.create_account("a", cuts).await;
    let before = settled(&cluster, &shards).await;
    assert!(120 <= elections(&cluster, ElectionCause::NewShard));
    let led_by = |node: &usize| before.iter().filter(|(leader, _)| leader == node).count() as u64;
    let lost = (0..3).max_by_key(led_by).unwrap();

    cluster.nodes[lost].crash(false).await;
    for shard in &shards {
        cluster.led_by_another(*shard, lost).await;
    }
    let after = settled(&cluster, &shards).await;
    assert!(before.iter().zip(&after).all(|(before, after)| before.0 == lost || before == after));
    let terms: u64 = before.iter().zip(&after).map(|(before, after)| after.1 - before.1).sum();
    assert!(2 * terms <= 3 * led_by(&lost), "{terms} terms for {} leaders", led_by(&lost));
    assert!(led_by(&lost) <= elections(&cluster, ElectionCause::LeaderLost));

    cluster.restart(lost).await;
    assert_eq!(settled(&cluster, &shards).await, after);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_applies_nothing_is_replaced_although_its_node_responds() {
    let cluster = TestCluster::start_with(3, patient()).await;
    let shards = cluster.create_account("a", Vec::new()).await;
    let (shard, (leader, _)) = (shards[0], settled(&cluster, &shards).await[0]);
    cluster.nodes[leader].disk.state.set_full(true);
    propose_at(&cluster, leader, shard, 1, Duration::from_secs(1)).await.unwrap_err();

    cluster.led_by_another(shard, leader).await;
    assert_ne!(elections(&cluster, ElectionCause::LeaderResigned), 0);
    cluster.write(shard, 2).await;
    cluster.nodes[leader].disk.state.set_full(false);
    let replica = cluster.nodes[leader].host().replica(shard).unwrap();
    eventually("it follows", || replica.anchor(anchor(2).id).unwrap()).await;
}

/// Each round trip to the leader takes longer than both election timeouts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_acknowledgements_depose_no_leader() {
    let config = ConsensusConfig { liveness_timeout_ms: 30_000, ..patient() };
    let cluster = TestCluster::start_with(3, config).await;
    let shards = cluster.create_account("a", Vec::new()).await;
    let before = settled(&cluster, &shards).await;
    cluster.wires.slow_down(&cluster.nodes[before[0].0].address, Duration::from_millis(800));
    for item in 0..3 {
        cluster.write(shards[0], item).await;
    }
    cluster.wires.heal();
    assert_eq!(settled(&cluster, &shards).await, before);
}
