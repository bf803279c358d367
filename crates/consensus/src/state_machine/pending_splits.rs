//! Replicas that a split made and that have no snapshot file of their own yet.
//!
//! ```text
//! split applied ──> birth row, child's header ──> log begun ──> replica open ──> first file: settled
//!                   (one batch of the parent)     (each part if it is missing)   (birth row removed)
//! ```
//!
//! Until it is settled a newborn's beginning lies in its parent's snapshot file and log. Invariants:
//! a parent of newborns makes no snapshot, takes none in and is not destroyed; an existing log of
//! the child wins over the one that it would begin with. A parent that has no snapshot and has lost its log
//! does make one, because it could not start otherwise.
//!
//! Not here: what a split changes (`model`), when files are made (`crate::worker`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::row::Row;
use anchorhold_model::stored::Stored;
use anchorhold_model::{Epoch, ShardDescriptor, ShardId, ShardState};
use anchorhold_storage::snapshot::{SnapshotFile, SnapshotStore};
use anchorhold_storage::{
    GroupId, HardState, LogPosition, LogStore, LogWrite, StateError, StateStore,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::format::damaged;
use crate::format::header::{Header, membership_of};
use crate::format::keys;
use crate::format::replica_record::{Birthplace, Card};
use crate::format::types::{Snapshot, SnapshotMeta, Vote};
use crate::format::wire::{self, WireLogId, WireStoredMembership};
use crate::log::write::{finish, submit};
use crate::state_machine::snapshot::placeholder_file;

/// Where every child's log begins: a position that no founded group's first entry has, so that a
/// replica with nothing never looks equal.
pub(crate) const FIRST: WireLogId = (5, 5);

/// What a birth row says.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Birth {
    pub(crate) parent: ShardId,
    /// The child as it was born.
    pub(crate) child: ShardDescriptor,
    /// The split: of which shard, at which index of its log.
    pub(crate) place: Birthplace,
}

/// The newborns of a node.
#[derive(Default)]
pub(crate) struct Births {
    unsettled: Mutex<BTreeMap<ShardId, Birth>>,
    /// Newborns whose birth rows a crash has taken, until their parents have replayed the splits.
    awaited: Mutex<BTreeMap<ShardId, Birthplace>>,
    /// Parents whose newborns are all settled, and whose own file is from before the split.
    renewing: Mutex<BTreeSet<ShardId>>,
    /// Told when a child was born or a replica's range has changed.
    pub(crate) changed: Notify,
    /// Told when the catalog should hear of it.
    pub(crate) told: Notify,
    /// Told when a parent is free again.
    pub(crate) settled: Notify,
}

impl Stored for Birth {}

impl Birth {
    fn group(&self) -> GroupId {
        group_of(&self.child)
    }

    fn membership(&self) -> WireStoredMembership {
        WireStoredMembership { log_id: Some(FIRST), membership: membership_of(&self.child) }
    }

    /// The vote with which the child's log begins.
    pub(crate) fn vote(&self) -> Vote {
        let first = self.child.voters().next();
        Vote::new_committed(FIRST.0, first.map_or(0, |voter| voter.replica_id.0))
    }

    /// What stands for the newborn's snapshot until there is a file: a position without content.
    pub(crate) fn handle(&self) -> std::io::Result<Snapshot> {
        let last_membership = self.membership().into_stored().map_err(std::io::Error::other)?;
        let meta =
            SnapshotMeta { last_log_id: Some(wire::from_wire_log_id(FIRST)), last_membership };
        let position = LogPosition { term: FIRST.0, index: FIRST.1 };
        let snapshot = placeholder_file(self.group(), Some(position));
        Ok(Snapshot { meta, snapshot })
    }
}

/// Whether a group without a snapshot file is a newborn that its parent's file and log bring about again.
pub fn can_be_born_again(snapshots: &SnapshotStore, log: &dyn LogStore, group: GroupId) -> bool {
    let first = Some(LogPosition { term: FIRST.0, index: FIRST.1 });
    let has_newborns_log = |group| log.group(group).is_some_and(|held| held.purged == first);
    let precedes_split = |place: Birthplace| {
        let parent = GroupId { shard: place.parent, ..group };
        snapshots.latest(parent).is_ok_and(|file| match file {
            Some(file) => file.header.position.is_none_or(|at| at.index < place.index),
            None => has_newborns_log(parent),
        })
    };
    // A newborn's log is begun just before its record is written.
    let place = Card::read(snapshots, group).map(|card| card.and_then(|it| it.born_of));
    has_newborns_log(group) && place.is_ok_and(|place| place.is_none_or(precedes_split))
}

/// Whether a snapshot is a newborn's handle, which nothing can be read from.
pub(crate) fn is_handle(file: &SnapshotFile) -> bool {
    file.path.as_os_str().is_empty()
}

/// The group of a shard. A failover raises the shard's incarnation and keeps its group: the log,
/// the snapshot files and the replica record are all named by it.
pub(crate) fn group_of(descriptor: &ShardDescriptor) -> GroupId {
    GroupId { shard: descriptor.shard_id.0, incarnation: Epoch::FIRST.incarnation }
}

/// The birth that a split's batch tells of, and the rows that it adds to its parent's.
pub(crate) fn rows(parent: ShardId, index: u64, child: &ShardState) -> (Birth, Vec<Row>) {
    let place = Birthplace { parent: parent.0, index };
    let birth = Birth { parent, child: child.descriptor.clone(), place };
    let header =
        Header { applied: Some(FIRST), membership: birth.membership(), shard: Some(child.clone()) };
    let shard_id = child.descriptor.shard_id;
    let rows = vec![
        (keys::header(shard_id), Some(wire::encode_stored(&header))),
        (keys::birth(shard_id), Some(wire::encode_stored(&birth))),
    ];
    (birth, rows)
}

impl Births {
    /// Reads what the state has of earlier births.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn load(&self, state: &dyn StateStore) -> Result<(), StateError> {
        *self.unsettled.lock() = marks(state, "a birth row", |place| {
            if let keys::Place::Birth(shard) = place { Some(shard) } else { None }
        })?;
        Ok(())
    }

    /// Takes a birth in that is about to be committed.
    pub(crate) fn add(&self, birth: Birth) {
        let child = birth.child.shard_id;
        self.unsettled.lock().insert(child, birth);
        self.awaited.lock().remove(&child);
    }

    /// Keeps a parent until it has replayed the split that made `child`.
    pub(crate) fn await_replay(&self, child: ShardId, place: Birthplace) {
        self.awaited.lock().insert(child, place);
    }

    /// Takes [`Self::await_replay`] back.
    pub(crate) fn stop_awaiting(&self, child: ShardId) {
        self.awaited.lock().remove(&child);
        self.settled.notify_one();
    }

    /// The newborns that wait for a replay.
    pub(crate) fn awaited(&self) -> BTreeMap<ShardId, Birthplace> {
        self.awaited.lock().clone()
    }

    /// Whether a shard is one of them.
    pub(crate) fn is_awaited(&self, child: ShardId) -> bool {
        self.awaited.lock().contains_key(&child)
    }

    /// Whether a newborn waits for this shard to replay a split.
    pub(crate) fn must_replay(&self, shard: ShardId) -> bool {
        self.awaited.lock().values().any(|place| place.parent == shard.0)
    }

    /// Has newborns opened, and the catalog told: their births are committed.
    pub(crate) fn announce(&self) {
        self.changed.notify_one();
        self.told.notify_one();
    }

    /// The birth of a shard that is not settled.
    pub(crate) fn of(&self, shard: ShardId) -> Option<Birth> {
        self.unsettled.lock().get(&shard).cloned()
    }

    /// Those that are not settled.
    pub(crate) fn all(&self) -> Vec<Birth> {
        self.unsettled.lock().values().cloned().collect()
    }

    /// Whether others depend on a shard's file and log.
    pub(crate) fn is_parent(&self, shard: ShardId) -> bool {
        // In this order: `add` moves a newborn from the first to the second.
        self.must_replay(shard) || self.unsettled.lock().values().any(|birth| birth.parent == shard)
    }

    /// A newborn's file is verified: it does not need its parent any more.
    pub(crate) fn settle(&self, state: &dyn StateStore, shard: ShardId) -> Result<(), StateError> {
        let Some(birth) = self.of(shard) else { return Ok(()) };
        state.commit(anchorhold_storage::Batch { rows: vec![(keys::birth(shard), None)] })?;
        self.unsettled.lock().remove(&shard);
        if !self.is_parent(birth.parent) {
            self.renewing.lock().insert(birth.parent);
        }
        self.settled.notify_one();
        tracing::info!(
            shard = shard.0,
            parent = birth.parent.0,
            "a split's child stands by itself"
        );
        Ok(())
    }

    /// Makes the newborns of a shard that is merged those of its target: their beginning lies in the
    /// source's file and log, which stay as long as the target makes no file. Gives the rows.
    pub(crate) fn adopt(&self, source: ShardId, target: ShardId) -> Vec<Row> {
        let mut unsettled = self.unsettled.lock();
        let own = unsettled.iter_mut().filter(|(_, birth)| birth.parent == source);
        let adopted = own.map(|(shard, birth)| {
            birth.parent = target;
            (keys::birth(*shard), Some(wire::encode_stored(birth)))
        });
        adopted.collect()
    }

    /// Forgets a newborn that is destroyed.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.unsettled.lock().remove(&shard);
        self.settled.notify_one();
    }

    /// Notes that a shard's file should be made anew, because it is damaged.
    pub(crate) fn ask_for_file(&self, shard: ShardId) {
        self.renewing.lock().insert(shard);
    }

    /// Whether a shard's file should be made anew: it still holds what a child owns, or is damaged.
    pub(crate) fn take_renewal(&self, shard: ShardId) -> bool {
        self.renewing.lock().remove(&shard)
    }
}

/// The marks of one kind that the state has, by shard.
///
/// # Errors
/// If they cannot be read.
pub(crate) fn marks<T: Stored>(
    state: &dyn StateStore,
    what: &'static str,
    shard_of: impl Fn(keys::Place<'_>) -> Option<ShardId>,
) -> Result<BTreeMap<ShardId, T>, StateError> {
    let (mut marks, mut failed) = (BTreeMap::new(), None);
    let (start, end) = keys::replicas();
    state.scan(&start[..]..&end[..], &mut |key, value| {
        let Some(shard) = keys::place(key).and_then(&shard_of) else {
            return ControlFlow::Continue(());
        };
        match wire::decode_stored(what, value) {
            Ok(mark) => {
                marks.insert(shard, mark);
                ControlFlow::Continue(())
            }
            Err(error) => {
                failed = Some(damaged(error));
                ControlFlow::Break(())
            }
        }
    })?;
    failed.map_or(Ok(marks), Err)
}

/// Begins a newborn's log, as far as that is missing. Raft starts after this only, so whatever else
/// is in the log is newer.
///
/// # Errors
/// If the log cannot be written.
pub(crate) async fn begin_log(log: &Arc<dyn LogStore>, birth: &Birth) -> Result<(), StateError> {
    let group = birth.group();
    let known = log.group(group).unwrap_or_default();
    let voted_for = Some(birth.vote().leader_id.voted_for);
    let hard_state = HardState { term: FIRST.0, voted_for, committed: true };
    let begin = LogWrite::Purge { group, up_to: LogPosition { term: FIRST.0, index: FIRST.1 } };
    let vote = LogWrite::SaveHardState { group, hard_state };
    // Both are under way before either is waited for: one fsync.
    let begin = known.last.is_none().then(|| submit(log, begin));
    let vote = known.hard_state.is_none().then(|| submit(log, vote));
    for written in [begin, vote].into_iter().flatten() {
        finish(written).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use anchorhold_storage::MemoryLog;
    use anchorhold_storage::fs::MemoryFs;
    use anchorhold_storage::snapshot::SnapshotHeader;

    use super::*;

    #[test]
    fn a_child_is_born_again_only_from_a_file_of_its_parent_that_precedes_the_split() {
        let [parent, child] = [1, 2].map(|shard| GroupId { shard, incarnation: 1 });
        let snapshots =
            SnapshotStore::open(Arc::new(MemoryFs::new()), Path::new("/files")).unwrap();
        let (log, at) = (MemoryLog::new(), |index| LogPosition { term: FIRST.0, index });
        log.submit(LogWrite::Purge { group: child, up_to: at(FIRST.1) }, Box::new(Result::unwrap));
        let born_of = Some(Birthplace { parent: parent.shard, index: 9 });
        let card = Card { replica_id: 1, made_at: 1, may_found: false, is_gone: false, born_of };
        card.write(&snapshots, child).unwrap();
        assert!(!can_be_born_again(&snapshots, &log, child), "its parent is gone");
        for (index, expected) in [(None, true), (Some(8), true), (Some(9), false)] {
            let position = index.map(at);
            let header = SnapshotHeader { format: 1, group: parent, position, meta: Vec::new() };
            snapshots.create(header).unwrap().finish().unwrap();
            assert_eq!(can_be_born_again(&snapshots, &log, child), expected, "{index:?}");
        }
    }
}
