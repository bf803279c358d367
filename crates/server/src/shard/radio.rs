//! Finds the anchors of one replica that share the most radio ids with a device, or that link to some anchors.
//!
//! The index ranks the candidates, and records are read in that order until enough pass the filter.
//! Only while the index is being built, after a start, a split or a merge, the records are scanned.
//! Either way the search takes one of the `limits.scans_max` places.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_model::{Anchor, AnchorId, Key};

use super::Routed;
use super::nearest::REJECTED_ROWS_MAX;
use super::read::{Sight, TICKS_MAX, failed, is_fresh};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
use crate::protocol::radio::{RadioMatch, RadioQuery, keep_best, term, terms_of};
use crate::protocol::{ShardError, ShardReply};

/// `first` is as in [`keep_best`].
pub(super) async fn search(
    core: &Core,
    replica: &Arc<Replica>,
    query: &RadioQuery,
    first: Option<&[String]>,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let (account, level) = (query.keys.start.account(), query.read.level);
    let mut is_of_resolve = first.is_some() || query.filter.feature_map_format.is_some();
    let (mut place, mut ticks) = (None, 0);
    loop {
        let view = core.view(replica, &query.read, routed, deadline).await?;
        let viewed = core.clock.monotonic();
        let permits = core.limiters.for_search(is_of_resolve);
        place = place.or_else(|| core.try_scan(permits, account));
        if place.is_none() {
            place = Some(core.wait_for_room(permits, account, deadline).await?);
            continue; // The view has aged during the wait.
        }
        let index = core.indexes.shard(replica.shard_id()).filter(|index| !index.is_inheriting());
        if let Some(index) = &index
            && !index.reach(view.shard.revision, view.shard.shard_time, deadline.remaining()).await
        {
            return Err(ShardError::Behind);
        }
        let waited = core.clock.monotonic().saturating_sub(viewed);
        let staleness = view.staleness.map(|staleness| staleness + waited);
        if !is_fresh(level, staleness) {
            return Err(ShardError::Behind);
        }
        let sight = core.sight(&view.shard, level);
        let terms = query.ids.iter().map(|id| term(id)).collect();
        let (found, reads_left) = (Vec::new(), is_of_resolve.then_some(REJECTED_ROWS_MAX));
        let mut search =
            Search { replica, query, first, terms, deadline, sight, found, reads_left };
        let mut result = Ok(());
        // Most shards have no match, and moving off the async thread costs more than this look.
        let is_empty =
            index.as_ref().is_some_and(|index| search.terms.iter().all(|it| index.lacks_tag(it)));
        if !is_empty {
            core.offload.in_place(&mut || {
                result = match &index {
                    Some(index) => search.by_index(index),
                    None => search.by_scan(),
                };
            });
        }
        if matches!(result, Err(ShardError::Busy)) && std::mem::take(&mut is_of_resolve) {
            place = None;
            continue;
        }
        result?;
        let Search { sight, found: mut anchors, .. } = search;
        if let Some(due) = sight.due.filter(|_| ticks < TICKS_MAX) {
            (place, ticks) = (None, ticks + 1);
            core.ask_for_tick(replica, due, deadline).await?;
            continue;
        }
        keep_best(&mut anchors, first, query.limit);
        let served = core.served(replica, &replica.state(), staleness, level);
        return Ok(ShardReply::FoundByRadio { anchors, served });
    }
}

struct Search<'a> {
    replica: &'a Replica,
    query: &'a RadioQuery,
    first: Option<&'a [String]>,
    terms: BTreeSet<Cow<'a, str>>,
    deadline: &'a Deadline,
    sight: Sight,
    found: Vec<RadioMatch>,
    /// With a permit for resolves, how many more rows it may read in vain. It then fails with `Busy`.
    reads_left: Option<usize>,
}

impl Search<'_> {
    fn by_index(&mut self, index: &ShardIndex) -> Result<(), ShardError> {
        let mut keys = Vec::new();
        for id in &self.terms {
            self.check_time()?;
            index.radio_keys(id, self.query.keys, &mut keys);
        }
        index.retain_candidates(&mut keys, &self.query.filter);
        keys.sort();
        if let Some(first) = self.first {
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
    fn in_turns(&mut self, mut queues: Vec<(usize, VecDeque<Key>)>) -> Result<(), ShardError> {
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

    fn read(&mut self, key: Key) -> Result<(), ShardError> {
        self.check_time()?;
        let count = self.found.len();
        if let Ok(id) = AnchorId::from_key(key)
            && let Some(anchor) = self.replica.anchor(id).map_err(failed)?
        {
            self.consider(anchor);
        }
        if let Some(left) = self.reads_left.as_mut().filter(|_| count == self.found.len()) {
            *left = left.checked_sub(1).ok_or(ShardError::Busy)?;
        }
        Ok(())
    }

    fn by_scan(&mut self) -> Result<(), ShardError> {
        let (replica, limit) = (self.replica, self.query.limit);
        let keys = self.query.keys.intersect(&replica.state().descriptor.range);
        let scanned = replica.scan_anchors(keys, &mut |anchor| {
            self.consider(anchor);
            if limit.saturating_mul(2) < self.found.len() {
                keep_best(&mut self.found, self.first, limit);
            }
            if self.deadline.has_passed() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        scanned.map_err(failed)?;
        self.check_time()
    }

    fn consider(&mut self, anchor: Arc<Anchor>) {
        let shared = terms_of(&anchor).intersection(&self.terms).fold(0, |count, _| count + 1);
        if 0 < shared && self.query.filter.passes(&anchor) && self.sight.sees(&anchor) {
            self.found.push(RadioMatch { shared, anchor });
        }
    }

    fn check_time(&self) -> Result<(), ShardError> {
        if self.deadline.has_passed() { Err(ShardError::TimeUp) } else { Ok(()) }
    }
}
