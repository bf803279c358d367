//! Why files cannot be used, and why a handshake failed, each with what to do about it.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError};

/// Why certificates or keys cannot be used. Never quotes a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct TlsError {
    /// The file, or where else they came from.
    origin: String,
    problem: String,
}

impl TlsError {
    pub(crate) fn new(origin: impl AsRef<Path>, problem: impl Into<String>) -> Self {
        Self { origin: origin.as_ref().display().to_string(), problem: problem.into() }
    }
}

/// Why a TLS handshake failed. No request has crossed the connection.
#[derive(Debug, thiserror::Error)]
#[error("TLS handshake failed: {problem}")]
pub struct HandshakeError {
    problem: String,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Certificate,
    Protocol,
    Timeout,
    Connection,
}

/// What a node certificate is, for those who present another.
pub(crate) const NODE_USAGE: &str =
    "its extended key usage must name both serverAuth and clientAuth";

pub(crate) const NO_EXTENSIONS: &str = "has no extensions, as with X.509 version 1: issue one with a \
    subjectAltName for its hosts and, for a node, extendedKeyUsage=serverAuth,clientAuth";

pub(crate) fn address_as_dns_name(address: IpAddr) -> String {
    format!(
        "has the address {address} as a DNS name, but it must be an IP name: issue one with \
         subjectAltName=IP:{address} in place of DNS:{address}"
    )
}

const UNKNOWN_CA: &str = "the other side's certificate is not signed by a trusted CA: put the \
                          cluster's CA certificate into the CA file";

impl HandshakeError {
    /// The handshake error among the sources of `error`, if there is one.
    pub fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
            // An `io::Error` does not list what it wraps as a source.
            let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            error.downcast_ref().or_else(|| wrapped?.downcast_ref())
        })
    }

    /// The other side took too long.
    pub fn timeout() -> Self {
        Self { problem: "it timed out".to_owned(), cause: Cause::Timeout }
    }

    /// Whether no trusted CA has signed the other side's certificate.
    pub fn is_unknown_ca(&self) -> bool {
        self.problem == UNKNOWN_CA
    }

    /// Whether it will fail again until a certificate or a setting changes.
    pub fn is_permanent(&self) -> bool {
        matches!(self.cause, Cause::Certificate | Cause::Protocol)
    }

    /// `certificate`, `protocol`, `timeout` or `connection`, as a metric's label.
    pub fn label(&self) -> &'static str {
        match self.cause {
            Cause::Certificate => "certificate",
            Cause::Protocol => "protocol",
            Cause::Timeout => "timeout",
            Cause::Connection => "connection",
        }
    }

    pub(crate) fn bad_host(host: &str) -> Self {
        let problem = format!("{host:?} is neither a DNS name nor an IP address");
        Self { problem, cause: Cause::Certificate }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => Self::from(error.clone()),
            None => Self {
                problem: format!("the other side closed the connection ({})", error.kind()),
                cause: Cause::Connection,
            },
        }
    }
}

impl From<rustls::Error> for HandshakeError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "rustls words the rest well enough")]
    fn from(error: rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        let (cause, problem) = match &error {
            InvalidCertificate(error) => (Cause::Certificate, describe_certificate(error)),
            rustls::Error::NoCertificatesPresented => {
                (Cause::Certificate, "the other side presented no certificate".to_owned())
            }
            AlertReceived(AlertDescription::CertificateRequired) => (
                Cause::Certificate,
                "this is a peer port, which admits only nodes: connect to the client port"
                    .to_owned(),
            ),
            AlertReceived(
                alert @ (AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::DecryptError),
            ) => (
                Cause::Certificate,
                format!(
                    "the other side rejected our certificate ({alert:?}): check that it trusts our \
                     CA, that the certificate names the host, and both clocks"
                ),
            ),
            InvalidMessage(rustls::InvalidMessage::InvalidContentType) => (
                Cause::Protocol,
                "the other side does not speak TLS on this port: configure its certificates, or \
                 connect with http:// and without a CA file"
                    .to_owned(),
            ),
            _ => (Cause::Protocol, error.to_string()),
        };
        Self { problem, cause }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls words the rest well enough")]
fn describe_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => UNKNOWN_CA.to_owned(),
        CertificateError::NotValidForNameContext {
            expected: ServerName::IpAddress(address),
            presented,
        } if presented.contains(&format!("DnsName(\"{}\")", IpAddr::from(*address))) => {
            format!("the other side's certificate {}", address_as_dns_name((*address).into()))
        }
        // rustls has no variant for it.
        CertificateError::Other(other)
            if format!("{other:?}").contains("UnsupportedCertVersion") =>
        {
            format!("the other side's certificate {NO_EXTENSIONS}")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("{error}: connect to a host that it names, or issue one that names this host")
        }
        CertificateError::InvalidPurpose => {
            format!("the other side's certificate is not a node certificate: {NODE_USAGE}")
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            format!("{error}: renew the other side's certificate, or correct the clock")
        }
        _ => format!("the other side's certificate is invalid: {error}"),
    }
}
