//! Slots: ranges of keys that hold one table after another, so that no key of sled is ever removed.
//!
//! sled merges a page that has lost most of its keys into its neighbor. If a lost sector then leaves
//! one of the pages stale, the next read retries the merge for ever, allocating memory, and cannot be
//! interrupted. Pages that only split can be stale too, but every read of them ends.
//!
//! Invariant: a slot's directory entry is written before its blocks, and cleared after them.

use super::engine::Engine;
use super::layout::{self, SlotEntry, TableId};
use super::table;
use crate::state_store::StateError;

/// Writes that empty a block. sled appends changes to a page, and rewrites the page at every tenth.
/// Until then a replaced block keeps its disk space, and is read with the page. With the block's own
/// write these make ten.
const CLEAR_WRITES: usize = 9;

/// Allocates slots.
#[derive(Default)]
pub(super) struct Slots {
    /// Entries in the directory.
    count: u32,
    /// The last one is used first: its pages may still be cached.
    free: Vec<u32>,
}

impl Slots {
    /// Reads the directory. Returns the entries of the slots in use as well.
    pub(super) fn read(engine: &Engine) -> Result<(Self, Vec<SlotEntry>), StateError> {
        let (mut slots, mut entries) = (Self::default(), Vec::new());
        while let Some(stored) = engine.get(&layout::entry_key(slots.count))? {
            let (slot, mut block) = (slots.count, 0);
            if stored.is_empty() {
                slots.free.push(slot);
            } else {
                let entry = SlotEntry::decode(slot, &stored)
                    .ok_or_else(|| engine.damaged("a slot's directory entry cannot be read"))?;
                block = entry.blocks;
                entries.push(entry);
            }
            // Damage in the empty blocks must show now, and not when a table is written there.
            while engine.find_block(slot, block)?.is_some() {
                block += 1;
            }
            slots.count += 1;
        }
        Ok((slots, entries))
    }

    /// Writes a table into a free slot. No block is ever in the tree without its spacers.
    pub(super) fn write(
        &mut self,
        engine: &Engine,
        id: TableId,
        blocks: &[Vec<u8>],
    ) -> Result<SlotEntry, StateError> {
        let slot = self.free.pop().unwrap_or(self.count);
        self.count = self.count.max(slot + 1);
        let entry = SlotEntry { slot, id, blocks: table::count(blocks.len()) };
        engine.set(&layout::entry_key(slot), &entry.encode())?;
        for number in 0..entry.blocks {
            if engine.find_block(slot, number)?.is_none() {
                layout::spacer_keys(slot, number).try_for_each(|key| engine.set(&key, &[]))?;
            }
        }
        for (number, block) in (0..).zip(blocks) {
            engine.set(&layout::block_key(slot, number), block)?;
        }
        Ok(entry)
    }

    /// Empties whatever there is of a table, and frees its slot.
    pub(super) fn clear(&mut self, engine: &Engine, entry: SlotEntry) -> Result<(), StateError> {
        for number in 0..entry.blocks {
            if engine.find_block(entry.slot, number)?.is_some_and(|block| !block.is_empty()) {
                // sled ignores a write that changes nothing.
                for length in (0..CLEAR_WRITES).rev() {
                    engine.set(&layout::block_key(entry.slot, number), &[0][..length % 2])?;
                }
            }
        }
        engine.set(&layout::entry_key(entry.slot), &[])?;
        self.free.push(entry.slot);
        Ok(())
    }
}
