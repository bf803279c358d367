//! The records of JSON text: GeoJSON, NDJSON, lists of objects, and RFC 8142 sequences.
//!
//! With one record on each line, a line that is not JSON is a bad row. In any other layout a misplaced
//! bracket or quote ends the reading.

mod scan;
mod document;
mod object;

use self::document::{Document, LISTS};
use self::scan::{Scanned, Scanner, too_deep};
use crate::RECORD_BYTES_MAX;
use crate::error::{Error, Fault};
use crate::findings::Findings;
use crate::options::Mapping;
use crate::text::{Text, is_padding, lines};
use crate::value::{Record, members};

/// Reads the records of JSON text.
pub(crate) struct Json {
    /// `None` if each line is a record.
    document: Option<Document>,
    record: Vec<u8>,
}

impl Json {
    pub(crate) fn new(is_by_line: bool) -> Self {
        Self { document: (!is_by_line).then(Document::default), record: Vec::new() }
    }

    /// Reads the next record, and returns its line.
    pub(crate) fn advance(
        &mut self,
        text: &mut Text<'_>,
        mapping: &Mapping,
    ) -> Result<Option<u64>, Error> {
        if let Some(document) = &mut self.document {
            return document.advance(text, mapping, &mut self.record);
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
        &self,
        text: &Text<'_>,
        line: u64,
        mapping: &Mapping,
        findings: &mut Findings,
    ) -> Result<Record<'_>, Fault> {
        if self.document.is_some() && RECORD_BYTES_MAX < self.record.len() {
            return Err(Fault::hinted(
                "the record is longer than 1 MiB",
                format!("a list of records must be at the top, or under {}", LISTS.join(", ")),
            ));
        }
        let json = str::from_utf8(&self.record).map_err(|_| text.undecodable())?;
        let json = json.trim_matches(is_padding);
        if self.document.is_none()
            && let Scanned::TooDeep(_) = Scanner::default().scan(json.as_bytes())
        {
            return Err(Fault::row(too_deep()));
        }
        object::record(json, line, mapping, findings)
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
pub(crate) fn is_by_line(head: &[u8], mapping: &Mapping) -> bool {
    let lines = lines(head).map(String::from_utf8_lossy);
    let mut lines = lines.filter(|line| !line.chars().all(is_padding));
    let (Some(first), second) = (lines.next(), lines.next()) else { return true };
    let first = first.trim_matches(is_padding);
    let has_position =
        members(first).is_ok_and(|all| all.iter().any(|(name, _)| mapping.is_position(name)));
    let has_list = LISTS.iter().any(|name| first.contains(&format!("\"{name}\"")));
    let is_collection = first.contains("\"FeatureCollection\"");
    let is_open = Scanner::default().scan(first.as_bytes()) == Scanned::Open;
    // An open first line with a whole record below it is a damaged record.
    let goes_on = first.ends_with(['{', '['])
        || second.is_some_and(|second| !second.trim_start_matches(is_padding).starts_with('{'));
    let is_document = match first.as_bytes().first() {
        Some(b'[') => looks_like_json(first.as_bytes()),
        Some(b'{') => is_collection || (is_open && goes_on) || (has_list && !has_position),
        _ => false,
    };
    !is_document
}
