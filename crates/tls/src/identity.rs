//! A certificate chain with its private key, checked before anybody is shown it.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use humantime::format_rfc3339_seconds;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::certificate::{Bundle, lacks_extensions, pem_text, read};
use crate::connector::server_name;
use crate::error::{NO_EXTENSIONS, address_as_dns_name};
use crate::watched::File;
use crate::{Certificate, TlsError, provider};

pub(crate) struct Identity {
    key: Arc<CertifiedKey>,
    pub(crate) leaf: Certificate,
    /// The certificate of the chain that expires first.
    pub(crate) first_to_expire: Certificate,
}

impl Identity {
    /// Checks that the key is the certificate's, that
    /// the certificate is valid now, and that it names all of `hosts`.
    pub(crate) fn parse(
        (cert_file, cert_pem): File<'_>,
        (key_file, key_pem): File<'_>,
        hosts: &[&str],
    ) -> Result<Self, TlsError> {
        let Bundle { der, certificates } = Bundle::parse(cert_file, cert_pem)?;
        let leaf = certificates[0].clone();
        let wrong = |problem| TlsError::new(cert_file, problem);
        let key_pem = pem_text(key_file, key_pem)?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| {
            TlsError::new(
                key_file,
                "no unencrypted PEM private key found (PKCS #8, PKCS #1 or SEC1)",
            )
        })?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            let supported = "RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519";
            TlsError::new(key_file, format!("the key is damaged or unsupported: use {supported}"))
        })?;
        let parsed = ParsedCertificate::try_from(&der[0]);
        if lacks_extensions(&der[0]) && (parsed.is_err() || !hosts.is_empty()) {
            return Err(wrong(format!("the certificate {NO_EXTENSIONS}")));
        }
        let parsed = parsed
            .map_err(|error| wrong(format!("the certificate cannot be used for TLS: {error}")))?;
        if key.public_key().is_some_and(|public| public != parsed.subject_public_key_info()) {
            return Err(wrong(format!(
                "the key in {} does not belong to this file's first certificate",
                key_file.display()
            )));
        }
        check_validity(&leaf).map_err(wrong)?;
        if let Some(host) = hosts.iter().find(|host| !names(&der[0], host)) {
            if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>()
                && leaf.hosts.iter().any(|name| name.parse() == Ok(address))
            {
                return Err(wrong(format!("the certificate {}", address_as_dns_name(address))));
            }
            return Err(wrong(format!(
                "this node advertises the host {host}, but the certificate's subject alternative \
                 names are {:?}: issue one for {host}, or set `client_advertised` and \
                 `peer_advertised` to hosts that it names",
                leaf.hosts
            )));
        }
        let first = certificates.into_iter().min_by_key(|certificate| certificate.not_after);
        let first_to_expire = first.unwrap_or_else(|| leaf.clone());
        Ok(Self { key: Arc::new(CertifiedKey::new(der, key)), leaf, first_to_expire })
    }

    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.key.cert
    }

    /// Presents this identity in every handshake.
    pub(crate) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(Arc::clone(&self.key)))
    }
}

/// A client's identity, which follows its files. While they cannot be used, their last good contents count.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    /// Of the certificate and of the key.
    files: [PathBuf; 2],
    key: ArcSwap<CertifiedKey>,
}

impl ClientIdentity {
    pub(crate) fn new(files: [PathBuf; 2]) -> Result<Self, TlsError> {
        Ok(Self { key: ArcSwap::new(Self::load(&files)?), files })
    }

    fn load([cert, key]: &[PathBuf; 2]) -> Result<Arc<CertifiedKey>, TlsError> {
        Ok(Identity::parse((cert, &read(cert)?), (key, &read(key)?), &[])?.key)
    }
}

impl ResolvesClientCert for ClientIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        if let Ok(key) = Self::load(&self.files) {
            self.key.store(key);
        }
        Some(self.key.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Whether a certificate is valid for a host.
pub(crate) fn names(leaf: &CertificateDer<'_>, host: &str) -> bool {
    let parsed = ParsedCertificate::try_from(leaf).ok().zip(server_name(host).ok());
    parsed.is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
}

fn check_validity(certificate: &Certificate) -> Result<(), String> {
    // The clock that rustls verifies by.
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
    if certificate.not_after < now {
        let time = format_rfc3339_seconds(certificate.not_after);
        Err(format!("the certificate expired at {time}: issue a new one"))
    } else if now < certificate.not_before {
        let time = format_rfc3339_seconds(certificate.not_before);
        Err(format!("the certificate is not valid before {time}: check this machine's clock"))
    } else {
        Ok(())
    }
}
