//! Replicas come and go: step by step, again, from wherever it broke off.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, MemberError, ReadLevel, Replica};
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome};
use anchorhold_model::{
    AccountNumber, AnchorId, Command, Epoch, FeatureMap, Key, NodeId, OperationId, ReplicaId,
    RequestId, ShardId, Write,
};
use anchorhold_storage::fs::FileSystem as _;
use anchorhold_storage::{GroupId, LogStore as _};
use parking_lot::Mutex;

use crate::seeding::create_empty;
use crate::split;
use crate::support::{PATIENCE, SNAPSHOT_DIR, TestCluster, TestNode, eventually, test_config};

const NEW_ID: ReplicaId = ReplicaId(1 << 48 | 16);

/// Four nodes; a shard on the first three with some anchors.
async fn with_a_shard() -> (TestCluster, ShardId) {
    let cluster = TestCluster::start(4).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    for item in 0..20 {
        cluster.write(shard, item).await;
    }
    (cluster, shard)
}

fn node(cluster: &TestCluster, number: usize) -> NodeId {
    cluster.nodes[number].identity.node_id
}

fn epoch(cluster: &TestCluster, leader: usize, shard: ShardId) -> Epoch {
    cluster.nodes[leader].host().replica(shard).unwrap().state().descriptor.epoch
}

/// Makes a change wherever the leader is, as often as it takes.
pub(crate) async fn change(cluster: &TestCluster, shard: ShardId, change: &MemberChange) {
    let mut last = None;
    for _ in 0..200 {
        let leader = cluster.leader_of(shard).await;
        let expected = epoch(cluster, leader, shard);
        match cluster.nodes[leader].host().change_members(shard, expected, change).await {
            Ok(_) => return,
            Err(error) => last = Some(error),
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    panic!("never made: {change:?}: {last:?}");
}

fn replica(cluster: &TestCluster, number: usize, shard: ShardId) -> Option<Arc<Replica>> {
    cluster.nodes[number].running.as_ref()?.host.replica(shard)
}

fn add(cluster: &TestCluster, number: usize, replica_id: ReplicaId) -> MemberChange {
    MemberChange::AddLearner { node: node(cluster, number), replica_id }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_moves_by_steps_that_may_each_be_taken_twice() {
    let (mut cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let victim = (0..3).find(|number| *number != leader).unwrap();
    let added = add(&cluster, 3, NEW_ID);
    change(&cluster, shard, &added).await;
    change(&cluster, shard, &added).await;
    let swap = MemberChange::ChangeVoters {
        add: vec![node(&cluster, 3)],
        remove: vec![node(&cluster, victim)],
    };
    change(&cluster, shard, &swap).await;
    change(&cluster, shard, &swap).await;
    let remove = MemberChange::RemoveLearner { node: node(&cluster, victim) };
    change(&cluster, shard, &remove).await;
    change(&cluster, shard, &remove).await;
    eventually("the old replica is destroyed", || {
        replica(&cluster, victim, shard).is_none().then_some(())
    })
    .await;
    eventually("every node's catalog knows the new members", || {
        let is_known = cluster.nodes.iter().all(|one| {
            let catalog = one.host().catalog();
            let catalog = catalog.borrow();
            let members = &catalog.shards[&shard].replicas;
            members.len() == 3
                && members.iter().any(|member| member.replica_id == NEW_ID)
                && members.iter().all(|member| member.node_id != node(&cluster, victim))
        });
        is_known.then_some(())
    })
    .await;
    // The destroyed replica does not come back with its node, nor does its id.
    cluster.nodes[victim].crash(true).await;
    cluster.restart(victim).await;
    cluster.write(shard, 30).await;
    assert!(replica(&cluster, victim, shard).is_none());
    let state = replica(&cluster, 3, shard).unwrap().state();
    assert!(state.descriptor.replica(NEW_ID).is_some());
    // The new one's vote counts: with another one gone there is still a quorum.
    let other = (0..3).find(|number| *number != leader && *number != victim).unwrap();
    cluster.nodes[other].crash(true).await;
    for item in 31..40 {
        cluster.write(shard, item).await;
    }
    eventually("the new replica has everything", || {
        (replica(&cluster, 3, shard)?.state().anchors == 30).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_was_decided_before_the_members_changed_is_not_taken() {
    let (cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let old = epoch(&cluster, leader, shard);
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let leader = cluster.leader_of(shard).await;
    let host = cluster.nodes[leader].host();
    let remove = MemberChange::RemoveLearner { node: node(&cluster, 3) };
    let refused = host.change_members(shard, old, &remove).await.unwrap_err();
    assert!(matches!(refused, MemberError::Moved { current } if old < current), "{refused}");
    let follower = (0..3).find(|number| *number != leader).unwrap();
    let refused = cluster.nodes[follower].host().change_members(shard, old, &remove).await;
    assert!(matches!(refused.unwrap_err(), MemberError::NotLeader { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_gets_no_answer_is_given_up() {
    let (cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let (stays, goes) = (node(&cluster, (leader + 1) % 3), node(&cluster, (leader + 2) % 3));
    let host = cluster.nodes[leader].host();
    eventually("who stays is heard of", || host.may_lead(stays).then_some(())).await;
    let expected = epoch(&cluster, leader, shard);
    // No log answers: nothing is committed, and nobody else is elected.
    for node in &cluster.nodes {
        node.disk.stall.begin();
    }
    let demote = MemberChange::ChangeVoters { add: Vec::new(), remove: vec![goes] };
    let asked = tokio::time::timeout(PATIENCE, host.change_members(shard, expected, &demote));
    let answer = asked.await.expect("it is waited for without an end");
    assert!(answer.is_err(), "nobody can have made it: {answer:?}");
    for node in &cluster.nodes {
        node.disk.stall.end();
    }
}

/// A replica is made, its operator is given up before it is a member, and the shard is split.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_made_replica_keeps_no_child_of_its_shard_from_its_node() {
    let (cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    create_empty(&cluster, (leader, 3), shard, NEW_ID).await;
    assert!(replica(&cluster, 3, shard).is_some());
    let child = split::split(&cluster, shard, 1).await;
    change(&cluster, child, &add(&cluster, 3, NEW_ID)).await;
    assert!(replica(&cluster, 3, shard).is_none(), "nobody needs it");
    let leader = cluster.leader_of(child).await;
    let anchors = replica(&cluster, leader, child).unwrap().state().anchors;
    eventually("the child's replica has everything", || {
        (replica(&cluster, 3, child)?.state().anchors == anchors).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_survives_the_death_of_its_node_and_of_the_leader() {
    let (mut cluster, shard) = with_a_shard().await;
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    // Its node dies as soon as it is a member, and the leader with it.
    cluster.nodes[3].crash(true).await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].crash(true).await;
    cluster.write(shard, 40).await;
    cluster.restart(3).await;
    cluster.restart(leader).await;
    cluster.write(shard, 41).await;
    eventually("the new replica has everything", || {
        let replica = replica(&cluster, 3, shard)?;
        (replica.replica_id() == NEW_ID && replica.state().anchors == 22).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_replica_whose_node_was_away_is_destroyed_when_it_is_back() {
    let (mut cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let victim = (0..3).find(|number| *number != leader).unwrap();
    cluster.nodes[victim].crash(false).await;
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let swap = MemberChange::ChangeVoters {
        add: vec![node(&cluster, 3)],
        remove: vec![node(&cluster, victim)],
    };
    change(&cluster, shard, &swap).await;
    change(&cluster, shard, &MemberChange::RemoveLearner { node: node(&cluster, victim) }).await;
    cluster.restart(victim).await;
    eventually("its copy of the catalog tells it", || {
        replica(&cluster, victim, shard).is_none().then_some(())
    })
    .await;
    // The node can hold another replica of the shard, under an id that nobody had.
    let again = ReplicaId(NEW_ID.0 + 16);
    change(&cluster, shard, &add(&cluster, victim, again)).await;
    eventually("it has everything", || {
        let replica = replica(&cluster, victim, shard)?;
        (replica.replica_id() == again && replica.state().anchors == 20).then_some(())
    })
    .await;
}

/// The leader dies while a node removes the replica that it was told to remove.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_nobody_waits_for_any_more_goes_on_to_its_end() {
    let (mut cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let victim = (0..3).find(|number| *number != leader).unwrap();
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let swap = MemberChange::ChangeVoters {
        add: vec![node(&cluster, 3)],
        remove: vec![node(&cluster, victim)],
    };
    change(&cluster, shard, &swap).await;
    // What is left of the replica cannot go yet.
    cluster.nodes[victim].disk.stall.begin();
    change(&cluster, shard, &MemberChange::RemoveLearner { node: node(&cluster, victim) }).await;
    eventually("it is being removed", || replica(&cluster, victim, shard).is_none().then_some(()))
        .await;
    let leader = cluster.leader_of(shard).await;
    cluster.nodes[leader].crash(false).await;
    cluster.led_by_another(shard, leader).await;
    cluster.nodes[victim].disk.stall.end();
    // Its keys are free for another one.
    let again = ReplicaId(NEW_ID.0 + 16);
    change(&cluster, shard, &add(&cluster, victim, again)).await;
    eventually("the new one has everything", || {
        let replica = replica(&cluster, victim, shard)?;
        (replica.replica_id() == again && replica.state().anchors == 20).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_replica_goes_although_its_disk_is_full() {
    let (mut cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let victim = (0..3).find(|number| *number != leader).unwrap();
    cluster.nodes[victim].crash(false).await;
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let swap = MemberChange::ChangeVoters {
        add: vec![node(&cluster, 3)],
        remove: vec![node(&cluster, victim)],
    };
    change(&cluster, shard, &swap).await;
    change(&cluster, shard, &MemberChange::RemoveLearner { node: node(&cluster, victim) }).await;
    cluster.nodes[victim].disk.files().set_space(Some(0));
    cluster.restart(victim).await;
    eventually("its copy of the catalog tells it", || {
        replica(&cluster, victim, shard).is_none().then_some(())
    })
    .await;
    let ended = &cluster.nodes[victim].ended.0;
    assert!(!ended.load(std::sync::atomic::Ordering::SeqCst), "the node has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_whose_fsync_outlasts_its_replica_leaves_no_file() {
    let (cluster, shard) = with_a_shard().await;
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let learner = eventually("it is there", || replica(&cluster, 3, shard)).await;
    cluster.write(shard, 20).await;
    eventually("it has caught up", || (learner.state().anchors == 21).then_some(())).await;
    let files = cluster.nodes[3].disk.files().clone();
    let (disk, dir) = (files.clone(), Path::new(SNAPSHOT_DIR));
    let (began, syncing) = mpsc::channel();
    let (finish, finished) = mpsc::channel::<()>();
    let finished = Mutex::new(Some(finished));
    // The first call after the write of a small file is its fsync.
    files.before_each_call(move || {
        let names = disk.list(dir).unwrap();
        let is_written = |name: &str| disk.bytes(&dir.join(name)).is_ok_and(|it| !it.is_empty());
        let name = names.iter().find_map(|it| it.strip_suffix(".tmp").filter(|_| is_written(it)));
        let first = name.and_then(|name| Some((name, finished.lock().take()?)));
        if let Some((name, finished)) = first {
            began.send(name.to_owned()).unwrap();
            finished.recv().unwrap_err();
        }
    });
    learner.renew_snapshot().await;
    let name = eventually("the file is being synced", || syncing.try_recv().ok()).await;
    change(&cluster, shard, &MemberChange::RemoveLearner { node: node(&cluster, 3) }).await;
    eventually("it is removed", || replica(&cluster, 3, shard).is_none().then_some(())).await;
    // A removal that does not wait for the file is over by then.
    tokio::time::sleep(Duration::from_millis(300)).await;
    drop(finish);
    let is_gone = || files.list(dir).unwrap().iter().all(|it| !it.starts_with(&name));
    eventually("the file is gone", || is_gone().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_hands_over_only_to_a_voter_that_is_there() {
    let (mut cluster, shard) = with_a_shard().await;
    let leader = cluster.leader_of(shard).await;
    let heir = (0..3).find(|number| *number != leader).unwrap();
    let to = |cluster: &TestCluster, number| MemberChange::TransferLeader {
        node: node(cluster, number),
    };
    let expected = epoch(&cluster, leader, shard);
    let host = cluster.nodes[leader].host().clone();
    let refused = host.change_members(shard, expected, &to(&cluster, 3)).await.unwrap_err();
    assert!(matches!(refused, MemberError::Refused(_)), "{refused}");
    change(&cluster, shard, &to(&cluster, heir)).await;
    eventually("the heir leads", || replica(&cluster, heir, shard)?.is_leader().then_some(()))
        .await;
    cluster.nodes[leader].crash(false).await;
    eventually("the dead one is refused", || {
        let leads =
            |number: &usize| replica(&cluster, *number, shard).is_some_and(|r| r.is_leader());
        let now = (0..3).filter(|number| *number != leader).find(leads)?;
        let host = cluster.nodes[now].host().clone();
        let change = to(&cluster, leader);
        let expected = epoch(&cluster, now, shard);
        let asked = async move { host.change_members(shard, expected, &change).await };
        let answer =
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(asked));
        matches!(answer, Err(MemberError::Refused(_))).then_some(())
    })
    .await;
}

/// Timers so long that nobody campaigns unasked while a test looks, however busy the machine is.
pub(crate) fn no_elections() -> ConsensusConfig {
    ConsensusConfig {
        election_timeout_ms_min: 6_000,
        election_timeout_ms_max: 9_000,
        liveness_timeout_ms: 0,
        ..test_config()
    }
}

/// Has a map of 100 kB and the removal of a learner commit at once: the only other voter is down until
/// the leader's log holds both.
async fn remove_learner_behind_a_map(
    mut cluster: TestCluster,
) -> Result<Result<Epoch, MemberError>, tokio::task::JoinError> {
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let id = cluster.write(shard, 0).await;
    let leader = cluster.leader_of(shard).await;
    let (voter, learner) = ((leader + 1) % 3, node(&cluster, (leader + 2) % 3));
    let demote = MemberChange::ChangeVoters { add: Vec::new(), remove: vec![learner] };
    change(&cluster, shard, &demote).await;
    let (host, expected) = (cluster.nodes[leader].host().clone(), epoch(&cluster, leader, shard));
    let leading = host.replica(shard).unwrap();
    let last = leading.status().last_index.unwrap();
    let has_appended = |count| (leading.status().last_index == Some(last + count)).then_some(());
    cluster.nodes[voter].crash(false).await;

    let map = Some(FeatureMap::new("test".to_owned(), &vec![7; 100_000]));
    let operation = OperationId { request_id: RequestId(1_000), item: 0 };
    let write = Write::SetFeatureMap { id, map, if_version: None };
    let (proposer, command) = (leading.clone(), Command { operation, epoch: expected, write });
    tokio::spawn(async move { proposer.propose(vec![command], PATIENCE).await });
    eventually("the map is in the log", || has_appended(1)).await;
    let remove = MemberChange::RemoveLearner { node: learner };
    let removed = tokio::spawn(async move { host.change_members(shard, expected, &remove).await });
    eventually("the change is in the log", || has_appended(2)).await;
    cluster.restart(voter).await;
    removed.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_change_may_commit_together_with_a_large_write() {
    let config = ConsensusConfig { quiesce_after_ms: 0, ..no_elections() };
    let removed = remove_learner_behind_a_map(TestCluster::start_with(3, config).await).await;
    assert!(matches!(removed, Ok(Ok(_))), "{removed:?}");
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_placeholder_for_a_membership_entry_makes_the_change_panic() {
    let config = ConsensusConfig { quiesce_after_ms: 0, ..no_elections() };
    let cluster = TestCluster::start_with(3, config).await;
    for node in &cluster.nodes {
        node.disk.hooks.set_mutants(&[anchorhold_consensus::hooks::Mutant::MembershipPlaceholder]);
    }
    let removed = remove_learner_behind_a_map(cluster).await;
    assert!(removed.as_ref().is_err_and(tokio::task::JoinError::is_panic), "{removed:?}");
}

/// Writes an item and waits until the heir has it, and the leader knows that it may lead.
pub(crate) async fn make_ready(
    cluster: &TestCluster,
    shard: ShardId,
    (leader, heir): (usize, usize),
    item: u64,
) {
    let id = cluster.write(shard, item).await;
    eventually("the heir may lead", || {
        let may_lead = cluster.nodes[leader].host().may_lead(node(cluster, heir));
        let status = replica(cluster, leader, shard)?.status();
        let is_known = status.matched.iter().all(|(_, matched)| matched.is_some());
        replica(cluster, heir, shard)?.anchor(id).unwrap().filter(|_| may_lead && is_known)
    })
    .await;
}

/// Were all voters to campaign, another one would win now and then among three, and nobody among four.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_heir_takes_over_by_a_single_election_among_three_voters_and_among_four() {
    let cluster = TestCluster::start_with(4, no_elections()).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    for voters in [3, 4] {
        if voters == 4 {
            change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
            let (add, remove) = (vec![node(&cluster, 3)], Vec::new());
            change(&cluster, shard, &MemberChange::ChangeVoters { add, remove }).await;
        }
        for round in 0..12 {
            let leader = cluster.leader_of(shard).await;
            let heir = (leader + 1 + round % (voters - 1)) % voters;
            make_ready(&cluster, shard, (leader, heir), (100 * voters + round) as u64).await;
            let term = |number| replica(&cluster, number, shard).unwrap().status().term;
            let (before, expected) = (term(leader), epoch(&cluster, leader, shard));
            let transfer = MemberChange::TransferLeader { node: node(&cluster, heir) };
            let made =
                cluster.nodes[leader].host().change_members(shard, expected, &transfer).await;
            assert_eq!(made, Ok(expected), "round {round} with {voters} voters");
            assert_eq!(term(heir), before + 1, "round {round} with {voters} voters");
        }
    }
}

/// A follower is taken out of a shard while it has yet to apply a split of it: the rows that the split
/// gives to the child are the child's there, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_splits_while_it_is_removed_leaves_the_childs_rows() {
    let cluster = TestCluster::start_with(4, split::still()).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let mut ids = split::load(&cluster, 0, 60).await;
    let leader = cluster.leader_of(shard).await;
    let slow = (0..3).find(|number| *number != leader).unwrap();
    let hold = &cluster.nodes[slow].disk.hold;
    hold.arm(shard);
    ids.push(split::write(&cluster, 100).await);
    eventually("it is held up", || hold.is_holding().then_some(())).await;
    let child = split::split(&cluster, shard, 1).await;
    let gone = node(&cluster, slow);
    let demote = MemberChange::ChangeVoters { add: Vec::new(), remove: vec![gone] };
    change(&cluster, shard, &demote).await;
    change(&cluster, shard, &MemberChange::RemoveLearner { node: gone }).await;
    eventually("it is being removed", || replica(&cluster, slow, shard).is_none().then_some(()))
        .await;
    hold.release();
    let born = eventually("its child is there", || replica(&cluster, slow, child)).await;
    let read = ReadLevel::Linearizable;
    while born.read_barrier(read, Duration::from_secs(2)).await.is_err() {}
    let range = born.state().descriptor.range;
    let own: Vec<_> = ids.iter().filter(|id| range.contains_id(**id)).collect();
    assert!(10 < own.len());
    for id in own {
        assert!(born.anchor(*id).unwrap().is_some(), "{id:?} is lost");
    }
    eventually("nothing is left of its parent", || {
        let group = GroupId { shard: shard.0, incarnation: 1 };
        cluster.nodes[slow].disk.log.group(group).is_none().then_some(())
    })
    .await;
}

/// Puts other shards on three nodes in the place of the first account's, and waits until all their replicas
/// have heard a leader.
async fn lay_out(cluster: &TestCluster, replaced: &[ShardId], cuts: Vec<Key>) -> Vec<ShardId> {
    let voters: Vec<NodeId> = (0..3).map(|number| node(cluster, number)).collect();
    let command = CatalogCommand::LayOut {
        request_id: RequestId(u128::from(replaced[0].0)),
        account: AccountNumber(1),
        replaces: replaced.iter().map(|shard| (*shard, Epoch::FIRST)).collect(),
        retired_at: 0,
        placements: vec![voters; cuts.len() + 1],
        cuts,
    };
    let outcome = cluster.nodes[0].host().propose_catalog(command, PATIENCE).await.unwrap();
    let CatalogOutcome::LaidOut { shards } = outcome else { panic!("{outcome:?}") };
    for shard in &shards {
        for number in 0..3 {
            eventually("a leader is heard", || replica(cluster, number, *shard)?.status().leader)
                .await;
        }
    }
    shards
}

/// The links between the nodes, which carried their entries, stay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_gone_leave_no_tasks_behind() {
    const SHARDS: usize = 48;
    let cluster = TestCluster::start(3).await;
    let one = cluster.create_account("one", Vec::new()).await;
    let tasks = || cluster.nodes.iter().map(TestNode::tasks).sum::<usize>();
    let before = tasks();
    let cuts = (1..SHARDS as u128).map(|n| Key((1 << 96) + (n << 90))).collect();
    let many = lay_out(&cluster, &one, cuts).await;
    assert_eq!(many.len(), SHARDS);
    lay_out(&cluster, &many, Vec::new()).await;
    // Each follower had two tasks at least.
    eventually("as few tasks as before", || (tasks() < before + SHARDS).then_some(())).await;
}

/// Replaces an anchor's map of 1 MB ten times: few entries, and many bytes.
pub(crate) async fn write_maps(cluster: &TestCluster, shard: ShardId, id: AnchorId) {
    let map = Some(FeatureMap::new("test".to_owned(), &vec![7; 1_000_000]));
    for request in 1_000..1_010 {
        let operation = OperationId { request_id: RequestId(request), item: 0 };
        loop {
            let leader = cluster.leader_of(shard).await;
            let write = Write::SetFeatureMap { id, map: map.clone(), if_version: None };
            let command = Command { operation, epoch: epoch(cluster, leader, shard), write };
            let leading = replica(cluster, leader, shard).unwrap();
            if leading.propose(vec![command], PATIENCE).await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_lacks_a_few_large_entries_gets_no_vote_until_it_has_them() {
    let (mut cluster, shard) = with_a_shard().await;
    change(&cluster, shard, &add(&cluster, 3, NEW_ID)).await;
    let id = cluster.write(shard, 20).await;
    eventually("it follows", || replica(&cluster, 3, shard)?.anchor(id).unwrap()).await;
    cluster.nodes[3].crash(false).await;
    write_maps(&cluster, shard, id).await;

    let learner = node(&cluster, 3);
    let promote = MemberChange::ChangeVoters { add: vec![learner], remove: Vec::new() };
    let leader = cluster.leader_of(shard).await;
    let (host, expected) = (cluster.nodes[leader].host(), epoch(&cluster, leader, shard));
    let refused = MemberError::Refused(format!("{learner} has not caught up"));
    assert_eq!(host.change_members(shard, expected, &promote).await, Err(refused));
    cluster.restart(3).await;
    change(&cluster, shard, &promote).await;
}
