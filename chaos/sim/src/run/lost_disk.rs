//! A loss that headroom accepted beforehand is rebuilt afterwards.
//!
//! The disks shrink to their files, and grow by random steps until headroom accepts the loss of one
//! node's zone. So each seed tests sizes close to the smallest that headroom calls safe. Then that node
//! gets an empty disk of the same size.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::Clock as _;
use rand::Rng;
use rand::rngs::StdRng;

use super::Run;
use crate::faults::{Change, Host};
use crate::invariants::liveness;
use crate::seams::SimClock;
use crate::world::{NODES, World};
use crate::{client, node};

/// The free bytes that the disks begin with. With less a node does not start.
const FREE_BYTES_MIN: u64 = 2 << 20;
/// The pause after an answer that more space would not change.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Run {
    pub(super) fn replace_disk(&mut self) -> Result<(), String> {
        let mut random = self.world.random("lost disk", 0);
        // The first node would found another cluster.
        let lost = random.random_range(1..NODES);
        let sizing = size_disks(Arc::clone(&self.world), lost, random);
        let (accept, accepted) = std::sync::mpsc::channel();
        self.sim.client("operator", async move {
            sizing.await?;
            Ok(accept.send(())?)
        });
        // The task has its own time limit.
        while accepted.try_recv().is_err() {
            self.step()?;
        }
        self.cut_power(lost)?;
        let replaced = self.world.sites[lost].disk.replace();
        replaced.map_err(|error| format!("cannot empty {}: {error}", node::host(lost)))?;
        self.world.invariants.lock().election_safety.saw_new_disk(lost);
        set_clock(&self.world, lost);
        self.make(Change::Start(lost));
        let what = "rebuilding a loss that headroom accepted";
        self.wait_for(what, liveness::REBUILT_WITHIN, |run| {
            if run.are_level() { Ok(()) } else { Err("replicas differ".to_owned()) }
        })
    }

    /// Crashes a node of a healed cluster.
    pub(super) fn cut_power(&mut self, node: usize) -> Result<(), String> {
        // Tasks end in an order that no seed decides, so the resets of their connections must get lost.
        let others = (0..NODES).filter(|other| *other != node).map(Host::Node);
        let others = Vec::from_iter(others.chain([Host::Clients]));
        others.iter().for_each(|other| self.make(Change::Drop(Host::Node(node), *other)));
        self.make(Change::Crash(node));
        self.step()?;
        others.iter().for_each(|other| self.make(Change::Deliver(Host::Node(node), *other)));
        Ok(())
    }
}

/// Sets a node's clock between those of the others. In a long run it may have drifted so far that the
/// node counts as unhealthy, and such a node gets no replicas.
pub(super) fn set_clock(world: &Arc<World>, node: usize) {
    let wall = |node| SimClock { world: Arc::clone(world), node }.wall().0.cast_signed();
    let behind: i64 = (0..NODES).map(|other| wall(other) - wall(node)).sum();
    let others = i64::try_from(NODES - 1).unwrap_or(i64::MAX);
    world.sites[node].clock_offset_ms.fetch_add(behind / others, Ordering::Relaxed);
}

/// Lets the disks grow until headroom accepts the loss of a node's zone.
async fn size_disks(world: Arc<World>, lost: usize, mut random: StdRng) -> Result<(), String> {
    let (begun, mut free_bytes) = (world.now(), [FREE_BYTES_MIN; NODES]);
    loop {
        for (site, free_bytes) in world.sites.iter().zip(free_bytes) {
            site.disk.resize(free_bytes);
            let core = site.core.lock().upgrade();
            core.inspect(|core| core.disk.tell(&core.host));
        }
        let risks = client::risks_of_losing(lost).await.unwrap_or_else(|error| vec![error]);
        world.note(format_args!("with {free_bytes:?} free, losing n{} risks {risks:?}", lost + 1));
        if risks.is_empty() {
            return Ok(());
        }
        liveness::check("accepting a loss", world.now() - begun, liveness::HEALTHY_WITHIN)
            .map_err(|late| format!("{late}: {risks:?}"))?;
        if risks.iter().any(|risk| risk.contains("% full")) {
            free_bytes = free_bytes.map(|bytes| bytes + random.random_range(0..bytes / 4));
        } else {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
