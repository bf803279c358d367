//! An election needs the vote of a node that has no replica of the shard.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::MemberChange;
use anchorhold_model::catalog::{CatalogCommand, Operator, Reason, Step};
use anchorhold_model::{ShardId, Timestamp};
use anchorhold_storage::{GroupId, LogStore as _, LogWrite, MemoryState};

use crate::members::change;
use crate::split::{
    assert_all_there, busy, load, make_files, settle, split, whole_of, write_until_purged,
};
use crate::support::{PATIENCE, TestCluster, eventually};

fn group(shard: ShardId) -> GroupId {
    GroupId { shard: shard.0, incarnation: 1 }
}

/// Watches a node for several times as long as a voter waits before it asks for the replica.
async fn assert_not_created(cluster: &TestCluster, node: usize, shard: ShardId) {
    for _ in 0..1_000 {
        assert!(cluster.nodes[node].host().replica(shard).is_none(), "it can vote again");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_elects_a_leader_with_the_vote_of_a_node_that_missed_the_split() {
    let mut cluster = TestCluster::start_with(3, busy()).await;
    let shard = cluster.create_account("missed", Vec::new()).await[0];
    let whole = whole_of(&cluster, shard);
    let mut ids = load(&cluster, 0, 60).await;
    let away = (cluster.leader_of(shard).await + 1) % 3;
    cluster.nodes[away].crash(true).await;
    let child = split(&cluster, shard, 1).await;
    ids.extend(write_until_purged(&cluster, away, [shard, child]).await);
    let leader = cluster.leader_of(child).await;
    // A plan to remove the node changes nothing: it needs a leader too.
    let (host, node) = (cluster.nodes[leader].host().clone(), cluster.nodes[away].identity.node_id);
    let epoch = host.replica(child).unwrap().state().descriptor.epoch;
    eventually("the catalog has the child", || {
        (host.catalog().borrow().shards.get(&child)?.epoch == epoch).then_some(())
    })
    .await;
    let demote = Step::ChangeVoters { add: Vec::new(), remove: vec![node] };
    let (steps, reason) = (vec![demote, Step::RemoveReplica(node)], Reason::ReplicaBalance(node));
    let operators = vec![Operator { shard_id: child, epoch, steps, reason, live_voters: 2 }];
    let start = CatalogCommand::StartOperators { operators, deadline: Timestamp(u64::MAX) };
    host.propose_catalog(start, PATIENCE).await.unwrap();
    let runs = || host.catalog().borrow().operators.get(&child).map(drop);
    eventually("the operator runs", runs).await;
    drop(host);
    cluster.nodes[leader].crash(true).await;
    cluster.restart(away).await;
    assert_eq!(settle(&cluster, whole).await.len(), 2);
    assert_all_there(&cluster, &ids).await;

    ids.extend(load(&cluster, 100, 60).await);
    cluster.restart(leader).await;
    settle(&cluster, whole).await;
    assert_all_there(&cluster, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a replica that must not come"]
async fn a_child_that_has_lost_all_but_its_replica_record_is_not_created_again() {
    let mut cluster = TestCluster::start_with(3, busy()).await;
    let shard = cluster.create_account("record", Vec::new()).await[0];
    load(&cluster, 0, 60).await;
    let child = split(&cluster, shard, 1).await;
    load(&cluster, 100, 60).await;
    make_files(&cluster, child).await;
    let lost = (cluster.leader_of(child).await + 1) % 3;
    cluster.nodes[lost].crash(true).await;
    write_until_purged(&cluster, lost, [shard, child]).await;
    let disk = &mut cluster.nodes[lost].disk;
    disk.state = Arc::new(MemoryState::new());
    disk.snapshots().remove_group(group(child)).unwrap();
    disk.log.submit(LogWrite::Drop { group: group(child) }, Box::new(|result| result.unwrap()));
    let leader = cluster.leader_of(child).await;
    cluster.nodes[leader].crash(true).await;
    cluster.restart(lost).await;
    eventually("the parent has left the child's keys", || {
        let parent = cluster.nodes[lost].host().replica(shard)?.state();
        (1 < parent.descriptor.epoch.version).then_some(())
    })
    .await;
    assert_not_created(&cluster, lost, child).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a replica that must not come"]
async fn a_broken_voter_is_not_created_again_while_the_operator_that_added_it_runs() {
    let mut cluster = TestCluster::start(4).await;
    let shard = cluster.create_account("moved", Vec::new()).await[0];
    load(&cluster, 0, 20).await;
    let leader = cluster.leader_of(shard).await;
    let [old, new] = [(leader + 1) % 3, 3].map(|node| cluster.nodes[node].identity.node_id);
    let host = cluster.nodes[3].host().clone();
    let operator = Operator {
        shard_id: shard,
        epoch: cluster.nodes[leader].host().replica(shard).unwrap().state().descriptor.epoch,
        steps: vec![Step::AddLearner(new)],
        reason: Reason::ReplicaBalance(old),
        live_voters: 3,
    };
    let (operators, deadline) = (vec![operator], Timestamp(u64::MAX));
    let start = CatalogCommand::StartOperators { operators, deadline };
    host.propose_catalog(start, PATIENCE).await.unwrap();
    let replica_id = eventually("the operator runs", || {
        Some(host.catalog().borrow().operators.get(&shard)?.replica_id(0))
    })
    .await;
    drop(host);
    change(&cluster, shard, &MemberChange::AddLearner { node: new, replica_id }).await;
    let swap = MemberChange::ChangeVoters { add: vec![new], remove: vec![old] };
    change(&cluster, shard, &swap).await;
    eventually("all members know the new voter", || {
        let replicas = cluster.nodes.iter().map(|node| node.host().replica(shard));
        let mut states = replicas.flatten().map(|replica| replica.state());
        states.all(|state| state.descriptor.voters().all(|it| it.node_id != old)).then_some(())
    })
    .await;
    // Only its catalog tells a node that the files of a replica are missing.
    eventually("the catalog names the new replica", || {
        cluster.nodes[3].host().catalog().borrow().shards[&shard].replica_on(new)
    })
    .await;

    cluster.nodes[3].crash(false).await;
    cluster.nodes[3].disk.snapshots().remove_group(group(shard)).unwrap();
    cluster.nodes[leader].crash(true).await;
    cluster.restart(3).await;
    eventually("the replica is broken", || cluster.nodes[3].host().broken_replicas().pop()).await;
    assert_not_created(&cluster, 3, shard).await;
}
