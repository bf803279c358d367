//! Asks the others how they are, and lets this node's replicas act on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{NodeState, Wish};
use anchorhold_model::{NodeId, ReplicaId, ShardId};
use anchorhold_storage::DiskState;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::health::policy::{GroupView, NodeFitness, conduct};
use crate::health::{Trouble, Vitals};
use crate::host::membership::is_close;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::transport::CallKind;
use crate::transport::call::{AskError, PeerCall};

/// How often the others are asked.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an answer may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How often this node looks at itself.
const ACT_INTERVAL: Duration = Duration::from_millis(50);
/// While this node is unhealthy or a disk is short of room, the replicas that are not quiesced are
/// updated every so many checks, and all of them every second figure.
const CHECKS_PER_UPDATE: (u32, u32) = (4, 20);

/// Asks a node for its health report. The request is empty on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct VitalsCall;

impl PeerCall for VitalsCall {
    const KIND: CallKind = CallKind::Vitals;
    const REQUEST_NAME: &'static str = "a health request";
    const RESPONSE_NAME: &'static str = "a node's vitals";
    type Response = Vitals;
}

/// Asks every peer how it is, for ever, and forgets those that are gone.
pub(crate) async fn ask_others(registry: Arc<Registry>) {
    let mut asked: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        tokio::time::sleep(ASK_INTERVAL).await;
        for (node, _) in registry.peers().addresses() {
            // One that does not answer holds up none of the others.
            if asked.get(&node).is_some_and(|asked| !asked.is_finished()) {
                continue;
            }
            // Who is back after all says so, is a peer again, and is asked before it is judged.
            let was_asked = asked.remove(&node).is_some();
            if was_asked && registry.fitness().other(node).is_none() && registry.is_gone(node) {
                tracing::debug!(%node, "a node that is gone is not looked for any more");
                registry.peers().forget(node);
                continue;
            }
            let registry = Arc::clone(&registry);
            asked.insert(node, tokio::spawn(async move { ask(&registry, node).await }));
        }
    }
}

async fn ask(registry: &Registry, node: NodeId) {
    let asked = registry.parts().seams.clock.monotonic();
    match registry.peers().ask(node, &VitalsCall, ASK_TIMEOUT).await {
        Ok(vitals) => registry.fitness().note(node, vitals, asked),
        Err(AskError::Call(_)) => {}
        Err(AskError::Decode(error)) => {
            tracing::debug!(%error, node = node.0, "a node's vitals make no sense");
        }
    }
}

/// Lets the replicas act as this node's fitness demands, for ever. While all is well they are not
/// looked at.
pub(crate) async fn act(registry: Arc<Registry>) {
    let mut troubles = Vec::new();
    let mut known = None;
    for check in (0..CHECKS_PER_UPDATE.1).cycle() {
        tokio::time::sleep(ACT_INTERVAL).await;
        let fitness = registry.fitness();
        fitness.set_withdrawn(is_withdrawn(&registry));
        let report = fitness.report();
        let own =
            NodeFitness { disk: fitness.disk_for_entries(), is_fit: fitness.may_lead(&report) };
        fitness.set_healthy(own.is_fit);
        if report.troubles != troubles {
            say(&troubles, &report.troubles);
            troubles = report.troubles;
        }
        let mut others = registry.peers().all().into_keys().filter_map(|node| fitness.other(node));
        let is_well = own.is_fit && others.all(|other| other.disk == DiskState::Normal);
        let has_changed = known.replace((own, is_well)) != Some((own, is_well));
        if has_changed || !is_well && check.is_multiple_of(CHECKS_PER_UPDATE.0) {
            for replica in registry.replicas_and_catalog() {
                if has_changed || check == 0 || !replica.is_quiesced() {
                    update(&registry, &replica, own);
                }
            }
        }
    }
}

/// Whether the catalog says that this node should lead nothing for now.
fn is_withdrawn(registry: &Registry) -> bool {
    let catalog = registry.catalog();
    let catalog = catalog.borrow();
    catalog
        .nodes
        .get(&registry.identity().node_id)
        .is_some_and(|node| node.wish != Wish::Serve || node.state == NodeState::Returning)
}

/// Those of some nodes that serve, if this one is drained or leaves.
fn undrained<'a>(registry: &Registry, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<NodeId> {
    let catalog = registry.catalog();
    let catalog = catalog.borrow();
    let serves = |node: &NodeId| catalog.nodes.get(node).is_none_or(|it| it.wish == Wish::Serve);
    if serves(&registry.identity().node_id) {
        Vec::new()
    } else {
        nodes.copied().filter(serves).collect()
    }
}

fn say(before: &[Trouble], now: &[Trouble]) {
    if now.is_empty() {
        tracing::info!("this node is healthy again and may lead");
    } else {
        tracing::warn!(
            ?before,
            ?now,
            "this node is unhealthy and transfers its leaders; see `anchorhold cluster status`"
        );
    }
}

/// What was heard of another node lately, unless it is lost since.
fn heard_of(registry: &Registry, node: NodeId) -> Option<NodeFitness> {
    registry.fitness().other(node).filter(|_| !registry.peers().is_lost(node))
}

/// Sets which writes and entries a replica takes, and to whom it should transfer its leadership.
fn update(registry: &Registry, replica: &Replica, own: NodeFitness) {
    let own_id = replica.replica_id();
    let metrics = replica.raft().metrics().borrow_watched().clone();
    let leads = metrics.state == ServerState::Leader;
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let nodes: BTreeMap<NodeId, ReplicaId> = membership
        .nodes()
        .filter(|(id, _)| voters.contains(id) && **id != own_id.0)
        .map(|(id, node)| (NodeId(node.node_id), ReplicaId(*id)))
        .collect();
    let matched = |id: &ReplicaId| {
        let matched = metrics.replication.as_ref()?.get(&id.0)?.as_ref()?;
        is_close(replica, id.0).then_some(matched.index)
    };
    let group = GroupView {
        is_catalog: replica.shard_id() == ShardId::CATALOG,
        own,
        votes: voters.contains(&own_id.0),
        leads,
        others: nodes
            .iter()
            .map(|(node, id)| (*node, heard_of(registry, *node), matched(id)))
            .collect(),
        undrained: undrained(registry, nodes.keys()),
    };
    let wanted = conduct(&group);
    let target = wanted.hand_over_to.and_then(|node| nodes.get(&node).copied());
    replica.set_conduct(&wanted, target);
}
