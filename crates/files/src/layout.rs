//! Decides where the rows of a JSON file and their positions are, if the usual names do not tell.
//!
//! Input is the [`Clues`] of one pass, output is the [`Layout`] of the next. Invariant: a [`Fallback`] is
//! chosen for the whole file, and only if no row has a position without it. So a row that lacks its
//! position never takes another one that it happens to hold.

use std::collections::BTreeSet;

use crate::columns::Fallback;
use crate::error::{Error, listed, shown};
use crate::options::{FileFormat, Options};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The path of the list of rows.
    pub(crate) list: Option<String>,
    /// Whether the object around that list has a position of its own.
    has_outer_position: bool,
    pub(crate) fallback: Fallback,
}

/// What one pass has seen of the layout.
#[derive(Debug, Default)]
pub(crate) struct Clues {
    pub(crate) records: u64,
    /// Whether a list was entered or a feature read, so that the file is not just one object.
    pub(crate) is_collection: bool,
    /// Whether a record has named a whole position, be its values right or wrong.
    pub(crate) has_position: bool,
    /// Whether a record of an update has named an alias, which does as well.
    pub(crate) has_alias: bool,
    /// Whether a record without a position has named it in another language.
    pub(crate) has_translations: bool,
    /// The names under which records without one have a point.
    pub(crate) point_names: BTreeSet<String>,
    /// The paths of lists of objects with positions: in the outermost object, and in the items of a list.
    pub(crate) outer_lists: BTreeSet<String>,
    pub(crate) inner_lists: BTreeSet<String>,
    /// The paths of objects whose members have positions.
    pub(crate) keyed: BTreeSet<String>,
}

impl Layout {
    /// The layout for the next pass. `is_complete` says that this one has reached the end of the file.
    pub(crate) fn next(
        &self,
        clues: &Clues,
        options: &Options,
        is_complete: bool,
    ) -> Result<Self, Error> {
        let fallback = match (clues.point_names.first(), clues.point_names.len()) {
            _ if clues.has_position || !is_complete => None,
            _ if clues.has_translations => Some(Fallback::Translations),
            (Some(name), 1) => Some(Fallback::PointColumn(name.clone())),
            _ => None,
        };
        let has_position = clues.has_position || clues.has_alias || fallback.is_some();
        let is_one_object = clues.records <= 1 && !clues.is_collection;
        let is_open = match has_position {
            true => is_one_object && options.format != Some(FileFormat::Ndjson),
            false => is_one_object || clues.records != 0,
        };
        if is_open && self.list.is_none() && options.mapping.list.is_none() {
            let lists: Vec<&String> = clues.outer_lists.union(&clues.inner_lists).collect();
            match lists[..] {
                [only] => {
                    let list = Some(only.clone());
                    return Ok(Self { list, has_outer_position: has_position, ..Self::default() });
                }
                [first, _, ..] if !has_position => {
                    return Err(Error::unsettled(
                        format!("several lists have positions: {}", listed(&lists)),
                        format!("choose one: --list {}", shown(first)),
                    ));
                }
                [] if !has_position && is_one_object => {
                    if let Some(first) = clues.keyed.first() {
                        return Err(Error::unsettled(
                            format!(
                                "the file has no list of rows, but records under their ids in {}",
                                listed(clues.keyed.iter().map(|path| if path == "." {
                                    "itself"
                                } else {
                                    path
                                }))
                            ),
                            format!("read each of them as a row: --list {}", shown(first)),
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(Self { fallback: fallback.unwrap_or_else(|| self.fallback.clone()), ..self.clone() })
    }

    /// What the user should know of the lists.
    pub(crate) fn notices(&self, clues: &Clues, options: &Options) -> Vec<String> {
        let chosen = self.list.as_deref().map(|list| {
            let outer = match self.has_outer_position {
                true => ", with its own position; --list . reads it as one row instead",
                false => "",
            };
            let list = shown(list);
            format!("the rows are the list {list}; the rest of the document is left out{outer}")
        });
        let others = clues.outer_lists.iter().filter(|_| options.mapping.list.is_none());
        let others = others.map(|list| {
            let list = shown(list);
            format!("the list {list} has positions too, and gives no rows; --list {list} reads it")
        });
        chosen.into_iter().chain(others).collect()
    }
}
