//! Counts the anchors of one replica, once it is current.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_index::search::{Context, Sight, count};
use anchorhold_index::{GroupCounts, ReplicaIndex};
use anchorhold_proto::query::Grouping;

use super::Routed;
use super::read::read_candidates;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{ListQuery, ShardError, ShardReply};

pub(super) async fn serve(
    core: &Core,
    replica: &Arc<Replica>,
    (query, grouping): (ListQuery, Grouping),
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let count = |context: Context<'_>, index: Option<&ReplicaIndex>, sight: &mut Sight| {
        // Most rows are not read, so only the index knows of the expiries that are due.
        if let Some((index, until)) = core.indexes.shard(replica.shard_id()).zip(sight.due_until) {
            sight.due = index.first_expiry(&query.filter, sight.shard_time, until);
        }
        if sight.due.is_some() && sight.may_tick {
            return Ok((GroupCounts::default(), None));
        }
        count::page(context, index, &query.listing(), &grouping, sight)
    };
    let look = |context: Context<'_>, index: Option<&ReplicaIndex>, sight: &mut Sight| {
        core.offload.blocking(|| count(context, index, sight))
    };
    let ((counts, next), served) =
        read_candidates(core, replica, &query, routed, deadline, &look).await?;
    Ok(ShardReply::Counted(Box::new(counts), next, served))
}
