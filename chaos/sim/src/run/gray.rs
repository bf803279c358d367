//! What a cluster must do while one gray fault lasts, with no other fault and no client.

use std::time::Duration;

use anchorhold_consensus::{NodeLiveness, Trouble};
use anchorhold_model::{FeatureMap, Write};

use super::lost_disk::set_clock;
use super::{Run, replicas};
use crate::faults::{Change, GrayFault};
use crate::invariants::{liveness, old_routes};
use crate::world::NODES;

/// A narrow link needs over 5 s for this map, which is longer than a data stream may be silent.
const LARGE_MAP_BYTES: usize = 200_000;
/// How long a link stays narrow.
const NARROW_FOR: Duration = Duration::from_secs(10);
/// How long a node that has lost its leaders is watched for new ones.
const LEADERLESS_FOR: Duration = Duration::from_secs(3);

impl Run {
    /// Turns a fault on, checks the cluster's reaction, and heals it.
    pub(super) fn survive(&mut self, fault: GrayFault) -> Result<(), String> {
        self.wait_for("hearing all peers", liveness::SETTLED_WITHIN, Self::check_none_lost)?;
        if fault == GrayFault::Starved {
            // Leaders move only to healthy nodes, and a health condition outlasts its cause.
            self.wait_for("becoming healthy", liveness::HEALTHY_WITHIN, Self::check_healthy)?;
        }
        self.wait_for_leaders()?;
        let leaders = self.leaders();
        let led_by = |node: &usize| leaders.values().filter(|it| **it == Some(*node)).count();
        let node = if fault == GrayFault::NarrowLinks {
            // Another node must lead the shard that gets the map.
            (0..NODES).min_by_key(led_by)
        } else {
            (0..NODES).max_by_key(led_by)
        };
        let node = node.unwrap_or_default();
        self.make(Change::Degrade(node, fault));
        let verdict = match fault {
            GrayFault::StallInbound
            | GrayFault::StallOutbound
            | GrayFault::StallBothWays
            | GrayFault::Starved => self.move_leaders_from(node),
            GrayFault::NarrowLinks => self.send_large_map_to(node),
            GrayFault::DeadConnections => self.replace_connections(),
        };
        verdict.map_err(|what| format!("{fault:?} at n{}: {what}", node + 1))?;
        self.make(Change::Restore(node));
        self.settle()
    }

    fn move_leaders_from(&mut self, node: usize) -> Result<(), String> {
        let leads_nothing = |run: &Self| {
            let core = run.world.sites[node].core.lock().upgrade();
            let all = core.map(|core| replicas(&core)).unwrap_or_default();
            let led = all.iter().find(|replica| replica.is_leader());
            led.map_or(Ok(()), |replica| Err(format!("it leads {}", replica.shard_id())))
        };
        self.wait_for("moving the leaders", liveness::LEADERS_MOVED_WITHIN, |run| {
            leads_nothing(run)?;
            // The node may be a candidate in a later term, of which the others cannot hear.
            let leaders = run.leaders_among(|other| other != node);
            let without = leaders.into_iter().find(|(_, leader)| leader.is_none());
            without.map_or(Ok(()), |(shard, _)| Err(format!("{shard} has no leader")))
        })?;
        self.hold_for(LEADERLESS_FOR, leads_nothing)
    }

    /// Terms may rise, because a node with a slow link transfers its leaders. But no peer may be lost.
    fn send_large_map_to(&mut self, node: usize) -> Result<(), String> {
        let others = self.cores().into_iter().filter(|(number, _)| *number != node);
        let mut led = others.flat_map(|(_, core)| core.host.replicas()).filter(|it| it.is_leader());
        let Some((replica, mut command)) = led.find_map(old_routes::probe) else { return Ok(()) };
        // The command is rejected when it is applied, so the clients' history stays complete.
        if let Write::Delete { id, .. } = command.write {
            let map = Some(FeatureMap::new("large".to_owned(), &vec![1; LARGE_MAP_BYTES]));
            command.write = Write::SetFeatureMap { id, map, if_version: None };
        }
        let _waiting =
            replica.propose_unchecked(vec![command]).map_err(|error| error.to_string())?;
        self.hold_for(NARROW_FOR, Self::check_none_lost)
    }

    /// Gives the shards a write, which reaches all replicas only over new connections.
    fn replace_connections(&mut self) -> Result<(), String> {
        let all = self.cores().into_iter().flat_map(|(_, core)| core.host.replicas());
        let probes = all.filter(|replica| replica.is_leader()).filter_map(old_routes::probe);
        let _waiting: Vec<_> = probes
            .filter_map(|(replica, command)| replica.propose_unchecked(vec![command]).ok())
            .collect();
        // Until the nodes notice the fault, they look as if they had recovered.
        self.hold_for(Duration::from_secs(1), |_| Ok(()))?;
        self.wait_for("replacing dead connections", liveness::RECONNECTED_WITHIN, |run| {
            run.check_none_lost()?;
            if run.are_level() { Ok(()) } else { Err("replicas differ".to_owned()) }
        })
    }

    fn check_none_lost(&self) -> Result<(), String> {
        let cores = self.cores();
        for (number, core) in &cores {
            for (other, peer) in cores.iter().filter(|(other, _)| other != number) {
                if NodeLiveness(&core.host).is_lost(peer.host.identity().node_id) {
                    return Err(format!("n{} has lost n{}", number + 1, other + 1));
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_healthy(&self) -> Result<(), String> {
        for (number, core) in self.cores() {
            let troubles = core.host.fitness_report().troubles;
            // Drift does not heal by itself. A node whose clock is right stays unhealthy, and fails.
            if troubles.contains(&Trouble::ClockOff) {
                set_clock(&self.world, number);
            }
            if !troubles.is_empty() {
                return Err(format!("n{} has {troubles:?}", number + 1));
            }
        }
        Ok(())
    }
}
