//! What the node that leads the catalog observes of the others, and the states that follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::catalog::{NodeRecord, NodeState};
use anchorhold_model::{Epoch, NodeId, Replica, ReplicaId, ReplicaRole, ShardId, Timestamp};
use anchorhold_placement::lifecycle::{
    LifecycleConfig, NodeLife, Observation, is_zone_event, step,
};

use super::slow_disks::Disks;
use crate::config::PlacementSettings;
use crate::report::{Absent, ReplicaReport, Seen, ShardPast};
use crate::scheduler::cluster_status::{Poll, ShardSurvey};

/// Entries that a replica may lack and still count as caught up.
const LAG_ENTRIES_MAX: u64 = 128;
/// The same of a learner. No commit waits for it, so in another region it is a round trip behind for good.
const LEARNER_LAG_ENTRIES_MAX: u64 = 1_000;
/// A new leader of the catalog listens for this part of a dead node's timer before it counts what
/// passed under earlier ones: after a blackout some nodes start later than others.
const LISTENING_PART: u64 = 10;

/// How long a node that answers probes may send no report before it counts as silent, in milliseconds.
const REPORT_GAP_MS_MAX: u64 = 30_000;
/// No look takes so long, in milliseconds, however busy the machine is.
const SLEEP_MS_MIN: u64 = 60_000;
/// Wall clocks are corrected by less all the time, in milliseconds.
const CLOCK_STEP_MS_MIN: u64 = 5_000;

impl ShardPast {
    /// Whether a replica's node has answered for so long without the replica.
    pub(super) fn is_absent(&self, replica_id: ReplicaId, absent_ms: u64) -> bool {
        let absent = self.absent.filter(|absent| absent.replica_id == replica_id);
        absent.is_some_and(|absent| absent_ms <= absent.for_ms)
    }

    /// Notes which replica its node does not have, the first of several.
    fn note_absent(&mut self, survey: &Poll, shard: &ShardSurvey<'_>, now: Timestamp) {
        let descriptor = &shard.descriptor;
        let is_absent = |replica: &&Replica| {
            let Some(report) = survey.reports.get(&replica.node_id) else { return false };
            // Where the other shard's replica has yet to split, this one waits.
            let waits = |other: &ReplicaReport| {
                other.shard != descriptor.shard_id
                    && !other.lost
                    && other.descriptor.range.overlaps(&descriptor.range)
            };
            let found = report.replicas.get(&descriptor.shard_id);
            let is_here = found.is_some_and(|found| found.replica == replica.replica_id);
            !is_here && !report.replicas.values().any(|found| waits(found))
        };
        let found = descriptor.replicas.iter().find(is_absent);
        self.absent = found.map(|replica| {
            let known = self.absent.filter(|absent| absent.replica_id == replica.replica_id);
            let since = known.map_or(now, |absent| absent.since);
            let for_ms = now.0.saturating_sub(since.0);
            Absent { replica_id: replica.replica_id, since, for_ms }
        });
    }

    /// A node leads it and is asked so often per second.
    fn lead(&mut self, node_id: NodeId, load: u64, now: Timestamp) {
        let load_milli = load.saturating_mul(1_000);
        match self.leader.replace(node_id) {
            None => self.load_milli = load_milli,
            Some(before) => {
                self.load_milli = (self.load_milli.saturating_mul(9) + load_milli) / 10;
                if before != node_id {
                    self.lead_time = now;
                }
            }
        }
    }
}

/// Remembers from look to look.
pub(super) struct Observer {
    config: LifecycleConfig,
    clock: Arc<dyn Clock>,
    /// Wall-clock and monotonic time when it began.
    began: (Timestamp, Duration),
    /// Whether the wall clock was another one at the last look.
    was_off: bool,
    heard: BTreeMap<NodeId, Timestamp>,
    /// When nodes were seen first that have registered and were never heard.
    joining_since: BTreeMap<NodeId, Timestamp>,
    steady_since: BTreeMap<NodeId, Timestamp>,
    /// How long nodes that are not up were silent in all, in milliseconds.
    away_ms: BTreeMap<NodeId, u64>,
    last_look: Timestamp,
    /// Whether it has looked at the shards before.
    has_seen: bool,
    /// When each node last sent a report.
    reported: BTreeMap<NodeId, Timestamp>,
    epochs: BTreeMap<ShardId, Epoch>,
    seen: Seen,
    disks: Disks,
    /// Shards whose operator was given up, and until when they are left alone.
    resting: BTreeMap<ShardId, Timestamp>,
}

impl Observer {
    /// Begins to listen now, at the wall-clock time `wall`.
    pub(super) fn new(clock: Arc<dyn Clock>, wall: Timestamp, config: LifecycleConfig) -> Self {
        let began = (wall, clock.monotonic());
        Self {
            config,
            clock,
            began,
            was_off: false,
            heard: BTreeMap::new(),
            joining_since: BTreeMap::new(),
            steady_since: BTreeMap::new(),
            away_ms: BTreeMap::new(),
            last_look: began.0,
            has_seen: false,
            reported: BTreeMap::new(),
            epochs: BTreeMap::new(),
            seen: Seen::default(),
            disks: Disks::default(),
            resting: BTreeMap::new(),
        }
    }

    /// The time: near the wall clock's, but it neither jumps nor goes back. Where that one does, somebody
    /// begins to listen anew.
    pub(super) fn now(&self) -> Timestamp {
        let (wall, monotonic) = self.began;
        let passed = self.clock.monotonic().saturating_sub(monotonic);
        Timestamp(wall.0.saturating_add(u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Whether so much time has passed since the last look that this node cannot have been awake: then it
    /// knows nothing of how long the others were silent.
    pub(super) fn has_slept(&self, now: Timestamp) -> bool {
        SLEEP_MS_MIN.max(self.config.down_ms / 2) < now.0.saturating_sub(self.last_look.0)
    }

    /// Whether the wall clock was set since this node began to listen, by what it says at this look and
    /// said at the last one. What others write down by theirs, as the end of a maintenance, is to be held
    /// against the same time.
    pub(super) fn is_off(&mut self, now: Timestamp, wall: Timestamp) -> bool {
        let is_off = CLOCK_STEP_MS_MIN < wall.0.abs_diff(now.0);
        std::mem::replace(&mut self.was_off, is_off) && is_off
    }

    /// Counts a node as heard although its report is missing, if it has not been lost since its last one.
    pub(super) fn excuse_late_reports(
        &mut self,
        survey: &Poll,
        is_lost: impl Fn(NodeId) -> bool,
        now: Timestamp,
    ) {
        self.reported.extend(survey.reports.keys().map(|node| (*node, now)));
        self.reported.retain(|node, at| {
            survey.is_up(*node) || now.0.saturating_sub(at.0) < REPORT_GAP_MS_MAX && !is_lost(*node)
        });
        self.heard.extend(self.reported.keys().map(|node| (*node, now)));
    }

    /// Leaves a shard alone until then.
    pub(super) fn rest(&mut self, shard_id: ShardId, until: Timestamp) {
        self.resting.insert(shard_id, until);
    }

    /// Takes a shard that no split relieves for one that is not asked too often, until then.
    pub(super) fn leave_whole(&mut self, shard_id: ShardId, until: Timestamp) {
        if let Some(past) = self.seen.shards.get_mut(&shard_id) {
            past.busy_since = until;
        }
    }

    /// Whether it has listened long enough to tell a silent node from one that was not asked yet.
    pub(super) fn has_listened(&self, now: Timestamp) -> bool {
        self.began.0.0.saturating_add(self.config.suspect_ms) <= now.0
    }

    /// Takes a look in, and says which nodes are in another state now than they were.
    pub(super) fn look(
        &mut self,
        survey: &Poll,
        now: Timestamp,
    ) -> Vec<(NodeId, NodeState, NodeState)> {
        for node_id in survey.reports.keys() {
            self.heard.insert(*node_id, now);
        }
        let held = held_by_node(&survey.shards());
        let passed_ms = now.0.saturating_sub(std::mem::replace(&mut self.last_look, now).0);
        let mut changes = Vec::new();
        for node in survey.nodes() {
            if node.state == NodeState::Joining {
                self.joining_since.entry(node.node_id).or_insert(now);
            }
            let own = held.get(&node.node_id).copied().unwrap_or_default();
            let seen = self.observe(survey, own, node, now);
            match node.state {
                NodeState::Suspect | NodeState::Down | NodeState::Returning => {
                    // A zone comes back as a whole, and has a timer of its own.
                    if !survey.is_up(node.node_id) && !seen.is_zone_event {
                        *self.away_ms.entry(node.node_id).or_default() += passed_ms;
                    }
                }
                NodeState::Joining
                | NodeState::Up
                | NodeState::Draining
                | NodeState::Decommissioning
                | NodeState::Removed => drop(self.away_ms.remove(&node.node_id)),
            }
            let steady_since = self.steady_since.get(&node.node_id).copied();
            let life = step(NodeLife { state: node.state, steady_since }, &seen, now, &self.config);
            match life.steady_since {
                Some(since) => self.steady_since.insert(node.node_id, since),
                None => self.steady_since.remove(&node.node_id),
            };
            if life.state != node.state {
                changes.push((node.node_id, node.state, life.state));
            }
        }
        changes
    }

    fn observe(&self, survey: &Poll, held: Held, node: &NodeRecord, now: Timestamp) -> Observation {
        let heard = match node.state {
            // It may have been heard just before it was taken for dead: only an answer of now says
            // that it is back.
            NodeState::Down => survey.is_up(node.node_id).then_some(now),
            NodeState::Joining
            | NodeState::Up
            | NodeState::Suspect
            | NodeState::Returning
            | NodeState::Draining
            | NodeState::Decommissioning
            | NodeState::Removed => self.heard.get(&node.node_id).copied(),
        };
        let last_heard = heard.or_else(|| self.silent_since(survey, node, now));
        // What was given up before has no part in what happens now: a wiped node leaves such a record.
        let neighbours = survey.nodes().filter(|other| {
            (&other.region, &other.zone) == (&node.region, &node.zone)
                && !matches!(other.state, NodeState::Joining | NodeState::Down)
        });
        let heard_of =
            |other: &NodeRecord| self.heard.get(&other.node_id).copied().unwrap_or(self.began.0);
        let zone: Vec<Timestamp> = neighbours.map(heard_of).collect();
        Observation {
            last_heard,
            away_ms: self.away_ms.get(&node.node_id).copied().unwrap_or(0),
            is_caught_up: !held.is_behind,
            replicas: held.replicas,
            is_zone_event: is_zone_event(&zone, now, &self.config),
            wish: node.wish,
            maintenance_until: node.maintenance_until,
        }
    }

    /// What counts as the last word of a node that has not been heard since this node began to
    /// listen: silence counts from there, and a node that was silent before is not taken for heard.
    /// Of a suspect one it counts from when the catalog was told, once this node has listened for a
    /// moment: where leaders come and go, none would wait for long enough.
    fn silent_since(&self, survey: &Poll, node: &NodeRecord, now: Timestamp) -> Option<Timestamp> {
        let began = self.began.0;
        let silent = |since: Timestamp| Timestamp(since.0.saturating_sub(self.config.suspect_ms));
        match node.state {
            NodeState::Down | NodeState::Removed => None,
            NodeState::Joining => self.joining_since.get(&node.node_id).copied().map(silent),
            NodeState::Suspect => {
                let listens_ms = self.config.suspect_ms.max(self.config.down_ms / LISTENING_PART);
                let has_listened = began.0.saturating_add(listens_ms) <= now.0;
                let told = survey.catalog.suspect_since.get(&node.node_id).copied();
                let told = told.filter(|_| has_listened);
                // Another node's clock told it: it may be ahead of this one's.
                Some(silent(told.map_or(began, |since| since.min(began))))
            }
            NodeState::Up
            | NodeState::Returning
            | NodeState::Draining
            | NodeState::Decommissioning => Some(began),
        }
    }

    /// What was seen, this look included; more load of a shard than `load_max` is too much.
    pub(super) fn seen(
        &mut self,
        survey: &Poll,
        settings: &PlacementSettings,
        load_max: u64,
        now: Timestamp,
    ) -> &Seen {
        self.disks.look(survey, settings, now);
        let is_first = !std::mem::replace(&mut self.has_seen, true);
        self.resting.retain(|_, until| now < *until);
        let mut epochs = BTreeMap::new();
        let mut seen = BTreeMap::new();
        for shard in survey.shards() {
            let descriptor = &shard.descriptor;
            let shard_id = descriptor.shard_id;
            let before = self.epochs.get(&shard_id);
            // Who comes from a split is as new as the split, whoever was there before it.
            let is_child = before.is_none() && Epoch::FIRST.version < descriptor.epoch.version;
            let is_changed = before.is_some_and(|epoch| *epoch != descriptor.epoch);
            let mut now_seen = self.seen.shards.get(&shard_id).copied().unwrap_or_default();
            let may_have_changed = is_first && descriptor.epoch != Epoch::FIRST;
            if is_changed || is_child || may_have_changed {
                now_seen.change_time = now;
            }
            if is_first {
                now_seen.lead_time = now;
            }
            now_seen.note_absent(survey, &shard, now);
            now_seen.rest_until = self.resting.get(&shard_id).copied().unwrap_or_default();
            if let Some((node_id, leader)) = shard.leader {
                now_seen.lead(node_id, leader.load, now);
            }
            if now_seen.load_milli / 1_000 <= load_max || before.is_none() {
                // It may lie ahead: then the shard is left whole until then.
                now_seen.busy_since = now_seen.busy_since.max(now);
            }
            epochs.insert(shard_id, descriptor.epoch);
            seen.insert(shard_id, now_seen);
        }
        self.epochs = epochs;
        self.seen = Seen { shards: seen, slow_disks: self.disks.slow() };
        &self.seen
    }
}

/// What a node has of the shards.
#[derive(Clone, Copy, Default)]
struct Held {
    replicas: u64,
    /// Whether one of them lacks what its shard's leader has. Without a leader nobody can tell.
    is_behind: bool,
}

/// What each node holds. Each shard is looked at once, not once for each node: there may be many of both.
fn held_by_node(shards: &[ShardSurvey<'_>]) -> BTreeMap<NodeId, Held> {
    let mut all = BTreeMap::<NodeId, Held>::new();
    for shard in shards {
        for replica in &shard.descriptor.replicas {
            let held = all.entry(replica.node_id).or_default();
            held.replicas += 1;
            let lag_max = match replica.role {
                ReplicaRole::Voter => LAG_ENTRIES_MAX,
                ReplicaRole::Learner => LEARNER_LAG_ENTRIES_MAX,
            };
            held.is_behind |= shard.lag_entries(replica).is_some_and(|lag| lag_max < lag);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use anchorhold_model::catalog::{CatalogChange, DEFAULT_CLASS, Wish};
    use anchorhold_model::{KeyRange, ShardDescriptor};

    use super::*;
    use crate::node::system::SystemClock;
    use crate::report::NodeReport;
    use crate::scheduler::cluster_status::tests::{poll, replica};

    /// One that begins to listen now.
    fn observer() -> Observer {
        let clock = Arc::new(SystemClock::start());
        let wall = clock.wall();
        Observer::new(clock, wall, LifecycleConfig::default())
    }

    #[test]
    fn a_node_that_answers_probes_is_not_suspect_until_it_has_sent_no_report_for_long() {
        for (is_lost, gap_ms, expected) in
            [(false, 9_000, false), (true, 9_000, true), (false, REPORT_GAP_MS_MAX, true)]
        {
            let mut observer = observer();
            let begun = observer.now();
            let mut look = |found: &Poll, now| {
                observer.excuse_late_reports(found, |_| is_lost, now);
                observer.look(found, now).iter().any(|(_, _, state)| *state == NodeState::Suspect)
            };
            assert!(!look(&poll(&[1, 2, 3]), begun));
            assert_eq!(look(&poll(&[1, 2]), Timestamp(begun.0 + gap_ms)), expected, "{gap_ms}");
        }
    }

    #[test]
    fn clocks_that_were_set_are_followed_when_two_looks_in_a_row_say_so() {
        let mut observer = observer();
        let now = observer.now();
        let (near, set) = (Timestamp(now.0 - 4_000), Timestamp(now.0 + 3_600_000));
        let looks = [set, near, set, set].map(|wall| observer.is_off(now, wall));
        assert_eq!(looks, [false, false, false, true]);
    }

    #[test]
    fn of_many_nodes_that_are_to_leave_the_one_without_a_replica_is_removed() {
        let mut found = poll(&[]);
        let record = found.catalog.nodes[&NodeId(1)].clone();
        let report = poll(&[1]).reports.remove(&NodeId(1)).unwrap();
        let catalog = Arc::make_mut(&mut found.catalog);
        for node_id in (1..=200).map(NodeId) {
            let (state, wish) = (NodeState::Decommissioning, Wish::Leave);
            let (instance, zone) = (u128::from(node_id.0), format!("z{}", node_id.0 % 3));
            let record = NodeRecord { node_id, instance, zone, state, wish, ..record.clone() };
            catalog.absorb(&CatalogChange::Node(record));
            let report = NodeReport { node: node_id, replicas: BTreeMap::new(), ..report.clone() };
            found.reports.insert(node_id, report);
        }
        for shard_id in (2..=20_000).map(ShardId) {
            let nodes = [0, 1, 2].map(|at| NodeId(1 + (shard_id.0 + at) % 199));
            let shard = ShardDescriptor::found(shard_id, KeyRange::EMPTY, DEFAULT_CLASS, &nodes);
            for node_id in nodes {
                let held = replica(&shard, node_id.0, node_id == nodes[0]);
                let report = found.reports.get_mut(&node_id).unwrap();
                report.replicas.insert(shard_id, Arc::new(held));
            }
            catalog.absorb(&CatalogChange::Shard(shard));
        }
        let (mut observer, now) = (observer(), Timestamp(100_000));
        let removed = (NodeId(200), NodeState::Decommissioning, NodeState::Removed);
        assert_eq!(observer.look(&found, now), [removed]);
        let seen = observer.seen(&found, &PlacementSettings::default(), 100, now);
        assert_eq!(seen.shards.len(), 20_000);
    }

    #[test]
    fn a_learner_may_lag_further_than_a_voter_and_count_as_caught_up() {
        let is_behind = |role, lag: u64| {
            let mut found = poll(&[1, 2, 3]);
            let mut shard = found.catalog.shards[&ShardId(1)].clone();
            shard.replicas[2].role = role;
            for (node_id, report) in &mut found.reports {
                let at = Some(if *node_id == NodeId(3) { 5_000 - lag } else { 5_000 });
                let held = replica(&shard, node_id.0, *node_id == NodeId(1));
                let held = ReplicaReport { applied_index: at, last_index: at, ..held };
                report.replicas.insert(ShardId(1), Arc::new(held));
            }
            Arc::make_mut(&mut found.catalog).absorb(&CatalogChange::Shard(shard));
            held_by_node(&found.shards())[&NodeId(3)].is_behind
        };
        assert!(is_behind(ReplicaRole::Voter, 300));
        assert!(!is_behind(ReplicaRole::Learner, 300));
        assert!(is_behind(ReplicaRole::Learner, 3_000));
    }

    #[test]
    fn what_a_new_leader_of_the_catalog_finds_may_have_changed_a_moment_ago() {
        let mut found = poll(&[]);
        let nodes = [1, 2, 3].map(NodeId);
        let add = |found: &mut Poll, shard: u64, version: u32| {
            let id = ShardId(shard);
            let founded = ShardDescriptor::found(id, KeyRange::EMPTY, DEFAULT_CLASS, &nodes);
            let epoch = Epoch { version, ..founded.epoch };
            let change = CatalogChange::Shard(ShardDescriptor { epoch, ..founded });
            Arc::make_mut(&mut found.catalog).absorb(&change);
        };
        let halved = Epoch::FIRST.version + 1;
        add(&mut found, 2, halved);
        let mut observer = observer();
        let mut times = |found: &Poll, now: u64| {
            let settings = PlacementSettings::default();
            let seen = observer.seen(found, &settings, 100, Timestamp(now)).shards.iter();
            seen.map(|(id, past)| (id.0, past.change_time.0, past.lead_time.0)).collect::<Vec<_>>()
        };
        // The first one is as it was founded; whoever leads it may have begun to just now.
        assert_eq!(times(&found, 5_000), [(1, 0, 5_000), (2, 5_000, 5_000)]);
        add(&mut found, 3, Epoch::FIRST.version);
        add(&mut found, 4, halved);
        let later = [(1, 0, 5_000), (2, 5_000, 5_000), (3, 0, 0), (4, 6_000, 0)];
        assert_eq!(times(&found, 6_000), later);
        assert_eq!(times(&found, 7_000), later);
    }

    #[test]
    fn a_node_that_registers_and_is_never_heard_is_given_up() {
        let mut found = poll(&[1, 2]);
        let node = found.catalog.nodes[&NodeId(3)].clone();
        let node = NodeRecord { state: NodeState::Joining, ..node };
        Arc::make_mut(&mut found.catalog).absorb(&CatalogChange::Node(node));
        let config = LifecycleConfig::default();
        let mut observer = observer();
        let mut look = |now| observer.look(&found, Timestamp(now));
        let (began, given_up_after) = (100_000, config.down_ms - config.suspect_ms);
        assert_eq!(look(began), []);
        assert_eq!(look(began + given_up_after - 1), []);
        let down = (NodeId(3), NodeState::Joining, NodeState::Down);
        assert_eq!(look(began + given_up_after), [down]);
    }

    /// A wiped node is back within a second under another id, and the one that it had is given up.
    #[test]
    fn a_node_that_was_heard_just_before_it_was_given_up_is_back_only_when_it_answers() {
        let mut found = poll(&[1, 2, 3]);
        let mut observer = observer();
        assert_eq!(observer.look(&found, Timestamp(100_000)), []);
        let record = found.catalog.nodes[&NodeId(3)].clone();
        let change = CatalogChange::Node(NodeRecord { state: NodeState::Down, ..record });
        Arc::make_mut(&mut found.catalog).absorb(&change);
        let answer = found.reports.remove(&NodeId(3)).unwrap();
        assert_eq!(observer.look(&found, Timestamp(100_500)), []);
        found.reports.insert(NodeId(3), answer);
        let back = (NodeId(3), NodeState::Down, NodeState::Returning);
        assert_eq!(observer.look(&found, Timestamp(101_000)), [back]);
    }

    #[test]
    fn a_dead_node_is_given_up_however_often_the_catalog_gets_another_leader() {
        let mut found = poll(&[1, 2]);
        let set = |found: &mut Poll, state: NodeState| {
            let record = found.catalog.nodes[&NodeId(3)].clone();
            // Beside a node that lives: a whole zone has a longer timer.
            let zone = found.catalog.nodes[&NodeId(1)].zone.clone();
            let change = CatalogChange::Node(NodeRecord { state, zone, ..record });
            Arc::make_mut(&mut found.catalog).absorb(&change);
        };
        set(&mut found, NodeState::Up);
        let config = LifecycleConfig::default();
        let listened_ms = config.down_ms / LISTENING_PART;
        let mut states = Vec::new();
        for leader in 0..3 {
            let began = 1_000_000 + leader * config.down_ms / 2;
            let mut observer = observer();
            observer.began.0 = Timestamp(began);
            for after in [0, config.suspect_ms, listened_ms] {
                let now = Timestamp(began + after);
                for (node_id, _, state) in observer.look(&found, now) {
                    set(&mut found, state);
                    if state == NodeState::Suspect {
                        let change = CatalogChange::NodeSuspect(node_id, now);
                        Arc::make_mut(&mut found.catalog).absorb(&change);
                    }
                    states.push((leader, after, state));
                }
            }
        }
        let (suspect, down) = (NodeState::Suspect, NodeState::Down);
        assert_eq!(states, [(0, config.suspect_ms, suspect), (2, listened_ms, down)]);
    }

    /// Of three nodes in one zone one was wiped long ago and given up: the two that fall silent now are the
    /// whole zone.
    #[test]
    fn an_old_record_does_not_hide_that_a_whole_zone_is_away() {
        let mut found = poll(&[1, 2, 3]);
        let set = |found: &mut Poll, node: u64, state: NodeState| {
            let record = found.catalog.nodes[&NodeId(node)].clone();
            let zone = "one".to_owned();
            let change = CatalogChange::Node(NodeRecord { state, zone, ..record });
            Arc::make_mut(&mut found.catalog).absorb(&change);
        };
        set(&mut found, 1, NodeState::Down);
        found.reports.remove(&NodeId(1));
        set(&mut found, 2, NodeState::Up);
        set(&mut found, 3, NodeState::Up);
        let config = LifecycleConfig::default();
        let mut observer = observer();
        observer.began.0 = Timestamp(0);
        assert_eq!(observer.look(&found, Timestamp(1_000_000)), []);
        found.reports.clear();
        let mut states = Vec::new();
        for after in [config.suspect_ms, config.down_ms, config.zone_down_ms] {
            for (node, _, state) in observer.look(&found, Timestamp(1_000_000 + after)) {
                set(&mut found, node.0, state);
                states.push((after, node.0, state));
            }
        }
        let (suspect, down) = (NodeState::Suspect, NodeState::Down);
        let expected = [(config.suspect_ms, suspect), (config.zone_down_ms, down)];
        let expected = expected.map(|(after, state)| [(after, 2, state), (after, 3, state)]);
        assert_eq!(states, expected.concat());
    }

    #[test]
    fn a_replica_that_its_node_answers_without_is_absent_after_its_time() {
        let mut found = poll(&[1, 2, 3]);
        let report = found.reports.get_mut(&NodeId(3)).unwrap();
        let held = report.replicas.remove(&ShardId(1)).unwrap();
        let missing = held.replica;
        let mut past = ShardPast::default();
        let mut look = |found: &Poll, now: u64| {
            past.note_absent(found, &found.shards()[0], Timestamp(now));
            past
        };
        assert!(!look(&found, 1_000).is_absent(missing, 500));
        assert!(!look(&found, 1_400).is_absent(missing, 500));
        let past = look(&found, 1_500);
        assert!(past.is_absent(missing, 500) && !past.is_absent(ReplicaId(1), 500));
        // A node that is silent says nothing of its replicas.
        let silent = found.reports.remove(&NodeId(3)).unwrap();
        assert!(!look(&found, 9_000).is_absent(missing, 500));
        found.reports.insert(NodeId(3), silent);
        assert!(!look(&found, 9_100).is_absent(missing, 500));
        // Another replica under the same node is not the one that the shard knows.
        let hold = |found: &mut Poll, replica: ReplicaReport| {
            let replicas = &mut found.reports.get_mut(&NodeId(3)).unwrap().replicas;
            *replicas = [(replica.shard, Arc::new(replica))].into();
        };
        let held = Arc::unwrap_or_clone(held);
        hold(&mut found, ReplicaReport { replica: ReplicaId(99), ..held.clone() });
        assert!(look(&found, 9_600).is_absent(missing, 500));
        hold(&mut found, held.clone());
        assert!(!look(&found, 9_700).is_absent(missing, 0));
        // One whose keys another shard's replica there has yet to give away waits for it.
        hold(&mut found, ReplicaReport { shard: ShardId(50), ..held });
        assert!(!look(&found, 9_800).is_absent(missing, 0));
    }
}
