//! Segments that are made of old ones: what stood in them before is no part of them.

use super::*;
use crate::fs::FileSystem as _;
use crate::log::LogStepper;
use crate::log::frame::{FramePlace, read_frame};
use crate::log::segment::{SPARE_EXTENSION, path_of, read_identity};

const BUSY: GroupId = group(2);

/// Writes entries of one length, so that frames of different segments lie at the same offsets, and
/// keeps the last ten.
fn churn(log: &SegmentedLog, indexes: std::ops::Range<u64>) {
    indexes.flat_map(churn_step).for_each(|change| write(log, change).unwrap());
}

fn churn_step(index: u64) -> impl Iterator<Item = LogWrite> {
    let purges = index % 5 == 4 && 10 < index;
    let purge = purges.then(|| LogWrite::Purge { group: BUSY, up_to: at(1, index - 10) });
    std::iter::once(append(BUSY, 1, index..index + 1, 300)).chain(purge)
}

fn recycled(fs: &MemoryFs) -> usize {
    // A trace names what is renamed, not to what.
    fs.trace().iter().filter(|call| call.contains("rename") && call.contains("spare")).count()
}

fn spares(fs: &MemoryFs) -> usize {
    fs.list(Path::new(DIR)).unwrap().iter().filter(|name| name.ends_with(SPARE_EXTENSION)).count()
}

/// The newest segment's path and bytes, and the offsets of its frames.
fn newest(fs: &MemoryFs) -> (std::path::PathBuf, Vec<u8>, Vec<usize>) {
    let dir = Path::new(DIR);
    let log_id = read_identity(&*fs.open(&dir.join("identity")).unwrap()).unwrap().unwrap();
    for name in segments(fs).iter().rev() {
        let number = crate::log::segment::number_of(name).unwrap();
        let path = path_of(dir, number);
        let bytes = fs.bytes(&path).unwrap();
        let mut frames = Vec::new();
        let mut offset = crate::log::segment::HEADER_LENGTH;
        while let Ok(frame) =
            read_frame(&bytes, FramePlace { log_id, segment: number, offset: offset as u64 })
        {
            frames.push(offset);
            offset = frame.end;
        }
        if !frames.is_empty() {
            frames.push(offset);
            return (path, bytes, frames);
        }
    }
    panic!("no segment holds a frame");
}

#[test]
fn old_frames_behind_the_newest_are_not_taken_for_it() {
    let fs = MemoryFs::new();
    fs.keep_trace();
    // A writer's thread would fill more or fewer segments, depending on when it runs.
    let opened = SegmentedLog::open_stepped(Arc::new(fs.clone()), Path::new(DIR), small(), false);
    let (log, mut stepper) = opened.unwrap();
    let mut last = 0;
    let mut met_old_frames = 0;
    for end in 200..260 {
        for change in (last..end).flat_map(churn_step) {
            log.submit(change, Box::new(Result::unwrap));
            stepper.step(usize::MAX);
        }
        last = end;
        let (_, bytes, frames) = newest(&fs);
        let behind = *frames.last().unwrap();
        met_old_frames += usize::from(bytes.get(behind + 4..behind + 8) == Some(&b"AHfr"[..]));
        for found in [fs.after_kill(), fs.after_crash(end)] {
            let log = open(&found, small()).unwrap();
            assert_eq!(*log.report(), OpenReport::default());
            let entries = read_all(&log, BUSY);
            assert_eq!(entries.last().unwrap(), &entry(BUSY, 1, end - 1, 300));
            assert!((10..20).contains(&entries.len()), "{}", entries.len());
            // It goes on over them.
            write(&log, append(BUSY, 1, end..end + 1, 40)).unwrap();
            drop(log);
            let log = open(&found.after_kill(), small()).unwrap();
            assert_eq!(read_all(&log, BUSY).last().unwrap(), &entry(BUSY, 1, end, 40));
        }
    }
    assert!(20 < recycled(&fs) && 10 < met_old_frames, "{} {met_old_frames}", recycled(&fs));
}

#[test]
fn damage_in_front_of_old_frames_is_told_from_a_torn_end() {
    let fs = MemoryFs::new();
    let log = open(&fs, small()).unwrap();
    let mut end = 200;
    churn(&log, 0..end);
    // Three frames at least, and old ones behind them.
    while newest(&fs).2.len() < 5 {
        churn(&log, end..end + 1);
        end += 1;
    }
    drop(log);
    let (path, _, frames) = newest(&fs);
    let behind = *frames.last().unwrap();
    let is_old = fs.bytes(&path).unwrap()[behind..].windows(4).any(|found| found == b"AHfr");
    assert!(is_old, "no old frame stands behind the newest");
    let [.., before, last, _] = frames[..] else { panic!("{frames:?}") };
    let hurt = fs.after_kill();
    hurt.flip(&path, before + 30, 1).unwrap();
    let log = open(&hurt, small()).unwrap();
    assert_ne!(*log.report(), OpenReport::default(), "a frame in the middle is lost");
    drop(log);
    // The last one may be one that a crash cut short.
    let torn = fs.after_kill();
    torn.flip(&path, last + 30, 1).unwrap();
    let log = open(&torn, small()).unwrap();
    assert_eq!(*log.report(), OpenReport::default());
}

/// Where a disk has lost something once, nothing is written again by a later process.
#[test]
fn segments_of_an_earlier_start_are_removed_and_not_used_again() {
    let fs = MemoryFs::new();
    drop({
        let log = open(&fs, small()).unwrap();
        for index in 0..60 {
            write(&log, append(BUSY, 1, index..index + 1, 300)).unwrap();
        }
        log
    });
    let fs = fs.after_kill();
    let before = segments(&fs).len();
    let log = open(&fs, small()).unwrap();
    fs.keep_trace();
    write(&log, LogWrite::Purge { group: BUSY, up_to: at(1, 58) }).unwrap();
    // The frames behind it say which segment is the oldest now, and what is older goes.
    write(&log, append(BUSY, 1, 60..61, 30)).unwrap();
    write(&log, append(BUSY, 1, 61..62, 30)).unwrap();
    log.close();
    assert!(3 < before && segments(&fs).len() <= 2, "{before} {:?}", segments(&fs));
    assert!(!fs.trace().iter().any(|call| call.contains("rename")), "{:?}", fs.trace());
}

#[test]
fn a_spare_that_a_crash_left_is_removed() {
    let fs = MemoryFs::new();
    let log = open(&fs, small()).unwrap();
    let has_spare = |fs: &MemoryFs| 0 < spares(fs);
    let mut index = 0;
    while !has_spare(&fs) {
        churn(&log, index..index + 1);
        index += 1;
        assert!(index < 1_000, "no segment is ever spared");
    }
    let left = fs.after_crash(1);
    assert!(has_spare(&left));
    let log = open(&left, small()).unwrap();
    assert!(!has_spare(&left));
    assert_eq!(read_all(&log, BUSY).last().unwrap(), &entry(BUSY, 1, index - 1, 300));
}

/// Writes entries without a rest, and purges them all at once.
fn fill_and_purge(log: &SegmentedLog, stepper: &mut LogStepper, indexes: std::ops::Range<u64>) {
    let purge = LogWrite::Purge { group: BUSY, up_to: at(1, indexes.end - 1) };
    let appends = indexes.map(|index| append(BUSY, 1, index..index + 1, 300));
    for change in appends.chain([purge, vote(BUSY, 1, 1)]) {
        log.submit(change, Box::new(Result::unwrap));
        stepper.step(usize::MAX);
    }
}

/// A busy log whose last purge has freed many segments.
fn with_spares(fs: &MemoryFs) -> (SegmentedLog, LogStepper) {
    let config = LogConfig { disk_bytes_target: 1 << 20, ..small() };
    let opened = SegmentedLog::open_stepped(Arc::new(fs.clone()), Path::new(DIR), config, false);
    let (log, mut stepper) = opened.unwrap();
    fill_and_purge(&log, &mut stepper, 0..150);
    assert!(5 < spares(fs), "{}", spares(fs));
    (log, stepper)
}

#[test]
fn a_busy_log_uses_all_that_a_purge_frees() {
    let fs = MemoryFs::new();
    let (log, mut stepper) = with_spares(&fs);
    fs.keep_trace();
    fill_and_purge(&log, &mut stepper, 150..250);
    let is_dear = |call: &String| call.contains("create") || call.contains("remove");
    assert!(5 < recycled(&fs) && !fs.trace().iter().any(is_dear), "{:?}", fs.trace());
}

#[test]
fn an_idle_log_gives_its_spares_back() {
    let fs = MemoryFs::new();
    let (_log, mut stepper) = with_spares(&fs);
    (0..spares(&fs)).for_each(|_| stepper.step(0));
    assert_eq!(spares(&fs), 1);
}

#[test]
fn a_busy_log_gives_its_spares_back_one_by_one_when_the_disk_needs_them() {
    let fs = MemoryFs::new();
    let (log, mut stepper) = with_spares(&fs);
    log.limit_spare_bytes(0);
    for left in (1..spares(&fs)).rev() {
        log.submit(vote(BUSY, 1, 1), Box::new(Result::unwrap));
        stepper.step(usize::MAX);
        assert_eq!(spares(&fs), left);
    }
}
