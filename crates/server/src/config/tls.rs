//! The settings of TLS, and the rules between them. The files are read when the node starts.

use std::net::SocketAddr;
use std::path::PathBuf;

use anchorhold_tls::NodeSettings;
use serde::{Deserialize, Serialize};

use super::{ConfigError, NodeConfig, wrong};

/// Certificates and keys, as PEM files. Without them all ports speak plaintext.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// The node's certificate, followed by its intermediates. Its extended key usage must include both
    /// serverAuth and clientAuth. Its subject alternative names must include the host of
    /// `peer_advertised`, and that of `client_advertised` unless `client_port_cert_file` names it.
    pub cert_file: Option<PathBuf>,
    /// The private key of `cert_file`, unencrypted, in PKCS #8, PKCS #1 or SEC1 form. It may be RSA of
    /// 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519.
    pub key_file: Option<PathBuf>,
    /// The cluster's CA, or several CAs during a rotation. The peer port accepts every node certificate
    /// that one of them has signed, so use a CA for this cluster alone. Removing a CA closes the peer
    /// connections that depend on it.
    pub ca_file: Option<PathBuf>,
    /// A second certificate with its intermediates, such as a publicly trusted one. The client and HTTP
    /// ports present it, unless the caller asks for a host that only `cert_file` names. One of the two
    /// certificates must name the host of `client_advertised`.
    pub client_port_cert_file: Option<PathBuf>,
    /// The private key of `client_port_cert_file`.
    pub client_port_key_file: Option<PathBuf>,
    /// With `required`, the node uses only TLS. With `preferred`, all ports also accept plaintext, and
    /// the node connects to its peers with TLS. With `allowed`, all ports accept both, and it connects
    /// in plaintext. To move a running cluster to TLS, do three rolling restarts: with `allowed`,
    /// `preferred` and `required`. The first two need `insecure` unless the node listens only on
    /// loopback.
    pub mode: TlsMode,
}

/// Whether a node with certificates still speaks plaintext. Nodes in neighbouring modes can talk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Accepts TLS and plaintext; dials plaintext.
    Allowed,
    /// Accepts TLS and plaintext; dials TLS.
    Preferred,
    /// Accepts and dials TLS only.
    #[default]
    Required,
}

impl TlsConfig {
    /// Whether the node has a certificate.
    pub fn is_enabled(&self) -> bool {
        self.cert_file.is_some()
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let node = [
            ("tls.cert_file", &self.cert_file),
            ("tls.key_file", &self.key_file),
            ("tls.ca_file", &self.ca_file),
        ];
        let client_port = [
            ("tls.client_port_cert_file", &self.client_port_cert_file),
            ("tls.client_port_key_file", &self.client_port_key_file),
        ];
        if *self != Self::default()
            && let Some((setting, _)) = node.iter().find(|(_, file)| file.is_none())
        {
            let problem = "is missing: TLS needs tls.cert_file, tls.key_file and tls.ca_file";
            return Err(wrong(setting, problem));
        }
        if let [(given, Some(_)), (missing, None)] | [(missing, None), (given, Some(_))] =
            client_port
        {
            return Err(wrong(missing, format!("is missing, and {given} needs it")));
        }
        Ok(())
    }

    /// Why the node must not listen on `address`, which is beyond loopback, unless it is `insecure`.
    pub(super) fn exposure(&self, address: SocketAddr) -> Option<String> {
        if !self.is_enabled() {
            return Some(format!(
                "{address} can be reached from other machines, and without TLS nothing is \
                 encrypted: anyone on the network could read keys and anchors. Set tls.cert_file, \
                 tls.key_file and tls.ca_file (`anchorhold cert --help`), listen on 127.0.0.1, or \
                 pass --insecure on a test network"
            ));
        }
        (self.mode != TlsMode::Required).then(|| {
            format!(
                "{address} can be reached from other machines, and this tls.mode lets anyone in \
                 without TLS. Set tls.mode to \"required\", or pass --insecure while the cluster \
                 moves to TLS"
            )
        })
    }
}

impl NodeConfig {
    /// The files of TLS and the hosts that they must name; `None` without TLS.
    pub(crate) fn tls_settings(&self) -> Option<NodeSettings> {
        let tls = self.tls.clone();
        let host = |advertised: &Option<String>, address: SocketAddr| match advertised {
            Some(advertised) => host_of(advertised).to_owned(),
            None => address.ip().to_string(),
        };
        Some(NodeSettings {
            cert_file: tls.cert_file?,
            key_file: tls.key_file?,
            ca_file: tls.ca_file?,
            client_port_files: tls
                .client_port_cert_file
                .zip(tls.client_port_key_file)
                .map(Into::into),
            peer_host: host(&self.peer_advertised, self.peer_address),
            client_host: host(&self.client_advertised, self.client_address),
        })
    }
}

/// The host of `host:port`.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: &str = "tls.cert_file = 'c'\ntls.key_file = 'k'\ntls.ca_file = 'a'\n";

    fn check(text: &str) -> Result<(), ConfigError> {
        NodeConfig::from_toml(text).unwrap().validate()
    }

    #[test]
    fn only_required_tls_listens_beyond_loopback_without_insecure() {
        let open = format!("{FILES}peer_address = '10.1.2.3:6481'\n");
        assert_eq!(check(&open), Ok(()));
        for mode in ["allowed", "preferred"] {
            let mode = format!("tls.mode = '{mode}'\n");
            assert!(check(&format!("{open}{mode}")).unwrap_err().problem.contains("tls.mode"));
            assert_eq!(check(&format!("{open}{mode}insecure = true")), Ok(()));
            assert_eq!(check(&format!("{FILES}{mode}")), Ok(()));
        }
    }

    #[test]
    fn a_missing_file_is_named() {
        let missing = |text: &str| check(text).unwrap_err().setting;
        assert_eq!(missing("tls.cert_file = 'c'\ntls.key_file = 'k'"), "tls.ca_file");
        assert_eq!(missing("tls.mode = 'allowed'"), "tls.cert_file");
        assert_eq!(missing("tls.client_port_cert_file = 'p'"), "tls.cert_file");
        let half = format!("{FILES}tls.client_port_cert_file = 'p'");
        assert_eq!(missing(&half), "tls.client_port_key_file");
    }
}
