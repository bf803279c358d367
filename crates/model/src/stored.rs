//! The encoding of stored records, and how a record gains a field.
//!
//! A record is its base fields in postcard, followed by the fields that were added later and are
//! set, each as tag, length and value. Postcard encodes by position, so the base never changes: a
//! new field is marked `#[serde(skip)]` and travels as an [`AddedField`]. A record in which no added
//! field is set keeps its bytes, so old data needs no rewrite and replicas that run different
//! releases keep equal digests. `docs/internals/formats.md` has the steps.
//!
//! Not here: which records there are, and their keys (`row`, `consensus`).

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::row::DecodeError;

/// A top-level record of the log, the state or a snapshot file.
pub trait Stored: Serialize + DeserializeOwned {
    /// The added fields that are set, those of nested types included, in ascending order of tags.
    fn added_fields(&self) -> Vec<AddedField> {
        Vec::new()
    }

    /// Sets an added field that was read after the base fields.
    ///
    /// # Errors
    /// [`DecodeError::UnknownField`] for a tag that this release does not have. A replica must not
    /// skip it: it would drop the field the next time that it writes the record.
    fn set_added_field(&mut self, field: &AddedField) -> Result<(), DecodeError> {
        Err(DecodeError::UnknownField { tag: field.tag })
    }
}

/// A field that was added to a record after the record's first release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedField {
    /// Identifies the field within its record. Never reused.
    pub tag: u32,
    value: Vec<u8>,
}

impl AddedField {
    /// A field with its encoded value.
    pub fn new<T: Serialize>(tag: u32, value: &T) -> Self {
        Self { tag, value: append(value, Vec::new()) }
    }

    /// The field's value.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if it is not a `T`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        postcard::from_bytes(&self.value).map_err(DecodeError::Malformed)
    }
}

/// The bytes of a record, after `prefix`.
///
/// # Panics
/// If the record's `Serialize` fails, which derived implementations over sized collections never do.
pub fn encode<T: Stored>(prefix: &[u8], record: &T) -> Vec<u8> {
    // Measuring first costs less than growing does, and a row that is kept has no room to spare.
    let mut bytes = vec![0; prefix.len() + postcard_length(record)];
    let (front, base) = bytes.split_at_mut(prefix.len());
    front.copy_from_slice(prefix);
    postcard::to_slice(record, base).expect("it was measured");
    record.added_fields().iter().fold(bytes, |bytes, field| append(field, bytes))
}

/// Length of what [`encode`] writes after the prefix.
pub fn encoded_length<T: Stored>(record: &T) -> usize {
    postcard_length(record) + record.added_fields().iter().map(postcard_length).sum::<usize>()
}

/// The record that all of `bytes` encode.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a `T` of this release or of an earlier one.
pub fn decode<T: Stored>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (mut record, mut rest) =
        postcard::take_from_bytes::<T>(bytes).map_err(DecodeError::Malformed)?;
    while !rest.is_empty() {
        let length = rest.len();
        let (field, after) =
            postcard::take_from_bytes(rest).map_err(|_| DecodeError::TrailingBytes { length })?;
        record.set_added_field(&field)?;
        rest = after;
    }
    Ok(record)
}

fn postcard_length<T: Serialize>(value: &T) -> usize {
    postcard::experimental::serialized_size(value).expect("stored types have a length")
}

fn append<T: Serialize>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, bytes).expect("stored types have a length")
}

#[cfg(test)]
mod golden;

#[cfg(test)]
mod tests {
    use super::*;

    /// A record as one release has it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        id: u64,
        name: String,
    }

    impl Stored for Before {}

    /// The same record in the next release.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct After {
        id: u64,
        #[serde(skip)]
        owner: Option<String>,
        name: String,
    }

    const OWNER: u32 = 1;

    impl Stored for After {
        fn added_fields(&self) -> Vec<AddedField> {
            self.owner.iter().map(|owner| AddedField::new(OWNER, owner)).collect()
        }

        fn set_added_field(&mut self, field: &AddedField) -> Result<(), DecodeError> {
            match field.tag {
                OWNER => self.owner = Some(field.value()?),
                tag => return Err(DecodeError::UnknownField { tag }),
            }
            Ok(())
        }
    }

    fn after(owner: Option<&str>) -> After {
        After { id: 7, owner: owner.map(str::to_owned), name: "door".to_owned() }
    }

    #[test]
    fn a_record_keeps_its_bytes_while_its_added_field_is_unset() {
        let old = encode(&[], &Before { id: 7, name: "door".to_owned() });
        assert_eq!(decode::<After>(&old).unwrap(), after(None));
        assert_eq!(encode(&[], &after(None)), old);
    }

    #[test]
    fn an_added_field_survives_and_is_counted() {
        let bytes = encode(&[9], &after(Some("ops")));
        assert_eq!(bytes, b"\x09\x07\x04door\x01\x04\x03ops");
        assert_eq!(decode::<After>(&bytes[1..]).unwrap(), after(Some("ops")));
        assert_eq!(encoded_length(&after(Some("ops"))), bytes.len() - 1);
    }

    #[test]
    fn an_unknown_or_truncated_field_is_an_error() {
        let bytes = encode(&[], &after(Some("ops")));
        assert!(matches!(decode::<Before>(&bytes), Err(DecodeError::UnknownField { tag: OWNER })));
        let truncated = decode::<After>(&bytes[..bytes.len() - 1]);
        assert!(matches!(truncated, Err(DecodeError::TrailingBytes { length: 5 })));
    }
}
