//! Reads of one replica: wait for the view, then look.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{ReadView, Replica};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, KeyRange, ShardState, Timestamp};
use anchorhold_storage::StateError;

use super::{Routed, region};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::{Frame, Indexes, ShardIndex};
use crate::limits::permits::{Bounds, Permit};
use crate::protocol::{
    Level, ListQuery, NearestQuery, Read, ShardCall, ShardError, ShardReply, ShardRequest,
};
use crate::shard::dispatch;

/// How far a leader's clock may be ahead of the common one: an expiry that is that near is shown to the leader.
const CLOCK_SKEW_MS_MAX: u64 = 500;
/// Ticks that one read asks for, at most. One is enough unless expiries fall due meanwhile.
pub(super) const TICKS_MAX: usize = 2;
/// How long a search waits for an index that is being built before it tries another replica.
const INDEX_BUILD_WAIT: Duration = Duration::from_millis(50);
/// Searches of one query, at most: the index is searched again when a record it named has changed.
const SEARCHES_MAX: usize = 4;
/// Records that are read on an async thread, at most: each may have to come from the disk.
const RECORDS_IN_PASSING_MAX: usize = 16;
/// Rows that one listing looks at, at most; the rest is for the next call.
const LIST_ROWS_MAX: usize = 50_000;
/// Bytes of properties and fixed fields in one answer, about; the rest is for the next call.
pub(crate) const LIST_BYTES_MAX: usize = 3 << 20;

/// Judges which anchors a view shows, and notes the expiries that a tick could make due.
pub(super) struct Sight {
    shard_time: Timestamp,
    /// Expiries up to here may have passed; `None` if the read does not care.
    due_until: Option<Timestamp>,
    /// The earliest of them. A later one may be due in a moment only, and a tick for that is none for
    /// those that are due.
    pub(super) due: Option<Timestamp>,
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
        let (found, view) = self
            .read(replica, read, routed, deadline, None, &mut |_, sight| {
                let mut found = Ok(None);
                // It reads a file.
                self.offload.in_place(&mut || found = replica.anchor_with_map(id));
                Ok(found.map_err(failed)?.filter(|(anchor, _)| sight.sees(anchor)))
            })
            .await?;
        let served = self.served(replica, &replica.state(), view.staleness, read.level);
        Ok(ShardReply::GotFeatureMap { found, served })
    }

    pub(super) async fn list(
        &self,
        replica: &Arc<Replica>,
        query: &ListQuery,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let account = query.ranges.first().map(|range| range.start.account());
        let ((anchors, next), view) = self
            .read(replica, &query.read, routed, deadline, account, &mut |view, sight| {
                let range = view.shard.descriptor.range;
                let (revision, shard_time) = (view.shard.revision, view.shard.shard_time);
                let index = self.indexes.shard(replica.shard_id());
                let index = index.filter(|index| index.has_reached(revision, shard_time));
                let mut result = Ok((Vec::new(), None));
                self.offload.in_place(&mut || {
                    let picked = match &index {
                        Some(index) => region::pick(replica, &self.indexes, index, query, sight),
                        None => Ok(None),
                    };
                    result = match picked {
                        Ok(Some(page)) => Ok(page),
                        Ok(None) => scan(replica, range, query, sight).map_err(failed),
                        Err(error) => Err(error),
                    };
                });
                result
            })
            .await?;
        let served = self.served(replica, &replica.state(), view.staleness, query.read.level);
        Ok(ShardReply::Listed { anchors, next, served })
    }

    pub(super) async fn nearest(
        &self,
        replica: &Arc<Replica>,
        query: &NearestQuery,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let (mut searches, mut room, mut wanted) = (0, None, query.k);
        loop {
            // A search by a filter may take all of the time, but must begin soon: what keeps it
            // waiting here may be well elsewhere.
            let begin_by = if query.is_selective() {
                self.deadline(dispatch::share(deadline.remaining()))
            } else {
                deadline.clone()
            };
            let view = self.view(replica, &query.read, routed, &begin_by).await?;
            let viewed = self.clock.monotonic();
            let index = self.indexes.shard(replica.shard_id()).ok_or(ShardError::Behind)?;
            searches += 1;
            if !reach(&self.indexes, &index, &view.shard, query, &begin_by).await {
                if index.has_ended() && searches < SEARCHES_MAX {
                    continue; // The next one is there already.
                }
                return Err(ShardError::Behind);
            }
            // A filter may have to look at every record.
            if query.is_selective() && room.is_none() {
                let account = query.keys.start.account();
                room = self.try_scan(account);
                if room.is_none() {
                    room = Some(self.wait_for_room(account, &begin_by).await?);
                    continue; // What was seen before the wait is staler by that.
                }
            }
            // Who waited for the index is staler by that.
            let waited = self.clock.monotonic().saturating_sub(viewed);
            let staleness = view.staleness.map(|staleness| staleness + waited);
            if !is_fresh(query.read.level, staleness) {
                if searches < SEARCHES_MAX {
                    continue;
                }
                return Err(ShardError::Behind);
            }
            let mut sight = self.sight(&view.shard, query.read.level);
            let reads_few = !query.is_selective() && !index.is_inheriting();
            let mut found = Err(ShardError::Behind);
            self.read_records(if reads_few { wanted } else { usize::MAX }, &mut || {
                found = search(replica, &index, query, wanted, &mut sight, deadline);
            });
            let found = found?;
            if searches < SEARCHES_MAX
                && let Some(due) = sight.due
            {
                self.ask_for_tick(replica, due, deadline).await?;
                continue;
            }
            let Some(anchors) = found else {
                if searches < SEARCHES_MAX {
                    // With some to spare for those that move while they are looked for.
                    wanted = query.k.saturating_mul(2);
                    continue;
                }
                return Err(ShardError::Behind);
            };
            let level = query.read.level;
            let served = self.served(replica, &replica.state(), staleness, level);
            return Ok(ShardReply::Found { anchors, served });
        }
    }

    /// Does work that reads up to so many records.
    fn read_records(&self, count: usize, work: &mut dyn FnMut()) {
        if count <= RECORDS_IN_PASSING_MAX {
            work();
        } else {
            self.offload.in_place(work);
        }
    }

    /// A place among the long reads of this node, if there is one at once.
    pub(super) fn try_scan(&self, account: AccountNumber) -> Option<Permit> {
        self.limiters.scans.try_acquire(Some(account), Bounds::half_of(self.limits.scans_max)).ok()
    }

    /// Waits for a place among the long reads of this node. Not for all of the time that is left:
    /// another replica may have one.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if there is none in time.
    pub(super) async fn wait_for_room(
        &self,
        account: AccountNumber,
        deadline: &Deadline,
    ) -> Result<Permit, ShardError> {
        let place =
            self.limiters.scans.acquire(Some(account), Bounds::half_of(self.limits.scans_max));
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
                taken = self.try_scan(account);
                if taken.is_none() {
                    taken = Some(self.wait_for_room(account, deadline).await?);
                    // What was seen before the wait is staler by that.
                    view = self.view(replica, read, routed, deadline).await?;
                }
            }
            let mut sight = self.sight(&view.shard, read.level);
            let seen = look(&view, &mut sight)?;
            drop(taken);
            match sight.due {
                Some(due) if ticks < TICKS_MAX => {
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
        let lag_max = if replica.is_leader() { Duration::MAX } else { dispatch::TRY_TIMEOUT_MIN };
        let (level, left) = (read.level.to_read_level(), deadline.remaining());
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
        Sight { shard_time: shard.shard_time, due_until, due: None }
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

/// Waits until an index has seen a state and can serve a query. Only briefly for one that is being built.
async fn reach(
    indexes: &Indexes,
    index: &Arc<ShardIndex>,
    state: &ShardState,
    query: &NearestQuery,
    deadline: &Deadline,
) -> bool {
    let build_wait = || deadline.remaining().min(INDEX_BUILD_WAIT);
    let wait = if index.is_ready() { deadline.remaining() } else { build_wait() };
    index.reach(state.revision, state.shard_time, wait).await
        && (query.horizontal.is_none() || indexes.reach_projections(index, build_wait()).await)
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

/// Anchors with their distances in meters, nearest first, ties by id.
type Ranked = Vec<(f64, Arc<Anchor>)>;

/// Looks for the nearest anchors: `wanted` of them by the index. `None` if it is to be done again,
/// because records have changed since the index was searched.
///
/// With as many as the query asks for, the answer is of one moment: none of them may have moved. The
/// next index knows where they are. But some move all the time, and so a search with some to spare
/// takes them where it meets them, if nobody who was left out was nearer when the index was searched.
fn search(
    replica: &Replica,
    index: &ShardIndex,
    query: &NearestQuery,
    wanted: usize,
    sight: &mut Sight,
    deadline: &Deadline,
) -> Result<Option<Ranked>, ShardError> {
    let frame = Frame { account: query.keys.start.account(), space: query.space };
    let mut loaded = BTreeMap::new();
    let mut failure = None;
    // The index that a split's sides share for a moment does not hide what expires meanwhile.
    let looks_at_all = index.is_inheriting();
    let shard_time = sight.shard_time;
    let view = index.view(frame);
    if query.horizontal.is_some() && !view.has_projections() {
        return Ok(None); // It was built just now, without them.
    }
    let neighbors = view
        .search(
            query.position,
            query.horizontal.as_ref(),
            wanted,
            query.distance_m_max,
            &mut |id, may_be_in_band| {
                if !query.keys.contains_id(id) {
                    return false;
                }
                if !query.is_selective() && !looks_at_all {
                    return true;
                }
                if failure.is_some() || deadline.remaining().is_zero() {
                    // Nobody waits for the rest.
                    failure.get_or_insert(ShardError::TimeUp);
                    return false;
                }
                if !may_be_in_band() {
                    return false;
                }
                let found = passing(replica, id, query);
                match found.map(|found| found.filter(|anchor| anchor.is_visible(shard_time))) {
                    Ok(Some(anchor)) => loaded.insert(id, anchor).is_none(),
                    Ok(None) => false,
                    Err(error) => {
                        failure = Some(failed(error));
                        false
                    }
                }
            },
        )
        .map_err(|error| ShardError::Misunderstood { reason: error.to_string() })?;
    if let Some(error) = failure {
        return Err(error);
    }
    // Who was left out is no nearer than the last of them, if it was left out for being far away.
    let horizon_m = neighbors.last().filter(|_| wanted <= neighbors.len());
    let horizon_m = horizon_m.map(|last| last.distance_m);
    let (mut found, mut has_moved) = (Vec::with_capacity(neighbors.len()), false);
    for neighbor in neighbors {
        let record = match loaded.remove(&neighbor.item) {
            Some(record) => Some(record),
            None => replica.anchor(neighbor.item).map_err(failed)?,
        };
        let Some(anchor) = record.filter(|anchor| sight.sees(anchor)) else {
            has_moved = true;
            continue;
        };
        let distance_m = query.distance_m(&anchor);
        // The same arithmetic, so another distance means another position.
        has_moved |= ROUNDING_M < (distance_m - neighbor.distance_m).abs();
        if distance_m <= query.distance_m_max + ROUNDING_M {
            found.push((distance_m, anchor));
        }
    }
    if has_moved && wanted <= query.k {
        return Ok(None);
    }
    Ok(rank(found, query.k, horizon_m))
}

/// How far two ways to compute one distance may differ, in meters.
const ROUNDING_M: f64 = 1e-6;

/// The `k` nearest of what was found. `None` if they reach farther than the index was searched:
/// someone behind its horizon may be nearer. Without a horizon there was nobody else.
fn rank(mut found: Ranked, k: usize, horizon_m: Option<f64>) -> Option<Ranked> {
    found.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.id.cmp(&b.1.id)));
    found.truncate(k);
    let is_in_reach = |horizon_m: f64| {
        let farthest = found.last().filter(|_| found.len() == k);
        farthest.is_some_and(|(distance_m, _)| *distance_m <= horizon_m + ROUNDING_M)
    };
    horizon_m.is_none_or(is_in_reach).then_some(found)
}

fn passing(
    replica: &Replica,
    id: AnchorId,
    query: &NearestQuery,
) -> Result<Option<Arc<Anchor>>, StateError> {
    Ok(replica.anchor(id)?.filter(|anchor| query.accepts(anchor)))
}

/// Anchors in id order, and where the next page begins.
pub(super) type Listed = (Vec<Arc<Anchor>>, Option<anchorhold_model::Key>);

fn scan(
    replica: &Replica,
    owned: KeyRange,
    query: &ListQuery,
    sight: &mut Sight,
) -> Result<Listed, StateError> {
    let mut anchors = Vec::new();
    let (mut rows, mut bytes) = (0, 0);
    for range in &query.ranges {
        let mut next = None;
        replica.scan_anchors(range.intersect(&owned), &mut |anchor| {
            if query.limit <= anchors.len() || LIST_ROWS_MAX <= rows || LIST_BYTES_MAX <= bytes {
                next = Some(anchor.id.key());
                return ControlFlow::Break(());
            }
            rows += 1;
            let is_meant = query.space.is_none_or(|space| space == anchor.pose.space())
                && query.region.is_none_or(|region| region.holds(&anchor))
                && query.filter.passes(&anchor);
            if is_meant && sight.sees(&anchor) {
                bytes += size(&anchor);
                anchors.push(anchor);
            }
            ControlFlow::Continue(())
        })?;
        if next.is_some() {
            return Ok((anchors, next));
        }
    }
    Ok((anchors, None))
}

/// About how many bytes an anchor takes in an answer.
pub(crate) fn size(anchor: &Anchor) -> usize {
    const FIXED: usize = 256;
    let properties: usize =
        anchor.properties.iter().map(|(key, value)| key.len() + value.len() + 8).sum();
    let tags: usize = anchor.tags.iter().map(|tag| tag.len() + 4).sum();
    FIXED + properties + tags
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{GeoPoint, Orientation};
    use anchorhold_model::{Accuracy, Pose, RequestId};
    use anchorhold_proto::convert::AnchorDraft;

    use super::*;

    fn anchor(item: u32) -> Arc<Anchor> {
        let point = GeoPoint::new(1.0, 2.0, 3.0).unwrap();
        let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
        let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(1), item, 0);
        let draft = AnchorDraft {
            pose,
            accuracy: Accuracy::default(),
            properties: BTreeMap::new(),
            tags: std::collections::BTreeSet::new(),
            expire_time: None,
            creator: String::new(),
            quality: None,
        };
        Arc::new(draft.into_anchor(id))
    }

    /// How far away those of the answer are, of anchors that are as far away by now.
    fn ranked(now_m: &[f64], k: usize, horizon_m: Option<f64>) -> Option<Vec<f64>> {
        let found = (0..).zip(now_m).map(|(item, distance_m)| (*distance_m, anchor(item)));
        let ranked = rank(found.collect(), k, horizon_m)?;
        Some(ranked.into_iter().map(|(distance_m, _)| distance_m).collect())
    }

    #[test]
    fn anchors_that_move_during_a_search_are_found_as_long_as_nobody_else_can_be_nearer() {
        // Each has moved; behind the last one of the index there is nobody nearer than 30 m.
        assert_eq!(ranked(&[12.0, 9.0, 29.0], 3, Some(30.0)), Some(vec![9.0, 12.0, 29.0]));
        // One has moved away, or out of the radius: a fourth one may be nearer, if there is one.
        assert_eq!(ranked(&[12.0, 9.0, 31.0], 3, Some(30.0)), None);
        assert_eq!(ranked(&[12.0, 9.0], 3, Some(30.0)), None);
        assert_eq!(ranked(&[12.0, 9.0], 3, None), Some(vec![9.0, 12.0]));
        // The next search has some to spare.
        assert_eq!(ranked(&[12.0, 9.0, 31.0], 2, Some(30.0)), Some(vec![9.0, 12.0]));
    }
}
