//! Which shards have lost their quorum, judged by the nodes that this one hears. Asks nobody.
//!
//! A node that is partitioned from the others comes to the same result as the last survivor: both
//! can commit nothing. No safety depends on it.

use std::collections::BTreeSet;

use anchorhold_consensus::Host;
use anchorhold_model::{NodeId, ShardDescriptor, ShardId};
use anchorhold_placement::words;
use anchorhold_proto::Failure;
use anchorhold_proto::failure::METADATA_QUORUM;

use super::routes::RouteTable;

/// What an administrator does about a lost quorum.
pub(crate) const REMEDY: &str = "Restart the missing nodes on their data directories, or restore \
    the network. Do not empty those directories. If they are gone for good, `anchorhold cluster \
    recover --lost NODES` shows what can be saved";

/// Shards of which no majority of voters is available.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct QuorumLoss {
    /// The shards, the catalog included.
    pub(crate) shards: BTreeSet<ShardId>,
    /// The nodes of their missing voters.
    pub(crate) nodes: BTreeSet<NodeId>,
}

impl QuorumLoss {
    /// Of the catalog and all shards that this node has a route to.
    pub(crate) fn of_cluster(host: &Host, routes: &RouteTable) -> Self {
        let mut loss = Self::of_catalog(host);
        routes.iter().for_each(|shard| loss.add_shard(host, shard));
        loss
    }

    /// Of the catalog alone.
    pub(crate) fn of_catalog(host: &Host) -> Self {
        let mut loss = Self::default();
        loss.add(ShardId::CATALOG, host.catalog_voters(), |node| host.is_silent(node));
        loss
    }

    /// Of one shard.
    pub(crate) fn of_shard(host: &Host, shard: &ShardDescriptor) -> Self {
        let mut loss = Self::default();
        loss.add_shard(host, shard);
        loss
    }

    fn add_shard(&mut self, host: &Host, shard: &ShardDescriptor) {
        // A route may predate the last move, and nothing corrects it on a node that is cut off.
        let own = host.replica(shard.shard_id).map(|replica| replica.voter_nodes());
        let voters = own.filter(|voters| voters.contains(&host.identity().node_id));
        let voters = voters.unwrap_or_else(|| shard.voters().map(|voter| voter.node_id).collect());
        self.add(shard.shard_id, voters, |node| host.is_silent(node));
    }

    /// Adds a shard if half of its voters or more are missing.
    pub(crate) fn add(
        &mut self,
        shard: ShardId,
        voters: impl IntoIterator<Item = NodeId>,
        is_missing: impl Fn(NodeId) -> bool,
    ) {
        let mut all = 0;
        let counted = voters.into_iter().inspect(|_| all += 1);
        let missing: Vec<NodeId> = counted.filter(|node| is_missing(*node)).collect();
        if !missing.is_empty() && all <= 2 * missing.len() {
            self.shards.insert(shard);
            self.nodes.extend(missing);
        }
    }

    /// What is lost and because of whom; `None` if nothing is.
    pub(crate) fn describe(&self) -> Option<String> {
        let shards: Vec<ShardId> = self.shards.iter().copied().collect();
        let nodes: Vec<NodeId> = self.nodes.iter().copied().collect();
        (!shards.is_empty()).then(|| {
            format!(
                "quorum lost: {} cannot commit writes, because the voters on {} are unavailable",
                name_shards(&shards),
                words::list(&nodes, nodes.len() as u64)
            )
        })
    }

    /// Puts the loss, if there is one, in place of a failure's message. Its reason stays.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match self.describe() {
            Some(message) => Failure { message, ..failure }.with(METADATA_QUORUM, "lost"),
            None => failure,
        }
    }
}

/// Shards in words: `the catalog`, `shard s2`, `the catalog and 2 shards (s2, s3)`.
pub(crate) fn name_shards(shards: &[ShardId]) -> String {
    let others: Vec<ShardId> =
        shards.iter().copied().filter(|id| *id != ShardId::CATALOG).collect();
    let named = match others[..] {
        [] => return "the catalog".to_owned(),
        [one] => format!("shard {one}"),
        _ => words::counted(others.len() as u64, "shard", &others),
    };
    if others.len() < shards.len() { format!("the catalog and {named}") } else { named }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_lost_with_half_of_the_voters() {
        let is_lost = |voters: u64, missing: u64| {
            let mut loss = QuorumLoss::default();
            loss.add(ShardId(1), (1..=voters).map(NodeId), |node| node.0 <= missing);
            loss.describe().is_some()
        };
        for (voters, tolerated) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            assert!(!is_lost(voters, tolerated) && is_lost(voters, tolerated + 1), "{voters}");
        }
        assert!(!is_lost(0, 0), "a node that has just joined knows no voters");
    }
}
