//! Publishes, as long as this node leads the catalog, whose disks it finds slow.
//!
//! Not here: which those are (`disks`).

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::NodeId;
use metrics::gauge;

use crate::telemetry::name;

/// A gauge for each node whose disk was found slow at some time. They are no numbers once this node
/// does not lead the catalog any more: another one knows better then.
#[derive(Default)]
pub(super) struct DiskGauges {
    /// Those that are set.
    nodes: BTreeSet<NodeId>,
}

impl DiskGauges {
    /// Sets the gauges to what was seen last.
    pub(super) fn look(&mut self, slow_disks: &BTreeMap<NodeId, u64>) {
        self.nodes.extend(slow_disks.keys());
        for node in &self.nodes {
            set(*node, f64::from(u8::from(slow_disks.contains_key(node))));
        }
    }
}

impl Drop for DiskGauges {
    fn drop(&mut self) {
        self.nodes.iter().for_each(|node| set(*node, f64::NAN));
    }
}

fn set(node: NodeId, value: f64) {
    gauge!(name::DISK_SLOW, "node" => node.0.to_string()).set(value);
}
