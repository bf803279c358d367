//! Measures what one replica holds, for quotas.
//!
//! An expired anchor does not count as an anchor. Its bytes count until its row is erased, because the
//! disks hold them.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::ShardState;

use super::Routed;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{Read, ShardError, ShardReply};

pub(super) async fn of_shard(
    core: &Core,
    replica: &Arc<Replica>,
    read: &Read,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let shard = current(core, replica, read, routed, deadline).await?;
    // While the index is being built, after a start, a split or a merge, expired anchors count.
    let mut expired = 0;
    if let Some(index) = core.indexes.shard(replica.shard_id()).filter(|it| !it.is_inheriting())
        && index.reach(shard.revision, shard.shard_time, deadline.remaining()).await
    {
        expired = index.expired(shard.shard_time);
    }
    Ok(ShardReply::Usage { anchors: shard.anchors.saturating_sub(expired), bytes: shard.bytes })
}

/// The shard's state, after a tick if an expiry is due: the time of an idle shard stands still.
async fn current(
    core: &Core,
    replica: &Arc<Replica>,
    read: &Read,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<Arc<ShardState>, ShardError> {
    let shard = core.view(replica, read, routed, deadline).await?.shard;
    let index = core.indexes.shard(replica.shard_id());
    let next = index.and_then(|index| index.next_expiry(shard.shard_time));
    let Some(due) = next.filter(|due| *due <= core.host.common_wall()) else { return Ok(shard) };
    core.ask_for_tick(replica, due, deadline).await?;
    Ok(core.view(replica, read, routed, deadline).await?.shard)
}
