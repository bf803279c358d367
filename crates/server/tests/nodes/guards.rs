//! One credential cannot take a node's memory, its watches or its catalog from the others.

use std::convert::Infallible;
use std::time::Duration;

use anchorhold_proto::v1::AccessRole::Reader;
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, v1};
use axum::http::{Request, Response};
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::credentials::{reason, terms};

const LOCATE: &str = "/anchorhold.v1.LocateService/Locate";

fn framed(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    [&[0][..], &length, &message.encode_to_vec()].concat()
}

/// Sends bytes, and leaves the request open unless it `ends`. Returns when the response begins.
async fn send(
    channel: Channel,
    key: &str,
    path: &str,
    bytes: Vec<u8>,
    ends: bool,
) -> Response<Body> {
    let rest = stream::pending().take(usize::from(!ends));
    // HTTP/2 closes a connection that sends many empty frames.
    let first = Some(Bytes::from(bytes)).filter(|bytes| !bytes.is_empty());
    let body = stream::iter(first.map(Ok::<_, Infallible>)).chain(rest);
    let request = Request::post(path)
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {key}"))
        .body(Body::new(axum::body::Body::from_stream(body)));
    channel.oneshot(request.unwrap()).await.unwrap()
}

async fn served(cluster: &Cluster, key: &str) -> Result<(), Reason> {
    cluster.who(0, key).await.map(drop)
}

/// Requests whose responses are far larger than a subject may leave unread: path, body, whether it ends.
async fn large_reads(cluster: &Cluster, key: &str) -> [(&'static str, Vec<u8>, bool); 3] {
    let properties = [("note".to_owned(), "x".repeat(4_000))].into();
    let anchors = vec![v1::Anchor { properties, ..geo(47.0, 8.5, 0.0) }; 150];
    let batch = v1::BatchCreateAnchorsRequest::from(anchors);
    cluster.anchors(0, key).batch_create_anchors(batch).await.unwrap();
    let locate = |k| v1::LocateRequest::from(v1::NearPoint::on_earth(47.0, 8.5, 0.0, k));
    let call = v1::MultiplexRequest {
        call_id: 1,
        method: v1::MultiplexedMethod::Locate.into(),
        request: locate(150).encode_to_vec().into(),
        timeout_ms: 60_000,
    };
    let watch = v1::WatchRequest { include_existing: true, ..Default::default() };
    [
        ("/anchorhold.v1.WatchService/Watch", framed(&watch), true),
        ("/anchorhold.v1.MultiplexService/Multiplex", framed(&call), false),
        (LOCATE, framed(&locate(40)), true),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_count_against_their_subject_and_end_with_their_credential() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.unsent_bytes_max = 512 << 10;
        config.limits.subject_calls_per_second = 0;
    })
    .await;
    let owner = cluster.account("mine", 1).await;
    let revoked = cluster.named_key(&owner, Reader).await;
    let lasting = async |subject: &str| {
        let lifetime = Some(prost_types::Duration { seconds: 86_400, nanos: 0 });
        let terms = v1::CreateTokenRequest { lifetime, ..terms(subject, Reader) };
        cluster.token(&owner, terms).await.unwrap()
    };
    let neighbor = lasting("neighbor").await;
    let address = client_address(&cluster);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let channel = endpoint.initial_stream_window_size(1_024).connect_lazy();
    let reads = large_reads(&cluster, &owner).await;
    for (round, key) in [&revoked, &owner].into_iter().enumerate() {
        let mut unread = Vec::new();
        for (path, request, ends) in &reads {
            let subject = format!("{round}{path}");
            let token = cluster.token(key, terms(&subject, Reader)).await.unwrap();
            let response = send(channel.clone(), &token, path, request.clone(), *ends).await;
            // The same subject, with a credential that stays valid.
            let renewed = lasting(&subject).await;
            eventually("the subject is refused", || async {
                (served(&cluster, &renewed).await == Err(Reason::Overloaded)).then_some(())
            })
            .await;
            unread.push((path, renewed, response));
        }
        assert_eq!(served(&cluster, &owner).await, Ok(()));
        assert_eq!(served(&cluster, &neighbor).await, Ok(()));

        let expected = if *key == revoked {
            cluster.revoke(key).await;
            Reason::CredentialInvalid
        } else {
            cluster.pass(Duration::from_secs(3_700));
            Reason::CredentialExpired
        };
        for (path, renewed, response) in unread {
            eventually("its bytes are freed", || async { served(&cluster, &renewed).await.ok() })
                .await;
            let rest = response.into_body().collect().await.unwrap();
            let status = Status::from_header_map(rest.trailers().unwrap()).unwrap();
            if *path == LOCATE {
                assert_eq!(status.code(), tonic::Code::Unavailable);
            } else {
                assert_eq!(reason(status), expected, "{path}");
            }
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_subject_leaves_watches_for_the_others() {
    let (mut nodes, key) = limited().await;
    let (cluster, key) = (&nodes, key.as_str());
    let watch = async |token: &str| {
        let mut client = WatchServiceClient::new(cluster.authorized(0, token));
        client.watch(v1::WatchRequest::default()).await.map_err(reason)
    };
    let greedy = cluster.token(key, terms("greedy", Reader)).await.unwrap();
    let _open = watch(&greedy).await.unwrap();
    assert_eq!(watch(&greedy).await.err(), Some(Reason::Overloaded));
    watch(&cluster.token(key, terms("modest", Reader)).await.unwrap()).await.unwrap();
    nodes.stop_all().await;
}

async fn one_subject_leaves_multiplexed_streams_for_the_others(cluster: &Cluster, key: &str) {
    let open = async |token: &str| {
        let path = "/anchorhold.v1.MultiplexService/Multiplex";
        let channel = Endpoint::from_shared(format!("http://{}", client_address(cluster))).unwrap();
        let channel = channel.connect_lazy();
        let send = |_| send(channel.clone(), token, path, Vec::new(), false);
        stream::iter(0..600).then(send).collect::<Vec<_>>().await
    };
    let refused = |responses: &[Response<Body>]| {
        let statuses = responses.iter().filter_map(|it| Status::from_header_map(it.headers()));
        statuses.map(reason).collect::<Vec<_>>()
    };
    let greedy = cluster.token(key, terms("greedy", Reader)).await.unwrap();
    let (first, second) = (open(&greedy).await, open(&greedy).await);
    assert_eq!(refused(&first), []);
    assert_eq!(refused(&second), [Reason::Overloaded; 1_200 - 1_025]);
    let modest = cluster.token(key, terms("modest", Reader)).await.unwrap();
    assert_eq!(refused(&open(&modest).await), []);
}

fn client_address(cluster: &Cluster) -> std::net::SocketAddr {
    cluster.nodes[0].as_ref().unwrap().addresses().client
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_request_needs_room_for_its_inflated_size() {
    let (mut nodes, key) = limited().await;
    let (cluster, key) = (&nodes, key.as_str());
    let token = cluster.token(key, terms("phone", Reader)).await.unwrap();
    let tagged = v1::Anchor { tags: vec!["x".repeat(100_000)], ..geo(47.0, 8.5, 0.0) };
    let get = async |key: &str| {
        let request = v1::GetAnchorRequest::from(&*tagged.tags[0]);
        let mut client = cluster.anchors(0, key).send_compressed(Gzip);
        reason(client.get_anchor(request).await.unwrap_err())
    };
    assert_eq!(get(&token).await, Reason::FieldInvalid);
    let unfinished = framed(&tagged)[..100].to_vec();
    // It is sent again if one of the calls below had the room first.
    let upload = async {
        loop {
            send(cluster.channel(0), &token, LOCATE, unfinished.clone(), false).await;
        }
    };
    let refused = async {
        eventually("there is no room", || async {
            (get(&token).await == Reason::Overloaded).then_some(())
        })
        .await;
        assert_eq!(get(key).await, Reason::FieldInvalid);
        assert_eq!(served(cluster, &token).await, Ok(()));
    };
    tokio::select! {
        () = upload => {}
        () = refused => {}
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_authentication_is_limited_and_a_valid_key_is_served() {
    let (mut nodes, key) = limited().await;
    let (cluster, key) = (&nodes, key.as_str());
    let wrong = format!("{key}0");
    assert_eq!(served(cluster, &wrong).await, Err(Reason::CredentialInvalid));
    let results = join_all((0..40).map(|call| served(cluster, [&*wrong, key][call % 2]))).await;
    assert!(results.iter().skip(1).step_by(2).all(Result::is_ok), "{results:?}");
    assert!(results.contains(&Err(Reason::RateLimited)), "{results:?}");
    nodes.stop_all().await;
}

/// No anchor has the alias, so a method that looked it up first would say ANCHOR_NOT_FOUND.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_validated_before_its_alias_is_looked_up() {
    let (mut nodes, key) = limited().await;
    let (cluster, key) = (&nodes, key.as_str());
    let (id, mut client) = ("alias:none", cluster.anchors(0, key));
    let anchor = v1::Anchor { id: id.to_owned(), quality: Some(7.0), ..Default::default() };
    let update = v1::UpdateAnchorRequest { request_id: request_id(1), ..anchor.into() };
    let set = v1::SetFeatureMapRequest { id: id.to_owned(), ..Default::default() };
    let delete = v1::DeleteAnchorRequest { etag: "?".to_owned(), ..id.into() };
    let delete_map = v1::DeleteFeatureMapRequest { etag: "?".to_owned(), ..id.into() };
    let statuses = [
        client.update_anchor(update).await.unwrap_err(),
        client.set_feature_map(set).await.unwrap_err(),
        client.delete_anchor(delete).await.unwrap_err(),
        client.delete_feature_map(delete_map).await.unwrap_err(),
    ];
    let (field, etag) = (Reason::FieldInvalid, Reason::EtagInvalid);
    assert_eq!(statuses.map(reason), [field, field, etag, etag]);
    nodes.stop_all().await;
}

/// One node with small limits, and an account's key.
async fn limited() -> (Cluster, String) {
    let cluster = Cluster::start_with(1, |config| {
        config.limits.watches_max = 4;
        config.limits.subject_calls_per_second = 0;
        config.limits.received_bytes_max = 512 << 10;
        config.limits.auth_failures_per_second = 1;
    })
    .await;
    let key = cluster.account("mine", 1).await;
    (cluster, key)
}

#[tokio::test(flavor = "multi_thread")]
async fn multiplexed_streams_are_limited_for_each_subject() {
    let mut cluster = Cluster::start_with(1, |it| it.limits.subject_calls_per_second = 0).await;
    let key = cluster.account("mine", 1).await;
    one_subject_leaves_multiplexed_streams_for_the_others(&cluster, &key).await;
    cluster.stop_all().await;
}
