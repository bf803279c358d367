//! What a run's events say of regions: each failover's loss window, fences, canaries, and figures.
//!
//! Not here: holding operations against a window (`checker::failover`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anchorhold_cluster::Topology;
use anchorhold_model::{Key, KeyRange};
use anchorhold_proto::text::uuid_number;
use anyhow::Context as _;

use super::Invariant;
use super::gaps::{Streams, Window};
use super::timeline::Story;
use super::traffic::Traffic;
use crate::checker::Findings;
use crate::checker::failover::{Failovers, FencedNode, Loss, LossWindow};
use crate::events::{FailoverEvent, FaultEvent, FenceCheck, RegionEvent, SwitchoverEvent};
use crate::history::Header;
use crate::report::{FailoverResult, PhaseSpan, RegionReport, Second, Spread, SwitchoverResult};
use crate::run_directory::{RunDescription, RunDirectory};

/// How long before a region's death a gap may begin.
const BEFORE_NS: u64 = 200_000_000;
/// How long after a switchover a pause still counts as its own.
const AFTER_SWITCHOVER_NS: u64 = 500_000_000;

impl Story {
    pub(super) fn failovers(&self) -> impl Iterator<Item = &FailoverEvent> {
        self.regions.iter().filter_map(|(_, event)| {
            if let RegionEvent::Failover(failover) = event { Some(failover) } else { None }
        })
    }

    fn switchovers(&self) -> impl Iterator<Item = &SwitchoverEvent> {
        self.regions.iter().filter_map(|(_, event)| {
            if let RegionEvent::Switchover(switchover) = event { Some(switchover) } else { None }
        })
    }

    fn fence_checks(&self) -> impl Iterator<Item = &FenceCheck> {
        self.regions.iter().filter_map(|(_, event)| {
            if let RegionEvent::FenceChecked(check) = event { Some(check) } else { None }
        })
    }

    /// When an event first happened.
    fn time_of(&self, wanted: &RegionEvent) -> Option<u64> {
        self.regions.iter().find(|(_, event)| event == wanted).map(|(t_ns, _)| *t_ns)
    }

    /// The faults that were on at some moment of a span.
    fn faults_in(&self, from_ns: u64, until_ns: u64) -> impl Iterator<Item = &FaultEvent> {
        self.faults.values().filter(move |fault| {
            fault.asked_ns <= until_ns && fault.healed_ns.is_none_or(|ns| from_ns <= ns)
        })
    }

    /// From when on a removed node must be silent: it has said that it is fenced, or it was down
    /// during the failover and no other fault was on until it had started again.
    fn fenced_since(&self, failover: &FailoverEvent, node_id: u64) -> Option<u64> {
        let checks = self.fence_checks().filter(|check| check.node_id == node_id);
        let said_ns = checks.filter_map(|check| check.fenced_ns).min();
        let done_ns = failover.done_ns;
        let was_down = self.faults_in(done_ns, done_ns).any(|fault| {
            is_death(fault)
                && fault.node_ids.contains(&node_id)
                && fault.applied_ns.is_some_and(|applied_ns| applied_ns <= done_ns)
                && self.faults_in(done_ns, fault.healed_ns.unwrap_or(u64::MAX)).count() == 1
        });
        if was_down { Some(done_ns) } else { said_ns }
    }
}

fn is_death(fault: &FaultEvent) -> bool {
    matches!(fault.fault.as_str(), "kill" | "power_loss")
}

/// The checker of one workload's account.
///
/// # Errors
/// If a salvage export cannot be read.
pub(super) fn checker(
    story: &Story,
    directory: &RunDirectory,
    header: &Header,
) -> anyhow::Result<Failovers> {
    let (mut windows, mut fenced) = (Vec::new(), Vec::new());
    for failover in story.failovers() {
        let epoch = failover.epoch;
        let stopped_ns = story.time_of(&RegionEvent::OldNodesStopped { epoch }).unwrap_or(u64::MAX);
        let mut silent_ns = failover.done_ns;
        for node_id in failover.removed_node_ids.iter().copied() {
            let since_ns = story.fenced_since(failover, node_id).unwrap_or(stopped_ns);
            silent_ns = silent_ns.max(since_ns);
            fenced.push(FencedNode { node_id, since_ns, salvage_ns: stopped_ns });
        }
        let promise = failover.accounts.iter().find(|promise| promise.account == header.account);
        let Some(promise) = promise else { continue };
        let salvaged = story.time_of(&RegionEvent::Salvaged { epoch });
        let salvaged = salvaged.map(|_| exported_ids(&directory.salvage_file(&header.name, epoch)));
        windows.push(LossWindow {
            epoch,
            last_sync_ns: promise.last_sync_ns,
            silent_ns,
            removed_node_ids: failover.removed_node_ids.iter().copied().collect(),
            salvaged: salvaged.transpose()?,
        });
    }
    let mut checker = Failovers::new(windows, fenced);
    for (_, event) in &story.regions {
        let RegionEvent::RecoveryPlanned { epoch, ranges } = event else { continue };
        let key = |bytes| Key(u128::from_be_bytes(bytes));
        let ranges = ranges.iter().map(|one| {
            (KeyRange { start: key(one.start), end: one.end.map(key) }, one.promise.last_sync_ns)
        });
        checker.limit_to(*epoch, ranges.collect());
    }
    Ok(checker)
}

fn exported_ids(path: &Path) -> anyhow::Result<BTreeSet<u128>> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let id = |line: &str| {
        let anchor: serde_json::Value = serde_json::from_str(line).ok()?;
        uuid_number(anchor.get("id")?.as_str()?)
    };
    let ids: Option<BTreeSet<u128>> = text.lines().map(id).collect();
    ids.with_context(|| format!("{} has a line that is no anchor", path.display()))
}

/// Judges what the harness saw by itself: failovers, fenced nodes and canaries.
pub(super) fn judge(story: &Story, findings: &mut Findings) {
    for FailoverEvent { epoch, region, writable_ns, .. } in story.failovers() {
        findings.check(Invariant::FailoverCompletes, 1);
        if writable_ns.is_none() {
            let text = || format!("after failover {epoch} of {region}, some shards take no writes");
            findings.violate(Invariant::FailoverCompletes, text, Vec::new);
        }
    }
    for FenceCheck { node, fenced_ns, answered, .. } in story.fence_checks() {
        findings.check(Invariant::FencedNodesSilent, 1);
        let unfenced = fenced_ns.is_none().then(|| "does not report that it is fenced".to_owned());
        for what in unfenced.into_iter().chain(answered.iter().map(|it| format!("answered {it}"))) {
            let text = || format!("node {node}, which a failover removed, {what}");
            findings.violate(Invariant::FencedNodesSilent, text, Vec::new);
        }
    }
    for (_, event) in &story.regions {
        let RegionEvent::AliasesChecked(check) = event else { continue };
        findings.check(Invariant::AliasesRepaired, check.aliases);
        for fault in &check.faults {
            findings.violate(Invariant::AliasesRepaired, || fault.clone(), Vec::new);
        }
    }
    for (_, event) in &story.regions {
        let RegionEvent::UpsertsChecked(check) = event else { continue };
        findings.check(Invariant::UpsertsLinearizable, check.calls);
        for fault in &check.faults {
            findings.violate(Invariant::UpsertsLinearizable, || fault.clone(), Vec::new);
        }
        if 0 < check.undecided {
            let text = || format!("the search gave up on {} aliases", check.undecided);
            findings.leave_open(Invariant::UpsertsLinearizable, text);
        }
    }
    for (_, event) in &story.regions {
        let RegionEvent::Canary(search) = event else { continue };
        findings.check(Invariant::PinnedStaysHome, search.searched);
        for leak in &search.leaks {
            let text =
                || format!("an anchor that is pinned to {} has left it: {leak}", search.region);
            findings.violate(Invariant::PinnedStaysHome, text, Vec::new);
        }
        for field in &search.missing_at_home {
            let text = || format!("the canary's {field} is not found in {} either", search.region);
            findings.leave_open(Invariant::PinnedStaysHome, text);
        }
    }
}

/// Judges the snapshots in switchovers. Only a scenario that asks for it knows that no replica moves
/// for another reason.
pub(super) fn judge_snapshots(story: &Story, findings: &mut Findings) {
    for switchover in story.switchovers().filter(|one| is_undisturbed(story, one)) {
        findings.check(Invariant::SwitchoverCopiesNothing, 1);
        let SwitchoverEvent { region, to, snapshots, .. } = switchover;
        if 0 < *snapshots {
            let text = || format!("the switchover of {region} to {to} sent {snapshots} snapshots");
            findings.violate(Invariant::SwitchoverCopiesNothing, text, Vec::new);
        }
    }
}

fn is_undisturbed(story: &Story, switchover: &SwitchoverEvent) -> bool {
    story.faults_in(switchover.asked_ns, switchover.done_ns).next().is_none()
}

/// Each node's zone and region, with the nodes of a region next to each other.
fn localities(description: &RunDescription) -> Option<Vec<(String, String)>> {
    if description.driver == crate::drill::DRIVER {
        // A drill has no topology, and names a zone `region/zone`.
        let zones: BTreeSet<&String> = description.zones.values().collect();
        let locality = |zone: &String| Some((zone.clone(), zone.split_once('/')?.0.to_owned()));
        return zones.into_iter().map(locality).collect();
    }
    let nodes = Topology::parse("", &description.topology_text).ok()?.nodes();
    Some(nodes.into_iter().map(|node| (node.zone, node.region)).collect())
}

/// The report's part on regions, without the leaders; `None` for one region without a recovery.
pub(super) fn report(
    description: &RunDescription,
    story: &Story,
    traffic: &Traffic,
    losses: &[(u32, Loss)],
) -> Option<RegionReport> {
    let zones = localities(description)?;
    let mut regions: Vec<String> = zones.iter().map(|(_, region)| region.clone()).collect();
    regions.dedup();
    if regions.len() < 2 && story.failovers().next().is_none() {
        return None;
    }
    let streams = Streams::of(story, traffic);
    let pause_ms = |from_ns, until_ns| {
        let (window, next_ns) = (Window { from_ns, until_ns }, story.next_fault_ns(until_ns));
        let gaps = streams.whole_gaps(window, next_ns, from_ns, &BTreeSet::new());
        gaps.worst_shard.map(milliseconds)
    };
    let switchovers = story.switchovers().map(|one| {
        let (from_ns, until_ns) = (one.asked_ns, one.done_ns + AFTER_SWITCHOVER_NS);
        let errors = traffic.errors.iter();
        SwitchoverResult {
            region: one.region.clone(),
            to: one.to.clone(),
            asked_ns: one.asked_ns,
            took_ms: milliseconds(one.done_ns - one.asked_ns),
            is_undisturbed: is_undisturbed(story, one),
            pause_ms: pause_ms(from_ns, until_ns),
            errors: errors.filter(|ns| ns.start <= until_ns && from_ns <= ns.end).count() as u64,
            snapshots: one.snapshots,
        }
    });
    let switchovers: Vec<SwitchoverResult> = switchovers.collect();
    let failovers: Vec<FailoverResult> =
        story.failovers().map(|one| failover(story, one, losses)).collect();
    let spanned_ns = story.time_of(&RegionEvent::Spanned).unwrap_or(u64::MAX);
    let deaths = story.faults.values().filter(|fault| {
        spanned_ns < fault.asked_ns && is_death(fault) && fault.target.starts_with("region=")
    });
    let gaps = deaths.map(|fault| {
        pause_ms(fault.asked_ns.saturating_sub(BEFORE_NS), fault.healed_ns.unwrap_or(u64::MAX))
    });
    let calm = switchovers.iter().filter(|one| one.is_undisturbed);
    let uninterrupted = failovers.iter().filter(|one| one.killed.is_none());
    // A figure that lacks one of its values is not measured.
    let figures: [(&str, Option<Vec<f64>>); 4] = [
        ("sync_lag_ms", Some(steady_lags_ms(story))),
        ("failover_ms", uninterrupted.map(|one| one.writable_ms).collect()),
        ("switchover_pause_ms", calm.map(|one| one.pause_ms).collect()),
        ("region_gap_ms", gaps.collect()),
    ];
    let measured =
        |(name, values): (&str, Option<_>)| Some((name.to_owned(), Spread::of(values?)?));
    Some(RegionReport {
        regions,
        zones: zones.into_iter().collect(),
        leaders: Vec::new(),
        failovers,
        switchovers,
        figures: figures.into_iter().filter_map(measured).collect(),
    })
}

/// Adds the leaders of each region at the end of each phase.
pub(super) fn add_leaders(report: &mut RegionReport, phases: &[PhaseSpan], timeline: &[Second]) {
    let at_end = |phase: &PhaseSpan| {
        let second = timeline.get(usize::try_from(phase.end_ns / 1_000_000_000).ok()?)?;
        let led = report.regions.iter().map(|region| report.leaders_in(region, second));
        Some((phase.name.clone(), led.collect()))
    };
    report.leaders = phases.iter().filter_map(at_end).collect();
}

fn failover(story: &Story, event: &FailoverEvent, losses: &[(u32, Loss)]) -> FailoverResult {
    let losses = || losses.iter().filter(|(epoch, _)| *epoch == event.epoch).map(|(_, loss)| loss);
    let last_ack_ns = losses().filter_map(|loss| loss.last_ack_ns).max();
    let until_last_ack = |from_ns: Option<u64>| {
        last_ack_ns.zip(from_ns).map_or(0.0, |(last, from)| milliseconds(last.saturating_sub(from)))
    };
    let last_sync = event.accounts.iter().min_by_key(|promise| promise.last_sync_ns);
    let is_salvaged = story.time_of(&RegionEvent::Salvaged { epoch: event.epoch }).is_some();
    FailoverResult {
        epoch: event.epoch,
        region: event.region.clone(),
        served_by: event.served_by.clone(),
        asked_ns: event.asked_ns,
        shards: event.shards,
        attempts: event.attempts,
        killed: event.killed.clone(),
        writable_ms: event.writable_ns.map(|ns| milliseconds(ns - event.asked_ns)),
        last_sync_unix_ms: last_sync.map(|promise| promise.last_sync_unix_ms),
        promised_writes: losses().map(|loss| loss.at_risk).sum(),
        promised_ms: until_last_ack(last_sync.map(|promise| promise.last_sync_ns)),
        lost_writes: losses().map(|loss| loss.lost).sum(),
        lost_ms: until_last_ack(losses().filter_map(|loss| loss.first_lost_ns).min()),
        salvaged: is_salvaged.then(|| losses().map(|loss| loss.salvaged).sum()),
    }
}

/// The lags that were sampled after the copies were in sync, until the next fault began.
fn steady_lags_ms(story: &Story) -> Vec<f64> {
    let (mut in_sync_ns, mut lags) = (None, Vec::new());
    for (t_ns, event) in &story.regions {
        if *event == RegionEvent::InSync {
            in_sync_ns = Some(*t_ns);
        } else if let RegionEvent::SyncLag { lag_ms } = event
            && in_sync_ns.is_some_and(|since_ns| story.faults_in(since_ns, *t_ns).next().is_none())
        {
            lags.push(*lag_ms as f64);
        }
    }
    lags
}

fn milliseconds(ns: u64) -> f64 {
    ns as f64 / 1e6
}

/// The figures by name, for budgets.
pub(super) fn figures(report: Option<&RegionReport>) -> BTreeMap<String, Spread> {
    report.iter().flat_map(|report| report.figures.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Canary, CanarySearch, Event, EventKind, FaultStage};

    fn fault(id: u32, kind: &str, asked_ns: u64, healed_ns: u64) -> Event {
        let fault = FaultEvent {
            id,
            fault: kind.to_owned(),
            target: "region=north".to_owned(),
            nodes: vec!["a1".to_owned()],
            node_ids: vec![1],
            damaged: Vec::new(),
            stage: FaultStage::Healed,
            asked_ns,
            applied_ns: Some(asked_ns),
            healed_ns: Some(healed_ns),
            canary: Canary::Took,
            detail: String::new(),
        };
        Event { t_ns: healed_ns, kind: EventKind::Fault(fault) }
    }

    fn at(t_ns: u64, event: RegionEvent) -> Event {
        Event { t_ns, kind: EventKind::Region(event) }
    }

    fn checked(fenced_ns: Option<u64>, answered: &[&str]) -> Event {
        let answered = answered.iter().map(|call| (*call).to_owned()).collect();
        let check = FenceCheck { epoch: 2, node: "a1".to_owned(), node_id: 1, fenced_ns, answered };
        at(95, RegionEvent::FenceChecked(check))
    }

    fn judged(events: &[Event]) -> Findings {
        let mut findings = Findings::default();
        judge(&Story::of(events), &mut findings);
        judge_snapshots(&Story::of(events), &mut findings);
        findings
    }

    #[test]
    fn a_node_that_returns_within_reach_of_the_pair_must_be_silent_from_its_start() {
        let failover = FailoverEvent { done_ns: 50, ..FailoverEvent::default() };
        let since = |events: &[Event]| Story::of(events).fenced_since(&failover, 1);
        let (kill, cut) = (fault(1, "kill", 10, 60), fault(2, "halves", 5, 80));
        assert_eq!(since(&[kill.clone(), checked(Some(90), &[])]), Some(50));
        assert_eq!(since(&[kill.clone(), cut.clone(), checked(Some(90), &[])]), Some(90));
        assert_eq!(since(&[kill, cut]), None);
    }

    #[test]
    fn a_failover_after_which_a_shard_takes_no_writes_is_caught() {
        let broken = |writable_ns| {
            let failover = FailoverEvent { writable_ns, ..FailoverEvent::default() };
            judged(&[at(9, RegionEvent::Failover(failover))]).count(Invariant::FailoverCompletes)
        };
        assert_eq!([Some(9), None].map(broken), [0, 1]);
    }

    #[test]
    fn a_removed_node_that_is_not_fenced_or_answers_is_caught() {
        let broken = |event| judged(&[event]).count(Invariant::FencedNodesSilent);
        assert_eq!(broken(checked(Some(90), &[])), 0);
        assert_eq!(broken(checked(None, &[])), 1);
        assert_eq!(broken(checked(Some(90), &["a write"])), 1);
    }

    #[test]
    fn a_canary_abroad_is_caught_and_one_that_is_nowhere_is_no_pass() {
        let judged = |search| judged(&[at(1, RegionEvent::Canary(search))]);
        let clean = CanarySearch { searched: 9, ..CanarySearch::default() };
        assert!(judged(clean.clone()).is_clean());
        let leaked =
            CanarySearch { leaks: vec!["the tag is in a1.log".to_owned()], ..clean.clone() };
        assert_eq!(judged(leaked).count(Invariant::PinnedStaysHome), 1);
        let nowhere = CanarySearch { missing_at_home: vec!["tag".to_owned()], ..clean };
        assert_eq!(judged(nowhere).open.len(), 1);
    }

    #[test]
    fn a_switchover_may_send_a_snapshot_only_under_a_fault() {
        let (region, to) = ("north".to_owned(), "south".to_owned());
        let event = SwitchoverEvent { region, to, asked_ns: 20, done_ns: 30, snapshots: 1 };
        let broken = |fault| {
            let events = [fault, at(30, RegionEvent::Switchover(event.clone()))];
            judged(&events).count(Invariant::SwitchoverCopiesNothing)
        };
        assert_eq!([fault(1, "kill", 1, 19), fault(1, "kill", 25, 40)].map(broken), [1, 0]);
    }

    #[test]
    fn lags_count_from_in_sync_until_the_next_fault() {
        let lag = |t_ns| at(t_ns, RegionEvent::SyncLag { lag_ms: t_ns });
        let in_sync = |t_ns| at(t_ns, RegionEvent::InSync);
        let kill = fault(1, "kill", 4, 5);
        let story = Story::of(&[lag(1), in_sync(2), lag(3), kill, lag(6), in_sync(7), lag(8)]);
        assert_eq!(steady_lags_ms(&story), [3.0, 8.0]);
    }
}
