//! Nodes of other releases: which are let in, and at which protocol version.

use std::sync::atomic::Ordering;

use anchorhold_consensus::FinalizeError;
use anchorhold_model::NodeId;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallReply, CallRequest, JoinRequest, PeerHello, ProtocolRange};
use prost::Message as _;
use tonic::Status;
use tonic::transport::Channel;

use crate::support::{TestCluster, eventually, test_config};

/// The call that asks for a node's health.
const HEALTH_CALL: u32 = 3;
const TOO_OLD: Option<ProtocolRange> = Some(ProtocolRange { min: 2, max: 8 });
const PREVIOUS_RELEASE: Option<ProtocolRange> = Some(ProtocolRange { min: 9, max: 9 });
const NOT_FINALIZED: Option<ProtocolRange> = Some(ProtocolRange { min: 9, max: 10 });
const NEXT_RELEASE: Option<ProtocolRange> = Some(ProtocolRange { min: 9, max: 11 });
const FAR_AHEAD: Option<ProtocolRange> = Some(ProtocolRange { min: 90, max: 99 });

async fn connect(cluster: &TestCluster) -> PeerClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.addresses()[0].1)).unwrap();
    PeerClient::new(endpoint.connect().await.unwrap())
}

/// Calls the first node in the name of the second.
async fn call(cluster: &TestCluster, protocol: Option<ProtocolRange>) -> Result<CallReply, Status> {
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
    connect(cluster).await.call(request).await.map(tonic::Response::into_inner)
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
    let cluster = TestCluster::start_unfinalized(2, test_config()).await;
    let host = cluster.nodes[0].host();
    assert_eq!(eventually("both are heard", || host.cluster_protocol()).await, 10);
    call(&cluster, NEXT_RELEASE).await.unwrap();
    assert_eq!(host.cluster_protocol(), Some(10));
    call(&cluster, PREVIOUS_RELEASE).await.unwrap();
    assert!(!host.protocol().is_finalized());
    let refused = call(&cluster, FAR_AHEAD).await.unwrap_err();
    assert!(refused.message().contains("one speaks 9-10, the other 90-99"), "{refused}");
    let refused = call(&cluster, TOO_OLD).await.unwrap_err();
    assert!(refused.message().contains("a release older than 0.8.0"), "{refused}");
    let refused = call(&cluster, None).await.unwrap_err();
    assert!(refused.message().contains("stop all nodes, replace the binary"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_node_with_a_protocol_version_in_common_is_registered() {
    let cluster = TestCluster::start_unfinalized(1, test_config()).await;
    let host = cluster.nodes[0].host();
    let refused = join(&cluster, TOO_OLD).await.unwrap_err();
    assert!(refused.message().contains("a release older than 0.8.0"), "{refused}");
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

fn stamps(cluster: &TestCluster) -> Vec<u32> {
    cluster.nodes.iter().map(|node| node.disk.format.load().version).collect()
}

fn ids(cluster: &TestCluster, numbers: &[usize]) -> Vec<NodeId> {
    numbers.iter().map(|number| cluster.nodes[*number].identity.node_id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizing_waits_for_every_node_and_then_shuts_the_previous_release_out() {
    let mut cluster = TestCluster::start_unfinalized(3, test_config()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.nodes[2].crash(false).await;
    let refused = cluster.nodes[0].host().protocol().finalize().await.unwrap_err();
    assert_eq!(refused, FinalizeError::Blocked { old: Vec::new(), silent: ids(&cluster, &[2]) });
    assert_eq!(stamps(&cluster), [9, 9, 9]);

    cluster.restart(2).await;
    cluster.write(shard, 0).await;
    let finalized = cluster.nodes[0].host().protocol().finalize().await.unwrap();
    assert_eq!((finalized.nodes, finalized.pending), (ids(&cluster, &[0, 1, 2]), Vec::new()));
    assert_eq!(stamps(&cluster), [10, 10, 10]);
    assert!(cluster.nodes.iter().all(|node| node.host().protocol().is_finalized()));
    cluster.write(shard, 1).await;

    let refused = call(&cluster, PREVIOUS_RELEASE).await.unwrap_err();
    assert!(refused.message().contains("one speaks 10-10, the other 9-9"), "{refused}");
    join(&cluster, PREVIOUS_RELEASE).await.unwrap_err();
    // The response may be in the new format, so it tells a caller that is not finalized yet.
    let hello = PeerHello::decode(call(&cluster, NOT_FINALIZED).await.unwrap().hello).unwrap();
    assert_eq!(hello.protocol, Some(ProtocolRange { min: 10, max: 10 }));
    let new = cluster.add_node("local", 1).await;
    assert!(cluster.nodes[new].host().protocol().is_finalized());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_receives_no_entry_of_a_finalized_cluster_before_its_stamp_is_durable() {
    let cluster = TestCluster::start_unfinalized(3, test_config()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    cluster.write(shard, 0).await;
    let leader = cluster.leader_of(shard).await;
    let (other, full) = ((leader + 1) % 3, (leader + 2) % 3);
    let replica = cluster.nodes[full].host().replica(shard).unwrap();
    eventually("it has the first write", || (replica.state().anchors == 1).then_some(())).await;

    cluster.nodes[full].disk.format.is_full.store(true, Ordering::SeqCst);
    let finalized = cluster.nodes[other].host().protocol().finalize().await.unwrap();
    assert_eq!(finalized.pending, ids(&cluster, &[full]));
    for item in 1..20 {
        cluster.write(shard, item).await;
    }
    assert!(!cluster.nodes[full].host().protocol().is_finalized());
    assert_eq!(replica.state().anchors, 1);

    cluster.nodes[full].disk.format.is_full.store(false, Ordering::SeqCst);
    eventually("it catches up", || (replica.state().anchors == 20).then_some(())).await;
    assert_eq!(stamps(&cluster), [10, 10, 10]);
}
