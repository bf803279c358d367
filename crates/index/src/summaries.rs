//! The summaries of one shard's anchors that have not expired, in the order of ids.
//!
//! Invariant: a token tests no summary of an anchor that is hidden from it, so neither its answers nor
//! their time depend on what such an anchor holds. It scans the public summaries, and looks up the
//! restricted ones that its own lists name.

use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_proto::convert::FilterSpec;

use crate::groups::{Leaf, LeafTotals};
use crate::lists::{IdPostings, Lists};
use crate::prefilter::{Candidate, Prefilter};
use crate::readers::Selection;
use crate::sorted_set::SortedSet;
use crate::summary::Summary;

/// Summaries of each set or list that one batch tests, about.
pub(crate) const BATCH_SUMMARIES: usize = 1_024;

#[derive(Clone, Default)]
pub(crate) struct Summaries {
    public: SortedSet<Summary, LeafTotals>,
    restricted: SortedSet<Summary, LeafTotals>,
}

/// The summaries that one viewer may scan, at one moment. It holds no lock.
pub(crate) struct SummaryView {
    summaries: Summaries,
    /// All lists, and those of a token. `None` for an API key.
    lists: Option<(IdPostings, Vec<u64>)>,
}

impl Summaries {
    pub(crate) fn insert(&mut self, summary: &Summary, is_public: bool) {
        let Self { public, restricted } = self;
        let (set, other) = if is_public { (public, restricted) } else { (restricted, public) };
        set.insert(summary);
        if other.get(summary).is_some() {
            other.remove(summary);
        }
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

impl SummaryView {
    /// The summary of an anchor that the viewer's part of the index has named.
    pub(crate) fn get(&self, id: AnchorId) -> Option<&Summary> {
        let key = Summary::key(id);
        self.summaries.public.get(&key).or_else(|| self.summaries.restricted.get(&key))
    }

    /// The candidates at the start of a range, in the order of ids. Shortens the range to the part
    /// that was tested. If all anchors pass, `leaves` gets the whole public ones instead.
    pub(crate) fn batch<'a>(
        &'a self,
        range: &mut KeyRange,
        prefilter: &Prefilter,
        leaves: Option<&mut Vec<Leaf<'a>>>,
    ) -> Vec<Candidate> {
        let (mut found, mut leaves) = (Vec::new(), leaves.filter(|_| prefilter.accepts_all()));
        select(&self.summaries.public, range, prefilter, &mut found, leaves.as_deref_mut());
        let (public, public_end) = (found.len(), range.end);
        if let Some((postings, lists)) = &self.lists {
            let mut ids = Vec::new();
            for list in lists {
                let listed = postings.ids(*list, *range, BATCH_SUMMARIES + 1);
                range.end = listed.get(BATCH_SUMMARIES).map(|id| id.key()).or(range.end);
                ids.extend(listed);
            }
            ids.retain(|id| range.contains_id(*id));
            ids.sort_unstable();
            ids.dedup();
            let listed =
                ids.iter().filter_map(|id| self.summaries.restricted.get(&Summary::key(*id)));
            prefilter.select(&Vec::from_iter(listed.copied()), range, &mut found);
            // A list is named by a hash, so only the row proves that the token sees the anchor.
            found[public..].iter_mut().for_each(|it| it.is_certain = false);
        } else {
            select(&self.summaries.restricted, range, prefilter, &mut found, None);
        }
        // The range may end within a leaf, or have become shorter since.
        let is_cut =
            |leaf: &mut Leaf<'_>| leaf.summaries.last().is_some_and(|it| !range.contains_id(it.id));
        for leaf in leaves.into_iter().flat_map(|leaves| leaves.extract_if(.., is_cut)) {
            prefilter.select(leaf.summaries, range, &mut found);
        }
        if (public, public_end) != (found.len(), range.end) {
            Candidate::merge_within(&mut found, range);
        }
        found
    }
}

/// [`SummaryView::batch`] for one set.
fn select<'a>(
    set: &'a SortedSet<Summary, LeafTotals>,
    range: &mut KeyRange,
    prefilter: &Prefilter,
    found: &mut Vec<Candidate>,
    mut leaves: Option<&mut Vec<Leaf<'a>>>,
) {
    let (start, mut tested) = (range.start, 0);
    set.scan_slices(&|it| it.id.key() < start, &mut |summaries, totals| {
        let first = summaries[0].id.key();
        if !range.contains(first) {
            return false;
        }
        if BATCH_SUMMARIES <= tested {
            range.end = Some(first);
            return false;
        }
        tested += summaries.len();
        match leaves.as_mut().zip(totals) {
            Some((leaves, totals)) => leaves.push(Leaf { summaries, totals }),
            None => prefilter.select(summaries, range, found),
        }
        true
    });
}
