//! Update masks, as AIP-161 describes them: whole parts, fields of a part, keys of `properties`.
//! Output-only paths are ignored.

use std::collections::BTreeSet;

use prost_types::FieldMask;

use crate::field::check_length;
use crate::limits::{PROPERTY_KEY_BYTES_MAX, UPDATE_MASK_PATHS_MAX};
use crate::{FieldError, v1};

/// Before a key that a JSON mask removes, and that may be meant as it is written or in snake case. The node
/// decides by the stored anchor.
pub const EITHER_KEY_PREFIX: &str = "properties_in_either_case.";

/// What an update names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Mask {
    pub(super) pose: bool,
    pub(super) accuracy: bool,
    pub(super) properties: bool,
    pub(super) tags: bool,
    pub(super) expire_time: bool,
    pub(super) quality: bool,
    /// A part of `*` only if it is set: a program that knows no audience would clear it.
    pub(super) audience: bool,
    /// As `audience`.
    pub(super) links: bool,
    /// It cannot change, so it must be what is stored.
    pub(super) creator: bool,
    /// As `creator`.
    pub(super) alias: bool,
    pub(super) property_keys: BTreeSet<String>,
    pub(super) horizontal_accuracy: bool,
    pub(super) vertical_accuracy: bool,
    pub(super) pose_fields: Option<PoseFields>,
}

/// Single fields of a pose.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct PoseFields {
    pub(super) is_geo: bool,
    pub(super) axes: [bool; 3],
    pub(super) orientation: bool,
    pub(super) space: bool,
}

impl Mask {
    pub(super) fn from_wire(
        mask: Option<FieldMask>,
        anchor: &v1::Anchor,
    ) -> Result<Self, FieldError> {
        let Some(mask) = mask.filter(|mask| !mask.paths.is_empty()) else {
            return Ok(Self::of_set_parts(anchor));
        };
        check_length("update_mask", mask.paths.len(), UPDATE_MASK_PATHS_MAX, "paths")?;
        let mut named = Self::default();
        for (item, path) in mask.paths.iter().enumerate() {
            named.add(path).map_err(|problem| {
                FieldError::invalid("update_mask", format_args!("paths[{item}] {problem}"))
            })?;
        }
        if mask.paths.iter().any(|path| path == "*") {
            named.audience |= !anchor.audience.is_empty();
            named.links |= !anchor.links.is_empty();
        }
        Ok(named)
    }

    fn add(&mut self, path: &str) -> Result<(), &'static str> {
        match path {
            "pose" | "pose.geo" | "pose.local" => self.pose = true,
            "accuracy" => self.accuracy = true,
            "accuracy.horizontal_m" => self.horizontal_accuracy = true,
            "accuracy.vertical_m" => self.vertical_accuracy = true,
            "properties" | "properties.*" => self.properties = true,
            "tags" => self.tags = true,
            "expire_time" => self.expire_time = true,
            "quality" => self.quality = true,
            "audience" => self.audience = true,
            "links" => self.links = true,
            "creator" => self.creator = true,
            "alias" => self.alias = true,
            "*" => {
                (self.pose, self.accuracy, self.properties) = (true, true, true);
                (self.tags, self.expire_time, self.quality) = (true, true, true);
            }
            "id"
            | "etag"
            | "revision"
            | "create_time"
            | "update_time"
            | "feature_map"
            | "feature_map.format"
            | "feature_map.size_bytes"
            | "feature_map.landmarks"
            | "feature_map.view_arc_deg"
            | "feature_map.sha256" => {}
            _ => match path.split_once('.') {
                Some(("properties", key)) => drop(self.property_keys.insert(map_key(key)?)),
                Some(("pose", field)) => self.add_pose_field(field)?,
                _ => return Err(UNKNOWN),
            },
        }
        Ok(())
    }

    fn add_pose_field(&mut self, path: &str) -> Result<(), &'static str> {
        let (frame, field) = path.split_once('.').ok_or(UNKNOWN)?;
        let is_geo = frame == "geo";
        let fields = self.pose_fields.get_or_insert(PoseFields { is_geo, ..PoseFields::default() });
        match (frame, field) {
            ("geo", "latitude_deg") | ("local", "x_m") => fields.axes[0] = true,
            ("geo", "longitude_deg") | ("local", "y_m") => fields.axes[1] = true,
            ("geo", "height_m") | ("local", "z_m") => fields.axes[2] = true,
            ("local", "space") => fields.space = true,
            // One component of a unit quaternion cannot change alone.
            (
                "geo" | "local",
                "orientation" | "orientation.x" | "orientation.y" | "orientation.z"
                | "orientation.w",
            ) => fields.orientation = true,
            _ => return Err(UNKNOWN),
        }
        if fields.is_geo == is_geo { Ok(()) } else { Err("mixes `pose.geo` and `pose.local`") }
    }

    fn of_set_parts(anchor: &v1::Anchor) -> Self {
        Self {
            pose: anchor.pose.is_some(),
            accuracy: anchor.accuracy.is_some(),
            properties: !anchor.properties.is_empty(),
            tags: !anchor.tags.is_empty(),
            expire_time: anchor.expire_time.is_some(),
            quality: anchor.quality.is_some(),
            audience: !anchor.audience.is_empty(),
            links: !anchor.links.is_empty(),
            ..Self::default()
        }
    }
}

const UNKNOWN: &str = "is no field of an anchor; use pose, accuracy or one of their fields, \
                       properties, properties.KEY, tags, expire_time, quality, audience, links or *";

/// A key of `properties`: as it is, or in backticks with each backtick inside doubled.
///
/// # Errors
/// What is wrong with it.
pub fn map_key(text: &str) -> Result<String, &'static str> {
    let key = match text.strip_prefix('`') {
        None if text.contains('`') => None,
        None => Some(text.to_owned()),
        Some(rest) => rest
            .strip_suffix('`')
            .filter(|inner| !inner.replace("``", "").contains('`'))
            .map(|inner| inner.replace("``", "`")),
    };
    let key = key.ok_or("has a stray backtick; quote the key, and double backticks inside it")?;
    if (1..=PROPERTY_KEY_BYTES_MAX).contains(&key.len()) {
        Ok(key)
    } else {
        Err("must name a key of 1 to 128 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(paths: &[&str]) -> Result<Mask, FieldError> {
        let paths = paths.iter().map(ToString::to_string).collect();
        Mask::from_wire(Some(FieldMask { paths }), &v1::Anchor::default())
    }

    #[test]
    fn keys_are_plain_or_quoted() {
        let paths = ["properties.name", "properties.a.b", "properties.`*`", "properties.`x`` y`"];
        let keys = mask(&paths).unwrap().property_keys;
        assert_eq!(Vec::from_iter(keys), ["*", "a.b", "name", "x` y"]);
        for wrong in ["properties.", "properties.`", "properties.`a`b`", "properties.a`"] {
            assert_eq!(mask(&[wrong]).unwrap_err().field, "update_mask", "{wrong}");
        }
    }

    #[test]
    fn output_only_paths_change_nothing_and_unknown_ones_are_refused() {
        let output_only = ["id", "etag", "revision", "create_time", "feature_map.sha256"];
        assert_eq!(mask(&output_only), Ok(Mask::default()));
        for wrong in ["name", "tags.0", "pose.geo.x_m", "pose.up", "accuracy.m", ""] {
            assert!(mask(&[wrong]).is_err(), "{wrong}");
        }
        assert!(mask(&["pose.geo.height_m", "pose.local.x_m"]).is_err());
    }
}
