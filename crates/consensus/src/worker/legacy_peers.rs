//! Serves peers of release 0.4.0 and earlier, whose replicas have election timers.
//!
//! Such a follower campaigns unless it gets heartbeats or has agreed to quiesce. So a leader sends
//! periodic heartbeats while it has such a member, and asks that member to quiesce when the shard is
//! idle. This module also answers the two calls that only such peers send.
//!
//! Delete it, with its two kinds of call, once protocol versions below 6 are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::GroupId;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::format::protocol::FORMAT_6;
use crate::format::wire::{WireLogId, to_wire_log_id};
use crate::health::liveness::Verdict;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::replica::leader::LeaderPosition;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Time between two rounds, unless heartbeats are more frequent.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long the last heartbeats get to arrive. A later one would wake the member again.
const DRAIN: Duration = Duration::from_millis(50);
/// How long the members may take to respond. With `DRAIN` it is far less than their lease.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Serialize, Deserialize)]
struct QuiesceRequest {
    shard: u64,
    incarnation: u32,
    /// The replica that is asked.
    to: u64,
    #[serde(rename = "rest")]
    position: LeaderPosition,
}

/// Asks a node to quiesce replicas. The response says for each whether it did.
#[derive(Serialize, Deserialize)]
pub(crate) struct QuiesceCall(Vec<QuiesceRequest>);

impl PeerCall for QuiesceCall {
    const KIND: CallKind = CallKind::Quiesce;
    const REQUEST_NAME: &'static str = "a request to quiesce";
    const RESPONSE_NAME: &'static str = "which replicas have quiesced";
    type Response = Vec<bool>;
}

/// Asks a node whether it has lost the leader's node too. The response has an item for each group:
/// `None` if the node has not, or cannot vote in that group.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaderLostCall {
    leader: NodeId,
    /// Each as (shard, incarnation).
    groups: Vec<(u64, u32)>,
}

impl PeerCall for LeaderLostCall {
    const KIND: CallKind = CallKind::LeaderLost;
    const REQUEST_NAME: &'static str = "a lost leader's groups";
    const RESPONSE_NAME: &'static str = "a list of candidates";
    type Response = Vec<Option<Candidate>>;
}

/// A voter's chances in an election.
#[derive(Serialize, Deserialize)]
pub(crate) struct Candidate {
    term: u64,
    last_log: Option<WireLogId>,
    may_campaign: bool,
}

/// Sends heartbeats and requests to quiesce until the cluster is finalized.
pub(crate) async fn run(registry: Arc<Registry>) {
    let interval = INTERVAL.min(Duration::from_millis(registry.parts().config.heartbeat_ms));
    let mut quiesced = BTreeSet::new();
    let mut had_old_nodes = false;
    while had_old_nodes || registry.peers().stamp.version() < FORMAT_6 {
        tokio::time::sleep(interval).await;
        let old = old_nodes(&registry);
        // One more round after the last of them has left stops the heartbeats.
        if std::mem::replace(&mut had_old_nodes, !old.is_empty()) || had_old_nodes {
            quiesced = round(&registry, &old, &quiesced).await;
        }
    }
}

/// The peers that run an earlier release and are not down.
fn old_nodes(registry: &Registry) -> BTreeSet<NodeId> {
    let peers = registry.peers();
    let is_old = |node: &NodeId| peers.protocol(*node).is_some_and(|version| version < FORMAT_6);
    peers.all().into_keys().filter(|it| is_old(it) && peers.verdict(*it) < Verdict::Down).collect()
}

/// Switches heartbeats on and off. Returns the groups whose old members were asked to quiesce.
async fn round(
    registry: &Registry,
    old: &BTreeSet<NodeId>,
    asked_before: &BTreeSet<GroupId>,
) -> BTreeSet<GroupId> {
    let mut quiesced = BTreeSet::new();
    let mut requests: BTreeMap<NodeId, Vec<QuiesceRequest>> = BTreeMap::new();
    for replica in registry.replicas_and_catalog() {
        let (group, is_quiesced) = (replica.group(), replica.is_quiesced());
        if is_quiesced {
            quiesced.insert(group);
            if asked_before.contains(&group) {
                continue;
            }
        }
        let (position, members) = (replica.leader_position(), members_on(&replica, old));
        let ticks = position.is_some() && !members.is_empty() && !is_quiesced;
        // Setting the switch wakes Raft's task, even if the value stays the same.
        if replica.raft().runtime_config().is_tick_enabled() != ticks {
            replica.raft().runtime_config().tick(ticks);
        }
        let Some(position) = position.filter(|_| is_quiesced) else { continue };
        let GroupId { shard, incarnation } = group;
        for (to, node) in members {
            let request = QuiesceRequest { shard, incarnation, to, position };
            requests.entry(node).or_default().push(request);
        }
    }
    let calls = requests.into_iter().map(|(node, all)| ask(registry, node, QuiesceCall(all)));
    join_all(calls).await;
    quiesced
}

fn members_on(replica: &Replica, nodes: &BTreeSet<NodeId>) -> Vec<(u64, NodeId)> {
    let stored = replica.raft().metrics().borrow_watched().membership_config.clone();
    let members = stored.membership().nodes().map(|(id, node)| (*id, NodeId(node.node_id)));
    members.filter(|(_, node)| nodes.contains(node)).collect()
}

/// Sends requests to quiesce, and wakes the leaders whose member does not agree.
async fn ask(registry: &Registry, node: NodeId, call: QuiesceCall) {
    tokio::time::sleep(DRAIN).await;
    let agreed = registry.peers().ask(node, &call, ASK_TIMEOUT).await.unwrap_or_default();
    for (place, QuiesceRequest { shard, incarnation, .. }) in call.0.into_iter().enumerate() {
        if agreed.get(place) != Some(&true)
            && let Some(replica) = registry.replica_of_group(GroupId { shard, incarnation })
        {
            replica.send_heartbeat();
        }
    }
}

/// Responds to a [`QuiesceCall`]. A replica that has caught up needs no heartbeats.
pub(crate) fn answer_quiesce(registry: &Registry, QuiesceCall(all): QuiesceCall) -> Vec<bool> {
    let agrees = |QuiesceRequest { shard, incarnation, to, position }| {
        registry.replica_of_group(GroupId { shard, incarnation }).is_some_and(|replica| {
            replica.replica_id().0 == to
                && replica.fence().is_none()
                && replica.has_reached(position)
        })
    };
    all.into_iter().map(agrees).collect()
}

/// Responds to a [`LeaderLostCall`].
pub(crate) fn answer_leader_lost(
    registry: &Registry,
    LeaderLostCall { leader, groups }: LeaderLostCall,
) -> Vec<Option<Candidate>> {
    let is_lost = registry.peers().is_lost(leader);
    let candidate = |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation });
        let replica = replica.filter(|replica| is_lost && replica.may_vote().is_ok())?;
        let last_log = replica.raft().data_metrics().borrow_watched().last_log;
        let (_, term) = replica.leader_and_term();
        // The caller should go first: it would reject a pre-vote from here until its lease ends.
        Some(Candidate {
            term,
            last_log: last_log.as_ref().map(to_wire_log_id),
            may_campaign: false,
        })
    };
    groups.into_iter().map(candidate).collect()
}
