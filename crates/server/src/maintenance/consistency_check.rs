//! Compares what the replicas of a shard hold at one applied index.
//!
//! Each replica reads its rows beside its apply, so a comparison costs reading and nothing else, and
//! what it says does not depend on the load. Replicas that differ are a broken promise: it shows in
//! the status, in a counter and in the log of the node that found it.
//!
//! Not here: when to compare (`scrub`, and whoever asks), how a digest is made (`consensus`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{DigestError, PeerTimeout, Replica, node_of_catalog_replica};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_storage::StateError;
use futures::future::join_all;
use metrics::counter;

use crate::core::Core;
use crate::error::with_causes;
use crate::protocol::{HeldDigest, NoDigest, NodeReply, NodeRequest};
use crate::scheduler::cluster_status::REPORT_TIMEOUT;
use crate::telemetry::name;

/// How long a replica may take until it has applied the index.
const PATIENCE: Duration = Duration::from_secs(3);
/// Until a replica that is being read by somebody else is asked again.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// How far ahead of what is applied the index lies, try by try: a quiet shard stays where it is, a
/// busy one passes any index that was chosen a moment ago.
const AHEAD: [u64; 5] = [0, 4, 64, 0, 512];

/// What the replicas of one shard hold at one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The index; 0 if none could be found that any replica was at.
    pub index: u64,
    /// What each node's replica holds, or why that is not known.
    pub replicas: BTreeMap<NodeId, Result<HeldDigest, NoDigest>>,
}

impl Comparison {
    /// The digests that there are.
    fn digests(&self) -> BTreeSet<&str> {
        self.replicas.values().flatten().map(|held| held.digest.as_str()).collect()
    }

    /// Whether two replicas differ, or one is damaged: it differs from any sound one.
    pub fn is_different(&self) -> bool {
        1 < self.digests().len()
            || self.replicas.values().any(|held| matches!(held, Err(NoDigest::Damaged(_))))
    }

    /// Whether all replicas were asked, answered, and are equal.
    pub fn is_equal(&self) -> bool {
        self.digests().len() == 1 && self.replicas.values().all(Result::is_ok)
    }

    /// What is wrong, for people; `None` if no two replicas differ.
    pub fn problem(&self, shard: ShardId) -> Option<String> {
        if !self.is_different() {
            return None;
        }
        let held = self.replicas.iter().filter_map(|(node, held)| match held {
            Ok(held) => {
                Some(format!("node {node} holds {} ({} anchors)", held.digest, held.anchors))
            }
            Err(NoDigest::Damaged(reason)) => Some(format!("node {node}'s is damaged ({reason})")),
            Err(NoDigest::Unknown(_)) => None,
        });
        let held: Vec<_> = held.collect();
        Some(format!(
            "the replicas of shard {} differ at index {}: {}",
            shard.0,
            self.index,
            held.join(", ")
        ))
    }
}

impl Core {
    /// Digests this node's replica of a shard, as of an index or of now. Waits for the index as long as
    /// `patience`, and before that until nobody else reads the replica.
    ///
    /// # Errors
    /// Why that is not known, for people.
    pub async fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        patience: Duration,
        bytes_per_second: u64,
    ) -> Result<HeldDigest, NoDigest> {
        let replica =
            self.replica(shard).ok_or_else(|| unknown("this node has no replica of the shard"))?;
        let found = loop {
            let loads = replica.loads();
            // Rows that are being removed or replaced contradict each other for a while.
            let is_undisturbed =
                || !replica.is_stopped() && loads.is_multiple_of(2) && loads == replica.loads();
            match replica.digest(index, patience, bytes_per_second).await {
                // One after the other: two who gave up for each other would both learn nothing.
                Err(DigestError::Busy) => tokio::time::sleep(BUSY_PAUSE).await,
                Err(DigestError::State(StateError::Damaged { reason })) if is_undisturbed() => {
                    return Err(NoDigest::Damaged(reason));
                }
                decided => break decided.map_err(|error| unknown(with_causes(&error)))?,
            }
        };
        Ok(HeldDigest {
            applied_index: found.applied_index,
            revision: found.revision,
            anchors: found.anchors,
            digest: found.digest.to_string(),
        })
    }

    /// Compares all replicas of a shard at one index. `budget` bounds each try; one that takes all of it is
    /// the last, so that whoever waits no longer than that is told what is known.
    ///
    /// # Errors
    /// If nobody knows the shard.
    pub async fn compare_replicas(
        &self,
        shard: ShardId,
        bytes_per_second: u64,
        budget: Duration,
    ) -> Result<Comparison, String> {
        let mut best = Comparison { index: 0, replicas: BTreeMap::new() };
        for ahead in AHEAD {
            let end = self.deadline(budget);
            let found = self.members(shard).await;
            let (nodes, applied) = found.ok_or_else(|| format!("there is no shard {}", shard.0))?;
            let index = applied + ahead;
            let left = end.remaining();
            let asked = nodes.into_iter().map(|node| async move {
                (node, self.ask_digest(node, shard, index, bytes_per_second, left).await)
            });
            let tried = Comparison { index, replicas: join_all(asked).await.into_iter().collect() };
            let known =
                |one: &Comparison| one.replicas.values().filter(|held| held.is_ok()).count();
            // Who is away says nothing however often it is asked.
            let is_away = |node: NodeId| node != self.place.node && !self.host.is_heard(node);
            let is_complete =
                tried.replicas.iter().all(|(node, held)| held.is_ok() || is_away(*node));
            if tried.is_different() || known(&best) <= known(&tried) {
                best = tried;
            }
            if is_complete || best.is_different() || end.has_passed() {
                break;
            }
        }
        let result = match (best.is_different(), best.is_equal()) {
            (true, _) => "different",
            (false, true) => "equal",
            (false, false) => "incomplete",
        };
        counter!(name::REPLICA_COMPARISONS_TOTAL, "result" => result).increment(1);
        Ok(best)
    }

    /// The nodes that have a replica of a shard, and the last index that is applied on one of them; `None`
    /// if nobody knows the shard. Its leader asks nobody: it may have thousands of shards to compare.
    async fn members(&self, shard: ShardId) -> Option<(BTreeSet<NodeId>, u64)> {
        if let Some(leader) = self.replica(shard).filter(|replica| replica.is_leader()) {
            let status = leader.status();
            let nodes = if shard == ShardId::CATALOG {
                // They are in no descriptor.
                let members = status.matched.iter().map(|(id, _)| node_of_catalog_replica(*id));
                members.chain([self.place.node]).collect()
            } else {
                leader.state().descriptor.replicas.iter().map(|replica| replica.node_id).collect()
            };
            return Some((nodes, status.applied_index.unwrap_or(0)));
        }
        let survey;
        let found = if shard == ShardId::CATALOG {
            // Every node has a replica of it.
            survey = self.poll().await;
            survey.catalog_shard()
        } else {
            let catalog = self.catalog();
            let members = catalog.shards.get(&shard)?.replicas.iter();
            let others = members.map(|replica| replica.node_id).filter(|id| *id != self.place.node);
            let others = others.collect();
            survey = self.poll_of(catalog, others, REPORT_TIMEOUT.into()).await;
            survey.shards().into_iter().find(|one| one.descriptor.shard_id == shard)?
        };
        let applied = found.replicas.values().filter_map(|replica| replica.applied_index).max();
        let nodes = found.descriptor.replicas.iter().map(|replica| replica.node_id).collect();
        Some((nodes, applied.unwrap_or(0)))
    }

    /// This node's replica of a shard, or of the catalog.
    pub(crate) fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        match shard {
            ShardId::CATALOG => Some(self.host.catalog_replica()),
            _ => self.host.replica(shard),
        }
    }

    async fn ask_digest(
        &self,
        node: NodeId,
        shard: ShardId,
        index: u64,
        bytes_per_second: u64,
        budget: Duration,
    ) -> Result<HeldDigest, NoDigest> {
        if node == self.place.node {
            let digest = self.digest(shard, Some(index), PATIENCE, bytes_per_second);
            let digest = tokio::time::timeout(budget, digest).await;
            return digest.unwrap_or_else(|_| Err(unknown(format!("no digest within {budget:?}"))));
        }
        let patience_ms = u64::try_from(PATIENCE.as_millis()).unwrap_or(u64::MAX);
        let question = NodeRequest::Digest { shard, index, patience_ms, bytes_per_second };
        match self.ask_node(node, &question, PeerTimeout::exact(budget)).await {
            Ok(NodeReply::Digested(held)) => held,
            Ok(_) => Err(unknown("unexpected response")),
            Err(error) => Err(unknown(error)),
        }
    }
}

fn unknown(why: impl ToString) -> NoDigest {
    NoDigest::Unknown(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(digest: &str) -> Result<HeldDigest, NoDigest> {
        Ok(HeldDigest { applied_index: 7, revision: 3, anchors: 2, digest: digest.to_owned() })
    }

    fn comparison(replicas: [Result<HeldDigest, NoDigest>; 3]) -> Comparison {
        let nodes = (1..).map(NodeId);
        Comparison { index: 7, replicas: nodes.zip(replicas).collect() }
    }

    #[test]
    fn replicas_are_equal_only_if_all_are_known_and_different_if_any_two_are() {
        let equal = comparison([held("a"), held("a"), held("a")]);
        assert!(equal.is_equal() && !equal.is_different());
        assert_eq!(equal.problem(ShardId(4)), None);
        let partial = comparison([held("a"), Err(unknown("away")), held("a")]);
        assert!(!partial.is_equal() && !partial.is_different());
        let different = comparison([held("a"), Err(unknown("away")), held("b")]);
        assert!(!different.is_equal() && different.is_different());
        let problem = different.problem(ShardId(4)).unwrap();
        assert!(problem.contains("shard 4 differ at index 7"), "{problem}");
        assert!(!problem.contains("node 2"), "{problem}");
    }
}
