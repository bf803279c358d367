//! Decoded landmark maps, least recently used first out.
//!
//! The key is the hash of a map's content, which its anchor's row names: an entry is never stale, and
//! nothing has to be invalidated when a map changes or a shard moves.

use std::sync::Arc;

use anchorhold_localization::{Gravity, PreparedMap};
use anchorhold_model::{FeatureMap, FeatureMapSummary};
use anchorhold_proto::FieldError;
use anchorhold_proto::convert::landmark_map_from_wire;
use lru::LruCache;
use metrics::{counter, gauge};
use parking_lot::Mutex;

use crate::telemetry::name;

pub(super) struct CachedMap {
    pub(super) map: PreparedMap,
    pub(super) gravity: Option<Gravity>,
}

pub(super) struct MapCache {
    bytes_max: usize,
    held: Mutex<Held>,
}

struct Held {
    maps: LruCache<[u8; 32], Arc<CachedMap>>,
    bytes: usize,
}

impl MapCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, held: Mutex::new(Held { maps: LruCache::unbounded(), bytes: 0 }) }
    }

    pub(super) fn get(&self, summary: &FeatureMapSummary) -> Option<Arc<CachedMap>> {
        let found = self.held.lock().maps.get(&summary.sha256).cloned();
        let result = if found.is_some() { "hit" } else { "miss" };
        counter!(name::MAP_CACHE_LOOKUPS_TOTAL, "result" => result).increment(1);
        found
    }

    /// Decodes a map, and keeps it as long as there is room.
    pub(super) fn insert(&self, stored: &FeatureMap) -> Result<Arc<CachedMap>, FieldError> {
        let (map, gravity) = landmark_map_from_wire(stored.content())?;
        let decoded = Arc::new(CachedMap { map: PreparedMap::new(map), gravity });
        let mut held = self.held.lock();
        let replaced = held.maps.put(stored.summary().sha256, Arc::clone(&decoded));
        held.bytes += decoded.map.size_bytes();
        held.bytes -= replaced.map_or(0, |old| old.map.size_bytes());
        while self.bytes_max < held.bytes
            && let Some((_, oldest)) = held.maps.pop_lru()
        {
            held.bytes -= oldest.map.size_bytes();
        }
        gauge!(name::MAP_CACHE_BYTES).set(held.bytes as f64);
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_localization::synthetic::Recipe;
    use anchorhold_proto::convert::landmark_map_to_wire;

    use super::*;

    #[test]
    fn the_least_recently_used_map_makes_room() {
        let recipe = Recipe::new("PINHOLE 640 480 500 500 320 240".parse().unwrap());
        let [first, second, third] = [1, 2, 3].map(|seed| {
            let wire = landmark_map_to_wire(&recipe.scene(seed).unwrap().map, None);
            FeatureMap::new(wire.format, &wire.content)
        });
        let bytes = MapCache::new(0).insert(&first).unwrap().map.size_bytes();
        let cache = MapCache::new(2 * bytes);
        for map in [&first, &second, &second] {
            cache.insert(map).unwrap();
        }
        assert!(cache.get(&first.summary()).is_some());
        cache.insert(&third).unwrap();
        let is_held = [first, second, third].map(|map| cache.get(&map.summary()).is_some());
        assert_eq!((is_held, cache.held.lock().bytes), ([true, false, true], 2 * bytes));
    }
}
