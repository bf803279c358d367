//! Whether the nodes that answer can carry a change of regions: enough zones, and working links
//! between the regions.

use std::collections::BTreeSet;

use anchorhold_model::catalog::{ClassKind, NodeRecord, RegionChange, Wish};
use anchorhold_proto::{Failure, Reason};
use futures::future::try_join_all;

use crate::core::Core;
use crate::core::regions::nodes_in;
use crate::scheduler::cluster_status::Poll;
use crate::scheduler::round_trip;

/// Checks a change that the catalog would accept.
pub(super) async fn check(core: &Core, region: &str, change: &RegionChange) -> Result<(), Failure> {
    let config = core.placement.planning(&core.catalog().scheduler);
    let checked = match change {
        RegionChange::CreateClass | RegionChange::Pin => Ok(()),
        RegionChange::Pair { pair } => {
            check_zones(&core.poll().await, [region, pair], config.voters)
        }
        RegionChange::SwitchOver { to } => check_switchover(core, region, to, config.voters).await,
        RegionChange::Unset => check_unset(&core.poll().await, region, config.voters),
        RegionChange::Span { others } => {
            let others = others.iter().map(String::as_str);
            let regions: Vec<&str> = std::iter::once(region).chain(others).collect();
            let survey = core.poll().await;
            match check_span(&survey, &regions, config.voters_regional) {
                Ok(()) => check_links(core, &survey, &regions).await,
                refused => refused,
            }
        }
    };
    checked.map_err(|reason| Failure::new(Reason::RegionChangeImpossible, reason))
}

async fn check_switchover(
    core: &Core,
    region: &str,
    to: &str,
    voters: usize,
) -> Result<(), String> {
    let survey = core.poll().await;
    let class = survey.catalog.class_of_region(region);
    let from = class.and_then(|class| class.home.as_deref()).unwrap_or(region);
    if live_nodes(&survey, from).next().is_none() {
        return Err(format!(
            "{from} does not answer, and a switchover needs both regions. If it is lost, see \
             `anchorhold region failover {from}`"
        ));
    }
    // Only the target needs all its zones: a region that has lost one can still be evacuated.
    check_zones(&survey, [to], voters)?;
    check_links(core, &survey, &[from, to]).await
}

/// Each region must be able to hold its own shards, and no switchover may be under way.
fn check_unset(survey: &Poll, region: &str, voters: usize) -> Result<(), String> {
    // A silent node may hold the only copy, and would go on believing in the pair.
    if let Some(silent) = survey.nodes().find(|node| !survey.is_up(node.node_id)) {
        return Err(format!("{} does not answer: start or decommission it", silent.node_id));
    }
    let (catalog, shards) = (&survey.catalog, survey.shards());
    let pair = catalog.regions.get(region).and_then(|record| record.pair.as_deref());
    for name in std::iter::once(region).chain(pair) {
        let Some(class) = catalog.class_of_region(name) else { continue };
        let own = || shards.iter().map(|it| &it.descriptor).filter(|it| it.class == class.class_id);
        if own().next().is_none()
            || matches!(class.kind, ClassKind::Zonal | ClassKind::Pinned { .. })
        {
            continue;
        }
        let mut voting = own().flat_map(|shard| shard.voters());
        if pair.is_some() && voting.any(|voter| survey.region_of(voter.node_id) != Some(name)) {
            return Err(format!("the switchover to {name} is not complete: wait for it"));
        }
        let zones: BTreeSet<&str> = live_nodes(survey, name).map(|it| it.zone.as_str()).collect();
        if zones.len() < voters {
            let count = zones.len();
            return Err(format!(
                "{name} has too few zones: to hold its shards alone it needs a live node in \
                 {voters} zones, and it has one in {count}"
            ));
        }
    }
    Ok(())
}

/// The nodes of a region that answer and are not being decommissioned.
fn live_nodes<'a>(survey: &'a Poll, region: &'a str) -> impl Iterator<Item = &'a NodeRecord> {
    let nodes = nodes_in(&survey.catalog, region);
    nodes.filter(|node| survey.is_up(node.node_id) && node.wish != Wish::Leave)
}

/// Each region of a pair must be able to hold all voters of a shard, one in each zone.
fn check_zones<const N: usize>(
    survey: &Poll,
    regions: [&str; N],
    voters: usize,
) -> Result<(), String> {
    for region in regions {
        let zones: BTreeSet<&str> =
            live_nodes(survey, region).map(|node| node.zone.as_str()).collect();
        if zones.is_empty() {
            return Err(format!("{region} does not answer"));
        }
        if zones.len() < voters {
            let names = zones.into_iter().collect::<Vec<_>>().join(", ");
            return Err(format!(
                "{region} has too few zones: each region of a pair needs a live node in {voters} \
                 zones, and it has them only in {names}"
            ));
        }
    }
    Ok(())
}

/// The voters must fit into the regions so that none holds a majority.
fn check_span(survey: &Poll, regions: &[&str], voters: usize) -> Result<(), String> {
    let live = |region: &&str| live_nodes(survey, region).count();
    if let Some(silent) = regions.iter().find(|region| live(region) == 0) {
        return Err(format!("{silent} does not answer"));
    }
    let per_region_max = voters / 2;
    if voters <= regions.iter().map(|region| live(region).min(per_region_max)).sum() {
        return Ok(());
    }
    let counts = regions.iter().map(|region| format!("{region} has {}", live(region)));
    Err(format!(
        "too few live nodes: a span needs {voters}, counting at most {per_region_max} in each \
         region; {}",
        counts.collect::<Vec<_>>().join(", ")
    ))
}

/// Each two regions must reach each other.
async fn check_links(core: &Core, survey: &Poll, regions: &[&str]) -> Result<(), String> {
    let mut checks = Vec::new();
    for (position, from) in regions.iter().enumerate() {
        for to in &regions[position + 1..] {
            checks.push(check_link(core, survey, from, to));
        }
    }
    try_join_all(checks).await.map(drop)
}

async fn check_link(core: &Core, survey: &Poll, from: &str, to: &str) -> Result<(), String> {
    let node_in = |region| live_nodes(survey, region).next().map(|node| node.node_id);
    let unreachable = || format!("{from} cannot reach {to}");
    let (one, other) = node_in(from).zip(node_in(to)).ok_or_else(unreachable)?;
    round_trip::between(core, one, other).await.map(drop).ok_or_else(unreachable)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_model::NodeId;

    use super::*;
    use crate::scheduler::cluster_status::tests::poll;

    /// A cluster with a node that answers in each (region, zone).
    fn cluster(places: &[(&str, &str)]) -> Poll {
        let mut found = poll(&[1]);
        let (record, report) = (&found.catalog.nodes[&NodeId(1)], &found.reports[&NodeId(1)]);
        let (record, report) = (record.clone(), report.clone());
        for (node_id, (region, zone)) in (10..).map(NodeId).zip(places) {
            let (region, zone) = ((*region).to_owned(), (*zone).to_owned());
            let node = NodeRecord { node_id, region, zone, ..record.clone() };
            Arc::make_mut(&mut found.catalog).nodes.insert(node_id, node);
            found.reports.insert(node_id, report.clone());
        }
        found
    }

    #[test]
    fn a_pair_needs_a_live_node_in_enough_zones_of_each_region() {
        let mut found = cluster(&[("n", "a"), ("n", "b"), ("s", "a"), ("s", "a"), ("s", "b")]);
        assert_eq!(check_zones(&found, ["n", "s"], 2), Ok(()));
        found.reports.remove(&NodeId(14));
        let reason = check_zones(&found, ["n", "s"], 2).unwrap_err();
        assert!(reason.starts_with("s has too few zones"), "{reason}");
        found.reports.clear();
        assert_eq!(check_zones(&found, ["n", "s"], 2).unwrap_err(), "n does not answer");
    }

    #[test]
    fn a_span_needs_two_two_and_one_nodes() {
        let check = |regions: &[&str]| {
            let places: Vec<_> = regions.iter().map(|region| (*region, "a")).collect();
            check_span(&cluster(&places), &["n", "s", "e"], 5)
        };
        assert_eq!(check(&["n", "n", "s", "s", "e"]), Ok(()));
        let reason = check(&["n", "n", "n", "s", "e"]).unwrap_err();
        assert!(reason.ends_with("n has 3, s has 1, e has 1"), "{reason}");
        assert_eq!(check(&["n", "n", "n", "s", "s"]).unwrap_err(), "e does not answer");
    }
}
