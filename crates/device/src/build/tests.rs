//! Builds from captures that hold the surroundings of their anchor.

use anchorhold_localization::{LocalizeConfig, PreparedMap, Query, Trust, localize};
use anchorhold_mapping::synthetic::{Wall, camera, orbit};
use anchorhold_proto::convert::transform_to_wire;
use anchorhold_proto::limits::BUILD_FRAMES_MAX;
use nalgebra::Translation3;

use super::*;

fn tracking_from_anchor() -> Isometry3<f64> {
    Isometry3::new(Vector3::new(3.0, 1.0, -2.0), Vector3::y())
}

/// The frame of a camera at `pose`, which the tracker believes to be at `tracked`.
fn frame(
    wall: &Wall,
    width: u32,
    pose: Isometry3<f64>,
    tracked: Isometry3<f64>,
) -> v1::Observation {
    let (camera, height) = (camera(width, width * 3 / 4), width * 3 / 4);
    let (model, params) = (camera.model().to_string(), camera.params().to_vec());
    v1::Observation {
        camera: Some(v1::Camera { model, width, height, params, focal_length_sigma: 0.0 }),
        tracking_from_camera: Some(transform_to_wire(&(tracking_from_anchor() * tracked))),
        pixels: wall.render(&camera, &pose).into(),
        ..Default::default()
    }
}

/// A camera that faces the wall beside the anchor.
fn beside(x_m: f64, turn_deg: f64) -> Isometry3<f64> {
    let turn = Isometry3::rotation(Vector3::y() * turn_deg.to_radians());
    Translation3::new(x_m, 0.0, 0.0) * orbit(0.0, 1.5) * turn
}

fn triangulated(frames: Vec<v1::Observation>) -> (Build, Triangulated) {
    let tracking_from_anchor = Some(transform_to_wire(&tracking_from_anchor()));
    let request = v1::BuildMapRequest { frames, tracking_from_anchor, ..Default::default() };
    let mut build = Build::new(check_request(&request).unwrap(), None).unwrap().keeping_frames();
    loop {
        if let Some(built) = build.step().unwrap() {
            return (build, built);
        }
    }
}

#[test]
fn a_full_capture_gets_no_warning_and_leaves_room_for_aliked() {
    let wall = Wall::new(1);
    let left = (0..18).map(|at| beside(-5.0 + 0.2 * f64::from(at), 0.0));
    let arc = (0..16).map(|at| orbit(3.0 * f64::from(at) - 22.5, 1.5));
    let right = (0..18).map(|at| beside(1.2 + 0.2 * f64::from(at), 0.0));
    // The user ends by turning on the spot towards a blank wall.
    let turn = (1..=12).map(|at| beside(4.6, 10.0 * f64::from(at)));
    let poses = left.chain(arc).chain(right).chain(turn);
    let mut frames = Vec::from_iter(poses.map(|pose| frame(&wall, 640, pose, pose)));
    frames[55..].iter_mut().for_each(|frame| frame.pixels = vec![200; 640 * 480].into());
    assert_eq!(frames.len(), BUILD_FRAMES_MAX);

    let (mut build, built) = triangulated(frames);
    assert_eq!(built.map.len(), landmarks_max(FeatureKind::RootSift));
    assert_eq!(build.take_frames().iter().filter(|frame| !frame.pixels.is_empty()).count(), 16);
    let room = build.aliked_room(&built);
    assert!(3_000 < room, "{room}");
    let (positions, descriptors) = (built.map.positions()[..room].to_vec(), vec![16; 64 * room]);
    let directions = built.map.view_directions()[..room].to_vec();
    let aliked = LandmarkMap::of_kind(FeatureKind::AlikedT16, positions, descriptors, directions);
    let response = build.respond(built, Some(aliked.unwrap())).unwrap();
    let summary = response.summary.unwrap();
    assert!(summary.warnings.is_empty(), "{summary:?}");
    assert!((40.0..50.0).contains(&summary.view_arc_deg), "{summary:?}");
    let parts = stored_map(&response.feature_map.unwrap()).unwrap();
    assert_eq!(parts.aliked.unwrap().len(), room);

    // Enough of the anchor's own landmarks are left for one small frame from outside the arc.
    let (map, camera, pose) = (PreparedMap::new(parts.first), camera(320, 240), orbit(35.0, 1.5));
    let features = extract(&camera, &wall.render(&camera, &pose), 1_000).unwrap().unwrap();
    let query = Query::new(features, camera, 0.0, None).unwrap().tracked(Some(pose));
    let found = localize(&query, &map, None, &LocalizeConfig::default(), 0).unwrap();
    assert!(Trust::of(&query, &map, &found).trusted);
    assert!(pose.inv_mul(&found.anchor_from_camera).translation.vector.norm() < 0.02);
}

#[test]
fn jumps_of_the_tracking_in_the_surroundings_leave_no_landmark_in_the_wrong_place() {
    let wall = Wall::new(1);
    for jumps in [&[5][..], &[4, 10]] {
        let walk = (0..16).map(|at| beside(-4.2 + 0.2 * f64::from(at), 0.0));
        let arc = (0..8).map(|at| orbit(5.0 * f64::from(at) - 20.0, 1.5));
        let frames = walk.chain(arc).enumerate().map(|(at, pose)| {
            let error_m =
                0.2 * jumps.iter().filter(|first_after| at < **first_after).count() as f64;
            frame(&wall, 320, pose, Translation3::new(0.0, error_m, error_m) * pose)
        });
        let (build, built) = triangulated(frames.collect());
        let off_wall = built.map.positions().iter().filter(|[_, _, z]| 0.1 < z.abs()).count();
        let summary = build.respond(built, None).unwrap().summary.unwrap();
        assert!(100 * off_wall < summary.landmarks as usize, "{off_wall} of {summary:?}");
        assert!(14 <= summary.frames_used, "{summary:?}");
        assert_eq!(summary.warnings.len(), jumps.len(), "{summary:?}");
        assert!(summary.warnings[0].contains("jump"), "{summary:?}");
    }
}

#[test]
fn a_long_capture_leaves_room_for_aliked_also_if_every_frame_shows_the_anchor() {
    let wall = Wall::new(1);
    let room = |frames: u8| {
        let arc = (0..frames).map(|at| orbit(3.0 * f64::from(at) - 30.0, 1.0));
        triangulated(arc.map(|pose| frame(&wall, 160, pose, pose)).collect()).0.room_beside_aliked()
    };
    assert_eq!([room(16), room(24)], [7_332, 5_499]);
}

#[test]
fn a_new_aliked_part_costs_no_stored_landmark_and_a_thinned_one_is_reported() {
    let wall = Wall::new(1);
    let arc = (0..24).map(|at| orbit(3.0 * f64::from(at) - 30.0, 1.0));
    let (mut build, built) = triangulated(arc.map(|pose| frame(&wall, 320, pose, pose)).collect());
    let elsewhere = |kind: FeatureKind, count: usize| {
        let bin = if kind == FeatureKind::RootSift { 45 } else { 16 };
        let descriptors = vec![bin; kind.size_bytes() * count];
        LandmarkMap::of_kind(kind, vec![[50.0, 0.0, 0.0]; count], descriptors, Vec::new()).unwrap()
    };
    let first = elsewhere(FeatureKind::RootSift, 5_400);
    build.stored = Some(MapParts { first: first.clone(), aliked: None, gravity: None });
    let aliked = Some(elsewhere(FeatureKind::AlikedT16, 300));
    let (_, landmarks, added) = build.join(built.map, aliked, &built.poses).unwrap();
    assert!(100 < added, "{added}");
    assert_eq!(landmarks - added, first.len());

    let room = MapParts::aliked_max(FeatureKind::RootSift, first.len());
    for (count, expected) in [(room, &[][..]), (room + 1, &[THINNED])] {
        let aliked = Some(elsewhere(FeatureKind::AlikedT16, count));
        let (mut parts, mut warnings) =
            (MapParts { first: first.clone(), aliked, gravity: None }, Vec::new());
        add_to_part(&mut parts, None, &[], &mut warnings).unwrap();
        assert_eq!(warnings, expected);
    }
}
