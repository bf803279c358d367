//! Runs the user's own app beside the workloads: `chaos run --app`.
//!
//! The app gets an account of its own. The faults begin once it has stored an anchor, so that a slow
//! start cannot miss them. After the recovery a file tells it to finish. However the run ends, the
//! app's processes end too, and `app.json` says what became of it.
//!
//! Invariant: neither the command nor the app's key is written to the run's directory.
//!
//! Not here: ending the app's processes (`anchorhold_cluster::supervise`), judging (`judge::app`).

mod environment;
mod output;

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anchorhold_client::{Watch, v1};
use anyhow::Context as _;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

pub(crate) use self::environment::DONE_VARIABLE;
use self::output::Output;
use super::RunConfig;
use crate::clock::RunClock;
use crate::report::{AppEnd, AppRecord};
use crate::run_directory::RunDirectory;
use crate::workload::{Clients, make_account};

const CALL_DEADLINE: Duration = Duration::from_secs(60);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The user's app.
#[derive(Clone, Debug)]
pub struct AppCommand {
    /// What `sh -c` runs.
    pub command: String,
    /// How long it may take to store its first anchor, and to exit once the faults are over.
    pub timeout: Duration,
    /// The program that calls [`anchorhold_cluster::supervise`], and prints the command's wait status.
    pub supervisor: PathBuf,
    /// Its arguments before the command.
    pub supervisor_arguments: Vec<OsString>,
}

/// A running app. Dropping it ends its processes and writes its record.
pub(super) struct App {
    supervisor: Child,
    /// When and how the command has ended; no status if the supervisor has ended without one.
    exit: Arc<OnceLock<(u64, Option<ExitStatus>)>>,
    output: Output,
    timeout: Duration,
    /// Holds the file that tells it to finish.
    scratch: TempDir,
    done_ns: Option<u64>,
    has_hung: bool,
    is_recorded: bool,
    clock: RunClock,
    directory: RunDirectory,
}

impl App {
    /// Starts the run's app, if it has one. Returns when the app has stored an anchor, ended or hung.
    pub(super) async fn start(
        config: &RunConfig,
        clients: &Clients,
        clock: RunClock,
        directory: &RunDirectory,
    ) -> anyhow::Result<Option<Self>> {
        let Some(command) = &config.app else { return Ok(None) };
        // Not the run's generator: a seed plans the same faults with and without an app.
        let mut rng = StdRng::seed_from_u64(config.seed);
        let region = config.scenario.workload_regions.get(&0).map(String::as_str);
        let admin = clients.admin(CALL_DEADLINE)?;
        let (_, api_key) = make_account(&admin, "own-app", 1, region, &mut rng).await?;
        let client = clients.client(&api_key, CALL_DEADLINE).await?;
        let mut watch =
            client.watch(v1::WatchRequest { include_existing: true, ..Default::default() });
        watch.next().await.context("watching the app's account")?;
        let mut app = Self::spawn(command, clients, &api_key, clock, directory)
            .context("cannot start the app")?;
        let begun = async {
            tokio::select! {
                () = first_write(watch) => {}
                () = app.exited() => {}
            }
        };
        let has_hung = timeout(command.timeout, begun).await.is_err();
        app.has_hung = has_hung;
        Ok(Some(app))
    }

    fn spawn(
        app: &AppCommand,
        clients: &Clients,
        api_key: &str,
        clock: RunClock,
        directory: &RunDirectory,
    ) -> anyhow::Result<Self> {
        let scratch = tempfile::tempdir_in(directory.path())?;
        let mut command = Command::new(&app.supervisor);
        command.args(&app.supervisor_arguments).arg(&app.command);
        let inherited = std::env::vars_os().map(|(name, _)| name);
        environment::set(&mut command, inherited, clients, api_key, &done_file(&scratch));
        // A group of its own, so that Ctrl-C does not end it before it has cleaned up.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut supervisor = command.process_group(0).spawn()?;
        let status = supervisor.stdout.take().context("the supervisor has no standard output")?;
        let output = supervisor.stderr.take().context("the supervisor has no standard error")?;
        let exit = Arc::new(OnceLock::new());
        let noted = Arc::clone(&exit);
        std::thread::Builder::new().spawn(move || {
            let status = read_status(status);
            noted.get_or_init(|| (clock.now_ns(), status));
        })?;
        Ok(Self {
            supervisor,
            exit,
            output: Output::read(output, api_key)?,
            timeout: app.timeout,
            scratch,
            done_ns: None,
            has_hung: false,
            is_recorded: false,
            clock,
            directory: directory.clone(),
        })
    }

    /// Whether it has neither ended nor hung.
    pub(super) fn is_running(&self) -> bool {
        self.exit.get().is_none() && !self.has_hung
    }

    async fn exited(&self) {
        while self.exit.get().is_none() {
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Tells it that the faults are over, waits for its exit, and ends what is left of it.
    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        if self.is_running() {
            self.done_ns = Some(self.clock.now_ns());
            std::fs::write(done_file(&self.scratch), "").context("telling the app to finish")?;
            self.has_hung = timeout(self.timeout, self.exited()).await.is_err();
        }
        tokio::task::spawn_blocking(move || self.stop()).await?
    }

    /// Ends its processes, and writes its record.
    fn stop(&mut self) -> anyhow::Result<()> {
        self.is_recorded = true;
        let exit = self.exit.get().copied();
        let (ended_ns, status) = exit.unwrap_or((self.clock.now_ns(), None));
        let end = match (status.and_then(|it| it.code()), status.and_then(|it| it.signal())) {
            _ if self.has_hung => AppEnd::Hung { timeout_s: self.timeout.as_secs_f64() },
            (Some(code), _) => AppEnd::Exited { code },
            (None, Some(signal)) => AppEnd::Signalled { signal },
            (None, None) => AppEnd::Interrupted,
        };
        // This closes its standard input first, which tells it to clean up.
        let supervised = self.supervisor.wait();
        let (output, output_bytes_omitted) = self.output.finish();
        let record =
            AppRecord { end, ended_ns, done_ns: self.done_ns, output, output_bytes_omitted };
        let file = self.directory.app_file();
        std::fs::write(file, serde_json::to_vec_pretty(&record)?)
            .context("cannot write app.json")?;
        let supervised = supervised?;
        anyhow::ensure!(
            supervised.success(),
            "the app's supervisor has failed ({supervised}), so processes of the app may be left"
        );
        Ok(())
    }
}

impl Drop for App {
    fn drop(&mut self) {
        if !self.is_recorded {
            // The run has failed already, and its own error is the one to report.
            drop(self.stop());
        }
    }
}

fn done_file(scratch: &TempDir) -> PathBuf {
    scratch.path().join("done")
}

fn read_status(supervisor: ChildStdout) -> Option<ExitStatus> {
    let line = BufReader::new(supervisor).lines().next()?.ok()?;
    line.parse().ok().map(ExitStatus::from_raw)
}

async fn first_write(mut watch: Watch) {
    loop {
        match watch.next().await {
            Ok(response) if response.events.is_empty() => {}
            Ok(_) => return,
            Err(_) => {
                watch.restart();
                sleep(LOOK_INTERVAL).await;
            }
        }
    }
}
