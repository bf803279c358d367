//! The search of one shard by radio ids. Needs format 3.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_model::{Anchor, KeyRange};
use anchorhold_proto::convert::FilterSpec;
use serde::{Deserialize, Serialize};

use super::Read;

/// The anchors that share the most of some radio ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RadioQuery {
    /// The keys to search, all of one account.
    pub keys: KeyRange,
    /// Whole tags.
    pub ids: BTreeSet<String>,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// Anchors in the answer, at most.
    pub limit: usize,
    /// How to read.
    pub read: Read,
}

/// An anchor that has some of the ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RadioMatch {
    /// How many of them.
    pub shared: u32,
    /// The anchor.
    pub anchor: Arc<Anchor>,
}

/// Keeps the `limit` matches with the most shared ids, best first, ties by id.
pub(crate) fn keep_best(matches: &mut Vec<RadioMatch>, limit: usize) {
    matches.sort_by_key(|found| (Reverse(found.shared), found.anchor.id));
    matches.truncate(limit);
}
