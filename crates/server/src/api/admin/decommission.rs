//! Finds out whether the other nodes can take the replicas of a node that is to leave. Pure.
//!
//! It counts nodes only. Disk space, limits and nodes that are away for a moment are the planner's
//! concern, and `ExplainNode` reports them.

use anchorhold_model::catalog::{CatalogState, ClassKind, NodeRecord, NodeState, Wish};
use anchorhold_model::{NodeId, ShardDescriptor};
use anchorhold_placement::{PlacementConfig, words};

/// Why a decommission of the node could not finish; `None` if it can, or has been requested already.
pub(super) fn obstacle(
    catalog: &CatalogState,
    config: &PlacementConfig,
    node_id: NodeId,
) -> Option<String> {
    let is_leaving =
        |node: &NodeRecord| node.wish == Wish::Leave || node.state == NodeState::Removed;
    let node = catalog.nodes.get(&node_id).filter(|node| !is_leaving(node))?;
    let others = catalog.nodes.values().filter(|other| other.node_id != node_id);
    let staying: Vec<&NodeRecord> =
        others.filter(|other| !is_leaving(other) && other.state != NodeState::Down).collect();
    if staying.is_empty() {
        return Some("it is the cluster's last node".to_owned());
    }
    let mut held = catalog.shards.values().filter(|shard| shard.replica_on(node_id).is_some());
    held.find_map(|shard| {
        let (regions, needed) = need(catalog, config, shard, &node.region)?;
        let is_there = |other: &&&NodeRecord| regions.contains(&other.region.as_str());
        let left = staying.iter().filter(is_there).count();
        (left < needed).then(|| {
            format!(
                "shard {} needs {} in {}, and without {node_id} there would be {left}",
                shard.shard_id,
                words::count(needed as u64, "node"),
                regions.join(", ")
            )
        })
    })
}

/// The regions to which a shard's replica in `region` can move, and how many nodes they must have.
fn need<'a>(
    catalog: &'a CatalogState,
    config: &PlacementConfig,
    shard: &ShardDescriptor,
    region: &'a str,
) -> Option<(Vec<&'a str>, usize)> {
    let class = catalog.classes.get(&shard.class)?;
    let voters = shard.voters().count();
    match &class.kind {
        // The planner keeps fewer learners if it must, but never none.
        ClassKind::Paired { pair, .. } if pair == region => Some((vec![region], 1)),
        ClassKind::Zonal | ClassKind::Paired { .. } | ClassKind::Pinned { .. } => {
            Some((vec![class.home.as_deref()?], voters.min(config.voters)))
        }
        ClassKind::Spanned { regions } => {
            Some((regions.iter().map(String::as_str).collect(), voters.min(config.voters_regional)))
        }
        ClassKind::Regional => None,
    }
}
