//! How far a replica's log and state have come, read without waking a quiesced replica.

use anchorhold_model::{NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;

use super::Replica;

/// A replica's applied index, and the membership at that index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedMembership {
    /// The applied index.
    pub index: u64,
    /// The voters: one set, or two during a joint change.
    pub voter_sets: Vec<Vec<(ReplicaId, NodeId)>>,
}

/// How far a replica has applied the committed entries that it found in its log when it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// Those that are applied.
    pub applied: u64,
    /// All of them; 0 until a leader has said what is committed.
    pub entries: u64,
}

impl Replica {
    /// The progress of the replay of its log.
    pub fn replay(&self) -> Replay {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        let (start, log_end) = (self.unapplied_at_open.start, self.unapplied_at_open.end);
        let entries = committed.map_or(0, |id| id.index + 1).min(log_end).saturating_sub(start);
        Replay { applied: self.applied.borrow().end.saturating_sub(start).min(entries), entries }
    }

    /// Whether it has applied or truncated every entry that was in its log when it was opened.
    pub fn has_replayed(&self) -> bool {
        let last = self.seams.log.group(self.group).and_then(|log| log.last);
        self.unapplied_at_open.end.min(last.map_or(0, |at| at.index + 1))
            <= self.applied.borrow().end
    }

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
