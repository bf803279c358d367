//! What a node of a tree of summaries caches about all anchors below it.
//!
//! The first search that needs the totals computes them, and a write clears those on its path. So writes
//! pay nothing for them, and a later search computes only what has changed.

use std::sync::Arc;

use anchorhold_model::Timestamp;

use crate::groups::GroupCache;
use crate::sorted_set;
use crate::summary::Summary;

pub(crate) type Node = sorted_set::Node<Summary, Arc<Totals>>;

pub(crate) struct Totals {
    pub(crate) times: TimeBounds,
    /// Of a branch only: the times of each child, so that an order ranks them without following pointers.
    pub(crate) child_times: Box<[TimeBounds]>,
    pub(crate) bounds: FixedBounds,
    /// Of a leaf only: the sums of its anchors' x and y.
    pub(crate) sums: [u64; 2],
    /// Of a leaf only: the highest zoom at which it lies in one tile.
    pub(crate) zoom_max: u32,
    /// Of a public leaf only.
    pub(crate) groups: GroupCache,
}

/// The lowest and the highest of both times.
#[derive(Clone, Copy)]
pub(crate) struct TimeBounds {
    pub(crate) create: [Timestamp; 2],
    pub(crate) update: [Timestamp; 2],
}

/// The lowest x and y, and the highest.
#[derive(Clone, Copy)]
pub(crate) struct FixedBounds(pub(crate) [[u32; 2]; 2]);

impl Totals {
    /// Whether [`Self::of`] would compute at most `left` nodes, which are subtracted from that.
    pub(crate) fn lacks_at_most(node: &Node, left: &mut usize) -> bool {
        if node.summary.get().is_some() {
            return true;
        }
        let Some(rest) = left.checked_sub(1) else { return false };
        *left = rest;
        node.children.iter().all(|child| Self::lacks_at_most(child, left))
    }

    /// The node must not be empty.
    pub(crate) fn of(node: &Node) -> &Self {
        node.summary.get_or_init(|| {
            let first = &node.items[0];
            let (mut times, mut sums, mut differing) = (TimeBounds::of(first), [0; 2], 0);
            let mut bounds = FixedBounds::of(first);
            for child in node.children.iter().map(|child| Self::of(child)) {
                times.extend(child.times);
                bounds = bounds.union(child.bounds);
            }
            for summary in node.items.iter().filter(|_| node.is_leaf()) {
                let (at, first) = (summary.position, first.position);
                times.extend(TimeBounds::of(summary));
                bounds = bounds.union(FixedBounds::of(summary));
                sums = [sums[0] + u64::from(at.x), sums[1] + u64::from(at.y)];
                differing |= (at.x ^ first.x) | (at.mercator_y ^ first.mercator_y);
            }
            Arc::new(Self {
                times,
                child_times: node.children.iter().map(|child| Self::of(child).times).collect(),
                bounds,
                sums,
                zoom_max: differing.leading_zeros(),
                groups: GroupCache::default(),
            })
        })
    }
}

impl FixedBounds {
    pub(crate) fn of(summary: &Summary) -> Self {
        Self([[summary.position.x, summary.position.y]; 2])
    }

    pub(crate) fn union(self, Self([other_low, other_high]): Self) -> Self {
        let [low, high] = self.0;
        Self([
            [0, 1].map(|at| low[at].min(other_low[at])),
            [0, 1].map(|at| high[at].max(other_high[at])),
        ])
    }
}

impl TimeBounds {
    fn of(summary: &Summary) -> Self {
        Self { create: [summary.create_time; 2], update: [summary.update_time; 2] }
    }

    fn extend(&mut self, other: Self) {
        for (own, [low, high]) in
            [(&mut self.create, other.create), (&mut self.update, other.update)]
        {
            *own = [own[0].min(low), own[1].max(high)];
        }
    }
}
