//! The map files whose rows have left this node without a delete. Their shards may still need them: a new
//! replica here then fetches only what it lacks, and a repair elsewhere finds an intact copy.
//!
//! | kind | stays until |
//! |---|---|
//! | of a removed replica | its anchor has lost the map, or for [`KEEP_TIME`] |
//! | an *orphan*, which nothing named after a start on an incomplete directory | the directory has been whole, and no orphan was reused, for [`ORPHAN_KEEP_TIME`] |
//!
//! Either kind is forgotten when a row names it again, when the disk is short of space, and at a restart.
//!
//! Not here: removing files (`worker::map_collector`), asking about the anchors (the server).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{AnchorId, ShardId};
use anchorhold_storage::map_store::{MapHash, MapRef};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the files of a removed replica stay, at most.
const KEEP_TIME: Duration = Duration::from_secs(60 * 60);
/// Long enough for the scheduler to give up on a node, and to begin its replicas here.
const ORPHAN_KEEP_TIME: Duration = Duration::from_secs(10 * 60);

/// See the module.
pub struct KeptMaps {
    inner: Mutex<Inner>,
    /// The bytes that the last collection found to stay for no other reason.
    bytes: AtomicU64,
}

#[derive(Default)]
struct Inner {
    files: BTreeMap<MapHash, KeptFile>,
    /// When each shard's files expire.
    shards: BTreeMap<ShardId, Instant>,
    /// With their lengths, once those are known.
    orphans: BTreeMap<MapHash, Option<u64>>,
    /// `None` unless the directory was found incomplete.
    orphans_expire: Option<Instant>,
    has_released: bool,
}

impl Inner {
    fn postpone_orphans(&mut self, now: Instant) {
        self.orphans_expire = self.orphans_expire.map(|_| now + ORPHAN_KEEP_TIME);
    }
}

struct KeptFile {
    shard: ShardId,
    anchors: Vec<AnchorId>,
    bytes: u32,
    /// When a read began that found an anchor with this map.
    confirmed: Option<Instant>,
}

impl KeptMaps {
    /// All `files` of a start may be orphans.
    pub(crate) fn new(files: Vec<MapHash>) -> Self {
        let orphans = files.into_iter().map(|hash| (hash, None)).collect();
        Self { inner: Inner { orphans, ..Inner::default() }.into(), bytes: 0.into() }
    }

    /// Keeps the files of some rows. Call it before the rows are removed.
    pub(crate) fn keep(&self, shard: ShardId, rows: Vec<(AnchorId, MapRef)>, now: Instant) {
        let mut inner = self.inner.lock();
        if !rows.is_empty() {
            inner.shards.insert(shard, now + KEEP_TIME);
        }
        for (anchor, MapRef { hash, bytes, .. }) in rows {
            let new = KeptFile { shard, anchors: Vec::new(), bytes, confirmed: None };
            let file = inner.files.entry(hash).or_insert(new);
            file.shard = shard;
            file.anchors.push(anchor);
        }
    }

    /// Notes that the directory is incomplete now.
    pub(crate) fn keep_orphans(&self, now: Instant) {
        self.inner.lock().orphans_expire = Some(now + ORPHAN_KEEP_TIME);
    }

    /// Restarts the time of the orphans, if they are kept at all.
    pub(crate) fn postpone_orphans(&self, now: Instant) {
        self.inner.lock().postpone_orphans(now);
    }

    pub(crate) fn has_orphans(&self) -> bool {
        !self.inner.lock().orphans.is_empty()
    }

    /// Forgets the orphans that turn out to be named.
    pub(crate) fn forget_orphans(&self, is_named: impl Fn(&MapHash) -> bool) {
        self.inner.lock().orphans.retain(|hash, _| !is_named(hash));
    }

    /// A row names a file again, so a later delete frees it.
    pub(crate) fn reuse(&self, file: MapRef, now: Instant) {
        let mut inner = self.inner.lock();
        let is_orphan = inner.orphans.remove(&file.hash).is_some();
        if is_orphan {
            inner.postpone_orphans(now);
        }
        if inner.files.remove(&file.hash).is_some() || is_orphan {
            self.set_bytes(self.bytes().saturating_sub(file.bytes.into()));
        }
    }

    /// Releases what has expired, and the files of the shards that are not `wanted`.
    pub(crate) fn expire(&self, now: Instant, is_wanted: impl Fn(ShardId) -> bool) {
        let Inner { files, shards, orphans, orphans_expire, has_released } =
            &mut *self.inner.lock();
        let before = (shards.len(), files.len() + orphans.len());
        shards.retain(|shard, expires| now < *expires && is_wanted(*shard));
        if shards.len() < before.0 {
            files.retain(|_, file| shards.contains_key(&file.shard));
        }
        if orphans_expire.is_none_or(|expires| expires <= now) {
            orphans.clear();
        }
        *has_released |= files.len() + orphans.len() < before.1;
    }

    /// Releases all files, for lack of space. Returns whether there were any.
    pub fn release_all(&self) -> bool {
        let mut inner = self.inner.lock();
        let has_files = !inner.files.is_empty() || !inner.orphans.is_empty();
        *inner = Inner { has_released: inner.has_released || has_files, ..Inner::default() };
        has_files
    }

    /// Whether files were released since the last call.
    pub(crate) fn take_released(&self) -> bool {
        std::mem::take(&mut self.inner.lock().has_released)
    }

    pub(crate) fn contains(&self, hash: MapHash) -> bool {
        let inner = self.inner.lock();
        inner.files.contains_key(&hash) || inner.orphans.contains_key(&hash)
    }

    /// The length of a kept file. That of an orphan is measured once.
    pub(crate) fn length(&self, hash: MapHash, measure: impl FnOnce() -> u64) -> u64 {
        let mut inner = self.inner.lock();
        match inner.files.get(&hash) {
            Some(file) => file.bytes.into(),
            None => inner.orphans.get_mut(&hash).map_or(0, |it| *it.get_or_insert_with(measure)),
        }
    }

    /// The disk space that can be had at any time.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// The anchors that had the files of removed replicas, in key order.
    pub fn anchors(&self) -> Vec<(AnchorId, MapHash)> {
        let mut anchors = Vec::new();
        for (hash, file) in &self.inner.lock().files {
            anchors.extend(file.anchors.iter().map(|anchor| (*anchor, *hash)));
        }
        anchors.sort_unstable();
        anchors
    }

    /// Notes whether an anchor still has a map, by a read that began at `begun`. A file is released when
    /// none of its anchors has.
    pub fn note(&self, anchor: AnchorId, hash: MapHash, has_map: bool, begun: Instant) {
        let mut inner = self.inner.lock();
        let Some(file) = inner.files.get_mut(&hash) else { return };
        if has_map {
            file.confirmed = Some(begun);
            return;
        }
        file.anchors.retain(|other| *other != anchor);
        if file.anchors.is_empty() {
            inner.files.remove(&hash);
            inner.has_released = true;
        }
    }

    /// Whether a file is known to have been some anchor's map at `time` or later.
    pub(crate) fn is_confirmed_since(&self, hash: MapHash, time: Instant) -> bool {
        self.inner.lock().files.get(&hash).is_some_and(|file| Some(time) <= file.confirmed)
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{GeoPoint, Orientation};
    use anchorhold_model::{AccountNumber, Pose, RequestId};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn row(anchor: u128, map: u8) -> (AnchorId, MapRef) {
        let point = GeoPoint::new(1.0, 2.0, 0.0).unwrap();
        let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
        let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(anchor), 0, 0);
        (id, MapRef::new(MapHash([map; 32]), &[map]))
    }

    fn held(kept: &KeptMaps) -> Vec<u8> {
        (1..=3).filter(|map| kept.contains(MapHash([*map; 32]))).collect()
    }

    #[test]
    fn the_files_of_a_removed_replica_stay_for_an_hour_unless_its_shard_is_gone() {
        let (kept, start) = (KeptMaps::new(Vec::new()), Instant::now());
        kept.keep(ShardId(1), vec![row(1, 1)], start);
        kept.keep(ShardId(2), vec![row(2, 2)], start);
        kept.expire(start + KEEP_TIME - SECOND, |_| true);
        assert_eq!((held(&kept), kept.take_released()), (vec![1, 2], false));
        kept.expire(start + KEEP_TIME - SECOND, |shard| shard == ShardId(1));
        assert_eq!((held(&kept), kept.take_released()), (vec![1], true));
        kept.expire(start + KEEP_TIME, |_| true);
        assert_eq!((held(&kept), kept.take_released()), (vec![], true));
    }

    #[test]
    fn a_shared_file_stays_until_its_last_anchor_has_lost_the_map() {
        let (kept, start) = (KeptMaps::new(Vec::new()), Instant::now());
        let ((one, file), (other, _)) = (row(1, 1), row(2, 1));
        kept.keep(ShardId(1), vec![(one, file), (other, file)], start);
        kept.note(one, file.hash, false, start);
        assert!(!kept.is_confirmed_since(file.hash, start));
        kept.note(other, file.hash, true, start);
        assert!(kept.is_confirmed_since(file.hash, start));
        assert!(!kept.is_confirmed_since(file.hash, start + SECOND));
        assert_eq!(kept.anchors(), [(other, file.hash)]);
        kept.note(other, file.hash, false, start);
        assert!(held(&kept).is_empty());
    }

    #[test]
    fn orphans_stay_only_after_an_incomplete_start_and_while_some_are_reused() {
        let (files, start) = ([1, 2, 3].map(|map| MapHash([map; 32])).to_vec(), Instant::now());
        let whole = KeptMaps::new(files.clone());
        whole.expire(start, |_| true);
        assert!(held(&whole).is_empty());

        let kept = KeptMaps::new(files);
        kept.keep_orphans(start);
        let reused = start + ORPHAN_KEEP_TIME - SECOND;
        kept.reuse(row(1, 1).1, reused);
        kept.expire(reused + ORPHAN_KEEP_TIME - SECOND, |_| true);
        assert_eq!(held(&kept), [2, 3]);
        kept.expire(reused + ORPHAN_KEEP_TIME, |_| true);
        assert!(held(&kept).is_empty());
    }
}
