//! Searches maps for a frame, and puts the findings into the API's form.

use anchorhold_localization::sequence::{self, Step};
use anchorhold_localization::{
    Candidate, Depth, Doubt, FeatureKind, Findings, Localization, LocalizeConfig, Query, Search,
    Trust, Votes,
};
use anchorhold_mapping::BLANK;
use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::v1;
use nalgebra::Isometry3;

use crate::convert::{kind_to_wire, localization_to_wire, miss_to_wire};
use crate::evidence::{self, Evidence};

/// Equal requests get equal answers, on every replica and device.
const SEED: u64 = 0;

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

/// Runs a search, and judges its poses. `None` if it was stopped before it had found one.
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
    respond(&findings, query, &|at| (maps[at].0, maps[at].1), evidence, should_stop)
}

/// Judges the findings of a search. `tried` gives the anchor and the map of each index in them.
pub(crate) fn respond<'m>(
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
    let mut judge = Judge { query, tried, findings, evidence, updates: Vec::new() };
    // Judging the first pose in a map takes tens of milliseconds.
    let in_time =
        findings.found.iter().enumerate().take_while(|(at, _)| *at == 0 || !should_stop());
    let mut anchors = Vec::from_iter(in_time.map(|(_, (at, found))| judge.result(*at, found)));
    let complete = !findings.stopped && anchors.len() == findings.found.len();
    let mut misses = Vec::new();
    for (at, why) in &findings.misses {
        let may_solve =
            why.fault.is_none() && anchors.len() < Search::RESULTS_MAX && !should_stop();
        let step = may_solve.then(|| judge.carry(*at, None)).flatten().unwrap_or_default();
        let own = miss_to_wire(tried(*at).0.id, why);
        match (step.trusted, step.doubt) {
            (Some(found), _) => anchors.push(judge.to_wire(*at, &found, None)),
            (None, Some(doubt)) => {
                let (reason, message) = (v1::MissReason::Inconsistent.into(), doubt.to_string());
                misses.push(v1::LocalizeMiss { reason, message, ..own });
            }
            (None, None) => misses.push(own),
        }
    }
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

/// Weighs what a frame gives by itself against what it gives with the frames before it.
struct Judge<'a, 'm> {
    query: &'a Query,
    tried: &'a dyn Fn(usize) -> (&'m Anchor, Candidate<'m>),
    findings: &'a Findings,
    evidence: Option<&'a Evidence>,
    updates: Vec<u8>,
}

impl Judge<'_, '_> {
    /// The result for a map in which the frame has a pose by itself.
    fn result(&mut self, at: usize, single: &Localization) -> v1::LocalizedAnchor {
        let step = self.carry(at, Some(single));
        if let Some(found) = step.as_ref().and_then(|step| step.trusted.as_ref()) {
            return self.to_wire(at, found, None);
        }
        let doubt = Trust::of(self.query, (self.tried)(at).1.map, single).doubt;
        let doubt = doubt.or_else(|| step.or_else(|| self.step(at, Some(single)))?.doubt);
        self.to_wire(at, single, doubt)
    }

    /// Solves with the request's evidence, if it has any, and notes the update.
    fn carry(&mut self, at: usize, single: Option<&Localization>) -> Option<Step> {
        let step = self.evidence.and_then(|_| self.step(at, single))?;
        let (anchor, Candidate { map, .. }) = (self.tried)(at);
        self.updates.extend_from_slice(&evidence::update(anchor, map, &step.rays, step.places));
        Some(step)
    }

    fn step(&self, at: usize, single: Option<&Localization>) -> Option<Step> {
        let (anchor, candidate) = (self.tried)(at);
        let (_, matches) = self.findings.matches.iter().find(|(tried, _)| *tried == at)?;
        let earlier = self.evidence.map(|it| (it.rays(anchor, candidate.map), it.time_s()));
        let (rays, time_s) = earlier.unwrap_or_default();
        sequence::step(self.query, candidate, matches, single, &rays, time_s)
    }

    fn to_wire(
        &self,
        at: usize,
        found: &Localization,
        doubt: Option<Doubt>,
    ) -> v1::LocalizedAnchor {
        let (anchor, Candidate { map, .. }) = (self.tried)(at);
        v1::LocalizedAnchor {
            map_share_in_view: Trust::share_in_view(self.query, map, found),
            trusted: doubt.is_none(),
            warning: doubt.map(|doubt| doubt.to_string()).unwrap_or_default(),
            descriptor_kind: kind_to_wire(self.query.features().feature_kind()),
            ..localization_to_wire(anchor, found)
        }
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
