//! Lengths of time on the command line: a bare number in the flag's unit, or `500ms`, `90s`, `1h30m`.

use std::time::{Duration, UNIX_EPOCH};

use prost_types::Timestamp;

const EXAMPLES: &str = "such as 500ms, 90s, 5m, 2h, 7d or 1h30m";
/// The longest that a benchmark or a chaos run may be asked to last.
const RUN_TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A positive duration; a bare number is seconds.
///
/// # Errors
/// What would be right.
pub fn seconds(text: &str) -> Result<Duration, String> {
    match parse(text, 1.0, "seconds")? {
        Duration::ZERO => Err("must be more than 0 seconds".to_owned()),
        duration => Ok(duration),
    }
}

/// As [`seconds`], for how long something runs: at most 7 days.
///
/// # Errors
/// What would be right.
pub fn run_time(text: &str) -> Result<Duration, String> {
    seconds(text).and_then(within_run_time)
}

/// How many minutes something runs, at most 7 days; a bare number is minutes.
///
/// # Errors
/// What would be right.
pub fn run_minutes(text: &str) -> Result<f64, String> {
    Ok(within_run_time(parse(text, 60.0, "minutes")?)?.as_secs_f64() / 60.0)
}

/// Whole seconds, from 1 to `MAX`.
///
/// # Errors
/// What would be right.
pub fn whole_seconds<const MAX: u64>(text: &str) -> Result<u64, String> {
    let duration = seconds(text)?;
    if duration.subsec_nanos() != 0 || MAX < duration.as_secs() {
        return Err(format!("must be whole seconds from 1 to {MAX}"));
    }
    Ok(duration.as_secs())
}

/// A point in time: given as such, or by its distance from now.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Moment {
    At(Timestamp),
    Relative(Duration),
}

impl Moment {
    /// Reads an RFC 3339 time with its offset, or a duration with a unit: a bare number could be a year
    /// or a Unix time.
    ///
    /// # Errors
    /// What would be right.
    pub fn parse(text: &str) -> Result<Self, String> {
        if let Ok(time) = text.parse() {
            let after_hour = text.split_once(':').map_or("", |(_, rest)| rest);
            if !after_hour.contains(['Z', 'z', '+', '-']) {
                return Err(
                    "needs a time of day and a zone: Z for UTC, as in 2027-01-31T12:00:00Z, \
                            or your offset, such as +09:00"
                        .to_owned(),
                );
            }
            return Ok(Self::At(time));
        }
        refuse_unit(text, "M")?;
        let relative = seconds(text).ok().filter(|_| text.parse::<f64>().is_err());
        relative.map(Self::Relative).ok_or_else(|| {
            format!("{text:?} is not a time such as 2027-01-31T12:00:00Z, or a duration {EXAMPLES}")
        })
    }

    /// The time, with a duration counted back by this machine's clock.
    pub fn in_past(self) -> Timestamp {
        match self {
            Self::At(time) => time,
            Self::Relative(duration) => (UNIX_EPOCH
                + UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(duration))
            .into(),
        }
    }

    /// The time, with a duration counted forward by this machine's clock.
    pub fn in_future(self) -> Timestamp {
        match self {
            Self::At(time) => time,
            Self::Relative(duration) => {
                let time = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(duration);
                let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
                Timestamp { seconds, nanos: time.subsec_nanos().cast_signed() }
            }
        }
    }
}

/// Refuses a duration with `unit`, a letter that some tools read as minutes and others as months.
pub(crate) fn refuse_unit(text: &str, unit: &str) -> Result<(), String> {
    if text.split(|it: char| !it.is_alphabetic()).any(|word| word == unit) {
        return Err(format!("{unit} may be minutes or months: write min, months or d"));
    }
    Ok(())
}

fn parse(text: &str, unit_s: f64, unit: &str) -> Result<Duration, String> {
    if let Ok(number) = text.parse::<f64>() {
        return Duration::try_from_secs_f64(number * unit_s)
            .map_err(|_| format!("must be a finite number of {unit}, not below 0"));
    }
    refuse_unit(text, "M")?;
    let duration = humantime::parse_duration(&text.to_ascii_lowercase());
    duration.map_err(|_| format!("{text:?} is not a number of {unit} or a duration {EXAMPLES}"))
}

fn within_run_time(duration: Duration) -> Result<Duration, String> {
    if RUN_TIME_MAX < duration { Err("must be at most 7d".to_owned()) } else { Ok(duration) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_a_bare_number_or_has_units() {
        let right = [
            ("0.5", 500),
            ("500ms", 500),
            ("90s", 90_000),
            ("5m", 300_000),
            ("5MIN", 300_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
        ];
        for (text, ms) in right {
            assert_eq!(seconds(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for wrong in ["", "0", "0s", "-1", "-1s", "NaN", "inf", "soon", "5x", "1h30", "1e400"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!((run_minutes("2"), run_minutes("90s")), (Ok(2.0), Ok(1.5)));
        assert!(run_time("8d").is_err() && run_minutes("1e300").is_err());
        assert_eq!(whole_seconds::<60>("1m"), Ok(60));
        assert!(whole_seconds::<60>("61").is_err() && whole_seconds::<60>("1500ms").is_err());
    }

    #[test]
    fn a_moment_is_a_time_or_a_duration_with_a_unit() {
        let at = Moment::parse("1970-01-02T00:00:00Z").unwrap();
        assert_eq!(at.in_future(), Timestamp { seconds: 86_400, nanos: 0 });
        assert_eq!(Moment::parse("2h"), Ok(Moment::Relative(Duration::from_secs(7_200))));
        assert!(Moment::parse("1800000000").is_err());
    }

    #[test]
    fn a_time_without_an_offset_and_a_capital_m_are_refused() {
        for text in ["2027-01-08", "2027-01-08T18:47:38", "2027-01-08 18:47:38.5"] {
            assert!(Moment::parse(text).unwrap_err().contains("your offset"), "{text}");
        }
        let [tokyo, utc] = ["2027-01-08T18:47:38+09:00", "2027-01-08T09:47:38Z"].map(Moment::parse);
        assert_eq!(tokyo.unwrap(), utc.unwrap());
        for text in ["6M", "6 M", "1y6M", "1M15d"] {
            for error in [seconds(text).unwrap_err(), Moment::parse(text).unwrap_err()] {
                assert!(error.contains("write min, months or d"), "{text}");
            }
        }
    }
}
