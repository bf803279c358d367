//! Where a request to localize looks. What the camera saw is checked in the crate `device`.

use std::collections::BTreeSet;

use anchorhold_model::AnchorId;
use bytes::Bytes;

use super::anchor::{anchor_id_from_wire, anchor_ids_from_wire};
use super::filter::FilterSpec;
use super::horizontal::horizontal_from_wire;
use super::query::{NearSpec, ReadSpec, read_from_wire};
use super::radio::radio_from_wire;
use crate::field::{Within, check_length};
use crate::floor::floor_name;
use crate::limits::{
    ACCURACY_M_MAX, LOCALIZE_ANCHOR_ACCURACY_M_MAX, LOCALIZE_CANDIDATES_MAX,
    LOCALIZE_EVIDENCE_BYTES_MAX, LOCALIZE_IDS_MAX, LOCALIZE_RANGE_M_DEFAULT, LOCALIZE_SKIP_IDS_MAX,
    REGION_RADIUS_M_MAX,
};
use crate::{FieldError, v1};

/// A request to localize, checked but for its observation.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalizeSpec {
    /// What the camera saw.
    pub observation: v1::Observation,
    /// Where to look.
    pub prior: Prior,
    /// Which anchors count. It has the request's floor.
    pub filter: FilterSpec,
    /// How to read.
    pub read: ReadSpec,
    /// Anchors that are no candidates.
    pub skipped: Vec<AnchorId>,
    /// Whether results leave out their lists of inliers.
    pub omit_inliers: bool,
    /// Whether the anchors that are linked with results are placed too.
    pub include_linked: bool,
    /// Which of those count.
    pub linked_filter: FilterSpec,
    /// Whether a miss gets no second search.
    pub first_search_only: bool,
    /// The frame's time, finite, if it is solved together with earlier ones.
    pub time_s: Option<f64>,
    /// What those have left. Only its length is checked.
    pub evidence: Bytes,
}

/// Which anchors are candidates.
#[derive(Clone, Debug, PartialEq)]
pub enum Prior {
    /// These, each once.
    Anchors(Vec<AnchorId>),
    /// Those that a search finds.
    Position(NearSpec),
    /// Those that share the most of these radio ids.
    Radio(BTreeSet<String>),
}

/// Checks a request to localize.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn localize_from_wire(request: v1::LocalizeRequest) -> Result<LocalizeSpec, FieldError> {
    let observation = request.observation.ok_or_else(|| FieldError::missing("observation"))?;
    let prior = match request.prior {
        None => {
            let problem = "must be set, one of `anchors`, `position`, `radio`";
            return Err(FieldError::invalid("prior", problem));
        }
        Some(v1::localize_request::Prior::Anchors(anchors)) => {
            check_length("anchors.ids", anchors.ids.len(), LOCALIZE_IDS_MAX, "ids")?;
            let mut ids = anchor_ids_from_wire(&anchors.ids).within("anchors")?;
            ids.sort_unstable();
            ids.dedup();
            Prior::Anchors(ids)
        }
        Some(v1::localize_request::Prior::Position(prior)) => {
            Prior::Position(position_from_wire(prior).within("position")?)
        }
        Some(v1::localize_request::Prior::Radio(radio)) => {
            Prior::Radio(radio_from_wire(radio).within("radio")?)
        }
    };
    let mut filter = FilterSpec::from_wire(request.filter).within("filter")?;
    filter.floor = (!request.floor.is_empty()).then(|| floor_name(&request.floor)).transpose()?;
    let linked_filter = FilterSpec::from_wire(request.linked_filter).within("linked_filter")?;
    if linked_filter.linked_to.is_some() {
        return Err(FieldError::invalid(
            "linked_filter.linked_to",
            "must be empty: results set it",
        ));
    }
    check_length("skip_ids", request.skip_ids.len(), LOCALIZE_SKIP_IDS_MAX, "ids")?;
    let skipped = request.skip_ids.iter().enumerate();
    let skipped =
        skipped.map(|(item, id)| anchor_id_from_wire(id).within(format_args!("skip_ids[{item}]")));
    check_length("evidence", request.evidence.len(), LOCALIZE_EVIDENCE_BYTES_MAX, "bytes")?;
    if !request.time_s.map_or(request.evidence.is_empty(), f64::is_finite) {
        return Err(FieldError::invalid("time_s", "must be finite, and set if `evidence` is"));
    }
    Ok(LocalizeSpec {
        time_s: request.time_s,
        evidence: request.evidence,
        skipped: skipped.collect::<Result<_, _>>()?,
        omit_inliers: request.omit_inliers,
        include_linked: request.include_linked,
        linked_filter,
        first_search_only: request.first_search_only,
        observation,
        prior,
        filter,
        read: read_from_wire(request.read).within("read")?,
    })
}

/// A warning if an anchor's horizontal accuracy is beyond what a search by position counts.
pub fn accuracy_warning(horizontal_m: Option<f64>) -> Option<String> {
    let accuracy_m = horizontal_m.filter(|it| LOCALIZE_ANCHOR_ACCURACY_M_MAX < *it)?;
    Some(format!(
        "the anchor's position may be {accuracy_m:.0} m off, and a resolve by position allows for only \
         {LOCALIZE_ANCHOR_ACCURACY_M_MAX} m of that, so it may miss the anchor: host it with a better fix, \
         or resolve it by id or with a larger range"
    ))
}

fn position_from_wire(prior: v1::PositionPrior) -> Result<NearSpec, FieldError> {
    if !(0.0..=ACCURACY_M_MAX).contains(&prior.accuracy_m) {
        return Err(FieldError::invalid("accuracy_m", "must be in [0, 1,000,000] meters"));
    }
    let range_m = prior.range_m.unwrap_or(LOCALIZE_RANGE_M_DEFAULT);
    if range_m == 0.0 || !(0.0..=REGION_RADIUS_M_MAX).contains(&range_m) {
        return Err(FieldError::invalid("range_m", "must be in (0, 1,000,000] meters"));
    }
    let widening = Some(v1::AccuracyWidening {
        device_accuracy_m: prior.accuracy_m,
        anchor_accuracy_m_max: Some(LOCALIZE_ANCHOR_ACCURACY_M_MAX),
    });
    let point = v1::HorizontalPoint { widening, ..prior.point() };
    let (place, horizontal) = horizontal_from_wire(point, Some(range_m))?;
    Ok(NearSpec::horizontal(place, LOCALIZE_CANDIDATES_MAX, horizontal))
}
