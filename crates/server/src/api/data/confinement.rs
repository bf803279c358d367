//! The checks of a caller's rights that need the message: a token's scope, that a token changes only
//! its own anchors, and that a contributor does not delete by expiry.
//!
//! Searches carry the scope to the shards in their filter, so that limits, pages and neighbors count
//! only what the token may see. A write by id reads the anchor first, and carries a [`Guard`] that the
//! shard checks again when it applies the write.

use anchorhold_consensus::FORMAT_10;
use anchorhold_geometry::geo_point::{HEIGHT_M_MAX, HEIGHT_M_MIN};
use anchorhold_geometry::{Meters, Orientation};
use anchorhold_model::catalog::AccessRole;
use anchorhold_model::{Alias, Anchor, AnchorId, Guard, Pose, Space, Timestamp, Viewer, Write};
use anchorhold_proto::convert::{AnchorDraft, NearSpec, Place, RegionSpec, Scope, read_from_wire};
use anchorhold_proto::limits::CREATOR_BYTES_MAX;
use anchorhold_proto::{Failure, Reason};

use super::anchor::lost;
use crate::api::admin::require_finalized;
use crate::api::middleware::Call;
use crate::coordinator::failure::{outside_scope, refused};

/// Refuses a pose outside the caller's scope.
pub(super) fn check_pose(call: &Call, pose: &Pose) -> Result<(), Failure> {
    match call.caller.scope() {
        Some(scope) if !scope.contains(pose) => Err(outside_scope("the anchor")),
        Some(_) | None => Ok(()),
    }
}

/// Refuses a new alias to a caller with a scope. Aliases are unique in the whole account, so the answer
/// would tell of anchors outside it.
pub(super) fn check_alias(call: &Call, alias: Option<&Alias>) -> Result<(), Failure> {
    if alias.is_none() {
        return Ok(());
    }
    if call.caller.scope().is_none() {
        return call.caller.check_may_discover("aliases");
    }
    let message = "a token that is confined to an area or a space cannot give an anchor an alias";
    Err(Failure::new(Reason::PermissionDenied, message))
}

/// The creator of a new anchor: a token's subject, so that its erasure finds the anchor, or what a key gives.
/// Until the upgrade is finalized, a token without the rule `own` gives it too for an anchor that is public.
pub(super) fn creator(call: &Call, draft: &AnchorDraft, keeps_id: bool) -> Result<String, Failure> {
    let own = call.caller.own_subject();
    let is_subject = !draft.audience.is_empty() || call.core.host.protocol().has_format(FORMAT_10);
    let viewer = call.caller.viewer().filter(|_| is_subject);
    let Some(subject) = own.or(viewer.map(|viewer| viewer.subject.as_str())) else {
        return Ok(draft.creator.clone());
    };
    let message = if keeps_id && own.is_some() {
        // It could take the place of another creator's deleted anchor.
        "a token that changes only its own anchors cannot choose their ids"
    } else if CREATOR_BYTES_MAX < subject.len() {
        "the token's subject has more than 128 bytes, so it cannot be an anchor's creator: use \
         a shorter subject, or create the anchor with an API key"
    } else {
        return Ok(subject.to_owned());
    };
    Err(Failure::new(Reason::PermissionDenied, message))
}

/// What the changes of a token are restricted to; `None` for a key.
fn guard(call: &Call) -> Option<Guard> {
    let viewer = Viewer::clone(call.caller.viewer()?);
    let scope = call.caller.scope();
    let circle = scope.and_then(|scope| match scope {
        Scope::Area { center, radius } => Some((center, radius)),
        Scope::LocalSpace(_) => None,
    });
    let creator = call.caller.own_subject().map(str::to_owned);
    Some(Guard { space: scope.map(|scope| scope.space()), circle, creator, viewer })
}

/// The guard of a token with a scope or the rule `own`, which is checked here too. That of another token
/// only hides anchors, and none is restricted before the shards check guards.
fn confining_guard(call: &Call) -> Option<Guard> {
    let is_confined = call.caller.scope().is_some() || call.caller.own_subject().is_some();
    if is_confined { guard(call) } else { None }
}

/// A change as it is proposed: under the caller's guard.
pub(super) fn guarded(call: &Call, id: AnchorId, write: Write) -> Write {
    match guard(call) {
        Some(guard) => write.guarded(id, guard),
        None => write,
    }
}

/// As [`check_change`] for a batch of deletes: replaces each id that the caller may not delete by why not.
pub(super) async fn check_deletes(
    call: &Call,
    ids: &mut [Result<AnchorId, Failure>],
) -> Result<(), Failure> {
    let Some(guard) = confining_guard(call) else { return Ok(()) };
    let named: Vec<_> = ids.iter().flatten().copied().collect();
    let (found, _) = call.get_all(&named, &read_from_wire(None)?).await;
    for (id, found) in ids.iter_mut().filter(|id| id.is_ok()).zip(found) {
        let allowed = found.and_then(|found| {
            let Some(stored) = found else { return Ok(()) };
            let delete = Write::Delete { id: stored.id, if_version: None };
            guard.check(&stored, &delete).map_err(|rejection| refused(&rejection))
        });
        if let Err(failure) = allowed {
            *id = Err(failure);
        }
    }
    Ok(())
}

/// Refuses a change that the caller may not make. Reads nothing for an owner without a guard.
pub(super) async fn check_change(call: &Call, id: AnchorId, write: &Write) -> Result<(), Failure> {
    if !check_new_values(call, write)? {
        return Ok(());
    }
    let (mut found, _) = call.get_all(&[id], &read_from_wire(None)?).await;
    // If it is gone, the shard says so, or repeats a retry's first outcome.
    let Some(stored) = found.pop().ok_or_else(lost)?? else { return Ok(()) };
    check_stored(call, &stored, write)
}

/// The part of [`check_change`] that needs no anchor. Returns whether [`check_stored`] must follow.
pub(super) fn check_new_values(call: &Call, write: &Write) -> Result<bool, Failure> {
    if let Write::Update { patch, .. } | Write::Edit { patch, .. } = write {
        patch.pose.as_ref().map_or(Ok(()), |pose| check_pose(call, pose))?;
    }
    Ok(confining_guard(call).is_some() || restricted_expiry(call, write).is_some())
}

/// The expiry that a write sets, unless the caller may set any.
fn restricted_expiry(call: &Call, write: &Write) -> Option<Timestamp> {
    let (Write::Update { patch, .. } | Write::Edit { patch, .. }) = write else { return None };
    patch.expire_time.flatten().filter(|_| call.caller.role() != Some(AccessRole::Owner))
}

/// The part of [`check_change`] that needs the stored anchor.
pub(super) fn check_stored(call: &Call, stored: &Anchor, write: &Write) -> Result<(), Failure> {
    if let Some(guard) = confining_guard(call) {
        guard.check(stored, write).map_err(|rejection| refused(&rejection))?;
    }
    let expiry = restricted_expiry(call, write);
    if expiry.is_some_and(|new| stored.expire_time.is_none_or(|old| new < old)) {
        let message = "bringing an anchor's expiry forward deletes it, which needs the role owner";
        return Err(Failure::new(Reason::PermissionDenied, message));
    }
    Ok(())
}

/// Refuses a listing of another space, or of a sphere that does not reach the scope. Also refuses a
/// polygon or a corridor while a peer may be unable to decode it.
pub(super) fn check_region(
    call: &Call,
    space: Option<Space>,
    region: Option<&RegionSpec>,
) -> Result<(), Failure> {
    if let Some(RegionSpec::Shape(_)) = region {
        require_finalized(&call.core, FORMAT_10, "A polygon or a corridor")?;
    }
    let Some(scope) = call.caller.scope() else { return Ok(()) };
    let reaches = match region {
        Some(RegionSpec::Sphere { center, radius }) => gap_m(&scope, center) <= radius.get(),
        Some(RegionSpec::Cylinder { center, extent }) => gap_m(&scope, center) <= extent.reach_m(),
        Some(region) => region.space() == scope.space(),
        None => space.is_none_or(|space| space == scope.space()),
    };
    if reaches { Ok(()) } else { Err(outside_scope("the search")) }
}

/// Refuses a search that does not reach the scope; one without a radius must start inside it.
pub(super) fn check_near(call: &Call, near: &NearSpec) -> Result<(), Failure> {
    let radius_m = near.radius.map_or(0.0, Meters::get);
    match call.caller.scope() {
        Some(scope) if radius_m < gap_m(&scope, &near.place) => Err(outside_scope("the search")),
        Some(_) | None => Ok(()),
    }
}

/// The search's radius, cut to the distance beyond which no anchor of the scope lies.
pub(super) fn radius(call: &Call, near: &NearSpec) -> Option<Meters> {
    let Some(scope @ Scope::Area { radius, .. }) = call.caller.scope() else { return near.radius };
    let across_m = gap_m(&scope, &near.place) + 2.0 * radius.get();
    // Up from the ellipsoid to the search's place, and to the anchor.
    let heights_m = 2.0 * HEIGHT_M_MAX.max(-HEIGHT_M_MIN);
    let farthest_m = across_m + if near.horizontal.is_some() { 1.0 } else { heights_m };
    Meters::new(near.radius.map_or(farthest_m, |radius| radius.get().min(farthest_m)))
}

/// The horizontal distance from a place to the scope in meters; infinite from another space.
fn gap_m(scope: &Scope, place: &Place) -> f64 {
    match (scope, place) {
        _ if scope.space() != place.space() => f64::INFINITY,
        (Scope::Area { center, radius }, Place::Geo(point)) => {
            let pose = Pose::Geo { point: *point, orientation: Orientation::IDENTITY };
            (pose.projection().distance_m(center.to_ecef()) - radius.get()).max(0.0)
        }
        (Scope::Area { .. } | Scope::LocalSpace(_), _) => 0.0,
    }
}
