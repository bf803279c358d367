//! Where and when a data directory has run, and which of two directories of one node goes on. Pure.
//!
//! Two such directories may run in clusters of their own. The one that has left an address reports what
//! it has done since, and the one that is still there decides. Durations travel, so the two machines'
//! clocks need not agree unless one is set. Invariant: at one address, the noted times never go back.
//!
//! Not here: reading the clocks and counting writes (`run_log`), the call (`copy_check`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::{NodeId, Timestamp};
use anchorhold_proto::peer_v1::MoveReport;
use serde::{Deserialize, Serialize};

/// Runs that are remembered, at most.
const RUNS_MAX: usize = 100;
/// A process that stands still for longer was paused, and a clock that jumps farther was set. A new
/// machine waits this long for a silent old one, so every move during a pause takes longer.
const PAUSE_MS: u64 = 2_000;
/// The last note in a copy is at most this much older than the copy.
const NOTE_AGE_MS_MAX: u64 = 1_000 * RunHistory::NOTE_INTERVAL.as_secs() + PAUSE_MS;
/// An old machine that serves alone after the moved one's last write, for as long as that one has run, shows
/// that the move was given up. It must do so for at least this long, and need not for longer than a slow
/// reboot takes.
const GIVEN_UP_MS_MIN: u64 = 60_000;
const GIVEN_UP_MS_MAX: u64 = 600_000;

/// The runs of a directory, the oldest first. The last one is this process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunHistory(Vec<Run>);

/// A time in which the directory ran without a pause, by the clock of its machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Run {
    address: String,
    start_time: Timestamp,
    /// It ran at least until then.
    end_time: Timestamp,
    /// What its cluster acknowledged to clients meanwhile. This and the rest are noted from format 9 on.
    #[serde(default, skip_serializing_if = "is_default")]
    writes: u64,
    /// When the last of those was counted.
    #[serde(default, skip_serializing_if = "is_default")]
    write_time: Timestamp,
    /// What is already counted of each peer, by node id. Only the last run has it.
    #[serde(default, skip_serializing_if = "is_default")]
    peers: BTreeMap<u64, WriteCount>,
    /// The jump forward of the wall clock that ended it. Either the clock was set, or the machine was paused
    /// and its monotonic clock stood still.
    #[serde(default, skip_serializing_if = "is_default")]
    jump_ms: u64,
    /// Runs with the same id have no reboot between them, in which a clock can lose time. 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    boot_id: u64,
}

impl Run {
    /// Its start if the clock was late until its jump. This may be later than `end_time`.
    fn start_time_max(&self) -> Timestamp {
        Timestamp(self.start_time.0.saturating_add(self.jump_ms))
    }

    /// Its end if its jump was a pause, and that counts as running.
    fn end_time_max(&self) -> Timestamp {
        Timestamp(self.end_time.0.saturating_add(self.jump_ms))
    }
}

/// The writes that one node has acknowledged itself in one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteCount {
    pub(super) run_id: u64,
    pub(super) writes: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn total_writes<'a>(runs: impl IntoIterator<Item = &'a Run>) -> u64 {
    runs.into_iter().fold(0, |writes, run| writes.saturating_add(run.writes))
}

fn total_jump_ms(runs: &[Run]) -> u64 {
    runs.iter().fold(0, |jump_ms, run| jump_ms.saturating_add(run.jump_ms))
}

/// The first of some runs, and those that follow it until a reboot.
fn until_reboot(runs: &[Run]) -> &[Run] {
    runs.chunk_by(|a, b| a.boot_id != 0 && a.boot_id == b.boot_id).next().unwrap_or_default()
}

/// How many milliseconds some runs have lasted after a time, at least.
fn run_ms_after(runs: &[Run], time: Timestamp) -> u64 {
    let lengths =
        runs.iter().map(|run| run.end_time.0.saturating_sub(run.start_time_max().max(time).0));
    lengths.fold(0, u64::saturating_add)
}

fn last_write_time(runs: &[Run]) -> Option<Timestamp> {
    runs.iter().rfind(|run| 0 < run.writes).map(|run| run.write_time.max(run.start_time_max()))
}

/// Whether a time lies in one of some runs, and well after the copy's last note. A machine that is paused or
/// stopped for a move has ended its run by then, so a wrong reading of the clocks does not refuse that move.
fn ran_after_copy(runs: &[Run], moved: &MoveReport, time_ms: u64) -> bool {
    moved.copy_time_ms.saturating_add(NOTE_AGE_MS_MAX) < time_ms
        && runs.iter().any(|run| (run.start_time.0..=run.end_time.0).contains(&time_ms))
}

/// Whether the move lies in a run if this machine's clock was set forward afterwards. A jump after a reboot
/// may only make up for time lost in the reboot, so the moved machine's clock must confirm that run.
fn ran_before_jump(runs: &[Run], moved: &MoveReport, move_time: Timestamp) -> bool {
    (0..runs.len()).any(|index| {
        let ran = |time_ms| ran_after_copy(&runs[index..=index], moved, time_ms);
        let ran_before = |later: &[Run]| ran(move_time.0.saturating_sub(total_jump_ms(later)));
        let later = &runs[index..];
        ran_before(until_reboot(later)) || (ran_before(later) && ran(moved.move_time_ms))
    })
}

/// Whether the move lies in a run although its age puts it before the copy, which is impossible: this
/// machine's clock has lost time, or the moved one's was set forward. `runs` begin with the copied one.
fn ran_despite_age(runs: &[Run], moved: &MoveReport, move_time: Timestamp) -> bool {
    let Some(last) = runs.last() else { return false };
    let same_boot = until_reboot(runs);
    // A reboot explains the loss, and the clock was not yet behind until then.
    if same_boot.len() < runs.len() && ran_after_copy(same_boot, moved, moved.move_time_ms) {
        return true;
    }
    // If the two clocks agree by now, the moved one was late at first. The move was at least `run_ms` ago.
    let was_late = moved.move_time_ms.abs_diff(move_time.0) <= PAUSE_MS;
    if was_late && ran_after_copy(&runs[..1], moved, last.end_time.0.saturating_sub(moved.run_ms)) {
        return true;
    }
    ran_after_copy(same_boot, moved, move_time.0.saturating_add(moved.jump_ms))
}

impl RunHistory {
    /// How often a directory must store its history.
    pub const NOTE_INTERVAL: Duration = Duration::from_secs(10);

    /// Adds a run at a peer address. Restarts in one place do not make it forget a move.
    pub(super) fn start(&mut self, address: &str, now: Timestamp, boot_id: u64) {
        if RUNS_MAX <= self.0.len() {
            let pairs =
                self.0.windows(2).enumerate().filter(|(_, it)| it[0].address == it[1].address);
            let pause =
                |pair: &[Run]| pair[1].start_time_max().0.saturating_sub(pair[0].end_time.0);
            match pairs.min_by_key(|(_, pair)| pause(pair)).map(|(index, _)| index) {
                Some(index) => {
                    let (later, run) = (self.0.remove(index + 1), &mut self.0[index]);
                    run.end_time = later.end_time;
                    run.writes = run.writes.saturating_add(later.writes);
                    run.write_time = run.write_time.max(later.write_time);
                    run.peers = later.peers;
                }
                None => drop(self.0.remove(0)),
            }
        }
        // A machine may boot with an earlier time than it had.
        let before = self.0.last().filter(|run| run.address == address);
        let now = before.map_or(now, |run| run.end_time.max(now));
        let peers = self.0.last_mut().map(|run| std::mem::take(&mut run.peers)).unwrap_or_default();
        let address = address.to_owned();
        let (start_time, end_time) = (now, now);
        self.0.push(Run { address, start_time, end_time, peers, boot_id, ..Run::default() });
    }

    /// Notes that the process still runs, `elapsed_ms` after the last note by its monotonic clock.
    /// Returns whether it may have been paused meanwhile, which begins a new run.
    pub(super) fn advance(&mut self, now: Timestamp, elapsed_ms: u64) -> bool {
        let Some(run) = self.0.last_mut() else { return false };
        let expected = Timestamp(run.end_time.0.saturating_add(elapsed_ms));
        let (now, ahead) = (now.max(expected), now.0.saturating_sub(expected.0));
        if PAUSE_MS < ahead {
            run.jump_ms = ahead;
        }
        let was_paused = PAUSE_MS < elapsed_ms.max(ahead);
        if was_paused {
            let (address, boot_id) = (run.address.clone(), run.boot_id);
            self.start(&address, now, boot_id);
        } else {
            run.end_time = now;
        }
        was_paused
    }

    /// Leaves out jumps and boots, which format 8 lacks. There a run goes on over a jump.
    pub(super) fn reduce_to_format_8(&mut self) {
        for run in &mut self.0 {
            (run.end_time, run.jump_ms, run.boot_id) = (run.end_time_max(), 0, 0);
        }
    }

    /// Adds writes to the last run. Returns whether their number has reached another power of two.
    pub(super) fn add_writes(&mut self, count: u64) -> bool {
        let Some(run) = self.0.last_mut().filter(|_| 0 < count) else { return false };
        let before = run.writes;
        (run.writes, run.write_time) = (before.saturating_add(count), run.end_time);
        before.checked_ilog2() < run.writes.checked_ilog2()
    }

    /// Takes in a peer's count. Returns how many of its writes were not known before.
    pub(super) fn note_peer(&mut self, node: NodeId, count: WriteCount) -> u64 {
        let Some(run) = self.0.last_mut().filter(|_| 0 < count.writes) else { return 0 };
        let known = run.peers.entry(node.0).or_default();
        let before = if known.run_id == count.run_id { known.writes } else { 0 };
        *known = WriteCount { writes: before.max(count.writes), ..count };
        count.writes.saturating_sub(before)
    }

    /// Whether the directory last ran at this address, and has had writes since it came there.
    pub(super) fn has_writes_at(&self, address: &str) -> bool {
        self.0.iter().rev().take_while(|run| run.address == address).any(|run| 0 < run.writes)
    }

    /// The time of the last note.
    pub(super) fn now(&self) -> Timestamp {
        self.0.last().map(|run| run.end_time).unwrap_or_default()
    }

    /// When the directory first started after its last run at an address, and what it has done since.
    pub(super) fn move_from(&self, address: &str) -> MoveReport {
        let last_there = self.0.iter().rposition(|run| run.address == address);
        let (before, since) = self.0.split_at(last_there.map_or(0, |index| index + 1));
        let move_time = since.first().map(Run::start_time_max).unwrap_or_default();
        let run_ms = run_ms_after(since, Timestamp(0));
        // A later address may have an earlier clock.
        let age_ms = self.now().0.saturating_sub(move_time.0).max(run_ms);
        let write_age_ms = last_write_time(since).map(|time| self.now().0.saturating_sub(time.0));
        MoveReport {
            age_ms,
            copy_time_ms: before.last().map_or(0, |run| run.end_time.0),
            run_ms,
            writes: total_writes(since),
            write_age_ms: write_age_ms.unwrap_or(age_ms),
            copy_writes: total_writes(before),
            move_time_ms: move_time.0,
            jump_ms: total_jump_ms(since.get(1..).unwrap_or_default()),
        }
    }

    /// The index of the run that has the moved directory's last note of this address.
    fn copied_run(&self, moved: &MoveReport) -> Option<usize> {
        let here = &self.0.last()?.address;
        self.0.iter().position(|run| run.address == *here && moved.copy_time_ms <= run.end_time.0)
    }

    /// Whether this directory ran when the moved one started, which by that one's age was at `move_time`.
    fn ran_at(&self, moved: &MoveReport, move_time: Timestamp) -> bool {
        if moved.copy_time_ms == 0 {
            // The copy has no note of this machine's clock, or does not report it before format 9.
            let ran_then = |run: &Run| (run.start_time..=run.end_time_max()).contains(&move_time);
            return self.0.iter().any(ran_then);
        }
        let runs = self.copied_run(moved).map_or(&[][..], |index| &self.0[index..]);
        let ran_then = |run: &Run| (run.start_time_max()..=run.end_time).contains(&move_time);
        let ran_by_age = if moved.copy_time_ms < move_time.0 {
            self.0.iter().any(ran_then)
        } else {
            ran_despite_age(runs, moved, move_time)
        };
        ran_by_age || ran_before_jump(runs, moved, move_time)
    }

    /// The writes that the moved directory lacks, without those of runs that ended before the move.
    fn writes_since(&self, moved: &MoveReport, move_time: Timestamp) -> u64 {
        let Some(index) = self.copied_run(moved) else { return 0 };
        let (until_copy, later) = self.0.split_at(index + 1);
        let is_after_move = |run: &&Run| move_time <= run.start_time_max().max(run.end_time);
        // A pause that no clock has seen does not end the run. The copy has the writes shortly after its
        // last note, although it has not counted them.
        let copied = &self.0[index];
        let has_gone_on = is_after_move(&copied)
            && moved.copy_time_ms.saturating_add(NOTE_AGE_MS_MAX) < copied.write_time.0;
        let rest = total_writes(until_copy).saturating_sub(moved.copy_writes).min(copied.writes);
        total_writes(later.iter().filter(is_after_move)).saturating_add(if has_gone_on {
            rest
        } else {
            0
        })
    }

    /// Whether this directory goes on, and not one that has moved away from here. This process has existed
    /// for `uptime_ms`, pauses included. `None` if the move is older than the history.
    pub(super) fn stays(&self, moved: &MoveReport, uptime_ms: u64) -> Option<bool> {
        let move_time = Timestamp(self.now().0.saturating_sub(moved.age_ms));
        if self.ran_at(moved, move_time) {
            return Some(true);
        }
        if moved.copy_time_ms == 0 && move_time < self.0.first()?.start_time {
            return None;
        }
        let writes = self.writes_since(moved, move_time);
        if writes == 0 {
            // Nothing is lost either way. A paused process was not stopped for a move.
            return Some(moved.writes == 0 && moved.age_ms <= uptime_ms);
        }
        let copy_time = Timestamp(moved.copy_time_ms);
        let idle_time = Timestamp(self.now().0.saturating_sub(moved.write_age_ms)).max(copy_time);
        let down_ms = moved.age_ms.saturating_sub(moved.run_ms);
        let alone_ms = run_ms_after(&self.0, idle_time).min(down_ms);
        let is_given_up = Some(idle_time) <= last_write_time(&self.0)
            && moved.run_ms.clamp(GIVEN_UP_MS_MIN, GIVEN_UP_MS_MAX) <= alone_ms;
        Some(moved.writes <= writes || is_given_up)
    }
}

#[cfg(test)]
mod tests;
