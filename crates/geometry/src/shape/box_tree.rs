//! A binary tree of bounding boxes over a sequence whose neighbors are near each other, as edges are.

use std::ops::Range;

/// The lowest and the highest corner of a box.
pub(super) type Bounds<const N: usize> = [[f64; N]; 2];

pub(super) struct BoxTree<const N: usize> {
    /// In preorder. Each item is a leaf.
    nodes: Vec<Bounds<N>>,
}

/// How a walk goes on after a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Enter,
    Skip,
    Stop,
}

impl<const N: usize> BoxTree<N> {
    pub(super) fn new(items: &[Bounds<N>]) -> Self {
        let mut tree = Self { nodes: Vec::with_capacity(2 * items.len()) };
        if !items.is_empty() {
            tree.add(items);
        }
        tree
    }

    fn add(&mut self, items: &[Bounds<N>]) -> Bounds<N> {
        let at = self.nodes.len();
        self.nodes.push(items[0]);
        if 1 < items.len() {
            let (left, right) = items.split_at(items.len() / 2);
            let ([left_low, left_high], [right_low, right_high]) =
                (self.add(left), self.add(right));
            self.nodes[at] = [around(left_low, right_low)[0], around(left_high, right_high)[1]];
        }
        self.nodes[at]
    }

    /// The box around all items, of which there must be one.
    pub(super) fn bounds(&self) -> Bounds<N> {
        self.nodes[0]
    }

    /// Shows `visit` the box and the items of each node, in preorder. Returns whether it has stopped.
    pub(super) fn walk(&self, visit: &mut impl FnMut(&Bounds<N>, Range<usize>) -> Step) -> bool {
        !self.nodes.is_empty() && self.walk_from(0, 0..self.nodes.len().div_ceil(2), visit)
    }

    fn walk_from(
        &self,
        at: usize,
        items: Range<usize>,
        visit: &mut impl FnMut(&Bounds<N>, Range<usize>) -> Step,
    ) -> bool {
        let (step, left) = (visit(&self.nodes[at], items.clone()), items.len() / 2);
        if step != Step::Enter || left == 0 {
            return step == Step::Stop;
        }
        self.walk_from(at + 1, items.start..items.start + left, visit)
            || self.walk_from(at + 2 * left, items.start + left..items.end, visit)
    }
}

/// The box around two points.
pub(super) fn around<const N: usize>(one: [f64; N], other: [f64; N]) -> Bounds<N> {
    [f64::min, f64::max].map(|by| std::array::from_fn(|axis| by(one[axis], other[axis])))
}

pub(super) fn overlap<const N: usize>(one: &Bounds<N>, other: &Bounds<N>) -> bool {
    (0..N).all(|axis| one[0][axis] <= other[1][axis] && other[0][axis] <= one[1][axis])
}
