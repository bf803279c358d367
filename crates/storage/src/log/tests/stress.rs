//! Readers beside a writer, a purger and copying forward.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;

use super::watched::{self, WatchedFs};
use super::*;
use crate::fs::RealFs;
use crate::log_store::ReadError;

/// Groups and changes in every run, and with `ANCHORHOLD_LONG=1`.
const SIZE: (u64, u64) = (8, 1_500);
const SIZE_LONG: (u64, u64) = (64, 500_000);
const READERS: usize = 3;

/// Every fourth group is idle: it is never purged, so its entries are copied forward again and again.
/// Those in front of this suffix are promised; the suffix is overwritten whenever it is being copied.
const IDLE_SUFFIX: Range<u64> = 20..26;
const IDLE_ENTRY_BYTES: usize = 200;

fn is_idle(number: u64) -> bool {
    number.is_multiple_of(4)
}

/// What is promised of a group: everything below `high` is there, or purged below `low`. `low`
/// rises before the purge is submitted.
#[derive(Default)]
struct Bounds {
    low: AtomicU64,
    high: AtomicU64,
    /// Of an idle group: the term of its suffix, which rises after the overwrite is submitted.
    suffix_term: AtomicU64,
}

#[test]
fn live_entries_are_readable_while_everything_else_goes_on() {
    let (groups, rounds) = if long() { SIZE_LONG } else { SIZE };
    let dir = tempfile::tempdir().unwrap();
    let config = LogConfig {
        segment_bytes: groups * (4 << 10),
        segment_bytes_max: groups * (4 << 10),
        recent_bytes_max: 16 << 10,
        disk_bytes_target: groups * (16 << 10),
        copy_bytes_max: 4096,
        idle_marker: Duration::from_millis(1),
        ..LogConfig::default()
    };
    let fs = WatchedFs::default();
    let log = Arc::new(SegmentedLog::open(Arc::new(fs.clone()), dir.path(), config).unwrap());
    let bounds: Arc<[Bounds]> = (0..groups).map(|_| Bounds::default()).collect();
    for (number, bounds) in (0..).zip(&*bounds).filter(|(number, _)| is_idle(*number)) {
        write(&*log, append(group(number), 1, 0..IDLE_SUFFIX.end, IDLE_ENTRY_BYTES)).unwrap();
        bounds.high.store(IDLE_SUFFIX.start, Ordering::SeqCst);
        bounds.suffix_term.store(1, Ordering::SeqCst);
    }
    let overwriting = overwrite_what_is_copied(&fs, &log, &bounds);
    let mut expected = stress(&log, &bounds, rounds);
    fs.watch(None);
    assert!(0 < overwriting.join().unwrap(), "no suffix was overwritten while it was copied");

    for (number, bounds) in (0..).zip(&*bounds).filter(|(number, _)| is_idle(*number)) {
        let term = bounds.suffix_term.load(Ordering::SeqCst);
        let term_of = |index| if IDLE_SUFFIX.contains(&index) { term } else { 1 };
        let entry_at = |index| entry(group(number), term_of(index), index, IDLE_ENTRY_BYTES);
        expected[slot(number)] = (0..IDLE_SUFFIX.end).map(entry_at).collect();
    }
    let check = |log: &SegmentedLog| {
        for (number, entries) in (0..).zip(&expected) {
            assert_eq!(*entries, read_all(log, group(number)), "group {number}");
        }
        assert_eq!(log.damaged_groups(), []);
    };
    check(&log);
    drop(log);
    let log = SegmentedLog::open(Arc::new(RealFs), dir.path(), config).unwrap();
    check(&log);
    assert!(log.stats().disk_bytes < groups * (50 << 10), "{:?}", log.stats());
}

fn slot(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

fn submit(log: &SegmentedLog, change: LogWrite) {
    log.submit(change, Box::new(|outcome| outcome.unwrap()));
}

/// Changes the groups that are not idle, beside readers of all. Returns what those must hold.
fn stress(log: &SegmentedLog, bounds: &[Bounds], rounds: u64) -> Vec<VecDeque<LogEntry>> {
    let busy: Vec<u64> = (0..bounds.len() as u64).filter(|number| !is_idle(*number)).collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..READERS {
            scope.spawn(|| read_until(log, bounds, &stop));
        }
        let changing = scope.spawn(|| {
            let mut expected = vec![VecDeque::new(); bounds.len()];
            let mut state = 0x2545_f491_4f6c_dd1d_u64;
            for round in 0..rounds {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                let number = busy[slot(state % busy.len() as u64)];
                let (bounds, held) = (&bounds[slot(number)], &mut expected[slot(number)]);
                change(log, group(number), bounds, held, state >> 8, 2 * round);
            }
            expected
        });
        // The readers end after a panic, too.
        let expected = changing.join();
        stop.store(true, Ordering::SeqCst);
        expected.unwrap()
    })
}

/// Appends, overwrites a suffix that is not promised, votes, or purges behind the readers.
fn change(
    log: &SegmentedLog,
    group: GroupId,
    bounds: &Bounds,
    held: &mut VecDeque<LogEntry>,
    random: u64,
    term: u64,
) {
    let (low, high) = (bounds.low.load(Ordering::SeqCst), bounds.high.load(Ordering::SeqCst));
    let (count, length) = (1 + (random >> 8) % 4, slot((random >> 16) % 900));
    let add = |held: &mut VecDeque<LogEntry>, term| {
        let first = low + held.len() as u64;
        submit(log, append(group, term, first..first + count, length));
        held.extend((first..first + count).map(|index| entry(group, term, index, length)));
    };
    let overwrite = |held: &mut VecDeque<LogEntry>| {
        if slot(high - low) < held.len() {
            submit(log, LogWrite::Truncate { group, from: high });
            held.truncate(slot(high - low));
        }
        add(held, term + 1);
    };
    match random % 8 {
        0..3 => add(held, term),
        // What was left unpromised rounds ago is on the disk by now,
        3 => overwrite(held),
        // and this is still in the queue.
        4 => {
            add(held, term);
            overwrite(held);
        }
        5 => return write(log, vote(group, term, 1)).unwrap(),
        _ => {
            if low + 20 < high {
                bounds.low.store(high - 20, Ordering::SeqCst);
                let up_to = held.drain(..slot(high - 20 - low)).next_back().unwrap().position;
                submit(log, LogWrite::Purge { group, up_to });
            }
            return;
        }
    }
    if (random >> 32).is_multiple_of(2) {
        bounds.high.store(low + held.len() as u64, Ordering::SeqCst);
    }
}

/// Holds the log's writer in the middle of copying an idle suffix, with an entry read and its copy not
/// written, and overwrites the suffix meanwhile. The thread ends with the watcher, and returns how
/// often the writer was held to the end.
fn overwrite_what_is_copied(
    fs: &WatchedFs,
    log: &Arc<SegmentedLog>,
    bounds: &Arc<[Bounds]>,
) -> std::thread::JoinHandle<u64> {
    let suffix = |number, term| append(group(number), term, IDLE_SUFFIX, IDLE_ENTRY_BYTES);
    let (ask, asked) = mpsc::channel();
    let held = Arc::clone(log);
    fs.watch(Some(Box::new(move |read| {
        let Some([number, _, term, index]) = place_of(read) else { return };
        let middle = IDLE_SUFFIX.start + term % (IDLE_SUFFIX.end - IDLE_SUFFIX.start);
        if is_idle(number) && index == middle {
            let (done, waiting) = mpsc::channel();
            ask.send((number, done)).unwrap();
            // The overwrite may need room that only the writer can make.
            while waiting.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout)
                && !held.submit_may_wait(&suffix(number, term))
            {}
        }
    })));
    let (log, bounds) = (Arc::clone(log), Arc::clone(bounds));
    std::thread::spawn(move || {
        let mut in_time = 0;
        for (number, done) in asked {
            let suffix_term = &bounds[slot(number)].suffix_term;
            let term = suffix_term.load(Ordering::SeqCst) + 1;
            submit(&log, LogWrite::Truncate { group: group(number), from: IDLE_SUFFIX.start });
            submit(&log, suffix(number, term));
            suffix_term.store(term, Ordering::SeqCst);
            in_time += u64::from(done.send(()).is_ok());
        }
        in_time
    })
}

/// Shard, incarnation, term and index of the entry that was read from a segment.
fn place_of(read: &[u8]) -> Option<[u64; 4]> {
    let content = read.get(crate::log::frame::ENTRY_CHECKSUM_BYTES as usize..)?;
    let fields = content.split(|byte| *byte == b'/').take(4);
    let fields: Vec<u64> = fields.map_while(|one| str::from_utf8(one).ok()?.parse().ok()).collect();
    fields.try_into().ok()
}

fn read_until(log: &SegmentedLog, bounds: &[Bounds], stop: &AtomicBool) {
    watched::slow_down_this_thread();
    for (number, bounds) in (0..).zip(bounds).cycle() {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        let low = bounds.low.load(Ordering::SeqCst);
        let high = bounds.high.load(Ordering::SeqCst);
        if low == high {
            continue;
        }
        match read_checked(log, number, low..high) {
            Ok(_) => {}
            // Only if the low end has moved meanwhile: a live entry is always readable.
            Err(ReadError::Purged { .. }) => assert!(low < bounds.low.load(Ordering::SeqCst)),
            Err(error) => panic!("group {number}, {low}..{high}: {error}"),
        }
        if is_idle(number) {
            let term = bounds.suffix_term.load(Ordering::SeqCst);
            match read_checked(log, number, IDLE_SUFFIX) {
                // No copy brings back what was overwritten.
                Ok(entries) => assert!(entries.iter().all(|one| term <= one.position.term)),
                // Between the truncation and the append.
                Err(ReadError::Unknown { .. }) => {}
                Err(error) => panic!("the suffix of group {number}: {error}"),
            }
        }
    }
}

/// Reads entries, each of which must be the one that belongs in its place.
fn read_checked(
    log: &SegmentedLog,
    number: u64,
    indexes: Range<u64>,
) -> Result<Vec<LogEntry>, ReadError> {
    let entries = log.read(group(number), indexes.clone(), 4096)?;
    assert!(!entries.is_empty());
    for (index, found) in indexes.zip(&entries) {
        assert_eq!(*found, entry(group(number), found.position.term, index, found.content.len()));
    }
    Ok(entries)
}

#[test]
fn an_entry_overwritten_before_it_was_written_never_lends_its_place() {
    let fs = MemoryFs::new();
    // Every change is a batch of its own, and no content is kept longer than it must be.
    let config = LogConfig { batch_bytes_max: 1, recent_bytes_max: 0, ..small() };
    let log = Arc::new(open(&fs, config).unwrap());
    let (first, second) = (entry(group(1), 1, 0, 40), entry(group(1), 2, 0, 40));
    // The writer stands in a completion until everything is queued.
    let (go, queued) = mpsc::channel::<()>();
    log.submit(vote(group(9), 1, 1), Box::new(move |_| queued.recv().unwrap()));
    let (sender, receiver) = mpsc::channel();
    let (inside, expected) = (Arc::clone(&log), second.clone());
    log.submit(
        LogWrite::Append { group: group(1), entries: vec![first] },
        Box::new(move |outcome| {
            // Another append lets go of every content that is on disk.
            inside.submit(append(group(2), 1, 0..1, 10), Box::new(|outcome| outcome.unwrap()));
            let read = inside.read(group(1), 0..1, 0).unwrap();
            sender.send(outcome.is_ok() && read == vec![expected]).unwrap();
        }),
    );
    log.submit(LogWrite::Truncate { group: group(1), from: 0 }, Box::new(|o| o.unwrap()));
    let change = LogWrite::Append { group: group(1), entries: vec![second.clone()] };
    log.submit(change, Box::new(|outcome| outcome.unwrap()));
    go.send(()).unwrap();
    assert!(receiver.recv().unwrap());
    log.close();
    let log = open(&fs.after_crash(0), config).unwrap();
    assert_eq!(read_all(&log, group(1)), vec![second]);
}

/// A log whose disk is so slow that many changes share a frame.
fn slow_log() -> SegmentedLog {
    let fs = MemoryFs::new();
    fs.before_each_call(|| std::thread::sleep(Duration::from_millis(2)));
    open(&fs, LogConfig { segment_bytes: 1 << 20, ..small() }).unwrap()
}

#[test]
fn completions_of_large_and_small_frames_come_in_order_and_all_before_the_close_returns() {
    let log = slow_log();
    let told = Arc::new(parking_lot::Mutex::new(Vec::new()));
    for index in 0..400 {
        let told = Arc::clone(&told);
        let done = move |outcome: Result<(), LogError>| {
            outcome.unwrap();
            // Those that come after it are on disk before it is through.
            std::thread::sleep(Duration::from_micros(300));
            told.lock().push(index);
        };
        log.submit(append(group(index % 7), 1, index / 7..index / 7 + 1, 40), Box::new(done));
        if index % 50 == 49 {
            std::thread::sleep(Duration::from_millis(15));
        }
    }
    log.close();
    assert_eq!(*told.lock(), (0..400).collect::<Vec<_>>());
    assert!(log.stats().fsyncs < 200, "many share a frame: {:?}", log.stats());
}

#[test]
fn a_completion_among_many_may_close_the_log_and_ask_it_for_more() {
    let log = Arc::new(slow_log());
    // No completion is told before everything is queued: what comes after a close is refused.
    let (go, queued) = mpsc::channel::<()>();
    log.submit(vote(group(9), 1, 1), Box::new(move |_| queued.recv().unwrap()));
    let (sender, told) = std::sync::mpsc::channel();
    for index in 0..100 {
        let (closing, sender) = (Arc::clone(&log), sender.clone());
        let done = move |outcome: Result<(), LogError>| {
            let refused = index == 60 && {
                closing.close();
                let (late, answer) = std::sync::mpsc::channel();
                let change = append(group(9), 1, 0..1, 40);
                closing.submit(change, Box::new(move |outcome| drop(late.send(outcome))));
                drop(closing);
                !matches!(answer.recv_timeout(Duration::ZERO), Ok(Ok(())))
            };
            sender.send((index, outcome.is_ok(), refused)).unwrap();
        };
        log.submit(append(group(1), 1, index..index + 1, 40), Box::new(done));
    }
    drop(sender);
    go.send(()).unwrap();
    let told: Vec<_> = told.iter().collect();
    assert_eq!(
        told.iter().map(|(index, ..)| *index).collect::<Vec<_>>(),
        (0..100).collect::<Vec<_>>()
    );
    assert!(told.iter().all(|(_, is_ok, _)| *is_ok) && told[60].2);
}
