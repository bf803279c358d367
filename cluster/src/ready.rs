//! A node's HTTP port: whether the node is ready, and its metrics.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anchorhold_tls::{Connector, http};
use hyper::Uri;
use tokio::time::{Instant, sleep, timeout};

use crate::metrics::Metrics;

/// Where a node serves `/metrics`, `/livez` and `/readyz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpPort {
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    url: String,
    ca_file: Option<PathBuf>,
}

/// An answer to a plain GET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAnswer {
    /// HTTP status code.
    pub status: u16,
    /// The body as text.
    pub body: String,
}

/// How a node's start has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Started {
    /// It serves clients.
    Ready,
    /// Its region was failed over. It runs, and will never be ready.
    Fenced,
}

/// Between two questions.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// For one question.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 8 << 20;

impl HttpPort {
    /// The port at an address: over TLS if there is a CA to trust.
    pub fn new(address: SocketAddr, ca_file: Option<PathBuf>) -> Self {
        Self { url: crate::url(address, ca_file.as_deref()), ca_file }
    }

    /// The port at `http://HOST:PORT` or `https://HOST:PORT`. Without a CA file, TLS trusts the
    /// system's CAs.
    pub fn at_url(url: String, ca_file: Option<PathBuf>) -> Self {
        Self { url, ca_file }
    }

    /// Its URL, without a path.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// GETs a path.
    ///
    /// # Errors
    /// If the node cannot be reached or verified, or does not answer in HTTP within two seconds.
    pub async fn get(&self, path: &str) -> io::Result<HttpAnswer> {
        self.get_within(path, ANSWER_TIMEOUT).await
    }

    /// GETs a path.
    ///
    /// # Errors
    /// If the node cannot be reached or verified, or does not answer in HTTP within `limit`.
    pub async fn get_within(&self, path: &str, limit: Duration) -> io::Result<HttpAnswer> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidInput, "that is not HOST:PORT");
        let uri = self.url.parse::<Uri>().ok().filter(|uri| uri.port().is_some());
        let uri = uri.ok_or_else(malformed)?;
        let connector = async { Connector::new(self.ca_file.as_deref()).map_err(io::Error::other) };
        let answer = timeout(limit, http::get(&uri, path, "*/*", ANSWER_BYTES_MAX, connector))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer in time"))??;
        let body = String::from_utf8_lossy(answer.body()).into_owned();
        Ok(HttpAnswer { status: answer.status().as_u16(), body })
    }

    /// Reads `/metrics`.
    ///
    /// # Errors
    /// As [`Self::get`], or if the status is not 200.
    pub async fn metrics(&self) -> io::Result<Metrics> {
        match self.get("/metrics").await? {
            HttpAnswer { status: 200, body } => Ok(Metrics(body)),
            HttpAnswer { status, .. } => Err(io::Error::other(format!("HTTP status {status}"))),
        }
    }

    /// Asks `/readyz` until it says yes, for `limit`, but at least once: a node that is ready is
    /// found so however little time is left.
    ///
    /// # Errors
    /// What the node said last, if it did not become ready.
    pub async fn wait_until_ready(&self, limit: Duration) -> Result<(), String> {
        self.poll(limit, |answer| (answer.status == 200).then_some(())).await
    }

    /// As [`Self::wait_until_ready`], but also ends when the node says that it is fenced.
    ///
    /// # Errors
    /// What the node said last, if it became neither.
    pub async fn wait_until_started(&self, limit: Duration) -> Result<Started, String> {
        self.poll(limit, |answer| match answer.status {
            200 => Some(Started::Ready),
            _ => answer.body.contains("fenced").then_some(Started::Fenced),
        })
        .await
    }

    async fn poll<T>(
        &self,
        limit: Duration,
        outcome: impl Fn(&HttpAnswer) -> Option<T>,
    ) -> Result<T, String> {
        let end = Instant::now() + limit;
        loop {
            let problem = match self.get("/readyz").await {
                Ok(answer) => match outcome(&answer) {
                    Some(outcome) => return Ok(outcome),
                    None => answer.body.trim().to_owned(),
                },
                Err(error) => error.to_string(),
            };
            if end <= Instant::now() {
                return Err(problem);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// [`HttpPort::get`] in plaintext.
///
/// # Errors
/// If the node cannot be reached or does not answer in HTTP within two seconds.
pub async fn http_get(address: SocketAddr, path: &str) -> io::Result<HttpAnswer> {
    HttpPort::new(address, None).get(path).await
}

/// [`HttpPort::wait_until_ready`] in plaintext.
///
/// # Errors
/// What the node said last, if it did not become ready.
pub async fn wait_until_ready(address: SocketAddr, limit: Duration) -> Result<(), String> {
    HttpPort::new(address, None).wait_until_ready(limit).await
}

/// [`HttpPort::wait_until_started`] in plaintext.
///
/// # Errors
/// What the node said last, if it became neither.
pub async fn wait_until_started(address: SocketAddr, limit: Duration) -> Result<Started, String> {
    HttpPort::new(address, None).wait_until_started(limit).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn plain_and_chunked_answers_are_understood() {
        let plain = serve("HTTP/1.1 503 Service Unavailable\r\nA: b\r\n\r\nno leader\n").await;
        let expected = HttpAnswer { status: 503, body: "no leader\n".to_owned() };
        assert_eq!(http_get(plain, "/").await.unwrap(), expected);
        assert!(HttpPort::new(plain, None).metrics().await.is_err());
        let chunked =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert_eq!(http_get(serve(chunked).await, "/").await.unwrap().body, "abcde");
    }

    /// A server that gives one answer to whoever asks.
    async fn serve(answer: &'static str) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        address
    }

    #[tokio::test]
    async fn a_node_is_asked_once_even_when_no_time_is_left() {
        let ready = serve("HTTP/1.1 200 OK\r\n\r\nready\n").await;
        assert_eq!(wait_until_ready(ready, Duration::ZERO).await, Ok(()));
        let not_ready = serve("HTTP/1.1 503 Service Unavailable\r\n\r\nno leader\n").await;
        let said = wait_until_ready(not_ready, Duration::ZERO).await;
        assert_eq!(said, Err("no leader".to_owned()));
    }

    #[tokio::test]
    async fn a_fenced_node_has_started_and_is_not_ready() {
        let fenced = serve("HTTP/1.1 503 Service Unavailable\r\n\r\nthis node is fenced\n").await;
        assert_eq!(wait_until_started(fenced, Duration::ZERO).await, Ok(Started::Fenced));
        assert!(wait_until_ready(fenced, Duration::ZERO).await.is_err());
        let starting = serve("HTTP/1.1 503 Service Unavailable\r\n\r\nno leader\n").await;
        assert!(wait_until_started(starting, Duration::ZERO).await.is_err());
    }

    #[tokio::test]
    async fn other_protocols_are_not_taken_for_http() {
        for answer in ["SSH-2.0-OpenSSH\r\n\r\n", ""] {
            let error = http_get(serve(answer).await, "/").await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        }
    }
}
