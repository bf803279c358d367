//! The faults of a paired cluster: a narrow link, power cuts in the pair, and the loss of the home region
//! some time after a learner has been given a snapshot in place of a split.
//!
//! Not here: the writes, the failover and its check (`client::missed_split`).

use std::time::Duration;

use anchorhold_consensus::StaleCopies;
use anchorhold_server::core::Core;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::Run;
use crate::faults::{Change, GrayFault, Host};
use crate::invariants::{Invariants, liveness};
use crate::world::{NODES, Phase};

/// How long the first snapshot may take to cross the link, and the failover to end.
const MISSED_WITHIN: Duration = Duration::from_secs(120);

impl Run {
    pub(super) fn lose_home_region(&mut self) -> Result<(), String> {
        let (mut random, pair) = (self.world.random("pair", 0), NODES..self.world.sites.len());
        pair.clone().for_each(|node| self.make(Change::Degrade(node, GrayFault::NarrowLinks)));
        self.wait_for("missing a split", MISSED_WITHIN, |run| {
            let has_missed = run.cores().iter().any(|(_, core)| has_missed_split(core));
            if has_missed { Ok(()) } else { Err("no learner has shrunk".to_owned()) }
        })?;
        // In the longer runs some children arrive, and further splits are missed.
        let longest_ms = if random.random_bool(0.5) { 500 } else { 8_000 };
        for _ in 0..2 {
            self.pass(random.random_range(0..longest_ms))?;
            self.maybe_restart(&mut random)?;
        }
        (0..NODES).for_each(|node| self.isolate(node, Change::Drop));
        (0..NODES).for_each(|node| self.make(Change::Crash(node)));
        pair.for_each(|node| self.make(Change::Restore(node)));
        // What only the home region had committed is no part of the logs that go on.
        let Invariants { leader_completeness, state_equality, .. } = Invariants::default();
        {
            let mut invariants = self.world.invariants.lock();
            invariants.leader_completeness = leader_completeness;
            invariants.state_equality = state_equality;
        }
        self.world.enter(Phase::Resolving);
        self.pass(random.random_range(0..6_000))?;
        if self.world.phase() < Phase::Settled {
            self.maybe_restart(&mut random)?;
        }
        self.until(Phase::Settled, "the failover", MISSED_WITHIN)?;
        self.wait_for("repairing the shards", 2 * liveness::HEALTHY_WITHIN, Self::check_repaired)?;
        self.check_coverage()?;
        self.compare_states()
    }

    fn pass(&mut self, millis: u64) -> Result<(), String> {
        self.hold_for(Duration::from_millis(millis), |_| Ok(()))
    }

    /// Tasks end in an order that no seed decides, so the resets of a crashed node's connections must get lost.
    fn isolate(&mut self, node: usize, change: fn(Host, Host) -> Change) {
        let others = (0..self.world.sites.len()).filter(|other| *other != node).map(Host::Node);
        others.chain([Host::Clients]).for_each(|other| self.make(change(Host::Node(node), other)));
    }

    /// Half of the time, cuts the power of a node of the pair for a moment.
    fn maybe_restart(&mut self, random: &mut StdRng) -> Result<(), String> {
        if random.random_bool(0.5) {
            return Ok(());
        }
        let node = random.random_range(NODES..self.world.sites.len());
        self.isolate(node, Change::Drop);
        self.make(Change::Crash(node));
        self.pass(random.random_range(1..500))?;
        self.isolate(node, Change::Deliver);
        self.make(Change::Start(node));
        Ok(())
    }

    /// Every node of the pair must vote in every shard, and have no stale copy left.
    fn check_repaired(&self) -> Result<(), String> {
        let (cores, count) = (self.cores(), self.world.sites.len() - NODES);
        let is_repaired = |core: &Core| {
            let (catalog, replicas) = (core.catalog(), core.host.replicas());
            replicas.len() == catalog.shards.len()
                && replicas.iter().all(|it| it.has_begun() && it.is_member())
                && StaleCopies(&core.host).list().is_empty()
        };
        if cores.len() == count && cores.iter().all(|(_, core)| is_repaired(core)) {
            return Ok(());
        }
        Err("a node lacks a replica, or has a stale copy".to_owned())
    }
}

/// Whether a node has keys in no replica, although it has a replica with data. Applying a split leaves none.
fn has_missed_split(core: &Core) -> bool {
    let mut replicas = core.host.replicas();
    replicas.retain(|replica| replica.has_begun());
    let owned = Vec::from_iter(replicas.iter().map(|replica| replica.state().descriptor.range));
    let known = core.host.descriptors();
    let mut ends = owned.iter().filter_map(|range| range.end);
    core.place.region == crate::node::PAIR
        && ends.any(|end| {
            core.catalog().shard_of(end).is_some()
                && !known.iter().any(|shard| shard.range.contains(end))
        })
}
