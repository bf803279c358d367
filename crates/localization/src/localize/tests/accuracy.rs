use super::*;
use crate::camera::tests::ONE_OF_EACH_MODEL;
use crate::pose::squared_gap;

#[test]
fn the_pose_is_found_among_0_to_90_percent_outliers() {
    for kind in [DescriptorKind::RootSift, DescriptorKind::Orb] {
        for (seed, outliers) in (0..).zip([0, 90, 150, 240, 270, 270]) {
            let recipe = Recipe { kind, clutter: 100, ..room(300 - outliers, outliers) };
            let found = Case::new(&recipe, seed).check_found(0.015);
            let inliers = 300 - outliers;
            assert!((inliers * 9 / 10..=inliers + 1).contains(&found.inliers.len()));
            assert!(found.inliers.iter().all(|(keypoint, landmark)| keypoint == landmark));
            assert!((1.0..1.8).contains(&found.rms_error_px), "{}", found.rms_error_px);
            assert_eq!((found.focal_length_px, found.principal_point_px), (1000.0, [640.0, 480.0]));
        }
    }
}

#[test]
fn fifteen_inliers_are_enough() {
    for seed in 0..20 {
        Case::new(&Recipe { clutter: 200, ..room(15, 45) }, seed).check_found(0.03);
    }
}

#[test]
fn walls_are_localized_at_any_angle() {
    for (seed, turn_deg) in (0..).zip([0.0, 5.0, 30.0, 50.0]) {
        let recipe = Recipe { outliers: 100, ..wall(200, turn_deg, 0.9) };
        Case::new(&recipe, seed).check_found(0.03);
    }
}

#[test]
fn every_camera_model_is_localized_with_a_true_and_a_guessed_focal_length() {
    for (seed, text) in (0..).zip(ONE_OF_EACH_MODEL) {
        let camera: Camera = text.parse().unwrap();
        let mut case = Case::new(&Recipe { camera: camera.clone(), ..room(100, 100) }, seed);
        assert!(case.check_found(0.01).inliers.len() >= 97, "{text}");
        case.camera =
            camera.refined(1.04 * camera.focal_length_px(), camera.principal_point_px()).unwrap();
        case.focal_sigma = Query::FOCAL_SIGMA_EXIF;
        let focal_px = case.check_found(0.015).focal_length_px;
        assert!((focal_px / camera.focal_length_px() - 1.0).abs() < 0.004, "{text}: {focal_px}");
    }
}

#[test]
fn a_focal_length_that_is_far_off_is_found() {
    for (seed, true_px) in (0..).zip([450.0, 800.0, 1450.0, 3500.0]) {
        let mut case = Case::new(&Recipe { camera: camera(true_px), ..room(60, 90) }, seed);
        (case.camera, case.focal_sigma) = (camera(1280.0), Query::FOCAL_SIGMA_UNKNOWN);
        let focal_px = case.check_found(0.03).focal_length_px;
        assert!((focal_px / true_px - 1.0).abs() < 0.01, "{focal_px} for {true_px}");
    }
}

#[test]
fn a_guessed_principal_point_is_refined_and_reported_with_the_pose() {
    for (seed, true_px) in (0..).zip([[655.0, 470.0], [620.0, 480.0], [640.0, 505.0]]) {
        let off_centre = camera(1000.0).refined(1000.0, true_px).unwrap();
        let mut case =
            Case::new(&Recipe { camera: off_centre, noise_px: 0.5, ..room(300, 100) }, seed);
        (case.camera, case.focal_sigma) = (camera(1040.0), Query::FOCAL_SIGMA_EXIF);
        let found = case.check_found(0.003);
        let [x, y] = found.principal_point_px;
        assert!((x - true_px[0]).hypot(y - true_px[1]) < 2.0, "{x}, {y} for {true_px:?}");

        let refined = case.camera.refined(found.focal_length_px, [x, y]).unwrap();
        let squared_residual = |&(keypoint, landmark): &(usize, usize)| {
            let point = case.positions[landmark].map(f64::from).into();
            let seen = found.anchor_from_camera.inverse_transform_point(&point);
            squared_gap(
                refined.project(&seen.coords).unwrap(),
                case.keypoints[keypoint].map(f64::from),
            )
        };
        let squares: f64 = found.inliers.iter().map(squared_residual).sum();
        assert!(((squares / found.inliers.len() as f64).sqrt() - found.rms_error_px).abs() < 1e-6);
    }
}

/// A plane leaves one combination of the intrinsics open, which the priors must hold.
#[test]
fn walls_are_localized_with_a_guessed_camera() {
    for (seed, turn_deg) in (0..).zip([15.0, 30.0, 50.0]) {
        let mut case = Case::new(&Recipe { outliers: 100, ..wall(300, turn_deg, 0.9) }, seed);
        (case.camera, case.focal_sigma) = (camera(1040.0), Query::FOCAL_SIGMA_EXIF);
        case.check_found(0.15);
    }
}

#[test]
fn the_scale_of_the_scene_and_the_resolution_do_not_matter() {
    for (scale, offset_m, zoom) in [(0.02, 0.0, 1), (200.0, 50_000.0, 1), (1.0, 1000.0, 4)] {
        let camera = camera(1000.0).scaled(1280 * zoom, 960 * zoom).unwrap();
        let mut case = Case::new(&Recipe { camera, noise_px: zoom.into(), ..room(50, 50) }, 3);
        case.positions.iter_mut().flatten().for_each(|at| *at = *at * scale + offset_m);
        let centre = &mut case.truth.translation.vector;
        *centre = centre.map(|at| at * f64::from(scale) + f64::from(offset_m));
        assert!(case.check_found(0.01 * f64::from(scale)).inliers.len() >= 48);
    }
}

/// The squared Mahalanobis error has a chi-square distribution with 6 degrees of freedom: its mean
/// is 6, and 95 % lie below 12.59.
#[test]
fn the_covariance_fits_the_errors() {
    const TRIALS: u32 = 120;
    let quiet = Recipe { noise_px: 0.4, ..room(60, 20) };
    // On a wall, only the priors settle the focal length and the principal point.
    let cases = [
        (room(40, 10), 0.0),
        (quiet, 0.05),
        (wall(60, 0.0, 0.9), 0.02),
        (wall(60, 30.0, 0.9), 0.05),
    ];
    for (recipe, focal_sigma) in cases {
        let mut random = Random::new(5);
        let squared_error = |seed: u32| {
            let mut case = Case::new(&recipe, seed.into());
            let principal_sigma_px = if focal_sigma > 0.0 { 12.8 } else { 0.0 };
            let principal_px = [640.0, 480.0].map(|at| at + principal_sigma_px * random.normal());
            let focal_px = 1000.0 * (focal_sigma * random.normal()).exp();
            case.camera = case.camera.refined(focal_px, principal_px).unwrap();
            case.focal_sigma = focal_sigma;
            let found = case.run().unwrap();
            let error = case.error(&found);
            error.dot(&found.covariance.cholesky().unwrap().solve(&error))
        };
        let errors: Vec<f64> = (0..TRIALS).map(squared_error).collect();
        let mean = errors.iter().sum::<f64>() / f64::from(TRIALS);
        let beyond = errors.iter().filter(|&&error| error > 12.59).count();
        assert!((5.0..7.5).contains(&mean) && beyond <= 15, "{recipe:?}: {mean}, {beyond}");
    }
}

#[test]
fn equal_calls_give_equal_results() {
    let case = Case::new(&room(40, 160), 1);
    assert_eq!(case.check_found(0.02), case.run().unwrap());
}
