//! Where and when a data directory has run, and which of two directories of one node goes on. Pure.
//!
//! Two such directories may run in clusters of their own. The one that has left an address reports what
//! it has done since, and the one that is still there decides. Durations travel, so the two machines'
//! clocks need not agree.
//!
//! Not here: reading the clocks and counting writes (`run_log`), the call (`copy_check`).

use anchorhold_model::Timestamp;
use anchorhold_proto::peer_v1::MoveReport;
use serde::{Deserialize, Serialize};

/// Runs that are remembered, at most.
const RUNS_MAX: usize = 100;
/// A process that stands still for longer was paused, and a clock that jumps farther was set. A new
/// machine waits this long for a silent old one, so every move during a pause takes longer.
const PAUSE_MS: u64 = 2_000;
/// An old machine that serves alone for as long as the moved one has run shows that the move was given up.
/// It must do so for at least this long, and need not for longer than a slow reboot takes.
const GIVEN_UP_MS_MIN: u64 = 60_000;
const GIVEN_UP_MS_MAX: u64 = 600_000;

/// The runs of a directory, the oldest first. The last one is this process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunHistory(Vec<Run>);

/// A time in which the directory ran without a pause, by the clock of its machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Run {
    address: String,
    start_time: Timestamp,
    /// It ran at least until then.
    end_time: Timestamp,
    /// What its cluster acknowledged to clients meanwhile. Counted from format 9 on.
    #[serde(default, skip_serializing_if = "is_zero")]
    writes: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// How many milliseconds some runs have lasted, and their writes.
fn totals<'a>(runs: impl Iterator<Item = &'a Run>) -> (u64, u64) {
    runs.fold((0, 0), |(ms, writes), run| {
        let length = run.end_time.0.saturating_sub(run.start_time.0);
        (ms.saturating_add(length), writes.saturating_add(run.writes))
    })
}

impl RunHistory {
    /// Adds a run at a peer address. Restarts in one place do not make it forget a move.
    pub(super) fn start(&mut self, address: &str, now: Timestamp) {
        if RUNS_MAX <= self.0.len() {
            let pairs =
                self.0.windows(2).enumerate().filter(|(_, it)| it[0].address == it[1].address);
            let pause = |pair: &[Run]| pair[1].start_time.0.saturating_sub(pair[0].end_time.0);
            match pairs.min_by_key(|(_, pair)| pause(pair)).map(|(index, _)| index) {
                Some(index) => {
                    let (later, run) = (self.0.remove(index + 1), &mut self.0[index]);
                    run.end_time = later.end_time;
                    run.writes = run.writes.saturating_add(later.writes);
                }
                None => drop(self.0.remove(0)),
            }
        }
        self.0.push(Run { address: address.to_owned(), start_time: now, end_time: now, writes: 0 });
    }

    /// Notes that the process still runs, `elapsed_ms` after the last note by its monotonic clock.
    /// Returns whether it may have been paused meanwhile, which begins a new run.
    pub(super) fn advance(&mut self, now: Timestamp, elapsed_ms: u64) -> bool {
        let Some(run) = self.0.last_mut() else { return false };
        let expected = run.end_time.0.saturating_add(elapsed_ms);
        let (ahead, behind) = (now.0.saturating_sub(expected), expected.saturating_sub(now.0));
        if PAUSE_MS < behind {
            run.start_time.0 = run.start_time.0.saturating_sub(behind);
            run.end_time.0 = run.end_time.0.saturating_sub(behind);
        }
        // Either the clock was late or the machine was suspended. The run keeps what is true in both cases.
        if PAUSE_MS < ahead {
            run.start_time = run.end_time.min(Timestamp(run.start_time.0.saturating_add(ahead)));
        }
        let was_paused = PAUSE_MS < elapsed_ms.max(ahead);
        if was_paused {
            let address = run.address.clone();
            self.start(&address, now);
        } else {
            run.end_time = now;
        }
        was_paused
    }

    /// Adds writes to the last run. Returns whether their number has reached another power of two.
    pub(super) fn add_writes(&mut self, count: u64) -> bool {
        let Some(run) = self.0.last_mut() else { return false };
        let before = run.writes;
        run.writes = before.saturating_add(count);
        before.checked_ilog2() < run.writes.checked_ilog2()
    }

    /// Whether the directory last ran at this address, and has had writes since it came there.
    pub(super) fn has_writes_at(&self, address: &str) -> bool {
        self.0.iter().rev().take_while(|run| run.address == address).any(|run| 0 < run.writes)
    }

    /// The time of the last note.
    pub(super) fn now(&self) -> Timestamp {
        self.0.last().map(|run| run.end_time).unwrap_or_default()
    }

    /// The first start after the last run at an address, and what the directory has done since.
    pub(super) fn move_from(&self, address: &str) -> (Timestamp, MoveReport) {
        let last_there = self.0.iter().rposition(|run| run.address == address);
        let since = &self.0[last_there.map_or(0, |index| index + 1)..];
        let move_time = since.first().map(|run| run.start_time).unwrap_or_default();
        let (run_ms, writes) = totals(since.iter());
        // A machine may boot with an earlier time than it had.
        let age_ms = self.now().0.saturating_sub(move_time.0).max(run_ms);
        let copy_time_ms = last_there.map_or(0, |index| self.0[index].end_time.0);
        (move_time, MoveReport { age_ms, copy_time_ms, run_ms, writes })
    }

    /// Whether this directory goes on, and not one that has moved away from here. This process has existed
    /// for `uptime_ms`, pauses included. `None` if the move is older than the history.
    pub(super) fn stays(&self, moved: &MoveReport, uptime_ms: u64) -> Option<bool> {
        let move_time = Timestamp(self.now().0.saturating_sub(moved.age_ms));
        // No directory starts before it is copied. If it seems so, this machine's clock stood still.
        let copy_time = Timestamp(moved.copy_time_ms);
        let ran_then = |run: &Run| (run.start_time..=run.end_time).contains(&move_time);
        if copy_time < move_time && self.0.iter().any(ran_then) {
            return Some(true);
        }
        if moved.copy_time_ms == 0 && move_time < self.0.first()?.start_time {
            return None;
        }
        let is_later = |run: &&Run| copy_time.max(move_time) <= run.start_time;
        let (run_ms, writes) = totals(self.0.iter().rev().take_while(is_later));
        if writes == 0 {
            // Nothing is lost either way. A paused process was not stopped for a move.
            return Some(moved.writes == 0 && moved.age_ms <= uptime_ms);
        }
        let alone_ms = run_ms.min(moved.age_ms.saturating_sub(moved.run_ms));
        let is_given_up = moved.run_ms.clamp(GIVEN_UP_MS_MIN, GIVEN_UP_MS_MAX) <= alone_ms;
        Some(moved.writes <= writes || is_given_up)
    }
}

#[cfg(test)]
mod tests;
