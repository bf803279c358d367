//! Revoked keys and erased users lose their access at a node that does not reach the catalog's leader.

use std::time::Duration;

use anchorhold_model::catalog::CatalogCommand;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::{Reason, admin_v1, v1};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::own_terms;
use crate::multiplex::Line;
use crate::network::Network;
use crate::splitting::core;
use crate::watch::Stream;

const NODE_STARTING: Result<(), Reason> = Err(Reason::NodeStarting);

struct Scene {
    cluster: Cluster,
    network: Network,
    /// The key that stays valid.
    owner: String,
    /// The key that is revoked.
    key: String,
    /// The token of the user who is erased.
    token: String,
}

/// The scheduler does nothing about a node that it does not hear.
fn leave_nodes_alone(config: &mut anchorhold_server::NodeConfig) {
    config.placement.suspect_ms = 120_000;
}

impl Scene {
    async fn start(zones: &[usize]) -> Self {
        let mut cluster = Cluster::start_in_zones(zones, leave_nodes_alone).await;
        let owner = cluster.account("one", 1).await;
        let key = cluster.named_key(&owner, v1::AccessRole::Owner).await;
        let token = cluster.token(&owner, own_terms("ann")).await.unwrap();
        let network = Network::insert(&mut cluster).await;
        let scene = Self { cluster, network, owner, key, token };
        for node in 0..zones.len() {
            scene.until_ready(node).await;
        }
        scene
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.cluster.nodes.len()
    }

    fn id(&self, node: usize) -> u64 {
        core(&self.cluster, node).place.node.0
    }

    async fn catalog_leader(&self) -> usize {
        let leads = |node: &usize| core(&self.cluster, *node).host.catalog_replica().is_leader();
        eventually("the catalog has a leader", || async { self.nodes().find(leads) }).await
    }

    async fn until_ready(&self, node: usize) {
        let core = core(&self.cluster, node);
        eventually("it is ready", || async { core.unready().is_none().then_some(()) }).await;
    }

    async fn write(&self, node: usize, credential: &str) -> Result<(), Reason> {
        let mut request =
            tonic::Request::new(v1::CreateAnchorRequest::from(geo(48.1, 11.5, 500.0)));
        request.set_timeout(Duration::from_secs(30));
        let mut client = self.cluster.anchors(node, credential);
        let written = client.create_anchor(request).await;
        // A stale node closes the connection, which may overtake its response.
        written.map(drop).map_err(|it| anchorhold_proto::reason_of(&it).unwrap_or(Reason::Internal))
    }

    async fn until_write(&self, node: usize, credential: &str, expected: Result<(), Reason>) {
        eventually(&format!("a write at node {node} gives {expected:?}"), || async {
            (self.write(node, credential).await == expected).then_some(())
        })
        .await;
    }

    async fn watch(&self, node: usize, credential: &str) -> Stream {
        let open = || Stream::open(&self.cluster, node, credential, v1::WatchRequest::default());
        eventually("the watch begins", || async { open().await.ok() }).await
    }

    async fn revoke_and_erase(&self, node: usize) {
        let who = self.cluster.who(node, &self.key).await.unwrap();
        let revoke = admin_v1::RevokeApiKeyRequest {
            account: who.account,
            key_id: who.key_id,
            request_id: crate::cluster::request_id(1),
            allow_unconfirmed: true,
        };
        eventually("the key is revoked", || async {
            self.cluster.accounts(node).revoke_api_key(revoke.clone()).await.ok()
        })
        .await;
        eventually("the user is erased", || async {
            let erase = v1::EraseSubjectRequest {
                subject: "ann".to_owned(),
                allow_unconfirmed: true,
                ..Default::default()
            };
            let mut tokens = TokenServiceClient::new(self.cluster.authorized(node, &self.owner));
            tokens.erase_subject(erase).await.ok()
        })
        .await;
    }

    async fn until_unconfirmed(&self, node: usize, key: &str, expected: &[u64]) {
        eventually(&format!("the unconfirmed nodes are {expected:?}"), || async {
            let mut tokens = TokenServiceClient::new(self.cluster.authorized(node, key));
            let response = tokens.confirm_access(v1::ConfirmAccessRequest {}).await;
            (response.ok()?.into_inner().unconfirmed_node_ids == expected).then_some(())
        })
        .await;
    }

    async fn until_only_the_owner_is_served(&self) {
        for node in self.nodes() {
            self.until_write(node, &self.key, Err(Reason::CredentialInvalid)).await;
            self.until_write(node, &self.token, Err(Reason::SubjectBlocked)).await;
            self.until_write(node, &self.owner, Ok(())).await;
            self.until_ready(node).await;
        }
    }

    /// Cuts a voter or a learner off from the catalog's leader, and checks that it gets the catalog.
    async fn check_catalog_moves(&self, is_voter: bool) {
        let leader = self.catalog_leader().await;
        let voters = core(&self.cluster, leader).host.catalog_voters();
        let votes = |node: usize| voters.iter().any(|voter| voter.0 == self.id(node));
        let far = self.nodes().find(|node| *node != leader && votes(*node) == is_voter).unwrap();
        let third = self.nodes().find(|node| ![leader, far].contains(node)).unwrap();
        let mut watch = self.watch(far, &self.token).await;
        self.network.cut(&[(leader, far)]);
        self.revoke_and_erase(third).await;
        self.until_unconfirmed(third, ADMIN_KEY, &[]).await;
        watch.end().await;
        self.until_only_the_owner_is_served().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_beyond_a_cut_link_gets_revocations_and_a_node_that_starts_there_becomes_ready() {
    let mut scene = Scene::start(&[0, 1, 2]).await;
    scene.check_catalog_moves(true).await;

    // The node comes back to a shard whose leader it has never heard of.
    scene.network.cut(&[]);
    scene.cluster.wait_healthy().await;
    let shard_leader = async |cluster: &Cluster| {
        let leads = |node: &usize| {
            cluster.nodes[*node].is_some() && core(cluster, *node).host.replicas()[0].is_leader()
        };
        eventually("the shard has a leader", || async { (0..3).find(leads) }).await
    };
    let restarted = shard_leader(&scene.cluster).await;
    scene.network.cut(&[(restarted, (restarted + 1) % 3), (restarted, (restarted + 2) % 3)]);
    scene.cluster.stop(restarted).await;
    scene.network.cut(&[(restarted, shard_leader(&scene.cluster).await)]);
    scene.network.start_stopped(&mut scene.cluster).await;
    scene.until_only_the_owner_is_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits out cut links and restarts"]
async fn among_six_nodes_a_node_beyond_a_cut_link_gets_revocations() {
    Scene::start(&[0, 1, 2, 0, 1, 2]).await.check_catalog_moves(false).await;
    if std::env::var_os("ANCHORHOLD_LONG").is_some() {
        Scene::start(&[0, 1, 2, 0, 1, 2]).await.check_catalog_moves(true).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits out cut links and restarts"]
async fn a_node_that_cannot_get_the_catalog_refuses_credentials_also_after_a_restart() {
    let mut scene = Scene::start(&[0, 1, 2]).await;
    // The only node that reaches both others may not lead.
    let third = (scene.catalog_leader().await + 1) % 3;
    let drained = core(&scene.cluster, third).place.node;
    let drain = admin_v1::DrainNodeRequest { node_id: drained.0 };
    scene.cluster.placement(third).drain_node(drain).await.unwrap();
    let ends = [(third + 1) % 3, (third + 2) % 3];
    eventually("the drain is known", || async {
        let is_known = ends.iter().all(|end| !core(&scene.cluster, *end).host.may_lead(drained));
        (is_known && scene.catalog_leader().await != third).then_some(())
    })
    .await;
    let mut streams = Vec::new();
    for end in ends {
        let line = Line::open(scene.cluster.channel(end), &scene.key).await;
        streams.push((end, line, scene.watch(end, &scene.token).await));
    }

    scene.network.cut(&[ends.into()]);
    scene.revoke_and_erase(third).await;
    let leader = scene.catalog_leader().await;
    let (far, mut line, mut watch) = streams.into_iter().find(|it| it.0 != leader).unwrap();
    scene.until_unconfirmed(third, &scene.owner, &[scene.id(far)]).await;
    assert_eq!(line.end().await, Some(Reason::NodeStarting));
    watch.end().await;
    assert!(core(&scene.cluster, far).unready().unwrap().contains("the catalog's leader"));
    for credential in [&scene.key, &scene.token] {
        scene.until_write(far, credential, NODE_STARTING).await;
    }
    scene.cluster.who(far, ADMIN_KEY).await.unwrap();
    scene.until_write(leader, &scene.owner, Ok(())).await;

    scene.cluster.stop(far).await;
    scene.network.start_stopped(&mut scene.cluster).await;
    assert_ne!(scene.write(far, &scene.key).await, Ok(()));

    scene.network.cut(&[]);
    scene.until_only_the_owner_is_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits out cut links and restarts"]
async fn a_shard_serves_while_the_catalog_has_no_quorum_also_at_a_node_that_restarts() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 0], leave_nodes_alone).await;
    let key = cluster.account("one", 2).await;
    // The catalog's learner and one of its voters are a quorum of some shard.
    let voters = core(&cluster, 0).host.catalog_voters();
    let learner = (0..4).find(|node| !voters.contains(&core(&cluster, *node).place.node)).unwrap();
    let shard = core(&cluster, learner).host.replicas()[0].shard_id();
    let (latitude, longitude) = cluster.points_in_all_shards()[&shard];
    let create = || v1::CreateAnchorRequest::from(geo(latitude, longitude, 0.0));
    let (kept, survivor) = ([1, learner], core(&cluster, 1));
    for node in (0..4).filter(|node| !kept.contains(node)) {
        cluster.stop(node).await;
    }
    cluster.stop(kept[1]).await;
    cluster.restart(kept[1]).await;
    let has_no_leader = || !anchorhold_consensus::NodeLiveness(&survivor.host).has_catalog_leader();
    eventually("the catalog has no leader", || async { has_no_leader().then_some(()) }).await;
    for node in kept {
        let write = || async { cluster.anchors(node, &key).create_anchor(create()).await.ok() };
        eventually("the shard takes a write", write).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a peer counts as blocked only after a padded probe and 8 s"]
async fn a_node_that_large_packets_do_not_reach_is_named_and_refuses_a_revoked_key() {
    let scene = Scene::start(&[0, 1, 2]).await;
    let bad = scene.catalog_leader().await;
    let good = [(bad + 1) % 3, (bad + 2) % 3];
    scene.network.drop_large_packets(Some(bad));
    let named = format!("node {}: large messages", core(&scene.cluster, bad).place.node);
    eventually("the status names the node", || async {
        let mut admin = ClusterServiceClient::new(scene.cluster.authorized(good[0], ADMIN_KEY));
        let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await.ok()?;
        status.into_inner().problems.into_iter().find(|it| it.starts_with(&named))
    })
    .await;
    // A small entry would still reach the node. The revocation waits behind this large one.
    let large = CatalogCommand::Bootstrap { cluster_id: 0, name: "rejected".repeat(500) };
    let host = &core(&scene.cluster, good[0]).host;
    host.propose_catalog(large, Duration::from_secs(60)).await.unwrap();
    scene.revoke_and_erase(good[0]).await;
    scene.until_write(bad, &scene.key, NODE_STARTING).await;
    for node in good {
        assert_eq!(scene.write(node, &scene.owner).await, Ok(()));
    }

    scene.network.drop_large_packets(None);
    scene.until_only_the_owner_is_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a peer counts as blocked only after a padded probe and 8 s"]
async fn local_reads_are_served_while_large_packets_reach_no_node() {
    let Scene { cluster, network, key, .. } = &Scene::start(&[0, 1, 2]).await;
    let create = v1::CreateAnchorRequest::from(geo(48.1, 11.5, 500.0));
    let created = cluster.anchors(0, key).create_anchor(create).await.unwrap().into_inner();
    let mut get = v1::GetAnchorRequest::from(created.anchor.unwrap().id.as_str());
    for node in 0..3 {
        cluster.anchors(node, key).get_anchor(get.clone()).await.unwrap();
    }
    network.drop_large_packets(0..3);
    let cores = [0, 1, 2].map(|node| core(cluster, node));
    eventually("all links are blocked, and the catalog has no leader", || async {
        let mut views = cores.iter().map(|core| anchorhold_consensus::NodeLiveness(&core.host));
        let is_blocked = views.all(|view| {
            let blocked = cores.iter().filter(|other| view.is_blocked(other.place.node));
            blocked.count() == 2 && !view.has_catalog_leader()
        });
        is_blocked.then_some(())
    })
    .await;
    let consistency = v1::Consistency::Local.into();
    get.read = Some(v1::ReadOptions { consistency, ..Default::default() });
    for node in (0..3).cycle().take(30) {
        tokio::time::sleep(Duration::from_millis(250)).await;
        cluster.anchors(node, key).get_anchor(get.clone()).await.unwrap();
    }
}
