//! The signals that automation acts on say "safe" only when it is.

use std::time::Duration;

use anchorhold_consensus::Trouble;
use anchorhold_model::Timestamp;
use anchorhold_model::catalog::Failover;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::{self, Health};
use anchorhold_proto::v1::AccessRole;
use anchorhold_server::TlsMode;
use anchorhold_server::config::AdminKey;
use anchorhold_tls::generate::Authority;
use tokio::net::TcpListener;

use crate::cluster::{ADMIN_KEY, Cluster, Running, eventually};
use crate::credentials::terms;
use crate::tls::Files;

fn node(cluster: &Cluster, number: usize) -> &Running {
    cluster.nodes[number].as_ref().unwrap()
}

async fn status(cluster: &Cluster, at: usize) -> admin_v1::GetClusterStatusResponse {
    let mut client = ClusterServiceClient::new(cluster.authorized(at, ADMIN_KEY));
    client.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await.unwrap().into_inner()
}

/// Waits until a node reports a problem with these words.
async fn reports(cluster: &Cluster, at: usize, words: &str) {
    eventually("the problem is reported", || async {
        let status = status(cluster, at).await;
        let is_named = status.problems.iter().any(|problem| problem.contains(words));
        (is_named && status.health() != Health::Healthy).then_some(())
    })
    .await;
}

/// Waits until node 0 says that so many shards would lose their quorum without a node.
async fn at_risk_without(cluster: &Cluster, node_id: u64, shards: u64) {
    eventually("the risk is reported", || async {
        let explained =
            cluster.placement(0).explain_node(admin_v1::ExplainNodeRequest { node_id }).await;
        let risk = explained.ok()?.into_inner().quorum_risk;
        (risk.map_or(0, |risk| risk.shards) == shards).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_link_and_a_drained_node_put_the_quorum_at_risk() {
    let mut cluster = Cluster::start(3).await;
    cluster.account("one", 1).await;
    let ids = [0, 1, 2].map(|number| node(&cluster, number).id().0);
    at_risk_without(&cluster, ids[0], 0).await;
    cluster.placement(0).drain_node(admin_v1::DrainNodeRequest { node_id: ids[1] }).await.unwrap();
    at_risk_without(&cluster, ids[0], 2).await;
    at_risk_without(&cluster, ids[1], 0).await;
    cluster
        .placement(0)
        .resume_node(admin_v1::ResumeNodeRequest { node_id: ids[1] })
        .await
        .unwrap();

    // Nodes 1 and 2 dial each other at a port that never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = [0, 1, 2].map(|number| node(&cluster, number).addresses().peer.to_string());
    for (own, other) in [(1, 2), (2, 1)] {
        let detour = (peers[other].clone(), silent.local_addr().unwrap().to_string());
        cluster.stop(own).await;
        cluster
            .try_restart(own, |config| config.peer_dial = [detour.clone()].into())
            .await
            .unwrap();
    }
    reports(&cluster, 0, "nodes n2 and n3 cannot reach each other").await;
    reports(&cluster, 1, "nodes n2 and n3 cannot reach each other").await;
    at_risk_without(&cluster, ids[0], 2).await;
    let headroom =
        cluster.placement(0).get_headroom(admin_v1::GetHeadroomRequest {}).await.unwrap();
    let first = headroom.into_inner().zones.into_iter().find(|it| it.zone == "zone-0").unwrap();
    assert_eq!(first.shard_ids_at_risk.len(), 2, "{first:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_is_ready_only_when_it_has_taken_over_the_votes() {
    let mut cluster = Cluster::start(3).await;
    cluster.account("one", 3).await;
    cluster.wait_healthy().await;
    let old = node(&cluster, 2).id();
    cluster.stop(2).await;
    let (empty, seed) = (tempfile::tempdir().unwrap(), node(&cluster, 0).addresses().peer);
    let replaced = cluster.try_restart(2, |config| {
        config.data_dir = empty.path().to_owned();
        config.join = vec![seed.to_string()];
    });
    replaced.await.unwrap();
    let core = node(&cluster, 2).core();
    eventually("it is ready", || async { core.unready().is_none().then_some(()) }).await;
    let catalog = core.catalog();
    let mut voters = catalog.shards.values().flat_map(|shard| shard.voters());
    assert!(catalog.shards.len() == 3 && voters.all(|voter| voter.node_id != old));
    assert!(!core.host.catalog_voters().contains(&old));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_cluster_is_degraded_until_its_lost_nodes_are_decommissioned() {
    let mut cluster = Cluster::start(3).await;
    cluster.account("one", 1).await;
    cluster.wait_healthy().await;
    let lost = [1, 2].map(|number| node(&cluster, number).id());
    cluster.stop(1).await;
    cluster.stop(2).await;
    let record = Failover {
        epoch: 2,
        region: Failover::RECOVERY.to_owned(),
        without: lost.into(),
        last_sync_time: Timestamp(0),
    };
    let recovery = node(&cluster, 0).core().host.recovery();
    recovery.run(record, Vec::new(), Duration::from_secs(60)).await.unwrap();
    reports(&cluster, 0, "has 1 node in 1 zone since `cluster recover` removed n2, n3").await;
    reports(&cluster, 0, "1 voter instead of 3").await;

    for node_id in lost {
        assert_ne!(status(&cluster, 0).await.health(), Health::Healthy);
        let request = admin_v1::DecommissionNodeRequest { node_id: node_id.0, force: true };
        cluster.placement(0).decommission_node(request).await.unwrap();
    }
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_wrong_clock_issues_and_accepts_tokens_by_the_clusters_time() {
    let cluster = Cluster::start(3).await;
    let key = cluster.account("one", 1).await;
    let earlier = cluster.token(&key, terms("ann", AccessRole::Reader)).await.unwrap();
    cluster.pass_on(0, Duration::from_secs(2 * 3_600));
    eventually("it notices", || async {
        node(&cluster, 0).core().report().troubles.contains(&Trouble::ClockOff).then_some(())
    })
    .await;
    eventually("it accepts the token", || async { cluster.who(0, &earlier).await.ok() }).await;
    let later = cluster.token(&key, terms("ann", AccessRole::Reader)).await.unwrap();
    let expiry = async |token| cluster.who(1, token).await.unwrap().expire_time.unwrap().seconds;
    assert!(expiry(&later).await - expiry(&earlier).await < 3_600);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_the_node_that_a_step_of_a_ca_rotation_has_left_out() {
    let [old, new] = ["old", "new"].map(|name| Authority::new(name, 3_650).unwrap());
    let files = [(); 2].map(|()| Files::new(&old, &[&old]));
    let configs = files.each_ref().map(|files| files.config(TlsMode::Preferred));
    let cluster = Cluster::start_with(3, move |config| {
        config.tls = configs[usize::from(config.zone == "zone-1")].clone();
    })
    .await;
    let tls_notices = || async {
        let notices = status(&cluster, 0).await.notices.into_iter();
        notices.filter(|notice| notice.starts_with("TLS of")).collect::<Vec<_>>()
    };
    assert!(tls_notices().await.is_empty());

    files[0].trust(&[&old, &new]);
    eventually("the CAs differ", || async {
        let notices = tls_notices().await;
        let trusts_new =
            |nodes| Some(notices.iter().find(|it| it.starts_with(nodes))?.contains("CN=new"));
        (trusts_new("TLS of n1, n3:")? && !trusts_new("TLS of n2:")?).then_some(())
    })
    .await;
    files[0].issue(&new, "second");
    reports(&cluster, 0, "n2 would refuse a new connection of n1, n3").await;
    files[1].trust(&[&old, &new]);
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_admin_key_file_is_read_without_a_signal() {
    const NEW_KEY: &str = "aha_new0123456789abcdef";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ADMIN_KEY).unwrap();
    let admin_key = AdminKey { file: Some(file.path().to_owned()), ..AdminKey::default() };
    let cluster = Cluster::start_with(1, move |config| config.admin_key = admin_key.clone()).await;
    std::fs::write(&file, format!("{NEW_KEY}\n{ADMIN_KEY}\n")).unwrap();
    eventually("the new key counts", || async { cluster.who(0, NEW_KEY).await.ok() }).await;
    cluster.who(0, ADMIN_KEY).await.unwrap();
    std::fs::write(&file, NEW_KEY).unwrap();
    eventually("the old key is refused", || async { cluster.who(0, ADMIN_KEY).await.err() }).await;
    cluster.who(0, NEW_KEY).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_degraded_until_the_nodes_that_join_names_are_there_and_two_are_healthy() {
    let mut cluster = Cluster::start(1).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let join = [node(&cluster, 0).addresses().peer, silent.local_addr().unwrap()];
    cluster.stop(0).await;
    let restarted = cluster.try_restart(0, |config| {
        (config.bootstrap, config.join) = (None, join.map(|it| it.to_string()).into());
    });
    restarted.await.unwrap();
    reports(&cluster, 0, "`join` names 2 nodes").await;
    cluster.add(1).await;
    cluster.wait_healthy().await;
}
