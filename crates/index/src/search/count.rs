//! Counts the anchors of one replica. Rows are read only where summaries cannot decide.

use anchorhold_model::Key;
use anchorhold_proto::query::Grouping;

use super::candidates::{self, CandidateScan};
use super::{Context, Listing, NoAnswer, Sight};
use crate::prefilter::Candidate;
use crate::{GroupCounts, ReplicaIndex};

/// The counts, and the first key that they do not cover. Without an index the rows are scanned.
///
/// # Errors
/// [`NoAnswer::OutOfTime`] if the time ran out among hidden anchors, where no page may end.
pub fn page(
    context: Context<'_>,
    index: Option<&ReplicaIndex>,
    query: &Listing<'_>,
    grouping: &Grouping,
    sight: &mut Sight,
) -> Result<(GroupCounts, Option<Key>), NoAnswer> {
    candidates::of_listing(context, index, query, |scan| count(scan, query, grouping, sight))
}

fn count(
    mut scan: CandidateScan<'_>,
    query: &Listing<'_>,
    grouping: &Grouping,
    sight: &mut Sight,
) -> Result<(GroupCounts, Option<Key>), NoAnswer> {
    let (mut counts, stop_by) = (GroupCounts::default(), scan.deadline.three_quarters());
    let mut leaves = Vec::new();
    while let Some(mut batch) = scan.next_batch_with(Some(&mut leaves))? {
        counts.add_leaves(grouping, &leaves, &mut batch);
        leaves.clear();
        if grouping.needs_rows() {
            batch.iter_mut().for_each(|it| it.is_certain = false);
        }
        let mut rows = scan.rows.anchors(&Candidate::uncertain_ids(&batch))?;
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
