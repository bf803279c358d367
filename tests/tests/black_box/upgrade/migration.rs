//! The start of a node whose data has a format in which no node runs any more.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;

use anchorhold_cluster::ProcessCluster;
use anchorhold_proto::peer_v1::ProtocolRange;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::{
    COMMITS, check_running, files, prepare, release, run_with_key, stamp, topology, unpack,
};

/// The peer port of an older node: the versions that it offers, or `None` if it lacks `GetProtocol`.
#[derive(Clone)]
struct OldPeer(Option<ProtocolRange>);

impl Service<http::Request<Body>> for OldPeer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(offered) = self.0.filter(|_| request.uri().path().ends_with("/GetProtocol"))
        else {
            return ready(Ok(Status::unimplemented("").into_http()));
        };
        // gRPC's five bytes before a message end with its length.
        let framed = [vec![0; 4], offered.encode_length_delimited_to_vec()].concat();
        let mut trailers = http::HeaderMap::new();
        Status::ok("").add_header(&mut trailers).unwrap();
        let body = Full::new(Bytes::from(framed)).with_trailers(ready(Some(Ok(trailers))));
        let response = http::Response::builder().header("content-type", "application/grpc");
        ready(Ok(response.body(Body::new(body)).unwrap()))
    }
}

pub(super) async fn stop(cluster: &mut ProcessCluster, name: &str) {
    cluster.ask_to_stop(name).unwrap();
    until("the node has stopped", || ready(cluster.process(name).unwrap().map_or(Ok(()), Err)))
        .await;
}

/// Starts a node, which must say these words, exit with code 2 and leave its directory as it was.
pub(super) async fn assert_refused(cluster: &ProcessCluster, name: &str, words: &str) {
    let node = cluster.state().unwrap().nodes.into_iter().find(|node| node.name == name).unwrap();
    let before = files(&node.data_dir);
    let mut child = cluster.start_beside(&node).unwrap();
    let status =
        until("the node exits", || ready(child.try_wait().unwrap().ok_or("it runs"))).await;
    let log = std::fs::read_to_string(&node.log_file).unwrap();
    assert!(status.code() == Some(2) && log.contains(words), "{status}: {log}");
    assert!(files(&node.data_dir) == before, "the directory has changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_would_finalize_a_running_older_cluster_exits_and_changes_nothing() {
    let _permit = reserve_nodes(1).await;
    let range = |min, max| Some(ProtocolRange { min, max });
    // Release 0.8.0 before it is finalized, release 0.7.0, and the first release.
    for (commit, offered, format) in
        [("c7ae13a", range(8, 9), 8), ("c7ae13a", range(8, 8), 8), ("c85054f", None, 1)]
    {
        let directory = unpack(&release(commit));
        let cluster = prepare(directory.path(), topology(directory.path()), "");
        let port = TcpIncoming::bind(cluster.state().unwrap().nodes[1].peer_address).unwrap();
        let peer = tokio::spawn(Server::builder().serve_with_incoming(OldPeer(offered), port));
        assert_refused(&cluster, "a1", &format!(" runs with data format {format}, ")).await;
        peer.abort();
    }
}

/// Starts a node, and kills it as soon as something holds.
async fn kill_when(
    cluster: &mut ProcessCluster,
    name: &str,
    holds: impl Fn(&ProcessCluster) -> bool,
) {
    cluster.start_node(name).unwrap();
    // Far more often than `until` looks, so that the node gets little further.
    let wait = async {
        while !holds(cluster) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let waited = tokio::time::timeout(LIVENESS_MAX, wait).await;
    assert!(waited.is_ok() && cluster.kill_node(name).unwrap(), "{}", cluster.log(name).unwrap());
}

/// Kills b1 at each step of its migration, and starts c1 only after the others have taken a write.
async fn check_interrupted(directory: &Path) {
    let recorded = stamp(directory, "a1");
    let mut names = Vec::from_iter(topology(directory).nodes().into_iter().map(|node| node.name));
    let _permit = reserve_nodes(names.len()).await;
    let mut cluster = prepare(directory, topology(directory), "");
    kill_when(&mut cluster, "b1", |_| stamp(directory, "b1") == 9).await;
    kill_when(&mut cluster, "b1", |it| it.log("b1").unwrap().contains("opening the state")).await;
    names.retain(|name| name != "c1");
    names.iter().for_each(|name| cluster.start_node(name).unwrap());
    let has_large_maps = files(&directory.join("maps")).values().any(|map| 16_384 < map.len());
    kill_when(&mut cluster, "b1", |_| !has_large_maps || directory.join("b1/maps").exists()).await;
    cluster.start_node("b1").unwrap();
    cluster.wait_ready(&names, &mut |_| {}).await.unwrap();

    let run = |cluster: &ProcessCluster, line: &str| {
        run_with_key(cluster, directory, "api.key", &line.split(' ').collect::<Vec<_>>())
    };
    until("a write", || ready(run(&cluster, "anchor put --lat=47 --lon=8 --alias=late"))).await;
    assert_eq!(stamp(directory, "c1"), recorded);
    cluster.start_all(|_| {}).await.unwrap();
    run(&cluster, "anchor rm alias:late").unwrap();
    check_running(cluster, directory, recorded).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn data_of_release_0_5_opens_whole_with_a_killed_node_and_a_late_one() {
    check_interrupted(unpack(&release("0eb199f")).path()).await;
}

#[tokio::test]
#[ignore = "long: starts a cluster for each release"]
async fn data_of_the_other_releases_opens_whole_with_a_killed_node_and_a_late_one() {
    for commit in COMMITS.into_iter().filter(|commit| *commit != "0eb199f") {
        println!("release {commit}");
        check_interrupted(unpack(&release(commit)).path()).await;
    }
}
