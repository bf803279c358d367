//! Plans carried out to their end: the properties that they keep on the way.
//!
//! P1: each membership on the way keeps a majority of healthy voters. P2: no replica ever comes
//! where its class does not allow it, and what stands there because the class has changed goes.
//! P3: the plans come to an end. P4: the potential falls with each one. P5: equal views give equal
//! plans. P6: no limit is passed, with what is under way counted in. P7: after a zone was away and
//! is back, replicas are as far apart as before, and zones lead equally many shards within a tenth.
//! P8: of shards with equal needs, those with fewer live voters come first. P9: an operator of an
//! old epoch is dropped. P10: steps may be taken twice.

mod disk_space;
mod leader_zones;
mod regions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anchorhold_model::catalog::{ClassKind, NodeState};
use anchorhold_model::{AccountNumber, Key, KeyRange, NodeId, ReplicaRole, ShardId, Timestamp};
use proptest::prelude::*;

use super::{Event, Layout, Pace, Simulation};
use crate::lifecycle::LifecycleConfig;
use crate::shard::Shard;
use crate::survey::Survey;
use crate::testing::{cases, view_of};
use crate::view::{Goal, SMALL_SHARD_BYTES};
use crate::{
    ClassView, ClusterView, DiskState, NodeStatus, Operator, PlacementConfig, Reason, ShardNow,
    ShardStatus, Step, Wish, plan, potential, progress,
};

const PACE: Pace = Pace { round_ms: 5_000, rounds_max: 2_000, compares_potential: true };
/// How often balance may begin again after all shards have rested.
const RESTS_MAX: usize = 20;

/// One region of ordinary shards; the tests name what they need otherwise.
const SMALL: Layout = Layout {
    regions: 1,
    zones: 3,
    nodes: 6,
    shards: 24,
    shard_bytes: 32 << 20,
    capacity_permille: 3_000,
    bandwidth: 100 << 20,
    seed: 5,
};

fn any_layout() -> impl Strategy<Value = Layout> {
    (1_u64..3, 3_u64..5, 2_u64..4, 1_u64..60, any::<u64>()).prop_map(
        |(regions, zones, nodes_per_zone, shards, seed)| Layout {
            regions,
            zones,
            nodes: regions * zones * nodes_per_zone,
            shards,
            seed,
            ..SMALL
        },
    )
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        Just(Event::KillZone(0, 0)),
        Just(Event::FailRack(0, 1, 1)),
        Just(Event::DamageLogs(0, 0, 1)),
        (1_u64..3).prop_map(Event::AddNodes),
        Just(Event::Decommission(0, 2, 1)),
    ]
}

/// Three regions, each the home of a class, with room for what any class wants there.
fn any_regions(zones: Range<u64>) -> impl Strategy<Value = Layout> {
    (zones, 2_u64..4, 1_u64..40, any::<u64>()).prop_map(|(zones, nodes_per_zone, shards, seed)| {
        Layout {
            regions: 3,
            zones,
            nodes: 3 * zones * nodes_per_zone,
            shards,
            capacity_permille: 12_000,
            seed,
            ..SMALL
        }
    })
}

/// The name of one of three regions; after the last comes the first.
fn region_name(region: u64) -> String {
    format!("r{}", region % 3)
}

/// Kinds of a class whose home is one of three regions.
fn any_kind(home: u64) -> impl Strategy<Value = ClassKind> {
    prop_oneof![
        Just(ClassKind::Zonal),
        Just(ClassKind::Regional),
        Just(ClassKind::Spanned { regions: (0..3).map(region_name).collect() }),
        (1_u64..4).prop_map(move |regions| {
            ClassKind::Pinned { residency: (home..home + regions).map(region_name).collect() }
        }),
        (1_u64..3).prop_map(move |away| {
            ClassKind::Paired { pair: region_name(home + away), witness: None }
        }),
    ]
}

/// One for each of three regions.
fn any_kinds() -> impl Strategy<Value = [ClassKind; 3]> {
    [any_kind(0), any_kind(1), any_kind(2)]
}

/// What can be wrong with a node.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Dead,
    /// It lives, and its replicas may have forgotten votes.
    Forgetful,
    Leaving,
    Draining,
    Slow,
    SlowDisk,
    AlmostFull,
}

/// Much that is wrong at once: classes that have just changed, and nodes with faults.
#[derive(Clone, Debug)]
struct Trouble {
    layout: Layout,
    /// What the classes were when all shards came to rest.
    before: [ClassKind; 3],
    /// What they are now.
    after: [ClassKind; 3],
    /// Each with its node.
    faults: Vec<(Fault, u64)>,
}

fn any_fault() -> impl Strategy<Value = Fault> {
    prop::sample::select(vec![
        Fault::Dead,
        Fault::Forgetful,
        Fault::Leaving,
        Fault::Draining,
        Fault::Slow,
        Fault::SlowDisk,
        Fault::AlmostFull,
    ])
}

fn any_trouble() -> impl Strategy<Value = Trouble> {
    // The smallest layout has twelve nodes.
    let faults = prop::collection::vec((any_fault(), 1_u64..13), 1..6);
    (any_regions(2..4), any_kinds(), any_kinds(), faults)
        .prop_map(|(layout, before, after, faults)| Trouble { layout, before, after, faults })
}

impl Trouble {
    /// The cluster right after it has begun: nothing is planned yet, and no timer has run out.
    fn begin(self) -> Simulation {
        let mut simulation = build(&self.layout);
        change_kinds(&mut simulation, self.before, Event::Settle);
        set_kinds(&mut simulation, self.after);
        for (fault, node_id) in self.faults {
            strike(&mut simulation, fault, NodeId(node_id));
        }
        simulation
    }
}

fn strike(simulation: &mut Simulation, fault: Fault, node_id: NodeId) {
    let nodes = BTreeSet::from([node_id]);
    let node = simulation.view().node(node_id).unwrap().clone();
    let view = simulation.view_mut();
    match fault {
        Fault::Dead => simulation.kill(&nodes),
        Fault::Forgetful => simulation.damage_logs(&nodes),
        Fault::Leaving => simulation.wish(node_id, Wish::Leave),
        Fault::Draining => simulation.wish(node_id, Wish::Drain),
        Fault::Slow => view.set_node(NodeStatus { is_slow: true, ..node }),
        Fault::SlowDisk => view.set_node(NodeStatus { has_slow_disk: true, ..node }),
        Fault::AlmostFull => view.set_node(NodeStatus { disk: DiskState::AlmostFull, ..node }),
    }
}

fn set_kinds(simulation: &mut Simulation, kinds: [ClassKind; 3]) {
    let classes: Vec<ClassView> = simulation.view().classes().cloned().collect();
    for (class, kind) in classes.into_iter().zip(kinds) {
        simulation.view_mut().set_class(ClassView { kind, ..class });
    }
}

/// Gives the classes other kinds while something happens. Until each shard has what its class asks
/// for now, replicas that stand where they no longer may only become fewer.
fn change_kinds(simulation: &mut Simulation, kinds: [ClassKind; 3], event: Event) {
    set_kinds(simulation, kinds);
    let mut left = strays(simulation.view());
    watch(simulation, event, |view| {
        let now = strays(view);
        assert!(now.is_subset(&left), "P2: there were {left:?}, there are {now:?}");
        left = now;
    });
    check_classes(simulation.view(), simulation.config());
}

/// Replicas that stand where their class does not allow it.
fn strays(view: &ClusterView) -> BTreeSet<(ShardId, NodeId)> {
    let mut strays = BTreeSet::new();
    for status in view.shards() {
        let class = class_of(view, status);
        for replica in &status.replicas {
            if !allows(class, &view.node(replica.node_id).unwrap().region) {
                strays.insert((status.shard_id, replica.node_id));
            }
        }
    }
    strays
}

fn class_of<'a>(view: &'a ClusterView, status: &ShardStatus) -> &'a ClassView {
    view.classes().find(|class| class.class_id == status.class).unwrap()
}

/// Checks that each shard has the replicas that its class asks for, where it asks for them, as far
/// apart as the zones allow, and is led at home.
fn check_classes(view: &ClusterView, config: &PlacementConfig) {
    for status in view.shards() {
        let class = class_of(view, status);
        let (voters, learners) = match &class.kind {
            ClassKind::Zonal | ClassKind::Pinned { .. } => (config.voters, 0),
            ClassKind::Paired { .. } => (config.voters, config.learners_paired),
            ClassKind::Regional | ClassKind::Spanned { .. } => (config.voters_regional, 0),
        };
        let of = |role| status.replicas.iter().filter(move |replica| replica.role == role);
        assert_eq!(of(ReplicaRole::Voter).count(), voters, "{status:?} of {class:?}");
        assert_eq!(of(ReplicaRole::Learner).count(), learners, "{status:?} of {class:?}");
        check_regions(view, status);
        let leader = status.leader.and_then(|leader| view.node(leader)).unwrap();
        assert_eq!(Some(&leader.region), class.home.as_ref(), "{status:?} of {class:?}");
        if voters == config.voters_regional {
            let regions: BTreeSet<&String> =
                status.replicas.iter().map(|one| &view.node(one.node_id).unwrap().region).collect();
            assert_eq!(regions.len(), 3, "a region's loss must leave a quorum: {status:?}");
        }
    }
}

/// Checks that no replica is where its class forbids it, and that learners and no others are in the
/// pair.
fn check_regions(view: &ClusterView, status: &ShardStatus) {
    let class = class_of(view, status);
    for replica in &status.replicas {
        let region = &view.node(replica.node_id).unwrap().region;
        assert!(allows(class, region), "{replica:?} in {region} of {class:?}");
        if let ClassKind::Paired { pair, .. } = &class.kind {
            let is_learner = replica.role == ReplicaRole::Learner;
            assert_eq!(region == pair, is_learner, "{replica:?} in {region} of {class:?}");
        }
    }
}

/// Limits that are reached, shards of the layout that are too large or small enough to be one, and
/// nothing that rests for long.
fn any_config() -> impl Strategy<Value = PlacementConfig> {
    let limits = (1_usize..5, 1_usize..4, 1_usize..4, 1_usize..4, 1_usize..4, 3_usize..40);
    (limits, any::<bool>(), 24_u64..64, 4_u64..24).prop_map(
        |((incoming, outgoing, transfers, splits, merges_max, operators), merges, split, merge)| {
            PlacementConfig {
                incoming_max: incoming,
                outgoing_max: outgoing,
                leader_transfers_max: transfers,
                splits_max: splits,
                switchovers_max: splits,
                merges_max,
                operators_max: operators,
                split_bytes: split << 20,
                split_settle_ms: 10_000,
                settle_ms: 10_000,
                merges,
                merge_bytes_max: merge << 20,
                merge_settle_ms: 10_000,
                ..PlacementConfig::default()
            }
        },
    )
}

/// Gives each region's shards the keys of one account, so that they are neighbours.
fn adjoin(simulation: &mut Simulation) {
    let mut by_class = BTreeMap::<_, Vec<ShardStatus>>::new();
    for status in simulation.view().shards() {
        by_class.entry(status.class).or_default().push(status.clone());
    }
    for (class, statuses) in by_class {
        let whole = KeyRange::of_account(AccountNumber(class.0));
        let width = (whole.end.unwrap().0 - whole.start.0) / statuses.len() as u128;
        let cuts = (0..statuses.len() as u128).map(|index| Key(whole.start.0 + width * index));
        let ends = cuts.clone().skip(1).chain(whole.end);
        for ((mut status, start), end) in statuses.into_iter().zip(cuts).zip(ends) {
            status.range = KeyRange { start, end: Some(end) };
            simulation.view_mut().set_shard(status);
        }
    }
}

fn build(layout: &Layout) -> Simulation {
    // A zone must be able to hold one replica of each shard without being too full.
    layout.build(PlacementConfig::default(), LifecycleConfig::default())
}

/// The memberships that an operator goes through: voters, before and after each change, and both
/// sets at once while a change is joint.
fn quorums(status: &ShardStatus, operator: &Operator) -> Vec<BTreeSet<NodeId>> {
    let voters = |goal: &Goal| -> BTreeSet<NodeId> {
        let all = goal.replicas.iter().filter(|(_, role)| *role == ReplicaRole::Voter);
        all.map(|(node_id, _)| *node_id).collect()
    };
    let taken = (0..=operator.steps.len()).map(|count| &operator.steps[..count]);
    taken.map(|steps| voters(&Goal::of(status, steps))).collect()
}

/// What runs at the same time, counted anew.
#[derive(Default)]
struct Running {
    operators: usize,
    splits: usize,
    switchovers: usize,
    merges: usize,
    incoming: BTreeMap<NodeId, usize>,
    outgoing: BTreeMap<NodeId, usize>,
    transfers: BTreeMap<NodeId, usize>,
}

impl Running {
    fn start(&mut self, view: &ClusterView, operator: &Operator) {
        let leader = view.shard(operator.shard_id).unwrap().leader;
        self.operators += 1;
        self.splits += usize::from(operator.steps.contains(&Step::Split));
        self.switchovers += usize::from(crate::pair::is_switchover(operator));
        self.merges += usize::from(operator.merges_into().is_some());
        let is_small = view.shard(operator.shard_id).unwrap().bytes < SMALL_SHARD_BYTES;
        if is_small && operator.reason == Reason::MissingLearner {
            return;
        }
        for node_id in operator.added() {
            *self.incoming.entry(node_id).or_default() += 1;
        }
        if let Some(leader) = leader.filter(|_| operator.added().next().is_some()) {
            *self.outgoing.entry(leader).or_default() += 1;
        }
        if let Some(heir) = operator.leader_after() {
            for node_id in [Some(heir), leader].into_iter().flatten() {
                *self.transfers.entry(node_id).or_default() += 1;
            }
        }
    }

    /// P6 after an operator was started.
    fn check(&self, view: &ClusterView, config: &PlacementConfig, operator: &Operator) {
        let of = |counts: &BTreeMap<NodeId, usize>, node_id: NodeId| {
            counts.get(&node_id).copied().unwrap_or(0)
        };
        assert!(self.operators <= config.operators_max, "{operator}: {}", self.operators);
        assert!(self.splits <= config.splits_max, "{operator}: {}", self.splits);
        assert!(self.switchovers <= config.switchovers_max, "{operator}: {}", self.switchovers);
        assert!(self.merges <= config.merges_max, "{operator}: {}", self.merges);
        let spreads = matches!(operator.reason, Reason::Diversity(_));
        for node_id in operator.added() {
            let count = of(&self.incoming, node_id);
            assert!(count <= config.incoming_max, "too many come to {node_id}: {operator}");
            assert!(!spreads || count <= config.spread_incoming_max, "{operator}: {count}");
        }
        let leader = view.shard(operator.shard_id).unwrap().leader;
        if let Some(leader) = leader.filter(|_| operator.added().next().is_some()) {
            let count = of(&self.outgoing, leader);
            assert!(count <= config.outgoing_max, "too many come from {leader}: {operator}");
        }
        // Leaders leave what is dead or leaves as fast as they can.
        if let Some(heir) =
            operator.leader_after().filter(|_| operator.reason >= Reason::LeaderRegion)
        {
            for node_id in [Some(heir), leader].into_iter().flatten() {
                let count = of(&self.transfers, node_id);
                assert!(count <= config.leader_transfers_max, "{node_id} hands over: {operator}");
            }
        }
    }
}

/// P1, P2, P6 and P10 of one plan, and at most one operator per shard.
fn check_plan(view: &ClusterView, config: &PlacementConfig, operators: &[Operator]) {
    let mut running = Running::default();
    let mut seen = BTreeSet::<ShardId>::new();
    for operator in view.in_flight() {
        running.start(view, operator);
        seen.extend(operator.shards());
    }
    for operator in operators {
        assert!(operator.shards().all(|shard_id| seen.insert(shard_id)), "two: {operator}");
        let status = view.shard(operator.shard_id).unwrap();
        assert_eq!(status.epoch, operator.epoch);
        check_quorums(view, status, operator);
        check_steps(status, operator);
        running.start(view, operator);
        running.check(view, config, operator);
        for node_id in operator.added() {
            let node = view.node(node_id).unwrap();
            assert_eq!(node.state, NodeState::Up, "{operator}");
            let class = class_of(view, status);
            assert!(allows(class, &node.region), "P2: {operator} leaves {class:?}");
        }
    }
}

/// Whether a class's replicas may live in a region.
fn allows(class: &ClassView, region: &str) -> bool {
    let is_home = class.home.as_deref() == Some(region);
    match &class.kind {
        ClassKind::Zonal => is_home,
        ClassKind::Paired { pair, witness: _ } => is_home || pair == region,
        ClassKind::Regional => true,
        ClassKind::Spanned { regions } => regions.contains(region),
        ClassKind::Pinned { residency } => is_home && residency.contains(region),
    }
}

fn check_quorums(view: &ClusterView, status: &ShardStatus, operator: &Operator) {
    let is_alive = |node_id: &NodeId| {
        let replica = status.replicas.iter().find(|replica| replica.node_id == *node_id);
        replica.is_none_or(|replica| replica.is_live)
            && view.node(*node_id).is_some_and(|node| {
                !matches!(node.state, NodeState::Suspect | NodeState::Down | NodeState::Removed)
            })
    };
    for voters in quorums(status, operator) {
        let alive = voters.iter().filter(|node_id| is_alive(node_id)).count();
        assert!(voters.len() < alive * 2, "{operator} passes a membership without quorum");
    }
    // Nobody is taken out before who replaces it is in.
    let position = |wanted: &dyn Fn(&Step) -> bool| operator.steps.iter().position(wanted);
    let removes = |step: &Step| matches!(step, Step::RemoveReplica(_));
    let waits = |step: &Step| matches!(step, Step::WaitCaughtUp(_));
    if let (Some(wait), Some(remove)) = (position(&waits), position(&removes)) {
        assert!(wait < remove, "{operator}");
    }
}

/// P10: a step that is taken twice changes nothing, and whoever goes on with an operator that was
/// begun by another is sent to no step that was taken.
fn check_steps(status: &ShardStatus, operator: &Operator) {
    let steps = &operator.steps;
    let twice: Vec<Step> = steps.iter().flat_map(|step| [step.clone(), step.clone()]).collect();
    assert_eq!(Goal::of(status, steps), Goal::of(status, &twice), "P10: {operator}");
    // Nobody looks at a shard's members to tell whether it was split or merged.
    let reshapes = |step: &Step| matches!(step, Step::Split | Step::MergeInto(_));
    let last = steps.iter().position(reshapes).unwrap_or(steps.len());
    for taken in 0..=last {
        let goal = Goal::of(status, &steps[..taken]);
        let now = ShardNow {
            is_joint: status.is_joint && taken == 0,
            leader: goal.leader.unwrap(),
            caught_up: goal.replicas.iter().map(|(node_id, _)| *node_id).collect(),
            members: goal.replicas,
        };
        let next = progress(steps, &now).unwrap_or(steps.len());
        assert!(taken <= next, "P10: after {taken} steps comes {next} again: {operator}");
    }
}

fn run(simulation: &mut Simulation, event: Event) -> super::Response {
    watch(simulation, event, |_| {})
}

/// Lets an event happen and carries plans out to their end. `seen` gets the cluster before each.
fn watch(
    simulation: &mut Simulation,
    event: Event,
    mut seen: impl FnMut(&ClusterView),
) -> super::Response {
    let response = simulation.respond(event, &PACE, |simulation| {
        seen(simulation.view());
        let plan = simulation.plan();
        assert_eq!(plan, simulation.plan(), "P5: equal input, equal plan");
        check_plan(simulation.view(), simulation.config(), &plan.operators);
        plan
    });
    assert!(response.has_settled, "P3: no end after {event:?}: {response:?}");
    assert_eq!(response.rises, 0, "P4: the potential did not fall after {event:?}");
    assert!(simulation.plan().operators.is_empty(), "P3: not a fixpoint");
    response
}

/// A zone dies and returns, and balance does what it can. With as many zones as voters every shard
/// needs a voter in the zone that is back, and gets it at once. With more zones none does: only
/// balance gives it replicas, and none of a shard that was moved within `settle_ms`. Until then it
/// can lead no more than the few shards that it holds.
fn lose_and_regain_zone(simulation: &mut Simulation, zones: u64) {
    let before = potential(simulation.view(), simulation.config());
    let killed = run(simulation, Event::KillZone(0, 1));
    assert_eq!(killed.degraded_last, 0, "{killed:?}");
    run(simulation, Event::ReturnZone(0, 1));
    let after = potential(simulation.view(), simulation.config());
    assert_eq!(after.crowding, before.crowding, "P7: replicas are more crowded than before");
    assert_eq!((after.lacking, after.extra), (0, 0));
    let config = *simulation.config();
    if zones <= config.voters as u64 {
        return;
    }
    for _ in 0..RESTS_MAX {
        simulation.advance(config.settle_ms);
        if run(simulation, Event::Settle).operators == 0 {
            return;
        }
    }
    panic!("P3: balance begins again after each rest");
}

/// P7: the zones of a region lead equally many shards, up to a tenth or one shard. With more zones
/// than voters two may remain: a zone can lead only what it holds.
fn check_leaders(view: &ClusterView) {
    let mut regions = BTreeMap::<&str, BTreeMap<&str, u64>>::new();
    for (node, tally) in view.nodes() {
        let zones = regions.entry(&node.region).or_default();
        *zones.entry(&node.zone).or_default() += tally.leaders;
    }
    for (region, zones) in regions {
        let (least, most) = (zones.values().min().unwrap(), zones.values().max().unwrap());
        let gap = if zones.len() <= 3 { 1 } else { 2 };
        assert!(most - least <= gap.max(most / 10), "P7: leaders of {region}: {zones:?}");
    }
}

proptest! {
    #![proptest_config(cases(400))]

    #[test]
    fn shards_are_split_and_merged_within_all_limits_and_to_an_end(
        layout in any_layout(), shard_mib in 4_u64..40, config in any_config(),
        events in prop::collection::vec(any_event(), 0..3),
    ) {
        let layout = Layout { shard_bytes: shard_mib << 20, ..layout };
        let mut simulation = layout.build(config, LifecycleConfig::default());
        adjoin(&mut simulation);
        run(&mut simulation, Event::Settle);
        for event in events {
            run(&mut simulation, event);
        }
    }
}

proptest! {
    #![proptest_config(cases(60))]

    #[test]
    fn whatever_happens_plans_are_safe_and_come_to_an_end(
        layout in any_layout(), events in prop::collection::vec(any_event(), 1..4),
    ) {
        let mut simulation = build(&layout);
        run(&mut simulation, Event::Settle);
        for event in events {
            run(&mut simulation, event);
        }
    }

    #[test]
    fn a_zone_that_dies_and_returns_leaves_no_trace(layout in any_layout()) {
        let mut simulation = build(&layout);
        run(&mut simulation, Event::Settle);
        lose_and_regain_zone(&mut simulation, layout.zones);
        check_leaders(simulation.view());
    }

    #[test]
    fn every_class_gets_what_it_asks_for_and_nothing_outside_it(
        layout in any_regions(2..4),
        changes in prop::collection::vec(any_kinds(), 1..4),
        events in prop::collection::vec(any_event(), 0..3),
    ) {
        let mut simulation = build(&layout);
        // All begin as zonal: what a class asks for beyond that is still to be made. The next
        // change may forbid it again.
        for kinds in changes {
            change_kinds(&mut simulation, kinds, Event::Settle);
        }
        for event in events {
            run(&mut simulation, event);
            for status in simulation.view().shards() {
                check_regions(simulation.view(), status);
            }
        }
    }

    /// With three zones or more no event takes a quorum, or the room for what a class asks for.
    #[test]
    fn classes_change_while_nodes_come_and_go(
        layout in any_regions(3..5), before in any_kinds(), after in any_kinds(),
        event in any_event(),
    ) {
        let mut simulation = build(&layout);
        change_kinds(&mut simulation, before, Event::Settle);
        change_kinds(&mut simulation, after, event);
    }
}

proptest! {
    #![proptest_config(cases(40))]

    #[test]
    fn an_operator_of_an_old_epoch_is_dropped(trouble in any_trouble()) {
        let mut simulation = trouble.begin();
        simulation.advance(700_000);
        let plan = simulation.plan();
        let count = simulation.dropped() + plan.operators.len() as u64;
        let statuses: Vec<ShardStatus> = simulation.view().shards().cloned().collect();
        for mut status in statuses {
            status.epoch.conf_version += 1;
            simulation.view_mut().set_shard(status);
        }
        simulation.start(plan);
        prop_assert_eq!(simulation.dropped(), count);
        prop_assert_eq!(simulation.running(), 0);
    }

    /// An operator may serve a lesser need than its shard's first; its place is that of the first.
    #[test]
    fn urgency_never_rises_along_a_plan(trouble in any_trouble()) {
        let mut simulation = trouble.begin();
        simulation.advance(700_000);
        let view = simulation.view();
        let survey = Survey::new(view, simulation.config(), simulation.now());
        let operators = simulation.plan().operators;
        let needs = operators.iter().filter_map(|operator| {
            let shard = Shard::new(&survey, &view.entries()[&operator.shard_id])?;
            let look = shard.look();
            look.need.map(|_| (look.urgency, operator.live_voters, operator.shard_id))
        });
        let needs: Vec<(u8, usize, ShardId)> = needs.collect();
        for (position, one) in needs.iter().enumerate() {
            for later in &needs[position + 1..] {
                prop_assert!(one < later, "P8: {one:?} {later:?}");
            }
        }
    }

    /// All that holds for a single plan is checked, from the first moment on.
    #[test]
    fn steps_may_be_taken_twice(trouble in any_trouble()) {
        let mut simulation = trouble.begin();
        for _ in 0..5 {
            let plan = simulation.plan();
            check_plan(simulation.view(), simulation.config(), &plan.operators);
            simulation.start(plan);
            simulation.advance(200_000);
        }
    }

    #[test]
    fn tallies_are_the_sums_of_the_shards(trouble in any_trouble(), rounds in 1_u64..10) {
        let mut simulation = trouble.begin();
        for _ in 0..rounds {
            simulation.advance(200_000);
            let plan = simulation.plan();
            simulation.start(plan);
        }
        simulation.advance(1);
        let mut replicas = BTreeMap::<NodeId, u64>::new();
        for status in simulation.view().shards() {
            let operator = simulation.view().operator(status.shard_id);
            let steps = operator.map_or(&[][..], |operator| &operator.steps);
            for (node_id, _) in Goal::of(status, steps).replicas {
                *replicas.entry(node_id).or_default() += 1;
            }
        }
        for (node, tally) in simulation.view().nodes() {
            prop_assert_eq!(tally.replicas, replicas.get(&node.node_id).copied().unwrap_or(0));
        }
    }
}

/// Each cluster has one thing to do: together they are all that an operator can be for.
#[test]
fn steps_may_be_taken_twice_whatever_they_are_for() {
    let nodes = "n1 north/a\nn2 north/b\nn3 north/c\nn7 south/a\nn8 south/b\nn9 west/a\n\
                 c1 zonal home=north\nc2 paired home=north pair=south\n\
                 c3 pinned home=north within=north\nc4 regional home=north\n";
    let config = PlacementConfig { merges: true, ..PlacementConfig::default() };
    for (reason, text) in [
        ("residency", "s1 c3 n1* n2 n7"),
        ("unfinished_joint", "s1 c1 n1* n2 n3 joint"),
        ("dead_replica", "n4 north/c\nn3 down\ns1 c1 n1* n2 n3"),
        ("lost_replica", "s1 c1 n1* n2 n3!"),
        ("leader_on_bad_node", "n1 draining\ns1 c1 n1* n2 n3"),
        ("slow_disk", "n1 disk=slow\ns1 c1 n1* n2 n3"),
        ("decommission", "n4 north/c\nn3 leaving\ns1 c1 n1* n2 n3"),
        ("misplaced_voter", "s1 c1 n1* n2 n7"),
        ("missing_voter", "s1 c1 n1* n2"),
        ("extra_learner", "s1 c1 n1* n2 n3 l7"),
        ("extra_voter", "n4 north/a\ns1 c1 n1* n2 n3 n4"),
        ("missing_learner", "s1 c2 n1* n2 n3"),
        ("diversity", "n4 north/a\ns1 c1 n1* n2 n4"),
        ("split_size", "s1 c1 n1* n2 n3 anchors=200001"),
        ("split_load", "s1 c1 n1* n2 n3 load=2001 anchors=1000"),
        ("leader_region", "s1 c4 n1 n2 n7* n8 n9"),
        ("leader_zone", "c1 zonal home=north leaders=b\ns1 c1 n1* n2 n3"),
        ("replica_balance", "n4 north/a\ns1 c1 n1* n2 n3 size=50\ns2 c1 n1 n2* n3 size=50"),
        ("leader_balance", "s1 c1 n1* n2 n3\ns2 c1 n1* n2 n3\ns3 c1 n1* n2 n3"),
        ("merge", "s1 c1 n1* n2 n3 range=0..5\ns2 c1 n1 n2* n3 range=5..9"),
    ] {
        let view = view_of(&format!("{nodes}{text}"), &config);
        let operators = plan(&view, &config, Timestamp(1_000_000_000), 1).operators;
        assert_eq!(operators[0].reason.name(), reason, "{text}");
        check_plan(&view, &config, &operators);
    }
}

#[test]
fn replicas_leave_the_regions_that_their_class_comes_to_forbid() {
    let layout =
        Layout { regions: 3, zones: 2, nodes: 12, shards: 12, capacity_permille: 12_000, ..SMALL };
    let homes = [0, 1, 2];
    let pairs = homes.map(|home| ClassKind::Paired { pair: region_name(home + 1), witness: None });
    let regional = homes.map(|_| ClassKind::Regional);
    let pinned = homes.map(|home| ClassKind::Pinned { residency: [region_name(home)].into() });
    for (kinds, strays_per_shard) in [(pairs, 3), (regional, 3)] {
        let mut simulation = build(&layout);
        change_kinds(&mut simulation, kinds, Event::Settle);
        set_kinds(&mut simulation, pinned.clone());
        assert_eq!(strays(simulation.view()).len(), 12 * strays_per_shard);
        let operators = simulation.plan().operators;
        let is_for_residency = |one: &Operator| matches!(one.reason, Reason::Residency(_));
        assert!(operators.len() == 12 && operators.iter().all(is_for_residency), "{operators:?}");
        change_kinds(&mut simulation, pinned.clone(), Event::Settle);
    }
}

#[test]
fn small_shards_become_few_and_large_ones_many() {
    let config = PlacementConfig { merges: true, merge_settle_ms: 0, ..PlacementConfig::default() };
    let mut counts = Vec::new();
    for shard_bytes in [4 << 20, 100 << 20] {
        let layout = Layout { shard_bytes, ..SMALL };
        let mut simulation = layout.build(config, LifecycleConfig::default());
        adjoin(&mut simulation);
        run(&mut simulation, Event::Settle);
        counts.push(simulation.view().shards().count());
    }
    assert!(counts[0] < 12 && 36 < counts[1], "{counts:?}");
}

#[test]
fn zones_lead_many_shards_evenly_after_one_was_away() {
    for zones in [3, 4] {
        let layout = Layout { zones, nodes: zones * 3, shards: 360, ..SMALL };
        let mut simulation = build(&layout);
        run(&mut simulation, Event::Settle);
        lose_and_regain_zone(&mut simulation, zones);
        check_leaders(simulation.view());
    }
}

#[test]
fn replicas_that_lost_their_votes_are_built_again_where_there_is_no_other_node() {
    let mut simulation = build(&Layout { nodes: 3, shards: 20, ..SMALL });
    run(&mut simulation, Event::Settle);
    let response = run(&mut simulation, Event::DamageLogs(0, 1, 1));
    assert_eq!((response.degraded_first, response.degraded_last), (20, 0));
}

/// The figures that the simulator is for, on a small cluster.
#[test]
fn little_more_than_the_needed_bytes_is_moved() {
    let layout = Layout { nodes: 30, shards: 3_000, capacity_permille: 2_200, seed: 7, ..SMALL };
    let mut simulation = build(&layout);
    for event in [
        Event::Settle,
        Event::FailRack(0, 0, 2),
        Event::ReturnZone(0, 0),
        Event::KillZone(0, 1),
        Event::ReturnZone(0, 1),
        Event::AddNodes(2),
    ] {
        let response = run(&mut simulation, event);
        assert!(response.moved_bytes * 10 <= response.needed_bytes * 11, "{event:?}: {response:?}");
    }
}
