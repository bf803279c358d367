//! Counts the anchors of one replica. Rows are read only where summaries cannot decide.

use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Key};
use anchorhold_proto::query::Grouping;

use super::candidates::{self, CandidateScan};
use super::{Context, Listing, NoAnswer, Sight};
use crate::prefilter::Candidate;
use crate::totals::{Node, Totals};
use crate::{GroupCounts, ReplicaIndex, Rows, RowsError};

/// Candidates whose rows are held at once. So few stay in the CPU's cache.
const CANDIDATES_AT_ONCE: usize = 128;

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
    let (mut counter, mut leaves) =
        (Counter { rows: scan.rows, query, grouping, sight }, Vec::new());
    while let Some(batch) = scan.next_batch_with(Some(&mut leaves))? {
        // The groups of leaves do not tell at which anchor a page is full. Only that batch needs rows.
        let is_added = grouping.needs_rows()
            && !leaves.is_empty()
            && counter
                .by_groups_of_leaves(&leaves, batch.clone())?
                .is_some_and(|part| counts.merge(part));
        if !is_added && let Some(next) = counter.add(&mut counts, &leaves, batch)? {
            return Ok((counts, Some(next.key())));
        }
        leaves.clear();
        if stop_by.has_passed()
            && let Some(next) = scan.stopping_point()?
        {
            return Ok((counts, Some(next.id.key())));
        }
    }
    Ok((counts, None))
}

/// Counts one batch at a time: some whole public leaves, and single candidates.
struct Counter<'a> {
    rows: &'a dyn Rows,
    query: &'a Listing<'a>,
    grouping: &'a Grouping,
    sight: &'a mut Sight,
}

impl Counter<'_> {
    /// Returns the first anchor for whose group there is no room, and stops before it.
    fn add(
        &mut self,
        counts: &mut GroupCounts,
        leaves: &[&Node],
        mut batch: Vec<Candidate>,
    ) -> Result<Option<AnchorId>, RowsError> {
        counts.add_leaves(self.grouping, leaves, &mut batch);
        if self.grouping.needs_rows() {
            batch.iter_mut().for_each(|it| it.is_certain = false);
        }
        for some in batch.chunks(CANDIDATES_AT_ONCE) {
            let rows = self.passing_rows(&Candidate::uncertain_ids(some))?;
            if let Some(next) = counts.add(self.grouping, some, &rows) {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }

    /// The counts of a batch alone. `None` if they do not fit a page, or a write has overtaken a leaf.
    fn by_groups_of_leaves(
        &mut self,
        leaves: &[&Node],
        batch: Vec<Candidate>,
    ) -> Result<Option<GroupCounts>, RowsError> {
        let mut counts = GroupCounts::default();
        if self.add(&mut counts, &[], batch)?.is_some() {
            return Ok(None);
        }
        for leaf in leaves {
            let cache = &Totals::of(leaf).groups;
            let groups = match cache.get(self.grouping) {
                Some(groups) => groups,
                None => {
                    let rows =
                        self.passing_rows(&Vec::from_iter(leaf.items.iter().map(|it| it.id)))?;
                    // Other viewers will count these too.
                    let public =
                        rows.into_iter().map(|row| row.filter(|it| it.audience.is_empty()));
                    let Some(rows) = public.collect::<Option<Vec<_>>>() else { return Ok(None) };
                    cache.fill(self.grouping, &rows)
                }
            };
            counts.add_groups(&groups, leaf.items[leaf.items.len() - 1].id);
        }
        Ok(Some(counts))
    }

    fn passing_rows(&mut self, ids: &[AnchorId]) -> Result<Vec<Option<Arc<Anchor>>>, RowsError> {
        let mut rows = self.rows.anchors(ids)?;
        for row in &mut rows {
            row.take_if(|anchor| !self.query.accepts(anchor) || !self.sight.sees(anchor));
        }
        Ok(rows)
    }
}
