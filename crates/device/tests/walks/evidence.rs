//! Evidence as input: its bounds, its tag, and random damage.

use std::cell::Cell;

use anchorhold_device::convert::landmark_map_to_wire;
use anchorhold_device::search;
use anchorhold_localization::synthetic::{Layout, Recipe, Scene};
use anchorhold_localization::{
    Candidate, Depth, Features, Gravity, LandmarkMap, LocalizeConfig, Query, Votes, visit,
};
use anchorhold_proto::v1::{self, ResolveHint};
use bytes::Bytes;
use nalgebra::{Isometry3, Vector3};

use crate::Hosted;

fn recipe(layout: Layout) -> Recipe {
    let camera = "PINHOLE 640 480 500 500 320 240".parse().unwrap();
    Recipe { layout, noise_px: 0.3, ..Recipe::new(camera) }
}

/// The anchor is 5 m ahead of the camera, and `shift_m` aside.
fn host(number: u32, scene: &Scene, shift_m: f64) -> Hosted {
    host_map(number, &map_of(scene, shift_m))
}

fn host_map(number: u32, map: &LandmarkMap) -> Hosted {
    Hosted::new(number, landmark_map_to_wire(map, Gravity::new(Vector3::y().into()).ok()))
}

fn map_of(scene: &Scene, shift_m: f64) -> LandmarkMap {
    let moved = Isometry3::translation(shift_m, 0.0, -5.0) * scene.anchor_from_camera.inverse();
    let positions = scene
        .map
        .positions()
        .iter()
        .map(|at| moved.cast::<f32>().transform_point(&(*at).into()).into());
    let rows = scene.map.descriptors().to_vec();
    LandmarkMap::new(scene.map.kind(), positions.collect(), rows, Vec::new()).unwrap()
}

/// A visit has every landmark again, 20 cm aside, so the whole map matches none.
fn mapped_twice(scene: &Scene) -> LandmarkMap {
    let first = map_of(scene, 0.0);
    let positions = [first.positions(), map_of(scene, 0.2).positions()].concat();
    let mut directions = vec![[0; 3]; positions.len()];
    directions[first.len()] = visit::START;
    LandmarkMap::new(first.kind(), positions, first.descriptors().repeat(2), directions).unwrap()
}

/// Each frame has ten other keypoints of the scene, which are too few for a pose.
fn see(hosted: &Hosted, scene: &Scene, frame: u8, evidence: &[u8]) -> v1::LocalizeResponse {
    let (all, first) = (&scene.features, 10 * usize::from(frame));
    let rows = all.descriptors()[128 * first..][..1_280].to_vec();
    let features =
        Features::new(all.kind(), all.keypoints()[first..][..10].to_vec(), rows).unwrap();
    let query = Query::new(features, recipe(Layout::Room).camera, 0.0, hosted.gravity).unwrap();
    let query = query.tracked(Some(Isometry3::translation(1.0, 2.0, 3.0)));
    hosted.localize(&query, Some(frame.into()), evidence)
}

fn after_two_frames(hosted: &Hosted, scene: &Scene) -> Bytes {
    see(hosted, scene, 1, &see(hosted, scene, 0, &[]).evidence).evidence
}

#[test]
fn progress_rises_until_a_trusted_pose_clears_the_evidence() {
    let scene = recipe(Layout::Room).scene(1).unwrap();
    let hosted = host(0, &scene, 0.0);
    let first = see(&hosted, &scene, 0, &[]);
    let second = see(&hosted, &scene, 1, &first.evidence);
    assert!(0.0 < first.progress && first.progress < second.progress && second.anchors.is_empty());
    assert_eq!(second.hint(), ResolveHint::MoveCloser);
    let elsewhere = see(&hosted, &recipe(Layout::Room).scene(2).unwrap(), 2, &second.evidence);
    assert_eq!((elsewhere.hint(), elsewhere.progress), (ResolveHint::LookAround, second.progress));
    let third = see(&hosted, &scene, 3, &elsewhere.evidence);
    assert!(third.anchors[0].trusted && third.evidence.is_empty() && third.misses.is_empty());
    assert!(see(&hosted, &scene, 31, &second.evidence).anchors.is_empty());
}

#[test]
fn the_map_before_a_visit_keeps_evidence_of_its_own_and_gives_its_pose_as_soon() {
    let scene = recipe(Layout::Room).scene(1).unwrap();
    let (first, other) = (map_of(&scene, 0.0), host(1, &scene, 0.0));
    let [before, after] = [first, mapped_twice(&scene)].map(|map| {
        let hosted = host_map(0, &map);
        // A search that does not try the map passes its entries on.
        let evidence = see(&other, &scene, 2, &after_two_frames(&hosted, &scene)).evidence;
        let found = see(&hosted, &scene, 3, &evidence).anchors.remove(0);
        (found.trusted, found.tracking_from_anchor, found.inlier_landmarks)
    });
    assert!(before.0);
    assert_eq!(before, after);
}

#[test]
fn a_search_that_has_no_time_for_the_map_before_a_visit_is_not_complete() {
    let scene = recipe(Layout::Room).scene(1).unwrap();
    let Hosted { anchor, map, gravity } = host_map(0, &mapped_twice(&scene));
    let query = Query::new(scene.features, recipe(Layout::Room).camera, 0.0, gravity).unwrap();
    let config = LocalizeConfig::default();
    let begun = search::begin(&query, &config, Depth::Quick, &|| false);
    let maps = [(&anchor, Candidate { map: &map, gravity }, Votes::default())];
    for is_late in [false, true] {
        let response = search::run(&begun, &query, &maps, None, &|| is_late).unwrap();
        assert_eq!(response.complete, !is_late);
    }
}

#[test]
fn a_search_that_has_no_time_to_judge_its_only_pose_is_not_a_miss() {
    let scenes = [1, 2, 3].map(|seed| recipe(Layout::Room).scene(seed).unwrap());
    let visits = scenes.each_ref().map(|scene| map_of(scene, 0.0));
    let positions = visits.each_ref().map(LandmarkMap::positions).concat();
    let rows = visits.each_ref().map(LandmarkMap::descriptors).concat();
    let mut directions = vec![[0; 3]; positions.len()];
    directions[visits[0].len()] = visit::START;
    directions[visits[0].len() + visits[1].len()] = visit::START;
    let extended = LandmarkMap::new(visits[0].kind(), positions, rows, directions).unwrap();
    let Hosted { anchor, map, gravity } = host_map(0, &extended);
    let [scene, ..] = scenes;
    let query = Query::new(scene.features, recipe(Layout::Room).camera, 0.0, gravity).unwrap();
    let config = LocalizeConfig::default();
    let begun = search::begin(&query, &config, Depth::Quick, &|| false);
    let maps = [(&anchor, Candidate { map: &map, gravity }, Votes::default())];
    // The deadline passes at each of the search's checks in turn, until the search completes.
    let mut failures = 0;
    for checks_in_time in 0.. {
        let checks = Cell::new(0);
        let should_stop = || checks_in_time <= checks.replace(checks.get() + 1);
        let Some(response) = search::run(&begun, &query, &maps, None, &should_stop) else {
            failures += 1;
            continue;
        };
        assert_eq!(response.anchors.len(), 1, "after {checks_in_time} checks");
        if response.complete {
            break;
        }
    }
    assert!(0 < failures);
}

#[test]
fn evidence_is_encrypted_and_counts_only_for_its_map() {
    let scene = recipe(Layout::Room).scene(1).unwrap();
    let (hosted, replaced) = (host(0, &scene, 0.0), host(0, &scene, 0.5));
    let [own, other] = [&hosted, &replaced].map(|it| after_two_frames(it, &scene));
    // Both have the same 20 rays of 8 bytes, and no room for their landmarks' positions.
    assert!(own.len() == other.len() && own.len() < 20 * (8 + 12));
    assert!(160 < own.iter().zip(&other).filter(|(a, b)| a != b).count());
    assert!(see(&replaced, &scene, 2, &other).anchors[0].trusted);
    assert_eq!(see(&replaced, &scene, 2, &own), see(&replaced, &scene, 2, &[]));
    // The map's hash, which any reader of the anchor knows, is not enough for a tag.
    let guessed = Hosted { anchor: hosted.anchor.clone(), ..replaced };
    assert!(see(&hosted, &scene, 2, &after_two_frames(&guessed, &scene)).anchors.is_empty());
}

#[test]
fn the_evidence_of_many_maps_and_frames_stays_within_4_kib() {
    let scene = recipe(Layout::Wall { turn_deg: 20.0, extent: 1.0 }).scene(1).unwrap();
    let maps = Vec::from_iter((0..12).map(|number| host(number, &scene, 0.0)));
    let mut response = v1::LocalizeResponse::default();
    for (frame, hosted) in (0..20).flat_map(|frame| maps.iter().map(move |it| (frame, it))) {
        response = see(hosted, &scene, frame, &response.evidence);
        assert!(response.evidence.len() <= 4_096 && response.anchors.is_empty());
    }
    assert!(3_000 < response.evidence.len());
    let mut hints = maps.iter().map(|it| see(it, &scene, 20, &response.evidence).hint());
    assert!(hints.any(|hint| hint == ResolveHint::MoveSideways));
}

#[test]
fn damaged_evidence_counts_whole_or_not_at_all() {
    let scene = recipe(Layout::Room).scene(1).unwrap();
    let hosted = host(0, &scene, 0.0);
    let good = after_two_frames(&hosted, &scene);
    let (right, mut ignored, mut state) = (see(&hosted, &scene, 2, &good).anchors, 0, 1_u64);
    let mut below = |count: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(state >> 33).unwrap() % count
    };
    for round in 0..2_000 {
        let mut bytes = good.to_vec();
        for _ in 0..=below(3) {
            let at = below(bytes.len());
            match below(4) {
                0 => bytes[at] ^= 1 << below(8),
                1 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
                2 => bytes.truncate(at + 1),
                _ => bytes.extend_from_within(at * below(2)..),
            }
        }
        let response = see(&hosted, &scene, 2, &bytes);
        assert!(response.anchors.is_empty() || response.anchors == right, "round {round}");
        assert!(response.evidence.len() <= 4_096 && (0.0..1.0).contains(&response.progress));
        ignored += usize::from(response.anchors.is_empty());
    }
    assert!((1_500..2_000).contains(&ignored), "{ignored}");
}
