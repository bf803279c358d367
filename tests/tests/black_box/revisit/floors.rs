//! Walks along the like floors of a real tower, as an app that names its floor only when it is asked.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_client::{
    Axes, Client, Device, DeviceConfig, DeviceMode, Resolver, ResolverHint, v1,
};
use anchorhold_proto::convert::transform_to_wire;
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use serde_json::Value;

use super::{Scene, truth};
use crate::hosting::connect;

const FLOORS: [&str; 3] = ["floor09", "floor19", "floor20"];
/// The latitude of the whole tower. Each degree north of it stands a copy that lacks one floor's anchors.
const LATITUDE_DEG: f64 = 40.0;

struct Floor {
    name: &'static str,
    /// One a second.
    walk: Vec<v1::Observation>,
    ids: BTreeSet<String>,
}

fn place(latitude_deg: f64) -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::on_earth(latitude_deg, -3.7, 0.0)), ..Default::default() }
}

fn query(latitude_deg: f64) -> v1::LocalizeRequest {
    let prior = v1::PositionPrior::on_earth(latitude_deg, -3.7, 10.0);
    let prior = Some(v1::localize_request::Prior::Position(prior));
    v1::LocalizeRequest { prior, ..Default::default() }
}

fn copies() -> impl Iterator<Item = (&'static str, f64)> {
    FLOORS.into_iter().zip([1.0, 2.0, 3.0].map(|north_deg| LATITUDE_DEG + north_deg))
}

impl Floor {
    async fn host(client: &Client, name: &'static str) -> Self {
        let mut scene = Scene::read(&required_path("ANCHORHOLD_FLOORS").join(name), None);
        scene.down = serde_json::from_value(scene.visits["down"].clone()).unwrap();
        let frames = |names: &Value| {
            Vec::from_iter(names.as_array().unwrap().iter().map(|it| scene.frame(it)))
        };
        let mut ids = BTreeSet::new();
        for anchor in scene.visits["anchors"].as_array().unwrap() {
            let (frames, at) = (frames(&anchor["host"]), transform_to_wire(&truth(anchor)));
            let hosted = client.host(frames, Axes::OpenCv, at, place(LATITUDE_DEG), Some(name));
            let v1::Anchor { id, tags, .. } = hosted.await.unwrap().anchor;
            let map = client.get_feature_map(id.as_str()).await.unwrap().feature_map;
            for (_, latitude_deg) in copies().filter(|(lacking, _)| *lacking != name) {
                let anchor = Some(v1::Anchor { tags: tags.clone(), ..place(latitude_deg) });
                let copy = v1::HostAnchorRequest {
                    anchor,
                    feature_map: map.clone(),
                    ..Default::default()
                };
                client.host_anchor(copy).await.unwrap();
            }
            ids.insert(id);
        }
        Self { name, walk: frames(&scene.visits["walk"]["frames"]), ids }
    }

    /// How many anchors are drawn at the end, and how often the user was asked. Panics if another floor's is drawn.
    async fn play(&self, mut resolver: Resolver, first_frame: usize) -> (usize, usize) {
        let mut questions = 0;
        for (second, frame) in (0..).zip(&self.walk[first_frame..]) {
            resolver.add_at(frame.clone(), Duration::from_secs(second)).await.unwrap();
            if resolver.hint() == ResolverHint::ChooseFloor {
                assert_eq!(resolver.anchors().count(), 0);
                resolver.set_floor(Some(self.name)).unwrap();
                questions += 1;
            }
            for found in resolver.anchors() {
                let anchor = found.anchor.as_ref().unwrap();
                assert!(self.ids.contains(&anchor.id), "{} shows {:?}", self.name, anchor.tags);
            }
        }
        (resolver.anchors().count(), questions)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_FLOORS"]
async fn a_walk_through_a_tower_draws_all_anchors_of_its_floor_and_none_of_another() {
    let cluster = shared().await;
    let (client, mut floors) = (connect(&cluster).await, Vec::new());
    for name in FLOORS {
        floors.push(Floor::host(&client, name).await);
    }
    assert_eq!(floors.iter().map(|floor| floor.ids.len()).sum::<usize>(), 13);
    let device = Device::open(&client, DeviceConfig::new(DeviceMode::Local)).await.unwrap();
    for is_on_device in [false, true] {
        let resolver = async |latitude_deg: f64| {
            let resolver = Resolver::new(&client, query(latitude_deg), Axes::OpenCv);
            if !is_on_device {
                return resolver;
            }
            device.download(query(latitude_deg)).await.unwrap();
            resolver.with_device(&device)
        };
        let mut questions_without_anchors = 0;
        for (floor, (_, lacking)) in floors.iter().zip(copies()) {
            let whole = floor.play(resolver(LATITUDE_DEG).await, 0).await;
            let half = floor.play(resolver(LATITUDE_DEG).await, floor.walk.len() / 2).await;
            let bare = floor.play(resolver(lacking).await, 0).await;
            println!(
                "{}, on the device {is_on_device}: drawn and asked {whole:?} from the start, \
                 {half:?} from the middle, {bare:?} without anchors",
                floor.name
            );
            assert_eq!((whole, half.1, bare.0), ((floor.ids.len(), 1), 1, 0));
            assert!(0 < half.0);
            questions_without_anchors += bare.1;
        }
        // The floors do fit each other's maps.
        assert!(0 < questions_without_anchors);
    }
}
