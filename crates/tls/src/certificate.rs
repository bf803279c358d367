//! Reads certificates from PEM, and what they say.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::TlsError;

/// How long before its expiry a certificate should be renewed, at most.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(30 * 86_400);
/// 9999-12-31T23:59:59Z, the last time that X.509 and RFC 3339 can write.
const SECONDS_MAX: u64 = 253_402_300_799;

/// What a certificate says. Nothing in it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's distinguished name, such as `CN=n1`.
    pub subject: String,
    /// The DNS names and IP addresses among its subject alternative names.
    pub hosts: Vec<String>,
    /// When it becomes valid.
    pub not_before: SystemTime,
    /// When it expires.
    pub not_after: SystemTime,
    /// Whether it may sign other certificates.
    pub is_ca: bool,
    /// Whether it is a node certificate: no CA's, with an extended key usage that names both
    /// serverAuth and clientAuth.
    pub is_node: bool,
}

impl Certificate {
    /// The certificates of a PEM file, in its order; at least one.
    ///
    /// # Errors
    /// If the file cannot be read, holds no certificate, or holds a damaged one.
    pub fn read_all(path: impl AsRef<Path>) -> Result<Vec<Self>, TlsError> {
        let path = path.as_ref();
        Ok(Bundle::parse(path, &read(path)?)?.certificates)
    }

    /// Whether it is time to renew it: from 30 days before it expires, or in the last third of its
    /// lifetime if that is shorter.
    pub fn expires_soon(&self, now: SystemTime) -> bool {
        self.renewal_time() <= now
    }

    /// From when on [`Self::expires_soon`] holds.
    pub fn renewal_time(&self) -> SystemTime {
        let lifetime = self.not_after.duration_since(self.not_before).unwrap_or_default();
        self.not_after - RENEWAL_TIME_MAX.min(lifetime / 3)
    }

    /// `None` if `der` is no X.509 certificate.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = parsed.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let usage = parsed.extended_key_usage().ok()?;
        let has_both =
            usage.is_some_and(|usage| usage.value.server_auth && usage.value.client_auth);
        Some(Self {
            subject: parsed.subject().to_string(),
            hosts: names.filter_map(host).collect(),
            not_before: system_time(parsed.validity().not_before),
            not_after: system_time(parsed.validity().not_after),
            is_ca: parsed.is_ca(),
            is_node: has_both && !parsed.is_ca(),
        })
    }
}

/// The certificates of one PEM text: a chain, or several CAs. Never empty.
pub(crate) struct Bundle {
    pub(crate) der: Vec<CertificateDer<'static>>,
    /// What each of `der` says.
    pub(crate) certificates: Vec<Certificate>,
}

impl Bundle {
    /// Skips sections that are no certificates. `origin` names the text in errors.
    pub(crate) fn parse(origin: &Path, pem: &[u8]) -> Result<Self, TlsError> {
        // The parser's own errors quote lines, which may be those of a key.
        let der: Vec<_> = CertificateDer::pem_slice_iter(pem_text(origin, pem)?.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|_| TlsError::new(origin, "the PEM text is damaged or incomplete"))?;
        if der.is_empty() {
            return Err(TlsError::new(origin, "no PEM certificate found (BEGIN CERTIFICATE)"));
        }
        let certificates = der.iter().map(|der| Certificate::parse(der)).collect::<Option<_>>();
        let certificates = certificates
            .ok_or_else(|| TlsError::new(origin, "a certificate is not valid X.509"))?;
        Ok(Self { der, certificates })
    }
}

/// The text of a PEM file in UTF-8, or in the UTF-16 that a byte-order mark announces.
pub(crate) fn pem_text(origin: &Path, bytes: &[u8]) -> Result<String, TlsError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without its mark has zero bytes.
    if let Some(at) = text.find(|it| it == '\0' || (is_malformed && it == '\u{fffd}')) {
        let line = text[..at].split('\n').count();
        let problem = format!("line {line} is not text in UTF-8; save the file as PEM in UTF-8");
        return Err(TlsError::new(origin, problem));
    }
    // Files that were joined have a mark each.
    Ok(text.replace('\u{feff}', ""))
}

/// Whether `der` is a certificate without extensions, as each of X.509 version 1 is.
pub(crate) fn lacks_extensions(der: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(der).is_ok_and(|(_, it)| it.extensions().is_empty())
}

/// Trusts these certificates as CAs.
pub(crate) fn roots(origin: &Path, cas: &[CertificateDer<'_>]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for der in cas {
        roots.add(der.clone()).map_err(|error| {
            TlsError::new(origin, format!("a certificate cannot be used as a CA: {error}"))
        })?;
    }
    Ok(roots)
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::new(path, format!("cannot be read: {error}")))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(name) = name {
        return Some((*name).to_owned());
    }
    let GeneralName::IPAddress(bytes) = name else { return None };
    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
    Some(address.ok()?.to_string())
}

fn system_time(time: ASN1Time) -> SystemTime {
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0).min(SECONDS_MAX);
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}
