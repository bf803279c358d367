//! Replicas whose rows are left out of a copy of the state, for want of room.
//!
//! They serve from the old store while the copy is made. Then they stop, and get the mark of an unfinished
//! load. When the old store is gone they load their snapshot files and replay their logs, as after a crash.
//!
//! Invariant: rows are given up only while the replica that owns all of their keys is stopped, marked, and
//! has a verified file and an intact log from there on.

use std::ops::Range;
use std::sync::Arc;

use anchorhold_model::ShardDescriptor;
use anchorhold_storage::Batch;

use super::Host;
use crate::format::{keys, wire};
use crate::replica::Replica;
use crate::seams::BoxFuture;
use crate::state_machine::snapshot::SnapshotContent;

/// See the module.
pub struct Reload {
    host: Host,
    /// Each with its shard as it was when it was chosen.
    replicas: Vec<(Arc<Replica>, ShardDescriptor)>,
}

impl Reload {
    /// Chooses replicas until their bytes are enough, or half of all: followers first.
    pub fn choose(host: &Host, is_enough: &dyn Fn(u64) -> bool) -> Self {
        let mut all = host.replicas();
        let half = all.iter().map(|replica| replica.state().bytes).sum::<u64>() / 2;
        all.sort_by_cached_key(|it| (it.is_leader(), std::cmp::Reverse(it.state().bytes)));
        let (mut chosen, mut bytes) = (Self { host: host.clone(), replicas: Vec::new() }, 0);
        for replica in all {
            if is_enough(bytes) || half < bytes {
                break;
            }
            let state = replica.state();
            if 0 < state.bytes && chosen.can_reload(&replica, &state.descriptor) {
                bytes += state.bytes;
                chosen.replicas.push((replica, state.descriptor.clone()));
            }
        }
        chosen
    }

    /// Bytes of their rows.
    pub fn bytes(&self) -> u64 {
        self.replicas.iter().map(|(replica, _)| replica.state().bytes).sum()
    }

    /// Their keys in the state store.
    pub fn ranges(&self) -> Vec<Range<Vec<u8>>> {
        let ranges = self.replicas.iter().map(|(_, shard)| keys::records(shard.range));
        ranges.map(|(start, end)| start..end).collect()
    }

    /// Whether some of them have yet to be opened again.
    pub fn is_loading(&self) -> bool {
        self.replicas.iter().any(|(replica, _)| self.host.is_waiting(replica.group()))
    }

    /// Stops and marks the replicas, runs `switch`, and opens them again. `switch` is told whether their
    /// rows may go, and must not return before the store that stays is in use.
    pub fn stop_during<'a>(
        &'a self,
        switch: Box<dyn FnOnce(bool) -> BoxFuture<'a, ()> + Send + 'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (host, seams) = (&self.host, &self.host.parts().seams);
            let replicas: Vec<_> = self.replicas.iter().map(|(it, _)| Arc::clone(it)).collect();
            let is_intact = |replica: &Arc<Replica>| {
                let file = seams.snapshots.latest(replica.group()).ok().flatten();
                file.is_some_and(|file| seams.snapshots.verify(&file.path).is_ok())
            };
            let can_reload = || self.replicas.iter().all(|(it, shard)| self.can_reload(it, shard));
            if !seams.offload.blocking(|| replicas.iter().all(is_intact)) || !can_reload() {
                return switch(false).await;
            }
            host.hand_all_over(&replicas).await;
            let _changing = host.inner.changing.lock().await;
            let mut stopped = Vec::new();
            for replica in &replicas {
                if host.withdraw(replica, "a purge needs its room, and loads it again").await {
                    // A read that has begun must not take missing rows for deleted ones.
                    replica.shared().loads.fetch_add(2, std::sync::atomic::Ordering::SeqCst);
                    stopped.push(replica);
                }
            }
            let marks = replicas.iter().map(|it| (keys::installing(it.shard_id()), Some(vec![1])));
            let is_released = stopped.len() == replicas.len()
                && can_reload()
                && seams
                    .offload
                    .blocking(|| seams.state.commit(Batch { rows: marks.collect() }))
                    .is_ok();
            switch(is_released).await;
            stopped.iter().for_each(|replica| host.bring_back(&replica.state().descriptor));
        })
    }

    /// Whether a replica still owns the keys of `shard`, its file and log give its rows back without a
    /// split or a merge, and no other voter is missing.
    fn can_reload(&self, replica: &Replica, shard: &ShardDescriptor) -> bool {
        let (host, seams, id) = (&self.host, &self.host.parts().seams, shard.shard_id);
        let is_same = |other: &ShardDescriptor| {
            other.range == shard.range && other.epoch.version == shard.epoch.version
        };
        let (state, log) = (replica.state(), seams.log.group(replica.group()).unwrap_or_default());
        let file =
            seams.offload.blocking(|| seams.snapshots.latest(replica.group())).ok().flatten();
        let has_file = file.is_some_and(|file| {
            let content =
                wire::decode_stored::<SnapshotContent>("a snapshot's header", &file.header.meta);
            log.purged.map(|at| at.index) <= file.header.position.map(|at| at.index)
                && content.is_ok_and(|it| it.shard.is_some_and(|filed| is_same(&filed.descriptor)))
        });
        has_file
            && is_same(&state.descriptor)
            && state.merging.is_none()
            && log.lost.is_none()
            && !seams.log.damaged_groups().contains(&replica.group())
            && host.births().of(id).is_none()
            && !host.births().is_parent(id)
            && !host.merges().wants_file(id)
            && state.descriptor.voters().all(|voter| !host.is_silent(voter.node_id))
    }
}
