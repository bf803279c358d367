//! What the failure detector and the elections of a node show to its server.

use std::time::Duration;

use anchorhold_model::NodeId;

use crate::health::leadership::ElectionCause;
use crate::host::Host;

/// A node's view of its peers, and the elections that it has started.
#[derive(Clone, Copy)]
pub struct NodeLiveness<'a>(pub &'a Host);

impl NodeLiveness<'_> {
    /// Whether a peer has failed. One that is only short of CPU has not. The peer is probed for a
    /// while after this call, so a failure is noticed within the liveness timeout.
    pub fn is_lost(self, node: NodeId) -> bool {
        let peer = self.0.peers().get(node).inspect(|peer| peer.liveness().watch());
        peer.is_none_or(|peer| peer.is_lost())
    }

    /// Whether a peer counts as silent because large messages do not get through, although small ones did.
    pub fn is_blocked(self, node: NodeId) -> bool {
        self.0.peers().get(node).is_some_and(|peer| peer.liveness().is_blocked())
    }

    /// How long entries for a peer wait in a link that moves bytes, or behind a snapshot. It is zero if the
    /// link moves none.
    pub fn send_delay(self, node: NodeId) -> Duration {
        let Some(peer) = self.0.peers().get(node) else { return Duration::ZERO };
        peer.liveness().send_delay().max(peer.liveness().snapshot_delay.get().unwrap_or_default())
    }

    /// What a peer has applied of the catalog, if it has said so in the last seconds.
    pub fn catalog_index(self, node: NodeId) -> Option<u64> {
        self.0.peers().get(node)?.liveness().catalog_index.get()
    }

    /// The peers whose announced name did not resolve at the last lookup.
    pub fn unresolved(self) -> Vec<NodeId> {
        let (names, peers) = (self.0.peers().dialer().unresolved(), self.0.peers().addresses());
        peers.into_iter().filter(|(_, name)| names.contains(name)).map(|(node, _)| node).collect()
    }

    /// Whether this node leads the catalog, or follows a leader that is heard and has not denied
    /// leading. Voters and learners alike give a leader up once its node is silent.
    pub fn has_catalog_leader(self) -> bool {
        let replica = self.0.catalog_replica();
        replica.leader().map(|leader| leader.node_id).is_some_and(|node| {
            node == self.0.identity().node_id
                || self.0.is_heard(node)
                    && (self.0.peers().is_lost(node) || replica.has_live_leader())
        })
    }

    /// What to add to the interval of a periodic scan, and to a timeout after which a call is repeated
    /// elsewhere. It is zero unless this node is starved of CPU, and at most 3 s.
    pub fn starvation_delay(self) -> Duration {
        self.0.fitness().starvation_delay()
    }

    /// The elections that replicas of this node have started for a cause since the process began.
    pub fn elections(self, cause: ElectionCause) -> u64 {
        self.0.parts().elections.started(cause)
    }
}
