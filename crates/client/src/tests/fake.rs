//! A cluster of scripted nodes in this process, each on its own loopback port.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_model::{AccountNumber, KeyRange, Version};
use anchorhold_proto::v1::anchor_service_server::{AnchorService, AnchorServiceServer};
use anchorhold_proto::v1::locate_service_server::{LocateService, LocateServiceServer};
use anchorhold_proto::v1::multiplex_response::Result as CallResult;
use anchorhold_proto::v1::multiplex_service_server::{MultiplexService, MultiplexServiceServer};
use anchorhold_proto::v1::routing_service_server::{RoutingService, RoutingServiceServer};
use anchorhold_proto::{Failure, ReceivedFailure, SessionToken, convert, v1};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Server;
use tonic::{Extensions, Request, Response, Status, Streaming};

/// The account of every fake cluster.
pub(super) const ACCOUNT: u32 = 7;
/// The one shard of every fake cluster.
pub(super) const SHARD: u64 = 3;
/// The size of every feature map.
pub(super) const MAP_BYTES: usize = 1 << 20;

/// How a node answers one request; without a script it succeeds.
#[derive(Clone)]
pub(super) enum Answer {
    Fail(Failure),
    /// Never.
    Hang,
    /// By ending the stream that the request came over.
    Break(Failure),
}

/// A scripted node.
#[derive(Clone)]
pub(super) struct Node(Arc<State>);

pub(super) struct State {
    pub(super) node_id: u64,
    pub(super) address: SocketAddr,
    pub(super) connections: AtomicUsize,
    /// Multiplexed streams that were opened.
    pub(super) streams: AtomicUsize,
    /// Answers to come.
    pub(super) script: Mutex<VecDeque<Answer>>,
    /// Request ids, or the ids that were read, in the order of arrival.
    pub(super) received: Mutex<Vec<String>>,
    pub(super) metadata: Mutex<Option<MetadataMap>>,
    pub(super) tokens: Mutex<Vec<SessionToken>>,
    pub(super) routes: Mutex<v1::GetRoutesResponse>,
    pub(super) routes_asked: AtomicUsize,
    revision: AtomicUsize,
    /// Of the shard, as replies report it.
    pub(super) incarnation: AtomicU32,
    /// How every request is answered that the script does not cover, GetRoutes included.
    pub(super) always: Mutex<Option<Answer>>,
    /// Who is said to have led when a write was served.
    pub(super) serving_leader: Mutex<u64>,
}

impl std::ops::Deref for Node {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

/// Starts `count` nodes with ids from 1, in zones `z1`, `z2`, ..., that name node 1 as the leader.
pub(super) async fn start(count: u64) -> Vec<Node> {
    let mut nodes = Vec::new();
    let mut listeners = Vec::new();
    for node_id in 1..=count {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        nodes.push(Node(Arc::new(State {
            node_id,
            address: listener.local_addr().unwrap(),
            connections: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            script: Mutex::default(),
            received: Mutex::default(),
            metadata: Mutex::default(),
            tokens: Mutex::default(),
            routes: Mutex::default(),
            routes_asked: AtomicUsize::new(0),
            revision: AtomicUsize::new(0),
            incarnation: AtomicU32::new(0),
            always: Mutex::default(),
            serving_leader: Mutex::new(1),
        })));
        listeners.push(listener);
    }
    let routes = routes(&nodes, 1);
    for (node, listener) in nodes.iter().zip(listeners) {
        *node.routes.lock() = routes.clone();
        serve(node.clone(), listener);
    }
    nodes
}

fn serve(node: Node, listener: TcpListener) {
    let counting = node.clone();
    let incoming = TcpListenerStream::new(listener).map(move |connection| {
        counting.connections.fetch_add(1, Ordering::Relaxed);
        connection
    });
    let server = Server::builder()
        .add_service(AnchorServiceServer::new(node.clone()))
        .add_service(LocateServiceServer::new(node.clone()))
        .add_service(MultiplexServiceServer::new(node.clone()))
        .add_service(v1::watch_service_server::WatchServiceServer::new(node.clone()))
        .add_service(v1::localization_service_server::LocalizationServiceServer::new(node.clone()))
        .add_service(RoutingServiceServer::new(node))
        .serve_with_incoming(incoming);
    tokio::spawn(server);
}

/// What GetRoutes says of these nodes.
pub(super) fn routes(nodes: &[Node], leader_node_id: u64) -> v1::GetRoutesResponse {
    let range = convert::range_to_wire(&KeyRange::of_account(AccountNumber(ACCOUNT)));
    let replica = |node: &Node| v1::RouteReplica {
        node_id: node.node_id,
        role: v1::ReplicaRole::Voter.into(),
    };
    v1::GetRoutesResponse {
        account: ACCOUNT,
        routes: vec![v1::Route {
            range: Some(range),
            shard_id: SHARD,
            epoch: Some(v1::Epoch::default()),
            leader_node_id,
            replicas: nodes.iter().map(replica).collect(),
        }],
        nodes: nodes
            .iter()
            .map(|node| v1::NodeEndpoint {
                node_id: node.node_id,
                address: node.address.to_string(),
                region: "here".into(),
                zone: format!("z{}", node.node_id),
            })
            .collect(),
        node_id: 1,
    }
}

impl Node {
    /// Sets the answers to the next requests.
    pub(super) fn script(&self, answers: impl IntoIterator<Item = Answer>) {
        self.0.script.lock().extend(answers);
    }

    /// How many requests have arrived.
    pub(super) fn received_count(&self) -> usize {
        self.received.lock().len()
    }

    pub(super) async fn take<T>(&self, request: &Request<T>, name: &str) -> Result<(), Status> {
        self.received.lock().push(name.to_owned());
        *self.metadata.lock() = Some(request.metadata().clone());
        let answer = self.0.script.lock().pop_front();
        self.give(answer).await
    }

    async fn give(&self, scripted: Option<Answer>) -> Result<(), Status> {
        let answer = scripted.or_else(|| self.always.lock().clone());
        match answer {
            None => Ok(()),
            Some(Answer::Fail(failure) | Answer::Break(failure)) => Err(failure.into()),
            Some(Answer::Hang) => std::future::pending().await,
        }
    }

    fn serving(&self) -> Option<v1::ServingInfo> {
        let shard = v1::ShardServing {
            shard_id: SHARD,
            node_id: *self.serving_leader.lock(),
            leader: true,
            incarnation: self.incarnation.load(Ordering::Relaxed),
            ..v1::ShardServing::default()
        };
        Some(v1::ServingInfo { shards: vec![shard], ..v1::ServingInfo::default() })
    }

    fn session_token(&self) -> bytes::Bytes {
        let revision = self.revision.fetch_add(1, Ordering::Relaxed) as u64 + 1;
        let mut token = SessionToken::default();
        let range = KeyRange::of_account(AccountNumber(ACCOUNT));
        let incarnation = self.incarnation.load(Ordering::Relaxed);
        token.note(&range, Version { incarnation, revision });
        token.encode().unwrap()
    }

    fn note_token(&self, read: Option<v1::ReadOptions>) {
        let token = SessionToken::decode(&read.unwrap_or_default().session_token).unwrap();
        self.tokens.lock().push(token);
    }
}

impl Node {
    /// Answers a call of a stream as its unary method does.
    async fn answer(
        self,
        metadata: MetadataMap,
        call: v1::MultiplexRequest,
    ) -> Result<v1::MultiplexResponse, Status> {
        fn unary<T: Message + Default>(
            metadata: MetadataMap,
            call: &v1::MultiplexRequest,
        ) -> Request<T> {
            let message = T::decode(call.request.clone()).unwrap();
            let mut request = Request::from_parts(metadata, Extensions::new(), message);
            request.set_timeout(Duration::from_millis(call.timeout_ms.into()));
            request
        }
        fn encoded(response: Response<impl Message>) -> CallResult {
            CallResult::Response(response.get_ref().encode_to_vec().into())
        }
        let breaks = matches!(self.0.script.lock().front(), Some(Answer::Break(_)));
        let result = match call.method() {
            v1::MultiplexedMethod::CreateAnchor => {
                self.create_anchor(unary(metadata, &call)).await.map(encoded)
            }
            v1::MultiplexedMethod::GetAnchor => {
                self.get_anchor(unary(metadata, &call)).await.map(encoded)
            }
            v1::MultiplexedMethod::Locate => self.locate(unary(metadata, &call)).await.map(encoded),
            v1::MultiplexedMethod::DeleteAnchor => {
                self.delete_anchor(unary(metadata, &call)).await.map(encoded)
            }
            v1::MultiplexedMethod::Unspecified | v1::MultiplexedMethod::UpdateAnchor => {
                Err(Status::unimplemented("no test needs it"))
            }
        };
        let result = match result {
            Ok(response) => response,
            Err(status) if breaks => return Err(status),
            Err(status) => CallResult::Status(status.into()),
        };
        Ok(v1::MultiplexResponse { call_id: call.call_id, result: Some(result) })
    }
}

#[tonic::async_trait]
impl MultiplexService for Node {
    type MultiplexStream = BoxStream<'static, Result<v1::MultiplexResponse, Status>>;

    async fn multiplex(
        &self,
        request: Request<Streaming<v1::MultiplexRequest>>,
    ) -> Result<Response<Self::MultiplexStream>, Status> {
        self.streams.fetch_add(1, Ordering::Relaxed);
        let (node, (metadata, _, calls)) = (self.clone(), request.into_parts());
        let answers = calls.map_ok(move |call| node.clone().answer(metadata.clone(), call));
        Ok(Response::new(answers.try_buffer_unordered(usize::MAX).boxed()))
    }
}

#[tonic::async_trait]
impl RoutingService for Node {
    async fn get_routes(
        &self,
        _: Request<v1::GetRoutesRequest>,
    ) -> Result<Response<v1::GetRoutesResponse>, Status> {
        self.routes_asked.fetch_add(1, Ordering::Relaxed);
        self.give(None).await?;
        Ok(Response::new(self.routes.lock().clone()))
    }
}

#[tonic::async_trait]
impl LocateService for Node {
    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateResponse>, Status> {
        self.take(&request, "").await?;
        Ok(Response::new(v1::LocateResponse::default()))
    }
}

#[tonic::async_trait]
impl AnchorService for Node {
    async fn create_anchor(
        &self,
        request: Request<v1::CreateAnchorRequest>,
    ) -> Result<Response<v1::CreateAnchorResponse>, Status> {
        self.take(&request, &request.get_ref().request_id).await?;
        Ok(Response::new(v1::CreateAnchorResponse {
            anchor: request.into_inner().anchor,
            serving: self.serving(),
            session_token: self.session_token(),
        }))
    }

    async fn get_anchor(
        &self,
        request: Request<v1::GetAnchorRequest>,
    ) -> Result<Response<v1::GetAnchorResponse>, Status> {
        self.take(&request, &request.get_ref().id).await?;
        self.note_token(request.into_inner().read);
        Ok(Response::new(v1::GetAnchorResponse {
            session_token: self.session_token(),
            ..v1::GetAnchorResponse::default()
        }))
    }

    /// Three pages: one anchor, none, one anchor.
    async fn list_anchors(
        &self,
        request: Request<v1::ListAnchorsRequest>,
    ) -> Result<Response<v1::ListAnchorsResponse>, Status> {
        self.take(&request, &request.get_ref().page_token).await?;
        let anchor = |id: &str| v1::Anchor { id: id.to_owned(), ..v1::Anchor::default() };
        let (anchors, next) = match request.get_ref().page_token.as_str() {
            "" => (vec![anchor("first")], "second"),
            "second" => (vec![], "third"),
            _ => (vec![anchor("last")], ""),
        };
        let next_page_token = next.to_owned();
        let reply = v1::ListAnchorsResponse { anchors, next_page_token, ..Default::default() };
        Ok(Response::new(reply))
    }

    async fn count_anchors(
        &self,
        _: Request<v1::CountAnchorsRequest>,
    ) -> Result<Response<v1::CountAnchorsResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn batch_create_anchors(
        &self,
        _: Request<v1::BatchCreateAnchorsRequest>,
    ) -> Result<Response<v1::BatchCreateAnchorsResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn batch_update_anchors(
        &self,
        _: Request<v1::BatchUpdateAnchorsRequest>,
    ) -> Result<Response<v1::BatchUpdateAnchorsResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn batch_delete_anchors(
        &self,
        _: Request<v1::BatchDeleteAnchorsRequest>,
    ) -> Result<Response<v1::BatchDeleteAnchorsResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn batch_get_anchors(
        &self,
        request: Request<v1::BatchGetAnchorsRequest>,
    ) -> Result<Response<v1::BatchGetAnchorsResponse>, Status> {
        // A scripted failure is that of the one item.
        let failed = self.take(&request, "").await.err().map(|status| {
            let reason = ReceivedFailure::of_status(&status).reason_text;
            let error = v1::ItemError { reason, ..v1::ItemError::default() };
            let result = Some(v1::batch_get_anchors_result::Result::Error(error));
            v1::BatchGetAnchorsResult { result, ..Default::default() }
        });
        Ok(Response::new(v1::BatchGetAnchorsResponse {
            results: failed.into_iter().collect(),
            session_token: self.session_token(),
            ..Default::default()
        }))
    }

    async fn update_anchor(
        &self,
        _: Request<v1::UpdateAnchorRequest>,
    ) -> Result<Response<v1::UpdateAnchorResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn delete_anchor(
        &self,
        request: Request<v1::DeleteAnchorRequest>,
    ) -> Result<Response<v1::DeleteAnchorResponse>, Status> {
        self.take(&request, "delete").await?;
        Ok(Response::new(v1::DeleteAnchorResponse::default()))
    }
    async fn set_feature_map(
        &self,
        request: Request<v1::SetFeatureMapRequest>,
    ) -> Result<Response<v1::SetFeatureMapResponse>, Status> {
        self.take(&request, &request.get_ref().request_id).await?;
        let map = request.into_inner().feature_map.unwrap_or_default();
        assert_eq!(map.content, vec![7; MAP_BYTES], "its pieces arrive whole and in order");
        Ok(Response::new(v1::SetFeatureMapResponse::default()))
    }

    async fn get_feature_map(
        &self,
        request: Request<v1::GetFeatureMapRequest>,
    ) -> Result<Response<v1::GetFeatureMapResponse>, Status> {
        self.take(&request, &request.get_ref().id).await?;
        let map = v1::FeatureMap { format: "orb/1".into(), content: vec![7; MAP_BYTES].into() };
        Ok(Response::new(v1::GetFeatureMapResponse {
            feature_map: Some(map),
            ..Default::default()
        }))
    }

    async fn delete_feature_map(
        &self,
        _: Request<v1::DeleteFeatureMapRequest>,
    ) -> Result<Response<v1::DeleteFeatureMapResponse>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }
}
