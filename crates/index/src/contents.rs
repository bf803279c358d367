//! What the index of one shard holds, without locks and threads.
//!
//! Invariants: an expiry is in the queue iff its anchor's row is stored; an anchor whose expiry is
//! at or before the shard time last absorbed has no position; dedup entries are queued in the order
//! of their time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use anchorhold_localization::{ForestConfig, MergeJob, MergedTree};
use anchorhold_model::apply::OPERATION_KEEP_MS;
use anchorhold_model::{Anchor, AnchorId, Changes, Key, OperationId, RequestId, Timestamp};

pub use crate::forest::ForestKey;
use crate::forest::Snapshot;
pub use crate::map_sizes::ROW_MAP_BYTES_MAX;
use crate::map_sizes::{self, MapSizes};
use crate::positions::{Location, Positions, PositionsBuild};
use crate::projections::Projections;
pub use crate::projections::{ProjectionBuild, Scanned};
use crate::radio::{self, RadioIndex, RadioTags};
use crate::readers::Selection;
use crate::summaries::Summaries;
pub use crate::summaries::{PostingsBuild, ScannedPostings};
use crate::summary::{Summary, TermHash};
use crate::view::Change;
pub use crate::view::{Filter, Inheritance, Inherited, View};
use crate::{Frame, RowsError, ScanRecords};

/// Positions, radio tags, expiries and dedup entries of one shard.
pub struct Contents {
    /// Empty until the index is built.
    pub(crate) positions: Positions,
    /// Of the anchors that have a position.
    pub(crate) summaries: Summaries,
    expiries: Expiries,
    /// Of all stored rows, expired ones included. Empty until the index is built.
    pub(crate) radio: RadioIndex,
    /// Of all stored rows too. Empty until the index is built.
    maps: MapSizes,
    operations: VecDeque<KeptOperation>,
    /// Dedup entries erased while the records are scanned: the scan may have met them before.
    erased: BTreeSet<(AnchorId, OperationId)>,
    /// Changes met while the records are scanned; `None` once built.
    pending: Option<BTreeMap<AnchorId, Option<Place>>>,
    /// What is searched beside `pending` until this index is built; of the shard before its split.
    inherited: Inheritance,
}

/// A merge of one forest's trees, to run off the lock.
pub struct FrameMerge {
    /// Which forest.
    pub forest: ForestKey,
    /// What to run.
    pub job: MergeJob<AnchorId>,
}

/// What a sweep may erase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Anchors whose expiry lies a grace back.
    pub anchors: Vec<AnchorId>,
    /// Dedup entries past their keep time.
    pub operations: Vec<(AnchorId, OperationId)>,
}

/// When rows may be erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SweepRules {
    /// Milliseconds that an expired anchor's row is kept.
    pub grace_ms: u64,
    /// Milliseconds that a dedup entry is kept.
    pub operations_keep_ms: u64,
    /// Rows of one sweep, at most.
    pub rows_max: usize,
}

/// What a scan of the records found.
pub struct Loaded {
    positions: Positions,
    summaries: Summaries,
    expiries: Expiries,
    radio: RadioIndex,
    maps: MapSizes,
    operations: Vec<KeptOperation>,
}

#[derive(Clone, Debug)]
struct Place {
    location: Location,
    summary: Summary,
    terms: Vec<TermHash>,
    radio: RadioTags,
    map_bytes: Option<u32>,
    expire_time: Option<Timestamp>,
}

#[derive(Default)]
struct Expiries {
    /// By key, so that a range can begin at a time.
    queue: BTreeSet<(Timestamp, Key)>,
    of: BTreeMap<AnchorId, Timestamp>,
    /// Everything up to here is hidden from the forests already.
    hidden_up_to: Timestamp,
    /// How many of the queue that are.
    hidden: usize,
}

/// A dedup entry in 48 bytes: many are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeptOperation {
    time: Timestamp,
    id: [u8; 16],
    request_id: [u8; 16],
    item: u32,
}

impl Contents {
    /// An index whose records are still to be scanned.
    pub fn building(config: ForestConfig) -> Self {
        Self {
            positions: Positions::new(config, Projections::Unused),
            summaries: Summaries::default(),
            expiries: Expiries::default(),
            radio: RadioIndex::default(),
            maps: MapSizes::default(),
            operations: VecDeque::new(),
            erased: BTreeSet::new(),
            pending: Some(BTreeMap::new()),
            inherited: Inheritance::default(),
        }
    }

    /// An index whose records are still to be scanned, and that searches what the shard had before
    /// its split until then.
    pub fn inheriting(config: ForestConfig, inherited: Inheritance) -> Self {
        let is_projected = inherited.first_forests().any(Snapshot::has_projections);
        let projections = if is_projected { Projections::Wanted } else { Projections::Unused };
        Self { inherited, positions: Positions::new(config, projections), ..Self::building(config) }
    }

    /// Whether the records are still to be scanned.
    pub fn is_building(&self) -> bool {
        self.pending.is_some()
    }

    /// What can be searched now, for the sides of a split. If this index is itself not built yet,
    /// what changed meanwhile is put on top of what it inherited.
    pub fn inheritance(&self) -> Inheritance {
        if self.is_building() {
            return self.inherited.clone().with_changes(self.pending_changes());
        }
        Inheritance::of(&self.positions)
    }

    fn pending_changes(&self) -> impl Iterator<Item = Change<'_>> {
        let pending = self.pending.iter().flatten();
        pending.map(|(id, place)| (*id, place.as_ref().map(|place| &place.location)))
    }

    /// Takes in what one entry changed. Returns the merges that the forests now need.
    pub fn absorb(&mut self, changes: &Changes) -> Vec<FrameMerge> {
        self.absorb_operations(changes);
        if let Some(pending) = &mut self.pending {
            // With projections: a search may still ask for them.
            let place = |anchor: &Anchor| Place::of(anchor, true);
            let places = changes.anchors.iter();
            pending.extend(places.map(|(id, anchor)| (*id, anchor.as_deref().map(place))));
            return Vec::new();
        }
        let shard_time = changes.shard.shard_time;
        let mut touched = BTreeSet::new();
        let is_projected = self.uses_projections();
        for (id, anchor) in &changes.anchors {
            let place = anchor.as_deref().map(|it| Place::of(it, is_projected));
            self.set(*id, place, shard_time, &mut touched);
        }
        self.hide_expired(shard_time, &mut touched);
        touched.into_iter().filter_map(|key| self.next_merge(key)).collect()
    }

    /// Puts the scanned records in and the changes met meanwhile on top. Returns what was searched until
    /// now, to be freed off the lock.
    pub fn finish_build(&mut self, loaded: Loaded, shard_time: Timestamp) -> Inheritance {
        // Built twice: the changes since the first time are not in what the second one saw.
        let Some(pending) = self.pending.take() else { return Inheritance::default() };
        self.positions = loaded.positions;
        self.summaries = loaded.summaries;
        self.expiries = loaded.expiries;
        self.radio = loaded.radio;
        self.maps = loaded.maps;
        // Entries that were applied during the scan are newer than what it saw, or the same.
        let met: BTreeSet<KeptOperation> = self.operations.iter().copied().collect();
        let erased = std::mem::take(&mut self.erased);
        let mut operations = loaded.operations;
        operations.retain(|operation| !met.contains(operation) && !operation.is_in(&erased));
        operations.extend(met);
        operations.sort_unstable();
        // A copy has no spare capacity. The allocator would ignore shrinking by less than half.
        self.operations = operations.iter().copied().collect();
        let mut touched = BTreeSet::new();
        for (id, place) in pending {
            self.set(id, place, shard_time, &mut touched);
        }
        self.hide_expired(shard_time, &mut touched);
        std::mem::take(&mut self.inherited)
    }

    /// Whether a horizontal search has asked for projections.
    pub fn uses_projections(&self) -> bool {
        self.positions.projections.is_used()
    }

    /// Whether all that can be searched now has projections.
    pub fn has_projections(&self) -> bool {
        if self.is_building() {
            return self.inherited.first_forests().all(Snapshot::has_projections);
        }
        matches!(self.positions.projections, Projections::Built)
    }

    /// Asks for projections. Returns their build, unless it has begun before or is part of the index's own.
    pub fn request_projections(&mut self) -> Option<ProjectionBuild> {
        if self.is_building() {
            self.positions.projections = Projections::Wanted;
        }
        self.positions.projections.begin(self.positions.config, &self.positions.forests)
    }

    /// Ends a build of projections; false if it has failed.
    pub fn finish_projections(&mut self, scanned: Option<Scanned>) -> bool {
        self.positions.projections.finish(
            self.positions.config,
            scanned,
            &mut self.positions.forests,
        )
    }

    /// A build that drops the stale postings, if they are many and it has not begun before.
    pub fn begin_postings(&mut self) -> Option<PostingsBuild> {
        self.summaries.begin_postings(self.operations.len())
    }

    /// Ends that build; `None` if it has failed. `scanned` gets the old postings, to free them off the lock.
    pub fn finish_postings(&mut self, scanned: Option<&mut ScannedPostings>) {
        self.summaries.finish_postings(scanned);
    }

    /// Counts a search. If the frame's forest is searched but not written, and `take_permit` gives a
    /// permit, returns the merge of all its trees.
    pub fn note_search<P>(
        &mut self,
        frame: Frame,
        take_permit: impl FnOnce() -> Option<P>,
    ) -> Option<(FrameMerge, P)> {
        let key = ForestKey::new(frame);
        let forest = self.positions.forests.get_mut(&key)?;
        let permit = forest.note_search().then(take_permit)??;
        Some((FrameMerge { forest: key, job: forest.compact()? }, permit))
    }

    /// How many k-d trees of positions each forest has.
    pub fn trees(&self) -> Vec<usize> {
        self.positions.forests.values().map(|it| it.snapshot().positions.stats().trees).collect()
    }

    /// The bytes of the feature maps that are stored in files; 0 until the index is built.
    pub fn map_bytes(&self) -> u64 {
        self.maps.total_bytes()
    }

    /// Puts a merged tree in. Returns the next merge of that forest.
    pub fn install(&mut self, key: ForestKey, merged: MergedTree<AnchorId>) -> Option<FrameMerge> {
        self.positions.forests.get_mut(&key)?.install(merged);
        self.next_merge(key)
    }

    /// The selected anchors of a frame, as they are now.
    pub(crate) fn view(&self, frame: Frame, selection: Selection) -> View {
        if self.is_building() {
            return self.inherited.view(frame, selection, self.pending_changes());
        }
        View::of(&self.positions, frame, selection)
    }

    /// How many anchors have a position.
    pub fn points(&self) -> usize {
        self.positions.len()
    }

    /// What may be erased at a shard time, the longest due first.
    pub fn due(&self, now: Timestamp, rules: &SweepRules) -> Due {
        if self.pending.is_some() {
            return Due::default();
        }
        let is_due = |time: Timestamp, keep_ms: u64| time.0.saturating_add(keep_ms) <= now.0;
        let anchors = self.expiries.queue.iter();
        let anchors = anchors.take_while(|(time, _)| is_due(*time, rules.grace_ms));
        let anchors = anchors.filter_map(|(_, key)| AnchorId::from_key(*key).ok());
        let anchors: Vec<_> = anchors.take(rules.rows_max).collect();
        let operations = self.operations.iter();
        let operations =
            operations.take_while(|operation| is_due(operation.time, rules.operations_keep_ms));
        let operations = operations.filter_map(KeptOperation::name);
        let operations = operations.take(rules.rows_max - anchors.len()).collect();
        Due { anchors, operations }
    }

    /// The first expiry after a shard time.
    pub fn next_expiry(&self, shard_time: Timestamp) -> Option<Timestamp> {
        let after = (Timestamp(shard_time.0.saturating_add(1)), Key::FIRST);
        self.expiries.queue.range(after..).next().map(|(time, _)| *time)
    }

    /// How many stored anchors have expired by a shard time that was absorbed; 0 until the index is built.
    pub(crate) fn expired(&self, shard_time: Timestamp) -> usize {
        self.expiries.hidden - self.expiries.between(shard_time, self.expiries.hidden_up_to)
    }

    /// The expiries after a time and key, in that order.
    pub fn expiries_after(
        &self,
        after: (Timestamp, Key),
    ) -> impl Iterator<Item = (Timestamp, Key)> {
        self.expiries.queue.range((Bound::Excluded(after), Bound::Unbounded)).copied()
    }

    /// Forgets dedup entries that [`Self::due`] named and that are not stored any more. They were the first
    /// of the queue: those that are left of them still are.
    pub fn forget_operations(&mut self, gone: &[(AnchorId, OperationId)]) {
        for name in gone {
            if self.operations.front().and_then(KeptOperation::name) == Some(*name) {
                self.operations.pop_front();
            }
        }
    }

    fn absorb_operations(&mut self, changes: &Changes) {
        let mut gone = BTreeSet::new();
        for ((id, operation), record) in &changes.operations {
            match record {
                Some(record) => {
                    // A ring moves through all of its capacity, so doubling that would double its memory.
                    if self.operations.len() == self.operations.capacity() {
                        self.operations.reserve_exact(self.operations.len() / 8 + 4);
                    }
                    self.operations.push_back(KeptOperation::new(*id, *operation, record.time));
                }
                None => {
                    gone.insert((*id, *operation));
                }
            }
        }
        self.drop_operations(&gone, changes.shard.shard_time);
        if self.is_building() {
            self.erased.extend(gone);
        }
    }

    /// Drops what a sweep has erased, which was due at that shard time. Sweeps take the oldest first, so it
    /// is near the front; how near cannot be said: replicas may queue those of one moment in another order.
    fn drop_operations(&mut self, gone: &BTreeSet<(AnchorId, OperationId)>, shard_time: Timestamp) {
        let (mut left, mut kept) = (gone.len(), Vec::new());
        while 0 < left
            && let Some(operation) = self.operations.front().copied()
            && operation.time.0.saturating_add(OPERATION_KEEP_MS) <= shard_time.0
        {
            self.operations.pop_front();
            if operation.is_in(gone) {
                left -= 1;
            } else {
                kept.push(operation);
            }
        }
        for operation in kept.into_iter().rev() {
            self.operations.push_front(operation);
        }
        if 4 * self.operations.len() < self.operations.capacity() {
            self.operations.shrink_to(2 * self.operations.len());
        }
    }

    /// Adds the forests that it has changed to `touched`.
    fn set(
        &mut self,
        id: AnchorId,
        mut place: Option<Place>,
        shard_time: Timestamp,
        touched: &mut BTreeSet<ForestKey>,
    ) {
        if Frame::of(id).is_none() {
            return;
        }
        let tags = place.as_mut().map(|place| std::mem::take(&mut place.radio));
        self.radio.set(id.key(), tags.unwrap_or_default());
        self.maps.set(id, place.as_ref().and_then(|place| place.map_bytes));
        let expire_time = place.as_ref().and_then(|place| place.expire_time);
        self.expiries.set(id, expire_time);
        let place = place.filter(|_| expire_time.is_none_or(|time| shard_time < time));
        match &place {
            Some(place) => {
                self.summaries.insert(&place.summary, &place.terms, place.location.is_public())
            }
            None => self.summaries.remove(id),
        }
        self.positions.set(id, place.map(|place| place.location), touched);
    }

    /// Takes out what has expired.
    fn hide_expired(&mut self, shard_time: Timestamp, touched: &mut BTreeSet<ForestKey>) {
        for id in self.expiries.newly_past(shard_time) {
            self.summaries.remove(id);
            self.positions.set(id, None, touched);
        }
    }

    fn next_merge(&mut self, forest: ForestKey) -> Option<FrameMerge> {
        let job = self.positions.forests.get_mut(&forest)?.maintain()?;
        Some(FrameMerge { forest, job })
    }
}

impl Loaded {
    /// Scans all records of a shard, with or without projections.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn scan(
        scan: &ScanRecords<'_>,
        config: ForestConfig,
        is_projected: bool,
    ) -> Result<Self, RowsError> {
        let mut positions = PositionsBuild::new(config, is_projected);
        let (mut expiries, mut maps) = (Expiries::default(), MapSizes::default());
        let (mut radio, mut operations) = (RadioIndex::default(), Vec::new());
        let mut summaries = Summaries::default();
        scan(
            &mut |anchor| {
                if let Some(frame) = Frame::of(anchor.id) {
                    positions.add(frame, &anchor);
                    let (summary, terms) = Summary::with_terms(&anchor);
                    summaries.insert(&summary, &terms, anchor.audience.is_empty());
                    expiries.set(anchor.id, anchor.expire_time);
                    radio.set(anchor.id.key(), radio::tags_of(&anchor));
                    maps.set(anchor.id, map_sizes::bytes_of(&anchor));
                }
            },
            &mut |id, operation, time| operations.push(KeptOperation::new(id, operation, time)),
        )?;
        summaries.mark_built();
        let positions = positions.finish().map_err(RowsError::new)?;
        Ok(Self { positions, summaries, expiries, radio, maps, operations })
    }
}

impl Place {
    fn of(anchor: &Anchor, is_projected: bool) -> Self {
        let (location, radio) = (Location::of(anchor, is_projected), radio::tags_of(anchor));
        let (map_bytes, (summary, terms)) =
            (map_sizes::bytes_of(anchor), Summary::with_terms(anchor));
        Self { location, summary, terms, radio, map_bytes, expire_time: anchor.expire_time }
    }
}

impl Expiries {
    fn set(&mut self, id: AnchorId, expire_time: Option<Timestamp>) {
        let before = match expire_time {
            Some(expire_time) => self.of.insert(id, expire_time),
            None => self.of.remove(&id),
        };
        if let Some(before) = before {
            self.queue.remove(&(before, id.key()));
            self.hidden -= usize::from(before <= self.hidden_up_to);
        }
        if let Some(expire_time) = expire_time {
            self.queue.insert((expire_time, id.key()));
            self.hidden += usize::from(expire_time <= self.hidden_up_to);
        }
    }

    /// How many expire after one time, up to another.
    fn between(&self, after: Timestamp, until: Timestamp) -> usize {
        let later = self.queue.range((Timestamp(after.0.saturating_add(1)), Key::FIRST)..);
        later.take_while(|(time, _)| *time <= until).count()
    }

    /// Anchors whose expiry has passed since the last call.
    fn newly_past(&mut self, now: Timestamp) -> Vec<AnchorId> {
        if now <= self.hidden_up_to {
            return Vec::new();
        }
        // From the last moment itself: hiding twice does no harm.
        let from = (self.hidden_up_to, Key::FIRST);
        let until = (Timestamp(now.0.saturating_add(1)), Key::FIRST);
        self.hidden += self.between(self.hidden_up_to, now);
        self.hidden_up_to = now;
        self.queue.range(from..until).filter_map(|(_, key)| AnchorId::from_key(*key).ok()).collect()
    }
}

impl KeptOperation {
    fn new(id: AnchorId, operation: OperationId, time: Timestamp) -> Self {
        let request_id = operation.request_id.0.to_be_bytes();
        Self { time, id: id.to_bytes(), request_id, item: operation.item }
    }

    fn name(&self) -> Option<(AnchorId, OperationId)> {
        let id = AnchorId::from_bytes(self.id).ok()?;
        let request_id = RequestId(u128::from_be_bytes(self.request_id));
        Some((id, OperationId { request_id, item: self.item }))
    }

    fn is_in(&self, names: &BTreeSet<(AnchorId, OperationId)>) -> bool {
        self.name().is_some_and(|name| names.contains(&name))
    }
}
