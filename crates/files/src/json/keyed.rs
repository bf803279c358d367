//! Finds objects whose members are records under their ids, as Firebase and Firestore export them.
//!
//! Such an object gives rows only if `--list` names it: it looks too much like one record with nested values.

use std::collections::BTreeSet;

use super::list::{ITEMS_MAX, PATH_BYTES_MAX, PATHS_MAX, join, parts};
use super::object;
use crate::columns::Columns;

/// The first members of an object, each as its name and its value in JSON. The last may be cut short.
struct Members<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Members<'a> {
    fn of(json: &'a [u8]) -> Option<Self> {
        let mut parts = json.starts_with(b"{").then(|| parts(json))?;
        let members = std::iter::from_fn(|| parts.next().zip(parts.next()));
        Some(Self(members.take(ITEMS_MAX).collect()))
    }

    fn objects(&self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().map(|(_, value)| *value).filter(|value| value.starts_with(b"{"))
    }

    fn are_mostly_objects(&self) -> bool {
        self.0.len() < 2 * self.objects().count()
    }

    /// How many of them are records with a position.
    fn records(&self, columns: &Columns<'_>) -> usize {
        let placed = |members: &Members<'_>| {
            members.objects().filter(|it| has_position(it, columns)).count()
        };
        // An id such as `center` gives the object around the records a position too.
        let holds_records = |value: &[u8]| {
            Members::of(value).is_some_and(|inner| inner.are_mostly_objects() && 1 < placed(&inner))
        };
        self.objects().filter(|value| has_position(value, columns) && !holds_records(value)).count()
    }

    /// Whether several of them have a position under one name, as `where` in `"a": {"where": {"lat": …}}`.
    /// Then they are the records, and that name is no id.
    fn nest_positions_alike(&self, columns: &Columns<'_>) -> bool {
        let placed_names = |members: Members<'a>| {
            let placed = members.0.into_iter().filter(|(_, value)| has_position(value, columns));
            BTreeSet::from_iter(placed.map(|(name, _)| name))
        };
        let names = self.objects().filter_map(Members::of).map(placed_names);
        let names = Vec::from_iter(names.filter(|names| !names.is_empty()));
        1 < names.len() && names[0].iter().any(|name| names.iter().all(|it| it.contains(name)))
    }

    /// Whether they give the object itself a position, as `"location": {"lat": 1, "lon": 2}` does.
    fn give_position(&self, columns: &Columns<'_>) -> bool {
        let is_whole =
            |value: &[u8]| serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok();
        let whole = self.0.iter().filter(|(_, value)| is_whole(value));
        let members = Vec::from_iter(whole.map(|(name, value)| [*name, *value].join(&b':')));
        has_position(&[b"{", &members.join(&b',')[..], b"}"].concat(), columns)
    }
}

fn has_position(json: &[u8], columns: &Columns<'_>) -> bool {
    str::from_utf8(json).is_ok_and(|json| object::has_position(json, columns))
}

/// Whether the value that `head` begins with gives its members as rows, if `--list` names it. One at the
/// top is a row itself if it can be.
pub(super) fn gives_rows(head: &[u8], is_at_top: bool, columns: &Columns<'_>) -> bool {
    let Some(members) = Members::of(head) else { return false };
    if members.0.is_empty() {
        return !is_at_top;
    }
    members.are_mostly_objects()
        && if is_at_top {
            0 < members.records(columns) && !members.give_position(columns)
        } else {
            1 < members.records(columns) || !members.give_position(columns)
        }
}

/// Adds the paths of such objects in a value, if their records have positions. The value may be cut short.
pub(crate) fn find(path: &str, json: &[u8], columns: &Columns<'_>, paths: &mut BTreeSet<String>) {
    let has_room = paths.len() < PATHS_MAX && path.len() <= PATH_BYTES_MAX;
    let Some(members) = Members::of(json).filter(|_| has_room) else { return };
    if 0 < members.records(columns) && gives_rows(json, path.is_empty(), columns) {
        paths.insert(if path.is_empty() { "." } else { path }.to_owned());
        return;
    }
    if members.are_mostly_objects() && !path.is_empty() && members.nest_positions_alike(columns) {
        paths.extend(gives_rows(json, false, columns).then(|| path.to_owned()));
        return;
    }
    for (name, value) in members.0 {
        let name: String = serde_json::from_slice(name).unwrap_or_default();
        find(&join(path, &name), value, columns, paths);
    }
}
