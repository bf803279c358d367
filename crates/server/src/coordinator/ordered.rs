//! Listings in an order by time across shards.
//!
//! Every shard returns its first few anchors after the token's place. Those that may have more for the page
//! are asked again, the earliest first. The page ends where the first shard has stopped, at the latest.
//! A place names no shard, so splits and merges do not matter.
//!
//! Invariant: a page has the anchors of a key from one answer. A second answer replaces the first and does
//! not continue it, because an anchor that is updated between the two would be missed or listed twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_index::search::{LIST_BYTES_MAX, size};
use anchorhold_model::{Anchor, KeyRange};
use anchorhold_proto::Failure;
use anchorhold_proto::query::{Order, SortKey};
use futures::StreamExt as _;

use super::barriers::Barriers;
use super::list::{from, salvageable, wave, wave_width_max, within};
use super::router::{Asked, Router, keeps_changing, rounds};
use super::{Contributions, PageQuery};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::ListQuery;

/// A part of an ordered listing.
#[derive(Default)]
pub(crate) struct OrderedPage {
    pub(crate) anchors: BTreeMap<SortKey, Arc<Anchor>>,
    /// The next page begins after this place.
    pub(crate) next: Option<SortKey>,
    pub(crate) contributions: Contributions,
    /// The shards that have reached their limit before `next`: where each has stopped, and its keys.
    unfinished: Vec<(SortKey, KeyRange)>,
}

/// The requests for one page.
struct Search<'a> {
    core: &'a Core,
    query: &'a PageQuery,
    order: Order,
    after: Option<SortKey>,
    barriers: Barriers,
}

/// The page after a place. That of a confined token ends at one of its own anchors, as in `scoped_page`.
pub(crate) async fn page(
    core: &Core,
    query: &PageQuery,
    (order, after): (Order, Option<SortKey>),
    is_confined: bool,
    deadline: &Deadline,
) -> Result<OrderedPage, Failure> {
    let mut search = Search { core, query, order, after, barriers: Barriers::default() };
    loop {
        let ranges = salvageable(core, query.cover(core));
        let limit = first_limit(query.limit, core.routes.table().owners(&ranges).count());
        let mut page = search.ask(ranges.clone(), limit, deadline).await?;
        search.fill(&mut page, &ranges, &deadline.three_quarters()).await;
        if !is_confined || page.next.is_none() {
            return Ok(page);
        }
        if let Some((&last, _)) = page.anchors.last_key_value() {
            return Ok(OrderedPage { next: Some(last), ..page });
        }
        search.after = page.next;
    }
}

/// How many anchors each shard is asked for at first: twice its share, which few shards exceed if all are
/// alike. One more tells whether it has more.
fn first_limit(page_size: usize, shards: usize) -> usize {
    (2 * page_size / shards.max(1)).max(1).min(page_size) + 1
}

impl Search<'_> {
    /// Merges the first `limit` anchors of each shard of the ranges.
    async fn ask(
        &mut self,
        mut ranges: Vec<KeyRange>,
        limit: usize,
        deadline: &Deadline,
    ) -> Result<OrderedPage, Failure> {
        let (mut page, mut reroutings) = (OrderedPage::default(), rounds(deadline));
        while !ranges.is_empty() {
            match self.ask_wave(&mut ranges, limit, deadline, &mut page).await {
                Ok(()) => {}
                Err(Asked::Moved) => reroutings.next().ok_or_else(keeps_changing)?,
                Err(Asked::Failed(failure)) => return Err(failure),
            }
        }
        Ok(page)
    }

    /// Merges the anchors of the first shards into the page, and removes their keys from the ranges.
    async fn ask_wave(
        &mut self,
        ranges: &mut Vec<KeyRange>,
        limit: usize,
        deadline: &Deadline,
        page: &mut OrderedPage,
    ) -> Result<(), Asked> {
        let Self { core, query, order, after, .. } = *self;
        let (router, width) = (Router { core, read: &query.read, deadline }, wave_width_max(core));
        let request = move |list| (ListQuery { limit, ..list }, order, after);
        let mut answers = wave(router, query, ranges, width, Some(&mut self.barriers), request)?;
        while let Some((keys, answer)) = answers.next().await {
            let ((anchors, stop), served) = answer?;
            match stop {
                Some(stop) if limit <= anchors.len() => page.unfinished.push((stop, keys)),
                // It has no more, or has run out of time or bytes.
                Some(_) | None => page.end_by(stop),
            }
            page.anchors.extend(anchors.into_iter().map(|anchor| (order.key(&anchor), anchor)));
            page.trim(query.limit);
            page.contributions.note(served);
            *ranges = keys.end.map_or_else(Vec::new, |start| from(ranges, start));
        }
        Ok(())
    }

    /// Asks the unfinished shards again, in waves that double: the first one often fills the page. If one
    /// fails, the page ends where it had stopped, and the next page meets the failure again, or not.
    async fn fill(&mut self, page: &mut OrderedPage, ranges: &[KeyRange], deadline: &Deadline) {
        let mut width = 1;
        page.unfinished.sort_unstable();
        while let Some(&(stop, _)) = page.unfinished.first() {
            let earliest = page.unfinished.drain(..width.min(page.unfinished.len()));
            let mut keys = Vec::from_iter(earliest.map(|(_, keys)| keys));
            keys.sort_unstable();
            let is_kept = |anchor: &Anchor| !keys.iter().any(|it| it.contains_id(anchor.id));
            let before = page.anchors.range(..stop).filter(|(_, it)| is_kept(it)).count();
            // One more tells whether a full page is the last.
            let limit = self.query.limit + 1 - before;
            let asked = Vec::from_iter(keys.iter().flat_map(|it| within(ranges, *it)));
            match self.ask(asked, limit, deadline).await {
                Ok(again) => {
                    page.anchors.retain(|_, anchor| is_kept(anchor));
                    page.anchors.extend(again.anchors);
                    page.end_by(again.next);
                    page.end_by(again.unfinished.iter().map(|(stop, _)| *stop).min());
                    page.contributions.merge(&again.contributions);
                }
                Err(_) => page.end_by(Some(stop)),
            }
            page.trim(self.query.limit);
            width = wave_width_max(self.core).min(2 * width);
        }
    }
}

impl OrderedPage {
    /// Lets the page end at a place, at the latest.
    fn end_by(&mut self, place: Option<SortKey>) {
        self.next = self.next.into_iter().chain(place).min();
    }

    /// Drops what lies after the page's end, and moves that end forward if too many anchors are left.
    fn trim(&mut self, limit: usize) {
        let (mut count, mut bytes, mut last) = (0, 0, None);
        self.anchors.retain(|key, anchor| {
            if self.next.is_some_and(|end| end < *key) {
                return false;
            }
            if limit <= count || LIST_BYTES_MAX <= bytes {
                self.next = last;
                return false;
            }
            (count, bytes, last) = (count + 1, bytes + size(anchor), Some(*key));
            true
        });
        self.unfinished.retain(|(stop, _)| self.next.is_none_or(|end| *stop < end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_asked_for_twice_their_share_and_never_for_more_than_a_page() {
        let limits = [0, 1, 2, 3, 12, 500].map(|shards| first_limit(20, shards));
        assert_eq!(limits, [21, 21, 21, 14, 4, 2]);
        assert_eq!([first_limit(1, 12), first_limit(1_000, 12)], [2, 167]);
    }
}
