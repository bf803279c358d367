//! Ranks maps cheaply by how likely a photo shows them.
//!
//! Ranking is successive halving (Karnin, Koren and Somekh, ICML 2013). Each round asks of some
//! more landmarks of each remaining map whether the photo shows them, and keeps the maps with the
//! highest share. The landmarks of a round are limited in total, so more maps cost little more time.
//!
//! A caller that cannot keep all maps in memory runs the first round on their samples, and loads
//! only the maps that pass.

use crate::feature_kind::FeatureKind;
use crate::features::DescriptorKind;
use crate::prepared_map::PreparedMap;
use crate::query::Query;
use crate::random::scattered;

/// Candidates of one call, at most. Later ones are ignored, so give the likeliest first.
pub const CANDIDATES_MAX: usize = 1024;
/// Maps that pass the round on samples, at least. Among fewer, samples save nothing.
pub const PRESELECTED_MIN: usize = 64;

/// Landmarks of one quick round, shared among the maps, but no fewer than the minimum for each.
const ROUND_LANDMARKS: usize = 16_384;
const MAP_LANDMARKS_MIN: usize = 48;
/// A thorough round asks this many times as many.
const THOROUGH_FACTOR: usize = 4;
/// One of this many maps passes a round.
const ROUND_REDUCTION: usize = 4;
/// Landmarks of a [`MapSample`]: what a thorough first round asks of each of 256 maps.
const SAMPLE_LANDMARKS: usize = 256;

/// How much time ranking takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Depth {
    /// Enough for a place that looks as it did when it was mapped.
    Quick,
    /// Four times the landmarks, for a second try: in other light few of them match.
    Thorough,
}

/// What the first round reads of a map: 32 KB of RootSIFT descriptors, whatever the map's size.
pub struct MapSample {
    kind: FeatureKind,
    rows: Vec<u8>,
}

impl MapSample {
    /// The sample of a map.
    pub fn of(map: &PreparedMap) -> Self {
        let mut rows =
            Vec::with_capacity(SAMPLE_LANDMARKS.min(map.len()) * map.kind().size_bytes());
        extend_with_landmarks(&mut rows, map, 0, SAMPLE_LANDMARKS);
        Self { kind: map.feature_kind(), rows }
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
    pub(super) is_always_tried: bool,
}

impl Votes {
    /// For a map that a search tries whatever its rank, and beside its limit of misses.
    pub const ALWAYS_TRIED: Self = Self { asked: 0, sum: 0.0, is_always_tried: true };

    /// As if a few more landmarks had not voted, so that one accident does not lift a tiny map.
    fn share(self) -> f32 {
        self.sum / (self.asked + MAP_LANDMARKS_MIN) as f32
    }
}

/// A map's index, and its votes.
pub(super) type Tally = (usize, Votes);

/// Ranks maps for one photo. Its methods return `None` if `should_stop` ended the work.
pub(super) struct Ranking<'a> {
    pub(super) query: &'a Query,
    pub(super) depth: Depth,
    pub(super) should_stop: &'a dyn Fn() -> bool,
    /// The share of the photo's candidates that are ranked here, in `(0, 1]`.
    pub(super) share: f64,
}

impl<'a> Ranking<'a> {
    pub(super) fn new(query: &'a Query, depth: Depth, should_stop: &'a dyn Fn() -> bool) -> Self {
        Self { query, depth, should_stop, share: 1.0 }
    }

    /// This ranking's part of a budget, rounded up.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    pub(super) fn share_of(&self, whole: usize) -> usize {
        (self.share * whole as f64).ceil() as usize
    }

    /// The first round: the maps that pass it, by ascending index. [`PRESELECTED_MIN`] pass, and as
    /// many maps of another kind.
    pub(super) fn preselect(&self, samples: &[&MapSample]) -> Option<Vec<Tally>> {
        let kind = self.query.features().kind();
        let all = (0..samples.len().min(CANDIDATES_MAX)).map(|at| (at, Votes::default()));
        let (mut tallies, others): (Vec<Tally>, Vec<Tally>) =
            all.partition(|(at, _)| samples[*at].kind == self.query.features().feature_kind());
        if tallies.len() > PRESELECTED_MIN {
            let sampled = |rows: &mut Vec<u8>, (at, _): Tally, each: usize| {
                let sample = &samples[at].rows;
                rows.extend_from_slice(&sample[..sample.len().min(each * kind.size_bytes())]);
            };
            self.round(&mut tallies, &sampled)?;
            tallies.truncate(PRESELECTED_MIN);
        }
        tallies.extend(others.into_iter().take(PRESELECTED_MIN));
        tallies.sort_by_key(|(at, _)| *at);
        Some(tallies)
    }

    /// The indexes of the maps of the query's kind, the likeliest first. Rounds go on until `count`
    /// are left, so the order of the others is rougher. No more than `count` keep their order.
    pub(super) fn order(&self, maps: &[(&PreparedMap, Votes)], count: usize) -> Option<Vec<usize>> {
        let usable = (0..maps.len().min(CANDIDATES_MAX))
            .filter(|&at| maps[at].0.feature_kind() == self.query.features().feature_kind());
        let mut tallies: Vec<Tally> = usable.map(|at| (at, maps[at].1)).collect();
        let unasked = |rows: &mut Vec<u8>, (at, votes): Tally, each: usize| {
            extend_with_landmarks(rows, maps[at].0, votes.asked, each);
        };
        let mut left = tallies.len();
        while left > count {
            self.round(&mut tallies[..left], &unasked)?;
            left = (left / ROUND_REDUCTION).max(count);
        }
        Some(tallies.into_iter().map(|(at, _)| at).collect())
    }

    /// Asks more landmarks of each map, and sorts the maps, best first. `landmarks` appends up to so
    /// many descriptors of a map.
    fn round(
        &self,
        tallies: &mut [Tally],
        landmarks: &dyn Fn(&mut Vec<u8>, Tally, usize),
    ) -> Option<()> {
        let kind = self.query.features().kind();
        let factor = if self.depth == Depth::Thorough { THOROUGH_FACTOR } else { 1 };
        let each = factor * (self.share_of(ROUND_LANDMARKS) / tallies.len()).max(MAP_LANDMARKS_MIN);
        // In batches whose descriptors stay in the cache.
        for batch in tallies.chunks_mut((ROUND_LANDMARKS / 8 / each).max(1)) {
            if (self.should_stop)() {
                return None;
            }
            let (mut rows, mut counts) = (Vec::new(), Vec::new());
            for tally in batch.iter() {
                let before = rows.len();
                landmarks(&mut rows, *tally, each);
                counts.push((rows.len() - before) / kind.size_bytes());
            }
            let mut weights =
                self.query.cells().ratios(&rows).into_iter().map(|ratio| weight(kind, ratio));
            for ((_, votes), asked) in batch.iter_mut().zip(counts) {
                votes.sum += weights.by_ref().take(asked).sum::<f32>();
                votes.asked += asked;
            }
        }
        tallies.sort_by(|a, b| b.1.share().total_cmp(&a.1.share()).then(a.0.cmp(&b.0)));
        Some(())
    }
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
