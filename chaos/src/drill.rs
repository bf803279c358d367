//! A drill: the workloads against a cluster that somebody else runs and breaks.
//!
//! It fills a run's directory, for the usual checkers and report. Invariants: it changes nothing in the
//! cluster but accounts that it has created; it runs no command but those of [`Commands`]; every fault
//! command that has started is followed by the heal command; neither keys nor commands are recorded.
//!
//! Not here: the verdict (`judge`), signals and the terminal (`cli`).

mod accounts;
mod balance;
mod config;
mod ending;
mod observer;
mod rounds;
mod shell;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::AdminClient;
use anyhow::{Context as _, ensure};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::accounts::DrillAccounts;
pub use self::accounts::parse_id;
pub use self::config::{Commands, DrillConfig, parse_budget};
use self::observer::{Observer, Status};
use crate::clock::RunClock;
use crate::events::{EventKind, EventLog, RegionEvent, Sample};
use crate::run::Lateness;
use crate::run_directory::RunDirectory;
use crate::workload::{self, Clients, RunningWorkload};

/// The driver that a drill's `run.json` and report name.
pub const DRIVER: &str = "drill";

/// Time between two polls of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two looks at the drill's own state.
const TICK: Duration = Duration::from_millis(50);
/// How long the first writes may take, and then their way to a paired region.
const WARM_UP_MAX: Duration = Duration::from_secs(60);

/// What a drill tells its user while it runs.
#[derive(Clone, Debug)]
pub enum DrillUpdate {
    /// Sent about once a second; it replaces the one before.
    Status(String),
    /// A line to keep.
    Message(String),
}

struct Drill {
    config: DrillConfig,
    directory: RunDirectory,
    clock: RunClock,
    events: Arc<EventLog>,
    /// The first event that could not be written. It must not keep a heal command from running.
    write_error: Mutex<Option<anyhow::Error>>,
    admin: AdminClient,
    clients: Clients,
    accounts: DrillAccounts,
    observer: Mutex<Observer>,
    interrupts: watch::Receiver<u32>,
    show: Box<dyn Fn(DrillUpdate) + Send + Sync>,
}

/// Runs a drill, and returns its directory for `judge::check`. `interrupts` counts the user's requests
/// to stop: the first ends the faults, the second the wait for the cluster to heal, the third a heal command.
///
/// # Errors
/// If the drill cannot start, or its files cannot be written.
// Not `async`, so that it is compiled in this crate.
#[inline(never)]
pub fn run(
    config: DrillConfig,
    interrupts: watch::Receiver<u32>,
    show: Box<dyn Fn(DrillUpdate) + Send + Sync>,
) -> BoxFuture<'static, anyhow::Result<RunDirectory>> {
    Box::pin(async move {
        config.validate()?;
        let (clock, admin) = (RunClock::start(), AdminClient::new(config.admin.clone())?);
        let status = Status::ask(&admin, clock).await.context("the drill cannot start")?;
        let accounts = DrillAccounts::new(admin.clone(), config.id);
        if let Some(line) = accounts.describe_others().await? {
            show(DrillUpdate::Message(line));
        }
        let directory = RunDirectory::create(&config.directory)?;
        directory.describe(&config.description(&status))?;
        let begun = EventKind::Drill(config.event(&status));
        let drill = Drill {
            events: Arc::new(EventLog::open(&directory.events_file(), clock)?),
            write_error: Mutex::default(),
            clients: config.clients(accounts.label(), status.nodes.len()),
            observer: Mutex::new(Observer::new(status)),
            config,
            directory,
            clock,
            admin,
            accounts,
            interrupts,
            show,
        };
        drill.note(begun);
        let recorded = drill.record().await;
        if let Err(error) = drill.accounts.delete().await {
            drill.tell(format!("warning: {error:#}"));
        }
        recorded?;
        drill.write_error.into_inner().map_or(Ok(drill.directory), Err)
    })
}

/// Deletes the accounts that a killed drill has left, and returns how many there were.
///
/// # Errors
/// If the cluster does not list or delete them.
pub fn clean_up(admin: AdminClient, id: u32) -> BoxFuture<'static, anyhow::Result<usize>> {
    Box::pin(async move { DrillAccounts::new(admin, id).delete().await })
}

impl Drill {
    async fn record(&self) -> anyhow::Result<()> {
        let mut workloads = self.start_workloads().await?;
        self.observer.lock().set_demo_names(self.config.demo_names.clone());
        let lateness = Lateness::start(self.clock, Arc::clone(&self.events))?;
        let rounds = tokio::select! {
            rounds = rounds::run(self) => rounds,
            never = self.observe() => match never {},
            never = self.show_progress(&workloads) => match never {},
        };
        lateness.stop()?;
        let faults = self.observer.lock().faults(&rounds);
        faults.into_iter().for_each(|fault| self.note(EventKind::Fault(fault)));
        self.tell("reading everything back");
        ending::read_back(self, &mut workloads).await
    }

    /// Returns once every workload has written something that a fault could lose.
    async fn start_workloads(&self) -> anyhow::Result<Vec<RunningWorkload>> {
        self.tell(format!("creating the accounts {}*", self.accounts.prefix()));
        let (region, mut workloads) = (self.config.region.as_deref(), Vec::new());
        for (seed, config) in (u64::from(self.config.id)..).zip(self.config.workloads()) {
            let clients = self.clients.clone();
            let started =
                workload::start_in(region, config, clients, self.clock, &self.directory, seed);
            workloads.push(started.await.context("the drill cannot start")?);
            ensure!(!self.is_interrupted(1), "interrupted before the drill began");
        }
        let is_warm =
            |it: &RunningWorkload| u64::from(config::ANCHORS) <= it.progress().acknowledged;
        let are_warm = self.wait_until(WARM_UP_MAX, 1, || workloads.iter().all(is_warm)).await;
        ensure!(are_warm, "the drill cannot start: its first writes were not acknowledged");
        // New shards are under-replicated for a moment, and a failover needs their copies.
        let written_ns = self.clock.now_ns();
        while self.clock.elapsed() < Duration::from_nanos(written_ns) + WARM_UP_MAX {
            ensure!(!self.is_interrupted(1), "interrupted before the drill began");
            if let Ok(status) = Status::ask(&self.admin, self.clock).await {
                let is_ready = status.is_healed() && status.has_copies_since(written_ns);
                let has_fault = !status.silent().is_empty();
                *self.observer.lock() = Observer::new(status);
                if is_ready {
                    self.note(EventKind::Region(RegionEvent::InSync));
                    return Ok(workloads);
                }
                if has_fault {
                    break;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        let problems = self.observer.lock().problems();
        let problems = if problems.is_empty() { "a paired region's copy lags" } else { &problems };
        self.tell(format!("warning: the cluster has a fault before the drill: {problems}"));
        Ok(workloads)
    }

    async fn observe(&self) -> std::convert::Infallible {
        loop {
            tokio::join!(self.poll(), sleep(POLL_INTERVAL));
        }
    }

    async fn poll(&self) {
        let status = Status::ask(&self.admin, self.clock).await.ok();
        let sample = status.as_ref().map(Status::sample).unwrap_or_default();
        if let Some(lag_ms) = status.as_ref().and_then(Status::sync_lag_ms) {
            self.note(EventKind::Region(RegionEvent::SyncLag { lag_ms }));
        }
        self.observer.lock().add(status, self.clock.now_ns());
        let leaders_spread = Some(self.observer.lock().is_spread());
        self.note(EventKind::Sample(Sample { leaders_spread, ..sample }));
    }

    async fn show_progress(&self, workloads: &[RunningWorkload]) -> std::convert::Infallible {
        let (begun, mut shown_s, mut gap_ns) = (self.clock.elapsed(), 0, 0);
        loop {
            sleep(TICK).await;
            // Only the first workload writes often enough to show a gap.
            let written_ns = workloads[0].progress().last_write_ns;
            gap_ns = self.clock.now_ns().saturating_sub(written_ns).max(gap_ns);
            let seconds = (self.clock.elapsed() - begun).as_secs();
            if std::mem::replace(&mut shown_s, seconds) == seconds {
                continue;
            }
            let (mut acknowledged, mut failed, mut unknown) = (0, 0, 0);
            for one in workloads.iter().map(RunningWorkload::progress) {
                acknowledged += one.acknowledged;
                failed += one.failed;
                unknown += one.unknown;
            }
            self.note(EventKind::Progress { acknowledged, failed, unknown });
            (self.show)(DrillUpdate::Status(format!(
                "{seconds:>4} s  {} calls, {} failed | longest gap {:.1} s | {}",
                crate::report::grouped(acknowledged + failed + unknown),
                failed + unknown,
                gap_ns as f64 / 1e9,
                self.observer.lock().summary()
            )));
        }
    }

    /// Whether a condition came true within `longest`, and before so many interrupts.
    async fn wait_until(
        &self,
        longest: Duration,
        interrupts: u32,
        holds: impl Fn() -> bool,
    ) -> bool {
        let waiting = async {
            while !holds() && !self.is_interrupted(interrupts) {
                sleep(TICK).await;
            }
        };
        timeout(longest, waiting).await.is_ok() && holds()
    }

    /// Sleeps, but not beyond the first interrupt.
    async fn pause(&self, duration: Duration) {
        self.wait_until(duration, 1, || false).await;
    }

    fn is_interrupted(&self, times: u32) -> bool {
        times <= *self.interrupts.borrow()
    }

    fn note(&self, event: EventKind) {
        if let Err(error) = self.events.append(event) {
            self.write_error.lock().get_or_insert(error);
        }
    }

    fn tell(&self, line: impl Into<String>) {
        (self.show)(DrillUpdate::Message(line.into()));
    }
}
