//! Measures of recovery, and the budgets on them.

use std::collections::{BTreeMap, BTreeSet};

use super::collect::FinalState;
use super::gaps::{Streams, Window};
use super::names::{BUDGETS, Budget};
use super::spreading::{even_since, pace_percent, whole_since};
use super::timeline::Story;
use super::traffic::Traffic;
use crate::events::{Canary, FaultEvent, Sample};
use crate::report::{BudgetResult, FaultResult, RecoveryRow, Spread};
use crate::scenario::FaultKind;

/// How long before a fault a gap may begin.
const BEFORE_NS: u64 = 200_000_000;
/// How long before a fault its writes are what is usual.
const USUAL_NS: u64 = 8_000_000_000;
/// How long after the heal a fault is looked at, if nothing else comes.
pub(super) const AFTER_NS: u64 = 10_000_000_000;
/// Fewer nodes have no spare to rebuild on.
const REBUILD_NODES_MIN: u32 = 3;
/// The measures that every fault must have for their budget to count as measured.
const OF_EVERY_FAULT: [&str; 3] = ["write_gap_ms", "client_gap_ms", "shard_gap_ms"];

/// Measures every fault.
pub(super) fn faults(story: &Story, traffic: &Traffic, state: &FinalState) -> Vec<FaultResult> {
    let streams = Streams::of(story, traffic);
    let ids: BTreeMap<&str, u64> =
        state.nodes.iter().map(|node| (node.name.as_str(), node.node_id)).collect();
    let zones = zones(story);
    let measured = story.faults.values().map(|fault| {
        let window = window(fault, story, &streams);
        let last = fault.nodes.iter().filter_map(|name| ids.get(name.as_str()));
        // Writes before it carry the ids of then.
        let hit: BTreeSet<u64> = last.chain(&fault.node_ids).copied().collect();
        let gaps = streams.whole_gaps(window, next_fault_ns(fault, story), fault.asked_ns, &hit);
        let replication = replicated(fault, story);
        let rebuilt = rebuilt(fault, story);
        let spreads = rebuilt.is_some() || story.drill.is_some();
        let after = if spreads { samples_after(fault, story) } else { Vec::new() };
        let even_ns = even_since(&after, zones).or(after.last().map(|(at_ns, _)| *at_ns));
        let spread = even_ns.zip(fault.healed_ns).map(|(even_ns, healed_ns)| even_ns - healed_ns);
        let spreading = spread.zip(fault.healed_ns).and_then(|(took, healed_ns)| {
            traffic.times_in(healed_ns, healed_ns.saturating_add(took))
        });
        let before = spreading.and_then(|_| {
            traffic.times_in(fault.asked_ns.saturating_sub(USUAL_NS), fault.asked_ns)
        });
        let measures = [
            ("write_gap_ms", gaps.all),
            ("client_gap_ms", gaps.worst_client),
            ("shard_gap_ms", gaps.worst_shard),
            ("unaffected_shard_gap_ms", gaps.worst_unaffected_shard),
            ("leaders_ms", led_again(fault, story)),
            ("leaders_moved_ms", leaders_moved(fault, story)),
            ("replication_ms", replication),
            ("rebuilt_ms", rebuilt),
            ("spread_ms", spread),
        ];
        let [before, spreading] = [before, spreading].map(|times| times.map(|times| times.p99));
        let percent = spreading.zip(before.filter(|ms| 0.0 < *ms)).map(|(ms, of)| 100.0 * ms / of);
        let times = [
            ("before_p99_ms", before),
            ("spreading_p99_ms", spreading),
            ("spreading_p99_percent", percent),
            ("spreading_pace_percent", pace_percent(&after)),
        ];
        let measures = measures.map(|(name, ns)| (name, ns.map(|ns| ns as f64 / 1e6)));
        let measures = measures.into_iter().chain(times);
        let measures = measures.filter_map(|(name, ms)| Some((name.to_owned(), ms?)));
        FaultResult {
            id: fault.id,
            fault: fault.fault.clone(),
            target: fault.target.clone(),
            nodes: fault.nodes.clone(),
            asked_ns: fault.asked_ns,
            applied_ns: fault.applied_ns,
            healed_ns: fault.healed_ns,
            took: match fault.canary {
                Canary::Took => Some(true),
                Canary::DidNotTake | Canary::Overtaken => Some(false),
                Canary::None => None,
            },
            detail: fault.detail.clone(),
            acknowledged_writes: streams
                .under_way(fault.asked_ns, fault.healed_ns.unwrap_or(u64::MAX)),
            measures: measures.collect(),
        }
    });
    measured.collect()
}

/// How many zones ever led a shard.
pub(super) fn zones(story: &Story) -> usize {
    let led = story.samples.iter().flat_map(|(_, sample)| sample.leaders_per_zone.keys());
    led.collect::<BTreeSet<_>>().len()
}

/// From shortly before a fault until a while after its heal, the next fault after that, or the end. An
/// outage in which the run ends belongs to the last fault, however late it begins.
fn window(fault: &FaultEvent, story: &Story, streams: &Streams) -> Window {
    let next_ns = next_fault_ns(fault, story);
    let after_ns = if next_ns.is_none() && streams.ends_in_outage() { u64::MAX } else { AFTER_NS };
    let until_ns = fault.healed_ns.unwrap_or(u64::MAX).saturating_add(after_ns);
    let until_ns = until_ns.min(next_ns.unwrap_or(u64::MAX));
    let until_ns = until_ns.min(streams.end_ns().max(fault.asked_ns));
    Window { from_ns: fault.asked_ns.saturating_sub(BEFORE_NS), until_ns }
}

/// When the first fault came after a fault's heal.
fn next_fault_ns(fault: &FaultEvent, story: &Story) -> Option<u64> {
    story.next_fault_ns(fault.healed_ns?)
}

fn are_led(sample: &Sample) -> bool {
    sample.shards_without_leader == 0
}

fn are_replicated(sample: &Sample) -> bool {
    sample.replicas_missing == 0
}

fn lead_nothing(fault: &FaultEvent, sample: &Sample) -> bool {
    !fault.nodes.iter().any(|name| sample.leaders_per_node.contains_key(name))
}

/// From a fault until every shard had a leader again; as long as was looked, if that never came.
fn led_again(fault: &FaultEvent, story: &Story) -> Option<u64> {
    // A shard that is led by nobody for a moment while leaders spread again is not this fault's.
    let lost_ns_max = fault.healed_ns.unwrap_or(u64::MAX);
    let applied_ns = fault.applied_ns.unwrap_or(fault.asked_ns);
    story.time_until_again(applied_ns, lost_ns_max, u64::MAX, are_led)
}

/// From a `slow`, `lossy` or `starve` until its nodes led nothing for the rest of the fault; as long as was
/// looked, if that never came. `None` for other faults, and if the nodes had nothing to give up.
fn leaders_moved(fault: &FaultEvent, story: &Story) -> Option<u64> {
    let kinds = [FaultKind::Slow, FaultKind::Lossy, FaultKind::Starve];
    kinds.iter().find(|kind| kind.row().name == fault.fault)?;
    let (applied_ns, healed_ns) = (fault.applied_ns?, fault.healed_ns?);
    let answered = || story.samples.iter().filter(|(_, sample)| sample.answered);
    let before = answered().rfind(|(at_ns, _)| *at_ns < applied_ns);
    let during = answered().filter(|(at_ns, _)| (applied_ns..=healed_ns).contains(at_ns));
    before.into_iter().chain(during).find(|(_, sample)| !lead_nothing(fault, sample))?;
    story.time_until(applied_ns, healed_ns, |sample| lead_nothing(fault, sample))
}

/// From the heal of a fault until no replica was missing; as long as was looked, if that never came.
fn replicated(fault: &FaultEvent, story: &Story) -> Option<u64> {
    let healed_ns = fault.healed_ns?;
    // One that goes missing later, as a replica does for a moment when it moves, is not this fault's.
    let lost_ns_max = healed_ns.saturating_add(AFTER_NS);
    let until_ns = next_fault_ns(fault, story).unwrap_or(u64::MAX);
    story.time_until_again(healed_ns, lost_ns_max, until_ns, are_replicated)
}

/// How long replicas were missing that others then stood in for; `None` if none was missing, or if
/// some were for as long as the fault was on.
fn rebuilt(fault: &FaultEvent, story: &Story) -> Option<u64> {
    Some(whole_since(&samples_of_loss(fault, story))? - fault.applied_ns?)
}

/// The samples of a fault from the first that misses a replica. Those are left out that miss none only
/// because the fault's nodes are back: a heal is recorded when it is complete, so they may be.
fn samples_of_loss<'a>(fault: &FaultEvent, story: &'a Story) -> Vec<&'a (u64, Sample)> {
    let during = fault.applied_ns.unwrap_or(u64::MAX)..fault.healed_ns.unwrap_or(u64::MAX);
    let nodes = story.samples.iter().map(|(_, sample)| sample.nodes_up).max().unwrap_or_default();
    let others = nodes.saturating_sub(u32::try_from(fault.nodes.len()).unwrap_or(u32::MAX));
    let are_replaced = |sample: &Sample| match &sample.replica_node_ids {
        Some(ids) => !ids.is_empty() && !ids.iter().any(|id| fault.node_ids.contains(id)),
        // Drills and earlier releases only count the nodes. A wiped one is back at once, as a new node.
        None => {
            fault.fault == FaultKind::Wipe.row().name
                || (REBUILD_NODES_MIN..=others).contains(&sample.nodes_up)
        }
    };
    let samples = story.samples.iter().filter(|(at_ns, it)| during.contains(at_ns) && it.answered);
    let from_loss = samples.skip_while(|(_, sample)| are_replicated(sample));
    from_loss.filter(|(_, sample)| !are_replicated(sample) || are_replaced(sample)).collect()
}

/// The samples from a fault's heal until the next fault.
fn samples_after<'a>(fault: &FaultEvent, story: &'a Story) -> Vec<&'a (u64, Sample)> {
    let after =
        fault.healed_ns.unwrap_or(u64::MAX)..next_fault_ns(fault, story).unwrap_or(u64::MAX);
    story.samples.iter().filter(|(at_ns, _)| after.contains(at_ns)).collect()
}

/// Sums the faults up by kind and extent. `zones` has each node's zone.
pub(super) fn recovery(
    faults: &[FaultResult],
    zones: &BTreeMap<String, String>,
) -> Vec<RecoveryRow> {
    let mut kinds: BTreeMap<(&str, &str), Vec<&FaultResult>> = BTreeMap::new();
    for fault in faults {
        kinds.entry((&fault.fault, extent(&fault.nodes, zones))).or_default().push(fault);
    }
    let row = |((kind, extent), faults): ((&str, &str), Vec<&FaultResult>)| {
        let measure = |budget: &Budget| {
            let values = faults.iter().filter_map(|fault| measure_of(fault, budget.name));
            (budget.name.to_owned(), Spread::of(values.collect()))
        };
        let measures = BUDGETS.iter().filter(|budget| is_per_fault(budget)).map(measure);
        let (fault, extent) = (kind.to_owned(), extent.to_owned());
        RecoveryRow { fault, extent, count: faults.len(), measures: measures.collect() }
    };
    kinds.into_iter().map(row).collect()
}

/// How much of the cluster some nodes are, for people.
fn extent(nodes: &[String], zones: &BTreeMap<String, String>) -> &'static str {
    let hit: BTreeSet<_> = nodes.iter().map(|node| zones.get(node)).collect();
    let are_whole = zones.iter().all(|(node, it)| nodes.contains(node) == hit.contains(&Some(it)));
    match (nodes.len(), hit.len()) {
        (0, _) => "no node",
        (count, _) if count == zones.len() => "all nodes",
        (_, 1) if are_whole => "one zone",
        (1, _) => "one node",
        (_, 1) => "several nodes of one zone",
        (_, _) if are_whole => "several zones",
        (_, _) => "nodes of several zones",
    }
}

pub(super) fn measure_of(fault: &FaultResult, name: &str) -> Option<f64> {
    fault.measures.iter().find(|(measure, _)| measure == name).map(|(_, value)| *value)
}

/// Whether a measure has one value a fault; the others are of all operations, or of regions.
fn is_per_fault(budget: &Budget) -> bool {
    let of_regions = ["sync_lag_ms", "failover_ms", "switchover_pause_ms", "region_gap_ms"];
    !matches!(budget.name, "write_ms" | "read_ms" | "quiet_write_ms" | "flood_rate_loss_percent")
        && !of_regions.contains(&budget.name)
}

/// Holds the measures against the budgets that were asked for.
pub(super) fn budgets(
    asked: &BTreeMap<String, f64>,
    faults: &[FaultResult],
    writes_ms: Vec<f64>,
    reads_ms: Vec<f64>,
    of_regions: &BTreeMap<String, Spread>,
) -> Vec<BudgetResult> {
    let (writes, reads) = (Spread::of(writes_ms), Spread::of(reads_ms));
    let mut results = Vec::new();
    for (name, bound) in asked {
        let Some((budget, statistic)) = Budget::named(name) else { continue };
        let spread = match budget.name {
            "write_ms" => writes,
            "read_ms" => reads,
            name if !is_per_fault(budget) => of_regions.get(name).copied(),
            name => Spread::of(faults.iter().filter_map(|fault| measure_of(fault, name)).collect()),
        };
        let count = spread.map_or(0, |spread| spread.count);
        let is_whole = !OF_EVERY_FAULT.contains(&budget.name) || count == faults.len();
        let value = spread.map(|spread| spread.statistic(statistic));
        results.push(BudgetResult {
            name: budget.name.to_owned(),
            statistic,
            bound: *bound,
            value: value.filter(|value| is_whole || bound < value),
            count,
            is_unreached: false,
        });
    }
    results
}

/// A recovery that has a budget and never came: what was measured of it says only for how long it was
/// looked for, or nothing.
#[derive(Debug)]
pub(super) struct Unreached {
    pub(super) measure: &'static str,
    /// For people.
    pub(super) text: String,
}

pub(super) fn never_reached(
    asked: &BTreeMap<String, f64>,
    story: &Story,
    zones: usize,
) -> Vec<Unreached> {
    let mut never = Vec::new();
    for budget in BUDGETS {
        let named = asked.iter().filter_map(|(asked, ms)| Some((Budget::named(asked)?.0, *ms)));
        let bounds = named.filter(|(of, _)| *of == budget).map(|(_, ms)| ms);
        let Some(bound_ms) = bounds.reduce(f64::max) else { continue };
        never.extend(story.faults.values().filter_map(|fault| {
            let what = unreached(budget.name, bound_ms, fault, story, zones)?;
            let text = format!("fault {} ({} {}): {what}", fault.id, fault.fault, fault.target);
            Some(Unreached { measure: budget.name, text })
        }));
    }
    never
}

/// What a measure of one fault waited for in vain, if anything.
fn unreached(
    measure: &str,
    bound_ms: f64,
    fault: &FaultEvent,
    story: &Story,
    zones: usize,
) -> Option<String> {
    let applied_ns = fault.applied_ns?;
    let ms = |ns: u64| ns as f64 / 1e6;
    // The last sample may be older than the recovery that the run waited for in the end.
    let is_over = |looked_ns: u64| story.is_unrecovered() || bound_ms <= ms(looked_ns);
    let is_cut_short = |looked_ns: u64| next_fault_ns(fault, story).is_some() || is_over(looked_ns);
    let during = applied_ns..fault.healed_ns.unwrap_or(u64::MAX);
    // An early sample may not show the loss yet, so only the last one proves that nothing was missing.
    let last = story.samples.iter().rfind(|(at_ns, _)| during.contains(at_ns));
    let is_seen = last.is_some_and(|(_, sample)| sample.answered);
    match measure {
        "rebuilt_ms" if !is_seen && samples_of_loss(fault, story).is_empty() => {
            Some("no sample was answered that shows whether replicas were missing".to_owned())
        }
        "rebuilt_ms" => {
            let missing = samples_of_loss(fault, story).last()?.1.replicas_missing;
            let is_never = rebuilt(fault, story).is_none();
            is_never.then(|| format!("{missing} replicas were never rebuilt while it was on"))
        }
        "leaders_ms" => {
            let took = led_again(fault, story)?;
            let is_never = is_over(took) && !story.shows(applied_ns + took, are_led);
            is_never.then(|| format!("not every shard had a leader within {:.0} ms", ms(took)))
        }
        "leaders_moved_ms" => {
            let took = leaders_moved(fault, story)?;
            let is_never = !story.shows(applied_ns + took, |sample| lead_nothing(fault, sample));
            is_never.then(|| {
                format!("its nodes had not given up their leaders after {:.0} ms", ms(took))
            })
        }
        "replication_ms" => {
            let took = replicated(fault, story)?;
            let is_there = story.shows(fault.healed_ns? + took, are_replicated);
            let is_never = is_cut_short(took) && !is_there;
            is_never.then(|| format!("not all replicas were back within {:.0} ms", ms(took)))
        }
        "spread_ms" => {
            let mut samples = samples_after(fault, story);
            let looked = samples.last()?.0 - fault.healed_ns?;
            samples.retain(|(_, sample)| sample.answered);
            // A drill's own verdict says whether its leaders have spread.
            let is_due = story.drill.is_none() || is_cut_short(looked);
            let is_never = is_due && even_since(&samples, zones).is_none();
            is_never.then(|| format!("leaderships were not spread again for {:.0} ms", ms(looked)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::collect::FinalNode;
    use super::super::traffic::AckedWrite;
    use super::*;
    use crate::events::{Event, EventKind, FaultStage};

    const SECOND_NS: u64 = 1_000_000_000;

    fn sample(at_s: u64, missing: u32, led: [u32; 3]) -> Event {
        let zones = ["a", "b", "c"].map(str::to_owned);
        let sample = Sample {
            replicas_missing: missing,
            replica_node_ids: Some(vec![2, 3, 4]),
            leaders_per_zone: zones.into_iter().zip(led).filter(|(_, led)| 0 < *led).collect(),
            answered: true,
            ..Sample::default()
        };
        Event { t_ns: at_s * SECOND_NS, kind: EventKind::Sample(sample) }
    }

    fn fault() -> Event {
        let fault = FaultEvent {
            id: 1,
            fault: "kill".to_owned(),
            target: "zone=c".to_owned(),
            nodes: vec!["c1".to_owned()],
            node_ids: vec![1],
            damaged: Vec::new(),
            stage: FaultStage::Healed,
            asked_ns: SECOND_NS,
            applied_ns: Some(SECOND_NS),
            healed_ns: Some(6 * SECOND_NS),
            canary: Canary::Took,
            detail: String::new(),
        };
        Event { t_ns: SECOND_NS, kind: EventKind::Fault(fault) }
    }

    #[test]
    fn leaders_have_moved_once_a_slow_node_leads_nothing_until_the_heal() {
        let moved_ms = |kind: &str, leaders: [&str; 4]| {
            let mut events = vec![fault()];
            events.extend((2..).zip(leaders).map(|(at_s, leader)| {
                let leaders_per_node = BTreeMap::from([(leader.to_owned(), 1)]);
                let sample = Sample { leaders_per_node, answered: true, ..Sample::default() };
                Event { t_ns: at_s * SECOND_NS, kind: EventKind::Sample(sample) }
            }));
            let mut story = Story::of(&events);
            story.faults.values_mut().for_each(|fault| fault.fault = kind.to_owned());
            let found = faults(&story, &Traffic::default(), &FinalState::default());
            measure_of(&found[0], "leaders_moved_ms")
        };
        assert_eq!(moved_ms("slow", ["c1", "a1", "a1", "a1"]), Some(2_000.0));
        assert_eq!(moved_ms("lossy", ["a1", "c1", "a1", "a1"]), Some(3_000.0));
        assert_eq!(moved_ms("slow", ["c1"; 4]), Some(4_000.0));
        assert_eq!(moved_ms("starve", ["c1", "a1", "a1", "c1"]), Some(4_000.0));
        assert_eq!(moved_ms("kill", ["a1"; 4]), None);
    }

    #[track_caller]
    fn check(samples: [(u32, [u32; 3]); 8], rebuilt_ms: Option<f64>, spread_ms: Option<f64>) {
        let mut events = vec![fault()];
        let each = (2..).zip(samples);
        events.extend(each.map(|(at_s, (missing, led))| sample(at_s, missing, led)));
        let story = Story::of(&events);
        let found = faults(&story, &Traffic::default(), &FinalState::default());
        assert_eq!(measure_of(&found[0], "rebuilt_ms"), rebuilt_ms);
        assert_eq!(measure_of(&found[0], "spread_ms"), spread_ms);
        let asked = BTreeMap::from([("rebuilt_ms_max".to_owned(), 1.0)]);
        let never = never_reached(&asked, &story, 3);
        assert_eq!(never.is_empty(), rebuilt_ms.is_some(), "{never:?}");
    }

    #[test]
    fn a_fault_without_an_answered_sample_has_no_rebuild() {
        let samples = [2, 4, 7].map(|at_s| sample(at_s, 0, [8, 8, 8]));
        let mut story = Story::of(&Vec::from_iter([fault()].into_iter().chain(samples)));
        let asked = BTreeMap::from([("rebuilt_ms_max".to_owned(), 20_000.0)]);
        assert!(never_reached(&asked, &story, 3).is_empty());
        for unanswered in [1, 0] {
            story.samples[unanswered].1.answered = false;
            assert!(never_reached(&asked, &story, 3)[0].text.contains("no sample was answered"));
        }
    }

    #[test]
    fn a_replica_that_moves_after_the_rebuild_does_not_undo_it() {
        let check = |missing: &[u32], rebuilt_s: Option<u64>| {
            let samples = (2..).zip(missing).map(|(at_s, count)| sample(at_s, *count, [8, 8, 0]));
            let mut story = Story::of(&Vec::from_iter([fault()].into_iter().chain(samples)));
            story.faults.values_mut().for_each(|fault| fault.healed_ns = Some(30 * SECOND_NS));
            let took_ns = rebuilt(story.faults.values().next().unwrap(), &story);
            assert_eq!(took_ns, rebuilt_s.map(|seconds| seconds * SECOND_NS), "{missing:?}");
            let asked = BTreeMap::from([("rebuilt_ms_max".to_owned(), 20_000.0)]);
            assert_eq!(never_reached(&asked, &story, 3).is_empty(), took_ns.is_some());
        };
        check(&[32, 11, 0, 0, 0, 1, 0], Some(3));
        check(&[32, 11, 0, 0, 0, 1], Some(3));
        check(&[0, 0, 0, 32, 0], Some(5));
        check(&[32, 0, 11, 0], Some(4));
        check(&[32, 0, 0, 0, 1, 1, 1, 0], Some(8));
        check(&[32, 0, 0, 0, 1, 1, 1], None);
        check(&[32, 0, 0, 0, 32], None);
    }

    #[test]
    fn a_run_that_ends_before_its_leaders_have_spread_misses_that_budget() {
        let story = Story::of(&[fault(), sample(7, 0, [15, 15, 0]), sample(26, 0, [15, 15, 0])]);
        let asked = BTreeMap::from([("spread_ms_max".to_owned(), 25_000.0)]);
        assert_eq!(never_reached(&asked, &story, 3).len(), 1);
    }

    #[test]
    fn a_fault_hits_the_writes_that_are_under_way_while_it_is_on() {
        let check = |start_ns: u64, end_ns: u64, count: u64| {
            let mut traffic = Traffic::default();
            traffic.writes.push(AckedWrite {
                start_ns,
                end_ns,
                client: (0, 0),
                shard: 1,
                node: 1,
                resolved: false,
            });
            let found = faults(&Story::of(&[fault()]), &traffic, &FinalState::default());
            assert_eq!(found[0].acknowledged_writes, count, "{start_ns} {end_ns}");
        };
        // It is on from the first second to the sixth.
        check(0, SECOND_NS - 1, 0);
        check(0, SECOND_NS, 1);
        check(0, 9 * SECOND_NS, 1);
        check(6 * SECOND_NS, 9 * SECOND_NS, 1);
        check(6 * SECOND_NS + 1, 9 * SECOND_NS, 0);
    }

    #[test]
    fn a_node_that_was_wiped_since_led_under_another_id() {
        let write = |start_s: u64, end_s: u64| AckedWrite {
            start_ns: start_s * SECOND_NS,
            end_ns: end_s * SECOND_NS,
            client: (0, 0),
            shard: 1,
            node: 1,
            resolved: false,
        };
        // One before the fault, and one that waits while it is on.
        let mut traffic = Traffic::default();
        traffic.writes.extend([write(0, 1), write(2, 4)]);
        let name = "c1".to_owned();
        let node = FinalNode { node_id: 4, name, region: String::new(), zone: String::new() };
        let state = FinalState { nodes: vec![node], ..FinalState::default() };
        let found = faults(&Story::of(&[fault()]), &traffic, &state);
        assert_eq!(measure_of(&found[0], "shard_gap_ms"), Some(2_000.0));
        assert_eq!(measure_of(&found[0], "unaffected_shard_gap_ms"), None);
    }

    #[test]
    fn leaders_that_change_again_later_are_not_waited_for() {
        let without = |at_s: u64, count: u32| {
            let Event { t_ns, kind: EventKind::Sample(sample) } = sample(at_s, 0, [8, 8, 8]) else {
                panic!("no sample")
            };
            let sample = Sample { shards_without_leader: count, ..sample };
            Event { t_ns, kind: EventKind::Sample(sample) }
        };
        let check = |counts: [u32; 5], leaders_ms: f64| {
            let mut events = vec![fault()];
            events.extend((1..).zip(counts).map(|(at_s, count)| without(at_s, count)));
            let mut traffic = Traffic::default();
            let ns = 30 * SECOND_NS;
            let (client, shard, node, resolved) = ((0, 0), 1, 1, false);
            traffic.writes.push(AckedWrite {
                start_ns: ns,
                end_ns: ns,
                client,
                shard,
                node,
                resolved,
            });
            let found = faults(&Story::of(&events), &traffic, &FinalState::default());
            assert_eq!(measure_of(&found[0], "leaders_ms"), Some(leaders_ms), "{counts:?}");
        };
        check([0, 9, 0, 0, 0], 2_000.0);
        check([0, 9, 2, 0, 1], 3_000.0);
        check([0, 0, 0, 0, 0], 0.0);
        check([0, 9, 9, 9, 9], 4_000.0);
        let spreads = [fault(), without(1, 0), without(7, 1), without(8, 0)];
        let found = faults(&Story::of(&spreads), &Traffic::default(), &FinalState::default());
        assert_eq!(measure_of(&found[0], "leaders_ms"), Some(0.0));
    }

    #[test]
    fn replicas_that_a_fault_has_cost_are_waited_for_as_long_as_it_takes() {
        let asked = BTreeMap::from([("replication_ms_max".to_owned(), 14_000.0)]);
        // The fault is healed at 6 s.
        let check = |missing: &[(u64, u32)], replication_ms: f64, is_reached: bool| {
            let samples = missing.iter().map(|(at_s, missing)| sample(*at_s, *missing, [8, 8, 8]));
            let events: Vec<Event> = [fault()].into_iter().chain(samples).collect();
            let story = Story::of(&events);
            let found = faults(&story, &Traffic::default(), &FinalState::default());
            assert_eq!(measure_of(&found[0], "replication_ms"), Some(replication_ms));
            let never = never_reached(&asked, &story, 3);
            assert_eq!(never.is_empty(), is_reached, "{never:?}");
        };
        check(&[(7, 2), (20, 1), (21, 0)], 15_000.0, true);
        check(&[(7, 2), (20, 1)], 14_000.0, false);
        // One that moves later is missing for a moment.
        check(&[(7, 0), (20, 1), (21, 0)], 1_000.0, true);
        check(&[(7, 2), (9, 0), (20, 1)], 3_000.0, true);
    }

    #[test]
    fn writes_while_leaders_spread_are_held_against_those_before_the_fault() {
        let whole = [(0, [12, 12, 0]), (8, [12, 12, 0]), (0, [12, 12, 0])];
        let mut events = vec![fault()];
        let back = [(0, [12, 11, 1]), (0, [8, 8, 8]), (0, [8, 8, 8])];
        events.extend(
            (3..)
                .zip(whole.into_iter().chain(back))
                .map(|(at_s, (missing, led))| sample(at_s, missing, led)),
        );
        let write = |start_ms: u64, took_ms: u64| AckedWrite {
            start_ns: start_ms * 1_000_000,
            end_ns: (start_ms + took_ms) * 1_000_000,
            client: (0, 0),
            shard: 1,
            node: 1,
            resolved: false,
        };
        // The fault comes at 1 s and is healed at 6 s; all lead their share from 7 s on.
        let writes =
            [(100, 3), (500, 2), (999, 50), (3_000, 700), (6_000, 9), (6_500, 8), (6_990, 90)];
        let mut traffic = Traffic::default();
        traffic.writes.extend(writes.map(|(start, took)| write(start, took)));
        let found = faults(&Story::of(&events), &traffic, &FinalState::default());
        assert_eq!(measure_of(&found[0], "spread_ms"), Some(1_000.0));
        assert_eq!(measure_of(&found[0], "before_p99_ms"), Some(3.0));
        assert_eq!(measure_of(&found[0], "spreading_p99_ms"), Some(9.0));
        assert_eq!(measure_of(&found[0], "spreading_p99_percent"), Some(300.0));
    }

    #[test]
    fn a_drill_says_itself_when_leaders_are_spread() {
        let mut story = Story::of(&[fault(), sample(7, 0, [12, 12, 0]), sample(8, 0, [12, 9, 3])]);
        story.drill = Some(crate::events::DrillEvent::default());
        story.samples[1].1.leaders_spread = Some(true);
        let found = faults(&story, &Traffic::default(), &FinalState::default());
        assert_eq!(measure_of(&found[0], "spread_ms"), Some(2_000.0));
        let asked = BTreeMap::from([("spread_ms_max".to_owned(), 2_000.0)]);
        assert!(never_reached(&asked, &story, 3).is_empty());
    }

    #[test]
    fn zones_are_even_within_a_tenth_or_as_nearly_as_shards_allow() {
        let are_even = |led| {
            let EventKind::Sample(sample) = sample(0, 0, led).kind else { unreachable!() };
            even_since(&[&(0, sample)], 3).is_some()
        };
        assert!([[8, 8, 8], [2, 1, 1], [9, 10, 11]].into_iter().all(are_even));
        assert!(![[7, 8, 9], [3, 1, 1], [12, 12, 0]].into_iter().any(are_even));
    }

    #[test]
    fn what_the_rest_stood_in_for_is_rebuilt_and_what_came_back_is_spread_to() {
        let lost = (8, [12, 12, 0]);
        let whole = (0, [12, 12, 0]);
        let back = [(0, [12, 11, 1]), (0, [10, 7, 7]), (0, [8, 8, 8]), (0, [8, 8, 8])];
        check(
            [lost, lost, whole, whole, back[0], back[1], back[2], back[3]],
            Some(3_000.0),
            Some(2_000.0),
        );
        let asked = BTreeMap::from([("spread_ms_max".to_owned(), 1.0)]);
        let never = |led: [[u32; 3]; 2]| {
            let events = [fault(), sample(7, 0, led[0]), sample(8, 0, led[1])];
            never_reached(&asked, &Story::of(&events), 3).len()
        };
        assert_eq!(never([[12, 11, 1], [8, 8, 8]]), 0);
        assert_eq!(never([[8, 8, 8], [12, 11, 1]]), 1);
        // Who waits for the lost node to come back has rebuilt nothing.
        check([lost, lost, lost, lost, back[0], back[1], back[2], back[3]], None, None);
    }
}
