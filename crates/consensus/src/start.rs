//! Starts a [`Host`]: its replicas, its background workers and its gRPC service for peers.
//!
//! Workers and the service use the host, so they are wired up here and the host imports neither.

use std::sync::Arc;

use anchorhold_proto::peer_v1::peer_server::PeerServer;
use anchorhold_storage::StateError;

use crate::fitness;
use crate::host::{CallHandler, Host, HostStart};
use crate::link::MESSAGE_BYTES_MAX;
use crate::link::endpoint::PeerEndpoint;
use crate::membership;
use crate::merge;
use crate::quiescence;
use crate::renewal;
use crate::replica::listener::Listener;
use crate::seams::{BoxFuture, Seams};
use crate::shard_index;
use crate::shard_upkeep;
use crate::upkeep;

impl Host {
    /// Opens every replica that the disk knows of and starts them. `listener` and `calls` are told
    /// from the first moment on. Serve [`Host::peer_service`] on the peer port right after.
    ///
    /// # Errors
    /// If the state or a snapshot file cannot be read.
    pub fn start(
        start: HostStart,
        seams: Seams,
        listener: Arc<dyn Listener>,
        calls: Arc<dyn CallHandler>,
    ) -> BoxFuture<'static, Result<Self, StateError>> {
        // Boxed, or each crate that awaits it compiles all that a host ever does once more.
        Box::pin(Self::launch(start, seams, listener, calls))
    }

    async fn launch(
        mut start: HostStart,
        seams: Seams,
        listener: Arc<dyn Listener>,
        calls: Arc<dyn CallHandler>,
    ) -> Result<Self, StateError> {
        let found = start.found.take();
        let host = Self::new(start, seams, listener, calls).await?;
        // Only now: a source that is not open yet is not missing.
        host.spawn(merge::keep);
        host.fence_those_that_wait().await?;
        host.parts().seams.log.unknown_groups_are_noted();
        host.spawn(|host| host.reconcile_forever());
        host.spawn(membership::keep);
        host.spawn(renewal::keep);
        host.spawn(upkeep::keep);
        host.spawn(fitness::keep::ask_others);
        host.spawn(fitness::keep::act);
        host.spawn(fitness::gone::replace_gone);
        host.spawn(quiescence::keep);
        host.spawn(shard_upkeep::keep);
        host.spawn(|host| host.open_forever());
        host.spawn(shard_index::keep);
        host.spawn(move |host| host.found_and_announce(found));
        Ok(host)
    }

    /// The gRPC service that other nodes talk to; to be served on the peer port.
    pub fn peer_service(&self) -> PeerServer<PeerEndpoint> {
        PeerServer::new(PeerEndpoint::new(self.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}
