//! Converts a state of format 3, which release 0.1.0 keeps in `current/`: one key of sled for each row.
//!
//! `current/` is removed only after the converted state is durable, and as long as it exists it is the
//! newer one: 0.1.0 makes it again after a rollback, and does not touch `packed/`.
//!
//! | key | value |
//! |---|---|
//! | `00` "checkpoint" | sequence number of the newest checkpoint begun, `u64` little-endian |
//! | `00` "sum" | sum over all rows of XXH3 of the stored value, seeded with XXH3 of the stored key, `u64` little-endian |
//! | `01` key | `00` value |
//! | `01` key | `01`, length `u32`, CRC32C `u32`, chunk id `u64`, all little-endian |
//! | `01` key | `02`, a reference to a file, as in format 5 |
//! | `02` chunk id `u64`, number `u32`, both big-endian | a part of a value |

use twox_hash::XxHash3_64;

use super::layout::{FileRef, take};
use super::open::{self, Paths, Refusal};
use super::{Opened, SledConfig, SledState, files, panic_note};
use crate::fs::FileSystem;
use crate::state_store::{Batch, StateError, StateStore};

const FORMAT: u32 = 3;

/// The old tree is read once, in order.
const CACHE: SledConfig = SledConfig { cache_bytes_max: 8 << 20 };

/// Rows between two lines about the progress.
const PROGRESS_ROWS: u64 = 1_000_000;

/// Replaces the state in `old` by one in `new`, which `start` makes and opens. A state that is damaged,
/// or has no room on the disk for its copy, is discarded.
pub(super) fn convert(
    old: &Paths,
    new: &Paths,
    disk: &dyn FileSystem,
    start: impl Fn() -> Result<SledState, StateError>,
) -> Result<(SledState, Opened), StateError> {
    let converted = open::attempt(old, FORMAT, |published| {
        tracing::info!(path = %old.dir.display(), "converting the state to format 5");
        let (_db, tree) = open::open_engine(old, &CACHE)?;
        let stored = panic_note::noting(&old.note, || read_u64(&tree, b"\x00checkpoint"))?;
        open::check_sequence(stored, published)?;
        open::discard(new).map_err(|error| Refusal::Stop(StateError::Io(error)))?;
        let store = start().map_err(Refusal::Stop)?;
        let rows = panic_note::noting(&old.note, || copy_rows(&tree, old, disk, &store))?;
        store.checkpoint().map_err(write_failure)?;
        tracing::info!(rows, "the state is converted");
        Ok(store)
    });
    match converted {
        Ok(store) => {
            open::discard(old).map_err(StateError::Io)?;
            Ok((store, Opened::Intact { checkpoint: 1 }))
        }
        Err(Refusal::Stop(error)) => Err(error),
        Err(Refusal::Discard(reason)) => {
            open::warn_of_discard(old, &reason);
            // In this order: without the old state, a partial copy would pass for a whole one.
            open::discard(new).and_then(|()| open::discard(old)).map_err(StateError::Io)?;
            Ok((start()?, Opened::Discarded { reason }))
        }
    }
}

fn write_failure(error: StateError) -> Refusal {
    if matches!(error, StateError::NoSpace) {
        Refusal::Discard("the disk has no room to convert it to format 5".to_owned())
    } else {
        Refusal::Stop(error)
    }
}

fn read_u64(tree: &sled::Tree, key: &[u8]) -> Result<u64, Refusal> {
    let stored = tree.get(key).map_err(open::refusal)?;
    Ok(stored.as_deref().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes))
}

/// Commits all rows to `store` and checks their sum. Returns their number.
fn copy_rows(
    tree: &sled::Tree,
    old: &Paths,
    disk: &dyn FileSystem,
    store: &SledState,
) -> Result<u64, Refusal> {
    let (mut sum, mut rows) = (0_u64, 0_u64);
    for row in tree.scan_prefix([1]) {
        let (key, stored) = row.map_err(open::refusal)?;
        sum = sum.wrapping_add(XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(&key), &stored));
        let value = match stored.split_first() {
            Some((0, value)) => Some(value.to_vec()),
            Some((1, reference)) => read_chunks(tree, reference)?,
            Some((2, reference)) => match FileRef::decode(reference) {
                Some(file) => files::read(disk, &old.values, &file)?,
                None => None,
            },
            Some(_) | None => None,
        };
        let value = value.ok_or_else(|| open::discard_because("a value does not fit its row"))?;
        if store.is_full() {
            return Err(write_failure(StateError::NoSpace));
        }
        let batch = Batch { rows: vec![(key[1..].to_vec(), Some(value))] };
        store.commit(batch).map_err(write_failure)?;
        rows += 1;
        if rows.is_multiple_of(PROGRESS_ROWS) {
            tracing::info!(rows, "state conversion in progress");
        }
    }
    if sum != read_u64(tree, b"\x00sum")? {
        return Err(open::discard_because("rows are missing in it, or older than others"));
    }
    Ok(rows)
}

/// A value in chunks; `None` unless it is what its reference says.
fn read_chunks(tree: &sled::Tree, mut reference: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
    let rest = &mut reference;
    let (Some(bytes), Some(crc), Some(id)) = (take(rest), take(rest), take(rest)) else {
        return Ok(None);
    };
    let prefix = [&[2][..], &u64::from_le_bytes(id).to_be_bytes()].concat();
    let mut value = Vec::new();
    for chunk in tree.scan_prefix(prefix).values() {
        value.extend_from_slice(&chunk.map_err(open::refusal)?);
    }
    let is_whole = value.len() == u32::from_le_bytes(bytes) as usize
        && crc32c::crc32c(&value) == u32::from_le_bytes(crc);
    Ok(is_whole.then_some(value))
}
