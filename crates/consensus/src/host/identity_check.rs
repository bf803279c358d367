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
use anchorhold_proto::peer_v1::{CallRequest, MoveReport, PeerHello};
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

    /// Refuses the Raft messages and snapshots of a node that has left the cluster. A node is marked
    /// removed before it leaves the catalog's group, and may have to hand over its vote and lead first.
    ///
    /// # Errors
    /// As [`Self::check_member`].
    pub(crate) fn check_raft_peer(&self, node: NodeId) -> Result<(), Status> {
        self.check_member(node).or_else(|refusal| {
            let metrics = self.catalog_replica().raft().metrics();
            let members = metrics.borrow_watched().membership_config.clone();
            let is_member = members.membership().nodes().any(|(_, peer)| peer.node_id == node.0);
            if is_member { Ok(()) } else { Err(refusal) }
        })
    }

    /// The answer to a handshake that does not fit. Notes whom nodes of another cluster look for here.
    pub(crate) fn refuse_hello(&self, hello: &PeerHello, reason: String) -> Status {
        let own = self.identity();
        if hello.cluster_id == own.cluster_id.to_be_bytes()[..] {
            if hello.node_id == own.node_id.0 {
                return refuse(reason, SAME_NODE);
            }
            let own_hello = self.peers().hello_with_failovers(NodeId(hello.node_id));
            let details = own_hello.map(|hello| [FAILOVERS, &hello].concat()).unwrap_or_default();
            return Status::with_details(Code::FailedPrecondition, reason, details.into());
        }
        if !hello.address.is_empty() {
            let sought = (self.parts().seams.clock.monotonic(), hello.address.clone());
            let before = self.peers().belonging.sought.lock().replace(sought);
            let created = self.catalog().borrow().cluster.as_ref().map(|it| it.create_time);
            let now = self.parts().seams.clock.wall();
            if created.is_some_and(|created| now.0 < created.0 + NEW_CLUSTER_MS) {
                self.peers().belonging.was_sought_when_new.store(true, Ordering::Release);
            }
            if let (None, Some(problem)) = (before, self.misplaced()) {
                tracing::error!("{problem}");
            }
        }
        Status::failed_precondition(reason)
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

/// Whether another process that is the same node answers at an address (`host:port`): one of the two runs on
/// a copy of the other's directory.
pub async fn runs_at(
    identity: &Identity,
    address: &str,
    dial: &Arc<dyn Dial>,
    offload: &Arc<dyn Offload>,
) -> bool {
    let refusal = ask_same_node(identity, address, ("", 0, None), dial, offload).await;
    refusal.is_some_and(|refusal| refusal.details() == SAME_NODE)
}

/// Calls this same node at an address, announcing `own_address` unless that is empty. Returns the refusal.
pub(super) async fn ask_same_node(
    identity: &Identity,
    address: &str,
    (own_address, move_time_ms, move_report): (&str, u64, Option<MoveReport>),
    dial: &Arc<dyn Dial>,
    offload: &Arc<dyn Offload>,
) -> Option<Status> {
    let channel = dial.probe_channel(identity.node_id, address).ok()?;
    let fencing =
        Fencing::new(identity.node_id, String::new(), StoredFailovers::none(), offload.clone());
    let stamp = Stamp::new(StoredFormat::oldest(), offload.clone());
    let peers =
        Peers::new(identity.clone(), own_address.to_owned(), dial.clone(), 1, fencing, stamp, 0);
    let request = CallRequest {
        hello: PeerHello { move_time_ms, move_report, ..peers.hello(identity.node_id) }
            .encode_to_vec()
            .into(),
        kind: CallKind::Vitals.number(),
        content: Bytes::new(),
    };
    let mut client = PeerClient::new(channel);
    tokio::time::timeout(ANSWER_MAX, client.call(request)).await.ok()?.err()
}
