//! In which order the replicas of a shard are asked.
//!
//! Voters come before learners, which stand in the paired region and can only forward. A read that
//! any replica may serve goes to the caller's zone first, then to its region.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_proto::v1;

use crate::channel::Node;

/// Where the caller stands.
pub(crate) struct Locality<'a> {
    /// Several if the caller names only a zone, and several regions have a zone of that name.
    regions: BTreeSet<&'a str>,
    zone: &'a str,
}

/// How far a node is from the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distance {
    SameZone,
    SameRegion,
    Unknown,
}

/// Replicas in tiers, best first. Those of one tier take turns.
#[derive(Default)]
pub(crate) struct Preference {
    /// Voters, learners.
    pub(crate) by_role: [Vec<Arc<Node>>; 2],
    /// The caller's zone, the rest of its region, other voters, other learners.
    pub(crate) by_distance: [Vec<Arc<Node>>; 4],
}

impl<'a> Locality<'a> {
    /// Reads [`crate::ClientConfig::zone`]: `ZONE`, `REGION/ZONE` or `REGION/`.
    pub(crate) fn new(text: Option<&'a str>, nodes: &'a [v1::NodeEndpoint]) -> Self {
        let Some(text) = text else { return Self { regions: BTreeSet::new(), zone: "" } };
        if let Some((region, zone)) = text.split_once('/') {
            return Self { regions: [region].into(), zone };
        }
        let in_zone = nodes.iter().filter(|node| node.zone == text);
        Self { regions: in_zone.map(|node| node.region.as_str()).collect(), zone: text }
    }

    pub(crate) fn distance(&self, node: &v1::NodeEndpoint) -> Distance {
        match (self.regions.contains(node.region.as_str()), node.zone == self.zone) {
            (true, true) => Distance::SameZone,
            (true, false) => Distance::SameRegion,
            (false, _) => Distance::Unknown,
        }
    }
}

impl Preference {
    pub(crate) fn add(&mut self, node: &Arc<Node>, distance: Distance, is_learner: bool) {
        let role = usize::from(is_learner);
        let tier = match distance {
            Distance::SameZone => 0,
            Distance::SameRegion => 1,
            Distance::Unknown => 2 + role,
        };
        self.by_role[role].push(node.clone());
        self.by_distance[tier].push(node.clone());
    }

    pub(crate) fn is_learner(&self, node: &Arc<Node>) -> bool {
        self.by_role[1].iter().any(|learner| Arc::ptr_eq(learner, node))
    }
}
