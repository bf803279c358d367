//! Shards that merge while they are written to, and what crashes and lost disks make of that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, MergeError, ProposeError, Reload};
use anchorhold_model::{
    AnchorId, Command, Frozen, Key, KeyRange, MergeStep, Merged, Merging, OperationId, Outcome,
    Rejection, ReplicaId, RequestId, ShardDescriptor, ShardId, Write,
};
use anchorhold_storage::{GroupId, LogStore as _, MemoryState, clear_range};

use crate::members::change;
use crate::seeding::create_empty;
use crate::split::{
    assert_all_there, beside_writes, busy, load, make_files, settle, split, split_at, still,
    whole_of, write,
};
use crate::support::{PATIENCE, TestCluster, anchor, eventually};

const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes a step in a shard's log, wherever it is led, until it is taken or refused.
pub(crate) async fn take(
    cluster: &TestCluster,
    shard: ShardId,
    step: &MergeStep,
) -> Result<Merged, Rejection> {
    let taken = async {
        loop {
            let leader = cluster.leader_of(shard).await;
            let Some(running) = cluster.nodes[leader].running.as_ref() else { continue };
            let Some(replica) = running.host.replica(shard) else { continue };
            let epoch = replica.state().descriptor.epoch;
            match running.host.merge_step(shard, epoch, step.clone(), STEP_TIMEOUT).await {
                Ok(merged) => return Ok(merged),
                Err(MergeError::Rejected { rejection }) => return Err(*rejection),
                Err(MergeError::Propose(_)) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let taken = tokio::time::timeout(PATIENCE, taken).await;
    taken.unwrap_or_else(|_| panic!("{shard} never takes {step:?}"))
}

/// The source, frozen, once every member holds its log.
async fn frozen(cluster: &TestCluster, source: ShardId, merge: RequestId) -> Box<Frozen> {
    let found = || {
        let mut running = cluster.nodes.iter().filter_map(|node| node.running.as_ref());
        running.find_map(|running| running.host.frozen(source, merge))
    };
    Box::new(eventually("all members hold what is frozen", found).await)
}

/// The steps of a merge up to the one that decides it.
pub(crate) async fn freeze(
    cluster: &TestCluster,
    target: ShardId,
    source: ShardId,
    merge: RequestId,
) -> MergeStep {
    let ready = Ok(Merged::Ready);
    assert_eq!(take(cluster, target, &MergeStep::Await { merge, source }).await, ready);
    assert_eq!(take(cluster, source, &MergeStep::Freeze { merge, target }).await, ready);
    let source = frozen(cluster, source, merge).await;
    let leader = cluster.leader_of(target).await;
    let replica = cluster.nodes[leader].host().replica(target).unwrap();
    let conf_version = replica.state().descriptor.epoch.conf_version;
    MergeStep::Absorb { merge, source, conf_version }
}

pub(crate) async fn merge(
    cluster: &TestCluster,
    target: ShardId,
    source: ShardId,
    number: u128,
) -> ShardDescriptor {
    let absorb = freeze(cluster, target, source, RequestId(number)).await;
    match take(cluster, target, &absorb).await {
        Ok(Merged::Absorbed { descriptor }) => *descriptor,
        other => panic!("not merged: {other:?}"),
    }
}

pub(crate) fn group(shard: ShardId) -> GroupId {
    GroupId { shard: shard.0, incarnation: 1 }
}

/// Two neighbours that come from one split, with anchors on both sides.
pub(crate) async fn neighbours(
    cluster: &TestCluster,
    name: &str,
) -> (ShardId, ShardId, KeyRange, Vec<AnchorId>) {
    let shard = cluster.create_account(name, Vec::new()).await[0];
    let whole = whole_of(cluster, shard);
    let mut ids = load(cluster, 0, 60).await;
    let child = split(cluster, shard, 1).await;
    ids.extend(load(cluster, 100, 60).await);
    settle(cluster, whole).await;
    (shard, child, whole, ids)
}

/// Writes until all nodes that run have purged a shard's log past an index.
pub(crate) async fn purge_past(cluster: &TestCluster, shard: ShardId, index: u64) -> Vec<AnchorId> {
    let (mut ids, mut item) = (Vec::new(), 1_000);
    let is_purged = || {
        let mut running = cluster.nodes.iter().filter(|node| node.running.is_some());
        running.all(|node| {
            let log = node.disk.log.group(group(shard)).unwrap_or_default();
            log.purged.is_some_and(|at| index < at.index)
        })
    };
    while !is_purged() {
        ids.extend(load(cluster, item, 20).await);
        item += 20;
        assert!(item < 20_000, "the log is never purged");
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_merge_under_writes_and_nothing_acknowledged_is_lost() {
    let cluster = TestCluster::start_with(3, busy()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "merge").await;
    let merges = async {
        let mut source = source;
        for round in 0..4 {
            let before = write(&cluster, 50_000 + round).await;
            merge(&cluster, target, source, u128::from(round)).await;
            // A retry is answered by whoever owns the key now.
            assert_eq!(write(&cluster, 50_000 + round).await, before);
            // One whose log and file are gone everywhere has settled.
            let is_gone = || {
                let mut logs = cluster.nodes.iter().map(|node| node.disk.log.group(group(source)));
                logs.all(|log| log.is_none()).then_some(())
            };
            eventually("what the merge has left goes", is_gone).await;
            source = split(&cluster, target, 10 + u128::from(round)).await;
        }
    };
    let ((), written) = beside_writes(&cluster, merges).await;
    ids.extend(written);
    ids.extend((0..4).map(|round| anchor(50_000 + round).id));
    let digests = settle(&cluster, whole).await;
    assert_eq!(digests.len(), 2);
    assert_all_there(&cluster, &ids).await;
    let anchors: u64 = digests.values().map(|digest| digest.anchors).sum();
    assert_eq!(anchors, ids.len() as u64);
    println!("{} anchors written beside four merges", ids.len() - 124);
    eventually("the catalog knows what became part of what", || {
        let catalog = cluster.nodes[2].host().catalog();
        let catalog = catalog.borrow();
        let is_known =
            catalog.is_part_of(source, target) && catalog.removed_shards.contains(&source);
        (is_known && catalog.shards_overlapping(whole).count() == 2).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_without_a_file_of_its_own_is_not_taken_for_lost_when_it_ends() {
    // Nobody makes a file: a split's child begins with its parent's rows for as long as it lives.
    let config = ConsensusConfig { checkpoint_interval_ms: 600_000, ..busy() };
    let cluster = TestCluster::start_with(3, config).await;
    let target = cluster.create_account("young", Vec::new()).await[0];
    load(&cluster, 0, 60).await;
    for round in 0..8 {
        let source = split(&cluster, target, 1 + round).await;
        merge(&cluster, target, source, 100 + round).await;
        for node in &cluster.nodes {
            let catalog = || node.host().catalog().borrow().clone();
            eventually("the node knows what became of the source", || {
                assert!(node.host().broken_replicas().is_empty());
                let is_ended = node.host().replica(source).is_none();
                (is_ended && catalog().removed_shards.contains(&source)).then_some(())
            })
            .await;
            assert!(node.host().broken_replicas().is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_forgone_thaws_and_is_not_absorbed_any_more() {
    let cluster = TestCluster::start_with(3, busy()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "forgo").await;
    let attempt = RequestId(1);
    let late = freeze(&cluster, target, source, attempt).await;
    let leader = cluster.leader_of(source).await;
    let replica = cluster.nodes[leader].host().replica(source).unwrap();
    assert_eq!(replica.state().merging, Some(Merging::Frozen { merge: attempt, target }));
    let forgo = MergeStep::Forgo { merge: attempt };
    assert_eq!(take(&cluster, target, &forgo).await, Ok(Merged::Forgone));
    assert_eq!(take(&cluster, target, &late).await, Ok(Merged::Forgone));
    let thaw = MergeStep::Thaw { merge: attempt };
    assert_eq!(take(&cluster, source, &thaw).await, Ok(Merged::Ready));
    ids.extend(load(&cluster, 1_000, 40).await);
    assert_eq!(settle(&cluster, whole).await.len(), 2);
    assert_all_there(&cluster, &ids).await;
    // The next attempt is another one.
    merge(&cluster, target, source, 2).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_misses_the_thaw_and_is_removed_meanwhile_is_destroyed() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, _, _) = neighbours(&cluster, "stale").await;
    let merge = RequestId(1);
    freeze(&cluster, target, source, merge).await;
    let away = (cluster.leader_of(source).await + 1) % 3;
    let is_frozen = || cluster.nodes[away].host().replica(source)?.state().merging;
    eventually("the follower has applied the freeze", is_frozen).await;
    cluster.nodes[away].crash(false).await;
    take(&cluster, target, &MergeStep::Forgo { merge }).await.unwrap();
    take(&cluster, source, &MergeStep::Thaw { merge }).await.unwrap();
    let node = cluster.nodes[away].identity.node_id;
    let demote = MemberChange::ChangeVoters { add: Vec::new(), remove: vec![node] };
    change(&cluster, source, &demote).await;
    change(&cluster, source, &MemberChange::RemoveLearner { node }).await;
    cluster.restart(away).await;
    let host = cluster.nodes[away].host();
    let is_gone = || cluster.nodes[away].disk.log.group(group(source)).is_none().then_some(());
    eventually("the frozen replica is destroyed", is_gone).await;
    assert!(host.replica(source).is_none() && host.replica(target).is_some());
}

/// A member that cannot be heard of may lack what the target would own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_merged_while_a_member_is_away() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, whole, ids) = neighbours(&cluster, "away").await;
    let away = (cluster.leader_of(source).await + 1) % 3;
    cluster.nodes[away].crash(true).await;
    let attempt = RequestId(1);
    take(&cluster, target, &MergeStep::Await { merge: attempt, source }).await.unwrap();
    take(&cluster, source, &MergeStep::Freeze { merge: attempt, target }).await.unwrap();
    let leader = cluster.leader_of(source).await;
    assert_eq!(cluster.nodes[leader].host().frozen(source, attempt), None);
    cluster.restart(away).await;
    let source = frozen(&cluster, source, attempt).await;
    let conf_version = source.state.descriptor.epoch.conf_version;
    let absorb = MergeStep::Absorb { merge: attempt, source, conf_version };
    assert!(matches!(take(&cluster, target, &absorb).await, Ok(Merged::Absorbed { .. })));
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
}

/// It falls after the leader has looked, and comes back when the source has no other replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_misses_the_merge_takes_the_source_in_by_itself() {
    for lost_engine in [false, true] {
        let mut cluster = TestCluster::start_with(3, still()).await;
        let (target, source, whole, mut ids) = neighbours(&cluster, "log").await;
        let absorb = freeze(&cluster, target, source, RequestId(1)).await;
        let away = (cluster.leader_of(target).await + 1) % 3;
        cluster.nodes[away].crash(true).await;
        if lost_engine {
            cluster.nodes[away].disk.state = Arc::new(MemoryState::new());
        }
        take(&cluster, target, &absorb).await.unwrap();
        ids.extend(load(&cluster, 1_000, 40).await);
        cluster.restart(away).await;
        assert_eq!(settle(&cluster, whole).await.len(), 1);
        assert_all_there(&cluster, &ids).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_misses_the_merge_gets_it_by_a_snapshot() {
    let mut cluster = TestCluster::start_with(3, busy()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "snapshot").await;
    let absorb = freeze(&cluster, target, source, RequestId(1)).await;
    let away = (cluster.leader_of(target).await + 1) % 3;
    let last = |number: usize| cluster.nodes[number].disk.log.group(group(target)).unwrap().last;
    let last = last(away).unwrap().index;
    cluster.nodes[away].crash(true).await;
    take(&cluster, target, &absorb).await.unwrap();
    ids.extend(purge_past(&cluster, target, last).await);
    cluster.restart(away).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
    let disk = &cluster.nodes[away].disk;
    eventually("what the merge has left goes", || {
        disk.log.group(group(source)).is_none().then_some(())
    })
    .await;
}

/// A node has taken both neighbours in, and loses its state before the target has a file that says so: it is
/// left with three old replicas. One snapshot ends two of them, and neither waits for the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_set_back_behind_two_merges_gets_both_by_one_snapshot() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, far, whole, mut ids) = neighbours(&cluster, "set-back").await;
    make_files(&cluster, far).await;
    let near = split(&cluster, target, 2).await;
    ids.extend(load(&cluster, 500, 40).await);
    settle(&cluster, whole).await;
    make_files(&cluster, near).await;
    make_files(&cluster, target).await;
    merge(&cluster, target, near, 1).await;
    merge(&cluster, target, far, 2).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    // Whoever leads after this one does not know what it has.
    let away = cluster.leader_of(target).await;
    cluster.nodes[away].crash(true).await;
    cluster.nodes[away].disk.state = Arc::new(MemoryState::new());
    let last = cluster.nodes[away].disk.log.group(group(target)).unwrap().last.unwrap().index;
    cluster.config = busy();
    for number in [(away + 1) % 3, (away + 2) % 3] {
        cluster.nodes[number].crash(false).await;
        cluster.restart(number).await;
    }
    ids.extend(purge_past(&cluster, target, last).await);
    cluster.restart(away).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
    for source in [near, far] {
        let disk = &cluster.nodes[away].disk;
        let is_gone = || disk.log.group(group(source)).is_none().then_some(());
        eventually("what the merges have left goes", is_gone).await;
    }
}

/// Replicas of both are being made on a node when the two are merged. The target's snapshot has to wait for
/// the source's replica to stop, and another replica takes the target's place meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_stopped_for_a_replica_that_goes_keeps_no_other_one_from_its_node() {
    let cluster = TestCluster::start_with(4, still()).await;
    let target = cluster.create_account("replaced", Vec::new()).await[0];
    let ids = load(&cluster, 0, 60).await;
    let source = split(&cluster, target, 1).await;
    let new = &cluster.nodes[3];
    let node = new.identity.node_id;
    let new_ids = [16, 32].map(|id| ReplicaId(1 << 48 | id));
    let [first, second] = new_ids.map(|replica_id| MemberChange::AddLearner { node, replica_id });
    let leader = cluster.leader_of(source).await;
    for shard in [target, source] {
        create_empty(&cluster, (leader, 3), shard, new_ids[0]).await;
    }
    let hold = &new.disk.hold;
    hold.arm(source);
    tokio::select! {
        () = change(&cluster, source, &first) => panic!("it is not held up"),
        () = eventually("it is loading", || hold.is_holding().then_some(())) => {}
    }
    merge(&cluster, target, source, 1).await;
    let is_stopping = || new.host().replica(source).is_none().then_some(());
    tokio::select! {
        () = change(&cluster, target, &first) => panic!("it has not waited"),
        () = eventually("the source is to stop", is_stopping) => {}
    }
    let replaced = async {
        let is_gone = || new.disk.log.group(group(target)).is_none().then_some(());
        eventually("the target's first replica is gone", is_gone).await;
        hold.release();
    };
    tokio::join!(change(&cluster, target, &second), replaced);
    eventually("the second one has everything", || {
        (new.host().replica(target)?.state().anchors == ids.len() as u64).then_some(())
    })
    .await;
}

/// Until the target has a file of its own, its rows are in the files and logs of both; with one,
/// what is left of the source must not come back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merged_shard_survives_the_loss_of_the_state_engine() {
    for (has_file, source_has_file) in [(false, false), (false, true), (true, true)] {
        let mut cluster = TestCluster::start_with(3, still()).await;
        let (target, source, whole, mut ids) = neighbours(&cluster, "engine").await;
        if source_has_file {
            make_files(&cluster, source).await;
        }
        merge(&cluster, target, source, 1).await;
        ids.extend(load(&cluster, 1_000, 40).await);
        settle(&cluster, whole).await;
        if has_file {
            make_files(&cluster, target).await;
            ids.extend(load(&cluster, 2_000, 40).await);
        }
        // What a start finds of the source while the state is whole must not go for that.
        for number in 0..3 {
            cluster.nodes[number].crash(false).await;
            cluster.restart(number).await;
        }
        settle(&cluster, whole).await;
        for number in 0..3 {
            cluster.nodes[number].crash(true).await;
            cluster.nodes[number].disk.state = Arc::new(MemoryState::new());
        }
        if has_file {
            cluster.config = busy();
        }
        for number in 0..3 {
            cluster.restart(number).await;
        }
        assert_eq!(settle(&cluster, whole).await.len(), 1);
        assert_all_there(&cluster, &ids).await;
        for node in cluster.nodes.iter().filter(|_| has_file) {
            let is_gone = || node.disk.log.group(group(source)).is_none().then_some(());
            eventually("what the merge has left goes", is_gone).await;
        }
    }
}

/// The source has a child that was born a moment ago, whose beginning lies in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_parent_of_a_newborn_is_merged_and_the_engine_lost() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "newborn").await;
    make_files(&cluster, source).await;
    let grandchild = split(&cluster, source, 2).await;
    ids.extend(load(&cluster, 500, 40).await);
    merge(&cluster, target, source, 1).await;
    ids.extend(load(&cluster, 1_000, 40).await);
    for round in 0..2 {
        for number in 0..3 {
            cluster.nodes[number].crash(true).await;
            cluster.nodes[number].disk.state = Arc::new(MemoryState::new());
        }
        for number in 0..3 {
            cluster.restart(number).await;
        }
        assert_eq!(settle(&cluster, whole).await.len(), 2, "round {round}");
        assert_all_there(&cluster, &ids).await;
    }
    make_files(&cluster, grandchild).await;
    make_files(&cluster, target).await;
    merge(&cluster, target, grandchild, 2).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
}

/// A child that the merged shard has split off since has a file, the merged shard has none: what it took
/// in is still needed, though the child owns its first key at a later version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: crashes nodes around merges"]
async fn a_merged_shard_that_was_split_again_survives_the_loss_of_the_state_engine() {
    for earlier in [0, 1, 1 << 80] {
        let mut cluster = TestCluster::start_with(3, still()).await;
        let (target, source, whole, mut ids) = neighbours(&cluster, "again").await;
        make_files(&cluster, source).await;
        make_files(&cluster, target).await;
        ids.extend(load(&cluster, 500, 40).await);
        let leader = cluster.leader_of(source).await;
        let state = cluster.nodes[leader].host().replica(source).unwrap().state();
        let at = Key(state.descriptor.range.start.0 - earlier);
        merge(&cluster, target, source, 1).await;
        ids.extend(load(&cluster, 1_000, 40).await);
        let child = split_at(&cluster, target, 7, Some(at)).await;
        ids.extend(load(&cluster, 1_100, 40).await);
        settle(&cluster, whole).await;
        make_files(&cluster, child).await;
        for round in 0..2 {
            for number in 0..3 {
                cluster.nodes[number].crash(true).await;
                cluster.nodes[number].disk.state = Arc::new(MemoryState::new());
            }
            if round == 1 {
                cluster.config = busy();
            }
            for number in 0..3 {
                cluster.restart(number).await;
            }
            assert_eq!(settle(&cluster, whole).await.len(), 2, "round {round}, {earlier} earlier");
            assert_all_there(&cluster, &ids).await;
        }
        for node in &cluster.nodes {
            let is_gone = || node.disk.log.group(group(source)).is_none().then_some(());
            eventually("what the merge has left goes", is_gone).await;
        }
    }
}

/// A follower is in the middle of applying entries of the source when the target takes that in: each
/// takes effect once, and before the target's own changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_source_is_applying_is_done_before_its_rows_are_the_targets() {
    let cluster = TestCluster::start_with(3, still()).await;
    let (target, source, whole, mut ids) = neighbours(&cluster, "applying").await;
    let leaders = [cluster.leader_of(target).await, cluster.leader_of(source).await];
    let slow = (0..3).find(|node| !leaders.contains(node)).unwrap();
    let replica = cluster.nodes[leaders[1]].host().replica(source).unwrap();
    let epoch = replica.state().descriptor.epoch;
    let mut in_source =
        (2_000..).filter(|item| replica.state().descriptor.range.contains_id(anchor(*item).id));
    let hold = &cluster.nodes[slow].disk.hold;
    hold.arm(source);
    let gone = write(&cluster, in_source.next().unwrap()).await;
    eventually("it is held up", || hold.is_holding().then_some(())).await;
    // What is created in the entry that is held up is deleted by the next one.
    let operation = OperationId { request_id: RequestId(9 << 64), item: 0 };
    let delete = Write::Delete { id: gone, if_version: None };
    let deleted =
        replica.propose(vec![Command { operation, epoch, write: delete }], STEP_TIMEOUT).await;
    assert!(matches!(deleted.unwrap()[..], [Outcome::Deleted { .. }]));
    // Enough to be under way still when the first one goes on.
    for item in in_source.by_ref().take(60) {
        ids.push(write(&cluster, item).await);
    }
    merge(&cluster, target, source, 1).await;
    ids.push(write(&cluster, in_source.next().unwrap()).await);
    // Long enough for the target's entry to come to be applied there.
    tokio::time::sleep(Duration::from_millis(300)).await;
    hold.release();
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
    for node in &cluster.nodes {
        let replica = node.host().replica(target).unwrap();
        assert_eq!(replica.anchor(gone).unwrap(), None);
    }
}

/// Both the state and the log of the source are lost where the target has yet to take it in: that
/// replica of the target can never go on, says so, and harms nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_take_the_source_in_has_a_lost_replica() {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, _, mut ids) = neighbours(&cluster, "lost").await;
    make_files(&cluster, source).await;
    let absorb = freeze(&cluster, target, source, RequestId(1)).await;
    let away = (cluster.leader_of(target).await + 1) % 3;
    cluster.nodes[away].crash(true).await;
    take(&cluster, target, &absorb).await.unwrap();
    let disk = &mut cluster.nodes[away].disk;
    disk.state = Arc::new(MemoryState::new());
    let drop_log = anchorhold_storage::LogWrite::Drop { group: group(source) };
    disk.log.submit(drop_log, Box::new(|result| result.unwrap()));
    cluster.restart(away).await;
    ids.extend(load(&cluster, 1_000, 40).await);
    let host = cluster.nodes[away].host();
    eventually("the replica says that it is lost", || {
        host.replica(target).filter(|replica| replica.status().is_lost)
    })
    .await;
    // The others serve what both had.
    let leader = cluster.leader_of(target).await;
    assert_ne!(leader, away);
    let replica = cluster.nodes[leader].host().replica(target).unwrap();
    assert!(ids.iter().all(|id| replica.anchor(*id).unwrap().is_some()));
}

/// Crashes of any node at any moment around merges and splits, with and without power and engine
/// lost. Whoever finds an attempt under way ends it, as a server does; the next one may follow before
/// the last one has settled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: crashes nodes around merges"]
async fn crashes_around_merges_leave_every_key_with_one_owner() {
    let rounds = if std::env::var_os("ANCHORHOLD_LONG").is_some() { 80 } else { 8 };
    let mut choice = 0x006d_6572_6765_u64;
    let mut below = |bound: usize| {
        choice =
            choice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(choice >> 33).unwrap() % bound
    };
    let mut cluster = TestCluster::start_with(3, busy()).await;
    let (first, second, whole, mut ids) = neighbours(&cluster, "crash").await;
    // In key order.
    let mut shards = vec![first, second];
    let (mut merged, mut item) = (0, 10_000);
    for round in 0..rounds {
        while shards.len() < 4 {
            let at = below(shards.len());
            item += 1;
            let child = split(&cluster, shards[at], u128::from(item)).await;
            shards.insert(at + 1, child);
            // One that loses the engine before its child has a file may get a snapshot from behind
            // the split: then the planner replaces the child, and there is none here.
            settle(&cluster, whole).await;
            make_files(&cluster, child).await;
        }
        let at = below(shards.len() - 1);
        let (target, source) = (shards[at], shards[at + 1]);
        let victim = below(3);
        let (power, engine) = (below(2) == 0, below(3) == 0);
        let pause = Duration::from_millis(below(60) as u64);
        let attempt = RequestId(100 + round);
        let absorb = freeze(&cluster, target, source, attempt).await;
        let begun = {
            let leader = cluster.leader_of(target).await;
            let host = cluster.nodes[leader].host().clone();
            tokio::spawn(async move {
                let replica = host.replica(target)?;
                let epoch = replica.state().descriptor.epoch;
                host.merge_step(target, epoch, absorb, STEP_TIMEOUT).await.ok()
            })
        };
        tokio::time::sleep(pause).await;
        cluster.nodes[victim].crash(power || engine).await;
        if engine {
            cluster.nodes[victim].disk.state = Arc::new(MemoryState::new());
        }
        drop(begun.await);
        let is_merged = match take(&cluster, target, &MergeStep::Forgo { merge: attempt }).await {
            Ok(Merged::Absorbed { .. }) => true,
            Ok(Merged::Forgone) => {
                take(&cluster, source, &MergeStep::Thaw { merge: attempt }).await.unwrap();
                false
            }
            other => panic!("{other:?}"),
        };
        if is_merged {
            shards.remove(at + 1);
            merged += 1;
        }
        ids.extend(load(&cluster, item, 30).await);
        item += 30;
        cluster.restart(victim).await;
        let digests = settle(&cluster, whole).await;
        assert_all_there(&cluster, &ids).await;
        assert_eq!(digests.len(), shards.len());
        println!(
            "round {round}: node {victim}, power {power}, engine {engine}: merged {is_merged}"
        );
    }
    assert!(0 < merged, "no merge took effect");
    let ended = cluster.nodes.iter().filter(|node| node.ended.0.load(Ordering::SeqCst)).count();
    assert_eq!(ended, 0, "nodes ended by themselves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_are_taken_by_leaders_only_and_by_the_right_epoch() {
    let cluster = TestCluster::start_with(3, busy()).await;
    let (target, source, ..) = neighbours(&cluster, "leaders").await;
    let leader = cluster.leader_of(target).await;
    let follower = cluster.nodes[(leader + 1) % 3].host();
    let replica = cluster.nodes[leader].host().replica(target).unwrap();
    let mut epoch = replica.state().descriptor.epoch;
    let step = MergeStep::Await { merge: RequestId(1), source };
    let refused = follower.merge_step(target, epoch, step.clone(), STEP_TIMEOUT).await;
    assert!(matches!(refused, Err(MergeError::Propose(ProposeError::NotLeader { .. }))));
    epoch.version -= 1;
    let refused = cluster.nodes[leader].host().merge_step(target, epoch, step, STEP_TIMEOUT).await;
    assert!(matches!(refused, Err(MergeError::Propose(ProposeError::StaleEpoch { .. }))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_a_purge_leaves_out_are_loaded_by_the_shard_that_has_absorbed_them() {
    let cluster = TestCluster::start_with(3, busy()).await;
    let (target, source, whole, ids) = neighbours(&cluster, "purge").await;
    let (node, both) = (&cluster.nodes[0], [target, source].into());
    let mut reload = Reload::choose(node.host(), &|shard| shard == source, &|_| false);
    let left_out = reload.ranges().remove(0);

    let absorb = freeze(&cluster, target, source, RequestId(1)).await;
    eventually("the source is frozen here", || node.host().replica(source)?.state().merging).await;
    reload.verify_files();
    assert!(reload.review(&both).is_some());
    assert!(!reload.stop_during(Box::pin(async {})).await);
    take(&cluster, target, &absorb).await.unwrap();

    let switched = async {
        loop {
            reload.verify_files();
            let switch = async {
                assert!(node.host().replica(target).is_none());
                let keys = &left_out.start[..]..&left_out.end[..];
                assert_ne!(clear_range(&*node.disk.state, keys, &mut || Ok(())).unwrap(), 0);
            };
            if reload.review(&both).is_none() && reload.stop_during(Box::pin(switch)).await {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, switched).await.expect("the merged shard can stop");
    eventually("it is open again", || node.host().replica(target)).await;
    assert_eq!(settle(&cluster, whole).await.len(), 1);
    assert_all_there(&cluster, &ids).await;
}
