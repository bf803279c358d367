//! Damage in one node's log: the node starts, and only the replica that it hit holds back.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, Fence, MemberChange, ReadLevel, Replica};
use anchorhold_model::{AnchorId, Key, ShardId};
use anchorhold_storage::fs::{FileSystem, MemoryFs};
use anchorhold_storage::{GroupId, LogPosition, LogStore, LogWrite, Lost, SegmentedLog};

use crate::members::change;
use crate::support::{
    DurableDisk, HOME, PATIENCE, SMALL_LOG, TestCluster, TestNode, anchor, eventually, test_config,
};

/// Where a node's log lies on its disk.
const LOG_DIR: &str = "/log";

/// Three nodes with real logs and two shards of one account.
struct Setup {
    cluster: TestCluster,
    hit: ShardId,
    spared: ShardId,
    cut: Key,
    next: u64,
    /// What was acknowledged, by shard.
    ids: BTreeMap<ShardId, Vec<AnchorId>>,
}

impl Setup {
    async fn start() -> Self {
        let config = ConsensusConfig { checkpoint_interval_ms: 50, ..test_config() };
        let cluster = TestCluster::start_on(3, config, || Some(DurableDisk::new())).await;
        let mut keys: Vec<Key> = (0..400).map(|item| anchor(item * 8).id.key()).collect();
        keys.sort_unstable();
        let cut = keys[keys.len() / 2];
        let shards = cluster.create_account("a", vec![cut]).await;
        let (hit, spared) = (shards[0], shards[1]);
        let mut this = Self { cluster, hit, spared, cut, next: 0, ids: BTreeMap::new() };
        this.write(80).await;
        assert!(this.ids.values().all(|ids| 10 < ids.len()) && this.ids.len() == 2);
        this
    }

    /// Writes anchors all over, and so to both shards.
    async fn write(&mut self, count: u64) {
        for _ in 0..count {
            let item = self.next * 248;
            self.next += 1;
            let shard = if anchor(item).id.key() < self.cut { self.hit } else { self.spared };
            let id = self.cluster.write(shard, item).await;
            self.ids.entry(shard).or_default().push(id);
        }
    }

    async fn check_everywhere(&self) {
        for (shard, ids) in &self.ids {
            check_everywhere(&self.cluster, *shard, ids).await;
        }
    }
}

fn disk(cluster: &mut TestCluster, node: usize) -> &mut DurableDisk {
    cluster.nodes[node].disk.durable.as_mut().unwrap()
}

fn open_log(fs: &MemoryFs) -> SegmentedLog {
    SegmentedLog::open(Arc::new(fs.clone()), Path::new(LOG_DIR), SMALL_LOG).unwrap()
}

fn group_of(log: &SegmentedLog, shard: ShardId) -> GroupId {
    log.groups().into_iter().find(|group| group.shard == shard.0).unwrap()
}

/// Cuts a node's power.
async fn crash(cluster: &mut TestCluster, node: usize) {
    cluster.nodes[node].crash(true).await;
    let disk = disk(cluster, node);
    disk.fs = disk.fs.after_crash(0);
}

/// Notes in a log that a group may have forgotten a vote, as recovery does where two frames that
/// follow each other are unreadable.
fn forget_votes(fs: &MemoryFs, shard: ShardId) {
    mark_lost(
        fs,
        shard,
        Lost { to: LogPosition { term: 9, index: 9_000 }, hard_state_known: false },
    );
}

/// Notes in a log what recovery does where one frame is unreadable: the group may have acknowledged
/// as many more entries as fit into that frame.
fn lose_a_frame(fs: &MemoryFs, shard: ShardId) {
    let log = open_log(&fs.after_kill());
    let group = log.group(group_of(&log, shard)).unwrap();
    let (term, index) = (group.hard_state.unwrap().term, group.last.unwrap().index + 1_000);
    mark_lost(fs, shard, Lost { to: LogPosition { term, index }, hard_state_known: true });
}

fn mark_lost(fs: &MemoryFs, shard: ShardId, lost: Lost) {
    let log = open_log(fs);
    let (done, waiting) = std::sync::mpsc::channel();
    let note = LogWrite::MarkLost { group: group_of(&log, shard), from: 5, lost };
    log.submit(note, Box::new(move |result| done.send(result).unwrap()));
    waiting.recv().unwrap().unwrap();
}

/// Flips one bit in the content of the entry in the middle of a group's log.
fn damage(fs: &MemoryFs, shard: ShardId) {
    let log = open_log(&fs.after_kill());
    let group = group_of(&log, shard);
    let last = log.group(group).unwrap().last.unwrap().index;
    let entry = log.read(group, last / 2..last / 2 + 1, 0).unwrap().remove(0);
    let mut hits = 0;
    for name in fs.list(Path::new(LOG_DIR)).unwrap() {
        let path = Path::new(LOG_DIR).join(&name);
        let bytes = fs.bytes(&path).unwrap();
        let mut found = bytes.windows(entry.content.len());
        if let Some(at) = found.position(|window| window == &entry.content[..]) {
            fs.flip(&path, at, 1).unwrap();
            hits += 1;
        }
    }
    assert!(0 < hits, "the entry is not on the disk");
}

async fn check_everywhere(cluster: &TestCluster, shard: ShardId, ids: &[AnchorId]) {
    for node in cluster.nodes.iter().filter(|node| node.running.is_some()) {
        let replica = eventually("the replica is open", || node.host().replica(shard)).await;
        replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        for id in ids {
            assert!(replica.anchor(*id).unwrap().is_some(), "{id} is lost");
        }
    }
}

fn fence(cluster: &TestCluster, node: usize, shard: ShardId) -> Option<Fence> {
    cluster.nodes[node].host().replica(shard).unwrap().fence()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_entries_has_no_vote_until_its_peers_have_sent_them() {
    let mut setup = Setup::start().await;
    let (hit, spared) = (setup.hit, setup.spared);
    let node = (setup.cluster.leader_of(hit).await + 1) % 3;
    let others = [(node + 1) % 3, (node + 2) % 3];
    crash(&mut setup.cluster, node).await;
    damage(&disk(&mut setup.cluster, node).fs, hit);
    // The others serve meanwhile.
    setup.write(10).await;
    let cluster = &mut setup.cluster;
    // The state is gone too, so the log is all that the node has.
    disk(cluster, node).state = tempfile::tempdir().unwrap();
    for other in others {
        crash(cluster, other).await;
    }
    cluster.restart(node).await;
    let found = eventually("the replica is open", || cluster.nodes[node].host().replica(hit)).await;
    assert!(matches!(found.fence(), Some(Fence::CatchingUp { .. })), "{:?}", found.fence());
    assert_eq!(found.status().fence, found.fence());
    assert_eq!((fence(cluster, node, spared), found.is_leader()), (None, false));
    for other in others {
        cluster.restart(other).await;
    }
    setup.write(10).await;
    setup.check_everywhere().await;
    eventually("the fence is gone", || found.fence().is_none().then_some(())).await;
    // It counts again: with one of the others dead, its vote is needed.
    let leader = setup.cluster.leader_of(hit).await;
    let dead = if leader == node { others[0] } else { leader };
    crash(&mut setup.cluster, dead).await;
    setup.write(10).await;
    setup.check_everywhere().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: damages and restarts nodes several times"]
async fn a_replica_that_lost_entries_does_not_lead_one_that_never_had_them() {
    let mut setup = Setup::start().await;
    let hit = setup.hit;
    let holder = setup.cluster.leader_of(hit).await;
    let (node, behind) = ((holder + 1) % 3, (holder + 2) % 3);
    crash(&mut setup.cluster, behind).await;
    // Acknowledged by the leader and by the node that is about to lose them.
    setup.write(300).await;
    let cluster = &mut setup.cluster;
    crash(cluster, node).await;
    damage(&disk(cluster, node).fs, hit);
    disk(cluster, node).state = tempfile::tempdir().unwrap();
    crash(cluster, holder).await;
    cluster.restart(node).await;
    cluster.restart(behind).await;
    let found = eventually("the replica is open", || cluster.nodes[node].host().replica(hit)).await;
    assert!(matches!(found.fence(), Some(Fence::CatchingUp { .. })), "{:?}", found.fence());
    // Many times as long as an election takes.
    for _ in 0..400 {
        assert!(!found.is_leader(), "it leads without what it has lost");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.restart(holder).await;
    setup.write(10).await;
    setup.check_everywhere().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_below_the_applied_state_costs_nothing_but_the_entries() {
    let mut setup = Setup::start().await;
    let hit = setup.hit;
    let node = (setup.cluster.leader_of(hit).await + 1) % 3;
    crash(&mut setup.cluster, node).await;
    damage(&disk(&mut setup.cluster, node).fs, hit);
    setup.cluster.restart(node).await;
    setup.check_everywhere().await;
    let cluster = &setup.cluster;
    eventually("the fence is gone", || fence(cluster, node, hit).is_none().then_some(())).await;
    // And again from the start, power lost: what was patched up is durable.
    crash(&mut setup.cluster, node).await;
    setup.cluster.restart(node).await;
    setup.check_everywhere().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_may_have_forgotten_a_vote_takes_part_in_nothing() {
    let mut setup = Setup::start().await;
    let (hit, spared) = (setup.hit, setup.spared);
    let cluster = &mut setup.cluster;
    let node = (cluster.leader_of(hit).await + 1) % 3;
    crash(cluster, node).await;
    forget_votes(&disk(cluster, node).fs, hit);
    cluster.restart(node).await;
    let closed =
        eventually("the replica is open", || cluster.nodes[node].host().replica(hit)).await;
    assert_eq!(closed.status().fence, Some(Fence::Closed));
    // Raft's own task says where it stands a little after the replica is open.
    let started = || Some(closed.status()).filter(|status| status.last_index.is_some());
    let before = eventually("the replica knows its log", started).await;
    setup.write(40).await;
    let cluster = &setup.cluster;
    check_everywhere(cluster, spared, &setup.ids[&spared]).await;
    let after = closed.status();
    assert_eq!((after.term, after.last_index), (before.term, before.last_index));
    // Its peers answer for it.
    let leader = cluster.leader_of(hit).await;
    let replica = cluster.nodes[leader].host().replica(hit).unwrap();
    replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
    for id in &setup.ids[&hit] {
        assert!(replica.anchor(*id).unwrap().is_some(), "{id} is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: damages and restarts nodes several times"]
async fn a_node_whose_log_is_gone_starts_again_and_again_and_takes_part_in_nothing() {
    let mut setup = Setup::start().await;
    let (hit, spared) = (setup.hit, setup.spared);
    let cluster = &mut setup.cluster;
    let node = (cluster.leader_of(hit).await + 1) % 3;
    crash(cluster, node).await;
    let fs = disk(cluster, node).fs.clone();
    for name in fs.list(Path::new(LOG_DIR)).unwrap() {
        if name.ends_with(".segment") {
            fs.remove(&Path::new(LOG_DIR).join(name)).unwrap();
        }
    }
    fs.sync_dir(Path::new(LOG_DIR)).unwrap();
    for _ in 0..2 {
        cluster.restart(node).await;
        for shard in [hit, spared] {
            let replica =
                eventually("the replica is open", || cluster.nodes[node].host().replica(shard));
            assert_eq!(replica.await.fence(), Some(Fence::Closed));
        }
        crash(cluster, node).await;
    }
    cluster.restart(node).await;
    setup.write(40).await;
    for (shard, ids) in &setup.ids {
        let leader = setup.cluster.leader_of(*shard).await;
        assert_ne!(leader, node);
        let replica = setup.cluster.nodes[leader].host().replica(*shard).unwrap();
        replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
        for id in ids {
            assert!(replica.anchor(*id).unwrap().is_some(), "{id} is lost");
        }
    }
}

/// A running node's replica of a shard, or of the catalog.
fn replica_on(node: &TestNode, shard: ShardId) -> Option<Arc<Replica>> {
    let host = &node.running.as_ref()?.host;
    if shard == ShardId::CATALOG { Some(host.catalog_replica()) } else { host.replica(shard) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_lost_entries_vote_again_in_the_idle_catalog_and_in_a_quiesced_shard() {
    let config = ConsensusConfig { quiesce_after_ms: 300, ..test_config() };
    let mut cluster = TestCluster::start_on(3, config, || Some(DurableDisk::new())).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = Vec::new();
    for item in 0..10 {
        ids.push(cluster.write(shard, item).await);
    }
    eventually("the shard is quiesced", || {
        let is_quiesced = |node| replica_on(node, shard).is_some_and(|it| it.is_quiesced());
        cluster.nodes.iter().all(is_quiesced).then_some(())
    })
    .await;
    // A leader's crash would start a new term by itself.
    let leaders = [cluster.leader_of(shard).await, catalog_leader(&cluster).await.0];
    let node = (0..3).find(|node| !leaders.contains(node)).unwrap();
    crash(&mut cluster, node).await;
    for group in [ShardId::CATALOG, shard] {
        lose_a_frame(&disk(&mut cluster, node).fs, group);
    }
    cluster.restart(node).await;
    for group in [ShardId::CATALOG, shard] {
        let open = || replica_on(&cluster.nodes[node], group);
        let replica = eventually("the replica is open", open).await;
        eventually("the fence is gone", || replica.fence().is_none().then_some(())).await;
    }
    // Its votes count: without them there is no quorum.
    crash(&mut cluster, (node + 1) % 3).await;
    ids.push(cluster.write(shard, 10).await);
    cluster.create_account("b", Vec::new()).await;
    check_everywhere(&cluster, shard, &ids).await;
}

/// Two nodes: both vote in the shard, and in the catalog the second is a learner beside one voter. The
/// second comes back from a crash with an unreadable frame, and catches up.
async fn two_nodes_after_a_lost_frame() -> (TestCluster, ShardId, usize) {
    let config = ConsensusConfig { quiesce_after_ms: 300, ..test_config() };
    let mut cluster =
        TestCluster::start_in_on(&[HOME; 2], config, || Some(DurableDisk::new())).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    for item in 0..10 {
        cluster.write(shard, item).await;
    }
    let (leader, node) = (cluster.nodes[0].identity.node_id, 1);
    change(&cluster, shard, &MemberChange::TransferLeader { node: leader }).await;
    eventually("the follower has everything", || {
        (replica_on(&cluster.nodes[node], shard)?.state().anchors == 10).then_some(())
    })
    .await;
    // It makes a checkpoint.
    cluster.nodes[node].host().shutdown().await;
    crash(&mut cluster, node).await;
    for group in [ShardId::CATALOG, shard] {
        lose_a_frame(&disk(&mut cluster, node).fs, group);
    }
    cluster.restart(node).await;
    for group in [ShardId::CATALOG, shard] {
        let open = || replica_on(&cluster.nodes[node], group);
        let replica = eventually("the replica is open", open).await;
        eventually("the fence is gone", || replica.fence().is_none().then_some(())).await;
    }
    (cluster, shard, node)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_and_a_learner_beside_one_voter_get_rid_of_their_fences() {
    let (mut cluster, shard, _) = two_nodes_after_a_lost_frame().await;
    // No leader is elected without the vote of the replica that was fenced.
    crash(&mut cluster, 0).await;
    cluster.restart(0).await;
    let id = cluster.write(shard, 10).await;
    check_everywhere(&cluster, shard, &[anchor(0).id, anchor(9).id, id]).await;
}

/// A shard with two voters and ten anchors, whose second voter leads and stops. Each of the `damaged`
/// nodes comes back with an unreadable frame.
async fn two_voters_without_a_leader(damaged: &[usize]) -> (TestCluster, ShardId) {
    let config = test_config();
    let mut cluster = TestCluster::start_on(2, config, || Some(DurableDisk::new())).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let node = cluster.nodes[1].identity.node_id;
    change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
    for item in 0..10 {
        cluster.write(shard, item).await;
    }
    for node in [0, 1] {
        crash(&mut cluster, node).await;
    }
    for node in damaged {
        lose_a_frame(&disk(&mut cluster, *node).fs, shard);
    }
    for node in [1, 0] {
        cluster.restart(node).await;
        let replica = replica_on(&cluster.nodes[node], shard).unwrap();
        assert_eq!(replica.fence().is_some(), damaged.contains(&node));
    }
    (cluster, shard)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_elect_a_leader_although_one_has_lost_entries() {
    let (cluster, shard) = two_voters_without_a_leader(&[1]).await;
    cluster.write(shard, 10).await;
    let ids: Vec<_> = (0..=10).map(|item| anchor(item).id).collect();
    check_everywhere(&cluster, shard, &ids).await;
    let replica = replica_on(&cluster.nodes[1], shard).unwrap();
    eventually("the fence is gone", || replica.fence().is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_that_have_both_lost_entries_elect_nobody() {
    let (cluster, shard) = two_voters_without_a_leader(&[0, 1]).await;
    catalog_leader(&cluster).await;
    // Several rounds in which each asks the other.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for node in &cluster.nodes {
        let replica = replica_on(node, shard).unwrap();
        assert!(replica.fence().is_some() && !replica.is_leader());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lifted_fence_outlives_a_restart() {
    let (mut cluster, shard, node) = two_nodes_after_a_lost_frame().await;
    let fs = disk(&mut cluster, node).fs.clone();
    let is_noted = || {
        let log = open_log(&fs.after_kill());
        log.group(group_of(&log, shard)).unwrap().lost.is_some()
    };
    eventually("the log notes no loss", || (!is_noted()).then_some(())).await;
    cluster.nodes[node].crash(false).await;
    assert!(!is_noted());
}

/// Has a group elect leaders until one leads in a later term.
async fn elect_after(cluster: &mut TestCluster, shard: ShardId, term: u64) {
    loop {
        let (leader, leads_in) = eventually("the group is led", || {
            let replicas = cluster.nodes.iter().map(|node| replica_on(node, shard)).enumerate();
            let mut leaders = replicas.filter_map(|(node, replica)| Some((node, replica?)));
            let (node, leader) = leaders.find(|(_, replica)| replica.is_leader())?;
            Some((node, leader.status().term))
        })
        .await;
        if term < leads_in {
            return;
        }
        crash(cluster, leader).await;
        cluster.restart(leader).await;
    }
}

/// As from backups that were taken before the last writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: damages and restarts nodes several times"]
async fn a_replica_whose_group_goes_on_from_older_disks_is_closed_and_keeps_what_it_has() {
    let mut setup = Setup::start().await;
    let hit = setup.hit;
    for node in 0..3 {
        crash(&mut setup.cluster, node).await;
    }
    let older = [0, 1].map(|node| disk(&mut setup.cluster, node).fs.after_kill());
    for node in 0..3 {
        setup.cluster.restart(node).await;
    }
    setup.write(80).await;
    setup.check_everywhere().await;
    let written = setup.ids[&hit].clone();
    // It makes a checkpoint: all that is applied is on the disk.
    setup.cluster.nodes[2].host().shutdown().await;
    for node in 0..3 {
        crash(&mut setup.cluster, node).await;
    }
    for (node, fs) in older.into_iter().enumerate() {
        let disk = disk(&mut setup.cluster, node);
        (disk.fs, disk.state) = (fs, tempfile::tempdir().unwrap());
        setup.cluster.restart(node).await;
    }
    // Two leaders of one term could not be told apart.
    let newest = open_log(&disk(&mut setup.cluster, 2).fs.after_kill());
    for group in newest.groups() {
        let term = newest.group(group).unwrap().hard_state.unwrap().term;
        elect_after(&mut setup.cluster, ShardId(group.shard), term).await;
    }
    // Fewer than were lost.
    setup.write(10).await;
    setup.cluster.restart(2).await;
    let cluster = &setup.cluster;
    let closed = eventually("the newest replica is closed", || {
        cluster.nodes[2].host().replica(hit).filter(|one| one.fence() == Some(Fence::Ahead))
    })
    .await;
    assert!(closed.status().is_lost, "another one is to take its place");
    setup.write(10).await;
    let read = closed.read_barrier(ReadLevel::Linearizable, PATIENCE).await;
    assert!(read.is_err(), "it answers from what the others have lost");
    assert!(written.iter().all(|id| closed.anchor(*id).unwrap().is_some()));
    // The catalog's replica is replaced, and follows.
    setup.cluster.create_account("b", Vec::new()).await;
    eventually("the node knows the new account", || {
        let catalog = setup.cluster.nodes[2].host().catalog();
        let accounts = catalog.borrow().accounts.len();
        (accounts == 2).then_some(())
    })
    .await;
}

/// The node that leads the catalog, and how many vote, as it says.
async fn catalog_leader(cluster: &TestCluster) -> (usize, usize) {
    eventually("somebody leads the catalog", || {
        let leads =
            |node: &TestNode| node.running.is_some() && node.host().catalog_replica().is_leader();
        let leader = cluster.nodes.iter().position(leads)?;
        Some((leader, cluster.nodes[leader].host().catalog_replica().status().voters))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: damages and restarts nodes several times"]
async fn a_catalog_replica_that_may_have_forgotten_a_vote_makes_way_for_another() {
    let mut setup = Setup::start().await;
    let cluster = &mut setup.cluster;
    // Each node in turn, the first of them twice, whether it leads or not.
    for (round, node) in [0, 1, 2, 0].into_iter().enumerate() {
        let before = cluster.nodes[node].host().catalog_replica().replica_id();
        crash(cluster, node).await;
        forget_votes(&disk(cluster, node).fs, ShardId::CATALOG);
        cluster.restart(node).await;
        assert_eq!(cluster.nodes[node].host().catalog().borrow().accounts.len(), 1 + round);
        eventually("it has another replica of the catalog", || {
            let replica = cluster.nodes[node].host().catalog_replica();
            (before < replica.replica_id() && replica.fence().is_none()).then_some(())
        })
        .await;
        eventually("three vote", || {
            let leads = |node: &&TestNode| node.host().catalog_replica().is_leader();
            let leader = cluster.nodes.iter().find(leads)?.host().catalog_replica();
            let own = cluster.nodes[node].host().catalog_replica().replica_id();
            let knows = leader.replica_id() == own
                || leader.status().matched.iter().any(|(id, at)| *id == own && at.is_some());
            // The change is through: otherwise those that go away next may be needed for it.
            let is_through = |node: &TestNode| {
                let status = node.host().catalog_replica().status();
                status.voters == 3 && !status.is_joint
            };
            (cluster.nodes.iter().all(is_through) && knows).then_some(())
        })
        .await;
        // Its vote counts: without it there is no quorum.
        let away = (node + 1) % 3;
        crash(cluster, away).await;
        cluster.create_account(&format!("b{round}"), Vec::new()).await;
        cluster.restart(away).await;
        // A later start knows it under the new id.
        let now = cluster.nodes[node].host().catalog_replica().replica_id();
        crash(cluster, node).await;
        cluster.restart(node).await;
        assert_eq!(cluster.nodes[node].host().catalog_replica().replica_id(), now);
        eventually("all know all accounts", || {
            let knows =
                |node: &TestNode| node.host().catalog().borrow().accounts.len() == round + 2;
            cluster.nodes.iter().all(knows).then_some(())
        })
        .await;
    }
    assert_eq!(catalog_leader(&setup.cluster).await.1, 3);
    setup.write(40).await;
    setup.check_everywhere().await;
}

/// The state is lost, as after most power cuts, and the file that would rebuild the catalog is damaged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_readable_catalog_starts_and_gets_it_from_the_others() {
    let mut setup = Setup::start().await;
    let cluster = &mut setup.cluster;
    let node = 2;
    let replica = cluster.nodes[node].host().catalog_replica();
    let before = replica.replica_id();
    replica.renew_snapshot().await;
    let snapshots = cluster.nodes[node].running.as_ref().unwrap().snapshots.clone();
    let file = eventually("the catalog has a file of rows", || {
        let groups = snapshots.groups();
        let group = groups.into_iter().find(|group| group.shard == ShardId::CATALOG.0)?;
        snapshots.latest(group).unwrap().filter(|file| file.header.position.is_some())
    })
    .await;
    drop((replica, snapshots));
    crash(cluster, node).await;
    let disk = disk(cluster, node);
    disk.state = tempfile::tempdir().unwrap();
    let (bytes, zone) = (disk.fs.bytes(&file.path).unwrap(), b"zone-1");
    let row = bytes.windows(zone.len()).position(|window| window == zone).unwrap();
    disk.fs.flip(&file.path, row, 1).unwrap();
    cluster.restart(node).await;
    eventually("it has another replica of the catalog", || {
        let replica = cluster.nodes[node].host().catalog_replica();
        let knows = replica.status().voters == 3
            && cluster.nodes[node].host().catalog().borrow().accounts.len() == 1;
        (before < replica.replica_id() && knows).then_some(())
    })
    .await;
    setup.write(40).await;
    setup.check_everywhere().await;
}
