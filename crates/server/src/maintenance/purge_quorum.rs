//! Decides which of this node's replicas a purge may stop, by the rule of a drain.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_model::catalog::{NodeRecord, Wish};
use anchorhold_model::{NodeId, ShardId};

use crate::core::Core;
use crate::scheduler::cluster_status::{ShardSurvey, Survey, collect};

/// A shard with fewer voters has no quorum without any one of them, however long a purge waits.
const REDUNDANT_VOTERS_MIN: usize = 3;
/// Longest wait for the disk probe of a starved node.
const DISK_WAIT_MAX: Duration = Duration::from_secs(8);

/// Asks all nodes, and returns the shards whose replica here may stop now.
pub(super) async fn stoppable_shards(core: &Core) -> BTreeSet<ShardId> {
    stoppable_in(&collect::survey(core, DISK_WAIT_MAX).await, core.place.node)
}

fn stoppable_in(survey: &Survey, own: NodeId) -> BTreeSet<ShardId> {
    // A drained node may be stopped at any moment.
    let is_stopped = |node: &NodeRecord| node.node_id == own || node.wish == Wish::Drain;
    let may_stop = |shard: &ShardSurvey<'_>| {
        let voters = || shard.descriptor.voters().map(|voter| voter.node_id);
        let is_changing = survey.catalog.operators.contains_key(&shard.descriptor.shard_id)
            || shard.replicas.values().any(|replica| replica.is_joint);
        !is_changing
            && voters().all(|node| survey.is_up(node))
            && (voters().all(|node| node != own)
                || survey.keeps_quorum(shard, is_stopped)
                || voters().count() < REDUNDANT_VOTERS_MIN && !survey.is_degraded(shard))
    };
    survey.shards().into_iter().filter(may_stop).map(|shard| shard.descriptor.shard_id).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_consensus::Trouble;

    use super::*;
    use crate::report::{NodeReport, ReplicaReport};
    use crate::scheduler::cluster_status::tests::survey;

    /// Whether each of three nodes may stop its replica after a change.
    fn may_stop(change: &dyn Fn(&mut Survey)) -> [bool; 3] {
        let mut found = survey(&[1, 2, 3]);
        change(&mut found);
        [1, 2, 3].map(|node| stoppable_in(&found, NodeId(node)).contains(&ShardId(1)))
    }

    fn third(found: &mut Survey) -> &mut NodeReport {
        found.reports.get_mut(&NodeId(3)).unwrap()
    }

    fn third_replica(found: &mut Survey) -> &mut ReplicaReport {
        Arc::make_mut(third(found).replicas.get_mut(&ShardId(1)).unwrap())
    }

    #[test]
    fn no_replica_stops_beside_a_voter_that_is_drained_fenced_stalled_or_loading() {
        assert_eq!(may_stop(&|_| {}), [true; 3]);
        let faults: [fn(&mut Survey); 4] = [
            |it| {
                let nodes = &mut Arc::make_mut(&mut it.catalog).nodes;
                nodes.get_mut(&NodeId(3)).unwrap().wish = Wish::Drain;
            },
            |it| third_replica(it).problem = Some("it may have lost a vote".to_owned()),
            |it| third(it).troubles = vec![Trouble::DiskStalled],
            |it| drop(third(it).replicas.remove(&ShardId(1))),
        ];
        for (number, fault) in faults.iter().enumerate() {
            assert_eq!(may_stop(fault), [false, false, true], "fault {number}");
        }
        assert_eq!(may_stop(&|it| drop(it.reports.remove(&NodeId(3)))), [false; 3]);
        assert_eq!(may_stop(&|it| third_replica(it).is_joint = true), [false; 3]);
    }
}
