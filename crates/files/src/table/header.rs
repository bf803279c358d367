//! Finds the header of a table and its delimiter.
//!
//! The header is the first line that names a position under one of the delimiters. Lines above it are
//! titles and comments, unless they look like rows.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::cells::Cells;
use crate::RECORD_BYTES_MAX;
use crate::columns::Columns;
use crate::error::{Error, quoted};
use crate::findings::{Findings, counted};
use crate::names::Field;
use crate::number::Numbers;
use crate::options::Dialect;
use crate::text::{Text, is_padding, line_too_long, lines};

/// What may stand between columns. Spreadsheets write `;` in much of Europe.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// Lines in which the header is looked for.
const HEADER_LINE_MAX: usize = 200;
/// Lines that the header itself may span, by line breaks in quoted names.
const HEADER_LINES_MAX: usize = 32;
/// Columns of a table, at most: as many as a spreadsheet has.
const COLUMNS_MAX: usize = 16_384;

/// The header of a table.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) delimiter: char,
    /// Up to the last column that has a name.
    pub(super) names: Vec<String>,
    /// Columns, with those at the end that have no name.
    pub(super) width: usize,
    /// The columns of a position on Earth, or else of a local one.
    position: Vec<(usize, Field)>,
    /// Lines that it spans.
    lines: usize,
}

impl Header {
    /// Reads up to the end of the header.
    pub(super) fn read(
        text: &mut Text<'_>,
        dialect: &Dialect,
        columns: &Columns<'_>,
        findings: &mut Findings,
    ) -> Result<Self, Error> {
        let head = text.peek(RECORD_BYTES_MAX + 1)?;
        let raw: Vec<&[u8]> = lines(head).take(HEADER_LINE_MAX).collect();
        let head: Vec<Cow<'_, str>> =
            raw.iter().map(|line| String::from_utf8_lossy(line)).collect();
        let declared = head.first().and_then(|line| declared_delimiter(line));
        let delimiters = declared.map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
        let search = Search { head: &head, delimiters, dialect, columns };
        let first = usize::from(declared.is_some());
        let (at, mut header) = match &dialect.header {
            Some(names) => (first, search.given(names, first)),
            None => search.find(first).ok_or_else(|| {
                Error::Malformed(
                    "the file is empty; CSV begins with a line that names its columns".into(),
                )
            })?,
        };
        let is_cut = |line: &&[u8]| RECORD_BYTES_MAX < line.len();
        let looked_at = if header.position.is_empty() { raw.len() } else { at + header.lines };
        if let Some(long) = raw[..looked_at].iter().position(is_cut) {
            return Err(line_too_long(long as u64 + 1));
        }
        header.check_names(at + 1, dialect, findings)?;
        columns.check_header(&header.names, at + 1).map_err(|error| search.explain(error))?;
        header.check_lines_above(&head[first..at], first, findings)?;
        let is_undecodable =
            raw[at..at + header.lines].iter().any(|it| str::from_utf8(it).is_err());
        let length = raw[..at + header.lines].iter().map(|line| line.len()).sum();
        if is_undecodable {
            let problem = format!("line {} is not {} text", at + 1, text.encoding().name());
            return Err(Error::unsettled(problem, "name the file's encoding with --encoding"));
        }
        text.consume(length);
        Ok(header)
    }

    fn parse<T: AsRef<str>>(lines: &[T], mut cells: Cells, columns: &Columns<'_>) -> Self {
        for (number, line) in lines.iter().take(HEADER_LINES_MAX).enumerate() {
            if cells.push(line.as_ref()) {
                break;
            }
            if number + 1 == lines.len().min(HEADER_LINES_MAX) {
                // A quote that stays open is part of a title.
                return Self::parse(&lines[..1], Cells::new(cells.delimiter, true), columns);
            }
        }
        let names = cells.iter().take(COLUMNS_MAX + 1);
        let mut names: Vec<String> = names.map(|it| it.trim_matches(is_padding).into()).collect();
        names.truncate(names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1));
        Self {
            delimiter: cells.delimiter,
            position: columns.position(&names),
            names,
            width: cells.len(),
            lines: usize::try_from(cells.lines).unwrap_or(HEADER_LINES_MAX),
        }
    }

    /// Whether it has every column that `export` writes. Those of release c85054f have no alias.
    pub(super) fn is_export(&self) -> bool {
        let has = |name: &str| self.names.iter().any(|it| it.eq_ignore_ascii_case(name));
        crate::writer::COLUMNS.iter().all(|name| *name == "alias" || has(name))
    }

    /// Whether a line, read without regard to quotes, has all columns and a position.
    pub(super) fn looks_like_row(&self, line: &str) -> bool {
        let cells: Vec<&str> = line.split(self.delimiter).take(self.names.len()).collect();
        let holds = |&(column, field): &(usize, Field)| {
            let cell = cells[column].trim().trim_matches('"');
            if field == Field::Geometry {
                return cell.to_ascii_uppercase().contains("POINT");
            }
            Numbers::default().degrees(cell, field).is_ok()
        };
        cells.len() == self.names.len() && self.position.iter().all(holds)
    }

    /// Names the columns that have no name, and refuses or numbers repeated names.
    fn check_names(
        &mut self,
        line: usize,
        dialect: &Dialect,
        findings: &mut Findings,
    ) -> Result<(), Error> {
        if COLUMNS_MAX < self.width {
            return Err(Error::Malformed(format!(
                "line {line} has more than {COLUMNS_MAX} columns"
            )));
        }
        let mut taken: BTreeSet<String> = self.names.iter().cloned().collect();
        let mut seen = BTreeSet::new();
        for (column, name) in (1..).zip(&mut self.names).filter(|_| !self.position.is_empty()) {
            let other = if name.is_empty() {
                format!("column_{column}")
            } else if seen.insert(name.clone()) {
                continue;
            } else if dialect.number_duplicates {
                format!("{name}_{column}")
            } else {
                return Err(Error::Malformed(format!(
                    "line {line}: two columns are named {}; rename one, or give \
                     --number-duplicates to add its number to the later one",
                    quoted(name)
                )));
            };
            if !taken.insert(other.clone()) {
                let other = quoted(&other);
                return Err(Error::Malformed(format!(
                    "line {line}: two columns are named {other}"
                )));
            }
            if !name.is_empty() {
                findings.note(|| format!("column {column} is read as {}", quoted(&other)));
            }
            *name = other;
        }
        Ok(())
    }

    fn check_lines_above(
        &self,
        above: &[Cow<'_, str>],
        first: usize,
        findings: &mut Findings,
    ) -> Result<(), Error> {
        let header_line = first + above.len() + 1;
        let filled = (first + 1..).zip(above).filter(|(_, line)| !is_blank(line));
        let mut rows = filled.clone().filter(|(_, it)| !is_comment(it) && self.looks_like_row(it));
        if let Some((line, _)) = rows.next() {
            let problem =
                format!("line {line} looks like a row, but the header is line {header_line}");
            return Err(Error::unsettled(problem, "move the header above all rows"));
        }
        if let Some((_, title)) = filled.clone().next() {
            let (count, title) = (counted(filled.count() as u64, "line"), quoted(title.trim()));
            findings.note(|| {
                format!("the header is line {header_line}; skipped {count} above it, from {title}")
            });
        }
        Ok(())
    }
}

/// The search for a header in the first lines of a file.
struct Search<'a> {
    head: &'a [Cow<'a, str>],
    delimiters: Vec<char>,
    dialect: &'a Dialect,
    columns: &'a Columns<'a>,
}

impl Search<'_> {
    /// The header and the index of its line. If no line names a position, the one that comes closest, so
    /// that the error lists the columns as they were meant. `None` if there is no line.
    fn find(&self, first: usize) -> Option<(usize, Header)> {
        let mut filled = (first..self.head.len()).filter(|at| !is_blank(&self.head[*at]));
        let mut closest: Option<((bool, usize), (usize, Header))> = None;
        while let Some(at) = filled.next() {
            let header = self.at(at);
            if header.position.is_empty() {
                let rank = (self.columns.has_coordinate(&header.names), header.names.len());
                if closest.as_ref().is_none_or(|(best, _)| *best < rank) {
                    closest = Some((rank, (at, header)));
                }
                continue;
            }
            // A title or a comment may mention the columns, too.
            let below = |next: &usize| at + header.lines <= *next && !is_comment(&self.head[*next]);
            let is_no_header = |next: usize| {
                let other = self.at(next);
                let is_number = |name: &String| Numbers::default().parse(name, true).is_ok();
                other.position.is_empty()
                    || other.names.iter().any(is_number)
                    || header.looks_like_row(&self.head[next])
            };
            if header.is_export() || filled.clone().find(below).is_none_or(is_no_header) {
                return Some((at, header));
            }
        }
        closest.map(|(_, found)| found)
    }

    /// The line read as a header, under the delimiter that suits it best.
    fn at(&self, at: usize) -> Header {
        let headers = self.delimiters.iter().rev().map(|delimiter| {
            let cells = Cells::new(*delimiter, self.dialect.plain_quotes);
            Header::parse(&self.head[at..], cells, self.columns)
        });
        // The last of equals wins.
        let best = headers.max_by_key(|header| (!header.position.is_empty(), header.names.len()));
        best.unwrap_or_else(|| Header::parse(&[""], Cells::new(',', true), self.columns))
    }

    /// The header that the user gave, with the delimiter that splits the first row into as many cells.
    fn given(&self, names: &str, first: usize) -> Header {
        let header = Header::parse(&[names], Cells::new(',', false), self.columns);
        let row = self.head[first..].iter().find(|line| !is_blank(line));
        let delimiter = self.delimiters.iter().min_by_key(|delimiter| {
            let mut cells = Cells::new(**delimiter, self.dialect.plain_quotes);
            cells.push(row.map_or("", |row| row));
            cells.len().abs_diff(header.width)
        });
        Header { delimiter: delimiter.copied().unwrap_or(','), lines: 0, ..header }
    }

    /// A better error than the list of columns, if the file is no table.
    fn explain(&self, error: Error) -> Error {
        let Error::Malformed(_) = error else { return error };
        let start = self.head.iter().map(|line| line.trim()).find(|line| !line.is_empty());
        let start = start.unwrap_or_default();
        if crate::json::looks_like_json(start.as_bytes()) {
            return Error::Malformed("the file is JSON, not a table; give --format geojson".into());
        }
        if start.contains('\0') {
            let start = quoted(start);
            return Error::Malformed(format!("the file is not text; it begins with {start}"));
        }
        error
    }
}

/// The delimiter of Excel's first line `sep=;`.
fn declared_delimiter(line: &str) -> Option<char> {
    let line = line.trim_end_matches(['\r', '\n']).trim_start_matches('"');
    let (word, rest) = line.split_at_checked(4)?;
    let delimiter = rest.chars().next().filter(|_| word.eq_ignore_ascii_case("sep="))?;
    rest.chars().all(|other| other == delimiter || other == '"').then_some(delimiter)
}

fn is_blank(line: &str) -> bool {
    line.chars().all(|it| is_padding(it) || DELIMITERS.contains(&it) || it == '"')
}

pub(super) fn is_comment(line: &str) -> bool {
    line.starts_with('#') || line.starts_with("//")
}
