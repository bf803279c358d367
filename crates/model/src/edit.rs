//! Changes to single fields of an anchor.
//!
//! An [`AnchorPatch`] replaces whole parts. A [`FieldEdit`] changes one property or one number and
//! keeps its neighbors, so it is resolved against the stored anchor in `apply`: two clients that set
//! different properties at once both succeed.

use std::collections::BTreeSet;

use anchorhold_geometry::{GeoPoint, Orientation};
use serde::{Deserialize, Serialize};

use crate::{Anchor, AnchorPatch, Link, LocalPosition, Pose, Rejection};

/// Properties of an anchor, at most.
pub const PROPERTIES_MAX: usize = 64;
/// Bytes of all property keys and values of an anchor, at most.
pub const PROPERTIES_BYTES_MAX: usize = 4_096;

/// A change to one field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FieldEdit {
    /// Set one property, or remove it.
    Property {
        /// Its name.
        key: String,
        /// `None` removes it.
        value: Option<String>,
    },
    /// Set or clear the horizontal accuracy, in meters.
    HorizontalAccuracy(Option<f64>),
    /// Set or clear the vertical accuracy, in meters.
    VerticalAccuracy(Option<f64>),
    /// Take some numbers of the pose from another pose in the same space.
    Pose {
        /// Where they come from.
        from: Pose,
        /// Which of latitude, longitude and height, or of x, y and z.
        axes: [bool; 3],
        /// Whether the orientation, too.
        orientation: bool,
        /// Whether `from` names the local space; if not, any local space fits.
        names_space: bool,
    },
    /// Replace the audience.
    Audience(BTreeSet<String>),
    /// Replace the links.
    Links(Vec<Link>),
}

/// The links that edits give an anchor, which no patch has.
pub fn links(edits: &[FieldEdit]) -> Option<&[Link]> {
    edits.iter().rev().find_map(|edit| {
        let FieldEdit::Links(links) = edit else { return None };
        Some(links.as_slice())
    })
}

/// The audience that edits give an anchor, which no patch has.
pub fn audience(edits: &[FieldEdit]) -> Option<&BTreeSet<String>> {
    edits.iter().rev().find_map(|edit| {
        let FieldEdit::Audience(audience) = edit else { return None };
        Some(audience)
    })
}

/// The patch that does to `old` what `patch` and then `edits` do.
pub(crate) fn resolve(
    old: &Anchor,
    patch: &AnchorPatch,
    edits: &[FieldEdit],
) -> Result<AnchorPatch, Rejection> {
    let mut patch = patch.clone();
    for edit in edits {
        match edit {
            FieldEdit::Property { key, value } => {
                let properties = patch.properties.get_or_insert_with(|| old.properties.to_map());
                match value {
                    Some(value) => properties.insert(key.clone(), value.clone()),
                    None => properties.remove(key),
                };
            }
            FieldEdit::HorizontalAccuracy(meters) => {
                patch.accuracy.get_or_insert(old.accuracy).horizontal_m = *meters;
            }
            FieldEdit::VerticalAccuracy(meters) => {
                patch.accuracy.get_or_insert(old.accuracy).vertical_m = *meters;
            }
            FieldEdit::Audience(_) | FieldEdit::Links(_) => {}
            FieldEdit::Pose { from, axes, orientation, names_space } => {
                let base = patch.pose.unwrap_or(old.pose);
                let fits = !names_space || from.space() == base.space();
                let mixed = mix(&base, from, *axes, *orientation).filter(|_| fits);
                patch.pose = Some(mixed.ok_or(Rejection::SpaceChanged)?);
            }
        }
    }
    if let Some(properties) = &patch.properties {
        let bytes: usize = properties.iter().map(|(key, value)| key.len() + value.len()).sum();
        if PROPERTIES_MAX < properties.len() || PROPERTIES_BYTES_MAX < bytes {
            let (entries, bytes) = (properties.len() as u64, bytes as u64);
            return Err(Rejection::PropertiesTooLarge { entries, bytes });
        }
    }
    Ok(patch)
}

/// `base` with some numbers of `from`; `None` if one is on Earth and the other is not.
fn mix(base: &Pose, from: &Pose, axes: [bool; 3], takes_orientation: bool) -> Option<Pose> {
    let pick = |base: [f64; 3], from: [f64; 3]| -> [f64; 3] {
        std::array::from_fn(|axis| if axes[axis] { from[axis] } else { base[axis] })
    };
    let turn = |base: Orientation, from: Orientation| if takes_orientation { from } else { base };
    let numbers = |point: GeoPoint| [point.latitude_deg(), point.longitude_deg(), point.height_m()];
    match (*base, *from) {
        (Pose::Geo { point, orientation }, Pose::Geo { point: new, orientation: turned }) => {
            let [latitude_deg, longitude_deg, height_m] = pick(numbers(point), numbers(new));
            let point = GeoPoint::new(latitude_deg, longitude_deg, height_m).ok()?;
            Some(Pose::Geo { point, orientation: turn(orientation, turned) })
        }
        (
            Pose::Local { space, position, orientation },
            Pose::Local { position: new, orientation: turned, .. },
        ) => {
            let position = LocalPosition::new(pick(position.xyz_m(), new.xyz_m()))?;
            Some(Pose::Local { space, position, orientation: turn(orientation, turned) })
        }
        (Pose::Geo { .. }, Pose::Local { .. }) | (Pose::Local { .. }, Pose::Geo { .. }) => None,
    }
}
