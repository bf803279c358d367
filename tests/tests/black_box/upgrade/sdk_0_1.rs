//! A program written against the Rust SDK of release 0.1.0 (`5c42b09`). If it stops compiling, so do
//! users' programs: change the SDK, not this file.

use std::time::Duration;

use anchorhold_client::{Client, ClientConfig, RetryConfig, v1};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::wait::LIVENESS_MAX;

#[tokio::test(flavor = "multi_thread")]
async fn a_program_with_full_configuration_literals_compiles_and_runs() {
    let cluster = shared().await;
    let config = ClientConfig {
        endpoints: cluster.endpoints(),
        ca_file: None,
        api_key: cluster.account(1).await.unwrap().key,
        deadline: LIVENESS_MAX,
        transfer_time_max: Duration::from_secs(300),
        retry: RetryConfig {
            attempt_timeout: Duration::from_secs(5),
            hedge_after: Duration::from_secs(1),
            pause_min: Duration::from_millis(10),
            pause_max: Duration::from_millis(500),
            node_rest: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(5),
            keepalive: Duration::from_secs(10),
        },
        connections_per_node: 1,
        zone: None,
        direct: true,
        multiplexed: true,
        seed: None,
    };
    let client = Client::connect(config).await.unwrap();
    let pose = Some(v1::Pose::on_earth(52.5, 13.4, 80.0));
    let created = client.create_anchor(v1::Anchor { pose, ..Default::default() }).await.unwrap();
    let id = created.anchor.unwrap().id;
    let near = || client.locate(v1::NearPoint::on_earth(52.5, 13.4, 80.0, 10));
    assert_eq!(near().await.unwrap().anchors.len(), 1);
    client.session().delete_anchor(id.as_str()).await.unwrap();
    assert!(near().await.unwrap().anchors.is_empty());
}

/// The program in the crate's README of 0.1.0 to 0.5.0, with the node and the key filled in.
#[tokio::test(flavor = "multi_thread")]
async fn the_program_of_the_readme_compiles_and_runs() -> anyhow::Result<()> {
    let cluster = shared().await;
    let (endpoints, account) = (cluster.endpoints(), cluster.account(1).await?);

    let client = Client::connect(ClientConfig {
        endpoints: vec![endpoints[0].as_str().into()],
        api_key: account.key.as_str().into(),
        ..ClientConfig::default()
    })
    .await?;

    let pose = Some(v1::Pose::on_earth(52.5163, 13.3777, 80.0));
    client.create_anchor(v1::Anchor { pose, ..v1::Anchor::default() }).await?;

    let near = client.locate(v1::NearPoint::on_earth(52.5163, 13.3777, 80.0, 10)).await?;
    assert_eq!(near.anchors.len(), 1);
    Ok(())
}
