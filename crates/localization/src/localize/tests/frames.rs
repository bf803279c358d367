//! Frames whose parts contradict each other.

use nalgebra::{Rotation3, Unit};

use super::*;
use crate::{Doubt, Trust};

fn tracked(case: &Case) -> Query {
    case.query().tracked(Some(Isometry3::translation(1.0, 2.0, 3.0)))
}

fn attempt(case: &Case, query: &Query) -> Result<Localization, Miss> {
    let gravity_in_map = case.gravity.map(|(_, down)| Gravity::new(down.into()).unwrap());
    let candidate = Candidate { map: &case.map(), gravity: gravity_in_map };
    Attempt::new(query, candidate, &LocalizeConfig::default(), 7).run()
}

/// A flat scene lets a poor hypothesis agree with any gravity.
fn with_gravity(seed: u64, truly: Vector3<f64>, stated: Vector3<f64>) -> Case {
    let recipe = if seed.is_multiple_of(2) { wall(200, 20.0, 0.9) } else { room(150, 50) };
    let case = Case::new(&recipe, seed);
    Case { gravity: Some((stated, case.truth.rotation * truly)), ..case }
}

#[test]
fn no_pose_contradicts_a_stated_gravity_by_more_than_the_limit() {
    let mut accepted = 0;
    for seed in 0..150 {
        let mut random = Random::new(seed);
        let [truly, other] = [0; 2].map(|_| Vector3::from_fn(|_, _| random.normal()));
        let tilt_deg = random.between(0.0, [12.0, 40.0, 180.0][usize::try_from(seed % 3).unwrap()]);
        let axis = Unit::new_normalize(truly.cross(&other));
        let stated = Rotation3::from_axis_angle(&axis, tilt_deg.to_radians()) * truly;
        let case = with_gravity(seed, truly, stated);
        for (query, limit_deg) in [(case.query(), 10.0), (tracked(&case), 5.0)] {
            let Ok(found) = attempt(&case, &query) else {
                assert!(limit_deg - 1.0 < tilt_deg, "seed {seed}");
                continue;
            };
            let error = (found.anchor_from_camera * stated).angle(&case.gravity.unwrap().1);
            assert!(error.to_degrees() <= limit_deg, "seed {seed}: {}", error.to_degrees());
            accepted += 1;
        }
    }
    assert!(50 < accepted, "{accepted}");
}

#[test]
fn a_miss_names_the_screens_orientation_or_the_heads_pose() {
    // The camera looks at a floor, 18 degrees from straight down.
    let truly = Vector3::new(0.0, 0.31, 0.95);
    let fault = |axis, turn_deg: f64| {
        let stated = Rotation3::from_axis_angle(&axis, turn_deg.to_radians()) * truly;
        let case = with_gravity(2, truly, stated);
        let miss = attempt(&case, &tracked(&case)).unwrap_err();
        assert!(matches!(miss.rejection, Rejection::Gravity { .. }), "{miss}");
        miss.fault
    };
    for (turn, turn_deg) in [(90.0, 90), (-90.0, 90), (180.0, 180)] {
        assert_eq!(
            fault(Vector3::z_axis(), turn),
            Some(FrameFault::ScreenOrientation { turn_deg })
        );
    }
    assert_eq!(fault(Vector3::x_axis(), 11.0), Some(FrameFault::OtherPose));
    assert_eq!(fault(Vector3::y_axis(), 60.0), None);
}

#[test]
fn intrinsics_of_another_image_are_not_trusted_in_a_tracked_frame() {
    let case = |params: &str| Case {
        camera: format!("SIMPLE_PINHOLE 1280 960 {params}").parse().unwrap(),
        ..Case::new(&wall(300, 0.0, 0.9), 1)
    };
    for params in ["1500 960 720", "667 427 320", "1000 480 640", "1000 640 360"] {
        let case = case(params);
        let fault = check_tracked_frame(&tracked(&case));
        assert!(matches!(fault, Err(FrameFault::PrincipalPoint { .. })), "{params}");
        let trust = Trust::of(&tracked(&case), &case.map(), &case.run().unwrap());
        assert_eq!((trust.trusted, trust.doubt), (false, Some(Doubt::Frame)));
        // A cropped photo.
        assert_eq!(check_tracked_frame(&case.query()), Ok(()));
    }
    assert_eq!(check_tracked_frame(&tracked(&case("1000 680 440"))), Ok(()));

    let zoomed = Case { camera: camera(1_200.0), ..Case::new(&wall(300, 12.0, 0.9), 1) };
    let fault = attempt(&zoomed, &tracked(&zoomed)).unwrap_err().fault;
    assert!(
        matches!(fault, Some(FrameFault::FocalLength { fitted_px: 950.0..1_050.0, .. })),
        "{fault:?}"
    );
}

#[test]
fn the_placeholder_pose_of_a_session_is_named_in_every_orientation() {
    let check = |pose| check_tracked_frame(&Case::new(&room(20, 0), 1).query().tracked(Some(pose)));
    let opengl = Isometry3::rotation(Vector3::x() * std::f64::consts::PI);
    for turns in 0..4 {
        let screen = Isometry3::rotation(Vector3::z() * f64::from(90 * turns).to_radians());
        assert_eq!(check(opengl * screen), Err(FrameFault::NotTracking));
    }
    assert_eq!(check(Isometry3::translation(0.0, 1e-3, 0.0) * opengl), Ok(()));
    // Visual odometry puts its first camera there.
    assert_eq!(check(Isometry3::identity()), Ok(()));
}

#[test]
fn a_tracked_frame_from_behind_is_not_called_mirrored() {
    let mut case = Case::new(&wall(100, 20.0, 0.9), 1);
    case.directions.iter_mut().flatten().for_each(|it| *it = -*it);
    let text = |query: &Query| attempt(&case, query).unwrap_err().to_string();
    assert!(text(&case.query()).contains("mirrored"));
    assert!(text(&tracked(&case)).starts_with("the place is seen from another side"));
}

#[test]
fn gravity_finds_a_pose_among_more_wrong_matches() {
    let config = LocalizeConfig { rounds_max: 2_000, ..LocalizeConfig::default() };
    let found = |has_gravity: bool| {
        let is_found = |seed: &u64| {
            let case = Case::new(&room(20, 380), *seed);
            let gravity = has_gravity.then(|| (Vector3::y(), case.truth.rotation * Vector3::y()));
            let in_map = gravity.map(|(_, down)| Gravity::new(down.into()).unwrap());
            let case = Case { gravity, ..case };
            let found = localize(&case.query(), &case.map(), in_map, &config, 7);
            found.is_ok_and(|found| case.error(&found).xyz().norm() < 0.1)
        };
        (0..20).filter(is_found).count()
    };
    let (with, without) = (found(true), found(false));
    assert!(17 <= with && without <= 12, "{with} and {without}");
}

#[test]
fn gravity_holds_a_small_flat_patch_upright() {
    let tilt_deg = |has_gravity: bool, seed| {
        let case = Case::new(&Recipe { noise_px: 1.5, ..wall(60, 15.0, 0.25) }, seed);
        let down = case.truth.rotation * Vector3::y();
        let case = Case { gravity: has_gravity.then_some((Vector3::y(), down)), ..case };
        let found = attempt(&case, &tracked(&case)).ok()?;
        Some((found.anchor_from_camera * Vector3::y()).angle(&down).to_degrees())
    };
    let both = (0..30).filter_map(|seed| tilt_deg(true, seed).zip(tilt_deg(false, seed)));
    let (with, without): (Vec<f64>, Vec<f64>) = both.unzip();
    assert!(10 <= with.len(), "{with:?}");
    assert!(with.iter().sum::<f64>() < 0.85 * without.iter().sum::<f64>(), "{with:?} {without:?}");
}
