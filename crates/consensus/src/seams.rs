//! Everything that differs between a real node and a simulated one.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::Failover;
use anchorhold_model::{NodeId, Timestamp};
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{LogStore, StateStore};

use crate::format::protocol::SUPPORTED;

/// A boxed future, as trait objects need it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What a node is built from.
#[derive(Clone)]
pub struct Seams {
    /// Connects to peers.
    pub dial: Arc<dyn Dial>,
    /// The wall clock and the monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// Everything random is derived from this.
    pub seed: u64,
    /// Runs blocking work.
    pub offload: Arc<dyn Offload>,
    /// The shared log.
    pub log: Arc<dyn LogStore>,
    /// The applied state.
    pub state: Arc<dyn StateStore>,
    /// Snapshot files.
    pub snapshots: Arc<SnapshotStore>,
    /// Ends the process.
    pub exit: Arc<dyn Exit>,
    /// Bugs and stops on command.
    #[cfg(debug_assertions)]
    pub hooks: crate::hooks::Hooks,
}

/// Which address leads to a peer. One address per pair of nodes, so that a proxy can stand between
/// any two.
pub trait Dial: Send + Sync + 'static {
    /// Opens a channel from this node to a peer at the address that it announced (`host:port`).
    /// Connects lazily; must not block.
    ///
    /// # Errors
    /// If the address is none.
    fn channel(&self, peer: NodeId, announced: &str) -> Result<tonic::transport::Channel, String>;

    /// The same for an address that may be another service's by now. Its failures are not reported.
    ///
    /// # Errors
    /// As [`Self::channel`].
    fn probe_channel(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<tonic::transport::Channel, String> {
        self.channel(peer, address)
    }

    /// Resolves a `host:port` that may stand for several nodes, and opens a channel to each of its IP
    /// addresses. Empty if there are not several: [`Self::channel`] is enough then.
    fn channels_to_all<'a>(
        &'a self,
        _address: &'a str,
    ) -> BoxFuture<'a, Vec<(SocketAddr, tonic::transport::Channel)>> {
        Box::pin(async { Vec::new() })
    }

    /// The announced addresses (`host:port`) whose last lookup has failed or hangs. They may include
    /// seeds, and nodes that have left.
    fn unresolved(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Time.
pub trait Clock: Send + Sync + 'static {
    /// Wall-clock time. May jump.
    fn wall(&self) -> Timestamp;
    /// Time since some fixed moment of this process. Never goes back.
    fn monotonic(&self) -> Duration;
}

/// Runs blocking work without blocking the async threads; inline in simulation.
pub trait Offload: Send + Sync + 'static {
    /// Runs `work` to its end before returning. For short work that may touch the disk.
    fn in_place(&self, work: &mut dyn FnMut());
    /// Runs `work` on another thread. The future is ready when it is done, and never if it is not.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;
}

impl dyn Offload {
    /// [`Offload::in_place`] for work that gives something.
    ///
    /// # Panics
    /// If the implementation does not run the work.
    pub fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        let (mut work, mut given) = (Some(work), None);
        self.in_place(&mut || given = work.take().map(|work| work()));
        given.expect("work in place is done once")
    }
}

/// Ends the process when going on would break a promise.
pub trait Exit: Send + Sync + 'static {
    /// Says why and ends the process. In simulation the node is marked dead and this returns.
    fn exit(&self, reason: &str);
}

/// Keeps a node's failover records, apart from the log and the state: they must outlive both.
pub trait FailoverStore: Send + Sync + 'static {
    /// Replaces the records, atomically and durably. May block.
    ///
    /// # Errors
    /// Why they are not saved.
    fn save(&self, records: &[Failover]) -> Result<(), String>;
}

/// The failover records that a node starts with, and where it saves them.
#[derive(Clone)]
pub struct StoredFailovers {
    /// What the store holds.
    pub records: Vec<Failover>,
    /// The store.
    pub store: Arc<dyn FailoverStore>,
}

impl StoredFailovers {
    /// No records, and a store that refuses any.
    pub(crate) fn none() -> Self {
        Self { records: Vec::new(), store: Arc::new(NoStore) }
    }
}

struct NoStore;

impl FailoverStore for NoStore {
    fn save(&self, _: &[Failover]) -> Result<(), String> {
        Err("this host was started without a store for failovers".to_owned())
    }
}

/// Keeps a node's format stamp, which decides what releases can open its data.
pub trait FormatStore: Send + Sync + 'static {
    /// Replaces the stamp, atomically and durably. May block.
    ///
    /// # Errors
    /// Why it is not saved.
    fn save(&self, version: u32) -> Result<(), String>;
}

/// The format stamp that a node starts with, and where it saves a higher one.
#[derive(Clone)]
pub struct StoredFormat {
    /// What the store holds.
    pub version: u32,
    /// The store.
    pub store: Arc<dyn FormatStore>,
}

impl StoredFormat {
    /// The oldest format, and a store that refuses any other.
    pub(crate) fn oldest() -> Self {
        Self { version: SUPPORTED.min, store: Arc::new(NoStore) }
    }
}

impl FormatStore for NoStore {
    fn save(&self, _: u32) -> Result<(), String> {
        Err("this host was started without a store for its format stamp".to_owned())
    }
}
