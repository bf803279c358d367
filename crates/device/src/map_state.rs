//! Says for an id or an alias whether the device holds its map, and why not.
//!
//! Invariant: a name is [`MapState::Gone`] only if a node has said so, or its anchor has expired. So a
//! resolver never takes a map that the device lacks for an anchor that does not exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Timestamp};
use anchorhold_proto::convert::{ALIAS_PREFIX, FilterSpec};

use crate::cache::{Cache, Entry};
use crate::search::unusable;

/// Names of evicted and gone anchors that are remembered, at most. Others count as not downloaded.
const ABSENT_MAX: usize = 4_096;
/// A name counts as gone for this long, because somebody may host it again.
const GONE_MS: u64 = 600_000;

/// Whether a device can resolve an anchor by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MapState {
    /// It can.
    Held,
    /// The map has not arrived, or the app has dropped it.
    #[default]
    NotDownloaded,
    /// The map does not fit the budget, or has made room for others.
    Evicted,
    /// By the device's clock, no node has confirmed the anchor within the maximum age.
    TooOld,
    /// The name has no anchor with a map.
    Gone,
}

impl MapState {
    /// Its name in the ABI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::NotDownloaded => "not_downloaded",
            Self::Evicted => "evicted",
            Self::TooOld => "too_old",
            Self::Gone => "gone",
        }
    }

    /// Why the device cannot look for an anchor that may exist.
    pub(crate) fn lack(self) -> Option<&'static str> {
        match self {
            Self::Held | Self::Gone => None,
            Self::NotDownloaded => {
                Some("the device has no map of this anchor: download it while there is a network")
            }
            Self::Evicted => Some(
                "the device has evicted this anchor's map: download it again, or raise the budget for maps",
            ),
            Self::TooOld => Some(
                "this anchor's map is too old by the device's clock: check the clock, or connect to a network",
            ),
        }
    }
}

impl Cache {
    /// The state of an id, or of `alias:NAME`.
    pub fn map_state(&self, name: &str) -> MapState {
        let name = canonical(name);
        let own = self.entry_named(&name).and_then(|entry| self.state_of(entry));
        own.or_else(|| self.absent.get(&name).map(|(state, _)| *state)).unwrap_or_default()
    }

    /// By id in lower case and by `alias:NAME`. Any other name is not downloaded.
    pub fn map_states(&self) -> BTreeMap<String, MapState> {
        let absent = self.absent.iter().map(|(name, (state, _))| (name.clone(), *state));
        let mut states = BTreeMap::from_iter(absent);
        for entry in self.entries.values() {
            let Some(state) = self.state_of(entry) else { continue };
            for name in names_of(&entry.anchor) {
                states.insert(name, state);
            }
        }
        states
    }

    /// `None` for a linked anchor that has a map of its own.
    fn state_of(&self, entry: &Entry) -> Option<MapState> {
        if entry.is_too_old {
            Some(MapState::TooOld)
        } else if unusable(&entry.anchor).is_some() || entry.root.is_some() && entry.is_hidden {
            Some(MapState::Gone)
        } else if self.map_of(entry).is_some() {
            Some(MapState::Held)
        } else {
            entry.root.is_some().then_some(MapState::NotDownloaded)
        }
    }

    /// If an alias has passed to another anchor since the last check, the one that was confirmed later.
    pub(crate) fn entry_named(&self, name: &str) -> Option<&Entry> {
        let Some(alias) = name.strip_prefix(ALIAS_PREFIX) else {
            return self.entries.get(&name.parse().ok()?);
        };
        let has_it = |it: &&Entry| it.anchor.alias.as_ref().is_some_and(|it| it.as_str() == alias);
        self.entries.values().filter(has_it).max_by_key(|it| it.confirmed)
    }

    /// Remembers why a name has no map. An id says nothing about its alias, which may have another anchor.
    pub(crate) fn note_absent(&mut self, name: &str, state: MapState, now: Timestamp) {
        if ABSENT_MAX <= self.absent.len() {
            self.absent.pop_first();
        }
        let old = self.absent.insert(canonical(name), (state, now));
        self.version += u64::from(old.is_none_or(|(old, _)| old != state));
    }

    /// Forgets the names that a node called gone more than [`GONE_MS`] ago.
    pub(crate) fn expire_gone(&mut self, now: Timestamp) {
        let before = self.absent.len();
        self.absent.retain(|_, (state, since)| {
            *state != MapState::Gone || now.0.abs_diff(since.0) <= GONE_MS
        });
        self.version += u64::from(before != self.absent.len());
    }

    /// Remembers an anchor that a download has read and left out for its filter.
    pub(crate) fn note_filtered(&mut self, anchor: &Anchor) {
        let anchor = Arc::new(anchor.clone());
        for name in names_of(&anchor) {
            if ABSENT_MAX <= self.filtered.len() {
                self.filtered.pop_first();
            }
            self.filtered.insert(name, Arc::clone(&anchor));
        }
    }

    /// Forgets why the anchor had no map, once it is a root.
    pub(crate) fn note_present(&mut self, id: AnchorId) {
        let Some(entry) = self.entries.get(&id) else { return };
        for name in names_of(&entry.anchor) {
            self.absent.remove(&name);
            self.filtered.remove(&name);
        }
    }

    /// Whether the name's anchor is known to fail the filter, so that a search does not need its map.
    pub(crate) fn fails_filter(&self, name: &str, filter: &FilterSpec) -> bool {
        self.anchor_named(name).is_some_and(|anchor| !filter.passes(anchor))
    }

    /// The anchor that is held under an id or an alias, or that a download has filtered out.
    pub(crate) fn anchor_named(&self, name: &str) -> Option<&Anchor> {
        let held = self.entry_named(name).map(|entry| &entry.anchor);
        held.or_else(|| self.filtered.get(name)).map(|anchor| &**anchor)
    }

    /// Names the first map that a frame has lacked and still lacks, or else one that is too old.
    pub(crate) fn lack(&self, may_reach_node: bool) -> Option<String> {
        let unsearched = self.unsearched.iter().filter(|_| !may_reach_node).cloned();
        let too_old = self.entries.values().filter(|it| it.is_too_old && it.wanted().is_some());
        let mut names = unsearched.chain(too_old.map(|it| it.anchor.id.to_string()));
        names.find_map(|name| Some(format!("{name}: {}", self.map_state(&name).lack()?)))
    }
}

/// The anchor's id, and its alias if it has one.
pub(crate) fn names_of(anchor: &Anchor) -> Vec<String> {
    let alias = anchor.alias.iter().map(|alias| format!("{ALIAS_PREFIX}{}", alias.as_str()));
    alias.chain([anchor.id.to_string()]).collect()
}

fn canonical(name: &str) -> String {
    if name.starts_with(ALIAS_PREFIX) { name.to_owned() } else { name.to_ascii_lowercase() }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{AccountNumber, RequestId};
    use anchorhold_proto::convert::{AnchorDraft, alias_from_wire, pose_from_wire};
    use anchorhold_proto::v1;

    use super::*;

    #[test]
    fn a_deleted_id_is_gone_for_a_while_and_its_alias_is_not() {
        let pose = Some(v1::Pose::in_space(1, [0.0; 3]));
        let at = pose_from_wire(pose).unwrap();
        let id = AnchorId::derive(AccountNumber(1), &at, RequestId(1), 0, 0);
        let draft = AnchorDraft::from_wire(v1::Anchor { pose, ..Default::default() }).unwrap();
        let anchor = Anchor { alias: alias_from_wire("door").unwrap(), ..draft.into_anchor(id) };
        let (mut cache, name) = (Cache::new(u64::MAX), id.to_string());
        cache.put(anchor, Timestamp(0));
        cache.note_absent(&name, MapState::Gone, Timestamp(0));
        cache.remove(id);
        assert_eq!(cache.map_state("alias:door"), MapState::NotDownloaded);
        cache.prune(Timestamp(GONE_MS));
        assert_eq!(cache.map_state(&name), MapState::Gone);
        cache.prune(Timestamp(GONE_MS + 1));
        assert_eq!(cache.map_state(&name), MapState::NotDownloaded);
    }
}
