//! What a healed cluster must do while no client calls: elect leaders, replace a stuck one, and stop
//! sending Raft messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::Role;
use anchorhold_model::ShardId;

use super::{Run, replicas};
use crate::invariants::{liveness, old_routes};

/// Steps between two checks of a condition.
const CHECK_STEPS: u32 = 50;

impl Run {
    /// Steps until `check` passes. Its error says what is missing.
    pub(super) fn wait_for(
        &mut self,
        what: &str,
        within: Duration,
        check: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let begun = self.world.now();
        while let Err(missing) = check(self) {
            liveness::check(what, self.world.now() - begun, within)
                .map_err(|late| format!("{late}: {missing}{}", self.levels()))?;
            (0..CHECK_STEPS).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    /// Steps for a time in which `check` must always pass.
    pub(super) fn hold_for(
        &mut self,
        length: Duration,
        check: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let end = self.world.now() + length;
        while self.world.now() < end {
            (0..CHECK_STEPS).try_for_each(|_| self.step())?;
            check(self).map_err(|what| format!("liveness: {what}{}", self.levels()))?;
        }
        Ok(())
    }

    /// The node that leads each shard in its highest term. A leader counts once it has applied its whole
    /// log, which needs a quorum.
    pub(super) fn leaders(&self) -> BTreeMap<ShardId, Option<usize>> {
        self.leaders_among(|_| true)
    }

    /// As [`Self::leaders`], by the replicas of some nodes alone.
    pub(super) fn leaders_among(
        &self,
        is_included: impl Fn(usize) -> bool,
    ) -> BTreeMap<ShardId, Option<usize>> {
        let mut latest = BTreeMap::new();
        for (number, core) in self.cores().into_iter().filter(|(number, _)| is_included(*number)) {
            for replica in replicas(&core) {
                let status = replica.status();
                let leads = status.role == Role::Leader
                    && replica.is_leader()
                    && status.applied_index == status.last_index;
                let own = (status.term, leads.then_some(number));
                let known = latest.entry(status.shard_id).or_insert(own);
                *known = own.max(*known);
            }
        }
        latest.into_iter().map(|(shard, (_, leader))| (shard, leader)).collect()
    }

    pub(super) fn wait_for_leaders(&mut self) -> Result<(), String> {
        self.wait_for("electing without a call", liveness::ELECTED_WITHIN, |run| {
            if run.cores().len() < run.world.sites.len() {
                return Err("a node has not started".to_owned());
            }
            let without = run.leaders().into_iter().filter(|(_, leader)| leader.is_none());
            let without: BTreeSet<_> = without.map(|(shard, _)| shard.to_string()).collect();
            if without.is_empty() { Ok(()) } else { Err(format!("{without:?} have no leader")) }
        })
    }

    /// Cuts one group's leader off while its node stays reachable, and gives it a write.
    pub(super) fn replace_stuck_leader(&mut self) -> Result<(), String> {
        let found = self.cores().into_iter().find_map(|(number, core)| {
            let led = core.host.replicas().into_iter().filter(|replica| replica.is_leader());
            led.filter_map(old_routes::probe).map(|probe| (number, probe)).next()
        });
        // The command is rejected when it is applied, so the clients' history stays complete.
        let Some((stuck, (replica, command))) = found else { return Ok(()) };
        let shard = replica.shard_id();
        self.set_stuck(stuck, Some(shard));
        let _waiting =
            replica.propose_unchecked(vec![command]).map_err(|error| error.to_string())?;
        self.wait_for("replacing a stuck leader", liveness::ELECTED_WITHIN, |run| {
            let leader = run.leaders().remove(&shard).flatten().filter(|node| *node != stuck);
            leader.map(drop).ok_or_else(|| format!("{shard} is stuck on n{}", stuck + 1))
        })?;
        self.set_stuck(stuck, None);
        self.settle()
    }

    pub(super) fn wait_for_silence(&mut self) -> Result<(), String> {
        self.wait_for("ending Raft messages", liveness::SILENT_WITHIN, |run| {
            let last = run.world.sites.iter().filter_map(|it| it.inbox.lock().last_raft_message);
            let last = last.max_by_key(|it| it.at).ok_or("no Raft message was ever seen")?;
            if last.at + liveness::SILENT_FOR <= run.world.now() {
                return Ok(());
            }
            Err(format!("{} sent one of kind {} at {:?}", ShardId(last.shard), last.kind, last.at))
        })
    }
}
