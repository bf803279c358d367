//! Localizes one photo among many maps: ranks them cheaply, then tries the best.
//!
//! Ranking is successive halving (Karnin, Koren and Somekh, ICML 2013). Each round asks of some
//! more landmarks of each remaining map whether the photo shows them, and keeps the maps with the
//! highest share. The landmarks of a round are limited in total, so more maps cost little more time.

use std::cmp::Reverse;

use super::{Attempt, Localization, LocalizeConfig, Rejection};
use crate::features::DescriptorKind;
use crate::prepared_map::PreparedMap;
use crate::query::{Gravity, Query};
use crate::random::scattered;

/// Candidates of one call, at most. Later ones are ignored, so give the likeliest first.
pub const CANDIDATES_MAX: usize = 1024;

/// Landmarks of one round, shared among the maps, but no fewer than the minimum for each.
const ROUND_LANDMARKS: usize = 16_384;
const MAP_LANDMARKS_MIN: usize = 48;
/// One of this many maps passes a round.
const ROUND_REDUCTION: usize = 4;

/// A map in which the photo may have been taken.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    /// The map.
    pub map: &'a PreparedMap,
    /// In the map's frame, if known.
    pub gravity: Option<Gravity>,
}

/// What became of the candidates, each named by its index. One in neither list was not tried.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcomes {
    /// Most inliers first.
    pub found: Vec<(usize, Localization)>,
    /// The nearest miss first.
    pub rejected: Vec<(usize, Rejection)>,
    /// Whether `should_stop` ended the work. What was found until then is valid.
    pub stopped: bool,
}

/// Looks for the query's pose in at most [`LocalizeConfig::maps_max`] of the candidates.
///
/// If there are no more than that, all are tried. Otherwise those of the [`shortlist`] are, in
/// order, until one fails after another has succeeded. `should_stop` is asked every few
/// milliseconds.
pub fn localize_among(
    query: &Query,
    candidates: &[Candidate<'_>],
    config: &LocalizeConfig,
    seed: u64,
    should_stop: &dyn Fn() -> bool,
) -> Outcomes {
    let mut outcomes = Outcomes::default();
    let maps: Vec<&PreparedMap> = candidates.iter().take(CANDIDATES_MAX).map(|c| c.map).collect();
    let kind = query.features().kind();
    for (at, map) in maps.iter().enumerate().filter(|(_, map)| map.kind() != kind) {
        outcomes.rejected.push((at, Rejection::DescriptorKinds { query: kind, map: map.kind() }));
    }
    let ranked = maps.len() - outcomes.rejected.len() > config.maps_max;
    let order = shortlist(query, &maps, config.maps_max, should_stop);
    outcomes.stopped = order.is_none();
    for at in order.unwrap_or_default() {
        let Candidate { map, gravity: gravity_in_map } = candidates[at];
        match (Attempt { query, map, gravity_in_map, config, seed, should_stop }).run() {
            Ok(found) => outcomes.found.push((at, found)),
            Err(Rejection::Stopped) => {
                outcomes.stopped = true;
                break;
            }
            Err(rejection) => {
                outcomes.rejected.push((at, rejection));
                if ranked && !outcomes.found.is_empty() {
                    break;
                }
            }
        }
    }
    outcomes.found.sort_by_key(|(at, found)| (Reverse(found.inliers.len()), *at));
    outcomes.rejected.sort_by_key(|(at, rejection)| {
        (Reverse(rejection.inliers()), maps[*at].kind() != kind, *at)
    });
    outcomes
}

/// The indexes of the `count` maps of the query's kind that the photo most likely shows, best
/// first. If there are no more than `count`, all of them in their order.
///
/// `None` if `should_stop` ended the work.
pub fn shortlist(
    query: &Query,
    maps: &[&PreparedMap],
    count: usize,
    should_stop: &dyn Fn() -> bool,
) -> Option<Vec<usize>> {
    let usable = (0..maps.len().min(CANDIDATES_MAX))
        .filter(|&at| maps[at].kind() == query.features().kind());
    let mut tallies: Vec<Tally> = usable.map(|map| Tally { map, asked: 0, votes: 0.0 }).collect();
    while tallies.len() > count {
        let each = (ROUND_LANDMARKS / tallies.len()).max(MAP_LANDMARKS_MIN);
        // In batches whose descriptors stay in the cache.
        for batch in tallies.chunks_mut((ROUND_LANDMARKS / 8 / each).max(1)) {
            if should_stop() {
                return None;
            }
            vote(query, maps, batch, each);
        }
        tallies.sort_by(|a, b| b.share().total_cmp(&a.share()).then(a.map.cmp(&b.map)));
        tallies.truncate((tallies.len() / ROUND_REDUCTION).max(count));
    }
    Some(tallies.into_iter().map(|tally| tally.map).collect())
}

struct Tally {
    map: usize,
    asked: usize,
    votes: f32,
}

impl Tally {
    /// As if a few more landmarks had not voted, so that one accident does not lift a tiny map.
    fn share(&self) -> f32 {
        self.votes / (self.asked + MAP_LANDMARKS_MIN) as f32
    }
}

/// Asks up to `each` more landmarks of each map.
fn vote(query: &Query, maps: &[&PreparedMap], tallies: &mut [Tally], each: usize) {
    let mut rows = Vec::new();
    for tally in tallies.iter() {
        let landmarks = maps[tally.map].index().targets();
        for landmark in scattered(landmarks.len()).skip(tally.asked).take(each) {
            rows.extend_from_slice(landmarks.row(landmark));
        }
    }
    let mut ratios = query.cells().ratios(&rows).into_iter();
    for tally in tallies {
        let turns = each.min(maps[tally.map].len() - tally.asked);
        let weights =
            ratios.by_ref().take(turns).map(|ratio| weight(query.features().kind(), ratio));
        tally.votes += weights.sum::<f32>();
        tally.asked += turns;
    }
}

/// Rises from 0 at the ratio test's limit to 1 where a match is rarely an accident.
fn weight(kind: DescriptorKind, ratio: f32) -> f32 {
    ((kind.ratio_max() - ratio) / 0.25).clamp(0.0, 1.0).powi(2)
}
