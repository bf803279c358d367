//! Recovers a cluster from a lost quorum: a failover whose record names nodes and no region.
//!
//! ```text
//! survey (changes nothing) ──▶ the run of a failover, over all shards
//! ```
//!
//! Not here: the run (`failover`), what is forced (`placement::failover::recovery`), whether a
//! recovery is allowed (`server`).

pub(crate) mod call;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{self, CatalogCommand, CatalogState, Failover, NodeState};
use anchorhold_model::{KeyRange, NodeId, ShardDescriptor, row};
use anchorhold_placement::failover::recovery::{NodeDetails, RecoveryView};
use anchorhold_placement::failover::{FailoverView, ShardsPlan};
use anchorhold_placement::words;
use futures::future::join_all;

use self::call::{RecoveryCall, RecoveryReply};
use super::Host;
use super::failover::{Inspection, Run, TakeoverError};
use crate::seams::BoxFuture;

/// Longest wait for one catalog command.
const PROPOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The way back from a lost quorum.
#[derive(Clone, Copy)]
pub struct Recovery<'a> {
    host: &'a Host,
}

/// What the nodes that are not lost say.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecoverySurvey {
    /// The replicas and failover records of those that answered.
    pub inspection: Inspection,
    /// Their details.
    pub details: BTreeMap<NodeId, NodeDetails>,
    /// Their client addresses.
    pub client_addresses: BTreeMap<NodeId, String>,
    /// Every node that one of them knows.
    pub known: BTreeSet<NodeId>,
    /// The lost nodes that answer, each with a node that it answered.
    pub answering: BTreeMap<NodeId, NodeId>,
}

impl Host {
    /// The way back from a lost quorum.
    pub fn recovery(&self) -> Recovery<'_> {
        Recovery { host: self }
    }
}

impl<'a> Recovery<'a> {
    /// The catalog as this node's whole log leads to, which is what forcing it here would give. After
    /// a restart without a quorum the applied one may lack even this node.
    pub fn logged_catalog(self) -> Arc<CatalogState> {
        let entries = call::unapplied(self.host, &self.host.catalog_replica());
        let mut state = self.host.catalog().borrow().clone();
        for (_, content) in entries.unwrap_or_default() {
            let Ok(entry) = row::decode_catalog_entry(&content) else { break };
            catalog::apply_entry(Arc::make_mut(&mut state), &entry);
        }
        state
    }

    /// Asks every node that a survivor knows, the lost ones aside. Changes nothing.
    #[inline(never)]
    pub fn survey(self, lost: &'a BTreeSet<NodeId>) -> BoxFuture<'a, RecoverySurvey> {
        Box::pin(async move {
            let catalog = self.logged_catalog();
            let mut survey = RecoverySurvey::default();
            for node in catalog.nodes.values().filter(|node| node.state != NodeState::Removed) {
                self.learn(node.node_id, &node.peer_address, &mut survey);
            }
            survey.known.insert(self.host.identity().node_id);
            let removed = catalog.nodes.values().filter(|node| node.state == NodeState::Removed);
            let mut done: BTreeSet<NodeId> = removed.map(|node| node.node_id).collect();
            done.extend(lost);
            loop {
                let next: Vec<NodeId> = survey.known.difference(&done).copied().collect();
                if next.is_empty() {
                    break;
                }
                done.extend(&next);
                self.ask_all(&next, lost, &mut survey).await;
            }
            let survivors: Vec<NodeId> = survey.details.keys().copied().collect();
            survey.inspection = self.host.inspect_survivors(&survivors).await;
            survey
        })
    }

    async fn ask_all(self, nodes: &[NodeId], lost: &BTreeSet<NodeId>, survey: &mut RecoverySurvey) {
        let ask = |node: NodeId| async move {
            // A silent node fails this sooner than the call, whose timeout allows for cutting logs.
            self.host.protocol().newest_version(node).await?;
            let call = RecoveryCall { probe: lost.clone(), cuts: Vec::new() };
            Some((node, call::ask(self.host, node, call).await.ok()?))
        };
        for (node, reply) in join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten() {
            let RecoveryReply { details, client_address, peers, answering } = reply;
            survey.details.insert(node, details);
            survey.client_addresses.insert(node, client_address);
            survey.answering.extend(answering.into_iter().map(|lost| (lost, node)));
            peers.iter().for_each(|(peer, address)| self.learn(*peer, address, survey));
        }
    }

    fn learn(self, node: NodeId, address: &str, survey: &mut RecoverySurvey) {
        if survey.known.insert(node) && self.host.peers().get(node).is_none() {
            self.host.learn_peer(node, address);
        }
    }

    /// Carries a recovery out, or finishes it. Keys without a usable replica start empty if they lie
    /// within one of `may_empty`. Returns all shards, which have leaders and are in the catalog here.
    ///
    /// # Errors
    /// [`TakeoverError`].
    pub async fn run(
        self,
        record: Failover,
        may_empty: Vec<KeyRange>,
        timeout: Duration,
    ) -> Result<Vec<ShardDescriptor>, TakeoverError> {
        let shards = Run::new(self.host, record.clone(), may_empty).within(timeout).await?;
        if skips_fence(self.host, &record) {
            drop(self.host.record_failover(record).await);
        }
        Ok(shards)
    }

    /// Plans one round of a run, and removes what is in its way: uncommitted merges, and stale replicas
    /// of keys that have started empty.
    pub(super) async fn prepare_round(
        self,
        view: FailoverView<'_>,
    ) -> Result<ShardsPlan, TakeoverError> {
        let ask = |node: NodeId| async move {
            let reply = call::ask(self.host, node, RecoveryCall::default()).await;
            reply
                .map(|it| (node, it.details))
                .map_err(|reason| TakeoverError::Node { node, reason })
        };
        let replies = join_all(view.reports.keys().copied().map(ask)).await;
        let details = replies.into_iter().collect::<Result<_, _>>()?;
        let recovery = RecoveryView { view, details: &details };
        let plan = recovery.plan();
        for cut in plan.cuts {
            let (node, shard) = (cut.node_id, cut.shard_id);
            let call = RecoveryCall { probe: BTreeSet::new(), cuts: vec![cut] };
            if let Err(reason) = call::ask(self.host, node, call).await {
                tracing::warn!(%shard, %node, reason, "a log was not cut; trying again");
            }
        }
        // Nodes keep a replica until the catalog knows of its end, and it may not know the shard.
        let is_unrecorded = |shard: &&ShardDescriptor| {
            let owner = view.catalog.shard_of(shard.range.start);
            owner.is_some_and(|owner| owner.supersedes(shard))
                && !view.catalog.removed_shards.contains(&shard.shard_id)
        };
        let replicas = recovery.replicas_in(KeyRange::FULL).map(|(_, shard)| shard);
        let descriptors: Vec<ShardDescriptor> = replicas.filter(is_unrecorded).cloned().collect();
        if !descriptors.is_empty() {
            let command = CatalogCommand::UpdateShards { descriptors };
            // The next round shows whether it took effect.
            drop(self.host.propose_catalog(command, PROPOSE_TIMEOUT).await);
        }
        Ok(plan.shards)
    }

    /// Checks that a new node could be registered now.
    ///
    /// # Errors
    /// Why not, and what to do, for the log of that node.
    pub(super) fn check_join(self) -> Result<(), String> {
        let epoch = self.host.catalog().borrow().cluster_epoch();
        if self.host.failovers().iter().any(|record| record.is_recovery() && epoch < record.epoch) {
            return Err("a recovery is not finished: run `anchorhold cluster recover` again".into());
        }
        let voters = self.host.catalog_voters();
        let silent: Vec<NodeId> =
            voters.iter().copied().filter(|node| self.host.is_silent(*node)).collect();
        if silent.is_empty() || 2 * silent.len() < voters.len() {
            return Ok(());
        }
        Err(format!(
            "quorum lost: the catalog cannot register a node, because its voters on {} are \
             unavailable. Restart them on their data directories; if those are gone for good, run \
             `anchorhold cluster recover`",
            words::list(&silent, silent.len() as u64)
        ))
    }
}

/// Whether the mutant `force-before-fence` applies to a record.
#[cfg(debug_assertions)]
pub(super) fn skips_fence(host: &Host, record: &Failover) -> bool {
    record.is_recovery() && host.parts().seams.hooks.has(crate::hooks::Mutant::ForceBeforeFence)
}

#[cfg(not(debug_assertions))]
pub(super) fn skips_fence(_: &Host, _: &Failover) -> bool {
    false
}
