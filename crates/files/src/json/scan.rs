//! Finds where a JSON value ends without parsing it, so that a document is read one record at a time.
//!
//! Only strings and brackets are followed. `serde_json` checks the rest of each record.

use crate::NESTING_MAX;

/// The state inside one value.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    /// The closing brackets that are due, innermost last.
    closers: Vec<u8>,
    is_in_string: bool,
    is_escaped: bool,
}

/// What the scanned bytes hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scanned {
    /// The value goes on after them.
    Open,
    /// The value ends after this many.
    End(usize),
    /// After this many comes a bracket too deep.
    TooDeep(usize),
    /// After this many comes what cannot stand there.
    Wrong(usize, &'static str),
}

impl Scanner {
    /// Scans the next bytes of a value.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> Scanned {
        for (at, &byte) in bytes.iter().enumerate() {
            if self.is_in_string {
                match byte {
                    b'\r' | b'\n' => {
                        return Scanned::Wrong(at, "a string is not closed on its line");
                    }
                    b'"' if !self.is_escaped => self.is_in_string = false,
                    _ => {
                        self.is_escaped = byte == b'\\' && !self.is_escaped;
                        continue;
                    }
                }
            } else {
                match byte {
                    b'"' => self.is_in_string = true,
                    b'{' | b'[' if self.closers.len() == NESTING_MAX => {
                        return Scanned::TooDeep(at);
                    }
                    b'{' => self.closers.push(b'}'),
                    b'[' => self.closers.push(b']'),
                    // The end of a number or a word.
                    b'}' | b']' | b',' | b' ' | b'\t' | b'\r' | b'\n'
                        if self.closers.is_empty() =>
                    {
                        return Scanned::End(at);
                    }
                    b'}' | b']' if self.closers.last() == Some(&byte) => drop(self.closers.pop()),
                    b'}' | b']' => return Scanned::Wrong(at, "brackets do not match"),
                    _ => continue,
                }
            }
            if self.closers.is_empty() && !self.is_in_string {
                return Scanned::End(at + 1);
            }
        }
        Scanned::Open
    }
}

pub(super) fn too_deep() -> String {
    format!("JSON is nested more than {NESTING_MAX} levels deep")
}
