//! Sums the sizes of a shard's feature maps, for the scheduler.

use std::collections::BTreeMap;

use anchorhold_model::{Anchor, AnchorId};

/// A map of up to so many bytes stays in its row, and has no file.
pub const ROW_MAP_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct MapSizes {
    /// Only anchors that have a map.
    of: BTreeMap<AnchorId, u32>,
    total_bytes: u64,
}

/// A map that stays in its row counts as any other row.
pub(crate) fn bytes_of(anchor: &Anchor) -> Option<u32> {
    anchor
        .feature_map
        .as_ref()
        .map(|map| map.bytes)
        .filter(|bytes| ROW_MAP_BYTES_MAX < *bytes as usize)
}

impl MapSizes {
    /// Replaces the size of an anchor's map. Without a map the anchor is forgotten.
    pub(crate) fn set(&mut self, id: AnchorId, bytes: Option<u32>) {
        let before = match bytes {
            Some(bytes) => self.of.insert(id, bytes),
            None => self.of.remove(&id),
        };
        self.total_bytes += bytes.map_or(0, u64::from);
        self.total_bytes -= before.map_or(0, u64::from);
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }
}
