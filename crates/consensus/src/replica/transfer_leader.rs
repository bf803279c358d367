//! Gives a leadership away (Ongaro, *Consensus: Bridging Theory and Practice*, §3.10).
//!
//! The leader holds new writes, tells one voter to campaign, and resumes if nothing follows.
//! openraft's own transfer is not used, because only an election timer can cancel it.
//!
//! Not here: whether and to whom (`health::policy`, `host::membership`). No safety depends on any of this.

use std::cmp::Reverse;
use std::time::Duration;

use anchorhold_model::{NodeId, ReplicaId};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;

use super::Replica;
use crate::format::types::Vote;
use crate::format::wire::{self, TransferMessage};
use crate::health::leadership::ElectionCause;

/// How long Raft may take to append the writes that it has already been given.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long an unhealthy leader serves writes after a failed transfer before it tries again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Replica {
    /// If it leads, transfers to a voter on a suitable node. Those that lack least are asked first.
    pub(crate) async fn hand_over(&self, is_suitable: impl Fn(NodeId) -> bool) {
        for (target, node) in self.heirs() {
            if self.is_leader() && is_suitable(node) {
                self.hand_over_to(target).await;
            }
        }
    }

    /// Transfers to a voter. Returns when this replica leads no more, or takes writes again.
    pub(crate) async fn hand_over_to(&self, target: ReplicaId) {
        self.note_activity();
        let _writes_held = self.proposer.gate().write().await;
        let last_log = match self.query_raft(DRAIN_TIMEOUT).await {
            Some(own) => own.last_log_id,
            None => self.raft.data_metrics().borrow_watched().last_log,
        };
        let metrics = self.raft.metrics().borrow_watched().clone();
        let node = metrics.membership_config.membership().get_node(&target.0);
        let Some(node) = node.filter(|_| metrics.state == ServerState::Leader) else { return };
        // openraft refuses a transfer until the target has had an append since it started, even if
        // its log is complete. On an idle shard nothing else sends one.
        self.send_heartbeat();
        let client = self.network.client(target.0, node, false);
        let timeout = self.transfer_timeout;
        if client.ask_to_take_over(&metrics.vote, last_log.as_ref(), timeout).await.is_ok() {
            let timeout = timeout + self.fitness.slack();
            self.while_leading(timeout, self.until(|it| it.state != ServerState::Leader)).await;
        }
        if self.calls_itself_leader() {
            self.election.lock().backoff_until = self.freshness.now() + RETRY_PAUSE;
        }
    }

    /// Campaigns at the leader's request, once the log has reached the leader's.
    ///
    /// # Errors
    /// Why it does not.
    pub(crate) async fn take_over(&self, transfer: TransferMessage) -> Result<(), String> {
        // It would campaign without a pre-vote, depose the leader, and lose.
        let view = self.election_view(&self.election.lock());
        if !view.has_quorum(|voter| !voter.is_down) {
            return Err("the target of the transfer reaches no quorum".to_owned());
        }
        let last_log = transfer.last.map(wire::from_wire_log_id);
        let vote = Vote::from(transfer.from_leader);
        let request = TransferLeaderRequest::new(vote, transfer.to, last_log);
        let handled = self.raft.handle_transfer_leader(request).await;
        handled.map_err(|fatal| fatal.to_string())?.map_err(|refused| refused.to_string())?;
        self.note_own_vote(&mut self.election.lock(), vote.leader_id.term + 1);
        self.elections.count(ElectionCause::Transfer);
        self.note_activity();
        self.request_check();
        Ok(())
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
