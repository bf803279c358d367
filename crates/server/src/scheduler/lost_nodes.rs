//! Remembers how large the cluster was before `cluster recover` removed nodes.
//!
//! The catalog keeps the records of removed nodes. One that a recovery has removed counts as *lost* until
//! an administrator decommissions it, and its region should have as many nodes and zones as it had then.

use std::collections::BTreeSet;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::{CatalogState, Failover, NodeRecord, NodeState, Wish};

/// How many nodes some regions have, and in how many zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) nodes: usize,
    pub(crate) zones: usize,
}

impl Size {
    pub(crate) fn of<'a>(nodes: impl Iterator<Item = &'a NodeRecord>) -> Self {
        let places: Vec<_> = nodes.map(|node| (&node.region, &node.zone)).collect();
        Self { nodes: places.len(), zones: places.into_iter().collect::<BTreeSet<_>>().len() }
    }
}

/// The nodes that a recovery has removed, and that no administrator has decommissioned.
pub(crate) fn find(catalog: &CatalogState, records: &[Failover]) -> BTreeSet<NodeId> {
    let is_lost = |node: &&NodeRecord| {
        let names =
            |record: &Failover| record.is_recovery() && record.names(node.node_id, &node.region);
        node.state == NodeState::Removed && node.wish != Wish::Leave && records.iter().any(names)
    };
    catalog.nodes.values().filter(is_lost).map(|node| node.node_id).collect()
}

/// The size of some regions with their lost nodes, and without those that have joined since the last
/// recovery or failover. Zero if they have lost none.
pub(crate) fn former_size(
    catalog: &CatalogState,
    lost: &BTreeSet<NodeId>,
    is_meant: impl Fn(&str) -> bool,
) -> Size {
    let nodes = || catalog.nodes.values().filter(|node| is_meant(&node.region));
    if lost.is_empty() || !nodes().any(|node| lost.contains(&node.node_id)) {
        return Size::default();
    }
    let has_survived = |node: &NodeRecord| {
        node.state != NodeState::Removed && node.node_id.cluster_epoch() < catalog.cluster_epoch()
    };
    Size::of(nodes().filter(|node| lost.contains(&node.node_id) || has_survived(node)))
}
