//! `FinalizeCluster`, and the check of the features that wait for it.
//!
//! Not here: how nodes agree on a format (`consensus`), the stamp's file (`data_format`).

use anchorhold_consensus::FinalizeError;
use anchorhold_model::NodeId;
use anchorhold_proto::{Failure, Reason, admin_v1 as wire};

use crate::api::middleware::Call;
use crate::core::Core;
use crate::data_format::DATA_FORMAT;

/// Refuses a feature that would store or send what releases before `format` cannot read.
///
/// # Errors
/// NOT_FINALIZED, which names `feature`, until an upgrade to that format is finalized.
pub fn require_finalized(core: &Core, format: u32, feature: &str) -> Result<(), Failure> {
    if core.host.protocol().has_format(format) {
        return Ok(());
    }
    let message = format!(
        "{feature} cannot be used until the upgrade is finalized: upgrade all nodes, then run \
         `anchorhold cluster finalize`"
    );
    Err(Failure::new(Reason::NotFinalized, message))
}

pub(super) async fn finalize(
    call: Call,
    _: wire::FinalizeClusterRequest,
) -> Result<wire::FinalizeClusterResponse, Failure> {
    let protocol = call.core.host.protocol();
    // A node of the previous release may just have joined.
    let caught_up = call.core.catch_up_with_catalog(&call.deadline).await;
    if let (Err(failure), false) = (caught_up, protocol.is_finalized()) {
        // Without a quorum the usual cause is silent nodes, and they are what is to be named.
        protocol.check().await.map_err(|error| refusal(&error))?;
        return Err(failure);
    }
    let finalized = protocol.finalize().await.map_err(|error| refusal(&error))?;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    Ok(wire::FinalizeClusterResponse {
        data_format: DATA_FORMAT,
        node_ids: ids(&finalized.nodes),
        pending_node_ids: ids(&finalized.pending),
    })
}

fn refusal(error: &FinalizeError) -> Failure {
    Failure::new(Reason::FinalizeImpossible, format!("the cluster is not finalized: {error}"))
}
