//! Which regions the catalog's voters stand in.
//!
//! A catalog whose majority drifts into a region without data would stop the cluster when that region
//! is lost. So the voters stand where the accounts are served, or span the regions that a class spans.

use std::collections::BTreeSet;

use anchorhold_model::catalog::{CatalogState, ClassKind, DEFAULT_CLASS, NodeRecord, NodeState};

use crate::{NodeView, PlacementConfig};

/// Where the catalog's voters should stand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogRegions {
    /// Regions do not matter: the cluster has only one.
    Anywhere,
    /// In this region. A voter there that is away is kept rather than replaced from another region.
    Within(String),
    /// In any zone, those of this region first: it has too few nodes for all votes.
    Preferring(String),
    /// Spread evenly over these regions, so that the catalog survives the loss of any one.
    Spanning(BTreeSet<String>),
}

/// How well a node suits as a voter, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Good,
    /// It keeps its vote until a good node can have it.
    VoterAbroad,
    /// A learner that may be away again in a moment.
    Unsteady,
    /// A voter that is away or leaving.
    Away,
    LearnerAbroad,
    UnsteadyAbroad,
    AwayAbroad,
}

impl CatalogRegions {
    /// The regions of the first spanned class; else the home of the first paired class, or of the
    /// default class.
    pub fn of(catalog: &CatalogState, config: &PlacementConfig) -> Self {
        let spanned = catalog.classes.values().find_map(|class| {
            let ClassKind::Spanned { regions } = &class.kind else { return None };
            Some(regions)
        });
        if let Some(regions) = spanned {
            return Self::Spanning(regions.clone());
        }
        let paired = catalog.classes.values().find(|class| class.copy_region().is_some());
        let class = paired.or_else(|| catalog.classes.get(&DEFAULT_CLASS));
        let Some(home) = class.and_then(|class| class.home.clone()) else { return Self::Anywhere };
        let nodes = || catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
        if nodes().all(|node| node.region == home) {
            return Self::Anywhere;
        }
        let stays_at_home =
            |node: &&NodeRecord| node.region == home && node.state != NodeState::Decommissioning;
        if nodes().filter(stays_at_home).count() < config.catalog_voters_max {
            return Self::Preferring(home);
        }
        Self::Within(home)
    }

    /// Whether a node stands in one of the regions.
    pub(super) fn contains(&self, node: &NodeView) -> bool {
        match self {
            Self::Anywhere => true,
            Self::Within(region) | Self::Preferring(region) => node.region == *region,
            Self::Spanning(regions) => regions.contains(&node.region),
        }
    }

    /// Whether a learner may get a vote, if only for lack of a better one.
    pub(super) fn may_promote(&self, node: &NodeView) -> bool {
        !matches!(self, Self::Spanning(_)) || self.contains(node)
    }

    pub(super) fn voters_max(&self, config: &PlacementConfig) -> usize {
        match self {
            Self::Anywhere | Self::Within(_) | Self::Preferring(_) => config.catalog_voters_max,
            Self::Spanning(_) => config.voters_regional,
        }
    }

    /// How many of the chosen voters share a node's region, where that matters.
    pub(super) fn crowding(&self, node: &NodeView, chosen: &[&NodeView]) -> usize {
        match self {
            Self::Anywhere | Self::Within(_) | Self::Preferring(_) => 0,
            Self::Spanning(_) => chosen.iter().filter(|other| other.region == node.region).count(),
        }
    }

    pub(super) fn rank(&self, node: &NodeView, is_voter: bool) -> Rank {
        let is_abroad = !matches!(self, Self::Preferring(_)) && !self.contains(node);
        let (at_home, abroad) = if !node.accepts_replicas {
            (Rank::Away, Rank::AwayAbroad)
        } else if is_voter {
            (Rank::Good, Rank::VoterAbroad)
        } else if node.is_steady {
            (Rank::Good, Rank::LearnerAbroad)
        } else {
            (Rank::Unsteady, Rank::UnsteadyAbroad)
        };
        if is_abroad { abroad } else { at_home }
    }
}

#[cfg(test)]
mod tests;
