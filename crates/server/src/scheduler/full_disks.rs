//! Gives up a stale replica on a full disk, if the node's shards would fit again.
//!
//! A full node takes neither entries nor snapshots, so it never reaches the deletes that would relieve it.
//! The planner removes a replica that counts as lost, which frees its space, and then adds it again.
//! One whose shard would not fit stays, because a recovery may need it.

use std::collections::BTreeMap;

use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};
use anchorhold_placement::headroom::{VOTER_LAG_BYTES_MAX, VOTER_LAG_ENTRIES_MAX};
use anchorhold_placement::{ClusterView, DiskState, PlacementConfig, ReplicaStatus, ShardStatus};

use super::cluster_status::Poll;

/// Time between two replicas of one node, in which the first one's space returns.
const PAUSE_MS: u64 = 10_000;

/// When each full node may lose its next replica.
#[derive(Default)]
pub(super) struct FullDisks(BTreeMap<NodeId, Timestamp>);

impl FullDisks {
    /// Marks one replica of each such node as lost in the view.
    pub(super) fn mark_lost(
        &mut self,
        survey: &Poll,
        view: &mut ClusterView,
        config: &PlacementConfig,
        now: Timestamp,
    ) {
        self.0.retain(|_, next| now < *next);
        let relievable = view.nodes().filter(|(node, tally)| {
            node.disk == DiskState::Full
                && !self.0.contains_key(&node.node_id)
                && tally.bytes <= node.capacity_bytes / 1_000 * config.repair_usage_permille
        });
        for node_id in Vec::from_iter(relievable.map(|(node, _)| node.node_id)) {
            let Some(mut shard) = stalest(survey, view, node_id).cloned() else { continue };
            for replica in shard.replicas.iter_mut().filter(|it| it.node_id == node_id) {
                (replica.is_lost, replica.is_live) = (true, false);
            }
            view.set_shard(shard);
            self.0.insert(node_id, Timestamp(now.0.saturating_add(PAUSE_MS)));
        }
    }
}

/// The shard whose replica on a node holds the most deleted bytes, among those that can spare it.
fn stalest<'a>(survey: &Poll, view: &'a ClusterView, node_id: NodeId) -> Option<&'a ShardStatus> {
    let is_sound = |voter: &ReplicaStatus| {
        voter.is_live
            && voter.lag_entries <= VOTER_LAG_ENTRIES_MAX
            && voter.lag_bytes <= VOTER_LAG_BYTES_MAX
            && view.node(voter.node_id).is_some_and(|node| node.disk == DiskState::Normal)
    };
    let surplus = |shard_id: &ShardId, bytes: u64| {
        let shard = view.shard(*shard_id).filter(|_| view.operator(*shard_id).is_none())?;
        let own = shard.replicas.iter().find(|it| it.node_id == node_id)?;
        let others = shard.replicas.iter().filter(|it| it.node_id != node_id);
        let is_spare = shard.leader.is_some_and(|leader| leader != node_id)
            && 0 < own.lag_entries
            && others.filter(|it| it.role == ReplicaRole::Voter).all(is_sound);
        (is_spare && shard.bytes < bytes).then(|| (bytes - shard.bytes, shard))
    };
    let replicas = survey.reports.get(&node_id)?.replicas.iter();
    let stale = replicas.filter_map(|(shard_id, replica)| surplus(shard_id, replica.bytes));
    stale.max_by_key(|(bytes, shard)| (*bytes, shard.shard_id)).map(|(_, shard)| shard)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::scheduler::cluster_status::Survey;
    use crate::scheduler::disk_space::tests::{GB, example, view};

    /// Node 3 is full, and has missed the deletes that emptied so many shards.
    fn after_deletes(shards: u64) -> Survey {
        let mut found = example(3, 125 * GB);
        for node in [1, 2] {
            let replicas = &mut found.reports.get_mut(&NodeId(node)).unwrap().replicas;
            for replica in (1..=shards).map(ShardId).collect::<Vec<_>>() {
                let replica = Arc::make_mut(replicas.get_mut(&replica).unwrap());
                (replica.bytes, replica.extension.map_bytes) = (1, Some(0));
                (replica.last_index, replica.applied_index) = (Some(99), Some(99));
            }
        }
        let full = found.reports.get_mut(&NodeId(3)).unwrap();
        (full.disk, full.disk_bytes_free) = (2, 0);
        found
    }

    fn lost(disks: &mut FullDisks, found: &Survey, now_ms: u64) -> Vec<(ShardId, NodeId)> {
        let mut view = view(found);
        disks.mark_lost(found, &mut view, &PlacementConfig::default(), Timestamp(now_ms));
        let lost = |shard: &ShardStatus| {
            Some((shard.shard_id, shard.replicas.iter().find(|it| it.is_lost)?.node_id))
        };
        view.shards().filter_map(lost).collect()
    }

    #[test]
    fn one_stale_replica_at_a_time_is_given_up_once_the_rest_would_fit() {
        let mut disks = FullDisks::default();
        assert_eq!(lost(&mut disks, &after_deletes(10), 0), []);
        let found = after_deletes(12);
        assert_eq!(lost(&mut disks, &found, 0), [(ShardId(12), NodeId(3))]);
        assert_eq!(lost(&mut disks, &found, PAUSE_MS - 1), []);
        assert_eq!(lost(&mut disks, &found, PAUSE_MS).len(), 1);
    }

    #[test]
    fn a_stale_replica_stays_while_another_voter_is_silent_or_short_of_space() {
        let mut found = after_deletes(50);
        found.reports.get_mut(&NodeId(2)).unwrap().disk = 1;
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), []);
        found.reports.remove(&NodeId(2));
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), []);
    }
}
