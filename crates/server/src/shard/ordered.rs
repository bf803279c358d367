//! Lists the first anchors of one replica in an order by time: summaries rank them, and rows decide.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::Anchor;
use anchorhold_proto::query::{Order, SortKey};

use super::Routed;
use super::candidates::CandidateScan;
use super::read::{LIST_BYTES_MAX, Sight, failed, read_candidates, size};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{ListQuery, ShardError, ShardReply};

pub(super) async fn serve(
    core: &Core,
    replica: &Arc<Replica>,
    (query, order, after): (ListQuery, Order, Option<SortKey>),
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let look =
        |scan: CandidateScan<'_>, sight: &mut Sight| first(scan, &query, order, after, sight);
    let ((anchors, stop), served) =
        read_candidates(core, replica, &query, routed, deadline, &look).await?;
    Ok(ShardReply::Ordered(anchors, stop, served))
}

/// The first anchors after a place. If there may be more, also the last place that was looked at.
fn first(
    scan: CandidateScan<'_>,
    query: &ListQuery,
    order: Order,
    after: Option<SortKey>,
    sight: &mut Sight,
) -> Result<(Vec<Arc<Anchor>>, Option<SortKey>), ShardError> {
    let (replica, deadline) = (scan.replica, scan.deadline);
    let mut queue = scan.rank(&|queue, batch| queue.add_by_time(batch, order, after))?;
    let (mut anchors, mut bytes, stop_by) = (Vec::new(), 0, deadline.three_quarters());
    while let Some((rank, id)) = queue.pop() {
        let row = replica.anchor(id).map_err(failed)?;
        // A page token tells where this has stopped, so that is never at a hidden anchor.
        let Some(anchor) = row.filter(|anchor| query.filter.sees(anchor)) else { continue };
        // The row may be newer than its summary.
        if after < Some(order.key(&anchor)) && query.accepts(&anchor) && sight.sees(&anchor) {
            bytes += size(&anchor);
            anchors.push(anchor);
        }
        if query.limit <= anchors.len() || LIST_BYTES_MAX <= bytes || stop_by.has_passed() {
            return Ok((anchors, Some(SortKey { rank, key: id.key() })));
        }
    }
    Ok((anchors, None))
}
