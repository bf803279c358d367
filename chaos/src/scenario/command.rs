//! Administrators' commands that a phase gives, and the states of regions that it waits for.
//!
//! Not here: running them (`run::commands`).

use std::fmt;
use std::time::Duration;

use serde::Deserialize;

use super::Wait;

/// One command of a phase. Commands run one after the other, beside the phase's faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// What is done.
    pub kind: CommandKind,
    /// The earliest time at which it begins, from the phase's beginning.
    pub after: Duration,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum CommandKind {
    /// `region pin`.
    Pin {
        /// The region.
        region: String,
    },
    /// `region pair`.
    Pair {
        /// One region.
        region: String,
        /// The other one.
        pair: String,
    },
    /// `region span`.
    Span {
        /// The region whose accounts are spread.
        region: String,
        /// The two others.
        others: [String; 2],
    },
    /// `region switchover`.
    Switchover {
        /// The region whose accounts move.
        region: String,
        /// The region that is to serve them.
        to: String,
        /// Whether the command returns once the move has begun, and not when it is complete.
        #[serde(default)]
        detach: bool,
    },
    /// `region failover`: the plan, then `--apply` until it is complete.
    Failover {
        /// The region that is lost.
        region: String,
        /// Kills and restarts the node that runs it, at a random time up to this many milliseconds.
        kill_within_ms: Option<u64>,
        /// `--allow-missing`. Keys that start empty lose their writes, which the checkers judge as any loss.
        #[serde(default)]
        allow_missing: bool,
    },
    /// `cluster recover` without the nodes that are down: the plan, then `--apply` until it is complete.
    Recover {
        /// Whether the node that runs it ends halfway. The lost nodes then return, and must be fenced
        /// before it is run again.
        #[serde(default)]
        interrupt: bool,
    },
    /// A failover that the cluster must refuse.
    RefusedFailover {
        /// The region that is named.
        region: String,
    },
    /// `account create --region`, and a write to the new account.
    CreateAccount {
        /// The account's region.
        region: String,
    },
    /// The same for an account that is pre-split first, as by `import`.
    ImportAccount {
        /// The account's region.
        region: String,
    },
    /// The same for an account that is restored.
    RestoreAccount {
        /// The account's region.
        region: String,
    },
    /// Reads and writes all accounts that these three commands have made.
    CheckAccounts {},
    /// Creates anchors in an account of its own, as fast as the cluster lets it.
    Flood {
        /// Writers, each with one call at a time.
        writers: u32,
        /// Anchors in each call; 1 if unset.
        batch: Option<u32>,
        /// Seconds that it lasts.
        for_s: u32,
    },
    /// Waits until the nodes of the last failover report that they are fenced, then calls them.
    CheckFenced {},
    /// Restarts the nodes of the last failover with `--salvage`, and exports every workload's account.
    Salvage {},
    /// Empties the nodes of the last failover, and lets them join as new ones.
    Rejoin {},
    /// Creates an anchor with a unique marker in every field, and asks the other regions for it.
    PlantCanary {
        /// The pinned region that holds it.
        region: String,
    },
    /// Searches the files and logs of all nodes for the markers planted so far.
    SearchCanaries {},
    /// Keeps moving the aliases of an account of its own to new anchors, until the next failover.
    MoveAliases {
        /// The account's region.
        region: String,
    },
    /// Looks every anchor of that account up by its alias.
    CheckAliases {},
    /// Sixteen clients upsert the same new aliases in an account of its own, and check the results.
    Upsert {
        /// Seconds that it lasts.
        for_s: u16,
    },
    /// Gives a new user anchors with maps in an account of its own, and erases the user.
    EraseUser {
        /// The region in which the first such command creates the account.
        region: String,
    },
    /// Waits while the phase's faults are still on.
    Wait {
        /// What for.
        until: Condition,
    },
    /// Restarts nodes with the current release, one after the other.
    Upgrade {
        /// Which nodes; none means all that run the previous release.
        #[serde(default)]
        nodes: Vec<String>,
    },
    /// Restarts all upgraded nodes with the previous release, one after the other.
    RollBack {},
    /// `cluster finalize`, then a restart of each node, whose data the previous release must refuse.
    Finalize {},
    /// A `cluster finalize` that the cluster must refuse.
    RefusedFinalize {},
    /// `scheduler pause`.
    PauseScheduler {},
    /// `scheduler resume`.
    ResumeScheduler {},
    /// `node decommission --wait` of a random node, which is then emptied and joins as a new one.
    Decommission {},
    /// Checks how the cluster behaves while the phase's faults are on.
    Check(Expectation),
}

/// What a `check` command expects.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "that", rename_all = "snake_case", deny_unknown_fields)]
pub enum Expectation {
    /// The workloads' shards take every write that is sent to some nodes.
    WritesSucceed {
        /// The nodes that are called.
        at: Vec<String>,
    },
    /// `cluster status --check` fails.
    StatusFails {
        /// The nodes that are asked.
        at: Vec<String>,
    },
    /// `node drain --wait` does not succeed.
    DrainWaits {
        /// The node that is drained, and then resumed.
        node: String,
    },
    /// A pair catches up after the phase's partition, while one map a second is stored.
    PairCatchesUp {
        /// The home region.
        region: String,
        /// The size of each map.
        map_bytes: u32,
    },
    /// `cluster headroom` says that a zone can be lost.
    CanLose {
        /// The zone.
        zone: String,
    },
    /// What the phase's faults took from the zone of the last `can_lose` is rebuilt.
    LossRebuilt {},
    /// A node whose `tmpfs` has no free byte gets space back when maps are deleted.
    DeletesFreeSpace {
        /// The node.
        node: String,
        /// Whether its ballast is released before the deletes.
        #[serde(default)]
        release_ballast: bool,
    },
}

/// Anything that can be waited for.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Condition {
    /// A state of the whole cluster.
    Cluster(Wait),
    /// A state of regions.
    Regions(RegionWait),
}

/// A state of regions that can be waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionWait {
    /// Every paired shard has all its learners in the pair, and the last sync time is recent.
    InSync,
    /// All shards of a region's accounts have their leader and voters in one region.
    Served {
        /// The region that the accounts were created in.
        region: String,
        /// The region that serves them.
        by: String,
    },
    /// Every spanned shard has five voters in three regions, and its leader at home.
    Spread,
    /// No shard has a replica on a node that is down.
    Rebuilt,
}

impl CommandKind {
    /// The regions that it names.
    pub(super) fn regions(&self) -> Vec<&String> {
        match self {
            Self::Pin { region }
            | Self::Failover { region, .. }
            | Self::RefusedFailover { region }
            | Self::CreateAccount { region }
            | Self::ImportAccount { region }
            | Self::RestoreAccount { region }
            | Self::MoveAliases { region }
            | Self::EraseUser { region }
            | Self::Check(Expectation::PairCatchesUp { region, .. })
            | Self::PlantCanary { region } => vec![region],
            Self::Pair { region, pair: other } | Self::Switchover { region, to: other, .. } => {
                vec![region, other]
            }
            Self::Span { region, others } => [region].into_iter().chain(others).collect(),
            Self::Flood { .. } | Self::Upsert { .. } | Self::Recover { .. } | Self::Check(_) => {
                Vec::new()
            }
            Self::Wait { until } => until.regions(),
            Self::CheckFenced {}
            | Self::Salvage {}
            | Self::Rejoin {}
            | Self::SearchCanaries {}
            | Self::CheckAliases {}
            | Self::CheckAccounts {}
            | Self::Upgrade { .. }
            | Self::RollBack {}
            | Self::Finalize {}
            | Self::PauseScheduler {}
            | Self::ResumeScheduler {}
            | Self::Decommission {}
            | Self::RefusedFinalize {} => Vec::new(),
        }
    }
}

impl Condition {
    /// The regions that it names.
    pub(super) fn regions(&self) -> Vec<&String> {
        let Self::Regions(RegionWait::Served { region, by }) = self else { return Vec::new() };
        vec![region, by]
    }
}

impl TryFrom<String> for Condition {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Some((region, by)) = text.split_once(" served by ") {
            let (region, by) = (region.to_owned(), by.to_owned());
            return Ok(Self::Regions(RegionWait::Served { region, by }));
        }
        match text.as_str() {
            "healthy" => Ok(Self::Cluster(Wait::Healthy)),
            "leaders" => Ok(Self::Cluster(Wait::Leaders)),
            "writes" => Ok(Self::Cluster(Wait::Writes)),
            "in_sync" => Ok(Self::Regions(RegionWait::InSync)),
            "spread" => Ok(Self::Regions(RegionWait::Spread)),
            "rebuilt" => Ok(Self::Regions(RegionWait::Rebuilt)),
            other => Err(format!(
                "{other:?} cannot be waited for: write healthy, leaders or writes; for regions \
                 in_sync, spread, rebuilt or \"REGION served by REGION\""
            )),
        }
    }
}

impl fmt::Display for CommandKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pin { region } => write!(f, "pin {region}"),
            Self::Pair { region, pair } => write!(f, "pair {region} {pair}"),
            Self::Span { region, others } => write!(f, "span {region} {}", others.join(" ")),
            Self::Switchover { region, to, .. } => write!(f, "switchover {region} to {to}"),
            Self::Failover { region, .. } => write!(f, "failover {region}"),
            Self::Recover { .. } => f.write_str("recover"),
            Self::RefusedFailover { region } => write!(f, "refused_failover {region}"),
            Self::CreateAccount { region } => write!(f, "create_account in {region}"),
            Self::ImportAccount { region } => write!(f, "import_account in {region}"),
            Self::RestoreAccount { region } => write!(f, "restore_account in {region}"),
            Self::CheckAccounts {} => write!(f, "check_accounts"),
            Self::Flood { writers, .. } => write!(f, "flood with {writers} writers"),
            Self::CheckFenced {} => f.write_str("check_fenced"),
            Self::Salvage {} => f.write_str("salvage"),
            Self::Rejoin {} => f.write_str("rejoin"),
            Self::PlantCanary { region } => write!(f, "plant_canary in {region}"),
            Self::SearchCanaries {} => f.write_str("search_canaries"),
            Self::MoveAliases { region } => write!(f, "move_aliases in {region}"),
            Self::EraseUser { region } => write!(f, "erase_user in {region}"),
            Self::Upsert { for_s } => write!(f, "upsert for {for_s} s"),
            Self::CheckAliases {} => f.write_str("check_aliases"),
            Self::Wait { until } => write!(f, "wait until {until}"),
            Self::Upgrade { nodes } if nodes.is_empty() => f.write_str("upgrade"),
            Self::Upgrade { nodes } => write!(f, "upgrade {}", nodes.join(" ")),
            Self::RollBack {} => f.write_str("roll_back"),
            Self::Finalize {} => f.write_str("finalize"),
            Self::RefusedFinalize {} => f.write_str("refused_finalize"),
            Self::PauseScheduler {} => f.write_str("pause_scheduler"),
            Self::ResumeScheduler {} => f.write_str("resume_scheduler"),
            Self::Decommission {} => f.write_str("decommission"),
            Self::Check(expectation) => write!(f, "check that {expectation}"),
        }
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WritesSucceed { at } => write!(f, "writes succeed at {}", at.join(", ")),
            Self::StatusFails { at } => write!(f, "the status fails at {}", at.join(", ")),
            Self::DrainWaits { node } => write!(f, "a drain of {node} waits"),
            Self::PairCatchesUp { region, .. } => write!(f, "the pair of {region} catches up"),
            Self::CanLose { zone } => write!(f, "zone {zone} can be lost"),
            Self::LossRebuilt {} => f.write_str("the loss is rebuilt"),
            Self::DeletesFreeSpace { node, .. } => write!(f, "deletes free the space of {node}"),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(wait) => write!(f, "{wait:?}"),
            Self::Regions(RegionWait::InSync) => f.write_str("in_sync"),
            Self::Regions(RegionWait::Served { region, by }) => {
                write!(f, "{region} served by {by}")
            }
            Self::Regions(RegionWait::Spread) => f.write_str("spread"),
            Self::Regions(RegionWait::Rebuilt) => f.write_str("rebuilt"),
        }
    }
}
