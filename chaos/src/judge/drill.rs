//! What a drill must show beyond the invariants, and what its verdict leaves out.
//!
//! A drill passes only if all its rounds ran, its faults showed, writes never paused beyond a bound, and
//! no single zone took a quorum with it. Not here: the waits for health and balance (`drill::rounds`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::budget::AFTER_NS;
use super::gaps::{Streams, Window};
use super::timeline::Story;
use super::{Invariant, Statistic, summary};
use crate::checker::Findings;
use crate::events::{Canary, FaultEvent};
use crate::report::{BudgetResult, duration};
use crate::run_directory::RunDescription;

/// The measure that bounds a pause of writes.
const GAP: &str = "shard_gap_ms";
/// Its bound unless one is given: half of the default `--hold`, and time for several elections.
const GAP_MS_MAX: f64 = 5_000.0;
/// Polls that must report a lost quorum. One alone may have missed a slow node's response.
const QUORUM_POLLS_MIN: usize = 2;

/// The checks of these assume that the harness chose the topology and caused every fault.
const UNKNOWN_FROM_OUTSIDE: [Invariant; 3] =
    [Invariant::NodesRunOn, Invariant::ZonesDistinct, Invariant::FailoverCompletes];

/// What a drill adds to the verdict.
#[derive(Debug, Default)]
pub(super) struct DrillResult {
    /// Why it is inconclusive.
    pub(super) open: Vec<String>,
    /// Why it has failed.
    pub(super) missed: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The longest pause of writes, that of a failover included.
    pub(super) pause_ms: Option<f64>,
}

/// Judges a drill, and puts its bound on pauses into `budgets`. `zones` has each node's zone.
pub(super) fn judge(
    story: &Story,
    streams: &Streams,
    zones: &BTreeMap<String, String>,
    budgets: &mut Vec<BudgetResult>,
) -> DrillResult {
    let failovers = failover_outages(story);
    let pause_ms = longest_pause_ms(story, streams, &[]);
    let mut result = DrillResult { pause_ms, ..DrillResult::default() };
    let given = budgets.iter().position(|it| it.name == GAP && it.statistic == Statistic::Max);
    let (bound, value) = match given {
        Some(index) => (budgets.remove(index).bound, pause_ms),
        None => (GAP_MS_MAX, longest_pause_ms(story, streams, &failovers)),
    };
    let (name, count) = (GAP.to_owned(), value.map_or(0, |_| story.faults.len().max(1)));
    budgets.push(BudgetResult {
        name,
        statistic: Statistic::Max,
        bound,
        value,
        count,
        is_unreached: false,
    });

    let asked = story.drill.clone().unwrap_or_default();
    // A cluster that did not heal has ended the rounds, and has failed whatever else they showed.
    let has_healed = story.missed.is_empty();
    if has_healed && !asked.is_delay_only {
        let hint = "pass --delay-only for a fault that only slows the cluster down";
        result.open.extend(unseen_faults(story).map(|text| format!("{text}; {hint}")));
    } else {
        result.notes.extend(unseen_faults(story));
    }
    if has_healed && (story.phases.len() as u64) < asked.rounds.map_or(0, u64::from) {
        result.open.extend(summary::rounds(story).map(|ran| format!("it ended early: {ran}")));
    }

    for fault in story.faults.values() {
        let Some(lost_ms) = quorum_lost_ms(story, fault) else { continue };
        let lost =
            format!("the cluster reported shards without a quorum for {}", duration(lost_ms));
        let is_allowed = (given.is_some() && lost_ms <= bound)
            || failovers.iter().any(|outage| outage.contains(&fault.asked_ns));
        if let Some(zone) = single_zone(fault, zones) {
            let list = if is_allowed { &mut result.notes } else { &mut result.missed };
            list.push(format!("the loss of zone {zone} alone costs a quorum: {lost}"));
        } else {
            result.notes.push(format!("during fault {}, {lost}", fault.id));
        }
    }
    result
}

/// For each failover, in order: from the fault that led to it until shortly after all shards had leaders.
fn failover_outages(story: &Story) -> Vec<Range<u64>> {
    let outages = story.failovers().map(|failover| {
        let seen_ns = failover.done_ns;
        let cause = story.faults.values().find(|fault| {
            let end_ns = fault.healed_ns.unwrap_or(u64::MAX).saturating_add(AFTER_NS);
            (fault.asked_ns..end_ns).contains(&seen_ns)
        });
        let led = story.samples.iter().find(|(at_ns, sample)| {
            seen_ns <= *at_ns && sample.answered && sample.shards_without_leader == 0
        });
        let end_ns = led.map_or(u64::MAX, |(at_ns, _)| at_ns.saturating_add(AFTER_NS));
        cause.map_or(seen_ns, |fault| fault.asked_ns)..end_ns
    });
    outages.collect()
}

/// The longest time under load, outside `allowed`, in which one shard or all acknowledged no write.
/// `None` if there was no such time, or too few writes to tell.
pub(super) fn longest_pause_ms(
    story: &Story,
    streams: &Streams,
    allowed: &[Range<u64>],
) -> Option<f64> {
    let begin_ns = story.samples.first().map_or(u64::MAX, |(at_ns, _)| *at_ns);
    let starts = [begin_ns].into_iter().chain(allowed.iter().map(|outage| outage.end));
    let ends = allowed.iter().map(|outage| outage.start).chain([u64::MAX]);
    let pauses = starts.zip(ends).filter_map(|(from_ns, until_ns)| {
        let window = Window { from_ns, until_ns: until_ns.min(story.load_end_ns) };
        let gaps = streams.gaps(window, from_ns, &BTreeSet::new());
        gaps.worst_shard.max(gaps.all).filter(|_| from_ns < window.until_ns)
    });
    pauses.max().map(|ns| ns as f64 / 1e6)
}

/// For how long polls reported a lost quorum during a fault. Each counts until the next response.
fn quorum_lost_ms(story: &Story, fault: &FaultEvent) -> Option<f64> {
    let during = fault.asked_ns..fault.healed_ns.unwrap_or(u64::MAX);
    let answered = || story.samples.iter().filter(|(_, sample)| sample.answered);
    let ends = answered().skip(1).map(|(at_ns, _)| *at_ns).chain([story.end_ns]);
    let (mut polls, mut lost_ns) = (0, 0_u64);
    for ((at_ns, sample), end_ns) in answered().zip(ends) {
        if sample.quorum_lost && during.contains(at_ns) {
            polls += 1;
            lost_ns += end_ns.saturating_sub(*at_ns);
        }
    }
    (QUORUM_POLLS_MIN <= polls).then_some(lost_ns as f64 / 1e6)
}

/// The zone of all nodes that a fault hit, if the cluster has other zones.
fn single_zone<'a>(fault: &FaultEvent, zones: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let zone = zones.get(fault.nodes.first()?)?;
    let is_single = fault.nodes.iter().all(|node| zones.get(node) == Some(zone));
    (is_single && zones.values().any(|other| other != zone)).then_some(zone.as_str())
}

/// Removes the findings that a drill cannot back, and returns its notes. Other runs are unchanged.
pub(super) fn limit(
    description: &RunDescription,
    story: &Story,
    findings: &mut Findings,
) -> Vec<String> {
    if description.driver != crate::drill::DRIVER {
        return Vec::new();
    }
    for invariant in UNKNOWN_FROM_OUTSIDE {
        findings.checked.remove(&invariant);
        findings.broken.remove(&invariant);
        findings.violations.retain(|violation| violation.invariant != invariant);
    }
    if story.failovers().flat_map(|it| &it.accounts).any(|promise| promise.last_sync_ns == 0) {
        let text = "a failover's last sync time is before the drill, so it promised nothing";
        findings.leave_open(Invariant::NothingLost, || text.to_owned());
    }
    let failover = "From a failover's last sync time on, answers that name no single node are not \
                    checked: lists, searches, NOT_FOUND and etag mismatches. The final read is.";
    let failover = story.failovers().next().map(|_| failover.to_owned());
    let outside = "A drill cannot check from outside: other accounts' data, why a node ended, what \
                   a disk keeps in a power cut, and whether fenced nodes stay silent.";
    [outside.to_owned()].into_iter().chain(failover).collect()
}

fn unseen_faults(story: &Story) -> Option<String> {
    let all = story.faults.len();
    let unseen = story.faults.values().filter(|fault| fault.canary != Canary::Took).count();
    if unseen == all && story.failovers().next().is_none() {
        let text =
            "no fault showed: no node went down or restarted, and the cluster stayed healthy";
        return Some(text.to_owned());
    }
    (0 < unseen).then(|| format!("{unseen} of {all} faults did not show in the cluster's status"))
}

#[cfg(test)]
mod tests {
    use super::super::traffic::{AckedWrite, Traffic};
    use super::*;
    use crate::events::{DrillEvent, FailoverEvent, FaultStage, RegionEvent, Sample};

    const SECOND_NS: u64 = 1_000_000_000;

    /// A drill of 100 s. These nodes are down from 10 s to 40 s, and a quorum is lost in `lost_s`.
    fn story(nodes: &[&str], lost_s: Range<u64>) -> Story {
        let mut story = Story::default();
        let fault = FaultEvent {
            id: 1,
            fault: "command".to_owned(),
            target: String::new(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            node_ids: Vec::new(),
            damaged: Vec::new(),
            stage: FaultStage::Healed,
            asked_ns: 10 * SECOND_NS,
            applied_ns: None,
            healed_ns: Some(40 * SECOND_NS),
            canary: if nodes.is_empty() { Canary::Overtaken } else { Canary::Took },
            detail: String::new(),
        };
        story.faults.insert(1, fault);
        for at_s in 0..100 {
            let quorum_lost = lost_s.contains(&at_s);
            let sample = Sample { answered: true, quorum_lost, ..Sample::default() };
            story.samples.push((at_s * SECOND_NS, sample));
        }
        story.load_end_ns = 100 * SECOND_NS;
        story
    }

    /// One write a second, except in `paused_s`. Also returns whether the bound on pauses was met.
    fn check(story: &Story, paused_s: Range<u64>, bound: Option<f64>) -> (DrillResult, bool) {
        let write = |at_s: u64| {
            let (start_ns, end_ns) = (at_s * SECOND_NS, at_s * SECOND_NS);
            AckedWrite { start_ns, end_ns, client: (0, 0), shard: 1, node: 1, resolved: false }
        };
        let mut traffic = Traffic::default();
        traffic.writes.extend((0..100_u64).filter(|at_s| !paused_s.contains(at_s)).map(write));
        let zones = [("n1", "a"), ("n2", "b"), ("n3", "b")];
        let zones = BTreeMap::from(zones.map(|(node, zone)| (node.to_owned(), zone.to_owned())));
        let (name, statistic, is_unreached) = (GAP.to_owned(), Statistic::Max, false);
        let given = bound.map(|bound| BudgetResult {
            name,
            statistic,
            bound,
            value: None,
            count: 0,
            is_unreached,
        });
        let mut budgets = Vec::from_iter(given);
        let result = judge(story, &Streams::of(story, &traffic), &zones, &mut budgets);
        assert_eq!(budgets.len(), 1);
        (result, budgets[0].is_met() == Some(true))
    }

    #[test]
    fn a_pause_is_bounded_unless_a_budget_or_a_failover_allows_it() {
        let mut story = story(&["n1"], 0..0);
        assert!(check(&story, 11..13, None).1);
        assert!(!check(&story, 11..43, None).1);
        assert!(check(&story, 11..43, Some(60_000.0)).1);
        let failover = FailoverEvent { done_ns: 40 * SECOND_NS, ..FailoverEvent::default() };
        story.regions.push((0, RegionEvent::Failover(failover)));
        let (result, is_met) = check(&story, 11..43, None);
        assert_eq!((result.pause_ms, is_met), (Some(33_000.0), true));
        assert!(!check(&story, 11..43, Some(20_000.0)).1);
        assert!(!check(&story, 80..100, None).1, "a failover allows only its own pause");
    }

    #[test]
    fn a_drill_without_writes_or_without_time_under_load_has_measured_no_pause() {
        for (story, paused_s) in [(story(&["n1"], 0..0), 0..100), (Story::default(), 0..0)] {
            let (result, is_met) = check(&story, paused_s, None);
            assert_eq!((result.pause_ms, is_met), (None, false));
        }
    }

    #[test]
    fn a_zone_that_takes_a_quorum_with_it_fails_and_any_other_lost_quorum_is_stated() {
        let lost = "the cluster reported shards without a quorum for 20.00 s";
        let named = [format!("the loss of zone b alone costs a quorum: {lost}")];
        let one_zone = story(&["n2", "n3"], 11..31);
        assert_eq!(check(&one_zone, 0..0, None).0.missed, named);
        assert_eq!(check(&one_zone, 0..0, Some(2_000.0)).0.missed, named);
        assert_eq!(check(&one_zone, 0..0, Some(30_000.0)).0.notes, named);
        let two_zones = check(&story(&["n1", "n2"], 11..31), 0..0, None).0;
        assert_eq!(two_zones.notes, [format!("during fault 1, {lost}")]);
        assert!(check(&story(&["n2"], 11..12), 0..0, None).0.missed.is_empty());
    }

    #[test]
    fn a_drill_is_inconclusive_unless_its_faults_showed_and_its_rounds_ran() {
        let open = |story: &Story| check(story, 0..0, None).0.open.concat();
        let (mut seen, mut unseen) = (story(&["n1"], 0..0), story(&[], 0..0));
        assert_eq!(open(&seen), "");
        assert!(open(&Story::default()).starts_with("no fault showed"));
        assert!(open(&unseen).starts_with("no fault showed"));
        unseen.faults.insert(2, seen.faults[&1].clone());
        assert!(open(&unseen).starts_with("1 of 2 faults"));
        unseen.drill = Some(DrillEvent { is_delay_only: true, ..DrillEvent::default() });
        assert_eq!(open(&unseen), "");
        seen.drill = Some(DrillEvent { rounds: Some(5), ..DrillEvent::default() });
        assert_eq!(open(&seen), "it ended early: 0 of 5 rounds ran");
    }
}
