//! One HTTP/1 GET on a connection of its own. Follows no redirect and uses no proxy.

use std::io;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::{Connector, Protocol};

/// GETs `path` from the host and port of `server`. `connector` is awaited only for `https://`.
/// The caller limits the time.
///
/// # Errors
/// If the server cannot be reached or verified, does not answer in HTTP (`InvalidData`), or sends
/// a body of more than `bytes_max`.
pub async fn get(
    server: &Uri,
    path: &str,
    accept: &str,
    bytes_max: usize,
    connector: impl Future<Output = io::Result<Connector>>,
) -> io::Result<Response<Bytes>> {
    let request = Request::get(path)
        .header(HOST, server.authority().map_or("", |authority| authority.as_str()))
        .header(ACCEPT, accept)
        .header(USER_AGENT, "anchorhold")
        .header(CONNECTION, "close")
        .body(String::new())
        .map_err(io::Error::other)?;
    let is_https = server.scheme_str() == Some("https");
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = server.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    if !is_https {
        return exchange(stream, request, bytes_max).await;
    }
    let stream = connector.await?.connect(host, stream, Protocol::Http1).await?;
    exchange(stream, request, bytes_max).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let no_http =
        |error| io::Error::new(io::ErrorKind::InvalidData, format!("no HTTP answer: {error}"));
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(no_http)?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await.map_err(no_http)?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // The connection ends with the response, and its errors reach the response too.
    tokio::join!(answer, connection).0
}
