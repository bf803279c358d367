//! Keeps what commits change for the readers of point-in-time views.
//!
//! Unlike a snapshot's `Cut`, a view is read at a client's pace: a replica may have several, they do
//! not hold up snapshots, and one that would keep too much ends instead.
//!
//! Invariant: a row's old value is kept before the commit that changes it. So a reader takes no lock
//! while it reads the state, and corrects what it has read afterwards.
//!
//! Not here: reading a view (`replica::view`).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use anchorhold_model::row::{Row, RowKey};
use anchorhold_storage::map_store::MapPins;
use anchorhold_storage::{StateError, StateStore};
use parking_lot::Mutex;

use crate::format::keys::{self, Place};
use crate::state_machine::maps::pin;

/// Bytes of old rows that one view keeps, at most.
const KEPT_BYTES_MAX: usize = 32 << 20;
/// Bytes that a kept row takes beside its key and value, about.
const ROW_OVERHEAD_BYTES: usize = 96;

/// The open views of a replica. Locked after its cut.
#[derive(Default)]
pub(crate) struct Views(Mutex<Vec<Weak<Mutex<OldRows>>>>);

/// The anchors and feature maps of a range that changed since a view began, as they were then.
pub(crate) struct OldRows {
    /// Rows before this key are not read any more.
    start: Vec<u8>,
    end: Vec<u8>,
    /// `None` once they took more than [`KEPT_BYTES_MAX`].
    rows: Option<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
    bytes: usize,
    /// The maps of the kept rows.
    pins: MapPins,
}

impl Views {
    /// Begins to keep the rows between two keys, until the result is dropped.
    pub(crate) fn open(
        &self,
        (start, end): (Vec<u8>, Vec<u8>),
        pins: MapPins,
    ) -> Arc<Mutex<OldRows>> {
        let old = OldRows { start, end, rows: Some(BTreeMap::new()), bytes: 0, pins };
        let old = Arc::new(Mutex::new(old));
        self.0.lock().push(Arc::downgrade(&old));
        old
    }

    pub(crate) fn is_empty(&self) -> bool {
        let mut views = self.0.lock();
        views.retain(|view| 0 < view.strong_count());
        views.is_empty()
    }

    /// Called before a commit: keeps what it is about to change.
    pub(crate) fn keep(&self, state: &dyn StateStore, rows: &[Row]) -> Result<(), StateError> {
        let views: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        views.iter().try_for_each(|view| view.lock().keep(state, rows))
    }
}

impl OldRows {
    fn keep(&mut self, state: &dyn StateStore, changed: &[Row]) -> Result<(), StateError> {
        let Some(rows) = &mut self.rows else { return Ok(()) };
        for (key, _) in changed {
            let is_read = self.start <= *key && *key < self.end && row_key(key).is_some();
            if is_read && !rows.contains_key(key) {
                let value = state.get(key)?.inspect(|value| pin(&mut self.pins, value));
                self.bytes += size(key, value.as_deref());
                rows.insert(key.clone(), value);
            }
        }
        if KEPT_BYTES_MAX < self.bytes {
            self.rows = None;
        }
        Ok(())
    }

    /// Forgets the rows before a key.
    pub(crate) fn release_before(&mut self, key: &[u8]) {
        let Some(rows) = self.rows.as_mut().filter(|_| *self.start < *key) else { return };
        let later = rows.split_off(key);
        let released = std::mem::replace(rows, later);
        self.bytes -= released.iter().map(|(key, old)| size(key, old.as_deref())).sum::<usize>();
        self.start = key.to_vec();
    }

    /// The kept rows, if they are complete from this key on.
    pub(crate) fn complete_from(&self, key: &[u8]) -> Option<&BTreeMap<Vec<u8>, Option<Vec<u8>>>> {
        self.rows.as_ref().filter(|_| *self.start <= *key)
    }
}

/// What a full key names, if it is an anchor or a feature map.
pub(crate) fn row_key(key: &[u8]) -> Option<RowKey> {
    let Some(Place::Record(record)) = keys::place(key) else { return None };
    RowKey::parse(record)
        .ok()
        .filter(|key| matches!(key, RowKey::Anchor(_) | RowKey::FeatureMap(_)))
}

fn size(key: &[u8], value: Option<&[u8]>) -> usize {
    ROW_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}
