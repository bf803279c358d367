//! The methods of `AnchorService` that are about an anchor's feature map.

use std::sync::Arc;

use anchorhold_device::convert::MapParts;
use anchorhold_model::{FeatureMap, MapQuality, Write};
use anchorhold_proto::convert::{
    AnchorRef, feature_map_from_wire, feature_map_to_wire, read_from_wire, request_id_from_wire,
};
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::{Failure, FieldError, Reason, etag, v1};

use super::anchor::{change_one, not_found};
use super::confinement;
use super::names::{self, Purpose};
use super::reply::{serving, session_token, session_token_of_read};
use crate::api::middleware::Call;
use crate::limits::OVERLOAD_PAUSE;

pub(super) async fn set(
    call: Call,
    request: v1::SetFeatureMapRequest,
) -> Result<v1::SetFeatureMapResponse, Failure> {
    let request_id = request_id_from_wire(&request.request_id)?;
    let name = AnchorRef::from_wire(&request.id).map_err(|error| error.within("id"))?;
    let if_version = etag::to_version(&request.etag)?;
    let quality = MapQuality { landmarks: request.landmarks, view_arc_deg: request.view_arc_deg };
    if 180 < quality.view_arc_deg {
        return Err(FieldError::invalid("view_arc_deg", "must be in [0, 180]").into());
    }
    let (mut wire, mut map) = (request.feature_map, Err(FieldError::missing("feature_map")));
    // It is hashed: not on a thread that others wait for.
    call.core
        .offload
        .in_place(&mut || map = feature_map_from_wire(wire.take()).and_then(check_content));
    let map = map?;
    let (id, _) = names::resolve_name(&call, name, Purpose::Write(request_id)).await?;
    let write = if 0 < quality.landmarks {
        Write::SetHostedMap { id, map, quality, if_version }
    } else {
        Write::SetFeatureMap { id, map: Some(map), if_version }
    };
    confinement::check_change(&call, id, &write).await?;
    let (anchor, contributions) = change_one(&call, id, request_id, write).await?;
    Ok(v1::SetFeatureMapResponse {
        anchor,
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}

/// A map of our own format must be usable; others are opaque.
fn check_content(map: FeatureMap) -> Result<FeatureMap, FieldError> {
    if map.summary().format == LANDMARK_MAP_FORMAT {
        MapParts::from_wire(map.content()).map_err(|error| error.within("feature_map.content"))?;
    }
    Ok(map)
}

pub(super) async fn get(
    call: Call,
    request: v1::GetFeatureMapRequest,
) -> Result<v1::GetFeatureMapResponse, Failure> {
    read(&call, "id", request).await
}

/// Reads a map for a request that names its anchor in `field`.
pub(super) async fn read(
    call: &Call,
    field: &'static str,
    request: v1::GetFeatureMapRequest,
) -> Result<v1::GetFeatureMapResponse, Failure> {
    let read = read_from_wire(request.read).map_err(|error| error.within("read"))?;
    let (id, asked) = names::resolve_one(call, (field, &request.id), Purpose::Read(&read)).await?;
    let room = Arc::clone(&call.core.limiters.maps).try_acquire_owned().map_err(|_| {
        let message = "the node reads as many feature maps as it may at once";
        Failure::new(Reason::Overloaded, message).retry_after(OVERLOAD_PAUSE)
    })?;
    let (found, mut contributions) = call.core.feature_map(id, &read, &call.deadline).await?;
    contributions.merge(&asked);
    call.check_unread()?;
    let seen = session_token(&contributions);
    let found = found.filter(|(anchor, _)| call.caller.sees(anchor));
    let (anchor, map) = found.ok_or_else(|| not_found().having_seen(&seen))?;
    confinement::check_pose(call, &anchor.pose)?;
    let missing = || {
        Failure::new(Reason::FeatureMapNotFound, "the anchor has no feature map").having_seen(&seen)
    };
    Ok(v1::GetFeatureMapResponse {
        feature_map: Some(feature_map_to_wire(map.ok_or_else(missing)?, room)),
        etag: etag::of_version(anchor.version),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&read.session, &contributions),
    })
}

pub(super) async fn delete(
    call: Call,
    request: v1::DeleteFeatureMapRequest,
) -> Result<v1::DeleteFeatureMapResponse, Failure> {
    let request_id = request_id_from_wire(&request.request_id)?;
    let if_version = etag::to_version(&request.etag)?;
    let (id, _) =
        names::resolve_one(&call, ("id", &request.id), Purpose::Write(request_id)).await?;
    let write = Write::SetFeatureMap { id, map: None, if_version };
    confinement::check_change(&call, id, &write).await?;
    let (anchor, contributions) = change_one(&call, id, request_id, write).await?;
    Ok(v1::DeleteFeatureMapResponse {
        anchor,
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}
