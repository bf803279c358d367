//! The anchors and maps that a device holds.
//!
//! A *root* is an anchor whose map the app has asked for. The others are linked with a root.
//!
//! Invariant: after every change, a map is held only if a root names its hash, and the held maps fit
//! the budget. So a map goes with its anchor, and when the anchor names another.
//!
//! The device's clock may be wrong, so it only hides anchors. A node's answer removes or confirms them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_localization::{FeatureKind, Gravity, PreparedMap};
use anchorhold_model::{Anchor, AnchorId, FeatureMap, FeatureMapSummary, Timestamp};
use anchorhold_proto::convert::{anchor_from_wire, anchor_to_wire};
use anchorhold_proto::limits::{LANDMARK_MAP_FORMAT, LOCALIZE_CANDIDATES_MAX};
use anchorhold_proto::text::to_hex;
use anchorhold_proto::{FieldError, v1};
use prost::Message as _;

use crate::convert::MapPart;
use crate::map_state::{MapState, names_of};
use crate::ranking::MapSketch;

/// How every key begins that a device puts into the app's store.
pub const KEY_PREFIX: &str = "anchorhold-";
/// The key of what [`Cache::save`] returns.
pub const INDEX_KEY: &str = "anchorhold-index";
pub(crate) const MAP_KEY_PREFIX: &str = "anchorhold-map-";
/// Bytes of all maps, at most, unless the app sets a budget. The least recently used give way.
pub const MAP_BYTES_MAX: usize = 32 << 20;
/// An anchor that no node has confirmed for 30 days is hidden.
pub const MAX_AGE_MS_DEFAULT: u64 = 30 * 24 * HOUR_MS;
/// Anchors that are no roots, at most.
pub(crate) const LINKED_MAX: usize = 10_000;
const HOUR_MS: u64 = 3_600_000;
const INDEX_FORMAT: u32 = 1;

/// The stored form of all but the maps. Add fields; never change one.
#[derive(prost::Message)]
pub(crate) struct Index {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<StoredEntry>,
    /// The keys of the indexes that this one makes obsolete.
    #[prost(string, repeated, tag = "3")]
    pub(crate) replaces: Vec<String>,
}

impl Index {
    pub(crate) fn encoded(entries: &Entries, replaces: Vec<String>) -> Vec<u8> {
        let entries = entries.values().map(|entry| StoredEntry {
            anchor: Some(anchor_to_wire(&entry.anchor)),
            confirmed_ms: entry.confirmed.0,
            root: entry.root.clone(),
        });
        Self { format: INDEX_FORMAT, entries: entries.collect(), replaces }.encode_to_vec()
    }

    /// `None` if it is malformed or of a later format.
    pub(crate) fn parse(content: &[u8]) -> Option<Self> {
        Self::decode(content).ok().filter(|index| index.format == INDEX_FORMAT)
    }

    pub(crate) fn into_entries(self) -> Entries {
        let entries = self.entries.into_iter().filter_map(|stored| {
            let anchor = Arc::new(anchor_from_wire(stored.anchor?).ok()?);
            let (confirmed, root) = (Timestamp(stored.confirmed_ms), stored.root);
            let (is_in_use, is_hidden, is_too_old) = (true, false, false);
            Some((anchor.id, Entry { anchor, confirmed, is_in_use, is_hidden, is_too_old, root }))
        });
        entries.collect()
    }
}

#[derive(prost::Message)]
struct StoredEntry {
    #[prost(message, optional, tag = "1")]
    anchor: Option<v1::Anchor>,
    #[prost(uint64, tag = "2")]
    confirmed_ms: u64,
    #[prost(message, optional, tag = "3")]
    root: Option<Root>,
}

/// What only a root has.
#[derive(Clone, prost::Message)]
pub(crate) struct Root {
    /// Higher for one that was asked for or found later.
    #[prost(uint64, tag = "1")]
    pub(crate) used: u64,
    /// Which of the anchors that link to it are listed.
    #[prost(message, optional, tag = "2")]
    pub(crate) linked_filter: Option<v1::Filter>,
    /// When that was last done.
    #[prost(uint64, tag = "3")]
    pub(crate) listed_ms: u64,
    /// Whether this device has built the map.
    #[prost(bool, tag = "4")]
    pub(crate) is_own: bool,
}

/// One page of the anchors that link to a root, as a node last listed it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListedPage {
    pub(crate) digest: Option<String>,
    pub(crate) ids: Vec<AnchorId>,
}

pub(crate) type Entries = BTreeMap<AnchorId, Entry>;

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) anchor: Arc<Anchor>,
    /// When a node last returned it.
    pub(crate) confirmed: Timestamp,
    /// Whether it was a result or linked to one since, or was loaded from the store.
    pub(crate) is_in_use: bool,
    /// Whether it, or each root that it is linked with, has expired or is too old by the device's clock.
    pub(crate) is_hidden: bool,
    pub(crate) is_too_old: bool,
    pub(crate) root: Option<Root>,
}

impl Entry {
    /// The map that a root needs.
    pub(crate) fn wanted(&self) -> Option<&FeatureMapSummary> {
        let map = self.anchor.feature_map.as_ref();
        map.filter(|map| self.root.is_some() && map.format == LANDMARK_MAP_FORMAT)
    }

    pub(crate) fn map_key(&self) -> Option<String> {
        self.wanted().map(|map| key_of(&map.sha256))
    }

    /// Whether the two differ in nothing that is worth saving.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let [a, b] = [self, other].map(|it| {
            let root = it.root.as_ref().map(|root| (&root.linked_filter, root.is_own));
            (&it.anchor, it.confirmed.0 / HOUR_MS, root)
        });
        a == b
    }

    /// Of two devices' entries for one anchor, the one that was confirmed later. It is a root if either is.
    pub(crate) fn joined(self, other: Option<Self>) -> Self {
        let Some(other) = other else { return self };
        let (old, new) =
            if self.confirmed < other.confirmed { (self, other) } else { (other, self) };
        Self { root: new.root.or(old.root), ..new }
    }
}

pub(crate) struct Map {
    pub(crate) map: PreparedMap,
    pub(crate) sketch: MapSketch,
    pub(crate) gravity: Option<Gravity>,
    /// The store has lost it, so it is downloaded again.
    pub(crate) is_lost: bool,
}

/// The anchors and maps of one user on one device.
pub struct Cache {
    pub(crate) entries: Entries,
    /// By root. It is not saved.
    pub(crate) listings: BTreeMap<AnchorId, Vec<ListedPage>>,
    /// The ids and aliases that are evicted or gone, and since when. It is not saved.
    pub(crate) absent: BTreeMap<String, (MapState, Timestamp)>,
    /// The anchors that have failed the filter of a download, by id and alias. It is not saved.
    pub(crate) filtered: BTreeMap<String, Arc<Anchor>>,
    /// The names of the last frame that had no map for some.
    pub(crate) unsearched: Vec<String>,
    pub(crate) map_bytes_max: u64,
    maps: BTreeMap<[u8; 32], Map>,
    /// The keys that the store had at the last sync.
    stored_keys: BTreeSet<String>,
    /// How often the app has asked for a map, which changes the order of eviction.
    pub(crate) requests: u64,
    max_age_ms: u64,
    uses: u64,
    pub(crate) version: u64,
}

impl Cache {
    /// An empty one, which hides an anchor that no node has confirmed for so long.
    pub fn new(max_age_ms: u64) -> Self {
        let ((entries, listings, maps, stored_keys), map_bytes_max) =
            (Default::default(), MAP_BYTES_MAX as u64);
        Self {
            entries,
            listings,
            absent: BTreeMap::new(),
            filtered: BTreeMap::new(),
            unsearched: Vec::new(),
            map_bytes_max,
            maps,
            max_age_ms,
            stored_keys,
            requests: 0,
            uses: 0,
            version: 1,
        }
    }

    /// What [`Self::save`] has saved, without the maps. An index that is damaged or of a later format gives an
    /// empty cache: all of it can be downloaded again.
    pub fn load(index: &[u8], max_age_ms: u64, now: Timestamp) -> Self {
        let mut cache = Self::new(max_age_ms);
        cache.merge(&Entries::new(), &Index::parse(index).unwrap_or_default().into_entries(), now);
        cache
    }

    /// All but the maps.
    pub fn save(&self) -> Vec<u8> {
        Index::encoded(&self.entries, Vec::new())
    }

    /// Applies what has changed in the store from `base` to `theirs`. A removal on either side wins.
    pub(crate) fn merge(&mut self, base: &Entries, theirs: &Entries, now: Timestamp) {
        self.entries.retain(|id, _| theirs.contains_key(id) || !base.contains_key(id));
        for (id, entry) in theirs {
            self.uses = self.uses.max(entry.root.as_ref().map_or(0, |root| root.used));
            let merged = match (base.get(id), self.entries.remove(id)) {
                (Some(_), None) => continue,
                (Some(base), Some(own)) if entry.is_same(base) => own,
                (Some(base), Some(own)) if own.is_same(base) => entry.clone(),
                (_, own) => entry.clone().joined(own),
            };
            self.entries.insert(*id, merged);
        }
        // The digests may be of other versions than the entries are now.
        self.listings.clear();
        self.version += 1;
        self.prune(now);
    }

    /// Rises with each change that is worth saving.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The keys of the maps that belong in the store. Any other with [`KEY_PREFIX`] but the index must go.
    pub fn map_keys(&self) -> BTreeSet<String> {
        self.entries.values().filter_map(Entry::map_key).collect()
    }

    /// All anchors, each with whether its map is held.
    pub fn anchors(&self) -> impl Iterator<Item = (v1::Anchor, bool)> {
        self.visible().map(|it| (anchor_to_wire(&it.anchor), self.map_of(it).is_some()))
    }

    pub(crate) fn visible(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|it| !it.is_hidden)
    }

    pub(crate) fn root_ids(&self) -> BTreeSet<AnchorId> {
        self.entries.values().filter(|it| it.root.is_some()).map(|it| it.anchor.id).collect()
    }

    /// Takes note of the keys that the store has, or is about to get.
    pub(crate) fn set_stored_keys(&mut self, keys: BTreeSet<String>) {
        self.maps
            .iter_mut()
            .for_each(|(sha256, map)| map.is_lost = !keys.contains(&key_of(sha256)));
        self.stored_keys = keys;
    }

    /// Drops all maps but those that this device has built. Returns whether there was one.
    pub(crate) fn drop_downloaded(&mut self, now: Timestamp) -> bool {
        let roots = self.entries.values_mut().map(|it| &mut it.root);
        let dropped = roots.filter_map(|root| root.take_if(|root| !root.is_own)).count();
        self.prune(now);
        0 < dropped
    }

    /// Prepares a map for searches, and returns its key. `None` if no root has it.
    ///
    /// # Errors
    /// If it is not a valid `LandmarkMap`. Its anchors are then no roots any more.
    pub fn add_map(&mut self, content: &[u8]) -> Result<Option<String>, FieldError> {
        let sha256 = FeatureMap::new(String::new(), content).summary().sha256;
        let has_it = |entry: &Entry| {
            entry
                .wanted()
                .is_some_and(|it| it.sha256 == sha256 && it.bytes as usize == content.len())
        };
        if !self.entries.values().any(has_it) {
            return Ok(None);
        }
        self.version += 1;
        let MapPart { map, gravity, .. } = MapPart::from_wire(content, FeatureKind::RootSift)
            .map_err(|error| {
                self.entries
                    .values_mut()
                    .filter(|entry| has_it(entry))
                    .for_each(|it| it.root = None);
                error.within("feature_map.content")
            })?;
        let map = PreparedMap::new(map);
        self.maps.insert(sha256, Map { sketch: MapSketch::of(&map), map, gravity, is_lost: false });
        Ok(Some(key_of(&sha256)))
    }

    /// Drops the map of an id or alias, and the anchors that only it is linked with. `None` drops everything.
    pub fn drop_map(&mut self, anchor_id: Option<&str>, now: Timestamp) {
        let id = anchor_id.map(|name| self.entry_named(name).map(|it| it.anchor.id));
        let is_meant = |other: &AnchorId| id.is_none_or(|id| id == Some(*other));
        if anchor_id.is_none() {
            self.absent.clear();
            self.filtered.clear();
        }
        self.unsearched.clear();
        self.entries.iter_mut().filter(|(id, _)| is_meant(id)).for_each(|(_, it)| it.root = None);
        self.version += 1;
        self.prune(now);
    }

    pub(crate) fn map_of(&self, entry: &Entry) -> Option<&Map> {
        self.maps.get(&entry.wanted()?.sha256)
    }

    /// Stores an anchor that a node has returned.
    pub(crate) fn put(&mut self, anchor: Anchor, now: Timestamp) {
        let old = self.entries.remove(&anchor.id);
        let is_same =
            |old: &Entry| *old.anchor == anchor && old.confirmed.0 / HOUR_MS == now.0 / HOUR_MS;
        self.version += u64::from(!old.as_ref().is_some_and(is_same));
        let is_hidden = old.as_ref().is_some_and(|old| old.is_hidden);
        let (anchor, root) = (Arc::new(anchor), old.and_then(|old| old.root));
        let entry =
            Entry { anchor, confirmed: now, is_in_use: false, is_hidden, is_too_old: false, root };
        self.entries.insert(entry.anchor.id, entry);
    }

    /// Stores an anchor whose map this device has sent, as the most recently used root.
    pub(crate) fn put_hosted(&mut self, anchor: Anchor, is_own: bool, now: Timestamp) {
        let id = anchor.id;
        self.put(anchor, now);
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.root.get_or_insert_default().is_own |= is_own;
            self.note_present(id);
        }
        self.note_use(id);
        self.prune(now);
    }

    pub(crate) fn remove(&mut self, id: AnchorId) {
        self.version += u64::from(self.entries.remove(&id).is_some());
    }

    /// Makes a held anchor the most recently used root, whose links are still to be listed.
    pub(crate) fn make_root(&mut self, id: AnchorId, linked_filter: Option<v1::Filter>) {
        if let Some(entry) = self.entries.get_mut(&id) {
            let root = entry.root.get_or_insert_default();
            (root.linked_filter, root.listed_ms) = (linked_filter, 0);
            self.note_present(id);
            self.requests += 1;
            self.version += 1;
            self.note_use(id);
        }
    }

    pub(crate) fn note_use(&mut self, id: AnchorId) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        self.uses = self.uses.saturating_add(1);
        entry.is_in_use = true;
        entry.root.iter_mut().for_each(|root| root.used = self.uses);
    }

    /// Ends the roots beyond the budget. A map that is here gives way only to maps that have arrived, so a
    /// download that fails evicts no more than it has brought.
    fn evict(&mut self, now: Timestamp) {
        let mut roots = Vec::from_iter(self.entries.values_mut().filter(|it| it.root.is_some()));
        roots.sort_by_key(|entry| Reverse(entry.root.as_ref().map(|root| root.used)));
        // Counts and bytes: of all roots so far, and of those whose maps are here.
        let mut sums = [(0, 0); 2];
        let mut evicted = Vec::new();
        for entry in roots {
            let size = entry.wanted().map_or(0, |map| u64::from(map.bytes));
            let is_here = entry.wanted().is_some_and(|map| {
                self.maps.contains_key(&map.sha256)
                    || self.stored_keys.contains(&key_of(&map.sha256))
            });
            // A map that cannot fit takes no other's room.
            let added = if size <= self.map_bytes_max { size } else { 0 };
            for sum in &mut sums[..=usize::from(is_here)] {
                *sum = (sum.0 + 1, sum.1 + added);
            }
            let (count, bytes) = sums[usize::from(is_here)];
            if LOCALIZE_CANDIDATES_MAX < count || self.map_bytes_max < size.max(bytes) {
                entry.root = None;
                evicted.extend(names_of(&entry.anchor));
            }
        }
        evicted.iter().for_each(|name| self.note_absent(name, MapState::Evicted, now));
    }

    /// Restores the invariant, and hides what has expired or is too old.
    pub(crate) fn prune(&mut self, now: Timestamp) {
        let before = (self.entries.len(), self.maps.len());
        self.evict(now);
        self.expire_gone(now);
        let hashes =
            BTreeSet::from_iter(self.entries.values().filter_map(|it| Some(it.wanted()?.sha256)));
        // A clock that was set back must not show an anchor for good.
        let is_too_old = |entry: &Entry| self.max_age_ms < now.0.abs_diff(entry.confirmed.0);
        let is_current = |entry: &Entry| {
            entry.anchor.expire_time.is_none_or(|end| now < end) && !is_too_old(entry)
        };
        let is_linked = linked_with_roots(&self.entries, &|_| true);
        let is_linked_with_current = linked_with_roots(&self.entries, &is_current);
        let mut linked = 0;
        self.entries.retain(|_, entry| {
            let is_root = entry.root.is_some();
            let is_shown = is_current(entry) && (is_root || is_linked_with_current(&entry.anchor));
            self.version += u64::from(entry.is_hidden == is_shown);
            (entry.is_hidden, entry.is_too_old) = (!is_shown, is_too_old(entry));
            let is_linked = !is_root && is_linked(&entry.anchor);
            linked += usize::from(is_linked);
            is_root || is_linked && linked <= LINKED_MAX
        });
        self.listings.retain(|id, _| self.entries.get(id).is_some_and(|it| it.root.is_some()));
        self.maps.retain(|sha256, _| hashes.contains(sha256));
        self.version += u64::from(before != (self.entries.len(), self.maps.len()));
    }
}

/// Tells whether an anchor has a link from or to one of the roots that count.
fn linked_with_roots(
    entries: &Entries,
    counts: &dyn Fn(&Entry) -> bool,
) -> impl Fn(&Anchor) -> bool + use<> {
    let roots = || entries.values().filter(|it| it.root.is_some() && counts(it));
    let ids = BTreeSet::from_iter(roots().map(|it| it.anchor.id));
    let targets = BTreeSet::from_iter(roots().flat_map(|it| &it.anchor.links).map(|it| it.target));
    move |anchor| {
        targets.contains(&anchor.id) || anchor.links.iter().any(|it| ids.contains(&it.target))
    }
}

fn key_of(sha256: &[u8; 32]) -> String {
    format!("{MAP_KEY_PREFIX}{}", to_hex(sha256))
}
