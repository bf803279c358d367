//! Writes anchors so that they are read back bit for bit, and their text stays text in a spreadsheet.

use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::names;
use crate::options::FileFormat;
use crate::record::AnchorRecord;

/// Columns of an exported CSV file.
pub(crate) const COLUMNS: [&str; 24] = [
    "id",
    "latitude",
    "longitude",
    "height_m",
    "space",
    "x_m",
    "y_m",
    "z_m",
    "orientation",
    "feature_map",
    "horizontal_accuracy_m",
    "vertical_accuracy_m",
    "tags",
    "properties",
    "quality",
    "creator",
    "create_time",
    "update_time",
    "expire_time",
    "etag",
    "revision",
    "alias",
    "audience",
    "links",
];

/// Stands before the creator and the alias if a spreadsheet would take either for a formula, and then
/// before the row's etag too. No etag begins with it, so a creator's own apostrophe is never taken for this one, whichever
/// release wrote the file.
pub(crate) const ESCAPE: char = '\'';

/// A file that anchors are written to.
pub struct Writer<'a> {
    format: FileFormat,
    out: &'a mut (dyn Write + Send),
    count: u64,
}

impl<'a> Writer<'a> {
    /// Writes what precedes the anchors.
    ///
    /// # Errors
    /// If `out` cannot be written, or the format is one that is only read.
    pub fn begin(format: FileFormat, out: &'a mut (dyn Write + Send)) -> io::Result<Self> {
        let mut writer = Self { format, out, count: 0 };
        match format {
            FileFormat::Csv | FileFormat::Tsv => writer.write_row(&COLUMNS.map(str::to_owned))?,
            FileFormat::Geojson => {
                writer.out.write_all(b"{\"type\": \"FeatureCollection\", \"features\": [")?;
            }
            FileFormat::Ndjson => {}
            FileFormat::Kml | FileFormat::Gpx => return Err(io::ErrorKind::Unsupported.into()),
        }
        Ok(writer)
    }

    /// Writes one anchor.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn add(&mut self, record: &AnchorRecord) -> io::Result<()> {
        match self.format {
            FileFormat::Csv | FileFormat::Tsv => self.write_row(&cells(record)?)?,
            FileFormat::Ndjson => {
                serde_json::to_writer(&mut self.out, record)?;
                self.out.write_all(b"\n")?;
            }
            FileFormat::Geojson => {
                self.out.write_all(if self.count == 0 { b"\n" } else { b",\n" })?;
                serde_json::to_writer(&mut self.out, &feature(record)?)?;
            }
            FileFormat::Kml | FileFormat::Gpx => return Err(io::ErrorKind::Unsupported.into()),
        }
        self.count += 1;
        Ok(())
    }

    /// Ends the file; returns how many anchors it holds.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn end(self) -> io::Result<u64> {
        if self.format == FileFormat::Geojson {
            self.out.write_all(b"\n]}\n")?;
        }
        self.out.flush()?;
        Ok(self.count)
    }

    /// Quotes a cell with any delimiter in it: a spreadsheet may split at several, and find a formula
    /// after one.
    fn write_row(&mut self, cells: &[String]) -> io::Result<()> {
        let quoted =
            cells.iter().map(|cell| match cell.contains([',', ';', '\t', '"', '\r', '\n']) {
                true => format!("\"{}\"", cell.replace('"', "\"\"")),
                false => cell.clone(),
            });
        let delimiter = if self.format == FileFormat::Tsv { "\t" } else { "," };
        writeln!(self.out, "{}", quoted.collect::<Vec<_>>().join(delimiter))
    }
}

fn cells(record: &AnchorRecord) -> serde_json::Result<[String; COLUMNS.len()]> {
    let value = serde_json::to_value(record)?;
    let is_escaped = is_formula(&record.creator) || is_formula(&record.alias);
    Ok(COLUMNS.map(|column| match (column, &value[column]) {
        (_, Value::Null) => String::new(),
        ("creator" | "alias" | "etag", Value::String(text)) if is_escaped => {
            format!("{ESCAPE}{text}")
        }
        (_, Value::String(text)) => text.clone(),
        ("tags", _) if record.tags.iter().all(|tag| is_plain(tag)) => record.tags.join(";"),
        (_, other) => other.to_string(),
    }))
}

/// Whether a spreadsheet may take a cell with this text for a formula.
fn is_formula(text: &str) -> bool {
    let is_sign = |first: char| "=+-@＝＋－＠".contains(first);
    // Some drop spaces and NULs at the start of a cell.
    let start = text.trim_start_matches(|it: char| it.is_whitespace() || it.is_control());
    text.starts_with(['\t', '\r', '\n']) || start.starts_with(is_sign)
}

/// Whether a tag may stand among others with `;` between them. Otherwise they are a JSON list.
fn is_plain(tag: &str) -> bool {
    !tag.contains(';')
        && !tag.starts_with(['[', '(', '{', ESCAPE])
        && tag.trim() == tag
        && !is_formula(tag)
}

/// A GeoJSON feature. Properties of the anchor stand at the top, where map software looks; those
/// whose names mean something else, or whose value would count as absent, stand in `properties`.
fn feature(record: &AnchorRecord) -> serde_json::Result<Value> {
    let Value::Object(mut properties) = serde_json::to_value(record)? else {
        return Ok(Value::Null);
    };
    let geometry = match (record.longitude, record.latitude, record.height_m) {
        (Some(longitude), Some(latitude), height_m) => {
            json!({"type": "Point", "coordinates": [longitude, latitude, height_m.unwrap_or(0.0)]})
        }
        _ => Value::Null,
    };
    for name in ["id", "latitude", "longitude", "height_m", "properties"] {
        properties.remove(name);
    }
    let renamed = [
        ("alias", names::FEATURE_ALIAS),
        ("audience", names::FEATURE_AUDIENCE),
        ("links", names::FEATURE_LINKS),
    ];
    for (name, in_feature) in renamed {
        if let Some(value) = properties.remove(name) {
            properties.insert(in_feature.to_owned(), value);
        }
    }
    let mut reserved = Map::new();
    for (name, value) in &record.properties {
        let is_reserved = value.is_empty()
            || names::reserved(name).is_some()
            || renamed.iter().any(|(_, it)| it == name);
        let target = if is_reserved { &mut reserved } else { &mut properties };
        target.insert(name.clone(), Value::String(value.clone()));
    }
    if !reserved.is_empty() {
        properties.insert("properties".to_owned(), Value::Object(reserved));
    }
    Ok(json!({
        "type": "Feature", "id": record.id, "geometry": geometry, "properties": properties,
    }))
}
