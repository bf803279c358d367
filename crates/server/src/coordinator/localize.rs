//! Localizes a photo across shards: finds the candidates, sends the photo to a replica of each of their
//! shards, and merges the answers. Maps never travel.

use std::cmp::Reverse;
use std::sync::Arc;

use anchorhold_model::{AccountNumber, AnchorId};
use anchorhold_proto::convert::{FilterSpec, NearSpec, Prior, ReadSpec};
use anchorhold_proto::limits::{LANDMARK_MAP_FORMAT, LOCALIZE_MAP_BYTES_MAX};
use anchorhold_proto::{Failure, Reason, v1};

use super::router::Router;
use super::{Contributions, Near};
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
        let filter = FilterSpec {
            feature_map_format: Some(LANDMARK_MAP_FORMAT.to_owned()),
            ..self.filter.clone()
        };
        let (account, read) = (self.account, self.read.clone());
        let near = Near { account, place, k: k + 1, radius, filter, read, horizontal };
        // A shard that is silent must leave time for the maps of the others.
        let found =
            self.core.find_near(&near, &self.core.deadline(self.deadline.remaining() / 2)).await;
        let mut bytes = 0;
        let affordable = found.anchors.iter().take(k).take_while(|(_, anchor)| {
            bytes += anchor.feature_map.as_ref().map_or(0, |map| map.bytes as usize);
            bytes <= LOCALIZE_MAP_BYTES_MAX
        });
        let ids: Vec<AnchorId> = affordable.map(|(_, anchor)| anchor.id).collect();
        gathered.response.truncated = ids.len() < found.anchors.len();
        gathered.contributions = found.contributions;
        gathered.failures.extend(found.unanswered.into_iter().map(|shard| shard.failure));
        if ids.is_empty() {
            let radius_m = horizontal.map_or(0.0, |horizontal| horizontal.radius_m);
            gathered.response.misses.push(v1::LocalizeMiss {
                reason: v1::MissReason::NoCandidates.into(),
                message: format!(
                    "no anchor with a landmark map is within {radius_m:.0} m of the position: check the \
                     position, widen the range, or name the anchors"
                ),
                ..v1::LocalizeMiss::default()
            });
        }
        ids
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
