//! Key ranges whose rows are left out of a copy of the state, for want of room.
//!
//! Their replicas serve from the old store while the copy is made, and may split, merge or move meanwhile.
//! Then the replicas that own the keys by now stop, and get the mark of an unfinished load. When the old
//! store is gone they load their snapshot files and replay their logs, as after a crash.
//!
//! Invariant: rows are given up only while the replica that owns their keys is stopped, marked, and has a
//! verified file and an intact log from there on.
//!
//! Not here: which shards keep a quorum without this node (`server::maintenance::purge_quorum`).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anchorhold_model::{KeyRange, ShardDescriptor, ShardId};
use anchorhold_storage::{Batch, GroupId};

use super::Host;
use crate::format::{keys, wire};
use crate::replica::Replica;
use crate::seams::BoxFuture;
use crate::state_machine::snapshot::SnapshotContent;

/// See the module.
pub struct Reload {
    host: Host,
    /// In order, and none touches the next.
    ranges: Vec<KeyRange>,
    bytes: u64,
    /// Groups whose file was read and found intact. A later file was verified when it was written.
    verified: BTreeSet<GroupId>,
    /// The owners that could be stopped at the last review, each with its shard as it was then.
    ready: Vec<(Arc<Replica>, ShardDescriptor)>,
}

impl Reload {
    /// Chooses the ranges of replicas that may stop, until their bytes are enough, or half of all.
    /// Followers come first, and shards that are splitting or merging last.
    pub fn choose(
        host: &Host,
        may_stop: &dyn Fn(ShardId) -> bool,
        is_enough: &dyn Fn(u64) -> bool,
    ) -> Self {
        let mut all = host.replicas();
        let sizes = all.iter().map(|replica| replica.row_bytes());
        // A split or a merge during the copy writes new snapshot files beside the old ones.
        let (half, reserve) = (sizes.clone().sum::<u64>() / 2, 2 * sizes.max().unwrap_or(0));
        all.retain(|it| !is_enough(0) && 0 < it.row_bytes() && may_stop(it.shard_id()));
        all.sort_by_cached_key(|it| {
            let state = it.state();
            let is_changing = !can_reload(host, it, &state.descriptor);
            (is_changing, it.is_leader(), std::cmp::Reverse(it.row_bytes()))
        });
        let (mut ranges, mut bytes) = (Vec::new(), 0_u64);
        for replica in all {
            if is_enough(bytes.saturating_sub(reserve)) || half < bytes {
                break;
            }
            let state = replica.state();
            bytes += replica.row_bytes();
            ranges.push(state.descriptor.range);
        }
        let (verified, ready) = (BTreeSet::new(), Vec::new());
        Self { host: host.clone(), ranges: union(ranges), bytes, verified, ready }
    }

    /// Bytes of the rows when they were chosen.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Their keys in the state store, in order.
    pub fn ranges(&self) -> Vec<Range<Vec<u8>>> {
        let ranges = self.ranges.iter().map(|range| keys::records(*range));
        ranges.map(|(start, end)| start..end).collect()
    }

    /// Whether some replicas that were stopped have yet to be opened again.
    pub fn is_loading(&self) -> bool {
        self.ready.iter().any(|(replica, _)| self.host.is_waiting(replica.group()))
    }

    /// Reads the owners' snapshot files that are not verified yet, and has damaged ones written anew.
    pub fn verify_files(&mut self) {
        let seams = &self.host.parts().seams;
        for replica in self.owners() {
            let group = replica.group();
            if self.verified.contains(&group) {
                continue;
            }
            let verified = seams.offload.blocking(|| {
                let file = seams.snapshots.latest(group).ok().flatten()?;
                Some(seams.snapshots.verify(&file.path))
            });
            match verified {
                Some(Ok(_)) => self.verified.extend([group]),
                Some(Err(error)) if error.is_damage() => {
                    self.host.births().ask_for_file(replica.shard_id());
                }
                Some(Err(_)) | None => {}
            }
        }
    }

    /// Finds the owners that can be stopped now. Returns `None` if they own all keys that are left out,
    /// and otherwise the bytes of the other owners, or those of the largest shard if these are not open.
    pub fn review(&mut self, may_stop: &BTreeSet<ShardId>) -> Option<u64> {
        let owners = self.owners();
        let (open, mut other_bytes) = (owners.len(), 0);
        self.ready.clear();
        for replica in owners {
            let state = replica.state();
            if may_stop.contains(&replica.shard_id())
                && self.verified.contains(&replica.group())
                && can_reload(&self.host, &replica, &state.descriptor)
            {
                self.ready.push((replica, state.descriptor.clone()));
            } else {
                other_bytes += replica.row_bytes();
            }
        }
        if self.ready.len() == open {
            other_bytes = self.host.replicas().iter().map(|it| it.row_bytes()).max().unwrap_or(0);
        }
        (self.ready_ranges() != self.ranges).then_some(other_bytes)
    }

    /// Leaves out only the keys of the owners that the last review found. The rest must be copied.
    pub fn narrow(&mut self) {
        self.ranges = self.ready_ranges();
    }

    /// Transfers the leaderships of the owners that the last review found.
    pub fn transfer_leaders(&self) -> BoxFuture<'_, ()> {
        let replicas: Vec<_> = self.ready.iter().map(|(it, _)| Arc::clone(it)).collect();
        Box::pin(async move { self.host.hand_all_over(&replicas).await })
    }

    /// Stops and marks the owners that the last review found, awaits `switch`, and opens them again. `switch`
    /// must not end before the store that stays is in use. Returns false, without polling `switch`, if one
    /// of them has changed since, or they do not own all keys.
    pub fn stop_during<'a>(&'a self, switch: BoxFuture<'a, ()>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let (host, seams) = (&self.host, &self.host.parts().seams);
            let replicas: Vec<_> = self.ready.iter().map(|(it, _)| Arc::clone(it)).collect();
            let are_ready = || self.ready.iter().all(|(it, shard)| can_reload(host, it, shard));
            let _changing = host.inner.changing.lock().await;
            if self.ready_ranges() != self.ranges || !are_ready() {
                return false;
            }
            let mut stopped = Vec::new();
            for replica in &replicas {
                if host.withdraw(replica, "a purge needs its room, and loads it again").await {
                    stopped.push(replica);
                }
            }
            let marks = replicas.iter().map(|it| (keys::installing(it.shard_id()), Some(vec![1])));
            let is_released = stopped.len() == replicas.len()
                && are_ready()
                && seams
                    .offload
                    .blocking(|| seams.state.commit(Batch { rows: marks.collect() }))
                    .is_ok();
            for replica in &stopped {
                // A read that has begun must not take missing rows for deleted ones.
                replica.shared().loads.fetch_add(2, std::sync::atomic::Ordering::SeqCst);
            }
            if is_released {
                switch.await;
            }
            stopped.iter().for_each(|replica| host.bring_back(&replica.state().descriptor));
            is_released
        })
    }

    /// The open replicas that own some of the keys.
    fn owners(&self) -> Vec<Arc<Replica>> {
        let mut owners = self.host.replicas();
        owners.retain(|replica| {
            let owned = replica.state().descriptor.range;
            self.ranges.iter().any(|range| range.overlaps(&owned))
        });
        owners
    }

    /// The keys that are left out and have an owner that is ready.
    fn ready_ranges(&self) -> Vec<KeyRange> {
        let mut parts = Vec::new();
        for (_, shard) in &self.ready {
            let overlapping = self.ranges.iter().filter(|range| range.overlaps(&shard.range));
            parts.extend(overlapping.map(|range| range.intersect(&shard.range)));
        }
        union(parts)
    }
}

/// Whether a replica still owns the keys of `shard`, its file and log give its rows back without a
/// split or a merge, and its members are the same and none of the voters is silent.
fn can_reload(host: &Host, replica: &Replica, shard: &ShardDescriptor) -> bool {
    let (seams, id) = (&host.parts().seams, shard.shard_id);
    let is_same = |other: &ShardDescriptor| {
        other.range == shard.range && other.epoch.version == shard.epoch.version
    };
    let (state, log) = (replica.state(), seams.log.group(replica.group()).unwrap_or_default());
    let file = seams.offload.blocking(|| seams.snapshots.latest(replica.group())).ok().flatten();
    let has_file = file.is_some_and(|file| {
        let content =
            wire::decode_stored::<SnapshotContent>("a snapshot's header", &file.header.meta);
        log.purged.map(|at| at.index) <= file.header.position.map(|at| at.index)
            && content.is_ok_and(|it| it.shard.is_some_and(|filed| is_same(&filed.descriptor)))
    });
    has_file
        && state.descriptor == *shard
        && state.merging.is_none()
        && replica.loads().is_multiple_of(2)
        && log.lost.is_none()
        && !seams.log.damaged_groups().contains(&replica.group())
        && host.births().of(id).is_none()
        && !host.births().is_parent(id)
        && !host.merges().wants_file(id)
        && shard.voters().all(|voter| !host.is_silent(voter.node_id))
}

/// The same keys as the fewest ranges, in order.
fn union(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let touches = last.end.is_none_or(|end| next.start <= end);
        if touches {
            last.end = last.end.zip(next.end).map(|(one, other)| one.max(other));
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use anchorhold_model::Key;

    use super::*;

    #[test]
    fn ranges_that_touch_or_overlap_are_joined_and_a_gap_stays() {
        let range = |start, end: Option<u128>| KeyRange { start: Key(start), end: end.map(Key) };
        let parts = [(9, None), (3, Some(6)), (1, Some(3)), (4, Some(5)), (7, Some(9))];
        let joined = union(parts.map(|(start, end)| range(start, end)).to_vec());
        assert_eq!(joined, [range(1, Some(6)), range(7, None)]);
    }
}
