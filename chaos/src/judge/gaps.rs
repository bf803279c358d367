//! How long writes stopped around a fault.
//!
//! A gap is the largest time between two acknowledgements in a window that begins shortly before the
//! fault: acknowledgements that were under way when it came would otherwise hide the outage behind
//! them. A gap that overlaps the window counts from its beginning to its end, and one that has no end
//! until the load ended, so that somebody who never got another acknowledgement does not look fine.
//!
//! For one shard only time counts in which somebody waited for it: clients that are stuck at another
//! shard ask nothing, and their silence is no outage of this one. A write that failed names no shard,
//! so the time in which such writes waited counts as the gap of some shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::timeline::Story;
use super::traffic::{AckedWrite, Traffic};

/// Where to look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
}

impl Window {
    /// The part of a span that lies in `bounds`, if the span overlaps this window.
    fn length_of(self, span: &Range<u64>, bounds: Self) -> Option<u64> {
        let overlaps = span.start < self.until_ns && self.from_ns <= span.end;
        let (from_ns, until_ns) = (span.start.max(bounds.from_ns), span.end.min(bounds.until_ns));
        overlaps.then_some(until_ns.saturating_sub(from_ns))
    }
}

/// What was found in a window, in nanoseconds; `None` if nothing can be said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Gaps {
    pub(super) all: Option<u64>,
    pub(super) worst_client: Option<u64>,
    pub(super) worst_shard: Option<u64>,
    pub(super) worst_unaffected_shard: Option<u64>,
}

/// Clients whose usual time between two acknowledgements (its 90th percentile) is longer than this
/// cannot show a gap.
const USUAL_NS_MAX: u64 = 200_000_000;
/// Acknowledgements that a client must have in the whole run to be looked at.
const ACKS_MIN: usize = 20;
/// A write that begins so soon after one has failed continues its wait.
const RETRY_NS_MAX: u64 = 20_000_000;
/// A run ends in an outage if its last write was acknowledged longer before its end than this.
pub(super) const OUTAGE_NS_MIN: u64 = 2_000_000_000;

/// The acknowledged writes of a run, sorted for windows.
#[derive(Debug)]
pub(super) struct Streams {
    /// Ends of all writes that were acknowledged at once, sorted.
    all: Vec<u64>,
    /// Beginnings and ends of the same writes, each sorted by itself.
    begun: Vec<u64>,
    ended: Vec<u64>,
    /// Ends by client, only clients that can show a gap.
    clients: Vec<Vec<u64>>,
    /// Writes of each shard, sorted by end.
    shards: BTreeMap<u64, Vec<AckedWrite>>,
    /// The writes that failed, and those of the clients that cannot show a gap.
    waits: Vec<Range<u64>>,
    /// The times in which a write waited that then failed, in order.
    failing: Vec<Range<u64>>,
    /// When the clients were last seen running.
    load_end_ns: u64,
}

impl Streams {
    pub(super) fn of(story: &Story, traffic: &Traffic) -> Self {
        let mut streams = Self::new(&traffic.writes);
        if story.load_end_ns != 0 {
            streams.load_end_ns = story.load_end_ns;
        }
        streams.waits.extend_from_slice(&traffic.failed_writes);
        streams.failing = failing(traffic);
        streams
    }

    fn new(writes: &[AckedWrite]) -> Self {
        let mut all = Vec::with_capacity(writes.len());
        let mut clients: BTreeMap<(u16, u32), Vec<u64>> = BTreeMap::new();
        let mut shards: BTreeMap<u64, Vec<AckedWrite>> = BTreeMap::new();
        for write in writes {
            if !write.resolved {
                all.push(write.end_ns);
                // Who only prepares is soon done and waits for nothing.
                if write.client.1 != u32::MAX {
                    clients.entry(write.client).or_default().push(write.end_ns);
                }
            }
            if write.shard != 0 {
                shards.entry(write.shard).or_default().push(*write);
            }
        }
        let at_once = writes.iter().filter(|write| !write.resolved);
        let mut begun: Vec<u64> = at_once.map(|write| write.start_ns).collect();
        begun.sort_unstable();
        all.sort_unstable();
        let ended = all.clone();
        all.dedup();
        for ends in clients.values_mut() {
            ends.sort_unstable();
            ends.dedup();
        }
        clients.retain(|_, ends| is_steady(ends));
        let unsteady = writes.iter().filter(|write| {
            !write.resolved && write.client.1 != u32::MAX && !clients.contains_key(&write.client)
        });
        let waits = unsteady.map(|write| write.start_ns..write.end_ns).collect();
        let clients = clients.into_values().collect();
        for writes in shards.values_mut() {
            writes.sort_by_key(|write| write.end_ns);
        }
        let load_end_ns = writes.iter().map(|write| write.end_ns).max().unwrap_or_default();
        Self { all, begun, ended, clients, shards, waits, failing: Vec::new(), load_end_ns }
    }

    /// The last moment at which clients are known to have run.
    pub(super) fn end_ns(&self) -> u64 {
        self.load_end_ns.max(self.all.last().copied().unwrap_or_default())
    }

    /// Whether all writes had stopped when the load ended, or some were failing.
    pub(super) fn ends_in_outage(&self) -> bool {
        let recently_ns = self.load_end_ns.saturating_sub(OUTAGE_NS_MIN);
        self.all.last().is_none_or(|last_ns| *last_ns < recently_ns)
            || self.failing.last().is_some_and(|span| self.load_end_ns <= span.end)
    }

    /// What happened in a window around a fault that hit these nodes at `asked_ns`. Which shards were
    /// not affected cannot be said without knowing whom it hit. Gaps are cut at the window's bounds.
    pub(super) fn gaps(&self, window: Window, asked_ns: u64, hit: &BTreeSet<u64>) -> Gaps {
        self.gaps_within(window, window, asked_ns, hit)
    }

    /// As [`Self::gaps`], but each gap has its whole length, up to `next_fault_ns`.
    pub(super) fn whole_gaps(
        &self,
        window: Window,
        next_fault_ns: Option<u64>,
        asked_ns: u64,
        hit: &BTreeSet<u64>,
    ) -> Gaps {
        let bounds = Window { from_ns: 0, until_ns: next_fault_ns.unwrap_or(u64::MAX) };
        self.gaps_within(window, bounds, asked_ns, hit)
    }

    fn gaps_within(
        &self,
        window: Window,
        bounds: Window,
        asked_ns: u64,
        hit: &BTreeSet<u64>,
    ) -> Gaps {
        let largest = |ends: &Vec<u64>| largest_gap(ends, self.load_end_ns, window, bounds);
        let longest = |spans: &[Range<u64>]| {
            spans.iter().filter_map(|span| window.length_of(span, bounds)).max()
        };
        // Failures alone would measure too little where no write names its shard.
        let mut worst_shard = longest(&self.failing).filter(|_| !self.shards.is_empty());
        let mut worst_unaffected = None;
        for writes in self.shards.values() {
            let gap = unserved(writes, window, bounds);
            worst_shard = worst_shard.max(gap);
            let leader = leader_at(writes, asked_ns).filter(|_| !hit.is_empty());
            if leader.is_some_and(|leader| !hit.contains(&leader)) {
                worst_unaffected = worst_unaffected.max(gap);
            }
        }
        Gaps {
            all: (ACKS_MIN <= self.all.len()).then(|| largest(&self.all)),
            worst_client: self.clients.iter().map(largest).max().max(longest(&self.waits)),
            worst_shard,
            worst_unaffected_shard: worst_unaffected,
        }
    }

    /// How many writes that were acknowledged, then or later, were under way between two moments.
    pub(super) fn under_way(&self, from_ns: u64, until_ns: u64) -> u64 {
        let begun = self.begun.partition_point(|start| *start <= until_ns);
        let ended = self.ended.partition_point(|end| *end < from_ns);
        begun.saturating_sub(ended) as u64
    }
}

/// The times in which writes waited and failed, each until those that waited at its end were answered.
fn failing(traffic: &Traffic) -> Vec<Range<u64>> {
    let mut failed = traffic.failed_writes.clone();
    failed.sort_unstable_by_key(|write| write.start);
    let mut spans: Vec<Range<u64>> = Vec::new();
    for write in failed {
        match spans.last_mut() {
            Some(last) if write.start <= last.end + RETRY_NS_MAX => {
                last.end = last.end.max(write.end)
            }
            Some(_) | None => spans.push(write),
        }
    }
    let mut ends: Vec<u64> = spans.iter().map(|span| span.end).collect();
    for write in traffic.writes.iter().filter(|write| !write.resolved) {
        let index = spans.partition_point(|span| span.end + RETRY_NS_MAX < write.start_ns);
        if spans.get(index).is_some_and(|span| span.start <= write.start_ns) {
            ends[index] = ends[index].max(write.end_ns);
        }
    }
    spans.iter().zip(ends).map(|(span, end)| span.start..end).collect()
}

fn is_steady(ends: &[u64]) -> bool {
    let mut gaps: Vec<u64> = ends.windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_unstable();
    let usual = gaps.get(gaps.len() * 9 / 10).copied().unwrap_or(u64::MAX);
    ACKS_MIN <= ends.len() && usual <= USUAL_NS_MAX
}

fn largest_gap(ends: &[u64], load_end_ns: u64, window: Window, bounds: Window) -> u64 {
    let (before, later) = ends.split_at(ends.partition_point(|end| *end < window.from_ns));
    let mut last = before.last().copied().unwrap_or(window.from_ns);
    let mut largest = None;
    for end in later.iter().copied().chain([load_end_ns]) {
        let Some(gap) = window.length_of(&(last..end), bounds) else { break };
        (largest, last) = (largest.max(Some(gap)), end);
    }
    largest.unwrap_or_default()
}

/// The longest time in a window in which a write waited for a shard and none was acknowledged;
/// `None` if nothing was written to it there.
fn unserved(writes: &[AckedWrite], window: Window, bounds: Window) -> Option<u64> {
    let (before, writes) =
        writes.split_at(writes.partition_point(|write| write.end_ns < window.from_ns));
    // From when on somebody waits, for each acknowledgement: whoever is acknowledged then or later.
    let mut waits = vec![u64::MAX; writes.len()];
    let mut earliest = u64::MAX;
    for (index, write) in writes.iter().enumerate().rev() {
        earliest = earliest.min(write.start_ns);
        waits[index] = earliest;
    }
    let mut last = before.last().map_or(0, |write| write.end_ns);
    let mut largest = None;
    for (write, waits_from) in writes.iter().zip(waits) {
        let waited = last.max(waits_from)..write.end_ns;
        let Some(gap) = window.length_of(&waited, bounds) else { break };
        (largest, last) = (largest.max(Some(gap)), write.end_ns);
    }
    largest
}

/// The node that led a shard at a moment: that of the last acknowledgement before.
fn leader_at(writes: &[AckedWrite], at_ns: u64) -> Option<u64> {
    let next = writes.partition_point(|write| write.end_ns <= at_ns);
    writes[..next].last().map(|write| write.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn write(start_ms: u64, end_ms: u64, client: u32, shard: u64, node: u64) -> AckedWrite {
        let (start_ns, end_ns) = (start_ms * MS, end_ms * MS);
        AckedWrite { start_ns, end_ns, client: (0, client), shard, node, resolved: false }
    }

    fn window(from_ms: u64, until_ms: u64) -> Window {
        Window { from_ns: from_ms * MS, until_ns: until_ms * MS }
    }

    /// Every 10 ms from `from_ms` on, each taking 10 ms.
    fn steady(from_ms: u64, until_ms: u64, client: u32, shard: u64, node: u64) -> Vec<AckedWrite> {
        let starts = (from_ms..until_ms).step_by(10);
        starts.map(|start| write(start, start + 10, client, shard, node)).collect()
    }

    #[test]
    fn an_acknowledgement_that_was_under_way_at_the_kill_hides_nothing() {
        // Killed at 1,000 ms; one acknowledgement arrives at 1,020, the next at 2,500.
        let writes = [
            steady(0, 1_000, 1, 7, 1),
            vec![write(990, 1_020, 1, 7, 1)],
            steady(2_490, 3_000, 1, 7, 2),
        ];
        let streams = Streams::new(&writes.concat());
        let gaps = streams.gaps(window(800, 3_000), 1_000 * MS, &BTreeSet::from([1]));
        assert_eq!(gaps.all, Some(1_480 * MS));
        assert_eq!(gaps.worst_client, Some(1_480 * MS));
        // Somebody waited only from 2,490 on: the client was elsewhere, or asleep.
        assert_eq!(gaps.worst_shard, Some(20 * MS));
        assert_eq!(gaps.worst_unaffected_shard, None);
    }

    #[test]
    fn a_shard_is_out_for_as_long_as_somebody_waits_for_it() {
        let stuck = vec![write(1_000, 2_500, 1, 7, 2)];
        let other = steady(0, 3_000, 2, 8, 2);
        let writes = [steady(0, 1_000, 1, 7, 1), stuck, other, steady(2_500, 3_000, 1, 7, 2)];
        let streams = Streams::new(&writes.concat());
        let gaps = streams.gaps(window(800, 3_000), 1_000 * MS, &BTreeSet::from([1]));
        assert_eq!(gaps.all, Some(10 * MS));
        assert_eq!(gaps.worst_client, Some(1_500 * MS));
        assert_eq!(gaps.worst_shard, Some(1_500 * MS));
        assert_eq!(gaps.worst_unaffected_shard, Some(10 * MS));
    }

    #[test]
    fn who_is_never_acknowledged_again_waits_until_the_end_of_the_window() {
        let writes = [steady(0, 1_000, 1, 7, 1), steady(0, 3_000, 2, 8, 2)];
        let streams = Streams::new(&writes.concat());
        let gaps = streams.gaps(window(800, 3_000), 1_000 * MS, &BTreeSet::from([1]));
        assert_eq!(gaps.worst_client, Some(2_000 * MS));
    }

    #[test]
    fn who_only_prepared_the_anchors_is_no_client_that_waits() {
        let writes = [steady(0, 500, u32::MAX, 7, 1), steady(0, 3_000, 2, 7, 1)];
        let streams = Streams::new(&writes.concat());
        let gaps = streams.gaps(window(800, 3_000), 1_000 * MS, &BTreeSet::new());
        assert_eq!((gaps.worst_client, gaps.worst_unaffected_shard), (Some(10 * MS), None));
    }

    #[test]
    fn a_client_that_writes_now_and_then_shows_no_gap() {
        let rare = (0..30).map(|n| write(n * 1_000, n * 1_000 + 5, 1, 7, 1)).collect();
        let streams = Streams::new(&[rare, steady(0, 30_000, 2, 7, 1)].concat());
        assert_eq!(streams.clients.len(), 1);
    }

    #[test]
    fn writes_that_name_no_shard_show_gaps_of_clients_and_none_of_shards() {
        let streams =
            Streams::new(&[steady(0, 1_000, 1, 0, 0), steady(2_490, 3_000, 1, 0, 0)].concat());
        let gaps = streams.gaps(window(800, 3_000), 1_000 * MS, &BTreeSet::from([1]));
        let gap = Some(1_500 * MS);
        assert_eq!(gaps, Gaps { all: gap, worst_client: gap, ..Gaps::default() });
    }
}
