use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, ProposeError};
use anchorhold_model::{Command, Epoch, Key, KeyRange, OperationId, RequestId, Write};
use anchorhold_storage::{GroupId, LogStore as _};

use crate::cuts::propose_at;
use crate::support::{PATIENCE, TestCluster, anchor, eventually, test_config};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_reaches_every_replica_and_its_listener() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut written = BTreeSet::new();
    for item in 0..50 {
        written.insert(cluster.write(shard, item).await);
    }
    for node in &cluster.nodes {
        let replica = node.host().replica(shard).unwrap();
        eventually("all are applied", || {
            let mut found = BTreeSet::new();
            replica
                .scan_anchors(KeyRange { start: Key(0), end: None }, &mut |anchor| {
                    found.insert(anchor.id);
                    ControlFlow::Continue(())
                })
                .unwrap();
            // Rows are seen before the state that counts them, and before the listener is told.
            let counted = replica.state().anchors;
            let heard = node.heard.anchors.lock().len();
            assert!(counted <= 50 && heard <= 50, "{counted} counted, {heard} heard");
            (found == written && counted == 50 && heard == 50).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_wait_together_share_entries() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 0).await;
    let leader = cluster.leader_of(shard).await;
    let replica = cluster.nodes[leader].host().replica(shard).unwrap();
    let before = replica.status().last_index.unwrap();
    let writes = (1..=500).map(|item| cluster.write(shard, item));
    futures::future::join_all(writes).await;
    let entries = replica.status().last_index.unwrap() - before;
    assert!(entries < 100, "500 writes took {entries} entries");
    assert_eq!(replica.state().anchors, 501);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_was_given_up_before_its_turn_is_not_made() {
    let config = ConsensusConfig {
        entries_in_flight_max: 1,
        // A write counts for 166: there is room for three, and for no more if any is counted for ever.
        shard_bytes_in_flight_max: 400,
        ..test_config()
    };
    let cluster = TestCluster::start_with(1, config).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 0).await;
    let node = &cluster.nodes[0];
    let group = GroupId { shard: shard.0, incarnation: 1 };
    let last = || node.disk.log.group(group).and_then(|log| log.last);
    for round in 1..4 {
        let [first, given_up, next] = [0, 1, 2].map(|item| 10 * round + item);
        let before = last();
        node.disk.stall.begin();
        let others = async {
            eventually("the first one is under way", || (before < last()).then_some(())).await;
            let pause = Duration::from_millis(50);
            let unknown = propose_at(&cluster, 0, shard, given_up, pause).await;
            assert!(matches!(unknown, Err(ProposeError::OutcomeUnknown { .. })), "{unknown:?}");
            node.disk.stall.end();
            cluster.write(shard, next).await;
        };
        let (written, ()) = tokio::join!(propose_at(&cluster, 0, shard, first, PATIENCE), others);
        written.unwrap();
        // The next one came after it.
        let replica = node.host().replica(shard).unwrap();
        assert_eq!(replica.anchor(anchor(given_up).id).unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_that_writes_as_much_as_a_node_takes_keeps_no_other_one_out() {
    // A write counts for 166 or so: not even all of this has room for a thousand.
    let config = ConsensusConfig { node_bytes_in_flight_max: 100_000, ..test_config() };
    let cluster = TestCluster::start_with(1, config).await;
    let greedy = cluster.create_account("greedy", Vec::new()).await[0];
    let modest = cluster.create_account("modest", Vec::new()).await[0];
    // What is taken stays under way.
    cluster.nodes[0].disk.stall.begin();
    let many = (0..1_000).map(|item| propose_at(&cluster, 0, greedy, item, PATIENCE));
    let others = async {
        let moment = Duration::from_millis(50);
        loop {
            let one_more = propose_at(&cluster, 0, greedy, 1_000, moment).await;
            if matches!(one_more, Err(ProposeError::Busy { .. })) {
                break;
            }
        }
        let taken = propose_at(&cluster, 0, modest, 1_001, moment).await;
        cluster.nodes[0].disk.stall.end();
        assert!(matches!(taken, Err(ProposeError::OutcomeUnknown { .. })), "{taken:?}");
    };
    tokio::join!(futures::future::join_all(many), others);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_epoch_is_refused_with_the_descriptor() {
    let cluster = TestCluster::start(1).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let replica = cluster.nodes[0].host().replica(shard).unwrap();
    let command = Command {
        operation: OperationId { request_id: RequestId(1), item: 0 },
        epoch: Epoch { version: 99, ..replica.state().descriptor.epoch },
        write: Write::Create(Box::new(anchor(1))),
    };
    match replica.propose(vec![command], Duration::from_secs(5)).await {
        Err(ProposeError::StaleEpoch { descriptor, .. }) => {
            assert_eq!(*descriptor, replica.state().descriptor);
        }
        other => panic!("{other:?}"),
    }
}
