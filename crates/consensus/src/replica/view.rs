//! Reads a replica's anchors and feature maps as of one moment, while it goes on applying.
//!
//! A view ends when its rows may have changed without it: at a split, a merge or a new incarnation,
//! when a snapshot is loaded, and when the replica stops. Every read checks that after it has read.
//!
//! Not here: keeping changed rows (`state_machine::view`), how fresh the moment is (`read_barrier`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::row::{self, RowKey};
use anchorhold_model::{Anchor, AnchorId, FeatureMap, Key, KeyRange, ShardState};
use anchorhold_storage::{Glance, StateError};
use parking_lot::Mutex;

use super::Replica;
use crate::format::header::Header;
use crate::format::{damaged, keys, wire};
use crate::state_machine::view::{OldRows, row_key};

/// Rows of any kind that one page looks at, at most.
const PAGE_ROWS_MAX: usize = 50_000;
/// Bytes of the anchors' rows in one page, about.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// A part of a shard as it was at one applied position. All methods may wait for the disk.
pub struct PointInTimeView {
    replica: Arc<Replica>,
    shard: ShardState,
    range: KeyRange,
    loads: u64,
    old: Arc<Mutex<OldRows>>,
}

/// Why a view cannot be read. Another one may be opened.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// Its bounds or its incarnation changed, or the replica stopped or got another state.
    #[error("the shard was split, merged or moved")]
    ShardChanged,
    /// The old rows are not kept any more.
    #[error("too much of the shard changed while it was read")]
    TooOld,
    /// The state cannot be read.
    #[error("the replica's state cannot be read")]
    State(#[from] StateError),
}

impl PointInTimeView {
    /// A view of the part of `range` that the replica owns, as it is applied now.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn open(replica: Arc<Replica>, range: KeyRange) -> Result<Self, ViewError> {
        let (shared, loads) = (Arc::clone(replica.shared()), replica.loads());
        // No commit is under way while this is held.
        let commits = shared.cut.lock();
        let stored = shared.state.get(&keys::header(shared.shard_id))?;
        let stored = stored.ok_or(ViewError::ShardChanged)?;
        let header: Header = wire::decode_stored("header", &stored).map_err(damaged)?;
        let shard = header.shard.ok_or(ViewError::ShardChanged)?;
        let range = range.intersect(&shard.descriptor.range);
        let old = shared.views.open(keys::records(range), shared.maps.store.pins());
        drop(commits);
        let view = Self { replica, shard, range, loads, old };
        view.check().map(|()| view)
    }

    /// The shard's state at the view's moment.
    pub fn shard(&self) -> &ShardState {
        &self.shard
    }

    /// The keys that it shows.
    pub fn range(&self) -> KeyRange {
        self.range
    }

    /// Up to `anchors_max` stored anchors from a key on, visible or not, and where the next page begins.
    /// Nothing before the key can be read afterwards.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn page(
        &self,
        from: Key,
        anchors_max: usize,
    ) -> Result<(Vec<Anchor>, Option<Key>), ViewError> {
        let range = self.range.intersect(&KeyRange { start: from, end: None });
        if range.is_empty() {
            return self.check().map(|()| (Vec::new(), None));
        }
        self.old.lock().release_before(&keys::records(range).0);
        let read = self.read_rows(range, anchors_max);
        self.check()?;
        let Rows { mut anchors, mut next } = read?;
        let (start, end) = keys::records(KeyRange { end: next.or(range.end), ..range });
        let old = self.old.lock();
        for (key, value) in old.complete_from(&start).ok_or(ViewError::TooOld)?.range(start..end) {
            let Some(RowKey::Anchor(id)) = row_key(key) else { continue };
            match value {
                Some(value) => drop(anchors.insert(id, value.clone())),
                None => drop(anchors.remove(&id)),
            }
        }
        drop(old);
        let (mut page, mut bytes) = (Vec::with_capacity(anchors.len()), 0);
        for (id, value) in anchors {
            // Anchors that were deleted since have come on top.
            if anchors_max.max(1) <= page.len() || PAGE_BYTES_MAX <= bytes {
                next = Some(id.key());
                break;
            }
            bytes += value.len();
            page.push(row::decode_anchor(&value).map_err(damaged)?);
        }
        Ok((page, next))
    }

    /// An anchor's feature map at the view's moment.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn feature_map(&self, id: AnchorId) -> Result<Option<FeatureMap>, ViewError> {
        if !self.range.contains_id(id) {
            return Ok(None);
        }
        let value = self.row(&keys::record(&row::feature_map_key(id)))?;
        let maps = &self.replica.shared().maps;
        Ok(value.map(|value| maps.resolve(id, &value)).transpose()?)
    }

    /// A stored anchor at the view's moment, visible or not.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn anchor(&self, id: AnchorId) -> Result<Option<Anchor>, ViewError> {
        if !self.range.contains_id(id) {
            return Ok(None);
        }
        let value = self.row(&keys::anchor(id))?;
        Ok(value.map(|value| row::decode_anchor(&value)).transpose().map_err(damaged)?)
    }

    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        let current = self.replica.shared().state.get(key);
        self.check()?;
        let old = self.old.lock().complete_from(key).ok_or(ViewError::TooOld)?.get(key).cloned();
        Ok(old.map_or(current, Ok)?)
    }

    /// The anchors' rows as they are now.
    fn read_rows(&self, range: KeyRange, anchors_max: usize) -> Result<Rows, StateError> {
        let state = &self.replica.shared().state;
        let (start, end) = keys::records(range);
        let (mut found, mut long) = (Rows::default(), Vec::new());
        let (mut rows, mut bytes) = (0, 0);
        state.skim(&start[..]..&end[..], &mut |key, value| {
            rows += 1;
            let Some(RowKey::Anchor(id)) = row_key(key) else { return ControlFlow::Continue(()) };
            let anchors = found.anchors.len() + long.len();
            let is_full = anchors_max <= anchors || PAGE_ROWS_MAX < rows || PAGE_BYTES_MAX <= bytes;
            if is_full && 0 < anchors {
                found.next = Some(id.key());
                return ControlFlow::Break(());
            }
            match value {
                Glance::Short(value) => {
                    bytes += value.len();
                    found.anchors.insert(id, value.to_vec());
                }
                Glance::Long(length) => {
                    bytes += length;
                    long.push(id);
                }
            }
            ControlFlow::Continue(())
        })?;
        for id in long {
            found.anchors.extend(state.get(&keys::anchor(id))?.map(|value| (id, value)));
        }
        Ok(found)
    }

    /// Fails unless every change of the view's rows so far has been a commit of this replica.
    fn check(&self) -> Result<(), ViewError> {
        let replica = &self.replica;
        let is_intact = self.shard.descriptor.epoch.routes_to(replica.state().descriptor.epoch)
            && !replica.state().is_frozen()
            && !replica.is_stopped()
            && self.loads.is_multiple_of(2)
            && self.loads == replica.loads();
        if is_intact { Ok(()) } else { Err(ViewError::ShardChanged) }
    }
}

/// Encoded anchors, and the key after them unless the range has ended.
#[derive(Default)]
struct Rows {
    anchors: BTreeMap<AnchorId, Vec<u8>>,
    next: Option<Key>,
}
