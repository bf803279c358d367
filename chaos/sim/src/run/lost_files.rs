//! A stopped node loses some of its files, while a second voter lags and the third is down.
//!
//! The first two then run alone, long enough to elect leaders if the first one votes. When the third is
//! back, every acknowledged write must be there, and the cluster must heal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_server::core::Core;
use rand::Rng as _;

use super::lost_disk::set_clock;
use super::{Run, replicas};
use crate::disk::Loss;
use crate::faults::Change;
use crate::invariants::{self, liveness};
use crate::world::NODES;
use crate::{client, node};

/// Longer than a voter without a leader waits before it asks for a missing replica, and an election after that.
const WITHOUT_SOUND_VOTER: Duration = Duration::from_secs(5);

impl Run {
    pub(super) fn lose_files(&mut self) -> Result<(), String> {
        let mut random = self.world.random("lost files", 0);
        // On an empty disk the first node would bootstrap another cluster.
        let losing = random.random_range(1..NODES);
        let lagging = (losing + random.random_range(1..NODES)) % NODES;
        let sound = (0..NODES).sum::<usize>() - losing - lagging;
        let loss = Loss::of_seed(self.world.seed);

        self.wait_for("promoting", liveness::HEALTHY_WITHIN, Self::check_voters)?;
        self.cut_power(lagging)?;
        self.run_client("writer", client::write_more(Arc::clone(&self.world), sound))?;
        self.cut_power(sound)?;
        self.cut_power(losing)?;
        self.world.note(format_args!("n{} loses {loss:?}", losing + 1));
        let failed = |error| format!("cannot remove files of {}: {error}", node::host(losing));
        self.world.sites[losing].disk.lose(loss).map_err(failed)?;
        for number in [losing, lagging] {
            self.make(Change::Start(number));
        }
        self.hold_for(WITHOUT_SOUND_VOTER, |_| Ok(()))?;
        self.make(Change::Start(sound));
        if self.world.sites[losing].has_refused.swap(false, Ordering::Relaxed) {
            // As the message advises.
            self.cut_power(losing)?;
            self.world.sites[losing].disk.replace().map_err(failed)?;
            self.world.invariants.lock().election_safety.saw_new_disk(losing);
            self.make(Change::Start(losing));
        }
        (0..NODES).for_each(|number| set_clock(&self.world, number));
        self.wait_for("healing after lost files", liveness::HEALTHY_WITHIN, Self::check_voters)?;
        self.run_client("reader", client::read_back(Arc::clone(&self.world)))?;
        invariants::judge_history(&self.world.history.lock())?;
        self.settle()
    }

    /// Each node must vote in every group, in place of any node whose disk it has replaced.
    fn check_voters(&self) -> Result<(), String> {
        let cores = self.cores();
        let nodes = BTreeSet::from_iter(cores.iter().map(|(_, core)| core.place.node));
        let votes = |(_, core): &(usize, Arc<Core>)| {
            let is_whole = |replica: &Arc<Replica>| {
                let voters = replica.state().descriptor.voters().map(|it| it.node_id).collect();
                nodes == voters && !replica.status().is_joint
            };
            core.host.catalog_voters() == nodes
                && core.host.replicas().iter().all(is_whole)
                && replicas(core).iter().all(|replica| replica.fence().is_none())
        };
        if self.are_level() && cores.iter().all(votes) {
            return Ok(());
        }
        Err("a node lacks a vote".to_owned())
    }

    /// Steps until a client has finished.
    fn run_client(
        &mut self,
        name: &str,
        client: impl Future<Output = turmoil::Result> + 'static,
    ) -> Result<(), String> {
        let (finish, finished) = std::sync::mpsc::channel();
        self.sim.client(name, async move {
            client.await?;
            Ok(finish.send(())?)
        });
        self.wait_for(name, liveness::ANSWERED_WITHIN, |_| {
            finished.try_recv().map_err(|_| "it has not finished".to_owned())
        })
    }
}
