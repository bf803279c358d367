//! Shows text from other people without letting it control a terminal or a log.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a character acts on a display instead of being shown: C0, DEL, C1, the line and paragraph
/// separators, the bidirectional controls, the byte order mark and the two noncharacters beside it.
pub fn is_display_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}'
                | '\u{feff}'
                | '\u{fffe}'
                | '\u{ffff}'
        )
}

/// Text as one harmless line: each [display control](is_display_control) is written as in JSON, such
/// as `\n` or `\u001b`. Backslashes stay, so escaping twice changes nothing more.
///
/// ```
/// assert_eq!(anchorhold_client::escape_controls("a\n\x1b[2Jé"), r"a\n\u001b[2Jé");
/// ```
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(is_display_control) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            control if is_display_control(control) => {
                // Writing to a string cannot fail.
                let _ = write!(escaped, "\\u{:04x}", u32::from(control));
            }
            plain => escaped.push(plain),
        }
    }
    Cow::Owned(escaped)
}
