//! Answers on the ports of a node that waits to join a cluster.
//!
//! The ports are bound before the node joins. Unanswered, nodes that wait for each other would each
//! stall until their calls time out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use anchorhold_proto::{Failure, Reason};
use axum::Router;
use axum::extract::Request;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;

use super::Bound;
use super::http::Phase;
use super::listen::Listening;
use super::ports::{HttpPort, stopped};
use crate::api::middleware::connect;

/// Until then connections wait in the backlog, so a quick join refuses nobody.
const GRACE: Duration = Duration::from_secs(1);

const NO_CLUSTER: &str = "this node belongs to no cluster yet and waits to join one; for a new \
                          cluster, run `anchorhold init` on one node";
/// It must not repeat the words of a member's rejection: other waiting nodes read it.
const NO_QUORUM: &str = "this node has an empty data directory and cannot join, because its cluster \
                         has no quorum; run `anchorhold cluster status` on a surviving node";

/// Why the node waits, by its last attempt to join.
#[derive(Clone, Default)]
pub(super) struct WaitCause {
    is_quorum_lost: Arc<AtomicBool>,
}

impl WaitCause {
    /// Takes what each address has answered. Members of every release name a lost quorum only in words.
    pub(super) fn update(&self, answers: &[String]) {
        let is_lost = answers.iter().any(|answer| answer.contains("quorum lost"));
        self.is_quorum_lost.store(is_lost, Ordering::Relaxed);
    }

    pub(super) fn message(&self) -> &'static str {
        if self.is_quorum_lost.load(Ordering::Relaxed) { NO_QUORUM } else { NO_CLUSTER }
    }
}

/// Awaits `joining` while the ports refuse all calls. Returns the ports too.
pub(super) async fn refuse_during<T>(
    bound: Bound,
    phase: &watch::Sender<Phase>,
    cause: &WaitCause,
    joining: impl Future<Output = T>,
) -> (Bound, T) {
    let mut joining = std::pin::pin!(joining);
    if let Ok(joined) = tokio::time::timeout(GRACE, &mut joining).await {
        return (bound, joined);
    }
    phase.send_replace(Phase::WaitingToJoin(cause.clone()));
    let cause = cause.clone();
    let calls: Router = Router::new().fallback(move |request: Request| {
        let failure = Failure::new(Reason::NodeStarting, cause.message());
        connect::unavailable(request.map(Body::new), failure.into())
    });
    // Dropping the sender closes the connections that were accepted meanwhile.
    let (_stop, stopping) = watch::channel(false);
    let (lent, client) = lend(bound.client);
    let served = axum::serve(HttpPort(lent), calls.clone());
    tokio::spawn(served.with_graceful_shutdown(stopped(stopping.clone())).into_future());
    let (lent, peer) = lend(bound.peer);
    tokio::spawn(refuse_peers(lent, calls, stopping));
    let joined = joining.await;
    phase.send_replace(Phase::Opening);
    (Bound { client: client(), peer: peer(), ..bound }, joined)
}

/// Serves only HTTP/2. A peer's TLS handshake ends with the server's first bytes, and a server of both
/// versions would wait for the client's.
async fn refuse_peers(port: Listening, calls: Router, stopping: watch::Receiver<bool>) {
    let server = Server::builder().add_routes(Routes::from(calls));
    drop(server.serve_with_incoming_shutdown(port.connections, stopped(stopping)).await);
}

/// A port's connections, until the returned function takes the port back.
fn lend(port: Listening) -> (Listening, impl FnOnce() -> Listening) {
    let address = port.address;
    let owned = Arc::new(Mutex::new(port.connections));
    let lent = Arc::downgrade(&owned);
    let connections = stream::poll_fn(move |context| match lent.upgrade() {
        Some(connections) => connections.lock().poll_next_unpin(context),
        None => Poll::Ready(None),
    });
    let take_back = move || {
        let connections = std::mem::replace(&mut *owned.lock(), stream::empty().boxed());
        Listening { address, connections }
    };
    (Listening { address, connections: connections.boxed() }, take_back)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::node::listen::Connection;

    fn port(connection: Option<Connection>) -> Listening {
        let connections =
            stream::iter(connection.map(std::io::Result::Ok)).chain(stream::pending());
        Listening { address: ([127, 0, 0, 1], 0).into(), connections: connections.boxed() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_peer_port_of_a_waiting_node_speaks_first() {
        let (mut theirs, ours) = tokio::io::duplex(1 << 10);
        let bound =
            Bound { client: port(None), peer: port(Some(Connection::new(ours))), http: None };
        let (phase, cause) = (watch::Sender::new(Phase::Opening), WaitCause::default());
        let first_byte = tokio::time::timeout(10 * GRACE, theirs.read_u8());
        let (_, first_byte) = refuse_during(bound, &phase, &cause, first_byte).await;
        first_byte.unwrap().unwrap();
    }

    #[test]
    fn init_is_not_advised_while_a_member_reports_a_lost_quorum() {
        let cause = WaitCause::default();
        cause.update(&[format!("a:1: {NO_CLUSTER}"), "b:1: quorum lost: the catalog".to_owned()]);
        assert_eq!(cause.message(), NO_QUORUM);
        cause.update(&[format!("a:1: {NO_QUORUM}")]);
        assert_eq!(cause.message(), NO_CLUSTER);
    }
}
