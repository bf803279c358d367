//! What a polygon and a corridor cost, in rows that are read and in tests of boxes and summaries.

use std::sync::Arc;

use anchorhold_geometry::{GeoPoint, Orientation};
use anchorhold_localization::ForestConfig;
use anchorhold_model::{Anchor, AnchorId, KeyRange, Pose, RequestId, Space};
use anchorhold_proto::convert::{FilterSpec, RegionSpec, region_from_wire};
use anchorhold_proto::query::Grouping;
use anchorhold_proto::v1;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::world::World;
use super::{ACCOUNT, SHAPE_TESTS, anchor};
use crate::search::{Context, Listing, TimeLimit, count, list};

/// `ANCHORS=1000000` runs the same tests with more.
fn size() -> u32 {
    std::env::var("ANCHORS").map_or(40_000, |text| text.parse().unwrap())
}

/// Anchors all over the square degree north-east of 0, 0.
fn square() -> World {
    let (mut world, mut random) = (World::new(ForestConfig::default()), StdRng::seed_from_u64(1));
    for item in 0..size() {
        let point = GeoPoint::new(random.random(), random.random(), 0.0).unwrap();
        let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
        let id = AnchorId::derive(ACCOUNT, &pose, RequestId(1), item, 0);
        let anchor = Anchor { id, pose, ..Arc::unwrap_or_clone(anchor(0, 0.0, None)) };
        world.rows.insert(id, anchor.into());
    }
    world.restart();
    world
}

fn route(radius_m: f64) -> RegionSpec {
    let lines = vec![[[0.0, 0.0], [1.0, 1.0]].into_iter().collect()];
    region_from_wire(v1::CorridorRegion { lines, radius_m, ..Default::default() }.into()).unwrap()
}

fn polygon(ring: [[f64; 2]; 4]) -> RegionSpec {
    let polygons = vec![v1::PolygonRings { rings: vec![ring.into_iter().collect()] }];
    region_from_wire(v1::PolygonRegion { polygons, ..Default::default() }.into()).unwrap()
}

/// The anchors found, the rows read and the tests of the shape: of a listing, and of a count.
fn cost(world: &World, region: &RegionSpec) -> [[usize; 3]; 2] {
    let (ranges, filter) = (&[KeyRange::of_space(ACCOUNT, Space::Earth)], &FilterSpec::default());
    let query = Listing { ranges, space: None, region: Some(region), filter, limit: usize::MAX };
    let (context, index, sight) = (world.context(), Some(&world.index), &mut world.sight());
    let spent = |found: usize| [found, world.read.take().len(), SHAPE_TESTS.take()];
    let listed = spent(list::page(context, index, 0, &query, sight, &|| {}).unwrap().0.len());
    let counts = count::page(context, index, &query, &Grouping::Total, sight).unwrap().0;
    [listed, spent(counts.into_wire().count.try_into().unwrap())]
}

#[test]
fn a_thin_diagonal_costs_its_own_anchors_and_not_those_of_its_bounding_rectangle() {
    let world = square();
    // As wide as anchors are apart, so that it crosses the most leaves for each anchor that it finds.
    let width_deg = f64::from(size()).sqrt().recip();
    let strip = [[0.0, 0.0], [width_deg, 0.0], [1.0 + width_deg, 1.0], [1.0, 1.0]];
    for region in [route(width_deg * 111_000.0 / 2.0), polygon(strip)] {
        let expected = world.live().filter(|anchor| region.holds(anchor)).count();
        let [[listed, rows, tests], [counted, rows_of_count, _]] = cost(&world, &region);
        println!("{expected} of {} anchors: {rows} rows, {tests} tests", size());
        assert!(150 < expected && [listed, counted] == [expected; 2]);
        assert!((expected..expected + expected / 20).contains(&rows), "{rows} rows");
        assert!(rows_of_count < expected / 20, "{rows_of_count} rows");
        assert!(tests < 12 * expected, "{tests} tests for {expected} anchors");
    }
    let half = polygon([[-1.0, -1.0], [2.0, -1.0], [2.0, 2.0], [0.5, 0.5]]);
    let (ranges, filter) = (&[KeyRange::of_account(ACCOUNT)], &FilterSpec::default());
    let query = Listing { ranges, space: None, region: Some(&half), filter, limit: 0 };
    let (index, sight) = (Some(&world.index), &mut world.sight());
    let counts = count::page(world.context(), index, &query, &Grouping::Total, sight).unwrap().0;
    let (count, tests) = (counts.into_wire().count, SHAPE_TESTS.take() as u64);
    assert!(u64::from(size()) < 3 * count && 4 * tests < count, "{tests} tests for {count}");
}

struct Passed;

impl TimeLimit for Passed {
    fn has_passed(&self) -> bool {
        true
    }

    fn three_quarters(&self) -> Box<dyn TimeLimit> {
        Box::new(Self)
    }
}

#[test]
fn a_listing_of_a_shape_that_finds_nothing_ends_its_page_at_the_deadline() {
    let (world, region) = (square(), route(0.001));
    let (ranges, filter) = (&[KeyRange::of_account(ACCOUNT)], &FilterSpec::default());
    let query = Listing { ranges, space: None, region: Some(&region), filter, limit: 10 };
    let context = Context { deadline: &Passed, ..world.context() };
    let page = list::page(context, Some(&world.index), 0, &query, &mut world.sight(), &|| {});
    let (anchors, next) = page.unwrap();
    assert!(anchors.is_empty() && next.is_some());
}
