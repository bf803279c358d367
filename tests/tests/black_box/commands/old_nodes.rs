//! The commands that would lose data on a node from before release 0.8.0 refuse it. A proxy plays that node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use anchorhold_client::{Client, ClientConfig, admin_v1, v1};
use anchorhold_tests::cluster::channel;
use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn, ready};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};

use super::*;

/// Forwards calls to a real node, except those that it has an answer for.
#[derive(Clone)]
struct OldNode {
    real: Channel,
    /// The encoded response by the method's name; `None` if the method is unknown.
    answers: Arc<BTreeMap<&'static str, Option<Vec<u8>>>>,
}

impl Service<Request<Body>> for OldNode {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = request.uri().path().rsplit('/').next().unwrap();
        let (answer, mut real) = (self.answers.get(method).cloned(), self.real.clone());
        Box::pin(async move {
            match answer {
                Some(Some(message)) => Ok(success(&message)),
                Some(None) => Ok(Status::unimplemented("").into_http()),
                None => {
                    poll_fn(|context| real.poll_ready(context)).await?;
                    real.call(request).await
                }
            }
        })
    }
}

fn success(message: &[u8]) -> Response<Body> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let frame = Full::new(Bytes::from([&[0][..], &length, message].concat()));
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from(0))]);
    let body = Body::new(frame.with_trailers(ready(Some(Ok(trailers)))));
    Response::builder().header("content-type", "application/grpc").body(body).unwrap()
}

/// A shell whose calls all go through an [`OldNode`] with this answer.
async fn old_shell(
    cluster: &TestCluster,
    account: &TestAccount,
    method: &'static str,
    answer: Option<Vec<u8>>,
) -> Shell {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = incoming.local_addr().unwrap().to_string();
    let real = channel(cluster.nodes()[0].client_address);
    let mut request = tonic::Request::new(v1::GetRoutesRequest::default());
    let key = format!("Bearer {}", account.key).parse().unwrap();
    request.metadata_mut().insert("authorization", key);
    let mut routing = v1::routing_service_client::RoutingServiceClient::new(real.clone());
    let mut routes = routing.get_routes(request).await.unwrap().into_inner();
    routes.nodes.iter_mut().for_each(|node| node.address.clone_from(&address));
    let answers = BTreeMap::from([("GetRoutes", Some(routes.encode_to_vec())), (method, answer)]);
    let node = OldNode { real, answers: Arc::new(answers) };
    tokio::spawn(Server::builder().serve_with_incoming(node, incoming));
    Shell { endpoints: address, ..Shell::new(cluster, account) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_restores_refuse_a_cluster_without_format_9() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let account = cluster.account(1).await.unwrap();
    let (shell, location) = (Shell::new(&cluster, &account), directory.path().to_str().unwrap());
    let anchor = shell.json(&["anchor", "create", "--lat=1", "--lon=2"]);
    let only = format!("--account={}", account.name);
    shell.json(&["backup", "create", location, &only]);
    shell.json(&["anchor", "rm", text(&anchor["id"])]);

    let features = (4..=8).map(|format| format!("format-{format}")).collect();
    let info = admin_v1::GetServerInfoResponse { features, ..Default::default() };
    let old = old_shell(&cluster, &account, "GetServerInfo", Some(info.encode_to_vec())).await;
    let words = "finalized at release 0.8.0";
    old.fails(&["backup", "create", location, &only], CONFLICT, words);
    old.fails(&["backup", "follow", location, &only], CONFLICT, words);
    old.fails(&["backup", "restore", location, &only, "--missing-only"], CONFLICT, words);
    assert_eq!(list(&shell.json(&["backup", "list", location])).len(), 1);
    assert_eq!(shell.json(&["anchor", "count"])["anchors"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_removed_by_a_filter_that_the_node_may_ignore() {
    let cluster = shared().await;
    let account = cluster.account(1).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    for creator in ["ann", "bob"] {
        shell.json(&["anchor", "create", "--lat=1", "--lon=2", "--creator", creator]);
    }

    // Every release that ignores a filter lacks the count that comes before the listing.
    let old = old_shell(&cluster, &account, "CountAnchors", None).await;
    old.fails(&["anchor", "rm", "--creator=ann", "--yes"], 1, "upgrade all nodes");

    // Behind a load balancer, a newer node may count and an older one list.
    let (endpoints, api_key) = (cluster.endpoints(), account.key.clone());
    let config = ClientConfig { endpoints, api_key, ..Default::default() };
    let client = Client::connect(config).await.unwrap();
    let all = client.list_anchors(v1::ListAnchorsRequest::default()).await.unwrap();
    let old = old_shell(&cluster, &account, "ListAnchors", Some(all.encode_to_vec())).await;
    old.fails(&["anchor", "rm", "--where=creator = \"ann\"", "--yes"], 1, "has ignored --where");
    assert_eq!(shell.json(&["anchor", "count"])["anchors"], 2);
}
