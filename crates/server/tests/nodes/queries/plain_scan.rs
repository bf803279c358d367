//! Seeded queries against a plain scan of what was written, through splits, merges, expiry and a lost node.

use std::collections::BTreeMap;
use std::f64::consts::PI;

use anchorhold_model::{Pose, Space};
use anchorhold_proto::convert::{pose_from_wire, region_from_wire, time_to_wire};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::expressions::{Predicate, VALUES, expression, text_of, time_of};
use super::*;
use crate::cluster::eventually;
use crate::credentials::{area, terms};
use crate::merging::{by_hand, in_order, merge_of};
use crate::privacy::texts;
use crate::splitting;

/// A city, the antimeridian and a pole.
const PLACES: [(f64, f64); 3] = [(47.0, 8.5), (-17.0, 179.95), (89.95, 30.0)];
const SCOPE_RADIUS_M: f64 = 8_000.0;

struct Model {
    cluster: Cluster,
    /// An API key, a token of `bob` in the group `red`, and the same confined to the city.
    credentials: [String; 3],
    rows: Vec<v1::Anchor>,
    random: StdRng,
}

/// A request, with the anchors that match it.
struct Case {
    node: usize,
    credential: usize,
    listing: v1::ListAnchorsRequest,
    rows: Vec<v1::Anchor>,
}

fn pose(anchor: &v1::Anchor) -> Pose {
    pose_from_wire(anchor.pose).unwrap()
}

fn degrees(anchor: &v1::Anchor) -> Option<(f64, f64)> {
    let Pose::Geo { point, .. } = pose(anchor) else { return None };
    Some((point.latitude_deg(), point.longitude_deg()))
}

/// A point of a coarse grid, so that anchors lie on each other and on the edges of regions.
fn point(random: &mut StdRng, (latitude, longitude): (f64, f64)) -> (f64, f64, f64) {
    let [north, east, up] = [20, 20, 3].map(|steps| f64::from(random.random_range(0..steps)));
    ((latitude + north / 199.0).min(90.0), (longitude + east / 199.0 + 180.0) % 360.0 - 180.0, up)
}

fn anchor(random: &mut StdRng) -> v1::Anchor {
    let place = *PLACES.choose(random).unwrap();
    let (x, y, z) = point(random, place);
    let mut anchor = geo(x, y, z);
    if random.random_ratio(1, 5) {
        anchor.pose = Some(v1::Pose::in_space(7, [x, y, z]));
    }
    anchor.properties.insert("site".to_owned(), random.random_range(0..200).to_string());
    let value = VALUES.get(random.random_range(0..10));
    anchor.properties.extend(value.map(|it| ("a b".to_owned(), (*it).to_owned())));
    let audiences: [&[&str]; 5] = [&[], &[], &["creator"], &["group:red"], &["group:red"]];
    v1::Anchor {
        tags: (0..random.random_range(0..2))
            .map(|_| random.random_range(0..9).to_string())
            .collect(),
        creator: (*["", "ann", "bob"].choose(random).unwrap()).to_owned(),
        quality: *[None, Some(0.0), Some(0.1), Some(0.7)].choose(random).unwrap(),
        audience: texts(audiences.choose(random).unwrap()),
        ..anchor
    }
}

fn region(random: &mut StdRng, is_confined: bool) -> Option<v1::Region> {
    use v1::region::Shape;
    use v1::sphere::Center;
    let place = if is_confined { PLACES[0] } else { *PLACES.choose(random).unwrap() };
    let ((x, y, z), (other_x, other_y, _)) = (point(random, place), point(random, place));
    let sphere = |center| Shape::Sphere(v1::Sphere { center: Some(center), radius_m: 6_000.0 });
    let corner = |x_m, y_m, z_m| Some(v1::LocalPoint { space: 7, x_m, y_m, z_m });
    let local_space = (!is_confined && random.random_ratio(1, 4)).then_some(7);
    let heights = random.random::<bool>().then_some(v1::HeightBand { min_m: Some(z), max_m: None });
    let axes = |[y, x]: [f64; 2]| if local_space.is_some() { [x, y] } else { [y, x] };
    let shape = match random.random_range(0..13) {
        0 | 1 => Shape::GeoRectangle(v1::GeoRectangle {
            south_deg: x.min(other_x),
            north_deg: x.max(other_x),
            west_deg: y,
            east_deg: other_y,
            height_m_min: random.random::<bool>().then_some(z),
            height_m_max: None,
        }),
        2 => sphere(Center::Geo(v1::GeoPoint { latitude_deg: x, longitude_deg: y, height_m: z })),
        3 => {
            let heights = Some(v1::HeightBand { min_m: None, max_m: Some(z) });
            sphere(Center::Horizontal(v1::HorizontalPoint {
                heights,
                ..v1::HorizontalPoint::on_earth(x, y)
            }))
        }
        4 if !is_confined => {
            Shape::LocalBox(v1::LocalBox { min: corner(x, y, z), max: corner(90.0, 180.0, 9.0) })
        }
        5 | 6 => {
            // One side is along the grid, and one across it. Across the antimeridian it passes 180.
            let ring = [[y, x], [y + 0.07, x], [y + 0.07, x - 0.07]].map(axes);
            let polygons = vec![v1::PolygonRings { rings: vec![ring.into_iter().collect()] }];
            Shape::Polygon(v1::PolygonRegion { polygons, local_space, heights })
        }
        7 => {
            let lines = vec![[[y, x], [other_y, other_x]].map(axes).into_iter().collect()];
            let radius_m = if local_space.is_some() { 0.01 } else { 900.0 };
            Shape::Corridor(v1::CorridorRegion { lines, radius_m, local_space, heights })
        }
        _ => return None,
    };
    Some(v1::Region { shape: Some(shape) })
}

fn sees(credential: usize, anchor: &v1::Anchor) -> bool {
    let is_in_scope = || {
        let (at, center) = (pose(anchor), pose(&geo(PLACES[0].0, PLACES[0].1, 0.0)));
        at.space() == Space::Earth
            && at.projection().distance_m(center.position()) <= SCOPE_RADIUS_M
    };
    let is_hidden = anchor.audience == ["creator"] && anchor.creator != "bob";
    credential == 0 || !is_hidden && (credential == 1 || is_in_scope())
}

fn tile((latitude, longitude): (f64, f64), zoom: u32) -> String {
    let (side, sine) = (f64::from(1 << zoom), latitude.to_radians().sin());
    let [x, y] = [longitude / 360.0 + 0.5, 0.5 - sine.atanh() / (2.0 * PI)];
    format!("{zoom}/{}/{}", (x * side).floor(), (y * side).floor().clamp(0.0, side - 1.0))
}

impl Model {
    async fn start(seed: u64) -> Self {
        // With four nodes one has no replica, and forwards.
        let cluster = Cluster::start_with(4, |config| {
            by_hand(config);
            config.limits.subject_calls_per_second = 0;
        })
        .await;
        let key = cluster.account("one", 1).await;
        let bob = v1::CreateTokenRequest {
            groups: texts(&["red"]),
            ..terms("bob", v1::AccessRole::Reader)
        };
        let confined = v1::CreateTokenRequest {
            scope: area(PLACES[0].0, PLACES[0].1, SCOPE_RADIUS_M),
            ..bob.clone()
        };
        let (bob, confined) = tokio::join!(cluster.token(&key, bob), cluster.token(&key, confined));
        let mut random = StdRng::seed_from_u64(seed);
        let mut anchors = Vec::from_iter((0..3_000).map(|_| anchor(&mut random)));
        let mut soon = time_to_wire(core(&cluster, 0).host.common_wall());
        soon.seconds += 900;
        anchors.iter_mut().step_by(7).for_each(|it| it.expire_time = Some(soon));
        anchors.iter_mut().enumerate().step_by(50).for_each(|(at, it)| it.alias = at.to_string());
        let rows = create(&cluster, &key, anchors).await;
        Self { cluster, credentials: [key, bob.unwrap(), confined.unwrap()], rows, random }
    }

    /// Deletes an anchor, and gives another one new values and a new audience.
    async fn write(&mut self) {
        let mut client = self.cluster.anchors(0, &self.credentials[0]);
        let [gone, changed] = [(); 2]
            .map(|()| self.rows.swap_remove(self.random.random_range(0..self.rows.len())).id);
        client.delete_anchor(v1::DeleteAnchorRequest::from(gone.as_str())).await.unwrap();
        let mut request =
            v1::UpdateAnchorRequest::from(v1::Anchor { id: changed, ..anchor(&mut self.random) });
        request.update_mask =
            Some(prost_types::FieldMask { paths: texts(&["properties", "tags", "audience"]) });
        self.rows.extend(client.update_anchor(request).await.unwrap().into_inner().anchor);
    }

    fn case(&mut self) -> Case {
        let random = &mut self.random;
        let (credential, site) =
            (random.random_range(0..3), random.random_range(0..200).to_string());
        let (filter, holds): (_, Predicate) = match random.random_range(0..6) {
            0 | 1 => (None, Box::new(|_| true)),
            2 => {
                let properties = [("site".to_owned(), site.clone())].into();
                (
                    Some(v1::Filter { properties, ..Default::default() }),
                    Box::new(move |it| it.properties["site"] == site),
                )
            }
            _ => {
                let (text, holds) = expression(random, &self.rows, 3);
                (matching(&text), holds)
            }
        };
        let region = region(random, credential == 2);
        let checked = region.clone().map(|it| region_from_wire(it).unwrap());
        let rows = self.rows.iter().filter(|it| holds(it) && sees(credential, it));
        let rows = Vec::from_iter(
            rows.filter(|it| checked.as_ref().is_none_or(|region| region.contains(&pose(it))))
                .cloned(),
        );
        let orders = ["", "create_time", "create_time desc", "update_time", "update_time desc"];
        let order_by = (*orders.choose(random).unwrap()).to_owned();
        let page_size = u32::try_from(rows.len().div_ceil(random.random_range(1..6))).unwrap();
        let listing =
            v1::ListAnchorsRequest { filter, region, order_by, page_size, ..Default::default() };
        let node = random.random_range(0..self.cluster.nodes.iter().flatten().count());
        Case { node, credential, listing, rows }
    }

    /// `between` runs after the first page.
    async fn check_listing(&self, mut case: Case, between: impl Future<Output = ()>) {
        let order_by = case.listing.order_by.clone();
        case.rows.sort_by_cached_key(|it| {
            let (field, sign) =
                order_by.strip_suffix(" desc").map_or((&*order_by, 1), |it| (it, -1));
            let time = time_of(it, field).filter(|_| !field.is_empty());
            (time.map(|(seconds, nanos)| (sign * seconds, sign * i64::from(nanos))), it.id.clone())
        });
        let mut client = self.cluster.anchors(case.node, &self.credentials[case.credential]);
        let (mut listed, mut between) = (Vec::new(), Some(between));
        while between.is_some() || !case.listing.page_token.is_empty() {
            let page = client.list_anchors(case.listing.clone()).await.unwrap().into_inner();
            assert!(page.anchors.len() <= case.listing.page_size as usize);
            listed.extend(page.anchors);
            case.listing.page_token = page.next_page_token;
            if let Some(between) = between.take() {
                between.await;
            }
        }
        assert!(listed == case.rows, "{} of {}: {:?}", listed.len(), case.rows.len(), case.listing);
    }

    async fn check_count(&mut self, case: &Case) {
        let v1::ListAnchorsRequest { region, filter, .. } = case.listing.clone();
        let group_by = *["", "", "", "creator", "properties.a b"].choose(&mut self.random).unwrap();
        let is_local =
            region.clone().is_some_and(|it| region_from_wire(it).unwrap().space() != Space::Earth);
        let tile_zoom = Some(self.random.random_range(0..36))
            .filter(|it| *it <= 24 && group_by.is_empty() && !is_local);
        let mut expected: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
        for row in &case.rows {
            let key = match (tile_zoom, degrees(row)) {
                (Some(zoom), Some(at)) => tile(at, zoom),
                (Some(_), None) => continue,
                (None, _) => text_of(row, group_by).cloned().unwrap_or_default(),
            };
            expected.entry(key).or_default().push(degrees(row).unwrap_or_default());
        }
        let request = v1::CountAnchorsRequest {
            region,
            filter,
            group_by: group_by.to_owned(),
            tile_zoom,
            ..Default::default()
        };
        let mut client = self.cluster.anchors(case.node, &self.credentials[case.credential]);
        let page = client.count_anchors(request.clone()).await.unwrap().into_inner();
        assert_eq!(page.count, expected.values().flatten().count() as u64, "{request:?}");
        expected.retain(|_, _| !group_by.is_empty() || tile_zoom.is_some());
        assert_eq!(page.groups.len(), expected.len(), "{request:?}");
        for (group, (key, points)) in page.groups.into_iter().zip(expected) {
            assert_eq!((group.key, group.count), (key, points.len() as u64), "{request:?}");
            assert_eq!(group.mean_position.is_some(), tile_zoom.is_some());
            let Some(mean) = group.mean_position else { continue };
            let north: f64 = points.iter().map(|it| it.0 - mean.latitude_deg).sum();
            let east: f64 = points.iter().map(|it| it.1 - mean.longitude_deg).sum();
            assert!(north.hypot(east) < 1e-7 * points.len() as f64, "{request:?}");
        }
    }

    async fn check_nearest(&mut self, case: &Case) {
        let (x, y, k) = (47.001_3, 8.503_7, self.random.random_range(1..12));
        let (kind, height) =
            (self.random.random_range(0..if case.credential == 2 { 2 } else { 3 }), 900.0);
        let (near, center) = match kind {
            0 => (v1::NearPoint::on_earth(x, y, height, k), v1::Pose::on_earth(x, y, height)),
            1 => (
                v1::NearPoint::horizontal(v1::HorizontalPoint::on_earth(x, y), k),
                v1::Pose::on_earth(x, y, 0.0),
            ),
            _ => (
                v1::NearPoint::horizontal(v1::HorizontalPoint::in_space(7, [x, y]), k),
                v1::Pose::in_space(7, [x, y, 0.0]),
            ),
        };
        let center = pose_from_wire(Some(center)).unwrap();
        let rows = case.rows.iter().filter(|it| pose(it).space() == center.space());
        let mut expected = Vec::from_iter(rows.map(|it| {
            let at = if kind == 0 { pose(it).position() } else { pose(it).projection() };
            (at.distance_m(center.position()).to_bits(), it.id.clone())
        }));
        expected.sort();
        let request = v1::LocateRequest {
            filter: case.listing.filter.clone(),
            require_complete: true,
            ..near.into()
        };
        let mut client = self.cluster.locates(case.node, &self.credentials[case.credential]);
        let found = client.locate(request.clone()).await.unwrap().into_inner().anchors;
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|it| it.anchor.unwrap().id)),
            Vec::from_iter(expected.into_iter().take(k as usize).map(|it| it.1)),
            "{request:?}"
        );
    }

    async fn check_random_cases(&mut self, count: usize) {
        for _ in 0..count {
            let case = self.case();
            self.check_count(&case).await;
            if case.listing.region.is_none() {
                self.check_nearest(&case).await;
            }
            self.check_listing(case, async {}).await;
            self.write().await;
        }
    }

    fn everything(&self) -> Case {
        let order_by = "update_time desc".to_owned();
        let listing = v1::ListAnchorsRequest { order_by, page_size: 700, ..Default::default() };
        Case { node: 0, credential: 0, listing, rows: self.rows.clone() }
    }
}

async fn run(seed: u64, cases: usize) {
    println!("seed {seed}");
    let mut model = Model::start(seed).await;
    let core = core(&model.cluster, 0);
    model.check_random_cases(2 * cases).await;
    let whole = in_order(&core, 1).await[0];
    let split = eventually("the shard is split", || async {
        let deadline = core.deadline(Duration::from_secs(30));
        core.split_shard(whole, None, None, &deadline).await.ok().map(drop)
    });
    model.check_listing(model.everything(), split).await;
    model.check_random_cases(cases).await;

    model.cluster.pass(Duration::from_secs(901));
    let expiry = model.rows.iter().find_map(|it| it.expire_time).unwrap();
    let nodes = || model.cluster.nodes.iter().flatten();
    eventually("the nodes agree on the new time", || async {
        nodes()
            .all(|it| expiry.seconds < time_to_wire(it.core().host.common_wall()).seconds)
            .then_some(())
    })
    .await;
    model.rows.retain(|anchor| anchor.expire_time.is_none());
    let mut client = model.cluster.anchors(0, &model.credentials[0]);
    let counted = client.count_anchors(v1::CountAnchorsRequest::default()).await.unwrap();
    assert_eq!(counted.into_inner().count, model.rows.len() as u64);
    model.check_random_cases(cases).await;

    let halves = in_order(&core, 2).await;
    let merge = eventually("the shards are merged", || async {
        if !core.catalog().merged_shards.is_empty() {
            return Some(());
        }
        // Another operator may be in its way.
        splitting::start(&core, merge_of(&core, halves[1], halves[0])).await;
        None
    });
    model.check_listing(model.everything(), merge).await;
    model.check_random_cases(cases).await;
    model.cluster.stop(3).await;
    model.check_random_cases(cases).await;
    drop(core);
    model.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_equals_a_plain_scan() {
    run(0, 12).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 1,200 random queries"]
async fn every_answer_equals_a_plain_scan_with_more_seeds() {
    for seed in 1..5 {
        run(seed, 50).await;
    }
}
