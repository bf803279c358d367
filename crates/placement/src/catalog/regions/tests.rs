use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, Failover, RegionChange, apply};
use anchorhold_model::{NodeId, Stamp, Timestamp};
use proptest::prelude::*;

use super::*;
use crate::catalog::tests::{any_members, carry_out, learner, voter};
use crate::testing::{any_nodes, cases, parse};
use crate::{CatalogMember, catalog_voters_in};

const NORTH: &str = "n1 north/a\nn2 north/b\nn3 north/c";
const SOUTH: &str = "n4 south/a\nn5 south/b\nn6 south/c";
const EAST: &str = "n7 east/a\nn8 east/b\nn9 east/c";

fn within(region: &str) -> CatalogRegions {
    CatalogRegions::Within(region.to_owned())
}

fn spanning() -> CatalogRegions {
    CatalogRegions::Spanning(["north", "south", "east"].map(str::to_owned).into())
}

/// The voters when no step is left.
fn settle(
    regions: &CatalogRegions,
    nodes: &[NodeView],
    mut members: Vec<CatalogMember>,
) -> Vec<u64> {
    let (lost, config) = (BTreeSet::new(), PlacementConfig::default());
    for _ in 0..40 {
        let Some(step) = catalog_voters_in(regions, nodes, &members, &lost, &config) else {
            let voters = members.iter().filter(|member| member.is_voter);
            let voters: BTreeSet<u64> = voters.map(|member| member.node_id.0).collect();
            return voters.into_iter().collect();
        };
        carry_out(&mut members, &step);
    }
    panic!("no end: {members:?}");
}

/// The voters that follow from `voters`, with all other nodes as learners.
fn voters_after(regions: &CatalogRegions, nodes: &[&str], voters: &[u64]) -> Vec<u64> {
    let nodes = parse(&nodes.join("\n"));
    let others = nodes.iter().map(|node| node.node_id.0).filter(|id| !voters.contains(id));
    let members = voters.iter().copied().map(voter).chain(others.map(learner)).collect();
    settle(regions, &nodes, members)
}

#[test]
fn voters_move_into_the_region_once_its_nodes_are_steady() {
    assert_eq!(voters_after(&within("north"), &[NORTH, SOUTH], &[1, 4, 5]), [1, 2, 3]);
    assert_eq!(voters_after(&within("south"), &[NORTH, SOUTH], &[1, 2, 3]), [4, 5, 6]);
    let silent = "n4 south/a unsteady\nn5 south/b unsteady\nn6 south/c unsteady";
    assert_eq!(voters_after(&within("south"), &[NORTH, silent], &[1, 2, 3]), [1, 2, 3]);
}

#[test]
fn a_voter_that_is_away_is_replaced_only_from_its_own_region() {
    let north = "n1 north/a\nn2 north/b\nn3 north/c full";
    assert_eq!(voters_after(&within("north"), &[north, SOUTH], &[1, 2, 3]), [1, 2, 3]);
    let nodes = [north, SOUTH, "n7 north/a"];
    assert_eq!(voters_after(&within("north"), &nodes, &[1, 2, 3]), [1, 2, 7]);
}

#[test]
fn a_region_with_too_few_nodes_gets_voters_from_others() {
    let north = CatalogRegions::Preferring("north".to_owned());
    // n3 was removed.
    assert_eq!(voters_after(&north, &["n1 north/a\nn2 north/b", SOUTH], &[1, 2, 3]), [1, 2, 4]);
    // Two voters in one zone would not survive its loss.
    assert_eq!(voters_after(&north, &["n1 north/a\nn2 north/a", SOUTH], &[1, 4, 5]), [1, 4, 5]);
    assert_eq!(voters_after(&north, &["n1 north/a full", SOUTH], &[1, 4, 5]), [4, 5, 6]);
}

#[test]
fn the_sole_voter_of_a_failover_is_joined_by_its_own_region_first() {
    let nodes = parse(&[NORTH, SOUTH].join("\n"));
    let (lost, config) = (BTreeSet::new(), PlacementConfig::default());
    let mut members = vec![voter(5)];
    for _ in 0..3 {
        let step = catalog_voters_in(&within("south"), &nodes, &members, &lost, &config);
        carry_out(&mut members, &step.unwrap());
    }
    assert_eq!(members, [voter(5), voter(4), voter(6)]);
}

#[test]
fn a_span_has_five_voters_that_are_repaired_and_spread_again() {
    let west = "n10 west/a";
    assert_eq!(voters_after(&spanning(), &[NORTH, SOUTH, EAST, west], &[1, 2, 3]), [1, 2, 4, 5, 7]);
    let dead = "n1 north/a full\nn2 north/b full\nn3 north/c full";
    let repaired = voters_after(&spanning(), &[dead, SOUTH, EAST, west], &[1, 2, 4, 5, 7]);
    assert_eq!(repaired, [4, 5, 6, 7, 8]);
    assert_eq!(voters_after(&spanning(), &[NORTH, SOUTH, EAST, west], &repaired), [1, 4, 5, 7, 8]);
}

fn run(catalog: &mut CatalogState, command: &CatalogCommand) {
    let (outcome, changes) = apply(catalog, Stamp { time: Timestamp(1) }, command);
    assert!(!matches!(outcome, CatalogOutcome::Rejected(_)), "{outcome:?}");
    changes.iter().for_each(|change| catalog.absorb(change));
}

fn join(catalog: &mut CatalogState, region: &str, zones: &[&str]) {
    for zone in zones {
        let address = format!("{zone}.{region}:1");
        let register = CatalogCommand::RegisterNode {
            instance: catalog.nodes.len() as u128,
            region: region.to_owned(),
            zone: (*zone).to_owned(),
            peer_address: address.clone(),
            client_address: address,
            version: "test".to_owned(),
        };
        run(catalog, &register);
    }
}

#[test]
fn the_regions_follow_the_classes() {
    let regions = |catalog: &CatalogState| CatalogRegions::of(catalog, &PlacementConfig::default());
    let set =
        |region: &str, change| CatalogCommand::SetRegion { region: region.to_owned(), change };
    let catalog = &mut CatalogState::default();
    run(catalog, &CatalogCommand::Bootstrap { cluster_id: 7, name: "test".to_owned() });
    join(catalog, "north", &["a", "b"]);
    assert_eq!(regions(catalog), CatalogRegions::Anywhere);
    join(catalog, "south", &["a", "b", "c"]);
    assert_eq!(regions(catalog), CatalogRegions::Preferring("north".to_owned()));
    join(catalog, "north", &["c"]);
    join(catalog, "east", &["a", "b", "c"]);
    assert_eq!(regions(catalog), within("north"));
    run(catalog, &set("south", RegionChange::Pair { pair: "east".to_owned() }));
    assert_eq!(regions(catalog), within("south"));
    run(catalog, &set("south", RegionChange::SwitchOver { to: "east".to_owned() }));
    assert_eq!(regions(catalog), within("east"));
    let mut failed_over = catalog.clone();
    let (region, without) = ("east".to_owned(), BTreeSet::<NodeId>::new());
    let failover = Failover { epoch: 2, region, without, last_sync_time: Timestamp(1) };
    run(&mut failed_over, &CatalogCommand::FailOver { failover });
    assert_eq!(regions(&failed_over), within("south"));
    let others = ["south", "east"].map(str::to_owned).into();
    run(catalog, &set("north", RegionChange::Span { others }));
    assert_eq!(regions(catalog), spanning());
}

proptest! {
    #![proptest_config(cases(1_000))]

    #[test]
    fn steps_come_to_an_end_in_the_regions(
        nodes in any_nodes(), mut members in any_members(), kind in 0_usize..3,
    ) {
        let home = "r0".to_owned();
        let regions = [
            CatalogRegions::Within(home.clone()),
            CatalogRegions::Preferring(home.clone()),
            CatalogRegions::Spanning([home.clone(), "r1".to_owned()].into()),
        ];
        members.iter_mut().for_each(|member| member.is_caught_up = true);
        let voters = settle(&regions[kind], &nodes, members);
        let is_open_at_home = |node: &&NodeView| node.accepts_replicas && node.region == home;
        let open: Vec<u64> = nodes.iter().filter(is_open_at_home).map(|node| node.node_id.0).collect();
        if kind == 0 && 3 <= open.len() {
            prop_assert_eq!(voters.len(), 3);
            prop_assert!(voters.iter().all(|id| open.contains(id)), "{voters:?}");
        }
    }
}
