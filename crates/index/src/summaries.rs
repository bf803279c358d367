//! The summaries of one shard's anchors that have not expired, in the order of ids.
//!
//! Invariant: a token tests no summary of an anchor that is hidden from it, so neither its answers nor
//! their time depend on what such an anchor holds. It scans the public summaries, and looks up the
//! restricted ones that its own lists name.

mod by_time;
mod rebuild;

use std::sync::Arc;

use anchorhold_model::{AccountNumber, AnchorId, Key, KeyRange};
use anchorhold_proto::convert::FilterSpec;

pub(crate) use self::by_time::ByTime;
pub use self::rebuild::{PostingsBuild, ScannedPostings};
use crate::cell_postings::{self, CellPostings};
use crate::lists::{IdPostings, Lists};
use crate::prefilter::{Candidate, Prefilter};
use crate::readers::Selection;
use crate::sorted_set::SortedSet;
use crate::summary::{Summary, TermHash};
use crate::totals::{Node, Totals};

/// Summaries of each set or list that one batch tests, about.
pub(crate) const BATCH_SUMMARIES: usize = 1_024;

#[derive(Clone, Default)]
pub(crate) struct Summaries {
    public: Tree,
    restricted: Tree,
}

#[derive(Clone, Default)]
struct Tree {
    set: SortedSet<Summary, Arc<Totals>>,
    anchors: usize,
    postings: CellPostings,
    /// While the postings are built anew: those of the anchors that were written since that began.
    written: Option<CellPostings>,
    /// In a view: the only keys that its query can find, ascending, if they are few.
    narrowed: Option<Vec<KeyRange>>,
}

/// A node, and the keys from its first up to the first of the next node.
#[derive(Clone, Copy)]
struct Span<'a> {
    node: &'a Node,
    keys: KeyRange,
}

/// The summaries that one viewer may scan, at one moment. It holds no lock.
pub(crate) struct SummaryView {
    summaries: Summaries,
    /// All lists, and those of a token. `None` for an API key.
    lists: Option<(IdPostings, Vec<u64>)>,
}

impl Summaries {
    pub(crate) fn insert(&mut self, summary: &Summary, terms: &[TermHash], is_public: bool) {
        let Self { public, restricted } = self;
        let (tree, other) = if is_public { (public, restricted) } else { (restricted, public) };
        other.remove(summary);
        if tree.set.insert(summary) {
            tree.anchors += 1;
        } else {
            tree.all_postings().for_each(CellPostings::note_change);
        }
        tree.all_postings().for_each(|postings| postings.insert(summary.id, terms));
    }

    pub(crate) fn remove(&mut self, id: AnchorId) {
        self.public.remove(&Summary::key(id));
        self.restricted.remove(&Summary::key(id));
    }

    pub(crate) fn view(&self, lists: &Lists, filter: &FilterSpec) -> SummaryView {
        let is_token = filter.viewer.is_some();
        let lists = is_token.then(|| (lists.snapshot_by_id(), Selection::of(filter).lists));
        SummaryView { summaries: self.clone(), lists }
    }
}

impl Tree {
    fn remove(&mut self, key: &Summary) {
        if self.set.get(key).is_some() {
            self.set.remove(key);
            self.anchors -= 1;
            self.all_postings().for_each(CellPostings::note_change);
        }
    }

    fn all_postings(&mut self) -> impl Iterator<Item = &mut CellPostings> {
        self.written.iter_mut().chain([&mut self.postings])
    }

    /// False only if no anchor below a node passes.
    fn may_pass_below(&self, span: &Span<'_>, prefilter: &Prefilter) -> bool {
        self.narrowed.as_ref().is_none_or(|keys| span.overlaps_any(keys))
            && prefilter.may_pass_below(span.node)
    }
}

impl SummaryView {
    /// The same for one query, whose scans then skip the cells that lack its terms.
    pub(crate) fn narrowed(self, account: AccountNumber, prefilter: &Prefilter) -> Self {
        self.narrowed_to(account, prefilter, cell_postings::CELLS_MAX)
    }

    /// The same, but only by terms that are in at most so many cells.
    pub(crate) fn narrowed_to(
        mut self,
        account: AccountNumber,
        prefilter: &Prefilter,
        cells_max: usize,
    ) -> Self {
        let Summaries { public, restricted } = &mut self.summaries;
        for tree in self.lists.is_none().then_some(restricted).into_iter().chain([public]) {
            let cells = prefilter.cells(&|term| tree.postings.cells(account, term, cells_max));
            tree.narrowed = cells.and_then(|cells| {
                let unknown = tree.postings.cells(account, rebuild::EVERY_TERM, cells_max)?;
                Some(cell_postings::keys_of(account, &[cells, unknown].concat()))
            });
        }
        self
    }

    /// Whether its scans skip cells of every tree that they read. A token's lists cannot skip any, so they
    /// must have at most `listed_max` ids.
    pub(crate) fn is_narrowed(&self, listed_max: usize) -> bool {
        let Summaries { public, restricted } = &self.summaries;
        let are_short = |(postings, lists): &(IdPostings, Vec<u64>)| {
            let rest = |left: usize, list: &u64| {
                left.checked_sub(postings.ids(*list, KeyRange::FULL, left + 1).len())
            };
            lists.iter().try_fold(listed_max, rest).is_some()
        };
        public.narrowed.is_some()
            && self.lists.as_ref().map_or(restricted.narrowed.is_some(), are_short)
    }

    /// The summary of an anchor that the viewer's part of the index has named.
    pub(crate) fn get(&self, id: AnchorId) -> Option<&Summary> {
        let key = Summary::key(id);
        self.summaries.public.set.get(&key).or_else(|| self.summaries.restricted.set.get(&key))
    }

    /// The candidates at the start of a range, in the order of ids. Shortens the range to the part
    /// that was tested. If all anchors pass, `leaves` gets the whole public ones instead.
    pub(crate) fn batch<'a>(
        &'a self,
        range: &mut KeyRange,
        prefilter: &Prefilter,
        leaves: Option<&mut Vec<&'a Node>>,
    ) -> Vec<Candidate> {
        let (mut found, mut leaves) = (Vec::new(), leaves.filter(|_| prefilter.accepts_all()));
        select(&self.summaries.public, range, prefilter, &mut found, leaves.as_deref_mut());
        let (public, public_end) = (found.len(), range.end);
        match self.lists {
            Some(_) => self.select_listed(range, prefilter, &mut found),
            None => select(&self.summaries.restricted, range, prefilter, &mut found, None),
        }
        // The range may end within a leaf, or have become shorter since.
        let is_cut =
            |leaf: &mut &Node| leaf.items.last().is_some_and(|it| !range.contains_id(it.id));
        for leaf in leaves.into_iter().flat_map(|leaves| leaves.extract_if(.., is_cut)) {
            prefilter.select(&leaf.items, range, &mut found);
        }
        if (public, public_end) != (found.len(), range.end) {
            Candidate::merge_within(&mut found, range);
        }
        found
    }

    /// [`Self::batch`] for the restricted anchors that a token's lists name.
    fn select_listed(
        &self,
        range: &mut KeyRange,
        prefilter: &Prefilter,
        found: &mut Vec<Candidate>,
    ) {
        let Some((postings, lists)) = &self.lists else { return };
        let (mut ids, before) = (Vec::new(), found.len());
        for list in lists {
            let listed = postings.ids(*list, *range, BATCH_SUMMARIES + 1);
            range.end = listed.get(BATCH_SUMMARIES).map(|id| id.key()).or(range.end);
            ids.extend(listed);
        }
        ids.retain(|id| range.contains_id(*id));
        ids.sort_unstable();
        ids.dedup();
        let listed =
            ids.iter().filter_map(|id| self.summaries.restricted.set.get(&Summary::key(*id)));
        prefilter.select(&Vec::from_iter(listed.copied()), range, found);
        // A list is named by a hash, so only the row proves that the token sees the anchor.
        found[before..].iter_mut().for_each(|it| it.is_certain = false);
    }
}

/// [`SummaryView::batch`] for one tree.
fn select<'a>(
    tree: &'a Tree,
    range: &mut KeyRange,
    prefilter: &Prefilter,
    found: &mut Vec<Candidate>,
    mut leaves: Option<&mut Vec<&'a Node>>,
) {
    let (asked, mut tested) = (*range, 0);
    let enters =
        |span: &Span<'a>| span.keys.overlaps(&asked) && tree.may_pass_below(span, prefilter);
    let Some(root) = Span::root(tree) else { return };
    root.visit_leaves(asked.start, &enters, &mut |Span { node: leaf, keys }| {
        // A binary search in every leaf would wait for memory longer than the scan takes.
        let skipped = match keys.start < asked.start {
            true => leaf.items.partition_point(|it| it.id.key() < asked.start),
            false => 0,
        };
        let summaries = &leaf.items[skipped..];
        let Some(first) = summaries.first().filter(|it| asked.contains_id(it.id)) else {
            return true;
        };
        if BATCH_SUMMARIES <= tested {
            range.end = Some(first.id.key());
            return false;
        }
        tested += summaries.len();
        match leaves.as_mut().filter(|_| summaries.len() == leaf.items.len()) {
            Some(leaves) => leaves.push(leaf),
            None => prefilter.select(summaries, range, found),
        }
        true
    });
}

impl<'a> Span<'a> {
    /// `None` if the tree is empty.
    fn root(tree: &'a Tree) -> Option<Self> {
        let start = tree.set.root().items.first()?.id.key();
        Some(Self { node: tree.set.root(), keys: KeyRange { start, end: None } })
    }

    /// Its children from the one that a key belongs in.
    fn children(self, start: Key) -> impl Iterator<Item = Self> {
        let Node { items, children, .. } = self.node;
        let first = items.partition_point(|it| it.id.key() <= start).saturating_sub(1);
        children.iter().enumerate().skip(first).map(move |(at, node)| {
            let end = items.get(at + 1).map(|it| it.id.key()).or(self.keys.end);
            Self { node, keys: KeyRange { start: items[at].id.key(), end } }
        })
    }

    /// The ranges must be ascending and disjoint.
    fn overlaps_any(&self, ranges: &[KeyRange]) -> bool {
        let at = ranges.partition_point(|it| it.end.is_some_and(|end| end <= self.keys.start));
        ranges.get(at).is_some_and(|range| range.overlaps(&self.keys))
    }

    /// Visits the leaves below the nodes that it `enters`, ascending, until `visit` returns false.
    fn visit_leaves(
        self,
        start: Key,
        enters: &impl Fn(&Self) -> bool,
        visit: &mut impl FnMut(Self) -> bool,
    ) -> bool {
        match self.node.is_leaf() {
            true => visit(self),
            false => self
                .children(start)
                .filter(enters)
                .all(|child| child.visit_leaves(start, enters, visit)),
        }
    }
}
