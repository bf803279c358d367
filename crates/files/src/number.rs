//! Numbers as people and spreadsheets write them.
//!
//! Each is rewritten into the form that `str::parse` takes, which rounds correctly. Most numbers show
//! their own decimal mark. Those such as `1,234` do not: they follow the other numbers of the file if
//! these all have that decimal mark, and are refused otherwise.

use crate::names::Field;
use crate::options::DecimalMark;

/// The hyphen, the minus sign, and the dashes that word processors put in its place.
const MINUS: [char; 5] = ['-', '\u{2212}', '\u{2013}', '\u{2011}', '\u{ff0d}'];
/// What may stand between thousands.
const GROUP_MARKS: [char; 8] = ['.', ',', ' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];
/// What follows degrees, minutes and seconds.
const ANGLE_MARKS: [&[char]; 3] = [&['°', 'º'], &['\'', '′', '’'], &['"', '″', '”']];

/// The decimal marks that the numbers of a file show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    pub(crate) point: bool,
    pub(crate) comma: bool,
}

/// Why a text gives no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wrong {
    NoNumber,
    /// Its point or comma may stand between thousands.
    Ambiguous,
}

/// Reads the numbers of one file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Numbers {
    /// What the user says.
    given: Option<DecimalMark>,
    /// What an earlier pass has found.
    known: Marks,
    /// What this pass has found.
    pub(crate) seen: Marks,
    /// Whether a number was read whose value depends on `known`.
    pub(crate) has_asked: bool,
}

impl Numbers {
    pub(crate) fn new(given: Option<DecimalMark>, known: Marks) -> Self {
        Self { given, known, ..Self::default() }
    }

    /// The number in the form that `str::parse` takes. `is_small` says that it must be below 1,000.
    pub(crate) fn plain(&mut self, text: &str, is_small: bool) -> Result<String, Wrong> {
        let (sign, rest) = split_sign(text.trim());
        let (digits, exponent) = rest.split_at(rest.find(['e', 'E']).unwrap_or(rest.len()));
        let (mut whole, mut fraction, mut shown) = (digits, "", None);
        if let Some(at) = digits.rfind(['.', ',']) {
            let (before, mark, after) = (&digits[..at], &digits[at..=at], &digits[at + 1..]);
            let mark_is = if mark == "." { DecimalMark::Point } else { DecimalMark::Comma };
            let may_group = is_first_group(before) && after.len() == 3 && is_digits(after);
            if may_group && !is_small && exponent.is_empty() {
                if self.is_decimal(mark_is)? {
                    (whole, fraction) = (before, after);
                }
            } else if !before.contains(mark) {
                (whole, fraction, shown) = (before, after, Some(mark_is));
            }
        }
        let mut plain = String::with_capacity(text.len() + 1);
        plain.push_str(sign);
        plain.extend(groups(whole)?);
        plain.extend([".", fraction]);
        if let Some(power) = exponent.get(1..) {
            let (sign, power) = split_sign(power);
            plain.extend(["e", sign, power]);
        }
        if !is_digits(fraction) || plain.parse::<f64>().is_err() {
            return Err(Wrong::NoNumber);
        }
        self.seen.point |= shown == Some(DecimalMark::Point);
        self.seen.comma |= shown == Some(DecimalMark::Comma);
        Ok(plain)
    }

    pub(crate) fn parse(&mut self, text: &str, is_small: bool) -> Result<f64, Wrong> {
        self.plain(text, is_small)?.parse().map_err(|_| Wrong::NoNumber)
    }

    /// A latitude or a longitude: `-8.54`, `8.54° W`, `W 8°32.4'` or `8°32'24"W`.
    pub(crate) fn degrees(&mut self, text: &str, field: Field) -> Result<f64, Wrong> {
        if let Ok(degrees) = self.parse(text, true) {
            return Ok(degrees);
        }
        let text = text.trim().replace("''", "\"");
        let sides = if field == Field::Latitude { ['N', 'S'] } else { ['E', 'W'] };
        let side = sides.iter().zip([1.0, -1.0]).find_map(|(side, sign)| {
            let side = [*side, side.to_ascii_lowercase()];
            Some((sign, text.strip_suffix(side).or_else(|| text.strip_prefix(side))?))
        });
        let (sign, mut rest) = side.unwrap_or_else(|| match split_sign(&text) {
            ("-", rest) => (-1.0, rest),
            (_, rest) => (1.0, rest),
        });
        let mut degrees = 0.0;
        for (marks, per_degree) in ANGLE_MARKS.into_iter().zip([1.0, 60.0, 3_600.0]) {
            let (part, after) = rest.split_once(marks).unwrap_or((rest, ""));
            let number = self.parse(part, true)?;
            rest = after.trim();
            let is_in_range = number.is_sign_positive() && (per_degree == 1.0 || number < 60.0);
            if !is_in_range || (number.fract() != 0.0 && !rest.is_empty()) {
                return Err(Wrong::NoNumber);
            }
            degrees += number / per_degree;
            if rest.is_empty() {
                return Ok(sign * degrees);
            }
        }
        Err(Wrong::NoNumber)
    }

    /// Whether the mark of a number such as `1,234` is a decimal one.
    fn is_decimal(&mut self, mark: DecimalMark) -> Result<bool, Wrong> {
        if let Some(given) = self.given {
            return Ok(given == mark);
        }
        self.has_asked = true;
        let is_the_only_one = match mark {
            DecimalMark::Point => !self.known.comma,
            DecimalMark::Comma => self.known.comma && !self.known.point,
        };
        if is_the_only_one { Ok(true) } else { Err(Wrong::Ambiguous) }
    }
}

fn split_sign(text: &str) -> (&'static str, &str) {
    match text.strip_prefix(MINUS) {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    }
}

/// The digits of a whole number, which may stand in groups of three.
fn groups(whole: &str) -> Result<impl Iterator<Item = &str>, Wrong> {
    let mark = whole.chars().find(|it| !it.is_ascii_digit());
    let groups = whole.split(mark.unwrap_or(','));
    let is_group = |(number, group): (usize, &str)| match number {
        0 => is_first_group(group),
        _ => group.len() == 3 && is_digits(group),
    };
    let is_grouped = |mark| GROUP_MARKS.contains(&mark) && groups.clone().enumerate().all(is_group);
    if mark.is_none_or(is_grouped) { Ok(groups) } else { Err(Wrong::NoNumber) }
}

fn is_first_group(text: &str) -> bool {
    (1..=3).contains(&text.len()) && is_digits(text) && !text.starts_with('0')
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_shows_its_decimal_mark_is_read_in_any_file() {
        let cases = [
            ("1234.5", 1234.5),
            ("1234,5", 1234.5),
            ("1,234.5", 1234.5),
            ("1.234,5", 1234.5),
            ("1\u{a0}234,5", 1234.5),
            ("1'234.5", 1234.5),
            ("1.234.567", 1_234_567.0),
            ("0,125", 0.125),
            ("\u{2212}2,5E\u{2212}1", -0.25),
            ("+.5", 0.5),
            (" 7. ", 7.0),
        ];
        for (text, number) in cases {
            assert_eq!(Numbers::default().parse(text, false), Ok(number), "{text}");
        }
        let wrong =
            ["", ".", "-", "e5", "1e", "--1", "1-", "(1)", "1,2,3", "1 2", "inf", "NaN", "１"];
        for text in wrong {
            assert_eq!(Numbers::default().parse(text, false), Err(Wrong::NoNumber), "{text}");
        }
    }

    #[test]
    fn degrees_may_have_minutes_seconds_and_a_side() {
        let read = |text| Numbers::default().degrees(text, Field::Longitude).ok();
        for text in ["-8.51", "8,510 W", "8.51°w", "W 8°30.6'", "8° 30′ 36″ W", "-8°30'36''"]
        {
            assert!((read(text).unwrap() + 8.51).abs() < 1e-12, "{text}");
        }
        assert_eq!(read("-0°30'"), Some(-0.5));
        for text in ["8.5 N", "-8.5 W", "8°60'", "8.5°30'", "8°-3'", "8°1'2\"3", "W"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
