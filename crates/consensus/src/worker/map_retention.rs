//! Finds out which map files must stay although no row or snapshot here names them.
//!
//! Not here: the list of those files (`state_machine::kept_maps`), removing the others (`map_collector`).

use anchorhold_model::catalog::{CatalogState, ClassKind, Wish};
use anchorhold_model::{ShardDescriptor, ShardId};
use anchorhold_storage::{DiskState, GroupId};
use tokio::time::Instant;

use crate::format::keys::CATALOG_GROUP;
use crate::health::Trouble;
use crate::host::Host;
use crate::state_machine::kept_maps::KeptMaps;
use crate::state_machine::pending_splits::group_of;

/// Why a node retains map files.
#[derive(Clone, Copy)]
pub struct MapRetention<'a>(pub &'a Host);

impl<'a> MapRetention<'a> {
    /// The files that stay for the sake of replicas that have left this node.
    pub fn kept(self) -> &'a KeptMaps {
        &self.0.parts().maps.kept
    }

    /// Whether this node has a replica that it cannot open, or cannot tell yet.
    pub(super) fn has_unopened_replica(self) -> bool {
        let (host, seams) = (self.0, &self.0.parts().seams);
        let (catalog, filed) = (host.catalog().borrow().clone(), seams.snapshots.groups());
        // The catalog may have yet to replay the shard's creation.
        let lacks_snapshot = |group: GroupId| {
            let shard = ShardId(group.shard);
            let is_member = |it: &ShardDescriptor| it.replica_on(host.identity().node_id).is_some();
            group != CATALOG_GROUP
                && filed.binary_search(&group).is_err()
                && host.replica(shard).is_none()
                && host.births().of(shard).is_none()
                && !catalog.removed_shards.contains(&shard)
                && catalog.shards.get(&shard).is_none_or(is_member)
        };
        catalog.nodes.is_empty()
            || !host.broken_replicas().is_empty()
            || seams.log.groups().into_iter().any(lacks_snapshot)
    }

    /// Whether the catalog counts on this node as a voter of a shard of which it has no trace.
    fn lacks_a_voter(self, catalog: &CatalogState) -> bool {
        let host = self.0;
        catalog.shards.values().any(|shard| {
            shard.voters().any(|voter| voter.node_id == host.identity().node_id)
                && host.replica(shard.shard_id).is_none()
                && host.births().of(shard.shard_id).is_none()
                && matches!(host.parts().seams.snapshots.card(group_of(shard)), Ok(None))
        })
    }

    /// Releases the kept files that have expired, or that this node must not keep.
    pub fn expire(self) {
        let (host, kept, now) = (self.0, self.kept(), Instant::now());
        let catalog = host.catalog().borrow().clone();
        if catalog.nodes.is_empty() {
            // Until the catalog is replayed, nobody knows whether the directory is whole.
            return kept.postpone_orphans(now);
        }
        // A replica that has lost a part of its log does not know its latest maps.
        let is_fenced = || host.replicas().iter().any(|replica| replica.fence().is_some());
        // The log is asked first: its doubt ends only after it has noted which replicas it lacks.
        let is_incomplete = kept.has_orphans()
            && (host.parts().seams.log.unknown_groups_may_be_lost()
                || self.has_unopened_replica()
                || is_fenced()
                || self.lacks_a_voter(&catalog));
        if is_incomplete {
            kept.keep_orphans(now);
        }
        let own = catalog.nodes.get(&host.identity().node_id);
        // A node that leaves is switched off soon, and would keep its files for good.
        let is_leaving = own.is_some_and(|node| node.wish == Wish::Leave);
        let region = &host.registration().region;
        kept.expire(now, |shard| !is_leaving && may_keep(&catalog, shard, region));
        // Under a quota the disk reports free space, and only the log finds none.
        let health = host.fitness_report();
        if health.disk != DiskState::Normal || health.troubles.contains(&Trouble::DiskFull) {
            kept.release_all();
        }
    }
}

/// Whether a shard's keys still exist, and may be stored in a region.
fn may_keep(catalog: &CatalogState, mut shard: ShardId, region: &String) -> bool {
    while let Some(target) = catalog.merged_shards.get(&shard) {
        shard = *target;
    }
    let class = catalog.shards.get(&shard).and_then(|shard| catalog.classes.get(&shard.class));
    let is_abroad = class.is_some_and(
        |class| matches!(&class.kind, ClassKind::Pinned { residency } if !residency.contains(region)),
    );
    !catalog.removed_shards.contains(&shard) && !is_abroad
}
