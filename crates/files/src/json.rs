//! The records of JSON text: GeoJSON, NDJSON, lists of objects, and RFC 8142 sequences.
//!
//! With one record on each line, a line that is not JSON is a bad row. In any other layout a misplaced
//! bracket or quote ends the reading.

mod scan;
mod document;
mod list;
pub(crate) mod keyed;
mod object;
mod extended;

use self::document::{Document, LISTS};
use self::list::List;
use self::scan::{Scanned, Scanner, too_deep};
use crate::RECORD_BYTES_MAX;
use crate::columns::Columns;
use crate::error::{Error, Fault};
use crate::findings::Findings;
use crate::layout::Clues;
use crate::text::{Text, is_padding, lines};
use crate::value::{Record, Value, members};

/// Reads the records of JSON text.
pub(crate) struct Json {
    container: Container,
    record: Vec<u8>,
}

enum Container {
    /// Each line is a record.
    Lines,
    Document(Document),
    /// The records are in the list at one path.
    List(List),
}

impl Json {
    /// `list` is the path of the records, if it is known.
    pub(crate) fn new(is_by_line: bool, list: Option<&str>) -> Self {
        let container = match list {
            Some(path) => Container::List(List::new(path)),
            None if is_by_line => Container::Lines,
            None => Container::Document(Document::default()),
        };
        Self { container, record: Vec::new() }
    }

    /// Reads the next record, and returns its line.
    pub(crate) fn advance(
        &mut self,
        text: &mut Text<'_>,
        columns: &Columns<'_>,
        clues: &mut Clues,
    ) -> Result<Option<u64>, Error> {
        match &mut self.container {
            Container::Lines => {}
            Container::Document(it) => return it.advance(text, columns, clues, &mut self.record),
            Container::List(it) => return it.advance(text, columns, clues, &mut self.record),
        }
        loop {
            let line = text.line;
            if !text.read_line(&mut self.record)? {
                return Ok(None);
            }
            if !str::from_utf8(&self.record).is_ok_and(|line| line.chars().all(is_padding)) {
                return Ok(Some(line));
            }
        }
    }

    /// The record that [`Self::advance`] has read.
    pub(crate) fn record(
        &mut self,
        text: &Text<'_>,
        line: u64,
        columns: &Columns<'_>,
        findings: &mut Findings,
    ) -> Result<Record<'_>, Fault> {
        let json = str::from_utf8(&self.record).ok().filter(|it| it.len() <= RECORD_BYTES_MAX);
        if let Some(plain) = json.and_then(|json| extended::unwrapped(json, columns.mapping)) {
            self.record = plain.into_bytes();
            findings.has_changed_rules = true;
        }
        let record = self.parse(text, line, columns, findings);
        let (clues, json) = (&mut findings.clues, self.record.trim_ascii());
        clues.records += 1;
        let is_early = !clues.has_position && clues.records <= list::ITEMS_MAX as u64;
        match &self.container {
            _ if record.as_ref().is_ok_and(|it| it.is_feature) => clues.is_collection = true,
            Container::Lines if clues.records == 1 => {
                list::find("", json, columns, &mut clues.outer_lists);
                keyed::find("", json, columns, &mut clues.keyed);
            }
            Container::Document(document) if is_early => {
                if let Some(path) = document.list_path() {
                    list::find(path, json, columns, &mut clues.inner_lists);
                }
            }
            Container::Lines | Container::Document(_) | Container::List(_) => {}
        }
        record
    }

    fn parse(
        &self,
        text: &Text<'_>,
        line: u64,
        columns: &Columns<'_>,
        findings: &mut Findings,
    ) -> Result<Record<'_>, Fault> {
        let is_by_line = matches!(self.container, Container::Lines);
        if !is_by_line && RECORD_BYTES_MAX < self.record.len() {
            return Err(Fault::hinted(
                "the record is longer than 1 MiB",
                "if it holds a list of rows, name that: --list NAME",
            ));
        }
        let json = str::from_utf8(&self.record).map_err(|_| text.undecodable())?;
        let json = json.trim_matches(is_padding);
        if is_by_line && let Scanned::TooDeep(_) = Scanner::default().scan(json.as_bytes()) {
            return Err(Fault::row(too_deep()));
        }
        let mut record = object::record(json, line, columns, findings)?;
        if let Container::List(list) = &self.container
            && let Some(key) = list.key()
            && !record.cells.iter().any(|(name, value)| name == "id" && !value.is_absent())
        {
            record.cells.retain(|(name, _)| name != "id");
            record.cells.push(("id".into(), Value::Text(key.into())));
        }
        Ok(record)
    }
}

/// Whether a text begins as JSON records do.
pub(crate) fn looks_like_json(head: &[u8]) -> bool {
    let mut tokens = head.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != 0x1e);
    matches!(
        (tokens.next(), tokens.next()),
        (Some(b'{'), Some(b'"' | b'}') | None) | (Some(b'['), Some(b'{' | b'[' | b']') | None)
    )
}

/// Whether a text that should have one record on each line does, judging by its first lines.
pub(crate) fn is_by_line(head: &[u8], columns: &Columns<'_>) -> bool {
    let mapping = columns.mapping;
    let lines = lines(head).map(String::from_utf8_lossy);
    let mut lines = lines.filter(|line| !line.chars().all(is_padding));
    let (Some(first), second) = (lines.next(), lines.next()) else { return true };
    let first = first.trim_matches(is_padding);
    let has_position =
        members(first).is_ok_and(|all| all.iter().any(|(name, _)| mapping.is_position(name)));
    let has_list = LISTS.iter().any(|name| first.contains(&format!("\"{name}\"")));
    let is_collection = first.contains("\"FeatureCollection\"");
    let is_open = Scanner::default().scan(first.as_bytes()) == Scanned::Open;
    let mut lists = std::collections::BTreeSet::new();
    if is_open && second.is_none() {
        list::find("", first.as_bytes(), columns, &mut lists);
    }
    // An open first line with a whole record below it is a damaged record.
    let goes_on = first.ends_with(['{', '['])
        || !lists.is_empty()
        || second.is_some_and(|second| !second.trim_start_matches(is_padding).starts_with('{'));
    let is_document = match first.as_bytes().first() {
        Some(b'[') => looks_like_json(first.as_bytes()),
        Some(b'{') => is_collection || (is_open && goes_on) || (has_list && !has_position),
        _ => false,
    };
    !is_document
}
