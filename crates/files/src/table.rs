//! The records of a table: CSV and its relatives.
//!
//! A row with the wrong number of cells is bad, and the reading goes on. A quote that swallows rows ends
//! it, because nothing says where the next row begins.

mod cells;
mod header;

use std::borrow::Cow;

use self::cells::{Cells, Stray};
use self::header::{Header, is_comment};
use crate::RECORD_BYTES_MAX;
use crate::columns::Columns;
use crate::error::{Error, Fault};
use crate::findings::{Findings, counted};
use crate::options::Dialect;
use crate::text::{Text, is_padding};
use crate::value::{Record, Value};
use crate::writer::ESCAPE;

const PLAIN_QUOTES: &str = "give --plain-quotes to read quotes as plain text";

/// A table whose header was read.
pub(crate) struct Table<'a> {
    dialect: &'a Dialect,
    header: Header,
    /// Where the etag stands, if the header has every column that `export` writes.
    export_etag: Option<usize>,
    cells: Cells,
    line: Vec<u8>,
    is_undecodable: bool,
}

impl<'a> Table<'a> {
    pub(crate) fn open(
        text: &mut Text<'_>,
        dialect: &'a Dialect,
        columns: &mut Columns<'_>,
        findings: &mut Findings,
    ) -> Result<Self, Error> {
        let header = Header::read(text, dialect, columns, findings)?;
        let column = |name: &str| header.names.iter().position(|it| it.eq_ignore_ascii_case(name));
        Ok(Self {
            dialect,
            export_etag: column("etag").filter(|_| header.is_export()),
            cells: Cells::new(header.delimiter, dialect.plain_quotes),
            header,
            line: Vec::new(),
            is_undecodable: false,
        })
    }

    /// The names of the columns.
    pub(crate) fn names(&self) -> &[String] {
        &self.header.names
    }

    /// Reads the next row that is not empty, and returns its line.
    pub(crate) fn advance(&mut self, text: &mut Text<'_>) -> Result<Option<u64>, Error> {
        loop {
            let line = text.line;
            if !self.read_row(text)? {
                return Ok(None);
            }
            if !self.cells.iter().all(is_blank) {
                return Ok(Some(line));
            }
        }
    }

    fn read_row(&mut self, text: &mut Text<'_>) -> Result<bool, Error> {
        let start = text.line;
        let unclosed = |line: u64| {
            let problem = format!("line {}: a quote is opened and not closed", start + line);
            Error::unsettled(problem, format!("close it, or {PLAIN_QUOTES}"))
        };
        let is_checked = !self.dialect.multiline_cells && self.export_etag.is_none();
        // The first and the last line of a good row may each look like a row, but not both.
        let (mut bytes, mut is_first_like_row, mut swallowed) = (0, false, None);
        self.cells.clear();
        self.is_undecodable = false;
        loop {
            let (number, quote_line) = (self.cells.lines, self.cells.quote_line);
            if !text.read_line(&mut self.line)? {
                return if number == 0 { Ok(false) } else { Err(unclosed(quote_line)) };
            }
            bytes += self.line.len();
            if number != 0 && RECORD_BYTES_MAX < bytes {
                return Err(unclosed(quote_line));
            }
            let line = String::from_utf8_lossy(&self.line);
            self.is_undecodable |= matches!(line, Cow::Owned(_));
            let is_complete = self.cells.push(&line);
            let is_whole = number == 0 && is_complete;
            if is_checked && !is_whole && swallowed.is_none() && self.header.looks_like_row(&line) {
                let is_inside = !is_complete && !line.contains('"');
                if number != 0 && (is_first_like_row || is_inside) {
                    swallowed = Some((quote_line, number));
                }
                is_first_like_row = true;
            }
            if is_complete {
                break;
            }
        }
        if let Some(Stray::OpenedOn(line)) = self.cells.stray {
            return Err(unclosed(line));
        }
        let Some((opened, inner)) = swallowed else { return Ok(true) };
        let (opened, inner) = (start + opened, start + inner);
        Err(Error::unsettled(
            format!(
                "line {opened}: a quoted cell goes on over line {inner}, which looks like a row"
            ),
            format!("{PLAIN_QUOTES}, or --multiline-cells if it is one cell"),
        ))
    }

    /// The row that [`Self::advance`] has read.
    pub(crate) fn record(&self, text: &Text<'_>) -> Result<Record<'_>, Fault> {
        if self.is_undecodable {
            return Err(text.undecodable());
        }
        if let Some(Stray::InColumn(column)) = self.cells.stray {
            let problem = format!("column {column} has text after its closing quote");
            return Err(Fault::hinted(
                problem,
                format!("double the inner quotes, or {PLAIN_QUOTES}"),
            ));
        }
        self.check_width()?;
        let names = &self.header.names;
        if self.cells.iter().zip(names).all(|(cell, name)| cell.trim_matches(is_padding) == name) {
            return Err(Fault::row("the row repeats the header"));
        }
        let etag = self.export_etag.and_then(|column| self.cells.iter().nth(column));
        let is_escaped = etag.is_some_and(|etag| etag.starts_with(ESCAPE));
        let cells = names.iter().zip(self.cells.iter().chain(std::iter::repeat("")));
        let cells = cells.map(|(name, cell)| {
            // Spaces line columns up. But `export` writes those of a creator as they are.
            let is_exact = etag.is_some() && name.eq_ignore_ascii_case("creator");
            let cell = if is_exact { cell } else { cell.trim() };
            let cell = cell.strip_prefix(ESCAPE).filter(|_| is_escaped).unwrap_or(cell);
            (name.into(), Value::Text(cell.into()))
        });
        Ok(Record {
            cells: cells.collect(),
            has_export_header: etag.is_some(),
            ..Record::default()
        })
    }

    fn check_width(&self) -> Result<(), Fault> {
        let (count, named, width) = (self.cells.len(), self.header.names.len(), self.header.width);
        let unnamed = self.cells.iter().skip(named).position(|cell| !is_blank(cell));
        let hint = match unnamed {
            None if self.dialect.ragged_rows || (named..=width).contains(&count) => return Ok(()),
            Some(column) if count <= width => {
                let column = named + column + 1;
                return Err(Fault::row(format!("column {column} has a value, but no name")));
            }
            _ if self.cells.iter().next().is_some_and(is_comment) => {
                "comments may stand only above the header".to_owned()
            }
            Some(_) => format!("a cell with {:?} in it needs quotes", self.header.delimiter),
            None if count == 1 => {
                "it may be a note or a code fence, or have another delimiter".to_owned()
            }
            None => "if only empty cells at its end differ, give --ragged-rows".to_owned(),
        };
        let count = counted(count as u64, "column");
        Err(Fault::hinted(format!("{count}, the header has {width}"), hint))
    }
}

fn is_blank(cell: &str) -> bool {
    cell.chars().all(is_padding)
}
