//! Made-up runs, from their directory to their verdict: nothing passes that was not measured.

use std::collections::BTreeMap;

use super::{BUDGETS, FinalState, Invariant, check, save_final_state};
use crate::events::{
    Canary, Event, EventKind, FailoverEvent, FaultEvent, FaultStage, FloodEvent, FullDiskEvent,
    LogRecovery, LossEvent, RegionEvent, Resources, Sample, SwitchoverEvent,
};
use crate::history::{Action, Header, Level, Operation, Outcome, Position, Recorder, Served};
use crate::report::{self, InvariantState, Report, Verdict};
use crate::run_directory::{AskedOfRun, RUN_FORMAT, RunDescription, RunDirectory};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
/// Their ids count from 1.
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

/// A run of six nodes and one workload, whose checker has nothing to look at unless `kind` is changed.
#[derive(Clone)]
struct Run {
    kind: &'static str,
    invariants: Vec<&'static str>,
    events: Vec<Event>,
    operations: Vec<Operation>,
}

/// Each zone leads so many shards.
fn sample(missing: u32, led: [u32; 3], replica_node_ids: &[u64]) -> Sample {
    let by = |names: [&str; 3]| {
        names.map(str::to_owned).into_iter().zip(led).filter(|(_, led)| 0 < *led).collect()
    };
    Sample {
        leaders_per_zone: by(["a", "b", "c"]),
        leaders_per_node: by(["a1", "b1", "c1"]),
        shards_per_zone: by(["a", "b", "c"]),
        replica_node_ids: Some(replica_node_ids.to_vec()),
        replicas_missing: missing,
        nodes_up: 6,
        answered: true,
        ..Sample::default()
    }
}

fn healthy() -> Sample {
    sample(0, [8, 8, 8], &[1, 2, 3, 4, 5, 6])
}

impl Run {
    /// Its load lasts so long.
    fn of(seconds: u64) -> Self {
        let mut run = Self {
            kind: "expiry",
            invariants: Vec::new(),
            events: Vec::new(),
            operations: Vec::new(),
        };
        run.at(seconds, EventKind::Progress { acknowledged: 0, failed: 0, unknown: 0 });
        run
    }

    fn at(&mut self, at_s: u64, kind: EventKind) -> &mut Self {
        self.events.push(Event { t_ns: at_s * SECOND, kind });
        self
    }

    fn samples(&mut self, seconds: std::ops::Range<u64>, sample: &Sample) -> &mut Self {
        for at_s in seconds {
            self.at(at_s, EventKind::Sample(sample.clone()));
        }
        self
    }

    fn fault(&mut self, kind: &str, nodes: &[&str], seconds: std::ops::Range<u64>) -> &mut Self {
        let ids = (1..).zip(NODES).filter(|(_, name)| nodes.contains(name));
        let fault = FaultEvent {
            id: seconds.start.try_into().unwrap(),
            fault: kind.to_owned(),
            target: "region=north".to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            node_ids: ids.map(|(id, _)| id).collect(),
            damaged: Vec::new(),
            stage: FaultStage::Healed,
            asked_ns: seconds.start * SECOND,
            applied_ns: Some(seconds.start * SECOND),
            healed_ns: Some(seconds.end * SECOND),
            canary: Canary::Took,
            detail: String::new(),
        };
        self.at(seconds.end, EventKind::Fault(fault))
    }

    /// A write at a shard that `a1` leads, or one that fails.
    fn write(&mut self, client: u32, shard: Option<u64>, start_ns: u64, took_ns: u64) -> &mut Self {
        let value = self.operations.len() as u64;
        let position = Position { latitude_deg: 0.0, longitude_deg: 0.0, height_m: 0.0 };
        let request = value.into();
        self.operations.push(Operation {
            client,
            start_ns,
            end_ns: start_ns + took_ns,
            resolved: false,
            served: shard.map_or_else(Served::default, |shard| Served {
                shard,
                node: 1,
                ..Served::default()
            }),
            action: Action::Create { request, item: 0, value, position, expire_ns: None },
            outcome: match shard {
                Some(_) => Outcome::Written { id: value.into(), version: None },
                None => Outcome::Failed { reason: "NO_LEADER".to_owned() },
            },
        });
        self
    }

    /// Ten writes a second of client 0, the last of which ends with the span.
    fn writes(&mut self, seconds: std::ops::Range<u64>) -> &mut Self {
        for tenth in 10 * seconds.start..10 * seconds.end {
            self.write(0, Some(1), tenth * 100 * MS + 90 * MS, 10 * MS);
        }
        self
    }

    fn judged(&self, budgets: &[(&str, f64)]) -> Report {
        let place = tempfile::tempdir().unwrap();
        let directory = RunDirectory::create(place.path()).unwrap();
        let mut invariants = self.invariants.clone();
        // Without those that the run's workload and its empty final state should test.
        if invariants == ["all"] {
            invariants = Invariant::ALL.iter().map(|one| one.name()).collect();
            invariants.retain(|name| !Invariant::named(name).unwrap().is_of_cluster());
            invariants.retain(|name| *name != "expiry_on_time");
        }
        let description = RunDescription {
            format: RUN_FORMAT,
            scenario: "made-up".to_owned(),
            scenario_text: format!("invariants = {:?}", self.invariants),
            topology_text: include_str!("../../../cluster/two-regions.toml").to_owned(),
            seed: 1,
            driver: "process".to_owned(),
            version: String::new(),
            binary: String::new(),
            replay: String::new(),
            started_at_unix_ms: 0,
            invariants: invariants.into_iter().map(str::to_owned).collect(),
            budgets: budgets.iter().map(|(name, bound)| ((*name).to_owned(), *bound)).collect(),
            zones: NODES.map(|node| (node.to_owned(), node[..1].to_owned())).into(),
            mutants: Vec::new(),
            asked: AskedOfRun::default(),
        };
        directory.describe(&description).unwrap();
        let mut events = self.events.clone();
        events.sort_by_key(|event| event.t_ns);
        let lines = events.iter().map(|event| serde_json::to_string(event).unwrap() + "\n");
        std::fs::write(directory.events_file(), lines.collect::<String>()).unwrap();
        let (name, config) =
            (format!("{}-1", self.kind), format!(r#"{{"kind": "{}"}}"#, self.kind));
        let path = directory.history().join(format!("{name}.bin"));
        let recorder =
            Recorder::create(&path, &Header { name, config, account: 1, seed: 1 }).unwrap();
        self.operations.iter().for_each(|operation| recorder.record(operation).unwrap());
        recorder.finish().unwrap();
        save_final_state(&directory, &FinalState::default()).unwrap();
        check(&directory).unwrap()
    }

    /// Judges it against one budget that no value exceeds.
    #[track_caller]
    fn check(&self, measure: &str, verdict: Verdict, reason: &str) -> Report {
        let report = self.judged(&[(&format!("{measure}_max"), 1e9)]);
        assert_eq!(report.verdict, verdict, "{measure}: {:?}", report.reasons);
        assert!(report.reasons.concat().contains(reason), "{measure}: {:?}", report.reasons);
        assert_eq!(report.budgets[0].is_met() == Some(true), verdict == Verdict::Pass, "{measure}");
        report
    }
}

fn state(report: &Report, invariant: Invariant) -> InvariantState {
    report.invariants.iter().find(|one| one.invariant == invariant).unwrap().state
}

fn flood(writers: u32, seconds: std::ops::Range<u64>, acknowledged: u64) -> EventKind {
    let (begin_ns, end_ns) = (seconds.start * SECOND, seconds.end * SECOND);
    let flood = FloodEvent { writers, begin_ns, end_ns, acknowledged, ..FloodEvent::default() };
    EventKind::Flood(flood)
}

fn switchover(at_s: u64) -> EventKind {
    let (region, to, asked_ns) = ("north".to_owned(), "south".to_owned(), at_s * SECOND);
    let event = SwitchoverEvent { region, to, asked_ns, done_ns: asked_ns + SECOND, snapshots: 0 };
    EventKind::Region(RegionEvent::Switchover(event))
}

/// A run in which every measure has a value above 0.
fn eventful() -> Run {
    let mut run = Run::of(40);
    let (without_c, lost) = ([1, 2, 3, 4], sample(8, [12, 12, 0], &[1, 2, 3, 4, 5, 6]));
    run.writes(0..40).samples(0..10, &healthy()).fault("kill", &["c1", "c2"], 10..20);
    run.samples(10..13, &Sample { shards_without_leader: 8, ..lost });
    run.samples(13..21, &sample(0, [12, 12, 0], &without_c));
    run.samples(21..23, &sample(1, [11, 11, 2], &without_c)).samples(23..31, &healthy());
    run.fault("slow", &["c1"], 30..34).samples(31..34, &sample(0, [12, 12, 0], &without_c));
    run.samples(34..35, &sample(0, [12, 12, 0], &without_c)).samples(35..40, &healthy());
    run.at(2, flood(1, 0..2, 100)).at(4, flood(2, 2..4, 50)).at(6, switchover(5));
    let failover = FailoverEvent { writable_ns: Some(SECOND), ..FailoverEvent::default() };
    let lag = RegionEvent::SyncLag { lag_ms: 5 };
    for event in [RegionEvent::Spanned, RegionEvent::InSync, lag, RegionEvent::Failover(failover)] {
        run.at(1, EventKind::Region(event));
    }
    let action = Action::Get { id: 0, level: Level::Local };
    let read = Operation { action, outcome: Outcome::Absent, ..run.operations[0].clone() };
    run.operations.push(read);
    run
}

#[test]
fn every_budget_is_met_missed_or_not_measured() {
    let names: Vec<String> = BUDGETS.iter().map(|budget| format!("{}_max", budget.name)).collect();
    let all = |bound| Vec::from_iter(names.iter().map(|name| (name.as_str(), bound)));
    let [met, missed] = [1e9, 0.0].map(|bound| eventful().judged(&all(bound)));
    assert_eq!((met.verdict, &met.reasons), (Verdict::Pass, &Vec::new()));
    assert_eq!(missed.verdict, Verdict::BudgetMissed);
    let mut empty = Run::of(10);
    empty.fault("slow", &["c1"], 1..5);
    let unmeasured = empty.judged(&all(1e9));
    assert_eq!(unmeasured.verdict, Verdict::Inconclusive);
    for name in &names {
        let says = |report: &Report, words: &str| {
            report.reasons.iter().any(|reason| reason.starts_with(&format!("{name} {words}")))
        };
        assert!(says(&missed, "is "), "{name}: {:?}", missed.reasons);
        assert!(says(&unmeasured, "has a budget and was not measured"), "{name}");
    }
}

#[test]
fn every_invariant_that_is_named_and_not_tested_is_no_pass() {
    for invariant in Invariant::ALL {
        let report = Run { invariants: vec![invariant.name()], ..Run::of(1) }.judged(&[]);
        assert_eq!(report.verdict, Verdict::Inconclusive, "{invariant}");
        let reason = &report.reasons[0];
        assert!(reason.starts_with(invariant.name()) && reason.contains("nothing tested it"));
        assert!(report::junit(&report).contains(&format!("name=\"{invariant}\"><error>")));
    }
}

#[test]
fn all_asks_for_what_the_run_could_test() {
    let with = |events: &[(u64, EventKind)]| {
        let mut run = Run { invariants: vec!["all"], ..Run::of(1) };
        for (at_s, kind) in events {
            run.at(*at_s, kind.clone());
        }
        run
    };
    assert_eq!(with(&[]).judged(&[]).verdict, Verdict::Pass);
    let flooded = with(&[(1, flood(1, 0..1, 1))]).judged(&[]);
    for invariant in [Invariant::QuietAccountServed, Invariant::NoElectionByLoad] {
        assert_eq!(state(&flooded, invariant), InvariantState::Undecided, "{invariant}");
    }
    let used: Resources = serde_json::from_str(
        r#"{"node": "a1", "memory_bytes": 1, "disk_bytes": 1, "open_files": 1}"#,
    )
    .unwrap();
    let progress = EventKind::Progress { acknowledged: 0, failed: 0, unknown: 0 };
    let sampled_once = [(1, EventKind::Resources(used)), (3_600, progress)];
    assert_eq!(with(&sampled_once[..1]).judged(&[]).verdict, Verdict::Pass, "a short run");
    assert_eq!(with(&sampled_once).judged(&[]).verdict, Verdict::Inconclusive);
}

#[test]
fn a_power_cut_after_which_nothing_was_compared_is_no_pass() {
    let mut run = Run { invariants: vec!["all"], ..Run::of(9) };
    run.fault("power_loss", &["b1"], 1..5);
    assert_eq!(run.judged(&[]).verdict, Verdict::Inconclusive);
    let promise = crate::control::Promise { term: 1, log_end: 1 };
    let promised = BTreeMap::from([("s1.1".to_owned(), promise)]);
    let log = LogRecovery { node: "b1".to_owned(), recovered: promised.clone(), promised };
    assert_eq!(run.at(5, EventKind::LogRecovered(log)).judged(&[]).verdict, Verdict::Pass);
}

#[test]
fn a_loss_that_is_not_rebuilt_and_a_disk_that_stays_full_are_violations() {
    let problem = Some("it has not happened".to_owned());
    let loss = LossEvent { zone: "b".to_owned(), disk_permille: 1, missing: problem.clone() };
    let disk = FullDiskEvent { node: "b1".to_owned(), deleted_bytes: 1, problem };
    let report =
        Run::of(9).at(1, EventKind::Loss(loss)).at(2, EventKind::FullDisk(disk)).judged(&[]);
    for invariant in [Invariant::AcceptedLossRebuilt, Invariant::DeletesFreeSpace] {
        assert_eq!(state(&report, invariant), InvariantState::Broken, "{invariant}");
    }
}

#[test]
fn without_a_final_read_nobody_knows_what_was_lost() {
    let report = Run { kind: "set", ..Run::of(1) }.writes(0..1).judged(&[]);
    assert_eq!(state(&report, Invariant::NothingLost), InvariantState::Undecided);
    assert!(report::html(&report).contains("<b>not known</b><span>acknowledged writes lost"));
}

#[test]
fn a_node_that_comes_back_is_no_rebuild_however_long_its_heal_takes() {
    // Earlier releases and drills do not record who has replicas. A node may serve its replicas before
    // it counts as up.
    for (nodes, ids, up) in
        [(3, true, 3), (3, true, 2), (3, false, 3), (3, false, 2), (6, true, 5), (6, false, 6)]
    {
        for restart_s in [1, 5, 60] {
            let seen = |replicas_missing, nodes_up| {
                let replica_node_ids = ids.then(|| vec![1, 3, 5]);
                Sample { replicas_missing, nodes_up, replica_node_ids, ..healthy() }
            };
            let mut run = Run::of(80);
            run.samples(0..2, &seen(0, nodes)).fault("kill", &["b1"], 2..10 + restart_s);
            run.samples(2..10, &seen(3, nodes - 1)).samples(10..80, &seen(0, up));
            run.check("rebuilt_ms", Verdict::Inconclusive, "3 replicas were never rebuilt");
        }
    }
}

#[test]
fn a_rebuild_is_found_in_a_run_that_only_counted_nodes() {
    for (kind, nodes, up) in [("kill", 6, 5), ("wipe", 3, 3)] {
        let seen = |replicas_missing, nodes_up| Sample {
            replicas_missing,
            nodes_up,
            replica_node_ids: None,
            ..healthy()
        };
        let mut run = Run::of(20);
        run.samples(0..2, &seen(0, nodes)).fault(kind, &["b1"], 2..12);
        run.samples(2..8, &seen(3, up))
            .samples(8..11, &seen(0, up))
            .samples(11..20, &seen(0, nodes));
        assert_eq!(run.check("rebuilt_ms", Verdict::Pass, "").budgets[0].value, Some(6_000.0));
    }
}

#[test]
fn a_recovery_that_never_comes_misses_any_budget() {
    let stuck = Sample { shards_without_leader: 1, ..sample(1, [22, 1, 1], &[1, 3, 5]) };
    for afterwards in [stuck, Sample::default()] {
        let mut run = eventful();
        run.events.retain(|event| event.t_ns < 31 * SECOND);
        run.fault("slow", &["c1"], 30..34).samples(31..40, &afterwards);
        run.at(40, EventKind::WaitMissed { text: "in the end".to_owned() });
        for measure in ["leaders_ms", "leaders_moved_ms", "replication_ms", "spread_ms"] {
            let report = run.check(measure, Verdict::BudgetMissed, "fault 30 (slow");
            assert!(report::junit(&report).contains("_max\"><failure>never reached"));
        }
    }
}

#[test]
fn a_node_that_led_nothing_has_moved_no_leader() {
    let mut run = Run::of(9);
    run.samples(0..9, &healthy()).fault("slow", &["c2"], 2..6);
    run.check("leaders_moved_ms", Verdict::Inconclusive, "was not measured");
}

#[test]
fn a_budget_needs_a_value_of_every_fault_flood_and_switchover() {
    let mut run = Run::of(40);
    run.writes(0..8).fault("kill", &["c1"], 4..5).fault("kill", &["c1"], 30..31);
    run.at(2, flood(1, 0..2, 1)).at(22, flood(2, 20..22, 1));
    run.at(2, switchover(1)).at(25, switchover(24));
    run.check("shard_gap_ms", Verdict::Inconclusive, "was not measured for every fault");
    run.check("quiet_write_ms", Verdict::Inconclusive, "was not measured");
    run.check("switchover_pause_ms", Verdict::Inconclusive, "was not measured");
}

#[test]
fn an_outage_counts_with_its_whole_length() {
    // During the fault, after it, long after it, and through a second one.
    for (stop_s, second_s) in [(6, None), (12, None), (68, None), (6, Some(100))] {
        let mut run = Run::of(stop_s + 532);
        run.writes(0..stop_s).samples(0..1, &healthy()).fault("starve", &["c1"], 5..10);
        if let Some(at_s) = second_s {
            run.fault("kill", &["c1"], at_s..at_s + 5);
        }
        let report = run.judged(&[("write_gap_ms_max", 60_000.0), ("client_gap_ms_max", 60_000.0)]);
        assert!(report.summary.contains("pause of writes was 532 s"), "{}", report.summary);
        assert_eq!(report.verdict, Verdict::BudgetMissed);
        assert!(report.budgets.iter().all(|budget| budget.value == Some(532_000.0)));
    }
    let mut ends = Run::of(70);
    ends.writes(0..6).writes(66..70).fault("kill", &["c1"], 5..10);
    assert_eq!(ends.check("write_gap_ms", Verdict::Pass, "").budgets[0].value, Some(60_100.0));
}

#[test]
fn an_outage_at_the_end_is_reported_without_a_fault_and_after_few_writes() {
    for (kind, written_s) in [("expiry", 5), ("expiry", 1), ("app", 5)] {
        let mut run = Run { kind, ..Run::of(written_s + 532) };
        run.writes(0..written_s).samples(0..1, &healthy());
        let summary = run.at(9, EventKind::WaitMissed { text: String::new() }).judged(&[]).summary;
        assert!(summary.contains("pause of writes was 532 s"), "{kind}: {summary}");
    }
}

#[test]
fn a_shard_whose_writes_fail_is_out_although_others_are_served() {
    let mut run = Run::of(30);
    run.writes(0..30).fault("kill", &["c1"], 5..10);
    for at_s in 5..30 {
        run.write(1, None, at_s * SECOND, SECOND);
    }
    assert_eq!(run.check("shard_gap_ms", Verdict::Pass, "").budgets[0].value, Some(25_000.0));
    run.write(1, Some(2), 30 * SECOND + MS, SECOND - MS);
    assert_eq!(run.check("shard_gap_ms", Verdict::Pass, "").budgets[0].value, Some(26_000.0));
}

#[test]
fn the_wait_of_a_client_that_writes_seldom_is_shown() {
    let mut run = Run::of(20);
    run.write(0, Some(1), SECOND, MS).write(0, Some(1), 5 * SECOND, 6_650 * MS);
    let page = report::html(&run.fault("kill", &NODES, 5..10).judged(&[]));
    assert!(page.contains("<b>6.65 s</b><span>longest wait of a client"));
}

#[test]
fn faults_of_one_kind_and_different_extents_have_rows_of_their_own() {
    let mut run = Run::of(20);
    run.writes(0..20).fault("kill", &["a1", "a2"], 1..2).fault("kill", &["b1", "b2"], 3..4);
    run.fault("kill", &NODES, 5..6).fault("kill", &["a1"], 7..8).fault(
        "kill",
        &["a1", "b1"],
        9..10,
    );
    let report = run.judged(&[]);
    let rows = Vec::from_iter(report.recovery.iter().map(|row| (row.extent.as_str(), row.count)));
    assert_eq!(
        rows,
        [("all nodes", 1), ("nodes of several zones", 1), ("one node", 1), ("one zone", 2)]
    );
    assert!(report::html(&report).contains("<b>kill</b> all nodes"));
}
