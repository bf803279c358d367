//! The recent changes of one replica, without locks and clocks.
//!
//! Invariants: changes are ordered by revision; for every key, all changes after the floor of its
//! range are kept. Floors differ between ranges after a merge, whose sides counted apart.

use std::collections::VecDeque;
use std::time::Duration;

use anchorhold_model::{KeyRange, ShardState, Timestamp};
use tokio::sync::watch;

use crate::protocol::changes::RowChange;

/// Bytes of one slice, about. The changes of one revision stay together.
const SLICE_BYTES_MAX: usize = 256 << 10;
/// Changes that one read looks at, at most, those of other keys included: it holds a lock.
const LOOKS_MAX: usize = 16_384;
/// Floors that one history tells apart, at most.
const FLOORS_MAX: usize = 64;

/// The recent changes of one replica.
pub(super) struct History {
    head: Head,
    /// Each with the monotonic time at which it was applied.
    changes: VecDeque<(RowChange, Duration)>,
    /// They cover the shard's keys, in order.
    floors: Vec<(KeyRange, u64)>,
    /// The revision from which the replica has had all of its keys.
    whole_since: u64,
    bytes: usize,
    appended: watch::Sender<()>,
}

/// The last applied state.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Head {
    range: KeyRange,
    incarnation: u32,
    revision: u64,
    shard_time: Timestamp,
}

/// The changes of some keys between two revisions.
#[derive(Debug)]
pub(crate) struct Slice {
    pub(crate) changes: Vec<RowChange>,
    /// The later revision.
    pub(crate) revision: u64,
    /// The shard's time, if that revision is its last.
    pub(crate) shard_time: Option<Timestamp>,
    /// An index of an earlier revision may lack some of the keys.
    pub(crate) whole_since: u64,
}

/// Why a history has no slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// It has not reached the revision.
    Behind,
    /// It begins after the revision.
    Gone,
    /// It is of a later incarnation.
    Lost,
}

impl Head {
    fn of(state: &ShardState) -> Self {
        Self {
            range: state.descriptor.range,
            incarnation: state.descriptor.epoch.incarnation,
            revision: state.revision,
            shard_time: state.shard_time,
        }
    }
}

impl History {
    /// A history that begins at a state.
    pub(super) fn new(state: &ShardState) -> Self {
        Self {
            head: Head::of(state),
            changes: VecDeque::new(),
            floors: vec![(state.descriptor.range, state.revision)],
            whole_since: state.revision,
            bytes: 0,
            appended: watch::Sender::new(()),
        }
    }

    pub(super) fn is_at(&self, state: &ShardState) -> bool {
        self.head == Head::of(state)
    }

    pub(super) fn holds(&self, range: &KeyRange) -> bool {
        self.head.range.contains_range(range)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.appended.subscribe()
    }

    pub(super) fn wake(&self) {
        self.appended.send_replace(());
    }

    /// Takes in the changes of one entry, and the state after it.
    pub(super) fn append(&mut self, changes: Vec<RowChange>, state: &ShardState, now: Duration) {
        self.head = Head::of(state);
        self.bytes += changes.iter().map(RowChange::bytes).sum::<usize>();
        self.changes.extend(changes.into_iter().map(|change| (change, now)));
    }

    /// Hands over what belongs to the child of the split that was just appended.
    pub(super) fn split_off(&mut self, child: &ShardState) -> Self {
        let range = child.descriptor.range;
        let floors_within = |range: &KeyRange| -> Vec<(KeyRange, u64)> {
            let parts = self.floors.iter().map(|(part, floor)| (part.intersect(range), *floor));
            parts.filter(|(part, _)| !part.is_empty()).collect()
        };
        let (own_floors, floors) = (floors_within(&self.head.range), floors_within(&range));
        let all = std::mem::take(&mut self.changes).into_iter();
        let (changes, own): (VecDeque<_>, _) = all.partition(|(it, _)| range.contains(it.key));
        let bytes = changes.iter().map(|(change, _)| change.bytes()).sum();
        (self.floors, self.changes, self.bytes) = (own_floors, own, self.bytes - bytes);
        Self { changes, floors, bytes, ..Self::new(child) }
    }

    /// Takes over the history of the right neighbor, whose merge was just appended.
    pub(super) fn absorb(&mut self, source: Self) {
        self.whole_since = self.head.revision;
        self.bytes += source.bytes;
        self.changes.extend(source.changes);
        self.changes.make_contiguous().sort_by_key(|(change, _)| change.revision);
        self.floors.extend(source.floors);
        // A higher floor only refuses more, so any two neighbors may be joined.
        while FLOORS_MAX < self.floors.len() {
            let distance = |at: &usize| self.floors[*at - 1].1.abs_diff(self.floors[*at].1);
            let at = (1..self.floors.len()).min_by_key(distance).unwrap_or(1);
            let (range, floor) = self.floors.remove(at);
            let left = &mut self.floors[at - 1];
            *left = (KeyRange { end: range.end, ..left.0 }, left.1.max(floor));
        }
    }

    /// Drops the first changes while `goes` says so, given the bytes freed so far and when the change
    /// was applied. Returns the bytes freed.
    pub(super) fn drop_while(&mut self, goes: impl Fn(usize, Duration) -> bool) -> usize {
        let mut freed = 0;
        while let Some((change, applied)) = self.changes.front()
            && goes(freed, *applied)
        {
            freed += change.bytes();
            for (_, floor) in self.floors.iter_mut().filter(|(it, _)| it.contains(change.key)) {
                *floor = change.revision.max(*floor);
            }
            self.changes.pop_front();
        }
        if 4 * self.changes.len() < self.changes.capacity() {
            self.changes.shrink_to(2 * self.changes.len());
        }
        self.bytes -= freed;
        freed
    }

    /// The first changes of a range after a revision of an incarnation.
    pub(super) fn read(
        &self,
        range: &KeyRange,
        incarnation: u32,
        after: u64,
    ) -> Result<Slice, Unread> {
        let Self { head, whole_since, .. } = *self;
        if incarnation < head.incarnation {
            return Err(Unread::Lost);
        }
        if head.incarnation < incarnation || head.revision < after {
            return Err(Unread::Behind);
        }
        if self.floors.iter().any(|(part, floor)| after < *floor && part.overlaps(range)) {
            return Err(Unread::Gone);
        }
        let first = self.changes.partition_point(|(change, _)| change.revision <= after);
        let (mut changes, mut bytes, mut revision) = (Vec::new(), 0, after);
        for (looks, (change, _)) in self.changes.range(first..).enumerate() {
            if revision < change.revision && (SLICE_BYTES_MAX <= bytes || LOOKS_MAX <= looks) {
                return Ok(Slice { changes, revision, shard_time: None, whole_since });
            }
            revision = change.revision;
            if range.contains(change.key) {
                bytes += change.bytes();
                changes.push(change.clone());
            }
        }
        let (revision, shard_time) = (head.revision, Some(head.shard_time));
        Ok(Slice { changes, revision, shard_time, whole_since })
    }
}
