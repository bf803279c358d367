//! Which of many maps a search loads, before and after they have their signatures.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anchorhold_device::convert::landmark_map_to_wire;
use anchorhold_device::ranking::{MapSketch, RankedSearch};
use anchorhold_device::search;
use anchorhold_localization::synthetic::Recipe;
use anchorhold_localization::{Candidate, Depth, LocalizeConfig, Query};
use anchorhold_mapping::synthetic::camera;

use crate::Hosted;

const MAPS: usize = 20;

fn recipe() -> Recipe {
    Recipe { landmarks: 100, ..Recipe::new(camera(1280, 960)) }
}

fn hosted(first_seed: u32) -> Vec<Hosted> {
    let map = |seed: u32| landmark_map_to_wire(&recipe().scene(seed.into()).unwrap().map, None);
    (first_seed..).take(MAPS).map(|seed| Hosted::new(seed, map(seed))).collect()
}

/// The results for a photo of place 17, and the maps of `now` that were loaded. Eight maps may be encoded.
fn run(sketched: &[Hosted], sketches: &[MapSketch], now: &[Hosted]) -> (usize, usize) {
    run_until(sketched, sketches, now, usize::MAX)
}

/// The time is up once maps were asked for more than `loads_max` times.
fn run_until(
    sketched: &[Hosted],
    sketches: &[MapSketch],
    now: &[Hosted],
    loads_max: usize,
) -> (usize, usize) {
    let query =
        Query::new(recipe().scene(17).unwrap().features, recipe().camera, 0.0, None).unwrap();
    let (config, loaded) = (LocalizeConfig::default(), RefCell::new(Vec::<usize>::new()));
    let should_stop = || loads_max < loaded.borrow().len();
    let response = RankedSearch {
        search: &search::begin(&query, &config, Depth::Quick, &should_stop),
        query: &query,
        should_stop: &should_stop,
        evidence: None,
        candidates: &Vec::from_iter(sketched.iter().map(|it| &it.anchor).zip(sketches)),
        load: &|at: usize| {
            loaded.borrow_mut().push(at);
            Some((&now.get(at)?.anchor, Candidate { map: &now[at].map, gravity: None }))
        },
        encoded_landmarks_max: 800,
    }
    .run();
    (response.unwrap().anchors.len(), BTreeSet::from_iter(loaded.take()).len())
}

#[test]
fn a_cold_search_encodes_a_few_maps_and_still_finds_its_own() {
    let maps = hosted(0);
    let sketches = Vec::from_iter(maps.iter().map(|it| MapSketch::of(&it.map)));
    let [first, second, third, warm] = [(); 4].map(|()| run(&maps, &sketches, &maps));
    assert_eq!([first, second, warm], [(1, MAPS), (1, MAPS), (1, 2)]);
    assert!(matches!(third, (1, 4..=5)), "{third:?}");
}

#[test]
fn a_map_that_was_just_replaced_does_not_give_the_old_one_its_signatures() {
    let (maps, replaced) = (hosted(0), hosted(100));
    let sketches = Vec::from_iter(maps.iter().map(|it| MapSketch::of(&it.map)));
    assert_eq!([(); 3].map(|()| run(&maps, &sketches, &replaced).0), [0; 3]);
    assert_eq!(run(&maps, &sketches, &maps), (1, MAPS));
}

#[test]
fn signatures_for_later_searches_do_not_take_the_time_of_this_one() {
    let maps = hosted(0);
    let sketches = Vec::from_iter(maps.iter().map(|it| MapSketch::of(&it.map)));
    assert_eq!(run_until(&maps, &sketches, &maps, MAPS), (1, MAPS));
}

#[test]
fn a_lost_map_does_not_keep_the_others_from_being_ranked_by_signatures() {
    let maps = hosted(0);
    let sketches = Vec::from_iter(maps.iter().map(|it| MapSketch::of(&it.map)));
    let [.., warm] = [(); 4].map(|()| run(&maps, &sketches, &maps[..MAPS - 1]));
    // The lost map, the result and one miss.
    assert_eq!(warm, (1, 3));
}
