//! Where a new replica's first snapshot comes from, and what becomes of a transfer that breaks off.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, ReadLevel, Replica};
use anchorhold_model::{
    Command, OperationId, ReplicaId, RequestId, ShardDescriptor, ShardId, Write,
};
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, PeerHello, SnapshotChunk};
use anchorhold_storage::fs::FileSystem as _;
use anchorhold_storage::snapshot::SnapshotFile;
use anchorhold_storage::{GroupId, LogStore as _};
use prost::Message as _;
use serde::Serialize;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::fencing::failover;
use crate::members::write_maps;
use crate::support::{NEWEST_FORMAT, PATIENCE, TestCluster, anchor, eventually, test_config};

const NEW_ID: ReplicaId = ReplicaId(1 << 48 | 16);
const ANCHORS: u64 = 350;
/// Bytes of properties in each anchor.
const ANCHOR_BYTES: usize = 3_000;
/// A snapshot has at least so many bytes, and not many more.
const PAYLOAD: u64 = ANCHORS * ANCHOR_BYTES as u64;

/// Four nodes, the last one in the zone of the first; a shard on the first three that the second
/// leads.
async fn with_a_large_shard(config: ConsensusConfig) -> (TestCluster, ShardId) {
    let cluster = TestCluster::start_with(4, config).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let node = cluster.nodes[1].identity.node_id;
    change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
    let leader = replica(&cluster, 1, shard);
    for item in 0..ANCHORS {
        let mut anchor = anchor(item);
        anchor.properties.insert("ballast".into(), "x".repeat(ANCHOR_BYTES));
        let command = Command {
            operation: OperationId { request_id: RequestId(u128::from(item)), item: 0 },
            epoch: leader.state().descriptor.epoch,
            write: Write::Create(Box::new(anchor)),
        };
        // Who took the lead over may refuse until it has heard a quorum.
        while leader.propose(vec![command.clone()], PATIENCE).await.is_err() {
            change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
        }
    }
    // The nodes have probed each other meanwhile, and on a slow machine that is much of a snapshot.
    cluster.wires.reset_sent();
    (cluster, shard)
}

fn replica(cluster: &TestCluster, number: usize, shard: ShardId) -> std::sync::Arc<Replica> {
    cluster.nodes[number].host().replica(shard).unwrap()
}

/// Makes a change at the leader, as often as it takes.
async fn change(cluster: &TestCluster, shard: ShardId, change: &MemberChange) {
    loop {
        let leader = cluster.leader_of(shard).await;
        let expected = replica(cluster, leader, shard).state().descriptor.epoch;
        let host = cluster.nodes[leader].host();
        if host.change_members(shard, expected, change).await.is_ok() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn sent(cluster: &TestCluster, from: usize, to: usize) -> u64 {
    cluster.wires.sent(&cluster.nodes[from].address, &cluster.nodes[to].address)
}

/// How many bytes a node has stored of the largest snapshot that it is receiving.
fn stored(cluster: &TestCluster, number: usize, shard: ShardId) -> Option<u64> {
    // All nodes use the same path, each on its own file system.
    let file = (0..cluster.nodes.len()).find_map(|any| latest_file(cluster, any, shard))?;
    let (files, directory) = (cluster.nodes[number].disk.files(), file.path.parent()?);
    let paths = files.list(directory).ok()?.into_iter().map(|name| directory.join(name));
    let parts = paths.filter(|path| path.extension().is_some_and(|it| it == "part"));
    parts.filter_map(|path| files.open(&path).ok()?.length().ok()).max()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_gets_its_snapshot_from_the_member_in_its_zone() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    let node = cluster.nodes[3].identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    assert!(PAYLOAD < sent(&cluster, 0, 3), "{} bytes from its zone", sent(&cluster, 0, 3));
    assert!(sent(&cluster, 1, 3) < PAYLOAD / 2, "{} from the leader", sent(&cluster, 1, 3));
    eventually("it has everything", || {
        (replica(&cluster, 3, shard).state().anchors == ANCHORS).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_sends_the_snapshot_when_the_nearer_member_cannot() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    let (near, new) = (&cluster.nodes[0].address, &cluster.nodes[3].address);
    cluster.wires.refuse(near, new);
    let node = cluster.nodes[3].identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    assert!(PAYLOAD < sent(&cluster, 1, 3), "{} bytes from the leader", sent(&cluster, 1, 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_breaks_off_goes_on_where_it_ended() {
    // A chunk, and two seconds until the next one.
    let slow = ConsensusConfig { snapshot_bytes_per_second_max: 128 << 10, ..test_config() };
    let (cluster, shard) = with_a_large_shard(slow).await;
    let node = cluster.nodes[3].identity.node_id;
    let added = MemberChange::AddLearner { node, replica_id: NEW_ID };
    // Two chunks. One that is only on its way when the transfer ends is rightly sent again.
    let half = async {
        while stored(&cluster, 3, shard) < Some(PAYLOAD / 3) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = change(&cluster, shard, &added) => panic!("it was too fast"),
        () = half => {}
    }
    let new = replica(&cluster, 3, shard);
    assert!(new.read_barrier(ReadLevel::Local, PATIENCE).await.is_err(), "it has nothing to say");
    // Its sender ends too: nobody waits for it any more.
    tokio::time::sleep(Duration::from_millis(500)).await;
    change(&cluster, shard, &added).await;
    let bytes = sent(&cluster, 0, 3) + sent(&cluster, 1, 3);
    assert!(bytes < PAYLOAD + PAYLOAD / 4, "{bytes} bytes for {PAYLOAD}");
    eventually("it has everything", || {
        (replica(&cluster, 3, shard).state().anchors == ANCHORS).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_aborts_a_transfer_from_a_named_node() {
    let slow = ConsensusConfig { snapshot_bytes_per_second_max: 128 << 10, ..test_config() };
    let (cluster, shard) = with_a_large_shard(slow).await;
    let [old @ .., new] = [0, 1, 2, 3].map(|number| cluster.nodes[number].identity.node_id);
    let add = MemberChange::AddLearner { node: new, replica_id: NEW_ID };
    let record = async {
        eventually("a chunk has arrived", || stored(&cluster, 3, shard).filter(|it| 0 < *it)).await;
        cluster.nodes[3].host().record_failover(failover(2, "lost", &old)).await.unwrap();
    };
    tokio::select! {
        () = change(&cluster, shard, &add) => panic!("the transfer was finished"),
        () = record => {}
    }
    // The record waits for transfers to end, so this one cannot still be installed.
    assert_eq!(replica(&cluster, 3, shard).state().anchors, 0);
    assert!(sent(&cluster, 0, 3) < PAYLOAD);
}

/// A shard's newest snapshot file on a running node.
pub(crate) fn latest_file(
    cluster: &TestCluster,
    number: usize,
    shard: ShardId,
) -> Option<SnapshotFile> {
    let group = GroupId { shard: shard.0, incarnation: 1 };
    cluster.nodes[number].running.as_ref()?.snapshots.latest(group).unwrap()
}

/// Has a node make the file of a shard, and spoils a byte in its middle.
async fn with_a_spoilt_file(cluster: &TestCluster, number: usize, shard: ShardId) {
    let held = replica(cluster, number, shard);
    held.renew_snapshot().await;
    let file = eventually("its file is there, and was verified", || {
        let file = latest_file(cluster, number, shard)?;
        let index = file.header.position.map(|at| at.index);
        (PAYLOAD / 2 < file.bytes && held.status().snapshot_index == index).then_some(file)
    })
    .await;
    let middle = usize::try_from(file.bytes / 2).unwrap();
    cluster.nodes[number].disk.files().flip(&file.path, middle, 1).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_that_was_sent_is_made_anew() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    for number in [0, 1] {
        with_a_spoilt_file(&cluster, number, shard).await;
    }
    let node = cluster.nodes[3].identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    eventually("it has everything", || {
        let found = cluster.nodes[3].host().replica(shard)?;
        (found.state().anchors == ANCHORS).then_some(())
    })
    .await;
}

/// What a leader asks of a node, as it stands on the wire.
#[derive(Serialize)]
enum MemberCall {
    Create { descriptor: ShardDescriptor, replica_id: ReplicaId },
}

/// Receiver, vote (term, replica, whether it leads), digest, length and shard.
type SnapshotHead = (u64, (u64, u64, bool), [u8; 32], u64, Option<ShardDescriptor>);

const MEMBER_CALL: u32 = 5;

/// Sends a node's file of a shard to a replica, as a member does in the leader's name.
pub(crate) async fn send_file(
    cluster: &TestCluster,
    (from, to): (usize, usize),
    shard: ShardId,
    receiver: ReplicaId,
    vote: (u64, u64, bool),
) -> Result<(), tonic::Status> {
    let file = latest_file(cluster, from, shard).unwrap();
    let mut peer = connect(cluster, to).await;
    let shown = Some(replica(cluster, from, shard).state().descriptor.clone());
    let head: SnapshotHead = (receiver.0, vote, file.digest.0, file.bytes, shown);
    let chunk = SnapshotChunk {
        shard_id: shard.0,
        incarnation: 1,
        header: postcard::to_stdvec(&head).unwrap().into(),
        hello: hello(cluster, from, to),
        ..SnapshotChunk::default()
    };
    let data = cluster.nodes[from].disk.files().bytes(&file.path).unwrap().into();
    let whole = SnapshotChunk { data, last: true, ..SnapshotChunk::default() };
    peer.install_snapshot(futures::stream::iter([chunk, whole])).await.map(drop)
}

/// Has a node make an empty replica of a shard, as the shard's leader does, which is `from`.
pub(crate) async fn create_empty(
    cluster: &TestCluster,
    (from, to): (usize, usize),
    shard: ShardId,
    replica_id: ReplicaId,
) {
    let descriptor = replica(cluster, from, shard).state().descriptor.clone();
    let create = MemberCall::Create { descriptor, replica_id };
    let content = postcard::to_stdvec(&create).unwrap().into();
    let hello = hello(cluster, from, to);
    let call = CallRequest { hello, kind: MEMBER_CALL, content };
    connect(cluster, to).await.call(call).await.unwrap();
}

pub(crate) async fn connect(
    cluster: &TestCluster,
    to: usize,
) -> PeerClient<tonic::transport::Channel> {
    let address = Endpoint::from_shared(format!("http://{}", cluster.nodes[to].address)).unwrap();
    PeerClient::new(address.connect().await.unwrap())
}

pub(crate) fn hello(cluster: &TestCluster, from: usize, to: usize) -> bytes::Bytes {
    let (from, to) = (&cluster.nodes[from], &cluster.nodes[to]);
    let hello = PeerHello {
        cluster_id: from.identity.cluster_id.to_be_bytes().to_vec().into(),
        cluster_epoch: u32::from(from.identity.cluster_epoch),
        node_id: from.identity.node_id.0,
        target_node_id: to.identity.node_id.0,
        format_version: 0,
        protocol: Some(anchorhold_proto::peer_v1::ProtocolRange {
            min: NEWEST_FORMAT,
            max: NEWEST_FORMAT,
        }),
        ..PeerHello::default()
    };
    hello.encode_to_vec().into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_a_later_term_than_its_senders_vote_is_refused_and_ends_nobody() {
    let cluster = TestCluster::start(4).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let id = cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    let held = replica(&cluster, leader, shard);
    held.renew_snapshot().await;
    eventually("there is a snapshot", || held.status().snapshot_index).await;
    create_empty(&cluster, (leader, 3), shard, NEW_ID).await;
    let term = latest_file(&cluster, leader, shard).unwrap().header.position.unwrap().term;
    let sent = send_file(&cluster, (leader, 3), shard, NEW_ID, (term - 1, 1, true)).await;
    assert_eq!(sent.unwrap_err().code(), Code::FailedPrecondition);
    let to = &cluster.nodes[3];
    let node = to.identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    eventually("it has the anchor", || replica(&cluster, 3, shard).anchor(id).unwrap()).await;
    assert!(!to.ended.0.load(Ordering::SeqCst), "the node has ended");
}

/// A transfer to a new replica can last until that one leads, and is in its own name then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_comes_in_the_name_of_its_receiver_is_refused_and_ends_nobody() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    let member = (leader + 1) % 3;
    let held = eventually("it is open", || cluster.nodes[member].host().replica(shard)).await;
    eventually("it has applied an entry", || held.status().applied_index).await;
    held.renew_snapshot().await;
    eventually("there is a snapshot", || held.status().snapshot_index).await;
    let leading = replica(&cluster, leader, shard);
    let (id, term) = (leading.replica_id(), leading.status().term);
    let sent = send_file(&cluster, (member, leader), shard, id, (term, id.0, true)).await;
    assert_eq!(sent.unwrap_err().code(), Code::FailedPrecondition);
    cluster.write(shard, 2).await;
    assert!(!cluster.nodes[leader].ended.0.load(Ordering::SeqCst), "the node has ended");
}

/// What a transfer leaves that ends after its replica was removed is not the next one's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_begins_with_nothing_that_was_meant_for_an_older_one() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    let node = cluster.nodes[3].identity.node_id;
    let add = |replica_id| MemberChange::AddLearner { node, replica_id };
    change(&cluster, shard, &add(NEW_ID)).await;
    let file = latest_file(&cluster, 3, shard).unwrap();
    let files = cluster.nodes[3].disk.files();
    let bytes = files.bytes(&file.path).unwrap();
    change(&cluster, shard, &MemberChange::RemoveLearner { node }).await;
    eventually("it is removed", || latest_file(&cluster, 3, shard).is_none().then_some(())).await;
    let late = file.path.with_extension("late");
    files.create(&late, 0).unwrap().write_at(&bytes, 0).unwrap();
    cluster.nodes[3].running.as_ref().unwrap().snapshots.adopt(&late).unwrap();
    let loaded = || cluster.nodes[3].heard.replaced.lock().len();
    let before = loaded();
    change(&cluster, shard, &add(ReplicaId(NEW_ID.0 + 16))).await;
    eventually("it gets a snapshot of its own", || (before < loaded()).then_some(())).await;
}

/// While a node loads, its shard goes on: what follows the snapshot stays in the leader's log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_loads_for_long_needs_no_second_snapshot() {
    let config = ConsensusConfig {
        snapshot_entries: 50,
        snapshot_entries_kept: 10,
        checkpoint_interval_ms: 20,
        ..test_config()
    };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let leader = cluster.leader_of(shard).await;
    let slow = (leader + 1) % 3;
    cluster.nodes[slow].crash(false).await;
    for item in 0..300 {
        cluster.write(shard, item).await;
    }
    let group = GroupId { shard: shard.0, incarnation: 1 };
    eventually("the leader's log begins later", || {
        cluster.nodes[leader].disk.log.group(group)?.purged.filter(|at| 200 < at.index)
    })
    .await;
    let hold = cluster.nodes[slow].disk.hold.clone();
    hold.arm(shard);
    cluster.restart(slow).await;
    eventually("it loads", || hold.is_holding().then_some(())).await;
    let (leads, slow) = (replica(&cluster, leader, shard), &cluster.nodes[slow]);
    eventually("the leader hears it", || {
        cluster.nodes[leader].host().may_lead(slow.identity.node_id).then_some(())
    })
    .await;
    let term = leads.status().term;
    for item in 300..900 {
        cluster.write(shard, item).await;
    }
    hold.release();
    let whole = slow.host().replica(shard).unwrap();
    eventually("it has everything", || (whole.state().anchors == 900).then_some(())).await;
    let loads = slow.heard.replaced.lock().iter().filter(|one| **one == shard).count();
    // Another leader's log may begin later.
    assert!(loads == 1 || leads.status().term != term, "{loads} snapshots");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: sends a snapshot at a low rate"]
async fn a_large_log_is_not_purged_while_a_new_replica_gets_its_snapshot() {
    let config = ConsensusConfig {
        snapshot_log_bytes: 4 << 10,
        snapshot_bytes_per_second_max: PAYLOAD / 4,
        checkpoint_interval_ms: 20,
        ..test_config()
    };
    let (cluster, shard) = with_a_large_shard(config).await;
    let (leader, new) = (replica(&cluster, 1, shard), &cluster.nodes[3]);
    let term = leader.status().term;
    let add = MemberChange::AddLearner { node: new.identity.node_id, replica_id: NEW_ID };
    let writes = async {
        eventually("it is created", || new.host().replica(shard)).await;
        for item in ANCHORS..2 * ANCHORS {
            cluster.write(shard, item).await;
        }
    };
    tokio::join!(change(&cluster, shard, &add), writes);
    let learner = replica(&cluster, 3, shard);
    eventually("it has all", || (learner.state().anchors == 2 * ANCHORS).then_some(())).await;
    let bytes: u64 = (0..3).map(|from| sent(&cluster, from, 3)).sum();
    // Another leader's log may begin later.
    assert!(bytes < 2 * PAYLOAD || leader.status().term != term, "{bytes} bytes were sent");
}

/// Until it has loaded its snapshot it has no entries, and that is no reason to found its shard again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_comes_late_is_left_alone_while_it_loads() {
    let config = ConsensusConfig {
        snapshot_entries: 50,
        snapshot_entries_kept: 10,
        checkpoint_interval_ms: 20,
        ..test_config()
    };
    let mut cluster = TestCluster::start_with(3, config).await;
    cluster.nodes[2].crash(false).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let leader = cluster.leader_of(shard).await;
    for item in 0..300 {
        cluster.write(shard, item).await;
    }
    let group = GroupId { shard: shard.0, incarnation: 1 };
    eventually("the leader's log begins later", || {
        cluster.nodes[leader].disk.log.group(group)?.purged.filter(|at| 200 < at.index)
    })
    .await;
    let hold = cluster.nodes[2].disk.hold.clone();
    hold.arm(shard);
    cluster.restart(2).await;
    eventually("it begins with nothing", || hold.is_holding().then_some(())).await;
    // The next time that it has a new state is when it has loaded one.
    hold.arm(shard);
    hold.release();
    eventually("it loads", || hold.is_holding().then_some(())).await;
    let late = replica(&cluster, 2, shard);
    let leads = replica(&cluster, leader, shard);
    let is_heard = || cluster.nodes[leader].host().may_lead(cluster.nodes[2].identity.node_id);
    eventually("the leader hears it", || is_heard().then_some(())).await;
    let before = leads.status();
    for item in 300..600 {
        cluster.write(shard, item).await;
    }
    // After five seconds, others than the preferred first leader found a shard, and its leader asks a
    // member that has acknowledged nothing whether it has a log.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert!(!late.is_stopped(), "it was made to begin again");
    let after = leads.status();
    let is_same = after.snapshot_index < Some(500) || after.term != before.term;
    assert!(is_same, "a second snapshot was built for it");
    hold.release();
    eventually("it has everything", || (late.state().anchors == 600).then_some(())).await;
}

/// A leader tries for ever to send a snapshot to who is down, some ten times a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_for_a_node_that_is_down_use_up_nothing_of_what_may_be_sent() {
    let config = ConsensusConfig {
        snapshot_entries: 50,
        snapshot_entries_kept: 10,
        checkpoint_interval_ms: 20,
        // The snapshot takes some seconds of it, in one piece.
        snapshot_bytes_per_second_max: 8 << 10,
        ..test_config()
    };
    let mut cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let leader = cluster.leader_of(shard).await;
    let away = (leader + 1) % 3;
    cluster.nodes[away].crash(false).await;
    for item in 0..300 {
        cluster.write(shard, item).await;
    }
    let group = GroupId { shard: shard.0, incarnation: 1 };
    eventually("the leader's log begins later", || {
        cluster.nodes[leader].disk.log.group(group)?.purged.filter(|at| 200 < at.index)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.restart(away).await;
    eventually("it has everything", || {
        let back = cluster.nodes[away].host().replica(shard)?;
        (back.state().anchors == 300).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_begins_with_a_recent_snapshot_and_holds_no_other_task_up() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    for number in [0, 1] {
        replica(&cluster, number, shard).renew_snapshot().await;
        eventually("it has a file", || latest_file(&cluster, number, shard)?.header.position).await;
    }
    for item in ANCHORS..3 * ANCHORS {
        cluster.write(shard, item).await;
    }
    let blocking = || cluster.nodes[3].disk.hold.blocking_checkpoints.load(Ordering::Relaxed);
    let (node, blocking_before) = (cluster.nodes[3].identity.node_id, blocking());
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    let rows = latest_file(&cluster, 3, shard).unwrap().rows;
    assert!(ANCHORS < rows, "it began with {rows} rows");
    assert_eq!(blocking(), blocking_before);
}

/// As when the answer to the first transfer is lost, or the leader changes before the learner is added.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_not_sent_to_a_replica_that_has_it_already() {
    let (cluster, shard) = with_a_large_shard(test_config()).await;
    let near = replica(&cluster, 0, shard);
    eventually("it has applied all", || (near.state().anchors == ANCHORS).then_some(())).await;
    near.renew_snapshot().await;
    eventually("it has a file", || latest_file(&cluster, 0, shard)?.header.position).await;
    let leader = cluster.leader_of(shard).await;
    let status = replica(&cluster, leader, shard).status();
    create_empty(&cluster, (leader, 3), shard, NEW_ID).await;
    // These bytes do not pass the counted wires.
    let vote = (status.term, status.replica_id.0, true);
    send_file(&cluster, (0, 3), shard, NEW_ID, vote).await.unwrap();

    let node = cluster.nodes[3].identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    let id = cluster.write(shard, ANCHORS).await;
    eventually("it follows", || replica(&cluster, 3, shard).anchor(id).unwrap()).await;
    assert_eq!(replica(&cluster, 3, shard).state().anchors, ANCHORS + 1);
    let bytes: u64 = (0..3).map(|from| sent(&cluster, from, 3)).sum();
    assert!(bytes < PAYLOAD / 2, "{bytes} bytes were sent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_a_few_large_entries_follow_is_rebuilt_for_a_new_replica() {
    let cluster = TestCluster::start(4).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let id = cluster.write(shard, 0).await;
    for number in 0..3 {
        let held = eventually("it is open", || cluster.nodes[number].host().replica(shard)).await;
        eventually("it has the anchor", || held.anchor(id).unwrap()).await;
        held.renew_snapshot().await;
        eventually("it has a file", || latest_file(&cluster, number, shard)?.header.position).await;
    }
    let before = replica(&cluster, 0, shard).status().last_index.unwrap();
    write_maps(&cluster, shard, id).await;
    let last = cluster.write(shard, 1).await;
    eventually("the sender has all", || replica(&cluster, 0, shard).anchor(last).unwrap()).await;
    let node = cluster.nodes[3].identity.node_id;
    change(&cluster, shard, &MemberChange::AddLearner { node, replica_id: NEW_ID }).await;
    let index = latest_file(&cluster, 3, shard).unwrap().header.position.unwrap().index;
    assert!(before + 10 <= index, "it began at entry {index}, and so without the ten maps");
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_builds_the_snapshots_for_new_replicas_one_after_another() {
    const WRITTEN: &str = "snapshot.written";
    let mut cluster = TestCluster::start(4).await;
    // The first build on node 0 does not end before `release` is dropped.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = parking_lot::Mutex::new(released);
    let hooks =
        anchorhold_consensus::hooks::Hooks::new(move |_| released.lock().recv().unwrap_or(()));
    cluster.nodes[0].crash(false).await;
    cluster.nodes[0].disk.hooks = hooks.clone();
    cluster.restart(0).await;
    let [sender, node] = [0, 3].map(|number| cluster.nodes[number].identity.node_id);
    let mut shards = Vec::new();
    for name in ["one", "two"] {
        let shard = cluster.create_account(name, Vec::new()).await[0];
        change(&cluster, shard, &MemberChange::TransferLeader { node: sender }).await;
        shards.push(shard);
    }
    let built = || hooks.hits().get(WRITTEN).copied().unwrap_or(0);
    let before = built();
    hooks.end_at(Some(WRITTEN));
    let add = MemberChange::AddLearner { node, replica_id: NEW_ID };
    let watch = async {
        eventually("a snapshot is written", || (before < built()).then_some(())).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(built(), before + 1);
        drop(release);
    };
    tokio::join!(change(&cluster, shards[0], &add), change(&cluster, shards[1], &add), watch);
}
