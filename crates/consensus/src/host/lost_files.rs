//! Finds out what a node may have forgotten of its replicas, and keeps those from voting.
//!
//! A node that has lost files cannot tell a replica that it never had from one that has left no trace.
//! The catalog can, once its quorum has confirmed it. So after a start no empty replica is created
//! until [`run`] has done that, and has fenced the replicas that the catalog names and a lost log lacks.
//!
//! Not here: the rule (`voting`), and the catalog's own replica id (`catalog_recovery`).

use std::time::Duration;

use anchorhold_model::{ReplicaId, ShardDescriptor};
use anchorhold_storage::{GroupId, StateError};

use super::voting::{self, Catalog, Log, Origin, Record, Verdict};
use super::{Host, catalog_recovery};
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
        let mut log = log_of(parts, group);
        // The catalog may not have heard of all replicas that an earlier log held.
        if (origin, log) == (Origin::Request, Log::Empty) && self.has_ever_lost_log() {
            log = Log::Lost;
        }
        voting::decide(origin, record, log, self.catalog_on(shard, replica_id))
    }

    /// Why a peer asks for a replica. `is_ordered` if a running operator adds it.
    pub(super) fn origin_of_request(
        self,
        shard: &ShardDescriptor,
        replica_id: ReplicaId,
        is_ordered: bool,
    ) -> Origin {
        let catalog = self.0.catalog().borrow().clone();
        let mut known = catalog.shards.get(&shard.shard_id).into_iter().chain([shard]);
        // An operator goes on for a while after its replica has become a voter.
        if is_ordered && !known.any(|it| is_voter(it, replica_id)) {
            return Origin::Learner;
        }
        // A split's child has its parent's replica ids.
        let has_parent = self.0.replicas().iter().any(|other| {
            other.replica_id() == replica_id
                && other.state().descriptor.range.start.account() == shard.range.start.account()
                && other.fence().is_none()
        });
        if has_parent { Origin::MissedSplit } else { Origin::Request }
    }

    /// A lost log costs a node its catalog replica, whose id counts the replacements.
    fn has_ever_lost_log(self) -> bool {
        let catalog = self.0.catalog_replica();
        !catalog_recovery::may_found(&catalog) || catalog.fence().is_some_and(Fence::is_final)
    }

    fn catalog_on(self, shard: &ShardDescriptor, replica_id: ReplicaId) -> Catalog {
        let catalog = self.0.catalog().borrow().clone();
        let members_at = |it: &ShardDescriptor| (it.epoch.incarnation, it.epoch.conf_version);
        let is_removed = catalog.shards.get(&shard.shard_id).is_some_and(|known| {
            // An operator removes a replica only after the catalog has heard of its demotion.
            let is_demoted = is_voter(shard, replica_id) && !is_voter(known, replica_id);
            members_at(shard) < members_at(known)
                && (is_demoted || known.replica(replica_id).is_none())
        });
        if is_removed {
            Catalog::Removed
        } else if *self.0.inner.is_catalog_confirmed.borrow() {
            Catalog::Current
        } else {
            Catalog::Unconfirmed
        }
    }

    /// Writes the missing records of the replicas that the catalog names here, if they are open or the log
    /// is lost. Fences those that a lost log lacks.
    async fn note_losses(self) -> Result<(), StateError> {
        let (host, seams) = (self.0, &self.0.parts().seams);
        let _changing = host.inner.changing.lock().await;
        let _opening = host.opening().await;
        let catalog = host.catalog().borrow().clone();
        for shard in catalog.shards.values() {
            let Some(own) = shard.replica_on(host.identity().node_id) else { continue };
            let (group, id) = (group_of(shard), own.replica_id);
            let is_open = host.replica(shard.shard_id).is_some_and(|it| it.replica_id() == id);
            fence::close_if_forgotten(&seams.log, group).await?;
            if (is_open || seams.log.unknown_groups_may_be_lost())
                && matches!(record_of(host.parts(), group, id), Record::None | Record::Lost)
            {
                seams.offload.blocking(|| Card::of(id, shard).write(&seams.snapshots, group))?;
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

fn is_voter(shard: &ShardDescriptor, replica_id: ReplicaId) -> bool {
    shard.voters().any(|voter| voter.replica_id == replica_id)
}
