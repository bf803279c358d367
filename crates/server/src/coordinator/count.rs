//! Counts across shards.
//!
//! Invariant: a page covers one range of keys without a gap, so pages add up whatever splits and merges
//! lie between them. A shard that does not answer fails the page.

use anchorhold_index::GroupCounts;
use anchorhold_model::{AnchorId, Key, KeyRange};
use anchorhold_proto::Failure;
use anchorhold_proto::query::Grouping;
use futures::StreamExt as _;

use super::barriers::Barriers;
use super::list::{from, salvageable, wave, wave_width_max};
use super::router::{Asked, Router, keeps_changing, rounds};
use super::{Contributions, PageQuery};
use crate::core::Core;
use crate::deadline::Deadline;

/// A part of a count.
#[derive(Default)]
pub(crate) struct CountPage {
    pub(crate) counts: GroupCounts,
    /// The next page begins after this key.
    pub(crate) next: Option<Key>,
    pub(crate) contributions: Contributions,
}

/// Counts until the page is full, or half of the time is over.
pub(crate) async fn page(
    core: &Core,
    query: &PageQuery,
    grouping: &Grouping,
    deadline: &Deadline,
) -> Result<CountPage, Failure> {
    let (mut page, mut ranges) = (CountPage::default(), salvageable(core, query.cover(core)));
    let router = Router { core, read: &query.read, deadline };
    let (end_by, mut reroutings) = (core.deadline(deadline.remaining() / 2), rounds(deadline));
    // A shard that stops early wastes the work of those after it. One that reads few rows hardly does.
    let reads_rows = grouping.needs_rows() || !query.filter.is_empty();
    let mut width = if reads_rows { 1 } else { wave_width_max(core) };
    let mut barriers = Barriers::default();
    while !ranges.is_empty() && page.next.is_none() {
        match ask_wave(router, (query, grouping), width, &mut barriers, &mut ranges, &mut page)
            .await
        {
            Ok(true) => width = wave_width_max(core).min(2 * width),
            Ok(false) => width = 1,
            Err(Asked::Moved) => {
                reroutings.next().ok_or_else(keeps_changing)?;
                continue;
            }
            Err(Asked::Failed(failure)) => return Err(failure),
        }
        if let Some(left) = ranges.first().filter(|_| page.next.is_none() && end_by.has_passed()) {
            page.next = match query.filter.scope {
                // Where a scan has stopped would reveal an anchor outside the token's scope.
                Some(_) => page.counts.last().map(AnchorId::key),
                None => left.start.0.checked_sub(1).map(Key),
            };
        }
    }
    Ok(page)
}

/// Adds the counts of the first shards to the page, and removes their keys from the ranges. Returns
/// whether it has taken all that those shards have.
async fn ask_wave(
    router: Router<'_>,
    (query, grouping): (&PageQuery, &Grouping),
    width: usize,
    barriers: &mut Barriers,
    ranges: &mut Vec<KeyRange>,
    page: &mut CountPage,
) -> Result<bool, Asked> {
    let request = |list| (list, grouping.clone());
    let mut answers = wave(router, query, ranges, width, Some(barriers), request)?;
    while let Some((keys, answer)) = answers.next().await {
        let ((counts, next), served) = answer?;
        // One shard's counts fit an empty page, so a full page has a last anchor.
        if !page.counts.merge(counts) {
            page.next = page.counts.last().map(AnchorId::key);
            return Ok(false);
        }
        page.contributions.note(served);
        *ranges = next.or(keys.end).map_or_else(Vec::new, |start| from(ranges, start));
        if next.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}
