use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Role;
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, NodeState, Wish};
use anchorhold_model::{NodeId, ReplicaId, ShardId, Timestamp};
use anchorhold_storage::{GroupId, LogStore as _, LogWrite, MemoryState};
use bytes::Bytes;

use crate::support::{PATIENCE, TestCluster, TestNode, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_join_and_the_catalog_votes_in_three_zones() {
    let cluster = TestCluster::start(4).await;
    let leader = cluster.nodes[0].host().catalog_replica();
    assert_eq!(leader.status().voters, 3);
    for node in &cluster.nodes {
        eventually("every node knows all", || {
            (node.host().catalog().borrow().nodes.len() == 4).then_some(())
        })
        .await;
    }
}

/// The catalog's log got its first entry, and the node ended before it could say whose cluster it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_founding_was_cut_short_is_founded_at_the_next_start() {
    let mut cluster = TestCluster::start(1).await;
    cluster.nodes[0].crash(false).await;
    let group = GroupId { shard: ShardId::CATALOG.0, incarnation: 1 };
    let disk = &mut cluster.nodes[0].disk;
    let write = LogWrite::Truncate { group, from: 1 };
    disk.log.submit(write, Box::new(|outcome| outcome.unwrap()));
    disk.state = Arc::new(MemoryState::new());
    cluster.restart_with(0, Some("test".to_owned())).await;
    let node = &cluster.nodes[0];
    eventually("it is founded, and has its node", || {
        let catalog = node.host().catalog().borrow().clone();
        let is_there = catalog.nodes.contains_key(&node.identity.node_id);
        (catalog.cluster.is_some() && is_there).then_some(())
    })
    .await;
    // The same command line starts it each time.
    cluster.nodes[0].crash(false).await;
    cluster.restart_with(0, Some("test".to_owned())).await;
    let shard = cluster.create_account("one", Vec::new()).await[0];
    cluster.write(shard, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_started_in_another_zone_ends() {
    let mut cluster = TestCluster::start(2).await;
    cluster.nodes[1].crash(false).await;
    cluster.nodes[1].zone = "elsewhere".to_owned();
    cluster.restart(1).await;
    let ended = cluster.nodes[1].ended.clone();
    eventually("its replicas are counted on in its own", || {
        ended.0.load(std::sync::atomic::Ordering::SeqCst).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_have_new_addresses_find_each_other_through_one_of_them() {
    let mut cluster = TestCluster::start(3).await;
    cluster.move_all().await;
    let known = cluster.nodes[0].address.clone();
    for node in &cluster.nodes[1..] {
        node.host().search_peers(vec![known.clone()]);
    }
    eventually("the catalog knows where they are", || {
        let catalog = cluster.nodes[0].host().catalog();
        let catalog = catalog.borrow();
        let is_known =
            |node: &TestNode| catalog.nodes[&node.identity.node_id].peer_address == node.address;
        cluster.nodes.iter().all(is_known).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_moved_one_after_the_other_find_each_other_through_a_third() {
    let mut cluster = TestCluster::start(3).await;
    let before = cluster.addresses();
    cluster.nodes[1].crash(false).await;
    cluster.nodes[0].crash(false).await;
    cluster.nodes[0].start_elsewhere(before.clone(), &cluster.config).await;
    let [moved, third] = [0, 2].map(|number| cluster.nodes[number].host().clone());
    let (node_id, address) = (moved.identity().node_id, cluster.nodes[0].address.clone());
    eventually("the third knows where it is", || {
        let catalog = third.catalog();
        let is_known = catalog.borrow().nodes[&node_id].peer_address == address;
        is_known.then_some(())
    })
    .await;
    // Else the third would take what the other one says of itself to the catalog.
    let leads = async {
        while !moved.catalog_replica().is_leader() {
            third.hand_over_catalog(|node| node == node_id).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, leads).await.expect("it never leads");
    cluster.nodes[1].start_elsewhere(before, &cluster.config).await;
    let other = &cluster.nodes[1];
    other.host().search_peers(Vec::new());
    eventually("the catalog knows where the other one is", || {
        let catalog = moved.catalog();
        let is_known =
            catalog.borrow().nodes[&other.identity.node_id].peer_address == other.address;
        is_known.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_reaches_another_nodes_server() {
    let cluster = TestCluster::start(2).await;
    let to = cluster.nodes[1].identity.node_id;
    let answer =
        cluster.nodes[0].host().call(to, Bytes::from_static(b"hello"), PATIENCE).await.unwrap();
    let from = cluster.nodes[0].identity.node_id;
    assert_eq!(answer[..8], from.0.to_be_bytes());
    assert_eq!(&answer[8..], b"hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_at_a_reused_port_is_refused() {
    let mut first = TestCluster::start(2).await;
    let other = TestCluster::start(2).await;
    // The second node of the first cluster is replaced by a stranger at the same address, which has
    // the same number in its own cluster.
    first.nodes[1].crash(false).await;
    let node = first.nodes[1].identity.node_id;
    assert_eq!(node, other.nodes[1].identity.node_id);
    let stranger = other.nodes[1].address.clone();
    first.nodes[0].host().learn_peer(node, &stranger);
    let answer = first.nodes[0]
        .host()
        .call(node, Bytes::from_static(b"who are you"), Duration::from_secs(5))
        .await;
    let refused = answer.unwrap_err().to_string();
    assert!(refused.contains("another cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_is_left_out_of_the_catalog_and_taken_in_again() {
    let cluster = TestCluster::start(4).await;
    let node_id = cluster.nodes[3].identity.node_id;
    let set = |state| {
        let host = cluster.nodes[0].host().clone();
        let from = host.catalog().borrow().nodes[&node_id].state;
        let command = CatalogCommand::SetNodeState { node_id, from, state };
        async move { host.propose_catalog(command, PATIENCE).await.unwrap() }
    };
    let follows = || {
        let leader = cluster.nodes.iter().map(|node| node.host().catalog_replica());
        let leader = leader.into_iter().find(|replica| replica.is_leader())?;
        let own = ReplicaId::new(1, node_id.counter());
        Some(leader.status().matched.iter().any(|(id, _)| *id == own))
    };
    set(NodeState::Down).await;
    eventually("it is left out", || follows().filter(|follows| !follows)).await;
    set(NodeState::Up).await;
    eventually("it follows again", || follows().filter(|follows| *follows)).await;
    eventually("it knows so", || {
        let catalog = cluster.nodes[3].host().catalog();
        let state = catalog.borrow().nodes[&node_id].state;
        (state == NodeState::Up).then_some(())
    })
    .await;
}

/// Waits until nobody dials a node any more. A link that is down is dialled twice a second.
async fn left_alone(cluster: &TestCluster, node: NodeId) {
    let left_alone = async {
        loop {
            let before = cluster.wires.dialled(node);
            tokio::time::sleep(Duration::from_secs(2)).await;
            if cluster.wires.dialled(node) == before {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, left_alone).await.expect("it is dialled for ever");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_have_left_or_were_replaced_are_not_dialled_for_ever() {
    let mut cluster = TestCluster::start(4).await;
    cluster.nodes[3].crash(false).await;
    let replaced = cluster.nodes[3].identity.node_id;
    let address = cluster.nodes[3].address.clone();
    let host = cluster.nodes[0].host();
    // The same machine with an empty disk is another node.
    let register = CatalogCommand::RegisterNode {
        instance: 99,
        region: "home".to_owned(),
        zone: "zone-0".to_owned(),
        peer_address: address.clone(),
        client_address: address,
        version: "test".to_owned(),
    };
    let registered = host.propose_catalog(register, PATIENCE).await.unwrap();
    let CatalogOutcome::NodeRegistered { node_id } = registered else { panic!("{registered:?}") };
    eventually("it is looked for", || (0 < cluster.wires.dialled(node_id)).then_some(())).await;
    left_alone(&cluster, replaced).await;
    let (from, state) = (NodeState::Joining, NodeState::Removed);
    let remove = CatalogCommand::SetNodeState { node_id, from, state };
    host.propose_catalog(remove, PATIENCE).await.unwrap();
    left_alone(&cluster, node_id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_votes_in_the_catalog_while_one_is_away_for_its_maintenance() {
    let mut cluster = TestCluster::start(4).await;
    let votes = |node: &TestNode| {
        let role = node.host().catalog_replica().status().role;
        matches!(role, Role::Leader | Role::Follower)
    };
    eventually("each zone has a vote", || {
        (votes(&cluster.nodes[2]) && !votes(&cluster.nodes[3])).then_some(())
    })
    .await;
    // The fourth node is in the first one's zone. The leader stays.
    let is_leading = cluster.nodes[2].host().catalog_replica().is_leader();
    let away = if is_leading { 1 } else { 2 };
    let node_id = cluster.nodes[away].identity.node_id;
    cluster.nodes[away].crash(false).await;
    let host = cluster.nodes[0].host();
    let from = host.catalog().borrow().nodes[&node_id].state;
    let maintenance_until = Some(Timestamp(u64::MAX));
    for command in [
        CatalogCommand::SetNodeWish { node_id, wish: Wish::Drain, maintenance_until },
        CatalogCommand::SetNodeState { node_id, from, state: NodeState::Suspect },
    ] {
        host.propose_catalog(command, PATIENCE).await.unwrap();
    }
    eventually("the fourth node votes", || votes(&cluster.nodes[3]).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_catalog_leader_that_loses_its_vote_hands_over() {
    let cluster = TestCluster::start(4).await;
    let leader = || cluster.nodes.iter().find(|node| node.host().catalog_replica().is_leader());
    let old = eventually("a node leads", leader).await.host();
    let node_id = old.identity().node_id;
    let from = old.catalog().borrow().nodes[&node_id].state;
    let leave = CatalogCommand::SetNodeState { node_id, from, state: NodeState::Decommissioning };
    old.propose_catalog(leave, PATIENCE).await.unwrap();
    eventually("it is a learner, and another node leads", || {
        let is_learner = old.catalog_replica().status().role == Role::Learner;
        leader().filter(|node| is_learner && node.identity.node_id != node_id).map(drop)
    })
    .await;
}
