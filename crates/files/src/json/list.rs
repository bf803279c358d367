//! Lists of records anywhere in a document: finding them, and reading one.
//!
//! A path is the names that lead to a list, with dots between them. Lists on the way add nothing to it, so
//! `cities.docks` is the docks of all cities. The members of a [`keyed`] object are read like the items of a list.

use std::collections::BTreeSet;

use super::document::{expect, read_name, read_value, skip_space};
use super::scan::{Scanned, Scanner, too_deep};
use super::{keyed, object};
use crate::NESTING_MAX;
use crate::columns::Columns;
use crate::error::{Error, quoted};
use crate::geometry::check_crs;
use crate::layout::Clues;
use crate::text::Text;
use crate::value::Value;

/// Items of a list in which a position is looked for.
pub(super) const ITEMS_MAX: usize = 20;
/// Paths that are remembered, at most.
pub(super) const PATHS_MAX: usize = 20;
/// Bytes of a path, at most.
pub(super) const PATH_BYTES_MAX: usize = 4_096;
/// Bytes of an object by which it is told whether its members are records.
const LOOK_AHEAD_BYTES: usize = 64 << 10;

/// Adds the paths of the lists in a value whose objects have positions. The value may be cut short.
pub(super) fn find(path: &str, json: &[u8], columns: &Columns<'_>, paths: &mut BTreeSet<String>) {
    let has_objects = || json.iter().skip_while(|byte| **byte != b'[').any(|byte| *byte == b'{');
    if PATHS_MAX <= paths.len() || PATH_BYTES_MAX < path.len() || !has_objects() {
        return;
    }
    let mut parts = parts(json);
    if json.starts_with(b"{") {
        while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
            let name: String = serde_json::from_slice(name).unwrap_or_default();
            find(&join(path, &name), value, columns, paths);
        }
    } else if json.starts_with(b"[") {
        let items: Vec<&[u8]> = parts.take(ITEMS_MAX).collect();
        let has_position =
            |item: &&[u8]| str::from_utf8(item).is_ok_and(|it| object::has_position(it, columns));
        if items.iter().any(has_position) {
            paths.insert(if path.is_empty() { "." } else { path }.to_owned());
        } else {
            items.iter().for_each(|item| find(path, item, columns, paths));
        }
    }
}

/// The items of a list, or the names and values of an object in turn.
pub(super) fn parts(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = json.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let start = rest.iter().position(|byte| !b",: \t\r\n".contains(byte))?;
        let length = match Scanner::default().scan(&rest[start..]) {
            Scanned::End(0) | Scanned::TooDeep(_) | Scanned::Wrong(..) => return None,
            Scanned::End(length) => length,
            Scanned::Open => rest.len() - start,
        };
        let part;
        (part, rest) = rest[start..].split_at(length);
        Some(part)
    })
}

pub(super) fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Reads the items of the lists at one path.
#[derive(Debug)]
pub(super) struct List {
    /// Empty for the values at the top.
    wanted: String,
    open: Vec<Container>,
    is_found: bool,
    /// Whether a record was read.
    has_records: bool,
    /// The name of the last value, if it is a member of a keyed object.
    key: Option<String>,
}

#[derive(Debug)]
struct Container {
    path: String,
    is_list: bool,
    /// Whether it is an object whose members are the records.
    is_keyed: bool,
    has_parts: bool,
}

impl List {
    pub(super) fn new(path: &str) -> Self {
        let wanted = if path == "." { "" } else { path }.to_owned();
        Self {
            is_found: wanted.is_empty(),
            wanted,
            open: Vec::new(),
            has_records: false,
            key: None,
        }
    }

    /// The name of the last record, if it is a member of an object.
    pub(super) fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// Replaces `record` by the next item and returns its line.
    pub(super) fn advance(
        &mut self,
        text: &mut Text<'_>,
        columns: &Columns<'_>,
        clues: &mut Clues,
        record: &mut Vec<u8>,
    ) -> Result<Option<u64>, Error> {
        while let Some((path, is_item)) = self.next_value(text)? {
            let (next, line) = (skip_space(text)?, text.line);
            let (is_list, is_wanted) = (next == Some(b'['), path == self.wanted);
            let rest = self.wanted.strip_prefix(&path);
            let is_above = rest.is_some_and(|rest| path.is_empty() || rest.starts_with('.'));
            let is_at_top = self.open.is_empty();
            // At the top, only the first value is looked at: each line of NDJSON would be read twice.
            let is_keyed = is_wanted
                && if is_at_top { !self.has_records } else { !is_item }
                && keyed::gives_rows(text.peek(LOOK_AHEAD_BYTES)?, is_at_top, columns);
            if is_keyed
                || (is_wanted && is_list && self.key.is_none())
                || (is_above && !is_wanted && (is_list || next == Some(b'{')))
            {
                if NESTING_MAX <= self.open.len() {
                    return Err(Error::Malformed(format!("line {line}: {}", too_deep())));
                }
                text.consume(1);
                self.is_found |= is_wanted;
                self.open.push(Container { path, is_list, is_keyed, has_parts: false });
                continue;
            }
            record.clear();
            read_value(text, record)?;
            if is_wanted && is_item {
                self.has_records = true;
                return Ok(Some(line));
            }
            if path.rsplit('.').next() == Some("crs") && record != b"null" {
                check_crs(&Value::Json(&String::from_utf8_lossy(record)), line, columns.mapping)?;
            }
            find(&path, record, columns, &mut clues.outer_lists);
            keyed::find(&path, record, columns, &mut clues.keyed);
        }
        if self.is_found {
            return Ok(None);
        }
        let next = match clues.outer_lists.first().or(clues.keyed.first()) {
            Some(other) => format!("it has positions in {}", quoted(other)),
            None => "give the names that lead to the list, such as --list data.stations".to_owned(),
        };
        Err(Error::unsettled(format!("the file has no list {}", quoted(&self.wanted)), next))
    }

    /// Reads up to the next value. Returns its path, and whether it is no member of an object, or one of
    /// a keyed object.
    fn next_value(&mut self, text: &mut Text<'_>) -> Result<Option<(String, bool)>, Error> {
        self.key = None;
        loop {
            let next = skip_space(text)?;
            let Some(open) = self.open.last_mut() else {
                return Ok(next.map(|_| (String::new(), true)));
            };
            if next == Some(if open.is_list { b']' } else { b'}' }) {
                text.consume(1);
                self.open.pop();
                continue;
            }
            if std::mem::replace(&mut open.has_parts, true) {
                expect(text, b',', if open.is_list { "`,` or `]`" } else { "`,` or `}`" })?;
            }
            if open.is_list {
                return Ok(Some((open.path.clone(), true)));
            }
            let (line, name) = (text.line, read_name(text)?);
            if open.is_keyed && str::from_utf8(&name).is_err() {
                return Err(text.undecodable_line(line));
            }
            let name: String = serde_json::from_slice(&name).unwrap_or_default();
            if open.is_keyed {
                self.key = Some(name);
                return Ok(Some((open.path.clone(), true)));
            }
            return Ok(Some((join(&open.path, &name), false)));
        }
    }
}
