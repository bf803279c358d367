//! Finds every map that a photo shows among many: ranks them, then tries them in that order.

use std::cmp::Reverse;

use super::rank::{CANDIDATES_MAX, Depth, MapSample, Ranking, Votes};
use super::signatures::{self, MapSignatures};
use super::{Attempt, Localization, LocalizeConfig, Miss, Rejection};
use crate::matching::Match;
use crate::prepared_map::PreparedMap;
use crate::query::{Gravity, Query};

/// Once a map is found, the search ends after as many misses in a row as there are results, and at
/// the latest after this many.
const MISSES_IN_A_ROW_MAX: usize = 4;
/// A search tries at least this many maps, however small its share.
const MAPS_MIN: usize = 2;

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
#[non_exhaustive]
pub struct Findings {
    /// Most inliers first.
    pub found: Vec<(usize, Localization)>,
    /// The nearest miss first.
    pub misses: Vec<(usize, Miss)>,
    /// Whether `should_stop` ended the work. What was found until then is valid.
    pub stopped: bool,
    /// Whether the search ended at [`Search::RESULTS_MAX`] before it had tried every candidate.
    pub is_full: bool,
    /// The matches in each candidate that was tried, surest first.
    pub matches: Vec<(usize, Vec<Match>)>,
}

/// The search for one photo. Equal arguments give equal findings.
pub struct Search<'a> {
    ranking: Ranking<'a>,
    config: &'a LocalizeConfig,
    seed: u64,
}

impl<'a> Search<'a> {
    /// Results of one search, at most.
    pub const RESULTS_MAX: usize = 32;

    /// `should_stop` is asked every few milliseconds.
    pub fn new(
        query: &'a Query,
        config: &'a LocalizeConfig,
        depth: Depth,
        seed: u64,
        should_stop: &'a dyn Fn() -> bool,
    ) -> Self {
        Self { ranking: Ranking::new(query, depth, should_stop), config, seed }
    }

    /// The same search as one part of several, with `share` of the photo's candidates, in `(0, 1]`.
    /// It ranks and tries that share of what a whole search would, so the parts together cost about
    /// as much as one search among all candidates.
    #[must_use]
    pub fn with_share(self, share: f64) -> Self {
        let share = if 0.0 < share { share.min(1.0) } else { 1.0 };
        Self { ranking: Ranking { share, ..self.ranking }, ..self }
    }

    /// The indexes of the [`PRESELECTED_MIN`](crate::PRESELECTED_MIN) maps that rank best by their samples, ascending, each
    /// with its votes. As many maps of another kind pass too, to be rejected with their reason.
    ///
    /// `None` if `should_stop` ended the work.
    pub fn preselect(&self, samples: &[&MapSample]) -> Option<Vec<(usize, Votes)>> {
        self.ranking.preselect(samples)
    }

    /// Tries the candidates, each with its votes from [`Self::preselect`] or the default ones.
    ///
    /// Up to [`LocalizeConfig::maps_max`] candidates are all tried. More are ranked, and tried in
    /// that order for as long as they are found, or until that many have failed.
    pub fn run(&self, candidates: &[(Candidate<'_>, Votes)]) -> Findings {
        let Self { ranking: Ranking { query, .. }, config, .. } = *self;
        let maps = candidates.iter().take(CANDIDATES_MAX).map(|(one, votes)| (one.map, *votes));
        let (maps, kind) = (Vec::from_iter(maps), query.features().feature_kind());
        let mut findings = Findings::default();
        for (at, (map, _)) in
            maps.iter().enumerate().filter(|(_, (map, _))| map.feature_kind() != kind)
        {
            findings.misses.push((at, Miss::of_kinds(kind, map.feature_kind())));
        }
        let maps_max = self.share_of_maps(config.maps_max);
        let is_ranked = maps.len() - findings.misses.len() > maps_max;
        let order = self.ranking.order(&maps, maps_max);
        findings.stopped = order.is_none();
        let order = order.unwrap_or_default().into_iter();
        let order = Vec::from_iter(order.map(|at| (at, candidates[at].1)));
        self.try_each(&order, maps_max, is_ranked, &|at| Some(candidates[at].0), findings)
    }

    /// How it ranks.
    pub fn depth(&self) -> Depth {
        self.ranking.depth
    }

    /// Whether [`Self::run`] tries so many candidates without ranking them.
    pub fn tries_all(&self, candidates: usize) -> bool {
        candidates <= self.share_of_maps(self.config.maps_max)
    }

    /// The indexes of RootSIFT maps, the likeliest first, by the votes of up to `keypoints_max` keypoints.
    /// It finds far weaker views than [`Self::preselect`] does. A photo of another kind leaves the order as it is.
    ///
    /// `None` if `should_stop` ended the work.
    pub fn rank(&self, maps: &[&MapSignatures], keypoints_max: usize) -> Option<Vec<usize>> {
        let Ranking { query, should_stop, .. } = self.ranking;
        signatures::rank(query, &maps[..maps.len().min(CANDIDATES_MAX)], keypoints_max, should_stop)
    }

    /// Tries candidates in the given order for as long as they are found, or until the search's share of
    /// `misses_max` have failed, and then those with [`Votes::ALWAYS_TRIED`].
    ///
    /// `load` is asked only for the indexes that are tried. One for which it has no map is skipped.
    pub fn run_in_order<'m>(
        &self,
        order: &[(usize, Votes)],
        misses_max: usize,
        load: &dyn Fn(usize) -> Option<Candidate<'m>>,
    ) -> Findings {
        self.try_each(order, self.share_of_maps(misses_max), true, load, Findings::default())
    }

    fn share_of_maps(&self, whole: usize) -> usize {
        self.ranking.share_of(whole).max(MAPS_MIN).min(whole)
    }

    fn try_each<'m>(
        &self,
        order: &[(usize, Votes)],
        maps_max: usize,
        is_ranked: bool,
        load: &dyn Fn(usize) -> Option<Candidate<'m>>,
        mut findings: Findings,
    ) -> Findings {
        let Self { ranking: Ranking { query, should_stop, .. }, config, seed } = *self;
        let (mut misses_in_a_row, mut has_ended) = (0, false);
        for &(at, votes) in order {
            let misses_max = match findings.found.len() {
                0 => maps_max,
                results => results.min(MISSES_IN_A_ROW_MAX),
            };
            findings.is_full = findings.found.len() == Self::RESULTS_MAX.max(config.maps_max);
            if findings.is_full {
                break;
            }
            has_ended |= is_ranked && misses_max <= misses_in_a_row;
            if has_ended && !votes.is_always_tried {
                continue;
            }
            let Some(candidate) = load(at) else { continue };
            let attempt = Attempt::new(query, candidate, config, seed);
            let attempt = Attempt { should_stop, is_ranked, ..attempt };
            let outcome = attempt.matches().and_then(|matches| {
                let outcome = attempt.run_with(&matches);
                findings.matches.push((at, matches));
                outcome
            });
            match outcome {
                Ok(found) => {
                    findings.found.push((at, found));
                    misses_in_a_row = 0;
                }
                Err(Miss { rejection: Rejection::Stopped, .. }) => {
                    findings.stopped = true;
                    break;
                }
                Err(miss) => {
                    // A map whose pose was refused is in view, and says nothing against the next.
                    let is_in_view = config.inliers_min <= miss.rejection.inliers();
                    misses_in_a_row += usize::from(findings.found.is_empty() || !is_in_view);
                    findings.misses.push((at, miss));
                }
            }
        }
        findings.found.sort_by_key(|(at, found)| (Reverse(found.inliers.len()), *at));
        findings.misses.sort_by_key(|(at, miss)| {
            let is_other_kind = findings.matches.iter().all(|(matched, _)| matched != at);
            (Reverse(miss.rejection.inliers()), is_other_kind, *at)
        });
        findings
    }
}
