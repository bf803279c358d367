//! Ends the deadlock of a shard with two voters and no leader, of which one has lost entries.
//!
//! The fenced voter needs a leader to catch up, and a leader needs its vote. But with two voters no
//! entry commits without both, so the other one holds every committed entry. The fenced voter may
//! vote for exactly that log, and has caught up if its own log is as long.
//!
//! This fails if the lost entries changed the membership. So both replicas must have the same two
//! members and no learner, that membership must be committed, and the catalog must list the same two
//! and no operator for the shard.

use std::time::Duration;

use anchorhold_model::ReplicaId;
use anchorhold_storage::{GroupId, LogPosition};
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::format::types::Membership;
use crate::format::wire::{WireLogId, from_wire_log_id, to_wire_log_id};
use crate::host::registry::Registry;
use crate::read::ReadLevel;
use crate::replica::Replica;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a replica for its last log id, if it is not fenced and its only other member is the sender.
#[derive(Serialize, Deserialize)]
pub(crate) struct PairLogCall {
    shard: u64,
    incarnation: u32,
    from: u64,
    to: u64,
}

impl PeerCall for PairLogCall {
    const KIND: CallKind = CallKind::PairLog;
    const REQUEST_NAME: &'static str = "a request for the other voter's log position";
    const RESPONSE_NAME: &'static str = "a log position";
    type Response = Option<WireLogId>;
}

/// If the replica is one of two voters, lets it vote for the other, and returns where that one's log ends.
pub(super) async fn trust_other_voter(
    registry: &Registry,
    replica: &Replica,
) -> Option<LogPosition> {
    let from = replica.replica_id().0;
    let stored = replica.raft().metrics().borrow_watched().membership_config.clone();
    let to = other_voter(stored.membership(), from)?;
    let node = replica.state().descriptor.replica(ReplicaId(to))?.node_id;
    if registry.peers().is_lost(node) || !registry.catalog_replica().has_live_leader() {
        return None;
    }
    let GroupId { shard, incarnation } = replica.group();
    let call = PairLogCall { shard, incarnation, from, to };
    let (term, index) = registry.peers().ask(node, &call, TIMEOUT).await.ok()??;

    registry.catalog_replica().read_barrier(ReadLevel::Linearizable, TIMEOUT).await.ok()?;
    let catalog = registry.catalog().borrow().clone();
    let listed = catalog.shards.get(&replica.shard_id())?;
    let voters = listed.voters().filter(|voter| [from, to].contains(&voter.replica_id.0));
    let is_unchanged = (voters.count(), listed.replicas.len()) == (2, 2)
        && !catalog.operators.contains_key(&replica.shard_id());
    is_unchanged.then(|| {
        replica.trust_candidate(to, from_wire_log_id((term, index)));
        LogPosition { term, index }
    })
}

/// Responds to a [`PairLogCall`].
pub(crate) fn answer(registry: &Registry, call: PairLogCall) -> Option<WireLogId> {
    let PairLogCall { shard, incarnation, from, to } = call;
    let replica = registry.replica_of_group(GroupId { shard, incarnation })?;
    let last = replica.raft().data_metrics().borrow_watched().last_log?;
    let metrics = replica.raft().metrics().borrow_watched().clone();
    let changed_at = (*metrics.membership_config.log_id())?;
    // All voters bootstrap a group with the same first entry.
    let is_committed =
        changed_at.index == 0 || Some(changed_at) == *metrics.committed_membership_config.log_id();
    let is_complete = replica.replica_id().0 == to
        && replica.fence().is_none()
        && metrics.last_log_index == Some(last.index)
        && is_committed
        && other_voter(metrics.membership_config.membership(), to) == Some(from);
    is_complete.then(|| to_wire_log_id(&last))
}

/// The other voter of a group that has two voters, no learner and no joint change.
fn other_voter(membership: &Membership, own: u64) -> Option<u64> {
    let [voters] = membership.get_joint_config().as_slice() else { return None };
    let is_pair = voters.len() == 2 && voters.contains(&own) && membership.nodes().count() == 2;
    voters.iter().copied().find(|id| is_pair && *id != own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::PeerNode;
    use crate::format::wire::WireMembership;

    #[test]
    fn only_two_voters_without_a_learner_or_a_joint_change_are_a_pair() {
        let other = |sets: &[&[u64]], members: u64, own| {
            let configs = sets.iter().map(|set| set.iter().copied().collect()).collect();
            let nodes = (1..=members).map(|node_id| (node_id, PeerNode { node_id })).collect();
            other_voter(&WireMembership { configs, nodes }.into_membership().unwrap(), own)
        };
        assert_eq!(other(&[&[1, 2]], 2, 1), Some(2));
        assert_eq!(other(&[&[1, 2]], 2, 3), None);
        assert_eq!(other(&[&[1, 2]], 3, 1), None);
        assert_eq!(other(&[&[2]], 2, 1), None);
        assert_eq!(other(&[&[1, 2, 3]], 3, 1), None);
        assert_eq!(other(&[&[1, 2], &[1]], 2, 1), None);
    }
}
