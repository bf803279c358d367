//! Answers on the ports of a node that waits to join a cluster.
//!
//! The ports are bound before the node joins. Unanswered, nodes that wait for each other would each
//! stall until their calls time out.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anchorhold_proto::{Failure, Reason};
use axum::Router;
use axum::extract::Request;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::body::Body;

use super::Bound;
use super::http::Phase;
use super::listen::Listening;
use super::ports::{HttpPort, stopped};
use crate::api::middleware::connect;

/// Until then connections wait in the backlog, so a quick join refuses nobody.
const GRACE: Duration = Duration::from_secs(1);

pub(super) const PROBLEM: &str = "this node belongs to no cluster yet and waits to join one; for \
                                  a new cluster, run `anchorhold init` on one node";

/// Awaits `joining` while the ports refuse all calls. Returns the ports too.
pub(super) async fn refuse_during<T>(
    bound: Bound,
    phase: &watch::Sender<Phase>,
    joining: impl Future<Output = T>,
) -> (Bound, T) {
    let mut joining = std::pin::pin!(joining);
    if let Ok(joined) = tokio::time::timeout(GRACE, &mut joining).await {
        return (bound, joined);
    }
    let calls = Router::new().fallback(|request: Request| {
        let failure = Failure::new(Reason::NodeStarting, PROBLEM);
        connect::unavailable(request.map(Body::new), failure.into())
    });
    phase.send_replace(Phase::WaitingToJoin);
    // Dropping the sender closes the connections that were accepted meanwhile.
    let (_stop, stopping) = watch::channel(false);
    let client = lend(bound.client, calls.clone(), &stopping);
    let peer = lend(bound.peer, calls, &stopping);
    let joined = joining.await;
    phase.send_replace(Phase::Opening);
    (Bound { client: client(), peer: peer(), ..bound }, joined)
}

/// Serves a port until the returned function takes it back.
fn lend(
    port: Listening,
    router: Router,
    stopping: &watch::Receiver<bool>,
) -> impl FnOnce() -> Listening + use<> {
    let address = port.address;
    let owned = Arc::new(Mutex::new(port.connections));
    let lent = Arc::downgrade(&owned);
    let connections = stream::poll_fn(move |context| match lent.upgrade() {
        Some(connections) => connections.lock().poll_next_unpin(context),
        None => Poll::Ready(None),
    });
    let port = HttpPort(Listening { address, connections: connections.boxed() });
    let served = axum::serve(port, router).with_graceful_shutdown(stopped(stopping.clone()));
    tokio::spawn(served.into_future());
    move || {
        let connections = std::mem::replace(&mut *owned.lock(), stream::empty().boxed());
        Listening { address, connections }
    }
}
