//! The sorted runs that hold the state at one moment, and the manifest that names them.
//!
//! A version is immutable. A reader keeps the one that it began with, and so the blocks of its tables.

use std::ops::Range;
use std::sync::Arc;

use super::bloom::KeyHash;
use super::engine::Engine;
use super::layout::{self, TableId, take};
use super::table::{self, Found, LastBlocks, Table};
use crate::state_store::StateError;

/// Tables with consecutive numbers and ascending, disjoint key ranges.
#[derive(Clone, Default)]
pub(super) struct Run {
    pub(super) id: u64,
    /// Rows below this key have been merged into another run and do not count, even if the first
    /// table still has them.
    pub(super) floor: Vec<u8>,
    pub(super) tables: Vec<Arc<Table>>,
    /// The [`prefix`] of each table's last key. Searching the tables themselves would take two CPU
    /// cache misses for each step.
    pub(super) last_prefixes: Vec<u128>,
    /// Bytes of all tables.
    pub(super) bytes: u64,
}

impl Run {
    pub(super) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// The id of the next table of a run that is being written.
    pub(super) fn next_table(&self) -> TableId {
        TableId { run: self.id, number: table::count(self.tables.len()) }
    }

    pub(super) fn push(&mut self, table: Table) {
        self.bytes += table.bytes;
        self.last_prefixes.push(prefix(&table.last_key));
        self.tables.push(Arc::new(table));
    }

    /// The index of the first table that has a row at or after `key`.
    pub(super) fn table_of(&self, key: &[u8]) -> usize {
        let prefix = prefix(key);
        let start = self.last_prefixes.partition_point(|last| *last < prefix);
        if self.last_prefixes.get(start) != Some(&prefix) {
            return start;
        }
        start + self.tables[start..].partition_point(|table| *table.last_key < *key)
    }

    /// The run from `key` on, and the tables that it does not need for that.
    pub(super) fn split(&self, key: &[u8]) -> (Self, &[Arc<Table>]) {
        let (dropped, kept) = self.tables.split_at(self.table_of(key));
        let floor = key.max(self.floor.as_slice()).to_vec();
        let bytes = kept.iter().map(|table| table.bytes).sum();
        let last_prefixes = self.last_prefixes[dropped.len()..].to_vec();
        (Self { id: self.id, floor, tables: kept.to_vec(), last_prefixes, bytes }, dropped)
    }

    pub(super) fn checksum(&self) -> u64 {
        self.tables.iter().fold(0, |sum, table| sum.wrapping_add(table.checksum))
    }
}

/// The first 16 bytes of a key, padded with zeros. Keys with different prefixes sort as these do.
fn prefix(key: &[u8]) -> u128 {
    u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 16];
        padded[..key.len()].copy_from_slice(key);
        padded
    }))
}

/// The newest row of a key, which may be a tombstone. `runs` are ordered newest first.
pub(super) fn find(
    engine: &Engine,
    runs: &[Arc<Run>],
    key: &[u8],
    mut blocks: Option<&mut LastBlocks>,
) -> Result<Option<Found>, StateError> {
    let hash = KeyHash::of(key);
    for run in runs {
        // Most floors are empty, and `memcmp` with AVX-512 is slow on an empty vector's dangling pointer.
        if let Some(table) = run.tables.get(run.table_of(key))
            && (run.floor.is_empty() || run.floor.as_slice() <= key)
            && let Some(found) = table.find(engine, key, hash, blocks.as_deref_mut())?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// See the module.
#[derive(Default)]
pub(super) struct Version {
    /// Newest first. None is empty.
    pub(super) runs: Vec<Arc<Run>>,
    /// Bytes that the runs would take without tombstones and replaced rows.
    pub(super) live_bytes: u64,
}

impl Version {
    /// Its manifest, after checkpoint `sequence` has begun.
    pub(super) fn encode(&self, sequence: u64) -> Vec<u8> {
        let mut stored = [sequence.to_le_bytes(), self.live_bytes.to_le_bytes()].concat();
        for run in &self.runs {
            let first = run.tables[0].entry.id.number;
            stored.extend_from_slice(&run.id.to_le_bytes());
            stored.extend_from_slice(&first.to_le_bytes());
            stored.extend_from_slice(&(first + table::count(run.tables.len())).to_le_bytes());
            stored.extend_from_slice(&run.checksum().to_le_bytes());
            stored.extend_from_slice(&layout::length(&run.floor).to_le_bytes());
            stored.extend_from_slice(&run.floor);
        }
        stored
    }
}

/// A version as a start finds it.
#[derive(Default)]
pub(super) struct Manifest {
    /// The newest checkpoint that was begun.
    pub(super) sequence: u64,
    pub(super) live_bytes: u64,
    /// Newest first.
    pub(super) runs: Vec<RunRecord>,
}

/// A run in the manifest.
pub(super) struct RunRecord {
    pub(super) id: u64,
    pub(super) tables: Range<u32>,
    pub(super) checksum: u64,
    pub(super) floor: Vec<u8>,
}

impl Manifest {
    pub(super) fn decode(mut stored: &[u8]) -> Option<Self> {
        let rest = &mut stored;
        let sequence = u64::from_le_bytes(take(rest)?);
        let live_bytes = u64::from_le_bytes(take(rest)?);
        let mut runs = Vec::new();
        while !rest.is_empty() {
            let id = u64::from_le_bytes(take(rest)?);
            let tables = u32::from_le_bytes(take(rest)?)..u32::from_le_bytes(take(rest)?);
            let checksum = u64::from_le_bytes(take(rest)?);
            let floor_bytes = usize::from(u16::from_le_bytes(take(rest)?));
            let floor = rest.split_off(..floor_bytes)?.to_vec();
            runs.push(RunRecord { id, tables, checksum, floor });
        }
        runs.iter().all(|run| !run.tables.is_empty()).then_some(Self { sequence, live_bytes, runs })
    }
}
