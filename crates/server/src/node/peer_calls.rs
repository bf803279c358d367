//! Decodes a request from another node, passes it to the layer that serves it and encodes the
//! response.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anchorhold_consensus::CallHandler;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::NodeId;
use bytes::Bytes;
use prost::Message as _;

use crate::api::middleware::call_stats;
use crate::core::{Core, catalog_lag};
use crate::protocol::{self, NodeReply, NodeRequest, ShardError};
use crate::scheduler::cluster_status::{collect, poll};
use crate::scheduler::{
    changed_shards, delivery, disk_probe, last_sync, links, round_trip, settings, usage,
};
use crate::shard::relay;

/// Answers other nodes. Made before the core, because the host needs it at its start.
#[derive(Clone, Default)]
pub struct Calls {
    /// Not owned: the core owns the host, which owns this.
    core: Arc<OnceLock<Weak<Core>>>,
}

impl Calls {
    /// From now on calls are answered.
    pub fn set_core(&self, core: &Arc<Core>) {
        // Set once, by the node that made it.
        let _ = self.core.set(Arc::downgrade(core));
    }

    async fn answer(self, content: Bytes) -> Bytes {
        let core = self.core.get().and_then(Weak::upgrade);
        let reply = match (core, protocol::decode::<NodeRequest>(&content)) {
            (None, _) => NodeReply::Shard(Err(ShardError::NoReplica)),
            (_, Err(error)) => {
                let reason = error.to_string();
                NodeReply::Shard(Err(ShardError::Misunderstood { reason }))
            }
            (Some(core), Ok(request)) => serve(&core, request).await,
        };
        protocol::encode(&reply).unwrap_or_default()
    }
}

async fn serve(core: &Arc<Core>, request: NodeRequest) -> NodeReply {
    match request {
        NodeRequest::Status { known } => poll::answer(core, known),
        NodeRequest::RelaySurvey(to, request) => collect::relay(core, to, request).await,
        NodeRequest::ReleaseBallast => NodeReply::BallastReleased(core.release_ballast()),
        NodeRequest::IsRenewing => NodeReply::IsRenewing(core.renewal_claim.is_made()),
        NodeRequest::LastIndexes { shards } => {
            NodeReply::LastIndexes(last_sync::poll::last_indexes(core, &shards))
        }
        NodeRequest::PlacementSettings => NodeReply::PlacementSettings(settings::own(core)),
        NodeRequest::Links => NodeReply::Links(links::report(core).await),
        NodeRequest::CallStats { has_subjects } => {
            NodeReply::CallStats(call_stats::report(core, has_subjects).encode_to_vec())
        }
        NodeRequest::SyncTimes => NodeReply::SyncTimes(last_sync::report(core)),
        NodeRequest::RoundTrip { to } => NodeReply::RoundTrip(round_trip::measure(core, to).await),
        NodeRequest::View(request) => NodeReply::View(crate::shard::view::serve(core, &request)),
        NodeRequest::ViewChanges(request) => {
            NodeReply::View(crate::shard::view::serve_changes(core, request).await)
        }
        NodeRequest::ReplicaPositions(shards) => {
            NodeReply::ReplicaPositions(changed_shards::report(core, &shards))
        }
        NodeRequest::Operate { shard, number } => NodeReply::Operated(core.operate(shard, number)),
        NodeRequest::Digest { shard, index, patience_ms, bytes_per_second } => {
            let patience = Duration::from_millis(patience_ms);
            NodeReply::Digested(core.digest(shard, Some(index), patience, bytes_per_second).await)
        }
        NodeRequest::Changes(call) => {
            NodeReply::Changes(crate::shard::changes::serve(core, call).await)
        }
        NodeRequest::Shard(call) => {
            let deadline = core.deadline(Duration::from_millis(call.budget_ms));
            NodeReply::Shard(crate::shard::dispatch::serve_boxed(core, *call, &deadline).await)
        }
        NodeRequest::Relay { to, call } => NodeReply::Shard(relay::serve(core, to, call).await),
        NodeRequest::CatalogReadIndex => {
            NodeReply::CatalogReadIndex(catalog_lag::read_index(core).await)
        }
        NodeRequest::Delivery => NodeReply::Delivery(delivery::report(core)),
        NodeRequest::IssuerKeys(url, audience) => {
            NodeReply::IssuerKeys(core.key_sets.store.export(&url, &audience))
        }
        NodeRequest::CheckCatalog => {
            catalog_lag::request_check(core);
            NodeReply::CheckRequested
        }
        NodeRequest::ProbeDisk => NodeReply::IsDiskStalled(disk_probe::is_stalled(core).await),
        NodeRequest::AnchorCounts(keys) => {
            NodeReply::AnchorCounts(usage::anchor_counts(core, keys))
        }
    }
}

impl CallHandler for Calls {
    fn call(&self, _from: NodeId, content: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(self.clone().answer(content))
    }
}
