//! Clients behind a balancer write to every shard beside a cut link or a node that is cut off.

mod access;

use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::{admin_v1, v1};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Endpoint;

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::localize::{Account, found, map_of, named, recipe, request};
use crate::network::Network;
use crate::splitting::core;

#[tokio::test(flavor = "multi_thread")]
async fn beside_a_cut_link_every_node_stays_ready_and_writes_to_every_shard() {
    // The leaders stay where they are.
    let mut cluster = Cluster::start_with(3, |config| config.placement.suspect_ms = 120_000).await;
    let key = cluster.account("one", 6).await;
    let network = Network::insert(&mut cluster).await;
    let leaders =
        |node| core(&cluster, node).host.replicas().iter().filter(|it| it.is_leader()).count();
    let leader = (0..3).max_by_key(|node| leaders(*node)).unwrap();
    let (other, third) = ((leader + 1) % 3, core(&cluster, (leader + 2) % 3));
    // A node that loses the catalog's leader may refuse keys until it has another, which `access` tests.
    eventually("the third node leads the catalog", || async {
        for end in [leader, other] {
            core(&cluster, end).host.hand_over_catalog(|node| node == third.place.node).await;
        }
        third.host.catalog_replica().is_leader().then_some(())
    })
    .await;
    network.cut(&[(leader, other)]);
    let leader_id = core(&cluster, leader).place.node;
    eventually("the cut is noticed", || async {
        core(&cluster, other).host.is_silent(leader_id).then_some(())
    })
    .await;
    for node in 0..3 {
        for (latitude, longitude) in cluster.points_in_all_shards().into_values() {
            let create = v1::CreateAnchorRequest::from(geo(latitude, longitude, 0.0));
            cluster.anchors(node, &key).create_anchor(create).await.unwrap();
        }
        eventually("it is ready", || async {
            core(&cluster, node).unready().is_none().then_some(())
        })
        .await;
    }
    assert_ne!(leaders(leader), 0, "no write had to go around the link");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_sends_its_client_back_to_the_balancer_and_still_answers() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 3).await;
    let network = Network::insert(&mut cluster).await;
    let cores = [0, 1, 2].map(|node| core(&cluster, node));
    eventually("it is ready", || async { cores[0].unready().is_none().then_some(()) }).await;
    // It gives each connection to the first node that is ready, and leaves it there.
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = Endpoint::from_shared(format!("http://{}", port.local_addr().unwrap()))
        .unwrap()
        .connect_lazy();
    let nodes =
        cluster.nodes.iter().flatten().map(|node| (node.core().clone(), node.addresses().client));
    let nodes: Vec<_> = nodes.collect();
    let balancer = tokio::spawn(async move {
        while let Ok((mut near, _)) = port.accept().await {
            let Some((_, to)) = nodes.iter().find(|(core, _)| core.unready().is_none()) else {
                continue;
            };
            let mut far = TcpStream::connect(to).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    let write = |(latitude, longitude)| {
        let mut request =
            tonic::Request::new(v1::CreateAnchorRequest::from(geo(latitude, longitude, 0.0)));
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
        let mut client = v1::anchor_service_client::AnchorServiceClient::new(channel.clone());
        async move { client.create_anchor(request).await.ok() }
    };
    let stored = write((1.0, 2.0)).await.unwrap().into_inner().anchor.unwrap();
    cluster
        .anchors(0, &key)
        .get_anchor(v1::GetAnchorRequest::from(stored.id.as_str()))
        .await
        .unwrap();

    network.cut(&[(0, 1), (0, 2)]);
    for point in cluster.points_in_all_shards().into_values() {
        eventually("the same client writes again", || write(point)).await;
    }
    assert!(cores[0].unready().unwrap().contains("no quorum"));
    let local =
        v1::ReadOptions { consistency: v1::Consistency::Local.into(), ..Default::default() };
    let get = v1::GetAnchorRequest { read: Some(local), ..stored.id.as_str().into() };
    cluster.anchors(0, &key).get_anchor(get).await.unwrap();
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await.unwrap();
    assert_eq!(status.into_inner().shards_without_quorum, 4);

    network.cut(&[]);
    eventually("it is ready again", || async { cores[0].unready().is_none().then_some(()) }).await;
    balancer.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_cut_off_from_its_leader_resolves_by_id() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.placement.suspect_ms = 120_000;
        config.placement.leader_transfers_max = 0;
    })
    .await;
    let key = cluster.account("one", 1).await;
    let network = Network::insert(&mut cluster).await;
    let (account, scene) = (Account { cluster, key }, recipe().scene(1).unwrap());
    let id = account.create(47.0, Some(map_of(&scene))).await;
    let cores = [0, 1, 2].map(|node| core(&account.cluster, node));
    let leads = |node: &usize| cores[*node].host.replicas()[0].is_leader();
    let leader = eventually("the shard has a leader", || async { (0..3).find(leads) }).await;
    let follower = (leader + 1) % 3;
    network.cut(&[(leader, follower)]);
    eventually("the cut is noticed, and the follower is ready", || async {
        let is_noticed = cores[follower].host.is_silent(cores[leader].place.node);
        (is_noticed && cores[follower].unready().is_none()).then_some(())
    })
    .await;
    let response = account.localize(follower, request(&scene, named(&[&id]))).await.unwrap();
    assert_eq!(found(&response), [&id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_is_not_ready_whatever_its_routes_say() {
    let mut cluster = Cluster::start(3).await;
    cluster.account("one", 1).await;
    let network = Network::insert(&mut cluster).await;
    let core = core(&cluster, 0);
    eventually("it is ready", || async { core.unready().is_none().then_some(()) }).await;
    network.cut(&[(0, 1), (0, 2)]);
    // By this route the node is a quorum alone, as a region is by a route from before its shard was spread.
    let mut route = core.host.replicas()[0].state().descriptor.clone();
    route.replicas.retain(|replica| replica.node_id == core.place.node);
    route.epoch.conf_version += 1;
    assert!(core.routes.learn([route]));
    eventually("it is not ready", || async {
        core.unready().filter(|it| it.contains("no quorum"))
    })
    .await;
}
