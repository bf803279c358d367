//! Says why a value in quotes would mean something else than was probably intended, and what to write.
//!
//! Each function gets the value with its escapes undecoded, so an escape asks for the literal meaning.

use super::{Comparator, Condition, Decimal, unquote};

const ADVICE_SEARCH: &str = "to find text within a value, write FIELD:\"TEXT\" without it";

/// The problem with the value of a condition. `field` is the field's name as it was written.
pub(super) fn of_condition(field: &str, condition: &Condition, text: &str) -> Option<String> {
    match condition {
        Condition::Time(_, by, _) => of_time(field, *by, &unquote(&format!("'{text}'"))?),
        Condition::Contains(_, folded) if folded.is_empty() => Some(
            "every value contains the empty text, so FIELD:\"\" is true wherever the field is set: \
             give a text to search for, or write FIELD:*"
                .to_owned(),
        ),
        Condition::Contains(..) => {
            star(text, ADVICE_SEARCH).or_else(|| percent(text, ADVICE_SEARCH))
        }
        Condition::HasTag(_) => {
            let advice = "write each tag in full, as in tags:\"a\" OR tags:\"b\"";
            star(text, advice).or_else(|| percent(text, advice))
        }
        Condition::Text(_, Comparator::NotEqual, _) => star(
            text,
            "for the values that do not contain a text, write (FIELD:* AND NOT FIELD:\"TEXT\")",
        ),
        Condition::Text(_, by, _) if *by != Comparator::Equal && Decimal::parse(text).is_some() => {
            let (first, rest) = (text.bytes().next()?, text.get(1..)?);
            Some(format!(
                "\"{text}\" in quotes compares as text, where \"10\" is less than \"3\": to compare \
                 numbers, write {text} without quotes; to compare text, write \"\\u{first:04x}{rest}\""
            ))
        }
        Condition::Text(..) => star(text, ADVICE_SEARCH),
        Condition::And(_)
        | Condition::Or(_)
        | Condition::Not(_)
        | Condition::IsSet(_)
        | Condition::Number(..)
        | Condition::In { .. }
        | Condition::Quality(..) => None,
    }
}

/// The problem with a value in the list after `IN`.
pub(super) fn of_list_value(text: &str) -> Option<String> {
    star(text, ADVICE_SEARCH)
}

fn star(text: &str, advice: &str) -> Option<String> {
    (text.starts_with('*') || text.ends_with('*'))
        .then(|| format!("* is not a wildcard: {advice}; for the character itself, write \\u002a"))
}

/// A percentage at the end, as in `up to 50%`, is not taken for a pattern of SQL's `LIKE`.
fn percent(text: &str, advice: &str) -> Option<String> {
    let ends_in_percentage = |before: &str| {
        let number = before.split_whitespace().next_back().and_then(|it| it.parse::<f64>().ok());
        number.is_some_and(|it| it.abs() <= 100.0)
    };
    (text.starts_with('%') || text.strip_suffix('%').is_some_and(|it| !ends_in_percentage(it)))
        .then(|| format!("% is not a wildcard: {advice}; for the character itself, write \\u0025"))
}

/// `time` is decoded, and valid.
fn of_time(field: &str, by: Comparator, time: &str) -> Option<String> {
    if let Some((_, after_hour)) = time.split_once(':') {
        return (!after_hour.contains(['Z', 'z', '+', '-']))
            .then(|| format!("\"{time}\" has no offset: add Z, or your offset, such as +09:00"));
    }
    let (start, end) = (format!("\"{time}\""), format!("\"{time}T23:59:59.999Z\""));
    let instead = match by {
        Comparator::Equal => format!("({field} >= {start} AND {field} <= {end})"),
        Comparator::NotEqual => format!("({field} < {start} OR {field} > {end})"),
        Comparator::LessOrEqual => format!("{field} <= {end}"),
        Comparator::Greater => format!("{field} > {end}"),
        Comparator::Less | Comparator::GreaterOrEqual => return None,
    };
    Some(format!("{start} means 00:00 UTC, not the whole day: write {instead}"))
}
