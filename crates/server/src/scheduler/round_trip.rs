//! Measures the round trip between two nodes, to check that Raft's timers suit it.

use std::time::Duration;

use anchorhold_model::NodeId;

use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// Requests of one measurement. The fastest counts: the others waited in a queue.
const SAMPLES: u32 = 3;
/// Longest wait for one of them.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The round trip between two nodes; `None` if one of them does not answer.
pub(crate) async fn between(core: &Core, from: NodeId, to: NodeId) -> Option<Duration> {
    if from == core.place.node {
        return measure(core, to).await;
    }
    let timeout = SAMPLE_TIMEOUT * (SAMPLES + 1);
    match core.ask_node(from, &NodeRequest::RoundTrip { to }, timeout).await {
        Ok(NodeReply::RoundTrip(time)) => time,
        Ok(_) | Err(_) => None,
    }
}

/// The round trip from this node to another.
pub(crate) async fn measure(core: &Core, to: NodeId) -> Option<Duration> {
    let empty = NodeRequest::LastIndexes { shards: Vec::new() };
    let mut times = Vec::new();
    for _ in 0..SAMPLES {
        let began = core.clock.monotonic();
        if core.ask_node(to, &empty, SAMPLE_TIMEOUT).await.is_ok() {
            times.push(core.clock.monotonic().saturating_sub(began));
        }
    }
    times.into_iter().min()
}
