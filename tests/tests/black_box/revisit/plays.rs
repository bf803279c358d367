//! Walks through a lounge and along corridors as an app meets them: hosted through a `Capture`, and drawn by a `Resolver`.
//!
//! A play is the walk without an anchor's hosting and 3 s to each side. Each anchor has four: forward and
//! backward, from the start and from the middle. Gravity is half a degree off. In the corridors the gap is 2 s,
//! and an anchor has the first two plays.

mod many_maps;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_client::{
    Axes, Capture, Client, ClientConfig, Device, DeviceConfig, DeviceMode, Resolver, v1,
};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire, vector_to_wire};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use nalgebra::{Isometry3, Vector3};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::lounge::{FRAME_TIME, WALK_VARIABLE};
use super::{REVISIT_VARIABLE, Scene, truth};
use crate::hosting::connect_with;

const LOUNGE: Recording = Recording {
    variable: WALK_VARIABLE,
    name: "lounge",
    frame_time: FRAME_TIME,
    surroundings: 80,
    gap: 30,
    plays: 4,
};
const CORRIDOR: Recording = Recording {
    variable: "ANCHORHOLD_BUILDING",
    name: "corridor",
    frame_time: Duration::from_millis(521),
    surroundings: 15,
    gap: 4,
    plays: 2,
};
const BYTES_PER_S_MAX: f64 = 35_000.0;

struct Recording {
    /// Names the folder that holds `name`.
    variable: &'static str,
    name: &'static str,
    frame_time: Duration,
    /// The frames of 8 s.
    surroundings: u32,
    /// The frames that a play leaves out to each side of a hosting.
    gap: u32,
    /// Of each anchor.
    plays: usize,
}

struct Walk {
    recording: Recording,
    scene: Scene,
    /// By number.
    frames: BTreeMap<u32, v1::Observation>,
    played: Vec<u32>,
}

/// The outcome of plays.
#[derive(Debug, Default)]
struct Tally {
    /// `+` ends drawn right, `~` roughly, and `.` not at all.
    marks: String,
    /// Drawn within 3 s of coming into view.
    soon: usize,
    /// The time and the bytes until the anchor is first drawn.
    seconds: f64,
    bytes: usize,
    /// The bytes since the last frame.
    meter: Arc<AtomicUsize>,
}

impl Tally {
    fn right(&self) -> usize {
        self.marks.matches('+').count()
    }
}

fn numbers(names: &Value) -> Vec<u32> {
    names.as_array().unwrap().iter().map(|it| it.as_str().unwrap()[..3].parse().unwrap()).collect()
}

/// The frames from 8 s before the anchor's own. What the recording lacks there is taken after them.
fn hosting(anchor: &Value, surroundings: u32) -> RangeInclusive<u32> {
    let own = numbers(&anchor["host"]);
    let (first, last) = (*own.iter().min().unwrap(), *own.iter().max().unwrap());
    first.saturating_sub(surroundings)..=last + surroundings.saturating_sub(first)
}

fn by_id(id: &str) -> v1::LocalizeRequest {
    let prior = v1::localize_request::Prior::Anchors(v1::AnchorIds { ids: vec![id.to_owned()] });
    v1::LocalizeRequest { prior: Some(prior), ..Default::default() }
}

fn record() -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::on_earth(47.0, 8.5, 0.0)), ..Default::default() }
}

impl Walk {
    fn read(recording: Recording) -> Self {
        let folder = required_path(recording.variable);
        let scene = Scene::read(&folder.join(recording.name), Some([0.0, -1.0, 0.0]));
        let names = scene.visits["frames"].as_object().unwrap().keys();
        let frames = names.map(|it| (it[..3].parse().unwrap(), scene.frame(&it.as_str().into())));
        Self {
            frames: frames.collect(),
            played: numbers(&scene.visits["walk"]["frames"]),
            scene,
            recording,
        }
    }

    fn anchors(&self) -> impl Iterator<Item = &Value> {
        self.scene.visits["anchors"].as_array().unwrap().iter()
    }

    async fn host(&self, client: &Client, anchor: &Value) -> String {
        let (mut capture, at) = (Capture::new(Axes::OpenCv), transform_to_wire(&truth(anchor)));
        let tap = numbers(&anchor["host"]).into_iter().min().unwrap();
        for (number, frame) in self.frames.range(hosting(anchor, self.recording.surroundings)) {
            if *number == tap {
                capture.place(at);
            }
            capture.add(frame.clone());
        }
        let hosted = client.host(capture.frames(), Axes::OpenCv, at, record(), None).await.unwrap();
        hosted.anchor.id
    }

    /// Extends a map with the end of its hosting, and with the frames after that which no play has.
    async fn extend(&self, client: &Client, anchor: &Value, id: &str) {
        let Recording { surroundings, gap, .. } = self.recording;
        let end = *hosting(anchor, surroundings).end();
        let frames = Vec::from_iter(self.frames.range(end - gap..end + gap).map(|it| it.1));
        let frames = frames.iter().step_by(frames.len().div_ceil(16)).copied().cloned().collect();
        client
            .extend_map(frames, Axes::OpenCv, transform_to_wire(&truth(anchor)), id)
            .await
            .unwrap();
    }

    /// The tracking jumps by `jump_m` every 5 s. Panics if a wrong pose is trusted.
    async fn play(&self, mut resolver: Resolver, anchor: &Value, jump_m: f64, tally: &mut Tally) {
        let Recording { frame_time, surroundings, gap, plays, .. } = self.recording;
        let (play, hosted) = (tally.marks.len() % plays, hosting(anchor, surroundings));
        let is_apart =
            |number: &u32| number + gap <= *hosted.start() || hosted.end() + gap <= *number;
        let mut order = Vec::from_iter(self.played.iter().copied().filter(is_apart));
        if play % 2 == 1 {
            order.reverse();
        }
        let start = order.len() * (play / 2) / 2;
        order.rotate_left(start);
        let queries = anchor["queries"].as_object().unwrap().iter().filter(|it| it.0 != "away");
        let shown = Vec::from_iter(queries.flat_map(|(_, names)| numbers(names)));
        let aside = Vector3::new((2.0 * play as f64).cos(), 0.0, (2.0 * play as f64).sin());
        let (mut time, mut before, mut marks) = (Duration::ZERO, order[0], Vec::new());
        let (mut in_view, mut drawn) = (None, None);
        for number in order {
            // Where frames are left out, a second passes.
            time += (frame_time * number.abs_diff(before)).min(Duration::from_secs(1));
            before = number;
            let shift = aside * jump_m * (time.as_secs() / 5) as f64;
            let tracking = Isometry3::new(shift, aside * 0.5_f64.to_radians());
            let mut frame = self.frames[&number].clone();
            let camera = tracking * transform_from_wire(frame.tracking_from_camera.unwrap());
            frame.tracking_from_camera = Some(transform_to_wire(&camera));
            frame.gravity = Some(vector_to_wire(&(camera.inverse() * -Vector3::y())));
            resolver.add_at(frame, time).await.unwrap();
            let bytes = tally.meter.swap(0, Ordering::Relaxed);
            tally.bytes += if drawn.is_none() { bytes } else { 0 };
            let trusted = resolver.last_response().anchors.iter().filter(|found| found.trusted);
            for pose in trusted.chain(resolver.best()).map(|it| it.tracking_from_anchor.unwrap()) {
                if marks.iter().all(|(judged, _)| *judged != pose) {
                    let mark =
                        mark(&(tracking * truth(anchor)), &transform_from_wire(pose), &camera);
                    assert_ne!(mark, 'X', "{}, play {play}, frame {number}", anchor["name"]);
                    marks.push((pose, mark));
                }
            }
            in_view = in_view.or(shown.contains(&number).then_some(time));
            drawn = drawn.or(resolver.best().map(|_| time));
        }
        let last = resolver.best().and_then(|found| found.tracking_from_anchor);
        tally.marks.push(marks.iter().find(|it| Some(it.0) == last).map_or('.', |it| it.1));
        let due = in_view.unwrap_or(time) + Duration::from_secs(3);
        tally.soon += usize::from(drawn.is_some_and(|drawn| drawn <= due));
        tally.seconds += drawn.unwrap_or(time).as_secs_f64();
    }
}

/// Right is within 5 % of the distance and 5°, and wrong beyond 20 % or 20°.
fn mark(truth: &Isometry3<f64>, found: &Isometry3<f64>, camera: &Isometry3<f64>) -> char {
    let (error, distance_m) =
        (truth.inv_mul(found), truth.inv_mul(camera).translation.vector.norm());
    let percent = 100.0 * error.translation.vector.norm() / distance_m;
    match percent.max(error.rotation.angle().to_degrees()) {
        ..=5.0 => '+',
        ..=20.0 => '~',
        _ => 'X',
    }
}

/// A client behind a relay that counts the bytes of both directions.
async fn metered(endpoint: &str, api_key: String) -> (Client, Arc<AtomicUsize>) {
    let (listener, bytes) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
    let endpoints = vec![listener.local_addr().unwrap().to_string()];
    let (node, counter): (_, Arc<AtomicUsize>) =
        (endpoint.replace("http://", ""), Arc::clone(&bytes));
    tokio::spawn(async move {
        while let Ok((phone, _)) = listener.accept().await {
            let ends = [phone, TcpStream::connect(&node).await.unwrap()];
            ends.iter().for_each(|end| end.set_nodelay(true).unwrap());
            let [phone, node] = ends.map(TcpStream::into_split);
            for (mut from, mut to) in [(phone.0, node.1), (node.0, phone.1)] {
                let (counter, mut buffer) = (Arc::clone(&counter), vec![0; 1 << 16]);
                tokio::spawn(async move {
                    while let Ok(count @ 1..) = from.read(&mut buffer).await {
                        counter.fetch_add(count, Ordering::Relaxed);
                        drop(to.write_all(&buffer[..count]).await);
                    }
                });
            }
        }
    });
    let deadline = Duration::from_secs(120);
    let config = ClientConfig { endpoints, api_key, deadline, direct: false, ..Default::default() };
    (Client::connect(config).await.unwrap(), bytes)
}

/// The frames of an office, one a second, give no result in a map of the lounge.
async fn play_another_room(mut resolver: Resolver) {
    let folder = required_path(REVISIT_VARIABLE);
    let office = Scene::read(&folder.join("office"), Some([0.0, 0.0, -1.0]));
    for (name, second) in office.visits["frames"].as_object().unwrap().keys().zip(0..30) {
        let frame = office.frame(&name.as_str().into());
        assert_eq!(resolver.add_at(frame, Duration::from_secs(second)).await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_WALK and ANCHORHOLD_REVISIT"]
async fn four_of_five_plays_end_drawn_right_on_a_node_and_on_the_device() {
    let walk = Walk::read(LOUNGE);
    let cluster = shared().await;
    let key = cluster.account(0).await.unwrap().key;
    let client = connect_with(&cluster, key.clone()).await;
    let (phone, meter) = metered(&cluster.endpoints()[0], key).await;
    let device = Device::open(&client, DeviceConfig::new(DeviceMode::Local)).await.unwrap();
    let [mut on_node, mut on_device, mut with_jumps] = <[Tally; 3]>::default();
    on_node.meter = meter;
    for anchor in walk.anchors() {
        let request = by_id(&walk.host(&client, anchor).await);
        let resolver = |client| Resolver::new(client, request.clone(), Axes::OpenCv);
        device.download(request.clone()).await.unwrap();
        for _ in 0..4 {
            walk.play(resolver(&phone), anchor, 0.0, &mut on_node).await;
            walk.play(resolver(&client).with_device(&device), anchor, 0.0, &mut on_device).await;
            walk.play(resolver(&client), anchor, 0.3, &mut with_jumps).await;
        }
        play_another_room(resolver(&client)).await;
        println!("after {}: {}", anchor["name"], on_node.marks);
    }
    let bytes_per_s = on_node.bytes as f64 / on_node.seconds;
    for (name, tally) in [("node", &on_node), ("device", &on_device), ("jumps", &with_jumps)] {
        println!("{name}: {} of {} plays, {tally:?}", tally.right(), tally.marks.len());
    }
    println!("a searching phone takes {bytes_per_s:.0} bytes a second");
    assert!([on_node, on_device].iter().all(|it| 4 * it.marks.len() <= 5 * it.right()));
    assert!(bytes_per_s <= BYTES_PER_S_MAX);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_BUILDING"]
async fn in_real_corridors_no_anchor_is_drawn_at_a_like_door() {
    let (walk, cluster) = (Walk::read(CORRIDOR), shared().await);
    let client = connect_with(&cluster, cluster.account(0).await.unwrap().key).await;
    let mut tally = Tally::default();
    for anchor in walk.anchors() {
        let request = by_id(&walk.host(&client, anchor).await);
        for _ in 0..CORRIDOR.plays {
            let resolver = Resolver::new(&client, request.clone(), Axes::OpenCv);
            walk.play(resolver, anchor, 0.0, &mut tally).await;
        }
    }
    println!("{} of {} plays, {tally:?}", tally.right(), tally.marks.len());
    assert_eq!(tally.marks.len(), 20);
    assert!(12 <= tally.right());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_BUILDING and ANCHORHOLD_WALK"]
async fn extended_maps_draw_nothing_wrong_and_lose_no_play_of_the_hosted_ones() {
    let cluster = shared().await;
    let client = connect_with(&cluster, cluster.account(0).await.unwrap().key).await;
    for (recording, right_min) in [(CORRIDOR, 12), (LOUNGE, 32)] {
        let (walk, [mut hosted, mut extended]) = (Walk::read(recording), <[Tally; 2]>::default());
        for anchor in walk.anchors() {
            let id = walk.host(&client, anchor).await;
            let resolver = || Resolver::new(&client, by_id(&id), Axes::OpenCv);
            for _ in 0..walk.recording.plays {
                walk.play(resolver(), anchor, 0.0, &mut hosted).await;
            }
            walk.extend(&client, anchor, &id).await;
            for _ in 0..walk.recording.plays {
                walk.play(resolver(), anchor, 0.0, &mut extended).await;
            }
        }
        for (name, tally) in [("hosted", &hosted), ("extended", &extended)] {
            println!("{}, {name}: {} plays, {tally:?}", walk.recording.name, tally.right());
        }
        let mut plays = hosted.marks.chars().zip(extended.marks.chars());
        assert_eq!(plays.position(|(before, after)| before == '+' && after != '+'), None);
        assert!(right_min <= hosted.right());
    }
}
