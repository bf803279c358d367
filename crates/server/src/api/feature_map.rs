//! The methods of `AnchorService` that are about an anchor's feature map.

use std::sync::Arc;

use anchorhold_model::{FeatureMap, Write};
use anchorhold_proto::convert::{
    anchor_id_from_wire, feature_map_from_wire, feature_map_to_wire, landmark_map_from_wire,
    read_from_wire, request_id_from_wire,
};
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::{Failure, FieldError, Reason, etag, v1};

use super::Call;
use super::anchor::{change_one, not_found};
use super::confinement::{self, Change};
use super::reply::{serving, session_token, session_token_of_read};
use crate::auth::own;
use crate::coordinator::failure::OVERLOAD_PAUSE;

pub(super) async fn set(
    call: Call,
    request: v1::SetFeatureMapRequest,
) -> Result<v1::SetFeatureMapResponse, Failure> {
    let account = call.account()?;
    let id = anchor_id_from_wire(&request.id).map_err(|error| error.within("id"))?;
    let id = own(account, id)?;
    let if_version = etag::to_version(&request.etag)?;
    let request_id = request_id_from_wire(&request.request_id)?;
    let (mut wire, mut map) = (request.feature_map, Err(FieldError::missing("feature_map")));
    // It is hashed: not on a thread that others wait for.
    call.core
        .offload
        .in_place(&mut || map = feature_map_from_wire(wire.take()).and_then(check_content));
    let write = Write::SetFeatureMap { id, map: Some(map?), if_version };
    confinement::check_change(&call, id, Change::FeatureMap).await?;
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
        landmark_map_from_wire(map.content())
            .map_err(|error| error.within("feature_map.content"))?;
    }
    Ok(map)
}

pub(super) async fn get(
    call: Call,
    request: v1::GetFeatureMapRequest,
) -> Result<v1::GetFeatureMapResponse, Failure> {
    let account = call.account()?;
    let id = anchor_id_from_wire(&request.id).map_err(|error| error.within("id"))?;
    let id = own(account, id)?;
    let read = read_from_wire(request.read).map_err(|error| error.within("read"))?;
    let room = Arc::clone(&call.core.map_room).try_acquire_owned().map_err(|_| {
        let message = "the node reads as many feature maps as it may at once";
        Failure::new(Reason::Overloaded, message).retry_after(OVERLOAD_PAUSE)
    })?;
    let (found, contributions) = call.core.feature_map(id, &read, &call.deadline).await?;
    call.core.check_unread(Some(account))?;
    let seen = session_token(&contributions);
    let (anchor, map) = found.ok_or_else(|| not_found().having_seen(&seen))?;
    confinement::check_pose(&call, &anchor.pose)?;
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
    let account = call.account()?;
    let id = anchor_id_from_wire(&request.id).map_err(|error| error.within("id"))?;
    let id = own(account, id)?;
    let write =
        Write::SetFeatureMap { id, map: None, if_version: etag::to_version(&request.etag)? };
    let request_id = request_id_from_wire(&request.request_id)?;
    confinement::check_change(&call, id, Change::FeatureMap).await?;
    let (anchor, contributions) = change_one(&call, id, request_id, write).await?;
    Ok(v1::DeleteFeatureMapResponse {
        anchor,
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}
