//! The audience in a cell. A value that may be one is read right or fails its row: as a property it would
//! leave the anchor public.

use anchorhold_model::audience::{CREATOR_ENTRY, GROUP_PREFIX};
use anchorhold_proto::convert::{audience_from_wire, group_name_mistake};

use super::{list, sql_list};
use crate::error::{Fault, quoted};
use crate::value::Value;

const QUOTES: [char; 2] = ['\'', '"'];

/// Whether a value is meant as an audience, be it right or wrong.
pub(super) fn is_meant(value: &Value<'_>) -> bool {
    let text = value.as_str().to_ascii_lowercase();
    let names_group = |entry: &str| {
        let rest = entry.trim_start_matches(|it: char| !it.is_alphanumeric()).strip_prefix("group");
        rest.is_some_and(|rest| rest.starts_with([' ', '=']) && !rest.trim().is_empty())
    };
    text.contains(GROUP_PREFIX)
        || text.split(|it: char| !it.is_alphanumeric()).any(|word| word == CREATOR_ENTRY)
        || text.split([';', ',']).any(names_group)
}

/// A list in an export is taken as it is: the API allows any name.
pub(super) fn read(value: &Value<'_>, is_export: bool) -> Result<Vec<String>, Fault> {
    let text = value.as_str().trim();
    let typed = || checked(value, split(text), false);
    let of_database = sql_list::items(text);
    let is_empty = of_database.as_ref().is_some_and(|it| it.iter().all(String::is_empty));
    if is_empty && text.to_ascii_uppercase().contains("NULL") {
        return Err(Fault::row(format!("the audience {} has only NULL", quoted(text))));
    }
    match (list::items_of_program(value), of_database) {
        (Ok(Some(entries)), _) => checked(value, entries, is_export),
        (Ok(None), None) => typed(),
        (Err(fault), None) => Err(fault),
        (Err(_), Some(entries)) => checked(value, entries, is_export),
        // A database quotes a name with a space or a comma. Without quotes, a person may have typed the list.
        (Ok(None), Some(entries)) if text.contains(QUOTES) => {
            checked(value, entries, is_export).or_else(|_| typed())
        }
        (Ok(None), Some(entries)) if text.contains(';') => {
            typed().or_else(|_| checked(value, entries, false))
        }
        (Ok(None), Some(entries)) => checked(value, entries, false).or_else(|_| typed()),
    }
}

/// Unless `is_exact`, refuses names that were probably mistyped.
fn checked(
    value: &Value<'_>,
    mut entries: Vec<String>,
    is_exact: bool,
) -> Result<Vec<String>, Fault> {
    entries.retain(|entry| !entry.is_empty());
    let bad = |problem: &dyn std::fmt::Display| {
        Fault::row(format!("{problem}, in the audience {}", quoted(value.as_str())))
    };
    let audience = audience_from_wire(&entries).map_err(|error| bad(&error))?;
    let mut groups = entries.iter().filter_map(|it| it.strip_prefix(GROUP_PREFIX));
    match groups.find_map(group_name_mistake).filter(|_| !is_exact) {
        Some(mistake) => Err(bad(&mistake)),
        None => Ok(Vec::from_iter(audience)),
    }
}

/// Splits at `;`, and at each comma before another entry: other commas are part of a name, as in LDAP. Also
/// reads such a text in brackets, and Python's sets and tuples.
fn split(text: &str) -> Vec<String> {
    let text = text.trim();
    let inside = |(open, close)| text.strip_prefix(open)?.strip_suffix(close);
    let listed = [('[', ']'), ('{', '}'), ('(', ')')].into_iter().find_map(inside);
    let begins_entry = |part: &str| {
        let word = part.trim().trim_matches(QUOTES).to_ascii_lowercase();
        word.is_empty() || word == CREATOR_ENTRY || word.starts_with(GROUP_PREFIX)
    };
    let mut entries: Vec<String> = Vec::new();
    for run in listed.unwrap_or(text).split(';') {
        for (at, part) in run.split(',').enumerate() {
            match entries.last_mut().filter(|_| 0 < at && !begins_entry(part)) {
                Some(entry) => entry.extend([",", part]),
                None => entries.push(part.to_owned()),
            }
        }
    }
    let unquoted = |entry: &String| {
        let entry = entry.trim();
        let inside = |quote| entry.strip_prefix(quote)?.strip_suffix(quote);
        QUOTES.into_iter().find_map(inside).unwrap_or(entry).to_owned()
    };
    entries.iter().map(unquoted).collect()
}
