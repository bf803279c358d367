//! What everyday questions cost among many anchors, in batches of summaries, nodes and rows.

use std::cell::Cell;
use std::sync::Arc;

use anchorhold_geometry::GeoPoint;
use anchorhold_localization::ForestConfig;
use anchorhold_model::{Anchor, KeyRange, Space};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::{Expression, Grouping, Order};

use super::notes::note;
use super::world::World;
use super::{ACCOUNT, anchor};
use crate::prefilter::Prefilter;
use crate::search::nearest::{self, Effort, NearestSearch};
use crate::search::{Context, Listing, TimeLimit, count, ordered};

const NOTES: u32 = 15_000;

fn notes() -> World {
    let mut world = World::new(ForestConfig::default());
    world.rows.extend((0..NOTES).map(|number| note(number, NOTES)).map(|it| (it.id, it.into())));
    world.restart();
    world
}

fn filter(expression: &str) -> FilterSpec {
    FilterSpec { expression: Some(Expression::parse(expression).unwrap()), ..FilterSpec::default() }
}

/// The candidates of an expression, if one batch of summaries finds them all.
fn in_one_batch(world: &World, expression: &str) -> Option<usize> {
    let (filter, mut range) = (filter(expression), KeyRange::FULL);
    let prefilter = Prefilter::new(&filter, None);
    let summaries = world.index.summaries(&filter).unwrap().narrowed(ACCOUNT, &prefilter);
    let found = summaries.batch(&mut range, &prefilter, None);
    (range == KeyRange::FULL).then_some(found.len())
}

/// An order looks at its deadline once for each node that it opens, and a nearest search for each anchor.
#[derive(Default)]
struct Looks(Cell<usize>);

impl TimeLimit for Looks {
    fn has_passed(&self) -> bool {
        self.0.set(self.0.get() + 1);
        false
    }

    fn three_quarters(&self) -> Box<dyn TimeLimit> {
        Box::new(Self::default())
    }
}

#[test]
fn a_range_of_time_and_the_first_of_an_order_skip_most_of_the_tree() {
    let world = notes();
    assert_eq!(in_one_batch(&world, "update_time >= '1970-01-01T00:00:14.850Z'"), Some(150));
    assert_eq!(in_one_batch(&world, "create_time = '1970-01-01T00:00:00Z'"), Some(1));
    assert_eq!(in_one_batch(&world, "create_time != '1970-01-01T00:00:00Z'"), None);
    let (ranges, filter) = (&[KeyRange::of_account(ACCOUNT)], &FilterSpec::default());
    let query = Listing { ranges, space: None, region: None, filter, limit: 20 };
    for text in ["create_time", "update_time desc"] {
        let (order, looks) = (Order::from_wire(text).unwrap().unwrap(), Looks::default());
        let context = Context { deadline: &looks, ..world.context() };
        let page =
            ordered::page(context, Some(&world.index), &query, (order, None), &mut world.sight());
        assert_eq!((page.unwrap().0.len(), world.read.take().len()), (20, 20));
        assert!(looks.0.get() < 15, "{text}: {} nodes", looks.0.get());
    }
}

#[test]
fn an_order_is_direct_only_from_its_start_without_conditions_and_with_cached_times() {
    let mut world = notes();
    let (ranges, everything) = (&[KeyRange::of_account(ACCOUNT)], &FilterSpec::default());
    let query = Listing { ranges, space: None, region: None, filter: everything, limit: 3 };
    assert!(!ordered::is_direct(&world.index, &query, None));
    let start = (Order::from_wire("create_time").unwrap().unwrap(), None);
    let page =
        ordered::page(world.context(), Some(&world.index), &query, start, &mut world.sight());
    let (anchors, stop) = page.unwrap();
    world.write(anchors[0].id, None);
    assert!(ordered::is_direct(&world.index, &query, None));
    assert!(!ordered::is_direct(&world.index, &query, stop));
    let of_token = FilterSpec { viewer: Some(Arc::default()), ..FilterSpec::default() };
    for filter in [&filter("tags:*"), &of_token] {
        assert!(!ordered::is_direct(&world.index, &Listing { filter, ..query }, None));
    }
}

#[test]
fn a_nearest_search_for_a_rare_term_meets_no_other_anchor() {
    let world = notes();
    let filter = &filter("properties.asset IN (7, 7000, 14000)");
    let query = NearestSearch {
        keys: KeyRange::of_account(ACCOUNT),
        space: Space::Earth,
        position: GeoPoint::new(20.0, -40.0, 0.0).unwrap().to_ecef(),
        k: 10,
        distance_m_max: f64::INFINITY,
        filter,
        horizontal: None,
    };
    let (looks, effort) = (Looks::default(), Effort { wanted: 10, is_of_resolve: false });
    let context = Context { deadline: &looks, ..world.context() };
    let found = nearest::search(context, &world.index, &query, effort, &mut world.sight());
    assert_eq!(found.unwrap().len(), 3);
    assert!(looks.0.get() < 10, "{} looks", looks.0.get());
}

#[test]
fn a_term_that_only_restricted_anchors_have_is_not_rare_for_that() {
    let mut world = World::new(ForestConfig::default());
    for note in (0..NOTES).map(|number| note(number, NOTES)) {
        world
            .rows
            .insert(note.id, Anchor { audience: ["creator".to_owned()].into(), ..note }.into());
    }
    world.restart();
    let is_narrowed = |expression| {
        let filter = filter(expression);
        let summaries = world.index.summaries(&filter).unwrap();
        summaries.narrowed_to(ACCOUNT, &Prefilter::new(&filter, None), 32).is_narrowed(256)
    };
    assert_eq!(["tags:'note'", "properties.asset = 7"].map(is_narrowed), [false, true]);
}

#[test]
fn a_rare_term_is_looked_for_in_its_cells_alone() {
    let mut world = notes();
    let mut padded = note(9_000, NOTES);
    padded.properties.insert("asset".to_owned(), "04711".to_owned());
    world.put(padded);
    let hundred = Vec::from_iter((4_000..4_100).map(|it| it.to_string())).join(",");
    for (expression, passing) in [
        ("properties.site = 'S7'", 150),
        ("properties.site = 'S7' AND tags:'note'", 150),
        ("properties.site = 'S7' OR properties.site = 'S8'", 300),
        ("properties.site IN ('S7', 'S8', 'nowhere')", 300),
        ("properties.asset = 4711", 2),
        (&format!("properties.asset IN ({hundred})"), 100),
        ("creator = 'nobody'", 0),
    ] {
        let found = in_one_batch(&world, expression).expect(expression);
        assert!((passing..passing + 10).contains(&found), "{expression}: {found}");
    }
    assert_eq!(in_one_batch(&world, "properties.site = 'S7' OR NOT tags:'note'"), None);
}

fn with_reading(item: u32, reading: u32) -> Anchor {
    let properties = [("reading".to_owned(), reading.to_string())].into();
    Anchor { properties, ..Arc::unwrap_or_clone(anchor(item, 48.0, None)) }
}

#[test]
fn postings_stay_bounded_under_a_million_updates_and_shrink_with_deletes() {
    let mut world = World::new(ForestConfig::default());
    let postings = |world: &World| world.index.lock().summaries.postings();
    (0..5_000).for_each(|item| world.put(with_reading(item, item)));
    let mut updated = with_reading(0, 0);
    for reading in 5_000..1_005_000 {
        updated.properties = [("reading".to_owned(), reading.to_string())].into();
        world.put(updated.clone());
        // The updates in between overtake a build.
        if reading % 500 == 0 {
            assert!(postings(&world) < 3 * 5_000 + 2_100, "{} at {reading}", postings(&world));
            world.run_work();
        }
    }
    assert!((50..120).contains(&world.rebuilds), "{} builds", world.rebuilds);
    for expression in ["properties.reading = 1004999", "properties.reading = 4999"] {
        assert_eq!(in_one_batch(&world, expression), None, "the one cell is scanned");
    }
    for item in 0..5_000 {
        world.write(with_reading(item, 0).id, None);
        world.run_work();
    }
    assert!(postings(&world) <= 1_024);
}

#[test]
fn new_anchors_alone_never_have_the_postings_built_anew() {
    let mut world = World::new(ForestConfig::default());
    for item in 0..5_000 {
        let tags = (0..8).map(|tag| format!("{item}-{tag}")).collect();
        world.put(Anchor { tags, ..with_reading(item, item) });
        world.run_work();
    }
    assert_eq!(world.rebuilds, 0);
}

/// A row changes before the index hears of it.
#[test]
fn an_anchor_whose_audience_changes_while_the_postings_are_built_is_still_found() {
    let mut world = World::new(ForestConfig::default());
    (0..2_000).for_each(|reading| world.put(with_reading(0, reading)));
    let hidden = Anchor { audience: ["creator".to_owned()].into(), ..with_reading(1, 5_000) };
    world.put(with_reading(1, 5_000));
    world.run_work();
    (2_000..4_000).for_each(|reading| world.put(with_reading(0, reading)));
    world.rows.insert(hidden.id, hidden.into());
    world.run_work();
    assert_eq!((world.rebuilds, in_one_batch(&world, "properties.reading = 5000")), (2, Some(1)));
}

#[test]
fn a_repeated_count_reads_only_the_rows_of_changed_leaves_and_ends_its_page_where_a_scan_does() {
    let mut world = notes();
    let page = |world: &World, key: &str, is_indexed: bool| {
        let (ranges, filter) = (&[KeyRange::of_account(ACCOUNT)], &FilterSpec::default());
        let query = Listing { ranges, space: None, region: None, filter, limit: 0 };
        let (index, grouping) =
            (is_indexed.then_some(&world.index), Grouping::Property(key.to_owned()));
        let (counts, next) =
            count::page(world.context(), index, &query, &grouping, &mut world.sight()).unwrap();
        ((next, counts.last(), counts.into_wire()), world.read.take().len())
    };
    for rows in [NOTES as usize, 0] {
        for key in ["site", "floor"] {
            assert_eq!(page(&world, key, true), (page(&world, key, false).0, rows), "{key}");
        }
    }
    let mut moved = note(7, NOTES);
    moved.properties.insert("site".to_owned(), "elsewhere".to_owned());
    world.put(moved);
    let (counts, rows) = page(&world, "site", true);
    assert!(counts == page(&world, "site", false).0 && (1..=64).contains(&rows), "{rows} rows");
    let by_scan = page(&world, "asset", false).0;
    assert!(by_scan.0.is_some() && (0..2).all(|_| page(&world, "asset", true).0 == by_scan));
}
