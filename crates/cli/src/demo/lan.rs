//! `demo --lan`: serves the notes example to phones, over TLS on the machine's network.
//!
//! The nodes stay on loopback. This one port serves the page, stands in for the example's backend, and passes
//! on the data API, which needs a token. A token is given only to a page whose link has the demo's secret. The
//! admin API is not passed on.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{Client, Reason, v1};
use anchorhold_cluster::write_secret;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::facts;
use anchorhold_tls::generate::{Authority, Kind, Request as CertificateRequest};
use anchorhold_tls::{Connector, NodeSettings, NodeTls};
use anyhow::Context as _;
use axum::body::{Body, Bytes};
use axum::http::{Method, Request, Response, StatusCode, Version, header};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use flate2::Compression;
use flate2::bufread::GzEncoder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use qrcodegen::{QrCode, QrCodeEcc};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use super::Demo;

const PAGE: &str = include_str!("../../../../examples/notes/dist/index.html");
const SCRIPT: &str = include_str!("../../../../examples/notes/dist/notes.js");
const WORKER: &str = include_str!("../../../../examples/notes/dist/worker.js");
const SERVICE_WORKER: &str = include_str!("../../../../examples/notes/dist/offline.js");
const MODULE_VARIABLE: &str = "ANCHORHOLD_DEVICE_MODULE";
/// Where `sdk/device/build` puts the device module, from the top of a checkout.
const MODULE_PATH: &str = "sdk/device/dist/anchorhold-device.wasm";
/// The SDKs ask it which features the cluster has.
const SERVER_INFO: &str = "/anchorhold.admin.v1.ClusterService/GetServerInfo";
const CERTIFICATE_DAYS: u32 = 30;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_BYTES_MAX: usize = 16 << 20;
const TOKEN_LIFETIME_S: i64 = 3_600;

/// Where a phone finds the demo.
#[derive(Clone, Serialize)]
pub(super) struct Invitation {
    /// With the secret.
    url: String,
    ca_file: PathBuf,
    certificate_sha256: String,
    /// The device module, if it has been built.
    module_file: Option<PathBuf>,
}

/// The port, bound before the cluster starts.
pub(super) struct Port(TcpListener);

struct Site {
    client: Client,
    /// To each node, with its address.
    nodes: Vec<(SocketAddr, Channel)>,
    scene: PathBuf,
    /// It is read for each request, so it may be built while the demo runs.
    module_file: PathBuf,
    ca_file: PathBuf,
    /// Of the query `key=SECRET`.
    secret_sha256: [u8; 32],
}

/// Reads `IP` or `IP:PORT`.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 0)));
    let address = address.ok().filter(|address| !address.ip().is_unspecified());
    address.ok_or("use the IP address at which phones reach this machine, such as 192.168.1.20")
}

/// The address of the interface with the default route. Connecting a UDP socket sends nothing.
fn default_address() -> std::io::Result<SocketAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect("192.0.2.1:9")?;
    Ok(SocketAddr::new(socket.local_addr()?.ip(), 0))
}

impl Port {
    /// # Errors
    /// If the machine has no such address, or the port is taken.
    pub(super) async fn bind(address: Option<SocketAddr>) -> Result<Self, Failure> {
        let failure = |problem: String| {
            Failure::new(
                Exit::Usage,
                problem,
                "name an address of this machine: --lan IP or IP:PORT",
            )
        };
        let address = address.map_or_else(default_address, Ok);
        let address = address.map_err(|error| failure(format!("found no network: {error}")))?;
        let listener = TcpListener::bind(address).await;
        listener.map(Self).map_err(|error| failure(format!("cannot listen on {address}: {error}")))
    }

    /// Serves until the process ends.
    ///
    /// # Errors
    /// If the certificates cannot be written, or the cluster's state cannot be read.
    pub(super) fn serve(self, demo: &Demo) -> anyhow::Result<Invitation> {
        let (address, data_dir) = (self.0.local_addr()?, demo.cluster.data_dir());
        let (tls, settings) = certificates(&data_dir.join("lan"), address.ip())?;
        let state = demo.cluster.state()?;
        let connector = state.ca_file().map(|file| Connector::new(Some(&file))).transpose()?;
        let mut nodes = Vec::new();
        for node in &state.nodes {
            let endpoint = Endpoint::from_shared(format!("http://{}", node.client_address))?;
            let channel = match &connector {
                Some(connector) => connector.channel(endpoint),
                None => endpoint.connect_lazy(),
            };
            nodes.push((node.client_address, channel));
        }
        let query = format!("key={:032x}", StdRng::from_os_rng().random::<u128>());
        let module_file =
            PathBuf::from(std::env::var_os(MODULE_VARIABLE).unwrap_or_else(|| MODULE_PATH.into()));
        let site = Arc::new(Site {
            client: demo.client.clone(),
            nodes,
            scene: data_dir.join("scene"),
            module_file: module_file.clone(),
            ca_file: settings.ca_file.clone(),
            secret_sha256: Sha256::digest(&query).into(),
        });
        tokio::spawn(async move {
            loop {
                match self.0.accept().await {
                    Ok((stream, _)) => {
                        drop(tokio::spawn(Arc::clone(&site).serve(tls.clone(), stream)))
                    }
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        let certificate_sha256 = fingerprint(&std::fs::read_to_string(&settings.cert_file)?)?;
        let url = format!("https://{address}/?{query}");
        let module_file = module_file.is_file().then_some(module_file);
        Ok(Invitation { url, ca_file: settings.ca_file, certificate_sha256, module_file })
    }
}

/// The certificates of an earlier start if they fit, or new ones. The CA's key is never stored, so a phone
/// that trusts the CA trusts this one certificate alone.
fn certificates(folder: &Path, ip: IpAddr) -> anyhow::Result<(NodeTls, NodeSettings)> {
    let settings = NodeSettings {
        cert_file: folder.join("server.crt"),
        key_file: folder.join("server.key"),
        ca_file: folder.join("ca.crt"),
        client_port_files: None,
        peer_host: ip.to_string(),
        client_host: ip.to_string(),
    };
    if let Ok(tls) = NodeTls::load(settings.clone()) {
        return Ok((tls, settings));
    }
    let ca = Authority::new("Anchorhold demo CA", CERTIFICATE_DAYS)?;
    let (name, hosts) = ("Anchorhold demo".to_owned(), vec![ip.to_string()]);
    let issued =
        ca.issue(&CertificateRequest { name, hosts, kind: Kind::Node, days: CERTIFICATE_DAYS })?;
    std::fs::create_dir_all(folder)?;
    std::fs::write(&settings.ca_file, ca.certificate_pem())?;
    std::fs::write(&settings.cert_file, issued.certificate_pem)?;
    write_secret(&settings.key_file, &issued.key_pem)?;
    Ok((NodeTls::load(settings.clone())?, settings))
}

/// As browsers show it.
fn fingerprint(pem: &str) -> anyhow::Result<String> {
    let der =
        BASE64_STANDARD.decode(String::from_iter(pem.lines().filter(|it| !it.starts_with('-'))));
    Ok(anchorhold_proto::text::to_hex(&Sha256::digest(der.context("the certificate is not PEM")?)))
}

impl Site {
    async fn serve(self: Arc<Self>, tls: NodeTls, stream: TcpStream) {
        let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, tls.accept_client(stream)).await else {
            return;
        };
        let service = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| {
            let site = Arc::clone(&self);
            async move { Ok::<_, Infallible>(site.answer(request.map(Body::new)).await) }
        });
        // Phones come and go.
        drop(
            Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service)
                .await,
        );
    }

    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if path.ends_with("/Multiplex") {
            return not_found();
        }
        // Some clients lose an answer that comes before their request has left.
        let (parts, body) = request.into_parts();
        let Ok(body) = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await else {
            return text(StatusCode::PAYLOAD_TOO_LARGE, "The request is too large.");
        };
        let request = Request::from_parts(parts, body);
        let file = |path: PathBuf, kind| async move {
            let content = tokio::fs::read(path).await;
            content.map_or_else(|_| not_found(), |content| reply(StatusCode::OK, kind, content))
        };
        // No name may begin with a dot, so none leads out of the folder.
        let is_name = |name: &str| {
            name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        match path.as_str() {
            "/" => reply(StatusCode::OK, "text/html; charset=utf-8", PAGE),
            "/notes.js" => reply(StatusCode::OK, "text/javascript", SCRIPT),
            "/worker.js" => reply(StatusCode::OK, "text/javascript", WORKER),
            "/offline.js" => reply(StatusCode::OK, "text/javascript", SERVICE_WORKER),
            "/anchorhold-device.wasm" if anchorhold_server::takes_gzip(request.headers()) => {
                gzipped_module(self.module_file.clone()).await
            }
            "/anchorhold-device.wasm" => file(self.module_file.clone(), "application/wasm").await,
            "/ca.crt" => file(self.ca_file.clone(), "application/x-x509-ca-cert").await,
            "/token" if request.method() == Method::POST => self.token(request).await,
            _ if path.starts_with("/anchorhold.v1.") || path == SERVER_INFO => {
                self.pass_on(request).await
            }
            _ => match path.strip_prefix("/scene/").filter(|rest| rest.split('/').all(is_name)) {
                Some(name) => file(self.scene.join(name), "application/octet-stream").await,
                None => not_found(),
            },
        }
    }

    /// As `examples/notes/backend.ts`.
    async fn token(&self, request: Request<Bytes>) -> Response<Body> {
        let mut query = request.uri().query().unwrap_or_default().split('&');
        if !query.any(|pair| Sha256::digest(pair)[..] == self.secret_sha256) {
            return text(
                StatusCode::FORBIDDEN,
                "Open the link that the demo printed at its last start.",
            );
        }
        let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let is_name = |name: &&str| {
            (1..=32).contains(&name.chars().count()) && !name.contains(char::is_control)
        };
        let Some(user) = body["user"].as_str().filter(is_name) else {
            return text(StatusCode::BAD_REQUEST, "A name has 1 to 32 characters.");
        };
        let request = v1::CreateTokenRequest {
            own_subject: user.to_owned(),
            search: true,
            maps: true,
            lifetime: Some(prost_types::Duration { seconds: TOKEN_LIFETIME_S, nanos: 0 }),
            ..Default::default()
        };
        match self.client.create_token(request).await {
            Ok(created) => {
                let body = json!({ "token": created.token, "endpoints": [] });
                reply(StatusCode::OK, "application/json", body.to_string())
            }
            Err(error) if error.reason() == Some(Reason::SubjectBlocked) => {
                text(StatusCode::GONE, "This user is blocked.")
            }
            Err(error) => text(StatusCode::BAD_GATEWAY, &format!("The demo got no token: {error}")),
        }
    }

    /// Sends a call to the first node that runs.
    async fn pass_on(&self, request: Request<Bytes>) -> Response<Body> {
        let mut request = request.map(|body| tonic::body::Body::new(Body::from(body)));
        *request.version_mut() = Version::HTTP_2;
        request.headers_mut().remove(header::HOST);
        for (address, channel) in &self.nodes {
            if TcpStream::connect(address).await.is_ok() {
                let Ok(response) = channel.clone().oneshot(request).await else { break };
                return response.map(Body::new);
            }
        }
        text(StatusCode::BAD_GATEWAY, "The node did not answer.")
    }
}

/// Gzip leaves about a third of the module.
async fn gzipped_module(path: PathBuf) -> Response<Body> {
    let packing = tokio::task::spawn_blocking(move || -> std::io::Result<Vec<u8>> {
        let (content, mut packed) = (std::fs::read(path)?, Vec::new());
        GzEncoder::new(content.as_slice(), Compression::default()).read_to_end(&mut packed)?;
        Ok(packed)
    });
    let Ok(Ok(packed)) = packing.await else { return not_found() };
    let mut response = reply(StatusCode::OK, "application/wasm", packed);
    let gzip = header::HeaderValue::from_static("gzip");
    response.headers_mut().insert(header::CONTENT_ENCODING, gzip);
    response
}

fn reply(status: StatusCode, kind: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    reply(status, "text/plain; charset=utf-8", text.to_owned())
}

fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "There is no such file.")
}

impl Invitation {
    /// The QR code, the link, and what the phone must trust.
    ///
    /// # Errors
    /// If the link is too long for a QR code.
    pub(super) fn text(&self) -> anyhow::Result<String> {
        let origin = self.url.split_once("/?").map_or("", |(origin, _)| origin);
        let module = match &self.module_file {
            Some(file) => format!("{}; to start offline, the phone needs the CA", file.display()),
            None => {
                format!("not found; for offline use, run sdk/device/build or set {MODULE_VARIABLE}")
            }
        };
        let places = facts(&[
            ("link", self.url.clone()),
            ("SHA-256", self.certificate_sha256.clone()),
            ("CA", format!("{origin}/ca.crt, or {}", self.ca_file.display())),
            ("module", module),
        ]);
        Ok(format!(
            "\nScan this with a phone on the same network, to open the notes example:\n\n{}\n{places}\n\n\
             The phone must trust the demo's certificate. Either go on past the browser's warning, if it\n\
             shows this SHA-256, or install the CA, which vouches for this one certificate alone.\n\
             Whoever has the link can read the demo's anchors, add their own, and take any user's name.",
            qr_code(&self.url)?
        ))
    }
}

/// Two rows of modules for each line. The light ones are drawn, as a dark terminal needs.
fn qr_code(text: &str) -> anyhow::Result<String> {
    const BORDER: i32 = 4;
    let code = QrCode::encode_text(text, QrCodeEcc::Low)?;
    let (across, mut lines) = (-BORDER..code.size() + BORDER, String::new());
    for y in across.clone().step_by(2) {
        let cells =
            across.clone().map(|x| match (code.get_module(x, y), code.get_module(x, y + 1)) {
                (false, false) => '█',
                (false, true) => '▀',
                (true, false) => '▄',
                (true, true) => ' ',
            });
        writeln!(lines, "  {}", String::from_iter(cells))?;
    }
    Ok(lines)
}
