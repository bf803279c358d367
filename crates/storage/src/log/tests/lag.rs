//! Groups that never purge among groups that do.

use std::collections::BTreeSet;

use super::*;
use crate::fs::FileSystem as _;
use crate::log_store::ReadError;

/// Live entries are copied forward soon, and read from the disk for that.
fn crowded() -> LogConfig {
    LogConfig {
        segment_bytes: 16 << 10,
        disk_bytes_target: 96 << 10,
        copy_bytes_max: 2048,
        recent_bytes_max: 4096,
        ..small()
    }
}

#[test]
fn a_lagging_group_does_not_keep_the_log_from_shrinking() {
    let fs = MemoryFs::new();
    let config = crowded();
    let log = open(&fs, config).unwrap();
    let (lagging, busy) = (group(1), group(2));
    write(&log, append(lagging, 1, 0..40, 300)).unwrap();
    write(&log, vote(lagging, 5, 5)).unwrap();
    let mut most = 0;
    for index in 0..3000 {
        write(&log, append(busy, 1, index..index + 1, 300)).unwrap();
        if index % 20 == 19 {
            write(&log, LogWrite::Purge { group: busy, up_to: at(1, index - 10) }).unwrap();
        }
        most = most.max(log.stats().disk_bytes);
    }
    assert!(most <= 160 << 10, "{most}");
    let stats = log.stats();
    assert!(stats.bytes_written < stats.bytes_given * 3 / 2, "{stats:?}");
    let log = open(&fs.after_crash(0), config).unwrap();
    let expected: Vec<LogEntry> = (0..40).map(|index| entry(lagging, 1, index, 300)).collect();
    assert_eq!(read_all(&log, lagging), expected);
    assert_eq!(log.group(lagging).unwrap().hard_state.unwrap().term, 5);
    assert_eq!(read_all(&log, busy).len(), 10);
}

#[test]
fn an_idle_log_shrinks_by_itself_after_a_purge() {
    let fs = MemoryFs::new();
    let log = open(&fs, small()).unwrap();
    write(&log, append(group(1), 1, 0..100, 300)).unwrap();
    write(&log, append(group(1), 1, 100..101, 300)).unwrap();
    assert!(30_000 < log.stats().disk_bytes);
    write(&log, LogWrite::Purge { group: group(1), up_to: at(1, 99) }).unwrap();
    log.close();
    assert!(log.stats().disk_bytes < 60_000, "{:?}", log.stats());
    assert_eq!(read_all(&log, group(1)), vec![entry(group(1), 1, 100, 300)]);
}

#[test]
fn a_mostly_dead_log_below_its_target_is_compacted_on_an_almost_full_disk() {
    let fs = Arc::new(MemoryFs::new());
    let config = LogConfig { disk_bytes_target: 1 << 30, ..crowded() };
    let (log, mut stepper) = SegmentedLog::open_stepped(fs, Path::new(DIR), config, false).unwrap();
    let (idle, busy) = (group(1), group(2));
    let appends = (0..1_000).map(|index| append(busy, 1, index..index + 1, 300));
    let purge = LogWrite::Purge { group: busy, up_to: at(1, 999) };
    for change in [append(idle, 1, 0..3, 300)].into_iter().chain(appends).chain([purge]) {
        log.submit(change, Box::new(Result::unwrap));
        stepper.step(usize::MAX);
    }
    let mut rest = || {
        (0..100).for_each(|_| stepper.step(0));
        log.stats()
    };
    assert!(300_000 < rest().disk_bytes, "nothing is copied while the disk has room");
    log.limit_spare_bytes(0);
    let settled = rest();
    // The current segment, the next one and a spare.
    assert!(settled.disk_bytes <= 3 * config.segment_bytes, "{settled:?}");
    assert_eq!(rest().bytes_written, settled.bytes_written, "it goes on copying");
    assert_eq!(read_all(&log, idle).len(), 3);
}

#[test]
fn a_log_that_is_mostly_live_is_not_copied_for_ever() {
    let fs = Arc::new(MemoryFs::new());
    let opened = SegmentedLog::open_stepped(fs, Path::new(DIR), crowded(), false);
    let (log, mut stepper) = opened.unwrap();
    let (idle, busy) = (group(1), group(2));
    let mut apply = |change| {
        log.submit(change, Box::new(|outcome| outcome.unwrap()));
        stepper.step(usize::MAX);
    };
    for index in 0..500 {
        apply(append(idle, 1, index..index + 1, 300));
        apply(append(busy, 1, index..index + 1, 300));
    }
    let full = log.stats().disk_bytes;
    apply(LogWrite::Purge { group: busy, up_to: at(1, 499) });
    let mut rest = || {
        (0..1_000).for_each(|_| stepper.step(0));
        log.stats()
    };
    let settled = rest();
    assert!(settled.disk_bytes < full, "{settled:?}, {full} bytes before");
    assert_eq!(rest().bytes_written, settled.bytes_written, "it goes on copying");
    assert_eq!(read_all(&log, idle).len(), 500);
}

/// The most bytes on disk, of a target of 6 MiB, while one group is stuck with 2.4 MB and another writes
/// 65 MB and more. After each change the writer has so many turns in which nobody waits for it.
fn disk_bytes_beside_a_stuck_group(idle_turns: usize) -> u64 {
    let fs = MemoryFs::new();
    let config = LogConfig {
        segment_bytes: 256 << 10,
        disk_bytes_target: 6 << 20,
        copy_bytes_max: 16 << 10,
        recent_bytes_max: 64 << 10,
        ..small()
    };
    let opened = SegmentedLog::open_stepped(Arc::new(fs.clone()), Path::new(DIR), config, false);
    let (log, mut stepper) = opened.unwrap();
    let mut apply = |change| {
        log.submit(change, Box::new(Result::unwrap));
        stepper.step(usize::MAX);
        (0..idle_turns).for_each(|_| stepper.step(0));
    };
    let (stuck, busy) = (group(1), group(2));
    let mut most = 0;
    for round in 0..if long() { 20_000 } else { 2_000 } {
        if round < 200 {
            apply(append(stuck, 1, round * 100..round * 100 + 100, 100));
        }
        apply(append(busy, 1, round * 100..round * 100 + 100, 300));
        if round % 2 == 1 {
            apply(LogWrite::Purge { group: busy, up_to: at(1, round * 100 - 50) });
        }
        most = most.max(log.stats().disk_bytes);
    }
    let log = open(&fs.after_crash(0), config).unwrap();
    assert_eq!(read_all(&log, stuck).len(), 20_000);
    most
}

#[test]
fn a_group_stuck_at_twenty_thousand_entries_leaves_the_disk_bounded() {
    let most = disk_bytes_beside_a_stuck_group(2);
    // The target, and a segment or two under way.
    assert!(most <= 7 << 20, "{most}");
}

#[test]
fn a_stuck_group_leaves_the_disk_bounded_though_the_writer_is_never_idle() {
    let most = disk_bytes_beside_a_stuck_group(0);
    // Copies hurry from 9 MiB on, one and a half times the target; what is live then takes 150 batches,
    // which write less than 6 MiB.
    assert!(most <= 15 << 20, "{most}");
}

#[test]
fn the_bytes_of_each_group_are_counted_through_every_change_and_start() {
    let fs = MemoryFs::new();
    let log = open(&fs, super::crash::config()).unwrap();
    let script = super::crash::script();
    // Not only those that the log knows at the time: a dropped one must count for nothing.
    let groups: BTreeSet<GroupId> = script.iter().map(super::crash::group_of).collect();
    let check = |log: &SegmentedLog| {
        for group in &groups {
            let entries = read_all(log, *group);
            let live: u64 = entries.iter().map(|entry| entry.content.len() as u64).sum();
            assert_eq!(log.group_bytes(*group), live, "{group:?}");
        }
    };
    for change in script {
        write(&log, change).unwrap();
        check(&log);
    }
    assert_eq!(log.group_bytes(group(999)), 0);
    drop(log);
    check(&open(&fs.after_crash(0), super::crash::config()).unwrap());
}

#[test]
fn segments_grow_while_few_frames_fill_them_and_shrink_again() {
    let fs = MemoryFs::new();
    let config = LogConfig { segment_bytes_max: 1 << 20, ..small() };
    let log = open(&fs, config).unwrap();
    let longest = || {
        let length = |name| fs.open(&Path::new(DIR).join(name)).unwrap().length().unwrap();
        segments(&fs).into_iter().map(length).max().unwrap()
    };
    for index in 0..2_000 {
        write(&log, append(group(1), 1, index..index + 1, 500)).unwrap();
    }
    // 512 frames of 500 bytes and a little more.
    let grown = longest();
    assert!((256 << 10..=512 << 10).contains(&grown), "{grown}");
    write(&log, LogWrite::Purge { group: group(1), up_to: at(1, 1_999) }).unwrap();
    for term in 2..30_000 {
        write(&log, vote(group(1), term, 1)).unwrap();
        if term % 100 == 0 && longest() < grown {
            return;
        }
    }
    panic!("segments of {} bytes for frames of a few", longest());
}

/// The disk spoils an entry, which is in the first segment.
fn spoil(fs: &MemoryFs, entry: &LogEntry) {
    let first = Path::new(DIR).join(segments(fs).into_iter().min().unwrap());
    let file = fs.open(&first).unwrap();
    let mut content = vec![0; usize::try_from(file.length().unwrap()).unwrap()];
    file.read_at(&mut content, 0).unwrap();
    let mut places = content.windows(entry.content.len());
    let offset = places.position(|bytes| bytes == &entry.content[..]).unwrap();
    file.write_at(&[content[offset] ^ 1], offset as u64).unwrap();
}

#[test]
fn a_damaged_entry_pins_the_log_until_its_group_purges_it() {
    let fs = MemoryFs::new();
    let config = crowded();
    let log = open(&fs, config).unwrap();
    let (idle, busy) = (group(1), group(2));
    write(&log, append(idle, 1, 0..10, 300)).unwrap();
    let mut next = 0;
    let mut run = |log: &SegmentedLog, count: u64| {
        for _ in 0..count {
            write(log, append(busy, 1, next..next + 1, 300)).unwrap();
            if next % 20 == 19 {
                write(log, LogWrite::Purge { group: busy, up_to: at(1, next - 10) }).unwrap();
            }
            next += 1;
        }
        log.stats().disk_bytes
    };
    run(&log, 20);
    assert_eq!(log.damaged_groups(), []);
    // Of a group that nobody writes to.
    spoil(&fs, &entry(idle, 1, 3, 300));
    let pinned = run(&log, 2_000);
    assert!(400 << 10 < pinned, "{pinned}: nothing is pinned");
    assert_eq!(log.damaged_groups(), [idle]);
    write(&log, LogWrite::Purge { group: idle, up_to: at(1, 2) }).unwrap();
    assert_eq!(log.damaged_groups(), [idle], "it is there still");
    write(&log, LogWrite::Purge { group: idle, up_to: at(1, 5) }).unwrap();
    assert_eq!(log.damaged_groups(), []);
    let freed = run(&log, 200);
    assert!(freed <= 200 << 10, "{freed}");
}

#[test]
fn who_looks_for_damage_reads_the_disk_and_not_the_memory() {
    let fs = MemoryFs::new();
    let log = open(&fs, small()).unwrap();
    write(&log, append(group(1), 1, 0..10, 300)).unwrap();
    spoil(&fs, &entry(group(1), 1, 3, 300));
    assert_eq!(log.read(group(1), 0..10, usize::MAX).unwrap().len(), 10);
    assert_eq!(log.read_stored(group(1), 0..10, usize::MAX).unwrap().len(), 3);
    let damaged = log.read_stored(group(1), 3..10, usize::MAX);
    assert!(matches!(damaged, Err(ReadError::Corrupt { index: 3, .. })), "{damaged:?}");
    assert_eq!(log.damaged_groups(), [group(1)]);
}

#[test]
fn copies_are_few_beside_callers_that_wait_until_the_log_is_far_too_large() {
    let config =
        LogConfig { segment_bytes: 2 << 20, disk_bytes_target: 16 << 20, ..LogConfig::default() };
    let opened =
        SegmentedLog::open_stepped(Arc::new(MemoryFs::new()), Path::new(DIR), config, false);
    let (log, mut stepper) = opened.unwrap();
    // The most that was copied in one batch, below and above one and a half times the target.
    let mut copied = [0, 0];
    for round in 0..300 {
        let (before, indexes) = (log.stats(), round * 32..round * 32 + 32);
        let group = group(if round < 50 { 1 } else { 2 });
        log.submit(append(group, 1, indexes, 4096), Box::new(Result::unwrap));
        if 50 < round {
            log.submit(
                LogWrite::Purge { group, up_to: at(1, round * 32) },
                Box::new(Result::unwrap),
            );
        }
        stepper.step(usize::MAX);
        let most = &mut copied[usize::from(24 << 20 < before.disk_bytes)];
        *most = (log.stats().bytes_written - before.bytes_written - 32 * 4096).max(*most);
    }
    assert!((16 << 10..40 << 10).contains(&copied[0]) && 200 << 10 < copied[1], "{copied:?}");
}
