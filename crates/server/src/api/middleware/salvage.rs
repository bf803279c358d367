//! What a fenced node answers. Clients reach one only if it was started for salvage.

use anchorhold_proto::failure::HEADER_SALVAGE;
use anchorhold_proto::{Failure, Reason, v1};
use tonic::metadata::MetadataMap;

use crate::auth::policy::{Fenced, Rule};
use crate::core::Core;

/// How the user agent of release 0.2.0's commands begins. Later releases put their own name first.
const USER_AGENT_0_2: &str = "tonic/0.14.";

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
    let header = |name: &str| metadata.get(name).and_then(|value| value.to_str().ok());
    let is_salvage = header(HEADER_SALVAGE) == Some("true");
    match rule.fenced {
        Fenced::Refuses => false,
        Fenced::Salvages => is_salvage,
        Fenced::Exports => {
            is_salvage || header("user-agent").is_some_and(|it| it.starts_with(USER_AGENT_0_2))
        }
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
