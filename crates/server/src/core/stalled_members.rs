//! Finds the members that lack a committed entry and do not advance, in the shards led here.
//!
//! It has no timer: each status report is a sample, and the scheduler asks for one every second.
//!
//! Not here: what follows for a quorum (`scheduler::cluster_status`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::{ReplicaId, ShardId};

use crate::report::NodeReport;

/// How long a replica may lack a committed entry without advancing.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The most that the time between two samples counts, so that a pause of all nodes stalls nobody.
const SAMPLE_GAP_MAX: Duration = Duration::from_secs(2);

type Member = (ShardId, ReplicaId);

/// The members that were behind at the last sample.
#[derive(Default)]
pub(crate) struct StalledMembers {
    sampled_at: Duration,
    /// Each one's matched index, and how long it has been behind at that index.
    behind: BTreeMap<Member, (Option<u64>, Duration)>,
}

impl StalledMembers {
    /// Takes in this node's report at the monotonic time `now`.
    pub(super) fn sample(&mut self, report: &NodeReport, now: Duration) {
        let leaders = report.replicas.values().filter(|replica| replica.leads);
        let behind = leaders.flat_map(|leader| {
            let behind = leader.matched.iter().filter(move |it| it.1 < leader.applied_index);
            behind.map(move |(id, matched)| ((leader.shard, *id), *matched))
        });
        self.note_behind(behind, now);
    }

    fn note_behind(&mut self, behind: impl Iterator<Item = (Member, Option<u64>)>, now: Duration) {
        let gap = now.saturating_sub(self.sampled_at).min(SAMPLE_GAP_MAX);
        self.sampled_at = now;
        let before = std::mem::take(&mut self.behind);
        for (member, matched) in behind {
            let known = before.get(&member).filter(|it| it.0 == matched);
            let waited = known.map_or(Duration::ZERO, |(_, waited)| *waited + gap);
            self.behind.insert(member, (matched, waited));
        }
    }

    /// Those that have not advanced for [`STALLED_AFTER`].
    pub(crate) fn list(&self) -> Vec<Member> {
        let stalled = self.behind.iter().filter(|(_, (_, waited))| STALLED_AFTER <= *waited);
        stalled.map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_stalled_after_ten_seconds_behind_at_one_index() {
        assert_eq!(first_stalled(1, |_| 8), Some(10));
        assert_eq!(first_stalled(1, |second| if second < 15 { 9 } else { 8 }), Some(25));
        assert_eq!(first_stalled(1, |second| second / 5), None, "it advances");
        assert_eq!(first_stalled(20, |_| 8), None, "this node was paused");
    }

    /// The leader has applied index 9, and samples a member every `step` seconds.
    fn first_stalled(step: usize, matched: fn(u64) -> u64) -> Option<u64> {
        let mut members = StalledMembers::default();
        (0..30).step_by(step).find(|second| {
            let member = ((ShardId(1), ReplicaId(2)), Some(matched(*second)));
            let behind = std::iter::once(member).filter(|it| it.1 < Some(9));
            members.note_behind(behind, Duration::from_secs(*second));
            !members.list().is_empty()
        })
    }
}
