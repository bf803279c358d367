//! Decimal numbers that compare exactly. As floats, two serial numbers of 17 digits could be equal.

use std::cmp::Ordering;

/// The number `sign * 0.DIGITS * 10^exponent`. All spellings of a number have one hash.
#[derive(Debug, Hash)]
pub struct Decimal {
    /// -1, 0 or 1.
    sign: i8,
    exponent: i64,
    /// Without zeros at either end.
    digits: String,
}

impl Decimal {
    /// Reads a number such as `7`, `-0.5` or `1e3`.
    pub fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        if !unsigned.starts_with(|it: char| it.is_ascii_digit() || it == '.') {
            return None;
        }
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let (all, exponent) = ([whole, fraction].concat(), exponent.parse::<i32>().ok()?);
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let significant = all.trim_start_matches('0');
        if significant.is_empty() {
            return Some(Self { sign: 0, exponent: 0, digits: String::new() });
        }
        let shift = i64::try_from(significant.len()).ok()? - i64::try_from(fraction.len()).ok()?;
        Some(Self {
            sign: if text.starts_with('-') { -1 } else { 1 },
            exponent: i64::from(exponent) + shift,
            digits: significant.trim_end_matches('0').to_owned(),
        })
    }

    /// Orders two numbers by their values.
    pub fn compare(&self, other: &Self) -> Ordering {
        let size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { size.reverse() } else { size })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_exactly_in_any_spelling() {
        let ascending =
            "-10 -9.5 0=-0.0=0e9 .05=5e-2 3=+03=3.0 10=1E1 9007199254740992 9007199254740993";
        let ranks = ascending.split(' ').enumerate();
        let numbers = Vec::from_iter(ranks.flat_map(|(rank, equal)| {
            equal.split('=').map(move |text| (rank, Decimal::parse(text).unwrap()))
        }));
        for (rank, number) in &numbers {
            for (other_rank, other) in &numbers {
                assert_eq!(number.compare(other), rank.cmp(other_rank), "{number:?} {other:?}");
            }
        }
        for text in ["", "-", ".", "1,5", " 1", "1e", "1.2.3", "inf", "NaN", "0x1", "1e99999999999"]
        {
            assert!(Decimal::parse(text).is_none(), "{text}");
        }
    }
}
