//! Finds the anchors of one replica that share the most radio ids with a device, or that link to some anchors.
//!
//! The index ranks the candidates, and records are read in that order until enough pass the filter.
//! Only while the index is being built, after a start, a split or a merge, the records are scanned.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Key, KeyRange};
use anchorhold_proto::convert::FilterSpec;
use serde::{Deserialize, Serialize};

use super::{Context, NoAnswer, REJECTED_ROWS_MAX, Sight};
use crate::ReplicaIndex;
use crate::radio_terms::{term, terms_of};

/// Which anchors a search by radio ids is about.
#[derive(Clone, Copy)]
pub struct RadioSearch<'a> {
    /// The keys to search, all of one account.
    pub keys: KeyRange,
    /// Whole tags, or the terms of links.
    pub ids: &'a BTreeSet<String>,
    /// Only anchors that pass.
    pub filter: &'a FilterSpec,
    /// Anchors in the answer, at most.
    pub limit: usize,
    /// As in [`keep_best`].
    pub first: Option<&'a [String]>,
}

/// An anchor that has some of the ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RadioMatch {
    /// How many of them.
    pub shared: u32,
    /// The anchor.
    pub anchor: Arc<Anchor>,
}

impl RadioSearch<'_> {
    /// Whether an index is built and has none of the ids. That is quick to tell, and true of most shards.
    pub fn finds_nothing_in(&self, index: &ReplicaIndex) -> bool {
        self.ids.iter().all(|id| index.lacks_tag(&term(id)))
    }
}

/// The best matches, best first. The index must be built; without one the rows are scanned.
///
/// # Errors
/// Why it has no answer; [`NoAnswer::IsScan`] only if `is_of_resolve`.
pub fn search(
    context: Context<'_>,
    index: Option<&ReplicaIndex>,
    query: &RadioSearch<'_>,
    is_of_resolve: bool,
    sight: &mut Sight,
) -> Result<Vec<RadioMatch>, NoAnswer> {
    let terms = query.ids.iter().map(|id| term(id)).collect();
    let (found, reads_left) = (Vec::new(), is_of_resolve.then_some(REJECTED_ROWS_MAX));
    let mut search = Search { context, query: *query, terms, sight, found, reads_left };
    match index {
        Some(index) => search.by_index(index)?,
        None => search.by_scan()?,
    }
    keep_best(&mut search.found, query.first, query.limit);
    Ok(search.found)
}

/// Keeps the `limit` best matches, best first: those with the most shared ids, ties by id. With `first`,
/// those of these creators in their order, and then one of each other creator in turn.
pub fn keep_best(matches: &mut Vec<RadioMatch>, first: Option<&[String]>, limit: usize) {
    if let Some(first) = first {
        matches.sort_by_key(|found| found.anchor.id);
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let ranked = matches.drain(..).map(|found| {
            let creator = &found.anchor.creator;
            let place = first.iter().position(|it| it == creator).unwrap_or(first.len());
            let turn = counts.entry(creator.clone()).or_default();
            *turn += 1;
            ((place, *turn), found)
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        matches.extend(ranked.into_iter().map(|(_, found)| found));
    } else {
        matches.sort_by_key(|found| (Reverse(found.shared), found.anchor.id));
    }
    matches.truncate(limit);
}

struct Search<'a> {
    context: Context<'a>,
    query: RadioSearch<'a>,
    terms: BTreeSet<Cow<'a, str>>,
    sight: &'a mut Sight,
    found: Vec<RadioMatch>,
    /// With a permit for resolves, how many more rows it may read in vain. It then ends as a scan.
    reads_left: Option<usize>,
}

impl Search<'_> {
    fn by_index(&mut self, index: &ReplicaIndex) -> Result<(), NoAnswer> {
        let mut keys = Vec::new();
        for id in &self.terms {
            self.check_time()?;
            index.radio_keys(id, self.query.keys, &mut keys);
        }
        index.retain_candidates(&mut keys, self.query.filter);
        keys.sort();
        if let Some(first) = self.query.first {
            keys.dedup();
            return self.in_turns(index.by_creator(&keys, first));
        }
        let runs = keys.chunk_by(|a, b| a == b);
        let mut ranked: Vec<_> = runs.map(|run| (Reverse(run.len()), run[0])).collect();
        ranked.sort_unstable();
        for (_, key) in ranked {
            if self.query.limit <= self.found.len() {
                break;
            }
            self.read(key)?;
        }
        Ok(())
    }

    /// Reads in the order of [`keep_best`], so that one creator's many anchors cost no reads.
    fn in_turns(&mut self, mut queues: Vec<(usize, VecDeque<Key>)>) -> Result<(), NoAnswer> {
        let creators = queues.len();
        let mut next = |at: usize, turn: usize| {
            let (place, queue) = &mut queues[at];
            queue.pop_front().map(|key| Reverse((*place, turn, key, at)))
        };
        let mut heads: BinaryHeap<_> = (0..creators).filter_map(|at| next(at, 0)).collect();
        while self.found.len() < self.query.limit
            && let Some(Reverse((_, turn, key, at))) = heads.pop()
        {
            let count = self.found.len();
            self.read(key)?;
            heads.extend(next(at, turn + self.found.len() - count));
        }
        Ok(())
    }

    fn read(&mut self, key: Key) -> Result<(), NoAnswer> {
        self.check_time()?;
        let count = self.found.len();
        if let Ok(id) = AnchorId::from_key(key)
            && let Some(anchor) = self.context.rows.anchor(id)?
        {
            self.consider(anchor);
        }
        if let Some(left) = self.reads_left.as_mut().filter(|_| count == self.found.len()) {
            *left = left.checked_sub(1).ok_or(NoAnswer::IsScan)?;
        }
        Ok(())
    }

    fn by_scan(&mut self) -> Result<(), NoAnswer> {
        let (rows, limit) = (self.context.rows, self.query.limit);
        let keys = self.query.keys.intersect(&self.context.owned);
        rows.scan_anchors(keys, &mut |anchor| {
            self.consider(anchor);
            if limit.saturating_mul(2) < self.found.len() {
                keep_best(&mut self.found, self.query.first, limit);
            }
            if self.context.deadline.has_passed() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        self.check_time()
    }

    fn consider(&mut self, anchor: Arc<Anchor>) {
        let shared = terms_of(&anchor).intersection(&self.terms).fold(0, |count, _| count + 1);
        if 0 < shared && self.query.filter.passes(&anchor) && self.sight.sees(&anchor) {
            self.found.push(RadioMatch { shared, anchor });
        }
    }

    fn check_time(&self) -> Result<(), NoAnswer> {
        if self.context.deadline.has_passed() { Err(NoAnswer::OutOfTime) } else { Ok(()) }
    }
}
