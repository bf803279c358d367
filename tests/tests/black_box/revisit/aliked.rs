//! The ALIKED part of maps, on nodes that have the weights.

use std::path::{Path, PathBuf};
use std::process::Command;

use anchorhold_client::{Client, v1};
use anchorhold_device::convert::{MapParts, observation_from_wire, observation_to_wire};
use anchorhold_localization::{FeatureKind, Gravity, Query};
use anchorhold_mapping::{Aliked, GrayImage};
use anchorhold_photos::Photo;
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire, vector_to_wire};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::{TestCluster, shared};
use anchorhold_tests::input::required_path;
use anchorhold_tests::wait::until;
use nalgebra::{Isometry3, Vector3};
use serde_json::{Value, json};
use v1::DescriptorKind::{AlikedT16, RootSift};

use super::{REVISIT_VARIABLE, SCENES, Scene, halved, localize, truth};
use crate::hosting::connect;

/// Names the file `aliked-t16.pth`. Not the nodes' own variable, which every node of a test would inherit.
const WEIGHTS_VARIABLE: &str = "ANCHORHOLD_TEST_WEIGHTS";

/// The weights, and the folder of the scenes.
pub(crate) fn inputs() -> [PathBuf; 2] {
    [WEIGHTS_VARIABLE, REVISIT_VARIABLE].map(required_path)
}

async fn start(weights: &Path) -> TestCluster {
    TestCluster::start(&format!("aliked_weights = '{}'", weights.display())).await.unwrap()
}

/// A road camera, hosted by day.
pub(crate) struct Road {
    scene: Scene,
    anchor: Value,
}

impl Road {
    pub(crate) fn new(folder: &Path) -> Self {
        let scene = Scene::read(&folder.join(SCENES[0].0), SCENES[0].1);
        Self { anchor: scene.visits["anchors"][1].clone(), scene }
    }

    pub(crate) fn request(&self) -> v1::BuildMapRequest {
        let frames = self.anchor["host"].as_array().unwrap().iter().map(|it| self.scene.frame(it));
        let tracking_from_anchor = Some(transform_to_wire(&truth(&self.anchor)));
        v1::BuildMapRequest { frames: frames.collect(), tracking_from_anchor, ..Default::default() }
    }

    fn jpeg(&self, name: &Value) -> v1::Observation {
        let jpeg = std::fs::read(self.scene.folder.join(name.as_str().unwrap())).unwrap().into();
        v1::Observation { jpeg, pixels: Vec::new().into(), ..self.scene.frame(name) }
    }

    pub(crate) fn day(&self) -> v1::Observation {
        self.scene.frame(&self.anchor["queries"]["other day"][0])
    }

    /// SIFT does not resolve it.
    pub(crate) fn night(&self) -> v1::Observation {
        self.scene.frame(&self.anchor["queries"]["night"][6])
    }

    /// The part that gives a trusted pose, which must be right.
    pub(crate) async fn resolve(
        &self,
        client: &Client,
        id: &str,
        frame: v1::Observation,
    ) -> Option<v1::DescriptorKind> {
        let response = localize(client, id, frame).await;
        assert_eq!(response.anchors.len() + response.misses.len(), 1, "{response:?}");
        assert!(response.complete);
        let found = response.anchors.first().filter(|found| found.trusted)?;
        let error =
            truth(&self.anchor).inv_mul(&transform_from_wire(found.tracking_from_anchor.unwrap()));
        assert!(error.translation.vector.norm() < 0.15, "{error}");
        Some(found.descriptor_kind())
    }
}

pub(crate) async fn create(client: &Client, map: Option<v1::FeatureMap>) -> String {
    let anchor = v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() };
    let id = client.create_anchor(anchor).await.unwrap().anchor.unwrap().id;
    store(client, &id, map).await;
    id
}

async fn store(client: &Client, id: &str, feature_map: Option<v1::FeatureMap>) {
    let request = v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, ..Default::default() };
    client.set_feature_map(request).await.unwrap();
}

pub(crate) fn parts(built: &v1::BuildMapResponse) -> MapParts {
    MapParts::from_wire(&built.feature_map.as_ref().unwrap().content).unwrap()
}

async fn extend(client: &Client, id: &str, request: v1::BuildMapRequest) -> v1::BuildMapResponse {
    let request = v1::BuildMapRequest { extend_anchor_id: id.to_owned(), ..request };
    let built = client.build_map(request).await.unwrap();
    store(client, id, built.feature_map.clone()).await;
    built
}

/// The frame of a camera that is rolled about its axis. The principal point is the image's center.
fn rolled(frame: v1::Observation, angle_deg: f64) -> v1::Observation {
    let roll = Isometry3::rotation(Vector3::z() * angle_deg.to_radians());
    let pixel = |at: u32| {
        let from =
            roll * Vector3::new(f64::from(at % 640) - 319.5, f64::from(at / 640) - 239.5, 0.0);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "within the image"
        )]
        let [x, y] = [(from.x + 320.0).clamp(0.0, 639.0), (from.y + 240.0).clamp(0.0, 479.0)]
            .map(|at| at as usize);
        frame.pixels[y * 640 + x]
    };
    let pose = transform_from_wire(frame.tracking_from_camera.unwrap()) * roll;
    v1::Observation {
        pixels: (0..640 * 480).map(pixel).collect(),
        gravity: Some(vector_to_wire(&(pose.inverse() * Vector3::y()))),
        tracking_from_camera: Some(transform_to_wire(&pose)),
        ..frame
    }
}

/// The frame as a device sends it that runs the network itself.
pub(crate) fn with_keypoints(network: &Aliked, frame: &v1::Observation) -> v1::Observation {
    let query = observation_from_wire(frame).unwrap();
    let image = GrayImage::new(640, 480, &frame.pixels).unwrap();
    let features = network.features(image, query.gravity(), 2_000).unwrap();
    let found = Query::new(features, query.camera().clone(), 0.0, query.gravity()).unwrap();
    observation_to_wire(&found.tracked(query.tracking_from_camera()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn more_night_frames_resolve_and_none_that_sift_resolves_is_lost() {
    let [weights, folder] = inputs();
    let (plain, cluster) = (shared().await, start(&weights).await);
    let clients = [connect(&plain).await, connect(&cluster).await];
    // Frames that show the anchor, and those that are right without and with the weights.
    let (mut all, mut night) = ([0; 3], [[0; 3]; 2]);
    for (name, down, _) in SCENES {
        let scene = Scene::read(&folder.join(name), down);
        for anchor in scene.visits["anchors"].as_array().unwrap() {
            let ids =
                [scene.host(&clients[0], anchor).await, scene.host(&clients[1], anchor).await];
            for (group, names) in anchor["queries"].as_object().unwrap() {
                let is_dark = group == "night" || group == "away";
                let sizes = if is_dark { 2 } else { 1 };
                for (name, size) in names
                    .as_array()
                    .unwrap()
                    .iter()
                    .flat_map(|name| (0..sizes).map(move |size| (name, size)))
                {
                    let frame =
                        if size == 0 { scene.frame(name) } else { halved(scene.frame(name)) };
                    let mut right = [true; 3];
                    for at in 0..2 {
                        let response = localize(&clients[at], &ids[at], frame.clone()).await;
                        right[1 + at] = scene.is_right(anchor, (group, name), &response);
                    }
                    assert!(right[1] <= right[2], "{name} is lost");
                    let add = |counts: &mut [usize; 3]| {
                        (0..3).for_each(|at| counts[at] += usize::from(right[at]))
                    };
                    if group != "away" && size == 0 {
                        add(&mut all);
                    }
                    if group == "night" {
                        add(&mut night[size]);
                    }
                }
            }
        }
    }
    println!("[frames, by SIFT, by both]: all {all:?}, night at 640 and at 320 pixels {night:?}");
    assert!(0 < all[0] && 68 * all[0] <= 100 * all[2]);
    assert!(night.iter().all(|[frames, _, by_both]| 3 * frames <= 4 * by_both));
    let [frames, by_sift, by_both] = night[1];
    assert!(by_sift + frames / 8 <= by_both);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn an_old_map_gains_the_part_and_a_full_one_keeps_all_its_sift_landmarks() {
    let [weights, folder] = inputs();
    let (road, plain, cluster) = (Road::new(&folder), shared().await, start(&weights).await);
    let (without, with) = (connect(&plain).await, connect(&cluster).await);
    let old = without.build_map(road.request()).await.unwrap();
    assert!(old.summary.unwrap().descriptor_kinds().eq([RootSift]));
    let (twin, id) =
        (create(&without, old.feature_map.clone()).await, create(&with, old.feature_map).await);
    assert_eq!(road.resolve(&with, &id, road.night()).await, None);

    let grown = extend(&with, &id, road.request()).await;
    assert_eq!(parts(&grown).first, parts(&extend(&without, &twin, road.request()).await).first);
    assert!(grown.summary.as_ref().unwrap().descriptor_kinds().eq([RootSift, AlikedT16]));
    assert_eq!(road.resolve(&with, &id, road.night()).await, Some(AlikedT16));

    // The same frames take no further room in either part.
    let again = extend(&with, &id, road.request()).await;
    assert_eq!(again.feature_map, grown.feature_map);

    // Two copies of the wall beside it fill the map.
    let beside = |x_m: f64| {
        let tracking_from_anchor = Some(transform_to_wire(&[x_m, 0.0, 0.0].into()));
        v1::BuildMapRequest { tracking_from_anchor, ..road.request() }
    };
    let wider = extend(&with, &id, beside(5.0)).await;
    assert_eq!(parts(&wider).first, parts(&extend(&without, &twin, beside(5.0)).await).first);
    let again = extend(&with, &id, road.request()).await.summary.unwrap();
    assert_eq!((again.landmarks_added, again.warnings), (0, Vec::new()));
    let full = extend(&with, &id, beside(-5.0)).await;
    assert_eq!(full.feature_map, extend(&without, &twin, beside(-5.0)).await.feature_map);
    let warnings = full.summary.unwrap().warnings;
    assert!(warnings.len() == 1 && warnings[0].starts_with("the map is full"), "{warnings:?}");

    // A node without the weights keeps the part.
    let both = with.build_map(road.request()).await.unwrap();
    let copy = create(&without, both.feature_map.clone()).await;
    assert_eq!(parts(&extend(&without, &copy, road.request()).await).aliked, parts(&both).aliked);
}

async fn check_jpeg(client: &Client, road: &Road) {
    let frames = road.anchor["host"].as_array().unwrap().iter().map(|it| road.jpeg(it)).collect();
    let built = client.build_map(v1::BuildMapRequest { frames, ..road.request() }).await.unwrap();
    let id = create(client, built.feature_map).await;
    assert_eq!(road.resolve(client, &id, road.day()).await, Some(RootSift));
    let night = road.jpeg(&road.anchor["queries"]["night"][6]);
    assert_eq!(road.resolve(client, &id, night).await, Some(AlikedT16));
}

fn check_anchor_get((endpoint, key): (&str, &str), id: &str, landmarks: usize) {
    let run = |line: &str| {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line.split(' ')).env_clear().env("ANCHORHOLD_ENDPOINTS", endpoint);
        command.env("ANCHORHOLD_API_KEY", key);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    let shown: Value = serde_json::from_str(&run(&format!("anchor get {id} -o json"))).unwrap();
    assert_eq!(
        shown["feature_map"]["parts"][1],
        json!({"descriptor_kind": "ALIKED_T16", "landmarks": landmarks})
    );
    assert!(run(&format!("anchor get {id}")).contains("landmarks), ALIKED-t16 ("));
}

async fn check_among_many_maps(client: &Client, folder: &Path, id: &str) {
    let road = Road::new(folder);
    // More than are loaded without a look at their samples, and most without the part.
    let other = Road { anchor: road.scene.visits["anchors"][0].clone(), ..Road::new(folder) };
    let mut other = parts(&client.build_map(other.request()).await.unwrap());
    for copy in 0..70 {
        other.aliked.take_if(|_| copy == 10);
        create(client, Some(other.to_wire())).await;
    }
    let position =
        Some(v1::position_prior::Position::Local(v1::LocalXy { space: 1, ..Default::default() }));
    let prior = Some(v1::localize_request::Prior::Position(v1::PositionPrior {
        position,
        ..Default::default()
    }));
    let request =
        v1::LocalizeRequest { observation: Some(road.night()), prior, ..Default::default() };
    let found = client.localize(request).await.unwrap();
    assert!(found.candidates == 71 && found.anchors.len() == 1 && found.anchors[0].trusted);
    assert_eq!(found.anchors[0].anchor.as_ref().unwrap().id, id);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn a_night_frame_is_found_at_any_roll_among_many_maps_and_through_any_node_with_the_weights()
{
    let [weights, folder] = inputs();
    let (road, mut cluster) = (Road::new(&folder), start(&weights).await);
    let (endpoints, key) = (cluster.endpoints(), cluster.account(0).await.unwrap().key);
    let through = async |node: usize| {
        let (endpoints, api_key) = (vec![endpoints[node].clone()], key.clone());
        let deadline = std::time::Duration::from_secs(120);
        let config = anchorhold_client::ClientConfig {
            endpoints,
            api_key,
            deadline,
            direct: false,
            ..Default::default()
        };
        Client::connect(config).await.unwrap()
    };
    let client = through(0).await;
    let built = client.build_map(road.request()).await.unwrap();
    let id = create(&client, built.feature_map.clone()).await;
    assert_eq!(road.resolve(&client, &id, road.day()).await, Some(RootSift));
    for angle_deg in [0.0, 40.0, -90.0] {
        let found = road.resolve(&client, &id, halved(rolled(road.night(), angle_deg))).await;
        assert_eq!(found, Some(AlikedT16), "{angle_deg}");
    }

    check_anchor_get((&endpoints[0], &key), &id, parts(&built).aliked.unwrap().len());
    check_among_many_maps(&client, &folder, &id).await;

    check_jpeg(&client, &road).await;

    cluster.kill(2).unwrap();
    std::fs::write(cluster.data_dir().with_file_name("node.toml"), "").unwrap();
    cluster.restart(2).unwrap();
    cluster.wait_ready(&[2]).await.unwrap();
    let admin = cluster.admin(0);
    until("a notice", || async {
        let status = admin.clusters().get_cluster_status(admin.request(Default::default())).await;
        let notices = status.unwrap().into_inner().notices;
        let is_it =
            |it: &String| it.starts_with("aliked_weights differs between nodes (set on n1, n");
        notices.iter().any(is_it).then_some(()).ok_or(notices)
    })
    .await;
    assert_eq!(road.resolve(&through(2).await, &id, road.night()).await, None);
    assert_eq!(road.resolve(&through(1).await, &id, road.night()).await, Some(AlikedT16));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn a_device_that_runs_the_network_needs_no_weights_on_the_nodes() {
    let [weights, folder] = inputs();
    let (road, network) =
        (Road::new(&folder), Aliked::new(&std::fs::read(weights).unwrap()).unwrap());
    let client = connect(&*shared().await).await;
    let mut request = road.request();
    request.frames = request.frames.iter().map(|frame| with_keypoints(&network, frame)).collect();
    let night = with_keypoints(&network, &road.night());
    let alone = create(&client, client.build_map(request.clone()).await.unwrap().feature_map).await;
    assert_eq!(road.resolve(&client, &alone, night.clone()).await, Some(AlikedT16));

    let id = create(&client, client.build_map(road.request()).await.unwrap().feature_map).await;
    let miss = localize(&client, &id, night.clone()).await.misses.remove(0);
    assert!(
        miss.message.starts_with("the photo has ALIKED-t16 descriptors and the map RootSIFT"),
        "{miss:?}"
    );
    let kinds = Vec::from_iter(
        parts(&extend(&client, &id, request).await).iter().map(|it| it.feature_kind()),
    );
    assert_eq!(kinds, [FeatureKind::RootSift, FeatureKind::AlikedT16]);
    assert_eq!(road.resolve(&client, &id, night).await, Some(AlikedT16));
}

/// `aliked_office_05.txt` is the output of the authors' code (commit 683d7c6, PyTorch 2.13, `scores_th=0.05`)
/// for the frame as Pillow decodes it: the number of keypoints, then x, y and 127 times the descriptor of some.
#[test]
#[ignore = "needs ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
fn keypoints_and_descriptors_agree_with_the_authors_code_on_a_real_frame() {
    let [weights, folder] = inputs();
    let network = Aliked::new(&std::fs::read(weights).unwrap()).unwrap();
    let pixels = Photo::open(&folder.join("office/05.jpg")).unwrap().grey();
    let (image, upright) =
        (GrayImage::new(640, 480, &pixels).unwrap(), Gravity::new([0.0, 1.0, 0.0]));
    let found = network.features(image, upright.ok(), 2_000).unwrap();
    let numbers = |line: &str| Vec::from_iter(line.split(' ').map(|it| it.parse::<f32>().unwrap()));
    let expected = Vec::from_iter(include_str!("aliked_office_05.txt").lines().map(numbers));
    // JPEG decoders differ by a gray level.
    assert!((found.len() as f32 / expected[0][0] - 1.0).abs() < 0.01, "{}", found.len());
    for row in &expected[1..] {
        let is_there = |[x, y]: &[f32; 2]| (x - 0.5 - row[0]).hypot(y - 0.5 - row[1]) < 0.05;
        let ours = found.descriptor(found.keypoints().iter().position(is_there).unwrap());
        let is_close = |(a, b): (&u8, &f32)| (f32::from(a.cast_signed()) - b).abs() <= 2.0;
        assert!(ours.iter().zip(&row[2..]).all(is_close), "{ours:?}, not {row:?}");
    }
}
