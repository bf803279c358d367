//! The header row of a replica, and conversions of log ids, memberships, entries and record rows.

use anchorhold_model::stored::Stored;
use anchorhold_model::{
    Anchor, AnchorId, FeatureMapSummary, Replica, ShardDescriptor, ShardState, row,
};
use anchorhold_storage::{LogPosition, StateError};
use serde::{Deserialize, Serialize};

use crate::format::damaged;
use crate::format::map_row::Reference;
use crate::format::types::Payload;
use crate::format::wire::{self, WireLogId, WireStoredMembership};

/// What the header row says: how far the state has come and what it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) applied: Option<WireLogId>,
    pub(crate) membership: WireStoredMembership,
    /// `None` for the catalog.
    pub(crate) shard: Option<ShardState>,
}

impl Stored for Header {}

/// The membership that a descriptor names, as the group's first entry.
pub(crate) fn membership_of(descriptor: &ShardDescriptor) -> crate::format::wire::WireMembership {
    let node = |replica: &Replica| {
        (replica.replica_id.0, crate::format::types::PeerNode { node_id: replica.node_id.0 })
    };
    let nodes = descriptor.replicas.iter().map(node).collect();
    let voters = descriptor.voters().map(|replica| replica.replica_id.0).collect();
    crate::format::wire::WireMembership { configs: vec![voters], nodes }
}

/// The position of a log id as the storage names it.
pub(crate) fn position(id: WireLogId) -> LogPosition {
    LogPosition { term: id.0, index: id.1 }
}

/// An encoded entry with its kind byte in front.
pub(crate) fn normal_payload(encoded: &[u8]) -> Payload {
    let mut bytes = Vec::with_capacity(1 + encoded.len());
    bytes.push(wire::KIND_NORMAL);
    bytes.extend_from_slice(encoded);
    Payload(bytes.into())
}

/// What a record's row holds.
pub(crate) enum Record {
    Anchor(Box<Anchor>),
    Operation,
    Claim,
    FeatureMap(AnchorId, FeatureMapSummary),
}

/// Reads a record's row, to see that it means something.
pub(crate) fn read_record(key: &[u8], value: &[u8]) -> Result<Record, StateError> {
    let read = match row::RowKey::parse(key).map_err(damaged)? {
        row::RowKey::Anchor(_) => {
            row::decode_anchor(value).map(|anchor| Record::Anchor(Box::new(anchor)))
        }
        row::RowKey::Operation(..) => row::decode_operation(value).map(|_| Record::Operation),
        row::RowKey::Claim(_) => row::decode_claim(value).map(|_| Record::Claim),
        row::RowKey::FeatureMap(id) => match Reference::parse(value) {
            Some(reference) => Ok(Record::FeatureMap(id, reference.summary)),
            None => row::decode_feature_map(value).map(|map| Record::FeatureMap(id, map.summary())),
        },
    };
    read.map_err(damaged)
}
