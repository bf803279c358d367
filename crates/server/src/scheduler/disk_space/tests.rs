//! The example of docs/operate/sizing.md, from the nodes' reports to the plan.

use std::sync::Arc;

use anchorhold_model::catalog::{
    CatalogChange, ClassKind, ClassRecord, DEFAULT_CLASS, NodeRecord, NodeState,
};
use anchorhold_model::{ClassId, Key, KeyRange, NodeId, ShardDescriptor, ShardId, Timestamp};
use anchorhold_placement::headroom::Risk;
use anchorhold_placement::{ClusterView, Reason, plan};

use super::*;
use crate::config::PlacementSettings;
use crate::report::{ReplicaReport, ReportExtension, Seen};
use crate::scheduler::cluster_status::Survey;
use crate::scheduler::cluster_status::tests::{poll, replica, survey, with_sound_links};
use crate::scheduler::headroom::of_zones;
use crate::scheduler::view::cluster_view;

pub(crate) const GB: u64 = 1_000_000_000;
const SHARDS: u64 = 110;
const MAP_BYTES: u64 = 80 * GB / SHARDS;
/// 100,000 anchors of 500 bytes.
const ROW_BYTES: u64 = 50_000_000 / SHARDS;
/// The log and the ballast.
const OTHER_BYTES: u64 = (1 << 30) + (128 << 20);

/// So many nodes in three zones hold the example's maps, on disks of this size.
pub(crate) fn example(nodes: u64, disk_bytes: u64) -> Survey {
    let mut found = poll(&[1]);
    let (like, report) =
        (found.catalog.nodes[&NodeId(1)].clone(), found.reports[&NodeId(1)].clone());
    let mut catalog = anchorhold_model::catalog::CatalogState::default();
    let (class_id, name, kind) = (DEFAULT_CLASS, "default".to_owned(), ClassKind::Zonal);
    let class = ClassRecord { class_id, name, kind, home: None, account_next: 1, account_end: 2 };
    catalog.absorb(&CatalogChange::Class(class));
    for number in 1..=nodes {
        let (node, zone) = (NodeId(number), format!("z{}", (number - 1) % 3 + 1));
        let instance = number.into();
        let record = NodeRecord { node_id: node, instance, zone, ..like.clone() };
        catalog.absorb(&CatalogChange::Node(record));
        let (disk_bytes_free, replicas) = (disk_bytes - OTHER_BYTES, [].into());
        found
            .reports
            .insert(node, NodeReport { node, disk_bytes_free, replicas, ..report.clone() });
    }
    for number in 1..=SHARDS {
        let voters = [0, 1, 2].map(|zone| NodeId(1 + zone + 3 * ((number >> zone) % (nodes / 3))));
        let range = KeyRange { start: Key(number.into()), end: Some(Key(u128::from(number) + 1)) };
        let shard = ShardDescriptor::found(ShardId(number), range, DEFAULT_CLASS, &voters);
        for node in voters {
            let extension = ReportExtension { map_bytes: Some(MAP_BYTES), ..Default::default() };
            let (bytes, held) = (MAP_BYTES + ROW_BYTES, replica(&shard, node.0, node == voters[0]));
            let report = found.reports.get_mut(&node).unwrap();
            report.disk_bytes_free -= MAP_BYTES + DISK_BYTES_PER_ROW_BYTE * ROW_BYTES;
            let held = ReplicaReport { bytes, extension, ..held };
            report.replicas.insert(shard.shard_id, Arc::new(held));
        }
        catalog.absorb(&CatalogChange::Shard(shard));
    }
    with_sound_links(Poll { catalog: Arc::new(catalog), disk_reserve_bytes: 640 << 20, ..found })
}

pub(crate) fn view(found: &Survey) -> ClusterView {
    cluster_view(found, &found.catalog, &PlacementSettings::default(), &Seen::default())
}

fn risks(found: &Survey) -> Vec<Risk> {
    of_zones(found, &view(found), &PlacementConfig::default()).remove(2).risks
}

/// Loses the third zone, whose disk is replaced if there are three nodes. Returns whether the planner
/// begins to rebuild it.
fn is_rebuilt(mut found: Survey, disk_bytes: u64) -> bool {
    let lost =
        Vec::from_iter(found.nodes().filter(|it| it.region == "here" && it.zone == "z3").cloned());
    let catalog = Arc::make_mut(&mut found.poll.catalog);
    for node in &lost {
        let report = found.poll.reports.remove(&node.node_id).unwrap();
        catalog.absorb(&CatalogChange::Node(NodeRecord { state: NodeState::Down, ..node.clone() }));
        if lost.len() == 1 {
            let new = NodeRecord { node_id: NodeId(4), instance: 4, ..node.clone() };
            catalog.absorb(&CatalogChange::Node(new));
            let (node, disk_bytes_free) = (NodeId(4), disk_bytes - OTHER_BYTES);
            let report = NodeReport { node, disk_bytes_free, replicas: [].into(), ..report };
            found.poll.reports.insert(node, report);
        }
    }
    let planned = plan(&view(&found), &PlacementConfig::default(), Timestamp(u64::MAX / 2), 1);
    planned.operators.iter().any(|it| matches!(it.reason, Reason::DeadReplica(_)))
}

#[test]
fn the_disks_of_the_manual_are_accepted_and_rebuilt() {
    for (nodes, disk_bytes) in [(3, 125 * GB), (6, 70 * GB)] {
        let found = example(nodes, disk_bytes);
        assert_eq!(risks(&found), [], "{nodes} nodes");
        assert!(is_rebuilt(found, disk_bytes), "{nodes} nodes");
    }
}

#[test]
fn smaller_disks_are_refused_beforehand_and_suffice_with_the_bytes_that_were_lacking() {
    // The nodes, their disks, and how many of them would hold the replicas.
    for (nodes, disk_bytes, holders) in [(3, 88 * GB, 3), (6, 65 * GB, 4)] {
        let found = example(nodes, disk_bytes);
        let [Risk::Disk { permille: 901.., lacking_bytes }] = risks(&found)[..] else {
            panic!("{nodes} nodes: {:?}", risks(&found));
        };
        let enough = disk_bytes
            + DiskModels::of(&found).region("here").disk_bytes(lacking_bytes).div_ceil(holders);
        assert!(!is_rebuilt(found, disk_bytes), "{nodes} nodes");
        assert_eq!(risks(&example(nodes, enough)), [], "{nodes} nodes");
        assert_ne!(risks(&example(nodes, enough - GB / 2)), [], "{nodes} nodes");
        assert!(is_rebuilt(example(nodes, enough), enough), "{nodes} nodes");
    }
}

#[test]
fn a_byte_of_rows_takes_four_bytes_of_disk_and_a_byte_of_maps_one() {
    let mut found = survey(&[1]);
    assert_eq!(DiskModels::of(&found).region("here").disk_bytes(1_000), 4_000);
    let report = found.reports.get_mut(&NodeId(1)).unwrap();
    let replica = Arc::make_mut(report.replicas.get_mut(&ShardId(1)).unwrap());
    (replica.bytes, replica.extension.map_bytes) = (1_000, Some(995));
    assert_eq!(DiskModels::of(&found).region("here").disk_bytes(1_000), 1_015);
}

#[test]
fn a_repair_leaves_a_small_disk_its_reserve() {
    let config = PlacementConfig { replica_overhead_bytes: 0, ..PlacementConfig::default() };
    let capacity = |disk_bytes_free: u64| {
        let found = Poll { disk_reserve_bytes: 400, ..poll(&[1]) };
        let report = found.reports[&NodeId(1)].clone();
        let report = NodeReport { disk_bytes_free, replicas: [].into(), ..report };
        DiskModels::of(&found).region("here").capacity_bytes(&report, &config)
    };
    assert_eq!([16_000, 4_280, 400, 0].map(capacity), [4_000, 1_000, 1, 1]);
}

#[test]
fn a_zone_with_the_only_intact_replicas_cannot_be_lost() {
    let mut found = example(3, 125 * GB);
    let damage = || vec![Risk::Damage { shards: SHARDS }];
    for (node, expected) in [(1, vec![]), (2, damage()), (3, damage())] {
        found.reports.get_mut(&NodeId(node)).unwrap().damage = vec!["maps are missing".to_owned()];
        assert_eq!(risks(&found), expected, "up to node {node}");
    }
}

/// Adds three nodes in the south, with a class that is at home there. Its only shard has 100 GB of rows.
fn with_south(mut found: Survey, kind: ClassKind) -> Survey {
    let catalog = Arc::make_mut(&mut found.poll.catalog);
    let own =
        ClassRecord { home: Some("here".to_owned()), ..catalog.classes[&DEFAULT_CLASS].clone() };
    let (class_id, name, home) = (ClassId(9), "south".to_owned(), Some("south".to_owned()));
    let class = ClassRecord { class_id, name, kind, home, account_next: 2, account_end: 3 };
    let nodes = [11, 12, 13].map(NodeId);
    let range = KeyRange { start: Key(1_000), end: None };
    let shard = ShardDescriptor::found(ShardId(1_000), range, class_id, &nodes);
    for (node, like) in nodes.into_iter().zip([1, 2, 3].map(NodeId)) {
        let (region, instance) = ("south".to_owned(), node.0.into());
        let record = NodeRecord { node_id: node, instance, region, ..catalog.nodes[&like].clone() };
        catalog.absorb(&CatalogChange::Node(record));
        let held = ReplicaReport { bytes: 100 * GB, ..replica(&shard, node.0, node == nodes[0]) };
        let (replicas, like) =
            ([(shard.shard_id, Arc::new(held))].into(), &found.poll.reports[&like]);
        let report = NodeReport { node, disk_bytes_free: 900 * GB, replicas, ..like.clone() };
        found.poll.reports.insert(node, report);
    }
    for change in
        [CatalogChange::Class(own), CatalogChange::Class(class), CatalogChange::Shard(shard)]
    {
        catalog.absorb(&change);
    }
    found
}

fn capacity(found: &Survey, node: u64) -> u64 {
    view(found).node(NodeId(node)).unwrap().capacity_bytes
}

#[test]
fn headroom_and_rebuilds_do_not_depend_on_what_another_region_stores() {
    for (nodes, disk_bytes) in [(3, 100 * GB), (6, 70 * GB)] {
        let alone = example(nodes, disk_bytes);
        let pinned = ClassKind::Pinned { residency: ["south".to_owned()].into() };
        for kind in [ClassKind::Zonal, pinned] {
            let found = with_south(example(nodes, disk_bytes), kind);
            assert_eq!(risks(&found), [], "{nodes} nodes");
            assert_eq!(capacity(&found, 1), capacity(&alone, 1), "{nodes} nodes");
            assert!(is_rebuilt(found, disk_bytes), "{nodes} nodes");
        }
    }
}

#[test]
fn a_region_counts_the_shards_that_it_would_take_over_and_no_others() {
    let capacity_with = |kind| capacity(&with_south(example(3, 125 * GB), kind), 1);
    let paired = |pair: &str| ClassKind::Paired { pair: pair.to_owned(), witness: None };
    let spanned = |with: &str| {
        let regions = ["south", "west", with].map(str::to_owned).into();
        ClassKind::Spanned { regions }
    };
    let alone = capacity(&example(3, 125 * GB), 1);
    assert_eq!([paired("east"), spanned("east")].map(capacity_with), [alone, alone]);
    for kind in [paired("here"), spanned("here"), ClassKind::Regional] {
        assert!(capacity_with(kind.clone()) < alone - 20 * GB, "{kind:?}");
    }
}

#[test]
fn a_move_within_a_region_changes_no_other_capacity() {
    let mut found = example(6, 70 * GB);
    for report in found.reports.values_mut() {
        // One shard has only rows.
        let plain = report.replicas.get_mut(&ShardId(1)).into_iter();
        plain.for_each(|replica| Arc::make_mut(replica).extension.map_bytes = Some(0));
    }
    let before = capacity(&found, 2);
    let moved = Arc::clone(&found.reports[&NodeId(4)].replicas[&ShardId(1)]);
    found.reports.get_mut(&NodeId(1)).unwrap().replicas.insert(ShardId(1), moved);
    assert_eq!(capacity(&found, 2), before);
    found.reports.get_mut(&NodeId(4)).unwrap().replicas.remove(&ShardId(1));
    assert_eq!(capacity(&found, 2), before);
}
