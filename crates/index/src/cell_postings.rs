//! For each term, the cells of ids in which a tree of summaries has it.
//!
//! A cell is about 600 m wide on Earth, and a whole local space. Its anchors are neighbors in the tree, so
//! a query for a rare term tests only the leaves of a few cells.
//!
//! Summaries do not keep their terms, so a posting is never removed. A stale one only adds a cell, as a
//! collision of hashes does. The postings are built anew from the rows once they have doubled, unless too few
//! anchors have changed for half of them to be stale.

use std::sync::LazyLock;

use anchorhold_model::{AccountNumber, AnchorId, HomeCell, KeyRange, Space};

use crate::sorted_set::SortedSet;
use crate::summary::{Term, TermHash};

/// With more cells than this, scanning the whole tree costs little more.
pub(crate) const CELLS_MAX: usize = 1_000;
/// So few postings are never worth a build.
const SPARE_POSTINGS: usize = 1_024;

/// The empty creator has no postings. All that an API key writes has it, so they would rarely narrow a query.
static NO_CREATOR: LazyLock<TermHash> = LazyLock::new(|| Term::Creator("").hashed().0);

/// Odd on Earth: the high half of an S2 cell's id. Even in a local space: twice its number.
pub(crate) type Cell = u32;

#[derive(Clone, Default)]
pub(crate) struct CellPostings {
    /// 32 bits of a hash of the account and the term, and then the cell.
    set: SortedSet<u64>,
    len: usize,
    /// How many postings and anchors the last build has found.
    built: (usize, usize),
    /// How often an anchor was replaced or removed since, and the most terms that any had.
    changes: usize,
    terms_max: usize,
}

impl CellPostings {
    pub(crate) fn insert(&mut self, id: AnchorId, terms: &[TermHash]) {
        let cell = match id.home_cell() {
            HomeCell::Earth(cell) => cell,
            HomeCell::Local(space) => space << 1,
            HomeCell::Reserved(_) => return,
        };
        self.terms_max = self.terms_max.max(terms.len());
        for term in terms.iter().filter(|term| term.0 != NO_CREATOR.0) {
            self.add(first_posting(id.account(), *term) | u64::from(cell));
        }
    }

    /// Notes that an anchor was replaced or removed, which may have left its postings stale.
    pub(crate) fn note_change(&mut self) {
        self.changes += 1;
    }

    fn add(&mut self, posting: u64) {
        // Neighbors share most terms, and looking is cheaper than writing.
        if self.set.get(&posting).is_none() {
            self.set.insert(&posting);
            self.len += 1;
        }
    }

    pub(crate) fn append(&mut self, other: &Self) {
        self.changes += other.changes;
        self.terms_max = self.terms_max.max(other.terms_max);
        other.set.scan(&|_| false, &mut |posting| {
            self.add(*posting);
            true
        });
    }

    /// The cells that may have a term, ascending; `None` if they are more than `cells_max`, or unknown.
    pub(crate) fn cells(
        &self,
        account: AccountNumber,
        term: TermHash,
        cells_max: usize,
    ) -> Option<Vec<Cell>> {
        if term.0 == NO_CREATOR.0 {
            return None;
        }
        let (first, mut cells) = (first_posting(account, term), Vec::new());
        self.set.scan(&|posting| *posting < first, &mut |posting| {
            let cell = Cell::try_from(posting - first).ok();
            cells.extend(cell);
            cell.is_some() && cells.len() <= cells_max
        });
        (cells.len() <= cells_max).then_some(cells)
    }

    /// Notes that none of them is stale, and that they are of so many anchors.
    pub(crate) fn mark_built(&mut self, anchors: usize) {
        (self.built, self.changes) = ((self.len, anchors), 0);
    }

    /// Whether they are twice as many as the last build found, or its share of those after deletes, and one more
    /// for each of the shard's `records`. A build reads all records, so each write pays for about one.
    pub(crate) fn have_doubled(&self, anchors: usize, records: usize) -> bool {
        // A few early anchors say nothing about the terms of later ones.
        let expected = self.built.0.saturating_mul(anchors.min(self.built.1)) / self.built.1.max(1);
        2 * expected + records + SPARE_POSTINGS < self.len
            && self.len / 2 < self.changes.saturating_mul(self.terms_max)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

/// An account has postings of its own, so that the time of its queries tells nothing about another.
fn first_posting(account: AccountNumber, term: TermHash) -> u64 {
    (term.0 ^ u64::from(account.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)) >> 32 << 32
}

/// The keys of some cells, ascending and disjoint.
pub(crate) fn keys_of(account: AccountNumber, cells: &[Cell]) -> Vec<KeyRange> {
    let mut ranges = Vec::from_iter(cells.iter().filter_map(|&cell| match cell & 1 {
        0 => Some(KeyRange::of_space(account, Space::Local(cell >> 1))),
        _ => KeyRange::of_s2_cell(account, u64::from(cell) << 32),
    }));
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup();
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn postings(len: usize, built: (usize, usize)) -> CellPostings {
        CellPostings { len, built, changes: len, terms_max: 1, ..CellPostings::default() }
    }

    #[test]
    fn a_small_tree_is_not_built_before_it_has_a_stale_posting_for_each_record_of_the_shard() {
        let is_due = |len| postings(len, (1, 1)).have_doubled(1, 100_000);
        assert_eq!([is_due(100_000), is_due(102_000)], [false, true]);
    }

    #[test]
    fn one_early_anchor_with_many_terms_does_not_raise_the_bound_of_all_later_ones() {
        assert!(postings(200_000, (129, 1)).have_doubled(100_000, 100_000));
    }
}
