//! Answers `Localize` from a device's cache, or says that a node should be asked.
//!
//! Invariant: as on a node, every anchor that a request names, and does not skip, is a result or a miss.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_localization::{Candidate, Depth, LocalizeConfig, Query, check_tracked_frame};
use anchorhold_mapping::is_blank;
use anchorhold_model::{AccountNumber, Alias, Anchor, AnchorId, Timestamp};
use anchorhold_proto::convert::{AnchorRef, FilterSpec, LocalizeSpec, Prior, localize_from_wire};
use anchorhold_proto::v1::MissReason;
use anchorhold_proto::{FieldError, v1};

use crate::cache::{Cache, Entry, Map};
use crate::convert::observation_from_wire;
use crate::evidence::Evidence;
use crate::ranking::RankedSearch;
use crate::search::{self, blame_blank_image, general_miss, miss};
use crate::{frame, jpeg, links};

/// A search makes the signatures of about twelve hosted maps.
const ENCODED_LANDMARKS_MAX: usize = 65_536;
const ABSENT: &str = "there is no such anchor with a map, or it does not pass the filter";

/// When a frame that gives no trusted pose on the device goes to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// It stays on the device.
    Never,
    /// If the node may have candidates that the device lacks: the frame refreshes anchors that were found.
    IfMapsLack,
    /// In any case: the frame looks for anchors, and a node finds more in other light.
    Always,
}

/// Checks a request but for its observation. Also returns the aliases in it that `id_of` does not know.
pub(crate) fn check(
    mut request: v1::LocalizeRequest,
    id_of: impl Fn(&Alias) -> Option<AnchorId>,
) -> Result<(LocalizeSpec, Vec<String>), FieldError> {
    // The slot of an alias is an id that no anchor has.
    let mut slots = Vec::new();
    let mut replace = |names: &mut Vec<String>| {
        let mut unknown = Vec::new();
        for name in names {
            let Ok(AnchorRef::Alias(alias)) = AnchorRef::from_wire(name) else { continue };
            let (id, slot) = (id_of(&alias), alias.slot(AccountNumber(1)));
            let given = std::mem::replace(name, id.unwrap_or(slot).to_string());
            unknown.extend(id.is_none().then_some(given));
            slots.push(slot);
        }
        unknown
    };
    let (skipped, mut unknown) = (replace(&mut request.skip_ids), Vec::new());
    if let Some(v1::localize_request::Prior::Anchors(named)) = &mut request.prior {
        unknown = replace(&mut named.ids);
    }
    unknown.retain(|alias| !skipped.contains(alias));
    let mut spec = localize_from_wire(request)?;
    spec.filter.use_current_dialect().map_err(|error| error.within("filter"))?;
    spec.linked_filter.use_current_dialect().map_err(|error| error.within("linked_filter"))?;
    spec.skipped.append(&mut slots);
    Ok((spec, unknown))
}

impl Cache {
    /// The response to a request of `Localize` among the maps that are held. `None` if a node should answer.
    ///
    /// # Errors
    /// If the request is invalid.
    pub fn localize(
        &mut self,
        request: v1::LocalizeRequest,
        fallback: Fallback,
        now: Timestamp,
    ) -> Result<Option<v1::LocalizeResponse>, FieldError> {
        self.prune(now);
        let (spec, mut lacking) = check(request, |name| {
            let has_it = |it: &&Entry| it.anchor.alias.as_ref() == Some(name);
            self.visible().find(has_it).map(|entry| entry.anchor.id)
        })?;
        let (maps, mut named) = (self.candidates(&spec), Vec::new());
        if let Prior::Anchors(ids) = &spec.prior {
            named.extend(ids.iter().filter(|id| !spec.skipped.contains(id)));
        }
        let is_held = |id: &AnchorId| maps.iter().any(|(anchor, _)| anchor.id == *id);
        lacking.extend(named.iter().filter(|id| !is_held(id)).map(AnchorId::to_string));
        let may_lack = !lacking.is_empty() || !matches!(spec.prior, Prior::Anchors(_));
        let evidence = spec.time_s.map(|time_s| Evidence::decode(time_s, &spec.evidence));
        let response = compare(&spec, &maps, evidence.as_ref());
        let mut response = response.map_err(|error| error.within("observation"))?;
        if let Some(evidence) = evidence {
            evidence.finish(&std::mem::take(&mut response.evidence), &mut response);
        }
        let asks_node =
            fallback == Fallback::Always || fallback == Fallback::IfMapsLack && may_lack;
        if asks_node && !response.anchors.iter().any(|found| found.trusted) {
            return Ok(None);
        }
        let untried =
            untried(&maps, &response).into_iter().filter(|(it, _)| named.contains(&it.id));
        let why = "other anchors ranked higher: ask again without those that were found";
        let untried = Vec::from_iter(
            untried.map(|(it, _)| miss(it.id, MissReason::NotTried, why.to_owned())),
        );
        response.truncated |= !untried.is_empty() || asks_node && may_lack;
        response.misses.extend(untried);
        let misses = lacking.iter().map(|it| self.miss_without_map(it, &spec.filter, asks_node));
        response.misses.extend(misses);
        lacking.retain(|name| !self.fails_filter(name, &spec.filter));
        if !lacking.is_empty() {
            self.unsearched = lacking;
        }
        if response.anchors.is_empty() && response.misses.is_empty() {
            let why =
                "the device has no other map for this query: download while there is a network";
            response.misses.push(general_miss(MissReason::NoCandidates, why.to_owned()));
        }
        search::check_floors(&spec.filter, &mut response);
        self.add_linked(spec.include_linked.then_some(&spec.linked_filter), &mut response);
        Ok(Some(response))
    }

    /// A resolver stops searching for an anchor that is not found, and goes on for one that is not tried.
    fn miss_without_map(
        &self,
        name: &str,
        filter: &FilterSpec,
        asks_node: bool,
    ) -> v1::LocalizeMiss {
        if let Some(miss) = self.anchor_named(name).and_then(|it| search::floor_miss(filter, it)) {
            return v1::LocalizeMiss { anchor_id: name.to_owned(), ..miss };
        }
        let lack = self.map_state(name).lack().filter(|_| !self.fails_filter(name, filter));
        let may_exist = asks_node || lack.is_some();
        let reason = if may_exist { MissReason::NotTried } else { MissReason::AnchorNotFound };
        let message = lack.unwrap_or(ABSENT).to_owned();
        v1::LocalizeMiss { anchor_id: name.to_owned(), ..general_miss(reason, message) }
    }

    fn candidates(&self, spec: &LocalizeSpec) -> Vec<(&Anchor, &Map)> {
        let is_meant = |anchor: &Anchor| match &spec.prior {
            Prior::Anchors(ids) => ids.contains(&anchor.id),
            Prior::Position(near) => {
                near.place.space() == anchor.pose.space()
                    && near.horizontal.is_some_and(|it| it.accepts(near.place.position(), anchor))
            }
            Prior::Radio(ids) => anchor.tags.iter().any(|tag| ids.contains(tag)),
        };
        let held = self.visible().filter_map(|it| Some((&*it.anchor, self.map_of(it)?)));
        held.filter(|(it, _)| {
            is_meant(it) && spec.filter.passes(it) && !spec.skipped.contains(&it.id)
        })
        .collect()
    }

    /// Fills `linked` with the anchors that pass, if there is a filter, and notes which anchors are in use.
    fn add_linked(&mut self, filter: Option<&FilterSpec>, response: &mut v1::LocalizeResponse) {
        let resolved = links::resolved(response);
        let is_linked = |anchor: &Anchor| {
            resolved
                .iter()
                .any(|(via, _)| via.link_to(anchor.id).or(anchor.link_to(via.id)).is_some())
        };
        let anchors = self.visible().map(|entry| &entry.anchor);
        let linked =
            anchors.filter(|it| filter.is_some_and(|filter| filter.passes(it)) && is_linked(it));
        let linked = BTreeMap::from_iter(linked.map(|anchor| (anchor.id, Arc::clone(anchor))));
        let used = linked.keys().copied().chain(resolved.iter().map(|(anchor, _)| anchor.id));
        used.for_each(|id| self.note_use(id));
        links::place(&resolved, linked, response);
    }
}

/// Searches the maps. If that finds nothing, searches those that were not tried more thoroughly.
fn compare(
    spec: &LocalizeSpec,
    maps: &[(&Anchor, &Map)],
    evidence: Option<&Evidence>,
) -> Result<v1::LocalizeResponse, FieldError> {
    let mut observation = spec.observation.clone();
    jpeg::check(&observation)?;
    let candidates = u32::try_from(maps.len()).unwrap_or(u32::MAX);
    let mut response = v1::LocalizeResponse { candidates, complete: true, ..Default::default() };
    if let Err(fault) = check_tracked_frame(&observation_from_wire(&observation)?) {
        let of_map =
            |(it, _): &(&Anchor, _)| miss(it.id, MissReason::InvalidFrame, fault.to_string());
        return Ok(v1::LocalizeResponse { misses: maps.iter().map(of_map).collect(), ..response });
    }
    if maps.is_empty() {
        return Ok(response);
    }
    jpeg::into_pixels(&mut observation)?;
    let is_blank = is_blank(&observation.pixels);
    let query = observation_from_wire(&frame::without_image(observation)?)?;
    for depth in [Depth::Quick, Depth::Thorough] {
        let left = untried(maps, &response);
        if left.is_empty() || !response.anchors.is_empty() {
            break;
        }
        if depth == Depth::Thorough && spec.first_search_only {
            response.truncated = true;
            break;
        }
        let found = search_once(&query, &left, evidence, depth).unwrap_or_default();
        (response.anchors, response.truncated) = (found.anchors, found.truncated);
        response.misses.extend(found.misses);
        response.evidence = [response.evidence, found.evidence].concat().into();
    }
    if is_blank {
        blame_blank_image(&mut response.misses);
    }
    for found in &mut response.anchors {
        search::finish(found, query.tracking_from_camera(), spec.omit_inliers);
    }
    Ok(response)
}

fn search_once(
    query: &Query,
    maps: &[(&Anchor, &Map)],
    evidence: Option<&Evidence>,
    depth: Depth,
) -> Option<v1::LocalizeResponse> {
    let config = LocalizeConfig::default();
    let load = |at: usize| {
        let (anchor, Map { map, gravity, .. }) = maps[at];
        Some((anchor, Candidate { map, gravity: *gravity }))
    };
    let ranked = RankedSearch {
        search: &search::begin(query, &config, depth, &|| false),
        query,
        should_stop: &|| false,
        evidence,
        candidates: &Vec::from_iter(maps.iter().map(|(anchor, map)| (*anchor, &map.sketch))),
        load: &load,
        encoded_landmarks_max: ENCODED_LANDMARKS_MAX,
    };
    ranked.run()
}

/// Those that are neither a result nor a miss.
fn untried<'a>(
    maps: &[(&'a Anchor, &'a Map)],
    response: &v1::LocalizeResponse,
) -> Vec<(&'a Anchor, &'a Map)> {
    let found = response.anchors.iter().filter_map(|found| Some(&found.anchor.as_ref()?.id));
    let tried = found.chain(response.misses.iter().map(|miss| &miss.anchor_id));
    let tried: Vec<AnchorId> = tried.filter_map(|id| id.parse().ok()).collect();
    maps.iter().copied().filter(|(anchor, _)| !tried.contains(&anchor.id)).collect()
}
