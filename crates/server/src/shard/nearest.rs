//! Finds the nearest anchors of one replica: the index names candidates, and their records decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_localization::Neighbor;
use anchorhold_model::{Anchor, AnchorId, KeyRange, ShardState};
use anchorhold_proto::query::{POSITION_ERROR_M, Prefilter};
use anchorhold_storage::StateError;

use super::candidates::CandidateScan;
use super::read::{Sight, failed, is_fresh};
use super::{Routed, dispatch};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::{Frame, Indexes, ShardIndex};
use crate::protocol::{NearestQuery, ShardError, ShardReply};

/// How long a search waits for an index that is being built before it tries another replica.
const INDEX_BUILD_WAIT: Duration = Duration::from_millis(50);
/// Searches of one query, at most: the index is searched again when a record it named has changed.
const SEARCHES_MAX: usize = 4;
/// A search leaves the trees once summaries have ruled out so many more near anchors than it wants.
const MISSES_MAX: usize = 256;
/// A search for maps that reads so many rows in vain is a scan, and leaves the permits of resolves.
pub(super) const REJECTED_ROWS_MAX: usize = 256;

impl Core {
    pub(super) async fn nearest(
        &self,
        replica: &Arc<Replica>,
        query: &NearestQuery,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let (mut searches, mut room) = (0, None);
        let is_of_resolve =
            query.filter.feature_map_format.is_some() && query.distance_m_max.is_finite();
        let mut effort =
            Effort { wanted: query.k, is_selective: query.is_selective(), is_of_resolve };
        loop {
            // A search by a filter may take all of the time, but must begin soon: what keeps it
            // waiting here may be well elsewhere.
            let begin_by = if effort.is_selective {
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
            if effort.is_selective && room.is_none() {
                let account = query.keys.start.account();
                let permits = self.limiters.for_search(effort.is_of_resolve);
                room = self.try_scan(permits, account);
                if room.is_none() {
                    room = Some(self.wait_for_room(permits, account, &begin_by).await?);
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
            let reads_few = !effort.is_selective && !index.is_inheriting();
            let mut found = Err(ShardError::Behind);
            self.read_records(if reads_few { effort.wanted } else { usize::MAX }, &mut || {
                found = search(replica, &index, query, effort, &mut sight, deadline);
            });
            if matches!(found, Err(ShardError::Busy)) && std::mem::take(&mut effort.is_of_resolve) {
                room = None;
                continue;
            }
            let found = found?;
            if searches < SEARCHES_MAX
                && let Some(due) = sight.due
            {
                self.ask_for_tick(replica, due, deadline).await?;
                continue;
            }
            let Searched::Found(anchors) = found else {
                if searches < SEARCHES_MAX {
                    // With some to spare for those that move while they are looked for.
                    effort.wanted = query.k.saturating_mul(2);
                    continue;
                }
                return Err(ShardError::Behind);
            };
            self.indexes.note_search(&index, frame_of(query));
            let served = self.served(replica, &replica.state(), staleness, query.read.level);
            return Ok(ShardReply::Found { anchors, served });
        }
    }
}

fn frame_of(query: &NearestQuery) -> Frame {
    Frame { account: query.keys.start.account(), space: query.space }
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

/// Anchors with their distances in meters, nearest first, ties by id.
type Ranked = Vec<(f64, Arc<Anchor>)>;

/// How a search goes about it.
#[derive(Clone, Copy)]
struct Effort {
    /// How many anchors the index is asked for.
    wanted: usize,
    /// Whether each candidate's record is judged while the index is searched, however many that are.
    is_selective: bool,
    /// Whether it has a permit for resolves. It then fails with `Busy` once it turns out to be a scan.
    is_of_resolve: bool,
}

/// How a search ended.
enum Searched {
    Found(Ranked),
    /// Records have changed since the index was searched.
    Moved,
}

/// Looks for the nearest anchors: `wanted` of them by the index.
///
/// With as many as the query asks for, the answer is of one moment: none of them may have moved. The
/// next index knows where they are. But some move all the time, and so a search with some to spare
/// takes them where it meets them, if nobody who was left out was nearer when the index was searched.
fn search(
    replica: &Replica,
    index: &ShardIndex,
    query: &NearestQuery,
    Effort { wanted, is_selective, is_of_resolve }: Effort,
    sight: &mut Sight,
    deadline: &Deadline,
) -> Result<Searched, ShardError> {
    let mut loaded = BTreeMap::new();
    let mut failure = None;
    // The index that a split's sides share for a moment does not hide what expires meanwhile.
    let looks_at_all = index.is_inheriting();
    let shard_time = sight.shard_time;
    let mut rejected = 0;
    let mut read = |id| {
        let row = passing(replica, id, query).map_err(failed)?;
        rejected += usize::from(row.is_none());
        if is_of_resolve && REJECTED_ROWS_MAX < rejected {
            return Err(ShardError::Busy);
        }
        Ok(row.filter(|anchor| anchor.is_visible(shard_time)))
    };
    let view = index.view_for(frame_of(query), &query.filter);
    if query.horizontal.is_some() && !view.has_projections() {
        return Ok(Searched::Moved); // It was built just now, without them.
    }
    let (position, horizontal) = (query.position, query.horizontal.as_ref());
    let (filter, prefilter) = (&query.filter, &Prefilter::new(&query.filter, None));
    let summaries = prefilter.is_selective().then(|| index.summaries(filter)).flatten();
    let (summaries, mut misses_left) = (summaries.as_ref(), MISSES_MAX + wanted);
    let mut neighbors = view
        .search(position, horizontal, wanted, query.distance_m_max, &mut |id, may_be_in_band| {
            if !query.keys.contains_id(id) {
                return false;
            }
            // Taking every anchor soon ends a search that is given up.
            if !is_selective && !looks_at_all || misses_left == 0 || failure.is_some() {
                return true;
            }
            if deadline.has_passed() {
                failure = Some(ShardError::TimeUp);
                return false;
            }
            if summaries.and_then(|it| it.get(id)).is_some_and(|it| !prefilter.may_pass(it)) {
                misses_left -= 1;
                return false;
            }
            if !may_be_in_band() {
                return false;
            }
            match read(id) {
                Ok(Some(anchor)) => loaded.insert(id, anchor).is_none(),
                Ok(None) => false,
                Err(error) => {
                    failure = Some(error);
                    false
                }
            }
        })
        .map_err(|error| ShardError::Misunderstood { reason: error.to_string() })?;
    if let Some(error) = failure {
        return Err(error);
    }
    if misses_left == 0 {
        let space = KeyRange::of_space(query.keys.start.account(), query.space);
        let ranges = [query.keys.intersect(&space)].into();
        let scan = CandidateScan { replica, summaries, filter, prefilter, ranges, deadline };
        neighbors = nearest_candidates(scan, query, wanted, &mut read, &mut loaded)?;
    }
    confirm(replica, query, wanted, (neighbors, loaded), sight)
}

/// The rows that a search has read, and that pass.
type Passing = BTreeMap<AnchorId, Arc<Anchor>>;

/// What a search of the trees gives, for a filter that few near anchors pass: it ranks all candidates
/// by their summaries, and reads rows until no other can be nearer.
fn nearest_candidates(
    scan: CandidateScan<'_>,
    query: &NearestQuery,
    wanted: usize,
    read: &mut impl FnMut(AnchorId) -> Result<Option<Arc<Anchor>>, ShardError>,
    loaded: &mut Passing,
) -> Result<Vec<Neighbor<AnchorId>>, ShardError> {
    let (deadline, is_horizontal) = (scan.deadline, query.horizontal.is_some());
    let mut queue =
        scan.rank(&|queue, batch| queue.add_by_distance(batch, query.position, is_horizontal))?;
    let (mut nearest, mut reach_m) = (Vec::<Neighbor<AnchorId>>::new(), query.distance_m_max);
    while let Some((bound_m, id)) = queue.pop().map(|(rank, id)| (f64::from_bits(rank), id))
        && bound_m <= reach_m
    {
        if deadline.has_passed() {
            return Err(ShardError::TimeUp);
        }
        let Some(anchor) = read(id)? else { continue };
        // One that has moved since keeps its summary's distance, by which `confirm` notices that.
        let distance_m = query.distance_m(&anchor).clamp(bound_m, bound_m + 2.0 * POSITION_ERROR_M);
        let at = nearest.partition_point(|it| (it.distance_m, it.item) < (distance_m, id));
        if distance_m <= reach_m && at < wanted {
            loaded.insert(id, anchor);
            nearest.insert(at, Neighbor { item: id, distance_m });
            nearest.truncate(wanted);
            reach_m = nearest.get(wanted - 1).map_or(reach_m, |last| last.distance_m);
        }
    }
    Ok(nearest)
}

/// Compares the neighbors that the index has named with their rows.
fn confirm(
    replica: &Replica,
    query: &NearestQuery,
    wanted: usize,
    (neighbors, mut loaded): (Vec<Neighbor<AnchorId>>, Passing),
    sight: &mut Sight,
) -> Result<Searched, ShardError> {
    // Who was left out is no nearer than the last of them, if it was left out for being far away.
    let horizon_m = neighbors.last().filter(|_| wanted <= neighbors.len());
    let horizon_m = horizon_m.map(|last| last.distance_m);
    // A filter has loaded all of them or none. Spare ones are read only if one of these has moved.
    let unread = neighbors.iter().take(if loaded.is_empty() { query.k } else { 0 });
    let ids: Vec<_> = unread.map(|neighbor| neighbor.item).collect();
    let mut records = replica.anchors(&ids).map_err(failed)?.into_iter();
    let (mut found, mut has_moved) = (Vec::with_capacity(neighbors.len()), false);
    for neighbor in neighbors {
        if !has_moved && query.k <= found.len() {
            break;
        }
        let record = match records.next().or_else(|| loaded.remove(&neighbor.item).map(Some)) {
            Some(record) => record,
            None => replica.anchor(neighbor.item).map_err(failed)?,
        };
        let Some(anchor) = record.filter(|it| query.filter.sees(it) && sight.sees(it)) else {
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
        return Ok(Searched::Moved);
    }
    Ok(rank(found, query.k, horizon_m).map_or(Searched::Moved, Searched::Found))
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

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{GeoPoint, Orientation};
    use anchorhold_model::{AccountNumber, Accuracy, Pose, RequestId};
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
            audience: [].into(),
            links: Vec::new(),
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
