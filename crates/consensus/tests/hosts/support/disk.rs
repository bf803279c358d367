//! The stores of a test node, and the faults that they can be told to have.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_consensus::{FailoverStore, FormatStore, StoredFailovers, StoredFormat};
use anchorhold_model::ShardId;
use anchorhold_model::catalog::Failover;
use anchorhold_storage::fs::MemoryFs;
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{
    Batch, Completion, LogConfig, LogLayer, LogStore, LogWrite, MemoryLog, MemoryState,
    SegmentedLog, SledConfig, SledState, StateError, StateLayer, StateStore,
};

use super::IS_OFFLOADED;
use crate::wires::Wires;

/// A log whose disk can be told to answer nothing for a while.
pub(crate) struct StallingLog {
    pub(super) log: Arc<dyn LogStore>,
    pub(super) stall: Arc<Stall>,
}

/// The answers that are held back; `None` while none is.
#[derive(Default)]
pub(crate) struct Stall(parking_lot::Mutex<Option<Vec<Answer>>>);

type Answer = Box<dyn FnOnce() + Send>;

impl Stall {
    pub(crate) fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub(crate) fn end(&self) {
        let held = self.0.lock().take();
        held.into_iter().flatten().for_each(|answer| answer());
    }
}

impl LogLayer for StallingLog {
    fn inner(&self) -> &dyn LogStore {
        &*self.log
    }

    fn submit_through(&self, write: LogWrite, done: Completion) {
        let stall = self.stall.clone();
        let answer = move |result| {
            let mut held = stall.0.lock();
            match held.as_mut() {
                Some(held) => held.push(Box::new(move || done(result))),
                None => {
                    drop(held);
                    done(result);
                }
            }
        };
        self.log.submit(write, Box::new(answer));
    }
}

/// A state whose next commit of one shard can be held up; later ones pass, slowly from then on.
pub(crate) struct HoldingState {
    pub(super) state: Arc<dyn StateStore>,
    pub(super) hold: Arc<Hold>,
}

#[derive(Default)]
pub(crate) struct Hold {
    step: parking_lot::Mutex<HoldStep>,
    changed: parking_lot::Condvar,
    /// Checkpoints that the other tasks of an async thread had to wait for.
    pub(crate) blocking_checkpoints: AtomicU64,
}

#[derive(Default)]
enum HoldStep {
    #[default]
    Off,
    /// The header row of the shard is waited for.
    Armed(Vec<u8>),
    /// It has come.
    Holding(Vec<u8>),
    Slow(Vec<u8>),
}

/// Time that a commit takes after one was held up.
const SLOW_COMMIT: Duration = Duration::from_millis(3);

impl Hold {
    pub(crate) fn arm(&self, shard: ShardId) {
        let header = [&[1][..], &shard.0.to_be_bytes(), &[0]].concat();
        *self.step.lock() = HoldStep::Armed(header);
    }

    pub(crate) fn is_holding(&self) -> bool {
        matches!(*self.step.lock(), HoldStep::Holding(_))
    }

    pub(crate) fn release(&self) {
        let mut step = self.step.lock();
        if let HoldStep::Holding(header) = &*step {
            *step = HoldStep::Slow(header.clone());
        }
        self.changed.notify_all();
    }
}

impl StateLayer for HoldingState {
    fn inner(&self) -> &dyn StateStore {
        &*self.state
    }

    fn checkpoint_through(&self) -> Result<(), StateError> {
        self.hold.blocking_checkpoints.fetch_add(u64::from(!IS_OFFLOADED.get()), Ordering::Relaxed);
        self.state.checkpoint()
    }

    fn commit_through(&self, batch: Batch) -> Result<(), StateError> {
        let is_of = |header: &Vec<u8>| {
            batch.rows.iter().any(|(key, value)| key == header && value.is_some())
        };
        let mut step = self.hold.step.lock();
        match &*step {
            HoldStep::Armed(header) if is_of(header) => {
                *step = HoldStep::Holding(header.clone());
                let holds = |step: &mut HoldStep| matches!(step, HoldStep::Holding(_));
                // As a node waits for a slow disk: other tasks go on.
                tokio::task::block_in_place(|| self.hold.changed.wait_while(&mut step, holds));
                drop(step);
            }
            HoldStep::Slow(header) if is_of(header) => {
                drop(step);
                std::thread::sleep(SLOW_COMMIT);
            }
            HoldStep::Off | HoldStep::Armed(_) | HoldStep::Holding(_) | HoldStep::Slow(_) => {
                drop(step)
            }
        }
        self.state.commit(batch)
    }
}

pub(crate) const SNAPSHOT_DIR: &str = "/snapshots";

/// What survives a node's crash.
pub(crate) struct Disk {
    pub(crate) log: Arc<MemoryLog>,
    pub(crate) stall: Arc<Stall>,
    pub(crate) state: Arc<MemoryState>,
    pub(crate) hold: Arc<Hold>,
    /// How far the machine's wall clock is ahead of the others'.
    pub(crate) wall_ahead_ms: Arc<AtomicU64>,
    /// Snapshot files.
    pub(super) files: MemoryFs,
    pub(crate) failovers: Arc<FailoverFile>,
    pub(crate) format: Arc<FormatFile>,
    /// The node's mutants.
    #[cfg(debug_assertions)]
    pub(crate) hooks: anchorhold_consensus::hooks::Hooks,
    /// Stands in for `log`, `state` and `files` if it is there.
    pub(crate) durable: Option<DurableDisk>,
    /// Where its node is reached, and the wires between all nodes.
    pub(super) address: String,
    pub(super) wires: Wires,
}

/// The stores of a real node: log and snapshot files on a file system that loses power, the state in
/// sled.
pub(crate) struct DurableDisk {
    pub(crate) fs: MemoryFs,
    pub(crate) log: LogConfig,
    pub(crate) state: tempfile::TempDir,
    /// Stands in for sled if it is there.
    pub(crate) other_state: Option<Arc<dyn StateStore>>,
    /// The mistake of answering before the fsync.
    pub(crate) answers_early: bool,
}

/// Small, so that segments are turned over and removed under a test's load.
pub(crate) const SMALL_LOG: LogConfig = LogConfig {
    segment_bytes: 2 << 20,
    segment_bytes_max: 2 << 20,
    batch_bytes_max: 1 << 20,
    queued_bytes_max: 8 << 20,
    recent_bytes_max: 1 << 20,
    disk_bytes_target: 16 << 20,
    disk_bytes_max: 1 << 30,
    copy_bytes_max: 64 << 10,
    idle_marker: Duration::from_millis(20),
    makes_segments_aside: true,
};

impl DurableDisk {
    pub(crate) fn new() -> Self {
        let state = tempfile::tempdir().unwrap();
        Self { fs: MemoryFs::new(), log: SMALL_LOG, state, other_state: None, answers_early: false }
    }

    pub(super) fn open(&self) -> (Arc<dyn LogStore>, Arc<dyn StateStore>) {
        let fs = Arc::new(self.fs.clone());
        let log = SegmentedLog::open(fs, Path::new("/log"), self.log).unwrap();
        if let Some(state) = &self.other_state {
            return (Arc::new(log), Arc::clone(state));
        }
        let config = SledConfig { cache_bytes_max: 8 << 20 };
        let (state, _) = SledState::open(self.state.path(), config).unwrap();
        if self.answers_early {
            return (Arc::new(EarlyLog(log)), Arc::new(state));
        }
        (Arc::new(log), Arc::new(state))
    }
}

/// A log that says "durable" before it is.
struct EarlyLog(SegmentedLog);

impl LogLayer for EarlyLog {
    fn inner(&self) -> &dyn LogStore {
        &self.0
    }

    fn submit_through(&self, write: LogWrite, done: Completion) {
        self.0.submit(write, Box::new(drop));
        done(Ok(()));
    }
}

impl Disk {
    pub(super) fn new() -> Self {
        Self {
            log: Arc::new(MemoryLog::new()),
            stall: Arc::default(),
            state: Arc::new(MemoryState::new()),
            hold: Arc::default(),
            wall_ahead_ms: Arc::default(),
            files: MemoryFs::new(),
            failovers: Arc::default(),
            format: Arc::new(FormatFile { version: NEWEST_FORMAT.into(), is_full: false.into() }),
            #[cfg(debug_assertions)]
            hooks: anchorhold_consensus::hooks::Hooks::default(),
            durable: None,
            address: String::new(),
            wires: Wires::default(),
        }
    }

    /// Where the snapshot files lie.
    pub(crate) fn files(&self) -> &MemoryFs {
        self.durable.as_ref().map_or(&self.files, |durable| &durable.fs)
    }

    /// The snapshot files as a start finds them. It removes what a running node has not finished.
    pub(crate) fn snapshots(&self) -> SnapshotStore {
        SnapshotStore::open(Arc::new(self.files().clone()), Path::new(SNAPSHOT_DIR)).unwrap()
    }
}

/// A node's `failovers` file.
#[derive(Default)]
pub(crate) struct FailoverFile {
    pub(crate) records: parking_lot::Mutex<Vec<Failover>>,
    /// Whether writes fail.
    pub(crate) is_full: AtomicBool,
}

impl FailoverFile {
    pub(super) fn load(self: &Arc<Self>) -> StoredFailovers {
        StoredFailovers { records: self.records.lock().clone(), store: self.clone() }
    }
}

impl FailoverStore for FailoverFile {
    fn save(&self, records: &[Failover]) -> Result<(), String> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err("the disk is full".to_owned());
        }
        *self.records.lock() = records.to_vec();
        Ok(())
    }
}

/// The format of a new cluster. `TestCluster` checks that no newer one exists.
pub(crate) const NEWEST_FORMAT: u32 = 10;

/// A node's `format` file.
pub(crate) struct FormatFile {
    pub(crate) version: AtomicU32,
    /// Whether writes fail.
    pub(crate) is_full: AtomicBool,
}

impl FormatFile {
    pub(crate) fn load(self: &Arc<Self>) -> StoredFormat {
        StoredFormat { version: self.version.load(Ordering::SeqCst), store: self.clone() }
    }
}

impl FormatStore for FormatFile {
    fn save(&self, version: u32) -> Result<(), String> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err("the disk is full".to_owned());
        }
        self.version.store(version, Ordering::SeqCst);
        Ok(())
    }
}
