//! Watch as a generated client sees it. One cluster, with a node that has no replica of a given shard.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read as _, Write as _};
use std::time::Duration;

use anchorhold_model::ShardId;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::convert::{time_to_wire, watch_from_wire};
use anchorhold_proto::query::Dialect;
use anchorhold_proto::v1::WatchEventType as Type;
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, WatchPosition, admin_v1, reason_of, v1};
use prost::Message as _;
use tonic::{Status, Streaming};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::{area, terms};
use crate::healing::write;
use crate::splitting::{core, quick};

/// Streams of one node; three of them for one account.
const WATCHES_MAX: usize = 4;
/// How long anything that must happen may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// One stream, event by event.
pub(crate) struct Stream {
    responses: Streaming<v1::WatchResponse>,
    events: VecDeque<v1::WatchEvent>,
    /// Of the last response.
    pub(crate) token: String,
}

impl Stream {
    pub(crate) async fn open(
        cluster: &Cluster,
        node: usize,
        key: &str,
        request: v1::WatchRequest,
    ) -> Result<Self, Status> {
        let mut client = WatchServiceClient::new(cluster.authorized(node, key));
        let mut responses = client.watch(request).await?.into_inner();
        let first = responses.message().await?.unwrap();
        assert!(first.events.is_empty());
        Ok(Self { responses, events: VecDeque::new(), token: first.resume_token })
    }

    async fn try_next(&mut self) -> Result<(Type, v1::Anchor), Status> {
        let next = async {
            loop {
                if let Some(event) = self.events.pop_front() {
                    return Ok((event.r#type(), event.anchor.unwrap()));
                }
                let response = self.responses.message().await?.unwrap();
                (self.events, self.token) = (response.events.into(), response.resume_token);
            }
        };
        tokio::time::timeout(PATIENCE, next).await.unwrap()
    }

    pub(crate) async fn next(&mut self) -> (Type, String) {
        let (kind, anchor) = self.try_next().await.unwrap();
        (kind, anchor.id)
    }

    /// The next events are one of this type for each of these anchors, in any order.
    async fn expect_all(&mut self, kind: Type, ids: &[String]) {
        let mut found = BTreeMap::new();
        for _ in ids {
            let (kind, id) = self.next().await;
            found.insert(id, kind);
        }
        assert_eq!(found, ids.iter().map(|id| (id.clone(), kind)).collect());
    }

    /// Skips to its end.
    pub(crate) async fn end(&mut self) -> Option<Reason> {
        loop {
            if let Err(status) = self.try_next().await {
                return reason_of(&status);
            }
        }
    }
}

fn resuming(token: &str) -> v1::WatchRequest {
    v1::WatchRequest { resume_token: token.to_owned(), ..Default::default() }
}

async fn failure(cluster: &Cluster, key: &str, request: v1::WatchRequest) -> Option<Reason> {
    match Stream::open(cluster, 0, key, request).await {
        Ok(mut stream) => stream.end().await,
        Err(status) => reason_of(&status),
    }
}

async fn create(cluster: &Cluster, key: &str, anchors: Vec<v1::Anchor>) -> Vec<String> {
    let request = v1::BatchCreateAnchorsRequest { anchors, ids_only: true, ..Default::default() };
    let reply = cluster.anchors(0, key).batch_create_anchors(request).await.unwrap().into_inner();
    let id = |item: v1::BatchCreateAnchorsResult| match item.result.unwrap() {
        v1::batch_create_anchors_result::Result::Anchor(anchor) => anchor.id,
        v1::batch_create_anchors_result::Result::Error(error) => panic!("{error:?}"),
    };
    reply.results.into_iter().map(id).collect()
}

fn shards_of(cluster: &Cluster, name: &str) -> Vec<ShardId> {
    let catalog = core(cluster, 0).catalog();
    let (account, _) = catalog.accounts.iter().find(|(_, account)| account.name == name).unwrap();
    let mut shards: Vec<_> = catalog.shards.values().collect();
    shards.retain(|shard| shard.range.start.account() == *account);
    shards.sort_by_key(|shard| shard.range.start);
    shards.iter().map(|shard| shard.shard_id).collect()
}

fn node_without(cluster: &Cluster, shard: ShardId) -> usize {
    (0..4).find(|node| core(cluster, *node).host.replica(shard).is_none()).unwrap()
}

async fn goes_through_a_split_and_a_merge_and_lets_shards_quiesce(cluster: &Cluster) {
    let key = cluster.account("reshaped", 1).await;
    let mut all = write(cluster, &key, 10, 100).await;
    let shard_id = shards_of(cluster, "reshaped")[0];
    let request = v1::WatchRequest { include_existing: true, ..Default::default() };
    let mut stream =
        Stream::open(cluster, node_without(cluster, shard_id), &key, request).await.unwrap();
    stream.expect_all(Type::Existing, &all).await;
    let early = stream.token.clone();

    let admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let split =
        admin_v1::SplitShardRequest { shard_id: shard_id.0, version: 1, ..Default::default() };
    eventually("the split is made", || async {
        admin.clone().split_shard(split.clone()).await.ok()
    })
    .await;
    all = write(cluster, &key, 10, 200).await;
    stream.expect_all(Type::Created, &all).await;
    eventually("the merge is under way", || async {
        let shard_id = shards_of(cluster, "reshaped").get(1)?.0;
        cluster.placement(0).merge_shard(admin_v1::MergeShardRequest { shard_id }).await.ok()
    })
    .await;
    eventually("it is made", || async {
        (shards_of(cluster, "reshaped").len() == 1).then_some(())
    })
    .await;
    let later = write(cluster, &key, 10, 300).await;
    stream.expect_all(Type::Created, &later).await;

    all.extend(later);
    let mut resumed = Stream::open(cluster, 1, &key, resuming(&early)).await.unwrap();
    resumed.expect_all(Type::Created, &all).await;
    let is_quiesced = || {
        let mut replicas = (0..4).filter_map(|node| core(cluster, node).host.replica(shard_id));
        replicas.all(|replica| replica.is_quiesced())
    };
    eventually("the shard quiesces", || async { is_quiesced().then_some(()) }).await;
    let mark = stream.responses.message().await.unwrap().unwrap();
    assert!(mark.events.is_empty() && !mark.existing_pending);
}

async fn follows_anchors_into_and_out_of_an_area_until_they_expire(cluster: &Cluster, key: &str) {
    let center = v1::GeoPoint { latitude_deg: 10.0, longitude_deg: 20.0, height_m: 0.0 };
    let sphere = v1::Sphere { center: Some(v1::sphere::Center::Geo(center)), radius_m: 10.0 };
    let region = Some(v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) });
    let request = v1::WatchRequest { region, ..Default::default() };
    let mut stream = Stream::open(cluster, 2, key, request).await.unwrap();
    let id = create(cluster, key, vec![geo(10.0, 20.0, 50.0)]).await.remove(0);
    for (height_m, expected) in [(1.0, Type::Entered), (2.0, Type::Updated), (40.0, Type::Left)] {
        let anchor = Some(v1::Anchor { id: id.clone(), ..geo(10.0, 20.0, height_m) });
        let update_mask = Some(prost_types::FieldMask { paths: vec!["pose".to_owned()] });
        let update = v1::UpdateAnchorRequest { anchor, update_mask, ..Default::default() };
        cluster.anchors(0, key).update_anchor(update).await.unwrap();
        assert_eq!(stream.next().await, (expected, id.clone()));
    }
    // More expiries of one moment than one batch holds.
    let in_a_minute = anchorhold_model::Timestamp(core(cluster, 0).clock.wall().0 + 60_000);
    let brief = v1::Anchor { expire_time: Some(time_to_wire(in_a_minute)), ..geo(10.0, 20.0, 0.0) };
    let mut ids = create(cluster, key, vec![brief; 300]).await;
    stream.expect_all(Type::Created, &ids).await;
    let deleted = ids.remove(0);
    let delete = v1::DeleteAnchorRequest { id: deleted.clone(), ..Default::default() };
    cluster.anchors(0, key).delete_anchor(delete).await.unwrap();
    assert_eq!(stream.next().await, (Type::Deleted, deleted));
    cluster.pass(Duration::from_secs(61));
    stream.expect_all(Type::Expired, &ids).await;
    let reason = failure(cluster, key, resuming(&stream.token)).await;
    assert_eq!(reason, Some(Reason::ResumeTokenInvalid), "it belongs to the area");
}

async fn shows_a_token_its_scope_until_it_expires(cluster: &Cluster, key: &str) {
    let terms = terms("phone", v1::AccessRole::Reader);
    let lifetime = Some(prost_types::Duration { seconds: 600, nanos: 0 });
    let terms = v1::CreateTokenRequest { scope: area(30.0, 40.0, 100.0), lifetime, ..terms };
    let token = cluster.token(key, terms).await.unwrap();
    let request = v1::WatchRequest { include_existing: true, ..Default::default() };
    let mut stream = Stream::open(cluster, 0, &token, request).await.unwrap();
    let ids = create(cluster, key, vec![geo(30.01, 40.0, 0.0), geo(30.0, 40.0, 0.0)]).await;
    assert_eq!(stream.next().await.1, ids[1]);
    let reason = failure(cluster, key, resuming(&stream.token)).await;
    assert_eq!(reason, Some(Reason::ResumeTokenInvalid), "it belongs to the scope");
    cluster.pass(Duration::from_secs(700));
    assert_eq!(reason_of(&stream.try_next().await.unwrap_err()), Some(Reason::CredentialExpired));
}

async fn never_leaves_a_gap_without_an_error(cluster: &Cluster) {
    let key = cluster.account("busy", 1).await;
    let mut unread = Stream::open(cluster, 1, &key, v1::WatchRequest::default()).await.unwrap();
    let first = unread.token.clone();
    let properties = [("p".to_owned(), "x".repeat(4_000))].into();
    let large = v1::Anchor { properties, ..geo(1.0, 2.0, 3.0) };
    let mut ids = Vec::new();
    for _ in 0..30 {
        ids.extend(create(cluster, &key, vec![large.clone(); 50]).await);
    }
    assert_eq!(unread.end().await, Some(Reason::WatchFellBehind));
    assert_eq!(failure(cluster, &key, resuming(&first)).await, Some(Reason::ResumeTokenExpired));
    // What the errors say to do, in responses that a stock client accepts.
    let request = v1::WatchRequest { include_existing: true, ..Default::default() };
    let mut again = Stream::open(cluster, 1, &key, request).await.unwrap();
    again.expect_all(Type::Existing, &ids).await;

    let id: anchorhold_model::AnchorId = ids[0].parse().unwrap();
    let cluster_id = core(cluster, 0).host.identity().cluster_id;
    let spec = watch_from_wire(
        cluster_id,
        id.account().0,
        None,
        None,
        Dialect::Current,
        resuming(&again.token),
    )
    .unwrap();
    let mut token = spec.resume_token.unwrap();
    let (range, position) = token.positions.spans()[0];
    token.positions.set(range, Some(WatchPosition { incarnation: 0, ..position }));
    let reason = failure(cluster, &key, resuming(&token.encode(spec.query))).await;
    assert_eq!(reason, Some(Reason::ResumeTokenLost));
    token.positions.set(anchorhold_model::KeyRange::FULL, Some(position));
    let reason = failure(cluster, &key, resuming(&token.encode(spec.query))).await;
    assert_eq!(reason, Some(Reason::ResumeTokenInvalid), "it names other accounts' keys");
}

/// Reads a gRPC-web stream over HTTP/1.1 until it has shown an anchor.
fn watch_over_grpc_web(cluster: &Cluster, key: &str, id: &str) {
    let address = cluster.nodes[3].as_ref().unwrap().addresses().client;
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let body = v1::WatchRequest { include_existing: true, ..Default::default() }.encode_to_vec();
    let head = format!(
        "POST /anchorhold.v1.WatchService/Watch HTTP/1.1\r\nhost: node\r\n\
         content-type: application/grpc-web+proto\r\nauthorization: Bearer {key}\r\n\
         content-length: {}\r\n\r\n\0\0\0\0",
        body.len() + 5
    );
    stream
        .write_all(&[head.as_bytes(), &[u8::try_from(body.len()).unwrap()], &body].concat())
        .unwrap();
    let (mut received, mut chunk) = (Vec::new(), [0; 4_096]);
    while !String::from_utf8_lossy(&received).contains(id) {
        let count = stream.read(&mut chunk).unwrap();
        assert!(0 < count, "{}", String::from_utf8_lossy(&received));
        received.extend(&chunk[..count]);
    }
}

async fn is_limited_and_ends_with_its_key(cluster: &Cluster) {
    let key = cluster.account("revoked", 1).await;
    let open = || Stream::open(cluster, 0, &key, v1::WatchRequest::default());
    let mut streams = Vec::new();
    for _ in 0..3 {
        // The streams of earlier checks may still be closing.
        streams.push(eventually("there is room", || async { open().await.ok() }).await);
    }
    assert_eq!(reason_of(&open().await.err().unwrap()), Some(Reason::Overloaded));
    streams.pop();
    let mut last = eventually("a closed stream makes room", || async { open().await.ok() }).await;
    let by_name = admin_v1::get_account_request::Account::Name("revoked".to_owned());
    let get = admin_v1::GetAccountRequest { account: Some(by_name) };
    let account = cluster.accounts(0).get_account(get).await.unwrap().into_inner().account.unwrap();
    let (account, key_id) = (account.number, account.api_keys[0].key_id.clone());
    let revoke = admin_v1::RevokeApiKeyRequest { account, key_id, ..Default::default() };
    cluster.accounts(0).revoke_api_key(revoke).await.unwrap();
    assert_eq!(last.end().await, Some(Reason::CredentialInvalid));
}

async fn resumes_elsewhere_when_its_node_stops(cluster: &mut Cluster) {
    let key = cluster.account("moved", 1).await;
    let shard = shards_of(cluster, "moved")[0];
    // Node 0 takes the writes.
    let leads = |node| core(cluster, node).host.replica(shard).map(|replica| replica.is_leader());
    let victim = (1..4).max_by_key(|node| leads(*node)).unwrap();
    let other = victim % 3 + 1;
    let mut ended = Stream::open(cluster, victim, &key, v1::WatchRequest::default()).await.unwrap();
    let mut lasting =
        Stream::open(cluster, other, &key, v1::WatchRequest::default()).await.unwrap();
    cluster.stop(victim).await;
    assert_eq!(ended.end().await, Some(Reason::NodeStopping));
    let ids = write(cluster, &key, 5, 400).await;
    lasting.expect_all(Type::Created, &ids).await;
    let mut resumed = Stream::open(cluster, other, &key, resuming(&ended.token)).await.unwrap();
    resumed.expect_all(Type::Created, &ids).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: watches through many faults"]
async fn a_watch_delivers_every_change_or_says_how_to_go_on() {
    let mut cluster = Cluster::start_with(4, |config| {
        quick(config);
        config.consensus.quiesce_after_ms = 1_000;
        config.limits.watches_max = WATCHES_MAX;
        config.limits.watch_history_bytes_max = 1 << 20;
    })
    .await;
    goes_through_a_split_and_a_merge_and_lets_shards_quiesce(&cluster).await;
    let key = cluster.account("area", 3).await;
    let ids = write(&cluster, &key, 1, 1).await;
    tokio::task::block_in_place(|| watch_over_grpc_web(&cluster, &key, &ids[0]));
    follows_anchors_into_and_out_of_an_area_until_they_expire(&cluster, &key).await;
    shows_a_token_its_scope_until_it_expires(&cluster, &key).await;
    never_leaves_a_gap_without_an_error(&cluster).await;
    is_limited_and_ends_with_its_key(&cluster).await;
    resumes_elsewhere_when_its_node_stops(&mut cluster).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_share_a_poll_miss_nothing_and_advance_without_events() {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let request = |tag: usize| {
        let filter = Some(v1::Filter { tags_all: vec![tag.to_string()], ..Default::default() });
        v1::WatchRequest { filter, ..Default::default() }
    };
    let mut streams = Vec::new();
    for tag in 0..4 {
        streams.push(Stream::open(&cluster, 0, &key, request(tag)).await.unwrap());
    }
    let (mut expected, mut revision) = ([const { Vec::new() }; 3], 0);
    for number in 0..200_usize {
        // Runs of one tag, so that the other watches lag by many batches.
        let tag = [0, 0, 0, 0, 1, 0, 0, 0, 1, 1, 2][number % 11];
        let anchor = v1::Anchor { tags: vec![tag.to_string()], ..geo(1.0, 2.0, 0.0) };
        let created = cluster.put(&key, anchor).await.unwrap();
        revision = created.revision;
        expected[tag].push(created.id);
    }
    for (stream, ids) in streams.iter_mut().zip(expected) {
        for id in ids {
            assert_eq!(stream.next().await, (Type::Created, id));
        }
    }
    let advanced = async {
        loop {
            let mark = streams[3].responses.message().await.unwrap().unwrap();
            assert_eq!(mark.events, []);
            let resumed = v1::WatchRequest { resume_token: mark.resume_token, ..request(3) };
            let token = watch_from_wire(
                core(&cluster, 0).host.identity().cluster_id,
                1,
                None,
                None,
                Dialect::Current,
                resumed,
            )
            .unwrap()
            .resume_token
            .unwrap();
            if token.positions.spans().iter().all(|(_, position)| position.revision == revision) {
                break;
            }
        }
    };
    tokio::time::timeout(PATIENCE, advanced).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sparse_tokens_come_with_existing_anchors_and_resume_without_a_gap() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 2).await;
    let existing = write(&cluster, &key, 1, 100).await;
    let request = v1::WatchRequest {
        include_existing: true,
        sparse_resume_tokens: true,
        ..Default::default()
    };
    let mut stream = Stream::open(&cluster, 0, &key, request).await.unwrap();
    stream.expect_all(Type::Existing, &existing).await;
    let token = stream.token.clone();
    assert!(!token.is_empty());
    let mut created = Vec::new();
    // On a busy machine a token may be due with any one event.
    while !stream.token.is_empty() {
        assert!(created.len() < 20, "every event has a token");
        let ids = create(&cluster, &key, vec![geo(1.0, 2.0, 0.0)]).await;
        stream.expect_all(Type::Created, &ids).await;
        created.extend(ids);
    }
    let mut resumed = Stream::open(&cluster, 0, &key, resuming(&token)).await.unwrap();
    resumed.expect_all(Type::Created, &created).await;
    drop((stream, resumed));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_searches_within_text_does_not_resume_across_finalizing() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("one", 1).await;
    let resumed = async |expression: &str, token: &str| {
        let filter = Some(v1::Filter { expression: expression.to_owned(), ..Default::default() });
        let request = v1::WatchRequest { filter, ..resuming(token) };
        let stream = Stream::open(&cluster, 0, &key, request).await;
        stream.map(|stream| stream.token).map_err(|status| reason_of(&status))
    };
    let (search, comparison) = ("quality > 0.5 OR NOT alias:'zurich'", "alias = 'zurich'");
    let searched = resumed(search, "").await.unwrap();
    let compared = resumed(comparison, "").await.unwrap();
    resumed(search, &searched).await.unwrap();

    crate::token_defaults::finalize(&cluster).await;
    assert_eq!(resumed(search, &searched).await, Err(Some(Reason::ResumeTokenExpired)));
    resumed(comparison, &compared).await.unwrap();
    resumed(search, &resumed(search, "").await.unwrap()).await.unwrap();
    cluster.stop_all().await;
}
