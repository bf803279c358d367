//! The state machine of one replica: applies committed entries, one atomic batch each.
//!
//! A batch holds the changed rows together with the applied position, so that the state always
//! says itself how far it has come. Nothing is applied before this node's own log has fsynced it:
//! after a power loss the state would otherwise be ahead of the log.
//!
//! Not here: deciding what an entry changes (`model`), snapshot files (`crate::snapshot`).

pub(crate) mod digest;
pub(crate) mod dropped_maps;
pub(crate) mod kept_maps;
pub(crate) mod maps;
pub(crate) mod pending_merges;
pub(crate) mod pending_splits;
mod row_count;
pub(crate) mod snapshot;
pub(crate) mod stale_copy;
pub(crate) mod throttle;
pub(crate) mod view;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(debug_assertions)]
use anchorhold_model::Key;
use anchorhold_model::apply::{Applied as AppliedEntry, OperationRecord, apply_encoded};
use anchorhold_model::catalog::{self, CatalogState};
use anchorhold_model::{
    Anchor, AnchorId, Changes, KeyRange, NodeId, OperationId, Outcome, Records, Replica, ReplicaId,
    ReplicaRole, RowTotals, ShardId, ShardState, Write, row,
};
use anchorhold_storage::snapshot::{SnapshotFile, SnapshotStore};
use anchorhold_storage::{Batch, GroupId, Limit, LogStore, StateError, StateStore};
use arc_swap::ArcSwap;
use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::error::cancelled_by_stop;
use crate::format::damaged;
use crate::format::header::Header;
use crate::format::keys;
use crate::format::types::{
    Entry, EntryPayload, LogId, Membership, Payload, Reply, Snapshot, SnapshotMeta,
    StoredMembership, TypeConfig, log_id,
};
use crate::format::wire;
#[cfg(debug_assertions)]
use crate::hooks::{Hooks, Mutant};
use crate::seams::{Exit, Offload};
use crate::state_machine::digest::Wanted;
use crate::state_machine::maps::Maps;
use crate::state_machine::pending_merges::Merges;
use crate::state_machine::pending_splits::Births;
use crate::state_machine::row_count::RowCount;
use crate::state_machine::snapshot::{Cut, ROOM_PAUSE, SnapshotBuilder};
use crate::state_machine::throttle::Bulk;
use crate::state_machine::view::Views;

/// How long a count for a split is kept right when no split comes, in milliseconds of shard time.
const PREPARATION_KEEP_MS: u64 = 60_000;

/// Bytes of entries that are applied before other tasks have their turn: a replica that catches up has
/// thousands of entries, and waits for nothing between them.
const TURN_BYTES: Limit = Limit::new(64 << 10, 64);
/// A turn has at most so many entries, however small.
const TURN_ENTRIES: Limit = Limit::new(16, 1);

/// How far a replica has come, as others wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    /// One past the applied index.
    pub(crate) end: u64,
    /// The shard's revision.
    pub(crate) revision: u64,
}

/// What the apply task shares with readers and with the snapshot builder.
pub(crate) struct MachineShared {
    pub(crate) group: GroupId,
    pub(crate) shard_id: ShardId,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) maps: Arc<Maps>,
    /// Bytes of its rows that were in the map store at the last collection.
    pub(crate) map_file_bytes: AtomicU64,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) exit: Arc<dyn Exit>,
    pub(crate) bulk: Arc<Bulk>,
    /// Guards every commit of this replica's rows against a snapshot's cut. A commit that waits for
    /// a slow disk holds it, and `count`: whoever else wants them waits off the async threads.
    pub(crate) cut: Mutex<Option<Cut>>,
    /// Point-in-time views that clients read. Opened under the lock of `cut`.
    pub(crate) views: Views,
    /// Snapshot files that are being built. Whoever waits is told of refusals, too.
    pub(crate) builds: watch::Sender<usize>,
    /// Who waits for a cut at an index to come.
    pub(crate) wanted: Mutex<Option<Wanted>>,
    /// A count of the rows behind the key of a split that is near. Locked after `cut`.
    pub(crate) count: Mutex<Option<RowCount>>,
    pub(crate) births: Arc<Births>,
    pub(crate) merges: Arc<Merges>,
    pub(crate) header: ArcSwap<Header>,
    /// The shard's state alone, for readers. Of no meaning in the catalog.
    pub(crate) shard: ArcSwap<ShardState>,
    pub(crate) applied: watch::Sender<Applied>,
    /// Counts the beginnings and ends of loads of a snapshot: odd while the rows are a part of one.
    pub(crate) loads: AtomicU64,
    /// Set when the replica stops: nothing that is waited for comes any more.
    pub(crate) stopping: watch::Sender<bool>,
    /// The catalog's state; `None` in a shard.
    pub(crate) catalog: Option<Arc<watch::Sender<Arc<CatalogState>>>>,
    #[cfg(debug_assertions)]
    pub(crate) hooks: Hooks,
}

impl MachineShared {
    /// A failed state store is never written again: the process ends and recovery rebuilds it.
    pub(crate) fn fail(&self, error: &StateError) -> io::Error {
        self.exit.exit(&format!("the state of {:?} cannot be used: {error}", self.shard_id));
        io::Error::other(error.to_string())
    }

    /// Commits rows and the header in one batch, then publishes the header.
    fn commit(&self, rows: Vec<row::Row>, header: Header) -> io::Result<()> {
        self.store(rows, &header)?;
        self.publish(header);
        Ok(())
    }

    /// Commits rows and the header in one batch.
    fn store(&self, mut rows: Vec<row::Row>, header: &Header) -> io::Result<()> {
        rows.push((keys::header(self.shard_id), Some(wire::encode_stored(header))));
        self.write(Batch { rows }, header).map_err(|error| self.fail(&error))
    }

    /// Brings a batch into the state. In the common case that only touches memory, and is done on
    /// this thread: handing the thread's other tasks over to another one, as blocking work must,
    /// costs more than the batch itself.
    fn write(&self, batch: Batch, header: &Header) -> Result<(), StateError> {
        if let Some(mut cut) = self.cut.try_lock()
            && cut.is_none()
            && self.views.is_empty()
            && self.count.try_lock().is_some_and(|count| count.is_none())
            && !self.state.commit_may_wait()
            && !maps::has_map(&batch)
        {
            self.state.commit(batch)?;
            self.begin_wanted(&mut cut, header);
            return Ok(());
        }
        let mut batch = Some(batch);
        let mut result = Ok(());
        self.offload.in_place(&mut || {
            let mut cut = self.cut.lock();
            if let (Some(cut), Some(batch)) = (cut.as_mut(), batch.as_ref()) {
                result = cut.keep_before_images(&*self.state, &batch.rows);
            }
            if let (Ok(()), Some(batch)) = (&result, batch.as_ref()) {
                result = self.views.keep(&*self.state, &batch.rows);
            }
            let mut count = self.count.lock();
            if let (Ok(()), Some(count), Some(batch)) = (&result, count.as_mut(), batch.as_ref()) {
                result = count.follow(&*self.state, &batch.rows);
            }
            if result.is_ok() {
                result = self.state.commit(batch.take().unwrap_or_default());
            }
            if result.is_ok() {
                self.begin_wanted(&mut cut, header);
            }
        });
        result
    }

    /// Counts in the background, chunk by chunk: commits go on between them.
    fn count_rows(&self) {
        loop {
            let mut count = self.count.lock();
            let Some(counting) = count.as_mut() else { return };
            match counting.step(&*self.state) {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    self.fail(&error);
                    return;
                }
            }
            drop(count);
            std::thread::yield_now();
        }
    }

    /// Waits while the state has no room for more rows: here that takes no thread, and ends with the
    /// replica. The catalog does not wait: it is small, and tells the node what relieves it.
    async fn wait_for_room(&self) -> io::Result<()> {
        while self.catalog.is_none() && self.state.is_full() {
            tokio::select! {
                () = tokio::time::sleep(ROOM_PAUSE) => {}
                stopped = self.stopped() => return Err(stopped),
            }
        }
        Ok(())
    }

    /// Comes back when the replica stops.
    pub(crate) async fn stopped(&self) -> io::Error {
        // The sender lies beside: it does not go before.
        drop(self.stopping.subscribe().wait_for(|stops| *stops).await);
        cancelled_by_stop()
    }

    /// Makes a header visible to readers and wakes who waits for it.
    pub(crate) fn publish(&self, header: Header) {
        let applied = Applied {
            end: header.applied.map_or(0, |(_, index)| index + 1),
            revision: header.shard.as_ref().map_or(0, |shard| shard.revision),
        };
        if let Some(shard) = &header.shard {
            self.shard.store(Arc::new(shard.clone()));
        }
        self.header.store(Arc::new(header));
        self.applied.send_replace(applied);
    }
}

/// A shard's rows, as `model::apply` reads them.
pub(crate) struct StoredRecords<'a> {
    pub(crate) state: &'a dyn StateStore,
    pub(crate) shard: &'a ShardState,
    pub(crate) count: &'a Mutex<Option<RowCount>>,
}

impl Records for StoredRecords<'_> {
    type Error = StateError;

    fn shard(&self) -> &ShardState {
        self.shard
    }

    fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, StateError> {
        let row = self.state.get(&keys::anchor(id))?;
        row.map(|row| row::decode_anchor(&row).map(Arc::new).map_err(damaged)).transpose()
    }

    fn operation(
        &self,
        id: AnchorId,
        operation: OperationId,
    ) -> Result<Option<OperationRecord>, StateError> {
        let row = self.state.get(&keys::record(&row::operation_key(id, operation)))?;
        row.map(|row| row::decode_operation(&row).map_err(damaged)).transpose()
    }

    fn claim(&self, slot: AnchorId) -> Result<Option<anchorhold_model::AliasClaim>, StateError> {
        let row = self.state.get(&keys::record(&row::claim_key(slot)))?;
        row.map(|row| row::decode_claim(&row).map_err(damaged)).transpose()
    }

    fn totals(&self, range: KeyRange) -> Result<RowTotals, StateError> {
        match self.count.lock().as_mut().filter(|count| count.range == range) {
            Some(count) => count.finish(self.state),
            None => RowCount::new(range, self.shard.shard_time).finish(self.state),
        }
    }
}

#[cfg(debug_assertions)]
impl Hooks {
    /// [`anchorhold_model::apply()`]; for a mutant, as if every write had been routed rightly.
    pub(crate) fn apply(
        &self,
        records: &StoredRecords<'_>,
        entry: &anchorhold_model::Entry,
    ) -> Result<AppliedEntry, StateError> {
        let is_of_anchor = |write: &Write| {
            matches!(
                write,
                Write::Create(_) | Write::Update { .. } | Write::Edit { .. } | Write::Delete { .. }
            )
        };
        if !self.has(Mutant::EpochUnchecked)
            || !entry.commands.iter().all(|command| is_of_anchor(&command.write))
        {
            return apply_encoded(records, entry);
        }
        let (mut entry, mut shard) = (entry.clone(), ShardState::clone(records.shard));
        entry.commands.iter_mut().for_each(|command| command.epoch = shard.descriptor.epoch);
        shard.descriptor.range = KeyRange { start: Key(0), end: None };
        let mut applied = apply_encoded(&StoredRecords { shard: &shard, ..*records }, &entry)?;
        applied.changes.shard.descriptor.range = records.shard.descriptor.range;
        Ok(applied)
    }
}

/// Receives the changes that a state machine makes. Called on the apply path, in log order.
pub(crate) trait ApplyObserver: Send + Sync + 'static {
    /// Called just before `applied`, with the state before the entry and its changes of anchors.
    fn journaled(&self, _before: &ShardState, _applied: &AppliedEntry) {}
    /// An entry was applied and committed to the state.
    fn applied(&self, shard: ShardId, changes: &Changes);
    /// The shard's records are being replaced by a snapshot.
    fn removed(&self, shard: ShardId);
}

/// The state machine as openraft drives it.
pub(crate) struct Machine {
    pub(crate) shared: Arc<MachineShared>,
    listener: Arc<dyn ApplyObserver>,
    durable: watch::Receiver<u64>,
    /// Told when a snapshot has replaced the records as a whole.
    replaced: Box<dyn Fn() + Send + Sync>,
    /// Dropped with the machine: from then on nothing is applied.
    _alive: Option<oneshot::Sender<()>>,
}

impl Machine {
    pub(crate) fn new(
        shared: Arc<MachineShared>,
        listener: Arc<dyn ApplyObserver>,
        durable: watch::Receiver<u64>,
        replaced: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        Self { shared, listener, durable, replaced, _alive: None }
    }

    /// Gives what ends when nothing is applied by this machine any more: openraft lets one that is shut
    /// down go through what was handed to it before.
    pub(crate) fn watched(mut self) -> (Self, oneshot::Receiver<()>) {
        let (alive, ended) = oneshot::channel();
        self._alive = Some(alive);
        (self, ended)
    }

    pub(crate) async fn apply_entry(&mut self, entry: Entry) -> io::Result<Reply> {
        let index = entry.log_id.index;
        // Nearly always there already: waiting costs more.
        let known_end = *self.durable.borrow();
        let durable_end = if index < known_end {
            known_end
        } else {
            tokio::select! {
                biased;
                waited = self.durable.wait_for(|end| index < *end) => match waited {
                    Ok(end) => *end,
                    Err(_) if *self.shared.stopping.borrow() => return Err(cancelled_by_stop()),
                    Err(_) => return Err(io::Error::other("the log was closed")),
                },
                stopped = self.shared.stopped() => return Err(stopped),
            }
        };
        #[cfg(debug_assertions)]
        self.shared.hooks.promise(self.shared.group, |promise| promise.log_end = index + 1);
        self.shared.wait_for_room().await?;
        let mut header = Header::clone(&self.shared.header.load());
        // openraft's suite applies entries that no log has; its gate is open beyond all of them.
        let has_log = durable_end != u64::MAX;
        let skipped = header.applied.filter(|(_, applied)| has_log && applied + 1 != index);
        if let Some((_, applied)) = skipped {
            let message = format!("entry {index} cannot be applied after entry {applied}");
            return Err(io::Error::other(message));
        }
        header.applied = Some(wire::to_wire_log_id(&entry.log_id));
        match entry.payload {
            EntryPayload::Blank => {
                self.shared.commit(Vec::new(), header)?;
                Ok(Reply::None)
            }
            EntryPayload::Membership(membership) => {
                failpoint!(self.shared.hooks, "membership.apply");
                header.membership = (&StoredMembership::new(
                    Some(log_id(entry.log_id.leader_id.term, index)),
                    membership.clone(),
                ))
                    .into();
                if let Some(shard) = &header.shard {
                    let replicas = replicas_of(&membership);
                    header.shard = Some(anchorhold_model::shard::apply_membership(shard, replicas));
                }
                self.shared.commit(Vec::new(), header)?;
                Ok(Reply::None)
            }
            EntryPayload::Normal(payload) => self.apply_normal(&payload, header).await,
        }
    }

    async fn apply_normal(&mut self, payload: &Payload, header: Header) -> io::Result<Reply> {
        let content = payload.0.get(1..).unwrap_or_default();
        match &self.shared.catalog {
            Some(_) => self.apply_catalog(content, header),
            None => self.apply_shard(content, header).await,
        }
    }

    async fn apply_shard(&self, content: &[u8], mut header: Header) -> io::Result<Reply> {
        let entry = row::decode_entry(content).map_err(io::Error::other)?;
        let Some(shard) = header.shard.take() else {
            return Err(io::Error::other("a shard's entry reached a group without a shard"));
        };
        let (state, count) = (&*self.shared.state, &self.shared.count);
        let records = StoredRecords { state, shard: &shard, count };
        let mut applied = None;
        #[cfg(debug_assertions)]
        let mut run = || applied = Some(self.shared.hooks.apply(&records, &entry));
        #[cfg(not(debug_assertions))]
        let mut run = || applied = Some(apply_encoded(&records, &entry));
        if entry.commands.iter().any(|command| matches!(command.write, Write::Split { .. })) {
            // It may have to count rows: that takes a while.
            self.shared.offload.in_place(&mut run);
        } else {
            run();
        }
        let applied = applied.ok_or_else(|| io::Error::other("nothing was applied"))?;
        let applied = applied.map_err(|error| self.shared.fail(&error))?;
        let changes = &applied.changes;
        header.shard = Some(changes.shard.clone());
        let mut rows: Vec<_> =
            applied.rows().map(|(key, value)| (keys::record(&key), value)).collect();
        let birth = changes.child.as_deref().map(|child| {
            let index = header.applied.map_or(0, |(_, index)| index);
            let (birth, child_rows) = pending_splits::rows(self.shared.shard_id, index, child);
            rows.extend(child_rows);
            birth
        });
        let is_split = birth.is_some();
        if let Some(source) = &changes.absorbed {
            self.shared.merges.take_in(self.shared.group, source, self.shared.stopped()).await?;
            let index = header.applied.map_or(0, |(_, index)| index);
            let source = &source.state.descriptor;
            rows.extend(self.shared.births.adopt(source.shard_id, self.shared.shard_id));
            rows.extend(self.shared.merges.note(self.shared.group, index, source));
        }
        if let Some(child) = &changes.child {
            let mut kept = Ok(());
            self.shared.offload.in_place(&mut || {
                if let Some(cut) = self.shared.cut.lock().as_mut() {
                    kept = cut.detach(&*self.shared.state, child.descriptor.range);
                }
            });
            kept.map_err(|error| self.shared.fail(&error))?;
        }
        // Known before the parent's range shrinks: nobody else may take the child's keys.
        birth.into_iter().for_each(|birth| self.shared.births.add(birth));
        self.shared.commit(rows, header)?;
        self.listener.journaled(&shard, &applied);
        self.listener.applied(self.shared.shard_id, changes);
        if is_split {
            *self.shared.count.lock() = None;
            self.shared.births.announce();
        }
        if let Some(source) = &changes.absorbed {
            *self.shared.count.lock() = None;
            self.shared.merges.taken_in(source.state.descriptor.shard_id);
        }
        self.follow_preparations(&entry, &applied.outcomes, &changes.shard);
        Ok(Reply::Shard(Arc::new(applied.outcomes)))
    }

    /// Begins to count for a split that is near, and gives up a count that nobody came for. The lock
    /// is not held where the work is handed out: in a simulation it is done at once.
    fn follow_preparations(
        &self,
        entry: &anchorhold_model::Entry,
        outcomes: &[Outcome],
        shard: &ShardState,
    ) {
        let is_old = |count: &RowCount| {
            count.since.0.saturating_add(PREPARATION_KEEP_MS) < shard.shard_time.0
        };
        let mut begins = false;
        let mut count = self.shared.count.lock();
        if count.as_ref().is_some_and(is_old) {
            *count = None;
        }
        for (command, outcome) in entry.commands.iter().zip(outcomes) {
            let Write::PrepareSplit { at } = command.write else { continue };
            let range = KeyRange { start: at, end: shard.descriptor.range.end };
            let is_counted = count.as_ref().is_some_and(|count| count.range == range);
            if *outcome == Outcome::SplitPrepared && !is_counted {
                *count = Some(RowCount::new(range, shard.shard_time));
                begins = true;
            }
        }
        drop(count);
        if begins {
            let shared = self.shared.clone();
            tokio::spawn(self.shared.offload.spawn(Box::new(move || shared.count_rows())));
        }
    }

    fn apply_catalog(&self, content: &[u8], header: Header) -> io::Result<Reply> {
        let entry = row::decode_catalog_entry(content).map_err(io::Error::other)?;
        let Some(sender) = &self.shared.catalog else {
            return Err(io::Error::other("a catalog entry reached a shard"));
        };
        let mut next = CatalogState::clone(&sender.borrow());
        let (mut outcomes, changes) = catalog::apply_entry(&mut next, &entry);
        let mut rows = Vec::with_capacity(changes.len());
        for change in &changes {
            let (key, value) = change.row();
            let mut full = keys::content_prefix(ShardId::CATALOG);
            full.extend_from_slice(&key);
            rows.push((full, value));
        }
        self.shared.store(rows, &header)?;
        // Whoever has waited for the entry's index looks at the catalog next.
        if !changes.is_empty() {
            sender.send_replace(Arc::new(next));
        }
        self.shared.publish(header);
        // A node proposes one command an entry.
        Ok(outcomes.pop().map_or(Reply::None, |outcome| Reply::Catalog(Arc::new(outcome))))
    }
}

fn replicas_of(membership: &Membership) -> Vec<Replica> {
    let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
    let replica = |(id, node): (&u64, &crate::format::types::PeerNode)| Replica {
        replica_id: ReplicaId(*id),
        node_id: NodeId(node.node_id),
        role: if voters.contains(id) { ReplicaRole::Voter } else { ReplicaRole::Learner },
    };
    membership.nodes().map(replica).collect()
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let header = self.shared.header.load();
        let membership = header.membership.clone().into_stored().map_err(io::Error::other)?;
        Ok((header.applied.map(wire::from_wire_log_id), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut count, mut bytes) = (0, 0);
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let entry = crate::log::resolve(&*self.shared.log, self.shared.group, entry)?;
            count += 1;
            if let EntryPayload::Normal(Payload(content)) = &entry.payload {
                bytes += content.len();
            }
            if TURN_ENTRIES.get() <= count || TURN_BYTES.get() <= bytes {
                (count, bytes) = (0, 0);
                match self.shared.catalog {
                    // Every request needs the catalog, so it waits for no shard.
                    Some(_) => tokio::task::yield_now().await,
                    None => self.shared.bulk.yield_in_line().await,
                }
            }
            let reply = self.apply_entry(entry).await?;
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    /// openraft forces a build at a start if damage has purged the log beyond the latest snapshot.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        SnapshotBuilder::begin(&self.shared)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::demanded(&self.shared)
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        self.shared.loads.fetch_add(1, Ordering::SeqCst);
        // What was derived from the old rows must not take the entries that come after the new ones.
        self.listener.removed(self.shared.shard_id);
        crate::state_machine::snapshot::install(&self.shared, meta, snapshot).await?;
        // Who heard late of an earlier replacement may have looked at rows that were half there.
        self.listener.removed(self.shared.shard_id);
        self.shared.loads.fetch_add(1, Ordering::SeqCst);
        (self.replaced)();
        // Its range may be another now: room for replicas that wait.
        self.shared.births.changed.notify_one();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        crate::state_machine::snapshot::current(&self.shared)
    }
}

#[cfg(test)]
mod golden;
