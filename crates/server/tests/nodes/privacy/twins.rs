//! One seeded history on two clusters, of which the first also holds anchors that a token may not see.
//! Every call of that token must have the same answer on both.

use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert::pose_from_wire;
use anchorhold_proto::v1::locate_request::Criterion;
use bytes::Bytes;
use prost::Message;
use prost_reflect::DynamicMessage;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::*;
use crate::credentials::area;
use crate::multiplex::Line;
use crate::{json, permissions, queries};

/// In different shards. The first is crowded with hidden anchors.
const PLACES: [(f64, f64); 2] = [(47.0, 8.5), (-33.9, -70.7)];
/// The anchors that calls name. The odd ones are hidden.
const SLOTS: u32 = 24;
const RADIO: &str = "radio:wifi:a4:2b:b0:c1:7e:10";
/// What differs between any two clusters, and what `docs/apps/privacy.md` lists as remaining: ids, times and
/// revisions.
const UNEQUAL: &str = "etag revision current_etag sessionToken session_token resumeToken createTime \
                       updateTime eventTime expireTime startTime keyId clusterId address";

struct Twin {
    cluster: Cluster,
    key: String,
    /// Of the subject `bob` in the group `red`, one of each kind.
    tokens: Vec<String>,
}

struct History {
    random: StdRng,
    scene: anchorhold_localization::synthetic::Scene,
    /// The last page token that a listing gave, with its request.
    listing: v1::ListAnchorsRequest,
}

fn is_hidden(slot: u32) -> bool {
    slot % 2 == 1
}

fn anchor_of(slot: u32) -> v1::Anchor {
    let (latitude, longitude) = PLACES[slot as usize / 2 % 2];
    let (creator, audience) = match slot % 8 {
        1 | 5 => ("ann", &["creator"][..]),
        3 | 7 => ("ann", &["group:blue", "group:Red"][..]),
        0 => ("bob", &["creator"][..]),
        2 => ("ann", &["group:red"][..]),
        _ => ("ann", &[][..]),
    };
    v1::Anchor {
        alias: if slot < SLOTS / 2 { format!("a{slot}") } else { String::new() },
        tags: texts(&[RADIO, if slot.is_multiple_of(3) { "x" } else { "y" }]),
        creator: creator.to_owned(),
        audience: texts(audience),
        ..geo(latitude + f64::from(slot) * 2e-5, longitude, 0.0)
    }
}

fn id_of(slot: u32) -> String {
    let pose = pose_from_wire(anchor_of(slot).pose).unwrap();
    AnchorId::derive(AccountNumber(1), &pose, RequestId(1 + u128::from(slot)), 0, 0).to_string()
}

fn link_to(anchor_id: String) -> v1::Link {
    v1::Link { anchor_id, x_m: 1.0, ..Default::default() }
}

fn without_unequal(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|name, _| !UNEQUAL.split_whitespace().any(|it| it == name));
            members.values_mut().for_each(without_unequal);
        }
        Value::Array(items) => items.iter_mut().for_each(without_unequal),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn comparable(path: &str, response: &[u8]) -> Value {
    let message = DynamicMessage::decode(json::method(path).output(), response).unwrap();
    let mut value = serde_json::to_value(message).unwrap();
    without_unequal(&mut value);
    value
}

impl Twin {
    async fn start() -> Self {
        let cluster = start(1).await;
        let key = cluster.account("app", 2).await;
        let plain = member("bob", &["red"]);
        let kinds = [
            v1::CreateTokenRequest { groups: texts(&["red"]), ..own_terms("bob") },
            v1::CreateTokenRequest { scope: area(PLACES[0].0, PLACES[0].1, 30.0), ..plain.clone() },
            only(known_ids(), plain.clone()),
            only(known_ids_with_maps(), plain.clone()),
        ];
        let mut tokens = vec![cluster.token(&key, plain).await.unwrap(); 3];
        for terms in kinds {
            tokens.push(cluster.token(&key, terms).await.unwrap());
        }
        Self { cluster, key, tokens }
    }

    /// Creates a slot's anchor, most with a map.
    async fn fill(&self, slot: u32, map: &v1::FeatureMap) {
        let mut anchors = self.cluster.anchors(0, &self.key);
        let request_id = request_id(1 + u128::from(slot));
        let mut create = v1::CreateAnchorRequest { request_id, ..anchor_of(slot).into() };
        // The next anchors of the same place: a hidden one, and a visible one.
        let targets = [(slot + 4) % SLOTS, ((slot + 8) % SLOTS) ^ 1];
        create.anchor.as_mut().unwrap().links = targets.map(|it| link_to(id_of(it))).to_vec();
        let id = anchors.create_anchor(create).await.unwrap().into_inner().anchor.unwrap().id;
        assert_eq!(id, id_of(slot));
        if slot % 3 != 2 {
            let feature_map = Some(map.clone());
            let set = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
            anchors.set_feature_map(set).await.unwrap();
        }
    }

    /// Sends a request by gRPC, as JSON, or on a shared stream.
    async fn ask(&self, path: &str, (token, wire): (usize, u8), request: Vec<u8>) -> Value {
        let (channel, token) = (self.cluster.channel(0), &self.tokens[token]);
        let multiplexed = permissions::multiplexed(path.rsplit('/').next().unwrap());
        let answer: Result<Bytes, (Reason, String)> = match (wire, multiplexed) {
            (1, _) if !path.ends_with("/Multiplex") => {
                json::call(channel, path, token, &request).await
            }
            (2, Some(method)) => {
                let answer = Line::open(channel, token).await.call(method, request).await;
                answer.map_err(|reason| (reason, String::new()))
            }
            _ => match permissions::call(channel, path, token, request).await {
                Ok(framed) => Ok(framed.slice(framed.len().min(5)..)),
                Err(status) => Err((reason(status.clone()), status.message().to_owned())),
            },
        };
        match answer {
            Ok(response) => comparable(path, &response),
            Err((reason, message)) => json!({"failed": reason.as_str(), "message": message}),
        }
    }

    async fn watch(&self) -> tonic::Streaming<v1::WatchResponse> {
        let mut watches = WatchServiceClient::new(self.cluster.authorized(0, &self.tokens[0]));
        let request = v1::WatchRequest { include_existing: true, ..Default::default() };
        watches.watch(request).await.unwrap().into_inner()
    }
}

/// The events until the existing anchors and so many with the tag `last` are in, by anchor and in order.
async fn events(watch: &mut tonic::Streaming<v1::WatchResponse>, last: usize) -> Value {
    let mut events: Vec<v1::WatchEvent> = Vec::new();
    loop {
        let response = watch.message().await.unwrap().unwrap();
        events.extend(response.events);
        let anchors = events.iter().flat_map(|event| &event.anchor);
        if !response.existing_pending && anchors.filter(|it| it.tags == ["last"]).count() == last {
            events.sort_by_key(|event| event.anchor.as_ref().unwrap().id.clone());
            let all = v1::WatchResponse { events, ..Default::default() };
            return comparable("/anchorhold.v1.WatchService/Watch", &all.encode_to_vec());
        }
    }
}

impl History {
    fn name(&mut self) -> String {
        let slot = self.random.random_range(0..SLOTS);
        if self.random.random_ratio(1, 4) { format!("alias:a{slot}") } else { id_of(slot) }
    }

    fn names(&mut self) -> Vec<String> {
        (0..self.random.random_range(1..12)).map(|_| self.name()).collect()
    }

    /// Deletes leave most visible anchors for later calls.
    fn doomed(&mut self) -> String {
        let slot = self.random.random_range(0..SLOTS);
        id_of(if self.random.random_ratio(1, 8) { slot } else { slot | 1 })
    }

    fn etag(&mut self) -> String {
        let stale = anchorhold_model::Version { incarnation: 9, revision: 9 };
        let stale = anchorhold_proto::etag::of_version(stale);
        if self.random.random_ratio(1, 3) { stale } else { String::new() }
    }

    fn request_id(&mut self) -> String {
        request_id(self.random.random())
    }

    fn place(&mut self) -> (f64, f64) {
        let (latitude, longitude) = *PLACES.choose(&mut self.random).unwrap();
        (latitude + self.random.random_range(0.0..5e-4), longitude)
    }

    fn anchor(&mut self) -> v1::Anchor {
        let (latitude, longitude) = self.place();
        let audience = *[&[][..], &["creator"], &["group:blue"]].choose(&mut self.random).unwrap();
        v1::Anchor { audience: texts(audience), ..geo(latitude, longitude, 0.0) }
    }

    fn filter(&mut self) -> Option<v1::Filter> {
        let tagged = v1::Filter { tags_all: texts(&["x"]), ..Default::default() };
        let of_ann = v1::Filter { creator: "ann".to_owned(), ..Default::default() };
        let linked = v1::Filter { linked_to: self.doomed(), ..Default::default() };
        let expressions =
            ["tags:'y' OR alias = 'a3'", "NOT quality > 0.3", "alias:'A'", "alias IN ('a1', 'a3')"];
        let expression = *expressions.choose(&mut self.random).unwrap();
        [None, None, None, queries::matching(expression), Some(tagged), Some(of_ann), Some(linked)]
            .choose(&mut self.random)
            .unwrap()
            .clone()
    }

    fn region(&mut self) -> v1::Region {
        let (south_deg, west_deg) = self.place();
        let (north_deg, east_deg) = (south_deg + 3e-4, west_deg + 1e-4);
        let west_deg = west_deg - 1e-4;
        if self.random.random() {
            let ring = [[west_deg, south_deg], [east_deg, south_deg], [east_deg, north_deg]];
            let polygons = vec![v1::PolygonRings { rings: vec![ring.into_iter().collect()] }];
            return v1::PolygonRegion { polygons, ..Default::default() }.into();
        }
        let edges =
            v1::GeoRectangle { south_deg, west_deg, north_deg, east_deg, ..Default::default() };
        v1::Region { shape: Some(v1::region::Shape::GeoRectangle(edges)) }
    }

    fn list(&mut self) -> v1::ListAnchorsRequest {
        if self.listing.page_token.is_empty() {
            let region = self.random.random::<bool>().then(|| self.region());
            let (filter, page_size) = (self.filter(), self.random.random_range(1..9));
            self.listing =
                v1::ListAnchorsRequest { region, filter, page_size, ..Default::default() };
        }
        self.listing.clone()
    }

    fn count(&mut self) -> v1::CountAnchorsRequest {
        let groupings = [("", None), ("creator", None), ("", Some(3)), ("", Some(22))];
        let (group_by, tile_zoom) = *groupings.choose(&mut self.random).unwrap();
        let (region, filter) = (self.random.random::<bool>().then(|| self.region()), self.filter());
        v1::CountAnchorsRequest {
            region,
            filter,
            group_by: group_by.to_owned(),
            tile_zoom,
            ..Default::default()
        }
    }

    fn locate(&mut self) -> v1::LocateRequest {
        let ((latitude, longitude), k) = (self.place(), self.random.random_range(1..6));
        let radius_m = self.random.random::<bool>().then_some(20.0);
        let near =
            v1::NearPoint { radius_m, ..v1::NearPoint::on_earth(latitude, longitude, 0.0, k) };
        let criterion = Some(match self.random.random_range(0..6) {
            0 => Criterion::Ids(v1::AnchorIds { ids: self.names() }),
            1 => Criterion::NearAnchor(v1::NearAnchor { id: self.name(), k, ..Default::default() }),
            2 => Criterion::Region(self.region()),
            3 => Criterion::Radio(v1::RadioIds { ids: texts(&[RADIO]) }),
            _ => Criterion::NearPoint(near),
        });
        v1::LocateRequest { criterion, filter: self.filter(), limit: k, ..Default::default() }
    }

    fn localize(&mut self) -> v1::LocalizeRequest {
        let (latitude, longitude) = self.place();
        let prior = match self.random.random_range(0..4) {
            0 => Prior::Position(v1::PositionPrior::on_earth(latitude, longitude, 20.0)),
            1 => Prior::Radio(v1::RadioIds { ids: texts(&[RADIO]) }),
            _ => Prior::Anchors(v1::AnchorIds { ids: self.names() }),
        };
        let (filter, skip_ids) = (self.filter(), vec![self.doomed()]);
        let mut request = localize::request(&self.scene, prior);
        let pose = anchorhold_proto::convert::transform_to_wire(&self.scene.anchor_from_camera);
        request.observation.as_mut().unwrap().tracking_from_camera = Some(pose);
        v1::LocalizeRequest { filter, skip_ids, include_linked: true, ..request }
    }

    fn update(&mut self, id: String, etag: String) -> v1::UpdateAnchorRequest {
        let path = *["quality", "creator", "audience"].choose(&mut self.random).unwrap();
        let update_mask = Some(prost_types::FieldMask { paths: texts(&[path]) });
        let anchor = v1::Anchor { id, etag, quality: Some(0.5), ..Default::default() };
        v1::UpdateAnchorRequest { update_mask, ..anchor.into() }
    }

    /// A request to a method. A new method of the data API needs its row here.
    fn request(&mut self, path: &str) -> Vec<u8> {
        let (id, etag, request_id) = (self.name(), self.etag(), self.request_id());
        match path.rsplit('/').next().unwrap() {
            "CreateAnchor" => {
                v1::CreateAnchorRequest { request_id, ..self.anchor().into() }.encode_to_vec()
            }
            "BatchCreateAnchors" => {
                let anchors = vec![self.anchor(), self.anchor()];
                v1::BatchCreateAnchorsRequest { request_id, ..anchors.into() }.encode_to_vec()
            }
            "GetAnchor" => v1::GetAnchorRequest::from(id.as_str()).encode_to_vec(),
            "BatchGetAnchors" => v1::BatchGetAnchorsRequest::from(self.names()).encode_to_vec(),
            "UpdateAnchor" => {
                v1::UpdateAnchorRequest { request_id, ..self.update(id, etag) }.encode_to_vec()
            }
            "BatchUpdateAnchors" => {
                let other = self.name();
                let requests = vec![self.update(id, etag), self.update(other, String::new())];
                v1::BatchUpdateAnchorsRequest { request_id, ..requests.into() }.encode_to_vec()
            }
            "DeleteAnchor" => {
                v1::DeleteAnchorRequest { id: self.doomed(), etag, request_id }.encode_to_vec()
            }
            "BatchDeleteAnchors" => {
                v1::BatchDeleteAnchorsRequest::from(vec![self.doomed(), self.doomed()])
                    .encode_to_vec()
            }
            "SetFeatureMap" => {
                let feature_map = Some(localize::map_of(&self.scene));
                v1::SetFeatureMapRequest { id, feature_map, etag, request_id, ..Default::default() }
                    .encode_to_vec()
            }
            "GetFeatureMap" => v1::GetFeatureMapRequest::from(id.as_str()).encode_to_vec(),
            "DeleteFeatureMap" => {
                v1::DeleteFeatureMapRequest { id: self.doomed(), etag, request_id }.encode_to_vec()
            }
            "ListAnchors" => self.list().encode_to_vec(),
            "CountAnchors" => self.count().encode_to_vec(),
            "Locate" => self.locate().encode_to_vec(),
            "Localize" => self.localize().encode_to_vec(),
            "BuildMap" => v1::BuildMapRequest {
                extend_anchor_id: self.doomed(),
                ..hosting::keypoint_request()
            }
            .encode_to_vec(),
            "HostAnchor" => {
                let anchor = v1::Anchor { links: vec![link_to(self.doomed())], ..self.anchor() };
                v1::HostAnchorRequest { request_id, ..hosting::host_request(anchor) }
                    .encode_to_vec()
            }
            // Their events and calls are compared by themselves.
            "Watch" | "Multiplex" => Vec::new(),
            // They name no anchor.
            "GetRoutes" | "CreateToken" | "BlockSubject" | "EraseSubject" | "ForgetErasure"
            | "ListSubjects" | "ConfirmAccess" => Vec::new(),
            _ if path.starts_with("/anchorhold.admin.") => Vec::new(),
            _ => panic!("{path} is not in this test"),
        }
    }

    /// Changes a hidden anchor. One with an alias stays: that it was taken is not hidden.
    async fn change_hidden(&mut self, twin: &Twin) {
        let (slot, key) = (self.random.random_range(0..SLOTS) | 1, &twin.key);
        if SLOTS / 2 <= slot && self.random.random_ratio(1, 6) {
            let delete = v1::DeleteAnchorRequest::from(id_of(slot).as_str());
            drop(twin.cluster.anchors(0, key).delete_anchor(delete).await);
        } else {
            let audience = texts(&[*["creator", "group:blue"].choose(&mut self.random).unwrap()]);
            let changed =
                v1::Anchor { id: id_of(slot), quality: Some(0.25), audience, ..anchor_of(slot) };
            let changed = twin.cluster.change(key, changed, "*").await;
            assert!(matches!(changed, Ok(_) | Err(Reason::AnchorNotFound)), "{changed:?}");
        }
    }

    /// Gives an anchor of both twins another audience, which may hide it or show it again.
    async fn change_audience(&mut self, twins: [&Twin; 2]) {
        let slot = self.random.random_range(SLOTS / 2..SLOTS) & !1;
        let audiences: [&[&str]; 4] =
            [&[], &["group:red"], &["group:blue", "group:red"], &["creator"]];
        let audience = texts(audiences.choose(&mut self.random).unwrap());
        let changed = v1::Anchor { id: id_of(slot), audience, ..Default::default() };
        for twin in twins {
            let changed = twin.cluster.change(&twin.key, changed.clone(), "audience").await;
            assert!(matches!(changed, Ok(_) | Err(Reason::AnchorNotFound)), "{changed:?}");
        }
    }
}

async fn run(seed: u64, rounds: usize) {
    let (mut with, mut without) = tokio::join!(Twin::start(), Twin::start());
    let (random, scene) = (StdRng::seed_from_u64(seed), localize::recipe().scene(1).unwrap());
    let mut history = History { random, scene, listing: v1::ListAnchorsRequest::default() };
    let mut watches = [with.watch().await, without.watch().await];
    for watch in &mut watches {
        events(watch, 0).await;
    }
    let map = localize::map_of(&history.scene);
    for slot in 0..SLOTS {
        with.fill(slot, &map).await;
        if !is_hidden(slot) {
            without.fill(slot, &map).await;
        }
    }
    // So many that listings follow the index.
    for _ in 0..3 {
        let crowd = (0..1_000).map(|at| v1::Anchor {
            audience: texts(&["creator"]),
            ..geo(PLACES[0].0 + f64::from(at) * 5e-7, PLACES[0].1, 0.0)
        });
        let crowd = v1::BatchCreateAnchorsRequest::from(Vec::from_iter(crowd));
        with.cluster.anchors(0, &with.key).batch_create_anchors(crowd).await.unwrap();
    }
    let mut answered = 0;
    for round in 0..rounds {
        let mut paths = Vec::from_iter(permissions::methods().into_iter().map(|it| it.0));
        paths.retain(|path| round == 0 || !path.contains(".admin."));
        let searches = ["/Locate", "/ListAnchors", "/CountAnchors"];
        let searches = paths.iter().filter(|it| searches.iter().any(|name| it.ends_with(name)));
        paths.extend(Vec::from_iter(searches.cycle().take(12).cloned()));
        paths.shuffle(&mut history.random);
        history.change_hidden(&with).await;
        history.change_audience([&with, &without]).await;
        for path in paths {
            let request = history.request(&path);
            let how = (
                history.random.random_range(0..with.tokens.len()),
                history.random.random_range(0..3),
            );
            let (one, other) = tokio::join!(
                with.ask(&path, how, request.clone()),
                without.ask(&path, how, request)
            );
            assert_eq!(one, other, "seed {seed}, round {round}, {path}, token and wire {how:?}");
            answered += usize::from(one.get("failed").is_none());
            if path.ends_with("/ListAnchors") {
                history.listing.page_token = one["nextPageToken"].as_str().unwrap_or("").to_owned();
            }
        }
    }
    assert!(10 * rounds < answered, "seed {seed}: only {answered} calls were answered");
    let mut seen = Vec::new();
    for (twin, watch) in [&with, &without].into_iter().zip(&mut watches) {
        for (number, (latitude, longitude)) in (1_000..).zip(PLACES) {
            let last = v1::Anchor { tags: texts(&["last"]), ..geo(latitude, longitude, 0.0) };
            let last = v1::CreateAnchorRequest { request_id: request_id(number), ..last.into() };
            twin.cluster.anchors(0, &twin.key).create_anchor(last).await.unwrap();
        }
        seen.push([events(watch, 2).await, events(&mut twin.watch().await, 2).await]);
    }
    assert_eq!(seen[0], seen[1], "seed {seed}, Watch");
    drop(watches);
    tokio::join!(with.cluster.stop_all(), without.cluster.stop_all());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_answer_to_a_token_depends_on_anchors_that_it_may_not_see() {
    let seeds = if std::env::var_os("ANCHORHOLD_LONG").is_some() { 20 } else { 1 };
    for seed in 0..seeds {
        run(seed, 16).await;
    }
}

/// Every page of two ordered listings and of a count, for each kind of token.
async fn pages(twin: &Twin) -> Vec<Value> {
    let mut pages = Vec::new();
    for token in 2..twin.tokens.len() {
        for order_by in ["create_time", "update_time desc", ""] {
            let mut next = Some(String::new());
            while let Some(page_token) = next {
                let (method, request) = if order_by.is_empty() {
                    let group_by = "properties.text".to_owned();
                    (
                        "Count",
                        v1::CountAnchorsRequest { group_by, page_token, ..Default::default() }
                            .encode_to_vec(),
                    )
                } else {
                    let (order_by, filter) = (order_by.to_owned(), queries::matching("tags:'x'"));
                    (
                        "List",
                        v1::ListAnchorsRequest {
                            order_by,
                            filter,
                            page_size: 50,
                            page_token,
                            ..Default::default()
                        }
                        .encode_to_vec(),
                    )
                };
                let path = format!("/anchorhold.v1.AnchorService/{method}Anchors");
                let page = twin.ask(&path, (token, 0), request).await;
                next = page["nextPageToken"].as_str().map(str::to_owned);
                pages.push(page);
            }
        }
    }
    pages
}

/// An order's page tokens hold times, which differ between two clusters. So one cluster is its own twin.
#[tokio::test(flavor = "multi_thread")]
async fn no_order_or_page_token_changes_when_the_hidden_anchors_go() {
    let mut twin = Twin::start().await;
    let (mut anchors, mut hidden) = (twin.cluster.anchors(0, &twin.key), Vec::new());
    for batch in 0..10 {
        // The long values fill a page of the count within a shard.
        let slots = (batch..1_100).step_by(10).map(|slot| v1::Anchor {
            properties: [("text".to_owned(), format!("{slot:4000}"))].into(),
            ..anchor_of(slot)
        });
        let request = v1::BatchCreateAnchorsRequest::from(Vec::from_iter(slots));
        for item in anchors.batch_create_anchors(request).await.unwrap().into_inner().results {
            let Some(v1::batch_create_anchors_result::Result::Anchor(anchor)) = item.result else {
                panic!("{item:?}");
            };
            hidden.extend(is_hidden(batch).then_some(anchor.id));
        }
    }
    let with = pages(&twin).await;
    let has_token =
        |name| with.iter().any(|it| it.get(name).and(it.get("nextPageToken")).is_some());
    assert!(has_token("groups") && has_token("anchors"));
    assert_eq!(with.last().unwrap()["failed"], "PERMISSION_DENIED", "a count by known ids");
    anchors.batch_delete_anchors(v1::BatchDeleteAnchorsRequest::from(hidden)).await.unwrap();
    let left = anchors.count_anchors(v1::CountAnchorsRequest::default()).await.unwrap();
    assert_eq!(left.into_inner().count, 550);
    assert!(with == pages(&twin).await);
    twin.cluster.stop_all().await;
}
