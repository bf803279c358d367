//! One node's disk: the real log and snapshot files on a file system in memory that loses unsynced
//! sectors and names, a state in memory that loses unsynced batches, the node's identity in a directory.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_consensus::hooks::{HookedLog, HookedState, Hooks, Promise};
use anchorhold_server::node::OpenStores;
use anchorhold_server::{DiskConfig, NodeError, Stores};
use anchorhold_storage::fs::{FileSystem, MemoryFs};
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{
    Completion, LogError, LogLayer, LogStepper, LogStore, LogWrite, MemoryState, SegmentedLog,
    StateStore,
};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::world::World;

/// Calls to the disk among which the power is cut, when it is cut while the log writes.
const CUT_CALLS: u64 = 6;
/// As long without a write, the log's writer looks after old segments.
const IDLE: Duration = Duration::from_millis(100);

/// The files that a stopped node loses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss {
    log: bool,
    state: bool,
    snapshots: bool,
    records: bool,
    /// Whether the catalog's snapshots and record stay.
    spares_catalog: bool,
}

impl Loss {
    /// Every 30 seeds in a row have all subsets, with the catalog's files and without. Seed 0 loses everything.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let kept = seed / 2 % 15;
        let [records, snapshots, state, log] = [0, 1, 2, 3].map(|bit| kept >> bit & 1 == 0);
        Self { log, state, snapshots, records, spares_catalog: seed % 2 == 1 }
    }
}

/// What survives a process.
pub(crate) struct Disk {
    state: Mutex<Arc<MemoryState>>,
    pub(crate) directory: TempDir,
    fs: Mutex<MemoryFs>,
    /// The bytes that the files may take. The state takes none.
    size_bytes: AtomicU64,
    running: Mutex<Option<RunningLog>>,
    /// What was removed from it, if anything.
    loss: Mutex<Option<Loss>>,
}

/// The log of a process that runs.
struct RunningLog {
    log: Arc<SegmentedLog>,
    stepper: LogStepper,
    /// Whether anybody is left to hear of what is durable.
    lives: Arc<AtomicBool>,
}

impl Disk {
    /// An empty disk. The directory lies in memory where the machine has a file system for that.
    pub(crate) fn new() -> std::io::Result<Self> {
        let memory = Path::new("/dev/shm");
        let directory =
            if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        Ok(Self {
            state: Mutex::new(Arc::new(MemoryState::new())),
            directory: directory?,
            fs: Mutex::default(),
            size_bytes: AtomicU64::new(u64::MAX),
            running: Mutex::default(),
            loss: Mutex::default(),
        })
    }

    /// Gives the disk the size at which so many bytes are free now.
    pub(crate) fn resize(&self, free_bytes: u64) {
        let fs = self.fs.lock();
        fs.set_space(Some(free_bytes));
        self.size_bytes.store(fs.kept_bytes() + free_bytes, Ordering::Relaxed);
    }

    /// Lets every write fail that needs space, also a checkpoint of the state, whatever is removed. Or ends that,
    /// after which the disk needs a new size.
    pub(crate) fn set_full(&self, is_full: bool) {
        let fs = self.fs.lock();
        fs.fill_at(if is_full { 0 } else { u64::MAX });
        fs.set_space(Some(0));
        self.state.lock().set_full(is_full);
    }

    /// The bytes of its files.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.fs.lock().kept_bytes()
    }

    /// Puts an empty disk of the same size in its place. No process may run.
    pub(crate) fn replace(&self) -> std::io::Result<()> {
        *self.fs.lock() = MemoryFs::new();
        *self.loss.lock() = None;
        *self.state.lock() = Arc::new(MemoryState::new());
        self.resize(self.size_bytes.load(Ordering::Relaxed));
        std::fs::remove_dir_all(self.directory.path())?;
        std::fs::create_dir(self.directory.path())
    }

    /// Removes files durably. No process may run.
    pub(crate) fn lose(&self, loss: Loss) -> std::io::Result<()> {
        *self.loss.lock() = Some(loss);
        if loss.state {
            *self.state.lock() = Arc::new(MemoryState::new());
        }
        let fs = self.fs.lock();
        let remove = |dir: &str, is_lost: &dyn Fn(&str) -> bool| {
            let dir = Path::new(dir);
            for name in fs.list(dir)?.iter().filter(|name| is_lost(name)) {
                fs.remove(&dir.join(name))?;
            }
            fs.sync_dir(dir)
        };
        remove("/log", &|_| loss.log)?;
        remove("/snapshots", &|name| {
            let is_spared = loss.spares_catalog && name.starts_with("0000000000000000-");
            !is_spared && if name.ends_with(".card") { loss.records } else { loss.snapshots }
        })
    }

    pub(crate) fn has_lost_files(&self) -> bool {
        self.loss.lock().is_some()
    }

    /// The log of the process that runs; `None` while none does.
    pub(crate) fn log(&self) -> Option<Arc<SegmentedLog>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.log))
    }

    /// Changes of the log that wait to be written.
    fn waiting(&self) -> usize {
        self.running.lock().as_ref().map_or(0, |running| running.stepper.waiting())
    }

    /// Does what a caller would wait for, where too much waits already.
    fn make_room(&self, waiting_bytes_max: u64) {
        if let Some(running) = &mut *self.running.lock()
            && waiting_bytes_max < running.stepper.waiting_bytes()
        {
            running.stepper.step(usize::MAX);
        }
    }

    /// Writes the first so many changes of the log that wait, and makes them durable.
    fn write_log(&self, count: usize) {
        if let Some(running) = &mut *self.running.lock() {
            running.stepper.step(count);
        }
    }

    /// Ends what a process has not synced. Of log and snapshot files, most often nothing survives that nobody was
    /// told of; sometimes the power goes in the middle of its writer's work, and sectors with it. Of
    /// the state, some first part survives.
    pub(crate) fn crash(&self, random: &mut StdRng) {
        let mut fs = self.fs.lock();
        if let Some(mut running) = self.running.lock().take() {
            running.lives.store(false, Ordering::Relaxed);
            // A disk that writes early hides mistakes: not always.
            if random.random_bool(0.3) {
                let count = random.random_range(0..=running.stepper.waiting());
                fs.cut_power_at(fs.calls() + random.random_range(0..CUT_CALLS));
                running.stepper.step(count);
            }
        }
        *fs = fs.after_crash(random.random());
        // The cut may have lost or kept the allocation of any unsynced file.
        fs.set_space(Some(self.size_bytes.load(Ordering::Relaxed).saturating_sub(fs.kept_bytes())));
        let state = self.state.lock();
        let batches = state.unsynced_batches();
        let survivors = if random.random_bool(0.5) { 0 } else { random.random_range(0..=batches) };
        state.crash_keeping(survivors);
    }
}

/// Opens one node's stores.
pub(crate) struct SimStores {
    pub(crate) world: Arc<World>,
    pub(crate) node: usize,
    pub(crate) waiting: Arc<Notify>,
    pub(crate) hooks: Hooks,
}

impl SimStores {
    /// Opens the log that the last process has left; `exists` if there must be one.
    fn open_log(&self, exists: bool) -> Result<SimLog, NodeError> {
        let failed = |reason: &dyn std::fmt::Display| NodeError::Store {
            store: "log",
            reason: reason.to_string(),
        };
        let disk = &self.world.sites[self.node].disk;
        let fs = Arc::new(disk.fs.lock().clone());
        let (log, stepper) =
            SegmentedLog::open_stepped(fs, Path::new("/log"), self.world.sizes.log, exists)
                .map_err(|error| failed(&error))?;
        let report = log.report();
        let is_lost = disk.loss.lock().is_some_and(|loss| loss.log);
        if !is_lost && (!report.damages.is_empty() || report.unknown_groups_may_be_lost) {
            // A power cut costs nothing that was synced.
            self.world.violate(format!("node {}: its log lost: {report:?}", self.node + 1));
        }
        let (log, lives) = (Arc::new(log), Arc::new(AtomicBool::new(true)));
        let running = RunningLog { log: Arc::clone(&log), stepper, lives: Arc::clone(&lives) };
        *disk.running.lock() = Some(running);
        Ok(SimLog {
            world: Arc::clone(&self.world),
            node: self.node,
            waiting: Arc::clone(&self.waiting),
            lives,
            way: self.way_to(Arc::clone(&log)),
            log,
        })
    }

    /// The log as the node's mutants let it be.
    fn way_to(&self, log: Arc<SegmentedLog>) -> Arc<dyn LogStore> {
        Arc::new(HookedLog::new(log, self.hooks.clone()))
    }

    /// The state as the node's mutants let it be.
    fn state(&self) -> Result<Arc<dyn StateStore>, NodeError> {
        let state = Arc::clone(&self.world.sites[self.node].disk.state.lock());
        let opened = HookedState::open(state, self.hooks.clone());
        let opened = opened
            .map_err(|error| NodeError::Store { store: "state", reason: error.to_string() })?;
        Ok(Arc::new(opened))
    }
}

impl OpenStores for SimStores {
    fn open(
        &self,
        _data_dir: &Path,
        _disk: &DiskConfig,
        _free_bytes: u64,
        has_identity: bool,
    ) -> Result<Stores, NodeError> {
        let snapshots = SnapshotStore::open(self.file_system(), Path::new("/snapshots"))
            .map_err(|error| NodeError::Store { store: "snapshots", reason: error.to_string() })?;
        let log = self.open_log(has_identity || !snapshots.groups().is_empty())?;
        Ok(Stores {
            log: Arc::new(log),
            state: self.state()?,
            renewable: None,
            snapshots: Arc::new(snapshots),
        })
    }

    fn file_system(&self) -> Arc<dyn FileSystem> {
        Arc::new(self.world.sites[self.node].disk.fs.lock().clone())
    }

    fn used_bytes(&self, _data_dir: &Path) -> u64 {
        self.world.sites[self.node].disk.used_bytes()
    }
}

/// The log of one process: everything that it is told is seen by the invariants.
struct SimLog {
    world: Arc<World>,
    node: usize,
    waiting: Arc<Notify>,
    lives: Arc<AtomicBool>,
    /// What the log holds.
    log: Arc<SegmentedLog>,
    /// The way to it.
    way: Arc<dyn LogStore>,
}

impl SimLog {
    /// Submits a change. A stepped log refuses an append for which the real log would wait, and its
    /// replica would take the disk for full. So the writer makes room, and the append is submitted again.
    fn submit_with_room(&self, write: LogWrite, done: Completion) {
        let (refuse, refused) = std::sync::mpsc::channel();
        let first: Completion = Box::new(move |result| {
            if !matches!(result, Err(LogError::NoSpace)) {
                done(result);
            } else if let Err(too_late) = refuse.send(done) {
                too_late.0(result);
            }
        });
        self.way.submit(write.clone(), first);
        // An accepted append shows in the log at once. A refusal waits for the writer.
        if let LogWrite::Append { group, entries } = &write
            && self.log.group(*group).and_then(|it| it.last) != entries.last().map(|it| it.position)
        {
            self.world.sites[self.node].disk.write_log(usize::MAX);
        }
        if let Ok(done) = refused.try_recv() {
            self.way.submit(write, done);
        }
    }
}

impl LogLayer for SimLog {
    fn inner(&self) -> &dyn LogStore {
        &*self.way
    }

    fn submit_through(&self, write: LogWrite, done: Completion) {
        self.world.saw_write(self.node, &*self.log, &write);
        let vote = match &write {
            LogWrite::SaveHardState { group, hard_state } => Some((*group, *hard_state)),
            LogWrite::Append { .. }
            | LogWrite::Truncate { .. }
            | LogWrite::Purge { .. }
            | LogWrite::Drop { .. }
            | LogWrite::MarkLost { .. }
            | LogWrite::ClearLost { .. } => None,
        };
        let appended = if let LogWrite::Append { group, entries } = &write {
            let end = |first: u64| first + entries.len() as u64;
            entries.first().map(|it| (*group, it.position.index, end(it.position.index)))
        } else {
            None
        };
        let (world, node, lives) = (Arc::clone(&self.world), self.node, Arc::clone(&self.lives));
        let log = Arc::downgrade(&self.log);
        let done: Completion = Box::new(move |result| {
            if !lives.load(Ordering::Relaxed) {
                return;
            }
            if let (Some((group, vote)), Ok(())) = (vote, &result) {
                world.saw_durable_vote(node, group, vote);
                world.saw_promise(node, group, Promise { term: vote.term, log_end: 0 });
            }
            if let (Some((group, index, log_end)), Ok(())) = (appended, &result) {
                world.saw_durable_entry(node, group, index);
                // A truncation may have come meanwhile.
                let last = log.upgrade().and_then(|log| log.group(group)?.last);
                let log_end = log_end.min(last.map_or(0, |last| last.index + 1));
                world.saw_promise(node, group, Promise { term: 0, log_end });
            }
            done(result);
        });
        // Half of what is surely free.
        self.world.sites[self.node].disk.make_room(self.world.sizes.log.segment_bytes / 2);
        self.submit_with_room(write, done);
        self.waiting.notify_one();
    }
}

/// The log's writer: what waits when a sync begins is durable when it ends.
pub(crate) async fn sync_forever(
    world: Arc<World>,
    node: usize,
    waiting: Arc<Notify>,
    mut random: StdRng,
) {
    let site = &world.sites[node];
    loop {
        let count = site.disk.waiting();
        if count == 0 {
            if tokio::time::timeout(IDLE, waiting.notified()).await.is_err() {
                site.disk.write_log(0);
                waiting.notified().await;
            }
            continue;
        }
        let usual = if random.random_bool(world.slow_sync_share()) { 10..60 } else { 1..4 };
        let millis = random.random_range(usual) + site.sync_delay_ms.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(millis)).await;
        site.disk.write_log(count);
    }
}
