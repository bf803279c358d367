//! `anchorhold bench watch`: what idle watches cost the nodes, and how soon an event follows the
//! acknowledgement of its write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{Client, ClientError, v1};
use anchorhold_cluster::{HttpPort, ProcessIdentity};
use anyhow::Context as _;
use clap::{Args, value_parser};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::load::{self, Load};
use super::{LoadArgs, node_counters, nodes, random_anchor, text};
use crate::context::Context;
use crate::context::duration::run_time;
use crate::context::output::{self, counted, facts, tell};

/// Writes per second unless `--rate` says otherwise.
const RATE: f64 = 100.0;
/// How long the last events may take.
const DRAIN_TIME: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct WatchArgs {
    /// Idle watches of the whole account, at most 1,000 for each node; 0 measures only the delay of events
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(..=100_000))]
    watchers: u32,
    /// How long to wait for the shards to quiesce before each idle measurement
    #[arg(long, default_value = "15", value_name = "SECONDS", value_parser = run_time)]
    settle: Duration,
}

#[derive(Serialize)]
struct Report {
    kind: &'static str,
    watchers: u32,
    idle_without_watchers: Option<Idle>,
    idle_with_watchers: Option<Idle>,
    /// Acknowledged writes.
    writes: usize,
    /// Those whose event did not arrive.
    missing: usize,
    /// From the acknowledgement to the event; negative if the event came first.
    delay_ms_p50: f64,
    delay_ms_p99: f64,
    errors: BTreeMap<String, u64>,
}

/// What the nodes do while nobody writes. Unknown unless they run here or `--metrics` names them.
#[derive(Serialize)]
struct Idle {
    /// All nodes together, in percent of one core.
    cpu_percent: Option<f64>,
    replicas_awake: Option<u64>,
}

/// When each anchor was acknowledged, or its event arrived.
type Times = Arc<Mutex<BTreeMap<String, Instant>>>;

pub(super) async fn run(
    context: &Context,
    client: Client,
    args: &LoadArgs,
    plan: WatchArgs,
) -> anyhow::Result<()> {
    let (ports, processes) = nodes(context, &args.metrics);
    let (mut idle_without_watchers, mut idle_with_watchers) = (None, None);
    if 0 < plan.watchers {
        tell("measuring the idle cluster");
        idle_without_watchers = Some(idle(&ports, &processes, plan, args.duration).await?);
        tell(&format!("measuring it with {}", counted(plan.watchers.into(), "watcher")));
        let mut watchers = JoinSet::new();
        for _ in 0..plan.watchers {
            watchers.spawn(open(&client, Times::default()).await?);
        }
        idle_with_watchers = Some(idle(&ports, &processes, plan, args.duration).await?);
        if let Some(ended) = watchers.try_join_next() {
            return Err(ended?).context("an idle watch has failed");
        }
    }
    tell("measuring the delay of events at one watcher");
    let (arrived, acknowledged) = (Times::default(), Times::default());
    let mut watcher = JoinSet::new();
    watcher.spawn(open(&client, Arc::clone(&arrived)).await?);
    let load = Load { rate: args.rate.or(Some(RATE)), ..args.load() };
    let (noted, seed) = (Arc::clone(&acknowledged), args.seed);
    let measured = load::run(load, async { acknowledged.lock().clear() }, move |_, number| {
        let (client, noted) = (client.clone(), Arc::clone(&noted));
        async move {
            let anchor =
                random_anchor(&mut StdRng::seed_from_u64(seed.rotate_left(32) ^ number), 256);
            let created = client.create_anchor(anchor).await.map_err(|error| text(&error))?;
            noted.lock().insert(created.anchor.unwrap_or_default().id, Instant::now());
            Ok(())
        }
    });
    let errors = measured.await?.errors;
    sleep(DRAIN_TIME).await;
    let (writes, delays_ms) = delays_ms(&acknowledged, &arrived);
    let percentile = |percent| delays_ms.get(delays_ms.len() * percent / 100).copied();
    let report = Report {
        kind: "watch",
        watchers: plan.watchers,
        idle_without_watchers,
        idle_with_watchers,
        writes,
        missing: writes - delays_ms.len(),
        delay_ms_p50: percentile(50_usize).context("no write and its event were measured")?,
        delay_ms_p99: percentile(99).unwrap_or_default(),
        errors,
    };
    output::print(context.output, &report, || report.table())
}

/// Opens a watch. What is returned notes its events until it fails.
async fn open(
    client: &Client,
    arrived: Times,
) -> anyhow::Result<impl Future<Output = ClientError> + use<>> {
    let mut watch = client.watch(v1::WatchRequest::default());
    watch.next().await.context("cannot open a watch")?;
    Ok(async move {
        loop {
            let events = match watch.next().await {
                Ok(response) => response.events.into_iter(),
                Err(error) => return error,
            };
            let now = Instant::now();
            arrived.lock().extend(events.filter_map(|event| Some((event.anchor?.id, now))));
        }
    })
}

async fn idle(
    ports: &[HttpPort],
    processes: &[ProcessIdentity],
    plan: WatchArgs,
    duration: Duration,
) -> anyhow::Result<Idle> {
    sleep(plan.settle).await;
    let before = node_counters::read(&[], processes).await?;
    sleep(duration).await;
    let cpu = node_counters::read(&[], processes).await?.since(before).cpu();
    Ok(Idle {
        cpu_percent: cpu.map(|cpu| 100.0 * cpu.div_duration_f64(duration)),
        replicas_awake: node_counters::replicas_awake(ports).await?,
    })
}

/// The number of writes, and the delays of their events in ascending order.
fn delays_ms(acknowledged: &Times, arrived: &Times) -> (usize, Vec<f64>) {
    let (acknowledged, arrived) = (acknowledged.lock(), arrived.lock());
    let delay_ms = |(id, written): (&String, &Instant)| {
        let event = *arrived.get(id)?;
        let (late, early) = (event.duration_since(*written), written.duration_since(event));
        Some(1e3 * (late.as_secs_f64() - early.as_secs_f64()))
    };
    let mut delays_ms: Vec<f64> = acknowledged.iter().filter_map(delay_ms).collect();
    delays_ms.sort_by(f64::total_cmp);
    (acknowledged.len(), delays_ms)
}

impl Report {
    fn table(&self) -> String {
        let idle = |idle: &Idle| {
            let cpu = idle.cpu_percent.map(|percent| format!("{percent:.1} % of a core"));
            let awake =
                idle.replicas_awake.map(|count| format!("{} awake", counted(count, "replica")));
            let known: Vec<String> = cpu.into_iter().chain(awake).collect();
            if known.is_empty() { "unknown: give --metrics".to_owned() } else { known.join(", ") }
        };
        let title = format!("watch, {}", counted(self.watchers.into(), "idle watcher"));
        let mut lines = vec![("benchmark", title)];
        lines.extend(self.idle_without_watchers.as_ref().map(|it| ("nodes without", idle(it))));
        lines.extend(self.idle_with_watchers.as_ref().map(|it| ("nodes with them", idle(it))));
        lines.extend([
            ("writes", format!("{}, {} without an event", self.writes, self.missing)),
            ("event delay p50", format!("{:.2} ms after the acknowledgement", self.delay_ms_p50)),
            ("event delay p99", format!("{:.2} ms", self.delay_ms_p99)),
        ]);
        lines.extend(
            self.errors.iter().map(|(error, count)| ("failed", format!("{count} × {error}"))),
        );
        facts(&lines)
    }
}
