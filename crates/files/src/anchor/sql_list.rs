//! The lists that SQL databases write into CSV, which quote only the items that need it.
//!
//! | writer | spelling |
//! |---|---|
//! | DuckDB | `[pump, hot water, 'it\'s', NULL]` |
//! | PostgreSQL | `{pump,"hot water",it's,NULL}` |
//!
//! In quotes, a backslash makes the next character plain text. A bare `NULL` is no item.
//!
//! DuckDB writes a map in braces too: `{kind=cafe, 'addr:city'=Bern, name='Salt, Pepper'}`.

use crate::value::{Members, Value};

/// What Python writes without quotes among its strings. A list with both is in doubt.
const PYTHON_WORDS: [&str; 3] = ["...", "None", "nan"];

/// A spreadsheet or a web page may have made the spaces of a map non-breaking.
const SPACES: [char; 2] = [' ', '\u{a0}'];

/// The items of such a list, or `None` if the text is none.
pub(super) fn items(text: &str) -> Option<Vec<String>> {
    let (brackets, quote) =
        if text.starts_with('{') { (['{', '}'], '"') } else { (['[', ']'], '\'') };
    let mut rest = text.strip_prefix(brackets[0])?.strip_suffix(brackets[1])?.trim_ascii();
    let (mut items, mut has_python_word, mut has_python_string) = (Vec::new(), false, false);
    while !rest.is_empty() {
        if let Some(inside) = rest.strip_prefix(quote) {
            let item;
            (item, rest) = unquoted(inside, quote)?;
            has_python_string |= quote == '\'';
            items.push(item);
        } else {
            let item;
            (item, rest) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            let item = item.trim_ascii_end();
            // Neither writes these bare. They are text such as `[a];[b]`, or a damaged object.
            let is_spaced_quote = quote == '"' && item.contains('\'') && item.contains(' ');
            if item.contains(brackets) || item.contains('"') || is_spaced_quote {
                return None;
            }
            has_python_word |= PYTHON_WORDS.contains(&item);
            items.extend((!is_null(item)).then(|| item.to_owned()));
        }
        rest = rest.trim_ascii_start();
        if !rest.is_empty() {
            rest = rest.strip_prefix(',')?.trim_ascii_start();
        }
    }
    (!(has_python_word && has_python_string)).then_some(items)
}

/// The members of a map of DuckDB, or `None` if the text is none.
pub(super) fn map(text: &str) -> Option<Members<'static>> {
    let (mut rest, mut members) = (text.strip_prefix('{')?.strip_suffix('}')?, Vec::new());
    loop {
        let (name, after) = map_part(rest, '=')?;
        let (value, after) = map_part(after.strip_prefix('=')?, ',')?;
        members.push((name.to_text().into(), value));
        if after.is_empty() {
            return Some(members);
        }
        rest = after.strip_prefix(',')?.strip_prefix(SPACES)?;
    }
}

/// A name or a value of a map, and what follows it. Without quotes it reaches up to `end`.
fn map_part(text: &str, end: char) -> Option<(Value<'static>, &str)> {
    if let Some(inside) = text.strip_prefix('\'') {
        return unquoted(inside, '\'').map(|(part, rest)| (Value::Text(part.into()), rest));
    }
    let (part, rest) = text.split_at(text.find(end).unwrap_or(text.len()));
    let value = if end == ',' && part == "NULL" {
        Value::Null
    } else {
        Value::Text(part.to_owned().into())
    };
    (!part.contains([',', '"', '{', '}'])).then_some((value, rest))
}

/// Whether both an array of PostgreSQL and a map of DuckDB are written so, as `{}` and `{a=1}` are.
pub(super) fn is_array_or_map(text: &str) -> bool {
    let has_quotes = text.starts_with("{'") || text.contains("='");
    text == "{}" || !text.contains(SPACES) && !has_quotes && map(text).is_some()
}

/// Whether a text that is no [`map`] begins like one, and has a space after a comma outside double quotes,
/// which no array has. Older versions of DuckDB quote nothing.
pub(super) fn is_damaged_map(text: &str) -> bool {
    let name = text.strip_prefix('{').and_then(|rest| map_part(rest, '='));
    name.is_some_and(|(_, rest)| rest.starts_with('='))
        && text.split('"').step_by(2).any(|outside| outside.contains(", "))
        && map(text).is_none()
}

fn is_null(item: &str) -> bool {
    item.eq_ignore_ascii_case("NULL")
}

/// The text up to the closing quote, and what follows that.
fn unquoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut rest, mut item) = (text.chars(), String::new());
    loop {
        match rest.next()? {
            '\\' => item.push(rest.next()?),
            end if end == quote => return Some((item, rest.as_str())),
            other => item.push(other),
        }
    }
}
