//! A region is lost and its pair takes over, from whatever its replicas had received.

mod missed_split;

use std::sync::Arc;
use std::time::Duration;

#[cfg(debug_assertions)]
use anchorhold_consensus::hooks::Mutant;
use anchorhold_consensus::{ConsensusConfig, MemberChange, ReadLevel, TakeoverError};
use anchorhold_model::catalog::{
    CatalogCommand, Failover, NodeState, RegionChange, SchedulerRecord,
};
use anchorhold_model::{
    AccountNumber, AnchorId, Command, Entry, Epoch, Key, KeyRange, NodeId, OperationId, ReplicaId,
    RequestId, ShardDescriptor, ShardId, Stamp, Timestamp, Write, row,
};
use anchorhold_storage::{
    GroupId, HardState, LogEntry, LogPosition, LogStore as _, LogWrite, MemoryState,
};

use crate::members::{change, no_elections};
use crate::split::{owner, settle, split, write};
use crate::support::{PATIENCE, TestCluster, anchor, eventually, test_config};

const NORTH: [usize; 3] = [0, 1, 2];
const SOUTH: [usize; 3] = [3, 4, 5];
const FORCED_TERM: u64 = 2 << 32;

fn whole() -> KeyRange {
    KeyRange::of_account(AccountNumber(1))
}

fn failover() -> Failover {
    let region = "north".to_owned();
    Failover { epoch: 2, region, without: [].into(), last_sync_time: Timestamp(0) }
}

fn node(cluster: &TestCluster, number: usize) -> NodeId {
    cluster.nodes[number].identity.node_id
}

async fn propose(cluster: &TestCluster, command: CatalogCommand) {
    cluster.nodes[0].host().propose_catalog(command, PATIENCE).await.unwrap();
}

/// North and south, paired, and further nodes in other regions.
async fn paired(others: &[&str]) -> TestCluster {
    paired_with(others, test_config()).await
}

async fn paired_with(others: &[&str], config: ConsensusConfig) -> TestCluster {
    let regions = [&["north"; 3][..], &["south"; 3], others].concat();
    let cluster = TestCluster::start_in_on(&regions, config, || None).await;
    let change = RegionChange::Pair { pair: "south".to_owned() };
    propose(&cluster, CatalogCommand::SetRegion { region: "north".to_owned(), change }).await;
    cluster
}

/// The first account, with voters in north and learners on these nodes.
async fn account(cluster: &TestCluster, cuts: Vec<Key>, learners: &[usize]) -> Vec<ShardId> {
    let command = CatalogCommand::CreateAccount {
        request_id: RequestId(1),
        name: "app".to_owned(),
        class: anchorhold_model::catalog::DEFAULT_CLASS,
        number: None,
        keys: Vec::new(),
        placements: vec![NORTH.map(|number| node(cluster, number)).to_vec(); cuts.len() + 1],
        cuts,
    };
    propose(cluster, command).await;
    let shards = eventually("every node knows the account", || {
        let catalogs = cluster.nodes.iter().map(|node| node.host().catalog().borrow().clone());
        let known = catalogs.min_by_key(|catalog| catalog.shards.len())?;
        (!known.shards.is_empty()).then(|| known.shards.keys().copied().collect::<Vec<_>>())
    });
    let shards = shards.await;
    for shard in &shards {
        for number in learners {
            add_learner(cluster, *shard, *number).await;
        }
    }
    shards
}

async fn add_learner(cluster: &TestCluster, shard: ShardId, number: usize) {
    let node = node(cluster, number);
    let epoch = cluster.nodes[number].host().catalog().borrow().cluster_epoch();
    let replica_id = ReplicaId::new(epoch, 16 + number as u64);
    change(cluster, shard, &MemberChange::AddLearner { node, replica_id }).await;
}

/// Writes anchors that are spread over the account, and waits until these nodes have them.
async fn load(cluster: &TestCluster, items: std::ops::Range<u64>, at: &[usize]) -> Vec<AnchorId> {
    let mut ids = Vec::new();
    for item in items {
        ids.push(write(cluster, item * 83).await);
    }
    eventually("the learners have the anchors", || {
        at.iter().all(|number| ids.iter().all(|id| has(cluster, *number, *id))).then_some(())
    })
    .await;
    ids
}

fn has(cluster: &TestCluster, number: usize, id: AnchorId) -> bool {
    cluster.nodes[number].host().replicas().iter().any(|replica| {
        replica.state().descriptor.range.contains_id(id) && replica.anchor(id).unwrap().is_some()
    })
}

fn cut_from_north(cluster: &TestCluster, number: usize) {
    let address = &cluster.nodes[number].address;
    for north in NORTH {
        cluster.wires.cut(&cluster.nodes[north].address, address);
        cluster.wires.cut(address, &cluster.nodes[north].address);
    }
}

async fn lose_north(cluster: &mut TestCluster) {
    for number in NORTH {
        cluster.nodes[number].crash(true).await;
    }
}

async fn fail_over(cluster: &TestCluster, at: usize) -> Vec<ShardDescriptor> {
    cluster.nodes[at].host().fail_over(failover(), false, PATIENCE).await.unwrap()
}

async fn catalog_digest(cluster: &TestCluster, number: usize) -> Option<u128> {
    let (replica, wait) = (cluster.nodes[number].host().catalog_replica(), Duration::from_secs(1));
    replica.read_barrier(ReadLevel::Linearizable, wait).await.ok()?;
    Some(replica.digest(None, wait, 1 << 30).await.ok()?.digest.0)
}

/// Whether two nodes' catalogs are equal, once both follow the leader.
async fn have_equal_catalogs(cluster: &TestCluster, one: usize, other: usize) -> bool {
    let compared = async {
        loop {
            let before = catalog_digest(cluster, one).await;
            let (between, after) =
                (catalog_digest(cluster, other).await, catalog_digest(cluster, one).await);
            if before.is_some() && between.is_some() && before == after {
                return before == between;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, compared).await.unwrap()
}

/// Three learners with logs of three lengths; only the longest two know of a split. Returns the
/// anchors that some learner has, and those that only north had.
async fn lose_north_with_unequal_logs(cluster: &mut TestCluster) -> [Vec<AnchorId>; 2] {
    let shard = account(cluster, Vec::new(), &SOUTH).await[0];
    let mut kept = load(cluster, 0..10, &SOUTH).await;
    cut_from_north(cluster, 3);
    kept.extend(load(cluster, 10..20, &[4, 5]).await);
    split(cluster, shard, 1).await;
    kept.extend(load(cluster, 20..25, &[4, 5]).await);
    cut_from_north(cluster, 4);
    kept.extend(load(cluster, 25..35, &[5]).await);
    cut_from_north(cluster, 5);
    let lost = load(cluster, 35..40, &[]).await;
    lose_north(cluster).await;
    [kept, lost]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_log_takes_over_and_the_others_become_equal_to_it() {
    let mut cluster = paired(&[]).await;
    let [mut kept, lost] = lose_north_with_unequal_logs(&mut cluster).await;
    let version_of = |cluster: &TestCluster, id| {
        let replicas = cluster.nodes[5].host().replicas();
        replicas[0].anchor(id).unwrap().unwrap().version
    };
    let version = version_of(&cluster, kept[0]);
    let shards = fail_over(&cluster, 3).await;
    assert_eq!(shards.iter().map(|shard| shard.epoch.incarnation).collect::<Vec<_>>(), [2, 2]);
    assert_eq!(version_of(&cluster, kept[0]), version);
    kept.extend(load(&cluster, 40..45, &SOUTH).await);
    for number in SOUTH {
        let id = write(&cluster, number as u64).await;
        for replica in cluster.nodes[number].host().replicas() {
            replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        }
        assert!(has(&cluster, number, id), "a read at node {number} misses the write before it");
    }
    assert_eq!(version_of(&cluster, kept[kept.len() - 1]).incarnation, 2);
    let digests = settle(&cluster, whole()).await;
    assert!(kept.iter().all(|id| has(&cluster, 3, *id)));
    assert!(!lost.iter().any(|id| has(&cluster, 3, *id)));
    assert!(have_equal_catalogs(&cluster, 3, 4).await && have_equal_catalogs(&cluster, 3, 5).await);
    let catalog = cluster.nodes[3].host().catalog().borrow().clone();
    assert_eq!(catalog.nodes[&node(&cluster, 0)].state, NodeState::Removed);
    // Running it again changes nothing, and the logs alone give the same state.
    fail_over(&cluster, 4).await;
    for number in SOUTH {
        cluster.nodes[number].crash(true).await;
        cluster.nodes[number].disk.state = Arc::new(MemoryState::new());
    }
    for number in SOUTH {
        cluster.restart(number).await;
    }
    let rebuilt = settle(&cluster, whole()).await;
    assert!(digests.iter().all(|(shard, old)| rebuilt[shard].digest == old.digest));
    // An empty node joins in the lost region, and follows the catalog and a shard.
    let newcomer = cluster.add_node("north", 3).await;
    assert_eq!(node(&cluster, newcomer).cluster_epoch(), 2);
    assert!(have_equal_catalogs(&cluster, 3, newcomer).await);
    add_learner(&cluster, shards[0].shard_id, newcomer).await;
    let first = kept.iter().find(|id| shards[0].range.contains_id(**id)).unwrap();
    eventually("the new node has a copy", || has(&cluster, newcomer, *first).then_some(())).await;
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn taking_the_shortest_log_is_noticed_by_the_writes_that_it_loses() {
    let mut cluster = paired(&[]).await;
    let shard = account(&cluster, Vec::new(), &[3, 4]).await[0];
    load(&cluster, 0..5, &[3, 4]).await;
    cut_from_north(&cluster, 3);
    let promised = load(&cluster, 5..10, &[4]).await;
    lose_north(&mut cluster).await;
    for number in SOUTH {
        cluster.nodes[number].disk.hooks.set_mutants(&[Mutant::FailoverShortestLog]);
    }
    let host = cluster.nodes[3].host().clone();
    let running = tokio::spawn(async move { host.fail_over(failover(), false, PATIENCE).await });
    let group = GroupId { shard: shard.0, incarnation: 1 };
    eventually("the shorter log is forced", || {
        (FORCED_TERM <= cluster.nodes[3].disk.log.group(group)?.last?.term).then_some(())
    })
    .await;
    running.abort();
    assert!(!promised.iter().any(|id| has(&cluster, 3, *id)));
}

/// A node of a third region has applied two entries of north's catalog that south never got.
async fn third_region_has_the_same_catalog(prepare: impl FnOnce(&TestCluster)) -> bool {
    // An election in north would give the lost entries a term of their own, and hide the mutant.
    let mut cluster = paired_with(&["east"], no_elections()).await;
    assert!(have_equal_catalogs(&cluster, 0, 3).await && have_equal_catalogs(&cluster, 0, 6).await);
    SOUTH.into_iter().for_each(|number| cut_from_north(&cluster, number));
    for operators_max in [Some(7), Some(8)] {
        let scheduler = SchedulerRecord { operators_max, ..SchedulerRecord::default() };
        propose(&cluster, CatalogCommand::SetScheduler { scheduler }).await;
    }
    eventually("east has them", || {
        let scheduler = cluster.nodes[6].host().catalog().borrow().scheduler;
        (scheduler.operators_max == Some(8)).then_some(())
    })
    .await;
    // North's nodes end one by one, and the last two may elect a leader when the first refuses them.
    cut_from_north(&cluster, 6);
    lose_north(&mut cluster).await;
    prepare(&cluster);
    fail_over(&cluster, 3).await;
    have_equal_catalogs(&cluster, 3, 6).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn a_replica_that_followed_the_lost_history_further_is_rebuilt() {
    assert!(third_region_has_the_same_catalog(|_| ()).await);
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn forcing_without_a_term_leap_is_noticed_by_replicas_that_differ() {
    let is_equal = third_region_has_the_same_catalog(|cluster| {
        for number in SOUTH {
            cluster.nodes[number].disk.hooks.set_mutants(&[Mutant::FailoverKeepsTerm]);
        }
    });
    assert!(!is_equal.await);
}

/// Leaves in a stopped node's log what a crash leaves after the vote, or after the marker too.
async fn force_in_part(cluster: &TestCluster, number: usize, shard: ShardId, with_marker: bool) {
    let (log, group) =
        (&cluster.nodes[number].disk.log, GroupId { shard: shard.0, incarnation: 1 });
    let voted_for = Some(ReplicaId::new(1, 16 + number as u64).0);
    let hard_state = HardState { term: FORCED_TERM, voted_for, committed: false };
    let mut writes = vec![LogWrite::SaveHardState { group, hard_state }];
    if with_marker {
        let operation = OperationId { request_id: RequestId(0), item: 0 };
        let write = Write::Incarnate { incarnation: 2 };
        let commands = vec![Command { operation, epoch: Epoch::default(), write }];
        let entry = row::encode_entry(&Entry { stamp: Stamp { time: Timestamp(0) }, commands });
        let index = log.group(group).unwrap().last.unwrap().index + 1;
        let position = LogPosition { term: FORCED_TERM, index };
        let content = [&[1], &entry[..]].concat().into();
        writes.push(LogWrite::Append { group, entries: vec![LogEntry { position, content }] });
    }
    for write in writes {
        let (done, written) = tokio::sync::oneshot::channel();
        log.submit(write, Box::new(move |result| drop(done.send(result))));
        written.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn a_failover_that_is_interrupted_anywhere_is_finished_by_running_it_again() {
    let mut cluster = paired(&[]).await;
    let mut cuts = [800, 1_600, 2_400].map(|item| anchor(item).id.key()).to_vec();
    cuts.sort();
    let shards = account(&cluster, cuts, &SOUTH).await;
    let kept = load(&cluster, 0..40, &SOUTH).await;
    // One shard has voters in both regions and is led from south. Another one has begun that change.
    let add = SOUTH.map(|number| node(&cluster, number)).to_vec();
    let promote = MemberChange::ChangeVoters { add, remove: Vec::new() };
    change(&cluster, shards[2], &promote).await;
    change(&cluster, shards[2], &MemberChange::TransferLeader { node: node(&cluster, 3) }).await;
    let leader = cluster.leader_of(shards[3]).await;
    NORTH
        .iter()
        .filter(|one| **one != leader)
        .for_each(|one| cluster.nodes[*one].disk.stall.begin());
    let host = cluster.nodes[leader].host();
    let epoch = host.replica(shards[3]).unwrap().state().descriptor.epoch;
    let is_joint = || cluster.nodes[4].host().replica(shards[3])?.status().is_joint.then_some(());
    tokio::select! {
        changed = host.change_members(shards[3], epoch, &promote) => panic!("{changed:?}"),
        () = eventually("south has the uncommitted change", is_joint) => {}
    }
    lose_north(&mut cluster).await;
    cluster.nodes[5].crash(false).await;
    let refused = cluster.nodes[3].host().fail_over(failover(), false, PATIENCE).await;
    assert!(matches!(refused, Err(TakeoverError::Node { node, .. }) if node.counter() == 6));
    force_in_part(&cluster, 5, shards[0], false).await;
    force_in_part(&cluster, 5, shards[1], true).await;
    cluster.restart(5).await;
    // Two nodes run it at once, and each is cut short a little later than the time before.
    for attempt in 0..12 {
        let run = |number: usize| {
            let timeout = Duration::from_millis(attempt * attempt * 4 + number as u64);
            cluster.nodes[number].host().fail_over(failover(), false, timeout)
        };
        drop(tokio::join!(run(3), run(4)));
    }
    let done = async {
        while cluster.nodes[5].host().fail_over(failover(), false, PATIENCE).await.is_err() {}
    };
    tokio::time::timeout(PATIENCE, done).await.unwrap();
    assert_eq!(settle(&cluster, whole()).await.len(), 4);
    assert!(kept.iter().all(|id| has(&cluster, 4, *id)));
    for replica in cluster.nodes[4].host().replicas() {
        let descriptor = &replica.state().descriptor;
        assert_eq!((descriptor.epoch.incarnation, descriptor.replicas.len()), (2, 3));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn a_split_that_the_parents_copy_never_saw_is_undone() {
    let mut cluster = paired(&[]).await;
    let shard = account(&cluster, Vec::new(), &[3]).await[0];
    let kept = load(&cluster, 0..20, &[3]).await;
    cut_from_north(&cluster, 3);
    let child = split(&cluster, shard, 1).await;
    add_learner(&cluster, child, 4).await;
    eventually("south's catalog knows the child", || {
        cluster.nodes[4].host().catalog().borrow().shards.contains_key(&child).then_some(())
    })
    .await;
    lose_north(&mut cluster).await;
    let shards = fail_over(&cluster, 5).await;
    assert_eq!(
        shards.iter().map(|one| (one.shard_id, one.range)).collect::<Vec<_>>(),
        [(shard, whole())]
    );
    assert!(cluster.nodes[5].host().catalog().borrow().removed_shards.contains(&child));
    eventually("the child's replica is removed", || {
        cluster.nodes[4].host().replica(child).is_none().then_some(())
    })
    .await;
    add_learner(&cluster, shard, 4).await;
    eventually("its node has all keys", || {
        kept.iter().all(|id| has(&cluster, 4, *id)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fails over a cluster of six or more nodes"]
async fn keys_without_a_copy_start_empty_only_if_that_is_allowed() {
    let mut cluster = paired(&[]).await;
    let shards = account(&cluster, vec![anchor(1_700).id.key()], &[]).await;
    add_learner(&cluster, shards[0], 3).await;
    let ids = load(&cluster, 0..40, &[]).await;
    let range = cluster.nodes[3].host().replica(shards[0]).unwrap().state().descriptor.range;
    let (kept, lost): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| range.contains_id(*id));
    eventually("the copy is whole", || kept.iter().all(|id| has(&cluster, 3, *id)).then_some(()))
        .await;
    lose_north(&mut cluster).await;
    let host = cluster.nodes[4].host();
    let refused = host.fail_over(failover(), false, PATIENCE).await;
    assert_eq!(refused, Err(TakeoverError::Missing { ranges: 1 }));
    let after = host.fail_over(failover(), true, PATIENCE).await.unwrap();
    assert_eq!((after.len(), after[0].shard_id, after[1].epoch.incarnation), (2, shards[0], 2));
    assert!(host.catalog().borrow().removed_shards.contains(&shards[1]));
    assert!(kept.iter().all(|id| has(&cluster, 3, *id)));
    assert_eq!(owner(&cluster, lost[0]).unwrap().state().anchors, 0);
    load(&cluster, 0..40, &[3]).await;
}
