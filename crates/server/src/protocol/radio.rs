//! The search of one shard by radio ids.

use std::collections::BTreeSet;

pub use anchorhold_index::search::radio::RadioMatch;
use anchorhold_model::KeyRange;
use anchorhold_proto::convert::FilterSpec;
use serde::{Deserialize, Serialize};

use super::Read;

/// The anchors that share the most of some radio ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RadioQuery {
    /// The keys to search, all of one account.
    pub keys: KeyRange,
    /// Whole tags, or the terms of links.
    pub ids: BTreeSet<String>,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// Anchors in the answer, at most.
    pub limit: usize,
    /// How to read.
    pub read: Read,
}
