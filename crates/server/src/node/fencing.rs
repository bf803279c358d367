//! What a node does once a region failover names it: it closes its client port and stops the
//! workers that change data. With `salvage` the port stays open for reads.
//!
//! Not here: the records and the fence between nodes (`consensus`), refusing writes during salvage
//! (`api`). The design is in `docs/internals/fencing.md`.

use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_consensus::{FailoverStore, Host, StoredFailovers};
use anchorhold_model::Timestamp;
use anchorhold_model::catalog::Failover;
use anchorhold_proto::convert::time_to_wire;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::task::JoinHandle;

use super::data_dir::DataDir;
use super::listen::Listening;
use crate::core::isolation::{ClientConnections, Registered};
use crate::error::{DataDirError, NodeError, with_causes};

/// An export begins this long before the last sync time: a write gets its update time before it is
/// acknowledged.
const EXPORT_MARGIN_MS: u64 = 10_000;

/// Does not keep the directory locked: the host may outlive its node.
struct FailoverFile(Weak<DataDir>);

impl FailoverStore for FailoverFile {
    fn save(&self, records: &[Failover]) -> Result<(), String> {
        let data_dir = self.0.upgrade().ok_or("the node has stopped")?;
        data_dir.set_failovers(records).map_err(|error| with_causes(&error))
    }
}

/// The directory's failover records, and the store for later ones.
pub(super) fn load(data_dir: &Arc<DataDir>) -> Result<StoredFailovers, DataDirError> {
    let store = Arc::new(FailoverFile(Arc::downgrade(data_dir)));
    Ok(StoredFailovers { records: data_dir.failovers()?, store })
}

/// Finds out whether this node was failed over while it was down.
///
/// # Errors
/// [`NodeError::NotFenced`] if it is started for salvage and was not.
pub(super) async fn check_at_start(host: &Host, is_salvage: bool) -> Result<(), NodeError> {
    host.ask_for_failovers().await;
    if is_salvage && !host.is_fenced() { Err(NodeError::NotFenced) } else { Ok(()) }
}

/// What happened to a fenced node and what to do, for the log and `/readyz`.
pub(super) fn explain(failover: &Failover) -> String {
    let Failover { epoch, region, last_sync_time, .. } = failover;
    let synced = time_to_wire(*last_sync_time);
    let since = time_to_wire(Timestamp(last_sync_time.0.saturating_sub(EXPORT_MARGIN_MS)));
    let cause = if failover.is_recovery() {
        format!("`cluster recover` (epoch {epoch})")
    } else {
        format!("failover {epoch} of region {region}")
    };
    format!(
        "this node is fenced: {cause} removed it from the cluster for \
         good. Writes acknowledged after {synced} may exist only on the fenced nodes. To recover \
         them, start those nodes with `--salvage`, which answers reads only, and run `anchorhold \
         export FILE --changed-since {since} --feature-maps DIR`. Then empty the data directory \
         and join as a new node"
    )
}

/// Logs once that the node is fenced.
pub(super) fn log_when_fenced(host: &Host, is_salvage: bool) -> JoinHandle<()> {
    tokio::spawn(host.fenced().map(move |failover| {
        if is_salvage {
            tracing::warn!("started for salvage: {}", explain(&failover));
        } else {
            tracing::error!("the client port is closed: {}", explain(&failover));
        }
    }))
}

/// Runs a worker until the node is fenced. On a fenced node it never starts.
pub(super) fn spawn_until_fenced(
    host: &Host,
    worker: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let fenced = host.fenced();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = fenced => {}
            () = worker => {}
        }
    })
}

/// Closes a port and all its connections when the node is fenced. A gRPC client moves on to its next
/// address only then: an error status would leave it on this node.
pub(super) fn close_when_fenced(
    port: Listening,
    host: &Host,
    open: &ClientConnections,
) -> Listening {
    let state = (port.connections, host.clone(), open.clone());
    // The listener is dropped with the state, as soon as the stream ends.
    let connections = stream::unfold(state, |(mut connections, host, open)| async move {
        let accepted = tokio::select! {
            biased;
            _ = host.fenced() => None,
            accepted = connections.next() => accepted,
        }?;
        let accepted = accepted.map(|connection| {
            let registered = connection.remote().map(|remote| open.register(remote));
            connection.with_cutoff(Cutoff::new(&host, registered))
        });
        Some((accepted, (connections, host, open)))
    });
    Listening { address: port.address, connections: connections.fuse().boxed() }
}

/// Breaks one client connection when the node is fenced, so that no later answer gets out; or when an
/// isolated node sends its client away.
pub(super) struct Cutoff {
    registered: Option<Registered>,
    host: Host,
    fenced: BoxFuture<'static, ()>,
    /// The task that `fenced` wakes.
    waker: Option<Waker>,
}

impl Cutoff {
    fn new(host: &Host, registered: Option<Registered>) -> Self {
        Self {
            registered,
            host: host.clone(),
            fenced: host.fenced().map(drop).fuse().boxed(),
            waker: None,
        }
    }

    /// Called before each read and write.
    pub(super) fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        // Polling takes a lock that all connections share, so it is done once per task.
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
            let fenced = tokio::task::unconstrained(&mut self.fenced).poll_unpin(context);
            self.waker = fenced.is_pending().then(|| context.waker().clone());
            self.registered.iter().for_each(|it| it.signal.waker.register(context.waker()));
        }
        if self.registered.as_ref().is_some_and(Registered::is_closed) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "this node is cut off"));
        }
        if self.host.is_fenced() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "this node is fenced"));
        }
        Ok(())
    }
}
