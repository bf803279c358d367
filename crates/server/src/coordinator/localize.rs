//! Localizes a photo across shards: finds the candidates, sends the photo to a replica of each of their
//! shards, and merges the answers. Maps never travel.
//!
//! Invariant: every anchor that a request names, and does not skip, is a result or a miss.

mod second_try;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_device::evidence::Evidence;
use anchorhold_device::search::{blame_blank_image, general_miss, miss};
use anchorhold_localization::FrameFault;
use anchorhold_model::{AccountNumber, Anchor, AnchorId};
use anchorhold_proto::convert::{FilterSpec, NearSpec, Prior, ReadSpec};
use anchorhold_proto::limits::{LANDMARK_MAP_FORMAT, LOCALIZE_CANDIDATES_MAX};
use anchorhold_proto::{Failure, Reason, v1};
use prost::Message as _;

use super::radio::RadioSearch;
use super::router::Router;
use super::{Contributions, Near, Unanswered};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::localizer::SearchOptions;
use crate::protocol::LocalizeQuery;

/// A second, thorough search begins only if this many times the first one's time is left.
const SECOND_SEARCH_TIME_FACTOR: u32 = 4;

/// One call of Localize.
pub(crate) struct Localization<'a> {
    pub(crate) core: &'a Core,
    pub(crate) account: AccountNumber,
    pub(crate) filter: FilterSpec,
    pub(crate) skipped: BTreeSet<AnchorId>,
    /// Whether a miss gets neither a thorough search nor one by ALIKED.
    pub(crate) first_search_only: bool,
    /// With it, the response's `evidence` holds the shards' updates.
    pub(crate) evidence: Option<&'a Evidence>,
    pub(crate) read: &'a ReadSpec,
    pub(crate) deadline: &'a Deadline,
}

/// What a camera saw, checked.
pub(crate) struct Frame {
    /// A serialized `v1::Observation` with keypoints.
    pub(crate) observation: Arc<[u8]>,
    /// The same with pixels, if a second try by ALIKED is possible. It stays on this node.
    pub(crate) image: Option<v1::Observation>,
    /// Whether its image has one gray value.
    pub(crate) is_blank: bool,
}

/// What has come back so far.
#[derive(Default)]
struct Gathered {
    response: v1::LocalizeResponse,
    contributions: Contributions,
    failures: Vec<Failure>,
    /// Whether a shard ran out of time after it had found something.
    is_partial: bool,
    /// The ids of the candidates whose maps have an ALIKED part.
    with_aliked: BTreeSet<String>,
}

impl Gathered {
    /// Takes in a search for candidates. Returns the first of them, as many as one call may search.
    fn select<'a>(
        &mut self,
        anchors: impl Iterator<Item = &'a Arc<Anchor>>,
        call: &Localization<'_>,
        contributions: Contributions,
        unanswered: Vec<Unanswered>,
    ) -> Vec<AnchorId> {
        let anchors = Vec::from_iter(anchors.filter(|anchor| !call.skipped.contains(&anchor.id)));
        let selected: Vec<AnchorId> =
            anchors.iter().take(LOCALIZE_CANDIDATES_MAX).map(|anchor| anchor.id).collect();
        self.response.truncated = selected.len() < anchors.len();
        self.contributions = contributions;
        self.failures.extend(unanswered.into_iter().map(|shard| shard.failure));
        selected
    }

    /// Those of `ids` that are neither a result nor a miss.
    fn untried(&self, ids: &[AnchorId]) -> Vec<AnchorId> {
        let found = self.response.anchors.iter().filter_map(|found| found.anchor.as_ref());
        let missed = self.response.misses.iter().map(|miss| &miss.anchor_id);
        let tried: BTreeSet<&String> = found.map(|anchor| &anchor.id).chain(missed).collect();
        ids.iter().copied().filter(|id| !tried.contains(&id.to_string())).collect()
    }
}

impl Localization<'_> {
    /// The response without who served it.
    ///
    /// # Errors
    /// A shard's failure if nothing was found: "not found" is said only when all shards were asked.
    pub(crate) async fn run(
        &self,
        prior: Prior,
        Frame { observation, image, is_blank }: Frame,
    ) -> Result<(v1::LocalizeResponse, Contributions), Failure> {
        let mut gathered = Gathered::default();
        let ids = match &prior {
            Prior::Anchors(ids) => self.unskipped(ids).collect(),
            Prior::Position(near) => self.candidates(near, &mut gathered).await,
            Prior::Radio(ids) => self.radio_candidates(ids, &mut gathered).await,
        };
        gathered.response.candidates = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        let are_too_many = gathered.response.truncated;
        self.search(&ids, &observation, &mut gathered).await;
        if is_blank {
            blame_blank_image(&mut gathered.response.misses);
        }
        if let Some(image) = image.filter(|_| !self.first_search_only) {
            Box::pin(self.try_aliked(&ids, image, &mut gathered)).await;
        }
        let is_named = matches!(prior, Prior::Anchors(_));
        let untried = if is_named { gathered.untried(&ids) } else { Vec::new() };
        let Gathered { mut response, contributions, failures, is_partial, .. } = gathered;
        response.complete = failures.is_empty() && !is_partial;
        let is_fatal = |failure: &Failure| {
            response.anchors.is_empty() || failure.reason == Reason::SessionLost
        };
        if let Some(failure) = failures.into_iter().find(is_fatal) {
            return Err(failure);
        }
        response.anchors.sort_by_key(|found| Reverse(found.inliers));
        // Those that were compared come before those that could not be.
        response.misses.sort_by_key(|miss| Reverse((miss.inliers, miss.reason)));
        if is_named {
            response.truncated = !untried.is_empty();
            let why = "other anchors ranked higher, or its shard did not answer in time: ask again \
                       without those that were found";
            let not_tried = |id| miss(id, v1::MissReason::NotTried, why.to_owned());
            response.misses.extend(untried.into_iter().map(not_tried));
        }
        if ids.is_empty() {
            response.misses.push(general_miss(v1::MissReason::NoCandidates, self.why_none(&prior)));
        } else if are_too_many && response.anchors.is_empty() {
            let why = format!(
                "only the first {} of more candidates were searched, and the photo shows none of \
                 them: give a better position, a smaller range, a filter or ids",
                ids.len()
            );
            response.misses.insert(0, general_miss(v1::MissReason::NotTried, why));
        }
        Ok((response, contributions))
    }

    /// The response to a frame that can give no right pose.
    pub(crate) fn refuse(&self, prior: &Prior, fault: &FrameFault) -> v1::LocalizeResponse {
        let (reason, mut misses) = (v1::MissReason::InvalidFrame, Vec::new());
        if let Prior::Anchors(ids) = prior {
            misses.extend(self.unskipped(ids).map(|id| miss(id, reason, fault.to_string())));
        }
        let candidates = u32::try_from(misses.len()).unwrap_or(u32::MAX);
        if misses.is_empty() {
            misses.push(general_miss(reason, fault.to_string()));
        }
        v1::LocalizeResponse { misses, candidates, complete: true, ..Default::default() }
    }

    fn unskipped(&self, ids: &[AnchorId]) -> impl Iterator<Item = AnchorId> {
        ids.iter().copied().filter(|id| !self.skipped.contains(id))
    }

    fn why_none(&self, prior: &Prior) -> String {
        let other = if self.skipped.is_empty() { "" } else { " other than those of `skip_ids`" };
        let floor = self.filter.floor.as_ref().map(|floor| format!(" for floor {floor:?}"));
        let other = floor.unwrap_or_default() + other;
        match prior {
            Prior::Anchors(_) => format!("no anchor{other} is named"),
            Prior::Position(near) => format!(
                "no anchor with a landmark map{other} is within {:.0} m of the position: check the \
                 position, widen the range, or name the anchors",
                near.horizontal.map_or(0.0, |horizontal| horizontal.radius_m)
            ),
            Prior::Radio(_) => {
                format!("no anchor with a landmark map{other} has one of the radio ids as a tag")
            }
        }
    }

    /// Candidates that are fetched: one more than may be searched shows that there are too many.
    fn fetched_max(&self) -> usize {
        LOCALIZE_CANDIDATES_MAX + self.skipped.len() + 1
    }

    /// The nearest anchors that have a landmark map, as many as one call may search.
    async fn candidates(&self, near: &NearSpec, gathered: &mut Gathered) -> Vec<AnchorId> {
        let NearSpec { place, radius, horizontal, .. } = *near;
        let (account, filter, read) = (self.account, self.mapped(), self.read.clone());
        let near = Near { account, place, k: self.fetched_max(), radius, filter, read, horizontal };
        let found = self.core.find_near(&near, &self.search_deadline()).await;
        let anchors = found.anchors.iter().map(|(_, anchor)| anchor);
        gathered.select(anchors, self, found.contributions, found.unanswered)
    }

    /// The anchors with a landmark map that share the most radio ids.
    async fn radio_candidates(
        &self,
        ids: &BTreeSet<String>,
        gathered: &mut Gathered,
    ) -> Vec<AnchorId> {
        let (account, filter, limit) = (self.account, &self.mapped(), self.fetched_max());
        let search = RadioSearch { account, ids, filter, limit, read: self.read };
        let found = search.run(self.core, &self.search_deadline()).await;
        let anchors = found.anchors.iter().map(|found| &found.anchor);
        gathered.select(anchors, self, found.contributions, found.unanswered)
    }

    /// Asks the shards. If none finds anything, asks again for the rest, more thoroughly.
    async fn search(&self, ids: &[AnchorId], observation: &Arc<[u8]>, gathered: &mut Gathered) {
        let at_first = self.deadline.remaining();
        self.ask_shards(ids, observation, false, gathered).await;
        let left = self.deadline.remaining();
        let may_go_on = !self.first_search_only
            && at_first.saturating_sub(left) * SECOND_SEARCH_TIME_FACTOR < left;
        if !gathered.response.anchors.is_empty() || !gathered.failures.is_empty() {
            return;
        }
        let untried = gathered.untried(ids);
        if untried.is_empty() {
            return;
        }
        if may_go_on {
            self.ask_shards(&untried, observation, true, gathered).await;
        }
        // The first search has answered, so a busy shard does not fail the call.
        gathered.is_partial |= !gathered.failures.is_empty();
        gathered.response.truncated |= !may_go_on || gathered.is_partial;
        gathered.failures.retain(|failure| failure.reason == Reason::SessionLost);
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

    /// Each shard gets the share of the frame's budget that it has of the candidates.
    async fn ask_shards(
        &self,
        all: &[AnchorId],
        observation: &Arc<[u8]>,
        is_thorough: bool,
        gathered: &mut Gathered,
    ) {
        let router = Router { core: self.core, read: self.read, deadline: self.deadline };
        let query = |ids: Vec<AnchorId>, read| {
            let is_part = ids.len() < all.len();
            let share = if is_part { ids.len() as f64 / all.len() as f64 } else { 0.0 };
            let time_s = self.evidence.map(Evidence::time_s);
            let evidence = self.evidence.map(|it| it.part_for(&ids)).unwrap_or_default();
            let options = SearchOptions { is_thorough, share, time_s, evidence }.encode_to_vec();
            let observation = if options.is_empty() {
                Arc::clone(observation)
            } else {
                Arc::from([observation, &options[..]].concat())
            };
            let filter = self.filter.clone();
            LocalizeQuery { ids, filter, observation, read }
        };
        let asked = router.by_shard(all, AnchorId::key, query, |_, answer| match answer {
            Ok(((part, notes), served)) => {
                gathered.with_aliked.extend(notes.with_aliked);
                gathered.is_partial |= !part.complete;
                gathered.response.truncated |= part.truncated;
                gathered.response.anchors.extend(part.anchors);
                gathered.response.misses.extend(part.misses);
                let updates = [&gathered.response.evidence[..], &part.evidence].concat();
                gathered.response.evidence = updates.into();
                gathered.contributions.note(served);
            }
            Err(failure) => gathered.failures.push(failure),
        });
        asked.await;
    }
}
