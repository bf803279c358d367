//! Rendered walks along wallpaper and a corridor, and through a room whose cabinet has moved. y is up.

use anchorhold_device::build::{Build, check_request};
use anchorhold_device::convert::observation_from_wire;
use anchorhold_device::frame::without_image;
use anchorhold_localization::Doubt;
use anchorhold_mapping::synthetic::{Texture, Wall, camera};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire, vector_to_wire};
use anchorhold_proto::v1;
use bytes::Bytes;
use nalgebra::{Isometry3, Point3, Vector3};

use crate::Hosted;

const WIDTH: u32 = 320;
const HEIGHT: u32 = 240;

type Render<'a> = &'a dyn Fn(&Isometry3<f64>) -> Vec<u8>;

/// A box with another picture on each face, seen from inside or outside.
struct Cuboid {
    corner: Vector3<f64>,
    size: Vector3<f64>,
    faces: [Texture; 6],
}

impl Cuboid {
    fn new(corner: [f64; 3], size: [f64; 3], detail: f64, seed: u64) -> Self {
        let faces = std::array::from_fn(|face| {
            let sides = [1, 2].map(|next| detail * size[(face + next) % 3]);
            Texture::paint(sides, [1.0; 3], (seed + face as u64) << 32)
        });
        Self { corner: corner.into(), size: size.into(), faces }
    }

    /// The distance and the gray value of each face that a ray meets.
    fn hits(&self, origin: Vector3<f64>, ray: Vector3<f64>) -> impl Iterator<Item = (f64, f64)> {
        let [origin, ray]: [[f64; 3]; 2] =
            [origin - self.corner, ray].map(|it| it.component_div(&self.size).into());
        self.faces.iter().enumerate().filter_map(move |(face, texture)| {
            let distance = (f64::from(3 <= face) - origin[face % 3]) / ray[face % 3];
            let at = [1, 2].map(|next| (face + next) % 3).map(|it| origin[it] + distance * ray[it]);
            let is_hit = 0.0 < distance && at.iter().all(|share| (0.0..=1.0).contains(share));
            is_hit.then(|| (distance, texture.sample(at)[0]))
        })
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "gray values fit")]
fn render(cuboids: &[Cuboid], pose: &Isometry3<f64>) -> Vec<u8> {
    let camera = camera(WIDTH, HEIGHT);
    let pixel = |index: u32| {
        let ray = camera.unproject([index % WIDTH, index / WIDTH].map(|at| f64::from(at) + 0.5));
        let ray = pose * ray.unwrap();
        let hits = cuboids.iter().flat_map(|it| it.hits(pose.translation.vector, ray));
        hits.min_by(|a, b| a.0.total_cmp(&b.0)).map_or(0, |(_, gray)| gray as u8)
    };
    (0..WIDTH * HEIGHT).map(pixel).collect()
}

fn look(from: [f64; 3], at: [f64; 3]) -> Isometry3<f64> {
    Isometry3::face_towards(&Point3::from(from), &Point3::from(at), &-Vector3::y())
}

fn frame(render: Render<'_>, pose: &Isometry3<f64>) -> v1::Observation {
    let (model, params) = ("PINHOLE".to_owned(), camera(WIDTH, HEIGHT).params().to_vec());
    v1::Observation {
        camera: Some(v1::Camera {
            model,
            width: WIDTH,
            height: HEIGHT,
            params,
            ..Default::default()
        }),
        gravity: Some(vector_to_wire(&(pose.inverse() * -Vector3::y()))),
        tracking_from_camera: Some(transform_to_wire(pose)),
        pixels: render(pose).into(),
        ..Default::default()
    }
}

/// The anchor is at the origin.
fn host(render: Render<'_>, poses: impl Iterator<Item = Isometry3<f64>>) -> Hosted {
    let frames = poses.map(|pose| frame(render, &pose)).collect();
    let spec = check_request(&v1::BuildMapRequest { frames, ..Default::default() }).unwrap();
    Hosted::new(0, Build::new(spec, None).unwrap().run().unwrap().feature_map.unwrap())
}

/// A mark for each frame, with evidence and without: `+` is right, `X` wrong, and `.` not trusted.
fn play(
    hosted: &Hosted,
    render: Render<'_>,
    poses: impl Iterator<Item = Isometry3<f64>>,
) -> [String; 2] {
    let (mut marks, mut evidence) = ([String::new(), String::new()], Bytes::new());
    for (pose, second) in poses.zip(0_u8..) {
        let query = observation_from_wire(&without_image(frame(render, &pose)).unwrap()).unwrap();
        let responses =
            [Some(second.into()), None].map(|it| hosted.localize(&query, it, &evidence));
        evidence = responses[0].evidence.clone();
        for (response, marks) in responses.iter().zip(&mut marks) {
            let trusted = response.anchors.first().filter(|found| found.trusted);
            marks.push(trusted.map_or('.', |found| {
                let error = transform_from_wire(found.tracking_from_anchor.unwrap());
                if error.translation.vector.norm() < 0.15 { '+' } else { 'X' }
            }));
        }
    }
    println!("{marks:?}");
    marks
}

/// `count` numbers from 0 to 1.
fn shares(count: u8) -> impl Iterator<Item = f64> {
    (0..count).map(move |step| f64::from(step) / f64::from(count - 1))
}

#[test]
fn the_anchor_stays_with_the_room_when_a_cabinet_has_moved() {
    let room = |seed| Cuboid::new([-3.5, -1.3, 0.0], [5.5, 2.6, 4.0], 0.8, seed);
    let mut cuboids = [room(10), Cuboid::new([-2.4, -1.3, 0.3], [1.4, 1.3, 0.7], 1.2, 20)];
    let poses = shares(16)
        .map(|at| look([-3.0 + 3.5 * at, 0.3, 2.6], [-2.6 + 3.0 * at, -0.6 + 0.5 * at, 0.3]));
    let hosted = host(&|pose| render(&cuboids, pose), poses);
    for shift in [[0.5, 0.0, 0.0], [-0.9, 0.0, 0.4]] {
        cuboids[1].corner += Vector3::from(shift);
        let [x, _, z] = (cuboids[1].corner + cuboids[1].size / 2.0).into();
        // Back away from the cabinet, and then turn to the anchor.
        let back = shares(7).map(|at| look([x - 0.3, 0.3, z + 1.0 + 1.4 * at], [x, -0.4, z]));
        let turn =
            shares(6).map(|at| look([x * (1.0 - at), 0.3, 2.6], [x - (x - 0.8) * at, -0.3, 0.0]));
        for marks in play(&hosted, &|pose| render(&cuboids, pose), back.chain(turn)) {
            assert!(marks.contains('+') && !marks.contains('X'), "{marks}");
        }
    }
    let (other, poses) =
        ([room(30)], shares(12).map(|at| look([-at, 0.3, 2.6], [-3.0 * at, -0.5, 0.0])));
    assert_eq!(play(&hosted, &|pose| render(&other, pose), poses)[0], ".".repeat(12));
}

#[test]
fn on_wallpaper_evidence_adds_no_trust_and_a_user_who_faces_the_anchor_gets_no_wrong_pose() {
    let mut right = 0;
    for (seed, tile_m) in [(0, [0.6, 0.6]), (1, [0.7, 0.7]), (2, [1.2, 0.9]), (3, [2.0, 1.5])] {
        let wall = Wall::wallpaper(seed, tile_m);
        // On bare wallpaper nothing is found.
        let wall = if seed == 0 { wall.with_poster(seed, 0.7) } else { wall };
        let render = |pose: &Isometry3<f64>| wall.render(&camera(WIDTH, HEIGHT), pose);
        let along = |x: f64, z: f64| look([x, 0.1, z], [0.8 * x, 0.0, 0.0]);
        let hosted = host(&render, shares(12).map(|at| along(-2.4 + 2.8 * at, 1.3)));
        // This walk faces copies of the anchor's spot.
        let [with, without] =
            play(&hosted, &render, shares(15).map(|at| along(-2.4 + 2.8 * at, 1.5)));
        assert!(with.chars().zip(without.chars()).all(|(a, b)| a == b || a == '.'), "seed {seed}");
        assert!(!without.contains('X'), "seed {seed}: {without}");
        let facing = shares(10).map(|at| look([-1.5 + 3.0 * at, 0.1, 1.5], [0.0; 3]));
        let [marks, without] = play(&hosted, &render, facing);
        // Evidence may contradict a frame, but must not keep the anchor from being found.
        assert_eq!(marks.contains('+'), without.contains('+'), "seed {seed}");
        right += marks.matches('+').count();
        assert!(!marks.contains('X'), "seed {seed}: {marks}");
    }
    assert!(0 < right);
}

/// Two bays, 6 m apart along x. They share a door and the pillar beside it, and differ in the rest.
fn corridor() -> Vec<Cuboid> {
    let mut cuboids = vec![Cuboid::new([-3.0, -1.3, 0.0], [12.0, 2.6, 3.0], 2.0, 40)];
    for x in [0.0, 6.0] {
        cuboids.push(Cuboid::new([x - 0.3, -1.3, 0.0], [0.6, 2.0, 0.05], 0.4, 50));
        cuboids.push(Cuboid::new([x + 0.5, -1.3, 0.0], [0.3, 2.6, 0.5], 0.25, 60));
    }
    cuboids
}

#[test]
fn in_a_corridor_the_anchor_is_found_at_its_own_door_and_not_at_a_like_one() {
    let cuboids = corridor();
    let render = |pose: &Isometry3<f64>| render(&cuboids, pose);
    let past = |door_x: f64, count: u8| {
        shares(count).map(move |at| look([door_x - 0.8 + 1.6 * at, 0.2, 2.6], [door_x, 0.0, 0.0]))
    };
    let hosted = host(&render, past(0.0, 8));
    let (mut response, mut refusals) = (v1::LocalizeResponse::default(), 0);
    for (pose, second) in past(6.0, 9).zip(0_u8..) {
        let query = observation_from_wire(&without_image(frame(&render, &pose)).unwrap()).unwrap();
        response = hosted.localize(&query, Some(second.into()), &response.evidence);
        assert!(response.anchors.iter().all(|found| !found.trusted), "second {second}");
        let warnings = response.anchors.iter().map(|found| &found.warning);
        let reasons = warnings.chain(response.misses.iter().map(|miss| &miss.message));
        refusals += reasons.filter(|it| **it == Doubt::LookAlike.to_string()).count();
    }
    assert!(0 < refusals && !response.evidence.is_empty());
    assert_eq!(play(&hosted, &render, past(0.0, 2)), ["++", "++"]);
}
