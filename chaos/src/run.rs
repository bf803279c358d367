//! One run of a scenario, from an empty directory to everything that a judge needs.
//!
//! The runner starts the cluster and the workloads, goes through rounds and phases, does faults
//! and takes them back, waits for what the scenario waits for, reads everything back, and ends what
//! it started. While that goes on it writes down how the cluster stood each second, and how late a
//! sleeper of a millisecond was: a judge must be able to tell a slow cluster from a slow machine.
//!
//! Whatever ends a run early (an error, Ctrl-C, a crash) ends the cluster too: the nodes hang on a
//! pipe that only this process holds.
//!
//! Not here: judging (`judge`), doing a fault (`fault`).

mod app;
mod commands;
mod lateness;
mod pending_faults;
mod phase;
mod reshape;
mod waits;
mod watch;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anchorhold_cluster::{TLS_FOLDER, Topology};
use anyhow::Context as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::timeout;

use self::app::App;
pub use self::app::AppCommand;
pub(crate) use self::app::DONE_VARIABLE;
pub(crate) use self::lateness::Lateness;
use self::phase::Phases;
pub(crate) use self::phase::{Step, schedule};
use self::watch::Watch;
use crate::clock::RunClock;
use crate::driver::{Death, DriverConfig, DriverKind, ProcessDriver};
use crate::events::{EventKind, EventLog};
use crate::judge;
use crate::mutants::NodeMutant;
use crate::run_directory::{AskedOfRun, RUN_FORMAT, RunDescription, RunDirectory};
use crate::scenario::{CommandKind, Fault, Phase, Scenario, SwarmConfig};
use crate::workload::{self, Clients, RunningWorkload};

/// What to run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// How nodes are run.
    pub driver: DriverKind,
    /// The scenario.
    pub scenario: Scenario,
    /// Its text.
    pub scenario_text: String,
    /// Everything random follows from it.
    pub seed: u64,
    /// Where everything is kept; must not exist yet.
    pub directory: PathBuf,
    /// The node binary.
    pub binary: PathBuf,
    /// Whether it can be broken on command.
    pub has_hooks: bool,
    /// What to type to run this again.
    pub replay: String,
    /// Whether the nodes' data is kept.
    pub keeps_data: bool,
    /// More arguments for every node's `start`.
    pub node_arguments: Vec<String>,
    /// No phase begins after so much time; the run then ends as usual.
    pub time_max: Option<Duration>,
    /// Bugs that are put into nodes, to see that they are found.
    pub mutants: Vec<NodeMutant>,
    /// The user's app, which runs beside the workloads.
    pub app: Option<AppCommand>,
    /// What was asked for, to be written down. It also says whether the cluster speaks TLS.
    pub asked: AskedOfRun,
}

/// What a run came to, judging aside.
#[derive(Clone, Debug)]
pub struct RunOutcome {
    /// Where everything is.
    pub directory: RunDirectory,
    /// Faults that were done.
    pub faults: u32,
    /// Faults that did not take, and whatever else the harness could not do.
    pub harness_errors: Vec<String>,
    /// Waits that were not reached: the cluster did not recover.
    pub waits_missed: Vec<String>,
    /// Processes that ended although no fault asked for it.
    pub deaths: Vec<String>,
    /// Operations acknowledged.
    pub acknowledged: u64,
}

/// How far a run has come, for people.
#[derive(Clone, Debug, Default)]
pub struct RunProgress {
    /// Round and phase.
    pub phase: String,
    /// Faults that are on.
    pub faults: Vec<String>,
    /// Operations acknowledged, refused and of unknown outcome.
    pub operations: [u64; 3],
    /// The cluster.
    pub cluster: String,
    /// Time since the start.
    pub elapsed: Duration,
}

/// What runs together.
struct Run {
    driver: Arc<ProcessDriver>,
    events: Arc<EventLog>,
    clock: RunClock,
    workloads: Vec<RunningWorkload>,
    topology: Topology,
    directory: RunDirectory,
    /// The highest last sync time of each account that was sampled, in milliseconds since 1970.
    sync_times: parking_lot::Mutex<std::collections::BTreeMap<u32, u64>>,
    /// Goes after the nodes, also if the run is broken off.
    data: Data,
}

/// How long the cluster may take to be whole again after everything was healed.
const RECOVERY_MAX: Duration = Duration::from_secs(120);
/// How long it may take to find out what became of open writes, and to read everything back.
const READ_BACK_MAX: Duration = Duration::from_secs(300);

/// Runs a scenario. `progress` is called about once a second.
///
/// # Errors
/// If the run could not be made: what went wrong within it is part of the outcome.
pub async fn run(
    config: RunConfig,
    progress: impl Fn(&RunProgress) + Send + Sync + 'static,
) -> anyhow::Result<RunOutcome> {
    run_from_release(config, None, Box::new(progress)).await
}

/// As [`run`]. In a scenario that upgrades nodes, they begin with `previous_binary`.
///
/// # Errors
/// As [`run`].
// Not `async`, so that the harness is compiled once, in this crate.
#[inline(never)]
pub fn run_from_release(
    config: RunConfig,
    previous_binary: Option<PathBuf>,
    progress: Box<dyn Fn(&RunProgress) + Send + Sync>,
) -> BoxFuture<'static, anyhow::Result<RunOutcome>> {
    Box::pin(async move {
        let previous_binary = check_previous_binary(&config.scenario, previous_binary.as_deref())?;
        prepare_and_go(config, previous_binary, progress).await
    })
}

/// The binary of the previous release, if the scenario uses it.
///
/// # Errors
/// If the scenario needs one, and there is none.
pub fn check_previous_binary<'a>(
    scenario: &Scenario,
    binary: Option<&'a Path>,
) -> anyhow::Result<Option<&'a Path>> {
    if !scenario.needs_previous_binary() {
        return Ok(None);
    }
    let name = &scenario.name;
    let binary = binary.with_context(|| {
        format!("{name} upgrades nodes: name the previous release with --previous-binary FILE")
    })?;
    anyhow::ensure!(binary.is_file(), "--previous-binary: {} is not a file", binary.display());
    Ok(Some(binary))
}

async fn prepare_and_go(
    mut config: RunConfig,
    previous_binary: Option<&Path>,
    progress: impl Fn(&RunProgress) + Send + Sync + 'static,
) -> anyhow::Result<RunOutcome> {
    let left_out = if config.has_hooks { Vec::new() } else { config.scenario.leave_out_hooks() };
    let scenario = &config.scenario;
    anyhow::ensure!(
        config.has_hooks || (config.mutants.is_empty() && !scenario.needs_hooks()),
        "{} breaks nodes from inside, and {} was not built for that: build one with `cargo build \
         --profile chaos` and name it with --binary",
        scenario.name,
        config.binary.display()
    );
    if let Some(refusal) = refusal(config.driver, scenario) {
        anyhow::bail!(refusal);
    }
    let directory = RunDirectory::create(&config.directory)?;
    directory.describe(&description(&config))?;
    let clock = RunClock::start();
    let events = Arc::new(EventLog::open(&directory.events_file(), clock)?);
    if !left_out.is_empty() {
        events.append(EventKind::PhasesLeftOut { names: left_out })?;
    }
    // A run that is bounded by time may take that long, whatever the scenario expects of its rounds, and
    // the phase that is on then as long as any.
    let waits = |phase: &Phase| {
        let count = phase.conditions().count() + phase.commands.len();
        phase.wait_max * u32::try_from(count).unwrap_or(u32::MAX)
    };
    let phases = scenario.phases.iter().map(|phase| phase.lasts + waits(phase));
    let closing = phases.max().unwrap_or_default() + RECOVERY_MAX + READ_BACK_MAX;
    let longest = config.time_max.map_or(Duration::ZERO, |time_max| time_max + closing);
    let app_waits = config.app.as_ref().map_or(Duration::ZERO, |app| 2 * app.timeout);
    let longest = longest.max(scenario.timeout) + app_waits;
    let ran =
        timeout(longest, go(&config, previous_binary, &directory, clock, &events, progress)).await;
    let outcome =
        ran.unwrap_or_else(|_| Err(anyhow::anyhow!("the run took longer than {longest:?}")));
    if let Err(error) = &outcome {
        events.append(EventKind::HarnessError { text: format!("{error:#}") })?;
    }
    outcome
}

/// What a driver lacks for a scenario, and why; `None` if it can run it.
pub fn refusal(driver: DriverKind, scenario: &Scenario) -> Option<String> {
    let lacks =
        |what: &str, why: &str| format!("the driver {} has no {what}: {why}", driver.name());
    let why = driver.cannot_delay().filter(|_| !scenario.topology.latency.is_none());
    let latency = why.map(|why| lacks("latency between zones and regions", why));
    latency.or_else(|| {
        let kinds = scenario.kinds();
        kinds.into_iter().find_map(|kind| Some(lacks(kind.row().name, driver.cannot(kind)?)))
    })
}

async fn go(
    config: &RunConfig,
    previous_binary: Option<&Path>,
    directory: &RunDirectory,
    clock: RunClock,
    events: &Arc<EventLog>,
    progress: impl Fn(&RunProgress) + Send + Sync + 'static,
) -> anyhow::Result<RunOutcome> {
    let scenario = &config.scenario;
    let mut rng = StdRng::seed_from_u64(config.seed);
    let data = Data::of(config, directory);
    let driver = ProcessDriver::launch(
        driver_config(config, directory, rng.random()),
        config.asked.tls,
        previous_binary,
        scenario.tmpfs_bytes,
    );
    let driver = Arc::new(driver.await?);
    let clients = driver.clients().await?;
    let workloads = start_workloads(scenario, &clients, clock, directory, &mut rng).await?;
    let (topology, directory) = (scenario.topology.clone(), directory.clone());
    let sync_times = parking_lot::Mutex::default();
    let run = Run {
        driver,
        events: events.clone(),
        clock,
        workloads,
        topology,
        directory,
        sync_times,
        data,
    };
    let run = Arc::new(run);
    let pairs = scenario.commands().any(|kind| matches!(kind, CommandKind::Pair { .. }));
    let watch = Watch::start(&run, pairs, scenario.spared_node(), progress);
    let mut phases = Phases::new(run.clone(), watch.board(), config.seed, rng);
    let app = App::start(config, &clients, clock, &run.directory).await?;
    // The run is for the app's sake, so no phase begins if the app has failed to start.
    let has_ended = app.as_ref().is_some_and(|app| !app.is_running());
    let time_max = if has_ended { Some(Duration::ZERO) } else { config.time_max };
    let went = phases.all(scenario, time_max).await;
    // Whatever happened: heal, and see whether the cluster is whole again.
    phases.heal_all().await?;
    went?;
    let recovered = phases.wait_recovered(RECOVERY_MAX).await;
    if let Some(app) = app
        && let Err(error) = app.finish().await
    {
        phases.harness_error(format!("{error:#}"))?;
    }
    let (mut deaths, mut findings) = (watch.stop().await?, phases.findings());
    drop(phases);
    if let Err(missed) = recovered {
        events.append(EventKind::WaitMissed { text: format!("in the end: {missed}") })?;
        findings.waits_missed.push(missed);
    }
    // What comes first here goes last.
    let Run { data: _data, driver, workloads, directory, .. } =
        Arc::into_inner(run).context("something of the run still goes on")?;
    let acknowledged = workloads.iter().map(|one| one.progress().acknowledged).sum();
    deaths.extend(read_back(&driver, workloads, events, &directory).await?);
    let driver = Arc::into_inner(driver).context("the cluster is still in use")?;
    // To stop in order is a promise, too.
    note_deaths(driver.stop().await, events, &mut deaths)?;
    Ok(RunOutcome {
        directory,
        faults: findings.faults,
        harness_errors: findings.harness_errors,
        waits_missed: findings.waits_missed,
        deaths,
        acknowledged,
    })
}

fn driver_config(config: &RunConfig, directory: &RunDirectory, seed: u64) -> DriverConfig {
    let scenario = &config.scenario;
    DriverConfig {
        kind: config.driver,
        binary: config.binary.clone(),
        topology: scenario.topology.clone(),
        directory: directory.cluster(),
        seed,
        has_hooks: config.has_hooks,
        holds_unsynced: loses_unsynced(scenario),
        mutants: config.mutants.clone(),
        node_arguments: [settings_of(scenario), config.node_arguments.clone()].concat(),
    }
}

/// Stops the workloads and reads everything back. A node that exits meanwhile is restarted, because
/// this may be the first read of a file that a fault has damaged. Returns those nodes.
///
/// # Errors
/// If the cluster does not answer, nodes keep exiting, or the disk fails.
pub async fn read_back(
    driver: &ProcessDriver,
    workloads: Vec<RunningWorkload>,
    events: &EventLog,
    directory: &RunDirectory,
) -> anyhow::Result<Vec<String>> {
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let collecting = async move {
        // Dropping the sender stops the supervisor.
        let _stop = stop;
        for workload in workloads {
            workload.stop().await?;
        }
        // Asked anew: a node that was wiped is another one now.
        let clients = driver.clients().await?;
        judge::collect_with(&clients, directory).await.context("reading everything back")
    };
    let (collected, deaths) = tokio::join!(collecting, watch::supervise(driver, events, stopped));
    let mut deaths = deaths?;
    note_deaths(driver.look()?, events, &mut deaths)?;
    collected.map(|()| deaths)
}

async fn start_workloads(
    scenario: &Scenario,
    clients: &Clients,
    clock: RunClock,
    directory: &RunDirectory,
    rng: &mut StdRng,
) -> anyhow::Result<Vec<RunningWorkload>> {
    let mut workloads = Vec::new();
    for (index, workload) in scenario.workloads.iter().enumerate() {
        let region = scenario.workload_regions.get(&index).map(String::as_str);
        let (config, seed) = (workload.clone(), rng.random());
        let started = workload::start_in(region, config, clients.clone(), clock, directory, seed);
        workloads.push(started.await.with_context(|| format!("workload {}", workload.kind()))?);
    }
    Ok(workloads)
}

fn note_deaths(
    ended: Vec<Death>,
    events: &EventLog,
    deaths: &mut Vec<String>,
) -> anyhow::Result<()> {
    for Death { node, how, .. } in ended {
        deaths.push(format!("{node} ({how})"));
        events.append(EventKind::NodeDied { node, how })?;
    }
    Ok(())
}

fn settings_of(scenario: &Scenario) -> Vec<String> {
    scenario.node_settings.iter().map(|setting| format!("--set={setting}")).collect()
}

fn loses_unsynced(scenario: &Scenario) -> bool {
    scenario.phases.iter().any(|phase| {
        phase.faults.iter().any(Fault::loses_unsynced)
            || phase.swarm.iter().any(SwarmConfig::loses_unsynced)
    })
}

#[expect(clippy::disallowed_methods, reason = "the run's one wall-clock time, for people")]
fn description(config: &RunConfig) -> RunDescription {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let scenario = &config.scenario;
    RunDescription {
        format: RUN_FORMAT,
        scenario: scenario.name.clone(),
        scenario_text: config.scenario_text.clone(),
        topology_text: scenario.topology_text.clone(),
        seed: config.seed,
        driver: config.driver.name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        binary: config.binary.display().to_string(),
        replay: config.replay.clone(),
        started_at_unix_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
        invariants: scenario.invariants.iter().map(|one| one.name().to_owned()).collect(),
        budgets: scenario.budgets.clone(),
        zones: scenario.zones(),
        mutants: config.mutants.iter().map(ToString::to_string).collect(),
        asked: config.asked.clone(),
    }
}

/// The nodes' data and keys: removed when this is dropped. Their logs stay.
struct Data(Vec<PathBuf>);

impl Data {
    fn of(config: &RunConfig, directory: &RunDirectory) -> Self {
        if config.keeps_data {
            return Self(Vec::new());
        }
        let names = config.scenario.topology.nodes().into_iter().map(|node| node.name);
        let keys = ["admin.key", TLS_FOLDER].map(str::to_owned);
        Self(names.chain(keys).map(|it| directory.cluster().join(it)).collect())
    }
}

impl Drop for Data {
    fn drop(&mut self) {
        for path in &self.0 {
            // What cannot be removed is only in the way.
            drop(if path.is_dir() {
                std::fs::remove_dir_all(path)
            } else {
                std::fs::remove_file(path)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_refuses_what_it_lacks() {
        let refusal = |driver, topology: &str, fault: &str| {
            let text = format!(
                "name = \"s\"\nabout = \"t\"\ntopology = \"{topology}\"\n[[phase]]\nname = \"p\"\n\
                 for_s = 9\nfault = [{{ kind = \"{fault}\" }}]\n"
            );
            super::refusal(driver, &Scenario::parse("s.toml", &text).unwrap())
        };
        let lacks = |words: &str| {
            let why = "it cannot delay or narrow a link";
            Some(format!("the driver netns has no {words}: {why}"))
        };
        let (process, namespaces) = (DriverKind::Process, DriverKind::Namespaces);
        let apart = lacks("latency between zones and regions");
        assert_eq!(refusal(namespaces, "two-regions", "kill"), apart);
        assert_eq!(refusal(namespaces, "three-zones", "slow"), lacks("slow"));
        assert_eq!(refusal(namespaces, "three-zones", "kill"), None);
        assert_eq!(refusal(process, "two-regions", "slow"), None);
    }
}
