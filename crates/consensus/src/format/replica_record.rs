//! What a node keeps of each replica it has or had: its id, how it came to be, whether it is gone.
//!
//! ```text
//! none ──founded (may found)──▶ here ──a newer descriptor without it──▶ gone
//!   └───created (may not)──────▶            gone ──created under a higher id──▶ here
//! ```
//!
//! Invariant: a replica that is gone never comes back, and its id or a lower one is never taken
//! again on this node.

use anchorhold_model::stored::Stored;
use anchorhold_model::{ReplicaId, ShardDescriptor};
use anchorhold_storage::fs::is_no_space;
use anchorhold_storage::snapshot::{SnapshotError, SnapshotStore};
use anchorhold_storage::{GroupId, StateError};
use serde::{Deserialize, Serialize};

use crate::format::damaged;
use crate::format::wire;

/// A replica's card.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Card {
    pub(crate) replica_id: u64,
    /// The shard's conf version when the replica was made: only a later one can leave it out.
    pub(crate) made_at: u32,
    /// Whether it may found its group: it was there from the shard's first moment.
    pub(crate) may_found: bool,
    pub(crate) is_gone: bool,
    /// Of a split's child: its parent, and the index of the split in the parent's log. The child waits
    /// for a parent that is set back behind it, however little of its keys that one owns then.
    pub(crate) born_of: Option<Birthplace>,
}

/// Where a split's child comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Birthplace {
    pub(crate) parent: u64,
    pub(crate) index: u64,
}

impl Stored for Card {}

impl Card {
    /// The record of a replica that is created from this descriptor, and bootstraps nothing.
    pub(crate) fn of(replica_id: ReplicaId, shard: &ShardDescriptor) -> Self {
        let made_at = shard.epoch.conf_version;
        Self { replica_id: replica_id.0, made_at, may_found: false, is_gone: false, born_of: None }
    }

    /// # Errors
    /// If the card cannot be read.
    pub(crate) fn read(
        snapshots: &SnapshotStore,
        group: GroupId,
    ) -> Result<Option<Self>, StateError> {
        let content = snapshots.card(group).map_err(damaged)?;
        content
            .map(|bytes| wire::decode_stored("a replica's card", &bytes).map_err(damaged))
            .transpose()
    }

    /// # Errors
    /// If it cannot be stored: [`StateError::NoSpace`] on a full disk, where it stays as it was.
    pub(crate) fn write(self, snapshots: &SnapshotStore, group: GroupId) -> Result<(), StateError> {
        snapshots.set_card(group, &wire::encode_stored(&self)).map_err(no_space_or_damaged)
    }

    /// Stores that the replica is gone. On a full disk it overwrites the record in place. If a crash damages
    /// it then, the replica opens once more, with all its data, and is removed again.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) fn write_gone(
        self,
        snapshots: &SnapshotStore,
        group: GroupId,
    ) -> Result<(), StateError> {
        let gone = Self { is_gone: true, ..self };
        match gone.write(snapshots, group) {
            Err(StateError::NoSpace) => snapshots
                .overwrite_card(group, &wire::encode_stored(&gone))
                .map_err(no_space_or_damaged),
            written => written,
        }
    }

    /// Whether a replica with this id may be made here.
    pub(crate) fn allows(self, replica_id: ReplicaId) -> bool {
        self.replica_id < replica_id.0 || (self.replica_id == replica_id.0 && !self.is_gone)
    }

    /// Whether a descriptor proves that the replica is no member any more. A failover may undo
    /// membership changes, so a later incarnation is later whatever its conf version.
    pub(crate) fn is_left_out_by(self, group: GroupId, descriptor: &ShardDescriptor) -> bool {
        let made = (u32::from(ReplicaId(self.replica_id).incarnation()), self.made_at);
        descriptor.shard_id.0 == group.shard
            && made < (descriptor.epoch.incarnation, descriptor.epoch.conf_version)
            && descriptor.replica(ReplicaId(self.replica_id)).is_none()
    }
}

/// What a snapshot store's error means to a node: only without room it may be tried again.
pub(crate) fn no_space_or_damaged(error: SnapshotError) -> StateError {
    let is_full = matches!(&error, SnapshotError::Io { source, .. } if is_no_space(source));
    if is_full { StateError::NoSpace } else { damaged(error) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use anchorhold_model::{ClassId, Epoch, KeyRange, NodeId, ShardId};
    use anchorhold_storage::fs::MemoryFs;

    use super::*;

    const GROUP: GroupId = GroupId { shard: 7, incarnation: 1 };

    fn descriptor(conf_version: u32) -> ShardDescriptor {
        let nodes = [NodeId(1), NodeId(2)];
        let found = ShardDescriptor::found(ShardId(7), KeyRange::FULL, ClassId(1), &nodes);
        ShardDescriptor { epoch: Epoch { conf_version, ..Epoch::FIRST }, ..found }
    }

    fn card(replica_id: ReplicaId, made_at: u32) -> Card {
        Card { replica_id: replica_id.0, made_at, may_found: false, is_gone: false, born_of: None }
    }

    #[test]
    fn only_a_later_descriptor_proves_that_a_replica_is_gone() {
        let newcomer = card(ReplicaId::new(1, 16), 5);
        for (conf_version, is_proof) in [(4, false), (5, false), (6, true), (9, true)] {
            assert_eq!(newcomer.is_left_out_by(GROUP, &descriptor(conf_version)), is_proof);
        }
        let mut failed_over = descriptor(3);
        failed_over.epoch.incarnation = 2;
        assert!(newcomer.is_left_out_by(GROUP, &failed_over));
        assert!(!card(ReplicaId::new(2, 16), 3).is_left_out_by(GROUP, &descriptor(9)));
        assert!(!card(ReplicaId::new(1, 2), 1).is_left_out_by(GROUP, &descriptor(9)));
        let other = GroupId { shard: 8, ..GROUP };
        assert!(!newcomer.is_left_out_by(other, &descriptor(9)));
    }

    #[test]
    fn a_replica_that_is_gone_is_never_made_again() {
        let here = card(ReplicaId(5), 1);
        let gone = Card { is_gone: true, ..here };
        assert!(here.allows(ReplicaId(5)) && here.allows(ReplicaId(6)));
        assert!(!here.allows(ReplicaId(4)));
        assert!(!gone.allows(ReplicaId(5)) && gone.allows(ReplicaId(6)));
    }

    #[test]
    fn a_replica_is_durably_marked_as_gone_on_a_full_disk() {
        let disk = MemoryFs::new();
        let open = |disk| SnapshotStore::open(Arc::new(disk), Path::new("/s")).unwrap();
        let (snapshots, here) = (open(disk.clone()), card(ReplicaId(3), 1));
        here.write(&snapshots, GROUP).unwrap();
        disk.set_space(Some(0));
        here.write_gone(&snapshots, GROUP).unwrap();
        let found = Card::read(&open(disk.after_crash(0)), GROUP).unwrap();
        assert_eq!(found, Some(Card { is_gone: true, ..here }));
        let without_record = here.write_gone(&snapshots, GroupId { shard: 8, ..GROUP });
        assert!(matches!(without_record, Err(StateError::NoSpace)));
    }

    #[test]
    fn on_a_full_disk_a_card_stays_as_it_was() {
        let disk = MemoryFs::new();
        let snapshots = SnapshotStore::open(Arc::new(disk.clone()), Path::new("/s")).unwrap();
        let here = card(ReplicaId(3), 1);
        here.write(&snapshots, GROUP).unwrap();
        disk.set_space(Some(0));
        let gone = Card { is_gone: true, ..here };
        assert!(matches!(gone.write(&snapshots, GROUP), Err(StateError::NoSpace)));
        assert_eq!(Card::read(&snapshots, GROUP).unwrap(), Some(here));
        disk.set_space(None);
        gone.write(&snapshots, GROUP).unwrap();
        assert_eq!(Card::read(&snapshots, GROUP).unwrap(), Some(gone));
    }
}
