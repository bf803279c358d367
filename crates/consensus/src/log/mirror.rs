//! A copy of the Raft state that reads depend on, which any task can read without asking Raft.
//!
//! openraft publishes its metrics after a change has taken effect. This copy is written before:
//!
//! | value | is visible here before |
//! |---|---|
//! | term | a vote or an append of that term is acknowledged |
//! | commit index | the entry is applied here, or a follower is told that it is committed |
//! | membership entry | it is stored or sent |
//!
//! Not here: confirming reads (`replica::read_quorum`).

use parking_lot::Mutex;

use crate::format::types::{Entry, EntryPayload, LogId};
use crate::format::wire::{WireLogId, to_wire_log_id};

/// One replica's copy. It begins anew whenever the replica is opened.
#[derive(Default)]
pub(crate) struct RaftMirror(Mutex<MirroredState>);

/// The values at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MirroredState {
    pub(crate) term: u64,
    pub(crate) committed: Option<WireLogId>,
    /// The last membership entry that was appended. One of an earlier term may have been truncated.
    membership: Option<WireLogId>,
}

impl RaftMirror {
    pub(crate) fn get(&self) -> MirroredState {
        *self.0.lock()
    }

    pub(super) fn note_term(&self, term: u64) {
        self.0.lock().term = term;
    }

    pub(crate) fn note_committed(&self, committed: Option<LogId>) {
        let mut state = self.0.lock();
        state.committed = state.committed.max(committed.as_ref().map(to_wire_log_id));
    }

    pub(super) fn note_entry(&self, entry: &Entry) {
        if matches!(entry.payload, EntryPayload::Membership(_)) {
            self.0.lock().membership = Some(to_wire_log_id(&entry.log_id));
        }
    }
}

impl MirroredState {
    /// The read index of the leader of `term`, whose metrics show this membership entry. `None` until
    /// it has committed an entry of its term, and while those metrics are outdated.
    pub(crate) fn read_index(&self, term: u64, membership: Option<WireLogId>) -> Option<u64> {
        let (committed_in, index) = self.committed?;
        let proposed = self.membership.filter(|(proposed_in, _)| *proposed_in == term);
        (self.term == term && committed_in == term && proposed <= membership).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::{Membership, log_id};

    #[test]
    fn a_leader_has_a_read_index_from_its_first_commit_until_its_next_vote() {
        let mirror = RaftMirror::default();
        mirror.note_term(3);
        mirror.note_committed(Some(log_id(2, 7)));
        assert_eq!(mirror.get().read_index(3, None), None);
        mirror.note_committed(Some(log_id(3, 10)));
        mirror.note_committed(Some(log_id(3, 9)));
        assert_eq!(mirror.get().read_index(3, None), Some(10));
        mirror.note_term(4);
        assert_eq!(mirror.get().read_index(3, None), None);
    }

    #[test]
    fn metrics_that_lack_the_leaders_membership_change_give_no_read_index() {
        let mirror = RaftMirror::default();
        let change = |log_id| {
            let payload = EntryPayload::Membership(Membership::default());
            mirror.note_entry(&Entry { log_id, payload });
        };
        change(log_id(2, 8));
        mirror.note_term(4);
        mirror.note_committed(Some(log_id(4, 9)));
        assert_eq!(mirror.get().read_index(4, Some((1, 1))), Some(9), "entry 8 was truncated");
        change(log_id(4, 10));
        assert_eq!(mirror.get().read_index(4, Some((1, 1))), None);
        assert_eq!(mirror.get().read_index(4, Some((4, 10))), Some(9));
    }
}
