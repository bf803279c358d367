//! Fetches an issuer's JSON Web Key Set over HTTPS. Follows no redirect and uses no proxy.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use anchorhold_model::catalog::Issuer;
use anchorhold_tls::{Connector, HandshakeError, http};
use hyper::Uri;
use serde_json::Value;

/// How long discovery and the key set may take together. Each looks up a name, which waits 5 s for each
/// silent name server.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of a document, at most.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Kubernetes serves its key set only as the second one (RFC 7517 section 8.5).
const MEDIA_TYPES: &str = "application/json, application/jwk-set+json";

/// Checks that a URL is HTTPS, or HTTP on loopback.
///
/// # Errors
/// What it must be instead.
pub(crate) fn check_url(url: &str) -> Result<Uri, &'static str> {
    let rule = "must be an https:// URL without a user name, or http:// on loopback";
    let uri: Uri = url.parse().map_err(|_| rule)?;
    let has_user = uri.authority().is_none_or(|authority| authority.as_str().contains('@'));
    match uri.scheme_str() {
        Some("https") if !has_user && !host(&uri).is_empty() => Ok(uri),
        Some("http") if !has_user && is_loopback(&uri) => Ok(uri),
        Some(_) | None => Err(rule),
    }
}

fn host(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(uri: &Uri) -> bool {
    host(uri) == "localhost" || host(uri).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The issuer's key set, from its configured URL or the one that its discovery document names.
pub(super) async fn key_set(issuer: &Issuer) -> Result<Value, String> {
    let fetch = async {
        match &issuer.jwks_url {
            Some(url) => get_json(issuer, url).await,
            None => get_json(issuer, &discover(issuer).await?).await,
        }
    };
    let fetched = tokio::time::timeout(TIMEOUT, fetch).await;
    fetched.map_err(|_| {
        format!("no answer within {} s from the issuer or a name server", TIMEOUT.as_secs())
    })?
}

/// Source: OpenID Connect Discovery 1.0, section 4.
async fn discover(issuer: &Issuer) -> Result<String, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/'));
    let document = get_json(issuer, &url).await?;
    if document["issuer"] != issuer.url.as_str() {
        let named: String = document["issuer"].to_string().chars().take(200).collect();
        return Err(format!("{url} names the issuer {named}: the URL must be exactly that"));
    }
    let jwks_url = document["jwks_uri"].as_str().ok_or_else(|| format!("{url} has no jwks_uri"))?;
    let jwks = check_url(jwks_url).map_err(|rule| format!("the jwks_uri of {url} {rule}"))?;
    if is_loopback(&jwks) && !check_url(&url).is_ok_and(|uri| is_loopback(&uri)) {
        return Err(format!("the jwks_uri of {url} is on loopback, and the issuer is not"));
    }
    Ok(jwks_url.to_owned())
}

async fn get_json(issuer: &Issuer, url: &str) -> Result<Value, String> {
    let uri = check_url(url).map_err(|rule| format!("{url} {rule}"))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let answer = http::get(&uri, path, MEDIA_TYPES, DOCUMENT_BYTES_MAX, connector(issuer));
    let answer = answer.await.map_err(|error| {
        if HandshakeError::find(&error).is_some_and(HandshakeError::is_unknown_ca) {
            format!("{url}: its certificate is not signed by a trusted CA: pass --issuer-ca-file")
        } else {
            format!("{url}: {error}")
        }
    })?;
    if !answer.status().is_success() {
        return Err(format!("{url}: HTTP status {}", answer.status()));
    }
    serde_json::from_slice(answer.body()).map_err(|_| format!("{url} did not answer with JSON"))
}

async fn connector(issuer: &Issuer) -> io::Result<Connector> {
    let ca_pem = issuer.ca_pem.clone();
    // The system's roots are read from disk.
    let connector = tokio::task::spawn_blocking(move || match ca_pem {
        Some(pem) => Connector::from_pem(pem.as_bytes()),
        None => Connector::new(None),
    });
    connector.await?.map_err(io::Error::other)
}
