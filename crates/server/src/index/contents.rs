//! What the index of one shard holds, without locks and threads.
//!
//! Invariants: an expiry is in the queue iff its anchor's row is stored; an anchor whose expiry is
//! at or before the shard time last absorbed is in no forest; dedup entries are queued in the order
//! of their time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_localization::{ForestConfig, MergeJob, MergedTree, Neighbor, PositionError};
use anchorhold_model::apply::OPERATION_KEEP_MS;
use anchorhold_model::{
    Anchor, AnchorId, Changes, Key, KeyRange, OperationId, RequestId, Space, Timestamp,
};
use anchorhold_proto::convert::HorizontalSpec;
use anchorhold_storage::StateError;

use super::forest::{Forest, Point, Snapshot};
use super::projections::{ProjectionBuild, Projections, Scanned};
use super::radio::{self, RadioIndex, RadioTags};
use super::readers::{ForestKey, Members, Readers, members_of};
use super::{Frame, Source};

/// Positions, radio tags, expiries and dedup entries of one shard.
pub struct Contents {
    config: ForestConfig,
    forests: BTreeMap<ForestKey, Forest>,
    /// The members of the restricted anchors that are in forests.
    restricted: BTreeMap<AnchorId, Box<[u64]>>,
    projections: Projections,
    expiries: Expiries,
    /// Of all stored rows, expired ones included. Empty until the index is built.
    pub(super) radio: RadioIndex,
    operations: VecDeque<KeptOperation>,
    /// Dedup entries erased while the records are scanned: the scan may have met them before.
    erased: BTreeSet<(AnchorId, OperationId)>,
    /// Changes met while the records are scanned; `None` once built.
    pending: Option<BTreeMap<AnchorId, Option<Place>>>,
    /// What is searched beside `pending` until this index is built; of the shard before its split.
    inherited: Inheritance,
}

/// What is searched of a forest before an index is built: what the shard had before its split, both
/// sides' anchors, or what the shards had that it was merged from.
pub type Inheritance = Arc<BTreeMap<ForestKey, Vec<Inherited>>>;

/// One snapshot, and the keys that it counts for: it may hold older positions of others.
#[derive(Clone)]
pub struct Inherited {
    range: KeyRange,
    snapshot: Snapshot,
}

impl Inherited {
    fn whole(snapshot: Snapshot) -> Self {
        Self { range: KeyRange::FULL, snapshot }
    }

    fn has_projections(&self) -> bool {
        self.snapshot.projections.is_some()
    }

    /// The same for the keys of a range only.
    pub fn within(&self, range: &KeyRange) -> Self {
        Self { range: self.range.intersect(range), snapshot: self.snapshot.clone() }
    }
}

/// Decides whether an anchor counts; see [`View::search`].
pub type Filter<'a> = dyn FnMut(AnchorId, &dyn Fn() -> bool) -> bool + 'a;

/// What one caller can find in one frame at one moment.
pub struct View {
    space: Space,
    snapshots: Vec<Inherited>,
    /// Anchors that the snapshots are wrong about, and where they are now.
    changed: BTreeMap<AnchorId, Option<Point>>,
}

impl View {
    /// Whether a horizontal search of it is fast, and breaks ties as brute force does.
    pub(crate) fn has_projections(&self) -> bool {
        self.snapshots.iter().all(Inherited::has_projections)
    }

    /// The nearest anchors that pass, nearest first, ties by id.
    ///
    /// # Errors
    /// [`PositionError`] if the position or the distance is none.
    pub fn nearest(
        &self,
        position: Ecef,
        k: usize,
        distance_m_max: f64,
        filter: &mut dyn FnMut(AnchorId) -> bool,
    ) -> Result<Vec<Neighbor<AnchorId>>, PositionError> {
        self.search(position, None, k, distance_m_max, &mut |id, _| filter(id))
    }

    /// As [`Self::nearest`]; with `horizontal`, by the distance of projections from `center`, which is one.
    /// The filter gets a test of whether the anchor may be in the band of heights, which reads no row.
    ///
    /// # Errors
    /// [`PositionError`] if the position or the distance is none.
    pub fn search(
        &self,
        center: Ecef,
        horizontal: Option<&HorizontalSpec>,
        k: usize,
        mut distance_m_max: f64,
        filter: &mut Filter<'_>,
    ) -> Result<Vec<Neighbor<AnchorId>>, PositionError> {
        let band = horizontal.filter(|horizontal| horizontal.has_band());
        let mut found = Vec::new();
        for Inherited { range, snapshot } in &self.snapshots {
            let positions = &snapshot.positions;
            let mut passes = |id: AnchorId| {
                let is_in = |band: &HorizontalSpec| {
                    positions.position(id).is_some_and(|at| band.may_be_in_band(self.space, at))
                };
                let is_current = range.contains_id(id) && !self.changed.contains_key(&id);
                is_current && filter(id, &|| band.is_none_or(is_in))
            };
            let projections = horizontal.map(|_| snapshot.projections(self.space)).transpose()?;
            let searched = projections.as_ref().unwrap_or(positions);
            let nearest = searched.nearest(center, k, Some(distance_m_max), &mut passes)?;
            keep_nearest(&mut found, nearest, k);
            if let Some(last) = found.last().filter(|_| found.len() == k) {
                distance_m_max = last.distance_m;
            }
        }
        let moved = self.changed.iter().filter_map(|(id, point)| {
            let point = (*point)?;
            let at = if horizontal.is_some() { point.projection? } else { point.position };
            let is_in = band.is_none_or(|band| band.may_be_in_band(self.space, point.position));
            is_in.then(|| Neighbor { item: *id, distance_m: at.distance_m(center) })
        });
        let moved = moved.filter(|moved| moved.distance_m <= distance_m_max);
        let moved = moved.filter(|moved| filter(moved.item, &|| true)).collect();
        keep_nearest(&mut found, moved, k);
        Ok(found)
    }
}

/// Adds neighbors, and keeps the `k` nearest. An anchor may be in several of a token's forests.
fn keep_nearest(found: &mut Vec<Neighbor<AnchorId>>, more: Vec<Neighbor<AnchorId>>, k: usize) {
    found.extend(more);
    found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m).then(a.item.cmp(&b.item)));
    found.dedup_by_key(|neighbor| neighbor.item);
    found.truncate(k);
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
    forests: BTreeMap<ForestKey, Forest>,
    restricted: BTreeMap<AnchorId, Box<[u64]>>,
    is_projected: bool,
    expiries: Expiries,
    radio: RadioIndex,
    operations: Vec<KeptOperation>,
}

#[derive(Clone, Debug)]
struct Place {
    point: Point,
    members: Members,
    radio: RadioTags,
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
            config,
            forests: BTreeMap::new(),
            restricted: BTreeMap::new(),
            projections: Projections::Unused,
            expiries: Expiries::default(),
            radio: RadioIndex::default(),
            operations: VecDeque::new(),
            erased: BTreeSet::new(),
            pending: Some(BTreeMap::new()),
            inherited: Inheritance::default(),
        }
    }

    /// An index whose records are still to be scanned, and that searches what the shard had before
    /// its split until then.
    pub fn inheriting(config: ForestConfig, inherited: Inheritance) -> Self {
        let is_projected = inherited.values().flatten().any(Inherited::has_projections);
        let projections = if is_projected { Projections::Wanted } else { Projections::Unused };
        Self { inherited, projections, ..Self::building(config) }
    }

    /// Whether the records are still to be scanned.
    pub fn is_building(&self) -> bool {
        self.pending.is_some()
    }

    /// What can be searched now, for the sides of a split. If this index is itself not built yet,
    /// what changed meanwhile is put on top of what it inherited.
    pub fn inheritance(&self) -> Inheritance {
        let Some(pending) = &self.pending else {
            let forests = self.forests.iter();
            let snapshots =
                forests.map(|(key, forest)| (*key, vec![Inherited::whole(forest.snapshot())]));
            return Arc::new(snapshots.collect());
        };
        if pending.is_empty() {
            return Arc::clone(&self.inherited);
        }
        let mut points: BTreeMap<ForestKey, BTreeMap<AnchorId, Point>> = BTreeMap::new();
        for (key, snapshots) in self.inherited.iter() {
            let own = snapshots
                .iter()
                .flat_map(|one| one.snapshot.points().filter(|(id, _)| one.range.contains_id(*id)));
            points.entry(*key).or_default().extend(own.filter(|(id, _)| !pending.contains_key(id)));
        }
        for (id, place) in pending.iter().filter_map(|(id, place)| Some((*id, place.as_ref()?))) {
            for key in ForestKey::all(id, &place.members) {
                points.entry(key).or_default().insert(id, place.point);
            }
        }
        let forest = |(key, points): (ForestKey, BTreeMap<AnchorId, Point>)| {
            // Positions are checked before they are stored.
            let forest = Forest::from_points(self.config, points.into_iter().collect());
            forest.ok().map(|forest| (key, vec![Inherited::whole(forest.snapshot())]))
        };
        Arc::new(points.into_iter().filter_map(forest).collect())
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

    /// Puts the scanned records in and the changes met meanwhile on top.
    pub fn finish_build(&mut self, loaded: Loaded, shard_time: Timestamp) {
        // Built twice: the changes since the first time are not in what the second one saw.
        let Some(pending) = self.pending.take() else { return };
        (self.forests, self.restricted) = (loaded.forests, loaded.restricted);
        self.projections =
            if loaded.is_projected { Projections::Built } else { Projections::Unused };
        self.expiries = loaded.expiries;
        self.radio = loaded.radio;
        // Entries that were applied during the scan are newer than what it saw, or the same.
        let met: BTreeSet<KeptOperation> = self.operations.iter().copied().collect();
        let erased = std::mem::take(&mut self.erased);
        let mut operations = loaded.operations;
        operations.retain(|operation| !met.contains(operation) && !operation.is_in(&erased));
        operations.extend(met);
        operations.sort_unstable();
        self.operations = operations.into();
        let mut touched = BTreeSet::new();
        for (id, place) in pending {
            self.set(id, place, shard_time, &mut touched);
        }
        self.hide_expired(shard_time, &mut touched);
        self.inherited = Inheritance::default();
    }

    /// Whether a horizontal search has asked for projections.
    pub(super) fn uses_projections(&self) -> bool {
        self.projections.is_used()
    }

    /// Whether all that can be searched now has projections.
    pub(super) fn has_projections(&self) -> bool {
        if self.is_building() {
            return self.inherited.values().flatten().all(Inherited::has_projections);
        }
        matches!(self.projections, Projections::Built)
    }

    /// Asks for projections. Returns their build, unless it has begun before or is part of the index's own.
    pub(super) fn request_projections(&mut self) -> Option<ProjectionBuild> {
        if self.is_building() {
            self.projections = Projections::Wanted;
        }
        self.projections.begin(self.config, &self.forests)
    }

    /// Ends a build of projections; false if it has failed.
    pub(super) fn finish_projections(&mut self, scanned: Option<Scanned>) -> bool {
        self.projections.finish(self.config, scanned, &mut self.forests)
    }

    /// Puts a merged tree in. Returns the next merge of that forest.
    pub fn install(&mut self, key: ForestKey, merged: MergedTree<AnchorId>) -> Option<FrameMerge> {
        self.forests.get_mut(&key)?.install(merged);
        self.next_merge(key)
    }

    /// What some readers can find in a frame now.
    pub(super) fn view(&self, frame: Frame, readers: &[Readers]) -> View {
        let keys = Vec::from_iter(readers.iter().map(|readers| ForestKey::new(frame, *readers)));
        let Some(pending) = &self.pending else {
            let forests = keys.iter().filter_map(|key| self.forests.get(key));
            let snapshots = forests.map(|forest| Inherited::whole(forest.snapshot())).collect();
            return View { space: frame.space, snapshots, changed: BTreeMap::new() };
        };
        let changed = pending.iter().filter(|(id, _)| Frame::of(**id) == Some(frame));
        let changed = changed.map(|(id, place)| {
            let is_seen =
                |it: &&Place| ForestKey::all(*id, &it.members).any(|it| keys.contains(&it));
            (*id, place.as_ref().filter(is_seen).map(|place| place.point))
        });
        let snapshots = keys.iter().filter_map(|key| self.inherited.get(key)).flatten().cloned();
        View { space: frame.space, snapshots: snapshots.collect(), changed: changed.collect() }
    }

    /// The first ids of a range that some readers see, ascending. The index must be built.
    pub(super) fn ids(
        &self,
        range: KeyRange,
        readers: &[Readers],
        count_max: usize,
    ) -> Vec<AnchorId> {
        let mut ids = Vec::new();
        for &readers in readers {
            let (from, wanted) = (ForestKey { readers, start: range.start }, ids.len() + count_max);
            let first =
                self.forests.range(..=from).next_back().filter(|it| it.0.readers == readers);
            for (key, forest) in self.forests.range(first.map_or(from, |(key, _)| *key)..) {
                let is_past = key.readers != readers || range.end.is_some_and(|it| it <= key.start);
                if is_past || wanted <= ids.len() {
                    break;
                }
                ids.extend(forest.ids_from(range.start, wanted - ids.len()));
            }
        }
        ids.retain(|id| range.contains_id(*id));
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(count_max);
        ids
    }

    /// Whether an anchor is restricted, and none of these readers see it.
    pub(super) fn is_hidden(&self, id: AnchorId, readers: &[Readers]) -> bool {
        self.restricted.get(&id).is_some_and(|members| {
            let is_among = |member: &u64| readers.contains(&Readers::Member(*member));
            !readers.contains(&Readers::Keys) && !members.iter().any(is_among)
        })
    }

    /// How many anchors are restricted; 0 until the index is built.
    pub(super) fn restricted(&self) -> usize {
        self.restricted.len()
    }

    /// Anchors in all forests.
    pub fn points(&self) -> usize {
        let members = ForestKey { readers: Readers::Member(0), start: Key::FIRST };
        self.forests.range(..members).map(|(_, forest)| forest.len()).sum()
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
    pub(super) fn expired(&self, shard_time: Timestamp) -> usize {
        self.expiries.hidden - self.expiries.between(shard_time, self.expiries.hidden_up_to)
    }

    /// The expiries after a time and key, in that order.
    pub(super) fn expiries_after(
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
        let expire_time = place.as_ref().and_then(|place| place.expire_time);
        self.expiries.set(id, expire_time);
        let place = place.filter(|_| expire_time.is_none_or(|time| shard_time < time));
        if place.as_ref().is_none_or(|place| place.members.as_ref() != self.restricted.get(&id)) {
            self.remove_point(id, touched);
        }
        let Some(Place { point, members, .. }) = place else { return };
        let is_projected = matches!(self.projections, Projections::Built);
        for key in ForestKey::all(id, &members) {
            touched.insert(key);
            self.projections.note(key, id, point.projection);
            let forests = self.forests.entry(key);
            let forest = forests.or_insert_with(|| Forest::new(self.config, is_projected));
            if let Err(error) = forest.upsert(id, point) {
                // Positions are checked before they are stored: only a bug gets here.
                tracing::error!(%error, "a stored position cannot be indexed");
            }
        }
        self.restricted.extend(members.map(|members| (id, members)));
    }

    fn remove_point(&mut self, id: AnchorId, touched: &mut BTreeSet<ForestKey>) {
        for key in ForestKey::all(id, &self.restricted.remove(&id)) {
            self.projections.note(key, id, None);
            if let Some(forest) = self.forests.get_mut(&key) {
                touched.insert(key);
                forest.remove(id);
                if forest.is_empty() {
                    self.forests.remove(&key);
                }
            }
        }
    }

    /// Takes out what has expired.
    fn hide_expired(&mut self, shard_time: Timestamp, touched: &mut BTreeSet<ForestKey>) {
        for id in self.expiries.newly_past(shard_time) {
            self.remove_point(id, touched);
        }
    }

    fn next_merge(&mut self, forest: ForestKey) -> Option<FrameMerge> {
        let job = self.forests.get_mut(&forest)?.maintain()?;
        Some(FrameMerge { forest, job })
    }
}

impl Loaded {
    /// Scans all records of a shard.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn scan(source: &dyn Source, config: ForestConfig) -> Result<Self, StateError> {
        Self::scan_with(source, config, true)
    }

    /// As [`Self::scan`], with or without projections.
    pub(super) fn scan_with(
        source: &dyn Source,
        config: ForestConfig,
        is_projected: bool,
    ) -> Result<Self, StateError> {
        let mut points: BTreeMap<ForestKey, Vec<(AnchorId, Point)>> = BTreeMap::new();
        let (mut expiries, mut restricted) = (Expiries::default(), BTreeMap::new());
        let (mut radio, mut operations) = (RadioIndex::default(), Vec::new());
        source.scan(
            &mut |anchor| {
                if Frame::of(anchor.id).is_some() {
                    let (point, members) =
                        (Point::of(&anchor.pose, is_projected), members_of(&anchor));
                    for key in ForestKey::all(anchor.id, &members) {
                        points.entry(key).or_default().push((anchor.id, point));
                    }
                    restricted.extend(members.map(|members| (anchor.id, members)));
                    expiries.set(anchor.id, anchor.expire_time);
                    radio.set(anchor.id.key(), radio::tags_of(&anchor));
                }
            },
            &mut |id, operation, time| operations.push(KeptOperation::new(id, operation, time)),
        )?;
        let mut forests = BTreeMap::new();
        for (key, points) in points {
            let forest = Forest::from_points(config, points)
                .map_err(|error| StateError::Damaged { reason: error.to_string() })?;
            forests.insert(key, forest);
        }
        Ok(Self { forests, restricted, is_projected, expiries, radio, operations })
    }
}

impl Place {
    fn of(anchor: &Anchor, is_projected: bool) -> Self {
        let (point, radio) = (Point::of(&anchor.pose, is_projected), radio::tags_of(anchor));
        Self { point, members: members_of(anchor), radio, expire_time: anchor.expire_time }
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
