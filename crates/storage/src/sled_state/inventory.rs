//! Reads every block once when the store opens, on all cores: verifies the runs against the manifest,
//! and builds their indexes.
//!
//! sled itself goes on where it finds a hole in its file: pages are then as they once were, each of
//! them sound. Blocks never change, so such a page shows as a missing block or as an older manifest.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::engine::Engine;
use super::files::{self, NamedFiles};
use super::layout::{FileRef, TableId, Value};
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
    pub(super) orphans: Vec<TableId>,
}

/// A table, and those of its rows that name a file.
struct Loaded {
    table: Table,
    filed: Vec<(Vec<u8>, FileRef)>,
}

/// Reads the runs of a manifest, before anybody writes.
pub(super) fn read_all(engine: &Engine, manifest: &Manifest) -> Result<Inventory, StateError> {
    let ids = manifest
        .runs
        .iter()
        .flat_map(|record| record.tables.clone().map(|number| TableId { run: record.id, number }));
    let mut loaded = load_tables(engine, &ids.collect::<Vec<_>>())?.into_iter();
    let (mut runs, mut named) = (Vec::new(), NamedFiles::new());
    for record in &manifest.runs {
        let mut run = Run { floor: record.floor.clone(), ..Run::new(record.id) };
        for Loaded { table, filed } in loaded.by_ref().take(record.tables.len()) {
            for (key, file) in filed {
                // `runs` has the newer ones. The file of a replaced row may be gone.
                if run.floor <= key && version::find(engine, &runs, &key)?.is_none() {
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
    Ok(Inventory { version, named, orphans: orphans(engine, manifest)? })
}

fn mismatch() -> StateError {
    StateError::Damaged { reason: "blocks are missing, or do not match the manifest".to_owned() }
}

/// The tables in the order of `ids`. A panic of sled goes on in the calling thread.
fn load_tables(engine: &Engine, ids: &[TableId]) -> Result<Vec<Loaded>, StateError> {
    let next = AtomicUsize::new(0);
    let load_some = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let indexes = indexes.take_while(|index| *index < ids.len());
        let loaded = indexes.map(|index| Ok((index, load_table(engine, ids[index])?)));
        loaded.collect::<Result<Vec<_>, StateError>>()
    };
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut loaded = std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, load_some).ok();
        // Without further threads this one reads all tables.
        let others: Vec<_> = (1..cores.min(THREADS_MAX).min(ids.len())).filter_map(spawn).collect();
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

fn load_table(engine: &Engine, id: TableId) -> Result<Loaded, StateError> {
    let mut filed = Vec::new();
    let table = Table::load(engine, id, |key, value| {
        if let Value::Filed(file) = value {
            filed.push((key.to_vec(), file));
        }
    })?;
    Ok(Loaded { table: table.ok_or_else(mismatch)?, filed })
}

fn orphans(engine: &Engine, manifest: &Manifest) -> Result<Vec<TableId>, StateError> {
    let (mut orphans, mut from) = (Vec::new(), TableId::default());
    while let Some(id) = engine.first_table_from(from)? {
        let mut records = manifest.runs.iter();
        let record = records.find(|run| run.id == id.run && run.tables.contains(&id.number));
        if record.is_none() {
            orphans.push(id);
        }
        let number = record.map_or(id.number.checked_add(1), |record| Some(record.tables.end));
        from = TableId { run: id.run, number: number.ok_or_else(mismatch)? };
    }
    Ok(orphans)
}
