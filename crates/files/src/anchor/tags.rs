//! The tags in a cell: a list, or a text with `;` between them.

use super::{list, sql_list};
use crate::error::Fault;
use crate::findings::Event;
use crate::value::{Record, Value, member};

/// The tags, and what the user should be told of them.
///
/// `is_export` says that the record came from `export`, perhaps through another program.
pub(super) fn read(
    value: &Value<'_>,
    record: &Record<'_>,
    is_export: bool,
    is_update: bool,
) -> Result<(Vec<String>, Option<Event>), Fault> {
    let text = value.as_str();
    let split = || text.split(';').map(|entry| entry.trim().to_owned()).collect();
    // Earlier releases exported tags that begin with these brackets as they are.
    if record.has_export_header && text.starts_with('(') {
        return Ok((split(), None));
    }
    let in_braces = text.trim().strip_prefix('{').and_then(|it| it.strip_suffix('}'));
    if in_braces.is_some_and(is_guid) {
        return Ok((split(), None));
    }
    if record.has_export_header && text.starts_with('{') && !is_from_database(record) {
        return Ok((split(), sql_list::items(text).map(|_| Event::BracesInExport)));
    }
    // Tags are text, so an export's `[1 2]` is DuckDB's one tag and not two numbers of NumPy.
    let is_bare_list = is_export && value.list().is_none() && !text.contains(['\'', '"']);
    let items = is_bare_list.then(|| sql_list::items(text)).flatten();
    if let Some(items) = items.map_or_else(|| list::items(value), |items| Ok(Some(items)))? {
        let is_one_bare = matches!(&items[..], [item] if in_braces.map(str::trim) == Some(item));
        return Ok((items, is_one_bare.then_some(Event::OneInBraces)));
    }
    let may_be_typed = !record.has_export_header || is_update;
    let has_other_separator = text.contains([',', '|']) && !text.contains(';');
    Ok((split(), (may_be_typed && has_other_separator).then_some(Event::OneTag)))
}

/// Windows and ArcGIS write these in braces.
fn is_guid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.chars().all(|it| it == '-' || it.is_ascii_hexdigit())
}

/// Whether a row of an export has a value in the spelling of a database, which `export` never writes.
fn is_from_database(record: &Record<'_>) -> bool {
    let cell = |name: &str| member(&record.cells, name).map_or("", Value::as_str);
    ["create_time", "update_time"].iter().any(|name| cell(name).contains(' '))
        || ["audience", "orientation"].iter().any(|name| cell(name).starts_with('{'))
}
