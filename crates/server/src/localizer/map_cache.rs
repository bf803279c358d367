//! Decoded landmark maps and their sketches, least recently used first out.
//!
//! Sketches are queued apart, and may take half of the room: the maps that pass through would push them out.
//!
//! The key is the hash of a map's content, which its anchor's row names: an entry is never stale, and
//! nothing has to be invalidated when a map changes or a shard moves. The ALIKED part of a map has entries of
//! its own, and takes no room until it is searched.

use std::sync::Arc;

use anchorhold_device::convert::MapPart;
use anchorhold_device::ranking::MapSketch;
use anchorhold_localization::{FeatureKind, Gravity, PreparedMap};
use anchorhold_model::{FeatureMap, FeatureMapSummary};
use anchorhold_proto::FieldError;
use lru::LruCache;
use metrics::{counter, gauge};
use parking_lot::Mutex;

use crate::telemetry::name;

pub(super) struct CachedMap {
    pub(super) map: PreparedMap,
    pub(super) gravity: Option<Gravity>,
    /// Whether any part of the whole map is of ALIKED.
    pub(super) has_aliked: bool,
}

pub(super) struct CachedSketch {
    pub(super) sketch: MapSketch,
    pub(super) has_aliked: bool,
}

impl CachedSketch {
    pub(super) fn of(map: &CachedMap) -> Arc<Self> {
        Arc::new(Self { sketch: MapSketch::of(&map.map), has_aliked: map.has_aliked })
    }
}

/// A map's hash, and whether its ALIKED part is meant.
type Key = ([u8; 32], bool);

fn key(summary: &FeatureMapSummary, kind: FeatureKind) -> Key {
    (summary.sha256, kind == FeatureKind::AlikedT16)
}

pub(super) struct MapCache {
    bytes_max: usize,
    held: Mutex<Held>,
}

struct Held {
    maps: Queue<CachedMap>,
    sketches: Queue<CachedSketch>,
}

struct Queue<T> {
    /// Each with its bytes.
    entries: LruCache<Key, (Arc<T>, usize)>,
    bytes: usize,
}

impl<T> Queue<T> {
    fn new() -> Self {
        Self { entries: LruCache::unbounded(), bytes: 0 }
    }

    fn get(&mut self, key: Key) -> Option<Arc<T>> {
        self.entries.get(&key).map(|(entry, _)| Arc::clone(entry))
    }

    fn put(&mut self, key: Key, entry: &Arc<T>, bytes: usize) {
        let replaced = self.entries.put(key, (Arc::clone(entry), bytes));
        self.bytes = self.bytes + bytes - replaced.map_or(0, |(_, bytes)| bytes);
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.entries.pop_lru().map_or(0, |(_, (_, bytes))| bytes);
    }
}

impl Held {
    fn bytes(&self) -> usize {
        self.maps.bytes + self.sketches.bytes
    }

    fn evict(&mut self, bytes_max: usize) {
        while bytes_max < self.bytes() {
            if bytes_max / 2 < self.sketches.bytes {
                self.sketches.drop_oldest();
            } else {
                self.maps.drop_oldest();
            }
        }
        gauge!(name::MAP_CACHE_BYTES).set(self.bytes() as f64);
    }
}

impl MapCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, held: Mutex::new(Held { maps: Queue::new(), sketches: Queue::new() }) }
    }

    pub(super) fn get(
        &self,
        summary: &FeatureMapSummary,
        kind: FeatureKind,
    ) -> Option<Arc<CachedMap>> {
        let found = self.held.lock().maps.get(key(summary, kind));
        count_lookup(if found.is_some() { "hit" } else { "miss" });
        found
    }

    /// It is not counted as a lookup, which is about whole maps.
    pub(super) fn sketch(
        &self,
        summary: &FeatureMapSummary,
        kind: FeatureKind,
    ) -> Option<Arc<CachedSketch>> {
        self.held.lock().sketches.get(key(summary, kind))
    }

    /// Decodes the part of a map for photos of this kind, and keeps it as long as there is room.
    pub(super) fn insert(
        &self,
        stored: &FeatureMap,
        kind: FeatureKind,
    ) -> Result<Arc<CachedMap>, FieldError> {
        let MapPart { map, gravity, has_aliked } = MapPart::from_wire(stored.content(), kind)?;
        let decoded = Arc::new(CachedMap { map: PreparedMap::new(map), gravity, has_aliked });
        let mut held = self.held.lock();
        held.maps.put(key(&stored.summary(), kind), &decoded, decoded.map.size_bytes());
        held.evict(self.bytes_max);
        Ok(decoded)
    }

    /// Takes the sketch of a map, and keeps it as long as there is room.
    pub(super) fn insert_sketch(
        &self,
        summary: &FeatureMapSummary,
        kind: FeatureKind,
        map: &CachedMap,
    ) -> Arc<CachedSketch> {
        let sketch = CachedSketch::of(map);
        let mut held = self.held.lock();
        held.sketches.put(key(summary, kind), &sketch, sketch.sketch.sample_bytes());
        held.evict(self.bytes_max);
        sketch
    }

    /// Makes room for the signatures of one search's sketches, and returns whether they all fit. If not,
    /// they would push each other out, and every search would load every map.
    pub(super) fn reserve_signatures(
        &self,
        sketches: &[(&FeatureMapSummary, &Arc<CachedSketch>)],
        kind: FeatureKind,
    ) -> bool {
        let bytes: usize = sketches.iter().map(|(_, it)| it.sketch.size_bytes()).sum();
        if self.bytes_max / 2 < bytes {
            return false;
        }
        let mut held = self.held.lock();
        for &(summary, cached) in sketches {
            held.sketches.put(key(summary, kind), cached, cached.sketch.size_bytes());
        }
        held.evict(self.bytes_max);
        true
    }
}

fn count_lookup(result: &'static str) {
    counter!(name::MAP_CACHE_LOOKUPS_TOTAL, "result" => result).increment(1);
}

#[cfg(test)]
mod tests {
    use anchorhold_device::convert::landmark_map_to_wire;
    use anchorhold_localization::synthetic::Recipe;

    use super::*;

    const KIND: FeatureKind = FeatureKind::RootSift;

    fn stored(seed: u64) -> FeatureMap {
        let recipe = Recipe::new("PINHOLE 640 480 500 500 320 240".parse().unwrap());
        let wire = landmark_map_to_wire(&recipe.scene(seed).unwrap().map, None);
        FeatureMap::new(wire.format, &wire.content)
    }

    #[test]
    fn sketches_outlast_their_maps_and_take_half_of_the_room_at_most() {
        let maps = Vec::from_iter((0..20).map(stored));
        let first = MapCache::new(0).insert(&maps[0], KIND).unwrap();
        let (map_bytes, sketch_bytes) =
            (first.map.size_bytes(), MapSketch::of(&first.map).sample_bytes());
        let cache = MapCache::new(2 * map_bytes);
        for map in &maps {
            cache.insert_sketch(&map.summary(), KIND, &cache.insert(map, KIND).unwrap());
            assert!(cache.held.lock().bytes() <= 2 * map_bytes);
        }
        let sketches = maps.iter().filter_map(|map| cache.sketch(&map.summary(), KIND)).count();
        assert_eq!(sketches, maps.len().min(map_bytes / sketch_bytes));
        assert_eq!(maps.iter().filter_map(|map| cache.get(&map.summary(), KIND)).count(), 1);
    }

    #[test]
    fn a_cache_without_room_for_all_signatures_keeps_all_samples() {
        let maps = Vec::from_iter((0..10).map(stored));
        let summaries = Vec::from_iter(maps.iter().map(FeatureMap::summary));
        let one = MapSketch::of(&MapCache::new(0).insert(&maps[0], KIND).unwrap().map);
        for (bytes, fits) in [(10 * one.sample_bytes(), false), (10 * one.size_bytes(), true)] {
            let cache = MapCache::new(2 * bytes);
            let sketches = Vec::from_iter(maps.iter().map(|map| {
                cache.insert_sketch(&map.summary(), KIND, &cache.insert(map, KIND).unwrap())
            }));
            let all = Vec::from_iter(summaries.iter().zip(&sketches));
            assert_eq!(cache.reserve_signatures(&all, KIND), fits);
            assert!(summaries.iter().all(|it| cache.sketch(it, KIND).is_some()));
            assert_eq!(cache.held.lock().sketches.bytes, bytes);
        }
    }

    #[test]
    fn the_least_recently_used_map_makes_room() {
        let [first, second, third] = [1, 2, 3].map(stored);
        let bytes = MapCache::new(0).insert(&first, KIND).unwrap().map.size_bytes();
        let cache = MapCache::new(2 * bytes);
        for map in [&first, &second, &second] {
            cache.insert(map, KIND).unwrap();
        }
        assert!(cache.get(&first.summary(), KIND).is_some());
        cache.insert(&third, KIND).unwrap();
        let is_held = [first, second, third].map(|map| cache.get(&map.summary(), KIND).is_some());
        assert_eq!((is_held, cache.held.lock().bytes()), ([true, false, true], 2 * bytes));
    }
}
