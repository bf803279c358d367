//! A node's TLS: its certificates, kept up with their files, and its handshakes.
//!
//! Peers speak TLS 1.3 and never resume a session, so each peer connection has shown a certificate.
//! That certificate is kept while the connection is open, and verified again after each reload.
//!
//! Invariants: files that cannot work are never put to use; once [`NodeTls::reload`] has taken a CA
//! out, no connection that depended on it reads or writes again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, ServerConfig};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, client, server};
use tonic::transport::{Channel, Endpoint};

use crate::certificate::{Bundle, roots};
use crate::connector::server_name;
use crate::error::NODE_USAGE;
use crate::identity::{Identity, names};
use crate::verifier::NodeVerifier;
use crate::watched::{File, Watched};
use crate::{
    Certificate, HandshakeError, PeerTrust, Protocol, Resolver, Revocable, TlsError, channel,
    provider,
};

/// Where a node's certificates are, and which hosts they must name.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The node certificate, followed by its intermediates.
    pub cert_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
    /// The CAs whose node certificates are trusted.
    pub ca_file: PathBuf,
    /// The certificate file and the key file that clients are served with, unless they ask for a host that
    /// only the node's certificate names.
    pub client_port_files: Option<[PathBuf; 2]>,
    /// The host at which peers reach this node.
    pub peer_host: String,
    /// The host at which clients reach this node.
    pub client_host: String,
}

/// The certificates that a node depends on. Of a chain, the one that expires first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCertificates {
    /// The node's own.
    pub node: Certificate,
    /// The CA that has issued it.
    pub ca: Certificate,
    /// The one that clients are served with, if that is another.
    pub client_port: Option<Certificate>,
}

/// The TLS of one node. Clones share everything.
#[derive(Clone)]
pub struct NodeTls(Arc<Inner>);

struct Inner {
    settings: NodeSettings,
    files: Mutex<Files>,
    cluster: ArcSwap<Cluster>,
    client_port: ArcSwapOption<ClientPort>,
    /// Held while `cluster` is replaced, so that no connection is added unverified meanwhile.
    peers: Mutex<Vec<OpenPeer>>,
}

/// Reloaded apart: a mistake in one set must not hold up the renewal of the other.
struct Files {
    cluster: Watched<3>,
    client_port: Option<Watched<2>>,
}

/// What is made of the node certificate, its key and the CAs.
struct Cluster {
    verifier: Arc<NodeVerifier>,
    peer_acceptor: TlsAcceptor,
    peer_connector: TlsConnector,
    client_port: ClientPort,
    ca: Certificate,
    trust: PeerTrust,
}

struct ClientPort {
    config: Arc<ServerConfig>,
    leaf: CertificateDer<'static>,
    certificate: Certificate,
}

/// A peer connection, in either direction.
struct OpenPeer {
    chain: Vec<CertificateDer<'static>>,
    /// It is verified again as of this time: expiry does not end an open connection.
    opened: UnixTime,
    /// Dropping it breaks the connection.
    trust: oneshot::Sender<()>,
}

impl NodeTls {
    /// Reads and checks the files. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read, or peers or clients would refuse the certificate.
    pub fn load(settings: NodeSettings) -> Result<Self, TlsError> {
        let paths = [&settings.cert_file, &settings.key_file, &settings.ca_file].map(Clone::clone);
        let has_other = settings.client_port_files.is_some();
        let (cluster_files, cluster) =
            Watched::load(paths, |files| Cluster::parse(files, &settings, has_other))?;
        let load = |paths| Watched::load(paths, |it| ClientPort::parse(it, &settings, &cluster));
        let (client_port_files, client_port) =
            settings.client_port_files.clone().map(load).transpose()?.unzip();
        Ok(Self(Arc::new(Inner {
            settings,
            files: Mutex::new(Files { cluster: cluster_files, client_port: client_port_files }),
            cluster: ArcSwap::from_pointee(cluster),
            client_port: ArcSwapOption::from_pointee(client_port),
            peers: Mutex::default(),
        })))
    }

    /// Reads the files, and puts changed ones to use if the call before has seen the same contents.
    /// Breaks the connections of peers that are no longer trusted. Returns whether anything
    /// changed. Blocks.
    ///
    /// # Errors
    /// As [`Self::load`]. The last good contents of those files stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Inner { settings, files, cluster, client_port, peers } = &*self.0;
        let mut files = files.lock();
        let is_named =
            client_port.load().as_ref().is_some_and(|it| it.names(&settings.client_host));
        let changed = files.cluster.poll(|it| Cluster::parse(it, settings, is_named)).map(|new| {
            let Some(new) = new else { return false };
            let mut peers = peers.lock();
            peers.retain(|peer| new.verifier.verify(&peer.chain, peer.opened).is_ok());
            cluster.store(Arc::new(new));
            true
        });
        if let Some(files) = &mut files.client_port
            && let Some(new) = files.poll(|it| ClientPort::parse(it, settings, &cluster.load()))?
        {
            client_port.store(Some(Arc::new(new)));
            return changed.map(|_| true);
        }
        changed
    }

    /// The certificates in use.
    pub fn certificates(&self) -> NodeCertificates {
        let cluster = self.0.cluster.load();
        NodeCertificates {
            node: cluster.client_port.certificate.clone(),
            ca: cluster.ca.clone(),
            client_port: self.0.client_port.load_full().map(|port| port.certificate.clone()),
        }
    }

    /// The chain and the CAs in use on the peer port.
    pub fn peer_trust(&self) -> PeerTrust {
        self.0.cluster.load().trust.clone()
    }

    /// Runs the server's handshake with a client, which needs no certificate. Has no time limit.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn accept_client<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<server::TlsStream<S>, HandshakeError> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let config = {
            let (hello, cluster) = (start.client_hello(), self.0.cluster.load());
            // A client that dials an IP address names no host.
            let host = hello.server_name().unwrap_or(&self.0.settings.client_host);
            let (own, other) = (&cluster.client_port, self.0.client_port.load());
            let other = other.as_deref().filter(|other| other.names(host) || !own.names(host));
            Arc::clone(&other.unwrap_or(own).config)
        };
        Ok(start.into_stream(config).await?)
    }

    /// Runs the server's handshake with a peer, which needs a node certificate. Has no time limit.
    /// The peer waits for the first byte that is written, as HTTP/2 servers do at once.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn accept_peer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<Revocable<server::TlsStream<S>>, HandshakeError> {
        let cluster = self.0.cluster.load_full();
        let stream = cluster.peer_acceptor.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        self.track(stream, chain, &cluster)
    }

    /// A channel to a peer, which connects to `endpoint` when it is used, and demands a node
    /// certificate that names `host`. `on_failure` is told of each failed handshake.
    /// The endpoint is looked up with `resolver`, if there is one.
    pub fn peer_channel(
        &self,
        resolver: Option<&Resolver>,
        endpoint: Endpoint,
        host: &str,
        on_failure: impl Fn(&HandshakeError) + Send + Sync + 'static,
    ) -> Channel {
        let (tls, host) = (self.clone(), host.to_owned());
        let handshake = move |stream| {
            let (tls, host) = (tls.clone(), host.clone());
            async move { tls.connect_peer(&host, stream).await }
        };
        channel::lazy(endpoint, resolver, handshake, on_failure)
    }

    pub(crate) async fn connect_peer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> Result<Revocable<client::TlsStream<S>>, HandshakeError> {
        let cluster = self.0.cluster.load_full();
        let mut stream = cluster.peer_connector.connect(server_name(host)?, stream).await?;
        // In TLS 1.3 the client finishes before the server has judged its certificate. The server's
        // first bytes, its HTTP/2 settings, prove that it has accepted.
        if stream.fill_buf().await?.is_empty() {
            return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
        }
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        self.track(stream, chain, &cluster)
    }

    /// Ties a peer connection to the trust in its chain, which `verified_by` has accepted.
    fn track<S: Unpin>(
        &self,
        stream: S,
        chain: Vec<CertificateDer<'static>>,
        verified_by: &Arc<Cluster>,
    ) -> Result<Revocable<S>, HandshakeError> {
        let opened = UnixTime::now();
        let mut peers = self.0.peers.lock();
        let current = self.0.cluster.load_full();
        if !Arc::ptr_eq(&current, verified_by) {
            current.verifier.verify(&chain, opened)?;
        }
        let (stream, trust) = Revocable::new(stream);
        peers.retain(|peer| !peer.trust.is_closed());
        peers.push(OpenPeer { chain, opened, trust });
        Ok(stream)
    }
}

impl Cluster {
    /// `is_named_elsewhere` says whether the client port's certificate names the host for clients.
    fn parse(
        [cert, key, ca]: [File<'_>; 3],
        settings: &NodeSettings,
        is_named_elsewhere: bool,
    ) -> Result<Self, TlsError> {
        let mut hosts = vec![settings.peer_host.as_str()];
        hosts.extend((!is_named_elsewhere).then_some(settings.client_host.as_str()));
        let identity = Identity::parse(cert, key, &hosts)?;
        if !identity.leaf.is_node {
            let problem =
                format!("not a node certificate: {NODE_USAGE}, and it must not be a CA's");
            return Err(TlsError::new(cert.0, problem));
        }
        let cas = Bundle::parse(ca.0, ca.1)?;
        let verifier = Arc::new(verifier(ca.0, &cas.der)?);

        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(identity.resolver());
        server.alpn_protocols = vec![Protocol::Http2.alpn()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(identity.resolver());
        client.alpn_protocols = vec![Protocol::Http2.alpn()];
        client.resumption = Resumption::disabled();

        let owned = |all: &[CertificateDer<'_>]| all.iter().map(|der| der.to_vec()).collect();
        Ok(Self {
            trust: PeerTrust::new(owned(identity.chain()), owned(&cas.der)),
            ca: issuer(&identity, cert.0, &cas, ca.0)?,
            verifier,
            peer_acceptor: Arc::new(server).into(),
            peer_connector: Arc::new(client).into(),
            client_port: ClientPort::new(identity),
        })
    }
}

fn verifier(ca_file: &Path, cas: &[CertificateDer<'_>]) -> Result<NodeVerifier, TlsError> {
    NodeVerifier::new(roots(ca_file, cas)?)
        .map_err(|error| TlsError::new(ca_file, error.to_string()))
}

/// The CA by which peers would accept `identity`; of several, the one that lasts longest.
fn issuer(
    identity: &Identity,
    cert_file: &Path,
    cas: &Bundle,
    ca_file: &Path,
) -> Result<Certificate, TlsError> {
    let mut issuers = Vec::new();
    let mut problem = format!(
        "the certificate is not signed by a CA in {}: add its CA there, and put intermediates \
         after the certificate in this file",
        ca_file.display()
    );
    for (der, ca) in cas.der.iter().zip(&cas.certificates) {
        let verifier = verifier(ca_file, std::slice::from_ref(der))?;
        match verifier.verify(identity.chain(), UnixTime::now()) {
            Ok(()) => issuers.push(ca),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => {}
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
                "an intermediate certificate has expired: renew it".clone_into(&mut problem);
            }
            Err(error) => problem = format!("peers would refuse the certificate: {error}"),
        }
    }
    let issuer = issuers.into_iter().max_by_key(|ca| ca.not_after);
    issuer.cloned().ok_or_else(|| TlsError::new(cert_file, problem))
}

impl ClientPort {
    /// It or the node's certificate must name the host for clients.
    fn parse(
        [cert, key]: [File<'_>; 2],
        settings: &NodeSettings,
        cluster: &Cluster,
    ) -> Result<Self, TlsError> {
        let host = Some(&*settings.client_host).filter(|host| !cluster.client_port.names(host));
        Identity::parse(cert, key, host.as_slice()).map(Self::new)
    }

    fn names(&self, host: &str) -> bool {
        names(&self.leaf, host)
    }

    fn new(identity: Identity) -> Self {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_no_client_auth()
            .with_cert_resolver(identity.resolver());
        config.alpn_protocols = vec![Protocol::Http2.alpn(), Protocol::Http1.alpn()];
        let leaf = identity.chain()[0].clone();
        Self { config: Arc::new(config), leaf, certificate: identity.first_to_expire }
    }
}
