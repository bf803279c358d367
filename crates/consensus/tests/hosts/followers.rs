//! Followers that get a snapshot they do not need, an append with a gap, or have a slow disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, MemberChange, ReadLevel, Replica};
use anchorhold_model::ShardId;
use anchorhold_proto::peer_v1::{LinkFrame, LinkMessage};
use anchorhold_storage::{GroupId, LogEntry, LogPosition, LogStore as _};
use bytes::Bytes;
use futures::{StreamExt as _, stream};

use crate::fitness::fill_a_follower;
use crate::members::change;
use crate::seeding::{connect, hello, latest_file, send_file};
use crate::support::{PATIENCE, TestCluster, eventually, test_config};

/// Kinds of link messages.
const HELLO: u32 = 1;
const APPEND: u32 = 2;
const ANSWER: u32 = 7;
const REFUSED: u32 = 8;

/// Term, replica, and whether it leads.
type Vote = (u64, u64, bool);

fn replica(cluster: &TestCluster, node: usize, shard: ShardId) -> Arc<Replica> {
    cluster.nodes[node].host().replica(shard).unwrap()
}

fn group(shard: ShardId) -> GroupId {
    GroupId { shard: shard.0, incarnation: 1 }
}

fn vote_of(leader: &Replica) -> Vote {
    (leader.status().term, leader.replica_id().0, true)
}

/// Three nodes and a shard with one anchor. The returned follower is cut off from the others.
async fn with_an_isolated_follower() -> (TestCluster, ShardId, usize) {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    let id = cluster.write(shard, 1).await;
    let follower = (cluster.leader_of(shard).await + 1) % 3;
    eventually("it follows", || cluster.nodes[follower].host().replica(shard)?.anchor(id).unwrap())
        .await;
    let isolated = &cluster.nodes[follower].address;
    for other in &cluster.nodes {
        cluster.wires.cut(&other.address, isolated);
        cluster.wires.cut(isolated, &other.address);
    }
    (cluster, shard, follower)
}

/// Sends entries in a leader's name, without a commit index. Returns the response.
async fn send_append(
    cluster: &TestCluster,
    (from, to): (usize, usize),
    shard: ShardId,
    prev: Option<LogPosition>,
    entries: &[LogEntry],
) -> LinkMessage {
    let (receiver, session) = (replica(cluster, to, shard).replica_id().0, 0_u64);
    let vote = vote_of(&replica(cluster, from, shard));
    let (prev, commit) = (prev.map(|at| (at.term, at.index)), None::<(u64, u64)>);
    let describe = |entry: &LogEntry| {
        (entry.position.term, entry.position.index, u32::try_from(entry.content.len()).unwrap())
    };
    let described: Vec<_> = entries.iter().map(describe).collect();
    let head = postcard::to_stdvec(&(receiver, session, vote, prev, commit, described)).unwrap();
    let mut content = u32::try_from(head.len()).unwrap().to_le_bytes().to_vec();
    content.extend(head);
    entries.iter().for_each(|entry| content.extend_from_slice(&entry.content));
    send_request(cluster, (from, to), shard, APPEND, content).await
}

/// Sends one request over a new link, in another node's name. Returns the response.
pub(crate) async fn send_request(
    cluster: &TestCluster,
    (from, to): (usize, usize),
    shard: ShardId,
    kind: u32,
    content: Vec<u8>,
) -> LinkMessage {
    let frame = |kind, content| LinkFrame {
        messages: vec![LinkMessage { id: 1, shard_id: shard.0, incarnation: 1, kind, content }],
    };
    let frames = [frame(HELLO, hello(cluster, from, to)), frame(kind, content.into())];
    let frames = stream::iter(frames).chain(stream::pending());
    let mut responses = connect(cluster, to).await.link(frames).await.unwrap().into_inner();
    let _handshake = responses.next().await;
    let response = tokio::time::timeout(PATIENCE, responses.next()).await.unwrap();
    response.unwrap().unwrap().messages.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_the_newest_write_after_a_snapshot_that_ends_inside_its_log() {
    let (cluster, shard, follower) = with_an_isolated_follower().await;
    let in_snapshot = cluster.write(shard, 2).await;
    let sender = cluster.led_by_another(shard, follower).await;
    replica(&cluster, sender, shard).renew_snapshot().await;
    eventually("there is a snapshot", || latest_file(&cluster, sender, shard)?.header.position)
        .await;
    let newest = cluster.write(shard, 3).await;

    // The follower gets the whole log, and does not learn that it is committed.
    let leader = cluster.led_by_another(shard, follower).await;
    let entries = cluster.nodes[leader].disk.log.read(group(shard), 0..1_000, usize::MAX).unwrap();
    let response = send_append(&cluster, (leader, follower), shard, None, &entries).await;
    assert_eq!(response.kind, ANSWER, "{response:?}");
    let behind = replica(&cluster, follower, shard);
    assert_eq!(behind.anchor(in_snapshot).unwrap(), None);

    let vote = vote_of(&replica(&cluster, leader, shard));
    send_file(&cluster, (sender, follower), shard, behind.replica_id(), vote).await.unwrap();
    eventually("it reaches the snapshot", || behind.anchor(in_snapshot).unwrap()).await;
    assert_eq!(behind.anchor(newest).unwrap(), None, "nobody has said that this is committed");

    // Nothing is written from here on.
    cluster.wires.heal();
    eventually("it applies the newest write", || behind.anchor(newest).unwrap()).await;
    behind.read_barrier(ReadLevel::Linearizable, PATIENCE).await.unwrap();
    assert_eq!(behind.loads(), 0, "it has loaded a snapshot that its log covers");
    assert_eq!(latest_file(&cluster, follower, shard).unwrap().header.position, None);
    assert!(!cluster.nodes[follower].ended.0.load(Ordering::SeqCst), "the node has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_with_a_gap_is_refused_and_ends_no_node() {
    let (cluster, shard, follower) = with_an_isolated_follower().await;
    let leader = cluster.led_by_another(shard, follower).await;
    let last = || cluster.nodes[follower].disk.log.group(group(shard)).unwrap().last.unwrap();
    let (prev, term) = (last(), replica(&cluster, leader, shard).status().term);
    let blank = |after: &u64| LogEntry {
        position: LogPosition { term, index: prev.index + after },
        content: Bytes::from_static(&[0]),
    };
    let cases: [(_, &[u64]); 4] =
        [(Some(prev), &[2]), (Some(prev), &[1, 3]), (Some(prev), &[1, 1]), (None, &[2])];
    for (prev, offsets) in cases {
        let entries: Vec<_> = offsets.iter().map(blank).collect();
        let response = send_append(&cluster, (leader, follower), shard, prev, &entries).await;
        let reason = String::from_utf8_lossy(&response.content);
        assert!(response.kind == REFUSED && reason.contains("gap"), "{offsets:?}: {reason}");
    }
    assert_eq!(last(), prev);
    cluster.wires.heal();
    let id = cluster.write(shard, 2).await;
    eventually("it follows again", || replica(&cluster, follower, shard).anchor(id).unwrap()).await;
    assert!(!cluster.nodes[follower].ended.0.load(Ordering::SeqCst), "the node has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_builds_no_snapshot_for_a_member_that_has_a_log() {
    let cluster = TestCluster::start(3).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    // It refuses entries, so the next leader never learns its matched index.
    let (full, _) = fill_a_follower(&cluster, shard).await;
    let next = 3 - full - cluster.led_by_another(shard, full).await;
    let node = cluster.nodes[next].identity.node_id;
    change(&cluster, shard, &MemberChange::TransferLeader { node }).await;
    // A leader looks after such a member after five seconds.
    tokio::time::sleep(Duration::from_secs(7)).await;
    for node in 0..3 {
        assert_eq!(replica(&cluster, node, shard).status().snapshot_index, None, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_confirm_their_leader_while_an_entry_waits_for_their_disks() {
    // No follower campaigns, however busy the machine is: its vote would wait for the disk too.
    let config = ConsensusConfig {
        heartbeat_ms: 1_000,
        election_timeout_ms_min: 10_000,
        election_timeout_ms_max: 15_000,
        liveness_timeout_ms: 0,
        ..test_config()
    };
    let cluster = TestCluster::start_with(3, config).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    cluster.write(shard, 1).await;
    let leader = cluster.leader_of(shard).await;
    let (leads, followers) = (replica(&cluster, leader, shard), [1, 2].map(|n| (leader + n) % 3));
    let last = leads.status().last_index;
    let have_more = |more: u64| {
        let has = |node: &usize| {
            let status = cluster.nodes[*node].host().replica(shard).map(|one| one.status());
            status.and_then(|status| status.last_index) == last.map(|last| last + more)
        };
        followers.iter().all(has).then_some(())
    };
    eventually("all have the first write", || have_more(0)).await;
    followers.iter().for_each(|node| cluster.nodes[*node].disk.stall.begin());
    let read = async {
        eventually("the second write waits for their disks", || have_more(1)).await;
        leads.read_barrier(ReadLevel::Linearizable, Duration::from_secs(10)).await
    };
    tokio::select! {
        _ = cluster.write(shard, 2) => panic!("it was acknowledged before it was durable"),
        read = read => drop(read.unwrap()),
    }
    assert_eq!(leads.status().applied_index, last);
    followers.iter().for_each(|node| cluster.nodes[*node].disk.stall.end());
    cluster.write(shard, 3).await;
}
