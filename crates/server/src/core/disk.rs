//! The data directory's disk: how full it is, and the ballast on it.
//!
//! [`Disk::watch`] looks at the free space now and then and tells the replicas; what they do about
//! it is `consensus::fitness`. What the data directory takes is counted beside that: each long feature
//! map is a file of its own, and to look at a million of them takes seconds. A start on a full disk
//! gives the ballast up by itself and waits for the little room that opening the stores takes, so that
//! a node never needs more than space to come back.
//!
//! Invariant: the ballast is in place whenever the disk was Normal with it at the last look.
//!
//! Not here: when a disk is how full (`storage::disk_space`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_consensus::{Host, NodeLiveness, Offload};
use anchorhold_storage::fs::FileSystem;
use anchorhold_storage::{Ballast, DiskState, SpaceRules};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::DiskConfig;
use crate::seams::OpenStores;

/// Free bytes without which a start waits: the stores could not even be opened.
const START_BYTES_MIN: u64 = 2 << 20;
/// Looks at a full disk between two messages while a start waits.
const WAIT_LOOKS: u32 = 10;
/// Rest between two counts of the data directory, in times of what the last one took.
const COUNT_RESTS: u32 = 20;

/// The disk of one data directory.
pub struct Disk {
    stores: Arc<dyn OpenStores>,
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    config: DiskConfig,
    ballast: Ballast,
    /// Free bytes at the last look.
    free_bytes: AtomicU64,
    ballast_bytes: AtomicU64,
    lacks_inodes: AtomicBool,
    /// `None` before the first count. Never held during one.
    counted: Mutex<Option<Counted>>,
    /// One at a time moves the ballast. Holds how full the disk was at the last look.
    state: Mutex<DiskState>,
    /// Held during a [`Self::probe`].
    pub(crate) probe_turn: Arc<tokio::sync::Mutex<()>>,
    /// When the last one began.
    pub(crate) probe_begun: Mutex<Option<Instant>>,
}

/// What a count of the data directory's files has found.
#[derive(Clone, Copy)]
struct Counted {
    used_bytes: u64,
    /// Bytes that the file system had free when it began, or when it ended if they were more.
    space_bytes: u64,
}

impl Disk {
    /// The disk that a data directory lies on.
    pub fn new(stores: Arc<dyn OpenStores>, dir: &Path, config: DiskConfig) -> Self {
        let fs = stores.file_system();
        let ballast = Ballast::new(Arc::clone(&fs), dir, config.ballast_bytes);
        Self {
            stores,
            fs,
            dir: dir.to_owned(),
            config,
            ballast,
            free_bytes: AtomicU64::default(),
            ballast_bytes: AtomicU64::default(),
            counted: Mutex::default(),
            state: Mutex::default(),
            probe_turn: Arc::default(),
            probe_begun: Mutex::default(),
            lacks_inodes: AtomicBool::default(),
        }
    }

    fn rules(&self) -> SpaceRules {
        SpaceRules {
            almost_full_bytes: self.config.almost_full_bytes,
            full_bytes: self.config.full_bytes,
        }
    }

    /// Bytes free in the file system.
    fn space(&self) -> u64 {
        // A disk that does not even say how full it is, is as good as full.
        self.fs.space(&self.dir).unwrap_or(0)
    }

    /// Bytes that this node may still write. Near `bytes_max` it counts the data directory's files, which
    /// may take seconds.
    pub fn free(&self) -> u64 {
        let space = self.space();
        let Some(most) = self.config.bytes_max else { return space };
        let at_least = (*self.counted.lock()).map(|counted| {
            // As if all that was written to the disk since then were this node's.
            let grown = counted.space_bytes.saturating_sub(space);
            most.saturating_sub(counted.used_bytes.saturating_add(grown))
        });
        // Near the bound the truth is needed: others may have written that.
        let is_plenty = |free: &u64| self.config.almost_full_bytes.saturating_mul(2) <= *free;
        let free = at_least.filter(is_plenty);
        space.min(free.unwrap_or_else(|| most.saturating_sub(self.count())))
    }

    /// As [`Self::free`], and never by an earlier count.
    pub(crate) fn free_exactly(&self) -> u64 {
        let below_bound = self.config.bytes_max.map(|most| most.saturating_sub(self.count()));
        self.space().min(below_bound.unwrap_or(u64::MAX))
    }

    /// Writes and syncs a small file. Only the time counts: a disk that refuses it has answered.
    pub(crate) fn probe(&self) {
        let path = self.dir.join("probe");
        if let Ok(file) = self.fs.create(&path, 1) {
            drop(file.write_at(&[1], 0).and_then(|()| file.sync_data()));
        }
        drop(self.fs.remove(&path));
    }

    /// Counts the bytes of all files in the data directory.
    fn count(&self) -> u64 {
        let before = self.space();
        let used_bytes = self.stores.used_bytes(&self.dir);
        // The more of the two: what is written meanwhile is counted twice rather than not at all, and room
        // that a deletion makes meanwhile is not given away twice.
        let space_bytes = before.max(self.space());
        *self.counted.lock() = Some(Counted { used_bytes, space_bytes });
        used_bytes
    }

    /// Makes sure that there is room to open the stores: gives the ballast up if there is not, and
    /// waits as long as that is not enough.
    pub async fn prepare(&self) {
        let mut looks = 0;
        loop {
            let mut free = self.free();
            if free < self.config.full_bytes.max(START_BYTES_MIN) {
                let released = self.ballast.release().unwrap_or(0);
                if 0 < released {
                    tracing::warn!(free, released, "the disk is full: deleted the ballast file");
                    free = self.free();
                }
            }
            if START_BYTES_MIN <= free {
                return;
            }
            if looks % WAIT_LOOKS == 0 {
                tracing::error!(
                    free,
                    needed = START_BYTES_MIN,
                    dir = %self.dir.display(),
                    "the disk is full: the start resumes when space or inodes are freed"
                );
            }
            looks += 1;
            tokio::time::sleep(Duration::from_millis(self.config.check_interval_ms)).await;
        }
    }

    /// Looks at the disk once, and puts the ballast in place if there is plenty of room.
    pub fn look(&self) -> DiskState {
        let mut state = self.state.lock();
        let before = *state;
        let mut free = self.free();
        *state = self.rules().next(before, free);
        if *state == DiskState::Normal {
            let spare = self.reserve_bytes();
            let has_room = free.saturating_sub(spare) >= self.config.ballast_bytes;
            if has_room && self.ballast.held_bytes() < self.config.ballast_bytes {
                match self.ballast.place(spare) {
                    Ok(_) => free = self.free(),
                    Err(error) => tracing::warn!(%error, "cannot create the ballast file"),
                }
            }
        }
        let is_enough = |bytes: u64| self.reserve_bytes() <= bytes;
        let lacks_inodes = *state != DiskState::Normal
            && self.fs.space_ignoring_inodes(&self.dir).is_ok_and(is_enough)
            && !is_enough(self.space());
        self.lacks_inodes.store(lacks_inodes, Ordering::Relaxed);
        self.free_bytes.store(free, Ordering::Relaxed);
        self.ballast_bytes.store(self.ballast.held_bytes(), Ordering::Relaxed);
        if *state != before {
            self.log_change(*state, free);
        }
        *state
    }

    fn log_change(&self, state: DiskState, free: u64) {
        let DiskConfig { almost_full_bytes, full_bytes, bytes_max, .. } = self.config;
        let free_mib = free >> 20;
        match state {
            DiskState::Normal => tracing::info!(free_mib, "the disk has enough free space again"),
            DiskState::AlmostFull => tracing::warn!(
                free_mib,
                bytes_max,
                "the disk is almost full (disk.almost_full_bytes is {} MiB): this node transfers \
                 its leaders away; add space or inodes, or delete anchors",
                almost_full_bytes >> 20
            ),
            DiskState::Full => tracing::warn!(
                free_mib,
                bytes_max,
                "the disk is full (disk.full_bytes is {} MiB): this node stores no new data; add \
                 space or inodes, or run `anchorhold node release-ballast` and delete anchors",
                full_bytes >> 20
            ),
        }
    }

    /// Looks at the disk once and tells the host.
    pub fn tell(&self, host: &Host) {
        let disk = self.look();
        host.set_disk_state(disk, self.free_bytes().saturating_sub(self.config.full_bytes));
    }

    /// Looks at the disk for ever and tells the host.
    pub async fn watch(self: Arc<Self>, host: Host, offload: Arc<dyn Offload>) {
        // Side by side: the disk may run full while a million files are counted.
        tokio::join!(self.look_forever(&host, &*offload), self.count_forever(&host, &*offload));
    }

    async fn look_forever(self: &Arc<Self>, host: &Host, offload: &dyn Offload) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.config.check_interval_ms)).await;
            let (disk, host) = (Arc::clone(self), host.clone());
            offload.spawn(Box::new(move || disk.tell(&host))).await;
        }
    }

    async fn count_forever(self: &Arc<Self>, host: &Host, offload: &dyn Offload) {
        let interval = Duration::from_millis(self.config.check_interval_ms);
        loop {
            let (disk, begun) = (Arc::clone(self), Instant::now());
            let count = move || {
                disk.count();
            };
            offload.spawn(Box::new(count)).await;
            let interval = interval + NodeLiveness(host).starvation_delay();
            tokio::time::sleep(interval.max(COUNT_RESTS * begun.elapsed())).await;
        }
    }

    /// Gives the ballast's space back until the disk has room for it again.
    ///
    /// # Errors
    /// Whatever the disk says.
    pub fn release_ballast(&self) -> std::io::Result<u64> {
        let _state = self.state.lock();
        let released = self.ballast.release()?;
        self.ballast_bytes.store(0, Ordering::Relaxed);
        tracing::warn!(released, "deleted the ballast file on request");
        Ok(released)
    }

    /// The free space at which an almost full disk counts as normal again.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.config.almost_full_bytes.saturating_mul(5) / 4
    }

    /// Whether the file system was short of inodes at the last look, and not of bytes.
    pub(crate) fn lacks_inodes(&self) -> bool {
        self.lacks_inodes.load(Ordering::Relaxed)
    }

    /// Bytes that were free at the last look.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the ballast at the last look.
    pub fn ballast_bytes(&self) -> u64 {
        self.ballast_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that the data directory took at the last count, the ballast aside; 0 before the first.
    pub fn used_bytes(&self) -> u64 {
        let counted = *self.counted.lock();
        counted.map_or(0, |counted| counted.used_bytes).saturating_sub(self.ballast_bytes())
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_storage::fs::MemoryFs;

    use super::*;
    use crate::error::NodeError;
    use crate::seams::Stores;

    /// A data directory on a disk that others write to as well.
    #[derive(Default)]
    struct Directory {
        fs: MemoryFs,
        used_bytes: AtomicU64,
        counts: AtomicU64,
    }

    impl OpenStores for Directory {
        fn open(&self, _: &Path, _: &DiskConfig, _: u64, _: bool) -> Result<Stores, NodeError> {
            unreachable!("nothing is stored")
        }

        fn file_system(&self) -> Arc<dyn FileSystem> {
            Arc::new(self.fs.clone())
        }

        fn used_bytes(&self, _: &Path) -> u64 {
            self.counts.fetch_add(1, Ordering::Relaxed);
            self.used_bytes.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn files_are_counted_again_only_where_the_bound_may_be_near() {
        let directory = Arc::new(Directory::default());
        let config = DiskConfig {
            bytes_max: Some(1_000),
            almost_full_bytes: 100,
            full_bytes: 50,
            ballast_bytes: 0,
            ..DiskConfig::default()
        };
        let disk = Disk::new(directory.clone(), Path::new("/data"), config);
        // Bytes free on the disk, bytes of the directory; bytes that may be written, counts until then.
        let course = [
            (10_000, 300, 700, 1),
            (9_800, 300, 500, 1),
            // Others have written that: were it the node's, its directory would be almost full.
            (9_400, 300, 700, 2),
            (9_200, 500, 500, 2),
            (8_800, 900, 100, 3),
            (8_800, 900, 100, 4),
            (60, 900, 60, 5),
        ];
        for (space, used, free, counts) in course {
            directory.fs.set_space(Some(space));
            directory.used_bytes.store(used, Ordering::Relaxed);
            assert_eq!(disk.free(), free, "{space} bytes free on the disk");
            assert_eq!(directory.counts.load(Ordering::Relaxed), counts);
        }
        assert_eq!(disk.used_bytes(), 900);
    }
}
