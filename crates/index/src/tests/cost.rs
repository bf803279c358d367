//! What everyday questions cost among many anchors, in batches of summaries, nodes and rows.

use std::cell::Cell;

use anchorhold_localization::ForestConfig;
use anchorhold_model::KeyRange;
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::{Expression, Order};

use super::ACCOUNT;
use super::notes::note;
use super::world::World;
use crate::prefilter::Prefilter;
use crate::search::{Context, Listing, TimeLimit, ordered};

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
    let summaries = world.index.summaries(&filter).unwrap();
    let found = summaries.batch(&mut range, &prefilter, None);
    (range == KeyRange::FULL).then_some(found.len())
}

/// An order looks at its deadline once for each node that it opens.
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
