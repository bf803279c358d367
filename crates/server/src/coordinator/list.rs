//! Listings in id order across shards.
//!
//! Shards are asked in waves, which double while they add little to the page. Answers are taken in key
//! order, and those after the page's end are dropped. Once a page is likely to need many shards, their
//! barriers begin ahead of the waves.

use std::sync::Arc;

use anchorhold_index::search::{LIST_BYTES_MAX, size};
use anchorhold_model::catalog::Failover;
use anchorhold_model::{AccountNumber, Anchor, Key, KeyRange, Space, cover};
use anchorhold_proto::Failure;
use anchorhold_proto::convert::{FilterSpec, ReadSpec, RegionSpec};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;

use super::Contributions;
use super::barriers::Barriers;
use super::reads::ShardRead;
use super::router::{Asked, Router, keeps_changing, rounds};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{ListQuery, Served};

/// Shards that one listing asks at once, at most: each takes one of a node's places for scans.
const WAVE_SHARDS_MAX: usize = 8;
/// Tests of a shape times its vertices that a task may do without leaving the runtime: a few milliseconds
/// if each test has to look at every edge.
const EDGE_TESTS_MAX: usize = 100_000;
/// About how many cells a covering tests.
const COVERING_TESTS: usize = 200;

/// What to list.
#[derive(Clone, Debug)]
pub struct PageQuery {
    /// Whose anchors.
    pub account: AccountNumber,
    /// Only this space.
    pub space: Option<Space>,
    /// Only this region.
    pub region: Option<RegionSpec>,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// Only ids after this key.
    pub after: Option<Key>,
    /// Anchors in the page, at most.
    pub limit: usize,
    /// How to read.
    pub read: ReadSpec,
    /// Whether to go on behind a shard that does not answer. A listing by page cannot: it would not
    /// come back to what it passed over.
    pub passes_over: bool,
}

/// A part of a listing.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// In id order.
    pub anchors: Vec<Arc<Anchor>>,
    /// The next page begins after this key; `None` if this was the last one, or if it had to stop.
    pub next: Option<Key>,
    /// Who contributed.
    pub contributions: Contributions,
    /// What could not be seen, if the listing had to stop there.
    pub failure: Option<(KeyRange, Failure)>,
    /// The keys of shards that did not answer and were passed over.
    pub passed_over: Vec<(KeyRange, Failure)>,
}

impl PageQuery {
    /// Whether so many tests of its region could hold up other tasks, such as Raft's heartbeats.
    pub(super) fn is_slow(&self, tests: usize) -> bool {
        let Some(RegionSpec::Shape(spec)) = &self.region else { return false };
        EDGE_TESTS_MAX < tests.saturating_mul(spec.shape.vertices())
    }

    /// Does work that tests its region so many times, off the runtime if that is slow.
    pub(super) fn run_tests<T>(&self, core: &Core, tests: usize, work: impl FnOnce() -> T) -> T {
        if self.is_slow(tests) { core.offload.blocking(work) } else { work() }
    }

    /// [`Self::ranges`], for a region that may be a large shape.
    pub(crate) fn cover(&self, core: &Core) -> Vec<KeyRange> {
        self.run_tests(core, COVERING_TESTS, || self.ranges())
    }

    /// The keys that can hold an answer, ascending and disjoint.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let account = self.account;
        let mut ranges = match (&self.region, self.space) {
            (Some(region), _) => ranges_of_region(account, region),
            (None, Some(space)) => vec![KeyRange::of_space(account, space)],
            (None, None) => {
                let end = Some(KeyRange::of_aliases(account).start);
                vec![KeyRange { end, ..KeyRange::of_account(account) }]
            }
        };
        if let Some(scope) = self.filter.scope {
            let whole = || vec![KeyRange::of_space(account, scope.space())];
            let allowed = scope.region().map_or_else(whole, |it| ranges_of_region(account, &it));
            let both = ranges.iter().flat_map(|range| allowed.iter().map(|it| range.intersect(it)));
            ranges = both.filter(|range| !range.is_empty()).collect();
        }
        let Some(after) = self.after else { return ranges };
        let Some(first) = after.next() else { return Vec::new() };
        from(&ranges, first)
    }
}

/// The keys under which every anchor of a region lies.
pub(super) fn ranges_of_region(account: AccountNumber, region: &RegionSpec) -> Vec<KeyRange> {
    match region {
        RegionSpec::Sphere { center, radius } => {
            cover::cover_near(account, &super::nearest::pose(center), radius.get())
        }
        RegionSpec::Cylinder { center, extent } => {
            cover::cover_near(account, &super::nearest::pose(center), extent.reach_m())
        }
        RegionSpec::GeoRectangle { south_west, north_east, is_full_circle, .. } => {
            let (west_deg, east_deg) = if *is_full_circle {
                (-180.0, 180.0)
            } else {
                (south_west.longitude_deg(), north_east.longitude_deg())
            };
            let rect = cover::GeoRect::new(
                south_west.latitude_deg(),
                west_deg,
                north_east.latitude_deg(),
                east_deg,
            );
            rect.map_or_else(
                |_| vec![KeyRange::of_space(account, Space::Earth)],
                |rect| cover::cover_rect(account, &rect),
            )
        }
        RegionSpec::Shape(spec) if spec.space == Space::Earth => {
            cover::cover_shape(account, &spec.shape)
        }
        RegionSpec::LocalBox { .. } | RegionSpec::Shape(_) => {
            vec![KeyRange::of_space(account, region.space())]
        }
    }
}

/// On a node that a recovery has fenced, leaves out the shards that have no quorum among the fenced
/// nodes. They cannot be read there, and the survivors have all their writes.
pub(super) fn salvageable(core: &Core, ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    let Some(recovery) = core.host.fenced_by().filter(Failover::is_recovery) else { return ranges };
    let table = core.routes.table();
    let fenced = table.iter().filter(|shard| {
        let named = shard.voters().filter(|voter| recovery.names(voter.node_id, ""));
        shard.voters().count() < 2 * named.count()
    });
    let fenced = fenced.flat_map(|shard| ranges.iter().map(|range| range.intersect(&shard.range)));
    // Keys without a route stay in, so that the listing fails there.
    let unknown = ranges.iter().flat_map(|range| table.gaps(range));
    let mut kept: Vec<KeyRange> = fenced.chain(unknown).filter(|it| !it.is_empty()).collect();
    kept.sort_by_key(|range| range.start);
    kept
}

/// A page of a listing. For a token that is confined to a scope or to known ids it ends at one of its own
/// anchors: where a scan stopped would reveal the id, and so the place, of another. `end` is the first
/// key that it leaves out.
pub(crate) async fn scoped_page(
    core: &Core,
    query: &mut PageQuery,
    end: Option<Key>,
    is_confined: bool,
    deadline: &Deadline,
) -> Page {
    loop {
        let mut page = core.page_before(query, end, deadline).await;
        if !is_confined || page.next.is_none() || page.failure.is_some() {
            return page;
        }
        if let Some(last) = page.anchors.last() {
            page.next = Some(last.id.key());
            return page;
        }
        query.after = page.next;
    }
}

impl Core {
    /// Lists anchors, in key order, until the page is full or the ranges are exhausted. A
    /// shard that does not answer ends the page, unless it may be passed over; what was found before
    /// is kept.
    pub async fn page(&self, query: &PageQuery, deadline: &Deadline) -> Page {
        self.page_before(query, None, deadline).await
    }

    async fn page_before(&self, query: &PageQuery, end: Option<Key>, deadline: &Deadline) -> Page {
        let mut page = Page::default();
        let mut ranges =
            within(&salvageable(self, query.cover(self)), KeyRange { end, ..KeyRange::FULL });
        let begun = ranges.first().map(|range| range.start);
        // Where few anchors pass, a page ends in time with what it has, if only with how far it came.
        let reserve = deadline.remaining() / 2;
        let mut reroutings = rounds(deadline);
        let (mut width, width_max) = (1, wave_width_max(self));
        // A later page, or one without a filter, is often filled by its first shard.
        let mut barriers =
            (query.after.is_none() && !query.filter.is_empty()).then(Barriers::default);
        while let Some(first) = ranges.first().copied() {
            let has_advanced = begun != Some(first.start);
            let must_end = || !query.passes_over && has_advanced && deadline.remaining() < reserve;
            if must_end() {
                page.next = first.start.0.checked_sub(1).map(Key);
                return page;
            }
            if is_full(query, &page) {
                page.next = page.anchors.last().map(|anchor| anchor.id.key());
                return page;
            }
            // Who goes on behind a silent shard needs time for the others.
            let share = query.passes_over.then(|| self.deadline(deadline.remaining() / 2));
            let deadline = share.as_ref().unwrap_or(deadline);
            let router = Router { core: self, read: &query.read, deadline };
            let before = page.anchors.len();
            let ahead =
                if width == 1 { barriers.as_mut() } else { Some(barriers.get_or_insert_default()) };
            let asked = ask_wave(router, query, width, ahead, &mut ranges, &mut page).await;
            let (added, room) = (page.anchors.len() - before, query.limit - page.anchors.len());
            width = if asked.is_ok() && 2 * added < room { width_max.min(2 * width) } else { 1 };
            let first = ranges.first().copied().unwrap_or(first);
            match asked {
                Ok(()) => {}
                Err(Asked::Moved) if must_end() || reroutings.next().is_some() => {}
                Err(Asked::Moved) => {
                    if query.passes_over {
                        page.passed_over.extend(ranges.iter().map(|it| (*it, keeps_changing())));
                    } else {
                        page.failure = Some((first, keeps_changing()));
                    }
                    return page;
                }
                Err(Asked::Failed(failure)) => {
                    let table = self.routes.table();
                    let shard = table.of_key(first.start).map(|shard| shard.range);
                    // Or keys that no shard is known to own, as after a split.
                    let silent = shard.or_else(|| table.gaps(&first).first().copied());
                    let Some(silent) = silent.filter(|_| query.passes_over) else {
                        page.failure = Some((first, failure));
                        return page;
                    };
                    page.passed_over.push((silent, failure));
                    let Some(end) = silent.end else { return page };
                    ranges = from(&ranges, end);
                }
            }
        }
        page
    }
}

fn is_full(query: &PageQuery, page: &Page) -> bool {
    let bytes = || page.anchors.iter().map(|anchor| size(anchor)).sum::<usize>();
    // Only a listing by page can go on later.
    query.limit <= page.anchors.len() || (!query.passes_over && LIST_BYTES_MAX <= bytes())
}

pub(super) fn wave_width_max(core: &Core) -> usize {
    core.limits.fan_out_max.clamp(1, WAVE_SHARDS_MAX)
}

/// The answers of a wave in key order, each after the keys of its shard that were left.
type Answers<'a, Reply> = FuturesOrdered<BoxFuture<'a, (KeyRange, Result<(Reply, Served), Asked>)>>;

/// Sends the first `width` shards of the ranges what `request` makes of their parts of a listing.
pub(super) fn wave<'a, R: ShardRead + Send + 'a>(
    router: Router<'a>,
    query: &'a PageQuery,
    ranges: &[KeyRange],
    width: usize,
    mut barriers: Option<&mut Barriers>,
    request: impl Fn(ListQuery) -> R + Copy + Send + 'a,
) -> Result<Answers<'a, R::Reply>, Asked> {
    let table = router.core.routes.table();
    let (mut answers, mut unasked) = (Answers::new(), ranges.to_vec());
    for _ in 0..width {
        let Some(first) = unasked.first() else { break };
        let Some(shard) = table.of_key(first.start).cloned() else { break };
        let inside = unasked.iter().map(|range| range.intersect(&shard.range));
        let ranges: Vec<KeyRange> = inside.filter(|range| !range.is_empty()).collect();
        let keys = KeyRange { start: first.start, end: shard.range.end };
        let barrier = barriers.as_mut().and_then(|it| it.of(router, &shard, &unasked));
        unasked = keys.end.map_or_else(Vec::new, |end| from(&unasked, end));
        answers.push_back(Box::pin(async move {
            let PageQuery { space, limit, .. } = *query;
            let (region, filter) = (query.region.clone(), query.filter.clone());
            let list =
                move |read| request(ListQuery { ranges, space, region, filter, limit, read });
            (keys, router.ask_behind(barrier.as_ref(), &shard, list).await)
        }));
    }
    if answers.is_empty() { Err(Asked::Failed(router.unowned())) } else { Ok(answers) }
}

/// Asks the first `width` shards of the ranges at once, and removes from the ranges what it has added to
/// the page. An error is that of the first range that is left.
async fn ask_wave(
    router: Router<'_>,
    query: &PageQuery,
    width: usize,
    barriers: Option<&mut Barriers>,
    ranges: &mut Vec<KeyRange>,
    page: &mut Page,
) -> Result<(), Asked> {
    let limit = query.limit - page.anchors.len();
    let request = move |it| ListQuery { limit, ..it };
    let mut answers = wave(router, query, ranges, width, barriers, request)?;
    while let Some((keys, answer)) = answers.next().await {
        let ((mut anchors, next), served) = answer?;
        let room = query.limit - page.anchors.len();
        let next = anchors.get(room).map(|anchor| anchor.id.key()).or(next);
        anchors.truncate(room);
        page.anchors.extend(anchors);
        page.contributions.note(served);
        *ranges = next.or(keys.end).map_or_else(Vec::new, |start| from(ranges, start));
        if next.is_some() || is_full(query, page) {
            break;
        }
    }
    Ok(())
}

/// What is left of ranges from a key on.
pub(super) fn from(ranges: &[KeyRange], start: Key) -> Vec<KeyRange> {
    within(ranges, KeyRange { start, end: None })
}

/// The parts of ranges that lie within some keys.
pub(super) fn within(ranges: &[KeyRange], keys: KeyRange) -> Vec<KeyRange> {
    let left = ranges.iter().map(|range| range.intersect(&keys));
    left.filter(|range| !range.is_empty()).collect()
}
