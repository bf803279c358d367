//! Puts TLS on a node's ports and on its connections to peers.
//!
//! Incoming connections come from the `Listen` seam and get their handshake here. The `Dial` seam
//! returns finished channels, so a node that dials with TLS uses TCP in its place.
//!
//! Not here: certificates and what makes one a node's (the crate `anchorhold-tls`).

mod accept;
mod failures;
mod reload;
mod reject;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anchorhold_consensus::Dial;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::NodeId;
use anchorhold_tls::{NodeTls, Resolver};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use self::failures::Failures;
use super::dial_map::announced_as;
use super::listen::Listening;
use super::system::{dial_each, peer_endpoint, peer_resolver};
use super::{Bound, NodeSeams};
use crate::config::tls::host_of;
use crate::config::{ConfigError, NodeConfig, TlsMode};
use crate::core::Core;

/// A node's TLS, if it has certificates. Without them each method does nothing.
pub(super) struct Tls {
    node: Option<NodeTls>,
    mode: TlsMode,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Client,
    Peer,
    Http,
}

impl Port {
    fn label(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
            Self::Http => "http",
        }
    }
}

impl Tls {
    /// Reads and checks the certificates.
    pub(super) fn load(config: &NodeConfig) -> Result<Self, ConfigError> {
        let node = config.tls_settings().map(NodeTls::load).transpose();
        let node =
            node.map_err(|error| ConfigError { setting: "tls", problem: error.to_string() })?;
        Ok(Self { node, mode: config.tls.mode })
    }

    /// Makes the node dial its peers with TLS, if its mode says so.
    pub(super) fn secure_dial(&self, mut seams: NodeSeams, config: &NodeConfig) -> NodeSeams {
        if let Some(tls) = self.node.clone().filter(|_| self.mode != TlsMode::Allowed) {
            let failures = Arc::new(Failures::new("outgoing"));
            let (resolver, addresses) = (peer_resolver(), config.peer_dial.clone());
            seams.dial = Arc::new(TlsDial { tls, resolver, addresses, failures });
        }
        seams
    }

    /// Makes the ports yield connections whose handshake is done.
    pub(super) fn secure_ports(&self, bound: Bound) -> Bound {
        let Some(tls) = &self.node else { return bound };
        let secure = |listening: Listening, port| accept::secure(listening, tls, port, self.mode);
        Bound {
            client: secure(bound.client, Port::Client),
            peer: secure(bound.peer, Port::Peer),
            ..bound
        }
    }

    /// The same for the HTTP port.
    pub(super) fn secure_http(&self, port: Listening) -> Listening {
        let Some(tls) = &self.node else { return port };
        accept::secure(port, tls, Port::Http, self.mode)
    }

    /// Starts to follow the files, and to report on the certificates.
    pub(super) fn follow_files(self, core: &Arc<Core>) -> Option<JoinHandle<()>> {
        Some(tokio::spawn(reload::run(self.node?, self.mode, Arc::clone(core))))
    }
}

/// Connects where `peer_dial` says, and verifies the host that the peer announced.
struct TlsDial {
    tls: NodeTls,
    resolver: Resolver,
    addresses: BTreeMap<String, String>,
    failures: Arc<Failures>,
}

impl Dial for TlsDial {
    fn channel(&self, _peer: NodeId, announced: &str) -> Result<Channel, String> {
        self.channel_at(announced, self.addresses.get(announced).map_or(announced, String::as_str))
    }

    fn probe_channel(&self, _peer: NodeId, address: &str) -> Result<Channel, String> {
        let endpoint =
            peer_endpoint("https", self.addresses.get(address).map_or(address, String::as_str))?;
        Ok(self.tls.peer_channel(Some(&self.resolver), endpoint, host_of(address), |_| {}))
    }

    fn channels_to_all<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Vec<(SocketAddr, Channel)>> {
        let dialled = self.addresses.get(address).map_or(address, String::as_str);
        Box::pin(dial_each(&self.resolver, dialled, move |at| self.channel_at(address, at)))
    }

    fn unresolved(&self) -> Vec<String> {
        announced_as(&self.addresses, &self.resolver.unresolved())
    }
}

impl TlsDial {
    /// Connects to `address`, and verifies the host of `announced`.
    fn channel_at(&self, announced: &str, address: &str) -> Result<Channel, String> {
        let (failures, remote) = (Arc::clone(&self.failures), announced.to_owned());
        Ok(self.tls.peer_channel(
            Some(&self.resolver),
            peer_endpoint("https", address)?,
            host_of(announced),
            move |error| {
                failures.note(error.label(), &remote, error);
            },
        ))
    }
}
