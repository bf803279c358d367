use anchorhold_model::{NodeId, ReplicaId, ShardDescriptor, ShardId};
use anchorhold_storage::snapshot::{SnapshotFile, SnapshotStore};
use anchorhold_storage::{GroupId, LogEntry, LogWrite, StateError};

use super::NodeParts;
use crate::format::damaged;
use crate::format::header::Header;
use crate::format::keys;
use crate::format::types::EntryPayload;
use crate::format::wire;
use crate::log::write;
use crate::state_machine::snapshot::SnapshotContent;

/// Bytes of log entries that are read at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// What a node has of a group's state before it is opened.
pub(crate) struct Standing {
    /// The header row.
    pub(super) stored: Option<Header>,
    /// The latest snapshot file. A newborn has none.
    pub(super) file: Option<(SnapshotFile, SnapshotContent)>,
    /// Whether the state goes on from the header row; else from the file.
    pub(crate) is_stored_good: bool,
    pub(super) purged_end: u64,
}

impl Standing {
    pub(crate) fn read(parts: &NodeParts, group: GroupId) -> Result<Self, StateError> {
        let shard_id = ShardId(group.shard);
        let state = &parts.seams.state;
        let stored: Option<Header> = match state.get(&keys::header(shard_id))? {
            Some(row) => Some(wire::decode_stored("a header row", &row).map_err(damaged)?),
            None => None,
        };
        let file = match parts.seams.snapshots.latest(group).map_err(damaged)? {
            Some(file) => {
                let content = wire::decode_stored("a snapshot's header", &file.header.meta)
                    .map_err(damaged)?;
                Some((file, content))
            }
            None => None,
        };
        let end = |id: Option<u64>| id.map_or(0, |index| index + 1);
        let applied = stored.as_ref().and_then(|header| header.applied).map(|id| id.1);
        let filed = file.as_ref().and_then(|(file, _)| file.header.position).map(|at| at.index);
        let purged = parts.seams.log.group(group).and_then(|log| log.purged).map(|at| at.index);
        let is_unfinished = state.get(&keys::installing(shard_id))?.is_some();
        let is_stored_good = stored.is_some()
            && !is_unfinished
            && end(filed) <= end(applied)
            && end(purged) <= end(applied);
        Ok(Self { stored, file, is_stored_good, purged_end: end(purged) })
    }

    /// Why no replica can be opened from this; `None` if one can. Reads the whole file if the state is
    /// to be rebuilt from it.
    pub(crate) fn unusable(&self, snapshots: &SnapshotStore) -> Result<Option<String>, StateError> {
        if !self.is_stored_good
            && let Some((file, _)) = &self.file
        {
            match snapshots.verify(&file.path) {
                Ok(_) => {}
                Err(error) if error.is_damage() => return Ok(Some(error.to_string())),
                Err(error) => return Err(damaged(error)),
            }
        }
        let reason = "its log begins after its snapshot file and its state";
        Ok((!self.reaches_log()).then(|| reason.to_owned()))
    }

    /// Whether the rows or the snapshot file hold all that is purged from the log.
    pub(crate) fn reaches_log(&self) -> bool {
        self.purged_end <= self.applied_end()
    }

    /// The header that is known before anything is loaded.
    pub(super) fn header(&self) -> Header {
        match (&self.stored, &self.file) {
            (Some(stored), _) => stored.clone(),
            (None, Some((_, content))) => Header {
                applied: None,
                membership: content.membership.clone(),
                shard: content.shard.clone(),
            },
            (None, None) => Header::default(),
        }
    }

    /// The latest id that the rows, the snapshot file or the log name for a node's replica. Reads the whole
    /// log of the group, so it serves only where the replica record is lost.
    pub(crate) fn last_member(
        &self,
        parts: &NodeParts,
        group: GroupId,
        node: NodeId,
    ) -> Option<ReplicaId> {
        let log = &parts.seams.log;
        let end = log.group(group).and_then(|log| log.last).map_or(0, |last| last.index + 1);
        let (mut next, mut last) = (self.purged_end, self.stored_member(node));
        // What cannot be read fences the replica when it is opened.
        while let Ok(entries) = log.read(group, next..end.max(next), READ_BYTES_MAX)
            && !entries.is_empty()
        {
            for LogEntry { position, content } in entries {
                next = position.index + 1;
                let payload = wire::entry_from_content(position, content).map(|it| it.payload);
                if let Ok(EntryPayload::Membership(members)) = payload {
                    let own = members.nodes().filter(|(_, peer)| peer.node_id == node.0);
                    last = last.max(own.map(|(id, _)| ReplicaId(*id)).max());
                }
            }
        }
        last
    }

    /// The same by the rows and the snapshot file alone.
    pub(crate) fn stored_member(&self, node: NodeId) -> Option<ReplicaId> {
        let file = self.file.as_ref().map(|(_, content)| &content.membership);
        let stored = self.stored.as_ref().map(|header| &header.membership);
        let all = [stored, file].into_iter().flatten();
        let own = all.flat_map(|stored| stored.membership.nodes.iter());
        let own = own.filter(|(_, peer)| peer.node_id == node.0).map(|(id, _)| ReplicaId(*id));
        let described = self.descriptor().and_then(|shard| shard.replica_on(node));
        own.max().max(described.map(|replica| replica.replica_id))
    }

    /// Whether nobody else has the catalog, by what is known here.
    pub(crate) fn is_only_catalog_member(&self, node: NodeId) -> bool {
        let members = self.header().membership.membership.nodes;
        !members.is_empty() && members.values().all(|peer| peer.node_id == node.0)
    }

    /// One past the index that the replica opens at; 0 if it has nothing yet.
    pub(crate) fn applied_end(&self) -> u64 {
        let stored = self.stored.as_ref().filter(|_| self.is_stored_good);
        let applied = match (stored, &self.file) {
            (Some(header), _) => header.applied.map(|(_, index)| index),
            (None, Some((file, _))) => file.header.position.map(|at| at.index),
            (None, None) => None,
        };
        applied.map_or(0, |index| index + 1)
    }

    /// The shard as the replica opens it; `None` if there is nothing that says so.
    pub(crate) fn descriptor(&self) -> Option<&ShardDescriptor> {
        let stored = self.stored.as_ref().filter(|_| self.is_stored_good);
        let shard = match (stored, &self.file) {
            (Some(header), _) => header.shard.as_ref(),
            (None, Some((_, content))) => content.shard.as_ref(),
            (None, None) => None,
        };
        shard.map(|shard| &shard.descriptor)
    }
}

/// Drops what a log holds instead of what the state has: a crash came between a received snapshot, which is
/// durable first, and the truncation that goes with it. openraft takes such a log for a damaged one.
/// Nothing of it was committed: the snapshot's entry was, at the same index.
pub(crate) async fn drop_superseded(
    parts: &NodeParts,
    group: GroupId,
    applied: Option<(u64, u64)>,
) -> Result<(), StateError> {
    let Some((term, index)) = applied else { return Ok(()) };
    let held = parts.seams.log.read(group, index..index + 1, 0).unwrap_or_default();
    if held.first().is_none_or(|entry| entry.position.term == term) {
        return Ok(());
    }
    tracing::info!(shard = group.shard, from = index, "dropping what a snapshot has superseded");
    write::write(&parts.seams.log, LogWrite::Truncate { group, from: index }).await
}
