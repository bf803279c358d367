//! Has every node write to its disk before a drain or the headroom calls a stop safe.
//!
//! A node notices a stalled disk only when its log waits for it, and an idle log waits for nothing.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Trouble;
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
    let probe = |node: NodeId| async move {
        if node == core.place.node {
            return Some((node, is_stalled(core).await));
        }
        match core.ask_node(node, &NodeRequest::ProbeDisk, ASK_TIMEOUT).await {
            Ok(NodeReply::IsDiskStalled(is_stalled)) => Some((node, is_stalled)),
            Ok(_) | Err(_) => None,
        }
    };
    let nodes = core.catalog().nodes.keys().copied().collect::<Vec<_>>();
    let probes = join_all(nodes.into_iter().filter(|node| !core.host.is_silent(*node)).map(probe));
    let (mut survey, probes) = join(links::survey(core), probes).await;
    add_probes(&mut survey, &probes.into_iter().flatten().collect::<Vec<_>>());
    survey
}

/// `probes` has the nodes that answered, and whether their disks are stalled.
fn add_probes(survey: &mut Survey, probes: &[(NodeId, bool)]) {
    for (node, report) in &mut survey.reports {
        if probes.contains(&(*node, true)) {
            report.troubles.push(Trouble::DiskStalled);
        } else if !probes.contains(&(*node, false)) {
            survey.links.unchecked.insert(*node);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::LinksReport;
    use crate::scheduler::cluster_status::tests::survey;

    /// The nodes that are safe to stop if all three send their status, and these answer the rest.
    fn safe_to_stop(with_links: &[u64], with_probe: &[u64]) -> Vec<u64> {
        let mut found = survey(&[1, 2, 3]);
        let report = || LinksReport { unreachable: Vec::new(), chain: Vec::new(), cas: Vec::new() };
        links::add_reports(&mut found, with_links.iter().map(|node| (NodeId(*node), report())));
        let probes: Vec<_> = with_probe.iter().map(|node| (NodeId(*node), false)).collect();
        add_probes(&mut found, &probes);
        (1..=3).filter(|node| found.at_risk_without(NodeId(*node)).is_empty()).collect()
    }

    #[test]
    fn no_stop_relies_on_a_node_whose_links_or_disk_are_unknown() {
        assert_eq!(safe_to_stop(&[1, 2, 3], &[1, 2, 3]), [1, 2, 3]);
        assert_eq!(safe_to_stop(&[1, 3], &[1, 2, 3]), [2]);
        assert_eq!(safe_to_stop(&[1, 2, 3], &[1, 2]), [3]);
    }
}
