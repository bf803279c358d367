use super::*;
use crate::DescriptorKind::{Orb, RootSift};

#[track_caller]
fn check<T>(result: Result<T, impl std::error::Error>, expected: &str) {
    let error = result.err().map(|error| error.to_string()).unwrap_or_default();
    assert!(error.contains(expected), "{error:?}");
}

#[test]
fn bad_features_and_maps_are_told_what_is_wrong() {
    let (pixel, point) = ([1.0; 2], [1.0; 3]);
    check(Features::new(Orb, vec![pixel; 1_000_000], Vec::new()), "1000000 keypoints are too many");
    check(Features::new(RootSift, vec![pixel; 2], vec![45; 64]), "are 256 bytes, not 64");
    check(Features::new(Orb, vec![pixel, [f32::NAN, 0.0]], vec![0; 64]), "keypoint 1 at [NaN");
    check(Features::new(RootSift, vec![pixel], vec![0; 128]), "typical length is 0,");
    check(Features::new(RootSift, vec![pixel], vec![128; 128]), "not RootSIFT");
    check(LandmarkMap::new(Orb, Vec::new(), Vec::new(), Vec::new()), "landmarks, not 0");
    check(LandmarkMap::new(Orb, vec![point; 300_000], Vec::new(), Vec::new()), "not 300000");
    check(LandmarkMap::new(Orb, vec![point], vec![0; 32], vec![[0; 3]; 2]), "2 view directions");
    for far in [f32::NAN, f32::INFINITY, 6.4e6] {
        check(LandmarkMap::new(Orb, vec![[0.0, far, 0.0]], vec![0; 32], Vec::new()), "landmark 0");
    }
}

#[test]
fn bad_queries_are_told_what_is_wrong() {
    let query = |pixel, focal_sigma| {
        let features = Features::new(Orb, vec![pixel], vec![0; 32]).unwrap();
        Query::new(features, camera(1000.0), focal_sigma, None)
    };
    assert!(query([-1.0, 961.0], 1.0).is_ok());
    check(query([900.0, 1200.0], 0.0), "outside the camera's 1280 x 960 image");
    for focal_sigma in [f64::NAN, -0.1, 40.0] {
        check(query([1.0, 1.0], focal_sigma), "must be 0 (calibrated) to 1");
    }
    for down in [0.0, f64::NAN, f64::INFINITY] {
        check(Gravity::new([0.0, down, 0.0]), "gravity must be");
    }
}

#[test]
fn given_matches_are_used_and_those_that_name_nothing_are_ignored() {
    let case = Case::new(&room(20, 0), 1);
    let (query, map) = (case.query(), case.map());
    let matches: Vec<Match> =
        (0..30).map(|at| Match { keypoint: at, target: at, ratio: 0.0 }).collect();
    let config = LocalizeConfig { inliers_min: 0, ..LocalizeConfig::default() };
    let run = |count: usize| localize_matches(&query, &map, &matches[..count], None, &config, 0);
    assert_eq!(run(30).unwrap().matches, 20);
    assert!((0..5).all(|count| run(count).is_err()));
}

#[test]
fn maps_and_queries_can_be_shared_and_a_map_knows_its_size() {
    fn shared<T: Send + Sync>(value: T) -> T {
        value
    }
    let case = Case::new(&room(512, 0), 1);
    assert_eq!(shared(case.query()).features().len(), 512);
    assert_eq!(shared(case.map()).size_bytes() / 512, 12 + 3 + 128 + 132);
}
