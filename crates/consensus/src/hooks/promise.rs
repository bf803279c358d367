//! What a node relies on being in its log, and what a log holds.
//!
//! Not here: comparing the two across a power cut (the fault harness).

use std::collections::BTreeMap;

use anchorhold_storage::{GroupId, LogStore};
use serde::{Deserialize, Serialize};

/// How far one group's log must reach after any crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The term of its last vote.
    pub term: u64,
    /// One past its last index.
    pub log_end: u64,
}

impl Promise {
    /// What a log holds of each group.
    pub fn held_by(log: &dyn LogStore) -> BTreeMap<GroupId, Self> {
        let held = |group| {
            let held = log.group(group)?;
            let term = held.hard_state.map_or(0, |vote| vote.term);
            Some((group, Self { term, log_end: held.last.map_or(0, |last| last.index + 1) }))
        };
        log.groups().into_iter().filter_map(held).collect()
    }
}
