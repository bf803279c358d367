//! How far a replica's log and state have come, read without waking a quiesced replica.

use anchorhold_model::{NodeId, ReplicaId};

use super::Replica;

/// A replica's applied index, and the membership at that index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedMembership {
    /// The applied index.
    pub index: u64,
    /// The voters: one set, or two during a joint change.
    pub voter_sets: Vec<Vec<(ReplicaId, NodeId)>>,
}

impl Replica {
    /// The applied index and its voters, read atomically. `None` before anything is applied.
    pub fn applied_membership(&self) -> Option<AppliedMembership> {
        let header = self.shared.header.load();
        let (_, index) = header.applied?;
        let membership = &header.membership.membership;
        let voter = |id: &u64| Some((ReplicaId(*id), NodeId(membership.nodes.get(id)?.node_id)));
        let sets = membership.configs.iter().map(|set| set.iter().map(voter).collect());
        Some(AppliedMembership { index, voter_sets: sets.collect::<Option<_>>()? })
    }

    /// An upper bound on the index of every entry that this replica has acknowledged and still
    /// holds. `None` if it is stopped or its log has lost entries.
    pub fn last_index_bound(&self) -> Option<u64> {
        let status = self.status();
        // Raft's metrics may be published after the acknowledgement; the log store is never behind.
        let log = self.seams.log.group(self.group)?;
        let bound =
            log.last.map(|last| last.index).max(status.last_index).max(status.applied_index);
        bound.filter(|_| status.fence.is_none() && !self.is_stopped())
    }
}
