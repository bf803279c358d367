//! Finds the header of a table and its delimiter.
//!
//! The header is the first line that names a position under one of the delimiters. Lines above it are
//! titles and comments, unless they look like rows. If no line has the usual names, those of other
//! languages are tried, and then the only column that holds points. For an update, a line that names the
//! alias is enough.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::cells::Cells;
use crate::RECORD_BYTES_MAX;
use crate::columns::{Columns, Fallback};
use crate::error::{Error, listed, quoted, shown};
use crate::findings::{Findings, counted};
use crate::geometry::is_point;
use crate::names::Field;
use crate::number::Numbers;
use crate::options::Dialect;
use crate::text::{Text, is_padding, line_too_long, lines};
use crate::value::Value;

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
    /// See [`Columns::names_update`].
    names_update: bool,
    /// Lines that it spans.
    lines: usize,
}

impl Header {
    /// Reads up to the end of the header, and sets the fallback of `columns`.
    pub(super) fn read(
        text: &mut Text<'_>,
        dialect: &Dialect,
        columns: &mut Columns<'_>,
        findings: &mut Findings,
    ) -> Result<Self, Error> {
        let head = text.peek(RECORD_BYTES_MAX + 1)?;
        let raw: Vec<&[u8]> = lines(head).take(HEADER_LINE_MAX).collect();
        let head: Vec<Cow<'_, str>> =
            raw.iter().map(|line| String::from_utf8_lossy(line)).collect();
        let declared = head.first().and_then(|line| declared_delimiter(line));
        let delimiters = declared.map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
        let mut search = Search { head: &head, delimiters, dialect, columns: columns.clone() };
        let first = usize::from(declared.is_some());
        let (at, mut header) = search.settle(first)?;
        columns.fallback = search.columns.fallback.clone();
        let is_cut = |line: &&[u8]| RECORD_BYTES_MAX < line.len();
        let looked_at = if header.is_found() { at + header.lines } else { raw.len() };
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
            return Err(text.undecodable_line(at as u64 + 1));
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
            names_update: columns.names_update(&names),
            names,
            width: cells.len(),
            lines: usize::try_from(cells.lines).unwrap_or(HEADER_LINES_MAX),
        }
    }

    fn is_found(&self) -> bool {
        !self.position.is_empty() || self.names_update
    }

    /// Whether it has every column that `export` writes. Those of earlier releases lack the last ones.
    pub(super) fn is_export(&self) -> bool {
        let has = |name: &str| self.names.iter().any(|it| it.eq_ignore_ascii_case(name));
        let is_later = |name: &str| crate::names::UNRESERVED.iter().any(|it| it.1 == name);
        crate::writer::COLUMNS.iter().all(|name| is_later(name) || has(name))
    }

    /// Whether some of its names are numbers or points, as in a row.
    fn has_values(&self) -> bool {
        self.names.iter().any(|name| is_number(name) || holds_point(name))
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
        // Without a position only the number of cells tells.
        let is_longer = self.position.is_empty() && self.width < line.split(self.delimiter).count();
        cells.len() == self.names.len() && !is_longer && self.position.iter().all(holds)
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
        let is_found = self.is_found();
        for (column, name) in (1..).zip(&mut self.names).filter(|_| is_found) {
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
        // Without a position, a title cannot be told from a row.
        if let Some((line, _)) = rows.next().filter(|_| !self.position.is_empty()) {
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
    columns: Columns<'a>,
}

impl Search<'_> {
    /// The header and the index of its line. If nothing gives a position, the line that is most likely
    /// meant as the header, so that the error lists its columns.
    fn settle(&mut self, first: usize) -> Result<(usize, Header), Error> {
        let filled: Vec<usize> =
            (first..self.head.len()).filter(|at| !is_blank(&self.head[*at])).collect();
        let given =
            |search: &Self| Some((first, search.given(search.dialect.header.as_ref()?, first)));
        for fallback in [Fallback::None, Fallback::Translations] {
            self.columns.fallback = fallback;
            let found = given(self).or_else(|| self.find(&filled));
            if let Some(found) = found.filter(|(_, header)| !header.position.is_empty()) {
                return Ok(found);
            }
        }
        let (at, mut header) = given(self)
            .or_else(|| self.of_update(&filled))
            .or_else(|| self.likeliest(&filled))
            .ok_or_else(|| {
                let problem = "the file is empty; CSV begins with a line that names its columns";
                Error::Malformed(problem.into())
            })?;
        match &self.point_columns(at, &header)[..] {
            [] => {}
            [only] => {
                self.columns.fallback = Fallback::PointColumn((*only).clone());
                header.position = self.columns.position(&header.names);
            }
            several => {
                return Err(Error::unsettled(
                    format!("line {}: several columns hold points: {}", at + 1, listed(several)),
                    format!("choose one: --column geometry={}", shown(several[0])),
                ));
            }
        }
        Ok((at, header))
    }

    /// The first of these lines that names a whole position.
    fn find(&self, filled: &[usize]) -> Option<(usize, Header)> {
        filled.iter().map(|at| (*at, self.at(*at))).find(|(at, header)| {
            if header.position.is_empty() || self.is_row(*at, header) {
                return false;
            }
            // A title or a comment may mention the columns, too.
            let below =
                |next: &&usize| at + header.lines <= **next && !is_comment(&self.head[**next]);
            let is_no_header = |next: &usize| {
                let other = self.at(*next);
                other.position.is_empty()
                    || other.names.iter().any(|name| is_number(name))
                    || header.looks_like_row(&self.head[*next])
            };
            header.is_export() || filled.iter().find(below).is_none_or(is_no_header)
        })
    }

    /// The line that names the alias of an update. A title or a comment above it may do so too.
    fn of_update(&self, filled: &[usize]) -> Option<(usize, Header)> {
        let lines = filled.iter().filter(|_| self.columns.mapping.updates);
        let mut found = lines.map(|at| (*at, self.at(*at))).filter(|it| it.1.names_update);
        let first = found.next()?;
        let is_title = |header: &Header| header.names.len() == 1 || is_comment(&header.names[0]);
        let is_below = |(_, next): &(usize, Header)| is_title(&first.1) && !is_title(next);
        Some(found.find(is_below).unwrap_or(first))
    }

    /// Whether a line only has cells such as `X` and `Y`. A header may have numbers as names too, but then
    /// it is the first line of its width, or has coordinates below it.
    fn is_row(&self, at: usize, header: &Header) -> bool {
        let has_digits = |row: Vec<String>| {
            let has_digit = |cell: &String| cell.contains(char::is_numeric);
            header.position.iter().all(|(column, _)| row.get(*column).is_some_and(has_digit))
        };
        header.has_values()
            && self.rows(0..at, header.delimiter).any(|row| row.len() == header.width)
            && !self.rows(at + header.lines..self.head.len(), header.delimiter).any(has_digits)
    }

    /// The widest line that names a coordinate; otherwise the first of the shape that most lines have.
    fn likeliest(&self, filled: &[usize]) -> Option<(usize, Header)> {
        let widest = |(at, header): &(usize, Header)| (header.names.len(), Reverse(*at));
        let is_named = |(_, header): &(usize, Header)| {
            let has_tick = header.names.iter().any(|name| name == "X" || name == "Y");
            self.columns.has_coordinate(&header.names) && !has_tick && !header.has_values()
        };
        let named = filled.iter().map(|at| (*at, self.at(*at))).filter(is_named);
        if let Some(found) = named.max_by_key(widest) {
            return Some(found);
        }
        let mut shapes: BTreeMap<(usize, char), Vec<usize>> = BTreeMap::new();
        for at in filled {
            for delimiter in &self.delimiters {
                let width = self.rows(*at..at + 1, *delimiter).map(|row| row.len()).sum();
                shapes.entry((width, *delimiter)).or_default().push(*at);
            }
        }
        let ((_, delimiter), lines) = shapes
            .into_iter()
            .max_by_key(|((width, _), lines)| (1 < *width, lines.len(), Reverse(lines[0])))?;
        let parse = |at: usize| {
            let cells = Cells::new(delimiter, self.dialect.plain_quotes);
            (at, Header::parse(&self.head[at..], cells, &self.columns))
        };
        let is_remark =
            |at: usize| self.head[at].starts_with("# ") || self.head[at].starts_with("//");
        let (at, header) = lines
            .iter()
            .map(|at| parse(*at))
            .max_by_key(|found| (!is_remark(found.0), widest(found)))?;
        // The header may be wider than the rows, or be written as a comment.
        let above = filled.iter().rfind(|other| **other < at).map(|other| parse(*other));
        let is_header = |(_, other): &(usize, Header)| {
            header.has_values() && !other.has_values() && header.names.len() <= other.names.len()
        };
        Some(above.filter(is_header).unwrap_or((at, header)))
    }

    /// The names of the columns in which most of the first values are points.
    fn point_columns<'h>(&self, at: usize, header: &'h Header) -> Vec<&'h String> {
        let mut votes = vec![0_i32; header.names.len()];
        for row in self.rows(at + header.lines..self.head.len(), header.delimiter) {
            for (vote, cell) in votes.iter_mut().zip(&row).filter(|(_, cell)| !cell.is_empty()) {
                *vote += if holds_point(cell) { 2 } else { -1 };
            }
        }
        let is_name = |name: &str| {
            !name.is_empty() && !holds_point(name) && self.columns.may_hold_points(name)
        };
        let columns = header.names.iter().zip(votes);
        columns.filter(|(name, votes)| 0 < *votes && is_name(name)).map(|(name, _)| name).collect()
    }

    /// The cells of the whole rows in these lines.
    fn rows(
        &self,
        lines: std::ops::Range<usize>,
        delimiter: char,
    ) -> impl Iterator<Item = Vec<String>> {
        let mut cells = Cells::new(delimiter, self.dialect.plain_quotes);
        self.head[lines].iter().filter_map(move |line| {
            if !cells.push(line) {
                return None;
            }
            let row = cells.iter().take(COLUMNS_MAX + 1).map(|it| it.trim().to_owned()).collect();
            cells.clear();
            Some(row)
        })
    }

    /// The line read as a header, under the delimiter that suits it best.
    fn at(&self, at: usize) -> Header {
        let headers = self.delimiters.iter().rev().map(|delimiter| {
            let cells = Cells::new(*delimiter, self.dialect.plain_quotes);
            Header::parse(&self.head[at..], cells, &self.columns)
        });
        // The last of equals wins.
        let best = headers.max_by_key(|header| {
            (!header.position.is_empty(), header.names_update, header.names.len())
        });
        best.unwrap_or_else(|| Header::parse(&[""], Cells::new(',', true), &self.columns))
    }

    /// The header that the user gave, with the delimiter that splits the first row into as many cells.
    /// Of several, that which gives the most lines a position.
    fn given(&self, names: &str, first: usize) -> Header {
        let mut header = Header::parse(&[names], Cells::new(',', false), &self.columns);
        let row = self.head[first..].iter().find(|line| !is_blank(line));
        let delimiter = self.delimiters.iter().min_by_key(|delimiter| {
            let mut cells = Cells::new(**delimiter, self.dialect.plain_quotes);
            cells.push(row.map_or("", |row| row));
            header.delimiter = **delimiter;
            let rows = self.head[first..].iter().filter(|line| header.looks_like_row(line));
            (cells.len().abs_diff(header.width), Reverse(rows.count()))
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

fn is_number(cell: &str) -> bool {
    Numbers::default().parse(cell, true).is_ok()
}

fn holds_point(cell: &str) -> bool {
    is_point(&Value::Text(cell.into()))
}

fn is_blank(line: &str) -> bool {
    line.chars().all(|it| is_padding(it) || DELIMITERS.contains(&it) || it == '"')
}

pub(super) fn is_comment(line: &str) -> bool {
    line.starts_with('#') || line.starts_with("//")
}
