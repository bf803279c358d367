//! Reads a range of memtables and runs as one sorted sequence, for scans and for merges.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;
use std::sync::Arc;

use sled::IVec;

use super::engine::Engine;
use super::layout::{self, RowAt, Value};
use super::memtable::{self, Memtable, Page};
use super::table::Table;
use super::version::Run;
use crate::state_store::StateError;

/// Bytes of a memtable's rows that are taken at a time: few at first, because most scans end early.
const PAGE_BYTES_MIN: usize = 2 << 10;
const PAGE_BYTES_MAX: usize = 64 << 10;

/// The newest row of each key, tombstones included, in key order.
pub(super) struct MergedRows<'a> {
    sources: BinaryHeap<Source<'a>>,
    /// The key that `advance` moves past.
    passed: Vec<u8>,
}

impl<'a> MergedRows<'a> {
    /// Memtables and runs are ordered newest first.
    pub(super) fn new(
        engine: &'a Engine,
        memtables: &'a [Arc<Memtable>],
        runs: &'a [Arc<Run>],
        range: Range<&'a [u8]>,
    ) -> Result<Self, StateError> {
        let mut cursors: Vec<Box<dyn Cursor + 'a>> = Vec::new();
        for memtable in memtables {
            let page = memtable.page(range.clone(), PAGE_BYTES_MIN);
            if !page.rows.is_empty() {
                let (end, page_bytes) = (range.end, PAGE_BYTES_MIN);
                cursors.push(Box::new(MemtableCursor { memtable, end, page, page_bytes, row: 0 }));
            }
        }
        for run in runs {
            if let Some(cursor) = RunCursor::seek(engine, run, range.clone())? {
                cursors.push(Box::new(cursor));
            }
        }
        let sources = cursors.into_iter().enumerate().map(|(age, cursor)| Source { age, cursor });
        Ok(Self { sources: sources.collect(), passed: Vec::new() })
    }

    /// The current row; `None` at the end.
    pub(super) fn row(&self) -> Option<(&[u8], Value<'_>)> {
        self.sources.peek().map(|source| (source.cursor.key(), source.cursor.value()))
    }

    /// Goes to the next key. Returns the bytes of all rows of the current one.
    pub(super) fn advance(&mut self) -> Result<u64, StateError> {
        let Some(first) = self.sources.peek() else { return Ok(0) };
        first.cursor.key().clone_into(&mut self.passed);
        let mut bytes = 0;
        while let Some(mut source) = self.sources.peek_mut()
            && source.cursor.key() == self.passed
        {
            bytes += layout::row_bytes(&self.passed, source.cursor.value()) as u64;
            if !source.cursor.advance()? {
                PeekMut::pop(source);
            }
        }
        Ok(bytes)
    }
}

/// Always stands on a row.
trait Cursor {
    fn key(&self) -> &[u8];
    fn value(&self) -> Value<'_>;
    /// Returns `false` if the range has no further row.
    fn advance(&mut self) -> Result<bool, StateError>;
}

/// The greatest is the one with the least key, and of those the newest.
struct Source<'a> {
    age: usize,
    cursor: Box<dyn Cursor + 'a>,
}

impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.cursor.key().cmp(self.cursor.key()).then(other.age.cmp(&self.age))
    }
}

impl PartialOrd for Source<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Source<'_> {}

/// Holds no lock between pages, so a visitor may commit.
struct MemtableCursor<'a> {
    memtable: &'a Memtable,
    end: &'a [u8],
    page: Page,
    page_bytes: usize,
    row: usize,
}

impl Cursor for MemtableCursor<'_> {
    fn key(&self) -> &[u8] {
        &self.page.rows[self.row].0
    }

    fn value(&self) -> Value<'_> {
        memtable::value(self.page.rows[self.row].1.as_ref())
    }

    fn advance(&mut self) -> Result<bool, StateError> {
        if self.row + 1 < self.page.rows.len() {
            self.row += 1;
            return Ok(true);
        }
        let Some(next) = self.page.next.take() else { return Ok(false) };
        self.page_bytes = PAGE_BYTES_MAX.min(2 * self.page_bytes);
        // No key ever leaves a memtable, so the page has at least `next`.
        self.page = self.memtable.page(&next[..]..self.end, self.page_bytes);
        self.row = 0;
        Ok(true)
    }
}

struct RunCursor<'a> {
    engine: &'a Engine,
    /// The table of `block`, and those after it.
    tables: &'a [Arc<Table>],
    block_number: u32,
    end: &'a [u8],
    block: IVec,
    row: RowAt,
}

impl<'a> RunCursor<'a> {
    /// At the first row of a range, if there is one.
    fn seek(
        engine: &'a Engine,
        run: &'a Run,
        range: Range<&'a [u8]>,
    ) -> Result<Option<Self>, StateError> {
        let start = range.start.max(run.floor.as_slice());
        let tables = &run.tables[run.table_of(start)..];
        let Some(table) = tables.first().filter(|table| table.first_key() < range.end) else {
            return Ok(None);
        };
        let (block_number, row_start) = table.seek(start);
        let block = engine.read_block(table.entry.slot, block_number)?;
        let row = engine.decode_row(&block, row_start)?;
        let mut cursor = Self { engine, tables, block_number, end: range.end, block, row };
        while cursor.key() < start {
            if !cursor.advance()? {
                return Ok(None);
            }
        }
        Ok((cursor.key() < range.end).then_some(cursor))
    }

    /// Goes to the first row of the next block, if there is one.
    fn next_block(&mut self) -> Result<bool, StateError> {
        self.block_number += 1;
        if self.block_number == self.tables[0].entry.blocks {
            (self.tables, self.block_number) = (&self.tables[1..], 0);
        }
        let Some(table) = self.tables.first() else { return Ok(false) };
        let block = self.engine.read_block(table.entry.slot, self.block_number)?;
        self.row = self.engine.decode_row(&block, 0)?;
        self.block = block;
        Ok(true)
    }
}

impl Cursor for RunCursor<'_> {
    fn key(&self) -> &[u8] {
        self.row.key(&self.block)
    }

    fn value(&self) -> Value<'_> {
        self.row.value(&self.block)
    }

    fn advance(&mut self) -> Result<bool, StateError> {
        if self.row.end == self.block.len() {
            return Ok(self.next_block()? && self.key() < self.end);
        }
        self.row = self.engine.decode_row(&self.block, self.row.end)?;
        Ok(self.key() < self.end)
    }
}
