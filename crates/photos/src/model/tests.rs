use nalgebra::{Point3, Vector3};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::testing::{jpeg, message, mutate};

const CAMERAS: &str = "# Cameras\n7 SIMPLE_RADIAL 40 30 35 20 15 0.01\n";
/// The first is a quarter turn about z, the second has no points.
const IMAGES: &str = "# Number of images: 2, mean observations per image: 1\n\
    2 0.7071067811865476 0 0 0.7071067811865476 1 2 3 7 left side/b 1.jpg\n\
    1.5 2.5 -1 3.5 4.5 12\n\
    1 1 0 0 0 0 0 0 7 a.jpg\n\n";

fn folder_with(files: &[(&str, &[u8])]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    folder
}

/// Each photo's path, camera, position and x and z axes, then the warnings; or the error.
fn describe(files: &[(&str, &[u8])], images: Option<&str>) -> String {
    let folder = folder_with(files);
    let images = images.map(|images| folder.path().join(images));
    let line = |photo: &PosedPhoto| {
        let pose = photo.anchor_from_camera;
        let vectors = [(pose * Point3::origin()).coords, pose * Vector3::x(), pose * Vector3::z()];
        let vectors = vectors.map(|v| <[f64; 3]>::from(v).map(|x| (x * 1e3).round() / 1e3 + 0.0));
        format!("{} {} {vectors:?}\n", photo.path.display(), photo.camera)
    };
    let text = match Model::read(folder.path(), images.as_deref()) {
        Ok(model) => model.photos.iter().map(line).chain(model.warnings.clone()).collect(),
        Err(error) => message(&error),
    };
    text.replace(&format!("{}/", folder.path().display()), "")
}

fn text(cameras: &str, images: &str) -> String {
    describe(&[("cameras.txt", cameras.as_bytes()), ("images.txt", images.as_bytes())], None)
}

const EXPECTED: &str = "\
    a.jpg SIMPLE_RADIAL 40 30 35 20 15 0.01 [[0.0, 0.0, 0.0], [1.0, 0.0, 0.0], [0.0, 0.0, 1.0]]\n\
    left side/b 1.jpg SIMPLE_RADIAL 40 30 35 20 15 0.01 \
    [[-2.0, 1.0, -3.0], [0.0, -1.0, 0.0], [0.0, 0.0, 1.0]]\n";

/// `cameras.bin` and `images.bin` with the same content as the text.
fn binary() -> [Vec<u8>; 2] {
    let floats = |values: &[f64]| values.iter().flat_map(|v| v.to_le_bytes()).collect::<Vec<_>>();
    let (long, int) = (|n: u64| n.to_le_bytes().to_vec(), |n: u32| n.to_le_bytes().to_vec());
    let half = 0.5_f64.sqrt();
    let cameras = [long(1), int(7), int(2), long(40), long(30), floats(&[35.0, 20.0, 15.0, 0.01])];
    let images = [
        [long(2), int(2), floats(&[half, 0.0, 0.0, half, 1.0, 2.0, 3.0]), int(7)].concat(),
        [b"left side/b 1.jpg\0".to_vec(), long(1), floats(&[1.5, 2.5]), long(u64::MAX)].concat(),
        [int(1), floats(&[1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0]), int(7)].concat(),
        [b"a.jpg\0".to_vec(), long(0)].concat(),
    ];
    [cameras.concat(), images.concat()]
}

#[track_caller]
fn assert_says(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in {text:?}");
}

#[test]
fn a_text_model_reads_the_same_however_it_was_saved() {
    assert_eq!(text(CAMERAS, IMAGES), EXPECTED);
    let variants: [fn(&str) -> String; 8] = [
        |text| text.replace('\n', "\r\n"),
        |text| text.replace('\n', "\r"),
        |text| text.replace('\n', "  \n\n \t"),
        |text| format!("\u{feff}{text}"),
        |text| text.replace(" 0 ", "\t0.0e0  ").replace("7 ", "7\t"),
        |text| text.trim_end().to_owned(),
        |text| text.replace("1.5 2.5 -1 3.5 4.5 12\n", ""),
        |text| text.replace("side/b", "side\\b").replace("a.jpg", "\"a.jpg\""),
    ];
    for (index, variant) in variants.iter().enumerate() {
        assert_eq!(text(&variant(CAMERAS), &variant(IMAGES)), EXPECTED, "variant {index}");
    }
    let utf16: Vec<u8> =
        format!("\u{feff}{IMAGES}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let files = [("cameras.txt", CAMERAS.as_bytes()), ("images.txt", &utf16)];
    assert_eq!(describe(&files, None), EXPECTED);
}

#[test]
fn a_text_model_in_another_encoding_is_refused_at_its_first_bad_line() {
    let polish = encoding_rs::WINDOWS_1250.encode(&IMAGES.replace("a.jpg", "Łódź.jpg")).0.to_vec();
    let unmarked: Vec<u8> = IMAGES.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (images, line) in [(polish, 4), (unmarked, 1)] {
        let files = [("cameras.txt", CAMERAS.as_bytes()), ("images.txt", &images)];
        let problem =
            format!("images.txt: line {line} is not text in UTF-8; save the file as UTF-8");
        assert_says(&describe(&files, None), &problem);
    }
}

#[test]
fn a_fault_in_a_text_model_is_named_with_its_line() {
    let images = |from: &str, to: &str| text(CAMERAS, &IMAGES.replace(from, to));
    assert_says(&images("1 2 3 7", "1 2,5 3 7"), "images.txt: line 2: \"2,5\" is not a valid TY");
    assert_says(&images("1 2 3 7", "1 nan 3 7"), "the pose of left side/b 1.jpg is missing or not");
    assert_says(&images("1 1 0 0", "1 0 0 0"), "line 4: QW QX QY QZ has the length");
    assert_says(&images("7 a.jpg", "8 a.jpg"), "line 4: the model has no camera 8");
    assert_says(&images(" a.jpg", ""), "line 4: the NAME is missing");
    assert_says(&images("left side/b 1", "a"), "a.jpg has two poses");
    let until = |end: &str| text(CAMERAS, &IMAGES[..IMAGES.find(end).unwrap()]);
    assert_says(&until(" 12\n"), "line 3: the 2-D points are not triples");
    assert_says(&until(" 3.5"), "truncated: its header counts 2 images, but it has 1");
    assert_says(&until("1 1 0 0"), "was edited or truncated: its header counts 2");
    assert_says(&text("7 FOV 40 30 35 35 20 15 1", IMAGES), "cameras.txt: line 1: unknown camera");
    assert_says(&text(&CAMERAS.repeat(2), IMAGES), "line 4: camera 7 is defined twice");
    assert_says(&describe(&[("images.txt", b"")], None), "cannot read cameras.txt");
    assert_says(&describe(&[], None), "no model found");
}

#[test]
fn a_binary_model_is_found_below_sparse_with_rigs_beside_it() {
    let [cameras, images] = binary();
    let files = [
        ("sparse/0/cameras.bin", &cameras[..]),
        ("sparse/0/images.bin", &images),
        ("sparse/0/rigs.bin", b"not read"),
        ("sparse/0/frames.bin", b"not read"),
        ("images/a.jpg", b""),
    ];
    assert_eq!(describe(&files, Some("images")).replace("images/", ""), EXPECTED);
    assert_eq!(describe(&files, None).replace("sparse/0/../../images/", ""), EXPECTED);
}

#[test]
fn a_binary_model_that_is_truncated_or_miscounts_is_refused() {
    let [cameras, images] = binary();
    let read = |cameras: &[u8], images: &[u8]| {
        describe(&[("cameras.bin", cameras), ("images.bin", images)], None)
    };
    (0..cameras.len()).for_each(|end| assert_says(&read(&cameras[..end], &images), "truncated"));
    (0..images.len()).for_each(|end| assert_says(&read(&cameras, &images[..end]), "truncated"));
    let with = |at: usize, count: u64| {
        read(&cameras, &[&images[..at], &count.to_le_bytes(), &images[at + 8..]].concat())
    };
    assert_says(&with(0, u64::MAX), "image 3 of 18446744073709551615: the file is truncated");
    assert_says(&with(0, 1), "bytes follow its 1 images");
    assert_says(&with(images.len() - 8, u64::MAX), "image 2 of 2: the file is truncated");
}

/// A camera at (1, 2, 3) that looks along +y, with z up.
fn frame(file_path: &str) -> Value {
    let matrix = json!([[1, 0, 0, 1], [0, 0, -1, 2], [0, 1, 0, 3], [0, 0, 0, 1]]);
    json!({ "file_path": file_path, "transform_matrix": matrix })
}

const POSE: &str = "[[1.0, 2.0, 3.0], [1.0, 0.0, 0.0], [0.0, 1.0, 0.0]]\n";

fn transforms(mut file: Value, of_frame: Value, images: Option<&str>) -> String {
    file["frames"] = json!([frame("./images/0.jpg")]);
    for (key, value) in of_frame.as_object().unwrap() {
        file["frames"][0][key] = value.clone();
    }
    let (file, photo) = (format!("\u{feff}{file:#}").replace('\n', "\r\n"), jpeg([40, 30], vec![]));
    let files =
        [("transforms.json", file.as_bytes()), ("images/0.jpg", &photo), ("small/0.png", &photo)];
    describe(&files, images)
}

#[test]
fn intrinsics_are_read_as_each_tool_writes_them() {
    let check = |file, of_frame, camera: &str| {
        assert_eq!(transforms(file, of_frame, None), format!("images/0.jpg {camera} {POSE}"));
    };
    let pinhole = json!({"w": 80.0, "h": 60, "fl_x": 70, "fl_y": 71, "cx": 41, "cy": "29"});
    check(pinhole.clone(), json!({}), "PINHOLE 80 60 70 71 41 29");
    check(json!({"w": 0, "h": 0, "fl_x": 0}), pinhole.clone(), "PINHOLE 80 60 70 71 41 29");
    let with = |of_frame, camera| check(pinhole.clone(), of_frame, camera);
    with(
        json!({"camera_model": "OPENCV", "k1": 0.1, "p2": 0.01}),
        "OPENCV 80 60 70 71 41 29 0.1 0 0 0.01",
    );
    with(
        json!({"k4": 0.1, "k5": 0, "k6": 0.01}),
        "FULL_OPENCV 80 60 70 71 41 29 0 0 0 0 0 0.1 0 0.01",
    );
    for fisheye in [
        json!({"model": "OPENCV_FISHEYE", "k1": 0.1}),
        json!({"camera_model": "RADIAL_FISHEYE", "k1": 0.1}),
    ] {
        with(fisheye, "OPENCV_FISHEYE 80 60 70 71 41 29 0.1 0 0 0");
    }
    with(json!({"k3": 0.1}), "FULL_OPENCV 80 60 70 71 41 29 0 0 0 0 0.1 0 0 0");
    with(json!({"is_fisheye": true, "k4": 0.1}), "OPENCV_FISHEYE 80 60 70 71 41 29 0 0 0 0.1");
    with(
        json!({"distortion_params": [0.1, 0, 0, 0, 0.01, 0]}),
        "OPENCV 80 60 70 71 41 29 0.1 0 0.01 0",
    );

    let by_angle = transforms(json!({"camera_angle_x": 2.0 * 0.4999_f64.atan()}), json!({}), None);
    assert_says(&by_angle, "PINHOLE 40 30 40.008");
    assert_says(&by_angle, &format!(" 20 15 {POSE}"));
}

#[test]
fn a_frames_photo_is_found_without_its_ending_and_in_another_folder() {
    for (file_path, images, expected) in [
        ("images/0", None, "images/0.jpg "),
        ("images\\0.jpg", Some("images"), "images/0.jpg "),
        ("./images/0", Some("small"), "small/0.png "),
        ("/on/another/machine/images/0.jpg", None, "images/0.jpg "),
        ("images/gone.jpg", None, "images/gone.jpg "),
    ] {
        let file = json!({"w": 40, "h": 30, "fl_x": 35});
        let read = transforms(file, json!({ "file_path": file_path }), images);
        assert!(read.starts_with(expected), "{read}");
    }
}

#[test]
fn a_fault_in_a_frame_is_named() {
    let with = |of_frame| transforms(json!({"w": 40, "h": 30, "fl_x": 35}), of_frame, None);
    let matrix = |matrix: Value| with(json!({ "transform_matrix": matrix }));
    assert_says(&matrix(json!([2, 0, 0, 1, 0, 0, -2, 2, 0, 2, 0, 3])), POSE);
    assert_says(&matrix(json!([[1, 0, 0]])), "frames[0]: \"transform_matrix\" must be 4 x 4");
    assert_says(&matrix(json!([1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0, 1, 2, 3, 1])), "transposed");
    assert_says(&matrix(json!([1, 0, 0, 0, 0, 1, 0, 0, 0, 0, -1, 0])), "left-handed");
    assert_says(&matrix(json!(vec![1; 12])), "does not hold a rotation");
    assert_says(&with(json!({"fl_x": 0})), "a focal length of 0");
    assert_says(&with(json!({"camera_angle_x": 60})), "not an angle in radians");
    assert_says(&with(json!({"camera_model": "EQUIRECTANGULAR"})), "unknown camera model");
    assert_says(&with(json!({"k4": 0.1})), "fisheye cameras only");
    assert_says(&with(json!({"cx": "middle"})), "\"cx\" is not a number");
    assert_says(&transforms(json!({}), json!({}), None), "no focal length");
    assert_says(&describe(&[("transforms.json", b"{\"frames\": [")], None), "truncated");
}

#[test]
fn damaged_models_give_finite_poses_or_an_error() {
    let [cameras, images] = binary();
    let json =
        json!({"w": 40, "h": 30, "fl_x": 35.5, "k1": 0.1, "frames": [frame("0")]}).to_string();
    let files = [
        ("cameras.txt", CAMERAS.as_bytes()),
        ("images.txt", IMAGES.as_bytes()),
        ("cameras.bin", &cameras),
        ("images.bin", &images),
        ("transforms.json", json.as_bytes()),
    ];
    let (folder, mut read) = (folder_with(&files), 0);
    for (name, bytes) in files {
        let path = folder.path().join(name);
        for seed in 0..400 {
            std::fs::write(&path, mutate(bytes, seed)).unwrap();
            for photo in Model::read(&path, None).map(|model| model.photos).unwrap_or_default() {
                assert!(
                    photo.anchor_from_camera.to_matrix().iter().all(|v| v.is_finite()),
                    "{seed}"
                );
                read += 1;
            }
        }
        std::fs::write(&path, bytes).unwrap();
    }
    assert!(read > 100, "{read}");
}

#[test]
fn radial_fisheyes_are_read_as_opencv_fisheyes() {
    let expected = "OPENCV_FISHEYE 40 30 35 35 20 15 0.01 0 0 0";
    assert_says(&text(&CAMERAS.replace("RADIAL", "RADIAL_FISHEYE"), IMAGES), expected);
    let [mut cameras, images] = binary();
    cameras[12] = 8;
    assert_says(&describe(&[("cameras.bin", &cameras), ("images.bin", &images)], None), expected);
}

#[test]
fn the_metric_file_is_preferred_and_missing_photos_can_be_skipped() {
    let frames = [frame("rgb/0.jpg"), frame("rgb/gone.jpg")];
    let file = json!({"fl_x": 35, "applied_transform": [], "frames": frames}).to_string();
    let (metric, photo) = ("arkit_transforms/transforms.json", jpeg([40, 30], vec![]));
    let folder = folder_with(&[
        ("transforms.json", b"{}"),
        (metric, file.as_bytes()),
        ("rgb/0.jpg", &photo),
    ]);
    assert_eq!(Model::file(folder.path()).unwrap(), folder.path().join(metric));
    assert_says(&message(&Model::read(folder.path(), None).unwrap_err()), "gone.jpg");
    let model = Model::read_present(folder.path(), None).unwrap();
    assert_eq!(model.photos[0].path, folder.path().join("rgb/0.jpg"));
    assert_says(&model.warnings[0], "skipped 1 of 2");
    assert_says(&model.warnings[1], "applied_transform");
}

#[test]
fn the_largest_of_several_colmap_models_is_read_and_the_others_are_named() {
    let files = [
        ("sparse/0/cameras.txt", CAMERAS.as_bytes()),
        ("sparse/0/images.txt", b"1 1 0 0 0 0 0 0 7 c.jpg\n"),
        ("sparse/2/cameras.txt", CAMERAS.as_bytes()),
        ("sparse/2/images.txt", IMAGES.as_bytes()),
    ];
    let read = describe(&files, None);
    assert!(read.replace("sparse/2/", "").starts_with(EXPECTED), "{read}");
    assert_says(&read, "only sparse/2 is used: there are 1 in sparse/0");
    let named = Model::read(&folder_with(&files).path().join("sparse/0"), None).unwrap();
    assert_says(&named.warnings[0], "there are 2 in ");
}

#[test]
fn a_frame_whose_tracking_was_lost_is_named_and_can_be_skipped() {
    let (good, photo) = (frame("NaN \"inf\" a.jpg"), jpeg([40, 30], vec![]));
    let all = |word: &str| format!(r#", "transform_matrix": [{}]"#, [word; 16].join(", "));
    let words = ["-Infinity", "NaN", "nan", "inf", "null", "\"NaN\"", "0"];
    for matrix in words.map(all).into_iter().chain([String::new()]) {
        let file =
            format!(r#"{{"fl_x": 35, "frames": [{good}, {{"file_path": "b.jpg"{matrix}}}]}}"#);
        let files = [
            ("transforms.json", file.as_bytes()),
            ("NaN \"inf\" a.jpg", &photo),
            ("b.jpg", &photo),
        ];
        assert_says(&describe(&files, None), "the pose of frames[1] (b.jpg) is missing or not");
        let model = Model::read_present(folder_with(&files).path(), None).unwrap();
        assert_eq!(model.photos.len(), 1);
        assert_eq!(model.warnings, ["skipped the frames whose pose was lost: frames[1] (b.jpg)"]);
    }
}

#[test]
fn a_principal_point_far_from_the_center_gets_a_warning() {
    let read = transforms(json!({"w": 40, "h": 30, "fl_x": 9, "cx": 5, "cy": 4}), json!({}), None);
    assert_says(&read, "the principal point (5, 4) is far from the center");
}

#[test]
fn the_exports_of_capture_apps_are_read_as_they_are_saved() {
    let (photo, half) = (jpeg([40, 30], vec![]), 0.5_f64.sqrt());
    let expected = |path: &str| format!("{path} PINHOLE 40 30 35 36 21 14 {POSE}");
    let mut camera = json!({"fx": 35, "fy": 36, "cx": 21, "cy": 14, "width": 40, "height": 30});
    for (row, column) in (0..12).map(|at| (at / 4, at % 4)) {
        camera[format!("t_{row}{column}")] = frame("")["transform_matrix"][row][column].clone();
    }
    for kind in ["", "corrected_"] {
        let [cameras, images] =
            ["cameras/7.json", "images/7.jpg"].map(|it| format!("keyframes/{kind}{it}"));
        let text = camera.to_string();
        let files =
            [(&*cameras, text.as_bytes()), (&images, &photo), ("keyframes/cameras/._7.json", b"")];
        assert_eq!(describe(&files, None), expected(&images));
    }

    let record3d = |frames: usize| {
        let (poses, k) =
            (vec![json!([half, 0, 0, half, 1, 2, 3]); frames], [35, 0, 0, 0, 36, 0, 21, 14, 1]);
        json!({"poses": poses, "K": k, "w": 40, "h": 30}).to_string()
    };
    for (metadata, image) in [("metadata.json", "rgb/0.jpg"), ("metadata", "rgbd/0.jpg")] {
        assert_eq!(
            describe(&[(metadata, record3d(1).as_bytes()), (image, &photo)], None),
            expected(image)
        );
    }
    let video = describe(&[("metadata.json", record3d(201).as_bytes())], None);
    assert_eq!(
        (video.lines().count(), video.lines().last()),
        (102, Some("took one in 2 of the 201 frames"))
    );

    let odometry = format!(
        "timestamp, frame, x, y, z, qx, qy, qz, qw\n0.1, 000004, 1, 2, 3, -{half}, 0, 0, {half}\n"
    );
    let files = [
        ("odometry.csv", odometry.as_bytes()),
        ("camera_matrix.csv", b"35, 0, 21\n0, 36, 14\n0, 0, 1"),
        ("images/000004.jpg", &photo),
    ];
    assert_says(&describe(&files[..2], None), "Stray Scanner capture are a video");
    assert_eq!(describe(&files, None), expected("images/000004.jpg"));
}

#[test]
fn a_zip_file_or_a_video_is_refused_with_the_next_step() {
    let zip = describe(&[("scan.zip", b"PK\x03\x04 ... keyframes/images/1.jpg")], None);
    assert_says(&zip, "scan.zip: it is a ZIP file of Polycam: unpack it");
    let folder = folder_with(&[("rgb.mp4", b"\0\0\0\x20ftypisom")]);
    assert_says(
        &message(&Model::read(&folder.path().join("rgb.mp4"), None).unwrap_err()),
        "a video",
    );
}

/// Reads a Stray Scanner capture of four frames with these images. A frame's x is its number.
fn stray_scanner(images: &[u8]) -> Result<Model, Error> {
    let row = |at| format!("0.{at}, 00000{at}, {at}, 0, 0, 0, 0, 0, 1, 3{at}, 36, 21, 14, , \n");
    let header = "timestamp, frame, x, y, z, qx, qy, qz, qw, fx, fy, cx, cy, a, b\n";
    let (odometry, photo) =
        (header.to_owned() + &[0, 1, 2, 3].map(row).concat(), jpeg([40, 30], vec![]));
    let names = Vec::from_iter(images.iter().map(|number| format!("images/{number:06}.jpg")));
    let mut files = vec![
        ("odometry.csv", odometry.as_bytes()),
        ("camera_matrix.csv", b"33, 0, 21\n0, 36, 14\n0, 0, 1"),
        ("images/.DS_Store", b""),
    ];
    files.extend(names.iter().map(|name| (name.as_str(), photo.as_slice())));
    Model::read_present(folder_with(&files).path(), None)
}

#[test]
fn each_image_of_a_video_gets_its_own_pose_and_intrinsics() {
    let check = |images: &[u8], frames: &[u8]| {
        let model = stray_scanner(images).unwrap();
        assert_eq!(model.photos.len(), images.len());
        for ((photo, image), &frame) in model.photos.iter().zip(images).zip(frames) {
            assert_eq!(photo.name, format!("images/{image:06}"));
            assert_eq!(photo.anchor_from_camera.translation.x, f64::from(frame));
            assert_eq!(photo.camera.params()[0], f64::from(30 + frame));
        }
        model.warnings.concat()
    };
    assert_eq!(check(&[0, 1, 2, 3], &[0, 1, 2, 3]), "");
    assert_eq!(check(&[1, 2, 3, 4], &[0, 1, 2, 3]), "");
    assert_says(&check(&[0, 1, 2], &[1, 2, 3]), "3 images for 4 poses: the first pose is left out");
    assert_says(&check(&[1, 2, 3], &[1, 2, 3]), "the first pose is left out");
    assert_says(&check(&[0, 1, 3], &[0, 1, 3]), "3 images for 4 poses, so an image may");
    assert_says(&check(&[0, 1], &[0, 1]), "2 images for 4 poses, so an image may");
    assert_says(&stray_scanner(&[0, 1, 2, 3, 4]).unwrap().warnings[0], "5 images for 4 poses");
    assert_says(&message(&stray_scanner(&[]).unwrap_err()), "ffmpeg -ignore_editlist 1 -i rgb.mp4");
    let resaved =
        describe(&[("odometry.csv", b"t;frame\n0.1;0"), ("images/000000.jpg", b"")], None);
    assert_says(&resaved, "with commas between the numbers");
}

#[test]
fn the_only_capture_below_a_folder_is_read_and_several_are_named() {
    for model in [
        "EXR_RGBD/metadata.json",
        "scan/scan/EXR_RGBD/metadata.json",
        "scan/odometry.csv",
        "scan/sparse/0/images.txt",
    ] {
        let names = [model, "scan.zip", "__MACOSX/scan/._odometry.csv", ".Trash/odometry.csv"];
        let folder = folder_with(&names.map(|name| (name, &b""[..])));
        assert_eq!(Model::file(folder.path()).unwrap(), folder.path().join(model));
    }
    let several = describe(&[("b/odometry.csv", b""), ("a/keyframes/cameras/1.json", b"")], None);
    assert_says(&several, "several captures, so name one of them: a, b");
}
