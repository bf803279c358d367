//! Removes the stale copies that no failover needs any more.
//!
//! Not here: the rule (`placement::failover::stale_copy`).

use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use anchorhold_storage::DiskState;

use crate::host::Host;
use crate::host::stale_copies::{RangeCopiesCall, StaleCopies};

/// Time between two checks. An erasure waits for the next one.
const INTERVAL: Duration = Duration::from_secs(1);

/// Checks for as long as the node runs. A node without a stale copy sends nothing.
pub(crate) async fn run(host: Host) {
    let own = StaleCopies(&host);
    own.remove_damaged();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let copies = own.list();
        if copies.is_empty() {
            continue;
        }
        let (catalog, region) = (host.catalog().borrow().clone(), &host.registration().region);
        let here = catalog.nodes.values().filter(|node| {
            node.region == *region
                && node.state != NodeState::Removed
                && !host.is_silent(node.node_id)
        });
        let nodes: Vec<NodeId> = here.map(|node| node.node_id).collect();
        let ranges = copies.iter().map(|copy| copy.descriptor.range).collect();
        let answers = own.ask_all(&nodes, &RangeCopiesCall { ranges, verify: false }).await;
        let others = Vec::from_iter(answers.into_iter().flatten().flatten());
        let lacks_space = host.fitness_report().disk != DiskState::Normal;
        // A file that was replaced during the calls may have further keys.
        for (stored, copy) in own.files().into_iter().filter(|(_, copy)| copies.contains(copy)) {
            let group = stored.file.header.group;
            if copy.is_obsolete(&catalog, region, &others, lacks_space) {
                tracing::info!(shard = group.shard, "removing a stale copy that is not needed");
                own.remove(group);
            }
        }
    }
}
