//! The host's side of the fence between a failed-over region and the rest of the cluster.
//!
//! Not here: the records and the rule for who talks to whom (`transport::fencing`).

use std::time::Duration;

use anchorhold_model::catalog::Failover;
use bytes::Bytes;
use futures::future::join_all;

use crate::error::FailoverError;
use crate::host::Host;
use crate::seams::BoxFuture;
use crate::transport::CallKind;

/// Longest wait for the replicas to finish what fenced nodes sent before the record.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait for the other nodes at the start.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Host {
    /// The failovers that this node knows of, ordered by epoch.
    pub fn failovers(&self) -> Vec<Failover> {
        self.peers().fencing.records()
    }

    /// Records a failover, or merges it into the record of the same epoch. On success the record is
    /// durable, nothing passes between this node and the other side of the fence, and every replica
    /// here has processed what it had received from there.
    ///
    /// # Errors
    /// [`FailoverError`]. The call may be repeated.
    pub async fn record_failover(&self, failover: Failover) -> Result<(), FailoverError> {
        self.peers().fencing.record(failover)?;
        tokio::time::timeout(DRAIN_TIMEOUT, drained(self)).await.map_err(|_| FailoverError::Busy)
    }

    /// The first failover that names this node. A fenced node stays fenced.
    pub fn fenced_by(&self) -> Option<Failover> {
        self.peers().fencing.fenced_by().borrow().clone()
    }

    /// Whether a failover names this node.
    pub fn is_fenced(&self) -> bool {
        self.peers().fencing.is_fenced()
    }

    /// Waits until a failover names this node. The future does not keep the host alive.
    pub fn fenced(&self) -> impl Future<Output = Failover> + Send + use<> {
        let mut fenced_by = self.peers().fencing.fenced_by();
        async move {
            let named = fenced_by.wait_for(Option::is_some).await.map(|named| named.clone());
            match named {
                Ok(Some(failover)) => failover,
                Ok(None) | Err(_) => std::future::pending().await,
            }
        }
    }

    /// Asks every known peer once for its failover records, for at most 2 s. Peers of the own region
    /// count too: a failover may name this node with `--without`.
    pub async fn ask_for_failovers(&self) {
        let peers = self.peers();
        // Any call exchanges the records.
        let ask = |(node, _)| peers.call(node, CallKind::Vitals, Bytes::new(), ASK_TIMEOUT);
        tokio::select! {
            biased;
            _ = self.fenced() => {}
            _ = join_all(peers.addresses().into_iter().map(ask)) => {}
        }
    }

    /// Starts a worker that changes the cluster, and stops it when this node is fenced.
    pub(crate) fn spawn_until_fenced<F>(&self, worker: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (fenced, work) = (self.fenced(), worker(self.clone()));
        self.spawn(|_| async move {
            tokio::select! {
                biased;
                _ = fenced => {}
                () = work => {}
            }
        });
    }
}

/// Waits until every replica has processed what it received from fenced nodes.
///
/// Not `async`, so that the future is compiled once, in this crate.
#[inline(never)]
fn drained(host: &Host) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        host.peers().fencing.drained().await;
        let mut replicas = host.replicas();
        replicas.push(host.catalog_replica());
        // Raft takes its messages in order. A replica that has stopped takes none.
        join_all(replicas.iter().map(|replica| replica.raft().with_raft_state(|_| ()))).await;
    })
}
