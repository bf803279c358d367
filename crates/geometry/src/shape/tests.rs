use geo::{
    Distance as _, Euclidean, Geodesic, InterpolatePoint as _, Intersects as _, Line, LineString,
    Point, Polygon, Validation as _,
};
use proptest::prelude::*;

use super::*;

fn polygon(rings: &[&[Vertex]]) -> Result<Shape, ShapeError> {
    let rings = rings.iter().map(|ring| ring.to_vec()).collect();
    Shape::new(Surface::Earth, Outline::Polygons(vec![rings]))
}

fn corridor(surface: Surface, line: &[Vertex], radius_m: f64) -> Result<Shape, ShapeError> {
    Shape::new(surface, Outline::Corridor { lines: vec![line.to_vec()], radius_m })
}

fn square([x, y]: Vertex, side: f64) -> [Vertex; 4] {
    [[x, y], [x + side, y], [x + side, y + side], [x, y + side]]
}

/// A ring of whole numbers around a center, so that many points lie exactly on its edges.
fn star([x, y]: Vertex, radii: &[f64]) -> Vec<Vertex> {
    let step = std::f64::consts::TAU / radii.len() as f64;
    let corners =
        radii.iter().enumerate().map(|(at, radius)| ((at as f64 * step).sin_cos(), radius));
    corners.map(|((sin, cos), it)| [x + (it * cos).round(), y + (it * sin).round()]).collect()
}

#[track_caller]
fn check(shape: &Shape, inside: &[Vertex], outside: &[Vertex]) {
    for point in inside {
        assert!(shape.contains(*point), "{point:?} is inside");
    }
    for point in outside {
        assert!(!shape.contains(*point), "{point:?} is outside");
    }
}

#[test]
fn the_edges_of_a_polygon_and_of_its_holes_belong_to_it() {
    let shape = polygon(&[&square([0.0, 0.0], 10.0), &square([2.0, 2.0], 2.0)]).unwrap();
    let inside = [[0.0, 0.0], [10.0, 5.0], [2.0, 3.0], [4.0, 4.0], [5.0, 5.0]];
    check(&shape, &inside, &[[3.0, 3.0], [10.0_f64.next_up(), 5.0], [2.0_f64.next_up(), 3.0]]);
}

#[test]
fn polygons_may_overlap_and_one_may_fill_the_hole_of_another() {
    let ring = |corner, side| square(corner, side).to_vec();
    let polygons = vec![
        vec![ring([0.0, 0.0], 10.0), ring([2.0, 2.0], 6.0)],
        vec![ring([4.0, 4.0], 1.0)],
        vec![ring([9.0, 9.0], 5.0)],
    ];
    let shape = Shape::new(Surface::Plane, Outline::Polygons(polygons)).unwrap();
    check(&shape, &[[4.5, 4.5], [9.5, 9.5], [13.0, 13.0]], &[[3.0, 3.0], [364.5, 4.5]]);
}

#[test]
fn longitudes_wrap_and_a_pole_has_all_of_them() {
    for west in [170.0, -190.0, 530.0, -3_790.0] {
        let shape = polygon(&[&square([west, 0.0], 20.0), &square([-176.0, 4.0], 2.0)]).unwrap();
        let inside = [[170.0, 0.0], [-180.0, 5.0], [-170.0, 20.0]];
        check(&shape, &inside, &[[0.0, 5.0], [169.9, 5.0], [-169.9, 5.0], [-175.0, 5.0]]);
    }
    check(&polygon(&[&square([170.0, 0.0], 10.0)]).unwrap(), &[[-180.0, 5.0]], &[[-179.9, 5.0]]);
    let cap = polygon(&[&[[-180.0, 80.0], [180.0, 80.0], [180.0, 90.0], [-180.0, 90.0]]]).unwrap();
    check(&cap, &[[0.0, 80.0], [-180.0, 85.0], [33.0, 90.0]], &[[0.0, 79.9], [0.0, -90.0]]);
    let wedge = polygon(&[&[[10.0, -80.0], [20.0, -80.0], [15.0, -90.0]]]).unwrap();
    check(&wedge, &[[-100.0, -90.0]], &[[-100.0, -89.999], [15.0, 90.0]]);
}

#[test]
fn a_corridor_takes_the_short_way_across_the_antimeridian_and_over_a_pole() {
    let line = [[179.0, 0.0], [180.0, 0.0], [-180.0, 0.0], [-179.0, 0.0]];
    let shape = corridor(Surface::Earth, &line, 1_000.0).unwrap();
    // A degree of latitude has 110,574 m there, and one of longitude 111,319 m.
    let inside = [[-180.0, 0.009_043], [178.991_017, 0.0]];
    check(&shape, &inside, &[[-180.0, 0.009_044], [178.991_016, 0.0], [0.0, 0.0]]);
    let shape = corridor(Surface::Earth, &[[0.0, 89.0], [180.0, 89.0]], 1_000.0).unwrap();
    check(&shape, &[[77.0, 90.0], [90.0, 89.991_05]], &[[90.0, 89.991_04], [90.0, 89.0]]);
    let shape = corridor(Surface::Plane, &[[0.0, 0.0], [10.0, 0.0]], 5.0).unwrap();
    check(&shape, &[[3.0, 5.0], [13.0, -4.0]], &[[3.0, 5.000_000_1], [14.0, 4.0]]);
}

#[test]
fn the_nearest_edge_on_the_ellipsoid_decides_for_a_corridor() {
    // The eastern edge is nearer in degrees, but 1,000.8 m away, and the northern one 999.9 m.
    let line = [[0.008_99, -1.0], [0.008_99, 0.009_043], [-0.008, 0.009_043]];
    let shape = corridor(Surface::Earth, &line, 1_000.0).unwrap();
    check(&shape, &[[0.0, 0.0]], &[[0.0, -0.000_002]]);
}

#[test]
fn holes_are_refused_if_their_check_would_compare_every_vertex_with_every_edge() {
    let teeth = (0..2_000).map(f64::from).flat_map(|x| [[x, 0.0], [x + 1e5, 1e5]]);
    let comb = Vec::from_iter(teeth.chain([[2e5, 1e5], [2e5, -1.0], [0.0, -1.0]]));
    let circle = star([0.0, 0.0], &vec![9e5; 4_000]);
    let with_holes = |outer: &[Vertex]| {
        let holes = (0..1_400).map(|at| square([9e4 + 2.0 * f64::from(at), 10.0], 1.0).to_vec());
        let rings = [outer.to_vec()].into_iter().chain(holes).collect();
        Shape::new(Surface::Plane, Outline::Polygons(vec![rings])).map(|it| it.vertices())
    };
    assert_eq!(with_holes(&circle), Ok(9_600));
    assert!(with_holes(&comb).unwrap_err().problem.contains("too many long edges"));
}

#[test]
fn a_bad_outline_is_refused_with_its_position() {
    let refusal = |shape: Result<Shape, ShapeError>| shape.unwrap_err().to_string();
    let bow_tie = [[0.0, 0.0], [0.0, 0.0], [2.0, 2.0], [2.0, 0.0], [0.0, 2.0]];
    assert_eq!(
        refusal(polygon(&[&square([-5.0, -5.0], 10.0), &bow_tie])),
        "polygons[0].rings[1]: crosses or touches itself: the edge from vertex 1 [0.0, 0.0] meets \
         the edge from vertex 3 [2.0, 0.0]"
    );
    let wide = [[170.0, 0.0], [-170.0, 0.0], [-170.0, 9.0], [170.0, 9.0]];
    let spiral = Vec::from_iter((0..9).map(|it| [100.0 * f64::from(it), f64::from(it * it)]));
    for (shape, expected) in [
        (polygon(&[&wide]), "vertex 0 [170.0, 0.0] to vertex 1 [-170.0, 0.0] could go either way"),
        (polygon(&[&spiral]), "vertex 8 [800.0, 64.0]"),
        (polygon(&[]), "polygons[0].rings[0]: must have at least 3"),
        (polygon(&[&[[0.0, 0.0], [1.0, 1.0], [0.0, 0.0]]]), "must have at least 3"),
        (polygon(&[&[[0.0, 0.0], [1.0, 1.0], [2.0, 2.0]]]), "touches itself"),
        (polygon(&[&square([0.0, 85.0], 10.0)]), "vertex 2 [10.0, 95.0] must be a longitude"),
        (polygon(&[&square([f64::NAN, 0.0], 1.0)]), "vertex 0 [NaN, 0.0] must be"),
        (polygon(&[&square([0.0, 0.0], 1.0), &square([5.0, 0.0], 1.0)]), "is outside ring 0"),
        (Shape::new(Surface::Earth, Outline::Polygons(Vec::new())), "polygons: must not be empty"),
        (corridor(Surface::Earth, &[[0.0, 0.0]], 1.0), "lines[0]: must have at least 2"),
        (corridor(Surface::Earth, &[[0.0, 10.0], [180.0, -10.0]], 1.0), "could go either way"),
        (corridor(Surface::Plane, &[[0.0, 0.0], [0.0, 2e6]], 1.0), "vertex 1 [0.0, 2000000.0]"),
        (corridor(Surface::Plane, &vec![[0.0; 2]; VERTICES_MAX + 1], 1.0), "10001 vertices"),
    ] {
        let refusal = refusal(shape);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn the_vertex_that_closes_a_ring_does_not_count() {
    let radii = Vec::from_iter((0..VERTICES_MAX).map(|at| [9e5, 1e5][at % 2]));
    let mut ring = star([0.0, 0.0], &radii);
    ring.push(ring[0]);
    let of =
        |ring: &[Vertex]| Shape::new(Surface::Plane, Outline::Polygons(vec![vec![ring.to_vec()]]));
    check(&of(&ring).unwrap(), &[[0.0, 0.0], [9e5, 0.0]], &[[9e5, 1.0]]);
    ring.insert(0, ring[0]);
    assert!(of(&ring).unwrap_err().problem.starts_with("10001 vertices"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn the_sweep_refuses_the_rings_that_geo_refuses(
        corners in prop::collection::vec([0..5_u8, 0..5_u8], 4..9),
    ) {
        let mut ring = Vec::from_iter(corners.iter().map(|corner| corner.map(f64::from)));
        ring.dedup();
        prop_assume!(3 < polygon::open(&ring).len());
        let is_valid = Polygon::new(LineString::from(ring.clone()), Vec::new()).is_valid();
        prop_assert_eq!(polygon(&[&ring]).is_ok(), is_valid);
    }
}

proptest! {
    #[test]
    fn a_polygon_selects_what_geo_selects_without_an_index(
        center in prop::sample::select(vec![[0.0, 0.0], [180.0, 10.0], [-175.0, -69.0]]),
        outer in prop::collection::vec(12.0..20.0, 8..40),
        hole in prop::collection::vec(3.0..7.0, 4..9),
        is_reversed: bool,
    ) {
        let (mut outer, hole) = (star(center, &outer), star(center, &hole));
        if is_reversed {
            outer.reverse();
        }
        let plain = Polygon::new(LineString::from(outer.clone()), vec![hole.clone().into()]);
        prop_assume!(plain.is_valid());
        let shape = polygon(&[&outer, &hole]).unwrap();
        for step in 0..41 * 41 {
            let [x, y] = [center[0] + f64::from(step / 41 - 20), center[1] + f64::from(step % 41 - 20)];
            let (wrapped, expected) = ((x + 180.0).rem_euclid(360.0) - 180.0, plain.intersects(&Point::new(x, y)));
            prop_assert_eq!(shape.contains([wrapped, y]), expected, "{} {}", x, y);
            let side = shape.side([[wrapped - 1.5, y - 0.5], [wrapped, y + 1.0]]);
            prop_assert_ne!(side, if expected { Side::Outside } else { Side::Inside });
        }
    }

    #[test]
    fn a_corridor_on_earth_selects_what_a_search_along_its_geodesic_selects(
        x in prop_oneof![Just(179.999), -180.0..180.0],
        y in prop_oneof![Just(89.999), Just(-90.0), -90.0..90.0],
        (bearing, length_m) in (0.0..360.0, 0.0..2_000.0),
        (share, turn, distance_m) in (-0.2..1.2, 0.0..360.0, 0.0..300.0),
    ) {
        use geo::Destination as _;
        let start = Point::new(x, y);
        let end = Geodesic.destination(start, bearing, length_m);
        let point = Geodesic.destination(Geodesic.destination(start, bearing, share * length_m), turn, distance_m);
        let gap_m = |share| Geodesic.distance(point, Geodesic.point_at_ratio_between(start, end, share));
        let (mut low, mut high) = (0.0_f64, 1.0);
        for _ in 0..40 {
            let third = (high - low) / 3.0;
            if gap_m(low + third) < gap_m(high - third) { high -= third } else { low += third }
        }
        let (line, point) = ([[x, y], [end.x(), end.y()]], [point.x(), point.y()]);
        for (radius_m, expected) in [(gap_m(low) + 0.005, true), (gap_m(low) - 0.005, false)] {
            prop_assume!(0.0 < radius_m);
            let shape = corridor(Surface::Earth, &line, radius_m).unwrap();
            prop_assert_eq!(shape.contains(point), expected);
            for size in [0.0, 1e-5, 1e-3, 1.0] {
                let side = shape.side([[point[0] - size, (point[1] - size).max(-90.0)], point]);
                prop_assert_ne!(side, if expected { Side::Outside } else { Side::Inside });
            }
        }
    }

    #[test]
    fn a_corridor_on_a_plane_selects_what_geo_measures(
        line in prop::collection::vec([-50.0..50.0, -50.0..50.0], 2..20),
        points in prop::collection::vec([-60.0..60.0, -60.0..60.0], 50),
        radius_m in 0.1..20.0,
    ) {
        let shape = corridor(Surface::Plane, &line, radius_m).unwrap();
        for point in points {
            let mut edges = line.windows(2).map(|ends| Line::new(ends[0], ends[1]));
            let expected = edges.any(|edge| Euclidean.distance(&Point::from(point), &edge) <= radius_m);
            prop_assert_eq!(shape.contains(point), expected);
            let side = shape.side([point, point.map(|it| it + 2.0)]);
            prop_assert_ne!(side, if expected { Side::Outside } else { Side::Inside });
        }
    }
}
