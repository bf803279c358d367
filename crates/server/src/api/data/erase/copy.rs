//! Waits until an erasure would outlast a region failover.
//!
//! A failover keeps the longest log of each shard in the surviving region, and a replica applies only what
//! its log has synced. So one replica in each region of the pair must have applied the deletes, and one
//! catalog replica the block and the record. Positions are compared, and no clocks.
//!
//! No delete reaches a stale copy, so the account's stale copies must be gone too.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_consensus::{PeerTimeout, StaleCopies};
use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{AccountNumber, Epoch, KeyRange, NodeId, ShardId};
use anchorhold_proto::failure::METADATA_REGION;
use anchorhold_proto::{Failure, Reason};

use crate::api::middleware::Call;
use crate::core::regions::nodes_in;
use crate::report::ReplicaReport;
use crate::scheduler::cluster_status::{Poll, REPORT_TIMEOUT};

/// How long one call waits for the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// The first pause between two polls. Each further one is twice as long.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where a shard stood when it had no anchor of the subject left.
#[derive(Clone, Copy)]
pub(super) struct ErasedShard {
    pub(super) shard: ShardId,
    pub(super) epoch: Epoch,
    pub(super) revision: u64,
}

/// Waits until the regions that could take over hold the shards' deletes, and the catalog as it is here.
///
/// # Errors
/// ERASURE_NOT_COPIED if one of them does not confirm that in time.
pub(super) async fn wait(call: &Call, shards: &[ErasedShard]) -> Result<(), Failure> {
    let (core, catalog) = (&call.core, call.core.catalog());
    let of_shards = regions_of_account(&catalog, call.account()?);
    let mut lagging = &of_shards | &regions_of_catalog(&catalog, &core.host.catalog_voters());
    // A region that was failed over has no node, and its next copy is made from the erased state.
    lagging.retain(|region| nodes_in(&catalog, region).next().is_some());
    let catalog_index = core.host.catalog_replica().status().applied_index;
    let until = core.deadline(COPY_TIMEOUT.min(call.deadline.remaining() * 3 / 4));
    let mut pause = POLL_INTERVAL;
    while !lagging.is_empty() {
        let mut others = Vec::new();
        for region in &lagging {
            others.extend(nodes_in(&catalog, region).map(|node| node.node_id));
        }
        let nodes = others.clone();
        others.retain(|node| *node != core.place.node);
        let timeout = PeerTimeout::capped(REPORT_TIMEOUT, until.remaining());
        let survey = core.poll_of(core.catalog(), others, timeout).await;
        let stale = regions_with_stale_copies(call, &survey, nodes).await?;
        lagging.retain(|region| {
            let shards = if of_shards.contains(region) { shards } else { &[] };
            stale.contains(region) || !holds(&survey, region, catalog_index, shards)
        });
        match lagging.first() {
            Some(region) if until.remaining() <= POLL_INTERVAL => return Err(not_copied(region)),
            Some(_) => tokio::time::sleep(pause.min(until.remaining() / 2)).await,
            None => {}
        }
        pause = COPY_TIMEOUT.min(pause * 2);
    }
    Ok(())
}

/// The regions in which one of these nodes may have a stale copy of the account's keys. A silent node is not
/// asked: it removes its copy when it returns.
async fn regions_with_stale_copies(
    call: &Call,
    survey: &Poll,
    mut nodes: Vec<NodeId>,
) -> Result<BTreeSet<String>, Failure> {
    nodes.retain(|node| survey.reports.contains_key(node));
    let keys = KeyRange::of_account(call.account()?);
    let answers = StaleCopies(&call.core.host).collect(&nodes, keys).await;
    let may_have = nodes.iter().zip(answers).filter(|(_, copies)| {
        copies.as_ref().is_none_or(|copies| copies.iter().any(|copy| copy.is_stale))
    });
    Ok(may_have.filter_map(|(node, _)| survey.region_of(*node)).map(str::to_owned).collect())
}

fn not_copied(region: &str) -> Failure {
    let message = format!(
        "the subject is blocked and its anchors are deleted, but region {region} has not confirmed \
         that, so a failover to it may bring them back: erase the subject again when `anchorhold \
         region status --check` passes, or after the failover"
    );
    Failure::new(Reason::ErasureNotCopied, message).with(METADATA_REGION, region)
}

/// Both regions of a paired account: during a switchover either may hold the voters.
fn regions_of_account(catalog: &CatalogState, account: AccountNumber) -> BTreeSet<String> {
    let pair = || {
        let class = catalog.classes.get(&catalog.accounts.get(&account)?.class)?;
        Some([class.copy_region()?.to_owned(), class.home.clone()?])
    };
    pair().into_iter().flatten().collect()
}

/// The pair of a region without which the catalog has no quorum. Its failover concerns all accounts.
fn regions_of_catalog(catalog: &CatalogState, voters: &BTreeSet<NodeId>) -> BTreeSet<String> {
    let needed = catalog.regions.values().filter(|region| {
        let here = nodes_in(catalog, &region.name).filter(|node| voters.contains(&node.node_id));
        voters.len() <= 2 * here.count()
    });
    needed.filter_map(|region| region.pair.clone()).collect()
}

/// Whether a region has applied the catalog up to an index, and each shard up to its erasure.
fn holds(survey: &Poll, region: &str, catalog_index: Option<u64>, shards: &[ErasedShard]) -> bool {
    let any = |shard: ShardId, is_far_enough: &dyn Fn(&ReplicaReport) -> bool| {
        nodes_in(&survey.catalog, region)
            .filter_map(|node| survey.reports.get(&node.node_id)?.replicas.get(&shard))
            .any(|it| !it.stopped && it.problem.is_none() && is_far_enough(it))
    };
    // A parent that lacks its last split would keep its child's keys, with the rows from before.
    let bounds = |epoch: Epoch| (epoch.incarnation, epoch.version);
    any(ShardId::CATALOG, &|it| catalog_index <= it.applied_index)
        && shards.iter().all(|erased| {
            any(erased.shard, &|it| {
                bounds(erased.epoch) <= bounds(it.descriptor.epoch)
                    && erased.revision <= it.revision
            })
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::cluster_status::tests::poll;

    #[test]
    fn a_region_holds_an_erasure_with_the_record_the_deletes_and_the_splits_before_them() {
        let found = poll(&[3]);
        let erased = ErasedShard { shard: ShardId(1), epoch: Epoch::FIRST, revision: 1 };
        assert!(holds(&found, "here", Some(9), &[erased]));
        assert!(!holds(&found, "here", Some(10), &[erased]));
        assert!(!holds(&found, "far", Some(9), &[erased]));
        let split = Epoch { version: Epoch::FIRST.version + 1, ..Epoch::FIRST };
        for ahead in [
            ErasedShard { revision: 2, ..erased },
            ErasedShard { epoch: split, ..erased },
            ErasedShard { shard: ShardId(2), ..erased },
        ] {
            assert!(!holds(&found, "here", Some(9), &[erased, ahead]));
        }
    }
}
