//! Loads the maps that a photo is compared with.
//!
//! Of all candidates only the sketches are read, and the whole maps of those that the search asks for.
//! Invariant: an anchor's map is loaded at most once after its sketch, and then stays until the job ends.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;

use anchorhold_consensus::{MapRepair, Replica};
use anchorhold_device::ranking::Loaded;
use anchorhold_device::search::{miss, unusable};
use anchorhold_localization::{Candidate, FeatureKind, PRESELECTED_MIN};
use anchorhold_model::Anchor;
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::v1;
use anchorhold_storage::StateError;

use super::map_cache::{CachedMap, CachedSketch, MapCache};
use crate::protocol::ShardError;

/// An anchor and its decoded map, as they were at one moment.
type Mapped = (Arc<Anchor>, Arc<CachedMap>);

/// A candidate with a usable map.
pub(super) struct Sketched {
    pub(super) anchor: Arc<Anchor>,
    pub(super) cached: Arc<CachedSketch>,
    mapped: OnceCell<Option<Mapped>>,
}

pub(super) struct Loader<'a> {
    replica: &'a Replica,
    filter: &'a FilterSpec,
    cache: &'a MapCache,
    /// The photo's, which chooses the part of each map.
    kind: FeatureKind,
    /// One for each anchor without a usable map.
    misses: RefCell<Vec<v1::LocalizeMiss>>,
    /// The first read that failed during the search.
    error: OnceCell<ShardError>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(
        replica: &'a Replica,
        filter: &'a FilterSpec,
        cache: &'a MapCache,
        kind: FeatureKind,
    ) -> Self {
        Self { replica, filter, cache, kind, misses: RefCell::default(), error: OnceCell::new() }
    }

    /// Those of the anchors that have a usable map, in their order. Only sketches that are ranked are cached.
    pub(super) fn sketches(
        &self,
        anchors: &[Arc<Anchor>],
        is_ranked: bool,
        should_stop: &dyn Fn() -> bool,
    ) -> Result<Vec<Sketched>, ShardError> {
        let mut all = Vec::new();
        for anchor in anchors {
            let summary = anchor.feature_map.as_ref().filter(|_| unusable(anchor).is_none());
            if let Some(cached) = summary.and_then(|it| self.cache.sketch(it, self.kind)) {
                all.push(Sketched { anchor: Arc::clone(anchor), cached, mapped: OnceCell::new() });
            } else if should_stop() {
                return Err(ShardError::TimeUp);
            } else if let Some((anchor, map)) = self.load(anchor)?
                && let Some(summary) = &anchor.feature_map
            {
                let cached = if is_ranked {
                    self.cache.insert_sketch(summary, self.kind, &map)
                } else {
                    CachedSketch::of(&map)
                };
                // The nearest keep the map that had to be loaded for the sketch.
                let mapped = if all.len() < PRESELECTED_MIN {
                    OnceCell::from(Some((Arc::clone(&anchor), map)))
                } else {
                    OnceCell::new()
                };
                all.push(Sketched { anchor: Arc::clone(&anchor), cached, mapped });
            }
        }
        Ok(all)
    }

    /// As [`MapCache::reserve_signatures`].
    pub(super) fn reserve_signatures(&self, all: &[Sketched]) -> bool {
        let keyed = all.iter().filter_map(|it| Some((it.anchor.feature_map.as_ref()?, &it.cached)));
        self.cache.reserve_signatures(&Vec::from_iter(keyed), self.kind)
    }

    /// The candidate's whole map. If there is none, [`Self::finish`] says why.
    pub(super) fn map<'m>(&self, candidate: &'m Sketched) -> Option<Loaded<'m>> {
        let load = || {
            self.load(&candidate.anchor).unwrap_or_else(|error| {
                self.error.get_or_init(|| error);
                None
            })
        };
        let (anchor, cached) = candidate.mapped.get_or_init(load).as_ref()?;
        Some((&**anchor, Candidate { map: &cached.map, gravity: cached.gravity }))
    }

    /// The misses of the anchors without a usable map, or the error for which another replica should answer.
    pub(super) fn finish(self) -> Result<Vec<v1::LocalizeMiss>, ShardError> {
        self.error.into_inner().map_or(Ok(self.misses.into_inner()), Err)
    }

    /// `None`, and a miss, if the anchor has no usable map.
    fn load(&self, anchor: &Arc<Anchor>) -> Result<Option<Mapped>, ShardError> {
        let note = |why| miss(anchor.id, v1::MissReason::NoLandmarkMap, why);
        Ok(self.read(anchor)?.map_err(|why| self.misses.borrow_mut().push(note(why))).ok())
    }

    /// The anchor's map, or why it has no usable one.
    fn read(&self, anchor: &Arc<Anchor>) -> Result<Result<Mapped, String>, ShardError> {
        if let Some(why) = unusable(anchor) {
            return Ok(Err(why));
        }
        if let Some(map) =
            anchor.feature_map.as_ref().and_then(|summary| self.cache.get(summary, self.kind))
        {
            return Ok(Ok((Arc::clone(anchor), map)));
        }
        let stored = self.replica.anchor_with_map(anchor.id);
        if let Err(StateError::MapMissing(file)) = &stored
            && MapRepair::state(self.replica, file).is_some_and(|map| map.is_lost)
        {
            // The search goes on among the other maps. For a map that is only damaged, another replica answers.
            return Ok(Err(ShardError::MapLost.to_string()));
        }
        let stored = stored.map_err(|error| ShardError::Failed { reason: error.to_string() })?;
        let stored = stored.filter(|(anchor, _)| self.filter.passes(anchor));
        let Some((anchor, Some(map))) = stored else {
            return Ok(Err("the anchor's feature map has just been deleted".to_owned()));
        };
        if let Some(why) = unusable(&anchor) {
            return Ok(Err(why));
        }
        // Only maps that were stored before this format was checked can fail here.
        let invalid = |error| format!("the feature map is not a valid LandmarkMap: {error}");
        Ok(self.cache.insert(&map, self.kind).map(|map| (anchor, map)).map_err(invalid))
    }
}
