//! Every RPC against every kind of credential. The table is written apart from the server's own.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_proto::v1::AccessRole::{self, Contributor, Owner, Reader};
use anchorhold_proto::v1::MultiplexedMethod;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::{Reason, v1};
use anchorhold_server::auth::AdminRole;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use prost_reflect::{DynamicMessage, Value};
use tonic::codegen::http;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use self::{Needs::*, Reach::*};
use crate::administrators::{ROLES, add_named_keys, named_key};
use crate::cluster::{ADMIN_KEY, Cluster, geo};
use crate::credentials::{area, local_space, own_terms, reason, terms};
use crate::multiplex::Line;
use crate::{json, localize};

/// In the anchor's tags and its map: a response that holds it has shown the anchor.
const MARKER: &str = "confidential";
const CREATOR: &str = "tablet";
const HERE: (f64, f64) = (47.0, 8.5);

#[derive(Clone, Copy, PartialEq)]
enum Needs {
    Anything,
    Role(AccessRole),
    Key(AccessRole),
    OwnerOrAdminKey,
    Admin(AdminRole),
}

/// How a request reaches the test's anchor.
#[derive(Clone, Copy, PartialEq)]
enum Reach {
    ById,
    ByPlace,
    Not,
}

/// How a request is sent.
#[derive(Debug)]
enum Wire {
    Grpc,
    Json,
    Stream(MultiplexedMethod),
}

/// Methods by name, and a request to each, given the id of an anchor.
type Row = (&'static str, Needs, Reach, fn(&str) -> Vec<u8>);

const ANCHOR_METHODS: &[Row] = &[
    ("CreateAnchor", Role(Contributor), ByPlace, |_| bytes::<v1::CreateAnchorRequest>(here())),
    ("BatchCreateAnchors", Role(Contributor), ByPlace, |_| {
        bytes::<v1::BatchCreateAnchorsRequest>(vec![here()])
    }),
    ("GetAnchor", Role(Reader), ById, |id| bytes::<v1::GetAnchorRequest>(id)),
    ("BatchGetAnchors", Role(Reader), ById, |id| {
        bytes::<v1::BatchGetAnchorsRequest>(vec![id.to_owned()])
    }),
    ("UpdateAnchor", Role(Contributor), ById, |id| {
        let anchor = v1::Anchor { id: id.to_owned(), quality: Some(0.5), ..Default::default() };
        bytes::<v1::UpdateAnchorRequest>(anchor)
    }),
    ("BatchUpdateAnchors", Role(Contributor), ById, |id| {
        let anchor = v1::Anchor { id: id.to_owned(), quality: Some(0.5), ..Default::default() };
        bytes::<v1::BatchUpdateAnchorsRequest>(vec![v1::UpdateAnchorRequest::from(anchor)])
    }),
    ("DeleteAnchor", Role(Owner), ById, |id| bytes::<v1::DeleteAnchorRequest>(id)),
    ("BatchDeleteAnchors", Role(Owner), ById, |id| {
        bytes::<v1::BatchDeleteAnchorsRequest>(vec![id.to_owned()])
    }),
    ("SetFeatureMap", Role(Contributor), ById, |id| set_map(id).encode_to_vec()),
    ("GetFeatureMap", Role(Reader), ById, |id| bytes::<v1::GetFeatureMapRequest>(id)),
    ("DeleteFeatureMap", Role(Owner), ById, |id| bytes::<v1::DeleteFeatureMapRequest>(id)),
    ("ListAnchors", Role(Reader), ByPlace, |_| {
        v1::ListAnchorsRequest { region: Some(around_here()), ..Default::default() }.encode_to_vec()
    }),
    ("CountAnchors", Role(Reader), ByPlace, |_| {
        v1::CountAnchorsRequest { region: Some(around_here()), ..Default::default() }
            .encode_to_vec()
    }),
    ("Watch", Role(Reader), ByPlace, |_| {
        v1::WatchRequest { region: Some(around_here()), ..Default::default() }.encode_to_vec()
    }),
    ("Locate", Role(Reader), ByPlace, |_| {
        bytes::<v1::LocateRequest>(v1::NearPoint::on_earth(HERE.0, HERE.1, 0.0, 100))
    }),
    ("Localize", Role(Reader), ByPlace, |_| {
        let prior = Prior::Position(v1::PositionPrior::on_earth(HERE.0, HERE.1, 20.0));
        localize::request(&localize::recipe().scene(1).unwrap(), prior).encode_to_vec()
    }),
    ("BuildMap", Role(Contributor), Not, |_| crate::hosting::keypoint_request().encode_to_vec()),
    ("HostAnchor", Role(Contributor), ByPlace, |_| {
        crate::hosting::host_request(here()).encode_to_vec()
    }),
    ("Multiplex", Role(Reader), Not, |_| Vec::new()),
    ("GetRoutes", Role(Reader), Not, |_| Vec::new()),
    ("CreateToken", Key(Reader), Not, |_| terms("phone", Reader).encode_to_vec()),
    ("BlockSubject", Key(Owner), Not, |_| {
        let (subject, duration) = ("nobody".to_owned(), Some(prost_types::Duration::default()));
        v1::BlockSubjectRequest { subject, duration, ..Default::default() }.encode_to_vec()
    }),
    ("EraseSubject", Key(Owner), Not, |_| {
        v1::EraseSubjectRequest { subject: "gone".to_owned(), ..Default::default() }.encode_to_vec()
    }),
    ("ForgetErasure", Key(Owner), Not, |_| {
        v1::ForgetErasureRequest { subject: "gone".to_owned(), ..Default::default() }
            .encode_to_vec()
    }),
    ("ListSubjects", Key(Owner), Not, |_| Vec::new()),
    ("ConfirmAccess", OwnerOrAdminKey, Not, |_| Vec::new()),
    ("GetServerInfo", Anything, Not, |_| Vec::new()),
    ("WhoAmI", Anything, Not, |_| Vec::new()),
];

/// They get an empty request, which may be invalid.
const ADMIN_METHODS: &str = "
    CreateAccount GetAccount ListAccounts CreateApiKey CreateNamedApiKey RotateApiKey RevokeApiKey
    SetIssuer DeleteIssuer LayOutAccount DeleteAccount GetQuota SetQuota ClearQuota
    RepairAliases UnsetRegion
    ListBackupAccounts ReadShard ReadShardFeatureMap BeginRestore GetStoredAnchors RestoreAnchors
    FinishRestore ListChangedShards
    GetClusterStatus ListNodes ReleaseBallast ListZones ListShards SplitShard GetReplicaDigest
    CompareReplicas FinalizeCluster RecoverCluster GetCallStats
    ListLogGroups ListLogEntries VerifyLogGroup VerifyReplica ListSnapshotFiles VerifySnapshotFile
    DrainNode ResumeNode MaintainNode DecommissionNode ExplainNode ExplainShard ExplainPlan
    ListOperators CancelOperator GetScheduler UpdateScheduler GetHeadroom TransferShard MoveShard
    MergeShard
    ListRegions PinRegion PairRegions SpanRegions SwitchOverRegion FailOverRegion
";

/// Those of them that a lower role than admin may call.
const VIEWER_METHODS: &str = "
    GetAccount ListAccounts GetQuota GetClusterStatus ListNodes ListZones ListShards ListRegions
    ExplainNode ExplainShard ExplainPlan ListOperators GetScheduler GetHeadroom GetCallStats
";
const BACKUP_METHODS: &str = "ListBackupAccounts ReadShard ReadShardFeatureMap ListChangedShards";

fn admin_role(method: &str) -> AdminRole {
    let lower = [(VIEWER_METHODS, AdminRole::Viewer), (BACKUP_METHODS, AdminRole::Backup)];
    let found =
        lower.into_iter().find(|(names, _)| names.split_whitespace().any(|it| it == method));
    found.map_or(AdminRole::Admin, |(_, role)| role)
}

fn bytes<Request: Message>(request: impl Into<Request>) -> Vec<u8> {
    request.into().encode_to_vec()
}

fn here() -> v1::Anchor {
    geo(HERE.0, HERE.1, 400.0)
}

fn around_here() -> v1::Region {
    let center = v1::sphere::Center::Horizontal(v1::HorizontalPoint::on_earth(HERE.0, HERE.1));
    let sphere = v1::Sphere { center: Some(center), radius_m: 50.0 };
    v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) }
}

fn set_map(id: &str) -> v1::SetFeatureMapRequest {
    let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content: MARKER.into() });
    v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, ..Default::default() }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Refused(Reason),
    Key(AccessRole),
    Token(AccessRole),
    /// A token that changes only its own anchors, and whether the test's anchor is one.
    Own {
        is_creator: bool,
    },
    OtherAccount,
    ConfinedElsewhere,
    Administrator(AdminRole),
}

fn expected(kind: Kind, needs: Needs, reach: Reach) -> Result<(), Reason> {
    let denied = Err(Reason::PermissionDenied);
    match (kind, needs, reach) {
        (Kind::Refused(reason), ..) => Err(reason),
        (_, Anything, _) | (Kind::Administrator(_), OwnerOrAdminKey, _) => Ok(()),
        (_, OwnerOrAdminKey, _) => expected(kind, Key(Owner), reach),
        (Kind::Administrator(role), Admin(needed), _) if needed <= role => Ok(()),
        (Kind::Administrator(_), ..) | (_, Admin(_), _) => denied,
        (Kind::Token(_) | Kind::Own { .. } | Kind::ConfinedElsewhere, Key(_), _) => denied,
        (Kind::Own { is_creator: false }, Role(Contributor | Owner), ById) => denied,
        (Kind::Key(role) | Kind::Token(role), Role(needed) | Key(needed), _) if role < needed => {
            denied
        }
        (Kind::OtherAccount, _, ById) => Err(Reason::WrongAccount),
        (Kind::ConfinedElsewhere, _, ById | ByPlace) => Err(Reason::OutsideScope),
        _ => Ok(()),
    }
}

async fn credentials(cluster: &Cluster, primary: &str) -> Vec<(Kind, String)> {
    let invalid = Kind::Refused(Reason::CredentialInvalid);
    let confined = async |scope| {
        let terms = v1::CreateTokenRequest { scope, ..terms("phone", Owner) };
        cluster.token(primary, terms).await.unwrap()
    };
    let lifetime = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let expiring = v1::CreateTokenRequest { lifetime, ..terms("phone", Owner) };
    let revoked = cluster.named_key(primary, Owner).await;
    let orphan = cluster.token(&revoked, terms("phone", Owner)).await.unwrap();
    cluster.who(0, &orphan).await.unwrap();
    let mut all = vec![
        (Kind::Refused(Reason::CredentialMissing), String::new()),
        (Kind::Refused(Reason::CredentialExpired), cluster.token(primary, expiring).await.unwrap()),
        (invalid, format!("{primary}0")),
        (invalid, format!("{ADMIN_KEY}0")),
        (invalid, revoked.clone()),
        (invalid, orphan),
        (Kind::Key(Owner), primary.to_owned()),
        (Kind::Token(Owner), confined(area(HERE.0, HERE.1, 100.0)).await),
        (Kind::ConfinedElsewhere, confined(area(HERE.0 + 0.1, HERE.1, 100.0)).await),
        (Kind::ConfinedElsewhere, confined(local_space(3)).await),
        (Kind::Own { is_creator: true }, cluster.token(primary, own_terms(CREATOR)).await.unwrap()),
        (
            Kind::Own { is_creator: false },
            cluster.token(primary, own_terms("phone")).await.unwrap(),
        ),
        (Kind::OtherAccount, cluster.account("other", 1).await),
        (Kind::Administrator(AdminRole::Admin), ADMIN_KEY.to_owned()),
    ];
    all.extend(ROLES.map(|role| (Kind::Administrator(role), named_key(role))));
    for role in [Reader, Contributor, Owner] {
        all.push((Kind::Key(role), cluster.named_key(primary, role).await));
        all.push((Kind::Token(role), cluster.token(primary, terms("phone", role)).await.unwrap()));
    }
    cluster.revoke(&revoked).await;
    cluster.pass(Duration::from_secs(3));
    all
}

/// Sends one message to any method. Returns the first part of the response.
pub(crate) async fn call(
    channel: Channel,
    path: &str,
    key: &str,
    message: Vec<u8>,
) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let body = Full::new(Bytes::from([&[0][..], &length, &message].concat()));
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    if !key.is_empty() {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    let request = request.body(tonic::body::Body::new(body)).unwrap();
    let (head, mut body) = channel.oneshot(request).await.unwrap().into_parts();
    let status = match Status::from_header_map(&head.headers) {
        Some(status) => status,
        None => match body.frame().await.unwrap().unwrap().into_data() {
            Ok(data) => return Ok(whole_message(data.to_vec(), body).await),
            Err(frame) => Status::from_header_map(frame.trailers_ref().unwrap()).unwrap(),
        },
    };
    if status.code() == Code::Ok { Ok(Bytes::new()) } else { Err(status) }
}

/// A large message comes in several frames.
async fn whole_message(mut framed: Vec<u8>, mut rest: tonic::body::Body) -> Bytes {
    let length = u32::from_be_bytes(framed[1..5].try_into().unwrap()) as usize;
    while framed.len() < 5 + length {
        framed.extend(rest.frame().await.unwrap().unwrap().into_data().unwrap());
    }
    framed.into()
}

fn holds(response: &[u8], text: &str) -> bool {
    response.windows(text.len()).any(|window| window == text.as_bytes())
}

/// A batch is refused item by item.
fn outcome(result: &Result<Bytes, Reason>) -> Result<(), Reason> {
    let response = result.as_ref().map_err(|reason| *reason)?;
    let of_item = [Reason::WrongAccount, Reason::OutsideScope, Reason::PermissionDenied];
    of_item.into_iter().find(|reason| holds(response, reason.as_str())).map_or(Ok(()), Err)
}

/// Every public method's path and name.
pub(crate) fn methods() -> Vec<(String, String)> {
    let files = prost_types::FileDescriptorSet::decode(anchorhold_proto::FILE_DESCRIPTOR_SET);
    let mut methods = Vec::new();
    for file in files.unwrap().file.iter().filter(|file| file.package() != "anchorhold.peer.v1") {
        for service in &file.service {
            methods.extend(service.method.iter().map(|method| {
                let name = method.name().to_owned();
                (format!("/{}.{}/{name}", file.package(), service.name()), name)
            }));
        }
    }
    methods
}

fn table() -> Vec<Row> {
    let empty: fn(&str) -> Vec<u8> = |_| Vec::new();
    let admin =
        ADMIN_METHODS.split_whitespace().map(|name| (name, Admin(admin_role(name)), Not, empty));
    ANCHOR_METHODS.iter().copied().chain(admin).collect()
}

pub(crate) fn multiplexed(name: &str) -> Option<MultiplexedMethod> {
    let all = (1..).map_while(|number| MultiplexedMethod::try_from(number).ok());
    all.into_iter().find(|method| format!("{method:?}") == name)
}

async fn new_anchor(cluster: &Cluster, primary: &str) -> String {
    let mut anchors = cluster.anchors(0, primary);
    let anchor =
        v1::Anchor { tags: vec![MARKER.to_owned()], creator: CREATOR.to_owned(), ..here() };
    let created = anchors.create_anchor(v1::CreateAnchorRequest::from(anchor)).await.unwrap();
    let id = created.into_inner().anchor.unwrap().id;
    anchors.set_feature_map(set_map(&id)).await.unwrap();
    id
}

#[test]
fn the_table_has_every_method() {
    let served: BTreeSet<String> = methods().into_iter().map(|(_, name)| name).collect();
    assert_eq!(table().iter().map(|row| row.0.to_owned()).collect::<BTreeSet<_>>(), served);
    assert_eq!(table().len(), methods().len(), "two methods share a name");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_takes_exactly_the_credentials_that_the_table_says() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.subject_calls_per_second = 0;
        config.limits.auth_failures_per_second = 0;
        add_named_keys(config);
    })
    .await;
    let primary = cluster.account("mine", 1).await;
    let (credentials, channel) = (credentials(&cluster, &primary).await, cluster.channel(0));
    let mut id = new_anchor(&cluster, &primary).await;
    for (path, name) in methods() {
        let (_, needs, reach, request) = table().into_iter().find(|row| row.0 == name).unwrap();
        for (kind, key) in &credentials {
            let expected = expected(*kind, needs, reach);
            let may_open_stream = self::expected(*kind, Role(Reader), Not).is_ok();
            let on_stream = multiplexed(&name).filter(|_| may_open_stream);
            let as_json = (name != "Multiplex").then_some(Wire::Json);
            for wire in [Wire::Grpc].into_iter().chain(as_json).chain(on_stream.map(Wire::Stream)) {
                let (channel, request) = (channel.clone(), request(&id));
                let result = match wire {
                    Wire::Grpc => call(channel, &path, key, request).await.map_err(reason),
                    Wire::Json => {
                        json::call(channel, &path, key, &request).await.map_err(|it| it.0)
                    }
                    Wire::Stream(method) => {
                        Line::open(channel, key).await.call(method, request).await
                    }
                };
                let what = format!("{name} by {wire:?} with {kind:?}");
                if matches!(needs, Admin(_)) && expected.is_ok() {
                    let code = result.err().map(Reason::code);
                    assert!(
                        !matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied)),
                        "{what}"
                    );
                    continue;
                }
                assert_eq!(outcome(&result), expected, "{what}");
                if expected.is_err() || matches!(kind, Kind::OtherAccount) {
                    assert!(!holds(&result.unwrap_or_default(), MARKER), "{what}");
                } else if needs == Role(Owner) {
                    id = new_anchor(&cluster, &primary).await;
                }
            }
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_unary_call_has_the_same_result_by_json_as_by_grpc() {
    let mut cluster = Cluster::start(1).await;
    let (primary, channel) = (cluster.account("mine", 1).await, cluster.channel(0));
    let unary = methods().into_iter().filter(|it| !["Multiplex", "Watch"].contains(&&*it.1));
    for (number, (path, name)) in (1..).zip(unary) {
        let (_, needs, _, request) = table().into_iter().find(|row| row.0 == name).unwrap();
        let (method, is_admin) = (json::method(&path), path.contains(".admin."));
        let key = if matches!(needs, Admin(_)) { ADMIN_KEY } else { &primary };
        let id = if is_admin { String::new() } else { new_anchor(&cluster, &primary).await };
        // With one request id, the second write is answered as the first one was.
        let mut request = DynamicMessage::decode(method.input(), &*request(&id)).unwrap();
        let request_id = Value::String(crate::cluster::request_id(number));
        drop(request.try_set_field_by_name("request_id", request_id));
        let request = request.encode_to_vec();

        let by_grpc = call(channel.clone(), &path, key, request.clone()).await;
        let by_grpc =
            by_grpc.map_err(|status| (reason(status.clone()), status.message().to_owned()));
        let by_json = json::call(channel.clone(), &path, key, &request).await;
        let stable = |message: &[u8]| {
            let mut message = DynamicMessage::decode(method.output(), message).unwrap();
            // These tell the time. So do most responses to administrators.
            for field in ["session_token", "token", "expire_time", "block_expire_time"] {
                message.clear_field_by_name(field);
            }
            (!is_admin).then_some(message)
        };
        assert_eq!(by_json.map(|it| stable(&it)), by_grpc.map(|it| stable(&it[5..])), "{name}");
    }
    cluster.stop_all().await;
}
