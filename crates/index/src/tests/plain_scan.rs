//! Compares every kind of search with a plain scan, in seeded histories of inserts, moves, deletes, expiry
//! and restarts. No search by an index may read the row of a hidden anchor, or end a page at one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_localization::ForestConfig;
use anchorhold_model::{Anchor, AnchorId, Key, KeyRange};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::limits::{NEIGHBOURS_MAX, PROPERTY_KEY_BYTES_MAX, TAGS_MAX, TILE_ZOOM_MAX};
use anchorhold_proto::query::{Grouping, Order};
use rand::Rng as _;

use super::draw::{Draw, RADIO_IDS};
use super::world::World;
use crate::radio_terms::{link_term, term, terms_of};
use crate::search::nearest::{Effort, NearestSearch};
use crate::search::radio::{RadioMatch, RadioSearch};
use crate::search::{Listing, count, list, nearest, ordered, radio};
use crate::{GroupCounts, ReplicaIndex};

struct Case {
    seed: u64,
    draw: Draw,
    world: World,
}

fn ids<'a>(anchors: impl IntoIterator<Item = &'a Arc<Anchor>>) -> Vec<AnchorId> {
    anchors.into_iter().map(|anchor| anchor.id).collect()
}

/// The parts of some ranges from a key on.
fn from(ranges: &[KeyRange], start: Key) -> Vec<KeyRange> {
    let rest = ranges.iter().map(|range| range.intersect(&KeyRange { start, end: None }));
    rest.filter(|range| !range.is_empty()).collect()
}

impl Case {
    fn run(seed: u64, inserts: usize, queries: usize) {
        let world = World::new(ForestConfig { buffer_max: 32, ..ForestConfig::default() });
        let mut case = Self { seed, draw: Draw::new(seed), world };
        for round in 0..4 {
            let changes = case.draw.pick(&[1, inserts / 20, inserts / 2]);
            for _ in 0..if round == 0 { inserts } else { changes } {
                case.change(round == 0);
            }
            if case.draw.one_in(if inserts < 100 { 20 } else { 3 }) {
                case.outdate_postings();
            }
            if case.draw.one_in(6) {
                case.world.restart();
            }
            (0..queries).for_each(|_| case.check_all());
        }
    }

    fn some_id(&mut self) -> Option<AnchorId> {
        let at = self.draw.random.random_range(0..=self.world.rows.len());
        self.world.rows.keys().nth(at).copied()
    }

    fn change(&mut self, is_insert: bool) {
        let now = self.world.now();
        match (!is_insert && !self.draw.one_in(4)).then(|| self.some_id()).flatten() {
            None => self.world.put(self.draw.new_anchor(now)),
            Some(id) if self.draw.one_in(3) => self.world.write(id, None),
            Some(id) => {
                let pose = self.world.rows[&id].pose;
                let pose = if self.draw.one_in(2) { self.draw.pose(pose.space()) } else { pose };
                self.world.put(self.draw.anchor(id, pose, now));
            }
        }
        if self.draw.one_in(20) {
            self.world.run_work();
        }
    }

    /// Updates one anchor until the postings are built anew, with other changes during the build.
    fn outdate_postings(&mut self) {
        let (mut anchor, rebuilds) = (self.draw.new_anchor(self.world.now()), self.world.rebuilds);
        anchor.expire_time = None;
        while self.world.rebuilds == rebuilds {
            anchor.tags =
                (0..TAGS_MAX).map(|_| self.draw.random.random::<u32>().to_string()).collect();
            self.world.put(anchor.clone());
            self.change(false);
        }
    }

    fn check_all(&mut self) {
        let (filter, account) = (&self.draw.filter(self.world.now()), self.draw.account());
        let space = self.draw.one_in(2).then(|| self.draw.space());
        let region = space.filter(|_| self.draw.one_in(2)).map(|space| self.draw.region(space));
        let (keys, region) = (KeyRange::of_account(account), region.as_ref());
        let mut ranges = vec![space.map_or(keys, |space| KeyRange::of_space(account, space))];
        if let (true, Some(one), Some(other)) =
            (self.draw.one_in(3), self.some_id(), self.some_id())
        {
            let before = KeyRange { start: Key::FIRST, end: Some(one.min(other).key()) };
            ranges =
                [vec![ranges[0].intersect(&before)], from(&ranges, one.max(other).key())].concat();
            ranges.retain(|range| !range.is_empty());
        }
        let is_asked = |it: &Anchor| ranges.iter().any(|range| range.contains_id(it.id));
        let passes =
            |it: &Anchor| filter.passes(it) && region.is_none_or(|region| region.holds(it));
        let expected =
            Vec::from_iter(self.world.live().filter(|it| is_asked(it) && passes(it)).cloned());
        let limit = self.draw.pick(&[1, 20, 1_000]).max(expected.len() / 6);
        let query = Listing { ranges: &ranges, space, region, filter, limit };
        let is_indexed = !self.draw.one_in(8);
        self.world.read.take();
        self.check_count(&query, is_indexed, &expected);
        self.check_order(&query, is_indexed, expected.clone());
        self.check_nearest(keys, filter);
        let read = self.world.read.take();
        let reads_hidden = read.iter().any(|id| !filter.sees(&self.world.rows[id]));
        assert!(!reads_hidden, "seed {}: {filter:?}", self.seed);
        self.check_list(&query, is_indexed, &expected);
        self.check_radio(keys, filter, is_indexed);
    }

    fn index(&self, is_indexed: bool) -> Option<&ReplicaIndex> {
        is_indexed.then_some(&self.world.index)
    }

    fn check_stop(&self, key: Key, filter: &FilterSpec) {
        let anchor = &self.world.rows[&AnchorId::from_key(key).unwrap()];
        assert!(filter.sees(anchor), "seed {}: a page ends at a hidden anchor", self.seed);
    }

    fn check_list(&self, query: &Listing<'_>, is_indexed: bool, expected: &[Arc<Anchor>]) {
        let (world, mut ranges, mut found) = (&self.world, query.ranges.to_vec(), Vec::new());
        loop {
            let (rest, stored) = (Listing { ranges: &ranges, ..*query }, world.rows.len() as u64);
            let page = list::page(
                world.context(),
                self.index(is_indexed),
                stored,
                &rest,
                &mut world.sight(),
                &|| {},
            );
            let (anchors, next) = page.unwrap();
            assert!(anchors.len() <= query.limit);
            found.extend(anchors);
            let Some(next) = next else { break };
            self.check_stop(next, query.filter);
            ranges = from(&ranges, next);
        }
        assert_eq!(
            ids(&found),
            ids(expected),
            "seed {}: {:?} {:?}",
            self.seed,
            query.filter,
            query.region
        );
    }

    fn check_order(
        &mut self,
        query: &Listing<'_>,
        is_indexed: bool,
        mut expected: Vec<Arc<Anchor>>,
    ) {
        let text =
            self.draw.pick(&["create_time", "create_time desc", "update_time", "update_time desc"]);
        let order = Order::from_wire(text).unwrap().unwrap();
        expected.sort_by_key(|anchor| order.key(anchor));
        let (world, mut after, mut found) = (&self.world, None, Vec::new());
        loop {
            let page = ordered::page(
                world.context(),
                self.index(is_indexed),
                query,
                (order, after),
                &mut world.sight(),
            );
            let (anchors, stop) = page.unwrap();
            found.extend(anchors);
            let Some(stop) = stop else { break };
            self.check_stop(stop.key, query.filter);
            after = Some(stop);
        }
        assert_eq!(ids(&found), ids(&expected), "seed {}: {text} {:?}", self.seed, query.filter);
    }

    fn count(&self, query: &Listing<'_>, is_indexed: bool, grouping: &Grouping) -> GroupCounts {
        let (context, sight) = (self.world.context(), &mut self.world.sight());
        let (counts, next) =
            count::page(context, self.index(is_indexed), query, grouping, sight).unwrap();
        assert_eq!(next, None);
        counts
    }

    fn check_count(&mut self, query: &Listing<'_>, is_indexed: bool, expected: &[Arc<Anchor>]) {
        let long = "k".repeat(PROPERTY_KEY_BYTES_MAX);
        let key = self.draw.pick(&["site", "site", "n", "serial", &long]).to_owned();
        let by_tile = Grouping::Tile(self.draw.pick(&[0, 6, TILE_ZOOM_MAX]));
        let by_property = Grouping::Property(key.clone());
        let grouping = self.draw.pick(&[
            Grouping::Total,
            by_tile,
            Grouping::Creator,
            by_property.clone(),
            by_property,
        ]);
        let counts = self.count(query, is_indexed, &grouping);
        let case =
            format!("seed {}: {grouping:?} {:?} {:?}", self.seed, query.filter, query.region);
        assert_eq!(counts.last(), expected.last().map(|it| it.id), "{case}");
        let counts = counts.into_wire();
        assert_eq!(counts.count, expected.len() as u64, "{case}");
        if !grouping.needs_rows() {
            assert_eq!(counts, self.count(query, false, &grouping).into_wire(), "{case}");
            return;
        }
        let mut groups = BTreeMap::new();
        for anchor in expected {
            let by_creator = (grouping == Grouping::Creator).then_some(anchor.creator.as_str());
            let text = by_creator.or(anchor.properties.get(&key));
            *groups.entry(text.unwrap_or_default()).or_insert(0) += 1;
        }
        assert!(counts.groups.iter().map(|it| (it.key.as_str(), it.count)).eq(groups), "{case}");
    }

    fn check_nearest(&mut self, keys: KeyRange, filter: &FilterSpec) {
        let (space, k) = (self.draw.space(), self.draw.pick(&[1, 1, 10, NEIGHBOURS_MAX as usize]));
        let radius_m = if self.draw.one_in(3) { self.draw.radius_m() } else { f64::INFINITY };
        let horizontal = self.draw.one_in(2).then(|| self.draw.extent(radius_m));
        let center = self.draw.pose(space);
        let position = if horizontal.is_some() { center.projection() } else { center.position() };
        let distance_m_max = horizontal.map_or(radius_m, |extent| extent.reach_m());
        let query = NearestSearch { keys, space, position, k, distance_m_max, filter, horizontal };
        let (world, effort) = (&self.world, Effort { wanted: k, is_of_resolve: false });
        let passing = world
            .live()
            .filter(|it| keys.contains_id(it.id) && it.pose.space() == space && query.accepts(it));
        let mut expected = Vec::from_iter(passing.map(|it| (query.distance_m(it), it.id)));
        expected.retain(|it| it.0 <= distance_m_max);
        expected.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        expected.truncate(k);
        let found =
            nearest::search(world.context(), &world.index, &query, effort, &mut world.sight());
        let found = found.map(|found| Vec::from_iter(found.iter().map(|it| (it.0, it.1.id))));
        assert_eq!(
            found.map_err(|why| why.to_string()),
            Ok(expected),
            "seed {}: {filter:?} {horizontal:?}",
            self.seed
        );
    }

    fn check_radio(&mut self, keys: KeyRange, filter: &FilterSpec, is_indexed: bool) {
        let first = self.draw.one_in(3).then(|| vec![self.draw.creator()]);
        let ids = match first {
            Some(_) => [link_term(Draw::link_target())].into(),
            None => BTreeSet::from([(); 3].map(|()| self.draw.pick(&RADIO_IDS).to_owned())),
        };
        let (limit, first) = (self.draw.pick(&[1, 5, 1_000]), first.as_deref());
        let (world, terms) = (&self.world, BTreeSet::from_iter(ids.iter().map(|id| term(id))));
        let passing = world.live().filter(|it| keys.contains_id(it.id) && filter.passes(it));
        let mut expected = Vec::from_iter(passing.map(|anchor| {
            let shared = u32::try_from(terms_of(anchor).intersection(&terms).count()).unwrap();
            RadioMatch { shared, anchor: Arc::clone(anchor) }
        }));
        expected.retain(|it| 0 < it.shared);
        radio::keep_best(&mut expected, first, limit);
        let query = RadioSearch { keys, ids: &ids, filter, limit, first };
        let found = radio::search(
            world.context(),
            self.index(is_indexed),
            &query,
            false,
            &mut world.sight(),
        );
        let [found, expected] = [found.unwrap(), expected]
            .map(|all| Vec::from_iter(all.iter().map(|it| (it.shared, it.anchor.id))));
        assert_eq!(found, expected, "seed {}: {filter:?}", self.seed);
    }
}

#[test]
fn searches_of_small_shards_equal_a_plain_scan() {
    (0..2_000).for_each(|seed| Case::run(seed, 40, 2));
}

/// Enough anchors for trees of several leaves, and for a nearest search to leave the k-d trees.
#[test]
fn searches_of_medium_shards_equal_a_plain_scan() {
    (2_000..2_080).for_each(|seed| Case::run(seed, 700, 10));
}

/// Enough anchors for trees of three levels, and for several batches.
#[test]
fn searches_of_large_shards_equal_a_plain_scan() {
    (3_000..3_008).for_each(|seed| Case::run(seed, 5_000, 20));
}
