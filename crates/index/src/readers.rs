//! Which posting lists an anchor is in, and which ones a read searches.
//!
//! | anchor | its lists |
//! |---|---|
//! | without an audience | none: it is among the public anchors of its space |
//! | restricted | one for API keys, one for its creator, and one for each of its groups |
//! | with a feature map | instead the map list of each of those readers, or of everyone |
//!
//! A search for maps reads only map lists, and any other search reads both lists of each reader.
//! So no search meets a hidden anchor, and a search for maps meets no anchor without one. A list is named
//! by a hash. A collision can only add a candidate, and each is judged by its record.

use anchorhold_model::Anchor;
use anchorhold_model::audience::GROUP_PREFIX;
use anchorhold_proto::convert::FilterSpec;

use crate::lists::ListedAnchor;
use crate::radio::{hash, hash_creator};

pub(crate) const EVERYONE: u64 = 0;
const API_KEYS: u64 = 1;

/// The part of an index that one read searches.
pub(crate) struct Selection {
    /// Whether it includes all anchors without an audience.
    pub(crate) has_public: bool,
    /// Ascending.
    pub(crate) lists: Vec<u64>,
}

impl Selection {
    /// The anchors that a filter's viewer sees, and that have a map of any format if it asks for one.
    pub(crate) fn of(filter: &FilterSpec) -> Self {
        let readers = filter.viewer.as_ref().map_or_else(
            || vec![API_KEYS],
            |viewer| {
                let groups = viewer.groups.iter().map(|it| hash(&format!("{GROUP_PREFIX}{it}")));
                groups.chain(creator_list(&viewer.subject)).collect()
            },
        );
        let has_public = filter.feature_map_format.is_none();
        let mut lists = Vec::from_iter(readers.iter().copied().map(map_list));
        lists.extend(if has_public { readers } else { vec![map_list(EVERYONE)] });
        lists.sort_unstable();
        Self { has_public, lists }
    }

    /// Whether it includes an anchor. `None` is an anchor that is in no list.
    pub(crate) fn includes(&self, anchor: Option<&ListedAnchor>) -> bool {
        let is_selected = |list: &u64| self.lists.binary_search(list).is_ok();
        self.has_public && anchor.is_none_or(|anchor| !anchor.is_restricted)
            || anchor.is_some_and(|anchor| anchor.lists.iter().any(is_selected))
    }
}

pub(crate) fn lists_of(anchor: &Anchor) -> Vec<u64> {
    let mut lists = Vec::new();
    if !anchor.audience.is_empty() {
        let groups = anchor.audience.iter().filter(|entry| entry.starts_with(GROUP_PREFIX));
        lists.extend(groups.map(hash).chain(creator_list(&anchor.creator)).chain([API_KEYS]));
    }
    if anchor.feature_map.is_none() {
        return lists;
    }
    let readers = if lists.is_empty() { vec![EVERYONE] } else { lists };
    readers.into_iter().map(map_list).collect()
}

fn creator_list(creator: &str) -> Option<u64> {
    (!creator.is_empty()).then(|| hash_creator(creator))
}

fn map_list(reader: u64) -> u64 {
    hash(&("map", reader))
}
