//! Keys of the tree and rows of a block. See the tables in [`super`].

use std::ops::Range;

use super::files::FileName;
use crate::state_store::KEY_BYTES_MAX;

/// Keys with empty values that follow each block, so that a page of sled holds about one block.
///
/// sled splits a page of 17 keys into 9 and 8, whatever their size. It reads and caches whole pages,
/// rewrites both halves at a split, and never syncs a page of more than 128 KiB ("blob"). With the
/// spacers written first, pages split while they are empty, and a block goes to the disk once.
const SPACERS: u8 = 9;

/// Longest value in a block, in bytes; a longer one has a file. Only feature maps are that long.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// The key of the manifest.
pub(super) const MANIFEST_KEY: &[u8] = b"\x00manifest";

/// Sorts after every key of a row.
pub(super) const END: &[u8] = &[u8::MAX; KEY_BYTES_MAX + 1];

const ENTRY: u8 = 1;
const BLOCK: u8 = 2;

const HEADER_BYTES: usize = 4;
const FILE_REFERENCE_BYTES: usize = 40;
/// In the place of a value's length.
const FILED: u16 = u16::MAX - 1;
const DELETED: u16 = u16::MAX;

/// Names a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableId {
    pub(super) run: u64,
    pub(super) number: u32,
}

impl TableId {
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.run.to_le_bytes()[..], &self.number.to_le_bytes()].concat()
    }
}

/// The directory entry of a slot that holds a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotEntry {
    pub(super) slot: u32,
    pub(super) id: TableId,
    pub(super) blocks: u32,
}

impl SlotEntry {
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.id.encode()[..], &self.blocks.to_le_bytes()].concat()
    }

    pub(super) fn decode(slot: u32, mut stored: &[u8]) -> Option<Self> {
        let run = u64::from_le_bytes(take(&mut stored)?);
        let id = TableId { run, number: u32::from_le_bytes(take(&mut stored)?) };
        let blocks = u32::from_le_bytes(stored.try_into().ok()?);
        (0 < blocks).then_some(Self { slot, id, blocks })
    }
}

/// The key of a slot's directory entry.
pub(super) fn entry_key(slot: u32) -> [u8; 5] {
    let mut key = [ENTRY; 5];
    key[1..].copy_from_slice(&slot.to_be_bytes());
    key
}

pub(super) fn block_key(slot: u32, block: u32) -> [u8; 10] {
    let mut key = [0; 10];
    key[0] = BLOCK;
    key[1..5].copy_from_slice(&slot.to_be_bytes());
    key[5..9].copy_from_slice(&block.to_be_bytes());
    key
}

/// The keys that follow a block's.
pub(super) fn spacer_keys(slot: u32, block: u32) -> impl Iterator<Item = [u8; 10]> {
    let mut key = block_key(slot, block);
    (1..=SPACERS).map(move |spacer| {
        key[9] = spacer;
        key
    })
}

/// Whether a key of the tree is a spacer's.
#[cfg(test)]
pub(super) fn is_spacer(key: &[u8]) -> bool {
    matches!(key, [BLOCK, .., 1..=u8::MAX])
}

/// Which file a value is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileRef {
    /// Length of the value in bytes.
    pub(super) bytes: u32,
    /// CRC32C of the value.
    pub(super) crc: u32,
    /// Its name.
    pub(super) name: FileName,
}

impl FileRef {
    pub(super) fn decode(mut stored: &[u8]) -> Option<Self> {
        Some(Self {
            bytes: u32::from_le_bytes(take(&mut stored)?),
            crc: u32::from_le_bytes(take(&mut stored)?),
            name: FileName(stored.try_into().ok()?),
        })
    }
}

/// What a row holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value<'a> {
    /// A tombstone: it hides the key in older runs.
    Deleted,
    /// The value itself.
    Inline(&'a [u8]),
    /// A reference to the value's file.
    Filed(FileRef),
}

/// Whether a value goes into a file.
pub(super) fn has_file(value: &[u8]) -> bool {
    INLINE_BYTES_MAX < value.len()
}

/// Bytes that a row takes in a block.
pub(super) fn row_bytes(key: &[u8], value: Value<'_>) -> usize {
    let value_bytes = match value {
        Value::Deleted => 0,
        Value::Inline(value) if !has_file(value) => value.len(),
        Value::Inline(_) | Value::Filed(_) => FILE_REFERENCE_BYTES,
    };
    HEADER_BYTES + key.len() + value_bytes
}

/// Appends a row to a block.
pub(super) fn encode_row(block: &mut Vec<u8>, key: &[u8], value: Value<'_>) {
    let kind = match value {
        Value::Deleted => DELETED,
        Value::Inline(value) => length(value),
        Value::Filed(_) => FILED,
    };
    block.extend_from_slice(&length(key).to_le_bytes());
    block.extend_from_slice(&kind.to_le_bytes());
    block.extend_from_slice(key);
    match value {
        Value::Deleted => {}
        Value::Inline(value) => block.extend_from_slice(value),
        Value::Filed(file) => {
            block.extend_from_slice(&file.bytes.to_le_bytes());
            block.extend_from_slice(&file.crc.to_le_bytes());
            block.extend_from_slice(&file.name.0);
        }
    }
}

/// The length of a key or of an inline value.
#[expect(clippy::cast_possible_truncation, reason = "asserted")]
pub(super) fn length(bytes: &[u8]) -> u16 {
    assert!(!has_file(bytes), "{} bytes do not belong in a block", bytes.len());
    bytes.len() as u16
}

/// Where a row is in its block.
#[derive(Clone, Debug, Default)]
pub(super) struct RowAt {
    key: Range<usize>,
    kind: u16,
    /// Where the next row begins.
    pub(super) end: usize,
}

impl RowAt {
    /// The row that begins at `start`; `None` unless all of it is in the block.
    pub(super) fn decode(block: &[u8], start: usize) -> Option<Self> {
        let [k0, k1, v0, v1] = *block.get(start..)?.first_chunk()?;
        let key_start = start + HEADER_BYTES;
        let key = key_start..key_start + usize::from(u16::from_le_bytes([k0, k1]));
        let kind = u16::from_le_bytes([v0, v1]);
        let value_bytes = match kind {
            DELETED => 0,
            FILED => FILE_REFERENCE_BYTES,
            length => usize::from(length),
        };
        let end = key.end + value_bytes;
        (end <= block.len()).then_some(Self { key, kind, end })
    }

    pub(super) fn key<'a>(&self, block: &'a [u8]) -> &'a [u8] {
        &block[self.key.clone()]
    }

    pub(super) fn value<'a>(&self, block: &'a [u8]) -> Value<'a> {
        let stored = &block[self.key.end..self.end];
        match self.kind {
            DELETED => Value::Deleted,
            FILED => Value::Filed(FileRef::decode(stored).expect("`decode` checked the length")),
            _ => Value::Inline(stored),
        }
    }
}

/// Takes the first `N` bytes off a slice.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
