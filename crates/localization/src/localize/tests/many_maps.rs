use std::cell::Cell;

use super::*;

fn candidates(maps: &[PreparedMap]) -> Vec<Candidate<'_>> {
    maps.iter().map(|map| Candidate { map, gravity: None }).collect()
}

fn search_among(query: &Query, maps: &[PreparedMap], should_stop: &dyn Fn() -> bool) -> Findings {
    let all = Vec::from_iter(candidates(maps).into_iter().map(|one| (one, Votes::default())));
    Search::new(query, &LocalizeConfig::default(), Depth::Quick, 0, should_stop).run(&all)
}

#[test]
fn the_maps_that_a_photo_shows_are_found_among_many() {
    for kind in [DescriptorKind::RootSift, DescriptorKind::Orb] {
        let case =
            |inliers, clutter, seed| Case::new(&Recipe { kind, clutter, ..room(inliers, 0) }, seed);
        let mut maps: Vec<PreparedMap> = (10..70).map(|seed| case(300, 0, seed).map()).collect();
        // The photo shows a tenth of one map and all of another.
        maps[17] = case(30, 0, 1).with(case(270, 0, 3)).map();
        maps[41] = case(300, 0, 2).map();
        let query = case(30, 1500, 1).with(case(300, 0, 2)).query();
        let config = LocalizeConfig::default();
        let outcomes = search_among(&query, &maps, &|| false);
        assert_eq!(outcomes.found.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [41, 17]);
        assert_eq!((outcomes.misses.len(), outcomes.stopped), (2, false));
        assert_eq!(outcomes.found[1].1, localize(&query, &maps[17], None, &config, 0).unwrap());
        let blank = Case { keypoints: Vec::new(), seen: Vec::new(), ..case(1, 0, 1) }.query();
        let outcomes = search_among(&blank, &maps, &|| false);
        assert_eq!((outcomes.found.len(), outcomes.misses.len()), (0, config.maps_max));
    }
}

#[test]
fn few_maps_are_all_tried_and_each_gets_its_reason() {
    let case = Case::new(&room(50, 0), 1);
    let orb = Case::new(&Recipe { kind: DescriptorKind::Orb, ..room(50, 0) }, 1);
    let maps = [orb.map(), case.map(), Case::new(&room(50, 0), 2).map(), case.map()];
    let outcomes = search_among(&case.query(), &maps, &|| false);
    assert!(matches!(outcomes.found[..], [(1, _), (3, _)]));
    let rejected = Vec::from_iter(outcomes.misses.iter().map(|(at, miss)| (*at, &miss.rejection)));
    assert!(matches!(
        rejected[..],
        [(2, Rejection::TooFewInliers { .. }), (0, Rejection::DescriptorKinds { .. })]
    ));
    assert_eq!(search_among(&case.query(), &[], &|| false), Findings::default());
}

#[test]
fn the_work_ends_at_whichever_check_says_stop() {
    let case = |seed| Case::new(&room(30, 90), seed);
    let (query, maps) = (case(4).query(), (0..10).map(|seed| case(seed).map()).collect::<Vec<_>>());
    let run = |stop_at: usize| {
        let asked = Cell::new(0);
        let should_stop = || asked.replace(asked.get() + 1) >= stop_at;
        (search_among(&query, &maps, &should_stop), asked.get())
    };
    let (whole, checks) = run(usize::MAX);
    assert!(matches!(whole.found[..], [(4, _)]) && checks >= 6, "{checks}");
    for stop_at in 0..checks {
        let (outcomes, asked) = run(stop_at);
        assert!(outcomes.stopped && asked == stop_at + 1);
        assert!(outcomes.found.is_empty() || outcomes.found == whole.found);
    }
}

#[test]
fn a_first_round_on_samples_gives_what_one_on_whole_maps_gives() {
    // Some maps are smaller than what the round asks of them.
    let case =
        |seed: u64| Case::new(&room([40, 100, 100][usize::try_from(seed % 3).unwrap()], 0), seed);
    let mut maps: Vec<PreparedMap> = (0..256).map(|seed| case(seed).map()).collect();
    maps.insert(5, Case::new(&Recipe { kind: DescriptorKind::Orb, ..room(50, 0) }, 1).map());
    let samples: Vec<MapSample> = maps.iter().map(MapSample::of).collect();
    assert!(samples.iter().all(|sample| sample.size_bytes() < 12_900));
    let (samples, config) = (Vec::from_iter(&samples), LocalizeConfig::default());
    let all = candidates(&maps);
    for (seed, found) in [(199, vec![200]), (1_000, vec![])] {
        let query = case(seed).query();
        let search = Search::new(&query, &config, Depth::Quick, 0, &|| false);
        let passed = search.preselect(&samples).unwrap();
        assert_eq!(passed.len(), PRESELECTED_MIN + 1);
        let loaded = Vec::from_iter(passed.iter().map(|(at, votes)| (all[*at], *votes)));
        let mut outcomes = search.run(&loaded);
        outcomes.found.iter_mut().for_each(|(at, _)| *at = passed[*at].0);
        outcomes.misses.iter_mut().for_each(|(at, _)| *at = passed[*at].0);
        outcomes.matches.iter_mut().for_each(|(at, _)| *at = passed[*at].0);
        assert_eq!(Vec::from_iter(outcomes.found.iter().map(|(at, _)| *at)), found);
        assert_eq!(outcomes, search_among(&query, &maps, &|| false));
    }
    let query = case(1).query();
    let preselect = |samples: &[&MapSample], stops: bool| {
        Search::new(&query, &config, Depth::Quick, 0, &|| stops).preselect(samples)
    };
    assert_eq!(preselect(&samples[..100], false).unwrap().len(), PRESELECTED_MIN + 1);
    assert_eq!(preselect(&samples[..9], true).unwrap().len(), 9);
    assert_eq!(preselect(&samples, true), None);
}

#[test]
fn a_thorough_search_finds_maps_of_which_too_little_matches_for_a_quick_one() {
    let other = |seed| Case::new(&room(256, 0), seed).map();
    let mut maps: Vec<PreparedMap> = (100..356).map(other).collect();
    // Twenty of the last map's landmarks are in the photo, and none of them in a quick sample.
    let (mut hosted, seen) = (Case::new(&room(256, 0), 1), Case::new(&room(256, 0), 2));
    let shown = Vec::from_iter(crate::random::scattered(256).skip(100).take(20));
    for at in (0..256).filter(|at| !shown.contains(at)) {
        hosted.seen[at * 128..][..128].copy_from_slice(&seen.seen[at * 128..][..128]);
    }
    maps[255] = hosted.map();
    let (query, config) = (hosted.query(), LocalizeConfig::default());
    let (samples, all) = (Vec::from_iter(maps.iter().map(MapSample::of)), candidates(&maps));
    let found = |depth| {
        let search = Search::new(&query, &config, depth, 0, &|| false);
        let passed = search.preselect(&Vec::from_iter(&samples)).unwrap();
        let findings =
            search.run(&Vec::from_iter(passed.iter().map(|(at, votes)| (all[*at], *votes))));
        Vec::from_iter(findings.found.iter().map(|(at, _)| passed[*at].0))
    };
    assert_eq!([Depth::Quick, Depth::Thorough].map(found), [vec![], vec![255]]);
}

#[test]
fn maps_in_view_whose_poses_are_refused_do_not_end_the_search() {
    let case = Case::new(&room(60, 0), 1);
    let (maps, query) =
        ([case.map()], Case { gravity: Some((Vector3::y(), Vector3::y())), ..case });
    let down = query.truth.rotation * Vector3::y();
    // Equal maps keep their order. Only the first and the last agree with the photo's gravity.
    let candidate = |at: usize| {
        let gravity = Gravity::new(if at.is_multiple_of(11) { down } else { -down }.into()).ok();
        (Candidate { map: &maps[0], gravity }, Votes::default())
    };
    let (query, config) = (query.query(), LocalizeConfig::default());
    let search = Search::new(&query, &config, Depth::Quick, 0, &|| false);
    let findings = search.run(&Vec::from_iter((0..12).map(candidate)));
    assert!(matches!(findings.found[..], [(0, _), (11, _)]));
}

#[test]
fn a_part_of_a_search_tries_its_share_of_the_maps_and_at_least_two() {
    let case = |seed| Case::new(&room(100, 0), seed);
    let maps: Vec<PreparedMap> = (0..64).map(|seed| case(seed).map()).collect();
    let all = Vec::from_iter(candidates(&maps).into_iter().map(|one| (one, Votes::default())));
    let run = |seed, share| {
        let (query, config) = (case(seed).query(), LocalizeConfig::default());
        Search::new(&query, &config, Depth::Quick, 0, &|| false).with_share(share).run(&all)
    };
    for (share, tried) in [(0.0, 8), (1.0, 8), (0.5, 4), (0.25, 2), (0.01, 2), (f64::NAN, 8)] {
        assert_eq!(run(1_000, share).misses.len(), tried, "{share}");
        assert!(matches!(run(41, share).found[..], [(41, _)]), "{share}");
    }
}
