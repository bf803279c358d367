//! From photos to poses on the command line: a rendered scene, and real ones where they are at hand.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_client::{Client, ClientConfig, v1};
use anchorhold_device::convert::{landmark_map_to_wire, observation_to_wire};
use anchorhold_localization::Query;
use anchorhold_localization::synthetic::Recipe;
use anchorhold_photos::{PosedPhoto, Scene};
use anchorhold_tests::cluster::{TestCluster, shared};
use anchorhold_tests::input::required_path;
use anchorhold_tests::wait::until;
use nalgebra::{Isometry3, Matrix3, Quaternion, Rotation3, UnitQuaternion, Vector3};
use serde_json::Value;

use super::{NOT_FOUND, Shell, USAGE, list, text};

/// Names a folder that holds the scenes `herz-jesu` and `lund`.
const SCENES_VARIABLE: &str = "ANCHORHOLD_SCENES";

fn numbers(value: &Value) -> Vec<f64> {
    list(value).iter().map(|number| number.as_f64().unwrap()).collect()
}

fn name(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Meters and degrees between the truth and the only anchor that was found, which must be `id`.
#[track_caller]
fn errors(result: &Value, id: &str, truth: &Isometry3<f64>) -> (f64, f64) {
    let [found] = list(&result["anchors"]) else { panic!("{result}") };
    assert_eq!(found["id"], id);
    let [position, q] =
        ["position", "orientation"].map(|key| numbers(&found["anchor_from_camera"][key]));
    let rotation = UnitQuaternion::new_normalize(Quaternion::new(q[3], q[0], q[1], q[2]));
    let error = truth.inv_mul(&Isometry3::from_parts(Vector3::from_vec(position).into(), rotation));
    (error.translation.vector.norm(), error.rotation.angle().to_degrees())
}

impl Shell {
    /// An anchor with the map of a folder's `sparse` and `images`.
    fn mapped_anchor(&self, place: [&str; 2], scene: &Path, more: &[&str]) -> String {
        let anchor = self.json(&["anchor", "create", "--lat", place[0], "--lon", place[1]]);
        let (id, model, images) = (text(&anchor["id"]), scene.join("sparse"), scene.join("images"));
        let line =
            ["anchor", "map", "build", id, "--model", name(&model), "--images", name(&images)];
        let built = self.json(&[&line[..], &["--no-floor"], more].concat());
        assert_eq!(built["photos_used"], built["photos"], "{built}");
        id.to_owned()
    }
}

fn an_anchor_with_a_floor_is_trusted_on_it(shell: &Shell, scene: &Path, view: &PosedPhoto) {
    let anchor = shell.json(&["anchor", "create", "--lat=49", "--lon=8", "--tag=door"]);
    let (id, camera) = (text(&anchor["id"]), Scene::camera().to_string());
    let images = scene.join("images");
    let build = ["anchor", "map", "build", id, "--model", name(scene), "--images", name(&images)];
    shell.fails(&build, USAGE, "--floor 3 in a building with several floors, or --no-floor");
    shell.json(&[&build[..], &["--floor= 3", "--etag", text(&anchor["etag"])]].concat());
    assert_eq!(list(&shell.json(&["anchor", "get", id])["tags"]), ["door", "floor:3"]);
    for flag in ["--no-floor", "--floor=4"] {
        shell.fails(&[&build[..], &[flag]].concat(), USAGE, "on floor \"3\"");
    }
    let line = ["localize", name(&view.path), "--anchor", id, "--camera", &camera];
    let found = &shell.json(&line)["anchors"][0];
    assert!(found["trusted"] == false && text(&found["warning"]).contains("--floor"), "{found}");
    assert_eq!(shell.json(&[&line[..], &["--floor=3"]].concat())["anchors"][0]["trusted"], true);
    shell.fails(&[&line[..], &["--floor=4"]].concat(), NOT_FOUND, "not on floor \"4\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rendered_view_is_localized_and_bad_input_is_named() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let files = Scene::new(3).write(dir.path()).unwrap();
    let id = shell.mapped_anchor(["47", "8"], dir.path(), &[]);
    let (view, camera) = (&files.queries[0], Scene::camera().to_string());
    let (photo, drawing) = (name(&view.path), dir.path().join("drawing.png"));

    let found = shell.json(&[
        "localize",
        photo,
        "--near=47.0003,8",
        "--camera",
        &camera,
        "--draw",
        name(&drawing),
    ]);
    let (meters, degrees) = errors(&found, &id, &view.anchor_from_camera);
    assert!(meters < 0.03 && degrees < 0.5, "{meters} m, {degrees} degrees");
    assert!((found["anchors"][0]["camera_pose"]["latitude"].as_f64().unwrap() - 47.0).abs() < 1e-3);
    assert!(std::fs::read(&drawing).unwrap().starts_with(b"\x89PNG"));

    // The same shapes, painted otherwise.
    let other = dir.path().join("other.png");
    Scene::new(4)
        .render(&Scene::camera(), &view.anchor_from_camera)
        .unwrap()
        .save_png(&other)
        .unwrap();
    let missed = shell.run(&["localize", name(&other), "--anchor", &id]);
    let result: Value = serde_json::from_slice(&missed.stdout).unwrap();
    assert_eq!((missed.status.code(), list(&result["anchors"]).len()), (Some(NOT_FOUND), 0));
    assert_eq!(result["misses"][0]["id"], id);

    a_moved_anchor_is_found_by_radio_and_placed_in_a_session(&shell, dir.path(), view);

    an_anchor_with_a_floor_is_trusted_on_it(&shell, dir.path(), view);

    // The kind of the map is found out.
    let orb = shell.mapped_anchor(["48", "8"], dir.path(), &["--descriptor=orb"]);
    let found = shell.json(&["localize", photo, "--anchor", &orb, "--camera", &camera]);
    assert!(errors(&found, &orb, &view.anchor_from_camera).0 < 0.25);

    shell.fails(&["localize", photo], USAGE, "no GPS position");
    shell.fails(&["localize", photo, "--anchor", &id, "--draw", photo], USAGE, "overwrite");
    shell.fails(
        &["localize", photo, "--anchor", &id, "--camera=PINHOLE 64 48 0 0 32 24"],
        USAGE,
        "focal length",
    );
    let model = dir.path().join("sparse/images.txt");
    shell.fails(&["localize", name(&model), "--anchor", &id], USAGE, "not a JPEG or PNG");
    shell.fails(
        &["anchor", "map", "put", &id, photo, "--format=anchorhold.landmarks/1"],
        USAGE,
        "feature_map.content",
    );
}

fn a_moved_anchor_is_found_by_radio_and_placed_in_a_session(
    shell: &Shell,
    scene: &Path,
    view: &PosedPhoto,
) {
    let anchor = shell.json(&["anchor", "create", "--lat=49", "--lon=8", "--tag=radio:ble:7"]);
    let some = scene.join("some");
    std::fs::create_dir(&some).unwrap();
    for file in ["view-3.png", "view-4.png", "view-5.png"] {
        std::fs::copy(scene.join("images").join(file), some.join(file)).unwrap();
    }
    let build = [
        "anchor",
        "map",
        "build",
        text(&anchor["id"]),
        "--model",
        name(scene),
        "--images",
        name(&some),
        "--no-floor",
    ];
    shell.fails(&build, USAGE, "--skip-missing");
    let built = shell
        .run(&[&build[..], &["--skip-missing", "--origin=1,2,0", "--gravity=0,-1,0"]].concat());
    let told = String::from_utf8_lossy(&built.stderr);
    for words in ["sparse/images.txt", "skipped 3 of 6", "--orientation [0.7071,0,0,0.7071]"] {
        assert!(built.status.success() && told.contains(words), "{told}");
    }
    let located = shell.json(&["locate", "--radio=radio:ble:7", "--radio=radio:ble:8"]);
    assert_eq!(located["anchors"][0]["radio_ids_shared"], 1);
    let pose = &view.anchor_from_camera;
    let parts = pose.translation.vector.iter().chain(&pose.rotation.coords).map(f64::to_string);
    let (pose, camera) = (Vec::from_iter(parts).join(","), view.camera.to_string());
    let found = shell.json(&[
        "localize",
        name(&view.path),
        "--radio=radio:ble:7",
        "--camera",
        &camera,
        "--tracked-pose",
        &pose,
    ]);
    let found = &found["anchors"][0];
    let at = Vector3::from_vec(numbers(&found["tracking_from_anchor"]["position"]));
    assert!(
        (at - Vector3::new(1.0, 2.0, 0.0)).norm() < 0.05 && found["trusted"] == true,
        "{found}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills nodes of its own cluster"]
async fn no_localization_fails_through_the_sdk_while_a_zone_is_killed() {
    let mut cluster = TestCluster::start("").await.unwrap();
    let account = cluster.account(0).await.unwrap();
    let (endpoints, api_key) = (cluster.endpoints(), account.key.clone());
    let config = ClientConfig {
        endpoints,
        api_key,
        deadline: Duration::from_secs(60),
        ..Default::default()
    };
    let client = Client::connect(config).await.unwrap();
    let recipe = Recipe::new("PINHOLE 1280 960 1000 1000 640 480".parse().unwrap());
    let scene = recipe.scene(1).unwrap();
    let anchor = v1::Anchor { pose: Some(v1::Pose::on_earth(1.0, 2.0, 3.0)), ..Default::default() };
    let id = client.create_anchor(anchor).await.unwrap().anchor.unwrap().id;
    let feature_map = Some(landmark_map_to_wire(&scene.map, None));
    client
        .set_feature_map(v1::SetFeatureMapRequest { id, feature_map, ..Default::default() })
        .await
        .unwrap();
    let request = v1::LocalizeRequest {
        observation: Some(observation_to_wire(
            &Query::new(scene.features, recipe.camera, 0.0, None).unwrap(),
        )),
        prior: Some(v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(
            1.0, 2.0, 5.0,
        ))),
        ..Default::default()
    };
    let serving = client.localize(request.clone()).await.unwrap().serving.unwrap();
    let victim = cluster.nodes().iter().position(|node| node.zone == serving.zone).unwrap();
    let (served, is_killed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let localize = async || {
        while served.fetch_add(1, Ordering::Relaxed) < 60 || !is_killed.load(Ordering::Relaxed) {
            assert_eq!(client.localize(request.clone()).await.unwrap().anchors.len(), 1);
        }
    };
    let kill = async {
        let is_under_way = || 10 < served.load(Ordering::Relaxed);
        until("some localizations", || async { is_under_way().then_some(()).ok_or("too few") })
            .await;
        cluster.kill(victim).unwrap();
        served.store(0, Ordering::Relaxed);
        is_killed.store(true, Ordering::Relaxed);
    };
    tokio::join!(localize(), localize(), localize(), kill);
}

/// A photo of a scene's `queries.json`.
struct RealQuery {
    file: PathBuf,
    camera: String,
    focal_length_px: f64,
    diagonal_px: f64,
    truth: Isometry3<f64>,
}

fn real_queries(scene: &Path) -> Vec<RealQuery> {
    let listed: Value =
        serde_json::from_slice(&std::fs::read(scene.join("queries.json")).unwrap()).unwrap();
    let query = |query: &Value| {
        let rows: Vec<_> = list(&query["world_from_camera"]).iter().map(numbers).collect();
        let rotation =
            Rotation3::from_matrix_unchecked(Matrix3::from_fn(|row, column| rows[row][column]));
        let position = Vector3::from_fn(|row, _| rows[row][3]);
        let (camera, params) = (&query["camera"], numbers(&query["camera"]["params"]));
        let [width, height] = ["width", "height"].map(|side| camera[side].as_f64().unwrap());
        let words: Vec<_> = params.iter().map(f64::to_string).collect();
        RealQuery {
            file: scene.join(text(&query["file"])),
            camera: format!("{} {width} {height} {}", text(&camera["model"]), words.join(" ")),
            focal_length_px: params[0],
            diagonal_px: width.hypot(height),
            truth: Isometry3::from_parts(position.into(), rotation.into()),
        }
    };
    list(&listed["queries"]).iter().map(query).collect()
}

/// A JPEG whose EXIF says nothing but the focal length on 35 mm film. That is a whole number of
/// millimeters: the one that is nearest to 4 % off, and not less.
fn with_wrong_exif(query: &RealQuery) -> Vec<u8> {
    let true_mm = query.focal_length_px / query.diagonal_px * 36_f64.hypot(24.0);
    let error = |mm: &u8| (f64::from(*mm) / true_mm - 1.0).abs();
    let wrong_mm = (1..=u8::MAX).filter(|mm| 0.04 <= error(mm));
    let stated_mm = wrong_mm.min_by(|a, b| error(a).total_cmp(&error(b))).unwrap();
    // Source: CIPA DC-008. A first directory that points to a second one, which holds the tag.
    let mut exif = b"Exif\0\0MM\0*\0\0\0\x08".to_vec();
    exif.extend(b"\0\x01\x87\x69\0\x04\0\0\0\x01\0\0\0\x1a\0\0\0\0");
    exif.extend([0, 1, 0xa4, 0x05, 0, 3, 0, 0, 0, 1, 0, stated_mm, 0, 0, 0, 0, 0, 0]);
    let (mut jpeg, length) =
        (std::fs::read(&query.file).unwrap(), u16::try_from(exif.len() + 2).unwrap());
    // Readers ignore a segment whose name they do not know.
    if let Some(own) = jpeg.windows(6).position(|name| name == b"Exif\0\0") {
        jpeg[own] = b'_';
    }
    [&jpeg[..2], &[0xff, 0xe1], &length.to_be_bytes(), &exif, &jpeg[2..]].concat()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_SCENES"]
async fn real_photos_are_localized_in_their_own_scene_only() {
    let scenes = required_path(SCENES_VARIABLE);
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let [church, street] = ["herz-jesu", "lund"].map(|scene| scenes.join(scene));
    let ids = [
        shell.mapped_anchor(["48.4", "9.9"], &church, &[]),
        shell.mapped_anchor(["55.69817", "13.19539"], &street, &[]),
    ];
    // Both maps are searched, and `errors` allows one anchor.
    let localize = |query: &RealQuery, id: &str| {
        let line = [
            "localize",
            name(&query.file),
            "--anchor",
            &ids[0],
            "--anchor",
            &ids[1],
            "--camera",
            &query.camera,
        ];
        errors(&shell.json(&line), id, &query.truth)
    };
    let (church, street) = (real_queries(&church), real_queries(&street));
    let at_church: Vec<_> = church.iter().map(|query| localize(query, &ids[0])).collect();
    let in_street: Vec<_> = street.iter().map(|query| localize(query, &ids[1])).collect();
    let dir = tempfile::tempdir().unwrap();
    let by_exif = |query: &RealQuery| {
        let file = dir.path().join("photo.jpg");
        std::fs::write(&file, with_wrong_exif(query)).unwrap();
        let found = shell.json(&["localize", name(&file), "--anchor", &ids[0]]);
        let sent: f64 = text(&found["camera"]).split(' ').nth(3).unwrap().parse().unwrap();
        assert!((0.04..0.045).contains(&(sent / query.focal_length_px - 1.0).abs()), "{sent}");
        assert_eq!(numbers(&found["anchors"][0]["principal_point_px"]).len(), 2);
        errors(&found, &ids[0], &query.truth)
    };
    let by_exif: Vec<_> = church.iter().map(by_exif).collect();
    println!(
        "meters and degrees\nherz-jesu {at_church:.3?}\nlund {in_street:.3?}\nherz-jesu by EXIF {by_exif:.3?}"
    );
    let within = |errors: &[(f64, f64)], meters: f64, degrees: f64| {
        errors.iter().filter(|error| error.0 <= meters && error.1 <= degrees).count()
    };
    assert_eq!([&at_church, &in_street].map(|errors| within(errors, 0.25, 5.0)), [12, 7]);
    assert_eq!(within(&by_exif, 0.25, 5.0), 12);
    assert!(11 <= within(&at_church, 0.05, 2.0));
    // Position and focal length from the photo's own EXIF.
    assert_eq!(shell.json(&["localize", name(&street[0].file)])["anchors"][0]["id"], ids[1]);
}
