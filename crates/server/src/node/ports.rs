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
use anchorhold_proto::v1::anchor_service_server::AnchorServiceServer;
use anchorhold_proto::v1::localization_service_server::LocalizationServiceServer;
use anchorhold_proto::v1::locate_service_server::LocateServiceServer;
use anchorhold_proto::v1::multiplex_service_server::MultiplexServiceServer;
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
    AnchorServiceServer::<Anchors>::NAME,
    LocalizationServiceServer::<Localizations>::NAME,
    LocateServiceServer::<Locates>::NAME,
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
    let door = Door::new(core).with_audit_log(config.audit_log.clone());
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
    let streams_max = u32::try_from(config.limits.connection_requests_max).unwrap_or(u32::MAX);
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
    let served = Server::builder()
        .accept_http1(true)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .max_concurrent_streams(streams_max)
        .layer(option_layer(cors::layer(&config.cors_origins)))
        .layer(console::layer(&config, console))
        .layer(connect::layer())
        .layer(GrpcWebLayer::new())
        .layer(status_layer::layer(Arc::clone(&door.core().clock), request_time_max))
        .layer(auth_layer::layer(door.clone(), stopping.clone()))
        .add_service(health.max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX))
        .add_optional_service(v1)
        .add_optional_service(v1alpha)
        .add_service(sized!(AnchorServiceServer, Anchors::new(door.clone())))
        .add_service(sized!(LocateServiceServer, Locates::new(door.clone())))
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
