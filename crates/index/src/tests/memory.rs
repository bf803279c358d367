//! The memory of summaries. Each case runs in a process of its own, and measures how far the heap grows.

use std::process::Command;

use super::anchor;
use crate::summaries::Summaries;
use crate::summary::Summary;

const KIND_VARIABLE: &str = "ANCHORHOLD_TEST_MEMORY_KIND";

/// Unlike resident memory, this does not depend on swapping or on huge pages.
fn heap_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
    1_024 * line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
}

#[test]
fn a_summary_takes_at_most_120_bytes() {
    const COUNT: u32 = 30_000;
    let Ok(order) = std::env::var(KIND_VARIABLE) else {
        for order in ["ascending", "random"] {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["a_summary_takes_at_most_120_bytes", "--nocapture"]);
            assert!(command.env(KIND_VARIABLE, order).status().unwrap().success(), "{order}");
        }
        return;
    };
    let mut all = Vec::from_iter((0..COUNT).map(|item| Summary::of(&anchor(item, 0.0, None))));
    if order == "ascending" {
        all.sort_unstable();
    }
    let (before, mut summaries) = (heap_bytes(), Summaries::default());
    all.iter().for_each(|summary| summaries.insert(summary, &[], true));
    let bytes = (heap_bytes() - before) / u64::from(COUNT);
    println!("{order}: {bytes} B for each summary");
    assert!((70..=120).contains(&bytes));
}
