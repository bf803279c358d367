//! Where the replicas of a new shard go.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::NodeId;
use anchorhold_model::catalog::ClassKind;

use crate::{NodeView, PlacementConfig};

/// Where a new shard's voters may be.
#[derive(Clone, Copy, Debug, Default)]
pub struct Regions<'a> {
    /// The region that should lead, and that has all voters unless they span others. `None` is anywhere.
    pub home: Option<&'a str>,
    /// The regions that they span.
    pub span: Option<&'a BTreeSet<String>>,
}

impl<'a> Regions<'a> {
    /// Those of a class.
    pub fn of(kind: &'a ClassKind, home: Option<&'a str>) -> Self {
        Self {
            home,
            span: if let ClassKind::Spanned { regions } = kind { Some(regions) } else { None },
        }
    }
}

/// Chooses the voters of one new shard, the preferred first leader first.
///
/// Each voter goes to the zone that has the fewest of them so far, there to a steady node, to the one
/// with the fewest replicas, and the lowest id. The leader is a steady one: at home, and in the zone,
/// then on the node, that leads fewest. Voters that span three regions are an odd number, and no region has a
/// majority of five.
///
/// There are fewer voters than configured if there are too few nodes, and none if there is no node:
/// the caller decides whether that is enough.
fn place(nodes: &[NodeView], regions: Regions<'_>, config: &PlacementConfig) -> Vec<NodeId> {
    let is_abroad = |node: &NodeView| regions.home.is_some_and(|home| node.region != home);
    let is_candidate = |node: &&NodeView| {
        node.accepts_replicas
            && regions.span.map_or(!is_abroad(node), |span| span.contains(&node.region))
    };
    let is_spanned = regions.span.is_some();
    let voters = if is_spanned { config.voters_regional } else { config.voters };
    let mut free: Vec<&NodeView> = nodes.iter().filter(is_candidate).collect();
    let mut chosen: Vec<&NodeView> = Vec::with_capacity(voters);
    while chosen.len() < voters {
        let in_region = |node: &NodeView| {
            chosen.iter().filter(|other| is_spanned && other.region == node.region).count()
        };
        let in_zone =
            |node: &NodeView| chosen.iter().filter(|other| other.domain() == node.domain()).count();
        let allowed =
            free.iter().enumerate().filter(|(_, it)| !is_spanned || in_region(it) < voters / 2);
        let best = allowed.min_by_key(|(_, it)| {
            (in_region(it), in_zone(it), !it.is_steady, is_abroad(it), it.replicas, it.node_id)
        });
        let Some((best, _)) = best else { break };
        chosen.push(free.swap_remove(best));
    }
    // In two regions, an odd number would let one of them commit alone.
    let regions_used = BTreeSet::from_iter(chosen.iter().map(|node| &node.region)).len();
    if is_spanned && 2 < regions_used && chosen.len().is_multiple_of(2) {
        chosen.pop();
    }
    let mut leads_in_zone = BTreeMap::<_, u64>::new();
    for node in nodes {
        *leads_in_zone.entry(node.domain()).or_default() += u64::from(node.leaders);
    }
    let leader = chosen.iter().min_by_key(|it| {
        (!it.is_steady, is_abroad(it), leads_in_zone.get(&it.domain()), it.leaders, it.node_id)
    });
    let leader = leader.map(|node| node.node_id);
    let mut voters: Vec<NodeId> = chosen.iter().map(|node| node.node_id).collect();
    voters.sort_by_key(|node_id| (Reverse(Some(*node_id) == leader), *node_id));
    voters
}

/// Chooses the voters of several new shards, one after the other, each counting those before.
pub fn place_shards(
    nodes: &[NodeView],
    regions: Regions<'_>,
    config: &PlacementConfig,
    shards: usize,
) -> Vec<Vec<NodeId>> {
    let mut nodes = nodes.to_vec();
    let mut placements = Vec::with_capacity(shards);
    for _ in 0..shards {
        let voters = place(&nodes, regions, config);
        for node in &mut nodes {
            node.replicas += u32::from(voters.contains(&node.node_id));
            node.leaders += u32::from(voters.first() == Some(&node.node_id));
        }
        placements.push(voters);
    }
    placements
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{any_nodes, cases, parse};

    #[track_caller]
    fn check(nodes: &str, shards: usize, expected: Expect) {
        let placements =
            place_shards(&parse(nodes), Regions::default(), &PlacementConfig::default(), shards);
        let line = |voters: &Vec<NodeId>| {
            voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ") + "\n"
        };
        expected.assert_eq(&placements.iter().map(line).collect::<String>());
    }

    #[test]
    fn voters_go_to_three_zones_and_leaders_take_turns() {
        check(
            "n1 north/a\nn2 north/b\nn3 north/c",
            4,
            expect![[r#"
                n1 n2 n3
                n2 n1 n3
                n3 n1 n2
                n1 n2 n3
            "#]],
        );
    }

    #[test]
    fn within_a_zone_the_emptier_node_is_taken() {
        check(
            "n1 north/a replicas=9\nn2 north/a replicas=2\nn3 north/b\nn4 north/c",
            1,
            expect![[r#"
                n2 n3 n4
            "#]],
        );
    }

    #[test]
    fn a_fuller_zone_is_better_than_the_same_zone_twice() {
        check(
            "n1 north/a\nn2 north/a\nn3 north/b replicas=50\nn4 north/c replicas=70",
            1,
            expect![[r#"
                n1 n3 n4
            "#]],
        );
    }

    #[test]
    fn two_zones_share_three_voters() {
        check(
            "n1 north/a\nn2 north/a\nn3 north/b\nn4 north/b",
            3,
            expect![[r#"
                n1 n2 n3
                n4 n1 n2
                n3 n1 n4
            "#]],
        );
    }

    #[test]
    fn nodes_that_take_no_replicas_are_left_out() {
        check(
            "n1 north/a full\nn2 north/b\nn3 north/c",
            1,
            expect![[r#"
                n2 n3
            "#]],
        );
        assert_eq!(
            place(&parse("n1 north/a full"), Regions::default(), &PlacementConfig::default()),
            []
        );
    }

    #[test]
    fn leaders_are_spread_over_zones_before_nodes() {
        check(
            "n1 north/a leaders=2\nn2 north/b leaders=3\nn3 north/c\nn4 north/c leaders=4 full",
            1,
            expect![[r#"
                n1 n2 n3
            "#]],
        );
    }

    #[test]
    fn zones_of_another_region_are_other_zones() {
        let nodes = parse("n1 north/a\nn2 south/a\nn3 north/b\nn4 north/a");
        let config = PlacementConfig::default();
        assert_eq!(place(&nodes, Regions::default(), &config), [NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(
            place(&nodes, Regions { home: Some("north"), span: None }, &config),
            [NodeId(1), NodeId(3), NodeId(4)]
        );
    }

    /// The voters of a shard that spans three regions of these nodes, and is at home in the north.
    #[track_caller]
    fn check_spanned(nodes: &str, expected: &[u64]) {
        let span = ["north", "south", "east"].map(str::to_owned).into();
        let regions = Regions { home: Some("north"), span: Some(&span) };
        let voters = place(&parse(nodes), regions, &PlacementConfig::default());
        assert_eq!(Vec::from_iter(voters.iter().map(|node| node.0)), expected);
    }

    #[test]
    fn a_spanned_shard_begins_in_three_regions_and_with_a_live_leader() {
        let others = "n1 south/a\nn2 south/b\nn3 east/a\nn9 west/a";
        check_spanned(&format!("{others}\nn4 north/a\nn5 north/b\nn6 north/c"), &[4, 1, 2, 3, 5]);
        let silent = format!("{others}\nn4 north/a unsteady\nn5 north/b unsteady");
        check_spanned(&silent, &[1, 2, 3, 4, 5]);
        check_spanned(&format!("{silent}\nn6 east/b"), &[1, 2, 3, 4, 6]);
        // Four voters would not survive the loss of the region that has two.
        check_spanned(&format!("{others}\nn4 north/a\nn5 north/b full"), &[4, 1, 3]);
        check_spanned(&format!("{others}\nn4 north/a full\nn5 north/b full"), &[1, 2, 3]);
        check_spanned(
            "n1 south/a\nn2 south/b\nn3 east/a full\nn4 north/a\nn5 north/b",
            &[4, 1, 2, 5],
        );
        check_spanned("n1 south/a\nn3 east/a", &[1, 3]);
    }

    proptest! {
        #![proptest_config(cases(1_000))]

        #[test]
        fn voters_are_distinct_and_in_as_many_zones_as_there_are(
            nodes in any_nodes(), shards in 0_usize..20,
        ) {
            let config = PlacementConfig::default();
            let open: Vec<&NodeView> = nodes.iter().filter(|node| node.accepts_replicas).collect();
            let zones: BTreeSet<_> = open.iter().map(|node| node.domain()).collect();
            let by_id: BTreeMap<NodeId, &NodeView> =
                open.iter().map(|node| (node.node_id, *node)).collect();
            let placements = place_shards(&nodes, Regions::default(), &config, shards);
            prop_assert_eq!(placements.len(), shards);
            for voters in placements {
                let distinct: BTreeSet<&NodeId> = voters.iter().collect();
                prop_assert_eq!(distinct.len(), voters.len());
                prop_assert_eq!(voters.len(), open.len().min(config.voters));
                let used: BTreeSet<_> = voters.iter().map(|id| by_id[id].domain()).collect();
                prop_assert_eq!(used.len(), zones.len().min(voters.len()));
            }
        }

        #[test]
        fn order_of_the_nodes_does_not_matter(nodes in any_nodes(), shards in 0_usize..8) {
            let config = PlacementConfig::default();
            let mut reversed = nodes.clone();
            reversed.reverse();
            prop_assert_eq!(
                place_shards(&nodes, Regions::default(), &config, shards),
                place_shards(&reversed, Regions::default(), &config, shards)
            );
        }

        #[test]
        fn empty_equal_zones_are_filled_evenly(
            nodes_per_zone in 1_u64..4, zones in 3_u64..5, shards in 1_usize..30,
        ) {
            let text: Vec<String> = (0..zones * nodes_per_zone)
                .map(|index| format!("n{} north/z{}", index + 1, index % zones))
                .collect();
            let placements = place_shards(
                &parse(&text.join("\n")), Regions::default(), &PlacementConfig::default(), shards,
            );
            let mut counts = BTreeMap::new();
            let mut leaders = BTreeMap::new();
            for node in 1..=zones * nodes_per_zone {
                counts.insert(NodeId(node), 0);
                leaders.insert(node % zones, 0);
            }
            for voters in &placements {
                *leaders.get_mut(&(voters[0].0 % zones)).unwrap() += 1;
                for voter in voters {
                    *counts.get_mut(voter).unwrap() += 1;
                }
            }
            let spread = |counts: Vec<i32>| {
                counts.iter().max().unwrap() - counts.iter().min().unwrap()
            };
            prop_assert!(spread(counts.values().copied().collect()) <= 2, "{counts:?}");
            prop_assert!(spread(leaders.values().copied().collect()) <= 2, "{leaders:?}");
        }
    }
}
