//! Gives a leadership away (Ongaro, *Consensus: Bridging Theory and Practice*, §3.10).
//!
//! Only one voter is told to campaign at a time (`network`): two that do so at once get in each
//! other's way, and among four voters nobody wins then. A leader that has begun to hand over takes no
//! writes any more and cannot take that back, so it asks the next voter when nothing comes of it.
//!
//! Not here: whether and to whom (`health::policy`, `host::membership`). No safety depends on any of this.

use std::cmp::Reverse;
use std::time::Duration;

use anchorhold_model::{NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;

use super::Replica;

/// A lease holds so many turns: a second voter has had its own before anybody's timer runs out.
const TURNS_PER_LEASE: u32 = 3;
/// Time between two looks at whether the voter has campaigned.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

impl Replica {
    /// If it leads, hands over to the voter that lacks least among those on suitable nodes.
    pub(crate) async fn hand_over(&self, is_suitable: impl Fn(NodeId) -> bool) {
        let heir = self.heirs().into_iter().find(|(_, node)| is_suitable(*node));
        if let Some((heir, _)) = heir.filter(|_| self.is_leader()) {
            self.hand_over_to(heir).await;
        }
    }

    /// Hands over to a voter, or to another one if that does not take over in time. Returns when this
    /// replica leads no more, or all have been asked. One that has lost its quorum asks only the heir: it
    /// would not hear what comes of that, and falls silent, so that an election follows if nothing does.
    pub(crate) async fn hand_over_to(&self, heir: ReplicaId) {
        self.rouse().await;
        let others = self.heirs().into_iter().map(|(id, _)| id).filter(|id| *id != heir);
        for voter in std::iter::once(heir).chain(others) {
            if self.raft.trigger().transfer_leader(voter.0).await.is_err() {
                return;
            }
            let taken = async {
                while self.is_leader() {
                    tokio::time::sleep(LOOK_INTERVAL).await;
                }
            };
            if tokio::time::timeout(self.leader_lease / TURNS_PER_LEASE, taken).await.is_ok() {
                return;
            }
        }
    }

    /// A leader's other voters with their nodes, those that lack least first.
    fn heirs(&self) -> Vec<(ReplicaId, NodeId)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let matched = |id: u64| Some(metrics.replication.as_ref()?.get(&id)?.as_ref()?.index);
        let others = membership.voter_ids().filter(|id| *id != self.replica_id.0);
        let with_node = |id| Some((ReplicaId(id), NodeId(membership.get_node(&id)?.node_id)));
        let mut heirs: Vec<_> = others.filter_map(with_node).collect();
        heirs.sort_by_key(|(id, _)| (Reverse(matched(id.0)), *id));
        heirs
    }
}
