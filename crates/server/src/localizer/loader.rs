//! Loads the maps that a photo is compared with.
//!
//! Of many candidates only the samples are read, and the whole maps of those that rank best by them.
//! Invariant: the result does not depend on what is cached.

use std::sync::Arc;

use anchorhold_consensus::{MapRepair, Replica};
use anchorhold_device::evidence::Evidence;
use anchorhold_device::search::{miss, unusable};
use anchorhold_localization::{FeatureKind, PRESELECTED_MIN, Search, Votes};
use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::v1;
use anchorhold_storage::StateError;

use super::map_cache::{CachedMap, MapCache};
use crate::protocol::ShardError;

/// An anchor and its decoded map, as they were at one moment.
pub(super) type Mapped = (Arc<Anchor>, Arc<CachedMap>);

pub(super) struct Loader<'a> {
    pub(super) replica: &'a Replica,
    pub(super) filter: &'a FilterSpec,
    pub(super) cache: &'a MapCache,
    pub(super) should_stop: &'a dyn Fn() -> bool,
    /// Gets one for each anchor without a usable map.
    pub(super) misses: &'a mut Vec<v1::LocalizeMiss>,
    /// The photo's, which chooses the part of each map.
    pub(super) kind: FeatureKind,
    /// Gets the id of each anchor whose map has an ALIKED part.
    pub(super) with_aliked: &'a mut Vec<String>,
}

impl Loader<'_> {
    /// The maps that are worth comparing, in the order of the anchors, each with its votes so far.
    pub(super) fn load_likeliest(
        &mut self,
        search: &Search<'_>,
        anchors: &[Arc<Anchor>],
        evidence: Option<&Evidence>,
    ) -> Result<Vec<(Mapped, Votes)>, ShardError> {
        let mut maps = Vec::new();
        let with_likely = |mut chosen: Vec<(usize, Votes)>, ids: Vec<AnchorId>| {
            if let Some(evidence) = evidence {
                evidence.add_likely(&ids, &mut chosen);
            }
            chosen
        };
        if anchors.len() <= PRESELECTED_MIN {
            let all = (0..anchors.len()).map(|at| (at, Votes::default())).collect();
            for (at, votes) in with_likely(all, anchors.iter().map(|it| it.id).collect()) {
                maps.extend(self.load(&anchors[at])?.map(|mapped| (mapped, votes)));
            }
            let with_aliked = maps.iter().filter(|((_, map), _)| map.has_aliked);
            self.with_aliked.extend(with_aliked.map(|((anchor, _), _)| anchor.id.to_string()));
            return Ok(maps);
        }
        // The likeliest keep their map, if that had to be loaded for the sample.
        let (mut sampled, mut samples) = (Vec::new(), Vec::new());
        for anchor in anchors {
            let summary = anchor.feature_map.as_ref().filter(|_| unusable(anchor).is_none());
            if let Some(sample) = summary.and_then(|summary| self.cache.sample(summary, self.kind))
            {
                samples.push(sample);
                sampled.push((anchor, None));
            } else if let Some(mapped) = self.load(anchor)?
                && let Some(summary) = &mapped.0.feature_map
            {
                samples.push(self.cache.insert_sample(summary, self.kind, &mapped.1));
                sampled.push((anchor, (sampled.len() < PRESELECTED_MIN).then_some(mapped)));
            }
        }
        let with_aliked = sampled.iter().zip(&samples).filter(|(_, sample)| sample.has_aliked);
        self.with_aliked.extend(with_aliked.map(|((anchor, _), _)| anchor.id.to_string()));
        let samples = Vec::from_iter(samples.iter().map(|cached| &cached.sample));
        let chosen = search.preselect(&samples).ok_or(ShardError::TimeUp)?;
        for (at, votes) in with_likely(chosen, sampled.iter().map(|(it, _)| it.id).collect()) {
            let (anchor, loaded) = &mut sampled[at];
            let mapped = if loaded.is_some() { loaded.take() } else { self.load(anchor)? };
            maps.extend(mapped.map(|mapped| (mapped, votes)));
        }
        Ok(maps)
    }

    /// `None`, and a miss, if the anchor has no usable map.
    fn load(&mut self, anchor: &Arc<Anchor>) -> Result<Option<Mapped>, ShardError> {
        if (self.should_stop)() {
            return Err(ShardError::TimeUp);
        }
        let note = |why| miss(anchor.id, v1::MissReason::NoLandmarkMap, why);
        Ok(self.read(anchor)?.map_err(|why| self.misses.push(note(why))).ok())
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
