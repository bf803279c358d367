//! The text of a file as UTF-8, and the number of the line that is being read.
//!
//! A byte-order mark decides the encoding; without one the caller does, or an XML declaration. Bytes
//! that are not of that encoding come out as invalid UTF-8, so that only their record is bad. If nothing
//! names an encoding, the file must be UTF-8, and is refused at the first line that is not: no encoding
//! is guessed. A line ends with LF, CRLF or CR.

use std::io::{BufReader, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::RECORD_BYTES_MAX;
use crate::bytes::{Bytes, CHUNK_BYTES};
use crate::error::{Error, Fault};

/// What the decoder writes for bytes that are not of the encoding.
const REPLACEMENT: &[u8] = "\u{fffd}".as_bytes();
/// A byte that UTF-8 never has.
const UNDECODABLE: u8 = 0xff;
/// What to do about bytes that are not of the encoding.
pub(crate) const NAME_ENCODING: &str = "name the file's encoding, such as --encoding windows-1252, \
                                        windows-1250, shift_jis or utf-16le, or save it as UTF-8";

/// See the module.
pub(crate) struct Text<'a> {
    input: Box<dyn Read + 'a>,
    /// `None` if nothing names it.
    encoding: Option<&'static Encoding>,
    /// Decoded text, consumed up to `at` and checked up to `checked`.
    buffer: Vec<u8>,
    at: usize,
    checked: usize,
    is_at_end: bool,
    /// The line of the next byte, from 1.
    pub(crate) line: u64,
    is_after_cr: bool,
    /// Whether any bytes so far were not of the encoding.
    pub(crate) has_malformed: bool,
}

impl<'a> Text<'a> {
    pub(crate) fn new(bytes: Bytes<'a>, named: Option<&'static Encoding>) -> Result<Self, Error> {
        let head = bytes.head();
        let encoding = Encoding::for_bom(head).map(|(marked, _)| marked).or(named);
        let encoding = encoding.or_else(|| crate::xml::declared_encoding(head));
        // UTF-16 can be valid UTF-8, but has a zero byte before or after the end of each line.
        let first_line = lines(head).next().map_or(0, <[u8]>::len);
        if encoding.is_none() && head.iter().take(first_line + 1).any(|byte| *byte == 0) {
            return Err(Error::unsettled(
                "line 1 is not UTF-8 text: it has zero bytes, as UTF-16 without a byte-order mark does",
                "give --encoding utf-16le or utf-16be, or save the file as UTF-8",
            ));
        }
        // UTF-8 is passed on as it is, so that a real U+FFFD stays one.
        let input = DecodeReaderBytesBuilder::new()
            .encoding(encoding.filter(|it| *it != UTF_8))
            .bom_sniffing(false)
            .strip_bom(true)
            .build(bytes);
        Ok(Self {
            input: Box::new(BufReader::new(input)),
            encoding,
            buffer: Vec::new(),
            at: 0,
            checked: 0,
            is_at_end: false,
            line: 1,
            is_after_cr: false,
            has_malformed: false,
        })
    }

    pub(crate) fn encoding(&self) -> &'static Encoding {
        self.encoding.unwrap_or(UTF_8)
    }

    /// The fault of a record that is invalid UTF-8.
    pub(crate) fn undecodable(&self) -> Fault {
        Fault::hinted(self.not_text("the row"), NAME_ENCODING)
    }

    /// The error for invalid UTF-8 outside a record.
    pub(crate) fn undecodable_line(&self, line: u64) -> Error {
        Error::unsettled(self.not_text(&format!("line {line}")), NAME_ENCODING)
    }

    fn not_text(&self, what: &str) -> String {
        let other = if self.encoding() == UTF_8 { "" } else { ", or holds U+FFFD" };
        format!("{what} is not {} text{other}", self.encoding().name())
    }

    /// The text that comes next: at least `count` bytes, unless the file ends before.
    pub(crate) fn peek(&mut self, count: usize) -> Result<&[u8], Error> {
        while self.checked - self.at < count && !self.is_at_end {
            self.fill()?;
        }
        Ok(&self.buffer[self.at..self.checked])
    }

    /// Passes `count` of the bytes that [`Self::peek`] has shown.
    pub(crate) fn consume(&mut self, count: usize) {
        for &byte in &self.buffer[self.at..self.at + count] {
            self.line += u64::from(byte == b'\r' || (byte == b'\n' && !self.is_after_cr));
            self.is_after_cr = byte == b'\r';
        }
        self.at += count;
    }

    /// Replaces `line` by the next line with its line end. Returns whether there is one.
    pub(crate) fn read_line(&mut self, line: &mut Vec<u8>) -> Result<bool, Error> {
        let number = self.line;
        line.clear();
        loop {
            let next = self.peek(1)?;
            let end = next.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            if RECORD_BYTES_MAX < line.len() + end.unwrap_or(next.len()) {
                return Err(line_too_long(number));
            }
            let count = end.map_or(next.len(), |end| end + 1);
            line.extend_from_slice(&next[..count]);
            self.consume(count);
            if line.ends_with(b"\r") && self.peek(1)?.starts_with(b"\n") {
                line.push(b'\n');
                self.consume(1);
            }
            if end.is_some() || count == 0 {
                return Ok(!line.is_empty());
            }
        }
    }

    /// Decodes and checks the next chunk.
    fn fill(&mut self) -> Result<(), Error> {
        self.buffer.drain(..self.at);
        (self.at, self.checked) = (0, self.checked - self.at);
        let read = self.input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut self.buffer);
        self.is_at_end = read? == 0;
        let is_decoded = self.encoding() != UTF_8;
        let new = &mut self.buffer[self.checked..];
        // The last character may go on in the next chunk.
        let lead = new.iter().rev().take(3).position(|byte| 0xc0 <= *byte);
        let length = new.len() - lead.filter(|_| !self.is_at_end).map_or(0, |back| back + 1);
        let new = &mut new[..length];
        if is_decoded {
            for at in 0..length {
                if new[at..].starts_with(REPLACEMENT) {
                    new[at] = UNDECODABLE;
                }
            }
        }
        let valid = str::from_utf8(new).map_or_else(|error| error.valid_up_to(), str::len);
        self.has_malformed |= valid < length;
        if valid < length && self.encoding.is_none() {
            self.checked += valid;
            self.consume(self.checked);
            return Err(self.undecodable_line(self.line));
        }
        self.checked += length;
        Ok(())
    }
}

pub(crate) fn line_too_long(line: u64) -> Error {
    Error::Malformed(format!("line {line} is longer than 1 MiB, the limit for one row"))
}

/// The lines of a text, each with its line end.
pub(crate) fn lines(mut text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let length = match text.iter().position(|byte| matches!(byte, b'\r' | b'\n')) {
            Some(end) => end + 1 + usize::from(text[end..].starts_with(b"\r\n")),
            None => text.len(),
        };
        let line;
        (line, text) = text.split_at(length);
        (length != 0).then_some(line)
    })
}

/// Whether a character is white space, or a mark that other programs leave between records: a byte-order
/// mark, the record separator of RFC 8142, the end-of-file mark of DOS.
pub(crate) fn is_padding(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{1e}' | '\u{1a}')
}
