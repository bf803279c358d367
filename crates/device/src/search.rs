//! Searches maps for a frame, and puts the findings into the API's form.

use anchorhold_localization::sequence::{self, Step};
use anchorhold_localization::visit::{self, Verdict};
use anchorhold_localization::{
    Candidate, Depth, Doubt, FeatureKind, Findings, FrameFault, Localization, LocalizeConfig,
    Match, Miss, Query, Search, Trust, Votes,
};
use anchorhold_mapping::BLANK;
use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::convert::{FilterSpec, transform_from_wire, transform_to_wire};
use anchorhold_proto::floor::fits_floor;
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::v1;
use nalgebra::Isometry3;

use crate::convert::{kind_to_wire, localization_to_wire, miss_to_wire};
use crate::evidence::{self, Evidence};

/// Equal requests get equal answers, on every replica and device.
const SEED: u64 = 0;
const NEEDS_FLOOR: &str = "the anchor has a floor, and like floors look the same: ask the user for \
                           the floor, and name it in `floor` or by a filter's tag such as `floor:3`";

/// An anchor, its map, and the votes that the map has from a preselection.
pub type Ranked<'a> = (&'a Anchor, Candidate<'a>, Votes);

/// The search for a frame.
pub fn begin<'a>(
    query: &'a Query,
    config: &'a LocalizeConfig,
    depth: Depth,
    should_stop: &'a dyn Fn() -> bool,
) -> Search<'a> {
    Search::new(query, config, depth, SEED, should_stop)
}

/// Runs a search, and judges its poses. `None` if it was stopped before it had one to give.
///
/// With `evidence`, the response's `evidence` holds the updates for [`Evidence::finish`].
pub fn run(
    search: &Search<'_>,
    query: &Query,
    maps: &[Ranked<'_>],
    evidence: Option<&Evidence>,
    should_stop: &dyn Fn() -> bool,
) -> Option<v1::LocalizeResponse> {
    let findings = search.run(&Vec::from_iter(maps.iter().map(|(_, map, votes)| (*map, *votes))));
    respond(search, &findings, query, &|at| (maps[at].0, maps[at].1), evidence, should_stop)
}

/// Judges the findings of a search. `tried` gives the anchor and the map of each index in them.
pub(crate) fn respond<'m>(
    search: &Search<'_>,
    findings: &Findings,
    query: &Query,
    tried: &dyn Fn(usize) -> (&'m Anchor, Candidate<'m>),
    evidence: Option<&Evidence>,
    should_stop: &dyn Fn() -> bool,
) -> Option<v1::LocalizeResponse> {
    if findings.stopped && findings.found.is_empty() {
        return None;
    }
    // ALIKED also matches places that are only alike, and the limits were chosen for SIFT.
    let evidence = evidence.filter(|_| query.features().feature_kind() == FeatureKind::RootSift);
    let mut judge =
        Judge { search, query, evidence, should_stop, updates: Vec::new(), stopped: false };
    let mut verdict_of = |at: usize, outcome| {
        let (anchor, candidate) = tried(at);
        judge.verdict(Tried { anchor, candidate, matches: matches_in(findings, at), outcome })
    };
    let (mut anchors, mut misses) = (Vec::new(), Vec::new());
    // Judging the first pose in a map takes tens of milliseconds.
    let in_time =
        findings.found.iter().enumerate().take_while(|(at, _)| *at == 0 || !should_stop());
    for (_, (at, found)) in in_time {
        let Verdict { pose, doubt } = verdict_of(*at, Ok(found));
        anchors.extend(pose.map(|pose| to_wire(query, tried(*at), &pose, doubt)));
    }
    let mut complete = !findings.stopped && anchors.len() == findings.found.len();
    for (at, why) in &findings.misses {
        let is_late = should_stop();
        complete &= !(is_late && tried(*at).1.map.is_extended());
        let may_solve = anchors.len() < Search::RESULTS_MAX && !is_late;
        let verdict = if may_solve { verdict_of(*at, Err(why)) } else { Verdict::default() };
        let own = miss_to_wire(tried(*at).0.id, why);
        match (verdict.pose, verdict.doubt) {
            (Some(found), doubt) => anchors.push(to_wire(query, tried(*at), &found, doubt)),
            (None, Some(doubt)) => {
                let (reason, message) = (v1::MissReason::Inconsistent.into(), doubt.to_string());
                misses.push(v1::LocalizeMiss { reason, message, ..own });
            }
            (None, None) => misses.push(own),
        }
    }
    // A pose that there was no time to judge must not read as a miss.
    if judge.stopped && anchors.is_empty() && !findings.found.is_empty() {
        return None;
    }
    complete &= !judge.stopped;
    anchors.sort_by_key(|found| std::cmp::Reverse(found.inliers));
    Some(v1::LocalizeResponse {
        anchors,
        misses,
        truncated: !complete || findings.is_full,
        complete,
        evidence: judge.updates.into(),
        ..Default::default()
    })
}

fn matches_in(findings: &Findings, at: usize) -> Option<&[Match]> {
    findings.matches.iter().find(|(tried, _)| *tried == at).map(|(_, matches)| &matches[..])
}

/// What a search has found in one map.
#[derive(Clone, Copy)]
struct Tried<'a> {
    anchor: &'a Anchor,
    candidate: Candidate<'a>,
    /// `None` if the map is of another kind.
    matches: Option<&'a [Match]>,
    outcome: Result<&'a Localization, &'a Miss>,
}

/// Weighs what a frame gives by itself against what it gives with the frames before it.
struct Judge<'a> {
    search: &'a Search<'a>,
    query: &'a Query,
    evidence: Option<&'a Evidence>,
    should_stop: &'a dyn Fn() -> bool,
    updates: Vec<u8>,
    /// Whether time ran out before an earlier map was judged.
    stopped: bool,
}

impl Judge<'_> {
    /// The verdict in an anchor's map, and in that map as it was before it was extended.
    fn verdict(&mut self, tried: Tried<'_>) -> Verdict {
        let whole = self.in_one_map(tried);
        let is_mirrored = tried.outcome.is_err_and(|why| why.fault == Some(FrameFault::Mirrored));
        if is_mirrored || tried.matches.is_none() {
            return whole;
        }
        let (query, should_stop) = (self.query, self.should_stop);
        let mut is_contested = false;
        let mut earlier = |map: Candidate<'_>| {
            let verdict = self.in_earlier(tried.anchor, map)?;
            is_contested |= verdict.trusted().is_some();
            Some(verdict)
        };
        let chosen = visit::choose(query, tried.candidate, &whole, &mut earlier, should_stop);
        self.stopped |= chosen.is_none();
        // If there was no time to weigh an earlier map's pose against the whole map's, neither is given.
        chosen.unwrap_or(if is_contested { Verdict::default() } else { whole })
    }

    /// `None` if the search was stopped.
    fn in_earlier(&mut self, anchor: &Anchor, candidate: Candidate<'_>) -> Option<Verdict> {
        if (self.should_stop)() {
            return None;
        }
        // Unlike `run`, this does not test a weak miss for a mirror image, which the whole map has done.
        let findings = self.search.run_in_order(&[(0, Votes::default())], 1, &|_| Some(candidate));
        let found = findings.found.first().map(|(_, found)| Ok(found));
        let Some(outcome) = found.or_else(|| findings.misses.first().map(|(_, why)| Err(why)))
        else {
            return (!findings.stopped).then(Verdict::default);
        };
        let matches = matches_in(&findings, 0);
        Some(self.in_one_map(Tried { anchor, candidate, matches, outcome }))
    }

    fn in_one_map(&mut self, tried: Tried<'_>) -> Verdict {
        if tried.outcome.is_err_and(|why| why.fault.is_some()) {
            return Verdict::default();
        }
        let step = self.carry(tried);
        if let Some(found) = step.as_ref().and_then(|step| step.trusted.clone()) {
            return Verdict { pose: Some(found), doubt: None };
        }
        let Ok(single) = tried.outcome else {
            return Verdict { pose: None, doubt: step.and_then(|step| step.doubt) };
        };
        let doubt = Trust::of(self.query, tried.candidate.map, single).doubt;
        let doubt = doubt.or_else(|| step.or_else(|| self.step(tried))?.doubt);
        Verdict { pose: Some(single.clone()), doubt }
    }

    /// Solves with the request's evidence, if it has any, and notes the update.
    fn carry(&mut self, tried: Tried<'_>) -> Option<Step> {
        let step = self.evidence.and_then(|_| self.step(tried))?;
        let update = evidence::update(tried.anchor, tried.candidate.map, &step.rays, step.places);
        self.updates.extend_from_slice(&update);
        Some(step)
    }

    fn step(&self, Tried { anchor, candidate, matches, outcome }: Tried<'_>) -> Option<Step> {
        let earlier = self.evidence.map(|it| (it.rays(anchor, candidate.map), it.time_s()));
        let (rays, time_s) = earlier.unwrap_or_default();
        sequence::step(self.query, candidate, matches?, outcome.ok(), &rays, time_s)
    }
}

fn to_wire(
    query: &Query,
    (anchor, Candidate { map, .. }): (&Anchor, Candidate<'_>),
    found: &Localization,
    doubt: Option<Doubt>,
) -> v1::LocalizedAnchor {
    v1::LocalizedAnchor {
        map_share_in_view: Trust::share_in_view(query, map, found),
        trusted: doubt.is_none(),
        warning: doubt.map(|doubt| doubt.to_string()).unwrap_or_default(),
        descriptor_kind: kind_to_wire(query.features().feature_kind()),
        ..localization_to_wire(anchor, found)
    }
}

/// Gives a result the form that the request asks for.
pub fn finish(
    found: &mut v1::LocalizedAnchor,
    tracking_from_camera: Option<Isometry3<f64>>,
    omit_inliers: bool,
) {
    if omit_inliers {
        (found.inlier_keypoints, found.inlier_landmarks) = (Vec::new(), Vec::new());
    }
    let pose = transform_from_wire(found.anchor_from_camera.unwrap_or_default());
    found.tracking_from_anchor =
        tracking_from_camera.map(|it| transform_to_wire(&(it * pose.inverse())));
}

/// Takes the trust from each pose whose anchor has a floor that the request does not name.
///
/// It follows [`Evidence::finish`], and precedes the placing of links. Until then such a pose counts as found,
/// so that no more work is spent on it.
pub fn check_floors(filter: &FilterSpec, response: &mut v1::LocalizeResponse) {
    let named = filter.named_floors();
    for found in response.anchors.iter_mut().filter(|found| found.trusted) {
        if found.anchor.as_ref().is_some_and(|anchor| !fits_floor(&anchor.tags, &named)) {
            (found.trusted, found.needs_floor) = (false, true);
            NEEDS_FLOOR.clone_into(&mut found.warning);
            response.hint = v1::ResolveHint::ChooseFloor.into();
        }
    }
}

/// The miss of a named anchor that fails a filter only by its floor. `None` for any other anchor.
pub fn floor_miss(filter: &FilterSpec, anchor: &Anchor) -> Option<v1::LocalizeMiss> {
    let floor = filter.floor.as_ref()?;
    (filter.passes_on_any_floor(anchor) && !filter.passes(anchor)).then(|| {
        miss(anchor.id, v1::MissReason::OtherFloor, format!("the anchor is not on floor {floor:?}"))
    })
}

/// A miss for which no pose was tried.
pub fn miss(id: AnchorId, reason: v1::MissReason, message: String) -> v1::LocalizeMiss {
    v1::LocalizeMiss { anchor_id: id.to_string(), reason: reason.into(), message, inliers: 0 }
}

/// A miss that is about no one anchor.
pub fn general_miss(reason: v1::MissReason, message: String) -> v1::LocalizeMiss {
    v1::LocalizeMiss { reason: reason.into(), message, ..v1::LocalizeMiss::default() }
}

/// Says in the misses of an image with one gray value that it is blank.
pub fn blame_blank_image(misses: &mut [v1::LocalizeMiss]) {
    for miss in misses.iter_mut().filter(|miss| miss.reason() == v1::MissReason::TooFewMatches) {
        miss.message = format!("the image is {BLANK}");
    }
}

/// Why an anchor's map cannot be searched, if that is so.
pub fn unusable(anchor: &Anchor) -> Option<String> {
    match &anchor.feature_map {
        None => Some("the anchor has no feature map".to_owned()),
        Some(summary) if summary.format != LANDMARK_MAP_FORMAT => Some(format!(
            "the anchor's feature map has the format {:?}, not {LANDMARK_MAP_FORMAT:?}",
            summary.format
        )),
        Some(_) => None,
    }
}
