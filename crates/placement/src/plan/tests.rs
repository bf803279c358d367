//! Clusters as text, plans as text.

use std::fmt::Write;

use anchorhold_model::Timestamp;
use expect_test::{Expect, expect};

use crate::testing::view_of;
use crate::{PlacementConfig, plan};

/// Three zones with two nodes each.
pub(crate) const SIX: &str = "
n1 north/a
n2 north/b
n3 north/c
n4 north/a
n5 north/b
n6 north/c
c1 zonal home=north
";

/// Two regions of three zones, one node each, and a class of each kind.
pub(crate) const TWO_REGIONS: &str = "
n1 north/a
n2 north/b
n3 north/c
n4 south/a
n5 south/b
n6 south/c
c2 paired home=north pair=south
c3 pinned home=north within=north
c4 zonal home=south
";

#[track_caller]
pub(crate) fn check_with(config: &PlacementConfig, text: &str, expected: Expect) {
    let view = view_of(text, config);
    let now = Timestamp(1_000_000_000);
    let plan = plan(&view, config, now, 1);
    let mut out = String::new();
    for operator in &plan.operators {
        writeln!(out, "{operator}").unwrap();
    }
    for refusal in &plan.refusals {
        writeln!(out, "{refusal}").unwrap();
    }
    expected.assert_eq(&out);
    assert_eq!(plan, super::plan(&view, config, now, 1), "equal input, equal plan");
}

#[track_caller]
pub(crate) fn check(nodes: &str, text: &str, expected: Expect) {
    check_with(&PlacementConfig::default(), &format!("{nodes}\n{text}"), expected);
}

#[test]
fn a_cluster_that_is_as_it_should_be_gets_no_plan() {
    check(
        SIX,
        "s1 c1 n1* n2 n3\ns2 c1 n4 n5* n6",
        expect![[r#"
        s2 not: n5 leads more than others: hysteresis
        s1 not: n1 leads more than others: hysteresis
    "#]],
    );
    check(
        TWO_REGIONS,
        "s1 c2 n1* n2 n3 l4 l5 l6",
        expect![[r#"
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_dead_voter_is_replaced_in_its_zone_before_it_goes() {
    check(
        SIX,
        "n3 down\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1@1.1.1 add n6, wait n6, voters +n6 -n3, remove n3: n3 is dead
        "#]],
    );
}

#[test]
fn a_dead_zone_is_rebuilt_in_the_others() {
    check(
        SIX,
        "n3 down\nn6 down\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, voters +n4 -n3, remove n3: n3 is dead
        "#]],
    );
}

#[test]
fn a_lost_replica_goes_first_and_its_node_may_get_the_next_one() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "s1 c1 n1* n2 n3!\ns2 c1 n1 n2* n3",
        expect![[r#"
            s1@1.1.1 voters -n3, remove n3: the replica on n3 is lost
            s2 not: n2 leads more than others: hysteresis
        "#]],
    );
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "s1 c1 n1* n2\ns2 c1 n1 n2* n3",
        expect![[r#"
            s1@1.1.1 add n3, wait n3, voters +n3: too few voters
            s2 not: n1 holds more than others: hysteresis
            s2 not: n2 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_lost_replica_stays_if_the_others_are_no_quorum_without_it() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "n2 suspect\ns1 c1 n1* n2 n3!",
        expect![[r#"
            s1 not: the replica on n3 is lost: quorum lost
        "#]],
    );
}

#[test]
fn a_pair_region_that_is_away_does_not_keep_the_home_from_healing() {
    let away = format!("{TWO_REGIONS}n4 south/a down\nn5 south/b down\nn6 south/c down");
    check(
        &away,
        "s1 c2 n1* n2 n3! l4 l5",
        expect![[r#"
        s1@1.1.1 voters -n3, remove n3: the replica on n3 is lost
    "#]],
    );
    check(
        &away,
        "s1 c2 n1* n2 l4 l5",
        expect![[r#"
        s1@1.1.1 add n3, wait n3, voters +n3: too few voters
    "#]],
    );
}

#[test]
fn of_dead_replicas_only_those_that_nothing_can_be_done_about_are_passed_over() {
    let nodes = "n1 south/a down\nn2 south/b down\nn3 north/a\nn4 north/b\nn5 north/c down\n\
                 n6 north/c\nc1 paired home=north pair=south";
    check(
        nodes,
        "s1 c1 n3* n4 n5 l1 l2",
        expect![[r#"
            s1@1.1.1 add n6, wait n6, voters +n6 -n5, remove n5: n5 is dead
        "#]],
    );
    // It waits for its turn, and what is less urgent for it.
    let config = PlacementConfig { incoming_max: 1, ..PlacementConfig::default() };
    check_with(
        &config,
        &format!(
            "{nodes}\ns1 c1 n3* n4 n5 l1 l2 anchors=200001\ns2 c1 n3* n4 n5 l1 l2\nflight s2 add n6"
        ),
        expect![[r#"
            s2 not: operator in flight
            s1 not: n5 is dead: limit of incoming reached
        "#]],
    );
}

#[test]
fn a_lost_learner_is_built_again() {
    check(
        TWO_REGIONS,
        "s1 c2 n1* n2 n3 l4! l5",
        expect![[r#"
        s1@1.1.1 remove n4: the replica on n4 is lost
    "#]],
    );
}

#[test]
fn a_learner_of_a_broken_off_repair_is_used() {
    check(
        SIX,
        "n3 down\ns1 c1 n1* n2 n3 l6",
        expect![[r#"
            s1@1.1.1 wait n6, voters +n6 -n3, remove n3: n3 is dead
        "#]],
    );
}

#[test]
fn shards_with_fewer_live_voters_are_repaired_first() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nn4 south/a\nn5 south/b\nn6 west/a\nn7 west/b\n\
         n8 west/c\nn9 south/c\nc1 regional home=north\nc9 zonal home=north",
        "n3 down\nn5 down\nn10 north/c\nn11 south/b\n\
         s1 c1 n1* n3 n4 n6 n9\ns2 c1 n1* n3 n4 n5 n6\n",
        expect![[r#"
            s2@1.1.1 add n2, wait n2, voters +n2 -n3, remove n3: n3 is dead
            s1@1.1.1 add n10, wait n10, voters +n10 -n3, remove n3: n3 is dead
        "#]],
    );
}

#[test]
fn a_silent_node_is_waited_for() {
    check(
        SIX,
        "n3 suspect\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1 not: n3 does not answer
        "#]],
    );
}

#[test]
fn a_shard_whose_operator_was_given_up_is_left_alone_for_a_while() {
    check(
        SIX,
        "n3 down\ns1 c1 n1* n2 n3 rests=1000000001\ns2 c1 n1* n2 n3 rests=1000000000\n\
         s3 c1 n4* n5 n6 rests=2000000000",
        expect![[r#"
            s2@1.1.1 add n6, wait n6, voters +n6 -n3, remove n3: n3 is dead
            s1 not: n3 is dead: resting
            s3 not: resting
        "#]],
    );
}

#[test]
fn lost_quorum_and_lost_leader_are_left_alone() {
    check(
        SIX,
        "n2 down\nn3 down\ns1 c1 n1* n2 n3\ns2 c1 n1 n2 n6",
        expect![[r#"
            s1 not: n2 is dead: quorum lost
            s2 not: n2 is dead: no leader
        "#]],
    );
}

#[test]
fn nothing_is_rebuilt_where_there_is_no_room() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "n3 down\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1 not: n3 is dead: no room
        "#]],
    );
    check(
        SIX,
        "n3 down\nn4 disk=almost\nn5 disk=almost\nn6 disk=almost\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1 not: n3 is dead: no room
        "#]],
    );
}

#[test]
fn a_region_that_could_not_carry_what_was_lost_is_not_filled() {
    check(
        "n1 north/a capacity=100\nn2 north/b capacity=100\nn3 north/c capacity=100\n\
         n4 north/c capacity=10\nc1 zonal home=north",
        "n3 down\ns1 c1 n1* n2 n3 size=65 anchors=1",
        expect![[r#"
            s1 not: n3 is dead: no room in region
        "#]],
    );
}

#[test]
fn what_the_planner_itself_fills_nodes_up_to_does_not_keep_a_shard_from_healing() {
    check(
        "n1 north/a capacity=100\nn2 north/b capacity=100\nn3 north/c capacity=100\n\
         n4 north/c capacity=100\nc1 zonal home=north",
        "n3 down\ns1 c1 n1* n2 n3 size=78",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, voters +n4 -n3, remove n3: n3 is dead
        "#]],
    );
}

#[test]
fn a_pinned_shard_never_leaves_its_set_and_is_brought_back_into_it() {
    check(
        TWO_REGIONS,
        "n3 down\ns1 c3 n1* n2 n3",
        expect![[r#"
            s1 not: n3 is dead: residency forbids
        "#]],
    );
    check(
        TWO_REGIONS,
        "s1 c3 n1* n2 n4\ns2 c3 n1 n2 n4*\ns3 c3 n1* n2 n3 l5",
        expect![[r#"
            s1@1.1.1 add n3, wait n3, voters +n3 -n4, remove n4: n4 is outside the residency set
            s2@1.1.1 add n3, wait n3, lead n2, voters +n3 -n4, remove n4: n4 is outside the residency set
            s3@1.1.1 remove n5: n5 is outside the residency set
        "#]],
    );
}

#[test]
fn an_unfinished_joint_change_is_finished_before_the_dead_are_replaced() {
    check(
        SIX,
        "n3 down\ns1 c1 n1* n2 n3 joint",
        expect![[r#"
            s1@1.1.1 leave joint: unfinished joint change
        "#]],
    );
}

#[test]
fn leaders_leave_draining_slow_and_full_nodes() {
    check(
        SIX,
        "n1 draining\nn2 slow\nn3 disk=almost\nn4 disk=slow\n\
         s1 c1 n1* n5 n6\ns2 c1 n4 n2* n6\ns3 c1 n4 n5 n3*\ns4 c1 n4* n5 n6",
        expect![[r#"
            s1@1.1.1 lead n5: n1 should not lead
            s2@1.1.1 lead n6: n2 should not lead
            s3@1.1.1 lead n5: n3 should not lead
            s4@1.1.1 lead n6: the disk of n4 is slow
        "#]],
    );
}

#[test]
fn a_leader_stays_where_it_is_until_another_has_caught_up() {
    check(
        SIX,
        "n1 draining\nn2 draining\ns1 c1 n1* n2 n6 lag6=500",
        expect![[r#"
            s1 not: n1 should not lead: n6 catching up
        "#]],
    );
    check(
        SIX,
        "n1 draining\nn2 draining\nn6 slow\ns1 c1 n1* n2 n6",
        expect![[r#"
            s1 not: n1 should not lead: no leader target
        "#]],
    );
}

#[test]
fn a_slow_disk_leads_nothing_and_holds_replicas_all_the_same() {
    let three = "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north";
    check(
        three,
        "n3 disk=slow\ns1 c1 n1* n2",
        expect![[r#"
        s1@1.1.1 add n3, wait n3, voters +n3: too few voters
    "#]],
    );
    // Nor does a leader that nobody can relieve keep its shard from being mended.
    check(
        three,
        "n1 disk=slow\nn3 disk=slow\ns1 c1 n1* n3",
        expect![[r#"
        s1@1.1.1 add n2, wait n2, voters +n2: too few voters
    "#]],
    );
}

#[test]
fn a_leader_leaves_a_draining_node_even_if_a_repair_must_wait() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "n3 down\nn1 draining\ns1 c1 n1* n2 n3",
        expect![[r#"
            s1@1.1.1 lead n2: n1 should not lead
        "#]],
    );
}

#[test]
fn a_node_that_leaves_gives_its_leaders_first_and_then_its_replicas() {
    check(
        SIX,
        "n3 leaving\ns1 c1 n1* n2 n3\ns2 c1 n1 n2 n3*",
        expect![[r#"
            s2@1.1.1 lead n2: n3 should not lead
            s1@1.1.1 add n6, wait n6, voters +n6 -n3, remove n3: n3 is to leave
        "#]],
    );
}

#[test]
fn shards_leave_even_if_all_of_their_nodes_leave_at_once() {
    check(
        SIX,
        "n1 leaving\nn2 leaving\nn3 leaving\ns1 c1 n1* n2 n3\ns2 c1 n1 n2* n3",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, voters +n4, lead n4, voters -n1, remove n1: n1 is to leave
            s2@1.1.1 add n4, wait n4, voters +n4 -n1, remove n1: n1 is to leave
        "#]],
    );
}

#[test]
fn new_nodes_relieve_disks_that_are_all_almost_full() {
    let full = "n1 disk=almost\nn2 disk=almost\nn3 disk=almost";
    check(
        SIX,
        &format!("{full}\ns1 c1 n1* n2 n3"),
        expect![[r#"
        s1@1.1.1 add n4, wait n4, voters +n4, lead n4, voters -n1, remove n1: n1 should not lead
    "#]],
    );
    // Never by two voters in one zone.
    let two = "n1 north/a\nn2 north/b\nn3 north/c\nn4 north/a\nc1 zonal home=north";
    check(
        two,
        &format!("{full}\ns1 c1 n1* n2 n3\ns2 c1 n1 n2* n3"),
        expect![[r#"
        s1@1.1.1 add n4, wait n4, voters +n4, lead n4, voters -n1, remove n1: n1 should not lead
        s2@1.1.1 add n4, wait n4, voters +n4 -n1, remove n1, lead n4: n2 should not lead
    "#]],
    );
    // Who only drains comes back.
    let draining = "n1 draining\nn2 draining\nn3 draining\ns1 c1 n1* n2 n3";
    check(
        SIX,
        draining,
        expect![[r#"
        s1 not: n1 should not lead: no leader target
    "#]],
    );
}

#[test]
fn the_only_replica_of_a_shard_moves_without_a_gap() {
    let config = PlacementConfig { voters: 1, ..PlacementConfig::default() };
    check_with(
        &config,
        "n1 north/a\nn2 north/b\nc1 zonal home=north\nn1 disk=almost\nn3 down\ns1 c1 n3*",
        expect![[r#"
            s1 not: n3 is dead: quorum lost
        "#]],
    );
    check_with(
        &config,
        "n1 north/a\nn2 north/b\nc1 zonal home=south\nn4 south/a\ns1 c1 n1*",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, voters +n4, lead n4, voters -n1, remove n1: voter n1 is in another region
        "#]],
    );
}

#[test]
fn missing_voters_come_in_one_change_and_never_as_an_even_number() {
    check(
        SIX,
        "s1 c1 n1*\ns2 c1 n1* n2",
        expect![[r#"
            s1@1.1.1 add n5, add n3, wait n5, wait n3, voters +n5 +n3: too few voters
            s2@1.1.1 add n6, wait n6, voters +n6: too few voters
        "#]],
    );
    check(
        "n1 north/a\nn2 north/b\nc1 zonal home=north",
        "s1 c1 n1*",
        expect![[r#"
            s1 not: too few voters: no room
        "#]],
    );
}

#[test]
fn voters_and_learners_that_nobody_wants_go() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 n4\ns2 c1 n1* n2 n3 l5",
        expect![[r#"
            s2@1.1.1 remove n5: learner n5 is one too many
            s1@1.1.1 lead n2, voters -n1, remove n1: voter n1 is one too many
        "#]],
    );
}

#[test]
fn a_paired_class_has_a_learner_in_each_zone_of_the_pair() {
    check(
        TWO_REGIONS,
        "n7 south/a\ns1 c2 n1* n2 n3\ns2 c2 n1* n2 n3 l4 l5 l6 l7",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, add n5, wait n5, add n6, wait n6: too few learners
            s2@1.1.1 remove n4: learner n4 is one too many
        "#]],
    );
}

#[test]
fn a_switched_over_class_moves_its_voters_home() {
    check(
        TWO_REGIONS,
        "s1 c4 n1* n2 n3",
        expect![[r#"
            s1@1.1.1 add n4, wait n4, lead n2, voters +n4 -n1, remove n1: voter n1 is in another region
        "#]],
    );
}

#[test]
fn voters_that_share_a_zone_spread_when_another_is_there() {
    check(
        SIX,
        "s1 c1 n1* n2 n4",
        expect![[r#"
            s1@1.1.1 add n3, wait n3, lead n2, voters +n3 -n1, remove n1: n1 shares its zone or region
        "#]],
    );
    check(
        SIX,
        "n3 returning\nn6 returning\ns1 c1 n1* n2 n4",
        expect![[r#"
        s1 not: n1 holds more than others: hysteresis
        s1 not: n1 leads more than others: hysteresis
    "#]],
    );
}

#[test]
fn a_better_zone_at_its_limit_is_waited_for() {
    let config = PlacementConfig { incoming_max: 1, ..PlacementConfig::default() };
    check_with(
        &config,
        &format!("{SIX}n6 down\ns1 c1 n1* n2 n4\ns2 c1 n1* n2 n5\ns3 c1 n4* n5 n6"),
        expect![[r#"
            s3@1.1.1 add n3, wait n3, voters +n3 -n6, remove n6: n6 is dead
            s1 not: n1 shares its zone or region: limit of incoming reached
            s2 not: n2 shares its zone or region: limit of incoming reached
        "#]],
    );
}

#[test]
fn operators_in_flight_count_and_their_shards_are_left_alone() {
    let config = PlacementConfig { operators_max: 1, ..PlacementConfig::default() };
    check_with(
        &config,
        &format!("{SIX}n3 down\ns1 c1 n1* n2 n3\ns2 c1 n4* n5 n3\nflight s1 add n6"),
        expect![[r#"
            s1 not: operator in flight
            s2 not: n3 is dead: limit of operators reached
        "#]],
    );
}

#[test]
fn shards_split_by_size_count_and_load() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=65 anchors=2\ns2 c1 n4 n5* n6 anchors=200001\n\
         s3 c1 n1 n2 n3* load=2001 anchors=1000",
        expect![[r#"
            s1@1.1.1 split: too large
            s2@1.1.1 split: too large
            s3@1.1.1 split: too much load
        "#]],
    );
}

#[test]
fn a_shard_that_is_full_of_aliases_is_split() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=65 anchors=0\ns2 c1 n4 n5* n6 size=70 anchors=1",
        expect![[r#"
            s1@1.1.1 split: too large
            s2@1.1.1 split: too large
        "#]],
    );
}

#[test]
fn what_cannot_be_cut_is_not_split() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=65 anchors=1\ns2 c1 n4 n5* n6 load=2001 anchors=999",
        expect![[r#"
            s1 not: n1 holds more than others: hysteresis
            s2 not: n5 leads more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_burst_of_load_splits_nothing() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 load=2001 anchors=1000 busy=999940001\n\
         s2 c1 n4 n5* n6 load=2001 anchors=1000 busy=999940000",
        expect![[r#"
            s2@1.1.1 split: too much load
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn halves_of_a_shard_are_not_split_at_once() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 anchors=200001 changed=999970001\n\
         s2 c1 n4 n5* n6 anchors=200001 changed=999970000",
        expect![[r#"
            s2@1.1.1 split: too large
            s1 not: too large: settling
        "#]],
    );
}

#[test]
fn few_shards_split_at_the_same_time() {
    let config = PlacementConfig { splits_max: 2, ..PlacementConfig::default() };
    check_with(
        &config,
        &format!(
            "{SIX}s1 c1 n1* n2 n3 anchors=200001\ns2 c1 n4 n5* n6 anchors=200001\n\
             s3 c1 n1 n2 n3* anchors=200001\nflight s3 split"
        ),
        expect![[r#"
            s1@1.1.1 split: too large
            s3 not: operator in flight
            s2 not: too large: limit of splits reached
        "#]],
    );
}

#[test]
fn a_shard_that_cannot_be_made_whole_is_split_all_the_same() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north\nn3 down",
        "s1 c1 n1* n2 n3 anchors=200001\ns2 c1 n1* n2 n3",
        expect![[r#"
            s1@1.1.1 split: too large
            s2@1.1.1 lead n2: n1 leads more than others
        "#]],
    );
}

#[test]
fn a_shard_is_made_whole_before_it_is_split() {
    check(
        SIX,
        "n3 down\ns1 c1 n1* n2 n3 anchors=200001",
        expect![[r#"
        s1@1.1.1 add n6, wait n6, voters +n6 -n3, remove n3: n3 is dead
    "#]],
    );
}

#[test]
fn a_leader_that_came_a_moment_ago_stays() {
    // 30 s are the default; s2 has had its leader for just that long.
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "s1 c1 n1* n2 n3 led=999970001\ns2 c1 n1* n2 n3 led=999970000\ns3 c1 n1* n2 n3 led=999970001",
        expect![[r#"
            s2@1.1.1 lead n2: n1 leads more than others
            s3 not: n1 leads more than others: settling
            s1 not: n1 leads more than others: settling
        "#]],
    );
}

#[test]
fn a_leader_returns_to_the_home_region() {
    check(
        "n1 north/a\nn2 north/b\nn3 south/a\nn4 south/b\nn5 west/a\nc1 regional home=north",
        "s1 c1 n1 n2 n3* n4 n5",
        expect![[r#"
            s1@1.1.1 lead n1: leader away from home
        "#]],
    );
}

#[test]
fn replicas_move_from_full_to_empty_nodes_of_the_zone() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=50\ns2 c1 n1 n2* n3 size=50\ns3 c1 n1 n2 n3* size=50\n\
         s4 c1 n4* n5 n6 size=10",
        expect![[r#"
            s2@1.1.1 add n4, wait n4, voters +n4 -n1, remove n1: n1 holds more than others
            s3@1.1.1 add n5, wait n5, voters +n5 -n2, remove n2: n2 holds more than others
            s1@1.1.1 add n6, wait n6, voters +n6 -n3, remove n3: n3 holds more than others
            s4 not: n4 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_leadership_does_not_go_abroad_for_balance() {
    check(
        "n1 north/a\nn2 north/b\nn3 south/a\nn4 south/b\nn5 west/a\nn6 west/b\n\
         c1 regional home=north",
        "s1 c1 n1* n3 n4 n5 n6 size=50\ns2 c1 n1* n3 n4 n5 n6 size=50",
        expect![[r#"
            s2@1.1.1 add n2, wait n2, voters +n2, lead n2, voters -n1, remove n1: n1 holds more than others
            s1 not: n3 holds more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_move_that_would_turn_the_difference_around_is_not_made() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=50\ns2 c1 n4 n5* n6 size=20",
        expect![[r#"
            s1 not: n1 holds more than others: hysteresis
            s2 not: n5 leads more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn a_shard_that_was_just_moved_settles_first() {
    check(
        SIX,
        "s1 c1 n1* n2 n3 size=50 changed=999900000\ns2 c1 n1 n2* n3 size=50 changed=999900000\n\
         s3 c1 n1 n2 n3* size=50 changed=999900000",
        expect![[r#"
            s1 not: settling
            s2 not: settling
            s3 not: settling
            s3 not: n3 leads more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
            s2 not: n2 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn leaders_are_spread_by_load() {
    check(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north",
        "s1 c1 n1* n2 n3\ns2 c1 n1* n2 n3\ns3 c1 n1* n2 n3\ns4 c1 n1 n2* n3 load=500",
        expect![[r#"
            s2@1.1.1 lead n3: n1 leads more than others
            s3 not: n1 leads more than others: hysteresis
            s4 not: n2 leads more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn leaders_are_spread_by_number_where_they_are_asked_about_as_much() {
    let nodes = "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north";
    check(
        nodes,
        "s1 c1 n1* n2 n3 load=10\ns2 c1 n1* n2 n3 load=12\ns3 c1 n1* n2 n3 load=14\n\
         s4 c1 n1 n2* n3 load=11\ns5 c1 n1 n2* n3 load=11\ns6 c1 n1 n2 n3* load=20",
        expect![[r#"
            s1@1.1.1 lead n3: n1 leads more than others
            s2 not: n1 leads more than others: hysteresis
            s3 not: n1 leads more than others: hysteresis
            s4 not: n2 leads more than others: hysteresis
            s5 not: n2 leads more than others: hysteresis
        "#]],
    );
    // A difference of one stays as it is.
    check(
        nodes,
        "s1 c1 n1* n2 n3 load=20\ns2 c1 n1* n2 n3 load=20\ns3 c1 n1 n2* n3\ns4 c1 n1 n2 n3*",
        expect![[r#"
            s2 not: n1 leads more than others: hysteresis
            s1 not: n1 leads more than others: hysteresis
        "#]],
    );
}

#[test]
fn an_unknown_class_is_named() {
    check(
        SIX,
        "s1 c7 n1* n2 n3",
        expect![[r#"
            s1 not: class c7 unknown
        "#]],
    );
}
