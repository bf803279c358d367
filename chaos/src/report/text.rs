//! Figures and text for people.

use std::fmt::Write as _;

use anchorhold_client::{escape_controls, is_display_control};
pub(crate) use anchorhold_proto::text::{counted, thousands as grouped};

/// Text that may stand between tags or in an attribute.
pub(super) fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            // XML has no other C0 characters, not even as references.
            c if is_display_control(c) && c != '\n' && c != '\t' => {
                safe.push_str(&escape_controls(c.encode_utf8(&mut [0; 4])));
            }
            c => safe.push(c),
        }
    }
    safe
}

/// Milliseconds with as many digits as matter: `0.42 ms`, `17 ms`, `1.34 s`.
pub(crate) fn duration(ms: f64) -> String {
    match ms {
        ms if ms < 1.0 => format!("{ms:.2} ms"),
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1_000.0 => format!("{ms:.0} ms"),
        ms if ms < 100_000.0 => format!("{:.2} s", ms / 1_000.0),
        ms => format!("{:.0} s", ms / 1_000.0),
    }
}

/// Whether a measure is in percent; all others are in milliseconds.
pub(super) fn is_percent(measure: &str) -> bool {
    measure.ends_with("_percent")
}

/// A value of a measure with its unit.
pub(super) fn measured(measure: &str, value: f64) -> String {
    if is_percent(measure) { format!("{value:.0} %") } else { duration(value) }
}

/// A length of time in nanoseconds: `2 min 05 s`.
pub(super) fn long_duration(ns: u64) -> String {
    let seconds = ns.div_ceil(1_000_000_000);
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    let mut text = String::new();
    if 0 < hours {
        // Writing to a string cannot fail.
        let _ = write!(text, "{hours} h ");
    }
    if 60 <= seconds {
        let _ = write!(text, "{minutes} min ");
    }
    let _ = write!(text, "{} s", seconds % 60);
    text
}

/// A moment of the run: `12.345 s`.
pub(super) fn moment(ns: u64) -> String {
    format!("{:.3} s", ns as f64 / 1e9)
}

/// A wall-clock time in UTC: `2026-11-23 05:40 UTC`.
///
/// Source: Hinnant, "chrono-Compatible Low-Level Date Algorithms", `civil_from_days`.
pub(super) fn wall_time(unix_ms: u64) -> String {
    let minutes = unix_ms / 60_000;
    let days = minutes / 1_440 + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    let (hour, minute) = (minutes / 60 % 24, minutes % 60);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02} UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_written_for_people() {
        assert_eq!(duration(0.417), "0.42 ms");
        assert_eq!(measured("spread_ms", 1_336.0), "1.34 s");
        assert_eq!(measured("spreading_p99_percent", 1_336.0), "1336 %");
        assert_eq!(long_duration(125_000_000_000), "2 min 5 s");
        assert_eq!(moment(1_234_567_890), "1.235 s");
        assert_eq!(wall_time(1_795_412_400_000), "2026-11-23 05:40 UTC");
        assert_eq!(wall_time(951_782_400_000), "2000-02-29 00:00 UTC");
    }

    #[test]
    fn text_cannot_become_markup() {
        assert_eq!(
            escaped("<a href=\"x\">&'</a>"),
            "&lt;a href=&quot;x&quot;&gt;&amp;&#39;&lt;/a&gt;"
        );
        assert_eq!(escaped("a\u{0}\u{202e}\u{ffff}\n"), "a\\u0000\\u202e\\uffff\n");
    }
}
