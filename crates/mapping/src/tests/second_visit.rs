//! Extends the map of a rendered wall with further passes.

use super::*;

fn inliers(wall: &Wall, map: &LandmarkMap, angle_deg: f64) -> usize {
    let query = Query::new(features(wall, &orbit(angle_deg, 2.2)), camera(320, 240), 0.0, None);
    let (map, config) = (PreparedMap::new(map.clone()), LocalizeConfig::default());
    localize(&query.unwrap(), &map, None, &config, 0).map_or(0, |found| found.inliers.len())
}

#[test]
fn five_passes_in_the_same_light_add_little_and_cost_no_inliers() {
    let wall = Wall::new(1);
    let first = visit(&wall, 0.0, &[-8.0, 0.0, 8.0]).map;
    let passes = [-5.0, -2.0, 1.0, 3.0, 6.0].map(|by: f64| {
        // The resolved pose is up to 3 cm off.
        let error = Translation3::new(0.005 * by, 0.0, 0.0);
        let poses = [-8.0, 0.0, 8.0].map(|angle| orbit(angle + by, 2.0 + 0.03 * by));
        triangulated(poses.map(|pose| view(error * pose, &features(&wall, &pose))).into()).unwrap()
    });
    let grown = passes.iter().fold(first.clone(), extended);
    println!("{} landmarks have become {}", first.len(), grown.len());
    assert!(2 * grown.len() < 3 * first.len());
    for angle_deg in [-35.0, 4.0, 30.0] {
        let [before, after] = [&first, &grown].map(|map| inliers(&wall, map, angle_deg));
        assert!(0 < before && 19 * before <= 20 * after, "{angle_deg}°: {before}, {after}");
    }
}

#[test]
fn another_side_and_another_look_of_the_wall_are_added() {
    let (wall, repainted) = (Wall::new(1), Wall::new(2));
    let first = visit(&wall, 0.0, &[-8.0, 0.0, 8.0]).map;
    for (later, angle_deg) in [(&wall, 50.0), (&repainted, 0.0)] {
        let pass = visit(later, 0.0, &[-8.0, 0.0, 8.0].map(|by| angle_deg + by));
        let grown = extended(first.clone(), &pass);
        assert!(19 * pass.map.len() <= 20 * (grown.len() - first.len()));
        let [before, after] = [&first, &grown].map(|map| inliers(later, map, angle_deg + 10.0));
        assert!(2 * before.max(25) < after, "{angle_deg}°: {before}, {after}");
    }
}

#[test]
fn a_new_poster_on_a_mapped_wall_is_added() {
    let (wall, poster, lens) = (Wall::new(1), Wall::new(2), camera(320, 240));
    let views = [-7.0, 1.0, 9.0].map(|angle_deg| {
        let pose = orbit(angle_deg, 2.0);
        let [mut pixels, printed] = [&wall, &poster].map(|it| it.render(&lens, &pose));
        for row in (80..160).map(|y| 320 * y + 120..320 * y + 200) {
            pixels[row.clone()].copy_from_slice(&printed[row]);
        }
        view(pose, &root_sift(GrayImage::new(320, 240, &pixels).unwrap(), 1_200).unwrap())
    });
    let first = visit(&wall, 0.0, &[-8.0, 0.0, 8.0]).map;
    let pass = triangulated(views.into()).unwrap();
    let on_poster = |map: &LandmarkMap| {
        map.positions().iter().filter(|at| at.iter().all(|it| it.abs() < 0.25)).count()
    };
    let added = on_poster(&extended(first.clone(), &pass)) - on_poster(&first);
    assert!(50 < added && added == on_poster(&pass.map), "{added}");
}

#[test]
fn a_pass_with_a_pose_that_is_a_little_off_is_corrected() {
    let wall = Wall::new(1);
    let first = visit(&wall, 0.0, &[-8.0, 0.0, 8.0]).map;
    let before = [-35.0, 4.0, 30.0].map(|angle_deg| (angle_deg, inliers(&wall, &first, angle_deg)));
    for (by_deg, off_m, turn_deg) in [(2.0, 0.1, 0.0), (2.0, 0.3, 3.0_f64), (30.0, 0.17, 0.0)] {
        let error = Isometry3::new(Vector3::x() * off_m, Vector3::z() * turn_deg.to_radians());
        let poses = [-8.0, 0.0, 8.0].map(|angle| orbit(angle + by_deg, 2.0));
        let views = poses.map(|pose| view(error * pose, &features(&wall, &pose)));
        let grown = extended(first.clone(), &triangulated(views.into()).unwrap());
        for (angle_deg, before) in before {
            let after = inliers(&wall, &grown, angle_deg);
            assert!(9 * before <= 10 * after, "{off_m} m off, at {angle_deg}°: {before}, {after}");
        }
    }
}
