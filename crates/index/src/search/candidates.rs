//! Walks the candidates of a query in one replica, batch by batch in the order of ids.
//!
//! They come from the index's summaries. While the index is being built, rows are summarized on the way.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, KeyRange};
use anchorhold_proto::convert::FilterSpec;

use super::{Context, Listing, NoAnswer, TimeLimit};
use crate::prefilter::{Candidate, Prefilter};
use crate::rank_queue::RankQueue;
use crate::summaries::{BATCH_SUMMARIES, SummaryView};
use crate::summary::Summary;
use crate::totals::Node;
use crate::{ReplicaIndex, Rows};

pub(super) struct CandidateScan<'a> {
    pub(super) rows: &'a dyn Rows,
    pub(super) summaries: Option<&'a SummaryView>,
    pub(super) filter: &'a FilterSpec,
    pub(super) prefilter: &'a Prefilter,
    /// The keys that are left, ascending.
    pub(super) ranges: VecDeque<KeyRange>,
    pub(super) deadline: &'a dyn TimeLimit,
}

/// Lets `look` walk the candidates of a listing.
pub(super) fn of_listing<T>(
    Context { rows, owned, deadline }: Context<'_>,
    index: Option<&ReplicaIndex>,
    query: &Listing<'_>,
    look: impl FnOnce(CandidateScan<'_>) -> T,
) -> T {
    let (filter, prefilter) = (query.filter, &Prefilter::new(query.filter, query.region));
    let summaries = index.and_then(|index| query.summaries(index, prefilter));
    let ranges = query.ranges.iter().map(|it| it.intersect(&owned)).collect();
    look(CandidateScan { rows, summaries: summaries.as_ref(), filter, prefilter, ranges, deadline })
}

impl<'a> CandidateScan<'a> {
    /// The next candidates, which may be none; `None` at the end.
    pub(super) fn next_batch(&mut self) -> Result<Option<Vec<Candidate>>, NoAnswer> {
        self.next_batch_with(None)
    }

    /// The same, but whole leaves of candidates may go to `leaves`.
    pub(super) fn next_batch_with(
        &mut self,
        leaves: Option<&mut Vec<&'a Node>>,
    ) -> Result<Option<Vec<Candidate>>, NoAnswer> {
        let Some(whole) = self.ranges.pop_front() else { return Ok(None) };
        let mut tested = whole;
        let batch = match self.summaries {
            Some(summaries) => summaries.batch(&mut tested, self.prefilter, leaves),
            None => self.batch_of_rows(&mut tested)?,
        };
        if let Some(start) = tested.end.filter(|_| tested != whole) {
            self.ranges.push_front(KeyRange { start, ..whole });
        }
        Ok(Some(batch))
    }

    /// The anchor at which the next batch begins, if the viewer sees it. Only there may a scan stop
    /// early, because a page token tells where it has stopped.
    pub(super) fn stopping_point(&self) -> Result<Option<Arc<Anchor>>, NoAnswer> {
        let id = self.ranges.front().and_then(|range| AnchorId::from_key(range.start).ok());
        let Some(id) = id else { return Ok(None) };
        Ok(self.rows.anchor(id)?.filter(|anchor| self.filter.sees(anchor)))
    }

    /// Lets `add` put all candidates into a queue.
    pub(super) fn rank(
        mut self,
        add: &dyn Fn(&mut RankQueue, &[Candidate]),
    ) -> Result<RankQueue, NoAnswer> {
        let mut queue = RankQueue::default();
        while let Some(batch) = self.next_batch()? {
            if self.deadline.has_passed() {
                return Err(NoAnswer::OutOfTime);
            }
            add(&mut queue, &batch);
        }
        Ok(queue)
    }

    fn batch_of_rows(&self, range: &mut KeyRange) -> Result<Vec<Candidate>, NoAnswer> {
        let (mut found, mut tested, mut is_late) = (Vec::new(), 0, false);
        self.rows.scan_anchors(*range, &mut |anchor| {
            if !self.filter.sees(&anchor) {
                is_late = self.deadline.has_passed();
                return if is_late { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            if tested == BATCH_SUMMARIES {
                range.end = Some(anchor.id.key());
                return ControlFlow::Break(());
            }
            tested += 1;
            let summary = Summary::of(&anchor);
            match anchor.expire_time {
                // It may have expired.
                Some(_) => found.push(Candidate { summary, is_certain: false }),
                None => self.prefilter.select(&[summary], range, &mut found),
            }
            ControlFlow::Continue(())
        })?;
        if is_late { Err(NoAnswer::OutOfTime) } else { Ok(found) }
    }
}
