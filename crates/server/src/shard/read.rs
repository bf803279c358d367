//! Reads of one replica: wait for the view, then look.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{MapRepair, NodeLiveness, ReadView, Replica};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, KeyRange, ShardState, Timestamp};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::Prefilter;
use anchorhold_storage::StateError;

use super::candidates::CandidateScan;
use super::{Routed, region};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
use crate::index::summaries::SummaryView;
use crate::limits::permits::{Bounds, Permit, Permits};
use crate::protocol::{
    Level, ListQuery, Read, Served, ShardCall, ShardError, ShardReply, ShardRequest,
};
use crate::shard::dispatch;

/// The turns of a subject's listings and counts, and how many of them scan at once.
const SUBJECT_LISTS: (&str, usize) = ("list in a shard", 2);
/// Rows of candidates that a listing reads at once.
const ROW_BATCH: usize = 64;
/// A token's listing follows the index if at least one in so many anchors is restricted. Otherwise a
/// scan is faster.
const RESTRICTED_ONE_IN: u64 = 16;
/// Ids that a listing takes from the index at once.
const INDEX_BATCH: usize = 256;
/// How long a listing waits for the index to take in the last entries, at most.
const INDEX_WAIT: Duration = Duration::from_millis(50);
/// Hidden rows between two looks at the deadline.
const HIDDEN_ROWS_PER_CHECK: usize = 1_024;
/// How far a leader's clock may be ahead of the common one: an expiry that is that near is shown to the leader.
const CLOCK_SKEW_MS_MAX: u64 = 500;
/// Ticks that one read asks for, at most. One is enough unless expiries fall due meanwhile.
pub(super) const TICKS_MAX: usize = 2;
/// Records that are read on an async thread, at most: each may have to come from the disk.
const RECORDS_IN_PASSING_MAX: usize = 16;
/// Rows that one listing looks at, at most; the rest is for the next call.
const LIST_ROWS_MAX: usize = 50_000;
/// Bytes of properties and fixed fields in one answer, about; the rest is for the next call.
pub(crate) const LIST_BYTES_MAX: usize = 3 << 20;

/// Judges which anchors a view shows, and notes the expiries that a tick could make due.
pub(super) struct Sight {
    pub(super) shard_time: Timestamp,
    /// Expiries up to here may have passed; `None` if the read does not care.
    pub(super) due_until: Option<Timestamp>,
    /// The earliest of them. A later one may be due in a moment only, and a tick for that is none for
    /// those that are due.
    pub(super) due: Option<Timestamp>,
    /// Whether the read looks again after a tick if an expiry is due, and drops what it has seen now.
    pub(super) may_tick: bool,
}

impl Sight {
    pub(super) fn sees(&mut self, anchor: &Anchor) -> bool {
        let visible = anchor.is_visible(self.shard_time);
        if visible
            && let (Some(expire_time), Some(due_until)) = (anchor.expire_time, self.due_until)
            && expire_time <= due_until
        {
            self.due = Some(self.due.map_or(expire_time, |due| due.min(expire_time)));
        }
        visible
    }
}

impl ListQuery {
    /// Whether an anchor lies in the space and the region, and passes the filter.
    pub(super) fn accepts(&self, anchor: &Anchor) -> bool {
        self.space.is_none_or(|space| space == anchor.pose.space())
            && self.region.is_none_or(|region| region.holds(anchor))
            && self.filter.passes(anchor)
    }
}

impl Core {
    pub(super) async fn get(
        &self,
        replica: &Arc<Replica>,
        ids: &[AnchorId],
        read: &Read,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let (anchors, view) = self
            .read(replica, read, routed, deadline, None, &mut |_, sight| {
                let mut anchors = Ok(Vec::new());
                self.read_records(ids.len(), &mut || {
                    let visible = |id: &AnchorId| {
                        let anchor = replica.anchor(*id).map_err(failed)?;
                        Ok(anchor.filter(|anchor| sight.sees(anchor)))
                    };
                    anchors = ids.iter().map(visible).collect::<Result<Vec<_>, ShardError>>();
                });
                anchors
            })
            .await?;
        // Records may be newer than the view: the revision says no less than what was seen.
        let served = self.served(replica, &replica.state(), view.staleness, read.level);
        Ok(ShardReply::Got { anchors, served })
    }

    pub(super) async fn get_claims(
        &self,
        replica: &Arc<Replica>,
        slots: &[AnchorId],
        read: &Read,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let view = self.view(replica, read, routed, deadline).await?;
        let mut claims = Ok(Vec::new());
        self.read_records(slots.len(), &mut || {
            claims = slots.iter().map(|slot| replica.claim(*slot)).collect::<Result<Vec<_>, _>>();
        });
        let claims = claims.map_err(failed)?.into_iter();
        let anchors = claims.map(|claim| claim.map(|claim| claim.anchor)).collect();
        let served = self.served(replica, &replica.state(), view.staleness, read.level);
        Ok(ShardReply::GotClaims { anchors, served })
    }

    pub(super) async fn get_feature_map(
        &self,
        replica: &Arc<Replica>,
        id: AnchorId,
        read: &Read,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let mut is_repaired = false;
        loop {
            let (found, view) = self
                .read(replica, read, routed, deadline, None, &mut |_, sight| {
                    // It reads a file.
                    match self.offload.blocking(|| replica.anchor_with_map(id)) {
                        Ok(found) => Ok(Ok(found.filter(|(anchor, _)| sight.sees(anchor)))),
                        Err(StateError::MapMissing(file)) if !is_repaired => {
                            let anchor = replica.anchor(id).map_err(failed)?;
                            Ok(anchor
                                .filter(|anchor| sight.sees(anchor))
                                .map_or(Ok(None), |_| Err(file)))
                        }
                        Err(error) => Err(failed(error)),
                    }
                })
                .await?;
            let served = self.served(replica, &replica.state(), view.staleness, read.level);
            let fetch = match found {
                Ok(found) => return Ok(ShardReply::GotFeatureMap { found, served }),
                Err(file) => {
                    tokio::time::timeout(deadline.remaining(), MapRepair::fetch(replica, file))
                }
            };
            match fetch.await.map_err(|_| ShardError::TimeUp)? {
                Ok(true) => is_repaired = true,
                Ok(false) => return Err(ShardError::MapLost),
                Err(reason) => return Err(ShardError::Failed { reason }),
            }
        }
    }

    pub(super) async fn list(
        &self,
        replica: &Arc<Replica>,
        query: &ListQuery,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let account = query.ranges.first().map(|range| range.start.account());
        let _turn =
            super::turn::wait(self, (account, &query.filter), SUBJECT_LISTS, deadline).await?;
        let ((anchors, next), view) = self
            .read(replica, &query.read, routed, deadline, account, &mut |view, sight| {
                let range = view.shard.descriptor.range;
                let (revision, shard_time) = (view.shard.revision, view.shard.shard_time);
                let index = self.indexes.shard(replica.shard_id());
                let index = index.filter(|index| index.has_reached(revision, shard_time));
                if let (Some(index), Some(creator)) = (&index, &query.filter.creator)
                    && index.lacks_creator(creator)
                {
                    return Ok((Vec::new(), None));
                }
                let mut result = Ok((Vec::new(), None));
                self.offload.in_place(&mut || {
                    let picked = match &index {
                        Some(index) => region::pick(replica, &self.indexes, index, query, sight),
                        None => Ok(None),
                    };
                    result = match picked {
                        Ok(Some(page)) => Ok(page),
                        Ok(None) => {
                            let rows = RowSource::choose(index.as_deref(), &view.shard, query);
                            scan((replica, &rows), range, query, sight, deadline)
                        }
                        Err(error) => Err(error),
                    };
                });
                result
            })
            .await?;
        let served = self.served(replica, &replica.state(), view.staleness, query.read.level);
        Ok(ShardReply::Listed { anchors, next, served })
    }

    /// Does work that reads up to so many records.
    pub(super) fn read_records(&self, count: usize, work: &mut dyn FnMut()) {
        if count <= RECORDS_IN_PASSING_MAX {
            work();
        } else {
            self.offload.in_place(work);
        }
    }

    /// A place among the long reads of this node, if there is one at once.
    pub(super) fn try_scan(&self, permits: &Permits, account: AccountNumber) -> Option<Permit> {
        permits.try_acquire(Some(account), Bounds::half_of(self.limits.scans_max)).ok()
    }

    /// Waits for a place among the long reads of this node. Not for all of the time that is left:
    /// another replica may have one.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if there is none in time.
    pub(super) async fn wait_for_room(
        &self,
        permits: &Permits,
        account: AccountNumber,
        deadline: &Deadline,
    ) -> Result<Permit, ShardError> {
        let place = permits.acquire(Some(account), Bounds::half_of(self.limits.scans_max));
        let waited = tokio::time::timeout(deadline.remaining() / 2, place);
        waited.await.ok().flatten().ok_or(ShardError::Busy)
    }

    /// Waits for a view and looks at it; again after a tick if it showed an anchor that is due. A
    /// long look, for which an account is named, waits for others to end.
    async fn read<T>(
        &self,
        replica: &Arc<Replica>,
        read: &Read,
        routed: &Routed,
        deadline: &Deadline,
        account: Option<AccountNumber>,
        look: &mut (dyn FnMut(&ReadView, &mut Sight) -> Result<T, ShardError> + Send),
    ) -> Result<(T, ReadView), ShardError> {
        let mut ticks = 0;
        loop {
            let mut view = self.view(replica, read, routed, deadline).await?;
            let mut taken = None;
            if let Some(account) = account {
                taken = self.try_scan(&self.limiters.scans, account);
                if taken.is_none() {
                    taken =
                        Some(self.wait_for_room(&self.limiters.scans, account, deadline).await?);
                    // What was seen before the wait is staler by that.
                    view = self.view(replica, read, routed, deadline).await?;
                }
                if let Some(index) =
                    self.indexes.shard(replica.shard_id()).filter(|it| it.is_ready())
                {
                    index.reach(view.shard.revision, view.shard.shard_time, INDEX_WAIT).await;
                }
            }
            let mut sight =
                Sight { may_tick: ticks < TICKS_MAX, ..self.sight(&view.shard, read.level) };
            let seen = look(&view, &mut sight)?;
            drop(taken);
            match sight.due {
                Some(due) if sight.may_tick => {
                    ticks += 1;
                    self.ask_for_tick(replica, due, deadline).await?;
                }
                Some(_) | None => return Ok((seen, view)),
            }
        }
    }

    /// Waits until the replica may serve a read.
    pub(super) async fn view(
        &self,
        replica: &Arc<Replica>,
        read: &Read,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ReadView, ShardError> {
        // What a follower lacks its leader has: whoever asks gets it there.
        let slack = NodeLiveness(&self.host).starvation_delay();
        let lag_max = dispatch::TRY_TIMEOUT_MIN + slack;
        let (level, left) = (read.level.to_read_level(), deadline.remaining());
        let share = left.min(routed.leader_wait_max + slack);
        let (left, lag_max) =
            if replica.is_leader() { (left, Duration::MAX) } else { (share, lag_max) };
        let mut view = replica.read_barrier_within(level, left, lag_max).await?;
        let viewed = self.clock.monotonic();
        if let Some(seen) = read.at_least {
            let incarnation = view.shard.descriptor.epoch.incarnation;
            if incarnation < seen.incarnation {
                return Err(ShardError::Behind);
            }
            let has_seen =
                (seen.revision, seen.shard_time) <= (view.shard.revision, view.shard.shard_time);
            if incarnation == seen.incarnation && !has_seen {
                let staleness = view.staleness;
                let (revision, shard_time) = (seen.revision, seen.shard_time);
                let left = deadline.remaining().min(lag_max);
                view = replica.wait_for_moment(revision, shard_time, routed.epoch, left).await?;
                // The session may have seen it in the other side of a split.
                self.check_epoch(replica, routed)?;
                let waited = self.clock.monotonic().saturating_sub(viewed);
                view.staleness = view.staleness.or(staleness.map(|staleness| staleness + waited));
                if !is_fresh(read.level, view.staleness) {
                    return Err(ShardError::Behind);
                }
            }
        }
        Ok(view)
    }

    pub(super) fn sight(&self, shard: &ShardState, level: Level) -> Sight {
        let due_until = match level {
            // Not this node's own clock: a leader ticks no further than the common one bears it out.
            Level::Linearizable => {
                Some(Timestamp(self.host.common_wall().0.saturating_add(CLOCK_SKEW_MS_MAX)))
            }
            Level::BoundedStaleness { .. } | Level::Local => None,
        };
        Sight { shard_time: shard.shard_time, due_until, due: None, may_tick: false }
    }

    /// Has the leader let shard time pass `due`, if its clock has. A leader that does not answer
    /// fails the read: whether the anchor is still there cannot be said.
    pub(crate) async fn ask_for_tick(
        &self,
        replica: &Arc<Replica>,
        due: Timestamp,
        deadline: &Deadline,
    ) -> Result<(), ShardError> {
        let request = ShardRequest::Tick { due };
        if replica.is_leader() {
            let epoch = replica.state().descriptor.epoch;
            let budget_ms = millis(deadline.remaining());
            let (shard, range) = (replica.shard_id(), replica.state().descriptor.range);
            let call = ShardCall { shard, epoch, range, budget_ms, request };
            return super::dispatch::serve_boxed(self, call, deadline).await.map(|_| ());
        }
        let descriptor = Arc::new(replica.state().descriptor.clone());
        self.ask(&descriptor, request, deadline).await.map(|_| ())
    }
}

/// What a read makes of its candidates.
type Look<'a, T> = dyn Fn(CandidateScan<'_>, &mut Sight) -> Result<T, ShardError> + Sync + 'a;

/// Waits as a listing does, and then looks at a query's candidates off the async threads.
pub(super) async fn read_candidates<T>(
    core: &Core,
    replica: &Arc<Replica>,
    query: &ListQuery,
    routed: &Routed,
    deadline: &Deadline,
    look: &Look<'_, T>,
) -> Result<(T, Served), ShardError> {
    let (filter, account) = (&query.filter, query.ranges.first().map(|it| it.start.account()));
    let _turn = super::turn::wait(core, (account, filter), SUBJECT_LISTS, deadline).await?;
    let prefilter = &Prefilter::new(filter, query.region);
    let mut look_at = |view: &ReadView, sight: &mut Sight| {
        let index = core.indexes.shard(replica.shard_id());
        let index = index.filter(|it| it.has_reached(view.shard.revision, view.shard.shard_time));
        let summaries = index.and_then(|index| index.summaries(filter));
        let ranges = query.ranges.iter().map(|it| it.intersect(&view.shard.descriptor.range));
        let (summaries, ranges) = (summaries.as_ref(), ranges.collect());
        let scan = CandidateScan { replica, summaries, filter, prefilter, ranges, deadline };
        core.offload.blocking(|| look(scan, sight))
    };
    let (seen, view) =
        core.read(replica, &query.read, routed, deadline, account, &mut look_at).await?;
    Ok((seen, core.served(replica, &replica.state(), view.staleness, query.read.level)))
}

/// Whether a state that may be so stale will do.
pub(super) fn is_fresh(level: Level, staleness: Option<Duration>) -> bool {
    match level {
        Level::BoundedStaleness { staleness_max } => {
            staleness.is_some_and(|staleness| staleness <= staleness_max)
        }
        Level::Linearizable | Level::Local => true,
    }
}

/// Milliseconds of a duration.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn failed(error: StateError) -> ShardError {
    ShardError::Failed { reason: error.to_string() }
}

/// Anchors in id order, and where the next page begins.
pub(super) type Listed = (Vec<Arc<Anchor>>, Option<anchorhold_model::Key>);

/// Whether a full page may end before an anchor. For a token only before one that is meant: hidden anchors
/// decide whether rows are scanned or named by the index, and both must give the same pages.
pub(super) fn may_stop_at(query: &ListQuery, is_meant: bool) -> bool {
    is_meant || query.filter.viewer.as_ref().is_none_or(|viewer| viewer.is_nobody())
}

/// Visits the rows of some ids. Returns whether the visitor wants more.
pub(super) fn visit_ids(
    replica: &Replica,
    ids: &[AnchorId],
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<bool, StateError> {
    for id in ids {
        if replica.anchor(*id)?.is_some_and(|anchor| visit(anchor).is_break()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What names the rows that a listing reads.
enum RowSource<'a> {
    All,
    Postings(&'a ShardIndex),
    Summaries(SummaryView, Box<Prefilter>),
}

impl<'a> RowSource<'a> {
    fn choose(index: Option<&'a ShardIndex>, shard: &ShardState, query: &ListQuery) -> Self {
        let Some(index) = index.filter(|index| !index.is_inheriting()) else { return Self::All };
        let filter = &query.filter;
        if filter.feature_map_format.is_some() || filter.creator.is_some() {
            return Self::Postings(index);
        }
        let prefilter = Prefilter::new(filter, query.region);
        if prefilter.is_selective()
            && let Some(summaries) = index.summaries(filter)
        {
            return Self::Summaries(summaries, Box::new(prefilter));
        }
        let hides_many =
            filter.viewer.is_some() && shard.anchors < index.restricted() * RESTRICTED_ONE_IN;
        if hides_many { Self::Postings(index) } else { Self::All }
    }
}

/// Visits the rows of candidates. After the scan's deadline, also rows at which the visitor can stop.
fn visit_candidates(
    mut scan: CandidateScan<'_>,
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<(), ShardError> {
    while let Some(batch) = scan.next_batch()? {
        for some in batch.chunks(ROW_BATCH) {
            let ids = Vec::from_iter(some.iter().map(|it| it.summary.id));
            let rows = scan.replica.anchors(&ids).map_err(failed)?;
            if rows.into_iter().flatten().try_for_each(&mut *visit).is_break() {
                return Ok(());
            }
        }
        // One that passes is a candidate of the next batch, and must not be visited twice.
        if scan.deadline.has_passed()
            && let Some(anchor) = scan.stopping_point()?.filter(|it| !scan.filter.passes(it))
            && visit(anchor).is_break()
        {
            break;
        }
    }
    Ok(())
}

/// Visits the rows of a range that a source names, in order.
fn visit_range(
    (replica, source): (&Replica, &RowSource<'_>),
    (mut range, filter): (KeyRange, &FilterSpec),
    deadline: &Deadline,
    visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
) -> Result<(), ShardError> {
    let index = match source {
        RowSource::All => return replica.scan_anchors(range, visit).map_err(failed),
        RowSource::Summaries(summaries, prefilter) => {
            let (summaries, ranges) = (Some(summaries), [range].into());
            let scan = CandidateScan { replica, summaries, filter, prefilter, ranges, deadline };
            return visit_candidates(scan, visit);
        }
        RowSource::Postings(index) => index,
    };
    loop {
        let ids = index.candidate_ids(range, filter, INDEX_BATCH);
        let wants_more = visit_ids(replica, &ids, visit).map_err(failed)?;
        match ids.get(INDEX_BATCH - 1).and_then(|last| last.key().next()) {
            Some(next) if wants_more => range.start = next,
            Some(_) | None => return Ok(()),
        }
    }
}

fn scan(
    source: (&Replica, &RowSource<'_>),
    owned: KeyRange,
    query: &ListQuery,
    sight: &mut Sight,
    deadline: &Deadline,
) -> Result<Listed, ShardError> {
    let mut anchors = Vec::new();
    let (mut rows, mut bytes, mut hidden, mut is_late) = (0, 0, 0_usize, false);
    let stop_by = deadline.three_quarters();
    for range in &query.ranges {
        let mut next = None;
        let keys = (range.intersect(&owned), &query.filter);
        visit_range(source, keys, &stop_by, &mut |anchor| {
            // A page token tells where the scan has stopped, so that is never at a hidden anchor.
            if !query.filter.sees(&anchor) {
                hidden += 1;
                is_late = hidden.is_multiple_of(HIDDEN_ROWS_PER_CHECK) && deadline.has_passed();
                return if is_late { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            let is_meant = query.accepts(&anchor);
            let is_full = query.limit <= anchors.len() || LIST_BYTES_MAX <= bytes;
            if LIST_ROWS_MAX <= rows
                || 0 < rows && stop_by.has_passed()
                || is_full && may_stop_at(query, is_meant && sight.sees(&anchor))
            {
                next = Some(anchor.id.key());
                return ControlFlow::Break(());
            }
            rows += 1;
            if is_meant && sight.sees(&anchor) {
                bytes += size(&anchor);
                anchors.push(anchor);
            }
            ControlFlow::Continue(())
        })?;
        if is_late {
            return Err(ShardError::TimeUp);
        }
        if next.is_some() {
            return Ok((anchors, next));
        }
    }
    Ok((anchors, None))
}

/// About how many bytes an anchor takes in an answer.
pub(crate) fn size(anchor: &Anchor) -> usize {
    const FIXED: usize = 256;
    const LINK: usize = 112;
    let properties: usize =
        anchor.properties.iter().map(|(key, value)| key.len() + value.len() + 8).sum();
    let tags: usize = anchor.tags.iter().chain(&anchor.audience).map(|tag| tag.len() + 4).sum();
    FIXED + properties + tags + anchor.links.len() * LINK
}
