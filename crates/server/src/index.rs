//! Keeps the derived indexes of every replica on this node: positions, summaries, radio tags and expiries.
//!
//! Input is what consensus applies ([`Listener`]); output is an index for each shard, and how far it has
//! come. Everything here is derived state: built from the records in the background, changed with each
//! applied entry, thrown away when a snapshot replaces them.
//!
//! Invariants: a query sees every change up to the view it waited for ([`ShardIndex::reach`]); an
//! anchor that is expired at the reached shard time has no position.
//!
//! Not here: what an index holds and how it is searched (the crate `index`), which shards to ask
//! (`coordinator`).

mod build_queue;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anchorhold_consensus::{INLINE_BYTES_MAX, Listener, Offload, Replica};
use anchorhold_index::contents::{Contents, FrameMerge, Loaded};
use anchorhold_index::{Frame, ReplicaIndex, RowsError};
use anchorhold_localization::ForestConfig;
use anchorhold_model::{
    Anchor, AnchorId, Changes, Frozen, Key, KeyRange, OperationId, ShardId, ShardState, Timestamp,
};
use anchorhold_storage::StateError;
use metrics::gauge;
use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use self::build_queue::BuildQueue;
use crate::telemetry::name;

/// The indexes of all shards of this node.
pub struct Indexes {
    shards: RwLock<BTreeMap<ShardId, Arc<ShardIndex>>>,
    offload: Arc<dyn Offload>,
    builds: Arc<BuildQueue>,
    /// One permit: a forest that is being compacted is in memory twice, and takes a core.
    compactions: Arc<Semaphore>,
    config: ForestConfig,
}

/// The indexes of one shard.
pub struct ShardIndex {
    contents: ReplicaIndex,
    reached: watch::Sender<Reached>,
    /// Where the records are, to build the index again after a split.
    source: OnceLock<Weak<dyn Source>>,
}

/// How long the sides of a split or a merged shard search what was there before they build their
/// own: the handing over comes first.
const BUILD_AFTER_SPLIT: Duration = Duration::from_secs(1);

const _: () = assert!(anchorhold_index::contents::ROW_MAP_BYTES_MAX == INLINE_BYTES_MAX);

/// How far an index has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// Whether it is built.
    pub ready: bool,
    /// The shard's revision.
    pub revision: u64,
    /// The shard's time.
    pub shard_time: Timestamp,
    /// Whether another index has taken its place, or none: this one goes no further.
    pub ended: bool,
}

impl Reached {
    fn includes(&self, revision: u64, shard_time: Timestamp) -> bool {
        self.ready && !self.ended && revision <= self.revision && shard_time <= self.shard_time
    }
}

/// What an index is built from.
pub trait Source: Send + Sync + 'static {
    /// The shard's applied state.
    fn state(&self) -> Arc<ShardState>;

    /// Visits all stored anchors and dedup entries.
    ///
    /// # Errors
    /// If the state cannot be read.
    fn scan(
        &self,
        visit_anchor: &mut dyn FnMut(Arc<Anchor>),
        visit_operation: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), StateError>;
}

impl Source for Replica {
    fn state(&self) -> Arc<ShardState> {
        Self::state(self)
    }

    fn scan(
        &self,
        visit_anchor: &mut dyn FnMut(Arc<Anchor>),
        visit_operation: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), StateError> {
        self.scan_records(visit_anchor, visit_operation)
    }
}

impl Listener for Indexes {
    fn opened(&self, replica: &Arc<Replica>) {
        self.open(replica.shard_id(), Arc::clone(replica) as Arc<dyn Source>);
    }

    fn applied(&self, shard: ShardId, changes: &Changes) {
        let Some(index) = self.shard(shard) else { return };
        // What a merge adds is in the next index: who waits for it must not be told that it is here.
        let merges = index.absorb(changes, changes.absorbed.is_none());
        for merge in merges {
            self.run_merge(&index, merge, None);
        }
        self.drop_stale_postings(&index);
        if let Some(child) = &changes.child {
            self.split(&index, &changes.shard, child);
        }
        if let Some(source) = &changes.absorbed {
            self.merge(&index, &changes.shard, source);
        }
    }

    fn replaced(&self, replica: &Arc<Replica>) {
        self.open(replica.shard_id(), Arc::clone(replica) as Arc<dyn Source>);
    }

    fn removed(&self, shard: ShardId) {
        let old = self.shards.write().remove(&shard);
        old.iter().for_each(|old| old.end());
    }
}

impl Indexes {
    /// No indexes yet. `offload` builds and merges them.
    pub fn new(offload: Arc<dyn Offload>, config: ForestConfig) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        // Two at least, so that one large shard does not hold up all others.
        let builds = Arc::new(BuildQueue::new(Arc::clone(&offload), cores.max(2)));
        let compactions = Arc::new(Semaphore::new(1));
        Self { shards: RwLock::default(), offload, builds, compactions, config }
    }

    /// The index of a shard, if this node has a replica of it.
    pub fn shard(&self, shard: ShardId) -> Option<Arc<ShardIndex>> {
        self.shards.read().get(&shard).cloned()
    }

    /// Starts to build a shard's index, in the place of an older one. Changes that are absorbed
    /// while the records are scanned are kept and win over what the scan saw.
    fn open(&self, shard: ShardId, source: Arc<dyn Source>) {
        let born = self.shard(shard).filter(|index| index.source.get().is_none());
        if let Some(index) = born {
            // A split's child searches what its parent had until its own index is built.
            self.build_later(index, source);
            return;
        }
        let index =
            Arc::new(ShardIndex::new(Contents::building(self.config), &source.state(), false));
        // Set once, here: the index is new.
        let _ = index.source.set(Arc::downgrade(&source));
        self.put(shard, Arc::clone(&index));
        // What was applied just before is in the records, and nobody says it again.
        index.catch_up(&source.state());
        build(&self.builds, self.config, index, source);
    }

    /// Puts an index in the place of an older one.
    fn put(&self, shard: ShardId, index: Arc<ShardIndex>) {
        let old = self.shards.write().insert(shard, index);
        old.iter().for_each(|old| old.end());
    }

    /// Builds an index that can be searched meanwhile.
    fn build_later(&self, index: Arc<ShardIndex>, source: Arc<dyn Source>) {
        // Set once, here: an index that has a source is never given to this.
        let _ = index.source.set(Arc::downgrade(&source));
        let (builds, config) = (Arc::clone(&self.builds), self.config);
        tokio::spawn(async move {
            tokio::time::sleep(BUILD_AFTER_SPLIT).await;
            build(&builds, config, index, source);
        });
    }

    /// Gives each side of a split an index of its own, which searches what the shard's had before
    /// beside what changes from now on, until it is built from the records.
    fn split(&self, index: &ShardIndex, parent: &ShardState, child: &ShardState) {
        // One that was not built itself has nothing to be searched yet. Asked first: it may be just
        // after what is inherited was taken.
        let ready = index.reached.borrow().ready;
        let inherited = index.contents.lock().inheritance();
        let whole = KeyRange { end: child.descriptor.range.end, ..parent.descriptor.range };
        let inherited = inherited.within(&whole);
        let heir = |state: &ShardState| {
            let contents = Contents::inheriting(self.config, inherited.clone());
            Arc::new(ShardIndex::new(contents, state, ready))
        };
        let (parent_index, child_index) = (heir(parent), heir(child));
        {
            let mut shards = self.shards.write();
            shards.insert(parent.descriptor.shard_id, Arc::clone(&parent_index));
            shards.insert(child.descriptor.shard_id, child_index);
        }
        index.end();
        // The child's comes with its replica, which is about to open.
        if let Some(source) = index.source.get().and_then(Weak::upgrade) {
            self.build_later(parent_index, source);
        }
    }

    /// Gives a shard that has taken another one in an index that searches what both had beside what
    /// changes from now on, until it is built from the records.
    fn merge(&self, index: &ShardIndex, merged: &ShardState, source: &Frozen) {
        let mut ready = index.reached.borrow().ready;
        let (left, right) = (index.contents.lock().inheritance(), source.state.descriptor.range);
        let own = KeyRange { end: Some(right.start), ..merged.descriptor.range };
        // A split a moment ago may have left each with old positions of the other's anchors.
        let mut both = left.within(&own);
        match self.shard(source.state.descriptor.shard_id) {
            Some(other) => {
                ready &= other.reached.borrow().ready;
                let inherited = other.contents.lock().inheritance();
                both.append(inherited.within(&right));
            }
            None => ready = false,
        }
        let contents = Contents::inheriting(self.config, both);
        let merged_index = Arc::new(ShardIndex::new(contents, merged, ready));
        self.put(merged.descriptor.shard_id, Arc::clone(&merged_index));
        if let Some(source) = index.source.get().and_then(Weak::upgrade) {
            self.build_later(merged_index, source);
        }
    }

    /// Counts a search, and compacts the frame's forest in the background if it is searched but not written.
    pub(crate) fn note_search(&self, index: &Arc<ShardIndex>, frame: Frame) {
        let take_permit = || Arc::clone(&self.compactions).try_acquire_owned().ok();
        let compaction = index.contents.lock().note_search(frame, take_permit);
        if let Some((merge, permit)) = compaction {
            self.run_merge(index, merge, Some(permit));
        }
    }

    fn run_merge(
        &self,
        index: &Arc<ShardIndex>,
        merge: FrameMerge,
        mut permit: Option<OwnedSemaphorePermit>,
    ) {
        let index = Arc::clone(index);
        let work = move || {
            let mut next = Some(merge);
            while let Some(FrameMerge { forest, job }) = next {
                let merged = job.run();
                next = index.contents.lock().install(forest, merged);
                drop(permit.take());
            }
        };
        drop(self.offload.spawn(Box::new(work)));
    }

    /// Builds an index's postings anew in the background, if many of them are stale.
    fn drop_stale_postings(&self, index: &Arc<ShardIndex>) {
        let Some(build) = index.contents.lock().begin_postings() else { return };
        let index = Arc::clone(index);
        self.builds.push(Box::new(move || {
            let source = index.source.get().and_then(Weak::upgrade).filter(|_| !index.has_ended());
            let mut scanned = source.and_then(|source| {
                let scanned = build.run(&|anchor, operation| scan(&*source, anchor, operation));
                scanned
                    .inspect_err(|error| tracing::error!(%error, "postings could not be built"))
                    .ok()
            });
            index.contents.lock().finish_postings(scanned.as_mut());
        }));
    }

    /// Whether an index can be searched horizontally. If not, that is prepared in the background.
    pub(crate) fn request_projections(&self, index: &Arc<ShardIndex>) -> bool {
        let mut contents = index.contents.lock();
        let (build, has_projections) = (contents.request_projections(), contents.has_projections());
        drop(contents);
        let Some(build) = build else { return has_projections };
        let index = Arc::clone(index);
        gauge!(name::INDEX_BUILDS).increment(1);
        self.builds.push(Box::new(move || {
            let source = index.source.get().and_then(Weak::upgrade).filter(|_| !index.has_ended());
            let scanned = source.and_then(|source| {
                let log = |error: &RowsError| {
                    tracing::error!(%error, "a horizontal index could not be built");
                };
                build
                    .run(&|anchor, operation| scan(&*source, anchor, operation))
                    .inspect_err(log)
                    .ok()
            });
            if index.contents.lock().finish_projections(scanned) {
                index.reached.send_modify(|_| {});
            }
            gauge!(name::INDEX_BUILDS).decrement(1);
        }));
        false
    }

    /// Waits until an index can be searched horizontally. False if it was replaced or the time was up.
    pub(crate) async fn reach_projections(
        &self,
        index: &Arc<ShardIndex>,
        timeout: Duration,
    ) -> bool {
        let mut receiver = index.reached.subscribe();
        let built = async {
            while !self.request_projections(index) {
                if index.has_ended() || receiver.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::time::timeout(timeout, built).await.unwrap_or(false)
    }

    /// Points in all indexes of this node.
    pub fn points(&self) -> usize {
        let shards: Vec<_> = self.shards.read().values().cloned().collect();
        shards.iter().map(|index| index.contents.lock().points()).sum()
    }

    /// Whether every index is built.
    pub fn ready(&self) -> bool {
        self.shards.read().values().all(|index| index.reached.borrow().ready)
    }
}

/// [`Source::scan`] as the crate `index` takes it.
fn scan(
    source: &dyn Source,
    visit_anchor: &mut dyn FnMut(Arc<Anchor>),
    visit_operation: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
) -> Result<(), RowsError> {
    source.scan(visit_anchor, visit_operation).map_err(RowsError::new)
}

/// Builds an index from its records, off the async threads.
fn build(
    builds: &Arc<BuildQueue>,
    config: ForestConfig,
    index: Arc<ShardIndex>,
    source: Arc<dyn Source>,
) {
    gauge!(name::INDEX_BUILDS).increment(1);
    let work = move || {
        if !index.has_ended() {
            index.build(&*source, config);
        }
        gauge!(name::INDEX_BUILDS).decrement(1);
    };
    builds.push(Box::new(work));
}

impl ShardIndex {
    fn new(contents: Contents, state: &ShardState, ready: bool) -> Self {
        let (revision, shard_time) = (state.revision, state.shard_time);
        let reached = Reached { ready, revision, shard_time, ended: false };
        let contents = ReplicaIndex::new(contents);
        Self { contents, reached: watch::Sender::new(reached), source: OnceLock::new() }
    }

    /// Takes in what one entry changed, and says so unless `is_said` is false.
    fn absorb(&self, changes: &Changes, is_said: bool) -> Vec<FrameMerge> {
        let mut contents = self.contents.lock();
        let merges = contents.absorb(changes);
        if is_said {
            // Under the lock, so that a build that ends now does not publish an older moment.
            self.reached.send_modify(|reached| {
                reached.revision = changes.shard.revision;
                reached.shard_time = changes.shard.shard_time;
            });
        }
        merges
    }

    /// Notes a state whose records are still to be scanned.
    fn catch_up(&self, state: &ShardState) {
        let _contents = self.contents.lock();
        self.reached.send_modify(|reached| {
            reached.revision = reached.revision.max(state.revision);
            reached.shard_time = reached.shard_time.max(state.shard_time);
        });
    }

    /// Lets go whoever waits for it: there is another one, or none.
    fn end(&self) {
        self.reached.send_modify(|reached| reached.ended = true);
    }

    /// Whether another index has taken its place, or none.
    pub fn has_ended(&self) -> bool {
        self.reached.borrow().ended
    }

    fn build(&self, source: &dyn Source, config: ForestConfig) {
        let is_projected = self.contents.lock().uses_projections();
        let scanned = Loaded::scan(
            &|anchor, operation| scan(source, anchor, operation),
            config,
            is_projected,
        );
        let loaded = match scanned {
            Ok(loaded) => loaded,
            Err(error) => {
                // Queries of this shard go on to other replicas; consensus deals with the store.
                tracing::error!(%error, "a position index could not be built");
                return;
            }
        };
        let mut contents = self.contents.lock();
        let shard_time = self.reached.borrow().shard_time;
        let inherited = contents.finish_build(loaded, shard_time);
        self.reached.send_modify(|reached| reached.ready = true);
        // Freeing a large index takes long, so writes must not wait for it.
        drop(contents);
        drop(inherited);
    }

    /// Whether it can be searched.
    pub(crate) fn is_ready(&self) -> bool {
        self.reached.borrow().ready
    }

    /// Whether the index is built and has seen a moment of its shard.
    pub fn has_reached(&self, revision: u64, shard_time: Timestamp) -> bool {
        self.reached.borrow().includes(revision, shard_time)
    }

    /// Waits until the index is built and has seen a moment of its shard. False if the index was
    /// replaced or the time was up.
    pub async fn reach(&self, revision: u64, shard_time: Timestamp, timeout: Duration) -> bool {
        if self.has_reached(revision, shard_time) {
            return true;
        }
        let is_over = |reached: &Reached| reached.ended || reached.includes(revision, shard_time);
        let mut receiver = self.reached.subscribe();
        let waited = tokio::time::timeout(timeout, receiver.wait_for(is_over)).await;
        matches!(waited, Ok(Ok(reached)) if !reached.ended)
    }

    /// The bytes of the stored feature maps; `None` unless the index is built and at this revision.
    pub(crate) fn map_bytes(&self, revision: u64) -> Option<u64> {
        let contents = self.contents.lock();
        let is_current = !contents.is_building() && self.reached.borrow().revision == revision;
        is_current.then(|| contents.map_bytes())
    }

    /// How far the index has come, and up to `count_max` anchors that have expired by then, after a
    /// time and key and in that order. `None` while it is being built.
    pub(crate) fn expired_after(
        &self,
        after: (Timestamp, Key),
        count_max: usize,
    ) -> Option<(Reached, Vec<(Timestamp, Key)>)> {
        let contents = self.contents.lock();
        let reached = *self.reached.borrow();
        let past = contents.expiries_after(after).take_while(|it| it.0 <= reached.shard_time);
        (!contents.is_building()).then(|| (reached, past.take(count_max).collect()))
    }
}

impl Deref for ShardIndex {
    type Target = ReplicaIndex;

    fn deref(&self) -> &ReplicaIndex {
        &self.contents
    }
}

#[cfg(test)]
mod tests;
