//! Moves the catalog's leadership to a voter that reaches more nodes.
//!
//! Only the leader sends entries, so a node beyond a cut link gets no revocation, although the leader keeps
//! its quorum. A target must reach every node that the leader does, and one more. So this worker never moves
//! it back while the links stay as they are, and a dead node moves nothing.
//!
//! It also tells the nodes that lack a committed entry: one that hears its leader would not ask.
//!
//! Not here: what a node does that stays behind (`core::catalog_lag`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{NodeLiveness, node_of_catalog_replica};
use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use futures::future::join_all;

use super::round_trip;
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a voter's report of its links.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a lagging node to confirm that it was told.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the node stops. Sends nothing unless it leads the catalog and a node is silent or behind.
pub(crate) async fn run(core: Arc<Core>) {
    let (mut before, mut committed) = (Vec::new(), None);
    loop {
        tokio::time::sleep(INTERVAL + NodeLiveness(&core.host).starvation_delay()).await;
        let better = better_voters(&core).await;
        // Twice in a row, because a node that returns is heard by one voter before the others.
        let is_target = |node: NodeId| better.contains(&node) && before.contains(&node);
        if better.iter().any(|node| is_target(*node)) {
            tracing::info!(
                "transferring the catalog's leadership to a voter that reaches more nodes"
            );
            core.host.hand_over_catalog(is_target).await;
        }
        before = better;
        committed = notify_lagging(&core, committed).await;
    }
}

/// Tells the nodes that still lack the entry `committed`. Returns the index for the next check.
async fn notify_lagging(core: &Core, committed: Option<u64>) -> Option<u64> {
    if !core.host.catalog_replica().is_leader() {
        return None;
    }
    let status = core.host.catalog_replica().status();
    let mut calls = Vec::new();
    for &(id, matched) in &status.matched {
        let node = node_of_catalog_replica(id);
        if matched < committed && node != core.place.node && core.host.is_heard(node) {
            calls.push(async move {
                core.ask_node(node, &NodeRequest::CheckCatalog, NOTIFY_TIMEOUT).await
            });
        }
    }
    join_all(calls).await;
    status.applied_index
}

async fn better_voters(core: &Core) -> Vec<NodeId> {
    if !core.host.catalog_replica().is_leader() {
        return Vec::new();
    }
    let silent = &silent_nodes(core);
    if silent.is_empty() {
        return Vec::new();
    }
    let ask = |voter: NodeId| async move {
        let reply = core.ask_node(voter, &NodeRequest::Links, ASK_TIMEOUT).await;
        let Ok(NodeReply::Links(links)) = reply else { return None };
        let gained = gained_node(silent, &links.unreachable)?;
        // A voter that has just started reports no node as unreachable yet.
        round_trip::between(core, voter, gained).await?;
        core.host.is_silent(gained).then_some(voter)
    };
    let mut voters = core.host.catalog_voters();
    voters.retain(|voter| core.host.may_lead(*voter));
    join_all(voters.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn silent_nodes(core: &Core) -> Vec<NodeId> {
    let catalog = core.catalog();
    let nodes = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
    nodes.map(|node| node.node_id).filter(|node| core.host.is_silent(*node)).collect()
}

/// Compares the nodes that the leader and a voter do not reach. Returns one that only the voter reaches,
/// unless there is one that only the leader reaches.
fn gained_node(of_leader: &[NodeId], of_voter: &[NodeId]) -> Option<NodeId> {
    let loses_none = of_voter.iter().all(|node| of_leader.contains(node));
    of_leader.iter().copied().find(|node| loses_none && !of_voter.contains(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_reaches_all_that_the_leader_does_and_one_more() {
        let [cut, dead, other] = [1, 2, 3].map(NodeId);
        assert_eq!(gained_node(&[cut], &[]), Some(cut));
        assert_eq!(gained_node(&[dead, cut], &[dead]), Some(cut));
        assert_eq!(gained_node(&[dead], &[dead]), None);
        assert_eq!(gained_node(&[cut], &[other]), None);
    }
}
