//! The fence between a failed-over region and the rest of the cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{
    CallError, FailoverError, Host, MemberChange, ProposeError, ReadLevel, join_with_failovers,
};
use anchorhold_model::catalog::{CatalogCommand, Failover, NodeState};
use anchorhold_model::{Command, NodeId, OperationId, ReplicaId, RequestId, Timestamp, Write};
use anchorhold_proto::peer_v1::{LinkFrame, LinkMessage, SnapshotChunk};
use bytes::Bytes;
use futures::stream;

use crate::members::change;
use crate::seeding::{connect, hello};
use crate::support::{PATIENCE, TestCluster, anchor, eventually};

const HELLO_MESSAGE: u32 = 1;

pub(crate) fn failover(epoch: u16, region: &str, without: &[NodeId]) -> Failover {
    let without = without.iter().copied().collect();
    Failover { epoch, region: region.to_owned(), without, last_sync_time: Timestamp(1_000) }
}

fn host(cluster: &TestCluster, node: usize) -> &Host {
    cluster.nodes[node].host()
}

fn id(cluster: &TestCluster, node: usize) -> NodeId {
    cluster.nodes[node].identity.node_id
}

fn cut(cluster: &TestCluster, from: usize, to: usize) {
    cluster.wires.cut(&cluster.nodes[from].address, &cluster.nodes[to].address);
}

async fn call(cluster: &TestCluster, from: usize, to: usize) -> Result<Bytes, CallError> {
    host(cluster, from).call(id(cluster, to), Bytes::new(), PATIENCE).await
}

async fn assert_apart(cluster: &TestCluster, one: usize, other: usize) {
    for (from, to) in [(one, other), (other, one)] {
        let refused = call(cluster, from, to).await.unwrap_err();
        assert!(refused.to_string().contains("fenced"), "{from} to {to}: {refused}");
        let forward = host(cluster, from).forward(id(cluster, to), Bytes::new(), PATIENCE);
        assert!(forward.await.is_err(), "{from} to {to}");
    }
}

async fn wait_fenced(cluster: &TestCluster, nodes: &[usize]) {
    let is_fenced = |node: &usize| host(cluster, *node).is_fenced();
    eventually("the nodes are fenced", || nodes.iter().all(is_fenced).then_some(())).await;
}

/// What a node answers to a link and to a snapshot in another node's name.
async fn raft_refusals(cluster: &TestCluster, from: usize, to: usize) -> [Option<String>; 2] {
    let mut peer = connect(cluster, to).await;
    let content = hello(cluster, from, to);
    let chunk = SnapshotChunk { hello: content.clone(), ..SnapshotChunk::default() };
    let messages = vec![LinkMessage { kind: HELLO_MESSAGE, content, ..LinkMessage::default() }];
    let link = peer.link(stream::iter([LinkFrame { messages }])).await.err();
    let snapshot = peer.install_snapshot(stream::iter([chunk])).await.err();
    [link, snapshot].map(|refusal| refusal.map(|status| status.message().to_owned()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_from_a_named_node_reaches_a_replica_after_the_record() {
    let mut cluster = TestCluster::start_in(&["north", "north", "north", "south"]).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let learner =
        MemberChange::AddLearner { node: id(&cluster, 3), replica_id: ReplicaId(1 << 48 | 16) };
    change(&cluster, shard, &learner).await;
    let kept = cluster.write(shard, 1).await;
    let copy = host(&cluster, 3).replica(shard).unwrap();
    eventually("south has the write", || copy.anchor(kept).unwrap()).await;
    let last_index = copy.status().last_index;

    // North hears nothing from south, and goes on sending over its open links.
    (0..3).for_each(|north| cut(&cluster, 3, north));
    let record = failover(2, "north", &[]);
    host(&cluster, 3).record_failover(record.clone()).await.unwrap();
    let lost = cluster.write(shard, 2).await;
    cluster.wires.heal();
    wait_fenced(&cluster, &[0, 1, 2]).await;
    assert_eq!(copy.status().last_index, last_index);
    assert_eq!(host(&cluster, 3).fenced_by(), None);
    drop(copy);

    // Both sides remember, and north still has all that it committed, for reads only.
    for node in 0..4 {
        cluster.nodes[node].crash(true).await;
    }
    for node in 0..4 {
        cluster.restart(node).await;
        assert_eq!(host(&cluster, node).failovers(), std::slice::from_ref(&record));
    }
    assert_apart(&cluster, 0, 3).await;
    for refusal in raft_refusals(&cluster, 0, 3).await {
        assert!(refusal.unwrap().contains("fenced"));
    }
    let leader = host(&cluster, cluster.leader_of(shard).await).replica(shard).unwrap();
    leader.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
    assert!(leader.anchor(lost).unwrap().is_some());
    let command = |write| Command {
        operation: OperationId { request_id: RequestId(3), item: 0 },
        epoch: leader.state().descriptor.epoch,
        write,
    };
    let refused = leader.propose(vec![command(Write::Create(Box::new(anchor(3))))], PATIENCE).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { leader: None, .. })), "{refused:?}");
    leader.propose(vec![command(Write::Tick)], PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_spreads_to_nodes_that_cannot_reach_its_origin() {
    let cluster = TestCluster::start_in(&["north", "north", "south", "south", "east"]).await;
    // Node 2 records. It reaches only east, which reaches only one node of north.
    for (one, other) in [(2, 0), (2, 1), (2, 3), (4, 1), (4, 3)] {
        cut(&cluster, one, other);
        cut(&cluster, other, one);
    }
    let record = failover(2, "north", &[id(&cluster, 3)]);
    host(&cluster, 2).record_failover(record.clone()).await.unwrap();
    wait_fenced(&cluster, &[0, 1, 3]).await;
    assert_eq!(host(&cluster, 4).failovers(), [record]);
    cluster.wires.heal();
    call(&cluster, 4, 2).await.unwrap();
    call(&cluster, 3, 1).await.unwrap();
    assert_apart(&cluster, 2, 3).await;
    assert_apart(&cluster, 4, 0).await;

    // Nodes that different failovers fenced have different histories.
    host(&cluster, 4).record_failover(failover(3, "south", &[])).await.unwrap();
    wait_fenced(&cluster, &[2]).await;
    assert_apart(&cluster, 2, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_that_failed_each_other_over_stay_apart_and_unfenced() {
    let cluster = TestCluster::start_in(&["north", "south"]).await;
    cut(&cluster, 0, 1);
    cut(&cluster, 1, 0);
    let records = [failover(3, "south", &[]), failover(2, "north", &[])];
    for (node, record) in records.iter().enumerate() {
        host(&cluster, node).record_failover(record.clone()).await.unwrap();
    }
    cluster.wires.heal();
    assert_apart(&cluster, 0, 1).await;
    // Neither dials the other, so the test delivers their handshakes.
    for (from, to) in [(0, 1), (1, 0)] {
        assert!(raft_refusals(&cluster, from, to).await[0].as_ref().unwrap().contains("fenced"));
        assert_eq!(host(&cluster, to).failovers(), records[to..=to]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_one_epoch_merge_and_bad_ones_change_nothing() {
    let cluster = TestCluster::start_in(&["south"]).await;
    let (host, file) = (host(&cluster, 0), &cluster.nodes[0].disk.failovers);
    let earlier = Failover { last_sync_time: Timestamp(5), ..failover(2, "north", &[NodeId(7)]) };
    let third = failover(3, "east", &[]);
    for record in [&third, &earlier, &failover(2, "north", &[NodeId(8)]), &earlier] {
        host.record_failover(record.clone()).await.unwrap();
    }
    let conflict = FailoverError::Conflict { epoch: 2, region: "north".to_owned() };
    assert_eq!(host.record_failover(failover(2, "south", &[])).await, Err(conflict));
    for invalid in [failover(1, "north", &[]), failover(4, "", &[])] {
        assert_eq!(host.record_failover(invalid).await, Err(FailoverError::Invalid));
    }
    let expected = [Failover { without: [NodeId(7), NodeId(8)].into(), ..earlier }, third];
    assert_eq!(host.failovers(), expected);
    assert_eq!(*file.records.lock(), expected);

    host.record_failover(failover(4, "south", &[])).await.unwrap();
    assert_eq!(host.record_failover(failover(5, "west", &[])).await, Err(FailoverError::Fenced));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_save_a_record_refuses_its_peers_until_it_can() {
    let cluster = TestCluster::start_in(&["south", "south"]).await;
    let (file, record) = (&cluster.nodes[0].disk.failovers, failover(2, "north", &[]));
    file.is_full.store(true, Ordering::SeqCst);
    let recorded = host(&cluster, 0).record_failover(record.clone()).await;
    assert!(matches!(recorded, Err(FailoverError::NotSaved { .. })), "{recorded:?}");
    let refused = call(&cluster, 1, 0).await.unwrap_err();
    assert!(refused.to_string().contains("cannot be saved"), "{refused}");
    file.is_full.store(false, Ordering::SeqCst);
    call(&cluster, 1, 0).await.unwrap();
    assert_eq!(*file.records.lock(), [record]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_learns_at_its_start_even_under_another_region() {
    let mut cluster = TestCluster::start_in(&["south", "north"]).await;
    cluster.nodes[1].crash(false).await;
    host(&cluster, 0).record_failover(failover(2, "north", &[])).await.unwrap();
    cluster.nodes[1].region = "south".to_owned();
    cluster.restart(1).await;
    wait_fenced(&cluster, &[1]).await;
    assert_apart(&cluster, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_the_lost_region_in_the_new_epoch() {
    let mut cluster = TestCluster::start_in(&["south", "north"]).await;
    let record = failover(2, "north", &[]);
    host(&cluster, 0).record_failover(record.clone()).await.unwrap();
    wait_fenced(&cluster, &[1]).await;
    let (node, seams) = cluster.newcomer("north");
    for (at, reason) in [(0, "is not finished"), (1, "is fenced")] {
        let at = [cluster.nodes[at].address.clone()];
        let refused = join_with_failovers(&at, 99, &node, &seams).await.unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
    let fail_over = CatalogCommand::FailOver { failover: record.clone() };
    host(&cluster, 0).propose_catalog(fail_over, PATIENCE).await.unwrap();

    let new = cluster.add_node("north", 0).await;
    assert_eq!(host(&cluster, new).failovers(), [record]);
    assert_eq!(cluster.nodes[new].identity.cluster_epoch, 2);
    assert_eq!(host(&cluster, new).fenced_by(), None);
    call(&cluster, new, 0).await.unwrap();
    call(&cluster, 0, new).await.unwrap();
    let catalog = host(&cluster, new).catalog();
    eventually("it has the catalog", || (catalog.borrow().cluster_epoch() == 2).then_some(()))
        .await;
    assert!(call(&cluster, new, 1).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_lagging_catalog_admits_a_node_after_a_finished_failover() {
    let cluster = TestCluster::start_in(&["south", "south", "north"]).await;
    let record = failover(2, "north", &[]);
    for number in [0, 1] {
        host(&cluster, number).record_failover(record.clone()).await.unwrap();
    }
    let lagging = [cluster.nodes[1].address.clone()];
    cluster.wires.cut(&cluster.nodes[0].address, &lagging[0]);
    let fail_over = CatalogCommand::FailOver { failover: record };
    host(&cluster, 0).propose_catalog(fail_over, PATIENCE).await.unwrap();
    assert_eq!(host(&cluster, 1).catalog().borrow().cluster_epoch(), 1);

    let (mut node, seams) = cluster.newcomer("north");
    node.peer_address = cluster.nodes[2].address.clone();
    node.client_address = node.peer_address.clone();
    let heal = async {
        // Lets the request arrive while the catalog still lags.
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.wires.heal();
    };
    let (joined, ()) = tokio::join!(join_with_failovers(&lagging, 99, &node, &seams), heal);
    assert_eq!(joined.unwrap().identity.cluster_epoch, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_hands_the_catalog_over_and_is_then_refused_on_links_and_snapshots() {
    let cluster = TestCluster::start(4).await;
    assert_eq!(raft_refusals(&cluster, 0, 1).await[0], None);
    let node_id = id(&cluster, 0);
    let from = host(&cluster, 0).catalog().borrow().nodes[&node_id].state;
    let remove = CatalogCommand::SetNodeState { node_id, from, state: NodeState::Removed };
    host(&cluster, 0).propose_catalog(remove, PATIENCE).await.unwrap();
    let refused = async {
        let has_left = |refusal: &Option<String>| {
            refusal.as_ref().is_some_and(|reason| reason.contains("has left"))
        };
        while !raft_refusals(&cluster, 0, 1).await.iter().all(has_left) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, refused).await.unwrap();
    let catalog = host(&cluster, 1).catalog_replica();
    eventually("another node leads the catalog", || {
        catalog.leader().filter(|leader| leader.node_id != node_id)
    })
    .await;
    catalog.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
}
