//! What can be wrong with a file or a row, and how messages quote the user's text.

/// Why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The file is damaged, beyond a limit, or not of its format.
    #[error("{0}")]
    Malformed(String),
    /// The file can be read in more than one way, or not as the options say.
    #[error("{problem}")]
    Unsettled {
        /// The cause.
        problem: String,
        /// The flag or command that settles it.
        next: String,
    },
}

impl Error {
    pub(crate) fn unsettled(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Unsettled { problem: problem.into(), next: next.into() }
    }
}

/// Why a record is no anchor.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The row is bad, and the reading goes on. `hint` is about files, and may be empty.
    Row { problem: String, hint: String },
    /// The row shows that the whole file is wrong.
    File(Error),
}

impl Fault {
    pub(crate) fn row(problem: impl Into<String>) -> Self {
        Self::hinted(problem, "")
    }

    pub(crate) fn hinted(problem: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Row { problem: problem.into(), hint: hint.into() }
    }

    /// The same, with this hint unless it has one.
    pub(crate) fn or_hint(self, other: impl FnOnce() -> String) -> Self {
        match self {
            Self::Row { problem, hint } if hint.is_empty() => Self::hinted(problem, other()),
            Self::Row { .. } | Self::File(_) => self,
        }
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::File(error)
    }
}

/// Characters of the user's text in a message, at most.
const QUOTED_CHARS_MAX: usize = 60;
/// Names in one message, at most.
pub(crate) const LISTED_MAX: usize = 40;

/// The user's text for a message: quoted, with control characters escaped, and short.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}...", in_quotes(&text[..end])),
        None => in_quotes(text),
    }
}

/// The text in double quotes, with what is invisible or steers a terminal escaped. Unlike Rust's debug
/// format, it keeps the combining marks and joiners that words of many scripts need, so it can be copied.
pub fn in_quotes(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        if matches!(character, '\'' | '\u{200c}' | '\u{200d}') {
            quoted.push(character);
        } else {
            // `str::escape_debug` escapes a combining mark only at the start.
            quoted.extend(String::from_iter([' ', character]).escape_debug().skip(1));
        }
    }
    quoted + "\""
}

/// A name for a message: as it is if it is one plain word, otherwise quoted.
pub(crate) fn shown(name: &str) -> String {
    let is_word = name.chars().all(|c| c.is_alphanumeric() || "_.".contains(c));
    if is_word && (1..=QUOTED_CHARS_MAX).contains(&name.len()) { name.into() } else { quoted(name) }
}

/// Names for a message, with commas between them.
pub(crate) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first: Vec<_> = names.by_ref().take(LISTED_MAX).map(|name| shown(name.as_ref())).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
