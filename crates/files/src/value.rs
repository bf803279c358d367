//! A record: the named values of one row, whatever the format.
//!
//! JSON values stay text until a field needs them, so that a number keeps its spelling and its bits.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// One row of a file.
#[derive(Debug, Default)]
pub(crate) struct Record<'a> {
    pub(crate) cells: Members<'a>,
    /// The geometry of a GeoJSON feature that has one.
    pub(crate) geometry: Option<Value<'a>>,
    /// Whether it stands under the header that `export` writes.
    pub(crate) has_export_header: bool,
    /// Whether it is a GeoJSON feature or geometry.
    pub(crate) is_feature: bool,
    /// Whether it is from KML or GPX, whose geometries have heights above sea level.
    pub(crate) is_markup: bool,
    /// Whether its values are the flags of a command, which mean what they say.
    pub(crate) is_from_flags: bool,
    /// Meters that sea level lies above the ellipsoid there, if the record says so.
    pub(crate) geoid_height_m: Option<f64>,
}

/// Names and values, in the order of the file.
pub(crate) type Members<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// A cell of a table, or a JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    Null,
    Text(Cow<'a, str>),
    /// A valid JSON number, boolean, list or object.
    Json(&'a str),
}

impl<'a> Value<'a> {
    fn from_raw(raw: &'a RawValue) -> serde_json::Result<Self> {
        let raw = raw.get();
        Ok(match raw.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(text) if !text.contains('\\') => Self::Text(text.into()),
            Some(_) => Self::Text(serde_json::from_str::<String>(raw)?.into()),
            None if raw == "null" => Self::Null,
            None => Self::Json(raw),
        })
    }

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Null => "",
            Self::Text(text) => text,
            Self::Json(json) => json,
        }
    }

    pub(crate) fn is_absent(&self) -> bool {
        self.as_str().is_empty()
    }

    /// The value as a property: text as it is, and JSON without the white space between its tokens.
    pub(crate) fn to_text(&self) -> String {
        let Self::Json(json) = self else { return self.as_str().to_owned() };
        let (mut is_in_string, mut is_escaped) = (false, false);
        let tokens = json.chars().filter(|&character| {
            is_in_string ^= character == '"' && !is_escaped;
            is_escaped = character == '\\' && !is_escaped;
            is_in_string || !character.is_ascii_whitespace()
        });
        tokens.collect()
    }

    /// The members of an object, or of the JSON text of one.
    pub(crate) fn object(&self) -> Option<Members<'_>> {
        let text = self.as_str().trim_start();
        text.starts_with('{').then(|| members(text).ok())?
    }

    /// The items of a list, or of the JSON text of one.
    pub(crate) fn list(&self) -> Option<Vec<Value<'_>>> {
        let text = self.as_str().trim_start();
        let items: Vec<&RawValue> =
            text.starts_with('[').then(|| serde_json::from_str(text).ok())??;
        items.into_iter().map(|item| Value::from_raw(item).ok()).collect()
    }
}

/// The members of a JSON object, repeated names included.
pub(crate) fn members(json: &str) -> serde_json::Result<Members<'_>> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let members = serde::Deserializer::deserialize_map(&mut parser, MembersVisitor)?;
    parser.end()?;
    Ok(members)
}

/// The value of the first member with this name, in any letter case, unless it is absent.
pub(crate) fn member<'m, 'a>(members: &'m Members<'a>, name: &str) -> Option<&'m Value<'a>> {
    let found = members.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value).filter(|value| !value.is_absent())
}

struct MembersVisitor;

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Visitor<'a> for MembersVisitor {
    type Value = Members<'a>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((Name(name), raw)) = map.next_entry::<Name<'a>, &'a RawValue>()? {
            let unpaired = |_| A::Error::custom("a \\u escape is half of a surrogate pair");
            members.push((name, Value::from_raw(raw).map_err(unpaired)?));
        }
        Ok(members)
    }
}
