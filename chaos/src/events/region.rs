//! What a run records of regions: commands, failovers and what was seen after them.

use serde::{Deserialize, Serialize};

/// One thing that happened to regions. Times are in nanoseconds since the run's start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum RegionEvent {
    /// A command of the scenario begins, or is repeated after an error.
    Command {
        /// The command, for people.
        text: String,
    },
    /// A region's accounts are spanned from now on.
    Spanned,
    /// A wait for `in_sync` has ended.
    InSync,
    /// The largest lag of any region's last sync time.
    SyncLag {
        /// In milliseconds.
        lag_ms: u64,
    },
    /// A switchover is complete.
    Switchover(SwitchoverEvent),
    /// A failover is complete, or was given up.
    Failover(FailoverEvent),
    /// The failover of this epoch is a recovery from a lost quorum.
    RecoveryPlanned {
        /// Its epoch.
        epoch: u32,
        /// The shards that it forces. All other keys must lose nothing.
        ranges: Vec<RangePromise>,
    },
    /// A node that a failover removed was checked.
    FenceChecked(FenceCheck),
    /// The nodes that a failover removed were stopped for good, for salvage or to be emptied.
    OldNodesStopped {
        /// The failover's epoch.
        epoch: u32,
    },
    /// The accounts were exported from the nodes that a failover removed, into `salvage/`.
    Salvaged {
        /// The failover's epoch.
        epoch: u32,
    },
    /// The other regions were asked for a canary, or their files were searched for it.
    Canary(CanarySearch),
    /// Every anchor of an account was looked up by its alias.
    AliasesChecked(AliasCheck),
    /// The histories of the command `upsert` were checked.
    UpsertsChecked(UpsertCheck),
}

/// What the histories of upserted aliases have shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpsertCheck {
    /// Calls in the histories that are linearizable.
    pub calls: u64,
    /// Aliases whose search gave up.
    pub undecided: u64,
    /// Each violation, for people.
    pub faults: Vec<String>,
}

/// What became of the aliases of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasCheck {
    /// Aliases that anchors have.
    pub aliases: u64,
    /// Anchors that have lost theirs to a later one.
    pub lost: u64,
    /// Each alias that does not lead to exactly its anchor, for people.
    pub faults: Vec<String>,
}

/// A complete switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchoverEvent {
    /// The region whose accounts moved.
    pub region: String,
    /// The region that serves them now.
    pub to: String,
    /// When it was asked for.
    pub asked_ns: u64,
    /// When all shards were served there.
    pub done_ns: u64,
    /// Snapshots that nodes received meanwhile.
    pub snapshots: u64,
}

/// A failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverEvent {
    /// The cluster epoch that it began.
    pub epoch: u32,
    /// The region that was lost.
    pub region: String,
    /// The region that took over.
    pub served_by: String,
    /// When it was first applied.
    pub asked_ns: u64,
    /// When the last call had ended.
    pub done_ns: u64,
    /// When every shard of the workloads had taken a write; `None` if one never did.
    pub writable_ns: Option<u64>,
    /// Shards that it took over.
    pub shards: u32,
    /// Calls with `apply` that it took; 0 if it was given up.
    pub attempts: u32,
    /// The node that was killed while it ran the failover.
    pub killed: Option<String>,
    /// The nodes that it removed.
    pub removed_node_ids: Vec<u64>,
    /// What was promised for each account.
    pub accounts: Vec<AccountPromise>,
}

/// The latest last sync time that was reported for an account, before a failover or by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountPromise {
    /// The account's number.
    pub account: u32,
    /// As it was reported, in milliseconds since 1970.
    pub last_sync_unix_ms: u64,
    /// The same time by the run's clock.
    pub last_sync_ns: u64,
}

/// The time that the plan of a recovery printed for a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePromise {
    /// The shard's first key.
    pub start: [u8; 16],
    /// The first key after it; `None` if there is none.
    pub end: Option<[u8; 16]>,
    /// Its account and its time.
    pub promise: AccountPromise,
}

/// What a node did after a failover had removed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceCheck {
    /// The failover's epoch.
    pub epoch: u32,
    /// The node.
    pub node: String,
    /// Its id.
    pub node_id: u64,
    /// When it reported that it is fenced; `None` if it did not in time.
    pub fenced_ns: Option<u64>,
    /// The calls that it answered afterwards.
    pub answered: Vec<String>,
}

/// Where a pinned anchor's markers were found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanarySearch {
    /// The pinned region.
    pub region: String,
    /// Files of other regions that were searched, or calls that were made to them.
    pub searched: u64,
    /// Each find in another region, for people.
    pub leaks: Vec<String>,
    /// Fields that were not found in the pinned region either: the search proves nothing for them.
    pub missing_at_home: Vec<String>,
}
