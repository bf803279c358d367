//! The list in a cell, for tags, audiences and orientations.
//!
//! | writer | spelling |
//! |---|---|
//! | JSON | `["pump", "valve"]` |
//! | Python; NumPy, and so GeoPandas | `['pump', 'valve']`; `['pump' 'valve']`, `[0. 0. 0. 1.]` |
//! | GDAL, for a format without lists | `(2:pump,valve)` |
//! | DuckDB; PostgreSQL | `[pump, 'a:b']`; `{pump,"a b"}`: see [`sql_list`] |

use std::str::Chars;

use super::sql_list;
use crate::error::{Fault, quoted};
use crate::value::Value;

/// The items of a list, or `None` if the value is no list. A list whose items are in doubt is a fault.
pub(super) fn items(value: &Value<'_>) -> Result<Option<Vec<String>>, Fault> {
    match (items_of_program(value), sql_list::items(value.as_str().trim())) {
        (Ok(None) | Err(_), Some(items)) => Ok(Some(items)),
        (items, _) => items,
    }
}

/// [`items`] without the lists of SQL.
pub(super) fn items_of_program(value: &Value<'_>) -> Result<Option<Vec<String>>, Fault> {
    if let Some(list) = value.list() {
        return Ok(Some(list.iter().map(Value::to_text).collect()));
    }
    let text = value.as_str().trim();
    let unreadable = || {
        Fault::row(format!("the items of the list {} are unclear: write it as JSON", quoted(text)))
    };
    if let Some((count, items)) = of_gdal(text) {
        // GDAL does not escape commas, and may shorten a long list.
        let is_shortened = items.last().is_some_and(|last| last == "...");
        if is_shortened || count < items.len() {
            return Err(unreadable());
        }
        return Ok((count == items.len()).then_some(items));
    }
    let Some(rest) = text.strip_prefix('[') else { return Ok(None) };
    let inside = rest.strip_suffix(']');
    if rest.trim_start().starts_with(['\'', '"']) {
        return inside.and_then(python_strings).map(Some).ok_or_else(unreadable);
    }
    let words = inside.map(|it| Vec::from_iter(it.split_ascii_whitespace().map(str::to_owned)));
    Ok(words.filter(|words| words.iter().all(|word| word.parse::<f64>().is_ok())))
}

/// The number of items that a list of GDAL claims, and its parts between commas.
fn of_gdal(text: &str) -> Option<(usize, Vec<String>)> {
    let (count, items) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(':')?;
    let parts = items.split(',').filter(|_| !items.is_empty());
    Some((count.parse().ok()?, parts.map(str::to_owned).collect()))
}

/// String literals with white space, commas or semicolons between them.
fn python_strings(text: &str) -> Option<Vec<String>> {
    let (mut rest, mut items) = (text.chars(), Vec::new());
    while let Some(quote) = rest.find(|it| !it.is_whitespace() && !matches!(it, ',' | ';')) {
        if !matches!(quote, '\'' | '"') {
            return None;
        }
        let mut item = String::new();
        loop {
            match rest.next()? {
                '\\' => item.push(python_escape(&mut rest)?),
                end if end == quote => break,
                other => item.push(other),
            }
        }
        items.push(item);
    }
    Some(items)
}

/// The character that `repr` has written after a backslash.
fn python_escape(rest: &mut Chars<'_>) -> Option<char> {
    let digits = match rest.next()? {
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        other => return matches!(other, '\\' | '\'' | '"').then_some(other),
    };
    char::from_u32(u32::from_str_radix(&String::from_iter(rest.take(digits)), 16).ok()?)
}
