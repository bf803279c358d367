//! Keeps the derived indexes of every replica on this node: positions, summaries, radio tags and expiries.
//!
//! Input is what consensus applies ([`Listener`]); output are answers about one shard: its nearest
//! anchors, what is due for a sweep. Everything here is derived state: built from the records in
//! the background, changed with each applied entry, thrown away when a snapshot replaces them.
//!
//! Invariants: a query sees every change up to the view it waited for ([`ShardIndex::reach`]); an
//! anchor that is expired at the reached shard time has no position; memory grows with the rows' bytes,
//! however many distinct names and spaces they have.
//!
//! Not here: records, filters by content (`shard`), which shards to ask (`locate`).

mod build_queue;
pub mod contents;
mod forest;
mod lists;
mod map_sizes;
mod positions;
mod projections;
mod radio;
mod readers;
mod sorted_set;
pub(crate) mod summaries;
mod view;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anchorhold_consensus::{Listener, Offload, Replica};
use anchorhold_geometry::Ecef;
use anchorhold_localization::{ForestConfig, Neighbor, PositionError};
use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, Changes, Frozen, Key, KeyRange, OperationId, ShardId,
    ShardState, Space, Timestamp,
};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_storage::StateError;
use metrics::gauge;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use self::build_queue::BuildQueue;
use self::contents::{Contents, Due, FrameMerge, Loaded};
use self::forest::ForestKey;
use self::readers::Selection;
use self::summaries::SummaryView;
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
    contents: Mutex<Contents>,
    reached: watch::Sender<Reached>,
    /// Where the records are, to build the index again after a split.
    source: OnceLock<Weak<dyn Source>>,
}

/// How long the sides of a split or a merged shard search what was there before they build their
/// own: the handing over comes first.
const BUILD_AFTER_SPLIT: Duration = Duration::from_secs(1);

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

/// Whose anchors in which space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    /// The account.
    pub account: AccountNumber,
    /// The space.
    pub space: Space,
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
        let key = ForestKey::new(frame);
        let mut contents = index.contents.lock();
        if let Some(forest) = contents.positions.forests.get_mut(&key)
            && forest.note_search()
            && let Ok(permit) = Arc::clone(&self.compactions).try_acquire_owned()
            && let Some(job) = forest.compact()
        {
            drop(contents);
            self.run_merge(index, FrameMerge { forest: key, job }, Some(permit));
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
                let log = |error: &StateError| {
                    tracing::error!(%error, "a horizontal index could not be built");
                };
                build.run(&*source).inspect_err(log).ok()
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
        let contents = Mutex::new(contents);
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
        let loaded = match Loaded::scan_with(source, config, is_projected) {
            Ok(loaded) => loaded,
            Err(error) => {
                // Queries of this shard go on to other replicas; consensus deals with the store.
                tracing::error!(%error, "a position index could not be built");
                return;
            }
        };
        let mut contents = self.contents.lock();
        let shard_time = self.reached.borrow().shard_time;
        let inherited = std::mem::take(&mut contents.inherited);
        contents.finish_build(loaded, shard_time);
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

    /// The nearest anchors of a frame that pass, nearest first, ties by id.
    ///
    /// # Errors
    /// [`PositionError`] if the position or the distance is none.
    pub fn nearest(
        &self,
        frame: Frame,
        position: Ecef,
        k: usize,
        distance_m_max: f64,
        filter: &mut dyn FnMut(AnchorId) -> bool,
    ) -> Result<Vec<Neighbor<AnchorId>>, PositionError> {
        // A view is a pointer per tree: the search itself holds no lock.
        self.view(frame).nearest(position, k, distance_m_max, filter)
    }

    /// What can be found in a frame now. Searching it holds no lock.
    pub fn view(&self, frame: Frame) -> contents::View {
        self.view_for(frame, &FilterSpec::default())
    }

    /// The same with only a filter's candidates: the anchors that its viewer sees, and that have a map
    /// if it asks for one. Its other conditions are left to the caller.
    pub(crate) fn view_for(&self, frame: Frame, filter: &FilterSpec) -> contents::View {
        let selection = Selection::of(filter);
        self.contents.lock().view(frame, selection)
    }

    /// The summaries that a filter's viewer may scan; `None` while the index is being built.
    pub(crate) fn summaries(&self, filter: &FilterSpec) -> Option<SummaryView> {
        let contents = self.contents.lock();
        (!contents.is_building())
            .then(|| contents.summaries.view(&contents.positions.lists, filter))
    }

    /// The first expiry of a filter's candidates after one time, up to another.
    pub(crate) fn first_expiry(
        &self,
        filter: &FilterSpec,
        after: Timestamp,
        until: Timestamp,
    ) -> Option<Timestamp> {
        let (selection, contents) = (Selection::of(filter), self.contents.lock());
        let is_selected = |id| selection.includes(contents.positions.lists.get(id));
        let mut due =
            contents.expiries_after((after, Key(u128::MAX))).take_while(|it| it.0 <= until);
        due.find(|(_, key)| AnchorId::from_key(*key).is_ok_and(is_selected)).map(|it| it.0)
    }

    /// The first ids of a range that are a filter's candidates, ascending. The index must be built.
    pub(crate) fn candidate_ids(
        &self,
        mut range: KeyRange,
        filter: &FilterSpec,
        count_max: usize,
    ) -> Vec<AnchorId> {
        let Some(creator) = filter.creator.as_deref().map(radio::hash_creator) else {
            let selection = Selection::of(filter);
            return self.contents.lock().positions.ids(range, &selection, count_max);
        };
        let mut ids = Vec::new();
        while ids.len() < count_max {
            let mut keys = self.contents.lock().radio.keys(creator, range, count_max);
            let next = keys.get(count_max - 1).and_then(|last| last.next());
            self.retain_candidates(&mut keys, filter);
            ids.extend(keys.into_iter().filter_map(|key| AnchorId::from_key(key).ok()));
            let Some(next) = next else { break };
            range.start = next;
        }
        ids.truncate(count_max);
        ids
    }

    /// The bytes of the stored feature maps; `None` unless the index is built and at this revision.
    pub(crate) fn map_bytes(&self, revision: u64) -> Option<u64> {
        let contents = self.contents.lock();
        let is_current = !contents.is_building() && self.reached.borrow().revision == revision;
        is_current.then(|| contents.maps.total_bytes())
    }

    /// How many anchors have an audience; 0 while it is being built.
    pub(crate) fn restricted(&self) -> u64 {
        self.contents.lock().positions.lists.restricted() as u64
    }

    /// Keeps the keys of a filter's candidates. The index must be built.
    pub(crate) fn retain_candidates(&self, keys: &mut Vec<Key>, filter: &FilterSpec) {
        let sees_all = filter.viewer.is_none() || self.restricted() == 0;
        if sees_all && filter.feature_map_format.is_none() {
            return;
        }
        let selection = Selection::of(filter);
        let is_selected = |id| selection.includes(self.contents.lock().positions.lists.get(id));
        keys.retain(|key| AnchorId::from_key(*key).is_ok_and(is_selected));
    }

    /// Sorts the keys of anchors with links by creator. Each queue comes with the place of its creator in
    /// `first`, or with the length of that.
    pub(crate) fn by_creator(&self, keys: &[Key], first: &[String]) -> Vec<(usize, VecDeque<Key>)> {
        let mut queues: BTreeMap<Option<u64>, VecDeque<Key>> = BTreeMap::new();
        for &key in keys {
            let creator = self.contents.lock().radio.creator_of(key);
            queues.entry(creator).or_default().push_back(key);
        }
        let first = Vec::from_iter(first.iter().map(|it| Some(radio::hash_creator(it))));
        let place = |creator| first.iter().position(|it| *it == creator).unwrap_or(first.len());
        queues.into_iter().map(|(creator, queue)| (place(creator), queue)).collect()
    }

    /// Appends the keys of a range whose anchors may have a radio tag, ascending. The index must be
    /// built.
    pub(crate) fn radio_keys(&self, tag: &str, range: KeyRange, keys: &mut Vec<Key>) {
        self.keys_of(radio::hash(tag), range, keys);
    }

    /// The same for the anchors that may have a creator.
    pub(crate) fn creator_keys(&self, creator: &str, range: KeyRange) -> Vec<Key> {
        let mut keys = Vec::new();
        self.keys_of(radio::hash_creator(creator), range, &mut keys);
        keys
    }

    /// Whether the index is built and no anchor has this radio tag.
    pub(crate) fn lacks_tag(&self, tag: &str) -> bool {
        self.lacks(radio::hash(tag))
    }

    /// Whether the index is built and no anchor has this creator.
    pub(crate) fn lacks_creator(&self, creator: &str) -> bool {
        self.lacks(radio::hash_creator(creator))
    }

    fn lacks(&self, tag: u64) -> bool {
        let contents = self.contents.lock();
        !contents.is_building() && contents.radio.keys(tag, KeyRange::FULL, 1).is_empty()
    }

    /// The index is locked for a batch at a time, so that a common tag does not hold up writes.
    fn keys_of(&self, tag: u64, mut range: KeyRange, keys: &mut Vec<Key>) {
        const BATCH: usize = 4_096;
        loop {
            let before = keys.len();
            keys.extend(self.contents.lock().radio.keys(tag, range, BATCH));
            match keys.get(before + BATCH - 1).and_then(|last| last.next()) {
                Some(next) => range.start = next,
                None => return,
            }
        }
    }

    /// Whether what is searched may show anchors that have expired since the shard was split.
    pub fn is_inheriting(&self) -> bool {
        self.contents.lock().is_building()
    }

    /// What a sweep may erase at a shard time, at most `rows_max` rows.
    pub fn due(&self, now: Timestamp, rules: &contents::SweepRules) -> Due {
        self.contents.lock().due(now, rules)
    }

    /// The first expiry after a shard time; `None` if there is none, or the index is not built yet.
    pub fn next_expiry(&self, shard_time: Timestamp) -> Option<Timestamp> {
        self.contents.lock().next_expiry(shard_time)
    }

    /// How many stored anchors have expired by a shard time that it has reached; 0 while it is being built.
    pub(crate) fn expired(&self, shard_time: Timestamp) -> u64 {
        self.contents.lock().expired(shard_time) as u64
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

    /// Forgets dedup entries that were due and that no sweep finds stored any more.
    pub fn forget_operations(&self, operations: &[(AnchorId, OperationId)]) {
        self.contents.lock().forget_operations(operations);
    }
}

impl Frame {
    /// The frame that an anchor lies in; `None` for reserved ids, which no anchor has.
    pub fn of(id: AnchorId) -> Option<Self> {
        id.space().map(|space| Self { account: id.account(), space })
    }
}

#[cfg(test)]
mod tests;
