//! How replicas come to a node and leave it.
//!
//! Which replicas a node has is what its snapshot files say; a replica begins with a file without a
//! position, and is gone when its last file is. Its [`Card`] says which of its shard's replicas it
//! is and whether it may found. Two ways to begin: *founded*, as the catalog says at a shard's first
//! epoch, and *created*, empty, because the shard's leader or a voter asks for it; the latter takes part only
//! as it is told. One way to end: a later descriptor, of the catalog or of the shard's leader, does
//! not name it.
//!
//! Every step may be cut by a crash: the card is written first at both ends, a half-made replica is
//! made again, a half-removed one is removed at the next start.
//!
//! Not here: who decides where replicas live (`placement`), the shard's side (`membership`), whether a
//! replica may vote (`voting`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, ClassKind, Step};
use anchorhold_model::{Epoch, KeyRange, ReplicaId, ShardDescriptor, ShardId, ShardState};
use anchorhold_storage::snapshot::SnapshotHeader;
use anchorhold_storage::{Batch, DiskState, GroupId, LogStore, LogWrite, StateError, clear_range};
use futures::future::join_all;

use super::full_disk::FullDisk;
use super::lost_files::LostFiles;
use super::stale_copies::StaleCopies;
use super::voting::{Origin, Verdict};
use super::{Host, split_replay};
use crate::format::damaged;
use crate::format::header::{Header, membership_of};
use crate::format::keys;
use crate::format::replica_record::Card;
use crate::format::types::{Entry, EntryPayload, log_id};
use crate::format::wire::{self, WireStoredMembership};
use crate::log::write;
use crate::replica::stored_state::Standing;
use crate::replica::{NodeParts, Replica};
use crate::state_machine::pending_splits::group_of;
use crate::state_machine::snapshot::{ROOM_PAUSE, SnapshotContent};
use crate::state_machine::throttle::BulkTurn;

/// Wait before the preferred first leader founds a group: the others need to hear of it too.
const FOUND_PREFERRED_AFTER: Duration = Duration::from_millis(150);
/// Wait before any other voter founds it in its place.
const FOUND_OTHERS_AFTER: Duration = Duration::from_secs(5);
/// How long who was voted for may be silent before it counts as gone.
const LEADER_SILENT_AFTER: Duration = Duration::from_secs(1);
/// Replicas here without a leader beyond which no more are founded for a moment.
const UNLED_MAX: usize = 32;
/// How often that is looked at, and how often in all while shards of one catalog are founded.
const LEADERS_LOOK: Duration = Duration::from_millis(10);
const LEADERS_LOOKS: usize = 3_000;
/// Each takes a thread while it waits for a checkpoint.
const DESTROYED_AT_ONCE_MAX: usize = 16;

impl Host {
    pub(super) async fn open(
        &self,
        group: GroupId,
        replica_id: ReplicaId,
        may_found: bool,
    ) -> Result<(), StateError> {
        if may_found && has_only_voted(&*self.parts().seams.log, group) {
            begin_founded_log(self.parts(), group).await?;
        }
        let replica = Replica::open(self.parts(), group, replica_id).await?;
        self.forget_broken(ShardId(group.shard));
        self.inner.registry.replicas.write().insert(ShardId(group.shard), replica.clone());
        replica.request_check();
        replica.doubt_leader();
        if may_found {
            tokio::spawn(self.clone().found_if_nobody_did(replica));
        }
        Ok(())
    }

    /// Founds a group that has no members yet: its preferred first leader does so at once, any other
    /// voter if that one does not. Done at every start, because a crash may have come before it.
    async fn found_if_nobody_did(self, replica: Arc<Replica>) {
        let preferred = replica.state().descriptor.replicas.first().map(|first| first.replica_id);
        let is_preferred = preferred == Some(replica.replica_id());
        let after = if is_preferred { FOUND_PREFERRED_AFTER } else { FOUND_OTHERS_AFTER };
        tokio::time::sleep(after).await;
        if replica.fence().is_some() {
            return; // What it knows of the group is lost, not missing.
        }
        if !replica.raft().is_initialized().await.unwrap_or(true) {
            replica.found().await;
        }
        let lacks_entries = || has_only_voted(&*self.parts().seams.log, replica.group());
        while lacks_entries() && !replica.is_stopped() {
            tokio::time::sleep(LEADER_SILENT_AFTER).await;
            // A snapshot may take long to come and to be loaded, and a full disk takes no entries.
            let is_led = replica.has_leader_hint() || !replica.loads().is_multiple_of(2);
            if is_led || !lacks_entries() {
                continue;
            }
            // Whoever it voted for is gone, and openraft founds nothing where there was a vote.
            let _changing = self.inner.changing.lock().await;
            if self.withdraw(&replica, "it begins again with its group's first entry").await {
                self.bring_back(&replica.state().descriptor);
            }
            return;
        }
    }

    pub(crate) async fn reconcile_forever(self) {
        let mut catalog = self.catalog();
        loop {
            self.learn_addresses();
            let wanted = catalog.borrow_and_update().clone();
            if self.check_member(self.identity().node_id).is_err() {
                self.peers().belonging.note_leave();
            }
            match self.reconcile(&wanted).await {
                Ok(()) => {}
                // On a full disk what is gone stays until there is room for the word that it is.
                Err(StateError::NoSpace) => {
                    tokio::time::sleep(ROOM_PAUSE).await;
                    continue;
                }
                Err(error) => {
                    self.parts().seams.exit.exit(&format!("a replica cannot be kept: {error}"));
                    return;
                }
            }
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() {
                    return;
                },
                () = self.births().settled.notified() => {}
            }
        }
    }

    /// Removes replicas of shards that are gone and those that their shards have removed, founds
    /// those that should be here from the first moment.
    async fn reconcile(&self, catalog: &CatalogState) -> Result<(), StateError> {
        {
            let _changing = self.inner.changing.lock().await;
            self.remove_broken(catalog).await?;
            self.destroy_deleted(catalog).await?;
            for replica in self.replicas() {
                let shard_id = replica.shard_id();
                if catalog.removed_shards.contains(&shard_id) {
                    let is_merged = catalog.merged_shards.contains_key(&shard_id);
                    let is_needed = is_merged
                        && !is_replaced(catalog, &replica.state().descriptor)
                        && (self.is_to_be_taken_in(catalog, shard_id)
                            || self.is_needed(&replica.state().descriptor, None));
                    if !is_needed {
                        self.destroy(&replica, "its shard is gone").await?;
                    }
                } else if let Some(descriptor) = catalog.shards.get(&shard_id)
                    && descriptor.replica(replica.replica_id()).is_none()
                    && self.card_of(&replica).is_left_out_by(replica.group(), descriptor)
                {
                    // Also a frozen one: membership is fixed during a merge, so it has missed the thaw.
                    StaleCopies(self).keep_before_removal(&replica, descriptor).await;
                    self.destroy(&replica, "its shard has removed it").await?;
                }
            }
        }
        let mut looks_left = LEADERS_LOOKS;
        for descriptor in catalog.shards.values() {
            let here = descriptor.replica_on(self.identity().node_id);
            let Some(own) = here else { continue };
            let is_missing = || self.replica(descriptor.shard_id).is_none();
            if descriptor.epoch.is_founding() && is_missing() {
                // Thousands take a while: whoever else changes replicas does not wait for them all.
                self.wait_for_leaders(&mut looks_left).await;
                let _changing = self.inner.changing.lock().await;
                self.destroy_empty_superseded(descriptor).await?;
                let _opening = self.inner.opening.lock().await;
                let is_removed =
                    self.catalog().borrow().removed_shards.contains(&descriptor.shard_id);
                if !is_missing() || is_removed {
                    continue;
                }
                let verdict =
                    LostFiles(self).decide(Origin::Bootstrap, descriptor, own.replica_id, None);
                if verdict == Verdict::Vote && self.may_begin(descriptor)? {
                    self.begin(descriptor, own.replica_id, true).await?;
                } else {
                    self.give_up_without_beginning(descriptor, own.replica_id)?;
                }
            } else if is_missing() {
                let _changing = self.inner.changing.lock().await;
                let _opening = self.inner.opening.lock().await;
                self.give_up_without_beginning(descriptor, own.replica_id)?;
            }
        }
        Ok(())
    }

    /// Removes the empty replicas whose keys a failover has given to a new shard. The catalog may never have
    /// heard of theirs.
    async fn destroy_empty_superseded(&self, by: &ShardDescriptor) -> Result<(), StateError> {
        // Only the shard of a failover supersedes another one at its first version.
        if by.epoch.incarnation == Epoch::FIRST.incarnation {
            return Ok(());
        }
        for replica in self.replicas() {
            if !replica.has_begun() && by.supersedes(&replica.state().descriptor) {
                self.destroy(&replica, "a failover has replaced its shard").await?;
            }
        }
        Ok(())
    }

    /// Removes the replicas of deleted accounts side by side, so that they share their checkpoints.
    async fn destroy_deleted(&self, catalog: &CatalogState) -> Result<(), StateError> {
        let mut deleted = self.replicas();
        deleted.retain(|replica| {
            let shard = replica.shard_id();
            catalog.removed_shards.contains(&shard)
                && !catalog.merged_shards.contains_key(&shard)
                && !self.births().is_parent(shard)
        });
        for replicas in deleted.chunks(DESTROYED_AT_ONCE_MAX) {
            let destroyed = replicas.iter().map(|it| self.destroy(it, "its shard is gone"));
            // Each runs to its end: one that is dropped halfway would keep its keys.
            join_all(destroyed).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Whether a shard became part of one that has a replica here, which has yet to come so far: it
    /// needs this one's rows.
    fn is_to_be_taken_in(&self, catalog: &CatalogState, shard: ShardId) -> bool {
        let waiting = self.waiting_groups();
        let waiting = waiting.iter().map(|group| ShardId(group.shard));
        let here = self.replicas().into_iter().map(|replica| replica.shard_id()).chain(waiting);
        here.into_iter().any(|whole| catalog.is_part_of(shard, whole))
    }

    /// Waits until few of the replicas here know no leader: each of those campaigns, and more than the
    /// nodes can serve would never have one. Not for ever: there may be none to be had.
    async fn wait_for_leaders(&self, looks_left: &mut usize) {
        while 0 < *looks_left {
            let unled = self.replicas().into_iter().filter(|replica| replica.leader().is_none());
            if unled.count() <= UNLED_MAX {
                return;
            }
            *looks_left -= 1;
            tokio::time::sleep(LEADERS_LOOK).await;
        }
    }

    /// Makes an empty replica because the shard's leader asks for it, or a voter that needs its vote. Asking
    /// again changes nothing.
    ///
    /// # Errors
    /// Why there is none, for the caller.
    pub(crate) async fn create_replica(
        &self,
        descriptor: &ShardDescriptor,
        replica_id: ReplicaId,
    ) -> Result<(), String> {
        LostFiles(self).wait_for_catalog().await;
        let _changing = self.inner.changing.lock().await;
        self.remove_half_made(descriptor).await?;
        self.may_hold(descriptor)?;
        let group = group_of(descriptor);
        let other = self.replica(descriptor.shard_id);
        if other.as_ref().is_some_and(|it| it.group() == group && it.replica_id() == replica_id) {
            return Ok(());
        }
        let is_ordered = self.is_ordered(descriptor.shard_id, replica_id);
        let origin = LostFiles(self).origin_of_request(descriptor, replica_id, is_ordered);
        if let Verdict::Refuse(why) = LostFiles(self).decide(origin, descriptor, replica_id, None) {
            return Err(format!("{replica_id} is not created: {why}"));
        }
        if let Some(other) = other {
            // One that an operator left behind before it became a member.
            let is_left = other.group() == group
                && other.replica_id() < replica_id
                && !other.knows_itself_as_member()
                && descriptor.replica(other.replica_id()).is_none();
            if !is_left {
                return Err(format!("{} of the shard is on this node", other.replica_id()));
            }
            let destroyed = self.destroy(&other, "another one takes its place").await;
            destroyed.map_err(|error| error.to_string())?;
        }
        // The replica that waits may still need the merged sources that are given up below.
        if self.is_waiting(group) || self.births().of(descriptor.shard_id).is_some() {
            return Err("a replica of the shard waits on this node".to_owned());
        }
        // What the shard has taken in elsewhere is of no use here without a replica of it.
        self.may_give_up_for(descriptor)?;
        for ended in self.give_up(descriptor).await.0 {
            loop {
                match self.bury(group_of(&ended)).await {
                    Ok(()) => break,
                    // Where there is none for a card, there is none for a replica.
                    Err(StateError::NoSpace) => tokio::time::sleep(ROOM_PAUSE).await,
                    Err(error) => {
                        let reason = format!("what a merge has left cannot be removed: {error}");
                        self.parts().seams.exit.exit(&reason);
                        return Err(reason);
                    }
                }
            }
            self.end(ended.shard_id);
        }
        let _opening = self.inner.opening.lock().await;
        if origin == Origin::Learner && self.is_left_over(descriptor) {
            tracing::info!(shard = group.shard, "removing what is left of a replica");
            let erased = self.erase(group, descriptor.range, None).await;
            erased.map_err(|error| error.to_string())?;
        }
        match self.may_begin(descriptor) {
            Ok(true) => {}
            Ok(false) => return Err("a part of its keys is another's here, or it waits".to_owned()),
            Err(error) => return Err(error.to_string()),
        }
        self.begin(descriptor, replica_id, false).await.map_err(|error| error.to_string())
    }

    /// Removes replicas that operators left behind here before they became members, and whose shards
    /// have given keys away since that another one brings here. They hear of no split, and no change
    /// of members has left them out. What may have a vote, or has lost a part of its log, stays.
    ///
    /// A shard takes nobody in who began before its last split, so one that the catalog leaves out at
    /// a later version is no member. As long as an operator may just be making it one, it stays.
    async fn remove_half_made(&self, descriptor: &ShardDescriptor) -> Result<(), String> {
        let catalog = self.catalog().borrow().clone();
        let is_half_made = |replica: &Arc<Replica>| {
            let (replica_id, state) = (replica.replica_id(), replica.state());
            let own = &state.descriptor;
            let is_behind_and_unknown = catalog.shards.get(&own.shard_id).is_some_and(|known| {
                (own.epoch.incarnation, own.epoch.version)
                    < (known.epoch.incarnation, known.epoch.version)
                    && known.replica(replica_id).is_none()
            });
            own.shard_id != descriptor.shard_id
                && own.range.overlaps(&descriptor.range)
                && is_behind_and_unknown
                && !replica.knows_itself_as_member()
                && replica.fence().is_none()
                && !state.is_frozen()
                && !self.is_ordered(own.shard_id, replica_id)
        };
        let half_made: Vec<_> = self.replicas().into_iter().filter(is_half_made).collect();
        for replica in half_made {
            let destroyed = self.destroy(&replica, "it became no member before a split").await;
            destroyed.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Whether everything here that a shard supersedes can go.
    fn may_give_up_for(&self, by: &ShardDescriptor) -> Result<(), String> {
        if split_replay::supersedes_parent(self, by) {
            return Err("children of a merged shard have no snapshot files yet".to_owned());
        }
        let replicas = self.replicas();
        let mut superseded =
            replicas.iter().filter(|replica| by.supersedes(&replica.state().descriptor));
        let needed =
            superseded.find(|replica| self.is_needed(&replica.state().descriptor, Some(by)));
        match needed {
            Some(needed) => Err(format!("{} has yet to be taken in here", needed.shard_id())),
            None => Ok(()),
        }
    }

    /// Whether an operator that this node knows of adds a replica with this id here.
    fn is_ordered(&self, shard: ShardId, replica_id: ReplicaId) -> bool {
        let catalog = self.catalog().borrow().clone();
        catalog.operators.get(&shard).is_some_and(|record| {
            let own = Step::AddLearner(self.identity().node_id);
            let steps = record.operator.steps.iter().enumerate();
            steps
                .filter(|(_, step)| **step == own)
                .any(|(at, _)| record.replica_id(at) == replica_id)
        })
    }

    /// Whether there is something of a shard here that no replica can be opened of, and that none
    /// waits for. Its shard has removed it, or the leader would not ask for another.
    fn is_left_over(&self, descriptor: &ShardDescriptor) -> bool {
        let (shard, group) = (descriptor.shard_id, group_of(descriptor));
        let seams = &self.parts().seams;
        let is_known = self.replica(shard).is_some()
            || self.births().of(shard).is_some()
            || self.inner.waiting.lock().contains(&group)
            || self.is_taken(descriptor);
        let is_something = seams.log.group(group).is_some()
            || matches!(seams.state.get(&keys::header(shard)), Ok(Some(_)))
            || matches!(seams.snapshots.latest(group), Ok(Some(_)) | Err(_));
        !is_known && is_something
    }

    /// Whether this node may get a replica of a shard, whoever says so.
    fn may_hold(&self, descriptor: &ShardDescriptor) -> Result<(), String> {
        let catalog = self.catalog().borrow().clone();
        if catalog.removed_shards.contains(&descriptor.shard_id) {
            return Err("the shard is gone".to_owned());
        }
        let class = catalog.classes.get(&descriptor.class).map(|class| &class.kind);
        if let Some(ClassKind::Pinned { residency }) = class
            && !residency.contains(&self.inner.node.region)
        {
            return Err("this node is outside the residency set of the class".to_owned());
        }
        if self.fitness().report().disk != DiskState::Normal {
            return Err("the disk of this node has no room for more replicas".to_owned());
        }
        let overlaps = |replica: &Arc<Replica>| {
            let other = &replica.state().descriptor;
            other.shard_id != descriptor.shard_id
                && other.range.overlaps(&descriptor.range)
                && !descriptor.supersedes(other)
        };
        match self.replicas().into_iter().find(overlaps) {
            Some(other) => Err(format!("{} owns some of its keys here", other.shard_id())),
            None => Ok(()),
        }
    }

    /// Takes a replica away because a descriptor of its shard does not name it any more.
    ///
    /// # Errors
    /// Why it stays.
    pub(crate) async fn remove_replica(&self, descriptor: &ShardDescriptor) -> Result<(), String> {
        let _changing = self.inner.changing.lock().await;
        let group = group_of(descriptor);
        let Some(replica) = self.replica_of_group(group) else { return Ok(()) };
        if !self.card_of(&replica).is_left_out_by(group, descriptor) {
            return Err(format!("{} is not proven to be gone", replica.replica_id()));
        }
        if self.births().is_parent(replica.shard_id()) {
            return Err("children of its split have no snapshot files yet".to_owned());
        }
        if replica.state().is_frozen() {
            return Err("its keys are about to be another shard's".to_owned());
        }
        StaleCopies(self).keep_before_removal(&replica, descriptor).await;
        let destroyed = self.destroy(&replica, "its shard has removed it").await;
        destroyed.map_err(|error| error.to_string())
    }

    /// A replica's card; of one that was made without, or whose card is damaged, one that says that
    /// it is there from the beginning.
    fn card_of(&self, replica: &Replica) -> Card {
        self.card_for(replica.group(), replica.replica_id())
    }

    pub(super) fn card_for(&self, group: GroupId, replica_id: ReplicaId) -> Card {
        let known = Card::read(&self.parts().seams.snapshots, group);
        known.ok().flatten().unwrap_or(Card {
            replica_id: replica_id.0,
            made_at: Epoch::FIRST.conf_version,
            may_found: false,
            is_gone: false,
            born_of: None,
        })
    }

    /// Notes that a group's replica here is no more.
    pub(crate) fn mark_gone(&self, group: GroupId) -> Result<(), StateError> {
        let snapshots = &self.parts().seams.snapshots;
        match Card::read(snapshots, group) {
            Ok(Some(card)) => Card { is_gone: true, ..card }.write(snapshots, group),
            Ok(None) => Ok(()),
            Err(error) => {
                tracing::warn!(shard = group.shard, %error, "a merged replica's record is damaged");
                Ok(())
            }
        }
    }

    async fn begin(
        &self,
        descriptor: &ShardDescriptor,
        replica_id: ReplicaId,
        may_found: bool,
    ) -> Result<(), StateError> {
        let group = group_of(descriptor);
        let parts = self.parts();
        let source = if may_found { StaleCopies(self).source_of(descriptor)? } else { None };
        // A shard that begins with a stale copy has its members in its file.
        let may_found = may_found && source.is_none();
        let card = Card { may_found, ..Card::of(replica_id, descriptor) };
        parts.seams.offload.blocking(|| {
            // A transfer to an earlier replica may have ended after that one was removed.
            parts.seams.snapshots.remove_group(group).map_err(damaged)?;
            card.write(&parts.seams.snapshots, group)
        })?;
        if let Some(source) = source {
            StaleCopies(self).restore(&source, descriptor).await?;
        } else {
            let state = Some(ShardState::new(descriptor.clone()));
            parts.seams.offload.blocking(|| write_founding_file(parts, group, state))?;
        }
        match self.open(group, replica_id, may_found).await {
            // It has begun, and goes on from its file.
            Err(StateError::NoSpace) => {
                self.inner.waiting.lock().insert(group);
                self.births().changed.notify_one();
                Ok(())
            }
            opened => opened,
        }
    }

    /// Removes a replica for good.
    async fn destroy(&self, replica: &Arc<Replica>, why: &str) -> Result<(), StateError> {
        let (shard, group) = (replica.shard_id(), replica.group());
        if self.births().is_parent(shard) {
            tracing::info!(%shard, "stays until the children of its split have snapshot files");
            return Ok(());
        }
        tracing::info!(%shard, replica = %replica.replica_id(), "removing a replica: {why}");
        let range = replica.state().descriptor.range;
        {
            let _opening = self.inner.opening.lock().await;
            let mut replicas = self.inner.registry.replicas.write();
            if !replicas.get(&shard).is_some_and(|open| Arc::ptr_eq(open, replica)) {
                // A merge has it.
                return Ok(());
            }
            self.inner.clearing.lock().insert(shard, range);
            replicas.remove(&shard);
        }
        let (card, seams) = (self.card_of(replica), &self.parts().seams);
        if let Err(error) = seams.offload.blocking(|| card.write_gone(&seams.snapshots, group)) {
            // Without a card to overwrite, it stays on a full disk until there is room.
            let _opening = self.inner.opening.lock().await;
            self.inner.registry.replicas.write().insert(shard, Arc::clone(replica));
            self.inner.clearing.lock().remove(&shard);
            return Err(error);
        }
        self.births().forget(shard);
        replica.stop(why).await;
        self.parts().listener.removed(shard);
        // What it was applying until then may have split it: a part of its keys is its child's now. That
        // is durable before the log goes, which could tell of it again.
        let left = replica.state().descriptor.range;
        let kept = if left == range {
            Ok(())
        } else {
            self.inner.clearing.lock().insert(shard, left);
            self.make_durable().await
        };
        let has_room = self.fitness().report().disk == DiskState::Normal;
        let erased = match kept {
            Ok(()) => {
                self.erase(group, left, has_room.then(|| self.parts().bulk.out_of_turn())).await
            }
            failed => failed,
        };
        match erased {
            Ok(()) => drop(self.inner.clearing.lock().remove(&shard)),
            // `open_free` does it as soon as there is room.
            Err(StateError::NoSpace) => drop(self.inner.waiting.lock().insert(group)),
            Err(error) => return Err(error),
        }
        self.births().changed.notify_one();
        Ok(())
    }

    /// Has everything that was committed to the state written to the disk.
    async fn make_durable(&self) -> Result<(), StateError> {
        let state = self.parts().seams.state.clone();
        let (done, kept) = tokio::sync::oneshot::channel();
        let work = Box::new(move || drop(done.send(state.checkpoint())));
        self.parts().seams.offload.spawn(work).await;
        kept.await.map_err(damaged)?
    }

    /// Removes what is left of a replica. Its file goes last: until then a restart does this again. For a
    /// full disk, see `full_disk`.
    pub(super) async fn erase(
        &self,
        group: GroupId,
        range: KeyRange,
        turn: Option<BulkTurn>,
    ) -> Result<(), StateError> {
        let seams = &self.parts().seams;
        // Of a newborn the rows register it. Of one whose card says that it is gone nothing is needed,
        // and on a full disk the log has the room that the rest needs.
        let is_newborn = seams.snapshots.latest(group).map_err(damaged)?.is_none();
        let is_gone = self.known_card(group).is_some_and(|card| card.is_gone);
        if is_newborn || is_gone {
            write::write(&seams.log, LogWrite::Drop { group }).await?;
        }
        if is_gone {
            FullDisk(self).release_files(group, range)?;
        }
        self.clear_rows(ShardId(group.shard), range, turn).await?;
        if seams.log.group(group).is_some() {
            write::write(&seams.log, LogWrite::Drop { group }).await?;
        }
        seams.offload.blocking(|| seams.snapshots.remove_group(group)).map_err(damaged)?;
        self.forget_broken(ShardId(group.shard));
        Ok(())
    }

    /// Removes a replica's rows, off the async threads: a large range takes seconds. The mark of an
    /// unfinished load is durable first, so that whatever a crash leaves of the range is garbage. In a `turn` it rests
    /// between two pieces.
    pub(super) async fn clear_rows(
        &self,
        shard: ShardId,
        range: KeyRange,
        mut turn: Option<BulkTurn>,
    ) -> Result<(), StateError> {
        let (state, maps) = (self.parts().seams.state.clone(), self.parts().maps.clone());
        let (done, cleared) = tokio::sync::oneshot::channel();
        let mut clear = move || {
            let mut rows = 0;
            if !range.is_empty() {
                state.commit(Batch { rows: vec![(keys::installing(shard), Some(vec![1]))] })?;
                state.checkpoint()?;
                maps.keep_files(shard, range, KeyRange::EMPTY)?;
                let (start, end) = keys::records(range);
                // Nobody waits for this, so it does not make others wait.
                rows = clear_range(&*state, &start[..]..&end[..], &mut || {
                    state.settle()?;
                    turn.iter_mut().for_each(BulkTurn::rest);
                    Ok(())
                })?;
            }
            let own = [keys::header(shard), keys::installing(shard), keys::birth(shard)];
            let marks = own.into_iter().map(|key| (key, None)).collect();
            state.commit(Batch { rows: marks })?;
            state.checkpoint()?;
            maps.dropped.note_cleared(shard);
            Ok(rows)
        };
        let work = Box::new(move || drop(done.send(clear())));
        self.parts().seams.offload.spawn(work).await;
        let rows = cleared.await.map_err(damaged)??;
        tracing::info!(?shard, rows, "rows that no replica here owns any more are removed");
        Ok(())
    }
}

/// Whether a failover or a recovery has created an empty shard over some of a shard's keys. No merge
/// takes its rows in then, and they are in the new shard's way.
fn is_replaced(catalog: &CatalogState, shard: &ShardDescriptor) -> bool {
    catalog.shards_overlapping(shard.range).any(|new| {
        new.epoch.version == Epoch::FIRST.version
            && shard.epoch.incarnation < new.epoch.incarnation
            && u32::from(new.shard_id.cluster_epoch()) == new.epoch.incarnation
    })
}

/// The keys that a replica which is not open owned last: as its rows say, else its file.
pub(super) fn known_range(parts: &NodeParts, group: GroupId) -> Result<KeyRange, StateError> {
    let stored = parts.seams.state.get(&keys::header(ShardId(group.shard)))?;
    let stored = stored.and_then(|row| wire::decode_stored::<Header>("a header row", &row).ok());
    if let Some(shard) = stored.and_then(|header| header.shard) {
        return Ok(shard.descriptor.range);
    }
    let file = parts.seams.snapshots.latest(group).map_err(damaged)?;
    let shard = file.and_then(|file| {
        wire::decode_stored::<SnapshotContent>("a snapshot's header", &file.header.meta).ok()?.shard
    });
    Ok(shard.map_or(KeyRange::EMPTY, |shard| shard.descriptor.range))
}

/// Whether a group's log holds a vote and nothing else: who was voted for has yet to send the first entry.
fn has_only_voted(log: &dyn LogStore, group: GroupId) -> bool {
    log.group(group)
        .is_some_and(|log| log.hard_state.is_some() && log.last.is_none() && log.lost.is_none())
}

/// Writes the first entry of a founded group, which is the same at all its voters. Each that has it can
/// lead the group, whoever else is gone.
async fn begin_founded_log(parts: &NodeParts, group: GroupId) -> Result<(), StateError> {
    let standing = Standing::read(parts, group)?;
    let Some(descriptor) = standing.descriptor().filter(|_| standing.applied_end() == 0) else {
        return Ok(());
    };
    let members = membership_of(descriptor).into_membership().map_err(damaged)?;
    let entry = Entry { log_id: log_id(0, 0), payload: EntryPayload::Membership(members) };
    let write = LogWrite::Append { group, entries: vec![wire::log_entry(&entry)] };
    match write::write(&parts.seams.log, write).await {
        // Its vote counts without it, and may be needed.
        Err(StateError::NoSpace) => Ok(()),
        written => written,
    }
}

/// Writes the file that makes a group exist on this node.
pub(super) fn write_founding_file(
    parts: &NodeParts,
    group: GroupId,
    shard: Option<ShardState>,
) -> Result<(), StateError> {
    let content = SnapshotContent { membership: WireStoredMembership::default(), shard };
    let header = SnapshotHeader {
        format: wire::FORMAT_VERSION,
        group,
        position: None,
        meta: wire::encode_stored(&content),
    };
    let written = parts.seams.snapshots.create(header).and_then(|writer| writer.finish());
    written.map(drop).map_err(crate::format::replica_record::no_space_or_damaged)
}
