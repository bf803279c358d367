//! The text of a file as UTF-8, and the number of the line that is being read.
//!
//! A byte-order mark decides the encoding; without one the caller does, or an XML declaration. Bytes that are not of the
//! encoding come out as [`UNDECODABLE`], which is no UTF-8, so that only their record is bad. A line
//! ends with LF, CRLF or CR.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::RECORD_BYTES_MAX;
use crate::bytes::Bytes;
use crate::error::{Error, Fault};

const UNDECODABLE: u8 = 0xff;

/// See the module.
pub(crate) struct Text<'a> {
    pub(crate) bytes: Bytes<'a>,
    decoder: Decoder,
    chunk: Vec<u8>,
    /// Decoded text, consumed up to `at`.
    buffer: Vec<u8>,
    at: usize,
    is_at_end: bool,
    /// The line of the next byte, from 1.
    pub(crate) line: u64,
    is_after_cr: bool,
    /// Whether UTF-8 is only a guess.
    is_guessed: bool,
    /// Byte sequences that are not of the encoding, and characters beyond ASCII that are.
    malformed: u64,
    non_ascii: u64,
    /// The first word with a character beyond ASCII.
    pub(crate) sample: Option<String>,
}

impl<'a> Text<'a> {
    pub(crate) fn new(
        mut bytes: Bytes<'a>,
        encoding: Option<&'static Encoding>,
    ) -> Result<Self, Error> {
        let mut chunk = Vec::new();
        bytes.read(&mut chunk)?;
        let unmarked = match chunk[..] {
            [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
            [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
            _ => None,
        };
        let known = Encoding::for_bom(&chunk).map(|(marked, _)| marked).or(encoding).or(unmarked);
        let known = known.or_else(|| crate::xml::declared_encoding(&chunk));
        let mut text = Self {
            bytes,
            decoder: known.unwrap_or(UTF_8).new_decoder_with_bom_removal(),
            chunk,
            buffer: Vec::new(),
            at: 0,
            is_at_end: false,
            line: 1,
            is_after_cr: false,
            is_guessed: known.is_none(),
            malformed: 0,
            non_ascii: 0,
            sample: None,
        };
        text.decode();
        Ok(text)
    }

    pub(crate) fn encoding(&self) -> &'static Encoding {
        self.decoder.encoding()
    }

    /// Whether what was read shows that UTF-8 was the wrong guess. Text of other encodings is valid UTF-8
    /// here and there by chance; a file with more of that is UTF-8 with damaged rows.
    pub(crate) fn is_not_utf8(&self) -> bool {
        self.is_guessed && self.non_ascii * 10 < self.malformed
    }

    /// Whether any bytes so far were not of the encoding.
    pub(crate) fn has_malformed(&self) -> bool {
        self.malformed != 0
    }

    /// The fault of a record that holds [`UNDECODABLE`].
    pub(crate) fn undecodable(&self) -> Fault {
        let name = self.encoding().name();
        Fault::hinted(
            format!("the row is not {name} text"),
            "if the whole file has another encoding, name it: --encoding windows-1252",
        )
    }

    /// The text that comes next: at least `count` bytes, unless the file ends before.
    pub(crate) fn peek(&mut self, count: usize) -> Result<&[u8], Error> {
        while self.buffer.len() - self.at < count && !self.is_at_end {
            self.buffer.drain(..self.at);
            self.at = 0;
            self.bytes.read(&mut self.chunk)?;
            self.decode();
        }
        Ok(&self.buffer[self.at..])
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

    fn decode(&mut self) {
        self.is_at_end = self.chunk.is_empty();
        let (start, mut read) = (self.buffer.len(), 0);
        let mut decoded = [0; 4_096];
        loop {
            let (result, taken, written) = self.decoder.decode_to_utf8_without_replacement(
                &self.chunk[read..],
                &mut decoded,
                self.is_at_end,
            );
            read += taken;
            let decoded = &decoded[..written];
            if !decoded.is_ascii() {
                self.non_ascii += decoded.iter().filter(|byte| 0xc0 <= **byte).count() as u64;
            }
            self.buffer.extend_from_slice(decoded);
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => {
                    self.malformed += 1;
                    self.buffer.push(UNDECODABLE);
                }
            }
        }
        if self.sample.is_none() && self.non_ascii != 0 {
            let mut words = self.buffer[start..].split(|byte| b",;|\t\r\n\"".contains(byte));
            let word = words.find(|word| !word.is_ascii());
            self.sample = word.map(|word| String::from_utf8_lossy(word).into_owned());
        }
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
