//! Who leads on a disk that is far slower than the others leaves it: shards first, then the catalog.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_server::node::OpenStores;
use anchorhold_server::{DiskConfig, NodeError, Stores, telemetry};
use anchorhold_storage::fs::{File, FileLock, FileSystem};
use anchorhold_storage::{Completion, LogError, LogLayer, LogStats, LogStore, LogWrite};
use parking_lot::Mutex;

use crate::cluster::{Cluster, eventually};
use crate::splitting::quick;

/// The directory of the node whose disk is slow; none is as long as it is `None`.
pub(crate) type SlowDisk = Arc<Mutex<Option<PathBuf>>>;

/// How long the files on the slow disk take to be counted: longer than a node may take to say how it is.
const COUNT_TIME: Duration = Duration::from_secs(2);

type HeldCompletion = (Completion, Result<(), LogError>);

/// The completions that stalled logs hold back, by data directory.
static STALLED: Mutex<BTreeMap<PathBuf, Vec<HeldCompletion>>> = Mutex::new(BTreeMap::new());

/// Bytes that count as used beside the files, by data directory.
pub(crate) static FILLED: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

/// Until [`resume_disk`], no write to the log in a directory completes, so its node applies nothing.
pub(crate) fn stall_disk(dir: &Path) {
    STALLED.lock().entry(dir.to_owned()).or_default();
}

pub(crate) fn resume_disk(dir: &Path) {
    // Under the lock, so that later completions do not overtake these.
    let mut stalled = STALLED.lock();
    stalled.remove(dir).into_iter().flatten().for_each(|(done, result)| done(result));
}

/// Stalls a disk while `during` runs.
pub(crate) async fn with_stalled_log<T>(dir: &Path, during: impl Future<Output = T>) -> T {
    stall_disk(dir);
    let output = during.await;
    resume_disk(dir);
    output
}

/// Creates no file directly in a directory that is stalled.
struct StallingFs(Arc<dyn FileSystem>);

impl FileSystem for StallingFs {
    fn create(&self, path: &Path, length: u64) -> io::Result<Arc<dyn File>> {
        while STALLED.lock().contains_key(path.parent().unwrap()) {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.0.create(path, length)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<u64> {
        self.0.space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.0.lock(path)
    }

    fn unique_id(&self) -> io::Result<u64> {
        self.0.unique_id()
    }
}

/// Stores whose logs say how long their fsyncs take as a test wants it.
pub(crate) struct TimedStores {
    pub(crate) stores: Arc<dyn OpenStores>,
    pub(crate) slow: SlowDisk,
}

impl OpenStores for TimedStores {
    fn open(
        &self,
        data_dir: &Path,
        disk: &DiskConfig,
        free_bytes: u64,
        has_identity: bool,
    ) -> Result<Stores, NodeError> {
        let stores = self.stores.open(data_dir, disk, free_bytes, has_identity)?;
        let (slow, dir) = (Arc::clone(&self.slow), data_dir.to_owned());
        let log = TimedLog { log: stores.log, slow, dir, looks: AtomicU64::new(0) };
        Ok(Stores { log: Arc::new(log), ..stores })
    }

    fn file_system(&self) -> Arc<dyn FileSystem> {
        Arc::new(StallingFs(self.stores.file_system()))
    }

    fn used_bytes(&self, data_dir: &Path) -> u64 {
        let is_slow = self.slow.lock().as_deref() == Some(data_dir);
        if is_slow {
            std::thread::sleep(COUNT_TIME);
        }
        self.stores.used_bytes(data_dir) + FILLED.lock().get(data_dir).unwrap_or(&0)
    }
}

struct TimedLog {
    log: Arc<dyn LogStore>,
    slow: SlowDisk,
    dir: PathBuf,
    looks: AtomicU64,
}

impl LogLayer for TimedLog {
    fn inner(&self) -> &dyn LogStore {
        &*self.log
    }

    fn submit_through(&self, write: LogWrite, done: Completion) {
        let dir = self.dir.clone();
        let unless_stalled = move |result| {
            if let Some(held) = STALLED.lock().get_mut(&dir) {
                return held.push((done, result));
            }
            done(result);
        };
        self.log.submit(write, Box::new(unless_stalled));
    }

    /// Ten fsyncs since the last look, of 1 ms each, or of 300 ms on the slow disk.
    fn told(&self, stats: LogStats) -> LogStats {
        let is_slow = self.slow.lock().as_ref() == Some(&self.dir);
        let fsyncs = self.looks.fetch_add(10, Ordering::Relaxed) + 10;
        let each_micros = if is_slow { 300_000 } else { 1_000 };
        LogStats { fsyncs, fsync_micros: fsyncs * each_micros, ..stats }
    }
}

pub(crate) fn leader_of_catalog(cluster: &Cluster) -> Option<usize> {
    let leads = |node: &crate::cluster::Running| node.core().host.catalog_replica().is_leader();
    cluster.nodes.iter().position(|node| node.as_ref().is_some_and(leads))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: measures the disks for a long while"]
async fn a_node_whose_disk_is_far_slower_than_the_others_leads_nothing_not_even_the_catalog() {
    let metrics = telemetry::metrics().unwrap();
    let mut cluster = Cluster::start_with(3, |config| {
        quick(config);
        config.placement.slow_disk_ms = 1_000;
    })
    .await;
    cluster.account("one", 6).await;
    let slow = leader_of_catalog(&cluster).unwrap();
    *cluster.slow_disk.lock() = Some(cluster.dir(slow).to_owned());
    let leads_nothing = || async {
        let core = Arc::clone(cluster.nodes[slow].as_ref().unwrap().core());
        let led = core.host.replicas().iter().filter(|replica| replica.is_leader()).count();
        (led == 0 && leader_of_catalog(&cluster)? != slow).then_some(())
    };
    eventually("another node leads each shard and the catalog", leads_nothing).await;
    // Whoever leads the catalog now comes to the same finding, and says it.
    let node_id = cluster.nodes[slow].as_ref().unwrap().core().place.node;
    eventually("the new leader has seen it itself", || async {
        let leader = leader_of_catalog(&cluster).filter(|leader| *leader != slow)?;
        let seen = cluster.nodes[leader].as_ref()?.core().report().seen;
        seen.slow_disks.contains_key(&node_id).then_some(())
    })
    .await;
    eventually("the disk is called slow", || async {
        let problems = cluster.problems().await?;
        problems.iter().any(|problem| problem.contains("disk")).then_some(())
    })
    .await;
    eventually("it still leads nothing", leads_nothing).await;

    let shows = |value: u8| {
        let wanted = format!("anchorhold_disk_slow{{node=\"{}\"}} {value}", node_id.0);
        async move { metrics.render().lines().any(|line| line == wanted).then_some(()) }
    };
    eventually("the metrics name the slow disk", || shows(1)).await;
    *cluster.slow_disk.lock() = None;
    eventually("the metrics say that it is well again", || shows(0)).await;
    cluster.stop_all().await;
}
