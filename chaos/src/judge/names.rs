//! The names that scenarios use: invariants and budgets.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! invariants {
    ($($variant:ident $name:literal $text:literal;)+) => {
        /// What must hold, whatever happens to nodes and links.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Invariant {
            $(#[doc = $text] $variant,)+
        }

        impl Invariant {
            /// All of them, in the order in which reports show them.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// As scenarios and reports write it.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// What it says, for people.
            pub fn text(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }
    };
}

invariants! {
    NothingLost "nothing_lost" "Every acknowledged write can be read through the API, during faults and after them.";
    NothingResurrected "nothing_resurrected" "A deleted anchor stays deleted, and no anchor appears that no client wrote.";
    NothingDoubled "nothing_doubled" "A request takes effect at most once, however often it is sent.";
    ReplicasComplete "replicas_complete" "After the faults end, each replica holds every acknowledged write.";
    Linearizable "linearizable" "The reads, writes and compare-and-sets of an anchor follow one order that agrees with real time. All operations are checked, by their versions.";
    LinearizableSampled "linearizable_sampled" "Sampled parts of the history are linearizable when checked by their values alone, without trusting versions.";
    StalenessBounded "staleness_bounded" "A read is never staler than its request allows, or than its response states.";
    SessionsKept "sessions_kept" "On any replica, a session reads its own writes, and never reads an older state than it has already seen.";
    NearestExact "nearest_exact" "A search for the nearest anchors returns the same anchors as a brute-force search.";
    ExpiryOnTime "expiry_on_time" "An anchor is visible until it expires and not afterwards, within the allowed clock offset.";
    ListedOnce "listed_once" "A paged list or count includes each anchor exactly once, if the anchor existed during all of it.";
    WatchComplete "watch_complete" "A watch delivers every acknowledged change, or ends with an error that tells the client to start again.";
    WatchOrdered "watch_ordered" "A watch delivers each change once and in order for its anchor, and delivers only changes that happened.";
    WatchMirrorEqual "watch_mirror_equal" "After the faults end, a mirror that was built from a watch equals the stored anchors.";
    MapsWhole "maps_whole" "Every acknowledged feature map can be read back byte for byte, until it is replaced or deleted.";
    HiddenStaysHidden "hidden_stays_hidden" "No call shows an anchor to a user outside its audience.";
    ResolvesRight "resolves_right" "Every trusted pose belongs to the requested anchor, and is accurate to 5 cm.";
    RevokedStaysOut "revoked_stays_out" "No node keeps serving a revoked key or an erased user for more than 15 s.";
    OneLeader "one_leader" "After the faults end, each shard has one leader and all its replicas.";
    ReplicasEqual "replicas_equal" "After the faults end, all replicas of a shard hold identical state.";
    KeysCoveredOnce "keys_covered_once" "After the faults end, the key ranges of each account's shards have no gap and no overlap.";
    ZonesDistinct "zones_distinct" "After the faults end, the voters of each shard are in different zones.";
    AcceptedLossRebuilt "accepted_loss_rebuilt" "A loss that headroom accepted beforehand is rebuilt afterwards.";
    DeletesFreeSpace "deletes_free_space" "Deleting data frees a node's space, even if its disk has no free byte.";
    PromisesKept "promises_kept" "After a power cut, a node's log still has the last term in which it voted and the last entry that it applied.";
    NodesRunOn "nodes_run_on" "No node exits by itself, except after an injected disk error, file damage or failpoint.";
    QuietAccountServed "quiet_account_served" "No call of a workload fails while another account floods the cluster.";
    RefusedWritesAbsent "refused_writes_absent" "During a flood, a write that is refused with OVERLOADED has no effect.";
    NoElectionByLoad "no_election_by_load" "During a flood, a shard holds no election unless a fault hits its leader.";
    FailoverCompletes "failover_completes" "If the paired region is up, a failover finishes and every shard accepts writes again.";
    EtagsKept "etags_kept" "An anchor that survives a failover keeps its etag.";
    AliasesRepaired "aliases_repaired" "After a failover, every anchor that has an alias is found by it, and no two anchors have the same alias.";
    UpsertsLinearizable "upserts_linearizable" "The upserts, deletes and reads of an alias follow one order that agrees with real time, a retry has no second effect, and at most one anchor has the alias.";
    FencedNodesSilent "fenced_nodes_silent" "A node that a failover removed serves no client once it has reached a surviving node, even after a restart.";
    SalvageComplete "salvage_complete" "Every anchor that the lost nodes created is in the surviving cluster or in the salvage export.";
    SwitchoverCopiesNothing "switchover_copies_nothing" "A switchover without faults sends no snapshot.";
    PinnedStaysHome "pinned_stays_home" "No node outside a pinned region serves that region's anchors, or has any of their fields in a file or log.";
    RollbackUntilFinalized "rollback_until_finalized" "The previous release reads an upgraded node's data until the cluster is finalized, and refuses it afterwards.";
    UpgradeKeepsServing "upgrade_keeps_serving" "During a rolling upgrade no call fails, except reads that are sent to one chosen node.";
    ResourcesLevelOff "resources_level_off" "Memory, disk usage and the numbers of shards, threads and open files stop growing on the node that gets no faults, and it keeps purging.";
    AppPasses "app_passes" "The command of --app runs until the faults are over, and then exits with 0.";
}

impl Invariant {
    /// What a workload of a kind tests. What is not in any list is tested by reading the healed
    /// cluster.
    pub fn tested_by(kind: &str) -> &'static [Self] {
        match kind {
            "register" => &[
                Self::NothingDoubled,
                Self::ReplicasComplete,
                Self::Linearizable,
                Self::LinearizableSampled,
                Self::StalenessBounded,
            ],
            "session" => &[
                Self::NothingDoubled,
                Self::ReplicasComplete,
                Self::Linearizable,
                Self::SessionsKept,
            ],
            "set" => &[
                Self::NothingLost,
                Self::NothingResurrected,
                Self::NothingDoubled,
                Self::ReplicasComplete,
            ],
            "nearest" => &[
                Self::NothingLost,
                Self::NothingDoubled,
                Self::ReplicasComplete,
                Self::NearestExact,
            ],
            "list" => {
                &[Self::NothingLost, Self::NothingDoubled, Self::ReplicasComplete, Self::ListedOnce]
            }
            "expiry" => &[Self::ExpiryOnTime],
            "watch" => &[Self::WatchComplete, Self::WatchOrdered, Self::WatchMirrorEqual],
            "app" => &[
                Self::NothingLost,
                Self::NothingResurrected,
                Self::NothingDoubled,
                Self::ReplicasComplete,
                Self::MapsWhole,
                Self::HiddenStaysHidden,
                Self::ResolvesRight,
                Self::RevokedStaysOut,
            ],
            _ => &[],
        }
    }

    /// Whether watching the cluster, or reading the healed one, tests it, whatever the workloads.
    pub fn is_of_cluster(self) -> bool {
        matches!(
            self,
            Self::OneLeader
                | Self::ReplicasEqual
                | Self::KeysCoveredOnce
                | Self::ZonesDistinct
                | Self::NodesRunOn
        )
    }

    /// The invariant of a name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|invariant| invariant.name() == name)
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Which figure of all rounds a budget bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Statistic {
    /// The median.
    P50,
    /// The 99th percentile.
    P99,
    /// The largest.
    Max,
}

/// A measure of recovery that a scenario can bound. In `run.json` a bound is named by measure and
/// statistic, `shard_gap_ms_max`; units are in the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Of the measure.
    pub name: &'static str,
    /// What is measured, for people.
    pub text: &'static str,
}

/// The measures, in the order in which reports show them. A gap is the largest time between two
/// acknowledged writes around a fault; "the first acknowledgement after the kill" would hide outages
/// behind acknowledgements that were under way.
pub const BUDGETS: &[Budget] = &[
    Budget { name: "write_gap_ms", text: "longest time without any acknowledged write" },
    Budget {
        name: "client_gap_ms",
        text: "longest wait of one client between two acknowledged writes",
    },
    Budget {
        name: "shard_gap_ms",
        text: "longest time without an acknowledged write in one shard",
    },
    Budget {
        name: "unaffected_shard_gap_ms",
        text: "longest time without an acknowledged write in a shard whose leader got no fault",
    },
    Budget { name: "leaders_ms", text: "time until every shard had a leader again" },
    Budget {
        name: "leaders_moved_ms",
        text: "time until starved nodes, or those with a slow or lossy link, led no shard",
    },
    Budget {
        name: "replication_ms",
        text: "time from the end of a fault until no replica was missing",
    },
    Budget {
        name: "rebuilt_ms",
        text: "time until other nodes had rebuilt all missing replicas, while the fault lasted",
    },
    Budget {
        name: "spread_ms",
        text: "time from the end of a fault that caused a rebuild until every zone led its share \
               again, within a tenth or as nearly as possible; if that never happened, the time observed",
    },
    Budget {
        name: "before_p99_ms",
        text: "write p99 in the 8 s before a fault that caused a rebuild",
    },
    Budget {
        name: "spreading_p99_ms",
        text: "write p99 while leaders were rebalanced after a fault",
    },
    Budget {
        name: "spreading_p99_percent",
        text: "write p99 during rebalancing, in percent of that before the fault",
    },
    Budget {
        name: "spreading_pace_percent",
        text: "the most shards that moved a replica into one zone within a second after a fault, \
               in percent of all shards",
    },
    Budget { name: "write_ms", text: "latency of acknowledged writes over the whole run" },
    Budget { name: "read_ms", text: "latency of answered reads over the whole run" },
    Budget {
        name: "quiet_write_ms",
        text: "latency of the workloads' writes during the worst flood",
    },
    Budget {
        name: "flood_rate_loss_percent",
        text: "how far a flood's rate was below the best of the floods with fewer writers",
    },
    Budget { name: "sync_lag_ms", text: "lag of the last sync time under load, without faults" },
    Budget {
        name: "failover_ms",
        text: "time from applying a failover until every shard accepted a write",
    },
    Budget {
        name: "switchover_pause_ms",
        text: "longest pause of a shard in a switchover without faults",
    },
    Budget {
        name: "region_gap_ms",
        text: "time until writes resumed after the loss of a spanned region",
    },
];

impl Statistic {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::P50, Self::P99, Self::Max];

    /// As it stands at the end of a budget's name.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::P50 => "p50",
            Self::P99 => "p99",
            Self::Max => "max",
        }
    }
}

impl Budget {
    /// The measure and statistic that a budget of `run.json` bounds.
    pub fn named(name: &str) -> Option<(&'static Self, Statistic)> {
        let (measure, suffix) = name.rsplit_once('_')?;
        let statistic = Statistic::ALL.into_iter().find(|one| one.suffix() == suffix)?;
        Some((BUDGETS.iter().find(|budget| budget.name == measure)?, statistic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_invariant_is_found_by_its_name_and_written_alike_in_json() {
        for invariant in Invariant::ALL {
            assert_eq!(Invariant::named(invariant.name()), Some(*invariant));
            let json = serde_json::to_string(invariant).unwrap();
            assert_eq!(json, format!("{:?}", invariant.name()));
        }
        assert_eq!(Invariant::named("no_such"), None);
    }

    #[test]
    fn a_budget_is_named_by_measure_and_statistic() {
        let (budget, statistic) = Budget::named("unaffected_shard_gap_ms_max").unwrap();
        assert_eq!((budget.name, statistic), ("unaffected_shard_gap_ms", Statistic::Max));
        assert!(Budget::named("write_gap_ms").is_none());
        assert!(Budget::named("no_gap_ms_max").is_none());
    }
}
