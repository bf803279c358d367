//! What Anchorhold stores, and what a committed command does to it.
//!
//! Ids and keys, anchors, commands, and the two pure state machines: [`apply()`] of a shard and
//! [`catalog::apply`] of the catalog. Equal state and equal entry give equal outcomes and equal
//! changes on every replica: no clock, no randomness, no IO, no iteration over hash order.
//!
//! Internal: it is published because the SDK builds on it, and any release may change its types.
//!
//! Not here: storing changes (`storage`), agreeing on commands (`consensus`), search
//! (`localization`), where replicas live (`placement`).

pub mod alias;
pub mod anchor;
pub mod apply;
pub mod audience;
pub mod link;
pub mod catalog;
mod cell;
pub mod command;
pub mod cover;
pub mod digest;
pub mod edit;
pub mod feature_map;
pub mod guard;
pub mod id;
pub mod restore;
pub mod row;
pub mod shard;
pub mod stored;
#[cfg(test)]
mod testing;

pub use alias::{Alias, AliasClaim, AliasOutcome, AliasStep};
pub use anchor::{
    Accuracy, Anchor, AnchorPatch, LocalPosition, Pose, Properties, Space, Tags, Version,
};
pub use apply::{AnchorChange, Changes, OperationRecord, Records, RowTotals, apply};
pub use audience::Viewer;
pub use cell::SPACE_NUMBER_MAX;
pub use command::{
    Command, Entry, Frozen, MergeStep, Merged, OperationId, Outcome, Rejection, RequestId, Stamp,
    Timestamp, Write,
};
pub use edit::FieldEdit;
pub use feature_map::{FEATURE_MAP_BYTES_MAX, FeatureMap, FeatureMapSummary, MapQuality};
pub use guard::Guard;
pub use id::{AccountNumber, AnchorId, AnchorIdError, HomeCell, Key, KeyRange};
pub use link::Link;
pub use restore::{Restore, RestoreMode};
pub use shard::{
    ClassId, Epoch, Merging, NodeId, Replica, ReplicaId, ReplicaRole, ShardDescriptor, ShardId,
    ShardState, apply_membership,
};
