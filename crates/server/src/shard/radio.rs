//! Searches one replica by radio ids or links: waits until it and its index are current, and searches.
//!
//! Not here: the search itself (the crate `index`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_index::search::NoAnswer;
use anchorhold_index::search::radio::{self, RadioSearch};
use anchorhold_model::ShardState;

use super::Routed;
use super::preparation::Preparation;
use super::read::{TICKS_MAX, is_fresh};
use super::rows::ReplicaRows;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
use crate::protocol::radio::RadioQuery;
use crate::protocol::{ShardError, ShardReply};

/// A state of the shard, and an index that has seen it. Without one the rows are scanned.
struct Current {
    shard: Arc<ShardState>,
    index: Option<Arc<ShardIndex>>,
    staleness: Option<Duration>,
}

/// `first` is as in [`radio::keep_best`].
pub(super) async fn search(
    core: &Core,
    replica: &Arc<Replica>,
    query: &RadioQuery,
    first: Option<&[String]>,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let RadioQuery { keys, ref ids, ref filter, limit, ref read } = *query;
    let (search, account) = (RadioSearch { keys, ids, filter, limit, first }, keys.start.account());
    let is_of_resolve = first.is_some() || filter.feature_map_format.is_some();
    let mut preparation =
        Preparation { core, replica, read, routed, account, is_of_resolve, permit: None };
    let mut ticks = 0;
    loop {
        let Current { shard, index, staleness } =
            wait_until_current(&mut preparation, deadline).await?;
        let (index, mut sight) = (index.as_deref().map(|it| &**it), core.sight(&shard, read.level));
        // Most shards have no match, and moving off the async thread costs more than this look.
        let found = if index.is_some_and(|index| search.finds_nothing_in(index)) {
            Ok(Vec::new())
        } else {
            let (rows, is_of_resolve) = (ReplicaRows(replica), preparation.is_of_resolve);
            let context = rows.context(&shard, deadline);
            core.offload
                .blocking(|| radio::search(context, index, &search, is_of_resolve, &mut sight))
        };
        match (found, sight.due) {
            (Err(NoAnswer::IsScan), _) => preparation.continue_as_scan(),
            (Err(why), _) => return Err(why.into()),
            // An anchor may have expired by the clock, and only the leader can say so.
            (Ok(_), Some(due)) if ticks < TICKS_MAX => {
                (preparation.permit, ticks) = (None, ticks + 1);
                core.ask_for_tick(replica, due, deadline).await?;
            }
            (Ok(anchors), _) => {
                let served = core.served(replica, &replica.state(), staleness, read.level);
                return Ok(ShardReply::FoundByRadio { anchors, served });
            }
        }
    }
}

/// Waits for a view, for a permit, and until the index has taken in every write of that view. It does not
/// wait for an index that is being built, or that was replaced meanwhile.
async fn wait_until_current(
    preparation: &mut Preparation<'_>,
    deadline: &Deadline,
) -> Result<Current, ShardError> {
    let Preparation { core, replica, read, .. } = *preparation;
    let mut view = preparation.wait_for_view(deadline).await?;
    if preparation.wait_for_permit(deadline).await? {
        view = preparation.wait_for_view(deadline).await?;
    }
    let mut index = core.indexes.shard(replica.shard_id()).filter(|it| !it.is_inheriting());
    if let Some(built) = &index
        && !built.reach(view.shard.revision, view.shard.shard_time, deadline.remaining()).await
    {
        if !built.has_ended() {
            return Err(ShardError::Behind);
        }
        index = None;
    }
    let staleness = preparation.staleness(&view);
    if !is_fresh(read.level, staleness) {
        return Err(ShardError::Behind);
    }
    Ok(Current { shard: view.shard, index, staleness })
}
