//! Reaches a leader through a third node while the link to it is cut.
//!
//! The leader keeps its quorum through the other voters, so nothing would ever replace it. The third node
//! sends the request on once and does not retry. It is of the leader's region, which may see the anchors.

use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use anchorhold_proto::limits;

use super::dispatch::read_answer;
use super::long_call;
use crate::core::Core;
use crate::protocol::{self, NodeRequest, ShardCall, ShardError, ShardReply};

/// The node through which to ask one that is silent here; a random one, so that retries find a way.
pub(super) fn choose(core: &Core, to: NodeId) -> Option<NodeId> {
    if !core.host.is_silent(to) {
        return None;
    }
    let catalog = core.catalog();
    let region = &catalog.nodes.get(&to)?.region;
    let near =
        catalog.nodes.values().filter(|it| it.region == *region && it.state != NodeState::Removed);
    let heard: Vec<NodeId> =
        near.map(|it| it.node_id).filter(|it| core.host.is_heard(*it)).collect();
    let at = usize::from(core.random::<u16>()).checked_rem(heard.len())?;
    heard.get(at).copied()
}

/// Sends a request on for another node.
pub(crate) async fn serve(
    core: &Core,
    to: NodeId,
    call: Box<ShardCall>,
) -> Result<ShardReply, ShardError> {
    if core.host.is_silent(to) {
        return Err(ShardError::Unreachable);
    }
    let (is_write, budget) = (call.request.is_write(), Duration::from_millis(call.budget_ms));
    let content = protocol::encode(&NodeRequest::Shard(call))?;
    let timeout = budget.saturating_add(limits::sending_time(content.len()));
    read_answer(long_call::forward(core, to, content, timeout, timeout).await, is_write)
}
