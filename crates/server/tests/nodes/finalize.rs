//! Finalizing an upgrade.

use anchorhold_consensus::{FORMAT_3, FORMAT_4, FORMAT_6, FORMAT_7, FORMAT_8};
use anchorhold_proto::admin_v1::ListChangedShardsRequest;
use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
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
    require_finalized(core, FORMAT_3, "Quotas").err().map(|failure| failure.reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_finalized_and_an_upgraded_one_only_on_command() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(stamps(&cluster), [10; 3]);
    cluster.unfinalize(2).await;
    cluster.add(0).await;
    cluster.wait_healthy().await;
    assert_eq!(stamps(&cluster), [2; 4]);
    assert_eq!(gate(&cluster, 3), Some(Reason::NotFinalized));
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let refused = backups.list_changed_shards(ListChangedShardsRequest::default()).await;
    assert_eq!(reason_of(&refused.unwrap_err()), Some(Reason::NotFinalized));
    let key = cluster.account("one", 1).await;
    let refused = cluster.locates(0, &key).locate(crate::radio::request(1)).await;
    assert_eq!(reason_of(&refused.unwrap_err()), Some(Reason::NotFinalized));
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let status = admin.get_cluster_status(GetClusterStatusRequest {}).await.unwrap().into_inner();
    assert!(!status.finalized && status.notices[0].contains("cluster finalize"), "{status:?}");

    cluster.stop(3).await;
    let refused = admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::FinalizeImpossible));
    assert!(refused.message().contains("n4 does not answer"), "{refused}");
    assert_eq!(stamps(&cluster), [2; 4]);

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
async fn a_cluster_of_format_3_keeps_its_features_and_announces_format_4_once_it_is_finalized() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    cluster.unfinalize(FORMAT_3).await;
    assert_eq!((stamps(&cluster), gate(&cluster, 0)), (vec![3], None));
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    backups.list_changed_shards(ListChangedShardsRequest::default()).await.unwrap();
    cluster.locates(0, &key).locate(crate::radio::request(1)).await.unwrap();

    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let before = admin.get_server_info(GetServerInfoRequest {}).await.unwrap().into_inner();
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();
    let after = admin.get_server_info(GetServerInfoRequest {}).await.unwrap().into_inner();
    assert_eq!(before.features, ["jpeg"]);
    assert_eq!(
        after.features.join(" "),
        "format-4 format-5 format-6 format-7 format-8 format-9 format-10 jpeg"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_announces_the_formats_that_it_has_before_it_is_finalized() {
    let mut cluster = Cluster::start(1).await;
    for (format, features) in [
        (FORMAT_8, "format-4 format-5 format-6 format-7 format-8 jpeg"),
        (FORMAT_7, "format-4 format-5 format-6 format-7 jpeg"),
        (FORMAT_6, "format-4 format-5 format-6 jpeg"),
        (FORMAT_4, "format-4 jpeg"),
    ] {
        cluster.unfinalize(format).await;
        let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
        let info = admin.get_server_info(GetServerInfoRequest {}).await.unwrap().into_inner();
        assert_eq!(stamps(&cluster), [u64::from(format)]);
        assert_eq!(info.features.join(" "), features);
    }
}
