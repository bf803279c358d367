//! What a fenced node answers. Clients reach one only if it was started for salvage.

use anchorhold_proto::failure::HEADER_SALVAGE;
use anchorhold_proto::{Failure, Reason, v1};
use tonic::metadata::MetadataMap;

use crate::auth::policy::{Fenced, Rule};
use crate::core::Core;

/// Refuses a call at a fenced node, unless its rule says otherwise.
pub(super) fn check(core: &Core, rule: Rule, metadata: &MetadataMap) -> Result<(), Failure> {
    if !core.host.is_fenced() || is_answered(rule, metadata) {
        return Ok(());
    }
    let message = "this node is fenced by a region failover or a recovery, and answers only reads \
                   for salvage: send the request to the surviving nodes";
    Err(Failure::new(Reason::NodeFenced, message))
}

fn is_answered(rule: Rule, metadata: &MetadataMap) -> bool {
    match rule.fenced {
        Fenced::Refuses => false,
        Fenced::Salvages => metadata.get(HEADER_SALVAGE).is_some_and(|value| value == "true"),
        Fenced::Answers => true,
    }
}

/// Lets the routes of a fenced node lead only to itself. The other addresses in its catalog may belong
/// to the live cluster, and an export that followed them would miss the lost writes without an error.
pub(crate) fn confine_routes(
    core: &Core,
    mut reply: v1::GetRoutesResponse,
) -> v1::GetRoutesResponse {
    if core.host.is_fenced() {
        let (own, place) = (core.place.node.0, core.host.registration());
        reply.nodes = vec![v1::NodeEndpoint {
            node_id: own,
            address: place.client_address.clone(),
            region: place.region.clone(),
            zone: place.zone.clone(),
        }];
        for route in &mut reply.routes {
            route.replicas.retain(|replica| replica.node_id == own);
            if route.leader_node_id != own {
                route.leader_node_id = 0;
            }
        }
    }
    reply
}
