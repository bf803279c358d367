//! Taking snapshots beside a running apply, and loading them.
//!
//! A snapshot is a file of one group's rows as of one applied position. The state store has no
//! snapshots of its own, so a [`Cut`] makes one: rows are copied out in chunks, and every commit
//! that changes a row which is not copied yet keeps the row's image from before. Apply waits for
//! one chunk at most.
//!
//! Loading is redone until it is finished: the header row is written last, and at start a replica
//! whose header is missing, marked or older than the latest file loads that file again.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::stored::Stored;
use anchorhold_model::{KeyRange, ShardDescriptor, ShardId, ShardState};
use anchorhold_storage::fs::is_no_space;
use anchorhold_storage::map_store::MapPins;
use anchorhold_storage::snapshot::{
    SnapshotDigest, SnapshotError, SnapshotFile, SnapshotHeader, SnapshotRow, SnapshotWriter,
};
use anchorhold_storage::{Batch, GroupId, Limit, LogPosition, StateError, StateStore, clear_range};
use openraft::RaftSnapshotBuilder;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::error::cancelled_by_stop;
use crate::format::damaged;
use crate::format::header::{Header, position};
use crate::format::keys;
use crate::format::types::{Snapshot, SnapshotMeta, TypeConfig};
use crate::format::wire::{self, WireStoredMembership};
use crate::state_machine::MachineShared;
use crate::state_machine::maps::pin;
use crate::state_machine::throttle::BulkTurn;

/// Rows copied or loaded while apply waits, at most: the state engine takes a millisecond or two for them.
const CHUNK_ROWS_MAX: Limit = Limit::new(128, 1);
/// Bytes copied while apply waits, about.
const CHUNK_BYTES_MAX: Limit = Limit::new(1 << 20, 64);
/// Between two looks whether a full disk has room.
pub(crate) const ROOM_PAUSE: Duration = Duration::from_millis(100);

/// What stands in a snapshot file's header beside its position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotContent {
    pub(crate) membership: WireStoredMembership,
    /// `None` for the catalog.
    pub(crate) shard: Option<ShardState>,
}

impl Stored for SnapshotContent {}

/// Whose a cut is: the same `Arc` as the cut's own.
pub(crate) type CutMark = Arc<()>;

/// A consistent view in the making.
pub(crate) struct Cut {
    /// Tells it from the next one, which may have taken its place.
    pub(crate) mark: CutMark,
    header: Header,
    /// Next key to copy; everything from here to `end` is not copied yet.
    cursor: Vec<u8>,
    end: Vec<u8>,
    /// Rows in `[cursor, end)` that changed since the cut, as they were at the cut; and all rows from
    /// `end` on that were not copied when a split gave them away.
    before: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The maps of all rows that it has read.
    pins: MapPins,
}

impl Cut {
    pub(crate) fn new(shard_id: ShardId, header: Header, pins: MapPins) -> Self {
        let (cursor, end) = content_bounds(shard_id, header.shard.as_ref());
        Self { mark: CutMark::default(), header, cursor, end, before: BTreeMap::new(), pins }
    }

    /// The replica's cut, if it is still the one with this mark.
    pub(crate) fn marked<'a>(cut: &'a mut Option<Self>, mark: &CutMark) -> Option<&'a mut Self> {
        cut.as_mut().filter(|cut| Arc::ptr_eq(&cut.mark, mark))
    }

    /// Ends the replica's cut, if it is still the one with this mark.
    pub(crate) fn end(cut: &mut Option<Self>, mark: &CutMark) {
        if Self::marked(cut, mark).is_some() {
            *cut = None;
        }
    }

    /// The replica's header at the cut.
    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    /// Called before a commit: keeps what it is about to change.
    pub(crate) fn keep_before_images(
        &mut self,
        state: &dyn StateStore,
        rows: &[(Vec<u8>, Option<Vec<u8>>)],
    ) -> Result<(), StateError> {
        for (key, _) in rows {
            if self.cursor <= *key && *key < self.end && !self.before.contains_key(key) {
                let value = state.get(key)?.inspect(|value| pin(&mut self.pins, value));
                self.before.insert(key.clone(), value);
            }
        }
        Ok(())
    }

    /// Called before the shard's split is committed: keeps all that its child is about to own, whose
    /// changes are not seen here.
    pub(crate) fn detach(
        &mut self,
        state: &dyn StateStore,
        child: KeyRange,
    ) -> Result<(), StateError> {
        let (start, end) = keys::records(child);
        let from = start.max(self.cursor.clone());
        if self.end <= from || end <= from {
            return Ok(());
        }
        let before = &mut self.before;
        state.scan(&from[..]..&end[..], &mut |key, value| {
            if !before.contains_key(key) {
                pin(&mut self.pins, value);
                before.insert(key.to_vec(), Some(value.to_vec()));
            }
            ControlFlow::Continue(())
        })?;
        self.end = from;
        Ok(())
    }

    /// Copies the next chunk: rows as they were at the cut. Empty at the end.
    pub(crate) fn next_chunk(
        &mut self,
        state: &dyn StateStore,
    ) -> Result<Vec<SnapshotRow>, StateError> {
        let mut rows = BTreeMap::new();
        while rows.is_empty() && self.cursor < self.end {
            let (mut bytes, mut is_full) = (0, false);
            state.scan(&self.cursor[..]..&self.end[..], &mut |key, value| {
                pin(&mut self.pins, value);
                rows.insert(key.to_vec(), value.to_vec());
                bytes += value.len();
                is_full = CHUNK_ROWS_MAX.get() <= rows.len() || CHUNK_BYTES_MAX.get() <= bytes;
                if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            let chunk_end = match rows.last_key_value() {
                Some((last, _)) if is_full => successor(last),
                _ => self.end.clone(),
            };
            let later = self.before.split_off(&chunk_end);
            for (key, value) in std::mem::replace(&mut self.before, later) {
                match value {
                    Some(value) => drop(rows.insert(key, value)),
                    None => drop(rows.remove(&key)),
                }
            }
            self.cursor = chunk_end;
        }
        if rows.is_empty() {
            let mut bytes = 0;
            while rows.len() < CHUNK_ROWS_MAX.get() && bytes < CHUNK_BYTES_MAX.get() {
                let Some((key, value)) = self.before.pop_first() else { break };
                bytes += value.as_ref().map_or(0, Vec::len);
                value.into_iter().for_each(|value| drop(rows.insert(key.clone(), value)));
            }
        }
        Ok(rows.into_iter().collect())
    }
}

/// The smallest key greater than `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = key.to_vec();
    next.push(0);
    next
}

pub(crate) fn content_bounds(shard_id: ShardId, shard: Option<&ShardState>) -> (Vec<u8>, Vec<u8>) {
    match shard {
        Some(shard) => keys::records(shard.descriptor.range),
        None => {
            debug_assert_eq!(shard_id, ShardId::CATALOG);
            keys::catalog_rows()
        }
    }
}

/// Builds one snapshot file.
pub(crate) struct SnapshotBuilder {
    shared: Arc<MachineShared>,
    /// The cut that it copies; `None`: it refuses to build.
    cut: Option<CutMark>,
    /// Whether a start waits for it.
    is_demanded: bool,
}

impl SnapshotBuilder {
    /// Starts a cut at the applied position; `None` while another one is being copied.
    pub(crate) fn begin(shared: &Arc<MachineShared>) -> Option<Self> {
        let cut = Some(Self::begin_cut(shared, true)?);
        Some(Self { shared: shared.clone(), cut, is_demanded: false })
    }

    /// The builder that Raft demands at a start that finds the log purged beyond the snapshot. If it cannot
    /// build, it gives the latest snapshot.
    pub(crate) fn demanded(shared: &Arc<MachineShared>) -> Self {
        // Without a snapshot and without the log, a parent has nothing left that its newborns could use.
        let spares_newborns = !matches!(current(shared), Ok(None));
        let cut = Self::begin_cut(shared, spares_newborns);
        Self { shared: shared.clone(), cut, is_demanded: true }
    }

    fn begin_cut(shared: &Arc<MachineShared>, spares_newborns: bool) -> Option<CutMark> {
        let mut cut = shared.cut.lock();
        // A newborn's beginning lies in this replica's file and log as they are.
        let stops = *shared.stopping.borrow();
        if cut.is_some() || stops || spares_newborns && shared.births.is_parent(shared.shard_id) {
            // Whoever has asked for it waits for its end.
            shared.builds.send_modify(|_| {});
            return None;
        }
        let header = Header::clone(&shared.header.load());
        let new = cut.insert(Cut::new(shared.shard_id, header, shared.maps.store.pins()));
        shared.builds.send_modify(|builds| *builds += 1);
        Some(new.mark.clone())
    }

    /// What Raft gets instead of a snapshot that has no room. A running replica that has none gives one
    /// without a position or a file, which Raft ignores. A start cannot go on with that.
    fn last_snapshot(&self) -> io::Result<Option<Snapshot>> {
        let found = current(&self.shared)?;
        if found.is_some() || self.is_demanded {
            return Ok(found);
        }
        let snapshot = placeholder_file(self.shared.group, None);
        Ok(Some(Snapshot { meta: SnapshotMeta::default(), snapshot }))
    }
}

impl Drop for SnapshotBuilder {
    fn drop(&mut self) {
        let Some(mark) = &self.cut else { return };
        // Before the cut, which a commit may hold for long: others may be built meanwhile.
        self.shared.builds.send_modify(|builds| *builds -= 1);
        self.shared.offload.in_place(&mut || Cut::end(&mut self.shared.cut.lock(), mark));
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let Some(mark) = self.cut.clone() else {
            let error = || io::Error::other("no snapshot of this replica can be built now");
            return current(&self.shared)?.ok_or_else(error);
        };
        let (done, built) = oneshot::channel();
        let shared = self.shared.clone();
        let work = Box::new(move || drop(done.send(write_file(&shared, &mark))));
        self.shared.offload.spawn(work).await;
        match built.await.map_err(io::Error::other)? {
            Ok(file) => to_snapshot(file),
            // Raft would end over it. The one before it is as good as it was.
            Err(error) if is_no_space(&error) => {
                let shard = self.shared.shard_id.0;
                tracing::warn!(%error, shard, "no disk space for a snapshot; keeping the last one");
                self.last_snapshot()?.ok_or(error)
            }
            // So it would over this: the file that was loaded is as good as one of what it replaced.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                tracing::info!(shard = self.shared.shard_id.0, "a snapshot is not built: {error}");
                current(&self.shared)?.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }
}

/// What ends a copy whose replica has got another state meanwhile, or has stopped.
fn overtaken() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the replica has got another state meanwhile")
}

fn write_file(shared: &MachineShared, mark: &CutMark) -> io::Result<SnapshotFile> {
    let header = match Cut::marked(&mut shared.cut.lock(), mark) {
        Some(cut) => cut.header.clone(),
        None => return Err(overtaken()),
    };
    let content = SnapshotContent { membership: header.membership, shard: header.shard };
    let mut writer = shared
        .snapshots
        .create(SnapshotHeader {
            format: wire::FORMAT_VERSION,
            group: shared.group,
            position: header.applied.map(position),
            meta: wire::encode_stored(&content),
        })
        .map_err(keep_kind)?;
    copy_rows(shared, mark, &mut writer)?;
    let file = writer.finish().map_err(keep_kind)?;
    failpoint!(shared.hooks, "snapshot.written");
    shared.snapshots.retain_latest(shared.group).map_err(io::Error::other)?;
    settle(shared).map_err(|error| shared.fail(&error))?;
    Ok(file)
}

/// The replica has a verified file: if a split made it, it does not need its parent any more.
fn settle(shared: &MachineShared) -> Result<(), StateError> {
    shared.births.settle(&*shared.state, shared.shard_id)
}

fn copy_rows(
    shared: &MachineShared,
    mark: &CutMark,
    writer: &mut SnapshotWriter,
) -> io::Result<()> {
    let prefix = keys::content_prefix(shared.shard_id).len();
    loop {
        let chunk = match Cut::marked(&mut shared.cut.lock(), mark) {
            Some(cut) => cut.next_chunk(&*shared.state).map_err(|error| shared.fail(&error))?,
            None => return Err(overtaken()),
        };
        if chunk.is_empty() {
            return Ok(());
        }
        for (key, value) in chunk {
            writer.push(&key[prefix..], &value).map_err(keep_kind)?;
        }
    }
}

/// The error as one of the file system, so that a full disk can be told from a failed one.
fn keep_kind(error: SnapshotError) -> io::Error {
    let kind = if let SnapshotError::Io { source, .. } = &error {
        source.kind()
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, error)
}

fn to_snapshot(file: SnapshotFile) -> io::Result<Snapshot> {
    Ok(Snapshot { meta: meta_of(&file)?, snapshot: file })
}

/// openraft's meta of a snapshot file.
pub(crate) fn meta_of(file: &SnapshotFile) -> io::Result<SnapshotMeta> {
    let content: SnapshotContent =
        wire::decode_stored("a snapshot's header", &file.header.meta).map_err(io::Error::other)?;
    let last_log_id = file
        .header
        .position
        .map(|position| crate::format::types::log_id(position.term, position.index));
    let last_membership = content.membership.into_stored().map_err(io::Error::other)?;
    Ok(SnapshotMeta { last_log_id, last_membership })
}

/// The replica's latest snapshot. The file that a replica was founded with has no position and is
/// no snapshot in openraft's sense.
pub(crate) fn current(shared: &MachineShared) -> io::Result<Option<Snapshot>> {
    // It reads from the disk, and waits while any replica's large file is removed.
    let latest = shared.offload.blocking(|| shared.snapshots.latest(shared.group));
    match latest.map_err(io::Error::other)? {
        Some(file) if file.header.position.is_some() => to_snapshot(file).map(Some),
        Some(_) | None => shared.births.of(shared.shard_id).map(|birth| birth.handle()).transpose(),
    }
}

/// Stands for a file that does not exist, where openraft needs only a snapshot's meta.
pub(crate) fn placeholder_file(group: GroupId, position: Option<LogPosition>) -> SnapshotFile {
    let header = SnapshotHeader { format: wire::FORMAT_VERSION, group, position, meta: Vec::new() };
    let (path, digest) = (std::path::PathBuf::new(), SnapshotDigest([0; 32]));
    SnapshotFile { path, header, rows: 0, bytes: 0, digest }
}

/// Replaces the replica's state by a received, verified file.
pub(crate) async fn install(
    shared: &Arc<MachineShared>,
    meta: &SnapshotMeta,
    file: SnapshotFile,
) -> io::Result<()> {
    let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
    tracing::info!(shard = shared.shard_id.0, index, rows = file.rows, "loading a snapshot");
    let content: SnapshotContent =
        wire::decode_stored("a snapshot's header", &file.header.meta).map_err(io::Error::other)?;
    let ended = match &content.shard {
        Some(shard) => shared.merges.give_up(&shard.descriptor, shared.stopped()).await?,
        None => Vec::new(),
    };
    let ended_ids: Vec<ShardId> = ended.iter().map(|shard| shard.shard_id).collect();
    let (done, taken) = oneshot::channel();
    let worker = shared.clone();
    let work = Box::new(move || {
        failpoint!(worker.hooks, "snapshot.received");
        let taken = take_over(&worker, file);
        let taken = taken.and_then(|file| note_ended(&worker, &ended, index).map(|()| file));
        drop(done.send(taken));
    });
    shared.offload.spawn(work).await;
    let file = taken.await.map_err(io::Error::other)?.map_err(|error| shared.fail(&error))?;
    let published = load_in_turn(shared, &file).await.and_then(|header| publish(shared, header));
    // Also if it stops: the file lies here already, and what it has taken in goes with this replica.
    ended_ids.into_iter().for_each(|shard| shared.merges.taken_in(shard));
    published
}

/// Loads a file when it is this replica's turn, the catalog's at once; on a full disk as often as it
/// takes.
async fn load_in_turn(shared: &Arc<MachineShared>, file: &SnapshotFile) -> io::Result<Header> {
    loop {
        // The catalog is small, and the node needs it for everything else.
        let mut turn = match &shared.catalog {
            Some(_) => None,
            None => tokio::select! {
                turn = shared.bulk.turn() => Some(turn),
                stopped = shared.stopped() => return Err(stopped),
            },
        };
        let (done, loaded) = oneshot::channel();
        let (worker, file) = (shared.clone(), file.clone());
        let work = Box::new(move || {
            *worker.count.lock() = None;
            let result = load(&worker, &file, turn.as_mut());
            let result = result.and_then(|header| settle(&worker).map(|()| header));
            let _ = worker
                .snapshots
                .retain_latest(worker.group)
                .inspect_err(|error| tracing::warn!(%error, "cannot delete an old snapshot file"));
            drop(done.send(result));
        });
        shared.offload.spawn(work).await;
        match loaded.await.map_err(io::Error::other)? {
            Ok(header) => return Ok(header),
            // Raft would end over it. Loading may be done again, and there may be room then.
            Err(StateError::NoSpace) => tokio::select! {
                () = tokio::time::sleep(ROOM_PAUSE) => {}
                stopped = shared.stopped() => return Err(stopped),
            },
            // Whoever opens the replica next finds the load unfinished, and begins it again. The
            // error keeps its cause, so that a failure during a stop is logged.
            Err(StateError::Io(error)) if *shared.stopping.borrow() => return Err(error),
            Err(error) if *shared.stopping.borrow() => return Err(io::Error::other(error)),
            Err(error) => return Err(shared.fail(&error)),
        }
    }
}

/// Notes what a snapshot ends, once its file lies where a start finds it.
fn note_ended(
    shared: &MachineShared,
    ended: &[ShardDescriptor],
    index: u64,
) -> Result<(), StateError> {
    ended.iter().for_each(|shard| shared.births.forget(shard.shard_id));
    let mut rows = Vec::new();
    for shard in ended {
        rows.extend(shared.births.adopt(shard.shard_id, shared.shard_id));
        rows.extend(shared.merges.note(shared.group, index, shard));
    }
    if rows.is_empty() { Ok(()) } else { shared.state.commit(Batch { rows }) }
}

/// The file where the replica's own files lie: a received one is there already.
fn take_over(shared: &MachineShared, file: SnapshotFile) -> Result<SnapshotFile, StateError> {
    if file.path.parent() == Some(shared.snapshots.dir()) {
        return Ok(file);
    }
    shared.snapshots.adopt(&file.path).map_err(damaged)
}

/// Publishes a loaded header, and the catalog's state with it.
pub(crate) fn publish(shared: &MachineShared, header: Header) -> io::Result<()> {
    if let Some(catalog) = &shared.catalog {
        let state = read_catalog(&*shared.state).map_err(|error| shared.fail(&error))?;
        catalog.send_replace(Arc::new(state));
    }
    shared.publish(header);
    Ok(())
}

/// The catalog as its rows say it.
pub(crate) fn read_catalog(state: &dyn StateStore) -> Result<CatalogState, StateError> {
    let (start, end) = keys::catalog_rows();
    let prefix = keys::content_prefix(ShardId::CATALOG).len();
    let mut rows = Vec::new();
    state.scan(&start[..]..&end[..], &mut |key, value| {
        rows.push((key[prefix..].to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    CatalogState::from_rows(rows).map_err(damaged)
}

/// Loads a file's rows in place of the replica's. May be cut anywhere and done again. In a `turn` it
/// leaves the store to others between two pieces, and ends if the replica stops.
pub(crate) fn load(
    shared: &MachineShared,
    file: &SnapshotFile,
    mut turn: Option<&mut BulkTurn>,
) -> Result<Header, StateError> {
    let content: SnapshotContent =
        wire::decode_stored("a snapshot's header", &file.header.meta).map_err(damaged)?;
    // Nobody copies on from a state that is being replaced.
    *shared.cut.lock() = None;
    let mark = keys::installing(shared.shard_id);
    let state = &*shared.state;
    let mut after_piece = || {
        let Some(turn) = &mut turn else {
            return if state.is_full() { Err(StateError::NoSpace) } else { Ok(()) };
        };
        if *shared.stopping.borrow() {
            return Err(StateError::Io(cancelled_by_stop()));
        }
        state.settle()?;
        turn.rest();
        Ok(())
    };
    state.commit(Batch { rows: vec![(mark.clone(), Some(vec![1]))] })?;
    state.checkpoint()?;
    let range = content.shard.as_ref().map_or(KeyRange::EMPTY, |shard| shard.descriptor.range);
    // The file says nothing of the keys that a missed split has given away, and a first file of none.
    let replaced = if file.header.position.is_some() { range } else { KeyRange::EMPTY };
    if let Some(old) = &shared.header.load().shard {
        shared.maps.keep_files(shared.shard_id, old.descriptor.range, replaced)?;
        let (start, end) = keys::records(old.descriptor.range);
        clear_range(state, &start[..]..&end[..], &mut after_piece)?;
    }
    shared.maps.keep_files(shared.shard_id, range, replaced)?;
    let (start, end) = content_bounds(shared.shard_id, content.shard.as_ref());
    clear_range(state, &start[..]..&end[..], &mut after_piece)?;

    let prefix = keys::content_prefix(shared.shard_id);
    let (mut batch, mut bytes) = (Batch::default(), 0);
    for row in shared.snapshots.read(&file.path).map_err(damaged)?.skip_digest() {
        let (key, value) = row.map_err(damaged)?;
        let mut full = prefix.clone();
        full.extend_from_slice(&key);
        bytes += value.len();
        batch.rows.push((full, Some(value)));
        if CHUNK_ROWS_MAX.get() <= batch.rows.len() || CHUNK_BYTES_MAX.get() <= bytes {
            state.commit(std::mem::take(&mut batch))?;
            bytes = 0;
            after_piece()?;
        }
    }
    let header = Header {
        applied: file.header.position.map(|position| (position.term, position.index)),
        membership: content.membership,
        shard: content.shard,
    };
    batch.rows.push((keys::header(shared.shard_id), Some(wire::encode_stored(&header))));
    batch.rows.push((mark, None));
    state.commit(batch)?;
    state.checkpoint()?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{ClassId, Key};
    use anchorhold_storage::MemoryState;
    use anchorhold_storage::fs::MemoryFs;
    use anchorhold_storage::map_store::MapStore;

    use super::*;

    fn pins() -> MapPins {
        MapStore::open(Arc::new(MemoryFs::new()), "/maps".as_ref()).unwrap().pins()
    }

    fn key(number: u128) -> Vec<u8> {
        keys::record(&(number << 64).to_be_bytes())
    }

    #[test]
    fn long_rows_are_copied_a_few_at_a_time() {
        let state = MemoryState::new();
        let row = |one: u128| (key(one), Some(vec![7; 400_000]));
        state.commit(Batch { rows: (0..10).map(row).collect() }).unwrap();
        let range = KeyRange { start: Key(0), end: Some(Key(10 << 64)) };
        let descriptor = ShardDescriptor::found(ShardId(5), range, ClassId(1), &[]);
        let header = Header { shard: Some(ShardState::new(descriptor)), ..Header::default() };
        let mut cut = Cut::new(ShardId(5), header, pins());
        let mut copied = cut.next_chunk(&state).unwrap();
        // The rest as it was, whatever comes of it.
        let changed: Vec<_> = (0..10).map(|one| (key(one), None)).collect();
        cut.keep_before_images(&state, &changed).unwrap();
        state.commit(Batch { rows: changed }).unwrap();
        loop {
            let chunk = cut.next_chunk(&state).unwrap();
            if chunk.is_empty() {
                break;
            }
            copied.extend(chunk);
        }
        let copied: Vec<_> = copied.into_iter().map(|(key, value)| (key, Some(value))).collect();
        assert!(copied == (0..10).map(row).collect::<Vec<_>>());
    }

    /// The child changes its rows as soon as it is born, and the parent's cut does not see it.
    #[test]
    fn a_cut_that_a_split_overtakes_still_holds_what_was_there() {
        for copied_chunks in 0..4 {
            let state = MemoryState::new();
            let rows: Vec<_> = (0..1_400_u128).map(|one| (key(one), Some(vec![7; 9]))).collect();
            state.commit(Batch { rows: rows.clone() }).unwrap();
            let range = KeyRange { start: Key(0), end: Some(Key(1_400 << 64)) };
            let descriptor = ShardDescriptor::found(ShardId(5), range, ClassId(1), &[]);
            let (_, child) = descriptor.split(Key(800 << 64), ShardId(6));
            let shard = Some(ShardState::new(descriptor));
            let header = Header { shard, ..Header::default() };
            let mut cut = Cut::new(ShardId(5), header, pins());
            let mut copied = Vec::new();
            for _ in 0..copied_chunks {
                copied.extend(cut.next_chunk(&state).unwrap());
            }
            cut.detach(&state, child.range).unwrap();
            // The child's own commits, and one of the parent's.
            let changed = vec![
                (key(801), None),
                (key(1_399), Some(vec![1])),
                (keys::record(&((900 << 64) + 1_u128).to_be_bytes()), Some(vec![2])),
            ];
            state.commit(Batch { rows: changed }).unwrap();
            let own = vec![(key(799), Some(vec![3]))];
            cut.keep_before_images(&state, &own).unwrap();
            state.commit(Batch { rows: own }).unwrap();
            loop {
                let chunk = cut.next_chunk(&state).unwrap();
                if chunk.is_empty() {
                    break;
                }
                copied.extend(chunk);
            }
            let copied: Vec<_> =
                copied.into_iter().map(|(key, value)| (key, Some(value))).collect();
            assert_eq!(copied.len(), rows.len(), "after {copied_chunks} chunks");
            assert!(copied == rows, "after {copied_chunks} chunks");
        }
    }
}
