//! Takes the candidates of a query in an order by time, best first.
//!
//! A node waits in a heap under the best place that its times allow, and is opened only when no known
//! candidate comes before that. So the first anchors of an order cost a few leaves, not the whole tree.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_proto::query::{Order, SortKey};

use super::{Span, Summaries, SummaryView, Tree};
use crate::prefilter::Prefilter;
use crate::rank_queue::RankQueue;
use crate::search::{NoAnswer, TimeLimit};
use crate::totals::{TimeBounds, Totals};

/// Nodes whose totals a short search may have to compute, at most.
const UNCACHED_NODES_MAX: usize = 64;
/// About the children of the branches above the first few leaves.
const SPANS_GUESS: usize = 128;

pub(crate) struct ByTime<'a> {
    /// Ascending and disjoint.
    ranges: &'a [KeyRange],
    prefilter: &'a Prefilter,
    order: Order,
    after: Option<SortKey>,
    /// The candidates that are known.
    queue: RankQueue,
    /// The nodes that are not opened yet: no later than their first candidate, and an index into `spans`.
    heap: BinaryHeap<Reverse<(SortKey, usize)>>,
    spans: Vec<(&'a Tree, Span<'a>)>,
}

impl SummaryView {
    /// Whether all but a few nodes have cached the bounds of their times.
    pub(crate) fn knows_most_times(&self) -> bool {
        let (Summaries { public, restricted }, mut left) = (&self.summaries, UNCACHED_NODES_MAX);
        [public, restricted].iter().all(|tree| Totals::lacks_at_most(tree.set.root(), &mut left))
    }

    /// The part of it that [`ByTime`] does not walk: the restricted anchors of a token's lists.
    pub(crate) fn listed_only(&self) -> Self {
        let restricted = self.lists.as_ref().map(|_| self.summaries.restricted.clone());
        let summaries =
            Summaries { restricted: restricted.unwrap_or_default(), ..Summaries::default() };
        Self { summaries, lists: self.lists.clone() }
    }
}

impl<'a> ByTime<'a> {
    /// The candidates after a place: those of `queue`, and those of the trees that the viewer may scan.
    pub(crate) fn new(
        view: Option<&'a SummaryView>,
        queue: RankQueue,
        ranges: &'a [KeyRange],
        prefilter: &'a Prefilter,
        (order, after): (Order, Option<SortKey>),
    ) -> Self {
        let (heap, spans) =
            (BinaryHeap::with_capacity(SPANS_GUESS), Vec::with_capacity(SPANS_GUESS));
        let mut by_time = Self { ranges, prefilter, order, after, queue, heap, spans };
        if let Some(SummaryView { summaries, lists }) = view {
            let restricted = lists.is_none().then_some(&summaries.restricted);
            for tree in restricted.into_iter().chain([&summaries.public]) {
                if let Some(root) = Span::root(tree) {
                    by_time.push(tree, root, Totals::of(root.node).times);
                }
            }
        }
        by_time
    }

    /// Takes the first candidate, with its rank.
    pub(crate) fn pop(
        &mut self,
        deadline: &dyn TimeLimit,
    ) -> Result<Option<(u64, AnchorId)>, NoAnswer> {
        while let Some(&Reverse((best, at))) = self.heap.peek()
            && self.queue.peek().is_none_or(|(rank, id)| best < SortKey { rank, key: id.key() })
        {
            self.heap.pop();
            let (tree, span) = self.spans[at];
            if span.node.is_leaf() {
                let mut found = Vec::new();
                for range in self.ranges.iter().filter(|range| range.overlaps(&span.keys)) {
                    self.prefilter.select(&span.node.items, range, &mut found);
                }
                self.queue.add_by_time(&found, self.order, self.after);
            }
            let times = &Totals::of(span.node).child_times;
            for (child, times) in span.children(span.keys.start).zip(times) {
                self.push(tree, child, *times);
            }
            if deadline.has_passed() {
                return Err(NoAnswer::OutOfTime);
            }
        }
        Ok(self.queue.pop())
    }

    fn push(&mut self, tree: &'a Tree, span: Span<'a>, TimeBounds { create, update }: TimeBounds) {
        if !span.overlaps_any(self.ranges) || !tree.may_pass_below(&span, self.prefilter) {
            return;
        }
        let [one, other] = [0, 1].map(|end| self.order.rank(create[end], update[end]));
        if self.after.is_none_or(|after| after.rank <= one.max(other)) {
            let best = SortKey { rank: one.min(other), key: span.keys.start };
            self.heap.push(Reverse((best, self.spans.len())));
            self.spans.push((tree, span));
        }
    }
}
