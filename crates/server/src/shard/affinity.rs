//! Chooses the replica for a photo with many candidates by their cell, so that the replicas of a shard
//! cache different maps.
//!
//! It is a preference only: every replica gives the same answer, and any other is asked if this one fails.
//! A node sends as many photos this way at once as it has threads for, and serves the others itself, so
//! that one crowded place still uses all replicas.
//!
//! Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM ToN 6(1), 1998.

use anchorhold_localization::PRESELECTED_MIN;
use anchorhold_model::{AnchorId, HomeCell, NodeId, ShardDescriptor};
use tokio::sync::SemaphorePermit;

use crate::core::Core;
use crate::protocol::ShardRequest;

/// The node to ask first, if it is another one. It counts as a forwarded photo until the permit is dropped.
pub(super) fn preferred<'a>(
    core: &'a Core,
    shard: &ShardDescriptor,
    request: &ShardRequest,
) -> Option<(NodeId, SemaphorePermit<'a>)> {
    let ShardRequest::Localize(query) = request else { return None };
    let nearest = query.ids.first().filter(|_| PRESELECTED_MIN < query.ids.len())?;
    let (catalog, here) = (core.catalog(), core.place.node);
    let is_near = |node: &NodeId| {
        catalog.nodes.get(node).is_some_and(|record| record.region == core.place.region)
            && (*node == here || core.host.is_heard(*node))
    };
    let nodes = shard.replicas.iter().map(|replica| replica.node_id).filter(is_near);
    let node = owner(*nearest, nodes).filter(|node| *node != here)?;
    Some((node, core.localizer.try_forward()?))
}

/// The node with the highest weight for the anchor's home cell.
fn owner(id: AnchorId, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let (HomeCell::Earth(cell) | HomeCell::Local(cell) | HomeCell::Reserved(cell)) = id.home_cell();
    let place = mix(u64::from(id.account().0) << 32 | u64::from(cell));
    nodes.max_by_key(|node| mix(place ^ node.0))
}

/// The finalizer of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{GeoPoint, Orientation};
    use anchorhold_model::{AccountNumber, Pose, RequestId};

    use super::*;

    #[test]
    fn cells_are_spread_over_the_replicas_and_only_those_of_a_lost_one_move() {
        let mut counts = [0; 3];
        for step in 0..300 {
            let point = GeoPoint::new(47.0 + 0.01 * f64::from(step), 8.5, 0.0).unwrap();
            let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
            let of = |item, nodes: &[u64]| {
                let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(1), item, 0);
                owner(id, nodes.iter().copied().map(NodeId)).unwrap().0
            };
            let node = of(0, &[1, 2, 3]);
            assert_eq!(of(1, &[3, 1, 2]), node);
            assert!(node == 3 || of(0, &[1, 2]) == node);
            counts[usize::try_from(node).unwrap() - 1] += 1;
        }
        assert!(counts.iter().all(|count| (70..130).contains(count)), "{counts:?}");
    }
}
