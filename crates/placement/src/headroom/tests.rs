//! Clusters as text, and what their loss or the leaving of a node would mean.

use std::fmt::Write;

use anchorhold_model::Timestamp;
use expect_test::{Expect, expect};

use crate::headroom::{headroom, why_blocked, why_leading};
use crate::plan::tests::{SIX, TWO_REGIONS};
use crate::testing::view_of;
use crate::{PlacementConfig, WhyNot};

#[track_caller]
fn check_headroom(text: &str, expected: Expect) {
    let config = PlacementConfig::default();
    let mut out = String::new();
    for zone in headroom(&view_of(text, &config), &config) {
        writeln!(
            out,
            "{}/{} leaders {} rebuilt {} load {} disk {} {:?}",
            zone.region,
            zone.zone,
            zone.leaders,
            zone.bytes >> 20,
            zone.load_permille,
            zone.disk_permille,
            zone.risks
        )
        .unwrap();
    }
    expected.assert_eq(&out);
}

#[test]
fn headroom_tells_what_each_zone_s_loss_would_do() {
    check_headroom(
        &format!("{SIX}s1 c1 n1* n2 n3 size=40\ns2 c1 n4 n5* n4 size=10"),
        expect![[r#"
            north/a leaders 1 rebuilt 63 load 0 disk 39 [Quorum { shards: 1 }]
            north/b leaders 1 rebuilt 52 load 0 disk 39 []
            north/c leaders 0 rebuilt 41 load 0 disk 39 []
        "#]],
    );
}

#[test]
fn a_zone_whose_replicas_nobody_else_can_take_needs_no_room() {
    check_headroom(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north\ns1 c1 n1* n2 n3 size=650",
        expect![[r#"
            north/a leaders 1 rebuilt 0 load 0 disk 651 []
            north/b leaders 0 rebuilt 0 load 0 disk 651 []
            north/c leaders 0 rebuilt 0 load 0 disk 651 []
        "#]],
    );
}

#[test]
fn a_voter_that_lacks_much_keeps_no_quorum() {
    let check = |lag: u64, expected| {
        let nodes = "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north";
        check_headroom(&format!("{nodes}\ns1 c1 n1* n2 n3 size=10 lag2={lag}"), expected);
    };
    check(
        5_000,
        expect![[r#"
            north/a leaders 1 rebuilt 0 load 0 disk 11 [Quorum { shards: 1 }]
            north/b leaders 0 rebuilt 0 load 0 disk 11 []
            north/c leaders 0 rebuilt 0 load 0 disk 11 [Quorum { shards: 1 }]
        "#]],
    );
    // As it may follow a busy leader.
    check(
        500,
        expect![[r#"
            north/a leaders 1 rebuilt 0 load 0 disk 11 []
            north/b leaders 0 rebuilt 0 load 0 disk 11 []
            north/c leaders 0 rebuilt 0 load 0 disk 11 []
        "#]],
    );
}

/// The zones that cannot be lost, with so many zones of one node in north, south and east.
fn zones_at_risk(zones: [usize; 3], class: &str, replicas: &str) -> Vec<String> {
    let (mut text, mut node) = (String::new(), 0);
    for (region, count) in ["north", "south", "east"].into_iter().zip(zones) {
        for zone in &["a", "b", "c"][..count] {
            node += 1;
            writeln!(text, "n{node} {region}/{zone}").unwrap();
        }
    }
    writeln!(text, "c1 {class}\ns1 c1 {replicas} size=750").unwrap();
    let config = PlacementConfig::default();
    let all = headroom(&view_of(&text, &config), &config);
    let at_risk = all.iter().filter(|zone| !zone.risks.is_empty());
    at_risk.map(|zone| format!("{}/{}", zone.region, zone.zone)).collect()
}

const SPANNED: &str = "spanned home=north within=north,south,east";

#[test]
fn each_topology_of_the_manual_may_lose_any_zone() {
    for (zones, class, replicas) in [
        ([3, 0, 0], "zonal home=north", "n1* n2 n3"),
        ([3, 1, 0], "zonal home=north", "n1* n2 n3"),
        ([3, 3, 0], "pinned home=south within=south", "n4* n5 n6"),
        ([3, 3, 0], "paired home=north pair=south", "n1* n2 n3 l4 l5 l6"),
        ([2, 2, 1], SPANNED, "n1* n2 n3 n4 n5"),
        ([1, 2, 2], SPANNED, "n1* n2 n3 n4 n5"),
        ([3, 3, 3], SPANNED, "n1* n2 n4 n5 n7"),
    ] {
        let at_risk = zones_at_risk(zones, class, replicas);
        assert!(at_risk.is_empty(), "{zones:?} {class}: {at_risk:?}");
    }
}

#[test]
fn a_region_s_only_zone_is_needed_for_what_other_regions_cannot_take() {
    assert_eq!(zones_at_risk([2, 2, 1], "zonal home=east", "n5*"), ["east/a"]);
    assert_eq!(zones_at_risk([1, 2, 2], SPANNED, "n1* n2 n3 n4 n5 load=39000"), ["north/a"]);
}

#[track_caller]
fn check_blocked(text: &str, node: u64, expected: Expect) {
    let config = PlacementConfig::default();
    let view = view_of(text, &config);
    let node_id = anchorhold_model::NodeId(node);
    let departure = why_blocked(&view, &config, Timestamp(1_000_000_000), node_id);
    let mut out = format!(
        "replicas {} moving {} ready {}\n",
        departure.replicas, departure.moving, departure.ready
    );
    for blocked in departure.blocked {
        writeln!(out, "{} {:?}: {}", blocked.count, blocked.shards, blocked.why.remedy()).unwrap();
    }
    expected.assert_eq(&out);
}

#[test]
fn a_node_that_cannot_leave_is_told_why() {
    // Of three that leave at once, the leader's replica goes first.
    check_blocked(
        &format!(
            "{}s1 c1 n1* n2 n3",
            SIX.replace("n1 north/a", "n1 north/a leaving")
                .replace("n2 north/b", "n2 north/b leaving")
                .replace("n3 north/c", "n3 north/c leaving")
        ),
        1,
        expect![[r#"
            replicas 1 moving 0 ready 1
        "#]],
    );
    check_blocked(
        &format!("{SIX}s1 c1 n1* n2 n3\ns2 c1 n1* n5 n3"),
        3,
        expect![[r#"
        replicas 2 moving 0 ready 2
    "#]],
    );
    check_blocked(
        "n1 north/a\nn2 north/b\nn3 north/c\nc1 zonal home=north\ns1 c1 n1* n2 n3\ns2 c1 n1 n2 n3",
        3,
        expect![[r#"
            replicas 2 moving 0 ready 0
            1 [ShardId(2)]: wait
            1 [ShardId(1)]: add a node with `anchorhold start --join`, bring one back, or free disk space
        "#]],
    );
    check_blocked(
        &format!("{TWO_REGIONS}s1 c3 n1* n2 n3\nn2 suspect\ns2 c9 n1* n3"),
        3,
        expect![[r#"
            replicas 2 moving 0 ready 0
            1 [ShardId(2)]: wait until the catalog has reached this node, then ask again
            1 [ShardId(1)]: add a node in the region that the shard is pinned to
        "#]],
    );
}

#[test]
fn a_drain_is_blocked_by_leaderships_only() {
    let config = PlacementConfig::default();
    let check = |others: &str, leader: &str| {
        let text = format!(
            "n1 north/a draining\nn2 north/b {others}\nn3 north/c {others}\nc1 zonal home=north\n\
             s1 c1 {leader} n3"
        );
        let node_id = anchorhold_model::NodeId(1);
        let found = why_leading(&view_of(&text, &config), &config, Timestamp(1_000_000), node_id);
        (found.replicas, found.ready, found.blocked.first().map(|blocked| blocked.why))
    };
    assert_eq!(check("", "n1 n2*"), (1, 0, None));
    assert_eq!(check("", "n1* n2"), (1, 1, None));
    assert_eq!(check("draining", "n1* n2"), (1, 0, Some(WhyNot::NoLeaderTarget)));
}
