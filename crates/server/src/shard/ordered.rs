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
        ordered::page(context, index, &query.listing(), (order, after), sight)
    };
    let ((anchors, stop), served) =
        read_candidates(core, replica, &query, routed, deadline, &look).await?;
    Ok(ShardReply::Ordered(anchors, stop, served))
}
