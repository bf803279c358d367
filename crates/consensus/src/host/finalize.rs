//! Finalizes an upgrade: from then on the cluster uses this release's formats, and earlier releases
//! can neither join it nor open its data.
//!
//! Not here: how the stamp spreads from node to node (`transport::stamp`).

use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use bytes::Bytes;
use futures::future::join_all;

use crate::format::protocol::SUPPORTED;
use crate::host::Host;
use crate::transport::CallKind;

/// Longest wait for one node's response.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Which formats a host may store and send.
#[derive(Clone, Copy)]
pub struct Protocol<'a> {
    host: &'a Host,
}

/// The nodes of a finalized cluster, ordered by id.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Finalized {
    /// Their stamps are durable.
    pub nodes: Vec<NodeId>,
    /// They did not confirm. Each raises its stamp when it next reaches a finalized node.
    pub pending: Vec<NodeId>,
}

/// Why the cluster is not finalized. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FinalizeError {
    /// Not every node is known to run this release.
    #[error("{}", describe(old, silent))]
    Blocked {
        /// They run an earlier release.
        old: Vec<NodeId>,
        /// They do not answer.
        silent: Vec<NodeId>,
    },
    /// This node cannot save its stamp.
    #[error("{reason}")]
    NotSaved {
        /// What the store said.
        reason: String,
    },
}

fn describe(old: &[NodeId], silent: &[NodeId]) -> String {
    let old = old.iter().map(|node| format!("{node} runs an earlier release (upgrade it)"));
    let silent =
        silent.iter().map(|node| format!("{node} does not answer (start or decommission it)"));
    old.chain(silent).collect::<Vec<_>>().join(", ")
}

impl Host {
    /// Which formats this node may store and send, and the way to finalize an upgrade.
    pub fn protocol(&self) -> Protocol<'_> {
        Protocol { host: self }
    }
}

impl Protocol<'_> {
    /// Whether the cluster has the newest format. Features ask [`Self::has_format`] instead.
    pub fn is_finalized(self) -> bool {
        self.has_format(SUPPORTED.max)
    }

    /// Whether this format may be stored and sent. Once true, it stays true.
    pub fn has_format(self, format: u32) -> bool {
        format <= self.format()
    }

    /// The newest format that may be stored and sent.
    pub fn format(self) -> u32 {
        self.host.peers().stamp.version()
    }

    /// Runs [`Self::check`], raises this node's stamp and passes it on to the other nodes. On a
    /// finalized node it only passes the stamp on.
    ///
    /// # Errors
    /// [`FinalizeError`].
    pub async fn finalize(self) -> Result<Finalized, FinalizeError> {
        if !self.is_finalized() {
            self.check().await?;
            let raised = self.host.peers().raise_stamp(SUPPORTED.max);
            raised.map_err(|reason| FinalizeError::NotSaved { reason })?;
        }
        let nodes = self.members();
        let confirmed = join_all(nodes.iter().map(|node| self.handshake(*node))).await;
        let mut finalized = Finalized::default();
        for (node, is_confirmed) in nodes.into_iter().zip(confirmed) {
            if is_confirmed { &mut finalized.nodes } else { &mut finalized.pending }.push(node);
        }
        Ok(finalized)
    }

    /// Checks that all nodes of this node's catalog answer and run this release. Changes nothing.
    ///
    /// # Errors
    /// [`FinalizeError::Blocked`].
    pub async fn check(self) -> Result<(), FinalizeError> {
        let nodes = self.members();
        let versions = join_all(nodes.iter().map(|node| self.newest_version(*node))).await;
        let (mut old, mut silent) = (Vec::new(), Vec::new());
        for (node, version) in nodes.iter().zip(versions) {
            match version {
                Some(version) if version < SUPPORTED.max => old.push(*node),
                Some(_) => {}
                None => silent.push(*node),
            }
        }
        if old.is_empty() && silent.is_empty() {
            Ok(())
        } else {
            Err(FinalizeError::Blocked { old, silent })
        }
    }

    fn members(self) -> Vec<NodeId> {
        let catalog = self.host.catalog().borrow().clone();
        let members = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
        members.map(|node| node.node_id).collect()
    }

    /// The newest protocol version that a node offers now.
    pub(super) async fn newest_version(self, node: NodeId) -> Option<u32> {
        if node == self.host.identity().node_id {
            return Some(SUPPORTED.max);
        }
        // `GetProtocol` does not say who responds; the handshake shows that it is this node.
        let range = self.host.peers().ask_range(node, ASK_TIMEOUT.into());
        let (range, is_that_node) = tokio::join!(range, self.handshake(node));
        Some(range.ok()?.max).filter(|_| is_that_node)
    }

    /// Whether a node accepts this node's handshake, which it does only with a stamp as high.
    async fn handshake(self, node: NodeId) -> bool {
        let peers = self.host.peers();
        node == self.host.identity().node_id
            || peers.call(node, CallKind::Vitals, Bytes::new(), ASK_TIMEOUT).await.is_ok()
    }
}
