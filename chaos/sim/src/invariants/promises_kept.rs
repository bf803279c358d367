//! A replica that may vote has all that its id has ever voted for or acknowledged.

use std::collections::BTreeMap;

use anchorhold_consensus::hooks::Promise;
use anchorhold_storage::{GroupId, GroupLog};

/// What has become durable at each replica id, so that its peers may rely on it.
#[derive(Debug, Default)]
pub struct PromisesKept {
    /// By node and group, and then by replica id.
    promises: BTreeMap<(usize, GroupId), BTreeMap<u64, Promise>>,
}

impl PromisesKept {
    /// A replica is told that a vote or some entries are durable.
    pub fn saw_durable(&mut self, node: usize, group: GroupId, replica: u64, durable: Promise) {
        let known = self.promises.entry((node, group)).or_default().entry(replica).or_default();
        known.term = known.term.max(durable.term);
        known.log_end = known.log_end.max(durable.log_end);
    }

    /// A later leader has entries replaced.
    pub fn saw_truncate(&mut self, node: usize, group: GroupId, from: u64) {
        for known in self.promises.entry((node, group)).or_default().values_mut() {
            known.log_end = known.log_end.min(from);
        }
    }

    /// Looks at the log of a replica that has no fence.
    ///
    /// # Errors
    /// If it holds less than the id has promised.
    pub fn look(
        &self,
        node: usize,
        group: GroupId,
        replica: u64,
        log: GroupLog,
    ) -> Result<(), String> {
        let known = self.promises.get(&(node, group)).and_then(|all| all.get(&replica));
        let known = known.copied().unwrap_or_default();
        let term = log.hard_state.map_or(0, |vote| vote.term);
        let log_end = log.last.map_or(0, |last| last.index + 1);
        if known.term <= term && known.log_end <= log_end {
            return Ok(());
        }
        Err(format!(
            "promises kept: replica {replica:x} of shard {:x} on node {} may vote with {:?}, and has promised {known:?}",
            group.shard,
            node + 1,
            Promise { term, log_end }
        ))
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_storage::{HardState, LogPosition};

    use super::*;

    const GROUP: GroupId = GroupId { shard: 1, incarnation: 1 };

    fn log(term: u64, index: u64) -> GroupLog {
        let hard_state = Some(HardState { term, voted_for: None, committed: false });
        GroupLog { hard_state, last: Some(LogPosition { term, index }), ..GroupLog::default() }
    }

    #[test]
    fn an_id_that_comes_back_with_less_is_found_and_a_new_id_is_free() {
        let mut seen = PromisesKept::default();
        seen.saw_durable(0, GROUP, 7, Promise { term: 3, log_end: 10 });
        seen.look(0, GROUP, 7, log(3, 9)).unwrap();
        seen.look(0, GROUP, 7, log(2, 9)).unwrap_err();
        seen.look(0, GROUP, 7, log(3, 8)).unwrap_err();
        seen.look(0, GROUP, 8, GroupLog::default()).unwrap();
        seen.saw_truncate(0, GROUP, 9);
        seen.look(0, GROUP, 7, log(4, 8)).unwrap();
    }
}
