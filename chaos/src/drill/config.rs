//! What a drill is asked for, and the load that follows from it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anchorhold_client::ClientConfig;
use anchorhold_model::NodeId;
use anyhow::ensure;

use super::DRIVER;
use super::observer::{Status, unix_ns, zone_name};
use crate::events::DrillEvent;
use crate::judge::{Budget, Invariant};
use crate::report::grouped;
use crate::run_directory::{AskedOfRun, RUN_FORMAT, RunDescription};
use crate::workload::{
    Clients, ClusterAccess, ListConfig, NearestConfig, NodeAccess, RegisterConfig, SessionConfig,
    SetConfig, WatchConfig, WorkloadConfig,
};

/// Anchors that each workload has before the first fault.
pub(super) const ANCHORS: u32 = 16;
/// Calls of one drill. The checkers hold all of them in memory.
const CALLS_MAX: u64 = 2_000_000;
/// The scenarios' measures that can be taken without knowing what a fault did.
const MEASURES: [&str; 14] = [
    "write_gap_ms",
    "client_gap_ms",
    "shard_gap_ms",
    "unaffected_shard_gap_ms",
    "leaders_ms",
    "replication_ms",
    "rebuilt_ms",
    "spread_ms",
    "before_p99_ms",
    "spreading_p99_ms",
    "spreading_p99_percent",
    "write_ms",
    "read_ms",
    "sync_lag_ms",
];

/// What to drill, and how.
#[derive(Clone)]
pub struct DrillConfig {
    /// The cluster's endpoints and CA, with the admin key.
    pub admin: ClientConfig,
    /// A random number that names the drill's accounts and seeds its workloads.
    pub id: u32,
    /// Where the run is kept; it must not exist yet, or be empty.
    pub directory: PathBuf,
    /// The region of the accounts; `None` is the cluster's first.
    pub region: Option<String>,
    /// Calls per second of all workloads together, at least 1.
    pub rate: u32,
    /// The least time under load. Without it a drill ends after its rounds, or at an interrupt.
    pub duration: Option<Duration>,
    /// The user's faults, if the drill is to run them.
    pub commands: Option<Commands>,
    /// How long the cluster may take to heal, after each round and in the end.
    pub heal_timeout: Duration,
    /// Bounds by name, as [`parse_budget`] returns them.
    pub budgets: BTreeMap<String, f64>,
    /// Whether faults need not show in the cluster's status.
    pub is_delay_only: bool,
    /// If the cluster is a demo, the names of its nodes by client address.
    pub demo_names: BTreeMap<String, String>,
}

/// Shell commands that break and repair the cluster.
#[derive(Clone)]
pub struct Commands {
    /// Breaks something.
    pub fault: String,
    /// Repairs it; `None` if it repairs itself.
    pub heal: Option<String>,
    /// Time from the end of `fault` to the start of `heal`.
    pub hold: Duration,
    /// `None` repeats them for the drill's duration, or runs them once if it has none.
    pub rounds: Option<u32>,
}

/// Parses `shard_gap_ms_max=2000`.
///
/// # Errors
/// What would be right.
pub fn parse_budget(text: &str) -> Result<(String, f64), String> {
    let (name, bound) = text.split_once('=').unwrap_or((text, ""));
    if !Budget::named(name).is_some_and(|(budget, _)| MEASURES.contains(&budget.name)) {
        let measures = MEASURES.join(", ");
        return Err(format!("the name must be one of these, with _p50, _p99 or _max: {measures}"));
    }
    let bound = bound.parse::<f64>().ok().filter(|bound| bound.is_finite() && 0.0 <= *bound);
    let bound = bound.ok_or_else(|| format!("give a number of 0 or more, as in {name}=2000"))?;
    Ok((name.to_owned(), bound))
}

impl DrillConfig {
    pub(super) fn validate(&self) -> anyhow::Result<()> {
        ensure!(0 < self.rate, "the rate must be at least 1");
        ensure!(
            self.duration.unwrap_or_default() <= self.duration_max(),
            "a drill makes at most {} calls, which take {} minutes at this rate: lower --for or --rate",
            grouped(CALLS_MAX),
            self.duration_max().as_secs() / 60
        );
        Ok(())
    }

    pub(super) fn duration_max(&self) -> Duration {
        Duration::from_secs(CALLS_MAX / u64::from(self.rate))
    }

    /// None of them depends on this machine's wall clock, or makes a node build maps or erase users.
    pub(super) fn workloads(&self) -> [WorkloadConfig; 6] {
        macro_rules! workload {
            ($kind:ident $config:ident, $share:literal, $($field:ident: $value:expr),+) => {
                WorkloadConfig::$kind($config {
                    rate: $share * f64::from(self.rate),
                    $($field: $value,)+
                    ..$config::default()
                })
            };
        }
        let clients = self.rate.div_ceil(25).max(2);
        [
            workload!(Set SetConfig, 0.5, clients: clients, shards: 3),
            // Its weak readers make as many calls again.
            workload!(Register RegisterConfig, 0.14, clients: clients, weak_readers: clients, shards: 1, keys: ANCHORS),
            workload!(Session SessionConfig, 0.08, clients: 2, shards: 1, keys: ANCHORS),
            workload!(Nearest NearestConfig, 0.04, clients: 1, shards: 1, anchors: ANCHORS, k: 5),
            workload!(List ListConfig, 0.04, clients: 1, shards: 1, anchors: ANCHORS, page_size: 6, list_share: 0.3),
            workload!(Watch WatchConfig, 0.06, clients: 1, shards: 1, keys: ANCHORS, watchers: 2, expire_share: 0.0),
        ]
    }

    /// The given endpoints stand in for the nodes, whose own addresses may be out of reach. A balancer
    /// is repeated, so that reads at one node get a connection to each of several.
    pub(super) fn clients(&self, account_prefix: String, node_count: usize) -> Clients {
        const REPEATS_MAX: usize = 6;
        let endpoints = &self.admin.endpoints;
        let repeats = (node_count / endpoints.len().max(1)).clamp(1, REPEATS_MAX);
        let node = |endpoint: &String| NodeAccess {
            node_id: 0,
            name: String::new(),
            region: String::new(),
            zone: String::new(),
            endpoint: endpoint.clone(),
        };
        let access = ClusterAccess {
            nodes: endpoints.iter().flat_map(|it| vec![node(it); repeats]).collect(),
            admin_endpoints: endpoints.clone(),
            admin_key: self.admin.api_key.clone(),
            is_direct: self.admin.direct,
        };
        Clients { access, ca_file: self.admin.ca_file.clone(), account_prefix }
    }

    pub(super) fn event(&self, status: &Status) -> DrillEvent {
        let endpoints = self.admin.endpoints.join(", ");
        DrillEvent {
            cluster: format!("{} at {endpoints}", status.cluster.cluster_id),
            rounds: self.commands.as_ref().and_then(|commands| commands.rounds),
            is_delay_only: self.is_delay_only,
        }
    }

    pub(super) fn description(&self, status: &Status) -> RunDescription {
        let zones = status.nodes.iter().map(|it| (NodeId(it.node_id).to_string(), zone_name(it)));
        let required = [Invariant::NothingLost, Invariant::Linearizable];
        RunDescription {
            format: RUN_FORMAT,
            scenario: DRIVER.to_owned(),
            scenario_text: String::new(),
            topology_text: String::new(),
            seed: self.id.into(),
            driver: DRIVER.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            binary: String::new(),
            replay: format!("anchorhold chaos drill --rate {}", self.rate),
            started_at_unix_ms: unix_ns(status.regions.time) / 1_000_000,
            invariants: required.map(|it| it.name().to_owned()).into(),
            budgets: self.budgets.clone(),
            zones: zones.collect(),
            mutants: Vec::new(),
            asked: AskedOfRun { tls: self.admin.uses_tls(), ..AskedOfRun::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_names_a_measure_that_a_drill_takes_and_a_number() {
        for name in MEASURES.map(|measure| format!("{measure}_max")) {
            assert_eq!(parse_budget(&format!("{name}=2000")), Ok((name, 2_000.0)));
        }
        let wrong =
            "shard_gap_ms=1 quiet_write_ms_max=1 read_ms_p99 read_ms_p99=-1 read_ms_p99=NaN";
        for text in wrong.split(' ') {
            assert!(parse_budget(text).is_err(), "{text}");
        }
    }
}
