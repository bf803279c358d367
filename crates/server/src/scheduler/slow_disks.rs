//! Which disks are so much slower than the others that their nodes should not lead. Pure.
//!
//! ```text
//! well ──slow for `slow_disk_ms`──▶ slow ──no longer slow for as long──▶ well
//! ```
//!
//! What counts is what an fsync of the log takes on average over about ten looks, beside what it takes
//! on most nodes: where all disks are slow, leaders stay where they are. (The 99th percentile that a
//! node reports for people is of its last thousand fsyncs, which is an hour where little is written.)
//!
//! Not here: disks that do not answer at all (`consensus::health`), what follows (`placement`).

use std::collections::BTreeMap;

use anchorhold_model::{NodeId, Timestamp};

use crate::config::PlacementSettings;
use crate::scheduler::cluster_status::Poll;

/// How many times slower than on most nodes an fsync is on a disk that counts as slow; half as many
/// on one that did so before.
const TIMES_SLOWER: u64 = 4;

/// Fsyncs that say that a disk has become slow, or fast again: one alone says little.
const FSYNCS_MIN: u64 = 10;
/// What was seen of a disk so long ago says nothing of it now.
const FORGOTTEN_MS: u64 = 300_000;

/// What was seen of the nodes' disks.
#[derive(Default)]
pub(super) struct Disks {
    nodes: BTreeMap<NodeId, Pace>,
}

/// How fast a disk is.
#[derive(Clone, Copy, Default)]
struct Pace {
    /// Fsyncs and their microseconds that the node had counted at the last look.
    counted: (u64, u64),
    /// What one takes in microseconds; `None` before any was seen.
    micros: Option<u64>,
    /// When the last one was seen.
    seen: Timestamp,
    is_slow: bool,
    /// Since when it has been the other way round, and how many fsyncs there were by then.
    turned: Option<(Timestamp, u64)>,
}

impl Disks {
    /// Takes in what the nodes that answered say.
    pub(super) fn look(&mut self, survey: &Poll, settings: &PlacementSettings, now: Timestamp) {
        // Who misses a report is as it was.
        self.nodes.retain(|node_id, _| survey.catalog.nodes.contains_key(node_id));
        for (node_id, report) in &survey.reports {
            let counted = (report.fsyncs, report.fsync_micros);
            let first = Pace { counted, ..Pace::default() };
            self.nodes.entry(*node_id).or_insert(first).count(counted, now);
        }
        let mut all: Vec<u64> = self.nodes.values().filter_map(|pace| pace.micros).collect();
        all.sort_unstable();
        // Of two nodes the faster one: the slower one is compared with it.
        let Some(usual) = all.get(all.len().saturating_sub(1) / 2) else { return };
        for pace in self.nodes.values_mut() {
            pace.judge(*usual, settings, now);
        }
    }

    /// Nodes with slow disks, and what an fsync takes there in microseconds.
    pub(super) fn slow(&self) -> BTreeMap<NodeId, u64> {
        let slow = self.nodes.iter().filter(|(_, pace)| pace.is_slow);
        slow.map(|(node_id, pace)| (*node_id, pace.micros.unwrap_or(0))).collect()
    }
}

impl Pace {
    fn count(&mut self, counted: (u64, u64), now: Timestamp) {
        let (fsyncs, micros) = (counted.0.checked_sub(self.counted.0), counted.1);
        let Some(fsyncs) = fsyncs else {
            // Its process was started again, and counts from 0.
            *self = Self { counted, ..Self::default() };
            return;
        };
        if let Some(each) = micros.saturating_sub(self.counted.1).checked_div(fsyncs) {
            self.micros = Some(self.micros.map_or(each, |before| (before * 9 + each) / 10));
            self.seen = now;
        } else if self.seen.0.saturating_add(FORGOTTEN_MS) <= now.0 {
            *self = Self { counted, seen: now, ..Self::default() };
        }
        self.counted = counted;
    }

    fn judge(&mut self, usual: u64, settings: &PlacementSettings, now: Timestamp) {
        let Some(micros) = self.micros else { return };
        let part = if self.is_slow { 2 } else { 1 };
        let limit = settings.slow_fsync_ms.saturating_mul(1_000) / part;
        let is_slow = 0 < limit && limit <= micros && usual * TIMES_SLOWER / part <= micros;
        if is_slow == self.is_slow {
            self.turned = None;
            return;
        }
        let (since, fsyncs) = *self.turned.get_or_insert((now, self.counted.0));
        let is_sure = fsyncs.saturating_add(FSYNCS_MIN) <= self.counted.0;
        // While nothing is written, nothing is known: what counts is the time between fsyncs.
        if is_sure && settings.slow_disk_ms <= self.seen.0.saturating_sub(since.0) {
            (self.is_slow, self.turned) = (is_slow, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::cluster_status::tests::poll;

    const NONE: [u64; 0] = [];

    /// A look each second; node 1, 2 and 3 make ten fsyncs a second that take so many milliseconds.
    struct Bench {
        disks: Disks,
        found: Poll,
        seconds: u64,
    }

    impl Bench {
        fn new() -> Self {
            Self { disks: Disks::default(), found: poll(&[1, 2, 3]), seconds: 0 }
        }

        /// The nodes whose disks are slow after so many more seconds.
        fn run(&mut self, seconds: u64, took_ms: [u64; 3]) -> Vec<u64> {
            for _ in 0..seconds {
                self.seconds += 1;
                for (report, took_ms) in self.found.reports.values_mut().zip(took_ms) {
                    report.fsyncs += 10;
                    report.fsync_micros += 10 * took_ms * 1_000;
                }
                let now = Timestamp(self.seconds * 1_000);
                self.disks.look(&self.found, &PlacementSettings::default(), now);
            }
            self.disks.slow().keys().map(|node_id| node_id.0).collect()
        }
    }

    #[test]
    fn a_disk_that_stays_slow_is_slow_until_it_has_been_well_for_as_long() {
        let mut bench = Bench::new();
        assert_eq!(bench.run(60, [2, 2, 2]), NONE);
        assert_eq!(bench.run(5, [2, 300, 2]), NONE, "a burst");
        assert_eq!(bench.run(60, [2, 2, 2]), NONE);
        assert_eq!(bench.run(20, [2, 300, 2]), NONE);
        assert_eq!(bench.run(10, [2, 300, 2]), [2]);
        // Under the threshold, and not by half.
        assert_eq!(bench.run(100, [2, 70, 2]), [2]);
        assert_eq!(bench.run(15, [2, 2, 2]), [2]);
        assert_eq!(bench.run(30, [2, 2, 2]), NONE);
    }

    #[test]
    fn a_quiet_disk_is_judged_by_what_it_does_next_and_not_for_ever_by_what_it_did() {
        let mut bench = Bench::new();
        let rest = |bench: &mut Bench, seconds: u64| {
            for _ in 0..seconds {
                bench.seconds += 1;
                let now = Timestamp(bench.seconds * 1_000);
                bench.disks.look(&bench.found, &PlacementSettings::default(), now);
            }
            bench.disks.slow().len()
        };
        assert_eq!(bench.run(30, [2, 2, 2]), NONE);
        assert_eq!(bench.run(8, [2, 300, 2]), NONE);
        assert_eq!(rest(&mut bench, 100), 0, "a burst, and nothing since");
        assert_eq!(bench.run(30, [2, 300, 2]), [2]);
        assert_eq!(rest(&mut bench, 200), 1);
        assert_eq!(rest(&mut bench, 101), 0, "who knows what it is like by now");
    }

    #[test]
    fn where_most_disks_are_slow_none_is() {
        assert_eq!(Bench::new().run(100, [300, 310, 290]), NONE);
        assert_eq!(Bench::new().run(100, [300, 300, 2]), NONE);
        assert_eq!(
            Bench::new().run(100, [80, 2, 2]),
            NONE,
            "slower than the others, but fast enough"
        );
    }

    #[test]
    fn a_process_that_was_started_again_begins_anew() {
        let mut bench = Bench::new();
        assert_eq!(bench.run(60, [300, 2, 2]), [1]);
        let report = bench.found.reports.get_mut(&NodeId(1)).unwrap();
        (report.fsyncs, report.fsync_micros) = (0, 0);
        assert_eq!(bench.run(1, [300, 2, 2]), NONE);
    }
}
