//! Walks the candidates of a query in one replica, batch by batch in the order of ids.
//!
//! They come from the index's summaries. While the index is being built, rows are summarized on the way.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::{Anchor, AnchorId, KeyRange};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::{Candidate, Leaf, Prefilter, RankQueue, Summary};

use super::read::failed;
use crate::deadline::Deadline;
use crate::index::summaries::{BATCH_SUMMARIES, SummaryView};
use crate::protocol::ShardError;

pub(super) struct CandidateScan<'a> {
    pub(super) replica: &'a Replica,
    pub(super) summaries: Option<&'a SummaryView>,
    pub(super) filter: &'a FilterSpec,
    pub(super) prefilter: &'a Prefilter,
    /// The keys that are left, ascending.
    pub(super) ranges: VecDeque<KeyRange>,
    pub(super) deadline: &'a Deadline,
}

impl<'a> CandidateScan<'a> {
    /// The next candidates, which may be none; `None` at the end.
    pub(super) fn next_batch(&mut self) -> Result<Option<Vec<Candidate>>, ShardError> {
        self.next_batch_with(None)
    }

    /// The same, but whole leaves of candidates may go to `leaves`.
    pub(super) fn next_batch_with(
        &mut self,
        leaves: Option<&mut Vec<Leaf<'a>>>,
    ) -> Result<Option<Vec<Candidate>>, ShardError> {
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
    pub(super) fn stopping_point(&self) -> Result<Option<Arc<Anchor>>, ShardError> {
        let id = self.ranges.front().and_then(|range| AnchorId::from_key(range.start).ok());
        let Some(id) = id else { return Ok(None) };
        Ok(self.replica.anchor(id).map_err(failed)?.filter(|anchor| self.filter.sees(anchor)))
    }

    /// Lets `add` put all candidates into a queue.
    pub(super) fn rank(
        mut self,
        add: &dyn Fn(&mut RankQueue, &[Candidate]),
    ) -> Result<RankQueue, ShardError> {
        let mut queue = RankQueue::default();
        while let Some(batch) = self.next_batch()? {
            if self.deadline.has_passed() {
                return Err(ShardError::TimeUp);
            }
            add(&mut queue, &batch);
        }
        Ok(queue)
    }

    fn batch_of_rows(&self, range: &mut KeyRange) -> Result<Vec<Candidate>, ShardError> {
        let (mut found, mut tested, mut is_late) = (Vec::new(), 0, false);
        let scanned = self.replica.scan_anchors(*range, &mut |anchor| {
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
        });
        scanned.map_err(failed)?;
        if is_late { Err(ShardError::TimeUp) } else { Ok(found) }
    }
}
