//! Real places among 255 other maps of hosted size, by position and with the default cache.
//!
//! The other maps hold the descriptors of other real scenes, also mirrored and negative, at random positions.

use std::time::Duration;

use anchorhold_client::{Axes, Client, Resolver, shrink_frame, v1};
use anchorhold_cluster::{ProcessIdentity, Topology};
use anchorhold_device::convert::MapParts;
use anchorhold_device::frame::without_image;
use anchorhold_localization::{FeatureKind, Gravity, LandmarkMap};
use anchorhold_mapping::Aliked;
use anchorhold_mapping::numbers::{Random, to_f32};
use anchorhold_proto::convert::transform_to_wire;
use anchorhold_tests::cluster::{TestCluster, reserve_nodes};
use anchorhold_tests::input::required_path;

use super::{LOUNGE, Tally, Walk, by_id, record};
use crate::hosting::connect;
use crate::revisit::aliked::{inputs, with_keypoints};
use crate::revisit::{REVISIT_VARIABLE, SCENES, Scene, halved, truth};

const OTHER_MAPS: usize = 255;
const LANDMARKS: usize = 5_500;
/// After so many searches a node has the signatures of all maps.
const WARMING_FRAMES: usize = 12;

/// One node, so that each map is stored and encoded once.
async fn start(config: &str) -> TestCluster {
    let mut topology = Topology::three_zones(1);
    topology.regions[0].zones.truncate(1);
    TestCluster::start_topology(topology, config).await.unwrap()
}

fn by_position() -> v1::LocalizeRequest {
    let prior = v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0));
    v1::LocalizeRequest { prior: Some(prior), ..Default::default() }
}

fn frames_of(name: &str) -> Vec<v1::Observation> {
    let scene = Scene::read(&required_path(REVISIT_VARIABLE).join(name), None);
    let names = scene.visits["frames"].as_object().unwrap().keys();
    names.map(|name| scene.frame(&name.as_str().into())).collect()
}

/// The RootSIFT descriptor as it is, of the mirrored image, of the negative, or of both.
fn variant(mut row: [u8; 128], number: usize) -> [u8; 128] {
    if number & 1 == 1 {
        row.as_chunks_mut::<32>().0.reverse();
        row.chunks_mut(8).for_each(|cell| cell[1..].reverse());
    }
    if number & 2 == 2 {
        row.as_chunks_mut::<8>().0.reverse();
    }
    row
}

/// The first maps get the `aliked` descriptors as a second part.
async fn store_other_maps(client: &Client, frames: Vec<v1::Observation>, aliked: &[Vec<u8>]) {
    let described = frames.into_iter().map(|it| without_image(it).unwrap().descriptors.to_vec());
    let bytes = Vec::from_iter(described).concat();
    let (rows, mut random) = (bytes.as_chunks::<128>().0, Random(1));
    let points = (0..LANDMARKS).map(|_| [(); 3].map(|()| to_f32(random.between(-3.0, 3.0))));
    let points = Vec::from_iter(points);
    let part = |kind: FeatureKind, rows: Vec<u8>| {
        let positions = points[..rows.len() / kind.size_bytes()].to_vec();
        LandmarkMap::of_kind(kind, positions, rows, Vec::new()).unwrap()
    };
    let variants = [0, 1, 2, 3].map(|it| Vec::from_iter(rows.iter().map(|row| variant(*row, it))));
    for number in 0..OTHER_MAPS {
        let own = &variants[number % 4][number * (rows.len() - LANDMARKS) / OTHER_MAPS..];
        let parts = MapParts {
            first: part(FeatureKind::RootSift, own[..LANDMARKS].as_flattened().to_vec()),
            aliked: aliked.get(number).map(|rows| part(FeatureKind::AlikedT16, rows.clone())),
            gravity: Gravity::new([0.0, -1.0, 0.0]).ok(),
        };
        let (anchor, feature_map) = (Some(record()), Some(parts.to_wire()));
        let request = v1::HostAnchorRequest { anchor, feature_map, ..Default::default() };
        client.host_anchor(request).await.unwrap();
    }
}

/// Sends frames as a resolver sends small ones. Returns the node's mean CPU time, where the system tells it.
async fn send_small(
    (cluster, client): (&TestCluster, &Client),
    request: &v1::LocalizeRequest,
    frames: &[v1::Observation],
) -> Duration {
    let node = ProcessIdentity::of(cluster.process_ids().unwrap()[0]).unwrap();
    let before = node.cpu_time().unwrap_or_default();
    for frame in frames {
        let (observation, time_s) = (Some(shrink_frame(frame.clone(), 320)), Some(0.0));
        let request =
            v1::LocalizeRequest { observation, time_s, first_search_only: true, ..request.clone() };
        client.localize(request).await.unwrap();
    }
    (node.cpu_time().unwrap_or_default() - before).div_f64(frames.len() as f64)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_WALK and ANCHORHOLD_REVISIT and Linux"]
async fn among_256_maps_at_most_three_plays_fewer_are_right_than_by_id() {
    // Beside clusters under load, building a map can outlast the deadline.
    let _permit = reserve_nodes(usize::MAX).await;
    let (walk, cluster) = (Walk::read(LOUNGE), start("").await);
    let client = connect(&cluster).await;
    let roads = Vec::from_iter(frames_of("roads").into_iter().step_by(4));
    store_other_maps(&client, [frames_of("office"), frames_of("buddha"), roads].concat(), &[])
        .await;
    let probes = Vec::from_iter(walk.frames.values().step_by(16).take(WARMING_FRAMES).cloned());
    let cold = send_small((&cluster, &client), &by_position(), &probes).await;
    let (mut tallies, mut cpu) = (<[Tally; 2]>::default(), [Duration::ZERO; 2]);
    for anchor in walk.anchors() {
        let id = walk.host(&client, anchor).await;
        for (at, request) in [by_id(&id), by_position()].into_iter().enumerate() {
            for _ in 0..LOUNGE.plays {
                let resolver = Resolver::new(&client, request.clone(), Axes::OpenCv);
                walk.play(resolver, anchor, 0.0, &mut tallies[at]).await;
            }
            cpu[at] += send_small((&cluster, &client), &request, &probes).await;
        }
        client.delete_anchor(id.as_str()).await.unwrap();
    }
    for ((name, tally), cpu) in ["id", "position"].iter().zip(&tallies).zip(cpu) {
        println!("by {name}: {} of {} plays, {tally:?}", tally.right(), tally.marks.len());
        println!("a small frame takes {:.0?} of CPU", cpu.div_f64(walk.anchors().count() as f64));
    }
    println!("each of the first {WARMING_FRAMES} frames took {cold:.0?} on average");
    assert!(0 < tallies[1].right() && tallies[0].right() <= tallies[1].right() + 3);
    assert!(!cpu[0].is_zero(), "the system does not tell the node's CPU time");
    assert!(cpu[1] <= 2 * cpu[0], "CPU time by id and by position: {cpu:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_REVISIT and ANCHORHOLD_TEST_WEIGHTS"]
async fn a_night_frame_that_is_found_by_id_is_found_among_256_maps() {
    let [weights, folder] = inputs();
    let cluster = start(&format!("aliked_weights = '{}'", weights.display())).await;
    let (client, office) = (connect(&cluster).await, frames_of("office"));
    let network = Aliked::new(&std::fs::read(weights).unwrap()).unwrap();
    let aliked =
        Vec::from_iter(office.iter().map(|it| with_keypoints(&network, it).descriptors.to_vec()));
    store_other_maps(&client, [office.clone(), frames_of("buddha")].concat(), &aliked).await;
    send_small((&cluster, &client), &by_position(), &office[..WARMING_FRAMES]).await;
    let (roads, mut kinds) = (Scene::read(&folder.join(SCENES[0].0), SCENES[0].1), Vec::new());
    for anchor in roads.visits["anchors"].as_array().unwrap() {
        let frames = anchor["host"].as_array().unwrap().iter().map(|it| roads.frame(it)).collect();
        let at = transform_to_wire(&truth(anchor));
        let id = client.host(frames, Axes::OpenCv, at, record(), None).await.unwrap().anchor.id;
        for name in anchor["queries"]["night"].as_array().unwrap() {
            for frame in [roads.frame(name), halved(roads.frame(name))] {
                let found = async |request: v1::LocalizeRequest| {
                    let request =
                        v1::LocalizeRequest { observation: Some(frame.clone()), ..request };
                    let response = client.localize(request).await.unwrap();
                    let is_right = roads.is_right(anchor, ("night", name), &response);
                    is_right.then(|| response.anchors[0].descriptor_kind())
                };
                if let Some(kind) = found(by_id(&id)).await {
                    assert_eq!(found(by_position()).await, Some(kind), "{name}");
                    kinds.push(kind);
                }
            }
        }
        client.delete_anchor(id.as_str()).await.unwrap();
    }
    let by_aliked = kinds.iter().filter(|it| **it == v1::DescriptorKind::AlikedT16).count();
    println!("{} night frames are found both ways, {by_aliked} of them by ALIKED", kinds.len());
    assert!(0 < by_aliked && by_aliked < kinds.len());
}
