//! Which replicas may be open at once, and when those that must wait are opened.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{KeyRange, ReplicaId, ShardDescriptor, ShardId};
use anchorhold_storage::{Batch, GroupId, StateError};

use super::full_disk::FullDisk;
use super::lifecycle::known_range;
use super::lost_files::{self, LostFiles};
use super::rebuild_progress::Rebuild;
use super::voting::{Origin, Verdict};
use super::{BrokenReplica, Host, split_replay};
use crate::format::damaged;
use crate::format::keys::{self, CATALOG_GROUP};
use crate::format::replica_record::{Birthplace, Card};
use crate::log::fence;
use crate::replica::Replica;
use crate::replica::stored_state::Standing;
use crate::state_machine::pending_splits::{self, Birth};
use crate::state_machine::snapshot::ROOM_PAUSE;
use crate::state_machine::stale_copy;

/// Why a replica without a snapshot is lost, and the remedy.
const NO_SNAPSHOT: &str = "its snapshot file is missing from `snapshots` in the data directory. If the \
    shard has a quorum without it, it is rebuilt. Otherwise stop the node and put back the folders \
    `snapshots` and `state`, or restore a backup";

/// A replica that has a file, when its node starts.
struct Found {
    group: GroupId,
    descriptor: ShardDescriptor,
    /// One past the index that its state or file stands at.
    applied_end: u64,
    /// Whether its state has to come from its file.
    is_rebuilt: bool,
    born_of: Option<Birthplace>,
}

impl Found {
    /// Whether it owns some of another one's keys from before that one had them.
    fn is_elder_of(&self, other: &Self) -> bool {
        self.group != other.group
            && self.descriptor.range.overlaps(&other.descriptor.range)
            && self.descriptor.epoch.version < other.descriptor.epoch.version
            && !other.descriptor.supersedes(&self.descriptor)
    }

    /// Whether it must wait for its parent: that one is set back behind its split, or has to wait itself.
    fn waits_for(&self, parent: &Self, parent_is_ready: bool) -> bool {
        // One that has yet to be seeded knows nothing of its children.
        let is_seeded = 0 < parent.applied_end;
        let is_behind = self.born_of.is_some_and(|place| parent.applied_end <= place.index);
        self.group != parent.group && is_seeded && (is_behind || !parent_is_ready)
    }
}

/// Which replicas may be opened: those for which nothing here stands before what they come from. Each is
/// looked at a few times, however many of them were born one of another.
fn ready(found: &[Found]) -> Vec<bool> {
    let mut ready = vec![true; found.len()];
    let mut in_key_order: Vec<usize> = (0..found.len()).collect();
    in_key_order.sort_by_key(|at| found[*at].descriptor.range.start);
    for (place, one) in in_key_order.iter().enumerate() {
        let range = found[*one].descriptor.range;
        let behind = in_key_order[place + 1..].iter();
        for other in behind.take_while(|at| range.contains(found[**at].descriptor.range.start)) {
            ready[*one] &= !found[*other].is_elder_of(&found[*one]);
            ready[*other] &= !found[*one].is_elder_of(&found[*other]);
        }
    }
    let mut children: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (at, one) in found.iter().enumerate() {
        if let Some(place) = one.born_of {
            children.entry(place.parent).or_default().push(at);
        }
    }
    // Whoever turns out to have to wait is looked at again as a parent.
    let mut parents: Vec<usize> = (0..found.len()).collect();
    while let Some(parent) = parents.pop() {
        for child in children.get(&found[parent].group.shard).into_iter().flatten() {
            if ready[*child] && found[*child].waits_for(&found[parent], ready[parent]) {
                ready[*child] = false;
                parents.push(*child);
            }
        }
    }
    ready
}

impl Host {
    /// Whether another replica on this node owns some of a shard's keys: one that is open, one that
    /// is being removed, or a newborn that is about to open.
    pub(crate) fn is_taken(&self, shard: &ShardDescriptor) -> bool {
        self.is_taken_by(shard, |_| true)
    }

    /// The same for a snapshot that is about to be taken in: not by what its shard supersedes, unless
    /// another replica here still needs that.
    pub(crate) fn is_taken_for_good(&self, shard: &ShardDescriptor) -> bool {
        // Asked afterwards: that looks at the same replicas, which are locked until then.
        let superseded = RefCell::new(Vec::new());
        let is_taken = self.is_taken_by(shard, |other| {
            let is_superseded = shard.supersedes(other);
            if is_superseded {
                superseded.borrow_mut().push(other.clone());
            }
            !is_superseded
        });
        is_taken
            || split_replay::supersedes_parent(self, shard)
            || superseded.into_inner().iter().any(|other| self.is_needed(other, Some(shard)))
    }

    pub(crate) fn is_taken_by(
        &self,
        shard: &ShardDescriptor,
        counts: impl Fn(&ShardDescriptor) -> bool,
    ) -> bool {
        if self.inner.clearing.lock().values().any(|gone| gone.overlaps(&shard.range)) {
            return true;
        }
        let takes = |other: &ShardDescriptor| {
            other.shard_id != shard.shard_id && other.range.overlaps(&shard.range) && counts(other)
        };
        let newborns = self.births().all();
        let takes_broken = |broken: &BrokenReplica| {
            let other = &broken.descriptor;
            let overlaps = other.range.overlaps(&shard.range) || broken.held.overlaps(&shard.range);
            other.shard_id != shard.shard_id && overlaps && counts(other)
        };
        if self.inner.broken.lock().values().any(takes_broken) {
            return true;
        }
        let replicas = self.inner.registry.replicas.read();
        replicas.values().any(|replica| takes(&replica.state().descriptor))
            || newborns.iter().any(|birth| {
                !replicas.contains_key(&birth.child.shard_id) && takes(&self.known_as(birth))
            })
    }

    /// What a newborn that is not open is by now: it may have split itself.
    pub(crate) fn known_as(&self, birth: &Birth) -> ShardDescriptor {
        let standing = Standing::read(self.parts(), pending_splits::group_of(&birth.child));
        let known = standing.ok().and_then(|found| found.descriptor().cloned());
        known.unwrap_or_else(|| birth.child.clone())
    }

    /// Takes a replica out of what is open, and stops it. Nothing else takes its keys before whoever
    /// asked for this says so ([`Self::end`], [`Self::bring_back`]). False if somebody else has taken
    /// it out before.
    pub(crate) async fn withdraw(&self, replica: &Arc<Replica>, why: &str) -> bool {
        let shard = replica.shard_id();
        {
            let _opening = self.inner.opening.lock().await;
            let mut replicas = self.inner.registry.replicas.write();
            if !replicas.get(&shard).is_some_and(|open| Arc::ptr_eq(open, replica)) {
                return false;
            }
            let range = replica.state().descriptor.range;
            self.inner.clearing.lock().insert(shard, range);
            replicas.remove(&shard);
        }
        tracing::info!(%shard, replica = %replica.replica_id(), "stopping a replica: {why}");
        replica.stop(why).await;
        true
    }

    /// A shard's keys are another's here.
    pub(crate) fn end(&self, shard: ShardId) {
        self.births().forget(shard);
        self.inner.clearing.lock().remove(&shard);
        self.parts().listener.removed(shard);
        self.births().announce();
    }

    /// A replica that was withdrawn is needed again.
    pub(crate) fn bring_back(&self, shard: &ShardDescriptor) {
        let is_withdrawn = self.inner.clearing.lock().remove(&shard.shard_id).is_some();
        if is_withdrawn && self.births().of(shard.shard_id).is_none() {
            self.inner.waiting.lock().insert(pending_splits::group_of(shard));
        }
        self.births().changed.notify_one();
    }

    /// The same, and it is opened before any other replica can take its keys. If they are not free yet, or
    /// after an error, it waits to be opened like any other.
    pub(super) async fn reopen(&self, shard: &ShardDescriptor) -> Result<(), StateError> {
        let _opening = self.inner.opening.lock().await;
        self.bring_back(shard);
        let group = pending_splits::group_of(shard);
        if self.is_waiting(group) && !self.is_taken(shard) {
            self.open_filed(group).await?;
            self.forget_waiting(group);
        }
        self.open_newborns().await
    }

    /// Held while it is decided what may be open.
    pub(crate) async fn opening(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.opening.lock().await
    }

    /// Whether a replica here was taken out of what is open, and its keys are not free yet.
    pub(crate) fn is_clearing(&self, shard: ShardId) -> bool {
        self.inner.clearing.lock().contains_key(&shard)
    }

    /// Replicas that have a file, and that cannot be opened yet.
    pub(crate) fn waiting_groups(&self) -> Vec<GroupId> {
        self.inner.waiting.lock().iter().copied().collect()
    }

    pub(crate) fn is_waiting(&self, group: GroupId) -> bool {
        self.inner.waiting.lock().contains(&group)
    }

    pub(crate) fn forget_waiting(&self, group: GroupId) {
        self.inner.waiting.lock().remove(&group);
    }

    /// Takes [`Self::forget_waiting`] back.
    pub(crate) fn wait_again(&self, group: GroupId) {
        self.inner.waiting.lock().insert(group);
        self.births().changed.notify_one();
    }

    pub(super) async fn open_known_replicas(&self) -> Result<(), StateError> {
        let parts = self.parts();
        let _opening = self.inner.opening.lock().await;
        let mut found = Vec::new();
        for group in [FullDisk(self).resume_removals()?, parts.seams.snapshots.groups()].concat() {
            if group == CATALOG_GROUP || stale_copy::is_group(group) {
                continue;
            }
            let card = self.known_card(group);
            if card.is_some_and(|card| card.is_gone) {
                if has_no_room(self.erase_gone(group).await)? {
                    self.erase_later(group)?;
                }
                continue;
            }
            if self.merges().is_ended(ShardId(group.shard)) {
                continue;
            }
            // Its file is there already: the node ended before it could note that.
            self.settle_if_filed(group)?;
            let standing = Standing::read(parts, group)?;
            match standing.descriptor() {
                Some(descriptor) => found.push(Found {
                    group,
                    descriptor: descriptor.clone(),
                    applied_end: standing.applied_end(),
                    is_rebuilt: !standing.is_stored_good,
                    born_of: card.and_then(|card| card.born_of),
                }),
                None => {
                    tracing::warn!(shard = group.shard, "skipping a snapshot without a descriptor")
                }
            }
        }
        // A parent that stands before its split comes before the children that it still contains.
        found.sort_by_key(|one| (one.descriptor.epoch.version, one.group));
        let ready = ready(&found);
        self.bury_newborns(&found, &ready).await?;
        let mut rebuild = Rebuild::begin(found.iter().filter(|one| one.is_rebuilt).count());
        let mut lacks_room = has_no_room(self.clear_what_was_given_away(&found).await)?;
        for (one, is_ready) in found.iter().zip(&ready) {
            let takers = found.iter().zip(&ready).filter(|(_, is_ready)| **is_ready);
            let mut takers = takers.map(|(other, _)| &other.descriptor);
            // A shard that another layout replaced has taken nothing in: its versions begin anew.
            let is_laid_out = |other: &ShardDescriptor| {
                let catalog = self.catalog().borrow().clone();
                catalog.removed_shards.contains(&other.shard_id)
                    && !catalog.merged_shards.contains_key(&other.shard_id)
            };
            if takers.any(|other| other.supersedes(&one.descriptor) && !is_laid_out(other)) {
                // What that one took in is in its file, and what is left of this one can go.
                tracing::info!(shard = one.group.shard, "skipping a replica that was merged");
                self.bury_if_room(one.group).await?;
            } else if one.is_rebuilt && lacks_room {
                self.inner.waiting.lock().insert(one.group);
            } else if *is_ready && !self.is_taken(&one.descriptor) {
                // One that has to load its file needs room, and each try takes seconds.
                if has_no_room(self.open_filed(one.group).await)? {
                    lacks_room = true;
                    self.inner.waiting.lock().insert(one.group);
                }
            } else {
                tracing::info!(shard = one.group.shard, "waits until its parent has split again");
                self.inner.waiting.lock().insert(one.group);
            }
            if one.is_rebuilt {
                rebuild.finished(one.descriptor.shard_id);
            }
        }
        self.births().changed.notify_one();
        Ok(())
    }

    /// Clears what replicas that come from their files held beyond what those say. Loading them would do it
    /// too, but by then whoever owns those keys now may be open.
    async fn clear_what_was_given_away(&self, found: &[Found]) -> Result<(), StateError> {
        for one in found.iter().filter(|one| one.is_rebuilt) {
            let mut held = known_range(self.parts(), one.group)?;
            if one.descriptor.range.contains_range(&held) {
                continue;
            }
            let mut good = found.iter().filter(|other| !other.is_rebuilt);
            if good.any(|other| other.descriptor.range.overlaps(&held)) {
                // Those rows are in use. Only the word that they are this one's goes.
                held = KeyRange::EMPTY;
            }
            self.clear_rows(one.descriptor.shard_id, held, None).await?;
        }
        Ok(())
    }

    /// Notes of replicas that are opened later what a damaged log may have forgotten of them: it is not
    /// known any more by then.
    pub(crate) async fn fence_those_that_wait(&self) -> Result<(), StateError> {
        let newborns = self.births().all();
        let newborns = newborns.iter().map(|birth| pending_splits::group_of(&birth.child));
        for group in self.waiting_groups().into_iter().chain(newborns) {
            fence::close_if_forgotten(&self.parts().seams.log, group).await?;
        }
        Ok(())
    }

    /// On a full disk it stays, and is removed with what else merges leave (`merge::clear_up`).
    async fn bury_if_room(&self, group: GroupId) -> Result<(), StateError> {
        has_no_room(self.bury(group).await).map(drop)
    }

    /// Ends newborns without a file that a replica here has taken in: the state was set back behind that.
    async fn bury_newborns(&self, found: &[Found], ready: &[bool]) -> Result<(), StateError> {
        for birth in self.births().all() {
            let child = self.known_as(&birth);
            let is_filed =
                found.iter().any(|one| one.group == pending_splits::group_of(&birth.child));
            let mut takers = found.iter().zip(ready).filter(|(_, is_ready)| **is_ready);
            if !is_filed && takers.any(|(other, _)| other.descriptor.supersedes(&child)) {
                tracing::info!(shard = %child.shard_id, "skipping a replica that was merged");
                self.bury_if_room(pending_splits::group_of(&birth.child)).await?;
            }
        }
        Ok(())
    }

    /// Removes what is left of a replica that is gone, its rows only if they are its own still.
    async fn erase_gone(&self, group: GroupId) -> Result<(), StateError> {
        self.erase(group, self.range_left(group)?, None).await
    }

    /// Has [`Self::open_free`] remove what is left of a replica as soon as there is room. Until then
    /// nobody gets its keys: their rows would go with it.
    fn erase_later(&self, group: GroupId) -> Result<(), StateError> {
        let range = self.range_left(group)?;
        self.inner.clearing.lock().insert(ShardId(group.shard), range);
        self.inner.waiting.lock().insert(group);
        Ok(())
    }

    /// The keys whose rows are still those of a replica that is gone.
    fn range_left(&self, group: GroupId) -> Result<KeyRange, StateError> {
        let shard = ShardId(group.shard);
        let state = &self.parts().seams.state;
        let has_rows = state.get(&keys::header(shard))?.is_some()
            || state.get(&keys::installing(shard))?.is_some();
        if has_rows { known_range(self.parts(), group) } else { Ok(KeyRange::EMPTY) }
    }

    /// A group's card, as far as it can be read.
    pub(super) fn known_card(&self, group: GroupId) -> Option<Card> {
        Card::read(&self.parts().seams.snapshots, group).unwrap_or_else(|error| {
            // What the snapshot file names is still known, and founds nothing.
            tracing::error!(shard = group.shard, %error, "a replica record is damaged");
            None
        })
    }

    fn settle_if_filed(&self, group: GroupId) -> Result<(), StateError> {
        let seams = &self.parts().seams;
        let latest = seams.snapshots.latest(group).map_err(damaged)?;
        match latest.filter(|file| file.header.position.is_some()) {
            Some(_) => self.births().settle(&*seams.state, ShardId(group.shard)),
            None => Ok(()),
        }
    }

    /// Opens a replica that has a snapshot file.
    async fn open_filed(&self, group: GroupId) -> Result<(), StateError> {
        let parts = self.parts();
        let card = self.known_card(group);
        let standing = Standing::read(parts, group)?;
        let replica_id = match card {
            Some(card) => Some(ReplicaId(card.replica_id)),
            None => standing.last_member(parts, group, self.identity().node_id),
        };
        let (Some(replica_id), Some(descriptor)) = (replica_id, standing.descriptor()) else {
            tracing::warn!(
                shard = group.shard,
                "skipping a snapshot: this node is not among its members"
            );
            return Ok(());
        };
        let unusable = parts.seams.offload.blocking(|| standing.unusable(&parts.seams.snapshots));
        if let Some(reason) = unusable? {
            return self.give_up_on(descriptor, replica_id, reason);
        }
        let verdict = LostFiles(self).decide(Origin::Restart, descriptor, replica_id, None);
        lost_files::enforce(parts, group, verdict).await?;
        let may_found = card.is_some_and(|card| card.may_found);
        self.open(group, replica_id, may_found).await
    }

    /// Notes that a replica here cannot be opened. The node serves all others; who places replicas
    /// hears of it, and has its shard replace it.
    fn give_up_on(
        &self,
        descriptor: &ShardDescriptor,
        replica_id: ReplicaId,
        reason: String,
    ) -> Result<(), StateError> {
        let (shard, group) = (descriptor.shard_id, pending_splits::group_of(descriptor));
        tracing::error!(%shard, replica = %replica_id, reason, "a lost replica must be replaced");
        let held = known_range(self.parts(), group)?;
        let broken = BrokenReplica { replica_id, descriptor: descriptor.clone(), reason, held };
        self.inner.waiting.lock().remove(&group);
        self.inner.broken.lock().insert(shard, broken);
        Ok(())
    }

    /// Gives up on a replica that has a log or rows, and no snapshot or anything else that could make it
    /// again. Somebody has removed its file, or it is a split's child that went down with its parent before
    /// it had one.
    pub(super) fn give_up_without_beginning(
        &self,
        descriptor: &ShardDescriptor,
        own: ReplicaId,
    ) -> Result<(), StateError> {
        let (shard, group) = (descriptor.shard_id, pending_splits::group_of(descriptor));
        let card = self.known_card(group);
        let may_come = self.replica(shard).is_some()
            || self.is_waiting(group)
            || self.births().is_awaited(shard)
            || self.births().of(shard).is_some()
            || self.waits_for_parent(group);
        // The catalog hears of a merge after the replicas have taken it.
        let has_ended = self.merges().is_ended(shard)
            || self.is_taken_by(descriptor, |other| other.supersedes(descriptor));
        let is_own = card.is_none_or(|card| !card.is_gone && card.replica_id == own.0);
        let is_known = self.inner.broken.lock().contains_key(&shard);
        if may_come || has_ended || !is_own || is_known {
            return Ok(());
        }
        let seams = &self.parts().seams;
        // Only at its first epoch can a shard be founded again, and replay its whole log.
        let has_remains = seams.state.get(&keys::header(shard))?.is_some()
            || !descriptor.epoch.is_founding() && seams.log.group(group).is_some()
            || lost_files::is_closed(self.parts(), group);
        let lacks_file = has_remains
            && !self.is_clearing(shard)
            && seams.snapshots.latest(group).map_err(damaged)?.is_none();
        if !lacks_file && !self.lacks_beginning(group)? {
            return Ok(());
        }
        self.give_up_on(descriptor, own, NO_SNAPSHOT.to_owned())
    }

    fn lacks_beginning(&self, group: GroupId) -> Result<bool, StateError> {
        let seams = &self.parts().seams;
        Ok(seams.log.group(group).is_some_and(|log| log.purged.is_some())
            && seams.snapshots.latest(group).map_err(damaged)?.is_none())
    }

    pub(crate) fn forget_broken(&self, shard: ShardId) {
        self.inner.broken.lock().remove(&shard);
    }

    /// Replicas that this node has and cannot open.
    pub fn broken_replicas(&self) -> Vec<BrokenReplica> {
        self.inner.broken.lock().values().cloned().collect()
    }

    /// Removes broken replicas of shards that are gone or have removed them, and forgets those whose
    /// keys have become the keys of another replica here.
    pub(super) async fn remove_broken(&self, catalog: &CatalogState) -> Result<(), StateError> {
        for BrokenReplica { replica_id, descriptor, .. } in self.broken_replicas() {
            let (shard, group) = (descriptor.shard_id, pending_splits::group_of(&descriptor));
            let is_left_out = catalog.shards.get(&shard).is_some_and(|now| {
                now.replica(replica_id).is_none()
                    && self.card_for(group, replica_id).is_left_out_by(group, now)
            });
            if self.replicas().iter().any(|one| one.state().descriptor.supersedes(&descriptor)) {
                self.forget_broken(shard);
                self.births().changed.notify_one();
                continue;
            }
            // What another shard takes in stays until that one has settled.
            let is_gone = catalog.removed_shards.contains(&shard)
                && !catalog.merged_shards.contains_key(&shard);
            if is_left_out || is_gone {
                let _opening = self.inner.opening.lock().await;
                if !self.inner.broken.lock().contains_key(&shard) {
                    continue; // Opened after all, or removed.
                }
                tracing::info!(%shard, replica = %replica_id, "removing a lost replica");
                if let Some(card) = self.known_card(group) {
                    card.write_gone(&self.parts().seams.snapshots, group)?;
                }
                match self.erase_gone(group).await {
                    // While it counts as broken, no map's file may go.
                    Err(StateError::NoSpace) if self.known_card(group).is_some() => {
                        self.erase_later(group)?;
                        self.forget_broken(shard);
                    }
                    erased => erased?,
                }
                // Somebody may have waited for its keys.
                self.births().changed.notify_one();
            }
        }
        Ok(())
    }

    /// Opens newborns, and replicas that had to wait for a part of their range.
    pub(crate) async fn open_forever(self) {
        loop {
            self.births().changed.notified().await;
            while let Err(error) = self.open_free().await {
                if !matches!(error, StateError::NoSpace) {
                    let reason = format!("a replica cannot be opened: {error}");
                    self.parts().seams.exit.exit(&reason);
                    return;
                }
                // Some may have made room for others.
                self.births().settled.notify_one();
                tokio::time::sleep(ROOM_PAUSE).await;
            }
            // The catalog may have named replicas that had to wait too.
            self.births().settled.notify_one();
        }
    }

    /// Removes and opens what it can. [`StateError::NoSpace`] if something is left that needs room: after
    /// the first of a kind no other is tried, because each try takes seconds.
    async fn open_free(&self) -> Result<(), StateError> {
        let mut opening = self.inner.opening.lock().await;
        let is_gone = |group: &GroupId| self.known_card(*group).is_some_and(|card| card.is_gone);
        let (gone, waiting): (Vec<GroupId>, Vec<GroupId>) =
            self.waiting_groups().into_iter().partition(is_gone);
        // What is removed makes room for the others.
        let erased = self.erase_all(gone).await;
        let mut lacks_room = has_no_room(erased)?;
        lacks_room |= has_no_room(self.open_newborns().await)?;
        let mut has_loaded = false;
        for group in waiting {
            if std::mem::take(&mut has_loaded) {
                // All loads together may take minutes. Splits and merges wait for only one of them.
                drop(opening);
                opening = self.inner.opening.lock().await;
                lacks_room |= has_no_room(self.open_newborns().await)?;
            }
            // Clearing up after a merge may have buried it meanwhile.
            if !self.is_waiting(group) || is_gone(&group) {
                continue;
            }
            let shard = ShardId(group.shard);
            let standing = Standing::read(self.parts(), group)?;
            let is_free = standing.descriptor().is_none_or(|descriptor| {
                !self.is_taken(descriptor) && !self.waits_for_parent(group)
            });
            if self.replica(shard).is_none() && is_free {
                if lacks_room && !standing.is_stored_good {
                    continue;
                }
                if has_no_room(self.open_filed(group).await)? {
                    lacks_room = true;
                    continue;
                }
                has_loaded = !standing.is_stored_good;
            }
            if self.replica(shard).is_some() || is_free {
                self.inner.waiting.lock().remove(&group);
            }
        }
        if lacks_room { Err(StateError::NoSpace) } else { Ok(()) }
    }

    async fn open_newborns(&self) -> Result<(), StateError> {
        for birth in self.births().all() {
            let is_open = self.replica(birth.child.shard_id).is_some();
            if !is_open && !self.is_taken(&self.known_as(&birth)) {
                self.open_newborn(&birth).await?;
            }
        }
        Ok(())
    }

    async fn erase_all(&self, gone: Vec<GroupId>) -> Result<(), StateError> {
        for group in gone {
            self.erase_gone(group).await?;
            self.inner.waiting.lock().remove(&group);
            self.inner.clearing.lock().remove(&ShardId(group.shard));
        }
        Ok(())
    }

    /// Whether a split's child must wait for its parent, which this node has and which stands before the
    /// split: what became of its keys until then may still be needed.
    fn waits_for_parent(&self, group: GroupId) -> bool {
        let Some(place) = self.known_card(group).and_then(|card| card.born_of) else {
            return false;
        };
        let parent = GroupId { shard: place.parent, ..group };
        match self.replica(ShardId(place.parent)) {
            Some(parent) => {
                parent.status().applied_index.is_none_or(|applied| applied < place.index)
            }
            None => {
                let is_newborn = self.births().of(ShardId(place.parent)).is_some();
                self.is_waiting(parent) || is_newborn || self.waits_for_parent(parent)
            }
        }
    }

    /// Opens what a split made: with its own log and file, if it had them before, else with those
    /// that it is born with.
    async fn open_newborn(&self, birth: &Birth) -> Result<(), StateError> {
        let parts = self.parts();
        let (shard, group) = (birth.child.shard_id, pending_splits::group_of(&birth.child));
        let Some(own) = birth.child.replica_on(self.identity().node_id) else {
            tracing::warn!(?shard, "this node is no member of a split's new shard");
            parts.listener.removed(shard);
            self.births().forget(shard);
            return Ok(());
        };
        let (id, place) = (own.replica_id, Some(birth.place));
        let verdict = LostFiles(self).decide(Origin::Split, &birth.child, id, place);
        let known = self.known_card(group);
        if let (Verdict::Refuse(_), Some(known)) = (verdict, known) {
            return self.drop_outdated(birth, known).await;
        }
        lost_files::enforce(parts, group, verdict).await?;
        // The log first: a child that has a record and no log has lost it.
        pending_splits::begin_log(&parts.seams.log, birth).await?;
        if known.is_none_or(|known| known.replica_id != id.0) {
            let card = Card { born_of: place, ..Card::of(id, &birth.child) };
            card.write(&parts.seams.snapshots, group)?;
        }
        self.settle_if_filed(group)?;
        let parent = self.replica(birth.parent);
        self.open(group, own.replica_id, false).await?;
        self.inner.waiting.lock().remove(&group);
        let Some(child) = self.replica(shard) else { return Ok(()) };
        child.begin_after_split(birth.vote());
        if let Some(parent) = parent.filter(|parent| parent.is_leader())
            && child.fence().is_none()
        {
            // The followers' children are born when they hear that the split is committed.
            tokio::spawn(async move { parent.tell_commit().await });
            tokio::spawn(child.campaign());
        }
        Ok(())
    }

    /// The shard has removed the replica that a split makes here again, after the engine was lost.
    /// If another one took its place, that goes on from its own file.
    async fn drop_outdated(&self, birth: &Birth, known: Card) -> Result<(), StateError> {
        let (shard, group) = (birth.child.shard_id, pending_splits::group_of(&birth.child));
        tracing::info!(%shard, "a split makes a replica again that is gone");
        self.parts().listener.removed(shard);
        if known.is_gone {
            // It may have split itself: not all that it was born with was its own to the end.
            self.erase_gone(group).await?;
        } else {
            let marks = vec![(keys::birth(shard), None), (keys::header(shard), None)];
            self.parts().seams.state.commit(Batch { rows: marks })?;
        }
        // Last: without room it is tried again.
        self.births().forget(shard);
        Ok(())
    }

    /// Whether a replica of a shard may begin here with nothing. Not while another replica owns a
    /// part of its range: that one is about to split, or to hear that it has. Not if the shard is
    /// here already and only waits, or cannot be opened. Not if it has a log: a split's child that went down with its
    /// parent before it had a file may have acknowledged things, and what they rest on is lost.
    pub(super) fn may_begin(&self, descriptor: &ShardDescriptor) -> Result<bool, StateError> {
        let (shard, group) = (descriptor.shard_id, pending_splits::group_of(descriptor));
        let seams = &self.parts().seams;
        if self.lacks_beginning(group)? {
            return Ok(false);
        }
        let is_known = self.replica(shard).is_some()
            || self.inner.broken.lock().contains_key(&shard)
            || seams.state.get(&keys::header(shard))?.is_some()
            || self.inner.waiting.lock().iter().any(|group| group.shard == shard.0);
        Ok(!is_known && !self.is_taken(descriptor))
    }
}

/// Whether something was left undone because the disk is full.
fn has_no_room(done: Result<(), StateError>) -> Result<bool, StateError> {
    match done {
        Err(StateError::NoSpace) => Ok(true),
        done => done.map(|()| false),
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{ClassId, Key, NodeId};

    use super::*;

    /// A shard that a split made of the one before it.
    fn found(shard: u64, keys: (u128, u128), version: u32) -> Found {
        let range = KeyRange { start: Key(keys.0), end: Some(Key(keys.1)) };
        let mut descriptor =
            ShardDescriptor::found(ShardId(shard), range, ClassId(1), &[NodeId(1)]);
        descriptor.epoch.version = version;
        let group = pending_splits::group_of(&descriptor);
        let born_of = shard.checked_sub(1).map(|parent| Birthplace { parent, index: 10 });
        Found { group, descriptor, applied_end: 100, is_rebuilt: false, born_of }
    }

    /// As a restored export leaves them: written in the order of the keys, split again and again.
    #[test]
    fn a_long_line_of_splits_is_judged_in_one_go() {
        let shard = |at: u32| found(at.into(), (at.into(), u128::from(at) + 1), at + 2);
        let mut line: Vec<Found> = (0..20_000).map(shard).collect();
        assert!(ready(&line).iter().all(|is_ready| *is_ready));
        line[1].applied_end = 10;
        let count = ready(&line).iter().filter(|is_ready| **is_ready).count();
        assert_eq!(count, 2, "all that come from the second one wait for it");
        line[1].applied_end = 0;
        assert!(ready(&line).iter().all(|is_ready| *is_ready), "it has yet to be seeded");
    }

    #[test]
    fn who_owned_some_of_its_keys_before_keeps_a_replica_waiting() {
        let whole = found(0, (0, 100), 1);
        let (child, grandchild) = (found(1, (50, 100), 2), found(2, (80, 100), 3));
        assert_eq!(ready(&[whole, child, grandchild]), [true, false, false]);
        // One that has taken another one in does not wait for that.
        assert_eq!(ready(&[found(0, (0, 100), 4), found(1, (50, 100), 2)]), [true, true]);
    }
}
