//! Lists the first anchors of one replica in an order by time, once it is current.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_index::ReplicaIndex;
use anchorhold_index::search::{Context, Sight, ordered};
use anchorhold_proto::query::{Order, SortKey};

use super::Routed;
use super::read::read_candidates;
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
    let look = |context: Context<'_>, index: Option<&ReplicaIndex>, sight: &mut Sight| {
        let (listing, mut page) = (query.listing(), Ok((Vec::new(), None)));
        let is_direct = index.is_some_and(|index| ordered::is_direct(index, &listing, after));
        core.read_records(if is_direct { listing.limit } else { usize::MAX }, &mut || {
            page = ordered::page(context, index, &listing, (order, after), sight);
        });
        page
    };
    let ((anchors, stop), served) =
        read_candidates(core, replica, &query, routed, deadline, &look).await?;
    Ok(ShardReply::Ordered(anchors, stop, served))
}
