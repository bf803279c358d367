//! The signals that say "safe" against a model, over random dead nodes, cut links, sick disks and missing
//! replicas. `tests/nodes/safe_stops.rs` does the same on running nodes.

use std::sync::Arc;

use anchorhold_model::catalog::{CatalogChange, CatalogState, DEFAULT_CLASS};
use anchorhold_model::{KeyRange, ShardDescriptor};
use anchorhold_placement::PlacementConfig;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::tests::{replica, survey};
use super::*;
use crate::config::PlacementSettings;
use crate::report::{NodeReport, ReplicaReport, Seen};
use crate::scheduler::headroom;
use crate::scheduler::view::cluster_view;

/// What is true of a cluster with three zones.
struct World {
    nodes: Vec<NodeId>,
    dead: BTreeSet<NodeId>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The catalog first.
    shards: Vec<ShardDescriptor>,
    missing: BTreeSet<(ShardId, NodeId)>,
    /// Replicas that have lost entries, and may not vote.
    fenced: BTreeSet<(ShardId, NodeId)>,
    disks: BTreeMap<NodeId, Trouble>,
}

fn zone(node: NodeId) -> String {
    format!("z{}", node.0 % 3)
}

impl World {
    fn random(rng: &mut StdRng) -> Self {
        let nodes: Vec<NodeId> = (1..=rng.random_range(3..=6)).map(NodeId).collect();
        let shards = (0..5).map(|id| {
            let voters = (0..3)
                .map(|zone| *nodes.iter().filter(|node| node.0 % 3 == zone).choose(rng).unwrap());
            let voters: Vec<NodeId> = voters.collect();
            ShardDescriptor::found(ShardId(id), KeyRange::EMPTY, DEFAULT_CLASS, &voters)
        });
        let shards: Vec<ShardDescriptor> = shards.collect();
        let mut some_replicas = || {
            let all = shards.iter().flat_map(|it| it.voters().map(|at| (it.shard_id, at.node_id)));
            all.filter(|_| rng.random_bool(0.02)).collect()
        };
        let (missing, fenced) = (some_replicas(), some_replicas());
        let dead = nodes.iter().copied().filter(|_| rng.random_bool(0.1)).collect();
        let pairs = nodes.iter().flat_map(|one| nodes.iter().map(|other| (*one, *other)));
        let cut = pairs.filter(|(one, other)| one < other && rng.random_bool(0.08)).collect();
        let troubles = [Trouble::DiskAlmostFull, Trouble::DiskFull, Trouble::DiskStalled];
        let sick =
            nodes.iter().filter_map(|node| Some((*node, *troubles.get(rng.random_range(0..30))?)));
        let disks = sick.collect();
        Self { nodes, dead, cut, shards, missing, fenced, disks }
    }

    fn reaches(&self, one: NodeId, other: NodeId) -> bool {
        !self.dead.contains(&one)
            && !self.dead.contains(&other)
            && !self.cut.contains(&(one.min(other), one.max(other)))
    }

    /// A voter that another one can elect, without the stopped nodes.
    fn leader(&self, shard: &ShardDescriptor, stopped: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let votes = |node: &NodeId| {
            let key = (shard.shard_id, *node);
            !stopped(*node) && !self.missing.contains(&key) && !self.fenced.contains(&key)
        };
        let voters: Vec<NodeId> = shard.voters().map(|it| it.node_id).filter(votes).collect();
        let is_elected =
            |one: &NodeId| voters.iter().any(|it| it != one && self.reaches(*one, *it));
        voters.iter().copied().find(is_elected)
    }

    /// Whether a majority without the stopped nodes stores entries, with `needs_room` also new anchors.
    fn takes_writes(
        &self,
        shard: &ShardDescriptor,
        stopped: impl Fn(NodeId) -> bool,
        needs_room: bool,
    ) -> bool {
        let needs_room = needs_room && shard.shard_id != ShardId::CATALOG;
        let is_sick = |node| {
            self.disks.get(&node).is_some_and(|it| needs_room || *it == Trouble::DiskStalled)
        };
        self.leader(shard, |node| stopped(node) || is_sick(node)).is_some()
    }

    fn report(&self, node: NodeId, template: &NodeReport) -> NodeReport {
        let held = self.shards.iter().filter(|shard| {
            shard.replica_on(node).is_some() && !self.missing.contains(&(shard.shard_id, node))
        });
        let replicas = held.map(|shard| {
            let leads = self.leader(shard, |_| false) == Some(node);
            let is_fenced = self.fenced.contains(&(shard.shard_id, node));
            let report = ReplicaReport {
                problem: is_fenced.then(|| "it has no vote".to_owned()),
                matched: Vec::new(),
                ..replica(shard, node.0, leads)
            };
            (shard.shard_id, Arc::new(report))
        });
        let (replicas, disk_bytes_free) = (replicas.collect(), 1 << 40);
        let troubles = self.disks.get(&node).copied().into_iter().collect();
        NodeReport { node, replicas, disk_bytes_free, troubles, ..template.clone() }
    }

    /// What a node finds out.
    fn survey_at(&self, own: NodeId) -> Survey {
        let mut found = Survey { node: own, ..survey(&[1]) };
        let (record, template) = (&found.catalog.nodes[&NodeId(1)], &found.reports[&NodeId(1)]);
        let mut catalog = CatalogState::default();
        for node in &self.nodes {
            let (node_id, instance, zone) = (*node, u128::from(node.0), zone(*node));
            let record = NodeRecord { node_id, instance, zone, ..record.clone() };
            catalog.absorb(&CatalogChange::Node(record));
        }
        for shard in &self.shards[1..] {
            catalog.absorb(&CatalogChange::Shard(shard.clone()));
        }
        let up = self.nodes.iter().filter(|node| self.reaches(own, **node));
        found.reports = up.map(|node| (*node, self.report(*node, template))).collect();
        found.catalog = Arc::new(catalog);
        found.catalog_voters = self.shards[0].voters().map(|voter| voter.node_id).collect();
        let is_known = |(one, other): &(NodeId, NodeId)| found.is_up(*one) && found.is_up(*other);
        found.links.cut = self.cut.iter().copied().filter(is_known).collect();
        found
    }
}

#[test]
fn whatever_is_called_safe_to_stop_costs_no_quorum() {
    // How often each signal has said no, and yes.
    let (mut drains, mut zones, mut checks) = ([0; 2], [0; 2], [0; 2]);
    for seed in 0..1_000 {
        let world = World::random(&mut StdRng::seed_from_u64(seed));
        for own in world.nodes.iter().filter(|node| !world.dead.contains(node)) {
            let found = world.survey_at(*own);
            for node in &world.nodes {
                let is_safe = found.at_risk_without(*node).is_empty();
                let mut held = world.shards.iter().filter(|it| it.replica_on(*node).is_some());
                let has_room = world.disks.get(node).is_none_or(|it| *it == Trouble::DiskStalled);
                let is_true =
                    held.all(|shard| world.takes_writes(shard, |it| it == *node, has_room));
                assert!(is_true || !is_safe, "seed {seed}: {own} lets {node} stop");
                drains[usize::from(is_safe)] += 1;
            }
            let is_healthy = found.health().0 == Health::Healthy;
            checks[usize::from(is_healthy)] += 1;
            let settings = PlacementSettings::default();
            let view = cluster_view(&found, &found.catalog, &settings, &Seen::default());
            for it in headroom::of_zones(&found, &view, &PlacementConfig::default()) {
                let is_safe =
                    it.risks.is_empty() && found.catalog_survives_without("here", &it.zone);
                let is_lost = |node| zone(node) == it.zone;
                let is_true =
                    world.shards.iter().all(|shard| world.takes_writes(shard, is_lost, true));
                assert!(is_true || !is_safe && !is_healthy, "seed {seed}: {own}, zone {}", it.zone);
                zones[usize::from(is_safe)] += 1;
            }
        }
    }
    assert!([drains, zones, checks].as_flattened().iter().all(|count| 100 < *count));
}
