//! Reads every block once when the store opens, on all cores: verifies the runs against the manifest,
//! and builds their indexes.
//!
//! sled itself goes on where it finds a hole in its file: pages are then as they once were, each of
//! them sound. Such a page shows as a missing table or block, a wrong checksum or an older manifest.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::engine::Engine;
use super::files::{self, NamedFiles};
use super::layout::{FileRef, SlotEntry, TableId, Value};
use super::slots::Slots;
use super::table::Table;
use super::version::{self, Manifest, Run, Version};
use crate::state_store::StateError;

const THREADS_MAX: usize = 16;

/// What a start finds in the tree.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) version: Version,
    /// The files that live rows name.
    pub(super) named: NamedFiles,
    /// Tables that the manifest does not name: a crash came before their publication or removal.
    pub(super) orphans: Vec<SlotEntry>,
    pub(super) slots: Slots,
}

/// A table, and those of its rows that name a file.
struct Loaded {
    table: Table,
    filed: Vec<(Vec<u8>, FileRef)>,
}

/// Reads the runs of a manifest, before anybody writes.
pub(super) fn read_all(engine: &Engine, manifest: &Manifest) -> Result<Inventory, StateError> {
    let (slots, entries) = Slots::read(engine)?;
    let mut by_id: BTreeMap<_, _> = entries.iter().map(|entry| (entry.id, *entry)).collect();
    if by_id.len() < entries.len() {
        return Err(mismatch());
    }
    let ids = manifest
        .runs
        .iter()
        .flat_map(|record| record.tables.clone().map(|number| TableId { run: record.id, number }));
    let live: Option<Vec<_>> = ids.map(|id| by_id.remove(&id)).collect();
    let mut loaded = load_tables(engine, &live.ok_or_else(mismatch)?)?.into_iter();
    let (mut runs, mut named) = (Vec::new(), NamedFiles::new());
    for record in &manifest.runs {
        let mut run = Run { floor: record.floor.clone(), ..Run::new(record.id) };
        for Loaded { table, filed } in loaded.by_ref().take(record.tables.len()) {
            for (key, file) in filed {
                // `runs` has the newer ones. The file of a replaced row may be gone.
                if run.floor <= key && version::find(engine, &runs, &key, None)?.is_none() {
                    files::note(&mut named, file);
                }
            }
            run.push(table);
        }
        if run.checksum() != record.checksum {
            return Err(mismatch());
        }
        runs.push(Arc::new(run));
    }
    let version = Version { runs, live_bytes: manifest.live_bytes };
    Ok(Inventory { version, named, orphans: by_id.into_values().collect(), slots })
}

fn mismatch() -> StateError {
    StateError::Damaged { reason: "blocks are missing, or do not match the manifest".to_owned() }
}

/// The tables in the order of `entries`. A panic of sled goes on in the calling thread.
fn load_tables(engine: &Engine, entries: &[SlotEntry]) -> Result<Vec<Loaded>, StateError> {
    let next = AtomicUsize::new(0);
    let load_some = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let indexes = indexes.take_while(|index| *index < entries.len());
        let loaded = indexes.map(|index| Ok((index, load_table(engine, entries[index])?)));
        loaded.collect::<Result<Vec<_>, StateError>>()
    };
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut loaded = std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, load_some).ok();
        // Without further threads this one reads all tables.
        let others: Vec<_> =
            (1..cores.min(THREADS_MAX).min(entries.len())).filter_map(spawn).collect();
        let mut parts = vec![load_some()];
        for other in others {
            parts.push(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        let parts = parts.into_iter().collect::<Result<Vec<_>, _>>();
        parts.map(|parts| parts.into_iter().flatten().collect::<Vec<_>>())
    })?;
    loaded.sort_unstable_by_key(|(index, _)| *index);
    Ok(loaded.into_iter().map(|(_, loaded)| loaded).collect())
}

fn load_table(engine: &Engine, entry: SlotEntry) -> Result<Loaded, StateError> {
    let mut filed = Vec::new();
    let table = Table::load(engine, entry, |key, value| {
        if let Value::Filed(file) = value {
            filed.push((key.to_vec(), file));
        }
    })?;
    Ok(Loaded { table: table.ok_or_else(mismatch)?, filed })
}
