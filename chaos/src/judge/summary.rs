//! A run in one sentence: what was down, for how long writes paused, and what was lost.

use std::collections::BTreeSet;

use anchorhold_proto::text::counted;

use super::Invariant;
use super::budget::measure_of;
use super::gaps::OUTAGE_NS_MIN;
use super::timeline::Story;
use super::traffic::Traffic;
use crate::report::{InvariantState, Report, duration};

/// More nodes or kinds of fault than this are counted, not named.
const NAMES_MAX: usize = 6;

/// `pause_ms` is the longest pause of the whole run, if that is known. That of a fault may be longer.
pub(super) fn sentence(report: &Report, story: &Story, pause_ms: Option<f64>) -> String {
    let gaps = report.faults.iter().flat_map(|fault| {
        ["shard_gap_ms", "write_gap_ms"].map(|measure| measure_of(fault, measure))
    });
    let pause = gaps.flatten().chain(pause_ms).reduce(f64::max);
    let pause = pause.map(|ms| format!(" the longest pause of writes was {},", duration(ms)));
    let rounds = rounds(story).map(|text| format!("{text}, ")).unwrap_or_default();
    let (verdict, pause) = (report.verdict.text(), pause.unwrap_or_default());
    format!("{verdict}: {rounds}{},{pause} and {}.", faults(report), losses(report, story))
}

/// For how long a run that did not recover had acknowledged no write when its load ended. Unlike a gap,
/// this is known for any workload and any number of writes.
pub(super) fn last_outage_ms(story: &Story, traffic: &Traffic) -> Option<f64> {
    let begin_ns = story.samples.first()?.0;
    let outage_ns = story.load_end_ns.saturating_sub(traffic.last_write_ns.max(begin_ns));
    (story.is_unrecovered() && OUTAGE_NS_MIN < outage_ns).then_some(outage_ns as f64 / 1e6)
}

/// How many rounds of a drill ran; `None` if it was to have none.
pub(super) fn rounds(story: &Story) -> Option<String> {
    let ran = story.phases.len() as u64;
    match story.drill.as_ref()?.rounds.map(u64::from) {
        Some(asked) if ran < asked => Some(format!("{ran} of {} ran", counted(asked, "round"))),
        Some(_) | None => (0 < ran).then(|| format!("{} ran", counted(ran, "round"))),
    }
}

fn faults(report: &Report) -> String {
    let shown = || report.faults.iter().filter(|fault| fault.took != Some(false));
    let count = match shown().count() {
        0 => return "no fault showed".to_owned(),
        count => counted(count as u64, "fault"),
    };
    if report.run.driver == crate::drill::DRIVER {
        let nodes = shown().flat_map(|fault| fault.target.split_terminator(", "));
        return format!("{count} took down {}", named(nodes.collect(), "node"));
    }
    let kinds = named(shown().map(|fault| fault.fault.as_str()).collect(), "kind");
    let nodes = shown().flat_map(|fault| &fault.nodes).map(String::as_str);
    format!("{count} ({kinds}) hit {}", named(nodes.collect(), "node"))
}

fn named(names: BTreeSet<&str>, noun: &str) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    match names.as_slice() {
        [] => format!("no {noun}"),
        [only] => (*only).to_owned(),
        all if NAMES_MAX < all.len() => counted(all.len() as u64, noun),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

fn losses(report: &Report, story: &Story) -> String {
    let found = report.invariants.iter().find(|one| one.invariant == Invariant::NothingLost);
    match found.map(|one| (one.state, one.broken)) {
        Some((InvariantState::Broken, lost)) => {
            format!("the cluster lost {}", counted(lost, "acknowledged write"))
        }
        Some((InvariantState::Kept, _)) if story.failovers().next().is_some() => {
            let failovers = report.regions.iter().flat_map(|regions| &regions.failovers);
            // Lost updates are not counted.
            let later = match failovers.map(|failover| failover.lost_writes).sum::<u64>() {
                0 => String::new(),
                lost => format!(", but at least {} from after it", counted(lost, "write")),
            };
            format!("the cluster lost no write from before the last sync time{later}")
        }
        Some((InvariantState::Kept, _)) => {
            let writes = counted(report.totals.acknowledged_writes, "acknowledged write");
            format!("none of {writes} was lost")
        }
        Some((InvariantState::Undecided | InvariantState::Untested, _)) | None => {
            "it is not known whether writes were lost".to_owned()
        }
    }
}
