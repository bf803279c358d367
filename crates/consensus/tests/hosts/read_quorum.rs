//! The messages that a linearizable read costs, and the replicas that count for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, ReadError, ReadLevel, Replica};
use anchorhold_model::{ReplicaId, ShardId};
use anchorhold_storage::{GroupId, LogPosition, LogStore as _, LogWrite, Lost};

use crate::followers::send_request;
use crate::members::{change, no_elections};
use crate::support::{HOME, PATIENCE, TestCluster, eventually};

/// Kinds of link messages.
const APPEND: u32 = 2;
const READ_INDEX: u32 = 6;
const ANSWER: u32 = 7;
const CONFIRM_TERM: u32 = 10;

/// A cluster with one shard, whose voters are the first three nodes. Node 0 leads it.
struct Setup {
    cluster: TestCluster,
    shard: ShardId,
}

impl Setup {
    async fn start(nodes: usize) -> Self {
        let config = ConsensusConfig { slow_link_ms: 0, ..no_elections() };
        let cluster = TestCluster::start_in_on(&vec![HOME; nodes], config, || None).await;
        let shard = cluster.create_account("a", Vec::new()).await[0];
        let node = cluster.nodes[0].identity.node_id;
        change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
        cluster.write(shard, 0).await;
        Self { cluster, shard }
    }

    async fn replica(&self, node: usize) -> Arc<Replica> {
        eventually("it is open", || self.cluster.nodes[node].host().replica(self.shard)).await
    }

    /// Reads at a node. Returns the requests that all nodes received meanwhile, by kind.
    async fn read(&self, node: usize) -> BTreeMap<u32, u64> {
        let received = || self.cluster.nodes.iter().flat_map(|node| node.disk.hooks.requests());
        let (before, mut counts) = (received().collect::<Vec<_>>(), BTreeMap::new());
        self.replica(node).await.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        received().for_each(|(kind, count)| *counts.entry(kind).or_default() += count);
        before.into_iter().for_each(|(kind, count)| *counts.entry(kind).or_default() -= count);
        counts.retain(|_, count| *count != 0);
        counts
    }

    /// Waits for three reads in a row that each send so many requests to confirm the term and no
    /// others. On a busy machine a late response adds a round of heartbeats to some reads.
    async fn expect_cost(&self, node: usize, requests: u64) {
        let (mut streak, mut last) = (0, BTreeMap::new());
        let settle = async {
            while streak < 3 {
                last = self.read(node).await;
                let is_expected = last == BTreeMap::from([(CONFIRM_TERM, requests)]);
                streak = if is_expected { streak + 1 } else { 0 };
            }
        };
        let settled = tokio::time::timeout(PATIENCE, settle).await;
        assert!(settled.is_ok(), "a read at node {node} sends {last:?}");
    }

    /// Writes an anchor, and finds it by a read at every node.
    async fn write_and_read(&self, item: u64) {
        let id = self.cluster.write(self.shard, item).await;
        for node in (0..self.cluster.nodes.len()).rev() {
            self.read(node).await;
            assert!(self.replica(node).await.anchor(id).unwrap().is_some(), "node {node}");
        }
    }

    fn address(&self, node: usize) -> &str {
        &self.cluster.nodes[node].address
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_takes_one_request() {
    let setup = Setup::start(3).await;
    setup.write_and_read(1).await;
    for leader in [1, 0] {
        let node = setup.cluster.nodes[leader].identity.node_id;
        change(&setup.cluster, setup.shard, &MemberChange::TransferLeader { node }).await;
        setup.write_and_read(2 + leader as u64).await;
        for node in 0..3 {
            setup.expect_cost(node, 1).await;
        }
    }
    // One of the two is the nearest voter.
    for silent in [1, 2] {
        setup.cluster.wires.cut(setup.address(0), setup.address(silent));
        setup.expect_cost(0, 1).await;
        setup.cluster.wires.heal();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_need_a_majority_of_the_voters_while_three_become_five() {
    let setup = Setup::start(5).await;
    let Setup { cluster, shard } = &setup;
    let added = [3, 4].map(|node| cluster.nodes[node].identity.node_id);
    for (node, id) in added.into_iter().zip([16, 32]) {
        let replica_id = ReplicaId(1 << 48 | id);
        change(cluster, *shard, &MemberChange::AddLearner { node, replica_id }).await;
    }
    for (node, requests) in [(0, 1), (1, 1), (3, 2)] {
        setup.expect_cost(node, requests).await;
    }
    let is_changed = AtomicBool::new(false);
    let promote = async {
        let promote = MemberChange::ChangeVoters { add: added.to_vec(), remove: Vec::new() };
        change(cluster, *shard, &promote).await;
        is_changed.store(true, Ordering::Relaxed);
    };
    let work = async {
        for item in (1..).take_while(|_| !is_changed.load(Ordering::Relaxed)) {
            setup.write_and_read(item).await;
        }
    };
    tokio::join!(promote, work);
    for node in 0..5 {
        setup.expect_cost(node, 2).await;
    }
    for from in 0..2 {
        (2..5).for_each(|to| cluster.wires.cut(setup.address(from), setup.address(to)));
    }
    for node in 0..2 {
        let replica = setup.replica(node).await;
        let read = replica.read_barrier(ReadLevel::Linearizable, Duration::from_millis(300)).await;
        assert!(matches!(read, Err(ReadError::NoLeader { .. })), "node {node}: {read:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_with_an_outdated_membership_gets_no_read_index() {
    let setup = Setup::start(4).await;
    let (Setup { cluster, shard }, leader) = (&setup, setup.replica(0).await);
    // Claims each entry of the log as the reader's membership, and returns those that get an index.
    let accepted = || async {
        let group = GroupId { shard: shard.0, incarnation: 1 };
        let (to, term, mut accepted) = (leader.replica_id().0, leader.status().term, Vec::new());
        for entry in cluster.nodes[0].disk.log.read(group, 0..1_000, usize::MAX).unwrap() {
            let membership = Some((entry.position.term, entry.position.index));
            let request = postcard::to_stdvec(&(to, term, membership, membership)).unwrap();
            let response = send_request(cluster, (1, 0), *shard, CONFIRM_TERM, request).await;
            assert_eq!(response.kind, ANSWER, "{response:?}");
            let index: Option<u64> = postcard::from_bytes(&response.content).unwrap();
            accepted.extend(index.map(|_| entry.position.index));
        }
        accepted
    };
    let before = accepted().await;
    let (node, replica_id) = (cluster.nodes[3].identity.node_id, ReplicaId(1 << 48 | 16));
    change(cluster, *shard, &MemberChange::AddLearner { node, replica_id }).await;
    setup.write_and_read(1).await;
    let after = accepted().await;
    assert!(before.len() == 1 && after.len() == 1 && before < after, "{before:?}, {after:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_voter_confirms_no_term_and_is_asked_last() {
    let mut setup = Setup::start(4).await;
    let (node, replica_id) = (setup.cluster.nodes[3].identity.node_id, ReplicaId(1 << 48 | 16));
    change(&setup.cluster, setup.shard, &MemberChange::AddLearner { node, replica_id }).await;
    setup.write_and_read(1).await;
    // The fenced voter is the nearest. It cannot dial the leader to have its fence lifted.
    setup.cluster.wires.slow_down(setup.address(2), Duration::from_millis(10));
    setup.cluster.wires.refuse(setup.address(1), setup.address(0));
    setup.cluster.nodes[1].crash(false).await;
    let group = GroupId { shard: setup.shard.0, incarnation: 1 };
    let log = &setup.cluster.nodes[1].disk.log;
    let last = log.group(group).unwrap().last.unwrap();
    let to = LogPosition { index: last.index + 1_000, ..last };
    let lost = Lost { to, hard_state_known: true };
    log.submit(LogWrite::MarkLost { group, from: last.index + 1, lost }, Box::new(Result::unwrap));
    setup.cluster.restart(1).await;
    let id = setup.cluster.write(setup.shard, 2).await;
    let fenced = setup.replica(1).await;
    eventually("it follows", || fenced.anchor(id).unwrap()).await;
    setup.expect_cost(0, 1).await;

    setup.cluster.nodes[2].crash(false).await;
    for _ in 0..10 {
        let sent = setup.read(0).await;
        assert!(sent.contains_key(&APPEND), "confirmed without heartbeats: {sent:?}");
    }
    // A replica that does not lead asks the leader for that round.
    let sent = setup.read(3).await;
    assert!(sent.contains_key(&READ_INDEX) && sent.contains_key(&APPEND), "{sent:?}");
    assert!(setup.replica(3).await.anchor(id).unwrap().is_some());
    assert!(fenced.fence().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_reads_at_one_leader_share_rounds() {
    let setup = Setup::start(3).await;
    setup.expect_cost(0, 1).await;
    let requests = || -> u64 {
        let nodes = setup.cluster.nodes.iter();
        nodes.filter_map(|node| node.disk.hooks.requests().remove(&CONFIRM_TERM)).sum()
    };
    let (before, leader, mut reads) = (requests(), setup.replica(0).await, Vec::new());
    while reads.len() < 500 {
        let mut read = Box::pin(leader.read_barrier(ReadLevel::Linearizable, PATIENCE));
        if futures::poll!(&mut read).is_pending() {
            reads.push(read);
        }
    }
    // The first reads keep their permits until the others have ended.
    for read in reads.into_iter().rev() {
        read.await.unwrap();
    }
    assert!(requests() - before < 250, "{} requests", requests() - before);
}
