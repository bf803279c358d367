//! The scheduler gives paired shards their learners, and exchanges the roles in a switchover.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_model::catalog::{CatalogCommand, RegionChange};
use anchorhold_model::{NodeId, ReplicaId, ReplicaRole, ShardId};
use anchorhold_proto::admin_v1::MergeShardRequest;
use anchorhold_server::NodeConfig;
use anchorhold_server::core::Core;

use crate::cluster::{Cluster, eventually};
use crate::healing::{read_all, write};
use crate::splitting::{core, quick, start};

const SHARDS: u32 = 6;

/// Zones 0 to 2 are in north, the others in south.
fn in_two_regions(config: &mut NodeConfig) {
    quick(config);
    config.region = if config.zone.as_str() < "zone-3" { "north" } else { "south" }.to_owned();
}

/// Waits until a region has the voters and leaders of all shards and of the catalog, and the other one
/// three learners of each shard. Gives all replicas.
async fn served_by(
    cluster: &Cluster,
    core: &Arc<Core>,
    region: &str,
) -> BTreeSet<(ShardId, ReplicaId)> {
    eventually(&format!("{region} serves all shards"), || async {
        let survey = core.survey().await;
        let is_home = |node_id: NodeId| survey.catalog.nodes[&node_id].region == region;
        let mut replicas = BTreeSet::new();
        for shard in survey.shards() {
            shard.leader.filter(|(node_id, leader)| is_home(*node_id) && !leader.is_joint)?;
            let members = shard.descriptor.replicas.iter();
            let placed =
                members.filter(|one| is_home(one.node_id) == (one.role == ReplicaRole::Voter));
            replicas.extend(placed.map(|one| (shard.descriptor.shard_id, one.replica_id)));
        }
        let has_catalog = cluster.nodes.iter().flatten().all(|node| {
            let role = node.core().host.catalog_replica().status().role;
            is_home(node.id()) != (role == anchorhold_consensus::Role::Learner)
        });
        (has_catalog && replicas.len() == 6 * SHARDS as usize).then_some(replicas)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switchover_and_the_way_back_keep_every_replica() {
    let mut cluster = Cluster::start_with(6, in_two_regions).await;
    let key = cluster.account("one", SHARDS).await;
    let mut ids = write(&cluster, &key, 12, 1).await;
    let core = core(&cluster, 0);
    let set = |change| CatalogCommand::SetRegion { region: "north".to_owned(), change };
    start(&core, set(RegionChange::Pair { pair: "south".to_owned() })).await;
    let replicas = served_by(&cluster, &core, "north").await;

    let last = core.catalog().shards.values().max_by_key(|shard| shard.range.start).cloned();
    let merge = MergeShardRequest { shard_id: last.unwrap().shard_id.0 };
    let refused = cluster.placement(0).merge_shard(merge).await.unwrap_err();
    assert!(refused.message().contains("shards of a paired region do not merge"), "{refused}");

    for (to, first_id) in [("south", 100), ("north", 200)] {
        start(&core, set(RegionChange::SwitchOver { to: to.to_owned() })).await;
        ids.extend(write(&cluster, &key, 12, first_id).await);
        assert_eq!(served_by(&cluster, &core, to).await, replicas);
        read_all(&cluster, 4, &key, &ids).await;
    }
    drop(core);
    cluster.stop_all().await;
}
