//! The last sync time: every write acknowledged before it is in the paired region's copy.
//!
//! A replica's time is the later of two, less `consensus.clock_offset_ms_max`:
//!
//! - Its shard time. The entry with that stamp was appended after every write acknowledged before.
//! - The last time before a poll in which a majority of its voters reported no entry beyond its
//!   applied index ([`poll`]). This covers idle shards and wakes none.
//!
//! A key's time is that of the best replica that claims the key, an account's that of its worst
//! key ([`Copies`]). `docs/internals/regions.md` gives the argument.

mod copies;
pub(crate) mod gauges;
pub(crate) mod poll;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{Replica, StaleCopies};
use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{NodeId, ShardDescriptor, ShardId, Timestamp};
use futures::future::{join, join_all};

pub(crate) use self::copies::{Copies, Summary};
use crate::core::Core;
use crate::core::regions::nodes_in;
use crate::protocol::{NodeReply, NodeRequest, ReplicaSync};

/// Longest wait for a node's answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks nodes for the last sync times of all their replicas. Silent nodes count as holding none.
pub(crate) async fn collect(core: &Arc<Core>, nodes: &[NodeId]) -> Copies {
    let answers = join_all(nodes.iter().map(|node| async move {
        if *node == core.place.node {
            return (*node, report(core));
        }
        match core.ask_node(*node, &NodeRequest::SyncTimes, ASK_TIMEOUT).await {
            Ok(NodeReply::SyncTimes(replicas)) => (*node, replicas),
            Ok(_) | Err(_) => (*node, Vec::new()),
        }
    }));
    Copies::new(answers.await, &core.catalog(), core.host.config().clock_offset_ms_max)
}

/// As [`collect`], from the nodes of a region that keeps a copy.
///
/// A switchover makes the old home the copy at once, while its replicas still vote. Until a shard's voters
/// have moved, either region may be the one that lags, and the earlier time counts.
pub(crate) async fn collect_in(core: &Arc<Core>, catalog: &CatalogState, region: &str) -> Copies {
    let ids = |region| Vec::from_iter(nodes_in(catalog, region).map(|node| node.node_id));
    let nodes = ids(region);
    let is_switching = |shard: &&ShardDescriptor| {
        catalog.classes.get(&shard.class).is_some_and(|class| class.copy_region() == Some(region))
            && shard.voters().any(|voter| nodes.contains(&voter.node_id))
    };
    let switching: Vec<_> = catalog.shards.values().filter(is_switching).collect();
    let pair = catalog.regions.get(region).and_then(|record| record.pair.as_deref());
    let others = pair.filter(|_| !switching.is_empty()).map(ids).unwrap_or_default();
    let (mut copies, in_pair) = join(collect(core, &nodes), collect(core, &others)).await;
    for shard in switching {
        copies.limit(shard.range, in_pair.range_time(shard.range));
    }
    copies
}

/// The last sync times of the replicas and stale copies here that a failover could use, the catalog's
/// included.
pub(crate) fn report(core: &Core) -> Vec<ReplicaSync> {
    let offset_ms = core.host.config().clock_offset_ms_max;
    let confirmed = core.sync.confirmed.lock().clone();
    let sync = |replica: Arc<Replica>| {
        let (shard, state) = (replica.shard_id(), replica.state());
        let is_catalog = shard == ShardId::CATALOG;
        let stamp = if is_catalog { core.catalog().counters.time } else { state.shard_time };
        let is_usable = replica.has_begun() && !replica.is_stopped() && replica.fence().is_none();
        // The writes to a retired shard's keys go to the shards that replace it.
        if !is_usable || state.retired || !is_catalog && !replica.is_member() {
            return None;
        }
        let confirmed = confirmed.get(&(shard, replica.replica_id())).copied();
        let time = sync_time(stamp, confirmed, core.host.common_wall(), offset_ms);
        Some(ReplicaSync { shard, range: state.descriptor.range, time })
    };
    // Read first, because a stale copy is written before its replica shrinks.
    let replicas: Vec<ReplicaSync> = all_replicas(core).filter_map(sync).collect();
    let stale = StaleCopies(&core.host).list().into_iter().map(|copy| ReplicaSync {
        shard: copy.descriptor.shard_id,
        range: copy.descriptor.range,
        time: sync_time(copy.shard_time, None, core.host.common_wall(), offset_ms),
    });
    // A shard's last entry is what counts as the time of its replica.
    stale.chain(replicas).collect()
}

fn all_replicas(core: &Core) -> impl Iterator<Item = Arc<Replica>> + use<> {
    std::iter::once(core.host.catalog_replica()).chain(core.host.replicas())
}

/// A replica's last sync time. A stamp from the future was made by a wrong clock and is ignored.
fn sync_time(
    stamp: Timestamp,
    confirmed: Option<Timestamp>,
    now: Timestamp,
    offset_ms: u64,
) -> Timestamp {
    let stamp = Some(stamp).filter(|stamp| stamp.0.saturating_sub(offset_ms) <= now.0);
    Timestamp(stamp.max(confirmed).map_or(0, |time| time.0.saturating_sub(offset_ms)))
}

#[cfg(test)]
mod tests;
