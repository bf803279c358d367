use super::*;

pub(crate) const ONE_OF_EACH_MODEL: [&str; 7] = [
    "SIMPLE_PINHOLE 1280 960 1000 640 480",
    "PINHOLE 1280 960 1000 1100 650 470",
    "SIMPLE_RADIAL 1280 960 1000 640 480 -0.1",
    "RADIAL 1280 960 900 640 480 -0.2 0.05",
    "OPENCV 1280 960 1000 990 630 490 -0.25 0.08 0.002 -0.001",
    "OPENCV_FISHEYE 1280 960 620 620 640 480 0.03 -0.01 0.002 -0.0005",
    "FULL_OPENCV 1280 960 1000 1012.5 640 480 0.5 -0.1 0.001 0.002 0.01 0.8 -0.05 0.02",
];

#[test]
fn every_model_prints_as_it_parses_and_unprojects_what_it_projects() {
    for (id, text) in (0..).zip(ONE_OF_EACH_MODEL) {
        let camera: Camera = text.parse().unwrap();
        assert_eq!(camera.to_string(), text);
        assert_eq!(CameraModel::from_id(id), Some(camera.model()));
        let half = camera.scaled(640, 480).unwrap();
        for pixel in [[0.0, 0.0], [640.0, 480.0], [1280.0, 960.0], [100.5, 700.5]] {
            let ray = camera.unproject(pixel).unwrap();
            let (back, small) =
                (camera.project(&(ray * 3.0)).unwrap(), half.project(&ray).unwrap());
            for axis in 0..2 {
                assert!((back[axis] - pixel[axis]).abs() < 1e-6, "{text}: {pixel:?} {back:?}");
                assert!((2.0 * small[axis] - pixel[axis]).abs() < 1e-6, "{text}: {small:?}");
            }
        }
    }
}

#[test]
fn projections_are_those_of_colmap() {
    let expected: [[f64; 2]; 7] = [
        [1140.0, 180.0],
        [1150.0, 140.0],
        [1123.0, 190.2],
        [1062.001, 226.799],
        [1090.684, 216.825],
        [922.794, 310.324],
        [1098.691, 202.103],
    ];
    for (text, expected) in ONE_OF_EACH_MODEL.iter().zip(expected) {
        let pixel = text.parse::<Camera>().unwrap().project(&Vector3::new(1.0, -0.6, 2.0)).unwrap();
        assert!((pixel[0] - expected[0]).hypot(pixel[1] - expected[1]) < 1e-3, "{text}: {pixel:?}");
    }
}

#[test]
fn nothing_behind_or_far_beside_the_camera_folds_into_the_image() {
    let camera: Camera = ONE_OF_EACH_MODEL[2].parse().unwrap();
    assert_eq!(camera.project(&Vector3::new(0.0, 0.0, -1.0)), None);
    // The polynomial alone would put this at the principal point.
    assert_eq!(camera.project(&Vector3::new(10_f64.sqrt(), 0.0, 1.0)), None);
    assert_eq!(camera.unproject([5000.0, 480.0]), None);
}

#[test]
fn bad_cameras_are_told_what_is_wrong() {
    for (text, expected) in [
        ("", "the model is missing"),
        ("1 PINHOLE 800 600 700 700 400 300", "unknown camera model \"1\""),
        ("PINHOLE 800.5 600 700 700 400 300", "not a whole number"),
        ("PINHOLE 800 600 700 400 300", "takes 4 parameters (fx, fy, cx, cy), not 3"),
        ("PINHOLE 100000 600 700 700 400 300", "each side must be"),
        ("PINHOLE 800 0 700 700 400 300", "each side must be"),
        ("PINHOLE 800 600 700 0 400 300", "focal length of 0"),
        ("SIMPLE_PINHOLE 800 600 4.2 400 300", "give it in pixels"),
        ("SIMPLE_RADIAL 800 600 700 400 300 NaN", "parameter k is not"),
        ("SIMPLE_PINHOLE 800 600 700 4000 300", "principal point"),
        ("SIMPLE_RADIAL 800 600 700 400 300 -300", "folds"),
    ] {
        let error = text.parse::<Camera>().unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}
