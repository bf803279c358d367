//! Tests whether a cluster with many accounts stays stable when its nodes are short of CPU.
//!
//! Starts three zones, creates accounts of one shard each, and calls them at a fixed rate. It
//! measures the CPU time that this takes and holds the nodes to a quota just above it, so a fast
//! machine is as busy as a slow one. Then it applies one [`Stress`] after the other, and counts the
//! served calls and the elections. Elections are counted by Raft terms, which every release reports.
//!
//! This is not a scenario of `run`, whose surveys of all shards each second would use up the quota.
//!
//! Not here: the calls (`load`), the quota (`quota`), the budgets (`report`).

mod load;
mod quota;
mod report;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_cluster::{Event, LaunchConfig, ProcessCluster, ProcessIdentity, Topology};
use anyhow::{Context as _, ensure};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::load::{Accounts, CALL_DEADLINE, ResolveFlood};
use self::quota::{BusyNeighbors, CpuQuota};
pub use self::report::{BusyReport, CallCounts, ElectionCounts, Stress, StressReport};
use self::report::{Leadership, Leaderships};
use crate::workload::client_config;

/// What to run.
#[derive(Clone, Debug)]
pub struct BusyConfig {
    /// The node binary, of this release or an earlier one.
    pub binary: PathBuf,
    /// Accounts, of one shard each.
    pub accounts: u32,
    /// What to apply. The order is always that of [`Stress::ALL`].
    pub stresses: Vec<Stress>,
    /// Settings of all nodes, as `key=value`.
    pub settings: Vec<String>,
    /// Where the report and the nodes' logs are kept; must not exist yet.
    pub directory: PathBuf,
    /// Everything random follows from it.
    pub seed: u64,
}

/// How long a stress lasts.
const STRESS_TIME: Duration = Duration::from_secs(15);
/// How long calls may still fail after a stress.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// How long all calls must be served after that.
const CHECK_TIME: Duration = Duration::from_secs(5);
/// How long the calls run before anything is measured, so that the work of the setup has ended.
const WARM_UP_TIME: Duration = Duration::from_secs(8);
/// How long CPU time is measured for a quota.
const MEASURE_TIME: Duration = Duration::from_secs(6);
/// A rush has this many times the ordinary calls.
const RUSH_FACTOR: u32 = 5;
/// The share of their quota that nodes keep during [`Stress::Quota`].
const REDUCED_QUOTA: f64 = 0.35;
/// How long the start of the nodes, or one call of the setup, may take.
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the nodes may take to name the leader of every shard.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the stresses on a cluster of its own. `progress` gets a line for each step.
///
/// # Errors
/// If the cluster cannot be set up, or the system does not report the CPU time of threads.
// Not `async`, so that it is compiled once, in this crate.
pub fn run(config: &BusyConfig, progress: fn(&str)) -> BoxFuture<'_, anyhow::Result<BusyReport>> {
    Box::pin(async move {
        let directory = &config.directory;
        ensure!(!directory.exists(), "{} exists: each run needs a new one", directory.display());
        quota::check_support()?;
        let launch = LaunchConfig {
            binary: config.binary.clone(),
            topology: Topology::three_zones(1),
            data_dir: directory.join("cluster"),
            node_arguments: config.settings.iter().map(|it| format!("--set={it}")).collect(),
            node_environment: Vec::new(),
            ready_timeout: SETUP_TIMEOUT,
            is_temporary: true,
        };
        let cluster = ProcessCluster::start(launch, |_| {}).await?;
        for node in cluster.state()?.nodes {
            // The cluster's own directory is removed when the run ends.
            std::fs::hard_link(&node.log_file, directory.join(format!("{}.log", node.name)))?;
        }
        let report = BusyCluster::set_up(config, cluster, progress).await?.run(config).await?;
        std::fs::write(directory.join("report.json"), serde_json::to_vec_pretty(&report)?)?;
        Ok(report)
    })
}

struct BusyCluster {
    /// One for each running node, or none while the nodes run freely. Dropped before the cluster.
    quotas: Vec<CpuQuota>,
    cluster: ProcessCluster,
    admin: AdminClient,
    accounts: Arc<Accounts>,
    flood: Option<ResolveFlood>,
    progress: fn(&str),
}

impl BusyCluster {
    async fn set_up(
        config: &BusyConfig,
        cluster: ProcessCluster,
        progress: fn(&str),
    ) -> anyhow::Result<Self> {
        progress(&format!("creating {} accounts", config.accounts));
        let addresses = cluster.state()?.nodes.into_iter().map(|node| node.client_address);
        let access = client_config(addresses, None, &cluster.admin_key()?, SETUP_TIMEOUT);
        let admin = AdminClient::new(access.clone())?;
        let flood = if config.stresses.contains(&Stress::Resolves) {
            Some(ResolveFlood::prepare(&admin, &access).await?)
        } else {
            None
        };
        let accounts = Accounts::create(&admin, &access, config.accounts, config.seed).await?;
        Ok(Self { quotas: Vec::new(), cluster, admin, accounts, flood, progress })
    }

    async fn run(mut self, config: &BusyConfig) -> anyhow::Result<BusyReport> {
        let mut report = BusyReport { accounts: config.accounts, ..BusyReport::default() };
        let calls = self.accounts.start_calls(1);
        sleep(WARM_UP_TIME).await;
        let mut used_cores = self.measure_cpu(MEASURE_TIME).await?;
        for stress in Stress::ALL.into_iter().filter(|it| config.stresses.contains(it)) {
            if !report.has_recovered() {
                report.skipped.push(stress);
                continue;
            }
            if report.stresses.is_empty() || stress == Stress::ZoneLoss {
                // Under a quota a node works in larger batches, and needs less than without one.
                self.set_quota(used_cores / stress.utilization())?;
                used_cores = used_cores.min(self.measure_cpu(MEASURE_TIME).await?);
            }
            let result = self.observe(stress, used_cores / stress.utilization()).await?;
            (self.progress)(&result.to_string());
            report.stresses.push(result);
            for event in self.cluster.reconcile()? {
                if let Event::Died { node, how } = event {
                    report.deaths.push(format!("{node} ({how})"));
                }
            }
        }
        drop(calls);
        if report.has_recovered() {
            report.lost_writes = Some(self.accounts.count_lost_writes().await?);
        }
        Ok(report)
    }

    /// Applies one stress to nodes that have this quota, and follows their recovery.
    async fn observe(&mut self, stress: Stress, quota_cores: f64) -> anyhow::Result<StressReport> {
        let before = self.leaderships().await;
        ensure!(!before.is_empty(), "no node lists the shards");
        (self.progress)(&format!("{}: each node has {quota_cores:.3} cores", stress.name()));
        self.set_quota(quota_cores)?;
        let begin = Instant::now();
        let lost_nodes = self.apply(stress, quota_cores, &before).await?;
        let end = Instant::now();
        let check = end + RECOVERY_TIME..end + RECOVERY_TIME + CHECK_TIME;
        sleep_until(check.start).await;
        let used_cores = self.measure_cpu(CHECK_TIME + CALL_DEADLINE).await?;
        let after = self.leaderships().await;
        Ok(StressReport {
            stress,
            quota_cores,
            used_cores,
            during: self.accounts.count_calls(begin..end),
            recovering: self.accounts.count_calls(end..check.start),
            after: self.accounts.count_calls(check),
            elections: ElectionCounts::between(&before, &after, &lost_nodes),
        })
    }

    /// Returns when the stress is over, with the ids of the nodes whose leaders it has killed.
    async fn apply(
        &mut self,
        stress: Stress,
        quota_cores: f64,
        leaderships: &Leaderships,
    ) -> anyhow::Result<Vec<u64>> {
        let mut leaders = leaderships.values().flatten().map(|it| it.node_id);
        let mut lost_nodes = Vec::new();
        match stress {
            Stress::Rush => hold(self.accounts.start_calls(RUSH_FACTOR - 1)).await,
            Stress::Quota => {
                self.set_quota(quota_cores * REDUCED_QUOTA)?;
                sleep(STRESS_TIME).await;
                self.set_quota(quota_cores)?;
            }
            Stress::Neighbors => hold(BusyNeighbors::start()?).await,
            Stress::Resolves => hold(self.flood.as_ref().context("no flood")?.start()).await,
            Stress::ZoneLoss => {
                // The first shard is the catalog, so the scheduler is lost too.
                let node_id = leaders.next().context("no shard has a leader")?;
                let nodes = self.admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
                let node = nodes.iter().find(|node| node.node_id == node_id);
                self.cluster.kill_zone(&node.context("the leader's node is not listed")?.zone)?;
                lost_nodes.push(node_id);
                sleep(STRESS_TIME).await;
            }
            Stress::Restart => {
                let names: Vec<_> =
                    self.cluster.state()?.nodes.into_iter().map(|node| node.name).collect();
                self.cluster.kill_nodes(&names)?;
                lost_nodes.extend(leaders);
                // The quota is sized for the calls, not for opening all replicas.
                self.cluster.start_all(|_| {}).await?;
                self.set_quota(quota_cores)?;
                sleep(STRESS_TIME).await;
            }
        }
        Ok(lost_nodes)
    }

    fn processes(&self) -> anyhow::Result<Vec<ProcessIdentity>> {
        let processes = self.cluster.state()?.nodes.into_iter().filter_map(|node| node.process);
        Ok(processes.filter(ProcessIdentity::is_alive).collect())
    }

    fn set_quota(&mut self, cores: f64) -> anyhow::Result<()> {
        self.quotas.clear();
        for process in self.processes()? {
            self.quotas.push(CpuQuota::start(process, cores)?);
        }
        Ok(())
    }

    /// The cores that the busiest node uses during this time.
    async fn measure_cpu(&self, time: Duration) -> anyhow::Result<f64> {
        let (processes, begin) = (self.processes()?, Instant::now());
        let before: Vec<_> = processes.iter().map(ProcessIdentity::cpu_time).collect();
        sleep(time).await;
        let used = processes.iter().zip(before);
        let used = used.filter_map(|(process, before)| process.cpu_time()?.checked_sub(before?));
        Ok(used.max().context("no node runs")?.div_duration_f64(begin.elapsed()))
    }

    /// Reads the leader and term of every shard. Lifts the quota, which is not sized for that.
    async fn leaderships(&mut self) -> Leaderships {
        self.quotas.clear();
        let mut found = Leaderships::new();
        let read_all = async {
            // A node that reports late leaves gaps in one listing, which the next one fills.
            while self.list_leaders(&mut found).await.is_err()
                || found.values().any(Option::is_none)
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        // Shards that are still missing then count as leaderless.
        timeout(LEADERS_TIMEOUT, read_all).await.unwrap_or_default();
        found
    }

    async fn list_leaders(&self, found: &mut Leaderships) -> anyhow::Result<()> {
        let mut request = admin_v1::ListShardsRequest { page_size: 1_000, ..Default::default() };
        loop {
            let page = self.admin.list_shards(request.clone()).await?;
            for admin_v1::Shard { shard_id, leader_node_id: node_id, term, .. } in page.shards {
                let known = found.entry(shard_id).or_default();
                *known = (*known).max((node_id != 0).then_some(Leadership { term, node_id }));
            }
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// Keeps a source of load running for the time of a stress.
async fn hold(source: impl Send) {
    sleep(STRESS_TIME).await;
    drop(source);
}
