use anchorhold_model::{ShardId, Timestamp};
use expect_test::expect;

use crate::plan::tests::{SIX, check_with};
use crate::testing::view_of;
use crate::{PlacementConfig, Reason, Refusal, WhyNot, plan};

/// Nodes between which no replica can be moved for balance.
const NODES: &str = "
n1 north/a capacity=9000
n2 north/b capacity=9000
n3 north/c capacity=9000
c1 zonal home=north
";

#[test]
fn small_neighbours_merge_only_if_asked_and_on_the_same_nodes() {
    let shards = "s1 c1 n1* n2 n3 size=1 range=0..5\ns2 c1 n1 n2* n6 size=1 range=5..9\n\
                  s3 c1 n4 n5 n6* size=30 range=9..";
    // A band of all: nothing is moved for balance.
    let off = PlacementConfig { balance_band_permille: 1_000, ..PlacementConfig::default() };
    check_with(&off, &format!("{SIX}{shards}"), expect![""]);
    let on = PlacementConfig { merges: true, ..off };
    check_with(
        &on,
        &format!("{SIX}{shards}"),
        expect![[r#"
            s2@1.1.1 add n3, wait n3, voters +n3 -n6, remove n6, merge into s1: small neighbours
        "#]],
    );
}

#[test]
fn a_merge_that_was_canceled_is_not_begun_again_at_once() {
    let config = PlacementConfig {
        merges: true,
        balance_band_permille: 1_000,
        ..PlacementConfig::default()
    };
    let shards = "s1 c1 n1* n2 n3 size=1 range=0..5\n\
                  s2 c1 n1 n2* n3 size=1 range=5.. rests=1000000001";
    check_with(
        &config,
        &format!("{SIX}{shards}"),
        expect![[r#"
            s2 not: resting
        "#]],
    );
}

#[test]
fn nothing_is_merged_while_anything_is_repaired() {
    let shards = "s1 c1 n1* n2 n3 size=1 range=0..5\ns2 c1 n1 n2* n3 size=1 range=5..9\n\
                  s3 c1 n4* n5 n6 size=30 range=9..";
    let config = PlacementConfig {
        merges: true,
        balance_band_permille: 1_000,
        ..PlacementConfig::default()
    };
    let merged = expect![[r#"
        s2@1.1.1 merge into s1: small neighbours
    "#]];
    check_with(&config, &format!("{SIX}{shards}"), merged);
    // Elsewhere a replica's vote is lost.
    let lost = shards.replace("n5 n6", "n5! n6");
    let view = view_of(&format!("{SIX}{lost}"), &config);
    let plan = plan(&view, &config, Timestamp(1_000_000_000), 1);
    assert!(plan.operators.iter().any(|operator| operator.shard_id == ShardId(3)), "{plan:?}");
    assert!(plan.operators.iter().all(|operator| operator.merges_into().is_none()), "{plan:?}");
    let refused =
        Refusal { shard_id: ShardId(2), need: Some(Reason::Merge), why: WhyNot::Recovering };
    assert!(plan.refusals.contains(&refused), "{plan:?}");
}

#[test]
fn a_merge_that_is_asked_for_needs_a_left_neighbour_and_no_other_change() {
    let shards = "s1 c1 n1* n2 n3 size=900 range=0..5\ns2 c1 n4 n2* n3 size=900 range=5..9\n\
                  s3 c2 n1* n2 n3 size=1 range=9..";
    let config = PlacementConfig::default();
    let view = view_of(&format!("{SIX}c2 zonal home=north\n{shards}"), &config);
    let now = Timestamp(1_000_000_000);
    let asked = |shard| crate::merge_left(&view, &config, now, ShardId(shard));
    let operator = asked(2).unwrap().unwrap();
    assert_eq!(
        operator.to_string(),
        "s2@1.1.1 add n1, wait n1, voters +n1 -n4, remove n4, merge into s1: small neighbours"
    );
    assert!(asked(1).is_none() && asked(3).is_none() && asked(9).is_none());
    // Each account's shards are its own.
    let border = 1_u128 << 96;
    let text = format!(
        "{SIX}s1 c1 n1* n2 n3 size=1 range=0..{border}\ns2 c1 n1* n2 n3 size=1 range={border}.."
    );
    let both = PlacementConfig { merges: true, ..PlacementConfig::default() };
    let view = view_of(&text, &both);
    assert!(crate::merge_left(&view, &both, now, ShardId(2)).is_none());
    let plan = plan(&view, &both, now, 1);
    assert!(plan.operators.iter().all(|operator| operator.merges_into().is_none()), "{plan:?}");
    // Nobody stays, or who stays may not lead: a newcomer leads before the last one goes.
    let operator_of = |shards: &str| {
        let view = view_of(&format!("{SIX}{shards}"), &config);
        crate::merge_left(&view, &config, now, ShardId(2)).unwrap().map(|op| op.to_string())
    };
    assert_eq!(
        operator_of("s1 c1 n1* n2 n3 range=0..5\ns2 c1 n4* n5 n6 range=5..9").unwrap(),
        "s2@1.1.1 add n1, add n2, add n3, wait n1, wait n2, wait n3, voters +n1 +n2 +n3 -n5 -n6, \
         lead n1, voters -n4, remove n4, remove n5, remove n6, merge into s1: small neighbours"
    );
    // What a shard needs for itself comes first.
    assert!(operator_of("s1 c1 n1* n2 n3 range=0..5\ns2 c1 n1* n2 n3! range=5..9").is_err());
}

#[test]
fn by_default_only_the_schedulers_own_splits_are_undone() {
    let shards = "s1 c1 n1* n2 n3 size=1 range=0..5\ns2 c1 n1 n2* n3 size=1 range=5..9\n\
                  s3 c1 n1 n2 n3* size=1 range=9..";
    let merged = |merges_max: usize, marked: u64| {
        let config = PlacementConfig {
            merges_max,
            balance_band_permille: 1_000,
            ..PlacementConfig::default()
        };
        let mut view = view_of(&format!("{NODES}{shards}"), &config);
        view.allow_merge(ShardId(marked));
        let planned = plan(&view, &config, Timestamp(1_000_000_000), 1);
        let merge = planned.operators.iter().find(|it| it.reason == Reason::Merge);
        merge.map(|operator| operator.shard_id.0)
    };
    assert_eq!([1, 2, 3].map(|marked| merged(4, marked)), [None, Some(2), Some(3)]);
    assert_eq!(merged(0, 2), None);
}

#[test]
fn a_map_counts_a_sixteenth_for_splits_and_merges() {
    let config = PlacementConfig {
        merges: true,
        balance_band_permille: 1_000,
        ..PlacementConfig::default()
    };
    for (size, expected) in [
        ("size=65", Some(Reason::SplitSize)),
        ("size=1000 maps=999", None),
        ("size=1000 maps=990", Some(Reason::SplitSize)),
        ("size=1040 maps=1040", Some(Reason::SplitSize)),
        ("size=330 maps=330", None),
        ("size=300 maps=299", Some(Reason::Merge)),
        ("size=300 maps=unknown", None),
        ("size=1040 maps=unknown", Some(Reason::SplitSize)),
    ] {
        let text = format!(
            "{NODES}s1 c1 n1* n2 n3 size=1 range=0..5\ns2 c1 n1 n2* n3 {size} anchors=999 range=5..9"
        );
        let planned = plan(&view_of(&text, &config), &config, Timestamp(1_000_000_000), 1);
        let mut reasons = planned.operators.iter().map(|operator| operator.reason);
        let found = reasons.find(|reason| matches!(reason, Reason::SplitSize | Reason::Merge));
        assert_eq!(found, expected, "{size}");
    }
}
