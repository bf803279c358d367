//! Has every node write to its disk before a drain or the headroom calls a stop safe.
//!
//! A node notices a stalled disk only when its log waits for it, and an idle log waits for nothing.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{FORMAT_5, Trouble};
use anchorhold_model::NodeId;
use futures::future::{join, join_all};

use super::cluster_status::Survey;
use super::links;
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// A disk that takes longer to sync one block is stalled.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// A survey with links, in which the nodes that failed the probe have a stalled disk.
pub(crate) async fn survey(core: &Core) -> Survey {
    if !core.host.protocol().has_format(FORMAT_5) {
        return links::survey(core).await;
    }
    let probe = |node: NodeId| async move {
        let is_stalled = if node == core.place.node {
            is_stalled(core).await
        } else {
            let reply = core.ask_node(node, &NodeRequest::ProbeDisk, ASK_TIMEOUT).await;
            matches!(reply, Ok(NodeReply::IsDiskStalled(true)))
        };
        is_stalled.then_some(node)
    };
    let nodes = core.catalog().nodes.keys().copied().collect::<Vec<_>>();
    let probes = join_all(nodes.into_iter().filter(|node| !core.host.is_silent(*node)).map(probe));
    let (mut survey, stalled) = join(links::survey(core), probes).await;
    for node in stalled.into_iter().flatten() {
        survey.reports.entry(node).and_modify(|it| it.troubles.push(Trouble::DiskStalled));
    }
    survey
}

/// Probes this node's disk.
pub(crate) async fn is_stalled(core: &Core) -> bool {
    let (disk, offload) = (Arc::clone(&core.disk), Arc::clone(&core.offload));
    let probed = async move {
        // Held by the thread, so that a stalled disk holds only one.
        let turn = Arc::clone(&disk.probe_turn).lock_owned().await;
        let work = move || {
            disk.probe();
            drop(turn);
        };
        offload.spawn(Box::new(work)).await;
    };
    tokio::time::timeout(PROBE_TIMEOUT, probed).await.is_err()
}
