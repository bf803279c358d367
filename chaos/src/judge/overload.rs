//! Judges floods: the workloads' accounts were served, refused writes left nothing, and only faults
//! caused elections.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::{NodeId, ShardId};

use super::Invariant::{self, NoElectionByLoad, QuietAccountServed, RefusedWritesAbsent};
use super::budget::AFTER_NS;
use super::timeline::Story;
use super::traffic::Traffic;
use crate::checker::{Evidence, Findings};
use crate::events::{Election, FloodEvent};
use crate::report::{Spread, grouped};

/// Notes every flood, and checks those of the three invariants that were asked for: whether they
/// should hold depends on the scenario's faults and settings.
pub(super) fn judge(
    story: &Story,
    traffic: &Traffic,
    asked: &BTreeSet<Invariant>,
    findings: &mut Findings,
) {
    for flood in &story.floods {
        findings.notes.push(note(flood, traffic));
        if asked.contains(&QuietAccountServed) {
            judge_quiet(flood, traffic, findings);
        }
        if asked.contains(&RefusedWritesAbsent) {
            findings.check(RefusedWritesAbsent, flood.searched);
            for id in &flood.found {
                let text = || format!("anchor {id} is there, although its write was refused");
                findings.violate(RefusedWritesAbsent, text, Vec::new);
            }
        }
        if asked.contains(&NoElectionByLoad) {
            judge_elections(flood, story, findings);
        }
    }
    let searched = story.floods.iter().map(|flood| flood.searched).max();
    if asked.contains(&RefusedWritesAbsent) && searched == Some(0) {
        findings.leave_open(RefusedWritesAbsent, || "no write of a flood was refused".to_owned());
    }
}

fn judge_quiet(flood: &FloodEvent, traffic: &Traffic, findings: &mut Findings) {
    let overlaps = |start_ns, end_ns| start_ns <= flood.end_ns && flood.begin_ns <= end_ns;
    let served = traffic.writes.iter().filter(|write| overlaps(write.start_ns, write.end_ns));
    findings.check(QuietAccountServed, served.count() as u64);
    for error in traffic.errors.iter().filter(|error| overlaps(error.start, error.end)) {
        let took_ms = (error.end - error.start) / 1_000_000;
        let text = format!("a workload's call failed after {took_ms} ms, beside {}", name(flood));
        let (start_ns, end_ns) = (error.start, error.end);
        let evidence = || vec![Evidence { client: None, start_ns, end_ns, text: text.clone() }];
        findings.violate(QuietAccountServed, || text.clone(), evidence);
    }
}

fn judge_elections(flood: &FloodEvent, story: &Story, findings: &mut Findings) {
    findings.check(NoElectionByLoad, flood.terms_compared);
    for &Election { shard_id, old_leader, term, seen_ns } in &flood.elections {
        let is_by_fault = story.faults.values().any(|fault| {
            let until_ns = fault.healed_ns.map_or(u64::MAX, |ns| ns.saturating_add(AFTER_NS));
            fault.node_ids.contains(&old_leader) && (fault.asked_ns..=until_ns).contains(&seen_ns)
        });
        if !is_by_fault {
            let (shard, leader, flood) = (ShardId(shard_id), NodeId(old_leader), name(flood));
            let text = || {
                format!(
                    "{shard} went to term {term} beside {flood}; no fault hit its leader {leader}"
                )
            };
            findings.violate(NoElectionByLoad, text, Vec::new);
        }
    }
}

fn name(flood: &FloodEvent) -> String {
    let writers = grouped(flood.writers.into());
    match flood.batch {
        1 => format!("{writers} writers"),
        batch => format!("{writers} writers of batches of {batch}"),
    }
}

/// Anchors a second.
fn rate(flood: &FloodEvent) -> f64 {
    flood.acknowledged as f64 * 1e9 / (flood.end_ns - flood.begin_ns).max(1) as f64
}

fn note(flood: &FloodEvent, traffic: &Traffic) -> String {
    let quiet = traffic.times_in(flood.begin_ns, flood.end_ns).unwrap_or_default();
    format!(
        "flood of {}: {:.0} anchors/s, {} calls refused, {} failed otherwise; the workloads' writes \
         took {:.0} ms (median) and {:.0} ms (p99)",
        name(flood),
        rate(flood),
        grouped(flood.refused),
        grouped(flood.failed),
        quiet.p50,
        quiet.p99
    )
}

/// The figures by name, for budgets.
pub(super) fn figures(story: &Story, traffic: &Traffic) -> BTreeMap<String, Spread> {
    let floods = || story.floods.iter();
    // A flood in which no write got through would be the worst one.
    let quiet: Option<Vec<Spread>> =
        floods().map(|flood| traffic.times_in(flood.begin_ns, flood.end_ns)).collect();
    let worst = quiet.into_iter().flatten().reduce(|one, other| Spread {
        count: one.count + other.count,
        p50: one.p50.max(other.p50),
        p99: one.p99.max(other.p99),
        max: one.max.max(other.max),
    });
    let losses = floods().filter_map(|flood| {
        let lighter = floods().filter(|it| it.batch == flood.batch && it.writers < flood.writers);
        let peak = lighter.map(rate).reduce(f64::max).filter(|peak| 0.0 < *peak)?;
        Some((100.0 - 100.0 * rate(flood) / peak).max(0.0))
    });
    let all =
        [("quiet_write_ms", worst), ("flood_rate_loss_percent", Spread::of(losses.collect()))];
    all.into_iter().filter_map(|(name, spread)| Some((name.to_owned(), spread?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Canary, FaultEvent, FaultStage};

    const ASKED: [Invariant; 3] = [QuietAccountServed, RefusedWritesAbsent, NoElectionByLoad];

    fn flood() -> FloodEvent {
        FloodEvent { batch: 1, begin_ns: 100, end_ns: 200, searched: 1, ..FloodEvent::default() }
    }

    /// Node 1 is killed at 150 ns.
    fn judged(flood: FloodEvent, failed_at_ns: u64) -> Findings {
        let kill = FaultEvent {
            id: 1,
            fault: "kill".to_owned(),
            target: String::new(),
            nodes: Vec::new(),
            node_ids: vec![1],
            damaged: Vec::new(),
            stage: FaultStage::Applied,
            asked_ns: 150,
            applied_ns: None,
            healed_ns: None,
            canary: Canary::Took,
            detail: String::new(),
        };
        let (mut story, mut traffic) = (Story::default(), Traffic::default());
        story.floods.push(flood);
        story.faults.insert(1, kill);
        traffic.errors.push(failed_at_ns - 10..failed_at_ns);
        let mut findings = Findings::default();
        judge(&story, &traffic, &ASKED.into(), &mut findings);
        findings
    }

    #[test]
    fn a_failed_call_counts_only_beside_a_flood() {
        let broken = [99, 105, 205, 211].map(|ns| judged(flood(), ns).count(QuietAccountServed));
        assert_eq!(broken, [0, 1, 1, 0]);
    }

    #[test]
    fn only_a_fault_of_the_old_leader_excuses_an_election() {
        let broken = [(1, 160), (1, 140), (2, 160)].map(|(old_leader, seen_ns)| {
            let elections = vec![Election { old_leader, seen_ns, ..Election::default() }];
            judged(FloodEvent { elections, ..flood() }, 10).count(NoElectionByLoad)
        });
        assert_eq!(broken, [0, 1, 1]);
    }

    #[test]
    fn refused_writes_must_be_absent_and_there_must_be_some() {
        assert!(judged(flood(), 10).is_clean());
        let found = vec!["id".to_owned()];
        assert_eq!(judged(FloodEvent { found, ..flood() }, 10).count(RefusedWritesAbsent), 1);
        assert_eq!(judged(FloodEvent { searched: 0, ..flood() }, 10).open.len(), 1);
    }

    #[test]
    fn a_floods_rate_is_compared_with_the_best_of_fewer_writers() {
        let mut story = Story::default();
        for (writers, batch, acknowledged) in [(8, 1, 50), (90, 1, 60), (9, 1, 100), (5, 9, 900)] {
            story.floods.push(FloodEvent { writers, batch, acknowledged, ..flood() });
        }
        let loss = figures(&story, &Traffic::default())["flood_rate_loss_percent"];
        assert_eq!((loss.count, loss.max.round()), (2, 40.0));
    }
}
