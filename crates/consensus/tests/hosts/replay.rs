//! A node with a backlog of entries says how far it is, and leaves its threads to other tasks.

use std::sync::Arc;

use anchorhold_consensus::{ConsensusConfig, Replay, Replica};
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, DEFAULT_CLASS};
use anchorhold_model::{Command, FeatureMap, Key, OperationId, RequestId, Write};

use crate::support::{PATIENCE, TestCluster, anchor, eventually, start_alone, test_config};

fn applied(replicas: &[Arc<Replica>]) -> u64 {
    replicas.iter().filter_map(|replica| replica.status().applied_index).sum()
}

/// On one thread, as on a node with one core.
#[tokio::test]
async fn other_tasks_run_between_the_large_entries_of_different_shards() {
    const SHARDS: u64 = 12;
    let (host, stall) = start_alone().await;
    eventually("the cluster is founded", || host.catalog().borrow().cluster.clone()).await;
    let command = CatalogCommand::CreateAccount {
        request_id: RequestId(1),
        name: "a".into(),
        class: DEFAULT_CLASS,
        number: None,
        keys: Vec::new(),
        cuts: (1..SHARDS).map(|at| Key((1 << 96) + (u128::from(at) << 90))).collect(),
        placements: (0..SHARDS).map(|_| vec![host.identity().node_id]).collect(),
    };
    let outcome = host.propose_catalog(command, PATIENCE).await.unwrap();
    assert!(matches!(outcome, CatalogOutcome::AccountCreated { .. }), "{outcome:?}");
    let replicas = eventually("all shards are led and idle", || {
        let is_idle = |replica: &Arc<Replica>| {
            let status = replica.status();
            replica.is_leader()
                && Some(0) < status.last_index
                && status.applied_index == status.last_index
        };
        Some(host.replicas()).filter(|all| all.len() as u64 == SHARDS && all.iter().all(is_idle))
    })
    .await;

    stall.begin();
    let map = Some(FeatureMap::new("test".to_owned(), &vec![7; 100_000]));
    let before = applied(&replicas);
    for replica in replicas.clone() {
        let write = Write::SetFeatureMap { id: anchor(0).id, map: map.clone(), if_version: None };
        let operation = OperationId { request_id: RequestId(2), item: 0 };
        let command = Command { operation, epoch: replica.state().descriptor.epoch, write };
        tokio::spawn(async move { replica.propose(vec![command], PATIENCE).await });
    }
    let appended = || replicas.iter().filter_map(|it| it.status().last_index).sum::<u64>();
    eventually("each log has its map", || (appended() == before + SHARDS).then_some(())).await;
    let observer = tokio::spawn(async move {
        stall.end();
        let (mut seen, mut step_max) = (before, 0);
        while seen < before + SHARDS {
            tokio::task::yield_now().await;
            let now = applied(&replicas);
            (seen, step_max) = (now, step_max.max(now - seen));
        }
        step_max
    });
    let step_max = tokio::time::timeout(PATIENCE, observer).await.unwrap().unwrap();
    assert!(step_max <= 2, "{step_max} large entries were applied in a row");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_says_how_much_of_its_log_it_has_replayed() {
    // Without a checkpoint a power cut loses all that was applied.
    let config = ConsensusConfig { checkpoint_interval_ms: 600_000, ..test_config() };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let node = (cluster.leader_of(shard).await + 1) % 3;
    let replica = |cluster: &TestCluster| cluster.nodes[node].host().replica(shard);
    for item in 0..30 {
        cluster.write(shard, item).await;
    }
    eventually("it has applied all", || replica(&cluster).filter(|it| it.state().anchors == 30))
        .await;
    assert_eq!(replica(&cluster).unwrap().replay(), Replay::default());
    cluster.nodes[node].crash(true).await;
    cluster.nodes[node].disk.hold.arm(shard);
    cluster.restart(node).await;
    let replay = || Some(replica(&cluster)?.replay());
    let held = eventually("it replays", || replay().filter(|replay| 30 <= replay.entries)).await;
    assert_eq!(held.applied, 0);
    let hold = &cluster.nodes[node].disk.hold;
    eventually("its first entry is held", || hold.is_holding().then_some(())).await;
    hold.release();
    eventually("the replay ends", || replay().filter(|it| it.applied == it.entries)).await;
    assert_eq!(replica(&cluster).unwrap().state().anchors, 30);
}
