//! An anchor together with its feature map, which lies in another row.

use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, FeatureMap, row};
use anchorhold_storage::StateError;

use super::Replica;
use crate::format::damaged;
use crate::format::keys;

/// Looks at the two rows, at most. Each but the last was overtaken by a change of the map.
const LOOKS_MAX: usize = 100;

/// A stored anchor, and its feature map if it has one.
pub type MappedAnchor = (Arc<Anchor>, Option<FeatureMap>);

impl Replica {
    /// A stored anchor, visible or not, and its feature map, as they were at one moment.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn anchor_with_map(&self, id: AnchorId) -> Result<Option<MappedAnchor>, StateError> {
        for _ in 0..LOOKS_MAX {
            let Some(anchor) = self.anchor(id)? else { return Ok(None) };
            let Some(summary) = &anchor.feature_map else { return Ok(Some((anchor, None))) };
            let row = self.shared.state.get(&keys::record(&row::feature_map_key(id)))?;
            let map = row.map(|row| row::decode_feature_map(&row).map_err(damaged)).transpose()?;
            // Otherwise it was changed between the two looks.
            if let Some(map) = map.filter(|map| map.summary() == *summary) {
                return Ok(Some((anchor, Some(map))));
            }
        }
        Err(damaged("an anchor's feature map is not the one that it names"))
    }
}
