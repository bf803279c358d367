//! Hosts and resolves JPEG frames with the calls that a node makes. `benches/resolve_peers.py` runs it.
//!
//! Each line of the input is a frame. It has three fields, separated by tabs: the file, the camera in
//! COLMAP's notation, and the 3 x 4 numbers of its pose, row by row, in a frame whose y points up.
//!
//! * `resolve_frames host MAP` writes the frames' map. Each landmark is its position as three
//!   little-endian `f32`, its descriptor, and its view direction as three `i8`.
//! * `resolve_frames resolve MAP...` prints a line for each frame: the keypoints; the CPU time in
//!   milliseconds of decoding, SIFT, and the rest; and, if a pose is trusted, its map's index and the
//!   3 x 4 numbers of `anchor_from_camera`.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on says where")]

use anchorhold_localization::{
    Camera, Candidate, Depth, DescriptorKind, Features, Gravity, LandmarkMap, LocalizeConfig,
    MapSignatures, PreparedMap, Query, Search, Trust, Votes,
};
use anchorhold_mapping::jpeg::Jpeg;
use anchorhold_mapping::{
    GrayImage, Pair, View, candidate_pairs, choose_pairs, root_sift, triangulate,
};
use nalgebra::{Isometry3, Matrix3x4, Rotation3, Vector3};

/// The node's allocator, which decides how many page faults a frame costs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The node's limits.
const HOST_KEYPOINTS_MAX: usize = 2_000;
const RESOLVE_KEYPOINTS_MAX: usize = 4_000;
const RANKING_KEYPOINTS_MAX: usize = 1_000;
const MISSES_MAX: usize = 4;
const LANDMARKS_MAX: usize = 7_000;

const LANDMARK_BYTES: usize = 12 + 128 + 3;

struct Frame {
    jpeg: Vec<u8>,
    camera: Camera,
    pose: Isometry3<f64>,
}

fn main() {
    let frames = std::io::stdin().lines().map(|line| Frame::read(&line.unwrap()));
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [command, path] if command == "host" => write_map(path, &host(frames)),
        [command, paths @ ..] if command == "resolve" => {
            let maps = Vec::from_iter(paths.iter().map(|path| PreparedMap::new(read_map(path))));
            let signatures = Vec::from_iter(maps.iter().map(MapSignatures::of));
            frames.for_each(|frame| println!("{}", resolve(&frame, &maps, &signatures)));
        }
        _ => panic!("usage: resolve_frames host MAP | resolve_frames resolve MAP..."),
    }
}

impl Frame {
    fn read(line: &str) -> Self {
        let [path, camera, pose] = Vec::from_iter(line.split('\t')).try_into().unwrap();
        let rows = Matrix3x4::from_row_iterator(pose.split(' ').map(|it| it.parse().unwrap()));
        let rotation = Rotation3::from_matrix_unchecked(rows.fixed_columns::<3>(0).into());
        let pose = Isometry3::from_parts(Vector3::from(rows.column(3)).into(), rotation.into());
        Self { jpeg: std::fs::read(path).unwrap(), camera: camera.parse().unwrap(), pose }
    }

    fn pixels(&self) -> Vec<u8> {
        Jpeg::open(&self.jpeg, usize::MAX).unwrap().gray().unwrap()
    }

    fn features(&self, pixels: &[u8], keypoints_max: usize) -> Features {
        let (width, height) = (self.camera.width() as usize, self.camera.height() as usize);
        root_sift(GrayImage::new(width, height, pixels).unwrap(), keypoints_max).unwrap()
    }
}

fn host(frames: impl Iterator<Item = Frame>) -> LandmarkMap {
    let views = Vec::from_iter(frames.map(|frame| {
        let features = frame.features(&frame.pixels(), HOST_KEYPOINTS_MAX);
        View::new(String::new(), frame.camera, frame.pose, &features, usize::MAX).unwrap()
    }));
    let probes = Vec::from_iter(candidate_pairs(&views).iter().map(|&it| Pair::probe(&views, it)));
    let chosen = choose_pairs(&views, &probes).unwrap();
    let pairs = Vec::from_iter(chosen.iter().map(|&it| Pair::new(&views, it)));
    triangulate(views, &pairs, &Isometry3::identity(), LANDMARKS_MAX, &|_, _| ()).unwrap().map
}

/// The frame's line of output.
fn resolve(frame: &Frame, maps: &[PreparedMap], signatures: &[MapSignatures]) -> String {
    let (pixels, decode_ms) = timed(|| frame.pixels());
    let (features, sift_ms) = timed(|| frame.features(&pixels, RESOLVE_KEYPOINTS_MAX));
    let mut line = format!("{} {decode_ms} {sift_ms}", features.len());
    let (trusted, rest_ms) = timed(|| trusted_pose(frame, features, maps, signatures));
    line += &format!(" {rest_ms}");
    if let Some((map, pose)) = trusted {
        line += &format!(" {map}");
        line.extend(pose.to_matrix().transpose().iter().take(12).map(|it| format!(" {it}")));
    }
    line
}

fn trusted_pose(
    frame: &Frame,
    features: Features,
    maps: &[PreparedMap],
    signatures: &[MapSignatures],
) -> Option<(usize, Isometry3<f64>)> {
    let down = -Vector3::y();
    let in_camera = Gravity::new(frame.pose.inverse_transform_vector(&down).into()).ok();
    let query = Query::new(features, frame.camera.clone(), 0.0, in_camera).unwrap();
    let (query, config) = (query.tracked(Some(frame.pose)), LocalizeConfig::default());
    let search = Search::new(&query, &config, Depth::Quick, 0, &|| false);
    let candidate =
        |at: usize| Candidate { map: &maps[at], gravity: Gravity::new(down.into()).ok() };
    let findings = if search.tries_all(maps.len()) {
        search.run(&Vec::from_iter((0..maps.len()).map(|at| (candidate(at), Votes::default()))))
    } else {
        let ranked = search.rank(&Vec::from_iter(signatures), RANKING_KEYPOINTS_MAX)?;
        let order = Vec::from_iter(ranked.into_iter().map(|at| (at, Votes::default())));
        search.run_in_order(&order, MISSES_MAX, &|at| Some(candidate(at)))
    };
    findings.found.iter().find_map(|(at, found)| {
        Trust::of(&query, &maps[*at], found).trusted.then_some((*at, found.anchor_from_camera))
    })
}

fn write_map(path: &str, map: &LandmarkMap) {
    let mut bytes = Vec::new();
    for (at, position) in map.positions().iter().enumerate() {
        bytes.extend(position.map(f32::to_le_bytes).as_flattened());
        bytes.extend(map.descriptor(at));
        bytes.extend(map.view_directions()[at].map(i8::cast_unsigned));
    }
    std::fs::write(path, bytes).unwrap();
}

fn read_map(path: &str) -> LandmarkMap {
    let (mut positions, mut descriptors, mut directions) = (Vec::new(), Vec::new(), Vec::new());
    for landmark in std::fs::read(path).unwrap().as_chunks::<LANDMARK_BYTES>().0 {
        positions.push([0, 1, 2].map(|axis| f32::from_le_bytes(landmark.as_chunks().0[axis])));
        descriptors.extend(&landmark[12..140]);
        directions.push([140, 141, 142].map(|at| landmark[at].cast_signed()));
    }
    LandmarkMap::new(DescriptorKind::RootSift, positions, descriptors, directions).unwrap()
}

/// The result, and this thread's CPU time in milliseconds. Linux only.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let cpu_ms = || {
        // The kernel brings the figure up to date when the thread yields.
        std::thread::yield_now();
        let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        statistics.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e6
    };
    let before_ms = cpu_ms();
    (work(), cpu_ms() - before_ms)
}
