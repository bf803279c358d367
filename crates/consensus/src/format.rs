//! The encodings of this crate: openraft's types, messages between nodes, rows and their keys.
//!
//! This is the lowest layer: it imports nothing else from the crate. postcard encodes by position,
//! so the order of fields and variants is part of each format.

pub(crate) mod header;
pub(crate) mod keys;
pub(crate) mod map_row;
pub(crate) mod protocol;
pub(crate) mod replica_record;
pub(crate) mod types;
pub(crate) mod wire;

use anchorhold_storage::StateError;

pub(crate) fn damaged(error: impl ToString) -> StateError {
    StateError::Damaged { reason: error.to_string() }
}
