//! The two forms of a feature map's row, in the state and in snapshots.
//!
//! | form | value |
//! |---|---|
//! | inline | the row format, the map's summary, its content (`model::row`) |
//! | reference | `FF`, the CRC32C of the content (`u32`, little-endian), the inline value without the content |
//!
//! The form is each node's own choice. Sizes count the inline form and digests the reference, so
//! replicas agree whichever they hold.

use std::ops::ControlFlow;

use anchorhold_model::row::{self, RowKey};
use anchorhold_model::{AnchorId, FeatureMapSummary, KeyRange};
use anchorhold_storage::map_store::{MapHash, MapRef};
use anchorhold_storage::{Glance, StateError, StateStore};

use super::keys::{self, Place};

/// Takes the place of the row format.
const REFERENCE: u8 = 0xff;
/// The longest row of a feature map that stays inline. Digests depend on it.
pub const INLINE_BYTES_MAX: usize = 16 << 10;

/// A row that names a file of the map store.
pub(crate) struct Reference<'a> {
    pub(crate) file: MapRef,
    pub(crate) summary: FeatureMapSummary,
    /// The inline value without the content.
    head: &'a [u8],
}

impl<'a> Reference<'a> {
    /// Reads a record's value. Returns `None` for an inline map, and for any other kind of record.
    pub(crate) fn parse(value: &'a [u8]) -> Option<Self> {
        let (crc, head) = value.strip_prefix(&[REFERENCE])?.split_first_chunk()?;
        let (summary, []) = split_summary(head)? else { return None };
        let (hash, crc) = (MapHash(summary.sha256), u32::from_le_bytes(*crc));
        Some(Self { file: MapRef { hash, bytes: summary.bytes, crc }, summary, head })
    }

    /// Splits a large inline map into its reference and its content.
    pub(crate) fn split(value: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (summary, content) = split_summary(value)?;
        (INLINE_BYTES_MAX < value.len() && content.len() == summary.bytes as usize).then(|| {
            let file = MapRef::new(MapHash(summary.sha256), content);
            (Self { file, summary, head: &value[..value.len() - content.len()] }, content)
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&[REFERENCE][..], &self.file.crc.to_le_bytes(), self.head].concat()
    }

    /// The inline value.
    pub(crate) fn join(&self, content: &[u8]) -> Vec<u8> {
        [self.head, content].concat()
    }
}

fn split_summary(value: &[u8]) -> Option<(FeatureMapSummary, &[u8])> {
    postcard::take_from_bytes(value.strip_prefix(&[row::FORMAT_VERSION])?).ok()
}

/// The anchor whose feature map has this full key.
pub(crate) fn anchor_of(key: &[u8]) -> Option<AnchorId> {
    let Some(Place::Record(key)) = keys::place(key) else { return None };
    let Ok(RowKey::FeatureMap(id)) = RowKey::parse(key) else { return None };
    Some(id)
}

/// The length of a record's value, with its map if it names one.
pub(crate) fn inline_bytes(value: Glance<'_>) -> usize {
    let Glance::Short(value) = value else { return value.bytes() };
    Reference::parse(value).map_or(value.len(), |it| it.head.len() + it.file.bytes as usize)
}

/// The rows of large maps in a state, in key order.
pub(crate) struct MapRows {
    pub(crate) references: Vec<(AnchorId, MapRef)>,
    pub(crate) inline: Vec<AnchorId>,
}

/// Finds them, without reading a map.
pub(crate) fn scan(state: &dyn StateStore, range: KeyRange) -> Result<MapRows, StateError> {
    let (mut references, mut inline) = (Vec::new(), Vec::new());
    let (start, end) = keys::records(range);
    state.skim(&start[..]..&end[..], &mut |key, value| {
        match value {
            Glance::Short(value) => references
                .extend(Reference::parse(value).and_then(|it| Some((anchor_of(key)?, it.file)))),
            Glance::Long(bytes) => {
                inline.extend(anchor_of(key).filter(|_| INLINE_BYTES_MAX < bytes));
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(MapRows { references, inline })
}

#[cfg(test)]
mod tests {
    use anchorhold_model::FeatureMap;

    use super::*;

    fn inline(bytes: usize) -> Vec<u8> {
        row::encode_feature_map(&FeatureMap::new("f".into(), &vec![7; bytes]))
    }

    #[test]
    fn a_reference_gives_back_the_inline_row_and_its_length() {
        let value = inline(20_000);
        let (reference, content) = Reference::split(&value).unwrap();
        let stored = reference.encode();
        assert_eq!((stored[0], stored.len()), (0xff, 43));
        assert_eq!(stored[5..11], [6, 1, b'f', 0xa0, 0x9c, 1]);
        let read = Reference::parse(&stored).unwrap();
        assert!(read.file.matches(content) && read.join(content) == value);
        assert_eq!(inline_bytes(Glance::of(&stored)), value.len());
        assert!(Reference::parse(&value).is_none() && Reference::split(&stored).is_none());
    }

    #[test]
    fn a_row_of_16_kib_stays_inline_and_a_longer_one_does_not() {
        assert_eq!(inline(16_347).len(), 16_384);
        assert!(Reference::split(&inline(16_347)).is_none());
        assert!(Reference::split(&inline(16_348)).is_some());
    }
}
