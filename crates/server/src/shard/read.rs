//! Reads of one replica: wait for the view, then look.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{MapRepair, NodeLiveness, ReadView, Replica};
use anchorhold_index::ReplicaIndex;
use anchorhold_index::search::{Context, NoAnswer, Sight, list};
use anchorhold_model::{AccountNumber, AnchorId, ShardState, Timestamp};
use anchorhold_storage::StateError;

use super::Routed;
use super::rows::ReplicaRows;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::limits::permits::{Bounds, Permit, Permits};
use crate::protocol::{
    Level, ListQuery, Read, Served, ShardCall, ShardError, ShardReply, ShardRequest,
};
use crate::shard::dispatch;

/// The turns of a subject's listings and counts, and how many of them scan at once.
const SUBJECT_LISTS: (&str, usize) = ("list in a shard", 2);
/// How long a listing waits for the index to take in the last entries, at most.
const INDEX_WAIT: Duration = Duration::from_millis(50);
/// How far a leader's clock may be ahead of the common one: an expiry that is that near is shown to the leader.
const CLOCK_SKEW_MS_MAX: u64 = 500;
/// Ticks that one read asks for, at most. One is enough unless expiries fall due meanwhile.
pub(super) const TICKS_MAX: usize = 2;
/// Records that are read on an async thread, at most: each may have to come from the disk.
const RECORDS_IN_PASSING_MAX: usize = 16;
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
                let (revision, shard_time) = (view.shard.revision, view.shard.shard_time);
                let index = self.indexes.shard(replica.shard_id());
                let index = index.filter(|index| index.has_reached(revision, shard_time));
                if let (Some(index), Some(creator)) = (&index, &query.filter.creator)
                    && index.lacks_creator(creator)
                {
                    return Ok((Vec::new(), None));
                }
                let request_projections = || {
                    if let Some(index) = &index {
                        self.indexes.request_projections(index);
                    }
                };
                let (rows, index) = (ReplicaRows(replica), index.as_deref().map(|it| &**it));
                let (context, stored) = (rows.context(&view.shard, deadline), view.shard.anchors);
                Ok(self.offload.blocking(|| {
                    list::page(
                        context,
                        index,
                        stored,
                        &query.listing(),
                        sight,
                        &request_projections,
                    )
                })?)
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
                    if let Some(barrier) = &routed.barrier {
                        barrier.reset();
                    }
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
        let shared = routed.barrier.as_deref();
        let mut view = replica.read_barrier_within(level, left, lag_max, shared).await?;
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

/// What a read makes of its candidates. It leaves the async threads itself, unless its work is short.
type Look<'a, T> =
    dyn Fn(Context<'_>, Option<&ReplicaIndex>, &mut Sight) -> Result<T, NoAnswer> + Sync + 'a;

/// Waits as a listing does, and then looks at a query's candidates.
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
    let mut look_at = |view: &ReadView, sight: &mut Sight| {
        let index = core.indexes.shard(replica.shard_id());
        let index = index.filter(|it| it.has_reached(view.shard.revision, view.shard.shard_time));
        let (rows, index) = (ReplicaRows(replica), index.as_deref().map(|it| &**it));
        Ok(look(rows.context(&view.shard, deadline), index, sight)?)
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
