//! Two machines with a directory of one node. Times are true seconds, and each clock is off by its own amount.

mod wrong_clocks;

use super::*;

const DAY: u64 = 86_400;
/// When the old machine's directory is copied. It has run for a month by then.
const COPIED: u64 = 1_000 * DAY;

#[derive(Clone)]
struct Machine {
    history: RunHistory,
    address: &'static str,
    /// What its clock is ahead, in seconds.
    offset: i64,
    boot_id: u64,
    booted: u64,
    time: u64,
}

impl Machine {
    fn wall(&self) -> Timestamp {
        Timestamp(1_000 * self.time.saturating_add_signed(self.offset))
    }

    fn boots(self, time: u64) -> Self {
        Self { boot_id: time, ..self }.restarts(time)
    }

    /// Only the process starts again.
    fn restarts(mut self, time: u64) -> Self {
        (self.booted, self.time) = (time, time);
        self.history.start(self.address, self.wall(), self.boot_id);
        self
    }

    fn runs_until(mut self, time: u64) -> Self {
        let (elapsed, run) = (time - self.time, self.history.0.last_mut().unwrap());
        run.end_time.0 += 1_000 * elapsed;
        self.time = time;
        self
    }

    /// Stands still until a time, of which its monotonic clock sees `elapsed` seconds.
    fn resumes(mut self, time: u64, elapsed: u64) -> Self {
        self.booted += time - self.time - elapsed;
        self.time = time;
        self.history.advance(self.wall(), 1_000 * elapsed);
        self
    }

    fn off_by(self, offset: i64) -> Self {
        Self { offset, ..self }
    }

    /// Its clock is set while it runs.
    fn set_to(self, offset: i64) -> Self {
        let time = self.time;
        self.off_by(offset).resumes(time, 0)
    }

    /// A time service sets the clock right.
    fn corrected(self) -> Self {
        self.set_to(0)
    }

    fn writes(mut self, count: u64) -> Self {
        self.history.add_writes(count);
        self
    }
}

fn old() -> Machine {
    let history = RunHistory::default();
    let machine = Machine { history, address: "old", offset: 0, boot_id: 0, booted: 0, time: 0 };
    machine.boots(COPIED - 30 * DAY).writes(10).runs_until(COPIED)
}

fn new() -> Machine {
    Machine { address: "new", ..old() }
}

/// The address of the machine that goes on if both run until they meet at a time.
#[track_caller]
fn winner(old: Machine, new: Machine, time: u64) -> &'static str {
    let (old, new) = (old.runs_until(time), new.runs_until(time));
    let report = new.history.move_from("old");
    if old.history.stays(&report, 1_000 * (time - old.booted)).unwrap() { "old" } else { "new" }
}

#[test]
fn a_copy_that_started_beside_its_running_original_loses_whatever_it_has_written() {
    for offset in [-3_600, 0, 3_600] {
        let copy = || new().off_by(offset).boots(COPIED + 50).writes(1_000);
        assert_eq!(winner(old(), copy(), COPIED + DAY), "old");
        let rebooted = old().runs_until(COPIED + 100).boots(COPIED + 400);
        assert_eq!(winner(rebooted, copy(), COPIED + DAY), "old");
        let restarted = copy().runs_until(COPIED + 60).boots(COPIED + 9_000);
        assert_eq!(winner(old(), restarted, COPIED + DAY), "old");
    }
}

#[test]
fn a_copy_loses_although_its_clock_is_set() {
    for (offset, seconds) in [(-3_600, 80), (-3_600, 4_000), (3_600, 80), (3_600, 4_000)] {
        let copy = new().off_by(offset).boots(COPIED + 50).writes(1_000);
        let corrected = copy.runs_until(COPIED + seconds).corrected();
        assert_eq!(winner(old(), corrected, COPIED + DAY), "old", "{offset} s, {seconds} s");
    }
}

#[test]
fn a_copy_loses_although_the_clock_of_its_original_is_set_back() {
    for time in [COPIED + 20, COPIED + 80] {
        let original = old().runs_until(time).off_by(-3_600).resumes(time, 0);
        assert_eq!(winner(original, new().boots(COPIED + 50).writes(1), COPIED + DAY), "old");
    }
}

#[test]
fn the_writes_of_an_old_machine_count_although_it_boots_with_an_earlier_time() {
    for offset in [-i64::try_from(COPIED).unwrap(), -503, -497] {
        let abandoned = || new().boots(COPIED + 50).runs_until(COPIED + 60).boots(COPIED + 540);
        let served = old().off_by(offset).boots(COPIED + 500).writes(100).runs_until(COPIED + 530);
        for served in [served.clone(), served.corrected()] {
            assert_eq!(winner(served.clone(), abandoned(), COPIED + 541), "old", "{offset} s");
            assert_eq!(winner(served, abandoned().writes(101), COPIED + 541), "new", "{offset} s");
        }
    }
}

#[test]
fn writes_count_after_a_pause_that_no_clock_has_seen() {
    let resumed = old().off_by(-600).resumes(COPIED + 600, 0).runs_until(COPIED + 620).writes(100);
    for (writes, expected) in [(0, "old"), (100, "old"), (101, "new")] {
        let moved = new().boots(COPIED + 60).writes(writes);
        assert_eq!(winner(resumed.clone(), moved, COPIED + 621), expected, "{writes} writes");
    }
}

#[test]
fn writes_between_the_last_note_and_a_pause_do_not_count() {
    let noted = old().boots(COPIED + 10).writes(100).runs_until(COPIED + 20);
    let moved = Machine { address: "new", ..noted.clone() }.boots(COPIED + 60).writes(1);
    let paused = noted.runs_until(COPIED + 29).writes(20);
    for (offset, elapsed) in [(0, 600), (0, 0), (-600, 0)] {
        let resumed = paused.clone().off_by(offset).resumes(COPIED + 629, elapsed);
        assert_eq!(winner(resumed, moved.clone(), COPIED + DAY), "new", "{offset} s, {elapsed} s");
    }
}

#[test]
fn one_old_write_does_not_outweigh_newer_ones() {
    let month = COPIED + 30 * DAY;
    let stray = old().boots(COPIED + 100).writes(1).runs_until(COPIED + 800);
    let moved = new().boots(COPIED + 5).runs_until(COPIED + 90).boots(COPIED + 900);
    let moved = moved.runs_until(month).writes(1_000_000);
    assert_eq!(winner(stray.clone().boots(month), moved.clone(), month + 1), "new");
    // Nor if the old machine then runs alone, without a write.
    assert_eq!(winner(stray.boots(month), moved.boots(month + DAY), month + DAY), "new");
}

#[test]
fn each_write_of_a_peer_counts_once() {
    let mut history = new().boots(COPIED + 1).history;
    let note = |history: &mut RunHistory, (node, run_id, writes)| {
        history.note_peer(NodeId(node), WriteCount { run_id, writes })
    };
    let responses = [(2, 7, 50), (2, 7, 60), (2, 7, 55), (2, 7, 60), (3, 7, 5)];
    assert_eq!(responses.map(|it| note(&mut history, it)), [50, 10, 0, 0, 5]);
    for restart in 0..2 * RUNS_MAX as u64 {
        history = serde_json::from_str(&serde_json::to_string(&history).unwrap()).unwrap();
        history.start("new", Timestamp(1_000 * (COPIED + 2) + restart * (1_000 - restart)), 1);
    }
    // Node 3 has restarted too, and has more writes than before.
    assert_eq!([(2, 7, 61), (3, 8, 9)].map(|it| note(&mut history, it)), [1, 9]);
}

#[test]
fn runs_without_writes_are_stored_as_before_format_9() {
    let stored = r#"[{"address":"old","start_time":1,"end_time":2}]"#;
    let history: RunHistory = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&history).unwrap(), stored);
}

#[test]
fn format_8_stores_no_boot_and_no_jump() {
    let mut history = RunHistory::default();
    history.start("old", Timestamp(1), 7);
    history.advance(Timestamp(9_000), 0);
    history.reduce_to_format_8();
    let run = |start| format!(r#"{{"address":"old","start_time":{start},"end_time":9000}}"#);
    assert_eq!(serde_json::to_string(&history).unwrap(), format!("[{},{}]", run(1), run(9_000)));
}

#[test]
fn a_paused_machine_stays_only_if_the_moved_one_has_no_writes() {
    let resumed = COPIED + 600;
    let paused = [
        old().resumes(resumed, 600),
        // Its monotonic clock stood still, and then its wall clock too.
        old().resumes(resumed, 0),
        old().off_by(-600).resumes(resumed, 0),
    ];
    for old in paused {
        let moved = || new().boots(COPIED + 60);
        assert_eq!(winner(old.clone(), moved().writes(1), resumed + 1), "new");
        assert_eq!(winner(old.clone().writes(3), moved().writes(100), resumed + 1), "new");
        assert_eq!(winner(old, moved(), resumed + 1), "old");
    }
}

#[test]
fn an_old_machine_loses_after_a_move_whatever_the_clocks_say() {
    for (old_offset, new_offset) in [(0, 0), (-500, 0), (-9_000, 0), (0, -3_600), (0, 3_600)] {
        for writes in [0, 100] {
            let moved = || new().off_by(new_offset).boots(COPIED + 5).writes(writes);
            let late = || old().off_by(old_offset).boots(COPIED + 500);
            assert_eq!(winner(late(), moved(), COPIED + 501), "new");
            assert_eq!(winner(late(), moved(), COPIED + DAY), "new");
            // The old machine's clock is set right while the moved one reboots.
            let corrected = late().runs_until(COPIED + 530).corrected();
            let rebooted = moved().runs_until(COPIED + 490).boots(COPIED + 600);
            assert_eq!(winner(corrected, rebooted, COPIED + 601), "new");
        }
    }
}

#[test]
fn writes_from_before_the_move_do_not_count_even_if_the_copy_lacks_them() {
    let crashed = old().writes(1_000).runs_until(COPIED + DAY).boots(COPIED + 3 * DAY);
    let restored = new().boots(COPIED + 2 * DAY).writes(1);
    assert_eq!(winner(crashed, restored, COPIED + 3 * DAY + 1), "new");
}

#[test]
fn an_old_machine_that_serves_again_stays_with_as_many_writes_or_after_a_longer_time() {
    // How long the moved machine ran and what it wrote, the same of the old one afterwards, and the winner.
    for (moved_s, moved_writes, old_s, old_writes, expected) in [
        (5, 0, 5, 1, "old"),
        (5, 100, 5, 100, "old"),
        (5, 0, DAY, 0, "new"),
        (5, 100, 59, 1, "new"),
        (5, 100, 60, 1, "old"),
        (DAY, 100, 599, 1, "new"),
        (DAY, 100, 600, 1, "old"),
    ] {
        let back = COPIED + 10 + moved_s;
        let moved = new().boots(COPIED + 5).writes(moved_writes).runs_until(back - 5);
        let served = old().boots(back).writes(old_writes);
        assert_eq!(winner(served, moved.boots(back + old_s), back + old_s), expected, "{old_s} s");
    }
    // The moved machine serves all the time, and cannot reach the old one.
    let (stray, moved) = (old().boots(COPIED + 10).writes(1), new().boots(COPIED + 5).writes(100));
    assert_eq!(winner(stray, moved, COPIED + DAY), "new");
}

#[test]
fn a_move_before_the_first_recorded_run_is_not_judged() {
    let report = MoveReport { age_ms: 1_000 * 31 * DAY, ..MoveReport::default() };
    assert_eq!(old().history.stays(&report, 0), None);
}

#[test]
fn any_number_of_restarts_keeps_a_move_its_writes_and_the_longest_pauses() {
    let mut moved = new().boots(COPIED + 20).runs_until(COPIED + 30);
    for time in 100..1_000 {
        moved = moved.boots(COPIED + time).writes(1);
    }
    let report = moved.history.move_from("old");
    assert_eq!((moved.history.0.len(), report.move_time_ms), (RUNS_MAX, 1_000 * (COPIED + 20)));
    assert_eq!((report.writes, moved.history.0[1].end_time.0), (900, 1_000 * (COPIED + 30)));
    for address in ["a", "b"].repeat(RUNS_MAX) {
        moved.history.start(address, Timestamp(0), 1);
    }
    assert_eq!(moved.history.0.len(), RUNS_MAX);
}

#[test]
fn the_first_write_and_each_doubling_ask_for_a_note() {
    let mut history = new().boots(COPIED + 1).history;
    let asked = [0, 1, 1, 1, 1, 3, 100].map(|count| history.add_writes(count));
    assert_eq!(asked, [false, true, true, false, true, false, true]);
}
