//! Nodes of other releases: which are let in, and at which protocol version.

use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, JoinRequest, PeerHello, ProtocolRange};
use prost::Message as _;
use tonic::Status;
use tonic::transport::Channel;

use crate::support::{TestCluster, eventually};

/// The call that asks for a node's health.
const HEALTH_CALL: u32 = 3;
const NEXT_RELEASE: Option<ProtocolRange> = Some(ProtocolRange { min: 2, max: 3 });
const FAR_AHEAD: Option<ProtocolRange> = Some(ProtocolRange { min: 90, max: 99 });

async fn connect(cluster: &TestCluster) -> PeerClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.addresses()[0].1)).unwrap();
    PeerClient::new(endpoint.connect().await.unwrap())
}

/// Calls the first node in the name of the second.
async fn call(cluster: &TestCluster, protocol: Option<ProtocolRange>) -> Result<(), Status> {
    let (to, from) = (&cluster.nodes[0].identity, &cluster.nodes[1].identity);
    let hello = PeerHello {
        cluster_id: from.cluster_id.to_be_bytes().to_vec().into(),
        cluster_epoch: u32::from(from.cluster_epoch),
        node_id: from.node_id.0,
        target_node_id: to.node_id.0,
        format_version: if protocol.is_some() { 0 } else { 2_006 },
        address: String::new(),
        protocol,
        ..PeerHello::default()
    };
    let hello = hello.encode_to_vec().into();
    let request = CallRequest { hello, kind: HEALTH_CALL, ..CallRequest::default() };
    connect(cluster).await.call(request).await.map(drop)
}

async fn join(cluster: &TestCluster, protocol: Option<ProtocolRange>) -> Result<(), Status> {
    let request = JoinRequest {
        cluster_id: None,
        instance: vec![7; 16].into(),
        region: "local".to_owned(),
        zone: "new".to_owned(),
        peer_address: String::new(),
        client_address: String::new(),
        version: "99.0.0".to_owned(),
        protocol,
    };
    connect(cluster).await.join(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_needs_a_protocol_version_in_common() {
    let cluster = TestCluster::start(2).await;
    let host = cluster.nodes[0].host();
    assert_eq!(eventually("both are heard", || host.cluster_protocol()).await, 2);
    call(&cluster, NEXT_RELEASE).await.unwrap();
    assert_eq!(host.cluster_protocol(), Some(2));
    let refused = call(&cluster, FAR_AHEAD).await.unwrap_err();
    assert!(refused.message().contains("one speaks 2-2, the other 90-99"), "{refused}");
    let refused = call(&cluster, None).await.unwrap_err();
    assert!(refused.message().contains("stop all nodes, replace the binary"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_node_with_a_protocol_version_in_common_is_registered() {
    let cluster = TestCluster::start(1).await;
    let host = cluster.nodes[0].host();
    let refused = join(&cluster, None).await.unwrap_err();
    assert!(refused.message().contains("stop all nodes, replace the binary"), "{refused}");
    let refused = join(&cluster, FAR_AHEAD).await.unwrap_err();
    assert!(refused.message().contains("no protocol version in common"), "{refused}");
    assert_eq!(host.catalog().borrow().nodes.len(), 1);
    join(&cluster, NEXT_RELEASE).await.unwrap();
    eventually("it is registered", || (host.catalog().borrow().nodes.len() == 2).then_some(()))
        .await;
    assert_eq!(host.cluster_protocol(), None, "the new node has not been heard");
}
