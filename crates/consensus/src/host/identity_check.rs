//! Whether this node belongs where it is, by what others say.
//!
//! Three mistakes of whoever starts nodes look like a node that is well. One that has left its cluster hears
//! nothing of the catalog any more, and would take revoked keys for ever. A founder whose disk was replaced
//! founds a second cluster, where the first one looks for it. A directory that was copied makes two nodes of
//! one: two votes in each of its groups that count as one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, PeerHello};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use prost::Message as _;
use tonic::{Code, Status};

use crate::config::Identity;
use crate::host::Host;
use crate::seams::{Dial, Offload, StoredFailovers, StoredFormat};
use crate::transport::address::ANSWER_MAX;
use crate::transport::fencing::Fencing;
use crate::transport::rejection::{FAILOVERS, HAS_LEFT};
use crate::transport::stamp::Stamp;
use crate::transport::{CallKind, Peers};

/// Details of a refusal: who calls has the id of the node that it calls.
const SAME_NODE: &[u8] = b"same node";
/// How long it counts that a node of another cluster has looked for a member here. They ask twice a second.
const SOUGHT_FOR: Duration = Duration::from_secs(10);
/// A cluster of this age may have been created by mistake, whatever its size.
const NEW_CLUSTER_MS: u64 = 10 * 60 * 1_000;

fn refuse(reason: impl Into<String>, details: &'static [u8]) -> Status {
    Status::with_details(Code::FailedPrecondition, reason, Bytes::from_static(details))
}

impl Host {
    /// Whether this node has left the cluster. What it has of the catalog, keys included, stands still then.
    pub fn has_left(&self) -> bool {
        self.peers().belonging.has_left.load(Ordering::Acquire)
    }

    /// Refuses the calls of a node that has left the cluster: it may not have heard of that.
    ///
    /// # Errors
    /// What tells it.
    pub(crate) fn check_member(&self, node: NodeId) -> Result<(), Status> {
        let catalog = self.catalog();
        let state = catalog.borrow().nodes.get(&node).map(|node| node.state);
        if state == Some(NodeState::Removed) {
            return Err(refuse(format!("node {node} has left the cluster"), HAS_LEFT));
        }
        Ok(())
    }

    /// Why this may be a second cluster in the place of a member of the first, and how to return to that one.
    /// A cluster that was new when the other one called is suspected until this node restarts: the calls end
    /// when the other one removes the member. An older one only if it has one node, and while the calls go on.
    pub fn misplaced(&self) -> Option<String> {
        let belonging = &self.peers().belonging;
        let was_new = belonging.was_sought_when_new.load(Ordering::Acquire);
        if !was_new && 1 < self.catalog().borrow().nodes.len() {
            return None;
        }
        let (at, address) = belonging.sought.lock().clone()?;
        let now = self.parts().seams.clock.monotonic();
        (was_new || now.saturating_sub(at) < SOUGHT_FOR).then(|| {
            format!(
                "nodes of another cluster look for a member here: to return to it, stop this node, \
                 empty its directory, and start it with `--join {address}`. To keep this node's own \
                 cluster and its data instead, restart it with another peer address, or \
                 once the other cluster is stopped"
            )
        })
    }
}

/// Refuses the Raft messages and snapshots of a node that has left the cluster. A node is marked
/// removed before it leaves the catalog's group, and may have to hand over its vote and lead first.
///
/// # Errors
/// As [`Host::check_member`].
pub(crate) fn check_raft_peer(host: &Host, node: NodeId) -> Result<(), Status> {
    host.check_member(node).or_else(|refusal| {
        let metrics = host.catalog_replica().raft().metrics();
        let members = metrics.borrow_watched().membership_config.clone();
        let is_member = members.membership().nodes().any(|(_, peer)| peer.node_id == node.0);
        if is_member { Ok(()) } else { Err(refusal) }
    })
}

/// The answer to a handshake that does not fit. Notes whom nodes of another cluster look for here.
pub(crate) fn refuse_hello(host: &Host, hello: &PeerHello, reason: String) -> Status {
    let own = host.identity();
    if hello.cluster_id == own.cluster_id.to_be_bytes()[..] {
        if hello.node_id == own.node_id.0 {
            // A former address may still lead to this process, as a name and its IP address do.
            let is_own_call = hello.process_id != 0 && hello.process_id == host.peers().process_id;
            return refuse(reason, if is_own_call { &[] } else { SAME_NODE });
        }
        let own_hello = host.peers().hello_with_failovers(NodeId(hello.node_id));
        let details = own_hello.map(|hello| [FAILOVERS, &hello].concat()).unwrap_or_default();
        return Status::with_details(Code::FailedPrecondition, reason, details.into());
    }
    if !hello.address.is_empty() {
        let sought = (host.parts().seams.clock.monotonic(), hello.address.clone());
        let before = host.peers().belonging.sought.lock().replace(sought);
        let created = host.catalog().borrow().cluster.as_ref().map(|it| it.create_time);
        let now = host.parts().seams.clock.wall();
        if created.is_some_and(|created| now.0 < created.0 + NEW_CLUSTER_MS) {
            host.peers().belonging.was_sought_when_new.store(true, Ordering::Release);
        }
        if let (None, Some(problem)) = (before, host.misplaced()) {
            tracing::error!("{problem}");
        }
    }
    Status::failed_precondition(reason)
}

/// Whether another process that is the same node answers at an address (`host:port`): one of the two runs on
/// a copy of the other's directory.
pub async fn runs_at(
    identity: &Identity,
    address: &str,
    dial: &Arc<dyn Dial>,
    offload: &Arc<dyn Offload>,
) -> bool {
    let fencing =
        Fencing::new(identity.node_id, String::new(), StoredFailovers::none(), offload.clone());
    let stamp = Stamp::new(StoredFormat::oldest(), offload.clone());
    let peers = Peers::new(identity.clone(), String::new(), dial.clone(), 1, fencing, stamp, 0);
    answers_as_same_node(&peers.hello(identity.node_id), address, &**dial).await
}

/// Whether another process at an address rejects a handshake because it is the sender's node too.
pub(super) async fn answers_as_same_node(
    hello: &PeerHello,
    address: &str,
    dial: &dyn Dial,
) -> bool {
    send_hello(hello, address, dial).await.is_some_and(|refusal| refusal.details() == SAME_NODE)
}

/// Makes a call with this handshake, and returns its rejection.
pub(super) async fn send_hello(
    hello: &PeerHello,
    address: &str,
    dial: &dyn Dial,
) -> Option<Status> {
    let channel = dial.probe_channel(NodeId(hello.target_node_id), address).ok()?;
    let request = CallRequest {
        hello: hello.encode_to_vec().into(),
        kind: CallKind::Vitals.number(),
        content: Bytes::new(),
    };
    let mut client = PeerClient::new(channel);
    tokio::time::timeout(ANSWER_MAX, client.call(request)).await.ok()?.err()
}
