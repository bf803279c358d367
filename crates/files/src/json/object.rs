//! One JSON object as a record: a GeoJSON feature, a bare geometry, or named values.

use super::extended;
use crate::columns::{Columns, Fallback};
use crate::error::{Fault, quoted, shown};
use crate::findings::{Event, Findings};
use crate::geometry::{check_crs, is_point};
use crate::names::{self, Field};
use crate::value::{Members, Record, Value, member, members};

/// Objects whose members may be a pose: of OGC GeoPose, of Anchorhold's API, and of many others.
const GROUPS: [&str; 10] = [
    "position",
    "pose",
    "pose.geo",
    "pose.local",
    "accuracy",
    "location",
    "geo",
    "coords",
    "coordinates",
    "center",
];
/// The members of the API's poses, which protobuf's JSON leaves out when they are 0.
const ZERO_IF_ABSENT: [(&str, &[&str]); 2] = [
    ("pose.geo", &["latitude_deg", "longitude_deg", "height_m"]),
    ("pose.local", &["space", "x_m", "y_m", "z_m"]),
];
/// Names with points that are remembered: more than one means that none is chosen.
const POINT_NAMES_MAX: usize = 2;
const FEATURE_MEMBERS: [&str; 7] =
    ["type", "geometry", "properties", "id", "bbox", "crs", "coordinates"];

/// Whether a text is an object with a position, under any of the names that may give one. For an
/// update, an alias is as good.
pub(super) fn has_position(json: &str, columns: &Columns<'_>) -> bool {
    let mut findings = Findings::default();
    let plain = extended::unwrapped(json, columns.mapping);
    let is_named = match record(plain.as_deref().unwrap_or(json), 1, columns, &mut findings) {
        Ok(record) => {
            let names = names_of(&record.cells);
            record.geometry.is_some()
                || !columns.position(&names).is_empty()
                || columns.names_update(&names)
        }
        // Only a position has a `crs` to refuse.
        Err(fault) => matches!(fault, Fault::File(_)),
    };
    is_named || findings.clues.has_translations || !findings.clues.point_names.is_empty()
}

fn names_of(cells: &Members<'_>) -> Vec<String> {
    cells.iter().map(|(name, _)| name.to_string()).collect()
}

/// Flattens an object's members. Until a record has had a position, notes where else it might be.
fn cells_of<'a>(
    object: Members<'a>,
    columns: &Columns<'_>,
    opens_groups: bool,
    findings: &mut Findings,
) -> Members<'a> {
    let clues = &mut findings.clues;
    if clues.has_position {
        return flatten(object, columns, opens_groups);
    }
    let points = object.iter().filter(|(name, it)| is_point(it) && columns.may_hold_points(name));
    for (name, _) in points {
        if clues.point_names.len() < POINT_NAMES_MAX {
            clues.point_names.insert(name.to_string());
        }
    }
    let cells = flatten(object, columns, opens_groups);
    clues.has_translations = clues.has_translations
        || (cells.iter().any(|(name, _)| names::translated(name).is_some())
            && !columns.with(Fallback::Translations).position(&names_of(&cells)).is_empty());
    cells
}

/// The record of the object that begins on `line`.
pub(super) fn record<'a>(
    json: &'a str,
    line: u64,
    columns: &Columns<'_>,
    findings: &mut Findings,
) -> Result<Record<'a>, Fault> {
    let (mapping, object) = (columns.mapping, parse(json, line)?);
    let kind = member(&object, "type").map_or("", Value::as_str);
    let is_foreign = |name: &str| !FEATURE_MEMBERS.iter().any(|it| it.eq_ignore_ascii_case(name));
    let has_feature_shape = member(&object, "geometry").is_some()
        && !object.iter().any(|(name, _)| is_foreign(name))
        && member(&object, "properties").is_some();
    let is_feature = kind.trim().eq_ignore_ascii_case("Feature") || has_feature_shape;
    let has_position = |name: &str| names::gives(name, &[Field::Latitude, Field::X]);
    let has_position = !is_feature && object.iter().any(|(name, _)| has_position(name));
    let is_named = |(_, name): &(String, String)| name.eq_ignore_ascii_case("coordinates");
    let is_geometry = !kind.is_empty()
        && !has_position
        && member(&object, "coordinates").is_some()
        && !mapping.columns.iter().any(is_named);
    if !is_feature && !is_geometry {
        let cells = cells_of(object, columns, !has_position, findings);
        return Ok(Record { cells, ..Record::default() });
    }
    if let Some(crs) = member(&object, "crs") {
        check_crs(crs, line, mapping)?;
    }
    if let Some((name, _)) = object.iter().find(|(name, it)| is_foreign(name) && !it.is_absent()) {
        findings.count_with(Event::ForeignMember, line, || shown(name));
    }
    for name in FEATURE_MEMBERS {
        if 1 < object.iter().filter(|(other, _)| other == name).count() {
            return Err(Fault::row(format!("the feature has two members named {name}")));
        }
    }
    let mut cells = match member(&object, "properties") {
        // PHP writes an empty object as an empty list.
        None | Some(Value::Json("[]")) => Vec::new(),
        Some(Value::Json(json)) if json.starts_with('{') => parse(json, line)?,
        Some(_) => return Err(Fault::row("properties is not a JSON object")),
    };
    if let Some(id) = member(&object, "id") {
        match cells.iter().find(|(name, value)| name == "id" && !value.is_absent()) {
            None => cells.push(("id".into(), id.clone())),
            Some((_, other)) if other.as_str() == id.as_str() => {}
            Some(_) => {
                findings.count_with(Event::Renamed, line, || "feature.id".to_owned());
                cells.push(("feature.id".into(), id.clone()));
            }
        }
    }
    let geometry =
        if is_feature { member(&object, "geometry").cloned() } else { Some(Value::Json(json)) };
    Ok(Record {
        cells: cells_of(cells, columns, false, findings),
        geometry,
        is_feature: true,
        ..Record::default()
    })
}

fn parse(json: &str, line: u64) -> Result<Members<'_>, Fault> {
    if json.starts_with("//") || json.starts_with('#') {
        return Err(Fault::row("not JSON, which has no comments"));
    }
    if !json.starts_with('{') {
        return Err(Fault::row(format!("not a JSON object: {}", quoted(json))));
    }
    members(json).map_err(|error| {
        let problem = error.to_string();
        let problem = problem.split(" at line ").next().unwrap_or_default();
        let before = json.split_inclusive('\n').take(error.line().saturating_sub(1));
        let at = before.map(str::len).sum::<usize>() + error.column().saturating_sub(1);
        let place = match json.get(at..).filter(|_| !error.is_eof()) {
            Some(rest) => format!(" at {}", quoted(rest)),
            None => String::new(),
        };
        match error.line() as u64 {
            0 | 1 => Fault::row(format!("not JSON: {problem}{place}")),
            inner => Fault::row(format!("not JSON: {problem}{place} on line {}", line + inner - 1)),
        }
    })
}

/// Replaces objects by their members, as `position.lat`: those that `--column` reaches into and, if
/// `opens_groups`, those that may hold a pose.
fn flatten<'a>(cells: Members<'a>, columns: &Columns<'_>, opens_groups: bool) -> Members<'a> {
    let mapping = columns.mapping;
    if !opens_groups && mapping.columns.is_empty() {
        return cells;
    }
    let is_opened = |name: &str| {
        let is_inside =
            |given: &str| given.strip_prefix(name).is_some_and(|it| it.starts_with('.'));
        let is_group = opens_groups && GROUPS.iter().any(|it| it.eq_ignore_ascii_case(name));
        let mut given = mapping.columns.iter().map(|(_, given)| given);
        let is_whole =
            columns.point_column() == Some(name) || given.clone().any(|given| given == name);
        !is_whole && (is_group || given.any(|it| is_inside(it)))
    };
    let (mut flat, mut waiting) = (Vec::new(), cells);
    waiting.reverse();
    while let Some((name, value)) = waiting.pop() {
        let inner = match value {
            Value::Json(json) if json.starts_with('{') && is_opened(&name) => members(json).ok(),
            Value::Null | Value::Text(_) | Value::Json(_) => None,
        };
        let Some(mut inner) = inner else {
            flat.push((name, value));
            continue;
        };
        let zeros = ZERO_IF_ABSENT.iter().filter(|(group, _)| *group == name).flat_map(|it| it.1);
        for zero in zeros {
            if !inner.iter().any(|(name, _)| names::key(name) == names::key(zero)) {
                inner.push(((*zero).into(), Value::Json("0")));
            }
        }
        waiting
            .extend(inner.into_iter().rev().map(|(key, it)| (format!("{name}.{key}").into(), it)));
    }
    flat
}
