//! Listings in an order by time across shards.
//!
//! Every shard returns its first anchors after the token's place. The page ends where the first shard
//! has stopped, at the latest. A place names no shard, so splits and merges do not matter.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_index::search::{LIST_BYTES_MAX, size};
use anchorhold_model::{Anchor, KeyRange};
use anchorhold_proto::Failure;
use anchorhold_proto::query::{Order, SortKey};
use futures::StreamExt as _;

use super::list::{from, salvageable, wave, wave_width_max};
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
}

/// The page after a place. That of a confined token ends at one of its own anchors, as in `scoped_page`.
pub(crate) async fn page(
    core: &Core,
    query: &PageQuery,
    (order, mut after): (Order, Option<SortKey>),
    is_confined: bool,
    deadline: &Deadline,
) -> Result<OrderedPage, Failure> {
    let router = Router { core, read: &query.read, deadline };
    let mut reroutings = rounds(deadline);
    loop {
        let (mut page, mut ranges) = (OrderedPage::default(), salvageable(core, query.cover(core)));
        while !ranges.is_empty() {
            match ask_wave(router, query, (order, after), &mut ranges, &mut page).await {
                Ok(()) => {}
                Err(Asked::Moved) => reroutings.next().ok_or_else(keeps_changing)?,
                Err(Asked::Failed(failure)) => return Err(failure),
            }
        }
        if !is_confined || page.next.is_none() {
            return Ok(page);
        }
        if let Some((&last, _)) = page.anchors.last_key_value() {
            return Ok(OrderedPage { next: Some(last), ..page });
        }
        after = page.next;
    }
}

/// Merges the anchors of the first shards into the page, and removes their keys from the ranges.
async fn ask_wave(
    router: Router<'_>,
    query: &PageQuery,
    (order, after): (Order, Option<SortKey>),
    ranges: &mut Vec<KeyRange>,
    page: &mut OrderedPage,
) -> Result<(), Asked> {
    // One more tells whether a full page is the last.
    let request = |list| (ListQuery { limit: query.limit + 1, ..list }, order, after);
    let mut answers = wave(router, query, ranges, wave_width_max(router.core), request)?;
    while let Some((end, answer)) = answers.next().await {
        let ((anchors, stop), served) = answer?;
        page.anchors.extend(anchors.into_iter().map(|anchor| (order.key(&anchor), anchor)));
        page.next = page.next.into_iter().chain(stop).min();
        page.trim(query.limit);
        page.contributions.note(served);
        *ranges = end.map_or_else(Vec::new, |start| from(ranges, start));
    }
    Ok(())
}

impl OrderedPage {
    /// Drops the anchors after the page's end, and moves that end forward if too many are left.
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
    }
}
