//! The JSON API on the wire. `permissions` compares every call with its gRPC form.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;

use anchorhold_proto::admin_v1::FinalizeClusterRequest;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::{Reason, v1};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::cluster::{ADMIN_KEY, Cluster, geo};

const GET: &str = "/anchorhold.v1.AnchorService/GetAnchor";
const CREATE: &str = "/anchorhold.v1.AnchorService/CreateAnchor";
const COUNT: &str = "/anchorhold.v1.AnchorService/CountAnchors";
const WATCH: &str = "/anchorhold.v1.WatchService/Watch";
const JSON: &str = "application/json";
const STREAM: &str = "application/connect+json";
const MESSAGE_BYTES_MAX: usize = 8 << 20;

pub(crate) fn method(path: &str) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(anchorhold_proto::FILE_DESCRIPTOR_SET).unwrap());
    let (service, name) = path[1..].split_once('/').unwrap();
    POOL.get_service_by_name(service).unwrap().methods().find(|it| it.name() == name).unwrap()
}

pub(crate) async fn post(
    channel: Channel,
    path: &str,
    key: &str,
    kind: &str,
    body: Vec<u8>,
) -> Response<Body> {
    let mut request = Request::post(path).header("content-type", kind);
    if !key.is_empty() {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    channel.oneshot(request.body(Body::new(Full::from(body))).unwrap()).await.unwrap()
}

pub(crate) async fn whole(response: Response<Body>) -> Value {
    serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
}

fn enveloped(message: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// The next small message of a stream. One frame may hold several.
async fn next(stream: &mut Body) -> Value {
    let mut data = stream.frame().await.unwrap().unwrap().into_data().unwrap();
    let rest = data.split_off(5 + u32::from_be_bytes(data[1..5].try_into().unwrap()) as usize);
    if !rest.is_empty() {
        let rest = futures::stream::iter([Ok(hyper::body::Frame::data(rest))]);
        let later = http_body_util::BodyStream::new(std::mem::take(stream));
        *stream =
            Body::new(http_body_util::StreamBody::new(futures::StreamExt::chain(rest, later)));
    }
    serde_json::from_slice(&data[5..]).unwrap()
}

/// Sends a binary message as JSON. Returns the first response in binary, or a reason and its message.
pub(crate) async fn call(
    channel: Channel,
    path: &str,
    key: &str,
    message: &[u8],
) -> Result<Bytes, (Reason, String)> {
    let method = method(path);
    let text =
        serde_json::to_vec(&DynamicMessage::decode(method.input(), message).unwrap()).unwrap();
    let (reply, error) = if method.is_server_streaming() {
        let reply = next(post(channel, path, key, STREAM, enveloped(&text)).await.body_mut()).await;
        (reply.clone(), reply.get("error").cloned())
    } else {
        let response = post(channel, path, key, JSON, text).await;
        let (is_ok, reply) = (response.status() == 200, whole(response).await);
        (reply.clone(), (!is_ok).then_some(reply))
    };
    if let Some(error) = error {
        let reason = Reason::from_wire(error["reason"].as_str().unwrap()).unwrap();
        return Err((reason, error["message"].as_str().unwrap().to_owned()));
    }
    Ok(DynamicMessage::deserialize(method.output(), reply).unwrap().encode_to_vec().into())
}

/// Sends a whole HTTP/1.1 request before it reads, as browsers do. Returns the head and the first JSON text.
fn http_1(address: SocketAddr, line: &str, headers: &str, body: &[u8]) -> (String, Value) {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = format!("content-length: {}\r\n", body.len());
    let length = if headers.contains("content-length") { "" } else { &length };
    write!(stream, "{line} HTTP/1.1\r\nhost: node\r\n{length}{headers}\r\n").unwrap();
    stream.write_all(body).unwrap();
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).unwrap(), 0, "{head}");
    }
    stream.skip_until(b'{').unwrap();
    let mut values = serde_json::Deserializer::from_reader(b"{".chain(stream)).into_iter();
    (head, values.next().unwrap().unwrap())
}

fn check_image_in_url(address: SocketAddr, key: &str) {
    let near = r#""position":{"geo":{"latitudeDeg":1,"longitudeDeg":2}}"#;
    for (method, message) in [
        ("Localize", format!(r#"{{"observation":{{"jpeg":"AAAA"}},{near}}}"#)),
        ("BuildMap", r#"{"frames":[{"pixels":"AAAA"}]}"#.to_owned()),
    ] {
        let message = String::from_iter(message.bytes().map(|byte| format!("%{byte:02X}")));
        let path = format!("/anchorhold.v1.LocalizationService/{method}");
        let line = format!("GET {path}?encoding=json&message={message}");
        let (head, error) =
            http_1(address, &line, &format!("authorization: Bearer {key}\r\n"), b"");
        assert!(error["message"].as_str().unwrap().contains("send a POST"), "{head}{error}");
    }
}

fn check_http_1(address: SocketAddr, key: &str) {
    check_image_in_url(address, key);
    let authorized = format!("authorization: Bearer {key}\r\norigin: https://maps.example\r\n");
    let usual = format!("{authorized}content-type: Application/JSON; charset=utf-8\r\n");
    let create = format!("POST {CREATE}");
    let body = br#"{"anchor": {"pose": {"geo": {"latitude_deg": 0, "longitudeDeg": 8.5}}}}"#;
    let (head, reply) = http_1(address, &create, &usual, body);
    assert!(head.starts_with("HTTP/1.1 200") && !head.contains("grpc-status:"), "{head}");
    assert!(head.contains("access-control-allow-origin: https://maps.example"), "{head}");
    assert_eq!(reply["anchor"]["pose"]["geo"]["latitudeDeg"], 0.0);

    let (head, error) = http_1(address, &create, &usual, br#"{"anchor": {"pose": {"gps": 1}}}"#);
    assert!(head.contains("anchorhold-reason: FIELD_INVALID"), "{head}");
    assert!(error["violations"]["anchor.pose"].as_str().unwrap().contains("'gps'"), "{error}");
    assert_eq!(error["details"][0]["type"], "google.rpc.ErrorInfo");

    let large = vec![b' '; MESSAGE_BYTES_MAX];
    let with = |header: &str| format!("{usual}{header}\r\n");
    let declared = with(&format!("content-length: {}", MESSAGE_BYTES_MAX + 1));
    let stalled = with("content-length: 9\r\nconnect-timeout-ms: 200");
    let zipped = with("content-encoding: gzip");
    let stranger = format!("content-type: {JSON}\r\n");
    for (line, headers, body, expected) in [
        (&*create, &stranger, &large[..], (401, "CREDENTIAL_MISSING", "new_credential")),
        (&create, &declared, b"", (429, "MESSAGE_TOO_LARGE", "never")),
        (&create, &stalled, b"{", (504, "", "other_node")),
        (&create, &usual, &b"[".repeat(1 << 20), (400, "FIELD_INVALID", "never")),
        (&create, &usual, b"{} {}", (400, "FIELD_INVALID", "never")),
        (&create, &usual, b"", (400, "FIELD_INVALID", "never")),
        (&create, &with("connect-timeout-ms: soon"), body, (400, "FIELD_INVALID", "never")),
        (&create, &with("content-encoding: br"), body, (501, "", "never")),
        (&create, &zipped, body, (400, "FIELD_INVALID", "never")),
        (
            &create,
            &zipped,
            &gzip(&[&large[..], b"{}"].concat()),
            (429, "MESSAGE_TOO_LARGE", "never"),
        ),
        (&create, &zipped, &gzip(&b"[".repeat(1 << 20)), (400, "FIELD_INVALID", "never")),
        (
            &format!("GET {CREATE}?encoding=json&message=%7B%7D"),
            &authorized,
            b"",
            (405, "", "never"),
        ),
        (&create, &authorized, body, (415, "", "never")),
        (&format!("POST {WATCH}"), &usual, b"{}", (415, "", "never")),
        (&format!("GET {GET}"), &authorized, b"", (405, "", "never")),
        (
            &format!("GET {GET}?encoding=xml&message=%7B%7D"),
            &authorized,
            b"",
            (415, "FIELD_INVALID", "never"),
        ),
        ("POST /anchorhold.peer.v1.Peer/Link", &usual, b"{}", (404, "", "never")),
    ] {
        let (head, error) = http_1(address, line, headers, body);
        let [reason, retry] = ["reason", "retry"].map(|key| error[key].as_str().unwrap());
        assert_eq!((head[9..12].parse().unwrap(), reason, retry), expected, "{head}{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_answers_as_the_connect_protocol_says() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.message_bytes_max = MESSAGE_BYTES_MAX;
        config.cors_origins = vec!["https://maps.example".to_owned()];
    })
    .await;
    let (key, channel) = (cluster.account("one", 1).await, cluster.channel(0));
    let address = cluster.nodes[0].as_ref().unwrap().addresses().client;
    tokio::task::block_in_place(|| check_http_1(address, &key));

    // Without a stated length, a body is measured as it arrives.
    let pieces = futures::stream::repeat_with(|| {
        Ok::<_, tonic::Status>(hyper::body::Frame::data(Bytes::from(vec![b' '; 1 << 20])))
    });
    let endless = Request::post(GET).header("content-type", JSON);
    let endless = endless.header("authorization", format!("Bearer {key}"));
    let endless = endless.body(Body::new(http_body_util::StreamBody::new(pieces))).unwrap();
    let refused = channel.clone().oneshot(endless).await.unwrap();
    assert_eq!(refused.headers()["anchorhold-reason"], "MESSAGE_TOO_LARGE");

    let mut watch = post(channel.clone(), WATCH, &key, STREAM, enveloped(b"{}")).await.into_body();
    assert_eq!(next(&mut watch).await["events"], json!([]));
    let request = v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0)).encode_to_vec();
    let created = post(channel.clone(), CREATE, &key, "application/proto", request).await;
    let created = created.into_body().collect().await.unwrap().to_bytes();
    let id = v1::CreateAnchorResponse::decode(created).unwrap().anchor.unwrap().id;
    let mut seen = Value::Null;
    while seen["events"][0].is_null() {
        seen = next(&mut watch).await;
    }
    assert_eq!(seen["events"][0]["anchor"]["id"], id);

    // A response of many pieces.
    let content = Bytes::from_iter((0..=255).cycle().take(300_000));
    let feature_map = Some(v1::FeatureMap { format: "x".to_owned(), content });
    let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    drop(watch);
    let path = |name: &str| format!("/anchorhold.v1.AnchorService/{name}");
    call(channel.clone(), &path("SetFeatureMap"), &key, &set.encode_to_vec()).await.unwrap();
    let get = v1::GetFeatureMapRequest::from(&*id).encode_to_vec();
    let got = call(channel.clone(), &path("GetFeatureMap"), &key, &get).await.unwrap();
    assert_eq!(v1::GetFeatureMapResponse::decode(got).unwrap().feature_map, set.feature_map);

    let mut watch = post(channel, WATCH, &key, STREAM, enveloped(b"{}")).await.into_body();
    let ending = tokio::spawn(async move {
        loop {
            if let Some(error) = next(&mut watch).await.get("error") {
                break error.clone();
            }
        }
    });
    cluster.stop_all().await;
    let error = ending.await.unwrap();
    assert_eq!([&error["code"], &error["retry"]], ["unavailable", "other_node"], "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_clients_may_compress_and_may_read_by_get() {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let send = async |method: &str, path: &str, headers: &[(&str, &str)], body: Vec<u8>| {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.header("authorization", format!("Bearer {key}"));
        cluster
            .channel(0)
            .oneshot(request.body(Body::new(Full::from(body))).unwrap())
            .await
            .unwrap()
    };
    let note = "a b+c ".repeat(500);
    let anchor =
        json!({"anchor": {"pose": {"geo": {}}, "alias": "a+b c", "properties": {"note": note}}});
    let headers =
        [("content-type", JSON), ("content-encoding", "gzip"), ("accept-encoding", "br, gzip")];
    let created = send("POST", CREATE, &headers, gzip(anchor.to_string().as_bytes())).await;
    assert_eq!(created.headers()["content-encoding"], "gzip");
    let bytes = created.into_body().collect().await.unwrap().to_bytes();
    let created: Value = serde_json::from_reader(flate2::read::GzDecoder::new(&bytes[..])).unwrap();
    assert_eq!(created["anchor"]["properties"]["note"], note);

    // {"id":"alias:a+b c"}
    for query in [
        "message=%7B%22id%22:%22alias:a%2Bb+c%22%7D",
        "base64=1&message=eyJpZCI6ImFsaWFzOmErYiBjIn0",
    ] {
        let path = format!("{GET}?connect=v1&encoding=json&{query}");
        let got = send("GET", &path, &[("accept-encoding", "gzip;q=0")], Vec::new()).await;
        assert_eq!(got.headers()["cache-control"], "no-store");
        assert_eq!(whole(got).await["anchor"], created["anchor"]);
    }

    let mut compressed = enveloped(&gzip(br#"{"includeExisting":true}"#));
    compressed[0] = 1;
    for (encoding, is_supported) in [("gzip", true), ("br", false)] {
        let headers = [("content-type", STREAM), ("connect-content-encoding", encoding)];
        let mut watch = send("POST", WATCH, &headers, compressed.clone()).await;
        assert_eq!(watch.status(), 200);
        let first = next(watch.body_mut()).await;
        assert_eq!(first["error"]["code"] != "unimplemented", is_supported, "{first}");
        assert_eq!(first["events"].is_array(), is_supported, "{first}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mask_removes_a_key_in_either_spelling_unless_both_are_stored() {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let ask = async |path: &str, request: Value| {
        whole(post(cluster.channel(0), path, &key, JSON, request.to_string().into()).await).await
    };
    for (stored, left) in [
        (json!({"seatCount": "1", "x": "2"}), json!({"x": "2"})),
        (json!({"seat_count": "1", "x": "2"}), json!({"x": "2"})),
        (json!({"seatCount": "1", "seat_count": "2"}), Value::Null),
    ] {
        let created =
            ask(CREATE, json!({"anchor": {"pose": {"geo": {}}, "properties": stored}})).await;
        let update = json!({"anchor": {"id": created["anchor"]["id"]}, "updateMask": "properties.seatCount"});
        let updated = ask("/anchorhold.v1.AnchorService/UpdateAnchor", update).await;
        assert_eq!(updated["anchor"]["properties"], left);
        assert_eq!(
            left.is_null(),
            updated["message"].as_str().is_some_and(|it| it.contains("paths"))
        );
    }
}

async fn finalize(cluster: &Cluster) {
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn json_in_another_charset_is_refused_unless_it_is_ascii() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("one", 1).await;
    let text = |name: &[u8]| [br#"{"filter":{"creator":""#, name, br#""}}"#].concat();
    let (ascii, utf8, latin1) = (text(b"Geneva"), text("Genève".as_bytes()), text(b"Gen\xe8ve"));
    let utf16 = Vec::from_iter(ascii.iter().flat_map(|byte| [*byte, 0]));
    let status = async |parameter: &str, body: &[u8]| {
        let kind = format!("{JSON}{parameter}");
        let response = post(cluster.channel(0), COUNT, &key, &kind, body.to_vec()).await;
        let (status, reply) = (response.status().as_u16(), whole(response).await);
        assert!(status == 200 || reply["message"].as_str().unwrap().contains("UTF-8"), "{reply}");
        status
    };
    assert_eq!(status("; charset=iso-8859-1", &utf8).await, 200);
    finalize(&cluster).await;
    for (parameter, body, expected) in [
        ("; charset=iso-8859-1", &ascii, 200),
        ("; charset=iso-8859-1", &latin1, 415),
        ("; v=1;Charset=\"Windows-1252\"", &utf8, 415),
        ("; charset=utf-16le", &utf16, 415),
        ("; charset=\"UTF-8\"", &utf8, 200),
        ("; charset=utf-8", &latin1, 400),
        ("", &latin1, 400),
        ("", &utf16, 400),
    ] {
        assert_eq!(status(parameter, body).await, expected, "{parameter}");
    }
    let kind = format!("{STREAM}; charset=latin1");
    let stream = post(cluster.channel(0), WATCH, &key, &kind, enveloped(&latin1)).await;
    assert_eq!(stream.status(), 415);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_condition_is_refused_unless_the_client_states_all_defaults() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("one", 1).await;
    let ask = async |path: &str, request: Value| {
        whole(post(cluster.channel(0), path, &key, JSON, request.to_string().into()).await).await
    };
    let created = ask(CREATE, json!({"anchor": {"pose": {"geo": {}}, "creator": "ann"}})).await;
    assert_eq!(ask(COUNT, json!({"filter": {"creator": ""}})).await["count"], "1");
    finalize(&cluster).await;
    for (filter, field) in [
        (json!({"creator": ""}), "creator"),
        (json!({"creator": null}), "creator"),
        (json!({"tagsAny": [], "tagsAll": [], "creator": "ann"}), "tags_any"),
        (json!({"tags_any": null}), "tags_any"),
        (json!({"properties": {}, "tagsAll": [], "tagsAny": []}), "tags_any"),
        (json!({"properties": {}, "tagsAll": [], "tagsAny": [], "linkedTo": ""}), "linked_to"),
        (json!({"linkedTo": ""}), "linked_to"),
    ] {
        let refused = ask(COUNT, json!({"filter": filter})).await;
        assert!(refused["violations"][format!("filter.{field}")].is_string(), "{refused}");
    }
    let refused = ask(COUNT, json!({"filter": {"properties": {"owner": null}}})).await;
    assert_eq!(refused["reason"], "FIELD_INVALID");
    let localize = "/anchorhold.v1.LocalizationService/Localize";
    let refused = ask(localize, json!({"linkedFilter": {"creator": ""}})).await;
    assert!(refused["violations"]["linked_filter.creator"].is_string(), "{refused}");
    let watch = enveloped(br#"{"filter":{"tagsAny":[]}}"#);
    let end = next(post(cluster.channel(0), WATCH, &key, STREAM, watch).await.body_mut()).await;
    assert_eq!(end["error"]["reason"], "FIELD_INVALID");

    let defaults = json!({
        "properties": {}, "tagsAll": [], "tagsAny": [], "creator": "", "linkedTo": null,
        "featureMapFormat": "", "expression": "",
    });
    let of_old_device =
        json!({"properties": {}, "tagsAll": [], "tagsAny": [], "creator": "", "linkedTo": ""});
    for filter in [defaults, of_old_device, json!({"tagsAll": [], "expression": ""}), Value::Null] {
        assert_eq!(ask(COUNT, json!({"filter": filter})).await["count"], "1");
    }
    // The downloads of the TypeScript SDK of 0.8.0.
    let id = created["anchor"]["id"].as_str().unwrap();
    for (field, value) in [("featureMapFormat", "orb/1"), ("linkedTo", id)] {
        let filter = json!({"properties": {}, "tagsAll": [], "tagsAny": [], field: value});
        let reply = ask(COUNT, json!({"filter": filter})).await;
        assert!(reply["reason"].is_null(), "{reply}");
    }
}
