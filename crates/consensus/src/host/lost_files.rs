//! Finds out what a node may have forgotten of its replicas, and keeps those from voting.
//!
//! A node that has lost files cannot tell a replica that it never had from one that has left no trace.
//! The catalog can, once its quorum has confirmed it. So after a start no empty replica is created
//! until [`run`] has done that, and has noted in the log every replica that a lost log may have held.
//!
//! Not here: the rule (`voting`), and the catalog's own replica id (`catalog_recovery`).

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, Step};
use anchorhold_model::{Epoch, ReplicaId, ShardDescriptor, ShardId};
use anchorhold_storage::{GroupId, StateError};

use super::Host;
use super::voting::{self, Catalog, Log, Origin, Record, Verdict};
use crate::format::replica_record::{Birthplace, Card};
use crate::log::fence::{self, Fence};
use crate::read::ReadLevel;
use crate::replica::NodeParts;
use crate::state_machine::pending_splits::group_of;

/// How long one read of the catalog may take, and a request for a replica waits for that.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Confirms the catalog and notes what is lost, once after each start.
pub(crate) async fn run(host: Host) {
    loop {
        let catalog = host.catalog_replica();
        if catalog.read_barrier(ReadLevel::Linearizable, CONFIRM_TIMEOUT).await.is_ok() {
            match LostFiles(&host).note_losses().await {
                Ok(()) => break,
                Err(StateError::NoSpace) => {}
                Err(error) => {
                    let reason = format!("a lost replica cannot be noted: {error}");
                    return host.parts().seams.exit.exit(&reason);
                }
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    host.parts().seams.log.unknown_groups_are_noted();
    host.inner.is_catalog_confirmed.send_replace(true);
    host.births().settled.notify_one();
}

/// Applies the rule of `voting` to the replicas of one node.
#[derive(Clone, Copy)]
pub(super) struct LostFiles<'a>(pub(super) &'a Host);

impl LostFiles<'_> {
    /// Gives a node that has just started a moment to confirm its catalog.
    pub(super) async fn wait_for_catalog(self) {
        let mut is_confirmed = self.0.inner.is_catalog_confirmed.subscribe();
        drop(tokio::time::timeout(CONFIRM_TIMEOUT, is_confirmed.wait_for(|it| *it)).await);
    }

    /// The verdict on a replica of `shard`. `place` is the split that creates it, if one does.
    pub(super) fn decide(
        self,
        origin: Origin,
        shard: &ShardDescriptor,
        replica_id: ReplicaId,
        place: Option<Birthplace>,
    ) -> Verdict {
        let (parts, group) = (self.0.parts(), group_of(shard));
        let lacks_parent = |place: Birthplace| {
            self.0.known_card(GroupId { shard: place.parent, ..group }).is_none()
        };
        let record = match record_of(parts, group, replica_id) {
            Record::None if place.is_some_and(lacks_parent) => Record::Lost,
            record @ (Record::None
            | Record::Lost
            | Record::Created
            | Record::Split
            | Record::Removed) => record,
        };
        #[cfg(debug_assertions)]
        if (origin, record) == (Origin::Request, Record::Created)
            && self.0.has_mutant(crate::hooks::Mutant::LostReplicaRecreated)
        {
            return Verdict::Vote;
        }
        voting::decide(
            origin,
            record,
            log_of(parts, group),
            self.catalog_on(origin, shard, replica_id),
        )
    }

    fn catalog_on(self, origin: Origin, shard: &ShardDescriptor, replica_id: ReplicaId) -> Catalog {
        let catalog = self.0.catalog().borrow().clone();
        let card = Card::of(replica_id, shard);
        let known = catalog.shards.get(&shard.shard_id);
        let is_left_out = known.is_some_and(|known| card.is_left_out_by(group_of(shard), known));
        // A node removes its replica before the catalog hears of that.
        let is_leaving = matches!(origin, Origin::Bootstrap | Origin::Request)
            && has_step(&catalog, shard.shard_id, &Step::RemoveReplica(self.0.identity().node_id));
        if is_left_out || is_leaving {
            Catalog::Removed
        } else if *self.0.inner.is_catalog_confirmed.borrow() {
            Catalog::Current
        } else {
            Catalog::Unconfirmed
        }
    }

    /// Writes the missing records of the replicas that are here. After a lost log it also fences every
    /// group that may have been in it.
    async fn note_losses(self) -> Result<(), StateError> {
        let (host, seams) = (self.0, &self.0.parts().seams);
        let _changing = host.inner.changing.lock().await;
        let _opening = host.opening().await;
        let (catalog, node) = (host.catalog().borrow().clone(), host.identity().node_id);
        let is_log_lost = seams.log.unknown_groups_may_be_lost();
        for shard in catalog.shards.values() {
            let group = group_of(shard);
            let named = shard.replica_on(node).map(|own| own.replica_id);
            let open = host.replica(shard.shard_id).map(|replica| replica.replica_id());
            if let Some(id) = named.filter(|id| is_log_lost || open == Some(*id))
                && matches!(record_of(host.parts(), group, id), Record::None | Record::Lost)
            {
                seams.offload.blocking(|| Card::of(id, shard).write(&seams.snapshots, group))?;
            }
            // The catalog learns of a new member some time after the shard has it.
            if is_log_lost
                && (named.is_some()
                    || host.known_card(group).is_some_and(|card| !card.is_gone)
                    || has_step(&catalog, shard.shard_id, &Step::AddLearner(node)))
            {
                fence::close_if_forgotten(&seams.log, group).await?;
            }
        }
        if is_log_lost {
            for shard in unreported_children(&catalog) {
                let group = GroupId { shard: shard.0, incarnation: Epoch::FIRST.incarnation };
                fence::close_if_forgotten(&seams.log, group).await?;
            }
        }
        Ok(())
    }
}

/// Fences the catalog's replica before it is opened, if it may not vote.
///
/// # Errors
/// If that cannot be stored.
pub(super) async fn fence_catalog(parts: &NodeParts, group: GroupId) -> Result<(), StateError> {
    // `catalog_recovery` has made sure of its id.
    let (record, log) = (Record::Created, log_of(parts, group));
    enforce(parts, group, voting::decide(Origin::Restart, record, log, Catalog::Unconfirmed)).await
}

/// Stores the fence that a verdict calls for, before the replica is opened.
///
/// # Errors
/// If that cannot be stored.
pub(super) async fn enforce(
    parts: &NodeParts,
    group: GroupId,
    verdict: Verdict,
) -> Result<(), StateError> {
    if verdict == Verdict::Vote || is_closed(parts, group) {
        return Ok(());
    }
    fence::close(&parts.seams.log, group).await
}

/// Whether the log notes that a group's replica here never takes part again.
pub(super) fn is_closed(parts: &NodeParts, group: GroupId) -> bool {
    fence::of(&*parts.seams.log, group).is_some_and(Fence::is_final)
}

fn record_of(parts: &NodeParts, group: GroupId, replica_id: ReplicaId) -> Record {
    match Card::read(&parts.seams.snapshots, group) {
        Err(_) => Record::Lost,
        Ok(Some(card)) if !card.allows(replica_id) => Record::Removed,
        Ok(Some(card)) if card.replica_id == replica_id.0 => {
            card.born_of.map_or(Record::Created, |_| Record::Split)
        }
        Ok(Some(_) | None) => Record::None,
    }
}

fn log_of(parts: &NodeParts, group: GroupId) -> Log {
    match parts.seams.log.group(group) {
        None if parts.seams.log.unknown_groups_may_be_lost() => Log::Lost,
        Some(_) if is_closed(parts, group) => Log::Lost,
        Some(log) if log.last.is_some() || log.lost.is_some() => Log::Entries,
        Some(_) | None => Log::Empty,
    }
}

fn has_step(catalog: &CatalogState, shard: ShardId, step: &Step) -> bool {
    catalog.operators.get(&shard).is_some_and(|record| record.operator.steps.contains(step))
}

/// The ids that were reserved for splits whose children the catalog has not heard of.
fn unreported_children(catalog: &CatalogState) -> Vec<ShardId> {
    let known = catalog.shards.keys().chain(catalog.removed_shards.iter());
    let known = BTreeSet::from_iter(known.map(|shard| shard.counter()));
    let reserved = (1..catalog.counters.next_shard).filter(|counter| !known.contains(counter));
    let epochs = 1..=catalog.cluster_epoch();
    reserved.flat_map(|counter| epochs.clone().map(move |it| ShardId::new(it, counter))).collect()
}
