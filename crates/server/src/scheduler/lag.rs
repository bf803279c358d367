//! Estimates the bytes that a replica lacks, from the sizes and indexes that the nodes report.

use anchorhold_model::Replica;

use super::cluster_status::ShardSurvey;

impl ShardSurvey<'_> {
    /// The entries that a member lacks, times the mean growth of the shard by each entry that the
    /// member has yet to apply. It is too low if those entries replace or delete rows, and 0 without
    /// reports of the leader and the member for the same range.
    pub(crate) fn lag_bytes(&self, member: &Replica) -> u64 {
        let estimate = || {
            let (_, leader) = self.leader?;
            let own = self.replicas.get(&member.node_id)?;
            if own.replica != member.replica_id || own.descriptor.range != leader.descriptor.range {
                return None;
            }
            let unapplied = leader.applied_index?.checked_sub(own.applied_index.unwrap_or(0))?;
            let entry_bytes = leader.bytes.checked_sub(own.bytes)?.checked_div(unapplied)?;
            Some(entry_bytes * self.lag_entries(member)?.min(unapplied))
        };
        estimate().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_model::{NodeId, ShardId};
    use anchorhold_placement::headroom::headroom;

    use crate::config::PlacementSettings;
    use crate::report::Seen;
    use crate::scheduler::cluster_status::Survey;
    use crate::scheduler::cluster_status::tests::survey;
    use crate::scheduler::view::cluster_view;

    /// Nodes 1 and 3 have applied 100 entries more than node 2, which has `logged` of them in its log.
    fn lagging(entry_bytes: u64, logged: u64) -> Survey {
        let mut found = survey(&[1, 2, 3]);
        for node in [1, 3].map(NodeId) {
            let replicas = &mut found.reports.get_mut(&node).unwrap().replicas;
            let replica = Arc::make_mut(replicas.get_mut(&ShardId(1)).unwrap());
            (replica.last_index, replica.applied_index) = (Some(109), Some(109));
            replica.matched[1].1 = Some(9 + logged);
            replica.bytes += 100 * entry_bytes;
        }
        found
    }

    fn needed_zones(found: &Survey) -> Vec<String> {
        let settings = PlacementSettings::default();
        let view = cluster_view(found, &found.catalog, &settings, &Seen::default());
        let zones = headroom(&view, &settings.planning(&found.catalog.scheduler)).into_iter();
        zones.filter(|zone| !zone.shards_at_risk.is_empty()).map(|zone| zone.zone).collect()
    }

    #[test]
    fn a_voter_that_lacks_a_few_large_entries_does_not_count_in_a_quorum() {
        assert_eq!(needed_zones(&lagging(500_000, 0)), ["z1", "z3"]);
        assert!(needed_zones(&lagging(500, 0)).is_empty());
        assert!(needed_zones(&lagging(500_000, 95)).is_empty(), "it only has to apply them");
    }
}
