//! Measures what one replica holds, for quotas, and finds the rows of one creator, to erase them.
//!
//! An expired anchor does not count as an anchor. Its bytes count until its row is erased, because the
//! disks hold them.

use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_index::Rows as _;
use anchorhold_index::search::NoAnswer;
use anchorhold_index::search::list::visit_ids;
use anchorhold_model::{Anchor, AnchorId, KeyRange, ShardState, row};

use super::Routed;
use super::rows::ReplicaRows;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
use crate::protocol::{Read, ShardError, ShardReply};

/// Rows of one creator in one answer, at most.
const ROWS_MAX: usize = 256;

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

/// Sums the rows and feature maps of one creator.
pub(super) async fn of_creator(
    core: &Core,
    replica: &Arc<Replica>,
    whose: (KeyRange, &str),
    read: &Read,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let shard = current(core, replica, read, routed, deadline).await?;
    let (mut anchors, mut bytes) = (0, 0);
    let mut add = |anchor: Arc<Anchor>| {
        anchors += u64::from(anchor.is_visible(shard.shard_time));
        bytes += row::anchor_row_bytes(&anchor);
        bytes += anchor.feature_map.as_ref().map_or(0, row::feature_map_row_bytes);
        ControlFlow::Continue(())
    };
    visit_creator(core, replica, &shard, whose, deadline, &mut add).await?;
    Ok(ShardReply::Usage { anchors, bytes })
}

/// The first rows of one creator, expired ones too.
pub(super) async fn rows_of(
    core: &Core,
    replica: &Arc<Replica>,
    whose: (KeyRange, &str),
    read: &Read,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let (view, mut anchors) = (core.view(replica, read, routed, deadline).await?, Vec::new());
    let mut add = |anchor: Arc<Anchor>| {
        anchors.push(anchor);
        if anchors.len() < ROWS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    visit_creator(core, replica, &view.shard, whose, deadline, &mut add).await?;
    let served = core.served(replica, &replica.state(), view.staleness, read.level);
    Ok(ShardReply::Listed { anchors, next: None, served })
}

/// Visits the rows of one creator: by the index, or by a scan while that is being built.
async fn visit_creator(
    core: &Core,
    replica: &Replica,
    shard: &ShardState,
    (keys, creator): (KeyRange, &str),
    deadline: &Deadline,
    visit: &mut (dyn FnMut(Arc<Anchor>) -> ControlFlow<()> + Send),
) -> Result<(), ShardError> {
    let index = built_index(core, shard, deadline).await;
    if index.as_ref().is_some_and(|index| index.lacks_creator(creator)) {
        return Ok(());
    }
    let _permit = match index {
        Some(_) => None,
        None => {
            Some(core.wait_for_room(&core.limiters.scans, keys.start.account(), deadline).await?)
        }
    };
    let keys = keys.intersect(&shard.descriptor.range);
    let mut visit = |anchor: Arc<Anchor>| match anchor.creator == creator {
        true => visit(anchor),
        false => ControlFlow::Continue(()),
    };
    let mut result = Ok(());
    core.offload.in_place(&mut || {
        result = match &index {
            Some(index) => {
                let found = index.creator_keys(creator, keys).into_iter();
                let ids = Vec::from_iter(found.filter_map(|key| AnchorId::from_key(key).ok()));
                visit_ids(&ReplicaRows(replica), &ids, &mut visit).map(drop)
            }
            None => ReplicaRows(replica).scan_anchors(keys, &mut visit),
        };
    });
    Ok(result.map_err(NoAnswer::Rows)?)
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
