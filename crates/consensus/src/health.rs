//! Whether this node should lead, and what follows from that.
//!
//! A node is *unfit* to lead while its disk is short of room or does not answer, while its clock
//! is off, while its link is slow or it is starved of CPU, and after one of its leaders was stuck.
//! Every node asks the others how they are, all the time; that also
//! compares the clocks. An unfit node gives its leaderships to fit ones and does not campaign while one
//! of them can; no safety depends on it.
//!
//! States of a trouble: absent → present when its threshold is crossed → absent when it has stayed
//! clear of the threshold: of half of it (clock), for five seconds without another stall (log), of a
//! quarter more (disk, decided by `storage::disk_space`), for 30 seconds (the others).
//!
//! Not here: how full the disk is (`server::core::disk`), what a replica does about it (`policy`).

pub(crate) mod clock;
pub(crate) mod leadership;
pub(crate) mod liveness;
mod pause;
pub(crate) mod policy;
pub(crate) mod slow_link;
pub(crate) mod stall;
pub(crate) mod starvation;
pub(crate) mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{NodeId, Timestamp};
use anchorhold_storage::DiskState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::liveness::Delays;
use self::pause::Pauses;
use self::policy::NodeFitness;
use crate::config::ConsensusConfig;
use crate::log::stall_detector::WatchedLog;
use crate::seams::Clock;

/// What a node says of itself counts for this long.
const HEARD_MAX: Duration = Duration::from_secs(4);
/// A log that did not answer must do without another stall for this long.
const STALL_REST: Duration = Duration::from_secs(5);
/// A slow link, starvation or a stuck leader counts for this long: leaders must not move back and forth.
const TROUBLE_REST: Duration = Duration::from_secs(30);
/// The others' clocks, as they were heard last, count for this long as a bound on this one.
const BOUND_MAX: Duration = Duration::from_secs(60);
/// A clock is not compared by an answer that took longer: half of it is the error.
const CLOCK_ROUND_MAX: Duration = Duration::from_millis(250);

/// Slack up to the first figure delays no periodic scan, and none is delayed by more than the second.
const STARVATION_DELAY: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(3));

/// Why a node should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trouble {
    /// Its disk has little room: it takes no new data.
    DiskAlmostFull,
    /// Its disk has no room.
    DiskFull,
    /// Its log owes an answer for too long: the disk does not write.
    DiskStalled,
    /// Its clock is too far off those of the others.
    ClockOff,
    /// Its round trips to most nodes of its region are slow.
    LinkSlow,
    /// Its timers fire far later than those of most nodes.
    CpuStarved,
    /// One of its leaders made no progress, and was replaced.
    Stuck,
}

/// What a node tells the others of itself.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Vitals {
    wall: Timestamp,
    disk: u8,
    is_fit: bool,
}

/// How a node is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FitnessReport {
    /// How full its disk is.
    pub disk: DiskState,
    /// Why it should not lead; empty if it may.
    pub troubles: Vec<Trouble>,
    /// Its clock minus the median of all clocks it knows, in milliseconds; `None` before it has
    /// heard of another.
    pub clock_offset_ms: Option<i64>,
}

/// What this node knows of its own fitness and of the others'.
pub(crate) struct Fitness {
    clock: Arc<dyn Clock>,
    log: Arc<WatchedLog>,
    stall_max: Duration,
    clock_offset_ms_max: u64,
    /// Whether it is to lead nothing for now, though nothing ails it: it is drained, leaves, or has
    /// just come back.
    is_withdrawn: AtomicBool,
    /// Whether it was fit to lead at the last health check.
    is_healthy: AtomicBool,
    slack_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    disk: DiskState,
    /// Whether the disk was full, and has not been normal since.
    was_full: bool,
    /// As [`Fitness::spare_bytes`] says.
    spare_bytes: u64,
    /// Monotonic time of the last moment of a stall.
    stalled_at: Option<Duration>,
    /// Monotonic time at which the link was last found slow.
    slow_link_at: Option<Duration>,
    starved_at: Option<Duration>,
    stuck_at: Option<Duration>,
    is_clock_off: bool,
    /// The median of all wall clocks at a monotonic time; `None` before another was heard.
    median: Option<(Timestamp, Duration)>,
    others: BTreeMap<NodeId, Other>,
    delays: Delays,
    pauses: Pauses,
    /// How much longer the log's writer may take, because this node is short of CPU.
    own_slack: Duration,
}

struct Other {
    vitals: Vitals,
    heard: Duration,
    /// Its clock minus this node's.
    clock_offset_ms: Option<i64>,
}

impl Fitness {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        log: Arc<WatchedLog>,
        config: &ConsensusConfig,
    ) -> Self {
        Self {
            is_healthy: AtomicBool::new(true),
            slack_ms: AtomicU64::default(),
            clock,
            log,
            stall_max: Duration::from_millis(config.log_stall_ms),
            clock_offset_ms_max: config.clock_offset_ms_max,
            is_withdrawn: AtomicBool::new(false),
            state: Mutex::new(State { pauses: Pauses::new(config), ..State::default() }),
        }
    }

    pub(crate) fn set_disk(&self, disk: DiskState, spare_bytes: u64) {
        let mut state = self.state.lock();
        state.disk = disk;
        state.was_full = disk == DiskState::Full || state.was_full && disk != DiskState::Normal;
        state.spare_bytes = spare_bytes;
    }

    /// How full the disk counts for what leaders send. A full one stays so until it is normal: the backlog
    /// would spend a released ballast at once, before it reaches any delete.
    pub(crate) fn disk_for_entries(&self) -> DiskState {
        let state = self.state.lock();
        if state.was_full { DiskState::Full } else { state.disk }
    }

    /// Whether the node has [`Trouble::DiskFull`].
    pub(crate) fn is_disk_full(&self) -> bool {
        self.report().troubles.contains(&Trouble::DiskFull)
    }

    /// Bytes that this node may write before its disk is full.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.state.lock().spare_bytes
    }

    /// Notes whether the node is to lead nothing for now.
    pub(crate) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
    }

    /// Notes that the process runs. To be called every [`liveness::TICK`].
    pub(crate) fn tick(&self, now: Duration) {
        self.state.lock().pauses.tick(now);
    }

    /// What is added to the waits for an election or a quorum while this node or a watched peer is
    /// short of CPU. It is at most 5 s. A call to one peer gets its slack from `transport::timeout`.
    pub(crate) fn slack(&self) -> Duration {
        Duration::from_millis(self.slack_ms.load(Ordering::Relaxed))
    }

    /// What is added to the interval of periodic scans of all replicas. On a starved node they would
    /// otherwise take most of the CPU time that is left for calls.
    pub(crate) fn starvation_delay(&self) -> Duration {
        (2 * self.state.lock().own_slack.saturating_sub(STARVATION_DELAY.0)).min(STARVATION_DELAY.1)
    }

    pub(crate) fn set_slack(&self, own: Duration, with_peers: Duration) {
        self.state.lock().own_slack = own;
        let ms = u64::try_from(with_peers.as_millis()).unwrap_or(u64::MAX);
        self.slack_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.is_healthy.load(Ordering::Relaxed)
    }

    pub(crate) fn set_healthy(&self, is_healthy: bool) {
        self.is_healthy.store(is_healthy, Ordering::Relaxed);
    }

    /// What this node responds to a probe with.
    pub(crate) fn delays(&self) -> Delays {
        self.state.lock().delays
    }

    pub(crate) fn set_delays(&self, delays: Delays) {
        self.state.lock().delays = delays;
    }

    /// Notes that this node's link is slow.
    pub(crate) fn note_slow_link(&self) {
        self.state.lock().slow_link_at = Some(self.clock.monotonic());
    }

    pub(crate) fn note_starved(&self) {
        self.state.lock().starved_at = Some(self.clock.monotonic());
    }

    pub(crate) fn note_stuck(&self) {
        self.state.lock().stuck_at = Some(self.clock.monotonic());
    }

    /// Whether this node was starved or stuck lately, and so would not serve a shard that it won.
    pub(crate) fn is_impaired(&self) -> bool {
        let state = self.state.lock();
        is_recent(state.starved_at.max(state.stuck_at), self.clock.monotonic())
    }

    /// Whether a node that is so should lead.
    pub(crate) fn may_lead(&self, report: &FitnessReport) -> bool {
        report.troubles.is_empty() && !self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// What this node tells the others.
    pub(crate) fn vitals(&self) -> Vitals {
        let report = self.report();
        let is_fit = self.may_lead(&report);
        Vitals { wall: self.clock.wall(), disk: self.disk_for_entries().number(), is_fit }
    }

    /// Notes another node's answer to a question that was asked at the monotonic time `asked`.
    pub(crate) fn note(&self, node: NodeId, vitals: Vitals, asked: Duration) {
        let (wall, heard) = (self.clock.wall(), self.clock.monotonic());
        let took = heard.saturating_sub(asked);
        let clock_offset_ms = (took <= CLOCK_ROUND_MAX).then(|| {
            let half = i64::try_from(took.as_millis() / 2).unwrap_or(i64::MAX);
            vitals.wall.0.cast_signed().saturating_sub(wall.0.cast_signed()).saturating_add(half)
        });
        let mut state = self.state.lock();
        let before = state.others.get(&node).and_then(|other| other.clock_offset_ms);
        let clock_offset_ms = clock_offset_ms.or(before);
        state.others.insert(node, Other { vitals, heard, clock_offset_ms });
    }

    /// How this node is now.
    pub(crate) fn report(&self) -> FitnessReport {
        let (now, silent) = (self.clock.monotonic(), self.log.silent_for());
        let wall = self.clock.wall();
        let mut state = self.state.lock();
        state.median = state.median_wall(wall, now).map(|median| (median, now)).or(state.median);
        if self.stall_max + state.own_slack < silent && !state.pauses.is_in_grace(now) {
            state.stalled_at = Some(now);
        }
        let offsets = state.heard(now).filter_map(|(_, other)| other.clock_offset_ms);
        let offset = own_offset_ms(offsets.collect());
        let bound = if state.is_clock_off {
            self.clock_offset_ms_max / 2
        } else {
            self.clock_offset_ms_max
        };
        state.is_clock_off = offset.is_some_and(|offset| bound < offset.unsigned_abs());
        let is_stalled = state.stalled_at.is_some_and(|at| now.saturating_sub(at) < STALL_REST);
        // The disk's state stays as measured: a full one would build no snapshot to shorten the log.
        let is_full = state.was_full || self.log.lacks_space();
        let troubles = [
            (Trouble::DiskAlmostFull, state.disk == DiskState::AlmostFull && !is_full),
            (Trouble::DiskFull, is_full),
            (Trouble::DiskStalled, is_stalled),
            (Trouble::ClockOff, state.is_clock_off),
            (Trouble::LinkSlow, is_recent(state.slow_link_at, now)),
            (Trouble::CpuStarved, is_recent(state.starved_at, now)),
            (Trouble::Stuck, is_recent(state.stuck_at, now)),
        ];
        FitnessReport {
            disk: state.disk,
            troubles: troubles.into_iter().filter(|(_, is)| *is).map(|(one, _)| one).collect(),
            clock_offset_ms: offset,
        }
    }

    /// The wall clock, but not much ahead of the others': one that jumps is noticed only after a moment,
    /// and what is stamped meanwhile would make all replicas take for expired what is not.
    pub(crate) fn wall(&self) -> Timestamp {
        let (own, ahead_max) = (self.clock.wall(), Duration::from_millis(self.clock_offset_ms_max));
        self.median().map_or(own, |median| own.min(later(median, ahead_max)))
    }

    /// The median of all wall clocks, this node's own among them; its own alone if no other was heard of
    /// late.
    pub(crate) fn common_wall(&self) -> Timestamp {
        self.median().unwrap_or_else(|| self.clock.wall())
    }

    /// This node's wall clock, or [`Self::common_wall`] while that clock is known to be off.
    pub(crate) fn corrected_wall(&self) -> Timestamp {
        let is_off = self.state.lock().is_clock_off;
        if is_off { self.common_wall() } else { self.clock.wall() }
    }

    fn median(&self) -> Option<Timestamp> {
        let now = self.clock.monotonic();
        let (median, at) = self.state.lock().median?;
        let since = now.saturating_sub(at);
        (since <= BOUND_MAX).then(|| later(median, since))
    }

    /// What was heard of another node lately.
    pub(crate) fn other(&self, node: NodeId) -> Option<NodeFitness> {
        let now = self.clock.monotonic();
        let state = self.state.lock();
        let other = state.others.get(&node).filter(|other| other.is_heard(now))?;
        let disk = DiskState::from_number(other.vitals.disk);
        Some(NodeFitness { disk, is_fit: other.vitals.is_fit })
    }
}

impl State {
    fn heard(&self, now: Duration) -> impl Iterator<Item = (&NodeId, &Other)> {
        self.others.iter().filter(move |(_, other)| other.is_heard(now))
    }

    /// The median of this clock and of those heard lately, of two middle ones the earlier. `None` if there
    /// are no others.
    fn median_wall(&self, own: Timestamp, now: Duration) -> Option<Timestamp> {
        let others = self.heard(now);
        let mut walls: Vec<Timestamp> = others
            .map(|(_, other)| later(other.vitals.wall, now.saturating_sub(other.heard)))
            .collect();
        if walls.is_empty() {
            return None;
        }
        walls.push(own);
        walls.sort_unstable();
        walls.get((walls.len() - 1) / 2).copied()
    }
}

fn is_recent(at: Option<Duration>, now: Duration) -> bool {
    at.is_some_and(|at| now.saturating_sub(at) < TROUBLE_REST)
}

fn later(time: Timestamp, by: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
}

impl Other {
    fn is_heard(&self, now: Duration) -> bool {
        now.saturating_sub(self.heard) <= HEARD_MAX
    }
}

/// This node's clock minus the median of all clocks, from the others' clocks minus this one's.
/// Between two middle ones, that which is nearer to this clock: two nodes alone cannot tell whose is
/// off. `None` if there are no others.
fn own_offset_ms(mut others: Vec<i64>) -> Option<i64> {
    if others.is_empty() {
        return None;
    }
    others.push(0);
    others.sort_unstable();
    let (low, high) = (others[(others.len() - 1) / 2], others[others.len() / 2]);
    let median = if low.unsigned_abs() <= high.unsigned_abs() { low } else { high };
    Some(median.saturating_neg())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use anchorhold_storage::MemoryLog;

    use super::*;

    /// Monotonic time in milliseconds, and how far the wall clock has jumped; both moved by hand.
    #[derive(Default)]
    struct ManualClock(AtomicU64, AtomicU64);

    const WALL_AHEAD_MS: u64 = 1_000_000;

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            let jumped_ms = self.1.load(Ordering::Relaxed);
            Timestamp(WALL_AHEAD_MS + self.0.load(Ordering::Relaxed) + jumped_ms)
        }

        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    fn fitness() -> (Fitness, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::default());
        clock.0.store(10_000, Ordering::Relaxed);
        let log = Arc::new(WatchedLog::new(Arc::new(MemoryLog::new()), clock.clone()));
        (Fitness::new(clock.clone(), log, &ConsensusConfig::default()), clock)
    }

    /// A node answers `took_ms` after the question, with a clock that is `off_ms` off.
    fn hear(fitness: &Fitness, clock: &ManualClock, node: u64, off_ms: i64, took_ms: u64) {
        let asked = clock.monotonic();
        clock.0.fetch_add(took_ms / 2, Ordering::Relaxed);
        let wall = Timestamp(clock.wall().0.saturating_add_signed(off_ms));
        let vitals = Vitals { wall, disk: 0, is_fit: true };
        clock.0.fetch_add(took_ms / 2, Ordering::Relaxed);
        fitness.note(NodeId(node), vitals, asked);
    }

    #[test]
    fn the_median_of_all_clocks_says_whose_is_off() {
        let cases: [(&[i64], Option<i64>); 7] = [
            (&[], None),
            (&[9_000], Some(0)),
            (&[9_000, 9_010], Some(-9_000)),
            (&[9_000, 0], Some(0)),
            (&[-9_000, 10], Some(0)),
            (&[-700, -700, -700], Some(700)),
            (&[i64::MAX, i64::MAX, i64::MIN], Some(0)),
        ];
        for (others, expected) in cases {
            assert_eq!(own_offset_ms(others.to_vec()), expected, "{others:?}");
        }
    }

    #[test]
    fn a_node_whose_clock_is_off_is_unfit_until_it_is_well_within_the_bound() {
        let (fitness, clock) = fitness();
        for (off_ms, is_unfit) in [(400, false), (501, true), (300, true), (240, false)] {
            for node in [2, 3] {
                hear(&fitness, &clock, node, off_ms, 100);
            }
            let report = fitness.report();
            assert_eq!(report.clock_offset_ms, Some(-off_ms));
            assert_eq!(report.troubles == [Trouble::ClockOff], is_unfit, "{off_ms} ms");
        }
    }

    #[test]
    fn a_clock_that_jumps_is_followed_no_further_than_the_others_bear_it_out() {
        let (fitness, clock) = fitness();
        assert_eq!(fitness.wall(), clock.wall(), "nobody was heard yet");
        assert_eq!(fitness.common_wall(), clock.wall());
        for node in [2, 3] {
            hear(&fitness, &clock, node, 0, 2);
        }
        fitness.report();
        assert_eq!(fitness.wall(), clock.wall());
        let truth = clock.wall().0;
        clock.1.store(1_000_000_000, Ordering::Relaxed);
        for _ in 0..2 {
            assert!((truth..=truth + 500).contains(&fitness.wall().0), "{:?}", fitness.wall());
            // Half of the time that an answer takes is not known.
            assert!((truth - 1..=truth).contains(&fitness.common_wall().0));
            fitness.report();
        }
    }

    #[test]
    fn the_common_clock_is_that_of_most_nodes_however_far_behind_this_one_is() {
        let (fitness, clock) = fitness();
        for node in [2, 3] {
            hear(&fitness, &clock, node, 3_600_000, 0);
        }
        fitness.report();
        assert_eq!(fitness.common_wall(), Timestamp(clock.wall().0 + 3_600_000));
        // The others are silent: in the end there is only its own.
        clock.0.fetch_add(60_001, Ordering::Relaxed);
        fitness.report();
        assert_eq!(fitness.common_wall(), clock.wall());
    }

    #[test]
    fn a_slow_answer_says_nothing_about_a_clock() {
        let (fitness, clock) = fitness();
        for node in [2, 3] {
            hear(&fitness, &clock, node, 9_000, 300);
        }
        assert_eq!(fitness.report(), FitnessReport::default());
        assert!(fitness.other(NodeId(2)).is_some());
    }

    #[test]
    fn a_node_that_falls_silent_is_forgotten() {
        let (fitness, clock) = fitness();
        hear(&fitness, &clock, 2, 0, 2);
        assert_eq!(fitness.other(NodeId(2)).map(|other| other.is_fit), Some(true));
        clock.0.fetch_add(4_001, Ordering::Relaxed);
        assert_eq!(fitness.other(NodeId(2)), None);
        assert_eq!(fitness.report().clock_offset_ms, None);
    }

    #[test]
    fn a_node_that_is_drained_does_not_offer_itself_as_leader() {
        let (fitness, _) = fitness();
        fitness.set_withdrawn(true);
        assert!(!fitness.vitals().is_fit && fitness.report().troubles.is_empty());
        fitness.set_withdrawn(false);
        assert!(fitness.vitals().is_fit);
    }

    #[test]
    fn a_slow_link_makes_a_node_unfit_for_30_seconds() {
        let (fitness, clock) = fitness();
        fitness.note_slow_link();
        clock.0.fetch_add(29_999, Ordering::Relaxed);
        assert_eq!(fitness.report().troubles, [Trouble::LinkSlow]);
        clock.0.fetch_add(1, Ordering::Relaxed);
        assert!(fitness.vitals().is_fit);
    }

    #[test]
    fn a_full_disk_is_told_to_the_others() {
        let (fitness, _) = fitness();
        assert!(fitness.vitals().is_fit);
        fitness.set_disk(DiskState::AlmostFull, 1);
        assert!(!fitness.vitals().is_fit);
        assert_eq!(fitness.report().troubles, [Trouble::DiskAlmostFull]);
        fitness.set_disk(DiskState::Full, 0);
        assert_eq!(fitness.vitals().disk, DiskState::Full.number());
    }

    #[test]
    fn a_disk_that_was_full_counts_as_full_until_it_is_normal() {
        use DiskState::{AlmostFull, Full, Normal};
        let (fitness, _) = fitness();
        let course = [(Full, Full), (AlmostFull, Full), (Normal, Normal), (AlmostFull, AlmostFull)];
        for (measured, counted) in course {
            fitness.set_disk(measured, 0);
            assert_eq!((fitness.report().disk, fitness.disk_for_entries()), (measured, counted));
            assert_eq!(fitness.is_disk_full(), counted == Full);
        }
    }
}
