//! Finds the nearest anchors of some posting lists.
//!
//! The postings of one list and frame lie together, along a Z-order curve. With a bounding box for each
//! node, that part of the B+ tree is an R-tree, which is searched best first. The first search that needs
//! a box computes it, so writes and short lists pay nothing for boxes.
//!
//! Invariant: the answer equals that of sorting all anchors by distance and id. The curve only affects speed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_localization::Neighbor;
use anchorhold_model::AnchorId;

use super::{ListedAnchor, Posting};
use crate::forest::ForestKey;
use crate::radio::hash;
use crate::sorted_set::{self, SortedSet};

/// The curve has cells of 8 mm, so that 32 bits reach 16,777 km from the origin.
const CELLS_PER_M: f64 = 128.0;

type Node = sorted_set::Node<Posting<true>, Box<Bounds>>;

/// The postings of all lists, ordered by position.
#[derive(Clone, Default)]
pub(crate) struct SpatialPostings(SortedSet<Posting<true>, Box<Bounds>>);

/// A search for the `k` nearest anchors of some lists in one frame.
pub(crate) struct ListSearch<'a> {
    pub(crate) frame: ForestKey,
    pub(crate) lists: &'a [u64],
    pub(crate) center: Ecef,
    /// Whether distances are those of projections.
    pub(crate) is_horizontal: bool,
    pub(crate) k: usize,
    pub(crate) distance_m_max: f64,
}

/// Of all anchors below a node.
#[derive(Clone, Copy)]
struct Bounds {
    positions: BoundingBox,
    projections: BoundingBox,
    /// With it, a search among many anchors at one position need not visit them all.
    id_min: AnchorId,
}

#[derive(Clone, Copy)]
struct BoundingBox {
    min_m: [f64; 3],
    max_m: [f64; 3],
}

#[derive(Clone, Copy)]
enum Candidate<'a> {
    Node(&'a Node),
    Anchor(&'a ListedAnchor),
}

/// What a search has yet to visit.
struct Frontier<'a> {
    search: &'a ListSearch<'a>,
    candidates: Vec<Candidate<'a>>,
    /// Lower bounds of distance and id, and an index into `candidates`. A distance is kept as its bits,
    /// which have the same order because it is never negative.
    queue: BinaryHeap<Reverse<(u64, AnchorId, usize)>>,
}

impl SpatialPostings {
    pub(super) fn insert(&mut self, anchor: &Arc<ListedAnchor>) {
        for posting in postings_of(anchor) {
            self.0.insert(&posting);
        }
    }

    pub(super) fn remove(&mut self, anchor: &Arc<ListedAnchor>) {
        postings_of(anchor).for_each(|posting| self.0.remove(&posting));
    }

    /// The nearest anchors that pass, nearest first, ties by id. The filter sees an anchor at most once.
    pub(crate) fn nearest(
        &self,
        search: &ListSearch<'_>,
        filter: &mut dyn FnMut(&ListedAnchor) -> bool,
    ) -> Vec<Neighbor<AnchorId>> {
        if self.0.root().items.is_empty() {
            return Vec::new();
        }
        Frontier::new(self, search).run(filter)
    }
}

fn postings_of(anchor: &Arc<ListedAnchor>) -> impl Iterator<Item = Posting<true>> {
    let frame = ForestKey::of(anchor.id);
    anchor.lists.iter().filter_map(move |list| {
        Some(Posting { list: list_in_frame(*list, frame?), anchor: Arc::clone(anchor) })
    })
}

/// Positions in different frames cannot be compared, so each frame has its own part of a list.
fn list_in_frame(list: u64, frame: ForestKey) -> u64 {
    hash(&(list, frame.start))
}

/// Where a position lies on the Z-order curve.
pub(super) fn morton_code(position: Ecef) -> u128 {
    #[expect(clippy::cast_possible_truncation, reason = "it saturates, and any order is correct")]
    let cell = |coordinate_m: f64| ((coordinate_m * CELLS_PER_M) as i32).abs_diff(i32::MIN);
    let [x, y, z] = position.xyz_m().map(cell);
    (0..u32::BITS).rev().fold(0, |code, bit| {
        (code << 3) | u128::from(4 * ((x >> bit) & 1) + 2 * ((y >> bit) & 1) + ((z >> bit) & 1))
    })
}

impl<'a> Frontier<'a> {
    fn new(postings: &'a SpatialPostings, search: &'a ListSearch<'a>) -> Self {
        let mut frontier = Self { search, candidates: Vec::new(), queue: BinaryHeap::new() };
        for list in search.lists {
            frontier.push_list(postings.0.root(), list_in_frame(*list, search.frame));
        }
        frontier
    }

    fn run(&mut self, filter: &mut dyn FnMut(&ListedAnchor) -> bool) -> Vec<Neighbor<AnchorId>> {
        let (mut found, mut previous) = (Vec::new(), None);
        while found.len() < self.search.k
            && let Some(Reverse((distance_bits, id, at))) = self.queue.pop()
        {
            match self.candidates[at] {
                Candidate::Node(node) if node.is_leaf() => self.push_anchors(&node.items),
                Candidate::Node(node) => node.children.iter().for_each(|it| self.push_node(it)),
                Candidate::Anchor(anchor) => {
                    // An anchor that is in several of the lists comes several times in a row.
                    if previous.replace(id) != Some(id) && filter(anchor) {
                        let distance_m = f64::from_bits(distance_bits);
                        found.push(Neighbor { item: id, distance_m });
                    }
                }
            }
        }
        found
    }

    /// Adds a list's postings below a node. Only nodes that hold no other list are added whole.
    fn push_list(&mut self, node: &'a Node, list: u64) {
        let start = node.items.partition_point(|it| it.list < list);
        let end = start + node.items[start..].iter().take_while(|it| it.list == list).count();
        if node.is_leaf() {
            self.push_anchors(&node.items[start..end]);
            return;
        }
        for at in start.saturating_sub(1)..end {
            if start <= at && at + 1 < end {
                self.push_node(&node.children[at]);
            } else {
                self.push_list(&node.children[at], list);
            }
        }
    }

    fn push_node(&mut self, node: &'a Node) {
        let Bounds { positions, projections, id_min } = Bounds::of_node(node);
        let bounds = if self.search.is_horizontal { projections } else { positions };
        self.push(Candidate::Node(node), bounds.nearest_point(self.search.center), id_min);
    }

    fn push_anchors(&mut self, postings: &'a [Posting<true>]) {
        for Posting { anchor, .. } in postings {
            let at = if self.search.is_horizontal { anchor.projection } else { anchor.position };
            self.push(Candidate::Anchor(anchor), at, anchor.id);
        }
    }

    /// Boxes and anchors are measured by one formula, so rounding never puts a box behind its anchors.
    fn push(&mut self, candidate: Candidate<'a>, at: Ecef, id: AnchorId) {
        let distance_m = at.distance_m(self.search.center);
        if distance_m <= self.search.distance_m_max {
            self.queue.push(Reverse((distance_m.to_bits(), id, self.candidates.len())));
            self.candidates.push(candidate);
        }
    }
}

impl Bounds {
    /// The node must not be empty.
    fn of_node(node: &Node) -> Self {
        **node.summary.get_or_init(|| {
            let first = Self::of_posting(&node.items[0]);
            Box::new(if node.is_leaf() {
                node.items.iter().map(Self::of_posting).fold(first, Self::union)
            } else {
                node.children.iter().map(|child| Self::of_node(child)).fold(first, Self::union)
            })
        })
    }

    fn of_posting(Posting { anchor, .. }: &Posting<true>) -> Self {
        let around = |point: Ecef| BoundingBox { min_m: point.xyz_m(), max_m: point.xyz_m() };
        let (positions, projections) = (around(anchor.position), around(anchor.projection));
        Self { positions, projections, id_min: anchor.id }
    }

    fn union(mut self, other: Self) -> Self {
        self.positions.extend(other.positions);
        self.projections.extend(other.projections);
        Self { id_min: self.id_min.min(other.id_min), ..self }
    }
}

impl BoundingBox {
    fn extend(&mut self, other: Self) {
        for axis in 0..3 {
            self.min_m[axis] = self.min_m[axis].min(other.min_m[axis]);
            self.max_m[axis] = self.max_m[axis].max(other.max_m[axis]);
        }
    }

    fn nearest_point(&self, to: Ecef) -> Ecef {
        let clamp = |axis: usize| to.xyz_m()[axis].max(self.min_m[axis]).min(self.max_m[axis]);
        Ecef::new([clamp(0), clamp(1), clamp(2)])
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::lists::Lists;
    use crate::tests::anchor;

    /// A point of a grid with three floors, so that many distances tie.
    fn grid_point(random: &mut StdRng, side: i32) -> Ecef {
        Ecef::new([side, side, 1].map(|it| f64::from(random.random_range(-it..=it))))
    }

    fn put(lists: &mut Lists, item: u32, position: Ecef) {
        let [x_m, y_m, _] = position.xyz_m();
        let (id, projection) = (anchor(item, 0.0, None).id, Ecef::new([x_m, y_m, 0.0]));
        let names = [0, 1 + u64::from(item % 10), 100 + u64::from(item)];
        lists.insert(Arc::new(ListedAnchor::new(id, position, projection, &names, true)));
    }

    fn search_at(center: Ecef, lists: &[u64], is_horizontal: bool) -> ListSearch<'_> {
        let frame = ForestKey::of(anchor(0, 0.0, None).id).unwrap();
        ListSearch { frame, lists, center, is_horizontal, k: 10, distance_m_max: f64::INFINITY }
    }

    #[test]
    fn long_and_short_lists_give_what_brute_force_gives_while_anchors_move() {
        let (mut lists, mut random) = (Lists::default(), StdRng::seed_from_u64(1));
        (0..8_000).for_each(|item| put(&mut lists, item, grid_point(&mut random, 30)));
        for round in 0..60 {
            // Often outside the boxes that earlier searches have cached.
            let center = grid_point(&mut random, 60);
            for _ in 0..20 {
                lists.remove(anchor(random.random_range(0..8_000), 0.0, None).id);
            }
            put(&mut lists, random.random_range(0..8_000), center);
            let names: [&[u64]; 5] = [&[0], &[3], &[0, 3, 4], &[100, 101, 99], &[5, 104]];
            let mut search = search_at(center, names[round % 5], round % 2 == 0);
            (search.k, search.distance_m_max) = [(1, 1e9), (40, 1e9), (500, 25.0)][round % 3];
            let mut passes = |it: &ListedAnchor| !it.lists[2].is_multiple_of(7);
            let listed = lists.anchors.values().map(Arc::as_ref);
            let listed = listed.filter(|it| it.lists.iter().any(|it| search.lists.contains(it)));
            let mut expected = Vec::from_iter(listed.filter(|it| passes(it)).map(|it| {
                let at = if search.is_horizontal { it.projection } else { it.position };
                Neighbor { item: it.id, distance_m: at.distance_m(center) }
            }));
            expected.retain(|it| it.distance_m <= search.distance_m_max);
            expected.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m));
            expected.truncate(search.k);
            assert_eq!(lists.snapshot().nearest(&search, &mut passes), expected, "round {round}");
        }
    }

    #[test]
    fn a_search_visits_a_small_part_of_a_long_list_and_nothing_of_other_lists() {
        for side in [0, 1_000] {
            let (mut lists, mut random) = (Lists::default(), StdRng::seed_from_u64(2));
            (0..8_000).for_each(|item| put(&mut lists, item, grid_point(&mut random, side)));
            for (list, visits) in [([0], 10..800), ([107], 1..2), ([99], 0..1)] {
                for is_horizontal in [false, true] {
                    let search = search_at(grid_point(&mut random, 900), &list, is_horizontal);
                    let mut frontier = Frontier::new(&lists.by_position, &search);
                    frontier.run(&mut |_| true);
                    let visited = frontier.candidates.len();
                    assert!(visits.contains(&visited), "{visited} of list {list:?}, side {side}");
                }
            }
        }
    }
}
