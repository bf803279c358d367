//! Localizes one photo in a few of many maps, in one call. [`Search`] goes on while it finds maps, and
//! says more about its misses.

use super::rank::{CANDIDATES_MAX, Depth, MapSample, Ranking, Votes};
use super::{Candidate, Findings, Localization, LocalizeConfig, Rejection, Search};
use crate::prepared_map::PreparedMap;
use crate::query::Query;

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
/// order, until they fail after others have succeeded. `should_stop` is asked every few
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
/// A quarter passes, but at least [`PRESELECTED_MIN`](crate::PRESELECTED_MIN), and so does every map
/// of another kind, to be rejected with its reason.
///
/// `None` if `should_stop` ended the work.
pub fn preselect(
    query: &Query,
    samples: &[&MapSample],
    should_stop: &dyn Fn() -> bool,
) -> Option<Vec<(usize, Votes)>> {
    Ranking::new(query, Depth::Quick, should_stop).preselect(samples, CANDIDATES_MAX)
}

/// [`localize_among`] for the maps that have passed [`preselect`], in its order and with its votes.
pub fn localize_preselected(
    query: &Query,
    candidates: &[(Candidate<'_>, Votes)],
    config: &LocalizeConfig,
    seed: u64,
    should_stop: &dyn Fn() -> bool,
) -> Outcomes {
    let search = Search::new(query, config, Depth::Quick, seed, should_stop);
    let Findings { found, misses, stopped, .. } = search.run_up_to(candidates, config.maps_max);
    let rejected = misses.into_iter().map(|(at, miss)| (at, miss.rejection)).collect();
    Outcomes { found, rejected, stopped }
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
    let maps = Vec::from_iter(maps.iter().map(|map| (*map, Votes::default())));
    let order = Ranking::new(query, Depth::Quick, should_stop).order(&maps, count)?;
    Some(order.into_iter().take(count).collect())
}
