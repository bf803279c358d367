//! Splits lines into the cells of one row, as RFC 4180 says.
//!
//! The `csv` crate accepts any input by design: it closes an open quote at the end of the file, and drops
//! the quotes of `"Big" Ben`. This splitter reports both, and allows spaces around a quoted cell.

/// The cells of a row, as far as it was read.
#[derive(Debug)]
pub(super) struct Cells {
    pub(super) delimiter: char,
    plain_quotes: bool,
    text: String,
    ends: Vec<usize>,
    is_in_quotes: bool,
    /// Lines that were pushed.
    pub(super) lines: u64,
    /// The line of the row on which the last quote was opened, from 0.
    pub(super) quote_line: u64,
    /// The first cell in which text follows the closing quote.
    pub(super) stray: Option<Stray>,
}

/// Text after a closing quote.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stray {
    /// In this column, from 1. The quote was opened on the same line.
    InColumn(usize),
    /// The quote was opened on this earlier line of the row, from 0.
    OpenedOn(u64),
}

impl Cells {
    pub(super) fn new(delimiter: char, plain_quotes: bool) -> Self {
        Self {
            delimiter,
            plain_quotes,
            text: String::new(),
            ends: Vec::new(),
            is_in_quotes: false,
            lines: 0,
            quote_line: 0,
            stray: None,
        }
    }

    /// Begins another row.
    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.ends.clear();
        (self.is_in_quotes, self.lines, self.stray) = (false, 0, None);
    }

    /// Adds a line with its line end. Returns whether the row is complete.
    pub(super) fn push(&mut self, line: &str) -> bool {
        let mut rest = line.trim_end_matches(['\r', '\n']);
        let line_end = &line[rest.len()..];
        let number = self.lines;
        self.lines += 1;
        loop {
            if !self.is_in_quotes
                && !self.plain_quotes
                && let Some(inner) = rest.trim_start_matches(' ').strip_prefix('"')
            {
                (self.is_in_quotes, self.quote_line, rest) = (true, number, inner);
            }
            let is_quoted = self.is_in_quotes;
            while self.is_in_quotes {
                let Some((inner, after)) = rest.split_once('"') else {
                    self.text.extend([rest, line_end]);
                    return false;
                };
                self.text.push_str(inner);
                self.is_in_quotes = after.starts_with('"');
                let quote;
                (quote, rest) = after.split_at(usize::from(self.is_in_quotes));
                self.text.push_str(quote);
            }
            let split = rest.split_once(self.delimiter);
            let cell = split.map_or(rest, |(cell, _)| cell);
            if !is_quoted {
                self.text.push_str(cell);
            } else if !cell.trim().is_empty() && self.quote_line == number {
                self.text.push_str(cell);
                self.stray.get_or_insert(Stray::InColumn(self.ends.len() + 1));
            } else if !cell.trim().is_empty() {
                self.stray = Some(Stray::OpenedOn(self.quote_line));
            }
            self.ends.push(self.text.len());
            let Some((_, after)) = split else { return true };
            rest = after;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.text[*start..*end])
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn rows_that_the_csv_crate_writes_are_split_into_the_same_cells() {
        let mut rng = StdRng::seed_from_u64(1);
        let alphabet = ['a', 'é', ' ', ',', ';', '"', '\r', '\n', '\0'];
        for _ in 0..5_000 {
            let mut cell = || -> String {
                (0..rng.random_range(0..5)).map(|_| *alphabet.choose(&mut rng).unwrap()).collect()
            };
            let row = [cell(), cell(), cell()];
            let mut writer = csv::Writer::from_writer(Vec::new());
            writer.write_record(&row).unwrap();
            let written = writer.into_inner().unwrap();
            let mut cells = Cells::new(',', false);
            let lines = crate::text::lines(&written);
            let complete = lines.filter(|line| cells.push(str::from_utf8(line).unwrap())).count();
            assert_eq!(cells.iter().collect::<Vec<_>>(), row);
            assert!(complete == 1 && cells.stray.is_none(), "{row:?}");
        }
    }
}
