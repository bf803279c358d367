//! `anchorhold chaos run` and `replay`.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anchorhold_chaos::driver::{DriverKind, INSIDE_VARIABLE, namespaces_available};
use anchorhold_chaos::etcd::{self, EtcdConfig};
use anchorhold_chaos::judge::{self, Sums};
use anchorhold_chaos::mutants::NodeMutant;
use anchorhold_chaos::report::Report;
use anchorhold_chaos::run::{self, RunConfig, RunOutcome, RunProgress};
use anchorhold_chaos::run_directory::{AskedOfRun, RunDirectory};
use anchorhold_chaos::scenario::{ROUNDS_MAX, Scenario};
use anchorhold_client::escape_controls;
use anchorhold_commands::context::duration::run_minutes;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format, error_text, narrate, tell, tell_lines};
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;

use super::app::{self, AppArgs};
use super::interrupt::Interrupt;
use super::{doctor, sum, validate};

/// Flags of `chaos run`.
#[derive(Args, Debug)]
#[command(override_usage = "anchorhold chaos run [OPTIONS] <SCENARIO | --all>")]
pub(crate) struct RunArgs {
    /// Name of a built-in scenario, or a scenario file
    #[arg(required_unless_present = "all")]
    scenario: Option<String>,
    /// Run every built-in scenario in turn, and print the totals
    #[arg(long, conflicts_with_all = ["scenario", "out"])]
    all: bool,
    /// Only validate the scenario, and start nothing
    #[arg(long, conflicts_with = "all")]
    check: bool,
    #[command(flatten)]
    how: HowArgs,
    /// Random seed [default: the scenario's, else a random one]
    #[arg(long)]
    seed: Option<u64>,
}

/// Flags of `chaos replay`.
#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// The directory of the run
    run: PathBuf,
    #[command(flatten)]
    how: HowArgs,
}

/// How to run, whatever is run.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct HowArgs {
    /// Override the scenario's number of rounds: at most 100,000
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::new().range(..=u64::from(ROUNDS_MAX)))]
    pub(super) rounds: Option<usize>,
    /// Repeat the phases for this long: minutes, or a duration such as 2h; at most 7d
    #[arg(long, value_name = "MINUTES", conflicts_with = "rounds", value_parser = run_minutes)]
    pub(super) minutes: Option<f64>,
    /// How to run the nodes
    #[arg(long, default_value = "process", value_parser = ["process", NETNS])]
    pub(super) driver: String,
    /// System under test: Anchorhold, or etcd with the same faults for comparison
    #[arg(long, default_value = "anchorhold", value_parser = ["anchorhold", ETCD])]
    pub(super) system: String,
    /// Where to keep the run; must not exist yet [default: chaos-runs/SCENARIO-SEED]
    #[arg(long, value_name = "DIR")]
    pub(super) out: Option<PathBuf>,
    /// The node binary [default: this one; `etcd` for etcd]
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// The binary of the previous release, on which the nodes start in an upgrade scenario
    #[arg(long, value_name = "FILE")]
    pub(super) previous_binary: Option<PathBuf>,
    #[command(flatten)]
    pub(super) app: AppArgs,
    /// Use TLS for nodes and clients, with a CA created for the run
    #[arg(long)]
    pub(super) tls: bool,
    /// Keep the nodes' data too
    #[arg(long)]
    pub(super) keep_data: bool,
    /// Override a setting on all nodes, such as consensus.heartbeat_ms=50
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(super) settings: Vec<String>,
    /// Inject a known bug to check that it is detected: NAME or NAME@NODE; see `chaos mutants
    /// --list`
    #[arg(long = "mutant", value_name = "NAME[@NODE]")]
    pub(super) mutants: Vec<NodeMutant>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Format,
}

/// The result of `chaos run --all`.
#[derive(Serialize)]
struct AllView<'a> {
    #[serde(flatten)]
    sums: &'a Sums,
    not_judged: &'a [&'static str],
    /// For lack of a chaos build.
    skipped: &'a [&'static str],
}

impl HowArgs {
    /// What else than the scenario is asked for, to be written down.
    fn asked(&self) -> AskedOfRun {
        AskedOfRun {
            system: (self.system == ETCD).then(|| ETCD.to_owned()),
            rounds: self.rounds,
            minutes: self.minutes,
            settings: self.settings.clone(),
            tls: self.tls,
            app: self.app.is_given(),
        }
    }

    fn driver(&self) -> DriverKind {
        if self.driver == NETNS { DriverKind::Namespaces } else { DriverKind::Process }
    }

    /// These, or where they say nothing, as a run before was asked for.
    fn or_as(mut self, before: AskedOfRun, driver: String) -> Self {
        if let Some(system) = before.system {
            self.system = system;
        }
        if self.driver != NETNS {
            self.driver = driver;
        }
        if self.rounds.is_none() && self.minutes.is_none() {
            (self.rounds, self.minutes) = (before.rounds, before.minutes);
        }
        if self.settings.is_empty() {
            self.settings = before.settings;
        }
        self.tls |= before.tls;
        self
    }
}

/// Runs a scenario, or all. Returns the exit code that says what it showed.
///
/// # Errors
/// If it cannot be run.
pub(crate) async fn run(args: RunArgs) -> anyhow::Result<ExitCode> {
    let Some(named) = args.scenario else { return run_all(args.seed, args.how).await };
    let (scenario, text) = Scenario::load(&named)?;
    if args.check {
        if args.how.system == ETCD {
            etcd::check(&scenario)?;
        }
        validate::run(&scenario, args.how.driver(), &args.how.settings, args.how.output)?;
        return Ok(ExitCode::SUCCESS);
    }
    let seed = args.seed.or(scenario.seed).unwrap_or_else(rand::random);
    alone(scenario, text, seed, &named, args.how).await
}

/// Runs a scenario as the whole of a command.
async fn alone(
    scenario: Scenario,
    text: String,
    seed: u64,
    named: &str,
    how: HowArgs,
) -> anyhow::Result<ExitCode> {
    let format = how.output;
    let report = one(scenario, text, seed, named, how, &Interrupt::listen()).await?;
    output::print_data(format, &report)?;
    Ok(ExitCode::from(report.verdict.exit_code()))
}

/// Runs every scenario.
async fn run_all(seed: Option<u64>, how: HowArgs) -> anyhow::Result<ExitCode> {
    let hooks = doctor::has_hooks(&binary(&how)?)?;
    let (mut scenarios, mut skipped) = (Vec::new(), Vec::new());
    for name in Scenario::shipped() {
        let (scenario, text) = Scenario::load(name)?;
        if scenario.needs_hooks() && !hooks {
            skipped.push(name);
        } else if scenario.needs_previous_binary() && how.previous_binary.is_none() {
            tell(&format!("{name} is left out: it needs --previous-binary"));
        } else {
            scenarios.push((name, (scenario, text)));
        }
    }
    let interrupt = Interrupt::listen();
    let (reports, unjudged) = in_turn(scenarios, &interrupt, async |name, (scenario, text)| {
        let seed = seed.or(scenario.seed).unwrap_or_else(rand::random);
        one(scenario, text, seed, name, how.clone(), &interrupt).await
    })
    .await;
    let mut sums = Sums::of(&reports);
    sums.add_unjudged(unjudged.len());
    narrate(how.output, &format!("\n{}", sum::render(&sums)))?;
    if !unjudged.is_empty() {
        narrate(how.output, &format!("\nnot run, or not judged: {}", unjudged.join(", ")))?;
    }
    if !skipped.is_empty() {
        narrate(how.output, &format!("\nskipped, because {NEEDS_BUILD}: {}", skipped.join(", ")))?;
    }
    let view = AllView { sums: &sums, not_judged: &unjudged, skipped: &skipped };
    output::print_data(how.output, &view)?;
    // What was skipped proves nothing.
    let code = match sums.exit_code {
        PASSED | BUDGET_MISSED if !skipped.is_empty() => INCONCLUSIVE,
        code => code,
    };
    Ok(ExitCode::from(code))
}

/// Runs one after the other, whatever the ones before it showed, until it is interrupted. Returns the
/// reports, and the names of those that have none.
async fn in_turn<T, R>(
    scenarios: Vec<(&'static str, T)>,
    interrupt: &Interrupt,
    mut run: impl AsyncFnMut(&'static str, T) -> anyhow::Result<R>,
) -> (Vec<R>, Vec<&'static str>) {
    let (mut reports, mut unjudged) = (Vec::new(), Vec::new());
    for (name, scenario) in scenarios {
        if interrupt.has_come() {
            unjudged.push(name);
            continue;
        }
        match run(name, scenario).await {
            Ok(report) => reports.push(report),
            Err(error) => {
                tell_lines(&format!("error: {name}: {}", error_text(&error)));
                unjudged.push(name);
            }
        }
    }
    (reports, unjudged)
}

/// Runs again what a directory holds.
///
/// # Errors
/// As [`run()`].
pub(crate) async fn replay(args: ReplayArgs) -> anyhow::Result<ExitCode> {
    let described = RunDirectory::open(&args.run)?.description()?;
    ensure!(
        described.driver != anchorhold_chaos::drill::DRIVER,
        "a drill cannot be replayed: it records neither its cluster nor its commands"
    );
    ensure!(
        !described.asked.app || args.how.app.is_given(),
        "this run had an app, and a run does not record its command: give it again with --app"
    );
    let file = args.run.join("run.json").display().to_string();
    let scenario =
        Scenario::parse_with_topology(&file, &described.scenario_text, &described.topology_text)?;
    let mut how = args.how.or_as(described.asked, described.driver);
    if how.mutants.is_empty() {
        let mutants = described.mutants.iter().map(|mutant| mutant.parse::<NodeMutant>());
        how.mutants = mutants.collect::<Result<_, _>>().map_err(anyhow::Error::msg)?;
    }
    let name = scenario.name.clone();
    let (text, seed) = (described.scenario_text, described.seed);
    alone(scenario, text, seed, &name, how).await
}

fn binary(how: &HowArgs) -> anyhow::Result<PathBuf> {
    match &how.binary {
        Some(binary) => Ok(binary.clone()),
        None => std::env::current_exe().context("cannot find this binary"),
    }
}

/// Runs one scenario, and judges and prints what it showed.
///
/// # Errors
/// If there is nothing to judge: the harness could not do what it was asked.
pub(super) async fn one(
    mut scenario: Scenario,
    scenario_text: String,
    seed: u64,
    named: &str,
    how: HowArgs,
    interrupt: &Interrupt,
) -> anyhow::Result<Report> {
    if let Some(rounds) = how.rounds {
        scenario.set_rounds(rounds.max(1));
    }
    let time_max = how.minutes.map(|minutes| Duration::from_secs_f64(60.0 * minutes.max(0.0)));
    if time_max.is_some() {
        scenario.rounds = usize::MAX;
    }
    if how.system == ETCD {
        ensure!(time_max.is_none(), "--minutes is not for etcd: say how many --rounds");
        ensure!(!how.tls, "--tls is not for etcd");
        ensure!(!how.app.is_given(), "--app is not for etcd");
        return on_etcd(scenario, scenario_text, seed, named, how, interrupt).await;
    }
    let driver = how.driver();
    if driver == DriverKind::Namespaces && std::env::var_os(INSIDE_VARIABLE).is_none() {
        return Err(within_a_network_of_its_own());
    }
    run::check_previous_binary(&scenario, how.previous_binary.as_deref())?;
    let binary = binary(&how)?;
    let (name, asked) = (scenario.name.clone(), how.asked());
    let directory = new_directory(&how, &name, seed)?;
    let config = RunConfig {
        driver,
        replay: replay_command(named, seed, &how, scenario.rounds),
        has_hooks: doctor::has_hooks(&binary)?,
        scenario,
        scenario_text,
        seed,
        directory: directory.clone(),
        binary,
        keeps_data: how.keep_data,
        node_arguments: how.settings.iter().map(|setting| format!("--set={setting}")).collect(),
        time_max,
        app: how.app.command()?,
        mutants: how.mutants,
        asked,
    };
    tell(&format!("{name}, seed {seed}, everything is kept in {}", directory.display()));
    let is_live = std::io::stderr().is_terminal();
    let progress = Box::new(move |progress: &RunProgress| show(progress, is_live));
    let running = run::run_from_release(config, how.previous_binary, progress);
    let outcome = tokio::select! {
        outcome = running => outcome,
        // Dropping the run ends its cluster.
        () = interrupt.come() => Err(anyhow!("interrupted: the cluster was ended")),
    };
    if is_live {
        tell("");
    }
    finish(outcome, &directory, how.output)
}

/// Runs one scenario on etcd.
async fn on_etcd(
    scenario: Scenario,
    scenario_text: String,
    seed: u64,
    named: &str,
    how: HowArgs,
    interrupt: &Interrupt,
) -> anyhow::Result<Report> {
    let name = format!("{}-{ETCD}", scenario.name);
    let directory = new_directory(&how, &name, seed)?;
    let (rounds, asked) = (scenario.rounds, how.asked());
    let config = EtcdConfig {
        asked,
        scenario,
        scenario_text,
        seed,
        directory: directory.clone(),
        binary: how.binary.unwrap_or_else(|| PathBuf::from(ETCD)),
        replay: format!(
            "anchorhold chaos run {named} --system {ETCD} --seed {seed} --rounds {rounds}"
        ),
    };
    tell(&format!("{name}, seed {seed}, everything is kept in {}", directory.display()));
    let is_live = std::io::stderr().is_terminal();
    let running = etcd::run(config, move |progress| show(progress, is_live));
    let outcome = tokio::select! {
        outcome = running => outcome,
        // etcd ends when its parent does.
        () = interrupt.come() => Err(anyhow!("interrupted: the cluster was ended")),
    };
    finish(outcome, &directory, how.output)
}

fn replay_command(named: &str, seed: u64, how: &HowArgs, rounds: usize) -> String {
    let mut command = format!("anchorhold chaos run {named} --seed {seed}");
    match how.minutes {
        Some(minutes) => command.push_str(&format!(" --minutes {minutes}")),
        None => command.push_str(&format!(" --rounds {rounds}")),
    }
    if how.driver == NETNS {
        command.push_str(&format!(" --driver {NETNS}"));
    }
    if how.tls {
        command.push_str(" --tls");
    }
    if let Some(binary) = &how.previous_binary {
        command.push_str(&format!(" --previous-binary {}", binary.display()));
    }
    how.settings.iter().for_each(|setting| command.push_str(&format!(" --set {setting}")));
    how.mutants.iter().for_each(|mutant| command.push_str(&format!(" --mutant {mutant}")));
    command + &how.app.flags()
}

/// Where to keep a run.
///
/// # Errors
/// If another run is kept there: it would be judged in place of this one, which cannot begin.
fn new_directory(how: &HowArgs, name: &str, seed: u64) -> anyhow::Result<PathBuf> {
    let usual = || free_directory(&Path::new("chaos-runs").join(format!("{name}-{seed}")));
    let directory = how.out.clone().unwrap_or_else(usual);
    let is_taken = RunDirectory::open(&directory).is_ok();
    ensure!(!is_taken, "{} holds a run already: each has its own", directory.display());
    Ok(directory)
}

/// A path that nothing takes yet: this one, or one with a number behind it.
pub(super) fn free_directory(base: &Path) -> PathBuf {
    let numbered = |number: u32| PathBuf::from(format!("{}.{number}", base.display()));
    let mut names = std::iter::once(base.to_owned()).chain((2..).map(numbered));
    names.find(|path| !path.exists()).unwrap_or_else(|| base.to_owned())
}

/// One line that is written over, or a line every ten seconds where nobody looks.
fn show(progress: &RunProgress, is_live: bool) {
    let RunProgress { phase, faults, operations: [acknowledged, failed, unknown], .. } = progress;
    let seconds = progress.elapsed.as_secs();
    let faults = if faults.is_empty() { "no fault".to_owned() } else { faults.join(", ") };
    let line = format!(
        "{seconds:>5} s  {phase}: {faults} | {} acknowledged, {failed} failed, {unknown} unknown | {}",
        output::thousands(*acknowledged),
        progress.cluster
    );
    if is_live {
        eprint!("\r\x1b[2K{}", escape_controls(&line));
    } else if seconds.is_multiple_of(10) {
        tell(&line);
    }
}

/// Judges what came of it and prints it.
fn finish(
    outcome: anyhow::Result<RunOutcome>,
    directory: &Path,
    format: Format,
) -> anyhow::Result<Report> {
    match outcome {
        Ok(outcome) => narrate(format, &render(&outcome))?,
        Err(error) => tell_lines(&format!("error: {}", error_text(&error))),
    }
    let judged = RunDirectory::open(directory).and_then(|run| {
        tell("checking the history, which takes minutes after a long run");
        let report = judge::check(&run)?;
        judge::write(&report, &run)?;
        Ok((report, run))
    });
    let (report, run) = judged?;
    narrate_verdict(&report, &run, format)?;
    Ok(report)
}

/// Prints the end of a run: its errors, the reasons for its verdict, and the verdict in a sentence.
pub(super) fn narrate_verdict(
    report: &Report,
    run: &RunDirectory,
    format: Format,
) -> anyhow::Result<()> {
    if report.regions.is_some() {
        narrate(format, &format!("\n{}", super::judge::regions(report).trim_start()))?;
    }
    if !report.phases_left_out.is_empty() {
        let names = report.phases_left_out.join(", ");
        narrate(format, &format!("\nphases left out, because {NEEDS_BUILD}: {names}"))?;
    }
    if let Some(lines) = app::last_lines(report) {
        narrate(format, &format!("\n{lines}"))?;
    }
    let mut facts: Vec<_> = super::judge::errors(report).map(|line| ("errors", line)).collect();
    facts.extend(report.notes.iter().map(|note| ("note", note.clone())));
    facts.extend(report.reasons.iter().map(|reason| ("problem", reason.clone())));
    if !facts.is_empty() {
        narrate(format, &format!("\n{}", output::facts(&facts)))?;
    }
    let summary = escape_controls(&report.summary);
    narrate(format, &format!("\nreport: {}\n\n{summary}", run.report_html().display()))
}

/// Runs this very command again within user and network namespaces of its own. Returns only if that
/// is not possible.
fn within_a_network_of_its_own() -> anyhow::Error {
    use std::os::unix::process::CommandExt as _;

    if let Err(why) = namespaces_available() {
        let problem = format!("this machine gives no network to the driver {NETNS}: {why}");
        return Failure::new(Exit::NotFound, problem, "use the driver process").into();
    }
    let mut command = std::process::Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "--"]);
    let binary = match std::env::current_exe() {
        Ok(binary) => binary,
        Err(error) => return error.into(),
    };
    let arguments = std::env::args_os().skip(1);
    command.arg(binary).args(arguments).env(INSIDE_VARIABLE, "1").exec().into()
}

/// Why something is left out.
const NEEDS_BUILD: &str = "they need a chaos build (`cargo build --profile chaos`)";

/// The driver with a network of packets.
const NETNS: &str = "netns";

/// The other system that scenarios can be run on.
const ETCD: &str = "etcd";

/// Exit code of a run that passed.
const PASSED: u8 = 0;
/// Exit code of a run whose times were above a budget.
const BUDGET_MISSED: u8 = 2;
/// Exit code of a run that decides nothing.
const INCONCLUSIVE: u8 = 3;

fn render(outcome: &RunOutcome) -> String {
    let listed = |items: &[String]| match items {
        [] => "none".to_owned(),
        items => items.join("; "),
    };
    output::facts(&[
        ("faults", outcome.faults.to_string()),
        ("acknowledged", output::thousands(outcome.acknowledged)),
        ("not recovered", listed(&outcome.waits_missed)),
        ("nodes that ended by themselves", listed(&outcome.deaths)),
        ("harness errors", listed(&outcome.harness_errors)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIOS: [(&str, bool); 4] =
        [("calm", true), ("smoke", false), ("swarm", true), ("soak", true)];

    #[tokio::test]
    async fn a_run_that_cannot_be_judged_keeps_no_other_from_being_run() {
        let (_sender, interrupt) = Interrupt::by_hand();
        let run = async |name, is_judged| if is_judged { Ok(name) } else { Err(anyhow!("torn")) };
        let (reports, unjudged) = in_turn(SCENARIOS.into(), &interrupt, run).await;
        assert_eq!((reports, unjudged), (vec!["calm", "swarm", "soak"], vec!["smoke"]));
    }

    #[tokio::test]
    async fn nothing_is_run_any_more_once_it_was_interrupted() {
        let (sender, interrupt) = Interrupt::by_hand();
        let run = async |name, _| {
            sender.send_replace(name == "smoke");
            Ok(name)
        };
        let (reports, unjudged) = in_turn(SCENARIOS.into(), &interrupt, run).await;
        assert_eq!((reports, unjudged), (vec!["calm", "smoke"], vec!["swarm", "soak"]));
    }

    #[test]
    fn a_run_is_made_again_as_it_was_asked_for() {
        let asked = HowArgs {
            driver: NETNS.to_owned(),
            system: "anchorhold".to_owned(),
            rounds: Some(3),
            tls: true,
            settings: vec!["a=1".to_owned()],
            ..HowArgs::default()
        };
        assert_eq!(
            replay_command("calm", 5, &asked, 3),
            "anchorhold chaos run calm --seed 5 --rounds 3 --driver netns --tls --set a=1"
        );
        let plain = || HowArgs { driver: "process".to_owned(), ..HowArgs::default() };
        let again = plain().or_as(asked.asked(), asked.driver.clone());
        assert_eq!((again.rounds, again.driver.as_str()), (Some(3), NETNS));
        assert_eq!((&again.settings, again.tls), (&asked.settings, true));
        let shorter = HowArgs { minutes: Some(1.0), ..plain() };
        let shorter = shorter.or_as(asked.asked(), asked.driver.clone());
        assert_eq!((shorter.rounds, shorter.minutes), (None, Some(1.0)));
        let of_etcd = HowArgs { system: ETCD.to_owned(), ..plain() }.asked();
        assert_eq!(plain().or_as(of_etcd, "process".to_owned()).system, ETCD);
    }
}
