//! Decides which calls fill a device's cache and keep it true, and takes in their replies.
//!
//! The SDK makes each [`Download::next_call`], and gives its reply to [`Download::accept`]. The order is: the
//! anchors, then those that are linked with them, then the maps. One download runs at a time on a cache.

use std::collections::{BTreeSet, VecDeque};

use anchorhold_model::link::SOURCES_RADIUS_M;
use anchorhold_model::{Anchor, AnchorId, Timestamp};
use anchorhold_proto::convert::{FilterSpec, anchor_from_wire, pose_to_wire};
use anchorhold_proto::limits::{
    BATCH_ITEMS_MAX, LOCALIZE_ANCHOR_ACCURACY_M_MAX, LOCALIZE_RANGE_M_DEFAULT, NEIGHBOURS_MAX,
    PAGE_SIZE_MAX,
};
use anchorhold_proto::v1::batch_get_anchors_result::Result as Item;
use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use crate::cache::{Cache, Entry};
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

/// One run of calls.
#[derive(Debug, Default)]
pub struct Download {
    calls: VecDeque<Call>,
    /// Set until the first reply, whose anchors become roots: their filter, and that of their linked anchors.
    query: Option<(FilterSpec, Option<v1::Filter>)>,
    /// The roots whose links are to be listed, once they are read.
    unlisted: Vec<AnchorId>,
    has_planned: bool,
    /// The anchors in the pages of the current listing.
    listed: usize,
    /// Why an anchor could not be read.
    failure: Option<Failure>,
    maps: usize,
}

impl Download {
    /// Fetches the maps that a request of `Localize` would search. Its observation is ignored.
    ///
    /// # Errors
    /// If the request is invalid.
    pub fn of_query(mut query: v1::LocalizeRequest) -> Result<Self, FieldError> {
        query.observation = Some(v1::Observation::default());
        let filter = crate::localize::check(query.clone(), |_| None)?.0.filter;
        let (limit, require_complete) = (NEIGHBOURS_MAX, true);
        let locate = |criterion| {
            let (criterion, filter) = (Some(criterion), query.filter.clone());
            Call::Locate(v1::LocateRequest {
                criterion,
                filter,
                limit,
                read: None,
                require_complete,
            })
        };
        let call = match query.prior.ok_or_else(|| FieldError::missing("prior"))? {
            v1::localize_request::Prior::Anchors(named) => Call::BatchGetAnchors(named.ids.into()),
            v1::localize_request::Prior::Position(prior) => locate(around(&prior)),
            v1::localize_request::Prior::Radio(ids) => locate(Criterion::Radio(ids)),
        };
        let query = Some((filter, query.linked_filter));
        Ok(Self { calls: [call].into(), query, ..Self::default() })
    }

    /// Reads the roots and the anchors in use again, and fetches the maps that are new.
    pub fn check(cache: &mut Cache, now: Timestamp) -> Self {
        cache.prune(now);
        let is_due = |it: &&Entry| {
            it.root.is_some() || it.is_in_use || IDLE_CHECK_MS <= now.0.abs_diff(it.confirmed.0)
        };
        let due = Vec::from_iter(cache.entries.values().filter(is_due));
        let is_unlisted = |it: &&&Entry| {
            it.root.as_ref().is_some_and(|root| {
                root.listed_ms == 0 || it.is_in_use && RELIST_MS <= now.0.abs_diff(root.listed_ms)
            })
        };
        let unlisted = due.iter().filter(is_unlisted).map(|it| it.anchor.id).collect();
        let calls = reads(due.iter().map(|it| it.anchor.id)).into();
        Self { calls, unlisted, ..Self::default() }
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
            Reply::BatchGetAnchors(response) => self.present(cache, response),
            Reply::Locate(response) => {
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
        let query = self.query.take();
        // The nearest is the last to give way.
        for anchor in anchors.into_iter().rev() {
            let anchor =
                anchor_from_wire(anchor).map_err(|error| self.failure = Some(error.into()));
            let Ok(anchor) = anchor else { continue };
            let is_usable = unusable(&anchor).is_none();
            let (id, root) =
                (anchor.id, query.as_ref().filter(|it| is_usable && it.0.passes(&anchor)));
            cache.put(anchor, now);
            if let Some((_, linked_filter)) = root {
                cache.make_root(id, linked_filter.clone());
                self.unlisted.push(id);
            }
        }
        cache.prune(now);
        self.plan(cache);
        stored
    }

    /// Takes in a node's refusal of the next call. Returns whether to go on; otherwise the SDK reports it.
    pub fn refused(&mut self, cache: &mut Cache, reason: Reason, now: Timestamp) -> bool {
        match self.calls.pop_front() {
            // Release 0.3.0 lists nothing for a token for known ids, and a scope may end within the radius.
            Some(Call::ListAnchors(request))
                if GONE.contains(&reason)
                    || [Reason::PermissionDenied, Reason::NotFinalized].contains(&reason) =>
            {
                note_listed(cache, &request, now);
                true
            }
            Some(Call::GetFeatureMap(_)) if reason == Reason::PermissionDenied => {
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
    ) -> Vec<v1::Anchor> {
        let mut anchors = Vec::new();
        for v1::BatchGetAnchorsResult { id, result } in response.results {
            match result {
                Some(Item::Anchor(anchor)) => anchors.push(anchor),
                Some(Item::Error(error)) => match Reason::from_wire(&error.reason) {
                    Some(reason) if GONE.contains(&reason) => {
                        id.parse().into_iter().for_each(|id| cache.remove(id));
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
        self.listed += page.anchors.len();
        if page.next_page_token.is_empty() || LISTED_MAX <= self.listed {
            self.listed = 0;
            note_listed(cache, request, now);
        } else {
            let next =
                v1::ListAnchorsRequest { page_token: page.next_page_token, ..request.clone() };
            self.calls.push_front(Call::ListAnchors(next));
        }
        page.anchors
    }

    /// Once the roots are read, adds the calls for their links and maps.
    fn plan(&mut self, cache: &Cache) {
        if !self.calls.is_empty() || std::mem::replace(&mut self.has_planned, true) {
            return;
        }
        let unlisted = self.unlisted.iter().filter_map(|id| cache.entries.get(id));
        let roots =
            Vec::from_iter(unlisted.filter_map(|it| Some((&*it.anchor, it.root.as_ref()?))));
        let targets = roots.iter().flat_map(|(anchor, _)| &anchor.links).map(|link| link.target);
        let targets = BTreeSet::from_iter(targets.filter(|id| !cache.entries.contains_key(id)));
        self.calls.extend(reads(targets.into_iter()));
        self.calls
            .extend(roots.iter().map(|(anchor, root)| listing(anchor, root.linked_filter.clone())));
        let mut lacking =
            Vec::from_iter(cache.entries.values().filter(|it| cache.map_of(it).is_none()));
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

fn note_listed(cache: &mut Cache, request: &v1::ListAnchorsRequest, now: Timestamp) {
    let id = request.filter.as_ref().and_then(|filter| filter.linked_to.parse().ok());
    if let Some(root) = id.and_then(|id| cache.entries.get_mut(&id)?.root.as_mut()) {
        root.listed_ms = now.0;
    }
}

fn reads(ids: impl Iterator<Item = AnchorId>) -> Vec<Call> {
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
