//! A gRPC channel that connects over TCP and then runs a handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tonic::ConnectError;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::{Service, ServiceExt as _, service_fn};

use crate::resolver::{PeerName, Resolving};
use crate::{HandshakeError, READ_BUFFER_BYTES, Resolver};

/// Round trips of a handshake, at most. The connect timeout allows for one, so each gets as long.
const ROUND_TRIPS: u32 = 3;

/// Connects when it is used, and again after a failure. The endpoint's connect timeout applies to
/// TCP, and three times to the handshake. `on_failure` is told of each failed handshake.
pub(crate) fn lazy<F, S>(
    endpoint: Endpoint,
    resolver: Option<&Resolver>,
    handshake: impl Fn(BufReader<TcpStream>) -> F + Send + Sync + 'static,
    on_failure: impl Fn(&HandshakeError) + Send + Sync + 'static,
) -> Channel
where
    F: Future<Output = Result<S, HandshakeError>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let timeout = endpoint.get_connect_timeout();
    let name = resolver.and_then(|it| Some(it.name(endpoint.uri().authority()?.as_str())));
    let mut tcp = HttpConnector::new_with_resolver(Lookup(name.clone()));
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(timeout);
    tcp.set_keepalive(endpoint.get_tcp_keepalive());
    // This ends a single dead connection to a peer. Unlike a ping, it spares one that is only slow.
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(name.is_some().then_some(std::time::Duration::from_secs(10)));
    let shared = Arc::new((handshake, on_failure, name));
    let connect = service_fn(move |uri: Uri| {
        let (connecting, shared) = (tcp.clone().oneshot(uri), Arc::clone(&shared));
        async move {
            let (handshake, on_failure, name) = &*shared;
            let stream = connecting.await.map_err(|error| ConnectError(error.into()))?;
            let address = stream.inner().peer_addr().ok();
            let handshake =
                handshake(BufReader::with_capacity(READ_BUFFER_BYTES, stream.into_inner()));
            let stream = match timeout {
                Some(timeout) => {
                    tokio::time::timeout(timeout.saturating_mul(ROUND_TRIPS), handshake)
                        .await
                        .unwrap_or_else(|_| Err(HandshakeError::timeout()))
                }
                None => handshake.await,
            };
            if let (Ok(_), Some(name), Some(address)) = (&stream, name, address) {
                name.note_connected(address);
            }
            stream.map(TokioIo::new).map_err(|error| {
                on_failure(&error);
                ConnectError(error.into())
            })
        }
    });
    // Not `connect_with_connector_lazy`, whose timeout is no `ConnectError`.
    Channel::new(connect, endpoint)
}

/// Resolves a channel's host: through a [`Resolver`], or else directly.
#[derive(Clone)]
struct Lookup(Option<Arc<PeerName>>);

impl Service<Name> for Lookup {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Resolving<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, host: Name) -> Self::Future {
        let name = self.0.clone();
        Box::pin(async move {
            let addresses = match name {
                Some(name) => name.resolve().await,
                None => GaiResolver::new().oneshot(host).await.map(Vec::from_iter),
            };
            addresses.map(Vec::into_iter)
        })
    }
}
