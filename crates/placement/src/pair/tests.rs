//! Plans for paired shards. The class of `SWITCHED` has just moved from north to south.

use anchorhold_model::{NodeId, ShardId, Timestamp};
use expect_test::expect;

use crate::headroom::why_blocked;
use crate::plan::tests::{TWO_REGIONS, check, check_with};
use crate::testing::view_of;
use crate::{PlacementConfig, WhyNot, merge_left};

const SWITCHED: &str = "n1 north/a\nn2 north/b\nn3 north/c\nn4 south/a\nn5 south/b\nn6 south/c\n\
                        c1 paired home=south pair=north";

/// Nothing is moved for balance.
fn unbalanced() -> PlacementConfig {
    PlacementConfig { balance_band_permille: 1_000, ..PlacementConfig::default() }
}

#[test]
fn a_switchover_exchanges_the_roles_and_spreads_the_leaders() {
    check(
        SWITCHED,
        "s1 c1 n1* n2 n3 l4 l5 l6\ns2 c1 n1* n2 n3 l4 l5 l6\ns3 c1 n1* n2 n3 l4 l5 l6",
        expect![[r#"
            s1@1.1.1 wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n4, voters -n1 -n2 -n3: voter n1 is in another region
            s2@1.1.1 wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n5, voters -n1 -n2 -n3: voter n1 is in another region
            s3@1.1.1 wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n6, voters -n1 -n2 -n3: voter n1 is in another region
        "#]],
    );
}

#[test]
fn a_switchover_goes_on_from_any_members() {
    check(
        SWITCHED,
        "s1 c1 n1* n2 n3 n4 n5 n6\ns2 c1 n1 n2 n3 n4 n5* n6\ns3 c1 n1* n2 n3 n4 n5 n6 joint\n\
         s4 c1 n1* n2 n3 l4\ns5 c1 n1* n2 n3\ns6 c1 n1* n2 l3 n4 l5 l6\ns7 c1 l1* l2 l3 n4 n5 n6",
        expect![[r#"
            s3@1.1.1 leave joint: unfinished joint change
            s4@1.1.1 add n5, add n6, wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n4, voters -n1 -n2 -n3: voter n1 is in another region
            s5@1.1.1 add n4, add n5, add n6, wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n6, voters -n1 -n2 -n3: voter n1 is in another region
            s6@1.1.1 wait n5, wait n6, voters +n5 +n6, lead n4, voters -n1 -n2: voter n1 is in another region
            s1@1.1.1 lead n5, voters -n1 -n2 -n3: voter n1 is in another region
            s2@1.1.1 voters -n1 -n2 -n3: voter n1 is in another region
            s7@1.1.1 lead n6: leader away from home
        "#]],
    );
}

#[test]
fn a_switchover_goes_on_without_one_node_of_either_side() {
    let shards = "s1 c1 n1* n2 n3 l4 l5 l6\ns2 c1 n1* n2 n3 n4 n5 n6";
    check(
        SWITCHED,
        &format!("n3 down\n{shards}"),
        expect![[r#"
        s1@1.1.1 wait n4, wait n5, wait n6, voters +n4 +n5 +n6, lead n4, voters -n1 -n2 -n3: voter n1 is in another region
        s2@1.1.1 lead n5, voters -n1 -n2 -n3: voter n1 is in another region
    "#]],
    );
    check(
        SWITCHED,
        &format!("n6 suspect\n{shards}"),
        expect![[r#"
        s1@1.1.1 wait n4, wait n5, voters +n4 +n5, lead n4, voters -n1 -n2 -n3: voter n1 is in another region
        s2@1.1.1 lead n5, voters -n1 -n2 -n3 -n6: voter n1 is in another region
    "#]],
    );
    // The third learner gets its vote when its node is back.
    check(
        SWITCHED,
        "s1 c1 l1 l2 l3 n4* n5 l6",
        expect![[r#"
        s1@1.1.1 wait n6, voters +n6: too few voters
    "#]],
    );
}

#[test]
fn a_switchover_waits_for_a_majority_of_the_new_home_and_keeps_its_learners() {
    check(
        SWITCHED,
        "n5 down\nn6 down\ns1 c1 n1* n2 n3 l4 l5 l6\ns2 c1 n1* n2 n3 n4 n5 n6",
        expect![[r#"
            s2@1.1.1 lead n4: n1 leads more than others
            s1 not: voter n1 is in another region: no room
        "#]],
    );
}

#[test]
fn nothing_is_promoted_in_the_pair_while_the_home_is_dead() {
    check(
        TWO_REGIONS,
        "n1 down\nn2 down\nn3 down\ns1 c2 n1 n2 n3 l4 l5 l6",
        expect![[r#"
        s1 not: n1 is dead: quorum lost
    "#]],
    );
    check(
        TWO_REGIONS,
        "n3 down\ns1 c2 n1* n2 n3 l4 l5 l6",
        expect![[r#"
        s1 not: n3 is dead: no room
    "#]],
    );
}

#[test]
fn after_a_failover_shards_get_three_voters_and_learners_when_nodes_join() {
    let lost = format!("{SWITCHED}\nn1 removed\nn2 removed\nn3 removed");
    check_with(
        &unbalanced(),
        &format!("{lost}\ns1 c1 n4*\ns2 c1 n4* n5\ns3 c1 n4* n5 n6\ns4 c1 n4* n5 n6 l1"),
        expect![[r#"
            s1@1.1.1 add n6, add n5, wait n6, wait n5, voters +n6 +n5: too few voters
            s2@1.1.1 add n6, wait n6, voters +n6: too few voters
            s4@1.1.1 remove n1: n1 is dead
        "#]],
    );
    // Also where the home has too few nodes for a third voter.
    check_with(
        &unbalanced(),
        &format!("{lost}\nn6 removed\nn7 north/a\nn8 north/b\ns1 c1 n4* n5"),
        expect![[r#"
            s1@1.1.1 add n7, wait n7, add n8, wait n8: too few learners
        "#]],
    );
}

#[test]
fn a_dead_pair_keeps_its_learners_and_the_home_is_looked_after() {
    check_with(
        &unbalanced(),
        &format!(
            "{TWO_REGIONS}n4 down\nn5 down\nn6 down\nn7 north/a\n\
             s1 c2 n1* n2 n3 l4 l5 l6\ns2 c2 n1 n2* n7 l4 l5 l6\ns3 c2 n1* n2 n3"
        ),
        expect![[r#"
            s2@1.1.1 add n3, wait n3, voters +n3 -n1, remove n1: n1 shares its zone or region
            s1 not: n4 is dead: region lost
        "#]],
    );
}

#[test]
fn a_missing_voter_is_built_before_a_dead_learner_is() {
    check_with(
        &PlacementConfig { outgoing_max: 1, ..unbalanced() },
        &format!(
            "{TWO_REGIONS}n4 down\nn7 south/a\ns1 c2 n1* n2 n3 l4 l5 l6\ns2 c2 n1* n2 l4 l5 l6"
        ),
        expect![[r#"
            s2@1.1.1 add n3, wait n3, voters +n3: too few voters
            s1 not: n4 is dead: limit of outgoing reached
        "#]],
    );
}

#[test]
fn learners_leave_a_decommissioned_node_but_the_last_copy_stays() {
    let shard = "s1 c2 n1* n2 n3 l4 l5 l6";
    check(
        TWO_REGIONS,
        &format!("n4 leaving\nn7 south/a\n{shard}"),
        expect![[r#"
        s1@1.1.1 add n7, wait n7, remove n4: n4 is to leave
    "#]],
    );
    check(
        TWO_REGIONS,
        &format!("n4 leaving\n{shard}"),
        expect![[r#"
        s1@1.1.1 remove n4: n4 is to leave
    "#]],
    );
    check_with(
        &unbalanced(),
        &format!("{TWO_REGIONS}n4 removed\nn5 removed\nn6 leaving\ns1 c2 n1* n2 n3 l6"),
        expect![[r#"
            s1 not: n6 is to leave: no room
        "#]],
    );
    let view = view_of(&format!("{TWO_REGIONS}{shard}"), &unbalanced());
    assert_eq!(why_blocked(&view, &unbalanced(), Timestamp(1), NodeId(4)).ready, 1);
}

#[test]
fn the_learners_of_small_shards_do_not_wait_for_the_limits_of_nodes() {
    check_with(
        &PlacementConfig { outgoing_max: 1, ..unbalanced() },
        &format!(
            "{TWO_REGIONS}s1 c2 n1* n2 n3 size=50\ns2 c2 n1* n2 n3 size=50\n\
             s3 c2 n1* n2 n3 size=3\ns4 c2 n1* n2 n3 l5"
        ),
        expect![[r#"
            s1@1.1.1 add n4, wait n4: too few learners
            s3@1.1.1 add n6, wait n6, add n5, wait n5, add n4, wait n4: too few learners
            s4@1.1.1 add n6, wait n6, add n4, wait n4: too few learners
            s2 not: too few learners: limit of outgoing reached
        "#]],
    );
}

#[test]
fn paired_shards_do_not_merge() {
    let config = PlacementConfig { merges: true, ..unbalanced() };
    let text = format!(
        "{TWO_REGIONS}s1 c2 n1* n2 n3 l4 l5 l6 range=0..5\ns2 c2 n1* n2 n3 l4 l5 l6 range=5..9"
    );
    check_with(&config, &text, expect![""]);
    let asked = merge_left(&view_of(&text, &config), &config, Timestamp(1), ShardId(2));
    assert_eq!(asked, Some(Err(WhyNot::Paired)));
}

/// Whether the copy of a shard to n4 is cancelled. North has a spare node.
fn is_preempted(text: &str) -> bool {
    let (config, now) = (unbalanced(), Timestamp(1_000_000_000));
    let view = |text: &str| view_of(&format!("{TWO_REGIONS}n7 north/c\n{text}"), &config);
    let copy = crate::plan(&view("s1 c2 n1* n2 n3 size=50"), &config, now, 1).operators.remove(0);
    let mut view = view(text);
    view.start(copy);
    crate::preempted(&view, &config, now) == [ShardId(1)]
}

#[test]
fn a_copy_to_the_pair_gives_way_to_what_can_be_done_at_home() {
    assert!(!is_preempted("s1 c2 n1* n2 n3 l4 size=50"));
    assert!(is_preempted("n3 down\ns1 c2 n1* n2 n3 l4 size=50"));
    assert!(!is_preempted("n3 down\nn7 down\ns1 c2 n1* n2 n3 l4 size=50"), "no node is spare");
    assert!(!is_preempted("n5 down\ns1 c2 n1* n2 n3 l4 l5 size=50"), "that is in the pair");
    let anchors = unbalanced().split_anchors;
    assert!(!is_preempted(&format!("s1 c2 n1* n2 n3 l4 size=50 anchors={}", 2 * anchors)));
    assert!(is_preempted(&format!("s1 c2 n1* n2 n3 l4 size=50 anchors={}", 3 * anchors)));
}

#[test]
fn the_replacement_of_a_live_learner_is_not_cancelled() {
    let (config, now) = (unbalanced(), Timestamp(1_000_000_000));
    let view =
        |text: &str| view_of(&format!("{TWO_REGIONS}n7 north/c\nn8 south/a\n{text}"), &config);
    let crowded = view("s1 c2 n1* n2 n3 l4 l5 l8 size=50");
    let swap = crate::plan(&crowded, &config, now, 1).operators.remove(0);
    assert!(super::is_copy(&swap), "{swap}");
    let mut view = view("n3 down\ns1 c2 n1* n2 n3 l4 l5 l8 l6 size=50");
    view.start(swap);
    assert_eq!(crate::preempted(&view, &config, now), []);
}

#[test]
fn copies_to_the_pair_leave_a_quarter_of_each_limit_to_repairs() {
    let shards: String = (1..20).map(|shard| format!("s{shard} c2 n1* n2 n3 size=50\n")).collect();
    let copies = |operators_max, outgoing_max, incoming_max| {
        let config = PlacementConfig { operators_max, outgoing_max, incoming_max, ..unbalanced() };
        let view = view_of(&format!("{TWO_REGIONS}{shards}"), &config);
        let plan = crate::plan(&view, &config, Timestamp(1_000_000_000), 1);
        plan.operators.iter().filter(|operator| super::is_copy(operator)).count()
    };
    assert_eq!(
        [copies(8, 99, 99), copies(99, 4, 99), copies(99, 99, 4), copies(1, 1, 1)],
        [6, 3, 9, 1]
    );
}
