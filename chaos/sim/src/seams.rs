//! The simulated network, clocks and threads as a node's seams.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_consensus::{Clock, Dial, Exit, Offload};
use anchorhold_model::{NodeId, Timestamp};
use anchorhold_server::{Listen, Listening};
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;
use turmoil::net::TcpStream;

use crate::network::PeerSocket;
use crate::world::World;
use crate::{inbox, node};

/// Wall-clock time at which every run begins, in milliseconds since 1970: 2026-01-01.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// The keepalive of peer connections is that of production, so the nodes must find dead ones themselves.
const PEER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const PEER_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// A client's channel to `host:port` that connects, and connects again, when it is used.
///
/// # Errors
/// If the address is none.
pub(crate) fn channel(address: &str) -> Result<Channel, String> {
    let endpoint = endpoint(address)?
        .http2_keep_alive_interval(Duration::from_secs(1))
        .keep_alive_timeout(Duration::from_secs(1));
    let connector = service_fn(|uri: Uri| async move { connect(&uri).await.map(TokioIo::new) });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

fn endpoint(address: &str) -> Result<Endpoint, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| format!("{address} is no address: {error}"))?;
    Ok(endpoint.connect_timeout(Duration::from_millis(500)).keep_alive_while_idle(true))
}

async fn connect(uri: &Uri) -> io::Result<TcpStream> {
    TcpStream::connect((uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80))).await
}

/// Connects a node to its peers over the simulated network.
#[derive(Clone)]
pub(crate) struct SimDial {
    pub(crate) world: Arc<World>,
    pub(crate) node: usize,
}

impl SimDial {
    async fn connect(self, uri: Uri) -> io::Result<TokioIo<PeerSocket<TcpStream>>> {
        let to =
            (0..self.world.sites.len()).find(|to| uri.host() == Some(node::host(*to).as_str()));
        let to = to.ok_or(io::ErrorKind::HostUnreachable)?;
        let stream = connect(&uri).await?;
        Ok(TokioIo::new(PeerSocket::new(&self.world.network, self.node, to, stream)))
    }
}

impl Dial for SimDial {
    fn channel(&self, _peer: NodeId, announced: &str) -> Result<Channel, String> {
        let endpoint = endpoint(announced)?
            .http2_keep_alive_interval(PEER_KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(PEER_KEEP_ALIVE_TIMEOUT);
        let dial = self.clone();
        let connector = service_fn(move |uri: Uri| dial.clone().connect(uri));
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

/// Listens on the simulated network.
pub(crate) struct SimListen {
    pub(crate) world: Arc<World>,
    pub(crate) node: usize,
}

impl Listen for SimListen {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listening>> {
        Box::pin(async move {
            let listener = turmoil::net::TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            let connections = stream::unfold(listener, |listener| async move {
                let accepted = listener.accept().await.map(|(stream, _)| stream);
                Some((accepted, listener))
            });
            let (world, node) = (Arc::clone(&self.world), self.node);
            let connections =
                connections.map(move |stream| Ok(inbox::accept(Arc::clone(&world), node, stream?)));
            Ok(Listening { address, connections: connections.boxed() })
        })
    }
}

/// One node's clocks.
pub(crate) struct SimClock {
    pub(crate) world: Arc<World>,
    pub(crate) node: usize,
}

impl Clock for SimClock {
    fn wall(&self) -> Timestamp {
        let millis = u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX);
        let offset = self.world.sites[self.node].clock_offset_ms.load(Ordering::Relaxed);
        Timestamp((BEGINNING_MS + millis).saturating_add_signed(offset))
    }

    fn monotonic(&self) -> Duration {
        // turmoil cannot delay one host's timers, so they are late only by this clock.
        let lag_us = self.world.sites[self.node].timer_lag_us.load(Ordering::Relaxed);
        self.elapsed() + Duration::from_micros(lag_us)
    }
}

impl SimClock {
    /// Simulated time with this node's drift.
    fn elapsed(&self) -> Duration {
        let micros = self.world.now_us();
        let drift = self.world.sites[self.node].clock_drift_ppm;
        let ahead = i64::try_from(micros).unwrap_or(i64::MAX).saturating_mul(drift) / 1_000_000;
        Duration::from_micros(micros.saturating_add_signed(ahead))
    }
}

/// Everything runs on the one thread there is.
pub(crate) struct Inline;

impl Offload for Inline {
    fn in_place(&self, work: &mut dyn FnMut()) {
        work();
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(std::future::ready(()))
    }
}

/// A node that would end its process: nothing here gives it a reason to.
pub(crate) struct SimExit {
    pub(crate) world: Arc<World>,
    pub(crate) node: usize,
}

impl Exit for SimExit {
    fn exit(&self, reason: &str) {
        self.world.violate(format!("node {} gave up: {reason}", self.node + 1));
    }
}
