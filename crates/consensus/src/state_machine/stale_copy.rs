//! The files of stale copies: rows that a replica gave away in a split that it missed.
//!
//! A stale copy is a snapshot file under a group of its own, which no replica has. So the map collector
//! keeps its maps, and the scrub reads it. Its header has the shard's state, narrowed to the copy's keys.
//!
//! Not here: when one is written (`replica::stale_copy`), used (`host::stale_copies`) or removed
//! (`worker::stale_copies`).

use anchorhold_model::{KeyRange, RowTotals, ShardDescriptor, ShardState};
use anchorhold_storage::snapshot::{SnapshotFile, SnapshotHeader, SnapshotStore};
use anchorhold_storage::{GroupId, StateError};

use super::MachineShared;
use super::pending_splits::{FIRST, group_of};
use super::row_count::RowCount;
use super::snapshot::{Cut, SnapshotContent};
use crate::format::header::{Header, membership_of, position};
use crate::format::replica_record::no_space_or_damaged;
use crate::format::wire::{self, WireStoredMembership};
use crate::format::{damaged, keys};

/// Set in the incarnation of a stale copy's group. The other bits are the version of the shard's bounds.
const GROUP_BIT: u32 = 1 << 31;

/// Whether a group's files are a stale copy.
pub(crate) fn is_group(group: GroupId) -> bool {
    group.incarnation & GROUP_BIT != 0
}

/// One stale copy.
pub(crate) struct StaleCopy {
    pub(crate) file: SnapshotFile,
    /// The counts of rows are those of the whole shard.
    pub(crate) state: ShardState,
}

impl StaleCopy {
    /// Reads the header of a group's file. Returns `None` if it is damaged or gone. Blocks.
    pub(crate) fn open(
        snapshots: &SnapshotStore,
        group: GroupId,
    ) -> Result<Option<Self>, StateError> {
        let Some(file) = snapshots.latest(group).map_err(damaged)? else { return Ok(None) };
        let content: SnapshotContent =
            wire::decode_stored("a snapshot's header", &file.header.meta).map_err(damaged)?;
        Ok(content.shard.map(|state| Self { file, state }))
    }

    /// Writes a replica's rows in `range` as a stale copy. Returns false, and writes nothing, if the replica
    /// applies an entry meanwhile. Blocks.
    pub(crate) fn write(shared: &MachineShared, range: KeyRange) -> Result<bool, StateError> {
        // The header row changes in one batch with the other rows.
        let header_row = || shared.state.get(&keys::header(shared.shard_id));
        let before = header_row()?.ok_or_else(|| damaged("the replica has no header row"))?;
        let mut header: Header = wire::decode_stored("a header row", &before).map_err(damaged)?;
        let Some(shard) = header.shard.as_mut() else { return Ok(true) };
        shard.descriptor.range = shard.descriptor.range.intersect(&range);
        if shard.descriptor.range.is_empty() {
            return Ok(true);
        }
        let group =
            GroupId { incarnation: GROUP_BIT | shard.descriptor.epoch.version, ..shared.group };
        let content =
            SnapshotContent { membership: header.membership.clone(), shard: header.shard.clone() };
        let (position, meta) = (header.applied.map(position), wire::encode_stored(&content));
        let file = SnapshotHeader { format: wire::FORMAT_VERSION, group, position, meta };
        let mut writer = shared.snapshots.create(file).map_err(no_space_or_damaged)?;
        let prefix = keys::content_prefix(shared.shard_id).len();
        let mut rows = Cut::new(shared.shard_id, header, shared.maps.store.pins());
        loop {
            let chunk = rows.next_chunk(&*shared.state)?;
            if header_row()?.as_ref() != Some(&before) {
                return Ok(false);
            }
            if chunk.is_empty() {
                break;
            }
            for (key, value) in chunk {
                writer.push(&key[prefix..], &value).map_err(no_space_or_damaged)?;
            }
        }
        writer.finish().map_err(no_space_or_damaged)?;
        shared.snapshots.retain_latest(group).map_err(damaged)?;
        Ok(true)
    }

    /// Writes the first snapshot file of a new shard, with the rows that lie in its range. Blocks.
    ///
    /// The file has the position at which a split's child begins, so that no empty replica can follow the
    /// shard's log without a snapshot.
    pub(crate) fn restore(
        &self,
        snapshots: &SnapshotStore,
        descriptor: &ShardDescriptor,
    ) -> Result<(), StateError> {
        let mut count = RowCount::new(descriptor.range, self.state.shard_time);
        let mut totals = RowTotals::default();
        self.for_each_row(snapshots, descriptor.range, &mut |key, value| {
            count.add_row(&keys::record(key), value).map(|sum| totals = sum)
        })?;
        let RowTotals { anchors, operations, bytes } = totals;
        let ShardState { revision, shard_time, .. } = self.state;
        let empty = ShardState::new(descriptor.clone());
        let shard = Some(ShardState { revision, shard_time, anchors, operations, bytes, ..empty });
        let membership =
            WireStoredMembership { log_id: Some(FIRST), membership: membership_of(descriptor) };
        let header = SnapshotHeader {
            format: wire::FORMAT_VERSION,
            group: group_of(descriptor),
            position: Some(position(FIRST)),
            meta: wire::encode_stored(&SnapshotContent { membership, shard }),
        };
        let mut writer = snapshots.create(header).map_err(no_space_or_damaged)?;
        self.for_each_row(snapshots, descriptor.range, &mut |key, value| {
            writer.push(key, value).map_err(no_space_or_damaged)
        })?;
        writer.finish().map(drop).map_err(no_space_or_damaged)
    }

    fn for_each_row(
        &self,
        snapshots: &SnapshotStore,
        range: KeyRange,
        visit: &mut Visit<'_>,
    ) -> Result<(), StateError> {
        let (start, end) = keys::records(range);
        for row in snapshots.read(&self.file.path).map_err(damaged)?.skip_digest() {
            let (key, value) = row.map_err(damaged)?;
            if (&start..&end).contains(&&keys::record(&key)) {
                visit(&key, &value)?;
            }
        }
        Ok(())
    }
}

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StateError> + 'a;
