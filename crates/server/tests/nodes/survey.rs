//! Under a fault, all calls say the same about each shard and node, whichever node is asked.

use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::{self, Finding, FindingCode as Code, FindingSeverity, Health};
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_testing::wait::until;
use futures::future::join_all;

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::network::Network;
use crate::slow_disk::{resume_disk, stall_disk};
use crate::splitting::core;

/// What one node says, without the figures that change from call to call.
#[derive(Debug, PartialEq)]
struct Verdicts {
    health: Health,
    findings: Vec<Finding>,
    /// Each shard's leader, and whether it is degraded.
    shards: Vec<(u64, bool)>,
    /// Each node's state and troubles.
    nodes: Vec<(i32, Vec<i32>)>,
    survivable_zones: Vec<bool>,
}

fn has(findings: &[Finding], code: Code) -> bool {
    findings.iter().any(|it| it.code() == code)
}

/// Makes the calls of the commands and the console at one node. Fails if two of them disagree.
async fn ask(cluster: &Cluster, at: usize) -> Result<Verdicts, String> {
    let clusters = || ClusterServiceClient::new(cluster.authorized(at, ADMIN_KEY));
    let last = admin_v1::ExplainNodeRequest {
        node_id: core(cluster, at).catalog().nodes.keys().last().unwrap().0,
    };
    let (status, shards, nodes, zones, plan, headroom, last) = tokio::try_join!(
        async { clusters().get_cluster_status(admin_v1::GetClusterStatusRequest {}).await },
        async { clusters().list_shards(admin_v1::ListShardsRequest::default()).await },
        async { clusters().list_nodes(admin_v1::ListNodesRequest {}).await },
        async { clusters().list_zones(admin_v1::ListZonesRequest {}).await },
        async { cluster.placement(at).explain_plan(admin_v1::ExplainPlanRequest {}).await },
        async { cluster.placement(at).get_headroom(admin_v1::GetHeadroomRequest {}).await },
        async { cluster.placement(at).explain_node(last).await },
    )
    .map_err(|error| format!("node {at} fails a call: {error}"))?;
    let (status, shards, nodes) =
        (status.into_inner(), shards.into_inner().shards, nodes.into_inner().nodes);
    let count = |is_meant: &dyn Fn(&admin_v1::Shard) -> bool| {
        u32::try_from(shards.iter().filter(|it| is_meant(it)).count()).unwrap()
    };
    let are_shown = |own: &[Finding], is_meant: &dyn Fn(&admin_v1::FindingSubject) -> bool| {
        let all = status.findings.iter();
        let meant = all
            .filter(|it| it.code() == Code::PartialView || is_meant(it.subject.as_ref().unwrap()));
        meant.map(|it| &it.message).eq(own.iter().map(|it| &it.message))
    };
    let problems = status.findings.iter().filter(|it| it.severity() != FindingSeverity::Notice);
    let survivable_zones = Vec::from_iter(zones.get_ref().zones.iter().map(|it| it.survivable));
    let has_headroom = headroom.get_ref().zones.iter().map(|it| it.shard_ids_at_risk.is_empty());
    let agreements = [
        status.shards_degraded == count(&|it| it.degraded),
        status.shards_without_quorum == count(&|it| it.quorum_lost),
        status.shards_without_leader == count(&|it| it.leader_node_id == 0),
        shards
            .iter()
            .all(|one| are_shown(&one.findings, &|it| it.shard_ids.contains(&one.shard_id))),
        nodes.iter().all(|one| are_shown(&one.findings, &|it| it.node_ids.contains(&one.node_id))),
        nodes.iter().all(|one| one.leaders == count(&|it| it.leader_node_id == one.node_id)),
        nodes.last().unwrap().state == last.get_ref().state,
        problems.eq(&plan.get_ref().findings),
        has_headroom.eq(survivable_zones.iter().copied()),
    ];
    if agreements.contains(&false) {
        return Err(format!("node {at} agrees with itself in {agreements:?}: {status:?}"));
    }
    Ok(Verdicts {
        health: status.health(),
        findings: status.findings,
        shards: shards.iter().map(|it| (it.leader_node_id, it.degraded)).collect(),
        nodes: nodes.into_iter().map(|it| (it.state, it.troubles)).collect(),
        survivable_zones,
    })
}

/// Waits until a lasting fault is found, no election is under way, and these nodes say the same. The
/// calls are not atomic, so they may differ while the cluster reacts.
async fn agreed(cluster: &Cluster, nodes: &[usize], code: Code) -> Verdicts {
    until("the nodes agree", || async {
        let all = join_all(nodes.iter().map(|at| ask(cluster, *at))).await;
        let mut all = all.into_iter().collect::<Result<Vec<_>, _>>()?;
        all.dedup();
        match all.len() == 1
            && has(&all[0].findings, code)
            && !has(&all[0].findings, Code::Electing)
        {
            true => Ok(all.remove(0)),
            false => Err(format!("{all:?}")),
        }
    })
    .await
}

/// Three nodes whose leaders stay where they are, and an account's key.
async fn start() -> (Cluster, Network, String) {
    let mut cluster = Cluster::start_with(3, |config| {
        config.placement.suspect_ms = 120_000;
        config.placement.leader_transfers_max = 0;
    })
    .await;
    let key = cluster.account("one", 6).await;
    let network = Network::insert(&mut cluster).await;
    (cluster, network, key)
}

/// Cuts a link of the node with the most leaders. Returns that node, the other end and the third node.
fn cut_beside_leaders(cluster: &Cluster, network: &Network) -> [usize; 3] {
    let leaders =
        |node| core(cluster, node).host.replicas().iter().filter(|it| it.is_leader()).count();
    let leader = (0..3).max_by_key(|node| leaders(*node)).unwrap();
    network.cut(&[(leader, (leader + 1) % 3)]);
    [0, 1, 2].map(|step| (leader + step) % 3)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a voter counts as stalled only after 10 s"]
async fn beside_a_cut_link_all_nodes_name_the_same_degraded_shards() {
    let (cluster, network, key) = start().await;
    let [one, _, third] = cut_beside_leaders(&cluster, &network);
    // Also before the cut is noticed.
    let mut clusters = ClusterServiceClient::new(cluster.authorized(one, ADMIN_KEY));
    let status = clusters.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await.unwrap();
    assert!(!has(&status.get_ref().findings, Code::NodeSilent), "{status:?}");
    assert_eq!(status.get_ref().health(), Health::Degraded, "{status:?}");
    for (latitude, longitude) in cluster.points_in_all_shards().into_values() {
        let create = v1::CreateAnchorRequest::from(geo(latitude, longitude, 0.0));
        cluster.anchors(third, &key).create_anchor(create).await.unwrap();
    }
    let found = agreed(&cluster, &[0, 1, 2], Code::UnderReplicated).await;
    assert_eq!(found.health, Health::Degraded);
    assert!(has(&found.findings, Code::LinkCut) && !has(&found.findings, Code::NodeSilent));
    assert!(!found.survivable_zones[third]);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_agree_on_a_sick_disk_and_a_lost_zone_and_one_that_is_cut_off_says_so() {
    let (mut cluster, network, _) = start().await;
    // Nothing is written, so only a probe finds it.
    stall_disk(cluster.dir(2));
    let found = agreed(&cluster, &[0, 1, 2], Code::DiskStalled).await;
    assert_eq!(found.nodes[2].1, [i32::from(admin_v1::NodeTrouble::DiskStalled)]);
    assert_eq!(
        (found.health, found.survivable_zones),
        (Health::Degraded, vec![false, false, true])
    );
    resume_disk(cluster.dir(2));

    network.cut(&[(0, 2), (1, 2)]);
    let alone = agreed(&cluster, &[2], Code::PartialView).await;
    assert!(alone.findings[1].message.contains("n3 reaches no other node"), "{alone:?}");
    let partitioned = agreed(&cluster, &[0, 1], Code::NodeSilent).await;

    cluster.nodes[2] = None;
    network.cut(&[]);
    for found in [partitioned, agreed(&cluster, &[0, 1], Code::NodeSilent).await] {
        assert!(found.shards.iter().all(|it| it.1) && !has(&found.findings, Code::PartialView));
        assert_eq!(
            (found.health, found.survivable_zones),
            (Health::Degraded, vec![false, false, true])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_joined_lists_no_shards_until_it_can_list_all() {
    let mut cluster = Cluster::start(1).await;
    cluster.account("one", 2).await;
    // The first node sends the catalog to a port that never answers.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.add(1).await;
    let [seed, peer] =
        [0, 1].map(|it| cluster.nodes[it].as_ref().unwrap().addresses().peer.to_string());
    cluster.stop_all().await;
    let detour = (peer, silent.local_addr().unwrap().to_string());
    cluster.try_restart(0, |config| config.peer_dial = [detour.clone()].into()).await.unwrap();
    let empty = tempfile::tempdir().unwrap();
    let joined = cluster.try_restart(1, |config| {
        (config.data_dir, config.join) = (empty.path().to_owned(), vec![seed.clone()]);
    });
    joined.await.unwrap();

    let client = ClusterServiceClient::new(cluster.authorized(1, ADMIN_KEY));
    let list =
        || async { client.clone().list_shards(admin_v1::ListShardsRequest::default()).await };
    assert_eq!(reason_of(&list().await.unwrap_err()), Some(Reason::NodeStarting));
    let status = client.clone().get_cluster_status(admin_v1::GetClusterStatusRequest {}).await;
    assert!(has(&status.unwrap().into_inner().findings, Code::PartialView));
    // A recovery needs this list, also from a node without a catalog.
    client.clone().list_nodes(admin_v1::ListNodesRequest {}).await.unwrap();

    cluster.stop(0).await;
    cluster.restart(0).await;
    let listed = eventually("it has the catalog", || async { list().await.ok() }).await;
    assert_eq!(listed.into_inner().shards.len(), 3);
    cluster.stop_all().await;
}
