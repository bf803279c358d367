//! When a node is ready for traffic.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::ReplicaId;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, PeerHello, ProtocolRange};
use anchorhold_proto::v1;
use anchorhold_server::node::{Node, NodeSeams, OpenStores};
use anchorhold_server::{DiskConfig, NodeConfig, NodeError, Stores};
use anchorhold_storage::fs::FileSystem;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::Endpoint;
use tower::ServiceExt as _;

use crate::cluster::{Cluster, Running, config, eventually, geo};
use crate::splitting::core;

/// Stores that open only when the test has come to the barrier.
struct HeldStores(Arc<dyn OpenStores>, Arc<Barrier>);

impl OpenStores for HeldStores {
    fn open(
        &self,
        dir: &Path,
        disk: &DiskConfig,
        free_bytes: u64,
        has_identity: bool,
    ) -> Result<Stores, NodeError> {
        self.1.wait();
        self.0.open(dir, disk, free_bytes, has_identity)
    }

    fn file_system(&self) -> Arc<dyn FileSystem> {
        self.0.file_system()
    }

    fn used_bytes(&self, dir: &Path) -> u64 {
        self.0.used_bytes(dir)
    }
}

async fn get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok().map(|_| response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_answers_its_probes_while_it_reads_its_data_directory() {
    // Reserves the port without listening.
    let port = TcpSocket::new_v4().unwrap();
    port.set_reuseaddr(true).unwrap();
    port.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (http, dir) = (port.local_addr().unwrap(), tempfile::tempdir().unwrap());
    let bootstrap = Some("test".to_owned());
    let config = NodeConfig { http_address: Some(http), bootstrap, ..config(&dir, 0) };
    let (mut seams, barrier) = (NodeSeams::real(), Arc::new(Barrier::new(2)));
    seams.open = Arc::new(HeldStores(seams.open, Arc::clone(&barrier)));
    // Only Linux lets the node bind an address that another socket holds.
    let _port = cfg!(target_os = "linux").then_some(port);
    let building = tokio::spawn(Node::build(config, seams));

    let live = eventually("the port answers", || get(http, "/livez")).await;
    let ready = get(http, "/readyz").await.unwrap();
    barrier.wait();
    assert!(live.contains(" 200 "), "{live}");
    assert!(ready.contains(" 503 ") && ready.contains("reading its data directory"), "{ready}");
    let node = building.await.unwrap().unwrap();
    let is_ready = || async { get(http, "/readyz").await.filter(|it| it.contains(" 200 ")) };
    eventually("it is ready", is_ready).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_loses_its_quorum_takes_no_node_out_of_rotation() {
    let mut cluster = Cluster::start_in_zones(&[0, 1, 2, 0, 1], |_| {}).await;
    let key = cluster.account("one", 1).await;
    let leads = |node: &Running| node.core().host.replicas().iter().any(|one| one.is_leader());
    let left = eventually("one of them leads the shard", || async {
        cluster.nodes.iter().flatten().position(leads)
    })
    .await;
    let core = cluster.nodes[left].as_ref().unwrap().core().clone();
    eventually("it is ready", || async { core.unready().is_none().then_some(()) }).await;
    let holds =
        |node: usize| !cluster.nodes[node].as_ref().unwrap().core().host.replicas().is_empty();
    let others: Vec<usize> = (0..5).filter(|node| *node != left && holds(*node)).collect();
    let ids = Vec::from_iter(others.iter().map(|node| cluster.nodes[*node].as_ref().unwrap().id()));
    for other in others {
        cluster.stop(other).await;
    }
    let are_silent = || async { ids.iter().all(|id| core.host.is_silent(*id)).then_some(()) };
    eventually("their loss is noticed", are_silent).await;
    eventually("the shard has no leader", || async {
        // A shard at rest finds out when it is asked.
        let create = v1::CreateAnchorRequest::from(geo(48.1, 11.5, 520.0));
        let mut request = tonic::Request::new(create);
        request.set_timeout(Duration::from_millis(200));
        let _ = cluster.anchors(left, &key).create_anchor(request).await;
        core.host.replicas().iter().any(|one| one.leader().is_none()).then_some(())
    })
    .await;
    assert_eq!(core.unready(), None);
}

/// The HTTP status of `/readyz` over HTTP/2.
pub(crate) async fn readyz_status(address: SocketAddr) -> u16 {
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
    let request = hyper::Request::get("/readyz").body(tonic::body::Body::empty()).unwrap();
    channel.oneshot(request).await.unwrap().status().as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_port_tells_the_readiness_and_the_peer_port_does_not() {
    let mut cluster = Cluster::start(1).await;
    let addresses = cluster.nodes[0].as_ref().unwrap().addresses();
    let is_ready =
        || async { get(addresses.client, "/readyz").await.filter(|it| it.contains(" 200 ")) };
    eventually("it is ready", is_ready).await;
    assert_eq!(readyz_status(addresses.peer).await, 404);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replica_that_a_cancelled_move_has_left_keeps_no_node_unready() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 1).await;
    cluster
        .anchors(0, &key)
        .create_anchor(v1::CreateAnchorRequest::from(geo(1.0, 2.0, 0.0)))
        .await
        .unwrap();
    cluster.add(0).await;
    eventually("it is ready", || async { core(&cluster, 3).unready().is_none().then_some(()) })
        .await;
    let (from, to) = (core(&cluster, 0), core(&cluster, 3));
    let shard = from.catalog().shards.values().next().unwrap().clone();
    let (shard_id, identity) = (shard.shard_id, from.host.identity());
    let hello = PeerHello {
        cluster_id: identity.cluster_id.to_be_bytes().to_vec().into(),
        cluster_epoch: u32::from(identity.cluster_epoch),
        node_id: identity.node_id.0,
        target_node_id: to.place.node.0,
        protocol: Some(ProtocolRange { min: FORMAT_10, max: FORMAT_10 }),
        ..PeerHello::default()
    };
    // `MemberCall::Create`, which a leader sends before it adds a learner.
    let content = postcard::to_stdvec(&(0_u32, shard, ReplicaId(1 << 48 | 16))).unwrap().into();
    let call = CallRequest { hello: hello.encode_to_vec().into(), kind: 5, content };
    let address = cluster.nodes[3].as_ref().unwrap().addresses().peer;
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await;
    PeerClient::new(channel.unwrap()).call(call).await.unwrap();
    drop((from, to));

    cluster.stop(3).await;
    cluster.restart(3).await;
    let core = core(&cluster, 3);
    eventually("it is ready again", || async { core.unready().is_none().then_some(()) }).await;
    let stray = core.host.replica(shard_id).unwrap();
    assert!(stray.leader().is_none() && !stray.has_begun());
}
