//! Node messages as bytes.

use bytes::Bytes;
use serde::Serialize;

use super::{FORMAT_VERSION, ShardError};

/// Why bytes are no message of this version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Nothing at all.
    #[error("an empty message")]
    Empty,
    /// Written by another version.
    #[error("format version {0}, not {FORMAT_VERSION}")]
    Version(u8),
    /// Not what that version writes.
    #[error("malformed: {0}")]
    Malformed(String),
}

/// The message behind its format version.
///
/// # Errors
/// [`ShardError::Misunderstood`] if it cannot be encoded, which no value of these types causes.
pub fn encode<T: Serialize>(message: &T) -> Result<Bytes, ShardError> {
    postcard::to_extend(message, vec![FORMAT_VERSION])
        .map(Bytes::from)
        .map_err(|error| ShardError::Misunderstood { reason: error.to_string() })
}

/// The message in bytes from another node.
///
/// # Errors
/// [`DecodeError`] if they are not a whole message of this version.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (version, content) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if *version != FORMAT_VERSION {
        return Err(DecodeError::Version(*version));
    }
    postcard::from_bytes(content).map_err(|error| DecodeError::Malformed(error.to_string()))
}
