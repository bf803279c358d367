//! An anchor together with its feature map, which lies in another row.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anchorhold_model::{Anchor, AnchorId, FeatureMap};
use anchorhold_storage::StateError;

use super::Replica;
use crate::format::damaged;

/// Looks at the two rows, at most. Each but the last was overtaken by a change of the map.
const LOOKS_MAX: usize = 100;

/// A stored anchor, and its feature map if it has one.
pub type MappedAnchor = (Arc<Anchor>, Option<FeatureMap>);

impl Replica {
    /// Estimates the bytes that its rows take in the state or in a snapshot: all but the map store's files.
    pub fn row_bytes(&self) -> u64 {
        self.state().bytes.saturating_sub(self.shared.map_file_bytes.load(Ordering::Relaxed))
    }

    /// The bytes of the maps that it has fetched for its initial snapshot; 0 once that is loaded.
    pub fn incoming_map_bytes(&self) -> u64 {
        if self.has_begun() {
            return 0;
        }
        self.shared.maps.incoming.lock().get(&self.group).map_or(0, |it| it.fetched_bytes)
    }

    /// A stored anchor, visible or not, and its feature map, as they were at one moment.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn anchor_with_map(&self, id: AnchorId) -> Result<Option<MappedAnchor>, StateError> {
        for _ in 0..LOOKS_MAX {
            let Some(anchor) = self.anchor(id)? else { return Ok(None) };
            let Some(summary) = &anchor.feature_map else { return Ok(Some((anchor, None))) };
            let maps = &self.shared.maps;
            let row = maps.row(id)?;
            let map = match row.as_ref().map(|row| maps.resolve(id, row)).transpose() {
                Err(StateError::MapMissing(_)) if maps.row(id)? != row => continue,
                read => read?,
            };
            // Otherwise it was changed between the two looks.
            if let Some(map) = map.filter(|map| map.summary() == *summary) {
                return Ok(Some((anchor, Some(map))));
            }
        }
        Err(damaged("an anchor's feature map is not the one that it names"))
    }
}
