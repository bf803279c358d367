//! Ranking by signatures, and trying maps in that order.

use std::cell::RefCell;

use super::*;

fn rank(case: &Case, maps: &[PreparedMap]) -> Vec<usize> {
    let (query, config) = (case.query(), LocalizeConfig::default());
    let signatures = Vec::from_iter(maps.iter().map(MapSignatures::of));
    let search = Search::new(&query, &config, Depth::Quick, 0, &|| false);
    search.rank(&Vec::from_iter(&signatures), 1_000).unwrap()
}

fn place(landmarks: usize, seed: u64) -> Case {
    Case::new(&room(landmarks, 0), seed)
}

fn others() -> Vec<PreparedMap> {
    (100..140).map(|seed| place(1_000, seed).map()).collect()
}

#[test]
fn a_map_of_which_little_is_seen_ranks_first_and_its_negative_does_not() {
    let (mut maps, mut ranks_of_negative) = (others(), 0);
    for seed in 0..8 {
        let photo = place(60, seed).with(place(300, 20 + seed));
        let mut hosted = place(940, 40 + seed).with(place(60, seed));
        maps[39] = hosted.map();
        assert_eq!(rank(&photo, &maps)[0], 39);
        // In a negative image each keypoint is turned by half a circle, which reverses its cells.
        hosted.mapped.chunks_mut(128).for_each(|row| row.as_chunks_mut::<8>().0.reverse());
        maps[39] = hosted.map();
        ranks_of_negative += rank(&photo, &maps).iter().position(|at| *at == 39).unwrap();
    }
    assert!(8 * 10 < ranks_of_negative, "{ranks_of_negative}");
}

#[test]
fn many_anchors_of_one_room_all_rank_first() {
    let mut maps = others();
    maps[20..].fill_with(|| place(940, 2).with(place(60, 1)).map());
    assert_eq!(rank(&place(60, 1).with(place(300, 3)), &maps)[..20], Vec::from_iter(20..40));
}

#[test]
fn the_last_keypoints_of_a_large_photo_vote_too() {
    assert_eq!(rank(&place(2_000, 1).with(place(300, 117)), &others())[0], 17);
}

#[test]
fn other_kinds_and_blank_photos_give_no_votes() {
    let orb = Case::new(&Recipe { kind: DescriptorKind::Orb, ..room(50, 0) }, 1);
    let blank = Case { keypoints: Vec::new(), seen: Vec::new(), ..place(1, 1) };
    let maps = [orb.map(), place(50, 1).map()];
    let ranks = [place(50, 1), orb, blank].map(|photo| rank(&photo, &maps));
    assert_eq!(ranks, [[1, 0], [0, 1], [0, 1]]);
    let (query, config) = (place(50, 1).query(), LocalizeConfig::default());
    let stopped = Search::new(&query, &config, Depth::Quick, 0, &|| true);
    assert_eq!(stopped.rank(&[&MapSignatures::of(&maps[1])], 1_000), None);
}

#[test]
fn only_the_maps_that_are_tried_are_loaded() {
    let (query, config) = (place(50, 1).query(), LocalizeConfig::default());
    let (seen, unseen) = (place(50, 1).map(), place(50, 2).map());
    let mut order = Vec::from_iter((0..20).map(|at| (at, Votes::default())));
    order[19].1 = Votes::ALWAYS_TRIED;
    // The first map has vanished.
    let run = |last_seen: usize| {
        let loaded = RefCell::new(Vec::new());
        let load = |at: usize| {
            loaded.borrow_mut().push(at);
            let map = if at <= last_seen { &seen } else { &unseen };
            (0 < at).then_some(Candidate { map, gravity: None })
        };
        let search = Search::new(&query, &config, Depth::Quick, 0, &|| false);
        (search.run_in_order(&order, 4, &load).found.len(), loaded.take())
    };
    assert_eq!(run(0), (0, vec![0, 1, 2, 3, 4, 19]));
    assert_eq!(run(6), (6, Vec::from_iter((0..=10).chain([19]))));
}
