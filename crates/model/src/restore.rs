//! The write that puts an anchor of a backup back.
//!
//! Not here: applying it (`apply`), accounts of a backup (`catalog`).

use serde::{Deserialize, Serialize};

use crate::{Anchor, FeatureMap, Timestamp, Version};

/// An anchor with the id and the times that it had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// The anchor. `created_by` and `feature_map` are set by `apply`.
    pub anchor: Anchor,
    /// Its feature map.
    pub map: Option<FeatureMap>,
    /// What it may replace, and which version it gets.
    pub mode: RestoreMode,
}

/// How an anchor is restored. An expired anchor counts as missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreMode {
    /// If it is missing, with the version that it had. Only for an account that no client has used yet:
    /// in another, the anchor's versions would go back.
    Original,
    /// If it is missing, with a new version.
    IfMissing,
    /// In place of this version, with a new one.
    Replace(Version),
}

/// The revision from which a shard counts on after a restore at this time.
///
/// The backup's source went on giving out versions, and clients may hold them as etags. No shard makes
/// 1,024 changes in a millisecond, so these revisions are above all that any cluster has used so far,
/// restored ones included. They stay below 2^53, which JSON numbers hold, until the year 2248.
pub fn revision_floor(time: Timestamp) -> u64 {
    time.0.saturating_mul(1_024)
}

impl Restore {
    /// Bytes of its texts and its map.
    pub fn content_bytes(&self) -> usize {
        let anchor = &self.anchor;
        let properties = anchor.properties.iter().map(|(key, value)| key.len() + value.len());
        let audience = anchor.audience.iter().map(String::as_str);
        properties.chain(anchor.tags.iter().chain(audience).map(str::len)).sum::<usize>()
            + anchor.creator.len()
            + anchor.links.len() * crate::link::LINK_BYTES
            + self.map.as_ref().map_or(0, |map| map.content().len())
    }

    /// Whether it needs a dedup entry. Nobody can delete an original before its retry arrives, but the
    /// claim of an alias stays pending without one.
    pub(crate) fn is_deduplicated(&self) -> bool {
        self.mode != RestoreMode::Original || self.anchor.alias.is_some()
    }
}
