//! Finds `[placement]` settings that differ between nodes. Only those of the catalog's leader count,
//! so a difference would show only when another node comes to lead it. Also finds nodes that lack the
//! weights of ALIKED while others have them.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::NodeId;

use crate::core::Core;
use crate::report::finding::{Code, Finding, Subject, notice};

const ALIKED_WEIGHTS: &str = "aliked_weights";

/// This node's settings as text, by name: releases may have different ones.
pub(crate) fn own(core: &Core) -> BTreeMap<String, String> {
    let settings = serde_json::to_value(&core.placement).unwrap_or_default();
    let settings = settings.as_object().into_iter().flatten();
    let weights = if core.localizer.has_aliked() { "set" } else { "unset" };
    let weights = [(ALIKED_WEIGHTS.to_owned(), weights.to_owned())];
    settings.map(|(name, value)| (name.clone(), value.to_string())).chain(weights).collect()
}

/// A notice for each setting on which the nodes that answer disagree.
pub(super) fn differences(all: &BTreeMap<NodeId, BTreeMap<String, String>>) -> Vec<Finding> {
    let mut holders = BTreeMap::<String, BTreeMap<String, BTreeSet<NodeId>>>::new();
    for (node, settings) in all.clone() {
        for (name, value) in settings {
            holders.entry(name).or_default().entry(value).or_default().insert(node);
        }
    }
    let differing = holders.iter().filter(|(_, values)| 1 < values.len());
    let notices = differing.map(|(name, values)| {
        let setting =
            if name == ALIKED_WEIGHTS { name.clone() } else { format!("placement.{name}") };
        notice(
            Code::SettingDiffers,
            Subject { setting, ..Subject::default() },
            describe(name, values),
        )
    });
    notices.collect()
}

fn describe(name: &str, values: &BTreeMap<String, BTreeSet<NodeId>>) -> String {
    let values = values.iter().map(|(value, nodes)| {
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!("{value} on {}", nodes.join(", "))
    });
    let values = values.collect::<Vec<_>>().join("; ");
    if name == ALIKED_WEIGHTS {
        return format!(
            "{name} differs between nodes ({values}); a node without it hosts and resolves by SIFT alone"
        );
    }
    format!("placement.{name} differs between nodes ({values}); the catalog leader's value applies")
}
