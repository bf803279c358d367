//! What a node shows its peers and which CAs it trusts, so that a refusal is known before a connection
//! meets it: open connections go on, whatever certificate their ends would show now.

use std::path::Path;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use crate::Certificate;
use crate::certificate::roots;
use crate::verifier::NodeVerifier;

/// The certificates that a node uses on the peer port, in DER.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerTrust {
    /// The node certificate, followed by its intermediates.
    pub chain: Vec<Vec<u8>>,
    /// The CAs whose node certificates it accepts.
    pub cas: Vec<Vec<u8>>,
}

impl PeerTrust {
    /// From what another node has reported.
    pub fn new(chain: Vec<Vec<u8>>, cas: Vec<Vec<u8>>) -> Self {
        Self { chain, cas }
    }

    /// Whether this node would refuse a peer because none of its CAs has signed the peer's certificate.
    pub fn refuses(&self, peer: &Self) -> bool {
        lacks_issuer(&self.cas, &peer.chain)
    }

    /// The CA that has signed the node's own certificate.
    pub fn issuer(&self) -> Option<&[u8]> {
        let has_signed = |ca: &&Vec<u8>| !lacks_issuer(std::slice::from_ref(ca), &self.chain);
        self.cas.iter().find(has_signed).map(Vec::as_slice)
    }

    /// The subject of a certificate; `None` if it is not valid X.509.
    pub fn subject(der: &[u8]) -> Option<String> {
        Certificate::parse(der).map(|certificate| certificate.subject)
    }
}

fn lacks_issuer(cas: &[Vec<u8>], chain: &[Vec<u8>]) -> bool {
    let [cas, chain] = [cas, chain]
        .map(|all| all.iter().map(|der| CertificateDer::from(&der[..])).collect::<Vec<_>>());
    let verifier = roots(Path::new("a node's CAs"), &cas).ok();
    verifier.and_then(|roots| NodeVerifier::new(roots).ok()).is_none_or(|verifier| {
        matches!(
            verifier.verify(&chain, UnixTime::now()),
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            ))
        )
    })
}
