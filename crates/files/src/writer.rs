//! Writes anchors so that they are read back bit for bit, and their text stays text in a spreadsheet.

mod value;

use std::io::{self, Write};

use self::value::ExportValue;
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

/// The columns that have another name in a GeoJSON feature.
const RENAMED: [(&str, &str); 3] = [
    ("alias", names::FEATURE_ALIAS),
    ("audience", names::FEATURE_AUDIENCE),
    ("links", names::FEATURE_LINKS),
];

/// A file that anchors are written to.
pub struct Writer<'a> {
    format: FileFormat,
    out: &'a mut (dyn Write + Send),
    count: u64,
    /// The text of one anchor, which is written to `out` at once.
    line: Vec<u8>,
    /// The text of one cell, before it is quoted.
    cell: Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Writes what precedes the anchors.
    ///
    /// # Errors
    /// If `out` cannot be written, or the format is one that is only read.
    pub fn begin(format: FileFormat, out: &'a mut (dyn Write + Send)) -> io::Result<Self> {
        let writer = Self { format, out, count: 0, line: Vec::new(), cell: Vec::new() };
        match format {
            FileFormat::Csv | FileFormat::Tsv => {
                writeln!(writer.out, "{}", COLUMNS.join(writer.delimiter()))?;
            }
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
        self.line.clear();
        match self.format {
            FileFormat::Csv | FileFormat::Tsv => self.push_row(record)?,
            FileFormat::Ndjson => {
                serde_json::to_writer(&mut self.line, record)?;
                self.line.push(b'\n');
            }
            FileFormat::Geojson => {
                self.line.extend_from_slice(if self.count == 0 { b"\n" } else { b",\n" });
                write_feature(&mut self.line, record)?;
            }
            FileFormat::Kml | FileFormat::Gpx => return Err(io::ErrorKind::Unsupported.into()),
        }
        self.out.write_all(&self.line)?;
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

    fn delimiter(&self) -> &'static str {
        if self.format == FileFormat::Tsv { "\t" } else { "," }
    }

    fn push_row(&mut self, record: &AnchorRecord) -> io::Result<()> {
        let is_escaped = is_formula(&record.creator) || is_formula(&record.alias);
        let delimiter = self.delimiter();
        for (column, value) in COLUMNS.into_iter().zip(&ExportValue::columns(record)) {
            if let Some(value) = value {
                self.cell.clear();
                if is_escaped && matches!(column, "creator" | "alias" | "etag") {
                    write!(self.cell, "{ESCAPE}")?;
                }
                write_cell(&mut self.cell, column, value)?;
                push_quoted(&mut self.line, &self.cell);
            }
            self.line.extend_from_slice(delimiter.as_bytes());
        }
        self.line.pop();
        self.line.push(b'\n');
        Ok(())
    }
}

fn write_cell(cell: &mut Vec<u8>, column: &str, value: &ExportValue<'_>) -> io::Result<()> {
    match (column, value) {
        (_, ExportValue::Number(number)) if !number.is_finite() => Ok(()),
        (_, ExportValue::Text(text)) => cell.write_all(text.as_bytes()),
        ("tags", ExportValue::Texts(tags)) if tags.iter().all(|tag| is_plain(tag)) => {
            cell.write_all(tags.join(";").as_bytes())
        }
        (_, other) => Ok(serde_json::to_writer(cell, other)?),
    }
}

/// Quotes a cell with any delimiter in it: a spreadsheet may split at several, and find a formula
/// after one.
fn push_quoted(line: &mut Vec<u8>, cell: &[u8]) {
    if !cell.iter().any(|byte| matches!(byte, b',' | b';' | b'\t' | b'"' | b'\r' | b'\n')) {
        line.extend_from_slice(cell);
        return;
    }
    line.push(b'"');
    for part in cell.split_inclusive(|byte| *byte == b'"') {
        line.extend_from_slice(part);
        if part.ends_with(b"\"") {
            line.push(b'"');
        }
    }
    line.push(b'"');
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
fn write_feature(line: &mut Vec<u8>, record: &AnchorRecord) -> serde_json::Result<()> {
    use ExportValue::{Null, Numbers, Object, Text};

    let mut properties = Vec::with_capacity(COLUMNS.len() + record.properties.len());
    for (column, value) in COLUMNS.into_iter().zip(ExportValue::columns(record)) {
        let Some(value) = value else { continue };
        if !matches!(column, "id" | "latitude" | "longitude" | "height_m" | "properties") {
            let renamed = RENAMED.iter().find(|(name, _)| *name == column);
            properties.push((renamed.map_or(column, |(_, in_feature)| *in_feature), value));
        }
    }
    let mut reserved = Vec::new();
    for (name, value) in &record.properties {
        let is_reserved = value.is_empty()
            || names::reserved(name).is_some()
            || RENAMED.iter().any(|(_, it)| it == name);
        let target = if is_reserved { &mut reserved } else { &mut properties };
        target.push((name.as_str(), Text(value)));
    }
    if !reserved.is_empty() {
        properties.push(("properties", Object(reserved)));
    }
    // The first byte decides most comparisons, without a call of `memcmp`.
    properties.sort_unstable_by_key(|&(name, _)| (name.bytes().next(), name));
    let point = record.longitude.zip(record.latitude);
    let point =
        point.map(|(longitude, latitude)| [longitude, latitude, record.height_m.unwrap_or(0.0)]);
    let geometry = point.as_ref().map_or(Null, |point| {
        Object(vec![("coordinates", Numbers(point)), ("type", Text("Point"))])
    });
    let feature = Object(vec![
        ("geometry", geometry),
        ("id", Text(&record.id)),
        ("properties", Object(properties)),
        ("type", Text("Feature")),
    ]);
    serde_json::to_writer(line, &feature)
}

#[cfg(test)]
mod tests;
