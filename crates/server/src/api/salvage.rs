//! What a fenced node answers. Clients reach one only if it was started for salvage.

use anchorhold_proto::{Failure, Reason, v1};

use crate::core::Core;

/// How the names of methods begin that change nothing. A method that is not listed is refused.
const READS: [&str; 8] =
    ["Get", "BatchGet", "List", "Locate", "Localize", "Explain", "Verify", "WhoAmI"];

/// Refuses all methods but reads on a fenced node.
pub(super) fn check_method(core: &Core, method: &str) -> Result<(), Failure> {
    if !core.host.is_fenced() || READS.iter().any(|read| method.starts_with(read)) {
        return Ok(());
    }
    let message = "this node is fenced by a region failover or a recovery and answers only reads, for \
                   salvage: send writes to the surviving nodes";
    Err(Failure::new(Reason::NodeFenced, message))
}

/// Lets the routes of a fenced node lead only to itself. The other addresses in its catalog may belong
/// to the live cluster, and an export that followed them would miss the lost writes without an error.
pub(super) fn confine_routes(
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
