//! Measures what one replica holds, for quotas.
//!
//! An expired anchor does not count as an anchor. Its bytes count until its row is erased, because the
//! disks hold them.

use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::{Anchor, AnchorId, KeyRange, ShardState, row};

use super::Routed;
use super::read::failed;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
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
    let index = built_index(core, &shard, deadline).await;
    let expired = index.map_or(0, |index| index.expired(shard.shard_time));
    Ok(ShardReply::Usage { anchors: shard.anchors.saturating_sub(expired), bytes: shard.bytes })
}

/// Sums the rows and feature maps of one creator: by the index, or by a scan while that is being built.
pub(super) async fn of_creator(
    core: &Core,
    replica: &Arc<Replica>,
    (keys, creator): (KeyRange, &str),
    read: &Read,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let shard = current(core, replica, read, routed, deadline).await?;
    let index = built_index(core, &shard, deadline).await;
    let _permit = match index {
        Some(_) => None,
        None => Some(core.wait_for_room(keys.start.account(), deadline).await?),
    };
    let keys = keys.intersect(&shard.descriptor.range);
    let (mut anchors, mut bytes) = (0, 0);
    let mut add = |anchor: Arc<Anchor>| {
        if anchor.creator == creator {
            anchors += u64::from(anchor.is_visible(shard.shard_time));
            bytes += row::anchor_row_bytes(&anchor);
            bytes += anchor.feature_map.as_ref().map_or(0, row::feature_map_row_bytes);
        }
    };
    let mut result = Ok(());
    core.offload.in_place(&mut || {
        result = match &index {
            Some(index) => {
                let found = index.creator_keys(creator, keys).into_iter();
                let mut ids = found.filter_map(|key| AnchorId::from_key(key).ok());
                ids.try_for_each(|id| {
                    replica.anchor(id).map(|it| it.into_iter().for_each(&mut add))
                })
            }
            None => replica.scan_anchors(keys, &mut |anchor| {
                add(anchor);
                ControlFlow::Continue(())
            }),
        };
    });
    result.map(|()| ShardReply::Usage { anchors, bytes }).map_err(failed)
}

/// The shard's index once it has reached a state; `None` while it is being built.
async fn built_index(
    core: &Core,
    shard: &ShardState,
    deadline: &Deadline,
) -> Option<Arc<ShardIndex>> {
    let index = core.indexes.shard(shard.descriptor.shard_id).filter(|it| !it.is_inheriting())?;
    index.reach(shard.revision, shard.shard_time, deadline.remaining()).await.then_some(index)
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
