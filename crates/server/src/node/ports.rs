//! The three ports of a node: clients, peers, HTTP.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::admin_v1::account_service_server::AccountServiceServer;
use anchorhold_proto::admin_v1::backup_service_server::BackupServiceServer;
use anchorhold_proto::admin_v1::cluster_service_server::ClusterServiceServer;
use anchorhold_proto::admin_v1::debug_service_server::DebugServiceServer;
use anchorhold_proto::admin_v1::placement_service_server::PlacementServiceServer;
use anchorhold_proto::admin_v1::region_service_server::RegionServiceServer;
use anchorhold_proto::limits::{MESSAGE_BYTES_MAX, MULTIPLEXED_REQUEST_BYTES_MAX};
use anchorhold_proto::v1::localization_service_server::LocalizationServiceServer;
use anchorhold_proto::v1::multiplex_service_server::MultiplexServiceServer;
use anchorhold_proto::v1::node_anchor_service_server::NodeAnchorServiceServer;
use anchorhold_proto::v1::node_locate_service_server::NodeLocateServiceServer;
use anchorhold_proto::v1::routing_service_server::RoutingServiceServer;
use anchorhold_proto::v1::token_service_server::TokenServiceServer;
use anchorhold_proto::v1::watch_service_server::WatchServiceServer;
use futures::StreamExt as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;
use tonic_web::GrpcWebLayer;
use tower::util::option_layer;

use super::health::Health;
use super::readyz_layer::ReadyzLayer;
use super::{console, cors};
use crate::api::middleware::{auth_layer, connect, status_layer};
use crate::api::{
    Accounts, Anchors, Backups, Cluster, Debugging, Door, Localizations, Locates, Multiplexing,
    Placement, Regions, Routing, Tokens, Watches,
};
use crate::config::NodeConfig;
use crate::core::Core;
use crate::node::listen::{Connection, Listening};
use crate::node::system::PEER_KEEP_ALIVE_TIMEOUT;
use crate::node::{fencing, http};

/// Pings on an idle connection, and how long an answer may take.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Well above the longest token, so that one that is too long gets its reason and not HTTP status 431.
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// h2's default for the calls that a client may cancel before they are read.
const UNREAD_RESETS_MIN: usize = 20;
/// h2 closes a connection that has more small unread DATA frames than one for every 512 bytes of its
/// flow-control window. This allows two for each request.
const WINDOW_BYTES_PER_REQUEST: u32 = 1 << 10;
/// Bounds of a client connection's window. The lower one is hyper's default.
const WINDOW_BYTES_MIN: u32 = 1 << 20;
const WINDOW_BYTES_MAX: u32 = 64 << 20;
/// The pause after the HTTP port has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Flow-control windows of the peer port: entries and snapshots are large.
const PEER_WINDOW_BYTES: u32 = 4 << 20;
/// Streams that one peer connection may have open: calls of many clients share it.
const PEER_STREAMS_MAX: u32 = 65_536;
/// Bytes of a message to what is open to strangers, at most: the name of a service or a file.
const OPEN_MESSAGE_BYTES_MAX: usize = 4 << 10;

/// What the client port serves beside health and reflection.
const SERVICES: [&str; 13] = [
    NodeAnchorServiceServer::<Anchors>::NAME,
    LocalizationServiceServer::<Localizations>::NAME,
    NodeLocateServiceServer::<Locates>::NAME,
    MultiplexServiceServer::<Multiplexing>::NAME,
    RoutingServiceServer::<Routing>::NAME,
    TokenServiceServer::<Tokens>::NAME,
    WatchServiceServer::<Watches>::NAME,
    AccountServiceServer::<Accounts>::NAME,
    BackupServiceServer::<Backups>::NAME,
    ClusterServiceServer::<Cluster>::NAME,
    DebugServiceServer::<Debugging>::NAME,
    PlacementServiceServer::<Placement>::NAME,
    RegionServiceServer::<Regions>::NAME,
];

/// Serves the client port until `stopping` says so.
pub(super) fn serve(
    core: &Arc<Core>,
    client: Listening,
    config: &NodeConfig,
    console: &'static [console::ConsoleFile],
    stopping: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let client = if config.salvage {
        client
    } else {
        fencing::close_when_fenced(client, &core.host, &core.client_connections)
    };
    tokio::spawn(serve_clients(Arc::clone(core), client, config.clone(), console, stopping))
}

/// The HTTP port, which is served from before the stores are opened.
pub(super) struct Probes {
    pub(super) phase: watch::Sender<http::Phase>,
    /// Stops this port and the client port, also when it is dropped.
    pub(super) stop: watch::Sender<bool>,
    pub(super) task: Option<JoinHandle<()>>,
}

impl Probes {
    pub(super) fn serve(port: Option<Listening>) -> Self {
        let (phase, stop) = (watch::Sender::new(http::Phase::Opening), watch::Sender::new(false));
        let task = port.map(|port| {
            // So that what is counted from here on is counted.
            crate::telemetry::metrics();
            let served = axum::serve(HttpPort(port), http::router(phase.subscribe()));
            let served = served.with_graceful_shutdown(stopped(stop.subscribe()));
            tokio::spawn(async move {
                tokio::select! {
                    served = served.into_future() => report("HTTP", served),
                    () = crate::telemetry::keep_small() => {}
                }
            })
        });
        Self { phase, stop, task }
    }
}

/// The HTTP port as axum takes it.
pub(super) struct HttpPort(pub(super) Listening);

impl axum::serve::Listener for HttpPort {
    type Io = Connection;
    type Addr = ();

    async fn accept(&mut self) -> (Connection, ()) {
        loop {
            match self.0.connections.next().await {
                Some(Ok(connection)) => return (connection, ()),
                // Out of files, most likely.
                Some(Err(_)) => tokio::time::sleep(ACCEPT_PAUSE).await,
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Services are named one by one: the descriptors hold the peer service too, which is not served here.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    let described = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(anchorhold_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("grpc.health.v1.Health");
    SERVICES.into_iter().fold(described, |described, name| described.with_service_name(name))
}

/// The HTTP settings of the client port. A connection survives as many calls that are canceled before a
/// busy node has read them as it may have open.
fn client_server(requests_max: usize) -> Server {
    let streams_max = u32::try_from(requests_max).unwrap_or(u32::MAX);
    let window_bytes = streams_max.saturating_mul(WINDOW_BYTES_PER_REQUEST);
    Server::builder()
        .accept_http1(true)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .max_concurrent_streams(streams_max)
        .initial_connection_window_size(window_bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX))
        .http2_max_pending_accept_reset_streams(Some(requests_max.max(UNREAD_RESETS_MIN)))
}

async fn serve_clients(
    core: Arc<Core>,
    listener: Listening,
    config: NodeConfig,
    console: &'static [console::ConsoleFile],
    stopping: watch::Receiver<bool>,
) {
    let (health, poll) = Health::new(Arc::clone(&core), &SERVICES, stopping.clone());
    let watching = tokio::spawn(poll);
    let health = HealthServer::new(health).accept_compressed(Gzip);
    let door = Door::new(core).with_logs(config.audit_log.clone(), config.resolve_log.clone());
    let refreshing = tokio::spawn(door.clone().refresh_issuer_keys());
    let bytes_max = config.limits.message_bytes_max;
    // Who takes small requests only has answers as large as anybody's.
    let answer_bytes_max = bytes_max.max(MESSAGE_BYTES_MAX);
    macro_rules! sized {
        ($server:ident, $service:expr) => {
            // Responses are not compressed: most libraries offer gzip whether or not it pays.
            $server::new($service)
                .accept_compressed(Gzip)
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(answer_bytes_max)
        };
    }
    // A call that is somewhat too large is refused by itself, and the stream goes on.
    let multiplexing =
        MultiplexServiceServer::new(Multiplexing::new(door.clone(), stopping.clone()))
            .accept_compressed(Gzip)
            .max_decoding_message_size(2 * MULTIPLEXED_REQUEST_BYTES_MAX);
    let (v1, v1alpha) = match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => (
            Some(v1.accept_compressed(Gzip).max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX)),
            Some(v1alpha.accept_compressed(Gzip).max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX)),
        ),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "no reflection: the descriptors cannot be read");
            (None, None)
        }
    };
    // As long on its way here as it may be worked on. Streams go on: only their beginning is waited for.
    let request_time_max = Duration::from_millis(config.limits.deadline_ms_max.saturating_mul(2));
    let served = client_server(config.limits.connection_requests_max)
        .layer(option_layer(cors::layer(&config.cors_origins)))
        .layer(console::layer(&config, console))
        .layer(ReadyzLayer::ClientPort(Arc::clone(door.core())))
        .layer(connect::layer())
        .layer(GrpcWebLayer::new())
        .layer(status_layer::layer(Arc::clone(&door.core().clock), request_time_max))
        .layer(auth_layer::layer(door.clone(), stopping.clone()))
        .add_service(health.max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX))
        .add_optional_service(v1)
        .add_optional_service(v1alpha)
        .add_service(sized!(NodeAnchorServiceServer, Anchors::new(door.clone())))
        .add_service(sized!(NodeLocateServiceServer, Locates::new(door.clone())))
        .add_service(sized!(LocalizationServiceServer, Localizations::new(door.clone())))
        .add_service(multiplexing)
        .add_service(sized!(WatchServiceServer, Watches::new(door.clone(), stopping.clone())))
        .add_service(sized!(RoutingServiceServer, Routing::new(door.clone())))
        .add_service(sized!(TokenServiceServer, Tokens::new(door.clone())))
        .add_service(sized!(AccountServiceServer, Accounts::new(door.clone())))
        .add_service(sized!(BackupServiceServer, Backups::new(door.clone())))
        .add_service(sized!(ClusterServiceServer, Cluster::new(door.clone())))
        .add_service(sized!(PlacementServiceServer, Placement::new(door.clone())))
        .add_service(sized!(RegionServiceServer, Regions::new(door.clone())))
        .add_service(sized!(DebugServiceServer, Debugging::new(door)))
        .serve_with_incoming_shutdown(listener.connections, stopped(stopping))
        .await;
    watching.abort();
    refreshing.abort();
    report("client", served);
}

/// Serves the peer port until the task is aborted: links never end by themselves.
pub(super) async fn serve_peers(core: Arc<Core>, listener: Listening) {
    let served = Server::builder()
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        .initial_connection_window_size(PEER_WINDOW_BYTES)
        .max_concurrent_streams(PEER_STREAMS_MAX)
        // By default 20 calls that time out before a busy node has read them close the connection.
        .http2_max_pending_accept_reset_streams(Some(PEER_STREAMS_MAX as usize))
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(PEER_KEEP_ALIVE_TIMEOUT))
        .layer(ReadyzLayer::PeerPort)
        .add_service(core.host.peer_service())
        .serve_with_incoming(listener.connections)
        .await;
    report("peer", served);
}

pub(super) async fn stopped(mut stopping: watch::Receiver<bool>) {
    // A node that was dropped without a word stops too.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

fn report<E: std::fmt::Display>(port: &str, served: Result<(), E>) {
    if let Err(error) = served {
        tracing::error!(%error, port, "a port is not served any more");
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tonic::service::Routes;

    use super::*;

    // Frame types, from RFC 9113, section 6.
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;

    const END_HEADERS: u8 = 4;
    const CANCEL: u32 = 8;
    /// `POST`, `http` and `/`, from HPACK's static table.
    const POST: [u8; 3] = [0x83, 0x86, 0x84];

    fn frame(kind: u8, flags: u8, stream_id: u32, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        frame.extend_from_slice(&stream_id.to_be_bytes());
        frame.extend_from_slice(payload);
        frame
    }

    /// Whether a ping is answered after calls that were canceled before the server read anything.
    async fn survives(requests_max: usize, canceled: u32) -> bool {
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(SETTINGS, 0, 0, &[]));
        for stream_id in (0..canceled).map(|call| 2 * call + 1) {
            sent.extend(frame(HEADERS, END_HEADERS, stream_id, &POST));
            sent.extend(frame(DATA, 0, stream_id, &[0; 5]));
            sent.extend(frame(RST_STREAM, 0, stream_id, &CANCEL.to_be_bytes()));
        }
        sent.extend(frame(PING, 0, 0, &[0; 8]));
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(&sent).await.unwrap();
        let connections = stream::iter([std::io::Result::Ok(Connection::new(server))]);
        let router = client_server(requests_max).add_routes(Routes::default());
        tokio::spawn(router.serve_with_incoming(connections.chain(stream::pending()).boxed()));
        loop {
            let mut header = [0_u8; 9];
            client.read_exact(&mut header).await.unwrap();
            if matches!(header[3], PING | GOAWAY) {
                return header[3] == PING;
            }
            let mut payload = vec![0_u8; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            client.read_exact(&mut payload).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_connection_survives_as_many_canceled_calls_as_it_may_have_open() {
        assert!(survives(1_024, 1_024).await);
        assert!(survives(4_096, 4_096).await);
        assert!(!survives(100, 101).await);
    }
}
