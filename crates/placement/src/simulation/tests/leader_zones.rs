//! Classes that prefer some zones for their leaders.

use super::*;

fn prefer(simulation: &mut Simulation, zones: &[u64]) {
    let leader_zones: Vec<String> = zones.iter().map(|zone| format!("z{zone}")).collect();
    let classes: Vec<ClassView> = simulation.view().classes().cloned().collect();
    for class in classes {
        simulation.view_mut().set_class(ClassView { leader_zones: leader_zones.clone(), ..class });
    }
}

/// How many shards each zone leads; those that lead none are left out.
fn led_by_zones(view: &ClusterView) -> Vec<(&str, u64)> {
    let mut zones = BTreeMap::<&str, u64>::new();
    for (node, tally) in view.nodes().filter(|(_, tally)| 0 < tally.leaders) {
        *zones.entry(&node.zone).or_default() += tally.leaders;
    }
    zones.into_iter().collect()
}

#[test]
fn leaders_gather_in_the_best_zone_that_is_there_and_spread_where_none_is() {
    let mut simulation = build(&SMALL);
    for (zones, event, expected) in [
        (&[1, 2][..], Event::Settle, &[("z1", 24)][..]),
        (&[1, 2], Event::KillZone(0, 1), &[("z2", 24)]),
        (&[1], Event::Settle, &[("z0", 12), ("z2", 12)]),
        (&[1], Event::ReturnZone(0, 1), &[("z1", 24)]),
        (&[], Event::Settle, &[("z0", 8), ("z1", 8), ("z2", 8)]),
    ] {
        prefer(&mut simulation, zones);
        run(&mut simulation, event);
        assert_eq!(led_by_zones(simulation.view()), expected, "{zones:?} after {event:?}");
    }
}

#[test]
fn a_node_that_is_added_to_a_preferred_zone_gets_its_share_of_leaders() {
    let mut simulation = build(&SMALL);
    prefer(&mut simulation, &[0]);
    run(&mut simulation, Event::Settle);
    run(&mut simulation, Event::AddNodes(1));
    let preferred = simulation.view().nodes().filter(|(node, _)| node.zone == "z0");
    let led: Vec<u64> = preferred.map(|(_, tally)| tally.leaders).collect();
    assert!(led.len() == 3 && led.iter().all(|led| (6..=10).contains(led)), "{led:?}");
}

proptest! {
    #![proptest_config(cases(60))]

    #[test]
    fn whichever_zones_are_preferred_plans_are_safe_and_come_to_an_end(
        layout in any_layout(), zones in prop::collection::vec(0_u64..5, 1..4),
        events in prop::collection::vec(any_event(), 1..4),
    ) {
        let mut simulation = build(&layout);
        prefer(&mut simulation, &zones);
        for event in [Event::Settle].into_iter().chain(events) {
            run(&mut simulation, event);
        }
    }
}
