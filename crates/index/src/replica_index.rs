//! Shares the indexes of one replica between its writes and its searches.
//!
//! A search takes a snapshot, or locks for one batch at a time, so that it never holds up writes for long.

use std::collections::{BTreeMap, VecDeque};

use anchorhold_geometry::Ecef;
use anchorhold_localization::{Neighbor, PositionError};
use anchorhold_model::{AnchorId, Key, KeyRange, OperationId, Timestamp};
use anchorhold_proto::convert::FilterSpec;
use parking_lot::{Mutex, MutexGuard};

use crate::contents::{Contents, Due, SweepRules, View};
use crate::readers::Selection;
use crate::summaries::SummaryView;
use crate::{Frame, radio};

/// The [`Contents`] of one replica's indexes behind their lock.
pub struct ReplicaIndex {
    contents: Mutex<Contents>,
}

impl ReplicaIndex {
    /// Shares contents, which need not be built yet.
    pub fn new(contents: Contents) -> Self {
        Self { contents: Mutex::new(contents) }
    }

    /// The contents, to keep them current.
    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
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
    pub fn view(&self, frame: Frame) -> View {
        self.view_for(frame, &FilterSpec::default())
    }

    /// The same with only a filter's candidates: the anchors that its viewer sees, and that have a map
    /// if it asks for one. Its other conditions are left to the caller.
    pub fn view_for(&self, frame: Frame, filter: &FilterSpec) -> View {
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
    pub fn first_expiry(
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
    pub fn candidate_ids(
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

    /// How many anchors have an audience; 0 while it is being built.
    pub(crate) fn restricted(&self) -> u64 {
        self.contents.lock().positions.lists.restricted() as u64
    }

    /// Keeps the keys of a filter's candidates. The index must be built.
    pub fn retain_candidates(&self, keys: &mut Vec<Key>, filter: &FilterSpec) {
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
    pub fn radio_keys(&self, tag: &str, range: KeyRange, keys: &mut Vec<Key>) {
        self.keys_of(radio::hash(tag), range, keys);
    }

    /// The same for the anchors that may have a creator.
    pub fn creator_keys(&self, creator: &str, range: KeyRange) -> Vec<Key> {
        let mut keys = Vec::new();
        self.keys_of(radio::hash_creator(creator), range, &mut keys);
        keys
    }

    /// Whether the index is built and no anchor has this radio tag.
    pub fn lacks_tag(&self, tag: &str) -> bool {
        self.lacks(radio::hash(tag))
    }

    /// Whether the index is built and no anchor has this creator.
    pub fn lacks_creator(&self, creator: &str) -> bool {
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
    pub fn due(&self, now: Timestamp, rules: &SweepRules) -> Due {
        self.contents.lock().due(now, rules)
    }

    /// The first expiry after a shard time; `None` if there is none, or the index is not built yet.
    pub fn next_expiry(&self, shard_time: Timestamp) -> Option<Timestamp> {
        self.contents.lock().next_expiry(shard_time)
    }

    /// How many stored anchors have expired by a shard time that it has reached; 0 while it is being built.
    pub fn expired(&self, shard_time: Timestamp) -> u64 {
        self.contents.lock().expired(shard_time) as u64
    }

    /// Forgets dedup entries that were due and that no sweep finds stored any more.
    pub fn forget_operations(&self, operations: &[(AnchorId, OperationId)]) {
        self.contents.lock().forget_operations(operations);
    }
}
