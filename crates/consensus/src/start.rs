//! Starts a [`Host`]: its replicas, its background workers and its gRPC service for peers.
//!
//! Workers and the service use the host, so they are wired up here and the host imports neither.

use std::sync::Arc;

use anchorhold_proto::peer_v1::peer_server::PeerServer;
use anchorhold_storage::StateError;

use crate::host::{CallHandler, Host, HostStart};
use crate::host::{catalog_recovery, copy_check, duplicates, lost_files, merge, split_replay};
use crate::replica::listener::Listener;
use crate::seams::{BoxFuture, Seams, StoredFailovers, StoredFormat};
use crate::service::PeerEndpoint;
use crate::transport::MESSAGE_BYTES_MAX;
use crate::transport::receipt::WithReceipts;
use crate::worker::{
    catalog_voters, election, health_check, leader_poll, lift_fence, log_compaction, map_collector,
    map_repair, missing_voters, probe, replica_repair, shard_report, stale_copies,
};

impl Host {
    /// Opens every replica that the disk knows of and starts them. `listener` and `calls` are told
    /// from the first moment on. Serve [`Host::peer_service`] on the peer port right after.
    ///
    /// The failover records and the format stamp are in effect before any link is made.
    ///
    /// # Errors
    /// If the state or a snapshot file cannot be read.
    pub fn start(
        start: HostStart,
        seams: Seams,
        failovers: StoredFailovers,
        format: StoredFormat,
        listener: Arc<dyn Listener>,
        calls: Arc<dyn CallHandler>,
    ) -> BoxFuture<'static, Result<Self, StateError>> {
        // Boxed, or each crate that awaits it compiles all that a host ever does once more.
        Box::pin(Self::launch(start, seams, failovers, format, listener, calls))
    }

    async fn launch(
        mut start: HostStart,
        seams: Seams,
        failovers: StoredFailovers,
        format: StoredFormat,
        listener: Arc<dyn Listener>,
        calls: Arc<dyn CallHandler>,
    ) -> Result<Self, StateError> {
        let found = start.found.take();
        let host = Self::new(start, seams, failovers, format, listener, calls).await?;
        // Only now: a source that is not open yet is not missing.
        host.spawn(merge::keep);
        host.fence_those_that_wait().await?;
        host.spawn_until_fenced(lost_files::run);
        host.spawn(|host| host.reconcile_forever());
        host.spawn_until_fenced(catalog_voters::keep);
        host.spawn(catalog_recovery::keep);
        host.spawn(log_compaction::keep);
        host.spawn(map_collector::run);
        host.spawn(map_repair::run);
        host.spawn(|host| health_check::ask_others(Arc::clone(host.registry())));
        host.spawn(|host| health_check::act(Arc::clone(host.registry())));
        host.spawn(|host| probe::keep(Arc::clone(host.registry())));
        host.spawn(|host| election::run(Arc::clone(host.registry())));
        host.spawn(|host| leader_poll::run(Arc::clone(host.registry())));
        host.spawn_until_fenced(replica_repair::keep);
        host.spawn_until_fenced(missing_voters::run);
        host.spawn_until_fenced(lift_fence::run);
        host.spawn(|host| host.open_forever());
        host.spawn(split_replay::run);
        host.spawn_until_fenced(shard_report::keep);
        host.spawn_until_fenced(stale_copies::run);
        host.spawn_until_fenced(move |host| copy_check::keep_registered(host, found));
        host.spawn_until_fenced(duplicates::run);
        Ok(host)
    }

    /// The gRPC service that other nodes talk to; to be served on the peer port.
    pub fn peer_service(&self) -> WithReceipts<PeerServer<PeerEndpoint>> {
        let service = PeerServer::new(PeerEndpoint::new(self.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        WithReceipts(service)
    }
}
