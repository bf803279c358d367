//! The values of a row or a feature. They borrow their text from the record.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::COLUMNS;
use crate::record::{AnchorRecord, FeatureMapRecord, LinkRecord};

/// A JSON value.
pub(super) enum ExportValue<'a> {
    Null,
    Whole(u64),
    /// `null` unless it is finite.
    Number(f64),
    Numbers(&'a [f64]),
    Text(&'a str),
    Texts(&'a [String]),
    Properties(&'a BTreeMap<String, String>),
    List(Vec<Self>),
    /// Exports have the members of an object in the order of their names.
    Object(Vec<(&'a str, Self)>),
}

impl Serialize for ExportValue<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => to.serialize_none(),
            Self::Whole(number) => number.serialize(to),
            Self::Number(number) => number.serialize(to),
            Self::Numbers(numbers) => numbers.serialize(to),
            Self::Text(text) => text.serialize(to),
            Self::Texts(texts) => texts.serialize(to),
            Self::Properties(properties) => properties.serialize(to),
            Self::List(items) => items.serialize(to),
            Self::Object(members) => to.collect_map(members.iter().map(|(name, it)| (name, it))),
        }
    }
}

impl<'a> ExportValue<'a> {
    /// The record's value for each of [`COLUMNS`], if it has one.
    pub(super) fn columns(record: &'a AnchorRecord) -> [Option<Self>; COLUMNS.len()] {
        let unless_empty = |text: &'a str| (!text.is_empty()).then_some(Self::Text(text));
        let links = || Self::List(record.links.iter().map(Self::link).collect());
        [
            Some(Self::Text(&record.id)),
            record.latitude.map(Self::Number),
            record.longitude.map(Self::Number),
            record.height_m.map(Self::Number),
            record.space.map(|space| Self::Whole(space.into())),
            record.x_m.map(Self::Number),
            record.y_m.map(Self::Number),
            record.z_m.map(Self::Number),
            record.orientation.as_ref().map(|it| Self::Numbers(it)),
            record.feature_map.as_ref().map(Self::feature_map),
            record.horizontal_accuracy_m.map(Self::Number),
            record.vertical_accuracy_m.map(Self::Number),
            Some(Self::Texts(&record.tags)),
            Some(Self::Properties(&record.properties)),
            record.quality.map(|quality| Self::Number(quality.into())),
            unless_empty(&record.creator),
            record.create_time.as_deref().map(Self::Text),
            record.update_time.as_deref().map(Self::Text),
            record.expire_time.as_deref().map(Self::Text),
            Some(Self::Text(&record.etag)),
            Some(Self::Whole(record.revision)),
            unless_empty(&record.alias),
            (!record.audience.is_empty()).then_some(Self::Texts(&record.audience)),
            (!record.links.is_empty()).then(links),
        ]
    }

    fn link(link: &'a LinkRecord) -> Self {
        Self::Object(vec![
            ("anchor_id", Self::Text(&link.anchor_id)),
            ("orientation", link.orientation.as_ref().map_or(Self::Null, |it| Self::Numbers(it))),
            ("x_m", Self::Number(link.x_m)),
            ("y_m", Self::Number(link.y_m)),
            ("z_m", Self::Number(link.z_m)),
        ])
    }

    fn feature_map(map: &'a FeatureMapRecord) -> Self {
        let whole = |number: u32| Self::Whole(number.into());
        let members = [
            Some(("format", Self::Text(&map.format))),
            map.landmarks.map(|count| ("landmarks", whole(count))),
            Some(("sha256", Self::Text(&map.sha256))),
            Some(("size_bytes", whole(map.size_bytes))),
            map.view_arc_deg.map(|arc_deg| ("view_arc_deg", whole(arc_deg))),
        ];
        Self::Object(members.into_iter().flatten().collect())
    }
}
