//! The memory of summaries. Each case runs in a process of its own, and measures how far the heap grows.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;

use anchorhold_model::{Key, KeyRange};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::Grouping;

use super::anchor;
use super::notes::note;
use crate::lists::Lists;
use crate::prefilter::Prefilter;
use crate::summaries::Summaries;
use crate::summary::Summary;
use crate::totals::Totals;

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

#[test]
fn postings_and_cached_totals_take_at_most_110_bytes() {
    const COUNT: u32 = 30_000;
    if std::env::var(KIND_VARIABLE).is_err() {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["postings_and_cached_totals_take_at_most_110_bytes", "--nocapture"]);
        assert!(command.env(KIND_VARIABLE, "notes").status().unwrap().success());
        return;
    }
    let notes = Vec::from_iter((0..COUNT).map(|number| Arc::new(note(number, COUNT))));
    let rows = BTreeMap::from_iter(notes.iter().map(|it| (it.id, it)));
    let (mut plain, mut posted, start) = (Summaries::default(), Summaries::default(), heap_bytes());
    notes.iter().for_each(|it| plain.insert(&Summary::of(it), &[], true));
    let before = 2 * heap_bytes() - start;
    for (summary, terms) in notes.iter().map(|it| Summary::with_terms(it)) {
        posted.insert(&summary, &terms, true);
    }
    let postings = (heap_bytes() - before) / u64::from(COUNT);
    let filter = FilterSpec::default();
    let (view, mut start) = (posted.view(&Lists::default(), &filter), Some(Key::FIRST));
    while let Some(mut range) = start.map(|start| KeyRange { start, end: None }) {
        let mut leaves = Vec::new();
        view.batch(&mut range, &Prefilter::new(&filter, None), Some(&mut leaves));
        for leaf in leaves {
            let rows = Vec::from_iter(leaf.items.iter().map(|it| Arc::clone(rows[&it.id])));
            for (key, _) in &notes[0].properties {
                Totals::of(leaf).groups.fill(&Grouping::Property(key.to_owned()), &rows);
            }
        }
        start = range.end;
    }
    let bytes = (heap_bytes() - before) / u64::from(COUNT);
    println!("{postings} B of postings, and {bytes} B after counts by every property");
    assert!(20 <= postings && postings < bytes && bytes <= 110);
}
