//! Searches one replica by radio ids or links, once it is current. Each search takes a permit.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_index::search::NoAnswer;
use anchorhold_index::search::radio::{self, RadioSearch};

use super::Routed;
use super::read::{TICKS_MAX, is_fresh};
use super::rows::ReplicaRows;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::radio::RadioQuery;
use crate::protocol::{ShardError, ShardReply};

/// `first` is as in [`radio::keep_best`].
pub(super) async fn search(
    core: &Core,
    replica: &Arc<Replica>,
    query: &RadioQuery,
    first: Option<&[String]>,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let (account, level) = (query.keys.start.account(), query.read.level);
    let mut is_of_resolve = first.is_some() || query.filter.feature_map_format.is_some();
    let (mut place, mut ticks) = (None, 0);
    loop {
        let view = core.view(replica, &query.read, routed, deadline).await?;
        let viewed = core.clock.monotonic();
        let permits = core.limiters.for_search(is_of_resolve);
        place = place.or_else(|| core.try_scan(permits, account));
        if place.is_none() {
            place = Some(core.wait_for_room(permits, account, deadline).await?);
            continue; // The view has aged during the wait.
        }
        let index = core.indexes.shard(replica.shard_id()).filter(|index| !index.is_inheriting());
        if let Some(index) = &index
            && !index.reach(view.shard.revision, view.shard.shard_time, deadline.remaining()).await
        {
            return Err(ShardError::Behind);
        }
        let waited = core.clock.monotonic().saturating_sub(viewed);
        let staleness = view.staleness.map(|staleness| staleness + waited);
        if !is_fresh(level, staleness) {
            return Err(ShardError::Behind);
        }
        let mut sight = core.sight(&view.shard, level);
        let RadioQuery { keys, ref ids, ref filter, limit, .. } = *query;
        let search = RadioSearch { keys, ids, filter, limit, first };
        let mut result = Ok(Vec::new());
        // Most shards have no match, and moving off the async thread costs more than this look.
        if !index.as_ref().is_some_and(|index| search.finds_nothing_in(index)) {
            result = core.offload.blocking(|| {
                let (rows, index) = (ReplicaRows(replica), index.as_deref().map(|it| &**it));
                radio::search(
                    rows.context(&view.shard, deadline),
                    index,
                    &search,
                    is_of_resolve,
                    &mut sight,
                )
            });
        }
        if matches!(result, Err(NoAnswer::IsScan)) && std::mem::take(&mut is_of_resolve) {
            place = None;
            continue;
        }
        let anchors = result?;
        if let Some(due) = sight.due.filter(|_| ticks < TICKS_MAX) {
            (place, ticks) = (None, ticks + 1);
            core.ask_for_tick(replica, due, deadline).await?;
            continue;
        }
        let served = core.served(replica, &replica.state(), staleness, level);
        return Ok(ShardReply::FoundByRadio { anchors, served });
    }
}
