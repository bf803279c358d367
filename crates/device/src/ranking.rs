//! Decides which of many maps a frame is compared with, and asks for no others.
//!
//! RootSIFT maps are ranked by their signatures, and other kinds by their samples. A search makes only so
//! many signatures. Until all of its candidates have theirs, it ranks by samples too.
//!
//! Invariant: nothing but the candidates enters the ranking, so it says nothing about other anchors.
//!
//! Not here: the scores (`localization`), judging poses (`search`), caching (`cache`, and the node).

use std::sync::OnceLock;

use anchorhold_localization::{
    Candidate, Depth, FeatureKind, MapSample, MapSignatures, PRESELECTED_MIN, PreparedMap, Query,
    Search, Votes,
};
use anchorhold_model::Anchor;
use anchorhold_proto::v1;

use crate::evidence::Evidence;
use crate::search;

/// The keypoints that vote, and the misses after which a search without a result ends.
const FIRST_SEARCH: (usize, usize) = (1_000, 4);
const SECOND_SEARCH: (usize, usize) = (4_000, 12);
/// Ranked maps that a search tries, at most. It holds them in memory until it ends.
const TRIED_MAX: usize = 2 * Search::RESULTS_MAX;

/// What ranking reads of a map.
pub struct MapSketch {
    kind: FeatureKind,
    landmarks: usize,
    sample: MapSample,
    signatures: OnceLock<MapSignatures>,
}

impl MapSketch {
    /// It is cheap: the signatures are made when a search needs them.
    pub fn of(map: &PreparedMap) -> Self {
        let (kind, landmarks) = (map.feature_kind(), map.len());
        Self { kind, landmarks, sample: MapSample::of(map), signatures: OnceLock::new() }
    }

    /// The memory that it holds without signatures.
    pub fn sample_bytes(&self) -> usize {
        self.sample.size_bytes()
    }

    /// The memory that it holds once it has its signatures.
    pub fn size_bytes(&self) -> usize {
        let signatures = MapSignatures::size_bytes_for(self.landmarks);
        self.sample.size_bytes() + if self.kind == FeatureKind::RootSift { signatures } else { 0 }
    }
}

/// An anchor and its map, as they were at one moment.
pub type Loaded<'a> = (&'a Anchor, Candidate<'a>);

/// The search for one frame among candidates whose maps need not be in memory.
pub struct RankedSearch<'a, 'm> {
    /// From [`search::begin`].
    pub search: &'a Search<'a>,
    /// The search's.
    pub query: &'a Query,
    /// The search's.
    pub should_stop: &'a dyn Fn() -> bool,
    /// As for [`search::run`].
    pub evidence: Option<&'a Evidence>,
    /// Those that the caller may see.
    pub candidates: &'a [(&'a Anchor, &'a MapSketch)],
    /// Gives the map of a candidate's index, if it still has one, and the same when it is asked again.
    pub load: &'a dyn Fn(usize) -> Option<Loaded<'m>>,
    /// The search makes no more signatures once it has made those of so many landmarks.
    pub encoded_landmarks_max: usize,
}

impl RankedSearch<'_, '_> {
    /// Responds as [`search::run`] does.
    ///
    /// # Panics
    /// If `load` gives a map once and not again.
    pub fn run(&self) -> Option<v1::LocalizeResponse> {
        let kind = self.query.features().feature_kind();
        let (usable, others): (Vec<usize>, Vec<usize>) =
            (0..self.candidates.len()).partition(|at| self.candidates[*at].1.kind == kind);
        if kind != FeatureKind::RootSift || self.search.tries_all(usable.len()) {
            return self.run_by_samples();
        }
        let sketches = usable.iter().map(|at| self.candidates[*at].1);
        let lacking = sketches.filter(|it| it.signatures.get().is_none()).map(|it| it.landmarks);
        if self.encoded_landmarks_max < lacking.sum::<usize>() {
            // These signatures serve only later searches, so they get the time that this one leaves.
            let response = self.run_by_samples();
            self.signatures(&usable);
            return response;
        }
        let Some((usable, signatures)) = self.signatures(&usable) else {
            return self.run_by_samples();
        };
        let (keypoints_max, misses_max) =
            if self.search.depth() == Depth::Quick { FIRST_SEARCH } else { SECOND_SEARCH };
        let ranked = self.search.rank(&signatures, keypoints_max)?.into_iter().take(TRIED_MAX);
        let mut order = Vec::from_iter(ranked.map(|at| (usable[at], Votes::default())));
        // Maps of another kind are rejected with that reason.
        order.extend(others.iter().take(PRESELECTED_MIN).map(|at| (*at, Votes::ALWAYS_TRIED)));
        self.add_likely(&mut order);
        let findings = self.search.run_in_order(&order, misses_max, &|at| Some((self.load)(at)?.1));
        let tried = |at| (self.load)(at).expect("a map that was tried stays loaded");
        search::respond(self.search, &findings, self.query, &tried, self.evidence, self.should_stop)
    }

    /// Those of these candidates that still have a map, and their signatures. `None` if some are left for a
    /// later search.
    fn signatures(&self, indexes: &[usize]) -> Option<(Vec<usize>, Vec<&MapSignatures>)> {
        let (mut kept, mut all, mut encoded) = (Vec::new(), Vec::new(), 0);
        for &at in indexes {
            let (anchor, sketch) = self.candidates[at];
            if sketch.signatures.get().is_none() {
                if self.encoded_landmarks_max <= encoded || (self.should_stop)() {
                    return None;
                }
                let Some((now, Candidate { map, .. })) = (self.load)(at) else { continue };
                // The map may have been replaced since the sketch was made.
                if now.feature_map != anchor.feature_map {
                    return None;
                }
                sketch.signatures.get_or_init(|| MapSignatures::of(map));
                encoded += sketch.landmarks;
            }
            kept.push(at);
            all.push(sketch.signatures.get()?);
        }
        Some((kept, all))
    }

    fn run_by_samples(&self) -> Option<v1::LocalizeResponse> {
        let samples = Vec::from_iter(self.candidates.iter().map(|(_, sketch)| &sketch.sample));
        let (mut chosen, mut maps) = (self.search.preselect(&samples)?, Vec::new());
        self.add_likely(&mut chosen);
        for (at, votes) in chosen {
            if (self.should_stop)() {
                return None;
            }
            maps.extend((self.load)(at).map(|(anchor, map)| (anchor, map, votes)));
        }
        search::run(self.search, self.query, &maps, self.evidence, self.should_stop)
    }

    fn add_likely(&self, chosen: &mut Vec<(usize, Votes)>) {
        if let Some(evidence) = self.evidence {
            evidence.add_likely(&Vec::from_iter(self.candidates.iter().map(|it| it.0.id)), chosen);
        }
    }
}
