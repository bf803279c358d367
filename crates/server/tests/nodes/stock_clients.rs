//! What a generated client with default options meets.

use std::io::{Read as _, Write as _};

use anchorhold_proto::limits::RESPONSE_BYTES_METADATA;
use anchorhold_proto::v1::batch_create_anchors_result::Result as Created;
use anchorhold_proto::v1::batch_get_anchors_result::Result as Got;
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_server::NodeConfig;
use futures::StreamExt as _;
use prost::Message as _;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::cluster::{Cluster, geo};

fn bounded<T>(message: T, bytes: usize) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(RESPONSE_BYTES_METADATA, bytes.into());
    request
}

/// Creates 1,000 anchors of the largest size in one call. Returns their ids.
async fn create_large(cluster: &Cluster, key: &str) -> Vec<String> {
    let large = |number: i32| v1::Anchor {
        properties: [("p".to_owned(), "x".repeat(4_095))].into(),
        tags: (0..32).map(|tag| format!("{tag:064}")).collect(),
        ..geo(f64::from(number % 160 - 80), f64::from(number % 359 - 179), 0.0)
    };
    let batch = v1::BatchCreateAnchorsRequest::from(Vec::from_iter((0..1_000).map(large)));
    let mut anchors = cluster.anchors(0, key).send_compressed(Gzip);
    let reply = anchors.batch_create_anchors(bounded(batch, 4 << 20)).await.unwrap().into_inner();
    let whole = reply.ids_only_from.unwrap() as usize;
    assert!(600 < whole, "{whole}");
    let id = |(item, result): (usize, v1::BatchCreateAnchorsResult)| {
        let Some(Created::Anchor(anchor)) = result.result else { panic!("{result:?}") };
        assert_eq!(anchor.pose.is_some(), item < whole);
        anchor.id
    };
    reply.results.into_iter().enumerate().map(id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_fit_a_stock_client_and_say_how_to_get_the_rest() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 3).await;
    let mut ids = create_large(&cluster, &key).await;
    ids.sort();
    // These clients accept 4 MiB.
    let (mut anchors, mut locates) = (cluster.anchors(0, &key), cluster.locates(0, &key));

    let mut list = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    let mut listed = Vec::new();
    while listed.is_empty() || !list.page_token.is_empty() {
        let page = anchors.list_anchors(list.clone()).await.unwrap().into_inner();
        listed.extend(page.anchors.into_iter().map(|anchor| anchor.id));
        list.page_token = page.next_page_token;
    }
    assert_eq!(listed, ids);

    let (mut left, mut got) = (ids.clone(), Vec::new());
    while !left.is_empty() {
        let request = bounded(v1::BatchGetAnchorsRequest::from(std::mem::take(&mut left)), 1 << 20);
        let reply = anchors.batch_get_anchors(request).await.unwrap().into_inner();
        assert!(reply.encoded_len() <= 1 << 20);
        for item in reply.results {
            match item.result.unwrap() {
                Got::Anchor(anchor) => got.push(anchor.id),
                Got::Error(error) if error.reason == "RESPONSE_TOO_LARGE" => left.push(item.id),
                Got::Error(error) => panic!("{error:?}"),
            }
        }
    }
    assert_eq!(got, ids);

    let earth = v1::GeoRectangle {
        south_deg: -90.0,
        west_deg: -180.0,
        north_deg: 90.0,
        east_deg: 180.0,
        ..Default::default()
    };
    let earth = v1::Region { shape: Some(v1::region::Shape::GeoRectangle(earth)) };
    for limit in [1_000, 999] {
        let request = bounded(v1::LocateRequest { limit, ..earth.clone().into() }, 256 << 10);
        let reply = locates.locate(request).await.unwrap().into_inner();
        assert!(reply.encoded_len() <= 256 << 10 && !reply.anchors.is_empty());
        let found = reply.anchors.into_iter().map(|located| located.anchor.unwrap().id);
        assert_eq!(Vec::from_iter(found.chain(reply.ids_omitted)), ids[..limit as usize]);
        assert_eq!(reply.truncated, limit < 1_000);
    }
    let tiny = locates.locate(bounded(v1::LocateRequest::from(earth), 10)).await.unwrap_err();
    assert_eq!(reason_of(&tiny), Some(Reason::FieldInvalid));
    cluster.stop_all().await;
}

/// Sends the headers of a gRPC-web call and never its whole message. Returns the response's headers.
fn stalled_upload(address: std::net::SocketAddr, key: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    let head = format!(
        "POST /anchorhold.v1.AnchorService/CreateAnchor HTTP/1.1\r\nhost: node\r\n\
         content-type: application/grpc-web+proto\r\norigin: https://maps.example\r\n\
         authorization: Bearer {key}\r\ngrpc-timeout: 200m\r\ncontent-length: 100\r\n\r\n\0\0\0\0\x5f"
    );
    stream.write_all(head.as_bytes()).unwrap();
    let (mut response, mut byte) = (Vec::new(), [0]);
    while !response.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        response.push(byte[0]);
    }
    String::from_utf8(response).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_answers_as_the_grpc_documents_say() {
    let mut cluster = Cluster::start_with(1, |config: &mut NodeConfig| {
        config.limits.message_bytes_max = 2 << 20;
        config.cors_origins = vec!["https://maps.example".to_owned()];
    })
    .await;
    let key = cluster.account("one", 1).await;
    let oversized = v1::GetAnchorRequest::from(&*"x".repeat(3 << 20));
    for mut anchors in [cluster.anchors(0, &key), cluster.anchors(0, &key).send_compressed(Gzip)] {
        let status = anchors.get_anchor(oversized.clone()).await.unwrap_err();
        assert_eq!(
            (status.code(), reason_of(&status)),
            (Code::ResourceExhausted, Some(Reason::MessageTooLarge))
        );
    }

    let address = cluster.nodes[0].as_ref().unwrap().addresses().client;
    let response = tokio::task::block_in_place(|| stalled_upload(address, &key));
    assert!(response.contains("grpc-status: 4\r\n"), "{response}");
    assert!(response.contains("access-control-allow-origin: https://maps.example"), "{response}");

    let symbol = MessageRequest::FileContainingSymbol("google.rpc.ErrorInfo".to_owned());
    let ask = ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let asks = futures::stream::iter([ask]).chain(futures::stream::pending());
    let mut reflection = ServerReflectionClient::new(cluster.channel(0));
    let mut described = reflection.server_reflection_info(asks).await.unwrap().into_inner();
    let answer = described.message().await.unwrap().unwrap().message_response;
    assert!(matches!(answer, Some(MessageResponse::FileDescriptorResponse(_))), "{answer:?}");

    let mut health = HealthClient::new(cluster.channel(0));
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
    assert_eq!(health.check(of("nothing")).await.unwrap_err().code(), Code::NotFound);
    let mut unknown = health.watch(of("nothing")).await.unwrap().into_inner();
    assert_eq!(unknown.message().await.unwrap().unwrap().status(), ServingStatus::ServiceUnknown);
    let mut whole = health.watch(of("")).await.unwrap().into_inner();
    while whole.message().await.unwrap().unwrap().status() != ServingStatus::Serving {}

    // The node ends its streams itself; it does not wait for them and then drop the connection.
    cluster.stop_all().await;
    assert_eq!(whole.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    for mut watch in [whole, unknown] {
        assert_eq!(watch.message().await.unwrap_err().message(), "the node is stopping");
    }
    assert!(described.message().await.unwrap().is_none());
}
