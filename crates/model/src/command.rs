//! What clients ask of a shard, and the answers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    AliasOutcome, AliasStep, Anchor, AnchorId, AnchorPatch, Epoch, FeatureMap, FieldEdit, Key,
    ShardDescriptor, ShardId, ShardState, Version,
};

/// Milliseconds since the Unix epoch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

/// A client's name for one request: 128 random bits, the same at every retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u128);

/// One item of one request: what idempotency is counted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OperationId {
    /// The request.
    pub request_id: RequestId,
    /// The item within a batch, 0 for a single write.
    pub item: u32,
}

/// When the leader proposed an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The leader's time.
    pub time: Timestamp,
}

/// One Raft entry of a shard: everything that waited when it was proposed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Written by the proposer, so that replicas agree on time.
    pub stamp: Stamp,
    /// In the order in which they arrived.
    pub commands: Vec<Command>,
}

/// One write, as routed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Names the write, so that a retry has one effect.
    pub operation: OperationId,
    /// The epoch that the sender routed by.
    pub epoch: Epoch,
    /// What to do.
    pub write: Write,
}

/// What to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Write {
    /// Store a new anchor. `create_time`, `update_time`, `version` and `created_by` are set by
    /// `apply`; it has no feature map yet.
    Create(Box<Anchor>),
    /// Change an anchor's parts.
    Update {
        /// Which.
        id: AnchorId,
        /// What changes.
        patch: Box<AnchorPatch>,
        /// Only if this is its current version.
        if_version: Option<Version>,
    },
    /// Remove an anchor.
    Delete {
        /// Which.
        id: AnchorId,
        /// Only if this is its current version.
        if_version: Option<Version>,
    },
    /// Let shard time move on to the stamp's, so that due expiries take effect.
    Tick,
    /// Take no write any more, if the shard is empty: another layout is to take its place. Nothing
    /// undoes this but that layout.
    Retire {
        /// Only say whether that could be done. All shards of a layout are asked before one is closed.
        only_asks: bool,
    },
    /// Erase rows that are due: anchors whose expiry lies a grace back, and old dedup entries.
    /// Each is checked again when applied; one that is not due is left alone.
    Sweep {
        /// Expired anchors.
        anchors: Vec<AnchorId>,
        /// Dedup entries past their keep time.
        operations: Vec<(AnchorId, OperationId)>,
    },
    /// A split at this key is near: replicas may begin to count what lies behind it. Changes
    /// nothing.
    PrepareSplit {
        /// The child's first key.
        at: Key,
    },
    /// Give the keys from `at` on to a new shard.
    Split {
        /// The child's first key.
        at: Key,
        /// The child's id, reserved in the catalog for a split of this shard at this epoch.
        child: ShardId,
    },
    /// A step of a merge.
    Merge(MergeStep),
    /// Give an anchor a feature map in place of the one that it has, or take that away.
    SetFeatureMap {
        /// Which anchor.
        id: AnchorId,
        /// The new map; `None` for none.
        map: Option<FeatureMap>,
        /// Only if this is the anchor's current version.
        if_version: Option<Version>,
    },
    /// Begin a new incarnation: the first entry after a failover has forced the shard's members.
    Incarnate {
        /// The cluster epoch of the failover.
        incarnation: u16,
    },
    /// As `Update`, and change single fields of the parts that the patch keeps.
    Edit {
        /// Which anchor.
        id: AnchorId,
        /// The parts that are replaced.
        patch: Box<AnchorPatch>,
        /// The fields that change.
        edits: Vec<FieldEdit>,
        /// Only if this is the anchor's current version.
        if_version: Option<Version>,
    },
    /// A step of the alias protocol.
    Alias(AliasStep),
    /// A write that gives an anchor an alias, whose slot the same operation has claimed.
    Claimed {
        /// The anchor.
        id: AnchorId,
        /// As in the claim.
        write_before: Timestamp,
        /// The write.
        write: Box<Write>,
    },
    /// Put an anchor of a backup back.
    Restore(Box<crate::Restore>),
    /// A change of an anchor by a restricted credential.
    Guarded {
        /// The anchor.
        id: AnchorId,
        /// What it must be like before and after.
        guard: Box<crate::Guard>,
        /// The change.
        write: Box<Write>,
    },
    /// As `Create`, with a feature map.
    CreateMapped {
        /// The anchor, with the map's quality.
        anchor: Box<Anchor>,
        /// Its map.
        map: FeatureMap,
    },
    /// As `SetFeatureMap`, with the quality of the map.
    SetHostedMap {
        /// Which anchor.
        id: AnchorId,
        /// The new map.
        map: FeatureMap,
        /// How good it was when it was built.
        quality: crate::MapQuality,
        /// Only if this is the anchor's current version.
        if_version: Option<Version>,
    },
    /// As `Delete`, also for an anchor that has expired.
    Erase {
        /// Which anchor.
        id: AnchorId,
        /// Only if this is its current version.
        version: Version,
    },
}

impl Write {
    /// About how many bytes it takes as a command in an entry or a message.
    pub fn estimated_bytes(&self) -> usize {
        const FIXED: usize = 160;
        match self {
            Self::Claimed { write, .. } => FIXED + write.estimated_bytes(),
            Self::Guarded { guard, write, .. } => {
                let groups = guard.viewer.groups.iter().map(|group| group.len() + 1);
                FIXED + guard.viewer.subject.len() + groups.sum::<usize>() + write.estimated_bytes()
            }
            Self::Create(anchor) => FIXED + variable_bytes(anchor),
            Self::CreateMapped { anchor, map } => {
                FIXED + variable_bytes(anchor) + map.content().len()
            }
            Self::Update { patch, .. } => FIXED + patch_bytes(patch),
            Self::Edit { patch, edits, .. } => {
                FIXED + patch_bytes(patch) + edits.iter().map(edit_bytes).sum::<usize>()
            }
            Self::SetHostedMap { map, .. } => FIXED + map.content().len(),
            Self::SetFeatureMap { map, .. } => {
                FIXED + map.as_ref().map_or(0, |map| map.content().len())
            }
            Self::Delete { .. }
            | Self::Erase { .. }
            | Self::Alias(_)
            | Self::Tick
            | Self::Retire { .. }
            | Self::PrepareSplit { .. }
            | Self::Incarnate { .. }
            | Self::Merge(_)
            | Self::Split { .. } => FIXED,
            Self::Restore(restore) => FIXED + restore.content_bytes(),
            Self::Sweep { anchors, operations } => {
                FIXED + 17 * anchors.len() + 40 * operations.len()
            }
        }
    }
}

fn patch_bytes(patch: &AnchorPatch) -> usize {
    let properties = patch.properties.iter().flatten();
    properties.map(|(key, value)| key.len() + value.len()).sum::<usize>()
        + patch.tags.iter().flatten().map(|tag| tag.len() + 1).sum::<usize>()
}

fn edit_bytes(edit: &FieldEdit) -> usize {
    match edit {
        FieldEdit::Property { key, value } => key.len() + value.as_ref().map_or(0, String::len) + 4,
        FieldEdit::Audience(audience) => audience.iter().map(|name| name.len() + 1).sum(),
        FieldEdit::Links(links) => links.len() * crate::link::LINK_BYTES,
        FieldEdit::HorizontalAccuracy(_)
        | FieldEdit::VerticalAccuracy(_)
        | FieldEdit::Pose { .. } => 0,
    }
}

fn variable_bytes(anchor: &Anchor) -> usize {
    let properties = anchor.properties.iter().map(|(key, value)| key.len() + value.len());
    let audience = anchor.audience.iter().map(String::as_str);
    properties.sum::<usize>()
        + anchor.tags.iter().chain(audience).map(|text| text.len() + 1).sum::<usize>()
        + anchor.creator.len()
        + anchor.links.len() * crate::link::LINK_BYTES
}

/// A step towards one shard of two neighbours, in the log of one of them. The target's log decides
/// what becomes of an attempt: `Absorb` or `Forgo`, whichever comes first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MergeStep {
    /// Target: wait for the right neighbour. Its members and bounds stay from now on.
    Await {
        /// The attempt.
        merge: RequestId,
        /// The neighbour.
        source: ShardId,
    },
    /// Source: change nothing any more.
    Freeze {
        /// The attempt.
        merge: RequestId,
        /// The left neighbour, which waits.
        target: ShardId,
    },
    /// Target: own the source's keys. All its replicas hold its log up to the position.
    Absorb {
        /// The attempt.
        merge: RequestId,
        /// The source as it stands still.
        source: Box<Frozen>,
        /// The target's members that were compared with the source's.
        conf_version: u32,
    },
    /// Target: do not wait any more.
    Forgo {
        /// The attempt.
        merge: RequestId,
    },
    /// Source: go on. The target has forgone the attempt.
    Thaw {
        /// The attempt.
        merge: RequestId,
    },
}

/// A source of a merge: frozen, so that this is what every replica has that applied the position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Frozen {
    /// Its state.
    pub state: ShardState,
    /// Term of an entry of its log at or after the freeze.
    pub term: u64,
    /// That entry's index.
    pub index: u64,
}

/// What a step of a merge did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Merged {
    /// The target waits, or the source is frozen or goes on: now, or by an earlier try.
    Ready,
    /// The source is part of the target, now or by an earlier try.
    Absorbed {
        /// The target as it is now.
        descriptor: Box<ShardDescriptor>,
    },
    /// The attempt is over: the source may go on.
    Forgone,
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The anchor was created or updated, now or by an earlier try of the same operation.
    Written {
        /// Its version after that operation.
        version: Version,
        /// Shard time of that operation.
        time: Timestamp,
        /// The anchor as written; for a retry, the stored anchor, which may be newer, or `None` if
        /// it is gone since.
        anchor: Option<Arc<Anchor>>,
    },
    /// The anchor was deleted, now or by an earlier try of the same operation.
    Deleted {
        /// Version of the deletion.
        version: Version,
    },
    /// Shard time moved on.
    Ticked,
    /// The shard takes no write any more.
    Retired {
        /// Its last revision.
        revision: u64,
    },
    /// Rows were erased.
    Swept {
        /// Anchors erased.
        anchors: u32,
        /// Dedup entries erased.
        operations: u32,
    },
    /// Nothing changed.
    Rejected(Rejection),
    /// Replicas count what lies behind the key.
    SplitPrepared,
    /// The shard is two.
    Split {
        /// The shard as it is now.
        parent: Box<ShardDescriptor>,
        /// The new one.
        child: Box<ShardDescriptor>,
    },
    /// A step of a merge was taken.
    Merged(Merged),
    /// A step of the alias protocol was taken.
    Alias(AliasOutcome),
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Rejection {
    /// Routed by an epoch that is not the shard's, or to a shard that does not own the key.
    StaleEpoch {
        /// The shard as it is.
        descriptor: Box<ShardDescriptor>,
    },
    /// No such anchor, or it has expired.
    AnchorNotFound,
    /// Another operation made an anchor with this id.
    AnchorExists,
    /// The anchor has changed since.
    VersionMismatch {
        /// Its version now.
        current: Version,
    },
    /// The operation id was used for another write.
    RequestIdReused,
    /// Too many dedup entries are kept; retry later.
    OperationsFull {
        /// How many are kept.
        operations: u64,
    },
    /// The shard was retired: the account is being laid out anew, retry soon.
    Retired,
    /// The shard holds something and cannot be retired.
    NotEmpty {
        /// Anchors.
        anchors: u64,
        /// Dedup entries: whoever retries one of these must still get its outcome.
        operations: u64,
    },
    /// The new pose is farther from the home cell than an anchor may drift.
    DriftTooFar {
        /// Distance from the home cell in meters.
        distance_m: f64,
    },
    /// The new pose lies in another space.
    SpaceChanged,
    /// The expiry lies in the past.
    AlreadyExpired,
    /// A split must leave keys on both sides.
    InvalidSplit,
    /// The shard is being merged with a neighbour: retry soon.
    Merging,
    /// The step does not fit what the shard is or waits for.
    InvalidMerge,
    /// The anchor has no feature map that could be taken away.
    FeatureMapNotFound,
    /// With the edits, the anchor would have more properties than allowed.
    PropertiesTooLarge {
        /// How many it would have.
        entries: u64,
        /// Bytes of their keys and values.
        bytes: u64,
    },
    /// The claim of the alias does not permit the write at this time; claim it again.
    ClaimExpired {
        /// The time of the anchor's shard.
        shard_time: Timestamp,
    },
    /// The anchor, or its new pose, lies outside the guard's space or circle.
    OutsideScope,
    /// The anchor's creator is not the guard's.
    NotCreator,
    /// The write changes the audience of an anchor that the guard's viewer has not created.
    AudienceOfOther,
    /// A link's target is the anchor itself, in another account or space, or too far away.
    InvalidLink {
        /// The target.
        target: AnchorId,
    },
    /// An upsert has given up this attempt, which never takes effect.
    Abandoned,
}
