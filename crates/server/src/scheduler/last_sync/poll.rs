//! Asks the voters of this node's copies for their last log index, once a second.
//!
//! If the entry after a copy's applied index were committed, a majority of one of the voter sets at
//! that index would hold it. So if a majority of every set reports no such entry, the copy has all
//! that was acknowledged before the poll began. A split or a membership change that the copy has not
//! applied is such an entry too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_consensus::replica::AppliedMembership;
use anchorhold_model::catalog::{CatalogState, ClassRecord};
use anchorhold_model::{NodeId, ReplicaId, ShardId, Timestamp};
use futures::future::join_all;

use super::{ASK_TIMEOUT, all_replicas};
use crate::core::Core;
use crate::protocol::{LastIndex, NodeReply, NodeRequest};

/// Time between the beginnings of two polls.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the voters reported.
#[derive(Default)]
pub(crate) struct Poll {
    /// Taken before the first request was sent.
    pub(crate) began: Timestamp,
    pub(crate) last_indexes: BTreeMap<(ShardId, ReplicaId), u64>,
}

impl Poll {
    /// Whether a replica of a shard holds all that was committed when the poll began.
    pub(crate) fn confirms(&self, shard: ShardId, applied: &AppliedMembership) -> bool {
        let has_no_more = |(voter, _): &&(ReplicaId, NodeId)| {
            self.last_indexes.get(&(shard, *voter)).is_some_and(|last| *last <= applied.index)
        };
        let mut sets = applied.voter_sets.iter();
        !applied.voter_sets.is_empty()
            && sets.all(|voters| voters.len() < 2 * voters.iter().filter(has_no_more).count())
    }
}

/// Polls for as long as the node runs. A node in a region without a pair sends nothing.
pub(crate) async fn run(core: Arc<Core>) {
    let mut last = Poll::default();
    loop {
        let next = core.deadline(INTERVAL);
        let copies = copies_here(&core);
        // A busy copy is behind each poll at first, and has caught up with it by now.
        confirm(&core, &copies, &last);
        last = ask_voters(&core, &copies).await;
        confirm(&core, &copies, &last);
        tokio::time::sleep(next.remaining()).await;
    }
}

/// Answers a poll. Leaves out replicas that are missing, stopped or have a damaged log.
pub(crate) fn last_indexes(core: &Core, shards: &[ShardId]) -> Vec<LastIndex> {
    let answer = |shard: &ShardId| {
        let is_catalog = *shard == ShardId::CATALOG;
        let replica =
            if is_catalog { core.host.catalog_replica() } else { core.host.replica(*shard)? };
        let index = replica.last_index_bound()?;
        Some(LastIndex { shard: *shard, replica: replica.replica_id(), index })
    };
    shards.iter().filter_map(answer).collect()
}

/// The replicas here that a failover of the paired region would rely on.
fn copies_here(core: &Core) -> Vec<Arc<Replica>> {
    let (catalog, region) = (core.catalog(), core.place.region.as_str());
    if catalog.regions.get(region).is_none_or(|record| record.pair.is_none()) {
        return Vec::new();
    }
    all_replicas(core).filter(|replica| is_copy(&catalog, region, replica)).collect()
}

fn is_copy(catalog: &CatalogState, region: &str, replica: &Replica) -> bool {
    let has_voter_abroad = || {
        let is_abroad = |node| catalog.nodes.get(&node).is_none_or(|node| node.region != region);
        voter_nodes(replica).any(is_abroad)
    };
    if replica.shard_id() == ShardId::CATALOG {
        return has_voter_abroad();
    }
    let class = catalog.classes.get(&replica.state().descriptor.class);
    // During a switchover both regions hold copies: the old home by the class, the new one until
    // the voters have moved.
    class
        .and_then(ClassRecord::copy_region)
        .is_some_and(|copy| copy == region || has_voter_abroad())
}

fn voter_nodes(replica: &Replica) -> impl Iterator<Item = NodeId> + use<> {
    let sets = replica.applied_membership().map(|applied| applied.voter_sets);
    sets.into_iter().flatten().flatten().map(|(_, node)| node)
}

async fn ask_voters(core: &Core, copies: &[Arc<Replica>]) -> Poll {
    let mut questions: BTreeMap<NodeId, BTreeSet<ShardId>> = BTreeMap::new();
    for copy in copies {
        for node in voter_nodes(copy) {
            questions.entry(node).or_default().insert(copy.shard_id());
        }
    }
    let began = core.host.common_wall();
    let answers = join_all(questions.into_iter().map(|(node, shards)| async move {
        let shards: Vec<ShardId> = shards.into_iter().collect();
        if node == core.place.node {
            return last_indexes(core, &shards);
        }
        match core.ask_node(node, &NodeRequest::LastIndexes { shards }, ASK_TIMEOUT).await {
            Ok(NodeReply::LastIndexes(indexes)) => indexes,
            Ok(_) | Err(_) => Vec::new(),
        }
    }));
    let answers = answers.await.into_iter().flatten();
    Poll { began, last_indexes: answers.map(|one| ((one.shard, one.replica), one.index)).collect() }
}

/// Records the poll's time for the copies that it confirms, and forgets replicas that are gone.
fn confirm(core: &Core, copies: &[Arc<Replica>], poll: &Poll) {
    let is_confirmed = |copy: &&Arc<Replica>| {
        let applied = copy.applied_membership();
        // The log of a shard that is being merged away says nothing about writes to its keys.
        applied.is_some_and(|applied| poll.confirms(copy.shard_id(), &applied))
            && !copy.state().is_frozen()
    };
    let keys = copies.iter().filter(is_confirmed).map(|copy| (copy.shard_id(), copy.replica_id()));
    let times: Vec<_> = keys.map(|key| (key, poll.began)).collect();
    let mut confirmed = core.sync.confirmed.lock();
    confirmed.extend(times);
    confirmed
        .retain(|(shard, _), _| *shard == ShardId::CATALOG || core.host.replica(*shard).is_some());
}
