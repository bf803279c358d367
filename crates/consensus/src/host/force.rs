//! Forces the membership of a Raft group that has lost its quorum, and reports the replicas that
//! such a decision is made from.
//!
//! The replica is stopped, gets a vote and two entries appended below Raft, and is opened again:
//!
//! ```text
//! vote (term T) ──▶ marker: Incarnate or FailOver (T) ──▶ membership (T) ──▶ election (T + 1)
//! ```
//!
//! T is far above every term of the lost region, so no entry of that history can pass for one of
//! this. Ordinary Raft then commits the whole log and levels the other replicas. After a crash at
//! any step the replica still has the best log and no quorum, so it is forced again.
//!
//! The lost region must be fenced on every surviving node first: otherwise the group has two leaders.
//!
//! Not here: which replica is forced (`placement::failover`), the order of a failover (`failover`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, CatalogEntry, Failover};
use anchorhold_model::{
    Command, Epoch, NodeId, OperationId, ReplicaId, RequestId, ShardId, Stamp, Write, row,
};
use anchorhold_placement::failover::recovery::Cut;
use anchorhold_placement::failover::{Force, LogId, Survivor, SurvivorState};
use anchorhold_storage::{GroupId, HardState, LogWrite, StateError};
use openraft::async_runtime::WatchReceiver;

use super::Host;
use crate::format::damaged;
use crate::format::header::normal_payload;
use crate::format::keys::CATALOG_GROUP;
use crate::format::types::{Entry, EntryPayload, Payload, PeerNode, log_id};
use crate::format::wire::{self, WireMembership};
#[cfg(debug_assertions)]
use crate::hooks::Mutant;
use crate::log::fence::{self, Fence};
use crate::log::write;
use crate::replica::Replica;
use crate::replica::stored_state::Standing;
use crate::state_machine::pending_splits::group_of;

/// How often a forced replica is looked for while it is opened again, and how many times.
const OPEN_POLL: Duration = Duration::from_millis(10);
const OPEN_POLLS_MAX: usize = 1_000;
const STOP_REASON: &str = "a failover forces its membership";

/// Reports and forces the replicas of one node.
pub(super) struct Forcer<'a> {
    pub(super) host: &'a Host,
}

impl Forcer<'_> {
    /// The replicas here that have a log and can be used, the catalog's included.
    pub(super) fn survivors(&self) -> Vec<Survivor> {
        // Taken from the log, not from what is open: a replica that is being forced must not be
        // missing, or a second caller would force another one.
        let newborns = self.host.births().all().into_iter().map(|birth| group_of(&birth.child));
        let groups: BTreeSet<GroupId> =
            newborns.chain(self.host.parts().seams.log.groups()).chain([CATALOG_GROUP]).collect();
        groups.into_iter().filter_map(|group| self.survivor(group)).collect()
    }

    fn survivor(&self, group: GroupId) -> Option<Survivor> {
        let fence = fence::of(&*self.host.parts().seams.log, group);
        if fence.is_some_and(Fence::is_final) {
            return None;
        }
        let Some(replica) = self.host.replica_of_group(group) else { return self.unopened(group) };
        let metrics = replica.raft().metrics().borrow_watched().clone();
        let last = self.last_log_id(group)?;
        let applied_term = replica.shared().header.load().applied.map(|(term, _)| term);
        let mut descriptor = replica.state().descriptor.clone();
        if group == CATALOG_GROUP {
            descriptor.epoch.incarnation = self.host.catalog().borrow().cluster_epoch().into();
        }
        // Checked last: the log of a stopped replica may have a later membership than its metrics.
        let state = if replica.is_stopped() || !replica.loads().is_multiple_of(2) {
            SurvivorState::Opening
        } else if fence.is_some() {
            SurvivorState::CatchingUp
        } else if replica.is_leader() && applied_term == Some(metrics.current_term) {
            SurvivorState::Leading
        } else {
            SurvivorState::Following
        };
        let membership = metrics.membership_config.membership();
        let members = membership.nodes().map(|(id, node)| (ReplicaId(*id), NodeId(node.node_id)));
        let voter_sets = membership.get_joint_config().iter();
        Some(Survivor {
            node_id: self.host.identity().node_id,
            replica_id: replica.replica_id(),
            descriptor,
            last,
            members: members.collect(),
            voter_sets: voter_sets
                .map(|ids| ids.iter().copied().map(ReplicaId).collect())
                .collect(),
            state,
        })
    }

    /// A replica that is not open, if it will be.
    fn unopened(&self, group: GroupId) -> Option<Survivor> {
        let (shard, card) = (ShardId(group.shard), self.host.known_card(group));
        if card.is_some_and(|card| card.is_gone)
            || self.host.merges().is_ended(shard)
            || self.host.inner.broken.lock().contains_key(&shard)
        {
            return None;
        }
        let descriptor = match self.host.births().of(shard) {
            Some(birth) => self.host.known_as(&birth),
            None => Standing::read(self.host.parts(), group).ok()?.descriptor()?.clone(),
        };
        Some(Survivor {
            node_id: self.host.identity().node_id,
            replica_id: ReplicaId(card.map_or(0, |card| card.replica_id)),
            descriptor,
            last: LogId::default(),
            members: BTreeMap::new(),
            voter_sets: Vec::new(),
            state: SurvivorState::Opening,
        })
    }

    fn last_log_id(&self, group: GroupId) -> Option<LogId> {
        let last = self.host.parts().seams.log.group(group)?.last?;
        #[cfg(debug_assertions)]
        if self.host.parts().seams.hooks.has(Mutant::FailoverShortestLog) {
            return Some((last.term, u64::MAX - last.index));
        }
        Some((last.term, last.index))
    }

    /// Forces a membership on the replica here, which then campaigns.
    ///
    /// # Errors
    /// Why nothing was forced. The replica is open again in any case.
    pub(super) async fn force(&self, force: &Force, failover: &Failover) -> Result<(), String> {
        if force.shard_id == ShardId::CATALOG {
            return self.force_catalog(force, failover).await;
        }
        let replica = self.host.replica(force.shard_id).ok_or("its replica is not open")?;
        self.check_unchanged(&replica, force)?;
        if !self.host.withdraw(&replica, STOP_REASON).await {
            return Err("its replica is not open".to_owned());
        }
        let operation = OperationId { request_id: RequestId(0), item: 0 };
        let write = Write::Incarnate { incarnation: failover.epoch };
        let commands = vec![Command { operation, epoch: Epoch::default(), write }];
        let marker = row::encode_entry(&anchorhold_model::Entry { stamp: self.stamp(), commands });
        let appended = self.append_forced(&replica, force, failover, normal_payload(&marker)).await;
        self.host.bring_back(&replica.state().descriptor);
        if appended.is_ok() {
            tokio::spawn(campaign_when_open(self.host.clone(), force.shard_id));
        }
        appended
    }

    /// Removes the end of a shard's log, which was never committed.
    ///
    /// # Errors
    /// Why nothing was removed. The replica is open again in any case.
    pub(super) async fn cut(&self, cut: &Cut) -> Result<(), String> {
        let replica = self.host.replica(cut.shard_id).ok_or("its replica is not open")?;
        if !self.host.withdraw(&replica, STOP_REASON).await {
            return Err("its replica is not open".to_owned());
        }
        let truncated = self.truncate(&replica, cut).await;
        self.host.bring_back(&replica.state().descriptor);
        truncated
    }

    async fn truncate(&self, replica: &Replica, cut: &Cut) -> Result<(), String> {
        let (log, group) = (&self.host.parts().seams.log, replica.group());
        let is_applied = replica.shared().header.load().applied.is_some_and(|at| cut.from <= at.1);
        if self.last_log_id(group) != Some(cut.last) || is_applied {
            return Err("its log has changed since it was chosen".to_owned());
        }
        // A former leader must not go on in its term, and write other entries under the same log ids.
        let term =
            log.group(group).and_then(|held| held.hard_state).map_or(0, |vote| vote.term) + 1;
        let voted_for = Some(replica.replica_id().0);
        let hard_state = HardState { term, voted_for, committed: false };
        for change in [
            LogWrite::SaveHardState { group, hard_state },
            LogWrite::Truncate { group, from: cut.from },
        ] {
            let written = write::write(log, change).await;
            written.map_err(|error| format!("its log cannot be written: {error}"))?;
        }
        tracing::warn!(shard = %cut.shard_id, from = cut.from, "removed an uncommitted merge");
        Ok(())
    }

    async fn force_catalog(&self, force: &Force, failover: &Failover) -> Result<(), String> {
        let _changing = self.host.inner.changing.lock().await;
        let old = self.host.catalog_replica();
        self.check_unchanged(&old, force)?;
        old.stop(STOP_REASON).await;
        let commands = vec![CatalogCommand::FailOver { failover: failover.clone() }];
        let marker = row::encode_catalog_entry(&CatalogEntry { stamp: self.stamp(), commands });
        let appended = self.append_forced(&old, force, failover, normal_payload(&marker)).await;
        match Replica::open(self.host.parts(), CATALOG_GROUP, old.replica_id()).await {
            Ok(replica) => {
                self.host.set_catalog(Arc::clone(&replica));
                if appended.is_ok() {
                    tokio::spawn(replica.campaign());
                }
                appended
            }
            Err(error) => {
                let reason = format!("the catalog cannot be opened: {error}");
                self.host.parts().seams.exit.exit(&reason);
                Err(reason)
            }
        }
    }

    fn stamp(&self) -> Stamp {
        Stamp { time: self.host.parts().stamper.now() }
    }

    fn check_unchanged(&self, replica: &Replica, force: &Force) -> Result<(), String> {
        let is_unchanged = self.last_log_id(replica.group()) == Some(force.last)
            && force.voters.contains(&replica.replica_id())
            && replica.may_follow().is_ok();
        if is_unchanged {
            Ok(())
        } else {
            Err("its log has changed since it was chosen".to_owned())
        }
    }

    /// Appends the marker and the membership to the log of a stopped replica.
    async fn append_forced(
        &self,
        replica: &Replica,
        force: &Force,
        failover: &Failover,
        marker: Payload,
    ) -> Result<(), String> {
        self.check_unchanged(replica, force)?;
        let (log, group) = (&self.host.parts().seams.log, replica.group());
        let held = log.group(group).unwrap_or_default();
        let index = held.last.map_or(0, |last| last.index + 1);
        let known_term = held.hard_state.map_or(0, |vote| vote.term);
        let term = self.forced_term(known_term, failover);
        let peer = |(id, node): (&ReplicaId, &NodeId)| (id.0, PeerNode { node_id: node.0 });
        let membership = WireMembership {
            configs: vec![force.voters.iter().map(|id| id.0).collect()],
            nodes: force.members.iter().map(peer).collect(),
        };
        let appended: Result<(), StateError> = async {
            let membership = membership.into_membership().map_err(damaged)?;
            // The marker first: a log that has the membership can elect itself, and must have both.
            let payloads = [EntryPayload::Normal(marker), EntryPayload::Membership(membership)];
            let entries = (index..)
                .zip(payloads)
                .map(|(index, payload)| Entry { log_id: log_id(term, index), payload });
            let entries = entries.map(|entry| wire::log_entry(&entry)).collect();
            let voted_for = Some(replica.replica_id().0);
            let hard_state = HardState { term, voted_for, committed: false };
            write::write(log, LogWrite::SaveHardState { group, hard_state }).await?;
            write::write(log, LogWrite::Append { group, entries }).await
        }
        .await;
        appended.map_err(|error| format!("its log cannot be written: {error}"))?;
        let (shard, voters) = (force.shard_id, force.voters.len());
        tracing::info!(%shard, index, term, voters, "forced the membership for a failover");
        Ok(())
    }

    fn forced_term(&self, known_term: u64, failover: &Failover) -> u64 {
        #[cfg(debug_assertions)]
        if self.host.parts().seams.hooks.has(Mutant::FailoverKeepsTerm) {
            return known_term;
        }
        failover.first_forced_term().max(known_term + 1)
    }
}

/// Saves a forced replica the wait for its turn.
async fn campaign_when_open(host: Host, shard: ShardId) {
    for _ in 0..OPEN_POLLS_MAX {
        if let Some(replica) = host.replica(shard) {
            return replica.campaign().await;
        }
        tokio::time::sleep(OPEN_POLL).await;
    }
}
