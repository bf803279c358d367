//! Finalizing an upgrade.

use anchorhold_consensus::FORMAT_10;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::{
    FinalizeClusterRequest, GetClusterStatusRequest, GetServerInfoRequest,
};
use anchorhold_proto::{Reason, reason_of};
use anchorhold_server::api::require_finalized;

use crate::cluster::{ADMIN_KEY, Cluster};

fn stamps(cluster: &Cluster) -> Vec<u64> {
    let stamp = |node| {
        let file = std::fs::read(cluster.dir(node).join("format")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&file).unwrap()["data_format"].as_u64().unwrap()
    };
    (0..cluster.nodes.len()).map(stamp).collect()
}

fn gate(cluster: &Cluster, node: usize) -> Option<Reason> {
    let core = cluster.nodes[node].as_ref().unwrap().core();
    require_finalized(core, FORMAT_10, "A new feature").err().map(|failure| failure.reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_finalized_and_an_upgraded_one_only_on_command() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(stamps(&cluster), [10; 3]);
    cluster.unfinalize().await;
    cluster.add(0).await;
    cluster.wait_healthy().await;
    assert_eq!(stamps(&cluster), [9; 4]);
    assert_eq!(gate(&cluster, 3), Some(Reason::NotFinalized));
    let key = cluster.account("one", 1).await;
    cluster.locates(0, &key).locate(crate::radio::request(1)).await.unwrap();
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let status = admin.get_cluster_status(GetClusterStatusRequest {}).await.unwrap().into_inner();
    assert!(!status.finalized && status.notices[0].contains("cluster finalize"), "{status:?}");

    cluster.stop(3).await;
    let refused = admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::FinalizeImpossible));
    assert!(refused.message().contains("n4 does not answer"), "{refused}");
    assert_eq!(stamps(&cluster), [9; 4]);

    cluster.restart(3).await;
    cluster.wait_healthy().await;
    for _ in 0..2 {
        let done = admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap().into_inner();
        let names = done.node_ids.iter().map(|id| anchorhold_model::NodeId(*id).to_string());
        assert_eq!(names.collect::<Vec<_>>(), ["n1", "n2", "n3", "n4"]);
        assert_eq!(done.data_format, 10);
        assert_eq!(stamps(&cluster), [10; 4]);
    }
    assert_eq!(gate(&cluster, 3), None);
    for node in 0..4 {
        cluster.locates(node, &key).locate(crate::radio::request(1)).await.unwrap();
    }
    let status = admin.get_cluster_status(GetClusterStatusRequest {}).await.unwrap().into_inner();
    assert!(status.finalized && status.notices.is_empty(), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_announces_format_10_once_it_is_finalized() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let before = admin.get_server_info(GetServerInfoRequest {}).await.unwrap().into_inner();
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();
    let after = admin.get_server_info(GetServerInfoRequest {}).await.unwrap().into_inner();
    let always = "format-4 format-5 format-6 format-7 format-8 format-9";
    assert_eq!(before.features.join(" "), format!("{always} jpeg"));
    assert_eq!(after.features.join(" "), format!("{always} format-10 jpeg"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_stamp_comes_back_from_the_peers_and_never_finalizes_a_cluster() {
    let mut cluster = Cluster::start(3).await;
    for expected in [10, 9] {
        cluster.stop(2).await;
        std::fs::remove_file(cluster.dir(2).join("format")).unwrap();
        cluster.restart(2).await;
        cluster.wait_healthy().await;
        assert_eq!(stamps(&cluster), [expected; 3]);
        if expected == 10 {
            cluster.unfinalize().await;
        }
    }
    cluster.stop_all().await;
}
