//! From rendered frames to a map, and from further frames to trusted poses.

mod mistakes;
mod second_visit;
mod room_revisited;

use anchorhold_localization::{
    Features, LandmarkMap, LocalizeConfig, PreparedMap, Query, Trust, localize,
};
use nalgebra::{Isometry3, Translation3, Vector3};

use super::*;
use crate::numbers::Random;
use crate::synthetic::{Wall, camera, orbit};

fn features(wall: &Wall, pose: &Isometry3<f64>) -> Features {
    let pixels = wall.render(&camera(320, 240), pose);
    root_sift(GrayImage::new(320, 240, &pixels).unwrap(), 1_200).unwrap()
}

fn view(pose: Isometry3<f64>, features: &Features) -> View {
    View::new(String::new(), camera(320, 240), pose, features, usize::MAX).unwrap()
}

fn build(views: Vec<View>) -> Result<LandmarkMap, MapError> {
    Ok(triangulated(views)?.map)
}

fn triangulated(views: Vec<View>) -> Result<Triangulated, MapError> {
    let probes = Vec::from_iter(candidate_pairs(&views).iter().map(|&it| Pair::probe(&views, it)));
    let pairs =
        Vec::from_iter(choose_pairs(&views, &probes)?.iter().map(|&it| Pair::new(&views, it)));
    triangulate(views, &pairs, &Isometry3::identity(), 7_000, &|_, _| ())
}

/// The map of a short arc around a point of the wall.
fn visit(wall: &Wall, x_m: f64, angles_deg: &[f64]) -> Triangulated {
    let poses =
        angles_deg.iter().map(|&angle| Translation3::new(x_m, 0.0, 0.0) * orbit(angle, 2.0));
    triangulated(poses.map(|pose| view(pose, &features(wall, &pose))).collect()).unwrap()
}

fn hosted(wall: &Wall) -> PreparedMap {
    PreparedMap::new(visit(wall, 0.0, &[-10.0, -6.0, -2.0, 2.0, 6.0, 10.0]).map)
}

fn extended(map: LandmarkMap, visit: &Triangulated) -> LandmarkMap {
    extend_map(&map, &visit.map, &visit.poses, 7_000).unwrap().0
}

/// Whether the pose that is found is right, and its trust.
fn resolve(wall: &Wall, map: &PreparedMap, pose: Isometry3<f64>) -> Option<(bool, Trust)> {
    let query = Query::new(features(wall, &pose), camera(320, 240), 0.0, None).unwrap();
    let query = query.tracked(Some(pose));
    let found = localize(&query, map, None, &LocalizeConfig::default(), 0).ok()?;
    let error = pose.inv_mul(&found.anchor_from_camera);
    let is_right =
        error.translation.vector.norm() < 0.1 && error.rotation.angle().to_degrees() < 5.0;
    Some((is_right, Trust::of(&query, map, &found)))
}

#[test]
fn on_wallpaper_no_wrong_pose_is_trusted_and_at_a_poster_most_right_ones_are() {
    let is_long = std::env::var_os("ANCHORHOLD_LONG").is_some();
    let tiles = [[1.0, 1.0], [1.4, 0.9], [0.7, 3.0], [1.8, 1.8], [0.8, 0.8], [1.2, 1.2]];
    // Indexed by whether there is a poster, whether a pose is right, and whether it is trusted.
    let mut counts = [[[0; 2]; 2]; 2];
    for (seed, tile) in (1_000..).zip(tiles.iter().cycle().take(if is_long { 24 } else { 2 })) {
        let bare = || Wall::wallpaper(seed, *tile);
        for (wall, counts) in [bare(), bare().with_poster(seed, 1.0)].iter().zip(&mut counts) {
            let (map, mut random) = (hosted(wall), Random(seed));
            for angle_deg in (-55..=55).step_by(10) {
                let aim = Isometry3::rotation(Vector3::from_fn(|_, _| random.between(-0.08, 0.08)));
                let pose = orbit(angle_deg.into(), random.between(1.6, 2.4)) * aim;
                if let Some((is_right, trust)) = resolve(wall, &map, pose) {
                    counts[usize::from(is_right)][usize::from(trust.trusted)] += 1;
                }
            }
        }
    }
    println!("[[wrong, wrong and trusted], [right, right and trusted]], bare and with a poster:");
    println!("{counts:?}");
    let [[[wrong, _], _], [_, [right, right_and_trusted]]] = counts;
    assert!(counts.iter().all(|[[_, wrong_and_trusted], _]| *wrong_and_trusted == 0));
    // The long run has tiles of 1.8 m, on which no place to compare the poster with is in view.
    let trusted_per_doubted = if is_long { 1 } else { 2 };
    assert!(0 < wrong && trusted_per_doubted * right < right_and_trusted);
}

#[test]
fn no_frame_that_faces_a_copy_of_the_tile_is_trusted_and_a_small_poster_is_found() {
    for (seed, side_m) in [(1, 0.5), (2, 0.8), (3, 1.1)] {
        let bare = || Wall::wallpaper(seed, [side_m; 2]);
        for (wall, has_poster) in [(bare(), false), (bare().with_poster(seed, 0.6), true)] {
            let map = hosted(&wall);
            let facing = |tiles: f64, angle_deg: f64| {
                let pose = Translation3::new(tiles * side_m, 0.0, 0.0) * orbit(angle_deg, 2.1);
                resolve(&wall, &map, pose).map(|(is_right, trust)| (is_right, trust.trusted))
            };
            let copies = [(1.0, -25.0), (-2.0, 15.0), (6.0, 0.0), (-6.0, 35.0)]
                .map(|(tiles, angle_deg)| facing(tiles, angle_deg));
            assert!(copies.contains(&Some((false, false))), "{side_m} m: {copies:?}");
            assert!(!copies.contains(&Some((false, true))), "{side_m} m: {copies:?}");
            let own = [-15.0, 4.0].map(|angle_deg| facing(0.0, angle_deg));
            assert_eq!(own.contains(&Some((true, true))), has_poster, "{side_m} m: {own:?}");
        }
    }
}

#[test]
fn hosting_on_bare_tiles_warns_and_names_the_way_out() {
    let warnings =
        |wall: &Wall| visit(wall, 0.0, &[-10.0, -3.0, 3.0, 10.0]).summary.warnings.concat();
    let bare = Wall::wallpaper(2, [0.8; 2]);
    let said = warnings(&bare);
    assert!(said.contains("choose another place") && said.contains("something unique"), "{said}");
    assert_eq!(warnings(&bare.with_poster(2, 0.6)), "");
}

#[test]
fn a_map_that_has_grown_beyond_one_view_is_trusted() {
    let wall = Wall::new(1);
    let [first, later @ ..] = [-2.5, 0.0, 2.5].map(|x_m| visit(&wall, x_m, &[-6.0, 0.0, 6.0]));
    let grown = later.iter().fold(first.map, extended);
    let (is_right, trust) = resolve(&wall, &PreparedMap::new(grown), orbit(10.0, 1.7)).unwrap();
    assert!(is_right && trust.trusted && trust.map_share_in_view < 0.4, "{trust:?}");
}

#[test]
fn inverted_poses_are_named_far_from_the_origin_too() {
    let (wall, poses) = (Wall::new(2), [-8.0, 0.0, 8.0].map(|angle| orbit(angle, 2.0)));
    let seen = poses.map(|pose| features(&wall, &pose));
    let far = Isometry3::new(Vector3::new(40.0, 1.0, -25.0), Vector3::y());
    let views = poses.iter().zip(&seen).map(|(pose, seen)| view((far * pose).inverse(), seen));
    let error = build(views.collect()).unwrap_err();
    assert!(error.to_string().contains("each pose inverted ("), "{error}");

    let first = View::new(String::new(), camera(320, 240), far, &seen[0], 100).unwrap();
    assert_eq!(first.features.keypoints(), &seen[0].keypoints()[..100]);
}
