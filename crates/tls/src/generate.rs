//! Creates a CA and issues certificates with it. New keys are ECDSA P-256.
//!
//! Certificates carry key identifiers, key usages and basic constraints, which strict verifiers
//! demand. Input and output are PEM text.
//!
//! Not here: reading and writing files.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, DnsName};
use time::OffsetDateTime;

/// The longest lifetime of a certificate: a hundred years.
pub const DAYS_MAX: u32 = 36_500;
/// X.509's limit for a common name.
const NAME_CHARACTERS_MAX: usize = 64;
/// A certificate is valid from this long before it is issued, for machines whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(3600);

/// A CA: its certificate, and the key that signs.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    not_after: OffsetDateTime,
}

/// What a certificate may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Server and client authentication: serves clients, and opens the peer port of other nodes.
    Node,
    /// Client authentication alone: does not open a peer port.
    Client,
}

/// The certificate that [`Authority::issue`] is asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// The subject's common name, of 1 to 64 characters.
    pub name: String,
    /// DNS names and IP addresses, without ports. A node needs at least one.
    pub hosts: Vec<String>,
    /// What the certificate may be used for.
    pub kind: Kind,
    /// The lifetime, from 1 to [`DAYS_MAX`]. A certificate ends with its CA at the latest.
    pub days: u32,
}

/// A new certificate and its private key. Not `Debug`, so that the key reaches no log.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate_pem: String,
    /// The private key, as PKCS #8.
    pub key_pem: String,
}

/// Why a CA or a certificate could not be made.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// The common name is empty, too long or not printable.
    #[error("a name has 1 to {NAME_CHARACTERS_MAX} printable characters")]
    Name,
    /// The lifetime is out of range.
    #[error("a certificate lasts 1 to {DAYS_MAX} days")]
    Days,
    /// A host cannot be named in a certificate.
    #[error("{0:?} is neither a DNS name nor the IP address of a host")]
    Host(String),
    /// A node's certificate was asked for without a host.
    #[error("a node's certificate needs at least one host")]
    NoHost,
    /// The CA's certificate cannot be read.
    #[error("the CA's certificate is not a PEM certificate")]
    Certificate,
    /// The CA's key cannot be read.
    #[error("the CA's key is not an unencrypted PKCS #8 key in PEM (BEGIN PRIVATE KEY)")]
    Key,
    /// None of the given certificates is that of the key.
    #[error("the CA's key does not belong to its certificate")]
    KeyMismatch,
    /// The given certificate may not sign others.
    #[error("the certificate is not that of a CA")]
    NotCa,
    /// The CA has expired.
    #[error("the CA's certificate has expired")]
    Expired,
    /// Making a key or a signature failed.
    #[error("cannot sign the certificate")]
    Sign(#[from] rcgen::Error),
}

impl Authority {
    /// Creates a self-signed CA with the common name `name`, valid for `days` days.
    ///
    /// # Errors
    /// If the name or the lifetime is out of range.
    pub fn new(name: &str, days: u32) -> Result<Self, GenerateError> {
        let mut params = params(name, days, now())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate_pem = params.self_signed(&key)?.pem();
        let not_after = params.not_after;
        Ok(Self { issuer: Issuer::new(params, key), certificate_pem, not_after })
    }

    /// Opens an existing CA. `certificate` may be a bundle: the one that belongs to `key` is used.
    ///
    /// # Errors
    /// If either cannot be read, they do not belong together, or the certificate is not a CA's.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, GenerateError> {
        let bundle = CertificateDer::pem_slice_iter(certificate.as_bytes());
        let bundle: Vec<_> =
            bundle.collect::<Result<_, _>>().map_err(|_| GenerateError::Certificate)?;
        if bundle.is_empty() {
            return Err(GenerateError::Certificate);
        }
        let key = KeyPair::from_pem(key).map_err(|_| GenerateError::Key)?;
        for der in &bundle {
            let (_, parsed) =
                x509_parser::parse_x509_certificate(der).map_err(|_| GenerateError::Certificate)?;
            if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
                continue;
            }
            if !parsed.is_ca() {
                return Err(GenerateError::NotCa);
            }
            return Ok(Self {
                issuer: Issuer::from_ca_cert_der(der, key)?,
                certificate_pem: certificate.to_owned(),
                not_after: parsed.validity().not_after.to_datetime(),
            });
        }
        Err(GenerateError::KeyMismatch)
    }

    /// The CA's certificate, which nodes and clients trust.
    pub fn certificate_pem(&self) -> String {
        self.certificate_pem.clone()
    }

    /// The CA's private key, as PKCS #8.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Makes a new key, and signs a certificate for it.
    ///
    /// # Errors
    /// If the request is out of range, or the CA has expired.
    pub fn issue(&self, request: &Request) -> Result<Issued, GenerateError> {
        self.issue_at(request, now())
    }

    /// As [`Self::issue`], with the lifetime counted from `now`.
    ///
    /// # Errors
    /// If the request is out of range, or the CA has expired by `now`.
    pub fn issue_at(&self, request: &Request, now: SystemTime) -> Result<Issued, GenerateError> {
        if self.not_after <= OffsetDateTime::from(now) {
            return Err(GenerateError::Expired);
        }
        let mut params = params(&request.name, request.days, now)?;
        params.not_after = params.not_after.min(self.not_after);
        params.subject_alt_names =
            request.hosts.iter().map(|host| alternative_name(host)).collect::<Result<_, _>>()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match request.kind {
            Kind::Node if request.hosts.is_empty() => return Err(GenerateError::NoHost),
            Kind::Node => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Kind::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { certificate_pem, key_pem: key.serialize_pem() })
    }
}

#[expect(clippy::disallowed_methods, reason = "certificates are verified against the real clock")]
fn now() -> SystemTime {
    SystemTime::now()
}

/// What the certificates of CAs, nodes and clients have in common.
fn params(name: &str, days: u32, now: SystemTime) -> Result<CertificateParams, GenerateError> {
    if !(1..=NAME_CHARACTERS_MAX).contains(&name.chars().count()) || name.contains(char::is_control)
    {
        return Err(GenerateError::Name);
    }
    if !(1..=DAYS_MAX).contains(&days) {
        return Err(GenerateError::Days);
    }
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - BACKDATING).into();
    params.not_after = (now + Duration::from_secs(u64::from(days) * 86_400)).into();
    Ok(params)
}

/// An IP address, a DNS name, or a DNS name whose first label is `*`.
fn alternative_name(host: &str) -> Result<SanType, GenerateError> {
    let bad = || GenerateError::Host(host.to_owned());
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    match bare.parse::<IpAddr>() {
        // What a node listens on, but nothing that anybody dials.
        Ok(address) if address.is_unspecified() => Err(bad()),
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => {
            let name = host.strip_suffix('.').unwrap_or(host);
            DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)).map_err(|_| bad())?;
            Ok(SanType::DnsName(name.try_into().map_err(|_| bad())?))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(host: &str, days: u32) -> Request {
        Request { name: "n1".to_owned(), hosts: vec![host.to_owned()], kind: Kind::Node, days }
    }

    #[test]
    fn a_bundle_is_searched_for_the_certificate_of_the_key() {
        let (old, new) = (Authority::new("old", 9).unwrap(), Authority::new("new", 9).unwrap());
        let bundle = old.certificate_pem() + &new.certificate_pem();
        let issued = Authority::from_pem(&bundle, &new.key_pem()).unwrap().issue(&node("a", 1));
        let issued = issued.unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(parsed.issuer().to_string(), "CN=new");

        let mismatch = Authority::from_pem(&old.certificate_pem(), &new.key_pem());
        assert!(matches!(mismatch, Err(GenerateError::KeyMismatch)));
        let leaf = Authority::from_pem(&issued.certificate_pem, &issued.key_pem);
        assert!(matches!(leaf, Err(GenerateError::NotCa)));
    }

    #[test]
    fn a_certificate_ends_with_its_ca_and_an_expired_ca_issues_none() {
        let ca = Authority::new("ca", 2).unwrap();
        let issued = ca.issue(&node("a", 365)).unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(parsed.validity().not_after.timestamp(), ca.not_after.unix_timestamp());

        let later = now() + Duration::from_secs(3 * 86_400);
        assert!(matches!(ca.issue_at(&node("a", 1), later), Err(GenerateError::Expired)));
    }

    #[test]
    fn only_names_and_addresses_are_hosts() {
        for host in ["n1.example.com", "n1.example.com.", "*.example.com", "10.0.0.1", "[::1]"] {
            assert!(alternative_name(host).is_ok(), "{host}");
        }
        for host in ["", "n1:7411", "https://n1", "0.0.0.0", "10.0.0.256", "a b", "*", "é.example"]
        {
            assert!(matches!(alternative_name(host), Err(GenerateError::Host(_))), "{host}");
        }
    }
}
