//! Certificates, and the TLS connections of nodes and clients.
//!
//! A client uses a [`Connector`]. A node uses [`NodeTls`], which accepts clients, and accepts and
//! dials peers with mutual TLS. All cryptography is rustls' and ring's. A [`Resolver`] keeps peers
//! reachable while DNS fails.
//!
//! Invariant: a channel reports every failure to connect, handshakes included, as a
//! `tonic::ConnectError`, before any request has left.
//!
//! Not here: listening, time limits of incoming handshakes, logs and metrics (`server`).

mod certificate;
mod channel;
mod connector;
mod error;
#[cfg(any(test, feature = "generate"))]
pub mod generate;
#[cfg(feature = "http")]
pub mod http;
mod identity;
mod node;
mod peer_trust;
mod resolver;
mod revocable;
mod verifier;
mod watched;

use std::sync::Arc;

pub use certificate::Certificate;
pub use connector::{Connector, Protocol};
pub use error::{HandshakeError, TlsError};
pub use node::{NodeCertificates, NodeSettings, NodeTls};
pub use peer_trust::PeerTrust;
pub use resolver::Resolver;
pub use revocable::Revocable;

/// The read buffer to put below a TLS stream: one record. rustls itself reads 4 KiB at a time.
pub const READ_BUFFER_BYTES: usize = 16 << 10;

/// Passed explicitly, so that the process-wide default of an application does not matter.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds with a C compiler alone"
)]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests;
