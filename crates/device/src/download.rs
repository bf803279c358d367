//! Decides which calls fill a device's cache and keep it true, and takes in their replies.
//!
//! The SDK makes each [`Download::next_call`], and gives its reply to [`Download::accept`]. The order is: the
//! anchors, then those that are linked with them, then the maps. One download runs at a time on a cache.

use std::collections::{BTreeSet, VecDeque};

use anchorhold_model::link::SOURCES_RADIUS_M;
use anchorhold_model::{Anchor, AnchorId, Timestamp};
use anchorhold_proto::convert::{FilterSpec, anchor_from_wire, pose_to_wire};
use anchorhold_proto::limits::{
    BATCH_ITEMS_MAX, LANDMARK_MAP_FORMAT, LOCALIZE_ANCHOR_ACCURACY_M_MAX, LOCALIZE_IDS_MAX,
    LOCALIZE_RANGE_M_DEFAULT, NEIGHBOURS_MAX, PAGE_SIZE_MAX,
};
use anchorhold_proto::v1::batch_get_anchors_result::Result as Item;
use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use crate::cache::{Cache, Entry, LINKED_MAX, ListedPage};
use crate::map_state::MapState;
use crate::search::unusable;

/// A check reads a linked anchor that is not in use after this time.
const IDLE_CHECK_MS: u64 = 300_000;
/// A check lists again what links to a root in use after this time.
const RELIST_MS: u64 = 60_000;
/// Anchors that are listed for one root, at most.
const LISTED_MAX: usize = 1_000;
/// For this caller the anchor does not exist.
const GONE: [Reason; 3] = [Reason::AnchorNotFound, Reason::OutsideScope, Reason::WrongAccount];

/// A request for a node.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each is named after its method")]
pub enum Call {
    BatchGetAnchors(v1::BatchGetAnchorsRequest),
    Locate(v1::LocateRequest),
    ListAnchors(v1::ListAnchorsRequest),
    GetFeatureMap(v1::GetFeatureMapRequest),
}

/// The response to a [`Call`].
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each is named after its method")]
pub enum Reply {
    BatchGetAnchors(v1::BatchGetAnchorsResponse),
    Locate(v1::LocateResponse),
    ListAnchors(v1::ListAnchorsResponse),
    GetFeatureMap(v1::GetFeatureMapResponse),
}

/// What a download has brought, and what it has not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Downloaded {
    /// The ids of the query's anchors whose maps are held now.
    pub mapped: Vec<String>,
    /// The ids of those whose maps do not fit the budget, or have changed during the download.
    pub left_out: Vec<String>,
    /// The query's ids and aliases that name no anchor with a map.
    pub missing: Vec<String>,
    /// The ids of other anchors whose maps have made room.
    pub evicted: Vec<String>,
    /// Whether the query has more anchors, or those have more linked ones, than a device takes.
    pub truncated: bool,
}

/// A query whose anchors are being read.
#[derive(Debug)]
struct OpenQuery {
    filter: FilterSpec,
    linked_filter: Option<v1::Filter>,
    /// The nearest first.
    found: Vec<Anchor>,
}

/// What the open calls are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Roots,
    Links,
    Maps,
}

/// One run of calls.
#[derive(Debug, Default)]
pub struct Download {
    calls: VecDeque<Call>,
    stage: Stage,
    query: Option<OpenQuery>,
    /// The roots whose links are to be listed, once they are read.
    unlisted: Vec<AnchorId>,
    /// Linked anchors that a listing should confirm. Those that it does not are read by id.
    unconfirmed: BTreeSet<AnchorId>,
    /// The pages of the current listing.
    pages: Vec<ListedPage>,
    /// Why an anchor could not be read.
    failure: Option<Failure>,
    maps: usize,
    /// The query's anchors that have a map.
    asked: Vec<AnchorId>,
    /// The other roots at its start.
    others: BTreeSet<AnchorId>,
    report: Downloaded,
}

impl Download {
    /// Fetches the maps that a request of `Localize` would search. Its observation is ignored.
    ///
    /// # Errors
    /// If the request is invalid.
    pub fn of_query(mut query: v1::LocalizeRequest) -> Result<Self, FieldError> {
        query.observation = Some(v1::Observation::default());
        let mut ids = Vec::new();
        if let Some(v1::localize_request::Prior::Anchors(named)) = &mut query.prior {
            ids.clone_from(&named.ids);
            // Only a frame has this limit. A node checks the other ids.
            named.ids.truncate(LOCALIZE_IDS_MAX);
        }
        let filter = crate::localize::check(query.clone(), |_| None)?.0.filter;
        let (limit, require_complete) = (NEIGHBOURS_MAX, true);
        let locate = |criterion| {
            let mut filter = query.filter.clone().unwrap_or_default();
            LANDMARK_MAP_FORMAT.clone_into(&mut filter.feature_map_format);
            let (criterion, filter) = (Some(criterion), Some(filter));
            Call::Locate(v1::LocateRequest {
                criterion,
                filter,
                limit,
                read: None,
                require_complete,
                allow_partial: false,
            })
        };
        let calls = match query.prior.ok_or_else(|| FieldError::missing("prior"))? {
            v1::localize_request::Prior::Anchors(_) => reads(ids.iter()),
            v1::localize_request::Prior::Position(prior) => vec![locate(around(&prior))],
            v1::localize_request::Prior::Radio(ids) => vec![locate(Criterion::Radio(ids))],
        };
        let query = OpenQuery { filter, linked_filter: query.linked_filter, found: Vec::new() };
        Ok(Self { calls: calls.into(), query: Some(query), ..Self::default() })
    }

    pub(crate) fn ended(failure: Option<Failure>) -> Self {
        Self { failure, ..Self::default() }
    }

    /// Reads the roots and the anchors in use again, and fetches the maps that are new.
    pub fn check(cache: &mut Cache, now: Timestamp) -> Self {
        cache.prune(now);
        let is_due = |it: &&Entry| {
            it.root.is_some() || it.is_in_use || IDLE_CHECK_MS <= now.0.abs_diff(it.confirmed.0)
        };
        let due = BTreeSet::from_iter(cache.entries.values().filter(is_due).map(|it| it.anchor.id));
        let (roots, mut check) = (cache.root_ids(), Self::default());
        for (id, entry) in &cache.entries {
            let Some(root) = &entry.root else { continue };
            let pages = cache.listings.get(id).into_iter().flatten();
            let listed = pages.filter(|page| page.digest.is_some()).flat_map(|page| &page.ids);
            let listed =
                Vec::from_iter(listed.filter(|id| due.contains(id) && !roots.contains(id)));
            let is_old = entry.is_in_use && RELIST_MS <= now.0.abs_diff(root.listed_ms);
            if root.listed_ms == 0 || is_old || !listed.is_empty() {
                check.unlisted.push(*id);
                check.unconfirmed.extend(listed);
            }
        }
        check.calls = reads(due.difference(&check.unconfirmed)).into();
        check
    }

    /// What it has brought. Ask at the end.
    pub fn report(&self, cache: &Cache) -> Downloaded {
        let mut report = self.report.clone();
        for id in &self.asked {
            let is_held = cache.entries.get(id).is_some_and(|it| cache.map_of(it).is_some());
            let list = if is_held { &mut report.mapped } else { &mut report.left_out };
            list.push(id.to_string());
        }
        let roots = cache.root_ids();
        report.evicted = self.others.difference(&roots).map(AnchorId::to_string).collect();
        report.truncated |= LINKED_MAX <= cache.entries.len() - roots.len();
        report
    }

    /// `None` at the end.
    pub fn next_call(&self) -> Option<&Call> {
        self.calls.front()
    }

    /// Why an anchor or a map was left out, such as a shard that did not answer. Report it at the end.
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// The share of the maps that are fetched, from 0 to 1.
    pub fn progress(&self) -> f64 {
        let left = self.calls.iter().filter(|call| matches!(call, Call::GetFeatureMap(_)));
        (self.maps - left.count()) as f64 / self.maps.max(1) as f64
    }

    /// Takes in the response to the next call. Returns a key and a map to put into the store.
    pub fn accept(
        &mut self,
        cache: &mut Cache,
        reply: Reply,
        now: Timestamp,
    ) -> Option<(String, bytes::Bytes)> {
        let (call, mut stored) = (self.calls.pop_front()?, None);
        let anchors = match reply {
            Reply::BatchGetAnchors(response) => self.present(cache, response, now),
            Reply::Locate(response) => {
                self.report.truncated |= response.truncated;
                self.calls.extend(reads(response.ids_omitted.iter()));
                response.anchors.into_iter().filter_map(|it| it.anchor).collect()
            }
            Reply::ListAnchors(response) => self.turn_page(cache, &call, response, now),
            Reply::GetFeatureMap(response) => {
                let content = response.feature_map.unwrap_or_default().content;
                // A map that was replaced since its anchor was read is left to the next check.
                let key =
                    cache.add_map(&content).map_err(|error| self.failure = Some(error.into()));
                stored = key.ok().flatten().map(|key| (key, content));
                Vec::new()
            }
        };
        for anchor in anchors {
            match (anchor_from_wire(anchor), &mut self.query) {
                (Ok(anchor), Some(query)) => query.found.push(anchor),
                (Ok(anchor), None) => {
                    self.unconfirmed.remove(&anchor.id);
                    cache.put(anchor, now);
                }
                (Err(error), _) => self.failure = Some(error.into()),
            }
        }
        cache.prune(now);
        self.plan(cache, now);
        stored
    }

    /// Takes in a node's refusal of the next call. Returns whether to go on; otherwise the SDK reports it.
    pub fn refused(&mut self, cache: &mut Cache, reason: Reason, now: Timestamp) -> bool {
        match self.calls.pop_front() {
            // A scope may end within the radius.
            Some(Call::ListAnchors(request)) if GONE.contains(&reason) => {
                self.end_listing(cache, &request, now);
                self.plan(cache, now);
                true
            }
            Some(Call::GetFeatureMap(_)) if reason == Reason::PermissionDenied => {
                cache.drop_downloaded(now);
                // Or every check would ask again.
                let lacking = cache.entries.values().filter(|it| cache.map_of(it).is_none());
                let roots = lacking.filter(|it| it.root.is_some()).map(|it| it.anchor.id);
                Vec::from_iter(roots).into_iter().for_each(|id| cache.remove(id));
                cache.prune(now);
                false
            }
            Some(Call::GetFeatureMap(_)) => {
                GONE.contains(&reason) || reason == Reason::FeatureMapNotFound
            }
            Some(Call::BatchGetAnchors(_) | Call::Locate(_) | Call::ListAnchors(_)) | None => false,
        }
    }

    /// Drops the anchors that are gone, and returns the others.
    fn present(
        &mut self,
        cache: &mut Cache,
        response: v1::BatchGetAnchorsResponse,
        now: Timestamp,
    ) -> Vec<v1::Anchor> {
        if response.maps_denied() && cache.drop_downloaded(now) {
            let message = "the device has dropped its maps, because the token lacks `--maps`";
            self.failure = Some(Failure::new(Reason::PermissionDenied, message));
        }
        let mut anchors = Vec::new();
        for v1::BatchGetAnchorsResult { id, result } in response.results {
            match result {
                Some(Item::Anchor(anchor)) => {
                    let has_map = anchor
                        .feature_map
                        .as_ref()
                        .is_some_and(|it| it.format == LANDMARK_MAP_FORMAT);
                    if self.query.is_some() && !has_map {
                        cache.note_absent(&id, MapState::Gone, now);
                        self.report.missing.push(id);
                    }
                    anchors.push(anchor);
                }
                Some(Item::Error(error)) => match Reason::from_wire(&error.reason) {
                    Some(reason) if GONE.contains(&reason) => {
                        cache.note_absent(&id, MapState::Gone, now);
                        id.parse().into_iter().for_each(|id| cache.remove(id));
                        self.report.missing.extend(self.query.is_some().then_some(id));
                    }
                    reason => {
                        let message = format!("{id} could not be read: {}", error.message);
                        self.failure =
                            Some(Failure::new(reason.unwrap_or(Reason::Internal), message));
                    }
                },
                None => self.failure = Some(FieldError::missing("results.anchor").into()),
            }
        }
        anchors
    }

    fn turn_page(
        &mut self,
        cache: &mut Cache,
        call: &Call,
        page: v1::ListAnchorsResponse,
        now: Timestamp,
    ) -> Vec<v1::Anchor> {
        let Call::ListAnchors(request) = call else { return Vec::new() };
        let ids = page.anchors.iter().filter_map(|it| it.id.parse().ok()).collect();
        let mut listed = ListedPage { digest: page.digest, ids };
        if listed.digest.is_some() && listed.digest == request.known_digest {
            listed = known_page(cache, request, self.pages.len()).cloned().unwrap_or_default();
            for id in &listed.ids {
                let Some(entry) = cache.entries.get(id) else { continue };
                let anchor = Anchor::clone(&entry.anchor);
                cache.put(anchor, now);
                self.unconfirmed.remove(id);
            }
        }
        self.pages.push(listed);
        let count: usize = self.pages.iter().map(|it| it.ids.len()).sum();
        if page.next_page_token.is_empty() || LISTED_MAX <= count {
            self.report.truncated |= !page.next_page_token.is_empty();
            self.end_listing(cache, request, now);
        } else {
            let next =
                v1::ListAnchorsRequest { page_token: page.next_page_token, ..request.clone() };
            self.calls.push_front(Call::ListAnchors(next));
        }
        page.anchors
    }

    fn end_listing(&mut self, cache: &mut Cache, request: &v1::ListAnchorsRequest, now: Timestamp) {
        let pages = std::mem::take(&mut self.pages);
        if let Some(id) = listed_root(request)
            && let Some(root) = cache.entries.get_mut(&id).and_then(|it| it.root.as_mut())
        {
            root.listed_ms = now.0;
            cache.listings.insert(id, pages);
        }
    }

    /// Adds the calls of the next stage once the last has none left, and completes the next call.
    fn plan(&mut self, cache: &mut Cache, now: Timestamp) {
        if self.calls.is_empty() && self.stage == Stage::Roots {
            self.stage = Stage::Links;
            self.make_roots(cache, now);
            self.plan_links(cache);
        }
        if self.calls.is_empty() && self.stage == Stage::Links {
            self.stage = Stage::Maps;
            let held = self.unconfirmed.iter().filter(|id| cache.entries.contains_key(id));
            self.calls.extend(reads(held));
            self.plan_maps(cache);
        }
        if let Some(Call::ListAnchors(request)) = self.calls.front_mut() {
            let page = known_page(cache, request, self.pages.len());
            request.known_digest = page.and_then(|page| page.digest.clone());
        }
    }

    fn make_roots(&mut self, cache: &mut Cache, now: Timestamp) {
        let Some(OpenQuery { filter, linked_filter, found }) = self.query.take() else { return };
        self.others = cache.root_ids();
        cache.unsearched.clear();
        // The nearest is the last to give way.
        for anchor in found.into_iter().rev() {
            let (id, is_root) = (anchor.id, unusable(&anchor).is_none() && filter.passes(&anchor));
            if !filter.passes(&anchor) {
                cache.note_filtered(&anchor);
            }
            cache.put(anchor, now);
            if is_root {
                cache.make_root(id, linked_filter.clone());
                self.others.remove(&id);
                self.asked.push(id);
            }
        }
        self.asked.reverse();
        self.unlisted.clone_from(&self.asked);
        cache.prune(now);
    }

    fn plan_links(&mut self, cache: &Cache) {
        let unlisted = self.unlisted.iter().filter_map(|id| cache.entries.get(id));
        let roots =
            Vec::from_iter(unlisted.filter_map(|it| Some((&*it.anchor, it.root.as_ref()?))));
        let targets = roots.iter().flat_map(|(anchor, _)| &anchor.links).map(|link| link.target);
        let targets = BTreeSet::from_iter(targets.filter(|id| !cache.entries.contains_key(id)));
        self.calls.extend(reads(targets.into_iter()));
        self.calls
            .extend(roots.iter().map(|(anchor, root)| listing(anchor, root.linked_filter.clone())));
    }

    fn plan_maps(&mut self, cache: &Cache) {
        let mut lacking = Vec::from_iter(
            cache.entries.values().filter(|it| cache.map_of(it).is_none_or(|map| map.is_lost)),
        );
        lacking.sort_by_key(|entry| entry.root.as_ref().map(|root| root.used));
        let mut hashes = BTreeSet::new();
        for entry in lacking.into_iter().rev() {
            if entry.wanted().is_some_and(|map| hashes.insert(map.sha256)) {
                self.calls
                    .push_back(Call::GetFeatureMap(entry.anchor.id.to_string().as_str().into()));
            }
        }
        self.maps = hashes.len();
    }
}

fn listed_root(request: &v1::ListAnchorsRequest) -> Option<AnchorId> {
    request.filter.as_ref()?.linked_to.parse().ok()
}

/// That page of the root's last listing, if the cache still has all its anchors.
fn known_page<'a>(
    cache: &'a Cache,
    request: &v1::ListAnchorsRequest,
    number: usize,
) -> Option<&'a ListedPage> {
    let page = cache.listings.get(&listed_root(request)?)?.get(number)?;
    page.ids.iter().all(|id| cache.entries.contains_key(id)).then_some(page)
}

fn reads(ids: impl Iterator<Item = impl ToString>) -> Vec<Call> {
    let ids = Vec::from_iter(ids.map(|id| id.to_string()));
    ids.chunks(BATCH_ITEMS_MAX).map(|ids| Call::BatchGetAnchors(ids.to_vec().into())).collect()
}

/// The search for the candidates of a position.
fn around(prior: &v1::PositionPrior) -> Criterion {
    let widening = Some(v1::AccuracyWidening {
        device_accuracy_m: prior.accuracy_m,
        anchor_accuracy_m_max: Some(LOCALIZE_ANCHOR_ACCURACY_M_MAX),
    });
    let point =
        v1::near_point::Point::Horizontal(v1::HorizontalPoint { widening, ..prior.point() });
    let radius_m = prior.range_m.or(Some(LOCALIZE_RANGE_M_DEFAULT));
    Criterion::NearPoint(v1::NearPoint { point: Some(point), k: NEIGHBOURS_MAX, radius_m })
}

/// Lists the anchors that link to a root.
fn listing(root: &Anchor, filter: Option<v1::Filter>) -> Call {
    let center = pose_to_wire(&root.pose).frame.map(|frame| match frame {
        v1::pose::Frame::Geo(v1::GeoPose { latitude_deg, longitude_deg, height_m, .. }) => {
            v1::sphere::Center::Geo(v1::GeoPoint { latitude_deg, longitude_deg, height_m })
        }
        v1::pose::Frame::Local(v1::LocalPose { space, x_m, y_m, z_m, .. }) => {
            v1::sphere::Center::Local(v1::LocalPoint { space, x_m, y_m, z_m })
        }
    });
    let shape = v1::region::Shape::Sphere(v1::Sphere { center, radius_m: SOURCES_RADIUS_M });
    Call::ListAnchors(v1::ListAnchorsRequest {
        region: Some(v1::Region { shape: Some(shape) }),
        filter: Some(v1::Filter { linked_to: root.id.to_string(), ..filter.unwrap_or_default() }),
        page_size: PAGE_SIZE_MAX,
        ..Default::default()
    })
}
