//! What a collection must know to remove map files while no checkpoint succeeds.
//!
//! | rows | in the state | after a power cut | their files |
//! |---|---|---|---|
//! | deleted or replaced since the last checkpoint | gone | back, and in use | stay |
//! | of a replica whose record says that it is gone | there until a checkpoint succeeds | never read again | may go |
//!
//! Not here: removing a replica (`host::full_disk`), removing files (`worker::map_collector`).

use std::collections::BTreeMap;

use anchorhold_model::{AnchorId, KeyRange, ShardId};
use anchorhold_storage::StateError;
use anchorhold_storage::map_store::MapRef;
use parking_lot::Mutex;

/// See the module.
#[derive(Default)]
pub(crate) struct DroppedMaps(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    checkpoints_begun: u64,
    /// Each with the number of checkpoints that had begun when its commit ended.
    deleted: Vec<(u64, AnchorId, MapRef)>,
    removed: BTreeMap<ShardId, KeyRange>,
    removals: u64,
}

impl DroppedMaps {
    /// Notes the rows that a commit has deleted or replaced. Their files must be pinned until this returns.
    pub(crate) fn note_deleted(&self, rows: Vec<(AnchorId, MapRef)>) {
        let Inner { checkpoints_begun, deleted, .. } = &mut *self.0.lock();
        deleted.extend(rows.into_iter().map(|(anchor, file)| (*checkpoints_begun, anchor, file)));
    }

    /// Runs a checkpoint, and forgets the deletes that it has made durable.
    pub(crate) fn checkpoint(
        &self,
        checkpoint: impl FnOnce() -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let mut inner = self.0.lock();
        inner.checkpoints_begun += 1;
        let number = inner.checkpoints_begun;
        drop(inner);
        checkpoint()?;
        self.0.lock().deleted.retain(|(begun, ..)| number <= *begun);
        Ok(())
    }

    /// The rows that a power cut may bring back into use.
    pub(crate) fn uncheckpointed(&self) -> Vec<(AnchorId, MapRef)> {
        let inner = self.0.lock();
        let rows = inner.deleted.iter().map(|(_, anchor, file)| (*anchor, *file));
        rows.filter(|(id, _)| !inner.removed.values().any(|it| it.contains_id(*id))).collect()
    }

    /// Notes the keys of a replica that is durably gone. No other replica may own any of them.
    pub(crate) fn note_removed(&self, shard: ShardId, range: KeyRange) {
        let mut inner = self.0.lock();
        inner.removals += u64::from(inner.removed.insert(shard, range).is_none());
    }

    /// Notes that a checkpoint has taken a removed replica's rows. Call it before its keys get a new owner.
    pub(crate) fn note_cleared(&self, shard: ShardId) {
        self.0.lock().removed.remove(&shard);
    }

    /// The keys whose rows name no file any more.
    pub(crate) fn removed_ranges(&self) -> Vec<KeyRange> {
        self.0.lock().removed.values().copied().collect()
    }

    /// Whether an anchor's rows are those of a removed replica.
    pub(crate) fn is_removed(&self, anchor: AnchorId) -> bool {
        self.0.lock().removed.values().any(|range| range.contains_id(anchor))
    }

    /// How many replicas [`Self::note_removed`] has been told of.
    pub(crate) fn removals(&self) -> u64 {
        self.0.lock().removals
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{GeoPoint, Orientation};
    use anchorhold_model::{AccountNumber, Pose, RequestId};
    use anchorhold_storage::map_store::MapHash;

    use super::*;

    fn row(account: u32) -> (AnchorId, MapRef) {
        let point = GeoPoint::new(1.0, 2.0, 0.0).unwrap();
        let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
        let id = AnchorId::derive(AccountNumber(account), &pose, RequestId(1), 0, 0);
        (id, MapRef::new(MapHash([1; 32]), &[1]))
    }

    #[test]
    fn only_a_checkpoint_that_began_after_a_delete_and_succeeded_covers_it() {
        let dropped = DroppedMaps::default();
        dropped.note_deleted(vec![row(1)]);
        dropped.checkpoint(|| Err(StateError::NoSpace)).unwrap_err();
        assert_eq!(dropped.uncheckpointed(), [row(1)]);
        let overtaken = || {
            dropped.note_deleted(vec![row(2)]);
            Ok(())
        };
        dropped.checkpoint(overtaken).unwrap();
        assert_eq!(dropped.uncheckpointed(), [row(2)]);
    }

    #[test]
    fn the_deletes_of_a_removed_replica_need_no_checkpoint() {
        let dropped = DroppedMaps::default();
        dropped.note_deleted(vec![row(1), row(2)]);
        dropped.note_removed(ShardId(1), KeyRange::of_account(AccountNumber(1)));
        assert_eq!(dropped.uncheckpointed(), [row(2)]);
    }
}
