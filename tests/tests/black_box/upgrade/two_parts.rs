//! A map with an ALIKED part under the previous release, whose binary `ANCHORHOLD_PREVIOUS_BINARY` names.

use std::path::Path;

use anchorhold_client::v1::DescriptorKind::{AlikedT16, RootSift};
use anchorhold_client::{Client, ClientConfig};
use anchorhold_cluster::{LaunchConfig, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::input::required_path;
use anchorhold_tests::wait::{LIVENESS_MAX, until};

use crate::regions::terminal::Terminal;
use crate::revisit::aliked::{Road, create, inputs, parts};

/// Restarts all nodes with a binary; `None` is this build.
async fn restart(terminal: &Terminal, binary: Option<&Path>) -> Client {
    let nodes = terminal.state().nodes;
    for node in &nodes {
        terminal.cluster().ask_to_stop(&node.name).unwrap();
    }
    for node in &nodes {
        until("the node has stopped", || async {
            terminal.cluster().process(&node.name).unwrap().map_or(Ok(()), Err)
        })
        .await;
    }
    for node in &nodes {
        terminal.cluster().set_binary(&node.name, binary.map(Path::to_owned));
        terminal.cluster().start_node(&node.name).unwrap();
    }
    terminal.eventually("cluster status --check").await;
    let (endpoints, api_key) = (terminal.state().endpoints(), terminal.api_key.clone());
    let config = ClientConfig { endpoints, api_key, deadline: LIVENESS_MAX, ..Default::default() };
    Client::connect(config).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_PREVIOUS_BINARY and ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn both_releases_search_the_second_part_of_a_map() {
    let previous = required_path("ANCHORHOLD_PREVIOUS_BINARY");
    let _permit = reserve_nodes(3).await;
    let [weights, folder] = inputs();
    let (road, directory) = (Road::new(&folder), tempfile::tempdir().unwrap());
    let mut cluster = ProcessCluster::prepare(LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology: Topology::three_zones(1),
        data_dir: directory.path().to_owned(),
        node_arguments: Vec::new(),
        node_environment: vec![(
            "ANCHORHOLD_ALIKED_WEIGHTS".to_owned(),
            weights.display().to_string(),
        )],
        ready_timeout: LIVENESS_MAX,
        is_temporary: false,
    })
    .unwrap();
    for node in cluster.state().unwrap().nodes {
        cluster.set_binary(&node.name, Some(previous.clone()));
    }
    cluster.start_all(|_| {}).await.unwrap();
    std::fs::write(directory.path().join("api.key"), "none").unwrap();
    let mut terminal = Terminal::new(cluster, directory);
    terminal.eventually("cluster status --check").await;
    terminal.api_key = terminal.json("account create app")["api_key"].as_str().unwrap().to_owned();

    let client = restart(&terminal, None).await;
    let built = client.build_map(road.request()).await.unwrap();
    let id = create(&client, built.feature_map.clone()).await;
    assert_eq!(road.resolve(&client, &id, road.day()).await, Some(RootSift));

    let client = restart(&terminal, Some(&previous)).await;
    assert_eq!(road.resolve(&client, &id, road.night()).await, Some(AlikedT16));
    let rebuilt = client.build_map(road.request()).await.unwrap();
    assert!(parts(&rebuilt).aliked.is_some());
    let built_by_previous = create(&client, rebuilt.feature_map).await;

    let client = restart(&terminal, None).await;
    for id in [&id, &built_by_previous] {
        assert_eq!(road.resolve(&client, id, road.night()).await, Some(AlikedT16));
    }
}
