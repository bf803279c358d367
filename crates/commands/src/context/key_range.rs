//! Key ranges on the command line: `START..END`.

use anchorhold_model::{Key, KeyRange};

/// A range as [`parse`] reads it, without trailing zeros.
pub fn text(range: KeyRange) -> String {
    format!("{}..{}", range.start, range.end.map(|end| end.to_string()).unwrap_or_default())
}

/// Reads two keys of up to 32 hex digits. Hyphens are ignored, missing digits are zeros, and an empty
/// end is the end of all keys.
///
/// # Errors
/// What would be right.
pub fn parse(text: &str) -> Result<KeyRange, &'static str> {
    const FORM: &str =
        "write START..END, each of up to 32 hex digits, as `cluster recover` prints it";
    let (start, end) = text.split_once("..").ok_or(FORM)?;
    let end = if end.is_empty() { None } else { Some(key(end).ok_or(FORM)?) };
    let range = KeyRange { start: key(start).ok_or(FORM)?, end };
    if range.is_empty() { Err("START must lie before END") } else { Ok(range) }
}

fn key(text: &str) -> Option<Key> {
    let digits = text.replace('-', "");
    let is_hex =
        (1..=32).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_hexdigit());
    u128::from_str_radix(&format!("{digits:0<32}"), 16).ok().filter(|_| is_hex).map(Key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_read_as_it_is_printed_and_anything_else_is_refused() {
        let (start, end) = (Key(1 << 96), Key(1 << 96 | 0x8f << 80));
        for range in [KeyRange { start, end: Some(end) }, KeyRange { start: end, end: None }] {
            assert_eq!(parse(&text(range)), Ok(range));
        }
        let whole = format!("{:032x}..{:032x}", start.0, end.0);
        assert_eq!(parse(&whole), parse("00000001..00000001-008f"));
        let long = format!("{}..", "0".repeat(33));
        for wrong in ["", "1", "..", "..1", "2..1", "1..1", "+1..2", "g..", "1...2", "é..", &long]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
