//! The operator steps that run on this node.
//!
//! Not here: running them (`scheduler`).

use std::collections::BTreeMap;

use anchorhold_model::ShardId;
use parking_lot::Mutex;

use crate::protocol::Standing;

/// Steps that are being taken on this node, and what was in the way of the last ones.
#[derive(Default)]
pub struct Steps {
    pub(crate) running: Mutex<BTreeMap<(ShardId, u64), Standing>>,
}
