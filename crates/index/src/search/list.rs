//! Lists the anchors of one replica in the order of ids, a page at a time.

use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Key, KeyRange};

use super::candidates::CandidateScan;
use super::{Context, LIST_BYTES_MAX, Listing, NoAnswer, Sight, TimeLimit, region, size};
use crate::prefilter::Prefilter;
use crate::summaries::SummaryView;
use crate::{ReplicaIndex, Rows, RowsError};

/// Rows of candidates that a listing reads at once.
const ROW_BATCH: usize = 64;
/// A token's listing follows the index if at least one in so many anchors is restricted. Otherwise a
/// scan is faster.
const RESTRICTED_ONE_IN: u64 = 16;
/// Ids that a listing takes from the index at once.
const INDEX_BATCH: usize = 256;
/// Hidden rows between two looks at the deadline.
const HIDDEN_ROWS_PER_CHECK: usize = 1_024;
/// Rows that one listing looks at, at most; the rest is for the next call.
const LIST_ROWS_MAX: usize = 50_000;
/// The first page. Without an index the rows are scanned. `stored` is how many anchors the shard has, and
/// `request_projections` is called if they would have made this faster.
///
/// # Errors
/// [`NoAnswer::OutOfTime`] if the time ran out among hidden anchors, where no page may end.
pub fn page(
    Context { rows, owned, deadline }: Context<'_>,
    index: Option<&ReplicaIndex>,
    stored: u64,
    query: &Listing<'_>,
    sight: &mut Sight,
    request_projections: &dyn Fn(),
) -> Result<Listed, NoAnswer> {
    if let Some(index) = index
        && let Some(page) = region::pick(rows, request_projections, index, query, sight)?
    {
        return Ok(page);
    }
    scan((rows, &RowSource::choose(index, stored, query)), owned, query, sight, deadline)
}

/// Anchors in id order, and where the next page begins.
pub type Listed = (Vec<Arc<Anchor>>, Option<Key>);

/// Whether a full page may end before an anchor. For a token only before one that is meant: hidden anchors
/// decide whether rows are scanned or named by the index, and both must give the same pages.
pub(super) fn may_stop_at(query: &Listing<'_>, is_meant: bool) -> bool {
    is_meant || query.filter.viewer.as_ref().is_none_or(|viewer| viewer.is_nobody())
}

/// Visits the rows of some ids. Returns whether the visitor wants more.
///
/// # Errors
/// If a row cannot be read.
pub fn visit_ids(
    rows: &dyn Rows,
    ids: &[AnchorId],
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<bool, RowsError> {
    for id in ids {
        if rows.anchor(*id)?.is_some_and(|anchor| visit(anchor).is_break()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What names the rows that a listing reads.
enum RowSource<'a> {
    All,
    Postings(&'a ReplicaIndex),
    Summaries(Box<SummaryView>, Box<Prefilter>),
}

impl<'a> RowSource<'a> {
    fn choose(index: Option<&'a ReplicaIndex>, stored: u64, query: &Listing<'_>) -> Self {
        let Some(index) = index.filter(|index| !index.is_inheriting()) else { return Self::All };
        let filter = query.filter;
        if filter.feature_map_format.is_some() || filter.creator.is_some() {
            return Self::Postings(index);
        }
        let prefilter = Prefilter::new(filter, query.region);
        if prefilter.is_selective()
            && let Some(summaries) = query.summaries(index, &prefilter)
        {
            return Self::Summaries(Box::new(summaries), Box::new(prefilter));
        }
        let hides_many = filter.viewer.is_some() && stored < index.restricted() * RESTRICTED_ONE_IN;
        if hides_many { Self::Postings(index) } else { Self::All }
    }
}

/// Visits the rows of candidates. After the scan's deadline, also rows at which the visitor can stop.
fn visit_candidates(
    mut scan: CandidateScan<'_>,
    query: &Listing<'_>,
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<(), NoAnswer> {
    while let Some(batch) = scan.next_batch()? {
        for some in batch.chunks(ROW_BATCH) {
            let ids = Vec::from_iter(some.iter().map(|it| it.summary.id));
            let rows = scan.rows.anchors(&ids)?;
            if rows.into_iter().flatten().try_for_each(&mut *visit).is_break() {
                return Ok(());
            }
        }
        // One that passes is a candidate of the next batch, and must not be visited twice.
        if scan.deadline.has_passed()
            && let Some(anchor) = scan.stopping_point()?.filter(|it| !query.accepts(it))
            && visit(anchor).is_break()
        {
            break;
        }
    }
    Ok(())
}

/// Visits the rows of a range that a source names, in order.
fn visit_range(
    (rows, source): (&dyn Rows, &RowSource<'_>),
    (mut range, query): (KeyRange, &Listing<'_>),
    deadline: &dyn TimeLimit,
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<(), NoAnswer> {
    let filter = query.filter;
    let index = match source {
        RowSource::All => return Ok(rows.scan_anchors(range, visit)?),
        RowSource::Summaries(summaries, prefilter) => {
            let (summaries, ranges) = (Some(&**summaries), [range].into());
            let scan = CandidateScan { rows, summaries, filter, prefilter, ranges, deadline };
            return visit_candidates(scan, query, visit);
        }
        RowSource::Postings(index) => index,
    };
    loop {
        let ids = index.candidate_ids(range, filter, INDEX_BATCH);
        let wants_more = visit_ids(rows, &ids, visit)?;
        match ids.get(INDEX_BATCH - 1).and_then(|last| last.key().next()) {
            Some(next) if wants_more => range.start = next,
            Some(_) | None => return Ok(()),
        }
    }
}

fn scan(
    source: (&dyn Rows, &RowSource<'_>),
    owned: KeyRange,
    query: &Listing<'_>,
    sight: &mut Sight,
    deadline: &dyn TimeLimit,
) -> Result<Listed, NoAnswer> {
    let mut anchors = Vec::new();
    let (mut rows, mut bytes, mut hidden, mut is_late) = (0, 0, 0_usize, false);
    let stop_by = deadline.three_quarters();
    for range in query.ranges {
        let mut next = None;
        let keys = (range.intersect(&owned), query);
        visit_range(source, keys, &*stop_by, &mut |anchor| {
            // A page token tells where the scan has stopped, so that is never at a hidden anchor.
            if !query.filter.sees(&anchor) {
                hidden += 1;
                is_late = hidden.is_multiple_of(HIDDEN_ROWS_PER_CHECK) && deadline.has_passed();
                return if is_late { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            let is_meant = query.accepts(&anchor);
            let is_full = query.limit <= anchors.len() || LIST_BYTES_MAX <= bytes;
            if LIST_ROWS_MAX <= rows
                || 0 < rows && stop_by.has_passed()
                || is_full && may_stop_at(query, is_meant && sight.sees(&anchor))
            {
                next = Some(anchor.id.key());
                return ControlFlow::Break(());
            }
            rows += 1;
            if is_meant && sight.sees(&anchor) {
                bytes += size(&anchor);
                anchors.push(anchor);
            }
            ControlFlow::Continue(())
        })?;
        if is_late {
            return Err(NoAnswer::OutOfTime);
        }
        if next.is_some() {
            return Ok((anchors, next));
        }
    }
    Ok((anchors, None))
}
