//! The fields of an anchor that are neither numbers nor its position.

use std::collections::BTreeMap;

use anchorhold_model::{Alias, AnchorId};
use anchorhold_proto::convert::links_from_wire;
use anchorhold_proto::{limits, v1};
use prost_types::Timestamp;

use super::{list, sql_list};
use crate::error::{Fault, quoted, shown};
use crate::names::Field;
use crate::number::Numbers;
use crate::record::{FeatureMapRecord, LinkRecord};
use crate::value::{Value, member};

/// How programs write that a number is unknown.
const NOT_AVAILABLE: [&str; 8] = ["NA", "N/A", "#N/A", "NaN", "null", "None", "\\N", "-"];

/// Whether a value says that there is no number.
pub(super) fn is_not_available(value: &Value<'_>) -> bool {
    let text = value.as_str().trim();
    text.is_empty() || NOT_AVAILABLE.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Whether a value is meant as this field, be it right or wrong. `None` for a field whose name is enough.
pub(super) fn is_meant_as(field: Field, value: &Value<'_>) -> Option<bool> {
    let text = value.as_str().trim();
    let number = || Numbers::default().parse(text, true).ok();
    Some(match field {
        Field::ExpireTime if is_not_available(value) => return None,
        Field::Height | Field::HorizontalAccuracy | Field::VerticalAccuracy | Field::ExpireTime => {
            text.chars().any(char::is_numeric)
        }
        Field::Quality => number().is_some_and(|quality| (0.0..=1.0).contains(&quality)),
        Field::Space => number().is_some(),
        Field::Orientation if text.starts_with("(4:") => true,
        Field::Orientation | Field::Properties | Field::FeatureMap => text.starts_with(['[', '{']),
        // Not a dictionary of Python, nor PostgreSQL's hstore.
        Field::Tags if text.starts_with("{'") || text.contains("\"=>\"") => {
            value.object().is_some() || sql_list::map(text).is_some()
        }
        Field::Tags => true,
        Field::Links => text.starts_with('[') && text.contains("anchor_id"),
        Field::Audience
        | Field::Latitude
        | Field::Longitude
        | Field::Geometry
        | Field::X
        | Field::Y
        | Field::Z
        | Field::Creator
        | Field::Id
        | Field::Alias
        | Field::OutputOnly => return None,
    })
}

pub(super) fn id(text: &str) -> Result<String, Fault> {
    let parsed: Result<AnchorId, _> = text.parse();
    parsed.map(|id| id.to_string()).map_err(|it| Fault::row(format!("id {}: {it}", quoted(text))))
}

/// Text or a number, exactly as the file spells it.
pub(super) fn alias(name: &str, value: &Value<'_>) -> Result<Alias, Fault> {
    let text = value.as_str().trim();
    let bad = |problem: &dyn std::fmt::Display| {
        Fault::row(format!("{} {}: {problem}", shown(name), quoted(text)))
    };
    if matches!(value, Value::Json(json) if json.starts_with(['[', '{'])) {
        return Err(bad(&"an alias is text or a number"));
    }
    text.parse::<Alias>().map_err(|error| bad(&error))
}

/// A list `[x, y, z, w]`, or an object with these members.
pub(super) fn orientation(name: &str, value: &Value<'_>) -> Result<v1::Quaternion, Fault> {
    const AXES: [&str; 4] = ["x", "y", "z", "w"];
    let number = |value: &Value<'_>| value.as_str().trim().parse::<f64>().ok();
    let numbers: Option<Vec<f64>> = match value.object() {
        Some(object) if object.iter().all(|(name, _)| AXES.contains(&name.as_ref())) => {
            // Protobuf's JSON leaves zeros out.
            AXES.iter().map(|axis| member(&object, axis).map_or(Some(0.0), number)).collect()
        }
        _ => list::items(value)?
            .and_then(|list| list.iter().map(|it| it.trim().parse().ok()).collect()),
    };
    let described = || format!("{} {}", shown(name), quoted(value.as_str()));
    let Some(&[x, y, z, w]) = numbers.as_deref() else {
        return Err(Fault::row(format!("{} is not a quaternion [x, y, z, w]", described())));
    };
    unit_quaternion([x, y, z, w], described)
}

/// Checks the norm. `described` names the numbers in the fault.
pub(super) fn unit_quaternion(
    [x, y, z, w]: [f64; 4],
    described: impl Fn() -> String,
) -> Result<v1::Quaternion, Fault> {
    let norm = (x * x + y * y + z * z + w * w).sqrt();
    if (norm - 1.0).abs() <= 1e-3 {
        return Ok(v1::Quaternion { x, y, z, w });
    }
    Err(Fault::row(format!("{} has the norm {norm:.4}, not 1", described())))
}

/// `None` if neither the time nor `utc_offset_s` says its offset from UTC.
pub(super) fn time(
    name: &str,
    value: &Value<'_>,
    utc_offset_s: Option<i64>,
) -> Result<Option<Timestamp>, Fault> {
    let mut text = value.as_str().trim().to_owned();
    // An offset such as +0100 needs its colon.
    if let [.., _, b'+' | b'-', b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', b'0'..=b'9'] =
        text.as_bytes()
        && text.contains(':')
    {
        text.insert(text.len() - 2, ':');
    }
    let time: Timestamp = text.parse().map_err(|_| {
        let (name, text) = (shown(name), quoted(value.as_str()));
        Fault::row(format!("{name} {text} is not a time such as 2027-01-31T12:00:00Z"))
    })?;
    let offset_s = if has_time_zone(&text) { Some(0) } else { utc_offset_s };
    Ok(offset_s.map(|it| Timestamp { seconds: time.seconds.saturating_sub(it), ..time }))
}

/// Whether a time says its offset from UTC.
fn has_time_zone(time: &str) -> bool {
    time.trim().get("2027-01-31".len()..).is_some_and(|rest| rest.contains(['Z', 'z', '+', '-']))
}

/// What a file says of a feature map that lies elsewhere.
pub(super) fn feature_map(name: &str, value: &Value<'_>) -> Result<v1::FeatureMapSummary, Fault> {
    let (name, text) = (shown(name), value.as_str());
    let map: FeatureMapRecord = serde_json::from_str(text).map_err(|_| {
        Fault::row(format!("{name} {} has no format, size_bytes and sha256", quoted(text)))
    })?;
    map.summary().ok_or_else(|| Fault::row(format!("the sha256 of {name} has not 64 digits")))
}

pub(super) fn creator(value: &Value<'_>) -> Result<String, Fault> {
    let (creator, most) = (value.to_text(), limits::CREATOR_BYTES_MAX);
    if most < creator.len() {
        return Err(Fault::row(format!("creator is longer than {most} bytes")));
    }
    Ok(creator)
}

pub(super) fn links(value: &Value<'_>) -> Result<Vec<v1::Link>, Fault> {
    let links: Vec<LinkRecord> = serde_json::from_str(value.as_str()).map_err(|_| {
        Fault::row("the links are not a JSON list of objects with anchor_id, x_m, y_m and z_m")
    })?;
    let links = Vec::from_iter(links.into_iter().map(v1::Link::from));
    links_from_wire(&links).map(|_| links).map_err(|error| Fault::row(error.to_string()))
}

/// Checks a row's tags together with those of every row.
pub(super) fn tags(mut tags: Vec<String>, more: &[String]) -> Result<Vec<String>, Fault> {
    tags.extend_from_slice(more);
    tags.retain(|tag| !tag.is_empty());
    tags.sort();
    tags.dedup();
    let (count, most) = (tags.len(), limits::TAGS_MAX);
    if most < count {
        return Err(Fault::row(format!("{count} tags, at most {most} allowed")));
    }
    let most = limits::TAG_BYTES_MAX;
    match tags.iter().find(|tag| most < tag.len()) {
        Some(tag) => Err(Fault::row(format!("tag {} is longer than {most} bytes", quoted(tag)))),
        None => Ok(tags),
    }
}

/// Refuses properties beyond the limits of the API.
pub(super) fn check_properties(properties: &BTreeMap<String, String>) -> Result<(), Fault> {
    let (count, most) = (properties.len(), limits::PROPERTIES_MAX);
    if most < count {
        return Err(Fault::hinted(
            format!("{count} properties, at most {most} allowed"),
            "choose some with --keep NAME,NAME or leave some out with --drop NAME,PREFIX*",
        ));
    }
    let leave_out = |name: &str| format!("leave it out with --drop {}", shown(name));
    let most = limits::PROPERTY_KEY_BYTES_MAX;
    if let Some(name) = properties.keys().find(|name| !(1..=most).contains(&name.len())) {
        let problem = format!("property name {} is not 1 to {most} bytes long", quoted(name));
        return Err(Fault::hinted(problem, "leave it out with --drop NAME"));
    }
    let bytes: usize = properties.iter().map(|(name, value)| name.len() + value.len()).sum();
    let most = limits::PROPERTIES_BYTES_MAX;
    if bytes <= most {
        return Ok(());
    }
    let longest = properties.iter().max_by_key(|(_, value)| value.len()).map_or("", |it| it.0);
    Err(Fault::hinted(
        format!("properties of {bytes} bytes, at most {most} allowed"),
        format!("the longest is {}: {}", shown(longest), leave_out(longest)),
    ))
}
