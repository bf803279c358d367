//! Lets one node at a time write its state anew: a renewal doubles what its disk writes, and a quorum
//! should not have two such disks.
//!
//! A node makes its claim first and asks all others for theirs afterwards; it stands back if there is one.
//! Of two that reach each other at least one sees the other's claim. One that does not answer is not
//! waited for: a claim ends with its process, and nothing but speed depends on it.

use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use futures::future::join_all;

use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// How long another node may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Another node that says that it has made its claim.
pub(super) async fn other_claimant(core: &Core) -> Option<NodeId> {
    let catalog = core.catalog();
    let nodes = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
    let others = nodes.map(|node| node.node_id).filter(|node| *node != core.place.node);
    let answers = join_all(others.map(|node| claimant(core, node))).await;
    answers.into_iter().flatten().next()
}

/// The node, if it says so.
async fn claimant(core: &Core, node: NodeId) -> Option<NodeId> {
    let answer = core.ask_node(node, &NodeRequest::IsRenewing, ASK_TIMEOUT).await;
    matches!(answer, Ok(NodeReply::IsRenewing(true))).then_some(node)
}
