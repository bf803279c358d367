//! Gives up a stale replica on a full disk, if the node's shards would fit again.
//!
//! A full node takes neither entries nor snapshots, so it never reaches the deletes that would relieve it.
//! The planner removes a replica that counts as lost, which frees its space, and then adds it again.
//! One whose shard would not fit stays, because a recovery may need it.
//!
//! Invariants: a replica goes only if that frees more than its shard holds now, alone or with others that
//! share its maps. The next one waits until the node has removed it and its files. A paired region keeps
//! its newest copy of each shard.
//!
//! Not here: what a removal frees, and how it does without space (`consensus::host::full_disk`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anchorhold_model::catalog::Step;
use anchorhold_model::{NodeId, ReplicaRole, ShardDescriptor, Timestamp};
use anchorhold_placement::headroom::{VOTER_LAG_BYTES_MAX, VOTER_LAG_ENTRIES_MAX};
use anchorhold_placement::{ClusterView, DiskState, PlacementConfig, ReplicaStatus, ShardStatus};

use super::cluster_status::Poll;
use crate::report::ReplicaReport;

/// The least time between two replicas of one node, in which its disk's state follows the first one's removal.
const PAUSE_MS: u64 = 10_000;

/// What was last done about each full node.
#[derive(Default)]
pub(super) struct FullDisks {
    /// When it may lose its next replica.
    next_loss: BTreeMap<NodeId, Timestamp>,
    /// When it may be told again of its removed ones.
    next_repeat: BTreeMap<NodeId, Timestamp>,
}

impl FullDisks {
    /// The shards of which full nodes still have a removed replica. A node whose log has no room cannot learn
    /// that from the catalog, and may have missed the call of the shard's leader.
    pub(super) fn removals_to_repeat<'a>(
        &mut self,
        survey: &'a Poll,
        view: &ClusterView,
        now: Timestamp,
    ) -> Vec<(NodeId, &'a ShardDescriptor)> {
        self.next_repeat.retain(|_, next| now < *next);
        let mut removals = Vec::new();
        for (node, _) in view.nodes().filter(|(node, _)| node.disk == DiskState::Full) {
            let node_id = node.node_id;
            if let Entry::Vacant(next) = self.next_repeat.entry(node_id) {
                removals.extend(removed(survey, node_id).map(|(_, shard)| (node_id, shard)));
                next.insert(Timestamp(now.0.saturating_add(PAUSE_MS)));
            }
        }
        removals
    }

    /// Marks one replica of each such node as lost in the view.
    pub(super) fn mark_lost(
        &mut self,
        survey: &Poll,
        view: &mut ClusterView,
        config: &PlacementConfig,
        now: Timestamp,
    ) {
        self.next_loss.retain(|_, next| now < *next);
        let relievable = view.nodes().filter(|(node, tally)| {
            let capacity_bytes =
                || node.capacity_bytes + replicas(survey, node.node_id).map(stranded).sum::<u64>();
            node.disk == DiskState::Full
                && !self.next_loss.contains_key(&node.node_id)
                && tally.bytes <= capacity_bytes() / 1_000 * config.repair_usage_permille
                && !is_removing(survey, view, node.node_id)
        });
        for node_id in Vec::from_iter(relievable.map(|(node, _)| node.node_id)) {
            let Some(mut shard) = stalest(survey, view, node_id).cloned() else { continue };
            for replica in shard.replicas.iter_mut().filter(|it| it.node_id == node_id) {
                (replica.is_lost, replica.is_live) = (true, false);
            }
            view.set_shard(shard);
            self.next_loss.insert(node_id, Timestamp(now.0.saturating_add(PAUSE_MS)));
        }
    }
}

fn replicas(survey: &Poll, node_id: NodeId) -> impl Iterator<Item = &ReplicaReport> {
    let report = survey.reports.get(&node_id).into_iter();
    report.flat_map(|report| report.replicas.values().map(|replica| &**replica))
}

/// The bytes that a replica's removal would free. Only a node with a full disk says.
fn freeable(replica: &ReplicaReport) -> u64 {
    replica.extension.freeable_bytes.unwrap_or(replica.bytes)
}

/// The bytes of deleted maps that a replica keeps, because it can write no checkpoint or snapshot.
fn stranded(replica: &ReplicaReport) -> u64 {
    freeable(replica).saturating_sub(replica.bytes)
}

/// A node's replicas that take themselves for members and are none, each with its shard.
fn removed(
    survey: &Poll,
    node_id: NodeId,
) -> impl Iterator<Item = (&ReplicaReport, &ShardDescriptor)> {
    replicas(survey, node_id).filter_map(|own| {
        let shard = survey.catalog.shards.get(&own.shard)?;
        let is_member = |shard: &ShardDescriptor| shard.replica(own.replica).is_some();
        (is_member(&own.descriptor) && !is_member(shard)).then_some((own, shard))
    })
}

/// Whether a replica is about to leave a node. Once it has, the node reports nothing as freeable until its
/// files are gone.
fn is_removing(survey: &Poll, view: &ClusterView, node_id: NodeId) -> bool {
    view.in_flight().any(|operator| operator.steps.contains(&Step::RemoveReplica(node_id)))
        || removed(survey, node_id).any(|(own, _)| 0 < freeable(own))
}

/// The shard whose replica on a node holds the most deleted bytes, among those that can spare it.
fn stalest<'a, 'r>(
    survey: &'r Poll,
    view: &'a ClusterView,
    node_id: NodeId,
) -> Option<&'a ShardStatus> {
    let is_sound = |voter: &ReplicaStatus| {
        voter.is_live
            && voter.lag_entries <= VOTER_LAG_ENTRIES_MAX
            && voter.lag_bytes <= VOTER_LAG_BYTES_MAX
            && view.node(voter.node_id).is_some_and(|node| node.disk == DiskState::Normal)
    };
    let spare = |report: &'r ReplicaReport| {
        let shard = view.shard(report.shard).filter(|_| view.operator(report.shard).is_none())?;
        let own = shard.replicas.iter().find(|it| it.node_id == node_id)?;
        let others = shard.replicas.iter().filter(|it| it.node_id != node_id);
        // Without that figure, its bytes may be about to follow the deletes that it has.
        let is_stale = 0 < own.lag_entries || report.extension.freeable_bytes.is_some();
        let is_spare = shard.leader.is_some_and(|leader| leader != node_id)
            && is_stale
            && others.filter(|it| it.role == ReplicaRole::Voter).all(is_sound)
            && !is_newest_copy(survey, shard, own);
        is_spare.then_some((report, shard))
    };
    let spare: Vec<_> = replicas(survey, node_id).filter_map(spare).collect();
    let surpluses = |bytes: fn(&ReplicaReport) -> u64| {
        let stale = spare.iter().filter(|(report, shard)| shard.bytes < bytes(report));
        Vec::from_iter(stale.map(|(report, shard)| (bytes(report) - shard.bytes, *shard)))
    };
    let mut stale = surpluses(freeable);
    if stale.is_empty() {
        // Maps that stale replicas share are freeable for none of them, until all but one have gone.
        stale = surpluses(|report| if freeable(report) == 0 { 0 } else { report.bytes });
        if stale.len() < 2 {
            return None;
        }
    }
    stale.into_iter().max_by_key(|(bytes, shard)| (*bytes, shard.shard_id)).map(|(_, shard)| shard)
}

/// Whether a replica is in the paired region, and no other one there has all that it has. The last sync
/// time rests on it.
fn is_newest_copy(survey: &Poll, shard: &ShardStatus, own: &ReplicaStatus) -> bool {
    let class = survey.catalog.shards.get(&shard.shard_id).map(|shard| shard.class);
    let pair = class.and_then(|class| survey.catalog.classes.get(&class)?.copy_region());
    let is_copy =
        |replica: &ReplicaStatus| pair.is_some() && survey.region_of(replica.node_id) == pair;
    let applied = |replica: &ReplicaStatus| {
        survey.reports.get(&replica.node_id)?.replicas.get(&shard.shard_id)?.applied_index
    };
    let has_all = |other: &ReplicaStatus| {
        other.node_id != own.node_id && !other.is_lost && applied(own) <= applied(other)
    };
    is_copy(own) && !shard.replicas.iter().any(|other| is_copy(other) && has_all(other))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_model::ShardId;
    use anchorhold_model::catalog::{CatalogChange, ClassKind, ClassRecord};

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

    /// Changes the reports of node 3's replicas.
    fn change_replicas(found: &mut Survey, change: impl Fn(&mut ReplicaReport)) {
        let replicas = found.reports.get_mut(&NodeId(3)).unwrap().replicas.values_mut();
        replicas.for_each(|replica| change(Arc::make_mut(replica)));
    }

    #[test]
    fn no_replica_is_given_up_that_frees_nothing() {
        let mut found = after_deletes(50);
        change_replicas(&mut found, |replica| replica.extension.freeable_bytes = Some(0));
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), []);
        change_replicas(&mut found, |replica| {
            replica.extension.freeable_bytes = Some(if replica.shard.0 == 7 { GB / 2 } else { 0 });
        });
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), [(ShardId(7), NodeId(3))]);
    }

    #[test]
    fn of_stale_replicas_that_share_their_maps_one_is_given_up() {
        let mut found = after_deletes(12);
        change_replicas(&mut found, |replica| replica.extension.freeable_bytes = Some(1));
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), [(ShardId(12), NodeId(3))]);
        // The maps of a single one are those of a replica that stays.
        change_replicas(&mut found, |replica| {
            replica.extension.freeable_bytes = Some(u64::from(12 <= replica.shard.0));
        });
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), []);
    }

    #[test]
    fn the_newest_copy_in_a_paired_region_is_not_given_up() {
        let in_pair = |nodes: &[u64]| {
            let mut found = after_deletes(12);
            let catalog = Arc::make_mut(&mut found.poll.catalog);
            let class_id = catalog.shards[&ShardId(12)].class;
            catalog.absorb(&CatalogChange::Class(ClassRecord {
                class_id,
                name: "here".to_owned(),
                kind: ClassKind::Paired { pair: "far".to_owned(), witness: None },
                home: Some("here".to_owned()),
                account_next: 0,
                account_end: 0,
            }));
            for node in nodes {
                "far".clone_into(&mut catalog.nodes.get_mut(&NodeId(*node)).unwrap().region);
            }
            let view = view(&found);
            stalest(&found, &view, NodeId(3)).map(|shard| shard.shard_id)
        };
        assert_eq!([in_pair(&[3]), in_pair(&[2, 3])], [None, Some(ShardId(12))]);
    }

    #[test]
    fn a_replica_that_has_applied_its_deletes_and_cannot_free_their_maps_is_given_up() {
        let mut found = after_deletes(12);
        change_replicas(&mut found, |replica| {
            replica.extension.freeable_bytes = Some(replica.bytes);
            if replica.shard.0 <= 12 {
                (replica.bytes, replica.applied_index) = (1, Some(99));
            }
        });
        assert_eq!(lost(&mut FullDisks::default(), &found, 0), [(ShardId(12), NodeId(3))]);
    }

    #[test]
    fn a_node_that_still_has_a_removed_replica_is_told_again_and_loses_no_other() {
        let (mut found, mut disks) = (after_deletes(50), FullDisks::default());
        let mut shard = found.catalog.shards[&ShardId(50)].clone();
        shard.replicas.retain(|replica| replica.node_id != NodeId(3));
        shard.epoch.conf_version += 2;
        Arc::make_mut(&mut found.poll.catalog).absorb(&CatalogChange::Shard(shard.clone()));
        assert_eq!(lost(&mut disks, &found, 0), []);
        let mut told = |now_ms| disks.removals_to_repeat(&found, &view(&found), Timestamp(now_ms));
        assert_eq!(told(0), [(NodeId(3), &shard)]);
        assert_eq!(told(PAUSE_MS - 1), []);
        assert_eq!(told(PAUSE_MS).len(), 1);
        found.reports.get_mut(&NodeId(3)).unwrap().replicas.remove(&ShardId(50));
        assert_eq!(lost(&mut disks, &found, 0), [(ShardId(49), NodeId(3))]);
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
