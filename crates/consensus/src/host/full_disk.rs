//! Frees the space of a removed replica without a write that needs any.
//!
//! A removal normally clears the replica's rows, and deletes its snapshot files last. Clearing needs a
//! checkpoint, which a full disk may refuse for ever. So there the order is turned around:
//!
//! 1. The replica's record is overwritten in place, and says that it is gone (`format::replica_record`).
//! 2. Its log is dropped, for which the log keeps a reserve.
//! 3. Its snapshot files are deleted. From then on a start finds it by its header row.
//! 4. A collection removes the map files that only its rows name (`state_machine::dropped_maps`).
//! 5. Its rows are cleared once there is room. Until then no other replica gets its keys.
//!
//! Not here: which replica goes (`server::scheduler::full_disks`), the other steps of a removal
//! (`lifecycle`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use anchorhold_model::{KeyRange, ShardId};
use anchorhold_storage::{GroupId, StateError};

use super::Host;
use crate::format::header::Header;
use crate::format::keys::{self, Place};
use crate::format::{damaged, wire};
use crate::state_machine::pending_splits::group_of;
use crate::state_machine::stale_copy;

/// The ways to free space on a node whose disk is full.
#[derive(Clone, Copy)]
pub struct FullDisk<'a>(pub &'a Host);

impl FullDisk<'_> {
    /// The bytes that the removal of each replica would free: its rows, and the map files that nothing else
    /// here needs. They are all 0 while space is still returning, as after a removal, and while no file
    /// may go. Empty unless the disk is full.
    pub fn freeable_bytes(self) -> BTreeMap<ShardId, u64> {
        let (host, maps) = (self.0, &self.0.parts().maps);
        if !self.applies() {
            return BTreeMap::new();
        }
        let (replicas, removals) = (host.replicas(), maps.dropped.removals());
        let exclusive = maps.exclusive.lock();
        let exclusive = exclusive.as_ref().filter(|found| found.removals == removals);
        let replicas = replicas.iter().map(|replica| {
            let shard = replica.shard_id();
            let stays = host.births().is_parent(shard) || replica.state().is_frozen();
            let map_bytes = exclusive.and_then(|found| found.bytes.get(&shard)).filter(|_| !stays);
            (shard, map_bytes.map_or(0, |map_bytes| map_bytes + replica.row_bytes()))
        });
        replicas.collect()
    }

    /// Whether this node's disk is full.
    pub(crate) fn applies(self) -> bool {
        self.0.fitness().is_disk_full()
    }

    /// Steps 3 and 4, if the disk is full. The replica's record says that it is gone, and its log is dropped.
    pub(super) fn release_files(self, group: GroupId, range: KeyRange) -> Result<(), StateError> {
        let (shard, seams) = (ShardId(group.shard), &self.0.parts().seams);
        if self.applies() && seams.state.get(&keys::header(shard))?.is_some() {
            seams.offload.blocking(|| seams.snapshots.remove_group(group)).map_err(damaged)?;
            self.release_maps(shard, range);
        }
        Ok(())
    }

    fn release_maps(self, shard: ShardId, range: KeyRange) {
        let maps = &self.0.parts().maps;
        maps.dropped.note_removed(shard, range);
        maps.has_changed.store(true, Ordering::SeqCst);
    }

    /// Finds the replicas that an earlier process left between steps 3 and 5, and repeats step 4.
    pub(super) fn resume_removals(self) -> Result<Vec<GroupId>, StateError> {
        let (host, seams) = (self.0, &self.0.parts().seams);
        let filed = seams.snapshots.groups().into_iter().filter(|it| !stale_copy::is_group(*it));
        let filed = BTreeSet::from_iter(filed.map(|group| group.shard));
        let (mut shards, (start, end)) = (Vec::new(), keys::replicas());
        seams.state.skim(&start[..]..&end[..], &mut |key, _| {
            if let Some(Place::Header(shard)) = keys::place(key) {
                shards.push(shard);
            }
            ControlFlow::Continue(())
        })?;
        // Splits and merges clear up after themselves.
        let is_unfiled = |shard: ShardId| {
            !filed.contains(&shard.0)
                && host.births().of(shard).is_none()
                && !host.merges().is_ended(shard)
        };
        if !shards.iter().any(|shard| is_unfiled(*shard)) {
            return Ok(Vec::new());
        }
        let mut stored = Vec::new();
        for shard in shards {
            let row = seams.state.get(&keys::header(shard))?.unwrap_or_default();
            let header = wire::decode_stored::<Header>("a header row", &row).ok();
            stored.extend(header.and_then(|header| header.shard).map(|shard| shard.descriptor));
        }
        let mut gone = Vec::new();
        for own in stored.iter().filter(|it| is_unfiled(it.shard_id)) {
            let is_taken = stored
                .iter()
                .any(|it| it.shard_id != own.shard_id && it.range.overlaps(&own.range));
            if !is_taken && host.known_card(group_of(own)).is_some_and(|card| card.is_gone) {
                self.release_maps(own.shard_id, own.range);
                gone.push(group_of(own));
            }
        }
        Ok(gone)
    }
}
