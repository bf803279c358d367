//! `anchorhold backup follow`: its flags, its log and its metrics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_backup::{FollowEvent, FollowOptions, FollowTask, now_ms};
use anyhow::Context as _;
use clap::Args;

use super::points::keep;
use super::{LocationArgs, PinnedArgs, ask_for_region, report, with_exit_code};
use crate::context::output::{self, counted};
use crate::context::signal::stop_signal;
use crate::context::{Context, duration};

/// The values of the label `task`.
const TASKS: [(FollowTask, &str); 3] = [
    (FollowTask::Increment, "increment"),
    (FollowTask::Full, "full"),
    (FollowTask::Prune, "prune"),
];

#[derive(Args, Debug)]
pub(super) struct FollowArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Only this account
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    #[command(flatten)]
    pinned: PinnedArgs,
    /// How often the changes are backed up
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::run_time)]
    interval: Duration,
    /// How often everything is backed up
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::seconds)]
    full_every: Duration,
    /// Prune after each full backup, and keep every point of this last while [default: keep all]
    #[arg(long, value_name = "TIME", value_parser = keep)]
    keep: Option<Duration>,
    /// Serve Prometheus metrics at http://ADDRESS/metrics, without TLS
    #[arg(long, value_name = "ADDRESS")]
    metrics_address: Option<SocketAddr>,
}

struct Metrics {
    /// The label that tells followers apart.
    location: String,
    /// Until there is a point, the start of the process.
    covered_until_ms: AtomicU64,
    /// In the order of [`TASKS`].
    failures: [AtomicU64; 3],
}

impl FollowArgs {
    /// Runs until a signal stops it.
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let stop = stop_signal()?;
        tokio::select! {
            ended = self.follow(context) => ended,
            () = stop => Ok(()),
        }
    }

    async fn follow(self, context: &Context) -> anyhow::Result<()> {
        let (admin, location) = (context.admin()?, self.location.open(true).await?);
        let metrics = Metrics {
            location: location.name().replace(['\\', '"', '\n'], "_"),
            covered_until_ms: now_ms().into(),
            failures: Default::default(),
        };
        let metrics = Arc::new(metrics);
        if let Some(address) = self.metrics_address {
            serve(address, Arc::clone(&metrics)).await?;
        }
        let Self {
            account, pinned: PinnedArgs { without_pinned }, interval, full_every, keep, ..
        } = self;
        // Also while no region is pinned: one may be later.
        let endpoints_region = ask_for_region(context).await?;
        let options =
            FollowOptions { account, endpoints_region, without_pinned, interval, full_every, keep };
        let observer = |event| observe(&metrics, event);
        let Err(error) = anchorhold_backup::follow(&admin, &location, &options, &observer).await;
        Err(with_exit_code(error))
    }
}

fn observe(metrics: &Metrics, event: FollowEvent) {
    match event {
        // The age of a point in the future would stay 0 after the backups have stopped.
        FollowEvent::CoveredUntil(time) => {
            metrics.covered_until_ms.store(time.min(now_ms()), Ordering::Relaxed);
        }
        FollowEvent::Created(created) => {
            report::tell_left_out_accounts(&created.backup.manifest);
            output::tell(&format!("finished the full backup {}", created.backup.name));
        }
        FollowEvent::Pruned(pruned) => output::tell(&format!(
            "pruned: {} removed, {} retired, {} removed",
            counted(pruned.backups_removed.len() as u64, "backup"),
            counted(pruned.maps_retired, "map"),
            counted(pruned.maps_removed, "map"),
        )),
        FollowEvent::Failed(task, error) => {
            let error = output::error_text(&error.into());
            for ((_, name), count) in
                TASKS.iter().zip(&metrics.failures).filter(|it| it.0.0 == task)
            {
                count.fetch_add(1, Ordering::Relaxed);
                output::tell_lines(&format!("warning: the task {name} failed: {error}"));
            }
        }
        FollowEvent::Note(note) => output::tell(&note),
    }
}

async fn serve(address: SocketAddr, metrics: Arc<Metrics>) -> anyhow::Result<()> {
    let listener = tokio::net::TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
    output::tell(&format!("metrics are at http://{}/metrics", listener.local_addr()?));
    let page = axum::routing::get(move || std::future::ready(metrics.page()));
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/metrics", page)).into_future());
    Ok(())
}

impl Metrics {
    /// In the text format of Prometheus.
    fn page(&self) -> String {
        let age_ms = now_ms().saturating_sub(self.covered_until_ms.load(Ordering::Relaxed));
        let age = Duration::from_millis(age_ms).as_secs_f64();
        let (gauge, counter) =
            ("anchorhold_backup_point_age_seconds", "anchorhold_backup_failures_total");
        let failures = TASKS.iter().zip(&self.failures).map(|((_, task), count)| {
            format!("{counter}{{task=\"{task}\"}} {}\n", count.load(Ordering::Relaxed))
        });
        format!(
            "# HELP {gauge} Age of the newest point of the account that is furthest behind\n\
             # TYPE {gauge} gauge\n{gauge}{{location=\"{}\"}} {age}\n\
             # HELP {counter} Increments, full backups and prunes that failed\n\
             # TYPE {counter} counter\n{}",
            self.location,
            failures.collect::<String>()
        )
    }
}
