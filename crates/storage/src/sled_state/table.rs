//! A table: sorted rows in immutable blocks of sled, and their index in memory.
//!
//! The index is not stored. A start reads every block to verify it, and builds the index by the way.

use std::cmp::Ordering;

use sled::IVec;
use twox_hash::XxHash3_64;

use super::bloom::{Bloom, KeyHash};
use super::engine::Engine;
use super::layout::{self, RowAt, SlotEntry, TableId, Value};
use super::slots::Slots;
use crate::state_store::StateError;

/// A fence stands before so many rows of a block: a lookup reads no more.
const FENCE_ROWS: usize = 8;

/// The index of a table that has at least one row.
pub(super) struct Table {
    pub(super) entry: SlotEntry,
    fences: Fences,
    pub(super) last_key: Box<[u8]>,
    bloom: Bloom,
    /// Bytes of all blocks.
    pub(super) bytes: u64,
    /// XXH3 of each block in turn, seeded with the hash before it, at first that of the id.
    pub(super) checksum: u64,
}

/// The first row of each block, and some of the others.
#[derive(Default)]
struct Fences {
    keys: Vec<u8>,
    rows: Vec<Fence>,
}

struct Fence {
    /// Where its key is in `Fences::keys`.
    key_start: u32,
    key_bytes: u16,
    block: u32,
    /// Where the row begins in the block.
    start: u16,
}

/// A row and the block that it is in.
pub(super) struct Found {
    block: IVec,
    row: RowAt,
}

impl Found {
    pub(super) fn value(&self) -> Value<'_> {
        self.row.value(&self.block)
    }
}

/// The block that a series of lookups last read in each run. With ascending keys, sled is asked for
/// each block once.
///
/// A block here is never stale: tables are immutable, and an open store reuses slots but not table ids.
#[derive(Default)]
pub(super) struct LastBlocks(Vec<((TableId, u32), IVec)>);

impl LastBlocks {
    fn read(&mut self, engine: &Engine, table: SlotEntry, number: u32) -> Result<IVec, StateError> {
        let wanted = (table.id, number);
        if let Some((_, block)) = self.0.iter().find(|(held, _)| *held == wanted) {
            return Ok(block.clone());
        }
        let block = engine.read_block(table.slot, number)?;
        self.0.retain(|((id, _), _)| id.run != table.id.run);
        self.0.push((wanted, block.clone()));
        Ok(block)
    }
}

impl Fences {
    fn key(&self, fence: &Fence) -> &[u8] {
        &self.keys[fence.key_start as usize..][..usize::from(fence.key_bytes)]
    }
}

impl Table {
    /// Reads a table's blocks and shows each row. `None` if a block is missing.
    pub(super) fn load(
        engine: &Engine,
        entry: SlotEntry,
        mut visit: impl FnMut(&[u8], Value<'_>),
    ) -> Result<Option<Self>, StateError> {
        let mut index = IndexBuilder::new(entry.id);
        for number in 0..entry.blocks {
            let block = engine.find_block(entry.slot, number)?.filter(|block| !block.is_empty());
            let Some(block) = block else { return Ok(None) };
            index.add(engine, &block, &mut visit)?;
        }
        Ok(Some(index.finish(entry)))
    }

    pub(super) fn first_key(&self) -> &[u8] {
        self.fences.key(&self.fences.rows[0])
    }

    /// The block, and the place in it, from which on to look for a key.
    pub(super) fn seek(&self, key: &[u8]) -> (u32, usize) {
        let after = self.fences.rows.partition_point(|fence| self.fences.key(fence) <= key);
        let fence = &self.fences.rows[after.saturating_sub(1)];
        (fence.block, usize::from(fence.start))
    }

    pub(super) fn find(
        &self,
        engine: &Engine,
        key: &[u8],
        hash: KeyHash,
        blocks: Option<&mut LastBlocks>,
    ) -> Result<Option<Found>, StateError> {
        if !self.bloom.may_contain(hash) {
            return Ok(None);
        }
        let (number, mut start) = self.seek(key);
        let block = match blocks {
            Some(blocks) => blocks.read(engine, self.entry, number)?,
            None => engine.read_block(self.entry.slot, number)?,
        };
        while start < block.len() {
            let row = engine.decode_row(&block, start)?;
            match row.key(&block).cmp(key) {
                Ordering::Less => start = row.end,
                Ordering::Equal => return Ok(Some(Found { block, row })),
                Ordering::Greater => break,
            }
        }
        Ok(None)
    }
}

/// A number of blocks or tables, or of bytes in one table.
pub(super) fn count(number: usize) -> u32 {
    u32::try_from(number).expect("tables and runs are far smaller")
}

struct IndexBuilder {
    blocks: u32,
    fences: Fences,
    last_key: Vec<u8>,
    hashes: Vec<KeyHash>,
    bytes: u64,
    checksum: u64,
}

impl IndexBuilder {
    fn new(id: TableId) -> Self {
        let (fences, last_key, hashes) = Default::default();
        let checksum = XxHash3_64::oneshot(&id.encode());
        Self { blocks: 0, fences, last_key, hashes, bytes: 0, checksum }
    }

    fn add(
        &mut self,
        engine: &Engine,
        block: &[u8],
        visit: &mut impl FnMut(&[u8], Value<'_>),
    ) -> Result<(), StateError> {
        let mut start = 0;
        for index in 0_usize.. {
            let row = engine.decode_row(block, start)?;
            let key = row.key(block);
            if index.is_multiple_of(FENCE_ROWS) {
                self.fences.rows.push(Fence {
                    key_start: count(self.fences.keys.len()),
                    key_bytes: layout::length(key),
                    block: self.blocks,
                    start: u16::try_from(start)
                        .map_err(|_| engine.damaged("a block is too long"))?,
                });
                self.fences.keys.extend_from_slice(key);
            }
            self.hashes.push(KeyHash::of(key));
            visit(key, row.value(block));
            start = row.end;
            if start == block.len() {
                key.clone_into(&mut self.last_key);
                break;
            }
        }
        self.blocks += 1;
        self.bytes += block.len() as u64;
        self.checksum = XxHash3_64::oneshot_with_seed(self.checksum, block);
        Ok(())
    }

    fn finish(self, entry: SlotEntry) -> Table {
        let Self { blocks: _, mut fences, last_key, hashes, bytes, checksum } = self;
        fences.keys.shrink_to_fit();
        fences.rows.shrink_to_fit();
        let (last_key, bloom) = (last_key.into(), Bloom::new(&hashes));
        Table { entry, fences, last_key, bloom, bytes, checksum }
    }
}

/// Gathers rows, in key order, for a new table.
pub(super) struct TableBuilder {
    /// A block is longer only if it has a single row.
    block_bytes: usize,
    blocks: Vec<Vec<u8>>,
    /// Bytes of the rows so far.
    pub(super) bytes: u64,
}

impl TableBuilder {
    pub(super) fn new(block_bytes: usize) -> Self {
        Self { block_bytes, blocks: Vec::new(), bytes: 0 }
    }

    pub(super) fn push(&mut self, key: &[u8], value: Value<'_>) {
        let row_bytes = layout::row_bytes(key, value);
        self.bytes += row_bytes as u64;
        match self.blocks.last_mut() {
            Some(block) if block.len() + row_bytes <= self.block_bytes => {
                layout::encode_row(block, key, value);
            }
            Some(_) | None => {
                let mut block = Vec::with_capacity(self.block_bytes);
                layout::encode_row(&mut block, key, value);
                self.blocks.push(block);
            }
        }
    }

    /// Writes the table; `None` if it has no row.
    pub(super) fn write(
        self,
        engine: &Engine,
        slots: &mut Slots,
        id: TableId,
    ) -> Result<Option<Table>, StateError> {
        if self.blocks.is_empty() {
            return Ok(None);
        }
        let mut index = IndexBuilder::new(id);
        self.blocks.iter().try_for_each(|block| index.add(engine, block, &mut |_, _| {}))?;
        Ok(Some(index.finish(slots.write(engine, id, &self.blocks)?)))
    }
}
