//! A node's spans, as a collector on loopback receives them.

use std::fs::File;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};

use anchorhold_proto::admin_v1::{CreateAccountRequest, ListNodesRequest};
use anchorhold_proto::v1::multiplex_service_client::MultiplexServiceClient;
use anchorhold_proto::v1::{CreateAnchorRequest, MultiplexRequest, MultiplexedMethod};
use anchorhold_tests::cluster::{channel, reserve_nodes};
use anchorhold_tests::rpc::{Rpc, geo_anchor, request_id};
use anchorhold_tests::wait::until;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value as Any;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span};
use prost::Message as _;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::User;

const ADMIN_KEY: &str = "aha_0123456789abcdef0123456789abcdef";
const TRACEPARENT: &str = "00-11111111111111111111111111111111-2222222222222222-01";

#[derive(Clone, Copy, Default)]
enum Behaviour {
    #[default]
    Accepts,
    Refuses,
    Hangs,
}

#[derive(Default)]
struct Collector {
    behaviour: Mutex<Behaviour>,
    exports: Mutex<usize>,
    accepted: Mutex<Vec<ResourceSpans>>,
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let behaviour = *self.behaviour.lock().unwrap();
        *self.exports.lock().unwrap() += 1;
        match behaviour {
            Behaviour::Accepts => {
                self.accepted.lock().unwrap().extend(request.into_inner().resource_spans);
                Ok(Response::new(ExportTraceServiceResponse::default()))
            }
            Behaviour::Refuses => Err(Status::internal("out of order")),
            Behaviour::Hangs => std::future::pending().await,
        }
    }
}

impl Collector {
    fn spans(&self) -> Vec<Span> {
        let accepted = self.accepted.lock().unwrap();
        accepted.iter().flat_map(|it| &it.scope_spans).flat_map(|it| it.spans.clone()).collect()
    }

    /// Calls the node until the collector, behaving so, has been sent this many more batches.
    async fn behave(&self, behaviour: Behaviour, exports: usize, admin: &Rpc) {
        *self.behaviour.lock().unwrap() = behaviour;
        let enough = *self.exports.lock().unwrap() + exports;
        until("exports", || async {
            admin.clusters().list_nodes(traced(admin, ListNodesRequest {})).await.unwrap();
            let exports = *self.exports.lock().unwrap();
            if enough <= exports { Ok(()) } else { Err(exports) }
        })
        .await;
    }
}

/// A node by itself, which samples only what callers have sampled, and ends with its standard input.
async fn start_node(user: &User, collector: &Arc<Collector>) -> (Child, Rpc) {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap();
    let service = TraceServiceServer::from_arc(Arc::clone(collector));
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
    user.write("admin.key", ADMIN_KEY);
    let mut command = user.command(&format!(
        "OTEL_EXPORTER_OTLP_ENDPOINT=http://{address} OTEL_TRACES_SAMPLER=PARENTBASED_always_off \
         OTEL_EXPORTER_OTLP_TIMEOUT=0 OTEL_RESOURCE_ATTRIBUTES=team=AR%20maps OTEL_PROPAGATORS=b3 \
         OTEL_BSP_SCHEDULE_DELAY=20 start --exit-with-stdin --bootstrap=one --zone=z7 \
         --client-address=127.0.0.1:0 --peer-address=127.0.0.1:0 --http-address=127.0.0.1:0 \
         --admin-key-file=admin.key --log-format=json"
    ));
    let log = File::create(user.path("log")).unwrap();
    let node = command.stdin(Stdio::piped()).stderr(log).spawn().unwrap();
    let client = until("the node serves", || async {
        let log = user.read("log");
        let mut lines = log.lines().flat_map(serde_json::from_str::<serde_json::Value>);
        lines.find_map(|line| line["client"].as_str()?.parse().ok()).ok_or_else(|| log.clone())
    });
    (node, Rpc::new(channel(client.await)))
}

fn traced<T>(rpc: &Rpc, message: T) -> Request<T> {
    let mut request = rpc.request(message);
    request.metadata_mut().insert("traceparent", TRACEPARENT.parse().unwrap());
    request.metadata_mut().insert("tracestate", "vendor=private".parse().unwrap());
    request
}

/// Creates an anchor on a multiplexed stream, then sends a request without an anchor.
async fn multiplex(rpc: &Rpc) {
    let calls = [Some(geo_anchor(48.125, 11.5, 0.0)), None].map(|anchor| MultiplexRequest {
        method: MultiplexedMethod::CreateAnchor.into(),
        request: CreateAnchorRequest { anchor, request_id: request_id() }.encode_to_vec().into(),
        ..MultiplexRequest::default()
    });
    let request = traced(rpc, futures::stream::iter(calls));
    let answers = MultiplexServiceClient::new(rpc.channel()).multiplex(request).await;
    let mut answers = answers.unwrap().into_inner();
    while answers.message().await.unwrap().is_some() {}
}

/// A span as `NAME CODE`, after checking that it holds nothing else.
fn summary(span: &Span) -> String {
    assert_eq!((&span.trace_id, &span.parent_span_id), (&vec![0x11; 16], &vec![0x22; 8]));
    assert!(span.events.is_empty() && span.trace_state.is_empty(), "{span:?}");
    let keys: Vec<_> = span.attributes.iter().map(|it| it.key.as_str()).collect();
    assert_eq!(keys, ["rpc.system", "rpc.service", "rpc.method", "rpc.grpc.status_code"]);
    let code = span.attributes[3].value.clone().unwrap().value;
    let Some(Any::IntValue(code)) = code else { panic!("{span:?}") };
    format!("{} {code}", span.name)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for exports of traces"]
async fn sampled_calls_are_traced_and_a_broken_collector_holds_nothing_up() {
    let _permit = reserve_nodes(1).await;
    let (user, collector) = (User::new(), Arc::<Collector>::default());
    let (mut node, stranger) = start_node(&user, &collector).await;
    let admin = stranger.with_key(ADMIN_KEY);
    // Without a traceparent these are not sampled.
    let name = "maps".to_owned();
    let message = CreateAccountRequest { name, request_id: request_id(), ..Default::default() };
    let created = until("an account", || async {
        admin.accounts().create_account(admin.request(message.clone())).await
    });
    let account = stranger.with_key(&created.await.into_inner().api_key);
    let first = || async { account.create(geo_anchor(1.0, 2.0, 0.0), &request_id()).await };
    until("a write", first).await;

    admin.clusters().list_nodes(traced(&admin, ListNodesRequest {})).await.unwrap();
    stranger.clusters().list_nodes(traced(&stranger, ListNodesRequest {})).await.unwrap_err();
    multiplex(&account).await;
    let spans = until("five spans", || async {
        let spans = collector.spans();
        if spans.len() < 5 { Err(spans) } else { Ok(spans) }
    });
    let mut spans: Vec<_> = spans.await.iter().map(summary).collect();
    spans.sort();
    let expected = [
        "anchorhold.admin.v1.ClusterService/ListNodes 0",
        "anchorhold.admin.v1.ClusterService/ListNodes 16",
        "anchorhold.v1.AnchorService/CreateAnchor 0",
        "anchorhold.v1.AnchorService/CreateAnchor 3",
        "anchorhold.v1.MultiplexService/Multiplex 0",
    ];
    assert_eq!(spans, expected);
    let resource = format!("{:?}", collector.accepted.lock().unwrap()[0].resource);
    assert!(resource.contains("\"anchorhold\"") && resource.contains("\"z7\""), "{resource}");
    assert!(resource.contains("\"AR maps\""), "{resource}");

    collector.behave(Behaviour::Refuses, 5, &admin).await;
    collector.behave(Behaviour::Hangs, 1, &admin).await;
    multiplex(&account).await;
    drop(node.stdin.take());
    let ended = tokio::task::spawn_blocking(move || node.wait()).await.unwrap().unwrap();
    let log = user.read("log");
    assert!(ended.success(), "{log}");
    assert_eq!(log.matches("cannot export traces").count(), 1, "{log}");
    assert!(log.contains("OTEL_PROPAGATORS or its value is not supported"), "{log}");
}
