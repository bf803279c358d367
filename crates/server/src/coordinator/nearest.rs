//! The nearest anchors across shards.
//!
//! Shards are asked in the order of how near their anchors can be, a few at first and more in each
//! wave, each with the k-th distance found so far; the search ends when no shard that is left can
//! improve the answer. How near is first a rough guess, and made exact only for those whose turn
//! comes: most shards of a large account are far away. Exact: equal to a search of every anchor,
//! ties by id, because bounds are never above a true distance and a shard at exactly the k-th
//! distance is still asked.
//!
//! Most searches need no bounds: if one shard owns all keys around the position, it is the first wave,
//! and if it also owns all keys within the k-th distance, the last.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::sync::Arc;

use anchorhold_geometry::{Meters, Orientation};
use anchorhold_model::cover;
use anchorhold_model::{AccountNumber, Anchor, Key, KeyRange, Pose, ShardDescriptor, ShardId};
use anchorhold_proto::Failure;
use anchorhold_proto::convert::{FilterSpec, HorizontalSpec, Place, ReadSpec};
use metrics::histogram;

use super::Contributions;
use super::router::{Asked, Router, keeps_changing, rounds};
use crate::core::Core;
use crate::core::distance_bounds::KnownBounds;
use crate::core::routes::RouteTable;
use crate::deadline::Deadline;
use crate::protocol::NearestQuery;
use crate::telemetry::name;

/// What to search for.
#[derive(Clone, Debug)]
pub struct Near {
    /// Whose anchors.
    pub account: AccountNumber,
    /// Near what.
    pub place: Place,
    /// How many.
    pub k: usize,
    /// Only within this distance.
    pub radius: Option<Meters>,
    /// Only anchors that pass.
    pub filter: FilterSpec,
    /// How to read.
    pub read: ReadSpec,
    /// Set if distances are horizontal; the place is then at height 0, where the bounds of shards hold too.
    pub horizontal: Option<HorizontalSpec>,
}

/// The nearest anchors that were found.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// Nearest first, ties by id, with the distance in meters.
    pub anchors: Vec<(f64, Arc<Anchor>)>,
    /// Who contributed.
    pub contributions: Contributions,
    /// Shards asked.
    pub asked: u32,
    /// Those that did not answer.
    pub unanswered: Vec<Unanswered>,
}

/// A part of the keys that was not seen.
#[derive(Clone, Debug)]
pub struct Unanswered {
    /// The keys.
    pub range: KeyRange,
    /// The shard that owns them.
    pub shard: ShardId,
    /// Why.
    pub failure: Failure,
}

/// Shards asked at first.
const WAVE_FIRST: usize = 1;

/// Shards asked after a wave of `wave`. Never 0, which would end the search: a large account takes
/// more waves than a number has bits.
fn wave_after(wave: usize) -> usize {
    wave.saturating_mul(2)
}

/// A part of the keys to search.
enum Part {
    /// Asked as a whole.
    Shard(Arc<ShardDescriptor>),
    /// Keys that no shard is known to own. What they hold cannot be said, least of all that it is
    /// nothing: a node hears of what a split took from a shard before it hears of the new one.
    Unowned(KeyRange),
}

impl Part {
    fn range(&self) -> &KeyRange {
        match self {
            Self::Shard(shard) => &shard.range,
            Self::Unowned(range) => range,
        }
    }

    fn start(&self) -> Key {
        self.range().start
    }

    fn keys_of(&self, account: AccountNumber) -> KeyRange {
        self.range().intersect(&KeyRange::of_account(account))
    }
}

/// All parts of a range, first those that are owned.
fn parts(table: &RouteTable, range: &KeyRange) -> impl Iterator<Item = Part> {
    let shards = table.overlapping(range).map(|shard| Part::Shard(Arc::clone(shard)));
    shards.chain(table.gaps(range).into_iter().map(Part::Unowned))
}

/// The parts that are still to be asked, nearest first.
struct Candidates<'a> {
    bounds: &'a KnownBounds,
    /// Whose anchors are searched, and near what.
    account: AccountNumber,
    from: Pose,
    heap: BinaryHeap<Reverse<Candidate>>,
}

struct Candidate {
    /// No anchor of the part is nearer.
    bound_m: f64,
    is_exact: bool,
    part: Part,
}

impl<'a> Candidates<'a> {
    fn new(
        bounds: &'a KnownBounds,
        account: AccountNumber,
        from: Pose,
        parts: impl Iterator<Item = Part>,
    ) -> Self {
        let candidates = parts.map(|part| {
            let bound_m = bounds.rough(account, part.keys_of(account)).lower_bound_m(&from);
            Reverse(Candidate { bound_m, is_exact: false, part })
        });
        let heap = candidates.filter(|one| one.0.bound_m.is_finite()).collect();
        Self { bounds, account, from, heap }
    }

    /// The nearest part, if it can hold an anchor within a distance.
    fn next_within(&mut self, within_m: f64) -> Option<Candidate> {
        loop {
            let Reverse(nearest) = self.heap.pop()?;
            if within_m < nearest.bound_m {
                return None;
            }
            if nearest.is_exact {
                return Some(nearest);
            }
            let bounds = self.bounds.exact(self.account, nearest.part.keys_of(self.account));
            let bound_m = bounds.lower_bound_m(&self.from);
            if bound_m.is_finite() {
                self.heap.push(Reverse(Candidate { bound_m, is_exact: true, ..nearest }));
            }
        }
    }

    /// Up to `count` parts that can hold an anchor within a distance, or two if both may hold the
    /// position itself; never more than `count_max`. None: the search is over.
    fn next_wave(&mut self, count: usize, count_max: usize, within_m: f64) -> Vec<Part> {
        let mut wave = Vec::new();
        while wave.len() < count.max(2).min(count_max) {
            let Some(next) = self.next_within(within_m) else { break };
            if count <= wave.len() && 0.0 < next.bound_m {
                self.heap.push(Reverse(next));
                break;
            }
            wave.push(next.part);
        }
        wave
    }
}

impl Candidate {
    /// Nearest first, then by key: the same answer each time.
    fn rank(&self, other: &Self) -> Ordering {
        self.bound_m.total_cmp(&other.bound_m).then(self.part.start().cmp(&other.part.start()))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.rank(other).is_eq()
    }
}

impl Eq for Candidate {}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank(other)
    }
}

impl Core {
    /// Finds the nearest anchors of an account.
    pub async fn find_near(&self, near: &Near, deadline: &Deadline) -> Found {
        find_with_ranges(self, near, deadline).await.0
    }
}

/// [`Core::find_near`], and the [`Found::ranges`] of its result.
pub(crate) async fn find_with_ranges(
    core: &Core,
    near: &Near,
    deadline: &Deadline,
) -> (Found, Vec<KeyRange>) {
    for () in rounds(deadline) {
        if let Some((found, ranges)) = search(core, near, deadline).await {
            histogram!(name::LOCATE_SHARDS).record(f64::from(found.asked));
            return (found, ranges);
        }
    }
    let (range, failure) = (KeyRange::of_account(near.account), keeps_changing());
    let unanswered = vec![Unanswered { range, shard: ShardId::CATALOG, failure }];
    let found = Found { unanswered, ..Found::default() };
    let ranges = found.ranges(near);
    (found, ranges)
}

/// Chooses the shards of one search, wave after wave.
struct Waves<'a> {
    table: &'a RouteTable,
    bounds: &'a KnownBounds,
    near: &'a Near,
    /// Parts of one wave, at most.
    count_max: usize,
    /// Parts of the next wave.
    count: usize,
    /// The shard that was the first wave, if it owns all keys around the position.
    home: Option<&'a Arc<ShardDescriptor>>,
    /// All other parts; ranked only if the home shard is not enough.
    left: Option<Candidates<'a>>,
}

enum Wave {
    /// `is_last` if no other part can be needed after these.
    Ask { parts: Vec<Part>, is_last: bool },
    /// The search is over; its [`Found::ranges`].
    Done(Vec<KeyRange>),
}

impl<'a> Waves<'a> {
    fn new(
        table: &'a RouteTable,
        bounds: &'a KnownBounds,
        near: &'a Near,
        count_max: usize,
    ) -> Self {
        Self { table, bounds, near, count_max, count: WAVE_FIRST, home: None, left: None }
    }

    /// What to do after the waves so far have found this.
    fn next(&mut self, found: &Found) -> Wave {
        let Self { table, bounds, near, count_max, count, .. } = *self;
        let (account, from) = (near.account, pose(&near.place));
        self.count = wave_after(count);
        if count == WAVE_FIRST {
            let around = cover::bound_near(account, &from, 0.0);
            let first = around.first().and_then(|range| table.of_key(range.start));
            self.home = first.filter(|shard| owns(shard, &around));
            if let Some(home) = self.home {
                let is_last = owns(home, &found.ranges(near));
                return Wave::Ask { parts: vec![Part::Shard(Arc::clone(home))], is_last };
            }
        }
        if let (Some(home), None) = (self.home, &self.left) {
            let ranges = found.ranges(near);
            if owns(home, &ranges) {
                return Wave::Done(ranges);
            }
        }
        let asked = self.home.map(|home| home.range.start);
        let left = self.left.get_or_insert_with(|| {
            let space = KeyRange::of_space(account, near.place.space());
            let others = parts(table, &space).filter(|part| Some(part.start()) != asked);
            Candidates::new(bounds, account, from, others)
        });
        let parts = left.next_wave(count, count_max, found.distance_m_max(near));
        if parts.is_empty() {
            return Wave::Done(found.ranges(near));
        }
        Wave::Ask { parts, is_last: left.heap.is_empty() }
    }
}

fn owns(shard: &ShardDescriptor, ranges: &[KeyRange]) -> bool {
    ranges.iter().all(|range| shard.range.contains_range(range))
}

/// One search by the routes as known now; `None` if a shard has changed.
async fn search(core: &Core, near: &Near, deadline: &Deadline) -> Option<(Found, Vec<KeyRange>)> {
    let (account, table) = (near.account, core.routes.table());
    let mut waves = Waves::new(&table, &core.routes.bounds, near, core.limits.fan_out_max);
    let mut found = Found::default();
    loop {
        let (parts, is_last) = match waves.next(&found) {
            Wave::Ask { parts, is_last } => (parts, is_last),
            Wave::Done(ranges) => return Some((found, ranges)),
        };
        let within_m = found.distance_m_max(near);
        // A silent shard must leave time for the others, if there are any.
        let share = if is_last { 1 } else { 2 };
        let deadline = &core.deadline(deadline.remaining() / share);
        let router = Router { core, read: &near.read, deadline };
        let count = parts.len();
        let asked = parts.into_iter().map(|part| async move {
            let Part::Shard(shard) = &part else {
                return (*part.range(), ShardId::CATALOG, Err(Asked::Failed(router.unowned())));
            };
            let query = |read| NearestQuery {
                keys: part.keys_of(account),
                space: near.place.space(),
                position: near.place.position(),
                k: near.k,
                distance_m_max: within_m,
                filter: near.filter.clone(),
                read,
                horizontal: near.horizontal,
            };
            (shard.range, shard.shard_id, router.ask(shard, query).await)
        });
        for (range, shard, answer) in super::fan_out(asked, count).await {
            found.asked += 1;
            match answer {
                Ok((anchors, served)) => {
                    found.contributions.note(served);
                    merge(&mut found.anchors, anchors, near.k);
                }
                Err(Asked::Moved) => return None,
                Err(Asked::Failed(failure)) => {
                    found.unanswered.push(Unanswered { range, shard, failure });
                }
            }
        }
    }
}

impl Found {
    /// Forgets the shards that did not answer and cannot hold an anchor within a distance.
    pub(crate) fn excuse_beyond(&mut self, distance_m: f64, near: &Near, bounds: &KnownBounds) {
        let (keys, from) = (KeyRange::of_account(near.account), pose(&near.place));
        self.unanswered.retain(|shard| {
            bounds.exact(near.account, shard.range.intersect(&keys)).lower_bound_m(&from)
                <= distance_m
        });
    }

    /// The keys that can hold an anchor of this answer, or one that would displace one of it.
    pub fn ranges(&self, near: &Near) -> Vec<KeyRange> {
        match Meters::new(self.distance_m_max(near)) {
            Some(radius) => cover::bound_near(near.account, &pose(&near.place), radius.get()),
            None => vec![KeyRange::of_space(near.account, near.place.space())],
        }
    }

    /// Beyond this distance an anchor does not enter the answer.
    fn distance_m_max(&self, near: &Near) -> f64 {
        let radius_m = near.radius.map_or(f64::INFINITY, Meters::get);
        match self.anchors.get(near.k.saturating_sub(1)) {
            Some((distance_m, _)) => distance_m.min(radius_m),
            None => radius_m,
        }
    }
}

/// A pose at a place, turned in no way.
pub(super) fn pose(place: &Place) -> Pose {
    let orientation = Orientation::IDENTITY;
    match *place {
        Place::Geo(point) => Pose::Geo { point, orientation },
        Place::Local { space, position } => Pose::Local { space, position, orientation },
    }
}

/// Puts more neighbours in, and keeps the `k` nearest.
fn merge(best: &mut Vec<(f64, Arc<Anchor>)>, more: Vec<(f64, Arc<Anchor>)>, k: usize) {
    if best.is_empty() {
        *best = more;
    } else {
        best.extend(more);
    }
    best.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.id.cmp(&b.1.id)));
    best.truncate(k);
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::GeoPoint;
    use anchorhold_model::{AnchorId, RequestId};

    use super::*;

    fn anchor(item: u32) -> Arc<Anchor> {
        let pose = Pose::Geo {
            point: GeoPoint::new(1.0, 2.0, 3.0).unwrap(),
            orientation: Orientation::IDENTITY,
        };
        let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(1), item, 0);
        Arc::new(
            anchorhold_proto::convert::AnchorDraft {
                pose,
                accuracy: anchorhold_model::Accuracy::default(),
                properties: Default::default(),
                tags: Default::default(),
                expire_time: None,
                creator: String::new(),
                quality: None,
                audience: [].into(),
                links: Vec::new(),
            }
            .into_anchor(id),
        )
    }

    #[test]
    fn keys_that_no_shard_owns_are_a_part_of_the_search() {
        let shard = |id, start, end| {
            let range = KeyRange { start: Key(start), end: Some(Key(end)) };
            let nodes = [anchorhold_model::NodeId(1)];
            let class = anchorhold_model::ClassId(1);
            Arc::new(ShardDescriptor::found(ShardId(id), range, class, &nodes))
        };
        let seen = |shards: Vec<Arc<ShardDescriptor>>| {
            let range = KeyRange { start: Key(10), end: Some(Key(50)) };
            let table = RouteTable::new(shards);
            let parts = parts(&table, &range).map(|part| match part {
                Part::Shard(shard) => (shard.shard_id.0, shard.range.start.0),
                Part::Unowned(range) => (0, range.start.0),
            });
            parts.collect::<Vec<_>>()
        };
        assert_eq!(seen(vec![shard(1, 0, 30), shard(2, 30, 60)]), [(1, 0), (2, 30)]);
        assert_eq!(seen(vec![shard(1, 0, 30)]), [(1, 0), (0, 30)]);
        assert_eq!(
            seen(vec![shard(1, 20, 30), shard(2, 40, 60)]),
            [(1, 20), (2, 40), (0, 10), (0, 30)]
        );
        assert_eq!(seen(Vec::new()), [(0, 10)]);
    }

    #[test]
    fn waves_take_the_nearest_parts_and_end_with_those_in_reach() {
        let account = AccountNumber(1);
        let point = GeoPoint::new(48.8, 2.3, 0.0).unwrap();
        let from = pose(&Place::Geo(point));
        // Blocks along the whole curve of the account's cells.
        let whole = KeyRange::of_space(account, Place::Geo(point).space());
        let step = (whole.end.unwrap().0 - whole.start.0) / 60;
        let at = |n: u128| Key(whole.start.0 + n * step);
        let ranges = (0..60).map(|n| KeyRange { start: at(n), end: Some(at(n + 1)) });
        let bounds = KnownBounds::default();
        let mut exact: Vec<_> = ranges
            .clone()
            .map(|range| (bounds.exact(account, range).lower_bound_m(&from), range.start))
            .filter(|(bound_m, _)| bound_m.is_finite())
            .collect();
        exact.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        assert!(50 < exact.len() && exact[0].0 == 0.0 && 0.0 < exact[40].0, "{exact:?}");
        for within_m in [0.0, exact[9].0, exact[40].0, f64::INFINITY] {
            let parts = ranges.clone().map(Part::Unowned);
            let mut left = Candidates::new(&bounds, account, from, parts);
            let mut taken = Vec::new();
            loop {
                let wave = left.next_wave(3, 16, within_m);
                assert!(wave.len() <= 3);
                if wave.is_empty() {
                    break;
                }
                taken.extend(wave.iter().map(Part::start));
            }
            let in_reach = exact.iter().filter(|(bound_m, _)| *bound_m <= within_m);
            assert_eq!(taken, in_reach.map(|(_, start)| *start).collect::<Vec<_>>(), "{within_m}");
        }
    }

    /// The shards of each wave of a search whose first answer has its k-th anchor at `found_m`, and
    /// whether any bounds were needed.
    fn waves_of(table: &RouteTable, near: &Near, found_m: f64) -> (Vec<Vec<Key>>, bool) {
        let bounds = KnownBounds::default();
        let mut waves = Waves::new(table, &bounds, near, 16);
        let (mut found, mut all) = (Found::default(), Vec::new());
        while let Wave::Ask { parts, .. } = waves.next(&found) {
            all.push(parts.iter().map(Part::start).collect());
            found.anchors = vec![(found_m, anchor(0))];
        }
        (all, waves.left.is_some())
    }

    #[test]
    fn a_search_asks_every_shard_in_reach_once_and_needs_no_bounds_inside_one() {
        let account = AccountNumber(1);
        let place = |latitude_deg| Place::Geo(GeoPoint::new(latitude_deg, 2.3, 0.0).unwrap());
        let key = |latitude_deg| {
            AnchorId::derive(account, &pose(&place(latitude_deg)), RequestId(1), 0, 0).key()
        };
        let mut cuts = [Key(0), key(48.8), key(48.9), key(-30.0), Key(u128::MAX)];
        cuts.sort();
        let table = RouteTable::new((1..).zip(cuts.windows(2)).map(|(id, cut)| {
            let range = KeyRange { start: cut[0], end: Some(cut[1]) };
            let (class, nodes) = (anchorhold_model::ClassId(1), [anchorhold_model::NodeId(1)]);
            Arc::new(ShardDescriptor::found(ShardId(id), range, class, &nodes))
        }));
        let near = |latitude_deg| Near {
            account,
            place: place(latitude_deg),
            k: 1,
            radius: None,
            filter: FilterSpec::default(),
            read: crate::coordinator::linearizable(),
            horizontal: None,
        };
        let home = table.of_key(key(10.0)).unwrap().range.start;
        assert_eq!(waves_of(&table, &near(10.0), 50.0), (vec![vec![home]], false));
        assert_eq!(waves_of(&table, &near(48.8), 50.0).0[0].len(), 2, "on a border");
        let (bounds, keys) = (KnownBounds::default(), KeyRange::of_account(account));
        for step in 0..120 {
            let near = near(48.79 + 0.001 * f64::from(step));
            for found_m in [0.0, 150.0, 2e3, 2e4, 2e7] {
                let asked = waves_of(&table, &near, found_m).0.concat();
                for shard in table.iter() {
                    let bounds = bounds.exact(account, shard.range.intersect(&keys));
                    let is_in_reach = bounds.lower_bound_m(&pose(&near.place)) <= found_m;
                    let times = asked.iter().filter(|start| **start == shard.range.start).count();
                    assert!((usize::from(is_in_reach)..=1).contains(&times), "{near:?} {found_m}");
                }
            }
        }
    }

    /// Parts to search from Paris.
    fn from_paris<'a>(
        bounds: &'a KnownBounds,
        account: AccountNumber,
        ranges: &[KeyRange],
    ) -> Candidates<'a> {
        let paris = pose(&Place::Geo(GeoPoint::new(48.8, 2.3, 0.0).unwrap()));
        Candidates::new(bounds, account, paris, ranges.iter().copied().map(Part::Unowned))
    }

    /// The keys of one id in Sydney.
    fn in_sydney(account: AccountNumber) -> KeyRange {
        let sydney = pose(&Place::Geo(GeoPoint::new(-33.0, 151.0, 0.0).unwrap()));
        let id = AnchorId::derive(account, &sydney, RequestId(1), 0, 0);
        KeyRange { start: id.key(), end: id.key().next() }
    }

    #[test]
    fn only_parts_that_may_hold_the_position_are_asked_two_at_once() {
        let account = AccountNumber(1);
        let space = KeyRange::of_space(account, anchorhold_model::Space::Earth);
        let far = in_sydney(account);
        let bounds = KnownBounds::default();
        let waves = |ranges: &[KeyRange], count_max| {
            let mut left = from_paris(&bounds, account, ranges);
            let sizes =
                std::iter::repeat_with(|| left.next_wave(1, count_max, f64::INFINITY).len());
            sizes.take_while(|size| *size != 0).collect::<Vec<_>>()
        };
        assert_eq!(waves(&[space, far, space, space], 16), [2, 1, 1]);
        assert_eq!(waves(&[space, far, space], 1), [1, 1, 1]);
        assert_eq!(waves(&[far, far], 16), [1, 1]);
    }

    #[test]
    fn a_search_takes_as_many_waves_as_there_are_parts() {
        let account = AccountNumber(1);
        let bounds = KnownBounds::default();
        let mut left = from_paris(&bounds, account, &[in_sydney(account); 70]);
        let counts = std::iter::successors(Some(WAVE_FIRST), |wave| Some(wave_after(*wave)));
        let taken = counts.map(|count| left.next_wave(count, 1, f64::INFINITY).len());
        assert_eq!(taken.take_while(|taken| *taken != 0).count(), 70);
    }

    #[test]
    fn the_merge_of_any_split_is_the_sorted_whole() {
        let all: Vec<_> = (0..40).map(|item| (f64::from(item * 7 % 11), anchor(item))).collect();
        let mut whole = all.clone();
        whole.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.id.cmp(&b.1.id)));
        for parts in [1, 3, 7] {
            for k in [1, 5, 40, 50] {
                let mut best = Vec::new();
                for part in all.chunks(parts) {
                    merge(&mut best, part.to_vec(), k);
                }
                assert_eq!(best, whole[..k.min(40)], "{parts} a part, k = {k}");
            }
        }
    }
}
