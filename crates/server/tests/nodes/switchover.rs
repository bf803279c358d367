//! The scheduler gives paired shards their learners, and exchanges the roles in a switchover.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, RegionChange};
use anchorhold_model::{NodeId, ReplicaId, ReplicaRole, ShardId};
use anchorhold_proto::admin_v1::{MergeShardRequest, SwitchOverRegionRequest};
use anchorhold_server::NodeConfig;
use anchorhold_server::core::Core;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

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
        let survey = core.poll().await;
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
#[ignore = "slow: switches two regions over and back"]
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

/// Passes bytes on after 150 ms.
async fn copy_delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut chunks) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            drop(sender.send((sleep(Duration::from_millis(150)), buffer[..length].to_vec())));
        }
    });
    while let Some((delay, chunk)) = chunks.recv().await {
        delay.await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

/// Starts a proxy with a round trip of 300 ms, and returns its address.
async fn distant_proxy(to: SocketAddr) -> String {
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = port.accept().await {
            let Ok(far) = TcpStream::connect(to).await else { continue };
            drop((near.set_nodelay(true), far.set_nodelay(true)));
            let (near, far) = (near.into_split(), far.into_split());
            tokio::spawn(copy_delayed(near.0, far.1));
            tokio::spawn(copy_delayed(far.0, near.1));
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: six nodes, with a round trip of 300 ms between their regions"]
async fn a_switchover_to_a_distant_region_with_a_starved_node_is_accepted_and_completes() {
    let mut cluster = Cluster::start_with(6, in_two_regions).await;
    let key = cluster.account("one", SHARDS).await;
    let mut ids = write(&cluster, &key, 12, 1).await;
    let mut dials = [BTreeMap::new(), BTreeMap::new()];
    for node in 0..6 {
        let peer = cluster.nodes[node].as_ref().unwrap().addresses().peer;
        dials[1 - node / 3].insert(peer.to_string(), distant_proxy(peer).await);
    }
    cluster.stop_all().await;
    for node in 0..6 {
        cluster.try_restart(node, |it| it.peer_dial = dials[node / 3].clone()).await.unwrap();
    }
    cluster.wait_healthy().await;
    let (core, region, to) = (core(&cluster, 0), "north".to_owned(), "south".to_owned());
    let change = RegionChange::Pair { pair: to.clone() };
    start(&core, CatalogCommand::SetRegion { region: region.clone(), change }).await;
    let replicas = served_by(&cluster, &core, "north").await;

    // A node of south hardly runs for six seconds, and then its report takes over a second.
    let stall = async |frozen, ms| {
        sleep(Duration::from_millis(ms)).await;
        drop(frozen);
    };
    for _ in 0..15 {
        stall(cluster.freeze(5).await, 400).await;
        sleep(Duration::from_millis(20)).await;
    }
    let (mut regions, frozen) = (cluster.regions(0), cluster.freeze(5).await);
    let switchover = regions.switch_over_region(SwitchOverRegionRequest { region, to });
    tokio::join!(switchover, stall(frozen, 1_100)).0.unwrap();

    assert_eq!(served_by(&cluster, &core, "south").await, replicas);
    ids.extend(write(&cluster, &key, 12, 100).await);
    read_all(&cluster, 4, &key, &ids).await;
    drop(core);
    cluster.stop_all().await;
}
