//! The planner rebuilds every loss that headroom has accepted.

use std::collections::BTreeSet;

use anchorhold_model::NodeId;
use proptest::prelude::*;

use super::{PACE, SMALL};
use crate::headroom::{Risk, headroom};
use crate::lifecycle::LifecycleConfig;
use crate::simulation::{Event, Layout, Pace, Simulation};
use crate::testing::cases;
use crate::{NodeStatus, PlacementConfig};

/// Each node's disk holds so many thousandths of the layout's.
fn build(layout: Layout, disk_permille: &[u64]) -> Simulation {
    let config = PlacementConfig { split_bytes: u64::MAX / 2, ..PlacementConfig::default() };
    let mut simulation = layout.build(config, LifecycleConfig::default());
    let nodes = Vec::from_iter(simulation.view().nodes().map(|(node, _)| node.clone()));
    for (node, permille) in nodes.into_iter().zip(disk_permille) {
        let capacity_bytes = node.capacity_bytes / 1_000 * permille;
        simulation.view_mut().set_node(NodeStatus { capacity_bytes, ..node });
    }
    simulation
}

fn risks(simulation: &Simulation) -> Vec<Risk> {
    headroom(simulation.view(), simulation.config()).remove(0).risks
}

/// Loses the first zone, and replaces its disks if no node is spare. Returns the shards that stay
/// under-replicated.
fn lose_zone(mut simulation: Simulation) -> u64 {
    let lost = simulation.nodes_of_zone(0, 0);
    let disks = Vec::from_iter(lost.iter().map(|id| simulation.view().node(*id).unwrap().clone()));
    simulation.kill(&lost);
    if simulation.running_nodes().len() < 3 {
        for old in disks {
            let added: BTreeSet<NodeId> = simulation.add_nodes_named(&old.region, &old.zone, 1);
            let node_id = *added.first().unwrap();
            simulation.view_mut().set_node(NodeStatus { node_id, ..old });
        }
    }
    let pace = Pace { compares_potential: false, ..PACE };
    simulation.respond(Event::Settle, &pace, Simulation::plan).degraded_last
}

proptest! {
    #![proptest_config(cases(256))]

    /// The disks are the smallest that headroom accepts, to a hundredth.
    #[test]
    fn the_planner_rebuilds_a_loss_that_headroom_has_accepted(
        nodes in 3_u64..13,
        shards in prop_oneof![9 => 1_u64..40, 2 => 40_u64..120, 1 => 250_u64..270],
        seed in any::<u64>(),
        spread in prop_oneof![Just(1_u64), 1_u64..1_000],
        sizes in prop::collection::vec(0_u64..1_000, 12),
    ) {
        let disks = Vec::from_iter(sizes.iter().map(|size| 1_000 + size % spread));
        let with_disks = |capacity_permille| {
            build(Layout { nodes, shards, seed, capacity_permille, ..SMALL }, &disks)
        };
        let sizes = Vec::from_iter((1_000..10_000).step_by(10));
        let smallest = sizes.partition_point(|size| !risks(&with_disks(*size)).is_empty());
        let accepted = with_disks(sizes[smallest]);
        prop_assert_eq!(risks(&accepted), []);
        prop_assert_eq!(lose_zone(accepted), 0);
    }
}

#[test]
fn a_large_disk_does_not_make_up_for_a_small_one() {
    for (nodes, disks) in [(3, &[500, 2_000, 2_000][..]), (4, &[1_000, 5_000, 5_000, 350])] {
        let mut simulation = build(Layout { nodes, capacity_permille: 2_000, ..SMALL }, disks);
        if nodes == 4 {
            // Otherwise both nodes of the first zone would be lost.
            let fourth = simulation.view().node(NodeId(4)).unwrap().clone();
            simulation.view_mut().set_node(NodeStatus { zone: "z3".to_owned(), ..fourth });
        }
        let found = risks(&simulation);
        assert!(
            matches!(found[..], [Risk::Disk { permille: ..900, lacking_bytes: 1.. }]),
            "{nodes} nodes: {found:?}"
        );
        assert!(0 < lose_zone(simulation), "{nodes} nodes");
    }
}

#[test]
fn the_manuals_six_nodes_are_rebuilt_with_only_24_shards() {
    for seed in 0..20 {
        // 200 MB of maps and 145 MB free, as a share of what the nodes hold on average.
        let layout = Layout { shard_bytes: 16_700_000, seed, ..SMALL };
        let mut simulation = build(layout, &[]);
        let nodes = Vec::from_iter(simulation.view().nodes().map(|(it, held)| (it.clone(), held)));
        let mean = nodes.iter().map(|(_, held)| held.bytes).sum::<u64>() / 6;
        for (node, _) in nodes {
            let capacity_bytes = mean * 357 / 212;
            simulation.view_mut().set_node(NodeStatus { capacity_bytes, ..node });
        }
        assert_eq!(risks(&simulation), [], "seed {seed}");
        assert_eq!(lose_zone(simulation), 0, "seed {seed}");
    }
}
