//! `LocalizationService.HostAnchor`: builds or checks a map, and creates an anchor with it in one write.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_10;
use anchorhold_device::convert::{MapParts, kind_to_wire};
use anchorhold_model::{Anchor, AnchorId, FeatureMap, MapQuality, RequestId};
use anchorhold_proto::convert::{
    accuracy_warning, anchor_to_wire, feature_map_from_wire, pose_from_wire, read_from_wire,
    request_id_from_wire, vector_to_wire,
};
use anchorhold_proto::failure::METADATA_ANCHOR_ID;
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::upright::{set_upright, tilt_warning};
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use super::anchor::{NewAnchor, create_all, lost};
use super::build_map::build;
use super::confinement;
use super::reply::{serving, session_token};
use crate::api::middleware::Call;
use crate::coordinator::Contributions;

pub(super) async fn host_anchor(
    call: Call,
    request: v1::HostAnchorRequest,
) -> Result<v1::HostAnchorResponse, Failure> {
    let v1::HostAnchorRequest {
        anchor,
        frames,
        tracking_from_anchor,
        request_id,
        feature_map,
        view_arc_deg,
    } = request;
    let request_id = call.request_id(request_id_from_wire(&request_id)?);
    let mut pose = anchor.as_ref().and_then(|anchor| anchor.pose).unwrap_or_default();
    // Before seconds of work.
    let mut new = NewAnchor::from_wire(anchor)?.allowed(&call)?;

    let request = v1::BuildMapRequest { frames, tracking_from_anchor, ..Default::default() };
    let is_given = feature_map.is_some();
    let (map, mut summary) = match feature_map {
        Some(given) => check_given(&call, &request, given, view_arc_deg)?,
        None => built(&call, request).await?,
    };
    if let Some(v1::Vector3 { x, y, z }) = summary.gravity {
        // Rounded, so that a retry with other frames of the same session asks for the same anchor.
        let down = [x, y, z].map(|it| (it * 1e6).round() / 1e6 + 0.0);
        set_upright(&mut pose, down);
        summary.warnings.extend(tilt_warning(&pose, down));
        new.draft.pose = pose_from_wire(Some(pose))?;
    }
    summary.warnings.extend(accuracy_warning(new.draft.accuracy.horizontal_m));
    let id = AnchorId::derive(call.account()?, &new.draft.pose, request_id, 0, 0);
    let earlier = if is_given { hosted_earlier(&call, id, &map).await? } else { None };
    new.map = Some((map, quality(&summary)));

    let (mut results, contributions) = match earlier {
        Some((anchor, contributions)) => {
            check_repeat(&call, request_id, &anchor, new).await?;
            (vec![Ok(anchor_to_wire(&anchor))], contributions)
        }
        None => create_all(&call, call.account()?, request_id, vec![Ok(new)]).await,
    };
    Ok(v1::HostAnchorResponse {
        anchor: Some(results.pop().ok_or_else(lost)??),
        summary: Some(summary),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}

/// The anchor of an earlier attempt. A device may send a map again after shards have forgotten the request id,
/// and a create would then take the next free id.
async fn hosted_earlier(
    call: &Call,
    id: AnchorId,
    map: &FeatureMap,
) -> Result<Option<(Arc<Anchor>, Contributions)>, Failure> {
    let (mut found, contributions) = call.get_all(&[id], &read_from_wire(None)?).await;
    let found = found.pop().ok_or_else(lost)??;
    let Some(anchor) = found.filter(|it| it.feature_map == Some(map.summary())) else {
        return Ok(None);
    };
    confinement::check_pose(call, &anchor.pose)?;
    Ok(Some((anchor, contributions)))
}

/// Refuses a repeat that asks for other fields than `stored` was created with. Once the anchor has changed, only
/// its shard can tell, and only while it remembers the request id.
async fn check_repeat(
    call: &Call,
    request_id: RequestId,
    stored: &Anchor,
    mut new: NewAnchor,
) -> Result<(), Failure> {
    if !call.core.host.protocol().has_format(FORMAT_10) {
        return Ok(());
    }
    let id = stored.id;
    if call.caller.viewer().is_some() {
        // A token does not choose the creator.
        new.draft.creator.clone_from(&stored.creator);
    }
    let differs = if stored.created_by.is_some() {
        !has_fields(stored, new.anchor(id))
    } else {
        new.is_repeat = true;
        let (mut results, _) = create_all(call, id.account(), request_id, vec![Ok(new)]).await;
        match results.pop().ok_or_else(lost)? {
            Err(failure) if failure.reason.is_transient() => return Err(failure),
            result => result.is_err_and(|failure| failure.reason == Reason::RequestIdReused),
        }
    };
    if !differs {
        return Ok(());
    }
    let message = format!(
        "the request id has hosted this map as the anchor {id}, with other fields: repeat a hosting \
         unchanged, and then update the anchor"
    );
    Err(Failure::new(Reason::RequestIdReused, message).with(METADATA_ANCHOR_ID, id.to_string()))
}

/// Whether a stored anchor has the fields that the caller has chosen for `asked`.
fn has_fields(stored: &Anchor, asked: Anchor) -> bool {
    let asked = Anchor {
        create_time: stored.create_time,
        update_time: stored.update_time,
        version: stored.version,
        created_by: stored.created_by,
        feature_map: stored.feature_map.clone(),
        map_quality: stored.map_quality,
        ..asked
    };
    asked == *stored
}

async fn built(
    call: &Call,
    request: v1::BuildMapRequest,
) -> Result<(FeatureMap, v1::MapSummary), Failure> {
    let v1::BuildMapResponse { mut feature_map, summary, .. } = build(call, request).await?;
    let mut map = Err(FieldError::missing("feature_map"));
    // It is hashed: not on a thread that others wait for.
    call.core.offload.in_place(&mut || map = feature_map_from_wire(feature_map.take()));
    Ok((map?, summary.unwrap_or_default()))
}

/// Checks a map that the device has built, and summarizes what it states.
fn check_given(
    call: &Call,
    build: &v1::BuildMapRequest,
    given: v1::FeatureMap,
    view_arc_deg: u32,
) -> Result<(FeatureMap, v1::MapSummary), Failure> {
    if !build.frames.is_empty() || build.tracking_from_anchor.is_some() {
        let problem = "must not be set together with `frames` or `tracking_from_anchor`";
        return Err(FieldError::invalid("feature_map", problem).into());
    }
    if given.format != LANDMARK_MAP_FORMAT {
        let problem = format_args!("must be {LANDMARK_MAP_FORMAT:?}");
        return Err(FieldError::invalid("feature_map.format", problem).into());
    }
    if 180 < view_arc_deg {
        return Err(FieldError::invalid("view_arc_deg", "must be in [0, 180]").into());
    }
    let (mut given, mut checked) = (Some(given), Err(FieldError::missing("feature_map")));
    call.core.offload.in_place(&mut || {
        checked = feature_map_from_wire(given.take()).and_then(|map| {
            let parts = MapParts::from_wire(map.content());
            Ok((map, parts.map_err(|error| error.within("feature_map.content"))?))
        });
    });
    let (map, parts) = checked?;
    let landmarks = u32::try_from(parts.first.len()).unwrap_or(u32::MAX);
    let summary = v1::MapSummary {
        landmarks,
        landmarks_added: landmarks,
        view_arc_deg: view_arc_deg.into(),
        gravity: parts.gravity.map(|gravity| vector_to_wire(&gravity.down())),
        descriptor_kinds: parts.iter().map(|part| kind_to_wire(part.feature_kind())).collect(),
        ..Default::default()
    };
    Ok((map, summary))
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 180 degrees")]
fn quality(summary: &v1::MapSummary) -> MapQuality {
    MapQuality { landmarks: summary.landmarks, view_arc_deg: summary.view_arc_deg.round() as u32 }
}
