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
    let query =
        Query::new(recipe().scene(17).unwrap().features, recipe().camera, 0.0, None).unwrap();
    let (config, loaded) = (LocalizeConfig::default(), RefCell::new(BTreeSet::new()));
    let response = RankedSearch {
        search: &search::begin(&query, &config, Depth::Quick, &|| false),
        query: &query,
        should_stop: &|| false,
        evidence: None,
        candidates: &Vec::from_iter(sketched.iter().map(|it| &it.anchor).zip(sketches)),
        load: &|at: usize| {
            loaded.borrow_mut().insert(at);
            Some((&now[at].anchor, Candidate { map: &now[at].map, gravity: None }))
        },
        encoded_landmarks_max: 800,
    }
    .run();
    (response.unwrap().anchors.len(), loaded.take().len())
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
