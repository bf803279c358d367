//! Splits JSON text into records, wherever its lines end.
//!
//! The text is any number of values. A list gives its items. An object gives the items of its
//! `features` or of a like member; any other object is one record.

use super::scan::{Scanned, Scanner, too_deep};
use super::{keyed, list};
use crate::columns::Columns;
use crate::error::{Error, quoted};
use crate::geometry::check_crs;
use crate::layout::Clues;
use crate::text::Text;
use crate::value::Value;
use crate::{RECORD_BYTES_MAX, SKIPPED_BYTES_MAX};

/// Members that hold records: of GeoJSON, of the Overpass API, of Anchorhold's API, and of many others.
pub(super) const LISTS: [&str; 7] =
    ["features", "elements", "anchors", "data", "records", "results", "items"];
/// Bytes after a list's bracket in which its first item is looked for.
const LOOK_AHEAD_BYTES: usize = 4_096;

/// The place in a document between two records.
#[derive(Debug, Default)]
pub(super) struct Document {
    /// Inside a list of records: whether an item was read.
    list: Option<bool>,
    /// Inside an object at the top.
    object: Option<Object>,
}

#[derive(Debug, Default)]
struct Object {
    line: u64,
    has_members: bool,
    /// Bytes of its members, apart from lists of records.
    length: usize,
    /// Whether its type says that it holds features.
    is_geojson: bool,
    /// Whether a list of records was entered, so that it is no record itself.
    has_records: bool,
    /// The name of the last one.
    list_name: String,
    /// Whether it is the first value of the text, in which other lists are looked for.
    is_first: bool,
    /// Whether its `features` are an empty list.
    is_empty: bool,
    /// Whether it has a position, and so is a record whatever lists it holds.
    has_position: bool,
    crs: Option<(u64, String)>,
}

impl Document {
    /// The path of the list that the last record is an item of, if it is one.
    pub(super) fn list_path(&self) -> Option<&str> {
        self.list.map(|_| self.object.as_ref().map_or("", |object| &object.list_name))
    }

    /// Replaces `record` by the next one and returns its line. Of a record that is too long, only a
    /// little more than the limit is kept.
    pub(super) fn advance(
        &mut self,
        text: &mut Text<'_>,
        columns: &Columns<'_>,
        clues: &mut Clues,
        record: &mut Vec<u8>,
    ) -> Result<Option<u64>, Error> {
        record.clear();
        loop {
            let next = skip_space(text)?;
            if let Some(has_items) = self.list {
                clues.is_collection = true;
                if next == Some(b']') {
                    text.consume(1);
                    self.list = None;
                    continue;
                }
                if has_items {
                    expect(text, b',', "`,` or `]`")?;
                }
                self.list = Some(true);
                skip_space(text)?;
                let line = text.line;
                record.clear();
                read_value(text, record)?;
                return Ok(Some(line));
            }
            match (next, self.object.take()) {
                (Some(b'}'), Some(object)) => {
                    text.consume(1);
                    if object.is_record()? {
                        record.push(b'}');
                        return Ok(Some(object.line));
                    }
                }
                (_, Some(mut object)) => {
                    self.list = object.read_member(text, columns, clues, record)?.then_some(false);
                    self.object = Some(object);
                }
                (None, None) => return Ok(None),
                (Some(b'['), None) => {
                    text.consume(1);
                    self.list = Some(false);
                }
                (Some(_), None) => {
                    self.object = Some(Object {
                        line: text.line,
                        is_first: clues.records == 0,
                        ..Object::default()
                    });
                    expect(text, b'{', "`{` or `[`")?;
                    record.clear();
                    record.push(b'{');
                }
            }
        }
    }
}

impl Object {
    /// Whether the object, which has ended, is a record.
    fn is_record(&self) -> Result<bool, Error> {
        if self.is_geojson && !self.has_records && !self.is_empty {
            let problem =
                format!("line {}: the FeatureCollection has no list of features", self.line);
            return Err(Error::Malformed(problem));
        }
        Ok(!self.is_geojson && !self.has_records)
    }

    /// Appends the next member to `record`, or enters it and returns `true` if it is a list of records.
    fn read_member(
        &mut self,
        text: &mut Text<'_>,
        columns: &Columns<'_>,
        clues: &mut Clues,
        record: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        if std::mem::replace(&mut self.has_members, true) {
            expect(text, b',', "`,` or `}`")?;
            append(record, b",");
        }
        let (mapping, key, mut value) = (columns.mapping, read_name(text)?, Vec::new());
        skip_space(text)?;
        let (name, line) = (String::from_utf8_lossy(&key), text.line);
        let name = name.trim_matches('"');
        let may_be_list = if self.is_geojson {
            name == "features"
        } else {
            LISTS.contains(&name) && !self.has_position
        };
        let is_list = may_be_list && {
            let first =
                text.peek(LOOK_AHEAD_BYTES)?.strip_prefix(b"[").map(<[u8]>::trim_ascii_start);
            first.is_some_and(|first| self.is_geojson || first.starts_with(b"{"))
        };
        if is_list {
            text.consume(1);
            (self.has_records, self.list_name) = (true, name.to_owned());
        } else {
            // A value that is too long may hold the rows.
            let read = read_value(text, &mut value);
            if self.is_first {
                let name: String = serde_json::from_slice(&key).unwrap_or_default();
                list::find(&name, &value, columns, &mut clues.outer_lists);
                keyed::find(&name, &value, columns, &mut clues.keyed);
            }
            read?;
            self.length += key.len() + value.len() + 4;
            check_length(self.length, self.line)?;
            [&key[..], b":", &value[..]].into_iter().for_each(|part| append(record, part));
            match (name, &value[..]) {
                ("type", b"\"FeatureCollection\"") => self.is_geojson = true,
                ("type", b"\"Feature\"") => self.has_position = true,
                ("features", [b'[', inner @ .., b']']) => {
                    self.is_empty = inner.trim_ascii().is_empty()
                }
                ("crs", b"null") => {}
                ("crs", _) => self.crs = Some((line, String::from_utf8_lossy(&value).into())),
                _ => self.has_position |= mapping.is_position(name),
            }
        }
        if (self.is_geojson || self.has_records)
            && let Some((line, crs)) = self.crs.take()
        {
            check_crs(&Value::Json(&crs), line, mapping)?;
        }
        Ok(is_list)
    }
}

fn append(record: &mut Vec<u8>, bytes: &[u8]) {
    let room = (RECORD_BYTES_MAX + 1).saturating_sub(record.len());
    record.extend_from_slice(&bytes[..bytes.len().min(room)]);
}

/// Reads a member's name and its colon. Returns the name as JSON.
pub(super) fn read_name(text: &mut Text<'_>) -> Result<Vec<u8>, Error> {
    if skip_space(text)? != Some(b'"') {
        return Err(unexpected(text, "a name in double quotes"));
    }
    let mut name = Vec::new();
    read_value(text, &mut name)?;
    expect(text, b':', "`:`")?;
    Ok(name)
}

/// Appends the value that begins with the next byte.
pub(super) fn read_value(text: &mut Text<'_>, record: &mut Vec<u8>) -> Result<(), Error> {
    let (line, mut scanner, mut length) = (text.line, Scanner::default(), 0);
    loop {
        let next = text.peek(1)?;
        if next.is_empty() {
            return Err(truncated(line));
        }
        let (count, is_complete) = match scanner.scan(next) {
            Scanned::Open => (next.len(), false),
            Scanned::End(0) if length == 0 => return Err(unexpected(text, "a value")),
            Scanned::End(count) => (count, true),
            Scanned::TooDeep(count) => {
                text.consume(count);
                return Err(Error::Malformed(format!("line {}: {}", text.line, too_deep())));
            }
            Scanned::Wrong(count, problem) => {
                text.consume(count);
                return Err(Error::Malformed(format!(
                    "line {}: not JSON: {problem}, in the value that begins on line {line}",
                    text.line
                )));
            }
        };
        append(record, &next[..count]);
        text.consume(count);
        length += count;
        if is_complete {
            return Ok(());
        }
        check_length(length, line)?;
    }
}

fn check_length(length: usize, line: u64) -> Result<(), Error> {
    if length <= SKIPPED_BYTES_MAX {
        return Ok(());
    }
    Err(Error::Malformed(format!(
        "line {line}: a JSON value is longer than {} MiB; the limit for one record is 1 MiB",
        SKIPPED_BYTES_MAX >> 20
    )))
}

/// Passes white space, record separators and byte-order marks. Returns the byte that follows.
pub(super) fn skip_space(text: &mut Text<'_>) -> Result<Option<u8>, Error> {
    let (line, mut length) = (text.line, 0);
    loop {
        let next = text.peek(3)?;
        let is_space = |byte: &&u8| byte.is_ascii_whitespace() || matches!(byte, 0x1a | 0x1e);
        let count = match next.iter().take_while(is_space).count() {
            0 if next.starts_with("\u{feff}".as_bytes()) => 3,
            0 => return Ok(next.first().copied()),
            count => count,
        };
        text.consume(count);
        length += count;
        check_length(length, line)?;
    }
}

pub(super) fn expect(text: &mut Text<'_>, byte: u8, what: &str) -> Result<(), Error> {
    if skip_space(text)? != Some(byte) {
        return Err(unexpected(text, what));
    }
    text.consume(1);
    Ok(())
}

fn unexpected(text: &mut Text<'_>, expected: &str) -> Error {
    let line = text.line;
    let found = match text.peek(256) {
        Ok([]) => return truncated(line),
        Ok(next) => String::from_utf8_lossy(&next[..next.len().min(256)]).into_owned(),
        Err(error) => return error,
    };
    let hint = match found.as_bytes()[0] {
        b']' | b'}' => "; JSON allows no comma after the last item",
        b'/' | b'#' => "; JSON has no comments",
        _ if line == 1 && found.contains([',', ';', '\t']) && !found.contains(['{', ':']) => {
            "; for a table give --format csv"
        }
        _ => "",
    };
    let found = quoted(found.lines().next().unwrap_or_default());
    Error::Malformed(format!("line {line}: not JSON: expected {expected}, found {found}{hint}"))
}

fn truncated(line: u64) -> Error {
    Error::Malformed(format!(
        "line {line}: not JSON: the file ends before all brackets are closed; it may be truncated"
    ))
}
