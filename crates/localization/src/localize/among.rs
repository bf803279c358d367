//! Localizes one photo among many maps: ranks them cheaply, then tries the best.
//!
//! Ranking is successive halving (Karnin, Koren and Somekh, ICML 2013). Each round asks of some
//! more landmarks of each remaining map whether the photo shows them, and keeps the maps with the
//! highest share. The landmarks of a round are limited in total, so more maps cost little more time.
//!
//! A caller that cannot keep all maps in memory runs the first round on their samples ([`preselect`]),
//! and loads only the maps that pass.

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
/// Landmarks of a [`MapSample`]: what the first round asks of each of 256 maps.
const SAMPLE_LANDMARKS: usize = 64;
/// Maps that pass [`preselect`], at least. Among fewer, samples save nothing.
pub const PRESELECTED_MIN: usize = 64;

/// What the first round reads of a map: 8 KB of RootSIFT descriptors, whatever the map's size.
pub struct MapSample {
    kind: DescriptorKind,
    rows: Vec<u8>,
}

impl MapSample {
    /// The sample of a map.
    pub fn of(map: &PreparedMap) -> Self {
        let mut rows = Vec::with_capacity(SAMPLE_LANDMARKS * map.kind().size_bytes());
        extend_with_landmarks(&mut rows, map, 0, SAMPLE_LANDMARKS);
        Self { kind: map.kind(), rows }
    }

    /// The memory that it holds.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.rows.capacity()
    }
}

/// How much a photo resembles the landmarks of a map that were asked so far; none by default.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Votes {
    asked: usize,
    sum: f32,
}

impl Votes {
    /// As if a few more landmarks had not voted, so that one accident does not lift a tiny map.
    fn share(self) -> f32 {
        self.sum / (self.asked + MAP_LANDMARKS_MIN) as f32
    }
}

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
    let candidates: Vec<_> = candidates.iter().map(|one| (*one, Votes::default())).collect();
    localize_preselected(query, &candidates, config, seed, should_stop)
}

/// The first round of ranking: the indexes of the maps that pass it, ascending, each with its votes.
/// A quarter passes, but at least [`PRESELECTED_MIN`], and so does every map of another kind, to be
/// rejected with its reason.
///
/// `None` if `should_stop` ended the work.
pub fn preselect(
    query: &Query,
    samples: &[&MapSample],
    should_stop: &dyn Fn() -> bool,
) -> Option<Vec<(usize, Votes)>> {
    let kind = query.features().kind();
    let all = (0..samples.len().min(CANDIDATES_MAX)).map(|at| (at, Votes::default()));
    let (mut tallies, others): (Vec<Tally>, Vec<Tally>) =
        all.partition(|(at, _)| samples[*at].kind == kind);
    if tallies.len() > PRESELECTED_MIN {
        let sampled = |rows: &mut Vec<u8>, (at, _): Tally, each: usize| {
            let sample = &samples[at].rows;
            rows.extend_from_slice(&sample[..sample.len().min(each * kind.size_bytes())]);
        };
        round(query, &mut tallies, PRESELECTED_MIN, &sampled, should_stop)?;
    }
    tallies.extend(others);
    tallies.sort_by_key(|(at, _)| *at);
    Some(tallies)
}

/// [`localize_among`] for the maps that have passed [`preselect`], in its order and with its votes.
pub fn localize_preselected(
    query: &Query,
    candidates: &[(Candidate<'_>, Votes)],
    config: &LocalizeConfig,
    seed: u64,
    should_stop: &dyn Fn() -> bool,
) -> Outcomes {
    let mut outcomes = Outcomes::default();
    let maps: Vec<&PreparedMap> = candidates.iter().take(CANDIDATES_MAX).map(|c| c.0.map).collect();
    let kind = query.features().kind();
    for (at, map) in maps.iter().enumerate().filter(|(_, map)| map.kind() != kind) {
        outcomes.rejected.push((at, Rejection::DescriptorKinds { query: kind, map: map.kind() }));
    }
    let ranked = maps.len() - outcomes.rejected.len() > config.maps_max;
    let order = rank(query, &maps, &|at| candidates[at].1, config.maps_max, should_stop);
    outcomes.stopped = order.is_none();
    for at in order.unwrap_or_default() {
        let Candidate { map, gravity: gravity_in_map } = candidates[at].0;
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
    rank(query, maps, &|_| Votes::default(), count, should_stop)
}

/// A map's index, and its votes.
type Tally = (usize, Votes);

/// [`shortlist`], beginning with some votes for each map.
fn rank(
    query: &Query,
    maps: &[&PreparedMap],
    votes: &dyn Fn(usize) -> Votes,
    count: usize,
    should_stop: &dyn Fn() -> bool,
) -> Option<Vec<usize>> {
    let usable = (0..maps.len().min(CANDIDATES_MAX))
        .filter(|&at| maps[at].kind() == query.features().kind());
    let mut tallies: Vec<Tally> = usable.map(|at| (at, votes(at))).collect();
    let unasked = |rows: &mut Vec<u8>, (at, votes): Tally, each: usize| {
        extend_with_landmarks(rows, maps[at], votes.asked, each);
    };
    while tallies.len() > count {
        round(query, &mut tallies, count, &unasked, should_stop)?;
    }
    Some(tallies.into_iter().map(|(at, _)| at).collect())
}

/// Asks more landmarks of each map and keeps the best maps, at least `count`, best first. `landmarks`
/// appends up to so many descriptors of a map. `None` if `should_stop` ended the work.
fn round(
    query: &Query,
    tallies: &mut Vec<Tally>,
    count: usize,
    landmarks: &dyn Fn(&mut Vec<u8>, Tally, usize),
    should_stop: &dyn Fn() -> bool,
) -> Option<()> {
    let kind = query.features().kind();
    let each = (ROUND_LANDMARKS / tallies.len()).max(MAP_LANDMARKS_MIN);
    // In batches whose descriptors stay in the cache.
    for batch in tallies.chunks_mut((ROUND_LANDMARKS / 8 / each).max(1)) {
        if should_stop() {
            return None;
        }
        let (mut rows, mut counts) = (Vec::new(), Vec::new());
        for tally in batch.iter() {
            let before = rows.len();
            landmarks(&mut rows, *tally, each);
            counts.push((rows.len() - before) / kind.size_bytes());
        }
        let mut ratios = query.cells().ratios(&rows).into_iter();
        for ((_, votes), asked) in batch.iter_mut().zip(counts) {
            votes.sum += ratios.by_ref().take(asked).map(|ratio| weight(kind, ratio)).sum::<f32>();
            votes.asked += asked;
        }
    }
    tallies.sort_by(|a, b| b.1.share().total_cmp(&a.1.share()).then(a.0.cmp(&b.0)));
    tallies.truncate((tallies.len() / ROUND_REDUCTION).max(count));
    Some(())
}

/// Appends the descriptors of up to `count` landmarks, after those that were asked before.
fn extend_with_landmarks(rows: &mut Vec<u8>, map: &PreparedMap, asked: usize, count: usize) {
    let landmarks = map.index().targets();
    for landmark in scattered(landmarks.len()).skip(asked).take(count) {
        rows.extend_from_slice(landmarks.row(landmark));
    }
}

/// Rises from 0 at the ratio test's limit to 1 where a match is rarely an accident.
fn weight(kind: DescriptorKind, ratio: f32) -> f32 {
    ((kind.ratio_max() - ratio) / 0.25).clamp(0.0, 1.0).powi(2)
}
