//! One watch across shards: follows each shard that overlaps its area, and lists the existing anchors.
//!
//! Its whole state is its resume token. Changes are followed from the start, also while the existing
//! anchors are listed; those of keys that are not listed yet are dropped, because a later page has them.
//! With `catch_up`, keys whose changes are not kept any more are listed again in the same way.
//!
//! Invariant: each key has one position, and only the poll from that position moves it. So a change is
//! delivered once, and in order for its anchor, or else a later page covers its key.

mod catch_up;
mod events;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AccountNumber, Key, KeyRange};
use anchorhold_proto::convert::WatchSpec;
use anchorhold_proto::limits::PAGE_SIZE_MAX;
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::{
    ExpiryCursor, Failure, FieldError, QueryHash, RangeMap, Reason, ResumeToken, WatchPosition, v1,
};
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};

use self::events::{Events, HeldPage};
use super::list::within;
use super::reads::Get;
use super::router::{Asked, Router, keeps_changing, linearizable, rounds};
use super::{PageQuery, scoped_page};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::Served;
use crate::shard::follow::{Cursor, FILTERED_CHANGES_MAX, Interest, Polled, Polls, cut};

/// Bytes of events after which a response takes no further batch.
const RESPONSE_BYTES: usize = 512 << 10;
/// How long one page of existing anchors may take.
const PAGE_TIME: Duration = Duration::from_secs(10);
/// A token may tell this many ranges apart beyond two for each shard: each costs a poll.
const SPARE_SPANS_MAX: usize = 256;

/// One watch.
pub(crate) struct Watcher {
    polls: Arc<Polls>,
    /// Which anchors count.
    scope: PageQuery,
    /// `None` for a large shape, whose tests would hold up the other watches of a poll.
    interest: Option<Interest>,
    /// The keys that can hold them, ascending and disjoint.
    ranges: Vec<KeyRange>,
    query: QueryHash,
    token: ResumeToken,
    /// The positions that the client sent.
    resumed: RangeMap<WatchPosition>,
    catches_up: bool,
    /// With `catch_up`, the present when the stream began, until the positions have reached it.
    goal: Option<RangeMap<WatchPosition>>,
    /// With `catch_up`, the cursors whose next changes are not kept.
    gone: Vec<Cursor>,
    /// With `catch_up`, where the last page ended.
    page_end: Key,
    /// With sparse resume tokens, when the last one was sent, by the monotonic clock.
    last_token_time: Option<Duration>,
    page: Option<HeldPage>,
    open: BTreeMap<Cursor, AbortHandle>,
    answers: FuturesUnordered<Abortable<BoxFuture<'static, (Cursor, Polled)>>>,
}

impl Watcher {
    /// Starts a watch at its token, or else at the present.
    ///
    /// # Errors
    /// If the token does not fit, or a shard does not answer.
    pub(crate) async fn start(
        polls: Arc<Polls>,
        account: AccountNumber,
        spec: WatchSpec,
        deadline: &Deadline,
    ) -> Result<Self, Failure> {
        let WatchSpec {
            space,
            region,
            filter,
            include_existing,
            resume_token,
            sparse_resume_tokens,
            catch_up,
            query,
        } = spec;
        let scope = PageQuery {
            account,
            space,
            region,
            filter,
            after: None,
            limit: PAGE_SIZE_MAX as usize,
            read: linearizable(),
            passes_over: false,
        };
        let core = polls.core();
        let (keys, ranges) = (KeyRange::of_account(account), scope.cover(core));
        let resumed = resume_token.as_ref().map(|it| it.positions.clone()).unwrap_or_default();
        let (mut token, goal) = match resume_token {
            Some(token) => resume(core, (&keys, &ranges), token, catch_up, deadline).await?,
            None => {
                let positions = present(core, &keys, &ranges, deadline).await?;
                let unlisted = include_existing.then_some(keys.start);
                (ResumeToken { positions, unlisted, ..ResumeToken::default() }, None)
            }
        };
        if let Some(start) = token.unlisted.take_if(|_| catch_up) {
            catch_up::relist(&mut token, keys.intersect(&KeyRange { start, end: None }));
        }
        let last_token_time = sparse_resume_tokens.then(|| core.clock.monotonic());
        Ok(Self {
            polls,
            interest: (!scope.is_slow(2 * FILTERED_CHANGES_MAX))
                .then(|| events::interest(scope.clone())),
            scope,
            ranges,
            query,
            token,
            resumed,
            catches_up: catch_up,
            goal,
            gone: Vec::new(),
            page_end: Key::FIRST,
            last_token_time,
            page: None,
            open: BTreeMap::new(),
            answers: FuturesUnordered::new(),
        })
    }

    /// A response without events.
    pub(crate) fn mark(&self) -> v1::WatchResponse {
        v1::WatchResponse {
            events: Vec::new(),
            resume_token: self.token.encode(self.query),
            existing_pending: self.is_pending(),
            listed: None,
        }
    }

    /// Whether pages may follow.
    fn is_pending(&self) -> bool {
        self.token.is_listing() || self.goal.is_some()
    }

    /// The next response; a progress mark if there is no event within `silence_max`.
    ///
    /// # Errors
    /// Why the watch ends. It must not be used after an error, or after this future was dropped.
    pub(crate) async fn next(
        &mut self,
        silence_max: Duration,
    ) -> Result<v1::WatchResponse, Failure> {
        let mut silence = std::pin::pin!(tokio::time::sleep(silence_max));
        let (mut events, mut listed) = (Events::default(), None);
        let was_pending = self.is_pending();
        loop {
            self.start_polls();
            if self.page.is_none()
                && let Some(keys) = self.unlisted_keys()
            {
                self.page = Some(fetch_page(self.polls.core(), &self.scope, keys).await?);
            }
            if !self.page.as_ref().is_some_and(|page| page.is_exact(&self.token)) {
                tokio::select! {
                    biased;
                    Some(answer) = self.answers.next() => {
                        if let Ok((cursor, polled)) = answer {
                            self.take(cursor, polled, &mut events)?;
                        }
                    }
                    () = &mut silence => break,
                }
            }
            while events.bytes() < RESPONSE_BYTES
                && let Some(Some(answer)) = self.answers.next().now_or_never()
            {
                if let Ok((cursor, polled)) = answer {
                    self.take(cursor, polled, &mut events)?;
                }
            }
            if !self.gone.is_empty() {
                self.skip_to_present().await?;
            }
            self.goal.take_if(|goal| catch_up::has_reached(&self.token.positions, goal));
            if let Some(page) = self.page.take_if(|page| page.is_exact(&self.token)) {
                listed = self.release(page, &mut events);
                break;
            }
            // A held page is dropped if the client reads slowly, and the listing would never advance.
            let bytes_min = if self.page.is_some() { RESPONSE_BYTES } else { 1 };
            if bytes_min <= events.bytes()
                || silence.is_elapsed()
                || was_pending != self.is_pending()
            {
                break;
            }
        }
        let events = events.into_wire();
        if let Some(last) = self.last_token_time {
            let now = self.polls.core().clock.monotonic();
            // Resuming from before a page would drop the deletions of the anchors that it has delivered.
            let is_listing = was_pending || self.is_pending();
            if !is_listing && !events.is_empty() && now.saturating_sub(last) < silence_max {
                return Ok(v1::WatchResponse { events, ..Default::default() });
            }
            self.last_token_time = Some(now);
        }
        Ok(v1::WatchResponse { events, listed, ..self.mark() })
    }

    /// The keys at which the next page begins.
    fn unlisted_keys(&self) -> Option<KeyRange> {
        let rest = self.token.unlisted.map(|start| KeyRange { start, end: None });
        rest.or_else(|| catch_up::next_keys(&self.token.outdated, self.page_end))
    }

    /// Adds an exact page to a response. With `catch_up`, returns what the client must know of its range.
    fn release(&mut self, page: HeldPage, events: &mut Events) -> Option<v1::ListedRange> {
        let (keys, unchanged) = page.release(&self.token.outdated, events);
        if !self.catches_up {
            self.token.unlisted = keys.end;
            return None;
        }
        self.token.outdated.set(keys, None);
        // The last key is no id, so it can stand for "no end".
        self.page_end = keys.end.unwrap_or(Key(u128::MAX));
        let (start, end) = (uuid_text(keys.start.0), uuid_text(self.page_end.0));
        Some(v1::ListedRange { start, end, unchanged })
    }

    /// Follows the keys whose changes are gone from the present on, and has them listed again.
    async fn skip_to_present(&mut self) -> Result<(), Failure> {
        let (core, mut gone) = (self.polls.core(), std::mem::take(&mut self.gone));
        gone.sort_unstable();
        // The held page lacks the changes that are skipped. Dropping it also ends the response if that has
        // events, so that no page follows an event in its own range.
        self.page = None;
        let ranges = Vec::from_iter(gone.iter().flat_map(|(keys, _)| within(&self.ranges, *keys)));
        let (keys, deadline) = (KeyRange::of_account(self.scope.account), core.deadline(PAGE_TIME));
        let now = Box::pin(present(core, &keys, &ranges, &deadline)).await?;
        let table = core.routes.table();
        for cursor in gone {
            let founded_at = table.overlapping(&cursor.0).map(|shard| shard.founded_at).max();
            catch_up::skip(&mut self.token, cursor, &now, founded_at.unwrap_or(u64::MAX))?;
        }
        Ok(())
    }

    /// Lets go of all that is fetched and not delivered, while the client does not read.
    pub(crate) fn pause(&mut self) {
        self.open.clear();
        self.answers.clear();
        self.page = None;
    }

    /// Has one poll open for each part of a shard with one position, and no other.
    fn start_polls(&mut self) {
        let table = self.polls.core().routes.table();
        let spans = self.token.positions.spans().iter();
        let parts = spans.flat_map(|(span, at)| cut(&table, span).into_iter().map(|it| (it, *at)));
        let (wanted, outside): (BTreeSet<Cursor>, BTreeSet<Cursor>) =
            parts.partition(|(part, _)| overlaps(&self.ranges, part));
        for (part, _) in outside {
            self.token.positions.set(part, None);
        }
        self.open.retain(|cursor, poll| {
            let is_wanted = wanted.contains(cursor);
            if !is_wanted {
                poll.abort();
            }
            is_wanted
        });
        let is_pending = self.is_pending();
        for cursor in wanted {
            self.open.entry(cursor).or_insert_with(|| {
                // A page of existing anchors waits for the positions.
                let interest = self.interest.clone().filter(|_| !is_pending);
                let polled = Arc::clone(&self.polls).next(cursor, interest);
                let (answer, poll) = abortable(polled.map(move |polled| (cursor, polled)).boxed());
                self.answers.push(answer);
                poll
            });
        }
    }

    /// Takes in how a poll ended.
    fn take(&mut self, cursor: Cursor, polled: Polled, events: &mut Events) -> Result<(), Failure> {
        self.open.remove(&cursor);
        let (range, position) = cursor;
        let batch = match polled {
            Polled::Batch(batch) => batch,
            Polled::Reached(position) => {
                self.token.positions.set(range, Some(position));
                return Ok(());
            }
            Polled::Split => return Ok(()),
            Polled::Failed(failure) => return Err(failure),
            Polled::Gone if self.catches_up => {
                self.gone.push(cursor);
                return Ok(());
            }
            Polled::Gone if self.resumed.overlapping(&range).iter().any(|it| it.1 == position) => {
                return Err(token_expired());
            }
            Polled::Gone => {
                let message = "this watch fell behind the changes that the replicas keep: resume \
                               it with `catch_up`, or start again with the existing anchors and no \
                               resume token";
                return Err(Failure::new(Reason::WatchFellBehind, message));
            }
        };
        let damaged = || Failure::new(Reason::Internal, "a change cannot be decoded");
        let (changes, expired) = (batch.changes().ok_or_else(damaged)?, batch.after.expired);
        let found = changes.iter().filter_map(|it| events::of_change(&self.scope, expired, it));
        let collect = || Vec::from_iter(found);
        for event in self.scope.run_tests(self.polls.core(), 2 * changes.len(), collect) {
            if self.token.has_listed(event.anchor.id.key()) {
                events.push(&event);
            } else if let Some(page) = &mut self.page {
                page.apply(event);
            }
        }
        self.token.positions.set(range, Some(batch.reached()));
        Ok(())
    }
}

/// Reads the first existing anchors of some keys. No position moves meanwhile, so the page has every change
/// that was dropped.
async fn fetch_page(core: &Core, scope: &PageQuery, keys: KeyRange) -> Result<HeldPage, Failure> {
    let mut query = PageQuery { after: keys.start.0.checked_sub(1).map(Key), ..scope.clone() };
    let is_confined = query.filter.scope.is_some();
    let deadline = core.deadline(PAGE_TIME);
    let page = Box::pin(scoped_page(core, &mut query, keys.end, is_confined, &deadline)).await;
    // Such a node lists only the shards that it can salvage, and a consumer would remove the others' anchors.
    if core.host.fenced_by().is_some() {
        let message = "this node is fenced by a region failover: resume the watch at another one";
        return Err(Failure::new(Reason::NodeStopping, message));
    }
    match page.failure {
        Some((_, failure)) => Err(failure),
        None => Ok(HeldPage::new(keys, page)),
    }
}

/// Whether one of some ascending and disjoint ranges overlaps another.
fn overlaps(ranges: &[KeyRange], other: &KeyRange) -> bool {
    let first = ranges.partition_point(|range| range.end.is_some_and(|end| end <= other.start));
    ranges.get(first).is_some_and(|range| range.overlaps(other))
}

fn token_expired() -> Failure {
    let message = "the changes since the resume token are not kept any more: resume with \
                   `catch_up`, or start again with the existing anchors and no resume token";
    Failure::new(Reason::ResumeTokenExpired, message)
}

/// Checks that a token names all keys of the area, and none of another account. With `catch_up`, also returns
/// the present if the token has not reached it.
async fn resume(
    core: &Core,
    (keys, ranges): (&KeyRange, &[KeyRange]),
    mut token: ResumeToken,
    catches_up: bool,
    deadline: &Deadline,
) -> Result<(ResumeToken, Option<RangeMap<WatchPosition>>), Failure> {
    let (positions, outdated) = (token.positions.spans(), token.outdated.spans());
    let is_own = positions.iter().all(|(span, _)| keys.contains_range(span))
        && outdated.iter().all(|(span, _)| keys.contains_range(span));
    if !is_own || !ranges.iter().all(|range| token.positions.covers(range)) {
        let problem = "does not name the keys of this watch";
        return Err(FieldError::because(Reason::ResumeTokenInvalid, "resume_token", problem).into());
    }
    let shards = core.routes.table().overlapping(keys).count();
    let is_fragmented = 2 * shards + SPARE_SPANS_MAX < positions.len().max(outdated.len());
    if !catches_up {
        // This client would not remove what the pages of the outdated keys leave out.
        let is_expired = is_fragmented || !outdated.is_empty();
        return if is_expired { Err(token_expired()) } else { Ok((token, None)) };
    }
    let now = present(core, keys, ranges, deadline).await?;
    if is_fragmented {
        positions.iter().try_for_each(|cursor| catch_up::check_incarnation(*cursor, &now))?;
        token.positions.clone_from(&now);
        catch_up::relist(&mut token, *keys);
    }
    let goal = Some(now).filter(|now| !catch_up::has_reached(&token.positions, now));
    Ok((token, goal))
}

/// The position after every acknowledged write, for the account's keys in each shard that overlaps the
/// area. Whole shards, so that watches of different areas share their polls.
async fn present(
    core: &Core,
    keys: &KeyRange,
    ranges: &[KeyRange],
    deadline: &Deadline,
) -> Result<RangeMap<WatchPosition>, Failure> {
    let mut positions = RangeMap::default();
    let router = Router { core, read: &linearizable(), deadline };
    for () in rounds(deadline) {
        let mut parts = cut(&core.routes.table(), keys);
        parts.retain(|part| overlaps(ranges, part) && !positions.covers(part));
        let heads = parts.into_iter().map(|part| head(router, part.start));
        let mut heads = stream::iter(heads).buffer_unordered(core.limits.fan_out_max);
        while let Some(head) = heads.next().await {
            match head {
                Ok(Served { range, incarnation, revision, shard_time, .. }) => {
                    let expired = ExpiryCursor::through(shard_time);
                    let position = WatchPosition { incarnation, revision, expired };
                    positions.set(range.intersect(keys), Some(position));
                }
                Err(Asked::Moved) => {}
                Err(Asked::Failed(failure)) => return Err(failure),
            }
        }
        if ranges.iter().all(|range| positions.covers(range)) {
            return Ok(positions);
        }
    }
    Err(keeps_changing())
}

/// The state of a key's shard, by a linearizable read of nothing.
async fn head(router: Router<'_>, key: Key) -> Result<Served, Asked> {
    let shard = router.core.routes.table().of_key(key).cloned().ok_or(Asked::Moved)?;
    Ok(router.ask(&shard, |read| Get(Vec::new(), read)).await?.1)
}
