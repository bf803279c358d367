//! Warns of expressions that are valid, but often mean something else than was intended.
//!
//! It looks only at each quoted text, undecoded, with the sign and the word before it. So the console can
//! have the same function in TypeScript. Both are tested against `tests/queries/warnings.json`.
//!
//! Invariant: a warning repeats only numbers, times and the names of time fields.

use super::decimal::Decimal;

const TIME_FIELDS: [&str; 6] =
    ["create_time", "update_time", "expire_time", "createTime", "updateTime", "expireTime"];

/// The warnings about an expression, in the order of its text, each once. They say what to write instead.
pub fn expression_warnings(expression: &str) -> Vec<String> {
    let (mut warnings, mut rest) = (Vec::new(), expression);
    while let Some((before, text, after)) = split_at_quotes(rest) {
        let before = before.trim_end();
        let operand = before.trim_end_matches(['=', '!', '<', '>', ':']);
        let sign = match &before[operand.len()..] {
            "" if before.ends_with(['(', ',']) => "=",
            "==" => "=",
            "<>" => "!=",
            sign => sign,
        };
        let field = operand.trim_end().rsplit(|it: char| it.is_whitespace() || it == '(').next();
        let warning = warning(field.unwrap_or_default(), sign, text);
        warnings.extend(warning.filter(|it| !warnings.contains(it)));
        rest = after;
    }
    warnings
}

/// What stands before, between and after the first pair of quotes.
fn split_at_quotes(text: &str) -> Option<(&str, &str, &str)> {
    let (before, quoted) = text.split_at(text.find(['"', '\''])?);
    let (quote, inner) = (quoted.as_bytes()[0], &quoted[1..]);
    let mut is_escaped = false;
    let end = inner.bytes().position(|byte| {
        let is_end = byte == quote && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    Some((before, &inner[..end], &inner[end + 1..]))
}

/// `sign` is empty before a quoted key.
fn warning(field: &str, sign: &str, text: &str) -> Option<String> {
    if TIME_FIELDS.contains(&field) {
        return time_warning(field, sign, text);
    }
    if sign == ":" && text.is_empty() && field != "tags" {
        let warning = "every value contains the empty text, so FIELD:\"\" is true wherever the \
                       field is set: give a text to search for, or write FIELD:*";
        return Some(warning.to_owned());
    }
    if !sign.is_empty() && (text.starts_with('*') || text.ends_with('*')) {
        let advice = match (field, sign) {
            ("tags", _) => ": write each tag in full, as in tags:\"a\" OR tags:\"b\"",
            (_, "!=") => {
                ", so != is true of nearly every value: for the values that do not contain a text, \
                 write (FIELD:* AND NOT FIELD:\"TEXT\")"
            }
            _ => ": to find text within a value, write FIELD:\"TEXT\" without the *",
        };
        return Some(format!("* is plain text, not a wildcard{advice}"));
    }
    (matches!(sign, "<" | "<=" | ">" | ">=") && Decimal::parse(text).is_some()).then(|| {
        format!(
            "\"{text}\" in quotes compares as text, where \"10\" is less than \"3\": to compare \
             numbers, write {text} without quotes"
        )
    })
}

fn time_warning(field: &str, sign: &str, text: &str) -> Option<String> {
    let shape = text.replace(|it: char| it.is_ascii_digit(), "0").replace(['t', ' '], "T");
    if shape == "0000-00-00" {
        let (start, end) = (format!("\"{text}\""), format!("\"{text}T23:59:59.999Z\""));
        let instead = match sign {
            "=" => format!("({field} >= {start} AND {field} <= {end})"),
            "!=" => format!("({field} < {start} OR {field} > {end})"),
            "<=" | ">" => format!("{field} {sign} {end}"),
            _ => return None,
        };
        return Some(format!("{start} means 00:00 UTC, not the whole day: write {instead}"));
    }
    matches!(shape.strip_prefix("0000-00-00T00:00:00")?.trim_end_matches('0'), "" | ".").then(
        || {
            format!(
                "\"{text}\" has no offset, so it means UTC: add Z, or your offset, such as +09:00"
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::Expression;

    #[derive(serde::Deserialize)]
    struct Case {
        expression: String,
        warnings: Vec<String>,
    }

    #[test]
    fn the_warnings_are_those_of_the_shared_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/queries/warnings.json");
        let cases: Vec<Case> = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        assert!(!cases.is_empty());
        for Case { expression, warnings } in cases {
            Expression::parse(&expression).unwrap_or_else(|error| panic!("{expression}: {error}"));
            assert_eq!(expression_warnings(&expression), warnings, "{expression}");
        }
    }
}
