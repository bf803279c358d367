//! Counts the anchors of one replica. Rows are read only where summaries cannot decide.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::Key;
use anchorhold_proto::query::{Candidate, GroupCounts, Grouping};

use super::Routed;
use super::candidates::CandidateScan;
use super::read::{Sight, failed, read_candidates};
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
    let look = |scan: CandidateScan<'_>, sight: &mut Sight| {
        // Most rows are not read, so only the index knows of the expiries that are due.
        if let Some((index, until)) = core.indexes.shard(replica.shard_id()).zip(sight.due_until) {
            sight.due = index.first_expiry(&query.filter, sight.shard_time, until);
        }
        if sight.due.is_some() && sight.may_tick {
            return Ok((GroupCounts::default(), None));
        }
        count(scan, &query, &grouping, sight)
    };
    let ((counts, next), served) =
        read_candidates(core, replica, &query, routed, deadline, &look).await?;
    Ok(ShardReply::Counted(Box::new(counts), next, served))
}

/// The counts, and the first key that they do not cover.
fn count(
    mut scan: CandidateScan<'_>,
    query: &ListQuery,
    grouping: &Grouping,
    sight: &mut Sight,
) -> Result<(GroupCounts, Option<Key>), ShardError> {
    let (mut counts, stop_by) = (GroupCounts::default(), scan.deadline.three_quarters());
    let mut leaves = Vec::new();
    while let Some(mut batch) = scan.next_batch_with(Some(&mut leaves))? {
        counts.add_leaves(grouping, &leaves, &mut batch);
        leaves.clear();
        if grouping.needs_rows() {
            batch.iter_mut().for_each(|it| it.is_certain = false);
        }
        let mut rows = scan.replica.anchors(&Candidate::uncertain_ids(&batch)).map_err(failed)?;
        for row in &mut rows {
            row.take_if(|anchor| !query.accepts(anchor) || !sight.sees(anchor));
        }
        if let Some(next) = counts.add(grouping, &batch, &rows) {
            return Ok((counts, Some(next.key())));
        }
        if stop_by.has_passed()
            && let Some(next) = scan.stopping_point()?
        {
            return Ok((counts, Some(next.id.key())));
        }
    }
    Ok((counts, None))
}
