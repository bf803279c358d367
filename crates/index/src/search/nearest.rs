//! Finds the nearest anchors of one replica: the index names candidates, and their records decide.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_geometry::Ecef;
use anchorhold_localization::Neighbor;
use anchorhold_model::{Anchor, AnchorId, KeyRange, Space};
use anchorhold_proto::convert::{FilterSpec, HorizontalSpec};

use super::candidates::CandidateScan;
use super::{Context, NoAnswer, REJECTED_ROWS_MAX, Sight};
use crate::prefilter::Prefilter;
use crate::summaries::SummaryView;
use crate::summary::POSITION_ERROR_M;
use crate::view::View;
use crate::{Frame, ReplicaIndex, Rows, RowsError};

/// A search leaves the trees once summaries have ruled out so many more near anchors than it wants.
const MISSES_MAX: usize = 256;
/// A term that is in more cells is not rare, so a search for it begins in the trees.
const RARE_CELLS_MAX: usize = 32;

/// Which anchors a search for the nearest is about.
#[derive(Clone, Copy)]
pub struct NearestSearch<'a> {
    /// The keys to search, all of one account.
    pub keys: KeyRange,
    /// The space that is searched.
    pub space: Space,
    /// The position in that space's meters.
    pub position: Ecef,
    /// How many.
    pub k: usize,
    /// Only anchors at most this far away, in meters; may be infinite.
    pub distance_m_max: f64,
    /// Only anchors that pass.
    pub filter: &'a FilterSpec,
    /// Set if distances are horizontal; `position` is then at height 0.
    pub horizontal: Option<HorizontalSpec>,
}

impl NearestSearch<'_> {
    /// The account and the space that are searched.
    pub fn frame(&self) -> Frame {
        Frame { account: self.keys.start.account(), space: self.space }
    }

    /// Whether it may refuse near anchors, and so may have to look at all of them.
    pub fn is_selective(&self) -> bool {
        !self.filter.is_empty() || self.horizontal.is_some_and(|spec| spec.is_selective())
    }

    /// Whether an anchor passes the filter, the band of heights and the widened radius.
    pub(crate) fn accepts(&self, anchor: &Anchor) -> bool {
        self.filter.passes(anchor)
            && self.horizontal.is_none_or(|spec| spec.accepts(self.position, anchor))
    }

    /// How far away an anchor is, in meters.
    pub(crate) fn distance_m(&self, anchor: &Anchor) -> f64 {
        let pose = &anchor.pose;
        let at = if self.horizontal.is_some() { pose.projection() } else { pose.position() };
        at.distance_m(self.position)
    }
}

/// Anchors with their distances in meters, nearest first, ties by id.
pub type Ranked = Vec<(f64, Arc<Anchor>)>;

/// How a search goes about it.
#[derive(Clone, Copy)]
pub struct Effort {
    /// How many anchors the index is asked for.
    pub wanted: usize,
    /// Whether it has a permit for resolves. It then ends with [`NoAnswer::IsScan`] if it is one.
    pub is_of_resolve: bool,
}

/// Looks for the nearest anchors: `wanted` of them by the index.
///
/// With as many as the query asks for, the answer is of one moment: none of them may have moved. The
/// next index knows where they are. But some move all the time, and so a search with some to spare
/// takes them where it meets them, if nobody who was left out was nearer when the index was searched.
///
/// # Errors
/// Why it has no answer.
pub fn search(
    context: Context<'_>,
    index: &ReplicaIndex,
    query: &NearestSearch<'_>,
    Effort { wanted, is_of_resolve }: Effort,
    sight: &mut Sight,
) -> Result<Ranked, NoAnswer> {
    let (rows, mut loaded) = (context.rows, BTreeMap::new());
    // The index that a split's sides share for a moment does not hide what expires meanwhile.
    let looks_at_all = query.is_selective() || index.is_inheriting();
    let shard_time = sight.shard_time;
    let mut rejected = 0;
    let mut read = |id| {
        let row = passing(rows, id, query)?;
        rejected += usize::from(row.is_none());
        if is_of_resolve && REJECTED_ROWS_MAX < rejected {
            return Err(NoAnswer::IsScan);
        }
        Ok(row.filter(|anchor| anchor.is_visible(shard_time)))
    };
    let view = index.view_for(query.frame(), query.filter);
    if query.horizontal.is_some() && !view.has_projections() {
        return Err(NoAnswer::NoProjections); // It was built just now, without them.
    }
    let (account, prefilter) = (query.frame().account, &Prefilter::new(query.filter, None));
    let summaries = prefilter.is_selective().then(|| index.summaries(query.filter)).flatten();
    let summaries = summaries.map(|it| it.narrowed_to(account, prefilter, RARE_CELLS_MAX));
    let scan = || candidates(context, query, summaries.as_ref(), prefilter);
    let is_narrowed = summaries.as_ref().is_some_and(|it| it.is_narrowed(REJECTED_ROWS_MAX));
    let of_trees = match is_narrowed && has_few_candidates(scan())? {
        true => None,
        false => {
            search_trees(&view, &scan(), query, (wanted, looks_at_all), &mut read, &mut loaded)?
        }
    };
    let neighbors = if let Some(neighbors) = of_trees {
        neighbors
    } else {
        let summaries = summaries.map(|it| it.narrowed(account, prefilter));
        let scan = candidates(context, query, summaries.as_ref(), prefilter);
        nearest_candidates(scan, query, wanted, &mut read, &mut loaded)?
    };
    confirm(rows, query, wanted, (neighbors, loaded), sight)
}

/// A scan of all keys that a search is about.
fn candidates<'a>(
    Context { rows, deadline, .. }: Context<'a>,
    query: &NearestSearch<'a>,
    summaries: Option<&'a SummaryView>,
    prefilter: &'a Prefilter,
) -> CandidateScan<'a> {
    let space = KeyRange::of_space(query.keys.start.account(), query.space);
    let ranges = [query.keys.intersect(&space)].into();
    CandidateScan { rows, summaries, filter: query.filter, prefilter, ranges, deadline }
}

/// The nearest anchors by the trees; `None` if too many near ones fail by their summaries. Unless it
/// `looks_at_all`, it takes them without their rows.
fn search_trees(
    view: &View,
    &CandidateScan { summaries, prefilter, deadline, .. }: &CandidateScan<'_>,
    query: &NearestSearch<'_>,
    (wanted, looks_at_all): (usize, bool),
    read: &mut impl FnMut(AnchorId) -> Result<Option<Arc<Anchor>>, NoAnswer>,
    loaded: &mut Passing,
) -> Result<Option<Vec<Neighbor<AnchorId>>>, NoAnswer> {
    let (mut misses_left, mut failure) = (MISSES_MAX + wanted, None);
    let mut counts = |id, may_be_in_band: &dyn Fn() -> bool| {
        if !query.keys.contains_id(id) {
            return false;
        }
        // Taking every anchor soon ends a search that is given up.
        if !looks_at_all || misses_left == 0 || failure.is_some() {
            return true;
        }
        if deadline.has_passed() {
            failure = Some(NoAnswer::OutOfTime);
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
    };
    let (position, horizontal) = (query.position, query.horizontal.as_ref());
    let neighbors = view.search(position, horizontal, wanted, query.distance_m_max, &mut counts)?;
    failure.map_or(Ok((0 < misses_left).then_some(neighbors)), Err)
}

/// Whether one batch holds all candidates, and they are so few that ranking them costs less than the
/// misses in the trees. Those take longest in a shard that is far away.
fn has_few_candidates(mut scan: CandidateScan<'_>) -> Result<bool, NoAnswer> {
    let candidates = scan.next_batch()?.unwrap_or_default();
    Ok(scan.ranges.is_empty() && candidates.len() <= REJECTED_ROWS_MAX)
}

/// The rows that a search has read, and that pass.
type Passing = BTreeMap<AnchorId, Arc<Anchor>>;

/// What a search of the trees gives, for a filter that few near anchors pass: it ranks all candidates
/// by their summaries, and reads rows until no other can be nearer.
fn nearest_candidates(
    scan: CandidateScan<'_>,
    query: &NearestSearch<'_>,
    wanted: usize,
    read: &mut impl FnMut(AnchorId) -> Result<Option<Arc<Anchor>>, NoAnswer>,
    loaded: &mut Passing,
) -> Result<Vec<Neighbor<AnchorId>>, NoAnswer> {
    let (deadline, is_horizontal) = (scan.deadline, query.horizontal.is_some());
    let mut queue =
        scan.rank(&|queue, batch| queue.add_by_distance(batch, query.position, is_horizontal))?;
    let (mut nearest, mut reach_m) = (Vec::<Neighbor<AnchorId>>::new(), query.distance_m_max);
    while let Some((bound_m, id)) = queue.pop().map(|(rank, id)| (f64::from_bits(rank), id))
        && bound_m <= reach_m
    {
        if deadline.has_passed() {
            return Err(NoAnswer::OutOfTime);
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
    rows: &dyn Rows,
    query: &NearestSearch<'_>,
    wanted: usize,
    (neighbors, mut loaded): (Vec<Neighbor<AnchorId>>, Passing),
    sight: &mut Sight,
) -> Result<Ranked, NoAnswer> {
    // Who was left out is no nearer than the last of them, if it was left out for being far away.
    let horizon_m = neighbors.last().filter(|_| wanted <= neighbors.len());
    let horizon_m = horizon_m.map(|last| last.distance_m);
    // A filter has loaded all of them or none. Spare ones are read only if one of these has moved.
    let unread = neighbors.iter().take(if loaded.is_empty() { query.k } else { 0 });
    let ids: Vec<_> = unread.map(|neighbor| neighbor.item).collect();
    let mut records = rows.anchors(&ids)?.into_iter();
    let (mut found, mut has_moved) = (Vec::with_capacity(neighbors.len()), false);
    for neighbor in neighbors {
        if !has_moved && query.k <= found.len() {
            break;
        }
        let record = match records.next().or_else(|| loaded.remove(&neighbor.item).map(Some)) {
            Some(record) => record,
            None => rows.anchor(neighbor.item)?,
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
        return Err(NoAnswer::Moved);
    }
    rank(found, query.k, horizon_m).ok_or(NoAnswer::Moved)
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
    rows: &dyn Rows,
    id: AnchorId,
    query: &NearestSearch<'_>,
) -> Result<Option<Arc<Anchor>>, RowsError> {
    Ok(rows.anchor(id)?.filter(|anchor| query.accepts(anchor)))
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
            properties: Default::default(),
            tags: Default::default(),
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
