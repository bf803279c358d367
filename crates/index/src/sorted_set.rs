//! A copy-on-write B+ tree for sets of small items.
//!
//! Unlike a `BTreeSet`, it takes little more memory than its items in any order of insertion, and a
//! clone copies one pointer. Each node can cache a summary `S` of its items, which a change clears.
//!
//! Invariants: all leaves are at one depth, and each node but the root has `ITEMS_MIN` to `ITEMS_MAX` items.

use std::sync::{Arc, OnceLock};

const ITEMS_MIN: usize = 24;
const ITEMS_MAX: usize = 64;
/// A node's capacity grows by this many items. Doubling it would waste up to half.
const CAPACITY_STEP: usize = 4;

#[derive(Clone)]
pub(crate) struct SortedSet<T, S = ()> {
    root: Arc<Node<T, S>>,
}

#[derive(Clone)]
pub(crate) struct Node<T, S> {
    /// Ascending. In a branch, the first item of each child.
    pub(crate) items: Vec<T>,
    /// Empty in a leaf.
    pub(crate) children: Vec<Arc<Self>>,
    pub(crate) summary: OnceLock<S>,
}

impl<T, S> Default for SortedSet<T, S> {
    fn default() -> Self {
        Self { root: Node::shared(Vec::new(), Vec::new()) }
    }
}

impl<T: Clone + Ord, S: Clone> SortedSet<T, S> {
    pub(crate) fn root(&self) -> &Node<T, S> {
        &self.root
    }

    /// The item that equals this one.
    pub(crate) fn get(&self, item: &T) -> Option<&T> {
        let mut node = &*self.root;
        loop {
            match node.items.binary_search(item) {
                Ok(at) => return Some(&node.items[at]),
                Err(after) => node = node.children.get(after.checked_sub(1)?)?,
            }
        }
    }

    /// Adds an item, in the place of an equal one. Returns whether there was none.
    pub(crate) fn insert(&mut self, item: &T) -> bool {
        let mut is_new = false;
        Arc::make_mut(&mut self.root).edit_leaf(item, &mut |items| {
            let at = match items.binary_search(item) {
                Ok(at) => return items[at].clone_from(item),
                Err(at) => at,
            };
            if items.len() == items.capacity() {
                items.reserve_exact(CAPACITY_STEP);
            }
            items.insert(at, item.clone());
            is_new = true;
        });
        if ITEMS_MAX < self.root.items.len() {
            let first = self.root.items[0].clone();
            self.root = Node::shared(vec![first], vec![Arc::clone(&self.root)]);
            Arc::make_mut(&mut self.root).rebalance(0);
        }
        is_new
    }

    pub(crate) fn remove(&mut self, item: &T) {
        Arc::make_mut(&mut self.root).edit_leaf(item, &mut |items| {
            let Ok(at) = items.binary_search(item) else { return };
            items.remove(at);
            if items.len() + CAPACITY_STEP < items.capacity() {
                items.shrink_to_fit();
            }
        });
        if let [only] = &self.root.children[..] {
            self.root = Arc::clone(only);
        }
    }

    /// Visits the items after those that `is_before` accepts, ascending, until `visit` returns false.
    pub(crate) fn scan(&self, is_before: &dyn Fn(&T) -> bool, visit: &mut dyn FnMut(&T) -> bool) {
        self.root.scan(Some(is_before), visit);
    }
}

impl<T, S> Node<T, S> {
    fn shared(items: Vec<T>, children: Vec<Arc<Self>>) -> Arc<Self> {
        Arc::new(Self { items, children, summary: OnceLock::new() })
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    fn scan(
        &self,
        mut is_before: Option<&dyn Fn(&T) -> bool>,
        visit: &mut dyn FnMut(&T) -> bool,
    ) -> bool {
        let start = is_before.map_or(0, |is_before| self.items.partition_point(is_before));
        if self.is_leaf() {
            return self.items[start..].iter().all(visit);
        }
        // Only the first of these children can have items to skip.
        self.children[start.saturating_sub(1)..].iter().all(|it| it.scan(is_before.take(), visit))
    }
}

impl<T: Clone + Ord, S: Clone> Node<T, S> {
    /// Lets `edit` add an item to the leaf that it belongs in, or remove it from there.
    fn edit_leaf(&mut self, item: &T, edit: &mut impl FnMut(&mut Vec<T>)) {
        self.summary.take();
        if self.is_leaf() {
            edit(&mut self.items);
            return;
        }
        let at = self.items.binary_search(item).unwrap_or_else(|after| after.saturating_sub(1));
        Arc::make_mut(&mut self.children[at]).edit_leaf(item, edit);
        self.rebalance(at);
    }

    /// Restores the invariants after a child has gained or lost an item.
    fn rebalance(&mut self, mut at: usize) {
        if self.children[at].items.len() < ITEMS_MIN {
            at = at.saturating_sub(1);
            self.items.remove(at + 1);
            let right = self.children.remove(at + 1);
            let left = &self.children[at];
            self.children[at] = Self::shared(
                [&left.items[..], &right.items[..]].concat(),
                [&left.children[..], &right.children[..]].concat(),
            );
        }
        if ITEMS_MAX < self.children[at].items.len() {
            let full = Arc::clone(&self.children[at]);
            let items = full.items.split_at(full.items.len() / 2);
            let children = full.children.split_at(full.children.len() / 2);
            self.children[at] = Self::shared(items.0.to_vec(), children.0.to_vec());
            self.children.insert(at + 1, Self::shared(items.1.to_vec(), children.1.to_vec()));
            self.items.insert(at + 1, items.1[0].clone());
        }
        self.items[at] = self.children[at].items[0].clone();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    /// Checks the invariants below a node, and returns its height.
    fn height(node: &Node<u32, ()>) -> usize {
        let heights = node.children.iter().zip(&node.items).map(|(child, first)| {
            assert!((ITEMS_MIN..=ITEMS_MAX).contains(&child.items.len()));
            assert_eq!(child.items[0], *first);
            height(child)
        });
        let heights = BTreeSet::from_iter(heights);
        assert!(heights.len() <= 1);
        assert!(!node.is_leaf() || node.items.capacity() <= node.items.len() + CAPACITY_STEP);
        heights.first().map_or(1, |below| below + 1)
    }

    #[test]
    fn it_agrees_with_a_btree_set_and_its_clones_never_change() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut set, mut expected) = (SortedSet::<u32>::default(), BTreeSet::new());
        let mut clones = Vec::new();
        for insert_share in [0.9, 0.5, 0.1, 0.0, 0.0, 0.0] {
            for _ in 0..15_000 {
                let item = random.random_range(0..8_000);
                if random.random_bool(insert_share) {
                    assert_eq!(set.insert(&item), expected.insert(item));
                } else {
                    set.remove(&item);
                    expected.remove(&item);
                }
            }
            clones.push((set.clone(), expected.clone()));
        }
        for (set, expected) in &clones {
            assert!((0..8_000).all(|item| set.get(&item) == expected.get(&item)));
            for (start, count_max) in [(0, usize::MAX), (4_000, 100), (8_000, 1)] {
                let mut found = Vec::new();
                set.scan(&|item| *item < start, &mut |item| {
                    found.push(*item);
                    found.len() < count_max
                });
                assert!(found.iter().eq(expected.range(start..).take(count_max)));
            }
        }
        let heights = Vec::from_iter(clones.iter().map(|(set, _)| height(set.root())));
        assert_eq!((heights[0], heights[5]), (3, 1));
    }
}
