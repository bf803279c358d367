//! Searches without a height, against brute force.

use anchorhold_geometry::{Ecef, GeoPoint};
use anchorhold_model::AnchorId;
use anchorhold_proto::admin_v1::SplitShardRequest;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::{Reason, reason_of, v1};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::cluster::{ADMIN_KEY, Cluster, eventually};

const SEED: u64 = 20_261_226;
const SPACE: u32 = 4;

/// An anchor or a query: on Earth latitude, longitude and height; in the local space x, y and z.
#[derive(Clone, Debug)]
struct Spot {
    id: String,
    is_local: bool,
    at: [f64; 3],
    accuracy_m: Option<f64>,
}

impl Spot {
    fn position(&self, is_horizontal: bool) -> Ecef {
        let [a, b, height_m] = self.at;
        let height_m = if is_horizontal { 0.0 } else { height_m };
        match self.is_local {
            true => Ecef::new([a, b, height_m]),
            false => GeoPoint::new(a, b, height_m).unwrap().to_ecef(),
        }
    }

    fn anchor(&self) -> v1::Anchor {
        let [a, b, c] = self.at;
        let pose = match self.is_local {
            true => v1::Pose::in_space(SPACE, self.at),
            false => v1::Pose::on_earth(a, b, c),
        };
        let accuracy = v1::Accuracy { horizontal_m: self.accuracy_m, vertical_m: None };
        v1::Anchor {
            id: self.id.clone(),
            pose: Some(pose),
            accuracy: Some(accuracy),
            ..Default::default()
        }
    }
}

/// Hilly cities, towers whose floors share a latitude and longitude, both poles, the antimeridian, and a
/// building in a local space.
fn spots(random: &mut StdRng) -> Vec<Spot> {
    let mut places = Vec::new();
    let centers = [
        [47.37, 8.54],
        [-16.5, -68.15],
        [39.74, -104.99],
        [-16.8, 180.0],
        [90.0, 0.0],
        [-90.0, 0.0],
    ];
    for [latitude, longitude] in centers {
        for item in 0..120 {
            let latitude: f64 = latitude + random.random_range(-0.01..0.01);
            let spread = if 89.0 < latitude.abs() { 180.0 } else { 0.01 };
            let longitude: f64 = longitude + random.random_range(-spread..spread);
            let longitude = (longitude + 180.0).rem_euclid(360.0) - 180.0;
            let (latitude, ground_m) =
                (latitude.clamp(-90.0, 90.0), random.random_range(0.0..2_000.0));
            let floors = if item % 30 == 0 { 25 } else { 1 };
            places
                .extend((0..floors).map(|floor| {
                    (false, [latitude, longitude, ground_m + 3.5 * f64::from(floor)])
                }));
        }
    }
    places.extend((0..400).map(|_| {
        let [x, y, floor] = [40, 10, 8].map(|count| f64::from(random.random_range(0..count)));
        (true, [x * 2.5 - 50.0, y * 2.5, floor * 3.5])
    }));
    let accuracies = [None, None, Some(3.0), Some(40.0), Some(400.0), Some(5_000.0)];
    let spot = |(is_local, at)| Spot {
        id: String::new(),
        is_local,
        at,
        accuracy_m: *accuracies.choose(random).unwrap(),
    };
    places.into_iter().map(spot).collect()
}

#[derive(Debug)]
struct Query {
    from: Spot,
    k: usize,
    radius_m: Option<f64>,
    heights: Option<v1::HeightBand>,
    widening: Option<v1::AccuracyWidening>,
}

impl Query {
    fn random(random: &mut StdRng, spots: &[Spot]) -> Self {
        let from = spots.choose(random).unwrap().clone();
        let radius_m =
            *[None, Some(5.0), Some(150.0), Some(900.0), Some(1e6)].choose(random).unwrap();
        // Its ends are heights of anchors.
        let band = v1::HeightBand { min_m: Some(from.at[2]), max_m: Some(from.at[2] + 3.5) };
        let bands = [None, None, Some(band), Some(v1::HeightBand { max_m: None, ..band })];
        let widening = v1::AccuracyWidening {
            device_accuracy_m: random.random_range(0.0..30.0),
            anchor_accuracy_m_max: *[None, Some(0.0), Some(1e6)].choose(random).unwrap(),
        };
        let widening = (radius_m.is_some() && random.random_bool(0.4)).then_some(widening);
        let k = *[1, 10, 10, 60, 300].choose(random).unwrap();
        Self { from, k, radius_m, heights: *bands.choose(random).unwrap(), widening }
    }

    fn point(&self) -> v1::HorizontalPoint {
        let [a, b, _] = self.from.at;
        let point = match self.from.is_local {
            true => v1::HorizontalPoint::in_space(SPACE, [a, b]),
            false => v1::HorizontalPoint::on_earth(a, b),
        };
        v1::HorizontalPoint { heights: self.heights, widening: self.widening, ..point }
    }

    fn widening_m(&self, spot: &Spot) -> f64 {
        let most_m = self.widening.map_or(0.0, |one| one.anchor_accuracy_m_max.unwrap_or(1_000.0));
        spot.accuracy_m.unwrap_or(0.0).min(most_m)
    }

    /// Every match, nearest first. `more_m` is added to the radius.
    fn brute_force(&self, spots: &[Spot], is_horizontal: bool, more_m: f64) -> Vec<(f64, String)> {
        let device_m = self.widening.map_or(0.0, |widening| widening.device_accuracy_m);
        let radius_m = self.radius_m.unwrap_or(f64::INFINITY) + device_m + more_m;
        let v1::HeightBand { min_m, max_m } = self.heights.unwrap_or_default();
        let band = min_m.unwrap_or(f64::MIN)..=max_m.unwrap_or(f64::MAX);
        let mut found = Vec::new();
        for spot in spots.iter().filter(|spot| spot.is_local == self.from.is_local) {
            let distance_m =
                spot.position(is_horizontal).distance_m(self.from.position(is_horizontal));
            if band.contains(&spot.at[2]) && distance_m <= radius_m + self.widening_m(spot) {
                found.push((distance_m, spot.id.clone()));
            }
        }
        found.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        found
    }
}

struct Account {
    cluster: Cluster,
    key: String,
}

impl Account {
    async fn check(&self, query: &Query, request: v1::LocateRequest, mut all: Vec<(f64, String)>) {
        let request = v1::LocateRequest {
            require_complete: true,
            limit: u32::try_from(query.k).unwrap(),
            ..request
        };
        let mut client = self.cluster.locates(query.k % 3, &self.key);
        let reply = client.locate(request.clone()).await.unwrap().into_inner();
        let found =
            reply.anchors.into_iter().map(|one| (one.distance_m.unwrap(), one.anchor.unwrap().id));
        let has_more = query.radius_m.is_some() && query.k < all.len();
        all.truncate(query.k);
        assert_eq!((found.collect::<Vec<_>>(), reply.truncated), (all, has_more), "{request:?}");
    }

    async fn check_all_criteria(&self, spots: &[Spot], mut query: Query, random: &mut StdRng) {
        let (k, radius_m) = (u32::try_from(query.k).unwrap(), query.radius_m);
        let Query { heights, widening, .. } = query;
        let id = query.from.id.clone();
        let horizontal = heights.is_some() || widening.is_some() || random.random_bool(0.5);
        let mut others = query.brute_force(spots, horizontal, query.widening_m(&query.from));
        others.retain(|(_, other)| *other != id);
        let near = v1::NearAnchor { id, k, radius_m, horizontal, heights, widening };
        self.check(&query, near.into(), others).await;

        if random.random_bool(0.7) {
            let step = if query.from.is_local { 1.25 } else { random.random_range(0.0..0.002) };
            query.from.at[0] -= step * query.from.at[0].signum();
        }
        let mut all = query.brute_force(spots, true, 0.0);
        let near = v1::NearPoint { radius_m, ..v1::NearPoint::horizontal(query.point(), k) };
        self.check(&query, near.into(), all.clone()).await;

        let Some(radius_m) = radius_m else { return };
        let center = Some(v1::sphere::Center::Horizontal(query.point()));
        let region =
            v1::Region { shape: Some(v1::region::Shape::Sphere(v1::Sphere { center, radius_m })) };
        all.sort_by(|a, b| a.1.cmp(&b.1));
        self.check(&query, region.into(), all).await;
    }

    async fn split_at(&self, id: &str) {
        let id: AnchorId = id.parse().unwrap();
        let routes = &self.cluster.nodes[0].as_ref().unwrap().core().routes;
        eventually("the shard is split", || async {
            let shard = routes.table().of_key(id.key()).cloned()?;
            if shard.range.start == id.key() {
                return Some(());
            }
            let at = id.to_bytes().to_vec().into();
            let request = SplitShardRequest { shard_id: shard.shard_id.0, at, version: 0 };
            let mut admin = ClusterServiceClient::new(self.cluster.authorized(0, ADMIN_KEY));
            admin.split_shard(request).await.ok().map(drop)
        })
        .await;
    }

    async fn create(&self, spots: &mut [Spot]) {
        for chunk in spots.chunks_mut(1_000) {
            let batch =
                v1::BatchCreateAnchorsRequest::from(Vec::from_iter(chunk.iter().map(Spot::anchor)));
            let reply =
                self.cluster.anchors(0, &self.key).batch_create_anchors(batch).await.unwrap();
            for (spot, item) in chunk.iter_mut().zip(reply.into_inner().results) {
                let Some(v1::batch_create_anchors_result::Result::Anchor(anchor)) = item.result
                else {
                    panic!("{item:?}")
                };
                spot.id = anchor.id;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn horizontal_searches_equal_brute_force() {
    println!("seed {SEED}");
    let mut random = StdRng::seed_from_u64(SEED);
    let cluster = Cluster::start(3).await;
    let key = cluster.account("one", 6).await;
    let mut account = Account { cluster, key };
    let mut spots = spots(&mut random);
    account.create(&mut spots).await;
    // Cuts through the cities, so that answers come from several shards and from inherited indexes.
    for round in 0..4 {
        for _ in 0..40 {
            let query = Query::random(&mut random, &spots);
            account.check_all_criteria(&spots, query, &mut random).await;
        }
        account.split_at(&spots[60 + round * 216].id).await;
        // Some move to another floor and sideways.
        for spot in spots.iter_mut().skip(round).step_by(97) {
            spot.at = [spot.at[0] * (1.0 - 1e-6), spot.at[1], spot.at[2] + 7.0];
            let request = v1::UpdateAnchorRequest::from(spot.anchor());
            account.cluster.anchors(1, &account.key).update_anchor(request).await.unwrap();
        }
    }
    let mut anchors = account.cluster.anchors(0, &account.key);
    anchors.delete_anchor(v1::DeleteAnchorRequest::from(&*spots[0].id)).await.unwrap();
    let near =
        v1::LocateRequest::from(v1::NearAnchor { id: spots[0].id.clone(), ..Default::default() });
    let status = account.cluster.locates(0, &account.key).locate(near).await.unwrap_err();
    assert_eq!(reason_of(&status), Some(Reason::AnchorNotFound));
    account.cluster.stop_all().await;
}
