//! Resolves anchors from the frames of one tracking session.
//!
//! Here are the requests. `schedule` decides which frames are sent, and `track` which result is drawn.

mod schedule;
mod track;
mod floor;
mod found;
mod search;
mod exchange;
pub(crate) mod local;
#[cfg(test)]
mod traces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::link::SOURCES_RADIUS_M;
use anchorhold_proto::convert::ALIAS_PREFIX;
use anchorhold_proto::floor::floor_name;
use anchorhold_proto::limits::{LOCALIZE_IDS_MAX, LOCALIZE_SKIP_IDS_MAX};
use tokio::time::Instant;
use tonic::Code;

use self::exchange::{Calls, Exchange, Finished, InFlight};
use self::floor::Floor;
use self::found::{Found, local_pose, trusted};
use self::local::{Local, Purpose};
use self::schedule::{Needs, Outcome, Plan, Schedule};
pub use self::search::ResolverHint;
use self::search::SearchState;
use self::track::Track;
use crate::frame::{isometry, shrink_frame, transform};
use crate::v1::MissReason;
use crate::v1::localize_request::Prior;
use crate::{Axes, Client, ClientError, alias_ref, v1};

const SEARCH_INTERVAL_S: f64 = 2.0;
const REST_INTERVAL_S: f64 = 10.0;
/// The longer side of a frame at its first try: a quarter of the node's time for 640 pixels.
const SMALL_SIDE_PX: u32 = 320;

/// Finds anchors in a device's tracking frame, and corrects them as its tracking drifts or jumps.
///
/// Give it every frame: it sends few, fewer while it finds nothing, and drops results that are not trusted.
/// Pixels are sent small first. Anchors that it has found are refreshed every 10 s or 2 m, and dropped if
/// they are gone. Call [`Resolver::reset`] when the tracking session is reset.
#[derive(Debug)]
pub struct Resolver {
    client: Client,
    request: v1::LocalizeRequest,
    axes: Axes,
    places_by_space: bool,
    started: Instant,
    schedule: Schedule,
    session: Session,
    /// Set if frames are resolved on the device.
    local: Option<Arc<dyn Local>>,
    /// The device's counters at the last frame.
    news: u64,
    clears: u64,
    /// The time of the last frame that was localized for the anchors that are found.
    last_time: Duration,
}

/// What holds in one tracking frame.
#[derive(Debug, Default)]
struct Session {
    found: Found,
    /// The alias of each anchor that was found, by id; also of those that are gone since.
    seen: BTreeMap<String, String>,
    /// The same for the results of refreshes that left anchors out. The next refresh skips them.
    round: BTreeMap<String, String>,
    /// The ids and aliases that name no anchor with a map on this floor. Only refreshes ask for them.
    absent: BTreeSet<String>,
    /// Whether the last search by position or radio ids had no candidate left.
    is_exhausted: bool,
    search: SearchState,
    response: v1::LocalizeResponse,
    /// Calls that go on while the device corrects its anchors.
    in_flight: Option<InFlight>,
    /// Whether a refresh was asked for since the last plan.
    is_asked: bool,
}

impl Resolver {
    /// `request` says where to look, with its `prior` and `filter`; `include_linked` fills
    /// [`Resolver::linked`] with those that pass `linked_filter`. Its `floor` is as a first
    /// [`Resolver::set_floor`]. Its observation, time and evidence are ignored.
    pub fn new(client: &Client, request: v1::LocalizeRequest, axes: Axes) -> Self {
        let is_by_ids = matches!(request.prior, Some(Prior::Anchors(_)));
        let found = Found::new(Floor::new(&request.floor, request.filter.as_ref()));
        Self {
            client: client.clone(),
            request: v1::LocalizeRequest { observation: None, ..request },
            axes,
            places_by_space: false,
            started: Instant::now(),
            schedule: Schedule::new(SEARCH_INTERVAL_S, REST_INTERVAL_S, is_by_ids),
            session: Session { found, ..Session::default() },
            local: None,
            news: 0,
            clears: 0,
            last_time: Duration::ZERO,
        }
    }

    /// Sets the time after which a view is first searched again, and that between refreshes. With a
    /// `search_interval` of zero it does not back off, and [`Resolver::add`] always waits for the node.
    #[must_use]
    pub fn with_intervals(mut self, search_interval: Duration, rest_interval: Duration) -> Self {
        self.schedule.set_intervals(search_interval.as_secs_f64(), rest_interval.as_secs_f64());
        self
    }

    /// Lets [`Resolver::pose_of`] place any anchor of a local space by its pose. The resolved anchors of
    /// that space must have their true orientation, as from [`Resolver::pose_in`] or a survey.
    #[must_use]
    pub fn placing_by_space(self) -> Self {
        Self { places_by_space: true, ..self }
    }

    /// Forgets all results, whose poses do not hold in a new tracking frame, and the floor.
    pub fn reset(&mut self) {
        let found = Found::new(Floor::new("", self.request.filter.as_ref()));
        self.session = Session { found, ..Session::default() };
        self.schedule = self.schedule.restarted();
    }

    /// The floor that the user has named, in lower case. It is forgotten once the camera has risen or fallen by
    /// 2 m, which takes frames with gravity.
    pub fn floor(&self) -> Option<&str> {
        self.session.found.floor.name.as_deref()
    }

    /// Names the floor that the user is on, such as "3", or forgets it. Anchors with a floor are drawn only on
    /// theirs. Those that were recognized before the first name are drawn at once.
    ///
    /// # Errors
    /// If the name is blank or has over 58 bytes.
    pub fn set_floor(&mut self, floor: Option<&str>) -> Result<(), ClientError> {
        let name = floor.map(floor_name).transpose();
        let name = name.map_err(|error| ClientError::refused(error.into()))?;
        let (was_named, is_new) = (self.floor().is_some(), self.floor() != name.as_deref());
        self.session.found.set_floor(name);
        if is_new {
            self.search_anew(was_named);
        }
        Ok(())
    }

    /// Looks again for all that is not found. What earlier frames have given is void if it `has_left` a floor.
    fn search_anew(&mut self, has_left: bool) {
        let Session { found, seen, round, absent, is_exhausted, is_asked, .. } = &mut self.session;
        seen.retain(|id, _| found.tracks.contains_key(id));
        round.clear();
        absent.clear();
        (*is_exhausted, *is_asked) = (false, true);
        self.schedule.ask();
        if has_left {
            (self.session.in_flight, self.session.search) = (None, SearchState::default());
        }
    }

    /// Has the next frame sent at once, and checked for all anchors. Call it when tracking returns: it also
    /// drops the evidence of earlier frames.
    pub fn refresh(&mut self) {
        self.schedule.ask();
        (self.session.search, self.session.is_asked) = (SearchState::default(), true);
    }

    /// How near the search is to a result, from 0 to 1. It can fall, and is 1 at [`ResolverHint::Done`].
    pub fn progress(&self) -> f64 {
        if self.hint() == ResolverHint::Done { 1.0 } else { self.session.search.progress }
    }

    /// What the user should do next.
    pub fn hint(&self) -> ResolverHint {
        if self.session.found.needs_floor() {
            return ResolverHint::ChooseFloor;
        }
        let is_by_ids = matches!(self.request.prior, Some(Prior::Anchors(_)));
        let is_done = if is_by_ids { self.is_resting() } else { self.best().is_some() };
        if is_done { ResolverHint::Done } else { self.session.search.hint }
    }

    /// Whether it has found all its ids that exist or, by position or radio ids, has an anchor and the
    /// last frame added none. It is not resting while it needs a floor.
    pub fn is_resting(&self) -> bool {
        let Session { found, seen, absent, .. } = &self.session;
        match self.ids_but(seen, absent) {
            _ if found.needs_floor() => false,
            Some(ids) => ids.is_empty() && 0 < seen.len() + absent.len(),
            None => !found.tracks.is_empty() && !self.schedule.has_added(),
        }
    }

    /// Localizes the frame if it is due, and returns [`Resolver::best`].
    ///
    /// # Errors
    /// If the frame has no `tracking_from_camera`, and as [`Client::localize`]. Earlier results stay,
    /// and later frames back off. A device that follows and holds a map keeps a node's error to itself.
    pub async fn add(
        &mut self,
        frame: v1::Observation,
    ) -> Result<Option<&v1::LocalizedAnchor>, ClientError> {
        self.add_at(frame, self.started.elapsed()).await
    }

    /// As [`Resolver::add`], for a recording: `time` is that of the frame, and must not go back.
    ///
    /// # Errors
    /// As [`Resolver::add`].
    pub async fn add_at(
        &mut self,
        frame: v1::Observation,
        time: Duration,
    ) -> Result<Option<&v1::LocalizedAnchor>, ClientError> {
        let Some(pose) = frame.tracking_from_camera.map(isometry) else {
            let problem = "the frame has no tracking_from_camera";
            return Err(ClientError::local(Code::InvalidArgument, problem));
        };
        self.take_news();
        let (position, is_waiting) = (pose.translation.vector, self.session.in_flight.is_some());
        if let Some(up) = self.axes.up(&frame)
            && self.session.found.move_to(position, up, is_waiting)
        {
            self.search_anew(true);
        }
        if self.session.in_flight.as_ref().is_some_and(InFlight::is_finished) {
            self.wait().await?;
        }
        let (needs, is_free) = (self.needs(), self.session.in_flight.is_none());
        let plan = if is_free { self.schedule.plan(time.as_secs_f64(), pose, needs) } else { None };
        if let Some(plan) = plan {
            if plan.is_refresh || !plan.is_search {
                self.last_time = time;
            }
            self.session.is_asked = false;
            let is_search = plan.is_search && !self.is_resting();
            let exchange = Exchange {
                client: self.client.clone(),
                local: self.local.clone(),
                purpose: if is_search { Purpose::Search } else { Purpose::Refresh },
                plan,
                request: self.request_for(&plan),
                schedule: self.schedule.clone(),
                evidence: self.session.search.take_evidence(),
            };
            self.run(exchange.start(self.axes.prepare(frame))).await?;
        } else {
            self.follow(frame, time).await?;
        }
        Ok(self.best())
    }

    /// Takes in what some calls have given, and returns the calls that follow.
    fn finish(&mut self, finished: Finished) -> Result<Option<Calls>, ClientError> {
        let (exchange, response) = match finished {
            Finished::Localized(done) => *done,
            Finished::Read(read) => {
                let Session { found, seen, response, .. } = &mut self.session;
                found.update(read);
                // An anchor that went with its map on the device still exists, so the search goes on.
                if response.misses.iter().any(|miss| miss.reason() == MissReason::NotTried) {
                    seen.retain(|id, _| found.tracks.contains_key(id));
                }
                return Ok(None);
            }
        };
        let Exchange { plan, schedule, .. } = exchange;
        self.schedule = schedule;
        let outcome = response.map(|response| {
            self.session.search.keep_evidence(&response);
            self.accept(response, &plan)
        });
        match &outcome {
            Ok(outcome) => self.schedule.record(plan, *outcome),
            Err(_) => self.schedule.fail(&plan),
        }
        if self.session.is_asked {
            self.refresh();
        }
        Ok((outcome?.has_added || plan.is_refresh).then(|| self.read_others(plan.is_refresh)))
    }

    /// For each resolved anchor, the result with the most inliers among the last ones that agree. Draw
    /// the anchor at its `tracking_from_anchor`.
    pub fn anchors(&self) -> impl Iterator<Item = &v1::LocalizedAnchor> {
        self.session.found.shown().map(|(_, track)| track.drawn())
    }

    /// The one of [`Resolver::anchors`] with the most inliers.
    pub fn best(&self) -> Option<&v1::LocalizedAnchor> {
        self.anchors().max_by_key(|found| track::inliers(found))
    }

    /// The anchors that are one link away from a resolved one, and are not resolved themselves.
    pub fn linked(&self) -> impl Iterator<Item = &v1::LinkedAnchor> {
        self.session.found.linked.iter()
    }

    /// Where to draw an anchor, if it is resolved or linked to one that is, or else as
    /// [`Resolver::placing_by_space`] says.
    pub fn pose_of(&self, anchor: &v1::Anchor) -> Option<v1::RigidTransform> {
        let by_space = || {
            let (space, at) = local_pose(anchor).filter(|_| self.places_by_space)?;
            Some(self.session.found.space_pose(space)? * at)
        };
        self.session.found.pose_of(anchor).or_else(by_space).map(|it| transform(&it))
    }

    /// The origin of a local space in the tracking frame, by the nearest of its anchors that were seen last.
    pub fn space_pose(&self, space: u32) -> Option<v1::RigidTransform> {
        self.session.found.space_pose(space).map(|it| transform(&it))
    }

    /// The pose in a local space for a new anchor that is at `at` in the tracking frame.
    pub fn pose_in(&self, space: u32, at: v1::RigidTransform) -> Option<v1::Pose> {
        let pose = self.session.found.space_pose(space)?.inv_mul(&isometry(at));
        let ([x_m, y_m, z_m], orientation) =
            (pose.translation.vector.into(), transform(&pose).orientation);
        let local = v1::LocalPose { space, x_m, y_m, z_m, orientation };
        Some(v1::Pose { frame: Some(v1::pose::Frame::Local(local)) })
    }

    /// The response to the last frame that was sent: its misses and untrusted results say why nothing is
    /// resolved.
    pub fn last_response(&self) -> &v1::LocalizeResponse {
        &self.session.response
    }

    fn needs(&self) -> Needs {
        let Session { found, absent, is_exhausted, .. } = &self.session;
        let tracks = || found.tracks.values();
        let has_anchors = !found.tracks.is_empty();
        let has_candidates = match self.ids_but(&self.settled(), absent) {
            Some(ids) => !ids.is_empty(),
            None => !has_anchors || !is_exhausted || tracks().any(|it| it.is_stale),
        };
        Needs { has_anchors, has_candidates, has_doubts: tracks().any(Track::has_doubt) }
    }

    /// The anchors that a search skips.
    fn settled(&self) -> BTreeMap<String, String> {
        let mut seen = self.session.seen.clone();
        seen.retain(|id, _| self.session.found.tracks.get(id).is_none_or(|it| !it.is_stale));
        seen
    }

    /// The request's ids and aliases, if it has such, without those of `anchors` and without `names`.
    fn ids_but(
        &self,
        anchors: &BTreeMap<String, String>,
        names: &BTreeSet<String>,
    ) -> Option<Vec<String>> {
        let Some(Prior::Anchors(wanted)) = &self.request.prior else { return None };
        let is_open = |given: &&String| {
            let name = lowercase_id(given);
            let is_known = anchors.contains_key(&name) || anchors.values().any(|it| *it == name);
            !is_known && !names.contains(&name) && !self.request.skip_ids.contains(given)
        };
        Some(wanted.ids.iter().filter(is_open).cloned().collect())
    }

    /// The app's request, with the present floor.
    fn query(&self) -> v1::LocalizeRequest {
        let floor = self.floor().unwrap_or_default().to_owned();
        v1::LocalizeRequest { floor, ..self.request.clone() }
    }

    fn request_for(&self, plan: &Plan) -> v1::LocalizeRequest {
        let (Session { found, round, absent, .. }, none) = (&self.session, BTreeSet::new());
        let skipped = if plan.is_refresh { round.clone() } else { self.settled() };
        let tracks = found.tracks.iter();
        let ids = if !plan.is_search && !plan.is_refresh {
            let doubted = tracks.filter(|(_, track)| track.has_doubt()).take(LOCALIZE_IDS_MAX);
            doubted.map(|(id, _)| id.clone()).collect()
        } else if let Some(ids) =
            self.ids_but(&skipped, if plan.is_refresh { &none } else { absent })
        {
            ids
        } else if !plan.is_search && found.tracks.len() <= LOCALIZE_IDS_MAX {
            tracks.map(|(id, _)| id.clone()).filter(|id| !skipped.contains_key(id)).collect()
        } else {
            Vec::new()
        };
        let mut request = self.query();
        if ids.is_empty() {
            let room = LOCALIZE_SKIP_IDS_MAX.saturating_sub(request.skip_ids.len());
            request.skip_ids.extend(skipped.into_keys().take(room));
        } else {
            request.prior = Some(Prior::Anchors(v1::AnchorIds { ids }));
        }
        request
    }

    fn accept(&mut self, response: v1::LocalizeResponse, plan: &Plan) -> Outcome {
        let session = &mut self.session;
        // The hint of a refresh may be about an anchor that is found already.
        if plan.is_search && (!plan.is_refresh || session.found.tracks.is_empty()) {
            session.search.advise(&response);
        }
        let outcome =
            Outcome { is_cut: response.truncated, ..session.found.keep(&response, &plan.pose) };
        if outcome.has_jumped {
            session.search = SearchState::default();
        }
        let names = || trusted(&response).map(|it| (it.id.clone(), alias_ref(&it.alias)));
        session.seen.extend(names());
        if plan.is_search {
            let is_none = |miss: &v1::LocalizeMiss| miss.reason() == MissReason::NoCandidates;
            session.is_exhausted = response.misses.iter().any(is_none);
        }
        let round_before = session.round.len();
        if plan.is_refresh {
            session.absent.clear();
            session.round.extend(names());
        }
        let absent = response.misses.iter().filter(|miss| is_absent(miss));
        session.absent.extend(absent.map(|miss| lowercase_id(&miss.anchor_id)));
        session.response = response;
        // If one response cannot hold all anchors in view, they are refreshed in turns.
        let has_more = outcome.is_cut
            && (round_before + 1..=LOCALIZE_SKIP_IDS_MAX).contains(&self.session.round.len())
            && self
                .ids_but(&self.session.round, &BTreeSet::new())
                .is_none_or(|ids| !ids.is_empty());
        if plan.is_refresh && !has_more {
            self.session.round.clear();
        }
        outcome
    }

    /// Reads the anchors that the last response does not have. After an error the next refresh does.
    fn read_others(&self, is_refresh: bool) -> Calls {
        let Session { found, response, .. } = &self.session;
        let truncated = trusted(response).filter(|_| response.linked_truncated);
        let listings = truncated.map(|via| linked_to(via, &self.request)).collect();
        let mut ids = if is_refresh { found.ids_missing_from(response) } else { Vec::new() };
        let gone = self.local.as_ref().map(|local| local.take_known(&mut ids)).unwrap_or_default();
        let request = v1::BatchGetAnchorsRequest { ids, read: self.request.read.clone() };
        exchange::read(self.client.clone(), listings, request, gone)
    }
}

/// Lists the anchors that link to `via`.
fn linked_to(via: &v1::Anchor, request: &v1::LocalizeRequest) -> v1::ListAnchorsRequest {
    let center = via.pose.and_then(|pose| pose.frame).map(|frame| match frame {
        v1::pose::Frame::Geo(v1::GeoPose { latitude_deg, longitude_deg, height_m, .. }) => {
            v1::sphere::Center::Geo(v1::GeoPoint { latitude_deg, longitude_deg, height_m })
        }
        v1::pose::Frame::Local(v1::LocalPose { space, x_m, y_m, z_m, .. }) => {
            v1::sphere::Center::Local(v1::LocalPoint { space, x_m, y_m, z_m })
        }
    });
    let shape = v1::region::Shape::Sphere(v1::Sphere { center, radius_m: SOURCES_RADIUS_M });
    v1::ListAnchorsRequest {
        region: Some(v1::Region { shape: Some(shape) }),
        filter: Some(v1::Filter {
            linked_to: via.id.clone(),
            ..request.linked_filter.clone().unwrap_or_default()
        }),
        page_size: u32::MAX,
        read: request.read.clone(),
        ..Default::default()
    }
}

fn is_absent(miss: &v1::LocalizeMiss) -> bool {
    use MissReason::{AnchorNotFound, NoLandmarkMap, OtherFloor};
    matches!(miss.reason(), AnchorNotFound | NoLandmarkMap | OtherFloor)
}

fn needs_larger_frame(response: &v1::LocalizeResponse) -> bool {
    use MissReason::{DescriptorKind, InvalidFrame, NoCandidates};
    let is_of_any_size = |miss: &v1::LocalizeMiss| {
        is_absent(miss) || matches!(miss.reason(), NoCandidates | DescriptorKind | InvalidFrame)
    };
    if response.anchors.is_empty() {
        return !response.misses.iter().all(is_of_any_size);
    }
    trusted(response).next().is_none()
}

/// An id as responses spell it. An alias stays as it is.
pub(crate) fn lowercase_id(name: &str) -> String {
    if name.starts_with(ALIAS_PREFIX) { name.to_owned() } else { name.to_ascii_lowercase() }
}
