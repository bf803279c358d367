//! Measures localization on synthetic scenes: pose, matching, and one photo among many maps.
//!
//! `cargo run --release -p anchorhold-localization -F benchmarks --example localize_speed [-- DIR]`
//!
//! Times are CPU time of this thread (Linux `/proc/thread-self/schedstat`). With `DIR`, the pose
//! problems are written there, for other solvers to be measured on the same ones: a line with the
//! true position, then `u v x y z` for each match.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on says where")]

use std::hint::black_box;
use std::path::{Path, PathBuf};

use anchorhold_localization::synthetic::{Recipe, Scene};
use anchorhold_localization::{
    Camera, Candidate, Depth, DescriptorKind, LandmarkMap, LocalizeConfig, Match, PreparedMap,
    Query, Search, Votes, localize_matches,
};

fn main() {
    let directory = std::env::args_os().nth(1).map(PathBuf::from);
    for outliers in [500, 900] {
        pose(outliers, directory.as_deref());
    }
    matching(DescriptorKind::RootSift, 500);
    matching(DescriptorKind::RootSift, 6657);
    matching(DescriptorKind::RootSift, 100_000);
    matching(DescriptorKind::Orb, 6657);
    among();
}

fn camera() -> Camera {
    "PINHOLE 1280 960 1000 1000 640 480".parse().unwrap()
}

fn query(scene: &Scene) -> Query {
    Query::new(scene.features.clone(), camera(), 0.0, None).unwrap()
}

/// The matches are in no useful order, and the time includes all tests of the pose.
fn pose(outliers: usize, directory: Option<&Path>) {
    const PROBLEMS: u32 = 100;
    let recipe = Recipe { landmarks: 1000, outliers, ..Recipe::new(camera()) };
    let scenes: Vec<Scene> = (0..PROBLEMS).map(|seed| recipe.scene(seed.into()).unwrap()).collect();
    let inputs: Vec<_> =
        scenes.iter().map(|s| (query(s), PreparedMap::new(s.map.clone()))).collect();
    let matches: Vec<Match> =
        (0..1000).map(|at| Match { keypoint: at, target: at, ratio: 0.0 }).collect();
    let config = LocalizeConfig::default();
    let (results, ms) = timed(1, || {
        let solve = |(query, map): &_| localize_matches(query, map, &matches, None, &config, 0);
        inputs.iter().map(solve).collect::<Vec<_>>()
    });
    let mut errors_mm = Vec::new();
    for (at, (scene, result)) in scenes.iter().zip(results).enumerate() {
        let truth = scene.anchor_from_camera.translation.vector;
        let position = result.map(|found| found.anchor_from_camera.translation.vector);
        errors_mm.push(position.map_or(f64::INFINITY, |at| (at - truth).norm() * 1e3));
        if let Some(directory) = directory {
            let pairs = scene.features.keypoints().iter().zip(scene.map.positions());
            let mut lines = vec![format!("{} {} {}", truth.x, truth.y, truth.z)];
            lines.extend(pairs.map(|([u, v], [x, y, z])| format!("{u} {v} {x} {y} {z}")));
            std::fs::write(directory.join(format!("{outliers}-{at}.txt")), lines.join("\n"))
                .unwrap();
        }
    }
    errors_mm.sort_by(f64::total_cmp);
    println!(
        "pose, {outliers} outliers of 1000: {:.2} ms, position error median {:.3} mm, most {:.2} mm",
        ms / f64::from(PROBLEMS),
        errors_mm[errors_mm.len() / 2],
        errors_mm[errors_mm.len() - 1],
    );
}

fn matching(kind: DescriptorKind, landmarks: usize) {
    let seen = landmarks.min(1500);
    let recipe = Recipe { kind, landmarks: seen, clutter: 4000 - seen, ..Recipe::new(camera()) };
    let scene = recipe.scene(0).unwrap();
    let map = with_unseen(&scene.map, landmarks);
    let repeats = u32::try_from(100_000 / landmarks).unwrap();
    let (map, prepare_ms) = timed(repeats, || PreparedMap::new(map.clone()));
    let (matches, ms) = timed(20, || map.index().matches(&scene.features, kind.ratio_max()));
    println!(
        "{kind}, 4000 keypoints, {landmarks} landmarks: match {ms:.1} ms, {} of {seen} found; \
         prepare {prepare_ms:.2} ms, {} KB",
        matches.iter().filter(|m| m.keypoint == m.target).count(),
        map.size_bytes() / 1000,
    );
}

/// `map`, filled up to `landmarks` with those of other places.
fn with_unseen(map: &LandmarkMap, landmarks: usize) -> LandmarkMap {
    let (mut positions, mut descriptors) = (map.positions().to_vec(), map.descriptors().to_vec());
    while positions.len() < landmarks {
        let more = (landmarks - positions.len()).min(10_000);
        let recipe = Recipe { kind: map.kind(), landmarks: more, ..Recipe::new(camera()) };
        let other = recipe.scene(1_000_000 + positions.len() as u64).unwrap().map;
        positions.extend(other.positions());
        descriptors.extend(other.descriptors());
    }
    LandmarkMap::new(map.kind(), positions, descriptors, Vec::new()).unwrap()
}

/// The photo has 4,000 keypoints and shows 100 landmarks of the last map. Preparing it is included.
fn among() {
    let recipe = Recipe::new(camera());
    let scene = Recipe { landmarks: 100, clutter: 3900, ..recipe.clone() }.scene(0).unwrap();
    let others = (1..=1000).map(|seed| recipe.scene(seed).unwrap().map);
    let maps: Vec<_> = others.chain([with_unseen(&scene.map, 500)]).map(PreparedMap::new).collect();
    let all: Vec<_> =
        maps.iter().map(|map| (Candidate { map, gravity: None }, Votes::default())).collect();
    for count in [1, 8, 30, 300, 1000] {
        let run = |candidates: &[(Candidate<'_>, Votes)]| {
            let config = LocalizeConfig::default();
            timed(10, || {
                Search::new(&query(&scene), &config, Depth::Quick, 0, &|| false).run(candidates)
            })
        };
        let ((there, ms), (absent, absent_ms)) = (run(&all[1001 - count..]), run(&all[..count]));
        println!(
            "among {count} maps of 500: {ms:.1} ms, {} found; without its map {absent_ms:.1} ms, {} found",
            there.found.len(),
            absent.found.len(),
        );
    }
}

/// The last result, and the milliseconds of one repeat.
fn timed<T>(repeats: u32, work: impl Fn() -> T) -> (T, f64) {
    let cpu_ms = || {
        // The kernel brings the figure up to date when the thread yields.
        std::thread::yield_now();
        let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        statistics.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e6
    };
    let before_ms = cpu_ms();
    (1..repeats).for_each(|_| drop(black_box(work())));
    (work(), (cpu_ms() - before_ms) / f64::from(repeats))
}
