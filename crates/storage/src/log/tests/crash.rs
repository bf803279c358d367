//! Power cuts at every call to the disk, alone and after a failed call.

use std::collections::BTreeMap;

use super::*;
use crate::fs::Fault;
use crate::log_store::GroupLog;

/// What a group may hold after a crash: each state the script has brought it to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Picture {
    pub(super) found: Option<GroupLog>,
    pub(super) entries: Vec<LogEntry>,
}

pub(super) fn picture(log: &impl LogStore, group: GroupId) -> Picture {
    Picture { found: log.group(group), entries: read_all(log, group) }
}

/// A run with rotation, truncation, purge, copying forward, and a group that goes and comes back.
pub(super) fn script() -> Vec<LogWrite> {
    let (a, b, c) = (group(1), group(2), group(300));
    let mut script = vec![
        vote(a, 1, 1),
        // An idle group, whose entries pin the first segment.
        vote(c, 1, 2),
        append(c, 1, 0..3, 200),
    ];
    for round in 0..6 {
        let first = round * 6;
        script.push(vote(a, round + 1, 1));
        script.push(append(a, round + 1, first..first + 8, 150));
        script.push(LogWrite::Truncate { group: a, from: first + 6 });
        script.push(vote(b, round + 1, round));
        script.push(append(b, round + 1, round * 3..round * 3 + 3, 120));
        if round % 2 == 1 {
            script.push(LogWrite::Purge { group: a, up_to: at(round + 1, first + 1) });
            script.push(LogWrite::Purge { group: b, up_to: at(round + 1, round * 3 + 1) });
        }
    }
    script.push(LogWrite::Drop { group: b });
    script.push(vote(b, 90, 4));
    script.push(append(b, 90, 7..9, 60));
    // A snapshot was installed.
    script.push(vote(a, 92, 2));
    script.push(LogWrite::Purge { group: a, up_to: at(91, 1000) });
    script.push(append(a, 92, 1001..1004, 60));
    script
}

pub(super) fn config() -> LogConfig {
    LogConfig { disk_bytes_target: 8192, copy_bytes_max: 256, recent_bytes_max: 300, ..small() }
}

/// What a run of the script came to.
struct Outcome {
    /// Per group: every state it was in, in order.
    states: BTreeMap<GroupId, Vec<Picture>>,
    /// Per group: the state after the last change that was acknowledged.
    acknowledged: BTreeMap<GroupId, usize>,
    failed: bool,
}

pub(super) fn group_of(change: &LogWrite) -> GroupId {
    match change {
        LogWrite::Append { group, .. }
        | LogWrite::Truncate { group, .. }
        | LogWrite::SaveHardState { group, .. }
        | LogWrite::Purge { group, .. }
        | LogWrite::Drop { group }
        | LogWrite::MarkLost { group, .. }
        | LogWrite::ClearLost { group } => *group,
    }
}

/// Runs the script on a plain memory log: the states that there are.
fn states() -> Vec<(GroupId, Picture)> {
    let log = crate::MemoryLog::new();
    let run = script().into_iter().map(|change| {
        let group = group_of(&change);
        write(&log, change).unwrap();
        (group, picture(&log, group))
    });
    run.collect()
}

/// Runs the script until a change fails.
fn run(fs: &MemoryFs, config: LogConfig, states: &[(GroupId, Picture)]) -> Outcome {
    let nothing = Picture { found: None, entries: vec![] };
    let mut outcome =
        Outcome { states: BTreeMap::new(), acknowledged: BTreeMap::new(), failed: false };
    for (group, state) in states {
        let list = outcome.states.entry(*group).or_insert_with(|| vec![nothing.clone()]);
        list.push(state.clone());
        outcome.acknowledged.insert(*group, 0);
    }
    let Ok(log) = open(fs, config) else {
        outcome.failed = true;
        return outcome;
    };
    for change in script() {
        let group = group_of(&change);
        match write(&log, change) {
            Ok(()) => *outcome.acknowledged.get_mut(&group).unwrap() += 1,
            Err(LogError::NoSpace) => {}
            Err(_) => outcome.failed = true,
        }
        if outcome.failed {
            break;
        }
    }
    outcome
}

/// After a crash every group is in the acknowledged state, or in the one after it.
fn check(fs: &MemoryFs, outcome: &Outcome, what: &str) {
    let log = open(fs, config()).unwrap_or_else(|error| panic!("{what}: {error:?}"));
    for (group, states) in &outcome.states {
        let acknowledged = outcome.acknowledged[group];
        let found = picture(&log, *group);
        let allowed = &states[acknowledged..states.len().min(acknowledged + 2)];
        assert!(allowed.contains(&found), "{what}: {group:?} is {found:?}, not of {allowed:?}");
    }
    // It goes on.
    write(&log, append(group(7), 1, 0..1, 10)).unwrap();
    drop(log);
    let log = open(&fs.after_crash(0), config()).unwrap();
    assert_eq!(read_all(&log, group(7)), vec![entry(group(7), 1, 0, 10)]);
}

fn calls() -> u64 {
    let fs = MemoryFs::new();
    fs.keep_trace();
    let outcome = run(&fs, config(), &states());
    assert!(!outcome.failed);
    let trace = fs.trace();
    for kind in ["create", "write", "sync ", "sync_dir", "remove"] {
        assert!(trace.iter().any(|call| call.starts_with(kind)), "no {kind} in the script");
    }
    fs.calls()
}

#[test]
fn a_power_cut_at_any_call_loses_nothing_that_was_acknowledged() {
    let states = states();
    for call in 0..calls() {
        for seed in 0..if long() { 64 } else { 6 } {
            let fs = MemoryFs::new();
            fs.fail_at(call, Fault::PowerCut);
            let outcome = run(&fs, config(), &states);
            check(&fs.after_crash(seed), &outcome, &format!("cut at {call}, seed {seed}"));
        }
    }
}

/// Which frames are written while a file is made or removed differs from run to run.
#[test]
fn a_power_cut_at_any_call_of_two_threads_loses_nothing_that_was_acknowledged() {
    let states = states();
    let aside = LogConfig { makes_segments_aside: true, ..config() };
    for call in 0..calls() {
        for seed in 0..if long() { 64 } else { 4 } {
            let fs = MemoryFs::new();
            fs.fail_at(call, Fault::PowerCut);
            let outcome = run(&fs, aside, &states);
            check(&fs.after_crash(seed), &outcome, &format!("cut at {call}, seed {seed}"));
        }
    }
}

#[test]
fn a_power_cut_after_any_failed_call_loses_nothing_that_was_acknowledged() {
    let states = states();
    for call in 0..calls() {
        for fault in [Fault::Io, Fault::NoSpace] {
            let fs = MemoryFs::new();
            fs.fail_at(call, fault);
            let outcome = run(&fs, config(), &states);
            if fault == Fault::NoSpace && !outcome.failed {
                // A refused change left a gap in the script; acknowledged states are checked in
                // `full_disk`.
                drop(open(&fs.after_crash(0), config()).unwrap());
                continue;
            }
            let what = format!("{fault:?} at {call}");
            check(&fs.after_crash(0), &outcome, &format!("{what}, nothing else kept"));
            check(&fs.after_crash(call + 5), &outcome, &format!("{what}, some kept"));
            // The process starts again, on what the page cache shows, and then the power is cut.
            let killed = fs.after_kill();
            check(&killed, &outcome, &format!("{what}, restarted"));
            let log = open(&killed, config()).unwrap();
            let before: Vec<Picture> = states.iter().map(|(g, _)| picture(&log, *g)).collect();
            drop(log);
            let log = open(&killed.after_crash(0), config()).unwrap();
            let after: Vec<Picture> = states.iter().map(|(g, _)| picture(&log, *g)).collect();
            assert_eq!(before, after, "{what}: what a start showed was not durable");
        }
    }
}

#[test]
fn a_power_cut_during_recovery_is_survived_too() {
    let states = states();
    let total = calls();
    for call in (0..total).step_by(5) {
        let fs = MemoryFs::new();
        fs.fail_at(call, Fault::PowerCut);
        let outcome = run(&fs, config(), &states);
        for again in 0..6 {
            let crashed = fs.after_crash(call + 2);
            crashed.fail_at(again, Fault::PowerCut);
            drop(open(&crashed, config()));
            let what = format!("cut at {call}, again at {again} of the recovery");
            check(&crashed.after_crash(again), &outcome, &what);
        }
    }
}

#[test]
fn after_a_failed_fsync_nothing_is_written_or_acknowledged() {
    let fs = MemoryFs::new();
    let log = open(&fs, small()).unwrap();
    write(&log, append(group(1), 1, 0..1, 10)).unwrap();
    fs.fail_at(fs.calls() + 1, Fault::Io);
    let failed = write(&log, append(group(1), 1, 1..2, 10));
    assert!(matches!(failed, Err(LogError::Poisoned { .. })), "{failed:?}");
    let calls = fs.calls();
    for change in [append(group(1), 1, 2..3, 10), vote(group(1), 1, 1)] {
        assert!(matches!(write(&log, change), Err(LogError::Poisoned { .. })));
    }
    log.close();
    assert_eq!(fs.calls(), calls);
    let again = open(&fs.after_crash(0), small()).unwrap();
    assert_eq!(read_all(&again, group(1)), vec![entry(group(1), 1, 0, 10)]);
}
