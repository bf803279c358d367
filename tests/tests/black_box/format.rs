//! How the Rust SDK learns the data format of a cluster.

use anchorhold_client::{Client, ClientConfig};
use anchorhold_tests::cluster::{TestAccount, TestCluster};
use anchorhold_tests::wait::{LIVENESS_MAX, until};

use crate::commands::Shell;

/// A cluster as after an upgrade from 0.8.0.
pub(crate) async fn unfinalized() -> (TestCluster, TestAccount) {
    let mut cluster = TestCluster::start("").await.unwrap();
    let account = cluster.account(1).await.unwrap();
    for node in 0..3 {
        cluster.kill(node).unwrap();
        let stamp = cluster.nodes()[node].data_dir.join("format");
        std::fs::write(stamp, r#"{"data_format":9,"written_by":"0.8.0"}"#).unwrap();
    }
    (0..3).for_each(|node| cluster.restart(node).unwrap());
    cluster.wait_ready(&[0, 1, 2]).await.unwrap();
    cluster.wait_healthy().await;
    (cluster, account)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_learns_of_format_10_when_the_cluster_is_finalized_and_remembers_it() {
    let (mut cluster, account) = unfinalized().await;
    let (endpoints, api_key) = (cluster.endpoints(), account.key.clone());
    let config = ClientConfig { endpoints, api_key, deadline: LIVENESS_MAX, ..Default::default() };
    let client = Client::connect(config).await.unwrap();
    assert!(client.has_format(9).await.unwrap());
    assert!(!client.has_format(10).await.unwrap());

    Shell::new(&cluster, &account).json(&["cluster", "finalize"]);
    until("the new format", || async {
        if client.has_format(10).await.unwrap() { Ok(()) } else { Err("format 9") }
    })
    .await;
    assert!(!client.has_format(11).await.unwrap());

    (0..3).for_each(|node| cluster.kill(node).unwrap());
    assert!(client.session().has_format(10).await.unwrap());
}
