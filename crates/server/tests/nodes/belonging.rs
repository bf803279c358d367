//! Nodes that were started where they do not belong.

use anchorhold_proto::{Reason, admin_v1, reason_of, v1};
use anchorhold_server::NodeError;

use crate::cluster::{Cluster, eventually, geo};

async fn wipe(cluster: &Cluster, node: usize) {
    eventually("its disk is empty", || async {
        // Threads of the node that stopped may write a last file meanwhile.
        let _ = std::fs::remove_dir_all(cluster.dir(node));
        (!cluster.dir(node).exists()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_on_an_empty_disk_acknowledges_nothing_once_its_old_peers_call() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("old", 1).await;
    cluster.stop_all().await;
    wipe(&cluster, 0).await;
    // By the same command, which founds a cluster where there is none.
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    let new_key = cluster.account("new", 1).await;
    cluster.restart(1).await;
    cluster.restart(2).await;
    let join = format!("--join {}", cluster.nodes[1].as_ref().unwrap().addresses().peer);
    let other = format!("--join {}", cluster.nodes[2].as_ref().unwrap().addresses().peer);
    let names_it = |reason: &String| reason.contains(&join) || reason.contains(&other);
    eventually("it is not ready", || async {
        cluster.nodes[0].as_ref()?.core().unready().filter(names_it)
    })
    .await;
    eventually("its status names the way back", || async {
        cluster.problems().await?.into_iter().find(names_it)
    })
    .await;

    // It acknowledges nothing, and the others go on.
    let create = v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0));
    let account = admin_v1::CreateAccountRequest { name: "two".to_owned(), ..Default::default() };
    for refused in [
        cluster.anchors(0, &key).create_anchor(create.clone()).await.unwrap_err(),
        cluster.anchors(0, &new_key).create_anchor(create.clone()).await.unwrap_err(),
        cluster.accounts(0).create_account(account).await.unwrap_err(),
    ] {
        assert_eq!(reason_of(&refused), Some(Reason::WrongCluster), "{refused}");
    }
    eventually("the old cluster takes a write", || async {
        cluster.anchors(1, &key).create_anchor(create.clone()).await.ok()
    })
    .await;
    let mut elsewhere = tonic::Request::new(create);
    elsewhere.metadata_mut().insert("anchorhold-cluster-id", "another".parse().unwrap());
    let refused = cluster.anchors(1, &key).create_anchor(elsewhere).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::WrongCluster), "{refused}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_empty_nodes_that_formed_a_cluster_acknowledge_nothing_once_the_third_has_called() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop_all().await;
    wipe(&cluster, 0).await;
    wipe(&cluster, 1).await;
    cluster.restart(0).await;
    let join = vec![cluster.nodes[0].as_ref().unwrap().addresses().peer.to_string()];
    cluster.try_restart(1, |config| config.join.clone_from(&join)).await.unwrap();
    // Until the second node has the catalog, it cannot tell that its cluster is new.
    let joined = cluster.nodes[1].as_ref().unwrap().core();
    eventually("the cluster has formed", || async {
        (joined.catalog().nodes.len() == 2).then_some(())
    })
    .await;
    cluster.restart(2).await;
    for node in 0..2 {
        let core = cluster.nodes[node].as_ref().unwrap().core();
        let is_sought = |reason: &String| reason.contains("look for a member here");
        eventually("it is not ready", || async { core.unready().filter(is_sought) }).await;
    }
    cluster.stop(2).await;
    for node in 0..2 {
        let account = admin_v1::CreateAccountRequest { name: "two".into(), ..Default::default() };
        let refused = cluster.accounts(node).create_account(account).await.unwrap_err();
        assert_eq!(reason_of(&refused), Some(Reason::WrongCluster), "{refused}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_directory_does_not_start_while_the_original_runs() {
    let mut cluster = Cluster::start(3).await;
    let address = cluster.nodes[1].as_ref().unwrap().addresses().peer.to_string();
    eventually("the directory says where its node is", || async {
        let peers = std::fs::read_to_string(cluster.dir(1).join("peers")).ok()?;
        peers.contains(&address).then_some(())
    })
    .await;
    match cluster.start_copy(1).await {
        Err(NodeError::Copied { address: original, .. }) => assert_eq!(original, address),
        Err(error) => panic!("{error:?}"),
        Ok(_) => panic!("two processes are one node"),
    }
    cluster.stop_all().await;
}
