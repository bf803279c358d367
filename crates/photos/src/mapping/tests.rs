//! Most tests skip the photos: they project random points with random descriptors.

use anchorhold_localization::{Camera, Features, LocalizeConfig, PreparedMap, Query, localize};
use nalgebra::{Isometry3, Point3, UnitQuaternion, Vector3};

use super::*;
use crate::numbers::{Random, median, quantile, to_f32, to_u8};
use crate::scene::Scene;
use crate::testing::{jpeg, message};

const KIND: DescriptorKind = DescriptorKind::Orb;

fn camera() -> Camera {
    "SIMPLE_RADIAL 800 600 650 400 300 0.05".parse().unwrap()
}

fn vector(random: &mut Random, reach: f64) -> Vector3<f64> {
    Vector3::from_fn(|_, _| random.between(-reach, reach))
}

/// Cameras on a half circle of 4 m that look inward, each a little off.
fn orbit(photos: u32) -> Vec<Isometry3<f64>> {
    let mut random = Random(1);
    let pose = |index| {
        let (sin, cos) = (std::f64::consts::PI * f64::from(index) / f64::from(photos)).sin_cos();
        let eye = Point3::new(4.0 * cos, 4.0 * sin, 1.0) + vector(&mut random, 0.2);
        Isometry3::face_towards(&eye, &vector(&mut random, 0.4).into(), &-Vector3::z())
    };
    (0..photos).map(pose).collect()
}

struct World {
    /// How far a keypoint is off along each axis, at most.
    noise_px: f64,
    points: Vec<(Vector3<f64>, [u8; 32])>,
}

impl World {
    fn new(points: usize) -> Self {
        let mut random = Random(2);
        let mut point = |_| {
            (vector(&mut random, 1.8), std::array::from_fn(|_| to_u8(random.between(0.0, 255.0))))
        };
        Self { noise_px: 0.5, points: (0..points).map(&mut point).collect() }
    }

    /// Seen from `truth` with noise, a tenth of the points in a wrong place.
    fn view(
        &self,
        name: String,
        truth: &Isometry3<f64>,
        stated: Isometry3<f64>,
        random: &mut Random,
    ) -> View {
        let (camera, mut keypoints, mut descriptors) = (camera(), Vec::new(), Vec::new());
        for (point, descriptor) in &self.points {
            let wrong = random.between(0.0, 1.0) < 0.1;
            let point = if wrong { vector(random, 1.8) } else { *point };
            let pixel = camera.project(&truth.inverse_transform_point(&point.into()).coords);
            if let Some(pixel) = pixel.filter(|&pixel| camera.contains(pixel)) {
                keypoints
                    .push(pixel.map(|at| to_f32(at + self.noise_px * random.between(-1.0, 1.0))));
                descriptors.extend(descriptor);
            }
        }
        let features = Features::new(KIND, keypoints, descriptors).unwrap();
        View::new(name, camera, stated, &features, usize::MAX).unwrap()
    }

    fn build(
        &self,
        truth: &[Isometry3<f64>],
        mut stated: impl FnMut(usize, &Isometry3<f64>) -> Isometry3<f64>,
        landmarks_max: usize,
    ) -> Result<BuiltMap, Error> {
        let (mut random, mut views) = (Random(3), Vec::new());
        for (index, pose) in truth.iter().enumerate() {
            views.push(self.view(index.to_string(), pose, stated(index, pose), &mut random));
        }
        let config = MapConfig { landmarks_max, ..MapConfig::new(KIND) };
        build_from_views(views, &Isometry3::identity(), &config, &|_| {})
    }

    /// How far each landmark is from the point with its descriptor.
    fn errors_m(&self, map: &LandmarkMap) -> Vec<f64> {
        let error = |index: usize| {
            let point = self.points.iter().find(|point| point.1 == map.descriptor(index)).unwrap();
            (point.0 - Vector3::from(map.positions()[index].map(f64::from))).norm()
        };
        (0..map.len()).map(error).collect()
    }
}

#[test]
fn exact_poses_give_the_true_points_and_are_left_alone() {
    let world = World::new(300);
    let build = || world.build(&orbit(12), |_, pose| *pose, 1000).unwrap();
    let BuiltMap { map, summary } = build();
    assert!((270..=310).contains(&map.len()), "{summary:?}");
    assert!(quantile(world.errors_m(&map), 0.95).unwrap() < 0.005);
    assert!(!summary.poses_refined && summary.warnings.is_empty(), "{summary:?}");
    assert!(summary.track_length_mean > 7.0 && summary.reprojection_error_px < 0.5, "{summary:?}");
    assert!(summary.extent_m.iter().all(|side| (3.2..3.6).contains(side)), "{summary:?}");
    let towards_cameras = map.view_directions().iter().filter(|direction| direction[1] > 0);
    assert!(towards_cameras.count() > map.len() * 9 / 10);

    let one_thread = rayon::ThreadPoolBuilder::new().num_threads(1).build().unwrap();
    assert_eq!(one_thread.install(build), BuiltMap { map, summary });
}

#[test]
fn blurred_keypoints_do_not_move_exact_poses() {
    let world = World { noise_px: 2.0, ..World::new(200) };
    let summary = world.build(&orbit(8), |_, pose| *pose, 1000).unwrap().summary;
    assert!(!summary.poses_refined && summary.landmarks > 170, "{summary:?}");
}

#[test]
fn the_poses_of_a_phone_are_refined_within_their_frame() {
    let (world, mut random) = (World::new(150), Random(4));
    // Up to 3 cm and 0.7 degrees about each axis, and one pose where tracking was lost.
    let noisy = |index, pose: &Isometry3<f64>| {
        let size = if index == 7 { 30.0 } else { 1.0 };
        pose * Isometry3::new(vector(&mut random, 0.03 * size), vector(&mut random, 0.012 * size))
    };
    let BuiltMap { map, summary } = world.build(&orbit(20), noisy, 1000).unwrap();
    assert!(summary.poses_refined && summary.reprojection_error_px < 0.6, "{summary:?}");
    assert!(map.len() > 135 && summary.weak_photos == ["7"], "{summary:?}");
    assert!(median(world.errors_m(&map)).unwrap() < 0.02);
}

#[test]
fn poses_of_another_convention_or_of_other_photos_are_refused() {
    let (world, truth) = (World::new(200), orbit(10));
    let refusal = |stated: &dyn Fn(usize, &Isometry3<f64>) -> Isometry3<f64>| {
        world.build(&truth, stated, 1000).map(|built| built.summary).unwrap_err().to_string()
    };
    let opengl = UnitQuaternion::from_axis_angle(&Vector3::x_axis(), std::f64::consts::PI);
    assert!(refusal(&|_, pose| pose * opengl).contains("with the cameras' y and z axes negated ("));
    assert!(refusal(&|_, pose| pose.inverse()).contains("with each pose inverted ("));
    assert!(refusal(&|index, _| truth[index * 3 % 10]).contains("the poses do not fit the photos"));
}

#[test]
fn turning_on_the_spot_gives_no_map() {
    let (start, mut random) = (orbit(1)[0], Random(5));
    let mut turn = |_| start * Isometry3::new(vector(&mut random, 0.01), vector(&mut random, 0.2));
    let truth: Vec<_> = (0..8).map(&mut turn).collect();
    let result = World::new(300).build(&truth, |_, pose| *pose, 1000).map(|built| built.summary);
    assert!(matches!(result, Err(Error::NoBaseline)), "{result:?}");
    let result = World::new(10).build(&orbit(4), |_, pose| *pose, 1000).map(|built| built.summary);
    assert!(matches!(result, Err(Error::TooFewLandmarks(_))), "{result:?}");
}

#[test]
fn a_slow_video_is_matched_in_linear_time_and_across_baselines() {
    let (world, start) = (World::new(50), orbit(1)[0]);
    // Neighbouring frames are 4 mm apart, far too close to triangulate.
    let step = |index| start * Isometry3::translation(0.004 * f64::from(index), 0.0, 0.0);
    let truth: Vec<_> = (0..100).map(step).collect();
    let views: Vec<_> =
        truth.iter().map(|pose| world.view(String::new(), pose, *pose, &mut Random(6))).collect();
    assert!(candidate_pairs(&views).len() <= 22 * views.len());
    let BuiltMap { map, summary } = world.build(&truth, |_, pose| *pose, 1000).unwrap();
    assert_eq!(summary.photos_used, 100);
    assert!(median(world.errors_m(&map)).unwrap() < 0.02);
}

#[test]
fn missing_and_misshapen_photos_are_named_before_any_extraction() {
    let folder = tempfile::tempdir().unwrap();
    let photo = |(name, anchor_from_camera): (&str, _)| {
        let path = folder.path().join(name);
        PosedPhoto { name: name.to_owned(), path, camera: camera(), anchor_from_camera }
    };
    let photos = ["a.jpg", "b.jpg"].into_iter().zip(orbit(2)).map(photo).collect();
    let mut model = Model { photos, warnings: Vec::new() };
    let refusal = |model: &Model| {
        let only_checks = |progress: Progress| assert_eq!(progress.stage, Stage::Checking);
        message(&build_map(model, &MapConfig::default(), &only_checks).unwrap_err())
    };
    std::fs::write(&model.photos[0].path, jpeg([80, 60], Vec::new())).unwrap();
    assert!(refusal(&model).starts_with("1 of the model's 2 photos are missing: "));
    assert!(refusal(&model).ends_with("b.jpg"));
    std::fs::write(&model.photos[1].path, jpeg([80, 50], Vec::new())).unwrap();
    assert!(refusal(&model).contains("b.jpg: it is 80 x 50 pixels but its camera is 800 x 600"));
    model.photos[1].anchor_from_camera.translation.x = 6.4e6;
    assert!(refusal(&model).contains("6400000 m from the model's origin"));
    model.photos.pop();
    assert!(refusal(&model).contains("at least 2"));
}

#[test]
fn the_rendered_scene_is_mapped_from_its_files_and_a_new_view_is_localized() {
    let (folder, scene) = (tempfile::tempdir().unwrap(), Scene::new(1));
    let files = scene.write(folder.path()).unwrap();
    let model = Model::read(folder.path(), None).unwrap();
    let reports = Mutex::new(Vec::new());
    let note = |progress: Progress| reports.lock().unwrap().push((progress.stage, progress.done));
    let BuiltMap { map, summary } = build_map(&model, &MapConfig::default(), &note).unwrap();
    let reports = reports.into_inner().unwrap();
    assert!(reports.is_sorted() && reports.contains(&(Stage::Extracting, 6)));
    assert!(
        map.len() > 500 && summary.warnings.is_empty() && !summary.poses_refined,
        "{summary:?}"
    );
    let off_surface = map.positions().iter().map(|&position| scene.distance_m(position));
    assert!(median(off_surface.collect()).unwrap() < 0.01);

    let held_out = &Model::read(&folder.path().join("queries"), None).unwrap().photos[0];
    let photo = Photo::open(&held_out.path).unwrap();
    let features = extract(&photo, &ExtractConfig::default()).unwrap();
    let query = Query::new(features, held_out.camera.clone(), 0.0, None).unwrap();
    let found = localize(&query, &PreparedMap::new(map), None, &LocalizeConfig::default(), 1);
    let error = files.queries[0].anchor_from_camera.inv_mul(&found.unwrap().anchor_from_camera);
    assert!(error.translation.vector.norm() < 0.01, "{error}");
    assert!(error.rotation.angle().to_degrees() < 0.2, "{error}");
}
