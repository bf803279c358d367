//! The client's side of TLS: verifies a server, and presents a certificate only if it is given one.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

use crate::certificate::{Bundle, read, roots};
use crate::identity::ClientIdentity;
use crate::{HandshakeError, TlsError, channel, provider};

/// What is spoken inside a TLS connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

impl Protocol {
    pub(crate) fn alpn(self) -> Vec<u8> {
        match self {
            Self::Http1 => b"http/1.1".to_vec(),
            Self::Http2 => b"h2".to_vec(),
        }
    }
}

/// Makes TLS connections to servers. Clones share their CAs and their sessions.
#[derive(Clone)]
pub struct Connector(Arc<Inner>);

struct Inner {
    ca_file: Option<PathBuf>,
    identity: Option<Arc<ClientIdentity>>,
    trust: ArcSwap<Trust>,
}

struct Trust {
    /// What the CAs were read from; empty for the system's.
    pem: Vec<u8>,
    config: Arc<ClientConfig>,
}

impl Connector {
    /// Trusts the CAs in a PEM file, or the system's if none is given. The file is read again for
    /// each connection; while it cannot be used, its last good contents count.
    ///
    /// # Errors
    /// If no CA can be read.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, TlsError> {
        let trust = match ca_file {
            Some(path) => Trust::parse(path, read(path)?)?,
            None => Trust::of_system()?,
        };
        Ok(Self::with(ca_file.map(Path::to_owned), trust))
    }

    /// Trusts the CAs in a PEM text.
    ///
    /// # Errors
    /// If it holds no certificate, or a damaged one.
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        Ok(Self::with(None, Trust::parse(Path::new("the CA certificates"), pem.to_vec())?))
    }

    fn with(ca_file: Option<PathBuf>, trust: Trust) -> Self {
        Self(Arc::new(Inner { ca_file, identity: None, trust: ArcSwap::from_pointee(trust) }))
    }

    /// Presents the certificate in a PEM file to servers that ask for one. Both files are read again for
    /// each such handshake.
    ///
    /// # Errors
    /// If a file cannot be read, the key is not the certificate's, or that is not valid now.
    pub fn with_identity(self, cert_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        let identity = ClientIdentity::new([cert_file, key_file].map(Path::to_owned))?;
        let (ca_file, trust) = (self.0.ca_file.clone(), ArcSwap::new(self.0.trust.load_full()));
        Ok(Self(Arc::new(Inner { ca_file, identity: Some(Arc::new(identity)), trust })))
    }

    /// Runs the handshake on `stream`. The server's certificate must name `host`: a DNS name or an
    /// IP address, with or without brackets. Has no time limit.
    ///
    /// # Errors
    /// An error that wraps a [`HandshakeError`].
    pub async fn connect<S>(
        &self,
        host: &str,
        stream: S,
        protocol: Protocol,
    ) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.handshake(host, stream, protocol).await.map_err(io::Error::other)
    }

    /// A channel that connects with TLS when it is used, whatever the endpoint's scheme. The
    /// endpoint's connect timeout applies to TCP, and three times to the handshake.
    pub fn channel(&self, endpoint: Endpoint) -> Channel {
        let (connector, host) =
            (self.clone(), endpoint.uri().host().unwrap_or_default().to_owned());
        let handshake = move |stream| {
            let (connector, host) = (connector.clone(), host.clone());
            async move { connector.handshake(&host, stream, Protocol::Http2).await }
        };
        channel::lazy(endpoint, None, handshake, |_| {})
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
        protocol: Protocol,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let name = server_name(host)?;
        self.reload().await;
        let mut config = Arc::clone(&self.0.trust.load().config);
        if let Some(identity) = self.0.identity.clone() {
            Arc::make_mut(&mut config).client_auth_cert_resolver = identity;
        }
        let connector = TlsConnector::from(config);
        Ok(connector.with_alpn(vec![protocol.alpn()]).connect(name, stream).await?)
    }

    async fn reload(&self) {
        let Some(path) = &self.0.ca_file else { return };
        if let Ok(pem) = tokio::fs::read(path).await
            && pem != self.0.trust.load().pem
            && let Ok(trust) = Trust::parse(path, pem)
        {
            self.0.trust.store(Arc::new(trust));
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connector").field("ca_file", &self.0.ca_file).finish()
    }
}

impl Trust {
    fn parse(origin: &Path, pem: Vec<u8>) -> Result<Self, TlsError> {
        let roots = roots(origin, &Bundle::parse(origin, &pem)?.der)?;
        Ok(Self::new(pem, roots))
    }

    fn of_system() -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            let problem = "none found: give a CA file, or install the system's CA certificates";
            return Err(TlsError::new("the system's root certificates", problem));
        }
        Ok(Self::new(Vec::new(), roots))
    }

    /// With a session cache of its own: no session outlives the CAs that it was verified by.
    fn new(pem: Vec<u8>, roots: RootCertStore) -> Self {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Self { pem, config: Arc::new(config) }
    }
}

/// The name that a certificate must hold for the host of a URL.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, HandshakeError> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| HandshakeError::bad_host(host))
}
