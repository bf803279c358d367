//! Fits a map's ALIKED part beside its first one. Only a node computes such a part, but a device keeps it
//! when it extends the map.

use anchorhold_localization::{FeatureError, LandmarkMap};
use anchorhold_mapping::{extend_map, thin_map};
use nalgebra::Isometry3;

use crate::build::THINNED;
use crate::convert::MapParts;

/// A part with fewer landmarks rarely gives the inliers that trust needs.
pub const LANDMARKS_MIN: usize = 200;
/// The warning for a map that has no room for the part.
pub const NO_ROOM: &str = "the map is full, so it has no ALIKED part and is found less often in other \
                       light: host from fewer frames, or map the place as several anchors";

/// Adds landmarks to a map's ALIKED part, and cuts that to the room beside the first part. Returns how many
/// of them it holds.
pub(crate) fn add_to_part(
    parts: &mut MapParts,
    added: Option<LandmarkMap>,
    poses: &[Isometry3<f64>],
    warnings: &mut Vec<String>,
) -> Result<usize, FeatureError> {
    let room = MapParts::aliked_max(parts.first.feature_kind(), parts.first.len());
    let stored = parts.aliked.take();
    if room < LANDMARKS_MIN {
        if (stored.is_some() || added.is_some()) && !warnings.iter().any(|it| it == NO_ROOM) {
            warnings.push(NO_ROOM.to_owned());
        }
        return Ok(0);
    }
    let stored_count = stored.as_ref().map_or(0, LandmarkMap::len);
    let (part, count) = match (stored, added) {
        (Some(stored), Some(added)) => extend_map(&stored, &added, poses, room)?,
        (Some(stored), None) => (thin_map(&stored, room)?, 0),
        (None, Some(added)) => (thin_map(&added, room)?, added.len().min(room)),
        (None, None) => return Ok(0),
    };
    if part.len() - count < stored_count && !warnings.iter().any(|it| it == THINNED) {
        warnings.push(THINNED.to_owned());
    }
    parts.aliked = Some(part);
    Ok(count)
}
