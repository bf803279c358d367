//! `RoutingService`: where the caller's shards are, for clients that save a hop.

use std::collections::BTreeSet;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::{Key, KeyRange};
use anchorhold_proto::convert::{epoch_to_wire, range_to_wire, role_to_wire};
use anchorhold_proto::v1::routing_service_server::RoutingService;
use anchorhold_proto::{Failure, v1};

use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door, salvage};

/// The bits of a key that name its account and its S2 cell of level 4, which is about 500 km wide.
const COARSE_KEY_MASK: u128 = !(u128::MAX >> (32 + 3 + 2 * 4));

/// The service.
#[derive(Clone)]
pub struct Routing {
    door: Door,
}

impl Routing {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl RoutingService for Routing {
        get_routes(v1::GetRoutesRequest) -> v1::GetRoutesResponse = get_routes;
    }
}

async fn get_routes(call: Call, _: v1::GetRoutesRequest) -> Result<v1::GetRoutesResponse, Failure> {
    routes(&call)
}

fn routes(call: &Call) -> Result<v1::GetRoutesResponse, Failure> {
    let account = call.account()?;
    let core = &call.core;
    let catalog = core.catalog();
    let table = core.routes.table();
    // A shard's bound can lie between two anchors of one room. A route that is wrong for a key costs a hop.
    let is_coarse = call.caller.is_for_known_ids() && core.host.protocol().has_format(FORMAT_10);
    let shown = |key: Key| if is_coarse { Key(key.0 & COARSE_KEY_MASK) } else { key };
    let mut named = BTreeSet::new();
    let mut routes = Vec::new();
    for shard in table.overlapping(&KeyRange::of_account(account)) {
        named.extend(shard.replicas.iter().map(|replica| replica.node_id));
        let heard = core.host.replica(shard.shard_id).and_then(|replica| replica.leader());
        let heard = heard.map(|leader| leader.node_id);
        let leader = heard.or_else(|| core.routes.leader(shard.shard_id));
        let replicas = shard.replicas.iter().map(|replica| v1::RouteReplica {
            node_id: replica.node_id.0,
            role: role_to_wire(replica.role).into(),
        });
        let range = KeyRange { start: shown(shard.range.start), end: shard.range.end.map(shown) };
        routes.push(v1::Route {
            range: Some(range_to_wire(&range)),
            shard_id: shard.shard_id.0,
            epoch: Some(epoch_to_wire(shard.epoch)),
            leader_node_id: leader.map_or(0, |leader| leader.0),
            replicas: replicas.collect(),
        });
    }
    let nodes = named.iter().filter_map(|node| catalog.nodes.get(node));
    let nodes = nodes.map(|node| v1::NodeEndpoint {
        node_id: node.node_id.0,
        address: node.client_address.clone(),
        region: node.region.clone(),
        zone: node.zone.clone(),
    });
    let reply = v1::GetRoutesResponse {
        account: account.0,
        routes,
        nodes: nodes.collect(),
        node_id: core.place.node.0,
    };
    Ok(salvage::confine_routes(core, reply))
}
