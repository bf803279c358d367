//! Decides which entries have stayed in the shared log for too long, or take too many bytes.
//!
//! The shared log frees its oldest segments first, so an entry's age is the number of bytes that all
//! groups have appended since. An entry that is purged in time is never copied forward.
//!
//! Not here: snapshots, purges, and the followers that they wait for (`log_compaction`).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use anchorhold_storage::{GroupId, LogStore};

/// Ages are measured in steps, and an entry expires after this many.
const STEPS: u64 = 12;

/// Where all logs ended at the end of one step.
struct Step {
    /// The shared log's position when the step began, in bytes.
    start: u64,
    last_indexes: BTreeMap<GroupId, u64>,
}

/// The ages of the entries of all groups.
pub(super) struct EntryAges {
    age_bytes_max: u64,
    /// The log's size at the node's start. What it held then may be that old.
    initial_bytes: u64,
    /// The position at which the current step began.
    start: u64,
    steps: VecDeque<Step>,
    /// The last indexes of the newest step that has expired.
    expired: BTreeMap<GroupId, u64>,
}

impl EntryAges {
    pub(super) fn new(age_bytes_max: u64, log: &dyn LogStore) -> Self {
        Self {
            age_bytes_max,
            initial_bytes: log.stats().disk_bytes,
            start: 0,
            steps: VecDeque::new(),
            expired: BTreeMap::new(),
        }
    }

    /// The index up to which each group should purge. The shortest logs are left out, up to the bytes
    /// of one step in all: copying them forward costs less than their snapshots.
    pub(super) fn expire(&mut self, log: &dyn LogStore) -> BTreeMap<GroupId, u64> {
        let position = self.initial_bytes.saturating_add(log.stats().bytes_given);
        let step_bytes = self.age_bytes_max / STEPS;
        if step_bytes < position.saturating_sub(self.start) {
            let last = |group: GroupId| Some((group, log.group(group)?.last?.index));
            let last_indexes = log.groups().into_iter().filter_map(last).collect();
            self.steps.push_back(Step { start: self.start, last_indexes });
            self.start = position;
        }
        let start_min = position.saturating_sub(self.age_bytes_max);
        while self.steps.front().is_some_and(|step| step.start < start_min)
            && let Some(step) = self.steps.pop_front()
        {
            self.expired = step.last_indexes;
        }
        self.expired.retain(|group, index| {
            log.group(*group).is_some_and(|held| held.purged.is_none_or(|at| at.index < *index))
        });
        let mut by_size: Vec<(u64, GroupId)> =
            self.expired.keys().map(|group| (log.group_bytes(*group), *group)).collect();
        by_size.sort_unstable();
        let (mut due, mut copied_bytes) = (self.expired.clone(), 0);
        for (bytes, group) in by_size {
            copied_bytes += bytes;
            if step_bytes < copied_bytes {
                break;
            }
            due.remove(&group);
        }
        due
    }
}

/// The first of `indexes` from which the rest of them takes at most `bytes_max`.
pub(super) fn first_kept(
    log: &dyn LogStore,
    group: GroupId,
    indexes: Range<u64>,
    bytes_max: u64,
) -> u64 {
    let fits = |from: u64| log.range_bytes(group, from..indexes.end).unwrap_or(0) <= bytes_max;
    let (mut low, mut high) = (indexes.start, indexes.end);
    if log.group_bytes(group) <= bytes_max || fits(low) {
        return low;
    }
    while low < high {
        let middle = low.midpoint(high);
        if fits(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use anchorhold_storage::{LogEntry, LogPosition, LogWrite, MemoryLog};

    use super::*;

    fn group(shard: u64) -> GroupId {
        GroupId { shard, incarnation: 1 }
    }

    fn append(log: &MemoryLog, shard: u64, index: u64, bytes: usize) {
        let position = LogPosition { term: 1, index };
        let entries = vec![LogEntry { position, content: vec![0_u8; bytes].into() }];
        log.submit(LogWrite::Append { group: group(shard), entries }, Box::new(Result::unwrap));
    }

    #[test]
    fn all_logs_together_stay_near_the_age_limit_and_a_short_one_needs_no_snapshot() {
        for shards in [1, 7, 500] {
            let log = MemoryLog::new();
            let mut ages = EntryAges::new(12_000, &log);
            append(&log, 0, 0, 10);
            for number in 0..500 {
                append(&log, 1 + number % shards, number / shards, 100);
                for (group, index) in ages.expire(&log) {
                    let up_to = LogPosition { term: 1, index };
                    log.submit(LogWrite::Purge { group, up_to }, Box::new(Result::unwrap));
                }
            }
            let bytes: u64 = log.groups().into_iter().map(|group| log.group_bytes(group)).sum();
            assert!((10_000..=13_000).contains(&bytes), "{bytes} bytes in {shards} shards");
            assert_eq!(log.group_bytes(group(0)), 10);
        }
    }

    #[test]
    fn as_many_entries_are_kept_as_fit() {
        let log = MemoryLog::new();
        (0..20).for_each(|index| append(&log, 1, index, 100));
        let first = |bytes_max| first_kept(&log, group(1), 2..10, bytes_max);
        assert_eq!([0, 99, 100, 350, 800, u64::MAX].map(first), [10, 10, 9, 7, 2, 2]);
    }
}
