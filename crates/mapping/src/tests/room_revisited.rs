//! Extends the map of a room of synthetic keypoints, after its furniture or its light has changed.
//!
//! The anchor is at the origin, on an old wall. A cart stands to its right, and a new wall follows beyond that.

use std::ops::Range;

use anchorhold_localization::synthetic::descriptors;
use anchorhold_localization::visit::{Verdict, choose, starts};
use anchorhold_localization::{Candidate, DescriptorKind};

use super::*;
use crate::numbers::to_f32;

/// Points, each with the index of its descriptor.
type Things = Vec<(Vector3<f64>, usize)>;

const POINTS_MAX: usize = 4_000;
const CART_X_M: f64 = 2.2;
const NEW_WALL_X_M: f64 = 6.0;

/// Points in a box that is 1.6 m high, at these ranges of x and z.
fn things(looks: Range<usize>, [left, right]: [f64; 2], [back, front]: [f64; 2]) -> Things {
    let mut random = Random(looks.start as u64);
    let mut point = || {
        let [x, y, z] =
            [(left, right), (-0.8, 0.8), (back, front)].map(|(a, b)| random.between(a, b));
        Vector3::new(x, y, z)
    };
    looks.map(|look| (point(), look)).collect()
}

fn old_wall() -> Things {
    things(0..500, [-1.4, 1.4], [-0.3, 0.0])
}

fn cart(moved_m: f64) -> Things {
    things(500..1_100, [-0.5, 0.5].map(|x| x + CART_X_M + moved_m), [0.0, 0.5])
}

fn new_wall() -> Things {
    things(1_100..1_600, [-1.4, 1.4].map(|x| x + NEW_WALL_X_M), [-0.3, 0.0])
}

fn room(moved_m: f64) -> Things {
    [old_wall(), cart(moved_m), new_wall()].concat()
}

/// A camera that faces the walls from 2.5 m.
fn facing(x_m: f64) -> Isometry3<f64> {
    Translation3::new(x_m, 0.0, 0.0) * orbit(0.0, 2.5)
}

fn seen(things: &Things, pose: &Isometry3<f64>) -> Features {
    static LOOKS: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
    let looks = LOOKS.get_or_init(|| descriptors(DescriptorKind::RootSift, POINTS_MAX, 0, 1).0);
    let (lens, mut random) = (camera(320, 240), Random(pose.translation.x.to_bits()));
    let (mut keypoints, mut rows) = (Vec::new(), Vec::new());
    for (point, look) in things {
        let pixel = lens.project(&pose.inverse_transform_point(&(*point).into()).coords);
        if let Some(pixel) = pixel.filter(|pixel| lens.contains(*pixel)) {
            keypoints.push(pixel.map(|at| to_f32(at + random.between(-0.1, 0.1))));
            let row = looks[128 * look..][..128].iter();
            rows.extend(
                row.map(|bin| bin.saturating_add(numbers::to_u8(random.between(0.0, 6.0)))),
            );
        }
    }
    Features::new(DescriptorKind::RootSift, keypoints, rows).unwrap()
}

/// Three frames around each stop, with poses that are `off_m` too far to the right.
fn pass(things: &Things, stops_m: &[f64], off_m: f64) -> Triangulated {
    let places = stops_m.iter().flat_map(|x_m| [-0.2, 0.0, 0.2].map(|by| x_m + by));
    let views = places.map(|x_m| view(facing(x_m + off_m), &seen(things, &facing(x_m))));
    triangulated(views.collect()).unwrap()
}

/// How far off the pose of a frame is, in whole centimeters. `None` unless it is trusted.
fn error_cm(map: &LandmarkMap, things: &Things, x_m: f64) -> Option<usize> {
    let (map, pose) = (PreparedMap::new(map.clone()), facing(x_m));
    let query = Query::new(seen(things, &pose), camera(320, 240), 0.0, None).unwrap();
    let mut judge = |Candidate { map, .. }: Candidate<'_>| {
        let pose = localize(&query, map, None, &LocalizeConfig::default(), 0).ok();
        let doubt = pose.as_ref().and_then(|found| Trust::of(&query, map, found).doubt);
        Some(Verdict { pose, doubt })
    };
    let whole = Candidate { map: &map, gravity: None };
    let verdict = choose(&query, whole, &judge(whole)?, &mut judge, &|| false)?;
    let error_m = pose.inv_mul(&verdict.trusted()?.anchor_from_camera).translation.vector.norm();
    Some(numbers::to_usize(100.0 * error_m))
}

fn is_right(map: &LandmarkMap, things: &Things, x_m: f64) -> bool {
    error_cm(map, things, x_m).is_some_and(|error_cm| error_cm <= 2)
}

/// The new wall is found, and so is each place that was before: also if the cart is pushed back.
#[track_caller]
fn check_kept(first: &LandmarkMap, grown: &LandmarkMap, moved_m: f64, case: &str) {
    assert!(is_right(first, &room(moved_m), 0.0), "{case}");
    for (moved_m, things) in [0.0, moved_m].map(|by| (by, room(by))) {
        let places = [-0.4, 0.0, 0.4, 0.8, 1.2, 1.6, CART_X_M];
        let kept = places.into_iter().filter(|x_m| is_right(first, &things, *x_m));
        for x_m in kept.chain([NEW_WALL_X_M]) {
            let error_cm = error_cm(grown, &things, x_m);
            let is_kept = error_cm.is_some_and(|it| it <= 2);
            assert!(is_kept, "{case}: at {x_m} m with the cart at {moved_m} m: {error_cm:?}");
        }
    }
}

/// Each place of these rooms that was right is still so. Some are not if the visits are taken for one.
#[track_caller]
fn check_none_lost(first: &LandmarkMap, grown: &LandmarkMap, rooms: &[Things]) {
    let (positions, descriptors) = (grown.positions().to_vec(), grown.descriptors().to_vec());
    let mut directions = grown.view_directions().to_vec();
    for start in starts(grown.view_directions()) {
        directions[start] = [0; 3];
    }
    let merged = LandmarkMap::new(grown.kind(), positions, descriptors, directions).unwrap();
    let mut lost_if_merged = 0;
    for (number, things) in rooms.iter().enumerate() {
        let places = [-0.8, 0.0, 0.8, 1.6, CART_X_M];
        for x_m in places.into_iter().filter(|x_m| is_right(first, things, *x_m)) {
            let error_cm = error_cm(grown, things, x_m);
            assert!(error_cm.is_some_and(|it| it <= 2), "room {number} at {x_m} m: {error_cm:?}");
            lost_if_merged += usize::from(!is_right(&merged, things, x_m));
        }
    }
    assert!(0 < lost_if_merged);
}

fn hosted() -> LandmarkMap {
    pass(&room(0.0), &[0.0, CART_X_M], 0.0).map
}

#[test]
fn a_moved_cart_does_not_move_a_visit_whose_other_cameras_confirm_its_pose() {
    let first = hosted();
    for moved_m in [0.0, 0.07, 0.2, 0.5] {
        let visit = pass(&room(moved_m), &[0.0, CART_X_M + 0.5, NEW_WALL_X_M], 0.0);
        check_kept(&first, &extended(first.clone(), &visit), moved_m, &format!("{moved_m} m"));
    }
}

#[test]
fn a_moved_cart_does_not_move_a_visit_that_sees_the_wall_only_beside_it() {
    let first = hosted();
    for stop_m in [0.8, 1.2, 1.7, 2.2] {
        let visit = pass(&room(0.2), &[stop_m, NEW_WALL_X_M], 0.0);
        check_kept(&first, &extended(first.clone(), &visit), 0.2, &format!("from {stop_m} m"));
    }
}

#[test]
fn a_moved_cart_does_not_move_a_visit_that_recognizes_nothing_else() {
    let (first, things) = (hosted(), [cart(0.2), new_wall()].concat());
    let visit = pass(&things, &[CART_X_M, NEW_WALL_X_M], 0.0);
    check_kept(&first, &extended(first.clone(), &visit), 0.2, "the cart alone");
}

#[test]
fn a_cart_that_is_moved_before_each_pass_costs_no_place() {
    let first = hosted();
    let mut grown = first.clone();
    for moved_m in [0.2, -0.15, 0.4, 0.2] {
        grown = extended(grown, &pass(&room(moved_m), &[0.1, CART_X_M, NEW_WALL_X_M], 0.0));
        check_kept(&first, &grown, moved_m, &format!("{moved_m} m"));
    }
}

#[test]
fn a_pose_that_is_10_cm_off_is_corrected_by_the_wall_and_not_by_a_moved_cart() {
    let first = hosted();
    for (moved_m, off_m) in [(0.0, 0.1), (0.0, -0.1), (0.2, 0.1), (0.3, -0.1)] {
        let visit = pass(&room(moved_m), &[0.0, CART_X_M + 0.5, NEW_WALL_X_M], off_m);
        let case = format!("{moved_m} m moved, {off_m} m off");
        check_kept(&first, &extended(first.clone(), &visit), moved_m, &case);
    }
}

#[test]
fn passes_by_day_do_not_lose_a_night_that_shows_few_landmarks() {
    let lit = things(0..30, [-0.9, 0.9], [-0.6, 0.0]);
    let first =
        pass(&[lit.clone(), things(30..520, [-1.1, 1.1], [-0.3, 0.0])].concat(), &[0.0], 0.0);
    assert!(is_right(&first.map, &lit, 0.0));
    let mut grown = first.map;
    // Each day's shadows give other keypoints, and the second has the most.
    for looks in [1_000..1_500, 1_500..3_000, 3_000..3_500] {
        let day = things(looks, [-1.1, 1.1], [-0.3, 0.0]);
        grown = extended(grown, &pass(&day, &[0.0], 0.0));
        assert!(is_right(&grown, &day, 0.0) && is_right(&grown, &lit, 0.0), "{}", grown.len());
    }
    assert!(2_500 < grown.len());
}

#[test]
fn a_wider_pass_by_day_does_not_lose_a_night_in_which_only_the_first_part_matches() {
    let sign = Things::from_iter(
        things(0..400, [-0.35, 0.35], [-0.3, 0.5]).into_iter().filter(|(at, _)| at.y.abs() < 0.3),
    );
    let around = |looks| {
        let all = things(looks, [-1.4, 1.4], [-0.3, 0.0]).into_iter();
        Things::from_iter(all.filter(|(at, _)| 0.5 < at.x.abs().max(at.y.abs())))
    };
    let (first, night) = (pass(&sign, &[0.0], 0.0).map, [sign, around(2_000..3_000)].concat());
    let grown = extended(first.clone(), &pass(&around(1_000..2_000), &[0.0], 0.0));
    assert!(first.len() + 500 < grown.len());
    assert_eq!([&first, &grown].map(|map| is_right(map, &night, 0.0)), [true; 2]);
}

#[test]
fn a_pass_by_day_does_not_lose_a_night_that_an_extension_has_added() {
    let day = things(0..500, [-1.1, 1.1], [-0.3, 0.0]);
    let night = Things::from_iter(day[..200].iter().map(|(at, look)| (*at, 2_000 + look)));
    let both = extended(pass(&day, &[0.0], 0.0).map, &pass(&night, &[0.0], 0.0));
    let other_day = things(1_000..1_500, [-1.1, 1.1], [-0.3, 0.0]);
    let grown = extended(both.clone(), &pass(&other_day, &[0.0], 0.0));
    assert_eq!([&both, &grown].map(|map| is_right(map, &night[..32].to_vec(), 0.0)), [true; 2]);
}

#[test]
fn a_pose_that_is_10_cm_off_is_corrected_by_a_small_object_right_behind_the_anchor() {
    let object = things(0..500, [-0.5, 0.5], [-0.6, -0.3]);
    let room = [object, cart(0.8), new_wall()].concat();
    let visit = pass(&room, &[0.0, NEW_WALL_X_M], 0.1);
    let grown = extended(pass(&room, &[0.0, 3.0], 0.0).map, &visit);
    assert!(is_right(&grown, &room, NEW_WALL_X_M));
}

#[test]
fn a_cart_that_is_moved_far_and_pushed_back_costs_no_place() {
    let grown = extended(hosted(), &pass(&room(0.8), &[0.0, 3.0, NEW_WALL_X_M], 0.0));
    for x_m in [0.0, 1.2, 1.6, CART_X_M, NEW_WALL_X_M] {
        assert!(is_right(&grown, &room(0.0), x_m), "at {x_m} m");
    }
}

#[test]
fn a_cart_that_is_mapped_twice_costs_no_place_that_shows_more_than_the_cart() {
    let first = hosted();
    let grown = extended(first.clone(), &pass(&room(4.0), &[0.0, NEW_WALL_X_M], 0.0));
    assert!(first.len() + 1_000 < grown.len());
    check_none_lost(&first, &grown, &[room(0.0), room(4.0), room(0.3)]);
    // The first map takes the cart for one that has not moved.
    assert!(error_cm(&first, &room(4.0), NEW_WALL_X_M).is_some_and(|it| 390 < it));
    assert!(error_cm(&grown, &room(4.0), NEW_WALL_X_M).is_none_or(|it| it <= 2));
    // Alone it could stand at either place.
    assert_eq!(error_cm(&grown, &cart(0.0), CART_X_M), None);
}

#[test]
fn a_cart_that_only_the_visit_has_mapped_costs_no_place_to_which_it_is_pushed() {
    let first = pass(&old_wall(), &[0.0], 0.0).map;
    let grown = extended(first.clone(), &pass(&room(4.0), &[0.0, NEW_WALL_X_M], 0.0));
    check_none_lost(&first, &grown, &[room(-1.5), room(0.0)]);
}

#[test]
fn a_visit_that_a_sofa_or_an_object_around_the_anchor_has_moved_costs_no_place() {
    for [left, right] in [[1.4, 4.2], [-0.5, 0.5]] {
        let object =
            |moved_m: f64| things(500..1_100, [left + moved_m, right + moved_m], [0.0, 0.5]);
        let middle_m = f64::midpoint(left, right);
        let first = pass(&[old_wall(), object(0.0)].concat(), &[0.0, middle_m + 0.1], 0.0).map;
        // The visit is at night, when it does not recognize the old wall.
        let night = things(2_000..2_900, [-1.4, 1.4], [-0.3, 0.0]);
        let seen = [night.clone(), object(0.2), new_wall()].concat();
        let grown =
            extended(first.clone(), &pass(&seen, &[0.0, middle_m + 0.1, NEW_WALL_X_M], 0.0));
        let dusk = [&old_wall()[..200], &night].concat();
        let rooms = [
            [old_wall(), object(0.0)].concat(),
            [old_wall(), object(0.2)].concat(),
            [old_wall(), night].concat(),
            [dusk.clone(), object(0.0)].concat(),
            dusk,
        ];
        check_none_lost(&first, &grown, &rooms);
        // Nothing told the visit's pose from a wrong one, so what it added is off by the object's move.
        let error_cm = error_cm(&grown, &new_wall(), NEW_WALL_X_M);
        assert!(error_cm.is_some_and(|it| (18..=22).contains(&it)), "{error_cm:?}");
    }
}

#[test]
fn a_second_cart_that_looks_like_the_first_is_added_and_never_taken_for_it() {
    // The visit sees each alone and both at once, one after the other, or only the second.
    for (apart_m, stops_m) in
        [(1.2, &[0.0, 1.4, 2.8, 4.2][..]), (4.0, &[0.0, 2.2, 6.2]), (4.0, &[0.0, 6.2])]
    {
        let both = [old_wall(), cart(0.0), cart(apart_m)].concat();
        let grown = extended(hosted(), &pass(&both, stops_m, 0.0));
        let error_cm = error_cm(&grown, &cart(apart_m), CART_X_M + apart_m);
        assert!(error_cm.is_none_or(|it| it <= 2), "{apart_m} m, {stops_m:?}: {error_cm:?}");
    }
}

#[test]
fn a_hosted_cart_that_is_pushed_before_a_wall_of_the_visit_does_not_give_the_pose() {
    let grown = extended(hosted(), &pass(&room(0.0), &[0.0, NEW_WALL_X_M], 0.0));
    let error_cm = error_cm(&grown, &room(4.0), NEW_WALL_X_M);
    assert!(error_cm.is_none_or(|it| it <= 2), "{error_cm:?}");
}

#[test]
fn two_added_carts_that_look_like_the_first_are_not_taken_for_it() {
    let all = [old_wall(), cart(0.0), cart(4.0), cart(8.0)].concat();
    let grown = extended(hosted(), &pass(&all, &[0.0, 6.2, 10.2], 0.0));
    assert!(hosted().len() + 1_000 < grown.len());
    for apart_m in [4.0, 8.0] {
        let error_cm = error_cm(&grown, &cart(apart_m), CART_X_M + apart_m);
        assert!(error_cm.is_none_or(|it| it <= 2), "{apart_m} m: {error_cm:?}");
    }
}
