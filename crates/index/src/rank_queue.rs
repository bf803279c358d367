//! Orders candidates by time or by distance.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use anchorhold_geometry::Ecef;
use anchorhold_model::AnchorId;
use anchorhold_proto::query::{Order, SortKey};

use crate::prefilter::Candidate;
use crate::summary::POSITION_ERROR_M;

/// Candidates, of which those with the lowest ranks are taken first. Few are taken, so it sorts lazily.
#[derive(Default)]
pub(crate) struct RankQueue {
    added: Vec<Reverse<(u64, AnchorId)>>,
    heap: BinaryHeap<Reverse<(u64, AnchorId)>>,
}

impl RankQueue {
    /// Adds the candidates that come after a place in an order.
    pub(crate) fn add_by_time(
        &mut self,
        candidates: &[Candidate],
        order: Order,
        after: Option<SortKey>,
    ) {
        for Candidate { summary, .. } in candidates {
            let rank = order.rank(summary.create_time, summary.update_time);
            if after < Some(SortKey { rank, key: summary.id.key() }) {
                self.added.push(Reverse((rank, summary.id)));
            }
        }
    }

    /// Adds candidates. The rank is the bits of a lower bound of the distance in meters, which ascend
    /// with it.
    pub(crate) fn add_by_distance(
        &mut self,
        candidates: &[Candidate],
        center: Ecef,
        is_horizontal: bool,
    ) {
        for Candidate { summary, .. } in candidates {
            let pose = summary.pose();
            let at = if is_horizontal { pose.projection() } else { pose.position() };
            let bound_m = (at.distance_m(center) - POSITION_ERROR_M).max(0.0);
            self.added.push(Reverse((bound_m.to_bits(), summary.id)));
        }
    }

    /// The first candidate, with its rank.
    pub(crate) fn peek(&mut self) -> Option<(u64, AnchorId)> {
        if !self.added.is_empty() {
            self.heap.append(&mut std::mem::take(&mut self.added).into());
        }
        self.heap.peek().map(|first| first.0)
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, AnchorId)> {
        self.peek()?;
        self.heap.pop().map(|first| first.0)
    }
}
