//! Fetches an issuer's JSON Web Key Set over HTTPS. Follows no redirect and uses no proxy.

use std::net::IpAddr;
use std::time::Duration;

use anchorhold_model::catalog::Issuer;
use anchorhold_tls::{Connector, Protocol};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::{ACCEPT, HOST, USER_AGENT};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// How long discovery and the key set may take together.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Bytes of a document, at most.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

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
    fetched.map_err(|_| format!("no answer within {} s", TIMEOUT.as_secs()))?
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
    let body = get(issuer, &uri).await.map_err(|error| format!("{url}: {error}"))?;
    serde_json::from_slice(&body).map_err(|_| format!("{url} did not answer with JSON"))
}

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn get(issuer: &Issuer, uri: &Uri) -> Result<Bytes, Error> {
    let is_https = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let stream = TcpStream::connect((host(uri), port)).await?;
    if !is_https {
        return exchange(stream, uri).await;
    }
    let ca_pem = issuer.ca_pem.clone();
    // The system's roots are read from disk.
    let connector = tokio::task::spawn_blocking(move || match ca_pem {
        Some(pem) => Connector::from_pem(pem.as_bytes()),
        None => Connector::new(None),
    });
    exchange(connector.await??.connect(host(uri), stream, Protocol::Http1).await?, uri).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    uri: &Uri,
) -> Result<Bytes, Error> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "anchorhold")
        .body(Empty::<Bytes>::new())?;
    // Ends when the sender and the response are dropped.
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    if !response.status().is_success() {
        return Err(format!("HTTP status {}", response.status()).into());
    }
    Ok(Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await?.to_bytes())
}
