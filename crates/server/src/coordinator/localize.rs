//! Localizes a photo across shards: finds the candidates, sends the photo to a replica of each of their
//! shards, and merges the answers. Maps never travel.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_model::{AccountNumber, Anchor, AnchorId};
use anchorhold_proto::convert::{FilterSpec, NearSpec, Prior, ReadSpec};
use anchorhold_proto::limits::{
    LANDMARK_MAP_FORMAT, LOCALIZE_CANDIDATES_MAX, LOCALIZE_MAP_BYTES_MAX,
};
use anchorhold_proto::{Failure, Reason, v1};

use super::radio::RadioSearch;
use super::router::Router;
use super::{Contributions, Near, Unanswered};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::LocalizeQuery;

/// One call of Localize.
pub(crate) struct Localization<'a> {
    pub(crate) core: &'a Core,
    pub(crate) account: AccountNumber,
    /// A serialized `v1::Observation`, checked.
    pub(crate) observation: Arc<[u8]>,
    pub(crate) filter: FilterSpec,
    pub(crate) read: &'a ReadSpec,
    pub(crate) deadline: &'a Deadline,
}

/// What has come back so far.
#[derive(Default)]
struct Gathered {
    response: v1::LocalizeResponse,
    contributions: Contributions,
    failures: Vec<Failure>,
    /// Whether a shard ran out of time after it had found something.
    is_partial: bool,
}

impl Gathered {
    /// Takes in a search for candidates. Returns the first of them, as many as one call may search.
    fn select<'a>(
        &mut self,
        (anchors, count_max): (impl ExactSizeIterator<Item = &'a Arc<Anchor>>, usize),
        contributions: Contributions,
        unanswered: Vec<Unanswered>,
        if_none: String,
    ) -> Vec<AnchorId> {
        let (count, mut bytes) = (anchors.len(), 0);
        let affordable = anchors.take(count_max).take_while(|anchor| {
            bytes += anchor.feature_map.as_ref().map_or(0, |map| map.bytes as usize);
            bytes <= LOCALIZE_MAP_BYTES_MAX
        });
        let ids: Vec<AnchorId> = affordable.map(|anchor| anchor.id).collect();
        self.response.truncated = ids.len() < count;
        self.contributions = contributions;
        self.failures.extend(unanswered.into_iter().map(|shard| shard.failure));
        if ids.is_empty() {
            let reason = v1::MissReason::NoCandidates.into();
            let miss = v1::LocalizeMiss { reason, message: if_none, ..v1::LocalizeMiss::default() };
            self.response.misses.push(miss);
        }
        ids
    }
}

impl Localization<'_> {
    /// The response without who served it.
    ///
    /// # Errors
    /// A shard's failure if nothing was found: "not found" is said only when all candidates were tried.
    pub(crate) async fn run(
        &self,
        prior: Prior,
    ) -> Result<(v1::LocalizeResponse, Contributions), Failure> {
        let mut gathered = Gathered::default();
        let ids = match prior {
            Prior::Anchors(ids) => ids,
            Prior::Position(near) => self.candidates(near, &mut gathered).await,
            Prior::Radio(ids) => self.radio_candidates(&ids, &mut gathered).await,
        };
        gathered.response.candidates = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        self.ask_shards(&ids, &mut gathered).await;
        let Gathered { mut response, contributions, failures, is_partial } = gathered;
        response.complete = failures.is_empty() && !is_partial;
        let is_fatal = |failure: &Failure| {
            response.anchors.is_empty() || failure.reason == Reason::SessionLost
        };
        if let Some(failure) = failures.into_iter().find(is_fatal) {
            return Err(failure);
        }
        response.anchors.sort_by_key(|found| Reverse(found.inlier_keypoints.len()));
        // Those that were compared come before those that could not be.
        response.misses.sort_by_key(|miss| Reverse((miss.inliers, miss.reason)));
        Ok((response, contributions))
    }

    /// The nearest anchors that have a landmark map, as many as one call may search.
    async fn candidates(&self, near: NearSpec, gathered: &mut Gathered) -> Vec<AnchorId> {
        let NearSpec { place, k, radius, horizontal } = near;
        let (account, filter, read) = (self.account, self.mapped(), self.read.clone());
        let near = Near { account, place, k: k + 1, radius, filter, read, horizontal };
        let found = self.core.find_near(&near, &self.search_deadline()).await;
        let radius_m = horizontal.map_or(0.0, |horizontal| horizontal.radius_m);
        let if_none = format!(
            "no anchor with a landmark map is within {radius_m:.0} m of the position: check the \
             position, widen the range, or name the anchors"
        );
        let anchors = found.anchors.iter().map(|(_, anchor)| anchor);
        gathered.select((anchors, k), found.contributions, found.unanswered, if_none)
    }

    /// The anchors with a landmark map that share the most radio ids.
    async fn radio_candidates(
        &self,
        ids: &BTreeSet<String>,
        gathered: &mut Gathered,
    ) -> Vec<AnchorId> {
        let (account, filter, k) = (self.account, &self.mapped(), LOCALIZE_CANDIDATES_MAX);
        let search = RadioSearch { account, ids, filter, limit: k + 1, read: self.read };
        let found = search.run(self.core, &self.search_deadline()).await;
        let if_none = "no anchor with a landmark map has one of the radio ids as a tag".to_owned();
        let anchors = found.anchors.iter().map(|found| &found.anchor);
        gathered.select((anchors, k), found.contributions, found.unanswered, if_none)
    }

    /// The filter of candidates.
    fn mapped(&self) -> FilterSpec {
        FilterSpec {
            feature_map_format: Some(LANDMARK_MAP_FORMAT.to_owned()),
            ..self.filter.clone()
        }
    }

    /// A shard that is silent must leave time for the maps of the others.
    fn search_deadline(&self) -> Deadline {
        self.core.deadline(self.deadline.remaining() / 2)
    }

    async fn ask_shards(&self, ids: &[AnchorId], gathered: &mut Gathered) {
        let router = Router { core: self.core, read: self.read, deadline: self.deadline };
        let query = |ids, read| {
            let (filter, observation) = (self.filter.clone(), Arc::clone(&self.observation));
            LocalizeQuery { ids, filter, observation, read }
        };
        let asked = router.by_shard(ids, AnchorId::key, query, |_, answer| match answer {
            Ok((part, served)) => {
                gathered.is_partial |= !part.complete;
                gathered.response.anchors.extend(part.anchors);
                gathered.response.misses.extend(part.misses);
                gathered.contributions.note(served);
            }
            Err(failure) => gathered.failures.push(failure),
        });
        asked.await;
    }
}
