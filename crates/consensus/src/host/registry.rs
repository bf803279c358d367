//! Looks up the open replicas of a node and the parts that they share.
//!
//! A worker that only needs these lookups holds a [`Registry`] instead of the whole host, so it
//! cannot create or destroy replicas.
//!
//! Not here: adding and removing replicas (`lifecycle`, `open`).

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::catalog::{CatalogState, NodeRecord, NodeState};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_storage::GroupId;
use arc_swap::ArcSwap;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::config::Identity;
use crate::format::keys::CATALOG_GROUP;
use crate::health::Fitness;
use crate::host::HostStart;
use crate::replica::{NodeParts, Replica};
use crate::state_machine::pending_splits::Births;
use crate::transport::Peers;

/// The identity, shared parts and open replicas of a node. Only the host changes it.
pub(crate) struct Registry {
    pub(super) identity: Identity,
    pub(super) parts: NodeParts,
    pub(super) replicas: RwLock<BTreeMap<ShardId, Arc<Replica>>>,
    pub(super) catalog: ArcSwap<Replica>,
}

impl Registry {
    /// Begins with no replica but the catalog's.
    pub(super) fn new(start: &HostStart, parts: NodeParts, catalog: Arc<Replica>) -> Self {
        Self {
            identity: start.identity.clone(),
            parts,
            replicas: RwLock::default(),
            catalog: ArcSwap::new(catalog),
        }
    }

    /// Who this node is.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The catalog as applied here, and its changes.
    pub(crate) fn catalog(&self) -> watch::Receiver<Arc<CatalogState>> {
        self.parts.catalog.subscribe()
    }

    /// This node's replica of a shard.
    pub(crate) fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&shard).cloned()
    }

    /// All replicas on this node but the catalog's, in shard order.
    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// All replicas on this node, the catalog's last.
    pub(crate) fn replicas_and_catalog(&self) -> Vec<Arc<Replica>> {
        let mut all = self.replicas();
        all.push(self.catalog_replica());
        all
    }

    /// The catalog's replica on this node.
    pub(crate) fn catalog_replica(&self) -> Arc<Replica> {
        self.catalog.load_full()
    }

    pub(crate) fn fitness(&self) -> &Fitness {
        &self.parts.fitness
    }

    pub(crate) fn births(&self) -> &Births {
        &self.parts.births
    }

    pub(crate) fn parts(&self) -> &NodeParts {
        &self.parts
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.parts.peers
    }

    pub(crate) fn replica_of_group(&self, group: GroupId) -> Option<Arc<Replica>> {
        let replica = if group == CATALOG_GROUP {
            self.catalog_replica()
        } else {
            self.replica(ShardId(group.shard))?
        };
        (replica.group() == group).then_some(replica)
    }

    /// Whether a node that is silent need not be looked for: it is not where it was, and no shard counts on
    /// it any more.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let catalog = self.catalog().borrow().clone();
        catalog.nodes.get(&node).is_some_and(|node| has_moved_out(&catalog, node))
            && catalog.shards.values().all(|shard| shard.replica_on(node).is_none())
    }
}

/// Whether a node has left for good, or is down while another one has its address: most likely its disk was
/// emptied.
pub(super) fn has_moved_out(catalog: &CatalogState, node: &NodeRecord) -> bool {
    let is_there = |other: &NodeRecord| {
        !matches!(other.state, NodeState::Down | NodeState::Removed)
            && other.peer_address == node.peer_address
    };
    node.state == NodeState::Removed
        || node.state == NodeState::Down && catalog.nodes.values().any(is_there)
}
