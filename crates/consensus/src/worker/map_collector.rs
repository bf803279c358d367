//! Garbage collection of the map store, by mark and sweep.
//!
//! A collection scans the state and the snapshot files for references, and removes the files that
//! `map_store::fate` lets go. It keeps no counts, so a crash or a lost state leaves nothing to repair.
//! It also finds missing files, moves inline maps to the store, and replaces snapshots that keep much
//! garbage alive. On a full disk it needs no write, and counts what the removal of each replica would free.

mod exclusive;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_storage::map_store::{Fate, FileUse, MapHash, MapRef};
use anchorhold_storage::snapshot::{SnapshotDigest, SnapshotFile};
use anchorhold_storage::{DiskState, GroupId, StateError, StateStore};
use tokio::time::Instant;

use crate::format::keys::CATALOG_GROUP;
use crate::format::map_row::{self, INLINE_BYTES_MAX, MapRows};
#[cfg(debug_assertions)]
use crate::hooks::Mutant;
use crate::host::full_disk::FullDisk;
use crate::host::{Host, initial_snapshot};
use crate::replica::Replica;
use crate::seams::BoxFuture;
use crate::state_machine::maps::{ExclusiveMaps, named_by};
use crate::worker::log_compaction::{RESERVE_BYTES_MAX, is_catching_up};
use crate::worker::map_retention::MapRetention;

/// While the disk has room, a scan of the state is followed by a pause that is so many times as long.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Inline maps that are converted between two collections.
const CONVERSIONS_MAX: usize = 512;
/// Maps that are on the disk twice until the next checkpoint.
const CONVERSIONS_PER_CHECKPOINT: usize = 8;
/// How long the maps of an interrupted transfer wait for the next one. A purge waits twice as long.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The maps that a node had deleted at some moment, and whose files are still there.
pub struct MapPurge {
    files: BTreeSet<MapHash>,
    begun: Instant,
}

impl MapPurge {
    /// Finds the files that no row names now. Gives an error if the disk cannot be used.
    pub fn begin(host: &Host) -> BoxFuture<'_, Result<Self, StateError>> {
        Box::pin(async move {
            let begun = Instant::now();
            Ok(Self { files: collect(host, &BTreeSet::new()).await?.retained, begun })
        })
    }

    /// Removes those files. Waits for as long as a backup or a transfer reads one of them. A kept file
    /// stays if its shard confirms that the map was not deleted.
    pub fn finish(mut self, host: &Host) -> BoxFuture<'_, Result<(), StateError>> {
        Box::pin(async move {
            let kept = &host.parts().maps.kept;
            while !self.files.is_empty() {
                let done = collect(host, &self.files).await?;
                self.files.retain(|hash| {
                    done.retained.contains(hash) && !kept.is_confirmed_since(*hash, self.begun)
                });
                if !self.files.is_empty() {
                    tokio::time::sleep(done.pause.max(interval(host))).await;
                }
            }
            Ok(())
        })
    }
}

fn interval(host: &Host) -> Duration {
    Duration::from_millis(host.config().checkpoint_interval_ms)
}

/// Collects whenever a reference may have gone.
pub(crate) async fn run(host: Host) {
    let (maps, seams) = (&host.parts().maps, &host.parts().seams);
    let snapshot_paths = || seams.offload.blocking(|| seams.snapshots.paths().ok());
    let (mut last, mut paths, mut is_failing) = (Collected::default(), None, false);
    loop {
        tokio::time::sleep(interval(&host)).await;
        maps.incoming.lock().retain(|group, incoming| {
            incoming.time.elapsed() < RESUME_TIMEOUT && host.replica_of_group(*group).is_some()
        });
        MapRetention(&host).expire();
        // Space may be needed, and the status must show missing files.
        let is_urgent =
            maps.kept.take_released() | maps.has_lost_files.swap(false, Ordering::SeqCst);
        last.pause = last.pause.saturating_sub(interval(&host));
        let is_full = FullDisk(&host).applies();
        if !is_full {
            (*maps.exclusive.lock(), last.was_full) = (None, false);
        }
        let may_wait = last.inline.is_empty() && host.fitness_report().disk == DiskState::Normal;
        if !is_urgent && may_wait && !last.pause.is_zero() {
            continue;
        }
        let is_due = maps.has_changed.swap(false, Ordering::SeqCst)
            || is_full && (last.pause.is_zero() || !last.was_full)
            || is_urgent
            || maps.was_held.load(Ordering::SeqCst) && !MapRetention(&host).has_unopened_replica()
            || is_failing
            || maps.store.has_unpinned()
            || !last.retained.is_empty() && paths != snapshot_paths();
        if !is_due {
            continue;
        }
        paths = snapshot_paths();
        let result = match collect(&host, &BTreeSet::new()).await {
            Ok(done) => {
                last = done;
                convert(&host, &last.inline).await
            }
            Err(error) => Err(error),
        };
        if !std::mem::replace(&mut is_failing, result.is_err())
            && let Err(error) = result
        {
            tracing::warn!(?error, "the garbage collection of feature maps failed; will retry");
        }
    }
}

/// The result of a collection.
#[derive(Default)]
struct Collected {
    /// Files that stay although no row of the state names them.
    retained: BTreeSet<MapHash>,
    /// Anchors with a large inline map.
    inline: Vec<AnchorId>,
    pause: Duration,
    /// Whether the disk was full when it began.
    was_full: bool,
}

/// Runs one collection. A snapshot that names one of the `purged` files is replaced whatever it costs.
async fn collect(host: &Host, purged: &BTreeSet<MapHash>) -> Result<Collected, StateError> {
    let (maps, seams) = (&host.parts().maps, &host.parts().seams);
    let mut named = maps.collection.lock().await;
    let (files, begun) = (maps.store.begin_collection(), seams.clock.monotonic());
    let has_unopened_replica = MapRetention(host).has_unopened_replica();
    maps.was_held.store(has_unopened_replica, Ordering::SeqCst);
    let (was_full, removals) = (FullDisk(host).applies(), maps.dropped.removals());
    let StateMaps { rows, live, inline } = seams.offload.blocking(|| StateMaps::scan(host))?;
    let pause = (seams.clock.monotonic().saturating_sub(begun) * PAUSE_FACTOR).min(PAUSE_MAX);
    replace_inline_snapshots(host).await;
    if !was_full && files.iter().all(|hash| live.contains_key(hash)) {
        named.clear();
        maps.kept.set_bytes(0);
        return Ok(Collected { retained: BTreeSet::new(), inline, pause, was_full });
    }
    let (snapshots, is_complete) = read_snapshots(host, &mut named).await;
    let garbage = |file: &SnapshotFile| {
        let references = named.get(&file.digest).into_iter().flatten();
        references.filter(|it| !live.contains_key(&it.hash)).copied().collect::<Vec<MapRef>>()
    };
    let (retained, mut is_freeing) = seams.offload.blocking(|| {
        let in_snapshots: BTreeSet<_> =
            snapshots.iter().flat_map(garbage).map(|it| it.hash).collect();
        let found = |hash: &MapHash| FileUse {
            in_state: live.contains_key(hash),
            in_snapshot: !is_complete || in_snapshots.contains(hash),
            has_unopened_replica,
            // After the scan: a file is kept before its row goes.
            is_kept: maps.kept.contains(*hash),
            is_checkpointed: false,
        };
        sweep(host, files.iter().map(|hash| (*hash, found(hash))).collect())
    })?;
    for file in &snapshots {
        let Some(replica) = host.replica_of_group(file.header.group) else { continue };
        let garbage = garbage(file);
        let freed = file.bytes + garbage.iter().map(|it| u64::from(it.bytes)).sum::<u64>();
        let is_purged = garbage.iter().any(|it| purged.contains(&it.hash));
        if is_purged || !garbage.is_empty() && 2 * replica.row_bytes() < freed {
            is_freeing |= replace_snapshot(host, &replica, is_purged).await;
        }
    }
    if was_full {
        is_freeing |= finish_splits(host).await;
        maps.has_changed.fetch_or(is_freeing, Ordering::SeqCst);
        let is_settled = !is_freeing && is_complete && !has_unopened_replica;
        let bytes = is_settled.then(|| exclusive::count(host, &rows, &snapshots, &named));
        *maps.exclusive.lock() = bytes.map(|bytes| ExclusiveMaps { removals, bytes });
    }
    Ok(Collected { retained, inline, pause, was_full })
}

/// Builds the snapshots that splits wait for, also where a full disk gets no room back for them. Until then a
/// parent's snapshot keeps its children's maps, and it cannot be removed. Returns whether one was built.
async fn finish_splits(host: &Host) -> bool {
    let mut has_built = false;
    for replica in host.replicas() {
        let (shard, version) = (replica.shard_id(), replica.state().descriptor.epoch.version);
        let filed =
            latest_snapshot(host, &replica).and_then(|it| initial_snapshot::version_of(&it));
        let is_due = host.births().of(shard).is_some() || filed.is_some_and(|it| it < version);
        if is_due && !host.births().is_parent(shard) {
            has_built |= replace_snapshot(host, &replica, true).await;
        }
    }
    has_built
}

fn latest_snapshot(host: &Host, replica: &Replica) -> Option<SnapshotFile> {
    let seams = &host.parts().seams;
    seams.offload.blocking(|| seams.snapshots.latest(replica.group())).ok()?
}

/// Replaces the snapshots from before a conversion. Their size tells, so none is read.
async fn replace_inline_snapshots(host: &Host) {
    for replica in host.replicas() {
        if replica.shared().map_file_bytes.load(Ordering::Relaxed) != 0
            && let Some(file) = latest_snapshot(host, &replica)
            && 2 * replica.row_bytes() + (INLINE_BYTES_MAX as u64) < file.bytes
        {
            replace_snapshot(host, &replica, false).await;
        }
    }
}

/// Builds a snapshot if the replica may, and returns whether it has a new one. The next collection sees the
/// result, and tries again.
async fn replace_snapshot(host: &Host, replica: &Replica, is_urgent: bool) -> bool {
    let digest = || latest_snapshot(host, replica).map(|file| file.digest);
    let before = digest();
    let may_build = if host.fitness_report().disk == DiskState::Normal {
        is_urgent || !is_catching_up(host, replica, u64::MAX)
    } else {
        replica.row_bytes() < host.fitness().spare_bytes().saturating_add(RESERVE_BYTES_MAX)
    };
    if may_build && replica.loads().is_multiple_of(2) {
        // It fails if the replica has stopped.
        drop(initial_snapshot::build(replica).await);
    }
    host.parts().maps.has_changed.store(true, Ordering::SeqCst);
    digest() != before
}

/// Removes the files that may go. Returns the retained ones, and whether any file was removed or is only
/// kept. Blocks.
fn sweep(
    host: &Host,
    files: Vec<(MapHash, FileUse)>,
) -> Result<(BTreeSet<MapHash>, bool), StateError> {
    let maps = &host.parts().maps;
    match maps.checkpoint() {
        Err(StateError::NoSpace) => maps.has_changed.store(true, Ordering::SeqCst),
        result => result?,
    }
    let uncheckpointed = maps.dropped.uncheckpointed();
    let uncheckpointed = BTreeSet::from_iter(uncheckpointed.iter().map(|(_, file)| file.hash));
    let (mut retained, mut kept_bytes, mut has_removed) = (BTreeSet::new(), 0, false);
    for (hash, found) in files {
        let in_snapshot = found.in_snapshot;
        #[cfg(debug_assertions)]
        let in_snapshot = in_snapshot && !maps.hooks.has(Mutant::MapRemovedEarly);
        let is_checkpointed = !uncheckpointed.contains(&hash);
        let found = FileUse { in_snapshot, is_checkpointed, ..found };
        match maps.store.collect(hash, found).map_err(StateError::Io)? {
            Fate::Live => {}
            Fate::Retained => retained.extend([hash]),
            Fate::Kept => {
                retained.extend([hash]);
                kept_bytes += maps.kept.length(hash, || maps.store.length(hash).unwrap_or(0));
            }
            Fate::Removed => has_removed = true,
        }
    }
    maps.kept.set_bytes(kept_bytes);
    if has_removed {
        maps.store.sync().map_err(StateError::Io)?;
    }
    Ok((retained, has_removed || 0 < kept_bytes))
}

/// The large maps of the state.
struct StateMaps {
    /// In key order, without those of removed replicas.
    rows: Vec<(AnchorId, MapRef)>,
    /// Each file that a row names, with one of its anchors.
    live: BTreeMap<MapHash, AnchorId>,
    inline: Vec<AnchorId>,
}

impl StateMaps {
    /// Also updates the damaged files, and each replica's bytes in the store. Blocks.
    fn scan(host: &Host) -> Result<Self, StateError> {
        let maps = &host.parts().maps;
        // If these keys get a new owner meanwhile, its commits pin its files.
        let removed = maps.dropped.removed_ranges();
        let is_in_use = |id: &AnchorId| !removed.iter().any(|range| range.contains_id(*id));
        let MapRows { references: mut rows, mut inline } = map_row::scan(&**maps, KeyRange::FULL)?;
        rows.retain(|(id, _)| is_in_use(id));
        inline.retain(is_in_use);
        for replica in host.replicas() {
            let range = replica.state().descriptor.range;
            let own = rows[rows.partition_point(|(id, _)| id.key() < range.start)..].iter();
            let own = own.take_while(|(id, _)| range.contains_id(*id));
            let bytes = own.map(|(_, file)| u64::from(file.bytes)).sum();
            replica.shared().map_file_bytes.store(bytes, Ordering::Relaxed);
        }
        let live: BTreeMap<_, _> = rows.iter().map(|(id, file)| (file.hash, *id)).collect();
        maps.kept.forget_orphans(|hash| live.contains_key(hash));
        maps.damaged.lock().retain(|hash, map| live.get(hash).map(|id| map.anchor = *id).is_some());
        for (anchor, file) in rows.iter().filter(|(_, file)| !maps.store.contains(file.hash)) {
            maps.note_damage(*anchor, *file);
        }
        Ok(Self { rows, live, inline })
    }
}

/// Lists the shards' snapshot files, and reads those that are not in `named`. Also returns whether all
/// could be read.
async fn read_snapshots(
    host: &Host,
    named: &mut BTreeMap<SnapshotDigest, Vec<MapRef>>,
) -> (Vec<SnapshotFile>, bool) {
    let seams = &host.parts().seams;
    let (mut known, mut all, mut is_complete) = (std::mem::take(named), Vec::new(), true);
    let mut read = |group: GroupId| {
        let files = seams.snapshots.list(group)?;
        // A file whose header is damaged is not listed.
        let has_lost_file = files.is_empty() && seams.snapshots.groups().contains(&group);
        for file in files {
            let read = || named_by(&seams.snapshots, &file.path);
            named.insert(file.digest, known.remove(&file.digest).map_or_else(read, Ok)?);
            all.push(file);
        }
        Ok::<_, anchorhold_storage::snapshot::SnapshotError>(!has_lost_file)
    };
    for group in seams.snapshots.groups() {
        if group == CATALOG_GROUP {
            continue;
        }
        let begun = seams.clock.monotonic();
        let result = seams.offload.blocking(|| read(group));
        if !matches!(result, Ok(true)) {
            is_complete = false;
            host.parts().maps.has_changed.store(true, Ordering::SeqCst);
            if result.err().is_none_or(|error| error.is_damage())
                && let Some(replica) = host.replica_of_group(group)
            {
                replace_snapshot(host, &replica, true).await;
            }
        }
        // Until the conversion ends, these files hold all maps.
        tokio::time::sleep(seams.clock.monotonic().saturating_sub(begun)).await;
    }
    (all, is_complete)
}

/// Moves some inline maps to the store, and rests for as long as it works.
async fn convert(host: &Host, inline: &[AnchorId]) -> Result<(), StateError> {
    let (maps, seams) = (&host.parts().maps, &host.parts().seams);
    let (now, later) = inline.split_at(inline.len().min(CONVERSIONS_MAX));
    for anchors in now.chunks(CONVERSIONS_PER_CHECKPOINT) {
        let begun = seams.clock.monotonic();
        seams.offload.blocking(|| {
            anchors.iter().try_for_each(|anchor| maps.convert(*anchor))?;
            maps.checkpoint()
        })?;
        tokio::time::sleep(seams.clock.monotonic().saturating_sub(begun)).await;
    }
    if !now.is_empty() {
        tracing::info!(
            moved = now.len(),
            left = later.len(),
            "moved feature maps to the map store"
        );
    }
    Ok(())
}
