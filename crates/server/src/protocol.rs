//! What nodes ask each other, and the answers: one shard, one request, one reply.
//!
//! A request is made by the node that a client talks to, is executed by a node that has a suitable
//! replica, here or elsewhere, and carries what is needed to judge it there: the epoch it was
//! routed by, the time left. Encoded by postcard behind one byte of format version;
//! an unknown version is refused, never guessed at.

pub mod backup;
pub mod changes;
mod encoding;
pub mod radio;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::MappedAnchor;
use anchorhold_geometry::Ecef;
use anchorhold_index::GroupCounts;
use anchorhold_index::search::Listing;
use anchorhold_index::search::nearest::NearestSearch;
use anchorhold_model::{
    Anchor, AnchorId, Command, Epoch, Key, KeyRange, MergeStep, Merged, NodeId, Outcome, ReplicaId,
    ReplicaRole, ShardDescriptor, ShardId, Space, Timestamp,
};
use serde::{Deserialize, Serialize};

use anchorhold_proto::convert::{FilterSpec, HorizontalSpec, RegionSpec};
use anchorhold_proto::query::{Grouping, Order, SortKey};

pub use self::survey::SurveyRequest;
use crate::report::{DeliveryReport, LinksReport, ReportDifference, ReportExtension, ReportMark};

pub use self::encoding::{DecodeError, decode, encode};

/// Version of this module's encoding.
pub const FORMAT_VERSION: u8 = 12;

/// A question to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Something of a shard.
    Shard(Box<ShardCall>),
    /// How the node and its replicas are, as far as it is not known.
    Status {
        /// What is known: the mark of the last report; `None` if there is none.
        known: Option<ReportMark>,
    },
    /// Give the ballast's space back.
    ReleaseBallast,
    /// Take the next step of a shard's operator.
    Operate {
        /// The shard.
        shard: ShardId,
        /// The operator's number.
        number: u64,
    },
    /// Digest the replica of a shard.
    Digest {
        /// The shard.
        shard: ShardId,
        /// As of this applied index.
        index: u64,
        /// Milliseconds that the sender will wait for the index.
        patience_ms: u64,
        /// Bytes per second that may be read.
        bytes_per_second: u64,
    },
    /// Whether the node writes its state anew, or is about to.
    IsRenewing,
    /// The last log index of the node's replicas of some shards.
    LastIndexes {
        /// The shards.
        shards: Vec<ShardId>,
    },
    /// The last sync time of each of the node's replicas.
    SyncTimes,
    /// Measure the round trip to another node.
    RoundTrip {
        /// That node.
        to: NodeId,
    },
    /// The changes of some keys after a position.
    Changes(changes::ChangesCall),
    /// Read a point-in-time view of a shard.
    View(ViewRequest),
    /// The node's `[placement]` settings.
    PlacementSettings,
    /// Open a view of the changes after a position, and read its first page.
    ViewChanges(backup::ViewChanges),
    /// How far the node's replicas of these shards have come.
    ReplicaPositions(Vec<ShardId>),
    /// Say which nodes you cannot reach, and which certificates you use.
    Links,
    /// The node's recent calls.
    CallStats {
        /// Whether the subjects of tokens are listed too.
        has_subjects: bool,
    },
    /// Write to your disk, and say whether it has stalled.
    ProbeDisk,
    /// Pass a request on to a node that the sender does not reach.
    Relay {
        /// That node.
        to: NodeId,
        /// The request.
        call: Box<ShardCall>,
    },
    /// The anchors of each of the node's replicas that owns some of these keys.
    AnchorCounts(KeyRange),
    /// Get a read index of the catalog for a sender that does not reach its leader.
    CatalogReadIndex,
    /// Say what keeps your entries from your peers.
    Delivery,
    /// Check whether your catalog is stale: it lacks a committed entry.
    CheckCatalog,
    /// The last key set of the OIDC issuer with this URL and audience.
    IssuerKeys(String, String),
    /// Pass a survey's request on to a node that the sender does not reach.
    RelaySurvey(NodeId, SurveyRequest),
}

/// What a backup asks of the node that holds a view.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ViewRequest {
    /// Open a view, and read its first page.
    Open {
        /// Its keys, as far as the shard owns them.
        range: KeyRange,
        /// A linearizable read on that node; the view must not be older.
        seen: Served,
    },
    /// Read a page.
    Page {
        /// The view's id.
        view: u64,
        /// The page's first key.
        from: Key,
    },
    /// Read an anchor's feature map.
    FeatureMap {
        /// The view's id.
        view: u64,
        /// The anchor.
        id: AnchorId,
    },
    /// Close a view.
    Close {
        /// Its id.
        view: u64,
    },
}

/// The answer to a [`NodeRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeReply {
    /// What the shard answered.
    Shard(Result<ShardReply, ShardError>),
    /// How the node is.
    Status(Box<ReportDifference>),
    /// How many bytes the ballast gave back, or why it could not.
    BallastReleased(Result<u64, String>),
    /// How the operator stands.
    Operated(Standing),
    /// What the replica holds at the index, or why that is not known.
    Digested(Result<HeldDigest, NoDigest>),
    /// Whether it does.
    IsRenewing(bool),
    /// One for each replica that is running and has an undamaged log.
    LastIndexes(Vec<LastIndex>),
    /// One for each replica that a failover could use.
    SyncTimes(Vec<ReplicaSync>),
    /// The round trip; `None` if the other node does not answer.
    RoundTrip(Option<Duration>),
    /// The changes, or why there are none.
    Changes(changes::ChangesReply),
    /// A serialized response of `BackupService`, or why the view has ended.
    View(Result<Vec<u8>, String>),
    /// Each setting's value as text, by name.
    PlacementSettings(BTreeMap<String, String>),
    /// One for each replica that is running and has an undamaged log.
    ReplicaPositions(Vec<backup::ReplicaPosition>),
    /// To `Links`.
    Links(LinksReport),
    /// A serialized `GetCallStatsResponse`.
    CallStats(Vec<u8>),
    /// To `ProbeDisk`.
    IsDiskStalled(bool),
    /// To `AnchorCounts`.
    AnchorCounts(Vec<(ShardId, u64)>),
    /// To `CatalogReadIndex`; `None` if no quorum has confirmed one.
    CatalogReadIndex(Option<u64>),
    /// To `Delivery`.
    Delivery(DeliveryReport),
    /// To `CheckCatalog`.
    CheckRequested,
    /// To `Status`, if a replica's report has an extension.
    ExtendedStatus(Box<ReportDifference>, Vec<(ShardId, ReportExtension)>),
    /// To `IssuerKeys`: a `StoredKeySet` as JSON, if the node has one.
    IssuerKeys(Option<String>),
    /// As `ExtendedStatus`, if the node has findings. Each is a serialized `Finding`.
    StatusWithFindings(Box<ReportDifference>, Vec<(ShardId, ReportExtension)>, Vec<Vec<u8>>),
    /// As `StatusWithFindings`, with the bytes that the removal of each replica would free.
    StatusOfFullDisk(
        Box<ReportDifference>,
        Vec<(ShardId, ReportExtension)>,
        Vec<Vec<u8>>,
        Vec<(ShardId, u64)>,
    ),
}

/// Where a replica's log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastIndex {
    /// The shard.
    pub shard: ShardId,
    /// The replica.
    pub replica: ReplicaId,
    /// It holds no entry beyond this index.
    pub index: u64,
}

/// A replica's last sync time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSync {
    /// The shard.
    pub shard: ShardId,
    /// Its keys as the replica knows them; empty for the catalog.
    pub range: KeyRange,
    /// The replica holds every write to these keys that was acknowledged before this time.
    pub time: Timestamp,
}

/// How an operator stands, as the shard's leader says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// All its steps are taken.
    Through,
    /// A step is being taken, or waited for.
    Working {
        /// Which, and what was in the way last.
        what: String,
    },
    /// Another replica leads.
    NotLeader {
        /// Its node, if known.
        leader: Option<NodeId>,
    },
    /// The shard is not what it was planned for any more.
    Moved,
    /// A step cannot be taken, now or later.
    Impossible {
        /// Why not.
        why: String,
    },
    /// This node's copy of the catalog does not have the operator.
    Unknown,
}

/// Why a replica gives no digest, for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NoDigest {
    /// It is not there, or not at the index: nothing is known of it.
    #[error("{0}")]
    Unknown(String),
    /// Its rows contradict each other, as those of no sound replica do.
    #[error("the replica is damaged: {0}")]
    Damaged(String),
}

/// What a replica holds at one applied index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldDigest {
    /// Last log index applied.
    pub applied_index: u64,
    /// The shard's count of changes; 0 for the catalog.
    pub revision: u64,
    /// Anchors; 0 for the catalog.
    pub anchors: u64,
    /// 32 hexadecimal digits.
    pub digest: String,
}

/// A request and what it was routed by.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardCall {
    /// The shard.
    pub shard: ShardId,
    /// Its epoch as the sender knows it.
    pub epoch: Epoch,
    /// Its keys as the sender knows them.
    pub range: KeyRange,
    /// Milliseconds that the sender will wait.
    pub budget_ms: u64,
    /// What is asked.
    pub request: ShardRequest,
}

/// What is asked of one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardRequest {
    /// Do these, in order. Needs the leader.
    Write {
        /// The writes.
        commands: Vec<Command>,
    },
    /// Let shard time pass this moment if the leader's wall clock has. Needs the leader.
    Tick {
        /// A due expiry.
        due: Timestamp,
    },
    /// These anchors.
    Get {
        /// Which; answered in this order.
        ids: Vec<AnchorId>,
        /// How to read.
        read: Read,
    },
    /// An anchor and its feature map.
    GetFeatureMap {
        /// Which anchor.
        id: AnchorId,
        /// How to read.
        read: Read,
    },
    /// Visible anchors in id order.
    List(ListQuery),
    /// The nearest anchors to a position.
    Nearest(NearestQuery),
    /// Become two. Needs the leader.
    Split {
        /// The first key of the new shard; `None`: the median.
        at: Option<Key>,
        /// The new shard's id, reserved for a split of this shard at the call's epoch.
        child: ShardId,
    },
    /// Take a step of a merge. Needs the leader.
    Merge(MergeStep),
    /// A camera's pose in the maps of some anchors.
    Localize(LocalizeQuery),
    /// The anchors that the claims of some aliases name.
    GetClaims {
        /// The slots of the aliases; answered in this order.
        slots: Vec<AnchorId>,
        /// How to read.
        read: Read,
    },
    /// How much the shard holds.
    Usage {
        /// How to read.
        read: Read,
    },
    /// The anchors that share the most radio ids.
    Radio(radio::RadioQuery),
    /// How much the shard holds of one creator.
    CreatorUsage {
        /// The account's keys.
        keys: KeyRange,
        /// The creator.
        creator: String,
        /// How to read.
        read: Read,
    },
    /// The first stored anchors of one creator, expired ones too.
    CreatorRows {
        /// The account's keys.
        keys: KeyRange,
        /// The creator.
        creator: String,
        /// How to read.
        read: Read,
    },
    /// As `Radio`, but creators take turns, after these in their order.
    Linked(radio::RadioQuery, Vec<String>),
    /// Count the anchors of a listing, whatever its limit.
    Count(ListQuery, Grouping),
    /// The first anchors of a listing after a place in another order.
    Ordered(ListQuery, Order, Option<SortKey>),
}

/// A photo, and the anchors of one shard and account in whose maps to look for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LocalizeQuery {
    /// The candidates, the likeliest first.
    pub ids: Vec<AnchorId>,
    /// Only those that pass.
    pub filter: FilterSpec,
    /// A serialized `v1::Observation`.
    pub observation: Arc<[u8]>,
    /// How to read.
    pub read: Read,
}

/// Visible anchors of a range, in id order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListQuery {
    /// Ranges of keys to look through, ascending and disjoint.
    pub ranges: Vec<KeyRange>,
    /// Only this space.
    pub space: Option<Space>,
    /// Only anchors inside.
    pub region: Option<RegionSpec>,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// Anchors in the answer, at most.
    pub limit: usize,
    /// How to read.
    pub read: Read,
}

/// The nearest anchors to a position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NearestQuery {
    /// Whose anchors: a shard may hold several accounts.
    pub keys: KeyRange,
    /// The space that is searched.
    pub space: Space,
    /// The position in that space's meters.
    pub position: Ecef,
    /// How many.
    pub k: usize,
    /// Only anchors at most this far away, in meters; may be infinite.
    pub distance_m_max: f64,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// How to read.
    pub read: Read,
    /// Set if distances are horizontal; `position` is then at height 0.
    pub horizontal: Option<HorizontalSpec>,
}

impl ListQuery {
    pub(crate) fn listing(&self) -> Listing<'_> {
        let Self { ref ranges, space, ref region, ref filter, limit, read: _ } = *self;
        Listing { ranges, space, region: region.as_ref(), filter, limit }
    }
}

impl NearestQuery {
    pub(crate) fn search(&self) -> NearestSearch<'_> {
        let Self { keys, space, position, k, distance_m_max, ref filter, read: _, horizontal } =
            *self;
        NearestSearch { keys, space, position, k, distance_m_max, filter, horizontal }
    }
}

/// How to read one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// How fresh.
    pub level: Level,
    /// What a session has seen: the answer must be at least as new.
    pub at_least: Option<Seen>,
}

/// [`anchorhold_consensus::ReadLevel`] as it travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// Sees every write acknowledged before the read arrived.
    Linearizable,
    /// Misses at most the writes of this last while.
    BoundedStaleness {
        /// How old the view may be.
        staleness_max: Duration,
    },
    /// Whatever the replica has applied.
    Local,
}

/// A moment in a shard's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The shard's incarnation.
    pub incarnation: u32,
    /// Its count of changes.
    pub revision: u64,
    /// Its time, by which anchors expire without a change.
    pub shard_time: Timestamp,
}

/// What a shard answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardReply {
    /// One for each command.
    Written {
        /// In order.
        outcomes: Vec<Outcome>,
        /// Who served.
        served: Served,
    },
    /// Shard time is past the asked moment, or the leader's clock is not.
    Ticked,
    /// One for each id; `None` if there is no visible anchor.
    Got {
        /// In the order of the ids.
        anchors: Vec<Option<Arc<Anchor>>>,
        /// Who served.
        served: Served,
    },
    /// An anchor and its feature map.
    GotFeatureMap {
        /// The anchor, if it is visible, and its map, if it has one.
        found: Option<MappedAnchor>,
        /// Who served.
        served: Served,
    },
    /// A part of a listing.
    Listed {
        /// In id order.
        anchors: Vec<Arc<Anchor>>,
        /// Where to go on; `None` if the ranges are exhausted.
        next: Option<Key>,
        /// Who served.
        served: Served,
    },
    /// The nearest anchors.
    Found {
        /// Nearest first, ties by id, with the distance in meters.
        anchors: Vec<(f64, Arc<Anchor>)>,
        /// Who served.
        served: Served,
    },
    /// The shard is two.
    Split {
        /// With what lies before the key.
        parent: Box<ShardDescriptor>,
        /// With the rest.
        child: Box<ShardDescriptor>,
    },
    /// The step of a merge was taken.
    Merged(Merged),
    /// What became of the candidates.
    Localized {
        /// A serialized `v1::LocalizeResponse` with this shard's anchors and misses.
        response: Vec<u8>,
        /// Who served.
        served: Served,
    },
    /// One for each slot.
    GotClaims {
        /// The anchor that the claim names, which need not exist; `None` if there is no claim.
        anchors: Vec<Option<AnchorId>>,
        /// Who served.
        served: Served,
    },
    /// How much the shard holds.
    Usage {
        /// Anchors stored.
        anchors: u64,
        /// Bytes stored.
        bytes: u64,
    },
    /// The anchors that share the most radio ids.
    FoundByRadio {
        /// Best first, ties by id.
        anchors: Vec<radio::RadioMatch>,
        /// Who served.
        served: Served,
    },
    /// The counts, and where to go on unless the ranges are exhausted.
    Counted(Box<GroupCounts>, Option<Key>, Served),
    /// Unsorted anchors, and the place up to which they are complete, unless there are no others.
    Ordered(Vec<Arc<Anchor>>, Option<SortKey>, Served),
}

/// Which view of which replica an answer came from.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Served {
    /// The shard.
    pub shard: ShardId,
    /// Its keys.
    pub range: KeyRange,
    /// Its incarnation.
    pub incarnation: u32,
    /// Its count of changes, not below anything in the answer.
    pub revision: u64,
    /// Its time, not before the one that the answer was judged by.
    pub shard_time: Timestamp,
    /// How old the view is at most; `None` when unknown.
    pub staleness: Option<Duration>,
    /// The node.
    pub node: NodeId,
    /// The replica's role.
    pub role: ReplicaRole,
    /// Whether it led.
    pub leader: bool,
    /// The level that was kept.
    pub level: Level,
}

/// Why a shard gave no answer.
#[derive(Clone, Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
pub enum ShardError {
    /// The node has no replica of the shard, or none that may serve this.
    #[error("the node has no replica of the shard")]
    NoReplica,
    /// Another replica leads; nothing was done.
    #[error("another node leads the shard")]
    NotLeader {
        /// Which, if known.
        leader: Option<NodeId>,
    },
    /// The shard's bounds or members have changed; this try has done nothing.
    #[error("the shard has changed")]
    StaleEpoch {
        /// Every shard that owns a part of the routed range now, as far as the node knows.
        descriptors: Vec<ShardDescriptor>,
        /// Whether an earlier try of the same write may have taken effect.
        maybe_done: bool,
    },
    /// The shard cannot be split, or not yet; nothing was done.
    #[error("the shard cannot be split: {reason}")]
    NotSplit {
        /// Why.
        reason: String,
        /// Whether it may be possible later.
        is_early: bool,
    },
    /// The shard becomes part of another one at this moment; nothing was done.
    #[error("the shard is being merged")]
    Merging,
    /// A step of a merge does not fit what the shard is, or not yet; nothing was done.
    #[error("the shard cannot be merged: {reason}")]
    NotMerged {
        /// Why.
        reason: String,
    },
    /// Too much is waiting; nothing was done.
    #[error("too much waits for the shard, or for its node")]
    Busy,
    /// The disks have no room for more data; nothing was done.
    #[error("the disks of the shard's nodes have no room for more data")]
    DiskFull,
    /// Whether the write took effect is not known.
    #[error("whether the write took effect is not known")]
    OutcomeUnknown,
    /// No leader confirmed in time; nothing was done.
    #[error("the shard has no leader that answers")]
    NoLeader,
    /// The replica is behind what was asked for.
    #[error("the replica is behind")]
    Behind,
    /// The replica or its disk has failed.
    #[error("the replica has failed: {reason}")]
    Failed {
        /// Why.
        reason: String,
    },
    /// The time was up; nothing was done.
    #[error("the time was up")]
    TimeUp,
    /// The node did not answer a question that has no effect.
    #[error("the node did not answer")]
    Unreachable,
    /// The other node does not understand the question.
    #[error("the other node does not understand the request: {reason}")]
    Misunderstood {
        /// What it did not understand.
        reason: String,
    },
    /// No replica has the feature map's file.
    #[error(
        "the feature map is lost, because no replica has an intact copy: upload it again, or run \
         `anchorhold backup restore LOCATION --maps-only --id ID`"
    )]
    MapLost,
    /// The replica is current, but its search has no answer now.
    #[error("the search gave up: {reason}")]
    SearchGaveUp {
        /// Why.
        reason: String,
    },
}

impl ShardRequest {
    /// Whether only the leader can do this.
    pub fn needs_leader(&self) -> bool {
        match self {
            Self::Write { .. } | Self::Tick { .. } | Self::Split { .. } | Self::Merge(_) => true,
            Self::Get { .. }
            | Self::GetFeatureMap { .. }
            | Self::GetClaims { .. }
            | Self::Usage { .. }
            | Self::CreatorUsage { .. }
            | Self::CreatorRows { .. }
            | Self::List(_)
            | Self::Count(..)
            | Self::Ordered(..)
            | Self::Nearest(_)
            | Self::Radio(_)
            | Self::Linked(..)
            | Self::Localize(_) => false,
        }
    }

    /// Whether doing it changes anything.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Split { .. } | Self::Merge(_))
    }

    /// How to read; `None` for writes.
    pub fn read(&self) -> Option<&Read> {
        match self {
            Self::Write { .. } | Self::Tick { .. } | Self::Split { .. } | Self::Merge(_) => None,
            Self::Get { read, .. }
            | Self::GetFeatureMap { read, .. }
            | Self::Usage { read }
            | Self::CreatorUsage { read, .. }
            | Self::CreatorRows { read, .. }
            | Self::GetClaims { read, .. } => Some(read),
            Self::List(query) | Self::Count(query, _) | Self::Ordered(query, ..) => {
                Some(&query.read)
            }
            Self::Nearest(query) => Some(&query.read),
            Self::Radio(query) | Self::Linked(query, _) => Some(&query.read),
            Self::Localize(query) => Some(&query.read),
        }
    }

    /// A word for metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Write { .. } => "write",
            Self::Tick { .. } => "tick",
            Self::Get { .. } => "get",
            Self::GetFeatureMap { .. } => "get_feature_map",
            Self::GetClaims { .. } => "get_aliases",
            Self::Usage { .. } | Self::CreatorUsage { .. } => "usage",
            Self::List(_) | Self::Ordered(..) | Self::CreatorRows { .. } => "list",
            Self::Count(..) => "count",
            Self::Nearest(_) => "nearest",
            Self::Radio(_) | Self::Linked(..) => "radio",
            Self::Localize(_) => "localize",
            Self::Split { .. } => "split",
            Self::Merge(_) => "merge",
        }
    }
}

impl ShardReply {
    /// Who served; `None` for ticks.
    pub fn served(&self) -> Option<&Served> {
        match self {
            Self::Ticked | Self::Split { .. } | Self::Merged(_) | Self::Usage { .. } => None,
            Self::Written { served, .. }
            | Self::Got { served, .. }
            | Self::GotFeatureMap { served, .. }
            | Self::GotClaims { served, .. }
            | Self::Listed { served, .. }
            | Self::Counted(.., served)
            | Self::Ordered(.., served)
            | Self::Localized { served, .. }
            | Self::FoundByRadio { served, .. }
            | Self::Found { served, .. } => Some(served),
        }
    }

    /// An anchor that stands for what was asked: the nearest one, or the middle one of several.
    pub fn typical_anchor(&self) -> Option<AnchorId> {
        let anchor = match self {
            Self::Written { outcomes, .. } => {
                let Outcome::Written { anchor, .. } = outcomes.get(outcomes.len() / 2)? else {
                    return None;
                };
                anchor.as_ref()
            }
            Self::Got { anchors, .. } => anchors.get(anchors.len() / 2)?.as_ref(),
            Self::GotFeatureMap { found, .. } => found.as_ref().map(|(anchor, _)| anchor),
            Self::Listed { anchors, .. } => anchors.get(anchors.len() / 2),
            Self::Found { anchors, .. } => anchors.first().map(|(_, anchor)| anchor),
            Self::Ticked
            | Self::Split { .. }
            | Self::Merged(_)
            | Self::Localized { .. }
            | Self::FoundByRadio { .. }
            | Self::Counted(..)
            | Self::Ordered(..)
            | Self::Usage { .. }
            | Self::GotClaims { .. } => None,
        };
        anchor.map(|anchor| anchor.id)
    }
}

impl Level {
    /// The level as `consensus` takes it.
    pub fn to_read_level(self) -> anchorhold_consensus::ReadLevel {
        match self {
            Self::Linearizable => anchorhold_consensus::ReadLevel::Linearizable,
            Self::BoundedStaleness { staleness_max } => {
                anchorhold_consensus::ReadLevel::BoundedStaleness { staleness_max }
            }
            Self::Local => anchorhold_consensus::ReadLevel::Local,
        }
    }
}

#[cfg(test)]
mod tests;
