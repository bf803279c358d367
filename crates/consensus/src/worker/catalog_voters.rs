//! The catalog's own members: every node follows the catalog, and a few vote, in the regions and zones
//! that `placement` chooses. Driven by the catalog's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, NodeRecord, NodeState};
use anchorhold_model::{NodeId, ReplicaId};
use anchorhold_placement::{
    CatalogMember, CatalogRegions, CatalogStep, NodeView, PlacementConfig, catalog_voters_in,
};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use crate::format::types::PeerNode;
use crate::host::Host;
use crate::host::membership::{change_from, is_close, leave_joint};
use crate::replica::Replica;

/// How often the members are compared with the nodes.
const INTERVAL: Duration = Duration::from_millis(250);
/// Longest wait for one membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the catalog's members as they should be while this node leads it.
pub(crate) async fn keep(host: Host) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let replica = host.catalog_replica();
        // openraft lets a leader that was demoted to a learner go on leading.
        if replica.is_leader() && !replica.voter_nodes().contains(&host.identity().node_id) {
            host.hand_over_catalog(|_| true).await;
        }
        if replica.is_leader() {
            let step = tokio::time::timeout(CHANGE_TIMEOUT, one_step(&host, &replica)).await;
            if step.is_err() {
                tracing::warn!(
                    "a catalog membership change timed out after {CHANGE_TIMEOUT:?}; retrying"
                );
            }
        }
    }
}

/// Makes the next change that the members need, if any.
async fn one_step(host: &Host, replica: &Arc<Replica>) {
    let metrics = replica.raft().metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    if 1 < membership.get_joint_config().len() {
        report("finish a joint change", leave_joint(replica).await);
        return;
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let catalog = host.catalog().borrow().clone();
    let ids: BTreeMap<NodeId, ReplicaId> =
        membership.nodes().map(|(id, node)| (NodeId(node.node_id), ReplicaId(*id))).collect();
    let id_of = |node: &NodeId| ids.get(node).map(|id| id.0);
    let voting: BTreeSet<NodeId> =
        ids.iter().filter(|(_, id)| voters.contains(&id.0)).map(|(node, _)| *node).collect();
    let regions = CatalogRegions::of(&catalog, &PlacementConfig::default());
    let mut nodes = members_to_be(&catalog, &voting);
    if regions != CatalogRegions::Anywhere {
        // A majority of the votes may move at once, and the catalog learns of a region's death seconds
        // late: a joint change that needs a dead region would never end.
        for node in nodes.iter_mut().filter(|node| node.node_id != host.identity().node_id) {
            node.is_steady &= host.fitness().other(node.node_id).is_some()
                && id_of(&node.node_id).is_some_and(|id| is_close(replica, id));
        }
    }
    // A learner that has nothing yet would hold the quorum back.
    let following: BTreeSet<u64> = metrics
        .replication
        .iter()
        .flatten()
        .filter(|(_, matched)| matched.is_some())
        .map(|(id, _)| *id)
        .collect();
    let own = replica.replica_id().0;
    let mut lost = host.told().lost(&ids);
    let away = catalog.nodes.values().filter(|node| node.state == NodeState::Down);
    lost.extend(away.map(|node| node.node_id).filter(|node| !voting.contains(node)));
    let members: Vec<CatalogMember> = ids
        .iter()
        .map(|(node_id, id)| CatalogMember {
            node_id: *node_id,
            is_voter: voting.contains(node_id),
            is_caught_up: id.0 == own || following.contains(&id.0),
        })
        .collect();
    let step = catalog_voters_in(&regions, &nodes, &members, &lost, &PlacementConfig::default());
    if let Some(step) = step {
        let (what, change) = change_for(host, &ids, step);
        report(what, change_from(replica, &metrics.membership_config, change).await);
    }
}

/// The change that carries a step out, and its name; `ids` are the members' replicas by node.
fn change_for(
    host: &Host,
    ids: &BTreeMap<NodeId, ReplicaId>,
    step: CatalogStep,
) -> (&'static str, ChangeMembers<u64, PeerNode>) {
    let id_of = |node: &NodeId| ids.get(node).map(|id| id.0);
    match step {
        CatalogStep::AddLearner(node) => {
            let learner = (host.told().id_of(node).0, PeerNode { node_id: node.0 });
            ("add a learner", ChangeMembers::AddNodes(BTreeMap::from([learner])))
        }
        CatalogStep::RemoveLearner(node) => {
            ("remove a learner", ChangeMembers::RemoveNodes(id_of(&node).into_iter().collect()))
        }
        CatalogStep::SetVoters(nodes) => {
            let voters: BTreeSet<u64> = nodes.iter().filter_map(id_of).collect();
            tracing::info!(?voters, "changing the catalog's voters");
            ("change the voters", ChangeMembers::ReplaceAllVoters(voters))
        }
    }
}

/// The nodes that the catalog's members are chosen among.
fn members_to_be(catalog: &CatalogState, voting: &BTreeSet<NodeId>) -> Vec<NodeView> {
    // A node that is down follows again when it is back; until then it is none that misses something.
    let is_member = |node: &&NodeRecord| match node.state {
        NodeState::Removed => false,
        NodeState::Down => voting.contains(&node.node_id),
        NodeState::Joining
        | NodeState::Up
        | NodeState::Suspect
        | NodeState::Returning
        | NodeState::Draining
        | NodeState::Decommissioning => true,
    };
    // One that is away for its maintenance may be so for days, and is not taken for down until it is over.
    let is_in_maintenance =
        |node: &NodeRecord| node.state == NodeState::Suspect && node.maintenance_until.is_some();
    let view = |node: &NodeRecord| NodeView {
        node_id: node.node_id,
        region: node.region.clone(),
        zone: node.zone.clone(),
        accepts_replicas: !matches!(node.state, NodeState::Down | NodeState::Decommissioning)
            && !is_in_maintenance(node),
        is_steady: !matches!(node.state, NodeState::Suspect | NodeState::Returning),
        replicas: 0,
        leaders: 0,
    };
    catalog.nodes.values().filter(is_member).map(view).collect()
}

fn report<E: std::fmt::Display>(what: &str, result: Result<(), E>) {
    if let Err(error) = result {
        tracing::debug!(%error, "the catalog's leader could not {what}");
    }
}
