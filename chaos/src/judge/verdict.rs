//! From a run's directory to a report.

use std::collections::BTreeSet;

use anyhow::Context as _;

use super::collect::{FinalState, histories, read_back_file, read_final_state};
use super::gaps::Streams;
use super::summary::{self, sentence};
use super::timeline::Story;
use super::traffic::Traffic;
use super::workload::{Judged, judge};
use super::{
    Invariant, app, budget, deaths, drill, full_disk, headroom, matrix, overload, promises,
    regions, resources, untested, upgrade,
};
use crate::checker::{Findings, Violation, convergence};
use crate::events::read_events;
use crate::history::{End, HistoryReader};
use crate::report::{
    self, BudgetResult, ErrorCount, FaultResult, InvariantResult, InvariantState, REPORT_FORMAT,
    Report, RunFacts, Texts, Totals, Verdict, WorkloadSummary,
};
use crate::run_directory::{RunDescription, RunDirectory};
use crate::scenario::FAILPOINTS;

/// A sleeper that wakes so late, in milliseconds, says that the machine and not the cluster was
/// slow: times measured then prove nothing against a budget.
const LATENESS_MS_MAX: f64 = 100.0;

/// Judges a run by its directory.
///
/// # Errors
/// If the directory cannot be read or a record is damaged. A run that proves nothing is no error
/// here: its verdict says so.
pub fn check(directory: &RunDirectory) -> anyhow::Result<Report> {
    let description = directory.description()?;
    let story = Story::of(&read_events(&directory.events_file())?);
    let mut problems = story.harness_errors.clone();
    let state = read_final_state(directory).unwrap_or_else(|error| {
        problems.push(format!("the cluster was not read back after the heal: {error:#}"));
        FinalState::default()
    });
    let mut traffic = Traffic::default();
    let mut judged = Vec::new();
    let shards_merge = 0 < story.shard_changes(0..u64::MAX)[1];
    for (number, path) in (0..).zip(histories(directory)?) {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let back = read_back_file(directory, &name);
        let failovers = regions::checker(&story, directory, HistoryReader::open(&path)?.header())?;
        judged.push(
            judge(number, &path, &back, &state.nodes, shards_merge, failovers, &mut traffic)
                .with_context(|| format!("judging {}", path.display()))?,
        );
    }
    if judged.is_empty() {
        problems.push("no workload was recorded".to_owned());
    }
    for one in judged.iter().filter(|one| one.end != End::Whole) {
        problems.push(format!("the record of {} is cut off", one.name));
    }
    for fault in
        story.faults.values().filter(|fault| fault.canary == crate::events::Canary::DidNotTake)
    {
        problems
            .push(format!("fault {} ({} {}) did not take", fault.id, fault.fault, fault.target));
    }
    let mut findings = Findings::default();
    if !state.shards.is_empty() {
        findings.extend(convergence::check(&state).of_workload("after the heal"));
    }
    let app = app::judge(&description, directory, &story, &mut findings)?;
    let mut report = assemble(&description, &story, &state, traffic, judged, findings, problems);
    if let Some(app) = app {
        app.add_to(&mut report);
    }
    Ok(report)
}

/// Writes `report.json`, `junit.xml` and `report.html`.
///
/// # Errors
/// If the disk fails.
pub fn write(report: &Report, directory: &RunDirectory) -> anyhow::Result<()> {
    let json = serde_json::to_vec_pretty(report)?;
    for (path, content) in [
        (directory.report_json(), json),
        (directory.junit_xml(), report::junit(report).into_bytes()),
        (directory.report_html(), report::html(report).into_bytes()),
    ] {
        std::fs::write(&path, content)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn assemble(
    description: &RunDescription,
    story: &Story,
    state: &FinalState,
    mut traffic: Traffic,
    judged: Vec<Judged>,
    mut findings: Findings,
    problems: Vec<String>,
) -> Report {
    let faults = budget::faults(story, &traffic, state);
    let (mut totals, mut workloads) = (Totals::default(), Vec::new());
    let (mut writes_ms, mut reads_ms) = (Vec::new(), Vec::new());
    let losses: Vec<_> = judged.iter().flat_map(|one| one.losses.clone()).collect();
    let mut regions = regions::report(description, story, &traffic, &losses);
    let mut figures = regions::figures(regions.as_ref());
    figures.extend(overload::figures(story, &traffic));
    for one in judged {
        totals.extend(&one.share.totals);
        workloads.push(summary(&one));
        let (writes, reads) = one.share.times_ms();
        writes_ms.extend(writes.iter().map(|ms| f64::from(*ms)));
        reads_ms.extend(reads.iter().map(|ms| f64::from(*ms)));
        findings.extend(one.findings);
    }
    [totals.splits, totals.merges, totals.moves] = story.shard_changes(0..u64::MAX);
    totals.faults = faults.iter().filter(|fault| fault.took != Some(false)).count() as u64;
    let asked: BTreeSet<Invariant> =
        description.invariants.iter().filter_map(|name| Invariant::named(name)).collect();
    overload::judge(story, &traffic, &asked, &mut findings);
    promises::judge(story, &mut findings);
    regions::judge(story, &mut findings);
    headroom::judge(&story.losses, &mut findings);
    full_disk::judge(&story.full_disks, &mut findings);
    if asked.contains(&Invariant::ResourcesLevelOff) {
        resources::judge(&story.resources, &mut findings);
    }
    upgrade::judge(&story.rollback_checks, &workloads, &mut findings);
    let mut notes = deaths::judge(story, state, &mut findings);
    notes.extend(left_out(story));
    notes.append(&mut findings.notes);
    if asked.contains(&Invariant::SwitchoverCopiesNothing) {
        regions::judge_snapshots(story, &mut findings);
    }
    notes.extend(drill::limit(description, story, &mut findings));
    untested::judge(&asked, &description.scenario_text, story, &workloads, &mut findings);
    let invariants = Invariant::ALL.iter().map(|one| invariant(*one, &asked, &findings)).collect();
    let duration_ns = traffic.end_ns.max(story.end_ns);
    let phases: Vec<_> = story.phases.iter().map(|phase| traffic.time_in(phase.clone())).collect();
    let mut timeline = traffic.seconds(duration_ns / 1_000_000_000 + 1);
    story.fill(&mut timeline);
    regions.iter_mut().for_each(|regions| regions::add_leaders(regions, &phases, &timeline));
    let mut report = Report {
        format: REPORT_FORMAT,
        run: facts(description, story, state, duration_ns),
        verdict: Verdict::Pass,
        summary: String::new(),
        reasons: Vec::new(),
        notes,
        totals,
        workloads,
        invariants,
        budgets: budget::budgets(&description.budgets, &faults, writes_ms, reads_ms, &figures),
        recovery: budget::recovery(&faults, &description.zones),
        matrix: matrix::matrix(story, &faults, &findings.violations),
        violations: findings.violations,
        faults,
        timeline,
        phases,
        failpoints: failpoints(story),
        regions,
        phases_left_out: story.phases_left_out.clone(),
        app: None,
        texts: Texts {
            scenario: description.scenario_text.clone(),
            topology: description.topology_text.clone(),
        },
    };
    conclude(&mut report, description, story, &traffic, problems);
    report
}

/// Adds what only a drill is held to, the verdict and its sentence.
fn conclude(
    report: &mut Report,
    description: &RunDescription,
    story: &Story,
    traffic: &Traffic,
    problems: Vec<String>,
) {
    let streams = Streams::of(story, traffic);
    let drill = if description.driver == crate::drill::DRIVER {
        drill::judge(story, &streams, &description.zones, &mut report.budgets)
    } else {
        let pause_ms = drill::longest_pause_ms(story, &streams, &[]);
        drill::DrillResult { pause_ms, ..drill::DrillResult::default() }
    };
    report.notes.extend(drill.notes);
    let never = budget::never_reached(&description.budgets, story, budget::zones(story));
    for budget in &mut report.budgets {
        budget.is_unreached = never.iter().any(|one| one.measure == budget.name);
    }
    let never = never.into_iter().map(|one| one.text).collect();
    let missed = [story.missed.clone(), never, drill.missed].concat();
    decide(report, problems, drill.open, missed);
    let pauses = drill.pause_ms.into_iter().chain(summary::last_outage_ms(story, traffic));
    report.summary = sentence(report, story, pauses.reduce(f64::max));
}

fn left_out(story: &Story) -> Option<String> {
    let names = story.phases_left_out.join(", ");
    (!names.is_empty()).then(|| format!("left out, because the node binary has no hooks: {names}"))
}

/// All failpoints, with how often each was reached.
fn failpoints(story: &Story) -> Vec<(String, u64)> {
    if story.failpoints.is_empty() {
        return Vec::new();
    }
    let hits = |name: &str| story.failpoints.get(name).copied().unwrap_or_default();
    FAILPOINTS.iter().map(|(name, _)| ((*name).to_owned(), hits(name))).collect()
}

fn summary(judged: &Judged) -> WorkloadSummary {
    let (writes, reads) = judged.share.spreads();
    WorkloadSummary {
        name: judged.name.clone(),
        totals: judged.share.totals,
        writes,
        reads,
        is_whole: judged.end == End::Whole,
        errors: ErrorCount::listed(&judged.share.errors),
    }
}

fn facts(
    description: &RunDescription,
    story: &Story,
    state: &FinalState,
    duration_ns: u64,
) -> RunFacts {
    let zones: BTreeSet<&String> = description.zones.values().collect();
    RunFacts {
        scenario: description.scenario.clone(),
        seed: description.seed,
        driver: description.driver.clone(),
        version: description.version.clone(),
        replay: description.replay.clone(),
        started_at_unix_ms: description.started_at_unix_ms,
        duration_ns,
        nodes: description.zones.len(),
        zones: zones.len(),
        shards: state.shards.len(),
        mutants: description.mutants.clone(),
        cluster: story.drill.as_ref().map(|drill| drill.cluster.clone()),
    }
}

fn invariant(
    invariant: Invariant,
    asked: &BTreeSet<Invariant>,
    findings: &Findings,
) -> InvariantResult {
    let checked = findings.checked.get(&invariant).copied().unwrap_or_default();
    let broken = findings.count(invariant);
    let open: Vec<String> = findings
        .open
        .iter()
        .filter(|(of, _)| *of == invariant)
        .map(|(_, text)| text.clone())
        .collect();
    let state = if 0 < broken {
        InvariantState::Broken
    } else if !open.is_empty() {
        InvariantState::Undecided
    } else if checked == 0 {
        InvariantState::Untested
    } else {
        InvariantState::Kept
    };
    InvariantResult { invariant, asked: asked.contains(&invariant), state, checked, broken, open }
}

/// How slow the machine was at least whenever a budget was missed: where it was not slow, it is no
/// excuse.
fn slowness(report: &Report, missed: &BudgetResult) -> f64 {
    let is_over = |fault: &&FaultResult| {
        budget::measure_of(fault, &missed.name).is_some_and(|value| missed.bound < value)
    };
    let over = report.faults.iter().filter(is_over).map(|fault| {
        let healed_ns = fault.healed_ns.unwrap_or(u64::MAX);
        lateness(report, fault.asked_ns, healed_ns.saturating_add(budget::AFTER_NS))
    });
    // Times of all operations belong to no fault.
    over.reduce(f64::min).unwrap_or_else(|| lateness(report, 0, u64::MAX))
}

/// The latest that a sleeper of 1 ms woke, in milliseconds.
fn lateness(report: &Report, from_ns: u64, until_ns: u64) -> f64 {
    const SECOND_NS: u64 = 1_000_000_000;
    let seconds = (0_u64..).zip(&report.timeline);
    let within =
        seconds.filter(|(number, _)| (from_ns / SECOND_NS..=until_ns / SECOND_NS).contains(number));
    within.map(|(_, second)| second.lateness_ms).fold(0.0, f64::max)
}

fn late(slow_ms: f64) -> String {
    format!(
        "the machine was slow: a sleeper of 1 ms woke {slow_ms:.0} ms late (99th percentile of a second)"
    )
}

/// What of a workload can be judged either way: writes whose outcome was never found out.
fn left_open(workload: &WorkloadSummary) -> Option<String> {
    let count = workload.totals.left_open();
    let writes = if count == 1 { "1 write" } else { &format!("{count} writes") };
    (0 < count).then(|| format!("{}: what became of {writes} was never found out", workload.name))
}

/// Decides the verdict: broken promises first, if they are proved, then what keeps the run from proving
/// anything.
fn decide(
    report: &mut Report,
    problems: Vec<String>,
    mut open: Vec<String>,
    mut missed: Vec<String>,
) {
    let mut broken = Vec::new();
    for one in &report.invariants {
        let name = one.invariant;
        match one.state {
            InvariantState::Broken => {
                let first = report.violations.iter().find(|violation| violation.invariant == name);
                let first = first.map_or(String::new(), |first| format!(": {}", first.text));
                let times = if one.broken == 1 { "once" } else { "times" };
                let count =
                    if one.broken == 1 { String::new() } else { format!("{} ", one.broken) };
                broken.push(format!("{name} was broken {count}{times}{first}"));
            }
            InvariantState::Undecided => {
                open.push(format!("{name} could not be decided: {}", one.open[0]))
            }
            InvariantState::Untested | InvariantState::Kept => {}
        }
    }
    open.extend(report.workloads.iter().filter_map(left_open));
    for budget in &report.budgets {
        let name = format!("{}_{}", budget.name, budget.statistic.suffix());
        match budget.value {
            None => {
                let of = if budget.count == 0 { "" } else { " for every fault" };
                open.push(format!("{name} has a budget and was not measured{of}"));
            }
            Some(value) if budget.bound < value => {
                let [value, bound] = [value, budget.bound].map(|value| budget.amount(value));
                let text = format!("{name} is {value}, above its budget of {bound}");
                let slow = slowness(report, budget);
                if LATENESS_MS_MAX < slow {
                    open.push(format!("{text}; {}", late(slow)));
                } else {
                    missed.push(text);
                }
            }
            Some(_) => {}
        }
    }
    let slow = lateness(report, 0, u64::MAX);
    if LATENESS_MS_MAX < slow {
        report.notes.push(late(slow));
    }
    // Writes that were under way when a record was cut off are not in it: who reads them then seems to
    // read what nobody wrote.
    let is_of_a_part = |violation: &Violation| {
        let mut cut_off = report.workloads.iter().filter(|workload| !workload.is_whole);
        cut_off.any(|workload| workload.name == violation.workload)
    };
    let proves_nothing =
        !report.violations.is_empty() && report.violations.iter().all(is_of_a_part);
    report.verdict = if !broken.is_empty() && !proves_nothing {
        Verdict::InvariantBroken
    } else if !problems.is_empty() {
        Verdict::HarnessError
    } else if !open.is_empty() {
        Verdict::Inconclusive
    } else if !missed.is_empty() {
        Verdict::BudgetMissed
    } else {
        Verdict::Pass
    };
    report.reasons = [broken, problems, open, missed].concat();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Level, Operation, Outcome, Served};
    use crate::judge::Statistic;
    use crate::judge::traffic::{Share, Traffic};
    use crate::report::{Second, Spread};

    const SECOND_NS: u64 = 1_000_000_000;

    /// A run of ten seconds with one kept invariant, and a fault in the third whose gap was 500 ms.
    fn report(bound_ms: f64, late_second: Option<usize>) -> Report {
        let mut timeline = vec![Second::default(); 30];
        if let Some(second) = late_second {
            timeline[second].lateness_ms = 2.0 * LATENESS_MS_MAX;
        }
        Report {
            format: REPORT_FORMAT,
            run: RunFacts::default(),
            verdict: Verdict::Pass,
            summary: String::new(),
            reasons: Vec::new(),
            notes: Vec::new(),
            totals: Totals::default(),
            workloads: Vec::new(),
            invariants: vec![invariant(InvariantState::Kept)],
            violations: Vec::new(),
            budgets: vec![BudgetResult {
                name: "write_gap_ms".to_owned(),
                statistic: Statistic::Max,
                bound: bound_ms,
                value: Some(500.0),
                count: 1,
                is_unreached: false,
            }],
            recovery: Vec::new(),
            faults: vec![FaultResult {
                id: 1,
                fault: "kill".to_owned(),
                target: "zone=a".to_owned(),
                nodes: Vec::new(),
                asked_ns: 3 * SECOND_NS,
                applied_ns: Some(3 * SECOND_NS),
                healed_ns: Some(5 * SECOND_NS),
                took: Some(true),
                detail: String::new(),
                acknowledged_writes: 1,
                measures: vec![("write_gap_ms".to_owned(), 500.0)],
            }],
            matrix: Vec::new(),
            timeline,
            phases: Vec::new(),
            failpoints: Vec::new(),
            regions: None,
            phases_left_out: Vec::new(),
            app: None,
            texts: Texts::default(),
        }
    }

    fn invariant(state: InvariantState) -> InvariantResult {
        InvariantResult {
            invariant: Invariant::OneLeader,
            asked: true,
            state,
            checked: 1,
            broken: u64::from(state == InvariantState::Broken),
            open: vec!["too long a search".to_owned()],
        }
    }

    #[track_caller]
    fn check(mut report: Report, problems: &[&str], missed: &[&str], exit_code: u8) {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        decide(&mut report, owned(problems), Vec::new(), owned(missed));
        assert_eq!(report.verdict.exit_code(), exit_code, "{:?}", report.reasons);
        assert_eq!(report.reasons.is_empty(), exit_code == 0);
    }

    #[test]
    fn the_worst_that_was_found_is_the_exit_code() {
        check(report(600.0, None), &[], &[], 0);
        check(report(400.0, None), &[], &[], 2);
        check(report(600.0, None), &[], &["not healthy within 60 s"], 2);
        check(report(600.0, None), &["a fault did not take"], &[], 4);
        check(report(400.0, None), &["a fault did not take"], &[], 4);
        let with = |state| Report { invariants: vec![invariant(state)], ..report(400.0, None) };
        check(with(InvariantState::Undecided), &[], &[], 3);
        check(with(InvariantState::Broken), &["a fault did not take"], &[], 1);
    }

    #[test]
    fn one_sentence_says_what_was_down_how_long_writes_paused_and_what_was_lost() {
        let (mut report, mut story) = (report(600.0, None), Story::default());
        report.invariants[0].invariant = Invariant::NothingLost;
        report.totals.acknowledged_writes = 900;
        report.faults[0].nodes = vec!["a1".to_owned(), "a2".to_owned()];
        assert_eq!(
            sentence(&report, &story, None),
            "Pass: 1 fault (kill) hit a1 and a2, the longest pause of writes was 500 ms, and none \
             of 900 acknowledged writes was lost."
        );
        story.drill = Some(crate::events::DrillEvent { rounds: Some(5), ..Default::default() });
        report.run.driver = crate::drill::DRIVER.to_owned();
        report.faults[0].target = "n2 (b), n3 (c)".to_owned();
        report.verdict = Verdict::InvariantBroken;
        (report.invariants[0].state, report.invariants[0].broken) = (InvariantState::Broken, 2);
        assert_eq!(
            sentence(&report, &story, Some(33_000.0)),
            "Invariant broken: 0 of 5 rounds ran, 1 fault took down n2 (b) and n3 (c), the longest \
             pause of writes was 33.00 s, and the cluster lost 2 acknowledged writes."
        );
    }

    #[test]
    fn a_write_of_unknown_outcome_is_no_pass_until_it_is_found_out() {
        let with = |unknown, resolved| {
            let totals = Totals { unknown, resolved, ..Totals::default() };
            let (name, spread) = ("set-1".to_owned(), Spread::default());
            let workload = WorkloadSummary {
                name,
                totals,
                writes: spread,
                reads: spread,
                is_whole: true,
                errors: Vec::new(),
            };
            Report { workloads: vec![workload], ..report(600.0, None) }
        };
        check(with(3, 3), &[], &[], 0);
        check(with(3, 2), &[], &[], 3);
    }

    #[test]
    fn a_passing_page_says_which_operations_failed_and_why_that_is_allowed() {
        let mut share = Share::default();
        let failed = Operation {
            client: 0,
            start_ns: 0,
            end_ns: 1,
            action: Action::Get { id: 1, level: Level::Local },
            outcome: Outcome::Failed { reason: "Unavailable".to_owned() },
            served: Served::default(),
            resolved: false,
        };
        let mut traffic = Traffic::default();
        (0..2).for_each(|_| traffic.add(0, &failed, &mut share));
        let (totals, name, losses) = (share.totals, "session-1".to_owned(), Default::default());
        let judged = Judged { name, findings: Default::default(), share, end: End::Whole, losses };
        let report = Report { totals, workloads: vec![summary(&judged)], ..report(600.0, None) };
        let page = crate::report::html(&report);
        for words in ["2 × <code>Unavailable</code>", "to one node on purpose", "passed with them"]
        {
            assert!(page.contains(words), "{words}");
        }
    }

    #[test]
    fn a_record_that_was_cut_off_proves_nothing_broken() {
        let (name, totals, spread) = ("set-1".to_owned(), Totals::default(), Spread::default());
        let workload = WorkloadSummary {
            name,
            totals,
            writes: spread,
            reads: spread,
            is_whole: false,
            errors: Vec::new(),
        };
        let found = |workload: &str| Violation {
            invariant: Invariant::OneLeader,
            workload: workload.to_owned(),
            text: "a value which nobody wrote".to_owned(),
            evidence: Vec::new(),
        };
        let with = |violations| Report {
            workloads: vec![workload.clone()],
            invariants: vec![invariant(InvariantState::Broken)],
            violations,
            ..report(600.0, None)
        };
        let cut_off = &["the record of set-1 is cut off"];
        check(with(vec![found("set-1")]), cut_off, &[], 4);
        check(with(vec![found("set-1"), found("register-1")]), cut_off, &[], 1);
    }

    #[test]
    fn a_slow_machine_excuses_what_it_was_slow_for_and_nothing_else() {
        check(report(400.0, Some(4)), &[], &[], 3);
        check(report(400.0, Some(14)), &[], &[], 3);
        check(report(400.0, Some(2)), &[], &[], 2);
        check(report(400.0, Some(16)), &[], &[], 2);
        check(report(600.0, Some(4)), &[], &[], 0);
        check(report(600.0, Some(4)), &[], &["not healthy within 60 s"], 2);
    }
}
