//! What readers see: every live entry with its place on disk, and the recent ones' contents.
//!
//! Invariant: an entry that is not written yet has its content here; a written one has its
//! segment. A place holds a counted reference to its segment, so what a reader has copied out
//! stays readable whatever happens to the index meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::group::GroupState;
use super::memory::live;
use super::segment::Segment;
use crate::log_store::{GroupId, LogEntry, LogPosition, Lost, ReadError};

/// One live entry. 64 bytes, of which there may be millions.
pub(super) struct Slot {
    pub(super) term: u64,
    /// The change that brought it. An index can be truncated and appended again before the first
    /// entry is written; this tells the two apart.
    pub(super) sequence: u64,
    /// `None` until it is durable.
    pub(super) segment: Option<Arc<Segment>>,
    pub(super) offset: u32,
    pub(super) length: u32,
    pub(super) content: Option<Bytes>,
}

/// An entry as copied out for a reader.
#[cfg_attr(test, derive(Clone))]
pub(super) enum Piece {
    Here(LogEntry),
    Stored { position: LogPosition, segment: Arc<Segment>, offset: u32, length: u32 },
}

/// Notes looked at with each append. More than one, or they would pile up.
const NOTES_PER_APPEND: usize = 2;
/// Notes of nothing that may be left, beside as many as there are of something.
const NOTES_LEFT: usize = 1024;

/// A note of the entries of one append, whose contents will be let go together.
struct Recent {
    group: GroupId,
    first: u64,
    count: u32,
    sequence: u64,
}

pub(super) struct Index {
    pub(super) groups: BTreeMap<GroupId, GroupState<Slot>>,
    /// Bytes of each group's live entries.
    bytes: BTreeMap<GroupId, u64>,
    /// In the order in which contents will be let go: the notes looked at in this round, then the others.
    looked_at: VecDeque<Recent>,
    recent: VecDeque<Recent>,
    contents: Contents,
    recent_bytes_max: usize,
    /// Contents of removed entries. Freeing all of a purge at once takes as long as an fsync, so the changes
    /// that follow free a few each ([`Index::take_removed`]), and the writer the rest once it is idle.
    removed: Vec<Bytes>,
}

#[derive(Default)]
struct Contents {
    bytes: usize,
    entries: usize,
}

fn position_before(state: &GroupState<Slot>, from: u64) -> Option<LogPosition> {
    let before = from.checked_sub(1).and_then(|index| Some((index, state.slot(index)?.term)));
    before.map(|(index, term)| LogPosition { term, index }).or(state.purged)
}

impl Contents {
    fn take(&mut self, slot: &mut Slot) -> Option<Bytes> {
        let content = slot.content.take()?;
        self.bytes -= content.len();
        self.entries -= 1;
        Some(content)
    }
}

impl Index {
    pub(super) fn new(
        groups: BTreeMap<GroupId, GroupState<Slot>>,
        recent_bytes_max: usize,
    ) -> Self {
        let of = |state: &GroupState<Slot>| state.slots.iter().map(|s| u64::from(s.length)).sum();
        let bytes = groups.iter().map(|(group, state)| (*group, of(state))).collect();
        Self {
            groups,
            bytes,
            looked_at: VecDeque::new(),
            recent: VecDeque::new(),
            contents: Contents::default(),
            recent_bytes_max,
            removed: Vec::new(),
        }
    }

    /// Removed contents of at least so many bytes, or all that there are, to be dropped without the lock.
    pub(super) fn take_removed(&mut self, bytes_min: u64) -> Vec<Bytes> {
        let mut bytes = 0;
        let first = self.removed.iter().rposition(|content| {
            bytes += content.len() as u64;
            bytes_min <= bytes
        });
        match first {
            Some(first) => self.removed.split_off(first),
            None => std::mem::take(&mut self.removed),
        }
    }

    /// Bytes of a group's live entries.
    pub(super) fn bytes_of(&self, group: GroupId) -> u64 {
        self.bytes.get(&group).copied().unwrap_or(0)
    }

    fn gone(&mut self, group: GroupId, gone: u64) {
        if let Some(bytes) = self.bytes.get_mut(&group) {
            *bytes = bytes.saturating_sub(gone);
        }
    }

    /// Adds entries that have been checked.
    pub(super) fn append(&mut self, group: GroupId, entries: &[LogEntry], sequence: u64) {
        let Some(first) = entries.first() else { return };
        let state = self.groups.entry(group).or_default();
        for entry in entries {
            let slot = Slot {
                term: entry.position.term,
                sequence,
                segment: None,
                offset: 0,
                length: u32::try_from(entry.content.len()).unwrap_or(u32::MAX),
                content: Some(entry.content.clone()),
            };
            self.contents.bytes += entry.content.len();
            self.contents.entries += 1;
            state.push(entry.position, slot);
        }
        let length: usize = entries.iter().map(|entry| entry.content.len()).sum();
        *self.bytes.entry(group).or_default() += length as u64;
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        self.recent.push_back(Recent { group, first: first.position.index, count, sequence });
        self.let_go_of_old();
    }

    /// Removes entries; returns what then ends the group's log.
    pub(super) fn truncate(&mut self, group: GroupId, from: u64) -> Option<LogPosition> {
        let state = self.groups.get_mut(&group)?;
        let last = position_before(state, from);
        let mut gone = 0;
        for mut slot in state.truncate(from, last) {
            gone += u64::from(slot.length);
            self.removed.extend(self.contents.take(&mut slot));
        }
        self.gone(group, gone);
        last
    }

    /// Removes entries and notes the loss; returns what then ends the group's log.
    pub(super) fn mark_lost(
        &mut self,
        group: GroupId,
        from: u64,
        lost: Lost,
    ) -> Option<LogPosition> {
        let state = self.groups.entry(group).or_default();
        let last = if state.reaches(from) { position_before(state, from) } else { state.last };
        let mut gone = 0;
        for mut slot in state.mark_lost(from, last, lost) {
            gone += u64::from(slot.length);
            self.removed.extend(self.contents.take(&mut slot));
        }
        self.gone(group, gone);
        last
    }

    pub(super) fn purge(&mut self, group: GroupId, up_to: LogPosition) {
        let state = self.groups.entry(group).or_default();
        let mut gone = 0;
        for mut slot in state.purge(up_to) {
            gone += u64::from(slot.length);
            self.removed.extend(self.contents.take(&mut slot));
        }
        state.shrink();
        self.gone(group, gone);
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.bytes.remove(&group);
        let Some(state) = self.groups.remove(&group) else { return };
        for mut slot in state.slots {
            self.removed.extend(self.contents.take(&mut slot));
        }
    }

    /// Notes where the entries of one append now are, as far as they are still wanted.
    pub(super) fn stored(
        &mut self,
        group: GroupId,
        first: u64,
        sequence: u64,
        segment: &Arc<Segment>,
        offsets: &[u32],
    ) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        for (index, offset) in (first..).zip(offsets) {
            if let Some(slot) = state.slot_mut(index)
                && slot.sequence == sequence
            {
                slot.segment = Some(Arc::clone(segment));
                slot.offset = *offset;
            }
        }
    }

    /// Notes that an entry was copied from one segment to another, if it is still the same entry.
    pub(super) fn moved(
        &mut self,
        group: GroupId,
        index: u64,
        from: (u64, u32),
        to: (&Arc<Segment>, u32),
    ) {
        if let Some(slot) = self.groups.get_mut(&group).and_then(|state| state.slot_mut(index))
            && let Some(segment) = &slot.segment
            && (segment.number, slot.offset) == from
        {
            slot.segment = Some(Arc::clone(to.0));
            slot.offset = to.1;
        }
    }

    /// Copies out what a reader asked for, so that it can read on without the lock.
    pub(super) fn pieces(
        &self,
        group: GroupId,
        indexes: &Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Piece>, ReadError> {
        self.pieces_from(group, indexes, bytes_max, |slot| slot.content.is_some())
    }

    /// The same; in memory only what is nowhere else yet.
    pub(super) fn stored_pieces(
        &self,
        group: GroupId,
        indexes: &Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Piece>, ReadError> {
        self.pieces_from(group, indexes, bytes_max, |slot| slot.segment.is_none())
    }

    fn pieces_from(
        &self,
        group: GroupId,
        indexes: &Range<u64>,
        bytes_max: usize,
        is_here: impl Fn(&Slot) -> bool,
    ) -> Result<Vec<Piece>, ReadError> {
        let mut found = Vec::new();
        let mut bytes = 0_usize;
        for (index, slot) in (indexes.start..).zip(live(self.groups.get(&group), indexes)?) {
            bytes = bytes.saturating_add(slot.length as usize);
            if !found.is_empty() && bytes_max < bytes {
                break;
            }
            let position = LogPosition { term: slot.term, index };
            let content = slot.content.as_ref().filter(|_| is_here(slot));
            found.push(match (content, &slot.segment) {
                (Some(content), _) => Piece::Here(LogEntry { position, content: content.clone() }),
                (None, Some(segment)) => Piece::Stored {
                    position,
                    segment: Arc::clone(segment),
                    offset: slot.offset,
                    length: slot.length,
                },
                (None, None) => break, // Excluded by the invariant above.
            });
        }
        Ok(found)
    }

    /// Drops the oldest contents until the rest fits, but none that is not on disk yet.
    fn let_go_of_old(&mut self) {
        while self.recent_bytes_max < self.contents.bytes {
            let notes =
                if self.looked_at.is_empty() { &mut self.recent } else { &mut self.looked_at };
            let Some(oldest) = notes.front() else { break };
            if let Some(state) = self.groups.get_mut(&oldest.group) {
                let indexes = oldest.first..oldest.first + u64::from(oldest.count);
                for index in indexes {
                    match state.slot_mut(index) {
                        Some(slot) if slot.sequence != oldest.sequence => {}
                        Some(slot) if slot.segment.is_none() => return,
                        Some(slot) => drop(self.contents.take(slot)),
                        None => {}
                    }
                }
            }
            notes.pop_front();
        }
        self.look_through_notes();
    }

    /// Purged entries leave their notes behind. A few are looked at with each append: all of them at
    /// once take milliseconds, and everybody waits for the lock meanwhile.
    fn look_through_notes(&mut self) {
        if self.looked_at.len() + self.recent.len() <= self.contents.entries + NOTES_LEFT {
            return;
        }
        for _ in 0..NOTES_PER_APPEND {
            match self.recent.pop_front() {
                Some(recent) if self.is_here(&recent) => self.looked_at.push_back(recent),
                Some(_) => {}
                None => std::mem::swap(&mut self.recent, &mut self.looked_at),
            }
        }
    }

    /// Whether any content of an append is in memory.
    fn is_here(&self, recent: &Recent) -> bool {
        let Some(state) = self.groups.get(&recent.group) else { return false };
        (recent.first..recent.first + u64::from(recent.count)).any(|index| {
            let slot = state.slot(index);
            slot.is_some_and(|slot| slot.sequence == recent.sequence && slot.content.is_some())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(index: &mut Index, shard: u64, at: u64) {
        let position = LogPosition { term: 1, index: at };
        let entry = LogEntry { position, content: Bytes::from_static(b"content") };
        index.append(GroupId { shard, incarnation: 1 }, &[entry], at);
    }

    #[test]
    fn notes_of_purged_entries_go_and_the_others_stay_in_order() {
        let mut index = Index::new(BTreeMap::new(), usize::MAX);
        // An idle group's, in front of all others.
        (0..10).for_each(|at| append(&mut index, 1, at));
        for at in 0..50_000 {
            append(&mut index, 2, at);
            if at % 500 == 499 {
                let group = GroupId { shard: 2, incarnation: 1 };
                index.purge(group, LogPosition { term: 1, index: at - 100 });
            }
        }
        let notes = index.looked_at.iter().chain(&index.recent);
        let notes: Vec<_> = notes.map(|recent| (recent.group.shard, recent.first)).collect();
        assert!(notes.len() < 5_000, "{} notes of {} entries", notes.len(), index.contents.entries);
        assert!(notes.is_sorted(), "the oldest contents are let go first");
        assert!((0..10).all(|at| notes.contains(&(1, at))) && notes.contains(&(2, 49_999)));
    }

    #[test]
    fn a_log_that_was_long_gives_its_room_back() {
        let mut index = Index::new(BTreeMap::new(), usize::MAX);
        (0..12_000).for_each(|at| append(&mut index, 1, at));
        let group = GroupId { shard: 1, incarnation: 1 };
        index.purge(group, LogPosition { term: 1, index: 11_899 });
        let slots = &index.groups[&group].slots;
        assert_eq!(slots.len(), 100);
        assert!(slots.capacity() < 1_000, "room for {}", slots.capacity());
    }

    #[test]
    fn purged_contents_are_handed_out_in_parts_that_cover_what_is_asked_for() {
        let mut index = Index::new(BTreeMap::new(), usize::MAX);
        (0..100).for_each(|at| append(&mut index, 1, at));
        index.purge(GroupId { shard: 1, incarnation: 1 }, LogPosition { term: 1, index: 89 });
        let parts = [7, 15, u64::MAX, 1].map(|bytes| index.take_removed(bytes).len());
        assert_eq!(parts, [1, 3, 86, 0]);
    }
}
