//! Runs the handshakes of one port, each in a task of its own, so that a stalled one delays nobody.
//!
//! A connection holds its permit of the port's connection limit from before its handshake. The first
//! byte tells TLS from plaintext. Dropping the port ends the handshakes that are under way.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_tls::{HandshakeError, NodeTls, READ_BUFFER_BYTES};
use futures::{StreamExt as _, stream};
use metrics::counter;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::task::JoinSet;

use super::failures::Failures;
use super::{Port, reject};
use crate::config::TlsMode;
use crate::node::listen::{Connection, Duplex, Listening};
use crate::telemetry::name;

/// How long a new connection may take to finish its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The content type of a TLS handshake record. No HTTP request begins with it.
const TLS_FIRST_BYTE: u8 = 0x16;

struct Acceptor {
    tls: NodeTls,
    port: Port,
    mode: TlsMode,
    failures: Failures,
}

/// How a connection began.
enum Opening {
    Tls(Box<dyn Duplex>),
    Plaintext(Box<dyn Duplex>),
    /// It ended before its first byte, as the TCP check of a load balancer does.
    Closed,
}

/// The port that yields the connections of `listening` that may be served.
pub(super) fn secure(listening: Listening, tls: &NodeTls, port: Port, mode: TlsMode) -> Listening {
    let failures = Failures::new(port.label());
    let acceptor = Arc::new(Acceptor { tls: tls.clone(), port, mode, failures });
    let state = (listening.connections, JoinSet::new(), acceptor);
    let connections = stream::unfold(
        state,
        |(mut incoming, mut handshakes, acceptor)| async move {
            let next: io::Result<Connection> = loop {
                tokio::select! {
                    accepted = incoming.next() => match accepted? {
                        Ok(connection) => drop(handshakes.spawn(Arc::clone(&acceptor).admit(connection))),
                        Err(error) => break Err(error),
                    },
                    Some(done) = handshakes.join_next() => if let Ok(Some(connection)) = done {
                        break Ok(connection);
                    },
                }
            };
            Some((next, (incoming, handshakes, acceptor)))
        },
    );
    Listening { address: listening.address, connections: connections.fuse().boxed() }
}

impl Acceptor {
    async fn admit(self: Arc<Self>, connection: Connection) -> Option<Connection> {
        let remote = connection.remote().map(|remote| remote.to_string()).unwrap_or_default();
        let layered = connection.layer(|stream| async {
            let opening = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.open(stream)).await;
            match opening.unwrap_or_else(|_| Err(HandshakeError::timeout())) {
                Ok(Opening::Tls(stream)) => return Some(stream),
                Ok(Opening::Plaintext(stream)) if self.mode != TlsMode::Required => {
                    let port = self.port.label();
                    counter!(name::TLS_PLAINTEXT_CONNECTIONS_TOTAL, "port" => port).increment(1);
                    return Some(stream);
                }
                Ok(Opening::Plaintext(stream)) => {
                    self.failures.note("plaintext", &remote, &"the other side does not use TLS");
                    reject::serve(stream, self.port).await;
                }
                Ok(Opening::Closed) => {}
                Err(error) => self.failures.note(error.label(), &remote, &error),
            }
            None
        });
        layered.await
    }

    async fn open(&self, stream: Box<dyn Duplex>) -> Result<Opening, HandshakeError> {
        let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let first = stream.fill_buf().await.ok().and_then(|bytes| bytes.first().copied());
        Ok(match first {
            None => Opening::Closed,
            Some(TLS_FIRST_BYTE) if self.port == Port::Peer => {
                Opening::Tls(Box::new(self.tls.accept_peer(stream).await?))
            }
            Some(TLS_FIRST_BYTE) => Opening::Tls(Box::new(self.tls.accept_client(stream).await?)),
            Some(_) => Opening::Plaintext(Box::new(stream)),
        })
    }
}
