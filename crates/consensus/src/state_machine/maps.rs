//! The state store as replicas see it: a commit writes each large feature map to the map store, and
//! puts a reference into its row.
//!
//! A map stays inline when its file cannot be written. So a full disk holds up apply no sooner than
//! other rows do. Old states and snapshots hold inline maps too.
//!
//! Not here: removing files and converting inline rows (`worker::map_collector`), fetching maps from
//! peers (`replica::map_fetch`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anchorhold_model::{AnchorId, FeatureMap, KeyRange, ShardId, row};
use anchorhold_storage::map_store::{MapHash, MapPins, MapRef, MapStore};
use anchorhold_storage::snapshot::{SnapshotDigest, SnapshotError, SnapshotStore};
use anchorhold_storage::{Batch, GroupId, StateError, StateLayer, StateStore};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::format::map_row::{self, Reference};
use crate::format::{damaged, keys};
#[cfg(debug_assertions)]
use crate::hooks::{Hooks, Mutant};
use crate::state_machine::dropped_maps::DroppedMaps;
use crate::state_machine::kept_maps::KeptMaps;

/// See the module.
pub(crate) struct Maps {
    pub(crate) store: Arc<MapStore>,
    inner: Arc<dyn StateStore>,
    /// Commits of map rows share it, and a conversion holds it alone.
    rows: RwLock<()>,
    /// Whether a map row has changed since the last collection began.
    pub(crate) has_changed: AtomicBool,
    pub(crate) damaged: Mutex<BTreeMap<MapHash, DamagedMap>>,
    pub(crate) damage_found: Notify,
    /// Whether somebody else has removed files since the last collection began.
    pub(crate) has_lost_files: AtomicBool,
    /// Whether the last collection removed nothing, because a replica could not be opened.
    pub(crate) was_held: AtomicBool,
    pub(crate) incoming: Mutex<BTreeMap<GroupId, IncomingMaps>>,
    pub(crate) kept: KeptMaps,
    pub(crate) dropped: DroppedMaps,
    pub(crate) exclusive: Mutex<Option<ExclusiveMaps>>,
    /// Held by a collection. What the snapshot files name, so that each is read once.
    pub(crate) collection: tokio::sync::Mutex<BTreeMap<SnapshotDigest, Vec<MapRef>>>,
    #[cfg(debug_assertions)]
    pub(crate) hooks: Hooks,
}

/// The maps of a group's last incoming snapshot.
pub(crate) struct IncomingMaps {
    /// When one of them last arrived.
    pub(crate) time: Instant,
    /// The bytes of those that were fetched, also by earlier transfers.
    pub(crate) fetched_bytes: u64,
    pub(crate) _pins: MapPins,
}

/// What the last collection found on a full disk, if it could free nothing itself.
pub(crate) struct ExclusiveMaps {
    /// [`DroppedMaps::removals`] when it began.
    pub(crate) removals: u64,
    /// For each replica, the bytes of the files that only it keeps.
    pub(crate) bytes: BTreeMap<ShardId, u64>,
}

/// A map that a row names, and whose file is damaged or missing.
#[derive(Clone, Copy, Debug)]
pub struct DamagedMap {
    /// An anchor that has the map.
    pub anchor: AnchorId,
    /// Its file.
    pub file: MapRef,
    /// Whether all other replicas have answered that they lack it too.
    pub is_lost: bool,
}

/// The files that a snapshot names.
pub(crate) fn named_by(
    snapshots: &SnapshotStore,
    path: &Path,
) -> Result<Vec<MapRef>, SnapshotError> {
    let mut files = Vec::new();
    for row in snapshots.read(path)?.skip_digest() {
        files.extend(Reference::parse(&row?.1).map(|it| it.file));
    }
    Ok(files)
}

/// Pins the file that a record's value names, if it names one.
pub(crate) fn pin(pins: &mut MapPins, value: &[u8]) {
    if let Some(reference) = Reference::parse(value) {
        pins.add(reference.file.hash);
    }
}

/// Whether a batch changes a feature map, so that its commit may wait for the disk.
pub(crate) fn has_map(batch: &Batch) -> bool {
    batch.rows.iter().any(|(key, _)| map_row::anchor_of(key).is_some())
}

impl Maps {
    pub(crate) fn open(
        inner: Arc<dyn StateStore>,
        snapshots: &SnapshotStore,
    ) -> Result<Self, StateError> {
        let store = snapshots.open_map_store().map_err(StateError::Io)?;
        Ok(Self {
            kept: KeptMaps::new(store.files()),
            dropped: DroppedMaps::default(),
            exclusive: Mutex::default(),
            store,
            inner,
            rows: RwLock::default(),
            has_changed: true.into(),
            damaged: Mutex::default(),
            damage_found: Notify::new(),
            has_lost_files: false.into(),
            was_held: false.into(),
            incoming: Mutex::default(),
            collection: tokio::sync::Mutex::default(),
            #[cfg(debug_assertions)]
            hooks: Hooks::default(),
        })
    }

    #[cfg(debug_assertions)]
    pub(crate) fn with_hooks(self, hooks: Hooks) -> Self {
        Self { hooks, ..self }
    }

    /// The map of an anchor's row, in either form.
    ///
    /// # Errors
    /// [`StateError::MapMissing`] if its file is damaged or gone, also because the row has changed.
    pub(crate) fn resolve(&self, anchor: AnchorId, value: &[u8]) -> Result<FeatureMap, StateError> {
        let Some(reference) = Reference::parse(value) else {
            return row::decode_feature_map(value).map_err(damaged);
        };
        if let Some(content) = self.store.read(&reference.file).map_err(StateError::Io)? {
            return row::decode_feature_map(&reference.join(&content)).map_err(damaged);
        }
        if self.row(anchor)?.as_deref() == Some(value) && self.note_damage(anchor, reference.file) {
            tracing::error!(file = %reference.file.hash, "a feature map's file is damaged or missing");
        }
        Err(StateError::MapMissing(reference.file))
    }

    pub(crate) fn row(&self, anchor: AnchorId) -> Result<Option<Vec<u8>>, StateError> {
        self.inner.get(&keys::record(&row::feature_map_key(anchor)))
    }

    /// Has a file repaired. Returns whether its damage was unknown.
    pub(crate) fn note_damage(&self, anchor: AnchorId, file: MapRef) -> bool {
        if self.dropped.is_removed(anchor) {
            return false;
        }
        let mut damaged = self.damaged.lock();
        let is_new = !damaged.contains_key(&file.hash);
        if is_new {
            damaged.insert(file.hash, DamagedMap { anchor, file, is_lost: false });
            self.damage_found.notify_one();
        }
        is_new
    }

    /// Keeps the files of a shard's rows in `range`, but for those in `except`. The rows are about to be
    /// removed, although their anchors are not deleted.
    pub(crate) fn keep_files(
        &self,
        shard: ShardId,
        range: KeyRange,
        except: KeyRange,
    ) -> Result<(), StateError> {
        if !self.store.is_empty() && !range.is_empty() && !except.contains_range(&range) {
            let mut rows = map_row::scan(&*self.inner, range)?.references;
            rows.retain(|(anchor, _)| !except.contains_id(*anchor));
            self.kept.keep(shard, rows, Instant::now());
        }
        Ok(())
    }

    /// Pins the maps that a snapshot file names.
    pub(crate) fn pin_snapshot(
        &self,
        snapshots: &SnapshotStore,
        path: &Path,
    ) -> Result<MapPins, SnapshotError> {
        let mut pins = self.store.pins();
        if !self.store.is_empty() {
            named_by(snapshots, path)?.iter().for_each(|it| pins.add(it.hash));
        }
        Ok(pins)
    }

    /// Pins a map and stores it durably.
    pub(crate) fn write(
        &self,
        pins: &mut MapPins,
        hash: MapHash,
        content: &[u8],
    ) -> io::Result<()> {
        #[cfg(debug_assertions)]
        if self.hooks.has(Mutant::MapNamedBeforeSync) {
            return pins.write_unsynced(hash, content);
        }
        pins.write(hash, content)?;
        self.damaged.lock().remove(&hash);
        Ok(())
    }

    /// The references that a batch would delete or replace.
    fn replaced_by(&self, batch: &Batch) -> Result<Vec<(AnchorId, MapRef)>, StateError> {
        let mut replaced = Vec::new();
        if self.store.is_empty() {
            return Ok(replaced);
        }
        for (key, _) in &batch.rows {
            let Some(anchor) = map_row::anchor_of(key) else { continue };
            self.inner.peek(key, &mut |value| {
                replaced.extend(Reference::parse(value).map(|it| (anchor, it.file)));
            })?;
        }
        Ok(replaced)
    }

    /// Moves an anchor's inline map to the store, unless the row changes meanwhile.
    pub(crate) fn convert(&self, anchor: AnchorId) -> Result<(), StateError> {
        let Some(value) = self.row(anchor)? else { return Ok(()) };
        let Some((reference, content)) = Reference::split(&value) else { return Ok(()) };
        let mut pins = self.store.pins();
        self.write(&mut pins, reference.file.hash, content).map_err(StateError::Io)?;
        let _alone = self.rows.write();
        if self.row(anchor)?.as_ref() != Some(&value) {
            return Ok(());
        }
        let key = keys::record(&row::feature_map_key(anchor));
        self.inner.commit(Batch { rows: vec![(key, Some(reference.encode()))] })
    }
}

impl StateLayer for Maps {
    fn inner(&self) -> &dyn StateStore {
        &*self.inner
    }

    fn commit_through(&self, mut batch: Batch) -> Result<(), StateError> {
        if !has_map(&batch) {
            return self.inner.commit(batch);
        }
        let mut pins = self.store.pins();
        let maps = batch.rows.iter_mut().filter(|(key, _)| map_row::anchor_of(key).is_some());
        for value in maps.filter_map(|(_, value)| value.as_mut()) {
            pin(&mut pins, value);
            if let Some((reference, content)) = Reference::split(value)
                && self.write(&mut pins, reference.file.hash, content).is_ok()
            {
                *value = reference.encode();
            }
            if let Some(reference) = Reference::parse(value) {
                self.kept.reuse(reference.file, Instant::now());
            }
        }
        let _shared = self.rows.read();
        let replaced = self.replaced_by(&batch)?;
        replaced.iter().for_each(|(_, file)| pins.add(file.hash));
        self.inner.commit(batch)?;
        self.dropped.note_deleted(replaced);
        self.has_changed.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn checkpoint_through(&self) -> Result<(), StateError> {
        self.dropped.checkpoint(|| self.inner.checkpoint())
    }
}
