//! Keeps the cluster as it should be: the node that leads the catalog looks at all nodes every
//! second, moves them on in their lives, plans, and sees to it that what was planned is done.
//!
//! ```text
//! ask all nodes ─▶ view ─▶ node states ─▶ catalog
//!                    └───▶ plan ─▶ operators ─▶ catalog ─▶ a task each: ask the shard's leader
//! ```
//!
//! What is seen is soft state: a new leader of the catalog has all of it after one look. What is
//! decided is in the catalog: it goes on where the old one died. Silence counts from when a node
//! began to lead the catalog; that of a suspect node from when the catalog was told of it.
//!
//! Not here: what to do (`placement`), how a step is taken ([`executor`]).

mod observe;
mod lag;
mod slow_disks;
mod disk_gauges;
pub(crate) mod disk_space;
mod full_disks;
pub(crate) mod headroom;
pub(crate) mod disk_probe;
mod stuck_operators;
pub mod executor;
pub mod view;
pub mod cluster_status;
pub(crate) mod explain;
pub(crate) mod quorum_watch;
pub(crate) mod last_sync;
pub(crate) mod changed_shards;
pub(crate) mod links;
pub(crate) mod delivery;
pub(crate) mod catalog_leader;
pub(crate) mod lost_nodes;
pub(crate) mod round_trip;
pub(crate) mod settings;
pub(crate) mod usage;
pub mod presplit;
pub mod split;
pub mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::NodeLiveness;
#[cfg(debug_assertions)]
use anchorhold_consensus::hooks::Mutant;
use anchorhold_model::catalog::{
    CatalogCommand, CatalogOutcome, CatalogState, NodeState, OperatorRecord, Reason, Wish,
};
use anchorhold_model::{NodeId, ShardId, Timestamp};
use anchorhold_placement::{ClusterView, Operator, PlacementConfig, Step, plan};
use tokio::task::JoinHandle;

pub use crate::report::{Seen, ShardPast};

use self::cluster_status::{Poll, Survey, collect};
use self::disk_gauges::DiskGauges;
use self::disk_space::DiskModels;
use self::executor::Ends;
use self::full_disks::FullDisks;
use self::headroom::HeadroomGauges;
use self::links::Links;
use self::observe::Observer;
use self::stuck_operators::{broken_link, why_hopeless};
use crate::config::PlacementSettings;
use crate::core::Core;

/// How often a node that does not lead the catalog looks whether it does.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait for one catalog command.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an operator that only moves a leader may take.
const TRANSFER_MS_MAX: u64 = 15_000;
/// How long a shard is left alone whose operator somebody has canceled.
const CANCELED_REST_MS: u64 = 60_000;
/// How long a shard whose operator was given up is left alone.
const REST_MS: u64 = 5_000;
/// How long a split that was found impossible is not planned again.
const SPLIT_RETRY_MS: u64 = 60_000;
/// How long leaders on a node avoid another one on which they could build no replica.
const BROKEN_LINK_MS: u64 = 3_600_000;
/// How long a shard stays whole of which no split would relieve either side.
const WHOLE_MS: u64 = 600_000;

/// What the node that leads the catalog remembers from look to look.
struct Scheduler {
    core: Arc<Core>,
    settings: PlacementSettings,
    observer: Observer,
    /// The operators that are seen to, by shard and number.
    tasks: BTreeMap<(ShardId, u64), JoinHandle<()>>,
    /// The operators that were under way at the last look, by shard and number.
    known: BTreeSet<(ShardId, u64)>,
    /// The cluster epoch at the last look.
    cluster_epoch: u16,
    /// The catalog's term at the last look.
    term: u64,
    /// How operators ended since then.
    ends: Arc<Ends>,
    /// From which node no replica came to which other one, and until when that counts.
    broken_links: BTreeMap<(NodeId, NodeId), Timestamp>,
    /// Shards that could not be split, and until when that is not tried again.
    postponed_splits: BTreeMap<ShardId, Timestamp>,
    /// Whether the last look found a cut link. The links are then surveyed at every look.
    has_cut_links: bool,
    rounds: u64,
    headroom: HeadroomGauges,
    disks: DiskGauges,
    full_disks: FullDisks,
}

impl Core {
    /// Keeps the cluster as it should be while this node leads the catalog, for ever.
    pub async fn schedule_forever(self: Arc<Self>) {
        loop {
            if self.host.catalog_replica().is_leader() {
                Scheduler::new(Arc::clone(&self)).lead().await;
            }
            tokio::time::sleep(IDLE_INTERVAL).await;
        }
    }
}

impl Scheduler {
    fn new(core: Arc<Core>) -> Self {
        let settings = core.placement.clone();
        let observer = listen(&core, &settings);
        Self {
            core,
            settings,
            observer,
            tasks: BTreeMap::new(),
            known: BTreeSet::new(),
            cluster_epoch: 0,
            term: 0,
            ends: Arc::default(),
            broken_links: BTreeMap::new(),
            postponed_splits: BTreeMap::new(),
            has_cut_links: false,
            rounds: 0,
            headroom: HeadroomGauges::default(),
            disks: DiskGauges::default(),
            full_disks: FullDisks::default(),
        }
    }

    async fn lead(mut self) {
        tracing::info!("this node leads the catalog and runs the scheduler");
        self.warn_of_unknown_leader_zones();
        let interval = Duration::from_millis(self.settings.interval_ms);
        while self.core.host.catalog_replica().is_leader() {
            self.look().await;
            tokio::time::sleep(interval + NodeLiveness(&self.core.host).starvation_delay()).await;
        }
    }

    /// A zone that is misspelt would be passed over like one that is away.
    fn warn_of_unknown_leader_zones(&self) {
        let catalog = self.core.catalog();
        for zone in &self.settings.leader_zones {
            if catalog.nodes.values().all(|node| node.zone != *zone) {
                tracing::warn!(zone, "placement.leader_zones names a zone that has no node so far");
            }
        }
    }

    /// One look, and what follows from it.
    async fn look(&mut self) {
        let needs_links =
            self.headroom.is_due() || self.has_cut_links || links::has_blocked_peer(&self.core);
        if needs_links {
            let survey = collect::survey_directly(&self.core).await;
            self.has_cut_links = !survey.links.cut.is_empty();
            self.act(&survey.poll, Some(&survey)).await;
        } else {
            let poll = self.core.poll().await;
            self.act(&poll, None).await;
        }
    }

    /// `survey` is the one that the poll is part of, if the links were asked for.
    async fn act(&mut self, poll: &Poll, survey: Option<&Survey>) {
        let now = self.observer.now();
        if self.observer.has_slept(now) || self.observer.is_off(now, self.core.host.common_wall()) {
            tracing::info!("the process was paused or the clock jumped; restarting node timers");
            self.observer = listen(&self.core, &self.settings);
            self.broken_links.clear();
            self.postponed_splits.clear();
            return;
        }
        let liveness = NodeLiveness(&self.core.host);
        self.observer.excuse_late_reports(poll, |node| liveness.is_lost(node), now);
        let changes = self.observer.look(poll, now);
        for (node_id, from, state) in changes {
            log_state_change(&self.core, node_id, from, state);
            self.propose(CatalogCommand::SetNodeState { node_id, from, state }).await;
        }
        self.end_maintenance(now).await;
        let catalog = self.core.catalog();
        self.leave_alone_what_was_canceled(&catalog, now);
        self.give_up_hopeless(poll, &catalog, now).await;
        self.see_to_operators(&catalog);
        if !self.observer.has_listened(now) {
            return;
        }
        let config = self.settings.planning(&catalog.scheduler);
        let no_links = Links::default();
        let links = survey.map_or(&no_links, |survey| &survey.links);
        let mut view = self.view(poll, links, &catalog, &config, now);
        self.headroom.look(survey, &view, &config);
        if catalog.scheduler.is_paused {
            return;
        }
        for (node, descriptor) in self.full_disks.removals_to_repeat(poll, &view, now) {
            self.core.host.tell_removed(node, descriptor);
        }
        self.full_disks.mark_lost(poll, &mut view, &config, now);
        for shard_id in anchorhold_placement::preempted(&view, &config, now) {
            let Some(record) = catalog.operators.get(&shard_id) else { continue };
            tracing::info!(operator = %record.operator, "operator cancelled: the home region comes first");
            executor::count(record, "given_up");
            self.finish(record, now).await;
        }
        let operators = self.plan(&view, &config, now);
        self.start(operators, now).await;
        self.see_to_operators(&self.core.catalog());
        self.leave_slow_disk().await;
    }

    /// Lets another node lead the catalog if this one's disk is slow. The shards go first: whoever leads
    /// the catalog next has to watch the disks for a while before it knows.
    async fn leave_slow_disk(&self) {
        let (own, catalog) = (self.core.place.node, self.core.catalog());
        let slow: BTreeSet<_> = self.core.seen.lock().slow_disks.keys().copied().collect();
        let mut operators = catalog.operators.values();
        let has_left = !operators.any(|record| record.operator.reason == Reason::SlowDisk(own));
        if slow.contains(&own) && has_left {
            // Again at every look: where nobody else votes, it stays.
            tracing::debug!("the disk is slow: another node should lead the catalog");
            self.core.host.hand_over_catalog(|node| !slow.contains(&node)).await;
        }
    }

    /// The cluster as the planner sees it. Looked at also while nothing is planned: what changes then
    /// rests as long as ever.
    fn view(
        &mut self,
        survey: &Poll,
        links: &Links,
        catalog: &CatalogState,
        config: &PlacementConfig,
        now: Timestamp,
    ) -> ClusterView {
        for (shard_id, reason) in std::mem::take(&mut *self.ends.hopeless.lock()) {
            note_impossible(&mut self.observer, &mut self.postponed_splits, shard_id, reason, now);
        }
        let seen = self.observer.seen(survey, &self.settings, config.split_load, now);
        self.core.seen.lock().clone_from(seen);
        self.disks.look(&seen.slow_disks);
        let disks = DiskModels::of(survey);
        #[cfg(debug_assertions)]
        let disks = match self.core.host.has_mutant(Mutant::MapCountedTwice) {
            true => disks.with_maps_counted_twice(),
            false => disks,
        };
        let mut view = view::view_with(survey, links, catalog, &self.settings, seen, &disks);
        self.broken_links.retain(|_, until| now < *until);
        self.broken_links.keys().for_each(|(from, to)| view.avoid(*from, *to));
        self.postponed_splits.retain(|_, until| now < *until);
        self.postponed_splits.keys().for_each(|shard_id| view.postpone_split(*shard_id));
        view
    }

    fn plan(
        &mut self,
        view: &ClusterView,
        config: &PlacementConfig,
        now: Timestamp,
    ) -> Vec<Operator> {
        self.rounds += 1;
        let plan = plan(view, config, now, self.rounds);
        for (why, count) in &plan.refused {
            tracing::debug!(why, count, "some shards could use a change and get none");
        }
        plan.operators
    }

    async fn start(&self, operators: Vec<Operator>, now: Timestamp) {
        let mut by_time: BTreeMap<u64, Vec<Operator>> = BTreeMap::new();
        for operator in operators {
            let ms_max = ms_max(&operator.steps, &self.settings);
            by_time.entry(ms_max).or_default().push(operator);
        }
        for (ms_max, operators) in by_time {
            for operator in &operators {
                tracing::info!(%operator, "operator planned");
            }
            let deadline = Timestamp(now.0.saturating_add(ms_max));
            self.propose(CatalogCommand::StartOperators { operators, deadline }).await;
        }
    }

    /// Nodes whose maintenance is over serve again.
    async fn end_maintenance(&self, now: Timestamp) {
        for node in self.core.catalog().nodes.values() {
            let is_over = node.maintenance_until.is_some_and(|until| until <= now);
            if is_over && node.wish == Wish::Drain {
                tracing::info!(node_id = %node.node_id, "maintenance ended; the node serves again");
                let command = CatalogCommand::SetNodeWish {
                    node_id: node.node_id,
                    wish: Wish::Serve,
                    maintenance_until: None,
                };
                self.propose(command).await;
            }
        }
    }

    /// What somebody has canceled is not planned again at once.
    fn leave_alone_what_was_canceled(&mut self, catalog: &CatalogState, now: Timestamp) {
        let under_way = numbers(catalog);
        let has_failed_over = self.cluster_epoch != catalog.cluster_epoch();
        self.cluster_epoch = catalog.cluster_epoch();
        // Another node may have led between two looks, and finished operators.
        let term = self.core.host.catalog_replica().status().term;
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        let is_new_leader = is_new_term || !self.observer.has_listened(now);
        let look = Look { has_failed_over, is_new_leader };
        let canceled = canceled(&self.known, &under_way, &mut self.ends.ended.lock(), look);
        for shard_id in canceled {
            let until = Timestamp(now.0.saturating_add(CANCELED_REST_MS));
            self.observer.rest(shard_id, until);
        }
        self.known = under_way;
    }

    /// Gives up operators that get no further.
    async fn give_up_hopeless(&mut self, survey: &Poll, catalog: &CatalogState, now: Timestamp) {
        for record in catalog.operators.values() {
            let Some(why) = why_hopeless(record, survey, catalog, now) else { continue };
            tracing::warn!(operator = %record.operator, "operator cancelled: {why}");
            executor::count(record, "given_up");
            // Who has just begun to listen does not know whether anybody led or was there all that time.
            if self.observer.has_listened(now)
                && let Some(link) = broken_link(record, survey, now)
            {
                let until = Timestamp(now.0.saturating_add(BROKEN_LINK_MS));
                self.broken_links.insert(link, until);
            }
            self.finish(record, now).await;
        }
    }

    async fn finish(&mut self, record: &OperatorRecord, now: Timestamp) {
        let shard_id = record.operator.shard_id;
        self.observer.rest(shard_id, Timestamp(now.0.saturating_add(REST_MS)));
        self.ends.ended.lock().insert((shard_id, record.number));
        let command = CatalogCommand::FinishOperator { shard_id, number: record.number };
        self.propose(command).await;
    }

    /// Has a task for each operator under way, and none else.
    fn see_to_operators(&mut self, catalog: &CatalogState) {
        let under_way = numbers(catalog);
        // What was planned just now may be canceled before the next look.
        self.known.extend(&under_way);
        self.tasks.retain(|key, task| {
            let stays = under_way.contains(key) && !task.is_finished();
            if !stays {
                task.abort();
            }
            stays
        });
        for record in catalog.operators.values() {
            let key = (record.operator.shard_id, record.number);
            let (core, ends) = (Arc::clone(&self.core), Arc::clone(&self.ends));
            self.tasks
                .entry(key)
                .or_insert_with(|| tokio::spawn(executor::see_through(core, record.clone(), ends)));
        }
    }

    async fn propose(&self, command: CatalogCommand) {
        match self.core.host.propose_catalog(command, PROPOSE_TIMEOUT).await {
            Ok(CatalogOutcome::Rejected(rejection)) => {
                tracing::warn!(%rejection, "the catalog rejected a scheduler command");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot commit a scheduler command; will retry"),
        }
    }
}

/// Keeps an impossible split or merge from being planned again at once, without delaying repairs for long.
fn note_impossible(
    observer: &mut Observer,
    postponed_splits: &mut BTreeMap<ShardId, Timestamp>,
    shard_id: ShardId,
    reason: Reason,
    now: Timestamp,
) {
    let after = |ms| Timestamp(now.0.saturating_add(ms));
    if reason == Reason::SplitLoad {
        return observer.leave_whole(shard_id, after(WHOLE_MS));
    }
    observer.rest(shard_id, after(REST_MS));
    // A merge fails because a neighbour changed, so it is not planned again.
    if reason != Reason::Merge {
        postponed_splits.insert(shard_id, after(SPLIT_RETRY_MS));
    }
}

fn log_state_change(core: &Core, node_id: NodeId, from: NodeState, to: NodeState) {
    let zone = core.catalog().nodes.get(&node_id).map(|node| node.zone.clone());
    let node = format!("node {node_id} in zone {}", zone.unwrap_or_default());
    match to {
        // The failure detector warns of a node that does not respond at all.
        NodeState::Suspect if !NodeLiveness(&core.host).is_lost(node_id) => tracing::warn!(
            %node_id,
            "{node} is suspect: it responds, but its reports are overdue (placement.suspect_ms)"
        ),
        NodeState::Down => tracing::warn!(
            %node_id,
            "{node} is down: its replicas are rebuilt on other nodes, if there are any"
        ),
        NodeState::Joining
        | NodeState::Up
        | NodeState::Suspect
        | NodeState::Returning
        | NodeState::Draining
        | NodeState::Decommissioning
        | NodeState::Removed => {
            let states = format!("from {from:?} to {to:?}").to_lowercase();
            tracing::info!(%node_id, "{node} changes state {states}");
        }
    }
}

/// Begins to listen to the others. One clock that jumps must end no maintenance: the time is that of most.
fn listen(core: &Core, settings: &PlacementSettings) -> Observer {
    Observer::new(Arc::clone(&core.clock), core.host.common_wall(), settings.lifecycle())
}

/// How long an operator with these steps may take, in milliseconds.
pub(crate) fn ms_max(steps: &[Step], settings: &PlacementSettings) -> u64 {
    let is_short = steps.iter().all(|step| matches!(step, Step::TransferLeader(_)));
    if is_short { TRANSFER_MS_MAX } else { settings.operator_ms_max }
}

/// The operators under way, by shard and number.
fn numbers(catalog: &CatalogState) -> BTreeSet<(ShardId, u64)> {
    let operators = catalog.operators.values();
    operators.map(|record| (record.operator.shard_id, record.number)).collect()
}

/// What else can end an operator between two looks.
#[derive(Clone, Copy, Default)]
struct Look {
    has_failed_over: bool,
    /// The previous leader's commands that finish operators may still be applied.
    is_new_leader: bool,
}

/// Shards whose operator is gone since the last look, ended by nobody who saw to it. Of those that
/// were ended, the ones that are in the catalog still are kept.
///
/// A failover drops all operators. That cancels nothing: its shards need new learners at once.
fn canceled(
    known: &BTreeSet<(ShardId, u64)>,
    under_way: &BTreeSet<(ShardId, u64)>,
    ended: &mut BTreeSet<(ShardId, u64)>,
    look: Look,
) -> BTreeSet<ShardId> {
    let is_explained = look.has_failed_over || look.is_new_leader;
    let gone = known.difference(under_way).filter(|key| !is_explained && !ended.contains(*key));
    let canceled = gone.map(|(shard_id, _)| *shard_id).collect();
    ended.retain(|key| under_way.contains(key));
    canceled
}

/// Whoever stops leading the catalog lets go of the operators; the next one takes them up.
impl Drop for Scheduler {
    fn drop(&mut self) {
        for task in self.tasks.values() {
            task.abort();
        }
        *self.core.seen.lock() = Seen::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_impossible_split_is_postponed_and_its_shard_rests_as_after_any_failed_operator() {
        let (settings, shard_id, now) =
            (PlacementSettings::default(), ShardId(1), Timestamp(1_000));
        let clock = Arc::new(crate::node::system::SystemClock::start());
        let mut observer = Observer::new(clock, now, settings.lifecycle());
        let mut postponed = BTreeMap::new();
        note_impossible(&mut observer, &mut postponed, shard_id, Reason::SplitSize, now);
        assert_eq!(postponed, [(shard_id, Timestamp(61_000))].into());
        let seen = observer.seen(&cluster_status::tests::survey(&[1, 2, 3]), &settings, 100, now);
        assert_eq!(seen.shards[&shard_id].rest_until, Timestamp(now.0 + REST_MS));
    }

    #[test]
    fn an_operator_that_nobody_ended_was_canceled() {
        let of = |keys: &[(u64, u64)]| -> BTreeSet<(ShardId, u64)> {
            keys.iter().map(|(shard, number)| (ShardId(*shard), *number)).collect()
        };
        let known = of(&[(1, 1), (2, 2), (3, 3)]);
        let mut ended = of(&[(2, 2), (3, 3)]);
        // 1 was canceled, 2 was ended, 3 is being ended; 1 has another one by now.
        let under_way = of(&[(1, 4), (3, 3)]);
        let rested = canceled(&known, &under_way, &mut ended, Look::default());
        assert_eq!(rested, BTreeSet::from([ShardId(1)]));
        assert_eq!(ended, of(&[(3, 3)]));
        assert!(canceled(&under_way, &of(&[(1, 4)]), &mut ended, Look::default()).is_empty());
    }

    #[test]
    fn an_operator_that_a_failover_dropped_was_not_canceled() {
        let (known, none) = (BTreeSet::from([(ShardId(1), 1)]), BTreeSet::new());
        let look = Look { has_failed_over: true, ..Look::default() };
        assert!(canceled(&known, &none, &mut BTreeSet::new(), look).is_empty());
    }

    #[test]
    fn an_operator_that_the_previous_leader_finished_was_not_canceled() {
        let (known, none) = (BTreeSet::from([(ShardId(1), 1)]), BTreeSet::new());
        let look = Look { is_new_leader: true, ..Look::default() };
        assert!(canceled(&known, &none, &mut BTreeSet::new(), look).is_empty());
    }
}
