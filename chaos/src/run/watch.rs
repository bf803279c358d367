//! What is watched while a run goes on: the cluster each second, the processes all the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::lateness::Lateness;
use super::{Run, RunProgress, waits};
use crate::driver::{Death, ProcessDriver, Survey};
use crate::events::{EventKind, EventLog, RegionEvent, Resources, Sample};

/// What the runner shows of itself.
#[derive(Debug, Default)]
pub(super) struct Board {
    /// Round and phase.
    pub(super) phase: String,
    /// Faults that are on, by id.
    pub(super) faults: BTreeMap<u32, String>,
}

/// Watches a run until it is stopped.
pub(super) struct Watch {
    board: Arc<Mutex<Board>>,
    stop: watch::Sender<bool>,
    sampler: JoinHandle<anyhow::Result<()>>,
    supervisor: JoinHandle<anyhow::Result<Vec<String>>>,
    lateness: anyhow::Result<Lateness>,
}

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Resources are read in one of so many samples.
const RESOURCES_EVERY: usize = 10;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Nodes that end by themselves are started again this often, all together.
const RESTARTS_MAX: usize = 50;

impl Watch {
    /// `has_pairs`: whether last sync times are sampled too. `spared`: the node whose resources are.
    pub(super) fn start(
        run: &Arc<Run>,
        has_pairs: bool,
        spared: Option<String>,
        progress: impl Fn(&RunProgress) + Send + Sync + 'static,
    ) -> Self {
        let board = Arc::<Mutex<Board>>::default();
        let (stop, stopped) = watch::channel(false);
        let sampler =
            sample(run.clone(), board.clone(), has_pairs, spared, progress, stopped.clone());
        let (driver, events) = (run.driver.clone(), run.events.clone());
        Self {
            sampler: tokio::spawn(sampler),
            supervisor: tokio::spawn(async move { supervise(&driver, &events, stopped).await }),
            lateness: Lateness::start(run.clock, run.events.clone()),
            board,
            stop,
        }
    }

    pub(super) fn board(&self) -> Arc<Mutex<Board>> {
        self.board.clone()
    }

    /// Ends the watch. Returns which processes ended by themselves.
    pub(super) async fn stop(self) -> anyhow::Result<Vec<String>> {
        self.stop.send_replace(true);
        self.lateness?.stop()?;
        self.sampler.await.context("the sampler panicked")??;
        self.supervisor.await.context("the supervisor panicked")?
    }
}

/// Waits for the next tick. Returns whether there is one.
async fn tick(stopped: &mut watch::Receiver<bool>, at: Instant) -> bool {
    tokio::select! {
        () = sleep_until(at) => true,
        _ = stopped.wait_for(|stopped| *stopped) => false,
    }
}

async fn sample(
    run: Arc<Run>,
    board: Arc<Mutex<Board>>,
    has_pairs: bool,
    spared: Option<String>,
    progress: impl Fn(&RunProgress),
    mut stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let mut next = Instant::now();
    let mut turn = 0;
    let mut hits = BTreeMap::new();
    while tick(&mut stopped, next).await {
        next = (next + SAMPLE_EVERY).max(Instant::now());
        turn += 1;
        hits.extend(run.driver.failpoint_hits());
        let lag = async { if has_pairs { sync_lag_ms(&run, turn).await } else { None } };
        let (Survey { sample, .. }, lag_ms) = tokio::join!(run.driver.survey(turn), lag);
        if let Some(lag_ms) = lag_ms {
            run.events.append(EventKind::Region(RegionEvent::SyncLag { lag_ms }))?;
        }
        run.events.append(EventKind::Sample(sample.clone()))?;
        if let Some(node) = spared.as_ref().filter(|_| turn % RESOURCES_EVERY == 0)
            && let Some(used) = resources(&run, node).await
        {
            run.events.append(EventKind::Resources(used))?;
        }
        let all = run.workloads.iter().map(crate::workload::RunningWorkload::progress);
        let operations = all.fold([0; 3], |sum: [u64; 3], one| {
            [sum[0] + one.acknowledged, sum[1] + one.failed, sum[2] + one.unknown]
        });
        let [acknowledged, failed, unknown] = operations;
        run.events.append(EventKind::Progress { acknowledged, failed, unknown })?;
        let (phase, faults) = {
            let board = board.lock();
            (board.phase.clone(), board.faults.values().cloned().collect())
        };
        let elapsed = run.clock.elapsed();
        progress(&RunProgress { phase, faults, operations, cluster: words(&sample), elapsed });
    }
    hits.extend(run.driver.failpoint_hits());
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    for (point, count) in hits.into_values().flatten() {
        *sums.entry(point).or_default() += count;
    }
    if !sums.is_empty() {
        run.events.append(EventKind::Failpoints { hits: sums })?;
    }
    Ok(())
}

/// What a node uses; `None` if it does not answer, or the system does not tell.
async fn resources(run: &Run, node: &str) -> Option<Resources> {
    let metrics = run.driver.http_port(run.driver.node(node).ok()?).metrics().await.ok()?;
    Some(Resources {
        node: node.to_owned(),
        memory_bytes: metrics.sum("process_resident_memory_bytes")?,
        disk_bytes: metrics.sum("anchorhold_disk_used_bytes")?,
        open_files: metrics.sum("process_open_fds")?,
        threads: metrics.sum("process_threads")?,
        shards: metrics.sum("anchorhold_raft_replicas")?,
        purged_before_s: metrics
            .sum("anchorhold_purged_before_timestamp_seconds")
            .unwrap_or_default(),
        // The gauge appears with the first map that is cached.
        map_cache_bytes: metrics.sum("anchorhold_map_cache_bytes").unwrap_or_default(),
    })
}

/// The largest lag of a region's copy, as one node reports it. Notes the accounts' last sync times.
async fn sync_lag_ms(run: &Run, turn: usize) -> Option<u64> {
    let listed = run.driver.regions(turn).await?;
    for sync in &listed.accounts {
        let mut times = run.sync_times.lock();
        let highest = times.entry(sync.account).or_default();
        *highest = sync.last_sync_time.map_or(0, waits::unix_ms).max(*highest);
    }
    listed.regions.iter().filter_map(|region| waits::lag_ms(&listed, region)).max()
}

fn words(sample: &Sample) -> String {
    if !sample.answered {
        return "nobody answers".to_owned();
    }
    let leaders: Vec<String> =
        sample.leaders_per_node.iter().map(|(node, count)| format!("{node}:{count}")).collect();
    let mut words = format!("{} up, leaders {}", sample.nodes_up, leaders.join(" "));
    if 0 < sample.shards_without_leader {
        words.push_str(&format!(", {} without", sample.shards_without_leader));
    }
    if 0 < sample.replicas_missing {
        words.push_str(&format!(", {} replicas missing", sample.replicas_missing));
    }
    words
}

/// Notes nodes that ended by themselves, and starts them again, as a supervisor does. Returns those
/// that no fault was to end just then.
pub(super) async fn supervise(
    driver: &ProcessDriver,
    events: &EventLog,
    mut stopped: watch::Receiver<bool>,
) -> anyhow::Result<Vec<String>> {
    let mut deaths = Vec::new();
    let mut next = Instant::now();
    while tick(&mut stopped, next).await {
        next = Instant::now() + LOOK_EVERY;
        for Death { node, how, is_excused } in driver.look()? {
            events.append(EventKind::NodeDied { node: node.clone(), how: how.clone() })?;
            if is_excused {
                continue; // Its fault starts it again when it is healed.
            }
            deaths.push(format!("{node} ({how})"));
            anyhow::ensure!(
                deaths.len() <= RESTARTS_MAX,
                "nodes end by themselves again and again"
            );
            driver.restart_node(&node).await?;
        }
    }
    Ok(deaths)
}
