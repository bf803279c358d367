//! What the status and an erasure make of a paired region that lags.

use anchorhold_consensus::{MemberChange, StaleCopies};
use anchorhold_model::{ReplicaId, ShardId};
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::{SplitShardRequest, SwitchOverRegionRequest};
use anchorhold_proto::convert::time_from_wire;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::{Reason, v1};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::reason;
use crate::regions::{in_regions, north_when, pair};
use crate::splitting::core;
use crate::taking_over::set_paused;

const SOUTH: [usize; 3] = [3, 4, 5];

async fn create(cluster: &Cluster, key: &str, longitude_deg: f64) {
    let create = v1::CreateAnchorRequest::from(geo(10.0, longitude_deg, 0.0));
    cluster.anchors(0, key).create_anchor(create).await.unwrap();
}

async fn change(cluster: &Cluster, shard: ShardId, change: MemberChange) {
    eventually("the shard's members are changed", || async {
        let mut hosts = (0..3).map(|node| core(cluster, node).host.clone());
        let host = hosts.find(|host| host.replica(shard).is_some_and(|it| it.is_leader()))?;
        let epoch = host.replica(shard)?.state().descriptor.epoch;
        host.change_members(shard, epoch, &change).await.ok()
    })
    .await;
}

async fn erase(cluster: &Cluster, key: &str) -> Result<(), Reason> {
    let request = v1::EraseSubjectRequest {
        subject: "ann".to_owned(),
        allow_unconfirmed: true,
        ..Default::default()
    };
    let erased = TokenServiceClient::new(cluster.authorized(0, key)).erase_subject(request).await;
    erased.map(|response| assert!(response.into_inner().complete)).map_err(reason)
}

fn has_stale_copy(cluster: &Cluster, node: usize) -> bool {
    !StaleCopies(&core(cluster, node).host).list().is_empty()
}

/// Splits the one shard while south is down, and purges the split from its log. Returns the child, which
/// has no learners.
async fn miss_split(cluster: &mut Cluster, key: &str) -> ShardId {
    let nodes = SOUTH.map(|node| core(cluster, node).place.node);
    let parent = core(cluster, 0).host.replicas()[0].state().descriptor.clone();
    for node in SOUTH {
        cluster.stop(node).await;
    }
    let (shard_id, version) = (parent.shard_id.0, parent.epoch.version);
    let request = SplitShardRequest { shard_id, version, ..Default::default() };
    let split =
        ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY)).split_shard(request).await;
    let child = ShardId(split.unwrap().into_inner().new_shard_id);
    for node in nodes {
        change(cluster, child, MemberChange::RemoveLearner { node }).await;
    }
    let last =
        |node| core(cluster, node).host.replica(parent.shard_id).unwrap().status().last_index;
    let split_index = (0..3).map(last).max().unwrap();
    let is_purged = |node| {
        let log = core(cluster, node).log.clone();
        let group = log.groups().into_iter().find(|group| group.shard == shard_id).unwrap();
        split_index <= log.group(group).unwrap().purged.map(|at| at.index)
    };
    while !(0..3).all(is_purged) {
        for longitude_deg in [-170.0, -60.0, 10.0, 100.0] {
            create(cluster, key, longitude_deg).await;
        }
    }
    for node in SOUTH {
        cluster.restart(node).await;
    }
    child
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replicates across regions"]
async fn a_stale_copy_counts_in_the_status_and_holds_up_an_erasure() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12], |config| {
        in_regions(config);
        let consensus = &mut config.consensus;
        (consensus.snapshot_entries, consensus.snapshot_entries_kept) = (20, 2);
        consensus.checkpoint_interval_ms = 100;
    })
    .await;
    pair(&cluster, "north", "south").await.unwrap();
    let key = cluster.account("one", 1).await;
    let before = core(&cluster, 0).clock.wall();
    let has_learner = |node| core(&cluster, node).host.replicas().iter().any(|it| it.is_member());
    eventually("south has the shard", || async {
        SOUTH.into_iter().all(has_learner).then_some(())
    })
    .await;
    cluster.pass(std::time::Duration::from_secs(1));
    for step in 0..20 {
        create(&cluster, &key, f64::from(step) * 17.0 - 170.0).await;
    }
    let anchors = |node| core(&cluster, node).host.replicas()[0].state().anchors;
    eventually("south has the anchors", || async { (SOUTH.map(anchors) == [20; 3]).then_some(()) })
        .await;
    set_paused(&cluster, true).await;
    let child = miss_split(&mut cluster, &key).await;
    let have_copies = || SOUTH.into_iter().all(|node| has_stale_copy(&cluster, node));
    eventually("south has stale copies", || async { have_copies().then_some(()) }).await;
    let north = north_when(&cluster, 0, "all have a copy", |it| it.shards_without_copy == 0).await;
    assert!(before < time_from_wire(north.last_sync_time.unwrap()).unwrap(), "{north:?}");

    // The child reaches two nodes while the third is down, and one of them is down when that returns.
    cluster.stop(5).await;
    for node in [3, 4] {
        let (id, replica_id) =
            (core(&cluster, node).place.node, ReplicaId::new(1, 1 << 20 | node as u64));
        change(&cluster, child, MemberChange::AddLearner { node: id, replica_id }).await;
    }
    let are_gone = || ![3, 4].into_iter().any(|node| has_stale_copy(&cluster, node));
    eventually("the child replaces two copies", || async { are_gone().then_some(()) }).await;
    let learners =
        |core: &anchorhold_server::core::Core| core.catalog().shards[&child].replicas.len();
    eventually("the catalog knows that", || async {
        (learners(&core(&cluster, 0)) == 5).then_some(())
    })
    .await;
    cluster.stop(4).await;
    cluster.restart(5).await;
    assert_eq!(erase(&cluster, &key).await, Err(Reason::ErasureNotCopied));
    assert!(has_stale_copy(&cluster, 5));
    cluster.restart(4).await;
    eventually("the erasure is complete", || async { erase(&cluster, &key).await.ok() }).await;
    assert!(!has_stale_copy(&cluster, 5));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: replicates across regions"]
async fn a_switchover_that_has_yet_to_move_a_shard_reports_the_time_of_the_region_that_lags() {
    let cluster = Cluster::start_in_zones(&[0, 1, 2, 10, 11, 12], in_regions).await;
    let key = cluster.account("one", 1).await;
    create(&cluster, &key, 0.0).await;
    // So south gets no replica of the account, and no voter moves.
    set_paused(&cluster, true).await;
    pair(&cluster, "north", "south").await.unwrap();
    let request = SwitchOverRegionRequest { region: "north".to_owned(), to: "south".to_owned() };
    cluster.regions(0).switch_over_region(request).await.unwrap();
    let north = north_when(&cluster, 0, "south is the home", |it| it.served_by == "south").await;
    assert_eq!((north.shards_without_copy, north.last_sync_time), (1, None), "{north:?}");
}
