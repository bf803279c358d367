//! Writes under a guard.

use anchorhold_geometry::{GeoPoint, Meters};

use super::*;
use crate::{FieldEdit, Guard, Space};

/// Both are about 40 m at the place of anchor 0.
const NORTH_DEG: f64 = 0.000_36;
const EAST_DEG: f64 = 0.000_58;

fn within_50_m() -> Guard {
    let circle = (GeoPoint::new(51.5, 0.0, 0.0).unwrap(), Meters::new(50.0).unwrap());
    Guard { space: Some(Space::Earth), circle: Some(circle), ..Guard::default() }
}

fn move_along(axis: usize) -> Write {
    let (from, axes) = (geo(51.5 + NORTH_DEG, EAST_DEG), std::array::from_fn(|it| it == axis));
    let edits = vec![FieldEdit::Pose { from, axes, orientation: false, names_space: false }];
    Write::Edit { id: anchor(0).id, patch: Box::default(), edits, if_version: None }
}

#[test]
fn two_edits_that_each_stay_inside_do_not_leave_a_circle_together() {
    let guarded = |write: Write| write.guarded(anchor(0).id, within_50_m());
    for [first, second] in [[0, 1], [1, 0]] {
        let mut shard = MemoryShard::new();
        shard.run(1, 1, create(0));
        let moved = revision(&shard.run(1, 2, guarded(move_along(first))));
        let refused = shard.run(1, 3, guarded(move_along(second)));
        assert_eq!(rejection(refused), Rejection::OutsideScope);

        // A retry is answered, with or without its guard, after another caller has moved the anchor out.
        shard.run(1, 4, move_along(second));
        assert_eq!(revision(&shard.run(1, 2, guarded(move_along(first)))), moved);
        assert_eq!(revision(&shard.run(1, 2, move_along(first))), moved);
        for write in [delete(0), update(0, pose(anchor(0).pose), None)] {
            assert_eq!(rejection(shard.run(1, 5, guarded(write))), Rejection::OutsideScope);
        }
    }
}

#[test]
fn only_the_creator_passes_its_guard() {
    let by = |creator: &str| {
        let guard = Guard { creator: Some(creator.to_owned()), ..Guard::default() };
        delete(0).guarded(anchor(0).id, guard)
    };
    let mut shard = MemoryShard::new();
    assert_eq!(rejection(shard.run(1, 1, by("bob"))), Rejection::AnchorNotFound);
    shard.run(1, 2, Write::Create(Box::new(Anchor { creator: "ann".to_owned(), ..anchor(0) })));
    assert_eq!(rejection(shard.run(1, 3, by("bob"))), Rejection::NotCreator);
    let deleted = shard.run(1, 4, by("ann"));
    assert!(matches!(deleted, Outcome::Deleted { .. }), "{deleted:?}");
    assert_eq!(shard.run(1, 4, by("ann")), deleted);
}
