//! A rewrite of the files leaves nothing of purged entries, and loses nothing wherever the power goes.

use super::*;
use crate::fs::FileSystem as _;

const ERASED: GroupId = group(777);
const KEPT: GroupId = group(2);
/// How each entry of [`ERASED`] begins.
const TEXT: &[u8] = b"777/1/1/";

/// A log with purged entries in recycled segments and spare files, and live ones among them.
fn used(fs: &MemoryFs, config: LogConfig) -> SegmentedLog {
    let log = open(fs, config).unwrap();
    for index in 0..130 {
        write(&log, append(ERASED, 1, index..index + 1, 300)).unwrap();
        if index % 30 == 29 {
            write(&log, LogWrite::Purge { group: ERASED, up_to: at(1, index) }).unwrap();
        }
        if 120 <= index {
            write(&log, append(KEPT, 1, index - 120..index - 119, 200)).unwrap();
        }
    }
    write(&log, LogWrite::Purge { group: ERASED, up_to: at(1, 129) }).unwrap();
    log
}

fn files_with_text(fs: &MemoryFs) -> usize {
    let names = fs.list(Path::new(DIR)).unwrap();
    let files = names.iter().filter_map(|name| fs.bytes(&Path::new(DIR).join(name)).ok());
    files.filter(|bytes| bytes.windows(TEXT.len()).any(|window| window == TEXT)).count()
}

fn rewrite(fs: &MemoryFs, log: &SegmentedLog) {
    log.rewrite_files();
    while log.is_rewriting() && !fs.is_cut() {
        std::thread::yield_now();
    }
}

#[track_caller]
fn assert_whole(log: &SegmentedLog) {
    assert_eq!(read_all(log, KEPT), Vec::from_iter((0..10).map(|at| entry(KEPT, 1, at, 200))));
    assert_eq!(log.group(ERASED).unwrap().purged, Some(at(1, 129)));
}

#[test]
fn no_file_holds_a_purged_entry_after_a_rewrite() {
    for makes_segments_aside in [false, true] {
        let fs = MemoryFs::new();
        let log = used(&fs, LogConfig { makes_segments_aside, ..small() });
        assert_ne!(files_with_text(&fs), 0);
        for _ in 0..2 {
            rewrite(&fs, &log);
            assert_eq!(files_with_text(&fs), 0);
            assert_whole(&log);
        }
        assert_whole(&open(&fs.after_crash(1), small()).unwrap());
    }
}

#[test]
fn a_power_cut_at_any_call_of_a_rewrite_loses_nothing() {
    for call in 0.. {
        let fs = MemoryFs::new();
        let log = used(&fs, small());
        fs.cut_power_at(fs.calls() + call);
        rewrite(&fs, &log);
        let is_cut = fs.is_cut();
        for seed in 0..if long() { 20 } else { 2 } {
            let found = fs.after_crash(seed);
            let log = open(&found, small()).unwrap();
            assert_whole(&log);
            rewrite(&found, &log);
            assert_eq!(files_with_text(&found), 0, "call {call}, seed {seed}");
            assert_whole(&log);
        }
        if !is_cut {
            assert!(10 < call, "{call}");
            return;
        }
    }
}
