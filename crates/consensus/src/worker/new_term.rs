//! Starts a new term in a group whose log is too short to lift a local replica's fence.
//!
//! After an unreadable frame, log recovery knows only an upper bound of what a replica has acknowledged.
//! The replica votes again when its log reaches that bound, or holds an entry of a later term. In an idle
//! group neither would happen, so it tells another voter to take over from the leader.
//!
//! Invariant: it does so only while the voters that may vote are a majority without it.
//!
//! Not here: the fence (`log::fence`). No safety depends on any of this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::LogPosition;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;

use crate::format::types::{LogId, PeerNode};
use crate::host::Host;
use crate::log::fence::Fence;
use crate::replica::Replica;
use crate::replica::network::{Network, ReplicaClient};
use crate::worker::health_check::key;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// A log that grows to the bound within so many rounds is waited for: an election interrupts writes.
const ROUNDS_MAX: u64 = 15;
/// Longest wait for the voter that is to take over.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Another voter that answers and may vote.
struct Voter {
    node: NodeId,
    client: ReplicaClient,
    last: LogId,
}

/// Checks this node's fenced replicas, for ever.
pub(crate) async fn run(host: Host) {
    let mut last_indexes = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::take(&mut last_indexes);
        let mut replicas = host.replicas();
        replicas.insert(0, host.catalog_replica());
        replicas.retain(|replica| matches!(replica.fence(), Some(Fence::CatchingUp { .. })));
        for replica in replicas {
            let last_index = check(&host, &replica, before.get(&key(&replica)).copied()).await;
            last_indexes.extend(last_index.map(|index| (key(&replica), index)));
        }
    }
}

/// Starts a new term if the fence needs one. Takes and returns the leader's last index of a round.
async fn check(host: &Host, replica: &Replica, index_before: Option<u64>) -> Option<u64> {
    let bound = host.parts().seams.log.group(replica.group())?.lost?.to;
    let led = replica.led()?;
    let voters = able_majority(host, replica).await?;
    let last = voters.iter().find(|voter| voter.node == led.leader.node_id)?.last;
    let Some(index_before) = index_before else { return Some(last.index) };
    let growth = last.index.saturating_sub(index_before).saturating_mul(ROUNDS_MAX);
    let soon = LogPosition { term: last.leader_id.term, index: last.index.saturating_add(growth) };
    if bound <= soon {
        return Some(last.index);
    }
    let followers = voters.iter().filter(|voter| voter.node != led.leader.node_id);
    let target = followers.max_by_key(|voter| (host.may_lead(voter.node), voter.last))?;
    let (shard, node) = (replica.shard_id(), target.node);
    tracing::info!(%shard, %node, "asking for a new term, in which this replica may vote again");
    let asked = target.client.ask_to_take_over(&led.vote, Some(&last), TAKE_OVER_TIMEOUT).await;
    if let Err(error) = asked {
        tracing::debug!(%shard, %node, %error, "the voter does not take over");
    }
    None
}

/// The other voters that answer and may vote, if they are a majority.
async fn able_majority(host: &Host, replica: &Replica) -> Option<Vec<Voter>> {
    let stored = replica.raft().metrics().borrow_watched().membership_config.clone();
    let membership = stored.membership();
    let [ids] = &membership.get_joint_config()[..] else { return None };
    let network = Network::of(host.parts(), replica.group(), Arc::default());
    let others = ids.iter().filter(|id| **id != replica.replica_id().0);
    let asked = others.filter_map(|id| {
        let peer: &PeerNode = membership.get_node(id)?;
        let (node, client) = (NodeId(peer.node_id), network.client(*id, peer, false));
        host.is_heard(node).then_some(async move {
            let last = client.last_log_id().await??;
            Some(Voter { node, client, last })
        })
    });
    let asked: Vec<_> = asked.collect();
    let voters: Vec<Voter> = join_all(asked).await.into_iter().flatten().collect();
    (ids.len() < 2 * voters.len()).then_some(voters)
}
