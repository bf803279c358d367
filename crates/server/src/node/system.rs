//! The seams of a real node: TCP, the machine's clocks, the process.
//!
//! The only module that reads a clock or ends the process.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_consensus::{Clock, Dial, Exit, Offload};
use anchorhold_model::{NodeId, Timestamp};
use anchorhold_storage::fs::{FileSystem, RealFs};
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{
    Damage, LogConfig, LostGroup, OpenReport, Opened, RenewableState, SegmentedLog, SledConfig,
    StateStore,
};
use anchorhold_tls::Resolver;
use rustix::time::{ClockId, clock_gettime};
use tonic::transport::{Channel, Endpoint};

use crate::config::DiskConfig;
use crate::error::{NodeError, with_causes};
use crate::maintenance::compaction::{BloatRules, discard_if_cramped};
use crate::node::NodeSeams;
use crate::node::listen::TcpListen;
use crate::seams::{OpenStores, Stores};
use crate::telemetry::log_queue;

/// Connects to the address that a peer announced, over TCP.
struct TcpDial(Resolver);

impl Dial for TcpDial {
    fn channel(&self, _peer: NodeId, announced: &str) -> Result<Channel, String> {
        Ok(self.0.plaintext_channel(peer_endpoint("http", announced)?))
    }

    fn channels_to_all<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Vec<(SocketAddr, Channel)>> {
        Box::pin(dial_each(&self.0, address, |at| self.channel(NodeId(0), at)))
    }

    fn unresolved(&self) -> Vec<String> {
        self.0.unresolved()
    }
}

/// A resolver that logs when a name stops resolving, and when it resolves again.
pub(super) fn peer_resolver() -> Resolver {
    Resolver::new(|address, error| match error {
        Some(error) => tracing::warn!(
            address,
            error,
            "a peer's name does not resolve in DNS; dialing its last known address, if any"
        ),
        None => tracing::info!(address, "a peer's name resolves again"),
    })
}

/// Opens a channel to each IP address of a `host:port`, if it has several.
pub(super) async fn dial_each(
    resolver: &Resolver,
    address: &str,
    dial: impl Fn(&str) -> Result<Channel, String>,
) -> Vec<(SocketAddr, Channel)> {
    // If the name does not resolve, the plain channel reports that.
    let mut found = resolver.resolve(address).await.unwrap_or_default();
    found.sort_unstable();
    found.dedup();
    if found.len() < 2 {
        return Vec::new();
    }
    found.into_iter().filter_map(|at| Some((at, dial(&at.to_string()).ok()?))).collect()
}

/// The time limits and windows of a connection to the peer at `address`.
pub(super) fn peer_endpoint(scheme: &str, address: &str) -> Result<Endpoint, String> {
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
        .map_err(|error| format!("{address} is no address: {error}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(PEER_KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    Ok(endpoint)
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long either end of a peer connection waits for the response to a ping. On a narrow link the ping
/// waits behind queued bytes. The failure detector replaces dead connections much sooner.
pub(super) const PEER_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW_BYTES: u32 = 4 << 20;

/// The machine's clocks. Monotonic time goes on while the machine sleeps: what was heard before is as old
/// as it is for everybody else.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    started: Duration,
}

impl SystemClock {
    /// A clock whose monotonic time starts now.
    pub fn start() -> Self {
        Self { started: since_boot() }
    }
}

fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    let now = clock_gettime(clock);
    let nanos = u32::try_from(now.tv_nsec).unwrap_or_default();
    Duration::new(u64::try_from(now.tv_sec).unwrap_or_default(), nanos)
}

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the one place where the real clock is read")]
    fn wall(&self) -> Timestamp {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        // A clock before 1970 counts as 1970: shard time never goes back anyway.
        let millis = since.unwrap_or_default().as_millis();
        Timestamp(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        since_boot().saturating_sub(self.started)
    }
}

/// Blocking work on tokio's threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioOffload;

impl Offload for TokioOffload {
    fn in_place(&self, work: &mut dyn FnMut()) {
        tokio::task::block_in_place(work);
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let task = tokio::task::spawn_blocking(work);
        Box::pin(async move {
            match task.await {
                Ok(()) => {}
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime shuts down, and drops the caller next.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

/// Ends the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessExit;

impl Exit for ProcessExit {
    fn exit(&self, reason: &str) {
        tracing::error!(reason, "this node stops at once: going on would break a promise");
        drop(log_queue::stderr().write_all(format!("anchorhold: stopped: {reason}\n").as_bytes()));
        log_queue::flush();
        std::process::exit(EXIT_CODE_BROKEN_PROMISE);
    }
}

/// Exit code of a process that ended itself because going on would break a promise.
pub const EXIT_CODE_BROKEN_PROMISE: i32 = 70;

/// What a node may still write holds at least so many of its log's longer segments: two of them are
/// set aside at any time.
const SEGMENTS_IN_FREE_MIN: u64 = 64;

/// Stores on the machine's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStores;

/// Opens the stores below a data directory in which so many bytes may still be written, log and
/// snapshot files through `fs`.
///
/// # Errors
/// [`NodeError::Store`] if one of them cannot be used.
pub(crate) fn open_stores(
    fs: Arc<dyn FileSystem>,
    log: LogConfig,
    data_dir: &Path,
    disk: &DiskConfig,
    free_bytes: u64,
    has_identity: bool,
) -> Result<Stores, NodeError> {
    let failed = |store, error: &dyn std::error::Error| NodeError::Store {
        store,
        reason: with_causes(error),
    };
    let snapshots = SnapshotStore::open(Arc::clone(&fs), &data_dir.join("snapshots"))
        .map_err(|error| failed("snapshots", &error))?;
    // The log is created before the identity, and before the first snapshot file.
    let must_exist = has_identity || !snapshots.groups().is_empty();
    let log = SegmentedLog::open_known(fs, &data_dir.join("log"), log, must_exist)
        .map_err(|error| failed("log", &error))?;
    tell(log.report());
    let at = data_dir.join("state");
    let sled = SledConfig { cache_bytes_max: disk.state_cache_bytes() };
    tracing::info!(cache_mib = sled.cache_bytes_max >> 20, "opening the state");
    let (state, opened) =
        RenewableState::open(&at, sled).map_err(|error| failed("state", &error))?;
    if let Opened::Discarded { reason } = opened {
        tracing::warn!(reason, "the state was damaged: it is rebuilt from snapshots and log");
        // The process that found the damage has ended before a scrape could see its count.
        crate::telemetry::metrics();
        metrics::counter!(crate::telemetry::name::SCRUB_DAMAGE_TOTAL, "part" => "state")
            .increment(1);
    }
    let rules = BloatRules::of(disk);
    let (state, _) = discard_if_cramped(state, &at, sled, &snapshots, &log, &rules, free_bytes)
        .map_err(|error| failed("state", &error))?;
    let state = Arc::new(state);
    Ok(Stores {
        log: Arc::new(log),
        state: Arc::clone(&state) as Arc<dyn StateStore>,
        renewable: Some(state),
        snapshots: Arc::new(snapshots),
    })
}

impl OpenStores for DiskStores {
    fn open(
        &self,
        data_dir: &Path,
        disk: &DiskConfig,
        free_bytes: u64,
        has_identity: bool,
    ) -> Result<Stores, NodeError> {
        let log = LogConfig::default();
        let segment_bytes_max = log.segment_bytes_max.min(free_bytes / SEGMENTS_IN_FREE_MIN);
        let log = LogConfig { segment_bytes_max, ..log };
        open_stores(Arc::new(RealFs), log, data_dir, disk, free_bytes, has_identity)
    }

    fn file_system(&self) -> Arc<dyn FileSystem> {
        Arc::new(RealFs)
    }

    fn used_bytes(&self, data_dir: &Path) -> u64 {
        allocated_bytes(data_dir)
    }
}

/// Bytes that the files of a directory take on disk. Files come and go meanwhile: one that is gone
/// takes nothing.
fn allocated_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    const BLOCK_BYTES: u64 = 512;
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let of_entry = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => allocated_bytes(&entry.path()),
        Ok(found) => found.blocks() * BLOCK_BYTES,
        Err(_) => 0,
    };
    entries.flatten().map(of_entry).sum()
}

/// Says what is wrong with the log, place by place.
fn tell(report: &OpenReport) {
    for Damage { segment, offset, groups, reason } in &report.damages {
        tracing::error!(segment, offset, ?groups, reason, "the shared log is damaged");
    }
    for LostGroup { group, from, lost } in &report.lost {
        let (shard, to) = (group.shard, lost.to.index);
        tracing::error!(shard, from, to, "entries are lost here and must come from the peers");
    }
    if report.unknown_groups_may_be_lost {
        tracing::error!(
            "replicas of which the log knows nothing have lost it; others replace them"
        );
    } else if !report.damages.is_empty() && report.lost.is_empty() {
        tracing::warn!("the damage cost nothing that is still needed; the disk may be failing");
    }
}

impl NodeSeams {
    /// The seams of this process.
    pub fn real() -> Self {
        Self {
            console: &[],
            dial: Arc::new(TcpDial(peer_resolver())),
            clock: Arc::new(SystemClock::start()),
            offload: Arc::new(TokioOffload),
            exit: Arc::new(ProcessExit),
            seed: rand::random(),
            open: Arc::new(DiskStores),
            listen: Arc::new(TcpListen),
            #[cfg(debug_assertions)]
            hooks: anchorhold_consensus::hooks::Hooks::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn work_that_an_ending_runtime_drops_does_not_pass_for_done() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let _within = handle.enter();
        assert_eq!(TokioOffload.spawn(Box::new(|| ())).now_or_never(), None);
    }
}
