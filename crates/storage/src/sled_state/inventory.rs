//! Reads every row once when the store opens, on all cores.
//!
//! The key space is cut into contiguous parts, so the result does not depend on where the cuts fall.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::engine::read_chunks;
use super::files::{self, NamedFiles};
use super::key_set::KeySet;
use super::layout::{self, LongRef, RowSum, Stored};
use super::panic_note;
use crate::state_store::StateError;

/// Bytes of sled's file for each part.
const PART_BYTES: u64 = 4 << 20;
/// Parts, at most. Many more than threads, because they differ in size.
const PARTS_MAX: u64 = 256;
const THREADS_MAX: usize = 16;

type Keys = Range<Vec<u8>>;

/// What a start finds in the tree.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// What all rows come to.
    pub(super) sum: RowSum,
    /// Their keys.
    pub(super) keys: KeySet,
    /// The files that they name.
    pub(super) named: NamedFiles,
}

struct Reader<'a> {
    tree: &'a sled::Tree,
    parts: Mutex<Vec<Keys>>,
    sum: Mutex<RowSum>,
    keys: KeySet,
    named: Mutex<NamedFiles>,
}

fn failure(error: sled::Error) -> StateError {
    StateError::Engine { reason: error.to_string() }
}

/// Reads all rows and their chunks, before anybody writes. A panic of sled is noted in `note`, and
/// goes on in the calling thread.
pub(super) fn read_all(
    tree: &sled::Tree,
    file_bytes: u64,
    note: &Arc<Path>,
) -> Result<Inventory, StateError> {
    let parts = partition(tree, (file_bytes / PART_BYTES).min(PARTS_MAX))?;
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let threads = cores.min(THREADS_MAX).min(parts.len());
    let (sum, keys, named) = Default::default();
    let reader = Reader { tree, parts: Mutex::new(parts), sum, keys, named };
    std::thread::scope(|scope| {
        let read = || panic_note::noting(note, || reader.read_parts());
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, read).ok();
        // Without further threads this one reads all parts.
        let others: Vec<_> = (1..threads).filter_map(spawn).collect();
        others.into_iter().fold(read(), |result, other| {
            result.and(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    })?;
    let Reader { sum, keys, named, .. } = reader;
    Ok(Inventory { sum: sum.into_inner(), keys, named: named.into_inner() })
}

impl Reader<'_> {
    fn read_parts(&self) -> Result<(), StateError> {
        let next = || self.parts.lock().pop();
        std::iter::from_fn(next).try_for_each(|part| self.read_part(part))
    }

    fn read_part(&self, part: Keys) -> Result<(), StateError> {
        let mut sum = RowSum::default();
        for row in self.tree.range(part) {
            let (row_key, stored) = row.map_err(failure)?;
            let key_hash = layout::key_hash(&row_key);
            sum.add(key_hash, &stored);
            self.keys.insert(key_hash);
            match layout::decode(&stored)? {
                Stored::Whole(_) => {}
                Stored::Long(LongRef::Filed(file)) => files::note(&mut self.named.lock(), file),
                Stored::Long(LongRef::Chunked(reference)) => {
                    if read_chunks(self.tree, reference).map_err(failure)?.is_none() {
                        let reason = "the chunks of a long value do not fit its row".to_owned();
                        return Err(StateError::Damaged { reason });
                    }
                }
            }
        }
        self.sum.lock().merge(sum);
        Ok(())
    }
}

/// Cuts the rows' keys into up to `count` parts, and at least one.
fn partition(tree: &sled::Tree, count: u64) -> Result<Vec<Keys>, StateError> {
    let all = layout::all_rows();
    let mut open = VecDeque::from([all.start.to_vec()..all.end.to_vec()]);
    let mut parts = Vec::new();
    while ((parts.len() + open.len()) as u64) < count
        && let Some(part) = open.pop_front()
    {
        match split_key(tree, &part)? {
            Some(key) => open.extend([part.start..key.clone(), key..part.end]),
            None => parts.push(part),
        }
    }
    parts.extend(open);
    Ok(parts)
}

/// Where the keys of a part first differ: the shortest prefix that has rows on both sides of it.
fn split_key(tree: &sled::Tree, part: &Keys) -> Result<Option<Vec<u8>>, StateError> {
    let first_from = |start: &[u8]| {
        tree.range(start..part.end.as_slice()).keys().next().transpose().map_err(failure)
    };
    let Some(first) = first_from(&part.start)? else { return Ok(None) };
    for (index, byte) in first.iter().enumerate() {
        for bit in (0..8).rev().filter(|bit| byte >> bit & 1 == 0) {
            let key = [&first[..index], &[(byte >> bit | 1) << bit]].concat();
            if key < part.end && first_from(&key)?.is_some() {
                return Ok(Some(key));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_even_and_together_read_each_row_once() {
        let dir = tempfile::tempdir().unwrap();
        let tree = sled::open(dir.path()).unwrap();
        let mut sum = RowSum::default();
        for number in 0..4_096_u32 {
            let key = layout::row_key(&[b"common prefix", &number.to_be_bytes()[..]].concat());
            let stored = layout::whole(&number.to_le_bytes());
            sum.add(layout::key_hash(&key), &stored);
            tree.insert(key, stored).unwrap();
        }
        let parts = partition(&tree, 8).unwrap();
        let sizes: Vec<_> = parts.into_iter().map(|part| tree.range(part).count()).collect();
        assert_eq!(sizes, [512; 8]);
        let note = dir.path().join("note").into();
        for file_bytes in [0, 8 * PART_BYTES, u64::MAX] {
            assert_eq!(read_all(&tree, file_bytes, &note).unwrap().sum, sum);
        }
    }
}
