//! Switchovers, dead regions and spans, carried out to their end.

use super::*;

/// Three zones in each region, one node in each zone.
const PAIR: Layout = Layout { regions: 2, nodes: 6, capacity_permille: 12_000, ..SMALL };

/// Pairs the first two regions, with the first class at home in region `home`.
fn set_pair(simulation: &mut Simulation, home: u64) {
    let classes: Vec<ClassView> = simulation.view().classes().cloned().collect();
    for (class, home) in classes.into_iter().zip([home, 1]) {
        let kind = ClassKind::Paired { pair: region_name(1 - home), witness: None };
        simulation.view_mut().set_class(ClassView { kind, home: Some(region_name(home)), ..class });
    }
}

fn paired(layout: &Layout) -> Simulation {
    let mut simulation = build(layout);
    set_pair(&mut simulation, 0);
    run(&mut simulation, Event::Settle);
    check_classes(simulation.view(), simulation.config());
    simulation
}

fn nodes_of_region(simulation: &Simulation, region: u64) -> BTreeSet<NodeId> {
    (0..3).flat_map(|zone| simulation.nodes_of_zone(region, zone)).collect()
}

fn members(view: &ClusterView) -> BTreeSet<(ShardId, NodeId)> {
    let all = view.shards().flat_map(|status| {
        status.replicas.iter().map(|replica| (status.shard_id, replica.node_id))
    });
    all.collect()
}

/// Takes the first steps of each planned operator, and then gives it up.
fn interrupt(simulation: &mut Simulation, steps: usize) {
    let mut plan = simulation.plan();
    check_plan(simulation.view(), simulation.config(), &plan.operators);
    plan.operators.iter_mut().for_each(|operator| operator.steps.truncate(steps));
    simulation.start(plan);
    simulation.advance(1_000);
}

#[test]
fn two_hundred_small_shards_are_paired_in_a_few_plans_and_switch_over_in_groups_of_eight() {
    let layout = Layout { shards: 400, shard_bytes: 1 << 20, ..PAIR };
    let config = PlacementConfig { operators_max: 64, ..PlacementConfig::default() };
    let mut simulation = layout.build(config, LifecycleConfig::default());
    let mut plans_for = |home: u64, reason: &str| {
        set_pair(&mut simulation, home);
        let (mut plans, moved) = (0, simulation.moved_bytes());
        watch(&mut simulation, Event::Settle, |view| {
            let operators = plan(view, &config, Timestamp(0), 1).operators;
            plans += usize::from(operators.iter().any(|one| one.reason.name() == reason));
        });
        check_classes(simulation.view(), &config);
        (plans, simulation.moved_bytes() - moved)
    };
    // Each region's 200 shards get learners; the first region's are switched over and back.
    assert_eq!(plans_for(0, "missing_learner").0, 400_usize.div_ceil(64 / 4 * 3));
    assert_eq!(plans_for(1, "misplaced_voter"), (200 / 8, 0));
    assert_eq!(plans_for(0, "misplaced_voter"), (200 / 8, 0));
}

#[test]
fn a_dead_region_of_a_pair_changes_no_members() {
    let mut simulation = paired(&PAIR);
    let before = members(simulation.view());
    let nodes = nodes_of_region(&simulation, 1);
    simulation.kill(&nodes);
    watch(&mut simulation, Event::Settle, |view| {
        view.shards().for_each(|status| check_regions(view, status));
    });
    assert_eq!(members(simulation.view()), before);
    simulation.revive(&nodes);
    assert_eq!(run(&mut simulation, Event::Settle).moved_bytes, 0);
    check_classes(simulation.view(), simulation.config());
}

/// Checks that each shard has five live voters, at most `region_max` of them in one region.
fn check_spread(view: &ClusterView, region_max: usize) {
    for status in view.shards() {
        let mut regions = BTreeMap::<&str, usize>::new();
        for replica in &status.replicas {
            assert!(replica.is_live && replica.role == ReplicaRole::Voter, "{status:?}");
            *regions.entry(&view.node(replica.node_id).unwrap().region).or_default() += 1;
        }
        assert_eq!(status.replicas.len(), 5, "{status:?}");
        assert_eq!(regions.values().max(), Some(&region_max), "{status:?}");
    }
}

proptest! {
    #![proptest_config(cases(12))]

    #[test]
    fn a_span_heals_without_each_of_its_regions_and_never_uses_a_fourth(
        nodes_per_zone in 1_u64..3, shards in 1_u64..30, seed in any::<u64>(),
    ) {
        let layout = Layout { regions: 4, nodes: 12 * nodes_per_zone, shards, seed, ..PAIR };
        let mut simulation = build(&layout);
        let first = simulation.view().classes().next().unwrap().clone();
        let others = simulation.view().shards().filter(|status| status.class != first.class_id);
        for shard_id in others.map(|status| status.shard_id).collect::<Vec<_>>() {
            simulation.view_mut().remove_shard(shard_id);
        }
        let kind = ClassKind::Spanned { regions: (0..3).map(region_name).collect() };
        simulation.view_mut().set_class(ClassView { kind, ..first });
        // Each plan is checked for replicas outside the class's regions.
        run(&mut simulation, Event::Settle);
        for region in 0..3 {
            check_spread(simulation.view(), 2);
            let nodes = nodes_of_region(&simulation, region);
            simulation.kill(&nodes);
            prop_assert!(simulation.view().shards().all(|status| status.leader.is_some()));
            run(&mut simulation, Event::Settle);
            check_spread(simulation.view(), 3);
            simulation.revive(&nodes);
            run(&mut simulation, Event::Settle);
            check_classes(simulation.view(), simulation.config());
        }
        check_spread(simulation.view(), 2);
    }
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn a_switchover_that_is_interrupted_or_reversed_ends_with_the_same_replicas(
        swaps in prop::collection::vec((0_u64..2, 0_usize..7), 1..5), seed in any::<u64>(),
    ) {
        let mut simulation = paired(&Layout { shards: 8, seed, ..PAIR });
        let (before, moved) = (members(simulation.view()), simulation.moved_bytes());
        for (home, steps) in swaps {
            set_pair(&mut simulation, home);
            interrupt(&mut simulation, steps);
        }
        run(&mut simulation, Event::Settle);
        check_classes(simulation.view(), simulation.config());
        prop_assert_eq!(members(simulation.view()), before);
        prop_assert_eq!(simulation.moved_bytes(), moved);
    }

    /// The fault strikes in the middle, and its node never recovers.
    #[test]
    fn a_switchover_ends_whatever_happens_to_one_node(
        nodes_per_zone in 1_u64..3, steps in 0_usize..7, home in 0_u64..2, node in 1_u64..7,
        fault in any_fault(), seed in any::<u64>(),
    ) {
        let mut simulation = paired(&Layout { nodes: 6 * nodes_per_zone, shards: 8, seed, ..PAIR });
        set_pair(&mut simulation, 1);
        interrupt(&mut simulation, steps);
        strike(&mut simulation, fault, NodeId(node));
        set_pair(&mut simulation, home);
        run(&mut simulation, Event::Settle);
        let view = simulation.view();
        for status in view.shards() {
            let class = class_of(view, status);
            let voters = status.replicas.iter().filter(|replica| replica.role == ReplicaRole::Voter);
            let is_at_home = |node_id| Some(&view.node(node_id).unwrap().region) == class.home.as_ref();
            prop_assert!(voters.clone().all(|voter| is_at_home(voter.node_id)), "{status:?}");
            prop_assert!(status.leader.is_some_and(is_at_home), "{status:?}");
            prop_assert!(2 <= voters.filter(|voter| voter.is_live).count(), "{status:?}");
        }
        if nodes_per_zone == 2 {
            check_classes(view, simulation.config());
        }
    }
}
