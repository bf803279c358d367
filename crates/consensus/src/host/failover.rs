//! Runs a failover: the paired region takes over the catalog and the shards of a lost region.
//!
//! ```text
//! fence on every node of the pair ──▶ catalog ──▶ rounds: report, force, wait ──▶ fill gaps
//! ```
//!
//! Any node of the pair can run it. It stores no progress: each step is decided from fresh
//! reports, so a failover that was interrupted anywhere is finished by running it again.
//!
//! A gap is filled from the newest stale copy of its keys (`stale_copies`), and starts empty without one.
//!
//! Invariant: nothing is forced unless every node of the pair that the failover does not name has
//! stored the fence, and has reported in the same round.
//!
//! A recovery from a lost quorum is the same run over all nodes and shards (`recovery`).
//!
//! Not here: what is forced (`placement::failover`) and how (`force`); whether a failover is
//! allowed, and what it loses (`server`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{
    CatalogCommand, CatalogOutcome, CatalogState, Failover, NodeRecord, NodeState,
};
use anchorhold_model::{KeyRange, NodeId, ShardDescriptor, ShardId};
use anchorhold_placement::failover::stale_copy::RangeCopy;
use anchorhold_placement::failover::{Action, FailoverView, Force, ShardsPlan, Survivor};
use anchorhold_placement::{NodeView, PlacementConfig, Regions, place_shards};
use futures::future::{join, join_all};
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::Host;
use super::force::Forcer;
use super::recovery;
use super::stale_copies::{RangeCopiesCall, StaleCopies};
use crate::format::wire::WireError;
use crate::seams::BoxFuture;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Longest wait for a node to store the fence and report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for a node to force its share of a round.
const FORCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for one catalog command.
const PROPOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time between two rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// How long a shard waits for members that have no replica yet, so that they become voters. The
/// children of a split appear on each node when that node applies the split.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);
/// Replicas that one node forces at once.
const FORCES_MAX: usize = 32;
/// How often nodes are asked that joined during the failover and may still be starting.
const NEWCOMER_TRIES_MAX: usize = 20;

/// Why a failover is not complete. Running it again goes on from where it stands.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakeoverError {
    /// A node of the pair did not store the fence, or did not report.
    #[error("node {node} does not take part: {reason}")]
    Node {
        /// The node.
        node: NodeId,
        /// Its error, or that of the connection.
        reason: String,
    },
    /// Keys have no surviving copy, and may not start empty.
    #[error("{ranges} key ranges have no surviving copy")]
    Missing {
        /// How many.
        ranges: usize,
    },
    /// Time ran out.
    #[error("{left}")]
    Timeout {
        /// What is left to do.
        left: String,
    },
}

/// What the nodes of a pair hold.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// The replicas of each node that answered.
    pub reports: BTreeMap<NodeId, Vec<Survivor>>,
    /// The failovers that any of them has stored, by epoch.
    pub failovers: BTreeMap<u16, Failover>,
    /// The nodes that did not answer, and why.
    pub silent: BTreeMap<NodeId, String>,
    /// Their stale copies, and the replicas that would leave one.
    pub copies: Vec<RangeCopy>,
}

/// What the node that runs a failover asks of another one, in this order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailoverCall {
    /// Store this fence.
    failover: Option<Failover>,
    /// Force these memberships.
    forces: Vec<Force>,
}

/// The answer to a [`FailoverCall`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailoverReply {
    survivors: Vec<Survivor>,
    failovers: Vec<Failover>,
    /// Why a membership was not forced; the first one if there are several.
    refusal: Option<String>,
}

impl PeerCall for FailoverCall {
    const KIND: CallKind = CallKind::Failover;
    const REQUEST_NAME: &'static str = "a failover request";
    const RESPONSE_NAME: &'static str = "a failover response";
    type Response = Result<FailoverReply, String>;

    fn on_bad_request(error: WireError) -> Result<Self::Response, WireError> {
        Ok(Err(error.to_string()))
    }
}

/// Serves a [`FailoverCall`]. It runs to its end if the caller goes away: a replica that is stopped
/// to be forced must be opened again.
pub(crate) async fn answer(host: &Host, call: FailoverCall) -> Result<FailoverReply, String> {
    let host = host.clone();
    let work = async move {
        let mut refusal = None;
        if let Some(failover) = call.failover {
            if !recovery::skips_fence(&host, &failover) {
                host.record_failover(failover.clone()).await.map_err(|error| error.to_string())?;
            }
            let forced = stream::iter(call.forces).map(|force| {
                let (host, failover) = (host.clone(), failover.clone());
                async move {
                    let forced = Forcer { host: &host }.force(&force, &failover).await;
                    forced.err().map(|reason| format!("{}: {reason}", force.shard_id))
                }
            });
            let refusals: Vec<_> = forced.buffer_unordered(FORCES_MAX).collect().await;
            refusal = refusals.into_iter().flatten().next();
        }
        let survivors = Forcer { host: &host }.survivors();
        Ok(FailoverReply { survivors, failovers: host.failovers(), refusal })
    };
    tokio::spawn(work).await.map_err(|error| error.to_string())?
}

impl Host {
    /// Asks nodes, of which this may be one, for their replicas. Changes nothing.
    pub async fn inspect_survivors(&self, nodes: &[NodeId]) -> Inspection {
        let copies = StaleCopies(self).collect(nodes, KeyRange::FULL);
        let (inspection, copies) = join(inspect_fenced(self, nodes, None), copies).await;
        Inspection { copies: copies.into_iter().flatten().flatten().collect(), ..inspection }
    }

    /// Carries a failover out, or finishes it. Returns the shards of both regions' accounts, which
    /// all have a leader in the pair and are in this node's catalog.
    ///
    /// # Errors
    /// [`TakeoverError`].
    pub async fn fail_over(
        &self,
        failover: Failover,
        allow_missing: bool,
        timeout: Duration,
    ) -> Result<Vec<ShardDescriptor>, TakeoverError> {
        let may_empty = allow_missing.then_some(KeyRange::FULL).into_iter().collect();
        Run::new(self, failover, may_empty).within(timeout).await
    }
}

/// Not `async`, so that the future is compiled once, in this crate.
#[inline(never)]
fn inspect_fenced<'a>(
    host: &'a Host,
    nodes: &'a [NodeId],
    failover: Option<&'a Failover>,
) -> BoxFuture<'a, Inspection> {
    Box::pin(async move {
        let call = FailoverCall { failover: failover.cloned(), forces: Vec::new() };
        let asked =
            nodes.iter().map(|node| ask_failover(host, *node, call.clone(), REPORT_TIMEOUT));
        let mut inspection = Inspection::default();
        for (node, answer) in nodes.iter().zip(join_all(asked).await) {
            match answer {
                Ok(reply) => {
                    inspection.reports.insert(*node, reply.survivors);
                    inspection.failovers.extend(reply.failovers.into_iter().map(|f| (f.epoch, f)));
                }
                Err(reason) => drop(inspection.silent.insert(*node, reason)),
            }
        }
        inspection
    })
}

async fn ask_failover(
    host: &Host,
    node: NodeId,
    call: FailoverCall,
    timeout: Duration,
) -> Result<FailoverReply, String> {
    if node == host.identity().node_id {
        return answer(host, call).await;
    }
    host.peers().ask(node, &call, timeout).await.map_err(|error| error.to_string())?
}

/// The nodes that take over: those of the lost region's pair that the failover does not name.
/// In a recovery, all that it does not name.
fn pair_nodes<'a>(
    catalog: &'a CatalogState,
    failover: &'a Failover,
) -> impl Iterator<Item = &'a NodeRecord> {
    let pair = catalog.regions.get(&failover.region).and_then(|region| region.pair.as_ref());
    catalog.nodes.values().filter(move |node| {
        (failover.is_recovery() || Some(&node.region) == pair)
            && node.state != NodeState::Removed
            && !failover.names(node.node_id, &node.region)
    })
}

/// One attempt at a failover.
pub(super) struct Run<'a> {
    host: &'a Host,
    failover: Failover,
    /// Keys that may start empty if no copy of them survives.
    may_empty: Vec<KeyRange>,
    /// The keys that had no owner in the last round, and the copies of them that the nodes listed then.
    last_gaps: Option<(Vec<KeyRange>, Vec<RangeCopy>)>,
    /// When each shard was first planned to be forced, on the monotonic clock.
    first_planned: BTreeMap<ShardId, Duration>,
    /// What is left to do, for the error if time runs out.
    left: String,
    refusal: Option<String>,
}

type Reports = BTreeMap<NodeId, Vec<Survivor>>;

impl<'a> Run<'a> {
    pub(super) fn new(host: &'a Host, failover: Failover, may_empty: Vec<KeyRange>) -> Self {
        Self {
            host,
            failover,
            may_empty,
            last_gaps: None,
            first_planned: BTreeMap::new(),
            left: "the lost nodes are not fenced yet".to_owned(),
            refusal: None,
        }
    }

    /// Not `async`, so that the future is compiled once, in this crate.
    #[inline(never)]
    pub(super) fn within(
        mut self,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Vec<ShardDescriptor>, TakeoverError>> {
        Box::pin(async move {
            match tokio::time::timeout(timeout, self.all()).await {
                Ok(done) => done,
                Err(_) => {
                    let cause = self.refusal.map(|refusal| format!(" (last error: {refusal})"));
                    Err(TakeoverError::Timeout { left: self.left + &cause.unwrap_or_default() })
                }
            }
        })
    }

    async fn all(&mut self) -> Result<Vec<ShardDescriptor>, TakeoverError> {
        // These reports are not used: a node that had no fence yet could still extend other logs.
        self.reports().await?;
        tracing::info!(
            region = self.failover.region,
            epoch = self.failover.epoch,
            "the lost nodes are fenced"
        );
        self.left = "the catalog has no leader among the surviving nodes".to_owned();
        while self.host.catalog().borrow().cluster_epoch() < self.failover.epoch {
            self.catalog_round().await?;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        failpoint!(self.host.parts().seams.hooks, "failover.catalog");
        loop {
            if let Some(shards) = self.shards_round().await? {
                tracing::info!(shards = shards.len(), "the failover is complete");
                return Ok(shards);
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Has every node of the pair store the fence and report.
    async fn reports(&self) -> Result<Reports, TakeoverError> {
        let catalog = self.catalog();
        let nodes: Vec<NodeId> =
            pair_nodes(&catalog, &self.failover).map(|node| node.node_id).collect();
        let mut tries = 0;
        loop {
            let mut inspection = inspect_fenced(self.host, &nodes, Some(&self.failover)).await;
            let Some((node, reason)) = inspection.silent.pop_first() else {
                return Ok(inspection.reports);
            };
            tries += 1;
            if node.cluster_epoch() < self.failover.epoch || NEWCOMER_TRIES_MAX <= tries {
                return Err(TakeoverError::Node { node, reason });
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// The catalog that says which nodes take part.
    fn catalog(&self) -> Arc<CatalogState> {
        let applied = self.host.catalog().borrow().clone();
        if self.failover.is_recovery() && applied.cluster_epoch() < self.failover.epoch {
            return self.host.recovery().logged_catalog();
        }
        applied
    }

    async fn catalog_round(&mut self) -> Result<(), TakeoverError> {
        let reports = self.reports().await?;
        let catalog = self.catalog();
        let view = FailoverView { catalog: &catalog, failover: &self.failover, reports: &reports };
        match view.plan_catalog() {
            Action::Force(force) => self.force(vec![force]).await,
            Action::Serving | Action::Wait => {
                self.propose(CatalogCommand::FailOver { failover: self.failover.clone() }).await;
            }
        }
        Ok(())
    }

    /// Takes the next steps. Returns the shards if none is left.
    async fn shards_round(&mut self) -> Result<Option<Vec<ShardDescriptor>>, TakeoverError> {
        let reports = self.reports().await?;
        let catalog = self.host.catalog().borrow().clone();
        let view = FailoverView { catalog: &catalog, failover: &self.failover, reports: &reports };
        let plan = if self.failover.is_recovery() {
            self.host.recovery().prepare_round(view).await?
        } else {
            view.plan_shards()
        };
        let ShardsPlan { owners, missing } = plan;
        // Reports are not taken at one instant: a split in a shard that serves can look like a gap. And a
        // replica may apply a split while the copies are listed.
        let confirmed = self.last_gaps.take().filter(|(gaps, _)| *gaps == missing);
        let is_indexed = |shard: &ShardDescriptor| {
            let known = catalog.shard_of(shard.range.start);
            known.is_some_and(|known| {
                known.shard_id == shard.shard_id && known.epoch.routes_to(shard.epoch)
            })
        };
        let mut left = owners
            .iter()
            .filter(|(shard, action)| *action != Action::Serving || !is_indexed(shard));
        if let Some((first, _)) = left.next() {
            let (count, first) = (1 + left.count(), first.shard_id);
            self.left =
                format!("{count} of {} shards do not serve yet, {first} first", owners.len());
            let forces = self.due_forces(owners);
            self.force(forces).await;
            return Ok(None);
        }
        if missing.is_empty() {
            return Ok(Some(owners.into_iter().map(|(shard, _)| shard).collect()));
        }
        self.left = format!("{} key ranges without a copy have no shard yet", missing.len());
        if let Some((_, copies)) = confirmed {
            self.fill_gaps(&catalog, &copies, ShardsPlan { owners, missing }).await?;
            return Ok(None);
        }
        let nodes = Vec::from_iter(reports.into_keys());
        let (call, mut copies) = (RangeCopiesCall { ranges: missing, verify: true }, Vec::new());
        for (node, answer) in nodes.iter().zip(StaleCopies(self.host).ask_all(&nodes, &call).await)
        {
            copies.extend(answer.map_err(|reason| TakeoverError::Node { node: *node, reason })?);
        }
        self.last_gaps = Some((call.ranges, copies));
        Ok(None)
    }

    /// Creates shards for the keys without an owner: from their newest stale copies, or else empty.
    async fn fill_gaps(
        &mut self,
        catalog: &CatalogState,
        copies: &[RangeCopy],
        mut plan: ShardsPlan,
    ) -> Result<(), TakeoverError> {
        let (copied, missing) = (plan.take_copied(copies), plan.missing);
        if !missing.iter().all(|gap| self.may_empty.iter().any(|it| it.contains_range(gap))) {
            return Err(TakeoverError::Missing { ranges: missing.len() });
        }
        // A new shard replaces only those that begin in its range, so the first keys come first.
        let mut copied = copied.into_iter().peekable();
        while let Some((range, copy)) =
            copied.next_if(|(range, _)| missing.first().is_none_or(|gap| range.start < gap.start))
        {
            let (node, shard) = (copy.node_id, copy.descriptor.shard_id);
            if !copy.is_stale {
                self.left = format!(
                    "node {node} has the newest copy of a key range, and has yet to catch up with {shard}"
                );
                return Ok(());
            }
            if !self.propose(CatalogCommand::FoundMissing { range, voters: vec![node] }).await {
                return Ok(());
            }
        }
        let next = copied.next().map(|(range, _)| range.start);
        let before_next = missing.into_iter().filter(|gap| next.is_none_or(|key| gap.start < key));
        self.found_missing(catalog, before_next.collect()).await
    }

    fn due_forces(&mut self, owners: Vec<(ShardDescriptor, Action)>) -> Vec<Force> {
        let now = self.host.parts().seams.clock.monotonic();
        let due = owners.into_iter().filter_map(|(_, action)| {
            let Action::Force(force) = action else { return None };
            let since = *self.first_planned.entry(force.shard_id).or_insert(now);
            let has_all_members = force.voters.len() == force.members.len();
            (has_all_members || since + MEMBERS_WAIT <= now).then_some(force)
        });
        due.collect()
    }

    /// Sends each force to its node. What fails is planned again in the next round.
    async fn force(&mut self, forces: Vec<Force>) {
        let mut by_node: BTreeMap<NodeId, Vec<Force>> = BTreeMap::new();
        for force in forces {
            by_node.entry(force.node_id).or_default().push(force);
        }
        let (host, failover) = (self.host, &self.failover);
        let asked = by_node.into_iter().map(|(node, forces)| async move {
            let call = FailoverCall { failover: Some(failover.clone()), forces };
            let answer = ask_failover(host, node, call, FORCE_TIMEOUT).await;
            let refusal = answer.map_or_else(Some, |reply| reply.refusal);
            refusal.map(|reason| format!("node {node}, {reason}"))
        });
        if let Some(refusal) = join_all(asked).await.into_iter().flatten().next() {
            tracing::warn!(refusal, "a membership was not forced; trying again");
            self.refusal = Some(refusal);
        }
    }

    /// Creates empty shards, each by its class's policy: a pinned range must not leave its region.
    async fn found_missing(
        &mut self,
        catalog: &CatalogState,
        missing: Vec<KeyRange>,
    ) -> Result<(), TakeoverError> {
        let nodes = pair_nodes(catalog, &self.failover).map(|node| NodeView {
            node_id: node.node_id,
            region: node.region.clone(),
            zone: node.zone.clone(),
            accepts_replicas: true,
            is_steady: true,
            replicas: 0,
            leaders: 0,
        });
        let nodes: Vec<NodeView> = nodes.collect();
        let mut by_class: BTreeMap<_, Vec<KeyRange>> = BTreeMap::new();
        for range in missing {
            let account = catalog.accounts.get(&range.start.account());
            by_class.entry(account.map(|account| account.class)).or_default().push(range);
        }
        let (mut empty_region, mut is_any_placed) = (None, false);
        for (class, ranges) in by_class {
            let class = class.and_then(|class| catalog.classes.get(&class));
            let regions =
                class.map(|it| Regions::of(&it.kind, it.home.as_deref())).unwrap_or_default();
            let placements =
                place_shards(&nodes, regions, &PlacementConfig::default(), ranges.len());
            for (range, voters) in ranges.into_iter().zip(placements) {
                if voters.is_empty() {
                    empty_region = regions.home;
                    continue;
                }
                is_any_placed = true;
                tracing::warn!(%range, "no copy of these keys survived: they start empty");
                self.propose(CatalogCommand::FoundMissing { range, voters }).await;
            }
        }
        let Some(region) = empty_region.filter(|_| !is_any_placed) else { return Ok(()) };
        let left = format!("region {region} has no node for its missing key ranges: add one there");
        Err(TakeoverError::Timeout { left })
    }

    /// Proposes a command that may be repeated. Returns whether it is known to have taken effect; otherwise
    /// the next round shows that.
    async fn propose(&mut self, command: CatalogCommand) -> bool {
        match self.host.propose_catalog(command, PROPOSE_TIMEOUT).await {
            Ok(CatalogOutcome::Rejected(rejection)) => self.refusal = Some(rejection.to_string()),
            Ok(_) => return true,
            Err(error) => tracing::debug!(%error, "the catalog did not take a failover's command"),
        }
        false
    }
}
