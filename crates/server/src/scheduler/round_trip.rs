//! Measures the round trip between two nodes, to check that one reaches the other.

use std::time::Duration;

use anchorhold_model::NodeId;

use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// Longest wait for the other node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The round trip between two nodes; `None` if one of them does not answer.
pub(crate) async fn between(core: &Core, from: NodeId, to: NodeId) -> Option<Duration> {
    if from == core.place.node {
        return measure(core, to).await;
    }
    match core.ask_node(from, &NodeRequest::RoundTrip { to }, 2 * TIMEOUT).await {
        Ok(NodeReply::RoundTrip(time)) => time,
        Ok(_) | Err(_) => None,
    }
}

/// The round trip from this node to another.
pub(crate) async fn measure(core: &Core, to: NodeId) -> Option<Duration> {
    let began = core.clock.monotonic();
    core.ask_node(to, &NodeRequest::LastIndexes { shards: Vec::new() }, TIMEOUT).await.ok()?;
    Some(core.clock.monotonic().saturating_sub(began))
}
