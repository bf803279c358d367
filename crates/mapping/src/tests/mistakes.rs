//! Captures with a mistake in their poses or intrinsics.

use std::sync::LazyLock;

use super::*;

const ANGLES_DEG: [f64; 6] = [-15.0, -9.0, -3.0, 3.0, 9.0, 15.0];

static SEEN: LazyLock<[Features; 6]> = LazyLock::new(|| {
    let wall = Wall::new(3);
    ANGLES_DEG.map(|angle| features(&wall, &orbit(angle, 2.0)))
});

/// `spoil` is given each frame's index and true pose.
fn capture(
    focal_factor: f64,
    spoil: impl Fn(usize, Isometry3<f64>) -> Isometry3<f64>,
) -> Result<Triangulated, MapError> {
    let camera = camera(320, 240);
    let camera = camera.refined(focal_factor * camera.focal_length_px(), [160.0, 120.0]).unwrap();
    let view = |at: usize| {
        let pose = spoil(at, orbit(ANGLES_DEG[at], 2.0));
        View::new(format!("frame {at}"), camera.clone(), pose, &SEEN[at], usize::MAX).unwrap()
    };
    triangulated((0..ANGLES_DEG.len()).map(view).collect())
}

/// The warnings, or the error.
fn complaint(built: Result<Triangulated, MapError>) -> String {
    built.map_or_else(|error| error.to_string(), |built| built.summary.warnings.concat())
}

fn turn(axis: Vector3<f64>, degrees: f64) -> Isometry3<f64> {
    Isometry3::rotation(axis * degrees.to_radians())
}

#[test]
fn a_pose_or_focal_length_that_is_not_the_images_is_named() {
    assert_eq!(complaint(capture(1.0, |_, pose| pose)), "");
    for degrees in [90.0, -90.0, 180.0] {
        let error =
            capture(1.0, |_, pose| pose * turn(Vector3::z(), degrees)).map(drop).unwrap_err();
        assert!(error.to_string().contains("the screen's orientation"), "{error}");
    }
    let head = Translation3::new(0.03, -0.02, -0.06) * turn(Vector3::x(), 11.0);
    let said = complaint(capture(1.0, |_, pose| pose * head));
    assert!(said.contains("not the head's") && said.contains("by 11 degrees"), "{said}");
    for factor in [0.67, 1.2, 1.5] {
        let said = complaint(capture(factor, |_, pose| pose));
        assert!(said.contains("another focal length"), "{factor}: {said}");
    }
}

#[test]
fn the_map_follows_the_frames_after_a_jump_of_the_tracking() {
    let jump = Translation3::new(0.03, 0.02, -0.02) * turn(Vector3::new(0.8, 0.6, 0.0), 2.0);
    let pose = orbit(5.0, 2.2);
    let query = Query::new(features(&Wall::new(3), &pose), camera(320, 240), 0.0, None).unwrap();
    for first_after in [1, 3, 4] {
        let built = capture(1.0, |at, pose| if at < first_after { jump * pose } else { pose });
        let Triangulated { map, summary, .. } = built.unwrap();
        let (said, frame) = (summary.warnings.concat(), format!("frame {first_after}"));
        assert!(said.contains("tracking jumped") && said.contains(&frame), "{said}");
        let found = localize(&query, &PreparedMap::new(map), None, &LocalizeConfig::default(), 0);
        let error = pose * found.unwrap().anchor_from_camera.inverse();
        assert!(error.translation.vector.norm() < 0.015, "{first_after}: {error}");
    }
}

#[test]
fn a_map_that_its_own_frames_do_not_resolve_gets_a_warning() {
    let wall = Wall::wallpaper(5, [0.9, 0.9]);
    // The frames look between the anchor and its copy.
    let aside = Translation3::new(0.45, 0.0, 0.0);
    let poses = [-6.0, -2.0, 2.0, 6.0].map(|angle| aside * orbit(angle, 2.0));
    let said =
        complaint(triangulated(poses.map(|pose| view(pose, &features(&wall, &pose))).into()));
    assert!(said.contains("its own frames do not resolve"), "{said}");
}

#[test]
fn poses_that_refining_must_bend_get_a_warning_whatever_the_cause() {
    let lifted = |at: usize, pose| Translation3::new(0.0, [0.2, -0.2, 0.0][at % 3], 0.0) * pose;
    let shaken = |at: usize, pose| pose * turn(Vector3::z(), [3.0, -3.0, 0.0][at % 3]);
    let said = complaint(capture(1.0, shaken));
    assert!(
        said.contains("far more than a tracker errs") && said.contains("moved them by"),
        "{said}"
    );
    assert_ne!(complaint(capture(1.0, lifted)), "");
    assert_ne!(complaint(capture(256.0 / 960.0, |_, pose| pose)), "");
}

#[test]
fn mirrored_reversed_and_blank_frames_are_named() {
    let wall = Wall::new(3);
    let said = |spoil: &dyn Fn(usize, &mut Vec<u8>)| {
        let views = ANGLES_DEG.iter().enumerate().map(|(at, angle)| {
            let pose = orbit(*angle, 2.0);
            let mut pixels = wall.render(&camera(320, 240), &pose);
            spoil(at, &mut pixels);
            let seen = root_sift(GrayImage::new(320, 240, &pixels).unwrap(), 1_200).unwrap();
            view(pose, &seen).of_pixels(&pixels)
        });
        complaint(triangulated(views.collect()))
    };
    let mirror = |pixels: &mut Vec<u8>| pixels.chunks_mut(320).for_each(<[u8]>::reverse);
    let mirrored = said(&|_, pixels| mirror(pixels));
    assert!(mirrored.contains("left to right: it is mirrored"), "{mirrored}");
    let reversed = said(&|_, pixels| {
        mirror(pixels);
        pixels.reverse();
    });
    assert!(reversed.contains("its rows are reversed"), "{reversed}");
    assert!(said(&|_, pixels| pixels.fill(16)).starts_with("6 of 6 frames are blank"));
    let first = said(&|at, pixels| pixels.iter_mut().for_each(|it| *it *= u8::from(0 < at)));
    assert!(first.contains("1 of 6 frames are blank"), "{first}");
}
