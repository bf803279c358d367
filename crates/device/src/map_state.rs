//! Says for an id or an alias whether the device holds its map, and why not.
//!
//! Invariant: a name is [`MapState::Gone`] only if a node has said so, or its anchor has expired. So a
//! resolver never takes a map that the device lacks for an anchor that does not exist.

use std::collections::BTreeMap;

use anchorhold_model::Anchor;
use anchorhold_proto::convert::ALIAS_PREFIX;

use crate::cache::{Cache, Entry};
use crate::search::unusable;

/// Names of evicted and gone anchors that are remembered, at most. Others count as not downloaded.
const ABSENT_MAX: usize = 4_096;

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
        own.or_else(|| self.absent.get(&name).copied()).unwrap_or_default()
    }

    /// By id in lower case and by `alias:NAME`. Any other name is not downloaded.
    pub fn map_states(&self) -> BTreeMap<String, MapState> {
        let mut states = self.absent.clone();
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

    /// Remembers why a name has no map, and the other name of its anchor too.
    pub(crate) fn note_absent(&mut self, name: &str, state: MapState) {
        let entry = name.parse().ok().and_then(|id| self.entries.get(&id));
        for name in entry.map_or_else(|| vec![canonical(name)], |it| names_of(&it.anchor)) {
            if ABSENT_MAX <= self.absent.len() {
                self.absent.pop_first();
            }
            self.version += u64::from(self.absent.insert(name, state) != Some(state));
        }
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
