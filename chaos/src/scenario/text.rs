//! From text to a checked scenario, with the place of everything that is wrong.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anchorhold_cluster::Topology;
use anchorhold_model::FEATURE_MAP_BYTES_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;

use super::{
    Command, CommandKind, Condition, DamagedFile, Expectation, FAILPOINTS, Fault, FaultKind,
    FaultSettings, Phase, Pick, Place, ROUNDS_MAX, ROWS, Reshape, Row, Scenario, ScenarioError,
    Selector, SwarmConfig, failpoint, swarm,
};
use crate::judge::{BUDGETS, Budget, Invariant, Statistic};
use crate::workload::{WorkloadConfig, at_most, count};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScenarioText {
    name: Spanned<String>,
    about: String,
    like: Option<Spanned<String>>,
    topology: Spanned<String>,
    seed: Option<u64>,
    rounds: Option<Spanned<u32>>,
    timeout_s: Option<Spanned<f64>>,
    #[serde(default, rename = "workload")]
    workloads: Vec<Spanned<toml::Table>>,
    #[serde(default, rename = "phase")]
    phases: Vec<Spanned<PhaseText>>,
    split_every_s: Option<Spanned<f64>>,
    merge_every_s: Option<Spanned<f64>>,
    move_every_s: Option<Spanned<f64>>,
    #[serde(default)]
    node_settings: Vec<String>,
    tmpfs_bytes: Option<u64>,
    #[serde(default)]
    invariants: Vec<Spanned<String>>,
    #[serde(default)]
    budgets: BTreeMap<Spanned<String>, Spanned<f64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PhaseText {
    name: Spanned<String>,
    for_s: Spanned<f64>,
    #[serde(default, rename = "fault")]
    faults: Vec<Spanned<FaultText>>,
    #[serde(default, rename = "command")]
    commands: Vec<Spanned<toml::Table>>,
    #[serde(default)]
    optional: bool,
    split_every_s: Option<Spanned<f64>>,
    merge_every_s: Option<Spanned<f64>>,
    move_every_s: Option<Spanned<f64>>,
    swarm: Option<Spanned<SwarmText>>,
    #[serde(default)]
    wait: Vec<Spanned<String>>,
    wait_max_s: Option<Spanned<f64>>,
}

#[derive(Deserialize)]
struct FaultText {
    kind: Spanned<String>,
    target: Option<Spanned<String>>,
    after_s: Option<Spanned<f64>>,
    for_s: Option<Spanned<f64>>,
    /// Settings: which are allowed is the kind's business.
    #[serde(flatten)]
    settings: BTreeMap<String, toml::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SwarmText {
    faults: Option<Vec<Spanned<String>>>,
    without: Option<Vec<Spanned<String>>>,
    enable: Option<Spanned<f64>>,
    mean_between_s: Spanned<f64>,
    lasts_s_min: Spanned<f64>,
    lasts_s_max: Spanned<f64>,
    concurrent_max: Option<Spanned<u32>>,
    quorum_guard: bool,
    #[serde(default)]
    spare_first_node: bool,
}

/// A place and what is wrong there.
type Wrong = (Range<usize>, String);

/// How long all of it may take, unless the scenario says so.
const TIMEOUT_S: f64 = 1_800.0;
/// How long waits may take, unless the phase says so.
const WAIT_MAX_S: f64 = 60.0;
/// The longest time that a scenario can name: a week.
const SECONDS_MAX: f64 = 604_800.0;
/// Workloads of a scenario, at most.
const WORKLOADS_MAX: usize = 32;
/// Faults that a swarm draws for one phase on average, or has on at once, at most.
const SWARM_FAULTS_MAX: u32 = 100_000;
/// Writers of a flood, and anchors in all their calls at one moment, at most.
const FLOOD_WRITERS_MAX: u32 = 100_000;
const FLOOD_ANCHORS_MAX: u32 = 1_000_000;
/// The longest wait before a node is killed during a failover: 10 minutes.
const KILL_WITHIN_MS_MAX: u64 = 600_000;

pub(super) fn parse(
    file: &str,
    text: &str,
    topology: Option<&str>,
) -> Result<Scenario, ScenarioError> {
    let parsed: Result<ScenarioText, _> = toml::from_str(text);
    let parsed = parsed.map_err(|error| {
        let span = error.span().unwrap_or(0..0);
        at(file, text, span.start, error.message().trim().to_owned())
    })?;
    build(file, text, parsed, topology)
        .map_err(|(span, problem)| at(file, text, span.start, problem))
}

fn at(file: &str, text: &str, offset: usize, problem: String) -> ScenarioError {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().map_or(0, |start| start.chars().count()) + 1;
    let shown = text.lines().nth(line - 1).unwrap_or_default().to_owned();
    let marker = format!("{}^", " ".repeat(column - 1));
    ScenarioError { file: file.to_owned(), line, column, problem, text: shown, marker }
}

fn build(
    file: &str,
    text: &str,
    parsed: ScenarioText,
    topology: Option<&str>,
) -> Result<Scenario, Wrong> {
    check_name(&parsed.name)?;
    let base = Path::new(file).parent().unwrap_or(Path::new(""));
    let wrong_topology = |problem: String| (parsed.topology.span(), problem);
    let (topology_file, topology_text) = match topology {
        Some(text) => (parsed.topology.get_ref().clone(), text.to_owned()),
        None => super::topology_text(parsed.topology.get_ref(), base).map_err(wrong_topology)?,
    };
    let topology = Topology::parse(&topology_file, &topology_text)
        .map_err(|error| wrong_topology(error.to_string()))?;
    let places = super::places(&topology);
    let (workloads, workload_regions) = workloads(text, &parsed.workloads, &places)?;
    let phases = parsed.phases.into_iter().map(|phase| build_phase(text, phase, &places));
    let rounds = parsed.rounds.as_ref().map_or(1, |rounds| *rounds.get_ref());
    if !(1..=ROUNDS_MAX).contains(&rounds) {
        let span = parsed.rounds.map_or(0..0, |rounds| rounds.span());
        return Err((span, format!("rounds must be at least 1 and at most {ROUNDS_MAX}")));
    }
    let usual = Reshape {
        split_every: every("split_every_s", parsed.split_every_s.as_ref())?,
        merge_every: every("merge_every_s", parsed.merge_every_s.as_ref())?,
        move_every: every("move_every_s", parsed.move_every_s.as_ref())?,
    };
    let mut scenario = Scenario {
        name: parsed.name.get_ref().clone(),
        about: parsed.about,
        topology,
        topology_text,
        seed: parsed.seed,
        rounds: rounds as usize,
        timeout: seconds("timeout_s", parsed.timeout_s.as_ref(), TIMEOUT_S)?,
        workloads,
        workload_regions,
        phases: phases.collect::<Result<_, _>>()?,
        node_settings: parsed.node_settings,
        tmpfs_bytes: parsed.tmpfs_bytes,
        invariants: invariants(&parsed.invariants)?,
        budgets: budgets(parsed.budgets)?,
    };
    if let Some(like) = &parsed.like {
        complete(&mut scenario, like.get_ref(), &places)
            .map_err(|problem| (like.span(), problem))?;
    }
    check_whole(&scenario).map_err(|problem| (parsed.name.span(), problem.to_owned()))?;
    for phase in &mut scenario.phases {
        phase.reshape = phase.reshape.or(usual);
    }
    Ok(scenario)
}

fn check_whole(scenario: &Scenario) -> Result<(), &'static str> {
    if scenario.phases.is_empty() {
        return Err("there is no phase: add a [[phase]] with a name and for_s");
    }
    let expires = scenario.workloads.iter().any(|one| matches!(one, WorkloadConfig::Expiry(_)));
    if expires && scenario.commands().any(|kind| matches!(kind, CommandKind::Failover { .. })) {
        return Err("the workload `expiry` cannot be checked across a failover: drop one of them");
    }
    check_tmpfs(scenario)
}

fn check_tmpfs(scenario: &Scenario) -> Result<(), &'static str> {
    let Some(bytes) = scenario.tmpfs_bytes else {
        let mut kinds = scenario.commands();
        return match kinds
            .any(|it| matches!(it, CommandKind::Check(Expectation::DeletesFreeSpace { .. })))
        {
            true => Err("the check `deletes_free_space` needs tmpfs_bytes"),
            false => Ok(()),
        };
    };
    if !(50_000_000..=4_000_000_000).contains(&bytes) {
        return Err("tmpfs_bytes must be from 50000000 to 4000000000");
    }
    // The harness does not see the nodes' files.
    let needs_files = |kind: &FaultKind| {
        use FaultKind::{BitFlip, Copy, PowerLoss, TornTail, Wipe};
        matches!(kind, BitFlip | Copy | PowerLoss | TornTail | Wipe)
    };
    if scenario.kinds().iter().any(needs_files) || scenario.needs_previous_binary() {
        return Err(
            "tmpfs_bytes rules out upgrades, and faults that read or change a node's files",
        );
    }
    Ok(())
}

fn check_regions<'a>(
    regions: impl IntoIterator<Item = &'a String>,
    places: &BTreeMap<String, Place>,
) -> Result<(), String> {
    let check = |region: &String| Selector::Region(Pick::Named(region.clone())).check(places);
    regions.into_iter().try_for_each(check)
}

/// Takes workloads, invariants and phases from a shipped scenario where this one has none.
fn complete(
    scenario: &mut Scenario,
    like: &str,
    places: &BTreeMap<String, Place>,
) -> Result<(), String> {
    let text = Scenario::shipped_text(like).ok_or_else(|| {
        let known: Vec<_> = Scenario::shipped().collect();
        format!("there is no scenario {like:?}: write one of {}", known.join(", "))
    })?;
    let other = Scenario::parse(like, text).map_err(|error| error.to_string())?;
    if scenario.workloads.is_empty() {
        check_regions(other.workload_regions.values(), places)?;
        scenario.workloads.clone_from(&other.workloads);
        scenario.workload_regions.clone_from(&other.workload_regions);
    }
    if scenario.invariants.is_empty() {
        scenario.invariants.clone_from(&other.invariants);
    }
    if scenario.phases.is_empty() {
        for fault in other.phases.iter().flat_map(|phase| &phase.faults) {
            fault.target.check(places)?;
        }
        check_regions(other.commands().flat_map(CommandKind::regions), places)?;
        scenario.phases = other.phases;
    }
    Ok(())
}

fn check_name(name: &Spanned<String>) -> Result<(), Wrong> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let text = name.get_ref();
    if (1..=63).contains(&text.len()) && text.chars().all(allowed) {
        return Ok(());
    }
    Err((name.span(), format!("the name {text:?} must be 1 to 63 of a-z, 0-9 and '-'")))
}

fn seconds(name: &str, value: Option<&Spanned<f64>>, default: f64) -> Result<Duration, Wrong> {
    let Some(value) = value else { return Ok(Duration::from_secs_f64(default)) };
    let number = *value.get_ref();
    if !(0.0..=SECONDS_MAX).contains(&number) {
        let problem = format!("{name} is {number}; it is seconds from 0 to {SECONDS_MAX}");
        return Err((value.span(), problem));
    }
    Ok(Duration::from_secs_f64(number))
}

/// The workloads, and the regions of those that name one.
fn workloads(
    text: &str,
    tables: &[Spanned<toml::Table>],
    places: &BTreeMap<String, Place>,
) -> Result<(Vec<WorkloadConfig>, BTreeMap<usize, String>), Wrong> {
    if let Some(table) = tables.get(WORKLOADS_MAX) {
        return Err((table.span(), format!("a scenario has at most {WORKLOADS_MAX} workloads")));
    }
    let (mut configs, mut regions) = (Vec::new(), BTreeMap::new());
    for (index, table) in tables.iter().enumerate() {
        let (span, mut table) = (table.span(), table.get_ref().clone());
        if let Some(region) = table.remove("region") {
            let wrong = |problem| (named_in(text, span.clone(), "`region`"), problem);
            let name = region.as_str().map(str::to_owned);
            let name = name.ok_or_else(|| wrong("region must be a name".to_owned()))?;
            check_regions([&name], places).map_err(wrong)?;
            regions.insert(index, name);
        }
        let config: WorkloadConfig = from_table(text, &span, table)?;
        config.validate().map_err(|problem| (named_in(text, span, &problem), problem))?;
        configs.push(config);
    }
    Ok((configs, regions))
}

fn from_table<T: DeserializeOwned>(
    text: &str,
    span: &Range<usize>,
    table: toml::Table,
) -> Result<T, Wrong> {
    table.try_into().map_err(|error| {
        let problem = toml::de::Error::message(&error).trim().to_owned();
        (named_in(text, span.clone(), &problem), problem)
    })
}

fn build_command(
    text: &str,
    table: &Spanned<toml::Table>,
    places: &BTreeMap<String, Place>,
) -> Result<Command, Wrong> {
    let (span, mut table) = (table.span(), table.get_ref().clone());
    let after = table.remove("after_s").map(|value| {
        let number = value.as_float().or_else(|| value.as_integer().map(|whole| whole as f64));
        Spanned::new(named_in(text, span.clone(), "`after_s`"), number.unwrap_or(f64::NAN))
    });
    let after = seconds("after_s", after.as_ref(), 0.0)?;
    let kind: CommandKind = from_table(text, &span, table)?;
    if let CommandKind::Failover { kill_within_ms: Some(ms), .. } = kind {
        at_most("kill_within_ms", ms, KILL_WITHIN_MS_MAX)
            .map_err(|problem| (named_in(text, span.clone(), &problem), problem))?;
    }
    if let CommandKind::Flood { writers, batch, for_s } = kind {
        check_flood(writers, batch.unwrap_or(1), for_s)
            .map_err(|problem| (named_in(text, span.clone(), &problem), problem))?;
    }
    if let CommandKind::Check(expectation) = &kind {
        check_expectation(expectation, places).map_err(|problem| (span.clone(), problem))?;
    }
    check_regions(kind.regions(), places).map_err(|problem| (span, problem))?;
    Ok(Command { kind, after })
}

fn check_expectation(
    expectation: &Expectation,
    places: &BTreeMap<String, Place>,
) -> Result<(), String> {
    let check = |node: &String| Selector::Node(Pick::Named(node.clone())).check(places);
    match expectation {
        Expectation::WritesSucceed { at } | Expectation::StatusFails { at } => {
            if at.is_empty() {
                return Err("`at` must name at least one node".to_owned());
            }
            at.iter().try_for_each(check)
        }
        Expectation::DrainWaits { node } | Expectation::DeletesFreeSpace { node, .. } => {
            check(node)
        }
        Expectation::CanLose { zone } => Selector::Zone(Pick::Named(zone.clone())).check(places),
        Expectation::LossRebuilt {} => Ok(()),
        Expectation::PairCatchesUp { map_bytes, .. } => {
            count("map_bytes", *map_bytes, u32::try_from(FEATURE_MAP_BYTES_MAX).unwrap_or(u32::MAX))
        }
    }
}

fn check_flood(writers: u32, batch: u32, for_s: u32) -> Result<(), String> {
    count("batch", batch, 1_000)?;
    count("writers", writers, (FLOOD_ANCHORS_MAX / batch).min(FLOOD_WRITERS_MAX))?;
    count("for_s", for_s, 3_600)
}

/// The place within a span of what a message names first, in backticks or as its first word; the
/// span if that is not there.
fn named_in(text: &str, span: Range<usize>, problem: &str) -> Range<usize> {
    let quoted = problem.split('`').nth(1);
    let name = quoted.or_else(|| problem.split(' ').next()).unwrap_or_default();
    // A table in brackets has the span of its header only: it ends where the next one begins.
    let rest = text.get(span.start..).unwrap_or_default();
    let header = span.len().min(rest.len());
    let end = rest.get(header..).and_then(|after| after.find("\n[")).map(|at| header + at);
    let within = rest.get(..end.unwrap_or(rest.len())).unwrap_or_default();
    // As a key, not as a part of another word.
    let is_key = |at: &usize| {
        let behind = within.get(at + name.len()..).unwrap_or_default().trim_start();
        !name.is_empty() && behind.starts_with('=')
    };
    match within.match_indices(name).map(|(at, _)| at).find(is_key) {
        Some(offset) => span.start + offset..span.start + offset + name.len(),
        None => span,
    }
}

fn build_phase(
    text: &str,
    phase: Spanned<PhaseText>,
    places: &BTreeMap<String, Place>,
) -> Result<Phase, Wrong> {
    let phase = phase.into_inner();
    check_name(&phase.name)?;
    let lasts = seconds("for_s", Some(&phase.for_s), 0.0)?;
    let faults = phase.faults.iter().map(|fault| build_fault(text, fault, lasts, places));
    let faults = faults.collect::<Result<_, _>>()?;
    let commands = phase.commands.iter().map(|table| build_command(text, table, places));
    let commands = commands.collect::<Result<_, _>>()?;
    let (mut waits, mut region_waits) = (Vec::new(), Vec::new());
    for name in &phase.wait {
        let wrong = |problem| (name.span(), problem);
        let condition = Condition::try_from(name.get_ref().clone()).map_err(wrong)?;
        check_regions(condition.regions(), places).map_err(wrong)?;
        match condition {
            Condition::Cluster(wait) => waits.push(wait),
            Condition::Regions(wait) => region_waits.push(wait),
        }
    }
    let swarm = phase.swarm.map(|swarm| build_swarm(swarm.into_inner(), lasts)).transpose()?;
    let wait_max = seconds("wait_max_s", phase.wait_max_s.as_ref(), WAIT_MAX_S)?;
    let reshape = Reshape {
        split_every: every("split_every_s", phase.split_every_s.as_ref())?,
        merge_every: every("merge_every_s", phase.merge_every_s.as_ref())?,
        move_every: every("move_every_s", phase.move_every_s.as_ref())?,
    };
    let (name, is_optional) = (phase.name.into_inner(), phase.optional);
    Ok(Phase {
        name,
        lasts,
        faults,
        commands,
        reshape,
        swarm,
        waits,
        region_waits,
        wait_max,
        is_optional,
    })
}

fn every(name: &str, value: Option<&Spanned<f64>>) -> Result<Option<Duration>, Wrong> {
    let Some(value) = value else { return Ok(None) };
    match seconds(name, Some(value), 0.0)? {
        Duration::ZERO => Err((value.span(), format!("{name} must be more than 0"))),
        every => Ok(Some(every)),
    }
}

fn row(name: &Spanned<String>) -> Result<&'static Row, Wrong> {
    Row::named(name.get_ref()).ok_or_else(|| {
        let known: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        let problem = format!("there is no fault {:?}: write {}", name.get_ref(), known.join(", "));
        (name.span(), problem)
    })
}

fn build_fault(
    text: &str,
    fault: &Spanned<FaultText>,
    phase_lasts: Duration,
    places: &BTreeMap<String, Place>,
) -> Result<Fault, Wrong> {
    let span = fault.span();
    let fault = fault.get_ref();
    let row = row(&fault.kind)?;
    let mut settings = FaultSettings::default();
    for (name, value) in &fault.settings {
        set(&mut settings, row, name, value)
            .map_err(|problem| (named_in(text, span.clone(), &format!("`{name}`")), problem))?;
    }
    if row.kind == FaultKind::TornTail
        && settings.file == DamagedFile::Log
        && fault.settings.contains_key("count")
    {
        let problem = "a log is torn where it was not synced: drop `count`, or name another file";
        return Err((named_in(text, span, "`count`"), problem.to_owned()));
    }
    let target = match &fault.target {
        None => Selector::All,
        Some(target) => {
            let wrong = |problem| (target.span(), problem);
            let selector = Selector::parse(target.get_ref()).map_err(wrong)?;
            selector.check(places).map_err(wrong)?;
            selector
        }
    };
    let after = seconds("after_s", fault.after_s.as_ref(), 0.0)?;
    let lasts = fault.for_s.as_ref().map(|_| seconds("for_s", fault.for_s.as_ref(), 0.0));
    let lasts = lasts.transpose()?;
    if phase_lasts < after + lasts.unwrap_or_default() {
        let problem = format!(
            "the fault ends after the phase: after_s and for_s together are at most {}",
            phase_lasts.as_secs_f64()
        );
        return Err((fault.kind.span(), problem));
    }
    Ok(Fault { kind: row.kind, target, after, lasts, settings })
}

fn set(
    settings: &mut FaultSettings,
    row: &Row,
    name: &str,
    value: &toml::Value,
) -> Result<(), String> {
    if !row.settings.contains(&name) {
        let allowed = ["kind", "target", "after_s", "for_s"];
        let allowed: Vec<&str> = allowed.iter().chain(row.settings).copied().collect();
        let (kind, allowed) = (row.name, allowed.join(", "));
        return Err(format!("a fault of kind {kind:?} has no `{name}`: write {allowed}"));
    }
    if name == "file" {
        let found = DamagedFile::NAMES.iter().find(|(known, _)| value.as_str() == Some(*known));
        let (_, file) =
            found.ok_or_else(|| "file must be \"log\", \"snapshot\" or \"state\"".to_owned())?;
        settings.file = *file;
        return Ok(());
    }
    if name == "point" {
        let known: Vec<_> = FAILPOINTS.iter().map(|(name, _)| *name).collect();
        let found = value.as_str().and_then(failpoint);
        settings.point =
            found.ok_or_else(|| format!("point must be one of {}", known.join(", ")))?;
        return Ok(());
    }
    #[expect(clippy::cast_precision_loss, reason = "settings are small numbers")]
    let number = value.as_float().or_else(|| value.as_integer().map(|whole| whole as f64));
    settings.set(name, number.ok_or_else(|| format!("{name} must be a number"))?)
}

fn build_swarm(swarm: SwarmText, phase_lasts: Duration) -> Result<SwarmConfig, Wrong> {
    let list = |names: &Vec<Spanned<String>>| {
        names.iter().map(|name| row(name).map(|row| row.kind)).collect::<Result<Vec<_>, _>>()
    };
    let without = swarm.without.as_ref().map(list).transpose()?.unwrap_or_default();
    let mut kinds: Vec<FaultKind> = match &swarm.faults {
        Some(names) => list(names)?,
        None => ROWS
            .iter()
            .map(|row| row.kind)
            .filter(|kind| !swarm::ONLY_IF_NAMED.contains(kind))
            .collect(),
    };
    kinds.retain(|kind| !without.contains(kind));
    if swarm.quorum_guard
        && let Some(names) = &swarm.faults
        && let Some(name) =
            names.iter().zip(&kinds).find(|(_, kind)| swarm::UNGUARDED.contains(kind))
    {
        let problem =
            format!("{:?} cannot be kept within a zone: drop it, or quorum_guard", name.0);
        return Err((name.0.span(), problem));
    }
    let enable = swarm.enable.as_ref().map_or(1.0, |share| *share.get_ref());
    if !(0.01..=1.0).contains(&enable) {
        let span = swarm.enable.map_or(0..0, |share| share.span());
        return Err((span, format!("enable is {enable}; it is a share from 0.01 to 1")));
    }
    let lasts_min = seconds("lasts_s_min", Some(&swarm.lasts_s_min), 0.0)?;
    let lasts_max = seconds("lasts_s_max", Some(&swarm.lasts_s_max), 0.0)?;
    let mean_between = seconds("mean_between_s", Some(&swarm.mean_between_s), 0.0)?;
    if lasts_max < lasts_min {
        return Err((swarm.lasts_s_max.span(), "lasts_s_max is below lasts_s_min".to_owned()));
    }
    if mean_between < Duration::from_millis(10) {
        let problem = "mean_between_s must be at least 0.01".to_owned();
        return Err((swarm.mean_between_s.span(), problem));
    }
    if mean_between * SWARM_FAULTS_MAX < phase_lasts {
        let problem = format!("for_s / mean_between_s must be at most {SWARM_FAULTS_MAX} faults");
        return Err((swarm.mean_between_s.span(), problem));
    }
    if let Some(max) = &swarm.concurrent_max {
        at_most("concurrent_max", *max.get_ref(), SWARM_FAULTS_MAX)
            .map_err(|problem| (max.span(), problem))?;
    }
    let concurrent_max = swarm.concurrent_max.as_ref().map_or(1, |max| *max.get_ref()) as usize;
    Ok(SwarmConfig {
        kinds,
        enable,
        mean_between,
        lasts_min,
        lasts_max,
        concurrent_max,
        quorum_guard: swarm.quorum_guard,
        spare_first_node: swarm.spare_first_node,
    })
}

fn invariants(names: &[Spanned<String>]) -> Result<Vec<Invariant>, Wrong> {
    let mut invariants = Vec::new();
    for name in names {
        match Invariant::named(name.get_ref()) {
            Some(invariant) => invariants.push(invariant),
            None if name.get_ref() == "all" => return Ok(Invariant::ALL.to_vec()),
            None => {
                let known: Vec<_> = Invariant::ALL.iter().map(|one| one.name()).collect();
                let (name_text, known) = (name.get_ref(), known.join(", "));
                let problem = format!("there is no invariant {name_text:?}: write all, {known}");
                return Err((name.span(), problem));
            }
        }
    }
    Ok(invariants)
}

fn budgets(texts: BTreeMap<Spanned<String>, Spanned<f64>>) -> Result<BTreeMap<String, f64>, Wrong> {
    let mut budgets = BTreeMap::new();
    for (name, bound) in texts {
        if Budget::named(name.get_ref()).is_none() {
            let measures: Vec<_> = BUDGETS.iter().map(|budget| budget.name).collect();
            let ends: Vec<_> = Statistic::ALL.iter().map(|one| one.suffix()).collect();
            let (measures, ends) = (measures.join(", "), ends.join(", "));
            let problem = format!(
                "there is no budget {:?}: write a measure ({measures}) and _ and one of {ends}",
                name.get_ref()
            );
            return Err((name.span(), problem));
        }
        if !bound.get_ref().is_finite() || *bound.get_ref() < 0.0 {
            return Err((bound.span(), "a budget is a number from 0".to_owned()));
        }
        budgets.insert(name.into_inner(), bound.into_inner());
    }
    Ok(budgets)
}
