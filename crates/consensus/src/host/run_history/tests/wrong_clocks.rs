//! Copies beside a running original while a clock is set or loses time, and the moves that resemble them.

use super::*;

const HOUR: i64 = 3_600;
const MET: u64 = COPIED + DAY;

/// It has more writes than its original, so it wins if it passes for a move.
fn copy() -> Machine {
    new().boots(COPIED + 50).writes(1_000)
}

/// The original if it was stopped for the copying, and if it was not.
fn originals() -> [Machine; 2] {
    [old().restarts(COPIED + 20), old()]
}

/// The machine with a clock that is off by an amount since its first start.
fn always_off_by(mut machine: Machine, offset: i64) -> Machine {
    for run in &mut machine.history.0 {
        for time in [&mut run.start_time, &mut run.end_time] {
            time.0 = time.0.saturating_add_signed(1_000 * offset);
        }
    }
    machine.off_by(offset)
}

#[test]
fn a_copy_loses_although_the_clock_of_its_original_jumps_over_its_start() {
    for original in originals() {
        let ran = original.runs_until(COPIED + 80);
        let jumped = ran.clone().set_to(HOUR);
        for original in [
            jumped.clone(),
            jumped.clone().runs_until(COPIED + 90).set_to(2 * HOUR),
            jumped.runs_until(COPIED + 90).boots(COPIED + 400),
            ran.clone().restarts(COPIED + 90).runs_until(COPIED + 100).set_to(HOUR),
            ran.boots(COPIED + 400).runs_until(COPIED + 410).set_to(HOUR),
        ] {
            assert_eq!(winner(original, copy(), MET), "old");
        }
    }
}

#[test]
fn a_copy_loses_although_the_late_clock_of_its_original_is_corrected() {
    let late = always_off_by(old(), -HOUR);
    let copy = Machine { address: "new", offset: 0, ..late.clone() }.boots(COPIED + 50).writes(1);
    assert_eq!(winner(late.runs_until(COPIED + 80).corrected(), copy, MET), "old");
}

#[test]
fn before_format_9_a_copy_loses_although_the_clock_of_its_original_jumps() {
    let jumped = old().runs_until(COPIED + 40).set_to(HOUR).runs_until(COPIED + 90);
    let mut stored = jumped.clone();
    stored.history.reduce_to_format_8();
    for original in [jumped, stored.boots(COPIED + 400)] {
        let age_ms = original.history.now().0 - 1_000 * (COPIED + 50);
        let report = MoveReport { age_ms, ..MoveReport::default() };
        assert_eq!(original.history.stays(&report, 0), Some(true));
    }
}

#[test]
fn a_copy_loses_although_its_original_loses_time_in_a_reboot() {
    for original in originals() {
        for offset in [-490, -HOUR] {
            let rebooted = original.clone().runs_until(COPIED + 100).off_by(offset);
            let rebooted = rebooted.boots(COPIED + 600).runs_until(COPIED + 630);
            assert_eq!(winner(rebooted.clone(), copy(), MET), "old");
            assert_eq!(winner(rebooted.corrected(), copy(), MET), "old");
        }
    }
}

#[test]
fn a_copy_loses_although_its_clock_jumps_in_a_later_run() {
    for original in originals() {
        for offset in [-HOUR, 0] {
            let copy = new().off_by(offset).boots(COPIED + 50).writes(1).runs_until(COPIED + 60);
            let jumped = copy.boots(COPIED + 100).runs_until(COPIED + 110).set_to(offset + HOUR);
            assert_eq!(winner(original.clone(), jumped, MET), "old");
        }
    }
}

#[test]
fn a_copy_loses_although_its_late_clock_is_corrected_between_runs() {
    let late = new().off_by(-HOUR).boots(COPIED + 50).writes(1).runs_until(COPIED + 60);
    assert_eq!(winner(old(), late.off_by(0).boots(COPIED + 100), MET), "old");
}

#[test]
fn a_move_wins_over_a_paused_machine_that_restarts_or_whose_clock_is_corrected() {
    // The copy's last note is 10 s older than the pause.
    let paused = || old().runs_until(COPIED + 10);
    let unseen = || paused().off_by(-600).resumes(COPIED + 610, 0);
    for start in [COPIED + 60, COPIED + 609] {
        for old in [
            paused().resumes(COPIED + 610, 600).runs_until(COPIED + 900).set_to(HOUR),
            paused().resumes(COPIED + 610, 0).runs_until(COPIED + 900).boots(COPIED + 950),
            unseen().runs_until(COPIED + 620).corrected(),
        ] {
            assert_eq!(winner(old, new().boots(start).writes(1), MET), "new");
        }
    }
    let restarted = unseen().runs_until(COPIED + 900).restarts(COPIED + 901);
    assert_eq!(winner(restarted, copy(), MET), "new");
}

#[test]
fn a_move_wins_over_a_stopped_machine_although_both_clocks_are_wrong() {
    let late = || old().off_by(-490).boots(COPIED + 500).runs_until(COPIED + 600);
    let behind = || new().off_by(-HOUR).boots(COPIED + 50).writes(1).runs_until(COPIED + 60);
    for old in [
        late(),
        late().corrected(),
        late().boots(COPIED + 700),
        old().restarts(COPIED + 500).runs_until(COPIED + 600).set_to(HOUR),
    ] {
        for moved in [
            copy(),
            copy().runs_until(COPIED + 60).off_by(-900).boots(COPIED + 970).corrected(),
            behind().boots(COPIED + 900).corrected(),
            behind().off_by(0).boots(COPIED + 900),
        ] {
            assert_eq!(winner(old.clone(), moved, MET), "new");
        }
    }
}

#[test]
fn a_copy_that_starts_between_the_last_note_and_a_crash_looks_like_a_move_after_the_crash() {
    // The original crashes 8 s after its last note, or 2 s after it. Neither leaves a trace.
    let crashed = || old().boots(COPIED + 500);
    let started = |writes| new().boots(COPIED + 5).writes(writes);
    assert_eq!(winner(crashed(), started(1), MET), "new");
    assert_eq!(winner(crashed().writes(1), started(1), MET), "old");
    // The same holds for a disk that was copied earlier.
    let crashed = old().runs_until(COPIED + 100).boots(COPIED + 500);
    assert_eq!(winner(crashed, new().boots(COPIED + 105).writes(1), MET), "new");
}

#[test]
fn writes_decide_where_a_copy_leaves_the_notes_of_a_move() {
    let ran = || copy().runs_until(COPIED + 60);
    for (original, copy) in [
        // As if the original was paused 8 s after its last note, and only its wall clock showed that.
        (old().runs_until(COPIED + 8).set_to(HOUR), new().boots(COPIED + 5).writes(1_000)),
        // As if it had lost the time in its first reboot, and the copy had started during that one.
        (
            old().boots(COPIED + 20).runs_until(COPIED + 100).off_by(-490).boots(COPIED + 600),
            copy(),
        ),
        // As if it was paused with both clocks frozen, and the copy was down for as long.
        (old(), ran().off_by(HOUR).boots(COPIED + 100)),
        // As if it was down for an hour, in which the copy started with a late clock.
        (old().runs_until(COPIED + 80).off_by(HOUR).boots(COPIED + 100), copy()),
    ] {
        assert_eq!(winner(original.clone(), copy.clone(), MET), "new");
        assert_eq!(winner(original.runs_until(MET).writes(1_000), copy, MET), "old");
    }
}
