//! What is trusted, with maps and images that are laid out by hand on a wall 5 m ahead.

use super::*;
use crate::synthetic::descriptors;
use crate::{Doubt, Trust};

/// Points of the wall in meters, each with the number of its descriptor.
type Points = Vec<([f64; 2], usize)>;

fn scatter(count: usize, [width, height]: [f64; 2]) -> Points {
    let mut random = Random::new(3);
    let mut at = |side: f64| side * random.between(-0.5, 0.5);
    (0..count).map(|number| ([at(width), at(height)], number)).collect()
}

fn shifted(points: &[([f64; 2], usize)], by_m: f64) -> Points {
    points.iter().map(|([x, y], number)| ([x + by_m, *y], *number)).collect()
}

/// The camera faces the wall at `x_m`, and sees 3.2 m to either side. The anchor is the origin.
fn doubt(mapped: &Points, seen: &Points, x_m: f64) -> (f64, Option<Doubt>) {
    doubt_of(mapped, seen, x_m, None)
}

fn doubt_of(
    mapped: &Points,
    seen: &Points,
    x_m: f64,
    tracked: Option<Isometry3<f64>>,
) -> (f64, Option<Doubt>) {
    doubt_in(&case_of(mapped, seen, x_m), x_m, tracked)
}

fn case_of(mapped: &Points, seen: &Points, x_m: f64) -> Case {
    let (kind, camera) = (DescriptorKind::RootSift, camera(1_000.0));
    let (in_map, in_image) = descriptors(kind, 1_000, 1_000, 1);
    let row = |rows: &[u8], number: usize| rows[number * 128..][..128].to_vec();
    #[expect(clippy::cast_possible_truncation, reason = "maps are single precision")]
    let narrow = |[x, y]: [f64; 2]| [x as f32, y as f32];
    let pixel = |[x, y]: [f64; 2]| camera.project(&Vector3::new(x - x_m, y, 5.0)).unwrap();
    let seen = Vec::from_iter(seen.iter().filter(|(at, _)| camera.contains(pixel(*at))));
    Case {
        keypoints: seen.iter().map(|(at, _)| narrow(pixel(*at))).collect(),
        seen: seen.iter().flat_map(|(_, number)| row(&in_image, *number)).collect(),
        positions: mapped.iter().map(|(at, _)| narrow(*at)).map(|[x, y]| [x, y, 0.0]).collect(),
        mapped: mapped.iter().flat_map(|(_, number)| row(&in_map, *number)).collect(),
        directions: Vec::new(),
        ..Case::new(&room(1, 0), 1)
    }
}

fn doubt_in(case: &Case, x_m: f64, tracked: Option<Isometry3<f64>>) -> (f64, Option<Doubt>) {
    let (query, map) = (case.query().tracked(tracked), case.map());
    let found = localize(&query, &map, None, &LocalizeConfig::default(), 7).unwrap();
    let error_m = (found.anchor_from_camera.translation.x - x_m).abs();
    (error_m.round(), Trust::of(&query, &map, &found).doubt)
}

#[test]
fn one_mapped_tile_of_a_wallpaper_is_not_trusted_where_a_better_faced_copy_is_in_view() {
    let tile = scatter(200, [2.0, 3.0]);
    // The neighboring tile is seen better than the hosted one, and wins.
    let seen = [shifted(&tile, 2.0), tile[..120].to_vec()].concat();
    assert_eq!(doubt(&tile, &seen, 0.0), (2.0, Some(Doubt::Repeats)));
    // From far aside, little of the hosted tile is recognized.
    let seen = [shifted(&tile, 2.0), tile[..30].to_vec()].concat();
    assert_eq!(doubt(&tile, &seen, 0.0), (2.0, Some(Doubt::Repeats)));
}

#[test]
fn a_faced_tile_is_trusted_only_without_a_copy_in_view() {
    let tile = scatter(200, [2.0, 3.0]);
    // A camera that faces a copy sees the same.
    let seen = [tile.clone(), shifted(&tile[..120], 2.0)].concat();
    assert_eq!(doubt(&tile, &seen, 0.0), (0.0, Some(Doubt::Repeats)));
    let other = shifted(&scatter(320, [2.0, 3.0])[200..], 2.0);
    assert_eq!(doubt(&tile, &[tile.clone(), other].concat(), 0.0), (0.0, None));
}

#[test]
fn the_edge_of_a_copy_is_enough_to_doubt_a_large_tile() {
    let tile = scatter(600, [6.0, 3.0]);
    // The image shows a thirtieth of the copy.
    assert_eq!(
        doubt(&tile, &[tile.clone(), shifted(&tile, 6.0)].concat(), 0.0).1,
        Some(Doubt::Repeats)
    );
    assert_eq!(doubt(&tile, &tile, 0.0), (0.0, None));
}

#[test]
fn a_tile_that_is_wider_than_the_view_is_not_trusted_if_its_map_shows_the_repeat() {
    let tile = scatter(600, [8.0, 3.0]);
    let edge = Vec::from_iter(tile.iter().copied().filter(|([x, _], _)| *x < -3.4));
    let mapped = [tile.clone(), shifted(&edge, 8.0)].concat();
    assert_eq!(doubt(&mapped, &mapped, 0.0), (0.0, Some(Doubt::Repeats)));
    assert_eq!(doubt(&tile, &tile, 0.0), (0.0, None));
}

#[test]
fn a_pose_on_mixed_layers_is_not_trusted_in_a_map_that_repeats() {
    let wall = scatter(300, [5.0, 4.0]);
    // The repeat is out of view, so no shifted pose fits.
    let twin = shifted(&scatter(360, [1.0, 1.0])[300..], 4.0);
    let repeating = [wall.clone(), shifted(&twin, 1.0), twin].concat();
    for (mapped, layers, expected) in
        [(&repeating, 4, Some(Doubt::Repeats)), (&repeating, 1, None), (&wall, 4, None)]
    {
        let mut case = case_of(mapped, &wall, 0.0);
        // Each landmark moves along its line of sight.
        for (at, position) in case.positions[..wall.len()].iter_mut().enumerate() {
            let scale = [1.0, 0.75, 0.55, 1.3][at % layers];
            *position = [position[0] * scale, position[1] * scale, 5.0 * (scale - 1.0)];
        }
        assert_eq!(doubt_in(&case, 0.0, None), (0.0, expected), "{layers} layers");
    }
}

#[test]
fn half_a_map_at_the_edge_of_the_image_is_not_trusted() {
    let tile = scatter(400, [3.0, 3.0]);
    let elsewhere = scatter(1_000, [6.0, 4.6]).split_off(400);
    for by_m in [3.0, 3.25] {
        let seen = [shifted(&tile, by_m), elsewhere.clone()].concat();
        assert_eq!(doubt(&tile, &seen, 0.0), (3.0, Some(Doubt::OutOfView)));
    }
}

#[test]
fn a_quarter_of_a_panned_map_is_trusted_with_the_anchor_in_view() {
    let mapped = scatter(400, [24.0, 1.5]);
    let elsewhere = scatter(1_000, [6.0, 4.6]).split_off(400);
    assert_eq!(doubt(&mapped, &[mapped.clone(), elsewhere].concat(), 0.5), (0.0, None));
}

#[test]
fn straight_edges_are_no_repeats() {
    // Along each of three edges, every point looks like the others.
    let edges = (0..600_u32)
        .map(|at| ([f64::from(at / 3) * 0.025 - 2.5, f64::from(at % 3)], 900 + at as usize % 3));
    let wall = [scatter(150, [5.0, 4.0]), edges.collect()].concat();
    assert_eq!(doubt(&wall, &wall, 0.0), (0.0, None));
}

#[test]
fn a_pose_needs_25_inliers_unless_the_map_is_small() {
    let mapped = scatter(1_000, [5.0, 4.0]);
    for (landmarks, seen, expected) in [
        (1_000, 24, Some(Doubt::FewInliers)),
        (1_000, 25, None),
        (280, 19, Some(Doubt::FewInliers)),
        (280, 20, None),
    ] {
        let (mapped, seen) = (mapped[..landmarks].to_vec(), mapped[..seen].to_vec());
        assert_eq!(doubt(&mapped, &seen, 0.0), (0.0, expected), "{} of {landmarks}", seen.len());
    }
}

#[test]
fn of_two_tiles_that_fit_alike_a_tracked_frame_gets_the_one_that_shows_the_anchor() {
    let tile = scatter(300, [3.0, 3.0]);
    // The copy is at the image's edge, and has more of the matches.
    let (left, right): (Points, Points) = tile.iter().copied().partition(|([x, _], _)| *x < 0.1);
    let seen = [right, shifted(&left, 3.0)].concat();
    // The pose is the right one. But a camera that faces the next tile sees the same, so it is not trusted.
    assert_eq!(
        doubt_of(&tile, &seen, 0.0, Some(Isometry3::translation(1.0, 2.0, 3.0))),
        (0.0, Some(Doubt::Repeats))
    );
}

#[test]
fn a_pose_needs_a_twentieth_of_the_landmarks_that_it_expects_or_40() {
    for (landmarks, inliers, is_refused) in
        [(560, 30, false), (700, 30, true), (2_000, 39, true), (2_000, 40, false)]
    {
        let case = Case::new(&room(landmarks, 0), 1);
        let mut found = case.run().unwrap();
        found.inliers.truncate(inliers);
        let doubt = Trust::of(&case.query(), &case.map(), &found).doubt;
        assert_eq!(doubt == Some(Doubt::LookAlike), is_refused, "{inliers} of {landmarks}");
    }
}
