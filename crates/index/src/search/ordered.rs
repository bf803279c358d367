//! Lists the first anchors of one replica in an order by time: summaries rank them, and rows decide.

use std::sync::Arc;

use anchorhold_model::Anchor;
use anchorhold_proto::query::{Order, SortKey};

use super::candidates::{self, CandidateScan};
use super::{Context, LIST_BYTES_MAX, Listing, NoAnswer, Sight, size};
use crate::ReplicaIndex;
use crate::summaries::{ByTime, SummaryView};

/// The first anchors after a place. If there may be more, also the last place that was looked at. Without
/// an index the rows are scanned.
///
/// # Errors
/// [`NoAnswer::OutOfTime`] if the time ran out before the first anchor was known.
pub fn page(
    context: Context<'_>,
    index: Option<&ReplicaIndex>,
    query: &Listing<'_>,
    (order, after): (Order, Option<SortKey>),
    sight: &mut Sight,
) -> Result<(Vec<Arc<Anchor>>, Option<SortKey>), NoAnswer> {
    candidates::of_listing(context, index, query, |scan| first(scan, query, order, after, sight))
}

/// Whether the work of [`page`] is bounded by the limit: it opens a leaf and reads a row for each anchor.
/// A filter or a viewer may reject any number of rows, and a place may lie within the times of every leaf.
pub fn is_direct(index: &ReplicaIndex, query: &Listing<'_>, after: Option<SortKey>) -> bool {
    let Listing { filter, region, .. } = query;
    after.is_none()
        && region.is_none()
        && filter.is_empty()
        && filter.viewer.is_none()
        && index.summaries(filter).is_some_and(|summaries| summaries.knows_most_times())
}

fn first(
    scan: CandidateScan<'_>,
    query: &Listing<'_>,
    order: Order,
    after: Option<SortKey>,
    sight: &mut Sight,
) -> Result<(Vec<Arc<Anchor>>, Option<SortKey>), NoAnswer> {
    let CandidateScan { rows, summaries, prefilter, deadline, .. } = scan;
    let ranges = Vec::from_iter(scan.ranges.iter().copied().filter(|range| !range.is_empty()));
    // Rows, and the anchors of a token's lists, are in no tree that knows their times.
    let listed = summaries.map(SummaryView::listed_only);
    let others = CandidateScan { summaries: listed.as_ref(), ..scan };
    let others = others.rank(&|queue, batch| queue.add_by_time(batch, order, after))?;
    let mut queue = ByTime::new(summaries, others, &ranges, prefilter, (order, after));
    let (mut anchors, mut bytes, stop_by) = (Vec::new(), 0, deadline.three_quarters());
    while let Some((rank, id)) = queue.pop(deadline)? {
        let row = rows.anchor(id)?;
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
